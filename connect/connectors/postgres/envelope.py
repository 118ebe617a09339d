"""Records in the format of Debezium's connector for PostgreSQL, as its JsonConverter writes them without schemas.

A value that Debezium would change or drop keeps all its information here. See docs/internals/connectors.md.
"""

import re
import struct
from base64 import b64encode
from collections.abc import Callable
from datetime import date
from decimal import Decimal
from functools import partial
from typing import Any

import msgspec

from ottla.client.capture import connect_types as debezium
from ottla.client.capture.connect_types import Decimals
from ottla.client.capture.table_headers import PLACEHOLDER, PLACEHOLDERS

from ...model import Headers, Record
from .row_changes import ColumnType, RowChange, TableSchema, TextRow

Encoder = Callable[[str], Any]
FIRST_USER_OID = 16384
INTERVAL = re.compile(r"P(?:(-?\d+)Y)?(?:(-?\d+)M)?(?:(-?\d+)D)?(?:T(?:(-?\d+)H)?(?:(-?\d+)M)?(?:(-?[\d.]+)S)?)?")
QUOTED = r'"((?:[^"\\]++|\\.)*+)"'
HSTORE_PAIR = re.compile(f"{QUOTED}=>(?:{QUOTED}|NULL)", re.DOTALL)
ESCAPE = re.compile(r"\\(.)", re.DOTALL)
NON_FINITE_NUMBERS = {text: literal for literal, text in debezium.NON_FINITE_NUMBERS.items()}


