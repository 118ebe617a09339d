"""Times a node's syncs and reads, including the unfinished ones, which no histogram shows."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal, TypeVar

from ottla.common.clock import Clock
from ottla.common.scheduling import OnDone, RunBlocking, Submit

T = TypeVar("T")
Kind = Literal["sync", "read"]
SLOW_READ_S = 5.0
"""Reads run at the lowest priority, so a shorter one may only have waited for a busy CPU."""


@dataclass(slots=True, eq=False)
class _Call:
    kind: Kind
    pool: object
    is_awaited: bool
    queued_s: float
    began_s: float | None = None  # set in the thread


class DiskWork:
    """The disk work that runs through the functions which ``timed`` returns."""

    def __init__(self, clock: Clock) -> None:
        self._now_s = clock.monotonic
        self._calls: set[_Call] = set()
        self._finished_s: dict[object, float] = {}  # when each thread pool last finished a call
        self._longest_s = self._awaited_s = 0.0
        self._awaited_count = 0

    def timed(self, pool: RunBlocking, kind: Kind, *, is_awaited: bool = False) -> RunBlocking:
        """Wrap a thread pool. ``is_awaited`` means that each call is one sync, for which a response waits."""

        def run(work: Callable[[], T]) -> Awaitable[T]:
            call = _Call(kind, pool, is_awaited, self._now_s())

            def begin() -> T:
                call.began_s = self._now_s()
                return work()

            running = asyncio.ensure_future(pool(begin))
            self._calls.add(call)
            running.add_done_callback(partial(self._finish, call))
            return running

        return run

    def timed_commits(self, pool: Submit) -> Submit:
        """Wrap a thread pool, each of whose calls is a sync for which a response waits."""

        def submit(work: Callable[[], Any], on_done: OnDone) -> None:
            call = _Call("sync", pool, True, self._now_s())  # noqa: FBT003

            def begin() -> Any:
                call.began_s = self._now_s()
                return work()

            def done(result: object, error: Exception | None) -> None:
                self._finish(call, None)
                on_done(result, error)

            self._calls.add(call)
            pool(begin, done)

        return submit

    def unfinished_s(self, kind: Kind) -> float:
        """Return the age of the oldest unfinished call of this kind, or 0."""
        return max((self._age_s(call) for call in self._calls if call.kind == kind), default=0.0)

    def take_samples(self) -> tuple[float, float]:
        """Return the longest duration since the last call, and the mean of the awaited ones. Unfinished work counts."""
        longest_s = max([self._longest_s, *map(self._blamed_s, self._calls)])
        mean_s = self._awaited_s / max(1, self._awaited_count)
        self._longest_s, self._awaited_s, self._awaited_count = 0.0, 0.0, 0
        return longest_s, mean_s or max((self._age_s(call) for call in self._calls if call.is_awaited), default=0.0)

    def _blamed_s(self, call: _Call) -> float:
        age_s = self._age_s(call)
        return 0.0 if call.kind == "read" and age_s < SLOW_READ_S else age_s

    def _age_s(self, call: _Call) -> float:
        if call.began_s is not None:
            return self._now_s() - call.began_s
        # A long queue is no fault while it moves. But all threads may hang in work that is not timed.
        return self._now_s() - max(call.queued_s, self._finished_s.get(call.pool, call.queued_s))

    def _finish(self, call: _Call, _: object) -> None:
        taken_s = self._blamed_s(call)
        self._calls.remove(call)
        self._finished_s[call.pool] = self._now_s()
        self._longest_s = max(self._longest_s, taken_s)
        if call.is_awaited:
            self._awaited_s += taken_s
            self._awaited_count += 1
