"""Kafka's primitive types, for the records of coordinators. No I/O.

Keys and older values have lengths of fixed size. Newer values are "flexible" (KIP-482): a length is an unsigned varint,
one larger than the length so that 0 means null, and tagged fields end every struct.
"""

import base64
import struct
from collections.abc import Callable, Sequence
from typing import TypeVar

from ottla.log.model import TopicId

T = TypeVar("T")


class BadCoordinatorRecord(ValueError):
    """The bytes are not a valid record of a coordinator."""


def varint(value: int) -> bytes:
    """Encode an unsigned varint: seven bits in each byte, the lowest first."""
    out = bytearray()
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def i8(value: int) -> bytes:
    """Encode a signed integer of 8 bits."""
    return struct.pack(">b", value)


def i16(value: int) -> bytes:
    """Encode a signed integer of 16 bits."""
    return struct.pack(">h", value)


def i32(value: int) -> bytes:
    """Encode a signed integer of 32 bits."""
    return struct.pack(">i", value)


def i64(value: int) -> bytes:
    """Encode a signed integer of 64 bits."""
    return struct.pack(">q", value)


def string(text: str | None) -> bytes:
    """Encode a string with a length of two bytes. None has the length -1."""
    return i16(-1) if text is None else i16(len(data := text.encode())) + data


def octets(data: bytes) -> bytes:
    """Encode bytes with a length of four bytes."""
    return i32(len(data)) + data


def compact(text: str | None) -> bytes:
    """Encode a flexible string."""
    return b"\0" if text is None else varint(len(data := text.encode()) + 1) + data


def compact_octets(data: bytes) -> bytes:
    """Encode flexible bytes."""
    return varint(len(data) + 1) + data


def compact_array(items: Sequence[T], encode: Callable[[T], bytes]) -> bytes:
    """Encode a flexible array."""
    return varint(len(items) + 1) + b"".join(map(encode, items))


NO_TAGS = b"\0"


def tags(fields: dict[int, bytes]) -> bytes:
    """Encode tagged fields, given by number."""
    return varint(len(fields)) + b"".join(varint(n) + varint(len(f)) + f for n, f in sorted(fields.items()))


def uuid(topic_id: TopicId) -> bytes:
    """Encode a topic id as 16 bytes."""
    return base64.urlsafe_b64decode(topic_id + "==")


class RecordCursor:
    """Decodes what the functions above encode. Raises BadCoordinatorRecord if the data is too short."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def take(self, size: int) -> bytes:
        """Return the next ``size`` bytes."""
        end = self._at + size
        if size < 0 or end > len(self._data):
            raise BadCoordinatorRecord(f"{size} bytes at {self._at} do not fit a record of {len(self._data)}")
        piece, self._at = self._data[self._at : end], end
        return piece

    def i8(self) -> int:
        """Read an integer of 8 bits."""
        return int(struct.unpack(">b", self.take(1))[0])

    def i16(self) -> int:
        """Read an integer of 16 bits."""
        return int(struct.unpack(">h", self.take(2))[0])

    def i32(self) -> int:
        """Read an integer of 32 bits."""
        return int(struct.unpack(">i", self.take(4))[0])

    def i64(self) -> int:
        """Read an integer of 64 bits."""
        return int(struct.unpack(">q", self.take(8))[0])

    def varint(self) -> int:
        """Read an unsigned varint of at most 35 bits."""
        value = 0
        for shift in range(0, 35, 7):
            byte = self.take(1)[0]
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
        raise BadCoordinatorRecord("a varint has more than five bytes")

    def nullable_string(self) -> str | None:
        """Read a string, or None for null."""
        size = self.i16()
        return None if size == -1 else _text(self.take(size))

    def string(self) -> str:
        """Read a string; null counts as empty."""
        return self.nullable_string() or ""

    def octets(self) -> bytes:
        """Read bytes; null counts as empty."""
        size = self.i32()
        return b"" if size == -1 else self.take(size)

    def nullable_compact(self) -> str | None:
        """Read a flexible string, or None for null."""
        size = self.varint()
        return None if size == 0 else _text(self.take(size - 1))

    def compact(self) -> str:
        """Read a flexible string; null counts as empty."""
        return self.nullable_compact() or ""

    def compact_octets(self) -> bytes:
        """Read flexible bytes; null counts as empty."""
        return self.take(max(0, self.varint() - 1))

    def array(self, read: Callable[[], T]) -> list[T]:
        """Read an array, whose elements ``read`` returns."""
        return [read() for _ in range(self.i32())]

    def compact_array(self, read: Callable[[], T]) -> list[T]:
        """Read a flexible array, whose elements ``read`` returns."""
        return [read() for _ in range(self.varint() - 1)]

    def uuid(self) -> TopicId:
        """Read a topic id."""
        return TopicId(base64.urlsafe_b64encode(self.take(16)).rstrip(b"=").decode())

    def tags(self) -> dict[int, bytes]:
        """Read tagged fields, by number."""
        return {self.varint(): self.take(self.varint()) for _ in range(self.varint())}


def _text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise BadCoordinatorRecord(str(error)) from error
