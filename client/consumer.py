"""The consumer without a group, which reads some or all partitions of a topic."""

from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Iterator, Mapping
from contextlib import aclosing
from types import TracebackType

from ottla.log.batch.records import RecordBatch
from ottla.log.model import Offset, TopicId, TopicPartition
from ottla.protocol.offsets import EARLIEST, LATEST

from .base_consumer import POLL, BaseConsumer
from .cluster.grants import advising_grants, to_consume
from .cluster.metadata import Cluster
from .consume.arguments import (
    check_count,
    check_ends,
    check_offset,
    check_time,
    check_times,
    chosen_partitions,
    is_whole,
)
from .consume.last_records import seek_to_last
from .consume.offsets import offsets_for_time
from .consume.options import ConsumerOptions, LogTruncated, PartitionState, consumer_closed
from .consume.reader import Decoding, corrupt
from .consume.runner import DELIVERY_RECORDS
from .consume.start_offsets import StartOffsets
from .consume.starts import Start
from .consume.unfinished_records import Delivery
from .errors import ConfigError, TopicNotFound, no_partition
from .metrics import ConsumerMetrics
from .records import ConsumerRecord, K, V
from .runtime.cleanup import despite_cancellation

__all__ = ["Consumer", "ConsumerOptions", "ConsumerRecord", "LogTruncated", "corrupt"]


