"""The formats of keys and values in internal topics, as the worker registry records them.

The eight bytes of an int also decode as a float, and any bytes as bytes, so decoding does not reveal each change of a
type. The worker registry has the formats like the meaning of a store, under a name that no store can have. 0.1.0
recorded none.
"""

import asyncio
import contextlib
import logging

import msgspec

from ottla.client import Client, OttlaError, TopicExists

from ..dsl.graph import Topology
from ..registry.entries import STORE, SUFFIX
from ..registry.reader import WorkerRegistry

log = logging.getLogger("ottla.streams")

WRITE_S = 5.0


def _entries(graph: Topology, topic: str) -> list[tuple[str, str, str]]:
    """Return "keys" and "values", each with its name in the worker registry and its format in this release."""
    formats = zip(("keys", "values"), graph.formats.get(topic, ()), strict=False)
    return [(what, f"{what} of {topic}", present) for what, present in formats]


def changed_format(graph: Topology, registry: WorkerRegistry, topic: str) -> str | None:
    """Describe how this release would misread an internal topic, or return None."""
    for what, name, present in _entries(graph, topic):
        known = registry.stores.get(name)
        if known and present and known != present:
            return f"has {what} of type {known}, but this release needs {present}."
    return None


async def record_formats(client: Client, graph: Topology, registry: WorkerRegistry) -> None:
    """Write the formats that the worker registry lacks.

    Errors are only logged, since the tasks do not need the worker registry.
    """
    entries = (entry for topic in graph.formats for entry in _entries(graph, topic))
    updates = {name: present for _, name, present in entries if registry.stores.get(name, "") != present}
    if not updates:
        return
    topic = graph.app + SUFFIX
    try:
        async with asyncio.timeout(WRITE_S):
            with contextlib.suppress(TopicExists):
                await client.admin.create_topic(topic, partitions=1, config={"cleanup.policy": "compact"})
            async with client.producer(linger_ms=0) as producer:
                for name, present in updates.items():
                    await producer.send(topic, msgspec.json.encode(present), key=STORE + name.encode())
    except (OttlaError, TimeoutError) as error:
        log.warning("The roster %s lacks the types of the stores, so a change of them is not noticed: %r", topic, error)
