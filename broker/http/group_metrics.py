"""Members and lag of the groups that this node coordinates, for `/metrics`, under the names of kafka_exporter.

The figures are computed only when somebody reads the metrics, at most once in FRESH_S seconds. Readers do not wait for
slow leaders: they get the last figures.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping

import structlog
from prometheus_client.core import GaugeMetricFamily, Metric

from ottla.log.environment.clock import Clock

from .group_lag import GroupLagSample

GROUPS_MAX = 1_000
OFFSETS_MAX = 20_000
"""Limits of one node. Groups beyond them, in the order of their names, have no figures."""
FRESH_S = 5.0
"""Figures are not computed again before this age."""
KEPT_S = 60.0
"""Older figures are not shown."""
WAIT_S = 0.5
"""How long a reader waits for new figures."""

log = structlog.get_logger(__name__)


class GroupMetrics:
    """A collector for Prometheus.

    ``measure`` returns the figures by group, or None if they are not known now. ``coordinates`` says whether this node
    coordinates a group at this moment: figures of other groups are not shown, so that each group is on one node.
    """

    def __init__(
        self,
        measure: Callable[[], Awaitable[Mapping[str, GroupLagSample] | None]],
        coordinates: Callable[[str], bool],
        clock: Clock,
    ) -> None:
        self._measure = measure
        self._coordinates = coordinates
        self._clock = clock
        self._figures: Mapping[str, GroupLagSample] = {}
        self._until_s = 0.0
        self._lag = 0
        self._due_s = clock.monotonic()
        self._measuring: asyncio.Task[None] | None = None

    async def renew(self) -> None:
        """Compute the figures anew if they are old, and wait for that, but not long."""
        if self._measuring is None and self._clock.monotonic() >= self._due_s:
            self._due_s = self._clock.monotonic() + FRESH_S
            self._measuring = asyncio.create_task(self._renew(), name="group-metrics")
        if self._measuring is not None:
            await asyncio.wait({self._measuring}, timeout=WAIT_S)

    async def _renew(self) -> None:
        try:
            figures = await self._measure()
            if figures is not None:
                self._figures, self._until_s = figures, self._clock.monotonic() + KEPT_S
                self._lag = sum(sum(found.lag_of.values()) for found in figures.values())
        except Exception:  # a bug, which must not take the other metrics along
            log.exception("metrics.groups.failed")
        finally:
            self._measuring = None

    async def stop(self) -> None:
        """Stop computing."""
        if self._measuring is not None:
            self._measuring.cancel()
            await asyncio.wait({self._measuring})

    def lag(self) -> int | None:
        """Return the lag of all groups that this node coordinates, or None if nobody has asked for it lately."""
        return self._lag if self._clock.monotonic() < self._until_s else None

    def offsets(self) -> dict[str, GroupLagSample]:
        """Return the last figures of the groups that this node still coordinates."""
        if self._clock.monotonic() >= self._until_s:
            return {}
        return {group_id: figures for group_id, figures in self._figures.items() if self._coordinates(group_id)}

    def collect(self) -> Iterable[Metric]:
        """Yield the metrics. The registry calls this at every scrape."""
        members = GaugeMetricFamily(
            "kafka_consumergroup_members", "Members of a consumer group", labels=["consumergroup"]
        )
        lag = GaugeMetricFamily(
            "kafka_consumergroup_lag_sum",
            "Records of a topic that a consumer group has not read yet",
            labels=["consumergroup", "topic"],
        )
        for group_id, figures in self.offsets().items():
            members.add_metric([group_id], figures.members)
            for topic, records in figures.lags.items():
                lag.add_metric([group_id, topic], records)
        yield members
        yield lag
