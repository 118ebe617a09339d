"""KIP-932: every member gets all partitions whose progress is stored, whichever messages are lost."""

import pytest
from hypothesis import settings, strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from ottla.broker.coordinator.group.decision import GroupLimits
from ottla.broker.coordinator.group.share import assignor
from ottla.broker.coordinator.group.share.assignor import assign
from ottla.broker.coordinator.group.share.offsets import StateChanges, begin, note_done, seek, work_of
from ottla.broker.coordinator.group.share.protocol import check_request
from ottla.broker.coordinator.group.share.state import ShareGroupDecision, ShareGroupState
from ottla.broker.coordinator.share.interface import SinceTimestamp
from ottla.broker.errors import ApiError
from ottla.log.model import Offset, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import OpenQueueRequest
from ottla.protocol.share_groups import (
    AlterShareOffsetsRequest,
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
    ShareStart,
)

from .share_worker import Progress, Worker
from .worlds import GROUP, Reader, World, topic_id

NAMES = [f"m{n}" for n in range(5)]


def world(limits: GroupLimits | None = None, **topics: int) -> World:
    here = World(limits or GroupLimits())
    here.topics = {name: (topic_id(name), count) for name, count in topics.items()}
    return here


def group_of(here: World) -> ShareGroupState:
    group = here.shard.groups[GROUP]
    assert isinstance(group, ShareGroupState)
    return group


def all_of(here: World, *names: str) -> frozenset[TopicIdPartition]:
    return frozenset(TopicIdPartition(here.topics[name][0], n) for name in names for n in range(here.topics[name][1]))


class Groups(RuleBasedStateMachine):
    """Members join, leave, lose answers and stop sending; topics grow and are replaced; coordinators change."""

    @initialize()
    def begin(self) -> None:
        self.world = world(t=2, u=1)
        self.progress = Progress(self.world)
        self.workers: dict[str, Worker] = {}
        self.replaced = 0
        self.born: set[TopicIdPartition] = set()

    @rule(name=st.sampled_from(NAMES), lost=st.booleans())
    def beat(self, name: str, lost: bool) -> None:
        topics = ("t", "u") if NAMES.index(name) % 2 else ("t",)
        self.workers.setdefault(name, Worker(self.world, name, topics)).beat(lost=lost)

    @rule(name=st.sampled_from(NAMES))
    def leave(self, name: str) -> None:
        if (worker := self.workers.pop(name, None)) is not None:
            worker.leave()

    @rule(start=st.sampled_from(["earliest", "latest"]))
    def open_queue(self, start: str) -> None:
        self.world.ask(OpenQueueRequest(GROUP, ("u",), start))  # type: ignore[arg-type]

    @rule()
    def grow(self) -> None:
        found, count = self.world.topics["t"]
        self.world.topics["t"] = found, count + 1
        self.world.topics_changed()

    @rule()
    def replace_topic(self) -> None:
        """Delete the topic, and create another one with its name."""
        self.replaced += 1
        self.world.topics["u"] = topic_id("uvwxyz"[self.replaced % 6]), 2
        self.world.topics_changed()

    @rule(crash=st.booleans(), some=st.integers(0, 3))
    def initializer(self, crash: bool, some: int) -> None:
        """Do some of the work. With ``crash``, it is not noted."""
        left = self.progress.left()
        done = StateChanges(left.make[some:], left.remove[some:])
        self.progress.carry_out(done)
        if not crash:
            self.progress.left(done)

    @rule()
    def sweep(self) -> None:
        self.world.sweep(GROUP)

    @rule(seconds=st.sampled_from([1, 9, 46]))
    def wait(self, seconds: int) -> None:
        self.world.wait(seconds)

    @rule(compact=st.booleans())
    def failover(self, compact: bool) -> None:
        self.world.failover(compact=compact)

    @rule()
    def all_settle(self) -> None:
        for _ in range(3):
            self.sweep()
            self.progress.settle()
            for worker in self.workers.values():
                worker.beat()
        if self.workers:
            assert set(group_of(self.world).members) >= set(self.workers)
        for worker in self.workers.values():
            assert worker.shared == all_of(self.world, *worker.topics)
        existing = all_of(self.world, "t", "u")
        assert set(self.progress.stored) <= existing, "progress in a topic that is gone"

    @invariant()
    def nobody_works_without_progress(self) -> None:
        group = getattr(self, "world", None) and self.world.shard.groups.get(GROUP)
        if isinstance(group, ShareGroupState):
            for member in group.members.values():
                exists = {each for each in member.current.assigned if each.topic_id in group.progress}
                removed = {each for each in exists if group.progress[each.topic_id].deleting}
                assert exists - removed <= set(self.progress.stored)


