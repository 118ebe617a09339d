"""Estimates from a node's recorded metrics when its fullest disk will be full, and which topics fill it."""

import heapq
import math
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from prometheus_client.core import GaugeMetricFamily, Metric

from ottla.common.scheduling import RunBlocking, in_turns
from ottla.log.directory.directories import LogDirectories
from ottla.log.environment.storage import Storage
from ottla.protocol.history import ReadSeriesRequest, RecordedSeries
from ottla.protocol.nodes import DiskForecast

from ..replication.replica_manager import ReplicaManager
from .queries import HistoryQueries
from .series import read_origin
from .store import HistoryStore
from .tiers import DAY_S, HOUR_S, NODE, WEEK_S

RENEW_S = 600
WINDOWS = ((DAY_S, 600), (WEEK_S, HOUR_S))
"""The periods whose growth is compared, with their steps. Whole days and weeks do not depend on the time of day."""
RECORDED_S_MIN = HOUR_S
"""The growth of a shorter time, such as that of one import, says nothing about the next days."""
CANDIDATES, NAMED = 10, 3
_DISK_USED = NODE.columns.index("disk_used")


def growth_per_day(series: RecordedSeries, step_s: int) -> float:
    """Return by which share of its size the disk's use has grown per day, or 0 if too little is recorded."""
    known = {at: point for at, point in series.points.items() if not math.isnan(point.values[_DISK_USED])}
    if sum(point.covered_s for point in known.values()) < RECORDED_S_MIN or len(known) < 2:
        return 0.0
    first, last = min(known), max(known)
    return (known[last].values[_DISK_USED] - known[first].values[_DISK_USED]) * DAY_S / ((last - first) * step_s)


class DiskForecaster:
    """Keeps ``forecast`` up to date, and is its Prometheus collector. It is None unless the disk's use grows."""

    def __init__(
        self,
        manager: ReplicaManager,
        logs: LogDirectories,
        storage: Storage,
        store: HistoryStore,
        queries: HistoryQueries,
        run_blocking: RunBlocking,
        reserve_bytes: int,
    ) -> None:
        self._manager, self._logs, self._storage, self._store = manager, logs, storage, store
        self._queries, self._run_blocking, self._reserve_bytes = queries, run_blocking, reserve_bytes
        self.forecast: DiskForecast | None = None
        self._due_s = -math.inf

    async def check(self) -> None:
        if (now_s := self._manager.clock.monotonic()) < self._due_s:
            return
        self._due_s, end_s = now_s + RENEW_S, self._queries.recorded_until_s()
        paths = [each.path for each in self._logs.healthy]
        try:
            found = await self._run_blocking(partial(self._estimate, paths, end_s)) if paths else None
        except OSError:  # ottla_log_directories_failed reports a broken disk
            found = None
        if found is not None and found.is_short:
            found = DiskForecast(found.path, found.days_left, found.bytes_per_day, await self._fastest_topics(end_s))
        self.forecast = found

    def _estimate(self, paths: list[Path], end_s: int) -> DiskForecast | None:
        """Blocks. Raises OSError."""
        local, growth = self._manager.local, 0.0
        for window_s, step_s in WINDOWS:
            series = read_origin(self._store, _request("", end_s, window_s, step_s), local)
            growth = max(growth, growth_per_day(series, step_s))
        spaces = {path: self._storage.disk_space(path) for path in paths}
        path = min(spaces, key=lambda each: spaces[each].free_bytes / max(1, spaces[each].total_bytes))
        if (per_day := round(growth * spaces[path].total_bytes)) <= 0:
            return None
        return DiskForecast(str(path), max(0, spaces[path].free_bytes - self._reserve_bytes) / per_day, per_day)

    async def _fastest_topics(self, end_s: int) -> tuple[tuple[str, int], ...]:
        """Return the topics that have written most to this node in the last day, with their bytes per day.

        Topics that delete nothing come first, since the others may have stopped growing.
        """
        sizes, held, deleting = Counter[str](), Counter[str](), set[str]()
        async for replicas in in_turns(self._manager.replicas.values()):
            for replica in replicas:
                name, config = replica.name.topic, replica.log.config
                sizes[name] += replica.log.size_bytes
                held[name] += 1
                if config.needs_closed_segments:
                    deleting.add(name)
        of_nodes, _ = await self._queries.series(_request("", end_s, DAY_S, HOUR_S), end_s)
        largest = heapq.nlargest(CANDIDATES, sizes, key=lambda name: (name not in deleting, sizes[name]))
        written: dict[str, int] = {}
        for name in sorted({*largest, *of_nodes.rankings.get("bytes_in", ())} & held.keys()):
            merged, _ = await self._queries.series(_request(name, end_s, DAY_S, HOUR_S), end_s)
            rates = [each for each in merged.series["bytes_in"] if each is not None]
            if any(rates) and (topic := self._manager.image.topics.get(name)) is not None:
                written[name] = round(sum(rates) / len(rates) * DAY_S * held[name] / len(topic.partitions))
        # A topic that writes a hundredth of the fastest one is not the cause, even if it deletes nothing.
        notable = [name for name in written if 100 * written[name] >= max(written.values())]
        named = heapq.nlargest(NAMED, notable, key=lambda name: (name not in deleting, written[name]))
        return tuple((name, written[name]) for name in named)

    def collect(self) -> Iterator[Metric]:
        family = GaugeMetricFamily(
            "ottla_disk_days_left",
            "Days until the fullest disk reaches its reserve, if its use grows",
            labels=["topics"],
        )
        if self.forecast is not None:
            family.add_metric([",".join(sorted(name for name, _ in self.forecast.topics))], self.forecast.days_left)
        yield family


def _request(topic: str, end_s: int, window_s: int, step_s: int) -> ReadSeriesRequest:
    start_s = end_s // step_s * step_s - window_s
    return ReadSeriesRequest("topic" if topic else "node", topic, start_s, step_s, window_s // step_s + 1)
