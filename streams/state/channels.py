"""One partition of a repartition topic, divided into its channels: the records and marks of each task before it.

The tasks write at their own pace, so the order of the partition says nothing. Records wait here, by channel, until
``merge`` knows that no earlier one can come. Those that still wait at a commit go into a store, and their offsets count
as consumed. So a channel may be any distance ahead of another one, and only its first chunk needs to be in memory.

The store has chunks of consecutive records of a channel, each in parts that fit into a record of the changelog:

    [channel, first offset, part]   a part of the chunk's rows, as MessagePack
    [channel, -1, 0]                the offset of the channel's next record, if its first chunk is partly handled
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Mapping, Sequence
from operator import itemgetter
from typing import Any

import msgspec

from ..event_time import AHEAD_MS, NEVER
from ..repartition import (
    MARK,
    NONE_PENDING,
    ORDER,
    ORDER_TIMES,
    WatermarkRecord,
    channel_of,
    known_watermark,
    read_mark,
)
from ..rows import InputBatch
from ..steps.topic_limits import with_event_times
from .store import Store

PART_BYTES = 256 * 1024

ChannelRow = tuple[Any, ...]
"""A record: its key for the merge, its channel's rank, the five columns of a InputBatch, and the three of a TimedBatch."""
KEY, RANK, OFFSET, TIME, WATERMARK, WRITTEN = 0, 1, 2, 3, 7, 9
by_key, by_offset = itemgetter(KEY), itemgetter(OFFSET)


class Chunk:
    """Consecutive records of a channel, of which those from ``at`` on are left. ``rows`` is empty until it is loaded.

    They were sent by ``sent_ms``, by the wall clock. ``parts`` is the number of entries that the store has of them.
    """

    __slots__ = ("at", "first_offset", "parts", "rows", "sent_ms")

    def __init__(self, rows: list[ChannelRow], first_offset: int, sent_ms: int) -> None:
        self.rows = rows
        self.first_offset = first_offset
        self.sent_ms = sent_ms
        self.parts = 0
        self.at = 0


class Channel:
    """The records of one task before the topic that wait, and its progress behind them. See ``WatermarkRecord``."""

    __slots__ = ("chunks", "complete_ms", "name", "pending_ms", "rank", "time_ms")

    def __init__(self, name: str, rank: int, time_ms: int) -> None:
        self.name = name
        self.rank = rank
        self.time_ms = time_ms
        self.complete_ms, self.pending_ms = NEVER, NONE_PENDING
        self.chunks: deque[Chunk] = deque()

    @property
    def head(self) -> ChannelRow:
        """The first record that waits."""
        chunk = self.chunks[0]
        return chunk.rows[chunk.at]

    @property
    def watermark_ms(self) -> int:
        """The watermark of the records that have not been handled."""
        return int(self.head[WATERMARK]) if self.chunks else self.time_ms


