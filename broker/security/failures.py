"""Failed logins are answered late, so that nobody can try many passwords. Nobody is locked out."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from .plain import TooManyLogins

FIRST_DELAY_S, LAST_DELAY_S = 0.1, 2.0
FORGOTTEN_S = 60.0
"""After this time without a failure, the first delay applies again."""
FAILED_HOSTS_MAX = 10_000
DELAYED_MAX = 20
"""Limit for the logins of one address that wait for their answers."""


class _Failures(NamedTuple):
    number: int
    last_s: float


class FailedLogins:
    """Delays the answer to a failed login by 100 ms, and by twice as much after each further one for this user from
    this address, up to two seconds. ``now_s`` is a clock that never goes back."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._failures: dict[tuple[str, str], _Failures] = {}
        self._waiting: Counter[str] = Counter()

    @contextmanager
    def attempt(self, host: str) -> Iterator[None]:
        """Count a login from this address until it is answered. Raises TooManyLogins if too many others wait."""
        if self._waiting.get(host, 0) >= DELAYED_MAX:
            raise TooManyLogins("too many logins from this address wait for their answers")
        self._waiting[host] += 1
        try:
            yield
        finally:
            self._waiting[host] -= 1
            if not self._waiting[host]:
                del self._waiting[host]

    def next_delay_s(self, host: str, user: str) -> float:
        """Count a failure, and return how long to wait before it is answered."""
        now_s = self._now_s()
        before = self._failures.pop((host, user), None)
        count = 0 if before is None or now_s - before.last_s > FORGOTTEN_S else before.number
        while len(self._failures) >= FAILED_HOSTS_MAX:
            del self._failures[next(iter(self._failures))]
        self._failures[host, user] = _Failures(count + 1, now_s)
        return float(min(LAST_DELAY_S, FIRST_DELAY_S * 2 ** min(count, 10)))

    async def wait(self, host: str, user: str) -> None:
        """Wait before a failure is answered."""
        await asyncio.sleep(self.next_delay_s(host, user))

    def succeeded(self, host: str, user: str) -> None:
        """Forget the failures of this user from this address."""
        self._failures.pop((host, user), None)
