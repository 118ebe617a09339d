"""Converts the values of Kafka Connect's and Debezium's types to those of rows. ``change_events`` reads whole events.

Debezium writes times and decimals as integers and bytes, so a value can be read only with the type of its column. That
comes from the header ``ottla.table``, else from the schema in the record, else from the destination's column. That
column gives a unit or a scale only if the user has confirmed that it has exactly the source's type.
"""

import re
from base64 import b64decode
from binascii import a2b_base64
from collections.abc import Callable, Iterable, Mapping
from datetime import date, datetime, timedelta
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from functools import lru_cache
from typing import Any, Literal, NamedTuple

import msgspec

from .number_types import JsonFraction
from .table_headers import ENVELOPE_TRUNCATE_KEY

Decimals = Literal["precise", "string", "double"]
"""Debezium's ``decimal.handling.mode``."""

NEW_KEY, OLD_KEY = "__debezium.newkey", "__debezium.oldkey"
DECIMALS = "ottla.decimals"
"""The header with the source's ``decimals``, unless that is ``precise``."""
UNAVAILABLE = "ottla.unavailable"
"""The header with a JSON list of the columns whose value is unavailable. A real value may look like the placeholder."""
FREE_NUMBERS = "ottla.free-numbers"
"""In an unwrapped event, the header with a JSON list of the key columns that have several notations of a number."""
FILLED = "ottla.filled"
"""In an unwrapped or flattened event, the header that says for each column whether it ``is_filled``."""
TRUNCATE_KEY = ENVELOPE_TRUNCATE_KEY.decode()
"""The key of the operation ``t``. Debezium's is null, which compacted topics refuse."""

NON_FINITE_NUMBERS = {"NAN": "NaN", "POSITIVE_INFINITY": "Infinity", "NEGATIVE_INFINITY": "-Infinity"}
INFINITE_DAYS = {"infinity": 2146033979, "-infinity": -2147472691}
INFINITE_MILLISECONDS = {"infinity": 9223372036825200000, "-infinity": -9223372036832400000}
INFINITE_MICROSECONDS = {"infinity": 2**63 - 1, "-infinity": -(2**63)}
INFINITIES = {
    number: text
    for numbers in (INFINITE_MILLISECONDS, INFINITE_MICROSECONDS)  # all are beyond the dates of PostgreSQL
    for text, number in numbers.items()
}
EPOCH_ORDINAL, DAYS_IN_400_YEARS, MICROSECONDS_IN_DAY = date(1970, 1, 1).toordinal(), 146_097, 86_400 * 10**6
MAX_SCALE = 131_072
EPOCH, MICROSECOND = datetime(1970, 1, 1), timedelta(microseconds=1)
FIRST_US, LAST_US = (datetime.min - EPOCH) // MICROSECOND, (datetime.max - EPOCH) // MICROSECOND
_UNROUNDED = Context(prec=MAX_PREC, Emin=MIN_EMIN, Emax=MAX_EMAX)
LAST_ORDINAL = date.max.toordinal()
EWKB_HAS_SRID = 0x2000_0000

JSON_NUMBER = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?")
BASE64 = re.compile(r"(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?")
UTC_TIMESTAMP = re.compile(r"(?!0000)\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?Z", re.ASCII)
ZONED_TIMESTAMP = re.compile(r"([-+]?\d{4,6})(-\d\d-\d\d)T(\d\d:\d\d:\d\d)(\.\d+)?(Z|[-+][\d:]+)")


class ColumnEncoding(NamedTuple):
    """How Debezium encodes the values of a column in JSON."""

    name: str  # a key of READERS
    size: int | None = None  # the scale of a decimal, the nanoseconds in a time's unit, or the length of a bit string
    is_array: bool = False
    decimals: Decimals | None = None
    precision: int | None = None  # of a decimal


class Undetermined(Exception):
    """A value cannot be decoded, because its column's encoding is unknown, ambiguous or unsupported."""


def _unknown_size(what: str, size: str) -> Undetermined:
    return Undetermined(
        f"is {what}. If the destination's columns declare exactly the source's {size}, set same_types = true. "
        "Otherwise let the source send types, as with schemas.enable=true, and take a new snapshot into a new topic."
    )


