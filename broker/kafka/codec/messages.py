"""Decodes and encodes the less frequent requests, using the kio library's classes for Kafka's schemas.

One handler serves all versions of a request, and reads fields that some versions lack with ``field``. It returns one
mapping with every field of the newest version; fields that an older version lacks are left out here. requests.py and
responses.py have the types. Schemas are loaded at first use, in a thread.
"""

import asyncio
import struct
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from dataclasses import MISSING, fields
from datetime import datetime, timedelta
from functools import cache
from types import NoneType, UnionType
from typing import Any, Protocol, TypeVar, get_args, get_origin
from uuid import UUID

from ottla.log.model import TopicId
from ottla.protocol.message import pieces as pieces
from ottla.protocol.primitives import (
    ELEMENTS_MAX,
    INT16,
    NO_TAGS,
    NO_TOPIC_ID,
    Cursor,
    Malformed,
    TooLarge,
    count,
    nullable_string,
    size,
    topic_id_bytes,
    topic_id_of,
    uvarint,
    with_errors,
)

from ..versions import OF_WHOLE_GROUPS, ApiKey

# --- schema reader ----------------------------------------------------------------------------------------------------
# Reads requests and writes responses according to kio's schemas, with limits for the number of elements.
#
# kio's own reader is native and fast, but trusts the lengths in a request: a count of four billion elements in ten
# bytes ends the process. Here a request has at most ``ELEMENTS_MAX`` elements. Reading these takes a tenth of a second.
# Requests of whole groups may have more. Kafka clients do not split their requests, and any of these may name all
# partitions of the cluster, each in its own topic. So the limits grow with the number of these partitions.

GROUP_ELEMENTS_MAX = 300_000
"""The limit of elements for a request that can name all members of a group, or all groups."""
ELEMENTS_PER_PARTITION = 6
"""The elements that a request may have per partition. A reassignment needs most: topic, partition and replicas."""
BYTES_PER_PARTITION = 320
"""The bytes that a request may have per partition: enough for the longest topic name and a partition's fields."""


def elements_max_of(key: ApiKey, partitions: int) -> int:
    """Return how many array elements a request of type ``key`` may have, given the cluster's partition count."""
    return (GROUP_ELEMENTS_MAX if key in OF_WHOLE_GROUPS else ELEMENTS_MAX) + ELEMENTS_PER_PARTITION * partitions


FieldReader = Callable[[Cursor], Any]


def reader_of(schema: Any) -> FieldReader:
    """Return a function that decodes an instance of this kio dataclass, or raises Malformed."""
    flexible: bool = schema.__flexible__
    plain = [(each.name, _field_reader(each, flexible)) for each in fields(schema) if "tag" not in each.metadata]
    tagged = {
        int(each.metadata["tag"]): (each.name, _field_reader(each, flexible))
        for each in fields(schema)
        if "tag" in each.metadata
    }
    defaults = {each.name: each.default for each in fields(schema) if "tag" in each.metadata}

    def read(cursor: Cursor) -> Any:
        values = {name: read_field(cursor) for name, read_field in plain}
        if flexible:
            values.update(defaults)
            _read_tags(cursor, tagged, values)
        return schema(**values)

    return read


def _read_tags(cursor: Cursor, known: dict[int, tuple[str, FieldReader]], values: dict[str, Any]) -> None:
    for _ in range(cursor.uvarint()):
        tag, size = cursor.uvarint(), cursor.uvarint()
        start = cursor.position
        cursor.raw(size)
        if tag in known:
            name, read_field = known[tag]
            end, cursor.position = cursor.position, start
            values[name] = read_field(cursor)
            if cursor.position != end:
                raise Malformed(f"tag {tag} has {cursor.position - start} bytes, not {size}")


def _field_reader(field: Any, flexible: bool) -> FieldReader:
    annotation = field.type
    optional = isinstance(annotation, UnionType)
    if optional:
        [annotation] = [each for each in get_args(annotation) if each is not NoneType]
    is_array = get_origin(annotation) is tuple
    if is_array:
        inner = get_args(annotation)[0]
        element = _entity_reader(inner) or _primitive_reader(field.metadata["kafka_type"], flexible, optional=False)
        return _array_reader(element, flexible, optional)
    entity = _entity_reader(annotation)
    if entity is None:
        return _primitive_reader(field.metadata["kafka_type"], flexible, optional)
    return _nullable_reader(entity) if optional else entity


