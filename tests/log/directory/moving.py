"""A log that moves between two directories while it changes, and the checks of the next start.

The log changes before the calls of the move's executor, as it does while a real executor works.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import TypeVar

from msgspec.structs import replace

from ottla.log.batch.markers import Marker
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.config import LogConfig
from ottla.log.directory.directories import DirectoryOwner, LogDirectories
from ottla.log.directory.log_move import LogMove
from ottla.log.model import LeaderEpoch, Offset, ProducerEpoch, ProducerId
from ottla.log.partition.partition_log import PartitionLog
from tests.log.builders import PARTITION, TOPIC_ID, HandClock, batch, whole
from tests.log.housekeeping import drive, inline
from tests.log.partition.replayed import replayed
from tests.simulation.crashing_storage import CrashingStorage, SeededRandomSource

T = TypeVar("T")
DATA, SOURCE, TARGET = Path("/data"), Path("/one"), Path("/two")
CONFIG = LogConfig(segment_bytes=700, index_interval_bytes=100)
EARLY_PRODUCER = 9
"""Its only batch is deleted before the move, so only a snapshot knows it."""
GROWING = ("append",) * 4 + ("end", "end", "sync", "sync", "epoch", "trim")
CHANGING = (*GROWING, *GROWING, "cut", "retain")


def opened(storage: CrashingStorage, *paths: Path) -> LogDirectories:
    rng = SeededRandomSource(storage.restarts)  # each run has other nonces
    return LogDirectories.open(storage, DATA, paths or (SOURCE, TARGET), DirectoryOwner("c", 1), HandClock(), rng, 0)


def started(storage: CrashingStorage, *paths: Path, power_was_lost: bool = True) -> LogDirectories:
    """Open the directories as a node's start does."""
    storage.mkdir(DATA)
    storage.sync_directory(Path("/"))
    logs = opened(storage, *paths)
    logs.read_clean_shutdown()
    logs.set_power_was_lost(power_was_lost)
    return logs


def held(storage: CrashingStorage, path: Path) -> list[str]:
    """Return the partition's directories in a log directory, without the ids in their names."""
    names = [name for name in storage.listdir(path) if name.startswith(str(PARTITION))]
    return [name if name == str(PARTITION) else name.rpartition("-")[2] for name in names]


