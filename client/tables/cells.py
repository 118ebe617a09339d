"""Converts decoded values to Arrow columns in two steps: parsing text as a declared type, and fitting to the column.

Fitting never changes a value: it neither rounds, nor takes "007" for a number, nor assumes a time zone. Only a JSON
fraction becomes the nearest float, as in any JSON library, and "NaN" and the infinities are floats in a column of
floats. Parsing comes before fitting, and only for fields whose type a schema or the user declares.
"""

import math
import re
import struct
from base64 import b64decode
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import date, time
from decimal import Context, Decimal, Inexact, InvalidOperation
from functools import lru_cache, partial
from typing import Any
from uuid import UUID

import pyarrow as pa
import pyarrow.compute as pc

from ottla.common.non_finite import NON_FINITE

from .field_types import DIGITS_MAX, FLOAT_INTEGER_MAX, FLOATS, INTEGER_RANGES, TIMESTAMPS, FieldType, arrow_type
from .values import (
    DAY_NANOS,
    EPOCH,
    NANOS,
    DayNanos,
    DurationNanos,
    EpochDays,
    JsonFraction,
    JsonText,
    LocalNanos,
    UtcNanos,
    is_unicode,
    json_text,
)

Convert = Callable[[Any], Any]

# --- parsing ----------------------------------------------------------------------------------------------------------

_NUMBER = re.compile(r"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]{1,6})?")
_TIME = r"([0-9]{2}):([0-9]{2})(?::([0-9]{2})(?:[.,]([0-9]{1,9})0*)?)?"
_TIME_OF_DAY = re.compile(_TIME)
_TIMESTAMP = re.compile(
    rf"([0-9]{{4}}-[0-9]{{2}}-[0-9]{{2}})[Tt ]{_TIME} ?(?:([Zz]|UTC)|([+-])([0-9]{{2}}):?([0-5][0-9])?:?([0-5][0-9])?)?"
)
_DURATION = re.compile(
    r"(-?)P(?=.)(?:([0-9]+)D)?(?:T(?=.)(?:([0-9]+)H)?(?:([0-9]+)M)?(?:([0-9]+)(?:\.([0-9]{1,9})0*)?S)?)?"
)
_BOOLEANS = {"true": True, "false": False, "t": True, "f": False}
_FLOAT32 = struct.Struct("<f")  # unlike the native format, it refuses an overflow


def _matched(pattern: re.Pattern[str], text: str) -> re.Match[str]:
    if (found := pattern.fullmatch(text)) is None:
        raise ValueError(text)
    return found


def _days(text: str) -> int:
    return date.fromisoformat(text).toordinal() - EPOCH.toordinal()


def _day_nanos(hours: str, minutes: str, seconds: str | None, fraction: str | None) -> int:
    parsed = time(int(hours), int(minutes), int(seconds or 0))
    return (parsed.hour * 3600 + parsed.minute * 60 + parsed.second) * NANOS + int((fraction or "").ljust(9, "0"))


def _timestamp(text: str) -> int:
    found = _matched(_TIMESTAMP, text)
    nanos = _days(found[1]) * DAY_NANOS + _day_nanos(found[2], found[3], found[4], found[5])
    if found[7] is None:
        return UtcNanos(nanos) if found[6] else LocalNanos(nanos)
    offset = _day_nanos(found[8], found[9] or "0", found[10], None)
    return UtcNanos(nanos - offset if found[7] == "+" else nanos + offset)


def _duration(text: str) -> int:
    sign, *parts, fraction = _matched(_DURATION, text).groups("0")
    seconds = sum(int(part) * unit for part, unit in zip(parts, (86_400, 3600, 60, 1), strict=True))
    return DurationNanos((seconds * NANOS + int(fraction.ljust(9, "0"))) * (-1 if sign else 1))


def _decimal(value: Any) -> Decimal:
    return Decimal(_matched(_NUMBER, repr(value) if type(value) is float else str(value))[0])


def _float(rounded: Callable[[float], float], value: Any) -> float:
    """Parse a number for a column of floats. ``rounded`` rounds to the column's precision.

    An integer is returned as an int, so that the column can later refuse one that it would have to round.
    """
    if type(value) is str and value in NON_FINITE:
        return NON_FINITE[value]
    if (exact := _decimal(value)).as_tuple().exponent == 0:
        return int(exact)
    if math.isinf(number := rounded(float(exact))) or (exact and not number):
        raise ValueError(value)
    return number


