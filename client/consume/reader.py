"""Decodes fetched batches into the records that the user sees, each partition in order."""

import asyncio
import logging
from bisect import bisect_left
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from operator import length_hint
from typing import Any, Literal, NamedTuple

from ottla.common.clock import Clock
from ottla.common.tasks import retrieve_exception
from ottla.log.batch.record_decoder import DecodedColumns
from ottla.log.batch.records import RecordBatch
from ottla.log.errors import CorruptBatch
from ottla.log.model import Offset

from ..cluster.tasks import name_of
from ..errors import ConfigError, CorruptBatchError, OttlaError
from ..records import ConsumerRecord, RecordColumns
from ..serializers import AnyCodec, ClusterCodec, UndecodableRecord
from .fetcher import Fetcher
from .options import FetchedBatch, PartitionState, consumer_closed

log = logging.getLogger("ottla.client")

_new_tuple: Callable[..., ConsumerRecord[Any, Any]] = tuple.__new__


# --- batch iterator ---------------------------------------------------------------------------------------------------


class BatchIterator:
    """A batch whose records are being returned to the user. ``rows`` creates the remaining records on demand.

    For speed, nothing is counted per record. The iterator over the offsets shows the progress, and truncating the list
    of offsets ends ``rows``.
    """

    __slots__ = ("_columns", "_left", "_next_offset", "_offsets", "_start", "partition", "rows")

    def __init__(self, partition: PartitionState, columns: DecodedColumns, next_offset: Offset) -> None:
        """Start at the partition's position, which from now on advances as ``rows`` is consumed."""
        wanted = partition.position
        assert wanted is not None
        skipped = bisect_left(columns.offsets, wanted)
        self.partition = partition
        self._columns = columns.part(skipped) if skipped else columns
        self._offsets = self._columns.offsets
        self._start, self._next_offset = wanted, next_offset
        self._left = iter(self._offsets)
        self.rows: Iterator[ConsumerRecord[Any, Any]] = self._columns.rows(
            ConsumerRecord, partition.topic, partition.number, offsets=self._left
        )
        partition.handout = self

    @property
    def taken(self) -> int:
        return len(self._offsets) - length_hint(self._left)

    @property
    def is_exhausted(self) -> bool:
        return not length_hint(self._left)

    @property
    def position(self) -> Offset:
        if not (left := length_hint(self._left)):
            return self._next_offset
        taken = len(self._offsets) - left
        return Offset(self._offsets[taken - 1] + 1) if taken else self._start

    @property
    def contents(self) -> tuple[Sequence[bytes | None], Sequence[bytes | None]]:
        return self._columns.keys, self._columns.values

    def peek(self) -> ConsumerRecord[Any, Any] | None:
        taken = self.taken
        if taken == len(self._offsets):
            return None
        return ConsumerRecord(self.partition.topic, self.partition.number, *self._columns.row(taken))

    def take(self, count: int) -> DecodedColumns:
        """Return the next ``count`` records as columns, or all that are left."""
        begin = self.taken
        end = min(begin + count, len(self._offsets))
        next(islice(self._left, end - begin, end - begin), None)  # skips the offsets of these records
        self.rows = _rows_from(end, self.partition, self._columns, self._left)
        return self._columns.part(begin, end)

    def end_at(self, offset: Offset) -> bool:
        """Cut the batch off before ``offset``. Returns whether any records were removed."""
        keep = bisect_left(self._offsets, offset)
        if keep == len(self._offsets) or keep < self.taken:
            return False
        del self._offsets[keep:]
        self._next_offset = offset
        return True

    def stop(self) -> None:
        if left := length_hint(self._left):
            del self._offsets[-left:]


def _rows_from(
    start: int, partition: PartitionState, columns: DecodedColumns, left: Iterator[int]
) -> Iterator[ConsumerRecord[Any, Any]]:
    """Iterate over the records from index ``start`` on. The columns are copied only when the iteration begins."""
    yield from columns.part(start).rows(ConsumerRecord, partition.topic, partition.number, offsets=left)


# --- reader -----------------------------------------------------------------------------------------------------------

