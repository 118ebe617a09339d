"""Resolves a table's ``since`` and ``until`` to offset ranges, and reads them one partition after the other."""

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from datetime import datetime, timedelta
from typing import Any, NamedTuple, cast

from ottla.common.reasons import ErrorInfo, Reason
from ottla.log.model import Offset, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.offsets import EARLIEST, LATEST

from ..cluster.grants import advising_grants, to_consume
from ..cluster.metadata import Cluster
from ..cluster.origins import fetch_ancestry
from ..consume.fetcher import Fetcher
from ..consume.offsets import look_up, offsets_for_time
from ..consume.options import ConsumerOptions, FetchedBatch, PartitionState
from ..consume.reader import Decoding, RecordReader
from ..consume.starts import START_HINT, Time, parse_start
from ..errors import ConfigError, OttlaError, TopicNotFound, no_partition
from ..records import RecordColumns, filter_records
from ..runtime.cleanup import despite_cancellation

CHUNK_RECORDS = 8192
CHUNK_BYTES = 4 << 20
"""A chunk ends when it has CHUNK_RECORDS records, or when their values have CHUNK_BYTES bytes."""
WINDOW_MIN, WINDOW_PER_OFFSET = 64 << 10, 256
"""The bytes of the first fetch of a short range. A broker does not know its end, and fills the response."""
TIME_MAX = 1 << 63
_OPTIONS = ConsumerOptions(partition_bytes=2 << 20)

TableBound = str | datetime | timedelta | Mapping[int, int] | None
"""The beginning or end of a table: a time, a duration before now, or the offset for each partition."""


class TableEnds(dict[int, int]):
    """The end offset of each partition of a table. It knows its topic's id, so that a recreated topic is noticed."""

    topic_id: TopicId | None = None


class TopicRanges(NamedTuple):
    """The range of offsets that a table reads in each partition of its topic.

    A time stands for the offset of the first record at or after it. Timestamps may be out of order, so only the records
    in ``times`` belong to the table, and ``with_late_records`` finds those after the offset of ``until``.
    """

    topic: str
    topic_id: TopicId
    ranges: dict[int, range]
    times: range | None = None
    has_late_records: bool = False

    @property
    def size(self) -> int:
        """The number of offsets. Compaction and transactions leave fewer records than that."""
        return sum(map(len, self.ranges.values()))

    def ends(self) -> TableEnds:
        if self.has_late_records:
            raise ConfigError(
                f"the timestamps of {self.topic} are out of order, so no offsets divide its records at `until`.",
                hint="Give that time as `since` of the next table.",
            )
        ends = TableEnds({number: each.stop for number, each in self.ranges.items()})
        ends.topic_id = self.topic_id
        return ends


def parse_bound(name: str, given: Any, now_ms: int) -> int | str | Mapping[int, int] | None:
    """Parse ``since`` or ``until`` as a time in ms, "earliest", "latest" or offsets. Raises ConfigError."""
    if given is None:
        return None
    bound = parse_start(given, name)
    if isinstance(bound, Time):
        return bound.timestamp_ms(now_ms)
    if isinstance(bound, str):
        return bound
    # One number could be meant as an offset or as a timestamp.
    if isinstance(bound, int) or not all(isinstance(key, int) for key in bound):
        raise ConfigError(f"{name} is {given!r:.100}.", hint=START_HINT)
    return given if isinstance(given, TableEnds) else cast("dict[int, int]", bound)


async def _check_topic(cluster: Cluster, topic: str, topic_id: TopicId, ends: TableEnds) -> None:
    """Raise TopicNotFound unless ``ends``, the end offsets of an earlier read, still refer to the same records.

    In a restored or promoted topic, offsets up to the point where it forks from the original remain valid.
    """
    if ends.topic_id in (None, topic_id):
        return
    ancestry = await fetch_ancestry(cluster, topic_id)
    path = [(ancestry.last_of(ends.topic_id or ""), 0)]
    valid = {number: min(end, ancestry.valid_until(path, number) or 0) for number, end in ends.items()}
    if ends.topic_id not in ancestry.topic_ids:
        message = f"the offsets belong to another topic than {topic}, or it was deleted and created again."
        hint = "Read it from its beginning."
    elif beyond := [number for number, end in ends.items() if valid[number] < end]:
        ranges = ", ".join(f"{valid[number]} to {ends[number] - 1} of {topic}-{number}" for number in beyond)
        message = f"{topic} was restored or promoted, and no longer has the same records at the offsets {ranges}."
        hint = f"Discard those rows, and give the offsets {valid}."
    else:
        return
    raise TopicNotFound(message, code=ErrorCode.UNKNOWN_TOPIC_ID.stable_code, hint=hint)


