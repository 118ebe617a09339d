"""The state that a sink stores in the destination database, in the transactions that write its rows.

The columns of ``ottla_connect_offsets (sink, topic, number, next)`` never change, because a sink's user may have no
right to alter it or to create another table. It has three kinds of rows:

* **Positions.** ``sink`` is a JSON list of the connector's name, its setting ``table`` and the topic's id, ``number`` a
  partition, and ``next`` an offset. ``legacy`` converts the rows of earlier releases.
* **The rest of each checkpoint,** as JSON in ``topic``. ``number`` is CHECKPOINT, and ``next`` the partition.
  A write compares that text. So the last record, which changes with each write, is in a second row with LAST_RECORD.
* **Facts about a table.** ``sink`` is a JSON list with the table's name, and ``number`` a negative ``Fact``.

``ottla_connect_pending`` has the changes that wait for a later record. It is created for the first such change.
"""

import base64
import hashlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from itertools import product

import msgspec
from msgspec.structs import replace

from ottla.client.spi.records import filter_records

from ...checkpoints import Checkpoint, CheckpointUpdate
from ...errors import CheckpointConflict
from ..notations import Notation, notation_of
from .destination import Database, KeyChange, TableError, TableName
from .legacy import adopt_offsets
from .records import RecordRun, binary_key_sizes, is_number, named_key, text_of

OFFSETS, PENDING = "ottla_connect_offsets", "ottla_connect_pending"
OFFSETS_COLUMNS = "sink text, topic text, number int, next bigint NOT NULL, PRIMARY KEY (sink, topic, number)"
PENDING_COLUMNS = "destination text, id text, row_key text, reason text, change text, PRIMARY KEY (destination, id)"
PENDING_ROWS_MAX, PENDING_BYTES_MAX = 100_000, 64 << 20
AT_ONCE = 100
CHECKPOINT, LAST_RECORD = -100, -101
_STORE = (
    f"INSERT INTO {OFFSETS} VALUES (?, ?, ?, ?) ON CONFLICT (sink, topic, number) DO UPDATE SET next = excluded.next"
)


class Fact(IntEnum):
    """The kinds of facts that sinks store about a table. Each comment below reads "subject: value"."""

    TABLE_ID = -1  # topic, connector, setting: the id of the table that they have written to
    OFFSETS_ID = -2  # the same: the id that ottla_connect_offsets had. Restoring a dump changes both.
    GENERATION = -3  # source, schema, table: the highest generation
    TRUNCATED_MS = -4  # topic: the timestamp of the record that brought the last truncated generation
    KEY = -5  # topic, and the columns of its keys in their order: a counter, which is highest for the current ones
    PENDING = -6  # nothing: the number of pending changes
    ORIGIN = -7  # source, schema, table, topic: 1 if the topic has had records of this origin
    INFERRED = -8  # column: 1 if the sink has made it numeric only because its first value was a number
    STAGED = -9  # connector, setting: the number of their batches in ottla_connect_staged
    HAS_STAGED = -10  # topic, connector, setting: 1 if they have ever staged a batch
    EVENT_TYPE = -11  # topic, column: the CRC-32 of its type in the schema of the last event of Debezium
    NOTATION = -12  # topic, partition, and a ``Notation`` of Debezium's keys in it: the id of the table
    # Release 0.5.0 has used -13.
    BINARY_KEYS = -14  # topic, size in bytes: 1 if the topic has had a key that is a binary integer of this size
    EVENT_COLUMNS = -15  # topic, the CRC-32 of the columns of some of Debezium's events: the id of the table
    NEWEST_COLUMN = -16  # topic, column: twice its place in the newest of these, plus 1 if it is filled; 0 if dropped
    NEWEST_COLUMNS_MS = -17  # topic: the timestamp of the first event that was seen with them
    EVENT_TABLE = -18  # the schema and table that Debezium's events name: the id of the table


def _listed(*parts: str) -> str:
    return msgspec.json.encode(parts).decode()


def _description(checkpoint: Checkpoint) -> str:
    return str(replace(checkpoint, offset=0, position=None))


