"""Partitions a producer's records and batches them, holding back those that wait for metadata or schema ids."""

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import accumulate, chain
from typing import NamedTuple

from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.batch_format import MAX_DECOMPRESSED_BYTES, Header
from ottla.log.batch.compression import Compression
from ottla.log.model import TopicId, TopicIdPartition
from ottla.protocol.metadata import TopicMetadata

from ..cluster.deadline import Deadline
from ..cluster.grants import advise_grants, to_produce
from ..cluster.metadata import Cluster
from ..errors import BufferFull, DeliveryTimeout, OttlaError, RecordTooLarge, no_partition, no_topic
from ..serializers import Unframed
from .accumulator import (
    Accumulator,
    DeliveryProgress,
    SendWaiter,
    SharedResult,
)
from .appender import RECORD_OVERHEAD_BYTES, PendingBatch, smallest_batch_bytes
from .encoding import EncodedColumns
from .failures import FailureReporter
from .options import ProducerOptions
from .partitioner import RecentKeys, StickyChoice
from .sender import unsent

MAX_MESSAGE_BYTES = 1_048_588
"""Kafka's default max.message.bytes: 1 MiB plus the overhead of a batch."""


class EncodedRecord(NamedTuple):
    """An encoded record that is ready for a batch. ``size`` counts its key, value and headers in bytes."""

    key: bytes | None
    value: bytes | None
    headers: tuple[Header, ...]
    partition: int | None
    timestamp_ms: int
    size: int
    waiter: SendWaiter

    @property
    def waiters(self) -> list[SendWaiter | None]:
        return [self.waiter]

    @property
    def contents(self) -> Iterable[bytes | None]:
        return self.key, self.value

    @property
    def cost(self) -> int:
        """The approximate memory in bytes."""
        return self.size + RECORD_OVERHEAD_BYTES


class EncodedRecords(NamedTuple):
    """Encoded records that are sent together."""

    columns: EncodedColumns
    outcome: SharedResult

    @property
    def waiters(self) -> list[SendWaiter | None]:
        return [*[None] * (len(self.columns.sizes) - 1), self.outcome]

    @property
    def contents(self) -> Iterable[bytes | None]:
        return chain(self.columns.keys or (), self.columns.values)

    @property
    def cost(self) -> int:
        """The approximate memory in bytes."""
        return sum(self.columns.sizes) + RECORD_OVERHEAD_BYTES * len(self.columns.sizes)


class ProducerTopic:
    """The producer's state for one topic. ``staged`` queues the records that wait for metadata or schema ids."""

    __slots__ = ("metadata", "name", "opening", "seen", "staged", "sticky")

    def __init__(self, name: str, sticky: StickyChoice) -> None:
        self.name = name
        self.sticky = sticky
        self.metadata: TopicMetadata | None = None
        self.seen: TopicLayout | None = None
        self.staged: deque[EncodedRecord | EncodedRecords] = deque()
        self.opening: asyncio.Task[None] | None = None


class TopicLayout(NamedTuple):
    """The topic metadata that the producer needs for every record. ``targets`` is indexed by partition number."""

    targets: tuple[TopicIdPartition, ...]
    available: tuple[int, ...]
    max_message_bytes: int


