"""Probes the nodes of other machines, for their round-trip times and to find those that cannot be reached.

Replication alone would show nothing of an idle or new node, or of a link that only coordinators use. Probes go over the
coordinators' streams, and are larger than a packet, so that they also find an MTU black hole.

Each second, a few peers are probed in turn; the others keep their last result. A peer whose results vary is *watched*:
it gets several probes in each second, which makes packet loss visible. A peer whose last result is much worse than the
best one in its rack is probed out of turn, or in a large cluster one pause would look like a sustained delay.
"""

import asyncio
import math
from collections.abc import Callable
from statistics import fmean

import structlog

from ottla.common.clock import Clock
from ottla.log.model import BrokerId
from ottla.protocol.addresses import Address
from ottla.raft.controller.evidence import NOTICEABLE_S, UNREACHABLE_S, PeerReport, Window
from ottla.raft.metadata.image import Broker, MetadataImage

from ..peers.controller_channel import LinkLost
from ..peers.coordinator_messages import ProbeRequest, ProbeResponse
from ..peers.node_streams import SendToBroker
from ..resources.background_tasks import BackgroundTasks

log = structlog.get_logger(__name__)

PROBE = ProbeRequest(bytes(1_600))
IN_TURN, WATCHED_MAX = 4, 8
WATCHED_PROBES, WATCHED_PAUSE_S = 5, 0.17


def _is_worse(delay_s: float, other_s: float) -> bool:
    return delay_s >= 2 * other_s + NOTICEABLE_S


class _Peer:
    """The results for one peer, since it or this node was last fenced."""

    def __init__(self, broker: Broker, usual_s: float) -> None:
        self.broker = broker
        self.usual_s = usual_s  # infinite until a window is full
        self.window = Window()
        self.results_s: list[float] = []  # since the last sample
        self.last_s = 0.0
        self.probed_s = -math.inf
        self.asked_s: float | None = None  # when the first probe since the last response was sent
        self.is_reached = self.is_logged = False
        self.task: asyncio.Task[None] | None = None

    def sample(self, now_s: float) -> PeerReport:
        silent_s = 0.0 if self.asked_s is None else now_s - self.asked_s
        self.window.samples.append(fmean(self.results_s) if self.results_s else max(self.last_s, silent_s))
        self.results_s.clear()
        floor_s = self.window.floor_s()
        if all(self.window.samples):
            self.usual_s = min(self.usual_s, floor_s)
        return PeerReport(self.window.summary(), floor_s if self.usual_s == math.inf else self.usual_s, silent_s)

    @property
    def is_watched(self) -> bool:
        samples = [each for each in self.window.samples if each]
        has_varied = bool(samples) and _is_worse(max(samples), min(samples))
        mark = self.broker.degradation
        return has_varied or self.asked_s is not None or (mark is not None and mark.cause in ("network", "link_slow"))


class PeerProbes:
    """A node's probes. ``on_index`` gets each responding peer's metadata index, ``on_reached`` follows the first."""

    def __init__(
        self,
        local: BrokerId,
        clock: Clock,
        send: SendToBroker,
        tasks: BackgroundTasks,
        on_index: Callable[[BrokerId, int], None],
        on_reached: Callable[[], None],
    ) -> None:
        self._local, self._clock, self._send, self._tasks = local, clock, send, tasks
        self._on_index, self._on_reached = on_index, on_reached
        self._peers: dict[BrokerId, _Peer] = {}
        self._fenced_index = 0

    def follow(self, image: MetadataImage) -> None:
        """Take the peers from a new image, and probe a joining node at once, since it waits for that."""
        own = image.brokers.get(self._local)
        if own is None:
            return
        was_fenced, self._fenced_index = own.fenced_index != self._fenced_index, own.fenced_index
        before, self._peers = self._peers, {}
        for number, broker in sorted(image.brokers.items()):
            if broker.failure_domain == own.failure_domain:
                continue
            peer = before.get(number)
            if peer is None or peer.broker.broker_epoch != broker.broker_epoch:
                # A restart, which an operator tries first, must not turn a fault into the usual distance.
                peer = _Peer(broker, peer.usual_s if peer and peer.broker.rack == broker.rack else math.inf)
                if broker.never_served:
                    self._start(peer, 1)
            elif was_fenced or (peer.broker.fenced, peer.broker.fenced_index) != (broker.fenced, broker.fenced_index):
                peer = _Peer(broker, peer.usual_s)
            peer.broker, self._peers[number] = broker, peer

    @property
    def reached(self) -> tuple[BrokerId, ...]:
        """The joining nodes that have responded."""
        return tuple(number for number, peer in self._peers.items() if peer.is_reached and peer.broker.never_served)

    def sample(self) -> dict[BrokerId, PeerReport]:
        """Return the results for the active peers, and start the next probes. Call this once a second."""
        now_s = self._clock.monotonic()
        reports = {number: peer.sample(now_s) for number, peer in self._peers.items() if peer.broker.active}
        running = (peer for peer in self._peers.values() if peer.broker.active or peer.broker.never_served)
        idle = sorted((peer for peer in running if peer.task is None), key=lambda peer: peer.probed_s)
        best_s: dict[str | None, float] = {}
        for peer in idle:
            best_s[peer.broker.rack] = min(peer.last_s or math.inf, best_s.get(peer.broker.rack, math.inf))
        urgent = [peer for peer in idle if peer.is_watched or _is_worse(peer.last_s, best_s[peer.broker.rack])]
        for peer in urgent[:WATCHED_MAX]:
            self._start(peer, WATCHED_PROBES if peer.is_watched else 1)
        for peer in [peer for peer in idle if peer.task is None][:IN_TURN]:
            self._start(peer, 1)
        return {number: report for number, report in reports.items() if report.round_trip.worst_s}

    def _start(self, peer: _Peer, count: int) -> None:
        peer.probed_s = self._clock.monotonic()
        peer.task = self._tasks.begin(self._probe_repeatedly(peer, count), f"probe-{peer.broker.broker_id}")

    async def _probe_repeatedly(self, peer: _Peer, count: int) -> None:
        last_s = peer.probed_s + (count - 1) * WATCHED_PAUSE_S
        try:
            for _ in range(count):
                if not await self._probe(peer) or self._clock.monotonic() >= last_s:
                    return
                await asyncio.sleep(WATCHED_PAUSE_S)
        finally:
            peer.task = None

    async def _probe(self, peer: _Peer) -> bool:
        """Send one probe, and return whether it got a response."""
        broker, sent_s = peer.broker, self._clock.monotonic()
        asked_s = peer.asked_s = sent_s if peer.asked_s is None else peer.asked_s
        try:
            response = await self._send(broker.broker_id, PROBE)
        except LinkLost as lost:
            if self._clock.monotonic() - asked_s >= UNREACHABLE_S and not peer.is_logged:
                peer.is_logged, address = True, str(Address(broker.host, broker.port))
                log.warning("peer.unreachable", peer=broker.broker_id, address=address, problem=str(lost))
            return False
        peer.asked_s, peer.is_logged = None, False
        if peer.is_reached:  # the first probe may have opened the stream
            peer.last_s = self._clock.monotonic() - sent_s
            peer.results_s.append(peer.last_s)
        else:
            peer.is_reached = True
            self._on_reached()
        if isinstance(response, ProbeResponse):
            self._on_index(broker.broker_id, response.metadata_index)
        return True
