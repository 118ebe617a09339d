"""The interface between the writer and a database: its tables, the changes of rows, and how a change can fail."""

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

import msgspec

from ottla.client import OttlaError

from ...model import Columns, DestinationError
from .records import RecordRun, RecordShape

Cell = bytes | str | int | float | None
"""A value in the form in which a database gets it."""
Cells = dict[str, Cell]
Converter = Callable[[msgspec.Raw], Cell]


class TableError(OttlaError, DestinationError):
    """An error of the destination database or its tables. The hint says how to resolve it."""


class ConflictError(Exception):
    """A change violates a constraint between rows, such as UNIQUE or a foreign key. A later record may resolve it."""


class RefusedError(Exception):
    """The database refuses a value. ``null_in`` names a violated NOT NULL column; ``is_type`` marks a type error."""

    def __init__(self, reason: str, *, null_in: str = "", is_type: bool = False) -> None:
        super().__init__(reason)
        self.null_in, self.is_type = null_in, is_type


class RoundedError(Exception):
    """A column would round or cut a value."""


class TableName(NamedTuple):
    """The name of a table. SQLite has no schemas."""

    schema: str
    table: str

    def __str__(self) -> str:
        return f"{self.schema}.{self.table}" if self.schema else self.table


class Column(NamedTuple):
    """A column of the destination. For a column of a domain, ``type`` is the domain's base type."""

    name: str
    type: str
    is_not_null: bool
    has_default: bool
    is_generated: bool
    cast: str = ""  # in PostgreSQL, ``type`` without its length or scale, for use in casts
    is_identity: bool = False  # GENERATED ALWAYS AS IDENTITY
    is_unique: bool = False  # part of a unique index
    allows_copy: bool = False  # whether COPY does the same as an upsert
    is_ambiguous: bool = False  # whether different texts can be equal values, as in citext
    collation: str = ""  # in SQLite, that of an ambiguous column


@dataclass(slots=True)
class DestinationTable:
    """A table of the destination. ``id`` changes if it is dropped and created again."""

    name: TableName
    id: int
    columns: dict[str, Column]
    primary_key: tuple[str, ...]
    arbiters: list[frozenset[str]] = field(default_factory=list)  # the sets of columns that ON CONFLICT may name
    is_referenced: bool = False  # by a foreign key
    ignores_case: bool = False
    has_row_security: bool = False  # whether policies apply to the sink's user
    has_children: bool = False  # by inheritance. Its unique indexes do not cover their rows.
    is_unlogged: bool = False  # or one of its partitions is
    conflict_clauses: frozenset[str] = frozenset()  # see sqlite.sink.Definition.conflict_clauses

    def column(self, name: str) -> Column | None:
        """Return the column that a field of this name is written to."""
        found = self.columns.get(name)
        if found is None and self.ignores_case:
            return next((each for each in self.columns.values() if folded(each.name) == folded(name)), None)
        return found


def folded(name: str) -> str:
    """Lowercase the ASCII letters of a name, as SQLite does when it compares identifiers."""
    return name.encode().lower().decode()


