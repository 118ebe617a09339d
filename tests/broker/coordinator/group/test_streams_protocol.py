"""KIP-1071: each active task has one worker, whichever messages are lost, and in the end all tasks are assigned."""

from itertools import combinations

import pytest
from hypothesis import settings, strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from ottla.broker.coordinator.group.decision import GroupLimits
from ottla.broker.coordinator.group.streams.records import NO_TASKS, UNREVOKED, TaskId
from ottla.broker.coordinator.group.streams.state import StreamsGroupState
from ottla.protocol.classic_groups import JoinGroupRequest
from ottla.protocol.committed_offsets import CommitPartition, OffsetCommitRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.streams_groups import (
    ASSIGNMENT_DELAYED,
    MISSING_INTERNAL_TOPICS,
    MISSING_SOURCE_TOPICS,
    SHUTDOWN_APPLICATION,
    STALE_TOPOLOGY,
    Endpoint,
    StreamsGroupHeartbeatResponse,
    Subtopology,
    Topology,
)

from .streams_worker import COUNTS, WORD_COUNT, WORDS, Worker, create, create_missing, settle, statuses
from .worlds import GROUP, Reader, World

NAMES = [f"m{n}" for n in range(6)]
AT_ONCE = GroupLimits(streams_initial_delay_s=0.0, streams_standbys=1)


def world(partitions: int = 4, limits: GroupLimits = AT_ONCE) -> World:
    here = World(limits)
    create(here, lines=partitions)
    return here


def state(here: World) -> StreamsGroupState:
    group = here.shard.groups[GROUP]
    assert isinstance(group, StreamsGroupState)
    return group


def all_tasks(partitions: int) -> list[TaskId]:
    return [TaskId(subtopology, number) for subtopology in "01" for number in range(partitions)]


class Groups(RuleBasedStateMachine):
    """Members of three programs join, leave, lose answers and stop sending; topics are created; coordinators change."""

    @initialize(partitions=st.integers(1, 5))
    def begin(self, partitions: int) -> None:
        self.partitions = partitions
        self.world = world(partitions)
        self.workers: dict[str, Worker] = {}
        self.epoch = 0

    @rule(name=st.sampled_from(NAMES), lost=st.booleans())
    def beat(self, name: str, lost: bool) -> None:
        process = f"p{NAMES.index(name) % 3}"
        self.workers.setdefault(name, Worker(self.world, name, process)).beat(lost=lost)

    @rule()
    def create_topics(self) -> None:
        create(self.world, **{COUNTS.name: self.partitions, WORDS.name: self.partitions})

    @rule(name=st.sampled_from(NAMES))
    def slow_to_let_go(self, name: str) -> None:
        """Let a member learn which tasks it must release, and still report them in its next heartbeat."""
        worker = self.workers.get(name)
        if worker is None or worker.epoch <= 0:
            return
        before = worker.owned
        worker.beat()
        if worker.epoch > 0 and before - worker.owned:
            new, worker.owned = worker.owned, before
            worker.beat(lost=True)
            worker.owned = new

    @rule(name=st.sampled_from(NAMES))
    def leave(self, name: str) -> None:
        worker = self.workers.pop(name, None)
        if worker is not None:
            worker.leave()

    @rule(name=st.sampled_from(NAMES))
    def crash(self, name: str) -> None:
        """End a program. Another one with the same id begins without tasks."""
        if name in self.workers:
            self.workers[name] = Worker(self.world, name, self.workers[name].process)

    @rule(seconds=st.sampled_from([1, 9, 46]))
    def wait(self, seconds: int) -> None:
        self.world.wait(seconds)

    @rule(compact=st.booleans())
    def failover(self, compact: bool) -> None:
        self.world.failover(compact=compact)

    @precondition(lambda self: hasattr(self, "world"))
    @rule()
    def all_settle(self) -> None:
        settle(*self.workers.values(), rounds=10)
        group = self.world.shard.groups.get(GROUP)
        if not self.workers or not isinstance(group, StreamsGroupState) or set(group.members) != set(self.workers):
            return
        active = [task for worker in self.workers.values() for task in worker.owned.active]
        assert sorted(active) == all_tasks(self.partitions)
        sizes = [len(worker.owned.active) for worker in self.workers.values()]
        assert max(sizes) - min(sizes) <= 1
        copies = [task for worker in self.workers.values() for task in worker.owned.standby]
        several = len({worker.process for worker in self.workers.values()}) > 1
        assert sorted(copies) == ([TaskId("1", number) for number in range(self.partitions)] if several else [])

    @invariant()
    def one_worker_for_each_active_task(self) -> None:
        group = getattr(self, "world", None) and self.world.shard.groups.get(GROUP)
        if not isinstance(group, StreamsGroupState):
            return
        held = {name: member.current.held for name, member in group.members.items()}
        active = [task for tasks in held.values() for task in tasks.active]
        assert len(active) == len(set(active))
        assert group.owners == {task: name for name, tasks in held.items() for task in tasks.active}
        believed: dict[TaskId, str] = {}
        for name, worker in self.workers.items():
            member = group.members.get(name)
            if member is None or worker.epoch not in (member.current.epoch, member.current.previous_epoch, -9):
                continue  # it has left or is fenced at its next request, so that its commits are refused
            if worker.epoch:
                assert worker.owned <= member.current.held, f"{name} works on what it was not given"
                for task in worker.owned.active:
                    assert believed.setdefault(task, name) == name

    @invariant()
    def a_program_has_a_task_only_once(self) -> None:
        group = getattr(self, "world", None) and self.world.shard.groups.get(GROUP)
        if isinstance(group, StreamsGroupState):
            for one, other in combinations(group.members.values(), 2):
                if one.subscription.process_id == other.subscription.process_id:
                    assert set(one.current.held).isdisjoint(other.current.held)

    @invariant()
    def epochs_rise(self) -> None:
        group = getattr(self, "world", None) and self.world.shard.groups.get(GROUP)
        if isinstance(group, StreamsGroupState):
            assert group.epoch >= self.epoch
            assert group.target_epoch <= group.epoch
            self.epoch = group.epoch


