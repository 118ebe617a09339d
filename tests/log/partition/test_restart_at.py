"""A log that begins anew at the remote end has all the state there, or is not there yet, wherever the power fails."""

import contextlib

import pytest

from ottla.log.model import LeaderEpoch, Offset
from ottla.log.segment.producer_snapshot import SnapshotEntry
from tests.log.builders import NOW_MS, batch, open_log, whole
from tests.simulation.crashing_storage import CrashingStorage, PowerCut

END = Offset(100)
EPOCHS = [(0, 0), (3, 40), (5, 90)]
PRODUCERS = [SnapshotEntry(7, 0, 41, 80, 1, NOW_MS), SnapshotEntry(8, 2, 0, 95, 0, NOW_MS, -1, 95)]


def state_of(log):
    transactions = [(each.producer_id, each.first_offset) for each in log.open_transactions()]
    return log.local_start_offset, log.log_end_offset, list(log.epochs.entries), log.producers(), transactions


@pytest.mark.parametrize("old_batches", [0, 8], ids=["empty", "behind"])
@pytest.mark.parametrize("end", ["kill", *range(5)])
def test_a_crash_at_any_step_leaves_a_prefix_of_the_old_log_or_the_whole_new_one(old_batches, end):
    is_done, change, outcomes = False, 0, set()
    while not is_done:
        storage, change = CrashingStorage(change, holes=True), change + 1
        log = open_log(storage, segment_bytes=300)
        for number in range(old_batches):
            log.append_as_follower(batch(2, base_offset=2 * number, epoch=number // 5, producer=(9, 0, 2 * number)))
        log.sync()
        for parent in log.directory.parents:
            storage.sync_directory(parent)
        old = whole(log)
        storage.cut_power_at(change)
        with contextlib.suppress(PowerCut):
            log.restart_at(END, EPOCHS, PRODUCERS)
            is_done = True
        log = open_log(storage.kill() if end == "kill" else storage.crash(100 * end + change), segment_bytes=300)
        outcomes.add(log.log_end_offset == END)
        if log.log_end_offset == END or is_done:
            assert state_of(log) == (END, END, EPOCHS, PRODUCERS, [(8, 95)]), change
            assert log.append_as_leader(batch(2, producer=(7, 0, 40)), LeaderEpoch(6)).is_duplicate
        else:
            assert old.startswith(whole(log)), change
            assert {each.producer_id for each in log.producers()} <= {9}
            assert all(epoch < 2 or not start for epoch, start in log.epochs.entries), change
            log.append_as_follower(batch(base_offset=log.log_end_offset, epoch=1))
            log.restart_at(END, EPOCHS, PRODUCERS)
            assert state_of(log) == (END, END, EPOCHS, PRODUCERS, [(8, 95)]), change
    assert outcomes == {False, True}
