"""Steps whose function may wait, such as a coroutine: calls overlap, and results are forwarded in input order."""

import asyncio
import inspect
import random
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from itertools import groupby, repeat
from typing import Any, NamedTuple

from ottla.client.spi.handlers import Attempts, RetryPolicy, Span, attempt_spans, counts

from ..awaitables import NEVER_AWAITABLE, discard, has_awaitable, is_awaitable
from ..errors import OnError
from ..rows import InputBatch, InputRecordOrigin, Rows
from .plain import FOR_EACH, KEY_BY, PlainStep, StepOperation, UserFunction
from .step import TaskContext


class _Call:
    """One row, and the outcome of the function for it. The last field of ``row`` is its index in ``batch``.

    If the function was called before the step knew that it waits, ``early`` has that call's result in a tuple.
    """

    __slots__ = ("argument", "attempts", "batch", "early", "error", "is_done", "result", "row")

    def __init__(self, row: tuple[Any, ...], argument: Any, batch: InputBatch, early: tuple[Any] | None) -> None:
        self.early = early
        self.row = row
        self.batch = batch
        self.argument = argument
        self.result: Any = None
        self.error: Exception | None = None
        self.attempts = 0
        self.is_done = False

    @property
    def origin(self) -> InputRecordOrigin:
        return self.batch.record(self.row[-1])


class Calling:
    """A step's function, and the options of its attempts. All tasks of a worker share its ``threads``."""

    def __init__(
        self,
        function: UserFunction,
        finish: UserFunction | None,
        threads: int | None,
        timeout_s: float | None,
        retries: RetryPolicy,
    ) -> None:
        self.function, self.threads, self.timeout_s, self.retries = function, threads, timeout_s, retries
        self._finish = finish or (lambda result: result)
        self.pools: dict[asyncio.AbstractEventLoop, _Pool] = {}

    # These return the result in a tuple, so that an attempt does not take it for an awaitable or an unused generator.

    async def in_loop(self, call: _Call) -> tuple[Any]:
        return await self._completed(self.function(call.argument) if call.early is None else call.early[0])

    def in_thread(self, call: _Call) -> object:
        result = self.function(call.argument)
        return self._completed(result) if is_awaitable(result) else (self._finish(result),)

    async def in_test(self, call: _Call) -> Any:
        """Use the loop's own executor, during whose calls a test's virtual time stands still."""
        return await _awaited(await asyncio.get_running_loop().run_in_executor(None, self.in_thread, call))

    async def _completed(self, result: Any) -> tuple[Any]:
        return (self._finish(await _awaited(result)),)


class _Pool:
    """The attempts of one step in one event loop. ``calls`` counts the unfinished calls of all its ``steps``."""

    def __init__(self, name: str, calling: Calling, *, is_test: bool) -> None:
        spans = attempt_spans(None, name)
        self.attempts = Attempts(
            calling.in_loop if calling.threads is None else calling.in_test if is_test else calling.in_thread,
            _is_cancelling,
            calling.timeout_s,
            spans and (lambda call: spans(call.origin._replace(headers=call.row[3]))),
            lambda call: "The call of {} for the record {}-{} at offset {}".format(name, *call.origin[:3]),
        )
        self.free_thread = nullcontext() if calling.threads is None else asyncio.Semaphore(calling.threads)
        self.steps: set[CallStep] = set()
        self.calls = 0


class _Deferred(NamedTuple):
    """Adapts a function to RowConsumer, so that the journal can defer its call."""

    feed: Callable[[Rows], None]


