"""The idempotent producer. It batches records and resolves a future for each when it is acknowledged."""

import asyncio
import inspect
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from types import EllipsisType, TracebackType
from typing import Any, NamedTuple, Self, TypeVar, cast

from ottla.common.durations import Duration, seconds_from_zero
from ottla.common.tasks import wait_at_most

from .cluster.deadline import Deadline
from .cluster.grants import advise_grants, to_produce
from .cluster.metadata import Cluster
from .errors import BufferFull, ConfigError, DeliveryTimeout, OttlaError
from .keys import NO_CONDITIONS, After, KeyCalls, conditional_batch
from .metrics import ProducerCounters, ProducerMetrics
from .produce.accumulator import Accumulator, DeliveryProgress, SharedResult
from .produce.appender import Appender, OpenBatches, PendingBatch, header_list, set_result
from .produce.encoding import (
    EncodedColumns,
    HeadersLike,
    OutgoingColumns,
    RecordEncoding,
    encode_columns,
)
from .produce.failures import FailureReporter
from .produce.options import ProducerOptions, with_delivery
from .produce.partitioner import StickyChoice, partition_for_key
from .produce.record_placement import (
    EncodedRecord,
    EncodedRecords,
    Placement,
    ProducerTopic,
    Staging,
    TopicLayout,
    TopicPruner,
)
from .produce.send_spans import columns_span, send_span
from .produce.sender import Sender
from .produce.senders import calling_task
from .produce.split_batches import BatchSplit
from .produce.transactional_id import CurrentTransaction
from .produce.unflushed import warn_at_end, warn_of_unflushed
from .produce.waiters import Outcomes, OutcomeWaiter, Waiter
from .records import K, V
from .runtime import traces
from .runtime.cleanup import despite_cancellation
from .runtime.traces import OTEL, PROVIDER, modules
from .serializers import Unframed
from .tables import require_arrow

T = TypeVar("T")
type _Send = Callable[..., asyncio.Future[RecordMetadata]]

# --- column methods, shared with transactions -------------------------------------------------------------------------


class SendsColumns[K = bytes, V = bytes](ABC):
    """The part of producers and transactions that sends many records at once."""

    _cluster: Cluster
    _encoding: RecordEncoding | None

    async def send_columns(
        self,
        topic: str,
        values: Iterable[V | None],
        keys: Iterable[K | None] | None = None,
        headers: Iterable[HeadersLike] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
    ) -> None:
        """Send records to one topic, given as one list for each field, and wait until all are acknowledged.

        This is much faster than sending the records one by one. Each list has one item for each record, in the form
        that ``send`` takes. If the buffer is full, this waits for space first. If the SDK refuses a record, none is
        sent. After another error or a cancellation, some may be stored.

        Raises ValueError if the lists differ in length, and the errors of ``send``.
        """
        if OTEL in modules and (traced := columns_span(topic, values, headers)) is not None:
            span, values = traced
            return await span.wait(self.send_columns(topic, values, keys, span.headers, partition, timestamps_ms))
        await self._send_given(OutgoingColumns(topic, values, keys, headers, partition, timestamps_ms))

    def send_columns_nowait(
        self,
        topic: str,
        values: Iterable[V | None],
        keys: Iterable[K | None] | None = None,
        headers: Iterable[HeadersLike] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
    ) -> "asyncio.Future[None]":
        """Send records as ``send_columns`` does, and return one future for all of them.

        Raises BufferFull if the brokers are slower than the caller, and the errors of invalid records. Then none of
        the records is sent.
        """
        if OTEL in modules and (traced := columns_span(topic, values, headers)) is not None:
            span, values = traced
            return span.call(self.send_columns_nowait, topic, values, keys, span.headers, partition, timestamps_ms)
        return self._send_given_nowait(OutgoingColumns(topic, values, keys, headers, partition, timestamps_ms))

    async def send_table(
        self, topic: str, frame: Any, *, key: str | Sequence[str] | None = None, timestamp: str | None = None
    ) -> int:
        """Send each row of a data frame as a record, in order, and return their number once all are acknowledged.

        ``frame`` is a data frame of pandas or Polars, a ``Table``, or anything with Arrow's C stream interface. ``key``
        names one column or several. ``timestamp`` names a column of datetimes with a time zone, or of milliseconds
        since 1970. Without a codec a value is a JSON object, and a key is text. This needs the extra ``tables``.

        Raises ConfigError, UnencodableRecord for a row that cannot be written without a change, and the errors of
        ``send``. Once sending has begun, an error's ``rows_sent`` is the number of leading rows that are acknowledged.
        """

        async def send() -> int:
            require_arrow()
            from .tables.sending import send_frame, table_codecs

            codecs = await table_codecs(self._encoding, topic)
            return await send_frame(self, codecs, topic, frame, key, timestamp)

        return await self._as_whole(send())

    async def _as_whole(self, work: Coroutine[Any, Any, int]) -> int:
        """Await a send that has several steps. A transaction overrides this, to abort if only some of them succeed."""
        return await work

    @abstractmethod
    def encoded_columns(self, given: OutgoingColumns) -> EncodedColumns:
        """Apply interceptors and codecs in the calling thread."""

    @abstractmethod
    async def send_encoded_columns(self, columns: EncodedColumns) -> None:
        """Send what ``encoded_columns`` has prepared, and wait until all records are acknowledged."""

    @abstractmethod
    async def _send_given(self, given: OutgoingColumns) -> None:
        """Send records and wait until all are acknowledged."""

    @abstractmethod
    def _send_given_nowait(self, given: OutgoingColumns) -> "asyncio.Future[None]":
        """Buffer records given as columns, and return one future that completes when all are acknowledged."""

    @abstractmethod
    def _take(self, records: "HandedOver", *, is_awaited: bool) -> None:
        """Buffer encoded records in order, as space allows. Errors go to each record's waiter."""