class Placement:
    """Chooses the partition for each record of one producer, and adds the record to a batch.

    ``names`` and ``counts`` have the name and the number of partitions of each topic by its id.
    """

    def __init__(self, cluster: Cluster, options: ProducerOptions, accumulator: Accumulator) -> None:
        self._cluster = cluster
        self._options = options
        self._accumulator = accumulator
        self._known_topics = cluster.known_topics
        self.names: dict[str, str] = {}
        self.counts: dict[str, int] = {}
        self._recent_keys = RecentKeys(options.partitioner)

    def append(self, topic: ProducerTopic, layout: TopicLayout, record: EncodedRecord) -> PendingBatch:
        """Add a record to a batch, and return the batch. If the batch is new, the caller must wake the sender.

        Raises RecordTooLarge, TopicNotFound, BufferFull, and what a partitioner raises.
        """
        key, value, headers, chosen, timestamp_ms, size, waiter = record
        count = len(layout.targets)
        if smallest_batch_bytes(size) > layout.max_message_bytes:
            self._check_compressed(record, layout.max_message_bytes)
        if chosen is None:
            chosen = self._choose(topic, layout, size) if key is None else self._options.partitioner(key, count)
        if not 0 <= chosen < count:
            raise no_partition(topic.name, len(layout.targets), chosen)
        return self._accumulator.append(
            layout.targets[chosen],
            key,
            value,
            headers,
            timestamp_ms,
            waiter,
            size=size,
            now_s=self._cluster.clock.monotonic(),
            batch_bytes_max=layout.max_message_bytes,
        )

    def extend(self, topic: ProducerTopic, layout: TopicLayout, records: EncodedRecords) -> None:
        """Add all records to batches, or none of them. The caller wakes the sender. Raises as ``append`` does."""
        self._accumulator.memory.check_capacity(records.cost)
        if smallest_batch_bytes(records.columns.largest) > layout.max_message_bytes:
            self._check_sizes(records, layout.max_message_bytes)
        parts = self._by_partition(topic, layout, records.columns)
        for chosen in parts:
            if chosen is not None and not 0 <= chosen < len(layout.targets):
                raise no_partition(topic.name, len(layout.targets), chosen)
        now_s = self._cluster.clock.monotonic()
        for chosen, some in parts.items():
            ends, start = list(accumulate(some.sizes)), 0
            while start < len(ends):
                number = self._choose(topic, layout, some.sizes[start]) if chosen is None else chosen
                start = self._accumulator.extend(
                    layout.targets[number],
                    some,
                    ends,
                    start,
                    records.outcome.wait_for_another(),
                    now_s=now_s,
                    batch_bytes_max=layout.max_message_bytes,
                )

    def _by_partition(
        self, topic: ProducerTopic, layout: TopicLayout, columns: EncodedColumns
    ) -> dict[int | None, EncodedColumns]:
        """Split the records by partition. The key None means that the sticky partitioner is to choose."""
        if columns.partition is not None or columns.keys is None:
            return {columns.partition: columns}
        numbers = self._recent_keys.partitions(columns.keys, len(layout.targets))
        if numbers.count(numbers[0]) == len(numbers):
            return {numbers[0]: columns}
        if None in numbers:  # they must keep their place among the keyed records of their partition
            sticky = self._choose(topic, layout, columns.sizes[numbers.index(None)])
            numbers = [sticky if number is None else number for number in numbers]
        indexes: defaultdict[int | None, list[int]] = defaultdict(list)
        for index, number in enumerate(numbers):
            indexes[number].append(index)
        return {number: columns.only(indices) for number, indices in indexes.items()}

    def _choose(self, topic: ProducerTopic, layout: TopicLayout, size: int) -> int:
        """Choose the partition of a record without a key."""
        return topic.sticky.choose(
            layout.available,
            lambda number: self._accumulator.has_capacity(layout.targets[number], size, layout.max_message_bytes),
        )

    def _check_sizes(self, records: EncodedRecords, limit: int) -> None:
        """Raise RecordTooLarge if a batch with just one of these records exceeds ``limit`` even when compressed."""
        _, _, values, keys, headers, timestamps_ms, sizes, *_ = records.columns
        for index, size in enumerate(sizes):
            if smallest_batch_bytes(size) > limit:
                key = None if keys is None else keys[index]
                some = () if headers is None else headers[index]
                record = EncodedRecord(
                    key, values[index], some, None, timestamps_ms[index], size, records.outcome.future
                )
                self._check_compressed(record, limit)

    def _check_compressed(self, record: EncodedRecord, limit: int) -> None:
        """Raise RecordTooLarge unless compression brings this oversized record's batch within ``limit``."""
        codec, size = self._accumulator.limits.compression, record.size
        if codec is not Compression.NONE and size <= MAX_DECOMPRESSED_BYTES:
            builder = BatchBuilder(codec)
            builder.append(record.key, record.value, record.headers, timestamp_ms=record.timestamp_ms)
            size = len(builder.build())
        if size > limit or codec is Compression.NONE:
            raise RecordTooLarge(size, limit)

    def layout(self, topic: ProducerTopic) -> TopicLayout | None:
        """Return the topic's partitions and size limit from the cached metadata, or None if the topic is unknown."""
        metadata = self._known_topics.get(topic.name)
        if metadata is topic.metadata:
            return topic.seen
        topic.metadata, topic.seen = metadata, None
        if metadata is None or metadata.topic_id is None:
            return None
        numbers = [state.partition for state in metadata.partitions]
        max_bytes = max_message_bytes_of(metadata)
        led = tuple(state.partition for state in metadata.partitions if state.leader is not None)
        topic.seen = TopicLayout(
            tuple(TopicIdPartition(metadata.topic_id, number) for number in numbers),
            led or tuple(numbers),
            max_bytes,
        )
        self._note(metadata.topic_id, topic.name, len(numbers))
        return topic.seen

    def _note(self, topic_id: TopicId, name: str, partitions: int) -> None:
        self.names[topic_id], self.counts[topic_id] = name, partitions

    def forget_deleted_topics(self) -> None:
        if deleted := {each for each in self.names if not self._cluster.knows_topic_id(TopicId(each))}:
            for topic_id in self._accumulator.forget_topics(deleted):
                del self.names[topic_id], self.counts[topic_id]

    def successor(self, target: TopicIdPartition) -> TopicIdPartition | None:
        """Return the partition that should receive the records of ``target``, whose topic may have been recreated.

        That is ``target`` itself, or the partition with the same number in the recreated topic. The result is None if
        the topic is unknown, or was recreated with another number of partitions, which would place keys differently.
        """
        name = self.names.get(target.topic_id, "")  # a response may come after its batch has expired
        known = self._cluster.known_topic(name)
        if known is None or known.topic_id is None:
            return None
        if known.topic_id == target.topic_id:
            return target
        if len(known.partitions) != self.counts[target.topic_id]:
            return None
        self._note(known.topic_id, name, len(known.partitions))
        return TopicIdPartition(known.topic_id, target.partition)


