"""The progress of this node's groups on `/metrics`. A scrape does not wait for slow leaders."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice

from prometheus_client.core import GaugeMetricFamily, Metric, Sample

from ottla.common.clock import Clock
from ottla.common.scheduling import in_turns
from ottla.protocol.progress import Progress

from .monitor import MeasuredGroup, ProgressMonitor

COLLECTED_GROUPS_MAX = 1_000
COLLECTED_OFFSETS_MAX = 20_000
"""Limits of `/metrics`, which keep it small. `/metrics/kafka` and the console have the other groups, too."""
GROUPS_AT_ONCE = 10

FAMILIES = {
    "kafka_consumergroup_lag_sum": "Lag of a consumer group or queue in a topic, in records",
    "ottla_group_lag_seconds": "Age of the oldest unread record of a group or queue in a topic",
    "ottla_group_stuck_seconds": "How long a group with members has been stuck on a partition; missing if 0",
    "ottla_group_expired_records": "Records that were deleted before the group read them; missing if 0",
    "ottla_group_retention_risk": "1 if retention will soon delete unread records, or the offsets; missing if 0",
    "ottla_queue_dead_letters": "Dead letters of a queue that wait for a retry; missing if unknown",
    "ottla_group_unknown_partitions": "Partitions in which the group's lag is unknown; missing if 0",
}


def _values(progress: Progress, now_ms: int) -> Iterator[tuple[str, float]]:
    """Yield the metrics of a group in a topic. A sum with an unknown part has no sample, since it would be too low."""
    if not progress.unknown:
        yield "kafka_consumergroup_lag_sum", progress.lag
        if progress.behind_s is not None and progress.kind != "retries":
            yield "ottla_group_lag_seconds", progress.behind_s
    if progress.status in ("stuck", "blocked") and progress.since_ms is not None:
        yield "ottla_group_stuck_seconds", (now_ms - progress.since_ms) / 1000
    if progress.expired:
        yield "ottla_group_expired_records", progress.expired
    if progress.risk:
        yield "ottla_group_retention_risk", 1
    if progress.kind == "queue" and (dead := progress.dead_letters.value) is not None:
        yield "ottla_queue_dead_letters", dead
    if progress.unknown:
        yield "ottla_group_unknown_partitions", progress.unknown


class GroupMetrics:
    """A Prometheus collector of the members and the progress of groups. Each group is on one node's page."""

    def __init__(self, monitor: ProgressMonitor, clock: Clock) -> None:
        self._monitor = monitor
        self._clock = clock
        self._samples: Mapping[str, list[Sample]] = {}  # by group; building them at a scrape would take too long
        self._built_from: Mapping[str, MeasuredGroup] = {}

    async def renew(self) -> None:
        """Prepare a scrape."""
        await self._monitor.renew()
        if (groups := self._monitor.measured) is not self._built_from:
            now_ms, samples = self._clock.now_ms(), {}
            async for some in in_turns(_within_limits(groups), GROUPS_AT_ONCE):
                for group_id, measured in some:
                    samples[group_id] = [
                        Sample(name, {"consumergroup": group_id, "topic": each.topic}, value)
                        async for topics in in_turns(measured.topics)
                        for each in topics
                        for name, value in _values(each, now_ms)
                    ]
            self._samples, self._built_from = samples, groups

    def collect(self) -> Iterable[Metric]:
        members = GaugeMetricFamily(
            "kafka_consumergroup_members", "Members of a consumer group", labels=["consumergroup"]
        )
        families = {
            name: GaugeMetricFamily(name, about, labels=["consumergroup", "topic"]) for name, about in FAMILIES.items()
        }
        for group_id, measured in self._monitor.groups():
            if group_id not in self._samples:  # it and all later ones exceed the limits of this page
                break
            members.add_metric([group_id], measured.members)
            for sample in self._samples[group_id]:
                families[sample.name].samples.append(sample)
        yield members
        yield from families.values()


def _within_limits(groups: Mapping[str, MeasuredGroup]) -> Iterator[tuple[str, MeasuredGroup]]:
    left = COLLECTED_OFFSETS_MAX
    for group_id, measured in islice(groups.items(), COLLECTED_GROUPS_MAX):
        if (left := left - len(measured.partitions)) < 0:
            return
        yield group_id, measured
