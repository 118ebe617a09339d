"""The implementation of formats.Format for JSON Schema."""

import json
from functools import lru_cache

from ..model import Break, Direction, SchemaText, StoredSchema
from .compare import breaks as breaks_between
from .documents import SchemaDocument, loaded, read


def stored(text: SchemaText, *, normalize: bool = False, strict: bool = True, is_legacy: bool = False) -> StoredSchema:
    """Validate a schema, and return its stored form. Raises InvalidSchema."""
    if strict:
        _read(text, strict=strict)
    written = json.dumps(loaded(text.schema), ensure_ascii=False, separators=(",", ":"), sort_keys=normalize)
    return StoredSchema(written, written)


def breaks(reader: SchemaText, writer: SchemaText, direction: Direction) -> list[Break]:
    """Return the incompatibilities that keep ``reader`` from reading what ``writer`` wrote."""
    return breaks_between(_read(reader, strict=False), _read(writer, strict=False), direction)


def formatted(text: SchemaText, form: str) -> str:
    """Return the schema's text as it is, since JSON Schema has no other forms."""
    return text.schema


@lru_cache(maxsize=100)
def _read(text: SchemaText, *, strict: bool) -> SchemaDocument:
    return read(text, strict=strict)
