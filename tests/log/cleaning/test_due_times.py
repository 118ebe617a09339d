"""Retention and compaction reach each record in time, also in partitions with few records."""

import pytest
from msgspec.structs import replace

from ottla.broker.coordinator.runtime import BackupHold
from ottla.log.config import LogConfig
from ottla.log.model import LeaderEpoch, Offset
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.tools.verify import verify
from tests.log.builders import DIRECTORY, NOW_MS, PARTITION, TOPIC_ID, HandClock, batch, whole
from tests.log.housekeeping import drive, log_cleaner_of, manager_of, records_of
from tests.simulation.crashing_storage import CrashingStorage

E0 = LeaderEpoch(0)
SECOND = 1000


@pytest.fixture
def clock() -> HandClock:
    return HandClock()


@pytest.fixture
def storage(clock: HandClock) -> CrashingStorage:
    storage = CrashingStorage()
    storage.now_ms = clock.now_ms
    return storage


def end_of_log(log: PartitionLog) -> Offset:
    return log.log_end_offset


def retained(storage: CrashingStorage, clock: HandClock, config: LogConfig, *timestamps: int) -> PartitionLog:
    """Return the log after retention has run. Each record had a segment of its own."""
    manager = manager_of(storage, clock)
    log = manager.get_or_create(PARTITION, TOPIC_ID, config)
    for timestamp in timestamps:
        log.append_as_leader(batch(1, timestamps=(timestamp,)), E0)
    clock.seconds += 4
    drive(log_cleaner_of(manager, storage, end_of_log, clock).retain())
    return log


def test_batches_without_timestamps_expire_by_the_time_of_the_last_write(
    storage: CrashingStorage, clock: HandClock
) -> None:
    config = LogConfig(retention_ms=3 * SECOND, segment_bytes=80)
    log = retained(storage, clock, config, -1, -1, NOW_MS, NOW_MS + 2 * SECOND, -1)
    assert log.log_start_offset == 3, "the fourth record is two seconds old"


@pytest.mark.parametrize("restarts", [False, True])
def test_retention_reaches_a_trickle_of_records(storage: CrashingStorage, clock: HandClock, restarts: bool) -> None:
    """One record a second, kept for ten, in segments of five; the node restarts before each record."""
    config = LogConfig(retention_ms=10 * SECOND, segment_ms=5 * SECOND)
    manager = manager_of(storage, clock)
    for _ in range(60):
        if restarts:
            manager.close()
            manager = manager_of(storage, clock)
        log = manager.get_or_create(PARTITION, TOPIC_ID, config)
        log.append_as_leader(batch(1, timestamps=(clock.now_ms(),)), E0)
        drive(log_cleaner_of(manager, storage, end_of_log, clock).retain())
        clock.seconds += 1
    assert log.log_start_offset == 45, "records 49 to 59 are young, and their segments begin at 45"


def test_compaction_reaches_an_old_value_in_time_without_new_records(
    storage: CrashingStorage, clock: HandClock
) -> None:
    """A key's old value must be gone soon after max.compaction.lag.ms (KIP-354)."""
    config = LogConfig(
        cleanup_policy=frozenset({"compact"}), max_compaction_lag_ms=3 * SECOND, min_cleanable_dirty_ratio=1.0
    )
    manager = manager_of(storage, clock)
    log = manager.get_or_create(PARTITION, TOPIC_ID, config)
    for value in (b"old", b"new"):
        log.append_as_leader(batch(1, value=value, timestamps=(clock.now_ms(),)), E0)
        clock.seconds += 1
    cleaner = log_cleaner_of(manager, storage, end_of_log, clock)
    for seconds, values in ((0, [b"old", b"new"]), (2, [b"new"])):
        clock.seconds += seconds
        drive(manager.flush(_inline))
        drive(cleaner.clean())
        assert [record.value for record in records_of(whole(log))] == values


def test_no_compaction_begins_while_a_backup_is_made(storage: CrashingStorage, clock: HandClock) -> None:
    manager = manager_of(storage, clock)
    config = LogConfig(cleanup_policy=frozenset({"compact"}), segment_bytes=100)
    log = manager.get_or_create(PARTITION, TOPIC_ID, config)
    for value in (b"old", b"new", b"newest"):
        log.append_as_leader(batch(1, value=value, timestamps=(clock.now_ms(),)), E0)
    drive(manager.flush(_inline))
    hold = BackupHold(clock)
    cleaner = log_cleaner_of(manager, storage, end_of_log, clock, must_rest=lambda: hold.keeps)
    hold.begin(10, 0)
    for left in (3, 2):
        drive(cleaner.clean())
        assert len(records_of(whole(log))) == left
        clock.seconds += 10


async def _inline(call):
    return call()


def test_a_log_with_deleted_records_is_no_damaged_log(storage: CrashingStorage, clock: HandClock) -> None:
    """The segment of deleted records stays for a while, though the checkpoint no longer has epochs for them."""
    manager = manager_of(storage, clock)
    log = manager.get_or_create(PARTITION, TOPIC_ID)
    for epoch in range(6):
        log.append_as_leader(batch(1), LeaderEpoch(epoch))
    log.advance_log_start(Offset(4))
    log.append_as_leader(batch(1), LeaderEpoch(9))
    log.sync()
    log.close()
    verdict = verify(storage, DIRECTORY)
    assert (verdict.problems, verdict.batches) == ([], 7)


@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_a_log_that_is_being_restored_is_left_as_it_is(storage: CrashingStorage, clock: HandClock, policy: str) -> None:
    config = LogConfig(retention_ms=SECOND, segment_bytes=80, cleanup_policy=frozenset({policy}))
    manager = manager_of(storage, clock)
    log = manager.get_or_create(PARTITION, TOPIC_ID, replace(config, restore_backup="restoring:1"))
    for offset in range(3):
        log.append_as_follower(batch(1, base_offset=offset, epoch=0))
    log.sync()
    clock.seconds += 4
    cleaner = log_cleaner_of(manager, storage, end_of_log, clock)

    def kept() -> int:
        drive(cleaner.retain())
        drive(cleaner.clean())
        return len(records_of(whole(log)))

    assert kept() == 3
    log.config = config
    assert kept() < 3
