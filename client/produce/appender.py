"""What a producer does for each record: encode and check it, hash its key, add it to a batch, and resolve its future.

Whatever happens once per batch is in accumulator.py and sender.py, which are compiled too. ``Appender`` adds a record
to a cached batch with space, or has the sender start one if it knows the partition. The slow path (record_placement.py)
handles all other records, and tells it which batch to cache for the partition's next ones.

A cached batch is used until it is closed or full, or the topic's metadata changes.
"""

import _thread
import asyncio
import os
import sys
import time
from asyncio import Future, current_task
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from operator import index as as_integer
from typing import Any

from ottla.common.clock import Clock, SystemClock
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.batch_format import HEADER_SIZE, Header
from ottla.log.batch.compression import Compression
from ottla.log.model import ProducerIdAndEpoch, TopicIdPartition, new_tuple
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.key_hash import key_partition
from ottla.protocol.metadata import TopicMetadata

from ..errors import BufferFull, RequestFailed
from ..metrics import ProducerCounters
from ..records import TEN_DIGITS, timestamp_error
from ..serializers import AnyCodec, ClusterCodec, UnencodableRecord, Unframed
from .senders import note_parents
from .split_batches import BatchSplit
from .waiters import UNOBSERVED, CallerFuture, LazyFuture, LazyWaiter, Receipt, Waiter

# --- codecs -----------------------------------------------------------------------------------------------------------


def encode_with(codec: AnyCodec | None, value: Any, what: str, topic: str) -> bytes | None:
    """Encode a key or value with ``codec``, if any. ``what`` is "key" or "value". Raises UnencodableRecord."""
    data: bytes | None = value
    if codec is not None and value is not None:
        chosen = codec.for_topic(topic) if isinstance(codec, ClusterCodec) else codec
        try:
            data = chosen.encode(value)
        except Exception as error:  # the codec may be the user's and raise anything
            raise UnencodableRecord(f"the {what} cannot be encoded: {error}.") from error
    return data


class RecordEncoder:
    """Applies a producer's interceptors, and then its key and value codecs, to single records."""

    def __init__(
        self, key: AnyCodec | None, value: AnyCodec | None, intercept: Callable[..., tuple[Any, ...]] | None
    ) -> None:
        self._key = key
        self._value = value
        self._intercept = intercept

    def encode(self, topic: str, value: Any, key: Any, headers: Any, partition: Any, timestamp_ms: Any) -> Any:
        """Apply the interceptors and codecs, and return the fields in the same order. Raises UnencodableRecord."""
        if self._intercept is not None:
            record = self._intercept(topic, key, value, header_list(headers), partition, timestamp_ms)
            topic, key, value, headers, partition, timestamp_ms = record
        if self._key is not None:
            key = encode_with(self._key, key, "key", topic)
        if self._value is not None:
            value = encode_with(self._value, value, "value", topic)
        return topic, value, key, headers, partition, timestamp_ms


# --- sizes ------------------------------------------------------------------------------------------------------------

HeadersLike = Mapping[str, bytes | str | None] | Sequence[tuple[str, bytes | str | None]] | None


def header_list(headers: HeadersLike) -> tuple[Header, ...]:
    """Convert headers from a mapping or a sequence to a tuple in the same order, with text as UTF-8."""
    if not headers:
        return ()
    pairs: tuple[Any, ...]
    if type(headers) is list or type(headers) is tuple:  # the test for an abstract class is a Python call
        pairs = tuple(headers)
    else:
        pairs = tuple(headers.items() if type(headers) is dict or isinstance(headers, Mapping) else headers)
    for _, content in pairs:
        if isinstance(content, str):
            return _with_encoded_text(pairs)
    return pairs


def _with_encoded_text(pairs: tuple[Any, ...]) -> tuple[Header, ...]:
    return tuple([(name, content.encode() if isinstance(content, str) else content) for name, content in pairs])


def content_size(content: bytes | None, what: str) -> int:
    """Return a key's or value's length. Raises TypeError unless it is bytes or None, before it can fail its batch."""
    if content is None:
        return 0
    if isinstance(content, bytes):
        return len(content)
    # A program without type checks may give anything.
    hint = f" Encode it: {what.rpartition(' ')[2]}.encode()" if isinstance(content, str) else ""  # type: ignore[unreachable]
    raise TypeError(f"{what} is {type(content).__name__}, not bytes.{hint}")


