"""The work for a group follows its size, and that of a large group is not done within one step."""

import asyncio
from collections.abc import Callable
from random import Random
from uuid import UUID

import pytest
from hypothesis import given, strategies as st

from ottla.broker.api import groups as api
from ottla.broker.coordinator import runtime
from ottla.broker.coordinator.eviction import EvictionQueue
from ottla.broker.coordinator.group import coordinator, targets
from ottla.broker.coordinator.group.assigned_partitions import AssignedPartitions
from ottla.broker.coordinator.group.assignors import range_, uniform
from ottla.broker.coordinator.group.consumer import state_of
from ottla.broker.coordinator.group.decision import GroupLimits, GroupResult
from ottla.broker.coordinator.group.migration import Upgrade
from ottla.broker.coordinator.group.records import CommittedOffset, GroupRecord, OffsetCommitKey
from ottla.broker.coordinator.group.share.assignor import assign as assign_shared
from ottla.broker.coordinator.group.streams.assignor import assign as assign_tasks
from ottla.broker.coordinator.record_format import RecordCursor
from ottla.broker.coordinator.state_machine import Timers
from ottla.log.model import Offset, TopicId, TopicIdPartition
from ottla.protocol.classic_groups import JoinGroupRequest, JoinProtocol
from ottla.protocol.committed_offsets import CommitPartition, OffsetCommitRequest
from ottla.protocol.consumer_groups import ConsumerGroupHeartbeatRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import DeleteGroupsRequest, ListGroupsRequest
from ottla.protocol.subscriptions import MemberSubscription, encode_subscription
from tests.broker.small_quorum import A, B, C
from tests.helpers.calls import counted_calls, counted_lines
from tests.helpers.polling import until

from .coordinating import GROUP as BILLING, TOPIC, Coordinating, here
from .worlds import GROUP, Reader, World, topic_id

pytestmark = pytest.mark.slow

__all__ = ["here"]


def ids(count: int) -> list[TopicId]:
    return [TopicId(f"{number:021}A") for number in range(count)]


# --- sets of partitions -----------------------------------------------------------------------------------------------

partition_sets = st.frozensets(st.builds(TopicIdPartition, st.sampled_from(ids(3)), st.integers(0, 3)))


@given(partition_sets, partition_sets)
def test_partitions_by_topic_behave_like_a_set(first, second) -> None:
    left, right = AssignedPartitions.of(first), AssignedPartitions.of(second)
    assert [set(each) for each in (left & right, left | right, left - right, left ^ right, first - right)] == [
        first & second,
        first | second,
        first - second,
        first ^ second,
        first - second,
    ]
    assert (left <= right, left == right, bool(left - right)) == (
        first <= second,
        first == second,
        bool(first - second),
    )
    assert AssignedPartitions.decode(RecordCursor(left.encode())) == first
    assert AssignedPartitions.of_topics((topic, [number]) for topic, number in first) == first


# --- assignors --------------------------------------------------------------------------------------------------------


def second_member(assignor, size: int) -> Callable[[], object]:
    counts = dict.fromkeys(ids(size), 6)
    topics = set(counts)
    first = assignor({"a": topics}, counts, {})
    return lambda: assignor({"a": topics, "b": topics}, counts, first)


def many_members(assignor, size: int) -> Callable[[], object]:
    counts = dict.fromkeys(ids(size), 6)
    topics = set(counts)
    return lambda: assignor({f"m{number}": topics for number in range(size)}, counts, {})


def a_topic_each(assignor, size: int) -> Callable[[], object]:
    """One member has had everything. A second one reads all topics too, and each of the others a single one."""
    counts = dict.fromkeys(ids(size), 6)
    first = assignor({"a": set(counts)}, counts, {})
    return lambda: assignor({"a": set(counts), "b": set(counts)} | {each: {each} for each in counts}, counts, first)


