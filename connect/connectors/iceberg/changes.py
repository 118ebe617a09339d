"""Converts a topic's records to rows, and works out which columns its Iceberg table needs. It writes nothing."""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Context, Decimal, InvalidOperation
from functools import partial
from itertools import accumulate, groupby
from typing import Any, NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from ottla.client import ConfigError
from ottla.client.capture.change_events import DEBEZIUM, unwrap
from ottla.client.capture.table_headers import KEY, header
from ottla.client.spi.records import filter_records
from ottla.client.spi.schemas import SchemaCache, as_json
from ottla.client.spi.tables import (
    UNCHANGED,
    ConvertedBatch,
    RowConverter,
    TableColumn,
    TableLayout,
    arrow_type,
    json_text,
    parse_json,
    wrapped_format,
)

from ...model import Columns
from ...tasks.calls import call
from ..envelopes import needing_types
from ..parquet.evolution import MayWiden
from ..parquet.layouts import FORM, TopicConverter, misfits
from ..tables.destination import TableName
from ..tables.event_migrations import outer_rows, unsent_values
from ..tables.records import (
    RecordError,
    RecordRun,
    RecordShape,
    decode_row,
    is_envelope,
    key_value,
    listed_key,
    named_key,
    runs_of,
    text_of,
    with_binary_integer,
)
from ..tables.state import (
    Fact,
    Facts,
    advance_generations,
    ambiguous_deletions,
    current,
    unordered_deletion,
)
from .legacy import has_undeclared_fields
from .migrations import by_declared_columns, digest, is_outdated, migrated
from .schemas import conformed, keeps_files
from .settings import IcebergSettings
from .state import REFILL, ColumnState, RefillError, TablePosition

REST = "_rest"
APPEND = 'Set mode = "append".'
MISTAKEN_KEY_RECORDS = 10
"""If a table's first batch has at least this many records, and all lack a key field, the settings are at fault."""
_ConvertedRun = tuple[TableLayout | None, RecordRun, ConvertedBatch | None]
"""``(layout, run, rows)``. Layout and rows are None for an unconverted run. Later runs may change the layout."""


class RowEffect(NamedTuple):
    """What a record does to the row with its key."""

    deletes: bool = False
    keeps: frozenset[str] = frozenset()
    """The columns that keep their stored values, because the record lacks their fields."""
    needs_row: bool = False
    """Whether the source has left out values, because it expects that the table has them."""
    is_obsolete: bool = False
    """Whether a later change has removed the row in the source. The record may update a row, but inserts none."""


@dataclass
class TopicRows:
    """The rows of a topic's records, and the state of its table after them."""

    state: ColumnState
    position: TablePosition
    rows: pa.Table = None
    partitions: list[int] = field(default_factory=list)  # of each row
    offsets: list[int] = field(default_factory=list)
    times_ms: list[int] = field(default_factory=list)  # only for upserts, like the next two
    effects: list[RowEffect] = field(default_factory=list)
    record_keys: list[bytes | None] = field(default_factory=list)
    is_captured: bool = False  # whether a source has partitioned the records by the table's key
    has_partitions: bool = False  # whether the topic has several
    rounded: dict[str, str] = field(default_factory=dict)  # for a rounded column, the variant with its exact values
    replaces_all: bool = False
    may_rewrite: bool = True  # whether a column may get a type that needs a rewrite of the table
    bad: dict[tuple[int, int], str] = field(default_factory=dict)  # the reasons, by partition and offset
    skipped: Counter[str] = field(default_factory=Counter)
    unfit: list[list[str]] = field(default_factory=list)  # the names in ``_rest`` of each row that has any

    def refuse_nulls(self, column: str, reason: str, *, in_deletions: bool = True) -> None:
        """Mark the records with a null in ``column`` as bad. If ``in_deletions`` is false, deletions are exempt."""
        values = self.rows[column] if column in self.rows.column_names else pa.nulls(len(self.rows))
        for index in pc.indices_nonzero(values.is_null()).to_pylist() if values.null_count else ():
            if in_deletions or not (self.effects and self.effects[index].deletes):
                self.bad.setdefault((self.partitions[index], self.offsets[index]), reason)

    def note(self, records: Columns, converted: ConvertedBatch) -> Columns:
        """Record the offsets of converted records, and why the others failed. Returns the records that became rows."""
        failed = {error.offset: f"the value makes no row: {error.__cause__}" for error in converted.errors}
        self.bad |= {(records.partition, offset): reason for offset, reason in failed.items()}
        if failed:
            records = filter_records(records, [offset not in failed for offset in records.offsets])
        self.partitions += [records.partition] * len(records.offsets)
        self.offsets += records.offsets
        return records

    def round_decimals(self) -> None:
        """Fill the nulls of each decimal column with rounded values from its variants, so that sums include those rows.

        A variant is a further column for the values of a field that do not fit its first column.
        """
        columns = [column for column in self.state.layout.columns if column.type.kind == "decimal"]
        first = {column.field: column.name for column in reversed(columns) if column not in self.state.key_columns}
        for variant in columns:
            if (name := first.get(variant.field, variant.name)) == variant.name:
                continue
            own, kind = self.rows[name], self.rows[name].type
            exact = pc.if_else(own.is_null(), self.rows[variant.name], pa.scalar(None, self.rows[variant.name].type))
            if exact.null_count < len(exact):
                rounded = pa.array([_rounded(value, kind) for value in exact.to_pylist()], kind)
                self.rows = self.rows.set_column(
                    self.rows.schema.get_field_index(name), name, pc.coalesce(own, rounded)
                )
                self.rounded[name] = variant.name

    def converter_rule(self) -> MayWiden | None:
        """Return the test of whether a column may be widened to a type, or None if any wider type is allowed."""
        return None if self.may_rewrite else keeps_files


