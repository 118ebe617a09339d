"""Keeps the records of a key in order for a sink that is behind in a topic to which partitions were added.

Such a key has older records in one partition, and newer ones in another. So one task claims the topic (see
``assignor``), and merges it by timestamp (see ``timestamp_merge``). ``Commit.ordered`` then gets the new partition
count. The metadata does not say whether a topic has grown before the sink began, so a sample of its keys must.

Producers with different partitioners also put a key into two partitions. That has no end, so it is only reported.
"""

import logging
import zlib
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress

from ottla.client import Client, GroupConsumer, OttlaError, murmur2

from ...model import Columns
from .positions import InputTopic, SinkPositions
from .task import TopicsChanged
from .timestamp_merge import UNPLACED, TimestampMerge

log = logging.getLogger("ottla.connect")

HASHES: tuple[Callable[[bytes], int], ...] = (lambda key: murmur2(key) & 0x7FFFFFFF, zlib.crc32)
"""The default partitioners: that of Ottla and Java, and that of librdkafka."""
SAMPLE, SAMPLED_PARTITIONS = 1_000, 8
STRIDE = 16
"""One of so many keys is compared with the partitioners."""
EVIDENCE, MINORITY = 32, 4
"""So many different keys must fit only one partitioner, and so many only the other."""


class MixedPartitioners:
    """Warns once for a topic whose keys were placed by both default partitioners, and by no other one."""

    def __init__(self, sink_name: str) -> None:
        self._sink_name = sink_name
        self._fitting: defaultdict[tuple[str, int], tuple[set[int], set[int]]] = defaultdict(lambda: (set(), set()))
        self._decided: set[tuple[str, int]] = set()

    def note(self, columns: Columns, count: int) -> None:
        """Sample the keys of one partition of a topic that has ``count`` partitions."""
        if count == 1 or (topic := (columns.topic, count)) in self._decided:
            return
        fitting = self._fitting[topic]
        for key in columns.keys[::STRIDE]:
            if not key or key in UNPLACED:
                continue
            fits = [keys for it, keys in zip(HASHES, fitting, strict=True) if it(key) % count == columns.partition]
            if not fits:  # another partitioner, whose keys fit each of these by chance
                self._decided.add(topic)
                return
            if len(fits) == 1 and len(fits[0]) < EVIDENCE:
                fits[0].add(hash(key))
        if max(map(len, fitting)) == EVIDENCE and min(map(len, fitting)) >= MINORITY:
            self._decided.add(topic)
            log.warning(
                "%s: some keys of %s were placed by murmur2, as in Ottla and Java, and others by CRC-32, as in "
                "librdkafka. Partitions have no common order, so a row that both kinds of producer write may keep an "
                "older value. Set partitioner=murmur2_random in librdkafka, and send such rows again.",
                self._sink_name,
                columns.topic,
            )


