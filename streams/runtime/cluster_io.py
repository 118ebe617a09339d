"""Connects a worker to a cluster: reads, writes and commits go through the SDK."""

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial

from ottla.client import (
    BufferFull,
    Client,
    ConsumerRecord,
    GroupConsumer,
    Transaction,
    TransactionAborted,
)
from ottla.client.spi.cluster import delay_fetches, hand_records_on, is_at_end, uncommitted_offsets
from ottla.client.spi.handlers import Traced, is_configured
from ottla.client.spi.records import TopicPartitionKey

from ..dsl.topic_codecs import TopicCodec, learn
from ..registry.formats import FormatRecorder
from ..rows import InputBatch, Rows, batches_of
from ..state.changelog import ClusterChangelogs

RECORDS_AT_ONCE = 2_000
TRANSACTION_S = 15.0
"""The transaction timeout. The cluster then aborts a dead worker's transaction, and others can take over."""


class TransactionSender:
    """Sends records in a transaction. Records that the buffer cannot take wait here, in order.

    All records also wait while ``recorder`` has yet to write a new output format to the worker registry.
    """

    def __init__(
        self,
        transaction: Transaction[bytes, bytes],
        recorder: FormatRecorder,
        held: Callable[[], Mapping[TopicPartitionKey, int]] = dict,
    ) -> None:
        self._transaction = transaction
        self._recorder = recorder
        self._held = held
        self._waiting: deque[Callable[[], object]] = deque()

    def send(self, topic: str, encoded: Rows, rows: Rows, partition: int | None = None) -> None:
        keys, values, times, headers = encoded[:4]
        if partition is not None and is_configured():  # changelogs and watermarks belong to no trace
            headers = Traced(headers)
        self._waiting.append(
            partial(self._transaction.send_columns_nowait, topic, values, keys, headers, partition, times)
        )
        self._push()

    def _push(self) -> None:
        while self._waiting and not self._recorder.is_pending:
            try:
                self._waiting[0]()
            except BufferFull:
                return
            self._waiting.popleft()

    async def wait_for_capacity(self) -> None:
        self._push()
        while self._waiting:
            await (self._recorder.record() if self._recorder.is_pending else self._transaction.flush())
            self._push()

    def consumed_up_to(self, positions: Mapping[TopicPartitionKey, int]) -> None:
        self._transaction.consumed_up_to({**self._held(), **positions})


class ClusterTransactionalIO:
    """The engine's IO: it reads with a group consumer, and commits the offsets in transactions."""

    def __init__(
        self,
        client: Client,
        consumer: GroupConsumer[bytes, bytes],
        transactional_id: str,
        partitions: Callable[[], Awaitable[Mapping[str, int]]],
        recorder: FormatRecorder,
        codecs: Sequence[TopicCodec] = (),
    ) -> None:
        self._consumer = consumer
        self._codecs = codecs
        self._read: InputBatch | None = None  # its schemas are not known yet
        hand_records_on(consumer)
        self._columns = consumer.columns(RECORDS_AT_ONCE)
        self._recorder = recorder
        self._partitions = partitions
        self._client = client
        self._transactional_id = transactional_id
        self.changelogs = ClusterChangelogs(client)

    async def read(self) -> Sequence[InputBatch]:
        while True:
            if self._read is None:
                self._read = InputBatch._make(await anext(self._columns))
            await learn(self._codecs, (self._read,))
            await self._client.cluster.time.until_voted()  # otherwise right times might count as future ones
            batch, self._read = self._read, None
            if batch is not None:  # otherwise a transaction was aborted meanwhile, and the batch comes again
                return (batch,)

    def _held(self) -> Mapping[TopicPartitionKey, int]:
        """Return the first offset of the batch that was taken from the consumer, but not yet returned by ``read``."""
        return {} if self._read is None else {self._read.topic_partition: self._read.offsets[0]}

    def is_at_end(self, topic_partition: TopicPartitionKey) -> bool:
        return is_at_end(self._consumer, *topic_partition) and topic_partition not in self._held()

    def uncommitted(self) -> Mapping[TopicPartitionKey, int]:
        return uncommitted_offsets(self._consumer)

    def delay_reads(self, delay_s: float) -> None:
        delay_fetches(self._consumer, delay_s)

    def pause(self, topic_partition: TopicPartitionKey) -> None:
        if topic_partition in self._consumer.assignment:
            self._consumer.pause(topic_partition)

    def resume(self, topic_partition: TopicPartitionKey) -> None:
        if topic_partition in self._consumer.assignment:
            self._consumer.resume(topic_partition)

    @asynccontextmanager
    async def begin(self) -> AsyncIterator[TransactionSender]:
        self._client.cluster.reads_own_commits = False  # restoring waits for open transactions itself
        transaction = self._client.transaction(self._transactional_id, consumer=self._consumer, timeout_s=TRANSACTION_S)
        try:
            async with transaction as opened:
                yield TransactionSender(opened, self._recorder, self._held)
        except TransactionAborted:
            self._read = None
            raise

    async def partitions(self) -> Mapping[str, int]:
        return await self._partitions()

    async def follow(self, topic: str) -> AsyncIterator[Sequence[InputBatch]]:
        async with self._client.consumer(topic) as consumer:
            present: list[ConsumerRecord[bytes, bytes]] = []
            async for record in consumer.read_to_end():
                present.append(record)
                if len(present) == RECORDS_AT_ONCE:
                    yield await self._learnt(present)
                    present.clear()
            yield await self._learnt(present)
            yield ()
            async for records in consumer.batches(RECORDS_AT_ONCE, max_wait=0):
                yield await self._learnt(records)

    async def _learnt(self, records: Sequence[ConsumerRecord[bytes, bytes]]) -> Sequence[InputBatch]:
        batches = batches_of(records)
        await learn(self._codecs, batches)
        return batches
