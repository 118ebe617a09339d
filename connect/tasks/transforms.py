"""Applies a connector's chain of transforms to batches of records.

A user's transform is a function that returns the record, another record, several, or None to drop it. A built-in one
is a ``BatchTransform``, which gets a whole batch as lists. It has no side effects, so if it raises an error, it is
repeated with halves of the batch until the bad records are found. A user's function sees each record once, in order.

Values stay decoded between built-in transforms. At the end they are encoded, and the headers that describe a table's
row are corrected (see ``row_headers``).

An error's message may quote a field. So it is left out if a later transform may mask or drop fields.

Invariant: the result for a record does not depend on how the records are divided into batches.
"""

import inspect
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field
from decimal import Decimal
from itertools import groupby, islice
from operator import eq
from typing import Any, NamedTuple

from ottla.client import ConfigError

from ..model import Bad, DestinationError, Record
from .encoding import all_encoded
from .record_lists import UNREAD, RecordLists, map_runs, record_fields, taken
from .row_headers import ChangedRows, HeaderCorrector, row_headers

Transform = Callable[[Record], Iterable[Record]]
Step = Callable[[RecordLists], RecordLists]
Errors = dict[int, Exception]
_SERIALIZED = frozenset((bytes, str, type(None)))
_IMMUTABLE = _SERIALIZED | {int, float, bool, Decimal}
LEFT_OUT = "The message is left out, since it may quote a masked field"


class AwaitableTransform(DestinationError):
    """A transform is asynchronous, which is not supported. No record is at fault, so none becomes a dead letter."""


def UNCHANGED(record: Record) -> Iterable[Record]:
    """The identity transform, for connectors without transforms."""
    return (record,)


class Untransformable(Exception):
    """A built-in transform cannot be applied to some record of its batch."""


class MisspelledField(ConfigError):
    """A transform names a field wrongly. The connector stops, since each further record could reveal that field."""


class Failure(Exception):
    """An input has failed at the transform with the index ``step``, which has got ``inputs`` for it.

    Without ``is_of_step``, the cause is not that transform, but the headers or the encoding before it.
    """

    def __init__(self, error: Exception, step: int, inputs: Sequence[Record], *, is_of_step: bool = True) -> None:
        super().__init__(error)
        self.error, self.step, self.inputs, self.is_of_step = error, step, inputs, is_of_step


@dataclass(frozen=True, slots=True)
class BatchTransform:
    """A built-in transform. ``apply`` returns at most one record for each that it gets."""

    apply: Step
    renames: Mapping[str, str] = field(default_factory=dict)
    makes_floats: bool = False  # JSON is decoded with exact decimals, so most make none
    name: str = ""
    hides: bool = False  # whether it masks or drops fields or headers
    is_in_place: bool = False  # whether it moves and copies no field, so that a later mask may be applied before it
    hides_in_key: bool = False
    masked_fields: Sequence[str] = ()  # those of the value that it masks or drops, and which must exist
    adds_fields: bool = False  # whether its results may have fields that its inputs lack

    def __call__(self, record: Record) -> Record | None:
        return next(iter(Chain([self])(record)), None)


def is_mask(step: Callable[[Any], Any]) -> bool:
    """Whether a transform is known to mask or drop fields. A function declares this in its attribute ``hides``."""
    return bool(getattr(step, "hides", False))


def may_hide(step: Callable[[Any], Any]) -> bool:
    """Whether a transform may mask or drop fields. Any function of a user may."""
    return is_mask(step) or not isinstance(step, BatchTransform)


def masked_input_fields(steps: Sequence[Callable[[Any], Any]]) -> dict[str, str]:
    """Return the masked fields that can only come from the input of a chain, each with the alias of its transform."""
    found: dict[str, str] = {}
    for step in steps:
        if not isinstance(step, BatchTransform):
            break
        found |= dict.fromkeys(step.masked_fields, step.name)
        if step.adds_fields:
            break
    return found


def name_of_step(step: Callable[[Any], Any]) -> str:
    """Return the alias of a built-in transform, or the name of a function."""
    return step.name if isinstance(step, BatchTransform) else getattr(step, "__name__", type(step).__name__)


