"""Quotas: limits for users, clients and IP addresses, with Kafka's names. Each node applies them by itself."""

import math
from collections.abc import Mapping
from types import MappingProxyType
from typing import Annotated, Literal

import msgspec

from .state import HOST_MAX

EntityType = Literal["client-id", "ip", "user"]
EntityName = Annotated[str, msgspec.Meta(max_length=HOST_MAX)]
QuotaEntity = tuple[tuple[EntityType, EntityName], ...]
"""Those for whom a quota counts: a user, a client id, both, or an IP address. Sorted by type.

An empty name stands for each one that has no quota of its own.
"""
ANY = ""

PRODUCE, CONSUME = "producer_byte_rate", "consumer_byte_rate"
REQUESTS, MUTATIONS = "request_percentage", "controller_mutation_rate"
CONNECTIONS = "connection_creation_rate"
QUOTAS_MAX = 10_000

Quotas = Mapping[QuotaEntity, Mapping[str, float]]
"""The limits of each entity, by name: bytes or partitions or connections a second, and per cent of one core."""
NO_QUOTAS: Quotas = MappingProxyType({})

_OF_IP = frozenset({CONNECTIONS})
_OF_OTHERS = frozenset({PRODUCE, CONSUME, REQUESTS, MUTATIONS})


class QuotaChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A change to the quotas of one entity. A limit of None is removed."""

    entity: Annotated[QuotaEntity, msgspec.Meta(max_length=3)]
    limits: Annotated[dict[Annotated[str, msgspec.Meta(max_length=64)], float | None], msgspec.Meta(max_length=8)]


def why_illegal(change: QuotaChange) -> str | None:
    """Return why a change is refused, or None. The words are part of the replicated state."""
    types = [kind for kind, _ in change.entity]
    if types not in (["user"], ["client-id"], ["client-id", "user"], ["ip"]):
        return "a quota is for a user, a client id, both, or an IP address"
    known = _OF_IP if types == ["ip"] else _OF_OTHERS
    for name, limit in change.limits.items():
        if name not in known:
            return f"there is no quota {name!a} for {' and '.join(types)}"
        if limit is not None and not 0 < limit < math.inf:
            return f"the quota {name} must be above 0"
    return None


def stored_quotas(quotas: Quotas) -> list[tuple[QuotaEntity, list[tuple[str, float]]]]:
    """Return the quotas in a fixed order, for snapshots and digests."""
    return [(entity, sorted(limits.items())) for entity, limits in sorted(quotas.items())]


def restored_quotas(found: list[tuple[QuotaEntity, list[tuple[str, float]]]]) -> Quotas:
    """Return the quotas that were stored."""
    return {entity: dict(limits) for entity, limits in found}
