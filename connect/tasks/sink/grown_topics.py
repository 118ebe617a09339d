"""Keeps the records of a key in order for a sink that is behind in a topic to which partitions were added.

Such a key has older records in one partition, and newer ones in another. So one task claims the topic (see
``assignor``), and merges it by timestamp (see ``timestamp_merge``). ``Commit.ordered`` then gets the new partition
count. A sample shows whether the topic has keys at all, and whether it has grown before its ancestry recorded that.
"""

import logging
import zlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import islice, zip_longest

from ottla.client import Client, GroupConsumer, OttlaError, murmur2

from ...model import Columns
from .decision import Decision, Rule
from .positions import InputTopic, SinkPositions, ordered_count
from .task import TopicsChanged
from .timestamp_merge import UNPLACED, TimestampMerge

log = logging.getLogger("ottla.connect")

HASHES: tuple[Callable[[bytes], int], ...] = (lambda key: murmur2(key) & 0x7FFFFFFF, zlib.crc32)
"""The default partitioners: that of Ottla and Java, and that of librdkafka."""
SAMPLE, SAMPLED_PARTITIONS = 1_000, 8


def _repeated_alone(growths: Sequence[Sequence[int]], begins: Sequence[int]) -> dict[int, range]:
    """Return the offsets from before a growth at which partitions begin, if any other begins after it."""
    for ends in (each[: len(begins)] for each in reversed(growths)):
        older = {number: range(begins[number], end) for number, end in enumerate(ends) if begins[number] < end}
        if older and any(begin > end for begin, end in zip_longest(begins, ends, fillvalue=0)):
            return older
    return {}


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

    def claimed(self) -> set[str]:
        """Return the topics of which this task needs all partitions."""
        return self._unfinished & {topic for topic, _ in self._consumer.assignment}

    async def floors(self, name: str, topic: InputTopic, decisions: Mapping[int, Decision]) -> dict[int, int]:
        """Return the offsets before which partitions must not begin, because their records could set rows back.

        That is so if a new or moved sink would write records from before a growth, but not all records since.
        """
        offsets, rules = {n: it.offset for n, it in decisions.items()}, {it.rule for it in decisions.values()}
        if not topic.growths or rules.isdisjoint({Rule.MOVED, Rule.NEW, Rule.GROUP}) or ordered_count(topic, offsets):
            return {}
        starts = [each.start_offset or 0 for each in (await self._client.admin.describe_topic(name)).partitions]
        planned = {number: commit.offset or 0 for number, commit in topic.commits.items()} | offsets
        begins = [max(start, planned.get(number, 0)) for number, start in enumerate(starts)]
        if begins == starts and rules == {Rule.MOVED}:  # the operator has asked for all that is left
            return {}
        older = _repeated_alone(topic.growths, begins)
        sample = await self._sample(name, older, len(begins) - 1) if older else ()
        return {n: some.stop for n, some in older.items()} if any(key not in UNPLACED for _, key in sample) else {}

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
            if positions.ordered[name] == 0 and any(offsets.values()) and not topic.growths:  # see ``floors``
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
        if not any(ranges.values()) or not (sample := await self._sample(name, ranges, count - 1)):
            return is_grown
        keys = [(number, key or b"") for number, key in sample if key not in UNPLACED]
        if is_grown or any(begins.get(n, 0) < end for ends in topic.growths for n, end in enumerate(ends)):
            return bool(keys)
        return not any(all(it(key) % count == n for n, key in keys) for it in HASHES)

    async def _sample(self, topic: str, ranges: Mapping[int, range], last: int) -> set[tuple[int, bytes | None]]:
        """Return partitions and keys from the start of each range, and before the last partition's first record."""
        async with self._client.consumer(topic, partitions=[last], max_wait_ms=20) as consumer:
            start = (await consumer.beginning_offsets())[last]
            times_ms = [each.timestamp_ms async for each in consumer.read_to_end({last: start + SAMPLE})]
        ranges = dict(islice((each for each in ranges.items() if each[1]), SAMPLED_PARTITIONS))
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

    async def finish(self, running: Collection[tuple[str, int]]) -> None:
        """Commit which topics are merged. All records that the merge has returned must be written."""
        for topic in self._merge.take_finished():
            self._positions.ordered[topic] = self._counts[topic]
        await self._positions.commit_ordered(running)
        self._unfinished = {it for it in self._unfinished if self._positions.ordered[it] < self._counts[it]}
