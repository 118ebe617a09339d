"""Tracks the records that the user's handler has received but not finished, which automatic commits must not pass."""

import asyncio
import contextlib
from collections.abc import Collection
from typing import Any

from ottla.common.clock import Clock
from ottla.log.model import TopicPartition

from ..records import ConsumerRecord, RecordColumns


class Lease:
    """A list of records that the handler received together.

    ``index`` is the record that the handler works on; all before it are finished. -1 means that the handler has not
    reached the first record, which may still be being decoded.

    With ``one_by_one`` the handler sees one record at a time, and later ones can still be taken back. ``taken_back``
    has, by partition, the index from which the handler skips the records.

    With ``filling`` the list is still being collected. The handler has none of the records, and may never get them.

    Another thread may advance ``index`` and then call ``shows``. Records that it reached before a ``take_back`` stay
    with it, however late it calls. A record reached during the ``take_back`` may be handled and also read again.
    """

    __slots__ = ("done", "filling", "index", "one_by_one", "records", "taken_back")

    def __init__(
        self, records: list[ConsumerRecord[Any, Any]], *, one_by_one: bool = False, filling: bool = False
    ) -> None:
        self.records = records
        self.filling = filling
        self.index = 0
        self.done = -1  # the index of a finished record that the handler has not moved on from
        self.one_by_one = one_by_one
        self.taken_back: dict[TopicPartition, int] = {}

    def unfinished(self, key: TopicPartition) -> list[int]:
        """Return the partition's unfinished offsets in order, without the records that were taken back."""
        index = self.index
        end = self.taken_back.get(key, len(self.records))
        begin = index + (self.done == index)
        return [record.offset for record in self.records[begin:end] if (record.topic, record.partition) == key]

    def is_handling(self, key: TopicPartition) -> bool:
        """Return whether the handler is working on a record of the partition."""
        index = self.index
        end = index + 1 if self.one_by_one else len(self.records)
        begin = index + (self.done == index)
        return any((record.topic, record.partition) == key for record in self.records[begin:end])

    def behind(self, key: TopicPartition) -> int | None:
        """Return the partition's first offset that the handler has not seen yet, or None."""
        if self.filling:
            return self._first(key, 0)
        if not self.one_by_one or key in self.taken_back:
            return None
        return self._first(key, self.index + 1)

    def _first(self, key: TopicPartition, index: int) -> int | None:
        later = self.records[index:]
        return next((record.offset for record in later if (record.topic, record.partition) == key), None)

    def shows(self, index: int) -> bool:
        """Return whether the handler may see the record at ``index``, i.e. it was not taken back."""
        record = self.records[index]
        return index < self.taken_back.get(TopicPartition(record.topic, record.partition), len(self.records))

    def take_back(self, keys: Collection[TopicPartition]) -> dict[TopicPartition, list[int]]:
        """Withhold these partitions' later records from the handler. Returns their offsets by partition."""
        first, unseen = self.index + 1, {}
        for key in set(keys) - set(self.taken_back) if self.one_by_one else ():
            self.taken_back[key] = first
            offsets = [record.offset for record in self.records[first:] if (record.topic, record.partition) == key]
            if offsets:
                unseen[key] = offsets
        return unseen

    def drop(self, keys: Collection[TopicPartition]) -> int:
        """Remove the records of these partitions from a list that is being filled. Returns their number."""
        kept = [record for record in self.records if (record.topic, record.partition) not in keys]
        dropped = len(self.records) - len(kept)
        self.records[:] = kept
        return dropped

    @property
    def ahead(self) -> int:
        """The number of records that the handler has still to see."""
        if self.filling:
            return len(self.records)
        return sum(map(self.shows, range(self.index + 1, len(self.records)))) if self.one_by_one else 0


class ColumnLease(Lease):
    """Columns that are being collected. ``records`` has the first record of each partition, which stands for all."""

    __slots__ = ("_columns",)

    def __init__(self) -> None:
        super().__init__([], filling=True)
        self._columns: dict[TopicPartition, RecordColumns[Any, Any]] = {}

    @property
    def columns(self) -> list[RecordColumns[Any, Any]]:
        """The columns of each partition."""
        return list(self._columns.values())

    def add(self, more: RecordColumns[Any, Any]) -> None:
        """Add the next records of a partition."""
        key = TopicPartition(more.topic, more.partition)
        if key in self._columns:
            self._columns[key].extend(more)
        else:
            self._columns[key] = more
            self.records.append(next(more.records()))

    def drop(self, keys: Collection[TopicPartition]) -> int:
        super().drop(keys)
        return sum(len(self._columns.pop(key).offsets) for key in keys if key in self._columns)

    @property
    def ahead(self) -> int:
        return sum(len(columns.offsets) for columns in self._columns.values())


_Current = tuple[ConsumerRecord[Any, Any] | None, Lease | None, int]
"""What the handler works on: a single record, or a lease and the index in it."""


