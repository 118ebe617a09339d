"""Finds the records (jobs) for a share group in a partition's log, and cuts batches down to a worker's jobs."""

from bisect import bisect_left, bisect_right, insort
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from typing import NamedTuple, Protocol, TypeVar, TypeVarTuple

from ottla.common.scheduling import TurnLimit
from ottla.log.batch.batch_format import Record
from ottla.log.batch.pieces import Piece, decoded_pieces
from ottla.log.batch.rebuilding import RecordSpan, rebuilt, spans_in
from ottla.log.batch.record_decoder import DecodedColumns
from ottla.log.batch.records import RecordBatch, whole_batches_in
from ottla.log.cleaning.compaction import CleanedTransactions
from ottla.log.environment.page_cache import ReadPending
from ottla.log.errors import CorruptBatch, CorruptLog, LogError
from ottla.log.model import Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import DELIVER_AT, KEY_BYTES_SHOWN, key_name

from ..errors import ApiError
from ..replication.replica import Replica
from .record_states import AcquiredRange

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

SCAN_BYTES = 256 << 10
SCANS_MAX = 8
"""The most reads of the log in one call of ``scan``."""
DELAYS_AT_ONCE = 2_000
"""Records with a delivery time, or with a key, that a broker scans in one turn. Each takes microseconds."""
SCAN_ITEMS_MAX = 30_000
"""A step ends, also within a batch, once it has decoded so many records and headers. A kilobyte counts as one."""
WINDOW_BYTES = 2 << 20
"""Size of the parsed batches that are kept, or one larger batch. Many workers acquire their jobs from the same few."""
EXCERPT_BYTES, SPAN_BYTES = 8 << 20, 150
"""Size of the excerpts that are kept, in which each record also counts with the size of its parsed position."""
EXCERPT_RECORDS_MIN = 32
"""A smaller batch is cheap to read again."""
READS_REMEMBERED = 10_000


class ScanTarget(Protocol):
    """Receives the result of a scan: ``InFlightRecords``, which explains the members, or a scan that reads again."""

    @property
    def next_scan_offset(self) -> Offset: ...

    @property
    def may_scan_further(self) -> bool: ...

    @property
    def has_available(self) -> bool: ...

    def has_enough(self, wanted: int) -> bool: ...

    def add_scanned(
        self,
        end: Offset,
        offsets: Sequence[Offset],
        delayed: dict[Offset, int],
        now_ms: int,
        keys: Sequence[bytes | None] = (),
    ) -> None: ...


class _Parsed:
    """A decompressed batch. The positions of its records are only parsed when a worker gets a part of the batch."""

    def __init__(self, batch: RecordBatch) -> None:
        self.batch = batch
        self.data = batch.decompressed()

    @cached_property
    def spans(self) -> Sequence[RecordSpan]:
        return spans_in(self.data, self.batch.record_count)

    @property
    def is_dense(self) -> bool:
        """Whether each offset of the batch has a record."""
        return self.batch.record_count == self.batch.last_offset_delta + 1

    @cached_property
    def may_have_delays(self) -> bool:
        return DELIVER_AT.encode() in self.data

    def find(self, offset: Offset) -> RecordSpan | None:
        delta = offset - self.batch.base_offset
        if self.is_dense:
            return self.spans[delta]
        at = bisect_left(self.spans, delta, key=_delta)
        return self.spans[at] if at < len(self.spans) and self.spans[at].offset_delta == delta else None


def _delta(span: RecordSpan) -> int:
    return span.offset_delta