def _entity_reader(annotation: Any) -> FieldReader | None:
    return reader_of(annotation) if hasattr(annotation, "__dataclass_fields__") else None


def _array_reader(element: FieldReader, flexible: bool, optional: bool) -> FieldReader:
    def read(cursor: Cursor) -> Any:
        count = cursor.counted(flexible)
        if count is None:
            if not optional:
                raise Malformed("an array is null, which is not allowed there")
            return None
        return tuple([element(cursor) for _ in range(count)])

    return read


def _nullable_reader(entity: FieldReader) -> FieldReader:
    """Return a reader for a struct that may be null (KIP-893): one byte comes first, and -1 means null."""
    return lambda cursor: None if cursor.raw(1)[0] == 0xFF else entity(cursor)


_FIXED = {
    "int8": struct.Struct(">b"),
    "int16": struct.Struct(">h"),
    "int32": struct.Struct(">i"),
    "int64": struct.Struct(">q"),
    "uint8": struct.Struct(">B"),
    "uint16": struct.Struct(">H"),
    "uint32": struct.Struct(">I"),
    "float64": struct.Struct(">d"),
    "bool": struct.Struct(">?"),
    "error_code": struct.Struct(">h"),
}
_DURATIONS = {"timedelta_i32": struct.Struct(">i"), "timedelta_i64": struct.Struct(">q")}


def _primitive_reader(kind: str, flexible: bool, optional: bool) -> FieldReader:
    if kind in _FIXED:
        return _fixed(_FIXED[kind])
    if kind in _DURATIONS:
        return _duration(_DURATIONS[kind])
    if kind == "uuid":
        return _read_uuid
    if kind == "string":
        return _required(lambda cursor: cursor.string(flexible), optional)
    if kind in ("bytes", "records"):
        return _required(lambda cursor: _bytes(cursor, flexible), optional)
    raise NotImplementedError(f"fields of type {kind} are not supported")


def _fixed(layout: struct.Struct) -> FieldReader:
    size, unpack = layout.size, layout.unpack
    return lambda cursor: unpack(cursor.raw(size))[0]


def _duration(layout: struct.Struct) -> FieldReader:
    number = _fixed(layout)

    def read(cursor: Cursor) -> timedelta:
        try:
            return timedelta(milliseconds=number(cursor))
        except OverflowError as error:
            raise Malformed("a duration is too large") from error

    return read


def _read_uuid(cursor: Cursor) -> UUID | None:
    raw = bytes(cursor.raw(16))
    return None if raw == NO_TOPIC_ID else UUID(bytes=raw)


def _bytes(cursor: Cursor, flexible: bool) -> bytes | None:
    found = cursor.bytes_(flexible)
    return None if found is None else bytes(found)


def _required(read: FieldReader, optional: bool) -> FieldReader:
    if optional:
        return read

    def checked(cursor: Cursor) -> Any:
        value = read(cursor)
        if value is None:
            raise Malformed("a field is null, which is not allowed there")
        return value

    return checked


# --- schema writer ----------------------------------------------------------------------------------------------------
# Writes responses according to kio's schemas, straight from the handlers' mappings.
#
# kio's own writer needs an object for each element. Large responses would have so many that collecting the garbage
# blocks the event loop. Here an array may also be a generator, whose elements exist one at a time.


class EncodedResponse(bytearray):
    """The bytes of a response, and the error codes that were written into them."""

    def __init__(self) -> None:
        self.errors: list[int] = []


FieldWriter = Callable[[EncodedResponse, Any], None]
"""Appends a value to a buffer."""


def writer_of(schema: Any) -> FieldWriter:
    """Return a function that encodes a mapping as this kio dataclass.

    It ignores keys that are not fields of the schema, and writes the default for a field that the mapping lacks.
    """
    flexible: bool = schema.__flexible__
    plain = [(each.name, each.default, _field(each, flexible)) for each in fields(schema) if "tag" not in each.metadata]
    tagged = sorted(
        (int(each.metadata["tag"]), each.name, each.default, _field(each, flexible))
        for each in fields(schema)
        if "tag" in each.metadata
    )

    def write(out: EncodedResponse, values: Mapping[str, Any]) -> None:
        for name, default, write_field in plain:
            value = values.get(name, default)
            assert value is not MISSING, f"{schema.__name__} needs {name}"
            write_field(out, value)
        if tagged:
            _write_tags(out, tagged, values)
        elif flexible:
            out += NO_TAGS

    return write