TestGroups = Groups.TestCase
TestGroups.settings = settings(max_examples=60, stateful_step_count=40)


# --- members ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "request_",
    [
        ShareGroupHeartbeatRequest("", "m", 0, subscribed_topic_names=("t",)),
        ShareGroupHeartbeatRequest("g", "", 0, subscribed_topic_names=("t",)),
        ShareGroupHeartbeatRequest("g", "m", 0, "", ("t",)),
        ShareGroupHeartbeatRequest("g", "m", -2),
        ShareGroupHeartbeatRequest("g", "m", 0),
        ShareGroupHeartbeatRequest("g", "m", 0, subscribed_topic_names=()),
    ],
)
def test_invalid_member_fields_are_refused(request_: ShareGroupHeartbeatRequest) -> None:
    with pytest.raises(ApiError) as refused:
        check_request(request_)
    assert refused.value.error is ErrorCode.INVALID_REQUEST


def test_refusals_indicate_whether_to_rejoin() -> None:
    here = world(GroupLimits(share_size_max=1), t=1)
    beat = ShareGroupHeartbeatRequest(GROUP, "m", 3)
    assert here.ask(beat) is ErrorCode.UNKNOWN_MEMBER_ID, "Kafka's GROUP_ID_NOT_FOUND would end its clients"
    one = Worker(here, "m")
    one.beat()
    assert here.ask(ShareGroupHeartbeatRequest(GROUP, "other", 1)) is ErrorCode.UNKNOWN_MEMBER_ID
    assert here.ask(ShareGroupHeartbeatRequest(GROUP, "other", -1)) is ErrorCode.UNKNOWN_MEMBER_ID
    assert here.ask(ShareGroupHeartbeatRequest(GROUP, "m", one.epoch + 1)) is ErrorCode.FENCED_MEMBER_EPOCH
    assert Worker(here, "other").beat() is ErrorCode.GROUP_MAX_SIZE_REACHED
    Reader(here, "r").beat()
    assert Reader(here, "r").beat() is ErrorCode.GROUP_ID_NOT_FOUND


def test_a_group_of_consumers_stays_one_even_without_members() -> None:
    here = world(t=1)
    reader = Reader(here, "r")
    reader.beat()
    reader.leave()
    assert Worker(here, "m").beat() is ErrorCode.GROUP_ID_NOT_FOUND


def test_a_member_that_lost_its_response_continues_with_its_last_epoch() -> None:
    here = world(t=2)
    one, progress = Worker(here, "m"), Progress(here)
    one.beat()
    progress.settle()
    one.beat(lost=True)
    response = one.beat()
    assert isinstance(response, ShareGroupHeartbeatResponse)
    assert one.shared == all_of(here, "t")
    assert one.beat().assignment is None, "nothing has changed"


def test_a_silent_member_is_removed_and_a_new_coordinator_gives_it_a_full_session() -> None:
    here = world(t=1)
    Worker(here, "m").beat()
    here.wait(44)
    here.failover()
    here.wait(44)
    assert "m" in group_of(here).members
    here.wait(2)
    assert not group_of(here).members


