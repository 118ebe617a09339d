"""The base class of the blocking SDK's objects."""

from collections.abc import AsyncIterator, Iterator
from types import TracebackType
from typing import Any, Self, TypeVar

from .threads import LoopThread

T = TypeVar("T")


class BlockingWrapper:
    """A blocking wrapper of an object of the asyncio SDK, ``_inner``, which lives in the thread of ``_background``."""

    def __init__(self, inner: Any, background: LoopThread) -> None:
        self._inner = inner
        self._background = background
        background.mirrors.add(self)

    def _move_to(self, inner: Any, background: LoopThread) -> None:
        """Wrap a new asyncio object and loop thread, which replace the parent's in a forked process."""
        BlockingWrapper.__init__(self, inner, background)

    def _after_fork(self) -> None:
        """Called in the child after a fork, to drop the records that the parent has fetched."""

    def _before_exit(self) -> None:
        """Called when the program ends while the client is open."""

    def _before_stop(self) -> None:
        """Called in the background event loop just before it stops and cancels its tasks."""

    def _after_stop(self, error: Exception) -> None:
        """Called when the event loop is closed, to fail the work that has not reached it."""

    def __enter__(self) -> Self:
        self._background.run(self._inner.__aenter__)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._background.run(lambda: self._inner.__aexit__(kind, error, trace))

    def _give_back(self, item: object) -> None:
        """Called in the event loop with an item that Ctrl-C has kept from the program."""

    def _items(self, iterator: AsyncIterator[T]) -> Iterator[T]:
        try:
            while (item := self._background.receive(lambda: anext(iterator, None), self._give_back)) is not None:
                yield item
        finally:
            self._background.clean_up(iterator.aclose)  # type: ignore[attr-defined]