def header_size(name: str, content: bytes | None) -> int:
    """Return an upper bound for a header's size in a batch, including its length fields. Raises TypeError."""
    if not isinstance(name, str):
        raise TypeError(f"a header's name is {type(name).__name__}, not str.")
    return len(name if name.isascii() else name.encode()) + 16 + content_size(content, "header value")


# --- batches ----------------------------------------------------------------------------------------------------------

RECORD_OVERHEAD_BYTES = 96
"""The approximate memory of a buffered record in addition to its bytes."""
FRAMING_BYTES = 32
"""The most that a record's length, timestamp and offset fields take in a batch."""
SHORT_FRAMING_BYTES = 14
"""The same for records of less than SHORT_BYTES whose timestamp is within SHORT_MS after the batch's first."""
SHORT_BYTES, SHORT_MS = 8_000, 8_000
SPAN_MS_MAX = 10**14
"""Timestamps further apart get separate batches: one may be in microseconds, for which brokers refuse its batch."""


def smallest_batch_bytes(size: int) -> int:
    """Return an upper bound for the size of a batch with a single record of ``size`` bytes."""
    return HEADER_SIZE + size + FRAMING_BYTES


class BufferMemory:
    """The approximate memory of a producer's unresolved batches, and its limit."""

    __slots__ = ("limit_bytes", "used_bytes")

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = min(limit_bytes, sys.maxsize)
        self.used_bytes = 0

    def check_capacity(self, cost: int) -> None:
        """Raise BufferFull if ``cost`` more bytes do not fit. An empty buffer accepts any size."""
        if self.used_bytes and self.used_bytes + cost > self.limit_bytes:
            raise BufferFull(
                f"{self.used_bytes} bytes wait for the brokers; the limit is {self.limit_bytes:.0f}.",
                hint="Await send() instead, or raise buffer_bytes.",
            )


def _result(
    kind: type[tuple[Any, ...]],
    topic: str,
    partition: int,
    base_offset: int | None,
    log_append_time_ms: int | None,
    times: list[int],
    index: int,
) -> tuple[Any, ...]:
    offset = None if base_offset is None else base_offset + index
    stored_ms = times[index] if log_append_time_ms is None else log_append_time_ms
    return new_tuple(kind, (topic, partition, offset, stored_ms))


def set_result(waiter: Any, result: object) -> None:
    """Give a stored record's result to its waiter."""
    if type(waiter) is not Future and isinstance(waiter, Waiter):
        waiter.settle(result)
    elif not waiter.done():
        waiter.set_result(result)


