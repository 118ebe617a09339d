"""After an interruption at any change that cleaning makes to the disk, the log is complete with all newest records."""

import asyncio
import errno
from collections.abc import Callable

import pytest

from ottla.log.batch.batch_format import Record
from ottla.log.directory.manager import LogManager
from ottla.log.model import Offset
from ottla.log.partition.partition_log import PartitionLog
from tests.log.builders import OTHER_TOPIC_ID, PARTITION, TOPIC_ID, whole
from tests.log.cleaning.keyed_batches import CONFIG, EPOCH, keyed
from tests.log.housekeeping import drive, inline, log_cleaner_of, manager_of, records_of
from tests.simulation.crashing_storage import CrashingStorage, PowerCut


def filled(storage: CrashingStorage, *, flush: bool = True, twice: bool = False) -> tuple[LogManager, PartitionLog]:
    manager = manager_of(storage)
    log = manager.get_or_create(PARTITION, TOPIC_ID, CONFIG)
    for number in range(28 if twice else 14):
        if number == 14:  # small segments now, of which the next cleaning makes larger ones
            drive(manager.flush(inline))
            clean(manager, storage, log.log_end_offset)
        log.append_as_leader(keyed((f"k{number % 3}", f"{number}"), (f"only{number // 5}", "x")), EPOCH)
        if number == 2:
            log.append_as_leader(keyed(("k0", "idempotent"), sequence=0), EPOCH)
    if flush:
        drive(manager.flush(inline))
    return manager, log


def clean(manager: LogManager, storage: CrashingStorage, end: Offset) -> None:
    drive(log_cleaner_of(manager, storage, lambda log: end).clean())


async def in_turn[T](call: Callable[[], T]) -> T:
    """Call it as an executor would, after others have had a turn."""
    await asyncio.sleep(0)
    return call()


def newest(log: PartitionLog) -> dict[bytes | None, Record]:
    return {record.key: record for record in records_of(whole(log))}


@pytest.mark.slow
@pytest.mark.parametrize("power", [False, True])
@pytest.mark.parametrize("seed", range(1))
def test_a_cleaning_interrupted_anywhere(power: bool, seed: int) -> None:
    interrupted = 0
    for change in range(1, 400):
        storage = CrashingStorage(seed)
        manager, log = filled(storage, twice=True)
        before, end = newest(log), log.log_end_offset
        storage.cut_power_at(change)
        try:
            clean(manager, storage, end)
        except PowerCut:
            interrupted += 1
        else:
            break
        storage = storage.crash(seed + change) if power else storage.kill()
        manager = manager_of(storage)
        log = manager.get_or_create(PARTITION, TOPIC_ID, CONFIG)
        assert not manager.quarantined
        assert (newest(log), log.log_end_offset) == (before, end), f"cut at change {change}"
        leftovers = [
            name for name in storage.listdir(log.directory) if name.endswith((".cleaned", ".swap", ".deleted"))
        ]
        assert leftovers == []
        clean(manager, storage, end)
        assert newest(log) == before
        assert log.append_as_leader(keyed(("k0", "idempotent"), sequence=0), EPOCH).is_duplicate
    assert interrupted > 20


def test_what_a_cleaning_leaves() -> None:
    storage = CrashingStorage()
    manager, log = filled(storage)
    before, size = newest(log), log.size_bytes
    active = log.segments[-1].base_offset
    clean(manager, storage, log.log_end_offset)
    kept = records_of(whole(log))
    below = [record for record in kept if record.offset < active]
    assert len({record.key for record in below}) == len(below), "each key once below the active segment"
    assert newest(log) == before
    assert log.size_bytes < size
    assert log.first_dirty_offset == active
    clean(manager, storage, log.log_end_offset)
    assert records_of(whole(log)) == kept, "not dirty any more"
    for offset in range(log.log_end_offset):
        data = log.read(Offset(offset), 1, log.log_end_offset)
        assert data, "a reader in a gap gets what follows"


def test_a_truncation_while_a_swap_is_prepared_forgets_the_cleaned_segment() -> None:
    storage = CrashingStorage()
    manager, log = filled(storage)
    third = log.segments[2].base_offset
    cleaner = log_cleaner_of(manager, storage, lambda log: log.log_end_offset, run_blocking=in_turn)
    work = cleaner.clean()
    while log._swap.segment is None:
        work.send(None)
    log.truncate_to(Offset(third))
    content = whole(log)
    drive(work)
    assert log._swap.segment is None
    assert whole(log) == content
    assert log.log_end_offset == third
    again = manager_of(storage.kill()).get_or_create(PARTITION, TOPIC_ID, CONFIG)
    assert whole(again) == content


