"""The Iceberg schema and partition spec for rows in Arrow. It does no I/O.

A field keeps its id while Iceberg can promote its type. Otherwise the field gets a new id, and all data files are
rewritten. Such a rewrite happens only where the conversion widens a type without changing a value, as from integers to
floats, and only in small tables.

Spark refuses a table with a column of the type ``time``, or with the name of one of Iceberg's metadata columns. So if
the plan is ``for_spark``, new columns avoid that type and those names.
"""

from collections.abc import Iterator, Sequence
from itertools import count
from typing import Any, NamedTuple
from uuid import UUID

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace
from pyiceberg import types as iceberg
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.partitioning import PARTITION_FIELD_ID_START, PartitionField, PartitionSpec
from pyiceberg.schema import Schema, make_compatible_name
from pyiceberg.table import Table
from pyiceberg.transforms import parse_transform
from pyiceberg.types import IcebergType, ListType, MapType, NestedField, StructType

from ottla.client import ConfigError
from ottla.client.spi.tables import FieldType, arrow_type

from ..parquet.layouts import FORM
from .settings import partition_term
from .state import CREATED, REFILL, ColumnState, RefillError, name_of

_PRIMITIVES: dict[pa.DataType, IcebergType] = {
    **dict.fromkeys((pa.int8(), pa.int16(), pa.int32(), pa.uint8(), pa.uint16()), iceberg.IntegerType()),
    **dict.fromkeys((pa.uint32(), pa.int64(), *map(pa.duration, ("s", "ms", "us", "ns"))), iceberg.LongType()),
    **dict.fromkeys((pa.string(), pa.null()), iceberg.StringType()),  # null is the item of lists that were all empty
    pa.bool_(): iceberg.BooleanType(),
    pa.float32(): iceberg.FloatType(),
    pa.float64(): iceberg.DoubleType(),
    pa.binary(): iceberg.BinaryType(),
    pa.date32(): iceberg.DateType(),
}
_PROMOTIONS = (iceberg.IntegerType, iceberg.LongType), (iceberg.FloatType, iceberg.DoubleType)
_WRITTEN_AS = (
    (iceberg.UUIDType, iceberg.StringType),
    (iceberg.FixedType, iceberg.BinaryType),
    (iceberg.StringType, iceberg.TimeType),
)
"""Pairs of a column's type and another type whose values are cast to it, so that the column can stay as it is."""
_METADATA_COLUMNS = (
    "_file _pos _spec_id _row_id _last_updated_sequence_number _change_type _change_ordinal _commit_snapshot_id"
)
UNRESERVED = {"_partition": "_topic_partition", "_deleted": "_is_deleted"} | {
    name: f"{name}_" for name in _METADATA_COLUMNS.split()
}
"""The names that Iceberg reserves, and those that columns get instead."""


def _primitive(kind: pa.DataType) -> IcebergType:
    if pa.types.is_decimal(kind):
        return iceberg.DecimalType(kind.precision, kind.scale)
    if pa.types.is_timestamp(kind):
        return iceberg.TimestamptzType() if kind.tz else iceberg.TimestampType()
    return iceberg.TimeType() if pa.types.is_time(kind) else _PRIMITIVES[kind]


def _is_promotion(present: IcebergType, wanted: IcebergType) -> bool:
    """Whether the types are equal, or Iceberg can promote ``present`` to ``wanted`` without changing files.

    pyiceberg's own rule also lets the scale of a decimal change, which changes the values in existing files.
    """
    if isinstance(present, iceberg.DecimalType) and isinstance(wanted, iceberg.DecimalType):
        return present.scale == wanted.scale and present.precision <= wanted.precision
    return present == wanted or (type(present), type(wanted)) in _PROMOTIONS


def can_promote(present: pa.DataType, wanted: pa.DataType) -> bool:
    """Whether Iceberg can promote a scalar column from ``present`` to ``wanted``, without rewriting data files."""
    if pa.types.is_nested(present) or pa.types.is_nested(wanted):
        return False
    return _is_promotion(_primitive(present), _primitive(wanted))


def keeps_files(present: FieldType, wanted: FieldType) -> bool:
    """Whether a column's type can change from ``present`` to ``wanted`` without rewriting the table's data files."""
    if (stored := arrow_type(present, FORM)) == pa.null():  # so it is in no file
        return True
    builder = _FieldBuilder(0, for_spark=False)
    builder.field("column", arrow_type(wanted, FORM), builder.field("column", stored, None))
    return not builder.replaced


