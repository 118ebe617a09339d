"""The index up to which this node has applied the Raft log, with callers that wait for an index."""

import asyncio
import contextlib
from collections.abc import Callable, Iterator


class AppliedIndex:
    """Index of the last applied entry on this node. Use it only on the event loop."""

    def __init__(self) -> None:
        self.value = 0
        self._listeners: list[Callable[[], None]] = []
        self._waiting: list[tuple[int, asyncio.Future[None]]] = []
        self._stopped = False
        self._is_exchanged = False

    @contextlib.contextmanager
    def exchanged(self) -> Iterator[None]:
        """Let callers wait while one source of entries stops and another one starts: ``stop`` has no effect."""
        self._is_exchanged = True
        try:
            yield
        finally:
            self._is_exchanged = False

    def add_listener(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` at each ``changed``. It must not raise."""
        self._listeners.append(callback)

    def remove_listener(self, callback: Callable[[], None]) -> None:
        """Undo ``add_listener``. A second call does nothing, because a stop that was cancelled is repeated."""
        if callback in self._listeners:
            self._listeners.remove(callback)

    def changed(self, value: int) -> None:
        """Set the applied index to ``value`` and call all listeners.

        Also call this with the old value if something else that listeners watch has changed.
        """
        self.value = value
        for index, waiter in self._waiting:
            if index <= value and not waiter.done():
                waiter.set_result(None)
        self._waiting = [(index, waiter) for index, waiter in self._waiting if not waiter.done()]
        for listener in self._listeners:
            listener()

    async def wait(self, index: int, timeout_s: float) -> None:
        """Wait until ``index`` is applied. Raises TimeoutError, at once if nothing will be applied any more."""
        if self._stopped:
            raise TimeoutError("this node no longer applies metadata")
        if index <= self.value:
            return
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((index, waiter))
        async with asyncio.timeout(timeout_s):
            await waiter  # after a cancellation, the next change removes the waiter

    def stop(self) -> None:
        """Fail all waiting calls, because nothing is applied from here on."""
        if self._is_exchanged:
            return
        self._stopped = True
        for _, waiter in self._waiting:
            if not waiter.done():
                waiter.set_exception(TimeoutError("this node no longer applies metadata"))
        self._waiting = []
