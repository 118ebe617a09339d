"""Creates a destination table, and evolves its schema with that of the source. No column is ever dropped."""

import zlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple

from ottla.client.capture.connect_types import is_column_for

from .access import TableAccess
from .destination import Column, Database, DestinationTable, TableError, TableName
from .records import RecordError, RecordRun, named_key, row_at
from .state import Fact, Facts

ADD_COLUMNS = "or set add_columns = true."
NEW_SNAPSHOT = (
    "stop the sink, drop the table, run `ottla connect resolve NAME -t {} --to end`, let Debezium take a snapshot of "
    "it, and start the sink."
)


class TableDefinition:
    """Alters one destination table within a transaction. ``altering`` gets a log line before each change."""

    def __init__(
        self, access: TableAccess, table: DestinationTable, *, may_alter: bool, altering: Callable[[str], None]
    ) -> None:
        self._database, self._may_alter, self._altering = access.database, may_alter, altering
        self._followed: object = None  # the last topic and types that ``follow_event_types`` has seen
        self.table = table

    async def _reload(self) -> None:
        table = await self._database.describe(self.table.name)
        assert table is not None
        self.table = table

    async def follow(self, run: RecordRun, facts: Facts, *, follows_key: bool, is_new: bool) -> None:
        """Adapt the table's columns, and with ``follows_key`` its primary key, to ``run``. Raises TableError.

        ``is_new`` means that the source table starts over, as after TRUNCATE. A changed key is then not a rename.
        """
        shape, topic = run.shape, run.records.topic
        before = facts.key(topic)
        is_rekeyed = (
            follows_key
            and bool(shape.key)
            and set(shape.key) != set(before)
            and {column.name for name in before if (column := self.table.column(name))} == set(self.table.primary_key)
            and bool(before)
        )
        may_rekey = is_rekeyed and self._may_alter and (is_new or not self._renamed(run, facts))
        if run.shape.is_from_debezium:  # it declares no types by which a missing key column could be added
            may_rekey = may_rekey and all(map(self.table.column, shape.key))
        if is_rekeyed and not (may_rekey and await self._database.is_empty(self.table)):
            await self._rename_key(run, facts)
            is_rekeyed = False
        if self._may_alter:
            await self.follow_types(run)
        if is_rekeyed:
            self._altering(f"sets the primary key of {self.table.name} to {', '.join(shape.key)}")
            await self._database.set_primary_key(self.table, shape.key)
            await self._reload()
        if shape.key:
            facts.put_key(topic, shape.key)

    def _renamed(self, run: RecordRun, facts: Facts) -> list[tuple[str, str]]:
        """Return the old and new names of key columns if renames alone explain the new key, and otherwise []."""
        if run.shape.is_from_debezium:  # its events do not tell a renamed column from a replaced one
            return []
        before = facts.key(run.records.topic)
        renamed = [(old, new) for old, new in zip(before, run.shape.key, strict=False) if old != new]
        first_row = named_key(next(filter(None, run.records.values), None))
        present = {*run.shape.types, *dict(run.shape.schema_types), *first_row}
        is_renamed = all(old not in present and self.table.column(new) is None for old, new in renamed)
        return renamed if is_renamed and len(before) == len(run.shape.key) else []

    async def _rename_key(self, run: RecordRun, facts: Facts) -> None:
        """Rename the key columns as the source did. Raises TableError if the key change cannot be applied that way."""
        topic = run.records.topic
        before, names, renamed = facts.key(topic), run.shape.key, self._renamed(run, facts)
        if not self._may_alter or not renamed:
            hint = f"Change the primary key of {self.table.name}" + ("." if self._may_alter else f", {ADD_COLUMNS}")
            if run.shape.is_from_debezium:
                hint = (
                    f"If the rows of {self.table.name} have the new key's values, change its primary key. If the "
                    "source has only renamed a column, and the sink had written all earlier events, rename it there "
                    f"too. Otherwise, {NEW_SNAPSHOT.format(topic)}"
                )
            problem = f"the key of {topic} has changed from {', '.join(before)} to {', '.join(names)}."
            raise TableError(problem, hint=hint)
        for old, new in renamed:
            self._altering(f"renames {self.table.name}.{old} to {new}")
            await self._database.rename_column(self.table, old, new)
        await self._reload()

    async def follow_types(self, run: RecordRun) -> None:
        """Add and widen columns, so that the table fits the column types that the records declare."""
        for name, declared in run.shape.types.items():
            column = self.table.column(name)
            if column is None:
                await self._add(name, declared_type(self._database, run, name))
            elif not column.is_generated and (kind := self._database.changed_type(column, declared, run.shape.dialect)):
                await self._set_type(column, kind)

    async def follow_event_types(self, run: RecordRun, facts: Facts) -> None:
        """Widen the columns whose types in the schemas of Debezium's events have changed. Raises TableError.

        A schema names only the widest type of a kind, such as text for a UUID. So a column with another type may well
        be right, and is left alone until the schema changes.
        """
        topic, types = run.records.topic, run.shape.schema_types
        if not run.shape.has_named_key or not types or self._followed == (topic, types):
            return
        self._followed = topic, types
        for name, sent in types:
            before, now = facts.get(Fact.EVENT_TYPE, topic, name), _crc(sent)
            facts.put(Fact.EVENT_TYPE, (topic, name), now)
            column = self.table.column(name)
            if before in (None, now) or column is None or column.is_generated or is_column_for(column.type, sent):
                continue
            if kind := self._database.changed_type(column, sent, "postgresql"):
                if not self._may_alter:
                    problem = f"{self.table.name}.{column.name} is {column.type}, but became {sent} in the source."
                    raise TableError(problem, hint=f"Change its type to {kind}, {ADD_COLUMNS}")
                await self._set_type(column, kind)

    async def _set_type(self, column: Column, kind: str) -> None:
        self._altering(f"changes the type of {self.table.name}.{column.name} from {column.type} to {kind}")
        await self._database.set_type(self.table, column.name, kind)
        await self._reload()

    async def _add(self, name: str, kind: str) -> None:
        self._altering(f"adds the column {name} {kind} to {self.table.name}")
        await self._database.add_column(self.table, name, kind)
        await self._reload()

    async def add_fields(self, run: RecordRun, values: Mapping[str, bytes]) -> None:
        """Add a column for each field, typed by its JSON value. Raises TableError if the table may not be altered."""
        if not self._may_alter:
            names = ", ".join(f"{name} {run.shape.types.get(name, '')}".strip() for name in values)
            raise TableError(f"{self.table.name} has no column {names}.", hint=f"Add it, {ADD_COLUMNS}")
        for name, value in values.items():
            _check_name(run, name)
            await self._add(name, _inferred_type(self._database, run, name, value, is_key=False))

    async def widen_to_text(self, values: Mapping[str, bytes], warn: Callable[[str], None]) -> None:
        """Change the numeric columns named in ``values`` to text. Raises TableError if that is not allowed."""
        kind = self._database.inferred_type(b'""', is_key=True)
        for name, value in values.items():
            problem = (
                f"{self.table.name}.{name} is numeric, and cannot keep the text {value.decode(errors='replace'):.60}."
            )
            if not self._may_alter:
                raise TableError(problem, hint=f"Change its type to text, {ADD_COLUMNS}")
            await self._set_type(self.table.columns[name], kind)
            warn(f"{problem} It becomes text, and sorts as text")

    async def allow_null(self, name: str) -> None:
        """Drop NOT NULL from a column for which the source has no value. Raises TableError if that is not allowed."""
        if not self._may_alter or name in self.table.primary_key or not self.table.columns[name].is_not_null:
            raise TableError(
                f"{self.table.name}.{name} is NOT NULL, and a row of the source has no value for it.",
                hint="Drop the constraint" + ("." if self._may_alter else f", {ADD_COLUMNS}"),
            )
        self._altering(f"drops NOT NULL from {self.table.name}.{name}")
        await self._database.allow_null(self.table, name)
        await self._reload()


