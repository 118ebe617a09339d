"""Times a node's syncs and reads, including the unfinished ones, which no histogram shows."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Literal, TypeVar

from ottla.common.clock import Clock
from ottla.common.scheduling import OnDone, RunBlocking, Submit

T = TypeVar("T")
Kind = Literal["sync", "read"]
SLOW_READ_S = 5.0
"""Reads run at the lowest priority, so a shorter one may only have waited for a busy CPU."""


class _Call:
    """One call in a thread pool. ``on_done`` is that of a Submit."""

    __slots__ = ("began_s", "is_awaited", "kind", "on_done", "owner", "pool", "queued_s", "work")

    def __init__(self, owner: "DiskWork", kind: Kind, pool: object, is_awaited: bool, work: Callable[[], Any]) -> None:
        self.owner, self.kind, self.pool, self.is_awaited, self.work = owner, kind, pool, is_awaited, work
        self.queued_s = owner.now_s()
        self.began_s: float | None = None  # set in the thread
        self.on_done: OnDone | None = None

    def run(self) -> Any:
        self.began_s = self.owner.now_s()
        return self.work()

    def done(self, result: object, error: Exception | None = None) -> None:
        self.owner.finish(self)
        if self.on_done is not None:
            self.on_done(result, error)


class DiskWork:
    """The disk work that runs through the functions which ``timed`` returns."""

    def __init__(self, clock: Clock) -> None:
        self.now_s = clock.monotonic
        self._calls: set[_Call] = set()
        self._finished_s: dict[object, float] = {}  # when each thread pool last finished a call
        self._longest_s = self._awaited_s = 0.0
        self._awaited_count = 0

    def timed(self, pool: RunBlocking, kind: Kind, *, is_awaited: bool = False) -> RunBlocking:
        """Wrap a thread pool. ``is_awaited`` means that each call is one sync, for which a response waits."""

        def run(work: Callable[[], T]) -> Awaitable[T]:
            call = _Call(self, kind, pool, is_awaited, work)
            running = asyncio.ensure_future(pool(call.run))
            self._calls.add(call)
            running.add_done_callback(call.done)
            return running

        return run

    def timed_commits(self, pool: Submit) -> Submit:
        """Wrap a thread pool, each of whose calls is a sync for which a response waits."""
        return partial(self._submit, pool)

    def _submit(self, pool: Submit, work: Callable[[], Any], on_done: OnDone) -> None:
        call = _Call(self, "sync", pool, is_awaited=True, work=work)
        call.on_done = on_done
        self._calls.add(call)
        pool(call.run, call.done)

    def unfinished_s(self, kind: Kind) -> float:
        """Return the age of the oldest unfinished call of this kind, or 0."""
        return max((self._age_s(call) for call in self._calls if call.kind == kind), default=0.0)

    def take_samples(self) -> tuple[float, float]:
        """Return the longest duration since the last call, and the mean of the awaited ones. Unfinished work counts."""
        longest_s = max(self._longest_s, max(map(self._blamed_s, self._calls), default=0.0))
        mean_s = self._awaited_s / max(1, self._awaited_count)
        self._longest_s, self._awaited_s, self._awaited_count = 0.0, 0.0, 0
        return longest_s, mean_s or max((self._age_s(call) for call in self._calls if call.is_awaited), default=0.0)

    def _blamed_s(self, call: _Call) -> float:
        age_s = self._age_s(call)
        return 0.0 if call.kind == "read" and age_s < SLOW_READ_S else age_s

    def _age_s(self, call: _Call) -> float:
        if call.began_s is not None:
            return self.now_s() - call.began_s
        # A long queue is no fault while it moves. But all threads may hang in work that is not timed.
        return self.now_s() - max(call.queued_s, self._finished_s.get(call.pool, call.queued_s))

    def finish(self, call: _Call) -> None:
        """Count a call that has ended."""
        taken_s = self._blamed_s(call)
        self._calls.remove(call)
        self._finished_s[call.pool] = self.now_s()
        self._longest_s = max(self._longest_s, taken_s)
        if call.is_awaited:
            self._awaited_s += taken_s
            self._awaited_count += 1
