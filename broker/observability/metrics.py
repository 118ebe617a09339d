"""A node's metrics for Prometheus (``/metrics``). Labels have few values."""

from bisect import bisect_left
from collections.abc import Iterable, Mapping
from itertools import accumulate
from typing import Protocol

from prometheus_client import CollectorRegistry, Counter, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
BUCKETS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


class Gauges(Protocol):
    """A source of gauges, which are read when Prometheus scrapes the node."""

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        """Yield the name, description and value of each gauge."""


class Seconds:
    """A histogram of durations. It is fed by every request, and the library's would take a lock and five calls."""

    def __init__(self) -> None:
        self._counts = [0] * (len(BUCKETS_S) + 1)
        self._sum_s = 0.0

    def observe(self, seconds: float) -> None:
        """Count one duration."""
        self._counts[bisect_left(BUCKETS_S, seconds)] += 1
        self._sum_s += seconds

    @property
    def counts(self) -> list[int]:
        """The number of durations in each bucket."""
        return self._counts.copy()

    def add_to(self, family: HistogramMetricFamily, *labels: str) -> None:
        """Add the buckets to ``family`` under ``labels``, cumulative as Prometheus expects them."""
        bounds = [*map(str, BUCKETS_S), "+Inf"]
        family.add_metric(labels, list(zip(bounds, accumulate(self._counts), strict=True)), self._sum_s)


class Metrics:
    """One node's metrics, in a registry of their own so that several nodes fit in one process.

    Hot paths count in plain numbers here, which are read when Prometheus scrapes the node.
    """

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        self.request_errors = Counter(
            "ottla_request_errors", "Requests or partitions refused, by error", ["error"], registry=self.registry
        )
        self.bytes_in = 0  # bytes of received batches
        self.validated_batches: Mapping[str, int] = {}  # by result
        self.bytes_to_consumers = 0
        self.bytes_to_replicas = 0
        self._request_seconds: dict[str, Seconds] = {}
        self.quorum_syncs = Seconds()
        self.loop_lag = Seconds()
        self.connections = Counter("ottla_streams", "Streams opened, by kind", ["kind"], registry=self.registry)
        ProcessCollector(registry=self.registry)  # CPU, memory and open files, under their usual names for Prometheus
        self._sources: list[Gauges] = []
        self.registry.register(self)

    def answered(self, api: str, seconds: float) -> None:
        """Count a request of type ``api`` that was answered after ``seconds``."""
        taken = self._request_seconds.get(api)
        if taken is None:
            taken = self._request_seconds[api] = Seconds()
        taken.observe(seconds)

    @property
    def requests(self) -> int:
        """The number of requests that were answered."""
        return sum(sum(taken.counts) for taken in self._request_seconds.values())

    def counts_of(self, api: str) -> list[int]:
        """Return how many requests of type ``api`` were answered within each of BUCKETS_S, and how many later."""
        taken = self._request_seconds.get(api)
        return [0] * (len(BUCKETS_S) + 1) if taken is None else taken.counts

    def add_gauges(self, source: Gauges) -> None:
        """Read the gauges of ``source`` at every scrape."""
        self._sources.append(source)

    def collect(self) -> Iterable[Metric]:
        """Yield all metrics that are not counters of the library. The registry calls this at every scrape."""
        yield CounterMetricFamily("ottla_produce_bytes", "Bytes of batches received", value=self.bytes_in)
        validated = CounterMetricFamily(
            "ottla_produce_validation", "Batches received, by the result of validating their records", labels=["result"]
        )
        for result, count in self.validated_batches.items():
            validated.add_metric([result], count)
        yield validated
        sent = CounterMetricFamily("ottla_fetch_bytes", "Bytes of batches sent", labels=["to"])
        sent.add_metric(["consumer"], self.bytes_to_consumers)
        sent.add_metric(["replica"], self.bytes_to_replicas)
        yield sent
        taken = HistogramMetricFamily("ottla_request_seconds", "Time to answer a request", labels=["api"])
        for api, seconds in self._request_seconds.items():
            seconds.add_to(taken, api)
        yield taken
        syncs = HistogramMetricFamily("ottla_fsync_seconds", "Time to sync a log to its disk", labels=["log"])
        self.quorum_syncs.add_to(syncs, "quorum")
        yield syncs
        lag = HistogramMetricFamily("ottla_loop_lag_seconds", "Delay of a timer that is due every five seconds")
        self.loop_lag.add_to(lag)
        yield lag
        for source in self._sources:
            for name, description, value in source.gauges():
                yield GaugeMetricFamily(name, description, value=value)

    def exposition(self) -> bytes:
        """Return the page for ``/metrics``."""
        return generate_latest(self.registry)
