"""Serializers for typed keys and values.

    client.producer(key=str, value=Order)        client.consumer("orders", key=str, value=Order)

A type selects its codec:

* ``bytes``: unchanged.
* ``str``: UTF-8.
* ``int``, ``float``: eight bytes, big-endian, as Kafka's Long and Double serializers.
* ``uuid.UUID``: its text.
* ``dict``, ``list``, ``tuple``, ``bool``: JSON.
* msgspec structs, dataclasses and pydantic models: JSON of that shape, which is validated on reading and on writing. So
  a producer never sends a value that would stop all consumers of the type.

Any object with ``encode`` and ``decode`` is also a codec. None, for a missing key or a tombstone, is never encoded.
"""

import dataclasses
import logging
import struct
import uuid
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Generic, Protocol, TypeVar, cast

import msgspec

from .errors import ConfigError, OttlaError
from .non_finite import has_non_finite

log = logging.getLogger("ottla.client")

T = TypeVar("T")


class Codec(Protocol[T]):
    """The interface of a serializer for keys or values."""

    def encode(self, value: T, /) -> bytes:
        """Encode a value. Raises TypeError or ValueError if that is not possible."""

    def decode(self, data: bytes, /) -> T:
        """Decode a value. Raises ValueError if that is not possible."""


class Unframed(bytes):
    """An encoded key or value whose schema has no id yet.

    ``framed`` returns the bytes with the id, and raises OttlaError or UnencodableRecord if there is none.
    """

    framed: Callable[[], Awaitable[bytes]]


class ClusterCodec(ABC, Generic[T]):
    """A codec that fetches schemas from the cluster. See ``schemas.codec``."""

    @abstractmethod
    def for_topic(self, topic: str) -> Any:
        """Return the codec that encodes the records of one topic."""

    @abstractmethod
    async def learn(self, contents: Iterable[bytes | None], topic: str = "") -> bool:
        """Fetch what ``decode`` needs for these keys or values of a topic. Returns whether it must be called for them.

        Raises OttlaError.
        """

    @abstractmethod
    def decode(self, data: bytes, /) -> T:
        """Decode a value. Raises ValueError if that is not possible."""


class NeedsCluster(ABC, Generic[T]):
    """A description that a program gives in place of a codec that needs the cluster. See ``schemas.kinds``."""

    @abstractmethod
    def bound(self, cluster: Any, what: str) -> ClusterCodec[T]:
        """Return the codec of one producer or consumer. ``what`` is "key" or "value"."""

    @property
    @abstractmethod
    def plain(self) -> Codec[T]:
        """A codec of the same objects that needs no cluster, for stores."""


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
class FunctionCodec(Generic[T]):
    """A codec that consists of two functions."""

    encode: Callable[[T], bytes]
    decode: Callable[[bytes], T]


@dataclasses.dataclass(frozen=True, slots=True)
class JsonCodec(FunctionCodec[T]):
    """The codec that writes objects of the type ``kind`` as JSON. ``write`` is ``encode`` without its checks."""

    kind: Any
    write: Callable[[T], bytes]


def codec_for(what: Any, flag: str = "value") -> "Codec[Any] | None":
    """Return the codec for a type, ``what`` itself if it is a codec, or None for bytes. Raises ConfigError."""
    if what is None or what is bytes:
        return None
    if hasattr(what, "model_validate_json"):
        return _checked(what, lambda model: cast("bytes", model.model_dump_json().encode()), what.model_validate_json)
    if (
        not isinstance(what, type)
        and callable(getattr(what, "encode", None))
        and callable(getattr(what, "decode", None))
    ):
        return cast("Codec[Any]", what)
    simple = _SIMPLE.get(what) if isinstance(what, type) else None
    if simple is not None:
        return simple
    if what in (dict, list, tuple, bool) or _is_of_fields(what) or hasattr(what, "__origin__"):
        return _json_of(what, flag)
    raise ConfigError(
        f"there is no codec for {flag}={what!r}.",
        hint="Give bytes, str, int, float, bool, uuid.UUID, dict, list, tuple, a msgspec struct, a dataclass, a "
        "pydantic model, or an object with encode and decode.",
    )


def _is_of_fields(what: Any) -> bool:
    return isinstance(what, type) and (issubclass(what, msgspec.Struct) or dataclasses.is_dataclass(what))


def _json_of(what: Any, flag: str) -> Codec[Any]:
    try:
        decoder = msgspec.json.Decoder(what)
    except TypeError as error:
        raise ConfigError(f"{flag} is {what!r}: {error}.") from error
    return _checked(what, msgspec.json.encode, decoder.decode)


def _checked(what: Any, write: Callable[[Any], bytes], read: Callable[[bytes], Any]) -> Codec[Any]:
    """Make a codec whose ``encode`` refuses values of another type, or with fields of other types.

    To check the fields, it decodes what it has written. That is faster than checking them before, and is what consumers
    will do.
    """
    kind = getattr(what, "__origin__", what)
    if not isinstance(kind, type):
        kind = object  # for example a union
    is_any = what in (dict, list)
    write_reporting = reporting_non_finite(write)

    def encode(value: Any) -> bytes:
        if not isinstance(value, kind):
            raise TypeError(f"{value!r:.100} is not of type {getattr(what, '__name__', what)}")
        data = write_reporting(value)
        if not is_any:
            read(data)
        return data

    return JsonCodec(encode, read, what, write)


def reporting_non_finite(write: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
    """Wrap a function that writes JSON, so that it logs the first value in which NaN or an infinity becomes null.

    They cannot be strings here, because a consumer with a field of type float would refuse the record.
    """
    is_reported = False

    def encode(value: Any) -> bytes:
        nonlocal is_reported
        data = write(value)
        if not is_reported and b"null" in data and has_non_finite(value, _model_fields):
            is_reported = True
            log.warning(
                "NaN or an infinity in a value of type %s is written as null, because JSON has no such numbers. "
                "Avro and Protobuf keep them. Further cases are not logged.",
                type(value).__name__,
            )
        return data

    return encode


def _model_fields(value: Any) -> Any:
    """Return the fields of a pydantic model, and None for the other types that only pydantic can write."""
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
    dict: reporting_non_finite(msgspec.json.encode),
    list: reporting_non_finite(msgspec.json.encode),
}


def encoder_for(kind: type) -> "Callable[[Any], bytes] | None":
    """Return the function that encodes objects of exactly this type, or None for bytes. Raises ConfigError.

    It does the same as the type's codec, but may be faster.
    """
    codec = codec_for(kind)
    return None if codec is None else _EXACT.get(kind, codec.encode)


AnyCodec = Codec[Any] | ClusterCodec[Any]


def encode_with(codec: AnyCodec | None, value: Any, what: str, topic: str = "") -> bytes | None:
    """Encode a key or value for sending. Raises UnencodableRecord."""
    if codec is None or value is None:
        return cast("bytes | None", value)
    chosen = codec.for_topic(topic) if isinstance(codec, ClusterCodec) else codec
    try:
        return cast("bytes", chosen.encode(value))
    except Exception as error:  # the codec may be the user's and raise anything
        raise UnencodableRecord(f"the {what} cannot be encoded: {error}.") from error
