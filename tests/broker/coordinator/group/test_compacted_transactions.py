"""Offsets in transactions, in a real log that is compacted: a new coordinator reads the same state as the old one."""

import random

import pytest

from ottla.broker.coordinator.group.coordinator import decode_batches, make_batch
from ottla.broker.coordinator.group.decision import GroupLimits
from ottla.broker.coordinator.group.records import CommittedOffset, GroupRecord, OffsetCommitKey
from ottla.broker.coordinator.group.shard import GroupCoordinatorShard
from ottla.log.batch.markers import Marker
from ottla.log.config import LogConfig
from ottla.log.model import LeaderEpoch, Offset, ProducerEpoch, ProducerId
from tests.log.builders import PARTITION, TOPIC_ID, HandClock, whole
from tests.log.housekeeping import drive, inline, log_cleaner_of, manager_of
from tests.simulation.crashing_storage import CrashingStorage

pytestmark = pytest.mark.slow

GROUP, EPOCH = "g", LeaderEpoch(0)
CONFIG = LogConfig(
    segment_bytes=900,
    cleanup_policy=frozenset({"compact"}),
    min_cleanable_dirty_ratio=0.01,
    delete_retention_ms=10_000,
)


class World:
    """A coordinator that writes the offsets of one group, without transactions and for three transactional ids."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        storage, self.clock = CrashingStorage(seed=seed), HandClock()
        self.manager = manager_of(storage, self.clock)
        self.log = self.manager.get_or_create(PARTITION, TOPIC_ID, CONFIG)
        self.cleaner = log_cleaner_of(self.manager, storage, lambda log: log.log_end_offset, self.clock)
        self.live = GroupCoordinatorShard(GroupLimits(), lambda name: None)
        self.written: list[tuple[int, int, int | None]] = []  # partition, offset (-1: deleted), transaction
        self.open: dict[int, int] = {}  # number of each producer's open transaction
        self.decided: set[int | None] = {None}  # the committed ones
        self.cleaned = 0

    def commit(self) -> None:
        self._write(None, self.random.randint(0, 1_000))

    def delete(self) -> None:
        self._write(None, -1)

    def commit_in_transaction(self) -> None:
        self._write(self.random.randint(1, 3), self.random.randint(0, 1_000))

    def _write(self, producer: int | None, offset: int) -> None:
        partition = self.random.randint(0, 3)
        value = None if offset < 0 else CommittedOffset(Offset(offset), None, "", 0)
        by = None if producer is None else (ProducerId(producer), ProducerEpoch(0))
        record = GroupRecord(OffsetCommitKey(GROUP, "t", partition), value, by)
        batch = make_batch([record], self.clock.now_ms())
        self.log.append_as_leader(batch, EPOCH, in_transaction=True, by_coordinator=True)
        self.live.replay(record, 0)
        transaction = None if producer is None else self.open.setdefault(producer, len(self.written))
        self.written.append((partition, offset, transaction))

    def end(self) -> None:
        producer, commits = self.random.randint(1, 3), self.random.random() < 0.6
        marker = Marker(ProducerId(producer), ProducerEpoch(0), commits, 0)
        self.log.append_marker(marker, EPOCH, raises_epoch=False)
        self.live.replay(marker, 0)
        ended = self.open.pop(producer, None)
        if commits and ended is not None:
            self.decided.add(ended)

    def clean(self) -> None:
        before = len(whole(self.log))
        drive(self.manager.flush(inline))
        drive(self.cleaner.clean())
        self.cleaned += before - len(whole(self.log))

    def wait(self) -> None:
        self.clock.seconds += 8

    def check(self) -> None:
        successor = GroupCoordinatorShard(GroupLimits(), lambda name: None)
        for record, at_ms in decode_batches(whole(self.log))[0]:
            successor.replay(record, at_ms)
        newest = {partition: offset for partition, offset, by in self.written if by in self.decided}
        expected = {partition: offset for partition, offset in newest.items() if offset >= 0}
        for shard in (self.live, successor):
            assert {where[1]: value.offset for where, value in shard.offsets.of(GROUP).items()} == expected
        assert successor.offsets.pending.of(GROUP) == self.live.offsets.pending.of(GROUP)


@pytest.mark.parametrize("seed", range(8))
def test_a_new_coordinator_knows_the_same_offsets(seed: int) -> None:
    world = World(seed)
    steps = [world.commit] * 3 + [world.commit_in_transaction] * 6 + [world.end] * 4
    steps += [world.delete, world.clean, world.clean, world.wait]
    for _ in range(150):
        world.random.choice(steps)()
        world.check()
    assert world.cleaned > 0
