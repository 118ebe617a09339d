"""Encodes and decodes the fields of the records of coordinators, with the types of protocol/primitives.py. No I/O.

Keys and older values have lengths of fixed size. Newer values are "flexible" (KIP-482): a length is an unsigned varint,
one larger than the length so that 0 means null, and tagged fields end every struct.
"""

import struct
from collections.abc import Callable, Sequence
from typing import TypeVar

from ottla.log.model import TopicId
from ottla.protocol.primitives import INT64, Cursor, Malformed, topic_id_of, uvarint

T = TypeVar("T")
_INT8 = struct.Struct(">b")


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
    """Encode a compact string: its length plus one as a varint, then its UTF-8. None is a single zero byte."""
    return b"\0" if text is None else uvarint(len(data := text.encode()) + 1) + data


def compact_octets(data: bytes) -> bytes:
    """Encode compact bytes: their length plus one as a varint, then the bytes."""
    return uvarint(len(data) + 1) + data


def compact_array[T](items: Sequence[T], encode: Callable[[T], bytes]) -> bytes:
    """Encode a compact array: its length plus one as a varint, then each item through ``encode``."""
    return uvarint(len(items) + 1) + b"".join(map(encode, items))


def tags(fields: dict[int, bytes]) -> bytes:
    """Encode tagged fields from a mapping of tag number to encoded value."""
    return uvarint(len(fields)) + b"".join(uvarint(n) + uvarint(len(f)) + f for n, f in sorted(fields.items()))


class RecordCursor(Cursor):
    """Reads the fields of a coordinator record. Null is read as empty, except by the ``nullable_*`` methods."""

    what = "record"

    def __init__(self, data: bytes) -> None:
        super().__init__(memoryview(data))

    def i8(self) -> int:
        return int(self.fields(_INT8)[0])

    i16 = Cursor.int16
    i32 = Cursor.int32

    def i64(self) -> int:
        return int(self.fields(INT64)[0])

    def nullable_text(self) -> str | None:
        """Read a string, or None for null. In a request any negative length is null; here only -1 is."""
        if (size := self.int16()) == -1:
            return None
        try:
            return str(self.raw(size), "utf-8")
        except UnicodeDecodeError as error:
            raise Malformed(f"a string is not UTF-8: {error.reason}") from error

    def text(self) -> str:
        return self.nullable_text() or ""

    def octets(self) -> bytes:
        size = self.int32()
        return b"" if size == -1 else self.take(size)

    def nullable_compact(self) -> str | None:
        return self.string(flexible=True)

    def compact(self) -> str:
        return self.string(flexible=True) or ""

    def compact_octets(self) -> bytes:
        return bytes(self.bytes_(flexible=True) or b"")

    def array(self, read: Callable[[], T]) -> list[T]:
        return [read() for _ in range(self.int32())]

    def compact_array(self, read: Callable[[], T]) -> list[T]:
        return [read() for _ in range(self.uvarint() - 1)]

    def uuid(self) -> TopicId:
        return topic_id_of(self.take(16))

    def tagged_fields(self) -> dict[int, bytes]:
        return {self.uvarint(): self.take(self.uvarint()) for _ in range(self.uvarint())}