OVERTAKES_MAX = 200
"""How many batches of other partitions ``take_columns`` looks past, to combine the small batches of many fetches."""
OnError = Literal["raise", "skip"] | Callable[[UndecodableRecord], None]
"""The treatment of undecodable records: raise the error, skip the record, or pass the error to a function and skip."""
OnConsume = Callable[[ConsumerRecord[Any, Any]], ConsumerRecord[Any, Any]]
"""An interceptor. The user gets the record that it returns, which must have the same topic, partition and offset."""


class BadInterceptor(OttlaError):
    """A consumer's interceptor did not return a ConsumerRecord with the same topic, partition and offset.

    The error repeats until the consumer seeks past the record. To filter records, skip them in the loop.
    """

    code = "OTTLA-BAD-INTERCEPTOR"


Decode = Callable[[ConsumerRecord[Any, Any]], ConsumerRecord[Any, Any] | None]
"""Turns a stored record into the one that the user sees, or None to skip it. Raises UndecodableRecord."""


class Decoding(NamedTuple):
    """A consumer's codecs, interceptors and error handling. A codec of None leaves the bytes as they are."""

    key: AnyCodec | None = None
    value: AnyCodec | None = None
    on_error: OnError = "raise"
    interceptors: tuple[OnConsume, ...] = ()

    @property
    def learns(self) -> bool:
        """Whether a codec uses the schema registry, so that ``learn`` must fetch schemas before records are decoded."""
        return isinstance(self.key, ClusterCodec) or isinstance(self.value, ClusterCodec)

    async def learn(self, keys: Iterable[bytes | None], values: Iterable[bytes | None], topic: str = "") -> bool:
        """Fetch the schemas that these keys and values refer to. Raises OttlaError.

        Returns whether codecs or interceptors must be applied to the records.
        """
        needed = bool(self.interceptors)
        for codec, contents in ((self.key, keys), (self.value, values)):
            if codec is not None:
                needed |= await codec.learn(contents, topic) if isinstance(codec, ClusterCodec) else True
        return needed

    def has_learnt(self, keys: Iterable[bytes | None], values: Iterable[bytes | None], topic: str) -> bool:
        """Return whether ``learn`` is known to need no request, and so no timer."""
        key, value = self.key, self.value
        if key is not None and isinstance(key, ClusterCodec) and not key.has_learnt(keys, topic):
            return False
        return not isinstance(value, ClusterCodec) or value.has_learnt(values, topic)

    def check(self) -> None:
        if self.on_error not in ("raise", "skip") and not callable(self.on_error):
            raise ConfigError(f"on_error is {self.on_error!r:.100}.", hint='Give "raise", "skip" or a function.')


