"""Checksums of records, by which a source recognizes a source system that has no identity, such as an HTTP API."""

import zlib
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Any

import msgspec

from ...model import Record, Records
from ..encoding import encoded

FIELDS_MAX = 200
"""A record with more fields counts as one field, which bounds the size of an annotation."""


def values_in(item: Any) -> Iterator[bytes]:
    """Yield the encoded values of the records in an item of ``Source.read``."""
    if isinstance(item, Record):
        with suppress(TypeError, ValueError):  # it becomes a dead letter
            yield encoded(item.value) or b""
    elif isinstance(item, list | Records):
        for entry in item:
            yield from values_in(entry)


def last_value(item: Any) -> bytes | None:
    """Return the last of ``values_in``, without encoding the others."""
    entries = list(item) if isinstance(item, list | Records) else [item]
    return next((value for entry in reversed(entries) for value in reversed(list(values_in(entry)))), None)


def _fields(value: bytes) -> dict[str, bytes]:
    with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
        if 0 < len(fields := msgspec.json.decode(value, type=dict[str, msgspec.Raw])) <= FIELDS_MAX:
            return {name: bytes(raw) for name, raw in fields.items()}
    return {"": value}


def volatile_fields(value: bytes, again: bytes) -> set[str]:
    """Return the fields in which two reads of one record differ, such as a fetch time or a signed URL."""
    return {name for name, _ in _fields(value).items() ^ _fields(again).items()}


def field_checksums(value: bytes, ignored: Collection[str] = ()) -> frozenset[int]:
    """Return a checksum for each top-level field of a JSON object, or one for any other value."""
    return frozenset(
        zlib.crc32(name.encode() + b":" + raw) for name, raw in _fields(value).items() if name not in ignored
    )


def is_same_record(stored: frozenset[int], found: frozenset[int]) -> bool:
    """Whether two results of ``field_checksums`` differ only by fields that one of them leaves out."""
    return bool(stored) and (found <= stored or stored <= found)
