"""What must hold while a fault lasts. The judge reads the probes' timings, and the nodes' memory from outside."""

from collections import Counter
from collections.abc import Iterator

from ottla.broker.server.components import Components
from ottla.raft.metadata.image import MetadataImage, Partition
from tests.simulation.world import SimulatedCluster

from .probes import JOBS, Probes

PROGRESS_S = 30.0
JOB_LOCK_S = 30.0
"""After an outage or a change of leaders, a job may be locked for a worker that has not received it."""
LATENCY_RATIO_MAX = 2.0
ISR_CHANGES_MAX = 6
"""For one partition and one fault. A few attempts to take the node back are no flapping."""
OVERHEAD_RATIO_MAX = 2.0
PROBING_BYTES_PER_S = 5_000
"""For each node, beside that ratio: the links of an outlier are probed more often."""


def nodes_of(cluster: SimulatedCluster) -> dict[str, Components]:
    return {each.host: each.node.components for each in cluster.running() if each.node and each.node.components}


def newest_image(cluster: SimulatedCluster) -> MetadataImage:
    return max((node.machine.image for node in nodes_of(cluster).values()), key=lambda image: image.index)


def degraded_hosts(image: MetadataImage) -> set[str]:
    return {f"b{broker.broker_id}" for broker in image.brokers.values() if broker.degradation}


def inactive_hosts(image: MetadataImage) -> set[str]:
    return {f"b{broker.broker_id}" for broker in image.brokers.values() if not broker.active}


