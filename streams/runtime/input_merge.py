"""Merges the inputs of a task in event-time order, so that historical data is processed as it would have been live.

The counterpart is Kafka Streams' PartitionGroup, which chooses the partition with the smallest timestamp. Here a
repartition topic is also split into channels, one for each upstream task, like the input channels of a Flink operator.

An input is a partition of one of the task's topics, or such a channel. A fetched record waits in the ``Inbox``. If it
is from a repartition topic, it then moves to its ``Channel``. ``InputMerger`` feeds the task the earliest of the first
records of all inputs; in a tie, tables come first, and then the names of topics and channels decide. A task with a
single topic whose order does not matter skips the merge. An input without a buffered record may still deliver an
earlier one, so the records of the other inputs wait:

* for a partition, until it is read to its end;
* for a channel, until its watermark has passed the waiting records, or a watermark record reports that the upstream
  task has sent the results of all input that was written before them, by the wall clock. If the task reads only the
  channels of one subtopology, the records still wait for earlier results of that subtopology's open windows and timers.

The last records of a partition also wait if one of them is a jump that lacks its followers: see ``watermarks``. They
wait until the partition is read to its end, and on a cluster until it has had no record for FOLLOWERS_MS.

If the task allows it, the records of all inputs are taken together, as a run: see ``interleaving``.

Nothing waits for a channel that depends on the task's own results, which would be a deadlock.

The records of a table have no event times, only timestamps that say when they were written. So these are compared with
the time at which a stream's record was written, and not with that record's event time. A backfill of historical data
thus finds the rows of a table that was loaded before the backfill.

Invariants:

* The order within an input is preserved: the merge key is a running maximum of the times in a batch or chunk.
* The merged order depends only on the records, unless one is written after later ones of other inputs were processed.
* At a commit, every fetched record is processed, or saved in the store of its channel, or still in the inbox. The
  committed offsets cover only the first two kinds.
"""

import logging
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import Enum, auto
from heapq import heappush, heapreplace
from itertools import accumulate, chain, compress, islice, repeat
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import astuple

from ottla.client.spi.records import TopicPartitionKey

from ..rows import Headers, InputBatch, MergedRun, TimedBatch, concatenated
from ..state.store import Store
from ..steps.topic_limits import with_event_times
from .repartition import (
    GAP,
    MARK,
    NONE_PENDING,
    ORDER,
    ORDER_TIMES,
    WatermarkRecord,
    channel_of,
    read_mark,
)
from .task import Task
from .watermarks import AHEAD_MS, FOLLOWERS, FOLLOWERS_MS, NEVER, InputProgress, not_ahead

log = logging.getLogger("ottla.streams")

# --- channels ---------------------------------------------------------------------------------------------------------
# One partition of a repartition topic, divided into its channels: the records and watermark records of each upstream
# task.
#
# The tasks write at their own pace, so the order of the partition has no meaning. Records wait here, by channel, until
# ``InputMerger`` knows that no earlier one can come. Those that still wait at a commit go into a store, and their
# offsets count as consumed. So a channel may be any distance ahead of another one, and only its first chunk needs to be
# in memory.
#
# The store has chunks of consecutive records of a channel, each in parts that fit into a record of the changelog:
#
#     [channel, first offset, part]   a part of the chunk's rows, as MessagePack
#     [channel, -1, 0]                the offset of the channel's next record, if its first chunk is partly handled

PART_BYTES = 256 * 1024


class ChannelRow(msgspec.Struct, gc=False):
    """A record that waits in a channel. The store has its fields in this order, without ``rank``."""

    merge_key: int  # the largest event time in its chunk so far. It never decreases there, so chunks can be bisected
    rank: int  # of its channel; it breaks ties
    # The columns of an InputBatch:
    offset: int
    time_ms: int
    key: Any
    value: Any
    headers: Headers
    # The columns of a TimedBatch. Invariant: watermark_ms <= origin_watermark_ms
    watermark_ms: int
    origin_watermark_ms: int
    written_ms: int


by_key, by_offset = attrgetter("merge_key"), attrgetter("offset")


class Chunk:
    """Consecutive records of a channel. Those from index ``at`` on are not handled yet.

    ``rows`` is empty while the chunk is only in the store, where it occupies ``parts`` entries. ``sent_ms`` is a
    wall-clock time by which all its records were sent.
    """

    __slots__ = ("at", "first_offset", "parts", "rows", "sent_ms")

    def __init__(self, rows: list[ChannelRow], first_offset: int, sent_ms: int) -> None:
        self.rows = rows
        self.first_offset = first_offset
        self.sent_ms = sent_ms
        self.parts = 0
        self.at = 0


