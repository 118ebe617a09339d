"""Keeps the records of a key in order for a sink that is behind in a topic to which partitions were added.

Such a key has older records in one partition, and newer ones in another. So one task merges the backlog by timestamp
(see ``timestamp_merge``), and the others leave the group meanwhile. ``Commit.ordered`` then gets the new partition
count. The metadata does not say whether a topic has grown before the sink began, so a sample of its keys must.
"""

import asyncio
import zlib
from collections.abc import Collection, Mapping
from contextlib import suppress

from ottla.client import Client, GroupConsumer, OttlaError, murmur2
from ottla.client.spi.cluster import fetch_group_commits

from .decision import Commit
from .positions import InputTopic, SinkPositions
from .task import TopicsChanged
from .timestamp_merge import UNPLACED, TimestampMerge

HASHES = (lambda key: murmur2(key) & 0x7FFFFFFF, zlib.crc32)
"""The default partitioners: that of Ottla and Java, and that of librdkafka."""
SAMPLE = 1_000


class LeavesGroup(TopicsChanged):
    """The task leaves the backlog of a topic with ``count`` partitions to another one."""

    def __init__(self, topic: str, count: int) -> None:
        self.topic, self.count = topic, count

    async def wait(self, client: Client, group: str, interval_s: float) -> None:
        """Wait until that task has merged the backlog, or has left the group, too."""
        with suppress(OttlaError):  # which joining reports, if it lasts
            while (await client.admin.describe_group(group)).members:
                commits = await fetch_group_commits(client.cluster, group, self.topic, range(self.count))
                if all((Commit.of(*each).ordered or 0) >= self.count for each in commits.values()):
                    return
                await asyncio.sleep(interval_s)


class GrownTopics:
    """Decides which topics a task merges."""

    def __init__(
        self, client: Client, consumer: GroupConsumer[bytes, bytes], positions: SinkPositions, merge: TimestampMerge
    ) -> None:
        self._client, self._consumer, self._positions, self._merge = client, consumer, positions, merge
        self._counts: dict[str, int] = {}  # of partitions, at each topic's last assignment

    async def begin(self, name: str, topic: InputTopic, offsets: Mapping[int, int]) -> None:
        """Start to merge a topic if it needs that. Its new partitions begin at ``offsets``. Raises LeavesGroup."""
        count = self._counts[name] = topic.partitions
        if self._positions.ordered[name] >= count:
            return
        logs = (await self._client.admin.describe_topic(name)).partitions
        begins = {number: commit.offset or 0 for number, commit in topic.commits.items()} | dict(offsets)
        ends = {number: each.end_offset or 0 for number, each in enumerate(logs)}
        backlogs = {n: range(max(begins.get(n, 0), logs[n].start_offset or 0), end) for n, end in ends.items()}
        first = min((number for number in range(count - 1) if backlogs.get(number)), default=None)
        is_grown = self._positions.ordered[name] > 0 or self._positions.first_counts[name] < count
        if first is None or not (is_grown or await self._has_moved_keys(name, first, backlogs[first], count)):
            self._positions.ordered[name] = count
            return
        self._positions.ordered[name] = self._positions.ordered[name] or 1
        owned = {number for each, number in self._consumer.assignment if each == name}
        if len(owned) < count and not await self._is_first_member():
            raise LeavesGroup(name, count)
        self._merge.begin(name, owned, count)

    async def _is_first_member(self) -> bool:
        members = (await self._client.admin.describe_group(self._consumer.group or "")).members
        return all(each.member_id >= (self._consumer.member_id or "") for each in members)

    async def _has_moved_keys(self, topic: str, number: int, backlog: range, count: int) -> bool:
        """Whether keys at the start of a backlog, or before the last partition's first record, are out of place."""
        async with self._client.consumer(topic, partitions=[count - 1], max_wait_ms=20) as last:
            start = (await last.beginning_offsets())[count - 1]
            times_ms = [each.timestamp_ms async for each in last.read_to_end({count - 1: start + SAMPLE})]
        async with self._client.consumer(topic, partitions=[number], start=backlog.start, max_wait_ms=20) as consumer:
            end = (await consumer.offsets_for_times({number: max(times_ms[0], 0)}))[number] if times_ms else None
            keys: set[bytes | None] = set()
            for start in sorted({backlog.start, max(backlog.start, (backlog.stop if end is None else end) - SAMPLE)}):
                await consumer.seek(topic, number, start)
                keys |= {each.key async for each in consumer.read_to_end({number: start + SAMPLE})}
        return not any(all(it(key or b"") % count == number for key in keys - {*UNPLACED}) for it in HASHES)

    def has_grown(self) -> bool:
        """Whether the cached metadata has more partitions than a topic had at its assignment."""
        known = filter(None, map(self._client.cluster.known_topic, self._counts))
        return any(len(topic.partitions) > self._counts[topic.name] for topic in known)

    async def check(self, topics: Collection[str]) -> None:
        """Raise TopicsChanged if fetched records may be from after a growth, which producers often notice first."""
        if topics := self._counts.keys() & topics:
            with suppress(OttlaError):  # which the commit reports, if it lasts
                await self._client.cluster.refresh(topics)
            if self.has_grown():
                raise TopicsChanged

    async def finish(self, running: Collection[tuple[str, int]]) -> None:
        """Commit which topics are merged. All records that the merge has returned must be written."""
        for topic in self._merge.take_finished():
            self._positions.ordered[topic] = self._counts[topic]
        await self._positions.commit_ordered(running)
