"""Samples of the metrics of topics, groups and connections from all nodes, and the rates between two samples.

Those of topics and groups are fetched at most once in two seconds, for all readers together.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple

from ottla.common.clock import Clock

FRESH_S = 1.8
Families = Mapping[str, Mapping[str, int]]
"""Values by the name of the metric, and by its encoded labels."""


class TopicSample:
    """The sums of one topic."""

    __slots__ = ("bytes", "bytes_in", "bytes_out", "groups", "records", "records_in")

    def __init__(self) -> None:
        self.records = self.bytes = self.records_in = self.bytes_in = self.bytes_out = 0
        self.groups: dict[str, int] = {}


class ClusterSample(NamedTuple):
    """All metrics at one time. ``unanswered`` has the reason for each node that is missing."""

    at_s: float
    topics: Mapping[str, TopicSample]
    unanswered: Mapping[int, str]

    def lag_of(self, group: str) -> int | None:
        """Return the lag of a group in all topics, or None if it is not known."""
        lags = [topic.groups[group] for topic in self.topics.values() if group in topic.groups]
        return sum(lags) if lags else None


def _labels(text: str) -> list[str]:
    """Return the values of encoded labels. Topics have no characters that are escaped, but groups may."""
    return [value.replace('\\"', '"').replace("\\n", "\n").replace("\\\\", "\\") for value in _split(text)]


def _split(text: str) -> list[str]:
    parts = text.replace("\\\\", "\0").replace('\\"', "\1").split('"')[1::2]
    return [part.replace("\1", '\\"').replace("\0", "\\\\") for part in parts]


def build_sample(families: Families, at_s: float, unanswered: Mapping[int, str]) -> ClusterSample:
    """Sum the metrics by topic."""
    topics: dict[str, TopicSample] = {}

    def sums(family: str) -> "list[tuple[TopicSample, int]]":
        return [
            (topics.setdefault(labels.split('"', 2)[1], TopicSample()), value)
            for labels, value in families.get(family, {}).items()
        ]

    for metrics, value in sums("kafka_topic_partition_current_offset"):
        metrics.records += value
    for metrics, value in sums("kafka_topic_partition_oldest_offset"):
        metrics.records -= value
    for metrics, value in sums("kafka_log_log_size"):
        metrics.bytes += value
    for metrics, value in sums("kafka_server_brokertopicmetrics_messagesin_total"):
        metrics.records_in += value
    for metrics, value in sums("kafka_server_brokertopicmetrics_bytesin_total"):
        metrics.bytes_in += value
    for metrics, value in sums("kafka_server_brokertopicmetrics_bytesout_total"):
        metrics.bytes_out += value
    for labels, value in families.get("kafka_consumergroup_lag_sum", {}).items():
        group, topic = _labels(labels)
        topics.setdefault(topic, TopicSample()).groups[group] = value
    return ClusterSample(at_s, topics, unanswered)


class ClusterMetrics:
    """The last two samples. ``fetch`` returns the metrics of all nodes, and the reason for each missing node."""

    def __init__(self, fetch: Callable[[], Awaitable[tuple[Families, Mapping[int, str]]]], clock: Clock) -> None:
        self._fetch = fetch
        self._clock = clock
        self._last: ClusterSample | None = None
        self.before: ClusterSample | None = None
        self._looking: asyncio.Task[ClusterSample] | None = None

    async def now(self) -> ClusterSample:
        """Return the newest sample."""
        if self._last is not None and self._clock.monotonic() - self._last.at_s < FRESH_S:
            return self._last
        if self._looking is None:
            self._looking = asyncio.create_task(self._take_sample(), name="cluster-figures")
        return await asyncio.shield(self._looking)

    async def _take_sample(self) -> ClusterSample:
        try:
            families, unanswered = await self._fetch()
            self.before, self._last = self._last, build_sample(families, self._clock.monotonic(), unanswered)
            return self._last
        finally:
            self._looking = None

    def rate(self, now: ClusterSample, value: Callable[[ClusterSample], int | None]) -> float | None:
        """Return the growth of ``value`` per second since the previous sample. None: it is unknown, or was reset."""
        if self.before is None or now.at_s <= self.before.at_s:
            return None
        old, new = value(self.before), value(now)
        return None if old is None or new is None or new < old else (new - old) / (now.at_s - self.before.at_s)


# --- Traffic of connections -------------------------------------------------------------------------------------------
# Rates of connections, from their counters at two samples.

SAMPLE_INTERVAL_S = 1.0
ConnectionKey = tuple[int, str]
"""A node, and the address from which a client is connected to it."""


class TrafficSample(NamedTuple):
    """The bytes that a node has received from a client and sent to it, and its requests, in total or per second.

    None: it is not known.
    """

    received: float | None = None
    sent: float | None = None
    requests: float | None = None


class _ConnectionsSample(NamedTuple):
    at_s: float
    counted: Mapping[ConnectionKey, TrafficSample]


class TrafficSamples:
    """The last two samples that were far enough apart."""

    def __init__(self) -> None:
        self._before = self._last = _ConnectionsSample(0.0, {})

    def rates(self, now_s: float, counted: Mapping[ConnectionKey, TrafficSample]) -> dict[ConnectionKey, TrafficSample]:
        """Return the rates per second of the connections that an earlier sample contains."""
        if now_s - self._last.at_s >= SAMPLE_INTERVAL_S:
            self._before, self._last = self._last, _ConnectionsSample(now_s, counted)
        seconds, before = now_s - self._before.at_s, self._before.counted
        return {
            connection_key: TrafficSample(
                *(_rate(old, new, seconds) for old, new in zip(before[connection_key], now, strict=True))
            )
            for connection_key, now in counted.items()
            if connection_key in before
        }


def _rate(old: float | None, new: float | None, seconds: float) -> float | None:
    return None if old is None or new is None else max(0.0, new - old) / seconds
