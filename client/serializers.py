"""Serializers for typed keys and values.

    client.producer(key=str, value=Order)        client.consumer("orders", key=str, value=Order)

A type selects its codec:

* ``bytes``: unchanged.
* ``str``: UTF-8.
* ``int``, ``float``: eight bytes, big-endian, as Kafka's Long and Double serializers.
* ``uuid.UUID``: its text.
* ``dict``, ``list``, ``tuple``, ``bool``: JSON.
* msgspec structs, dataclasses, pydantic models and unions of them: JSON of that shape. A producer decodes each value
  again, and never sends one that consumers of the type would refuse or misread (see ``typed.round_trip``).

Any object with ``encode`` and ``decode`` is also a codec. None, for a missing key or a tombstone, is never encoded.
"""

import dataclasses
import json
import struct
import uuid
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Sequence
from types import UnionType
from typing import Any, Protocol, TypeVar, cast

import msgspec

from ottla.common.non_finite import has_non_finite

from .errors import ConfigError, OttlaError
from .typed.annotations import (
    alternatives,
    classes_named,
    has_fields,
    is_pydantic,
    is_pydantic_dataclass,
    name_of,
    unaliased,
    union_classes,
)
from .typed.models import Read, Write, dataclass_functions, model_functions
from .typed.round_trip import NOT_IN_JSON, RoundTrip
from .typed.unions import ClassChooser

T = TypeVar("T")


class Codec(Protocol[T]):
    """The interface of a serializer for keys or values."""

    def encode(self, value: T, /) -> bytes:
        """Encode a value. Raises TypeError or ValueError if that is not possible."""

    def decode(self, data: bytes, /) -> T:
        """Decode a value. Raises ValueError if that is not possible."""


class Unframed(bytes):
    """An encoded key or value whose schema id has not been fetched from the registry yet.

    ``await framed()`` returns the final bytes with the id, or raises OttlaError.
    """

    framed: Callable[[], Awaitable[bytes]]


class ClusterCodec[T]:
    """A codec that fetches schemas from the cluster. See ``schemas.codec``.

    It is no ABC, because ``isinstance`` would then cost a Python call for each record.
    """

    @abstractmethod
    def for_topic(self, topic: str) -> Any:
        """Return the codec that encodes the records of one topic."""

    def has_learnt(self, contents: Iterable[bytes | None], topic: str) -> bool:
        """Return True only if ``learn`` would return True without a request."""
        return False

    @abstractmethod
    async def learn(self, contents: Iterable[bytes | None], topic: str = "") -> bool:
        """Fetch what ``decode`` needs for these keys or values of a topic. Raises OttlaError.

        Returns True if ``contents`` must be passed to ``decode``, and False if they can be returned as they are.
        """

    @abstractmethod
    def decode(self, data: bytes, /) -> T:
        """Decode a value. Raises ValueError if that is not possible."""


class NeedsCluster[T](ABC):
    """A factory for a codec that needs the schema registry, such as ``Avro(Order)``. See ``schemas.kinds``."""

    @abstractmethod
    def bound(self, cluster: Any, what: str) -> ClusterCodec[T]:
        """Return the codec of one producer or consumer. ``what`` is "key" or "value"."""

    @property
    @abstractmethod
    def plain(self) -> Codec[T]:
        """A codec for the same objects that needs no schema registry, for the state stores of Streams."""


class UndecodableRecord(OttlaError):
    """The consumer's codec cannot decode a record's key or value.

    ``topic``, ``partition`` and ``offset`` identify the record. To continue, seek to ``offset + 1`` or set
    ``on_error``.
    """

    code = "OTTLA-UNDECODABLE-RECORD"

    def __init__(self, topic: str, partition: int, offset: int, what: str, why: BaseException) -> None:
        super().__init__(
            f"{topic}-{partition}: the {what} at offset {offset} cannot be decoded: {why}.",
            hint='Seek past it, or give on_error="skip".',
        )
        self.topic = topic
        self.partition = partition
        self.offset = offset


