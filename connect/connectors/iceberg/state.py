"""What the sink stores in a table, in the commits that write its rows.

The position belongs to the rows, so it is in each snapshot's summary, and a rollback takes it back. A table property
has a copy, for the case that another program has rewritten the table and expired all snapshots of the sink.

The definition belongs to the schema, which a rollback does not change. It is only a property.
"""

import msgspec
from msgspec.structs import replace
from pyiceberg.table import Table
from pyiceberg.table.snapshots import Snapshot, ancestors_of

from ottla.client import ConfigError
from ottla.client.spi.tables import RECORD_COLUMNS, TableColumn, TableLayout, field_types as types, given_types

POSITION, DEFINITION, CREATED = "ottla.position", "ottla.definition", "ottla.created"
REFILL = "Drop the table, or change the setting table. The sink then writes the topic from its beginning."


class TablePosition(msgspec.Struct, frozen=True, omit_defaults=True):
    """How much of a topic a table has."""

    topic: str
    topic_id: str
    offsets: dict[int, int] = {}
    """The offset after the last record of each partition."""
    facts: list[tuple[tuple[int, tuple[str, ...]], int]] = []
    """The generations of a captured table: the items of ``Facts.known``."""


class ColumnState(msgspec.Struct, frozen=True):
    """The definition of a table's columns. In memory, rows have the names of ``layout`` and ``outgoing``."""

    layout: TableLayout = TableLayout(keys="schema", key_type=types.NULL, reads_types=True)
    names: dict[str, str] = {}
    """The name in the table's current schema of each column that exists there."""
    key: tuple[str, ...] | None = None
    """The fields that identify a row. Empty if rows are appended, and None until that is known."""
    declared: dict[str, str] = {}
    """The newest column types of a captured table."""
    declared_ms: int = -1
    """The timestamp of the newest record that had them."""
    is_transformed: bool = False
    """Whether records have declared only some of the columns. No column is dropped or renamed then."""
    former: tuple[int, ...] = ()
    """The digests of earlier values of ``declared``."""
    outgoing: dict[str, TableColumn] = {}
    """The columns with a previous type, by the names of those that will replace them. See ``migrations``."""

    def column_of(self, field: str) -> TableColumn | None:
        """Return the first column of a field, if its type is known."""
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


def as_properties(position: TablePosition, state: ColumnState) -> dict[str, str]:
    """Return the table properties that store both."""
    return {POSITION: msgspec.json.encode(position).decode(), DEFINITION: msgspec.json.encode(state).decode()}


def position_by_name(table: Table | None, topic: str) -> TablePosition:
    """Return a table's position with the id that it was stored for. Raises ConfigError if it has another name."""
    if table is None or (text := _position_text(table)) is None:
        return TablePosition(topic, "")
    position = msgspec.json.decode(text, type=TablePosition)
    if position.topic != topic:
        raise ConfigError(
            f"the topics {position.topic} and {topic} both have the table {name_of(table)}.",
            hint="Change the setting table, or use a sink for each, so that each topic has its own.",
        )
    return position


def stored_position(table: Table | None, topic: str, topic_id: str) -> TablePosition:
    """Return how much of a topic its table has. Raises ConfigError if the table belongs to another topic."""
    position = position_by_name(table, topic)
    if table is not None and position.offsets and topic_id not in ("", position.topic_id):
        raise ConfigError(
            f"the topic {topic} was deleted and created again, or is in another cluster. The table {name_of(table)} "
            "has offsets of the old one, so new records would count as written.",
            hint=REFILL,
        )
    return replace(position, topic_id=topic_id)


def _position_text(table: Table) -> str | None:
    newest: str | None = table.properties.get(POSITION)
    for snapshot in ancestors_of(table.current_snapshot(), table.metadata):
        if snapshot.summary is not None and (text := snapshot.summary[POSITION]):
            if text != newest:
                _check_rollback(table, snapshot)
            return str(text)
    return newest


def _check_rollback(table: Table, snapshot: Snapshot) -> None:
    schema = table.schemas().get(snapshot.schema_id or 0)
    if schema is not None and schema.field_ids - table.schema().field_ids:
        raise ConfigError(
            f"the table {name_of(table)} was rolled back to a snapshot with columns that its schema no longer has.",
            hint=f"Make a later snapshot the current one, if there is one. Otherwise: {REFILL}",
        )


def stored_columns(table: Table | None) -> ColumnState:
    """Return the definition of a table. The columns of other programs keep their types. Raises ConfigError."""
    if table is None:
        return ColumnState()
    state, schema = msgspec.json.decode(table.properties.get(DEFINITION, "{}"), type=ColumnState), table.schema()
    present, known = [field.name for field in schema.fields], set(state.names.values())
    if missing := sorted(known.difference(present)):
        problem = f"another program has dropped or renamed the column {missing[0]} of the table {name_of(table)}."
        raise ConfigError(problem, hint="Rename it back, or add it again.")
    if not (added := [name for name in present if name not in known]):
        return state
    arrow = schema.as_arrow()
    given = given_types({name: arrow.field(name).type for name in added if name not in RECORD_COLUMNS}).fields
    columns = [column for column in state.layout.columns if column.name not in given]
    columns += (TableColumn(name, name, kind, is_given=True) for name, kind in given.items())
    names = state.names | {name: name for name in added}
    return replace(state, layout=replace(state.layout, columns=tuple(columns)), names=names)