def quoted(name: str) -> str:
    """Quote an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


class KeyChange(msgspec.Struct, omit_defaults=True):
    """The effect of all records of one key: the row is deleted if ``deletes``, and then ``row`` is written."""

    key: Cells
    row: Cells | None = None
    deletes: bool = False
    lacks: tuple[str, ...] = ()  # the columns of the source that ``row`` is known to lack
    is_obsolete: bool = False
    is_typed: bool = False  # whether the source has declared its columns
    is_exact: bool = False  # whether keys that are equal, but written differently, belong to different rows
    is_mistyped: bool = False  # whether a column's type differs from the source's
    reason: str = ""  # why it is pending
    # whether the deletion waits for rows that refer to it, regardless of their ON DELETE action
    is_restricted: bool = False


Origins = dict[str, tuple[Columns, int]]
"""The last record of each change, by the identity of its row. Pending changes of earlier batches have none."""


class Database(Protocol):
    """A sink's database connection. Methods raise TableError; row writes also ConflictError or RefusedError."""

    dialect: str

    def transaction(self) -> AbstractAsyncContextManager[None]:
        """Begin a transaction, or within one a savepoint."""

    async def query(self, statement: str, *arguments: Any) -> list[Any]:
        """Run SQL on the sink's bookkeeping tables, and return the rows. ``?`` is the placeholder for arguments."""

    async def own_table(self, name: str, definition: str = "") -> int | None:
        """Return the id of a bookkeeping table, or None if it is missing. With ``definition``, create it if needed."""

    async def lock(self, name: TableName, *, is_exclusive: bool) -> None:
        """Take an advisory lock on a table, which other sinks respect, until the transaction ends."""

    async def describe(self, name: TableName) -> DestinationTable | None:
        """Return the current definition of a table, or None if it does not exist."""

    def column_type(self, declared: str, dialect: str) -> str | None:
        """Translate the source's column type ``declared`` to a type of this database, or None if it is invalid."""

    def inferred_type(self, value: bytes, *, is_key: bool) -> str:
        """Infer the column type of a field without a declared type from its JSON ``value``."""

    def changed_type(self, column: Column, declared: str, dialect: str) -> str | None:
        """Return the type to which ``column`` must change to hold the source type ``declared``, or None to keep it."""

    def key_type(self, column: Column) -> str:
        """Return the PostgreSQL equivalent of a column's type. It determines how a record's key is parsed."""

    def converter(self, table: DestinationTable, column: Column, name: str, shape: RecordShape) -> Converter:
        """Return the function that converts the values of a field. It raises RoundedError and ValueError."""

    async def create(self, name: TableName, types: dict[str, str], key: Sequence[str]) -> None:
        """Create a table."""

    async def add_column(self, table: DestinationTable, name: str, kind: str) -> None:
        """Add a column that may be NULL."""

    async def set_type(self, table: DestinationTable, name: str, kind: str) -> None:
        """Change the type of a column."""

    async def allow_null(self, table: DestinationTable, name: str) -> None:
        """Drop the NOT NULL constraint of a column."""

    async def set_primary_key(self, table: DestinationTable, key: Sequence[str]) -> None:
        """Replace the primary key of an empty table."""

    async def rename_column(self, table: DestinationTable, old: str, new: str) -> None:
        """Rename a column."""

    async def is_empty(self, table: DestinationTable) -> bool:
        """Whether a table has no rows."""

    async def delete_all(self, table: DestinationTable) -> None:
        """Delete all rows. Raises ConflictError if a foreign key refers to any, whatever its ON DELETE action."""

    async def keys(self, table: DestinationTable, names: Sequence[str]) -> list[Sequence[str]]:
        """Return the columns ``names`` of all rows, each value as text in the form that record keys use."""

    async def delete(self, table: DestinationTable, changes: Sequence[KeyChange]) -> None:
        """Delete the rows of these changes. The keys of all of them must have the same columns."""

    async def write(self, table: DestinationTable, changes: Sequence[KeyChange]) -> list[KeyChange]:
        """Upsert rows that all have the same columns. Returns the update-only changes that matched no row.

        A change is update-only if it is a partial row, or if the source has marked its row as deleted by a later
        change.
        """

    async def vacate(self, table: DestinationTable, changes: Sequence[KeyChange]) -> list[Cells]:
        """Delete rows, or set their unique columns to NULL, so that other rows can take those values.

        Returns the old cells of each change's row, so that the caller can write the row back.
        """

    async def copy(
        self, table: DestinationTable, runs: Sequence[RecordRun], delete: Callable[[list[bytes]], list[KeyChange]]
    ) -> bool:
        """Try to bulk-load records of one RecordShape. If this returns False, nothing was written: use ``write``.

        ``delete`` converts the keys of tombstones to the changes that delete their rows.
        """