def growth(work: Callable[[int], Callable[[], object]], size: int) -> float:
    """Return how many times more lines run at four times the size."""
    lines = []
    for call in (work(size), work(4 * size)):
        with counted_lines() as counted:
            call()
        lines.append(counted.total())
    return lines[1] / lines[0]


@pytest.mark.parametrize("shape", [second_member, many_members, a_topic_each])
@pytest.mark.parametrize("assignor", [uniform, range_, assign_shared])
def test_four_times_the_group_is_four_times_the_work(assignor, shape, monkeypatch) -> None:
    monkeypatch.setattr("ottla.broker.coordinator.group.share.assignor.ALL_MAX", 0)
    assert growth(lambda size: shape(assignor, size), 25) < 5


def test_the_same_holds_for_tasks_with_standbys() -> None:
    def work(size: int) -> Callable[[], object]:
        return lambda: assign_tasks({f"m{n}": f"p{n}" for n in range(size)}, {"0": 4 * size}, {"0"}, 2, {})

    assert growth(work, 20) < 5


subscriptions = st.dictionaries(st.sampled_from("abcdefg"), st.sets(st.sampled_from(ids(4))), min_size=1)


@given(subscriptions, subscriptions, st.fixed_dictionaries(dict.fromkeys(ids(4), st.integers(0, 9))))
def test_any_change_of_subscriptions_ends_balanced_and_stable(before, after, counts) -> None:
    target = uniform(after, counts, uniform(before, counts, {}))
    assert sum(map(len, target.values())) == sum(counts[each] for each in set().union(*after.values()))
    for partitions in target.values():
        takers = [taker for taker, topics in after.items() if topics & partitions.topics.keys()]
        assert all(len(partitions) - len(target[taker]) < 2 for taker in takers)
    assert uniform(after, counts, target) == target


def test_partitions_are_passed_along_a_chain_of_subscriptions() -> None:
    first, second = ids(2)
    before = uniform({"a": {first}, "b": {second}}, {first: 12, second: 6}, {})
    target = uniform({"a": {first}, "b": {first, second}, "c": {second}}, {first: 12, second: 6}, before)
    assert len(target["a"]) - len(target["b"]) < 2
    assert len(target["b"]) - len(target["c"]) < 2


# --- targets in the background ----------------------------------------------------------------------------------------


class Deferring:
    """A world whose groups all count as large."""

    def __init__(self) -> None:
        self.world = World(topics={"t": (topic_id("t"), 6)})
        self.wanted: set[str] = set()
        self.world.shard.defer_large_targets(self.wanted.add)

    @property
    def group(self):
        return self.world.shard.groups[GROUP]

    def compute(self):
        assert self.wanted == {GROUP}
        return self.world.shard.target_input(self.group).compute(self.world.shard.find_topic)

    def store(self, computed) -> bool:
        result, is_newest = self.world.shard.set_target(self.group, computed, self.world.now_s)
        self.world.carry_out(result)
        return is_newest

    def settled(self, *readers: Reader) -> list[int]:
        for _ in range(3):
            for reader in readers:
                reader.beat()
        return [len(reader.owned) for reader in readers]


@pytest.fixture
def large(monkeypatch) -> Deferring:
    monkeypatch.setattr(targets, "INLINE_SIZE_MAX", 0)
    return Deferring()


def test_members_that_join_together_share_one_computation(large: Deferring) -> None:
    readers = [Reader(large.world, name) for name in "abc"]
    with counted_calls() as calls:
        assert large.settled(*readers) == [0, 0, 0]
    assert (calls["uniform"], state_of(large.group), {reader.epoch for reader in readers}) == (0, "Assigning", {1})
    assert large.store(large.compute())
    assert (large.settled(*readers), state_of(large.group)) == ([2, 2, 2], "Stable")
    assert large.compute() is None


def test_a_target_is_used_although_members_have_come_and_gone_meanwhile(large: Deferring) -> None:
    first, second, third = (Reader(large.world, name) for name in "abc")
    large.settled(first, second)
    computed = large.compute()
    second.leave()
    third.beat()
    assert not large.store(computed)
    assert (large.settled(first, third), set(large.group.target)) == ([3, 0], {"a"})
    assert large.store(large.compute())
    assert large.settled(first, third) == [3, 3]


