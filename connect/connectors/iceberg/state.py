"""What the sink stores in a table, in the commits that write its rows.

The position (the topic's offsets) is in each snapshot's summary, so a rollback reverts it with the rows. A table
property has a copy of the position, in case another program has rewritten the table and expired all snapshots of the
sink. The copy is used only if the sequence numbers show that the table still has the sink's last commit.

The definition of the columns is only in a table property, since it belongs to the schema, which a rollback keeps.
"""

from collections.abc import Iterator, Sequence

import msgspec
import pyarrow as pa
from msgspec.structs import replace
from pyiceberg.manifest import ManifestContent
from pyiceberg.table import Table
from pyiceberg.table.snapshots import Snapshot
from pyiceberg.types import IcebergType, ListType, MapType, StructType

from ottla.client import ConfigError
from ottla.client.spi.origins import Position
from ottla.client.spi.tables import (
    RECORD_COLUMNS,
    TableColumn,
    TableLayout,
    arrow_type,
    field_types as types,
    free_name,
    given_types,
)

from ...checkpoints import Checkpoint
from ..parquet.layouts import FORM
from .manifests import live_entries

POSITION, SEQUENCE, DEFINITION, CREATED = "ottla.position", "ottla.sequence", "ottla.definition", "ottla.created"
CATALOG = "ottla.catalog"
"""The table property with the address of the catalog through which the sink writes. See ``locations``."""
REFILL = "Drop the table, or change the setting table. The sink then writes the topic from its beginning."


class RefillError(ConfigError):
    """A table cannot follow a migration of its source, and must be written again."""


class TablePosition(msgspec.Struct, frozen=True, omit_defaults=True):
    """How far a topic has been written to its Iceberg table, with the change data capture state at that point."""

    topic: str
    topic_id: str
    offsets: dict[int, int] = {}
    """The offset after the last record of each partition."""
    facts: list[tuple[tuple[int, tuple[str, ...]], int]] = []
    """The generations of a captured table: the items of ``Facts.known``."""
    copy: tuple[str, str, str, int] | None = None
    """The source, schema, table and number of the newest generation, if that began with a copy of all rows."""
    writers: list[tuple[Checkpoint, list[int]]] = []
    """The rest of the checkpoints, each with the partitions that share it. Earlier releases drop this field."""
    positions: dict[int, Position | None] = {}
    """The part of a checkpoint that differs in each partition."""

    def checkpoints(self) -> dict[int, Checkpoint]:
        known = {number: checkpoint for checkpoint, numbers in self.writers for number in numbers}
        released = Checkpoint(self.topic, 0, 0, self.topic_id)
        return {
            number: replace(
                known.get(number, released), partition=number, offset=end, position=self.positions.get(number)
            )
            for number, end in self.offsets.items()
        }

    def with_checkpoints(self, new: Sequence[Checkpoint]) -> "TablePosition":
        checkpoints, writers = (
            self.checkpoints() | {each.partition: each for each in new},
            dict[Checkpoint, list[int]](),
        )
        for number, each in checkpoints.items():
            writers.setdefault(replace(each, partition=0, offset=0, position=None), []).append(number)
        offsets = {number: each.offset for number, each in checkpoints.items()}
        positions = {number: each.position for number, each in checkpoints.items()}
        return replace(self, topic_id=new[0].topic_id, offsets=offsets, writers=[*writers.items()], positions=positions)


class Sequences(msgspec.Struct, frozen=True):
    """The sequence number of the sink's last snapshot, and the highest one among that snapshot's data files."""

    snapshot: int
    files: int = 0


