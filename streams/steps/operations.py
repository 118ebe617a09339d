"""Combines rows with the results of a function for them: the difference between map, filter and the others."""

from collections.abc import Callable, Iterable, Sequence
from itertools import chain, repeat
from typing import Any, NamedTuple

from ..rows import Record, Rows, Timer
from ..values import IMMUTABLE, copied

UserFunction = Callable[[Any], Any]


class StepOperation(NamedTuple):
    """One kind of step. ``combine`` makes the next rows from a function's results and the rows that it got.

    ``finish`` is applied to each result at once, so that errors in it belong to its record. With ``whole``, the
    function gets records instead of values.
    """

    name: str
    combine: Callable[[Sequence[Any], Rows], Rows]
    finish: UserFunction | None = None
    whole: bool = False


def _mapped(results: Sequence[Any], rows: Rows) -> Rows:
    return rows._replace(values=results)


def _rekeyed(results: Sequence[Any], rows: Rows) -> Rows:
    return rows._replace(keys=results)


def _timed(results: Sequence[Any], rows: Rows) -> Rows:
    return rows._replace(times=results)


def _filtered(results: Sequence[Any], rows: Rows) -> Rows:
    return rows.only(results)


def _seen(results: Sequence[Any], rows: Rows) -> Rows:
    return rows


def _flattened(results: Sequence[list[Any]], rows: Rows) -> Rows:
    counts = list(map(len, results))
    keys, _, *others = rows[:5]

    def repeated(column: Sequence[Any]) -> list[Any]:
        return list(chain.from_iterable(map(repeat, column, counts)))

    return Rows._make((repeated(keys), list(chain.from_iterable(results)), *map(repeated, others), rows.batch))


def _processed(results: Sequence[list[Any]], rows: Rows) -> Rows:
    flat = _flattened(results, rows)
    if not any(isinstance(value, Record) for value in flat.values):
        return flat
    rows_so_far = zip(flat.keys, flat.values, flat.times, flat.headers, strict=True)
    made = [row[1][:4] if isinstance(row[1], Record) else row for row in rows_so_far]
    keys, values, times, headers = zip(*made, strict=True)
    return Rows(keys, values, times, headers, flat.indices, flat.batch)


def _listed(results: Iterable[Any] | None) -> list[Any]:
    """Return all results of one call. A single value by mistake would be taken apart, so that is an error.

    The results are copies: they may share parts, and a generator may change what it has yielded.
    """
    if results is None:
        return []
    if type(results) is list and IMMUTABLE.issuperset(map(type, results)):
        return results.copy()
    if isinstance(results, str | bytes | dict | Record | Timer) or not isinstance(results, Iterable):
        raise TypeError(f"the function returned {type(results).__name__}; it must yield or return a list of results")
    return list(map(copied, results))


MAP = StepOperation("map", _mapped)
TIME = StepOperation("time", _timed)
FILTER = StepOperation("filter", _filtered, finish=bool)
KEY_BY = StepOperation("key_by", _rekeyed)
FOR_EACH = StepOperation("for_each", _seen)
FLAT_MAP = StepOperation("flat_map", _flattened, finish=_listed)
PROCESS = StepOperation("process", _processed, finish=_listed, whole=True)
