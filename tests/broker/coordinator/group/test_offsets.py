"""Committed offsets: the members that may write them, their content, and the time at which they expire."""

import pytest

from ottla.broker.coordinator.group.decision import GroupLimits, GroupResult
from ottla.broker.errors import ApiError
from ottla.log.model import LeaderEpoch
from ottla.protocol.classic_groups import JoinGroupRequest, JoinProtocol, MemberAssignment, SyncGroupRequest
from ottla.protocol.committed_offsets import (
    CommitPartition,
    OffsetCommitRequest,
    OffsetDeleteRequest,
    OffsetFetchRequest,
    OffsetPartition,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.subscriptions import MemberSubscription, encode_subscription

from .worlds import GROUP, Reader, World, topic_id


@pytest.fixture
def here() -> World:
    return World(topics={"t": (topic_id("t"), 3), "u": (topic_id("u"), 1)})


def commit(here: World, *partitions: CommitPartition) -> list[ErrorCode]:
    response = here.ask(OffsetCommitRequest(GROUP, None, "", partitions))
    assert response.error is ErrorCode.NONE
    return [result.error for result in response.partitions]


def committed(here: World, *wheres: tuple[str, int]) -> dict[tuple[str, int], int | None]:
    asked = tuple(OffsetPartition(*where) for where in wheres) if wheres else None
    return {(f.topic, f.partition): f.offset for f in here.ask(OffsetFetchRequest(GROUP, asked)).partitions}


def sweep(here: World) -> None:
    for group_id in here.shard.all_ids():
        here.carry_out(GroupResult(here.shard.sweep(group_id, here.now_ms)))


def test_the_last_commit_is_what_is_fetched_after_a_failover_too(here: World) -> None:
    commit(here, CommitPartition("t", 0, 5, LeaderEpoch(2), "note"), CommitPartition("t", 1, 8))
    commit(here, CommitPartition("t", 0, 4))
    for compact in (False, True):
        here.failover(compact=compact)
        assert committed(here) == {("t", 0): 4, ("t", 1): 8}
        assert committed(here, ("t", 2), ("t", 0)) == {("t", 2): None, ("t", 0): 4}
    commit(here, CommitPartition("t", 2, 1, LeaderEpoch(2), "note"))
    (found,) = here.ask(OffsetFetchRequest(GROUP, (OffsetPartition("t", 2),))).partitions
    assert (found.leader_epoch, found.metadata, found.topic_id) == (2, "note", topic_id("t"))


def test_each_partition_has_its_own_outcome(here: World) -> None:
    assert commit(
        here,
        CommitPartition("t", 0, 1, metadata="\u00e9" * 4_096),
        CommitPartition("t", 1, 1, metadata="\U0001f600" * 2_049),
        CommitPartition("t", 3, 1),
        CommitPartition("nothing", 0, 1),
        CommitPartition("t", 2, 1, topic_id=topic_id("u")),
    ) == [
        ErrorCode.NONE,
        ErrorCode.OFFSET_METADATA_TOO_LARGE,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_ID,
    ]
    assert committed(here) == {("t", 0): 1}


def test_deleted_offsets_are_gone_after_a_failover_too(here: World) -> None:
    commit(here, CommitPartition("t", 0, 5), CommitPartition("t", 1, 6))
    request = OffsetDeleteRequest(GROUP, (OffsetPartition("t", 0), OffsetPartition("t", 2)))
    assert [result.error for result in here.ask(request).partitions] == [ErrorCode.NONE, ErrorCode.NONE]
    here.failover()
    assert committed(here) == {("t", 1): 6}
    assert here.ask(OffsetDeleteRequest("nobody", ())) is ErrorCode.GROUP_ID_NOT_FOUND


def test_what_members_read_is_not_deleted_nor_is_their_group(here: World) -> None:
    commit(here, CommitPartition("t", 0, 5), CommitPartition("u", 0, 6))
    reader = Reader(here, "m", topics=("t",))
    reader.beat()
    response = here.ask(OffsetDeleteRequest(GROUP, (OffsetPartition("t", 0), OffsetPartition("u", 0))))
    assert [result.error for result in response.partitions] == [ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC, ErrorCode.NONE]
    with pytest.raises(ApiError) as refused:
        here.shard.delete(GROUP)
    assert refused.value.error is ErrorCode.NON_EMPTY_GROUP
    reader.leave()
    here.carry_out(GroupResult(here.shard.delete(GROUP)))
    for compact in (False, True):
        here.failover(compact=compact)
        assert here.shard.all_ids() == []


def test_the_offsets_of_a_deleted_topic_are_gone_at_once(here: World) -> None:
    commit(here, CommitPartition("t", 0, 5), CommitPartition("u", 0, 6))
    del here.topics["t"]
    assert committed(here) == {("u", 0): 6}


def test_a_recreated_topic_starts_from_scratch(here: World) -> None:
    commit(here, CommitPartition("t", 0, 5), CommitPartition("u", 0, 6))
    here.topics["t"] = (topic_id("z"), 3)
    assert committed(here) == {("u", 0): 6}
    assert committed(here, ("t", 0)) == {("t", 0): None}
    sweep(here)
    assert set(here.shard.offsets.of(GROUP)) == {("u", 0)}


def test_offsets_go_when_their_group_has_been_empty_for_too_long(here: World) -> None:
    days = here.limits.retention_ms / 1000
    commit(here, CommitPartition("t", 0, 5))
    here.now_s += days / 2
    commit(here, CommitPartition("t", 1, 6))
    reader = Reader(here, "m")
    reader.beat()
    here.now_s += days / 2
    sweep(here)
    assert len(committed(here)) == 2, "it has a member"
    reader.leave()
    sweep(here)
    assert len(committed(here)) == 2, "it is empty since now, however long ago the last commit was"
    here.now_s += days - 1
    for compact in (False, True):
        here.failover(compact=compact)
        sweep(here)
        assert len(committed(here)) == 2, "the next coordinator knows since when"
    here.now_s += 1
    sweep(here)
    assert here.shard.all_ids() == []
    here.failover(compact=True)
    assert here.shard.all_ids() == []


def test_offsets_of_what_no_member_reads_go_though_the_group_has_members(here: World) -> None:
    days = here.limits.retention_ms / 1000
    commit(here, CommitPartition("t", 0, 5), CommitPartition("u", 0, 6))
    reader = Reader(here, "m", topics=("t",))
    reader.beat()
    here.now_s += days - 1
    sweep(here)
    assert set(here.shard.offsets.of(GROUP)) == {("t", 0), ("u", 0)}
    here.now_s += 1
    sweep(here)
    assert set(here.shard.offsets.of(GROUP)) == {("t", 0)}


@pytest.mark.parametrize(("kind", "kept"), [("consumer", {("t", 0)}), ("connect", {("t", 0), ("u", 0)})])
def test_what_classic_members_read_is_kept_and_all_where_they_are_no_consumers(
    here: World, kind: str, kept: set[tuple[str, int]]
) -> None:
    commit(here, CommitPartition("t", 0, 5), CommitPartition("u", 0, 6))
    changes = encode_subscription(MemberSubscription(("t",)))
    join = JoinGroupRequest(GROUP, 10_000, 10_000, "", None, kind, (JoinProtocol("p", changes),), needs_member_id=False)
    joined = here.ask(join)
    delete = OffsetDeleteRequest(GROUP, (OffsetPartition("t", 0), OffsetPartition("u", 0)))
    if kind == "consumer":
        assert {r.error for r in here.ask(delete).partitions} == {ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC}, "it rebalances"
    here.ask(SyncGroupRequest(GROUP, 1, joined.member_id, assignments=(MemberAssignment(joined.member_id, b""),)))
    here.now_s += here.limits.retention_ms / 1000
    sweep(here)
    assert set(here.shard.offsets.of(GROUP)) == kept
    response = here.ask(delete)
    if kind == "connect":
        assert response is ErrorCode.NON_EMPTY_GROUP
    else:
        assert [r.error for r in response.partitions] == [ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC, ErrorCode.NONE]


def test_the_epoch_that_an_offset_fetch_names_is_checked_in_consumer_groups_only(here: World) -> None:
    """As in Kafka. franz-go names its member in classic groups too, and programs read the offsets of absent groups."""
    commit(here, CommitPartition("t", 0, 5))
    request = OffsetFetchRequest(GROUP, None, "m", 3)
    assert here.ask(request).partitions[0].offset == 5
    reader = Reader(here, "m")
    reader.beat()
    assert here.ask(request) is ErrorCode.STALE_MEMBER_EPOCH
    request.member_epoch = reader.epoch
    assert here.ask(request).partitions[0].offset == 5


@pytest.mark.parametrize("other", ["", "absent", "left"])
def test_a_consumer_that_assigns_its_own_partitions_commits_whatever_its_member_id(here: World, other: str) -> None:
    """Clients with the consumer protocol send the id that they chose at their start, though they are no members."""
    if other == "left":
        reader = Reader(here, "m")
        reader.beat()
        assert here.ask(OffsetCommitRequest(GROUP, None, "mine", (CommitPartition("t", 0, 5),))) is (
            ErrorCode.UNKNOWN_MEMBER_ID
        )
        reader.leave()
    response = here.ask(OffsetCommitRequest(GROUP, None, "mine" if other else "", (CommitPartition("t", 0, 5),)))
    assert response.partitions[0].error is ErrorCode.NONE
    assert committed(here) == {("t", 0): 5}


def test_a_broker_takes_no_more_groups_than_its_limit(here: World) -> None:
    here.shard.limits = GroupLimits(groups_max=2)
    commit(here, CommitPartition("t", 0, 5))
    request = OffsetCommitRequest("h", None, "", (CommitPartition("t", 0, 5),))
    assert here.ask(request).error is ErrorCode.NONE
    request.group_id = "i"
    assert here.ask(request) is ErrorCode.GROUP_MAX_SIZE_REACHED
    request.group_id = "h"
    assert here.ask(request).error is ErrorCode.NONE, "it is there already"
    for group in ("g", "h"):
        beat = Reader(here, "m").request()
        beat.group_id = group
        assert here.ask(beat).error is ErrorCode.NONE
    beat.group_id = "i"
    assert here.ask(beat) is ErrorCode.GROUP_MAX_SIZE_REACHED
    join = JoinGroupRequest("i", 10_000, 10_000, "", None, "consumer", (JoinProtocol("p", b""),))
    assert here.ask(join) is ErrorCode.GROUP_MAX_SIZE_REACHED
    assert "i" not in here.shard.all_ids()


def test_the_offsets_of_retried_dead_letters_never_expire() -> None:
    here = World(topics={name: (topic_id(name), 1) for name in ("t", "dlq.t")})
    for group in ("g", "g-retried"):
        here.ask(OffsetCommitRequest(group, None, "", (CommitPartition("t", 0, 1), CommitPartition("dlq.t", 0, 1))))
    here.now_s += 2 * here.limits.retention_ms / 1000
    sweep(here)
    assert here.shard.all_ids() == ["g-retried"]
    assert here.shard.offsets.of("g-retried").keys() == {("dlq.t", 0)}


@pytest.mark.parametrize("limits", [GroupLimits(), GroupLimits(retention_ms=60_000)])
def test_the_offsets_of_sinks_and_applications_never_expire(limits: GroupLimits) -> None:
    here, applications = World(limits=limits, topics={"t": (topic_id("t"), 1)}), {"sales"}
    here.shard.is_application = applications.__contains__
    for group in ("connect-lake", "sales", "other"):
        here.ask(OffsetCommitRequest(group, None, "", (CommitPartition("t", 0, 1),)))
    here.now_s += 400 * 86_400
    sweep(here)
    assert here.shard.all_ids() == ["connect-lake", "sales"]
    applications.clear()
    sweep(here)
    assert here.shard.all_ids() == ["connect-lake"]


@pytest.mark.parametrize("end", ["commit", "delete offset", "delete group"])
@pytest.mark.parametrize(("limits", "resumed"), [(GroupLimits(), 5), (GroupLimits(retention_ms=60_000), None)])
def test_every_client_gets_a_dormant_offset_and_none_an_expired_one(
    limits: GroupLimits, resumed: int | None, end: str
) -> None:
    here, asked = World(limits=limits, topics={"t": (topic_id("t"), 1)}), (OffsetPartition("t", 0),)

    def fetched(**options: bool) -> tuple[int | None, int | None]:
        (found,) = here.ask(OffsetFetchRequest(GROUP, asked, **options)).partitions
        return found.offset, found.expired

    commit(here, CommitPartition("t", 0, 5))
    here.now_s += 400 * 86_400
    sweep(here)
    for compact in (False, True):
        here.failover(compact=compact)
        assert (here.shard.all_ids(), here.shard.count_all()) == ([], (0, 0))
        assert (fetched(), fetched(with_inactive=False)) == ((resumed, 5), (resumed, resumed))
        assert committed(here) == ({("t", 0): 5} if resumed else {})
    if end == "commit":
        commit(here, CommitPartition("t", 0, 6))
    elif end == "delete offset":
        here.ask(OffsetDeleteRequest(GROUP, asked))
    else:
        here.carry_out(GroupResult(here.shard.delete(GROUP)))
    assert fetched() == (6 if end == "commit" else None, None)
    assert not here.shard.offsets.inactive
