"""Compaction of logs with transactions: readers of committed records see the last committed value of each key.

This must be true in any order of cleanings, after crashes, and on a follower that copies the log while it is cleaned.
"""

import random

import pytest

from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.batch_format import Record
from ottla.log.batch.markers import build_marker, read_marker
from ottla.log.batch.records import RecordBatch, batches_in, stamp
from ottla.log.cleaning.compaction import (
    CleanedTransactions,
    CleaningStats,
    CompactionRules,
    cleaned,
    note_keys,
)
from ottla.log.cleaning.key_map import KeyMap
from ottla.log.config import LogConfig
from ottla.log.model import BrokerEpoch, LeaderEpoch, Offset, ProducerEpoch, ProducerId
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.segment.txn_index import AbortedTransaction
from tests.log.builders import NOW_MS, PARTITION, TOPIC_ID, HandClock, batch, open_log, whole
from tests.log.housekeeping import drive, inline, log_cleaner_of, manager_of
from tests.log.partition.replayed import replayed
from tests.log.partition.transactions import marker
from tests.simulation.crashing_storage import CrashingStorage

EPOCH = LeaderEpoch(0)
CONFIG = LogConfig(
    segment_bytes=900,
    index_interval_bytes=100,
    cleanup_policy=frozenset({"compact"}),
    min_cleanable_dirty_ratio=0.01,
    delete_retention_ms=10_000,
)


def committed(log: PartitionLog, high_watermark: int) -> list[Record]:
    """Return the records that a reader of committed records gets from many small reads."""
    found: list[Record] = []
    offset, end = log.log_start_offset, log.last_stable_offset(Offset(high_watermark))
    while data := log.read(offset, 200, end):
        aborted = log.aborted_in(offset, data)
        for each in batches_in(data):
            ranges = [one for one in aborted if one.producer_id == each.producer_id]
            is_aborted = any(one.first_offset <= each.base_offset <= one.last_offset for one in ranges)
            if not each.is_control and not (each.is_transactional and is_aborted):
                found += each.records()
            offset = each.next_offset
    return found


def batches(*transactional: int, commits: bool) -> list[RecordBatch]:
    """Return a record of each producer with the same key, and then the marker of producer 1."""
    made = [
        batch(1, producer=(producer, 0, 0), transactional=True, base_offset=offset, epoch=0)
        for offset, producer in enumerate(transactional)
    ]
    ending = bytearray(build_marker(marker(1, 1, commits=commits), NOW_MS))
    stamp(ending, Offset(len(made)), EPOCH)
    return [RecordBatch.parse(data) for data in (*made, bytes(ending))]


def pass_over(
    stored: list[RecordBatch], now_ms: int, *, commits: bool, retention_ms: int = 5_000, epoch: int = 9
) -> list[RecordBatch]:
    aborted = [] if commits else [AbortedTransaction(ProducerId(1), Offset(0), Offset(9), Offset(9))]
    transactions = CleanedTransactions(aborted, {ProducerId(1): ProducerEpoch(epoch)})
    keys = KeyMap(1 << 20, Offset(0))
    for each in stored:
        assert note_keys(each, keys, transactions)
    rules = CompactionRules(keys, now_ms, retention_ms, transactions=transactions)
    kept = [cleaned(each, rules, CleaningStats()) for each in stored]
    return [RecordBatch.parse(data) for data in kept if data]


def test_the_marker_outlives_the_aborted_records_by_the_retention_of_deletes() -> None:
    first = pass_over(batches(1, 1, commits=False), NOW_MS, commits=False)
    assert [(each.is_control, each.delete_horizon_ms) for each in first] == [(True, NOW_MS + 5_000)]
    assert read_marker(first[0]) == marker(1, 1, commits=False)
    assert [each.buffer for each in pass_over(first, NOW_MS + 4_999, commits=False)] == [first[0].buffer]
    assert pass_over(first, NOW_MS + 5_000, commits=False) == []
    assert len(pass_over(first, NOW_MS + 5_000, commits=False, epoch=1)) == 1, "nothing else tells the producer's epoch"


def test_a_marker_stays_as_long_as_records_that_it_committed() -> None:
    last = pass_over(batches(1, 1, commits=True), NOW_MS, commits=True)
    assert [(each.base_offset, each.delete_horizon_ms) for each in last] == [(1, None), (2, None)]
    overwritten = pass_over(batches(1, 2, commits=True), NOW_MS, commits=True)
    assert [(each.base_offset, each.delete_horizon_ms) for each in overwritten] == [(1, None), (2, NOW_MS + 5_000)]


def test_markers_expire_in_a_topic_that_keeps_its_tombstones() -> None:
    [kept] = pass_over(batches(1, 1, commits=False), NOW_MS, commits=False, retention_ms=10**13)
    assert kept.delete_horizon_ms == NOW_MS + 30 * 86_400_000


