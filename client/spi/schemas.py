"""Reading and writing records with the schemas of the registry."""

from ..schemas.codec import BoundCodec, SchemaCache
from ..schemas.from_json import JsonWriter, newest_writer
from ..schemas.readable import JsonRow, Readable, ReadableCodec

__all__ = ["BoundCodec", "JsonRow", "JsonWriter", "Readable", "ReadableCodec", "SchemaCache", "newest_writer"]