class Envelope:
    """Formats row changes as Debezium does, with the fields ``before``, ``after``, ``source`` and ``op``."""

    def __init__(self, table: TableSchema, source: str, database: str, decimals: Decimals = "precise") -> None:
        self.key_names = table.key
        self._table, self._source, self._database = table, source, database
        self._encoders = {name: _encoder(kind, decimals) for name, kind in table.columns.items()}
        self._placeholders = {name: _placeholder(kind) for name, kind in table.columns.items()}
        self._headers: Headers = () if decimals == "precise" else ((debezium.DECIMALS, decimals.encode()),)

    def records(self, change: RowChange) -> list[Record]:
        """Return a change's records. A delete is followed by a tombstone. A changed key is a delete and a create."""
        old, new = change.old, change.new
        if change.operation == "t":
            return [Record(self._table.topic, self._value(change, "t", None, None), debezium.TRUNCATE_KEY)]
        if new is None:
            assert old is not None
            return self._deleted(change, old, self._headers)
        if old is not None:
            new = old | new  # which has the unchanged TOAST values of the old row
        key, headers = self._key(new), self._headers
        if len(new) < len(self._encoders):
            headers += ((debezium.UNAVAILABLE, msgspec.json.encode([n for n in self._encoders if n not in new])),)
        if old is None or (old_key := self._key(old)) == key:
            return [Record(self._table.topic, self._value(change, change.operation, old, new), key, headers)]
        headers += ((debezium.OLD_KEY, old_key.encode()),)
        created = Record(self._table.topic, self._value(change, "c", None, new), key, headers)
        return [*self._deleted(change, old, (*self._headers, (debezium.NEW_KEY, key.encode()))), created]

    def _deleted(self, change: RowChange, old: TextRow, headers: Headers) -> list[Record]:
        topic, key = self._table.topic, self._key(old)
        return [Record(topic, self._value(change, "d", old, None), key, headers), Record(topic, None, key, headers)]

    def _key(self, row: TextRow) -> str:
        key = {name: None if (text := row[name]) is None else self._encoders[name](text) for name in self.key_names}
        return msgspec.json.encode(key).decode()

    def _row(self, row: TextRow, absent: dict[str, Any]) -> dict[str, Any]:
        return {
            name: encode(text) if (text := row.get(name)) is not None else None if name in row else absent.get(name)
            for name, encode in self._encoders.items()
        }

    def _value(self, change: RowChange, operation: str, old: TextRow | None, new: TextRow | None) -> str:
        time_us = change.time_us
        times = {"ts_ms": time_us // 1000, "ts_us": time_us, "ts_ns": time_us * 1000}
        source = {
            "version": "ottla",
            "connector": "postgresql",
            "name": self._source,
            **times,
            "snapshot": "true" if operation == "r" else "false",
            "db": self._database,
            "sequence": f'[null,"{change.lsn}"]',
            "schema": self._table.schema,
            "table": self._table.name,
            "txId": change.transaction,
            "lsn": change.lsn,
            "xmin": None,
            "origin": None,
            "origin_lsn": None,
        }
        before = None if old is None else self._row(old, {})
        after = None if new is None else self._row(new, self._placeholders)
        value = {"before": before, "after": after, "source": source, "transaction": None, "op": operation, **times}
        return msgspec.json.encode(value).decode()


def _placeholder(kind: ColumnType) -> Any:
    """Return the value that stands for an unchanged TOAST value."""
    if kind.element is None:
        return PLACEHOLDERS.get(kind.name, PLACEHOLDER)
    return PLACEHOLDERS.get(f"{kind.element.name}[]", [_placeholder(kind.element)])


def _encoder(kind: ColumnType, decimals: Decimals) -> Encoder:
    """Return the converter from PostgreSQL's text format to Debezium's JSON value. Unknown types stay strings."""
    if (element := kind.element) is not None:
        element = element if element.modifier >= 0 else element._replace(modifier=kind.modifier)
        token = re.compile(f"([{{}}])|{QUOTED}|([^{{}}{re.escape(element.delimiter)}]+)", re.DOTALL)
        return partial(_array, token, str if element.element else _encoder(element, decimals))
    if kind.oid >= FIRST_USER_OID:
        return _hstore if (kind.name, kind.kind) == ("hstore", "b") else str
    modifier = kind.modifier
    per_unit = 1000 if 0 <= modifier <= 3 else 1  # microseconds
    # The low 11 bits of a numeric's modifier, less 4, are its signed scale.
    scale = None if modifier < 0 else (((modifier - 4) & 0x7FF) ^ 1024) - 1024
    encoders: dict[str, Encoder] = {
        "bool": "t".__eq__,
        **dict.fromkeys(("int2", "int4", "int8", "oid"), int),
        **dict.fromkeys(("float4", "float8"), _float),
        "numeric": partial(_decimal, decimals, scale),
        "money": partial(_money, decimals),
        "bytea": lambda text: _base64(bytes.fromhex(text[2:])),
        "bit": partial(_bits, modifier),
        "varbit": partial(_varying_bits, modifier),
        "date": _date,
        "time": lambda text: _microseconds(text) // per_unit,
        "timetz": _zoned_time,
        "timestamp": partial(_timestamp, per_unit),
        "timestamptz": partial(_zoned_timestamp, 6 if modifier < 0 else modifier),
        "interval": _interval,
        "point": _point,
    }
    return encoders.get(kind.name, str)


def _base64(data: bytes) -> str:
    return b64encode(data).decode()


def _float(text: str) -> Any:
    if not text[-1].isdigit():  # NaN or infinite
        return text
    return msgspec.Raw(text if "." in text or "e" in text else f"{text}.0")


def _decimal(decimals: Decimals, scale: int | None, text: str) -> Any:
    """Encode a PostgreSQL numeric as Debezium does. ``scale`` is the column's, or None if each value has its own."""
    if decimals == "double":
        return _float(text) if text in NON_FINITE_NUMBERS else _float(repr(float(text)).replace("inf", "Infinity"))
    if decimals == "string" or text in NON_FINITE_NUMBERS:
        return NON_FINITE_NUMBERS.get(text, text)
    whole, _, fraction = text.partition(".")
    unscaled = int(Decimal(whole + fraction))  # int() of a text is limited to 4,300 digits
    if scale is not None:
        unscaled = unscaled * 10 ** max(scale - len(fraction), 0) // 10 ** max(len(fraction) - scale, 0)
    value = _base64(debezium.unscaled_bytes(unscaled))
    return {"scale": len(fraction), "value": value} if scale is None else value


def _money(decimals: Decimals, text: str) -> Any:
    """Encode a PostgreSQL ``money`` value with two decimal places, whichever format ``lc_monetary`` has given it."""
    digits = re.sub("[^0-9]", "", text).zfill(3)
    return _decimal(decimals, 2, f"{'-' if '-' in text or '(' in text else ''}{digits[:-2]}.{digits[-2:]}")


def _bits(length: int, text: str) -> Any:
    if length < 0:
        return _varying_bits(length, text)
    if length == 1:
        return text == "1"
    number = int(text or "0", 2)
    return _base64(number.to_bytes((number.bit_length() + 7) // 8, "little"))


def _varying_bits(length: int, text: str) -> Any:
    """Encode a bit string of any length. One with leading zeros, which Debezium drops, becomes an SQL literal."""
    if length == 1:
        return text == "1" if text else "B''"
    return f"B'{text}'" if text.startswith("0") else _bits(0, text)


def _date(text: str) -> int:
    """Return the days since 1970 in the proleptic Gregorian calendar."""
    if text in debezium.INFINITE_DAYS:
        return debezium.INFINITE_DAYS[text]
    year, month, day = map(int, text.removesuffix(" BC").split("-"))
    cycles, year = divmod(-year if text.endswith(" BC") else year - 1, 400)
    return date(year + 1, month, day).toordinal() + cycles * debezium.DAYS_IN_400_YEARS - debezium.EPOCH_ORDINAL


def _microseconds(time: str) -> int:
    return ((int(time[:2]) * 60 + int(time[3:5])) * 60 + int(time[6:8])) * 10**6 + int(time[9:].ljust(6, "0"))


def _zoned_time(text: str) -> str:
    return f"{text[:-3]}Z" if text.endswith("+00") else f"{text}:00" if text[-3] in "+-" else text


def _timestamp(per_unit: int, text: str) -> int | str:
    if text in debezium.INFINITE_MILLISECONDS:
        return (debezium.INFINITE_MICROSECONDS if per_unit == 1 else debezium.INFINITE_MILLISECONDS)[text]
    day, time, *era = text.split(" ")
    value = (_date(" ".join([day, *era])) * debezium.MICROSECONDS_IN_DAY + _microseconds(time)) // per_unit
    return value if value < debezium.INFINITE_MILLISECONDS["infinity"] else text  # the last 30 years exceed 64 bits


def _zoned_timestamp(precision: int, text: str) -> str:
    """Return a UTC timestamp in ISO 8601, in which 1 BC is the year 0, and years after 9999 have a sign."""
    if text in debezium.INFINITE_DAYS:
        return text
    day, time, *era = text.split(" ")
    if era:
        year = int(day[:-6]) - 1
        day = f"{'-' if year else ''}{year:04}{day[-6:]}"
    elif len(day) > 10:
        day = f"+{day}"
    fraction = time.removesuffix("+00")[9:].ljust(precision, "0")
    return f"{day}T{time[:8]}{'.' if fraction else ''}{fraction}Z"


def _interval(text: str) -> str:
    """Format an interval in ISO 8601 with all six fields, as Debezium does with ``interval.handling.mode=string``."""
    fields = INTERVAL.fullmatch(text)
    return text if fields is None else "P{}Y{}M{}DT{}H{}M{}S".format(*fields.groups("0"))


def _point(text: str) -> dict[str, Any]:
    x, y = text[1:-1].split(",")
    well_known_binary = struct.pack("<BIdd", 1, 1, float(x), float(y))
    return {"x": _float(x), "y": _float(y), "wkb": _base64(well_known_binary), "srid": None}


def _unescaped(text: str) -> str:
    return ESCAPE.sub(r"\1", text) if "\\" in text else text


def _hstore(text: str) -> str:
    pairs = {_unescaped(pair[1]): pair[2] and _unescaped(pair[2]) for pair in HSTORE_PAIR.finditer(text)}
    return msgspec.json.encode(pairs).decode()


def _array(token: re.Pattern[str], encode: Encoder, text: str) -> Any:
    """Parse a PostgreSQL array into nested lists. One with explicit bounds, such as ``[0:1]={1,2}``, stays a string."""
    if not text.startswith("{"):
        return text
    open_lists: list[list[Any]] = [[]]
    for match in token.finditer(text):
        brace, quoted, bare = match.groups()
        if brace == "{":
            open_lists.append([])
            open_lists[-2].append(open_lists[-1])
        elif brace:
            open_lists.pop()
        else:
            open_lists[-1].append(None if bare == "NULL" else encode(bare or _unescaped(quoted)))
    return open_lists[0][0]
