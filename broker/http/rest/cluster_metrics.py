"""Samples of the metrics of topics, groups and connections from all nodes, and the rates between two samples.

All requests share one sample of the topic and group metrics, which is cached for at least FRESH_S. A sample is built
from the one before it and the lines that differ, and shares the objects of all other topics with it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from copy import copy
from itertools import chain
from operator import attrgetter
from typing import NamedTuple

import msgspec

from ottla.common.clock import Clock
from ottla.common.figures import UNKNOWN, Bound, Figure, at_least, at_most, exact
from ottla.common.scheduling import in_turns
from ottla.protocol.nodes import KafkaMetricsResponse
from ottla.protocol.progress import Progress, is_complete
from ottla.raft.metadata.image import Topic

FRESH_S = 1.8
FRESH_S_PER_TOPIC, FRESH_S_MAX = 0.000_5, 60.0
"""Each node sends the sums of all its topics, changed or not. So with many topics, a sample is reused for longer."""
LABELS_AT_ONCE = 2_000
Responses = Mapping[int, KafkaMetricsResponse | str]
"""Each node's sums by topic, or the reason why it did not respond."""


class TopicSample(msgspec.Struct):
    """One topic's size, traffic counters and progress by group, summed over the nodes that have responded.

    ``leaders`` counts the partitions whose records are in ``records``, and ``lines`` the metrics that were added.
    """

    records: int = 0
    bytes: int = 0
    records_in: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    leaders: int = 0
    lines: int = 0
    groups: Mapping[str, Progress] = {}
    uncounted: int = 0  # partitions in which ``records`` is only a difference of offsets


class ClusterSample(NamedTuple):
    """The metrics of all topics at one time.

    ``answered`` has the nodes that they are from, and ``unanswered`` the errors of the others that should run.
    ``groups`` has each group's progress by topic. Unless ``has_all_groups``, whole groups may be missing.
    ``changed`` names the topics that differ from the sample before.
    """

    at_s: float
    topics: Mapping[str, TopicSample]
    unanswered: Mapping[int, str]
    answered: frozenset[int]
    groups: Mapping[str, Sequence[Progress]]
    has_all_groups: bool
    lag: int
    unknown_lags: int
    changed: Sequence[str]
    families: Mapping[int, Mapping[str, Mapping[str, int]]]  # as each node has sent them
    is_lag_too_high: bool = False  # the lag of some group is an upper bound

    @property
    def lag_bound(self) -> Bound:
        """How ``lag`` relates to the lag of all groups."""
        if self.unknown_lags or not self.has_all_groups:
            return "unknown" if self.is_lag_too_high else at_least(self.lag).bound
        return "at-most" if self.is_lag_too_high else "exact"

    def records_of(self, topic: Topic) -> Figure:
        """Return the number of a topic's records, which is unknown unless each partition was counted once."""
        if (found := self.topics.get(topic.name)) is None or found.leaders != len(topic.partitions):
            return UNKNOWN
        return at_most(found.records) if found.uncounted else exact(found.records)

    def bytes_of(self, topic: Topic) -> Figure:
        """Return the size of all replicas of a topic."""
        if (found := self.topics.get(topic.name)) is None or not found.lines:
            return UNKNOWN
        return exact(found.bytes) if self.has_all_replicas(topic) else at_least(found.bytes)

    def has_all_replicas(self, topic: Topic) -> bool:
        return all(self.answered.issuperset(state.replicas) for state in topic.partitions)


_SUMS = (
    ("kafka_server_replicamanager_leadercount", "leaders", 1),
    ("kafka_topic_partition_current_offset", "records", 1),
    ("kafka_topic_partition_oldest_offset", "records", -1),
    ("ottla_topic_skipped_offsets", "records", -1),
    ("ottla_topic_uncounted_partitions", "uncounted", 1),
    ("kafka_log_log_size", "bytes", 1),
    ("kafka_server_brokertopicmetrics_messagesin_total", "records_in", 1),
    ("kafka_server_brokertopicmetrics_bytesin_total", "bytes_in", 1),
    ("kafka_server_brokertopicmetrics_bytesout_total", "bytes_out", 1),
)
"""Each metric with the field of TopicSample that it counts for, and its sign."""