class _FieldBuilder:
    """Derives Iceberg's fields from Arrow's types, and assigns their ids."""

    def __init__(self, last_id: int, *, for_spark: bool) -> None:
        self._ids, self._for_spark = count(last_id + 1), for_spark
        self.replaced: list[str] = []

    def field(self, name: str, wanted: pa.DataType, present: NestedField | None) -> NestedField:
        if present is not None:
            if (kind := self._evolved(present.field_type, wanted)) is not None:
                return present.model_copy(update={"name": name, "field_type": kind})
            self.replaced.append(name)
        return NestedField(next(self._ids), name, self._new(wanted), required=False)

    def _new(self, wanted: pa.DataType) -> IcebergType:
        if pa.types.is_struct(wanted):
            return StructType(*(self.field(field.name, field.type, None) for field in wanted))
        if pa.types.is_map(wanted):
            key, value = self._new(wanted.key_type), self._new(wanted.item_type)
            return MapType(next(self._ids), key, next(self._ids), value, value_required=False)
        if pa.types.is_list(wanted):
            return ListType(next(self._ids), self._new(wanted.value_type), element_required=False)
        return iceberg.StringType() if self._for_spark and pa.types.is_time(wanted) else _primitive(wanted)

    def _evolved(self, present: IcebergType, wanted: pa.DataType) -> IcebergType | None:
        if pa.types.is_nested(wanted):
            return self._evolved_container(present, wanted)
        kind = _primitive(wanted)
        if _is_promotion(kind, present) or (type(present), type(kind)) in _WRITTEN_AS:
            return present
        return kind if _is_promotion(present, kind) else None

    def _evolved_container(self, present: IcebergType, wanted: pa.DataType) -> IcebergType | None:
        if isinstance(present, StructType) and pa.types.is_struct(wanted):
            fields = {field.name: field for field in present.fields}
            fields |= {field.name: self.field(field.name, field.type, fields.get(field.name)) for field in wanted}
            return StructType(*fields.values())
        if isinstance(present, ListType) and pa.types.is_list(wanted):
            item = self._evolved(present.element_type, wanted.value_type)
            return None if item is None else ListType(present.element_id, item, present.element_required)
        if isinstance(present, MapType) and pa.types.is_map(wanted):
            item = self._evolved(present.value_type, wanted.item_type)
            if item is not None:
                return MapType(present.key_id, present.key_type, present.value_id, item, present.value_required)
        return None


class SchemaPlan(NamedTuple):
    """The schema of a table after a commit."""

    schema: Schema
    arrow: pa.Schema
    """The same columns, with the names that rows have in memory."""
    state: ColumnState
    sources: dict[str, str]
    """For each column that the table already has, its name in the schema before the commit."""
    replaced: list[str]
    """The fields that get new ids, so that their values must be rewritten."""


def plan_schema(table: Table | None, state: ColumnState, rows: pa.Schema, *, for_spark: bool = True) -> SchemaPlan:
    """Plan a schema that holds ``rows``: the table's own, evolved, or a new one without a table. Raises ConfigError."""
    present = {field.name: field for field in table.schema().fields} if table else {}
    builder = _FieldBuilder(table.metadata.last_column_id if table else 0, for_spark=for_spark)
    fields = {
        name: builder.field(shown, rows.field(name).type, present.get(state.names.get(name, "")))
        for name, shown in _shown_names(state, rows, for_spark=for_spark)
    }
    fields |= {name: present[stored] for name, stored in state.names.items() if name not in fields}
    identifiers = _identifiers(table, state, fields)
    try:
        schema = Schema(*fields.values(), identifier_field_ids=identifiers)
    except ValueError as error:
        hint = 'Give the top-level field the type "json" in the setting columns, and use a new table.'
        raise ConfigError(f"the fields make no schema of Iceberg: {error}.", hint=hint) from error
    if table:
        _check_partition_columns(table, schema)
    kinds = schema_to_pyarrow(schema, include_field_ids=False).types
    after = replace(
        state,
        names={name: field.name for name, field in fields.items()},
        ids={field.name: field.field_id for field in fields.values()} if table else {},  # a catalog assigns its own
        renamed={name: shown for name, shown in state.renamed.items() if name in fields},
    )
    return SchemaPlan(schema, pa.schema(zip(fields, kinds, strict=True)), after, state.names, builder.replaced)