class ConnectSchema(msgspec.Struct, omit_defaults=True):
    """A schema of Kafka Connect, as its JsonConverter writes it."""

    type: str
    name: str = ""
    field: str = ""
    fields: "list[ConnectSchema]" = []
    items: "ConnectSchema | None" = None
    keys: "ConnectSchema | None" = None
    values: "ConnectSchema | None" = None
    parameters: dict[str, str] = {}
    optional: bool = True
    default: Any = None

    @property
    def is_filled(self) -> bool:
        """Whether adding this column to a table may have given the existing rows a value."""
        has_unsent_default = self.type in ("array", "map", "struct") or (self.type == "bytes" and not self.name)
        return not self.optional or self.default is not None or has_unsent_default


def filled_header(columns: Iterable[ConnectSchema]) -> tuple[str, bytes]:
    """Return the header FILLED for a row with these columns."""
    return FILLED, msgspec.json.encode({column.field: column.is_filled for column in columns})


# The types of columns


def column_encoding(
    sent: ColumnEncoding | None, embedded: ColumnEncoding | None, wanted: ColumnEncoding | None, *, same_types: bool
) -> ColumnEncoding:
    """Choose among a column's encodings by the header ``ottla.table``, the record's schema, and the destination."""
    known = sent or embedded
    if known is None and wanted is not None and not same_types:
        may_be_scaled = wanted.name == "decimal" and wanted.decimals in (None, "precise")
        return wanted._replace(size=None) if may_be_scaled or wanted.name in ("time", "timestamp") else wanted
    if known is None or wanted is None:
        return known or wanted or ColumnEncoding("untyped")
    if sent is None and (known.name, wanted.name) in REFINED:
        size = wanted.size if known.size is None else known.size
        return known._replace(name=wanted.name, size=size, decimals=known.decimals or "string")
    return known._replace(name="hstore") if wanted.name == "hstore" and known.name in ("text", "json") else known


REFINED = {
    *(("text", "decimal"), ("text", "money"), ("decimal", "money"), ("float", "money")),
    *(("boolean", "bit"), ("boolean", "varbit"), ("bit", "varbit")),
    *(("point", "bytes"), ("duration", "time")),
}
"""Pairs of an encoding in a record's schema and a type of the destination's column, for which the column decides.

For example, Debezium may send a decimal as a string, which only the column shows to be a decimal.
"""
DECLARED = {
    **dict.fromkeys(("boolean", "bool"), "boolean"),
    **dict.fromkeys(("smallint", "integer", "bigint", "oid", "int", "int2", "int4", "int8", "tinyint"), "number"),
    **dict.fromkeys(("real", "double precision", "double", "float", "float4", "float8"), "float"),
    **dict.fromkeys(("numeric", "decimal"), "decimal"),
    **dict.fromkeys(("bytea", "blob"), "bytes"),
    **dict.fromkeys(("json", "jsonb"), "json"),
    **dict.fromkeys(("bit varying", "varbit"), "varbit"),
    **dict.fromkeys(("time", "time without time zone"), "time"),
    **dict.fromkeys(("timetz", "time with time zone"), "timetz"),
    **dict.fromkeys(("timestamp", "timestamp without time zone", "datetime"), "timestamp"),
    **dict.fromkeys(("timestamptz", "timestamp with time zone"), "timestamptz"),
    **{name: name for name in ("money", "bit", "date", "point", "box", "hstore")},
}


@lru_cache(maxsize=1024)
def declared_encoding(declared: str, dialect: str, decimals: Decimals | None) -> ColumnEncoding:
    """Return the encoding that Debezium's default settings give a type such as ``timestamp(3) with time zone[]``."""
    modifiers = re.search(r"\(\s*(\d+)\s*(?:,\s*(-?\d+)\s*)?\)", declared)
    words = re.sub(r'\(.*\)|\[\]|"', " ", declared.lower()).split()
    if words and words[-1].endswith(".hstore"):
        words = ["hstore"]
    name = "interval" if words[:1] == ["interval"] else DECLARED.get(" ".join(words), "text")
    size = int(modifiers[1]) if modifiers else None
    if name == "decimal":
        size = int(modifiers[2] or 0) if modifiers else None
    elif name == "money":
        size = 2
    elif name in ("time", "timestamp") and (size is not None or dialect == "postgresql"):
        size = 10**6 if size is not None and size <= 3 else 1000
    return ColumnEncoding(name, size, declared.endswith("[]"), decimals)


def is_column_for(column: str, sent: str) -> bool:
    """Whether a column's type is of the kind for which ``column_types`` has returned ``sent``, whatever its size."""
    given, wanted = (declared_encoding(each, "postgresql", None) for each in (sent, column))
    pair = given.name, wanted.name
    # MySQL's BOOLEAN is a TINYINT, and Debezium may describe one column as either.
    fits = given.name == wanted.name or pair in REFINED or set(pair) == {"number", "boolean"}
    return fits and given.is_array == wanted.is_array


