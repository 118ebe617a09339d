"""Lasting faults of the simulated network, as TCP shows them: bandwidth, delay, loss, cuts, firewalls and a small MTU.

A connection that no such fault affects sends each write at once and as a whole. An affected one has a Flow, which is
its sender's queue. The flow sends pieces of it when its links have the bandwidth, and waits for a retransmission
timeout after a loss. Flows share a link by max-min fairness, so a small message passes another connection's backlog,
but not that of its own. There is no slow start.
"""

import asyncio
import math
from collections import Counter
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .network import Network, Pair, SimulatedTransport

SEGMENT_BYTES = 1448
TICK_S = 0.01  # a saturated link sends pieces so often
RETRANSMISSION_S = 0.2  # the first timeout; it doubles with each further loss
RETRANSMISSION_S_MAX = 120.0
ROUND_TRIP_S_MIN = 0.002
KERNEL_BUFFER_BYTES = (128 << 10, 4 << 20)  # Linux tunes a send buffer to the bandwidth-delay product


@dataclass(eq=False)
class Link:
    """One direction of a host's link: a token bucket. While it is saturated, its queue delays all by ``queue_s``."""

    bytes_per_s: float
    queue_s: float
    tokens: float = 0.0
    filled_at_s: float = 0.0
    saturated_until_s: float = 0.0

    def fill(self, now: float) -> None:
        burst = max(SEGMENT_BYTES, self.bytes_per_s * TICK_S)
        self.tokens = min(burst, self.tokens + (now - self.filled_at_s) * self.bytes_per_s)
        self.filled_at_s = now


@dataclass(eq=False)
class Flow:
    """What one end of a connection has written, and its kernel has not sent."""

    sender: "SimulatedTransport"
    pair: "Pair"
    unsent: bytearray = field(default_factory=bytearray)
    end: Any = None  # of the connection; it follows the data
    not_before_s: float = 0.0
    losses: int = 0  # in a row
    too_large_at: int | None = None  # the position in ``unsent`` of the first write that exceeds the MTU


