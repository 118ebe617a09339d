"""One broker while partitions move: new replicas are copied and throttled, and removed ones are set aside.

Readers that use a near replica (KIP-392) get only committed records.
"""

import asyncio

import pytest

from ottla.broker.replication.replica_roles import FollowerStep
from ottla.broker.replication.replica_session import ReplicaSession
from ottla.broker.replication.throttle import FOLLOWER_REPLICAS, LEADER_RATE, LEADER_REPLICAS, TokenBucket, rate_of
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.model import BrokerId, LeaderEpoch, Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchRequest, FetchResult, ReplicaFetchRequest
from ottla.raft.metadata.commands import (
    AlterConfigs,
    AlterPartitionReassignments,
    AutomaticMove,
    ConfigChange,
    CreateTopic,
    LongConfigChange,
    MoveReplicas,
    Reassignment,
)
from ottla.raft.metadata.feature_levels import NEWEST
from ottla.raft.metadata.results import Done

from ..small_quorum import TOPIC, A, B, C, HandClock, OneBroker, SmallQuorum, a_batch, fetch

D = BrokerId(4)


@pytest.fixture
async def broker() -> OneBroker:
    quorum = SmallQuorum(A, B, C, D, racks={A: "a", B: "b", C: "c", D: "b"}, flush="os")
    quorum.create("t", TOPIC, A, B, C)
    broker = OneBroker(quorum)
    await broker.start()
    return broker


def move(broker: OneBroker, *target: BrokerId) -> None:
    broker.quorum.decide(AlterPartitionReassignments((Reassignment(TOPIC, 0, target or None),)))


def session_of(broker: OneBroker, follower: BrokerId) -> ReplicaSession:
    manager = broker.manager
    return ReplicaSession(follower, broker.quorum.epochs[follower], manager.find, broker.clock, manager.leader_throttle)


def ask(session: ReplicaSession, offset: int, epoch: int = 0) -> tuple[tuple[FetchResult, ...], list[bytes]]:
    asked = FetchPartition(TOPIC, 0, offset, LeaderEpoch(epoch), LeaderEpoch(0) if offset else None)
    session.receive(ReplicaFetchRequest(0, 1 << 20, (asked,)))
    response, parts = session.collect(1 << 20)
    return response.partitions, parts


async def test_a_new_replica_catches_up_and_joins_and_the_old_leader_retires_its_own(broker):
    replica = broker.replica()
    replica.append(memoryview(a_batch()), need_all=False)
    for follower in (B, C):
        ask(session_of(broker, follower), 1)
    move(broker, D, B)
    await broker.see()
    leader = replica.leader
    assert leader is not None
    assert leader.propose_isr(broker.clock.seconds, broker.manager.may_join_isr) is None
    session = session_of(broker, D)
    ask(session, 0)
    assert D not in (leader.propose_isr(broker.clock.seconds, broker.manager.may_join_isr) or ())
    ask(session, 1)
    assert leader.propose_isr(broker.clock.seconds, broker.manager.may_join_isr) == {A, B, C, D}
    broker.quorum.alter_isr(TOPIC, A, B, C, D)
    assert broker.quorum.state().replicas == (D, B)
    await broker.see()
    await broker.manager.wait_until_applied()
    assert broker.manager.replicas == {}
    assert replica.leader is None
    assert any(name.endswith("-stray") for name in broker.directories()), "nothing is deleted unasked"


async def test_what_is_committed_does_not_wait_for_who_is_only_coming(broker):
    replica = broker.replica()
    move(broker, A, B, C, D)
    await broker.see()
    replica.append(memoryview(a_batch()), need_all=True)
    for follower in (B, C):
        ask(session_of(broker, follower), 1)
    assert replica.high_watermark == 1
    assert replica.leader.is_throttled(D)
    assert not replica.leader.is_throttled(B)


async def test_the_throttle_holds_back_only_who_comes(broker):
    broker.quorum.decide(AlterConfigs(None, "", (ConfigChange(LEADER_RATE, "set", "100"),), level=NEWEST))
    replica = broker.replica()
    move(broker, A, B, C, D)
    await broker.see()
    replica.append(memoryview(a_batch(b"v" * 500)), need_all=False)
    coming, staying = session_of(broker, D), session_of(broker, B)
    assert ask(coming, 0)[1] == [], "the bucket begins empty"
    assert len(ask(staying, 0)[1][0]) > 500
    broker.clock.seconds += 1
    coming._release()
    assert len(coming.collect(1 << 20)[1][0]) > 500, "one larger batch, and then nothing until it is paid back"
    replica.append(memoryview(a_batch(b"w")), need_all=False)
    assert ask(coming, 1)[1] == []
    broker.clock.seconds += 10
    coming._release()
    assert len(coming.collect(1 << 20)[1]) == 1
    coming.close()


