"""Each column type of MySQL with its edge values, and how a copy's value is compared with MySQL's own text."""

import json
import struct
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import NamedTuple


class Kind(NamedTuple):
    normalized: Callable  # takes MySQL's text, or the value of a copy
    selected: str = "{}"


def single(value):
    return struct.pack("f", float(value))


def instant(value):
    time = datetime.fromisoformat(str(value))
    return time if time.tzinfo else time.replace(tzinfo=UTC)


def duration(value):
    if isinstance(value, timedelta):
        return value
    hours, minutes, seconds = map(float, value.lstrip("-").split(":"))
    return timedelta(hours=hours, minutes=minutes, seconds=seconds) * (-1 if value[0] == "-" else 1)


def geometry(value):
    """Return the hexadecimal digits of MySQL's own format: the SRID, and then the well-known binary."""
    if isinstance(value, str):
        return value.lower()
    return (value[5:9] + value[:4] + b"\0" + value[9:] if value[4] == 0x20 else bytes(4) + value).hex()


NUMBER, TEXT, INSTANT = Kind(Decimal), Kind(str), Kind(instant)
BYTES = Kind(lambda value: bytes.fromhex(value) if isinstance(value, str) else value, "HEX({})")
BITS = Kind(lambda value: int(value, 2) if isinstance(value, str) else int(value), "BIN({})")
POINT = Kind(lambda value: list(map(float, value.strip("()").split(","))), "CONCAT(ST_X({0}), ',', ST_Y({0}))")
TEXTS = ["''", "'null'", r"'a\"\\\n{é😀,'", "'007'"]
BLOBS = ["''", "x'00FF5C00'", "x'61'"]
SHAPES = {
    "GEOMETRY": "POINT(1 2)",
    "LINESTRING": "LINESTRING(0 0,1.5 2)",
    "POLYGON": "POLYGON((0 0,0 1,1 1,0 0))",
    "MULTIPOINT": "MULTIPOINT(0 0,1 2)",
    "MULTILINESTRING": "MULTILINESTRING((0 0,1 2))",
    "MULTIPOLYGON": "MULTIPOLYGON(((0 0,0 1,1 1,0 0)))",
    "GEOMETRYCOLLECTION": "GEOMETRYCOLLECTION(POINT(1 2))",
}
INTEGER_BITS = {"TINYINT": 8, "SMALLINT": 16, "MEDIUMINT": 24, "INT": 32, "BIGINT": 64}
TYPES = {
    **{name: (NUMBER, [-(2 ** (bits - 1)), 2 ** (bits - 1) - 1]) for name, bits in INTEGER_BITS.items()},
    **{f"{name} UNSIGNED": (NUMBER, [0, 2 ** (bits - 1), 2**bits - 1]) for name, bits in INTEGER_BITS.items()},
    "INT(5) ZEROFILL": (NUMBER, [7, 2**32 - 1]),
    "INT DEFAULT 7": (NUMBER, [0]),
    "BOOLEAN": (NUMBER, [0, 1, 2, -128]),
    "DECIMAL": (NUMBER, [0, -9999999999]),
    "DECIMAL(12,2)": (NUMBER, ["-0.01", "9999999999.99"]),
    "DECIMAL(65,30)": (NUMBER, [f"-{'9' * 35}.{'9' * 30}", f"0.{'0' * 29}1", 0]),
    "FLOAT": (Kind(single, "CAST({} AS DOUBLE)"), [0.1, -3.40282e38, 1.5e-38, 1.2345678]),
    "DOUBLE": (Kind(float), [0.1, -1.7976931348623157e308, 2.2250738585072014e-308, 0.30000000000000004]),
    "BIT(1)": (BITS, [0, 1]),
    "BIT(10)": (BITS, [0, 5, 512]),
    "BIT(64)": (BITS, [0, 258, 2**64 - 1]),
    "YEAR": (NUMBER, [1901, 2155, 0]),
    "DATE": (INSTANT, ["'1000-01-01'", "'9999-12-31'", "'0001-01-01'", "'1582-10-10'"]),
    "DATETIME": (INSTANT, ["'1000-01-01 00:00:00'", "'9999-12-31 23:59:59'", "'0001-01-01 00:00:00'"]),
    "DATETIME(3)": (INSTANT, ["'1969-12-31 23:59:59.999'", "'2024-03-31 02:30:00.010'"]),
    "DATETIME(6)": (INSTANT, ["'1000-01-01 00:00:00.000001'", "'9999-12-31 23:59:59.499999'"]),
    "TIMESTAMP": (INSTANT, ["'1970-01-01 00:00:01'", "'2038-01-19 03:14:07'"]),
    "TIMESTAMP(6)": (INSTANT, ["'2024-02-29 12:00:00.000010'"]),
    "TIME": (Kind(duration), ["'-838:59:59'", "'838:59:59'", "'30:00:00'", "'-00:00:01'"]),
    "TIME(3)": (Kind(duration), ["'00:00:00'", "'-01:02:03.5'", "'24:00:00'"]),
    "TIME(6)": (Kind(duration), ["'23:59:59.999999'", "'-00:00:00.000001'", "'-00:30:00'"]),
    **dict.fromkeys(
        ("CHAR(10)", "VARCHAR(10) DEFAULT 'x'", "TINYTEXT", "TEXT", "MEDIUMTEXT", "LONGTEXT"), (TEXT, TEXTS)
    ),
    "VARCHAR(5) CHARACTER SET latin1": (TEXT, ["'é€'"]),
    **dict.fromkeys(("BINARY(4)", "VARBINARY(4)", "TINYBLOB", "BLOB", "MEDIUMBLOB", "LONGBLOB"), (BYTES, BLOBS)),
    "ENUM('a','b c','é')": (TEXT, ["'a'", "'b c'", "'é'"]),
    "SET('a','b')": (TEXT, ["''", "'a,b'"]),
    "JSON": (Kind(lambda it: [json.loads(it)]), ["'null'", "'\"a\"'", "'{\"a\":[1.5,18446744073709551615]}'", "'[]'"]),
    "POINT": (POINT, ["POINT(1.5,-2)"]),
    **{
        name: (Kind(geometry, "HEX({})"), [f"ST_GeomFromText('{shape}',{srid})" for srid in (0, 4326)])
        for name, shape in SHAPES.items()
    },
}
KEY_TYPES = ["BIGINT UNSIGNED", "DECIMAL(12,2)", "BINARY(4)", "DATETIME(6)", "TIMESTAMP", "TIME", "YEAR", "CHAR(10)"]
