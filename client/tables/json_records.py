"""Converts the records of a partition to JSON for sinks and transforms. It does not need pyarrow.

``formats`` decodes each key and value with its types. The forms differ in what becomes of these types:

=============  =========================================================================================================
``shown``      Records with a registry schema become the JSON that ``ottla consume`` prints. Others stay as they are.
``rows``       Keys and values are the JSON of their typed values, such as ISO 8601 for a date. A decimal is text, which
               no transform rounds. The headers of ``table_headers`` and ``number_types`` declare the columns' types.
``documents``  Values are those of ``rows``, but a decimal is a number. Keys are ``shown``, since they name documents.
``events``     Records are the JSON that Kafka Connect's JsonConverter writes, for ``change_events.unwrap``. Those that
               had a registry schema have their Connect schemas in headers.
=============  =========================================================================================================
"""

from collections.abc import Callable, Sequence
from datetime import UTC, date
from functools import lru_cache, partial
from typing import Any, Literal

import msgspec

from ottla.common.non_finite import encode_json
from ottla.log.batch.batch_format import Header
from ottla.protocol.schemas import MAGIC

from ..capture.change_events import KEY_SCHEMA, VALUE_SCHEMA
from ..capture.connect_types import (
    EPOCH_ORDINAL,
    FILLED,
    MICROSECOND,
    UNAVAILABLE,
    column_types,
    embedded_encodings,
    filled_header,
)
from ..capture.number_types import TYPES
from ..capture.table_headers import BLOBS, NULLS, QUOTED, TABLE, UNSET, header
from ..records import RecordColumns
from ..schemas.codec import SchemaCache, may_have_schemas, schema_ids
from ..schemas.readable import readable
from . import field_types as types
from .connect_format import connect_schema, may_be_wrapped, may_have_placeholders, with_tombstones
from .database_format import postgres_name
from .field_types import FieldType
from .formats import FormatDecoder, SchemaById
from .parsing import Convert, by_type, with_parsed
from .value_format import NOTES, UNCHANGED, ValueFormat
from .values import EPOCH, EpochDays, JsonText, LocalNanos, UtcNanos, duration_text, json_text, shortest_float32

Form = Literal["shown", "rows", "documents", "events"]
Records = RecordColumns[bytes, bytes]
Headers = tuple[Header, ...]
ADDED_HEADERS = frozenset((KEY_SCHEMA, VALUE_SCHEMA, TYPES, BLOBS, NULLS, QUOTED, UNSET, UNAVAILABLE, FILLED))
_DURATION = types.struct_of({"seconds": types.INT64, "nanos": types.INT32})
_DEBEZIUM_ROW = ".Value"
"""Debezium names the schema of a row ``PREFIX.SCHEMA.TABLE.Value``, and a flattened event keeps that name."""
_EPOCHS = {LocalNanos: EPOCH, UtcNanos: EPOCH.replace(tzinfo=UTC)}
_encode = msgspec.json.encode