class _BatchCache:
    """Parsed batches up to a total size, or one larger batch. The one that was added first is dropped first."""

    def __init__(self, bytes_max: int, span_bytes: int = 0) -> None:
        self.size = 0
        self._bytes_max, self._span_bytes = bytes_max, span_bytes
        self._batches: OrderedDict[Offset, _Parsed] = OrderedDict()  # by base offset
        self._bases: list[Offset] = []  # sorted

    def find(self, offset: Offset) -> _Parsed | None:
        at = bisect_right(self._bases, offset) - 1
        return parsed if at >= 0 and offset <= (parsed := self._batches[self._bases[at]]).batch.last_offset else None

    def add(self, parsed: _Parsed) -> None:
        self.forget(base := parsed.batch.base_offset)
        self._batches[base] = parsed
        self.size += len(parsed.data) + self._span_bytes * parsed.batch.record_count
        insort(self._bases, base)
        while self.size > self._bytes_max and len(self._batches) > 1:
            self.forget(next(iter(self._batches)))

    def forget(self, base: Offset) -> None:
        if (parsed := self._batches.pop(base, None)) is not None:
            self.size -= len(parsed.data) + self._span_bytes * parsed.batch.record_count
            del self._bases[bisect_left(self._bases, base)]


class Upcoming(Protocol):
    """Tells which jobs of a batch will be delivered soon."""

    def __call__(self, first: int, last: int, total: int) -> list[int]:
        """Return the next jobs of keys from ``first`` to ``last``, as their share of ``total`` jobs for all keys."""


class SlicedBatches(NamedTuple):
    """The batches for a worker. ``surplus`` has the jobs that did not fit, ``gone`` those removed from the log."""

    batches: list[bytes]
    acquired_ranges: list[AcquiredRange]
    surplus: list[AcquiredRange]
    gone: list[Offset]

    def add(self, jobs: AcquiredRange) -> None:
        if self.acquired_ranges and jobs.continues(self.acquired_ranges[-1]):
            jobs = AcquiredRange(self.acquired_ranges.pop().first, *jobs[1:])
        self.acquired_ranges.append(jobs)


