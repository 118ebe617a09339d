"""Finds the quota that counts for a client."""

from typing import NamedTuple

from ottla.raft.metadata.security.quotas import ANY, QuotaEntity, Quotas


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