class ColumnState(msgspec.Struct, frozen=True):
    """The definition of a table's columns.

    A column has two names. Rows in memory use the one in ``layout`` or ``outgoing``, and ``names`` maps that to the one
    in the Iceberg schema.
    """

    layout: TableLayout = TableLayout(keys="schema", key_type=types.NULL, reads_types=True)
    names: dict[str, str] = {}
    """For each column that the table already has, its name in the current Iceberg schema."""
    key: tuple[str, ...] | None = None
    """The fields that identify a row. Empty if rows are appended, and None until that is known."""
    declared: dict[str, str] = {}
    """The newest column types of a captured table."""
    declared_ms: int = -1
    """The timestamp of the newest record that had the types in ``declared``."""
    is_transformed: bool = False
    """Whether records have declared only some of the columns. No column is dropped or renamed then."""
    former: tuple[int, ...] = ()
    """The digests of earlier values of ``declared``, which identify records from before a migration."""
    outgoing: dict[str, TableColumn] = {}
    """The columns that still have their old type, by the names of their replacements. See ``migrations``."""
    ids: dict[str, int] = {}
    """The field id for each value of ``names``. Release 0.3.0 did not store them."""
    renamed: dict[str, str] = {}
    """The names that other programs have given to columns. The sink keeps them."""

    def column_of(self, field: str) -> TableColumn | None:
        """Return the first column with a known type that stores this field of the records, or None."""
        columns = (column for column in self.layout.columns if column.field == field and column.type.kind != "null")
        return next(columns, None)

    @property
    def key_columns(self) -> list[TableColumn]:
        """The columns of the key. Empty until all have a type."""
        columns = [column for field in self.key or () if (column := self.column_of(field))]
        return columns if len(columns) == len(self.key or ()) else []


def name_of(table: Table) -> str:
    """Return a table's name with its namespace."""
    return ".".join(table.name())


def as_text(state: msgspec.Struct) -> str:
    """Encode state as JSON, for a table property or a snapshot's summary."""
    return msgspec.json.encode(state).decode()


def ancestors(table: Table, snapshot_id: int | None) -> list[Snapshot]:
    """Return a snapshot and its ancestors, the newest first. pyiceberg's own function takes quadratic time."""
    by_id, line = {snapshot.snapshot_id: snapshot for snapshot in table.snapshots()}, []
    while snapshot_id is not None and (snapshot := by_id.pop(snapshot_id, None)) is not None:
        line.append(snapshot)
        snapshot_id = snapshot.parent_snapshot_id
    return line


def stored_position(table: Table | None, topic: str) -> TablePosition:
    """Return the position in a table. Raises ConfigError if it is that of a topic with another name."""
    if table is None or (text := _position_text(table)) is None:
        return TablePosition(topic, "")
    position = msgspec.json.decode(text, type=TablePosition)
    if position.topic != topic:
        raise ConfigError(
            f"the topics {position.topic} and {topic} both have the table {name_of(table)}.",
            hint="Change the setting table, or use a sink for each, so that each topic has its own.",
        )
    return position


def _own_position(snapshot: Snapshot) -> str | None:
    return None if snapshot.summary is None else snapshot.summary[POSITION]


def _position_text(table: Table) -> str | None:
    """Return the sink's position in a table as JSON, or None if it has none.

    It comes from the sink's newest snapshot in the current history, or if those have expired, from a table property.
    Raises ConfigError after a rollback from which the sink cannot resume.
    """
    newest: str | None = table.properties.get(POSITION)
    line = ancestors(table, table.metadata.current_snapshot_id)
    for snapshot in line:
        if text := _own_position(snapshot):
            if text != newest:
                _check_rollback(table, snapshot)
            return text
    if newest is not None and _lacks_last_commit(table, line):
        raise ConfigError(
            f"the table {name_of(table)} seems to be rolled back to a snapshot of another program, and the sink's "
            "snapshots before that have expired. So it is unknown which records the table has.",
            hint=f"Make a later snapshot the current one, if there is one. Otherwise: {REFILL} If there was no "
            f"rollback, remove the table property {SEQUENCE}.",
        )
    return newest


def _lacks_last_commit(table: Table, line: list[Snapshot]) -> bool:
    """Whether the table may have been rolled back to before the sink's last commit.

    ``line`` is the current snapshot and its ancestors, the newest first. None of them was written by the sink.
    """
    if SEQUENCE in table.properties:
        last = msgspec.json.decode(table.properties[SEQUENCE], type=Sequences)
    else:
        last = Sequences(
            max((each.sequence_number or 0 for each in table.snapshots() if _own_position(each)), default=0)
        )
    if (line[-1].sequence_number or 0 if line else 0) < last.snapshot:
        return True
    # A compaction gives its files the sequence number at which it has started, so it cannot hide a rollback.
    entries = live_entries(table, ManifestContent.DATA) if last.files else ()
    return bool(entries) and max(entry.sequence_number or 0 for entry in entries) < last.files


def _check_rollback(table: Table, snapshot: Snapshot) -> None:
    """Raise ConfigError if the snapshot has columns that were dropped since. A rollback does not restore them."""
    schema = table.schemas().get(snapshot.schema_id or 0)
    if schema is not None and schema.field_ids - table.schema().field_ids:
        raise ConfigError(
            f"the table {name_of(table)} was rolled back to a snapshot with columns that its schema no longer has. "
            "Readers get null in the columns that have replaced them.",
            hint=f"Make a later snapshot the current one, if there is one. Otherwise: {REFILL}",
        )


