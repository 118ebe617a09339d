"""Finds the nodes that work much worse than the others (pure functions).

Kafka leaves this to Cruise Control's SlowBrokerFinder. A delay is a fault if it is sustained, and at least FACTOR times
its *reference* plus a margin. The reference is the same measurement on other machines, so that a uniform overload has
no outlier. Only hung disk work, a full disk and an unreachable peer need no reference.

A *link* is a pair of nodes, with the worse of its two directions. If most links of a node are bad, the node is faulty.
Otherwise the link is, and one of its ends is named.

These delays are no faults:

- the usual round-trip time between two racks, and any replication delay between distant racks;
- the event loop lag of a node that gets about as much CPU time as the others, and uses it;
- the queueing in the disk or the network of the node that moves the most bytes.

A node that is already a *known* outlier is judged by its worst delay instead of the sustained one (hysteresis).
"""

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from statistics import median_high, median_low
from typing import NamedTuple

from ottla.log.model import BrokerId
from ottla.protocol.addresses import Address
from ottla.protocol.health import Outlier

from ..metadata.image import Broker
from .evidence import NOTICEABLE_S, UNREACHABLE_S, Delay, HealthReport

FACTOR = 3
SYNC_MARGIN_S = FOLLOWER_MARGIN_S = 0.05
LEADER_MARGIN_S = 0.25
DISK_MARGIN_S = 0.5
HUNG_S = 10.0
DISTANT_S = 0.005
"""The usual round-trip time from which on two racks are distant."""
BUSY_CPU, SATURATED_CPU, SATURATED_LAG_S = 0.12, 0.5, 0.003
LAGS_PER_ROUND_TRIP = 8
"""A probe waits for several turns of each event loop."""
BUSIEST_FACTOR, BUSY_RATE, QUEUEING_S = 1.5, 1e6, 0.25
COMPARABLE_SHARE = 0.7


class _Link(NamedTuple):
    ends: tuple[BrokerId, BrokerId]
    delay: Delay
    distance_s: float  # the usual round-trip time, if the ends are in different racks
    explained_s: float  # by load
    unreachable: tuple[BrokerId, ...]  # the ends that the other one cannot reach

    def other(self, node: BrokerId) -> BrokerId:
        return self.ends[self.ends[0] == node]

    @property
    def reference_s(self) -> float:
        """What this link contributes to a reference: its worst delay beyond the distance."""
        return max(0.0, self.delay.worst_s - self.distance_s)

    def exceeds(self, delay_s: float, reference_s: float, distance_s: float | None = None) -> bool:
        """Return whether the link is bad. It may vary in proportion to ``distance_s``, by default its own distance."""
        usual_s = self.distance_s + (FACTOR - 1) * (self.distance_s if distance_s is None else distance_s)
        return bool(self.unreachable) or delay_s >= usual_s + FACTOR * reference_s + NOTICEABLE_S + self.explained_s


def find_outliers(
    brokers: Mapping[BrokerId, Broker],
    reports: Mapping[BrokerId, HealthReport],
    known: Collection[BrokerId],
    controller: BrokerId | None,
) -> list[Outlier]:
    """Return the outliers among the nodes with ``reports``, each with its most specific cause."""
    facts = _Comparison(brokers, reports, known)
    found: dict[BrokerId, Outlier] = {}
    for check in (facts.hung_disk, facts.full_disk, facts.bad_links, facts.slow_disk):
        found |= {node: outlier for node in sorted(reports.keys() - found) if (outlier := check(node))}
    for outlier in facts.single_links(set(found), controller):
        found.setdefault(outlier.node, outlier)
    # Any other fault also delays replication, at nodes that are not to blame.
    if not found and not facts.is_fault_emerging():
        for check in (facts.slow_follower, facts.slow_leader):
            found = found or {node: outlier for node in sorted(reports) if (outlier := check(node))}
    return list(found.values())


