"""The exceptions with which a handler chooses its outcome, and the schedule of retries outside a queue."""

from contextlib import suppress
from typing import NamedTuple

from ottla.common.backoff import exponential_s
from ottla.common.durations import Duration, seconds_from_zero
from ottla.protocol.jobs import DEFAULT_ATTEMPTS, DEFAULT_RETRY_S

from ..errors import ConfigError
from .handlers import describe


class Retry(Exception):
    """Raise this in a handler to get its job or record again after ``delay_s``. Without it, the usual delay applies.

    The attempt counts as failed, so there is no retry after the last one. With ``counts=False`` it uses no attempt, as
    suits work that only waits for a rate limit. With ``whole_key=True``, a queue's other jobs with the same key wait
    for the delay too.
    """

    counts = True  # also for a subclass that does not call this constructor
    whole_key = False
    delay_s: Duration | None = None

    def __init__(
        self, reason: str = "", *, delay_s: Duration | None = None, counts: bool = True, whole_key: bool = False
    ) -> None:
        super().__init__(reason)
        self.delay_s = delay_s
        self.counts = counts
        self.whole_key = whole_key


class Reject(Exception):
    """Raise this in a handler to give up its job or record without retries. Its dead letter has the reason."""


def counts(error: BaseException) -> bool:
    """Return whether a handler's exception uses an attempt."""
    return not isinstance(error, Retry) or error.counts


def reason_of(error: BaseException) -> str:
    """Return the text that describes a handler's exception in a dead letter."""
    if isinstance(error, Reject):
        return describe(error, named=False) or "rejected"
    return describe(error, named=not isinstance(error, Retry))


def delay_range_s(name: str, given: object) -> tuple[float, float]:
    """Return the first and the longest delay between attempts, in seconds. Raises ConfigError."""
    if not isinstance(given, tuple | list) or len(given) != 2:
        raise ConfigError(f"{name} is {given!r:.100}.", hint="Give the first and the longest pause: (1, 600).")
    return seconds_from_zero(name, given[0]), seconds_from_zero(name, given[1])


class RetryPolicy(NamedTuple):
    """When a consumer or a Streams step repeats an attempt. A queue's leader applies the same rules to jobs.

    If ``attempts`` is None, only a handler that raises Retry is called again.
    """

    attempts: int | None = None
    delays_s: tuple[float, float] = DEFAULT_RETRY_S

    def delay_s(self, error: Exception, attempt: int, jitter: float) -> float | None:
        """Return the delay after attempt number ``attempt`` has failed, or None if there is no further attempt.

        ``jitter`` is a random number from 0 to 1, which shortens the usual delay by up to half.
        """
        attempts = self.attempts or (DEFAULT_ATTEMPTS if isinstance(error, Retry) else 1)
        if isinstance(error, Reject) or (attempt >= attempts and counts(error)):
            return None
        if isinstance(error, Retry) and error.delay_s is not None:
            with suppress(ConfigError):  # a queue also uses its own delay in place of an invalid one
                return seconds_from_zero("delay_s", error.delay_s)
        return exponential_s(attempt - 1, *self.delays_s) * (1 - jitter / 2)
