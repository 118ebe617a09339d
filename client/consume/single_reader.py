"""A guard that lets only one task at a time read from a consumer.

Requesting the next record marks the previous one as finished, which only the task that handles it may do.
"""

import asyncio
import weakref
from collections.abc import AsyncGenerator, Callable
from types import TracebackType
from typing import Any, TypeVar

from ..errors import OttlaError

T = TypeVar("T")


class ConsumerBusy(OttlaError):
    """Another task is reading from this consumer: it waits for a record or iterates over the consumer.

    ``commit``, ``seek`` and similar methods are allowed in every task.
    """

    code = "OTTLA-CONSUMER-BUSY"


class Loop:
    """An ``async for`` over a consumer or its batches. It has a weak reference to its generator, which dies when the
    loop is left."""

    __slots__ = ("generator", "task")

    def __init__(self) -> None:
        self.generator: Callable[[], AsyncGenerator[Any, None] | None] = lambda: None
        self.task: asyncio.Task[Any] | None = None

    @property
    def is_on(self) -> bool:
        """Whether a living task is still in the loop."""
        generator = self.generator()
        if generator is None or generator.ag_frame is None:  # type: ignore[attr-defined]
            return False
        return self.task is not None and not self.task.done()


class ReaderGuard:
    """The guard of one consumer. Use it as a context manager around each wait for records.

    If ``may_be_taken`` is True, another task may be reading: call ``check`` before reading a record. ``on_left`` is
    called at the moment when a task leaves its loop, before the task can catch the exception that has ended the loop.
    """

    __slots__ = ("_loop", "_on_left", "_waits", "may_be_taken")

    def __init__(self, on_left: Callable[[], object] = lambda: None) -> None:
        self._on_left = on_left
        self.may_be_taken = True
        self._waits = False
        self._loop: Loop | None = None

    def check(self) -> None:
        """Raise ConsumerBusy if another task waits for a record or is in a loop."""
        if self._waits:
            raise _busy("waits for its next record")
        loop = self._loop
        if loop is None or not loop.is_on:
            self._loop = None
            self.may_be_taken = False
        elif loop.task is not asyncio.current_task():
            raise _busy("is in a loop over it")

    def looped(self, begin: Callable[[Loop], AsyncGenerator[T, None]]) -> AsyncGenerator[T, None]:
        """Return the generator that ``begin`` makes for a new loop. The generator must call ``enter`` with the loop."""
        loop = Loop()
        generator = begin(loop)
        loop.generator = weakref.ref(generator, lambda _: self._on_left())
        return generator

    def enter(self, loop: Loop) -> None:
        """Note that the current task starts this loop."""
        loop.task = asyncio.current_task()
        self._loop = loop
        self.may_be_taken = True

    def __enter__(self) -> None:
        if self._waits:
            raise _busy("waits for its next record")
        self._waits = self.may_be_taken = True

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._waits = False


def _busy(how: str) -> ConsumerBusy:
    return ConsumerBusy(f"another task reads this consumer: it {how}.", hint="Give each task a consumer of its own.")
