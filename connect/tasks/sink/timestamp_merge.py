"""Merges the partitions of topics by timestamp, and ends a batch before a key appears in a second partition."""

import asyncio
import heapq
import logging
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterable
from contextlib import suppress
from math import inf

from ottla.client import ConsumerRecord, GroupConsumer, OttlaError, RecordColumns
from ottla.client.capture.table_headers import TRUNCATE_KEY
from ottla.client.spi.cluster import is_at_end
from ottla.client.spi.records import TopicPartitionKey

from ...model import Columns

log = logging.getLogger("ottla.connect")

POLLS, POLL_S = 2_000, 0.05
METADATA_AGE_MS = 300_000
"""Kafka's producers may use the former partition count for this long."""
ASSIGNMENT_S = 60.0
"""How long other tasks may take to give up their partitions."""
QUEUE_BYTES, RECORD_BYTES = 2 << 20, 200
"""A partition that is this far ahead of the others is paused. A record counts with this overhead."""
CUTS_MAX = 100
"""After this many shortened batches, the keys evidently have no fixed partitions, and no order across them."""

UNPLACED = (None, TRUNCATE_KEY)
Consumed = ConsumerRecord[bytes, bytes]


def _size(record: Consumed) -> int:
    return len(record.value or b"") + RECORD_BYTES


