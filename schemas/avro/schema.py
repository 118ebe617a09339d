"""Avro among the other kinds of schemas. formats.Format describes the functions."""

from functools import lru_cache

from ..model import Break, Direction, SchemaText, StoredSchema
from .compare import type_breaks as breaks_between
from .parse import parse_all
from .text import to_text
from .types import Type


def stored(text: SchemaText, *, normalize: bool = False, strict: bool = True, level_2: bool = False) -> StoredSchema:
    """See formats.Format."""
    kind, defined = _parsed(text, strict)
    written = to_text(kind, defined, normalize=normalize, nested=not level_2)
    return StoredSchema(written, written)


def breaks(reader: SchemaText, writer: SchemaText, direction: Direction) -> list[Break]:
    """See formats.Format."""
    return breaks_between(_parsed(reader, False)[0], _parsed(writer, False)[0], direction)


def formatted(text: SchemaText, form: str) -> str:
    """See formats.Format. ``resolved`` has the definitions of the references, too."""
    return to_text(_parsed(text, False)[0]) if form == "resolved" else text.schema


@lru_cache(maxsize=100)
def _parsed(text: SchemaText, strict: bool) -> tuple[Type, frozenset[str]]:
    return parse_all(text.schema, [other.schema for other in text.others], strict=strict)
