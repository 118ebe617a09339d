"""The work of one transaction on one table. It

1. reads the table's definition and the facts about it, so that nothing is cached across other programs' changes;
2. empties the table if a record begins a new generation, and skips superseded records;
3. evolves the table's schema with that of the source, if that is allowed;
4. applies the records, together with the changes that are pending from earlier batches.

If a generation begins with a copy of the rows, its batches are staged instead, until it is complete (see ``staging``).
"""

from collections import Counter
from collections.abc import Sequence
from itertools import groupby

import msgspec

from ottla.client.capture.change_events import source_table

from ...model import DestinationError, blaming
from .access import TableAccess
from .column_types import affinity
from .destination import DestinationTable, KeyChange, TableError, TableName
from .event_migrations import unsent_values
from .legacy import unadopted_topics
from .records import RecordError, RecordRun, is_envelope, unwrapped
from .routes import first_topic, input_topics
from .row_writer import RowWriter
from .schema import NEW_SNAPSHOT, TableDefinition, declared_type, definition, note_inferred, null_columns
from .sink import PLACEHOLDER
from .staging import STAGED, STAGED_COLUMNS, AwaitedCopy, ReadRecords, StagedBatches
from .state import (
    Fact,
    Facts,
    PendingChanges,
    advance_generations,
    ambiguous_deletions,
    current,
    unordered_deletion,
)


class NeedsLockError(Exception):
    """The transaction needs the exclusive lock of its tables."""


def no_table(name: TableName) -> TableError:
    """Return the error for a table that does not exist."""
    hint = "Create it, or set create = true."
    return TableError(f"there is no table {name.table if name.schema == 'public' else name}.", hint=hint)


