"""Reading and writing records with the schemas of the registry."""

from ..schemas.codec import BoundCodec, KnownSchema, RecordFormatCodec, SchemaCache, record_format, schema_ids
from ..schemas.from_json import JsonWriter, newest_writer
from ..tables.connect_format import with_tombstones
from ..tables.json_records import ADDED_HEADERS, Form, as_json, learn_schemas
from ..tables.json_schema_format import text_types

__all__ = [
    "ADDED_HEADERS",
    "BoundCodec",
    "Form",
    "JsonWriter",
    "KnownSchema",
    "RecordFormatCodec",
    "SchemaCache",
    "as_json",
    "learn_schemas",
    "newest_writer",
    "record_format",
    "schema_ids",
    "text_types",
    "with_tombstones",
]
