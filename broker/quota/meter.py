"""Counts what all clients of a node use, and tells how long each must pause."""

from typing import NamedTuple

from ottla.raft.metadata.security.quotas import CONNECTIONS, NO_QUOTAS, REQUESTS, Quotas

from .allowance import Allowance
from .precedence import AppliedQuota, quota_of, quota_of_address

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
        self.counts_time = False  # a quota limits the processor's time

    def change(self, quotas: Quotas) -> None:
        """Follow the cluster's quotas. After a change, what clients have used before does not count."""
        if quotas is not self._quotas:
            self._quotas = quotas
            self._found.clear()
            self._allowances.clear()
            self.is_set = bool(quotas)
            self.counts_time = any(REQUESTS in limits for limits in quotas.values())

    def use(self, name: str, user: str, client: str, amount: float, now_s: float) -> float:
        """Count what a client uses, and return for how many seconds it is over its quota. 0 if it has none."""
        asked = _Key(name, user, client)
        if asked in self._found:
            found = self._found[asked]
        else:
            if len(self._found) >= KNOWN_MAX:
                self._found.clear()
            found = self._found[asked] = quota_of(self._quotas, name, user, client)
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