@dataclass(slots=True)
class Facts:
    """What sinks remember about one destination table, as integers by ``Fact`` and subject."""

    name: TableName
    known: dict[tuple[int, tuple[str, ...]], int] = field(default_factory=dict)
    changed: set[tuple[int, tuple[str, ...]]] = field(default_factory=set)

    @classmethod
    async def load(cls, database: Database, name: TableName) -> "Facts":
        rows = await database.query(f"SELECT number, topic, next FROM {OFFSETS} WHERE sink = ?", _listed(*name))
        return cls(name, {(kind, tuple(msgspec.json.decode(about))): value for kind, about, value in rows})

    async def store(self, database: Database) -> None:
        for kind, about in sorted(self.changed):
            await database.query(_STORE, _listed(*self.name), _listed(*about), int(kind), self.known[kind, about])
        self.changed.clear()

    def get(self, kind: Fact, *about: str) -> int | None:
        """Return the value of a fact, or None. The comments in ``Fact`` say what ``about`` is for each kind."""
        return self.known.get((kind, about))

    def put(self, kind: Fact, about: Sequence[str], value: int) -> None:
        if self.get(kind, *about) != value:
            self.known[kind, tuple(about)] = value
            self.changed.add((kind, tuple(about)))

    def all(self, kind: Fact) -> dict[tuple[str, ...], int]:
        return {about: value for (each, about), value in self.known.items() if each == kind}

    def inferred(self) -> list[str]:
        """Return the columns whose numeric type the sink has inferred from a value."""
        return [name for (name,), is_inferred in self.all(Fact.INFERRED).items() if is_inferred]

    def key(self, topic: str) -> tuple[str, ...]:
        """Return the key columns that were last noted for a topic's records, or () if there are none."""
        found = [(count, about[1:]) for about, count in self.all(Fact.KEY).items() if about[0] == topic]
        return max(found, default=(0, ()))[1]

    def put_key(self, topic: str, names: Sequence[str]) -> None:
        if self.key(topic) != tuple(names):
            self.put(Fact.KEY, (topic, *names), max(self.all(Fact.KEY).values(), default=0) + 1)


def advance_generations(facts: Facts, runs: Sequence[RecordRun]) -> list[RecordRun]:
    """Record the highest generation of each source table in ``facts``.

    Returns a run for each source table whose new generation replaces the stored rows, as after a TRUNCATE.
    """
    replacing: dict[tuple[str, ...], RecordRun] = {}
    headed = [(run.shape.table, run) for run in runs if run.shape.table is not None]
    for header, run in sorted(headed, key=lambda each: (each[0].generation, each[1].records.timestamps_ms[0])):
        origin = header.source, header.schema, header.table
        known = facts.get(Fact.GENERATION, *origin)
        if known is None or known < header.generation:
            facts.put(Fact.GENERATION, origin, header.generation)
            if header.truncated:
                facts.put(Fact.TRUNCATED_MS, (run.records.topic,), run.records.timestamps_ms[0])
            if header.truncated or known is not None:
                replacing[origin] = run
    return list(replacing.values())


def ambiguous_deletions(facts: Facts, run: RecordRun) -> dict[int, str]:
    """Record whether a topic has binary integers as keys. Returns by index why tombstones may delete another row.

    Such a key may consist of digits: 825373492 has the bytes of "1234". If this topic has written the row 1234, its key
    was unmistakably binary, so the fact is known by then.
    """
    records = run.records
    if run.shape.key:  # the source has written the keys as text or JSON
        return {}
    for size in binary_key_sizes(records):
        facts.put(Fact.BINARY_KEYS, (records.topic, str(size)), 1)
    sizes = [size for size in (4, 8) if facts.get(Fact.BINARY_KEYS, records.topic, str(size))]
    return {
        index: f"the topic has binary integers as keys, so the key {key.decode()!r} may also be the integer "
        f"{int.from_bytes(key)}. Delete the right row in the destination, and skip this record"
        for index, key in enumerate(records.keys if sizes else ())
        if records.values[index] is None and key and len(key) in sizes and key.isascii() and is_number(key.decode())
    }


def unordered_deletion(facts: Facts, runs: Sequence[RecordRun], table_id: int) -> str:
    """Record the notations of Debezium's numeric keys. Returns why a deletion may remove a newer row, or "".

    That is so if an equal key may have been in another partition. Notations of a dropped table's keys do not count.
    """
    deleted: set[tuple[str, ...]] = set()
    for shape, records in (run for run in runs if run.shape.free_numbers):
        found: set[tuple[Notation, bool]] = set()
        for key, value in zip(map(named_key, records.keys), records.values, strict=True):
            found.add((notation_of(text_of(key.get(name, b"")) for name in shape.free_numbers), value is None))
        for notation, is_deletion in found:
            about = records.topic, str(records.partition), *notation
            facts.put(Fact.NOTATION, about, table_id)
            if is_deletion:
                deleted.add(about)
    known = [about for about, value in facts.all(Fact.NOTATION).items() if value == table_id] if deleted else []
    for (topic, partition, digits, padding), other in product(sorted(deleted), known):
        if (topic, digits) == (other[0], other[2]) and partition != other[1] and padding != other[3]:
            return (
                f"the keys of {topic} have several notations, such as 1.0 and 1.00, so a deletion may be older than "
                "the row of an equal key in another partition. Declare the key's scale in the source."
            )
    return ""