class TopicPruner:
    """Drops a producer's state for deleted topics. That of a topic with pending records stays until a later call."""

    def __init__(
        self, cluster: Cluster, topics: dict[str, ProducerTopic], placement: Placement, forget: Callable[[str], None]
    ) -> None:
        self._known_topics = cluster.known_topics
        self._topics = topics
        self._placement = placement
        self._forget = forget

    def forget_deleted_topics(self) -> None:
        self._placement.forget_deleted_topics()
        for name in self._topics.keys() - self._known_topics.keys():
            if not self._topics[name].staged and self._topics[name].opening is None:
                del self._topics[name]
                self._forget(name)


# --- schema ids -------------------------------------------------------------------------------------------------------


async def framed(record: EncodedRecord | EncodedRecords) -> EncodedRecord | EncodedRecords:
    """Return the record, or records, with schema ids in front of any Unframed keys and values.

    Raises OttlaError if an id cannot be obtained.
    """
    if isinstance(record, EncodedRecord):
        key, value = await _one(record.key), await _one(record.value)
        grown = _size(key) - _size(record.key) + _size(value) - _size(record.value)
        return record._replace(key=key, value=value, size=record.size + grown)
    columns = record.columns
    values = [await _one(each) for each in columns.values]
    keys = None if columns.keys is None else [await _one(each) for each in columns.keys]
    sizes = [
        size + _size(new) - _size(old) for size, new, old in zip(columns.sizes, values, columns.values, strict=True)
    ]
    if keys is not None and columns.keys is not None:
        sizes = [size + _size(new) - _size(old) for size, new, old in zip(sizes, keys, columns.keys, strict=True)]
    result = columns._replace(values=values, keys=keys, sizes=sizes, largest=max(sizes, default=0), is_framed=True)
    return record._replace(columns=result)


def _is_framed(record: EncodedRecord | EncodedRecords) -> bool:
    if isinstance(record, EncodedRecord):
        return type(record.value) is not Unframed and type(record.key) is not Unframed
    return record.columns.is_framed


async def _one(content: bytes | None) -> bytes | None:
    return await content.framed() if type(content) is Unframed else content


def _size(content: Sequence[int] | None) -> int:
    return 0 if content is None else len(content)


# --- waiting for metadata ---------------------------------------------------------------------------------------------


