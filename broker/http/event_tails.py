"""The tail of a topic: its newest records, fetched and encoded once for all event streams that follow it.

Streams share a tail if they have the same user, the same partitions, and the same options for showing records. A tail
exists while it has members. It keeps its encoded records in numbered *chunks* until every member has taken them, but
never more than KEPT_BYTES, nor more than the memory budget grants at once. So it waits for no reader. A member whose
next chunk is gone leaves, catches up by range reads, and joins again.

A tail also ends if its position is no longer in the log, if the topic has new partitions, or if there is no memory to
decode a batch. Its members then do the same, and each finds out by itself whether it has a gap or has seen truncated
records.

Invariant: A member that has read up to ``ends``, and takes the chunks from ``next_number`` on, misses no record.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Hashable, Iterator, Mapping
from contextlib import contextmanager
from itertools import accumulate
from typing import NamedTuple

from ottla.client.consume.missed_tombstones import TombstonesMissed
from ottla.client.consume.ranges import NoMemory, Stretch
from ottla.client.consumer import LogTruncated
from ottla.client.errors import OttlaError, topic_deleted
from ottla.common.tasks import TaskSet, cancel_and_wait
from ottla.log.batch.pieces import PIECE_BYTES
from ottla.log.batch.records import RecordBatch
from ottla.log.model import LeaderEpoch
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.offsets import EARLIEST

from .event_format import data_line
from .local_logs import partition_count
from .memory import DecodedBatches, request_memory
from .record_json import show_record
from .record_reads import TopicRead
from .rest.search_decoding import matching
from .rest.search_terms import read_terms

TAILS_MAX = 200
"""For each user on a node. In the security mode open, all callers count as one user."""
KEPT_BYTES = 2 << 20
EVENT_OBJECT_BYTES, CHUNK_OBJECT_BYTES = 120, 400
CHUNK_RECORDS = 500
WOKEN_AT_ONCE = 64
"""So many members continue in one pass of the event loop, so that thousands do not delay the quorum's heartbeats."""
FETCH_BYTES = 1 << 18
GROWTH_CHECK_S = 0.5


class Chunk(NamedTuple):
    """The records of a partition before the offset ``stop``, as events without ids.

    ``totals`` has the size of the keys and values before each record, and then that of all.
    """

    partition: int
    stop: int
    epoch: LeaderEpoch | None
    offsets: list[int]
    events: list[bytes]
    totals: list[int]
    largest: int
    size: int


async def chunk_of(read: TopicRead, stretch: Stretch) -> Chunk:
    """Encode the records of a stretch, or those that match the option ``find``."""
    kind, offsets, name = read.options.kind, stretch.columns.offsets, read.topic.name
    records = stretch.records(name) if offsets else []
    if read.options.find is not None:
        records = await matching(read.client.cluster, name, read_terms(read.options.find), records)
        offsets = [record.offset for record in records]
    records = await read.shown(records) if records else []
    events = [data_line(show_record(record, kind)) for record in records]
    totals = list(accumulate([len(it.key or b"") + len(it.value or b"") for it in records], initial=0))
    size = sum(map(len, events)) + EVENT_OBJECT_BYTES * len(events) + CHUNK_OBJECT_BYTES
    largest = max(map(len, events), default=0)
    return Chunk(stretch.partition, stretch.stop, stretch.epoch, offsets, events, totals, largest, size)


