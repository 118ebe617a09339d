"""A response of server-sent events: one event for each record, with an id from which a reader can continue.

Data that a reader has not received is limited to the consumer's read-ahead and one block of text. A reader that accepts
nothing for ``STALL_S`` is disconnected. It can reconnect with the last id it has seen.
"""

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec
import structlog
from aiohttp import web

from ottla.client.cluster.streamed_responses import write_while_read
from ottla.client.consumer import Consumer, ConsumerRecord
from ottla.client.errors import OttlaError

from .event_ids import PARTITIONS_MAX, id_of_positions, id_of_record
from .logins.entrance import current_caller, when_revoked
from .measuring import count_errors
from .quotas import sending

log = structlog.get_logger(__name__)

SSE = "text/event-stream"
HEADERS = {"Content-Type": SSE, "Cache-Control": "no-store", "X-Accel-Buffering": "no"}
"""Without the last one, nginx holds events back until its buffer is full."""
RETRY_MS = 2_000
"""A browser reconnects after this time."""
NEVER_MS = 2**31 - 1
"""The same after a stream that has reached its limit: 24 days, the longest time that browsers know."""
KEEP_ALIVE_S = 15.0
"""Interval of empty comments, which show proxies and the reader that the stream is alive, and detect a dead reader."""
STALL_S = 15.0
BATCH_RECORDS = 200
BLOCK_BYTES = 1 << 16
READ_AHEAD = {"fetch_bytes": 1 << 20, "partition_bytes": 1 << 18, "prefetch_bytes": 1 << 20}
"""Options of the consumer behind each stream. They are small because there may be many streams."""


class ReaderStalled(Exception):
    """The reader accepts no more data."""


class EventStream:
    """One response with server-sent events.

    ``show`` converts a record to JSON types. ``one`` is true if the stream has a single partition.
    """

    def __init__(
        self,
        request: web.Request,
        consumer: Consumer,
        topic_id: str,
        *,
        one: bool,
        show: Callable[[ConsumerRecord], dict[str, Any]],
    ) -> None:
        self.response = web.StreamResponse(headers=HEADERS)
        self._request = request
        self._consumer = consumer
        self._topic_id = topic_id
        self._one = one
        self._show = show
        self._has_ids = one or len(consumer.partitions) <= PARTITIONS_MAX
        known = ((number, consumer.position(number)) for number in consumer.partitions)
        self._positions = {number: offset for number, offset in known if offset is not None}

    async def run(self, limit: int | None, gaps: list[dict[str, int]]) -> None:
        """Send events until the reader disconnects or has received ``limit`` records. ``gaps`` are sent first."""
        await self.response.prepare(self._request)
        when_revoked(self._end_with)
        try:
            await self._write(self._opening() + b"".join(_event("gap", gap) for gap in gaps))
            await self._pump(limit)
            await self._write(f"retry: {NEVER_MS}\n\n".encode())
        except OttlaError as error:
            current_caller().note_refusal(error)
            await self._end_with(error)
        except ReaderStalled:
            self._abort()

    async def _end_with(self, error: OttlaError) -> web.StreamResponse:
        """Send the last event, which has the error."""
        count_errors([error.code])
        try:
            await self._write(_event("error", {"code": error.code, "detail": str(error)}))
        except ReaderStalled:
            self._abort()
        return self.response

    def _abort(self) -> None:
        log.info("event stream closed: its reader accepts no data", peer=self._request.remote)
        if self._request.transport is not None:
            self._request.transport.abort()

    def _opening(self) -> bytes:
        """Return the first event: when to reconnect, and from which id if no record has arrived until then."""
        here = f"id: {id_of_positions(self._topic_id, self._positions)}\n" if self._has_ids and not self._one else ""
        return f"retry: {RETRY_MS}\n{here}\n".encode()

    async def _pump(self, limit: int | None) -> None:
        batches = self._consumer.batches(BATCH_RECORDS, 0.0)
        left = limit
        coming: asyncio.Future[list[ConsumerRecord]] | None = None
        try:
            while left is None or left > 0:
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
                    left = None if left is None else left - len(records)
                finally:
                    records.clear()  # their memory is reserved only until the next batch is asked for
        finally:
            if coming is not None:
                coming.cancel()
                await asyncio.gather(coming, return_exceptions=True)
            await batches.aclose()  # type: ignore[attr-defined]

    async def _send(self, records: list[ConsumerRecord]) -> None:
        block = bytearray()
        for record in records:
            if self._has_ids:
                block += f"id: {self._id(record)}\n".encode()
            block += b"data: " + msgspec.json.encode(self._show(record)) + b"\n\n"
            if len(block) >= BLOCK_BYTES:
                await self._write(_taken(block))
        if block:
            await self._write(bytes(block))

    def _id(self, record: ConsumerRecord) -> str:
        if self._one:
            return id_of_record(self._topic_id, record.partition, record.offset)
        self._positions[record.partition] = record.offset + 1
        return id_of_positions(self._topic_id, self._positions)

    async def _write(self, block: bytes) -> None:
        await sending(len(block))
        try:
            await write_while_read(self._request, self.response, block, STALL_S)
        except TimeoutError:
            raise ReaderStalled from None


def _taken(block: bytearray) -> bytes:
    data = bytes(block)
    block.clear()
    return data


def _event(name: str, data: dict[str, Any]) -> bytes:
    return f"event: {name}\ndata: ".encode() + msgspec.json.encode(data) + b"\n\n"
