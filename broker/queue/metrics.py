"""Figures of queues for `/metrics`, from the partitions that this node leads and whose jobs somebody has asked for."""

from collections import Counter
from collections.abc import Callable, Iterable

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from ottla.broker.errors import ApiError
from ottla.log.environment.clock import Clock

from .served import SharePartition

QUEUES_MAX = 1_000
"""Queues beyond this number, in the order of their first use, have no figures."""
LABELS = ["topic", "group"]
SETTLED = ("ack", "retry", "reject", "give_back")

Totals = dict[tuple[str, str], Counter[str]]
"""By topic and group, what has happened since the node started. See ``Jobs.counts``."""


class QueueMetrics:
    """A collector for Prometheus. ``served`` returns the loaded partitions."""

    def __init__(self, served: Callable[[], list[SharePartition]], totals: Totals, clock: Clock) -> None:
        self._served = served
        self._totals = totals
        self._clock = clock

    def collect(self) -> Iterable[Metric]:
        """Yield the metrics. The registry calls this at every scrape."""
        yield from self._gauges()
        taken = CounterMetricFamily("ottla_queue_taken", "Jobs that workers have got", labels=LABELS)
        settled = CounterMetricFamily("ottla_queue_settled", "What workers have said of jobs", labels=[*LABELS, "how"])
        others = {
            "timeout": CounterMetricFamily("ottla_queue_lock_timeouts", "Jobs of silent workers", labels=LABELS),
            "dead": CounterMetricFamily("ottla_queue_dead", "Jobs that were given up", labels=LABELS),
            "expired": CounterMetricFamily(
                "ottla_queue_expired", "Unfinished jobs that retention has deleted", labels=LABELS
            ),
        }
        for name, counts in list(self._totals.items())[:QUEUES_MAX]:
            taken.add_metric(name, counts["taken"])
            for how in SETTLED:
                settled.add_metric([*name, how], counts[how])
            for what, family in others.items():
                family.add_metric(name, counts[what])
        yield taken
        yield settled
        yield from others.values()

    def _gauges(self) -> Iterable[Metric]:
        waiting: Counter[tuple[str, str]] = Counter()
        held: Counter[tuple[str, str]] = Counter()
        delayed: Counter[tuple[str, str]] = Counter()
        oldest_s: dict[tuple[str, str], float] = {}
        for served in self._served():
            jobs, name = served.jobs, (served.replica.name.topic, served.key.group)
            if jobs is None or (name not in waiting and len(waiting) >= QUEUES_MAX):
                continue
            waiting[name] += jobs.count_waiting(served.replica.high_watermark)
            held[name] += jobs.held
            delayed[name] += jobs.delayed
            oldest_s[name] = max(oldest_s.get(name, 0.0), self._age_s(served))
        for metric, about, values in (
            ("ottla_queue_waiting", "Jobs that workers can take now", waiting),
            ("ottla_queue_held", "Jobs that workers have", held),
            ("ottla_queue_delayed", "Jobs that workers can take later", delayed),
            ("ottla_queue_oldest_seconds", "Age of the first unfinished job", oldest_s),
        ):
            family = GaugeMetricFamily(metric, about, labels=LABELS)
            for name in waiting:
                family.add_metric(name, values[name])
            yield family

    def _age_s(self, served: SharePartition) -> float:
        assert served.jobs is not None
        try:
            written_ms = served.stored.timestamp_ms(served.jobs.start)
        except ApiError:  # the next worker reports it
            return 0.0
        return 0.0 if written_ms is None else max(0.0, (self._clock.now_ms() - written_ms) / 1000)