class PendingBatch:
    """A record batch of one partition.

    ``waiters`` has one object for each record, to report its outcome to. Of records that were added together only the
    last one has a waiter. ``size_bytes`` is an upper bound of the uncompressed size.
    """

    __slots__ = (
        "attempts",
        "begun_s",
        "buffered_bytes",
        "builder",
        "caller",
        "callers",
        "data",
        "identity",
        "in_flight",
        "is_closed",
        "lazy_count",
        "maybe_stored",
        "memory",
        "number",
        "ordinal",
        "receipt",
        "sequence",
        "size_bytes",
        "split",
        "started_ms",
        "target",
        "transactional",
        "waiters",
    )

    def __init__(
        self,
        number: int,
        target: TopicIdPartition,
        begun_s: float,
        memory: BufferMemory,
        compression: Compression,
        transactional: bool = False,
    ) -> None:
        self.number = number
        self.target = target
        self.begun_s = begun_s
        self.memory = memory
        self.transactional = transactional
        self.builder = BatchBuilder(compression)
        self.data: bytes | None = None
        self.waiters: list[Any] = []
        self.receipt: Receipt | None = None  # for lazy futures
        self.lazy_count = 0
        self.caller: object = None  # the task or thread that has sent the last record with a lazy future
        self.callers: dict[int, object] = {}  # the new values of ``caller``, by the index of the record
        self.buffered_bytes = 0
        self.size_bytes = HEADER_SIZE
        self.started_ms = 0  # the first record's timestamp
        self.is_closed = False  # accepts no more records
        self.identity: ProducerIdAndEpoch | None = None
        self.sequence: int | None = None
        self.ordinal = 0  # its position among the partition's sent batches
        self.attempts = 0
        self.in_flight = False
        self.maybe_stored = False  # some attempt ended without a definite refusal
        self.split: BatchSplit | None = None  # after a refusal, it is sent in parts

    def fits(self, size: int, limit: int) -> bool:
        """Return whether the batch stays within ``limit`` with another ``size`` bytes. The first record always fits."""
        return self.size_bytes + size + FRAMING_BYTES <= limit or not self.waiters

    def is_near(self, timestamp_ms: int) -> bool:
        """Whether a record's timestamp is close enough to the batch's first to join it (see SPAN_MS_MAX)."""
        apart_ms, limit_ms = timestamp_ms - self.started_ms, SPAN_MS_MAX
        return -limit_ms <= apart_ms <= limit_ms

    def add(
        self,
        key: bytes | None,
        value: bytes | None,
        headers: Sequence[Header],
        timestamp_ms: int,
        waiter: object,
        size: int,
    ) -> None:
        """Add a record whose key, value and headers have ``size`` bytes. Raises BufferFull before any change."""
        memory, cost = self.memory, size + RECORD_OVERHEAD_BYTES
        if memory.used_bytes + cost > memory.limit_bytes:
            memory.check_capacity(cost)
        time_ms = timestamp_ms  # as a C integer
        if not self.waiters:
            self.started_ms = time_ms
        self.builder.add(key, value, headers, timestamp_ms)
        self.waiters.append(waiter)
        is_short = size < SHORT_BYTES and 0 <= time_ms - self.started_ms < SHORT_MS
        self.size_bytes += size + (SHORT_FRAMING_BYTES if is_short else FRAMING_BYTES)
        self.buffered_bytes += cost
        memory.used_bytes += cost

    def set_results(
        self, kind: type[tuple[Any, ...]], topic: str, base_offset: int | None, log_append_time_ms: int | None
    ) -> None:
        """Resolve each record's waiter with a ``kind(topic, partition, offset, timestamp_ms)`` named tuple."""
        partition, times = self.target.partition, self.builder.timestamps()
        if self.receipt is not None:
            result_of = partial(_result, kind, topic, partition, base_offset, log_append_time_ms, times)
            self.receipt.complete(result_of, self.lazy_count)
        unobserved = UNOBSERVED
        for index, waiter in enumerate(self.waiters):
            if waiter is None or waiter is unobserved:
                continue
            set_result(waiter, _result(kind, topic, partition, base_offset, log_append_time_ms, times, index))

    def lazy_callers(self) -> list[object]:
        """Return an entry for each record, which is the task or thread that has sent it if its future is lazy."""
        found: list[object] = []
        caller = None
        for index in range(len(self.waiters)):
            caller = self.callers.get(index, caller)
            found.append(caller)
        return found

    @property
    def record_count(self) -> int:
        """The number of records that are still to be stored."""
        return len(self.waiters if self.split is None else self.split.left)

    def encoded(self) -> bytes:
        """Return the encoded batch, or its current part. It is built once for each producer id and sequence."""
        if self.data is None:
            builder = self.builder if self.split is None else self.builder.only(self.split.part)
            if self.identity is None:
                self.data = builder.build()
            else:
                self.data = builder.build(
                    self.identity.producer_id,
                    self.identity.producer_epoch,
                    base_sequence=self.sequence,
                    transactional=self.transactional,
                )
        return self.data


# --- appender ---------------------------------------------------------------------------------------------------------


