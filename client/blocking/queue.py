"""Queue workers, their jobs and schedules in the blocking SDK (sync.py)."""

from collections.abc import Awaitable, Callable
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from ottla.common.durations import Duration

from ..queue import job as _job, queue as _queue
from ..queue.runner import GRACE_S, grace_of
from ..queue.sigterm import finishing_at_sigterm
from ..records import K, V
from ..runtime.handlers import Around, with_hook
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

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Job[K, V]:
        try:
            return self._receive(self._inner.__anext__)
        except StopAsyncIteration:
            raise StopIteration from None

    def run(
        self,
        handler: Callable[[Job[K, V]], object],
        *,
        concurrency: int = 10,
        timeout_s: Duration | None = None,
        rate: float | None = None,
        limit: int | None = None,
        stop_on_sigterm: bool | None = None,
        grace_s: Duration = GRACE_S,
        around: Around[Job[K, V]] | None = None,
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
        hooked = with_hook(handler, around)

        def handle(job: _job.Job[Any, Any]) -> object:
            return hooked(Job(job, self._background))

        options = {"concurrency": concurrency, "timeout_s": timeout_s, "rate": rate, "limit": limit, "grace_s": grace_s}
        with finishing_at_sigterm(stop_on_sigterm, partial(self._soon, self._inner._stop_by_signal), grace_of(grace_s)):
            self._background.run(lambda: self._inner.run(handle, stop_on_sigterm=False, **options))

    def stop(self, *, grace_s: Duration | None = None) -> None:
        """Stop taking jobs, like the asyncio ``Queue.stop``. Any thread or signal handler may call this."""
        seconds = None if grace_s is None else grace_of(grace_s)
        self._soon(partial(self._inner.stop, grace_s=seconds))

    def _soon(self, function: Callable[..., object], *arguments: object) -> None:
        if (loop := self._background.loop) is not None:
            loop.call_soon_threadsafe(function, *arguments)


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
