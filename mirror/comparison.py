"""Compares the ends of mirrored logs with the source's, and finds the offset from which they differ.

Leader epochs do not prove that two logs are equal: a source that was restored from a snapshot of its disks uses them
again. So the logs count as equal only if the last batch that both have with records is equal. Otherwise the search
steps back exponentially, and then bisects.

Compaction, retention and skipped offsets remove records from either log, so a missing record proves nothing. A record
in place of a marker or of an aborted batch does.
"""

from bisect import bisect_right
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple

from ottla.backup.log_copier import checked_batches
from ottla.backup.nodes import Nodes, within_limits
from ottla.client.errors import OttlaError, error_for
from ottla.common.tasks import bounded_gather
from ottla.log.batch.batch_format import HEADER_SIZE
from ottla.log.batch.records import RecordBatch
from ottla.log.errors import CorruptBatch
from ottla.log.model import TopicIdPartition
from ottla.protocol.backups import LogRead, ReadLogRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import pieces

from .batches import fetched_batches
from .kafka_client import SourceUnavailable, refusal

PARTITIONS_AT_ONCE, READS_AT_ONCE = 100, 16
WINDOW_BYTES_MIN, WINDOW_BYTES_MAX, FETCH_BYTES = 1 << 10, 1 << 20, 8 << 20
_HEADER_FIELDS = attrgetter("base_offset", "base_timestamp", "max_timestamp")


class _Window(NamedTuple):
    """What one read of both logs shows, up to the offset ``end`` or to their first difference."""

    end: int
    equal_end: int = 0  # of the last equal batch; 0: there is none
    differs: bool = False
    aborted: Sequence[int] = ()  # the first offsets of the source's aborted transactions that began before the read


