"""Reads and writes the descriptions of captured tables. See ``client.captured_tables``."""

import logging
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import msgspec
from msgspec.structs import replace

from ottla.client import Client, NotAuthorized, TopicExists
from ottla.client.captured_tables import TABLES_TOPIC, CapturedTable, current_topic_id, inherited_id, parse_captured
from ottla.client.table_headers import KEY, TABLE, header, parse_names, parse_table

log = logging.getLogger("ottla.connect")


class TableRegistry:
    """A copy of ``connect-tables``. If a permission is missing, it logs ``consequence`` and sends no more requests."""

    def __init__(self, client: Client, consequence: str = "") -> None:
        self._client, self._consequence = client, consequence
        self._is_allowed = True
        self._topic_id, self._next_offset = "", 0
        self._by_topic: defaultdict[str, dict[tuple[str, str, str], CapturedTable]] = defaultdict(dict)
        self._inherited_ids: dict[str, str] = {}  # by the id of a topic
        self.origins: set[tuple[str, str, str]] = set()  # of all tables that were ever described
        self.written_ms: dict[tuple[str, ...], int] = {}  # the timestamp of each description, by topic and origin

    def tables(self, topic: str, topic_id: str) -> list[CapturedTable]:
        """Return the tables of a topic, in the order in which they have claimed it."""
        ids = {topic_id, self._inherited_ids.get(topic_id, "")} - {""}
        return [replace(it, topic_id=topic_id) for it in self._by_topic.get(topic, {}).values() if it.topic_id in ids]

    async def current_tables(self, topic: str, topic_id: str) -> list[CapturedTable]:
        """Return ``tables``, which from now on include those of the topic from which it was restored or promoted."""
        tables = self._by_topic.get(topic, {}).values()
        if topic_id not in self._inherited_ids and any(table.topic_id not in ("", topic_id) for table in tables):
            self._inherited_ids[topic_id] = await inherited_id(self._client.cluster, tables, topic_id)
        return self.tables(topic, topic_id)

    async def refresh(self, *, creates: bool = False) -> None:
        """Read the new descriptions. With ``creates``, the topic is created if it is missing."""
        if not self._is_allowed:
            return
        with self._optional():
            topic_id = await current_topic_id(self._client.cluster, TABLES_TOPIC)
            if topic_id != self._topic_id:
                self._topic_id, self._next_offset = topic_id, 0
            if topic_id:
                await self._read()
            elif creates:
                with suppress(TopicExists):
                    await self._client.admin.create_topic(TABLES_TOPIC, 1, config={"cleanup.policy": "compact"})

    async def _read(self) -> None:
        async with self._client.consumer(
            TABLES_TOPIC, partitions=[0], start=self._next_offset or "earliest"
        ) as consumer:
            async for record in consumer.read_to_end():
                self._next_offset = record.offset + 1
                for table in parse_captured([record.value]):
                    tables = self._by_topic[table.topic]
                    if tables.get(table.origin, table).topic_id != table.topic_id:
                        del tables[table.origin]  # a new claim is the last one
                    tables[table.origin] = table
                    self.origins.add(table.origin)
                    self.written_ms[table.topic, *table.origin] = record.timestamp_ms

    async def put(self, table: CapturedTable) -> None:
        """Store a description, and read all that precede it."""
        if self._is_allowed:
            with self._optional():
                async with self._client.producer() as producer:
                    key = msgspec.json.encode([table.topic, *table.origin])
                    await producer.send(TABLES_TOPIC, msgspec.json.encode(table), key, partition=0)
            await self.refresh()

    @contextmanager
    def _optional(self) -> Iterator[None]:
        try:
            yield
        except NotAuthorized as error:
            self._is_allowed = False
            if self._consequence:
                log.warning("%s: %s", self._consequence, error)


async def sampled_tables(client: Client, topic: str) -> list[CapturedTable]:
    """Return the table that a topic's first record names, if any. Sources of 0.2.0 describe theirs only there."""
    with suppress(NotAuthorized, msgspec.MsgspecError, UnicodeError):
        async with client.consumer(topic) as consumer:
            async for record in consumer.read_to_end():
                key = parse_names(header(record.headers, KEY) or b"[]")
                return [CapturedTable(topic, "", parse_table(header(record.headers, TABLE) or b""), key)]
    return []
