"""JSON Schema among the other kinds of schemas. formats.Format describes the functions."""

import json
from functools import lru_cache

from ..model import Break, Direction, Stored, Text
from .compare import breaks as breaks_between
from .documents import Document, loaded, read


def stored(text: Text, *, normalize: bool = False, strict: bool = True, level_2: bool = False) -> Stored:
    """See formats.Format."""
    if strict:
        _read(text, strict)
    written = json.dumps(loaded(text.schema), ensure_ascii=False, separators=(",", ":"), sort_keys=normalize)
    return Stored(written, written)


def breaks(reader: Text, writer: Text, direction: Direction) -> list[Break]:
    """See formats.Format."""
    return breaks_between(_read(reader, False), _read(writer, False), direction)


def formatted(text: Text, form: str) -> str:
    """See formats.Format. JSON Schema has no other forms."""
    return text.schema


@lru_cache(maxsize=100)
def _read(text: Text, strict: bool) -> Document:
    return read(text, strict=strict)
