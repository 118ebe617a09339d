"""Streams a topic's records as server-sent events. Each event has an id from which a reader can resume.

A stream alternates between two states. While it *catches up*, it reads its own ranges, in turns of the memory budget.
At the ends of its partitions it *follows* the topic's shared tail (event_tails.py), until it is too slow for that.

Events are written in blocks. If the connection does not take a block at once, the stream gives up its records and their
memory, and keeps only the rest of that block, which is counted as a response. A reader that accepts nothing for
``STALL_S`` is disconnected. It can reconnect with the last id it has seen.
"""

import asyncio
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing, suppress
from functools import partial
from itertools import islice
from typing import cast

import structlog
from aiohttp import web
from aiohttp.http import StreamWriter

from ottla.client.cluster.streamed_responses import drain_while_read, write_while_read
from ottla.client.consume.missed_tombstones import TombstonesMissed
from ottla.client.consume.ranges import PartitionTruncated, Stretch, Trail
from ottla.client.consumer import LogTruncated
from ottla.client.errors import OttlaError
from ottla.common.reasons import info_fields
from ottla.common.tasks import retrieve_exception
from ottla.log.model import LeaderEpoch

from .authentication import current_caller, when_revoked
from .event_format import HEADERS, LAST_EVENT_ID, RETRY_MS, event, follower_admission
from .event_ids import EventPosition, StreamPositions, is_handwritten, positions_of, split_time
from .event_tails import CHUNK_RECORDS, Chunk, Tail, Tails, chunk_of
from .local_logs import learn_new_partitions
from .memory import FREE_BYTES, STREAM_FETCH_BYTES, DecodedBatches, request_memory
from .middleware import count_errors, may_send
from .read_options import LastRecords
from .record_reads import FETCHED_BYTES, MISSED, SMALL_READ_BYTES, TopicRead, gap_of, size_of
from .traffic import note_read_bytes

log = structlog.get_logger(__name__)

NEVER_MS = 2**31 - 1
"""The reconnection time after a stream has reached its limit: 24 days, the longest time that browsers know."""
KEEP_ALIVE_S = 15.0
"""Interval of empty comments, which show proxies and the reader that the stream is alive, and detect a dead reader."""
STALL_S = 15.0
BLOCK_BYTES = FREE_BYTES
"""A block ends with the event that reaches this size. It needs a reservation only if that event is larger too."""
UNSENT_BYTES = 4 << 10
"""A connection with more unsent bytes is blocked."""
BLOCKED_S = 0.05
"""For so long, a stream that catches up keeps its fetched batches while its connection is blocked."""
TURN_BLOCKS = 16
LEADER_S, RETRY_S = 2.0, 0.1
"""How long a partition without a leader delays a stream that catches up, and the pause after a failure."""


class ReaderStalled(Exception):
    """The HTTP client of an event stream has stopped reading it."""


class EventResponse:
    """One response with server-sent events, which are written within the caller's quota and permissions."""

    def __init__(self, request: web.Request) -> None:
        self.response = web.StreamResponse(headers=HEADERS)
        self._request = request

    async def _respond(self, opening: bytes, send: Callable[[], Awaitable[None]]) -> None:
        """Send ``opening``, and call ``send``, which returns when the stream has reached its limit."""
        await self.response.prepare(self._request)
        when_revoked(self._request, self._end_with)
        try:
            await self._write(f"retry: {RETRY_MS}\n".encode() + self._id_line() + b"\n" + opening)
            await send()
            await self._write(f"retry: {NEVER_MS}\n\n".encode())
        except OttlaError as error:
            current_caller().note_refusal(error)
            await self._end_with(error)
        except ReaderStalled:
            self._abort()

    def _id_line(self) -> bytes:
        """Return the ``id:`` line that encodes the current position, or b"" if the stream has no ids."""
        raise NotImplementedError

    async def _end_with(self, error: OttlaError) -> web.StreamResponse:
        count_errors([error.code])
        try:
            await self._write(self._last_event(error))
        except ReaderStalled:
            self._abort()
        return self.response

    def _abort(self) -> None:
        log.info("event stream closed: its reader accepts no data", peer=self._request.remote)
        if self._request.transport is not None:
            self._request.transport.abort()

    def _last_event(self, error: OttlaError) -> bytes:
        if isinstance(error, LogTruncated | TombstonesMissed):  # with the id from which a reconnect continues
            return self._id_line() + event(
                "error", {"code": error.code, "detail": error.args[0], **info_fields(error.info)}
            )
        return event("error", {"code": error.code, "detail": str(error), **info_fields(error.info)})

    async def _write(self, block: bytes) -> None:
        await self._wait_for_quota(len(block))
        await self._write_now(block)

    async def _wait_for_quota(self, size: int) -> None:
        while not await may_send(size):
            await self._write_now(b": over the quota\n\n")

    async def _write_now(self, block: bytes) -> None:
        try:
            await write_while_read(self._request, self.response, block, STALL_S)
        except TimeoutError:
            raise ReaderStalled from None


