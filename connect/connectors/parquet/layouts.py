"""The columns of a topic's Parquet files: how they evolve, and the schema objects that store them.

A schema object is a numbered file with a ``TableLayout`` as JSON. Each derives from the previous one, and is never
overwritten. A task stores a layout before it writes a file with it, so all tasks give a column the same type.

The formats of values, headers and keys can never change, so they are not guessed early. Settings give the value and
header formats. The key format stays undecided, and the files have no column ``_key``, until a record has a key.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from ottla.client import ConfigError, NotAuthorized, SchemaNotFound
from ottla.client.spi.records import filter_records
from ottla.client.spi.schemas import SchemaCache, schema_ids
from ottla.client.spi.tables import (
    UNCHANGED,
    VALUE,
    ConvertedBatch,
    FieldType,
    FormatDecoder,
    KeyKind,
    RowConverter,
    TableLayout,
    arrow_type,
    field_types as types,
    given_types,
    one_of_each_schema,
    text_fields,
)

from ...model import Columns, DestinationError
from ...tasks.calls import call
from .evolution import MayWiden, can_become, with_keys, with_rows
from .folder import Folder
from .options import FileNames, ParquetOptions

FORM = "text"
"""JSON text and UUIDs are strings. With Parquet's own types, Polars has UUIDs as bytes, and can neither apply string
functions to JSON nor write it as CSV.
"""
GROWTH_ROUNDS_MAX = 3
"""How often the layout may grow for one batch. Once is not enough: 1.0 fits an integer column, but no decimal one."""
OTHER_FOLDER = "Restore the setting, or give the sink another folder or table."
_PLAIN = {"text": types.STRING, "bytes": types.BINARY, "int": types.INT64}


class StoredLayout(NamedTuple):
    """A topic's newest stored layout and its version number, which is 0 if none is stored yet."""

    number: int = 0
    layout: TableLayout | None = None


class SchemaObjects:
    """Reads and creates schema objects: the numbered JSON files that store each version of a topic's layout."""

    def __init__(self, folder: Folder, names: FileNames) -> None:
        self._folder, self._names = folder, names

    async def newest(self, topic: str) -> StoredLayout:
        """Return a topic's newest stored layout, or an empty StoredLayout if it has none. Raises DestinationError."""
        listed = await self._folder.names(self._names.schema_name(topic, 0).rpartition("/")[0])
        stems = (name.rpartition("/")[2].removesuffix(".json") for name in listed)
        if not (number := max((int(stem) for stem in stems if stem.isdecimal()), default=0)):
            return StoredLayout()
        name = self._names.schema_name(topic, number)
        try:
            return StoredLayout(number, msgspec.json.decode(await self._folder.read(name), type=TableLayout))
        except msgspec.MsgspecError as error:
            raise DestinationError(f"the schema object {name} is damaged: {error}") from error

    async def append(self, topic: str, previous: StoredLayout, layout: TableLayout) -> bool:
        """Store a topic's layout as the successor of ``previous``. Returns False if another task did so first."""
        name = self._names.schema_name(topic, previous.number + 1)
        return await self._folder.create(name, msgspec.json.encode(layout))


class ConvertedTopic(NamedTuple):
    """The rows for each partition of a batch, and their layout."""

    layout: TableLayout
    partitions: list[ConvertedBatch]


