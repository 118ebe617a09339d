"""Applies a connector's chain of transforms to batches of records.

A user's transform is a function that returns the record, another record, several, or None to drop it. A built-in one
is a ``BatchTransform``, which gets a whole batch as lists. It has no side effects, so if it raises an error, it is
repeated with halves of the batch until the bad records are found. A user's function sees each record once, in order.

Values stay decoded between built-in transforms. At the end they are encoded, and the headers that describe a table's
row are corrected (see ``row_headers``).

Invariant: the result for a record does not depend on how the records are divided into batches.
"""

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field
from decimal import Decimal
from itertools import groupby
from operator import eq
from typing import Any, NamedTuple

from ..model import Bad, DestinationError, Record
from .encoding import all_encoded
from .record_lists import UNREAD, RecordLists, map_runs, record_fields, taken
from .row_headers import ChangedRows, HeaderCorrector, row_headers

Transform = Callable[[Record], Iterable[Record]]
Step = Callable[[RecordLists], RecordLists]
Errors = dict[int, Exception]
_SERIALIZED = frozenset((bytes, str, type(None)))
_IMMUTABLE = _SERIALIZED | {int, float, bool, Decimal}


class AwaitableTransform(DestinationError):
    """A transform is asynchronous, which is not supported. No record is at fault, so none becomes a dead letter."""


def UNCHANGED(record: Record) -> Iterable[Record]:
    """The identity transform, for connectors without transforms."""
    return (record,)


class Untransformable(Exception):
    """A built-in transform cannot be applied to some record of its batch."""


@dataclass(frozen=True, slots=True)
class BatchTransform:
    """A built-in transform. ``apply`` returns at most one record for each that it gets."""

    apply: Step
    renames: Mapping[str, str] = field(default_factory=dict)
    makes_floats: bool = False  # JSON is decoded with exact decimals, so most make none

    def __call__(self, record: Record) -> Record | None:
        return next(iter(Chain([self])(record)), None)


class Transformed(NamedTuple):
    """The result of a chain for a batch."""

    records: RecordLists
    keys: Sequence[bytes | None]  # of ``records``, encoded
    values: Sequence[bytes | None]
    errors: Errors
    """By the index of an input, why it has failed. Records that are derived from it must be ignored."""
    unencodable: Errors
    """By the index in ``records``, why a key or value cannot be encoded."""


class Chain:
    """Applies ``functions`` in order, and then corrects the headers that describe a row.

    A function that renames fields of the value can declare this in its attribute ``renames``, as ``{old: new}``.
    """

    def __init__(self, functions: Sequence[Callable[[Any], Any]]) -> None:
        renames: dict[str, str] = {}
        for step in (dict(getattr(function, "renames", {})) for function in functions):
            renames = step | {old: step.get(new, new) for old, new in renames.items()}
        self._corrector = HeaderCorrector(renames)
        self._stages: list[tuple[bool, list[Any]]] = [
            (is_built_in, list(stage))
            for is_built_in, stage in groupby(functions, lambda function: isinstance(function, BatchTransform))
        ]
        self.is_built_in = all(is_built_in for is_built_in, _ in self._stages)
        self._makes_floats = any(getattr(function, "makes_floats", True) for function in functions)

    @classmethod
    def of(cls, transform: Transform) -> "Chain | None":
        """Return a transform as a chain, or None for UNCHANGED."""
        if isinstance(transform, Chain):
            return transform
        return None if transform is UNCHANGED else cls([transform])

    def __call__(self, record: Record) -> list[Record]:
        """Transform one record. Raises what a transform raises."""
        result = self.apply(RecordLists.of([record]))
        for error in result.errors.values():
            raise as_bad(record, error) if isinstance(error, Untransformable) else error
        return result.records.records()

    def apply(self, given: RecordLists, fatal: tuple[type[Exception], ...] = (AwaitableTransform,)) -> Transformed:
        """Transform a batch. If a user's function raises a ``fatal`` error, no record is at fault, and it is raised."""
        errors: Errors = {}
        described = _row_headers(given, errors)
        before = _encoded(given) if any(described) else None  # at once, since a function may change a dict in place
        if before is not None:
            errors |= {index: error for index, error in before.unencodable.items() if described[index]}
        records = given._replace(inputs=range(given.size), decoded=[UNREAD] * given.size)
        for is_built_in, stage in self._stages:
            if is_built_in:
                for transform in stage:
                    records = _bisecting(transform.apply, records, errors)
            else:
                records = _one_by_one(stage, records, errors, fatal)
        is_decoded = self.is_built_in and _SERIALIZED.issuperset(map(type, given.values))
        result = _encoded(records, before, is_finite=is_decoded and not self._makes_floats)._replace(errors=errors)
        return result if before is None else self._corrected(before, described, result, is_decoded)

    def _corrected(
        self, before: Transformed, described: Sequence[Any], result: Transformed, is_decoded: bool
    ) -> Transformed:
        records, inputs, errors = result.records, result.records.inputs, result.errors
        for index, error in result.unencodable.items():
            if described[inputs[index]]:
                errors.setdefault(inputs[index], error)
        rows = ChangedRows(
            taken(before.records.topics, inputs),
            [() if index in errors else described[index] for index in inputs] if errors else taken(described, inputs),
            [True] * records.size
            if result.keys is before.keys
            else list(map(eq, taken(before.keys, inputs), result.keys)),
            taken(before.values, inputs),
            result.values,
            records.values,
            records.decoded if is_decoded else None,
        )
        headers, invalid = self._corrector.correct(rows, records.headers)
        for index, error in invalid.items():
            errors.setdefault(inputs[index], error)
        return result._replace(records=records._replace(headers=headers))


