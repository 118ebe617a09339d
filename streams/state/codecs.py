"""The codecs of stores and repartition topics: a value reads back with the types that it had.

A value that survives a JSON round trip is stored as plain JSON, as in a topic. Any other has the tagged encoding
behind a zero byte, which JSON never contains. A key keeps its plain JSON in front, because that decides its partition:

    value: | JSON |  or  | 0 | tagged |
    key:   | JSON |  or  | JSON, or nothing | 0 | tagged |

Codecs that a program provides, and those of str, int, float and UUID, are used as they are.
"""

import typing
from collections.abc import Callable, Iterable
from contextlib import suppress
from types import UnionType
from typing import Any, NamedTuple
from uuid import UUID

import msgspec

from ottla.client import Codec, ConfigError
from ottla.client.spi.records import FunctionCodec, JsonCodec, codec_for

from ..values import JSON_SCALARS, is_same
from .tagged import INT_END, Tagged, dotted_fields, fits, is_storable

MARK = b"\0"
_TEXT = frozenset({str})
_UNTYPED = (Any, object, dict, list)
_sorted_json = msgspec.json.Encoder(order="deterministic").encode


def _only_bytes(value: Any) -> bytes:
    if not isinstance(value, bytes | bytearray | memoryview):
        raise TypeError(f"{value!r:.100} is not of type bytes")
    return bytes(value)


BYTES: Codec[Any] = FunctionCodec(_only_bytes, bytes)


class Bounded(NamedTuple):
    """A codec that lets a store postpone encoding some values until the commit, which is faster.

    ``bound`` returns an upper bound of a value's encoded size, if it is immutable and certain to read back the same.
    For all other values it returns None.
    """

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]
    bound: Callable[[Any], int | None]


def _floats() -> Bounded:
    codec = codec_for(float)
    assert codec is not None

    def encode(value: Any) -> bytes:
        if isinstance(value, int) and float(value) != value:
            raise ValueError(f"a float cannot hold {value}")
        return codec.encode(value)

    return Bounded(encode, codec.decode, lambda value: 8 if type(value) is float else None)


FLOAT = _floats()
"""The codec of values that are floats. An int becomes one, unless that would round it."""


def bound_of(codec: Codec[Any] | None) -> Callable[[Any], int | None]:
    """Return the codec's size bound function (see ``Bounded``), or one that always returns None if it has none."""
    if isinstance(codec, Bounded):
        return codec.bound
    if codec is codec_for(int):
        return lambda value: 8 if type(value) is int and -INT_END <= value < INT_END else None
    return lambda value: None


class ExactCodec:
    """A store codec that preserves Python types which plain JSON would lose, such as tuples and sets.

    ``plain`` is the JSON codec that topics use for the type, if there is one.
    """

    def __init__(self, declared: Any, plain: JsonCodec[Any] | None = None, *, is_key: bool = False) -> None:
        self._declared = declared
        self._is_key = is_key
        self._is_untyped = declared in _UNTYPED
        self._tagged = Tagged(declared)
        self._plain = plain
        self._write: Callable[[Any], bytes] = msgspec.json.encode if plain is None else plain.write
        self._read = self._read_back = _reader(declared) if plain is None else plain.decode
        if is_key:  # stored keys must be found again, so their form does not follow what a topic's codec can read
            if hasattr(declared, "model_validate_json"):
                self._read_back = declared.model_validate_json
            else:
                self._write, self._read_back = _sorted_json, _reader(declared)  # the order of a set varies
        kind = typing.get_origin(declared) or declared
        self._kind = kind if isinstance(kind, type) and kind not in (Any, UnionType, typing.Annotated) else object

    def encode(self, value: Any, /) -> bytes:
        if not isinstance(value, self._kind) and not fits(value, self._declared):
            raise TypeError(f"{value!r:.100} is not of type {getattr(self._declared, '__name__', self._declared)}")
        data = written = b""
        back = None
        try:
            written = self._write(value)
            if self._is_untyped and b"null" not in written and _has_json_types(value):  # inf and nan become null
                return written
            back = self._read_back(written)
            if is_same(back, value, fields_set=not self._is_key):
                return written
            if self._is_key:
                hash(back)
                data = written
        except Exception as error:  # pydantic has errors of its own
            if not fits(value, self._declared):
                raise TypeError(f"{value!r:.100} does not fit its type: {error}") from error
        try:
            return data + MARK + self._tagged.encode(value, is_key=self._is_key)
        except TypeError:
            if not written or not is_same(back, value, fields_set=False):
                raise
        return self._without_unset(value) or written

    def encode_as_in_topics(self, key: Any, /) -> bytes:
        """Encode a key like ``encode``, but put its plain JSON first even if that JSON is lossy.

        The plain JSON decides the partition, which must match that of the same key in a joined input topic.
        """
        data = self.encode(key)
        if self._plain is not None and data.startswith(MARK):
            with suppress(Exception):  # then no topic has this key; pydantic has errors of its own
                return self._plain.encode(key) + data
        return data

    def _without_unset(self, model: Any) -> bytes | None:
        """Return a pydantic model's JSON without its unset fields, or None if that does not read back the same."""
        with suppress(Exception):  # it may only contain models, and pydantic has errors of its own
            data: bytes = model.model_dump_json(exclude_unset=True).encode()
            if is_same(self._read_back(data), model):
                return data
        return None

    def decode(self, data: bytes, /) -> Any:
        begin = data.find(MARK) + 1 if self._is_key else data.startswith(MARK)
        if not begin:
            return self._read(data)
        value = self._tagged.decode(data[begin:])
        if not fits(value, self._declared):
            self._read(self._write(value))  # raises if the type has changed since ``encode`` accepted the value
        return value