class CallStep(PlainStep):
    """Calls a user function for each row and awaits its result, with at most ``concurrency`` calls at a time.

    Unless the function is known to wait (``waits``), the step acts as a PlainStep until the first awaitable result. The
    task feeds it no more records than it has ``room`` for, since a commit and a stop must wait for all of them.
    """

    is_stateless = True

    def __init__(
        self,
        name: str,
        context: TaskContext,
        operation: StepOperation,
        calling: Calling,
        *,
        waits: bool,
        concurrency: int,
        on_error: OnError | None = None,
    ) -> None:
        super().__init__(name, context, operation, calling.function, on_error)
        if operation.finish is not None:
            self._function = _finishing(calling.function, operation.finish)
        self._calling = calling
        self._pool: _Pool | None = None  # from the first call that waits until ``drop``
        self._span_of = attempt_spans(None, name)
        self._traced: Iterator[InputRecordOrigin] = iter(())
        if self._span_of is not None:
            self._function = partial(self._in_span, self._function, self._span_of)
        self.waits, self.is_undoable = waits, not waits
        self._concurrency = concurrency
        self._waiting: deque[_Call] = deque()
        self._begun: deque[_Call] = deque()
        self._running: set[asyncio.Task[None]] = set()
        self._fed = 0
        self._times: deque[tuple[int, int]] = deque()  # event times, and how many rows came before each

    def feed(self, rows: Rows) -> None:
        if self.waits:
            self._enqueue(None, rows)
            return
        arguments = self._arguments(rows)
        if self._span_of is not None:
            origins = map(rows.origin, range(len(arguments)))
            self._traced = (each._replace(headers=own) for each, own in zip(origins, rows.headers, strict=True))
        results, rows = self._results(arguments, rows)
        if not has_awaitable(results):
            self._counts.records += len(arguments)
            self.pass_on(self._operation.combine(results, rows))
            return
        self._counts.records += len(arguments) - len(results)  # the others count when they are released
        self.waits, self.is_undoable = True, False
        enqueue = partial(self._enqueue, results)
        if (deferred := self._context.journal.deferred) is None:
            enqueue(rows)
        else:  # the record may still be undone
            deferred.append((_Deferred(enqueue), rows))

    def _in_span(self, function: UserFunction, span_of: Callable[[Any], Span], argument: Any) -> Any:
        """Call a function that is not known to wait. If it returns an awaitable, the attempt has the span instead."""
        span = span_of(next(self._traced))
        try:
            with span.current():
                result = function(argument)
        except BaseException as error:
            span.end(error)
            raise
        if not is_awaitable(result):
            span.end()
        return result

    def _arguments(self, rows: Rows) -> Sequence[Any]:
        return rows.records() if self._operation.whole else rows.values

    def _enqueue(self, results: Sequence[Any] | None, rows: Rows) -> None:
        self._fed += len(rows.values)
        early = repeat(None) if results is None else zip(results, strict=True)
        self._waiting.extend(map(_Call, zip(*rows[:5], strict=True), self._arguments(rows), repeat(rows.batch), early))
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
    def room(self) -> int:
        """How many more calls could begin at once."""
        shared = self._pool or self._calling.pools.get(asyncio.get_running_loop())
        running = len(self._running) if shared is None or self._calling.threads is None else shared.calls
        return self._concurrency - running - len(self._waiting)

    @property
    def is_full(self) -> bool:
        return self.waits and self.room <= 0

    def drop(self) -> None:
        for call in (*self._begun, *self._waiting):
            if not call.attempts and call.early is not None:
                discard(call.early[0])
        self._waiting.clear()
        self._begun.clear()
        self._times.clear()
        for task in self._running:
            task.cancel()
        if (pool := self._pool) is not None:
            self._pool = None
            pool.steps.remove(self)
            if not pool.steps:
                pool.attempts.close()
                self._calling.pools = {loop: other for loop, other in self._calling.pools.items() if other is not pool}

    def _joined_pool(self) -> _Pool:
        if self._pool is None:
            pools, loop = self._calling.pools, asyncio.get_running_loop()
            self._pool = pools[loop] = pools.get(loop) or _Pool(self.name, self._calling, is_test=self._context.is_test)
            self._pool.steps.add(self)
        return self._pool

    def _begin(self) -> None:
        while self._waiting and len(self._running) < self._concurrency and self._context.failures.stopped is None:
            call = self._waiting.popleft()
            self._begun.append(call)
            pool = self._joined_pool()
            pool.calls += 1
            task = asyncio.create_task(self._carry_out(pool, call), name=self.name)
            self._running.add(task)
            task.add_done_callback(partial(self._ended, pool))

    async def _carry_out(self, pool: _Pool, call: _Call) -> None:
        began_s = time.perf_counter()
        while True:
            call.attempts += 1
            async with pool.free_thread:
                result, error = await pool.attempts.make(call)
            if error is None:
                call.result = result[0]
                break
            jitter = 0.0 if self._context.is_test else random.random()
            if (delay_s := self._calling.retries.delay_s(error, call.attempts, jitter)) is None:
                call.error = error
                break
            call.attempts -= not counts(error)
            call.early = None
            await asyncio.sleep(delay_s)
        call.is_done = True
        self._counts.seconds += time.perf_counter() - began_s

    def _ended(self, pool: _Pool, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        pool.calls -= 1
        if task.cancelled():
            return
        if self._begun:
            first = self._begun[0]
            try:
                self._release()
            except Exception as error:  # of a later step; the event loop would only log it
                self._context.failures.handle(self.name, first.origin, error, "stop")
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
                failures.handle(self.name, call.origin, call.error, self._on_error, call.attempts, call.row)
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


def _is_cancelling() -> bool:
    """Return whether a call's task is being cancelled, as opposed to something that its function has awaited."""
    return (task := asyncio.current_task()) is None or bool(task.cancelling())
