"""Reports the records that a producer could not store: in their futures, its metrics, the log, and ``flush``.

An error that ``send`` raises has reached its caller. Whether anybody looks at the future of ``send_nowait`` is unknown,
so such a failure is *unraised*: it is logged, and kept for the record's *caller*, which is the task or thread that sent
it. A ``flush`` raises only the failures of its own caller, and of the tasks whose parent that is (senders.py), since
the requests of a web service share a producer. The producer's *owner* answers for all records, so its ``flush``, like
``close``, raises all that nobody has been told of.
"""

import asyncio
import logging
import weakref
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import repeat
from typing import Any

from ottla.common.clock import Clock

from ..errors import DeliveryFailed
from ..metrics import ProducerCounters
from ..runtime.handlers import describe
from .accumulator import SendWaiter, SharedResult
from .appender import PendingBatch
from .senders import Sender, note_parents, with_parents
from .transactional_id import CurrentTransaction
from .waiters import Waiter

log = logging.getLogger("ottla.client")

LOG_INTERVAL_S = 10.0
"""Failures of one topic and kind are logged at most this often, with their number."""


@dataclass(slots=True)
class _Unraised:
    """The failed records of one caller. ``topic`` and ``error`` are those of the last one."""

    topic: str
    error: Exception
    count: int  # those that the caller has not been told of
    parents_count: int  # those of them that no parent has been told of
    unknown_count: int  # those of them that the owner has not been told of either
    parents: Sequence[Sender] = ()