def current(facts: Facts, run: RecordRun) -> RecordRun | None:
    """Return ``run`` without the records superseded by a TRUNCATE or a new snapshot, or None if all are."""
    header, records = run.shape.table, run.records
    if header is not None:
        highest = facts.get(Fact.GENERATION, header.source, header.schema, header.table) or 0
        return run if header.generation >= highest else None
    truncated_ms = facts.get(Fact.TRUNCATED_MS, records.topic)
    if truncated_ms is None or min(records.timestamps_ms) > truncated_ms:
        return run
    later = filter_records(records, [time_ms > truncated_ms for time_ms in records.timestamps_ms])
    return RecordRun(run.shape, later) if later.offsets else None


class StoredOffsets:
    """One sink's offsets in ``ottla_connect_offsets``. ``setting`` is the value of the sink's ``table`` setting."""

    def __init__(self, connector: str, setting: str) -> None:
        self.owner = connector, setting

    def _sink(self, topic_id: str) -> str:
        return _listed(*self.owner, topic_id)

    async def load(self, database: Database, topic: str, topic_id: str) -> dict[int, int]:
        """Return the next offset of each partition of a topic. Offsets that an earlier release stored are migrated."""
        select = f"SELECT number, next FROM {OFFSETS} WHERE sink = ? AND topic = ?"
        if found := await database.query(select, self._sink(topic_id), topic):
            return dict(found)
        await adopt_offsets(database, self.owner[1], topic, self._sink(topic_id))
        return dict(await database.query(select, self._sink(topic_id), topic))

    async def checkpoints(self, database: Database, topic: str) -> list[Checkpoint]:
        """Return the checkpoints of a topic. Earlier releases have left one for each id that the topic has had."""
        select = f"SELECT topic FROM {OFFSETS} WHERE sink = ? AND number IN ({CHECKPOINT}, {LAST_RECORD})"
        rows = [Checkpoint.parse(text) for (text,) in await database.query(select, self._about(topic))]
        placed = {replace(each, position=None): each for each in rows if each.position}
        known = {(each.topic_id, each.partition): placed.get(each, each) for each in rows if not each.position}
        prefix = self._sink("")[: -len('""]')]
        found = []
        for sink, number, end in await database.query(
            f"SELECT sink, number, next FROM {OFFSETS} WHERE topic = ?", topic
        ):
            if sink.startswith(prefix):
                bare = Checkpoint(topic, number, end, msgspec.json.decode(sink)[-1], owner=self.owner[0])
                found.append(replace(known.get((bare.topic_id, number), bare), offset=end))
        return found

    def _about(self, topic: str) -> str:
        return _listed(*self.owner, topic, "checkpoint")

    async def forget(self, database: Database, topic: str) -> None:
        """Set the offsets of a topic to 0, because its table was dropped."""
        for topic_id in {each.topic_id for each in await self.checkpoints(database, topic)}:
            rewind = f"UPDATE {OFFSETS} SET next = 0 WHERE sink = ? AND topic = ?"
            await database.query(rewind, self._sink(topic_id), topic)

    async def store(self, database: Database, updates: Sequence[CheckpointUpdate]) -> None:
        """Replace the expected checkpoints by the new ones. Raises CheckpointConflict."""
        for expected, new in sorted(updates, key=lambda update: update.new.key):
            about, text = self._about(new.topic), _description(new)
            values: list[object] = [self._sink(new.topic_id), new.offset, new.topic, new.partition]
            statement = f"INSERT INTO {OFFSETS} (sink, next, topic, number) VALUES (?, ?, ?, ?) ON CONFLICT DO NOTHING"
            if expected is not None:
                statement = (
                    f"UPDATE {OFFSETS} SET sink = ?, next = ? WHERE topic = ? AND number = ? AND sink = ? AND next = ?"
                )
                values += self._sink(expected.topic_id), expected.offset
                if expected.history:
                    statement += f" AND EXISTS (SELECT 1 FROM {OFFSETS} WHERE sink = ? AND topic = ?)"
                    values += about, _description(expected)
            if not await database.query(f"{statement} RETURNING 1", *values):
                raise CheckpointConflict(f"the position of {new.topic}-{new.partition} in {OFFSETS} has changed")
            if expected is None or _description(expected) != text:
                await self._describe(database, new, CHECKPOINT, text)
            if new.position is not None:
                await self._describe(database, new, LAST_RECORD, str(replace(new, offset=0)))

    async def _describe(self, database: Database, new: Checkpoint, number: int, text: str) -> None:
        update = f"UPDATE {OFFSETS} SET topic = ? WHERE sink = ? AND number = ? AND next = ? RETURNING 1"
        if not await database.query(update, text, self._about(new.topic), number, new.partition):
            await database.query(_STORE, self._about(new.topic), text, number, new.partition)

    async def tables(self, database: Database, topic: str) -> list[TableName]:
        """Return the tables to which this sink has written records of a topic, or for which it has staged some."""
        select = f"SELECT DISTINCT sink FROM {OFFSETS} WHERE number IN (?, ?) AND topic = ?"
        rows = await database.query(select, int(Fact.TABLE_ID), int(Fact.HAS_STAGED), _listed(topic, *self.owner))
        return sorted(TableName(*msgspec.json.decode(name)) for (name,) in rows)