class Channels:
    """The channels of one partition. ``saved`` keeps their watermarks, and ``store`` the records that wait.

    ``senders`` has the number of tasks of each unit before the topic. Without a store, the order does not matter.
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
        self._counts = senders
        self.has_one_unit = len(senders) == 1
        self._saved = saved
        self._store = store
        self._by_name: dict[str, Channel] = {}
        self.all: list[Channel] = []  # by rank
        for unit, count in senders.items():
            for number in range(count):
                self._channel(channel_of(unit, number))
        for key in list(saved):
            if key.startswith(f"{topic} ") and key.split()[1] in self._counts:
                self._channel(key.removeprefix(f"{topic} "))
        if store is not None:
            self._load(store, now_ms)

    def _channel(self, name: str) -> Channel:
        channel = self._by_name.get(name)
        if channel is None:
            unit, _, number = name.rpartition(" ")
            # Ranks must not depend on the order in which channels become known.
            rank = sorted(self._counts).index(unit) << 32 | int(number) if unit in self._counts else -len(self.all) - 1
            time_ms = known_watermark(self._saved.get(f"{self.topic} {name}", NEVER))
            channel = self._by_name[name] = Channel(name, rank, time_ms)
            self.all = sorted(self._by_name.values(), key=lambda each: each.rank)
        return channel

    @property
    def active(self) -> list[Channel]:
        """The channels that have records here, or may send more. A unit that the program no longer has will not."""
        return self.all if self.all[0].rank >= 0 else [each for each in self.all if each.rank >= 0 or each.chunks]

    @property
    def watermark_ms(self) -> int:
        """The watermark of the slowest channel."""
        return min([channel.watermark_ms for channel in self.active])

    # --- reading -----------------------------------------------------------------------------------------------------

    def without_marks(self, batch: InputBatch) -> InputBatch:
        """Note the marks of a topic whose order does not matter, and return its records."""
        batch = with_event_times(batch)
        if not any(batch.headers):
            return batch
        kept, headers = [], []
        for index, some in enumerate(batch.headers):
            if some and some[0][0] == MARK:
                self._note_mark(read_mark(some))
            else:
                kept.append(index)
                headers.append(some[1:] if some and some[0][0] == ORDER else some)
        return InputBatch._make((*batch[:2], *([column[index] for index in kept] for column in batch[2:6]), headers))

    def add(self, batch: InputBatch, read_ms: int) -> bool:
        """Put records into their channels. Returns whether a mark says that its task has sent records."""
        found: dict[bytes, tuple[Channel, list[ChannelRow]]] = {}  # since the last mark of each channel
        has_sent, size, unpack, before_ms = False, ORDER_TIMES.size, ORDER_TIMES.unpack_from, self.watermark_ms
        sane_max_ms = read_ms + AHEAD_MS
        for offset, time, key, value, headers in zip(*with_event_times(batch)[2:], strict=True):
            kind, data = headers[0] if headers else ("", b"")
            if kind == MARK:
                mark = read_mark(headers)
                self._note_mark(mark)
                has_sent |= mark.has_sent
                if found.pop(mark.channel.encode(), None) is not None:
                    self._by_name[mark.channel].chunks[-1].sent_ms = min(read_ms, mark.now_ms)
                continue
            if kind == ORDER and data is not None:
                name, (watermark, own, written), headers = data[size:], unpack(data), headers[1:]
            else:  # an older release of the program or of Ottla has written it
                name, watermark, own, written = b"", before_ms, before_ms, time
            if (known := found.get(name)) is None:
                known = found[name] = self._channel(name.decode()), []
                known[0].chunks.append(Chunk(known[1], offset, read_ms))
            channel, rows = known
            # A sender without stores forgets its watermark at a restart, so that of the channel counts, too.
            watermark = channel.time_ms = watermark if watermark > channel.time_ms else channel.time_ms
            sane = time if time <= sane_max_ms else NEVER  # otherwise the records behind it would wait
            order = sane if not rows or sane > rows[-1][KEY] else rows[-1][KEY]
            own = own if own > watermark else watermark
            written = written if sane < written <= sane_max_ms else sane
            rows.append((order, channel.rank, offset, time, key, value, headers, watermark, own, written))
        for channel, _ in found.values():
            self._save_time(channel)
        return has_sent

    def _note_mark(self, mark: WatermarkRecord) -> None:
        channel = self._channel(mark.channel)
        channel.time_ms = max(channel.time_ms, mark.time_ms)
        channel.complete_ms, channel.pending_ms = mark.complete_ms, mark.pending_ms
        self._save_time(channel)

    def _save_time(self, channel: Channel) -> None:
        if channel.rank >= 0:
            self._saved[f"{self.topic} {channel.name}"] = channel.time_ms

    def remove(self, channel: Channel, count: int) -> None:
        """Remove the first records of a channel, all of one chunk."""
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
        """Put the records that wait into the store, before a commit."""
        store = self._store
        if store is None:
            return
        for channel in self.all:
            for chunk in reversed(channel.chunks):
                if chunk.parts:
                    break
                chunk.rows, chunk.at = chunk.rows[chunk.at :], 0
                chunk.first_offset = chunk.rows[0][OFFSET]
                data = msgspec.msgpack.encode([(row[KEY], *row[OFFSET:]) for row in chunk.rows])
                for begin in range(0, len(data), PART_BYTES):
                    store[_key(channel, chunk.first_offset, chunk.parts)] = data[begin : begin + PART_BYTES]
                    chunk.parts += 1
                if chunk is not channel.chunks[0]:
                    chunk.rows = []
            if channel.chunks and channel.chunks[0].at:
                position = b"%d" % channel.head[OFFSET]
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
    return fields[0], rank, *fields[1:5], tuple(map(tuple, fields[5])), *fields[6:]