class Channel:
    """The buffered records of one upstream task, and the progress that it last reported. See ``WatermarkRecord``."""

    __slots__ = ("chunks", "complete_ms", "name", "pending_ms", "rank", "time_ms")

    def __init__(self, name: str, rank: int, time_ms: int) -> None:
        self.name = name
        # Negative for a channel of no current subtopology. Nothing waits for it once it is empty.
        self.rank = rank
        self.time_ms = time_ms
        self.complete_ms, self.pending_ms = NEVER, NONE_PENDING
        self.chunks: deque[Chunk] = deque()

    @property
    def head(self) -> ChannelRow:
        chunk = self.chunks[0]
        return chunk.rows[chunk.at]

    @property
    def watermark_ms(self) -> int:
        """The watermark at the first buffered record, or the upstream task's latest one if nothing is buffered."""
        return self.head.watermark_ms if self.chunks else self.time_ms


class Channels:
    """The channels of one partition of a repartition topic. ``saved`` keeps their watermarks, ``store`` their records.

    ``senders`` has the number of tasks of each subtopology that writes to the topic. ``store`` is None if the order of
    the records does not matter.
    """

    def __init__(
        self,
        topic: str,
        senders: Mapping[str, int],
        saved: dict[str, int],
        store: Store[bytes, bytes] | None,
        now_ms: int,
    ) -> None:
        self.topic = topic
        self.on_gap: Callable[[int, list[str] | None], None] = lambda *_: None  # see ``Step.miss``
        self._counts = senders
        self.has_one_subtopology = len(senders) == 1
        self._saved = saved
        self._store = store
        self._opened_ms = now_ms
        self._has_warned = False
        self._by_name: dict[str, Channel] = {}
        self.all: list[Channel] = []  # by rank
        for subtopology, count in senders.items():
            for number in range(count):
                self._new_channel(channel_of(subtopology, number))
        self._sort()
        for key in list(saved):
            if key.startswith(f"{topic} ") and key.split()[1] in self._counts:
                self._channel(key.removeprefix(f"{topic} "))
        if store is not None:
            self._load(store, now_ms)

    def _channel(self, name: str) -> Channel:
        if name not in self._by_name:
            self._new_channel(name)
            self._sort()
        return self._by_name[name]

    def _new_channel(self, name: str) -> None:
        subtopology, _, number = name.rpartition(" ")
        # Ranks must not depend on the order in which channels become known.
        rank = (
            sorted(self._counts).index(subtopology) << 32 | int(number)
            if subtopology in self._counts
            else -len(self._by_name) - 1
        )
        self._by_name[name] = Channel(name, rank, self._saved.get(f"{self.topic} {name}", NEVER))

    def _sort(self) -> None:
        self.all = sorted(self._by_name.values(), key=attrgetter("rank"))

    @property
    def active(self) -> list[Channel]:
        """The channels that have buffered records or may get more. A channel of a removed subtopology gets no more."""
        return (
            self.all
            if self.all[0].rank >= 0
            else [channel for channel in self.all if channel.rank >= 0 or channel.chunks]
        )

    @property
    def watermark_ms(self) -> int:
        """The watermark of the slowest channel."""
        return min([channel.watermark_ms for channel in self.active])

    # --- reading -----------------------------------------------------------------------------------------------------

    def without_marks(self, batch: InputBatch) -> InputBatch:
        """Apply the watermark records in a batch, and return its other records without their order headers.

        This is for topics whose order does not matter.
        """
        batch = with_event_times(batch)
        if not any(batch.headers):
            return batch
        kept, headers = [], []
        for index, record_headers in enumerate(batch.headers):
            if record_headers and record_headers[0][0] == MARK:
                self._note_mark(record_headers)
            else:
                kept.append(index)
                headers.append(
                    record_headers[1:] if record_headers and record_headers[0][0] == ORDER else record_headers
                )
        return InputBatch._make((*batch[:2], *([column[index] for index in kept] for column in batch[2:6]), headers))

    def add(self, batch: InputBatch, read_ms: int) -> bool:
        """Buffer a batch's records in their channels, and apply its watermark records.

        Returns whether one of the watermark records reports that its upstream task has sent new records.
        """
        # The chunk that each channel is filling. A watermark record ends it, and says by when it was sent.
        open_chunks: dict[bytes, tuple[Channel, list[ChannelRow]]] = {}
        has_sent = False
        size, unpack = ORDER_TIMES.size, ORDER_TIMES.unpack_from
        before_ms = self.watermark_ms
        limit_ms = read_ms + AHEAD_MS
        for offset, time, key, value, headers in zip(*with_event_times(batch)[2:], strict=True):
            kind, data = headers[0] if headers else ("", b"")
            if kind == MARK:
                mark = self._note_mark(headers)
                has_sent |= mark.has_sent
                if open_chunks.pop(mark.channel.encode(), None) is not None and mark.now_ms:
                    self._by_name[mark.channel].chunks[-1].sent_ms = min(read_ms, mark.now_ms)
                continue
            if kind == ORDER and data is not None:
                name, (watermark, origin_ms, written_ms), headers = data[size:], unpack(data), headers[1:]
            else:  # an older version of the program, or an older release, has written it
                name, watermark, origin_ms, written_ms = b"", before_ms, before_ms, time
            if (open_chunk := open_chunks.get(name)) is None:
                open_chunk = open_chunks[name] = self._channel(name.decode()), []
                open_chunk[0].chunks.append(Chunk(open_chunk[1], offset, read_ms))
            channel, rows = open_chunk
            # A sender without stores forgets its watermark at a restart, so that of the channel counts, too.
            watermark = channel.time_ms = watermark if watermark > channel.time_ms else channel.time_ms
            # A time far in the future would make all records behind it wait.
            plausible_ms = time if time <= limit_ms else NEVER
            merge_key = plausible_ms if not rows or plausible_ms > rows[-1].merge_key else rows[-1].merge_key
            origin_ms = origin_ms if origin_ms > watermark else watermark
            written_ms = written_ms if plausible_ms < written_ms <= limit_ms else plausible_ms
            rows.append(
                ChannelRow(merge_key, channel.rank, offset, time, key, value, headers, watermark, origin_ms, written_ms)
            )
        for channel, _ in open_chunks.values():
            self._save_time(channel)
        return has_sent

    def _note_mark(self, headers: Headers) -> WatermarkRecord:
        mark = read_mark(headers)
        if headers[-1][0] == GAP:
            self.on_gap(*msgspec.json.decode(headers[-1][1] or b""))
        channel = self._channel(mark.channel)
        if channel.rank < 0 and mark.now_ms > self._opened_ms and not self._has_warned:
            self._has_warned = True
            log.warning(
                "%s gets records from the task %s of another version, which reads or joins other inputs. The windows "
                "after it may wait until all workers run the same version: finish the restart.",
                *(self.topic, mark.channel),
            )
        channel.time_ms = max(channel.time_ms, mark.time_ms)
        channel.complete_ms, channel.pending_ms = mark.complete_ms, mark.pending_ms
        self._save_time(channel)
        return mark

    def _save_time(self, channel: Channel) -> None:
        if channel.rank >= 0:
            self._saved[f"{self.topic} {channel.name}"] = channel.time_ms

    def remove_rows(self, rows: Iterable[ChannelRow]) -> None:
        """Remove rows from the beginnings of their channels' first chunks."""
        counts = Counter(map(attrgetter("rank"), rows))
        for channel in self.all:
            if channel.rank in counts:
                self.remove(channel, counts[channel.rank])

    def remove(self, channel: Channel, count: int) -> None:
        """Remove the first ``count`` records of a channel. They must all be in its first chunk."""
        chunk = channel.chunks[0]
        chunk.at += count
        if chunk.at < len(chunk.rows):
            return
        channel.chunks.popleft()
        if chunk.parts:
            assert self._store is not None
            for part in range(chunk.parts):
                del self._store[_key(channel, chunk.first_offset, part)]
            if _key(channel, -1) in self._store:
                del self._store[_key(channel, -1)]
        if channel.chunks:
            self._load_rows(channel, channel.chunks[0])

    # --- the store ---------------------------------------------------------------------------------------------------

    def save(self) -> None:
        """Write the buffered records to the store. Called before a commit."""
        store = self._store
        if store is None:
            return
        for channel in self.all:
            # Stored chunks are a prefix of the queue, so the search for new ones ends at the first stored one.
            for chunk in reversed(channel.chunks):
                if chunk.parts:
                    break
                chunk.rows, chunk.at = chunk.rows[chunk.at :], 0
                chunk.first_offset = chunk.rows[0].offset
                data = msgspec.msgpack.encode([(row.merge_key, *astuple(row)[2:]) for row in chunk.rows])
                for begin in range(0, len(data), PART_BYTES):
                    store[_key(channel, chunk.first_offset, chunk.parts)] = data[begin : begin + PART_BYTES]
                    chunk.parts += 1
                if chunk is not channel.chunks[0]:
                    chunk.rows = []
            if channel.chunks and channel.chunks[0].at:
                # Only the position is stored, so that a partly handled chunk is not written to the changelog again.
                position = b"%d" % channel.head.offset
                if store.get(_key(channel, -1)) != position:
                    store[_key(channel, -1)] = position

    def _load(self, store: Store[bytes, bytes], now_ms: int) -> None:
        for name, first_offset, part in sorted(tuple(msgspec.msgpack.decode(key)) for key in store):
            chunks = self._channel(name).chunks
            if first_offset >= 0 and part == 0:
                chunks.append(Chunk([], first_offset, now_ms + 1))
            if first_offset >= 0:
                chunks[-1].parts += 1
        for channel in self.all:
            if channel.chunks:
                first = channel.chunks[0]
                self._load_rows(channel, first)
                first.at = bisect_left(first.rows, int(store.get(_key(channel, -1), b"0")), key=by_offset)

    def _load_rows(self, channel: Channel, chunk: Chunk) -> None:
        if not chunk.rows:
            assert self._store is not None
            data = b"".join([self._store[_key(channel, chunk.first_offset, part)] for part in range(chunk.parts)])
            chunk.rows = [_row(channel.rank, fields) for fields in msgspec.msgpack.decode(data)]