def _reader(declared: Any) -> Callable[[bytes], Any]:
    try:
        return msgspec.json.Decoder(declared).decode
    except TypeError as error:
        reason = str(error)

    def refuse(data: bytes) -> Any:
        raise ValueError(reason)

    return refuse


def _has_json_types(value: Any) -> bool:
    kind = type(value)
    if kind is dict:
        if not _TEXT.issuperset(map(type, value)):
            return False
        value = value.values()
    elif kind is not list:
        return kind in JSON_SCALARS
    return JSON_SCALARS.issuperset(map(type, value)) or all(map(_has_json_types, value))


def exact(codec: Codec[Any] | None, what: str = "value") -> Codec[Any] | None:
    """Return the codec that stores use in place of a topic's codec. ``what`` is "key" or "value"."""
    if codec is codec_for(float) and what == "value":
        return FLOAT
    return ExactCodec(codec.kind, codec, is_key=what == "key") if isinstance(codec, JsonCodec) else codec


def store_codec(given: Any, what: str = "value") -> Codec[Any] | None:
    """Return the codec of a store for a type or codec, or None for bytes. Raises ConfigError.

    Stores also take types that topics do not, such as Decimal, set or object.
    """
    try:
        return exact(codec_for(given, what), what)
    except ConfigError:
        if given in _UNTYPED or isinstance(given, UnionType) or is_storable(typing.get_origin(given) or given):
            return ExactCodec(given, is_key=what == "key")
        raise


def format_of(codec: Codec[Any] | None) -> str:
    """Return the name of the format that a codec reads, or "" if it is not one of the built-in ones."""
    if codec is None or codec.decode is BYTES.decode:
        return "bytes"
    for kind in (str, int, float, UUID):
        if (simple := codec_for(kind)) is not None and codec.decode == simple.decode:
            return kind.__name__
    return "JSON" if isinstance(getattr(codec.decode, "__self__", codec), ExactCodec | JsonCodec) else ""


def fields_of(codec: Codec[Any] | None) -> tuple[str, ...]:
    """Return the sorted, dotted names of the fields that a store codec keeps. A program's own codec names none."""
    owner = None if codec is None else getattr(codec.decode, "__self__", None)
    return tuple(sorted(set(dotted_fields(owner._declared)))) if isinstance(owner, ExactCodec) else ()


def is_same_type(one: Codec[Any] | None, other: Codec[Any] | None) -> bool:
    """Return whether two store codecs were made for the same type, or are the same codec."""
    if isinstance(one, ExactCodec) and isinstance(other, ExactCodec):
        return bool(one._declared == other._declared)
    return one is other


def are_plain_keys(codec: Codec[Any] | None, keys: Iterable[Any]) -> bool:
    """Whether the codec is for bytes, str or int, and all keys have that type. Such keys compare without encoding."""
    kind = bytes if codec is None else str if codec is codec_for(str) else int if codec is codec_for(int) else None
    return {kind}.issuperset(map(type, keys))


def plain_key(codec: Codec[Any] | None, data: bytes) -> bytes:
    """Return the part of an encoded key that decides its partition."""
    return (data.partition(MARK)[0] or data) if isinstance(codec, ExactCodec) else data
