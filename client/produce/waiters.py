"""The objects that get the outcome of a record, other than a plain asyncio future.

Most programs drop the future of ``send_nowait`` at once. Creating, keeping and resolving it would cost as much as all
other work for the record. So a record that joins an open batch gets a *lazy* future. The batch has only UNOBSERVED as
its waiter, and the future refers to the batch's ``Receipt``. At its first use, the future reads its outcome from the
receipt, or becomes one of the batch's waiters if there is no outcome yet.

The first use may come in any thread. The event loop completes the receipt, and then reads the waiters. The future
becomes a waiter, and then reads the receipt. So at least one of them sees the other, and possibly both do.
"""

import asyncio
from collections.abc import Callable, Generator
from typing import Any


class Waiter:
    """Gets the outcome of records in place of an asyncio future. This base class ignores it."""

    record_count = 1
    caller: object = None
    """The thread that has sent the records."""
    is_raised = False
    """Whether a caller waits for the outcome, and raises it if it is an error."""

    def settle(self, outcome: object) -> None:
        """Receive the records' outcome, which is a result or an exception. This is called in the event loop."""

    def is_abandoned(self) -> bool:
        """Return whether the caller has cancelled the records."""
        return False


UNOBSERVED = Waiter()


class Receipt:
    """The outcome of one batch, for its lazy futures. It does not keep the batch's records in memory."""

    __slots__ = ("_outcome_of", "_waiters", "loop", "on_complete")

    def __init__(self, waiters: list[Any], loop: asyncio.AbstractEventLoop | None) -> None:
        self.loop = loop
        self.on_complete: Callable[[int], None] | None = None  # gets the number of lazy futures
        self._waiters: list[Any] | None = waiters
        self._outcome_of: Callable[[int], object] | None = None

    def complete(self, outcome_of: Callable[[int], object], lazy_count: int) -> None:
        """Complete the batch. ``outcome_of`` maps a record's index to its outcome. Later calls are ignored."""
        if self._outcome_of is None:
            self._outcome_of, self._waiters = outcome_of, None
            if self.on_complete is not None:
                self.on_complete(lazy_count)

    def watch(self, waiter: object, index: int) -> None:
        """Register the waiter of record ``index``. Check ``outcome`` afterwards: the batch may have just completed."""
        if (waiters := self._waiters) is not None:
            waiters[index] = waiter

    def outcome(self, index: int, pending: object) -> Any:
        """Return a record's result or exception, or ``pending`` if it has none yet."""
        return pending if self._outcome_of is None else self._outcome_of(index)


class LazyWaiter(Waiter):
    """A waiter that reads its outcome from a Receipt on demand, so that the batch need not refer to it."""

    def link(self, receipt: Receipt, index: int) -> None:
        """Attach this waiter to record ``index`` of a receipt. It is notified only if it calls ``Receipt.watch``."""
        raise NotImplementedError


class Outcomes:
    """The outcomes of ``count`` records that one caller awaits together. ``future`` resolves when each has one."""

    __slots__ = ("found", "future", "left")

    def __init__(self, count: int) -> None:
        self.found: list[Any] = [None] * count
        self.left = count
        self.future: asyncio.Future[None] = asyncio.get_running_loop().create_future()


class OutcomeWaiter(Waiter):
    """Stores the outcome of one record at its index in ``Outcomes``."""

    is_raised = True

    def __init__(self, outcomes: Outcomes, index: int) -> None:
        self._outcomes = outcomes
        self._index = index

    def settle(self, outcome: object) -> None:
        outcomes = self._outcomes
        outcomes.found[self._index] = outcome
        outcomes.left -= 1
        if not outcomes.left and not outcomes.future.done():
            outcomes.future.set_result(None)

    def is_abandoned(self) -> bool:
        return self._outcomes.future.cancelled()


# --- asyncio ----------------------------------------------------------------------------------------------------------


class CallerFuture(asyncio.Future[Any]):
    """A future of ``send_nowait`` that is not lazy. ``caller`` is the task that has sent the record."""

    __slots__ = ("caller",)
    caller: object


class _UsedFuture(asyncio.Future[Any]):
    """A LazyFuture after its first use."""

    __slots__ = ("_index", "_receipt")
    _index: int
    _receipt: Receipt


class LazyFuture(_UsedFuture):
    """An asyncio future whose costly ``__init__`` is deferred until its first use, when it becomes a _UsedFuture."""

    __slots__ = ()

    def __getattribute__(self, name: str) -> Any:
        return getattr(_initialized(self), name)

    def __await__(self) -> Generator[Any, None, Any]:
        return _initialized(self).__await__()

    __iter__ = __await__

    def __repr__(self) -> str:
        return repr(_initialized(self))


def _initialized(future: _UsedFuture) -> _UsedFuture:
    future.__class__ = _UsedFuture
    receipt, index = future._receipt, future._index
    asyncio.Future.__init__(future, loop=receipt.loop)
    receipt.watch(future, index)
    outcome = receipt.outcome(index, None)
    if outcome is not None and not future.done():
        if isinstance(outcome, BaseException):
            future.set_exception(outcome)
            future.exception()  # the producer has logged it
        else:
            future.set_result(outcome)
    return future