async def find_ranges(
    cluster: Cluster,
    topic: str,
    partitions: Sequence[int] | None,
    since: int | str | Mapping[int, int] | None,
    until: int | str | Mapping[int, int] | None,
) -> TopicRanges:
    """Resolve ``since`` and ``until`` to a range of committed offsets in each partition. Raises OttlaError."""
    timeout_s = _OPTIONS.request_timeout_s
    with advising_grants(to_consume([topic])):
        metadata = await cluster.current_topic(topic, timeout_s=timeout_s)
    topic_id, count = metadata.topic_id, len(metadata.partitions)
    assert topic_id is not None
    numbers = sorted(range(count) if partitions is None else set(partitions))
    for bound in (since, until):
        if isinstance(bound, TableEnds):
            await _check_topic(cluster, topic, topic_id, bound)
    for number in (*numbers, *(each for bound in (since, until) if isinstance(bound, Mapping) for each in bound)):
        if not 0 <= number < count:
            raise no_partition(topic, count, number)
    states = [PartitionState(topic, topic_id, number, EARLIEST) for number in numbers]
    limits: dict[str, dict[int, int]] = {}
    for position in (EARLIEST, LATEST):
        found = await look_up(cluster, states, position, timeout_s=timeout_s, committed=True)
        limits[position] = {key.partition: offset or 0 for key, offset in found.items()}

    async def offsets(bound: int | str | Mapping[int, int]) -> dict[int, int]:
        if isinstance(bound, str):
            return limits[bound]
        if isinstance(bound, int):
            at = await offsets_for_time(cluster, topic_id, numbers, bound, timeout_s=timeout_s, committed=True)
            return {number: min(offset, limits[LATEST][number]) for number, offset in at.items()}
        return {number: bound.get(number, limits[EARLIEST][number]) for number in numbers}

    starts = await offsets(EARLIEST if since is None else since)
    ends = await offsets(LATEST if until is None else until)
    for number in numbers:
        first, last = limits[EARLIEST][number], limits[LATEST][number]
        for offset in (starts[number], ends[number]):
            if not first <= offset <= last:
                raise OttlaError(
                    f"{topic}-{number} has the committed offsets {first} to {last}, and not {offset}.",
                    code=ErrorCode.OFFSET_OUT_OF_RANGE.stable_code,
                    hint="Records may have been deleted. Give other offsets, or a time.",
                    info=ErrorInfo(Reason.RECORDS_DELETED),
                )
    ranges = {number: range(starts[number], max(starts[number], ends[number])) for number in numbers}
    return TopicRanges(topic, topic_id, ranges, _times(since, until))


def _times(since: object, until: object) -> range | None:
    times = range(since if isinstance(since, int) else -TIME_MAX, until if isinstance(until, int) else TIME_MAX)
    return None if times == range(-TIME_MAX, TIME_MAX) else times


async def with_late_records(cluster: Cluster, ranges: TopicRanges) -> TopicRanges:
    """Extend the ranges to the last record from before ``until``. The time index has only maxima, so this is a scan."""
    if ranges.times is None or ranges.times.stop == TIME_MAX:
        return ranges
    later = await find_ranges(cluster, ranges.topic, list(ranges.ranges), ranges.ends(), None)
    later, extended = later._replace(times=ranges.times), dict(ranges.ranges)
    for number, offsets in later.ranges.items():
        async with aclosing(read_range(cluster, later, number, offsets)) as chunks:
            async for chunk in chunks:
                extended[number] = range(extended[number].start, chunk.offsets[-1] + 1)
    return ranges._replace(ranges=extended, has_late_records=extended != ranges.ranges)


async def read_range(
    cluster: Cluster,
    ranges: TopicRanges,
    partition: int,
    offsets: range,
    chunk_records: int = CHUNK_RECORDS,
    *,
    is_sample: bool = False,
) -> AsyncGenerator[RecordColumns[bytes, bytes]]:
    """Iterate over the committed records of a partition at these offsets, and in ``ranges.times``. Raises OttlaError.

    A sample has only the first ``chunk_records`` records, and those of as many last offsets.
    """
    if not offsets:
        return
    state, end = PartitionState(ranges.topic, ranges.topic_id, partition, offsets.start), Offset(offsets.stop)
    fetcher = Fetcher(cluster, _OPTIONS)
    reader = RecordReader(fetcher, cluster.clock, Decoding())
    chunk, size, count = _empty(state), 0, 0
    if (window := max(WINDOW_MIN, len(offsets) * WINDOW_PER_OFFSET)) < _OPTIONS.partition_bytes:
        state.window = window
    try:
        state.fetch_until = end
        fetcher.add([state])
        while state.position is None or state.position < end:
            opened = reader.opened
            if opened is None or opened.peek() is None:
                reader.open(await _next_batch(fetcher))
                if reader.opened is not None:
                    reader.opened.end_at(end)
                continue
            found = opened.take(chunk_records - len(chunk.offsets))
            chunk.extend(
                RecordColumns(*chunk[:2], found.offsets, found.timestamps, found.keys, found.values, found.headers)
            )
            size += sum(map(len, filter(None, found.values)))
            if len(chunk.offsets) >= chunk_records or size >= CHUNK_BYTES:
                count += len(chunk.offsets)
                if is_sample and count >= chunk_records and chunk.offsets[-1] + 1 < end - chunk_records:
                    fetcher.go_to({state: Offset(end - chunk_records)})
                if (chunk := _within(chunk, ranges.times)).offsets:
                    yield chunk
                chunk, size = _empty(state), 0
        if (chunk := _within(chunk, ranges.times)).offsets:
            yield chunk
    finally:
        reader.close()
        await despite_cancellation(fetcher.close())


def _within(chunk: RecordColumns[bytes, bytes], times: range | None) -> RecordColumns[bytes, bytes]:
    stamps = chunk.timestamps_ms
    if times is None or not stamps or (min(stamps) in times and max(stamps) in times):
        return chunk
    return filter_records(chunk, [times.start <= each < times.stop for each in stamps])


def _empty(state: PartitionState) -> RecordColumns[bytes, bytes]:
    return RecordColumns(state.topic, state.number, [], [], [], [], [])


async def _next_batch(fetcher: Fetcher) -> FetchedBatch:
    try:
        return await fetcher.next_expected()
    except OttlaError as error:
        if error.code == ErrorCode.OFFSET_OUT_OF_RANGE.stable_code:
            error.hint = "Records were deleted after the table was made. Make a new one, perhaps with a later `since`."
            error.info = ErrorInfo(Reason.RECORDS_DELETED)
        raise
