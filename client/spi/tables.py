"""The conversion of records to Arrow. It imports pyarrow, so call ``records.require_arrow`` first."""

from ..tables import field_types
from ..tables.arrow_types import arrow_type
from ..tables.cells import all_fit
from ..tables.connect_format import wrapped_format
from ..tables.conversion import ConvertedBatch, RowConverter
from ..tables.database_format import database_format
from ..tables.field_types import FieldType
from ..tables.formats import VALUE, FormatDecoder, Row, one_of_each_schema
from ..tables.given_types import given_types
from ..tables.layout import COLUMNS_MAX, RECORD_COLUMNS, KeyKind, TableColumn, TableLayout, free_name, text_fields
from ..tables.value_format import UNCHANGED
from ..tables.values import JsonFraction, json_text, parse_json

__all__ = [
    "COLUMNS_MAX",
    "ConvertedBatch",
    "FieldType",
    "FormatDecoder",
    "JsonFraction",
    "KeyKind",
    "RECORD_COLUMNS",
    "Row",
    "RowConverter",
    "TableColumn",
    "TableLayout",
    "UNCHANGED",
    "VALUE",
    "all_fit",
    "arrow_type",
    "database_format",
    "field_types",
    "free_name",
    "given_types",
    "json_text",
    "one_of_each_schema",
    "parse_json",
    "text_fields",
    "wrapped_format",
]
