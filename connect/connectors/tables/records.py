"""Parses the headers that describe the rows of a batch, and the keys of its records."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import groupby
from typing import Any, NamedTuple

import msgspec

from ottla.client.capture.change_events import unwrap
from ottla.client.capture.connect_types import FILLED, FREE_NUMBERS, UNAVAILABLE, Decimals, iso_timestamp
from ottla.client.capture.number_types import TYPES, number_type, parse_types
from ottla.client.capture.table_headers import (
    BLOBS,
    KEY,
    NULLS,
    OBSOLETE,
    QUOTED,
    TABLE,
    TRUNCATE,
    UNSET,
    TableHeader,
    parse_names,
    parse_table,
)

from ...model import Columns, Headers
from ...tasks.record_lists import is_uniform, map_runs, shared_prefix, taken
from ..envelopes import needing_types
from .column_types import JSONS, NUMBERS, TIMESTAMP, TIMESTAMPTZ, parse_type

RawRow = dict[str, msgspec.Raw]
decode_row = msgspec.json.Decoder(RawRow).decode
_HEADERS = frozenset(
    (KEY, TABLE, NULLS, BLOBS, OBSOLETE, TRUNCATE, UNSET, UNAVAILABLE, TYPES, QUOTED, FREE_NUMBERS, FILLED)
)


class RecordShape(NamedTuple):
    """What the headers of a record say about its table, key and columns. See table_headers.py."""

    key: tuple[str, ...] = ()
    table: TableHeader | None = None
    nulls: tuple[str, ...] = ()
    blobs: tuple[str, ...] = ()
    is_obsolete: bool = False
    is_truncate: bool = False
    has_named_key: bool = False  # whether keys are known to be JSON objects
    unset: tuple[str, ...] = ()
    unavailable: tuple[str, ...] = ()  # the columns for which Debezium has sent a placeholder
    schema_types: tuple[tuple[str, str], ...] = ()  # types of PostgreSQL for the fields in ottla.types
    has_quoted_key: bool = False
    free_numbers: tuple[str, ...] = ()
    filled: tuple[tuple[str, bool], ...] = ()  # see the header FILLED

    def schema_type(self, name: str) -> str:
        """Return the PostgreSQL type for a field according to the record's schema, or "" if it is unknown."""
        return "bytea" if name in self.blobs and self.table is None else dict(self.schema_types).get(name, "")

    def has_bytes(self, name: str, *, is_binary: bool) -> bool:
        """Whether a field's base64 text is decoded to bytes. ``is_binary`` says whether its column is binary.

        A captured table's blob is always decoded, and bytes of Avro or Protobuf only for a binary column.
        """
        return name in self.blobs and (is_binary or self.table is not None)

    @property
    def types(self) -> dict[str, str]:
        """The declared type of each column of the source, if they are known."""
        return self.table.columns if self.table else {}

    @property
    def origin(self) -> tuple[str, ...]:
        return (self.table.source, self.table.schema, self.table.table) if self.table else ()

    @property
    def is_from_debezium(self) -> bool:
        """Whether the records are events of Debezium itself, and not those of ``postgres-source`` in its format."""
        return self.has_named_key and self.table is None

    @property
    def dialect(self) -> str:
        return self.table.dialect if self.table else ""


class RecordRun(NamedTuple):
    """Consecutive records of a partition whose headers describe the same row structure (``shape``)."""

    shape: RecordShape
    records: Columns

    @property
    def has_only_keys(self) -> bool:
        """Whether all records are tombstones whose shape has only key columns. A transform can produce these."""
        return self.shape.types.keys() <= set(self.shape.key) and not any(self.records.values)


class RecordError(Exception):
    """The record at ``index`` in ``records`` is invalid. The sink re-raises this as ``Bad``."""

    def __init__(self, records: Columns, index: int, reason: str) -> None:
        super().__init__(reason)
        self.coordinates = records.topic, records.partition, records.offsets[index]
        self.others: Sequence[RecordError] = ()


def raise_together(errors: Sequence[RecordError]) -> None:
    """Raise the first error, if there is one, with the rest as its ``others``."""
    if errors:
        errors[0].others = errors[1:]
        raise errors[0]


def runs_of(records: Columns) -> Iterator[RecordRun]:
    """Split a partition's records into runs whose headers describe the same table layout. Raises RecordError."""
    return _runs(records, _described(records))


def _runs(records: Columns, described: Sequence[Headers]) -> Iterator[RecordRun]:
    begin = 0
    is_whole = is_uniform(described)
    for headers, group in groupby(described[:1] if is_whole else described):
        end = len(described) if is_whole else begin + len(list(group))
        try:
            shape = _shape(headers)
        except (msgspec.MsgspecError, ValueError) as error:
            raise RecordError(records, begin, f"a header that describes its table is invalid: {error}") from None
        yield RecordRun(shape, records if is_whole else records.part(slice(begin, end)))
        begin = end