def _encodable(value: Any) -> Any:
    """Return what msgspec writes as the ``json_text`` of a value. It is fastest with its own dates and times."""
    kind = type(value)
    try:
        if kind is EpochDays:
            return date.fromordinal(value + EPOCH_ORDINAL)
        if kind in _EPOCHS and not value % 1000:
            return _EPOCHS[kind] + MICROSECOND * (value // 1000)
    except OverflowError, ValueError:
        pass
    return msgspec.Raw(json_text(value))


_ROWS, _DOCUMENTS = (msgspec.json.Encoder(enc_hook=_encodable, decimal_format=it) for it in ("string", "number"))


async def learn_schemas(registry: SchemaCache, records: Records, *, keys: bool = True, values: bool = True) -> None:
    """Fetch the schemas that are needed to decode the keys and the values of these records. Raises OttlaError."""
    if values:
        await registry.learn(schema_ids(records.values), records.topic)
    if keys:
        await registry.learn_keys(schema_ids(records.keys), records.topic)


def as_json(records: Records, registry: SchemaCache, form: Form) -> Records:
    """Convert records whose schemas ``learn_schemas`` has fetched. What cannot be decoded stays as it is."""
    key_schema = partial(registry.key_schema, records.topic)
    keys, values, headers = records.keys, records.values, records.headers
    if form == "events":
        values = with_tombstones(records).values
        keys, headers = _events(keys, headers, key_schema, KEY_SCHEMA)
        values, headers = _events(values, headers, registry.schema, VALUE_SCHEMA)
        return records._replace(keys=keys, values=values, headers=headers)
    if form == "rows" and _may_have_types(keys):
        keys, headers = _rows(keys, headers, key_schema, _RowWriter.key)
    else:
        keys = _shown(keys, key_schema, as_name=True)
    if form != "shown" and _may_have_types(values):
        write = _RowWriter.row if form == "rows" else _RowWriter.document
        values, headers = _rows(values, headers, registry.schema, write)
        if form == "rows" and None in values:
            headers = _with_types_around(values, headers)
    else:
        values = _shown(values, registry.schema)
    return records._replace(keys=keys, values=values, headers=headers)


def _with_types_around(values: list[bytes | None], headers: list[Headers]) -> list[Headers]:
    """Give tombstones the types of the first row, so that they do not interrupt the runs that a sink loads at once."""
    first = next((own for value, own in zip(values, headers, strict=True) if value is not None), ())
    declared = tuple(pair for pair in first if pair[0] in (TYPES, FILLED))
    return [own + declared if value is None else own for value, own in zip(values, headers, strict=True)]


def _may_have_types(contents: Sequence[bytes | None]) -> bool:
    if may_have_schemas(contents):
        return True
    joined = b"".join(filter(None, contents))
    return may_be_wrapped(joined) or may_have_placeholders(joined)


def _shown(contents: list[bytes | None], schema: SchemaById, **form: bool) -> list[bytes | None]:
    return [data and readable(data, schema, **form) for data in contents] if may_have_schemas(contents) else contents


def _events(
    contents: list[bytes | None], headers: list[Headers], schema: SchemaById, name: str
) -> tuple[list[bytes | None], list[Headers]]:
    if not may_have_schemas(contents):
        return contents, headers
    decoder, contents, headers = FormatDecoder(schema), list(contents), list(headers)
    for index, data in enumerate(contents):
        if data and data[0] == MAGIC:
            try:
                form, content = decoder.framed_format(data)
                if form.is_verbatim:  # a JSON Schema that says nothing of Kafka Connect's types
                    contents[index] = content
                    continue
                as_connect = form.as_connect or partial(_row_writer(form).as_connect, decoder.framed(data)[0])
                contents[index], described = as_connect(content)
                headers[index] += ((name, described),)
            except ValueError:
                continue
    return contents, headers


def _rows(
    contents: list[bytes | None],
    headers: list[Headers],
    schema: SchemaById,
    write: Callable[["_RowWriter", Any, bytes, Headers], tuple[bytes | None, Headers]],
) -> tuple[list[bytes | None], list[Headers]]:
    decoder, contents, headers = FormatDecoder(schema), list(contents), list(headers)
    for index, data in enumerate(contents):
        try:
            if data and (found := decoder.typed(data, headers[index])):
                value, form, content = found
                contents[index], headers[index] = write(_row_writer(form), value, content, headers[index])
        except ValueError, msgspec.MsgspecError:
            continue
    return contents, headers


class _RowWriter:
    """Writes the decoded keys or values of one format as JSON. Its methods also return the record's new headers."""

    def __init__(self, form: ValueFormat) -> None:
        self._form = form
        fields = dict(form.declared.fields) if form.declared.kind == "struct" else {}
        self._types = {name: declared for name, kind in fields.items() if (declared := postgres_name(kind))}
        if form.is_verbatim:  # a number of JSON Schema has any size
            self._types = {name: it for name, it in self._types.items() if it not in ("bigint", "double precision")}
        if form.connect is not None:  # which also knows intervals, the items of arrays, and the like
            self._types |= column_types(embedded_encodings(form.connect.fields, ""), with_sizes=False)
        self._texts = {name: text for name, kind in fields.items() if (text := self._text(name, kind))}
        self._binary, self._json = ([it for it in fields if fields[it].kind == kind] for kind in ("binary", "json"))
        self._zones = [name for name, kind in fields.items() if kind.kind == "timestamp" and kind.is_open]
        self._may_have_floats = _may_have_floats(form.declared)  # msgspec would write NaN as null
        self._described = _encode(connect_schema(form.declared))
        self._declared: Headers = ((TYPES, _encode(self._types)),) if self._types else ()
        if form.connect is not None and form.connect.name.endswith(_DEBEZIUM_ROW):
            self._declared += (filled_header(form.connect.fields),)

    def _text(self, name: str, kind: FieldType) -> Convert | None:
        """Return the conversion of a field whose column would misread the JSON of its value, if it is one."""
        if kind.kind == "float32":
            return shortest_float32
        if kind == _DURATION and self._form.unset is not None:
            return lambda it: it and duration_text(it["seconds"] * 10**9 + it["nanos"])
        if self._types.get(name, "").endswith("[]") and kind.item.kind in ("float32", "binary"):
            item = by_type({float: shortest_float32, bytes: lambda data: f"\\x{data.hex()}"})
            return by_type({list: lambda items: list(map(item, items))})
        return None

    def _written(self, value: Any, content: bytes, encoder: msgspec.json.Encoder) -> bytes:
        if self._form.is_verbatim:
            return content
        if self._texts and type(value) is dict:
            with_parsed(value, self._texts)
        try:
            return encode_json(value, encoder) if self._may_have_floats else encoder.encode(value)
        except TypeError, UnicodeError, RecursionError:  # such as a map whose keys are booleans
            return json_text(value).encode()

    def key(self, value: Any, content: bytes, headers: Headers) -> tuple[bytes | None, Headers]:
        if type(value) is not dict:
            data = self._written(value, content, _ROWS)
            return None if value is None else data, (*headers, (QUOTED, b"")) if data[:1] == b'"' else headers
        value.pop(NOTES, None)
        return self._written(value, content, _ROWS), self._with_blobs(value, headers)

    def document(self, value: Any, content: bytes, headers: Headers) -> tuple[bytes | None, Headers]:
        headers = _with_unavailable(value, headers)
        return None if value is None else self._written(value, content, _DOCUMENTS), headers

    def row(self, value: Any, content: bytes, headers: Headers) -> tuple[bytes | None, Headers]:
        if type(value) is not dict:
            return self.document(value, content, headers)
        if NOTES in value or self._binary or self._json:
            headers = self._with_blobs(value, _with_unavailable(value, headers))
        if self._json and (nulls := [name for name in self._json if _is_json_null(value.get(name))]):
            headers += ((NULLS, _encode(nulls)),)
        if self._form.unset is not None and (unset := self._form.unset(content)):
            headers += ((UNSET, _encode(unset)),)
        if self._zones and (local := [name for name in self._zones if type(value.get(name)) is LocalNanos]):
            headers += ((TYPES, _encode(self._types | dict.fromkeys(local, postgres_name(types.LOCAL_TIMESTAMP)))),)
        elif not headers or header(headers, TABLE) is None:
            headers += self._declared
        return self._written(value, content, _ROWS), headers

    def as_connect(self, value: Any, content: bytes) -> tuple[bytes, bytes]:
        """Return JSON and its Connect schema, for a format that has none of its own."""
        _with_unavailable(value, ())
        return self._written(value, content, _DOCUMENTS), self._described

    def _with_blobs(self, value: dict[Any, Any], headers: Headers) -> Headers:
        if not (self._binary or self._json):
            return headers
        blobs = [name for name in (*self._binary, *self._json) if type(value.get(name)) is bytes]
        earlier = msgspec.json.decode(header(headers, BLOBS) or b"[]", type=list[str])
        return (*headers, (BLOBS, _encode(list(dict.fromkeys((*earlier, *blobs)))))) if blobs else headers


_row_writer = lru_cache(maxsize=1024)(_RowWriter)


def _may_have_floats(kind: FieldType) -> bool:
    return kind.kind in (*types.FLOATS, "json", "null") or any(_may_have_floats(inner) for _, inner in kind.fields)


def _is_json_null(value: Any) -> bool:
    return type(value) is JsonText and value.strip() == "null"


def _with_unavailable(value: Any, headers: Headers) -> Headers:
    names = value.pop(NOTES, {}).get(UNCHANGED) if type(value) is dict else None
    return (*headers, (UNAVAILABLE, _encode(names))) if names else headers