_TEXT_PARSERS: dict[str, Convert] = {
    "binary": lambda text: b64decode(text, validate=True),
    "uuid": UUID,
    "date": lambda text: EpochDays(_days(text)),
    "time": lambda text: DayNanos(_day_nanos(*_matched(_TIME_OF_DAY, text).groups())),
    "duration": _duration,
    "decimal": _decimal,
    **dict.fromkeys(TIMESTAMPS, _timestamp),
}
_TIME_CLASSES = {"timestamp": UtcNanos, "local_timestamp": LocalNanos, "time": DayNanos, "duration": DurationNanos}


def _scalar_parsers(kind: FieldType, coerces: bool) -> dict[type, Convert]:
    parsers: dict[type, Convert] = {str: _TEXT_PARSERS[kind.kind]} if kind.kind in _TEXT_PARSERS else {}
    if kind.kind == "decimal":
        return parsers | dict.fromkeys((int, float, JsonFraction), _decimal)
    if not coerces:
        return parsers
    if kind.kind in INTEGER_RANGES:
        return {str: _decimal}
    if kind.kind == "float32":
        return dict.fromkeys((str, Decimal, JsonFraction), partial(_float, _as_float32))
    if kind.kind == "float64":
        return dict.fromkeys((str, Decimal), partial(_float, float))
    if kind.kind == "bool":
        return {str: lambda text: _BOOLEANS[text.lower()]}
    if kind.kind == "string":
        parsers = dict.fromkeys((bool, int, float, Decimal, JsonFraction, JsonText, list, dict), json_text)
        return parsers | dict.fromkeys((EpochDays, *_TIME_CLASSES.values()), lambda value: json_text(value)[1:-1])
    if kind.takes_integers:
        parsers[int] = lambda number: _TIME_CLASSES[kind.kind](number * 10 ** (9 - kind.scale))
    return parsers


@lru_cache(maxsize=4096)
def parser(kind: FieldType, *, coerces: bool) -> Convert | None:
    """Return the function that converts JSON to values of a declared type, or None if none is needed.

    If that function cannot convert a value, it returns the value unchanged. With ``coerces``, it also converts between
    text and numbers.
    """
    if kind.kind == "struct":
        fields = {name: parse for name, each in kind.fields if (parse := parser(each, coerces=coerces))}
        return by_type({dict: lambda value: with_parsed(dict(value), fields)}) if fields else None
    if kind.kind not in ("list", "map"):
        return by_type(parsers) if (parsers := _scalar_parsers(kind, coerces)) else None
    item = parser(kind.item, coerces=coerces)
    if kind.kind == "map" and kind.fields[0][1].kind != "string" and (key := parser(kind.fields[0][1], coerces=True)):
        return by_type({dict: partial(_parsed_map, key, item or (lambda each: each))})
    if item is None:
        return None
    if kind.kind == "list":
        return by_type({list: lambda items: list(map(item, items))})
    return by_type({dict: lambda items: {key: item(each) for key, each in items.items()}})


def given_parser(kind: FieldType) -> Convert | None:
    """Like ``parser``, for a type that the user has declared. Blank text becomes null in non-text columns."""
    parse = parser(kind, coerces=True)
    if parse is None or kind.kind in ("string", "binary"):
        return parse
    return lambda value: None if type(value) is str and not value.strip() else parse(value)


def _parsed_map(key: Convert, item: Convert, items: dict[Any, Any]) -> dict[Any, Any]:
    """Parse the text keys and the values of a JSON map. Raises ValueError if two keys parse to the same value."""
    found = {key(name): item(each) for name, each in items.items()}
    if len(found) < len(items):
        raise ValueError(items)
    return found


def by_type(parsers: dict[type, Convert]) -> Convert:
    """Return a function that applies ``parsers[type(value)]``. A value that cannot be parsed is left unchanged."""

    def parse(value: Any) -> Any:
        convert = parsers.get(type(value))
        try:
            return value if convert is None else convert(value)
        except ValueError, ArithmeticError, KeyError:
            return value

    return parse


def with_parsed(row: dict[Any, Any], parsers: dict[str, Convert]) -> dict[Any, Any]:
    """Apply each parser to the row's field of the same name, in place, and return the row."""
    for name, parse in parsers.items():
        if name in row:
            row[name] = parse(row[name])
    return row


# --- fitting ----------------------------------------------------------------------------------------------------------


class Unfit(Exception):
    """A value does not fit its type. For an object, a list or a map, ``cell`` has the part that fits."""

    def __init__(self, cell: Any = None) -> None:
        self.cell = cell


