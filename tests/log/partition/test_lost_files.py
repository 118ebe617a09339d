"""Opening a log of which files are lost, and of which files were deleted rightly just before a crash."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from ottla.log.cleaning.cleaner import CleanableSegment
from ottla.log.cleaning.scrub import scrub
from ottla.log.config import LogConfig
from ottla.log.directory.manager import LogManager
from ottla.log.errors import CorruptBatch
from ottla.log.model import BrokerEpoch, Offset, TopicId
from ottla.log.partition.checkpoint import EPOCHS_FILE, LOG_START_FILE, METADATA_FILE, write_atomically
from ottla.log.partition.index_check import IndexCheck
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.partition.swap import mark_compacted
from ottla.log.segment.txn_index import ENTRY
from tests.log.builders import DATA, DIRECTORY, PARTITION, TOPIC_ID, HandClock
from tests.log.housekeeping import drive, inline
from tests.simulation.crashing_storage import CrashingStorage, PowerCut, SeededRandomSource

from .transactions import end, marker, send

CONFIG = LogConfig(segment_bytes=700)


def start(storage: CrashingStorage, config: LogConfig = CONFIG) -> tuple[LogManager, PartitionLog]:
    manager = LogManager(storage, DATA, HandClock(), SeededRandomSource(), reserve_bytes=0)
    manager.read_clean_shutdown()
    return manager, manager.get_or_create(PARTITION, TOPIC_ID, config)


def filled(storage: CrashingStorage, config: LogConfig = CONFIG) -> tuple[LogManager, PartitionLog]:
    manager, log = start(storage, config)
    for epoch in range(20):
        send(log, 1, epoch, 0, first=True)
        end(log, marker(1, epoch + 1, commits=epoch % 3 == 0))
    drive(manager.flush(inline))
    assert log.segment_count > 3
    return manager, log


def stop(manager: LogManager, storage: CrashingStorage, is_clean: bool) -> CrashingStorage:
    if is_clean:
        manager.write_clean_shutdown(BrokerEpoch(1))
    return storage.kill()


def expire_first(storage: CrashingStorage, log: PartitionLog) -> None:
    for segment in log.detach_first(1):
        for path in segment.paths:
            storage.remove(path)


@pytest.mark.parametrize("is_clean", [True, False])
@pytest.mark.parametrize("has_expired", [True, False])
def test_a_missing_first_segment_is_noticed_until_it_is_accepted(is_clean: bool, has_expired: bool) -> None:
    storage = CrashingStorage()
    manager, log = filled(storage)
    if has_expired:
        log.detach_first(1)
        manager.checkpoint_log_starts()
    first = log.segments[0]
    storage = stop(manager, storage, is_clean)
    for path in first.paths:
        storage.remove(path)
    for _ in range(2):
        manager, log = start(storage)
        assert (log.missing_from, log.log_start_offset) == (first.base_offset, first.next_offset)
        manager.checkpoint_log_starts()
        storage = stop(manager, storage, is_clean)
    start(storage)[1].accept_start()
    assert start(storage.kill())[1].missing_from is None


@pytest.mark.parametrize("has_power", [True, False])
@pytest.mark.parametrize("work", [expire_first, lambda _, log: log.truncate_fully_and_start_at(Offset(100))])
def test_a_crash_during_a_deletion_is_no_damage(work: Callable[..., None], has_power: bool) -> None:
    for change in range(1, 60):
        storage = CrashingStorage(change)
        _, log = filled(storage)
        storage.cut_power_at(change)
        with suppress(PowerCut):
            work(storage, log)
        manager, log = start(storage.kill() if has_power else storage.crash())
        assert log.missing_from is None
        assert not manager.quarantined


def test_a_deletion_of_an_older_release_is_no_damage() -> None:
    storage = CrashingStorage()
    _, log = filled(storage)
    epochs = storage.read_bytes(DIRECTORY / EPOCHS_FILE)
    log.detach_first(1)
    write_atomically(storage, DIRECTORY / EPOCHS_FILE, epochs)
    for _ in range(2):
        storage = storage.kill()
        assert start(storage)[1].missing_from is None


def test_a_lost_checkpoint_is_not_taken_for_missing_segments() -> None:
    storage = CrashingStorage()
    manager, log = filled(storage)
    expire_first(storage, log)
    storage = stop(manager, storage, True)
    storage.remove(DATA / LOG_START_FILE)
    assert start(storage)[1].missing_from is None


def test_a_missing_segment_is_not_taken_for_a_gap_of_compaction() -> None:
    storage = CrashingStorage()
    manager, log = filled(storage)
    mark_compacted(storage, DIRECTORY)
    storage = stop(manager, storage, True)
    storage.remove(log.segments[1].path)
    assert start(storage)[0].quarantined


@pytest.mark.parametrize("lost_segments", [0, 1])
def test_a_log_outlasts_the_deletion_of_its_old_files(lost_segments: int) -> None:
    storage = CrashingStorage()
    manager, log = filled(storage)
    kept = log.segments[lost_segments]
    aborted = log.aborted_transactions(kept.next_offset, log.log_end_offset)
    manager.write_clean_shutdown(BrokerEpoch(1))
    for name in storage.listdir(DIRECTORY):
        if name < kept.path.stem or name.endswith((METADATA_FILE, EPOCHS_FILE, ".txnindex", ".txncrc")):
            storage.remove(DIRECTORY / name)
    manager, log = start(storage.kill())
    assert not manager.quarantined
    assert manager.damaged_files
    assert (log.missing_from, log.log_start_offset) == (0 if lost_segments else None, kept.base_offset)
    assert log.aborted_transactions(kept.next_offset, log.log_end_offset) == aborted


def test_a_compacted_log_gets_its_mark_back_with_its_topic_id() -> None:
    storage = CrashingStorage()
    filled(storage)[0].write_clean_shutdown(BrokerEpoch(1))
    storage.remove(DIRECTORY / METADATA_FILE)
    assert start(storage.kill(), LogConfig(cleanup_policy=frozenset({"compact"})))[1].has_gaps


def test_a_log_without_its_topic_id_is_not_given_to_a_later_topic() -> None:
    storage = CrashingStorage()
    filled(storage)[0].write_clean_shutdown(BrokerEpoch(1))
    storage.remove(DIRECTORY / METADATA_FILE)
    manager = LogManager(storage.kill(), DATA, HandClock(), SeededRandomSource(), reserve_bytes=0)
    manager.read_clean_shutdown()
    assert not manager.rename_strays({PARTITION: TopicId("B" * 22)})  # the loss of a stray would not be reported
    assert manager.get_or_create(PARTITION, TopicId("B" * 22), CONFIG).log_end_offset == 0
    assert manager.quarantined


HARMS: dict[str, Callable[[CrashingStorage, Path], None]] = {
    "deleted": lambda storage, path: storage.remove(path),
    "emptied": lambda storage, path: storage.tear(path, 0),
    "cut between entries": lambda storage, path: storage.tear(path, ENTRY.size),
    "another producer": lambda storage, path: storage.rot(path, 9, 2),
}


@pytest.mark.parametrize("is_clean", [True, False])
@pytest.mark.parametrize("harm", HARMS)
def test_a_transaction_index_is_rebuilt(harm: str, is_clean: bool) -> None:
    for number in (0, 1, -1):
        storage = CrashingStorage()
        manager, log = filled(storage)
        aborted = log.aborted_transactions(Offset(0), log.log_end_offset)
        storage = stop(manager, storage, is_clean)
        if storage.exists(path := log.segments[number].aborted.path):
            HARMS[harm](storage, path)
        assert start(storage)[1].aborted_transactions(Offset(0), log.log_end_offset) == aborted


def test_an_index_without_a_crc_gets_one_and_is_rebuilt_if_empty() -> None:
    storage, config = CrashingStorage(), CONFIG
    manager, log = filled(storage, config)
    aborted = log.aborted_transactions(Offset(0), log.log_end_offset)
    storage = stop(manager, storage, True)
    for segment in log.segments[:2]:
        storage.remove(segment.aborted.crc_path)
    storage.tear(log.segments[0].aborted.path, 0)
    _, log = start(storage, config)
    assert log.aborted_transactions(Offset(0), log.log_end_offset) == aborted
    assert log.lacks_txn_crcs
    log.sync()
    assert storage.exists(log.segments[1].aborted.crc_path)


def scrub_all(storage: CrashingStorage, log: PartitionLog) -> None:
    for segment in log.segments:
        check = IndexCheck(log, segment)
        list(scrub(storage, [CleanableSegment.of(segment)], log.epochs, gaps=False, on_batch=check.note))
        check.finish()


@pytest.mark.parametrize("harm", ["deleted", "cut between entries", "another producer"])
def test_without_a_crc_the_scrub_finds_a_damaged_transaction_index(harm: str) -> None:
    storage, config = CrashingStorage(), LogConfig(segment_bytes=700)
    manager, log = filled(storage, config)
    expire_first(storage, log)
    scrub_all(storage, log)
    storage = stop(manager, storage, True)
    storage.remove(log.segments[0].aborted.crc_path)
    HARMS[harm](storage, log.segments[0].aborted.path)
    with pytest.raises(CorruptBatch, match="its transaction index lacks the abort"):
        scrub_all(storage, start(storage, config)[1])


def test_the_scrub_finds_a_segment_that_was_deleted_while_it_is_open() -> None:
    storage = CrashingStorage()
    _, log = filled(storage)
    storage.remove(log.segments[1].path)
    with pytest.raises(CorruptBatch, match="is missing"):
        scrub_all(storage, log)


def test_a_log_that_has_just_begun_at_a_later_offset_survives_a_power_loss() -> None:
    for number in range(20):
        manager, log = start(storage := CrashingStorage(number))
        log.truncate_fully_and_start_at(Offset(100))
        promised = log.recovery_point
        manager, log = start(storage.crash())
        assert (log.log_end_offset, bool(manager.quarantined)) == (promised, False)
