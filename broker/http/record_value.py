"""Sends the value of one record as a file."""

from functools import partial

from aiohttp import web

from ottla.client.client import Client
from ottla.client.records import ConsumerRecord

from .memory import DecodedBatches, request_memory
from .problem import problem
from .read_options import OFFSET_MAX, PARTITION_MAX, ReadOptions, whole
from .record_source import open_consumer

BATCH_BYTES = 2 << 20
"""Memory for the batch with the record and for the next one, at the default limit of their size."""


async def send_value(client: Client, request: web.Request, isolation: str) -> web.StreamResponse:
    """Return the bytes of one record's value as a file, which a browser saves and never shows."""
    named = request.match_info
    try:
        partition = whole(named["partition"], "partition", PARTITION_MAX)
        offset = whole(named["offset"], "offset", OFFSET_MAX)
    except ValueError as error:
        return problem(400, "OTTLA-INVALID-REQUEST", str(error), hint="See docs/http.md.")
    topic = named["topic"]
    options = ReadOptions(start=offset, partition=partition, isolation=isolation)
    found = await request_memory().read(BATCH_BYTES, partial(_first_record, client, topic, options))
    if found is None or found.offset != offset:
        return problem(404, "OTTLA-NO-SUCH-RECORD", f"{topic}-{partition} has no record at {offset}")
    headers = {
        "Content-Disposition": f'attachment; filename="{topic}-{partition}-{offset}"',
        "X-Content-Type-Options": "nosniff",
    }
    return web.Response(body=found.value or b"", content_type="application/octet-stream", headers=headers)


async def _first_record(client: Client, topic: str, options: ReadOptions) -> ConsumerRecord | None:
    with DecodedBatches() as batches:
        async with open_consumer(client, topic, options, batches, fetch_bytes=1, prefetch_bytes=1) as source:
            async for record in source.consumer.read_to_end():
                request_memory().grow(len(record.value or b""))
                return record
    return None