Groups.TestCase.settings = settings(max_examples=60, stateful_step_count=30, deadline=None, database=None)
TestGroups = Groups.TestCase


# --- one story each --------------------------------------------------------------------------------------------------


def test_the_first_member_hears_which_topics_are_missing_and_gets_all_tasks_when_they_exist() -> None:
    here = world(3)
    worker = Worker(here, "a")
    response = worker.beat()
    assert statuses(response) == [MISSING_INTERNAL_TOPICS]
    assert [(topic.name, topic.partitions, topic.configs) for topic in response.missing_topics] == [
        (COUNTS.name, 3, COUNTS.configs),
        (WORDS.name, 3, WORDS.configs),
    ]
    assert worker.owned == NO_TASKS
    create_missing(here, response)
    response = worker.beat()
    assert statuses(response) == []
    assert sorted(worker.owned.active) == all_tasks(3)
    before = len(here.log)
    response = worker.beat()
    assert (response.active_tasks, response.standby_tasks, response.warmup_tasks) == (None, None, None)
    assert len(here.log) == before, "a heartbeat of a settled group writes nothing"


def test_a_missing_source_is_reported_until_it_exists() -> None:
    here = World(AT_ONCE)
    worker = Worker(here, "a")
    assert statuses(worker.beat()) == [MISSING_SOURCE_TOPICS]
    assert here.shard.listed(GROUP).state == "NotReady"
    create(here, lines=1)
    settle(worker)
    assert len(worker.owned.active) == 2
    assert here.shard.listed(GROUP).state == "Stable"


def test_the_first_assignment_waits_for_more_members() -> None:
    here = world(2, GroupLimits(streams_initial_delay_s=3.0))
    create(here, **{COUNTS.name: 2, WORDS.name: 2})
    first, second = Worker(here, "a"), Worker(here, "b")
    for worker in (first, second):
        assert statuses(worker.beat()) == [ASSIGNMENT_DELAYED]
        assert (worker.epoch, worker.owned) == (1, NO_TASKS)
        here.wait(1)
    here.wait(1)
    for worker in (first, second):
        assert statuses(worker.beat()) == []
        assert len(worker.owned.active) == 2, "each gets its share at once, and nothing moves"


def test_a_task_is_given_on_only_when_it_was_let_go() -> None:
    here = world(2, GroupLimits(streams_initial_delay_s=0.0))
    first, second = Worker(here, "a"), Worker(here, "b")
    settle(first)
    second.beat()
    working = first.owned.active
    first.beat()
    assert state(here).members["a"].current.state == UNREVOKED
    second.beat()
    assert second.owned == NO_TASKS, "the first has not said yet that it let go"
    first.beat()
    second.beat()
    assert second.owned.active == working - first.owned.active
    assert len(second.owned.active) == 2