class UnencodableRecord(OttlaError):
    """The producer's codec cannot encode a key or value. The record was not sent."""

    code = "OTTLA-UNENCODABLE-RECORD"


@dataclasses.dataclass(frozen=True, slots=True)
class FunctionCodec[T]:
    """A codec that consists of two functions."""

    encode: Callable[[T], bytes]
    decode: Callable[[bytes], T]


@dataclasses.dataclass(frozen=True, slots=True)
class JsonCodec(FunctionCodec[T]):
    """The JSON codec for objects of the type ``kind``. ``write`` encodes like ``encode``, but skips validation."""

    kind: Any
    write: Callable[[T], bytes]


def codec_for(what: Any, flag: str = "value") -> "Codec[Any] | None":
    """Return the codec for a type, ``what`` itself if it is a codec, or None for bytes. Raises ConfigError."""
    if what is None or what is bytes:
        return None
    what = unaliased(what)
    if hasattr(what, "model_validate_json") or union_classes(what):
        return _checked(what, *_json_functions(what, flag))
    if (
        not isinstance(what, type)
        and callable(getattr(what, "encode", None))
        and callable(getattr(what, "decode", None))
    ):
        return cast("Codec[Any]", what)
    simple = _SIMPLE.get(what) if isinstance(what, type) else None
    if simple is not None:
        return simple
    if what in (dict, list, tuple, bool) or has_fields(what) or hasattr(what, "__origin__"):
        return _checked(what, *_json_functions(what, flag))
    raise ConfigError(
        f"there is no codec for {flag}={what!r}.",
        hint="Give bytes, str, int, float, bool, uuid.UUID, dict, list, tuple, a msgspec struct, a dataclass, a "
        "pydantic model, a union of such classes, or an object with encode and decode.",
    )


def codec_with_class_names(union: Any) -> "JsonCodec[Any]":
    """Return the codec that writes ``["Paid", {...}]`` for a union, so that its classes may have the same fields."""
    classes = union_classes(union)
    functions = {kind.__name__: _json_functions(kind, "value") for kind in classes}
    split = msgspec.json.Decoder(tuple[str, msgspec.Raw]).decode

    def write(value: Any) -> bytes:
        name = class_in(classes, value).__name__
        return msgspec.json.encode((name, msgspec.Raw(functions[name][0](value))))

    def read(data: bytes) -> Any:
        name, content = split(data)
        if name not in functions:
            raise ValueError(f"{name} is no class in {name_of(union)}")
        return functions[name][1](bytes(content))

    return _checked(union, write, read)


def class_in(classes: Sequence[type], value: Any) -> type:
    """Return the class in ``classes`` that is the type of ``value``, or its nearest base. Raises TypeError."""
    for kind in type(value).__mro__:
        if kind in classes:
            return kind
    raise TypeError(f"{value!r:.100} is not of type {' | '.join(kind.__name__ for kind in classes)}")


def _json_functions(what: Any, flag: str) -> tuple[Write, Read]:
    if hasattr(what, "model_validate_json"):
        return model_functions(alternatives(what)[0])
    if is_pydantic_dataclass(what):
        return dataclass_functions(what)
    classes = union_classes(what)
    if any(is_pydantic(kind) or is_pydantic_dataclass(kind) for kind in classes):
        return _union_functions(classes, flag)
    try:
        return msgspec.json.encode, msgspec.json.Decoder(what).decode
    except TypeError as error:
        if classes:  # msgspec takes only a union of tagged structs
            return _union_functions(classes, flag)
        hint = "A pydantic model can only be inside another one. For a list, use pydantic.RootModel[list[Model]]."
        has_model = any(map(is_pydantic, classes_named(what)))
        raise ConfigError(f"{flag} is {what!r}: {error}.", hint=hint if has_model else "") from error


