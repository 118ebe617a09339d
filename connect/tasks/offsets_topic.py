"""Finds and reads the topic that stores a connector's source offsets (*positions*) by source partition (*unit*).

A worker group has an offsets topic. The default one, ``connect-offsets``, is shared by the connectors of all teams. So
a connector whose user may not read and write it gets a topic of its own, ``connect-offsets.NAME``, like one with
``offsets.storage.topic`` in Kafka Connect. The first writer to that topic *moves* the positions: it asks a node to read
them from the shared topic, and writes them to the connector's topic, followed by the record MOVED.

Invariants:

* Once the connector's topic exists, no position is written to the shared one for this connector, whoever runs it. A
  user without a permission on the connector's topic is refused.
* The positions in the shared topic apply until the connector's topic has MOVED, and are never read afterwards.
* The shared topic has an entry that says so. If the connector's topic is deleted, that entry stops the connector.
* Positions that cannot be read are an error, and never count as absent.
"""

import asyncio
import logging
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec

from ottla.client import Client, ConfigError, NotAuthorized, OttlaError, Producer, Transaction
from ottla.client.capture.captured_tables import current_topic_id
from ottla.client.spi.connect_topics import connect_access, note_own_offsets, positions_through_node
from ottla.common.connect_topics import OFFSETS_TOPIC, own_offsets_topic

from .encoding import position_of, unit_key

log = logging.getLogger("ottla.connect")

MOVED = b'["",{"moved":true}]'
"""The key of the record that marks the move as complete. It has Kafka Connect's format, with an empty connector name.
"""
PAUSE_S = 0.05
RECORDS_PER_STEP = 2_000
"""Reading yields to the event loop after this many records, since nodes run this code too."""
_SINK_KEY = re.compile(rb'\["[^"]+",\{("partition":\d+,)?"topic":"[\w.-]+"(,"partition":\d+)?\}\]')

Copies = dict[bytes, dict[int, tuple[int, bytes | None]]]
"""By key and partition, the timestamp and the value of the last record.

A key has several partitions if the topic has grown. Once that is known, each position is written to all of them,
so that neither another machine's clock nor the compaction of a tombstone brings back an old one.
"""


async def topic_to_write(client: Client, name: str, topic: str = OFFSETS_TOPIC) -> str:
    """Return the topic to which a connector's positions are written, given the offsets topic of its group."""
    if topic != OFFSETS_TOPIC:
        return topic
    access = await connect_access(client.cluster, name)
    is_shared = access.reads_offsets and access.writes_offsets and not access.has_own_offsets
    return topic if is_shared else own_offsets_topic(name)


def move_key(name: str) -> bytes:
    """Return the key of the entry in the shared topic which says that a connector has moved to its own."""
    return unit_key(name, {"ottla": "moved", "of": ""})


async def note_move(client: Client, name: str) -> None:
    """Have a node write the entry ``move_key``. Each start does, since earlier releases have moved without it."""
    try:
        await note_own_offsets(client.cluster, name)
    except OttlaError as error:
        log.warning("%s would not notice a deletion of %s: %s", name, own_offsets_topic(name), error)


async def check_not_deleted(client: Client, name: str) -> None:
    """Raise ConfigError if a connector has moved to its own offsets topic, and that no longer exists."""
    if not (await connect_access(client.cluster, name)).has_own_offsets:
        with suppress(NotAuthorized):  # the next step names all missing permissions
            if move_key(name) in await positions_through_node(client.cluster, name, waits=False):
                raise deleted_topic(name)


def deleted_topic(name: str) -> ConfigError:
    """Return the error for a connector whose own offsets topic was deleted."""
    topic = own_offsets_topic(name)
    return ConfigError(
        f"{topic} was deleted, with the positions of {name}, so records would be repeated.",
        hint=f"To continue where it was: ottla topic undelete {topic}\n"
        f"To return to its earlier positions in {OFFSETS_TOPIC}, or without any to begin anew: "
        f"ottla topic create {topic} -p 1 -c cleanup.policy=compact",
    )


async def move_positions(
    client: Client, name: str, writer: Producer[bytes, bytes] | Transaction[bytes, bytes]
) -> Copies:
    """Copy a connector's positions from the shared offsets topic to its own, unless done before. Returns them."""
    topic = own_offsets_topic(name)
    copies = await read_copies(client, name, topic)
    if copies.pop(MOVED, None) is not None:
        return copies
    shared = await positions_through_node(client.cluster, name, waits=True)
    shared.pop(move_key(name), None)
    if shared:
        await writer.send_columns(topic, shared.values(), shared.keys(), partition=0)
    await writer.send(topic, b"{}", MOVED, partition=0)
    return {key: {0: (0, value)} for key, value in shared.items()}


