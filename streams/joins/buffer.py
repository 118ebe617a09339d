"""The buffered records of one side of a stream-stream join.

Records with equal key and time share an entry of the store:

    | time: u64 | key |  ->  [[value, is matched], ...] as MessagePack

So the store's own order is that of eviction. To find the entries of a key, the task's file has a secondary index. Only
the entries that the file lacks are indexed in memory, and ``memory_bytes`` limits these.

Invariant: each entry is in the index in memory, or was in the file when that index was built, or both.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator
from heapq import heappop, heappush
from typing import Any, NamedTuple

import msgspec

from ottla.client import Codec
from ottla.client.spi.records import FunctionCodec

from ..errors import StateRefused
from ..state.codecs import BYTES
from ..state.store import TIME_BYTES, Store

Entry = list[tuple[bytes | None, bool]]
"""The encoded values of one key and time, and whether each is matched. Older releases also kept values of None."""
FRAMING: Codec[Entry] = FunctionCodec(msgspec.msgpack.encode, msgspec.msgpack.Decoder(Entry).decode)


class JoinBuffer:
    """Finds the entries of a join's store by key and by time. ``key`` and ``value`` are the codecs of its records."""

    def __init__(self, store: Store[Any, Any], key: Codec[Any] | None, value: Codec[Any] | None) -> None:
        self._store = store
        self._file = store.time_index
        self._encode_key: Callable[[Any], bytes] = (key or BYTES).encode
        self._value = value or BYTES
        self._build_index()

    # --- the index ---------------------------------------------------------------------------------------------------

    def _build_index(self) -> None:
        self._writes = self._file.writes
        self._oldest = sorted(self._store.unwritten_keys())  # a heap, which also gets the file's keys page by page
        self._times: dict[bytes, list[int]] = {}  # sorted, by encoded key
        for raw_key in self._oldest:
            self._times.setdefault(raw_key[TIME_BYTES:], []).append(time_of(raw_key))
        # The last key that the heap has got from the file, or None if it has all.
        self._paged_until: bytes | None = b"" if self._file.newest_ms >= 0 else None

    def refresh(self) -> None:
        """Free the index of the entries that have reached the file."""
        if self._writes != self._file.writes:
            self._build_index()

    @property
    def oldest_ms(self) -> int | None:
        """A lower bound for the time of the oldest entry, or None if there is none."""
        heap = self._oldest
        if self._paged_until is not None and (not heap or heap[0] > self._paged_until):
            page = self._file.keys_after(self._paged_until)
            self._paged_until = page[-1] if page else None
            for raw_key in page:
                heappush(heap, raw_key)
        return int.from_bytes(heap[0][:TIME_BYTES]) if heap else None

    def between(self, key: bytes, begin_ms: int, end_ms: int) -> list[tuple[int, bytes, Entry]]:
        """Return the time, store key and records of a key's entries from ``begin_ms`` to ``end_ms`` (exclusive)."""
        times = self._times.get(key)
        times = times[bisect_left(times, begin_ms) : bisect_left(times, end_ms)] if times else []
        if begin_ms <= self._file.newest_ms and (written := self._file.times_of(key, begin_ms, end_ms)):
            times = sorted({*times, *written})
        found = []
        for time_ms in times:
            raw_key = time_ms.to_bytes(TIME_BYTES) + key
            if entry := self._store.stored(raw_key):
                found.append((time_ms, raw_key, entry))
        return found

    # --- records -----------------------------------------------------------------------------------------------------

    def encode_key(self, key: Any, time_ms: int) -> bytes:
        """Return the store key for a record. Raises StateRefused."""
        try:
            return time_ms.to_bytes(TIME_BYTES) + self._encode_key(key)
        except Exception as error:  # the codec may be the program's and raise anything
            name = self._store.spec.name
            raise StateRefused(f"the store {name} cannot have the key {key!r:.100}: {error}") from error

    def key_of(self, raw_key: bytes) -> Any:
        return self._store.spec.read_key(raw_key)[1]

    def encode_value(self, raw_key: bytes, value: Any) -> bytes:
        """Raises StateRefused and StateTooLarge."""
        return self._store.encoded(raw_key, value, self._value)

    def value_of(self, raw_key: bytes, data: bytes) -> Any:
        """Raises StoreUnreadable."""
        return self._store.spec.read_value(raw_key, data, self._value)

    def add(self, raw_key: bytes, time_ms: int, data: bytes, is_matched: bool) -> None:
        """Buffer a record. Raises StateTooLarge, and has changed nothing then."""
        key = raw_key[TIME_BYTES:]
        times = self._times.get(key)
        before = self._store.stored(raw_key) if times or time_ms <= self._file.newest_ms else None
        self._store.put_raw(raw_key, [*before, (data, is_matched)] if before else [(data, is_matched)])
        if not before:
            heappush(self._oldest, raw_key)
            if times:
                insort(times, time_ms)
            else:
                self._times[key] = [time_ms]

    def match(self, raw_key: bytes, entry: Entry) -> None:
        """Mark the records of an entry as matched."""
        if (matched := [(data, True) for data, _ in entry]) != entry:
            self._store.put_raw(raw_key, matched)

    def evict(self, before_ms: int, *, reads: bool) -> Iterator[tuple[bytes, Entry]]:
        """Remove the entries before a time, in order. Yields their store keys, and with ``reads`` their records."""
        while (time_ms := self.oldest_ms) is not None and time_ms < before_ms:
            raw_key = heappop(self._oldest)
            key = raw_key[TIME_BYTES:]
            if (times := self._times.get(key)) and times[0] == time_ms:
                del times[0]
                if not times:
                    del self._times[key]
            entry = self._store.stored(raw_key) if reads else None
            self._store.discard_raw(raw_key)
            yield raw_key, entry or []


def time_of(raw_key: bytes) -> int:
    """Return the time in a store key."""
    return int.from_bytes(raw_key[:TIME_BYTES])


class BufferedRecord(NamedTuple):
    """A buffered record as queries show it. ``is_matched`` is set once it has found a partner."""

    value: Any
    is_matched: bool


def waiting_codec(codec: Codec[Any] | None) -> Codec[Any]:
    """Return the codec of an entry with decoded values."""
    inner = codec or BYTES

    def encode(waiting: tuple[BufferedRecord, ...]) -> bytes:
        return FRAMING.encode([(None if value is None else inner.encode(value), flag) for value, flag in waiting])

    def decode(data: bytes) -> tuple[BufferedRecord, ...]:
        entry = FRAMING.decode(data)
        return tuple(BufferedRecord(None if value is None else inner.decode(value), flag) for value, flag in entry)

    return FunctionCodec(encode, decode)
