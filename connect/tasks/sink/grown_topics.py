"""Keeps the records of a key in order for a sink that is behind in a topic to which partitions were added.

Such a key has older records in one partition, and newer ones in another. So one task claims the topic (see
``assignor``), and merges it by timestamp (see ``timestamp_merge``). ``Commit.ordered`` then gets the new partition
count. A sample shows whether the topic has keys at all, and whether it has grown before its ancestry recorded that.
"""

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


def _shows_growth(keys: Collection[tuple[int, bytes]], count: int) -> bool:
    """Whether a key is in two partitions, or a default partitioner explains the keys only with fewer partitions."""
    if len({key for _, key in keys}) < len(keys):
        return True
    hashed = [[(number, it(key)) for number, key in keys] for it in HASHES]
    if any(all(value % count == number for number, value in each) for each in hashed):
        return False
    return any(all(any(value % it == n for it in range(count, n, -1)) for n, value in each) for each in hashed)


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
        if rules.isdisjoint({Rule.MOVED, Rule.NEW, Rule.GROUP}) or ordered_count(topic, offsets):
            return {}
        logs = (await self._client.admin.describe_topic(name)).partitions
        starts = [each.start_offset or 0 for each in logs]
        planned = {number: commit.offset or 0 for number, commit in topic.commits.items()} | offsets
        begins = [max(start, planned.get(number, 0)) for number, start in enumerate(starts)]
        if begins == starts and rules == {Rule.MOVED}:  # the operator has asked for all that is left
            return {}
        older = _repeated_alone(topic.growths, begins)
        sample = await self._sample(name, older, len(begins) - 1) if older else ()
        if any(key not in UNPLACED for _, key in sample):
            return {number: some.stop for number, some in older.items()}
        ends = topic.growths[0] if topic.growths else [each.end_offset or 0 for each in logs]
        return await self._unrecorded_floors(name, starts, begins, ends) if any(begins) else {}

    async def _unrecorded_floors(
        self, name: str, starts: Sequence[int], begins: Sequence[int], ends: Sequence[int]
    ) -> dict[int, int]:
        """Return the floors of a growth that only the keys below ``ends`` show. It preceded the last partition."""
        last = min(len(ends), len(begins)) - 1
        older = {n: range(begins[n], end) for n, end in enumerate(ends[:last]) if begins[n] < end}
        if not older:
            return {}
        sample = await self._sample(name, {last: range(starts[last], ends[last])} | older, last)
        keys = [(number, key or b"") for number, key in sample if key not in UNPLACED]
        if not keys or not (self._positions.first_counts[name] <= last or _shows_growth(keys, last + 1)):
            return {}
        firsts = await self._first_offsets_since(name, last, older)
        return {n: floor for n, some in older.items() if (floor := min(firsts.get(n, some.stop), some.stop)) > some[0]}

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

    async def _first_offsets_since(self, topic: str, last: int, numbers: Collection[int]) -> dict[int, int]:
        """Return for these partitions the first offset that is not older than the first record of the ``last`` one."""
        async with self._client.consumer(topic, partitions=[last], max_wait_ms=20) as consumer:
            start = (await consumer.beginning_offsets())[last]
            times_ms = [each.timestamp_ms async for each in consumer.read_to_end({last: start + SAMPLE})]
        if not times_ms:
            return {}
        async with self._client.consumer(topic, partitions=list(numbers), max_wait_ms=20) as consumer:
            found = await consumer.offsets_for_times(dict.fromkeys(numbers, max(times_ms[0], 0)))
        return {number: offset for number in numbers if (offset := found[number]) is not None}

    async def _sample(self, topic: str, ranges: Mapping[int, range], last: int) -> set[tuple[int, bytes | None]]:
        """Return partitions and keys from the start of each range, and before the last partition's first record."""
        ranges = dict(islice((each for each in ranges.items() if each[1]), SAMPLED_PARTITIONS))
        firsts = await self._first_offsets_since(topic, last, ranges)
        sample, size = set[tuple[int, bytes | None]](), SAMPLE // len(ranges)
        for number, some in ranges.items():
            async with self._client.consumer(topic, partitions=[number], start=some.start, max_wait_ms=20) as consumer:
                for start in sorted({some.start, max(some.start, firsts.get(number, some.stop) - size)}):
                    await consumer.seek(topic, number, start)
                    end = {number: min(start + size, some.stop)}
                    sample |= {(number, each.key) async for each in consumer.read_to_end(end)}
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