def test_progress_begins_where_the_group_is_set_to_begin() -> None:
    here = world(t=2)
    here.shard.configs_of = lambda group_id: {"share.auto.offset.reset": "earliest"}
    one, progress = Worker(here, "m"), Progress(here)
    one.beat()
    progress.settle()
    here.topics["t"] = here.topics["t"][0], 3
    here.topics_changed()
    here.shard.configs_of = lambda group_id: {}
    one.beat()
    progress.settle()
    assert [start for _, (_, start) in sorted(progress.stored.items())] == ["earliest", "earliest", Offset(0)]


def test_a_duration_counts_from_the_decision_on() -> None:
    here = world(t=1, u=1)
    progress = Progress(here)
    here.shard.configs_of = lambda group_id: {"share.auto.offset.reset": "by_duration:PT1M"}
    Worker(here, "m").beat()
    progress.settle()
    here.ask(OpenQueueRequest(GROUP, ("u",), "by_duration:P365000D"))
    progress.settle()
    began, ages_ago = (start for _, (_, start) in sorted(progress.stored.items()))
    assert began == SinceTimestamp(here.now_ms - 60_000)
    assert ages_ago == SinceTimestamp(0)


def test_progress_that_was_removed_only_in_part_is_still_known() -> None:
    here = world(t=2)
    progress = Progress(here)
    here.ask(OpenQueueRequest(GROUP, ("t",)))
    progress.settle()
    here.topics.clear()
    here.sweep(GROUP)
    left = progress.left()
    assert len(left.remove) == 2
    assert progress.left(StateChanges(remove=left.remove[:1])) == left
    assert progress.left(left) == StateChanges()


def test_nothing_is_decided_before_the_last_decision_is_carried_out() -> None:
    """Otherwise a topic could be removed and begin anew at the same time."""
    here = world(t=1)
    progress = Progress(here)
    here.ask(OpenQueueRequest(GROUP, ("t",)))
    seek = AlterShareOffsetsRequest(GROUP, (ShareStart("t", 0, 5),))
    written = len(here.log)
    assert here.ask(seek).error is ErrorCode.REQUEST_TIMED_OUT
    assert len(here.log) == written
    progress.settle()
    assert here.ask(seek).error is ErrorCode.NONE
    progress.settle()
    assert [start for _, start in progress.stored.values()] == [5]


def test_progress_that_was_stored_does_not_settle_what_began_later() -> None:
    t = topic_id("t")
    decision = ShareGroupDecision(ShareGroupState(GROUP))
    begin(decision, ["t"], lambda name: (t, 2), "latest", 1_000)
    work = work_of(decision.group)
    seek(decision, t, {0: Offset(5)})
    note_done(decision, work)
    assert decision.group.progress[t].making == {0: 5}


# --- the assignor ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("members", "partitions"), [(3, 10), (10, 3), (7, 7), (200, 12)])
def test_a_large_group_is_spread_evenly_and_stays_so(
    members: int, partitions: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(assignor, "ALL_MAX", 0)
    t = topic_id("t")
    subscriptions = {f"m{n}": {t} for n in range(members)}
    target = assign(subscriptions, {t: partitions}, {})
    sizes = [len(owned) for owned in target.values()]
    sharing = [sum(TopicIdPartition(t, n) in owned for owned in target.values()) for n in range(partitions)]
    assert min(sizes) >= 1
    assert max(sizes) - min(sizes) <= 1
    assert min(sharing) >= 1
    assert max(sharing) - min(sharing) <= 1
    assert assign(subscriptions, {t: partitions}, target) == target
    after = assign({**subscriptions, "a": {t}}, {t: partitions}, target)
    assert sum(after[member] != owned for member, owned in target.items()) <= 1 + partitions // members


def test_members_of_a_small_group_have_all_partitions_of_their_topics() -> None:
    t, u = topic_id("t"), topic_id("u")
    target = assign({"a": {t}, "b": {t, u}}, {t: 2, u: 1}, {})
    assert target["a"] == {TopicIdPartition(t, 0), TopicIdPartition(t, 1)}
    assert target["b"] == target["a"] | {TopicIdPartition(u, 0)}
    assert sum(map(len, assign({"a": {t}, "b": {t}}, {t: 1_001}, {}).values())) == 1_001
