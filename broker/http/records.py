"""Records over HTTP: write them as JSON, read them as JSON or as server-sent events.

The node uses the SDK as a client of its own cluster. The SDK finds the leaders, so every node can handle every request.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec
from aiohttp import web

from ottla.client.client import Client
from ottla.client.consume.last_records import in_time_order
from ottla.client.consumer import Consumer
from ottla.client.producer import Producer, report_failures_elsewhere
from ottla.client.records import ConsumerRecord
from ottla.client.schemas.topic_formats import PARTS, PartFormat
from ottla.common.clock import Clock
from ottla.protocol.offsets import EARLIEST

from .event_format import LAST_EVENT_ID, SSE
from .events import READ_AHEAD, EventStream
from .memory import DecodedBatches, request_memory
from .problem import invalid_request, problem
from .produce import RecordWriter
from .read_options import (
    ISOLATIONS,
    OFFSET_MAX,
    PARTITION_MAX,
    EventPosition,
    LastRecords,
    ReadOptions,
    open_consumer,
    positions_of,
    read_options,
    whole,
)
from .record_encoding import formats_of
from .record_json import shorten, show_record
from .record_pages import (
    READ_AHEAD_BYTES,
    READ_BYTES_MAX,
    SMALL_READ_BYTES,
    read_merged,
    read_page,
    reserve_for,
    size_of,
)
from .traffic import note_read

# --- Downloading one value --------------------------------------------------------------------------------------------

BATCH_BYTES = 2 << 20
"""Memory for the batch with the record and for the next one, at the default limit of their size."""


async def send_value(client: Client, request: web.Request, isolation: str) -> web.StreamResponse:
    """Respond with one record's value as a file to download. A value that has a schema is converted to JSON."""
    named = request.match_info
    try:
        partition = whole(named["partition"], "partition", PARTITION_MAX)
        offset = whole(named["offset"], "offset", OFFSET_MAX)
    except ValueError as error:
        return invalid_request(str(error))
    topic = named["topic"]
    options = ReadOptions(start=offset, partition=partition, isolation=isolation)
    found = await request_memory().read(BATCH_BYTES, partial(_first_record, client, topic, options))
    if found is None or found.offset != offset:
        return problem(404, "OTTLA-NO-SUCH-RECORD", f"{topic}-{partition} has no record at {offset}")
    note_read(topic, [found])
    headers = {
        "Content-Disposition": f'attachment; filename="{topic}-{partition}-{offset}"',
        "X-Content-Type-Options": "nosniff",
    }
    return web.Response(body=bytes(found.value or b""), content_type="application/octet-stream", headers=headers)


async def _first_record(client: Client, topic: str, options: ReadOptions) -> ConsumerRecord | None:
    with DecodedBatches() as batches:
        async with open_consumer(client, topic, options, batches, fetch_bytes=1, prefetch_bytes=1) as source:
            async for record in source.consumer.read_to_end():
                request_memory().grow(len(record.value or b""))
                return record
    return None


# --- The handlers -----------------------------------------------------------------------------------------------------

READ_LIMIT_DEFAULT = 100
SSE_STREAMS_MAX = 200
"""For each user on a node. In the security mode open, all callers count as one user."""
LAST_FLUSH_S = 1.0
"""Time limit of a stopping node for records that no request waits for, such as lines of the audit log."""