class RecordReader:
    """Decodes a fetcher's batches into records. Only one asyncio task may read from it at a time."""

    def __init__(self, fetcher: Fetcher, clock: Clock, decoding: Decoding) -> None:
        decoding.check()
        self._fetcher = fetcher
        self._clock = clock
        self._decoding = decoding
        self._decoded: Decode = partial(decoded, decoding)
        self._plain = decoding == Decoding()
        self._learns = decoding.learns
        self._unlearnt = False  # the current batch has schemas that are not known yet
        self._learning: asyncio.Task[bool] | None = None  # fetches them beyond the timeout of one read
        self._is_bare = self._plain  # the records of the current batch need no decoding
        self._opened: BatchIterator | None = None
        self._read_before = 0  # from earlier batches
        self.unreadable_records = 0  # of the batches that were skipped because of ``skip_unreadable``

    @property
    def records_read(self) -> int:
        """The number of records read so far, including skipped ones."""
        return self._read_before + (0 if self._opened is None else self._opened.taken)

    @property
    def opened(self) -> BatchIterator | None:
        """The most recently opened batch, which may be exhausted."""
        return self._opened

    def buffered(self) -> Iterator[ConsumerRecord[Any, Any]]:
        """Iterate over the rest of the current batch, without waiting.

        The iterator also ends if the partition seeks elsewhere. Raises UndecodableRecord, which repeats until the
        consumer seeks past the record.
        """
        opened = self._opened
        if opened is None or self._unlearnt:
            return iter(())
        return opened.rows if self._is_bare else self._each_decoded(opened)

    def take(self) -> ConsumerRecord[Any, Any] | None:
        """Return the next record of the current batch, or None. Raises as ``buffered`` does."""
        return next(self.buffered(), None)

    def _each_decoded(self, opened: BatchIterator) -> Iterator[ConsumerRecord[Any, Any]]:
        while (record := opened.peek()) is not None:
            result = self._decoded(record)
            next(opened.rows)
            if result is not None:
                yield result

    def take_columns(self, max_records: int) -> RecordColumns[Any, Any] | None:
        """Return the next records of one partition as columns, or None if the current batch has no more.

        Later batches of the partition are added if they have arrived. Keys and values stay bytes.
        """
        opened = self._opened
        # The rest of a batch overtakes nothing, or a busy partition could keep the others waiting for ever.
        overtakes = OVERTAKES_MAX if opened is not None and not opened.taken else 0
        if opened is None or not (columns := opened.take(max_records)).offsets:
            return None
        partition = opened.partition
        with suppress(OttlaError):  # return the records so far; the next read raises the error again
            while len(columns.offsets) < max_records:
                if (fetched := self._fetcher.more_of(partition, overtakes)) is None:
                    break
                self.open(fetched)
                if self._opened is not None:
                    columns.extend(self._opened.take(max_records - len(columns.offsets)))
        return RecordColumns(
            partition.topic,
            partition.number,
            columns.offsets,
            columns.timestamps,
            columns.keys,
            columns.values,
            columns.headers,
        )

    async def next_columns(self, max_records: int) -> RecordColumns[Any, Any]:
        """Wait for records without a timeout, and return up to ``max_records`` of one partition as columns."""
        while (found := self.take_columns(max_records)) is None:
            await self.open_next()
        return found

    async def more_columns(self, max_records: int, max_wait: float) -> AsyncGenerator[RecordColumns[Any, Any]]:
        """Yield the columns of further batches, up to ``max_records`` in total or for ``max_wait`` seconds."""
        deadline_s = self._clock.monotonic() + max_wait
        while max_records > 0:
            try:
                fetched = await self._fetcher.next(max(0.0, deadline_s - self._clock.monotonic()))
                if fetched is None:
                    return
                self.open(fetched)
                found = self.take_columns(max_records)
            except OttlaError:  # the next read raises the error again
                return
            if found is not None:
                max_records -= len(found.offsets)
                yield found

    @property
    def decodes(self) -> bool:
        """Whether this reader must pass records through codecs or interceptors."""
        return not self._plain

    @property
    def learns(self) -> bool:
        """Whether a codec uses the schema registry, so that each batch's schemas must be fetched before decoding."""
        return self._learns

    def decode_elsewhere(self) -> Decode | None:
        """Leave decoding to another thread. Returns the function for it to call, or None if records need none."""
        if self._plain:
            return None
        self._plain = self._is_bare = True
        return self._decoded

    @contextmanager
    def undecoded(self) -> Iterator[Decode | None]:
        """Deliver undecoded records for the duration of the block. Yields the decoding function, if one is needed."""
        was_plain = self._plain
        try:
            yield self.decode_elsewhere()
        finally:
            self._plain = self._is_bare = was_plain

    async def poll(self, timeout_s: float | None) -> ConsumerRecord[Any, Any] | None:
        """Return the next record, or None if there is none within ``timeout_s``."""
        deadline_s = self._clock.monotonic() + (timeout_s or 0.0)
        while (record := self.take()) is None:
            if not await self.open_next(timeout_s and max(0.0, deadline_s - self._clock.monotonic())):
                break
        return record

    async def open_next(self, timeout_s: float | None = None) -> bool:
        """Open the next batch. Returns False if none comes in time. Raises as ``Fetcher.next`` and ``open`` do.

        This also fetches the batch's schemas. If that fails, the next call tries again.
        """
        until_s = None if timeout_s is None else self._clock.monotonic() + timeout_s
        if not self._unlearnt:
            if (fetched := await self._fetcher.next(timeout_s)) is None:
                return False
            self.open(fetched)
        return await self.learn(until_s)

    def close(self) -> None:
        """Drop the current batch now. A consumer has reference cycles, so it would otherwise be freed late."""
        if (opened := self._opened) is not None:
            self._read_before += opened.taken
            self._opened = None
            opened.partition.end_batch()

    async def learn(self, until_s: float | None = None) -> bool:
        """Fetch the schemas of the current batch, if they are not known yet. Raises OttlaError.

        Returns False at the monotonic time ``until_s``. The lookup then continues, so that short polls get its result.
        """
        if not self._unlearnt or (opened := self._opened) is None:
            self._unlearnt = False
            return True
        if self._decoding.has_learnt(*opened.contents, opened.partition.topic):
            self.stop_learning()
            return self._learnt(needs_decoding=True)
        left_s = None if until_s is None else max(0.0, until_s - self._clock.monotonic())
        step = partial(self._decoding.learn, *opened.contents, opened.partition.topic)
        if self._learning is None:
            try:
                async with asyncio.timeout(left_s):  # most lookups succeed in time, and need no task
                    return self._learnt(await step())
            except (TimeoutError, OttlaError) as error:
                if isinstance(error, OttlaError) and not error.retriable:
                    raise
            if self._fetcher.closed:
                raise consumer_closed()
            retries = self._fetcher.deadline(left_s or 0.0).with_registry(step)
            self._learning = asyncio.create_task(retries, name="ottla-learn-schemas")
            self._learning.add_done_callback(retrieve_exception)
            return await self.learn(until_s)
        await asyncio.wait([task := self._learning], timeout=left_s)
        if not task.done():
            return False
        self._learning = None
        if task.cancelled():
            raise consumer_closed()
        return self._learnt(task.result())

    def _learnt(self, needs_decoding: bool) -> bool:
        self._is_bare, self._unlearnt = not needs_decoding or self._plain, False
        return True

    def stop_learning(self) -> None:
        if self._learning is not None:
            self._learning.cancel()
            self._learning = None

    async def fill(
        self, batch: list[ConsumerRecord[Any, Any]], max_records: int, max_wait: float | None, *, is_ahead: bool = False
    ) -> None:
        """Add records to the non-empty list ``batch`` until it has ``max_records`` or ``max_wait`` seconds have passed.

        If ``max_wait`` is None, only the current record batch is read.
        ``is_ahead`` means that the application has not asked for a list, so its bytes are limited too.
        """
        deadline_s = self._clock.monotonic() + (max_wait or 0.0)
        try:
            while True:
                batch += islice(self.buffered(), max_records - len(batch))
                if len(batch) >= max_records or max_wait is None:
                    return
                if is_ahead and self._fetcher.has_full_delivery:
                    return
                if not max_wait and self._fetcher.read_ahead.peek() is None:  # saves a timer and a turn of the loop
                    return
                fetched = await self._fetcher.next(max(0.0, deadline_s - self._clock.monotonic()))
                if fetched is None:
                    return
                self.open(fetched)
                if not await self.learn(deadline_s):
                    return
        except Exception:  # interceptors may raise anything
            return  # return the records so far; the next read raises the error again

    async def fill_from_partition(self, batch: list[ConsumerRecord[Any, Any]], max_records: int) -> None:
        """Extend the list ``batch`` with buffered records of the current partition, up to about ``max_records``.

        Only whole record batches are added, so that none stays open and the next read may be for another partition.
        """
        assert self._opened is not None
        partition = self._opened.partition
        try:
            batch += self.buffered()
            while len(batch) < max_records and not self._fetcher.has_full_delivery:
                if (fetched := self._fetcher.more_of(partition)) is None:
                    break
                self.open(fetched)
                await self.learn()
                batch += self.buffered()
        except OttlaError:  # the partition's next read raises the error again
            if self._unlearnt and partition.position is not None:
                self._fetcher.go_to({partition: partition.position})

    def open(self, fetched: FetchedBatch) -> None:
        """Decode a batch and make it the current one. Control batches and aborted ones are skipped.

        Raises CorruptBatchError, and ConfigError if the library for the batch's compression is missing.
        """
        partition, batch = fetched.partition, fetched.batch
        if self._opened is not None:
            self._read_before += self._opened.taken
            self._opened, self._unlearnt = None, False
            self.stop_learning()
        partition.end_batch()
        if batch.is_control or fetched.is_aborted:
            partition.moved_to(batch.next_offset)
            return
        try:
            columns, next_offset = batch.columns(), batch.next_offset
        except ConfigError as missing_codec:  # the batch is intact, so no later read may pass it
            self._fetcher.fail(partition, missing_codec)
            raise
        except CorruptBatch as error:
            failure = corrupt(partition.topic, partition.number, batch.base_offset, error, batch.next_offset)
            if self._fetcher.skips_unreadable and _has_right_crc(batch):
                log.warning("Skipping %d records. %s", batch.record_count, failure.args[0])
                self.unreadable_records += batch.record_count
                partition.moved_to(batch.next_offset)
                return
            self._fetcher.fail(partition, failure)
            raise failure from error
        handout = BatchIterator(partition, columns, next_offset)
        if handout.is_exhausted:
            partition.moved_to(next_offset)
        else:
            self._opened, self._unlearnt = handout, self._learns