class Moving:
    """A log in SOURCE with transactions, epochs and deleted records. ``steps`` are the changes during a move."""

    def __init__(self, seed: int = 0, steps: Sequence[str] = (), config: LogConfig = CONFIG) -> None:
        self.storage = CrashingStorage(seed, holes=seed % 2 == 1)
        self.logs = started(self.storage)
        self.logs.damage_reported()
        self.config = config
        self.log = self.logs.get_or_create(PARTITION, TOPIC_ID, config)
        self.meanwhile: Callable[[], None] = self._change
        self.is_wanted = True
        self.stored: list[RecordBatch] = []  # also the deleted ones
        self.written_to = self.synced_to = self.deleted_to = 0
        self._random = Random(seed)
        self._steps = steps
        self._leader_epoch = 1
        self._write(batch(1, producer=(EARLY_PRODUCER, 0, 0)))
        for step in ("append",) * 12 + ("end", "sync", "retain", "epoch", "append", "append", "end", "append"):
            self.do(step)

    # --- the move ----------------------------------------------------------------------------------------------------

    async def _run_blocking(self, call: Callable[[], T]) -> T:
        self.meanwhile()
        return call()

    def new_move(self, target: Path = TARGET) -> LogMove:
        return LogMove(
            self.logs,
            self.log,
            next(manager for manager in self.logs.managers if manager.path == target),
            storage=self.storage,
            clock=HandClock(),
            rng=SeededRandomSource(self._random.getrandbits(32)),
            run_blocking=self._run_blocking,
            is_wanted=lambda: self.is_wanted,
        )

    def caught_up(self) -> LogMove:
        move = self.new_move()
        drive(move.begin())
        drive(move.catch_up())
        return move

    def finish(self, move: LogMove) -> None:
        while not move.has_switched:
            drive(move.catch_up())
            drive(move.switch(self.log.log_end_offset))
        drive(move.confirm())
        drive(move.clear_away())

    def move(self, target: Path = TARGET) -> None:
        move = self.new_move(target)
        drive(move.begin())
        self.finish(move)

    # --- changes of the log ------------------------------------------------------------------------------------------

    def _change(self) -> None:
        if self._steps and not self.storage.dead and self._random.random() < 0.4:
            self.do(self._random.choice(self._steps))

    def do(self, *steps: str) -> None:
        for step in steps:
            getattr(self, f"_{step}")()

    def _append(self) -> None:
        producer = self._random.choice((1, 2, 3))
        known = [entry.last_sequence for entry in self.log.producers() if entry.producer_id == producer]
        sequence = known[-1] + 1 if known else 0
        self._write(batch(2, value=self._random.randbytes(20), producer=(producer, 0, sequence), transactional=True))

    def _write(self, data: bytes) -> None:
        end = self.log.log_end_offset
        self.log.append_as_leader(data, LeaderEpoch(self._leader_epoch), in_transaction=True)
        self._note_from(end)

    def _end(self) -> None:
        for each in self.log.open_transactions()[:1]:
            end, marker = self.log.log_end_offset, Marker(each.producer_id, ProducerEpoch(0), each.producer_id == 3, 0)
            self.log.append_marker(marker, LeaderEpoch(self._leader_epoch), raises_epoch=False)
            self._note_from(end)

    def _note_from(self, offset: Offset) -> None:
        self.written_to = self.log.log_end_offset
        self.stored += batches_in(self.log.read(offset, 1 << 20, self.log.log_end_offset))

    def _sync(self) -> None:
        for manager in self.logs.healthy:
            drive(manager.flush(inline))
        self.synced_to = self.log.recovery_point

    def _epoch(self) -> None:
        self._leader_epoch += 1
        self.log.assign_epoch_start(LeaderEpoch(self._leader_epoch))

    def _trim(self) -> None:
        later = [each.base_offset for each in self.stored if self.log.log_start_offset < each.base_offset]
        if later and later[0] < self.synced_to:
            self.log.advance_log_start(later[0])
            self.logs.checkpoint_log_starts()
            self.deleted_to = self.log.durable_log_start()

    def _cut(self) -> None:
        offset = self.stored[-min(len(self.stored), self._random.choice((1, 2, 7)))].base_offset
        if offset > self.log.log_start_offset:
            self.written_to, self.synced_to = offset, min(offset, self.synced_to)
            self.stored = [each for each in self.stored if each.base_offset < offset]
            self.log.truncate_to(offset)
            self._epoch()

    def _retain(self) -> None:
        if self.log.segment_count > 1 and self.log.segments[1].base_offset <= self.synced_to:
            if self.log.first_unwritten_snapshot is not None:
                self.log.sync()  # as the log cleaner does
            self.log.detach_first(1)

    def write_flush_marker(self) -> None:
        """Let the topic ask for ``flush=ack``."""
        self.log.config = self.config = replace(self.config, flush="ack")
        self._sync()
        self.log.store_flush_policy()

    # --- checks ------------------------------------------------------------------------------------------------------

    def check(self, log: PartitionLog, safe_to: int) -> None:
        """Check that ``log`` has all records below ``safe_to``, and the state that follows from its records."""
        start, end = log.log_start_offset, log.log_end_offset
        assert end >= safe_to
        assert self.deleted_to <= start <= self.log.log_start_offset
        found = list(batches_in(whole(log)))
        wanted = [each for each in self.stored if start <= each.base_offset < safe_to]
        assert [bytes(each.buffer) for each in found[: len(wanted)]] == [bytes(each.buffer) for each in wanted]
        assert [log.epoch_of(each.base_offset) for each in found] == [each.leader_epoch for each in found]
        state = replayed([*(each for each in self.stored if each.base_offset < start), *found])
        assert {each.producer_id: each.first_offset for each in log.open_transactions()} == state.open
        aborted = [each[:3] for each in state.aborted if each.last_offset >= start]
        assert sorted(each[:3] for each in log.aborted_transactions(start, end)) == sorted(aborted)
        assert ProducerId(EARLY_PRODUCER) in log.last_batches()

    def check_start(self, storage: CrashingStorage, *, power_was_lost: bool) -> Path:
        """Check a start with both directories, and return the one that has the log."""
        logs = started(storage, power_was_lost=power_was_lost)
        assert logs.rename_strays({PARTITION: TOPIC_ID}) == []
        log = logs.get_or_create(PARTITION, TOPIC_ID, self.config)
        assert logs.quarantined == []
        self.check(log, self.synced_to if power_was_lost else self.written_to)
        for path in logs.unused:
            storage.remove_tree(path)
        assert held(storage, SOURCE) + held(storage, TARGET) == [str(PARTITION)]
        return log.directory.parent