def _key(channel: Channel, first_offset: int, part: int = 0) -> bytes:
    return msgspec.msgpack.encode((channel.name, first_offset, part))


def _row(rank: int, fields: Sequence[Any]) -> ChannelRow:
    merge_key, offset, time_ms, key, value, headers, *progress = fields
    return ChannelRow(merge_key, rank, offset, time_ms, key, value, tuple(map(tuple, headers)), *progress)


# --- inbox ------------------------------------------------------------------------------------------------------------
# The records that a worker has fetched for a task but not processed. A commit does not cover their offsets.


class Unread:
    """A fetched batch whose records from index ``at`` on are unprocessed. It was fetched before the time ``read_ms``.

    ``InputMerger`` fills ``keys`` and ``written`` on demand, with the records' merge keys and their write times.
    """

    __slots__ = ("at", "batch", "keys", "read_ms", "written")

    def __init__(self, batch: InputBatch, read_ms: int) -> None:
        self.batch = batch
        self.read_ms = read_ms
        self.at = 0
        self.keys: Sequence[int] = ()
        self.written: Sequence[int] = ()


class Inbox:
    """A queue of batches for each topic of a task."""

    def __init__(self, topics: Sequence[str]) -> None:
        self.queues: dict[str, deque[Unread]] = {topic: deque() for topic in topics}
        self.counts = dict.fromkeys(topics, 0)
        self._taken: list[InputBatch] = []  # the last batch, which a task may still be processing record by record

    def add(self, batch: InputBatch, now_ms: int) -> None:
        self.queues[batch.topic].append(Unread(batch, now_ms + 1))
        self.counts[batch.topic] += len(batch.offsets)

    def take(self, topic: str, records_max: int) -> InputBatch:
        """Remove up to ``records_max`` records of a topic, and at least one."""
        parts = []
        while records_max and self.queues[topic]:
            parts.append(self._take_first(topic, records_max))
            records_max -= len(parts[-1].offsets)
        self._taken = [concatenated(parts)]
        return self._taken[0]

    def following(self, topic: str, offset: int) -> InputBatch | None:
        """Return up to FOLLOWERS records after an offset, which is at least that of the last processed record."""
        parts, missing = [], FOLLOWERS
        for batch in chain(self._taken, (unread.batch for unread in self.queues[topic])):
            if batch.topic == topic and batch.offsets[-1] > offset:
                begin = bisect_right(batch.offsets, offset)
                parts.append(batch.part(begin, begin + missing))
                missing, offset = missing - len(parts[-1].offsets), parts[-1].offsets[-1]
                if not missing:
                    break
        return concatenated(parts) if parts else None

    def split_first(self, topic: str, count: int) -> None:
        """Let the first batch of a topic end after at most ``count`` more records, unless it has its merge keys."""
        queue = self.queues[topic]
        if not queue[0].keys and queue[0].at + count < len(queue[0].batch.offsets):
            first = queue[0]
            first.batch, rest = first.batch.split(first.at + count)
            queue.insert(1, Unread(rest, first.read_ms))

    def _take_first(self, topic: str, records_max: int) -> InputBatch:
        first = self.queues[topic][0]
        size = len(first.batch.offsets)
        begin, first.at = first.at, min(size, first.at + records_max)
        if first.at == size:
            self.queues[topic].popleft()
        self.counts[topic] -= first.at - begin
        return first.batch if first.at - begin == size else first.batch.part(begin, first.at)

    def unhandled(self, number: int) -> dict[TopicPartitionKey, int]:
        """Return the offset of the first queued record by partition. ``number`` is the task's partition number."""
        return {(topic, number): queue[0].batch.offsets[queue[0].at] for topic, queue in self.queues.items() if queue}

    def clear(self, topic: str | None = None) -> None:
        self._taken = []
        for name, queue in self.queues.items():
            if topic in (None, name):
                queue.clear()
                self.counts[name] = 0