NAMED = {
    "org.apache.kafka.connect.data.Date": ColumnEncoding("date"),
    "org.apache.kafka.connect.data.Time": ColumnEncoding("time", 10**6),
    "org.apache.kafka.connect.data.Timestamp": ColumnEncoding("timestamp", 10**6),
    "io.debezium.time.Date": ColumnEncoding("date"),
    "io.debezium.time.Time": ColumnEncoding("time", 10**6),
    "io.debezium.time.MicroTime": ColumnEncoding("time", 1000),
    "io.debezium.time.NanoTime": ColumnEncoding("time", 1),
    "io.debezium.time.Timestamp": ColumnEncoding("timestamp", 10**6),
    "io.debezium.time.MicroTimestamp": ColumnEncoding("timestamp", 1000),
    "io.debezium.time.NanoTimestamp": ColumnEncoding("timestamp", 1),
    "io.debezium.time.ZonedTime": ColumnEncoding("timetz"),
    "io.debezium.time.ZonedTimestamp": ColumnEncoding("timestamptz"),
    "io.debezium.time.MicroDuration": ColumnEncoding("interval"),
    "io.debezium.time.Interval": ColumnEncoding("interval"),
    "io.debezium.data.Json": ColumnEncoding("json"),
    "io.debezium.data.VariableScaleDecimal": ColumnEncoding("decimal"),
    "io.debezium.data.geometry.Point": ColumnEncoding("point"),
    "io.debezium.data.geometry.Geometry": ColumnEncoding("geometry"),
    "io.debezium.data.geometry.Geography": ColumnEncoding("geometry"),
    "io.debezium.time.Year": ColumnEncoding("year"),
}
PRIMITIVE = {
    **dict.fromkeys(("int8", "int16", "int32", "int64"), "number"),
    "float": "float",
    "double": "float",
    "boolean": "boolean",
    "bytes": "bytes",
    "string": "text",
}


def embedded_columns(schema: bytes, field: str | None) -> list[ConnectSchema]:
    """Return the columns in a record's Connect schema, which may be null. ``field`` selects a nested struct."""
    struct = msgspec.json.decode(schema, type=ConnectSchema | None)
    if struct is not None and field is not None:
        struct = next((inner for inner in struct.fields if inner.field == field), None)
    return struct.fields if struct else []


def embedded_encodings(columns: Iterable[ConnectSchema], connector: str) -> dict[str, ColumnEncoding]:
    """Return each column's encoding. ``connector`` is Debezium's name for the source's kind."""
    # MySQL's TIME has the same name in schemas as a time of day, but ranges from -838 to 838 hours.
    has_durations = connector in ("mysql", "mariadb", "")
    return {
        column.field: ColumnEncoding("duration", 1000)
        if has_durations and column.name == "io.debezium.time.MicroTime"
        else encoding_of(column)
        for column in columns
    }


COLUMN_TYPES = {
    **{name: name for name in ("boolean", "text", "date", "interval", "point")},
    **dict.fromkeys(("bit", "varbit"), "text"),
    "number": "bigint",
    "year": "bigint",
    "float": "double precision",
    "decimal": "numeric",
    "bytes": "bytea",
    "geometry": "bytea",
    "duration": "interval",
    "json": "jsonb",
    "time": "time without time zone",
    "timetz": "time with time zone",
    "timestamp": "timestamp without time zone",
    "timestamptz": "timestamp with time zone",
}
"""For each encoding, a PostgreSQL type that holds all its values."""


def column_types(encodings: Mapping[str, ColumnEncoding], *, with_sizes: bool) -> dict[str, str]:
    """Return the PostgreSQL type of each column that has a known encoding."""
    return {
        name: COLUMN_TYPES[encoding.name]
        + (f"({encoding.precision},{encoding.size})" if with_sizes and encoding.precision else "")
        + "[]" * encoding.is_array
        for name, encoding in encodings.items()
        if encoding.name in COLUMN_TYPES
    }