def test_a_target_for_a_static_member_that_was_replaced_meanwhile_is_computed_again(large: Deferring) -> None:
    old, new = (Reader(large.world, name, instance_id="place") for name in ("old", "new"))
    old.beat()
    computed = large.compute()
    old.leave(-2)
    new.beat()
    assert not large.store(computed)
    assert large.store(large.compute())
    assert large.settled(new) == [6]


def test_an_older_target_does_not_replace_a_newer_one(large: Deferring) -> None:
    first, second = Reader(large.world, "a"), Reader(large.world, "b")
    first.beat()
    older = large.compute()
    second.beat()
    large.store(large.compute())
    assert not large.store(older)
    assert large.settled(first, second) == [3, 3]


def test_members_with_equal_subscriptions_share_the_names() -> None:
    world = World(topics={"t": (topic_id("t"), 2)})
    for name in "ab":
        Reader(world, name, ("t", "u")).beat()
    world.failover(compact=True)
    first, second = (member.subscription.topics for member in world.shard.groups[GROUP].members.values())
    assert first is second


@pytest.mark.parametrize("has_changed", [False, True])
def test_a_prepared_upgrade_is_used_unless_the_group_has_changed(has_changed: bool) -> None:
    world = World(topics={"t": (topic_id("t"), 2)})
    protocols = (JoinProtocol("range", encode_subscription(MemberSubscription(("t",)))),)
    world.ask(JoinGroupRequest(GROUP, 10_000, 10_000, "", "first", "consumer", protocols))
    prepared = Upgrade.of(world.shard.groups[GROUP].snapshot(), world.limits, world.shard.find_topic)
    if has_changed:
        world.ask(JoinGroupRequest(GROUP, 10_000, 10_000, "", "second", "consumer", protocols))
    with counted_calls() as calls:
        world.carry_out(world.shard.handle_consumer(Reader(world, "new").request(), "waiter", "", 0.0, prepared))
    assert (calls["upgrade"], len(world.shard.groups[GROUP].members)) == (has_changed, 2 + has_changed)


# --- with a log -------------------------------------------------------------------------------------------------------


async def answered(here: Coordinating, request):
    """Return the response of the API, while the followers keep fetching."""

    async def nothing(*_):
        return 0

    await here.loaded()
    groups = api.GroupsApi(
        manager=here.broker.manager,
        coordinator=here.coordinator,
        barrier=nothing,
        wait_applied=nothing,
        join=nothing,
        create_topic=nothing,
    )
    task = asyncio.create_task(groups.handle(request))
    await until(lambda: here.followers_fetch() or task.done())
    return task.result()


def joining(**subscription) -> ConsumerGroupHeartbeatRequest:
    return ConsumerGroupHeartbeatRequest(BILLING, "m", 0, rebalance_timeout_ms=1, topic_partitions=(), **subscription)


async def test_the_first_member_of_a_large_group_gets_its_partitions_with_the_join(here, monkeypatch) -> None:
    monkeypatch.setattr(targets, "INLINE_SIZE_MAX", 0)
    with counted_calls() as calls:
        response = await answered(here, joining(subscribed_topic_names=("t",)))
    assert [each.topic_id for each in response.assignment] == [TOPIC]
    assert calls["GroupCoordinatorContext.assign_later"]


@pytest.mark.parametrize("subscription", [{"subscribed_topic_names": ("t", "two")}, {"subscribed_topic_regex": "t.*"}])
async def test_a_group_looks_at_its_topics_only_if_one_of_them_has_changed(here, subscription) -> None:
    epoch = (await answered(here, joining(**subscription))).member_epoch

    async def checks_after(name: str) -> tuple[int, int]:
        here.quorum.create(name, topic_id(name), A, B, C)
        await here.see()
        with counted_calls() as calls:
            response = await answered(here, ConsumerGroupHeartbeatRequest(BILLING, "m", epoch))
        return calls["retarget"], len(response.assignment or ())

    assert await checks_after("other") == (0, 0)
    assert await checks_after("two") == (1, 2)