class Staging:
    """Keeps records until their topic's metadata and their schema ids arrive, then adds them to batches.

    ``held_bytes`` is the size that the staged records would have in a batch. ``progress`` is notified of failures.
    """

    def __init__(
        self,
        cluster: Cluster,
        options: ProducerOptions,
        accumulator: Accumulator,
        placement: Placement,
        failures: FailureReporter,
        progress: DeliveryProgress,
        wake: Callable[[], None],
    ) -> None:
        self._cluster = cluster
        self._options = options
        self._accumulator = accumulator
        self._placement = placement
        self._failures = failures
        self._progress = progress
        self._wake = wake
        self.held_bytes = 0
        self.is_awaited = False  # a caller waits for staged records

    def stage(self, topic: ProducerTopic, record: EncodedRecord | EncodedRecords) -> None:
        """Queue records until their topic's metadata and their schema ids are known. Raises BufferFull."""
        cost = record.cost
        held = self.held_bytes + self._accumulator.buffered_bytes
        if held and held + cost > self._options.buffer_bytes:
            raise BufferFull(f"{held} bytes wait for {topic.name}'s metadata.", hint="Await send() instead.")
        topic.staged.append(record)
        self.held_bytes += cost
        if topic.opening is None:
            topic.opening = asyncio.create_task(self._open_topic(topic), name=f"open-{topic.name}")

    async def _open_topic(self, topic: ProducerTopic) -> None:
        deadline = Deadline(self._cluster, self._options.delivery_timeout_s)
        try:
            await self._look_up(topic.name)
            await self._append_staged(topic, deadline)
        except OttlaError as error:
            self.fail(topic, advise_grants(error, to_produce(topic.name)))
        except Exception as error:  # a bug, which the waiting senders must learn of
            self.fail(topic, unsent(topic.name, error))
            raise
        finally:
            topic.opening = None

    async def _look_up(self, name: str) -> None:
        timeout_s = self._options.delivery_timeout_s
        try:
            await self._cluster.topic_within(timeout_s, name, auto_create=name not in self._cluster.never_created)
        except TimeoutError:
            message = f"no node has described {name} within {timeout_s:g} s; the record was never sent."
            raise DeliveryTimeout(message) from None

    async def _append_staged(self, topic: ProducerTopic, deadline: Deadline) -> None:
        schema_ids = self._cluster.schema_ids
        while topic.staged:
            layout = self._placement.layout(topic)
            if layout is None:
                raise no_topic(topic.name)
            record, lost = topic.staged[0], None
            try:
                if not _is_framed(record):
                    record = await deadline.with_registry(partial(framed, record))
                if schema_ids.is_doubted(topic.name):
                    if not schema_ids.is_checked(topic.name):
                        await deadline.with_registry(partial(schema_ids.check, topic.name))
                        continue  # the layout may have changed meanwhile
                    lost = schema_ids.error_for(topic.name, record.contents)
                if lost is not None:
                    self._failures.report(topic.name, record.waiters, lost)
                    self._progress.note()
                elif isinstance(record, EncodedRecord):
                    self._placement.append(topic, layout, record)
                else:
                    self._placement.extend(topic, layout, record)
            except BufferFull:
                await self._progress.wait()
                continue
            except Exception as error:
                if isinstance(error, OttlaError) and error.retriable:  # the schema registry cannot be reached
                    raise
                # Only this record is faulty, or the partitioner failed for it.
                self._failures.report(topic.name, record.waiters, error)
            self.held_bytes -= topic.staged.popleft().cost
            if self.is_awaited:
                self._accumulator.note_awaited()
            self._wake()
        self.is_awaited = self.is_awaited and self.held_bytes > 0

    def fail(self, topic: ProducerTopic, error: OttlaError) -> None:
        while topic.staged:
            record = topic.staged.popleft()
            self.held_bytes -= record.cost
            self._failures.report(topic.name, record.waiters, error)
        self._progress.note()


def max_message_bytes_of(metadata: TopicMetadata) -> int:
    """Return the size of the largest batch that a producer sends to a topic."""
    configured = metadata.configs.get("max.message.bytes", "")
    return int(configured) if configured.isascii() and configured.isdigit() else MAX_MESSAGE_BYTES