class _Comparison:
    """The reports of one moment. Each public method checks one kind of fault."""

    def __init__(
        self, brokers: Mapping[BrokerId, Broker], reports: Mapping[BrokerId, HealthReport], known: Collection[BrokerId]
    ) -> None:
        self._brokers, self._reports, self._known = brokers, reports, known
        self._usual_s: dict[frozenset[str | None], float] = {}  # by pair of racks
        self._load_s: dict[BrokerId, float] = {}
        pairs = {(min(a, b), max(a, b)) for a, report in reports.items() for b in report.peers if b in reports}
        for node, report in reports.items():
            for peer, probes in report.peers.items():
                if peer in reports and len(racks := self._racks(node, peer)) == 2:
                    self._usual_s[racks] = min(probes.usual_s, self._usual_s.get(racks, math.inf))
        self._links = [self._link(*pair) for pair in sorted(pairs)]
        self._links_of: defaultdict[BrokerId, list[_Link]] = defaultdict(list)
        for link in self._links:
            for end in link.ends:
                self._links_of[end].append(link)
        self._best_s = min((link.reference_s for link in self._links), default=0.0)

    # --- disks -------------------------------------------------------------------------------------------------------

    def hung_disk(self, node: BrokerId) -> Outlier | None:
        own = self._reports[node]
        if own.unfinished_s < HUNG_S:
            return None
        evidence = f"a {own.unfinished_kind} of its disk has not finished for {_span(own.unfinished_s)}"
        if own.unfinished_s < FACTOR * min((each.disk_work.worst_s for each in self._others(node)), default=0.0):
            return Outlier(node, "disk_hung", evidence, note="It is not demoted, because all other disks are slow too.")
        return Outlier(node, "disk_hung", evidence)

    def full_disk(self, node: BrokerId) -> Outlier | None:
        if not (share := self._reports[node].full_share):
            return None
        return Outlier(node, "disk_full", "its disk is full" if share == 1 else "one of its disks is full")

    def slow_disk(self, node: BrokerId) -> Outlier | None:
        own = self._reports[node]
        if own.disk_work.worst_s < SYNC_MARGIN_S or not (others := self._others(node)):
            return None
        if own.disk_rate >= BUSY_RATE and self._is_busiest(node, lambda report: report.disk_rate):
            return None
        # The event loop notes the end of the work. If it is saturated, the threads also wait for the GIL.
        lag_s = own.loop_lag.worst_s * (2 * LAGS_PER_ROUND_TRIP if self._is_saturated(node) else 2)
        # A sync cannot be compared while no other node waits for one.
        syncs_s = max(each.awaited_syncs.worst_s for each in others) or math.inf
        for what, delay, reference_s, margin_s in (
            ("syncs", own.awaited_syncs, syncs_s, SYNC_MARGIN_S),
            ("syncs or reads", own.disk_work, max(each.disk_work.worst_s for each in others), DISK_MARGIN_S),
        ):
            if (delay_s := self._level(delay, node)) >= FACTOR * reference_s + margin_s + lag_s:
                return Outlier(node, "disk_slow", f"its {what} take {_against(delay_s, reference_s)} on other nodes")
        return None

    # --- links -------------------------------------------------------------------------------------------------------

    def bad_links(self, node: BrokerId) -> Outlier | None:
        """Return the node as an outlier if most of its links are bad."""
        bad, reference_s = self._most_links(node, lambda link: self._level(link.delay, node))
        if not bad:
            return None
        if cut := [link for link in bad if link.unreachable]:
            return Outlier(node, "unreachable", self._unreachable_text(node, cut))
        delay_s = median_low(self._level(link.delay, node) for link in bad)
        peers = names(link.other(node) for link in bad)
        reference_s += median_low(link.distance_s for link in bad)
        evidence = f"its round trips to {peers} take {_against(delay_s, reference_s)} normally"
        return self._lacks_cpu(node, delay_s) or Outlier(node, "network", evidence)

    def single_links(self, faulty: Collection[BrokerId], controller: BrokerId | None) -> Iterator[Outlier]:
        """Yield one end of each bad link between nodes whose other links are good."""
        for link in self._links:
            delay_s = self._level(link.delay, *link.ends)
            if not link.exceeds(delay_s, self._best_s) or any(end in faulty for end in link.ends):
                continue
            machines = self._machines(link.ends)
            beside = [
                each for end in link.ends for each in self._links_of[end] if self._machines(each.ends) != machines
            ]
            reference_s = max((each.reference_s for each in beside), default=math.inf)
            if not link.exceeds(delay_s, reference_s) or any(map(self._is_being_cut_off, link.ends)):
                continue
            node = self._end_to_name(link, controller)
            peer = link.other(node)
            if link.unreachable:
                yield Outlier(node, "link_cut", self._unreachable_text(node, [link]), peer)
            else:
                evidence = (
                    f"its round trips to n{peer} take {_against(delay_s, reference_s + link.distance_s)} normally"
                )
                yield Outlier(node, "link_slow", evidence, peer)

    def is_fault_emerging(self) -> bool:
        """Return whether a link or a disk is stalled, but not yet for long enough to be named."""
        return any(self._is_silent(link) for link in self._links) or any(
            report.unfinished_s >= HUNG_S / 2 for report in self._reports.values()
        )

    def _most_links(self, node: BrokerId, level: Callable[[_Link], float]) -> tuple[list[_Link], float]:
        """Return a node's bad links if they are the majority and lead to several machines, and their reference."""
        own = self._links_of[node]
        # A node that is near another rack is not excused by the distance of a third one.
        nearest_s = min((link.distance_s for link in own if link.distance_s), default=0.0)
        if not any(link.exceeds(level(link), self._best_s, 0.0) for link in own):
            return [], 0.0
        ignored = self._machines([node])
        others = [link for link in self._links if ignored.isdisjoint(self._machines(link.ends))]
        others = [link for link in others if not any(end in self._known for end in link.ends)] or others
        if not (delays := [link.reference_s for link in others if not link.unreachable]):
            return [], 0.0
        reference_s = median_low(delays)
        bad = [link for link in own if link.exceeds(level(link), reference_s, min(nearest_s, link.distance_s))]
        is_most = 2 * len(bad) > len(own) and len(self._machines(link.other(node) for link in bad)) > 1
        return bad if is_most else [], reference_s

    def _is_being_cut_off(self, node: BrokerId) -> bool:
        """Return whether a further link of a node is about to count as cut. Probes do not fail at the same moment."""
        return any(self._is_silent(link) and not link.unreachable for link in self._links_of[node])

    def _is_silent(self, link: _Link) -> bool:
        probes = (self._reports[end].peers.get(link.other(end)) for end in link.ends)
        return any(each is not None and each.silent_s >= UNREACHABLE_S / 2 for each in probes)

    def _end_to_name(self, link: _Link, controller: BrokerId | None) -> BrokerId:
        def rank(end: BrokerId) -> tuple[int, bool, bool, bool, int]:
            bad = (each for each in self._links_of[end] if each.exceeds(each.delay.worst_s, self._best_s))
            machines = self._machines(each.other(end) for each in bad)
            return len(machines), end in self._known, end in link.unreachable, end != controller, end

        return max(link.ends, key=rank)

    def _unreachable_text(self, node: BrokerId, cut: list[_Link]) -> str:
        if callers := [link.other(node) for link in cut if node in link.unreachable]:
            return cannot_reach(callers, self._brokers[node])
        return f"it cannot reach {names(link.other(node) for link in cut)}"

    def _link(self, first: BrokerId, second: BrokerId) -> _Link:
        directions = {b: each for a, b in ((first, second), (second, first)) if (each := self._reports[a].peers.get(b))}
        delay = Delay(*map(max, zip(*(each.round_trip for each in directions.values()), strict=True)))
        explained_s = 0.0
        if delay.worst_s >= NOTICEABLE_S:
            explained_s += self._explained_by_load_s(first) + self._explained_by_load_s(second)
        unreachable = tuple(end for end, each in directions.items() if each.silent_s >= UNREACHABLE_S)
        return _Link((first, second), delay, self._distance_s(first, second), explained_s, unreachable)

    # --- replication -------------------------------------------------------------------------------------------------

    def slow_follower(self, node: BrokerId) -> Outlier | None:
        """Return the node as an outlier if most leaders wait much longer for it than for their other followers."""
        leaders = [leader for leader, report in self._reports.items() if node in report.followers]
        leaders = [leader for leader in leaders if leader not in self._known]  # the delay may be their own fault
        if all(self._reports[leader].followers[node].worst_s < FOLLOWER_MARGIN_S for leader in leaders):
            return None
        slow, compared = {}, 0
        for leader in leaders:
            delays = self._comparable_followers(leader)
            others = [each.worst_s for other, each in delays.items() if self._is_elsewhere(other, node)]
            if node in delays and others:
                compared += 1
                if (delay_s := self._level(delays[node], node)) >= FACTOR * max(others) + FOLLOWER_MARGIN_S:
                    slow[leader] = delay_s, max(others)
        if not slow or 2 * len(slow) < compared or self._fills_its_link(node):
            return None
        delay_s, reference_s = max(slow.values())
        evidence = f"it acknowledges the records of {names(slow)} after {_against(delay_s, reference_s)} for others"
        return self._lacks_cpu(node, delay_s) or Outlier(node, "follower", evidence)

    def slow_leader(self, node: BrokerId) -> Outlier | None:
        """Return the node as an outlier if it waits much longer for all its followers than other leaders do."""
        own = self._reports[node]
        if not any(each.worst_s >= LEADER_MARGIN_S for each in own.followers.values()):
            return None
        delays, others = self._comparable_followers(node), self._others(node)
        if len(self._machines(delays)) < 2 or self._is_saturated(node) or self._fills_its_link(node, rate_min=0.0):
            return None
        reference_s = max(
            self._best_s,
            *(report.disk_work.worst_s for report in others),
            *(each.worst_s for report in others for other, each in report.followers.items() if other != node),
        )
        delay_s = min(self._level(each, node) for each in delays.values())
        if delay_s < FACTOR * reference_s + LEADER_MARGIN_S:
            return None
        return Outlier(
            node, "leader", f"its records reach {names(delays)} after {_against(delay_s, reference_s)} elsewhere"
        )

    def _comparable_followers(self, leader: BrokerId) -> dict[BrokerId, Delay]:
        return {
            node: delay
            for node, delay in self._reports[leader].followers.items()
            if node in self._reports and self._distance_s(leader, node) < DISTANT_S
            if delay.worst_s < FOLLOWER_MARGIN_S or not self._is_saturated(node)
        }

    # --- load and distance -------------------------------------------------------------------------------------------

    def _lacks_cpu(self, node: BrokerId, delay_s: float) -> Outlier | None:
        own = self._reports[node]
        if own.loop_lag.worst_s < max(NOTICEABLE_S, delay_s / LAGS_PER_ROUND_TRIP) or self._is_saturated(node):
            return None
        lag = _span(own.loop_lag.worst_s)
        return Outlier(node, "cpu", f"its event loop lags by {lag}, and it gets {own.cpu_share * 100:.0f} % of a core")

    def _explained_by_load_s(self, node: BrokerId) -> float:
        if node not in self._load_s:
            lag_s = self._reports[node].loop_lag.worst_s if self._is_saturated(node) else 0.0
            self._load_s[node] = LAGS_PER_ROUND_TRIP * lag_s + QUEUEING_S * self._fills_its_link(node)
        return self._load_s[node]

    def _is_saturated(self, node: BrokerId) -> bool:
        """Return whether a node's own work keeps its event loop busy."""
        own = self._reports[node]
        if own.cpu_share >= SATURATED_CPU or own.loop_lag.worst_s < SATURATED_LAG_S:
            return own.cpu_share >= SATURATED_CPU
        others = self._others(node) or [own]
        usual = median_low(each.cpu_share for each in others)
        if median_high(each.loop_lag.worst_s for each in others) >= NOTICEABLE_S:  # the others lack CPU time too
            return own.cpu_share >= usual / 2
        return own.cpu_share >= max(BUSY_CPU, COMPARABLE_SHARE * usual)

    def _fills_its_link(self, node: BrokerId, rate_min: float = BUSY_RATE) -> bool:
        """Return whether a node moves the most bytes, and no node's link is known to carry much more."""
        peak = max(each.network_rate_peak for each in self._reports.values())
        is_high = self._reports[node].network_rate >= max(rate_min, COMPARABLE_SHARE * peak)
        return is_high and self._is_busiest(node, lambda report: report.network_rate)

    def _is_busiest(self, node: BrokerId, rate: Callable[[HealthReport], float]) -> bool:
        others = [rate(each) for each in self._others(node)]
        return rate(self._reports[node]) >= BUSIEST_FACTOR * median_low(others or [0.0])

    def _distance_s(self, first: BrokerId, second: BrokerId) -> float:
        return self._usual_s.get(self._racks(first, second), 0.0)

    def _racks(self, first: BrokerId, second: BrokerId) -> frozenset[str | None]:
        return frozenset((self._brokers[first].rack, self._brokers[second].rack))

    def _level(self, delay: Delay, *accused: BrokerId) -> float:
        return delay.worst_s if any(node in self._known for node in accused) else delay.sustained_s

    def _others(self, node: BrokerId) -> list[HealthReport]:
        return [report for other, report in self._reports.items() if self._is_elsewhere(other, node)]

    def _is_elsewhere(self, first: BrokerId, second: BrokerId) -> bool:
        return self._brokers[first].failure_domain != self._brokers[second].failure_domain

    def _machines(self, nodes: Iterable[BrokerId]) -> set[str | BrokerId]:
        return {self._brokers[node].failure_domain for node in nodes}