def _crc(text: str) -> int:
    return zlib.crc32(text.encode())


def declared_type(database: Database, run: RecordRun, name: str) -> str:
    """Return the destination's type for the declared column ``name``. Raises RecordError if its type is invalid."""
    kind = database.column_type(run.shape.types[name], run.shape.dialect)
    if kind is None:
        raise RecordError(run.records, 0, f"{run.shape.types[name]!r:.100} of the column {name} is no built-in type")
    return kind


def _inferred_type(database: Database, run: RecordRun, name: str, value: bytes, *, is_key: bool) -> str:
    """Infer the column type of a field without a declared type, from the record's schema or else from ``value``."""
    kind = run.shape.schema_type(name)
    return (kind and database.column_type(kind, "postgresql")) or database.inferred_type(value, is_key=is_key)


def inferred_numbers(database: Database, table: DestinationTable, run: RecordRun, names: Iterable[str]) -> list[str]:
    """Return the columns in ``names`` that have the type inferred for numbers, and no declared type in ``run``."""
    numeric = database.inferred_type(b"0", is_key=True)
    undeclared = (name for name in names if name not in run.shape.types and not run.shape.schema_type(name))
    return [name for name in undeclared if name in table.columns and table.columns[name].type == numeric]


def note_inferred(
    database: Database, facts: Facts, table: DestinationTable, run: RecordRun, created: Iterable[str]
) -> None:
    """Remember which of the ``created`` columns are numeric only because their first values were numbers."""
    for name in inferred_numbers(database, table, run, created):
        facts.put(Fact.INFERRED, (name,), 1)


