"""Passes the records of the blocking SDK from the callers' threads to the event loop, and their outcomes back.

A caller appends its record to a deque, and wakes the loop only if no call of ``Handover._take_all`` is scheduled. That
method passes all records to the producer at once. Every other call of the blocking SDK runs after the scheduled calls
of ``_take_all``, so ``flush`` and the end of a transaction cover all earlier records, of all threads.

No lock is needed: an operation on a deque or a dict is atomic. So a signal handler or a fork may come at any point.
"""

import logging
import sys
import time
from asyncio import _get_running_loop
from collections import deque
from contextlib import suppress
from itertools import repeat
from threading import current_thread
from typing import Any, TypeVar

from ..errors import BufferFull, OttlaError
from ..produce.waiters import LazyWaiter, Receipt, Waiter
from ..producer import Encoded, HandedOver, RecordMetadata
from ..runtime.native_threads import SimpleQueue, SteadyClock
from .futures import CANCELLED, UNRESOLVED, CallFuture, due_callbacks, is_in_callback
from .threads import STOP_TIMEOUT_S, LoopThread, flush_if_terminated, has_exited

log = logging.getLogger("ottla.client")

T = TypeVar("T")

UNRESOLVED_MAX = 100_000
"""The number of unacknowledged records at which ``send_nowait`` waits, or raises BufferFull."""
STALLED_BYTES_MAX = 256 << 20
"""The bytes of large records beyond a full buffer at which ``send_nowait`` raises BufferFull."""
CHECK_INTERVAL = 500
"""The number of records after which a caller checks the backlog."""
CHECK_INTERVAL_BYTES = 4 << 20
LARGE_BYTES = 1 << 10
"""A record above this size, with its key and headers, is large: its bytes count toward CHECK_INTERVAL_BYTES."""
POLL_S = 0.001
STALLED_S = 10.0
"""After this long without an acknowledgement, ``send_nowait`` no longer waits. A failover is shorter."""
_monotonic = SteadyClock().monotonic


