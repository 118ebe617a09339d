"""In-memory topics, with their readers and writers, that replace the cluster in a streams application's tests."""

import asyncio
import random
import struct
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager

from ottla.client import (
    ConfigError,
    ConsumerRecord,
    ErrorCode,
    RecordTooLarge,
    RequestFailed,
    TopicNotFound,
    partition_for_key,
)
from ottla.client.spi.records import (
    OutgoingColumns,
    TopicPartitionKey,
    encode_columns,
    header_list,
    smallest_batch_bytes,
)
from ottla.common.reasons import ErrorInfo, Reason

from ..arguments import check_name
from ..rows import Headers, InputBatch, InputRecordOrigin, Rows, batches_of
from ..runtime.schedules import LastPeriod, accept
from ..state.storage import ChangelogBounds
from ..state.store import EntryChange
from ..steps.topic_limits import RecordLimits

DEFAULTS = RecordLimits()


class MemoryTopics:
    """Topics in memory, and the application's committed offsets.

    ``batch`` is the largest number of records of one read. Reads and commits take up to ``latency_s``.
    """

    def __init__(
        self, partitions: int, rng: random.Random, now_ms: Callable[[], int], batch: int, latency_s: float
    ) -> None:
        self.partitions = partitions
        self.batch = batch
        self.limits: dict[str, RecordLimits] = {}  # of topics that do not have the cluster's defaults
        self._latency_s = latency_s
        self.now_ms = now_ms
        self.rng = rng
        self.logs: defaultdict[TopicPartitionKey, list[InputRecordOrigin]] = defaultdict(list)
        # of keys and values, by topic, partition and offset
        self.kinds: dict[tuple[str, int, int], tuple[type, type]] = {}
        self.markers: set[tuple[str, int, int]] = set()  # the offsets at which a transaction ends
        self.periods: dict[str, LastPeriod] = {}  # as the worker registry has them on a cluster
        self.committed: dict[TopicPartitionKey, int] = {}
        self.appended = asyncio.Event()

    def check(self, topic: str, encoded: Rows, partition: int | None, *, is_future_allowed: bool = False) -> None:
        """Raise the error with which the producer or the broker would refuse one of these records."""
        try:
            check_name("the name of a topic", topic)
        except ConfigError as error:
            raise RequestFailed(ErrorCode.INVALID_TOPIC_EXCEPTION, str(error)) from None
        keys, values, times, headers = encoded[:4]
        limits, now_ms = self.limits.get(topic, DEFAULTS), self.now_ms()
        columns = encode_columns(None, OutgoingColumns(topic, values, keys, headers, partition, times), self.now_ms)
        if smallest_batch_bytes(columns.largest) > limits.max_message_bytes:
            raise RecordTooLarge(columns.largest, limits.max_message_bytes)
        if partition is not None and not 0 <= partition < self.partitions:
            raise TopicNotFound(f"{topic} has partitions 0 to {self.partitions - 1}, not {partition}.")
        if limits.is_compacted and None in keys:
            raise RequestFailed(ErrorCode.INVALID_RECORD, "the topic is compacted, so every record needs a key")
        if limits.is_log_append_time:
            return
        (first_ms, last_ms), limit_ms = columns.times, now_ms + limits.after_max_ms
        if last_ms > limit_ms and not is_future_allowed:
            reason = f"timestamp {last_ms} is too far in the future (limit {limit_ms}); check the producer's clock"
            raise RequestFailed(
                ErrorCode.INVALID_TIMESTAMP, reason, ErrorInfo(Reason.FUTURE_TIMESTAMP, {"limit_ms": limit_ms})
            )
        if first_ms < (limit_ms := now_ms - limits.before_max_ms):
            reason = f"timestamp {first_ms} is too far in the past (limit {limit_ms})"
            raise RequestFailed(ErrorCode.INVALID_TIMESTAMP, reason)

    def append(
        self,
        topic: str,
        key: bytes | None,
        value: bytes | None,
        headers: Headers,
        time_ms: int | None,
        number: int | None = None,
    ) -> InputRecordOrigin:
        """Append a record to partition ``number``. By default the partition is chosen by key, or at random."""
        if number is None:
            number = self.rng.randrange(self.partitions) if key is None else partition_for_key(key, self.partitions)
        if time_ms is None or self.limits.get(topic, DEFAULTS).is_log_append_time:
            time_ms = self.now_ms()
        log = self.logs[topic, number]
        record = ConsumerRecord(topic, number, len(log), time_ms, key, value, header_list(headers))
        log.append(record)
        self.wake()
        return record

    def records(self, topic: str, number: int, begin: int) -> list[InputRecordOrigin]:
        """Return a partition's records from the offset ``begin`` on, without transaction markers."""
        return [record for record in self.logs[topic, number][begin:] if record[:3] not in self.markers]

    def wake(self) -> None:
        self.appended.set()
        self.appended = asyncio.Event()

    async def delay(self) -> None:
        """Sleep for a random time, to simulate the latency of a request."""
        if self._latency_s:
            await asyncio.sleep(self._latency_s * self.rng.random() ** 2)


