"""Collects a node's evidence for its heartbeats, and shows the controller's diagnosis in the log and in metrics."""

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple, get_args

import structlog
from msgspec.structs import replace
from prometheus_client.core import GaugeMetricFamily, Metric

from ottla.log.model import BrokerId
from ottla.protocol.health import Outlier
from ottla.protocol.traffic import RATE_WINDOW_S
from ottla.raft.controller.demotions import FRESH_S, marked_outliers
from ottla.raft.controller.evidence import WINDOW_SAMPLES, HealthReport, Window, to_report
from ottla.raft.controller.outliers import cut_off
from ottla.raft.metadata.feature_levels import level_to_use

from ..diagnosis.advice import outlier_remedy
from ..metrics.node_metrics import Metrics
from ..peers.node_streams import SendToBroker
from ..replication.replica_manager import ReplicaManager
from ..resources.background_tasks import BackgroundTasks
from .disk_work import DiskWork, Kind
from .peer_probes import PeerProbes
from .stale_metadata import StaleMetadata

log = structlog.get_logger(__name__)

SAMPLE_S = 0.963
"""Not a round number, or all samples could fall into the same phase of a CPU quota's period."""
PEAK_DECAY = 0.9997
FULL_DISKS_LEVEL = 7


class _Totals(NamedTuple):
    time_s: float
    cpu_s: float
    disk_bytes: int
    network_bytes: int


