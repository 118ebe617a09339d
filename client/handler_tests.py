"""Jobs and records for users' tests, and a call of a handler that needs no cluster. ``testing`` exports them."""

import time
from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any, Literal, NamedTuple, overload

from ottla.common.durations import Duration
from ottla.common.tasks import is_async
from ottla.protocol.jobs import DEFAULT_ATTEMPTS

from .errors import ConfigError
from .produce.appender import HeadersLike, header_list
from .queue.job import Job, Lock, delay_ms_of
from .records import ConsumerRecord
from .runtime.handlers import Around, completed, needs_await, with_hook
from .runtime.retries import Reject, Retry, reason_of


class Outcome(NamedTuple):
    """What one attempt means for its job or record.

    ``state`` is "done", "retry" or "dead". A job is dead if it is rejected, or fails in its last attempt, and a record
    if it is rejected. ``delay_s`` is None unless the handler has chosen the delay, and ``counts`` is False if the retry
    uses no attempt. ``whole_key`` is as in Retry, and ``error`` is what the handler has raised.
    """

    state: Literal["done", "retry", "dead"]
    reason: str = ""
    delay_s: float | None = None
    counts: bool = True
    whole_key: bool = False
    error: Exception | None = None


def record(
    value: Any,
    *,
    key: Any = None,
    headers: HeadersLike = None,
    topic: str = "test",
    partition: int = 0,
    offset: int = 0,
    timestamp_ms: int | None = None,
) -> ConsumerRecord[Any, Any]:
    """Return a record for a test. Give the key and value as the handler gets them, that is, decoded."""
    at_ms = time.time_ns() // 1_000_000 if timestamp_ms is None else timestamp_ms
    return ConsumerRecord(topic, partition, offset, at_ms, key, value, header_list(headers))


def job(value: Any, *, attempt: int = 1, last_attempt: bool | None = None, **fields: Any) -> Job[Any, Any]:
    """Return a job for a test, in either SDK. ``fields`` are the arguments of ``record``.

    By default, ``last_attempt`` is as in a queue with the default number of attempts.
    """
    is_last = attempt >= DEFAULT_ATTEMPTS if last_attempt is None else last_attempt
    return _TestJob(record(value, **fields), attempt, is_last)


@overload
def attempt(  # type: ignore[overload-overlap]  # as a coroutine function does, it returns an awaitable
    handler: Callable[[Any], Coroutine[Any, Any, object]], item: object, *, around: Around[Any] | None = None
) -> Awaitable[Outcome]: ...


@overload
def attempt(handler: Callable[[Any], object], item: object, *, around: Around[Any] | None = None) -> Outcome: ...


def attempt(
    handler: Callable[[Any], object], item: object, *, around: Around[Any] | None = None
) -> Outcome | Awaitable[Outcome]:
    """Call a handler once with a ``job``, a ``record`` or a list of them, and return the Outcome without any retry.

    Await the result if the handler is asynchronous. The Outcome of a list is that of the call, and ``outcome`` of each
    job has its own.

    Example:

        from ottla.client import testing

        def deliver(job):
            raise ottla.Retry("the endpoint is down", delay_s=60)

        outcome = testing.attempt(deliver, testing.job(b"hello"))
        assert (outcome.state, outcome.delay_s) == ("retry", 60)
    """
    hooked = with_hook(handler, around)

    async def rest(call: Callable[[], Any]) -> Outcome:
        try:
            await completed(call())
        except Exception as error:
            return _ended(item, error)
        return _ended(item, None)

    if is_async(hooked):
        return rest(lambda: hooked(item))
    try:
        if needs_await(result := hooked(item)) and not isinstance(result, _Settled):
            return rest(lambda: result)
    except Exception as error:
        return _ended(item, error)
    return _ended(item, None)


def _ended(item: object, error: Exception | None) -> Outcome:
    outcome = _outcome_of(error)
    for each in item if isinstance(item, list) else [item]:
        if isinstance(each, _TestJob):
            each.end(outcome)
    return item.outcome._replace(error=error) if isinstance(item, _TestJob) and item.outcome else outcome


def _outcome_of(error: Exception | None) -> Outcome:
    if error is None:
        return Outcome("done")
    if isinstance(error, Retry):
        try:
            return Outcome("retry", reason_of(error), _seconds(error.delay_s), error.counts, error.whole_key, error)
        except ConfigError as refused:
            error = refused
    return Outcome("dead" if isinstance(error, Reject) else "retry", reason_of(error), error=error)


def _seconds(delay_s: Duration | None) -> float | None:
    return None if (delay_ms := delay_ms_of(delay_s)) is None else delay_ms / 1000


class _Settled:
    """The result of a test job's methods. They take effect at once, so awaiting it is optional."""

    def __await__(self) -> Generator[None]:
        yield from ()


class _TestJob(Job[Any, Any]):
    """A job that only notes how it was settled."""

    __slots__ = ("outcome",)

    def __init__(self, given: ConsumerRecord[Any, Any], attempt: int, is_last: bool) -> None:
        queue: Any = self
        super().__init__(queue, given, Lock(given.partition, given.offset, attempt, 0), attempt, is_last, 0.0)
        self.outcome: Outcome | None = None

    def end(self, outcome: Outcome) -> Any:
        if self.outcome is None:
            is_dead = outcome.state == "retry" and outcome.counts and self.last_attempt
            self.outcome, self.settled = outcome._replace(state="dead") if is_dead else outcome, True
        return _Settled()

    def ack(self) -> Any:
        return self.end(Outcome("done"))

    def retry(
        self, *, delay_s: Duration | None = None, reason: str = "", counts: bool = True, whole_key: bool = False
    ) -> Any:
        return self.end(Outcome("retry", reason, _seconds(delay_s), counts, whole_key))

    def reject(self, reason: str = "") -> Any:
        return self.end(Outcome("dead", reason))

    def renew(self) -> Any:
        return _Settled()

    async def failed(self, error: Exception) -> None:
        self.end(_outcome_of(error))

    def entered(self, job: object) -> None:
        """A test job has no loop that could settle it instead of its block."""

    interrupted = entered

    def __enter__(self) -> "_TestJob":
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        if error is None or isinstance(error, Exception):
            self.end(_outcome_of(error))
        return isinstance(error, Exception)