def test_who_does_not_let_go_in_time_is_out() -> None:
    here = world(2, GroupLimits(streams_initial_delay_s=0.0))
    first, second = Worker(here, "a"), Worker(here, "b")
    settle(first)
    second.beat()
    holding = first.owned
    first.beat()
    for _ in range(3):
        here.wait(3)
        second.beat()
        first.owned = holding
        first.beat(lost=True)
    here.wait(2)
    assert "a" not in state(here).members
    assert first.beat() is ErrorCode.UNKNOWN_MEMBER_ID
    second.beat()
    assert sorted(second.owned.active) == all_tasks(2)


def test_a_copy_becomes_active_when_its_original_is_gone() -> None:
    here = world(4)
    first, second = Worker(here, "a"), Worker(here, "b")
    settle(first, second)
    copies = second.owned.standby
    assert copies == {task for task in first.owned.active if task.subtopology == "1"}
    for _ in range(10):  # the first member sends nothing
        here.wait(5)
        second.beat()
    assert sorted(second.owned.active) == all_tasks(4)
    assert second.owned.standby == frozenset(), "no other program is left for them"


def test_epochs_are_fenced() -> None:
    here = world()
    worker = Worker(here, "a")
    settle(worker)
    old = Worker(here, "a", epoch=worker.epoch, owned=worker.owned)
    ahead = Worker(here, "a", epoch=worker.epoch + 1, owned=worker.owned)
    assert ahead.beat() is ErrorCode.FENCED_MEMBER_EPOCH
    assert Worker(here, "b", epoch=1).beat() is ErrorCode.UNKNOWN_MEMBER_ID
    settle(Worker(here, "b"), worker)
    assert worker.epoch > old.epoch
    assert old.beat() is ErrorCode.FENCED_MEMBER_EPOCH, "it has what is not its own any more"


def commit(here: World, member: str, epoch: int | None, topic: str = "lines", partition: int = 0) -> ErrorCode:
    response = here.ask(OffsetCommitRequest(GROUP, epoch, member, (CommitPartition(topic, partition, 7),)))
    return response if isinstance(response, ErrorCode) else response.error


def test_commits_are_checked_against_the_epoch_in_which_a_task_was_given() -> None:
    here = world(2)
    worker, second = Worker(here, "a"), Worker(here, "b")
    settle(worker)
    old = worker.epoch
    assert commit(here, "a", old) is ErrorCode.NONE
    settle(second, worker)
    [kept] = [task.partition for task in worker.owned.active if task.subtopology == "0"]
    assert worker.epoch > old
    assert commit(here, "a", old, partition=kept) is ErrorCode.NONE, "it has had this task all the time"
    assert commit(here, "a", old, partition=1 - kept) is ErrorCode.STALE_MEMBER_EPOCH
    assert commit(here, "a", old, "elsewhere") is ErrorCode.STALE_MEMBER_EPOCH
    assert commit(here, "a", worker.epoch + 1) is ErrorCode.STALE_MEMBER_EPOCH
    assert commit(here, "c", old) is ErrorCode.UNKNOWN_MEMBER_ID
    assert commit(here, "", None) is ErrorCode.UNKNOWN_MEMBER_ID, "the group has members"
    here.failover(compact=True)
    assert commit(here, "a", old, partition=kept) is ErrorCode.NONE
    assert commit(here, "a", old, partition=1 - kept) is ErrorCode.STALE_MEMBER_EPOCH
    worker.leave()
    second.leave()
    assert commit(here, "", None) is ErrorCode.NONE


def test_one_member_can_stop_the_whole_application() -> None:
    here = world()
    first, second = Worker(here, "a"), Worker(here, "b")
    settle(first, second)
    first.shuts_down = True
    assert statuses(first.beat()) == [SHUTDOWN_APPLICATION]
    assert statuses(second.beat()) == [SHUTDOWN_APPLICATION]
    for worker in (first, second):
        worker.leave()
    assert statuses(Worker(here, "c").beat()) == [], "the next start is a new one"


