"""Writes the records of a backup into the logs of new topics."""

import asyncio
from collections.abc import Collection, Iterator

from ottla.client.cluster.connection import ConnectionLost
from ottla.client.errors import OttlaError
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.batch.restored import restored
from ottla.log.environment.storage import Buffer
from ottla.log.errors import CorruptBatch
from ottla.log.model import Offset, TopicIdPartition
from ottla.protocol.backup.requests import DescribedLog
from ottla.protocol.backup.restoring import LogRestored, RestoreLogRequest

from ..output import talk
from ..progress import Bar
from .contents import BackupDamaged, LogManifest
from .nodes import PAUSE_S, Nodes
from .places import BackupLocation
from .stored import read_stored

CHUNK_BYTES = 256 << 10
"""The leader checks each batch in its event loop, so that much at a time."""
ENDS_ELSEWHERE = "OTTLA-OFFSET-OUT-OF-RANGE"
REPORT_S = 10.0


class LogRestorer:
    """Writes logs. What is there already, from an attempt before, is not written again."""

    def __init__(self, nodes: Nodes, place: BackupLocation, bar: Bar) -> None:
        self._nodes = nodes
        self._place = place
        self._bar = bar
        self._first_ms: dict[str, int | None] = {}  # by the name of a log's first part

    async def restore(self, place: TopicIdPartition, log: LogManifest) -> None:
        """Write one log. If its leader changes, the next one may lack some batches, and gets them again.

        Raises BackupDamaged and OttlaError.
        """
        while True:
            present = await self._described(place)
            if present.log_end >= log.end:
                return
            try:
                if log.start and not present.log_end:
                    await self._append(place, present.log_end, log.start)
                    await self._nodes.until_all_begin_at(place, log.start)
                    continue
                await self._write(place, log, present.log_end)
            except OttlaError as error:
                if not error.retriable and error.code != ENDS_ELSEWHERE:
                    raise
                await asyncio.sleep(PAUSE_S)
                await self._nodes.refresh()

    async def _described(self, place: TopicIdPartition) -> DescribedLog:
        found = (await self._nodes.describe_logs([place])).get(place)
        if found is None:
            raise OttlaError("a topic was deleted while it was restored.")
        return found

    async def _write(self, place: TopicIdPartition, log: LogManifest, end: Offset) -> None:
        """Append everything from ``end`` on, which is where the log ends now."""
        for part in log.parts:
            if part.end > end:
                data = await read_stored(self._place, part)
                if part is log.parts[0]:
                    self._first_ms[part.name] = _first_timestamp(data, log)
                for chunk in chunks(data, log, end):
                    end = await self._append(place, end, log.start, chunk)
            self._bar.advance(part.size)

    async def first_timestamp(self, log: LogManifest) -> int | None:
        """Return the time of a log's first batch in ms, or None if it has none. Raises BackupDamaged."""
        if not log.parts:
            return None
        part = log.parts[0]
        if part.name in self._first_ms:
            return self._first_ms[part.name]
        return _first_timestamp(await read_stored(self._place, part), log)

    async def _append(self, place: TopicIdPartition, end: Offset, start: Offset, batches: bytes = b"") -> Offset:
        leader = self._nodes.leader(place)
        if leader is None:
            raise ConnectionLost("the partition has no leader.")
        return (await self._nodes.ask(leader, RestoreLogRequest(*place, end, start, batches), LogRestored))[0].log_end

    async def until_whole(self, logs: Collection[tuple[TopicIdPartition, LogManifest]]) -> None:
        """Return when all replicas of these logs have everything."""
        clock = self._nodes.clock
        report_s = clock.monotonic() + REPORT_S
        left = dict(logs)
        while left:
            await self._nodes.refresh()
            described = await self._nodes.describe_logs(left.keys())
            if len(described) < len(left):
                raise OttlaError("a topic was deleted while it was restored.")
            behind = await self._nodes.behind(left.keys())
            for place, log in list(left.items()):
                present = described[place]
                if present.end >= log.end and not behind[place]:
                    if present.start < log.start:  # the log begins in the middle of a batch
                        await self._append(place, present.log_end, log.start)
                    del left[place]
            if left and clock.monotonic() > report_s:
                missing = sorted({node for place in left for node in behind[place]})
                talk(f"Waiting for the replicas on {', '.join(f'n{node}' for node in missing)}: see ottla doctor")
                report_s = clock.monotonic() + REPORT_S
            await asyncio.sleep(PAUSE_S if left else 0)


def chunks(data: bytes, log: LogManifest, end: Offset) -> Iterator[bytes]:
    """Yield the batches from ``end`` on as the new cluster stores them, some at a time. Raises BackupDamaged."""
    waiting: list[Buffer] = []
    size = 0
    try:
        for batch in batches_in(data):
            if batch.next_offset <= end:
                continue
            batch.verify_crc()
            waiting.append(restored(batch, is_committed=_is_committed(batch, log)))
            size += len(waiting[-1])
            if size >= CHUNK_BYTES:
                yield b"".join(waiting)
                waiting, size = [], 0
    except CorruptBatch as error:
        raise BackupDamaged(f"a log of the backup is damaged: {error}.") from error
    if waiting:
        yield b"".join(waiting)


def _first_timestamp(data: bytes, log: LogManifest) -> int | None:
    try:
        times = (batch.max_timestamp for batch in batches_in(data) if batch.next_offset > log.start)
        return next((time_ms for time_ms in times if time_ms >= 0), None)
    except CorruptBatch as error:
        raise BackupDamaged(f"a log of the backup is damaged: {error}.") from error


def _is_committed(batch: RecordBatch, log: LogManifest) -> bool:
    return not batch.is_transactional or not any(
        producer == batch.producer_id and first <= batch.base_offset <= last
        for producer, first, last in log.uncommitted
    )