class Judge:
    """``findings`` has the first violation of each rule. A run continues after one, so that it shows them all."""

    def __init__(self, cluster: SimulatedCluster, probes: Probes) -> None:
        self.findings: dict[str, str] = {}
        self.figures: dict[str, float] = {}
        self.suspects: set[str] = set()  # the hosts that may be named and degraded
        self.keeps_up = False  # a degraded node never lags for long, so only its demotion can remove it from an ISR
        self.progress_from_s = 0.0  # earlier waits do not count
        self.isr_changes: Counter[str] = Counter()
        self._locked_until_s: dict[str, float] = {}  # by probe, if its partition has changed leaders while it waited
        self._cluster = cluster
        self._probes = probes
        self._image = newest_image(cluster)
        self._began_s, self._began_bytes = cluster.loop.now, self._overhead_bytes()
        self._healthy_s: dict[str, float] = {}
        self._healthy_bytes_per_s = 0.0

    def require(self, condition: object, rule: str, text: str) -> None:
        if not condition and rule not in self.findings:
            self.findings[rule] = f"after {self._cluster.loop.now - self._began_s:.1f} s, {text}"
            self._cluster.loop.trace.note("judge", rule, text)

    def begin_fault(self, suspects: set[str]) -> None:
        """Take all that has happened so far for healthy."""
        now_s, overhead = self._cluster.loop.now, self._overhead_bytes()
        self._healthy_s = {name: each.median_s(self._began_s) for name, each in self._probes.latencies.items()}
        self._healthy_bytes_per_s = (overhead - self._began_bytes) / (now_s - self._began_s)
        self._began_s, self._began_bytes, self.suspects = now_s, overhead, suspects
        self.isr_changes.clear()

    def check(self) -> None:
        """Check what must hold at every moment. Call this often."""
        self._probes.check()
        for name, timings in (self._probes.latencies | self._probes.arrivals).items():
            from_s = max(self.progress_from_s, self._locked_until_s.get(name, 0.0))
            waited_s = min(timings.waiting_s(), self._cluster.loop.now - from_s)
            self._note_maximum("wait_s", waited_s)
            self.require(waited_s <= PROGRESS_S, "progress", f"{name} has waited for {PROGRESS_S:g} s")
        for host, node in nodes_of(self._cluster).items():
            for outlier in node.health.outliers():
                named = {f"b{each}" for each in (outlier.node, outlier.peer)}
                self.require(named & self.suspects, "wrong name", f"{host} says: {outlier.describe()}")
        before, self._image = self._image, max(self._image, newest_image(self._cluster), key=lambda each: each.index)
        if self._image is not before:
            self._check_change(before, self._image)

    def check_latencies(self, since_s: float) -> None:
        for name, timings in self._probes.latencies.items():
            healthy_s, median_s = self._healthy_s[name], timings.median_s(since_s)
            self._note_maximum("latency_ratio", median_s / healthy_s)
            text = f"the median of {name} is {1000 * median_s:.1f} ms, and was {1000 * healthy_s:.1f} ms"
            self.require(median_s <= LATENCY_RATIO_MAX * healthy_s, "latency", text)

    def check_isr_changes(self, limit: int = ISR_CHANGES_MAX) -> None:
        """Judge the changes since the last call."""
        for name, changes in self.isr_changes.most_common(1):
            self._note_maximum("isr_changes", changes)
            self.require(changes <= limit, "flapping", f"the ISR of {name} has changed {changes} times")
        self.isr_changes.clear()

    def check_resent_bytes(self) -> None:
        overhead = self._overhead_bytes() - self._began_bytes
        seconds = self._cluster.loop.now - self._began_s
        healthy, probing = self._healthy_bytes_per_s * seconds, PROBING_BYTES_PER_S * len(self._cluster.hosts) * seconds
        self._note_maximum("overhead_ratio", overhead / healthy)
        text = f"the nodes have received {overhead} bytes that they did not store, instead of {healthy:.0f}"
        self.require(overhead <= OVERHEAD_RATIO_MAX * healthy + probing, "resent", text)

    def _check_change(self, before: MetadataImage, image: MetadataImage) -> None:
        degraded = degraded_hosts(image)
        self.require(len(degraded) <= 1, "several degraded", f"{sorted(degraded)} are degraded")
        self.require(degraded <= self.suspects, "wrong node", f"{sorted(degraded - self.suspects)} is degraded")
        if demoted := degraded - degraded_hosts(before):
            demoted_s = self._cluster.loop.now - self._began_s
            if "demoted_s" not in self.figures and demoted_s <= PROGRESS_S:
                self.isr_changes.clear()  # until its fault is detected, a node's followers may leave at each timeout
            self.figures.setdefault("demoted_s", round(demoted_s, 1))
            self.figures["demotions"] = self.figures.get("demotions", 0) + 1
        excluded = (degraded if self.keeps_up else demoted) - inactive_hosts(image)
        for name, old, new, minimum in _changed_partitions(before, image):
            topic, _, number = name.rpartition("-")
            if topic == JOBS and new.leader != old.leader and self._probes.latencies[f"job {number}"].waiting_s():
                self._locked_until_s[f"job {number}"] = self._cluster.loop.now + JOB_LOCK_S
            # An ISR may have changed back since the last check, but each change raises the partition's epoch.
            unseen = new.partition_epoch - old.partition_epoch - (new.leader_epoch - old.leader_epoch)
            self.isr_changes[name] += max(unseen, set(old.isr) != set(new.isr))
            removed = {f"b{each}" for each in old.isr if each not in new.isr}
            if removed and removed <= excluded and len(old.isr) >= minimum:
                self.require(len(new.isr) >= minimum, "below minimum", f"the demotion has left {name} with {new.isr}")

    def _overhead_bytes(self) -> int:
        nodes = nodes_of(self._cluster)
        stored = sum(log.size_bytes for node in nodes.values() for log in node.logs.logs())
        return sum(self._cluster.bytes_carried(target=host) for host in nodes) - stored

    def _note_maximum(self, name: str, value: float) -> None:
        self.figures[name] = max(self.figures.get(name, 0), round(value, 1))


def _changed_partitions(before: MetadataImage, image: MetadataImage) -> Iterator[tuple[str, Partition, Partition, int]]:
    for name, topic in image.topics.items():
        older = before.topics[name].partitions if name in before.topics else ()
        for number, (old, new) in enumerate(zip(older, topic.partitions, strict=False)):
            if old != new:
                yield f"{name}-{number}", old, new, image.min_insync(topic, new)
