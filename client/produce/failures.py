"""Reports the records that a producer could not store: in their futures, its metrics, the log, and ``flush``.

An error that ``send`` raises has reached its caller. Whether anybody looks at the future of ``send_nowait`` is unknown,
so such a failure is *unraised*: it is logged, and with ``on_error="raise"`` the next ``flush`` raises it.
"""

import asyncio
import logging
import weakref
from collections.abc import Sequence
from typing import Any

from ottla.common.clock import Clock

from ..errors import DeliveryFailed
from ..metrics import ProducerCounters
from ..runtime.handlers import describe
from .accumulator import SendWaiter, SharedResult
from .appender import PendingBatch
from .transactional_id import CurrentTransaction
from .waiters import Waiter

log = logging.getLogger("ottla.client")

LOG_INTERVAL_S = 10.0
"""Failures of one topic and kind are logged at most this often, with their number."""


class FailureReporter:
    """Passes a producer's errors to the records' waiters, and logs them. Any error fails the open transaction."""

    def __init__(self, tally: ProducerCounters, clock: Clock, transaction: CurrentTransaction | None = None) -> None:
        self._tally = tally
        self._clock = clock
        self._transaction = transaction
        self._raised: weakref.WeakSet[asyncio.Future[Any]] = weakref.WeakSet()
        self._fresh: list[tuple[asyncio.Future[Any], str, int, Exception]] = []
        self._logged_s: dict[tuple[str, type], float] = {}
        self._unlogged: dict[tuple[str, type], tuple[int, Exception]] = {}
        self._last: tuple[str, Exception] | None = None
        self._unraised = 0
        self.flushed = 0  # the unraised failures that a flush has raised; it never exceeds ``_unraised``
        self.logs = True

    def report_batch(self, topic: str, batch: PendingBatch, error: Exception) -> None:
        if batch.receipt is not None:
            outcome = error if self._transaction is None else self._transaction.fail(error)
            batch.receipt.complete(lambda _: outcome, batch.lazy_count)
        self.report(topic, batch.waiters, error)

    def report(self, topic: str, waiters: Sequence[SendWaiter | None], error: Exception) -> None:
        """Fail the waiters of some records. An entry of None is a record that shares the next entry's waiter."""
        self._tally.failed += len(waiters)
        if self._transaction is not None:
            error = self._transaction.fail(error)
        count = 0
        for waiter in waiters:
            count += 1
            if waiter is None:
                continue
            if isinstance(waiter, Waiter):
                waiter.settle(error)
                if self._transaction is None and not waiter.is_raised:
                    self._note_unraised(topic, count, error)
            else:
                future = waiter.future if isinstance(waiter, SharedResult) else waiter
                if not future.done():
                    future.set_exception(error)
                    future.exception()  # asyncio would log a traceback for each record
                if self._transaction is None:
                    self._fresh.append((future, topic, count, error))
            count = 0
        if self._fresh:
            asyncio.get_running_loop().call_soon(self._sort_fresh)  # after the tasks that await these futures

    def note_raised(self, future: "asyncio.Future[Any]") -> None:
        """Record that ``send`` has raised this future's error, so that it is not logged or raised again."""
        self._raised.add(future)

    def refuse(self, topic: str, waiter: Waiter, error: Exception) -> None:
        """Fail the waiter of records from the blocking SDK that could not be added to the buffer."""
        if self._transaction is not None:
            error = self._transaction.fail_call(error)
        elif not waiter.is_raised:
            self.count_refused(topic, waiter.record_count, error)
        waiter.settle(error)

    def count_refused(self, topic: str, count: int, error: Exception) -> None:
        """Report records of the blocking ``send_nowait`` that have failed before they were buffered."""
        self._tally.refused += count
        self._note_unraised(topic, count, error)

    def _sort_fresh(self) -> None:
        fresh, self._fresh = self._fresh, []
        for future, topic, count, error in fresh:
            if future not in self._raised:
                self._note_unraised(topic, count, error)

    def _note_unraised(self, topic: str, count: int, error: Exception) -> None:
        self._unraised += count
        self._last = topic, error
        kind = str(topic), type(error)
        earlier, _ = self._unlogged.get(kind, (0, error))
        self._unlogged[kind] = earlier + count, error
        if not earlier:
            wait_s = self._logged_s.get(kind, -LOG_INTERVAL_S) + LOG_INTERVAL_S - self._clock.monotonic()
            asyncio.get_running_loop().call_later(max(0.0, wait_s), self._log, kind)

    def _log(self, kind: tuple[str, type]) -> None:
        if (found := self._unlogged.pop(kind, None)) is not None and self.logs:
            self._logged_s.pop(kind, None)  # the oldest entry comes first
            self._logged_s[kind] = now_s = self._clock.monotonic()
            while self._logged_s[oldest := next(iter(self._logged_s))] < now_s - LOG_INTERVAL_S:
                del self._logged_s[oldest]
            log.error("%s for %s failed: %s", _records(found[0]), kind[0], describe(found[1]))

    async def log_all(self) -> None:
        try:
            if self._fresh:
                await asyncio.sleep(0)
        finally:
            for kind in list(self._unlogged):
                self._log(kind)

    def check(self, flushed_before: int) -> None:
        """Raise DeliveryFailed if ``send_nowait`` records have failed that no earlier flush has reported.

        ``flushed_before`` is the value of ``flushed`` when the caller's flush began. That way, all tasks that flush at
        the same time learn of a failure, and not only the first task whose flush ends.
        """
        self.flushed = self._unraised
        if self._last is not None and (count := self._unraised - flushed_before):
            topic, error = self._last
            message = f"{_records(count)} failed. The last one was for {topic}: {describe(error)}"
            raise DeliveryFailed(message, count) from error


def _records(count: int) -> str:
    return "1 record" if count == 1 else f"{count} records"
