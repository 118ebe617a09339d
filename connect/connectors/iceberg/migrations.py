"""Applies the schema changes of a captured source table to the columns of its Iceberg table. It does no I/O.

Partitions have no common order, so records from before a migration may follow later ones. The record with the newest
timestamp decides the columns. After a migration that changes values the source copies the table again, so no stored
value needs a conversion, which could differ from the migration's ``USING``.

If Iceberg cannot promote a column to its new type, the column becomes *outgoing*. Readers still find it under its name,
with its values, while the copy fills a new column. Once no row has a value only in the outgoing column, the commit that
achieves this drops that column, and gives its name to the new one.
"""

import zlib
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ottla.client.capture.captured_tables import CapturedTable
from ottla.client.capture.change_events import DEBEZIUM
from ottla.client.capture.table_headers import TableHeader
from ottla.client.spi.tables import FieldType, TableColumn, arrow_type, database_format, field_types as types, free_name

from ..parquet.layouts import FORM
from ..tables.column_types import widened
from ..tables.records import RecordRun
from .schemas import can_promote
from .state import REFILL, ColumnState, RefillError

FORMER_MAX = 50


class DeclaredRuns(NamedTuple):
    """Runs of records that declare the same columns (``header``, if any), and their newest timestamp."""

    header: TableHeader | None
    newest_ms: int
    runs: list[RecordRun]


def digest(declared: Mapping[str, str]) -> int:
    """Return a checksum of the columns' names and types that does not depend on their order."""
    return zlib.crc32(msgspec.json.encode(declared, order="sorted"))


def by_declared_columns(runs: Sequence[RecordRun]) -> list[DeclaredRuns]:
    """Group runs of records by the source table's schema in their headers, oldest schema first.

    Groups are sorted by their newest record's timestamp. For equal ones, the order within a partition decides.
    """
    groups: dict[int, list[RecordRun]] = {}
    ranks: dict[int, tuple[int, int]] = {}
    previous: dict[int, tuple[int, int]] = {}  # the digest of each partition's last run, and its changes until then
    for run in runs:
        checksum, partition = digest(run.shape.types), run.records.partition
        before, changes = previous.get(partition, (checksum, 0))
        previous[partition] = checksum, changes + (before != checksum)
        groups.setdefault(checksum, []).append(run)
        ranks[checksum] = max(ranks.get(checksum, (-1, 0)), (max(run.records.timestamps_ms), previous[partition][1]))
    ordered = ((ranks[checksum][0], groups[checksum]) for checksum in sorted(groups, key=ranks.__getitem__))
    return [DeclaredRuns(own[0].shape.table if own[0].shape.types else None, at_ms, own) for at_ms, own in ordered]


def is_outdated(state: ColumnState, header: TableHeader, newest_ms: int) -> bool:
    """Whether records with this header predate a schema change that was already applied to the table."""
    if header.is_partial:
        is_same = all(state.declared.get(name, kind) == kind for name, kind in header.columns.items())
    else:
        is_same = header.columns == state.declared
    if is_same or newest_ms > state.declared_ms:
        return False
    return newest_ms < state.declared_ms or digest(header.columns) in state.former


def needs_no_records(state: ColumnState, table: CapturedTable, written_ms: int) -> bool:
    """Whether an Iceberg table in upsert mode can adopt the source table's new columns without waiting for records.

    It can if their definition is newer than the table's records, and keeps the key and the types of remaining columns.
    """
    old, new = state.declared, table.header.columns
    if not old or not new or old == new or written_ms <= state.declared_ms:
        return False
    keeps_types = all(old[name] == new[name] for name in old.keys() & new.keys())
    return keeps_types and state.key == table.key and not state.is_transformed and not state.outgoing


def migrated(
    state: ColumnState, header: TableHeader, newest_ms: int, *, is_empty: bool, may_rewrite: bool
) -> ColumnState:
    """Return ``state`` after the column renames, drops and type changes that ``header`` implies.

    New columns are added later, when the records are converted. Raises RefillError.
    """
    old = state.declared
    new = old | header.columns if header.is_partial else header.columns
    state = replace(state, declared=new, declared_ms=max(state.declared_ms, newest_ms))
    if not old or old == new:
        return state
    state = _renamed(state, _renames(old, new))
    state = _without_fields(state, old.keys() - new.keys())
    for field, kind in database_format(header, (), (), ())[0].fields:
        column = state.column_of(field)
        if column and not column.is_given and kind.kind != "null" and old.get(field, new[field]) != new[field]:
            wanted = _column_type(kind)
            if field not in (state.key or ()) or is_empty or _keeps_column(column.type, wanted):
                state = _retyped(state, column, wanted)
            elif may_rewrite and header.source == DEBEZIUM and _is_exact_cast(column, old[field], new[field], wanted):
                state = _with_column(state, column, replace(column, type=wanted))  # Debezium sends no new generation
            else:
                hint = f"The sink continues if the source begins a new generation a few seconds later. If not: {REFILL}"
                raise RefillError(f"the key column {field} of {header.table} became {new[field]}.", hint=hint)
    return replace(state, former=(*state.former, digest(old))[-FORMER_MAX:])


