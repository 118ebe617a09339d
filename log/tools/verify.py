"""Checking a partition's directory from end to end, for `ottla log verify`. Nothing is changed.

Unlike opening a log, this trusts no file: it checks the CRC of every batch, every index entry against its batch, and
every leader epoch against the batches. The log should not be written meanwhile, or its tail may look torn.
"""

import struct
from collections import deque
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from ..batch.records import RecordBatch
from ..batch.validation import check_stored
from ..environment.storage import Storage
from ..errors import CorruptBatch
from ..partition.checkpoint import EPOCHS_FILE
from ..partition.journal_format import needs_replay
from ..partition.leader_epochs import LeaderEpochCache, decode_epochs
from ..segment import index
from ..segment.producer_snapshot import decode_snapshot
from .inspect import batches, entries_in

PROBLEMS_MAX = 20
"""Number of problems listed for one partition; further ones are only counted."""


@dataclass(slots=True)
class VerificationResult:
    """The result of checking one partition. ``found`` counts all problems, and ``problems`` lists the first ones."""

    directory: Path
    segments: int = 0
    batches: int = 0
    records: int = 0
    size_bytes: int = 0
    start_offset: int | None = None
    end_offset: int | None = None
    problems: list[str] = field(default_factory=list)
    found: int = 0

    def add(self, problem: str) -> None:
        self.found += 1
        if len(self.problems) < PROBLEMS_MAX:
            self.problems.append(problem)


def partitions_below(storage: Storage, path: Path) -> Iterator[Path]:
    """Yield the partition directories at ``path``, which may be one of them, a log directory or a data directory."""
    names = storage.listdir(path)
    if any(map(_is_segment, names)):
        yield path
        return
    for name in names:
        try:
            if name == "logs" or any(map(_is_segment, storage.listdir(path / name))):
                yield from partitions_below(storage, path / name)
        except NotADirectoryError:
            continue


def verify(storage: Storage, directory: Path) -> VerificationResult:
    """Check a partition's segments, indexes, leader epochs and producer snapshots. Raises OSError if unreadable."""
    verdict = VerificationResult(directory)
    if needs_replay(storage, directory):
        verdict.add("the journal has its last records, as after a power cut. Change no files: start the node first")
        return verdict
    names = storage.listdir(directory)
    epochs = _epochs(storage, directory, names, verdict)
    for name in names:
        if _is_segment(name):
            _Segment(storage, directory / name, verdict, epochs).check()
        elif name.endswith(".snapshot"):
            try:
                decode_snapshot(storage.read_bytes(directory / name))
            except ValueError as error:
                verdict.add(f"{name}: {error}")
    return verdict


def _is_segment(name: str) -> bool:
    return name.endswith(".log") and name.removesuffix(".log").isdecimal()


def _epochs(
    storage: Storage, directory: Path, names: list[str], verdict: VerificationResult
) -> LeaderEpochCache | None:
    if EPOCHS_FILE not in names:
        return None
    try:
        return LeaderEpochCache(decode_epochs(storage.read_bytes(directory / EPOCHS_FILE)))
    except ValueError as error:
        verdict.add(f"{EPOCHS_FILE}: {error}")
        return None


class _Segment:
    """Checks one ``.log`` and its indexes in a single pass."""

    def __init__(
        self, storage: Storage, path: Path, verdict: VerificationResult, epochs: LeaderEpochCache | None
    ) -> None:
        self._storage = storage
        self._path = path
        self._verdict = verdict
        self._epochs = epochs
        self._base = int(path.stem)
        self._positions = self._entries(path.with_suffix(".index"), index.OFFSET_ENTRY, column=1)
        # offsets of index entries whose batch has begun but whose last offset is still ahead
        self._indexed: deque[int] = deque()
        self._times = self._entries(path.with_suffix(".timeindex"), index.TIME_ENTRY, column=0)

    def check(self) -> None:
        verdict = self._verdict
        verdict.segments += 1
        if verdict.start_offset is None:
            verdict.start_offset = verdict.end_offset = self._base
        if verdict.end_offset is not None and self._base < verdict.end_offset:
            self._report(
                0, f"the segment begins at offset {self._base}, but the one before ends at {verdict.end_offset}"
            )
        verdict.end_offset = self._base
        position = 0
        with closing(self._storage.open(self._path)) as file:
            verdict.size_bytes += file.size()
            try:
                for position, batch in batches(file):
                    self._check_batch(position, batch)
                    position += batch.size_bytes
            except CorruptBatch as error:
                self._report(position, f"{error}; {file.size() - position} bytes follow from there")
        for _, at in self._positions:
            self._report(at, "the offset index points here, but no batch starts here")
        for offset in self._indexed:
            self._report(0, f"the offset index has offset {offset}, but no batch ends with it")
        for timestamp, offset in self._times:
            self._report(0, f"the time index has offset {self._base + offset} for {timestamp}, but no batch has it")

    def _check_batch(self, position: int, batch: RecordBatch) -> None:
        verdict = self._verdict
        verdict.batches += 1
        verdict.records += max(0, batch.record_count)
        try:
            check_stored(batch)  # the CRC does not cover the magic and the fields before it
            batch.verify_crc()
        except CorruptBatch as error:
            self._report(position, str(error))
        assert verdict.end_offset is not None
        if batch.base_offset < verdict.end_offset:
            self._report(position, f"offset {batch.base_offset} comes after {verdict.end_offset - 1}")
        known = self._epochs.epoch_of(batch.base_offset) if self._epochs is not None else None
        # Below the first epoch's start, the records were deleted; their segment stays until retention removes it.
        if known is not None and known != batch.leader_epoch:
            self._report(position, f"the batch has epoch {batch.leader_epoch}, but {EPOCHS_FILE} says {known}")
        self._check_indexes(position, batch)
        verdict.end_offset = batch.next_offset

    def _check_indexes(self, position: int, batch: RecordBatch) -> None:
        while self._positions and self._positions[0][1] <= position:
            offset, at = self._positions.popleft()
            if at != position or self._base + offset < batch.base_offset:
                self._report(at, f"the offset index has offset {self._base + offset} here, but it is elsewhere")
            else:
                self._indexed.append(self._base + offset)
        # If Kafka wrote one entry for several batches, its offset is the last offset of the last batch.
        while self._indexed and self._indexed[0] <= batch.last_offset:
            offset = self._indexed.popleft()
            if offset != batch.last_offset:
                self._report(position, f"the offset index has offset {offset}, but no batch ends with it")
        while self._times and self._base + self._times[0][1] <= batch.last_offset:
            timestamp, offset = self._times.popleft()
            if self._base + offset < batch.base_offset or timestamp != batch.max_timestamp:
                self._report(
                    position, f"the time index has the wrong time {timestamp} for offset {self._base + offset}"
                )

    def _entries(self, path: Path, layout: struct.Struct, column: int) -> deque[tuple[int, int]]:
        """Return an index file's entries. Stops and reports a problem where ``column`` is not strictly ascending."""
        found: deque[tuple[int, int]] = deque()
        try:
            data = self._storage.read_bytes(path)
        except FileNotFoundError:
            return found
        if len(data) % layout.size:
            self._verdict.add(f"{path.name}: {len(data)} bytes are not a whole number of entries")
        for number, entry in enumerate(entries_in(data, layout)):
            if found and entry[column] <= found[-1][column]:
                self._verdict.add(f"{path.name}: entry {number} is not larger than the one before")
                break
            found.append((entry[0], entry[1]))
        return found

    def _report(self, position: int, problem: str) -> None:
        self._verdict.add(f"{self._path.name} at byte {position}: {problem}")