class UnfinishedRecords:
    """The unfinished records of one consumer: either a single ``record`` or a lease.

    The consumer may replace ``record`` with the next one of the same batch. Before it reads anything else it must call
    ``finish``.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.record: ConsumerRecord[Any, Any] | None = None
        self._lease: Lease | None = None
        self._forgotten: set[TopicPartition] = set()
        self._watched: object = None
        self._watched_s = 0.0
        self._moved: asyncio.Event | None = None  # set while ``free_of`` waits
        self._marked: _Current | None = None
        self._lost: _Current | None = None
        self._given_back = 0

    @property
    def unshown(self) -> int:
        """The number of records that were taken from the reader, but not shown to the handler."""
        return self._given_back + (0 if self._lease is None else self._lease.ahead)

    def mark(self) -> None:
        """Remember what the handler works on, for ``is_at_mark``."""
        self._marked = self._current()

    def is_at_mark(self) -> bool:
        """Return whether the handler has received nothing else since ``mark``."""
        return self._is_current(self._marked)

    def lose(self, keys: Collection[TopicPartition]) -> None:
        """Ignore the unfinished records of these partitions, which the consumer no longer owns."""
        if not (self._lease is not None and self._lease.filling) and any(map(self._is_handling, keys)):
            self._lost = self._current()
        self.forget(keys)

    def has_lost_records(self) -> bool:
        """Return whether the handler works on records of a partition that the consumer has lost since."""
        return self._is_current(self._lost)

    def _current(self) -> _Current:
        return self.record, self._lease, self._lease.index if self._lease else 0

    def _is_current(self, noted: _Current | None) -> bool:
        if noted is None:
            return False
        record, lease, index = noted
        return record is self.record and lease is self._lease and (lease is None or lease.index == index)

    def give_back(self, count: int) -> None:
        """Count records that were taken from the reader, but will not be shown to the handler."""
        self._given_back += count

    def lease(self, lease: Lease) -> None:
        """Note that the handler received these records."""
        self.record = None
        self._lease = lease

    def finish(self) -> None:
        """Note that the handler has finished all its records."""
        self.record = self._lease = self._marked = self._lost = None
        if self._forgotten:
            self._forgotten.clear()
        self.moved()

    def show_done(self) -> None:
        """Note that the handler has finished all records that it has seen so far."""
        lease = self._lease
        if lease is not None and lease.filling:
            return
        if lease is None or not lease.one_by_one:
            self.finish()
        else:
            lease.done = lease.index
            self.moved()

    @property
    def is_shown_one_by_one(self) -> bool:
        """Whether the handler gets its records one at a time, and so may have seen only some of them."""
        return self._lease is not None and self._lease.one_by_one

    def moved(self) -> None:
        """Wake ``free_of``, because the handler has moved on."""
        if self._moved is not None:
            self._moved.set()

    def first_of(self, key: TopicPartition) -> int | None:
        """Return the partition's first unfinished offset, or None if the handler has finished all its records."""
        if key in self._forgotten:
            return None
        record = self.record
        if record is not None:
            return record.offset if (record.topic, record.partition) == key else None
        unfinished = self._lease.unfinished(key) if self._lease is not None else None
        return unfinished[0] if unfinished else None

    def unseen(self, key: TopicPartition) -> int | None:
        """Return the partition's first offset that the handler has received but not seen, or None."""
        return None if self._lease is None or key in self._forgotten else self._lease.behind(key)

    def take_back(self, keys: Collection[TopicPartition]) -> dict[TopicPartition, int]:
        """Withhold the unseen records of these partitions. Returns, by partition, the first withheld offset."""
        unseen = {} if self._lease is None else self._lease.take_back(keys)
        self._given_back += sum(map(len, unseen.values()))
        return {key: offsets[0] for key, offsets in unseen.items()}

    def forget(self, keys: Collection[TopicPartition]) -> None:
        """Ignore the unfinished records of these partitions, which were revoked or are read from another offset."""
        if self._lease is not None and self._lease.filling:
            self._given_back += self._lease.drop(keys)
        elif self.record is not None or self._lease is not None:
            self._forgotten.update(keys)
        self.moved()

    async def free_of(self, keys: Collection[TopicPartition], timeout_s: float) -> None:
        """Wait until the handler works on none of these partitions, for at most ``timeout_s``."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while any(self._is_handling(key) for key in keys):
                    self._moved = asyncio.Event()
                    await self._moved.wait()
        self._moved = None

    def _is_handling(self, key: TopicPartition) -> bool:
        if key in self._forgotten:
            return False
        if self.record is not None:
            return (self.record.topic, self.record.partition) == key
        return self._lease is not None and self._lease.is_handling(key)

    def held_s(self) -> float:
        """Return roughly how long the handler has worked on its current record, measured from the first call."""
        now_s = self._clock.monotonic()
        lease = self._lease
        held: object = self.record
        if held is None and lease is not None:
            held = lease.records[lease.index] if lease.index < len(lease.records) else None
        if held is not self._watched or held is None:
            self._watched, self._watched_s = held, now_s
        return now_s - self._watched_s
