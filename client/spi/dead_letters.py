"""SDK internals for Streams and Connect: reading dead letters, and raising the size limit of their topics."""

import logging
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from itertools import groupby

from .. import ConsumerRecord
from ..client import Client
from ..dead_letters import describe_dead_letter, error_headers, retried_offsets, waiting_records
from ..errors import NotAuthorized, OttlaError, TopicNotFound

__all__ = [
    "LARGE_RECORD_BYTES",
    "describe_dead_letter",
    "error_headers",
    "raise_size_limit",
    "records_at",
    "retried_offsets",
    "waiting_records",
]

log = logging.getLogger("ottla.client")

LARGE_RECORD_BYTES = 30 << 20
"""The ``max.message.bytes`` of dead letters and of captured tables. A request has at most 32 MiB by default."""
STRETCH_OFFSETS = 1_000
"""Offsets within one stretch of this size are read in one pass, which costs less than a seek for each."""


async def records_at(
    client: Client, locations: Iterable[tuple[str, int, int]]
) -> AsyncIterator[ConsumerRecord[bytes, bytes]]:
    """Yield the records that are still at these topics, partitions and offsets. Raises OttlaError."""
    for topic, of_topic in groupby(sorted(set(locations)), lambda location: location[0]):
        with suppress(TopicNotFound):
            async with client.consumer(topic) as consumer:
                starts, ends = await consumer.beginning_offsets(), await consumer.end_offsets()
            kept = [(number, at) for _, number, at in of_topic if starts.get(number, 0) <= at < ends.get(number, 0)]
            for (number, _), stretch in groupby(kept, lambda each: (each[0], each[1] // STRETCH_OFFSETS)):
                offsets = {offset for _, offset in stretch}
                async with client.consumer(topic, partitions=[number], start=min(offsets)) as consumer:
                    async for record in consumer.read_to_end({number: max(offsets) + 1}):
                        if record.offset in offsets:
                            yield record


async def raise_size_limit(client: Client, topic: str) -> int | None:
    """Increase ``max.message.bytes`` of a topic to LARGE_RECORD_BYTES, unless the topic sets it.

    Returns the limit now in effect, or None if the user may not describe the topic's configs.
    """
    setting = "max.message.bytes"
    await client.cluster.topic(topic, auto_create=True)
    try:
        config = {entry.name: entry.value for entry in await client.admin.topic_config(topic)}
    except NotAuthorized as error:
        log.warning("cannot raise %s of %s: %s", setting, topic, error)
        await client.cluster.refresh((topic,))
        return None
    limit = int(config[setting] or 0)
    if limit < LARGE_RECORD_BYTES and setting not in (await client.admin.describe_topic(topic)).configs:
        try:
            await client.admin.alter_topic_config(topic, {setting: LARGE_RECORD_BYTES})
        except OttlaError as error:
            if error.retriable:
                raise
            return limit
        limit = LARGE_RECORD_BYTES
    await client.cluster.refresh((topic,))
    return limit