def stored_columns(table: Table | None) -> ColumnState:
    """Return a table's definition, with the columns that other programs have added or renamed. Raises ConfigError."""
    if table is None:
        return ColumnState()
    state = _following_ids(table, msgspec.json.decode(table.properties.get(DEFINITION, "{}"), type=ColumnState))
    _check_nested_fields(table, state)
    schema, known = table.schema(), set(state.names.values())
    if not (added := [field.name for field in schema.fields if field.name not in known]):
        return state
    # After a rename, another program may add a column with the former name. No field of the records belongs to that.
    own = {
        free_name(name, name, set(map(str.lower, state.names)), added) if name in state.names else name: name
        for name in added
    }
    arrow = schema.as_arrow()
    given = given_types(
        {name: arrow.field(shown).type for name, shown in own.items() if name not in RECORD_COLUMNS}
    ).fields
    columns = [column for column in state.layout.columns if column.name not in given]
    columns += (TableColumn(name, name, kind, is_given=True) for name, kind in given.items())
    renamed = state.renamed | {name: shown for name, shown in own.items() if name != shown}
    return replace(
        state, layout=replace(state.layout, columns=tuple(columns)), names=state.names | own, renamed=renamed
    )


def _following_ids(table: Table, state: ColumnState) -> ColumnState:
    """Update ``state`` for columns that other programs have renamed. Raises ConfigError if a column was dropped."""
    present = {field.field_id: field.name for field in table.schema().fields}
    ids = state.ids or _ids_by_history(table, set(state.names.values()))
    now = {stored: present.get(ids.get(stored, -1)) for stored in state.names.values()}
    unclaimed, names = set(present.values()) - set(now.values()), dict[str, str]()
    for name, stored in state.names.items():
        if (shown := now[stored] or (stored if stored in unclaimed else None)) is None:
            problem = f"another program has dropped the column {stored} of the table {name_of(table)}."
            raise ConfigError(
                problem, hint="Add it again. It is then null in the stored rows, until the source sends them again."
            )
        names[name] = shown
    renamed = {name: shown for name, shown in names.items() if shown != state.names[name]}
    return replace(state, names=names, renamed=state.renamed | renamed)


def _check_nested_fields(table: Table, state: ColumnState) -> None:
    """Raise ConfigError if a struct lacks a field that the sink has written. It finds those by name, not by id."""
    present = {field.name: field.field_type for field in table.schema().fields}
    for column in state.layout.columns:
        if column.type.fields and (name := state.names.get(column.name)):
            for path in _missing_fields(name, arrow_type(column.type, FORM), present[name]):
                raise ConfigError(
                    f"another program has renamed or dropped the field {path} of the table {name_of(table)}.",
                    hint="Give it that name again. Or add a field of that name, which is null in the stored rows.",
                )


def _missing_fields(path: str, written: pa.DataType, present: IcebergType) -> Iterator[str]:
    if isinstance(present, StructType) and pa.types.is_struct(written):
        kinds = {field.name: field.field_type for field in present.fields}
        for field in written:
            inner = f"{path}.{field.name}"
            yield from _missing_fields(inner, field.type, kinds[field.name]) if field.name in kinds else [inner]
    elif isinstance(present, ListType) and pa.types.is_list(written):
        yield from _missing_fields(path, written.value_type, present.element_type)
    elif isinstance(present, MapType) and pa.types.is_map(written):
        yield from _missing_fields(path, written.item_type, present.value_type)


def _ids_by_history(table: Table, names: set[str]) -> dict[str, int]:
    """Recover the Iceberg field ids by column name from the schema history, for a ``ColumnState`` stored without ids.

    Uses the first schema that has all ``names``, trying that of the sink's last snapshot first, then newest to oldest.
    """
    own = [snapshot for snapshot in table.snapshots() if _own_position(snapshot)]
    last_id = max(own, key=lambda snapshot: snapshot.sequence_number or 0).schema_id if own else None
    for schema in sorted(table.schemas().values(), key=lambda each: (each.schema_id != last_id, -each.schema_id)):
        if names <= (ids := {field.name: field.field_id for field in schema.fields}).keys():
            return ids
    return {}
