"""The implementation of a consumer's ``run``, for the asyncio and the blocking SDK.

It has ``concurrency`` workers, which are tasks for a coroutine function, and otherwise threads. Each takes a
``Delivery`` and calls the handler with its records, one after the other. So the fetcher and the event loop are involved
once for each delivery, and not for each record. With several workers, a delivery has records of one partition, and the
fetch buffer defers that partition's later batches until the worker asks for its next delivery.

After ``stop`` or the first error, each worker only finishes its current call. A failed call also ends its delivery, and
failed_records.py decides what follows. Whatever is unfinished at the end of a delivery returns to the fetch buffer.
"""

import asyncio
import logging
import weakref
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack
from functools import partial
from time import monotonic
from typing import Any, NamedTuple, Protocol

from ottla.common.durations import Duration, seconds_of
from ottla.protocol.jobs import DEFAULT_ATTEMPTS

from ..errors import ConfigError
from ..runtime.attempts import Attempts
from ..runtime.handlers import TURN_S, completed, needs_await
from ..runtime.retries import RetryPolicy, delay_range_s
from ..runtime.stopping import Stop, grace_of, worker_task
from ..runtime.traces import attempt_spans
from .arguments import check_whole
from .failed_records import FailedRecords, FailingConsumer, Item, check_dead_letters, name_of
from .reader import Decode, RecordReader
from .single_reader import ReaderGuard
from .unfinished_records import Delivery, Record, handled_delivery

log = logging.getLogger("ottla.client")

STOP_CHECK_S = 0.2
"""How soon an idle ``run`` notices ``stop``."""
DELIVERY_RECORDS = 1000
"""How many records a worker or blocking loop takes at a time. A thread switch costs as much as 100 records."""
DELIVERY_S = 1.0
"""If other partitions wait for a worker, a delivery ends after this time. Its other records wait for the next."""
USE_ASYNCIO = "Write the handler with def, or use ottla.client."

InLoop = Callable[[Callable[[], Awaitable[Any]]], Any]
"""Awaits a function's result in the consumer's event loop, while the calling thread waits."""


class RunOptions(NamedTuple):
    """The checked arguments of a consumer's ``run``."""

    concurrency: int
    batch: int | None
    timeout_s: float | None
    retries: RetryPolicy
    dead_letters: str | None
    grace_s: float


def run_options(
    concurrency: int,
    batch: int | None,
    timeout_s: Duration | None,
    attempts: int | None,
    retry_s: tuple[Duration, Duration] | None,
    dead_letters: str | None,
    grace_s: Duration,
) -> RunOptions:
    """Check the arguments of a consumer's ``run``. Raises ConfigError."""
    check_whole("concurrency", concurrency)
    for name, number in (("batch", batch), ("attempts", attempts)):
        if number is not None:
            check_whole(name, number)
    check_dead_letters(dead_letters)
    retries = RetryPolicy(attempts or (None if retry_s is None and dead_letters is None else DEFAULT_ATTEMPTS))
    if retry_s is not None:
        retries = retries._replace(delays_s=delay_range_s("retry_s", retry_s))
    limit_s = None if timeout_s is None else seconds_of("timeout_s", timeout_s)
    return RunOptions(concurrency, batch, limit_s, retries, dead_letters, grace_of(grace_s))


class RunningConsumer(FailingConsumer, Protocol):
    """The part of a consumer's interface that ConsumerRunner uses."""

    is_stopped: bool
    _stop: Stop | None
    _reader: RecordReader
    _guard: ReaderGuard

    async def _ready(self, reader: object) -> None: ...

    def _log_failure(self, record: Record | None, error: BaseException) -> None: ...