class Transformed(NamedTuple):
    """The result of a chain for a batch."""

    records: RecordLists
    keys: Sequence[bytes | None]  # of ``records``, encoded
    values: Sequence[bytes | None]
    errors: Errors
    """By the index of an input, its Failure. Records that are derived from it must be ignored."""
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
        self.steps: Sequence[Any] = functions
        self.renames, self.may_hide = renames, any(map(may_hide, functions))
        self._corrector = HeaderCorrector(renames)
        self._stages = [
            (is_built_in, list(stage))
            for is_built_in, stage in groupby(
                range(len(functions)), lambda at: isinstance(functions[at], BatchTransform)
            )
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
        for error in map(_cause, result.errors.values()):
            raise as_bad(record, error) if isinstance(error, Untransformable) else error
        return result.records.records()

    def hides_despite(self, failure: Failure) -> bool:
        """Whether a failed input may have fields to mask or drop. Of the failed transform, only ``is_mask`` counts."""
        return any(
            may_hide(step) and (at != failure.step or not failure.is_of_step or is_mask(step))
            for at, step in enumerate(self.steps)
        )

    def _discreet(self, error: Exception, step: int, kind: type[Exception] = Untransformable) -> Exception:
        """Return a transform's error, or one of this kind without its message if that may quote a masked field."""
        may_quote_own = is_mask(self.steps[step]) and not isinstance(error, Untransformable)
        if isinstance(error, AwaitableTransform) or not (may_quote_own or any(map(may_hide, self.steps[step + 1 :]))):
            return error
        cause = "" if isinstance(error, Untransformable) else f" with {type(error).__name__}"
        return kind(f"the transform {name_of_step(self.steps[step])} has failed{cause}. {LEFT_OUT}")

    def _note(self, errors: Errors, known: int, step: int, records: RecordLists, *, is_of_step: bool) -> None:
        """Turn the errors after the first ``known`` into Failures. ``records`` are the inputs of ``step``."""
        for index, error in list(islice(errors.items(), known, None)):
            shown = self._discreet(error, step) if is_of_step else error
            errors[index] = Failure(shown, step, _parts(records, index), is_of_step=is_of_step)

    def apply(self, given: RecordLists, fatal: tuple[type[Exception], ...] = (AwaitableTransform,)) -> Transformed:
        """Transform a batch. If a user's function raises a ``fatal`` error, no record is at fault, and it is raised."""
        errors: Errors = {}
        described = _row_headers(given, errors)
        before = _encoded(given) if any(described) else None  # at once, since a function may change a dict in place
        if before is not None:
            errors |= {index: error for index, error in before.unencodable.items() if described[index]}
        records = given._replace(inputs=range(given.size), decoded=[UNREAD] * given.size)
        self._note(errors, 0, 0, records, is_of_step=False)
        for is_built_in, stage in self._stages:
            if not is_built_in:
                records = self._one_by_one(stage, records, errors, fatal)
                continue
            for step in stage:
                known, inputs = len(errors), records
                records = _bisecting(self.steps[step].apply, inputs, errors)
                self._note(errors, known, step, inputs, is_of_step=True)
        is_decoded = self.is_built_in and _SERIALIZED.issuperset(map(type, given.values))
        result = _encoded(records, before, is_finite=is_decoded and not self._makes_floats)._replace(errors=errors)
        if before is not None:
            known, result = len(errors), self._corrected(before, described, result, is_decoded)
            self._note(errors, known, len(self.steps), records, is_of_step=False)
        return result

    def _one_by_one(
        self, stage: Sequence[int], records: RecordLists, errors: Errors, fatal: tuple[type[Exception], ...]
    ) -> RecordLists:
        """Pass each record through the user's functions with these indexes."""
        first, *others = stage
        steps, rows, inputs = self.steps, list[tuple[Any, ...]](), list[int]()
        for index, record in zip(records.inputs, records.records(), strict=True):
            if index in errors:
                continue
            step, given = first, None
            try:
                result = steps[first](record)
                results = (result,) if result is record else _listed(result)
                for step in others:
                    given = list(map(record_fields, results))  # a function may assign to its record, and then fail
                    results = [derived for each in results for derived in _listed(steps[step](each))]
                for each in results:
                    rows.append(_detached_row(record_fields(each)))
                    inputs.append(index)
            except fatal as error:
                shown = self._discreet(error, step, OSError if isinstance(error, OSError) else DestinationError)
                if shown is error:
                    raise
                raise shown from None
            except Exception as error:  # a transform may raise anything
                parts = _parts(records, index)
                if given is not None and len(parts) == 1:
                    parts, resumed = [Record(*_detached_row(row)) for row in given], step
                else:  # the other parts of a split input have not come as far
                    resumed = first
                errors[index] = Failure(self._discreet(error, step), resumed, parts, is_of_step=resumed == step)
        return RecordLists(*zip(*rows, strict=True))._replace(inputs=inputs, decoded=[UNREAD] * len(rows))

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
    error = _cause(error)
    if isinstance(error, Bad):
        error.record = record
        return error
    bad = Bad(record, str(error) if isinstance(error, Untransformable) else f"{type(error).__name__}: {error}")
    bad.__cause__ = error
    return bad


def _parts(records: RecordLists, index: int) -> list[Record]:
    """Return the records that are derived from the input ``index``."""
    return records.part(bisect_left(records.inputs, index), bisect_right(records.inputs, index)).records()


def _cause(error: Exception) -> Exception:
    return error.error if isinstance(error, Failure) else error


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
    except MisspelledField:
        raise
    except Exception as error:
        if records.size == 1:
            errors.setdefault(records.inputs[0], error)
            return RecordLists()
    middle = records.size // 2
    halves = records.part(0, middle), records.part(middle, records.size)
    return RecordLists.joined([_bisecting(step, half, errors) for half in halves])


def _detached_row(row: tuple[Any, ...]) -> tuple[Any, ...]:
    if type(row[1]) in _IMMUTABLE and type(row[2]) in _IMMUTABLE:
        return row
    return row[0], _detached(row[1]), _detached(row[2]), *row[3:]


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
