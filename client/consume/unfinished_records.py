"""The state of each record of a consumer, from its fetch until the application has finished it.

Kafka's consumer keeps one position for each partition, and counts all that ``poll`` has returned as processed at the
next ``poll``. Ottla's consumer commits in the background and hands records to other threads, so a record has two states
between the fetch buffer and the committable offset. Only ``UnfinishedRecords`` changes the states:

    state      the record is                                   position   commit     a revocation
    FETCHED    in the log, the fetch buffer or the open batch  before it  before it  drops it
    PENDING    in a ``Delivery``, but not shown yet            before it  before it  withdraws it
    IN_FLIGHT  with the application                            after it   before it  waits for it
    FINISHED   processed, or skipped by ``on_error``           after it   after it   commits it

    event                                                method       FETCHED    PENDING    IN_FLIGHT
    a list is collected, or records go to a thread       collecting   PENDING
    the application gets the record                      deliver      IN_FLIGHT  IN_FLIGHT
    its handler returns, or it calls ``commit``          acknowledge                        FINISHED
    the same loop requests more                          finish                  FETCHED    FINISHED
    pause, revocation, close, or a cancelled read        withdraw                FETCHED
    its handler fails, or another loop begins            rewind                  FETCHED    FETCHED
    seek, or the partition is lost                       forget                  dropped    dropped

A record that goes back to FETCHED is read from the fetch buffer again, which keeps the batches of unfinished records.
Python does not tell an iterator whether a record's loop ended by ``break`` or by an exception, so neither finishes it.
A call of ``poll`` does not show how the previous record's work has ended either. It lets a revocation proceed, but
``polled`` keeps the automatic commits before such records until the application commits.

Invariants: In each partition the states follow the offsets: FINISHED, IN_FLIGHT, PENDING, FETCHED. A partition's
records are in at most one delivery, so it is processed in order. All methods run in the event loop, except
``Delivery.each``, ``Delivery.lists`` and ``Delivery.acknowledge``.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from ottla.common.clock import Clock
from ottla.log.model import Offset, TopicPartition

from ..records import ConsumerRecord, RecordColumns
from .fetcher import Fetcher
from .missed_tombstones import TombstonesMissed
from .options import PartitionState
from .reader import Decode

Record = ConsumerRecord[Any, Any]
Key = tuple[str, int]


class Delivery:
    """Records on their way to the application. Two indices give their states, so a transition is one assignment.

        records[:finished]  FINISHED    records[finished:delivered]  IN_FLIGHT    records[delivered:]  PENDING

    ``withdrawn`` has, by partition, the index from which the records no longer belong to the delivery.

    No lock is needed. The application's thread raises ``delivered`` and then reads ``withdrawn``, and the event loop
    copies ``delivered`` into ``withdrawn`` in one step. So a record is either shown or withdrawn.
    """

    __slots__ = ("delivered", "finished", "is_collecting", "records", "shown", "withdrawn")

    def __init__(self, records: list[Record], delivered: int = 0) -> None:
        self.records = records
        self.finished = 0
        self.delivered = delivered
        self.withdrawn: dict[Key, int] = {}
        self.shown: list[Record] = []  # the last of ``lists``
        self.is_collecting = False  # while it is, the list grows, and withdrawn records are removed from it

    def each(self, decode: Decode | None, on_progress: Callable[[], object]) -> Iterator[Record]:
        """Deliver the records one by one. Each is finished when the next is requested.

        If ``decode`` raises, the record stays pending. ``on_progress`` wakes a revocation that may wait for a record.
        """
        withdrawn = self.withdrawn
        for index, stored in enumerate(self.records):
            if withdrawn and not self.has(index):
                continue
            record = stored if decode is None else decode(stored)
            self.delivered = end = index + 1
            if record is not None and (not withdrawn or self.has(index)):
                yield record
            self.finished = end
            if withdrawn:
                on_progress()

    def lists(
        self, size: Callable[[list[Record], int], int], decode: Decode | None, on_progress: Callable[[], object]
    ) -> Iterator[list[Record]]:
        """Do as ``each`` with lists. ``size(records, index)`` is the most records of the list that begins there."""
        withdrawn = self.withdrawn
        while (begin := self.finished) < len(self.records):
            stored = self.records[begin : begin + size(self.records, begin)]
            found: list[Record | None] = [*stored] if decode is None else []
            try:
                for index, record in enumerate(stored[len(found) :], begin):
                    found.append(decode(record) if decode and (not withdrawn or self.has(index)) else None)
            except Exception:
                if not found:  # otherwise the next list begins with this record, and raises it
                    raise
            self.delivered = end = begin + len(found)
            if withdrawn:
                found = [each for index, each in enumerate(found, begin) if self.has(index)]
            if shown := list(filter(None, found)):
                self.shown = shown
                yield shown.copy()
            self.finished = end
            if withdrawn:
                on_progress()

    def acknowledge(self) -> None:
        """Mark all records that the application has received so far as finished."""
        self.finished = self.delivered

    def has(self, index: int) -> bool:
        """Return whether the record at ``index`` was not withdrawn."""
        return index < self.withdrawn.get(self.records[index][:2], len(self.records))

    def between(self, begin: int, end: int | None = None) -> list[Record]:
        """Return ``records[begin:end]``, without the withdrawn records."""
        if not self.withdrawn:
            return self.records[begin:end]
        return [self.records[index] for index in range(len(self.records))[begin:end] if self.has(index)]

    def count(self, pending: list[Record]) -> int:
        """Return the number of records in ``pending``. In a ColumnDelivery, one item stands for many records."""
        return len(pending)

    def withdraw(self, keys: Collection[Key]) -> tuple[list[Record], int]:
        """Withdraw the pending records of the partitions ``keys``, so that the application does not get them.

        Returns the withdrawn items of ``records``, and how many records they stand for (see ColumnDelivery).
        """
        present = {key for record in self.records if (key := record[:2]) in keys and key not in self.withdrawn}
        if self.is_collecting:
            taken = [record for record in self.records if record[:2] in present]
            self.records[:] = [record for record in self.records if record[:2] not in present]
        else:
            for key in present:
                self.withdrawn[key] = self.delivered
            taken = [each for index, each in enumerate(self.records) if each[:2] in present and not self.has(index)]
        return taken, self.count(taken)


class ColumnDelivery(Delivery):
    """A delivery in columnar form. ``records`` holds only each partition's first record, as a stand-in for the rest."""

    __slots__ = ("columns",)

    def __init__(self) -> None:
        super().__init__([])
        self.columns: dict[Key, RecordColumns[Any, Any]] = {}

    def add(self, more: RecordColumns[Any, Any]) -> None:
        if (columns := self.columns.setdefault(more[:2], more)) is more:
            self.records.append(next(more.records()))
        else:
            columns.extend(more)

    def count(self, pending: list[Record]) -> int:
        return sum(len(self.columns[record[:2]].offsets) for record in pending)

    def withdraw(self, keys: Collection[Key]) -> tuple[list[Record], int]:
        taken, count = super().withdraw(keys)
        for record in taken:
            del self.columns[record[:2]]
        return taken, count


