"""The topics that an application makes for itself: those for new keys, and the changelogs of its stores."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from ottla.client import Client, ConfigError, OttlaError, TopicExists

from ..graph import Graph
from ..steps.topic_limits import NO_LIMIT_MS

log = logging.getLogger("ottla.streams")

TRIM_S = 30.0
ANY_TIME = {
    "message.timestamp.type": "CreateTime",
    "message.timestamp.after.max.ms": NO_LIMIT_MS,
    "message.timestamp.before.max.ms": NO_LIMIT_MS,
}
PASSAGE = {"cleanup.policy": "delete", "retention.ms": -1, "retention.bytes": -1, **ANY_TIME}
CHANGELOG = {"cleanup.policy": "compact", **ANY_TIME}
"""The settings of new repartition topics and changelogs, whatever the cluster's defaults are."""


async def create_internal_topics(client: Client, graph: Graph) -> Mapping[str, int]:
    """Create the topics that are missing. Returns the number of partitions of each topic that the application reads.

    Raises TopicNotFound for input topics, and ConfigError.

    A passage has as many partitions as the topics whose records it meets, or else as the largest input topic. A
    changelog has as many as the topic that it follows.
    """
    counts: dict[str, int] = {}
    for topic in graph.topics:
        if topic not in graph.passages:
            counts[topic] = len((await client.admin.describe_topic(topic)).partitions)
    most = max(counts.values())
    for topics in graph.units.values():
        wanted = max((counts[topic] for topic in topics if topic not in graph.passages), default=most)
        for topic in topics:
            if topic in graph.passages:
                counts[topic] = wanted
                await _create(client, topic, wanted, PASSAGE)
    for unit, topics in graph.units.items():
        if any(counts[topic] != counts[unit] for topic in topics):
            each = ", ".join(f"{topic} {counts[topic]}" for topic in topics)
            raise ConfigError(
                f"the records of some topics meet in a store, but their numbers of partitions differ: {each}.",
                hint="Give these topics equally many partitions, or add key_by(..., key=str) to bring them together.",
            )
    for changelog, topic in graph.changelogs.items():
        await _create(client, changelog, counts[topic], CHANGELOG)
    return counts


async def _create(client: Client, topic: str, partitions: int, config: Mapping[str, object]) -> None:
    try:
        await client.admin.create_topic(topic, partitions=partitions, config=config)
    except TopicExists:
        present = len((await client.admin.describe_topic(topic)).partitions)
        if present != partitions:
            raise ConfigError(
                f"{topic} has {present} partitions, but the application's input has {partitions} now.",
                hint="Give the store a new name, so that it is built anew.",
            ) from None


Committed = Callable[[], Awaitable[Mapping[Any, int | None]]]
"""Returns the group's committed offsets of this worker's partitions."""


async def trim_forever(client: Client, graph: Graph, committed: Committed) -> None:
    """Delete the records of passages that are handled, as nothing else limits these topics. Runs until cancelled."""
    done: dict[tuple[str, int], int] = {}
    while graph.passages:
        await asyncio.sleep(TRIM_S)
        try:
            for (topic, partition), offset in (await committed()).items():
                if topic in graph.passages and offset is not None and done.get((topic, partition)) != offset:
                    await client.admin.delete_records(topic, {partition: offset})
                    done[topic, partition] = offset
        except OttlaError as error:  # the next round tries again
            log.info("Handled records of %s are not deleted yet: %s", graph.app, error)
