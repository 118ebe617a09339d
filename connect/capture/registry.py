"""Reads and writes the descriptions of the tables that CDC sources capture. See ``client.captured_tables``."""

import logging
from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Literal

import msgspec
from msgspec.structs import replace

from ottla.client import Client, NotAuthorized, TopicExists
from ottla.client.capture.captured_tables import (
    TABLES_CONFIG,
    TABLES_OWNER,
    TABLES_TOPIC,
    CapturedTable,
    captured_key,
    current_topic_id,
    inherited_ids,
    parse_captured,
)
from ottla.client.spi.connect_topics import connect_access, descriptions_through_node, store_through_node
from ottla.client.spi.owners import claim

log = logging.getLogger("ottla.connect")


class TableRegistry:
    """An in-memory copy of the topic ``connect-tables``, which has the descriptions of all captured tables.

    If the user has no permission on that topic, a node accesses it on the user's behalf. The copy then covers only
    topics that the user may read; a source sets ``claims`` to get those it may write.
    """

    def __init__(self, client: Client, consequence: str = "", *, claims: bool = False) -> None:
        self._client, self._consequence, self._claims = client, consequence, claims
        self._has_asked = self.uses_node = False
        self._wanted: set[str] = set()  # the topics that callers have passed to ``refresh``
        self._topic_id, self._next_offset = "", 0
        self._by_topic: defaultdict[str, dict[tuple[str, str, str], CapturedTable]] = defaultdict(dict)
        self._inherited_ids: dict[str, Collection[str]] = {}  # by a topic's id, those of its ancestors
        # All tables that were ever described, by origin and topic. Only these descriptions have their ``copies``.
        self.described: dict[tuple[str, str, str], dict[str, CapturedTable]] = {}
        self.written_ms: dict[tuple[str, ...], int] = {}  # the timestamp of each description, by topic and origin

    def tables(self, topic: str, topic_id: str) -> list[CapturedTable]:
        """Return the tables that sources write to a topic, in the order in which they were registered for it."""
        ids = {topic_id, *self._inherited_ids.get(topic_id, ())} - {""}
        return [replace(it, topic_id=topic_id) for it in self._by_topic.get(topic, {}).values() if it.topic_id in ids]

    async def current_tables(self, topic: str, topic_id: str) -> list[CapturedTable]:
        """Return the tables of a topic, including those of the topics from which it was restored or promoted.

        These are looked up once, and later calls of ``tables`` include them too.
        """
        tables = self._by_topic.get(topic, {}).values()
        if topic_id not in self._inherited_ids and any(table.topic_id not in ("", topic_id) for table in tables):
            self._inherited_ids[topic_id] = await inherited_ids(self._client.cluster, tables, topic_id)
        return self.tables(topic, topic_id)

    async def refresh(self, topics: Collection[str] = ()) -> None:
        """Read the table descriptions that were written since the last call.

        A sink passes its ``topics``. If one of them is new and the descriptions come from a node, all are read again:
        the node may have left out that topic's descriptions while the user was not allowed to read the topic.
        """
        await self._choose_access()
        if not self._wanted.issuperset(topics):
            self._wanted.update(topics)
            if self.uses_node:
                self._next_offset = 0
                self._by_topic.clear()
        if not self.uses_node:
            with self._directly():
                await self._read()
        if self.uses_node:
            start = self._topic_id, self._next_offset
            async for page in descriptions_through_node(self._client.cluster, *start, as_writer=self._claims):
                self._topic_id, self._next_offset = page.topic_id, page.next_offset
                for description in page.descriptions:
                    self._apply(description.value, description.timestamp_ms)

    async def _choose_access(self) -> None:
        if not self._has_asked:
            access = await connect_access(self._client.cluster)
            self.uses_node = not access.reads_tables or (self._claims and not access.writes_tables)
            self._has_asked = True

    async def _read(self) -> None:
        topic_id = await current_topic_id(self._client.cluster, TABLES_TOPIC)
        if topic_id != self._topic_id:
            self._topic_id, self._next_offset = topic_id, 0
            if topic_id and self._claims:
                await claim(self._client.cluster, await self._client.cluster.topic(TABLES_TOPIC), TABLES_OWNER)
        if topic_id:
            start: int | Literal["earliest"] = self._next_offset or "earliest"
            async with self._client.consumer(TABLES_TOPIC, partitions=[0], start=start) as consumer:
                async for record in consumer.read_to_end():
                    self._next_offset = record.offset + 1
                    self._apply(record.value, record.timestamp_ms)
        elif self._claims:
            with suppress(TopicExists):
                await self._client.admin.create_topic(TABLES_TOPIC, 1, config=TABLES_CONFIG)

    def _apply(self, value: bytes | None, timestamp_ms: int) -> None:
        for table in parse_captured([value]):
            tables = self._by_topic[table.topic]
            if tables.get(table.origin, table).topic_id != table.topic_id:
                del tables[table.origin]  # so that its claim of the recreated topic moves to the end
            tables[table.origin] = replace(table, copies=())
            self.described.setdefault(table.origin, {})[table.topic] = table
            self.written_ms[table.topic, *table.origin] = timestamp_ms

    async def put(self, table: CapturedTable) -> None:
        """Store a table's description, and refresh the registry.

        A description without ``copies`` (the end offsets of snapshots) keeps those stored for the same topic id.
        """
        await self._choose_access()
        before = self.described.get(table.origin, {}).get(table.topic)
        if before is not None and before.topic_id == table.topic_id and not table.copies:
            table = replace(table, copies=before.copies)
        value = msgspec.json.encode(table)
        if not self.uses_node:
            with self._directly():
                async with self._client.producer() as producer:
                    await producer.send(TABLES_TOPIC, value, captured_key(table), partition=0)
        if self.uses_node:
            try:
                await store_through_node(self._client.cluster, table.topic, value)
            except NotAuthorized as error:  # an empty table must not stop the others; a row fails with the cause
                log.warning("%s: %s", self._consequence, error)
        await self.refresh()

    @contextmanager
    def _directly(self) -> Iterator[None]:
        """Wrap direct access to ``connect-tables``: suppress NotAuthorized, and use a node from then on."""
        try:
            yield
        except NotAuthorized:
            self.uses_node = True


async def partition_ends(client: Client, topic: str) -> tuple[int, ...]:
    """Return a topic's high watermarks. Unlike last stable offsets, they include just-committed transactions."""
    await client.cluster.refresh([topic])
    async with client.consumer(topic, start="latest", isolation="read_uncommitted") as consumer:
        return tuple(end for _, end in sorted((await consumer.end_offsets()).items()))
