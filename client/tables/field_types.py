"""The types of fields: their inference from values, and their merging.

A ``FieldType`` knows more than an Arrow type, such as whether an integer would survive in a float. The steps are:

1. ``observed`` gives the type of some values, beginning with what their schema declares.
2. ``merged`` gives the type that holds the values of two types. It is JSON text if there is no other.
3. ``finalized`` decides what is still open, once the type must not change any more.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from functools import reduce
from itertools import chain
from typing import Any

import msgspec
from msgspec.structs import replace

from ottla.common.non_finite import NON_FINITE

from .values import DayNanos, JsonFraction, LocalNanos, UtcNanos, is_unicode

DIGITS_MAX = 38
"""The precision of decimals in DuckDB and Polars."""
OPEN_SCALE = 12
"""The least scale of a decimal whose schema has none, unless all its values have been seen."""
OPEN_DIGITS = 8
"""The fewest digits before the point of such a decimal in a Parquet sink. They leave room for a scale of 30."""
FLOAT_INTEGER_MAX = 1 << 53
"""Up to this magnitude, a float64 holds each integer exactly, and prints all its digits."""
DEPTH_MAX = 32
NESTED_FIELDS_MAX = 200
"""A nested JSON object with more names is JSON text, since its names are probably data."""

INTEGER_RANGES = {
    **{
        f"{sign}int{bits}": range(1 << bits) if sign else range(-1 << bits - 1, 1 << bits - 1)
        for bits in (8, 16, 32, 64)
        for sign in ("", "u")
    },
    "int128": range(1 - 10**DIGITS_MAX, 10**DIGITS_MAX),
}
"""The kinds of integers, narrowest first. Arrow has the last two as decimals."""
FLOATS = ("float32", "float64")
NUMBERS = frozenset((*INTEGER_RANGES, *FLOATS, "decimal"))
TIMESTAMPS = ("timestamp", "local_timestamp")
UNITS = {0: "s", 3: "ms", 6: "us", 9: "ns"}


class FieldType(msgspec.Struct, frozen=True, omit_defaults=True, cache_hash=True):
    """The type of a field. Sinks store it as JSON."""

    kind: str
    """One of INTEGER_RANGES, FLOATS or TIMESTAMPS, or null, bool, string, binary, json, uuid, decimal, date, time,
    duration, struct, list or map. ``null`` means that no value is known yet.
    """
    digits: int = 0
    """The number of a decimal's digits before the point."""
    scale: int = 0
    """The digits after the point, of a decimal or of seconds."""
    is_open: bool = False
    """Whether a part is still inferred from values: a decimal's scale, a timestamp's zone, or a struct's fields."""
    is_large: bool = False
    """Whether an integer beyond FLOAT_INTEGER_MAX was seen. See also WIDE_DECIMAL and NUMBERS_AS_TEXT."""
    takes_integers: bool = False
    """Whether the user has named the unit of a time, so that an integer is a time in it."""
    fields: tuple[tuple[str, "FieldType"], ...] = ()
    """The fields of a struct, the ``item`` of a list, or the ``key`` and ``value`` of a map."""
    takes_text: bool = False
    """Whether the header ``ottla.types`` declares it. Such a decimal also takes the text of records without the header,
    and such a struct has only some of the fields.
    """
    can_widen: bool = False
    """Whether a Parquet sink's number may gain a fraction. Sinks of 0.2.0 stored neither this nor ``is_large``."""
    field: str | None = None
    """In a struct of a Parquet sink, the name of this field in the records, if the files use another name."""

    @property
    def must_fit_float(self) -> bool:
        """Whether this int64 column may later widen to a float, and so refuses values beyond FLOAT_INTEGER_MAX."""
        return self.kind == "int64" and self.can_widen and not self.is_large

    @property
    def has_numbers_as_text(self) -> bool:
        """Whether the field is stored as JSON text although some of its values are numbers."""
        return self.kind == "json" and self.is_large

    @property
    def has_default_precision(self) -> bool:
        """Whether the ``ottla.types`` header declares this decimal with 38 digits, Polars' default precision."""
        return (
            self.kind == "decimal" and self.takes_text and not self.is_open and self.digits + self.scale == DIGITS_MAX
        )

    @property
    def item(self) -> "FieldType":
        """The type of a list's items, or of a map's values."""
        return self.fields[-1][1]

    def with_fields(self, change: Callable[["FieldType"], "FieldType"]) -> "FieldType":
        return replace(self, fields=tuple((name, change(each)) for name, each in self.fields))