def _write_tags(
    out: EncodedResponse, tagged: list[tuple[int, str, Any, FieldWriter]], values: Mapping[str, Any]
) -> None:
    found = [(tag, values[name], write) for tag, name, default, write in tagged if values.get(name, default) != default]
    out += uvarint(len(found))
    for tag, value, write in found:
        start = len(out)
        write(out, value)
        out[start:start] = uvarint(tag) + uvarint(len(out) - start)


def _field(field: Any, flexible: bool) -> FieldWriter:
    if field.name.endswith("error_code"):  # some have the type int16
        return _error_code
    annotation = field.type
    optional = isinstance(annotation, UnionType)
    if optional:
        [annotation] = [each for each in get_args(annotation) if each is not NoneType]
    if get_origin(annotation) is tuple:
        inner = get_args(annotation)[0]
        return _array(_entity(inner) or _primitive(field.metadata["kafka_type"], flexible), flexible)
    entity = _entity(annotation)
    if entity is None:
        return _primitive(field.metadata["kafka_type"], flexible)
    return _nullable(entity) if optional and "tag" not in field.metadata else entity


def _entity(annotation: Any) -> FieldWriter | None:
    return writer_of(annotation) if hasattr(annotation, "__dataclass_fields__") else None


def _array(write_element: FieldWriter, flexible: bool) -> FieldWriter:
    null = b"\x00" if flexible else b"\xff\xff\xff\xff"

    def write(out: EncodedResponse, values: Iterable[Any] | None) -> None:
        if values is None:
            out += null
            return
        start, number = len(out), 0
        for value in values:
            write_element(out, value)
            number += 1
        out[start:start] = count(number, flexible)

    return write


def _nullable(entity: FieldWriter) -> FieldWriter:
    """Return a writer for a struct that may be null (KIP-893): one byte comes first, and -1 means null."""

    def write(out: EncodedResponse, value: Any) -> None:
        out += b"\xff" if value is None else b"\x01"
        if value is not None:
            entity(out, value)

    return write


_MILLISECOND = timedelta(milliseconds=1)


def _time(timestamp: datetime | None) -> bytes:
    return struct.pack(">q", -1 if timestamp is None else round(timestamp.timestamp() * 1000))


def _primitive(kind: str, flexible: bool) -> FieldWriter:
    if kind == "datetime_i64":
        return _packed(_time)
    if kind in _FIXED:
        return _packed(_FIXED[kind].pack)
    if kind in _DURATIONS:
        pack = _DURATIONS[kind].pack
        return _packed(lambda value: pack(round(value / _MILLISECOND)))
    if kind == "uuid":
        return _packed(_uuid)
    if kind == "string":
        return _packed(lambda value: nullable_string(value, flexible))
    if kind in ("bytes", "records"):
        return _packed(lambda value: _nullable_bytes(value, flexible))
    raise NotImplementedError(f"fields of type {kind} are not supported")


def _error_code(out: EncodedResponse, error: int) -> None:
    out += INT16.pack(error)
    if error:
        out.errors.append(error)


def _packed(pack: Callable[[Any], bytes]) -> FieldWriter:
    def write(out: EncodedResponse, value: Any) -> None:
        out += pack(value)

    return write


def _uuid(value: UUID | None) -> bytes:
    return NO_TOPIC_ID if value is None else value.bytes


def _nullable_bytes(value: bytes | None, flexible: bool) -> bytes:
    if value is None:
        return b"\x00" if flexible else b"\xff\xff\xff\xff"
    return size(len(value), flexible) + value


# --- messages ---------------------------------------------------------------------------------------------------------

KafkaMessage = Any
"""An instance of any of kio's classes, for code that serves all requests. Handlers use the types in requests.py."""
ResponseFields = Mapping[str, Any]
HandlerResponse = ResponseFields | Callable[[], ResponseFields]
"""The fields of a response, or a function that builds them. It runs in the listener's thread, so it reads no state."""

NOT_THROTTLED = timedelta(0)
T = TypeVar("T")
TURN = 8
"""Number of elements that are handled before other tasks can run."""