def _identifiers(table: Table | None, state: ColumnState, fields: dict[str, NestedField]) -> list[int]:
    """Return the identifier field ids (the primary key) of the new schema.

    If the sink creates or created the table, this also changes ``fields``: only the key's fields are ``required``.
    """
    if table and CREATED not in table.properties:
        ids = {field.field_id for field in fields.values()}
        return list(table.schema().identifier_field_ids) if ids >= {*table.schema().identifier_field_ids} else []
    has_float = any(column.type.kind.startswith("float") for column in state.key_columns)  # which Iceberg forbids
    key = [] if has_float else [column.name for column in state.key_columns]
    for name, field in fields.items():
        fields[name] = field.model_copy(update={"required": name in key})
    return sorted(fields[name].field_id for name in key)


def _shown_names(state: ColumnState, rows: pa.Schema, *, for_spark: bool) -> Iterator[tuple[str, str]]:
    """Yield each column's name in memory and its name in the table.

    Names are changed where they would collide with the path of a nested field, or after they are escaped for Parquet.
    """
    fixed = {name: stored for name, stored in state.names.items() if name in UNRESERVED} | state.renamed
    chosen = (UNRESERVED if for_spark else {}) | fixed
    for new, old in state.outgoing.items():
        fixed.pop(new, None)
        chosen |= {new: f"{chosen.get(new, new)}__new", old.name: fixed.get(old.name) or chosen.get(new, new)}
    parents = tuple(f"{chosen.get(field.name, field.name)}." for field in rows if pa.types.is_nested(field.type))
    own = {name for name in rows.names if chosen.get(name, name) == name}
    taken = {make_compatible_name(fixed[name]) for name in rows.names if name in fixed}
    for name in rows.names:
        shown = chosen.get(name, name)
        if name not in fixed:
            shown = shown.replace(".", "_") if shown.startswith(parents) else shown
            while make_compatible_name(shown) in taken or (shown != name and shown in own):
                shown += "_"
            taken.add(make_compatible_name(shown))
        yield name, shown


def _check_partition_columns(table: Table, schema: Schema) -> None:
    sources = {field.source_id for field in table.spec().fields} | {key.source_id for key in table.sort_order().fields}
    for lost in sources - schema.field_ids:
        raise RefillError(
            f"the table {name_of(table)} is partitioned or sorted by {table.schema().find_column_name(lost)}, which "
            "was dropped or has another type now.",
            hint=REFILL,
        )


def spark_problems(table: Table) -> Iterator[str]:
    """Yield what keeps Spark from reading a table, with the remedy."""
    schema, quoted = table.schema(), ".".join(f"`{part.replace('`', '``')}`" for part in table.name())
    for name in (field.name for field in schema.fields if field.name in UNRESERVED):
        statement = f"ALTER TABLE {quoted} RENAME COLUMN {name} TO {UNRESERVED[name]}"
        yield f"Iceberg reserves the name {name}, so Spark cannot read all columns. Rename it: {statement}"
    for field_id in sorted(schema.field_ids):
        if isinstance(schema.find_type(field_id), iceberg.TimeType):
            path = schema.find_column_name(field_id)
            yield f"{path} has the type time, so Spark cannot read the table. In a new table it is a string."


def _column_of(term: str, state: ColumnState) -> tuple[str, str]:
    """Return the current column name and the transform of a ``partition_by`` term, which may use a former name."""
    column, transform_name = partition_term(term)
    return state.names.get(column, column), transform_name


