"""Building blocks of the coordinators' state machines: the result of a decision, batches, and timers. No I/O."""

import heapq
from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass, field
from math import inf
from typing import Any

from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.batch_format import HEADER_SIZE
from ottla.log.model import ProducerEpoch, ProducerId

ResponseHandle = Any
"""A waiting request. Only the service that runs the state knows its type."""


@dataclass(slots=True)
class CoordinatorResult[RecordT, ResponseT]:
    """The result of a coordinator's operation: the records to write, and the responses to send.

    First, ``records`` are appended and replayed. Then ``accept`` changes the state that is not in the log. Last,
    ``replies`` and those that ``accept`` returns are sent, once everything appended is committed.
    """

    records: list[RecordT] = field(default_factory=list)
    replies: list[tuple[ResponseHandle, ResponseT]] = field(default_factory=list)
    accept: Callable[[], list[tuple[ResponseHandle, ResponseT]]] | None = None


# --- batches ----------------------------------------------------------------------------------------------------------

EncodedRecord = tuple[bytes, bytes | None]
"""A key and a value, which is None for a tombstone."""
TransactionalProducer = tuple[ProducerId, ProducerEpoch]

RECORD_OVERHEAD_MAX = 32
"""Bytes of a record besides its key and value: four varints of 32 bits, one of 64, attributes, and no headers."""


class CoordinatorBatch:
    """The records of decisions that are appended together. The encoded batch has at most ``bytes_max``."""

    __slots__ = ("_builder", "_free_bytes")

    def __init__(self, bytes_max: float) -> None:
        self._builder = BatchBuilder()
        self._free_bytes = bytes_max - HEADER_SIZE

    def add(self, records: list[EncodedRecord], now_ms: int) -> bool:
        """Add all records of a decision. Returns False and adds none if they might exceed the batch's size limit."""
        size = 0
        for key, value in records:
            size += RECORD_OVERHEAD_MAX + len(key) + len(value or b"")
        if size > self._free_bytes:
            return False
        self._free_bytes -= size
        for key, value in records:
            self._builder.append(key, value, timestamp_ms=now_ms)
        return True

    def build(self, producer: TransactionalProducer | None = None) -> bytes:
        """Return the encoded batch. With ``producer``, it is part of that producer's transaction."""
        return self._builder.build() if producer is None else self._builder.build(*producer, transactional=True)


# --- timers -----------------------------------------------------------------------------------------------------------
# Timeouts by key, for state machines that do no I/O and get the time as an argument.


class Timers[K: Hashable]:
    """One timeout for each key.

    Postponing a timeout, as every heartbeat does for its session, only updates a dictionary. The heap keeps the old
    time, and the key is pushed again with the new time when the old one is due.
    """

    def __init__(self) -> None:
        self._due: dict[K, float] = {}
        self._queued: dict[K, float] = {}  # each key's earliest entry in the heap
        self._heap: list[tuple[float, int, K]] = []
        self._count = 0

    def __len__(self) -> int:
        return len(self._due)

    def __contains__(self, key: K) -> bool:
        return key in self._due

    def __iter__(self) -> Iterator[K]:
        return iter(self._due)

    def set(self, key: K, due_s: float) -> None:
        self._due[key] = due_s
        if key not in self._queued or due_s < self._queued[key]:
            self._push(key, due_s)

    def cancel(self, key: K) -> None:
        self._due.pop(key, None)

    @property
    def next_s(self) -> float | None:
        """The time to call ``expired`` again: that of the first timeout, or earlier. None if nothing is scheduled."""
        return self._heap[0][0] if self._heap else None

    def expired(self, now_s: float, most: float = inf) -> list[K]:
        """Remove and return the keys that are due, the earliest first. At most ``most`` heap entries are examined."""
        keys: list[K] = []
        while self._heap and self._heap[0][0] <= now_s and most > 0:
            most -= 1
            queued_s, _, key = heapq.heappop(self._heap)
            if self._queued.get(key) != queued_s:
                continue  # replaced by an earlier entry
            del self._queued[key]
            due_s = self._due.get(key)
            if due_s is None:
                continue
            if due_s > now_s:
                self._push(key, due_s)
                continue
            del self._due[key]
            keys.append(key)
        return keys

    def _push(self, key: K, due_s: float) -> None:
        self._count += 1
        self._queued[key] = due_s
        heapq.heappush(self._heap, (due_s, self._count, key))
