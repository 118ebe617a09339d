"""The producer and the transaction of the blocking SDK (sync.py)."""

from collections.abc import Iterable, Sequence
from concurrent.futures import Future
from contextvars import ContextVar
from datetime import datetime
from functools import partial
from operator import length_hint
from threading import current_thread, main_thread
from types import EllipsisType, TracebackType
from typing import Any, Self

from ottla.common.durations import Duration
from ottla.log.batch.batch_format import Header

from .. import producer as _producer, transaction as _transaction
from ..errors import ConfigError
from ..keys import NO_CONDITIONS, After
from ..produce.appender import header_list
from ..produce.encoding import HeadersLike, OutgoingColumns
from ..produce.send_spans import columns_span, send_span
from ..producer import RecordMetadata
from ..records import K, V
from ..runtime.traces import OTEL, modules
from ..tables import require_arrow
from .handover import LARGE_BYTES, Handover, SendFuture
from .threads import LoopThread, blocking, forwarded
from .wrapper import BlockingWrapper

_ENTERED: ContextVar[tuple[_transaction.Transaction[Any, Any], ...]] = ContextVar("ottla_transactions", default=())
"""The transactions that the caller has entered. This is not thread-local, since a pool's thread serves many callers."""


class BlockingSender[K = bytes, V = bytes](BlockingWrapper):
    """Sends records through a producer or a transaction of the asyncio SDK."""

    def __init__(self, inner: Any, background: LoopThread) -> None:
        self._handover = Handover(inner, background, self)
        super().__init__(inner, background)
        self._encodes = inner._encoding is not None

    def _before_stop(self) -> None:
        self._inner._stop()

    def _after_stop(self, error: Exception) -> None:
        self._handover.fail_untaken(error)

    def send(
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
        """Send one record and wait for its acknowledgement. Raises as the asyncio version does.

        Example:

            with client.producer() as producer:
                stored = producer.send("orders", b"tea", key=b"ann")
                print(stored.partition, stored.offset)
        """
        if OTEL in modules and (span := send_span(topic, headers)) is not None:
            return span.call(
                self.send,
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
        inner: _producer.Producer[K, V] | _transaction.Transaction[K, V] = self._inner
        if delay_s is not None or deliver_at is not None:
            headers = inner._delayed(headers, delay_s, deliver_at)
        record = inner._encode(topic, value, key, headers, partition, timestamp_ms)  # in this thread
        if after is ...:
            return self._handover.send(record)
        if isinstance(inner, _transaction.Transaction):
            raise ConfigError(NO_CONDITIONS, hint="Send it with a producer.")
        return self._background.run(lambda: inner._send_if([record], after))[0]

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
    ) -> "Future[RecordMetadata]":
        """Send one record and return a future with the result of ``send``, including errors of invalid records.

        Failures are also logged and counted; see ``flush``. If the buffer is full, this waits as long as the brokers
        acknowledge records. After 10 s without an acknowledgement it stops waiting, and queues up to 100,000 records or
        256 MiB. Beyond that it raises BufferFull.

        Example:

            with client.producer(value=str) as producer:
                for item in ("tea", "milk"):
                    producer.send_nowait("orders", item)
                producer.flush()
        """
        if OTEL in modules:
            try:
                span = send_span(topic, headers)
            except Exception as error:  # of invalid headers
                return self._refused(topic, 1, error)
            if span is not None:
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
        handover = self._handover
        if handover.sent >= handover.next_check:
            handover.check_backlog()
        pairs: tuple[Header, ...] | None = None
        try:
            if delay_s is not None or deliver_at is not None:
                headers = self._inner._delayed(headers, delay_s, deliver_at)
            if self._encodes:  # in this thread
                record = self._inner._encode(topic, value, key, headers, partition, timestamp_ms)
                topic, value, key, headers, partition, timestamp_ms = record
            if headers is not None:
                pairs = header_list(headers)  # the caller may change its own after this call
        except Exception as error:
            return self._refused(topic, 1, error)
        size = len(value) if isinstance(value, bytes) else 0  # the event loop refuses other types
        if key is not None and isinstance(key, bytes):
            size += len(key)
        if pairs:
            for name, content in pairs:
                size += len(name) if isinstance(name, str) else 0
                size += len(content) if isinstance(content, bytes) else 0
        if size > LARGE_BYTES:
            handover.note_large(size)
        future: SendFuture[RecordMetadata] = SendFuture(handover)
        handover.put((future, topic, value, key, pairs, partition, timestamp_ms), 1)
        return future

    def send_columns(
        self,
        topic: str,
        values: Iterable[V | None],
        keys: Iterable[K | None] | None = None,
        headers: Iterable[HeadersLike] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
    ) -> None:
        """Send records, given as one list for each field, and wait until all are acknowledged.

        Raises as the asyncio version does.
        """
        if OTEL in modules and (traced := columns_span(topic, values, headers)) is not None:
            span, values = traced
            return span.call(self.send_columns, topic, values, keys, span.headers, partition, timestamps_ms)
        inner: _producer.Producer[K, V] | _transaction.Transaction[K, V] = self._inner
        columns = inner.encoded_columns(OutgoingColumns(topic, values, keys, headers, partition, timestamps_ms))
        self._background.run(lambda: inner.send_encoded_columns(columns))

    def send_columns_nowait(
        self,
        topic: str,
        values: Iterable[V | None],
        keys: Iterable[K | None] | None = None,
        headers: Iterable[HeadersLike] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
    ) -> "Future[None]":
        """Send records as ``send_columns`` does, but return one future for all. An invalid record fails that future.

        Raises BufferFull as ``send_nowait`` does.
        """
        if OTEL in modules and (traced := columns_span(topic, values, headers)) is not None:
            span, values = traced
            return span.call(self.send_columns_nowait, topic, values, keys, span.headers, partition, timestamps_ms)
        self._handover.check_backlog()
        inner: _producer.Producer[K, V] | _transaction.Transaction[K, V] = self._inner
        try:
            columns = inner.encoded_columns(OutgoingColumns(topic, values, keys, headers, partition, timestamps_ms))
        except Exception as error:
            return self._refused(topic, length_hint(values) or 1, error)
        future: SendFuture[None] = SendFuture(self._handover)
        future.record_count = len(columns.sizes)
        self._handover.note_large(sum(columns.sizes))
        self._handover.put((future, topic, columns), future.record_count)
        return future

    def send_table(
        self, topic: str, frame: Any, *, key: str | Sequence[str] | None = None, timestamp: str | None = None
    ) -> int:
        """Send each row of a data frame as a record, in order, and return their number once all are acknowledged.

        The arguments and errors are those of the asyncio version.
        """
        require_arrow()
        from ..tables.frames import open_frame
        from ..tables.sending import TableSending, table_codecs
        from .table import Table

        inner: _producer.Producer[K, V] | _transaction.Transaction[K, V] = self._inner
        codecs = self._background.run(lambda: table_codecs(inner._encoding, topic))
        if isinstance(frame, Table):  # the C interface would lose the types of its errors
            schema, batches = frame.schema, (each.columns for each in frame.batches())
        else:
            schema, batches = open_frame(frame)  # type: ignore[assignment]
        sending = TableSending(codecs, topic, schema, key, timestamp)
        with sending.reporting():
            for batch in batches:
                for chunk in sending.chunks(batch):  # in this thread
                    self._background.run(partial(inner.send_encoded_columns, sending.encoded(inner, chunk)))
                    sending.acknowledge()
        return sending.rows_sent

    def _refused(self, topic: str, count: int, error: Exception) -> "Future[Any]":
        """Report records that cannot be encoded, and return a future that has failed with ``error``."""
        self._background.call_soon(partial(self._inner._refuse, current_thread(), topic, count, error))
        future: Future[Any] = Future()
        future.set_exception(error)
        return future


class Producer(BlockingSender[K, V]):
    """The blocking version of ``ottla.client.Producer``."""

    def __init__(self, inner: _producer.Producer[K, V], background: LoopThread, client: object = None) -> None:
        super().__init__(inner, background)
        self._client = client  # it renews this producer after a fork, so it must live as long
        self._adopt(inner)

    def _adopt(self, inner: _producer.Producer[K, V]) -> None:
        inner.at_end.atexit = False  # it warns only after ``_before_exit`` has flushed
        # Another thread that creates a producer without a block may be a web server's, which has needed it first.
        inner._failures.set_owner(main_thread() if current_thread() is main_thread() else None)

    def __enter__(self) -> Self:
        super().__enter__()
        self._inner._failures.set_owner(current_thread())
        return self

    def _move_to(self, inner: Any, background: LoopThread) -> None:
        super()._move_to(inner, background)
        self._handover = Handover(inner, background, self)
        self._adopt(inner)

    def _before_exit(self) -> None:
        """Flush with a timeout at exit, for a producer that no ``with`` block closes, such as one at module level."""
        self._handover.flush_at_exit()

    def send_all(
        self, topic: str, values: Iterable[V | None], key: K, *, after: After, headers: HeadersLike = None
    ) -> list[RecordMetadata]:
        """Send records of one key atomically if the condition ``after`` holds. Raises as the asyncio version does."""
        if OTEL in modules and (span := send_span(topic, headers)) is not None:
            return span.call(self.send_all, topic, values, key, after=after, headers=span.headers[0])
        inner: _producer.Producer[K, V] = self._inner
        records = inner._encoded_all(topic, values, key, headers)  # in this thread
        return self._background.run(lambda: inner._send_if(records, after))

    def flush(self) -> None:
        """Wait until all records sent so far are acknowledged or failed. Raises as the asyncio version does."""
        caller = current_thread()
        self._background.run(lambda: self._inner._flush(caller))

    start = blocking(_producer.Producer.start)
    close = blocking(_producer.Producer.close)
    metrics = forwarded(_producer.Producer.metrics)

    @property
    def closed(self) -> bool:
        """Whether ``close`` was called."""
        return bool(self._inner.closed)


class Transaction(BlockingSender[K, V]):
    """The blocking version of ``ottla.client.Transaction``."""

    _is_open = False  # only the event loop uses it

    commit_offsets = blocking(_transaction.Transaction.commit_offsets)
    consumed_up_to = forwarded(_transaction.Transaction.consumed_up_to)
    flush = blocking(_transaction.Transaction.flush)

    def __enter__(self) -> Self:
        enclosing = [entered for entered in _ENTERED.get() if entered._producer is not None]
        owner = next((entered for entered in enclosing if entered._id is self._inner._id), self._inner)
        try:
            _ENTERED.set((*enclosing, self._inner))
            self._background.receive(partial(self._enter, owner), self._abandon)
        except BaseException:
            _ENTERED.set(tuple(enclosing))
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self._background.run(partial(self._end, error))
        except BaseException:
            _ENTERED.set(tuple(each for each in _ENTERED.get() if each is not self._inner))
            self._abandon()
            raise

    async def _enter(self, owner: object) -> None:
        await self._inner._enter(owner)
        self._is_open = True

    async def _end(self, error: BaseException | None) -> None:
        if self._is_open:
            self._is_open = False
            await self._inner.__aexit__(None if error is None else type(error), error, None)

    def _abandon(self, _: object = None) -> None:
        """Abort the transaction if Ctrl-C has left it open outside its block. Otherwise its id would stay busy."""
        if not self._background.stopped:
            self._background.begin(partial(self._end, KeyboardInterrupt()))

    def send_table(
        self, topic: str, frame: Any, *, key: str | Sequence[str] | None = None, timestamp: str | None = None
    ) -> int:
        """Send a data frame as ``Producer.send_table`` does. After any error the transaction can only be aborted."""
        try:
            return super().send_table(topic, frame, key=key, timestamp=timestamp)
        except BaseException as error:
            self._background.run(partial(self._inner._fail, error))
            raise