class World:
    """A leader's log with three transactional producers, and a follower of it."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.storage, self.clock = CrashingStorage(seed=seed), HandClock()
        self.high_watermark, self.number = 0, 0
        self.written: dict[int, tuple[bytes, bytes | None, int]] = {}  # by offset: key, value, transaction
        self.transactions: dict[int, int] = {}  # the open one of each producer
        self.committed: set[int] = set()
        self.follower = open_log(CrashingStorage(), segment_bytes=900)
        self.open()

    def open(self, power: bool = False) -> None:
        self.manager = manager_of(self.storage, self.clock)
        self.manager.read_clean_shutdown()
        self.manager.power_was_lost = power
        self.log = self.manager.get_or_create(PARTITION, TOPIC_ID, CONFIG)
        self.log_cleaner = log_cleaner_of(
            self.manager, self.storage, lambda log: Offset(self.high_watermark), self.clock
        )

    def send(self) -> None:
        producer = self.random.randint(1, 3)
        known = self.log._producers._producers.get(ProducerId(producer))
        epoch = known.epoch if known else ProducerEpoch(0)
        sequence = known.batches[-1].last_sequence + 1 if known and known.batches else 0
        transaction = self.transactions.setdefault(producer, self.number)
        builder, records = BatchBuilder(), []
        for _ in range(self.random.randint(1, 3)):
            self.number += 1
            key = self.random.choice([b"a", b"b", b"c", b"d"])
            records.append((key, None if self.random.random() < 0.1 else b"%d" % self.number))
            builder.append(*records[-1], timestamp_ms=self.clock.now_ms())
        data = builder.build(ProducerId(producer), epoch, sequence, transactional=True)
        base = self.log.append_as_leader(data, EPOCH, in_transaction=True).base_offset
        for offset, (key, value) in enumerate(records, base):
            self.written[offset] = key, value, transaction

    def end(self) -> None:
        producer, commits, raises = self.random.randint(1, 3), self.random.random() < 0.5, self.random.random() < 0.5
        known = self.log._producers._producers.get(ProducerId(producer))
        epoch = (known.epoch if known else 0) + raises
        self.log.append_marker(marker(producer, epoch, commits=commits), EPOCH, raises_epoch=raises)
        transaction = self.transactions.pop(producer, None)
        if transaction is not None and commits:
            self.committed.add(transaction)

    def commit(self) -> None:
        self.high_watermark = int(self.log.log_end_offset)

    def clean(self) -> None:
        drive(self.manager.flush(inline))
        drive(self.log_cleaner.clean())

    def wait(self) -> None:
        while self.follower.log_end_offset < self.log.log_end_offset:
            self.follow()  # one that lags by more than delete.retention.ms may miss markers, like tombstones
        self.clock.seconds += 8

    def restart(self) -> None:
        self.manager.write_clean_shutdown(BrokerEpoch(1))
        self.open()

    def kill(self) -> None:
        self.storage = self.storage.kill()
        self.open()

    def follow(self) -> None:
        start = self.follower.log_end_offset
        data = self.log.read(start, 300, self.log.log_end_offset)
        if data:
            self.follower.append_as_follower(data)

    def check(self) -> None:
        stable = self.log.last_stable_offset(Offset(self.high_watermark))
        expected = {
            key: value
            for offset, (key, value, transaction) in sorted(self.written.items())
            if offset < stable and transaction in self.committed
        }
        self.compare(committed(self.log, self.high_watermark), expected)
        assert dict(self.log._producers.transactions.open) == replayed(batches_in(whole(self.log))).open

    def compare(self, found: list[Record], expected: dict[bytes, bytes | None]) -> None:
        last = {record.key: record.value for record in found}
        assert {key: value for key, value in last.items() if value is not None} == {
            key: value for key, value in expected.items() if value is not None
        }
        for record in found:
            assert self.written[record.offset][2] in self.committed, f"offset {record.offset} was aborted"


def test_an_open_transaction_replaces_no_record() -> None:
    """Each batch fills a segment, and all records have the same key."""
    world, old, new = World(0), b"o" * 600, b"n" * 600
    for _ in range(2):
        world.log.append_as_leader(batch(1, value=old), EPOCH)
    for sequence in range(2):
        data = batch(1, value=new, producer=(1, 0, sequence), transactional=True)
        world.log.append_as_leader(data, EPOCH, in_transaction=True)
    world.commit()
    world.clean()
    world.log.append_marker(marker(1, 1, commits=False), EPOCH, raises_epoch=True)
    world.commit()
    assert [(record.offset, record.value) for record in committed(world.log, world.high_watermark)] == [(1, old)]


@pytest.mark.parametrize("seed", range(5))
def test_readers_see_the_last_committed_values(seed: int) -> None:
    world = World(seed)
    steps = [world.send] * 8 + [world.end] * 3 + [world.commit, world.clean] * 2 + [world.wait, world.restart]
    steps += [world.kill, world.follow, world.follow]
    for _ in range(100):
        world.random.choice(steps)()
        world.check()
    while world.follower.log_end_offset < world.log.log_end_offset:
        world.follow()
    world.commit()
    leader, follower = committed(world.log, world.high_watermark), committed(world.follower, world.high_watermark)
    assert world.follower._producers.transactions.open == world.log._producers.transactions.open
    world.compare(follower, {record.key: record.value for record in leader if record.key is not None})