_AS_THEY_ARE: dict[str, type] = {"bool": bool, "string": str, "binary": bytes, "float64": float}
_AS_THEY_ARE |= dict.fromkeys(list(INTEGER_RANGES)[:-2], int)


def column_of(values: Sequence[Any], kind: FieldType, form: str) -> tuple[pa.Array, list[int]]:
    """Build an Arrow array of the type ``kind``. Also returns the indexes of the values that do not fit it."""
    wanted = arrow_type(kind, form)
    if kind.kind in _AS_THEY_ARE and set(map(type, values)) <= {_AS_THEY_ARE[kind.kind], type(None)}:
        with suppress(ValueError, OverflowError):
            array = pa.array(values, wanted)
            if not (kind.must_fit_float and has_large_number(array)):
                return array, []
    cells, unfit = _fitted(values, _fitter(kind, form))
    storage = arrow_type(kind, "storage" if form == "extension" else form)
    array = pa.array(cells, storage)
    return array if storage == wanted else array.view(wanted), unfit


def variants_of(values: Sequence[Any], kinds: Sequence[FieldType], form: str) -> tuple[list[pa.Array], list[int]]:
    """Build the Arrow arrays of one field, one for each of ``kinds``. Also returns the indexes of unfit values.

    A field has several columns if its type has changed between the files of a Parquet sink. A value is unfit if none of
    these columns can hold it.
    """
    if len(kinds) == 1:
        array, unfit = column_of(values, kinds[0], form)
        return [array], unfit
    rows, unfit = _fitted(values, partial(_fit_variants, [_fitter(kind, form) for kind in kinds]))
    return [pa.array([row and row[n] for row in rows], arrow_type(kind, form)) for n, kind in enumerate(kinds)], unfit


def _fit_variants(fitters: Sequence[Convert], value: Any) -> list[Any]:
    """Convert ``value`` to one cell for each column of its field. A column that cannot hold it gets None.

    If it fits no column completely, this raises Unfit with the parts that do fit.
    """
    cells, unfit = _fitted(fitters, lambda fit: fit(value))
    if len(unfit) == len(cells):
        raise Unfit(cells)
    if unfit and type(value) is Decimal and Decimal(repr(number := float(value))) == value:
        # One column has the decimal, and queries of an earlier column of floats continue to count it.
        as_floats, _ = _fitted(fitters, lambda fit: fit(number))
        return [as_floats[index] if index in unfit else cell for index, cell in enumerate(cells)]
    return [None if index in unfit else cell for index, cell in enumerate(cells)]


def all_fit(values: Sequence[Any], kind: FieldType) -> bool:
    """Return whether a column of type ``kind`` can store all of ``values``."""
    return not _fitted(values, _fitter(kind, "text"))[1]


def has_large_number(array: pa.Array) -> bool:
    """Return whether any number in the array has an absolute value of FLOAT_INTEGER_MAX or more."""
    return any(abs(bound or 0) >= FLOAT_INTEGER_MAX for bound in pc.min_max(array).as_py().values())


def _fitted(values: Sequence[Any], fit: Convert) -> tuple[list[Any], list[int]]:
    cells: list[Any] = []
    unfit: list[int] = []
    for value in values:
        try:
            cells.append(None if value is None else fit(value))
        except Unfit as error:
            unfit.append(len(cells))
            cells.append(error.cell)
    return cells, unfit


@lru_cache(maxsize=4096)
def _fitter(kind: FieldType, form: str) -> Convert:
    """Return a function that converts a non-null value to a cell of the type ``kind``, or raises Unfit."""
    if kind.kind == "json":
        return json_text
    fitters = _fitters(kind, form)

    def fit(value: Any) -> Any:
        try:
            return fitters[type(value)](value)
        except KeyError, ValueError, ArithmeticError:
            raise Unfit from None

    return fit


