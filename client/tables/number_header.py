"""Writes the header ``ottla.types``, which declares decimal and float columns. See ``number_types``."""

import math
from collections.abc import Mapping, Sequence
from decimal import Decimal
from itertools import chain
from typing import Any

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from ottla.log.batch.batch_format import Header

from ..capture.number_types import TYPES
from .frames import Column


def types_headers(columns: Mapping[str, Column]) -> tuple[Header, ...]:
    """Return the header ``ottla.types`` that declares the decimals and floats in these columns, or () if not needed.

    Floats are declared only in a column with NaN or infinity, since readers are faster without the header.
    """
    declared = _of_fields(columns)
    return ((TYPES, msgspec.json.encode(declared)),) if declared else ()


def _of_fields(columns: Mapping[str, Column]) -> dict[str, Any]:
    declared = {
        name: _of_cells(cells) if isinstance(cells, list) else _of_array(cells) for name, cells in columns.items()
    }
    return {name: kind for name, kind in declared.items() if kind}


def _of_array(array: pa.Array) -> Any:
    kind = array.type
    if pa.types.is_decimal(kind):
        return f"decimal({kind.precision},{kind.scale})" if kind.scale > 0 else None
    if pa.types.is_floating(kind):
        return "float64" if pc.all(pc.is_finite(array.cast(pa.float64()))).as_py() is False else None
    if pa.types.is_dictionary(kind):
        return _of_array(array.dictionary)
    if pa.types.is_run_end_encoded(kind):
        return _of_array(array.values)
    if pa.types.is_struct(kind):
        return _of_fields({field.name: array.field(index) for index, field in enumerate(kind)})
    if pa.types.is_map(kind):
        start, stop = array.offsets[0].as_py(), array.offsets[-1].as_py()
        return (item := _of_array(array.values.field(1)[start:stop])) and ["string", item]
    return (item := _of_array(array.flatten())) and [item] if pa.types.is_nested(kind) else None


def _of_cells(cells: Sequence[Any]) -> Any:
    """Infer the number types to declare for a pandas column of dtype ``object``, or None if it needs none.

    A column that contains text gets None, because readers must not parse that text as a number.
    """
    cells = [cell.tolist() if hasattr(cell, "tolist") else cell for cell in cells if cell is not None]
    if not cells:
        return None
    if all(isinstance(cell, list | tuple) for cell in cells):
        return (item := _of_cells(list(chain.from_iterable(cells)))) and [item]
    if all(isinstance(cell, Mapping) for cell in cells):
        fields: dict[str, list[Any]] = {}
        for name, value in chain.from_iterable(cell.items() for cell in cells):
            fields.setdefault(str(name), []).append(value)
        return _of_fields(fields)
    return _of_numbers(cells)


def _of_numbers(cells: Sequence[Any]) -> str | None:
    classes = set(map(type, cells))
    if not classes <= {int, float, Decimal}:
        return None
    if Decimal in classes:
        return "decimal"
    return "float64" if any(type(cell) is float and not math.isfinite(cell) for cell in cells) else None