class TimestampMerge:
    """Reads batches within a sink's limits of records, bytes and seconds. It is true while it has work left."""

    def __init__(self, consumer: GroupConsumer[bytes, bytes], records_max: int, bytes_max: int, batch_s: float) -> None:
        self._consumer, self._records_max, self._bytes_max = consumer, records_max, bytes_max
        self._batch_s, self._due_s = batch_s, inf
        # The end offsets, as looked up after the last record has arrived. Those of fetch responses may be older.
        self._ends: dict[TopicPartitionKey, int] | None = {}
        self._noticed: dict[str, tuple[float, float]] = {}  # each growth's timestamp at the latest, and the loop's time
        self._merging: dict[str, dict[int, float]] = {}  # the partitions that are merged, with their last timestamps
        self._grown_ms: dict[str, float] = {}  # the first timestamp in the last partition
        self._queues: defaultdict[TopicPartitionKey, deque[Consumed]] = defaultdict(deque)
        self._sizes: Counter[TopicPartitionKey] = Counter()
        self._paused: set[TopicPartitionKey] = set()
        self._merged: list[Consumed] = []
        self._cuts: Counter[str] = Counter()
        self._awaited: dict[str, tuple[int, float]] = {}  # the partition count, and a deadline
        self._finished: set[str] = set()

    def __bool__(self) -> bool:
        return bool(self._merging or self._merged)

    def has_records(self) -> bool:
        return bool(self._merged) or any(self._queues.values())

    def begin(self, topic: str, owned: Iterable[int], count: int, now_ms: int | None) -> None:
        """Merge a topic once the task has all ``count`` partitions, until it is caught up or well past the growth.

        With ``now_ms``, the growth may be recent, and the merge also lasts until all producers know of it.
        """
        self._noticed[topic] = inf if now_ms is None else now_ms, asyncio.get_running_loop().time()
        self._merging[topic], self._cuts[topic] = dict.fromkeys(owned, -inf), 0
        self._grown_ms[topic] = inf
        self._awaited[topic] = count, asyncio.get_running_loop().time() + ASSIGNMENT_S
        self._finished.discard(topic)

    def cancel(self, topic: str) -> None:
        """Stop merging a topic of which the task has kept no partition."""
        self.discard([(topic, number) for number in self._merging.pop(topic, ())])

    def take_finished(self) -> set[str]:
        """Return the topics whose backlogs have been returned since the last call."""
        for topic in () if self.has_records() else list(self._merging):  # only markers may have been left
            self._merge(topic)
        finished = self._finished - {each.topic for each in self._merged} if self._finished else set()
        self._finished -= finished
        return finished

    def discard(self, keys: Collection[TopicPartitionKey]) -> None:
        """Forget the records of partitions that are sought, held or revoked, and wait no longer for them."""
        self._merged = [each for each in self._merged if (each.topic, each.partition) not in keys]
        self._paused.difference_update(keys)
        self._finished.difference_update(topic for topic, _ in keys)
        for key in keys:
            if key[0] in self._awaited:
                self._awaited[key[0]] = self._awaited[key[0]][0], asyncio.get_running_loop().time() + ASSIGNMENT_S
            self._queues.pop(key, None), self._sizes.pop(key, None), self._merging.get(key[0], {}).pop(key[1], None)

    def _add(self, record: Consumed) -> None:
        if record.topic in self._merging:
            self._queues[key := (record.topic, record.partition)].append(record)
            self._sizes[key] += _size(record)
            self._ends = None
            self._merging[record.topic][record.partition] = record.timestamp_ms
            if record.partition == self._awaited[record.topic][0] - 1:
                self._grown_ms[record.topic] = min(self._grown_ms[record.topic], record.timestamp_ms)
        else:
            self._merged.append(record)

    async def read(self, fetched: Iterable[Columns]) -> list[Columns]:
        """Return the next batch, which may be empty. ``fetched`` has what the consumer has returned already."""
        for columns in fetched:
            for fields in zip(*columns[2:], strict=True):
                self._add(ConsumerRecord(columns.topic, columns.partition, *fields))
        size, now_s = sum(map(_size, self._merged)), asyncio.get_running_loop().time
        while self._merging and len(self._merged) < self._records_max and size < self._bytes_max:
            self._due_s = min(self._due_s, now_s() + self._batch_s) if self._merged else inf
            if now_s() >= self._due_s:
                break
            before = len(self._merged)
            await self._poll()
            for topic in list(self._merging):
                self._merge(topic)
            size += sum(map(_size, self._merged[before:]))
        return RecordColumns.by_partition(self._cut())

    async def _poll(self) -> None:
        size = 0
        for _ in range(POLLS):
            if size > QUEUE_BYTES or (record := await self._consumer.poll(0 if size else POLL_S)) is None:
                break
            self._add(record)
            size += _size(record)
        if self._ends is None:
            with suppress(OttlaError):  # which the consumer reports, if it lasts
                self._ends = {(it.topic, it.partition): end for it, end in (await self._consumer.end_offsets()).items()}

    def _merge(self, topic: str) -> None:
        """Move a topic's records to the output, oldest first, until the queue of an unfinished partition is empty."""
        consumer, queues = self._consumer, self._queues
        if revoked := {*queues, *((topic, number) for number in self._merging[topic])} - consumer.assignment:
            self.discard(revoked)
        is_waiting = self._lacks_partitions(topic)
        unfinished = {
            (topic, number)
            for number, last_ms in self._merging[topic].items()
            if last_ms <= self._grown_ms[topic] + METADATA_AGE_MS and not self._is_at_end(topic, number)
        }
        keys = [key for key in queues if key[0] == topic]
        heads = sorted((queues[key][0].timestamp_ms, key) for key in keys if queues[key])
        is_blocked = is_waiting or not all(queues[key] for key in unfinished)
        while heads and not is_blocked:
            key = heapq.heappop(heads)[1]
            self._merged.append(record := queues[key].popleft())
            self._sizes[key] -= _size(record)
            if queues[key]:
                heapq.heappush(heads, (queues[key][0].timestamp_ms, key))
            is_blocked = not queues[key] and key in unfinished
        self._limit_queues(keys)
        if not self._merging[topic]:  # it is held or revoked
            del self._merging[topic]
        elif not (unfinished or is_waiting or self._is_recent(topic)):
            del self._merging[topic]
            self._finished.add(topic)

    def _is_at_end(self, topic: str, number: int) -> bool:
        if self._ends is None or not is_at_end(self._consumer, topic, number):
            return False
        return (self._consumer.position(topic, number) or 0) >= self._ends.get((topic, number), 0)

    def _is_recent(self, topic: str) -> bool:
        """Whether producers may still use the former partition count."""
        noticed_ms, noticed_s = self._noticed[topic]
        now_ms = noticed_ms + (asyncio.get_running_loop().time() - noticed_s) * 1000
        return now_ms < min(noticed_ms, self._grown_ms[topic]) + METADATA_AGE_MS

    def _lacks_partitions(self, topic: str) -> bool:
        count, until_s = self._awaited[topic]
        if not 0 < len(self._merging[topic]) < count:
            return False
        if asyncio.get_running_loop().time() < until_s:
            return True
        text = "In %s, other tasks keep partitions of the grown topic %s, so a key's records may be out of order."
        log.warning(text, self._consumer.group, topic)
        self._awaited[topic] = 0, 0
        return False

    def _limit_queues(self, keys: Iterable[TopicPartitionKey]) -> None:
        consumer = self._consumer
        for key in keys:
            if key in self._paused and self._sizes[key] <= QUEUE_BYTES // 4:
                self._paused.remove(key)
                consumer.resume(key)
            elif key not in self._paused and self._sizes[key] > QUEUE_BYTES:
                self._paused.add(key)
                consumer.pause(key)

    def _cut(self) -> list[Consumed]:
        partitions, count = dict[tuple[str, bytes], int](), self._records_max
        for index, it in enumerate(self._merged[:count]):
            is_keyed = it.key not in UNPLACED and self._cuts.get(it.topic, CUTS_MAX) < CUTS_MAX
            if is_keyed and partitions.setdefault((it.topic, it.key or b""), it.partition) != it.partition:
                self._cuts[it.topic], count = self._cuts[it.topic] + 1, index
                if self._cuts[it.topic] == CUTS_MAX:
                    log.warning(
                        "The keys of %s keep changing their partitions, so their records have no order.", it.topic
                    )
                break
        some, self._merged = self._merged[:count], self._merged[count:]
        return some