def chain(functions: Sequence[Callable[[Any], Any]]) -> Transform:
    """Return the Chain of these functions, or UNCHANGED if there are none."""
    return Chain(functions) if functions else UNCHANGED


def as_bad(record: Record, error: Exception) -> Bad:
    """Wrap an error as a Bad for ``record``, the input of the transform, serialization or send that failed."""
    if isinstance(error, Bad):
        error.record = record
        return error
    bad = Bad(record, str(error) if isinstance(error, Untransformable) else f"{type(error).__name__}: {error}")
    bad.__cause__ = error
    return bad


def _row_headers(records: RecordLists, errors: Errors) -> Sequence[Any]:
    def described(part: RecordLists) -> RecordLists:
        return part._replace(headers=map_runs(row_headers, part.headers))

    valid = _bisecting(described, records._replace(inputs=range(records.size)), errors)
    if not errors:
        return valid.headers
    rest = iter(valid.headers)
    return [() if index in errors else next(rest) for index in range(records.size)]


def _encoded(records: RecordLists, before: Transformed | None = None, *, is_finite: bool = False) -> Transformed:
    errors: Errors = {}
    if before is not None and records.keys is before.records.keys and not before.unencodable:
        keys = before.keys
    else:
        keys = all_encoded(records.keys, errors)
    return Transformed(records, keys, all_encoded(records.values, errors, is_finite=is_finite), {}, errors)


def _bisecting(step: Step, records: RecordLists, errors: Errors) -> RecordLists:
    """Apply a step. The records at which it fails are left out, and noted in ``errors``."""
    try:
        return step(records) if records.size else records
    except Exception as error:
        if records.size == 1:
            errors.setdefault(records.inputs[0], error)
            return RecordLists()
    middle = records.size // 2
    halves = records.part(0, middle), records.part(middle, records.size)
    return RecordLists.joined([_bisecting(step, half, errors) for half in halves])


def _one_by_one(
    functions: Sequence[Callable[[Any], Any]], records: RecordLists, errors: Errors, fatal: tuple[type[Exception], ...]
) -> RecordLists:
    """Pass each record through a user's functions."""
    first, *others = functions
    rows, inputs = list[tuple[Any, ...]](), list[int]()
    for index, record in zip(records.inputs, records.records(), strict=True):
        if index in errors:
            continue
        try:
            result = first(record)
            results = (result,) if result is record else _listed(result)
            for function in others:
                results = [derived for each in results for derived in _listed(function(each))]
            for each in results:
                row = record_fields(each)
                if type(row[1]) not in _IMMUTABLE or type(row[2]) not in _IMMUTABLE:
                    row = row[0], _detached(row[1]), _detached(row[2]), *row[3:]
                rows.append(row)
                inputs.append(index)
        except fatal:
            raise
        except Exception as error:  # a transform may raise anything
            errors[index] = error
    return RecordLists(*zip(*rows, strict=True))._replace(inputs=inputs, decoded=[UNREAD] * len(rows))


def _detached(value: Any) -> Any:
    """Copy a function's result, because the function may use the same object again for the next record."""
    if type(value) is dict:
        if _IMMUTABLE.issuperset(map(type, value.values())):
            return value.copy()
        return {name: item if type(item) in _IMMUTABLE else _detached(item) for name, item in value.items()}
    if type(value) is list:
        return list(map(_detached, value))
    try:
        return value if type(value) in _IMMUTABLE else copy(value)
    except TypeError:  # such as a memoryview
        return value


def _listed(result: Any) -> Iterable[Record]:
    if result is None:
        return ()
    if isinstance(result, Record):
        return (result,)
    results = list(result) if isinstance(result, Iterable) and not inspect.isawaitable(result) else [result]
    if not all(isinstance(each, Record) for each in results):
        for coroutine in filter(inspect.iscoroutine, results):
            coroutine.close()
        if any(map(inspect.isawaitable, results)):
            raise AwaitableTransform(
                "a transform has returned an awaitable, but transforms cannot wait. "
                "Use a plain function, or wait in the connector or in a Streams application"
            )
        raise TypeError("a transform must return a Record, several, or None")
    return results
