"""Client quotas: measures what the clients of a node use, and computes their throttle times."""

from collections.abc import Callable, Coroutine, Generator
from typing import Any, NamedTuple

from ottla.raft.metadata.image import ANY, CONNECTIONS, MUTATIONS, NO_QUOTAS, REQUESTS, QuotaEntity, Quotas

# --- token bucket -----------------------------------------------------------------------------------------------------

BURST_S = 10.0
"""A client that was idle may at once use as much as it gets in this time, as in Kafka."""
DEBT_S = 10.0
"""Clients may overdraw their quota by so many seconds' worth. A small request never waits for a longer debt."""


class Allowance:
    """A token bucket. It fills at a rate, which each call gives as ``limit``, and may be overdrawn.

    Kafka's throttle time is (rate - quota) / quota x window: the time that the quota needs to repay the excess. The
    throttle time here is the same, but Kafka forgets an excess when its windows have passed, and this bucket does not.

    An amount above BURST_S plus DEBT_S seconds of the quota could never be paid, so it passes when the bucket is full.
    Its debt beyond DEBT_S delays only the next amount of that size, so that one large request does not stop small ones.
    """

    __slots__ = ("_left", "_usable", "seen_s")

    def __init__(self, limit: float, now_s: float) -> None:
        self._left = limit * BURST_S
        self._usable = self._left  # the same, but its debt ends at DEBT_S. Invariant: left <= usable
        self.seen_s = now_s

    def balance(self, limit: float, now_s: float) -> float:
        """Refill the bucket up to ``now_s``, and return its tokens. The result is negative while it is overdrawn."""
        added, self.seen_s = (now_s - self.seen_s) * limit, now_s
        self._left = min(self._left + added, limit * BURST_S)
        self._usable = min(self._usable + added, limit * BURST_S)
        return self._usable

    def wait_s(self, amount: float, limit: float, now_s: float) -> float:
        """Return the seconds until ``amount`` may be taken from this token bucket, or 0 if it may be taken now."""
        usable = self.balance(limit, now_s)
        if amount > limit * (BURST_S + DEBT_S):
            return (limit * BURST_S - self._left) / limit
        return max(0.0, (amount - usable) / limit - DEBT_S)

    def pay(self, amount: float, limit: float, now_s: float) -> float:
        """Take ``amount`` from the bucket. Returns the seconds needed to refill any overdraft, at most DEBT_S."""
        usable = self.balance(limit, now_s) - amount
        self._left -= amount
        self._usable = max(usable, -limit * DEBT_S)
        return min(DEBT_S, max(0.0, -usable / limit))

    def use(self, amount: float, limit: float, now_s: float) -> float:
        """Charge an amount that has already been consumed, and return the seconds until the debt is repaid.

        This raises the debt to at most DEBT_S seconds of the quota plus ``amount``. A negative amount is a refund.
        """
        self.pay(amount, limit, now_s)
        if amount > 0:
            before = self._left + amount
            self._left = min(before, max(before, -limit * DEBT_S) - amount)
        return max(0.0, -self._left / limit)


# --- precedence -------------------------------------------------------------------------------------------------------
# Finds the quota that counts for a client.


class AppliedQuota(NamedTuple):
    """A quota's limit. Clients that resolve to the same ``user`` and ``client`` share one token bucket."""

    limit: float
    user: str | None
    client: str | None


def quota_of(quotas: Quotas, name: str, user: str, client: str) -> AppliedQuota | None:
    """Return the most specific quota ``name`` for a client, or None if none is set. The precedence is Kafka's.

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
    """Return an IP address's limit for the quota ``name``, or else the default for all addresses, or else None."""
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
    """Tracks the clients' use of their quotas. If ``is_set`` is false, no quota exists to be charged."""

    def __init__(self) -> None:
        self._quotas: Quotas = NO_QUOTAS
        self._found: dict[_Key, AppliedQuota | None] = {}
        self._allowances: dict[_Key, Allowance] = {}  # those that were used last are at the end
        self.on_change: Callable[[], None] = lambda: None  # after the allowances were forgotten
        self.is_set = False
        self.counts_time = False  # a quota limits CPU time
        self.counts_mutations = False  # one limits the creation and deletion of partitions

    def change(self, quotas: Quotas) -> None:
        """Adopt the cluster's current quotas. If they have changed, all clients' past usage is forgotten."""
        if quotas is not self._quotas:
            self._quotas = quotas
            self._found.clear()
            self._allowances.clear()
            self.is_set = bool(quotas)
            self.counts_time = any(REQUESTS in limits for limits in quotas.values())
            self.counts_mutations = any(MUTATIONS in limits for limits in quotas.values())
            self.on_change()

    def use(self, name: str, user: str, client: str, amount: float, now_s: float) -> float:
        """Charge ``amount`` to a client's quota ``name``. Returns the throttle time in seconds, 0 without a quota."""
        account = self.account(name, user, client, now_s)
        return 0.0 if account is None else account[0].use(amount, account[1], now_s)

    def account(self, name: str, user: str, client: str, now_s: float) -> tuple[Allowance, float] | None:
        """Return a client's token bucket and rate limit for the quota ``name``, or None if none applies to it."""
        lookup_key = _Key(name, user, client)
        if lookup_key in self._found:
            found = self._found[lookup_key]
        else:
            if len(self._found) >= KNOWN_MAX:
                self._found.clear()
            found = self._found[lookup_key] = quota_of(self._quotas, name, user, client)
        if found is None:
            return None
        return self._allowance(_Key(name, found.user, found.client), found.limit, now_s), found.limit

    def connect(self, address: str, now_s: float, count: int = 1) -> float:
        """Charge new connections to an IP address's quota, and return the throttle time in seconds."""
        limit = quota_of_address(self._quotas, CONNECTIONS, address)
        if limit is None:
            return 0.0
        return self._allowance(_Key(CONNECTIONS, address, None), limit, now_s).use(count, limit, now_s)

    def _allowance(self, key: _Key, limit: float, now_s: float) -> Allowance:
        allowance = self._allowances.pop(key, None)
        if allowance is None:
            self._forget_idle(now_s)
            allowance = Allowance(limit, now_s)
        self._allowances[key] = allowance
        return allowance

    def _forget_idle(self, now_s: float) -> None:
        while self._allowances:
            oldest = next(iter(self._allowances))
            if len(self._allowances) < KNOWN_MAX and now_s - self._allowances[oldest].seen_s < IDLE_S:
                return
            del self._allowances[oldest]


# --- CPU time of a coroutine ------------------------------------------------------------------------------------------


class CpuTime[T]:
    """Awaits ``work``, and adds up its CPU time in ``spent_s``. ``now_s`` is the thread's CPU clock."""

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
