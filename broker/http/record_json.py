"""Records as JSON in requests and responses. JSON in a record keeps its text, since a parser would round numbers."""

import base64
from collections.abc import Callable
from functools import cache
from itertools import islice
from typing import Annotated, Any, Literal, NamedTuple, Self, get_args

import msgspec

from ottla.client.consumer import ConsumerRecord
from ottla.client.errors import RequestFailed
from ottla.client.records import to_timestamp_ms
from ottla.client.schemas.labelled import HasLabel, is_binary, schema_fields, with_header_labels
from ottla.common.text_files import read_text
from ottla.log.model import new_tuple
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.json_text import (
    compact,
    decode_base64,
    describe_decode_error,
    documents,
    is_json,
    on_one_line,
    partition_number,
)

# --- Truncation -------------------------------------------------------------------------------------------------------
# Truncates long keys, values and headers, so that a list of large records stays small.


class TruncatedBytes(bytes):
    """A prefix of longer data. ``size`` is the original length in bytes."""

    size: int

    @classmethod
    def of(cls, data: bytes, length: int) -> Self:
        """Truncate ``data``, without splitting a UTF-8 character."""
        end = next((at for at in range(length, max(length - 4, 0), -1) if data[at] & 0xC0 != 0x80), length)
        found = cls(data[:end])
        found.size = len(data)
        return found


class _TruncatedWithLabel(TruncatedBytes, HasLabel):
    pass


def shorten(record: ConsumerRecord, cut: int | None) -> ConsumerRecord:
    """Return the record with at most ``cut`` bytes of its key, its value and each header."""
    if cut is None:
        return record
    record = with_header_labels(record)

    def short(data: bytes | None) -> bytes | None:
        if data is None or len(data) <= cut:
            return data
        if not isinstance(data, HasLabel):
            return TruncatedBytes.of(data, cut)
        found = _TruncatedWithLabel.of(data, cut)
        found.label = data.label
        return found

    return record._replace(
        key=short(record.key),
        value=short(record.value),
        headers=tuple((name, short(value)) for name, value in record.headers),
    )


# --- Parsing and formatting -------------------------------------------------------------------------------------------

RECORDS_MAX = 10_000
"""The most records in one request. Each waits for its acknowledgement in the node's memory."""
AT_ONCE_CHARACTERS_MAX, AT_ONCE_OBJECTS_MAX = 4 << 20, 5 * RECORDS_MAX
"""The limits of a body that is decoded in one call. That call holds the GIL, and cannot stop at RECORDS_MAX."""
DataType = Literal["JSON", "STRING", "BINARY"]
_KINDS: dict[object, str] = {msgspec.UNSET: "JSON", **{kind: kind for kind in get_args(DataType)}}
SchemaId = Annotated[int, msgspec.Meta(ge=1, lt=1 << 32)]


class Data(msgspec.Struct, forbid_unknown_fields=True):
    """A key or value. ``data`` is any JSON value (type JSON, the default), a string (STRING), or base64 (BINARY).

    ``schema_id`` names the schema that encodes JSON, and ``message`` its Protobuf message type.
    """

    data: msgspec.Raw
    type: str | msgspec.UnsetType = msgspec.UNSET
    schema_id: SchemaId | None = None
    message: str | None = None


class SchemaReference(msgspec.Struct):
    """The schema that a key or value had when it was read. It has no ``id`` if a header names it."""

    id: SchemaId | None = None
    message: str | None = None


class HeaderBody(msgspec.Struct, forbid_unknown_fields=True):
    """A header of a record. ``value`` is base64, or an object with ``type`` and ``data``, as in a response."""

    name: Annotated[str, msgspec.Meta(max_length=255)]
    value: str | Data | None = None


class RecordBody(msgspec.Struct, forbid_unknown_fields=True):
    """One record in a request, as in Confluent's REST API v3, or in the form in which a read returns it.

    ``offset`` is ignored. So is ``topic``, except in a transaction: the path of other requests names the topic.
    """

    value: Data | None = None
    key: Data | None = None
    partition_id: int | float | str | None = None
    partition: int | float | str | None = None
    headers: list[HeaderBody] = []
    timestamp: int | float | str | None = None  # milliseconds, or RFC 3339
    topic: str | None = None
    offset: msgspec.Raw = msgspec.field(default_factory=msgspec.Raw)
    key_schema: SchemaReference | None = None
    value_schema: SchemaReference | None = None
    partitioner: Literal["murmur2", "crc32", "sampled"] | None = None

    @property
    def requires_schema(self) -> bool:
        return bool((self.value and self.value.schema_id) or (self.key and self.key.schema_id))

    @property
    def names_schema(self) -> bool:
        """Whether the record requires a schema, or names one with which it was read."""
        return self.key_schema is not None or self.value_schema is not None or self.requires_schema


class Outgoing(NamedTuple):
    """The arguments of the producer's ``send``, without the topic."""

    value: bytes | None
    key: bytes | None
    headers: list[tuple[str, bytes | None]]
    partition: int | None
    timestamp_ms: int | None


class LineOf(msgspec.Struct, gc=False):
    """The location of the document with this index in ``text``. Its line is counted only if an error names it."""

    text: str
    index: int

    def __str__(self) -> str:
        return f"line {next(islice(documents(self.text), self.index, None)).line}: "


Location = str | LineOf
"""The beginning of the messages of a record's errors."""


class Posted(msgspec.Struct, gc=False):
    """A record of a request, before it is encoded by a schema."""

    record: Outgoing
    body: RecordBody
    location: Location