class ConsumerRunner:
    """Hands deliveries to the workers between ``begin`` and ``end``. ``error`` is the first error of any worker.

    With ``may_await``, a plain handler may return an awaitable. The blocking SDK has taken ``decode`` from the reader.
    """

    def __init__(
        self,
        consumer: RunningConsumer,
        handler: Callable[[Any], object],
        options: RunOptions,
        *,
        may_await: bool,
        decode: Decode | None = None,
    ) -> None:
        self.consumer = consumer
        self.error: BaseException | None = None
        self._handler = handler
        self._options = options
        self._may_await = may_await
        self._unfinished = consumer._unfinished
        self._stop = Stop(options.grace_s)
        self._failed = FailedRecords(consumer, options.retries, options.dead_letters)
        self._decode = decode
        self._reading = asyncio.Lock()
        self._reading_task: asyncio.Task[Any] | None = None
        self._until_end = ExitStack()
        self._has_ended = False
        self._timers: dict[Delivery, asyncio.TimerHandle] = {}

    async def begin(self) -> None:
        """Become the consumer's only reader. Raises ConsumerBusy, and what the consumer's ``start`` raises."""
        consumer, options, stop, until_end = self.consumer, self._options, self._stop, self._until_end
        await consumer._ready(self)
        until_end.enter_context(consumer._guard)
        await self._failed.check()
        # A record is decoded just before its handler, so interceptors and ``on_error`` see no record early.
        self._decode = until_end.enter_context(consumer._reader.undecoded()) or self._decode
        self._unfinished.concurrency = options.concurrency
        until_end.callback(setattr, self._unfinished, "concurrency", 0)
        until_end.callback(self._failed.resume_all)
        until_end.callback(self._unfinished.rewind)
        spans = attempt_spans(consumer._group)
        self._attempts = Attempts(self._handler, lambda: stop.is_cancelled, options.timeout_s, spans, name_of)
        until_end.callback(self._attempts.close)
        until_end.enter_context(stop.running())
        consumer._stop = stop
        if consumer.is_stopped:
            stop.request()

    async def end(self) -> None:
        """Release the consumer for other readers. A handler still running in a thread keeps its partition meanwhile."""
        self._stop.is_requested = self._has_ended = True
        if self._reading_task is not None:
            self._reading_task.cancel()
        self.consumer._fetcher.takes_turns = False
        self._until_end.close()
        await self._failed.close()

    def fail(self, item: Item | None, error: BaseException) -> None:
        """Log an error and stop the run, which raises the first such error. Any thread may call this.

        ``item`` is the record or list whose handler failed, or None if reading failed.
        """
        if self._stop.is_cancelled or self._has_ended:
            return
        is_first, self.error = self.error is None, self.error or error
        self._stop.request()
        if is_first or item is not None:  # an error of reading comes to each worker
            self.consumer._log_failure(next(iter(item), None) if isinstance(item, list) else item, error)

    async def run(self) -> None:
        """Call the handler until the consumer stops, and raise the first error.

        The workers are separate tasks, so that a handler's timeouts and task groups do not cancel the caller.
        """
        try:
            await self.begin()
            work = self._work if self._attempts.is_async else self._work_in_thread
            await self._stop.supervise(work() for _ in range(self._options.concurrency))
            if self._stop.is_cancelled:
                log.warning("The records whose calls did not end within the grace period will be read again.")
        except BaseException as error:
            self.fail(None, error)
            raise
        finally:
            await self.end()
        if self.error is not None:
            raise self.error

    # --- deliveries ---------------------------------------------------------------------------------------------------

    async def _next_delivery(self, previous: Delivery | None) -> Delivery | None:
        """Release a worker's ``previous`` records, and wait for its next ones. None means that it must stop."""
        self._release(previous)
        async with self._reading:
            self._reading_task = asyncio.current_task()
            try:
                while not self._stop.is_requested:
                    if (first := await self.consumer._reader.poll(STOP_CHECK_S)) is None:
                        continue
                    delivery = await self._collect(first)
                    if not self._stop.is_requested:
                        return delivery
                    self._release(delivery)  # type: ignore[unreachable]  # it was stopped meanwhile
            finally:
                self._reading_task = None
        return None

    async def _collect(self, first: Record) -> Delivery:
        reader, delivery, batch = self.consumer._reader, Delivery([first]), self._options.batch or 1
        count = max(batch, DELIVERY_RECORDS - DELIVERY_RECORDS % batch)
        with self._unfinished.collecting(delivery):
            if self._options.concurrency == 1:
                await reader.fill(delivery.records, count, 0.0, is_ahead=True)
            else:
                await reader.fill_from_partition(delivery.records, count)
                self._limit_time(delivery)
        return delivery

    def _limit_time(self, delivery: Delivery) -> None:
        def check() -> None:
            if not self._unfinished.yield_to_others(delivery):
                self._limit_time(delivery)

        self._timers[delivery] = asyncio.get_running_loop().call_later(DELIVERY_S, check)

    def _release(self, delivery: Delivery | None) -> None:
        """End a worker's delivery, so that its unfinished records are read again. Idempotent."""
        if delivery is not None:
            if (timer := self._timers.pop(delivery, None)) is not None:
                timer.cancel()
            self._unfinished.rewind(delivery)

    def _items(self, delivery: Delivery, on_progress: Callable[[], object]) -> Iterator[Item]:
        handled_delivery.set(delivery)
        if (batch := self._options.batch) is None:
            return delivery.each(self._decode, on_progress)
        return delivery.lists(partial(self._failed.list_size, batch), self._decode, on_progress)

    # --- workers ------------------------------------------------------------------------------------------------------

    async def _work(self) -> None:
        stop, call, task = self._stop, self._attempts.call, asyncio.current_task()
        assert task is not None
        worker_task.set(weakref.ref(task))
        delivery = item = None
        turn_ends_s = 0.0
        try:
            while (delivery := await self._next_delivery(delivery)) is not None:
                try:
                    for item in self._items(delivery, self._unfinished.note_progress):
                        if (result := await call(item)) is not None:
                            await completed(result, is_awaited=True)
                        item = None
                        if stop.is_requested or (task.cancelling() and stop.is_cancelled):
                            if stop.is_cancelled and task.cancelling():  # the handler has hidden it
                                raise asyncio.CancelledError
                            delivery.acknowledge()
                            break
                        if monotonic() > turn_ends_s:  # a handler that never waits would stop heartbeats and commits
                            delivery.acknowledge()
                            await asyncio.sleep(0)
                            turn_ends_s = monotonic() + TURN_S / self._options.concurrency
                            if stop.is_requested:
                                break  # type: ignore[unreachable]  # it was stopped meanwhile
                except Exception as error:
                    if not await self._recover(delivery, item, error):
                        raise
                    item = None
        except BaseException as error:
            self.fail(item, error)
            raise
        finally:
            self._release(delivery)

    async def _work_in_thread(self) -> None:
        threads = self._attempts.threads
        await asyncio.shield(threads.call(self.work_here, threads.in_loop))

    def work_here(self, in_loop: InLoop) -> None:
        """Be a worker in the calling thread, which is not that of the event loop."""
        stop, call, soon = self._stop, self._attempts.call, self._attempts.threads.soon
        on_progress, before = partial(soon, self._unfinished.note_progress), handled_delivery.get()
        delivery = item = None
        try:
            while (delivery := in_loop(partial(self._next_delivery, delivery))) is not None:
                try:
                    for item in () if stop.is_requested else self._items(delivery, on_progress):
                        if (result := call(item)) is not None and needs_await(result):
                            self._await_in_loop(in_loop, result)
                        item = None
                        if stop.is_requested:
                            delivery.acknowledge()
                            break
                except Exception as error:
                    if not in_loop(partial(self._recover, delivery, item, error)):
                        raise
                    item = None
        except BaseException as error:
            self.fail(item, error)
            soon(partial(self._release, delivery))
            raise
        finally:
            handled_delivery.set(before)

    def _await_in_loop(self, in_loop: InLoop, result: object) -> None:
        if not self._may_await:
            raise _NotAwaited("the handler has returned a coroutine, which has not run.", hint=USE_ASYNCIO)
        in_loop(partial(self._attempts.completed, lambda _: result, None))

    async def _recover(self, delivery: Delivery, item: Item | None, error: Exception) -> bool:
        """Retry a failed call or write its dead letter. Returns False if the error must end the run instead."""
        if self._stop.is_cancelled or self._has_ended or isinstance(error, _NotAwaited):
            return False
        return await self._failed.recover(delivery, item, error, partial(self._release, delivery))


class _NotAwaited(ConfigError):
    """A fault of the program and not of a record, so that it is never retried."""
