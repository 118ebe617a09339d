"""Decodes the rows that ``postgres-source`` and ``sqlite-source`` write, using the column types in their headers."""

import math
import re
from base64 import b64decode
from collections.abc import Collection
from decimal import Decimal
from typing import Any

from ..capture.table_headers import TableHeader
from . import field_types as types
from .field_types import FieldType
from .parsing import Convert, by_type, parser, with_parsed
from .value_format import NOTES, UNCHANGED
from .values import JsonText, parse_json

_MONEY = types.decimal_of(19, 2)
_POSTGRES = {
    "boolean": types.BOOL,
    "smallint": FieldType("int16"),
    "integer": types.INT32,
    "bigint": types.INT64,
    "oid": types.INT64,
    "real": types.FLOAT32,
    "double precision": types.FLOAT64,
    "numeric": types.OPEN_DECIMAL,
    "money": _MONEY,
    "bytea": types.BINARY,
    "uuid": types.UUID_TYPE,
    "json": types.JSON,
    "jsonb": types.JSON,
    "timestamp with time zone": types.TIMESTAMP,
    "timestamp without time zone": types.LOCAL_TIMESTAMP,
    "date": types.DATE,
    "time without time zone": types.TIME,
}
"""All other types are text."""
_POSTGRES_NAMES = {kind.kind: name for name, kind in _POSTGRES.items() if name not in ("oid", "money", "json", "jsonb")}
_POSTGRES_NAMES |= {"string": "text", "float32": "double precision", "uint64": "numeric"}
_POSTGRES_NAMES |= dict.fromkeys(("int32", "uint32"), "bigint")
_SIZE = re.compile(r"\(([0-9]+)(?:,(-?[0-9]+))?\)")
_ELEMENT = re.compile(r'(?:"((?:[^"\\]|\\.)*)"|([^"{},]+))(?:,|\Z)', re.DOTALL)
_AMOUNT = re.compile(r"([^0-9]*)([0-9](?:[0-9.,'\u2019\s]*?[0-9])??)(?:[.,]([0-9]{2}))?([^0-9]*)")
_WITHOUT_FRACTION = frozenset("¥￥₩₫")
_INFINITIES = {"inf": math.inf, "-inf": -math.inf}
_JSON_NULL = JsonText("null")


def database_format(
    table: TableHeader | None, nulls: Collection[str], blobs: Collection[str], as_text: Collection[str]
) -> tuple[FieldType, Convert]:
    """Return the struct type of a database table's rows, and a function that parses the columns not in ``as_text``.

    Columns in ``nulls`` hold JSON's null rather than SQL's NULL, and those in ``blobs`` hold bytes as base64.
    """
    columns = table.columns if table else {}
    is_typed = table is not None and table.dialect == "postgresql"
    known = {
        name: postgres_column(declared) if is_typed else _sqlite_column(declared) for name, declared in columns.items()
    }
    parsers = {name: parse for name, (_, parse) in known.items() if parse and name not in as_text}
    parsers |= dict.fromkeys(blobs, by_type({str: lambda text: b64decode(text, validate=True)}))
    parsers |= dict.fromkeys(nulls, by_type({type(None): lambda _: _JSON_NULL}))

    def parse_row(row: dict[Any, Any]) -> Any:
        if not row.keys() >= columns.keys():
            row[NOTES] = {UNCHANGED: [name for name in columns if name not in row]}
        return with_parsed(row, parsers)

    return types.struct_of({name: kind for name, (kind, _) in known.items()}), parse_row


def is_change_event(row: dict[str, Any], table: TableHeader | None) -> bool:
    """Return whether a value is Debezium's envelope around a row, and not a row itself."""
    declared = table.columns if table else {}
    is_event = row.keys() >= {"op", "source"} and type(row["source"]) is dict and "connector" in row["source"]
    return (is_event or row.keys() == {"schema", "payload"}) and not row.keys() <= declared.keys()


def _sqlite_column(declared: str) -> tuple[FieldType, Convert | None]:
    """Return the field type for a column of SQLite, and the parser of its values if they need one.

    The type is always NULL, which leaves it to inference, because SQLite does not enforce declared types. Only columns
    of floats have a parser: JSON has no infinities, so these arrive as text.
    """
    is_real = any(part in declared.upper() for part in ("REAL", "FLOA", "DOUB"))
    return types.NULL, by_type({str: _INFINITIES.__getitem__}) if is_real else None


def postgres_column(declared: str) -> tuple[FieldType, Convert | None]:
    """Return the field type for a PostgreSQL column type, and the parser of its values if they need one."""
    size = _SIZE.search(declared)
    name = _SIZE.sub("", declared).replace("[]", "")
    kind = _POSTGRES.get(name, types.STRING)
    if name == "numeric" and size:
        kind = types.decimal_of(int(size[1]), int(size[2] or 0))
    parse = parser(types.OPEN_DECIMAL if name == "numeric" else kind, coerces=kind is not types.STRING)
    if name in ("bytea", "money"):
        parse = by_type({str: _money if name == "money" else lambda text: bytes.fromhex(text.removeprefix("\\x"))})
    if not declared.endswith("[]"):
        return kind, parse
    if name == "box":  # its arrays have another delimiter
        return kind, None
    element = by_type({str: _json_element}) if name in ("json", "jsonb") else parse
    return types.list_of(kind), by_type({str: lambda text: _array(text, element)})


def postgres_name(kind: FieldType) -> str | None:
    """Return the PostgreSQL type that holds all values of a scalar field type, if there is one."""
    return _POSTGRES_NAMES.get(kind.kind)


def _json_element(text: str) -> Any:
    return _JSON_NULL if (found := parse_json(text)) is None else found


def _array(text: str, parse: Convert | None) -> list[Any]:
    """Parse the text of a PostgreSQL array. Raises ValueError unless it has one dimension, with the lower bound 1."""
    if text[:1] != "{":
        raise ValueError(text)
    items: list[Any] = []
    position, end = 1, len(text) - 1
    while position < end:
        if (found := _ELEMENT.match(text, position, end)) is None:
            raise ValueError(text)
        item = re.sub(r"(?s)\\(.)", r"\1", found[1]) if found[2] is None else None if found[2] == "NULL" else found[2]
        items.append(parse(item) if parse else item)
        position = found.end()
    return items


def _money(text: str) -> Decimal:
    """Parse PostgreSQL's ``money`` in any locale. Raises ValueError for ambiguous text such as "$1,234"."""
    found = _AMOUNT.fullmatch(text)
    if found is None or (found[3] is None and {*found[2]} & {*".,"} and _WITHOUT_FRACTION.isdisjoint(text)):
        raise ValueError(text)
    sign = "-" if {*found[1], *found[4]} & {*"-(\u2212"} else ""
    return Decimal(f"{sign}{re.sub('[^0-9]', '', found[2])}.{found[3] or '00'}")
