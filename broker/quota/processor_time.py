"""Measures the processor's time that a coroutine takes."""

from collections.abc import Callable, Coroutine, Generator
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class CpuTime(Generic[T]):
    """Awaits ``work``. Afterwards ``spent_s`` has the time of its steps, without what it has waited for.

    ``now_s`` is the processor's time of this thread.
    """

    def __init__(self, work: Coroutine[Any, Any, T], now_s: Callable[[], float]) -> None:
        self._work = work
        self._now_s = now_s
        self.spent_s = 0.0

    def __await__(self) -> Generator[Any, Any, T]:
        error: BaseException | None = None
        while True:
            started_s = self._now_s()
            try:
                waits_for = self._work.send(None) if error is None else self._work.throw(error)
            except StopIteration as done:
                result: T = done.value
                return result
            finally:
                self.spent_s += self._now_s() - started_s
            try:
                yield waits_for
                error = None
            except GeneratorExit:
                self._work.close()
                raise
            except BaseException as thrown:  # such as a cancellation, which the work handles
                error = thrown
