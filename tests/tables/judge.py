"""Compares the rows of a table with the values that were sent. It shares no code with ``client/tables``."""

import json
import math
from base64 import b64encode
from collections.abc import Iterable
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

import pyarrow as pa
import pytest

from ottla.cli.main import run
from ottla.client.testing import LocalCluster

OF_RECORDS = {"_partition", "_offset", "_timestamp", "_key", "_headers", "_deleted", "_rest"}
Row = dict[str, Any]


def parse(text: str | bytes) -> Any:
    return json.loads(text, parse_float=Decimal)


def plain(cell: Any, kind: pa.DataType) -> Any:
    """Return a cell with its JSON text parsed, and its maps as dictionaries."""
    if cell is None:
        return None
    if isinstance(kind, pa.JsonType):
        return parse(cell)
    if pa.types.is_map(kind):
        pairs = cell.items() if isinstance(cell, dict) else (e.values() if isinstance(e, dict) else e for e in cell)
        return {key: plain(each, kind.item_type) for key, each in pairs}
    if pa.types.is_struct(kind):
        return {each.name: plain(cell[each.name], each.type) for each in kind}
    return [plain(each, kind.value_type) for each in cell] if pa.types.is_list(kind) else cell


def rows_of(table: pa.Table, cells: Iterable[Row] | None = None) -> list[Row]:
    """Return the rows of a table. ``cells`` has them as another library has given them."""
    return [plain(row, pa.struct(table.schema)) for row in (table.to_pylist() if cells is None else cells)]


def fields_of(row: Row) -> Row:
    """Return the columns overlaid with ``_rest``. No field of these tests ends with an underscore."""
    columns = {name: cell for name, cell in row.items() if name not in OF_RECORDS} | (row["_rest"] or {})
    return {name.rstrip("_"): cell for name, cell in columns.items()}


def same(sent: Any, found: Any) -> bool:
    """Return whether a value has arrived unchanged, in its own type or in the JSON for it. Missing equals null."""
    if isinstance(sent, dict):
        if not isinstance(found, dict):
            return False
        sent, found = ({str(name): each for name, each in one.items()} for one in (sent, found))
        return all(same(sent.get(name), found.get(name)) for name in sent | found)
    if isinstance(sent, list):
        return isinstance(found, list) and len(sent) == len(found) and all(map(same, sent, found))
    if sent is None or isinstance(sent, bool):
        return found is sent
    if isinstance(sent, float) and not math.isfinite(sent):
        return (found if isinstance(found, str) else json.dumps(found)) == json.dumps(sent)
    if type(sent) is int and type(found) is Decimal and "E+" in str(found):  # a float64, which must equal it exactly
        return sent == float(found)
    if isinstance(sent, int | float | Decimal):
        return type(found) in (int, float, Decimal) and sent == (float(found) if type(sent) is float else found)
    if isinstance(found, str) and isinstance(sent, datetime | date | time):
        return sent == type(sent).fromisoformat(found)
    if isinstance(found, str) and isinstance(sent, bytes | UUID):
        return found == (str(sent) if isinstance(sent, UUID) else b64encode(sent).decode())
    return bool(sent == found)


def differences(sent: Row, found: Row) -> Row:
    """Return both values of each field that has changed."""
    pairs = {name: (sent.get(name), found.get(name)) for name in sent | found}
    return {name: pair for name, pair in pairs.items() if not same(*pair)}


def sql(servers: LocalCluster, output: pytest.CaptureFixture[bytes], query: str, *flags: str) -> bytes:
    """Return what ``ottla sql`` prints."""
    output.readouterr()
    code = run(["sql", query, "--servers", ",".join(servers), *flags])
    printed = output.readouterr()
    assert code == 0, printed.err
    return printed.out