def name_throttled(broker: OneBroker, leaders: str, followers: str = "") -> None:
    changes = (LongConfigChange(LEADER_REPLICAS, "set", leaders), LongConfigChange(FOLLOWER_REPLICAS, "set", followers))
    assert broker.quorum.decide(AlterConfigs(TOPIC, "", changes, level=NEWEST)) == Done()


@pytest.mark.parametrize(
    ("leaders", "throttled"),
    [("", [C, D]), ("*", [C, D]), ("3:1,0:1", [C, D]), ("0:01 , 0:2", [C, D]), ("0:2,0:4", []), ("1:1", [])],
)
async def test_a_topic_names_the_leaders_that_are_throttled(broker, leaders, throttled):
    """As in Kafka, the list names the leader, and not the replicas that copy from it."""
    broker.quorum.alter_isr(TOPIC, A, B)
    move(broker, A, B, C, D)
    name_throttled(broker, leaders)
    await broker.see()
    leader = broker.replica().leader
    assert [replica for replica in (B, C, D) if leader.is_throttled(replica)] == throttled


async def test_throttled_leaders_change_while_they_lead(broker):
    replica = broker.replica()
    for leaders, expected in (("*", True), ("0:9", False), ("", True)):
        name_throttled(broker, leaders)
        broker.quorum.alter_isr(TOPIC, A, B)
        await broker.see()
        assert replica.leader.is_throttled(C) == expected


@pytest.mark.parametrize(("followers", "expected"), [("", True), ("*", True), ("0:1", True), ("0:2,1:1", False)])
async def test_a_topic_names_the_followers_that_are_throttled(followers, expected):
    quorum = SmallQuorum(A, B)
    quorum.create("t", TOPIC, B, A)
    broker = OneBroker(quorum)
    await broker.start()
    name_throttled(broker, "", followers)
    await broker.see()
    assert not broker.replica().is_throttled, "it is in sync"
    quorum.alter_isr(TOPIC, B)
    await broker.see()
    assert broker.replica().is_throttled == expected


async def test_a_replica_that_is_being_added_is_throttled_unless_the_topic_names_others():
    quorum = SmallQuorum(A, B)
    quorum.create("t", TOPIC, B)
    broker = OneBroker(quorum)
    await broker.start()
    quorum.decide(AlterPartitionReassignments((Reassignment(TOPIC, 0, (B, A)),)))
    await broker.see()
    assert broker.replica().is_throttled
    name_throttled(broker, "", "0:7")
    await broker.see()
    assert not broker.replica().is_throttled


@pytest.mark.parametrize(("old", "new"), [(A, B), (B, A)])
async def test_an_automatic_move_is_throttled_although_the_topic_names_others(old, new):
    """kafka-reassign-partitions --throttle lists only the moves that it knows."""
    quorum = SmallQuorum(A, B)
    quorum.decide(CreateTopic("t", TOPIC, 1, 1, placed=((old,),), level=NEWEST))
    quorum.decide(AlterConfigs(None, "", (LongConfigChange("auto.balance", "set", "balance"),), level=NEWEST))
    broker = OneBroker(quorum)
    await broker.start()
    name_throttled(broker, "1:1,1:2", "1:1,1:2")
    assert not quorum.decide(MoveReplicas((AutomaticMove(TOPIC, 0, (old,), (new,), "balance"),))).failed
    await broker.see()
    assert broker.replica().leader.is_throttled(new) if old == A else broker.replica().is_throttled


def test_a_bucket_fills_with_time_to_a_second_of_it():
    clock = HandClock()
    bucket = TokenBucket(lambda: 100, clock)
    assert bucket.allowance() == 0
    assert bucket.wait_s() == pytest.approx(0.01)
    clock.seconds += 60
    assert bucket.allowance() == 100
    bucket.take(300)
    assert (bucket.allowance(), bucket.wait_s()) == (0, pytest.approx(2.01))
    clock.seconds += 2.5
    assert bucket.allowance() == 50


def test_without_a_rate_nothing_is_held_back():
    rates = [None]
    bucket = TokenBucket(lambda: rates[-1], HandClock())
    bucket.take(1 << 30)
    assert (bucket.allowance(), bucket.wait_s()) == (None, 0.0)
    rates.append(100)
    assert bucket.wait_s() == pytest.approx(0.01)