# --- merge ------------------------------------------------------------------------------------------------------------

MergePosition = tuple[int, int, int]
"""A position in the merge order: a time, the rank of a topic, and that of a channel."""
LAST: MergePosition = 1 << 63, 0, 0
READ_RECORDS = 2_000
"""Small batches of a repartition topic are divided into channels together, up to about this many records."""


class MergeState(Enum):
    """Whether a merge can continue, or what it waits for."""

    READY = auto()  # it can feed a record to the task, or move one into a channel
    AWAITS_RECORDS = auto()
    AWAITS_MARKS = auto()  # records wait for an upstream task to report its progress
    AWAITS_END = auto()  # records wait until a partition is read to its end, which needs no new record


class _Head(NamedTuple):
    """The first waiting record of one input. It had reached the task's topic by ``arrived_ms``, in wall-clock time."""

    position: MergePosition
    written_ms: int
    topic: str
    arrived_ms: int


class _Turn(NamedTuple):
    """The next step of the merge: process a run of records of ``topic``.

    The run ends at the merge position ``bound``, or at the first record that was written at ``written_ms`` or later.
    """

    topic: str
    bound: MergePosition = LAST
    written_ms: int = LAST[0]
    reads: bool = False  # the repartition topic is only divided into its channels


_Waiting = tuple[int, int, int, int, str, ChannelRow | None]
"""A record's merge position, when it was written, its topic, and its row if it is in a channel."""


