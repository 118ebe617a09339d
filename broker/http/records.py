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
from ottla.client.producer import Producer, report_failures_elsewhere
from ottla.client.records import ConsumerRecord
from ottla.client.schemas.topic_formats import PARTS, PartFormat
from ottla.common.clock import Clock

from .event_format import SSE
from .event_tails import Tails
from .events import EventStream
from .memory import DecodedBatches, request_memory
from .problem import invalid_request, problem
from .produce import RecordWriter
from .read_options import OFFSET_MAX, PARTITION_MAX, LastRecords, ReadOptions, isolation_of, read_options, whole
from .record_encoding import formats_of
from .record_json import show_record
from .record_pages import read_page
from .record_reads import FETCHED_BYTES, SMALL_READ_BYTES, TopicRead, topic_to_read
from .rest.search_terms import read_terms
from .traffic import note_read

# --- Downloading one value --------------------------------------------------------------------------------------------

BATCH_BYTES = 2 << 20
"""Memory for the batch with the record and for the record, at the default limit of their size."""


async def send_value(client: Client, request: web.Request) -> web.StreamResponse:
    """Respond with one record's value as a file to download. A value that has a schema is converted to JSON."""
    named = request.match_info
    try:
        partition = whole(named["partition"], "partition", PARTITION_MAX)
        offset = whole(named["offset"], "offset", OFFSET_MAX)
        isolation = isolation_of(request.query)
    except ValueError as error:
        return invalid_request(str(error))
    topic = named["topic"]
    options = ReadOptions(partition=partition, isolation=isolation)
    found = await request_memory().read(BATCH_BYTES, partial(_record_at, client, topic, options, offset))
    if found is None:
        return problem(404, "OTTLA-NO-SUCH-RECORD", f"{topic}-{partition} has no record at {offset}")
    note_read(topic, [found])
    headers = {
        "Content-Disposition": f'attachment; filename="{topic}-{partition}-{offset}"',
        "X-Content-Type-Options": "nosniff",
    }
    return web.Response(body=bytes(found.value or b""), content_type="application/octet-stream", headers=headers)


async def _record_at(client: Client, topic: str, options: ReadOptions, offset: int) -> ConsumerRecord | None:
    with DecodedBatches() as batches:
        read = TopicRead(client, await topic_to_read(client, topic), options, batches)
        extents = await read.reader.extents(read.partitions)
        wanted = {number: range(offset, offset + 1) for number, offsets in extents.items() if offset in offsets}
        return next(iter((await read.oldest(wanted, 1)).records), None)


# --- The handlers -----------------------------------------------------------------------------------------------------

READ_LIMIT_DEFAULT = 100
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
        self._tails = Tails()
        self.writer = RecordWriter(self.client, self.producer, cluster_id)

    async def close(self) -> None:
        await self._tails.close()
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
            if options.find is not None:
                read_terms(options.find)
        except ValueError as error:
            return invalid_request(str(error))
        topic = request.match_info["topic"]
        client = await self.client()
        if SSE in request.headers.get("accept", ""):
            if options.page is not None:
                return invalid_request("a stream of events has no pages")
            with DecodedBatches(is_streamed=True) as batches:
                followed = TopicRead(client, await topic_to_read(client, topic), options, batches)
                return await EventStream(request, followed, batches, self._tails).run()
        if options.after is not None or options.find is not None:
            hint = f"Send -H 'accept: {SSE}'. To search stored records, use /v1/topics/TOPIC/search."
            return invalid_request("only a stream of events takes after and find", hint=hint)
        read = partial(_read_list if options.page is None else _read_page, client, topic, options)
        return await request_memory().read(FETCHED_BYTES + SMALL_READ_BYTES, read)

    async def value(self, request: web.Request) -> web.StreamResponse:
        """Return one record's value: as JSON if it has a schema, else its bytes."""
        return await send_value(await self.client(), request)


def _limit(options: ReadOptions) -> int:
    return options.limit or (options.start.records if isinstance(options.start, LastRecords) else READ_LIMIT_DEFAULT)


async def _read_list(client: Client, topic: str, options: ReadOptions) -> web.Response:
    with DecodedBatches() as batches:
        records = await TopicRead(client, await topic_to_read(client, topic), options, batches).listed(_limit(options))
    response = _response([show_record(record, options.kind) for record in records])
    note_read(topic, records)  # only now, since a read that lacks memory is repeated
    return response


async def _read_page(client: Client, topic: str, options: ReadOptions) -> web.Response:
    with DecodedBatches() as batches:
        page = await read_page(TopicRead(client, await topic_to_read(client, topic), options, batches), _limit(options))
    found = await formats_of(client).for_display(topic)
    response = _response(
        {
            "records": [show_record(record, options.kind) for record in page.records],
            "next": page.next,
            "unavailable": [{"partition": number, "problem": reason} for number, reason in page.unavailable.items()],
            "gaps": page.gaps,
            "live": page.live,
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