def encoding_of(schema: ConnectSchema) -> ColumnEncoding:
    """Return the encoding that a Connect schema declares."""
    if schema.items is not None:
        return encoding_of(schema.items)._replace(is_array=True)
    if schema.name == "org.apache.kafka.connect.data.Decimal" and "scale" in schema.parameters:
        scale = int(schema.parameters["scale"])
        precision = int(schema.parameters.get("connect.decimal.precision", 0))
        return ColumnEncoding("decimal", scale, decimals="precise", precision=precision)
    if schema.name == "io.debezium.data.Bits" and "length" in schema.parameters:
        length = int(schema.parameters["length"])
        return ColumnEncoding("varbit") if length == 2**31 - 1 else ColumnEncoding("bit", length)
    if schema.name in NAMED:
        return NAMED[schema.name]
    # An unknown logical type may give a number or bytes a unit or a scale, so only a string is read without it.
    return ColumnEncoding(
        PRIMITIVE.get(schema.type, "unknown") if not schema.name or schema.type == "string" else "unknown"
    )


# Values, as the texts that PostgreSQL writes


VERBATIM = {"text": str, "number": int, "boolean": bool}
"""For some encodings, the JSON type whose values are the same in a row."""


def row_value(value: Any, encoding: ColumnEncoding) -> Any:
    """Convert a value from Debezium's encoding to the JSON that ``postgres.row_changes.json_value`` would produce."""
    if encoding.is_array:
        return value if type(value) is str else _array(value, encoding)
    name = encoding.name
    if name in FAST_PATHS and (converted := FAST_PATHS[name](value, encoding)) is not None:
        return converted
    text = READERS[name](value, encoding)
    if name in ("decimal", "float", "number", "year"):
        return msgspec.Raw(text) if JSON_NUMBER.fullmatch(text) else text
    if name == "boolean":
        return text == "t"
    if name == "json":
        return msgspec.Raw(text)
    return iso_timestamp(text, has_zone=name == "timestamptz") if name in ("timestamp", "timestamptz") else text


def iso_timestamp(text: str, *, has_zone: bool) -> str:
    """Convert PostgreSQL's text of a timestamp to that in a row. Other text, such as ``infinity``, stays as it is."""
    if not text[:1].isdigit() or "T" in text or " " not in text:
        return text
    time, space, era = text.replace(" ", "T", 1).partition(" ")
    return f"{time}:00{space}{era}" if has_zone and time[-3:-2] in ("+", "-") else f"{time}{space}{era}"


def _ordinary_date(value: Any, _: ColumnEncoding) -> str | None:
    is_ordinary = type(value) is int and 0 < value + EPOCH_ORDINAL <= LAST_ORDINAL
    return date.fromordinal(value + EPOCH_ORDINAL).isoformat() if is_ordinary else None


def _ordinary_timestamp(value: Any, encoding: ColumnEncoding) -> str | None:
    unit_us = (encoding.size or 0) // 1000
    if type(value) is not int or not unit_us or not FIRST_US <= (time_us := value * unit_us) <= LAST_US:
        return None
    text = (EPOCH + MICROSECOND * time_us).isoformat()
    return text.rstrip("0") if "." in text else text


def _ordinary_zoned_timestamp(value: Any, _: ColumnEncoding) -> str | None:
    if type(value) is not str or not UTC_TIMESTAMP.fullmatch(value):
        return None
    return f"{value[:19]}{value[19:-1].rstrip('0').rstrip('.')}+00:00"


def _ordinary_decimal(value: Any, encoding: ColumnEncoding) -> msgspec.Raw | None:
    # NAN and the infinities have lengths that base64 never has.
    if type(value) is not str or len(value) % 4 or encoding.decimals != "precise" or encoding.size is None:
        return None
    return msgspec.Raw(_scaled(value, encoding.size))


FAST_PATHS: dict[str, Callable[[Any, ColumnEncoding], Any]] = {
    "date": _ordinary_date,
    "timestamp": _ordinary_timestamp,
    "timestamptz": _ordinary_zoned_timestamp,
    "decimal": _ordinary_decimal,
}
"""Each returns the ``row_value`` of the most frequent values without PostgreSQL's text, and None for the others."""


def _array(values: Any, encoding: ColumnEncoding) -> str:
    delimiter, items = ";" if encoding.name == "box" else ",", []
    for value in _checked(values, list):
        if value is None or type(value) is list:
            items.append("NULL" if value is None else _array(value, encoding))
            continue
        text = READERS[encoding.name](value, encoding)
        is_bare = text and text.upper() != "NULL" and delimiter not in text and not re.search(r'(?a)[{}"\\\s]', text)
        items.append(text if is_bare else _quoted(text))
    return f"{{{delimiter.join(items)}}}"


