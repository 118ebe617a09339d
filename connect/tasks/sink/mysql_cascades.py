"""Holds the topic of a MySQL table whose rows are changed by the cascades of foreign keys.

Before version 9.6, MySQL's binary log lacks these changes, so Debezium has no events for them. An event names neither
the foreign keys nor the server's version. But Debezium writes each statement that defines a table to the topic whose
name is its ``topic.prefix``.
"""

import re
from collections.abc import Iterable
from time import monotonic

import msgspec

from ottla.client import Client, NotAuthorized, TopicNotFound
from ottla.client.spi.schemas import SchemaCache, as_json, learn_schemas

from ...model import Batch, Columns, DestinationError, Record, blaming

REFRESH_S = 2.0
TEXT = re.compile(r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|`[^`]*`|/\*(?!!).*?\*/""", re.DOTALL)
"""Strings, quoted names and comments, whose words are no SQL."""
NAME = re.compile(r"`[^`]+`|[\w$]+")
CASCADE = re.compile(r"\bON\s+(?:DELETE|UPDATE)\s+(?:CASCADE|SET\s+NULL)\b", re.IGNORECASE)
REMEDY = (
    'Set mysql_cascades = "ignore" if MySQL is 9.6 or later, if the destination has the same foreign keys, or if no '
    "row is ever changed by a cascade."
)


class _Source(msgspec.Struct):
    connector: str | None = None
    name: str | None = None
    db: str | None = None
    table: str | None = None


class _TableChange(msgspec.Struct):
    type: str
    id: str


class _Event(msgspec.Struct, rename="camel"):
    """A change of a row or of a schema, with or without the envelope of Kafka Connect's JSON."""

    source: _Source | None = None
    ddl: str | None = None
    table_changes: list[_TableChange] = []
    payload: "_Event | None" = None


def _events(values: Iterable[bytes | None]) -> Iterable[_Event]:
    for value in filter(None, values):
        try:
            event = msgspec.json.decode(value, type=_Event)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:  # the sink refuses it
            continue
        yield event.payload or event


def _table(name: str) -> str:
    """Return ``orders`` for ``"shop"."orders"``."""
    return name.rpartition('"."')[2].strip('"')


class _Definitions:
    """The tables in one topic of schema changes, each with its cascade or an empty string."""

    def __init__(self) -> None:
        self.cascades: dict[str, str] = {}
        self.offset, self.read_s = 0, -REFRESH_S

    def add(self, event: _Event) -> None:
        statement = TEXT.sub(" ", event.ddl or "")
        found = CASCADE.search(statement)
        # The event of a RENAME has only the new name, so the table inherits from all that its statement names.
        words = {it.strip("`") for it in NAME.findall(event.ddl or "")} if "RENAME" in statement.upper() else set()
        inherited = [it for name, it in self.cascades.items() if _table(name) in words] if words else []
        for change in event.table_changes:
            earlier = [*inherited, self.cascades[change.id]] if change.id in self.cascades else inherited
            if found or earlier or change.type == "CREATE":
                kept = "" if change.type == "CREATE" else max(earlier, default="")
                self.cascades[change.id] = " ".join(found[0].upper().split()) if found else kept


class MySqlCascades:
    """Checks the batches of one sink. It reads each topic of schema changes once, and then its new records."""

    def __init__(self, client: Client) -> None:
        self._client, self._registry = client, SchemaCache(client.cluster)
        self._sources: dict[str, _Source] = {}  # by topic
        self._definitions: dict[str, _Definitions] = {}

    async def check(self, batch: Batch) -> None:
        """Raise a DestinationError that blames a topic."""
        for records in batch.columns:
            source = self._sources.get(records.topic) or await self._source_of(records)
            if source is not None and source.name and source.connector in ("mysql", "mariadb"):  # Debezium sets both
                with blaming(records.topic, DestinationError):
                    await self._check(source)

    async def _decoded(self, records: Columns) -> Iterable[_Event]:
        await learn_schemas(self._registry, records)
        return _events(as_json(records, self._registry, "events").values)

    async def _source_of(self, records: Columns) -> _Source | None:
        source = next(filter(None, (event.source for event in await self._decoded(records))), None)
        if source is not None:
            self._sources[records.topic] = source
        return source

    async def _check(self, source: _Source) -> None:
        topic, table = source.name or "", f"{source.db}.{source.table}"
        known, name = self._definitions.setdefault(topic, _Definitions()), f'"{source.db}"."{source.table}"'
        problem = f"Debezium's topic {topic} does not define it"
        if name not in known.cascades or monotonic() > known.read_s + REFRESH_S:
            try:
                await self._read(topic, known)
            except (NotAuthorized, TopicNotFound) as error:
                problem = f"Debezium's topic of schema changes cannot be read: {error.args[0].removesuffix('.')}"
        if (cascade := known.cascades.get(name)) is None:
            reason = f"it is unknown whether {table} has a foreign key that cascades, because {problem}"
        elif cascade:
            reason = f"{table} has a foreign key with {cascade}"
        else:
            return
        raise DestinationError(f"{reason}. Before 9.6, MySQL sends no events for such changes. {REMEDY}")

    async def _read(self, topic: str, known: _Definitions) -> None:
        known.read_s = monotonic()
        # Debezium writes these records to the first partition.
        async with self._client.consumer(topic, partitions=[0], start=known.offset, auto_offset_reset="earliest") as it:
            read = [record async for record in it.read_to_end()]
        if read:
            records = (Record(topic, each.value, partition=0, offset=each.offset) for each in read)
            for event in await self._decoded(Batch(records).columns[0]):
                known.add(event)
            known.offset = read[-1].offset + 1