def _written_type(plain: object, data: bytes | None) -> type:
    """Return the type to decode ``data`` as. That is the type of ``plain``, unless an int was encoded as a float."""
    is_float = (
        type(plain) is int and plain != 0 and len(data or b"") == 8 and struct.unpack(">d", data or b"") == (plain,)
    )
    return float if is_float else type(plain)


class MemoryTransactionalIO:
    """A simulated worker's reads and transactions. The seed decides which partition is read next.

    ``on_commit`` is called whenever a commit has taken effect. ``is_cut`` is set by a crash, and disables commits.
    """

    def __init__(self, topics: MemoryTopics, names: Sequence[str], on_commit: Callable[[], None]) -> None:
        self.changelogs = MemoryChangelogs(topics)
        self._names = names
        self._sent: list[tuple[str, Rows, Rows, int | None]] = []  # in the open transaction
        self._up_to: Mapping[TopicPartitionKey, int] = {}
        self._topics = topics
        self._on_commit = on_commit
        self._positions: dict[TopicPartitionKey, int] = {}
        self._paused: set[TopicPartitionKey] = set()
        self.is_cut = False

    def assign(self, topic_partitions: Iterable[TopicPartitionKey]) -> None:
        self._positions.update(
            {topic_partition: self._topics.committed.get(topic_partition, 0) for topic_partition in topic_partitions}
        )
        self._topics.wake()

    def revoke(self, topic_partitions: Iterable[TopicPartitionKey]) -> None:
        for topic_partition in topic_partitions:
            self._positions.pop(topic_partition, None)
            self._paused.discard(topic_partition)

    @property
    def has_read_all(self) -> bool:
        return all(
            position == len(self._topics.logs[topic_partition]) for topic_partition, position in self._positions.items()
        )

    def _ready(self) -> list[TopicPartitionKey]:
        logs = self._topics.logs
        return [
            topic_partition
            for topic_partition, at in self._positions.items()
            if topic_partition not in self._paused and at < len(logs[topic_partition])
        ]

    async def read(self) -> Sequence[InputBatch]:
        topics = self._topics
        while not (ready := self._ready()):
            await topics.appended.wait()
            if self._ready():
                await topics.delay()
        topic_partition = topics.rng.choice(ready)
        begin = self._positions[topic_partition]
        records = topics.logs[topic_partition][begin : begin + topics.rng.randint(1, topics.batch)]
        self._positions[topic_partition] += len(records)
        return batches_of(records)

    def is_at_end(self, topic_partition: TopicPartitionKey) -> bool:
        return self._positions.get(topic_partition) == len(self._topics.logs[topic_partition])

    def uncommitted(self) -> Mapping[TopicPartitionKey, int]:
        return {}

    def delay_reads(self, delay_s: float) -> None: ...

    def pause(self, topic_partition: TopicPartitionKey) -> None:
        self._paused.add(topic_partition)

    def resume(self, topic_partition: TopicPartitionKey) -> None:
        self._paused.discard(topic_partition)
        self._topics.wake()

    def send(self, topic: str, encoded: Rows, rows: Rows, partition: int | None = None) -> None:
        self._topics.check(topic, encoded, partition)
        self._sent.append((topic, encoded, rows, partition))

    async def wait_for_capacity(self) -> None: ...

    async def partitions(self) -> Mapping[str, int]:
        return dict.fromkeys(self._names, self._topics.partitions)

    def consumed_up_to(self, positions: Mapping[TopicPartitionKey, int]) -> None:
        self._up_to = positions

    @asynccontextmanager
    async def begin(self) -> "AsyncIterator[MemoryTransactionalIO]":
        self._sent.clear()
        try:
            yield self
        except BaseException:
            self._positions.update(
                {topic_partition: self._topics.committed.get(topic_partition, 0) for topic_partition in self._positions}
            )
            self._topics.wake()  # a read may be waiting
            raise
        positions = {**self._positions, **self._up_to}
        await self._topics.delay()
        if not self.is_cut:
            for sent in self._sent:
                self._store(*sent)
            changelogs = {(topic, number) for topic, _, _, number in self._sent if topic not in self._names}
            for topic, number in sorted(changelogs, key=str):
                if number is not None:
                    self._topics.markers.add(self._topics.append(topic, None, None, (), None, number)[:3])
            self._topics.committed.update(positions)
            self._on_commit()
        await asyncio.sleep(0)  # the worker may crash before it knows

    def _store(self, topic: str, encoded: Rows, rows: Rows, partition: int | None) -> None:
        for key, value, time_ms, headers, plain_key, plain_value in zip(
            *encoded[:4], rows.keys, rows.values, strict=True
        ):
            stored = self._topics.append(topic, key, value, headers, time_ms, partition)
            self._topics.kinds[stored[:3]] = _written_type(plain_key, key), _written_type(plain_value, value)

    async def follow(self, topic: str) -> AsyncIterator[Sequence[InputBatch]]:
        read = dict.fromkeys(range(self._topics.partitions), 0)
        is_first = True
        while not self.is_cut:
            appended = self._topics.appended
            new = [record for number in read for record in self._topics.logs[topic, number][read[number] :]]
            read = {number: len(self._topics.logs[topic, number]) for number in read}
            if new:
                yield batches_of(new)
            if is_first:
                yield ()
                is_first = False
            if not new:
                await appended.wait()