def partition_spec(plan: SchemaPlan, terms: Sequence[str]) -> tuple[PartitionSpec, list[str]]:
    """Return the spec for ``partition_by``, and the terms whose columns the schema lacks. Raises ConfigError."""
    schema = plan.schema
    fields, unused, taken = list[PartitionField](), list[str](), set(schema.column_names)
    for term in dict.fromkeys(terms):
        column, transform_name = _column_of(term, plan.state)
        if column not in schema.column_names:
            unused.append(term)
            continue
        source, transform = schema.find_field(column), parse_transform(transform_name)
        if not transform.can_transform(source.field_type) or str(source.field_type) in ("float", "double"):
            hint = "Give the column another type in the setting columns, or change partition_by."
            raise ConfigError(f"partition_by has {term}, but {column} has the type {source.field_type}.", hint=hint)
        name = make_compatible_name(column)
        if transform_name != "identity" or name != column:
            name += f"_{transform_name.partition('[')[0]}"
            while name in taken:
                name += "_"
        taken.add(name)
        fields.append(PartitionField(source.field_id, PARTITION_FIELD_ID_START + len(fields), transform, name))
    return PartitionSpec(*fields), unused


def unapplied_terms(table: Table, state: ColumnState, terms: Sequence[str]) -> Iterator[str]:
    """Yield the ``partition_by`` terms that are missing from a table's partition spec although their column exists."""
    schema = table.schema()
    applied = {(schema.find_column_name(field.source_id), str(field.transform)) for field in table.spec().fields}
    for term in terms:
        column, transform_name = _column_of(term, state)
        if column in schema.column_names and (column, transform_name) not in applied:
            yield term


def conformed(rows: pa.Table, schema: pa.Schema) -> pa.Table:
    """Cast ``rows`` to ``schema``, whose types may be wider. Missing columns are filled with nulls."""
    present = dict(zip(rows.column_names, rows.columns, strict=True))
    columns = [
        pa.chunked_array([_cast(chunk, field.type) for chunk in present[field.name].chunks], field.type)
        if field.name in present
        else pa.nulls(len(rows), field.type)
        for field in schema
    ]
    return pa.table(columns, schema=schema)


def check_microseconds(rows: pa.Table) -> None:
    """Raise ConfigError if ``conformed`` would cut the nanoseconds off a time."""
    for name, column in zip(rows.column_names, rows.columns, strict=True):
        if "[ns" in str(column.type) and any(map(_has_nanoseconds, column.chunks)):
            raise ConfigError(
                f"{name!r:.200} has nanoseconds, and Iceberg keeps only microseconds.",
                hint='To cut them, set errors.tolerance = "all". To keep them, write to a new table in which the '
                'setting columns gives it the type "string".',
            )


def _has_nanoseconds(array: Any) -> bool:
    if pa.types.is_struct(array.type):
        return any(map(_has_nanoseconds, array.flatten()))
    if pa.types.is_nested(array.type):
        return _has_nanoseconds(array.values)
    if not (pa.types.is_timestamp(array.type) or pa.types.is_time64(array.type)) or array.type.unit != "ns":
        return False
    values = array.cast(pa.int64())
    return bool(pc.not_equal(pc.multiply(pc.divide(values, 1000), 1000), values).true_count)


def _cast(array: pa.Array, kind: pa.DataType) -> pa.Array:
    if array.type == kind:
        return array
    if array.null_count == len(array):
        return pa.nulls(len(array), kind)
    if pa.types.is_nested(kind):
        return _cast_container(array, kind)
    if kind == pa.uuid() and pa.types.is_string(array.type):
        return pa.array([text and UUID(text).bytes for text in array.to_pylist()], kind)
    if pa.types.is_integer(array.type) and pa.types.is_decimal(kind):  # Arrow judges by the type, not by the values
        array = array.cast(pa.decimal128(20))
    return pc.cast(array, options=pc.CastOptions(kind, allow_time_truncate=True))


def _cast_container(array: Any, kind: pa.DataType) -> pa.Array:
    if pa.types.is_struct(kind):
        children = dict(zip(array.type.names, array.flatten(), strict=True))
        fields = [_cast(children.get(field.name, pa.nulls(len(array))), field.type) for field in kind]
        return pa.StructArray.from_arrays(fields, fields=list(kind), mask=array.is_null())
    array = pa.concat_arrays([array]) if array.offset else array  # Arrow takes no mask for a slice
    if pa.types.is_map(kind):
        keys, items = _cast(array.keys, kind.key_type), _cast(array.items, kind.item_type)
        return pa.MapArray.from_arrays(array.offsets, keys, items, kind, mask=array.is_null())
    items = _cast(array.values, kind.value_type)
    return pa.LargeListArray.from_arrays(array.offsets.cast(pa.int64()), items, kind, mask=array.is_null())