class OpenBatches:
    """A cache of one topic's open batches. It is valid only while ``metadata`` is the topic's current metadata.

    ``batches`` maps a partition to its open batch and size limit. The entry None is for records without a key.
    ``append`` is ``Sender.append``, which takes one of the ``targets`` and ``batch_bytes_max``.
    """

    __slots__ = ("append", "batch_bytes_max", "batches", "metadata", "partition_count", "targets")

    def __init__(
        self,
        metadata: TopicMetadata,
        targets: tuple[TopicIdPartition, ...],
        batch_bytes_max: int,
        append: Callable[..., tuple[PendingBatch, int]],
    ) -> None:
        self.metadata = metadata
        self.targets = targets
        self.batch_bytes_max = batch_bytes_max
        self.append = append
        self.partition_count = len(metadata.partitions)
        self.batches: dict[int | None, tuple[PendingBatch, int]] = {}

    def accepts(self, partition: int, size: int) -> bool:
        """Whether a record may start a batch without the checks of the slow path."""
        return 0 <= partition < self.partition_count and smallest_batch_bytes(size) <= self.batch_bytes_max


_thread_id = _thread.get_ident
_new_future = Future.__new__
_forks = [0]
"""Rises in the child after each fork, so that an Appender notices that its event loop belongs to the parent."""


def _count_fork() -> None:
    _forks[0] += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


