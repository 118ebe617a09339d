"""Decides which outlier is demoted, when it returns, and when a new node may join. No I/O.

    healthy  -> outlier     outliers.py has named it twice in a row, or it is fenced again and again
    outlier  -> degraded    no other machine is degraded for an equally harmful cause, and another machine can take over
    degraded -> healthy     it has been no outlier for its backoff, or another machine needs the demotion more

A full disk is an exception to the limit of one machine: its node is demoted if a replica with room can take over.

The metadata has only the mark of a degraded node (``Degradation``). The rest is in the active controller's memory, and
a new controller begins each wait again. Times are the caller's monotonic seconds.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterator
from typing import NamedTuple, get_args

from msgspec.structs import replace

from ottla.log.model import BrokerEpoch, BrokerId
from ottla.protocol.config_tables import AUTO_DEMOTE
from ottla.protocol.health import Cause, Outlier

from ..metadata.commands import SetDegraded
from ..metadata.image import ALL_BROKERS, Broker, Degradation, MetadataImage
from .evidence import NOTICEABLE_S, HealthReport
from .outliers import SATURATED_CPU, cannot_reach, find_outliers

JUDGE_S = 1.0
FRESH_S = 5.0
"""An older report is ignored."""
SETTLE_S = 7.0
"""A new controller demotes nobody for this long: after an outage of the network, the links recover one by one."""
BACKOFF_S, BACKOFF_S_MAX, BACKOFF_RESET_S = 30.0, 3_600.0, 86_400.0
LOAD_DEPENDENT, LOAD_DEPENDENT_FACTOR = frozenset({"cpu", "leader"}), 4
"""A demotion takes away the load that has shown these faults, so a lack of evidence says less."""
STOPS_WRITES = frozenset({"disk_hung", "unreachable", "link_cut"})
JUDGED_ALONE = frozenset({"disk_hung", "disk_full", "flapping"})
FENCINGS, FENCINGS_S = 3, 60.0
JOIN_S = 3.0
"""A new node that has waited so long to be reached is reported."""

_CAUSES: tuple[str, ...] = get_args(Cause)


class _Report(NamedTuple):
    evidence: HealthReport
    received_s: float


class _Past(NamedTuple):
    demotions: int
    degraded_s: float  # when it was last seen degraded


def is_demotion_on(image: MetadataImage) -> bool:
    """Return whether the controller acts on its diagnosis."""
    mode = image.broker_configs.get(ALL_BROKERS, {}).get(AUTO_DEMOTE)
    return mode != "report"


def backoff_s(mark: Degradation) -> float:
    """Return for how long a degraded node must be no outlier before it returns."""
    first_s = BACKOFF_S * (LOAD_DEPENDENT_FACTOR if mark.cause in LOAD_DEPENDENT else 1)
    return min(first_s * 2.0 ** min(mark.count - 1, 16), BACKOFF_S_MAX)


def marked_outliers(image: MetadataImage) -> dict[BrokerId, Outlier]:
    """Return the degraded nodes, with the evidence from the time of their demotion."""
    return {
        number: Outlier(number, mark.cause, mark.evidence, mark.peer, is_degraded=not broker.is_unreached)
        for number, broker in sorted(image.brokers.items())
        if (mark := broker.degradation) is not None
    }


class Demotions:
    """The active controller's diagnosis. ``outliers`` is its result, which heartbeat responses carry to all nodes."""

    def __init__(self) -> None:
        self._past: dict[BrokerId, _Past] = {}
        self.clear(MetadataImage(), 0.0)

    def clear(self, image: MetadataImage, now: float) -> None:
        """Forget the evidence, because this node becomes or stops being the controller."""
        self.outliers = tuple(marked_outliers(image).values())
        self.full: tuple[BrokerId, ...] | None = None  # the nodes whose disks are all full, once all could report
        self._began_s, self._judged_s = now, -math.inf
        self._reports: dict[BrokerId, _Report] = {}
        self._named: set[BrokerId] = set()  # by the last judgement
        self._found: dict[BrokerId, Outlier] = {}  # by the last two
        self._faulty_s: dict[BrokerId, float] = {}  # when each degraded node was last an outlier, or away
        self._fenced_indexes: dict[BrokerId, tuple[BrokerEpoch, int]] = {}
        self._fencings: list[tuple[float, BrokerId, BrokerEpoch]] = []
        self._joining_s: dict[BrokerId, tuple[float, float]] = {}  # when each new node first and last asked

    def note(self, broker: Broker, report: HealthReport | None, applied_index: int, now: float) -> None:
        """Store a heartbeat's evidence. What a node has measured before it learned of its fencing is void."""
        if report is not None and applied_index >= broker.fenced_index:
            self._reports[broker.broker_id] = _Report(report, now)

    # --- new nodes ---------------------------------------------------------------------------------------------------

    def may_join(self, image: MetadataImage, broker: Broker, now: float) -> bool:
        """Return whether a new node may be unfenced, because the others have reached it."""
        if not is_demotion_on(image) or not self._unable_to_reach(image, broker):
            return True
        self._joining_s[broker.broker_id] = self._joining_s.get(broker.broker_id, (now,))[0], now
        return False

    def _unable_to_reach(self, image: MetadataImage, new: Broker) -> list[BrokerId]:
        return [
            number
            for number, each in image.brokers.items()
            if each.active and each.failure_domain != new.failure_domain and number not in self._found
            if (each.host, each.port) != (new.host, new.port)  # the node that it replaces may not be fenced yet
            if number not in self._reports or new.broker_id not in self._reports[number].evidence.reached
        ]

    def _unreached(self, image: MetadataImage, now: float) -> Iterator[Outlier]:
        self._joining_s = {number: times for number, times in self._joining_s.items() if now - times[1] < JOIN_S}
        for number, (first_s, _) in self._joining_s.items():
            broker = image.brokers.get(number)
            is_waiting = broker is not None and broker.fenced and now - first_s >= JOIN_S
            if broker is not None and is_waiting and (callers := self._unable_to_reach(image, broker)):
                yield Outlier(number, "new", cannot_reach(callers, broker))

    # --- judgement ---------------------------------------------------------------------------------------------------

    def poll(self, image: MetadataImage, controller: BrokerId | None, now: float) -> SetDegraded | None:
        """Update ``outliers`` if that is due, and return the command that follows from them, if any."""
        if now - self._judged_s < JUDGE_S:
            return None
        self._judged_s = now
        marked = {number: each for number, each in marked_outliers(image).items() if each.is_degraded}
        self._judge(image, marked.keys(), controller, now)
        unreached = list(self._unreached(image, now))
        shown = (self._explained(image, each, now) for each in (marked | self._found).values())
        self.outliers = (*shown, *unreached)
        if (command := self._next_return(image, now) or self._next_demotion(image, now)) is not None:
            return command
        unmarked = (each for each in unreached if image.brokers[each.node].degradation is None)
        return next((SetDegraded(each.node, Degradation(each.cause, each.evidence)) for each in unmarked), None)

    def _judge(
        self, image: MetadataImage, degraded: Collection[BrokerId], controller: BrokerId | None, now: float
    ) -> None:
        brokers = image.brokers
        named = {each.node: each for each in self._flapping(image, now)}  # first, since it needs a fenced node's report
        self._reports = {
            number: report
            for number, report in self._reports.items()
            if number in brokers and brokers[number].active and now - report.received_s < FRESH_S
        }
        reports = {number: report.evidence for number, report in self._reports.items()}
        if now - self._began_s >= FRESH_S / 2:
            self.full = tuple(number for number, report in sorted(reports.items()) if report.full_share == 1)
        known = {*degraded, *self._found}
        if now - self._began_s >= SETTLE_S or known:
            delayed = self._delayed(image, degraded)
            named |= {each.node: each for each in find_outliers(brokers, reports, delayed, controller)}
        self._found = {number: each for number, each in named.items() if number in self._named or number in known}
        self._named = set(named)
        self._faulty_s = {
            number: self._faulty_s.get(number, now) if number not in named and self._can_judge(image, number) else now
            for number in degraded
        }
        self._remember(image, degraded, now)

    def _delayed(self, image: MetadataImage, degraded: Collection[BrokerId]) -> set[BrokerId]:
        """Return the known outliers that are judged by their worst delays. A full disk says nothing about delays."""
        marked = {number for number in degraded if _mark(image, number).cause != "disk_full"}
        return marked | {number for number, each in self._found.items() if each.cause != "disk_full"}

    def _remember(self, image: MetadataImage, degraded: Collection[BrokerId], now: float) -> None:
        self._past = {number: past for number, past in self._past.items() if now - past.degraded_s < BACKOFF_RESET_S}
        self._past |= {number: _Past(_mark(image, number).count, now) for number in degraded}

    def _can_judge(self, image: MetadataImage, number: BrokerId) -> bool:
        """Return whether a degraded node's fault would be seen. Without the nodes to compare it with, it is not."""
        machines = {each.failure_domain for each in image.brokers.values() if each.broker_id not in image.successors}
        reporting = {image.brokers[each].failure_domain for each in self._reports}
        needed = 1 if _mark(image, number).cause in JUDGED_ALONE else min(3, len(machines))
        return number in self._reports and len(reporting) >= needed

    def _flapping(self, image: MetadataImage, now: float) -> Iterator[Outlier]:
        """Yield the nodes that were fenced repeatedly without a restart, unless several machines were."""
        before = self._fenced_indexes
        self._fenced_indexes = {n: (each.broker_epoch, each.fenced_index) for n, each in image.brokers.items()}
        for number, (epoch, index) in self._fenced_indexes.items():
            if (
                index != epoch
                and before.get(number, (epoch, index)) != (epoch, index)
                and not self._is_overloaded(number)
            ):
                self._fencings.append((now, number, epoch))
        self._fencings = [
            (at_s, number, epoch)
            for at_s, number, epoch in self._fencings
            if now - at_s < FENCINGS_S and number in image.brokers and image.brokers[number].broker_epoch == epoch
        ]
        counts = Counter(number for _, number, _ in self._fencings)
        if len({image.brokers[number].failure_domain for number, count in counts.items() if count > 1}) == 1:
            for number, count in counts.items():
                if count >= FENCINGS:
                    yield Outlier(number, "flapping", f"its heartbeats have stopped {count} times within a minute")

    def _is_overloaded(self, number: BrokerId) -> bool:
        """Return whether load explains a node's missed heartbeats: it has used much CPU time, or others lag too."""
        return any(
            each.evidence.cpu_share >= SATURATED_CPU
            if node == number
            else each.evidence.loop_lag.worst_s >= NOTICEABLE_S
            for node, each in self._reports.items()
        )

    # --- decisions ---------------------------------------------------------------------------------------------------

    def _next_return(self, image: MetadataImage, now: float) -> SetDegraded | None:
        for number in self._faulty_s:
            if not is_demotion_on(image) or self._wait_s(image, number, now) <= 0 or self._yields(image, number, now):
                return SetDegraded(number, None)
        return None

    def _wait_s(self, image: MetadataImage, number: BrokerId, now: float) -> float:
        return self._faulty_s[number] + backoff_s(_mark(image, number)) - now

    def _yields(self, image: MetadataImage, number: BrokerId, now: float) -> bool:
        """Return whether a degraded node must return early, because another machine does more harm."""
        if not _mark(image, number).is_exclusive:
            return False
        machine = image.brokers[number].failure_domain
        harm = {True: 0, False: 0}  # by whether the outlier is on this machine
        for each in (it for it in self._found.values() if it.cause != "disk_full"):
            is_here = image.brokers[each.node].failure_domain == machine
            harm[is_here] = max(harm[is_here], 0 if each.note else 1 + (each.cause in STOPS_WRITES))
        if image.brokers[number].active and _mark(image, number).cause in LOAD_DEPENDENT:
            harm[True] = max(harm[True], 1)  # or a load that is too high for every node would move on at once
        return harm[False] > harm[True] and now - self._began_s >= SETTLE_S

    def _next_demotion(self, image: MetadataImage, now: float) -> SetDegraded | None:
        if now - self._began_s < SETTLE_S:
            return None
        for each in sorted(self._found.values(), key=lambda each: _CAUSES.index(each.cause)):
            if image.brokers[each.node].degradation is None and not self._obstacle(image, each):
                count = self._past.get(each.node, _Past(0, now)).demotions + 1
                return SetDegraded(each.node, Degradation(each.cause, each.evidence, each.peer, count))
        return None

    def _obstacle(self, image: MetadataImage, outlier: Outlier) -> str:
        """Return a sentence that says why an outlier is not demoted, or ""."""
        machine = image.brokers[outlier.node].failure_domain
        others = [each for each in image.brokers.values() if each.failure_domain != machine]
        if not is_demotion_on(image):
            return f"It is not demoted, because {AUTO_DEMOTE} is report."
        if outlier.cause == "disk_full":
            return (
                ""
                if self._can_hand_over(image, outlier.node)
                else "It is not demoted, because no other replica has room."
            )
        if any(each.broker_id in self._faulty_s and _mark(image, each.broker_id).is_exclusive for each in others):
            return "It is not demoted, because another machine is degraded."
        if not any(each.active for each in others):
            return "It is not demoted, because no other machine runs."
        return outlier.note

    def _can_hand_over(self, image: MetadataImage, number: BrokerId) -> bool:
        """Return whether a full node is in an ISR with a node that has room, which then need not wait for it."""
        roomy = {n for n, each in self._reports.items() if not each.evidence.full_share and image.brokers[n].willing}
        return bool(roomy) and any(
            number in state.isr and not roomy.isdisjoint(state.isr)
            for topic in image.topics.values()
            for state in topic.partitions
        )

    def _explained(self, image: MetadataImage, outlier: Outlier, now: float) -> Outlier:
        if outlier.node not in self._faulty_s:
            return replace(outlier, note=self._obstacle(image, outlier))
        note = "Other nodes have taken over where they can, and it returns by itself after the fault."
        if self._faulty_s[outlier.node] < now:
            wait_s = max(1.0, self._wait_s(image, outlier.node, now))
            note = f"That is no longer measured, and it returns in {wait_s:,.0f} s."
        return replace(outlier, is_degraded=True, note=note)


def _mark(image: MetadataImage, number: BrokerId) -> Degradation:
    mark = image.brokers[number].degradation
    assert mark is not None
    return mark