def _fitters(kind: FieldType, form: str) -> dict[type, Convert]:
    """Map each Python type that a column of type ``kind`` accepts to the function that converts its values."""
    if kind.kind in INTEGER_RANGES:
        return _integer_fitters(kind)
    if kind.kind in FLOATS:
        exact = _as_float32 if kind.kind == "float32" else float
        return {
            int: lambda number: _if(abs(number) <= FLOAT_INTEGER_MAX, _equal(exact(number), number)),
            str: NON_FINITE.__getitem__,
            JsonFraction: lambda text: _finite(_equal(exact(float(text)), float(text))),
        } | {float: lambda number: number if math.isnan(number) else _equal(exact(number), number)}
    if kind.kind in _TIME_CLASSES:
        return {_TIME_CLASSES[kind.kind]: _time_fitter(kind)}
    match kind.kind:
        case "bool":
            return {bool: bool}
        case "string":
            return {str: lambda text: _if(is_unicode(text), text), bytes: bytes.decode, UUID: str}
        case "binary":
            return {bytes: bytes}
        case "uuid":
            return {UUID: str if form == "text" else lambda value: value.bytes}
        case "date":
            return {EpochDays: lambda days: _if(-1 << 31 <= days < 1 << 31, int(days))}
        case "decimal":
            return _decimal_fitters(kind)
        case "struct":
            return {dict: _struct_fitter(kind, form)}
        case "list":
            item = _fitter(kind.item, form)
            return {list: lambda items: _whole(*_fitted(items, item))}
        case "map":
            return {dict: _map_fitter(kind, form)}
    return {}


def _if(fits: bool, cell: Any) -> Any:
    if not fits:
        raise Unfit
    return cell


def _equal(cell: Any, value: Any) -> Any:
    return _if(cell == value, cell)


def _finite(number: float) -> Any:
    return _if(math.isfinite(number), number)


def _whole(cell: Any, unfit: object) -> Any:
    if unfit:
        raise Unfit(cell)
    return cell


def _as_float32(number: float) -> float:
    return float(_FLOAT32.unpack(_FLOAT32.pack(float(number)))[0])


def _decimal_fitter(precision: int, scale: int) -> Convert:
    context, unit = Context(prec=precision, traps=[Inexact, InvalidOperation]), Decimal(1).scaleb(-scale)
    return lambda number: Decimal(number).quantize(unit, context=context)


def _decimal_fitters(kind: FieldType) -> dict[type, Convert]:
    fit = _decimal_fitter(max(kind.digits + kind.scale, 1), kind.scale)
    fitters: dict[type, Convert] = {int: fit, Decimal: fit}
    return fitters | {str: lambda text: fit(_decimal(text))} if kind.takes_text else fitters


def _integer_fitters(kind: FieldType) -> dict[type, Convert]:
    bounds, whole = INTEGER_RANGES[kind.kind], _decimal_fitter(DIGITS_MAX, 0)
    if kind.must_fit_float:
        bounds = range(-FLOAT_INTEGER_MAX, FLOAT_INTEGER_MAX + 1)

    def fit(number: int) -> Any:
        return _if(number in bounds, number)

    return {int: fit} | dict.fromkeys((float, Decimal, JsonFraction), lambda number: fit(int(whole(number))))


def _time_fitter(kind: FieldType) -> Convert:
    unit = 10 ** (9 - kind.scale)
    bounds = range(DAY_NANOS // unit) if kind.kind == "time" else INTEGER_RANGES["int64"]

    def fit(nanos: int) -> Any:
        units, left = divmod(nanos, unit)
        return _if(not left and units in bounds, units)

    return fit


def _struct_fitter(kind: FieldType, form: str) -> Convert:
    if all(inner.field is None for _, inner in kind.fields):
        return _fields_fitter({name: _fitter(inner, form) for name, inner in kind.fields if inner.kind != "null"})
    variants: dict[str, dict[str, Convert]] = {}
    for name, inner in kind.fields:
        variants.setdefault(name if inner.field is None else inner.field, {})[name] = _fitter(inner, form)
    fit_fields = _fields_fitter({field: partial(_fit_variants, [*own.values()]) for field, own in variants.items()})

    def fit(value: dict[str, Any]) -> Any:
        [fields], unfit = _fitted([value], fit_fields)
        return _whole(
            {name: cell for field in fields for name, cell in zip(variants[field], fields[field], strict=True)}, unfit
        )

    return fit


def _fields_fitter(fields: dict[str, Convert]) -> Convert:
    def fit(value: dict[str, Any]) -> Any:
        cell, is_unfit = {}, False
        for name, each in value.items():
            if each is None:
                continue
            try:
                cell[name] = fields[name](each)
            except KeyError:
                is_unfit = True
            except Unfit as error:
                cell[name], is_unfit = error.cell, True
        return _whole(cell, is_unfit)

    return fit


def _map_fitter(kind: FieldType, form: str) -> Convert:
    key, item = (_fitter(each, form) for _, each in kind.fields)

    def fit(value: dict[Any, Any]) -> Any:
        items, unfit = _fitted(list(value.values()), item)
        return _whole(list(zip(map(key, value), items, strict=True)), unfit)

    return fit