def test_a_topology_changes_only_when_no_other_member_is_left() -> None:
    here = world()
    first = Worker(here, "a")
    settle(first)
    other = Topology(0, (Subtopology("0", source_topics=("lines",)),))
    assert Worker(here, "b", topology=other).beat() is ErrorCode.INVALID_REQUEST
    first.leave()
    second = Worker(here, "b", topology=Topology(3, other.subtopologies))
    settle(second)
    assert {task.subtopology for task in second.owned.active} == {"0"}
    assert statuses(Worker(here, "c", topology=WORD_COUNT).beat()) == [STALE_TOPOLOGY]


def test_a_group_can_have_configs_of_its_own() -> None:
    here = world(2, GroupLimits(streams_initial_delay_s=0.0))
    configs: dict[str, str] = {}
    here.shard.configs_of = lambda group_id: configs if group_id == GROUP else {}
    first, second = Worker(here, "a"), Worker(here, "b")
    settle(first, second)
    assert not first.owned.standby
    configs |= {"streams.num.standby.replicas": "1", "streams.heartbeat.interval.ms": "700"}
    assert first.beat().heartbeat_interval_ms == 700
    settle(first, second)
    assert len(first.owned.standby | second.owned.standby) == 2
    configs["streams.session.timeout.ms"] = "2000"
    first.beat()
    here.wait(3)
    assert "a" not in state(here).members


def test_members_hear_where_state_can_be_queried() -> None:
    here = world(2)
    first = Worker(here, "a", "p", endpoint=Endpoint("one", 1))
    thread = Worker(here, "b", "p", endpoint=Endpoint("one", 1))
    second = Worker(here, "c", "q", endpoint=Endpoint("two", 2))
    settle(first, thread, second)
    assert first.beat().endpoints is None, "it knows them"
    first.endpoint_epoch = -1
    response: StreamsGroupHeartbeatResponse = first.beat()
    assert response.endpoints is not None
    changes = {each.endpoint.port: each for each in response.endpoints}
    active = {port: {(t.topic, n) for t in each.active for n in t.partitions} for port, each in changes.items()}
    assert active[1] | active[2] == {(topic, number) for topic in ("lines", WORDS.name) for number in range(2)}
    assert active[1].isdisjoint(active[2])
    copies = {(t.topic, n) for t in changes[1].standby for n in t.partitions}
    assert copies == {place for place in active[2] if place[0] == WORDS.name}


def test_a_static_member_that_comes_back_gets_what_it_had_and_nobody_else_notices() -> None:
    here = world()
    worker, other = Worker(here, "a", instance_id="i"), Worker(here, "b")
    settle(worker, other)
    had, epoch = worker.owned, other.epoch
    assert Worker(here, "x", instance_id="i").beat() is ErrorCode.UNRELEASED_INSTANCE_ID
    worker.leave(-2)
    other.beat()
    back = Worker(here, "c", "a", instance_id="i")
    settle(back, other)
    assert (back.owned, other.epoch) == (had, epoch)
    zombie = Worker(here, "a", instance_id="i", epoch=epoch, owned=had)
    assert zombie.beat() is ErrorCode.FENCED_INSTANCE_ID


@pytest.mark.parametrize("before", ["classic", "consumer"])
def test_a_group_changes_its_type_when_it_has_no_members_and_keeps_its_offsets(before: str) -> None:
    here = world()
    reader = Reader(here, "r", topics=("lines",))
    join = JoinGroupRequest(GROUP, 10_000, 10_000, "", None, "consumer", ())
    if before == "consumer":
        reader.beat()
        assert Worker(here, "a").beat() is ErrorCode.GROUP_ID_NOT_FOUND
        assert commit(here, "r", reader.epoch) is ErrorCode.NONE
        reader.leave()
    else:
        assert commit(here, "", None) is ErrorCode.NONE
    worker = Worker(here, "a")
    settle(worker)
    assert len(worker.owned.active) == 8
    assert here.ask(join) is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    assert Reader(here, "r").beat() is ErrorCode.GROUP_ID_NOT_FOUND
    worker.leave()
    here.failover()
    reader.beat()
    assert len(reader.owned) == 4
    assert here.shard.offsets.of(GROUP)
    here.failover(compact=True)
    assert here.shard.listed(GROUP).group_type == "consumer"


def test_a_group_without_members_can_be_deleted_and_expires() -> None:
    here = world()
    worker = Worker(here, "a")
    settle(worker)
    worker.leave()
    assert here.shard.listed(GROUP).group_type == "streams"
    for record in here.shard.sweep(GROUP, here.now_ms):
        here.shard.replay(record, here.now_ms)
    assert GROUP not in here.shard
