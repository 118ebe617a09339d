"""Samples of the metrics of topics, groups and connections from all nodes, and the rates between two samples.

All requests share one sample of the topic and group metrics, which is cached for at least FRESH_S.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import NamedTuple

from ottla.common.clock import Clock
from ottla.common.scheduling import in_turns
from ottla.protocol.nodes import KafkaMetricsResponse
from ottla.protocol.progress import Progress, is_complete
from ottla.raft.metadata.image import Topic

FRESH_S = 1.8
FRESH_S_PER_TOPIC, FRESH_S_MAX = 0.000_5, 60.0
"""A sample takes about 30 microseconds of CPU for each topic. So with many topics, a sample is reused for longer."""
LABELS_AT_ONCE = 2_000
Responses = Mapping[int, KafkaMetricsResponse | str]
"""Each node's sums by topic, or the reason why it did not respond."""


class TopicSample:
    """One topic's size, traffic counters and progress by group, summed over the nodes that have responded.

    ``leaders`` counts the partitions whose records are in ``records``.
    """

    __slots__ = ("bytes", "bytes_in", "bytes_out", "groups", "leaders", "records", "records_in")

    def __init__(self) -> None:
        self.records = self.bytes = self.records_in = self.bytes_in = self.bytes_out = self.leaders = 0
        self.groups: dict[str, Progress] = {}


class ClusterSample(NamedTuple):
    """The metrics of all topics at one time.

    ``answered`` has the nodes that they are from, and ``unanswered`` the errors of the others that should run.
    ``groups`` has each group's progress by topic. Unless ``has_all_groups``, whole groups may be missing.
    """

    at_s: float
    topics: Mapping[str, TopicSample]
    unanswered: Mapping[int, str]
    answered: frozenset[int]
    groups: Mapping[str, Sequence[Progress]]
    has_all_groups: bool

    def records_of(self, topic: Topic) -> int | None:
        """Return the number of a topic's records, or None unless each partition was counted once."""
        if (found := self.topics.get(topic.name)) is None:
            return None
        return found.records if found.leaders == len(topic.partitions) else None

    def has_all_replicas(self, topic: Topic) -> bool:
        return all(self.answered.issuperset(state.replicas) for state in topic.partitions)


_SUMS = (
    ("kafka_server_replicamanager_leadercount", "leaders", 1),
    ("kafka_topic_partition_current_offset", "records", 1),
    ("kafka_topic_partition_oldest_offset", "records", -1),
    ("kafka_log_log_size", "bytes", 1),
    ("kafka_server_brokertopicmetrics_messagesin_total", "records_in", 1),
    ("kafka_server_brokertopicmetrics_bytesin_total", "bytes_in", 1),
    ("kafka_server_brokertopicmetrics_bytesout_total", "bytes_out", 1),
)
"""Each metric with the field of TopicSample that it counts for, and its sign."""


async def build_sample(responses: Responses, at_s: float) -> ClusterSample:
    """Build a ClusterSample from the nodes' responses: each topic's sums, and the progress of each of its groups."""
    topics: defaultdict[str, TopicSample] = defaultdict(TopicSample)
    groups: dict[str, list[Progress]] = {}
    answered = {node: each for node, each in responses.items() if not isinstance(each, str)}
    for response in answered.values():
        for family, field, sign in _SUMS:
            values = response.families.get(family, {})
            async for some in in_turns(values, LABELS_AT_ONCE):
                for labels in some:
                    sample = topics[labels.split('"', 2)[1]]
                    setattr(sample, field, getattr(sample, field) + sign * values[labels])
            await asyncio.sleep(0)
        async for rows in in_turns(response.progress, LABELS_AT_ONCE):
            for row in rows:
                if row.group not in (of_topic := topics[row.topic].groups):  # two nodes have a group while it moves
                    of_topic[row.group] = row
                    groups.setdefault(row.group, []).append(row)
    unanswered = {node: each for node, each in responses.items() if isinstance(each, str)}
    coverages = [each.coverage for each in answered.values() if each.coverage is not None]
    return ClusterSample(at_s, dict(topics), unanswered, frozenset(answered), groups, is_complete(coverages))


class ClusterMetrics:
    """Caches the last two samples of the cluster's metrics."""

    def __init__(self, fetch: Callable[[], Awaitable[Responses]], clock: Clock) -> None:
        self._fetch = fetch
        self.clock = clock
        self._last: ClusterSample | None = None
        self.before: ClusterSample | None = None
        self._looking: asyncio.Task[ClusterSample] | None = None

    async def now(self) -> ClusterSample:
        """Return the cached sample if it is still fresh, and otherwise take a new one."""
        if (last := self._last) is not None:
            fresh_s = min(max(FRESH_S_PER_TOPIC * len(last.topics), FRESH_S), FRESH_S_MAX)
            if self.clock.monotonic() - last.at_s < fresh_s:
                return last
        if self._looking is None:
            self._looking = asyncio.create_task(self._take_sample(), name="cluster-figures")
        return await asyncio.shield(self._looking)

    async def _take_sample(self) -> ClusterSample:
        try:
            sample = await build_sample(await self._fetch(), self.clock.monotonic())
            self.before, self._last = self._last, sample
            return sample
        finally:
            self._looking = None

    async def last_two(self) -> "SamplePair":
        """Return the newest sample with the one before it. A later sample does not change the pair."""
        now = await self.now()
        return SamplePair(self.before, now)


class SamplePair(NamedTuple):
    """A sample, and the previous one if there is any."""

    before: ClusterSample | None
    now: ClusterSample

    def rate(self, old: int | None, new: int | None) -> float | None:
        """Return a counter's increase per second from ``old`` to ``new``, or None if unknown or reset.

        It is unknown while a node does not respond, and just after one has left or returned with its counters.
        """
        if self.now.unanswered or (self.before is not None and self.before.answered != self.now.answered):
            return None
        if self.before is None or self.now.at_s <= self.before.at_s or old is None or new is None or new < old:
            return None
        return (new - old) / (self.now.at_s - self.before.at_s)

    def topic_rate(self, topic: str, counter: str) -> float | None:
        """Return the growth per second of a field of TopicSample."""
        old = None if self.before is None else self.before.topics.get(topic)
        return self.rate(getattr(old, counter, None), getattr(self.now.topics.get(topic), counter, None))


# --- Traffic of connections -------------------------------------------------------------------------------------------
# Rates of connections, from their counters at two samples.

SAMPLE_INTERVAL_S = 1.0
ConnectionKey = tuple[int, str]
"""A node, and the address from which a client is connected to it."""


class TrafficSample(NamedTuple):
    """A connection's bytes received, bytes sent and requests, as totals or rates. None means unknown."""

    received: float | None = None
    sent: float | None = None
    requests: float | None = None


class _ConnectionsSample(NamedTuple):
    at_s: float
    counted: Mapping[ConnectionKey, TrafficSample]


class TrafficSamples:
    """Computes the rates of connections from two samples that are at least SAMPLE_INTERVAL_S apart."""

    def __init__(self) -> None:
        self._before = self._last = _ConnectionsSample(0.0, {})

    def rates(self, now_s: float, counted: Mapping[ConnectionKey, TrafficSample]) -> dict[ConnectionKey, TrafficSample]:
        """Convert the connections' counters to rates per second. Those without an earlier sample are left out."""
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