class EventStream(EventResponse):
    """The records of ``read`` as server-sent events. ``batches`` is the memory of its reader."""

    def __init__(self, request: web.Request, read: TopicRead, batches: DecodedBatches, tails: Tails) -> None:
        super().__init__(request)
        self._read = read
        self._batches = batches
        self._tails = tails
        self._ids: StreamPositions
        self._trail: Trail
        self._ends: dict[int, int] = {}  # of the partitions, at the last lookup
        self._left = read.options.limit  # records until the limit
        self._block = bytearray()
        self._block_records_bytes = 0
        self._unsent = request_memory().budget.reservation("responses")
        # Set while the connection is blocked. It is a task, because aiohttp cannot drain again after a cancellation.
        self._draining: asyncio.Task[None] | None = None
        self._writer = cast("StreamWriter", request.writer)
        self._time = asyncio.get_running_loop().time
        self._sent_s = self._time()

    async def run(self) -> web.StreamResponse:
        """Send events until the reader disconnects or has its limit. Raises OttlaError before the first one."""
        request, read = self._request, self._read
        with self._tails.admitted(read), self._unsent:
            await self._find_start()
            follower_admission.get()(request)
            self.response.force_close()
            if request.transport is not None:
                request.transport.set_write_buffer_limits(UNSENT_BYTES)
            read.reader.timeout_s, read.reader.fetch_bytes = LEADER_S, STREAM_FETCH_BYTES
            note_read_bytes(read.topic.name, 0)
            await self._respond(b"".join(event("gap", gap) for gap in read.gaps), self._send_all)
        return self.response

    async def _find_start(self) -> None:
        read, reader, only = self._read, self._read.reader, self._read.options.partition
        seen, stored_ms = split_time(self._request.headers.get(LAST_EVENT_ID) or read.options.after or "")
        since_ms = read.began_ms(stored_ms, is_new=not seen or is_handwritten(seen))
        resumed = positions_of(seen, reader.topic_id, only, reader.partition_count) if seen else {}
        extents = await reader.extents(read.partitions)
        if isinstance(read.options.start, LastRecords) and not resumed:
            with (memory := request_memory()).handler, self._batches:
                starts = await memory.read(FETCHED_BYTES + SMALL_READ_BYTES, partial(read.starts, extents))
        else:
            starts = await read.starts(extents, resumed)
        self._ends = {number: offsets.stop for number, offsets in extents.items()}
        self._ids, self._trail = StreamPositions(reader.topic_id, starts, only, since_ms), Trail({}, since_ms)

    def _id_line(self) -> bytes:
        return bytes(self._ids.line)

    async def _send_all(self) -> None:
        keeping = asyncio.create_task(self._keep_alive(), name="event-stream-comments")
        try:
            await self._alternate()
        except PartitionTruncated as truncated:
            number = truncated.partition
            end = min(truncated.offset, (await self._read.reader.extents([number]))[number].stop)
            self._ids.move(number, EventPosition(end))
            raise LogTruncated(f"{truncated.args[0]} The id of this event continues at offset {end}.", end) from None
        except TombstonesMissed:
            read = self._read
            now_ms = read.began_ms(None, is_new=True)
            self._ids = StreamPositions(read.reader.topic_id, self._ids.positions, read.options.partition, now_ms)
            remedy = "Discard its data, and connect without an id. The id of this event continues without them."
            raise TombstonesMissed(f"{MISSED} {remedy}") from None
        finally:
            keeping.cancel()
            if self._draining is not None:
                self._draining.cancel()

    async def _keep_alive(self) -> None:
        with suppress(ConnectionError):  # the end of the connection cancels the request
            while True:
                await asyncio.sleep(self._sent_s + KEEP_ALIVE_S - self._time())
                if self._time() - self._sent_s > KEEP_ALIVE_S - RETRY_S:
                    self._sent_s = self._time()
                    await self._writer.write(b": still here\n\n", drain=False)

    async def _alternate(self) -> None:
        while True:
            try:
                await self._catch_up(self._ends)
                if self._left != 0:
                    await self._verify()
                    with self._tails.joined(self._read, self._ends) as tail:
                        await self._follow(tail)
            except OttlaError as error:
                if not error.retriable or isinstance(error, LogTruncated):
                    raise
                await asyncio.sleep(RETRY_S)
            if self._left == 0:
                return
            await self._look_up_ends()

    # --- Catching up --------------------------------------------------------------------------------------------------

    async def _look_up_ends(self) -> None:
        read, failures = self._read, dict[int, OttlaError]()
        await learn_new_partitions(read.client, read.topic.name)
        known = read.client.cluster.known_topic(read.topic.name)
        has_grown = read.options.partition is None and known is not None and known.topic_id == read.reader.topic_id
        numbers = range(len(known.partitions)) if has_grown and known is not None else read.partitions
        self._ends |= {number: it.stop for number, it in (await read.reader.extents(numbers, failures)).items()}
        if (final := next((error for error in failures.values() if not error.retriable), None)) is not None:
            raise final

    def _offset(self, number: int) -> int:
        """Return the offset of a partition's next record. A new partition is read from its beginning."""
        return 0 if (position := self._ids.positions.get(number)) is None else position.offset

    def _current_trail(self) -> Trail:
        positions = self._ids.positions.items()
        self._trail.epochs = {number: LeaderEpoch(it.epoch) for number, it in positions if it.epoch is not None}
        return self._trail

    async def _verify(self) -> None:
        """Raise PartitionTruncated if the log lacks what the reader has seen. The tail cannot know that."""
        doubted = {
            number: offset
            for number, (offset, epoch, waits) in self._ids.positions.items()
            if not waits and (epoch is not None or offset > self._ends.get(number, offset))
        }
        await self._read.reader.verify(doubted, self._current_trail())

    async def _catch_up(self, ends: Mapping[int, int]) -> None:
        """Send the records up to these offsets."""
        order = list(ends)
        while self._left != 0:
            if not (wanted := {it: offsets for it in order if (offsets := range(self._offset(it), ends[it]))}):
                return
            with self._batches:
                await self._batches.wait_for_turn()
                last = await self._send_ranges(wanted)
            await self._drain()
            at = order.index(last) + 1  # a slow reader gets the partitions in turns too
            order = order[at:] + order[:at]

    async def _send_ranges(self, wanted: dict[int, range]) -> int:
        """Send the records at these offsets until the connection blocks. Returns the partition that was read last."""
        last, records_max = next(iter(wanted)), min(CHUNK_RECORDS, self._left or CHUNK_RECORDS)
        async with aclosing(self._read.reader.read(wanted, records_max, trail=self._current_trail())) as stretches:
            async for stretch in stretches:
                last = stretch.partition
                if not await self._send_stretch(stretch) or self._left == 0:
                    break
        return last

    async def _send_stretch(self, stretch: Stretch) -> bool:
        """Returns False if the connection has blocked, perhaps before the end of the stretch."""
        if stretch.is_deleted:
            self._ids.move(stretch.partition, EventPosition(stretch.stop))
            gap = event("gap", gap_of(stretch.partition, stretch.start, stretch.stop))
            with self._batches.waiting_for_client():
                await self._write(self._id_line() + gap)
            return True
        if self._read.options.find is not None:  # as in a search, the quota counts the records that are read
            with self._batches.waiting_for_client():
                await self._wait_for_quota(sum(map(size_of, stretch.records(self._read.topic.name))))
        chunk, is_complete = await chunk_of(self._read, stretch), False
        while not is_complete:
            is_complete = self._take(chunk)
            if len(self._block) > 2 * BLOCK_BYTES:
                await self._unsent.acquire(len(self._block))
            with self._batches.waiting_for_client():  # and for its quota
                await self._send()
            if self._draining is not None:
                if not (await asyncio.wait([self._draining], timeout=BLOCKED_S))[0]:
                    return False
                await self._drain()
        return True

    # --- Following the tail -------------------------------------------------------------------------------------------

    async def _follow(self, tail: Tail) -> None:
        """Send the tail's chunks until the limit, or until the stream must catch up again."""
        number, blocks = tail.next_number, 0
        await self._catch_up(dict(tail.ends))
        while self._left != 0:
            if number < tail.next_number:
                number, may_stay = self._take_chunks(tail, number)
                await self._send()
                await self._drain()
                if not may_stay:
                    return
                if (blocks := blocks + 1) % TURN_BLOCKS == 0:
                    await asyncio.sleep(0)
            elif not tail.has_ended:
                blocks = 0
                await tail.wait()
            elif tail.error is not None:
                raise tail.error.with_traceback(None)
            else:
                await asyncio.sleep(RETRY_S)
                return

    def _take_chunks(self, tail: Tail, number: int) -> tuple[int, bool]:
        """Fill the block from the chunk ``number`` on. Returns the next one, and whether the stream can take it."""
        while number < tail.next_number and len(self._block) < BLOCK_BYTES and self._left != 0:
            if (chunk := tail.chunk(number)) is None:
                return number, False
            if chunk.largest > BLOCK_BYTES and not self._unsent.try_resize(chunk.largest + BLOCK_BYTES):
                return number, False
            number += self._take(chunk)
        return number, True

    # --- Blocks -------------------------------------------------------------------------------------------------------

    def _take(self, chunk: Chunk) -> bool:
        """Add a chunk's unsent events to the block, until that is full. Returns whether the stream needs no more."""
        number, offsets = chunk.partition, chunk.offsets
        if (offset := self._offset(number)) >= chunk.stop:
            return True
        first = bisect_left(offsets, offset)
        stop = len(offsets) if self._left is None else min(len(offsets), first + self._left)
        events = zip(islice(offsets, first, stop), islice(chunk.events, first, stop), strict=False)
        count = self._ids.append(self._block, number, chunk.epoch, events, BLOCK_BYTES)
        self._block_records_bytes += chunk.totals[first + count] - chunk.totals[first]
        if self._left is not None:
            self._left -= count
        if first + count < len(offsets):
            return self._left == 0
        if not count or offsets[-1] + 1 < chunk.stop:  # markers, aborted or compacted records follow
            self._ids.move(number, EventPosition(chunk.stop, chunk.epoch))
        return True

    async def _send(self) -> None:
        """Write the block without waiting for the reader. Call ``_drain`` before the next one."""
        if self._block:
            block, self._block = self._block, bytearray()
            await self._wait_for_quota(len(block))
            await self._writer.write(block, drain=False)
            note_read_bytes(self._read.topic.name, self._block_records_bytes)
            self._block_records_bytes, self._sent_s = 0, self._time()
        transport = self._request.transport
        if transport is not None and (size := transport.get_write_buffer_size()) > UNSENT_BYTES:
            self._unsent.hold(max(size, self._unsent.size))
            self._unsent.depend_on(transport)
            self._draining = asyncio.create_task(drain_while_read(self._request, STALL_S), name="event-stream-drain")
            self._draining.add_done_callback(retrieve_exception)
        elif self._unsent.size:
            self._unsent.release()

    async def _drain(self) -> None:
        """Wait until the connection is no longer blocked."""
        if self._draining is not None:
            try:
                await self._draining
            except TimeoutError:
                raise ReaderStalled from None
            self._draining = None
            self._unsent.release()