def cut_off(own: Broker, report: HealthReport) -> Outlier:
    """Return the diagnosis of a node that reaches some peer, but has no contact with that peer's controller."""
    silent = [number for number, each in report.peers.items() if each.silent_s >= UNREACHABLE_S / 2]
    note = "It is fenced until it has contact with the controller."
    if not silent:
        evidence = f"the quorum's leader does not reach it at {Address(own.host, own.port)}"
        return Outlier(own.broker_id, "unreachable", evidence, note=note)
    peer = silent[0] if len(silent) == 1 else None
    return Outlier(own.broker_id, "link_cut", f"it cannot reach {names(silent)}", peer, note=note)


def cannot_reach(callers: Iterable[BrokerId], target: Broker) -> str:
    """Return the evidence that these nodes get no response from ``target``."""
    return f"{names(callers)} cannot reach it at {Address(target.host, target.port)}"


def names(nodes: Iterable[BrokerId]) -> str:
    """Return a short enumeration, such as "n1, n2 and 5 more"."""
    found = [f"n{node}" for node in sorted(nodes)]
    if len(found) > 4:
        found[3:] = [f"{len(found) - 3} more"]
    return " and ".join(filter(None, (", ".join(found[:-1]), found[-1])))


def _against(delay_s: float, reference_s: float) -> str:
    return f"{_span(delay_s)}, against {_span(reference_s)}"


def _span(seconds: float) -> str:
    return f"{max(1.0, seconds * 1000):.0f} ms" if seconds < 2 else f"{seconds:,.0f} s"
