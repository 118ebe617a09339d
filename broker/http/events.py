"""Streams a topic's records as server-sent events. Each event has an id from which a reader can resume.

Only the consumer's read-ahead and one block of text are buffered for a reader. A reader that accepts nothing for
``STALL_S`` is disconnected. It can reconnect with the last id it has seen.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import structlog
from aiohttp import web

from ottla.client.cluster.streamed_responses import write_while_read
from ottla.client.consumer import ConsumerRecord, LogTruncated
from ottla.client.errors import OttlaError
from ottla.common.tasks import cancel_and_wait
from ottla.protocol.error_codes import ErrorCode

from .authentication import current_caller, when_revoked
from .event_format import HEADERS, RETRY_MS, event
from .middleware import count_errors, may_send
from .read_options import PARTITIONS_MAX, EventPosition, OpenConsumer, id_of_partition, id_of_positions
from .traffic import note_read

log = structlog.get_logger(__name__)

NEVER_MS = 2**31 - 1
"""The reconnection time after a stream has reached its limit: 24 days, the longest time that browsers know."""
KEEP_ALIVE_S = 15.0
"""Interval of empty comments, which show proxies and the reader that the stream is alive, and detect a dead reader."""
STALL_S = 15.0
BATCH_RECORDS = 200
BLOCK_BYTES = 1 << 16
READ_AHEAD = {"fetch_bytes": 1 << 20, "partition_bytes": 1 << 18, "prefetch_bytes": 1 << 20}
"""Options of the consumer behind each stream. They are small because there may be many streams."""


class ReaderStalled(Exception):
    """The HTTP client of an event stream has stopped reading it."""


class EventResponse:
    """One response with server-sent events, which are written within the caller's quota and permissions."""

    def __init__(self, request: web.Request) -> None:
        self.response = web.StreamResponse(headers=HEADERS)
        self._request = request

    async def _respond(self, opening: bytes, send: Callable[[], Awaitable[None]]) -> None:
        """Send ``opening``, and call ``send``, which returns when the stream has reached its limit."""
        await self.response.prepare(self._request)
        when_revoked(self._end_with)
        try:
            await self._write(f"retry: {RETRY_MS}\n".encode() + self._id_line() + b"\n" + opening)
            await send()
            await self._write(f"retry: {NEVER_MS}\n\n".encode())
        except OttlaError as error:
            current_caller().note_refusal(error)
            await self._end_with(error)
        except ReaderStalled:
            self._abort()

    def _id_line(self) -> bytes:
        """Return the ``id:`` line that encodes the current position, or b"" if the stream has no ids."""
        raise NotImplementedError

    async def _end_with(self, error: OttlaError) -> web.StreamResponse:
        count_errors([error.code])
        try:
            await self._write(self._last_event(error))
        except ReaderStalled:
            self._abort()
        return self.response

    def _abort(self) -> None:
        log.info("event stream closed: its reader accepts no data", peer=self._request.remote)
        if self._request.transport is not None:
            self._request.transport.abort()

    def _last_event(self, error: OttlaError) -> bytes:
        if isinstance(error, LogTruncated):  # with the id from which a reconnect continues
            return self._id_line() + event("error", {"code": error.code, "detail": error.args[0]})
        return event("error", {"code": error.code, "detail": str(error)})

    async def _write(self, block: bytes) -> None:
        while not await may_send(len(block)):
            await self._write_now(b": over the quota\n\n")
        await self._write_now(block)

    async def _write_now(self, block: bytes) -> None:
        try:
            await write_while_read(self._request, self.response, block, STALL_S)
        except TimeoutError:
            raise ReaderStalled from None


class EventStream(EventResponse):
    """The records of a consumer as server-sent events.

    ``show`` converts a record to JSON types. ``one`` is true if the stream has a single partition.
    """

    def __init__(
        self,
        request: web.Request,
        source: OpenConsumer,
        topic_id: str,
        *,
        one: bool,
        show: Callable[[ConsumerRecord], dict[str, Any]],
    ) -> None:
        super().__init__(request)
        self._consumer = source.consumer
        self._topic_id = topic_id
        self._one = one
        self._show = show
        self._has_ids = one or len(source.consumer.partitions) <= PARTITIONS_MAX
        self._positions = dict(source.positions)
        self._gaps = source.gaps
        self._left: int | None = None  # records until the limit

    async def run(self, limit: int | None) -> None:
        """Send events until the reader disconnects or has received ``limit`` records."""
        self._left = limit
        await self._respond(b"".join(event("gap", gap) for gap in self._gaps), self._follow)

    async def _follow(self) -> None:
        while self._left != 0:
            try:
                await self._pump()
            except OttlaError as error:
                await self._reposition(error)

    async def _reposition(self, error: OttlaError) -> None:
        """Handle a consumer's error about an invalid offset. Any other ``error`` is raised again.

        Deleted records are skipped with a ``gap`` event. After a truncation, it moves back and raises LogTruncated.
        """
        consumer = self._consumer
        number = next((each for each in consumer.partitions if consumer.failure(each) is error), None)
        if number is None or (offset := consumer.position(number)) is None:
            raise error
        if isinstance(error, LogTruncated):
            end = error.offset
        elif error.code != ErrorCode.OFFSET_OUT_OF_RANGE.stable_code:
            raise error
        elif offset < (begin := (await consumer.beginning_offsets())[number]):
            consumer.continue_at(number, begin)
            self._positions[number] = EventPosition(begin)
            await self._write(self._id_line() + event("gap", {"partition": number, "from": offset, "to": begin}))
            return
        else:
            end = min(offset, (await consumer.end_offsets())[number])
        self._positions[number] = EventPosition(end)
        stale = f"the position {offset} in {consumer.topic}-{number} is stale: the log was truncated."
        raise LogTruncated(f"{stale} The id of this event continues at offset {end}.", end)

    async def _pump(self) -> None:
        batches = self._consumer.batches(BATCH_RECORDS, 0.0)
        coming: asyncio.Future[list[ConsumerRecord]] | None = None
        try:
            while (left := self._left) != 0:
                if coming is None:
                    coming = asyncio.ensure_future(anext(batches))
                await asyncio.wait([coming], timeout=KEEP_ALIVE_S)
                if not coming.done():
                    await self._write(b": still here\n\n")
                    continue
                records, coming = coming.result(), None
                try:
                    del records[len(records) if left is None else left :]
                    await self._send(records)
                    self._left = None if left is None else left - len(records)
                finally:
                    records.clear()  # their memory is reserved only until the next batch is requested
        finally:
            await cancel_and_wait(coming)
            await batches.aclose()  # type: ignore[attr-defined]

    async def _send(self, records: list[ConsumerRecord]) -> None:
        block = bytearray()
        if records:
            note_read(records[0].topic, records)
        for record in records:
            epoch = self._consumer.leader_epoch(record.partition, record.offset)
            self._positions[record.partition] = EventPosition(record.offset + 1, epoch)
            block += self._id_line()
            block += b"data: " + msgspec.json.encode(self._show(record)) + b"\n\n"
            if len(block) >= BLOCK_BYTES:
                await self._write(_taken(block))
        if block:
            await self._write(bytes(block))

    def _id_line(self) -> bytes:
        if self._one and self._positions:
            [(number, position)] = self._positions.items()
            return f"id: {id_of_partition(self._topic_id, number, position)}\n".encode()
        if self._one or not self._has_ids:
            return b""
        return f"id: {id_of_positions(self._topic_id, self._positions)}\n".encode()


def _taken(block: bytearray) -> bytes:
    data = bytes(block)
    block.clear()
    return data