def _check_name(run: RecordRun, name: str) -> None:
    if not name or "\0" in name:
        records = run.records
        index = next(n for n, value in enumerate(records.values) if value is not None and name in row_at(records, n))
        raise RecordError(records, index, f"{name!r} cannot be the name of a column")


class _Definition(NamedTuple):
    """The column types and the key of a new table, and the record that they were taken from."""

    types: dict[str, str]
    key: Sequence[str]
    run: RecordRun
    record_index: int


def definition(
    database: Database, name: TableName, runs: Sequence[RecordRun], key_columns: Sequence[str]
) -> tuple[dict[str, str], Sequence[str]] | None:
    """Return the columns and the primary key of a new table, or None if the records do not show its columns."""
    typed = [run for run in runs if run.shape.types and not run.has_only_keys]
    draft = (
        _declared_definition(database, typed, key_columns)
        if typed
        else _inferred_definition(database, runs, key_columns)
    )
    if draft is None:
        return None
    types, key, run, index = draft
    if not key:
        raise TableError(
            f"{name} cannot be created: the records of {run.records.topic} do not name their key's columns.",
            hint="Set key_columns, or create the table.",
        )
    if not set(key) <= types.keys():
        raise RecordError(run.records, index, f"the value does not have {', '.join(key)}")
    return types, key


def _declared_definition(database: Database, typed: Sequence[RecordRun], key_columns: Sequence[str]) -> _Definition:
    """Define a table by the column types that the records declare for the newest generation of the source table."""
    run = max(typed, key=lambda each: each.shape.table.generation if each.shape.table else 0)
    types = {column: declared_type(database, run, column) for column in run.shape.types}
    key = key_columns or run.shape.key
    index = next((n for n, value in enumerate(run.records.values) if value is not None), 0)
    for field, value in row_at(run.records, index).items() if run.records.values[index] else ():
        if field not in types and bytes(value) != b"null":  # a transform has added or changed it
            _check_name(run, field)
            types[field] = database.inferred_type(bytes(value), is_key=field in key)
    return _Definition(types, key, run, index)


def _inferred_definition(
    database: Database, runs: Sequence[RecordRun], key_columns: Sequence[str]
) -> _Definition | None:
    """Infer a table from the first row. Returns None if there are only tombstones."""
    rows = ((run, n) for run in runs for n, value in enumerate(run.records.values) if value is not None)
    if (first := next(rows, None)) is None:
        return None
    run, index = first
    named = named_key(run.records.keys[index])
    key = key_columns or run.shape.key or list(named)
    values = {field: bytes(value) for field, value in (named | row_at(run.records, index)).items()}
    for field in values:
        _check_name(run, field)
    types = {
        field: _inferred_type(database, run, field, value, is_key=field in key)
        for field, value in values.items()
        if value != b"null" or run.shape.schema_type(field)
    }
    return _Definition(types, key, run, index)


def null_columns(database: Database, runs: Sequence[RecordRun], known: Collection[str]) -> dict[str, str | None]:
    """Infer the types of fields that are null in the first row from their values in later rows.

    The result has that row's fields in order, or none if the records declare their types. A field that is ``known`` or
    always null maps to None.
    """
    rows = ((run, row_at(run.records, n)) for run in runs for n, value in enumerate(run.records.values) if value)
    first = next(rows, None)
    types: dict[str, str | None] = dict.fromkeys(first[1] if first and not first[0].shape.types else ())
    unknown = types.keys() - known
    for run, row in takewhile(lambda _: unknown, rows):
        for field in [field for field in unknown if bytes(row.get(field, b"null")) != b"null"]:
            types[field] = _inferred_type(database, run, field, bytes(row[field]), is_key=False)
            unknown.remove(field)
    return types