class Links:
    """The lasting faults of one network, and the flows that wait because of them."""

    def __init__(self, network: "Network", rng: Random) -> None:
        self.incoming: dict[str, Link] = {}
        self.outgoing: dict[str, Link] = {}
        self.delays_s: dict[Pair, float] = {}
        self.losses: dict[Pair, float] = {}
        self.mtus: dict[Pair, int] = {}
        self.cuts: set[Pair] = set()
        self.closed: dict[Pair, bool] = {}  # (dialer, listener) -> whether the firewall rejects; otherwise it drops
        self.are_faulty = False
        self._network = network
        self._rng = rng
        self._flows: dict[SimulatedTransport, Flow] = {}
        self._timer: asyncio.TimerHandle | None = None

    def _faults(self) -> tuple[Any, ...]:
        return self.incoming, self.outgoing, self.delays_s, self.losses, self.mtus, self.cuts, self.closed

    def changed(self) -> None:
        """Apply a change of the faults to the flows that wait."""
        self.are_faulty = any(self._faults())
        if self._flows:
            self._wake_at(self._network.loop.now)

    def heal(self) -> None:
        for faults in self._faults():
            faults.clear()
        self.changed()

    def dispose(self) -> None:
        self._flows.clear()
        self._timer = None

    def drops_syn(self, pair: "Pair") -> bool:
        if pair in self.cuts or self.closed.get(pair) is False:
            return True
        return any(self._is_lost(direction) for direction in (pair, pair[::-1]))

    def kernel_buffer_bytes(self, pair: "Pair") -> int:
        """Return how many bytes a kernel takes before its transport has to buffer; 0 without a limit or a delay."""
        rate = min((link.bytes_per_s for link in self._links(pair)), default=math.inf)
        if rate == math.inf and pair not in self.delays_s:
            return 0
        least, most = KERNEL_BUFFER_BYTES
        return int(min(most, max(least, 2 * rate * self._round_trip_s(pair))))

    def take(self, sender: "SimulatedTransport", data: Any) -> bool:
        """Queue a write or the end of a connection, if a fault affects it. Returns whether one does."""
        flow = self._flows.get(sender)
        if flow is None:
            if not self.are_faulty or not self._affects(sender):
                return False
            flow = self._flows[sender] = Flow(sender, sender.pair)
        if isinstance(data, bytes):
            if flow.too_large_at is None and len(data) > self.mtus.get(flow.pair, math.inf):
                flow.too_large_at = len(flow.unsent)
            flow.unsent += data
        else:
            if data.error is not None:  # a reset does not wait for the data
                flow.unsent.clear()
                flow.too_large_at = None
            flow.end = data
        self._wake_at(max([self._network.loop.now, *(link.saturated_until_s for link in self._links(flow.pair))]))
        return True

    def discard(self, sender: "SimulatedTransport") -> None:
        self._flows.pop(sender, None)

    def _affects(self, sender: "SimulatedTransport") -> bool:
        pair = sender.pair
        is_impaired = pair in self.losses or pair in self.mtus or pair in self.delays_s
        return is_impaired or bool(self._links(pair)) or self._is_cut(sender)

    def _is_cut(self, sender: "SimulatedTransport") -> bool:
        return sender.pair in self.cuts or (sender.pair if sender.dialed else sender.pair[::-1]) in self.closed

    def _is_lost(self, pair: "Pair") -> bool:
        return pair in self.losses and self._rng.random() < self.losses[pair]

    def _links(self, pair: "Pair") -> list[Link]:
        if pair[0] == pair[1]:
            return []
        return [link for link in (self.outgoing.get(pair[0]), self.incoming.get(pair[1])) if link is not None]

    def _round_trip_s(self, pair: "Pair") -> float:
        return ROUND_TRIP_S_MIN + self.delays_s.get(pair, 0.0) + self.delays_s.get(pair[::-1], 0.0)

    def _wake_at(self, when: float) -> None:
        if self._timer is not None:
            if self._timer.when() <= when:
                return
            self._timer.cancel()
        loop = self._network.loop
        self._timer = loop.call_at(when, self._send, context=loop.context_of(""))

    def _send(self) -> None:
        """Give each flow its share. The shortest go first, and leave what they do not need to the others."""
        self._timer = None
        now = self._network.loop.now
        moving = [flow for flow in self._flows.values() if not self._is_stalled(flow)]
        due = sorted((flow for flow in moving if flow.not_before_s <= now), key=lambda flow: len(flow.unsent))
        sharing = Counter(link for flow in due for link in self._links(flow.pair))
        for link in sharing:
            link.fill(now)
        for flow in due:
            self._send_piece(flow, sharing, now)
            sharing.subtract(self._links(flow.pair))
        for flow in moving:
            if flow.unsent:
                self._wake_at(flow.not_before_s if flow.not_before_s > now else now + TICK_S)
                continue
            del self._flows[flow.sender]
            if flow.end is not None:
                self._network.fly(flow.sender, flow.end)

    def _is_stalled(self, flow: Flow) -> bool:
        if flow.pair not in self.mtus:
            flow.too_large_at = None
        return flow.too_large_at == 0 or self._is_cut(flow.sender) or self._network.is_blocked(*flow.pair)

    def _send_piece(self, flow: Flow, sharing: Counter[Link], now: float) -> None:
        if self._is_lost(flow.pair):
            timeout_s = (RETRANSMISSION_S + self._round_trip_s(flow.pair)) * 2**flow.losses
            flow.not_before_s = now + min(timeout_s, RETRANSMISSION_S_MAX)
            flow.losses += 1
            self._network.effects["resent"] += 1
            return
        flow.losses = 0
        size = flow.too_large_at or len(flow.unsent)
        if loss := self.losses.get(flow.pair):
            window = int(SEGMENT_BYTES * 1.22 / math.sqrt(loss))  # the mean congestion window at this rate of loss
            if size > window:
                size, flow.not_before_s = window, now + self._round_trip_s(flow.pair)
        links = self._links(flow.pair)
        queue_s = sum(link.queue_s for link in links if link.saturated_until_s >= now)
        for link in links:
            if (share := int(link.tokens / sharing[link])) < size:
                size, link.saturated_until_s = share, now + TICK_S
        for link in links:
            link.tokens -= size
        if size:
            self._network.fly(flow.sender, bytes(flow.unsent[:size]), queue_s)
            del flow.unsent[:size]
            if flow.too_large_at is not None:
                flow.too_large_at -= size
