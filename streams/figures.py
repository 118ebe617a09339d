"""A worker's figures for Prometheus."""

from collections.abc import Callable, Iterable, Mapping
from typing import Protocol

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from .steps.counts import Counts


class MetricSources(Protocol):
    """The objects from which the figures are read."""

    @property
    def counts(self) -> Mapping[str, Counts]:
        """The counts of each step by its name."""


class StreamsMetrics:
    """Renders the page /metrics of one worker. ``lag`` returns the number of records that it has still to read."""

    def __init__(self, app: str, measured: MetricSources, lag: Callable[[], int]) -> None:
        self._app = app
        self._measured = measured
        self._lag = lag
        self._registry = CollectorRegistry()
        self._registry.register(self)

    def collect(self) -> Iterable[Metric]:
        """Yield all metrics. The registry calls this at every scrape."""
        labels = ["app", "step"]
        records = CounterMetricFamily("ottla_streams_records", "Records that a step has got", labels=labels)
        errors = CounterMetricFamily("ottla_streams_errors", "Records that a step could not handle", labels=labels)
        seconds = CounterMetricFamily("ottla_streams_seconds", "Time spent in a step's function", labels=labels)
        dropped = CounterMetricFamily(
            "ottla_streams_dropped", "Records that a step has dropped", labels=[*labels, "reason"]
        )
        for step, counts in self._measured.counts.items():
            for reason, count in counts.dropped.items():
                dropped.add_metric([self._app, step, reason], count)
            records.add_metric([self._app, step], counts.records)
            errors.add_metric([self._app, step], counts.errors)
            seconds.add_metric([self._app, step], counts.seconds)
        yield from (records, errors, seconds, dropped)
        restamped = CounterMetricFamily(
            "ottla_streams_restamped", "Records written with the wall clock as their timestamp", labels=labels
        )
        for step, counts in self._measured.counts.items():
            if counts.restamped:
                restamped.add_metric([self._app, step], counts.restamped)
        yield restamped
        lag = GaugeMetricFamily("ottla_streams_lag", "Records that this worker has still to read", labels=["app"])
        lag.add_metric([self._app], self._lag())
        yield lag

    def page(self) -> bytes:
        """Return the page as text in Prometheus' format."""
        return generate_latest(self._registry)