NULL, BOOL, STRING, BINARY, JSON, UUID_TYPE, DATE, INT32, INT64, FLOAT32, FLOAT64 = map(
    FieldType,
    ("null", "bool", "string", "binary", "json", "uuid", "date", "int32", "int64", "float32", "float64"),
)
TIMESTAMP, LOCAL_TIMESTAMP, TIME = (FieldType(kind, scale=6) for kind in (*TIMESTAMPS, "time"))
OPEN_DECIMAL = FieldType("decimal", is_open=True)
WIDE_DECIMAL = FieldType("decimal", is_open=True, is_large=True)
"""A decimal declared with more than DIGITS_MAX digits. Its size is inferred from its values without trailing zeros."""
NOT_FINITE_TEXT = FieldType("string", is_open=True)
"""Only "NaN" and the infinities so far, which are floats if the field also has numbers."""
NUMBERS_AS_TEXT = FieldType("json", is_large=True)
NUMBERS_AS_TEXT_WARNING = (
    "has numbers, but no numeric type holds all its values exactly. It is JSON text, which is exact but sorts as text. "
    "For numeric order, convert it to floats, as with try_cast(COLUMN as double) in SQL. "
    "To group or join codes, remove the quotes of strings with COLUMN ->> '$'."
)


def struct_of(fields: Mapping[str, FieldType], *, is_open: bool = False) -> FieldType:
    """Return the type of objects with these fields."""
    return FieldType("struct", fields=tuple(fields.items()), is_open=is_open)


def list_of(item: FieldType) -> FieldType:
    """Return the type of lists whose items have the type ``item``."""
    return FieldType("list", fields=(("item", item),))


def map_of(key: FieldType, value: FieldType) -> FieldType:
    """Return the type of a map with these key and value types."""
    return FieldType("map", fields=(("key", key), ("value", value)))


def decimal_of(precision: int, scale: int) -> FieldType:
    """Return the type for ``decimal(precision, scale)``, or WIDE_DECIMAL if it needs more than DIGITS_MAX digits."""
    kind = FieldType("decimal", max(precision - scale, 0), max(scale, 0))
    return kind if kind.digits + kind.scale <= DIGITS_MAX else WIDE_DECIMAL


def _checked(kind: FieldType) -> FieldType:
    if kind.kind == "decimal" and kind.digits + kind.scale > DIGITS_MAX:
        return NUMBERS_AS_TEXT
    return JSON if kind.kind == "struct" and kind.is_open and len(kind.fields) > NESTED_FIELDS_MAX else kind


# --- inference --------------------------------------------------------------------------------------------------------

_INFERRED = {bool: BOOL, int: INT64, float: FLOAT64, JsonFraction: FLOAT64, str: STRING, bytes: BINARY}
_INFERRED |= {list: list_of(NULL), dict: struct_of({}, is_open=True)}


def observed(values: Sequence[Any], declared: FieldType = NULL, depth: int = 0) -> FieldType:
    """Infer the type of ``values``, starting from their ``declared`` type. Values that contradict it are ignored."""
    if declared.kind == "null":
        kinds = {_INFERRED.get(each, JSON) for each in set(map(type, values)) - {type(None)}}
        if STRING in kinds and all(value in NON_FINITE for value in values if type(value) is str):
            kinds = kinds - {STRING} | {NOT_FINITE_TEXT}
        return reduce(merged, (observed(values, each, depth) for each in kinds), NULL)
    if declared.kind not in ("struct", "list", "map"):
        return _observed_scalar(values, declared)
    if depth >= DEPTH_MAX:
        return JSON
    if declared.kind == "list":
        return list_of(observed(list(chain.from_iterable(_only(list, values))), declared.item, depth + 1))
    objects = _only(dict, values)
    if declared.kind == "map":
        items = list(chain.from_iterable(map(dict.values, objects)))
        return map_of(declared.fields[0][1], observed(items, declared.item, depth + 1))
    return _checked(struct_of(observed_fields(objects, declared, depth + 1), is_open=declared.is_open))


