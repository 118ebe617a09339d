"""One budget for the memory that a node's clients use, at all ports together: ``inflight.bytes.max``.

Memory is counted in two ways.

* What exists already is only counted: complete requests (``take``), unsent responses and the buffers of connections
  (``Reservation.hold``). When the budget is ``full``, connections are not read. When it ``is_tight``, they are read in
  small steps, and fetch responses get smaller.
* What would be allocated is reserved first, as in Kafka's MemoryPool: a large request before its body is read, the work
  of an HTTP handler, and decompressed records. Reservations wait in turn, in one queue for each purpose and size class.

A queue gets at most a quarter of the budget, and the last eighth is kept for small reservations. So one kind of client
cannot stop the others. A queue that holds no memory always grants its first reservation. This prevents deadlocks, since
whoever holds memory waits only in the queue of a later purpose: requests, handlers, decompression, and then samples.

A slow client could keep its memory for long. While others wait for that memory, such a client is disconnected.

Replication and the quorum do not use the budget, so they never wait for it.
"""

import asyncio
import contextvars
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from typing import Literal, get_args

import structlog
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from ottla.wire.traffic import traffic_of

from .idle_timer import PROGRESS_MIN

log = structlog.get_logger(__name__)

MemoryPurpose = Literal["incomplete_requests", "handlers", "decompression", "samples", "responses", "remote"]

SIZE_CLASSES = (128 << 10, 4 << 20)
"""The largest small and the largest medium reservation."""
RESPONSE_BYTES_MIN = 16 << 10
"""The limit of a fetch response when no memory is free. A larger batch is sent from its file."""
UNSENT_RESPONSES_MIN = 2
"""This many large responses may always be unsent, however small the budget is."""
CONNECTION_BYTES, TLS_CONNECTION_BYTES = 24 << 10, 64 << 10
"""The objects and small buffers of a connection."""
CHECK_S = 1.0
SLOW_CHECKS = 3
"""A client's progress is measured over so many checks."""
SLOW_FRACTION = 10
"""A client is slow if it transfers under 1 / SLOW_FRACTION of its bytes in these checks: it would need over 30 s."""


class _Queue:
    """The reservations of one purpose and size class."""

    def __init__(self, purpose: MemoryPurpose, *, is_small: bool) -> None:
        self.purpose = purpose
        self.is_small = is_small
        self.held_bytes = 0
        self.waiting: dict[Reservation, tuple[int, Callable[[], object]]] = {}  # oldest first; size and callback


class Reservation:
    """A resizable share of the memory budget, initially empty. A ``with`` block releases it on exit.

    ``on_granted`` is called when a reservation is granted for which ``reserve`` has returned False.
    """

    __slots__ = ("_budget", "_on_granted", "_queue", "_queues", "is_waiting", "size")

    def __init__(self, budget: "MemoryBudget", purpose: MemoryPurpose, on_granted: Callable[[], object]) -> None:
        self._budget = budget
        self._queues = budget.queues[purpose]
        self._queue = self._queues[0]
        self._on_granted = on_granted
        self.size = 0
        self.is_waiting = False

    def __enter__(self) -> "Reservation":
        return self

    def __exit__(self, *error: object) -> None:
        self.release()

    def reserve(self, size: int) -> bool:
        """Release any bytes held so far, and request ``size``. False means the caller must wait for ``on_granted``."""
        return self._reserve(size, self._on_granted)

    async def acquire(self, size: int) -> None:
        """Release any bytes held so far, and wait until ``size`` bytes are reserved."""
        granted = asyncio.Event()
        if not self._reserve(size, granted.set):
            try:
                await granted.wait()
            except asyncio.CancelledError:
                self.release()
                raise

    def _reserve(self, size: int, on_granted: Callable[[], object]) -> bool:
        if self.size or self.is_waiting:
            self.release()
        if self.try_resize(size):
            return True
        self._queue, self.is_waiting = self._queues[bisect_left(SIZE_CLASSES, size)], True
        loop, context = asyncio.get_running_loop(), contextvars.copy_context()
        self._queue.waiting[self] = size, partial(loop.call_soon, on_granted, context=context)
        self._budget.note_waiting(1)
        return False

    def try_resize(self, size: int) -> bool:
        """Resize the reservation to ``size`` bytes if that needs no wait. Otherwise keep its size, and return False."""
        queue = self._queues[bisect_left(SIZE_CLASSES, size)]
        if queue.waiting or not self._budget.has_capacity(queue, size):
            return False
        self.hold(size)
        return True

    def hold(self, size: int) -> None:
        """Set the reservation to ``size`` bytes at once, even if that exceeds the budget."""
        before, self.size = self.size, size
        self._queue.held_bytes -= before
        self._queue = self._queues[bisect_left(SIZE_CLASSES, size)]
        self._queue.held_bytes += size
        self._budget.change(size - before)

    def depend_on(self, client: asyncio.WriteTransport | None) -> None:
        """Tie these bytes to a client's transfer, so that a slow client can be disconnected. None unties them."""
        if client is None:
            self._budget.clients.pop(self, None)
        elif self not in self._budget.clients:
            self._budget.watch(self, client)

    def release(self) -> None:
        """Return the reserved bytes to the budget, or stop waiting for them."""
        self._budget.clients.pop(self, None)
        if self.is_waiting:
            self.is_waiting = False
            del self._queue.waiting[self]
            self._budget.note_waiting(-1)
        elif self.size:
            self.hold(0)

    @property
    def queue(self) -> _Queue:
        return self._queue