def differ_only_in_types(shapes: Sequence[RecordShape]) -> bool:
    """Whether shapes are equal, except that transforms have left the types of different non-key columns out."""
    if is_uniform(shapes):
        return True
    types = {name: kind for shape in shapes for name, kind in shape.types.items()}
    bare = [
        shape._replace(table=msgspec.structs.replace(shape.table, columns={}, is_partial=False))
        for shape in shapes
        if shape.table and shape.key and shape.types.keys() >= set(shape.key)
        if (shape.types.items() <= types.items() if shape.table.is_partial else shape.types == types)
    ]
    return len(bare) == len(shapes) and is_uniform(bare)


def long_runs_of(records: Columns) -> Iterator[RecordRun]:
    """Like ``runs_of``, but gathers the rows of a transformed table that declare the same types.

    Such a row declares none for its null fields, so each could be a run of its own. The records of one key keep their
    order. Those of different keys have none to keep, since they may just as well be in different partitions.
    """
    described = _described(records)
    if is_uniform(described):
        yield from _runs(records, described)
        return
    kinds: dict[Headers, int] = {}
    numbers = map_runs(lambda headers: kinds.setdefault(headers, len(kinds)), described)
    try:
        shapes = list(map(_shape, kinds))
    except msgspec.MsgspecError, ValueError:
        shapes = []
    if not differ_only_in_types(shapes):
        yield from _runs(records, described)
        return
    runs: list[list[int]] = []
    by_kind, by_key = [-1] * len(kinds), dict[bytes | None, int]()  # the number of the last run with each
    for index, key in enumerate(records.keys):
        number = by_kind[numbers[index]]
        if number < by_key.get(key, 0):
            number = by_kind[numbers[index]] = len(runs)
            runs.append([])
        runs[number].append(index)
        by_key[key] = number
    for indexes in runs:
        lists: list[Any] = [taken(column, indexes) for column in records[2:]]
        yield RecordRun(shapes[numbers[indexes[0]]], Columns(records.topic, records.partition, *lists))


def _described(records: Columns) -> list[Headers]:
    prefix = shared_prefix(records.headers, _HEADERS)
    return map_runs(_relevant, records.headers) if prefix is None else [_relevant(prefix)] * len(records.headers)


def _relevant(headers: Headers) -> Headers:
    relevant: Headers = ()
    for each in headers:  # for a few headers, this is faster than a comprehension
        if each[0] in _HEADERS:
            relevant += (each,)
    return relevant


@lru_cache(maxsize=1024)
def _shape(headers: Headers) -> RecordShape:
    by_name = {name: value or b"" for name, value in headers}
    key, nulls, blobs = (parse_names(by_name[name]) if name in by_name else () for name in (KEY, NULLS, BLOBS))
    table = parse_table(by_name[TABLE]) if TABLE in by_name else None
    if len(set(key)) < len(key):
        raise ValueError("the key has a column twice")
    if table is not None and not 0 <= table.generation < 1 << 63:
        raise ValueError(f"the generation is {table.generation}")
    if table is not None and "\0" in "".join((table.source, table.schema, table.table, *table.columns, *key)):
        raise ValueError("a name has the character NUL")
    unset, unavailable, free = (parse_names(by_name.get(name, b"[]")) for name in (UNSET, UNAVAILABLE, FREE_NUMBERS))
    types = tuple(_schema_types(by_name.get(TYPES, b"{}")))
    return RecordShape(
        key,
        table,
        nulls,
        blobs,
        OBSOLETE in by_name,
        TRUNCATE in by_name,
        unset=unset,
        unavailable=unavailable,
        schema_types=types,
        has_quoted_key=QUOTED in by_name,
        free_numbers=free,
        filled=tuple(msgspec.json.decode(by_name.get(FILLED, b"{}"), type=dict[str, bool]).items()),
    )


def _schema_types(header: bytes) -> Iterator[tuple[str, str]]:
    """Yield (field, PostgreSQL type) from an ``ottla.types`` header. Decimals omit their precision, which may grow."""
    for name, declared in parse_types(header).items():
        if number := number_type(declared):
            yield name, "numeric" if number.kind == "decimal" else "double precision"
        elif isinstance(declared, str) and parse_type(declared):  # from the schema in an event of Debezium
            yield name, declared


def unwrapped(
    run: RecordRun, types: Mapping[str, str], dialect: str, decimals: Decimals | None, *, same_types: bool
) -> Iterator[RecordRun]:
    """Convert Debezium events to runs of rows. ``types`` are the destination's column types. Raises RecordError."""
    bad: dict[int, str] = {}
    with needing_types(run.records.topic):
        rows = unwrap(run.records, types, dialect, decimals, same_types=same_types, bad=bad)
    raise_together([RecordError(run.records, index, reason) for index, reason in bad.items()])
    for shape, records in runs_of(rows):
        yield RecordRun(shape._replace(has_named_key=True), records)