class RecordHandlers:
    """The HTTP handlers that write and read records.

    ``connect`` creates an SDK client, when the first request needs one.
    """

    def __init__(self, connect: Callable[[], Client], cluster_id: str, clock: Clock) -> None:
        self._clock = clock
        self._connect = connect
        self._client: Client | None = None
        self._producer: Producer | None = None
        self._opening = asyncio.Lock()
        self._sse = 0
        self.writer = RecordWriter(self.client, self.producer, cluster_id)

    async def close(self) -> None:
        if self._producer is not None:
            await self._producer.close(timeout_s=LAST_FLUSH_S)
        if self._client is not None:
            await self._client.close()

    async def client(self) -> Client:
        async with self._opening:
            if self._client is None:
                self._client = self._connect()
            return self._client

    async def producer(self) -> Producer:
        client = await self.client()
        async with self._opening:
            if self._producer is None:
                self._producer = client.producer(linger_ms=0, delivery_timeout_s=30, wait_for_space=False)
                report_failures_elsewhere(self._producer)  # in the response
                await self._producer.start()
            return self._producer

    # --- Consume ------------------------------------------------------------------------------------------------------

    async def consume(self, request: web.Request) -> web.StreamResponse:
        """Return records of one partition or of all, as JSON or as a stream of events.

        ``limit`` applies to both. Without it, a stream does not end.
        """
        try:
            options = read_options(request, self._clock.now_ms())
        except ValueError as error:
            return invalid_request(str(error))
        topic = request.match_info["topic"]
        client = await self.client()
        if SSE in request.headers.get("accept", ""):
            if options.page is not None:
                return invalid_request("a stream of events has no pages")
            return await self._stream(request, client, topic, options)
        read = partial(_read_list if options.page is None else _read_page, client, topic, options)
        return await request_memory().read(READ_AHEAD_BYTES + SMALL_READ_BYTES, read)

    async def value(self, request: web.Request) -> web.StreamResponse:
        """Return one record's value: as JSON if it has a schema, else its bytes."""
        return await send_value(await self.client(), request, request.query.get("isolation", ISOLATIONS[0]))

    async def _stream(
        self, request: web.Request, client: Client, topic: str, options: ReadOptions
    ) -> web.StreamResponse:
        seen = request.headers.get(LAST_EVENT_ID)
        if self._sse >= SSE_STREAMS_MAX:
            detail = "this node serves no more event streams for this user; close some, or use another node"
            return problem(503, "OTTLA-TOO-MANY-STREAMS", detail, retriable=True)
        self._sse += 1
        batches = DecodedBatches(is_streamed=True)
        try:
            known = await client.cluster.current_topic(topic)
            assert known.topic_id is not None
            one = options.partition
            resumed = {} if not seen else positions_of(seen, known.topic_id, one, len(known.partitions))
            async with open_consumer(client, topic, options, batches, resumed, **READ_AHEAD) as source:
                if one is None and not resumed and options.start == EARLIEST:  # so that a reconnect notices all gaps
                    for number, begin in (await source.consumer.beginning_offsets()).items():
                        source.positions.setdefault(number, EventPosition(begin))
                stream = EventStream(
                    request,
                    source,
                    known.topic_id,
                    one=one is not None,
                    show=lambda record: show_record(shorten(record, options.cut), options.kind),
                )
                note_read(topic, ())
                await stream.run(options.limit)
                return stream.response
        finally:
            batches.release()
            self._sse -= 1


def _limit(options: ReadOptions) -> int:
    return options.limit or (options.start.records if isinstance(options.start, LastRecords) else READ_LIMIT_DEFAULT)


async def _read_list(client: Client, topic: str, options: ReadOptions) -> web.Response:
    with DecodedBatches() as batches:
        async with open_consumer(client, topic, options, batches, prefetch_bytes=READ_AHEAD_BYTES) as source:
            consumer = source.consumer
            if len(consumer.partitions) == 1 or isinstance(options.start, LastRecords):
                records = in_time_order(await _next_records(consumer, options))
            else:
                starts = await consumer.beginning_offsets() | {at: it.offset for at, it in source.positions.items()}
                ranges = {number: range(starts[number], end) for number, end in (await consumer.end_offsets()).items()}
                records, _ = await read_merged(consumer, ranges, _limit(options), options.cut)
    response = _response([show_record(record, options.kind) for record in records])
    note_read(topic, records)  # only now, since a read that lacks memory is repeated
    return response


async def _next_records(consumer: Consumer, options: ReadOptions) -> list[ConsumerRecord]:
    records: list[ConsumerRecord] = []
    size, limit = 0, _limit(options)
    async for record in consumer.read_to_end():
        records.append(record := shorten(record, options.cut))
        size += size_of(record)
        reserve_for(size, len(records))
        if len(records) >= limit or size >= READ_BYTES_MAX:
            break
    return records


async def _read_page(client: Client, topic: str, options: ReadOptions) -> web.Response:
    page = await read_page(client, topic, options, _limit(options))
    found = await formats_of(client).for_display(topic)
    response = _response(
        {
            "records": [show_record(record, options.kind) for record in page.records],
            "next": page.next,
            "unavailable": [{"partition": number, "problem": reason} for number, reason in page.unavailable.items()],
            "gaps": page.gaps,
            "formats": {part: _show_format(found.of(part)) for part in PARTS},
        }
    )
    note_read(topic, page.records)
    return response


def _show_format(found: PartFormat) -> dict[str, Any]:
    schemas = [each.document() for each in found.defaults]
    return {"encoded": found.is_encoded, "has_plain": found.has_plain, "schemas": schemas}


def _response(document: object) -> web.Response:
    body = msgspec.json.encode(document)
    request_memory().grow(len(body))
    return web.Response(body=body, content_type="application/json")