class PendingChanges:
    """The changes to one table that cannot be applied until a later record arrives, stored in the destination."""

    def __init__(self, database: Database, facts: Facts) -> None:
        self._database, self._facts = database, facts
        self._destination = str(facts.name)
        self._stored: dict[str, str] = {}

    async def load(self) -> dict[str, KeyChange]:
        if self._facts.get(Fact.PENDING):
            select = f"SELECT id, change FROM {PENDING} WHERE destination = ? ORDER BY id"
            self._stored = dict(await self._database.query(select, self._destination))
        found = (msgspec.msgpack.decode(base64.b64decode(text)) for text in self._stored.values())
        return {identity: KeyChange(**fields | {"lacks": tuple(fields.get("lacks", ()))}) for identity, fields in found}

    async def store(self, changes: Mapping[str, KeyChange]) -> None:
        """Replace the loaded changes with these. Raises TableError if they grow beyond the PENDING limits."""
        rows = {
            hashlib.blake2b(identity.encode(), digest_size=16).hexdigest(): (
                identity,
                change.reason,
                base64.b64encode(msgspec.msgpack.encode((identity, change))).decode(),
            )
            for identity, change in changes.items()
        }
        size = sum(len(row[2]) for row in rows.values())
        if len(rows) > len(self._stored) and (len(rows) > PENDING_ROWS_MAX or size > PENDING_BYTES_MAX):
            raise TableError(
                f"{len(rows)} changes of {self._destination} wait for other rows: {next(iter(rows.values()))[1]}.",
                hint="Write the rows that they need, or drop this constraint in the destination.",
            )
        if rows:
            await self._database.own_table(PENDING, PENDING_COLUMNS)
        stale = [digest for digest, text in self._stored.items() if digest not in rows or rows[digest][2] != text]
        for some in _pieces(stale):
            delete = f"DELETE FROM {PENDING} WHERE destination = ? AND id IN ({', '.join('?' * len(some))})"
            await self._database.query(delete, self._destination, *some)
        for some in _pieces([digest for digest, row in rows.items() if self._stored.get(digest) != row[2]]):
            values = [each for digest in some for each in (self._destination, digest, *rows[digest])]
            marks = ", ".join(["(?, ?, ?, ?, ?)"] * len(some))
            await self._database.query(f"INSERT INTO {PENDING} VALUES {marks}", *values)
        if rows or self._stored:
            self._facts.put(Fact.PENDING, (), len(rows))


async def tables_with_pending(database: Database) -> list[TableName]:
    """Return the tables that have pending changes."""
    rows = await database.query(f"SELECT sink FROM {OFFSETS} WHERE number = ? AND next > 0", int(Fact.PENDING))
    return [TableName(*msgspec.json.decode(name)) for (name,) in rows]


def _pieces(items: list[str]) -> Iterable[list[str]]:
    return (items[begin : begin + AT_ONCE] for begin in range(0, len(items), AT_ONCE))
