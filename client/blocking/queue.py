"""Queue workers, their jobs and schedules in the blocking SDK (sync.py)."""

import threading
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, cast

from ottla.common.durations import Duration

from ..queue import job as _job, queue as _queue
from ..records import K, V
from ..runtime.handlers import Around, with_hook
from ..runtime.stopping import GRACE_S, finishing_at_sigterm, grace_of
from .threads import LoopThread, blocking
from .wrapper import BlockingWrapper

if TYPE_CHECKING:
    from ..schedule import ScheduleMetrics


class Job(_job.JobFields[K, V]):
    """The blocking version of ``ottla.client.Job``."""

    __slots__ = ("_background", "_inner")

    def __init__(self, inner: _job.Job[K, V], background: LoopThread) -> None:
        super().__init__(inner.record, inner.locked, inner.attempt, inner.last_attempt)
        self._inner = inner
        self._background = background

    @property
    def settled(self) -> bool:
        """Whether this worker has acknowledged, retried or rejected the job."""
        return self._inner.settled

    ack = blocking(_job.Job.ack)
    retry = blocking(_job.Job.retry)
    reject = blocking(_job.Job.reject)
    renew = blocking(_job.Job.renew)

    def __enter__(self) -> Self:
        self._background.run(self._inner.__aenter__)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        return self._background.run(lambda: self._inner.__aexit__(kind, error, trace))


class Queue[K = bytes, V = bytes](BlockingWrapper):
    """The blocking version of ``ottla.client.Queue``. Locks are renewed in the client's thread."""

    def __init__(self, inner: _queue.Queue[K, V], background: LoopThread) -> None:
        super().__init__(inner, background)
        inner._may_block = False
        self.topics = inner.topics
        self.group = inner.group
        self.outcomes = inner.outcomes
        self._of_thread = threading.local()  # the loop that a thread's calls of ``next(queue)`` stand for

    @property
    def closed(self) -> bool:
        """Whether the queue's ``with`` block has ended."""
        return bool(self._inner.closed)

    def take(self) -> Job[K, V]:
        """Return the next job. Waits for it without a timeout. Raises as the asyncio version does."""
        return self._receive(self._inner.take)

    def _receive(self, take: Callable[[], Awaitable[_job.Job[K, V]]]) -> Job[K, V]:
        async def wrapped() -> Job[K, V]:
            return Job(await take(), self._background)

        return self._background.receive(wrapped, lambda job: self._inner._give_back(job._inner))

    def __iter__(self) -> Iterator[Job[K, V]]:
        return iter(partial(self._next_in, aiter(self._inner)), None)

    def __next__(self) -> Job[K, V]:
        return self._next_in(vars(self._of_thread).setdefault("loop", aiter(self._inner)))

    def _next_in(self, loop: _queue.JobLoop[K, V]) -> Job[K, V]:
        try:
            return self._receive(loop.__anext__)
        except StopAsyncIteration:
            raise StopIteration from None

    def run(
        self,
        handler: Callable[[Job[K, V]], object] | Callable[[list[Job[K, V]]], object],
        *,
        concurrency: int = 10,
        batch: int | None = None,
        timeout_s: Duration | None = None,
        rate: float | None = None,
        limit: int | None = None,
        stop_on_sigterm: bool | None = None,
        grace_s: Duration = GRACE_S,
        around: Around[Any] | None = None,
    ) -> None:
        """Call ``handler`` with each job, in up to ``concurrency`` threads, until ``stop``, SIGTERM or Ctrl-C.

        The rest is as in the asyncio version. A thread cannot be cancelled: after ``timeout_s`` the job stays locked
        until its handler returns, and then counts as failed.

        Example:

            def pack(job):
                print(job.attempt, job.value)
                queue.stop()  # otherwise it waits for more jobs

            with client.queue("orders", group="workers") as queue:
                queue.run(pack, concurrency=4)
        """
        hooked, background = with_hook(cast("Callable[[Any], object]", handler), around), self._background

        def handle(given: Any) -> object:
            return hooked(Job(given, background) if batch is None else [Job(job, background) for job in given])

        options = {"concurrency": concurrency, "batch": batch, "timeout_s": timeout_s, "rate": rate, "limit": limit}
        with finishing_at_sigterm(stop_on_sigterm, self._inner._stop_by_signal, grace_of(grace_s)):
            background.run(lambda: self._inner.run(handle, stop_on_sigterm=False, grace_s=grace_s, **options))

    def stop(self, *, grace_s: Duration | None = None) -> None:
        """Stop taking jobs, like the asyncio ``Queue.stop``. Any thread or signal handler may call this."""
        self._inner.stop(grace_s=grace_s)


class Schedule(BlockingWrapper):
    """The blocking version of ``ottla.client.Schedule``. It runs in the client's thread."""

    @property
    def closed(self) -> bool:
        """Whether the schedule's block has ended."""
        return bool(self._inner.closed)

    def metrics(self) -> "ScheduleMetrics":
        """Return the counters of this process."""
        metrics: ScheduleMetrics = self._inner.metrics()
        return metrics
