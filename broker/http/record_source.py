"""Opens the consumer behind a request that reads records, at the position that the request asks for."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

from ottla.client.client import Client
from ottla.client.consumer import Consumer
from ottla.client.schemas.readable import Readable
from ottla.protocol.records import EARLIEST, LATEST

from .memory import DecodedBatches
from .read_options import Last, Moment, ReadOptions


@asynccontextmanager
async def open_consumer(
    client: Client,
    topic: str,
    options: ReadOptions,
    memory: DecodedBatches,
    resumed: Mapping[int, int] | None = None,
    **reading: Any,
) -> AsyncIterator[Consumer]:
    """Open a consumer at the position in ``options``, or after the records that a reconnecting reader has seen.

    ``resumed`` has that reader's next offsets by partition.
    """
    start = EARLIEST if resumed else options.start
    group = None if resumed else options.group
    committed = {} if group is None else await _committed(client, group, topic)
    first = EARLIEST if isinstance(start, Moment | Last | int) else start
    partitions = None if options.partition is None else [options.partition]
    codecs = {} if options.kind == "BINARY" else {"key": Readable(), "value": Readable()}
    reading = {"isolation": options.isolation, "skip_unreadable": options.skip_unreadable, **codecs, **reading}
    async with client.consumer(topic, start=first, partitions=partitions, **reading) as consumer:
        consumer.limit_memory(memory)
        if isinstance(start, Moment):
            await consumer.seek_to_time(start.timestamp_ms)
        elif isinstance(start, Last):
            await consumer.seek_to_last(start.records)
        elif isinstance(start, int):
            await begin_at(consumer, topic, dict.fromkeys(consumer.partitions, start))
        elif first == LATEST:  # determined now, so that a reader that reconnects misses no record
            for number, end in (await consumer.end_offsets()).items():
                await consumer.seek(topic, number, end)
        for number in consumer.partitions:
            if number in committed:
                await consumer.seek(topic, number, committed[number])
        yield consumer


async def _committed(client: Client, group: str, topic: str) -> dict[int, int]:
    """Return the offsets that ``group`` has committed, by partition. Raises RequestFailed."""
    described = await client.admin.describe_group(group)
    return {p.partition: p.committed for p in described.partitions if p.topic == topic and p.committed is not None}


async def begin_at(consumer: Consumer, topic: str, positions: Mapping[int, int]) -> list[dict[str, int]]:
    """Seek to the reader's next offsets. Returns the gaps, where a log now starts at a later offset."""
    begins = await consumer.beginning_offsets()
    gaps = []
    for number, position in positions.items():
        begin = begins[number]
        if position < begin:
            gaps.append({"partition": number, "from": position, "to": begin})
        await consumer.seek(topic, number, max(position, begin))
    return gaps