class Consumer(BaseConsumer[K, V]):
    """A consumer without a group, created by ``Client.consumer``. Use it as a context manager.

    Call ``run`` or iterate over it, in one task at a time. It prefetches records, up to about ``prefetch_bytes``.

    Example:

        async with client.consumer("orders", value=str) as consumer:
            async for record in consumer.read_to_end():
                print(record.offset, record.value)
    """

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        start: Start,
        partitions: Iterable[int] | None,
        options: ConsumerOptions,
        decoding: Decoding | None = None,
    ) -> None:
        super().__init__(cluster, options, decoding, f"topic {topic}")
        numbers = chosen_partitions(partitions)
        self.topic = topic
        self._topic_id: TopicId | None = None
        self._start = StartOffsets(cluster, start, options, has_one_topic=True)
        self._numbers = numbers

    # --- lifecycle ----------------------------------------------------------------------------------------------------

    def _read_topics(self) -> Iterable[str]:
        return (self.topic,)

    async def start(self) -> None:
        """Look up the topic and start offsets, and begin to fetch. Idempotent. Raises TopicNotFound, ConnectFailed."""
        await self._found()

    async def _found(self) -> TopicId:
        self._check_open()
        self._cluster.check_loop()
        if self._topic_id is not None:
            return self._topic_id
        self._cluster.open_ahead("fetch")
        with advising_grants(to_consume([self.topic])):
            topic = await self._cluster.current_topic(self.topic, timeout_s=self._options.request_timeout_s)
        topic_id, count = topic.topic_id, len(topic.partitions)
        assert topic_id is not None
        numbers = range(count) if self._numbers is None else self._numbers
        for number in numbers:
            if not 0 <= number < count:
                raise no_partition(self.topic, count, number)
        await self._start.look_up([self.topic], numbers)
        await self._start.check_offsets(in_group=False)
        self._check_open()  # another task may have closed it meanwhile
        if self._topic_id is None:
            self._topic_id = topic_id
            if self._numbers is None:
                self._fetcher.growing[self.topic] = topic_id
            self._fetcher.add(self._start.state_of(self.topic, topic_id, number) for number in numbers)
        return topic_id

    def _check_open(self) -> None:
        if self._fetcher.closed:
            raise consumer_closed()

    async def close(self) -> None:
        """Stop fetching. Idempotent. ``position`` still works afterwards."""
        self._cluster.check_loop()
        self._shut()
        if not self._unfinished.concurrency:  # ``run`` ends its deliveries itself
            self._unfinished.finish()
        self._reader.close()
        await despite_cancellation(self._fetcher.close())

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    # --- reading -----------------------------------------------------------------------------------------------------

    async def take_records(self, max_records: int, timeout_s: float | None) -> list[ConsumerRecord[K, V]]:
        """Return the records that have arrived, after waiting up to ``timeout_s`` for the first one."""
        return await self._next_batch(max_records, 0.0, timeout_s, POLL)

    @property
    def handed_over(self) -> deque[ConsumerRecord[K, V]]:
        """The records that were passed to another thread, but not shown to the user yet."""
        return deque(self._unfinished.pending())

    async def _next_delivery_of(
        self, records: AsyncIterator[ConsumerRecord[K, V]]
    ) -> tuple[Delivery, Exception | None]:
        """Collect the next Delivery from the iterator ``records``, for the blocking SDK's ``read_to_end``.

        Also returns the exception that ended the iteration, such as StopAsyncIteration, or None if more may follow.
        """
        self._unfinished.finish()
        with self._unfinished.collecting(delivery := Delivery([])):
            try:
                while len(delivery.records) < DELIVERY_RECORDS:
                    delivery.records.append(await anext(records))
            except Exception as end:  # StopAsyncIteration is one
                return delivery, end
        return delivery, None

    async def seek_to_last(self, count: int) -> None:
        """Seek to the ``count`` newest records, by timestamp, across all partitions.

        If there are fewer, continue at the first record. Raises OttlaError.
        """
        check_count(count)
        self._unfinished.withdraw(self._fetcher.partitions)
        await seek_to_last(self, count)

    async def read_to_end(self, ends: Mapping[int, int] | None = None) -> AsyncIterator[ConsumerRecord[K, V]]:
        """Iterate over all records up to the current ends of the partitions, then stop.

        That includes all transactions that this client has committed. ``ends`` can set lower end offsets by partition.
        Raises the errors of normal iteration, and also fails if no records arrive for ``request_timeout_s``.
        """
        async with aclosing(self.stretches_to_end(ends)) as stretches:
            async for records in stretches:
                for record in records:
                    yield record

    async def stretches_to_end(
        self, ends: Mapping[int, int] | None = None
    ) -> AsyncGenerator[Iterator[ConsumerRecord[K, V]]]:
        """Read as ``read_to_end`` does, but yield one iterator of records for each batch, which is faster."""
        check_ends(ends)
        ends = {number: min(end, (ends or {}).get(number, end)) for number, end in (await self.end_offsets()).items()}
        await self._fetcher.wait_for_positions(self._options.request_timeout_s)
        held: set[PartitionState] = set()
        try:
            self._end_handout(ends)
            self._fetcher.fetch_until(ends)
            while True:
                await self._reader.learn()
                yield self._reader.buffered()
                self._hold_what_is_done(ends, held)
                if len(held) == len(self._fetcher.partitions):
                    return
                self._reader.open(await self._fetcher.next_expected())
                self._end_handout(ends)
        finally:
            self._fetcher.fetch_until({})
            self._fetcher.resume(held, held_back=True)

    def _end_handout(self, ends: dict[int, int]) -> None:
        """Stop the current batch at its partition's end offset in ``ends``. The rest is left for later reads."""
        opened = self._reader.opened
        if opened is None:
            return
        end = Offset(ends.get(opened.partition.number, 0))
        if opened.end_at(end):
            self._fetcher.cut(opened.partition, end)

    def _hold_what_is_done(self, ends: dict[int, int], held: set[PartitionState]) -> None:
        for partition in self._fetcher.partitions.values():
            if partition in held:
                continue
            position, end = partition.position, ends.get(partition.number)  # None: the partition is new
            if partition.paused or end is None or (position is not None and position >= end):
                held.add(partition)
                self._fetcher.pause((partition,), held_back=True)
                if end is not None and position is not None and position > end and partition.has_read:
                    self._fetcher.seek(partition, Offset(end))

    async def fetch_batches(self) -> AsyncIterator[tuple[int, RecordBatch]]:
        """Iterate over partition numbers and stored batches, for tools that copy or measure.

        The first batch may begin before the position. Do not mix this with reading records.
        """
        await self._found()
        self._unfinished.finish()
        while True:
            fetched = await self._fetcher.next(None)
            assert fetched is not None
            fetched.partition.moved_to(fetched.batch.next_offset)
            if not fetched.is_aborted:
                yield fetched.partition.number, fetched.batch

    def metrics(self) -> ConsumerMetrics:
        """Return the consumer's metrics."""
        return self._metrics(None, (self.topic,), commits=0)

    # --- positions ---------------------------------------------------------------------------------------------------

    @property
    def partitions(self) -> tuple[int, ...]:
        """The numbers of the partitions being read."""
        return tuple(key.partition for key in self._fetcher.partitions)

    def position(self, partition: int) -> int | None:
        """Return the offset of the next record, or None while "earliest" or "latest" is being looked up."""
        return self._position(self._partition(partition))

    async def seek(self, topic: str, partition: int, offset: int | str) -> None:
        """Continue at an offset, "earliest" or "latest". This also continues a partition that failed.

        Raises OttlaError if the leader does not respond to the offset lookup.
        """
        self._check_open()
        if topic != self.topic:
            raise ConfigError(f"this consumer reads {self.topic}, not {topic}.")
        target = self._partition(partition)
        if isinstance(offset, str):
            offset = (await self._offsets(offset, partition))[partition]
        check_offset(offset)
        self._unfinished.seek(target, Offset(offset))

    def pause(self, *partitions: int) -> None:
        """Return no more records of these partitions until ``resume``. Without arguments it pauses all."""
        self._check_open()
        paused = [self._partition(number) for number in partitions or self.partitions]
        self._unfinished.withdraw({partition.key for partition in paused})
        self._fetcher.pause(paused)

    def resume(self, *partitions: int) -> None:
        """Undo ``pause``. Without arguments it resumes all partitions."""
        self._check_open()
        self._fetcher.resume([self._partition(number) for number in partitions or self.partitions])

    async def beginning_offsets(self) -> dict[int, int]:
        """Return the first available offset of each partition. Raises OttlaError."""
        return await self._offsets(EARLIEST)

    async def end_offsets(self) -> dict[int, int]:
        """Return the offset after the last readable record of each partition. Raises OttlaError."""
        return await self._offsets(LATEST)

    async def offsets_for_times(self, timestamps_ms: Mapping[int, int]) -> dict[int, int | None]:
        """Return, by partition, the offset of the first record at or after a timestamp, or None without such a record.

        Timestamps are in milliseconds since 1970. Raises OttlaError.
        """
        check_times(timestamps_ms)
        await self._found()
        found = await self._offsets_at({self._partition(number): at_ms for number, at_ms in timestamps_ms.items()})
        return {key.partition: offset for key, offset in found.items()}

    async def seek_to_time(self, timestamp_ms: int) -> None:
        """Continue each partition at its first record at or after a timestamp (milliseconds since 1970), or at its end.

        Raises OttlaError.
        """
        check_time(timestamp_ms)
        topic_id = await self._found()
        offsets = await offsets_for_time(
            self._cluster,
            topic_id,
            self.partitions,
            timestamp_ms,
            timeout_s=self._options.request_timeout_s,
            committed=self._options.committed,
        )
        for number, offset in offsets.items():
            await self.seek(self.topic, number, offset)

    async def _offsets(self, position: str, *numbers: int) -> dict[int, int]:
        await self._found()
        found = await self._boundary_offsets(map(self._partition, numbers or self.partitions), position)
        return {key.partition: offset for key, offset in found.items()}

    def _partition(self, number: int) -> PartitionState:
        if not is_whole(number):
            raise ConfigError(f"a partition is {number!r:.100}.", hint="Give a partition number of the one topic.")
        found = self._fetcher.partitions.get(TopicPartition(self.topic, number))
        if found is None:
            raise TopicNotFound(f"partition {number} of {self.topic} is not being read.")
        return found