async def convert_topic(
    settings: IcebergSettings, registry: SchemaCache, result: TopicRows, partitions: Sequence[Columns]
) -> TopicRows:
    """Convert records into ``result``, which starts with the table's stored state, and return it. Raises ConfigError.

    ``registry`` must already have the schemas of the records.
    """
    stored_key, topic = result.state.key, result.position.topic
    may_upsert = settings.mode == "auto" and settings.values == "fields"
    has_events = settings.format == "debezium"
    upserts = may_upsert and bool(has_events or settings.keys or stored_key or any(map(_names_key, partitions)))
    if stored_key is not None and upserts != bool(stored_key):
        was, now = ("appended", "upserted") if upserts else ("upserted", "appended")
        raise ConfigError(f"the table of {topic} has {was} rows, but its records would now be {now}.", hint=REFILL)
    if upserts:
        await _UpsertConversion(settings, registry, result).convert(partitions)
        await call(result.round_decimals)
        return result
    converter = TopicConverter(settings.conversion_options(), registry, result.converter_rule())
    converted = await converter.convert(result.state.layout, partitions)
    result.state = replace(result.state, layout=converted.layout, key=())
    result.rows = pa.Table.from_batches(part.rows for part in converted.partitions)
    for records, part in zip(partitions, converted.partitions, strict=True):
        result.note(records, part)
        result.unfit += misfits(part).values()
    await call(result.round_decimals)
    return result


def unordered(topic: str, key: Sequence[str]) -> ConfigError:
    """Return the error for a topic in which the records for one row may be in several partitions."""
    return ConfigError(
        f"the records of {topic} are not partitioned by {', '.join(key)}, so it is unknown which of two records for a "
        "row is the newer one.",
        hint="Give the records those fields as their key, in a source with its setting key, and send them to a new "
        'topic. Or use a topic with one partition, or a new table with mode = "append".',
    )


def _rounded(value: Decimal | None, kind: pa.Decimal128Type) -> Decimal | None:
    """Round a value to the scale of ``kind``. Returns None if the result exceeds the precision of ``kind``."""
    if value is not None:
        with suppress(InvalidOperation):
            return value.quantize(Decimal(1).scaleb(-kind.scale), context=Context(prec=kind.precision))
    return None


def _names_key(records: Columns) -> bool:
    return any(records.headers) and any(header(headers, KEY) not in (None, b"[]") for headers in records.headers)


_UNCAPTURED_FACTS = Fact.BINARY_KEYS, Fact.EVENT_COLUMNS, Fact.NEWEST_COLUMN, Fact.NEWEST_COLUMNS_MS
"""The facts that a topic may have although its records do not name their key columns."""


