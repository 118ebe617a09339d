"""Steps such as ``map`` and ``filter``, which call a synchronous user function for each record of a batch."""

import logging
import time
from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from itertools import chain, islice, repeat
from typing import Any, NamedTuple

from ..awaitables import has_awaitable, is_awaitable, refuse_awaitables
from ..errors import OnError, StoreUnreadable
from ..rows import Record, Rows, Timer
from ..values import IMMUTABLE, copied
from .failures import RecordFailed, Undoing
from .savepoints import DeferredOutputs
from .step import Step, TaskContext

log = logging.getLogger("ottla.streams")


# --- operations -------------------------------------------------------------------------------------------------------

UserFunction = Callable[[Any], Any]


class StepOperation(NamedTuple):
    """One kind of step, such as ``map``. ``combine`` builds output rows from the user function's results and inputs.

    ``finish`` is applied to each result at once, so that its errors are attributed to the right record. With ``whole``,
    the user function gets records instead of values.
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
    built = [row[1][:4] if isinstance(row[1], Record) else row for row in rows_so_far]
    keys, values, times, headers = zip(*built, strict=True)
    return Rows(keys, values, times, headers, flat.indices, flat.batch)


def _listed(results: Iterable[Any] | None) -> list[Any]:
    """Return the results of one call as a list. A lone str, bytes, dict, Record or Timer raises TypeError.

    Iterating over one of these would silently split it. Each result is copied, because the function's results may share
    parts, and a generator may change an object after yielding it.
    """
    if results is None:
        return []
    if type(results) is list and IMMUTABLE.issuperset(map(type, results)):
        return results.copy()
    if is_awaitable(results):
        refuse_awaitables(results)
    if isinstance(results, str | bytes | dict | Record | Timer) or not isinstance(results, Iterable):
        raise TypeError(f"the function returned {type(results).__name__}; it must yield or return a list of results")
    listed = list(map(copied, results))
    if has_awaitable(listed):
        refuse_awaitables(*listed)
    return listed


MAP = StepOperation("map", _mapped)
TIME = StepOperation("time", _timed)
FILTER = StepOperation("filter", _filtered, finish=bool)
KEY_BY = StepOperation("key_by", _rekeyed)
FOR_EACH = StepOperation("for_each", _seen)
FLAT_MAP = StepOperation("flat_map", _flattened, finish=_listed)
PROCESS = StepOperation("process", _processed, finish=_listed, whole=True)


# --- the step ---------------------------------------------------------------------------------------------------------

SLOW_S = 1.0
"""A function that takes longer than this per record is reported once."""


class PlainStep(Step):
    """Calls a function for each row, in order. In a subclass with stores, each call runs in its own savepoint."""

    is_stateless = False
    at_positions: Callable[[Iterable[Any], Rows, int], Iterable[Any]] | None = None
    """Wraps the arguments of the rows from an index on, to move a shared table to each row. See ``interleaving``."""

    def __init__(
        self,
        name: str,
        context: TaskContext,
        operation: StepOperation,
        function: UserFunction,
        on_error: OnError | None = None,
    ) -> None:
        super().__init__(name, context)
        if type(self) is PlainStep:
            self.is_stateless = self.is_undoable = True
        self._operation = operation
        self._on_error = context.on_error if on_error is None else on_error
        finish = operation.finish
        self._function = function if finish is None else lambda given: finish(function(given))

    def feed(self, rows: Rows) -> None:
        self._counts.records += len(rows.values)
        results, rows = self._results(rows.records() if self._operation.whole else rows.values, rows)
        self.pass_on(self._operation.combine(results, rows))

    def _results(self, column: Sequence[Any], rows: Rows) -> tuple[list[Any], Rows]:
        """Call the function for each item of ``column``. Returns its results, and the rows for which it succeeded.

        If the function raises an error, ``list.extend`` keeps the earlier results. So their number shows which record
        failed, and the function is never called twice for one record.
        """
        results: list[Any] = []
        failed: list[int] = []
        began_s = time.perf_counter()
        while (index := len(results) + len(failed)) < len(column):
            arguments: Iterable[Any] = islice(column, index, None)
            if self.at_positions is not None:
                arguments = self.at_positions(arguments, rows, index)
            try:
                if self.is_stateless:
                    results.extend(map(self._function, arguments))
                else:
                    times = islice(rows.times, index, None)
                    results.extend(map(self._context.journal.call, repeat(self._function), arguments, times))
                if len(results) + len(failed) < len(column):
                    raise RuntimeError("the function raised StopIteration")
            except StoreUnreadable:  # no fault of the record
                raise
            except Exception as error:
                index = len(results) + len(failed)
                self._counts.errors += 1
                self._context.failures.handle(self.name, rows.origin(index), error, self._on_error, row=rows.row(index))
                if self._context.failures.stopped is not None:
                    rows = rows.first(index)
                    break
                failed.append(index)
        seconds = time.perf_counter() - began_s
        self._counts.seconds += seconds
        if column and seconds > SLOW_S * len(column) and not self._counts.is_slow:
            self._counts.is_slow = True
            log.warning(
                "%s took %.1f s for a record, and nothing else ran meanwhile. Use async def for it, or threads=8.",
                self.name,
                seconds / len(column),
            )
        return results, rows.without(failed) if failed else rows

    # --- records that fail in a later step ---------------------------------------------------------------------------

    @property
    def survives_errors(self) -> bool:
        return self._on_error != "stop"

    @cached_property
    def _later_steps(self) -> list[Step]:
        """The downstream steps whose failure must undo this step's changes to its stores.

        The list is empty if every such failure stops the worker, since the whole transaction is then aborted.
        """
        later: list[Step] = []
        waiting = list(self.outputs)
        while waiting:
            if (step := waiting.pop()).is_undoable and step not in later:
                later.append(step)
                waiting += step.outputs
        return later if any(step.survives_errors for step in later) else []

    def _atomically(self, handle: Callable[[Rows], None], rows: Rows) -> None:
        """Call ``handle``, which changes stores and forwards results. Undo that for each row that fails downstream."""
        context = self._context
        if context.journal.deferred is not None or not self._later_steps:
            handle(rows)
            return
        outputs, held = context.outputs, DeferredOutputs()
        context.outputs = held
        try:
            if not self._try_all(handle, rows, held):
                for index in range(len(rows.values)):
                    self._in_savepoint(handle, rows.part(index, index + 1), held, Undoing.AFTER_ON_ERROR)
                    if context.failures.stopped is not None:
                        break
        finally:
            context.outputs = outputs
        held.flush(outputs)

    def _try_all(self, handle: Callable[[Rows], None], rows: Rows, held: DeferredOutputs) -> bool:
        """The fast path: try all rows in one savepoint. If it returns False, nothing has changed."""
        steps = [self, *self._later_steps]
        if len(rows.values) == 1 or not all(step.is_repeatable for step in steps):
            return False
        before = [(step._counts, step._counts.records, step._counts.errors) for step in steps]
        if self._in_savepoint(handle, rows, held, Undoing.AT_ONCE):
            return True
        for counts, records, errors in before:
            counts.records, counts.errors = records, errors
        return False

    def _in_savepoint(self, handle: Callable[[Rows], None], rows: Rows, held: DeferredOutputs, how: Undoing) -> bool:
        journal, failures, sent = self._context.journal, self._context.failures, len(held.sent)
        deferred = journal.deferred = []
        failures.undoing = how
        try:
            journal.call(handle, rows, rows.times[0])
        except RecordFailed:
            del held.sent[sent:]
            return False
        finally:
            journal.deferred = failures.undoing = None
        for step, later in deferred:
            step.feed(later)
        return True