async def with_offsets(here: Coordinating, groups: int, offsets: int):
    """Return the context with offsets of a topic that does not exist."""
    context, value = await here.loaded(), CommittedOffset(Offset(1), None, "", 0)
    keys = [OffsetCommitKey(f"g{group}", "gone", n) for group in range(groups) for n in range(offsets)]
    context.apply_result(GroupResult([GroupRecord(key, value) for key in keys]))
    return context


@pytest.mark.parametrize(("groups", "offsets"), [(1, 95), (95, 1)])
async def test_a_sweep_takes_short_steps(here, monkeypatch, groups: int, offsets: int) -> None:
    monkeypatch.setattr(coordinator, "SWEEP_RECORDS", 20)
    context = await with_offsets(here, groups, offsets)
    ends = [context.end, *(context.end for _ in context.sweeping()), context.end]
    assert max(after - before for before, after in zip(ends, ends[1:], strict=False)) <= 20  # noqa: RUF007
    assert not context.state.ids()


async def test_throw_away_groups_are_evicted_before_an_older_monthly_job(here, monkeypatch) -> None:
    monkeypatch.setattr("ottla.broker.coordinator.eviction.REMEMBERED_MAX", 5)
    context, rng, topics = await here.loaded(), Random(0), {"t": (topic_id("t"), 1)}
    context.state.find_topic, context.state.limits = topics.get, GroupLimits(retention_ms=0)
    names = ["billing", "report-v2", *(f"test-{UUID(int=rng.getrandbits(128))}" for _ in range(100))]
    for time_ms, name in enumerate(names, -(10**12)):
        value = CommittedOffset(Offset(1), None, "", time_ms)
        context.apply_result(GroupResult([GroupRecord(OffsetCommitKey(name, "t", 0), value)]))
    list(context.sweeping())
    assert context.state.offsets.inactive.keys() == {*names[:2], *names[-3:]}
    topics.clear()
    list(context.sweeping())
    assert not context.state.offsets.inactive


@pytest.mark.parametrize("prefix", ["", "test-", "monthly-"])
def test_names_of_random_letters_evict_each_other(prefix) -> None:
    queue, rng = EvictionQueue(), Random(0)
    names = ["billing", "monthly-report", *(prefix + "".join(rng.choices("ghijklmnop", k=12)) for _ in range(1_100))]
    for time_ms, name in enumerate(names):
        queue.add(name, time_ms)
    assert list(queue.surplus()) == names[2:104]


async def test_many_offsets_are_committed_and_deleted_in_small_decisions(here, monkeypatch) -> None:
    monkeypatch.setattr(api, "STEP", 10)
    context, sizes = await with_offsets(here, 1, 25), []
    append = context._append
    monkeypatch.setattr(context, "_append", lambda records: sizes.append(len(records)) or append(records))
    response = await answered(here, OffsetCommitRequest(BILLING, None, "", (CommitPartition("t", 0, 1),) * 25))
    assert [each.error for each in response.partitions] == [ErrorCode.NONE] * 25
    assert (await answered(here, DeleteGroupsRequest(("g0",)))).groups[0].error is ErrorCode.NONE
    assert sizes == [20, 10, 5, 10, 10, 5], "the first step also saves the earlier offsets, for an undo"
    assert [group.group_id for group in (await answered(here, ListGroupsRequest())).groups] == [BILLING]


async def test_timeouts_that_end_together_take_several_turns(here, monkeypatch) -> None:
    monkeypatch.setattr(runtime, "TIMEOUTS_AT_ONCE", 10)
    context = await here.loaded()
    timers: Timers = context.state.timers
    for number in range(25):
        timers.set(("session", "g", str(number)), 0.0)
    context._tick()
    assert len(timers) == 15
    await until(lambda: not timers)