class Comparison:
    """The comparison of one partition below the offset ``end``. It reads ``wanted`` next, until that is empty.

    ``starts`` has the start offsets of both logs. With ``has_diverged``, they are known to differ from ``end`` on.
    The outcome is ``error``, or else ``diverged_at``: at most the first differing offset, or None if there is none.
    """

    def __init__(
        self, target: TopicIdPartition, starts: tuple[int, int], end: int, *, has_diverged: bool, is_compacted: bool
    ) -> None:
        self.target = target
        self.is_compacted = is_compacted
        self.diverged_at: int | None = None
        self.error: OttlaError | None = None
        self.window_bytes = WINDOW_BYTES_MIN
        self._steps = self._search(starts, end, has_diverged)
        self.wanted = next(self._steps)

    def advance(self, window: _Window) -> None:
        self.wanted = self._steps.send(window)

    def fail(self, error: OttlaError) -> None:
        self.error, self.wanted = error, range(0)

    def _search(self, starts: tuple[int, int], end: int, differs: bool) -> Generator[range, _Window]:
        low, high, step, equal = max(starts), end, 1, None
        while low < high:
            offset = max(high - step, (low + high) // 2)
            found = yield from _first_evidence(offset, high)
            differs, step = differs or found.differs, 8 * step
            if found.equal_end:
                low, equal = found.equal_end, found
            if not found.equal_end or found.differs or found.end == high:
                high = offset
        if differs:
            self.diverged_at = low if equal else min(end, *starts)
        # A transaction that was open in the snapshot is aborted in the source, although equal records follow it.
        for first in sorted(each for each in (equal.aborted if equal else ()) if each >= max(starts)):
            if (yield from _first_evidence(first, first + 1)).differs:
                self.diverged_at = first
                break
        yield range(0)

    def note(self, ours: Sequence[RecordBatch], found: Any) -> bool:
        """Compare what both logs have at ``wanted``. Returns False if the fetch has no batch. Raises CorruptBatch."""
        self.window_bytes = min(4 * self.window_bytes, WINDOW_BYTES_MAX)
        aborted = [(each.first_offset, each.producer_id) for each in found.aborted_transactions or ()]
        theirs = [
            each for each in fetched_batches(found.records or b"", aborted) if each[0].next_offset > self.wanted[0]
        ]
        if not theirs:
            return False
        end = min(self.wanted.stop, ours[-1].next_offset, theirs[-1][0].next_offset)
        window = _Window(end, aborted=[first for first, _ in aborted if first < self.wanted.start])
        for own, batch, is_committed in _overlapping(ours, theirs, end):
            is_equal = self._is_equal(own, batch, is_committed)
            if is_equal is False:
                window = window._replace(differs=True)
                break
            if is_equal:
                window = window._replace(equal_end=min(own.next_offset, batch.next_offset, end))
        self.advance(window)
        return True

    def _is_equal(self, own: RecordBatch, batch: RecordBatch, is_committed: bool) -> bool | None:
        """Compare a batch of the copy with one of the source. Returns None if they prove nothing."""
        if own.is_control or not own.record_count:
            # It was a marker or aborted, unless it was compacted, or fills a gap and therefore has no timestamp.
            was_uncommitted = own.max_timestamp >= 0 and not self.is_compacted
            return False if was_uncommitted and is_committed and batch.record_count else None
        if not is_committed:
            # A former primary has its own aborted batches, and a mirrored source sends empty batches as markers.
            return None if own.is_transactional or (batch.is_control and self.is_compacted) else False
        if _HEADER_FIELDS(own) == _HEADER_FIELDS(batch) and _content(own) == _content(batch):
            return True
        batch.verify_crc()
        records = {each.offset: each for each in own.records()}
        matches = [each == records[each.offset] for each in batch.records() if each.offset in records]
        return all(matches) if matches else None


def _content(batch: RecordBatch) -> bytes:
    return bytes(batch.buffer[HEADER_SIZE:])


def _first_evidence(offset: int, end: int) -> Generator[range, _Window, _Window]:
    """Read from ``offset`` until a window has equal or differing batches, or reaches ``end``."""
    while True:
        window = yield range(offset, end)
        if window.equal_end or window.differs or window.end == end:
            return window
        offset = window.end


def _overlapping(
    ours: Sequence[RecordBatch], theirs: Iterable[tuple[RecordBatch, bool]], end: int
) -> Iterator[tuple[RecordBatch, RecordBatch, bool]]:
    for batch, is_committed in theirs:
        index = bisect_right(ours, batch.base_offset, key=attrgetter("next_offset"))
        while index < len(ours) and max(ours[index].base_offset, batch.base_offset) < min(batch.next_offset, end):
            yield ours[index], batch, is_committed
            index += 1


Fetch = Callable[[Mapping[Comparison, int]], Awaitable[Mapping[Comparison, Any] | None]]
"""Fetches at most so many bytes at ``wanted`` of each partition. Returns the responses, or None if it was throttled."""


async def compare(comparisons: Iterable[Comparison], nodes: Nodes, fetch: Fetch) -> None:
    """Run comparisons to their ends, many in each fetch. Raises OttlaError if a fetch fails as a whole."""
    for some in pieces(comparisons, PARTITIONS_AT_ONCE):
        while left := [each for each in some if each.wanted]:
            read = await bounded_gather(READS_AT_ONCE, (partial(_read, nodes, each) for each in left))
            ours = {each: batches for each, batches in zip(left, read, strict=True) if batches}
            # Equal batches have equal sizes, so the fetch need not return much of a backlog.
            sizes = [(each, each.window_bytes + sum(it.size_bytes for it in ours[each])) for each in ours]
            for fetched in within_limits(sizes, (lambda each: each[1], FETCH_BYTES)):
                if (responses := await fetch(dict(fetched))) is not None:
                    _note_all([each for each, _ in fetched], ours, responses)


async def _read(nodes: Nodes, comparison: Comparison) -> list[RecordBatch]:
    """Return the copy's batches at ``wanted``. If there are none, the comparison has advanced or failed."""
    wanted, target = comparison.wanted, comparison.target
    try:
        if (leader := nodes.leader(target)) is None:
            raise error_for(ErrorCode.LEADER_NOT_AVAILABLE, "the partition has no leader here")
        request = ReadLogRequest(*target, wanted.start, wanted.stop, comparison.window_bytes)
        found, data = await nodes.ask(leader, request, LogRead)
        if batches := checked_batches(data):
            return batches
        if found.high_watermark < wanted.stop:
            raise error_for(ErrorCode.OFFSET_NOT_AVAILABLE, f"the log ends at {found.high_watermark}")
        comparison.advance(_Window(wanted.stop))
    except CorruptBatch as error:
        comparison.fail(OttlaError(f"in this cluster: {error}"))
    except OttlaError as error:
        is_retriable = error.retriable or error.code == ErrorCode.OFFSET_OUT_OF_RANGE.stable_code  # it was trimmed
        comparison.fail(OttlaError(f"in this cluster: {error}", retriable=is_retriable))
    return []


def _note_all(
    fetched: Sequence[Comparison], ours: Mapping[Comparison, Sequence[RecordBatch]], responses: Mapping[Comparison, Any]
) -> None:
    is_served = False
    for each, found in responses.items():
        try:
            if found.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                raise SourceUnavailable(f"the source's log no longer has offset {each.wanted.start}")
            if found.error_code:
                raise refusal(found.error_code, "a fetch")
            is_served |= each.note(ours[each], found)
        except (CorruptBatch, OttlaError) as error:
            each.fail(error if isinstance(error, OttlaError) else OttlaError(str(error)))
            is_served = True
    # A fetch returns its first batch whatever the size (KIP-74), so the other partitions are served in later ones.
    for each in () if is_served else fetched:
        if each.is_compacted:
            each.advance(_Window(each.wanted.stop))
        else:
            each.fail(SourceUnavailable(f"the source returns no records at offset {each.wanted.start}"))
