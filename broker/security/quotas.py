"""Client quotas: measures what the clients of a node use, and computes their throttle times."""

from collections.abc import Callable, Coroutine, Generator
from typing import Any, Generic, NamedTuple, TypeVar

from ottla.raft.metadata.image import ANY, CONNECTIONS, MUTATIONS, NO_QUOTAS, REQUESTS, QuotaEntity, Quotas

# --- token bucket -----------------------------------------------------------------------------------------------------

BURST_S = 10.0
"""A client that was idle may at once use as much as it gets in this time, as in Kafka."""


class Allowance:
    """A token bucket. It fills at a rate, which each call gives as ``limit``, and may be overdrawn.

    Kafka averages over windows and computes (rate - quota) / quota x window: the time in which the excess fills again.
    That is the time here, but an excess is never forgotten because windows have passed.
    """

    __slots__ = ("_left", "seen_s")

    def __init__(self, limit: float, now_s: float) -> None:
        self._left = limit * BURST_S
        self.seen_s = now_s

    def use(self, amount: float, limit: float, now_s: float) -> float:
        """Take an amount, and return after how many seconds the allowance is no longer overdrawn."""
        filled = self._left + (now_s - self.seen_s) * limit
        self._left = min(filled, limit * BURST_S) - amount
        self.seen_s = now_s
        return max(0.0, -self._left / limit)


# --- precedence -------------------------------------------------------------------------------------------------------
# Finds the quota that counts for a client.


class AppliedQuota(NamedTuple):
    """A limit, and the user and client id that it is for. Clients with the same ones share the allowance."""

    limit: float
    user: str | None
    client: str | None


def quota_of(quotas: Quotas, name: str, user: str, client: str) -> AppliedQuota | None:
    """Return the first of these quotas that is set, in Kafka's order.

    1. this user and client id; 2. this user and any client id; 3. this user; 4. any user and this client id;
    5. any user and any client id; 6. any user; 7. this client id; 8. any client id.
    """
    for entity, of_user, of_client in _candidates(user, client):
        limit = quotas.get(entity, {}).get(name)
        if limit is not None:
            return AppliedQuota(limit, user if of_user else None, client if of_client else None)
    return None


def _candidates(user: str, client: str) -> tuple[tuple[QuotaEntity, bool, bool], ...]:
    return (
        ((("client-id", client), ("user", user)), True, True),
        ((("client-id", ANY), ("user", user)), True, True),
        ((("user", user),), True, False),
        ((("client-id", client), ("user", ANY)), True, True),
        ((("client-id", ANY), ("user", ANY)), True, True),
        ((("user", ANY),), True, False),
        ((("client-id", client),), False, True),
        ((("client-id", ANY),), False, True),
    )


def quota_of_address(quotas: Quotas, name: str, address: str) -> float | None:
    """Return the limit for an IP address, or the one for each address without its own."""
    for each in (address, ANY):
        limit = quotas.get((("ip", each),), {}).get(name)
        if limit is not None:
            return limit
    return None


# --- quota manager ----------------------------------------------------------------------------------------------------

IDLE_S = 3_600.0
"""The allowance of a client that used nothing for so long is forgotten. It is full by then, in all likelihood."""
KNOWN_MAX = 100_000


class _Key(NamedTuple):
    name: str
    user: str | None
    client: str | None


class QuotaManager:
    """The quotas and their use. While no quota ``is_set``, callers need not count anything."""

    def __init__(self) -> None:
        self._quotas: Quotas = NO_QUOTAS
        self._found: dict[_Key, AppliedQuota | None] = {}
        self._allowances: dict[_Key, Allowance] = {}  # those that were used last are at the end
        self.is_set = False
        self.counts_time = False  # a quota limits CPU time
        self.counts_mutations = False  # one limits the creation and deletion of partitions

    def change(self, quotas: Quotas) -> None:
        """Follow the cluster's quotas. After a change, what clients have used before does not count."""
        if quotas is not self._quotas:
            self._quotas = quotas
            self._found.clear()
            self._allowances.clear()
            self.is_set = bool(quotas)
            self.counts_time = any(REQUESTS in limits for limits in quotas.values())
            self.counts_mutations = any(MUTATIONS in limits for limits in quotas.values())

    def use(self, name: str, user: str, client: str, amount: float, now_s: float) -> float:
        """Count what a client uses, and return for how many seconds it is over its quota. 0 if it has none."""
        lookup_key = _Key(name, user, client)
        if lookup_key in self._found:
            found = self._found[lookup_key]
        else:
            if len(self._found) >= KNOWN_MAX:
                self._found.clear()
            found = self._found[lookup_key] = quota_of(self._quotas, name, user, client)
        return 0.0 if found is None else self._use(_Key(name, found.user, found.client), amount, found.limit, now_s)

    def connect(self, address: str, now_s: float, count: int = 1) -> float:
        """Count new connections of an IP address, and return for how many seconds the address is over its quota."""
        limit = quota_of_address(self._quotas, CONNECTIONS, address)
        return 0.0 if limit is None else self._use(_Key(CONNECTIONS, address, None), count, limit, now_s)

    def _use(self, key: _Key, amount: float, limit: float, now_s: float) -> float:
        allowance = self._allowances.pop(key, None)
        if allowance is None:
            self._forget_idle(now_s)
            allowance = Allowance(limit, now_s)
        self._allowances[key] = allowance
        return allowance.use(amount, limit, now_s)

    def _forget_idle(self, now_s: float) -> None:
        while self._allowances:
            oldest = next(iter(self._allowances))
            if len(self._allowances) < KNOWN_MAX and now_s - self._allowances[oldest].seen_s < IDLE_S:
                return
            del self._allowances[oldest]


# --- CPU time of a coroutine ------------------------------------------------------------------------------------------

T = TypeVar("T")


class CpuTime(Generic[T]):
    """Awaits ``work``. Afterwards ``spent_s`` has the time of its steps, without what it has waited for.

    ``now_s`` is CPU time of this thread.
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
