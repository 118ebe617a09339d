"""The implementation of a consumer's ``run``, for the asyncio and the blocking SDK.

It has ``concurrency`` workers, which are tasks or threads. Each takes a ``Delivery`` and calls the handler with its
records, one after the other. So the fetcher and the event loop are involved once for each delivery, and not for each
record. With several workers, a delivery has records of one partition, and the fetch buffer defers that partition's
later batches until the worker asks for its next delivery.

After ``stop`` or the first error, each worker only finishes its current record. Whatever is unfinished at the end of a
delivery returns to the fetch buffer.
"""

import asyncio
import inspect
from collections.abc import Callable
from contextlib import ExitStack, closing
from time import monotonic
from typing import Any, Protocol

from ottla.common.tasks import is_async

from ..runtime.handlers import TURN_S, HandlerThreads, completed, needs_await
from .arguments import check_whole
from .fetcher import Fetcher
from .reader import Decode, RecordReader
from .single_reader import ReaderGuard
from .unfinished_records import Delivery, Record, UnfinishedRecords, handled_delivery

STOP_CHECK_S = 0.2
"""How soon an idle ``run`` notices ``stop``."""
DELIVERY_RECORDS = 1000
"""How many records a worker or blocking loop takes at a time. A thread switch costs as much as 100 records."""
DELIVERY_S = 1.0
"""If other partitions wait for a worker, a delivery ends after this time. Its other records wait for the next."""


class RunningConsumer(Protocol):
    """The part of a consumer's interface that ConsumerRunner uses."""

    is_stopped: bool
    _fetcher: Fetcher
    _reader: RecordReader
    _unfinished: UnfinishedRecords
    _guard: ReaderGuard

    async def _ready(self) -> None: ...

    def _log_failure(self, record: Record | None, error: BaseException) -> None: ...


class ConsumerRunner:
    """Hands deliveries to the workers between ``begin`` and ``end``. ``error`` is the first error of any worker."""

    def __init__(self, consumer: RunningConsumer, concurrency: int) -> None:
        check_whole("concurrency", concurrency)
        self.consumer = consumer
        self.concurrency = concurrency
        self.error: BaseException | None = None
        self._unfinished = consumer._unfinished
        self._decode: Decode | None = None
        self._reading = asyncio.Lock()
        self._reading_task: asyncio.Task[Any] | None = None
        self._until_end = ExitStack()
        self._timers: dict[Delivery, asyncio.TimerHandle] = {}

    async def begin(self) -> None:
        """Become the consumer's only reader. Raises ConsumerBusy, and what the consumer's ``start`` raises."""
        await self.consumer._ready()
        self._until_end.enter_context(self.consumer._guard)
        # A record is decoded just before its handler, so interceptors and ``on_error`` see no record early or twice.
        self._decode = self._until_end.enter_context(self.consumer._reader.undecoded())
        self._unfinished.concurrency = self.concurrency
        self._until_end.callback(setattr, self._unfinished, "concurrency", 0)
        self._until_end.callback(self._unfinished.rewind)

    def end(self) -> None:
        """Release the consumer for other readers. A handler still running in a thread keeps its partition meanwhile."""
        if self._reading_task is not None:
            self._reading_task.cancel()
        self.consumer._fetcher.takes_turns = False
        self._until_end.close()

    def fail(self, record: Record | None, error: BaseException) -> None:
        """Log an error and stop the run, which raises the first such error. Any thread may call this.

        ``record`` is the record whose handler failed, or None if reading failed.
        """
        if self.error is None or record is not None:  # an error of reading comes to each worker
            self.consumer._log_failure(record, error)
        if self.error is None:
            self.error = error

    async def next_delivery(self, previous: Delivery | None) -> Delivery | None:
        """Release a worker's ``previous`` records, and wait for its next ones. None means that it must stop."""
        self.release(previous)
        async with self._reading:
            self._reading_task = asyncio.current_task()
            try:
                while not self._is_over():
                    if (first := await self.consumer._reader.poll(STOP_CHECK_S)) is None:
                        continue
                    delivery = await self._collect(first)
                    if not self._is_over():
                        return delivery
                    self.release(delivery)
            finally:
                self._reading_task = None
        return None

    async def _collect(self, first: Record) -> Delivery:
        reader, delivery = self.consumer._reader, Delivery([first])
        with self._unfinished.collecting(delivery):
            if self.concurrency == 1:
                await reader.fill(delivery.records, DELIVERY_RECORDS, 0.0, is_ahead=True)
            else:
                await reader.fill_from_partition(delivery.records, DELIVERY_RECORDS)
                self._limit_time(delivery)
        return delivery

    def _limit_time(self, delivery: Delivery) -> None:
        def check() -> None:
            if not self._unfinished.yield_to_others(delivery):
                self._limit_time(delivery)

        self._timers[delivery] = asyncio.get_running_loop().call_later(DELIVERY_S, check)

    def release(self, delivery: Delivery | None) -> None:
        """End a worker's delivery, so that its unfinished records are read again. Idempotent."""
        if delivery is not None:
            if (timer := self._timers.pop(delivery, None)) is not None:
                timer.cancel()
            self._unfinished.rewind(delivery)

    def _is_over(self) -> bool:
        return self.consumer.is_stopped or self.error is not None

    # --- workers of the asyncio SDK -----------------------------------------------------------------------------------

    async def run(self, handler: Callable[[Record], Any]) -> None:
        """Call ``handler`` with each record until the consumer stops, and raise the first error.

        The workers are separate tasks, so that a handler's timeouts and task groups do not cancel the caller.
        """
        caller = asyncio.current_task()
        assert caller is not None

        async def in_thread(record: Record) -> None:
            result, error = await asyncio.shield(threads.call(handler, record))
            if error is not None:
                raise error
            if result is not None:
                await completed(result)

        with closing(HandlerThreads()) as threads:
            try:
                await self.begin()
                call = handler if is_async(handler) else in_thread
                workers = (self._work(call, caller, caller.cancelling()) for _ in range(self.concurrency))
                tasks = [asyncio.create_task(worker, name="ottla-handler") for worker in workers]
                await asyncio.gather(*tasks, return_exceptions=True)
            except BaseException as error:
                self.fail(None, error)
                raise
            finally:
                self.end()
        if self.error is not None:
            raise self.error

    async def _work(self, call: Callable[[Record], Any], caller: "asyncio.Task[Any]", cancellations: int) -> None:
        consumer, cancelling = self.consumer, caller.cancelling
        delivery = record = None
        turn_ends_s = 0.0
        try:
            while (delivery := await self.next_delivery(delivery)) is not None:
                handled_delivery.set(delivery)
                for record in delivery.each(self._decode, self._unfinished.note_progress):
                    result = await call(record)
                    if result is not None and needs_await(result) and inspect.iscoroutine(result):
                        await completed(result)
                    if cancelling() > cancellations:  # the handler swallowed a cancellation: not finished
                        raise asyncio.CancelledError
                    record = None
                    if monotonic() > turn_ends_s:  # a handler that never waits would stop heartbeats and commits
                        delivery.acknowledge()
                        await asyncio.sleep(0)
                        turn_ends_s = monotonic() + TURN_S / self.concurrency
                    if consumer.is_stopped or self.error is not None:
                        delivery.acknowledge()
                        break
        except BaseException as error:
            self.fail(record, error)
            raise
        finally:
            self.release(delivery)