_loaded: set[tuple[ApiKey, int]] = set()


def is_loaded(key: ApiKey, version: int) -> bool:
    """Return whether the schemas of this request and its response are loaded."""
    return (key, version) in _loaded


def load(key: ApiKey, version: int) -> None:
    """Load the schemas of this request and its response.

    Blocks: several hundred milliseconds the first time, and a few milliseconds for each further schema.
    """
    _reader(key, version)
    _writer(key, version)
    _loaded.add((key, version))


def decode(key: ApiKey, version: int, body: memoryview, elements_max: int | None = None) -> KafkaMessage:
    """Decode a request's body. ``elements_max`` overrides the default limit on the number of its array elements.

    Extra bytes after the body are ignored, as in Kafka, since some clients send them. Raises Malformed.
    """
    if elements_max is None:
        elements_max = elements_max_of(key, 0)
    try:
        return _reader(key, version)(Cursor(body, elements_max=elements_max))
    except TooLarge:
        raise
    except Malformed as error:
        raise Malformed(f"the {key.name} request of version {version} is invalid: {error}") from error


def encode(key: ApiKey, version: int, response: ResponseFields) -> bytes:
    """Encode the response's body."""
    out = EncodedResponse()
    _writer(key, version)(out, response)
    return with_errors(bytes(out), out.errors)


def field(entity: KafkaMessage, name: str, default: Any = None) -> Any:
    """Return a field that only some versions of the request have, or ``default`` if this version lacks it."""
    return getattr(entity, name, default)


def milliseconds(duration: timedelta) -> int:
    """Return a duration in whole milliseconds, as in Kafka's protocol."""
    return round(duration.total_seconds() * 1000)


def duration(ms: int) -> timedelta:
    """Convert milliseconds to the timedelta that kio uses."""
    return timedelta(milliseconds=ms)


def uuid_of(topic_id: TopicId | None) -> UUID | None:
    """Return a topic id as kio represents it. None stands for the id of 16 zero bytes."""
    return None if topic_id is None else UUID(bytes=topic_id_bytes(topic_id))


def id_of(uuid: UUID | None) -> TopicId | None:
    """Return kio's UUID as a topic id, or None for 16 zero bytes."""
    return None if uuid is None or uuid.bytes == NO_TOPIC_ID else topic_id_of(uuid.bytes)


def repeated[T](names: Iterable[T]) -> set[T]:
    """Return the names that occur more than once. Kafka refuses such duplicates with INVALID_REQUEST."""
    return {name for name, times in Counter(names).items() if times > 1}


async def in_turns[T](elements: Iterable[T]) -> AsyncIterator[T]:
    """Yield the elements, and let other tasks run after every TURN of them. For loops that never suspend."""
    for number, element in enumerate(elements, 1):
        yield element
        if number % TURN == 0:
            await asyncio.sleep(0)


@cache
def _reader(key: ApiKey, version: int) -> FieldReader:
    from kio.index import load_request_schema

    return reader_of(load_request_schema(key, version))


@cache
def _writer(key: ApiKey, version: int) -> FieldWriter:
    from kio.index import load_response_schema

    return writer_of(load_response_schema(key, version))


# --- large messages ---------------------------------------------------------------------------------------------------
# A thread decodes or encodes them, so that they do not block the event loop.

LARGE_REQUEST_BYTES = 8 << 10
LARGE_RESPONSE_ELEMENTS = 500
"""Above these limits, decoding a request or encoding a response takes more than a few milliseconds."""


class RunInExecutor(Protocol):
    """Runs a blocking call in the Kafka listener's executor, off the event loop."""

    def __call__(self, call: Callable[[], T], /) -> Awaitable[T]:
        """Return an awaitable for the result of ``call``."""


def is_large(response: Mapping[str, Any]) -> bool:
    """Return whether the arrays of ``response`` have more than LARGE_RESPONSE_ELEMENTS elements in total."""
    found, rest = 0, [response]
    while rest and found <= LARGE_RESPONSE_ELEMENTS:
        for value in rest.pop().values():
            if isinstance(value, Mapping):
                rest.append(value)
            elif isinstance(value, list | tuple):
                found += len(value)
                rest += (each for each in value[:LARGE_RESPONSE_ELEMENTS] if isinstance(each, Mapping))
    return found > LARGE_RESPONSE_ELEMENTS