class _FieldConverter(TopicConverter):
    """Converts only the fields of values. An upserted row has no columns for its record's offset and the like."""

    def rows(self, layout: TableLayout, partitions: Sequence[Columns]) -> list[ConvertedBatch]:
        selected = [*(column.name for column in layout.columns if column.type.kind != "null"), REST]
        return list(map(RowConverter(layout, self._registry.schema, selected, FORM).convert, partitions))


class _UpsertConversion:
    """Converts one batch of records to upserts and deletions for a table that has a key."""

    def __init__(self, settings: IcebergSettings, registry: SchemaCache, result: TopicRows) -> None:
        self._settings, self._registry, self._result = settings, registry, result
        self._topic = result.position.topic
        self._has_events = settings.format == "debezium"

    async def convert(self, partitions: Sequence[Columns]) -> None:
        result = self._result
        runs: list[RecordRun] = await call(self._current_runs, partitions)
        is_empty = result.replaces_all or not result.position.offsets
        self._choose_key(runs, is_empty=is_empty)
        converted: list[_ConvertedRun] = []
        for table, newest_ms, group in by_declared_columns(runs):
            upserts = [run for run in map(_with_values, _joined(group)) if run.records.offsets]
            if table is not None and is_outdated(result.state, table, newest_ms):
                converted += ((None, run, None) for run in upserts)
                continue
            samples = [run.records for run in upserts]
            if table is not None and (upserts or not table.is_partial):
                result.state = migrated(
                    result.state, table, newest_ms, is_empty=is_empty, may_rewrite=result.may_rewrite
                )
                samples = samples or [group[0].records.part(slice(1))._replace(values=[b"{}"])]
            if samples:
                layout, parts = await self._converter().convert(result.state.layout, samples)
                result.state = replace(result.state, layout=layout)
                converted += ((layout, run, part) for run, part in zip(upserts, parts, strict=False))
        await call(self._collect, converted, runs)

    def _converter(self) -> _FieldConverter:
        """Return a converter that applies the setting ``columns`` only to the columns that the captured table has.

        The setting applies to all topics, so each table would otherwise get the columns of the others.
        """
        state, options = self._result.state, self._settings.conversion_options()
        takes_all = (state.is_transformed and not self._has_events) or not state.declared
        columns = {name: kind for name, kind in options.columns.items() if takes_all or name in state.declared}
        return _FieldConverter(
            options._replace(columns=columns, keys="bytes"), self._registry, self._result.converter_rule()
        )

    # --- generations and keys -----------------------------------------------------------------------------------------

    def _unwrapped(self, events: Columns) -> Columns:
        bad: dict[int, str] = {}
        with needing_types(events.topic):
            rows = unwrap(as_json(events, self._registry, "events"), declares_table=True, bad=bad)
        self._result.bad |= {(events.partition, events.offsets[index]): reason for index, reason in bad.items()}
        return rows

    def _runs(self, records: Columns) -> Iterator[RecordRun]:
        if self._has_events:
            records = self._unwrapped(records)
        # Rows are ordered by timestamp later. The running maximum makes that agree with the order of offsets.
        records = records._replace(timestamps_ms=list(accumulate(records.timestamps_ms, max)))
        begin = 0
        for _, equal in groupby(records.headers):
            part = records.part(slice(begin, begin := begin + len(list(equal))))
            try:
                (run,) = runs_of(part)
                if run.shape.is_truncate and run.shape.table is None:
                    raise RecordError(part, 0, "it announces a TRUNCATE, and has no header ottla.table")
                yield run
            except RecordError as error:
                self._result.bad |= {(part.partition, offset): str(error) for offset in part.offsets}

    def _current_runs(self, partitions: Sequence[Columns]) -> list[RecordRun]:
        """Group the records into runs with equal headers, and drop those that a newer table generation supersedes.

        A TRUNCATE or a new snapshot begins a generation (see ``table_headers``), which is recorded in the position.
        """
        result, runs = self._result, [run for records in partitions for run in self._runs(records)]
        if any(map(_is_transformed, runs)):
            result.state = replace(result.state, is_transformed=True)
        runs = [
            _as_partial(run)
            if result.state.is_transformed or (run.has_only_keys and not run.shape.is_truncate)
            else run
            for run in runs
        ]
        if not self._has_events and any(map(is_envelope, runs)):
            hint = f'Set format = "debezium". Or keep the events: {APPEND}'
            raise ConfigError(f"the records of {self._topic} are change events of Debezium.", hint=hint)
        facts = Facts(TableName("", self._topic), dict(result.position.facts))
        for table in (run.shape.table for run in advance_generations(facts, runs) if run.shape.table):
            copy = (table.source, table.schema, table.table, table.generation) if table.is_copy else None
            result.replaces_all, result.position = True, replace(result.position, copy=copy)
        self._check_one_table(facts)
        if problem := unordered_deletion(facts, runs, 0):
            raise RefillError(problem, hint=REFILL)
        self._check_migrations(facts, runs)
        runs = [clear for run in runs if (clear := self._unambiguous(facts, run)).records.offsets]
        result.position = replace(result.position, facts=list(facts.known.items()))
        kept = [rest for run in runs if (rest := current(facts, run))]
        result.skipped["superseded"] = _row_count(runs) - _row_count(kept)
        return kept

    def _check_migrations(self, facts: Facts, runs: Sequence[RecordRun]) -> None:
        samples = runs if self._has_events else list(self._decoded_ends(runs))
        if found := unsent_values(facts, samples, 0, self._settings.migrated_columns, lambda _: None):
            raise ConfigError(found[0], hint=found[1])

    def _decoded_ends(self, runs: Sequence[RecordRun]) -> Iterator[RecordRun]:
        """Yield the outer rows of each partition, with the headers that the schemas of flattened events give.

        With a header such as a trace's id, each record is a run, so only a partition's first and last run are decoded.
        """
        parts = (run.records for run in runs if run.shape.table is None and any(run.records.values))
        for _, same in groupby(parts, lambda records: records.partition):
            first, *others = same
            for records in (first, *others[-1:]):
                for index in outer_rows(records):
                    yield from runs_of(as_json(records.part(slice(index, index + 1)), self._registry, "rows"))

    def _unambiguous(self, facts: Facts, run: RecordRun) -> RecordRun:
        """Return a run without the tombstones that may delete another row, and mark those as bad."""
        if not (bad := ambiguous_deletions(facts, run)):
            return run
        records = run.records
        self._result.bad |= {(records.partition, records.offsets[index]): reason for index, reason in bad.items()}
        return run._replace(records=filter_records(records, [index not in bad for index in range(len(records.keys))]))

    def _check_one_table(self, facts: Facts) -> None:
        origins = [origin for origin in facts.all(Fact.GENERATION) if origin != (DEBEZIUM, "", "")]
        if len(tables := {".".join(origin[1:]) for origin in origins}) > 1:
            hint = f"Give each table its own topic. Or keep all changes: {APPEND}"
            if origins[0][0] == DEBEZIUM:
                hint = (
                    "Give each table a new topic, by renaming the tables or with Debezium's topic.naming.strategy, "
                    "and let Debezium take a snapshot of them. Then delete this topic."
                )
            raise ConfigError(f"{self._topic} has rows of the tables {' and '.join(sorted(tables))}.", hint=hint)

    def _choose_key(self, runs: Sequence[RecordRun], *, is_empty: bool) -> None:
        """Choose the key columns from the records' headers, the settings or the table. Raises ConfigError on a change.

        The headers of tombstones are ignored, because they may have the names from before a transform.
        """
        state = self._result.state
        named = [run.shape.key for run in runs if run.shape.key and _shows_key(run)]
        is_captured = any(kind not in _UNCAPTURED_FACTS for (kind, _), _ in self._result.position.facts)
        given = () if is_captured and state.key else tuple(self._settings.keys)
        key = named[-1] if named else given or state.key
        for other in named if is_empty else (*named, state.key):
            if key and other and set(other) != set(key):
                problem = f"the key of {self._topic} has changed from {', '.join(other)} to {', '.join(key)}."
                raise RefillError(problem, hint=REFILL)
        self._result.state = replace(state, key=key, declared_ms=-1 if is_empty else state.declared_ms)

    # --- rows ---------------------------------------------------------------------------------------------------------

    def _collect(self, upserts: Sequence[_ConvertedRun], runs: Sequence[RecordRun]) -> None:
        result, state = self._result, self._result.state
        if nested := [column.name for column in state.key_columns if column.type.fields]:
            raise ConfigError(f"the key column {nested[0]} of {self._topic} is a list or an object.", hint=APPEND)
        schema = _row_schema(state)
        parts = [self._upserts(run, rows if layout == state.layout else None) for layout, run, rows in upserts]
        if state.key_columns:  # otherwise the table has never had a row
            parts += (self._deletions(run) for run in _joined(runs) if None in run.records.values)
        result.rows = pa.concat_tables([conformed(rows, schema) for rows in parts] or [schema.empty_table()])
        result.is_captured = any(run.shape.key for run in runs)
        for name in state.key or ():
            self._complete_key(name)
        if result.has_partitions and not self._is_partitioned_by_key(upserts):
            raise unordered(self._topic, state.key or ())

    def _is_partitioned_by_key(self, upserts: Sequence[_ConvertedRun]) -> bool:
        """Whether each record has the key of its row, so that all records for one row are in one partition."""
        result, columns = self._result, self._result.state.key_columns
        if result.is_captured or result.bad or not (upserts and columns):
            return True
        keys, rows = result.record_keys, result.rows.select([column.name for column in columns])
        is_plain = len(columns) == 1 and columns[0].type.kind in ("string", "int32", "int64")
        if is_plain and rows[0].cast(pa.string()).cast(pa.binary()).to_pylist() == keys:  # a fast path
            return True
        values = self._key_rows(RecordShape(), keys)
        records = Columns(self._topic, 0, result.offsets, result.times_ms, keys, values, [()] * len(keys))
        return bool(conformed(pa.table(self._convert_columns(columns, records).rows), rows.schema).equals(rows))

    def _complete_key(self, name: str) -> None:
        """Fill a key column's nulls from the field's columns for other types. Rows still without a key are bad."""
        result, state = self._result, self._result.state
        column = state.column_of(name)
        reason = f"its key field {name} is missing, null, or of another type than the column"
        others = (other.name for other in state.layout.columns if other.field == name and other is not column)
        if column and (variants := [other for other in others if other in result.rows.column_names]):
            result.rows = _with_equal_keys(result.rows, column.name, variants)
            self._forget([variant for variant in variants if variant not in state.names])
            reason += f'. For keys of any type, write a new table with columns = {{{name} = "string"}}'
        result.refuse_nulls(column.name if column else "", reason)
        if name in self._settings.keys and not result.position.offsets:
            self._check_given_key(name, reason)

    def _forget(self, columns: Sequence[str]) -> None:
        """Drop newly inferred columns from the rows and the layout, so that they are not added to the table."""
        result, layout = self._result, self._result.state.layout
        kept = tuple(column for column in layout.columns if column.name not in columns)
        result.rows = result.rows.drop_columns(columns)
        result.state = replace(result.state, layout=replace(layout, columns=kept))

    def _check_given_key(self, name: str, reason: str) -> None:
        """Raise ConfigError if the key field ``name`` seems misconfigured: no record of a large first batch has it."""
        result = self._result
        refused = list(result.bad.values()).count(reason)
        if refused == len(result.rows) >= MISTAKEN_KEY_RECORDS:
            fields = ", ".join(column.name for column in result.state.layout.columns)
            problem = f"none of the first {refused} records of {self._topic} has a valid value in the key field {name}."
            hint = "Correct the setting keys, or the field's type in the setting columns."
            raise ConfigError(f"{problem} Their fields are {fields:.300}.", hint=hint)

    def _convert_columns(self, columns: Sequence[TableColumn], records: Columns) -> ConvertedBatch:
        """Convert records to rows with only ``columns``, whose types are fixed: text and numbers are cast to them."""
        given = tuple(replace(column, is_given=True) for column in columns)
        layout, names = replace(self._result.state.layout, columns=given), [column.name for column in columns]
        return RowConverter(layout, self._registry.schema, names, FORM).convert(records)

    def _upserts(self, run: RecordRun, converted: ConvertedBatch | None) -> pa.Table:
        result, state = self._result, self._result.state
        converted = converted or self._converter().rows(state.layout, [run.records])[0]
        records, rows = result.note(run.records, converted), pa.table(converted.rows)
        result.times_ms += records.timestamps_ms
        result.record_keys += records.keys
        effects = list(self._effects(run.shape, records))
        if converted.unfit and not run.shape.types:
            effects = list(map(self._with_unchanged, effects, rows[REST].to_pylist()))
        result.effects += effects
        for successor, column in state.outgoing.items():
            values = self._convert_columns([column], records).rows[0]
            if run.shape.types.get(column.field) == state.declared.get(column.field):
                values = pc.if_else(rows[successor].is_valid(), values, pa.scalar(None, values.type))
            rows = rows.append_column(column.name, values)
        if converted.unfit:
            rest = pa.array(self._rest(run.shape, rows[REST].to_pylist()), pa.string())
            rows = rows.set_column(rows.schema.get_field_index(REST), REST, rest)
        return rows

    def _rest(self, shape: RecordShape, texts: Sequence[str | None]) -> Iterator[bytes | None]:
        """Yield each row's ``_rest`` value: the fields that fit no column, except those that the source has dropped.

        The row is also reported in ``unfit``, unless only a type change is the cause: the source will copy it again.
        """
        state = self._result.state
        is_former = shape.types != state.declared and digest(shape.types) in state.former
        ignored = {UNCHANGED, *(shape.types.keys() - state.declared.keys() if is_former else ())}
        retyped = {name for name, kind in shape.types.items() if is_former and state.declared.get(name) != kind}
        for text in texts:
            entries = {name: value for name, value in parse_json(text or "{}").items() if name not in ignored}
            if entries.keys() - retyped:
                self._result.unfit.append(list(entries))
            yield json_text(entries).encode() if entries else None

    def _effects(self, shape: RecordShape, records: Columns) -> Iterator[RowEffect]:
        state = self._result.state
        columns = [column for column in (*state.layout.columns, *state.outgoing.values()) if column.type.kind != "null"]
        known: dict[tuple[str, ...] | None, RowEffect] = {None: RowEffect()}
        for fields in map(_field_names, records.values):
            if fields is not None and fields not in known:
                keeps = frozenset(column.name for column in columns if column.field not in fields)
                needs_row = bool(shape.types.keys() - fields)
                known[fields] = RowEffect(keeps=keeps, needs_row=needs_row, is_obsolete=shape.is_obsolete)
            yield known[fields]

    def _with_unchanged(self, effect: RowEffect, rest: str | None) -> RowEffect:
        """Keep the stored values of the fields for which a flattened event of Debezium has a placeholder."""
        if not (fields := parse_json(rest or "{}").get(UNCHANGED)):
            return effect
        keeps = (column.name for column in self._result.state.layout.columns if column.field in fields)
        return effect._replace(keeps=effect.keeps.union(keeps), needs_row=True)

    def _deletions(self, run: RecordRun) -> pa.Table:
        records = filter_records(run.records, [value is None for value in run.records.values])
        records = records._replace(values=self._key_rows(run.shape, records.keys))
        converted = self._convert_columns(self._result.state.key_columns, records)
        records = self._result.note(records, converted)
        self._result.times_ms += records.timestamps_ms
        self._result.record_keys += records.keys
        self._result.effects += [RowEffect(deletes=True)] * len(records.offsets)
        return pa.table(converted.rows)

    def _key_rows(self, shape: RecordShape, keys: list[bytes | None]) -> list[bytes | None]:
        records = Columns(self._topic, 0, [], [], keys, [], [()] * len(keys))
        return list(map(partial(self._key_row, shape), keys, as_json(records, self._registry, "rows").keys))

    def _key_row(self, shape: RecordShape, key: bytes | None, readable: bytes | None) -> bytes:
        """Parse a key, which is ``readable`` as JSON, into an object of the table's key fields, or else into ``{}``."""
        stored = self._result.state.key or ()
        names = shape.key if set(shape.key) == set(stored) else stored
        if key is None or readable is None:
            return b"{}"
        column = self._result.state.column_of(names[0]) if len(names) == 1 else None
        if column and column.type.kind in ("int16", "int32", "int64"):
            key, readable = (with_binary_integer(key),) * 2 if readable == key else (key, readable)
        may_be_named = self._has_events or not shape.key or len(names) > 1 or readable != key
        if may_be_named and named_key(readable).keys() >= set(names):
            return readable
        try:
            text = key.decode() if readable == key else text_of(readable)
        except ValueError:
            return b"{}"
        parts = [text] if len(names) == 1 else listed_key(readable, len(names)) or []
        kinds = shape.types if shape.dialect == "postgresql" else {}
        pairs = zip(names, parts, strict=False)
        return msgspec.json.encode({name: key_value(part, kinds.get(name, "text")) for name, part in pairs})