def decoded(decoding: Decoding, record: ConsumerRecord[Any, Any]) -> ConsumerRecord[Any, Any] | None:
    """Apply the codecs and interceptors to a stored record. Returns None if ``on_error`` skips the record."""
    key_codec, value_codec = decoding.key, decoding.value
    topic, partition, offset, timestamp_ms, key, value, headers = record
    what = "key"
    try:
        if key_codec is not None and key is not None:
            key = key_codec.decode(key)
        what = "value"
        if value_codec is not None and value is not None:
            value = value_codec.decode(value)
    except Exception as error:  # the codec may be the user's and raise anything
        failure = UndecodableRecord(topic, partition, offset, what, error)
        if decoding.on_error == "raise":
            raise failure from error
        if decoding.on_error != "skip":
            decoding.on_error(failure)
        return None
    # This takes a fifth of the time of ``_replace``, which costs more than decoding JSON.
    result = _new_tuple(ConsumerRecord, (topic, partition, offset, timestamp_ms, key, value, headers))
    for interceptor in decoding.interceptors:
        result = interceptor(result)
        if not isinstance(result, ConsumerRecord) or result[:3] != record[:3]:
            raise _bad_interceptor(interceptor, record, result)
    return result


def _bad_interceptor(interceptor: OnConsume, record: ConsumerRecord[Any, Any], result: object) -> BadInterceptor:
    name = name_of(interceptor)
    what = (
        f"{result.topic}-{result.partition} at offset {result.offset}"
        if isinstance(result, ConsumerRecord)
        else repr(result)
    )
    return BadInterceptor(
        f"{record.topic}-{record.partition}: the interceptor {name} returned {what:.100} for the record at offset "
        f"{record.offset}.",
        hint="Return the record, changed or unchanged. To filter records, skip them in your loop.",
    )


def _has_right_crc(batch: RecordBatch) -> bool:
    """Return whether the batch's CRC is right. If not, its header cannot be trusted to say where the batch ends."""
    try:
        batch.verify_crc()
    except CorruptBatch:
        return False
    return True


def corrupt(
    topic: str, partition: int, offset: int, reason: object, next_offset: int | None = None
) -> CorruptBatchError:
    """Build the error for a batch whose records cannot be decoded. Its hint says how to skip the batch."""
    after = "NEXT" if next_offset is None else next_offset
    return CorruptBatchError(
        f"{topic}-{partition}: the batch at offset {offset} cannot be read: {reason}.",
        hint=f"To continue without it, seek to offset {after}, or skip such batches: skip_unreadable=True in "
        "the SDK and over HTTP, ottla consume --skip-unreadable. To move a group: "
        f"ottla group seek GROUP --to {topic}:{partition}:{after}",
    )