async def test_a_brokers_own_rate_wins_over_the_clusters(broker):
    for name, rate in (("", "5"), ("2", "7")):
        broker.quorum.decide(AlterConfigs(None, name, (ConfigChange(LEADER_RATE, "set", rate),), level=NEWEST))
    assert [rate_of(broker.quorum.image, node, LEADER_RATE) for node in (A, B)] == [5, 7]


# Reading from a near replica


async def near(broker: OneBroker, offset: int, rack: str, epoch: int = 0, last: int | None = None) -> FetchResult:
    asked = FetchPartition(TOPIC, 0, offset, LeaderEpoch(epoch), None if last is None else LeaderEpoch(last))
    response, _ = await fetch(broker.manager, FetchRequest(0, 1, 1 << 20, (asked,), rack))
    return response.partitions[0]


async def test_the_leader_names_who_is_near_in_sync_and_far_enough(broker):
    broker.replica().append(memoryview(a_batch()), need_all=False)
    session = session_of(broker, B)
    ask(session, 0)
    ask(session_c := session_of(broker, C), 1)
    assert (await near(broker, 0, "b")).preferred_read_replica == B
    assert (await near(broker, 1, "b")).preferred_read_replica is None, "B has not come so far"
    assert (await near(broker, 0, "a")).preferred_read_replica is None, "the leader is there itself"
    assert (await near(broker, 0, "nowhere")).preferred_read_replica is None
    assert (await near(broker, 0, "")).preferred_read_replica is None
    ask(session, 1)
    named = await near(broker, 0, "b")
    assert (named.preferred_read_replica, named.size, named.error) == (B, 0, ErrorCode.NONE)
    broker.quorum.alter_isr(TOPIC, A, C)
    await broker.see()
    assert (await near(broker, 0, "b")).preferred_read_replica is None, "B is not in sync"
    session_c.close()
    assert (await near(broker, 0, "c")).preferred_read_replica is None, "C is not heard of"


@pytest.fixture
async def follower() -> OneBroker:
    """Return broker A, which follows B. It has records 0 and 1, and knows that the first is committed."""
    quorum = SmallQuorum(A, B, C, racks={A: "a"})
    quorum.create("t", TOPIC, B, A, C)
    broker = OneBroker(quorum)
    await broker.start()
    for offset, high_watermark in ((0, 0), (1, 1)):
        builder = BatchBuilder()
        builder.append(None, b"v", timestamp_ms=1)
        batch = builder.build(None, None, None, Offset(offset), LeaderEpoch(0), False)
        broker.replica().apply(FollowerStep(append=True, high_watermark=Offset(high_watermark)), memoryview(batch))
    return broker


async def test_a_follower_shows_nothing_above_its_high_watermark(follower):
    first = await near(follower, 0, "a")
    assert (first.error, first.high_watermark) == (ErrorCode.NONE, 1)
    batch_bytes = first.size
    assert batch_bytes > 0
    above = await near(follower, 1, "a", last=0)
    assert (above.error, above.size) == (ErrorCode.NONE, 0), "it is there, and not known to be committed"
    assert (await near(follower, 3, "a", last=0)).error is ErrorCode.OFFSET_NOT_AVAILABLE
    follower.replica().apply(FollowerStep(high_watermark=Offset(2)), memoryview(b""))
    assert (await near(follower, 1, "a", last=0)).size > 0
    assert (await near(follower, 0, "a")).size == 2 * batch_bytes


async def test_a_follower_serves_only_who_asks_for_it_in_its_epoch(follower):
    assert (await near(follower, 0, "")).error is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert (await near(follower, 0, "a", epoch=1)).error is ErrorCode.UNKNOWN_LEADER_EPOCH
    follower.quorum.alter_isr(TOPIC, B, A)
    move_away = AlterPartitionReassignments((Reassignment(TOPIC, 0, (B, A)),))
    follower.quorum.decide(move_away)
    await follower.see()
    assert follower.replica().leader_epoch == 1
    assert (await near(follower, 0, "a")).error is ErrorCode.FENCED_LEADER_EPOCH


async def test_a_follower_wakes_a_long_poll_when_its_high_watermark_rises(follower):
    asked = FetchPartition(TOPIC, 0, 1, LeaderEpoch(0), LeaderEpoch(0))
    polling = asyncio.create_task(fetch(follower.manager, FetchRequest(60_000, 1, 1 << 20, (asked,), "a")))
    await asyncio.sleep(0)
    follower.replica().apply(FollowerStep(high_watermark=Offset(2)), memoryview(b""))
    response, _ = await asyncio.wait_for(polling, 10)
    assert response.partitions[0].size > 0
