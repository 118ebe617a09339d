"""An in-memory cache of the blocks and footers downloaded from tiered storage. There is no cache on disk.

``get`` never waits. On a miss it starts a download and raises ReadPending, like a file read that misses the page cache
(environment/page_cache.py). Readers share a download, which outlives their requests. An entry is:

    queued      it waits for memory or for a download slot, in the order of arrival
    loading     its memory is reserved
    unread      it is not evicted for UNREAD_S, so that its reader gets it, however many others there are
    read        it is evicted in LRU order, or after IDLE_S
    failed      for FAILED_S, readers get the error instead of another download

Invariants: the entries total at most ``bytes_max``, unless there is only one. Every callback of a ReadPending is called
once.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from typing import Any, TypeVar

from ottla.common.tasks import cancel_and_wait

from ..environment.page_cache import ReadPending
from ..errors import RemotePartLost, RemoteUnavailable

T = TypeVar("T")

DOWNLOADS_MAX = 32
UNREAD_S = 5.0
IDLE_S = 30.0
FAILED_S = 1.0


class _Entry:
    __slots__ = ("callbacks", "download", "error", "is_ahead", "is_loaded", "is_lost", "size", "used_s", "value")

    def __init__(self, size: int, download: Callable[[], Awaitable[Any]]) -> None:
        self.size = size
        self.download = download
        self.callbacks: dict[Callable[[], None], None] = {}
        self.is_ahead = False  # no reader has asked for it yet
        self.is_loaded = False
        self.value: Any = None
        self.error: str | None = None
        self.is_lost = False  # the error is a RemotePartLost
        self.used_s = 0.0


class BlockCache:
    """A cache of downloads, limited to ``bytes_max``. ``on_size`` is called with its size after each change."""

    def __init__(self, bytes_max: int, now_s: Callable[[], float], on_size: Callable[[int], None]) -> None:
        self.size_bytes = 0
        self._bytes_max = bytes_max
        self._now_s = now_s
        self._on_size = on_size
        self._entries: dict[Hashable, _Entry] = {}
        self._queued: dict[Hashable, _Entry] = {}
        self._unread: dict[Hashable, _Entry] = {}  # these and the failed ones, the oldest first
        self._read: dict[Hashable, _Entry] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None

    def __contains__(self, key: Hashable) -> bool:
        return key in self._entries

    def period(self) -> int:
        """Return a number that rises every minute. As a part of a key, it has a value in use downloaded again."""
        return int(self._now_s() // 60)

    def get(self, key: Hashable, size: int, download: Callable[[], Awaitable[T]]) -> T:
        """Return the cached value, or start its ``download`` of about ``size`` bytes and raise ReadPending.

        Shortly after a failed download, this raises its RemoteUnavailable.
        """
        entry = self._entries.get(key)
        if entry is not None and entry.error is not None:
            if self._now_s() - entry.used_s < FAILED_S:
                raise (RemotePartLost if entry.is_lost else RemoteUnavailable)(entry.error)
            self._drop(key)
            entry = None
        if entry is None:
            entry = self._entries[key] = self._queued[key] = _Entry(size, download)
            self._start_queued()
        entry.is_ahead = False
        if not entry.is_loaded:
            raise ReadPending(entry.callbacks)
        self._unread.pop(key, None)
        self._read.pop(key, None)
        self._read[key], entry.used_s = entry, self._now_s()
        value: T = entry.value
        if self._queued:
            self._set_timer(0)  # not now, since the reader may need this entry again in the same step
        return value

    def read_ahead(self, key: Hashable, size: int, download: Callable[[], Awaitable[object]]) -> bool:
        """Prefetch an entry. Returns False, without starting a download, if memory or download slots are scarce."""
        if key in self._entries:
            return True
        protected = self.size_bytes - sum(entry.size for entry in self._read.values())
        if self._queued or 2 * len(self._tasks) >= DOWNLOADS_MAX or 2 * (protected + size) > self._bytes_max:
            return False
        entry = self._entries[key] = self._queued[key] = _Entry(size, download)
        entry.is_ahead = True
        self._start_queued()
        return True

    async def close(self) -> None:
        self._queued.clear()
        await cancel_and_wait(*self._tasks)
        if self._timer is not None:
            self._timer.cancel()

    def _start_queued(self) -> None:
        while self._queued and len(self._tasks) < DOWNLOADS_MAX:
            key, entry = next(iter(self._queued.items()))
            if not self._make_space(entry.size):
                self._set_timer(FAILED_S)
                return
            del self._queued[key]
            self._resize(entry.size)
            task = asyncio.create_task(self._load(key, entry), name="remote-download")
            self._tasks.add(task)
            task.add_done_callback(self._ended)

    def _make_space(self, size: int) -> bool:
        while self.size_bytes and self.size_bytes + size > self._bytes_max:
            if self._read:
                self._drop(next(iter(self._read)))
                continue
            old_s = self._now_s() - UNREAD_S
            key = next((key for key, each in self._unread.items() if each.is_ahead or each.used_s < old_s), None)
            if key is None:
                return False
            self._drop(key)
        return True

    async def _load(self, key: Hashable, entry: _Entry) -> None:
        try:
            entry.value, entry.is_loaded = await entry.download(), True
        except Exception as error:  # also a bug, which its readers then report
            entry.error = str(error) if isinstance(error, RemoteUnavailable) else repr(error)
            entry.is_lost = isinstance(error, RemotePartLost)
            self._resize(-entry.size)
            entry.size = 0
        self._unread[key], entry.used_s = entry, self._now_s()
        for callback in entry.callbacks:
            asyncio.get_running_loop().call_soon(callback)
        entry.callbacks = {}

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            self._start_queued()
            self._set_timer(IDLE_S)

    def _set_timer(self, wait_s: float) -> None:
        loop = asyncio.get_running_loop()
        if self._timer is not None:
            if self._timer.when() <= loop.time() + wait_s:
                return
            self._timer.cancel()
        self._timer = loop.call_at(loop.time() + max(wait_s, 0.001), self._tidy)

    def _tidy(self) -> None:
        self._timer, idle_s = None, self._now_s() - IDLE_S
        for key in [key for key, entry in (*self._read.items(), *self._unread.items()) if entry.used_s <= idle_s]:
            self._drop(key)
        self._start_queued()
        if self._entries:
            self._set_timer(IDLE_S)

    def _drop(self, key: Hashable) -> None:
        self._read.pop(key, None)
        self._unread.pop(key, None)
        self._resize(-self._entries.pop(key).size)

    def _resize(self, change: int) -> None:
        self.size_bytes += change
        self._on_size(self.size_bytes)