def stop_a_swap(manager: LogManager, storage: CrashingStorage, log: PartitionLog, *, can_remove: bool) -> None:
    """Let a full disk refuse the sync of a prepared swap."""
    work = log_cleaner_of(manager, storage, lambda log: log.log_end_offset, run_blocking=in_turn).clean()
    while not log.is_swapping:
        work.send(None)
    storage.fail("sync_directory", 1, errno.ENOSPC)
    if not can_remove:
        storage.fail("remove", 1, errno.ENOSPC, name_contains=".swap")
    drive(work)
    assert not storage.has_faults
    assert manager.failed is None
    assert not log.is_swapping


def swap_files(storage: CrashingStorage, log: PartitionLog) -> list[str]:
    return [name for name in storage.listdir(log.directory) if name.endswith(".swap")]


@pytest.mark.parametrize("can_remove", [True, False])
def test_a_swap_that_a_full_disk_stops_is_given_up_and_the_next_cleaning_works(can_remove: bool) -> None:
    storage = CrashingStorage()
    manager, log = filled(storage)
    content, before = whole(log), newest(log)
    stop_a_swap(manager, storage, log, can_remove=can_remove)
    assert whole(log) == content
    assert bool(swap_files(storage, log)) != can_remove
    clean(manager, storage, log.log_end_offset)
    assert log.size_bytes < len(content)
    assert newest(log) == before
    assert swap_files(storage, log) == []


@pytest.mark.parametrize("can_remove", [True, False])
@pytest.mark.parametrize("seed", range(4))
def test_a_swap_that_was_given_up_brings_back_no_truncated_record(can_remove: bool, seed: int) -> None:
    storage = CrashingStorage(seed)
    manager, log = filled(storage)
    stop_a_swap(manager, storage, log, can_remove=can_remove)
    log.truncate_to(Offset(2))
    log.append_as_leader(keyed(("k0", "later")), EPOCH)
    drive(manager.flush(inline))
    content = whole(log)
    again = manager_of(storage.crash(seed)).get_or_create(PARTITION, TOPIC_ID, CONFIG)
    assert whole(again) == content


def test_nothing_above_the_high_watermark_or_not_yet_durable_is_cleaned() -> None:
    storage = CrashingStorage()
    manager, log = filled(storage)
    content = whole(log)
    clean(manager, storage, Offset(3))
    assert whole(log) == content
    storage = CrashingStorage()
    manager, log = filled(storage, flush=False)
    clean(manager, storage, log.log_end_offset)
    assert whole(log) == content, "a power cut would take the newest record and leave no older one"


def test_damaged_records_leave_a_log_uncleaned_and_are_reported() -> None:
    storage = CrashingStorage()
    manager, log = filled(storage)
    path = log.segments[0].path
    node = storage._find(path)
    node.current[120] ^= 1  # type: ignore[union-attr, index, operator]
    cleaner = log_cleaner_of(manager, storage, lambda log: log.log_end_offset)
    content = whole(log)
    drive(cleaner.clean())
    assert whole(log) == content
    assert {name: value for name, _, value in cleaner.gauges()}["ottla_log_uncleanable"] == 1
    drive(cleaner.clean())


def test_the_log_that_replaces_a_damaged_one_is_cleaned() -> None:
    storage = CrashingStorage()
    manager, log = filled(storage)
    storage._find(log.segments[0].path).current[120] ^= 1  # type: ignore[union-attr, index, operator]
    cleaner = log_cleaner_of(manager, storage, lambda each: each.log_end_offset if each is log else None)
    drive(cleaner.clean())
    cleaner._storage = storage = CrashingStorage()
    cleaner._logs, log = filled(storage)
    drive(cleaner.clean())
    gauges = {name: value for name, _, value in cleaner.gauges()}
    assert (gauges["ottla_log_uncleanable"], gauges["ottla_log_cleanings"]) == (0, 1)


def test_a_topic_that_is_recreated_during_a_cleaning_does_not_count_as_damaged() -> None:
    storage = CrashingStorage()
    manager, log = filled(storage)
    name = log.topic_partition

    async def after_the_recreation(call):
        if manager.get(name) is log:
            manager.remove(name)
            manager.get_or_create(name, OTHER_TOPIC_ID)
        return call()

    def high_watermark(each):
        return each.log_end_offset if each is manager.get(name) else None

    cleaner = log_cleaner_of(manager, storage, high_watermark, run_blocking=after_the_recreation)
    drive(cleaner.clean())
    assert manager.get(name) is not log
    assert {name: value for name, _, value in cleaner.gauges()}["ottla_log_uncleanable"] == 0


def test_a_full_disk_stops_a_cleaning_and_nothing_else() -> None:
    storage = CrashingStorage()
    manager, log = filled(storage)
    content = whole(log)
    storage.capacity = storage.used_bytes() + 30  # less than any batch
    clean(manager, storage, log.log_end_offset)
    assert whole(log) == content
    assert manager.failed is None
    storage.capacity = None
    clean(manager, storage, log.log_end_offset)
    assert log.size_bytes < len(content)
