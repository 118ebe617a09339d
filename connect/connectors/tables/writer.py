"""Writes batches into tables, exactly once. The sinks for PostgreSQL and SQLite are this writer with a ``Database``.

A batch is one transaction. It stores the positions, and then writes each table (see ``table_write``).

Several processes may write to one table. They hold a shared lock on it while they only write rows. A transaction that
must do more is rolled back, and repeated with an exclusive lock.
"""

import logging
import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from ottla.client import ConfigError
from ottla.client.capture.captured_tables import CapturedTable

from ...checkpoints import Checkpoint, CheckpointUpdate
from ...model import Bad, Batch, Columns, blaming
from ...typed_sink import BadRecords
from .access import TableAccess
from .destination import Database, TableError, TableName, folded
from .event_tables import EventTables
from .records import RecordError, RecordRun, RecordShape, long_runs_of, runs_of
from .routes import first_topic, input_topics, routes_of
from .sink import PLACEHOLDER, StagedCopy, TableSink
from .staging import STAGED, AwaitedCopy, ReadRecords, StagedBatches, split_at
from .state import OFFSETS, OFFSETS_COLUMNS, PENDING, Fact, PendingChanges, tables_with_pending
from .table_write import NeedsLockError, TableWrite, no_table

log = logging.getLogger("ottla.connect")


class DatabaseWriter(TableAccess):
    """Writes a sink's batches into database tables.

    ``template`` is the sink's ``table`` setting, which may contain placeholders. ``skipped`` counts the skipped records
    by reason.
    """

    def __init__(self, sink: TableSink, template: TableName, *, ignores_case: bool = False) -> None:
        if unknown := re.search(r"\{\w+\}", PLACEHOLDER.sub("", str(template))):
            raise ConfigError(f"table has {unknown[0]}.", hint="The placeholders are {topic}, {schema} and {table}.")
        super().__init__(sink, ignores_case=ignores_case)
        self._template = template
        self.skipped: Counter[str] = Counter()
        self.pending: dict[TableName, int] = {}  # the number of pending changes
        self.staged: dict[TableName, tuple[str, ...]] = {}  # the topics of the copies that are staged
        self._event_tables = EventTables(self._name)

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
            written = {(each.topic, each.partition or 0, each.offset or 0): each for each in reversed([*batch])}
            reasons = {each.coordinates: str(each) for each in (error, *error.others)}  # a transform may split a record
            bad = [Bad(written[coordinates], reason) for coordinates, reason in reasons.items()]
            raise BadRecords(bad) if len(bad) > 1 else bad[0] from error

    async def copy_empty_table(self, captured: CapturedTable) -> None:
        """Create or extend the destination table for an empty source table, unless records were written to it."""
        key = self.sink.key_columns or captured.key
        if not key or not set(key) <= captured.header.columns.keys():
            self.warn(f"the empty table {captured.name} is not created, because it lacks the columns of a key")
            return
        shape = RecordShape(captured.key, captured.header)
        run = RecordRun(shape, Columns(captured.topic, 0, [0], [0], [None], [None], [()]))
        try:
            with blaming(captured.topic, TableError):
                write = TableWrite(self, self._name(run), is_exclusive=True, routes={})
                async with self.database.transaction():
                    await self.database.lock(write.name, is_exclusive=True)
                    await write.define(run, key)
        except RecordError as error:
            self.warn(f"the empty table {captured.name} is not created: {error}")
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
            writes = [TableWrite(self, name, is_exclusive, routes) for name in sorted(tables)]
            try:
                async with self.database.transaction():
                    for write in writes:
                        await self.database.lock(write.name, is_exclusive=is_exclusive)
                    await self.positions.store(self.database, updates)
                    for write in writes:
                        with blaming(first_topic(tables[write.name], routes), TableError):
                            await write.run(tables[write.name])
                break
            except NeedsLockError:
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
        name, done, bad = copy.name, TableWrite(self, copy.name, is_exclusive=True, routes={}), list[Bad]()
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
        done.lines.append(f"publishes the new snapshot of {name}")
        self._report(done)
        self._note_staged(name, None)

    async def _replay(self, runs: list[RecordRun], routes: ReadRecords, done: TableWrite) -> list[Bad]:
        """Write a staged batch's good records, and return the bad ones. ``done`` collects log lines and counts."""
        parts, bad = [runs], list[Bad]()
        while parts:
            part = parts.pop()
            write = TableWrite(self, self._name(runs[0]), is_exclusive=True, routes=routes)  # as records spell it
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
                with blaming(first_topic([run], routes), TableError):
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

    def _report(self, done: TableWrite) -> None:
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