def _union_functions(classes: Sequence[type], flag: str) -> tuple[Write, Read]:
    functions = {kind: _json_functions(kind, flag) for kind in classes}
    if len(classes) == 1:  # with None
        write, read = functions[classes[0]]
        return write, lambda data: None if data == b"null" else read(data)
    class_of = ClassChooser(classes).class_of
    return (
        lambda value: functions[class_in(classes, value)][0](value),
        lambda data: functions[class_of(_parsed(data))][1](data),
    )


def _parsed(data: bytes) -> Any:
    try:
        return msgspec.json.decode(data)
    except msgspec.DecodeError:
        return json.loads(data)  # pydantic can be told to write NaN


def _checked(what: Any, write: Write, read: Read) -> "JsonCodec[Any]":
    """Build a codec whose ``encode`` rejects values that are not of type ``what``, or do not survive a round trip.

    It decodes what it has written. That is faster than checking the fields first, and is what consumers will do.
    """
    kind = getattr(what, "__origin__", what)
    if not isinstance(kind, type) or kind is UnionType:  # the origin of a union is a class
        kind = object  # for example a union
    is_any = what in (dict, list)
    check = RoundTrip(what).check

    def encode(value: Any) -> bytes:
        if not isinstance(value, kind):
            raise TypeError(f"{value!r:.100} is not of type {name_of(what)}")
        data = write(value)
        if not is_any:
            check(value, read, data)
        elif data.find(b"null") >= 0:  # faster than ``in``
            check_finite(value)
        return data

    return JsonCodec(encode, read, what, write)


def check_finite(value: Any) -> None:
    """Raise ValueError if a value has NaN or an infinity. Call this only if its JSON contains a null.

    They are not written as strings such as "NaN", because a consumer with a float field would refuse the record.
    """
    if has_non_finite(value, _model_fields):
        raise ValueError(f"it has a number that is not finite. {NOT_IN_JSON}")


def finite_json(value: Any) -> bytes:
    """Return a value as JSON. Raises ValueError instead of writing NaN or an infinity as null."""
    data = msgspec.json.encode(value)
    if data.find(b"null") >= 0:
        check_finite(value)
    return data


def _model_fields(value: Any) -> Any:
    return value.model_dump() if hasattr(value, "model_dump_json") else None


def _packed(layout: str, kind: type) -> Codec[Any]:
    packer = struct.Struct(layout)

    def encode(value: Any) -> bytes:
        if isinstance(value, bool) or not isinstance(value, kind | int):
            raise TypeError(f"{value!r:.100} is not of type {kind.__name__}")
        return packer.pack(value)

    def decode(data: bytes) -> Any:
        if len(data) != packer.size:
            raise ValueError(
                f"it has {len(data)} bytes instead of the {packer.size} of type {kind.__name__}; text is of type str"
            )
        return packer.unpack(data)[0]

    return FunctionCodec(encode, decode)


def _encode_text(value: Any) -> bytes:
    if not isinstance(value, str):
        raise TypeError(f"{value!r:.100} is not of type str")
    return value.encode()


def _encode_uuid(value: Any) -> bytes:
    if not isinstance(value, uuid.UUID):
        raise TypeError(f"{value!r:.100} is not of type UUID")
    return str(value).encode()


_SIMPLE: dict[type, Codec[Any]] = {
    str: FunctionCodec(_encode_text, bytes.decode),
    int: _packed(">q", int),
    float: _packed(">d", float),
    uuid.UUID: FunctionCodec(_encode_uuid, lambda data: uuid.UUID(data.decode())),
}


_EXACT: dict[type, Callable[[Any], bytes]] = {
    str: str.encode,
    dict: finite_json,
    list: finite_json,
}


def encoder_for(kind: type) -> "Callable[[Any], bytes] | None":
    """Return the function that encodes objects of exactly this type, or None for bytes. Raises ConfigError.

    It does the same as the type's codec, but may be faster.
    """
    codec = codec_for(kind)
    return None if codec is None else _EXACT.get(kind, codec.encode)


AnyCodec = Codec[Any] | ClusterCodec[Any]
