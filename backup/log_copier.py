"""Copies logs of a running cluster into the files of a backup."""

import asyncio
import hashlib
from collections.abc import Iterable, Iterator, Mapping
from math import inf

from msgspec.structs import replace

from ottla.client.errors import OttlaError
from ottla.common.clock import Clock
from ottla.common.messages import eprint
from ottla.common.progress import Bar
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.environment.storage import Buffer
from ottla.log.errors import CorruptBatch
from ottla.log.model import BrokerId, LeaderEpoch, Offset, TopicIdPartition
from ottla.log.partition.leader_epochs import LeaderEpochCache
from ottla.protocol.backups import AbortedListed, DescribedLog, ListAbortedRequest, LogRead, ReadLogRequest, Uncommitted
from ottla.raft.metadata.image import NO_REMOTE_STORAGE, RemoteStorage

from .contents import LogManifest, LogPart
from .locations import BackupLocation
from .nodes import LEADER_TIMEOUT_S, PAUSE_S, Nodes

# --- Splitting a log into parts ---------------------------------------------------------------------------------------
# Decides which parts of a log are copied, and cuts it into parts. Pure functions.

PART_BYTES = 32 << 20


def parts_to_keep(before: LogManifest | None, log: DescribedLog, sizes: Mapping[str, int | None]) -> list[LogPart]:
    """Return the reusable parts of the earlier backup ``before``. ``sizes`` has the size of each existing file.

    A part is still valid if the log has the same leader epoch at the part's last offset. A small last part is copied
    again if at least as many new records follow it. So a log has few parts, and each record is copied few times.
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


def known_aborted(before: LogManifest | None, start: Offset, kept_end: Offset) -> tuple[set[Uncommitted], Offset]:
    """Return the aborted transactions known from the backup ``before``, and the offset from which to ask the leader.

    Only those that end within the reused records, from ``start`` to ``kept_end``, are known. One that ends later may
    still have been open at the earlier backup.
    """
    if before is None or before.start > start:
        return set(), start
    later = (first for _, first, last in before.uncommitted if last >= kept_end)
    return {each for each in before.uncommitted if start <= each[2] < kept_end}, max(start, min((kept_end, *later)))


class LogSplitter:
    """Cuts a log into files (parts) of up to PART_BYTES. The same batches always give the same parts."""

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
        if self._size:
            yield self._cut()

    def _cut(self) -> tuple[LogPart, list[Buffer]]:
        digest = hashlib.sha256()
        for piece in self._content:
            digest.update(piece)
        part = LogPart(digest.hexdigest(), self._size, self._start, self.end, self._epoch)
        content, self._content, self._size, self._start = self._content, [], 0, self.end
        return part, content


# --- Copying ----------------------------------------------------------------------------------------------------------

READ_BYTES = 1 << 20
BEGINS_LATER = "OTTLA-OFFSET-OUT-OF-RANGE"


class TopicGone(Exception):
    """The topic was deleted during its backup."""


class ReadThrottle:
    """Limits reading to ``rate`` bytes per second. None means no limit."""

    def __init__(self, clock: Clock, rate: int | None) -> None:
        self._clock = clock
        self._rate = rate
        self._free_s = -inf

    async def read(self, size: int) -> None:
        """Sleep for the time that ``size`` bytes take at the limited rate."""
        if self._rate is not None:
            now_s = self._clock.monotonic()
            self._free_s = max(self._free_s, now_s) + size / self._rate
            await asyncio.sleep(self._free_s - now_s)


class LogCopier:
    """Copies logs into a backup. ``sizes`` has the size of each file in ``data/``, and ``copied`` counts new bytes.

    Records in tiered storage are not copied. Read ``remote``, which lists them, before fixing the backup's end offsets.
    """

    def __init__(
        self,
        nodes: Nodes,
        location: BackupLocation,
        sizes: Mapping[str, int | None],
        clock: Clock,
        pace: ReadThrottle,
        bar: Bar,
        remote: RemoteStorage = NO_REMOTE_STORAGE,
    ) -> None:
        self.remote = remote
        self._nodes = nodes
        self.location = location
        self._sizes = dict(sizes)
        self._clock = clock
        self._pace = pace
        self._bar = bar
        self.copied = 0

    def expect(self, logs: Iterable[DescribedLog]) -> None:
        self._bar.expect(sum(log.size_bytes for log in logs))

    async def copy(self, log: DescribedLog, before: LogManifest | None) -> LogManifest:
        """Copy a log up to its ``end``, reusing parts of the earlier backup ``before``, and return its manifest.

        Retention may delete records meanwhile. The copy then begins later, with a warning.

        Raises TopicGone and OttlaError.
        """
        pointer = self.remote.pointer(log.topic_id, log.partition)
        if not pointer.has_records or pointer.end_offset <= log.start:
            return await self._copy(log, before)
        end = pointer.end_offset
        uncommitted = tuple(each for each in log.uncommitted if each[2] >= end)
        tail = await self._copy(replace(log, start=end, end=max(end, log.end), uncommitted=uncommitted), before)
        self._bar.advance(pointer.size_bytes)
        pointer = replace(pointer, start_offset=max(pointer.start_offset, log.start))
        return replace(tail, remote=pointer) if tail.start == end else tail

    async def _copy(self, log: DescribedLog, before: LogManifest | None) -> LogManifest:
        start = log.start
        while True:
            parts = parts_to_keep(before, log, self._sizes)
            cutter = LogSplitter(parts[-1].end if parts else start)
            self._bar.advance(sum(part.size for part in parts))
            try:
                uncommitted = await self._uncommitted(log, *known_aborted(before, start, cutter.end))
                while batches := await self._read(log, cutter.end):
                    for part, content in cutter.add(batches):
                        await self._store(part, content)
                        parts.append(part)
                for part, content in cutter.rest():
                    await self._store(part, content)
                    parts.append(part)
            except OttlaError as error:
                if error.code != BEGINS_LATER:
                    raise
                before, start = None, await self._new_start(log)
                continue
            if start > log.start:
                lost = f"offsets {log.start} to {start - 1} of {self._name(log)}"
                eprint(f"Warning: the backup lacks {lost}. Retention or a trim deleted them meanwhile.")
            return LogManifest(log.partition, start, log.end, log.has_gaps, uncommitted, tuple(parts))

    async def _uncommitted(self, log: DescribedLog, found: set[Uncommitted], offset: Offset) -> tuple[Uncommitted, ...]:
        """Return a log's aborted and open transactions. ``found`` has the aborted ones known below ``offset``."""
        if not log.unlisted_end:
            return log.uncommitted
        key, until_s = TopicIdPartition(log.topic_id, log.partition), self._clock.monotonic() + LEADER_TIMEOUT_S
        while offset < log.unlisted_end:
            try:
                if (leader := self._nodes.leader(key)) is None:
                    raise OttlaError("it has no leader", retriable=True)
                request = ListAbortedRequest(*key, offset, log.unlisted_end)
                listed, _ = await self._nodes.ask(leader, request, AbortedListed)
            except OttlaError as error:
                if error.code == BEGINS_LATER or not error.retriable:
                    raise
                await self._before_retry(log, str(error), until_s)
            else:
                found.update(listed.aborted)
                offset, until_s = listed.end, self._clock.monotonic() + LEADER_TIMEOUT_S
        return tuple(sorted(found.union(log.uncommitted), key=lambda each: each[1:]))

    async def _new_start(self, log: DescribedLog) -> Offset:
        location = TopicIdPartition(log.topic_id, log.partition)
        found = (await self._nodes.describe_logs([location])).get(location)
        if found is None:
            raise TopicGone
        return min(found.start, log.end)

    async def _store(self, part: LogPart, content: list[Buffer]) -> None:
        self._bar.advance(part.size)
        if self._sizes.get(part.name) != part.size:
            self._sizes[part.name] = part.size  # at once, since another log may have the same part
            self.copied += part.size
            await self.location.write(part.name, content)

    # --- Reading ------------------------------------------------------------------------------------------------------

    async def _read(self, log: DescribedLog, offset: Offset) -> list[RecordBatch]:
        """Return a log's next batches from ``offset``, or an empty list at its end. Raises TopicGone and OttlaError."""
        if offset >= log.end:
            return []
        request = ReadLogRequest(log.topic_id, log.partition, offset, log.end, READ_BYTES)
        until_s = self._clock.monotonic() + LEADER_TIMEOUT_S
        while True:
            problem = "no node has the partition"
            for node in self._replicas(log):
                try:
                    response, data = await self._nodes.ask(node, request, LogRead)
                    batches = checked_batches(data)
                except CorruptBatch as error:
                    problem = f"n{node} has a damaged batch: {error}"
                    continue
                except OttlaError as error:
                    if error.code == BEGINS_LATER:
                        raise
                    problem = str(error)
                    continue
                if batches or response.high_watermark >= log.end:
                    await self._pace.read(len(data))
                    return batches
                problem = f"n{node} does not have all committed records yet"
            await self._before_retry(log, problem, until_s)

    async def _before_retry(self, log: DescribedLog, problem: str, until_s: float) -> None:
        if self._clock.monotonic() > until_s:
            raise OttlaError(f"{self._name(log)} cannot be read: {problem}.", hint="See: ottla doctor")
        await asyncio.sleep(PAUSE_S)
        await self._nodes.refresh()
        if log.topic_id not in self._nodes.topics:
            raise TopicGone

    def _replicas(self, log: DescribedLog) -> list[BrokerId]:
        """Return the nodes to read from, in order: the in-sync followers, and last the leader, which is busier."""
        topic = self._nodes.topics.get(log.topic_id)
        if topic is None:
            return []
        state = topic.partitions[log.partition]
        followers = [node for node in state.isr if node != state.leader]
        first = log.partition % len(followers) if followers else 0  # so that all nodes share the work
        return [*followers[first:], *followers[:first], *([] if state.leader is None else [state.leader])]

    def _name(self, log: DescribedLog) -> str:
        topic = self._nodes.topics.get(log.topic_id)
        return f"{log.topic_id if topic is None else topic.name}-{log.partition}"


def checked_batches(data: memoryview) -> list[RecordBatch]:
    """Split ``data`` into batches, and verify their CRCs. Raises CorruptBatch."""
    batches = list(batches_in(data))
    for batch in batches:
        batch.verify_crc()
    return batches
