"""Offsets that are committed in transactions: the valid one at each time, and the members that may commit them."""

import pytest

from ottla.broker.coordinator.group.decision import GroupLimits, GroupResult
from ottla.log.model import ProducerId
from ottla.protocol.classic_groups import JoinGroupRequest, JoinProtocol
from ottla.protocol.committed_offsets import (
    CommitPartition,
    OffsetCommitRequest,
    OffsetDeleteRequest,
    OffsetFetchRequest,
    OffsetPartition,
    TransactionOf,
)
from ottla.protocol.error_codes import ErrorCode

from .worlds import GROUP, Reader, World, topic_id


@pytest.fixture
def here() -> World:
    return World(topics={"t": (topic_id("t"), 3), "u": (topic_id("u"), 1)})


def commit(
    here: World, offset: int, producer: int | None = 1, topic: str = "t", member: str = "", epoch: int | None = None
):
    """Commit an offset, in a transaction unless ``producer`` is None."""
    of = None if producer is None else TransactionOf("bill", ProducerId(producer), 0)
    partitions = (CommitPartition(topic, 0, offset),)
    return here.ask(OffsetCommitRequest(GROUP, epoch, member, partitions, transaction=of))


def fetched(here: World, *, stable: bool = False) -> int | ErrorCode | None:
    """Return the offset of the first partition, or its error."""
    [found] = here.ask(OffsetFetchRequest(GROUP, (OffsetPartition("t", 0),), require_stable=stable)).partitions
    return found.error or found.offset


@pytest.mark.parametrize("restarts", [False, True])
def test_offsets_count_once_their_transaction_is_committed(here: World, restarts: bool) -> None:
    commit(here, 5, producer=None)
    for commits, offset in ((False, 5), (True, 7)):
        assert commit(here, 7).partitions[0].error is ErrorCode.NONE
        if restarts:
            here.failover()
        assert fetched(here) == 5
        assert fetched(here, stable=True) is ErrorCode.UNSTABLE_OFFSET_COMMIT
        here.end_transaction(1, commits=commits)
        if restarts:
            here.failover()
        assert fetched(here) == fetched(here, stable=True) == offset


def test_only_partitions_of_an_open_transaction_are_unstable(here: World) -> None:
    commit(here, 5, producer=None, topic="u")
    commit(here, 7)
    found = here.ask(OffsetFetchRequest(GROUP, None, require_stable=True)).partitions
    assert [(each.topic, each.offset, each.error) for each in found] == [
        ("t", None, ErrorCode.UNSTABLE_OFFSET_COMMIT),
        ("u", 5, ErrorCode.NONE),
    ]
    assert [each.topic for each in here.ask(OffsetFetchRequest(GROUP, None)).partitions] == ["u"]


@pytest.mark.parametrize("producers", [(1, None), (1, 2), (2, 1)])
def test_the_newest_record_wins_whenever_it_was_decided(here: World, producers: tuple[int, int | None]) -> None:
    """Compaction leaves only the newest record."""
    for offset, producer in enumerate(producers, 10):
        commit(here, offset, producer)
    for producer in reversed(producers):
        if producer is not None:
            here.end_transaction(producer, commits=True)
    assert fetched(here, stable=True) == 11
    here.failover()
    assert fetched(here, stable=True) == 11


def test_an_older_commit_counts_where_the_newer_one_is_aborted(here: World) -> None:
    commit(here, 10, 1)
    commit(here, 11, 2)
    commit(here, 12, 1)
    here.end_transaction(1, commits=False)
    here.end_transaction(2, commits=True)
    assert fetched(here) == 11


def test_a_member_that_was_put_out_cannot_commit(here: World) -> None:
    reader = Reader(here, "m")
    reader.beat()
    assert commit(here, 5, member="m", epoch=reader.epoch).error is ErrorCode.NONE
    assert commit(here, 6, member="m", epoch=reader.epoch - 1) is ErrorCode.STALE_MEMBER_EPOCH
    assert commit(here, 6, member="n", epoch=reader.epoch) is ErrorCode.UNKNOWN_MEMBER_ID
    assert commit(here, 6, producer=None) is ErrorCode.UNKNOWN_MEMBER_ID
    assert commit(here, 7).error is ErrorCode.NONE, "old producers do not name their member"
    reader.leave()
    assert commit(here, 8, member="m", epoch=1) is ErrorCode.UNKNOWN_MEMBER_ID
    here.end_transaction(1, commits=True)
    assert fetched(here) == 7


def test_a_classic_group_in_a_rebalance_takes_commits_of_its_generation(here: World) -> None:
    join = JoinGroupRequest(
        GROUP, 10_000, 10_000, "", None, "consumer", (JoinProtocol("p", b""),), needs_member_id=False
    )
    member = here.ask(join).member_id
    assert commit(here, 5, producer=None, member=member, epoch=1) is ErrorCode.REBALANCE_IN_PROGRESS
    assert commit(here, 5, member=member, epoch=1).error is ErrorCode.NONE
    assert commit(here, 5, member=member, epoch=0) is ErrorCode.ILLEGAL_GENERATION
    assert commit(here, 5, member="other", epoch=1) is ErrorCode.UNKNOWN_MEMBER_ID


def sweep(here: World) -> None:
    here.carry_out(GroupResult(here.shard.sweep(GROUP, here.now_ms)))


def test_nothing_expires_while_a_transaction_is_open(here: World) -> None:
    commit(here, 5, producer=None, topic="u")
    commit(here, 7)
    here.now_s += 2 * here.limits.retention_ms / 1000
    sweep(here)
    assert fetched(here, stable=True) is ErrorCode.UNSTABLE_OFFSET_COMMIT
    assert here.shard.offsets.of(GROUP).keys() == {("u", 0)}
    here.end_transaction(1, commits=False)
    sweep(here)
    assert here.shard.all_ids() == []


def test_a_group_with_nothing_but_pending_offsets_exists(here: World) -> None:
    here.shard.limits = GroupLimits(groups_max=1)
    commit(here, 7)
    assert (here.shard.all_ids(), len(here.shard.offsets)) == ([GROUP], 1)
    other = OffsetCommitRequest("other", None, "", (CommitPartition("t", 0, 1),))
    assert here.ask(other) is ErrorCode.GROUP_MAX_SIZE_REACHED


@pytest.mark.parametrize("end", ["group deleted", "offset deleted", "topic deleted"])
def test_a_deletion_ends_pending_offsets_too(here: World, end: str) -> None:
    commit(here, 7)
    if end == "group deleted":
        here.carry_out(GroupResult(here.shard.delete(GROUP)))
    elif end == "offset deleted":
        here.ask(OffsetDeleteRequest(GROUP, (OffsetPartition("t", 0),)))
    else:
        del here.topics["t"]
        sweep(here)
    for _ in range(2):
        assert fetched(here, stable=True) is None
        here.end_transaction(1, commits=True)
        assert here.shard.all_ids() == []
        here.failover()


def test_a_topic_made_again_keeps_the_offset_that_is_pending_for_it(here: World) -> None:
    commit(here, 5, producer=None)
    here.topics["t"] = (topic_id("z"), 3)
    commit(here, 7)
    sweep(here)
    here.end_transaction(1, commits=True)
    assert fetched(here) == 7