class FailureReporter:
    """Passes a producer's errors to the records' waiters, and logs them. Any error fails the open transaction."""

    def __init__(self, tally: ProducerCounters, clock: Clock, transaction: CurrentTransaction | None = None) -> None:
        self._tally = tally
        self._clock = clock
        self._transaction = transaction
        self._raised: weakref.WeakSet[asyncio.Future[Any]] = weakref.WeakSet()
        self._callers: weakref.WeakKeyDictionary[asyncio.Future[Any], tuple[Sender, ...]]
        self._callers = weakref.WeakKeyDictionary()
        # For each call of ``report``, the failed futures whose tasks have not run since.
        self._fresh: deque[list[tuple[asyncio.Future[Any], object, str, int, Exception]]] = deque()
        self._logged_s: dict[tuple[str, type], float] = {}
        self._unlogged: dict[tuple[str, type], tuple[int, Exception]] = {}
        # By caller, with the latest failure last. None stands for unknown callers, and ended ones without a parent.
        self._unraised: dict[Sender | None, _Unraised] = {}
        self._prune_at = 0
        self._owner: Sender | None = None
        self.logs = True

    def set_owner(self, caller: object) -> None:
        self._owner = _key_of(caller)

    def report_batch(self, topic: str, batch: PendingBatch, error: Exception) -> None:
        if batch.receipt is not None:
            outcome = error if self._transaction is None else self._transaction.fail(error)
            batch.receipt.complete(lambda _: outcome, batch.lazy_count)
        self.report(topic, batch.waiters, error, batch.lazy_callers())

    def report(
        self, topic: str, waiters: Sequence[SendWaiter | None], error: Exception, lazy_callers: Sequence[object] = ()
    ) -> None:
        """Fail the waiters of some records. An entry of None is a record that shares the next entry's waiter.

        ``lazy_callers`` has an entry for each record, which is its caller if its waiter does not name one.
        """
        self._tally.failed += len(waiters)
        if self._transaction is not None:
            error = self._transaction.fail(error)
        count, fresh = 0, []
        for waiter, lazy_caller in zip(waiters, lazy_callers or repeat(None), strict=False):
            count += 1
            if waiter is None:
                continue
            if isinstance(waiter, Waiter):
                waiter.settle(error)
                if self._transaction is None and not waiter.is_raised:
                    self._note_unraised(with_parents(waiter.caller or lazy_caller), topic, count, error)
            else:
                future = waiter.future if isinstance(waiter, SharedResult) else waiter
                if not future.done():
                    future.set_exception(error)
                    future.exception()  # asyncio would log a traceback for each record
                if self._transaction is None:
                    fresh.append((future, lazy_caller, topic, count, error))
            count = 0
        if fresh:
            self._fresh.append(fresh)
            asyncio.get_running_loop().call_soon(self._sort_fresh)  # after the tasks that await these futures

    def note_raised(self, future: "asyncio.Future[Any]") -> None:
        """Record that ``send`` has raised this future's error, so that it is not logged or raised again."""
        self._raised.add(future)

    def note_caller(self, future: "asyncio.Future[Any]", caller: object) -> None:
        """Record who has sent the records of a plain future: one of columns, or of a cancelled ``send``."""
        note_parents(caller)
        self._callers[future] = with_parents(caller)  # a task may refer to the future

    def refuse(self, topic: str, waiter: Waiter, error: Exception) -> None:
        """Fail the waiter of records from the blocking SDK that could not be added to the buffer."""
        if self._transaction is not None:
            error = self._transaction.fail_call(error)
        elif not waiter.is_raised:
            self.count_refused(waiter.caller, topic, waiter.record_count, error)
        waiter.settle(error)

    def count_refused(self, caller: object, topic: str, count: int, error: Exception) -> None:
        """Report records of the blocking ``send_nowait`` that have failed before they were buffered."""
        self._tally.refused += count
        self._note_unraised(with_parents(caller), topic, count, error)

    def _sort_fresh(self) -> None:
        for future, lazy_caller, topic, count, error in self._fresh.popleft():
            if future not in self._raised:
                senders = self._callers.get(future) or with_parents(getattr(future, "caller", lazy_caller))
                self._note_unraised(senders, topic, count, error)

    def _keep(self, senders: Sequence[Sender], failed: _Unraised) -> None:
        """Keep failures for the first of a caller and its parents that still exists."""
        living = [sender for sender in senders if sender() is not None]
        key, failed.parents = living[0] if living else None, living[1:]
        if (earlier := self._unraised.pop(key, None)) is not None:
            failed.count += earlier.count
            failed.parents_count += earlier.parents_count
            failed.unknown_count += earlier.unknown_count
        self._unraised[key] = failed

    def _note_unraised(self, senders: Sequence[Sender], topic: str, count: int, error: Exception) -> None:
        if len(self._unraised) > self._prune_at:  # otherwise each request of a service would leave an entry
            for key in [key for key in self._unraised if key is not None and key() is None]:
                ended = self._unraised.pop(key)
                ended.count = ended.parents_count
                self._keep(ended.parents, ended)
            self._prune_at = 2 * len(self._unraised)
        self._keep(senders, _Unraised(topic, error, count, count, count))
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

    def check(self, caller: object) -> None:
        """Raise DeliveryFailed for the unraised failures that ``caller`` answers for. None answers for all."""
        if not self._unraised:
            return
        key = _key_of(caller)
        count, last = 0, None
        if key is None or key == self._owner:
            for sender, failed in self._unraised.items():
                if failed.unknown_count:
                    count, last = count + failed.unknown_count, failed
                    failed.unknown_count = 0
                if sender == key:
                    failed.count = failed.parents_count = 0
        else:
            for failed in self._unraised.values():
                if failed.parents_count and key in failed.parents:
                    count, last = count + failed.parents_count, failed
                    failed.parents_count = failed.unknown_count = 0
            if (own := self._unraised.pop(key, None)) is not None and own.count:
                count, last = count + own.count, own
        if last is not None and count:
            message = f"{_records(count)} failed. The last one was for {last.topic}: {describe(last.error)}"
            raise DeliveryFailed(message, count) from last.error


def _key_of(caller: object) -> Sender | None:
    return None if caller is None else weakref.ref(caller)


def _records(count: int) -> str:
    return "1 record" if count == 1 else f"{count} records"
