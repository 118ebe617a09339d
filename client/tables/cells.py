"""Fits decoded values into Arrow columns.

Fitting never changes a value: it neither rounds, nor takes "007" for a number, nor assumes a time zone. Only a JSON
fraction becomes the nearest float, as in any JSON library, and "NaN" and the infinities are floats in a column of
floats. ``parsing`` comes before fitting, and only for fields whose type a schema or the user declares.
"""

import math
from collections.abc import Sequence
from contextlib import suppress
from decimal import Context, Decimal, Inexact, InvalidOperation
from functools import lru_cache, partial
from typing import Any
from uuid import UUID

import pyarrow as pa
import pyarrow.compute as pc

from ottla.common.non_finite import NON_FINITE

from .arrow_types import arrow_type
from .field_types import DIGITS_MAX, FLOAT_INTEGER_MAX, FLOATS, INTEGER_RANGES, FieldType
from .parsing import TIME_CLASSES, Convert, as_decimal
from .values import (
    DAY_NANOS,
    EpochDays,
    JsonFraction,
    as_float32,
    is_unicode,
    json_text,
)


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
        exact = as_float32 if kind.kind == "float32" else float
        return {
            int: lambda number: _if(abs(number) <= FLOAT_INTEGER_MAX, _equal(exact(number), number)),
            str: NON_FINITE.__getitem__,
            JsonFraction: lambda text: _finite(_equal(exact(float(text)), float(text))),
        } | {float: lambda number: number if math.isnan(number) else _equal(exact(number), number)}
    if kind.kind in TIME_CLASSES:
        return {TIME_CLASSES[kind.kind]: _time_fitter(kind)}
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


def _decimal_fitter(precision: int, scale: int) -> Convert:
    context, unit = Context(prec=precision, traps=[Inexact, InvalidOperation]), Decimal(1).scaleb(-scale)
    return lambda number: Decimal(number).quantize(unit, context=context)


def _decimal_fitters(kind: FieldType) -> dict[type, Convert]:
    fit = _decimal_fitter(max(kind.digits + kind.scale, 1), kind.scale)
    fitters: dict[type, Convert] = {int: fit, Decimal: fit}
    return fitters | {str: lambda text: fit(as_decimal(text))} if kind.takes_text else fitters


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