class Appender:
    """Adds a producer's encoded records to its open batches.

    ``start`` returns the producer's event loop, or raises if the caller may not send. ``place`` is the slow path,
    called for a record that the cache cannot place. A ``partitioner`` of None means the default one.
    """

    def __init__(
        self,
        clock: Clock,
        tally: ProducerCounters,
        partitioner: Callable[[bytes, int], int] | None,
        metadata: Mapping[str, TopicMetadata],
        start: Callable[[], asyncio.AbstractEventLoop],
        place: Callable[..., None],
    ) -> None:
        self._clock = None if type(clock) is SystemClock else clock  # the system's time is read without a Python call
        self._tally = tally
        self._partitioner = partitioner
        self._metadata = metadata
        self._start = start
        self._place = place
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: object = None  # that of ``_loop``
        self._forks = 0
        self._topics: dict[str, OpenBatches] = {}

    def send(
        self, topic: str, value: Any, key: Any, headers: HeadersLike, partition: int | None, timestamp_ms: int | None
    ) -> "asyncio.Future[Any]":
        """Buffer a record whose future the caller will await. Raises as ``Producer.send_nowait`` does."""
        future: Future[Any] = Future(loop=self._checked_loop())
        self.add(future, topic, value, key, headers, partition, timestamp_ms)
        return future

    def send_nowait(
        self, topic: str, value: Any, key: Any, headers: HeadersLike, partition: int | None, timestamp_ms: int | None
    ) -> "asyncio.Future[Any]":
        """Buffer a record and return its future. That may be a LazyFuture, which is cheap if it is never used."""
        self._checked_loop()
        future: Future[Any] = self.add(None, topic, value, key, headers, partition, timestamp_ms)
        return future

    def _checked_loop(self) -> asyncio.AbstractEventLoop:
        """Return the producer's event loop, and raise if the caller does not run in it.

        The check is cached, because it runs for each record.
        """
        loop = self._loop
        if loop is None or _thread_id() != self._thread or self._forks != _forks[0] or not loop.is_running():
            loop = self._loop = self._start()
            self._thread, self._forks = _thread_id(), _forks[0]
        return loop

    def add(
        self,
        waiter: object,
        topic: str,
        value: Any,
        key: Any,
        headers: HeadersLike,
        partition: int | None,
        timestamp_ms: int | None,
    ) -> Any:
        """Buffer a record, and return its waiter. If ``waiter`` is None, a future is created.

        The caller has checked that the producer is open, and that this is its event loop.
        """
        # Complexity: it runs for each record (bench_defaults), and in the interpreter each helper would cost a call.
        if type(value) is bytes:
            size, is_framed = len(value), True
        else:
            size, is_framed = content_size(value, "value"), type(value) is not Unframed
        if key is not None:
            size += content_size(key, "key")
            is_framed = is_framed and type(key) is not Unframed
        fields: tuple[Header, ...] = ()
        if headers:
            fields = header_list(headers)
            for name, content in fields:
                size += header_size(name, content)
        if timestamp_ms is None:
            timestamp_ms = time.time_ns() // 1_000_000 if self._clock is None else self._clock.now_ms()
        elif (type(timestamp_ms) is not int or not TEN_DIGITS.stop <= timestamp_ms < 1 << 63) and (
            reason := timestamp_error(timestamp_ms)
        ):
            raise RequestFailed(ErrorCode.INVALID_TIMESTAMP, f"timestamp_ms is {timestamp_ms!r:.100}, {reason}.")
        if partition is not None and type(partition) is not int:
            raise TypeError(f"partition is {type(partition).__name__}, not int.")
        known, batch, limit = self._topics.get(topic), None, 0
        if known is not None and is_framed and self._metadata.get(topic) is known.metadata:
            if key is not None and partition is None:
                partition = self._partition(key, known.partition_count)
            if (found := known.batches.get(partition)) is not None:
                batch, limit = found
        else:
            known = None
        if batch is not None and not batch.is_closed and batch.fits(size, limit) and batch.is_near(timestamp_ms):
            if waiter is None or isinstance(waiter, LazyWaiter):
                batch.add(key, value, fields, timestamp_ms, UNOBSERVED, size)
                waiter = self._link(waiter, batch)
            else:
                batch.add(key, value, fields, timestamp_ms, waiter, size)
        else:
            if waiter is None:
                waiter = CallerFuture(loop=self._loop)
                waiter.caller = task = current_task(self._loop)
                note_parents(task)
            if known is not None and partition is not None and known.accepts(partition, size):
                known.batches[partition] = known.append(
                    known.targets[partition], key, value, fields, timestamp_ms, waiter, size, known.batch_bytes_max
                )
            else:
                self._place(topic, key, value, fields, partition, timestamp_ms, size, waiter)
        tally = self._tally
        tally.sent += 1
        tally.sent_bytes += size
        return waiter

    def add_all(self, records: "deque[tuple[Any, ...]]") -> None:
        """Pop records from the front of ``records`` and buffer them. Each is a tuple of the arguments of ``add``.

        This stops at an item that holds columns instead. If ``add`` raises, that record stays in the deque.
        """
        while records:
            record = records[0]
            if len(record) != 7:
                return
            waiter, topic, value, key, headers, partition, timestamp_ms = record
            self.add(waiter, topic, value, key, headers, partition, timestamp_ms)
            records.popleft()

    def _link(self, waiter: Any, batch: PendingBatch) -> Any:
        """Link a LazyWaiter to the batch's last record, and return the waiter. For None, a LazyFuture is created."""
        if batch.receipt is None:
            batch.receipt = Receipt(batch.waiters, self._loop)
        batch.lazy_count += 1
        index = len(batch.waiters) - 1
        if waiter is None:
            waiter = _new_future(LazyFuture)
            waiter._receipt, waiter._index = batch.receipt, index
            caller = current_task(self._loop)
            if caller is not batch.caller:
                note_parents(caller)
        else:
            waiter.link(batch.receipt, index)
            caller = waiter.caller
        if caller is not batch.caller:
            batch.caller = batch.callers[index] = caller
        return waiter

    def _partition(self, key: bytes, count: int) -> int:
        return key_partition(key, count) if self._partitioner is None else as_integer(self._partitioner(key, count))

    def note_open(self, topic: str, fresh: OpenBatches, partition: int | None, batch: PendingBatch, limit: int) -> None:
        """Cache ``batch`` as the partition's open batch, which later records join until it has ``limit`` bytes.

        ``fresh`` becomes the topic's cache unless that has the same metadata.
        """
        known = self._topics.get(topic)
        if known is None or known.metadata is not fresh.metadata:
            known = self._topics[topic] = fresh
        known.batches[partition] = batch, limit

    def note_resolved(self, topic: str, batch: PendingBatch) -> None:
        """Evict a resolved batch from the cache of open batches, so that its records can be freed."""
        if (known := self._topics.get(topic)) is not None:
            for partition in (None, batch.target.partition):
                if partition in known.batches and known.batches[partition][0] is batch:
                    del known.batches[partition]

    def forget(self, topic: str) -> None:
        """Evict a topic's cached batches, so that its next records cannot overtake those still waiting for a batch."""
        self._topics.pop(topic, None)

    def close(self) -> None:
        """Forget the event loop and the open batches, so that the next ``send`` calls ``start`` again."""
        self._loop = None
        self._topics.clear()
