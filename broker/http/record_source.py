"""Opens the consumer behind a request that reads records, at the position that the request asks for."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any, NamedTuple

from ottla.client.client import Client
from ottla.client.consumer import Consumer
from ottla.client.schemas.readable import Readable
from ottla.protocol.offsets import EARLIEST, LATEST

from .event_ids import EventPosition
from .memory import DecodedBatches
from .read_options import LastRecords, ReadOptions, StartTimestamp

Gap = dict[str, int]
"""The offsets of a partition that were deleted before they were read, as the event ``gap`` shows them."""


class OpenConsumer(NamedTuple):
    """An open consumer, where it begins in the partitions for which that is known, and the gaps before that."""

    consumer: Consumer
    positions: dict[int, EventPosition]
    gaps: list[Gap]


@asynccontextmanager
async def open_consumer(
    client: Client,
    topic: str,
    options: ReadOptions,
    memory: DecodedBatches,
    resumed: Mapping[int, EventPosition] | None = None,
    **reading: Any,
) -> AsyncIterator[OpenConsumer]:
    """Open a consumer at the position in ``options``, or after the records that a reconnecting reader has seen.

    ``resumed`` has that reader's positions by partition.
    """
    start = EARLIEST if resumed else options.start
    group = None if resumed else options.group
    committed = {} if group is None else await _committed(client, group, topic)
    first = EARLIEST if isinstance(start, StartTimestamp | LastRecords | int) else start
    partitions = None if options.partition is None else [options.partition]
    codecs = {} if options.kind == "BINARY" else {"key": Readable(), "value": Readable()}
    reading = {"isolation": options.isolation, "skip_unreadable": options.skip_unreadable, **codecs, **reading}
    async with client.consumer(topic, start=first, partitions=partitions, **reading) as consumer:
        consumer.limit_memory(memory)
        if isinstance(start, StartTimestamp):
            await consumer.seek_to_time(start.timestamp_ms)
        elif isinstance(start, LastRecords):
            await consumer.seek_to_last(start.records)
        elif first == LATEST:  # determined now, so that a reader that reconnects misses no record
            for number, end in (await consumer.end_offsets()).items():
                await consumer.seek(topic, number, end)
        positions = {}
        if start != EARLIEST and not isinstance(start, int):
            found = ((number, consumer.position(number)) for number in consumer.partitions)
            positions = {number: EventPosition(offset) for number, offset in found if offset is not None}
        named = dict.fromkeys(consumer.partitions, start) if isinstance(start, int) else {}
        named |= {number: committed[number] for number in consumer.partitions if number in committed}
        wanted = resumed or {number: EventPosition(offset, waits=True) for number, offset in named.items()}
        gaps = []
        begins = await consumer.beginning_offsets() if wanted else {}
        for number, position in wanted.items():
            positions[number] = position
            if position.offset < begins[number]:
                gaps.append({"partition": number, "from": position.offset, "to": begins[number]})
                positions[number] = EventPosition(begins[number])
        for number, position in positions.items():
            consumer.continue_at(number, position.offset, position.epoch, waits=position.waits)
        yield OpenConsumer(consumer, positions, gaps)


async def _committed(client: Client, group: str, topic: str) -> dict[int, int]:
    """Return the offsets that ``group`` has committed, by partition. Raises RequestFailed."""
    described = await client.admin.describe_group(group)
    return {p.partition: p.committed for p in described.partitions if p.topic == topic and p.committed is not None}