def _quoted(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _checked(value: Any, *kinds: type) -> Any:
    if type(value) not in kinds:
        raise TypeError("its JSON type does not fit the type of the column")
    return value


def _text(value: Any, _: ColumnEncoding) -> str:
    return str(_checked(value, str))


def _number(value: Any, _: ColumnEncoding) -> str:
    return str(int(value) if type(value) is bool else _checked(value, int, JsonFraction, str))


def _float(value: Any, _: ColumnEncoding) -> str:
    return str(_checked(value, int, float, JsonFraction, str)).removesuffix(".0")


def _json(value: Any, _: ColumnEncoding) -> str:
    msgspec.json.decode(_checked(value, str), type=msgspec.Raw)
    return str(value)


def _decimal(value: Any, encoding: ColumnEncoding) -> str:
    scale = encoding.size
    if type(value) is dict:
        value, scale = value["value"], _checked(value["scale"], int)
    elif type(value) is not str:
        return _float(value, encoding)
    elif value in NON_FINITE_NUMBERS or (value in NON_FINITE_NUMBERS.values() and (scale is None or value == "NaN")):
        return NON_FINITE_NUMBERS.get(value) or str(value)
    elif encoding.decimals != "precise" and JSON_NUMBER.fullmatch(value):
        if encoding.decimals is not None or not BASE64.fullmatch(value):
            return str(value)
        if scale is None or scale <= 0:  # otherwise the digits would have a decimal point
            raise Undetermined(f"has {value!r:.60}, which may be digits or base64. Set decimals as in the source.")
    if scale is None:
        raise _unknown_size("a decimal of unknown scale", "scales")
    return _scaled(value, scale)


def _scaled(value: str, scale: int) -> str:
    data = a2b_base64(value, strict_mode=True)
    if not data or abs(scale) > MAX_SCALE:
        raise ValueError("it is no decimal")
    return f"{scaled_decimal(scale, data):f}"


def scaled_decimal(scale: int, data: bytes) -> Decimal:
    """Return the decimal whose unscaled integer is ``data``, in big-endian two's complement."""
    return _UNROUNDED.scaleb(int.from_bytes(data, signed=True), -scale)


def unscaled_bytes(number: int) -> bytes:
    """Return the unscaled integer of a decimal as the fewest bytes that ``scaled_decimal`` reads."""
    return number.to_bytes(max(number, ~number).bit_length() // 8 + 1, signed=True)


def _money(value: Any, encoding: ColumnEncoding) -> str:
    amount = Decimal(_decimal(value, encoding))
    return f"{'-' if amount < 0 else ''}${amount.copy_abs():,.2f}"


def _bits(value: Any, encoding: ColumnEncoding) -> str:
    if type(value) is bool:
        return str(int(value))
    if literal := re.fullmatch("B'([01]*)'", value):
        return literal[1]
    number = int.from_bytes(b64decode(value, validate=True), "little")
    digits = f"{number:b}" if number else ""
    return digits if encoding.name == "varbit" else digits.zfill(encoding.size or 0)


def _day(days: int) -> tuple[str, str]:
    """Return the date ``days`` days after 1970-01-01 as YYYY-MM-DD, and its era suffix: " BC" or ""."""
    cycles, ordinal = divmod(days + EPOCH_ORDINAL - 1, DAYS_IN_400_YEARS)
    day = date.fromordinal(ordinal + 1)
    year, era = _year(day.year + cycles * 400)
    return f"{year}-{day.month:02}-{day.day:02}", era


def _year(year: int) -> tuple[str, str]:
    return (f"{year:04}", "") if year > 0 else (f"{1 - year:04}", " BC")


def _date(value: Any, _: ColumnEncoding) -> str:
    if type(_checked(value, int, str)) is str:
        return str(value)
    return next((text for text, days in INFINITE_DAYS.items() if days == value), None) or "".join(_day(value))


def _nanoseconds(value: Any, encoding: ColumnEncoding) -> int:
    if encoding.size is None:
        raise _unknown_size("a time of unknown unit", "precisions")
    return int(_checked(value, int)) * encoding.size


def _clock(nanoseconds: int) -> str:
    if nanoseconds < 0:
        raise ValueError("it is negative, which needs a column of the type interval")
    seconds, fraction = divmod(nanoseconds, 10**9)
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}{f'.{fraction:09}'.rstrip('0').rstrip('.')}"


def _time(value: Any, encoding: ColumnEncoding) -> str:
    return value if type(value) is str else _clock(_nanoseconds(value, encoding))


def _duration(value: Any, encoding: ColumnEncoding) -> str:
    return f"-{_time(-value, encoding)}" if type(value) is int and value < 0 else _time(value, encoding)


def _timestamp(value: Any, encoding: ColumnEncoding) -> str:
    if type(_checked(value, int, str)) is str:
        return str(value)
    if value in INFINITIES:
        return INFINITIES[value]
    days, nanoseconds = divmod(_nanoseconds(value, encoding), MICROSECONDS_IN_DAY * 1000)
    day, era = _day(days)
    return f"{day} {_clock(nanoseconds)}{era}"


def _zoned_time(value: Any, _: ColumnEncoding) -> str:
    return re.sub(r"([-+]\d\d):00$", r"\1", _checked(value, str).replace("Z", "+00"))


def _zoned_timestamp(value: Any, encoding: ColumnEncoding) -> str:
    if (parts := ZONED_TIMESTAMP.fullmatch(_checked(value, str))) is None:
        return str(value)
    year, era = _year(int(parts[1]))
    fraction = (parts[4] or "").rstrip("0").rstrip(".")
    return f"{year}{parts[2]} {parts[3]}{fraction}{_zoned_time(parts[5], encoding)}{era}"


def _interval(value: Any, _: ColumnEncoding) -> str:
    if type(_checked(value, int, str)) is int:  # microseconds, with months of average length
        sign = "-" if value < 0 else ""
        hours, minutes, seconds = (f"{sign}{Decimal(part):f}" for part in _clock(abs(value) * 1000).split(":"))
        value = f"PT{hours}H{minutes}M{seconds}S"
    text = re.sub(r"(?<=[A-Z])-?0[YMDHS]", "", value).removesuffix("T")
    return "PT0S" if text == "P" else text


def _point(value: Any, encoding: ColumnEncoding) -> str:
    return value if type(value) is str else f"({_float(value['x'], encoding)},{_float(value['y'], encoding)})"


def _geometry(value: dict[str, Any]) -> str:
    """Return a geometry as PostGIS writes it: the hexadecimal digits of its well-known binary, with its SRID if any."""
    data, srid = b64decode(value["wkb"], validate=True), value.get("srid")
    order: Literal["little", "big"] = "little" if data[:1] == b"\1" else "big"
    kind = int.from_bytes(data[1:5], order)
    if srid and not kind & EWKB_HAS_SRID:
        data = data[:1] + (kind | EWKB_HAS_SRID).to_bytes(4, order) + _checked(srid, int).to_bytes(4, order) + data[5:]
    return data.hex()


def _bytes(value: Any, _: ColumnEncoding) -> str:
    return "\\x" + (_geometry(value) if type(value) is dict else b64decode(value, validate=True).hex())


def _hstore(value: Any, _: ColumnEncoding) -> str:
    if not _checked(value, str).startswith("{"):
        return str(value)
    pairs = msgspec.json.decode(value, type=dict[str, str | None])
    return ", ".join(f"{_quoted(key)}=>{'NULL' if text is None else _quoted(text)}" for key, text in pairs.items())


def _unknown(value: Any, _: ColumnEncoding) -> str:
    raise Undetermined("has a type that Ottla cannot read. Exclude it in the source, or remove it with a transform.")


def _untyped(value: Any, _: ColumnEncoding) -> str:
    raise Undetermined(
        "has no type in the record, and the destination lacks it. "
        "Let the source send types, as with schemas.enable=true. In a database, you can also add the column."
    )


READERS: dict[str, Callable[[Any, ColumnEncoding], str]] = {
    "text": _text,
    "box": _text,
    "boolean": lambda value, _: "t" if _checked(value, bool) else "f",
    "number": _number,
    # The binary log counts from 1900, which is no valid YEAR, but stands for 0000.
    "year": lambda value, encoding: "0" if value == 1900 else _number(value, encoding),
    "float": _float,
    "json": _json,
    "decimal": _decimal,
    "money": _money,
    "bytes": _bytes,
    "geometry": _bytes,
    "duration": _duration,
    "untyped": _untyped,
    "bit": _bits,
    "varbit": _bits,
    "date": _date,
    "time": _time,
    "timetz": _zoned_time,
    "timestamp": _timestamp,
    "timestamptz": _zoned_timestamp,
    "interval": _interval,
    "point": _point,
    "hstore": _hstore,
    "unknown": _unknown,
}
