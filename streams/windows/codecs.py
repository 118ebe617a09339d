"""The codecs of window stores."""

import struct
from collections.abc import Callable
from typing import Any

from ottla.client import Codec
from ottla.client.serializers import FunctionCodec

from ..errors import StateRefused
from ..state.codecs import BYTES, Bounded, bound_of

LENGTH, SIZE = 4, 8
_CHANGE = struct.Struct(">qQ")
CHANGES: Codec[Any] = FunctionCodec(lambda given: _CHANGE.pack(*given), _CHANGE.unpack)
"""The codec of the time of a window's newest record, and the bits of the ports for which its result is pending."""


def key_order(codec: Codec[Any] | None, store: str = "a store") -> Callable[[Any], bytes]:
    """Return the function by which keys are sorted and indexed: their encoding. It raises StateRefused.

    Python's comparisons do not fit: 0.0 and -0.0 are two keys, and a dictionary has neither an order nor a hash.
    """
    encode = (codec or BYTES).encode

    def encoded(key: Any) -> bytes:
        try:
            return encode(key)
        except Exception as error:  # the codec may be the program's and raise anything
            raise StateRefused(f"{store} cannot have the key {key!r:.100}: {error}") from error

    return encoded


def after_numbers(codec: Codec[Any] | None, count: int = 1) -> Codec[Any]:
    """Return a codec for tuples of ``count`` numbers, which are not negative, and what ``codec`` is for."""

    def encode(given: tuple[Any, ...]) -> bytes:
        data: bytes = given[-1] if codec is None else codec.encode(given[-1])
        return b"".join([number.to_bytes(SIZE, "big") for number in given[:-1]]) + data

    def decode(data: bytes) -> tuple[Any, ...]:
        rest = data[SIZE * count :]
        numbers = (int.from_bytes(data[begin : begin + SIZE], "big") for begin in range(0, SIZE * count, SIZE))
        return (*numbers, rest if codec is None else codec.decode(rest))

    def bound(given: tuple[Any, ...]) -> int | None:
        size = bound_of_rest(given[-1]) if given[-1] is not None and min(given[:-1]) >= 0 else None
        return None if size is None else SIZE * count + size

    bound_of_rest = bound_of(codec)
    return Bounded(encode, decode, bound)


# A window is found by its start and its key. Those of one key follow each other, so that a query finds them:
# | length of the key: u32 | key | start: i64 |


def place_of(key: bytes, start_ms: int) -> bytes:
    """Return the encoded start and key of a window, for an encoded key."""
    return b"%b%b%b" % (len(key).to_bytes(LENGTH, "big"), key, start_ms.to_bytes(SIZE, "big", signed=True))


def window_keys(codec: Codec[Any] | None) -> Codec[Any]:
    """Return a codec for tuples of a start and a key."""

    def encode(given: tuple[int, Any]) -> bytes:
        start_ms, key = given
        return place_of(key if codec is None else codec.encode(key), start_ms)

    def decode(data: bytes) -> tuple[int, Any]:
        key = data[LENGTH:-SIZE]
        return int.from_bytes(data[-SIZE:], "big", signed=True), key if codec is None else codec.decode(key)

    return FunctionCodec(encode, decode)