# --- producer ---------------------------------------------------------------------------------------------------------

CANCELLED_FLUSH_S = 5.0
"""How long a cancelled producer continues to deliver its buffered records."""


class RecordMetadata(NamedTuple):
    """The position of an acknowledged record.

    ``offset`` is None with acks=0. ``timestamp_ms`` is the record's own timestamp, or the broker's if the topic's
    message.timestamp.type is LogAppendTime.
    """

    topic: str
    partition: int
    offset: int | None
    timestamp_ms: int


class Backlog(NamedTuple):
    """For the blocking SDK: whether a producer's buffer is full, and a value that changes when delivery advances."""

    is_full: bool
    progress: object


RecordFuture = asyncio.Future[RecordMetadata]
Encoded = tuple[str, Any, Any, HeadersLike, int | None, int | None]
"""The arguments of ``send``, with the key and value encoded as bytes."""
HandedOver = deque[tuple[Any, ...]]
"""Encoded records of the blocking SDK or of ``send_each``, in order. An item is a Waiter and a topic, followed by
EncodedColumns or by the other fields of Encoded."""


class Producer(SendsColumns[K, V]):
    """A producer, created by ``Client.producer``. Use it as a context manager, which flushes at the end.

    All tasks of one event loop may share it. Each partition gets its records in the order of the calls.
    """

    def __init__(
        self,
        cluster: Cluster,
        options: ProducerOptions,
        encoding: RecordEncoding | None = None,
        transaction: CurrentTransaction | None = None,
        key_calls: KeyCalls | None = None,
    ) -> None:
        options.check()
        self._key_calls = key_calls
        self._encoding = encoding if encoding != RecordEncoding() else None
        self._encode: Callable[..., Encoded] = (encoding or RecordEncoding()).encoder().encode
        self._tally = ProducerCounters(cluster.clock.monotonic())
        self.at_end = warn_at_end(self, self._tally)
        self._cluster = cluster
        self._clock = cluster.clock
        self._options = options
        self._transaction = transaction
        self._failures = FailureReporter(self._tally, cluster.clock, transaction)
        self._failures.set_owner(calling_task())
        self._raises = options.on_error == "raise"
        limits = replace(options.limits(), transactional=transaction is not None)
        self._accumulator = Accumulator(limits)
        if transaction is not None:
            self._accumulator.identity = transaction.identity
        self._topics: dict[str, ProducerTopic] = {}
        self._placement = Placement(cluster, options, self._accumulator)
        self._progress = DeliveryProgress()
        self._staging = Staging(
            cluster,
            options,
            self._accumulator,
            self._placement,
            self._failures,
            self._progress,
            self._wake,
        )
        self._sender: Sender | None = None
        partitioner = None if options.partitioner is partition_for_key else options.partitioner
        self._appender = Appender(
            cluster.clock, self._tally, partitioner, cluster.known_topics, self._started_loop, self._place
        )
        self._pruner = TopicPruner(cluster, self._topics, self._placement, self._appender.forget)
        self._held: dict[asyncio.Task[None], HandedOver] = {}  # records of other threads that wait for space
        self._closing = False

    # --- lifecycle ----------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Prepare to send. ``async with`` and the first ``send`` do this automatically."""
        self._cluster.check_loop()
        self._started()

    def _started(self) -> Sender:
        if self._closing:
            raise OttlaError("the producer is closed.", code="OTTLA-CLOSED")
        if self._sender is None:
            self._cluster.check_loop()
            if self._transaction is None:  # a transaction's producer ends with it
                self._cluster.topic_users.add(self._pruner)
            self._sender = Sender(
                self._cluster,
                self._accumulator,
                acks=self._options.acks_number,
                request_timeout_s=self._options.request_timeout_s,
                max_in_flight=self._options.max_in_flight,
                topic_name=lambda target: self._placement.names.get(target.topic_id, target.topic_id),
                successor=self._placement.successor,
                on_stored=self._on_stored,
                on_failed=self._on_failed,
                after_loss=self._fail_lost_schemas,
                transaction=self._transaction,
                wait_for_space=self._options.wait_for_space,
            )
        return self._sender

    def _started_loop(self) -> asyncio.AbstractEventLoop:
        self._started()
        return self._cluster.check_loop()

    def _wake(self) -> None:
        self._started().wake()

    async def __aenter__(self) -> Self:
        await self.start()
        self._failures.set_owner(calling_task())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is None:
            await self.close()
        else:  # the block's own exception is raised, and failed records are only logged
            await self._close(None if issubclass(kind, Exception) else CANCELLED_FLUSH_S)

    @property
    def closed(self) -> bool:
        """Whether ``close`` was called."""
        return self._closing

    async def close(self, *, timeout_s: Duration | None = None) -> None:
        """Flush, for at most ``timeout_s`` if given. Records that are left then fail. Idempotent.

        After a cancellation, the flush continues for at most 5 s. Raises DeliveryFailed for the failed records of
        all tasks and threads, except those that a ``send`` or ``flush`` has raised.
        """
        await self._close(None if timeout_s is None else seconds_from_zero("timeout_s", timeout_s))
        self._check_failures(None)

    async def _close(self, timeout_s: float | None) -> None:
        if self._closing:
            return
        self._cluster.check_loop()
        await despite_cancellation(self._flush_and_stop(timeout_s), CANCELLED_FLUSH_S)

    async def _flush_and_stop(self, timeout_s: float | None) -> None:
        try:
            await wait_at_most(timeout_s, self._drain())
        finally:
            self._stop()
            sender, self._sender = self._sender, None
            if sender is not None:
                await sender.close()
            await self._failures.log_all()

    def _stop(self) -> None:
        """Accept no more records, and fail those that are not acknowledged. Idempotent."""
        self._closing = True
        self._appender.close()
        error = OttlaError("the producer was closed before the acknowledgement.", code="OTTLA-CLOSED")
        if self._sender is not None:
            self._sender.stop(error)
        for topic in self._topics.values():
            if topic.opening is not None:
                topic.opening.cancel()
            self._staging.fail(topic, error)
        for task, records in self._held.items():
            task.cancel()
            self._refuse_all(records, error)
        self.at_end.detach()

    # --- sending -----------------------------------------------------------------------------------------------------

    async def send(
        self,
        topic: str,
        value: V | None,
        key: K | None = None,
        headers: HeadersLike = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        *,
        delay_s: Duration | None = None,
        deliver_at: datetime | None = None,
        after: After | EllipsisType = ...,
    ) -> RecordMetadata:
        """Send one record and wait for its acknowledgement. If the buffer is full, wait for space first.

        A ``value`` of None is a tombstone. ``timestamp_ms`` is in milliseconds since 1970 and defaults to now. If the
        call is cancelled, the record may still be sent. With ``delay_s`` or ``deliver_at``, no worker of a queue gets
        the record before that time; consumers get it at once.

        In a topic with ``key.index``, ``after`` is a condition: the offset of the key's newest record, or ``NEW`` if it
        must have none. If that does not hold, nothing is stored, and Conflict is raised.

        Raises RecordTooLarge, TopicNotFound, DeliveryTimeout (the record may or may not be stored) or another
        OttlaError. Without a codec, raises TypeError for keys and values that are neither bytes nor None.

        Example:

            async with client.producer() as producer:
                stored = await producer.send("orders", b"tea", key=b"ann")
                print(stored.partition, stored.offset)
        """
        if OTEL in modules and (span := send_span(topic, headers)) is not None:
            return await span.wait(
                self.send(
                    topic,
                    value,
                    key,
                    span.headers[0],
                    partition,
                    timestamp_ms,
                    delay_s=delay_s,
                    deliver_at=deliver_at,
                    after=after,
                )
            )
        if delay_s is not None or deliver_at is not None:
            headers = self._delayed(headers, delay_s, deliver_at)
        if after is not ...:
            record = self._encode(topic, value, key, headers, partition, timestamp_ms)
            return (await self._send_if([record], after))[0]
        if self._encoding is not None:
            topic, value, key, headers, partition, timestamp_ms = self._encode(
                topic, value, key, headers, partition, timestamp_ms
            )
        send: _Send = self._appender.send
        return await self._acknowledged(send, topic, value, key, headers, partition, timestamp_ms)

    async def send_all(
        self, topic: str, values: Iterable[V | None], key: K, *, after: After, headers: HeadersLike = None
    ) -> list[RecordMetadata]:
        """Send several records of one key under one condition, as ``send`` does. All are stored, or none.

        They get consecutive offsets, and must fit into the topic's ``max.message.bytes`` together.
        """
        if OTEL in modules and (span := send_span(topic, headers)) is not None:
            return await span.wait(self.send_all(topic, values, key, after=after, headers=span.headers[0]))
        return await self._send_if(self._encoded_all(topic, values, key, headers), after)

    def _encoded_all(self, topic: str, values: Iterable[V | None], key: K, headers: HeadersLike) -> list[Encoded]:
        if isinstance(values, str | bytes | Mapping):  # its characters or fields would become records
            raise TypeError(f"values is {type(values).__name__}, not a list.")
        fields = header_list(headers)
        return [self._encode(topic, value, key, fields, None, None) for value in values]

    async def _send_if(self, records: list[Encoded], after: After) -> list[RecordMetadata]:
        """Append one key's records under the condition ``after``. Earlier sends are flushed first, for order."""
        if self._key_calls is None:
            raise ConfigError(NO_CONDITIONS, hint="Send it with a producer.")
        self._started()
        if self._options.partitioner is not partition_for_key:
            raise ConfigError("after needs the default partitioner.", hint="Leave partitioner out.")
        deadline, now_ms = Deadline(self._cluster, self._options.delivery_timeout_s), self._clock.now_ms()
        batch = await deadline.with_registry(
            lambda: conditional_batch(records, after, self._options.compression, now_ms)
        )
        if self._held or self._tally.sent > self._tally.acknowledged + self._tally.failed:
            await self._drain()
        began_s = self._clock.monotonic()
        stored = await self._key_calls.append(batch, deadline.left_s)
        self._tally.sent += len(records)
        self._tally.sent_bytes += batch.size
        self._tally.stored(len(records), self._clock.monotonic() - began_s)
        return [
            RecordMetadata(batch.topic, stored.partition, stored.offset + index, stored.log_append_time_ms or time_ms)
            for index, time_ms in enumerate(batch.records.timestamps())
        ]

    async def _acknowledged(self, buffer: Callable[..., "asyncio.Future[T]"], *arguments: Any) -> T:
        """Call ``buffer(*arguments)`` as soon as the producer has space, and await the future that it returns."""
        future = None
        if not self._progress.held_back:  # otherwise a small record would overtake those that wait
            try:  # noqa: SIM105, since suppress() would slow down each record
                future = buffer(*arguments)
            except BufferFull:
                pass
        if future is None:
            self._cluster.check_loop()
            self._started()
            future = self._progress.hold(self._buffer_held, arguments, self._options.delivery_timeout_s)
        self._note_awaited()
        sender = self._sender
        assert sender is not None
        sender.waiting_callers += 1
        try:
            return await future
        except Exception:
            self._failures.note_raised(future)
            raise
        except asyncio.CancelledError:
            self._failures.note_caller(future, asyncio.current_task())
            self._progress.note()
            raise
        finally:
            sender.waiting_callers -= 1

    def _buffer_held(self, future: "asyncio.Future[Any]", *arguments: Any) -> None:
        """Buffer columns or a record that have waited for space. Their caller wakes only when ``future`` resolves."""
        self._started()
        if isinstance(arguments[0], EncodedColumns):
            self._send_encoded_columns_nowait(arguments[0], future)
        else:
            self._appender.add(future, *arguments)
        self._note_awaited()

    def _note_awaited(self) -> None:
        """Mark the buffered records as awaited by a caller, so that they linger only while their connection is busy."""
        if self._staging.held_bytes:
            self._staging.is_awaited = True
        if self._accumulator.note_awaited() and self._sender is not None:
            self._sender.wake()

    def encoded(
        self,
        topic: str,
        value: V | None,
        key: K | None,
        headers: HeadersLike,
        partition: int | None,
        timestamp_ms: int | None,
    ) -> Encoded:
        """Apply interceptors and codecs in the calling thread, and return the arguments for ``send_encoded``.

        Raises UnencodableRecord, and what an interceptor raises.
        """
        return self._encode(topic, value, key, headers, partition, timestamp_ms)

    async def send_encoded(
        self,
        topic: str,
        value: Any,
        key: Any,
        headers: HeadersLike,
        partition: int | None,
        timestamp_ms: int | None,
    ) -> RecordMetadata:
        """Send a record that ``encoded`` has prepared, and wait for its acknowledgement, as ``send`` does."""
        send: _Send = self._appender.send
        return await self._acknowledged(send, topic, value, key, headers, partition, timestamp_ms)

    def send_nowait(
        self,
        topic: str,
        value: V | None,
        key: K | None = None,
        headers: HeadersLike = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        *,
        delay_s: Duration | None = None,
        deliver_at: datetime | None = None,
    ) -> RecordFuture:
        """Send one record and return a future with the result of ``send``.

        Raises BufferFull if the brokers are slower than the caller, UnencodableRecord if a codec fails, and without a
        codec TypeError for keys and values that are neither bytes nor None. RecordTooLarge may be raised, or set in the
        future. The blocking SDK waits for space while the brokers acknowledge records. It does not raise the errors of
        invalid records, but sets them in the future and logs them.

        Example:

            async with client.producer(value=str) as producer:
                for item in ("tea", "milk"):
                    producer.send_nowait("orders", item)
                await producer.flush()
        """
        # This repeats ``is_configured``, so that a program that has only imported OpenTelemetry pays no call.
        is_traced = OTEL in modules and (traces.is_instrumented or getattr(modules[OTEL], PROVIDER, None) is not None)
        if is_traced and (span := send_span(topic, headers)) is not None:
            return span.call(
                self.send_nowait,
                topic,
                value,
                key,
                span.headers[0],
                partition,
                timestamp_ms,
                delay_s=delay_s,
                deliver_at=deliver_at,
            )
        if delay_s is not None or deliver_at is not None:
            headers = self._delayed(headers, delay_s, deliver_at)
        if self._encoding is None:
            return self._appender.send_nowait(topic, value, key, headers, partition, timestamp_ms)
        return self._appender.send_nowait(*self._encode(topic, value, key, headers, partition, timestamp_ms))

    def _delayed(self, headers: HeadersLike, delay_s: Duration | None, deliver_at: datetime | None) -> HeadersLike:
        """Return the headers of a delayed job. Raises ConfigError. Any thread may call this."""
        return with_delivery(headers, delay_s, deliver_at, self._cluster.time.for_delays())

    def _place(self, topic: str, *fields: Any) -> None:
        """The appender's slow path: batch a record, or stage it until its metadata and schema id are known."""
        record = EncodedRecord._make(fields)
        known = self._topics.get(topic) or self._begin_topic(topic)
        layout = self._layout_unless_staged(known)
        if layout is None or type(record.value) is Unframed or type(record.key) is Unframed:
            self._stage(known, record)
            return
        batch = self._placement.append(known, layout, record)
        sender = self._started()
        if len(batch.waiters) == 1:
            sender.wake()
        assert known.metadata is not None
        partition = None if record.key is None and record.partition is None else batch.target.partition
        limit = self._accumulator.batch_bytes(batch.target, layout.max_message_bytes)
        fresh = OpenBatches(known.metadata, layout.targets, layout.max_message_bytes, sender.append)
        self._appender.note_open(topic, fresh, partition, batch, limit)

    def _layout_unless_staged(self, topic: ProducerTopic) -> TopicLayout | None:
        """Return the topic's layout, or None if its records must be staged, as for the check of their schema ids."""
        must_wait = topic.staged or self._cluster.schema_ids.is_doubted(topic.name)
        return None if must_wait else self._placement.layout(topic)

    def _stage(self, topic: ProducerTopic, records: EncodedRecord | EncodedRecords) -> None:
        self._appender.forget(topic.name)
        self._staging.stage(topic, records)

    def _begin_topic(self, name: str) -> ProducerTopic:
        if not isinstance(name, str):
            raise TypeError(f"topic is {type(name).__name__}, not str.")
        if self._cluster.is_distant:  # together with the topic's metadata
            self._started().request_identity()
        begun = self._topics[name] = ProducerTopic(name, StickyChoice(self._cluster.rng.randbelow))
        return begun

    # --- sending columns ---------------------------------------------------------------------------------------------

    async def _send_given(self, given: OutgoingColumns) -> None:
        await self.send_encoded_columns(self.encoded_columns(given))

    def _send_given_nowait(self, given: OutgoingColumns) -> "asyncio.Future[None]":
        future = self._send_encoded_columns_nowait(self.encoded_columns(given))
        self._failures.note_caller(future, asyncio.current_task())
        return future

    def encoded_columns(self, given: OutgoingColumns) -> EncodedColumns:
        """Apply interceptors and codecs in the calling thread, and return the argument for ``send_encoded_columns``."""
        return encode_columns(self._encoding, given, self._clock.now_ms)

    async def send_encoded_columns(self, columns: EncodedColumns) -> None:
        await self._acknowledged(self._send_encoded_columns_nowait, columns)

    def _send_encoded_columns_nowait(
        self, columns: EncodedColumns, future: "asyncio.Future[None] | None" = None
    ) -> "asyncio.Future[None]":
        sender = self._sender or self._started()
        future = future or self._cluster.check_loop().create_future()
        if not columns.values:
            future.set_result(None)
            return future
        known = self._topics.get(columns.topic) or self._begin_topic(columns.topic)
        records = EncodedRecords(columns, SharedResult(future))
        layout = self._layout_unless_staged(known)
        if layout is None or not columns.is_framed:
            self._stage(known, records)
        else:
            self._placement.extend(known, layout, records)
            sender.wake()
        self._tally.sent += len(columns.sizes)
        self._tally.sent_bytes += sum(columns.sizes)
        return future

    # --- records of the blocking SDK ---------------------------------------------------------------------------------

    def _take(self, records: HandedOver, *, is_awaited: bool) -> None:
        sender = self._sender if is_awaited else None
        if sender is not None:
            sender.postpone_wake()
        try:
            if not self._held and not self._progress.held_back:
                self._buffer_all(records)
        except BufferFull:
            pass
        finally:
            if sender is not None:
                sender.send_awaited()
        if records:
            task = asyncio.create_task(self._take_later(records), name="ottla-backpressure")
            self._held[task] = records
        if is_awaited and (sender is None or self._staging.held_bytes):
            self._note_awaited()

    async def _take_later(self, records: HandedOver) -> None:
        def buffer_wanted() -> None:
            while records:
                if (waiter := records[0][0]).is_abandoned():
                    waiter.settle(None)
                else:
                    self._buffer_all(deque((records[0],)))
                records.popleft()

        try:
            await self._progress.with_backpressure(buffer_wanted, self._options.delivery_timeout_s)
            self._note_awaited()  # they have waited already
        except DeliveryTimeout as error:
            self._refuse_all(records, error)
        finally:
            self._held.pop(cast("asyncio.Task[None]", asyncio.current_task()))

    def _buffer_all(self, records: HandedOver) -> None:
        """Move the blocking SDK's ``records`` into the buffer. Invalid ones fail. After BufferFull, the rest stay."""
        while records:
            try:
                if self._sender is None or self._closing:
                    self._started()
                self._appender.add_all(records)
                if records:
                    waiter, _, columns = records[0]
                    self._buffer_columns(waiter, columns)
                    records.popleft()
            except BufferFull:
                raise
            except Exception as error:
                waiter, topic, *_ = records.popleft()
                self._failures.refuse(topic, waiter, error)

    def _buffer_columns(self, waiter: Waiter, columns: EncodedColumns) -> None:
        future = self._send_encoded_columns_nowait(columns)
        self._failures.note_caller(future, waiter.caller)
        future.add_done_callback(lambda done: waiter.settle(done.exception()))

    def _refuse(self, caller: object, topic: str, count: int, error: Exception) -> None:
        """Report records that the blocking ``send_nowait`` could not encode."""
        self._failures.count_refused(caller, topic, count, error)

    def _refuse_all(self, records: HandedOver, error: Exception) -> None:
        while records:
            waiter, topic, *_ = records.popleft()
            self._failures.refuse(topic, waiter, error)

    def _backlog(self) -> Backlog:
        """Return the state of the buffer. Any thread may call this."""
        is_fenced = self._cluster.succession.site.is_fenced  # a switch is waited for
        moved_s = self._clock.monotonic() if is_fenced else self._cluster.uploaded_at_s()
        return Backlog(bool(self._held), (self._tally.acknowledged, moved_s))

    def _note_cancelled(self) -> None:
        """Called when a blocking send is cancelled. Only ``Transaction`` reacts to that, by becoming abort-only."""

    def metrics(self) -> ProducerMetrics:
        """Return the producer's metrics."""
        buffered = self._staging.held_bytes + self._accumulator.buffered_bytes
        return self._tally.snapshot(self._cluster.clock.monotonic(), buffered)

    # --- outcomes ----------------------------------------------------------------------------------------------------

    def _on_stored(self, batch: PendingBatch, base_offset: int | None, log_append_time_ms: int | None) -> None:
        topic = self._placement.names[batch.target.topic_id]
        if batch.split is None:
            batch.set_results(RecordMetadata, topic, base_offset, log_append_time_ms)  # first: a thread wakes slowly
            count = len(batch.waiters)
            self._count_stored(topic, batch, count, None if base_offset is None else base_offset + count)
        else:
            self._report_split(topic, batch, batch.split)
        self._appender.note_resolved(topic, batch)
        self._progress.note()

    def _count_stored(self, topic: str, batch: PendingBatch, count: int, end: int | None) -> None:
        self._tally.stored(count, self._clock.monotonic() - batch.begun_s)
        if self._transaction is not None:
            self._transaction.has_writes = True
            if end is not None:
                ends = self._transaction.ends
                ends[batch.target] = max(ends.get(batch.target, 0), end)

    def _report_split(self, topic: str, batch: PendingBatch, split: BatchSplit) -> None:
        """Give each record of a batch that was sent in parts its own outcome."""
        outcomes: dict[int, object] = dict(split.refused)
        times = batch.builder.timestamps()
        for index, (offset, appended_ms) in split.stored.items():
            outcomes[index] = RecordMetadata(topic, batch.target.partition, offset, appended_ms or times[index])
        if split.stored:
            self._count_stored(topic, batch, len(split.stored), split.stored[max(split.stored)].offset + 1)
        if batch.receipt is not None:
            batch.receipt.complete(outcomes.__getitem__, batch.lazy_count)
        callers = batch.lazy_callers()
        for index, errors in split.calls(batch.waiters):
            if errors:
                waiters = [*[None] * (len(errors) - 1), batch.waiters[index]]
                self._failures.report(topic, waiters, errors[0], [callers[index]] * len(errors))
            else:
                set_result(batch.waiters[index], outcomes[index])

    def _on_failed(self, batch: PendingBatch, error: OttlaError) -> None:
        topic = self._placement.names.get(batch.target.topic_id, batch.target.topic_id)
        error = advise_grants(error, to_produce(topic))
        if batch.split is None or self._transaction is not None:
            self._failures.report_batch(topic, batch, error)
        else:
            batch.split.give_up(error)
            self._report_split(topic, batch, batch.split)
        self._appender.note_resolved(topic, batch)
        self._progress.note()

    async def _fail_lost_schemas(self) -> None:
        """After a failover, fail the buffered records of each topic for which the new primary lacks a schema id."""
        names, accumulator, schema_ids = self._placement.names, self._accumulator, self._cluster.schema_ids
        for name in sorted({names[each.topic_id] for each in accumulator.unfinished()}):
            try:
                deadline = Deadline(self._cluster, self._options.delivery_timeout_s)
                await deadline.with_registry(partial(schema_ids.check, name))
                error = schema_ids.error_for(name)
            except OttlaError as failure:
                error = failure
            if error is None:
                continue
            for batch in accumulator.unresolved():
                if names[batch.target.topic_id] == name and accumulator.give_up(batch):
                    self._on_failed(batch, error)

    @inspect.markcoroutinefunction
    def flush(self) -> Coroutine[Any, Any, None]:
        """Wait until all records sent so far are acknowledged or failed.

        Raises DeliveryFailed if records that the calling task or thread has sent with ``send_nowait`` have failed since
        its last flush. This includes the records of the tasks that it runs with ``gather`` or a task group, and in a
        handler of ``run`` those of all tasks that the handler has started. In the task or thread that has opened the
        producer, it includes the records of all others.
        The delivery timeout bounds a record's wait for space in the buffer, and then its delivery.
        """
        return self._flush(calling_task())  # now, since ``gather`` and ``shield`` run the coroutine in another task

    async def _flush(self, caller: object) -> None:
        await self._drain()
        await self._failures.log_all()
        self._check_failures(caller)

    async def _flush_at_exit(self) -> bool:
        """At interpreter exit, flush for up to CANCELLED_FLUSH_S. If records are left, warn and return False."""
        is_flushed = False
        with suppress(TimeoutError):
            async with asyncio.timeout(CANCELLED_FLUSH_S):
                await self._drain()
                is_flushed = True
        await self._failures.log_all()
        self.at_end.detach()  # calling it does nothing once the exit handler of ``weakref`` has run
        warn_of_unflushed(self._tally)
        return is_flushed

    def _check_failures(self, caller: object) -> None:
        if self._raises:
            self._failures.check(caller)

    async def _drain(self) -> None:
        self._cluster.check_loop()
        if self._held:
            await asyncio.wait(list(self._held))
        await self._progress.until_buffered()
        for topic in list(self._topics.values()):
            if topic.opening is not None:
                await asyncio.wait([topic.opening])
        number = self._accumulator.flush()
        if self._accumulator.is_flushed(number):
            return
        if not self._closing:  # another task may be closing it, which resolves all records
            self._started().wake()
        while not self._accumulator.is_flushed(number):
            await self._progress.wait()


async def send_each(sender: SendsColumns[Any, Any], records: Sequence[Encoded]) -> list[RecordMetadata | Exception]:
    """Send encoded records in their order, and return the result or the error of each, for a caller within Ottla.

    The records wait for space in the buffer as those of ``send`` do, but they need no task or future of their own.
    They linger as those of ``send_nowait`` do. After a cancellation, those that still wait for space are dropped.
    """
    if not records:
        return []
    outcomes = Outcomes(len(records))
    sender._take(deque([(OutcomeWaiter(outcomes, at), *each) for at, each in enumerate(records)]), is_awaited=False)
    await outcomes.future
    return outcomes.found


def report_failures_elsewhere(producer: Producer[Any, Any]) -> None:
    """Keep a producer from logging and raising failed records, for a caller within Ottla that reports them itself."""
    producer._failures.logs = producer._raises = False
