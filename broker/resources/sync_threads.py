"""A thread pool for the syncs that acknowledgements wait for, with less overhead than ThreadPoolExecutor.

On a fast disk, the futures and locks of ``run_in_executor`` take about as much CPU time as the sync.
"""

import asyncio
import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any

from ottla.common.scheduling import OnDone


class SyncThreads:
    """Up to ``threads_max`` threads, which serve one event loop."""

    def __init__(self, threads_max: int, name: str) -> None:
        self._threads_max = threads_max
        self._name = name
        self._calls: SimpleQueue[tuple[Callable[[], Any], OnDone] | None] = SimpleQueue()
        self._threads: list[threading.Thread] = []
        self._unfinished = 0

    def submit(self, call: Callable[[], Any], on_done: OnDone) -> None:
        """Implement ``Submit``."""
        self._unfinished += 1
        if self._unfinished > len(self._threads) < self._threads_max:
            loop = asyncio.get_running_loop()
            self._threads.append(threading.Thread(target=self._work, args=(loop,), name=self._name, daemon=True))
            self._threads[-1].start()
        self._calls.put((call, on_done))

    def _work(self, loop: asyncio.AbstractEventLoop) -> None:
        for call, on_done in iter(self._calls.get, None):
            try:
                result, error = call(), None
            except Exception as raised:
                result, error = None, raised
            if not loop.is_closed():
                loop.call_soon_threadsafe(self._finish, on_done, result, error)

    def _finish(self, on_done: OnDone, result: object, error: Exception | None) -> None:
        self._unfinished -= 1
        on_done(result, error)

    def shutdown(self) -> None:
        """Wait for all calls, and end the threads. Blocks."""
        threads, self._threads = self._threads, []
        for _ in threads:
            self._calls.put(None)
        for thread in threads:
            thread.join()
