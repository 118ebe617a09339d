"""Writes batches into tables, exactly once. The sinks for PostgreSQL and SQLite are this writer with a ``Database``.

A batch is one transaction. It stores the positions, and then for each table it

1. reads the table's definition and the facts about it, so that nothing is cached across other programs' changes;
2. empties the table if a record begins a new generation, and skips superseded records;
3. evolves the table's schema with that of the source, if that is allowed;
4. applies the records, together with the changes that are pending from earlier batches.

If a generation begins with a copy of the rows, its batches are staged instead, until it is complete (see ``staging``).

Several processes may write to one table. They hold a shared lock on it while they only write rows. A transaction that
must do more is rolled back, and repeated with an exclusive lock.
"""

import logging
import re
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import groupby
from typing import Literal, NamedTuple, cast

import msgspec

from ottla.client import Client, ConfigError
from ottla.client.captured_tables import CapturedTable
from ottla.client.table_headers import KEY

from ...checkpoints import Checkpoint, CheckpointUpdate, Strategy
from ...connector import Sink
from ...model import Bad, Batch, Columns, DestinationError, Record, blaming
from ...tasks.calls import call
from ...tasks.sink.copy_ends import CopyEnds, awaited_copies
from ...typed_sink import BadRecords
from ..rows import described
from .applying import Applier, ChangeError
from .changes import Decoder, Keying, NeedsColumnsError, NeedsTextError, TableChanges, UnknownOrderError
from .column_types import NUMBERS, parse_type
from .destination import ConflictError, Database, DestinationTable, KeyChange, TableError, TableName, folded
from .event_tables import EventTables
from .records import (
    RawRow,
    RecordError,
    RecordRun,
    RecordShape,
    differ_only_in_types,
    is_envelope,
    key_order,
    listed_key,
    long_runs_of,
    row_at,
    runs_of,
    unwrapped,
)
from .routes import input_topics, routes_of
from .schema import ADD_COLUMNS, TableDefinition, declared_type, definition, inferred_numbers, null_columns
from .staging import STAGED, STAGED_COLUMNS, AwaitedCopy, ReadRecords, StagedBatches, split_at
from .state import (
    OFFSETS,
    OFFSETS_COLUMNS,
    PENDING,
    Fact,
    Facts,
    PendingChanges,
    StoredOffsets,
    advance_generations,
    current,
    tables_with_pending,
)

log = logging.getLogger("ottla.connect")

PLACEHOLDER = re.compile(r"\{(topic|schema|table)\}")
REPORT_S = 60.0
SAMPLES = 200
"""This many records of a run are compared with their keys, to find the order of the key's columns."""


class StagedCopy(NamedTuple):
    """A source table's snapshot that is staged but not yet published, with each topic's id and stored offsets."""

    name: TableName
    awaited: AwaitedCopy
    positions: Mapping[str, tuple[str, Mapping[int, int]]]


class TableSink(Sink):
    """The base of the PostgreSQL and SQLite sinks: their shared settings, and the publishing of staged snapshots."""

    table: str
    create: bool = False
    """Whether a missing table is created."""
    add_columns: bool = False
    """Whether the table follows the source: columns are added, types widened, and NOT NULL is dropped if it blocks."""
    key_columns: list[str] = []  # noqa: RUF012
    """The columns that identify a row, in the order of the record's key. By default the records name them."""
    truncate: Literal["apply", "skip"] = "apply"
    """Whether a TRUNCATE of the source deletes the table's rows."""
    format: Literal["rows", "debezium"] = "rows"
    """Whether values are rows, or change events in Debezium's envelope."""
    decimals: Literal["auto", "precise", "string", "double"] = "auto"
    """Debezium's ``decimal.handling.mode``, for change events that have neither a schema nor Ottla's headers."""

    checkpoint_strategy = Strategy.STORED_CHECKPOINT
    follows_recreated_topics = applies_truncate = writes_rows = True
    known_keys = cast("Mapping[str, tuple[str, ...]]", {})
    """The columns by which the rows of each topic were last identified."""
    check_every_s = 0.5
    copy_ends = cast("CopyEnds | None", None)
    """None without a cluster. Copies are then written directly."""
    _writer: "DatabaseWriter"

    def attach(self, client: Client) -> None:
        self.copy_ends = CopyEnds(client, self.connector_name)

    def destination_identity(self) -> object:
        return self.table

    def waiting_for(self) -> str:
        return awaited_copies(sorted(map(str, list(self._writer.staged)))) if hasattr(self, "_writer") else ""

    async def check_destination(self, dead: Sequence[Bad] = ()) -> None:
        """Publish each staged snapshot that has arrived completely."""
        for name, topics in list(self._writer.staged.items()):
            assert self.copy_ends is not None
            try:
                with blaming(topics[0], TableError):
                    ids = {topic: self.topic_ids.get(topic) or await self.copy_ends.topic_id(topic) for topic in topics}
                    copy = await call(self.staged_copy, name, ids)
                    if copy is not None and await self._is_complete(self.copy_ends, copy):
                        await call(self.publish, copy, dead)
            except TableError:
                self._writer.staged.pop(name, None)
                raise

    @staticmethod
    async def _is_complete(ends: CopyEnds, copy: StagedCopy) -> bool:
        origin, generation, is_copy, topics = copy.awaited
        for topic in topics if is_copy else ():
            topic_id, offsets = copy.positions.get(topic, ("", None))
            if offsets is None:  # another task has just added the topic
                return False
            if topic_id and not await ends.is_copy_complete(topic, topic_id, origin, generation, offsets):
                return False
        return True

    async def staged_copy(self, name: TableName, ids: Mapping[str, str]) -> StagedCopy | None:
        """Return the snapshot that is staged for a table, or None. See ``DatabaseWriter.staged_copy``."""
        raise NotImplementedError

    async def publish(self, copy: StagedCopy, dead: Sequence[Bad]) -> None:
        """Apply a table's staged batches in one transaction. See ``DatabaseWriter.publish``."""
        raise NotImplementedError

    def copies_empty_tables(self) -> bool:
        return self.create

    def describe(self, batch: Batch) -> Iterable[str]:
        return described(batch, self.table)

    def identity_fields(self, record: Record) -> Sequence[str] | None:
        if self.key_columns:
            return self.key_columns
        if record.key is not None and any(name == KEY for name, _ in record.headers):
            return ()
        return self.known_keys.get(record.topic, None if record.key is None else ())


