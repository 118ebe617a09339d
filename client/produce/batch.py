"""The producer's record batches, and the queue of a partition's batches."""

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import compress, repeat
from typing import Any, Generic, TypeVar

from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.batch_format import HEADER_SIZE, Header
from ottla.log.batch.compression import Compression
from ottla.log.model import ProducerIdAndEpoch, TopicIdPartition

from .encoded_columns import EncodedColumns

RECORD_OVERHEAD_BYTES = 96
"""The approximate memory of a buffered record in addition to its bytes."""
FRAMING_BYTES = 32
"""The most that a record's length, timestamp and offset fields take in a batch."""
SHORT_FRAMING_BYTES = 14
"""The same for records of less than SHORT_BYTES whose timestamp is within SHORT_MS after the batch's first."""
SHORT_BYTES, SHORT_MS = 8_000, 8_000

WaiterT = TypeVar("WaiterT")


@dataclass(frozen=True, slots=True)
class BatchLimits:
    """The producer's limits for batches. ``linger_s`` is how long a batch waits for more records.

    With ``grows``, a batch may have twice as many bytes for each batch of its partition that is on its way.
    """

    batch_bytes: int
    buffer_bytes: int
    linger_s: float
    delivery_timeout_s: float
    in_flight_max: int
    idempotent: bool
    compression: Compression = Compression.NONE
    transactional: bool = False
    grows: bool = False


class PendingBatch(Generic[WaiterT]):
    """A record batch of one partition.

    ``waiters`` has one object for each record, to report its outcome to. Of records that were added together only the
    last one has a waiter. ``size_bytes`` is an upper bound of the uncompressed size.
    """

    __slots__ = (
        "attempts",
        "begun_s",
        "buffered_bytes",
        "builder",
        "data",
        "identity",
        "in_flight",
        "is_closed",
        "maybe_stored",
        "number",
        "ordinal",
        "sequence",
        "size_bytes",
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
        compression: Compression,
        transactional: bool = False,
    ) -> None:
        self.number = number
        self.target = target
        self.begun_s = begun_s
        self.transactional = transactional
        self.builder = BatchBuilder(compression)
        self.data: bytes | None = None
        self.waiters: list[WaiterT | None] = []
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

    def fits(self, size: int, limit: int) -> bool:
        """Return whether the batch stays within ``limit`` with another ``size`` bytes. The first record always fits."""
        return self.size_bytes + size + FRAMING_BYTES <= limit or not self.waiters

    def add(
        self,
        key: bytes | None,
        value: bytes | None,
        headers: Sequence[Header],
        timestamp_ms: int,
        waiter: WaiterT,
        size: int,
    ) -> None:
        """Add a record. ``size`` counts its key, value and headers."""
        if not self.waiters:
            self.started_ms = timestamp_ms
        self.builder.append(key, value, headers, timestamp_ms=timestamp_ms)
        self.waiters.append(waiter)
        short = size < SHORT_BYTES and 0 <= timestamp_ms - self.started_ms < SHORT_MS
        self.size_bytes += size + (SHORT_FRAMING_BYTES if short else FRAMING_BYTES)
        self.buffered_bytes += size + RECORD_OVERHEAD_BYTES

    def extend(self, columns: EncodedColumns, ends: Sequence[int], start: int, waiter: WaiterT, limit: int) -> int:
        """Add the records from index ``start`` on that fit within ``limit``. The first one always fits.

        ``ends`` has the sum of the sizes up to and including each record. Returns the index of the next record.
        """
        if not self.waiters:
            self.started_ms = columns.timestamps_ms[start]
        earliest_ms, latest_ms = columns.times
        short = (
            columns.largest < SHORT_BYTES
            and self.started_ms - earliest_ms < SHORT_MS
            and latest_ms - self.started_ms < SHORT_MS
        )
        framing = SHORT_FRAMING_BYTES if short else FRAMING_BYTES
        before = ends[start - 1] if start else 0
        room = limit - self.size_bytes + before
        later = range(start + 1, len(ends))
        end = start + 1 + bisect_right(later, room, key=lambda index: ends[index] + framing * (index + 1 - start))
        part = slice(start, end)
        self.builder.extend(
            None if columns.keys is None else columns.keys[part],
            columns.values[part],
            None if columns.headers is None else columns.headers[part],
            columns.timestamps_ms[part],
        )
        self.waiters += repeat(None, end - start - 1)
        self.waiters.append(waiter)
        size = ends[end - 1] - before
        self.size_bytes += size + framing * (end - start)
        self.buffered_bytes += size + RECORD_OVERHEAD_BYTES * (end - start)
        return end

    def outcomes(self) -> Iterable[tuple[int, WaiterT, int]]:
        """Return index, waiter and timestamp of each record that has a waiter."""
        waiters: list[Any] = self.waiters
        times = self.builder.timestamps()
        if all(waiters):
            return zip(range(len(waiters)), waiters, times, strict=True)
        return [(index, waiters[index], times[index]) for index in compress(range(len(waiters)), waiters)]

    @property
    def record_count(self) -> int:
        """The number of records in the batch."""
        return len(self.waiters)

    def encoded(self) -> bytes:
        """Return the encoded batch, which is built once for each producer id and sequence."""
        if self.data is None:
            if self.identity is None:
                self.data = self.builder.build()
            else:
                self.data = self.builder.build(
                    self.identity.producer_id,
                    self.identity.producer_epoch,
                    base_sequence=self.sequence,
                    transactional=self.transactional,
                )
        return self.data


@dataclass(slots=True)
class PartitionQueue(Generic[WaiterT]):
    """The undelivered batches of one partition, and the state of its sequence numbers."""

    target: TopicIdPartition
    waiting: deque[PendingBatch[WaiterT]] = field(default_factory=deque)
    sent: list[PendingBatch[WaiterT]] = field(default_factory=list)
    in_flight: int = 0
    identity: ProducerIdAndEpoch | None = None
    has_gap: bool = False  # a batch was given up, so ``identity`` must not be used for new ones
    next_sequence: int = 0
    next_ordinal: int = 0
    muted_until_s: float = 0.0
    failures: int = 0  # in a row
    replaces: "list[PartitionQueue[WaiterT]]" = field(default_factory=list)  # of deleted topics with the same name

    @property
    def is_empty(self) -> bool:
        """Whether the partition has no undelivered batches."""
        return not self.waiting and not self.sent

    @property
    def must_wait(self) -> bool:
        """Whether a partition that this one replaces still has batches, which come first."""
        if self.replaces:
            self.replaces = [queue for queue in self.replaces if not queue.is_empty]
        return bool(self.replaces)


def smallest_batch_bytes(size: int) -> int:
    """Return the most that a batch with a single record of ``size`` bytes takes."""
    return HEADER_SIZE + size + FRAMING_BYTES