def observed_fields(objects: Iterable[Mapping[Any, Any]], declared: FieldType, depth: int = 0) -> dict[str, FieldType]:
    """Infer the type of each field from its values in ``objects``, starting from the struct type ``declared``."""
    known = dict(declared.fields)
    return {
        name: observed(values, known.get(name, NULL), depth) for name, values in field_values(objects, declared).items()
    }


def field_values(objects: Iterable[Mapping[Any, Any]], declared: FieldType) -> dict[str, list[Any]]:
    """Transpose ``objects`` into a list of values per field. Fields that a schema has ``declared`` come first."""
    columns: dict[str, list[Any]] = {} if declared.takes_text else {name: [] for name, _ in declared.fields}
    for each in objects:
        for name, value in each.items():
            if name in columns:
                columns[name].append(value)
            elif type(name) is str:
                columns[name] = [value]
    return columns


def _only(kind: type, values: Iterable[Any]) -> list[Any]:
    return [each for each in values if type(each) is kind]


def _observed_scalar(values: Sequence[Any], declared: FieldType) -> FieldType:
    if (declared.kind in INTEGER_RANGES or declared.kind == "float64") and (numbers := _only(int, values)):
        low, high = min(numbers), max(numbers)
        found = _integer(low, high, is_large=max(-low, high) > FLOAT_INTEGER_MAX)
        if (
            declared.kind in INTEGER_RANGES
            and low in INTEGER_RANGES[declared.kind]
            and high in INTEGER_RANGES[declared.kind]
        ):
            return replace(declared, is_large=found.is_large)
        return merged(declared, found)
    if declared.kind == "decimal" and declared.is_open:
        return _observed_decimal(_only(Decimal, values), declared)
    if declared.kind in (*TIMESTAMPS, "time"):
        times = [each for each in values if type(each) in (UtcNanos, LocalNanos, DayNanos)]
        if declared.is_open:
            if not times:
                return NULL
            declared = TIMESTAMP if any(type(each) is UtcNanos for each in times) else LOCAL_TIMESTAMP
        return replace(declared, scale=9) if any(each % 1000 for each in times) else declared
    return declared


def _observed_decimal(decimals: Sequence[Any], declared: FieldType) -> FieldType:
    if declared.is_large:
        decimals = list(map(Context(prec=MAX_PREC, Emin=MIN_EMIN, Emax=MAX_EMAX).normalize, decimals))
    digits = max((number.adjusted() + 1 for number in decimals), default=0)
    scale = max((-number.as_tuple().exponent for number in decimals), default=0)
    return _checked(replace(declared, digits=max(digits, 0), scale=max(scale, 0), is_large=False))


def _integer(low: int, high: int, *, is_large: bool) -> FieldType:
    """Return the narrowest integer type for a range, or else JSON text. Never uint64: later values may be negative."""
    kinds = (kind for kind, bounds in INTEGER_RANGES.items() if kind != "uint64" and low in bounds and high in bounds)
    kind = next(kinds, None)
    return NUMBERS_AS_TEXT if kind is None else FieldType(kind, is_large=is_large)


# --- merging ----------------------------------------------------------------------------------------------------------


def merged(first: FieldType, second: FieldType) -> FieldType:
    """Return a type that holds the values of both types without loss. The last resort is JSON text."""
    if first.kind == "null" or first == second:
        return second
    if second.kind == "null":
        return first
    kinds = {first.kind, second.kind}
    if kinds & NUMBERS or NUMBERS_AS_TEXT in (first, second):
        return _merged_numbers(*(FLOAT64 if kind == NOT_FINITE_TEXT else kind for kind in (first, second)))
    if kinds <= {"string", "uuid"}:
        return STRING
    if len(kinds) > 1:
        return JSON
    fields = merged_fields(dict(first.fields), dict(second.fields))
    scale, is_open = max(first.scale, second.scale), first.is_open or second.is_open
    return _checked(FieldType(first.kind, scale=scale, is_open=is_open, fields=tuple(fields.items())))


