"""Shows Debezium's times and decimals in Avro as the text that sinks store, and reads that text back.

Avro has them as integers and records, with their type in ``connect.name``. ``connect_types`` converts them.
"""

import json
import re
from datetime import datetime
from functools import lru_cache
from typing import Any

import msgspec
from fastavro.read import LOGICAL_READERS

from ..capture.connect_types import (
    EPOCH,
    MICROSECOND,
    MICROSECONDS_IN_DAY,
    NAMED,
    ColumnEncoding,
    row_value,
    unscaled_bytes,
)

_SHOWN = "ottla-shown"
_DAY, _CLOCK = r"(?P<day>\d{4}-\d\d-\d\d)", r"(?P<clock>\d\d:\d\d:\d\d)(?:\.(?P<fraction>\d{1,9}))?"
_PATTERNS = {"date": _DAY, "time": _CLOCK, "timestamp": f"{_DAY}T{_CLOCK}", "decimal": r"-?\d{1,1000}(\.\d{1,1000})?"}
_TEXTS = {name: re.compile(pattern, re.ASCII) for name, pattern in _PATTERNS.items()}


def text_encoding(schema: dict[str, Any]) -> ColumnEncoding | None:
    """Return the encoding of a part of a schema, if it is shown as text and Avro's own types do not explain it."""
    encoding = NAMED.get(str(schema.get("connect.name")))
    if encoding is None or encoding.name not in _TEXTS or schema.get("logicalType", _SHOWN) != _SHOWN:
        return None
    return encoding if schema.get("type") in (("record",) if encoding.name == "decimal" else ("int", "long")) else None


@lru_cache(maxsize=1_000)
def with_connect_texts(text: str) -> str:
    """Return a schema for the same bytes, by which fastavro reads these types as text."""
    if '"connect.name"' not in text:
        return text
    return json.dumps(
        json.loads(text, object_hook=lambda it: it | {"logicalType": _SHOWN} if text_encoding(it) else it)
    )


def stored_value(text: str, encoding: ColumnEncoding) -> Any:
    """Return the value in Avro that is shown as ``text``. Raises ValueError if there is none."""
    if (found := _TEXTS[encoding.name].fullmatch(text)) is None:
        raise ValueError(text)
    if encoding.name == "decimal":
        return {"scale": len(text.partition(".")[2]), "value": unscaled_bytes(int(text.replace(".", "")))}
    parts = found.groupdict("")
    moment = datetime.fromisoformat(f"{parts.get('day', '1970-01-01')}T{parts.get('clock', '00:00')}")
    nanoseconds = (moment - EPOCH) // MICROSECOND * 1000 + int(parts.get("fraction", "").ljust(9, "0"))
    number, rest = divmod(nanoseconds, encoding.size or MICROSECONDS_IN_DAY * 1000)
    if rest:
        raise ValueError(text)
    return number


def _shown(value: Any, schema: Any, _: Any) -> Any:
    """Return the text of a value. One that it would not restore, such as an infinite date, stays as it is stored."""
    if (encoding := text_encoding(schema)) is None:
        return value
    try:
        found = row_value(msgspec.to_builtins(value), encoding)
        text = found if type(found) is str else str(found, "ascii")
        return text if stored_value(text, encoding) == value else value
    except ValueError, TypeError, KeyError, ArithmeticError:
        return value


LOGICAL_READERS.update({f"{base}-{_SHOWN}": _shown for base in ("int", "long", "record")})
