"""What a log keeps in memory equals what its files say: the recent batches, and the latest leader epoch."""

import errno
import random
from contextlib import suppress

import pytest
from hypothesis import given, strategies as st
from msgspec.structs import replace

from ottla.log.batch.markers import Marker
from ottla.log.config import LogConfig
from ottla.log.errors import StorageFull
from ottla.log.partition.recent_batches import (
    BATCH_BYTES_MAX,
    LOG_BYTES_MAX,
    OVERHEAD_BYTES,
    RecentBatches,
    RecentBudget,
)
from tests.log.builders import PARTITION, TOPIC_ID, HandClock, batch, end_of, whole
from tests.log.housekeeping import drive, inline, log_cleaner_of, manager_of
from tests.simulation.crashing_storage import CrashingStorage

pytestmark = pytest.mark.slow

ALL = 1 << 30


class History:
    """A compacted log with small segments, and the operations that change it."""

    def __init__(self, seed):
        self.rng, self.storage, clock = random.Random(seed), CrashingStorage(), HandClock()
        config = LogConfig(segment_bytes=22_000, cleanup_policy=frozenset({"compact"}), min_cleanable_dirty_ratio=0.01)
        if seed % 2:
            config = replace(config, message_timestamp_type="LogAppendTime")
        self.manager = manager_of(self.storage, clock)
        self.log = self.manager.get_or_create(PARTITION, TOPIC_ID, config)
        self.cleaner = log_cleaner_of(
            self.manager, self.storage, lambda log: log.log_end_offset, clock, memory_bytes=8_000
        )
        self.epoch = self.producer = 0

    def any_offset(self):
        return self.rng.randint(self.log.log_start_offset, self.log.log_end_offset)

    def append(self):
        self.log.append_as_leader(
            batch(self.rng.randint(1, 3), value=self.rng.randbytes(self.rng.choice([5, 5, 5, 4_000]))), self.epoch
        )

    def append_large(self):
        self.log.append_as_leader(batch(value=bytes(BATCH_BYTES_MAX)), self.epoch)

    def append_to_full_disk(self):
        self.epoch += 1
        self.storage.fail("write", error=errno.ENOSPC, name_contains=".log")
        with suppress(StorageFull):
            self.append()

    def abort(self):
        self.producer += 1
        self.log.append_as_leader(
            batch(producer=(self.producer, 0, 0), transactional=True), self.epoch, in_transaction=True
        )
        self.log.append_marker(Marker(self.producer, 0, False, 0), self.epoch, raises_epoch=False)

    def follow(self):
        self.epoch += 1
        self.log.append_as_follower(batch(2, base_offset=self.log.log_end_offset, epoch=self.epoch))

    def elect(self):
        self.epoch += 1
        self.log.assign_epoch_start(self.epoch)

    def compact(self):
        drive(self.manager.flush(inline))
        drive(self.cleaner.clean())

    def truncate(self):
        self.log.truncate_to(self.any_offset())

    def trim(self):
        self.log.advance_log_start(self.any_offset())

    def reset(self):
        if self.rng.random() < 0.5:
            self.log.truncate_fully_and_start_at(self.any_offset())
        else:
            self.log.restart_at(self.log.log_end_offset + 1, [(self.epoch, 0)], [])

    def step(self):
        appends = self.append_large, self.append_to_full_disk, self.abort, self.follow, *[self.append] * 14
        self.rng.choice([*appends, self.elect, self.compact, self.compact, self.truncate, self.trim, self.reset])()


def test_memory_equals_the_files_after_every_operation(seed):
    hits = 0
    for each_seed in range(seed, seed + 30):
        history = History(each_seed)
        log = history.log
        for _ in range(60):
            history.step()
            assert log.latest_epoch == log.epochs.latest, each_seed
            for _ in range(10):
                offset, bound = history.any_offset(), history.any_offset() + history.rng.randrange(3)
                if (data := log.recent.read(offset, ALL, bound)) is not None:
                    hits += 1
                    assert (type(data), end_of(data)) == (bytes, bound), each_seed
                    assert data == log.read(offset, ALL, bound), each_seed
                    assert [log.recent.read(offset, len(data) - less, bound) for less in (0, 1)] == [data, None]
    assert hits > 500


def test_small_batches_and_markers_are_read_without_the_disk_and_large_ones_are_not():
    history = History(0)
    log = history.log
    log.config = replace(log.config, segment_bytes=ALL)
    history.append()
    history.abort()
    expected, end = whole(log), log.log_end_offset
    history.append_large()
    history.storage.fail("read", name_contains=".log")
    assert log.recent.read(0, ALL, end) == expected
    assert log.recent.read(0, ALL, end + 1) is log.recent.read(end, ALL, end + 1) is None


@given(
    st.sampled_from([0, 30_000, 100_000, ALL]),
    st.lists(st.tuples(st.integers(0, 2), st.sampled_from([70, 9_000, BATCH_BYTES_MAX])), min_size=20, max_size=40),
)
def test_the_limits_hold_and_all_memory_is_given_back(limit, appends):
    budget = RecentBudget(limit)
    logs, ends = [RecentBatches(budget) for _ in range(3)], [0] * 3

    def held(number):
        kept = filter(None, (logs[number].read(offset, ALL, offset + 1) for offset in range(ends[number])))
        return sum(len(data) + OVERHEAD_BYTES for data in kept)

    for number, size in appends:
        logs[number].add(ends[number], ends[number] + 1, bytes(size))
        ends[number] += 1
        assert held(number) <= LOG_BYTES_MAX
        assert limit - sum(map(held, range(3))) == budget.free_bytes >= 0
    for log in logs:
        log.clear()
    assert (budget.free_bytes, budget.holders) == (limit, {})