class _NeedsLockError(Exception):
    """The transaction needs the exclusive lock of its tables."""


class DatabaseWriter:
    """Writes a sink's batches into database tables.

    ``template`` is the sink's ``table`` setting, which may contain placeholders. ``skipped`` counts the skipped records
    by reason.
    """

    def __init__(self, sink: TableSink, template: TableName, *, ignores_case: bool = False) -> None:
        if unknown := re.search(r"\{\w+\}", PLACEHOLDER.sub("", str(template))):
            raise ConfigError(f"table has {unknown[0]}.", hint="The placeholders are {topic}, {schema} and {table}.")
        self.sink, self._template, self._ignores_case = sink, template, ignores_case
        self.positions = StoredOffsets(sink.connector_name, sink.table)
        self.skipped: Counter[str] = Counter()
        self.pending: dict[TableName, int] = {}  # the number of pending changes
        self.staged: dict[TableName, tuple[str, ...]] = {}  # the topics of the copies that are staged
        self._event_tables = EventTables(self._name)
        self._reported_s: dict[object, float] = {}

    async def open(self, database: Database) -> None:
        """Create the offsets table, and find the tables with pending changes.

        Raises TableError, for example if the destination table is missing and ``create`` is off.
        """
        self.database = database
        async with database.transaction():
            is_fixed = not PLACEHOLDER.search(str(self._template))
            if is_fixed and not self.sink.create and await database.describe(self._template) is None:
                raise no_table(self._template)
            self.offsets_id = await database.own_table(OFFSETS, OFFSETS_COLUMNS) or 0
            for name in await tables_with_pending(database):
                if any(about[1:] == self.positions.owner for about in (await self.facts(name)).all(Fact.TABLE_ID)):
                    self.pending[name] = 1

    async def facts(self, name: TableName) -> Facts:
        return await Facts.load(self.database, self._canonical(name))

    async def describe(self, name: TableName) -> DestinationTable | None:
        table = await self.database.describe(name)
        if table is not None and table.is_unlogged:
            self.warn(
                f"{name} or a partition of it is UNLOGGED. A crash of PostgreSQL empties it, and the sink does not "
                "write those rows again. Run ALTER TABLE ... SET LOGGED"
            )
        return table

    def _canonical(self, name: TableName) -> TableName:
        return TableName(name.schema, folded(name.table)) if self._ignores_case else name

    def is_replaced(self, facts: Facts, topic: str, table: DestinationTable | None) -> bool:
        """Whether the table to which a topic was written has since been dropped, and perhaps created again."""
        about = topic, *self.positions.owner
        known = facts.get(Fact.TABLE_ID, *about)
        is_restored = table is not None and facts.get(Fact.OFFSETS_ID, *about) != self.offsets_id
        return bool(known) and known != (table and table.id) and not is_restored

    async def load_checkpoints(self, topic: str) -> list[Checkpoint]:
        """Return the checkpoints of a topic. It starts from its beginning if one of its tables was dropped."""
        async with self.database.transaction():
            self.offsets_id = await self.database.own_table(OFFSETS, OFFSETS_COLUMNS) or 0  # a restore changes it
            for name in await self.positions.tables(self.database, topic):
                with blaming(topic, TableError):
                    await self._resume(name, topic)
            await self.positions.load(self.database, topic, self.sink.topic_ids[topic])
            return await self.positions.checkpoints(self.database, topic)

    async def _resume(self, name: TableName, topic: str) -> None:
        """Reset a topic's offsets to 0 if its table was dropped, and remember whether the table has staged batches."""
        facts = await self.facts(name)
        is_staged = facts.get(Fact.STAGED, *self.positions.owner)
        if not is_staged and not self.is_replaced(facts, topic, await self.describe(name)):
            self._note_staged(name, None)  # without the lock, for which the writes of other tasks would wait
            return
        await self.database.lock(name, is_exclusive=True)
        facts = await self.facts(name)
        if self.is_replaced(facts, topic, await self.describe(name)):
            self.warn(f"{name} was dropped, so {topic} is written again from its beginning")
            await self.positions.forget(self.database, topic)
            facts.put(Fact.TABLE_ID, (topic, *self.positions.owner), 0)
            for column in facts.inferred():
                facts.put(Fact.INFERRED, (column,), 0)
            pending = PendingChanges(self.database, facts)
            await pending.load()
            await pending.store({})
            await facts.store(self.database)
        self._note_staged(name, await StagedBatches(self.database, facts, self.positions.owner).awaited())

    def _note_staged(self, name: TableName, awaited: AwaitedCopy | None) -> None:
        if awaited is None or self.sink.copy_ends is None:
            self.staged.pop(self._canonical(name), None)
        else:
            self.staged[self._canonical(name)] = awaited.topics

    async def write(self, batch: Batch) -> None:
        try:
            routes = routes_of(batch)
            tables = await self._by_table(batch, routes)
            await self._commit(tables, batch.checkpoints, routes)
        except RecordError as error:
            record = next(
                written
                for written in batch
                if (written.topic, written.partition or 0, written.offset or 0) == error.coordinates
            )
            raise Bad(record, str(error)) from error

    async def copy_empty_table(self, captured: CapturedTable) -> None:
        """Create or extend the destination table for an empty source table, unless records were written to it."""
        key = self.sink.key_columns or captured.key
        if not key or not set(key) <= captured.header.columns.keys():
            self.warn(f"the empty table {captured.name} gets no copy, because it lacks the columns of a key")
            return
        shape = RecordShape(captured.key, captured.header)
        run = RecordRun(shape, Columns(captured.topic, 0, [0], [0], [None], [None], [()]))
        write = _TableWrite(self, self._name(run), is_exclusive=True, routes={})
        try:
            async with self.database.transaction():
                await self.database.lock(write.name, is_exclusive=True)
                await write.define(run, key)
        except RecordError as error:
            self.warn(f"the empty table {captured.name} gets no copy: {error}")
            return
        for line in write.lines:
            log.info("%s %s", self.sink.connector_name, line)

    async def retry_pending(self) -> None:
        """Retry the changes that a conflict has held back, in case another program has resolved it."""
        for name in list(self.pending):
            await self._commit({name: []}, (), {})

    async def _commit(
        self, tables: Mapping[TableName, list[RecordRun]], updates: Sequence[CheckpointUpdate], routes: ReadRecords
    ) -> None:
        is_exclusive = any(self._canonical(name) in self.pending for name in tables)
        while True:
            writes = [_TableWrite(self, name, is_exclusive, routes) for name in sorted(tables)]
            try:
                async with self.database.transaction():
                    for write in writes:
                        await self.database.lock(write.name, is_exclusive=is_exclusive)
                    await self.positions.store(self.database, updates)
                    for write in writes:
                        with blaming(_first_topic(tables[write.name], routes), TableError):
                            await write.run(tables[write.name])
                break
            except _NeedsLockError:
                is_exclusive = True
        for write in writes:
            self._report(write)
            if write.awaited is not None:
                self._note_staged(write.name, write.awaited)

    async def staged_copy(self, name: TableName, ids: Mapping[str, str]) -> StagedCopy | None:
        """Return the snapshot that is staged for a table, or None. ``ids`` maps its topics' names to their ids."""
        async with self.database.transaction():
            await self.database.lock(name, is_exclusive=False)
            awaited = await StagedBatches(self.database, await self.facts(name), self.positions.owner).awaited()
            positions = {topic: (it, await self.positions.load(self.database, topic, it)) for topic, it in ids.items()}
        self._note_staged(name, awaited)
        return None if awaited is None else StagedCopy(name, awaited, positions)

    async def publish(
        self, copy: StagedCopy, dead: Sequence[Bad], on_batch: Callable[[], object] = lambda: None
    ) -> None:
        """Apply all staged batches of a table in one transaction.

        Raises BadRecords, and changes nothing, if the table refuses records that are not among the ``dead`` letters.
        """
        name, done, bad = copy.name, _TableWrite(self, copy.name, is_exclusive=True, routes={}), list[Bad]()
        async with self.database.transaction():
            await self.database.lock(name, is_exclusive=True)
            staged = StagedBatches(self.database, facts := await self.facts(name), self.positions.owner)
            if await staged.awaited() != copy.awaited:  # another task was first, or has staged a later generation
                return
            for number in range(len(staged)):
                on_batch()
                bad += await self._replay(*await staged.batch(number), done)
            stored = {each.record.coordinates for each in dead}
            if new := {it.record.coordinates: it for it in bad if it.record.coordinates not in stored}:
                raise BadRecords(list(new.values()))
            await staged.clear()
            await facts.store(self.database)
        done.lines.append(f"publishes the new copy of {name}")
        self._report(done)
        self._note_staged(name, None)

    async def _replay(self, runs: list[RecordRun], routes: ReadRecords, done: "_TableWrite") -> list[Bad]:
        """Write a staged batch's good records, and return the bad ones. ``done`` collects log lines and counts."""
        parts, bad = [runs], list[Bad]()
        while parts:
            part = parts.pop()
            write = _TableWrite(self, self._name(runs[0]), is_exclusive=True, routes=routes)  # as records spell it
            try:
                async with self.database.transaction():
                    await write.run(part, may_stage=False)
            except RecordError as error:
                before, record, after = split_at(part, error.coordinates)
                bad += (Bad(read, str(error)) for read in routes.get(error.coordinates, [record]))
                parts += filter(None, (after, before))
            else:
                done.lines += write.lines
                done.skipped.update(write.skipped)
                done.left = write.left
        return bad

    async def _by_table(self, batch: Batch, routes: ReadRecords) -> dict[TableName, list[RecordRun]]:
        """Group a batch's records by their destination tables. Raises RecordError and TableError."""
        tables: dict[TableName, list[RecordRun]] = {}
        reads_source = self.sink.format == "debezium" and set(PLACEHOLDER.findall(self.sink.table)) - {"topic"}

        async def written(records: Columns) -> set[TableName]:
            names = {name for name, runs in tables.items() if any(it.records.topic == records.topic for it in runs)}
            async with self.database.transaction():
                for topic in input_topics(routes, records):
                    for name in await self.positions.tables(self.database, topic):
                        table = await self.database.describe(name)  # which has SQLite's spelling of the name
                        names.add(table.name if table else name)
            return names

        for records in batch.columns:
            for run in runs_of(records) if self.sink.key_columns else long_runs_of(records):
                with blaming(_first_topic([run], routes), TableError):
                    if run.shape.table or not reads_source:
                        tables.setdefault(self._name(run), []).append(run)
                        continue
                    for name, part in await self._event_tables.split(run, partial(written, run.records)):
                        if name is not None:
                            tables.setdefault(name, []).append(part)
                        else:
                            self.sink.skipped_records += len(part.records.offsets)
                            self.warn(f"tombstones of {records.topic} are skipped until an event names its table")
        return tables

    def _name(self, run: RecordRun, source: tuple[str, str] | None = None) -> TableName:
        if header := run.shape.table:
            source = header.schema, header.table
        values = {"topic": run.records.topic} | ({"schema": source[0], "table": source[1]} if source else {})
        try:
            name = TableName(*(PLACEHOLDER.sub(lambda found: values[found[1]], part) for part in self._template))
        except KeyError as error:
            raise TableError(
                f"records of {run.records.topic} have no header ottla.table, which {{{error.args[0]}}} needs.",
                hint="Use {topic} in the setting table.",
            ) from None
        is_reserved = name.schema.startswith("pg_") or name.schema == "information_schema"
        if is_reserved or not name.table or folded(name.table) in (OFFSETS, PENDING, STAGED):
            raise TableError(f"records of {run.records.topic} cannot be written to {name}.", hint="Change table.")
        return name

    def warn(self, text: str, subject: object = None) -> None:
        """Log a warning, but only one a minute about the same subject."""
        now_s = time.monotonic()
        if now_s >= self._reported_s.get(subject or text, now_s):
            self._reported_s[subject or text] = now_s + REPORT_S
            log.warning("%s: %s", self.sink.connector_name or self.sink.table, text)

    def _report(self, done: "_TableWrite") -> None:
        for line in done.lines:
            log.info("%s %s", self.sink.connector_name or "the sink", line)
        for reason, count in (+done.skipped).items():
            self.skipped[reason] += count
            self.sink.skipped_records += count
            total = self.skipped[reason]
            self.warn(f"skipped {count} {reason} records for {done.name}, {total} in all", (done.name, reason))
        name = self._canonical(done.name)
        if done.awaited is not None:  # it has not looked at the pending changes
            return
        if done.left:
            self.pending[name] = len(done.left)
            reason = next(iter(done.left.values())).reason
            self.warn(f"{len(done.left)} changes of {done.name} wait in {PENDING}: {reason}", (name, PENDING))
        elif self.pending.pop(name, 0):
            log.info("%s has applied all pending changes of %s", self.sink.connector_name or "the sink", done.name)