class _Client:
    """The client connection that holds a reservation, with the counters by which a slow client is detected."""

    __slots__ = ("checks", "traffic_bytes", "transport")

    def __init__(self, transport: asyncio.WriteTransport) -> None:
        self.transport = transport
        self.checks = 0
        self.traffic_bytes = 0


class MemoryBudget:
    """Accounts for the memory that one node's clients use. While ``full`` is true, new requests must wait."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.full = self.is_tight = False
        self.used = 0
        self.peak = 0  # of ``used``; its reader may reset it
        self.refusals = 0  # HTTP requests that have waited too long
        self.queues = {
            purpose: [_Queue(purpose, is_small=not number) for number in range(len(SIZE_CLASSES) + 1)]
            for purpose in get_args(MemoryPurpose)
        }
        self.clients: dict[Reservation, _Client] = {}  # oldest first
        self._tight_bytes = limit * 3 // 4
        self._large_bytes_max = limit * 7 // 8
        self._queue_bytes_max = limit // 4
        self._request_bytes = 0
        self._connection_bytes = 0
        self._waiting = 0
        self._is_granting = False
        self._disconnected = Counter(dict.fromkeys(get_args(MemoryPurpose), 0))
        self._unlogged = 0
        self._capacity_available = asyncio.Event()
        self._capacity_available.set()
        self._idle: asyncio.Event | None = None  # while a caller waits for it
        self._timer: asyncio.TimerHandle | None = None

    # --- Complete requests --------------------------------------------------------------------------------------------

    def take(self, size: int) -> None:
        """Count a request of ``size`` bytes, which is in flight."""
        self._request_bytes += size
        self.used += size
        if self.used >= self._tight_bytes:
            self._update()

    def give(self, size: int) -> None:
        """Stop counting a request of ``size`` bytes, which has completed."""
        self._request_bytes -= size
        self.used -= size
        if self.is_tight:
            self._update()
        if self._idle is not None and not self._request_bytes:
            self._idle.set()
            self._idle = None

    async def wait(self) -> None:
        await self._capacity_available.wait()

    async def idle(self) -> None:
        """Wait until every request has completed."""
        while self._request_bytes:
            if self._idle is None:
                self._idle = asyncio.Event()
            await self._idle.wait()

    # --- Reservations, responses and connections ----------------------------------------------------------------------

    def reservation(self, purpose: MemoryPurpose, on_granted: Callable[[], object] = lambda: None) -> Reservation:
        return Reservation(self, purpose, on_granted)

    def response_bytes_max(self) -> int:
        """Return how many bytes of records the next response may have. A larger first batch is still sent."""
        if (free := self._queue_bytes_max - self.used) >= SIZE_CLASSES[-1]:  # the fast path: few responses are larger
            return free
        free = min(self._queue_bytes_max - self.held_bytes("responses"), self._large_bytes_max - self.used)
        return free if free > RESPONSE_BYTES_MIN else RESPONSE_BYTES_MIN

    def held_bytes(self, purpose: MemoryPurpose) -> int:
        small, medium, large = self.queues[purpose]
        return small.held_bytes + medium.held_bytes + large.held_bytes

    def count_connection(self, change: int, *, has_tls: bool) -> None:
        """Account for an opened (1) or closed (-1) connection. Connections are charged at most half of the budget."""
        before = self._counted_connection_bytes
        self._connection_bytes += change * (TLS_CONNECTION_BYTES if has_tls else CONNECTION_BYTES)
        self.change(self._counted_connection_bytes - before)

    @property
    def _counted_connection_bytes(self) -> int:
        return min(self._connection_bytes, self.limit // 2)

    # --- Called by reservations ---------------------------------------------------------------------------------------

    def has_capacity(self, queue: _Queue, size: int) -> bool:
        """Return whether ``size`` more bytes may be held in this queue."""
        used_max = self.limit if queue.is_small else self._large_bytes_max
        return not queue.held_bytes or (
            queue.held_bytes + size <= self._queue_bytes_max and self.used + size <= used_max
        )

    def change(self, size: int) -> None:
        """Add ``size``, which may be negative, to the bytes in use, and react if memory is or was tight."""
        self.used += size
        if self.used > self.peak:
            self.peak = self.used
        if self.is_tight or self.used >= self._tight_bytes:
            self._update()

    def note_waiting(self, change: int) -> None:
        """Count a reservation that begins (1) or ceases (-1) to wait."""
        self._waiting += change
        self._update()

    def watch(self, reservation: Reservation, transport: asyncio.WriteTransport) -> None:
        """Start to monitor the transfer speed of the client on which ``reservation`` depends.

        If it is for a large response, and unsent responses exceed half the budget, the clients with the oldest large
        responses are disconnected.
        """
        if _is_large_response(reservation) and self.held_bytes("responses") > self.limit // 2:
            others = [each for each in self.clients if _is_large_response(each)]
            for oldest in others[: max(0, len(others) + 1 - UNSENT_RESPONSES_MIN)]:
                if self.held_bytes("responses") > self.limit // 2:
                    self._disconnect(oldest)
        self.clients[reservation] = _Client(transport)

    # --- Granting -----------------------------------------------------------------------------------------------------

    def _update(self) -> None:
        if self._is_granting:
            return
        if self._waiting:
            self._grant()
        self.full = self.used >= self.limit
        self.is_tight = self.used >= self._tight_bytes or self._waiting > 0
        if self.full:
            self._capacity_available.clear()
        else:
            self._capacity_available.set()
        if self.full or self._waiting:
            self._check_later()

    def _grant(self) -> None:
        self._is_granting = True
        for queues in reversed(self.queues.values()):  # later purposes first: they complete requests
            for queue in reversed(queues):
                while queue.waiting:
                    first, (size, on_granted) = next(iter(queue.waiting.items()))
                    if not self.has_capacity(queue, size):
                        break
                    del queue.waiting[first]
                    first.is_waiting = False
                    self._waiting -= 1
                    first.hold(size)
                    on_granted()
        self._is_granting = False

    # --- Slow clients -------------------------------------------------------------------------------------------------

    def _check_later(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._check)

    def _check(self) -> None:
        """Disconnect clients that send or read too slowly while they hold memory for which others wait."""
        self._timer = None
        is_short = self.used >= self._tight_bytes and (self.full or self._waiting > 0)
        for reservation, client in list(self.clients.items()):
            if not reservation.size or not (is_short or reservation.queue.waiting):
                client.checks = 0
                continue
            if not client.checks % SLOW_CHECKS:
                before, client.traffic_bytes = client.traffic_bytes, sum(traffic_of(client.transport) or ())
                needed = min(reservation.size, max(PROGRESS_MIN, reservation.size // SLOW_FRACTION))
                if client.checks and client.traffic_bytes - before < needed:
                    self._disconnect(reservation)
            client.checks += 1
        if self._unlogged:
            hint = "They sent or read too slowly while others waited for memory. See inflight.bytes.max."
            log.warning("memory.clients_disconnected", count=self._unlogged, limit=self.limit, hint=hint)
            self._unlogged = 0
        if self.full or self._waiting:
            self._check_later()

    def _disconnect(self, reservation: Reservation) -> None:
        self._disconnected[reservation.queue.purpose] += 1
        self._unlogged += 1
        self._check_later()
        self.clients[reservation].transport.abort()
        reservation.release()

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def collect(self) -> Iterator[Metric]:
        used = GaugeMetricFamily("ottla_inflight_bytes", "Memory that clients use, by purpose", labels=["purpose"])
        used.add_metric(["requests"], self._request_bytes)
        used.add_metric(["connections"], self._counted_connection_bytes)
        for purpose in self.queues:
            used.add_metric([purpose], self.held_bytes(purpose))
        yield used
        yield GaugeMetricFamily("ottla_inflight_limit_bytes", "The setting inflight.bytes.max", value=self.limit)
        yield GaugeMetricFamily("ottla_inflight_waiting", "Requests that wait for memory", value=self._waiting)
        yield CounterMetricFamily(
            "ottla_inflight_refusals", "HTTP requests refused for lack of memory", value=self.refusals
        )
        closed = CounterMetricFamily(
            "ottla_inflight_disconnects", "Slow clients disconnected to free memory", labels=["purpose"]
        )
        for purpose, count in self._disconnected.items():
            closed.add_metric([purpose], count)
        yield closed


def _is_large_response(reservation: Reservation) -> bool:
    return reservation.queue.purpose == "responses" and not reservation.queue.is_small


class ArrivingMessage:
    """The reservation for the large message that a connection is receiving; see ``wire.message_memory``."""

    __slots__ = ("_on_granted", "_reservation", "_transport", "budget", "is_waiting")

    def __init__(self, budget: MemoryBudget, transport: asyncio.WriteTransport, on_granted: Callable[[], None]) -> None:
        self.budget = budget
        self._reservation = budget.reservation("incomplete_requests", self._granted)
        self._transport = transport
        self._on_granted = on_granted
        self.is_waiting = False

    def reserve(self, size: int) -> bool:
        self.is_waiting = not self._reservation.reserve(size)
        self._reservation.depend_on(self._transport)
        return not self.is_waiting

    def release(self) -> None:
        self.is_waiting = False
        self._reservation.release()

    def close(self) -> None:
        self.release()
        self._on_granted = lambda: None

    def _granted(self) -> None:
        if not self._reservation.is_waiting:
            self.is_waiting = False
            self._on_granted()