def read_records(body: bytes, kind: type[RecordBody] = RecordBody, noun: str = "records") -> list[Posted]:
    """Parse a request body with one JSON record of the type ``kind``, several concatenated ones, or an array of them.

    Raises ValueError, which names the line, and RequestFailed for a wrong timestamp.
    """
    text = read_text(body)
    if (bodies := _decode_at_once(text, kind)) is not None:
        if len(bodies) == 1:
            return [posted(bodies[0], "")]
        return [posted(each, LineOf(text, index)) for index, each in enumerate(bodies)]
    found = list(islice(documents(text), RECORDS_MAX + 1))
    if len(found) > RECORDS_MAX:
        raise ValueError(f"it has more than {RECORDS_MAX} {noun}; send several requests")
    located = ((document.text, f"line {document.line}: " if len(found) > 1 else "") for document in found)
    return [posted(decode_json(text, kind, location), location) for text, location in located]


def _decode_at_once(text: str, kind: type[RecordBody]) -> list[RecordBody] | None:
    """The fast path for one valid array or sequence of records. Returns None for all other text."""
    if len(text) > AT_ONCE_CHARACTERS_MAX or text.count("{") > AT_ONCE_OBJECTS_MAX:
        return None
    of_array, of_lines = _decoders(kind)
    try:
        bodies = of_array.decode(text) if text.lstrip().startswith("[") else of_lines.decode_lines(text)
    except msgspec.MsgspecError, RecursionError:
        return None
    return bodies if len(bodies) <= RECORDS_MAX else None


@cache
def _decoders(kind: Any) -> tuple[msgspec.json.Decoder[list[RecordBody]], msgspec.json.Decoder[RecordBody]]:
    return msgspec.json.Decoder(list[kind]), msgspec.json.Decoder(kind)


def decode_json[T](text: bytes | str, kind: type[T], location: str = "") -> T:
    """Decode JSON as a value of the type ``kind``. Raises ValueError, whose message begins with ``location``."""
    try:
        return msgspec.json.decode(text, type=kind)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(f"{location}{describe_decode_error(error)}") from error


def posted(body: RecordBody, location: Location) -> Posted:
    """Convert a JSON record to arguments of ``send``. Raises ValueError, or RequestFailed for a bad timestamp."""
    partition = body.partition if body.partition_id is None else body.partition_id
    try:
        fields = (
            value_bytes(body.value),
            value_bytes(body.key, compact),  # so that the spacing of its JSON does not affect the key's partition
            [(header.name, _header_bytes(header)) for header in body.headers],
            None if partition is None else partition_number(partition),
            None if body.timestamp is None else _read_timestamp(body.timestamp, location),
        )
    except (msgspec.MsgspecError, RecursionError, ValueError) as error:
        raise ValueError(f"{location}{error}") from error
    return Posted(new_tuple(Outgoing, fields), body, location)


def _read_timestamp(given: int | float | str, location: Location) -> int:
    try:
        return to_timestamp_ms(given)
    except ValueError as error:
        message = f"{location}timestamp is {str(given)[:50]}, {error}."
        raise RequestFailed(ErrorCode.INVALID_TIMESTAMP, message) from error


def _header_bytes(header: HeaderBody) -> bytes | None:
    if header.value is None or isinstance(header.value, Data):
        return value_bytes(header.value)
    try:
        return decode_base64(header.value)
    except ValueError as error:
        text = msgspec.json.encode({"type": "STRING", "data": header.value[:50]}).decode()
        raise ValueError(f"header {header.name[:50]!r}: {error}; for text, write {text}") from error


def value_bytes(data: Data | None, of_json: Callable[[bytes], bytes] = on_one_line) -> bytes | None:
    """Return the bytes of a key or value, or None for null. ``of_json`` converts JSON text. Raises ValueError."""
    if data is None or (raw := bytes(data.data)) == b"null":
        return None
    if (kind := kind_of(data)) == "JSON":
        return of_json(raw)
    text = msgspec.json.decode(raw)
    if not isinstance(text, str):
        raise ValueError(f"{kind} data must be a string, not {type(text).__name__}")
    return text.encode() if kind == "STRING" else decode_base64(text)


def kind_of(data: Data) -> str:
    """Return the type of a key or value in capitals. Raises ValueError."""
    kind = _KINDS.get(data.type) or _KINDS.get(str(data.type).strip().upper())
    if kind is None:
        raise ValueError(f"type is {str(data.type)[:50]!r}, not JSON, STRING or BINARY")
    return kind


def show_record(record: ConsumerRecord, kind: DataType | None = None) -> dict[str, Any]:
    """Return a record for a JSON response.

    JSON in keys, values and headers stays JSON, with the same digits, other text becomes a string, and the rest base64.
    With the ``kind`` STRING all text becomes strings, and with BINARY everything becomes base64. Truncated data
    also has the field ``size``, its original length in bytes.
    """
    record = with_header_labels(record)
    return {
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "timestamp": record.timestamp_ms,
        "key": _show(record.key, kind),
        "value": _show(record.value, kind),
        "headers": [{"name": name, "value": _show(value, kind)} for name, value in record.headers],
        **schema_fields(record),
    }


def _show(data: bytes | None, kind: DataType | None) -> dict[str, Any] | None:
    if data is None:
        return None
    kind = "BINARY" if is_binary(data) else kind
    if isinstance(data, TruncatedBytes):
        return _show_text(data, kind) | {"size": data.size}
    if kind in (None, "JSON") and is_json(data) and data.strip() != b"null":  # null as data means a tombstone
        return {"type": "JSON", "data": msgspec.Raw(msgspec.json.format(data, indent=-1))}
    return _show_text(data, kind)


def _show_text(data: bytes, kind: DataType | None) -> dict[str, Any]:
    try:
        if kind != "BINARY":
            return {"type": "STRING", "data": data.decode()}
    except UnicodeDecodeError:
        pass
    return {"type": "BINARY", "data": base64.b64encode(data).decode()}