class MemoryPeriods:
    """A simulated worker's ``Periods``. ``is_cut`` is set by a crash, and disables writes."""

    def __init__(self, stored: dict[str, LastPeriod]) -> None:
        self._stored = stored
        self.is_cut = False

    async def read(self, name: str) -> LastPeriod | None:
        return self._stored.get(name)

    async def replace(self, name: str, period: LastPeriod) -> LastPeriod:
        return self._stored.get(name, period) if self.is_cut else accept(self._stored, name, period)


class MemoryChangelogs:
    """The implementation of ``Changelogs`` over MemoryTopics."""

    def __init__(self, topics: MemoryTopics) -> None:
        self._topics = topics

    async def bounds(self, topic: str, partition: int) -> ChangelogBounds:
        return ChangelogBounds(topic, 0, len(self._topics.logs[topic, partition]))

    async def offset_at(self, topic: str, partition: int, time_ms: int) -> int | None:
        return None  # these logs lose no records

    async def read(
        self, topic: str, partition: int, begin: int, end: int
    ) -> AsyncIterator[tuple[int, Sequence[EntryChange]]]:
        while begin < end:
            await asyncio.sleep(0)
            until = min(end, begin + self._topics.rng.randint(1, 100))
            records = self._topics.logs[topic, partition][begin:until]
            yield until, [(record.key, record.value) for record in records if record.key is not None]
            begin = until