async def read_positions(
    client: Client, name: str, topic: str = OFFSETS_TOPIC, *, waits: bool = True
) -> list[tuple[Any, Any]]:
    """Return each unit of a source with its stored position. Unless ``waits`` is False, wait for open transactions.

    ``topic`` is the offsets topic of its group. Raises TopicNotFound if that does not exist.
    """
    if topic == OFFSETS_TOPIC:
        access = await connect_access(client.cluster, name)
        if access.has_own_offsets:
            copies = await read_copies(client, name, own_offsets_topic(name), waits=waits)
            if copies.pop(MOVED, None) is not None:
                return positions_in(newest(copies))
        if not access.reads_offsets:
            return positions_in(await positions_through_node(client.cluster, name, waits=waits))
    return positions_in(newest(await read_copies(client, name, topic, waits=waits)))


async def read_sink_entries(client: Client, name: str, topic: str) -> list[tuple[str, Any, Any]]:
    """Return the connector, unit and value of a sink's entries, and those of the other sinks in the same topic."""
    if await topic_to_write(client, name, topic) != topic:
        return [(name, *each) for each in await read_positions(client, name, topic) if is_sink_entry(*each)]
    copies: Copies = {}

    def add(some: Copies) -> None:
        for key in filter(_SINK_KEY.fullmatch, some):
            copies.setdefault(key, {}).update(some[key])

    await scan_copies(client, "", topic, add)
    entries = [(msgspec.json.decode(key), position_of(value)) for key, value in newest(copies).items()]
    return [(owner, unit, value) for (owner, unit), value in entries if is_sink_entry(unit, value)]


def is_sink_entry(unit: Any, value: Any) -> bool:
    """Whether an entry names the history of a sink's topic, and is no position of a source."""
    is_of_topic = isinstance(unit, dict) and "topic" in unit and isinstance(value, dict)
    return is_of_topic and ({*value} - {"replaced"} == {"topic_id"} or {"topic_id", "history", "owner"} <= {*value})


async def has_positions(client: Client, name: str) -> bool:
    """Return whether a connector of the default worker group has stored source positions."""
    access = await connect_access(client.cluster, name)
    if (
        access.reads_offsets
        and not access.has_own_offsets
        and not await current_topic_id(client.cluster, OFFSETS_TOPIC)
    ):
        return False
    return bool(await read_positions(client, name, waits=False))


async def shared_positions(client: Client, name: str, *, waits: bool) -> dict[bytes, bytes]:
    """Read a connector's encoded positions from the shared topic. A node does this for users who may not read it."""
    return newest(await read_copies(client, name, OFFSETS_TOPIC, waits=waits))


def newest(copies: Copies) -> dict[bytes, bytes]:
    """Return each key with the value that was written last, unless that is a tombstone."""
    values = {key: max(each.values(), key=lambda copy: copy[0])[1] for key, each in copies.items()}
    return {key: value for key, value in values.items() if value is not None}


def positions_in(values: dict[bytes, bytes]) -> list[tuple[Any, Any]]:
    """Decode the non-null entries of an offsets topic into pairs of a unit (a source partition) and its position."""
    found = {key: position_of(value) for key, value in values.items()}
    return [(msgspec.json.decode(key)[1], position) for key, position in found.items() if position is not None]


async def read_copies(client: Client, name: str, topic: str, *, waits: bool = True) -> Copies:
    """Read a connector's entries in an offsets topic: the last timestamp and value, by key and then by partition.

    For the connector's own offsets topic, the result also has the key MOVED, which ``move_positions`` writes last.
    """
    copies: Copies = {}

    def add(some: Copies) -> None:
        for key, found in some.items():
            copies.setdefault(key, {}).update(found)

    await scan_copies(client, name, topic, add, waits=waits)
    return copies


async def scan_copies(
    client: Client, name: str, topic: str, add: Callable[[Copies], None], *, waits: bool = True
) -> None:
    """Pass what ``read_copies`` returns to ``add`` in pieces, the newest last. "" names all connectors."""
    async with client.consumer(topic, isolation="read_uncommitted") as consumer:
        ends = await consumer.end_offsets()
    prefix = b"[" + msgspec.json.encode(name) + b"," if name else b"["
    starts = prefix, *([MOVED] if topic == own_offsets_topic(name) else [])
    copies: Copies = {}
    async with client.consumer(topic) as consumer:
        while waits and any(  # noqa: ASYNC110
            end < ends[number] for number, end in (await consumer.end_offsets()).items()
        ):
            await asyncio.sleep(PAUSE_S)  # another connector's transaction is still open
        count = 0
        async for record in consumer.read_to_end():
            if record.key is not None and record.key.startswith(starts):
                copies.setdefault(record.key, {})[record.partition] = record.timestamp_ms, record.value
            if (count := count + 1) % RECORDS_PER_STEP == 0:
                add(copies)
                copies = {}
                await asyncio.sleep(0)
    add(copies)