def _with_equal_keys(rows: pa.Table, key: str, variants: Sequence[str]) -> pa.Table:
    """Fill nulls in the column ``key`` from the columns ``variants``, casting between text and integers.

    Only lossless casts are made: "200" becomes 200, but "0200" does not.
    """
    keys = rows[key]
    for values in (rows[variant] for variant in variants):
        if pa.types.is_string(values.type) and pa.types.is_int64(keys.type):
            is_integer = pc.match_substring_regex(values, r"^(0|-?[1-9][0-9]{0,17})$")
            keys = pc.coalesce(keys, pc.if_else(is_integer, values, pa.scalar(None, values.type)).cast(keys.type))
        elif pa.types.is_integer(values.type) and pa.types.is_string(keys.type):
            keys = pc.coalesce(keys, values.cast(keys.type))
    return rows.set_column(rows.schema.get_field_index(key), key, keys)


def _row_schema(state: ColumnState) -> pa.Schema:
    columns = (shown for column in state.layout.columns for shown in (state.outgoing.get(column.name), column))
    kinds = [(column.name, arrow_type(column.type, FORM)) for column in columns if column]
    return pa.schema([*((name, kind) for name, kind in kinds if kind != pa.null()), (REST, pa.string())])


def _is_transformed(run: RecordRun) -> bool:
    """Whether a transform has changed the run's columns, so that the header ``ottla.table`` lists only some."""
    table, value = run.shape.table, next(filter(None, run.records.values), None)
    if table is None or value is None or not table.columns:
        return False
    return table.is_partial or has_undeclared_fields(value, table.columns)


