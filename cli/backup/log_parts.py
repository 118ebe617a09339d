"""Decides which parts of a log are copied, and cuts it into parts. Pure functions."""

import hashlib
from collections.abc import Iterable, Iterator, Mapping

from ottla.log.batch.records import RecordBatch
from ottla.log.environment.storage import Buffer
from ottla.log.model import LeaderEpoch, Offset
from ottla.log.partition.leader_epochs import LeaderEpochCache
from ottla.protocol.backup.requests import DescribedLog

from .contents import LogManifest, LogPart

PART_BYTES = 32 << 20


def parts_to_keep(before: LogManifest | None, log: DescribedLog, sizes: Mapping[str, int | None]) -> list[LogPart]:
    """Return the parts of an earlier backup that are as they would be copied now. ``sizes`` has the files that exist.

    Two logs are equal up to an offset that both have written in the same leader epoch. Small parts at the end are left
    out if what follows is as long, so that a log that grows has few parts, and its records are copied few times.
    """
    if before is None or before.has_gaps or log.has_gaps:
        return []
    epochs = LeaderEpochCache(log.epochs)
    kept: list[LogPart] = []
    for part in before.parts:
        if part.end <= log.start:
            continue
        is_there = sizes.get(part.name) == part.size and (kept or part.start <= log.start)
        if not is_there or part.end > log.end or epochs.epoch_of(Offset(part.end - 1)) != part.epoch:
            break
        kept.append(part)
    while kept and kept[-1].end < log.end and kept[-1].size < PART_BYTES // 2:
        if log.end - kept[-1].end < kept[-1].end - kept[-1].start:
            break
        kept.pop()
    return kept


class LogSplitter:
    """Cuts a log into parts of up to PART_BYTES. The parts of equal logs are equal."""

    def __init__(self, start: Offset) -> None:
        self.end = start  # of the batches that were added
        self._start = start
        self._epoch = LeaderEpoch(0)
        self._size = 0
        self._content: list[Buffer] = []

    def add(self, batches: Iterable[RecordBatch]) -> Iterator[tuple[LogPart, list[Buffer]]]:
        """Add the next batches, and yield the parts that are complete, with their content."""
        for batch in batches:
            if self._size and self._size + batch.size_bytes > PART_BYTES:
                yield self._cut()
            self._content.append(batch.buffer)
            self._size += batch.size_bytes
            self.end, self._epoch = batch.next_offset, batch.leader_epoch or LeaderEpoch(0)

    def rest(self) -> Iterator[tuple[LogPart, list[Buffer]]]:
        """Yield the last part, if there is one."""
        if self._size:
            yield self._cut()

    def _cut(self) -> tuple[LogPart, list[Buffer]]:
        digest = hashlib.sha256()
        for piece in self._content:
            digest.update(piece)
        part = LogPart(digest.hexdigest(), self._size, self._start, self.end, self._epoch)
        content, self._content, self._size, self._start = self._content, [], 0, self.end
        return part, content