handled_delivery: ContextVar[Delivery | None] = ContextVar("handled_delivery", default=None)
"""In a handler of ``run``, the delivery of its record."""


def first_offsets(records: list[Record]) -> dict[Key, int]:
    """Return the offset of the first of these records in each partition."""
    return {record[:2]: record.offset for record in reversed(records)}


class UnfinishedRecords:
    """Tracks a consumer's records from when they leave the fetch buffer until the application has processed them.

    There is one Delivery at a time, except in a concurrent ``Consumer.run``, which has one for each partition.
    """

    def __init__(self, fetcher: Fetcher, clock: Clock) -> None:
        self._fetcher = fetcher
        self._clock = clock
        # The fast path of loops: the one record in flight, in place of a delivery. Assigning the next record of the
        # open batch finishes it.
        self.record: Record | None = None
        self._delivery: Delivery | None = None
        self._concurrent: dict[Delivery, TopicPartition] = {}
        self.concurrency = 0  # of the current call of ``run``; 0 without one
        self.polled: dict[Key, int] = {}  # the first offsets that ``poll`` has returned since the last commit
        self.in_transaction = False  # then the transaction's outcome finishes the records
        self.on_idle: Callable[[], object] = lambda: None
        self._withdrawn_count = 0
        self._progress: asyncio.Event | None = None  # exists while a revocation waits
        self._aborted_at: _Progress | None = None
        self._lost_at: _Progress | None = None
        self._watched: _Progress | None = None
        self._watched_s = 0.0

    # --- transitions --------------------------------------------------------------------------------------------------

    @contextmanager
    def collecting(self, delivery: Delivery) -> Iterator[None]:
        """Track ``delivery`` as pending while the block fills it. If the block raises, its records go back."""
        if self.concurrency > 1:
            key = self._concurrent[delivery] = TopicPartition(*delivery.records[0][:2])
            self._fetcher.read_ahead.defer(key)
        else:
            self._delivery = delivery
        delivery.is_collecting = self._fetcher.read_ahead.is_collecting = True
        try:
            yield
        except BaseException:
            self.rewind(delivery)
            raise
        finally:
            delivery.is_collecting = self._fetcher.read_ahead.is_collecting = False

    def deliver(self, delivery: Delivery, count: int) -> None:
        """Mark the first ``count`` records of a delivery as in flight. The rest will be read again."""
        delivery.delivered = count
        if count < len(delivery.records):
            self._withdraw(delivery, self._fetcher.partitions)

    def acknowledge(self) -> None:
        """Finish the records in flight. In a concurrent ``run``, that is only the record of the calling handler."""
        if self.record is not None:
            self.record = self._aborted_at = self._lost_at = None
        own = handled_delivery.get()
        if (delivery := own if own in self._concurrent else self._delivery) is not None:
            delivery.acknowledge()
        self.note_progress()

    def acknowledge_before(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Finish the records before offsets that the application commits, or an automatic commit would undo that."""
        self.polled.update({key: offset for key, offset in offsets.items() if key in self.polled})
        own = handled_delivery.get()
        records = own.between(own.finished, own.delivered) if own and own in self._concurrent else self._in_flight()
        if all(record.offset < offsets.get(TopicPartition(*record[:2]), 0) for record in records):
            self.acknowledge()

    def release_polled(self) -> None:
        """Let commits pass the records of earlier calls of ``poll``, because the application commits."""
        if self.polled:
            self.polled = {
                key: offset for key, offset in first_offsets(self._in_flight()).items() if key in self.polled
            }

    def rewind_all(self) -> dict[Key, int]:
        """Seek back to all records that the application has got but not finished, because it begins another loop.

        Returns the offset of the first such record by partition.
        """
        if self.in_transaction:
            return {}
        shown = first_offsets(self._in_flight())
        self.rewind()
        polled: dict[Key, int] = {
            key: offset for key, offset in self.polled.copy().items() if key in self._fetcher.partitions
        }
        self.polled = {}
        self._seek(polled)
        return shown | polled

    def finish(self) -> None:
        """Mark the in-flight records as finished, because the application asks for more. Pending ones go back."""
        if (delivery := self._delivery) is not None:
            self.deliver(delivery, delivery.delivered)
        self.record = self._delivery = self._aborted_at = self._lost_at = None
        if not self.in_transaction:
            self._fetcher.read_ahead.release_finished()
        self.note_progress()
        self.on_idle()

    def withdraw(self, keys: Collection[Key]) -> None:
        """Take the pending records of these partitions out of all deliveries, and seek back to read them again."""
        for delivery in self._deliveries():
            self._withdraw(delivery, keys)

    def yield_to_others(self, delivery: Delivery) -> bool:
        """Withdraw the pending records of a concurrent delivery if other partitions are waiting for a worker.

        Returns True if it did, or if the delivery has ended already.
        """
        if (key := self._concurrent.get(delivery)) is not None and self._fetcher.read_ahead.has_others():
            self._withdraw(delivery, [key])
            self._fetcher.takes_turns = True
            return True
        return key is None

    def _withdraw(self, delivery: Delivery, keys: Collection[Key]) -> None:
        taken, count = delivery.withdraw(keys)
        self._withdrawn_count += count
        self._seek(first_offsets(taken))

    def rewind(self, delivery: Delivery | None = None) -> dict[Key, int]:
        """End a delivery, by default the current one, and seek back so that its unfinished records are read again.

        Returns the offset of the first such record by partition.
        """
        if delivery is not None and delivery is not self._delivery and delivery not in self._concurrent:
            return {}
        delivery = delivery or self._delivery or Delivery([self.record] if self.record else [], delivered=1)
        offsets = first_offsets(delivery.between(delivery.finished))
        if offsets:
            self._withdrawn_count += delivery.withdraw(offsets)[1]
            self._seek(offsets)
        if (key := self._concurrent.pop(delivery, None)) is None:
            self._delivery = None
            self.finish()
        else:
            self._fetcher.read_ahead.end_deferral(key)
            if delivery.withdrawn:
                self._end_turn(key)
            self.note_progress()
        return offsets

    def _end_turn(self, key: TopicPartition) -> None:
        partition = self._fetcher.partitions.get(key)
        if partition is not None and partition.position is not None and partition.failure is None:
            self._fetcher.go_to({partition: partition.position})

    def seek(self, partition: PartitionState, offset: Offset) -> None:
        """Continue where the application says. Finished records are fetched again, since the log may have changed."""
        first = self.offsets().get(partition.key, partition.position)
        self.forget((partition.key,))
        if isinstance(partition.failure, TombstonesMissed):
            partition.tombstones.restart(None)
        else:
            partition.tombstones.seek_from(partition.position)
        if first is not None and offset >= first:
            self._fetcher.go_to({partition: offset})
        else:
            self._fetcher.seek(partition, offset)

    def forget(self, keys: Collection[Key]) -> None:
        """Drop the unfinished records of partitions that continue at another offset, or in another consumer."""
        if self.record is not None and self.record[:2] in keys:
            self.record = None
        if self.polled:
            self.polled = {key: offset for key, offset in self.polled.copy().items() if key not in keys}
        for delivery in self._deliveries():
            self._withdrawn_count += delivery.withdraw(keys)[1]
            delivery.withdrawn.update({key: 0 for key in delivery.withdrawn if key in keys})
        self.note_progress()

    def _seek(self, offsets: dict[Key, int]) -> None:
        partitions = self._fetcher.partitions
        self._fetcher.go_to({partitions[TopicPartition(*key)]: Offset(offset) for key, offset in offsets.items()})

    # --- offsets ------------------------------------------------------------------------------------------------------

    def _deliveries(self) -> list[Delivery]:
        return [*self._concurrent] if self._delivery is None else [self._delivery, *self._concurrent]

    def pending(self) -> list[Record]:
        return [record for delivery in self._deliveries() for record in delivery.between(delivery.delivered)]

    def _in_flight(self) -> list[Record]:
        found = [record for each in self._deliveries() for record in each.between(each.finished, each.delivered)]
        return found if self.record is None else [self.record, *found]

    def offsets(self) -> dict[Key, int]:
        """Return, by partition, the offset of the first unfinished record. No automatic commit may pass it."""
        found = [record for delivery in self._deliveries() for record in delivery.between(delivery.finished)]
        return first_offsets(found if self.record is None else [self.record, *found])

    def positions(self, partitions: Iterable[PartitionState]) -> dict[TopicPartition, int | None]:
        """Map each partition to the offset of the application's next record, or to None if that is not known yet."""
        pending = first_offsets(self.pending())
        return {partition.key: pending.get(partition.key, partition.position) for partition in partitions}

    @property
    def undelivered_count(self) -> int:
        """How many records left the fetch buffer undelivered: those pending now, plus all that were ever withdrawn."""
        return self._withdrawn_count + sum(each.count(each.between(each.delivered)) for each in self._deliveries())

    # --- rebalances and transactions ----------------------------------------------------------------------------------

    def note_progress(self) -> None:
        """Wake a revocation that is waiting in ``wait_until_finished``, since records may have been finished."""
        if self._progress is not None:
            self._progress.set()

    async def wait_until_finished(self, keys: Collection[Key], timeout_s: float) -> None:
        """Wait until no record of these partitions is in flight, for at most ``timeout_s``."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._has_in_flight(keys):
                    self._progress = asyncio.Event()
                    await self._progress.wait()
        self._progress = None

    def _has_in_flight(self, keys: Collection[Key]) -> bool:
        return any(record[:2] in keys for record in self._in_flight())

    def lose(self, keys: Collection[Key]) -> None:
        """Forget the records of partitions that the consumer no longer owns."""
        had_records = self._has_in_flight(keys)
        self.forget(keys)
        if had_records:
            self._lost_at = self._now()

    def has_lost_records(self) -> bool:
        """Return whether the application still works on records of a partition that was lost."""
        return self._is_now(self._lost_at)

    def note_abort(self) -> None:
        """Record that the transaction in which the application processes its current records was aborted."""
        self._aborted_at = self._now()

    def has_aborted_records(self) -> bool:
        """Return whether the application still holds the records of an aborted transaction (see ``note_abort``)."""
        return self._is_now(self._aborted_at)

    def in_flight_s(self) -> float:
        """Return how long the current record or list has been in flight, measured from the first call that saw it.

        Records of a concurrent ``run`` do not count, since they hold up only their own partitions.
        """
        now_s, delivery = self._clock.monotonic(), self._delivery
        is_idle = self.record is None and (delivery is None or delivery.finished == delivery.delivered)
        if is_idle or not self._is_now(self._watched):
            self._watched, self._watched_s = None if is_idle else self._now(), now_s
        return now_s - self._watched_s

    def _now(self) -> "_Progress":
        return self.record or self._delivery, 0 if self._delivery is None else self._delivery.delivered

    def _is_now(self, noted: "_Progress | None") -> bool:
        current, delivered = self._now()
        return noted is not None and noted[0] is current and noted[1] == delivered


_Progress = tuple[Record | Delivery | None, int]
"""What the application has received last: a single record, or a delivery and its ``delivered``."""
