"""The stored state of a share group's progress when it begins anew or is removed, and the sweep of its log."""

import asyncio

import pytest

from ottla.broker.coordinator.runtime import BackupHold
from ottla.broker.coordinator.share import shard
from ottla.broker.coordinator.share.coordinator import ShareCoordinatorContext
from ottla.broker.coordinator.share.shard import ShareCoordinatorShard
from ottla.broker.peers.coordinator_messages import (
    DeleteState,
    InitializeState,
    ReadState,
    SharePartitionKey,
    StateOperation,
    StateResult,
    WriteState,
)
from ottla.log.model import LeaderEpoch, Offset, TopicId
from ottla.protocol.error_codes import ErrorCode
from tests.broker.coordinator.group.coordinating import Coordinating, here
from tests.broker.replication.flushing import idle

pytestmark = pytest.mark.slow

__all__ = ["here"]

KEY = SharePartitionKey("workers", TopicId("J" * 21 + "A"), 0)


class CoordinatorUnderTest:
    def __init__(self) -> None:
        self.shard = ShareCoordinatorShard()

    def ask(self, operation: StateOperation) -> StateResult:
        outcome = self.shard.decide((operation,), "waiter", 1_000)
        for record in outcome.records:
            self.shard.replay(record, 1_000)
        [(_, (result,))] = outcome.replies
        return result


def test_reinitialized_state_names_the_leader_that_has_the_old_one() -> None:
    coordinator = CoordinatorUnderTest()
    assert coordinator.ask(InitializeState(KEY, 5, Offset(0))).leader_epoch == -1
    assert coordinator.ask(ReadState(KEY, LeaderEpoch(3))).state_epoch == 5
    for _ in range(2):  # the first answer may be lost
        assert coordinator.ask(InitializeState(KEY, 6, Offset(7))).leader_epoch == 3
    assert coordinator.ask(ReadState(KEY, LeaderEpoch(2))).error is ErrorCode.FENCED_LEADER_EPOCH
    assert coordinator.ask(ReadState(KEY, LeaderEpoch(3))).start == 7


def test_a_late_write_does_not_touch_reinitialized_state() -> None:
    coordinator = CoordinatorUnderTest()
    coordinator.ask(InitializeState(KEY, 5, Offset(0)))
    coordinator.ask(ReadState(KEY, LeaderEpoch(3)))
    coordinator.ask(InitializeState(KEY, 6, Offset(0)))
    late = WriteState(KEY, 5, LeaderEpoch(3), 1, Offset(9), (), 0)
    assert coordinator.ask(late).error is ErrorCode.FENCED_STATE_EPOCH
    assert coordinator.ask(ReadState(KEY, LeaderEpoch(3))).start == 0


def test_a_deposed_leader_writes_nothing() -> None:
    coordinator = CoordinatorUnderTest()
    coordinator.ask(InitializeState(KEY, 5, Offset(0)))
    coordinator.ask(ReadState(KEY, LeaderEpoch(3)))
    assert coordinator.ask(WriteState(KEY, 5, LeaderEpoch(3), 1, Offset(2), (), 0)).error is ErrorCode.NONE
    coordinator.ask(ReadState(KEY, LeaderEpoch(4)))
    late = WriteState(KEY, 5, LeaderEpoch(3), 2, Offset(9), (), 0)
    assert coordinator.ask(late).error is ErrorCode.FENCED_LEADER_EPOCH
    assert coordinator.ask(ReadState(KEY, LeaderEpoch(4))).start == 2


def test_a_topic_that_was_made_again_has_progress_of_its_own() -> None:
    coordinator = CoordinatorUnderTest()
    again = KEY._replace(topic_id=TopicId("K" * 21 + "A"))
    coordinator.ask(InitializeState(KEY, 1, Offset(5)))
    coordinator.ask(InitializeState(again, 1, Offset(0)))
    assert [coordinator.ask(ReadState(key, LeaderEpoch(0))).start for key in (KEY, again)] == [5, 0]


def test_a_late_removal_does_not_touch_reinitialized_state() -> None:
    coordinator = CoordinatorUnderTest()
    coordinator.ask(InitializeState(KEY, 6, Offset(0)))
    coordinator.ask(DeleteState(KEY, 5))
    assert coordinator.ask(ReadState(KEY, LeaderEpoch(3))).error is ErrorCode.NONE
    assert coordinator.ask(DeleteState(KEY, 6)).leader_epoch == 3
    assert coordinator.ask(ReadState(KEY, LeaderEpoch(3))).error is ErrorCode.GROUP_ID_NOT_FOUND


@pytest.mark.parametrize(
    "replacement",
    [None, InitializeState(KEY, 6, Offset(7)), DeleteState(KEY, 5)],
    ids=["snapshot of the sweep", "new state", "tombstone"],
)
async def test_records_are_deleted_only_after_their_replacement_is_committed(
    here: Coordinating, monkeypatch: pytest.MonkeyPatch, replacement: StateOperation | None
) -> None:
    await here.loaded()
    clock, log = here.broker.clock, here.replica.log
    context = ShareCoordinatorContext(here.replica, ShareCoordinatorShard(), clock, 5.0, BackupHold(clock))
    assert await context.load(here.broker.manager.run_blocking)

    def write(operation: StateOperation) -> asyncio.Future:
        future = asyncio.get_running_loop().create_future()
        context.submit((operation,), lambda waiter: context.state.decide((operation,), waiter, clock.now_ms()), future)
        context.flush()
        return future

    written = [write(InitializeState(KEY, 5, Offset(0))), write(ReadState(KEY, LeaderEpoch(3)))]
    await idle()  # for the sync
    here.followers_fetch()
    assert [future.result()[0].error for future in written] == [ErrorCode.NONE] * 2
    if replacement is None:
        monkeypatch.setattr(shard, "SNAPSHOT_MS", 0)
    else:
        write(replacement)
    for _ in range(3):
        list(context.sweeping())
        context.flush()
        await idle()
        assert (log.log_start_offset, here.replica.high_watermark, log.log_end_offset) == (0, 2, 3)
    await idle()  # for the sync
    here.followers_fetch()
    list(context.sweeping())
    assert log.log_start_offset == (3 if isinstance(replacement, DeleteState) else 2)
    context.close()


async def test_an_idle_state_does_not_keep_the_log_from_being_trimmed(here, monkeypatch):
    await here.loaded()
    clock, log = here.broker.clock, here.replica.log
    context = ShareCoordinatorContext(here.replica, ShareCoordinatorShard(), clock, 5.0, BackupHold(clock))
    assert await context.load(here.broker.manager.run_blocking)
    monkeypatch.setattr(shard, "SNAPSHOT_MS", 0)

    def write(operation):
        future = asyncio.get_running_loop().create_future()
        context.submit((operation,), lambda waiter: context.state.decide((operation,), waiter, clock.now_ms()), future)
        context.flush()

    write(InitializeState(KEY, 5, Offset(7)))
    for epoch in range(9):
        write(InitializeState(SharePartitionKey("busy", KEY.topic_id, 0), epoch, Offset(0)))
    for _ in range(4):
        await idle()  # for the sync
        here.followers_fetch()
        list(context.sweeping())
        context.flush()
    assert (log.log_start_offset, log.log_end_offset) == (9, 11), "one new snapshot, and none while all are idle"
    context.close()
    successor = ShareCoordinatorContext(here.replica, ShareCoordinatorShard(), clock, 5.0, BackupHold(clock))
    assert await successor.load(here.broker.manager.run_blocking)
    assert successor.state.states[KEY].summary() == context.state.states[KEY].summary()
    successor.close()
