"""Steps whose function may wait, such as a coroutine: calls overlap, and results are forwarded in input order."""

import asyncio
import inspect
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import groupby, repeat
from typing import Any, NamedTuple

from ..awaitables import NEVER_AWAITABLE, discard, has_awaitable, is_awaitable
from ..errors import OnError
from ..rows import InputBatch, Rows
from .plain import FOR_EACH, KEY_BY, PlainStep, StepOperation, UserFunction
from .step import TaskContext


class _Call:
    """One row, and the outcome of the function for it. The last field of ``row`` is its index in ``batch``.

    With ``is_called``, the function was called already, and ``argument`` holds its result, which may be awaitable.
    """

    __slots__ = ("argument", "attempts", "batch", "error", "is_called", "is_done", "result", "row")

    def __init__(self, row: tuple[Any, ...], argument: Any, batch: InputBatch, is_called: bool) -> None:
        self.is_called = is_called
        self.row = row
        self.batch = batch
        self.argument = argument
        self.result: Any = None
        self.error: Exception | None = None
        self.attempts = 0
        self.is_done = False


class _Deferred(NamedTuple):
    """Adapts a function to RowConsumer, so that the journal can defer its call."""

    feed: Callable[[Rows], None]


class CallStep(PlainStep):
    """Calls a user function for each row and awaits its result, with at most ``concurrency`` calls at a time.

    Unless the function is known to wait (``waits``), the step acts as a PlainStep until the first awaitable result. An
    at-least-once commit covers only the records before the oldest open call. ``pauses_s`` are the retry delays.
    """

    is_stateless = True

    def __init__(
        self,
        name: str,
        context: TaskContext,
        operation: StepOperation,
        function: UserFunction,
        *,
        waits: bool,
        concurrency: int,
        timeout_s: float | None = None,
        pauses_s: Sequence[float] = (),
        on_error: OnError | None = None,
    ) -> None:
        super().__init__(name, context, operation, function, on_error)
        if operation.finish is not None:
            self._function = _finishing(function, operation.finish)
        self._unfinished = function
        self.waits, self.is_undoable = waits, not waits
        self._concurrency = concurrency
        self._timeout_s = timeout_s
        self._pauses_s = pauses_s
        self._waiting: deque[_Call] = deque()
        self._begun: deque[_Call] = deque()
        self._running: set[asyncio.Task[None]] = set()
        self._fed = 0
        self._times: deque[tuple[int, int]] = deque()  # event times, and how many rows came before each

    def feed(self, rows: Rows) -> None:
        arguments = rows.records() if self._operation.whole else rows.values
        if self.waits:
            self._enqueue(arguments, rows, are_called=False)
            return
        results, rows = self._results(arguments, rows)
        if not has_awaitable(results):
            self._counts.records += len(arguments)
            self.pass_on(self._operation.combine(results, rows))
            return
        self._counts.records += len(arguments) - len(results)  # the others count when they are released
        self.waits, self.is_undoable = True, False
        enqueue = partial(self._enqueue, results, are_called=True)
        if (deferred := self._context.journal.deferred) is None:
            enqueue(rows)
        else:  # the record may still be undone
            deferred.append((_Deferred(enqueue), rows))

    def _enqueue(self, arguments: Sequence[Any], rows: Rows, *, are_called: bool) -> None:
        self._fed += len(rows.values)
        self._waiting.extend(map(_Call, zip(*rows[:5], strict=True), arguments, repeat(rows.batch), repeat(are_called)))
        self._begin()

    @property
    def sets_keys(self) -> bool:
        return self._operation is KEY_BY

    @property
    def has_effects(self) -> bool:
        """Whether the function probably calls another system."""
        return self.waits or self._operation is FOR_EACH

    @property
    def oldest(self) -> int | None:
        first = self._begun or self._waiting
        return first[0].batch.offsets[first[0].row[-1]] if first else None

    @property
    def is_full(self) -> bool:
        return len(self._waiting) >= self._concurrency

    def drop(self) -> None:
        for call in (*self._begun, *self._waiting):
            if not call.attempts:
                discard(call.argument)
        self._waiting.clear()
        self._begun.clear()
        self._times.clear()
        for task in self._running:
            task.cancel()

    def _begin(self) -> None:
        while self._waiting and len(self._running) < self._concurrency and self._context.failures.stopped is None:
            call = self._waiting.popleft()
            self._begun.append(call)
            task = asyncio.create_task(self._carry_out(call), name=self.name)
            self._running.add(task)
            task.add_done_callback(self._ended)

    async def _carry_out(self, call: _Call) -> None:
        began_s = time.perf_counter()
        for pause_s in (*self._pauses_s, None):
            call.attempts += 1
            try:
                async with asyncio.timeout(self._timeout_s):
                    result = await _awaited(call.argument if call.is_called else self._unfinished(call.argument))
                finish = self._operation.finish
                call.result, call.error = result if finish is None else finish(result), None
                break
            except (Exception, asyncio.CancelledError) as error:
                call.error = _as_failure(error)
                if pause_s is not None:
                    await asyncio.sleep(pause_s)
        call.is_done = True
        self._counts.seconds += time.perf_counter() - began_s

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        if task.cancelled():
            return
        if self._begun:
            first = self._begun[0]
            try:
                self._release()
            except Exception as error:  # of a later step; the event loop would only log it
                self._context.failures.handle(self.name, first.batch.record(first.row[-1]), error, "stop")
        self._begin()
        self._context.moved()

    def _release(self) -> None:
        """Forward finished results and watermarks in input order, up to the oldest call that is still running."""
        while self._begun and self._begun[0].is_done and self._context.failures.stopped is None:
            self._release_until(self._times[0][0] if self._times else self._fed)
            self._pass_times()

    @property
    def _released(self) -> int:
        return self._fed - len(self._begun) - len(self._waiting)

    def _release_until(self, count: int) -> None:
        done: list[_Call] = []
        failures = self._context.failures
        while self._begun and self._begun[0].is_done and self._released < count and failures.stopped is None:
            call = self._begun[0]
            if call.error is None:
                done.append(call)
            else:
                self._counts.errors += 1
                origin = call.batch.record(call.row[-1])
                failures.handle(self.name, origin, call.error, self._on_error, call.attempts, call.row)
                if failures.stopped is not None:
                    break  # type: ignore[unreachable]  # the failure has just stopped the program
            self._counts.records += 1
            self._begun.popleft()
        for _, group in groupby(done, key=lambda call: id(call.batch)):
            calls = list(group)
            rows = Rows._make((*zip(*(call.row for call in calls), strict=True), calls[0].batch))
            self.pass_on(self._operation.combine([call.result for call in calls], rows))

    def pass_time(self, time_ms: int) -> None:
        """Forward the watermark once the results of all rows that came before it are forwarded."""
        if not self.waits:
            super().pass_time(time_ms)
            return
        self._times.append((self._fed, time_ms))
        self._pass_times()

    def _pass_times(self) -> None:
        while self._times and self._times[0][0] <= self._released:
            super().pass_time(self._times.popleft()[1])


def _finishing(function: UserFunction, finish: UserFunction) -> UserFunction:
    """Wrap ``function`` so that ``finish`` is applied to its result. An awaitable result is returned unchanged."""

    def call(argument: Any) -> Any:
        result = function(argument)
        return finish(result) if type(result) in NEVER_AWAITABLE or not is_awaitable(result) else result

    return call


async def _awaited(result: Any) -> Any:
    """Await a result if it is awaitable, and then again as long as that returns a coroutine or future.

    Other awaitables are awaited only once, because awaiting a client or connection pool often returns itself.
    """
    if is_awaitable(result):
        result = await result
    while inspect.iscoroutine(result) or isinstance(result, asyncio.Future):
        result = await result
    return result


def _as_failure(error: BaseException) -> Exception:
    """Return the exception to record for a failed call.

    A CancelledError is raised again if this task is being cancelled. If the function only awaited something that was
    cancelled, it becomes a RuntimeError.
    """
    if isinstance(error, Exception):
        return error
    if (task := asyncio.current_task()) is None or task.cancelling():
        raise error
    failure = RuntimeError("the function awaited something that was cancelled")
    failure.__cause__ = error
    return failure
