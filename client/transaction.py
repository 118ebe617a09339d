"""A transaction: records for any partitions, and offsets, that readers get all together or not at all.

The ``async with`` block corresponds to beginTransaction and commitTransaction or abortTransaction of Kafka's producer,
with the protocol of KIP-890: leaders add their partitions to the transaction at the first write, and each end raises
the producer epoch. ``TransactionalId`` (produce/transactional_id.py) keeps the producer id and epoch between
transactions and talks to the coordinator. Each transaction has a ``Producer`` of its own for its records.

    open -- the block ends --> delivering -- all is acknowledged --> committing --> committed, aborted or unknown
      |                            |
      +-- error or cancellation ---+--> abort-only -- the block ends --> aborted

Delivering commits the positions of ``consumer`` within the transaction, waits for the sends of other tasks, and
flushes. The first error makes the transaction abort-only, even if the program catches it: unacknowledged records fail,
and later calls raise. BufferFull from a ``_nowait`` method leaves the transaction open, since the refused records never
joined it. A transaction that has sent nothing ends without a request.

When the client moves to a new primary, an open transaction becomes abort-only. Only after a switch, one without a
``consumer`` of which nothing is acknowledged begins again there, with a new producer id.

Invariants: A client has at most one open transaction for each transactional id. The commit is requested only after all
records and offsets are acknowledged. After an abort, ``consumer`` is rewound, and returns the same records again. If
the outcome of the commit is unknown, its positions are unknown, too, and the consumer fails.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Mapping
from contextlib import closing, suppress
from datetime import datetime
from types import EllipsisType, TracebackType
from typing import Any, Self, TypeVar

from ottla.common.durations import Duration, seconds_of
from ottla.common.tasks import cancel_and_wait
from ottla.log.model import TopicPartition
from ottla.protocol.committed_offsets import TransactionOf

from .cluster.coordinator import GroupCoordinatorClient
from .cluster.grants import Need, advising_grants
from .cluster.limits import GROUP_MAX
from .cluster.metadata import Cluster
from .cluster.moves import Move, Moved, OnMove
from .consume.arguments import check_timeout, checked_offsets
from .consume.options import check_name
from .errors import BufferFull, ConfigError, Fenced, OttlaError, TransactionAborted
from .group.commits import OffsetAndMetadata, commit_in_transaction
from .group.partitions import Consumed
from .group_consumer import GroupConsumer
from .keys import NO_CONDITIONS
from .produce.encoding import EncodedColumns, HeadersLike, OutgoingColumns, RecordEncoding
from .produce.options import ProducerOptions
from .produce.transactional_id import ABORT_S, CurrentTransaction, TransactionalId
from .producer import Backlog, Encoded, HandedOver, Producer, RecordFuture, RecordMetadata, SendsColumns
from .records import K, V
from .runtime.cleanup import despite_cancellation

log = logging.getLogger("ottla.client")

T = TypeVar("T")


class Transaction(SendsColumns[K, V]):
    """A transaction, created by ``Client.transaction``. Use it as a context manager.

    Leaving the block normally commits it, and an exception or a cancellation aborts it. All tasks of one event loop may
    share it. After a failed ``send`` it can only be aborted, even if the program ignores the error.

    Entering waits while another task or thread has an open transaction with this id. It raises OTTLA-TXN-BUSY after
    ``timeout_s``, or at once in a nested block, and may raise Fenced if another producer has taken over the id. Leaving
    raises TransactionAborted, Fenced or CommitUnknown.
    """

    def __init__(
        self,
        cluster: Cluster,
        transactional_id: TransactionalId,
        options: ProducerOptions,
        encoding: RecordEncoding,
        timeout_s: Duration,
        on_producer: Callable[[Producer[K, V]], None],
        consumer: GroupConsumer[Any, Any] | None = None,
        on_commit: Callable[[float], None] | None = None,
    ) -> None:
        options.check()
        if not options.is_idempotent:
            raise ConfigError('a transaction needs acks="all" and idempotence.', hint="Leave these options out.")
        timeout_s = seconds_of("timeout_s", timeout_s)
        check_timeout("timeout_s", timeout_s)
        if consumer is not None and (not isinstance(consumer, GroupConsumer) or consumer.group is None):
            raise ConfigError("consumer is no consumer in a group.", hint="Give client.consumer(..., group=...).")
        self._cluster = cluster
        self._id = transactional_id
        self._options = options
        self._encoding: RecordEncoding = encoding
        self._timeout_ms = max(1, int(timeout_s * 1000))
        self._on_producer = on_producer  # for the client's metrics
        self._on_commit = on_commit  # for the metrics too; called with the duration of each commit in seconds
        self._consumer = consumer
        self._consumed: Consumed | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._open: CurrentTransaction | None = None
        self._producer: Producer[K, V] | None = None
        self._stopping: asyncio.Task[None] | None = None
        self._calls = 0  # running calls of ``send`` and ``commit_offsets``
        self._is_empty = True  # nothing was given to send, so an abort needs no request
        self._unended: CurrentTransaction | None = None  # until its commit or abort begins
        self._listener: OnMove | None = None

    # --- lifecycle ----------------------------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        return await self._enter(asyncio.current_task())

    async def _enter(self, owner: object) -> Self:
        self._loop = self._cluster.check_loop()
        await self._id.acquire(owner, self._timeout_ms / 1000)
        try:
            with advising_grants([Need("write", "transactional-id", self._id.name)]):
                identity = await self._id.begin(self._timeout_ms, timeout_s=self._options.delivery_timeout_s)
            self._stopping, self._is_empty = None, True
            self._open = CurrentTransaction(self._id.name, identity, self._close_producer)
            self._producer = Producer(self._cluster, self._options, self._encoding, self._open)
            self._on_producer(self._producer)
            self._consumed = None if self._consumer is None else self._consumer.take_part(self._open.fail)
        except BaseException:
            self._open = self._producer = None
            self._id.release()
            raise
        self._unended = self._open
        self._listener = OnMove(self._moved)
        self._cluster.succession.listen(self._listener)
        return self

    def _moved(self, move: Move) -> None:
        if (opened := self._unended) is None or opened.failure is not None:
            return
        if not move.is_lossless or opened.ends or opened.has_offsets or opened.is_moving:
            opened.fail(Moved())
        else:
            opened.continuing = asyncio.create_task(self._begin_again(opened), name="ottla-move-transaction")

    async def _begin_again(self, opened: CurrentTransaction) -> None:
        try:
            opened.identity = await self._id.begin(self._timeout_ms, timeout_s=self._options.delivery_timeout_s)
        except OttlaError as error:
            opened.fail(error)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        opened, producer = self._open, self._producer
        assert opened is not None
        assert producer is not None
        try:
            if error is not None:
                await self._abort(opened, error)
                return
            began_s = self._cluster.clock.monotonic()
            try:
                await self._deliver(opened, producer)
            except BaseException as failure:
                await self._abort(opened, failure)
                raise
            await self._complete(self._commit(opened, began_s))
        finally:
            self._open = self._producer = self._unended = self._listener = None
            self._id.release()

    async def _complete(self, end: Coroutine[Any, Any, None]) -> None:
        """Await ``end``, a commit or abort, even if the caller is cancelled: an open transaction blocks readers."""
        self._unended = None
        with self._cluster.closing():
            await despite_cancellation(end, ABORT_S + 1)

    async def _commit(self, opened: CurrentTransaction, began_s: float) -> None:
        consumed = self._consumed
        try:
            if opened.has_writes:
                await self._id.commit(opened.ends.keys(), timeout_s=self._options.delivery_timeout_s)
            else:  # also after a send of no records, for which the coordinator has begun no transaction
                self._id.leave_empty()
        except TransactionAborted, Fenced:
            if consumed is not None:
                consumed.rewind()
            raise
        except BaseException as unknown:
            if consumed is not None:
                consumed.lose_track(unknown)
            raise
        self._cluster.note_commit(opened.ends)
        latency_s = self._cluster.clock.monotonic() - began_s
        if self._on_commit is not None and opened.has_writes:
            self._on_commit(latency_s)
        if consumed is not None:
            consumed.keep(latency_s)

    async def _deliver(self, opened: CurrentTransaction, producer: Producer[K, V]) -> None:
        """Wait until all records and offsets are acknowledged. Raises the transaction's first error."""
        if self._consumed is not None and opened.failure is None and self._consumed.record_offsets():
            producer._note_awaited()  # send the records now, in parallel with the commit of the offsets
            opened.has_writes = True
            work = self._consumed.commit(self._named(opened), timeout_s=self._options.delivery_timeout_s)
            await self._await_part(opened, work)
        while self._calls and opened.failure is None:  # other tasks still send, perhaps because the buffer was full
            await producer.flush()
            await asyncio.sleep(0)
        self._open = None  # later calls are refused
        await producer.close()
        await opened.has_continued()
        if opened.failure is not None:
            raise opened.failure

    async def _abort(self, opened: CurrentTransaction, error: BaseException) -> None:
        """Drop the unsent records, and abort.

        If ``error`` is the transaction's own failure, a more specific error may be raised: Fenced, or a timeout.
        """
        failure = opened.fail(error)
        if error is failure and isinstance(failure.__cause__, OttlaError) and not failure.retriable:
            self._id.log_refusal(failure)
        await self._complete(self._stop_and_abort(failure, error, opened.continuing))

    async def _stop_and_abort(
        self, failure: TransactionAborted, error: BaseException, continuing: "asyncio.Task[None] | None"
    ) -> None:
        assert self._stopping is not None
        try:
            if continuing is not None:
                await cancel_and_wait(continuing)
            await asyncio.wait([self._stopping])
            if self._is_empty:
                self._id.leave_empty()
            else:
                await self._abort_sent(failure, error)
        finally:
            if self._consumed is not None:
                self._consumed.rewind()

    async def _abort_sent(self, failure: TransactionAborted, error: BaseException) -> None:
        # Even if no record was stored, a leader may have added its partition, which the next transaction would inherit.
        try:
            confirmed = await self._id.abort()
        except Fenced as fenced:
            if error is failure:
                raise fenced from error
            return
        if confirmed and error is failure and isinstance(failure.__cause__, Fenced):
            raise self._id.timed_out() from error  # a leader cannot distinguish this from a fenced producer

    def _stop(self) -> None:
        """Fail all records that are not acknowledged, because the event loop ends."""
        if self._producer is not None:
            self._producer._stop()

    def _close_producer(self) -> None:
        """Fail all records that are not acknowledged. Called at the transaction's first error."""
        if self._producer is None:
            return  # another thread has used the transaction after its end
        self._stopping = asyncio.create_task(self._producer.close(timeout_s=0), name="ottla-stop-transaction")

    def _running(self) -> tuple[CurrentTransaction, Producer[K, V]]:
        if self._open is None or self._producer is None:
            raise OttlaError(
                "the transaction is not open.",
                code="OTTLA-CLOSED",
                hint='Use it in its block: async with client.transaction("id") as tx.',
            )
        if self._open.failure is not None:
            raise self._open.failure
        return self._open, self._producer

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
        after: EllipsisType = ...,
    ) -> RecordMetadata:
        """Send one record in the transaction, and wait for its acknowledgement.

        The arguments are those of ``Producer.send``, and so are the errors of invalid ones. Raises TransactionAborted
        if the record cannot be stored. A condition (``after``) raises ConfigError. After any other error or a
        cancellation the transaction can only be aborted.
        """
        if after is not ...:
            raise ConfigError(NO_CONDITIONS, hint="Send it with a producer.")
        opened, producer = self._running()
        sending = producer.send(
            topic, value, key, headers, partition, timestamp_ms, delay_s=delay_s, deliver_at=deliver_at
        )
        return await self._await_part(opened, sending)

    def encoded(
        self,
        topic: str,
        value: V | None,
        key: K | None,
        headers: HeadersLike,
        partition: int | None,
        timestamp_ms: int | None,
    ) -> Encoded:
        """Apply interceptors and codecs, and return the arguments for ``send_encoded``. Any thread may call this."""
        return self._encoded(lambda producer: producer.encoded(topic, value, key, headers, partition, timestamp_ms))

    _encode = encoded  # the name under which the blocking SDK calls it, as on a Producer

    def _delayed(self, headers: HeadersLike, delay_s: Duration | None, deliver_at: datetime | None) -> HeadersLike:
        return self._encoded(lambda producer: producer._delayed(headers, delay_s, deliver_at))

    def _encoded(self, encode: Callable[[Producer[K, V]], T]) -> T:
        """Return ``encode(producer)``. If it raises, the transaction can only be aborted. Any thread may call this."""
        opened, producer = self._running()
        try:
            return encode(producer)
        except Exception as error:
            assert self._loop is not None
            self._loop.call_soon_threadsafe(opened.fail, error)
            raise

    async def send_encoded(
        self,
        topic: str,
        value: Any,
        key: Any,
        headers: HeadersLike,
        partition: int | None,
        timestamp_ms: int | None,
    ) -> RecordMetadata:
        """Send a record that ``encoded`` has prepared, as ``send`` does."""
        opened, producer = self._running()
        work = producer.send_encoded(topic, value, key, headers, partition, timestamp_ms)
        return await self._await_part(opened, work)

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
        """Send one record in the transaction, and return a future with the result of ``send``.

        Raises BufferFull if the brokers are slower than the caller. The record is then not part of the transaction.
        After any other error the transaction can only be aborted.
        """
        opened, producer = self._running()
        self._is_empty = False
        try:  # ``_begun`` is inlined here, because calling it takes a quarter longer for each record
            if delay_s is not None or deliver_at is not None:
                headers = producer._delayed(headers, delay_s, deliver_at)
            return producer.send_nowait(topic, value, key, headers, partition, timestamp_ms)
        except BufferFull:
            raise
        except Exception as error:
            opened.fail(error)
            raise

    def _begun(self, send: Callable[[Producer[K, V]], T]) -> T:
        opened, producer = self._running()
        self._is_empty = False
        try:
            return send(producer)
        except BufferFull:
            raise
        except Exception as error:
            opened.fail(error)
            raise

    async def _send_given(self, given: OutgoingColumns) -> None:
        opened, producer = self._running()
        await self._await_part(opened, producer._send_given(given))

    async def _as_whole(self, work: Coroutine[Any, Any, int]) -> int:
        with closing(work):  # it is never awaited if the transaction is not open
            return await self._await_part(self._running()[0], work)

    async def _fail(self, error: BaseException) -> None:
        """Make the transaction abort-only, for an error in another thread."""
        if self._open is not None:
            self._open.fail(error)

    def _take(self, records: HandedOver, *, is_awaited: bool) -> None:
        """Buffer records that the blocking SDK hands over. Their errors are raised when the transaction ends."""
        try:
            _, producer = self._running()
        except OttlaError as error:
            for waiter, topic, *_ in records:
                if not waiter.is_raised:
                    self._refuse(waiter.caller, topic, waiter.record_count, error)
                waiter.settle(error)
            return
        self._is_empty = self._is_empty and not records
        producer._take(records, is_awaited=is_awaited)

    def _backlog(self) -> Backlog:
        producer = self._producer
        return Backlog(is_full=False, progress=None) if producer is None else producer._backlog()

    def _note_cancelled(self) -> None:
        """Make the transaction abort-only after a blocking send was cancelled, since its record may still be sent."""
        if self._open is not None:
            self._open.fail(asyncio.CancelledError())

    def _refuse(self, caller: object, topic: str, count: int, error: Exception) -> None:
        """Report a failed ``send_nowait`` of the blocking SDK, which makes an open transaction abort-only."""
        if self._open is None:
            log.error("A record for %s was not sent: %s", topic, error)
        else:
            self._open.fail(error)

    def _send_given_nowait(self, given: OutgoingColumns) -> "asyncio.Future[None]":
        return self._begun(lambda producer: producer._send_given_nowait(given))

    def encoded_columns(self, given: OutgoingColumns) -> EncodedColumns:
        """Apply interceptors and codecs, for ``send_encoded_columns``. Any thread may call this."""
        return self._encoded(lambda producer: producer.encoded_columns(given))

    async def send_encoded_columns(self, columns: EncodedColumns) -> None:
        """Send what ``encoded_columns`` has prepared, as ``send_columns`` does."""
        opened, producer = self._running()
        await self._await_part(opened, producer.send_encoded_columns(columns))

    async def flush(self) -> None:
        """Wait until all records sent so far are acknowledged or failed. Leaving the block does this, too."""
        _, producer = self._running()
        await producer.flush()

    async def commit_offsets(self, offsets: Mapping[tuple[str, int], int], group: str) -> None:
        """Commit a group's offsets together with the transaction's records.

        ``offsets`` has the offset of the next record to read by (topic, partition). Raises ConfigError or
        TopicNotFound. If the group refuses the offsets for any other reason, raises TransactionAborted.
        """
        opened, _ = self._running()
        check_name("group", group, GROUP_MAX)
        given = checked_offsets(offsets)
        if not given:
            return
        opened.has_writes = True
        positions = {key: OffsetAndMetadata(offset) for key, offset in given.items()}
        await self._await_part(opened, self._commit_offsets(opened, group, positions))

    async def _commit_offsets(
        self, opened: CurrentTransaction, group: str, offsets: Mapping[TopicPartition, OffsetAndMetadata]
    ) -> None:
        timeout_s = self._options.delivery_timeout_s
        while await opened.has_continued():
            coordinator = self._id.groups.setdefault(group, GroupCoordinatorClient(self._cluster, group))
            coordinator.pin()
            with suppress(Moved):
                await commit_in_transaction(coordinator, self._named(opened), offsets, timeout_s=timeout_s)
                if not coordinator.is_stale:
                    opened.has_offsets = True
                    return
        assert opened.failure is not None
        raise opened.failure

    def consumed_up_to(self, offsets: Mapping[tuple[str, int], int]) -> None:
        """Commit the positions of ``consumer`` only up to these offsets, by (topic, partition).

        Records at or after these offsets that the consumer has already returned belong to a later transaction. Call
        this directly before the end of the block, since each call replaces the last one. Raises ConfigError.
        """
        self._running()
        if self._consumed is None:
            raise ConfigError("this transaction has no consumer.", hint="Give consumer=... to client.transaction.")
        self._consumed.up_to = checked_offsets(offsets)

    def _named(self, opened: CurrentTransaction) -> TransactionOf:
        return TransactionOf(self._id.name, *opened.identity, begins=True)

    async def _await_part(self, opened: CurrentTransaction, work: Coroutine[Any, Any, T]) -> T:
        """Await a send or an offset commit of the transaction. If it fails, the transaction can only be aborted."""
        self._is_empty = False
        self._calls += 1
        try:
            return await work
        except Exception as error:
            if (failure := opened.fail_call(error)) is not error:
                raise failure from failure.__cause__
            raise
        except BaseException as cancelled:
            opened.fail(cancelled)
            raise
        finally:
            self._calls -= 1
