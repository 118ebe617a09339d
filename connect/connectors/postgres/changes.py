"""Turns the messages of PostgreSQL's logical replication into records. It does no I/O.

The server describes a relation before its first change. A *binding* says which of the source's tables that relation
belongs to (a partition belongs to its root), and how its rows become records. ``ChangeDecoder`` holds the states of all
tables at the current LSN, since TRUNCATE and a new primary key change them between two records.

A position inside a transaction has the number of that transaction's changes that are already in topics. After a restart
the server sends the whole transaction again, and that many changes are skipped.
"""

import logging
import re
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from ottla.client.capture.captured_tables import CapturedTable
from ottla.client.capture.table_headers import KEY, OBSOLETE, TABLE, TRUNCATE, TableHeader

from ...model import Item, Record, Records
from .catalog import TypeInfo, TypesByOid
from .legacy import record_count
from .messages import (
    BeginMessage,
    CommitMessage,
    PlainRow,
    Relation,
    RowMessage,
    TruncateMessage,
    TupleData,
    decode,
    plain_row,
)
from .position import Checkpoint, RelationStorage, TableState
from .row_changes import UNCHANGED, RecordFormat, RowChange, TableSchema, TextRow
from .row_format import EncodedRows, RowFormat, nulls_header
from .selection import SourceTable, TableSelection
from .snapshot import SnapshotChunk

log = logging.getLogger("ottla.connect")

TOGETHER_MIN = 16
"""A run of fewer rows than this is sent as single records, and a longer one as one ``Records``."""
OBSOLETE_MAX, ANY_ROW = 100_000, ("", "")
"""The keys of rows that sinks may lack are tracked, up to OBSOLETE_MAX.

Beyond that, or after a restart has lost them, the entry ANY_ROW stands for all rows.
"""
INSERT, UPDATE = b"IU"


class OutputSettings(NamedTuple):
    """The settings that decide what records look like."""

    source: str
    topic: str
    format: str  # the settings that decide the form of keys
    keeps_names: bool  # whether the names of tables go into topics as they are, for a transform to replace
    envelope: Callable[[TableSchema], RecordFormat] | None
    has_types: bool
    reads_unchanged: Callable[[str], bool]  # by the topic

    def topic_of(self, schema: str, table: str) -> str:
        """Return a table's topic. Unless ``keeps_names`` is set, characters illegal in topics become underscores."""
        if not self.keeps_names:
            schema, table = (re.sub(r"[^a-zA-Z0-9._-]", "_", name) for name in (schema, table))
        return self.topic.format(schema=schema, table=table)


class TableWriter:
    """Creates the records of one table with one set of columns, in one generation."""

    def __init__(
        self,
        output: OutputSettings,
        name: str,
        state: TableState,
        columns: Mapping[str, TypeInfo],
        key: tuple[str, ...],
    ) -> None:
        """``key`` has the columns of ``state.key`` in the order of the primary key."""
        self.name, self.state = name, state
        table = name[len(state.schema) + 1 :]
        kinds = {column: info.type for column, info in columns.items()}
        self.schema = TableSchema(state.schema, table, output.topic_of(state.schema, table), kinds, key)
        self.rows = RowFormat(self.schema, state.key)
        self._format = self.rows if output.envelope is None else output.envelope(self.schema)
        types = {column: info.portable for column, info in columns.items()} if output.has_types else {}
        about = self._about = TableHeader(
            output.source, state.schema, table, state.generation, state.truncated, types, is_copy=state.is_copy
        )
        self._headers = (KEY, msgspec.json.encode(self._format.key_names)), (TABLE, msgspec.json.encode(about))

    def captured(self, database: str, compaction_risk: str) -> CapturedTable:
        key, has_envelope = self._format.key_names, self._format is not self.rows
        return CapturedTable(self.schema.topic, database, self._about, key, "", compaction_risk, has_envelope)

    def records(self, change: RowChange, *, is_obsolete: bool = False) -> list[Record]:
        records = self._format.records(change)
        for record in records:
            record.headers += self._headers
        if is_obsolete or change.operation == "t":
            records[-1].headers += ((OBSOLETE if is_obsolete else TRUNCATE, b""),)
        return records

    def many(self, rows: EncodedRows) -> list[Item]:
        """Return the records for rows whose keys and values are already encoded. Long runs become one ``Records``."""
        produced: list[Item] = []
        begin, topic = 0, self.schema.topic
        for end in (*sorted(rows.nulls), len(rows.keys)):
            run = Records(topic, rows.keys[begin:end], rows.values[begin:end], headers=self._headers)
            produced += run if len(run) < TOGETHER_MIN else [run]
            if end in rows.nulls:
                headers = nulls_header(rows.nulls[end]) + self._headers
                produced.append(Record(topic, rows.values[end].decode(), rows.keys[end].decode(), headers))
            begin = end + 1
        return produced

    def copied(self, chunk: SnapshotChunk, lsn: int) -> list[Item]:
        """Return the records for the rows of a snapshot chunk that no later change has replaced."""
        rows = chunk.rows
        if self._format is self.rows:
            return self.many(rows)
        texts = (dict(zip(self.schema.columns, msgspec.json.decode(row), strict=True)) for row in rows.values)
        return [each for row in texts for each in self.records(RowChange("r", None, row, lsn, None, chunk.time_us))]


