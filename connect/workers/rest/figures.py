"""A worker's figures for Prometheus."""

from collections.abc import Iterable

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import GaugeMetricFamily, Metric

from ...metrics import LABELS, TaskSample, task_metrics
from ...tasks.supervisor import ConnectorStatus
from ..worker import ConnectWorker


class WorkerMetrics:
    """Renders the page /metrics of one worker."""

    def __init__(self, worker: ConnectWorker) -> None:
        self._worker = worker
        self._registry = CollectorRegistry()
        self._registry.register(self)

    def collect(self) -> Iterable[Metric]:
        """Yield all metrics. The registry calls this at every scrape."""
        memory = GaugeMetricFamily("ottla_connect_memory_bytes", "Memory of a task's process", labels=LABELS)
        samples = {}
        for (name, number), task in self._worker.tasks.items():
            samples[name, number] = TaskSample(
                records=task.records + task.report.records,
                dead_letters=task.dead_letters + task.report.dead_letters,
                restarts=task.restarts,
                running=task.state is ConnectorStatus.RUNNING,
                lag_seconds=task.lag_s,
                waiting=bool(task.waiting),
                skipped_records=task.skipped + task.report.skipped,
            )
            memory.add_metric([name, str(number)], task.memory_bytes())
        yield from (*task_metrics(samples), memory)

    def page(self) -> bytes:
        """Return the page as text in Prometheus' format."""
        return generate_latest(self._registry)