class HealthMonitor:
    """One node's measurements. ``cpu_s`` returns the CPU time of its process."""

    def __init__(
        self, manager: ReplicaManager, disk: DiskWork, metrics: Metrics, cpu_s: Callable[[], float], send: SendToBroker
    ) -> None:
        self._manager, self._disk, self._metrics, self._cpu_s = manager, disk, metrics, cpu_s
        self._clock = manager.clock
        self._tasks = BackgroundTasks(lambda error: manager.on_bug(error))
        self.metadata = StaleMetadata(manager, send, self._tasks)
        self._probes = PeerProbes(manager.local, self._clock, send, self._tasks, self.metadata.note, self._note_reached)
        self._disk_work, self._awaited_syncs, self._loop_lag = Window(), Window(), Window()
        self._followers: defaultdict[BrokerId, Window] = defaultdict(Window)
        self._totals: deque[_Totals] = deque(maxlen=WINDOW_SAMPLES)
        self._report = HealthReport()
        self._is_sent = self._runs = False
        self._diagnosis: Sequence[Outlier] = ()
        self._diagnosed_s = 0.0

    # --- evidence ----------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Take a sample about every second, until cancelled."""
        self._runs = True
        try:
            self.brokers_changed()
            self._totals.append(self._total())
            while True:
                due_s = self._clock.monotonic() + SAMPLE_S
                await asyncio.sleep(SAMPLE_S)
                self._loop_lag.samples.append(max(0.0, self._clock.monotonic() - due_s))
                self._report, self._is_sent = self._sample(), False
        finally:
            self._runs = False
            self._tasks.cancel()

    def brokers_changed(self) -> None:
        """Follow a change of the brokers."""
        if self._runs:
            self._probes.follow(self._manager.image)
            self._note_reached()
            for number, broker in self._manager.image.brokers.items():
                if broker.fenced:  # possibly for less than the time between two samples
                    self._followers.pop(number, None)

    def take_report(self) -> HealthReport | None:
        """Return the evidence for the next heartbeat, or None if an earlier one has carried it."""
        was_sent, self._is_sent = self._is_sent, True
        return None if was_sent else self._report

    def _note_reached(self) -> None:
        if (reached := self._probes.reached) != self._report.reached:
            self._report, self._is_sent = replace(self._report, reached=reached), False

    def _sample(self) -> HealthReport:
        longest_s, awaited_s = self._disk.take_samples()
        self._disk_work.samples.append(longest_s)
        self._awaited_syncs.samples.append(awaited_s)
        unfinished_s, kind = max((self._disk.unfinished_s(kind), kind) for kind in get_args(Kind))
        self._sample_followers()
        followers = {number: delay for number, each in self._followers.items() if (delay := each.summary()).worst_s}
        self._totals.append(self._total())
        self._note_cpu()
        span_s, cpu_s, disk_bytes, network_bytes = (
            b - a for a, b in zip(self._totals[0], self._totals[-1], strict=True)
        )
        span_s, brokers = max(span_s, SAMPLE_S), self._manager.image.brokers
        return HealthReport(
            unfinished_s=unfinished_s,
            unfinished_kind=kind,
            disk_work=self._disk_work.summary(),
            awaited_syncs=self._awaited_syncs.summary(),
            loop_lag=self._loop_lag.summary(),
            peers=to_report(brokers, self._probes.sample(), lambda each: each.round_trip.worst_s),
            followers=to_report(brokers, followers, lambda each: each.worst_s),
            reached=self._probes.reached,
            cpu_share=cpu_s / span_s,
            disk_rate=disk_bytes / span_s,
            network_rate=network_bytes / span_s,
            network_rate_peak=max(network_bytes / span_s, self._report.network_rate_peak * PEAK_DECAY),
            full_share=self._sample_disks(),
        )

    def _sample_disks(self) -> float:
        """Return the share of this node's log directories that are full, and forget outdated news of other nodes."""
        if self._clock.monotonic() - self._diagnosed_s >= FRESH_S:
            self.note_full(())
        states = self._manager.logs.measure_space()
        if level_to_use(self._manager.image) < FULL_DISKS_LEVEL:
            return 0.0
        return sum(each.is_full for each in states) / max(1, len(states))

    def _note_cpu(self) -> None:
        """Give the traffic meters the CPU use of the time that their rates cover."""
        now, before = self._totals[-1], self._totals[max(-len(self._totals), -1 - round(RATE_WINDOW_S / SAMPLE_S))]
        if now.time_s > before.time_s:
            self._manager.meters.cpu = (now.cpu_s - before.cpu_s) / (now.time_s - before.time_s)

    def _sample_followers(self) -> None:
        timers, brokers = self._manager.health.timers, self._manager.image.brokers
        for number, timer in list(timers.items()):
            self._followers[number].samples.append(timer.take_sample(self._clock.monotonic()))
            # With stale metadata, this node may wait for followers that have another leader.
            if number not in brokers or not brokers[number].active or self.metadata.is_stale:
                del self._followers[number]
            if number not in brokers:
                del timers[number]

    def _total(self) -> _Totals:
        appended, metrics = self._manager.logs.appended_bytes, self._metrics
        sent = metrics.bytes_to_consumers + metrics.bytes_to_replicas
        disk_bytes = appended + self._manager.loader.loaded_bytes
        return _Totals(self._clock.monotonic(), self._cpu_s(), disk_bytes, appended + sent)

    # --- diagnosis ---------------------------------------------------------------------------------------------------

    def note_diagnosis(self, outliers: Sequence[Outlier]) -> None:
        """Take the outliers from a heartbeat response, and log what has changed."""
        before = {each.node: each for each in self._diagnosis}
        self._diagnosis, self._diagnosed_s = outliers, self._clock.monotonic()
        for each in outliers:
            known = before.pop(each.node, None)
            if known is None or known.is_degraded != each.is_degraded:
                event = "node.degraded" if each.is_degraded else "node.outlier"
                log.warning(event, id=each.node, cause=each.cause, problem=each.describe(), hint=outlier_remedy(each))
        for number in before:
            log.info("node.outlier_cleared", id=number)

    def note_full(self, nodes: Sequence[BrokerId]) -> None:
        """Take the nodes whose disks are all full from a heartbeat response."""
        self._manager.health.note_full(frozenset(nodes) - {self._manager.local})

    def outliers(self) -> tuple[Outlier, ...]:
        """Return the controller's diagnosis. Without a controller, return what this node knows by itself."""
        if self._clock.monotonic() - self._diagnosed_s < FRESH_S:
            return tuple(self._diagnosis)
        image, local = self._manager.image, self._manager.local
        found = marked_outliers(image)
        if self.metadata.is_stale and local in image.brokers:  # so the others have a controller
            found[local] = cut_off(image.brokers[local], self._report)
        return tuple(found.values())

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics. The Prometheus registry calls this at every scrape."""
        report, outliers = self._report, self.outliers()
        yield _gauges(
            "ottla_disk_unfinished_seconds",
            "Age of the oldest unfinished sync or read",
            ["kind"],
            {(kind,): self._disk.unfinished_s(kind) for kind in get_args(Kind)},
        )
        yield _gauges(
            "ottla_peer_round_trip_seconds",
            "Recent round-trip time to another node, or the time for which it has not responded",
            ["id"],
            {(str(number),): max(each.round_trip.worst_s, each.silent_s) for number, each in report.peers.items()},
        )
        yield _gauges(
            "ottla_follower_delay_seconds",
            "Recent time from an append to a follower's acknowledgement",
            ["id"],
            {(str(number),): each.worst_s for number, each in report.followers.items()},
        )
        yield _gauges(
            "ottla_node_outlier",
            "1 for each node that the controller has found to be half-working",
            ["id", "cause"],
            {(str(each.node), each.cause): 1 for each in outliers},
        )
        degraded = sum(each.is_degraded for each in outliers)
        yield GaugeMetricFamily("ottla_nodes_degraded", "Nodes of the cluster that are degraded", degraded)


def _gauges(name: str, description: str, labels: list[str], values: Mapping[tuple[str, ...], float]) -> Metric:
    family = GaugeMetricFamily(name, description, labels=labels)
    for key, value in values.items():
        family.add_metric(key, value)
    return family