class TableWrite:
    """Writes a table. The caller logs ``lines``, ``skipped`` and the pending changes in ``left`` after the commit."""

    def __init__(self, access: TableAccess, name: TableName, is_exclusive: bool, routes: ReadRecords) -> None:
        self._access, self._database, self._sink = access, access.database, access.sink
        self._is_exclusive, self._routes = is_exclusive, routes
        self._is_new = False  # whether a generation begins
        self.name = name
        self.lines: list[str] = []
        self.skipped: Counter[str] = Counter()
        self.left: dict[str, KeyChange] = {}
        self.awaited: AwaitedCopy | None = None  # if the records were staged

    def _exclusively(self, line: str = "") -> None:
        """Raise NeedsLockError unless the table is locked exclusively. The transaction is then retried with that lock.

        ``line`` is logged after the commit.
        """
        if not self._is_exclusive:
            raise NeedsLockError
        if line:
            self.lines.append(line)

    def _topics(self, *runs: RecordRun) -> set[str]:
        """Return the topics from which the records were read, before any transform renamed them."""
        return {topic for run in runs for topic in input_topics(self._routes, run.records)}

    async def run(self, runs: list[RecordRun], *, may_stage: bool = True) -> None:
        """Write or stage this table's records, and retry its pending changes, in the caller's transaction."""
        self._facts = facts = await self._access.facts(self.name)
        existing = await self._access.describe(self.name)
        given, runs = runs, self._rows(runs, existing)
        table = await self._table(runs, existing)
        if may_stage and runs and table is not None and await self._stage(given, table):
            return
        if table is None:
            advance_generations(facts, runs)
            await self._store_facts()
            return
        self._schema = TableDefinition(
            self._access, table, may_alter=self._sink.add_columns, altering=self._exclusively
        )
        pending = PendingChanges(self._database, facts)
        if facts.get(Fact.PENDING):
            self._exclusively()
        self._row_writer = rows = RowWriter(self._access, self.name, self._schema, facts, self._exclusively)
        rows.left = await pending.load()
        self._check_sources(given, table)
        runs = await self._current(runs)
        self._check_deletions(runs, table)
        was_added = existing.column if existing else lambda _: None
        if found := unsent_values(facts, runs, table.id, self._sink.migrated_columns, was_added):
            raise TableError(found[0], hint=found[1])
        for _, same_key in groupby(runs, lambda run: run.shape.key):
            await rows.write([self._with_known_key(run) for run in same_key], is_new=self._is_new)
        if not runs:
            await rows.retry_pending()
        self.left, self.skipped["obsolete"] = rows.left, rows.obsolete
        if self.left:
            self._exclusively()
        await pending.store(self.left)
        await self._store_facts()

    def _check_sources(self, runs: Sequence[RecordRun], table: DestinationTable) -> None:
        """Raise TableError if ``{table}`` gives this name to two tables of the source."""
        if "{table}" not in self._sink.table:
            return
        facts, events = self._facts, (next(filter(None, it.records.values), None) for it in runs if not it.shape.table)
        for source in filter(None, map(source_table, filter(None, events))):
            facts.put(Fact.EVENT_TABLE, source, table.id)
        sources = {about for about, value in facts.all(Fact.EVENT_TABLE).items() if value == table.id}
        sources |= {origin[1:3] for origin in (*facts.all(Fact.ORIGIN), *(run.shape.origin for run in runs)) if origin}
        if len(names := sorted(f"{schema}.{name}" for schema, name in sources if name)) > 1:
            raise TableError(
                f"{' and '.join(names)} would both be copied to {self.name}, where equal keys replace each other.",
                hint='Set table = "{schema}.{table}". To merge them, give them a sink that names the table itself.',
            )

    def _check_deletions(self, runs: Sequence[RecordRun], table: DestinationTable) -> None:
        """Raise RecordError if a deletion may remove another row, and TableError if it may remove a newer one."""
        for run in runs:
            for index, reason in ambiguous_deletions(self._facts, run).items():
                raise RecordError(run.records, index, reason)
            # Text columns keep the notations of a key apart.
            columns = (column for name in run.shape.free_numbers if (column := table.column(name)))
            has_numbers = any(affinity(column.type) != "TEXT" for column in columns)
            if has_numbers and (problem := unordered_deletion(self._facts, [run], table.id)):
                raise TableError(problem, hint=f"Then {NEW_SNAPSHOT.format(run.records.topic)}")

    async def _stage(self, runs: list[RecordRun], table: DestinationTable) -> bool:
        """Stage the records if they belong to or follow a snapshot that replaces the table's rows. True if staged."""
        facts, owner = self._facts, self._access.positions.owner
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
            self._access.warn(f"readers of {self.name} miss rows until its new snapshot is complete, because {error}")
            return None
        self.lines.append(f"stages a new snapshot of {self.name}. Readers see the old rows until it is complete")
        return AwaitedCopy.of(header)

    async def define(self, run: RecordRun, key: Sequence[str]) -> None:
        """Create or extend a table that has had no records yet, with the columns that a run declares."""
        facts, table = await self._access.facts(self.name), await self._access.describe(self.name)
        if any(facts.all(Fact.TABLE_ID).values()):
            return
        if table is None:
            self._exclusively(f"creates the table {self.name}")
            types = {column: declared_type(self._database, run, column) for column in run.shape.types}
            await self._database.create(self.name, types, key)
            facts.put_key(run.records.topic, run.shape.key)
            await facts.store(self._database)
        elif self._sink.add_columns and facts.key(run.records.topic) == run.shape.key:
            await TableDefinition(self._access, table, may_alter=True, altering=self._exclusively).follow_types(run)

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
                with blaming(first_topic([run], self._routes), DestinationError):
                    rows += unwrapped(run, types, self._database.dialect, decimals, same_types=self._sink.same_types)
            return rows
        if table is None or not any(all(map(table.column, each)) for each in (("op", "source"), ("schema", "payload"))):
            for run in filter(is_envelope, runs):
                hint = 'Set format = "debezium".'
                raise TableError(f"the records of {run.records.topic} are change events of Debezium.", hint=hint)
        return runs

    async def _table(self, runs: Sequence[RecordRun], table: DestinationTable | None) -> DestinationTable | None:
        """Return the destination table, created if needed. None if it is missing and no record shows its columns."""
        for topic in self._topics(*runs):
            if self._access.is_replaced(self._facts, topic, table):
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
                note_inferred(self._database, self._facts, table, runs[-1], table.columns)
        if table is not None and table.name != self.name and PLACEHOLDER.search(self._sink.table):
            raise TableError(f"SQLite takes {self.name} for the table {table.name}.", hint="Use a sink for each.")
        return table

    def _with_null_columns(self, types: dict[str, str], runs: Sequence[RecordRun]) -> dict[str, str]:
        """Return ``types`` plus the first row's null fields. With ``add_columns``, those get their columns later."""
        later = {} if self._sink.add_columns else null_columns(self._database, runs, types)
        if later.keys() <= types.keys():
            return types
        for_text = self._database.inferred_type(b'""', is_key=False)
        if for_text and (unknown := [name for name, kind in later.items() if kind is None and name not in types]):
            self._access.warn(
                f"the first rows of {self.name} have only nulls in {', '.join(unknown)}, so the type is {for_text}, "
                "and numbers will sort as text. Change the type, or drop the column and set add_columns = true"
            )
        return {name: for_text if kind is None else kind for name, kind in later.items()} | types

    async def _current(self, runs: list[RecordRun]) -> list[RecordRun]:
        """Apply any new table generation (a TRUNCATE or new snapshot), and return the records it does not supersede."""
        facts, table = self._facts, self._schema.table
        earlier = {about[0] for about in facts.all(Fact.TABLE_ID)}
        for topic in self._topics(*runs):
            facts.put(Fact.TABLE_ID, (topic, *self._access.positions.owner), table.id)
            facts.put(Fact.OFFSETS_ID, (topic, *self._access.positions.owner), self._access.offsets_id)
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
            self._access.warn(f"the source of {topic} was truncated, and {self.name} keeps its rows", run.records[:2])
            return
        if not self._row_writer.left and await self._database.is_empty(table):
            return
        topics = earlier | await unadopted_topics(self._database, self._sink.table)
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
        await self._row_writer.delete_all(run)
