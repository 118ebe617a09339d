"""A guard that lets only one task at a time read from a consumer.

Requesting the next record marks the previous one as finished, which only the task that handles it may do.
"""

import asyncio
import weakref
from collections.abc import AsyncGenerator, Callable
from types import TracebackType
from typing import Any

from ..errors import OttlaError


class ConsumerBusy(OttlaError):
    """Another task is reading from this consumer: it waits for a record or iterates over the consumer.

    ``commit``, ``seek`` and similar methods are allowed in every task.
    """

    code = "OTTLA-CONSUMER-BUSY"


class Loop:
    """Tracks whether an ``async for`` over a consumer is still running, by a weak reference to its generator."""

    __slots__ = ("_generator", "task")

    def __init__(self) -> None:
        self._generator: Callable[[], Any] = lambda: None
        self.task: asyncio.Task[Any] | None = None

    @classmethod
    def over[T](cls, begin: "Callable[[Loop], AsyncGenerator[T]]") -> AsyncGenerator[T]:
        """Return the generator that ``begin`` makes for a new Loop."""
        generator = begin(loop := cls())
        loop._generator = weakref.ref(generator)
        return generator

    @property
    def is_active(self) -> bool:
        """Whether a living task is still in the loop."""
        if (generator := self._generator()) is None or generator.ag_frame is None:
            return False
        return self.task is not None and not self.task.done()


class ReaderGuard:
    """The guard of one consumer. Use it as a context manager around each wait for records, and around ``run``.

    If ``needs_check`` is True, another task may be reading: call ``check`` before reading a record.
    """

    __slots__ = ("_loop", "_waits", "needs_check")

    def __init__(self) -> None:
        self.needs_check = True
        self._waits = False
        self._loop: Loop | None = None

    def check(self) -> None:
        """Raise ConsumerBusy if another task waits for a record, or iterates over the consumer."""
        if self._waits:
            raise _busy("waits for its next record, or is in run()")
        loop = self._loop
        if loop is None or not loop.is_active:
            self._loop = None
            self.needs_check = False
        elif loop.task is not asyncio.current_task():
            raise _busy("is in a loop over it")

    def enter(self, loop: Loop) -> None:
        loop.task = asyncio.current_task()
        self._loop = loop
        self.needs_check = True

    def __enter__(self) -> None:
        if self._waits:
            raise _busy("waits for its next record, or is in run()")
        self._waits = self.needs_check = True

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._waits = False


def _busy(how: str) -> ConsumerBusy:
    return ConsumerBusy(f"another task reads this consumer: it {how}.", hint="Give each task a consumer of its own.")