class Tail:
    """Follows the partitions of ``like`` from the offsets ``ends``. ``error`` is what each member must report."""

    def __init__(self, like: TopicRead, ends: Mapping[int, int]) -> None:
        self.ends = dict(ends)
        self.members = 0
        self.next_number = 0
        self.has_ended = False
        self.error: OttlaError | None = None
        self._batches = DecodedBatches()
        self._read = TopicRead(like.client, like.topic, like.options, self._batches)
        self._memory = request_memory().budget.reservation("responses")
        self._chunks: deque[Chunk] = deque()
        self._size = 0
        self._unannounced = 0  # the size of the chunks since all waiting members were last woken
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()  # with the number of the awaited chunk
        self._all_woken = asyncio.Event()
        self._all_woken.set()

    # --- For members --------------------------------------------------------------------------------------------------

    def chunk(self, number: int) -> Chunk | None:
        """Return a chunk below ``next_number``, or None if it is gone."""
        return self._chunks[number - self.next_number] if self.next_number - number <= len(self._chunks) else None

    def wait(self) -> asyncio.Future[None]:
        """Return a future that completes with the next chunk, or the tail's end. The caller has taken all chunks."""
        future = asyncio.get_running_loop().create_future()
        self._waiting.append((self.next_number, future))
        self._drop_taken()
        return future

    def leave(self) -> None:
        self.members -= 1
        if len(self._waiting) > 2 * self.members:  # those of members that have left an idle topic
            self._waiting = deque(each for each in self._waiting if not each[1].done())
        self._drop_taken()

    def _drop_taken(self) -> None:
        if len(self._waiting) >= self.members and (self._all_woken.is_set() or not self.members):
            self._chunks.clear()
            self._size = 0
            self._memory.release()

    # --- Following the topic ------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Follow the topic until that fails, or the task is cancelled."""
        try:
            await self._follow_until_grown()
        except NoMemory, LogTruncated, TombstonesMissed:
            pass
        except OttlaError as error:
            self.error = None if error.code == ErrorCode.OFFSET_OUT_OF_RANGE.stable_code else error
        finally:
            self.has_ended = True
            self._batches.release()
            self._announce()

    async def _follow_until_grown(self) -> None:
        read, following = self._read, asyncio.create_task(self._follow(), name="event-tail-reader")
        try:
            while not (await asyncio.wait([following], timeout=GROWTH_CHECK_S))[0]:
                if read.options.partition is None and partition_count(read.topic.name) > len(self.ends):
                    return
            following.result()
        finally:
            await cancel_and_wait(following)

    async def _follow(self) -> None:
        client, name, options = self._read.client, self._read.topic.name, self._read.options
        async with client.consumer(
            name,
            start=EARLIEST,  # which needs no lookup, so a partition without a leader delays no other
            partitions=list(self.ends),
            isolation=options.isolation,
            fetch_bytes=FETCH_BYTES,
            partition_bytes=FETCH_BYTES,
            prefetch_bytes=4 * FETCH_BYTES,
        ) as consumer:
            known = client.cluster.known_topic(name)
            if known is None or known.topic_id != self._read.topic.topic_id:
                raise topic_deleted(name)
            for number in consumer.partitions:
                await consumer.seek(name, number, self.ends[number])
            async for number, batch in consumer.fetch_batches():
                await self._add_batch(number, batch)
                self._batches.release()
                del batch  # it refers to the whole response

    async def _add_batch(self, number: int, batch: RecordBatch) -> None:
        offsets = range(self.ends[number], batch.next_offset)
        for columns, stop, _ in self._read.reader.pieces(number, batch, offsets, CHUNK_RECORDS, batch.is_control):
            stretch = Stretch(number, self.ends[number], stop, columns, batch.leader_epoch)
            self._add(await chunk_of(self._read, stretch))
            if self._unannounced >= PIECE_BYTES or not (columns.offsets or batch.is_control):
                await self._all_woken.wait()  # members that keep up have their turn before their chunks are dropped

    def _add(self, chunk: Chunk) -> None:
        chunks = self._chunks
        chunks.append(chunk)
        self.ends[chunk.partition] = chunk.stop
        self.next_number += 1
        self._size += chunk.size
        self._unannounced += chunk.size
        while chunks and ((self._size > KEPT_BYTES and len(chunks) > 1) or not self._has_memory()):
            self._size -= chunks.popleft().size
        self._memory.hold(self._size)
        self._announce()

    def _has_memory(self) -> bool:
        return self._size <= max(self._memory.size, PIECE_BYTES // 4) or self._memory.try_resize(self._size)

    def _announce(self) -> None:
        """Wake the members in later passes of the event loop, so that they get all batches of a response together."""
        if self._all_woken.is_set():
            self._all_woken.clear()
            asyncio.get_running_loop().call_soon(self._wake_some)

    def _wake_some(self) -> None:
        waiting = self._waiting
        for _ in range(WOKEN_AT_ONCE):
            if not waiting or (waiting[0][0] == self.next_number and not self.has_ended):
                self._all_woken.set()
                self._unannounced = 0
                self._drop_taken()
                return
            if not (future := waiting.popleft()[1]).done():
                future.set_result(None)
        asyncio.get_running_loop().call_soon(self._wake_some)


class Tails:
    """The tails of one user."""

    def __init__(self) -> None:
        self._streams: Counter[Hashable] = Counter()
        self._running: dict[Hashable, tuple[Tail, asyncio.Task[None]]] = {}
        self._tasks = TaskSet()

    @contextmanager
    def admitted(self, read: TopicRead) -> Iterator[None]:
        """Count a stream for its whole life. Raises OttlaError if it would need a tail beyond TAILS_MAX."""
        if (key := _key(read)) not in self._streams and len(self._streams) >= TAILS_MAX:
            raise OttlaError(
                f"this node serves event streams of {TAILS_MAX} different topics, partitions or options for this user.",
                hint="Close some, or use another node.",
                code="OTTLA-TOO-MANY-STREAMS",
                retriable=True,
            )
        self._streams[key] += 1
        try:
            yield
        finally:
            self._streams[key] -= 1
            if not self._streams[key]:
                del self._streams[key]

    @contextmanager
    def joined(self, read: TopicRead, ends: Mapping[int, int]) -> Iterator[Tail]:
        """Be a member of the tail for this read. If there is none, one begins at ``ends``, which the log must have."""
        key = _key(read)
        if key not in self._running or self._running[key][0].has_ended:
            self._running[key] = (tail := Tail(read, ends)), self._tasks.begin(tail.run(), "event-tail")
        tail, task = running = self._running[key]
        tail.members += 1
        try:
            yield tail
        finally:
            tail.leave()
            if not tail.members:
                task.cancel()
                if self._running.get(key) is running:
                    del self._running[key]

    async def close(self) -> None:
        await self._tasks.stop()


def _key(read: TopicRead) -> Hashable:
    it = read.options
    return read.topic.topic_id, it.partition, it.kind, it.cut, it.isolation, it.skip_unreadable, it.find