def _as_partial(run: RecordRun) -> RecordRun:
    table = run.shape.table
    return run if table is None else run._replace(shape=run.shape._replace(table=replace(table, is_partial=True)))


def _shows_key(run: RecordRun) -> bool:
    table = run.shape.table
    if table is not None and table.source == DEBEZIUM:  # the names are those in the record's own key
        return True
    return any(run.records.values) or (run.shape.is_truncate and table is not None and not table.is_partial)


def _row_count(runs: Sequence[RecordRun]) -> int:
    return sum(len(run.records.offsets) for run in runs if not run.shape.is_truncate)


def _joined(runs: Sequence[RecordRun]) -> list[RecordRun]:
    """Merge the runs of a partition that can be converted together, and leave out TRUNCATE records.

    A run ends whenever the headers change, so without merging each record could be a run of its own.
    """
    joined: dict[object, RecordRun] = {}
    for shape, records in runs:
        if not shape.is_truncate:
            empty = RecordRun(shape, records.part(slice(0)))
            kind = records.partition, shape.key, shape.is_obsolete, tuple(shape.types.items())
            lists: Any = joined.setdefault(kind, empty).records[2:]
            for column, values in zip(lists, records[2:], strict=True):
                column += values
    return list(joined.values())


def _with_values(run: RecordRun) -> RecordRun:
    values = run.records.values
    if None not in values:
        return run
    return run._replace(records=filter_records(run.records, [value is not None for value in values]))


def _field_names(value: bytes | None) -> tuple[str, ...] | None:
    """Return the field names of a JSON value. Returns None for tombstones, and for values that have a schema."""
    if not value or not value[0] or (b'"payload"' in value and wrapped_format(value)):  # a schema id begins with zero
        return None
    try:
        return tuple(decode_row(value))
    except msgspec.MsgspecError, UnicodeError:  # such as NaN, which Python writes
        return tuple(parse_json(value))