_NO_SAMPLE = ClusterSample(
    0.0, {}, {}, frozenset(), {}, has_all_groups=False, lag=0, unknown_lags=0, changed=(), families={}
)


class _ChangedTopics(dict[str, TopicSample]):
    """The topics of the sample before, each of which is copied when it is first needed."""

    def __init__(self, before: ClusterSample) -> None:
        self._before = before.topics

    def __missing__(self, name: str) -> TopicSample:
        found = self[name] = copy(self._before[name]) if name in self._before else TopicSample()
        return found


async def build_sample(responses: Responses, at_s: float, before: ClusterSample | None = None) -> ClusterSample:
    """Build a ClusterSample from the nodes' responses: each topic's sums, and the progress of each of its groups."""
    before = before or _NO_SAMPLE
    answered = {node: each for node, each in responses.items() if not isinstance(each, str)}
    families = {node: each.families for node, each in answered.items()}
    changed = _ChangedTopics(before)
    for node in {*before.families, *families}:
        await _add_differences(changed, before.families.get(node, {}), families.get(node, {}))
    groups = await _add_groups(changed, before, chain.from_iterable(each.progress for each in answered.values()))
    rows = list(chain.from_iterable(groups.values()))
    lag, unknown = sum(map(attrgetter("lag"), rows)), sum(map(attrgetter("unknown"), rows))
    is_high = "at-most" in map(attrgetter("lag_bound"), rows)
    topics = dict(before.topics)
    topics.update(changed)
    for name in [name for name, topic in changed.items() if not topic.lines and not topic.groups]:
        del topics[name]
    unanswered = {node: each for node, each in responses.items() if isinstance(each, str)}
    has_all = is_complete([each.coverage for each in answered.values() if each.coverage is not None])
    return ClusterSample(
        at_s, topics, unanswered, frozenset(answered), groups, has_all, lag, unknown, list(changed), families, is_high
    )


async def _add_groups(
    topics: _ChangedTopics, before: ClusterSample, progress: Iterable[Progress]
) -> dict[str, list[Progress]]:
    """Give the topics their groups, where these differ from the sample before. Returns the progress by group."""
    groups: dict[str, list[Progress]] = {}
    readers: dict[str, dict[str, Progress]] = {row.topic: {} for rows in before.groups.values() for row in rows}
    async for rows in in_turns(progress, LABELS_AT_ONCE):
        for row in rows:
            if row.group not in (of_topic := readers.setdefault(row.topic, {})):  # two nodes have it while it moves
                of_topic[row.group] = row
                groups.setdefault(row.group, []).append(row)
    async for names in in_turns(readers, LABELS_AT_ONCE):
        for name in names:
            if name not in before.topics or before.topics[name].groups != readers[name]:
                topics[name].groups = readers[name]
    return groups


async def _add_differences(
    topics: _ChangedTopics, before: Mapping[str, Mapping[str, int]], now: Mapping[str, Mapping[str, int]]
) -> None:
    """Subtract the lines that one node no longer sends from their topics, and add those that are new."""
    for family, field, sign in _SUMS:
        old, new = before.get(family, {}), now.get(family, {})
        if old == new:
            continue
        async for some in in_turns(old.items() ^ new.items(), LABELS_AT_ONCE):
            for labels, value in some:
                sample, count = topics[labels.split('"', 2)[1]], 1 if new.get(labels) == value else -1
                setattr(sample, field, getattr(sample, field) + count * sign * value)
                sample.lines += count
        await asyncio.sleep(0)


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
            sample = await build_sample(await self._fetch(), self.clock.monotonic(), self._last)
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