def _first_topic(runs: Sequence[RecordRun], routes: ReadRecords) -> str:
    if not runs:
        return ""
    records = runs[0].records
    return input_topics(routes, records.part(slice(1)))[0] if routes else records.topic


def no_table(name: TableName) -> TableError:
    """Return the error for a table that does not exist."""
    hint = "Create it, or set create = true."
    return TableError(f"there is no table {name.table if name.schema == 'public' else name}.", hint=hint)


class _TableWrite:
    """The work of one transaction on one table."""

    def __init__(self, writer: DatabaseWriter, name: TableName, is_exclusive: bool, routes: ReadRecords) -> None:
        self._writer, self._database, self._sink = writer, writer.database, writer.sink
        self._is_exclusive, self._routes = is_exclusive, routes
        self._is_new = False  # whether a generation begins
        self.name = name
        self.lines: list[str] = []
        self.skipped: Counter[str] = Counter()
        self.left: dict[str, KeyChange] = {}
        self.awaited: AwaitedCopy | None = None  # if the records were staged

    def _exclusively(self, line: str = "") -> None:
        """Raise _NeedsLockError unless the table is locked exclusively. The transaction is then retried with that lock.

        ``line`` is logged after the commit.
        """
        if not self._is_exclusive:
            raise _NeedsLockError
        if line:
            self.lines.append(line)

    def _topics(self, *runs: RecordRun) -> set[str]:
        """Return the topics from which the records were read, before any transform renamed them."""
        return {topic for run in runs for topic in input_topics(self._routes, run.records)}

    async def run(self, runs: list[RecordRun], *, may_stage: bool = True) -> None:
        """Write or stage this table's records, and retry its pending changes, in the caller's transaction."""
        self._facts = facts = await self._writer.facts(self.name)
        table = await self._writer.describe(self.name)
        given, runs = runs, self._rows(runs, table)
        table = await self._table(runs, table)
        if may_stage and runs and table is not None and await self._stage(given, table):
            return
        if table is None:
            advance_generations(facts, runs)
            await self._store_facts()
            return
        self._schema = TableDefinition(
            self._database, table, may_alter=self._sink.add_columns, altering=self._exclusively
        )
        pending = PendingChanges(self._database, facts)
        if facts.get(Fact.PENDING):
            self._exclusively()
        self.left = await pending.load()
        runs = await self._current(runs)
        for _, same_key in groupby(runs, lambda run: run.shape.key):
            await self._write([self._with_known_key(run) for run in same_key])
        if self.left and not runs:
            await self._apply(TableChanges(self.left))
        if self.left:
            self._exclusively()
        await pending.store(self.left)
        await self._store_facts()

    async def _stage(self, runs: list[RecordRun], table: DestinationTable) -> bool:
        """Stage the records if they belong to or follow a snapshot that replaces the table's rows. True if staged."""
        facts, owner = self._facts, self._writer.positions.owner
        staged = StagedBatches(self._database, facts, owner)
        if (awaited := await staged.awaited() or await self._new_copy(runs, table)) is None:
            return False
        self._exclusively()
        own = [(run.shape.table, run) for run in runs if run.shape.table and run.shape.origin == awaited.origin]
        newest = max((header for header, _ in own), key=lambda header: header.generation, default=None)
        if newest is not None and newest.generation > awaited.generation:
            awaited = AwaitedCopy.of(newest)._replace(topics=awaited.topics)
        earlier = {about[3] for about in facts.all(Fact.ORIGIN) if about[:3] == awaited.origin}
        topics = {*awaited.topics, *self._topics(*(run for _, run in own)), *(earlier & self._sink.topic_ids.keys())}
        self.awaited = awaited._replace(topics=tuple(sorted(topics)))
        await staged.append(runs, self._routes, self.awaited)
        for topic in self._topics(*runs):  # so that the next task of the topic finds this table
            facts.put(Fact.HAS_STAGED, (topic, *owner), 1)
        await self._store_facts()
        return True

    async def _new_copy(self, runs: list[RecordRun], table: DestinationTable) -> AwaitedCopy | None:
        """Prepare to stage a new snapshot of the source table, if ``runs`` begin one that replaces existing rows.

        Returns the snapshot whose end to wait for, or None if the records are to be written directly.
        """
        if self._sink.copy_ends is None or self._sink.truncate == "skip":
            return None
        replacing = advance_generations(Facts(self.name, dict(self._facts.known)), runs)
        header = next((run.shape.table for run in replacing if run.shape.table and run.shape.table.is_copy), None)
        if header is None or await self._database.is_empty(table):
            return None
        self._exclusively()
        try:
            async with self._database.transaction():
                await self._database.own_table(STAGED, STAGED_COLUMNS)
        except TableError as error:
            self._writer.warn(f"readers of {self.name} miss rows until its new copy is complete, because {error}")
            return None
        self.lines.append(f"stages a new copy of {self.name}. Readers see the old rows until it is complete")
        return AwaitedCopy.of(header)

    async def define(self, run: RecordRun, key: Sequence[str]) -> None:
        """Create or extend a table that has had no records yet, with the columns that a run declares."""
        facts, table = await self._writer.facts(self.name), await self._writer.describe(self.name)
        if any(facts.all(Fact.TABLE_ID).values()):
            return
        if table is None:
            self._exclusively(f"creates the table {self.name}")
            types = {column: declared_type(self._database, run, column) for column in run.shape.types}
            await self._database.create(self.name, types, key)
            facts.put_key(run.records.topic, run.shape.key)
            await facts.store(self._database)
        elif self._sink.add_columns and facts.key(run.records.topic) == run.shape.key:
            await TableDefinition(self._database, table, may_alter=True, altering=self._exclusively).follow_types(run)

    async def _store_facts(self) -> None:
        if self._facts.changed:
            self._exclusively()
            await self._facts.store(self._database)

    def _with_known_key(self, run: RecordRun) -> RecordRun:
        """Give transformed tombstones the key columns of the topic's earlier rows.

        If a transform renames a key column, a tombstone still has the old name: it has no value that shows the rename.
        """
        shape, table = run.shape, self._schema.table
        if shape.table is None or not run.has_only_keys or all(map(table.column, shape.key)):
            return run
        known = self._facts.key(run.records.topic)
        if len(known) != len(shape.key) or not (self._routes or shape.types):
            return run
        pairs = () if shape.is_truncate else zip(shape.key, known, strict=True)
        types = {new: shape.types[old] for old, new in pairs if old in shape.types}
        return RecordRun(
            shape._replace(key=known, table=msgspec.structs.replace(shape.table, columns=types)), run.records
        )

    def _rows(self, runs: list[RecordRun], table: DestinationTable | None) -> list[RecordRun]:
        """Unwrap change events if ``format`` is "debezium". Else refuse them, unless the table has envelope columns."""
        if self._sink.format == "debezium":
            types = {name: column.type for name, column in table.columns.items()} if table else {}
            decimals = None if self._sink.decimals == "auto" else self._sink.decimals
            rows: list[RecordRun] = []
            for run in runs:
                with blaming(_first_topic([run], self._routes), DestinationError):
                    rows += unwrapped(run, types, self._database.dialect, decimals)
            return rows
        if table is None or not any(all(map(table.column, each)) for each in (("op", "source"), ("schema", "payload"))):
            for run in filter(is_envelope, runs):
                hint = 'Set format = "debezium".'
                raise TableError(f"the records of {run.records.topic} are change events of Debezium.", hint=hint)
        return runs

    async def _table(self, runs: Sequence[RecordRun], table: DestinationTable | None) -> DestinationTable | None:
        """Return the destination table, created if needed. None if it is missing and no record shows its columns."""
        for topic in self._topics(*runs):
            if self._writer.is_replaced(self._facts, topic, table):
                hint = f"The sink restarts, and writes {topic} again from its beginning."
                raise TableError(f"{self.name} was dropped after the sink had written to it.", hint=hint)
        if table is None and runs:
            if not self._sink.create:
                raise no_table(self.name)
            new_table = definition(self._database, self.name, runs, self._sink.key_columns)
            if new_table is not None:
                self._exclusively(f"creates the table {self.name}")
                types, key = new_table
                await self._database.create(self.name, self._with_null_columns(types, runs), key)
                table = await self._database.describe(self.name)
                assert table is not None
                self._note_inferred(table, runs[-1], table.columns)
        if table is not None and table.name != self.name and PLACEHOLDER.search(self._sink.table):
            raise TableError(f"SQLite takes {self.name} for the table {table.name}.", hint="Use a sink for each.")
        return table

    def _note_inferred(self, table: DestinationTable, run: RecordRun, created: Iterable[str]) -> None:
        for name in inferred_numbers(self._database, table, run, created):
            self._facts.put(Fact.INFERRED, (name,), 1)

    def _with_null_columns(self, types: dict[str, str], runs: Sequence[RecordRun]) -> dict[str, str]:
        """Return ``types`` plus the first row's null fields. With ``add_columns``, those get their columns later."""
        later = {} if self._sink.add_columns else null_columns(self._database, runs, types)
        if later.keys() <= types.keys():
            return types
        for_text = self._database.inferred_type(b'""', is_key=False)
        if for_text and (unknown := [name for name, kind in later.items() if kind is None and name not in types]):
            self._writer.warn(
                f"the first rows of {self.name} have only nulls in {', '.join(unknown)}, so the type is {for_text}, "
                "and numbers will sort as text. Change the type, or drop the column and set add_columns = true"
            )
        return {name: for_text if kind is None else kind for name, kind in later.items()} | types

    async def _current(self, runs: list[RecordRun]) -> list[RecordRun]:
        """Apply any new table generation (a TRUNCATE or new snapshot), and return the records it does not supersede."""
        facts, table = self._facts, self._schema.table
        earlier = {about[0] for about in facts.all(Fact.TABLE_ID)}
        for topic in self._topics(*runs):
            facts.put(Fact.TABLE_ID, (topic, *self._writer.positions.owner), table.id)
            facts.put(Fact.OFFSETS_ID, (topic, *self._writer.positions.owner), self._writer.offsets_id)
        for run in runs:
            for topic in self._topics(run) if run.shape.table else ():
                facts.put(Fact.ORIGIN, (*run.shape.origin, topic), 1)
        for run in advance_generations(facts, runs):
            await self._truncate(run, earlier)
        kept: list[RecordRun] = []
        for run in runs:
            if run.shape.is_truncate and run.shape.table is None:
                raise RecordError(run.records, 0, "it announces a TRUNCATE, and has no header ottla.table")
            rest = run if self._sink.truncate == "skip" else current(facts, run)
            if not run.shape.is_truncate:
                self.skipped["superseded"] += len(run.records.offsets) - (len(rest.records.offsets) if rest else 0)
            if rest is not None:
                kept.append(rest)
        return kept

    async def _truncate(self, run: RecordRun, earlier: set[str]) -> None:
        """Empty the table for a TRUNCATE or a new snapshot, unless it has rows from elsewhere. Raises TableError.

        ``earlier`` has the topics that previous batches have written to this table.
        """
        topic, table = run.records.topic, self._schema.table
        self._exclusively()
        self._is_new = True
        if self._sink.truncate == "skip":
            self._writer.warn(f"the source of {topic} was truncated, and {self.name} keeps its rows", run.records[:2])
            return
        if not self.left and await self._database.is_empty(table):
            return
        topics = earlier | await self._writer.positions.released_topics(self._database)
        own = {about[3] for about in self._facts.all(Fact.ORIGIN) if about[:3] == run.shape.origin}
        if topics and not topics & own:  # all rows are those of other origins
            return
        known = self._facts.all(Fact.GENERATION)
        if topics - own or len(known) > 1:
            others = sorted(topics) if topics - own else sorted("/".join(origin) for origin in known)
            raise TableError(
                f"the source of {topic} was truncated, but {self.name} has rows of {' and '.join(others)}.",
                hint='Set truncate = "skip", or give each of them its own table.',
            )
        self.lines.append(f"empties {self.name}, because {topic} begins a new generation")
        self.left = {}
        try:
            async with self._database.transaction():
                await self._database.delete_all(table)
        except ConflictError:  # other tables still refer to some rows
            names = [name for name in table.columns if name in (table.primary_key or run.shape.key)]
            decoder = self._decoder(RecordRun(RecordShape(), run.records), Keying(tuple(names), tuple(names)))
            self.left = dict(map(decoder.deletion, await self._database.keys(table, names)))
            for change in self.left.values():
                change.is_restricted = True

    async def _write(self, runs: list[RecordRun]) -> None:
        """Adapt the table's schema to these runs, and apply their rows. All runs must have the same key columns."""
        followed = None
        for run in runs:
            if followed != (run.shape.table, run.records.topic):
                followed = run.shape.table, run.records.topic
                await self._schema.follow(run, self._facts, follows_key=not self._sink.key_columns, is_new=self._is_new)
        runs = [run for run in runs if not run.shape.is_truncate]
        keyings = {topic: self._keying(topic, runs) for topic in {run.records.topic for run in runs}}
        if runs:  # a bulk load needs equal schemas, so the first stands for all
            await self._schema.follow_event_types(runs[0], self._facts)
        if self._facts.changed:  # before rows are written, since a rollback does not return the values of sequences
            self._exclusively()
        if runs and await self._copy(runs, keyings):
            return
        knows_order = all(keying.order for keying in keyings.values())
        is_empty = not knows_order and await self._database.is_empty(self._schema.table)
        changes = TableChanges(self.left)
        for run in runs:
            await self._schema.follow_event_types(run, self._facts)  # the previous run may have added the column
            await self._decode(run, keyings[run.records.topic], changes, is_empty)
        if self._facts.changed:
            self._exclusively()
        await self._apply(changes, has_spellings=any(run.shape.table is None for run in runs))

    def _keying(self, topic: str, runs: Sequence[RecordRun]) -> Keying:
        """Return how the records of a topic identify their rows. Raises TableError."""
        table, given, order = self._schema.table, tuple(self._sink.key_columns), runs[0].shape.key
        names = given or order or table.primary_key
        if not names:
            raise TableError(f"{self.name} has no primary key.", hint="Add one, or set key_columns.")
        if missing := [name for name in names if table.column(name) is None]:
            hint = "Add it, or set key_columns to the columns that identify a row."
            raise TableError(f"{self.name} has no column {', '.join(missing)}, which is part of the key.", hint=hint)
        self._sink.known_keys = {**self._sink.known_keys, topic: names}
        if order or given or len(names) == 1:
            return Keying(names, order or names)
        return self._learned_keying(topic, names, runs)

    def _learned_keying(self, topic: str, names: tuple[str, ...], runs: Sequence[RecordRun]) -> Keying:
        """Determine the column order of a composite key if neither the headers nor the settings state it.

        A previously stored order is reused. Otherwise it is inferred by comparing record keys with their values.
        """
        table = self._schema.table
        stored = self._facts.key(topic)
        if sorted(map(folded, stored)) == sorted(map(folded, names)):
            return Keying(stored, stored)
        kinds = {name: parse_type(self._database.key_type(table.columns[name])) for name in names}
        numbers = {name for name, kind in kinds.items() if kind and kind.name in NUMBERS and not kind.is_array}
        samples = _samples([run for run in runs if run.records.topic == topic], len(names))
        learned = key_order(names, samples, numbers)
        if learned:
            self._facts.put_key(topic, learned)
        return Keying(names, tuple(learned or ()))

    def _decoder(self, run: RecordRun, keying: Keying) -> Decoder:
        decoder = Decoder(self._database, self._schema.table, run.shape, keying, self._writer.warn)
        decoder.adds_columns = self._sink.add_columns
        decoder.inferred = inferred_numbers(self._database, self._schema.table, run, self._facts.inferred())
        decoder.warn_of_numbers_as_text()
        return decoder

    async def _copy(self, runs: Sequence[RecordRun], keyings: Mapping[str, Keying]) -> bool:
        """Try to bulk-load the records with ``Database.copy``. Returns False if they need ordinary statements."""
        keying, table = keyings[runs[0].records.topic], self._schema.table
        is_uniform = len(keyings) == 1 and differ_only_in_types([run.shape for run in runs])
        if self.left or not is_uniform or set(keying.names) != set(table.primary_key):
            return False
        decoder = self._decoder(runs[0], keying)
        try:
            runs = [decoder.with_key_fields(run) for run in runs]
            return await self._database.copy(table, runs, lambda keys: [decoder.tombstone(key)[1] for key in keys])
        except (ValueError, msgspec.MsgspecError, UnknownOrderError):  # which the general path explains
            return False

    async def _decode(self, run: RecordRun, keying: Keying, changes: TableChanges, is_empty: bool) -> None:
        while True:
            try:
                return changes.add(run, self._decoder(run, keying), is_empty=is_empty)
            except NeedsColumnsError as error:
                run = RecordRun(run.shape, run.records.part(slice(error.index, None)))
                if isinstance(error, NeedsTextError):
                    await self._schema.widen_to_text(error.values, self._writer.warn)
                    for name in error.values:  # if the user makes it numeric again, that stays
                        self._facts.put(Fact.INFERRED, (name,), 0)
                else:
                    await self._schema.add_fields(run, error.values)
                    self._note_inferred(self._schema.table, run, error.values)
            except UnknownOrderError:
                raise TableError(
                    f"a key of {run.records.topic} lists {', '.join(keying.names)} in an order that is not known.",
                    hint="Set key_columns to these columns in the order of the key. That of postgres-source is the "
                    "order of the columns in the source's table.",
                ) from None

    async def _apply(self, changes: TableChanges, *, has_spellings: bool = False) -> None:
        while True:
            applier = Applier(self._database, self._schema.table, has_spellings=has_spellings)
            try:
                async with self._database.transaction():
                    self.left = await applier.apply(changes.by_row)
                break
            except ChangeError as failed:
                await self._explain(failed, changes)
        for identity in applier.absent:
            change = changes.by_row[identity]
            if change.is_obsolete:
                self.skipped["obsolete"] += 1
            else:
                reason = f"it lacks {', '.join(change.lacks)}, and {self.name} has no row to update"
                if identity in changes.origins:
                    raise RecordError(*changes.origins[identity], reason)
                change.reason, self.left[identity] = reason, change

    async def _explain(self, failed: ChangeError, changes: TableChanges) -> None:
        """Handle a refused change: drop the NOT NULL that caused it, or raise RecordError or TableError."""
        change, error = changes.by_row[failed.identity], failed.error
        if change.is_typed and error.null_in in self._schema.table.columns:
            return await self._schema.allow_null(error.null_in)
        if error.is_type and change.is_mistyped:
            hint = "Give the columns the types of the source" + ("." if self._sink.add_columns else f", {ADD_COLUMNS}")
            raise TableError(f"{self.name} cannot store a row of the source: {error}.", hint=hint) from error
        if failed.identity not in changes.origins:
            hint = f"Change the table. Or delete the row {failed.identity} from {PENDING}, which loses that change."
            raise TableError(f"{self.name} refuses a pending change: {error}.", hint=hint) from error
        shown = self.name if PLACEHOLDER.search(self._sink.table) else self._sink.table
        raise RecordError(*changes.origins[failed.identity], f"{shown} cannot have it: {error}") from error


def _samples(runs: Sequence[RecordRun], count: int) -> Iterator[tuple[list[str], RawRow]]:
    for _, records in runs:
        for index, key in enumerate(records.keys[:SAMPLES]):
            if parts := listed_key(key, count):
                yield parts, {} if records.values[index] is None else row_at(records, index)