def is_envelope(run: RecordRun) -> bool:
    """Whether a run's first value is a Debezium change event. A row whose table declares the same columns is not."""
    try:
        row = decode_row(next(filter(None, run.records.values), b"{}"))
        if row.keys() == {"schema", "payload"}:
            row = decode_row(row["payload"])
    except msgspec.MsgspecError, UnicodeError:
        return False
    is_declared = "op" in run.shape.types and "source" in run.shape.types
    has_fields = row.keys() >= {"op", "source"} and ("after" in row or bytes(row["op"]) == b'"t"')
    return has_fields and bytes(row["source"])[:1] == b"{" and not is_declared


def row_at(records: Columns, index: int) -> RawRow:
    """Parse the value of the record at ``index`` as a JSON object. Raises RecordError, also for a tombstone."""
    try:
        return decode_row(records.values[index] or b"")
    except (msgspec.MsgspecError, UnicodeError) as error:
        raise RecordError(records, index, f"the value is no JSON object: {error}") from None


def text_of(value: msgspec.Raw | bytes) -> str:
    """Return the text of a JSON string, and any other JSON value as it is written."""
    text = str(value, "utf-8")
    if text[:1] != '"':
        return text
    return msgspec.json.decode(value, type=str) if "\\" in text else text[1:-1]


def key_value(text: str, declared: str) -> msgspec.Raw:
    """Convert a key part from PostgreSQL's text format to JSON, such as ``t`` to ``true`` for a boolean."""
    kind = parse_type(declared)
    name = kind.name if kind and not kind.is_array else ""
    if name in JSONS or (name in NUMBERS and text[-1:].isdigit()):
        with suppress(msgspec.MsgspecError):
            return msgspec.json.decode(text, type=msgspec.Raw)
    if name == "boolean" and text in ("t", "f", "true", "false"):
        return msgspec.Raw(b"true" if text[0] == "t" else b"false")
    if name in (TIMESTAMP, TIMESTAMPTZ):
        text = iso_timestamp(text, has_zone=name == TIMESTAMPTZ)
    return msgspec.Raw(msgspec.json.encode(text))


def spelling(part: object) -> object:
    """Normalize a key part, so that spellings of one value, such as a UUID in upper and lower case, are equal."""
    if not isinstance(part, bytes | str):
        return part
    text = (part if isinstance(part, str) else part.decode(errors="replace")).strip('" {}').lower()
    return text.replace("-", "") if len(text) > 32 else text.lstrip("+0")


def named_key(key: bytes | None) -> RawRow:
    """Return the fields of a key that is a JSON object. Other keys have none."""
    if key and key[:1] == b"{":
        with suppress(msgspec.MsgspecError, UnicodeError):
            return decode_row(key)
    return {}


def with_binary_integer(key: bytes) -> bytes:
    """Return the digits of a key of Kafka's IntegerSerializer or LongSerializer, and any printable key as it is."""
    is_binary = len(key) in (4, 8) and not (key.isascii() and key.decode().strip().isprintable())
    return b"%d" % int.from_bytes(key, signed=True) if is_binary else key


def binary_key_sizes(records: Columns) -> set[int]:
    """Return the sizes of the keys that are unmistakably those of Kafka's IntegerSerializer or LongSerializer."""
    # No text begins with these bytes, but every integer with up to eight digits does.
    sizes = {len(key) for key in records.keys if key and not 9 <= key[0] < 255}
    key, value = next(filter(all, zip(records.keys, records.values, strict=True)), (None, None))
    if key and value and len(key) in (4, 8) and b"%d" % int.from_bytes(key) in value:
        sizes.add(len(key))
    return sizes & {4, 8}


def listed_key(key: bytes | None, count: int) -> list[str] | None:
    """Split a key such as ``["de", 7]`` into strings. Returns None unless it is a JSON list of ``count`` values."""
    try:
        found = msgspec.json.decode(key or b"", type=list[msgspec.Raw])
        return [text_of(each) for each in found] if len(found) == count else None
    except msgspec.MsgspecError, UnicodeError:
        return None


def key_order(names: Sequence[str], samples: Iterable[tuple[list[str], RawRow]], numbers: set[str]) -> list[str] | None:
    """Infer which of the columns ``names`` each part of a list key such as ``["de", "7"]`` belongs to.

    Returns the columns in the key's order, or None if the samples do not determine it. A sample is a key's parts and
    the record's value, which is empty for a tombstone. ``numbers`` are the numeric columns.
    """
    candidates = [set(names) for _ in names]
    for parts, row in samples:
        for index, part in enumerate(parts):
            forms = {part, *(text_of(key_value(part, kind)) for kind in ("boolean", TIMESTAMP, TIMESTAMPTZ))}
            equal = {name for name in names if name in row and text_of(row[name]) in forms}
            if equal:
                candidates[index] &= equal
            elif not is_number(part):
                candidates[index] -= numbers
        for _ in names:
            known = {name for each in candidates if len(each) == 1 for name in each}
            candidates = [each if len(each) == 1 else each - known for each in candidates]
        order = [name for each in candidates for name in each]
        if sorted(order) == sorted(names) and all(candidates):
            return order
    return None


def is_number(text: str) -> bool:
    """Whether a column of numbers may accept this text."""
    try:
        float(text)
    except ValueError:
        return False
    return True