@dataclass(slots=True)
class Incomplete:
    """A change whose row lacks columns, which must be read from the table. ``before`` is the position before it."""

    writer: TableWriter
    change: RowChange
    missing: tuple[str, ...]
    before: Checkpoint | None  # None if other records of the same message precede it
    records: list[Record] | None = None


class Binding(NamedTuple):
    """Maps a WAL relation to a table's writer. ``indexes`` gives each sent column's position in the relation's rows."""

    writer: TableWriter
    indexes: dict[str, int]
    key_indexes: tuple[int, ...]


class ChangeDecoder:
    """Turns logical replication messages into records, resuming at the checkpoint ``start``.

    ``tables`` has the newest known definitions, which may be newer than the WAL. ``records_done`` is how many records
    of the first transaction to skip, if the position is from an earlier release, which counted records, not changes.
    """

    def __init__(
        self,
        start: Checkpoint,
        output: OutputSettings,
        selection: TableSelection,
        types: TypesByOid,
        records_done: int = 0,
    ) -> None:
        self.committed = start.lsn  # the position after the last transaction
        self.states = start.tables
        self.tables: Mapping[str, SourceTable] = {}
        self.chunk: SnapshotChunk | None = None  # is notified of changes to its rows
        self.produced: list[Item | Incomplete] = []
        self.transactions: list[int] = []  # that were received, and that queries may not see yet
        self.has_diverged = False  # whether the WAL has shown something that ``tables`` may lack
        self._output, self._selection, self._types = output, selection, types
        self._changes_done, self._records_done = start.changes, records_done
        self._count = 0  # of the changes of this transaction so far
        self._begun: BeginMessage | None = None
        self._lsn = 0  # of the current change
        self._relations: dict[int, Relation] = {}
        self._bindings: dict[int, list[Binding]] = {}
        self._fast: dict[bytes, Binding] = {}
        self._run: list[PlainRow] = []  # successive rows of one relation
        self._run_of: Binding | None = None
        self.migrating: set[str] = set()  # the tables that a pending migration will copy, so sinks may lack rows
        # The tables and keys whose last records may be obsolete, each with the position by which its row is gone.
        self._obsolete: dict[tuple[str, str], int | None] = {}
        if start.has_obsolete:
            self._obsolete[ANY_ROW] = None

    @property
    def is_skipping(self) -> bool:
        """Whether the server is still resending changes that were stored before a restart, which are skipped."""
        return self._count < self._changes_done or self._records_done > 0

    @property
    def is_between(self) -> bool:
        """Whether the stream is between two transactions, and past all changes that were stored before a restart."""
        return self._begun is None and not self.is_skipping

    @property
    def checkpoint(self) -> Checkpoint:
        """The position after all produced records."""
        return Checkpoint(self.committed, self._count, self.states, bool(self._obsolete))

    def receive(self, messages: deque[bytes], starts: Sequence[bytes], pause_at: int | None) -> Relation | None:
        """Decode messages into ``produced``. Stops at a Relation message and returns it for ``bind``; else None.

        It also stops after a commit at or beyond the LSN ``pause_at``. ``starts`` has the LSN of each message that was
        received; its last entries belong to ``messages``.
        """
        fast, relation = self._fast, None
        while messages:
            data = messages.popleft()
            binding = fast.get(data[1:5]) if data[0] in (INSERT, UPDATE) else None
            if binding is not None and (row := plain_row(data, binding.key_indexes)) is not None:
                if binding is not self._run_of:
                    self._end_run()
                    self._run_of = binding
                self._count += 1
                self._run.append(row)
                continue
            message = decode(data)
            if isinstance(message, BeginMessage):
                self._begun = message
                self.transactions.append(message.transaction)
            elif isinstance(message, CommitMessage):
                if self.chunk is not None:
                    self._end_run()
                self.committed, self._begun = message.end, None
                self._count = self._changes_done = self._records_done = 0
                if pause_at is not None and message.end >= pause_at:
                    break
            elif isinstance(message, Relation):
                relation = message
                break
            elif message is not None:
                self._end_run()
                self._lsn = int.from_bytes(starts[-len(messages) - 1], "big")
                self._change(message)
        self._end_run()
        return relation

    # --- tables ------------------------------------------------------------------------------------------------------

    def names_of(self, oid: int) -> list[str]:
        """Return the captured tables that the relation ``oid`` belongs to, as the table itself or as a partition."""
        return [name for name, state in self.states.items() if state.oid == oid or oid in state.partitions]

    def bind(self, relation: Relation, ancestors: Iterable[int]) -> None:
        """Use this definition for the relation's next changes. ``ancestors`` are a new partition's parents, as OIDs."""
        self._relations[relation.number] = relation
        self._bindings.pop(relation.number, None)
        self._fast.pop(relation.number.to_bytes(4, "big"), None)
        for name in [name for name, state in self.states.items() if state.oid in ancestors]:
            state = self.states[name]
            if relation.number not in state.partitions:
                self.set_state(
                    name, replace(state, partitions={**state.partitions, relation.number: RelationStorage()})
                )
                self.has_diverged = True

    def set_state(self, name: str, state: TableState) -> None:
        """Replace the state of a table. A snapshot chunk that was read for the old state is discarded."""
        self.states = {**self.states, name: state}
        if self.chunk is not None and str(self.chunk.table) == name:
            self.chunk = None
        self.unbind()

    def unbind(self) -> None:
        self._bindings.clear()
        self._fast.clear()

    def announce(self, writer: TableWriter, lsn: int, transaction: int | None, time_us: int) -> None:
        """Produce the truncate record that begins a new generation: later rows replace all earlier ones."""
        self.produced += writer.records(RowChange("t", None, None, lsn, transaction, time_us))

    def copy_again(self, name: str, reason: str) -> None:
        """Schedule a new snapshot of a table."""
        state = self.states.get(name)
        if state is not None and state.oid:
            if state != state.copied_again():
                log.warning("%s copies %s again: %s.", self._output.source, name, reason)
            self.set_state(name, state.copied_again())

    def _bound(self, oid: int) -> list[Binding]:
        if oid not in self._bindings:
            found = [self._binding(name, self._relations[oid]) for name in self.names_of(oid)]
            bindings = self._bindings[oid] = [binding for binding in found if binding is not None]
            is_whole = len(bindings) == 1 and len(bindings[0].indexes) == len(bindings[0].writer.schema.columns)
            if is_whole and self._output.envelope is None:
                self._fast[oid.to_bytes(4, "big")] = bindings[0]
        return self._bindings[oid]

    def _binding(self, name: str, relation: Relation) -> Binding | None:
        """Work out how a relation's rows become records of the table ``name``. Returns None if they lack a key.

        A changed primary key begins a new generation, and schedules a new snapshot.
        """
        assert self._begun is not None
        state, table = self.states[name], self.tables.get(name)
        table = table if table is not None and table.entry.oid == state.oid else None
        columns, indexes = self._columns(name, relation, table)
        key = _key_of(relation, state, table)
        is_new = key != state.key
        if not key or not set(key) <= indexes.keys():
            log.warning("%s skips changes of %s that have no primary key.", self._output.source, name)
            self.set_state(name, replace(state, member=0))  # which ``reconcile`` takes for a gap
            self.has_diverged = True
            return None
        if is_new:
            log.warning("%s copies %s again: it has another primary key.", self._output.source, name)
            self.set_state(name, replace(state, key=key).replaced_by_copy(self._begun.time_us))
            self.has_diverged = True
        sent = [column.name for column in relation.columns]
        present = set() if table is None else {column.name for column in table.entry.columns}
        if table is not None and (gone := [each for each in sent if each not in present and not state.has_had(each)]):
            self.set_state(name, self.states[name].with_former(gone))
            self.copy_again(name, f"it has had a column {gone[0]} for a time")
        order = key if table is None or set(table.key_names) != set(key) else tuple(each.name for each in table.key)
        writer = TableWriter(self._output, name, self.states[name], columns, order)
        if is_new:
            self.announce(writer, self._begun.lsn, self._begun.transaction, self._begun.time_us)
        return Binding(writer, indexes, tuple(indexes[column] for column in key))

    def _columns(
        self, name: str, relation: Relation, table: SourceTable | None
    ) -> tuple[dict[str, TypeInfo], dict[str, int]]:
        """Return two dicts by name for the columns that records get: their types, and their indexes in ``relation``."""
        excluded = self._excluded_columns(name, relation, table)
        wanted = {} if table is None else {column.name: column for column in table.columns}
        generated = set() if table is None else {column.name for column in table.entry.columns if column.generated}
        columns, indexes = dict[str, TypeInfo](), dict[str, int]()
        for index, column in enumerate(relation.columns):
            if column.name not in excluded and (column.name in wanted or column.name not in generated):
                columns[column.name], indexes[column.name] = self._types[column.kind, column.modifier], index
        if columns.keys() <= wanted.keys():  # a partition may have its columns in another order
            columns = {
                field: columns.get(field) or self._types[column.type, column.modifier]
                for field, column in wanted.items()
                if field in columns or column.generated
            }
        return columns, {field: indexes[field] for field in columns if field in indexes}

    def _excluded_columns(self, name: str, relation: Relation, table: SourceTable | None) -> set[str]:
        """Return the columns to leave out: those in ``exclude_columns``, and possible former names of these."""
        state = self.states[name]
        schema = state.schema
        hidden = set() if table is None else {it.name for it in table.entry.columns if it.number in table.excluded}
        is_strict = bool(hidden) or state.has_exclusions  # an unknown name may be an earlier one of an excluded column
        wanted = set() if table is None else {column.name for column in table.columns}
        return {
            column.name
            for column in relation.columns
            if self._selection.excludes(schema, name[len(schema) + 1 :], column.name)
            or column.name in hidden
            or (is_strict and not (column.name in wanted or state.sends(column.name)))
        }

    # --- rows --------------------------------------------------------------------------------------------------------

    def _change(self, message: RowMessage | TruncateMessage) -> None:
        if self._records_done > 0:
            self._records_done -= record_count(message, self._relations, self._key_columns)
        elif self._count >= self._changes_done:
            if isinstance(message, TruncateMessage):
                self._truncate(message.relations)
            else:
                before: Checkpoint | None
                bindings, before = self._bound(message.relation), self.checkpoint
                for binding in bindings:
                    self._row(binding, message, before)
                    before = None
        self._count += 1

    def _key_columns(self, relation: int) -> set[str]:
        return {column for name in self.names_of(relation) for column in self.states[name].key}

    def _truncate(self, relations: Sequence[int]) -> None:
        assert self._begun is not None
        begun = self._begun
        for name, oid in {each: number for number in relations for each in self.names_of(number)}.items():
            state = self.states[name]
            self.set_state(name, state.next_generation(begun.time_us))
            if state.oid not in relations and not state.partitions.keys() <= set(relations):
                self.copy_again(name, "a partition was truncated")
                self.set_state(name, state.replaced_by_copy(begun.time_us))
            generation = self.states[name].generation
            binding = self._binding(name, self._relations[oid])
            if binding is not None and self.states[name].generation == generation:
                self.announce(binding.writer, self._lsn, begun.transaction, begun.time_us)

    def _row(self, binding: Binding, message: RowMessage, before: Checkpoint | None) -> None:
        assert self._begun is not None
        writer, begun = binding.writer, self._begun
        old, new = _named(message.old, binding.indexes), _named(message.new, binding.indexes)
        if old is not None and not message.is_whole:
            old = {name: old[name] for name in writer.state.key}
        operation: Literal["c", "u", "d"] = "d" if new is None else "u" if message.is_update else "c"
        change = RowChange(operation, old, new, self._lsn, begun.transaction, begun.time_us)
        keys = [writer.rows.key(row) for row in (old, new) if row is not None]
        self._note(writer.name, [key.encode() for key in keys])
        missing = () if new is None else tuple(name for name in writer.schema.columns if name not in new)
        if missing:
            missing = self._columns_to_read(binding, message.relation, keys, missing)
        if missing:
            self.produced.append(Incomplete(writer, change, missing, before))
        else:
            self.produced += writer.records(change)

    def _columns_to_read(
        self, binding: Binding, relation: int, keys: Sequence[str], missing: tuple[str, ...]
    ) -> tuple[str, ...]:
        """Return those of a change's ``missing`` columns that must be read from the table.

        Unchanged TOAST columns can be left out only if sinks are sure to have the row and the topic needs no whole
        rows. Rows that sinks may not have are tracked in ``_obsolete``.
        """
        writer = binding.writer
        if self._output.reads_unchanged(writer.schema.topic):
            return missing
        # A sink can keep a column only if it has the row: not under a new key, and not before the snapshot has
        # delivered it.
        state, row = self.states[writer.name], (writer.name, keys[-1])
        is_copied = (
            not (state.copies or writer.name in self.migrating) and state.partitions.get(relation) != RelationStorage()
        )
        if is_copied and keys[0] == keys[-1] and row not in self._obsolete and ANY_ROW not in self._obsolete:
            return tuple(name for name in missing if name not in binding.indexes)
        self._obsolete[row if len(self._obsolete) < OBSOLETE_MAX else ANY_ROW] = None
        return missing

    def complete(self, entry: Incomplete, found: TextRow | None) -> None:
        """Create a change's records once its missing columns are read. ``found`` is None if the row is gone."""
        assert entry.change.new is not None
        change = entry.change._replace(new=entry.change.new | (found or {}))
        entry.records = entry.writer.records(change, is_obsolete=found is None)
        if found is not None:
            self._obsolete.pop((entry.writer.name, entry.writer.rows.key(entry.change.new)), None)

    def expire_obsolete(self, end: int) -> None:
        """Forget the rows in ``_obsolete``, which sinks may lack, once any DELETE of them must have been decoded.

        ``end`` is the current end of the WAL. Rows added since the last call expire when the stream reaches that LSN.
        """
        if not any(isinstance(each, Incomplete) for each in self.produced):
            ends = {key: until or end for key, until in self._obsolete.items()}
            self._obsolete = {key: until for key, until in ends.items() if until > self.committed}

    def _end_run(self) -> None:
        if self._run and self._run_of is not None:
            writer, indexes = self._run_of.writer, self._run_of.indexes
            rows, self._run = writer.rows.written(self._run, list(indexes.values())), []
            self._note(writer.name, rows.keys)
            self.produced += writer.many(rows)

    def _note(self, name: str, keys: Iterable[bytes]) -> None:
        if self.chunk is not None and str(self.chunk.table) == name:
            assert self._begun is not None
            self.chunk.changed(keys, self._begun.transaction)


def _key_of(relation: Relation, state: TableState, table: SourceTable | None) -> tuple[str, ...]:
    """Return the primary key's columns of a relation at this LSN, or () if its changes do not include them."""
    marked = tuple(column.name for column in relation.columns if column.is_key)
    known = (state.key, () if table is None else table.key_names)
    if marked and relation.identity != "f":
        return next((key for key in known if set(key) == set(marked)), marked if relation.identity == "d" else ())
    names = {column.name for column in relation.columns}  # under REPLICA IDENTITY FULL, all columns are marked
    return next((key for key in known if key and set(key) <= names), ())


def _named(row: TupleData | None, indexes: Mapping[str, int]) -> TextRow | None:
    return None if row is None else {name: row[index] for name, index in indexes.items() if row[index] is not UNCHANGED}