def _is_exact_cast(column: TableColumn, old: str, new: str, wanted: FieldType) -> bool:
    """Whether the declared type ``new`` is a decimal of a fixed size that holds all numbers of the type ``old``."""
    is_decimal = wanted.kind == "decimal" and not wanted.is_open
    return is_decimal and column.type.kind in ("int64", "decimal") and widened(old, new) == new


def _column_type(declared: FieldType) -> FieldType:
    return types.finalized(types.observed([], declared), can_grow=True)


def _keeps_column(present: FieldType, wanted: FieldType) -> bool:
    """Whether a column can get the wanted type in place, so that its stored values stay valid."""
    if present.kind == wanted.kind == "list":
        return _keeps_column(present.item, wanted.item)
    if present.kind != wanted.kind and wanted.kind in ("string", "json", "uuid"):  # strings with different content
        return False
    return can_promote(arrow_type(present, FORM), arrow_type(wanted, FORM))


def _renames(old: Mapping[str, str], new: Mapping[str, str]) -> dict[str, str]:
    """Infer which columns were renamed, and return their new names by their old ones.

    A new name counts as a rename if it has the position and type of a name that is gone, and a column that already
    existed follows it. It cannot then be an added column, since a database adds columns at the end.
    """
    last_kept = max((index for index, name in enumerate(new) if name in old), default=0)
    pairs = zip(old, list(new)[:last_kept], strict=False)
    return {was: now for was, now in pairs if was not in new and now not in old and old[was] == new[now]}


def _renamed(state: ColumnState, renames: Mapping[str, str]) -> ColumnState:
    for was, now in renames.items():
        column = state.column_of(was)
        if column is None or column.name in state.outgoing or state.column_of(now):
            continue
        others = tuple(other for other in state.layout.columns if other is not column and other.field != now)
        renamed = replace(state.layout, columns=others).with_fields({now: column.type}).columns[-1]
        names = {renamed.name if name == column.name else name: stored for name, stored in state.names.items()}
        state = replace(_with_column(state, column, renamed), names=names)
    return state


def _with_column(state: ColumnState, old: TableColumn, new: TableColumn) -> ColumnState:
    columns = tuple(new if column is old else column for column in state.layout.columns)
    return replace(state, layout=replace(state.layout, columns=columns))


def _without_fields(state: ColumnState, fields: Collection[str]) -> ColumnState:
    dropped = {column.name for column in state.layout.columns if column.field in fields}
    state = without_outgoing(state, dropped)
    columns = tuple(column for column in state.layout.columns if column.name not in dropped)
    names = {name: stored for name, stored in state.names.items() if name not in dropped}
    return replace(state, layout=replace(state.layout, columns=columns), names=names)


def _retyped(state: ColumnState, column: TableColumn, wanted: FieldType) -> ColumnState:
    """Change a column's type. If Iceberg cannot promote it, the old column is kept until the new one is filled."""
    state = _with_column(state, column, replace(column, type=wanted))
    if _keeps_column(column.type, wanted):
        return state
    names, outgoing = dict(state.names), dict(state.outgoing)
    stored = names.pop(column.name, None)
    if column.name not in outgoing:  # otherwise the copy begins again, and readers keep the oldest column
        taken = {other.name.lower() for other in state.layout.columns}
        outgoing[column.name] = replace(column, name=free_name(f"{column.name}__outgoing", "", taken, state.declared))
        names |= {outgoing[column.name].name: stored} if stored else {}
    return replace(state, names=names, outgoing=outgoing)


def without_outgoing(state: ColumnState, successors: Collection[str]) -> ColumnState:
    """Return ``state`` without the outgoing (old-type) versions of the columns named in ``successors``."""
    dropped = {column.name for name, column in state.outgoing.items() if name in successors}
    return replace(
        state,
        outgoing={name: column for name, column in state.outgoing.items() if name not in successors},
        names={name: stored for name, stored in state.names.items() if name not in dropped},
    )
