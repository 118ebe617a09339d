"""A thread pool for the syncs that acknowledgements wait for, with less overhead than ThreadPoolExecutor.

On a fast disk, the futures and locks of ``run_in_executor`` take about as long as the sync.
"""

import asyncio
import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, TypeVar

T = TypeVar("T")


class SyncThreads:
    """A RunBlocking with up to ``threads_max`` threads. A call runs even if its future is cancelled."""

    def __init__(self, threads_max: int, name: str) -> None:
        self._threads_max = threads_max
        self._name = name
        self._calls: SimpleQueue[tuple[Callable[[], Any], asyncio.Future[Any]] | None] = SimpleQueue()
        self._threads: list[threading.Thread] = []
        self._unfinished = 0

    def __call__(self, call: Callable[[], T], /) -> asyncio.Future[T]:
        """Run ``call`` in a thread, and return the future of its result."""
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._unfinished += 1
        if len(self._threads) < min(self._unfinished, self._threads_max):
            self._threads.append(threading.Thread(target=self._work, name=self._name, daemon=True))
            self._threads[-1].start()
        self._calls.put((call, future))
        return future

    def _work(self) -> None:
        for call, future in iter(self._calls.get, None):
            try:
                outcome = future.set_result, call()
            except Exception as error:
                outcome = future.set_exception, error
            if not future.get_loop().is_closed():
                future.get_loop().call_soon_threadsafe(self._finish, future, *outcome)

    def _finish(self, future: asyncio.Future[Any], resolve: Callable[[Any], None], value: object) -> None:
        self._unfinished -= 1
        if not future.cancelled():
            resolve(value)

    def shutdown(self) -> None:
        """Wait for all calls, and end the threads. Blocks."""
        threads, self._threads = self._threads, []
        for _ in threads:
            self._calls.put(None)
        for thread in threads:
            thread.join()