class InputMerger:
    """Feeds a task the records of its inputs, merged in event-time order.

    ``channels`` has the channels of each repartition topic that the task reads. ``may_have_more`` returns whether a
    topic has records that are not in the inbox yet. If ``clock`` is set, jumps also wait for records that are not
    written yet.
    """

    def __init__(
        self,
        task: Task,
        number: int,
        inbox: Inbox,
        channels: Mapping[str, Channels],
        may_have_more: Callable[[str], bool],
        progress: InputProgress,
    ) -> None:
        self._task = task
        self._number = number
        self._inbox = inbox
        self._channels = channels
        self._may_have_more = may_have_more
        self._progress = progress
        self._ranks = {topic: rank for rank, topic in enumerate(inbox.queues)}
        self._plain = [topic for topic in inbox.queues if topic not in channels]
        self._is_single = len(self._ranks) == 1 and not self._ranks.keys() & task.graph.ordered
        self._cyclic = task.graph.cyclic.intersection(channels)
        self._tables = {topic for topic in self._plain if topic in task.graph.tables and not task.has_own_times(topic)}
        # Records wait for the open windows of upstream tasks only if all input comes from one subtopology. Otherwise
        # the records of another stream would be delayed by the windows' grace period.
        only = next(iter(channels.values())) if channels and len(self._ranks) == 1 and not self._is_single else None
        self._sorted = only if only is not None and only.has_one_subtopology else None
        self.clock: Callable[[], int] | None = None
        self._last_topic = ""
        self._complete_ms = NEVER

    # --- for the engine ----------------------------------------------------------------------------------------------

    @property
    def state(self) -> MergeState:
        turn = self._next()
        if isinstance(turn, _Turn):
            return MergeState.READY
        if isinstance(turn, str):
            return MergeState.AWAITS_RECORDS if self._waits_for_results() else MergeState.AWAITS_MARKS
        return MergeState.AWAITS_END if any(self._inbox.counts.values()) or self._heads() else MergeState.AWAITS_RECORDS

    def _waits_for_results(self) -> bool:
        """Whether the upstream tasks have caught up, so that records wait only for their open windows and timers."""
        if self._sorted is None or not (heads := self._heads()):
            return False
        arrived_ms = max(head.arrived_ms for head in heads)
        return all(channel.chunks or channel.complete_ms >= arrived_ms for channel in self._sorted.active)

    def progress(self, now_ms: int) -> tuple[int, int]:
        """Return how far the task's inputs are processed, as ``(complete_ms, pending_ms)`` of a WatermarkRecord."""
        is_held = isinstance(self._next(), str) and self._waits_for_results()
        times, pending = [now_ms], [NONE_PENDING]
        for topic in self._plain:
            times.append(NEVER if self._inbox.queues[topic] or self._may_have_more(topic) else now_ms)
        for topic in self._channels.keys() - self._cyclic:
            for channel in self._channels[topic].active:
                times.append((now_ms if is_held else NEVER) if channel.chunks else channel.complete_ms)
                if self._sorted is not None:
                    pending.append(
                        min(channel.head.merge_key, channel.pending_ms) if channel.chunks else channel.pending_ms
                    )
        if min(times) != NEVER:
            self._complete_ms = min(times)
        return self._complete_ms, min(pending)

    def handle(self, records_max: int) -> int:
        """Feed the task about ``records_max`` records. Returns how many were fed, or moved into channels."""
        task, count = self._task, 0
        while count < records_max and task.failures.stopped is None and isinstance(turn := self._next(), _Turn):
            if turn.reads:
                count += self._take_turn(turn, READ_RECORDS)
            elif task.takes_runs and not self._is_single:
                count += self._take_run(records_max - count)
            elif turn.topic != self._last_topic and task.is_busy:
                break  # the records would overtake those that are in an asynchronous step
            else:
                self._last_topic = turn.topic
                count += self._take_turn(self._before_due(turn) if len(self._ranks) > 1 else turn, records_max - count)
            if task.is_full:
                break
        if count:
            self._advance_all()
        return count

    def save(self) -> None:
        for channels in self._channels.values():
            channels.save()

    # --- choosing the next input --------------------------------------------------------------------------------------

    def _next(self) -> _Turn | str | None:
        """Return which input to process next, or the name of the repartition topic whose watermarks are awaited.

        Returns None if no record is buffered, or a partition must first be read to its end.
        """
        queues = self._inbox.queues
        if self._is_single:
            return next((_Turn(topic) for topic in queues if self._ready(topic)), None)
        if self._awaits_end():
            return None
        heads = self._heads()
        limit, awaited = self._limit(heads)
        turn = self._turn_among(heads, limit)
        if turn is not None:
            return turn
        wanted = [awaited] if heads else self._channels
        return next((_Turn(topic, reads=True) for topic in wanted if queues[topic]), awaited if heads else None)

    def _awaits_end(self) -> bool:
        """Whether a partition without a ready record may still deliver an earlier one than the other inputs."""
        counts = self._inbox.counts
        return any(not self._ready(topic) if counts[topic] else self._may_have_more(topic) for topic in self._plain)

    def _ready(self, topic: str) -> int:
        """Return how many records of a topic's inbox need not wait for followers."""
        count, queue = self._inbox.counts[topic], self._inbox.queues[topic]
        if not count or topic in self._channels:
            return count
        read_ms = queue[-1].read_ms
        sources = [source for source in self._task.sources_of(topic) if source.may_jump(read_ms)]
        is_recent = self.clock is not None and abs(self.clock() - read_ms) < FOLLOWERS_MS
        if not sources or not (is_recent or self._may_have_more(topic)):
            return count
        if count > FOLLOWERS:  # whether the last ones have a jump is known once the others are processed
            return count - FOLLOWERS
        last = concatenated([unread.batch.part(unread.at) for unread in queue])
        return 0 if any(source.needs_followers(last, read_ms) for source in sources) else count

    def _first(self, topic: str) -> Unread | None:
        """Return the first batch of a partition with its merge keys, or None if no record is ready."""
        if not (count := self._ready(topic)):
            return None
        self._inbox.split_first(topic, count)
        first = self._inbox.queues[topic][0]
        if not first.keys:
            first.keys = list(accumulate(self._task.trusted_times(first.batch, first.read_ms), max))
            first.written = first.keys
            if self._task.has_own_times(topic):
                stamps = accumulate(not_ahead(first.batch.times, first.read_ms), max)
                first.written = list(map(max, first.keys, stamps))
        return first

    def _heads(self) -> list[_Head]:
        """Return the first waiting record of each input, in merge order."""
        heads = []
        for topic in self._plain:
            if (first := self._first(topic)) is not None:
                position = first.keys[first.at], self._ranks[topic], 0
                heads.append(_Head(position, first.written[first.at], topic, first.read_ms))
        for topic, channels in self._channels.items():
            for channel in channels.all:
                if channel.chunks:
                    row, chunk = channel.head, channel.chunks[0]
                    position = row.merge_key, self._ranks[topic], channel.rank
                    heads.append(_Head(position, row.written_ms, topic, chunk.sent_ms))
        return sorted(heads)

    def _limit(self, heads: Sequence[_Head]) -> tuple[MergePosition, str]:
        """Return the earliest merge position at which an empty channel may still deliver a record, and its topic."""
        limit, arrived_ms = (LAST, ""), max([head.arrived_ms for head in heads], default=NEVER)
        for topic, channels in self._channels.items():
            if topic in self._cyclic:
                if self._inbox.queues[topic] and not any(head.topic == topic for head in heads):
                    return (-LAST[0], 0, 0), topic  # what it has is read first
                continue
            for channel in channels.active:
                if channel.chunks:
                    continue
                if channel.complete_ms < arrived_ms:
                    limit = min(limit, ((channel.time_ms, self._ranks[topic], channel.rank), topic))
                elif channels is self._sorted:
                    limit = min(limit, ((max(channel.time_ms, channel.pending_ms), 0, channel.rank), topic))
        return limit

    def _turn_among(self, heads: Sequence[_Head], limit: MergePosition) -> _Turn | None:
        tables = [head for head in heads if head.topic in self._tables]
        streams = [head for head in heads if head.topic not in self._tables]
        first = streams[0] if streams and streams[0].position < limit else None
        if tables:
            until_ms = limit[0] if first is None else first.written_ms
            if tables[0].position[0] <= until_ms:
                return _Turn(tables[0].topic, min([(until_ms + 1, -1, 0), *(head.position for head in tables[1:])]))
        if first is None:
            return None
        bound = min([limit, *(head.position for head in streams if head.topic != first.topic)])
        return _Turn(first.topic, bound, tables[0].position[0] if tables else LAST[0])

    # --- feeding one input --------------------------------------------------------------------------------------------

    def _take_turn(self, turn: _Turn, records_max: int) -> int:
        topic, inbox, channels = turn.topic, self._inbox, self._channels.get(turn.topic)
        if channels is None:
            count = max(1, self._ready(topic)) if self._is_single else self._plain_count(turn)
            batch = inbox.take(topic, min(records_max, count))
            self._task.feed(batch)
            return len(batch.offsets)
        if turn.reads:
            count = 0
            for unread in inbox.queues[topic]:
                count, read_ms = count + len(unread.batch.offsets), unread.read_ms
                if count >= records_max:
                    break
            batch = inbox.take(topic, count)
            if channels.add(batch, read_ms):
                self._progress.request_marks()  # tasks of other workers may wait for ours
        elif self._is_single:
            batch = inbox.take(topic, records_max)
            self._task.feed(channels.without_marks(batch))
        else:
            batch = self._merged(channels, turn, records_max)
            self._task.feed(batch)
        self._advance(topic)
        return len(batch.offsets)

    def _advance(self, topic: str) -> None:
        """Advance the task to the watermark of a repartition topic, but not past a waiting record of another topic."""
        others = [head.position[0] for head in self._heads() if head.topic != topic] if len(self._ranks) > 1 else []
        self._task.advance(topic, min([self._channels[topic].watermark_ms, *others]))

    def _before_due(self, turn: _Turn) -> _Turn:
        """Limit ``turn`` to the records before the next window or timer is due, so that it fires in merge order.

        First, the watermarks of the other topics advance towards the time of the turn's first record. A window's result
        thus finds a table as it was at the window's end, even if the record that closes the window is much later.
        """
        task = self._task
        if task.due_time_ms is None:
            return turn
        heads = self._heads()
        time_ms = next(head.position[0] for head in heads if head.topic == turn.topic)
        for head in heads:
            if head.topic != turn.topic and head.topic not in self._channels:
                task.advance_before(head.topic, head.position[0], time_ms)
        for topic, channels in self._channels.items():
            if topic != turn.topic:
                task.advance(topic, min(channels.watermark_ms, time_ms))
        due_ms = task.due_time_ms
        return turn if due_ms is None or due_ms <= time_ms else turn._replace(bound=min(turn.bound, (due_ms, -1, 0)))

    def _advance_all(self) -> None:
        """Once no record waits in any input, advance the task to the watermark of each repartition topic."""
        if len(self._ranks) > 1 and self._channels and not self._heads():
            for topic, channels in self._channels.items():
                self._task.advance(topic, channels.watermark_ms)

    def _plain_count(self, turn: _Turn) -> int:
        """Return how many records of the first batch in a partition's inbox belong to this turn."""
        first = self._inbox.queues[turn.topic][0]
        search = bisect_right if (self._ranks[turn.topic], 0) < turn.bound[1:] else bisect_left
        end = search(first.keys, turn.bound[0], first.at)
        return bisect_left(first.written, turn.written_ms, first.at, end) - first.at

    def _merged(self, channels: Channels, turn: _Turn, records_max: int) -> InputBatch:
        """Remove the records of this turn from a repartition topic's channels, and return them in merge order."""
        rank = self._ranks[turn.topic]
        waiting = [channel for channel in channels.all if channel.chunks]
        # The next chunk of a channel is not compared, so no record may pass the end of its first one.
        bound = min(
            [turn.bound, *((channel.chunks[0].rows[-1].merge_key, rank, channel.rank + 1) for channel in waiting)]
        )
        if turn.written_ms != LAST[0]:
            records_max = min(records_max, 100)  # a table's turn may come soon
        rows: list[ChannelRow] = []
        for channel in waiting:
            chunk = channel.chunks[0]
            search = bisect_right if (rank, channel.rank) < bound[1:] else bisect_left
            end = search(chunk.rows, bound[0], chunk.at, min(len(chunk.rows), chunk.at + records_max), key=by_key)
            rows += chunk.rows[chunk.at : end]
        rows.sort(key=by_key)  # stable, so ties stay in the order of ranks and offsets
        written = (index for index, row in enumerate(islice(rows, records_max)) if row.written_ms >= turn.written_ms)
        del rows[next(written, records_max) if turn.written_ms != LAST[0] else records_max :]
        channels.remove_rows(rows)
        return self._batch_of(channels, rows)

    def _batch_of(self, channels: Channels, rows: Sequence[ChannelRow]) -> TimedBatch:
        """Return the rows that were last removed from these channels as a batch."""
        _, _, *columns, row_watermarks, origin_watermarks, written_times = zip(*map(astuple, rows), strict=True)
        # The watermark at a record is the smallest among those of the records from there on, here and in the channels.
        watermarks = list(accumulate(reversed(row_watermarks), min, initial=channels.watermark_ms))[:0:-1]
        batch = InputBatch._make((channels.topic, self._number, *columns))
        return TimedBatch.of(batch, watermarks, origin_watermarks, written_times)

    # --- feeding all inputs at once -----------------------------------------------------------------------------------

    def _take_run(self, records_max: int) -> int:
        times: list[int] = []
        topics: list[str] = []
        parts: defaultdict[str, list[InputBatch]] = defaultdict(list)
        rows: defaultdict[str, list[ChannelRow]] = defaultdict(list)
        while (
            len(times) < records_max and not self._awaits_end() and (some := self._in_order(records_max - len(times)))
        ):
            more_times, _, _, _, more_topics, more_rows = zip(*some, strict=True)
            times += more_times
            topics += more_topics
            for topic in dict.fromkeys(more_topics):
                if topic in self._channels:
                    taken = list(compress(more_rows, map(topic.__eq__, more_topics)))
                    self._channels[topic].remove_rows(taken)
                    rows[topic] += taken
                else:
                    parts[topic].append(self._inbox.take(topic, more_topics.count(topic)))
        timed = {topic: self._batch_of(self._channels[topic], taken) for topic, taken in rows.items()}
        ahead: dict[str, list[int]] = {}
        for topic in self._ranks:
            if topic in self._channels:
                ahead[topic] = [
                    *(timed[topic].watermarks if topic in timed else ()),
                    self._channels[topic].watermark_ms,
                ]
            elif self._task.has_due_times:  # as in ``_before_due``
                next_ms = NEVER if (first := self._first(topic)) is None else first.keys[first.at]
                ahead[topic] = self._task.past_only([*compress(times, map(topic.__eq__, topics)), next_ms])
        self._task.feed_run(MergedRun([*map(concatenated, parts.values()), *timed.values()], topics, times, ahead))
        if topics[-1] in self._channels:
            self._advance(topics[-1])
        return len(topics)

    def _in_order(self, count: int) -> list[_Waiting]:
        """Return the records of the next turns, up to the end of a batch or chunk. See ``_turn_among``."""
        limit = self._limit(self._heads())[0] if self._channels else LAST
        inputs = list(self._waiting(count))
        if len(inputs) == 1 and limit == LAST:
            return list(inputs[0])
        tables: list[tuple[_Waiting, Iterator[_Waiting]]] = []
        streams = tables.copy()
        for records in inputs:
            first = next(records)
            heappush(tables if first[4] in self._tables else streams, (first, records))
        found = []
        for _ in range(count):
            is_ready = streams and streams[0][0] < limit
            heap = tables if tables and tables[0][0][0] <= (streams[0][0][3] if is_ready else limit[0]) else streams
            if heap is streams and not is_ready:
                break
            first, records = heap[0]
            found.append(first)
            if (following := next(records, None)) is None:
                break
            heapreplace(heap, (following, records))
        return found

    def _waiting(self, count: int) -> Iterator[Iterator[_Waiting]]:
        """Yield for each input with waiting records up to ``count`` of them, from its first batch or chunk."""
        for topic, rank in self._ranks.items():
            if topic in self._channels:
                for channel in self._channels[topic].all:
                    if channel.chunks:
                        yield _waiting_in(channel.chunks[0], count, rank, topic)
            elif (first := self._first(topic)) is not None:
                keys, written = first.keys[first.at : first.at + count], first.written[first.at : first.at + count]
                columns: list[Iterable[Any]] = [keys, repeat(rank), repeat(0), written, repeat(topic), repeat(None)]
                yield zip(*columns, strict=False)


def _waiting_in(chunk: Chunk, count: int, rank: int, topic: str) -> Iterator[_Waiting]:
    rows = chunk.rows[chunk.at : chunk.at + count]
    return ((row.merge_key, rank, row.rank, row.written_ms, topic, row) for row in rows)