class ShareLogReader:
    """Reads the records of one share partition from the leader's log.

    Call its methods through the replica's PageLoader, except for ``end_of_batch`` and ``sample_timestamp_ms``.
    ``delays`` limits how many delayed records and keys all readers scan in one turn of the event loop.

    Keys that take turns may each be at another place of the log, so that the window cannot hold all their batches. A
    batch that has to be read a second time therefore leaves an *excerpt*, which has only the next jobs of its keys.
    """

    def __init__(self, replica: Replica, delays: TurnLimit) -> None:
        self._replica = replica
        self._delays = delays
        self._window = _BatchCache(WINDOW_BYTES)
        self._excerpts = _BatchCache(EXCERPT_BYTES, SPAN_BYTES)
        self._read_bases: OrderedDict[Offset, None] = OrderedDict()  # of the latest batches that ``cut`` has read
        self._sampled_ms: int | None = None
        self._items_left = 0  # of this step
        self._looks_ahead = False  # the batches of this step are not needed as soon as those in the window
        self._parsed_items = 0  # since ``cut`` began
        self._unfinished: tuple[Offset, _Parsed, Iterator[Piece]] | None = None  # where a scan continues in a batch

    def scan(self, target: ScanTarget, now_ms: int, *, committed: bool, wanted: int = 1, max_bytes: int = 0) -> bool:
        """Scan the log for more jobs. Returns True if another call may find further ones.

        After its first read, it stops at ``wanted`` jobs, or after ``max_bytes`` once there is at least one. With
        ``committed``, records of open transactions are left for later, and aborted ones are skipped. Raises ApiError.
        """
        log = self._replica.log
        high_watermark = self._replica.high_watermark
        limit = log.last_stable_offset(high_watermark) if committed else high_watermark
        size, self._items_left = 0, SCAN_ITEMS_MAX
        for _ in range(SCANS_MAX):
            start = target.next_scan_offset
            if start >= limit or not target.may_scan_further:
                return False
            self._looks_ahead = target.has_enough(wanted)
            if self._is_step_over or (size and (self._looks_ahead or (size >= max_bytes and target.has_available))):
                break
            unfinished, self._unfinished = self._unfinished, None
            if unfinished is not None and unfinished[0] == start:
                self._add_pieces(target, *unfinished[1:], now_ms)
                size += 1
                continue
            data = self._read(start, SCAN_BYTES, limit)
            if not data:
                return False
            size += len(data)
            self._add(target, start, data, now_ms, committed=committed)
        return target.next_scan_offset < limit and target.may_scan_further

    @property
    def _is_step_over(self) -> bool:
        return self._items_left <= 0 or self._delays.is_reached

    def _read(self, offset: Offset, size: int, limit: Offset) -> bytes:
        own = self._replica.log
        recent = own.recent.read(offset, size, limit) if offset >= own.log_start_offset else None
        return recent or self._from_log(own.read, offset, size, limit)

    def _from_log(self, read: Callable[[Offset, *Arguments], T], offset: Offset, *arguments: *Arguments) -> T:
        try:
            return read(offset, *arguments)
        except LogError as error:
            if isinstance(error, CorruptLog):
                self._replica.on_suspicion(self._replica, offset)
            raise ApiError(ErrorCode.named(error.code), str(error)) from error
        except OSError as error:
            message = f"{self._replica.name} cannot be read: {error}"
            raise ApiError(ErrorCode.KAFKA_STORAGE_ERROR, message) from error

    def _add(self, target: ScanTarget, start: Offset, data: bytes, now_ms: int, *, committed: bool) -> None:
        aborted = self._from_log(self._replica.log.aborted_in, start, data) if committed else []
        transactions = CleanedTransactions(aborted)
        for batch in whole_batches_in(data):
            if batch.next_offset <= start:
                continue
            if batch.is_control or transactions.is_aborted(batch):
                target.add_scanned(batch.next_offset, (), {}, now_ms)
                continue
            parsed = self._parse(batch, keeps=not self._looks_ahead or self._window.size < WINDOW_BYTES // 2)
            # No worker may get a record that it cannot read, so all are decoded.
            self._add_pieces(target, parsed, decoded_pieces(batch, parsed.data), now_ms)
            self._items_left -= len(parsed.data) >> 10
            if self._is_step_over:
                return

    def _add_pieces(self, target: ScanTarget, parsed: _Parsed, pieces: Iterator[Piece], now_ms: int) -> None:
        """Add the next records of a batch to ``target``. If the scan's limit is reached, keep the rest for later."""
        offsets: list[Offset] = []
        delayed: dict[Offset, int] = {}
        keys: list[bytes | None] = []
        end = parsed.batch.next_offset
        try:
            for columns, end in pieces:  # noqa: B007
                offsets += columns.offsets  # type: ignore[arg-type]
                if times := _delayed(parsed, columns):
                    delayed |= times
                    self._delays.count(len(times))
                if keyed := len(columns.keys) - columns.keys.count(None):
                    self._delays.count(keyed)
                keys += _names(columns.keys) if keyed else columns.keys
                self._items_left -= len(columns.offsets) + sum(map(len, columns.headers))
                if self._is_step_over:
                    break
        except CorruptBatch as error:
            raise self._corrupt(parsed.batch, error) from error
        if end > target.next_scan_offset:  # a scan may begin within the batch
            target.add_scanned(end, offsets, delayed, now_ms, keys)
        if end < parsed.batch.next_offset and end <= target.next_scan_offset:  # it may have stopped at a barrier
            self._unfinished = target.next_scan_offset, parsed, pieces

    def _parse(self, batch: RecordBatch, *, keeps: bool = True) -> _Parsed:
        try:
            batch.verify_crc()
            batch.buffer = bytes(batch.buffer)  # not a view, which would keep everything that was read with it
            parsed = _Parsed(batch)
        except CorruptBatch as error:
            raise self._corrupt(batch, error) from error
        self._parsed_items += batch.record_count + (len(parsed.data) >> 10)
        if keeps and self._window.find(batch.base_offset) is None:
            self._window.add(parsed)
        return parsed

    def _corrupt(self, batch: RecordBatch, error: Exception) -> ApiError:
        self._replica.on_suspicion(self._replica, batch.base_offset)
        message = f"the batch with offsets {batch.base_offset} to {batch.last_offset} cannot be read: {error}"
        return ApiError(ErrorCode.CORRUPT_MESSAGE, message)

    def _batch_with(self, offset: Offset) -> _Parsed | None:
        """Return the batch with an offset, or None if it was removed or is a control batch. Raises ApiError."""
        if (parsed := self._window.find(offset)) is not None:
            return parsed
        if offset < self._replica.log.log_start_offset:
            return None
        # A job is committed, but a new leader's high watermark may still be below one that it has restored.
        data = self._read(offset, 1, self._replica.log.log_end_offset)
        found = next(whole_batches_in(data), None)
        if found is None or found.is_control or not found.base_offset <= offset <= found.last_offset:
            return None
        return self._parse(found)

    def record(self, offset: Offset) -> Record | None:
        """Return the record at an offset, or None if it was removed. Raises ApiError."""
        parsed = self._batch_with(offset)
        if parsed is None or (span := parsed.find(offset)) is None:
            return None
        return next(RecordBatch.parse(rebuilt(parsed.batch, parsed.data, [span], compressed=False)).records())

    def timestamp_ms(self, offset: Offset) -> int | None:
        """Return the base timestamp of the batch with ``offset``, or None if there is none. Raises ApiError."""
        if not self._replica.log.log_start_offset <= offset < self._replica.high_watermark:
            return None
        found = next(whole_batches_in(self._read(offset, 1, self._replica.high_watermark)), None)
        return None if found is None else found.base_timestamp

    def sample_timestamp_ms(self, offset: Offset) -> int | None:
        """Return ``timestamp_ms(offset)``, or the last call's result if that would wait for I/O. Raises ApiError."""
        with suppress(ReadPending):
            self._sampled_ms = self._replica.loader.attempt(self.timestamp_ms, offset)
        return self._sampled_ms

    def cut(
        self, acquired_ranges: Sequence[AcquiredRange], max_bytes: int, upcoming: Upcoming | None = None
    ) -> SlicedBatches:
        """Return batches with only the records of ``acquired_ranges``, which must be sorted. Raises ApiError.

        The batches have at most ``max_bytes`` in total, unless the first job alone is larger. Jobs that are due
        together may be spread over many batches, so the number of records that are parsed for them is limited too.
        """
        result = SlicedBatches([], [], [], [])
        left = list(reversed(acquired_ranges))
        size, self._parsed_items = 0, 0
        while left and not result.surplus and (self._parsed_items < SCAN_ITEMS_MAX or not result.batches):
            parsed = self._window.find(left[-1].first) or self._excerpt_with(left) or self._read_for(left, upcoming)
            if parsed is None:
                first = left[-1].first
                result.gone.append(first)
                _cut_off(left, first)
                continue
            jobs = _cut_off(left, parsed.batch.last_offset)
            count = sum(each.size for each in jobs)
            if count == parsed.batch.record_count and parsed.is_dense and size + len(parsed.data) <= max_bytes:
                result.batches.append(bytes(parsed.batch.buffer))
                for each in jobs:
                    result.add(each)
                size += len(parsed.data)
                self._window.forget(parsed.batch.base_offset)
            else:
                try:
                    size = _cut_one(result, parsed, jobs, size, max_bytes)
                except CorruptBatch as error:
                    raise self._corrupt(parsed.batch, error) from error
        result.surplus.extend(reversed(left))
        return result

    def _excerpt_with(self, left: list[AcquiredRange]) -> _Parsed | None:
        """Return an excerpt of the batch with the lowest of the jobs ``left``, if it has all their records there."""
        excerpt = self._excerpts.find(left[-1].first)
        if excerpt is None or any(excerpt.find(offset) is None for offset in _up_to(left, excerpt.batch.last_offset)):
            return None
        return excerpt

    def _read_for(self, left: list[AcquiredRange], upcoming: Upcoming | None) -> _Parsed | None:
        """Read the batch with the lowest of the jobs ``left``. If it was read for jobs before, keep an excerpt."""
        parsed = self._batch_with(left[-1].first)
        if parsed is None or upcoming is None or (batch := parsed.batch).record_count < EXCERPT_RECORDS_MIN:
            return parsed
        if batch.base_offset not in self._read_bases:
            self._read_bases[batch.base_offset] = None
            if len(self._read_bases) > READS_REMEMBERED:
                self._read_bases.popitem(last=False)
            return parsed
        total = EXCERPT_BYTES * 3 // 4 // (len(parsed.data) // batch.record_count + SPAN_BYTES)
        if offsets := upcoming(batch.base_offset, batch.last_offset, total):
            offsets += _up_to(left, batch.last_offset)  # their acquisition may be undone
            try:
                spans = [span for offset in sorted(offsets) if (span := parsed.find(Offset(offset))) is not None]
                if spans:
                    self._excerpts.add(_Parsed(RecordBatch.parse(rebuilt(batch, parsed.data, spans, compressed=False))))
            except CorruptBatch as error:
                raise self._corrupt(batch, error) from error
        return parsed

    def end_of_batch(self, offset: Offset) -> Offset:
        """Return the end offset of the batch that contains ``offset``, or ``offset + 1`` if it cannot be read now."""
        parsed = None
        with suppress(ReadPending, ApiError):  # ``cut`` waits for it, or reports the error
            parsed = self._replica.loader.attempt(self._batch_with, offset)
        return Offset(offset + 1) if parsed is None else parsed.batch.next_offset


def _up_to(left: list[AcquiredRange], last: Offset) -> Iterator[Offset]:
    """Yield the offsets up to ``last`` of the jobs in ``left``, which is in descending order."""
    for each in reversed(left):
        if each.first > last:
            return
        yield from map(Offset, range(each.first, min(each.last, last) + 1))


def _cut_off(left: list[AcquiredRange], last: Offset) -> list[AcquiredRange]:
    """Remove the jobs up to the offset ``last`` from ``left``, which is in descending order, and return them."""
    jobs = []
    while left and left[-1].first <= last:
        each = left.pop()
        if each.last > last:
            left.append(each.between(Offset(last + 1), each.last))
            each = each.between(each.first, last)
        jobs.append(each)
    return jobs


def _cut_one(
    result: SlicedBatches, parsed: _Parsed, acquired_ranges: Sequence[AcquiredRange], size: int, max_bytes: int
) -> int:
    """Add the acquired records of one batch to ``result``. Jobs beyond ``max_bytes`` go to ``result.surplus``.

    ``size`` is the number of bytes that ``result`` has so far. Returns the new number.
    """
    spans: list[RecordSpan] = []
    for number, jobs in enumerate(acquired_ranges):
        if parsed.is_dense:
            found = parsed.spans[jobs.first - parsed.batch.base_offset : jobs.last + 1 - parsed.batch.base_offset]
            length = found[-1].end - found[0].start
            if size + length <= max_bytes:  # fast path
                size += length
                result.add(jobs)
                spans += found
                continue
        for offset in map(Offset, range(jobs.first, jobs.last + 1)):
            span = parsed.find(offset)
            if span is None:
                result.gone.append(offset)
                continue
            if size + span.end - span.start > max_bytes and result.acquired_ranges:
                result.surplus.append(jobs.between(offset, jobs.last))
                result.surplus.extend(acquired_ranges[number + 1 :])
                _close(result, parsed, spans)
                return size
            size += span.end - span.start
            result.add(jobs.between(offset, offset))
            spans.append(span)
    _close(result, parsed, spans)
    return size


def _close(result: SlicedBatches, parsed: _Parsed, spans: list[RecordSpan]) -> None:
    if not spans:
        return
    if len(spans) == len(parsed.spans):
        result.batches.append(bytes(parsed.batch.buffer))
    else:
        result.batches.append(rebuilt(parsed.batch, parsed.data, spans, compressed=False))


def _names(keys: list[bytes | None]) -> list[bytes | None]:
    if max(map(len, filter(None, keys)), default=0) <= KEY_BYTES_SHOWN:
        return keys
    return [key and key_name(key) for key in keys]


def _delayed(parsed: _Parsed, columns: DecodedColumns) -> dict[Offset, int]:
    """Return the delivery time in milliseconds, by offset, of each record that has the DELIVER_AT header."""
    if not parsed.may_have_delays:
        return {}
    times = {}
    for record in columns.rows(Record):
        for name, value in record.headers:
            if name == DELIVER_AT and value is not None and value.isdigit() and len(value) < 19:
                times[Offset(record.offset)] = int(value)
    return times
