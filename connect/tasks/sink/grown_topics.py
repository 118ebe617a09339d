"""Keeps the records of a key in order for a sink that is behind in a topic to which partitions were added.

Such a key has older records in one partition, and newer ones in another. So until the task has read the backlog, it
merges the topic's partitions by timestamp, and ends a batch before a key appears in a second partition.
"""

import heapq
import logging
import zlib
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterable, Mapping

from ottla.client import Client, ConsumerRecord, GroupConsumer, RecordColumns, murmur2
from ottla.client.spi.cluster import is_at_end
from ottla.client.spi.records import TopicPartitionKey
from ottla.client.table_headers import TRUNCATE_KEY

from ...model import Columns

log = logging.getLogger("ottla.connect")

HASHES = (lambda key: murmur2(key) & 0x7FFFFFFF, zlib.crc32)
"""The default partitioners: that of Ottla and Java, and that of librdkafka."""
SAMPLE, POLLS, POLL_S = 100, 2_000, 0.05
QUEUE_BYTES, RECORD_BYTES = 2 << 20, 200
"""A partition that is this far ahead of the others is paused. A record counts with this overhead."""
CUTS_MAX = 100
"""After this many shortened batches, the keys evidently have no fixed partitions, and no order across them."""

UNPLACED = (None, TRUNCATE_KEY)
Consumed = ConsumerRecord[bytes, bytes]


async def has_moved_keys(client: Client, key: TopicPartitionKey, offset: int, count: int) -> bool:
    """Whether records from ``offset`` on are not where the default partitioners put them among ``count``."""
    async with client.consumer(key[0], partitions=[key[1]], start=offset, max_wait_ms=20) as consumer:
        keys = [it.key async for it in consumer.read_to_end({key[1]: offset + SAMPLE}) if it.key not in UNPLACED]
    return not any(all(hash_of(each or b"") % count == key[1] for each in keys) for hash_of in HASHES)


def _size(record: Consumed) -> int:
    return len(record.value or b"") + RECORD_BYTES


class TimestampMerge:
    """Reads batches of up to ``records_max`` records and ``bytes_max`` bytes. It is true while it has work left."""

    def __init__(self, consumer: GroupConsumer[bytes, bytes], records_max: int, bytes_max: int) -> None:
        self._consumer, self._records_max, self._bytes_max = consumer, records_max, bytes_max
        self._ends: dict[str, dict[int, int]] = {}  # of the backlogs that are merged
        self._queues: defaultdict[TopicPartitionKey, deque[Consumed]] = defaultdict(deque)
        self._sizes: Counter[TopicPartitionKey] = Counter()
        self._paused: set[TopicPartitionKey] = set()
        self._merged: list[Consumed] = []
        self._cuts: Counter[str] = Counter()

    def __bool__(self) -> bool:
        return bool(self._ends or self._merged)

    def has_records(self) -> bool:
        return bool(self._merged) or any(self._queues.values())

    def begin(self, topic: str, ends: Mapping[int, int]) -> None:
        self._ends[topic], self._cuts[topic] = dict(ends), 0

    def discard(self, keys: Collection[TopicPartitionKey]) -> None:
        """Forget the records of partitions that are sought, held or revoked, and wait no longer for them."""
        self._merged = [each for each in self._merged if (each.topic, each.partition) not in keys]
        self._paused.difference_update(keys)
        for key in keys:
            self._queues.pop(key, None), self._sizes.pop(key, None), self._ends.get(key[0], {}).pop(key[1], None)

    def _add(self, record: Consumed) -> None:
        if record.topic in self._ends:
            self._queues[key := (record.topic, record.partition)].append(record)
            self._sizes[key] += _size(record)
        else:
            self._merged.append(record)

    async def read(self, fetched: Iterable[Columns]) -> list[Columns]:
        """Return the next batch, which may be empty. ``fetched`` has what the consumer has returned already."""
        for columns in fetched:
            for fields in zip(*columns[2:], strict=True):
                self._add(ConsumerRecord(columns.topic, columns.partition, *fields))
        while self._ends and len(self._merged) < self._records_max and sum(map(_size, self._merged)) < self._bytes_max:
            polled = await self._poll()
            owned = self._consumer.assignment
            self.discard({*self._queues, *((it, n) for it, ends in self._ends.items() for n in ends)} - owned)
            before = len(self._merged)
            for topic in list(self._ends):
                self._merge(topic)
            if not polled and 0 < before == len(self._merged):  # a partition may be offline
                break
        return RecordColumns.by_partition(self._cut())

    async def _poll(self) -> int:
        size = 0
        for _ in range(POLLS):
            if size > QUEUE_BYTES or (record := await self._consumer.poll(0 if size else POLL_S)) is None:
                break
            self._add(record)
            size += _size(record)
        return size

    def _merge(self, topic: str) -> None:
        """Move a topic's records to the output, oldest first, until the queue of an unfinished partition is empty."""
        consumer, queues = self._consumer, self._queues
        unfinished = {
            (topic, number)
            for number, end in self._ends[topic].items()
            if (consumer.position(topic, number) or 0) < end and not is_at_end(consumer, topic, number)
        }
        keys = [key for key in queues if key[0] == topic]
        heads = sorted((queues[key][0].timestamp_ms, key) for key in keys if queues[key])
        is_blocked = not all(queues[key] for key in unfinished)
        while heads and not is_blocked:
            key = heapq.heappop(heads)[1]
            self._merged.append(record := queues[key].popleft())
            self._sizes[key] -= _size(record)
            if queues[key]:
                heapq.heappush(heads, (queues[key][0].timestamp_ms, key))
            is_blocked = not queues[key] and key in unfinished
        for key in keys:
            if key in self._paused and self._sizes[key] <= QUEUE_BYTES // 4:
                self._paused.remove(key)
                consumer.resume(key)
            elif key not in self._paused and self._sizes[key] > QUEUE_BYTES:
                self._paused.add(key)
                consumer.pause(key)
        if not unfinished:
            del self._ends[topic]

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