class TopicConverter:
    """Converts records to rows, adding and widening columns as needed. Raises ConfigError for an invalid type."""

    def __init__(self, options: ParquetOptions, registry: SchemaCache, may_widen: MayWiden | None = None) -> None:
        self._options, self._registry, self._may_widen = options, registry, may_widen
        self._given = given_types(options.columns).fields

    async def convert(self, stored: TableLayout | None, partitions: Sequence[Columns]) -> ConvertedTopic:
        """Convert one topic's records, starting from its ``stored`` layout. Their schemas must be cached already.

        Raises ConfigError if the settings contradict that layout.
        """
        topic = partitions[0].topic
        layout = self._with_settings(topic, stored)
        if layout.key_type.kind == "null" and self._options.keys == "auto":
            kind = await self._key_kind(topic, {key for each in partitions for key in each.keys if key is not None})
            layout = replace(layout, keys=kind, key_type=_PLAIN.get(kind, types.NULL))
        found: ConvertedTopic = await call(self._convert, layout, partitions, stored is None)
        return found

    def _convert(self, layout: TableLayout, partitions: Sequence[Columns], is_new: bool) -> ConvertedTopic:
        """Convert records, and grow the layout until they fit.

        Inference is slow. Once a layout is stored, only records that do not fit, and one of each schema, are examined.
        """
        if is_new:
            layout = self._grown(layout, partitions)
        converted = self.rows(layout, partitions)
        for _ in range(GROWTH_ROUNDS_MAX):
            samples = [
                _at(records, misfits(rows).keys() | one_of_each_schema(records))
                for records, rows in zip(partitions, converted, strict=True)
            ]
            if (grown := self._grown(layout, samples)) == layout:
                break
            layout, converted = grown, self.rows(grown, partitions)
        return ConvertedTopic(layout, converted)

    def rows(self, layout: TableLayout, partitions: Sequence[Columns]) -> list[ConvertedBatch]:
        """Convert records to rows with the columns of ``layout``, without adding or widening any."""
        converted = map(RowConverter(layout, self._registry.schema, form=FORM).convert, partitions)
        if layout.key_type.kind == "null":
            return [each._replace(rows=each.rows.drop_columns("_key")) for each in converted]
        return list(converted)

    def _grown(self, layout: TableLayout, partitions: Sequence[Columns]) -> TableLayout:
        decoder = FormatDecoder(self._registry.schema, text_fields(self._given), reads_types=layout.reads_types)
        if layout.values == "fields":
            values = (pair for records in partitions for pair in zip(records.values, records.headers, strict=True))
            for declared, rows in _by_declared_type(decoder.row, values).items():
                layout = with_rows(layout, rows, declared, self._may_widen)
        if layout.keys == "schema":
            distinct = dict.fromkeys((key,) for records in partitions for key in records.keys)
            for declared, keys in _by_declared_type(decoder.framed, distinct).items():
                layout = with_keys(layout, keys, declared)
        return layout

    async def _key_kind(self, topic: str, keys: set[bytes]) -> KeyKind:
        """Infer from the first keys of a topic whether they are text, bytes, or have a schema.

        Without keys the result is ``schema``, which leaves the type of the column open.
        """
        if not keys or any(self._registry.key_schema(topic, each) for each in schema_ids(list(keys))):
            return "schema"
        try:
            await self._registry.newest(f"{topic}-key")
        except SchemaNotFound, NotAuthorized:
            return "text" if 2 * sum(map(_is_text, keys)) >= len(keys) else "bytes"
        return "schema"

    def _with_settings(self, topic: str, stored: TableLayout | None) -> TableLayout:
        options = self._options
        layout = stored or TableLayout(
            keys="schema", key_type=types.NULL, header_type=_PLAIN[options.headers], reads_types=True
        )
        if not layout.columns:
            layout = replace(layout, values=options.values)
        if layout.key_type.kind == "null" and options.keys != "auto":
            layout = replace(layout, keys=options.keys, key_type=_PLAIN.get(options.keys, types.NULL))
        headers = "text" if layout.header_type == types.STRING else "bytes"
        for setting, present in (("values", layout.values), ("keys", layout.keys), ("headers", headers)):
            if (wanted := getattr(options, setting)) not in (present, "auto"):
                text = f"{setting} is {wanted}, but the files of {topic} were written with {present}."
                raise ConfigError(text, hint=OTHER_FOLDER)
        for field, given in self._given.items():
            layout = _with_type(topic, layout, field, given)
        plain = {} if options.values == "fields" else {VALUE: _PLAIN[options.values]}
        return layout.with_fields(plain | self._given, self._given)


def _with_type(topic: str, layout: TableLayout, field: str, given: FieldType) -> TableLayout:
    """Return ``layout`` with the column of ``field`` widened to ``given``. Raises ConfigError if it cannot be."""
    if not (own := [column for column in layout.columns if column.field == field]):
        return layout
    if (chosen := next((column for column in own if can_become(column.type, given)), None)) is None:
        text = f"columns has {arrow_type(given)} for {field}, but the files of {topic} have {arrow_type(own[0].type)}."
        raise ConfigError(text, hint=OTHER_FOLDER)
    columns = (replace(column, type=given, is_given=True) if column is chosen else column for column in layout.columns)
    return replace(layout, columns=tuple(columns))


def _by_declared_type(
    decode: Callable[..., tuple[Any, FieldType]], arguments: Iterable[tuple[Any, ...]]
) -> dict[FieldType, list[Any]]:
    decoded: dict[FieldType, list[Any]] = {}
    for data, *others in arguments:
        if data is not None:
            with suppress(ValueError):  # the conversion reports it
                value, declared = decode(data, *others)
                decoded.setdefault(declared, []).append(value)
    return decoded


def misfits(converted: ConvertedBatch) -> dict[int, list[str]]:
    """Map the offsets of rows to the names of their fields that did not fit a column and went to ``_rest``."""
    return {offset: names for offset, names in converted.unfit.items() if names != [UNCHANGED]}


def _at(records: Columns, offsets: set[int]) -> Columns:
    return filter_records(records, [offset in offsets for offset in records.offsets] if offsets else [])


def _is_text(key: bytes) -> bool:
    try:
        return "\0" not in key.decode()
    except UnicodeDecodeError:
        return False