class GrownTopics:
    """Decides which topics a task merges."""

    def __init__(
        self,
        sink_name: str,
        client: Client,
        consumer: GroupConsumer[bytes, bytes],
        positions: SinkPositions,
        merge: TimestampMerge,
    ) -> None:
        self._sink_name = sink_name
        self._client, self._consumer, self._positions, self._merge = client, consumer, positions, merge
        self._counts: dict[str, int] = {}  # of partitions, at each topic's last assignment
        self._unfinished: set[str] = set()  # until the end of their merge is committed
        self._mixed = MixedPartitioners(sink_name)

    def claimed(self) -> set[str]:
        """Return the topics of which this task needs all partitions."""
        return self._unfinished & {topic for topic, _ in self._consumer.assignment}

    async def begin(self, name: str, topic: InputTopic, offsets: Mapping[int, int]) -> None:
        """Start to merge a topic if it needs that. Its newly assigned partitions begin at ``offsets``."""
        count, positions = topic.partitions, self._positions
        self._counts[name] = count
        owned = {number for each, number in self._consumer.assignment if each == name}
        if owned <= offsets.keys():  # another task may have finished the merge meanwhile
            self._unfinished.discard(name)
            self._merge.cancel(name)
        is_grown = positions.ordered[name] > 0 or positions.first_counts[name] < count
        if name in self._unfinished or (
            positions.ordered[name] < count and await self._needs_merge(name, topic, offsets, is_grown=is_grown)
        ):
            if positions.ordered[name] == 0 and any(offsets.values()):  # it is new or rewound, and omits records
                log.warning(
                    "%s: it writes only a part of %s, which may have a key in several partitions, as after partitions "
                    "were added. A row may go back to an older value if its newest record was deleted or is not "
                    "written again. To correct such rows, send their records again.",
                    self._sink_name,
                    name,
                )
            positions.ordered[name] = 1
            self._unfinished.add(name)
            self._merge.begin(name, owned, count, self._client.cluster.clock.now_ms() if is_grown else None)
        else:
            positions.ordered[name] = count

    async def _needs_merge(self, name: str, topic: InputTopic, offsets: Mapping[int, int], *, is_grown: bool) -> bool:
        count, logs = topic.partitions, (await self._client.admin.describe_topic(name)).partitions
        begins = {number: commit.offset or 0 for number, commit in topic.commits.items()} | dict(offsets)
        written = SAMPLE if is_grown else 0  # which show whether the next records will have keys
        ranges = {
            number: range(max(begins.get(number, 0) - written, it.start_offset or 0), it.end_offset or 0)
            for number, it in enumerate(logs[: count - 1])
        }
        sampled = dict([each for each in ranges.items() if each[1]][:SAMPLED_PARTITIONS])
        if not sampled or not (sample := await self._sample(name, sampled, count - 1)):
            return is_grown
        keys = [(number, key or b"") for number, key in sample if key not in UNPLACED]
        return bool(keys) if is_grown else not any(all(it(key) % count == n for n, key in keys) for it in HASHES)

    async def _sample(self, topic: str, ranges: Mapping[int, range], last: int) -> set[tuple[int, bytes | None]]:
        """Return partitions and keys from the start of each range, and before the last partition's first record."""
        async with self._client.consumer(topic, partitions=[last], max_wait_ms=20) as consumer:
            start = (await consumer.beginning_offsets())[last]
            times_ms = [each.timestamp_ms async for each in consumer.read_to_end({last: start + SAMPLE})]
        sample, size = set[tuple[int, bytes | None]](), SAMPLE // len(ranges)
        for number, some in ranges.items():
            async with self._client.consumer(topic, partitions=[number], start=some.start, max_wait_ms=20) as consumer:
                end = (await consumer.offsets_for_times({number: max(times_ms[0], 0)}))[number] if times_ms else None
                for start in sorted({some.start, max(some.start, (some.stop if end is None else end) - size)}):
                    await consumer.seek(topic, number, start)
                    sample |= {(number, each.key) async for each in consumer.read_to_end({number: start + size})}
        return sample

    def has_grown(self) -> bool:
        """Whether the cached metadata has more partitions than a topic had at its assignment."""
        known = filter(None, map(self._client.cluster.known_topic, self._counts))
        return any(len(topic.partitions) > self._counts[topic.name] for topic in known)

    async def check(self, fetched: Iterable[Columns]) -> None:
        """Raise TopicsChanged if fetched records may be from after a growth, which producers often notice first."""
        if keyed := [columns for columns in fetched if columns.topic in self._counts and any(columns.keys)]:
            with suppress(OttlaError):  # which the commit reports, if it lasts
                await self._client.cluster.refresh({columns.topic for columns in keyed})
            if self.has_grown():
                raise TopicsChanged
        for columns in keyed:
            if columns.topic not in self._unfinished:  # whose older keys were placed among fewer partitions
                self._mixed.note(columns, self._counts[columns.topic])

    async def finish(self, running: Collection[tuple[str, int]]) -> None:
        """Commit which topics are merged. All records that the merge has returned must be written."""
        for topic in self._merge.take_finished():
            self._positions.ordered[topic] = self._counts[topic]
        await self._positions.commit_ordered(running)
        self._unfinished = {it for it in self._unfinished if self._positions.ordered[it] < self._counts[it]}
