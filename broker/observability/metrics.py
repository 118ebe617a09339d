"""A node's metrics for Prometheus (``/metrics``). Labels have few values."""

import time
from collections.abc import Callable, Iterable, Mapping
from typing import Protocol

from prometheus_client import CollectorRegistry, Counter, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric

from .histogram import BUCKETS_S as BUCKETS_S, LatencyHistogram as LatencyHistogram
from .request_metrics import RequestMetrics

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"


class Gauges(Protocol):
    """A source of gauges, which are read when Prometheus scrapes the node."""

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        """Yield the name, description and value of each gauge."""


class Metrics:
    """One node's metrics, in a registry of their own so that several nodes fit in one process.

    Hot paths count in plain numbers here, which are read when Prometheus scrapes the node. ``now_s`` is a
    monotonic clock, and ``slow_ms`` the threshold of the log of slow requests.
    """

    def __init__(self, now_s: Callable[[], float] = time.monotonic, slow_ms: int = 0) -> None:
        self.registry = CollectorRegistry()
        self.by_request = RequestMetrics(now_s, slow_ms)
        self.bytes_in = 0  # bytes of received batches
        self.validated_batches: Mapping[str, int] = {}  # by result
        self.bytes_to_consumers = 0
        self.bytes_to_replicas = 0
        self._request_seconds = self.by_request.handled
        self.quorum_syncs = LatencyHistogram()
        self.partition_syncs = LatencyHistogram()
        self.loop_lag = LatencyHistogram()
        self.connections = Counter("ottla_streams", "Streams opened, by kind", ["kind"], registry=self.registry)
        ProcessCollector(registry=self.registry)  # CPU, memory and open files, under their usual names for Prometheus
        self._sources: list[Gauges] = []
        self.registry.register(self)

    def answered(self, api: str, seconds: float) -> None:
        """Count a request of type ``api`` that was answered after ``seconds``."""
        taken = self._request_seconds.get(api)
        if taken is None:
            taken = self._request_seconds[api] = LatencyHistogram()
        taken.observe(seconds)

    @property
    def requests(self) -> int:
        """The number of requests that were answered."""
        self.by_request.flush()
        return sum(sum(taken.counts) for taken in self._request_seconds.values())

    def counts_of(self, api: str) -> list[int]:
        """Return how many requests of type ``api`` were answered within each of BUCKETS_S, and how many later."""
        self.by_request.flush()
        taken = self._request_seconds.get(api)
        return [0] * (len(BUCKETS_S) + 1) if taken is None else taken.counts

    def add_gauges(self, source: Gauges) -> None:
        """Read the gauges of ``source`` at every scrape."""
        self._sources.append(source)

    def collect(self) -> Iterable[Metric]:
        """Yield all metrics that are not counters of the library. The registry calls this at every scrape."""
        self.by_request.flush()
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
        yield from self.by_request.collect()
        syncs = HistogramMetricFamily("ottla_fsync_seconds", "Time to sync a log to its disk", labels=["log"])
        self.quorum_syncs.add_to(syncs, "quorum")
        self.partition_syncs.add_to(syncs, "partitions")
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
