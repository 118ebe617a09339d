"""Reading and writing records with the schemas of the registry."""

from ..schemas.codec import BoundCodec, KnownSchema, RecordFormatCodec, SchemaCache, record_format
from ..schemas.from_json import JsonWriter, newest_writer
from ..schemas.readable import JsonRow, Readable, ReadableCodec

__all__ = [
    "BoundCodec",
    "JsonRow",
    "JsonWriter",
    "KnownSchema",
    "Readable",
    "ReadableCodec",
    "RecordFormatCodec",
    "SchemaCache",
    "newest_writer",
    "record_format",
]
