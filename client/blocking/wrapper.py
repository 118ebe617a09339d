"""The base class of the blocking SDK's objects."""

from collections import deque
from collections.abc import AsyncIterator, Iterator, Sequence
from types import TracebackType
from typing import Any, Self, TypeVar

from ..consume.reader import Decode
from ..records import ConsumerRecord
from .threads import LoopThread

T = TypeVar("T")

AHEAD_MAX = 100
"""The number of records that are fetched from the event loop's thread at a time."""


def decode_records(
    decode: Decode, records: Sequence[ConsumerRecord[Any, Any]]
) -> tuple[list[ConsumerRecord[Any, Any] | None], Exception | None]:
    """Decode records in the calling thread, up to the first error. Returns the decoded records and that error."""
    result: list[ConsumerRecord[Any, Any] | None] = []
    for record in records:
        try:
            result.append(decode(record))
        except Exception as error:
            return result, error
    return result, None


class BlockingWrapper:
    """A blocking wrapper of an object of the asyncio SDK, ``_inner``, which lives in the thread of ``_background``."""

    def __init__(self, inner: Any, background: LoopThread) -> None:
        self._inner = inner
        self._background = background
        background.mirrors.add(self)

    def _move_to(self, inner: Any, background: LoopThread) -> None:
        """Continue with another object and thread, in a forked process."""
        BlockingWrapper.__init__(self, inner, background)

    def _after_fork(self) -> None:
        """Called in a forked process, which must not get the records that the parent has fetched."""

    def _before_exit(self) -> None:
        """Called when the program ends while the client is open."""

    def _before_stop(self) -> None:
        """Called in the event loop when it stops. Its tasks are then cancelled."""

    def __enter__(self) -> Self:
        self._background.run(self._inner.__aenter__)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._background.run(lambda: self._inner.__aexit__(kind, error, trace))

    def _slices(self, iterator: AsyncIterator[T], count: int, found: "deque[T] | None" = None) -> Iterator[T]:
        """Iterate over an async generator, fetching ``count`` items at a time.

        The generator must yield them without long waits. ``found`` is the queue for items that were not returned yet.
        """
        here: deque[T] = deque() if found is None else found

        async def some() -> BaseException | None:
            try:
                while len(here) < count:
                    here.append(await anext(iterator))
            except (StopAsyncIteration, Exception) as error:
                return error
            return None

        try:
            while True:
                end = self._background.run(some)
                while here:
                    yield here.popleft()
                if isinstance(end, StopAsyncIteration):
                    return
                if end is not None:
                    raise end
        finally:
            self._background.clean_up(iterator.aclose)  # type: ignore[attr-defined]