class Handover:
    """A queue that passes records from the callers' threads to ``inner``, an asyncio producer or transaction.

    ``owner`` is the blocking wrapper of ``inner``. Pending futures keep ``owner`` alive, so that it is flushed at exit.
    """

    def __init__(self, inner: Any, background: LoopThread, owner: Any) -> None:
        self._inner = inner
        self._background = background
        self._owner = owner
        self._records: HandedOver = deque()
        self._due = background.due
        self._take = self._take_all  # one object, since each access would create a new bound method
        self._is_awaited = False
        self._progress: tuple[object, float] = -1, 0.0  # ``Backlog.progress``, and since when it is known
        self._untaken_bytes = 0  # approximately, of the large records in ``_records``
        self._unchecked_bytes = 0
        self._excess_bytes = 0  # accepted since the buffer last had space
        self.sent = 0
        self.resolved = 0
        self._flushed_at_exit = -1  # the value of ``sent`` then
        self._exit_timeouts = 0
        self.next_check = 0  # the value of ``sent`` from which a caller must call ``check_backlog``

    def put(self, item: tuple[Any, ...], record_count: int) -> None:
        """Queue an item with ``record_count`` records for the event loop. Raises OttlaError if the client is closed."""
        self._records.append(item)
        self.sent += record_count
        if self._take not in self._due:
            self._wake()
            if has_exited:
                self._owner._before_exit()

    def note_large(self, size_bytes: int) -> None:
        """Count the bytes of large records. After CHECK_INTERVAL_BYTES, the next send calls ``check_backlog``."""
        self._untaken_bytes += size_bytes
        self._unchecked_bytes += size_bytes
        if self._unchecked_bytes >= CHECK_INTERVAL_BYTES:
            self.next_check = 1

    def send(self, record: Encoded) -> RecordMetadata:
        """Pass a record to the event loop, and block until it is acknowledged or fails. Ctrl-C cancels the wait."""
        if _get_running_loop() is not None:
            self._background.check_caller()
        call = _BlockedCall()
        outcomes: Any = _GreenletOutcome() if "gevent.monkey" in sys.modules else SimpleQueue()
        call.settle = outcomes.put  # type: ignore[method-assign]
        try:
            self._records.append((call, *record))
            self.note_awaited()
            outcome: RecordMetadata | BaseException = outcomes.get()
        except BaseException:
            call.is_raised, call.caller = False, current_thread()
            self.note_cancelled()
            raise
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome

    def note_awaited(self) -> None:
        """Tell the producer that a caller is waiting, so that queued records skip the linger on an idle connection."""
        self._is_awaited = True
        # Even if a call is due: this may be a signal handler, whose thread has yet to wake the loop.
        wake_up, is_woken = self._background.wake_up, False
        try:
            if wake_up is not None:
                self._due[self._take] = None
                wake_up()
                is_woken = True
        except OSError as error:
            if error.errno is None:  # a signal handler's TimeoutError
                raise
        finally:
            if not is_woken:
                self._wake()

    def refuse_in_loop(self) -> None:
        if self._background.is_caller():
            self._background.check_caller()

    def note_cancelled(self) -> None:
        with suppress(OttlaError, RuntimeError):  # the client is closed
            self._wake()  # the caller may have been interrupted before it did
            self._background.call_soon(self._inner._note_cancelled)

    def note_resolved(self, count: int) -> None:
        self.resolved += count

    def flush_at_exit(self) -> None:
        """Flush the records sent since the last call, with a timeout. After one timeout, later calls do not flush."""
        sent, is_flushed = self.sent, False
        if self._flushed_at_exit == sent or self._background.is_caller():
            return
        if not self._exit_timeouts:
            with suppress(TimeoutError):
                is_flushed = self._background.run(self._inner._flush_at_exit, STOP_TIMEOUT_S)
        self._flushed_at_exit = sent  # only now: SIGTERM may interrupt this flush, and its handler must wait too
        self._exit_timeouts += not is_flushed
        if self._exit_timeouts == 2:
            log.warning("The flush at exit has timed out, so the records that exit handlers still send may be lost.")

    def _wake(self) -> None:
        try:
            self._background.call_once(self._take)
        except Exception as error:
            if self._background.loop is None:  # otherwise a signal handler has raised it
                self.fail_untaken(error)  # other threads may rely on this call
            raise

    def fail_untaken(self, error: Exception) -> None:
        with suppress(IndexError):
            while True:
                self._records.popleft()[0].settle(error)

    def _take_all(self) -> None:
        is_awaited, self._is_awaited = self._is_awaited, False  # first, since callers set it after their record
        self._untaken_bytes = 0
        queued = self._records
        records: HandedOver = deque()
        if len(queued) == 1:
            records.append(queued.popleft())
        else:
            records.extend(map(deque.popleft, repeat(queued, len(queued))))
        self._inner._take(records, is_awaited=is_awaited)

    def check_backlog(self) -> None:
        """Apply backpressure: wait while the buffer is full, or too many records are unacknowledged.

        If the brokers acknowledge nothing for STALLED_S, this stops waiting and accepts records up to a hard limit,
        beyond which it raises BufferFull. Backpressure is needed even with fast brokers, because a caller that does
        nothing but send is faster than the event loop.
        """
        if not self.next_check:
            flush_if_terminated()
        elif self.sent - self.resolved >= CHECK_INTERVAL:
            time.sleep(0)  # after each system call, the loop would wait 5 ms for the GIL
        unchecked_bytes, self._unchecked_bytes = self._unchecked_bytes, 0
        if self._wait_for_space():
            self._excess_bytes = 0
        else:
            self._excess_bytes += unchecked_bytes
            if (unresolved := self.sent - self.resolved) >= UNRESOLVED_MAX or self._excess_bytes >= STALLED_BYTES_MAX:
                hint = "The cluster is down or overloaded. Call flush(), which waits, and send the record again."
                raise BufferFull(f"{unresolved} records are not acknowledged yet.", hint=hint)
        self.next_check = min(self.sent + CHECK_INTERVAL, self.resolved + UNRESOLVED_MAX)

    def _wait_for_space(self) -> bool:
        """Block until the buffer has space, and return True.

        Gives up and returns False after STALLED_S without an acknowledgement or a moving upload.
        In the event loop it never waits.
        """
        while True:
            is_full, progress = self._inner._backlog()
            is_full = is_full or (len(due_callbacks.pending) >= UNRESOLVED_MAX and not is_in_callback())
            now_s, unresolved = _monotonic(), self.sent - self.resolved
            if progress != self._progress[0] or not unresolved:
                self._progress = progress, now_s
            if not is_full and self._untaken_bytes < 2 * CHECK_INTERVAL_BYTES and unresolved < UNRESOLVED_MAX:
                return True
            if now_s - self._progress[1] >= STALLED_S or self._background.is_caller():
                return False
            self.note_awaited()
            time.sleep(POLL_S)  # unlike a lock, this also works under gevent and in a signal handler


# --- waiters ----------------------------------------------------------------------------------------------------------


class _BlockedCall(Waiter):
    """The waiter of a thread that is blocked in ``send``. That replaces ``settle``, to be woken without Python code."""

    is_raised = True

    def is_abandoned(self) -> bool:
        return not self.is_raised


class _GreenletOutcome:
    """Takes the place of a SimpleQueue for one outcome, and blocks only the calling greenlet."""

    def __init__(self) -> None:
        self._future = CallFuture[Any]()
        self.put = self._future.settle

    def get(self) -> Any:
        return self._future._wait(None)


class SendFuture(CallFuture[T], LazyWaiter):
    """The future of ``send_nowait``. While nobody listens, it reads its outcome from its batch's receipt.

    The event loop stores ``_receipt``, and then reads ``_listeners``. A caller does so in the opposite order.
    """

    _receipt: Receipt | None = None
    _index = 0

    def __init__(self, handover: Handover) -> None:
        self._handover = handover
        self.caller = current_thread()

    def settle(self, outcome: object) -> None:
        if self._receipt is None:
            self._handover.resolved += self.record_count
        super().settle(outcome)

    def link(self, receipt: Receipt, index: int) -> None:
        self._index = index
        self._receipt = receipt
        if receipt.on_complete is None:
            receipt.on_complete = self._handover.note_resolved
        if self._listeners is not None:
            receipt.watch(self, index)

    def is_abandoned(self) -> bool:
        return self._decided is CANCELLED

    def _current_outcome(self) -> Any:
        if self._outcome is UNRESOLVED and self._receipt is not None:
            return self._receipt.outcome(self._index, UNRESOLVED)
        return self._outcome

    def _note_observed(self) -> None:
        if self._receipt is not None:
            self._receipt.watch(self, self._index)

    def _note_awaited(self) -> None:
        self._handover.refuse_in_loop()
        self._handover.note_awaited()

    def _note_cancelled(self) -> None:
        self._handover.note_cancelled()
