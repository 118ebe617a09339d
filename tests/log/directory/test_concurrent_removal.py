"""One thread syncs a log while another removes it, and creates a new log of the same name."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing

import pytest

from ottla.log.config import LogConfig
from ottla.log.directory.manager import LogManager
from ottla.log.environment.storage import SystemStorage
from ottla.log.errors import CorruptLog, StorageFailed
from ottla.log.partition.checkpoint import EPOCHS_FILE
from tests.log.builders import OTHER_TOPIC_ID, PARTITION, TOPIC_ID, HandClock, batch
from tests.simulation.crashing_storage import SeededRandomSource


class InterruptedStorage:
    """Real files. It calls ``before_call`` before each operation of the thread that has created it."""

    def __init__(self):
        self.before_call = lambda: None
        self._storage, self._thread = SystemStorage(), threading.current_thread()

    def __getattr__(self, name):
        if threading.current_thread() is self._thread:
            self.before_call()
        return getattr(self._storage, name)


def manager_of(storage, path):
    return closing(LogManager(storage, path, HandClock(), SeededRandomSource(), reserve_bytes=0))


def delete(manager):
    manager.remove(PARTITION)


def recreate(manager):
    manager.remove(PARTITION)
    manager.get_or_create(PARTITION, OTHER_TOPIC_ID)


def quarantine(manager):
    manager.quarantine_log(PARTITION, TOPIC_ID, CorruptLog("damaged"))
    manager.get_or_create(PARTITION, TOPIC_ID)


def interrupt_sync(path, removal, step):
    """Begin the removal before this file operation of a sync. Returns False if the sync has fewer operations."""
    storage, steps, removals = InterruptedStorage(), itertools.count(), []
    with manager_of(storage, path) as manager, ThreadPoolExecutor(1) as executor:
        log = manager.get_or_create(PARTITION, TOPIC_ID, LogConfig(segment_bytes=1024, flush_messages=1))
        for sequence in range(2):  # the second segment begins with a snapshot of the producer
            log.append_as_leader(batch(value=bytes(800), producer=(7, 0, sequence)), 0)
        waits_or_ended, wait_for_syncs = threading.Event(), log.wait_for_syncs
        log.wait_for_syncs = lambda: (waits_or_ended.set(), wait_for_syncs())

        def remove():
            try:
                removal(manager)
                return set(log.directory.glob("*"))
            finally:
                waits_or_ended.set()

        def before_call():
            if next(steps) == step:
                removals.append(executor.submit(remove))
                assert waits_or_ended.wait(60)

        storage.before_call = before_call
        log.sync()
        log.store_flush_policy()
        storage.before_call = lambda: None
        for new_files in removals:
            assert new_files.result() == set(log.directory.glob("*"))
        assert manager.failed is None
        assert removals or log.survives_power_loss
    return bool(removals)


@pytest.mark.parametrize("removal", [delete, recreate, quarantine])
@pytest.mark.interpreted
def test_the_sync_neither_fails_nor_writes_into_the_new_log(tmp_path, removal):
    steps = next(step for step in itertools.count() if not interrupt_sync(tmp_path / str(step), removal, step))
    assert steps >= 8


def test_a_closed_log_does_not_write_its_epochs_into_the_new_log(tmp_path):
    with manager_of(SystemStorage(), tmp_path) as manager:
        log = manager.get_or_create(PARTITION, TOPIC_ID)
        log._epochs.assign_in_memory(5, 0)  # as on a full disk
        recreate(manager)
        before = {path: path.read_bytes() for path in log.directory.iterdir()}
        log.save_epochs()
        assert {path: path.read_bytes() for path in log.directory.iterdir()} == before


def test_an_epoch_file_that_another_program_deleted_is_named(tmp_path):
    with manager_of(SystemStorage(), tmp_path) as manager:
        log = manager.get_or_create(PARTITION, TOPIC_ID)
        log.append_as_leader(batch(), 0)
        (log.directory / EPOCHS_FILE).unlink()
        with pytest.raises(StorageFailed, match=EPOCHS_FILE):
            log.sync()
        assert log.recovery_point == 0


def test_a_running_checkpoint_does_not_restore_the_recovery_point_of_a_removed_log(tmp_path):
    """With it, the next log of this name would count as one that has lost its records."""
    with manager_of(SystemStorage(), tmp_path) as manager, ThreadPoolExecutor(1) as executor:
        log = manager.get_or_create(PARTITION, TOPIC_ID)
        log.append_as_leader(batch(), 0)
        log.sync()
        checkpoints, removals = manager._checkpoints, []

        def listed_before_the_removal():
            checkpoints._logs = manager.logs
            removals.append(executor.submit(delete, manager))
            wait(removals, timeout=0.2)  # it ends only if it does not wait for the checkpoint
            return [log]

        checkpoints._logs = listed_before_the_removal
        checkpoints.write_recovery_points()
        removals[0].result()
        manager.get_or_create(PARTITION, OTHER_TOPIC_ID)
        assert manager.quarantined == []
