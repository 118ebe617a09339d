"""Streams the records of one key as server-sent events. Each event has an id from which a reader can resume.

Such a stream reads a page of the key's history whenever its Follower says that the key may have
changed, and reserves memory only until that page is sent. A slow reader just reads its next page later.
"""

import asyncio
import math
from functools import partial
from weakref import WeakValueDictionary

import msgspec
from aiohttp import web

from ottla.client.client import Client
from ottla.client.consume.missed_tombstones import TombstonesMissed
from ottla.client.consume.reader import Decoding
from ottla.client.consumer import LogTruncated
from ottla.client.errors import OttlaError
from ottla.client.key_followers import Follower
from ottla.log.model import TopicId
from ottla.protocol.key_hash import key_partition
from ottla.protocol.keys import KeyLookup

from .event_format import LAST_EVENT_ID, data_line, follower_admission
from .event_ids import EventPosition, id_of_partition, positions_of, split_time
from .events import EventResponse
from .local_logs import reports_missed_tombstones
from .memory import request_memory
from .read_options import OFFSET_MAX
from .record_json import DataType, show_record
from .traffic import note_read

KEEP_ALIVE_S = 30.0
"""Interval of empty comments. They are all that an idle stream costs, and proxies usually wait for a minute."""
READS_MAX, READ_BYTES = 8, 256 << 10
"""The streams of a partition that read at the same time, and what each reserves. After a failover, all want to."""
READ_TIMEOUT_S, RETRY_S = 10.0, 1.0
PAGE_RECORDS = 200


Turns = WeakValueDictionary[tuple[TopicId, int], asyncio.Semaphore]
"""Limits the reads of each partition separately, so that one without a leader delays no other."""


class _Page(msgspec.Struct):
    """Encoded events. ``has_more`` means that the next page can be read at once."""

    events: bytes = b""
    has_more: bool = False
    is_pending: bool = False


class KeyStream(EventResponse):
    """One response with the records of a key. ``kind`` is the type as which they are shown, if one was chosen."""

    def __init__(
        self, request: web.Request, client: Client, key: bytes, decoding: Decoding, kind: DataType | None
    ) -> None:
        super().__init__(request)
        self._client = client
        self._topic = request.match_info["topic"]
        self._key = key
        self._decoding = decoding
        self._kind = kind
        self._topic_id = TopicId("")
        self._partition = 0
        self._position = EventPosition(0)
        self._left: int | None = None  # records until the limit
        self._may_have_missed = False  # it resumes after a record of a compacted topic, and has read no page yet

    async def run(self, start: int, limit: int | None, turns: Turns) -> web.StreamResponse:
        """Send events until the reader disconnects or has ``limit`` records. Raises OttlaError before the first one."""
        topic = await self._client.cluster.current_topic(self._topic)
        assert topic.topic_id is not None
        self._topic_id, self._partition = topic.topic_id, key_partition(self._key, len(topic.partitions))
        self._position, self._left = EventPosition(start), limit
        if seen := split_time(self._request.headers.get(LAST_EVENT_ID, ""))[0]:
            self._position = positions_of(seen, self._topic_id, self._partition, len(topic.partitions))[self._partition]
            self._may_have_missed = self._position.epoch is not None and reports_missed_tombstones(self._topic)
        reads = turns.setdefault((self._topic_id, self._partition), asyncio.Semaphore(READS_MAX))
        await self._check()
        follower_admission.get()(self._request)
        self.response.force_close()
        note_read(self._topic, ())
        with self._client.key_calls.following(self._topic, self._topic_id, self._key) as follower:
            await self._respond(b"", partial(self._follow, follower, reads))
        return self.response

    async def _check(self) -> None:
        """Raise an error that no reconnect would mend, such as a missing index, while it can still be the status."""
        try:
            await self._client.key_calls.page(self._topic, self._key, self._decoding, OFFSET_MAX, 1, RETRY_S)
        except OttlaError as error:
            if not error.retriable:
                raise

    async def _follow(self, follower: Follower, reads: asyncio.Semaphore) -> None:
        time = asyncio.get_running_loop().time
        comment_s, is_due = time() + KEEP_ALIVE_S, False
        while self._left != 0:
            if time() >= comment_s:
                await self._write(b": still here\n\n")
                comment_s = time() + KEEP_ALIVE_S
            try:
                # Whole seconds let the timers of many streams expire in one turn of the event loop.
                if is_due := is_due or await follower.wait(math.ceil(comment_s) + 0.01 - time()):
                    is_due = await self._send_page(follower, reads)
            except OttlaError as error:
                if not error.retriable or isinstance(error, LogTruncated):
                    raise
                await asyncio.sleep(RETRY_S)

    async def _send_page(self, follower: Follower, reads: asyncio.Semaphore) -> bool:
        """Send the key's next records. Returns whether there are more."""
        memory = request_memory()
        with memory.handler:
            async with reads:
                page = await memory.read(READ_BYTES, self._read)
            follower.is_pending = page.is_pending or page.has_more
            memory.handler.hold(len(page.events))
            if page.events:
                memory.handler.depend_on(self._request.transport)
                await self._write(page.events)
        return page.has_more

    async def _read(self) -> _Page:
        start, epoch, _ = self._position
        lookup = KeyLookup(self._partition, self._key, start, min(PAGE_RECORDS, self._left or PAGE_RECORDS), epoch)
        calls = self._client.key_calls
        records, result = await calls.next_page(self._topic, self._topic_id, lookup, self._decoding, READ_TIMEOUT_S)
        if (end := result.diverges_at) is not None:
            self._position = EventPosition(end)
            stale = f"the position {start} in {self._topic}-{self._partition} is stale: the log was truncated."
            raise LogTruncated(f"{stale} The id of this event continues at offset {end}.", end)
        if self._may_have_missed and not records:
            await self._require_a_record()
        self._may_have_missed = False
        request_memory().grow(3 * sum(len(record.value or b"") for record in records))  # also as text and as events
        events = bytearray()
        for record, stored in zip(records, result.records, strict=True):
            self._partition, self._position = record.partition, EventPosition(record.offset + 1, stored.leader_epoch)
            events += self._id_line() + data_line(show_record(record, self._kind))
        if result.offset is not None and not records:  # the page had only aborted or removed records
            self._position = EventPosition(result.offset)
        self._left = None if self._left is None else self._left - len(records)
        note_read(self._topic, records)
        return _Page(bytes(events), result.offset is not None, result.is_pending)

    async def _require_a_record(self) -> None:
        """Raise TombstonesMissed if the key has no record any more, although the reader has seen one."""
        lookup = KeyLookup(self._partition, self._key, 0)
        calls = self._client.key_calls
        _, first = await calls.next_page(self._topic, self._topic_id, lookup, self._decoding, READ_TIMEOUT_S)
        if not first.records and first.offset is None:
            self._position = EventPosition(self._position.offset)
            raise TombstonesMissed(
                "the key was deleted, and has no record any more. The id of this event continues with its next record."
            )

    def _id_line(self) -> bytes:
        return f"id: {id_of_partition(self._topic_id, self._partition, self._position)}\n".encode()