def _merged_numbers(first: FieldType, second: FieldType) -> FieldType:
    kinds, is_large = {first.kind, second.kind}, first.is_large or second.is_large
    if kinds <= INTEGER_RANGES.keys():
        if len(kinds) == 1:
            return FieldType(first.kind, is_large=is_large)
        ranges = [INTEGER_RANGES[kind] for kind in kinds]
        return _integer(min(each[0] for each in ranges), max(each[-1] for each in ranges), is_large=is_large)
    if kinds <= {*INTEGER_RANGES, *FLOATS}:
        return NUMBERS_AS_TEXT if is_large else FLOAT32 if kinds == {"float32"} else FLOAT64
    return _merged_decimals(first, second)


def _merged_decimals(first: FieldType, second: FieldType) -> FieldType:
    kinds, takes_text = {first.kind, second.kind}, first.takes_text or second.takes_text
    digits = max(each.digits or len(str(INTEGER_RANGES.get(each.kind, [""])[-1])) for each in (first, second))
    scale, is_open = max(first.scale, second.scale), first.is_open or second.is_open
    if takes_text and kinds == {"decimal", "string"}:  # the size of the numbers in the text is unknown
        scale, is_open = _open_scale(digits, scale), True
    elif not kinds <= {*INTEGER_RANGES, "decimal"}:
        return NUMBERS_AS_TEXT
    if scale <= OPEN_SCALE and any(kind.has_default_precision and kind.digits == digits for kind in (first, second)):
        digits, is_open = DIGITS_MAX - scale, False  # a larger value does not fit, and is reported
    return _checked(FieldType("decimal", digits, scale, is_open, takes_text=takes_text))


def _open_scale(digits: int, scale: int) -> int:
    return max(scale, min(OPEN_SCALE, DIGITS_MAX - digits))


def merged_fields(first: Mapping[str, FieldType], second: Mapping[str, FieldType]) -> dict[str, FieldType]:
    """Return the fields of both structs with their types merged. The fields of ``first`` come first."""
    return {name: merged(first.get(name, NULL), second.get(name, NULL)) for name in {**first, **second}}


def is_name(name: str) -> bool:
    """Whether ``name`` is a valid field name for Arrow's C interface: valid Unicode without NUL characters."""
    return "\0" not in name and is_unicode(name)


def _has_plain_names(kind: FieldType) -> bool:
    """Return whether DuckDB, which ignores case, can tell the fields of a struct apart."""
    return len({name.lower() for name, _ in kind.fields if name and is_name(name)}) == len(kind.fields)


def finalized(kind: FieldType, *, is_complete: bool = False, can_grow: bool = False) -> FieldType:
    """Return the final type of a column after inference. ``is_complete`` means that all values were seen.

    ``can_grow`` is for a Parquet sink, whose later files may refine the type: empty lists get the type of their items
    later, and numbers may widen.
    """
    kind = kind.with_fields(lambda each: finalized(each, is_complete=is_complete, can_grow=can_grow))
    if kind.kind == "struct" and not (_has_plain_names(kind) and any(each.kind != "null" for _, each in kind.fields)):
        return JSON
    if kind.kind in ("list", "map") and kind.item.kind == "null":
        return kind if can_grow else kind.with_fields(lambda each: STRING if each.kind == "null" else each)
    if kind.kind == "decimal" and kind.is_open:
        scale = kind.scale if is_complete else _open_scale(kind.digits, kind.scale)
        digits = max(kind.digits, OPEN_DIGITS) if can_grow else DIGITS_MAX
        kind = replace(kind, digits=min(digits, DIGITS_MAX - scale), scale=scale)
    if can_grow:
        return replace(kind, is_open=False, can_widen=kind.kind in NUMBERS)
    return replace(kind, is_open=False, is_large=kind.has_numbers_as_text)
