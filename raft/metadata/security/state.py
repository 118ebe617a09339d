"""Users, ACL entries, tokens and quotas, as every node has them in its metadata image.

No password is stored, nor anything from which one could log in: a credential can only check a password.
"""

import math
from collections.abc import Mapping, Set as AbstractSet
from types import MappingProxyType
from typing import Annotated, Any, Literal

import msgspec

NAME_MAX = 255
"""Limit for the characters of a user's name."""
RESOURCE_MAX, PRINCIPAL_MAX, HOST_MAX = 1024, 512, 255
"""Limits for the characters in an ACL entry. Group ids may have 1,024."""
ITERATIONS_MIN, ITERATIONS_MAX = 4_096, 16_384
"""Limits of Kafka for the iterations of a credential."""

Mode = Literal["open", "trial", "on", "on-tls"]
"""``on-tls`` is mode ``on`` with TLS for other machines. A cluster that was in mode ``on`` before its release knew TLS
stays in that."""
Mechanism = Literal["SCRAM-SHA-256", "SCRAM-SHA-512"]
ResourceType = Literal["topic", "group", "cluster", "transactional-id", "delegation-token", "user"]
PatternType = Literal["literal", "prefixed"]
Operation = Literal[
    "all",
    "read",
    "write",
    "create",
    "delete",
    "alter",
    "describe",
    "cluster-action",
    "describe-configs",
    "alter-configs",
    "idempotent-write",
    "create-tokens",
    "describe-tokens",
    "two-phase-commit",
]
Permission = Literal["allow", "deny"]

UserName = Annotated[str, msgspec.Meta(min_length=1, max_length=NAME_MAX)]
TokenDigest = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
"""SHA-256 of a token, which is 32 random bytes."""
_Key = Annotated[bytes, msgspec.Meta(min_length=32, max_length=64)]


class Credential(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The values with which a server checks a password by SCRAM (RFC 5802). They are never printed."""

    mechanism: Mechanism
    salt: Annotated[bytes, msgspec.Meta(min_length=1, max_length=255)]
    iterations: Annotated[int, msgspec.Meta(ge=ITERATIONS_MIN, le=ITERATIONS_MAX)]
    stored_key: _Key
    server_key: _Key

    def __repr__(self) -> str:
        return f"Credential({self.mechanism!r}, [hidden])"

    def __rich_repr__(self) -> list[tuple[str, Any]]:
        return [("mechanism", self.mechanism), ("keys", "[hidden]")]


class User(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A user. ``version`` is the index of the last change, so it also rises if the user is removed and added again."""

    version: int
    is_super: bool  # may do everything, whatever the ACLs are
    credentials: tuple[Credential, ...]  # at least one, sorted by mechanism, and one of each


class Token(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A token with which a program logs in as a user, until it expires."""

    user: str
    expires_at_ms: int


class AclEntry(
    msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, order=True, cache_hash=True, gc=False
):
    """One entry of the ACLs, with the fields of Kafka's AclBinding."""

    resource_type: ResourceType
    name: Annotated[str, msgspec.Meta(min_length=1, max_length=RESOURCE_MAX)]  # literal "*" is every name
    pattern_type: PatternType
    principal: Annotated[str, msgspec.Meta(max_length=PRINCIPAL_MAX)]  # such as User:alice; User:* is everybody
    host: Annotated[str, msgspec.Meta(min_length=1, max_length=HOST_MAX)]  # a client's IP address, or "*"
    operation: Operation
    permission: Permission


class Security(msgspec.Struct, frozen=True):
    """Users, ACLs and tokens of the cluster. Its mappings are never changed in place."""

    mode: Mode = "open"  # open: nothing is checked
    users: Mapping[str, User] = MappingProxyType({})
    acls: frozenset[AclEntry] = frozenset()
    tokens: Mapping[bytes, Token] = MappingProxyType({})  # by digest

    @property
    def shown_mode(self) -> Literal["open", "trial", "on"]:
        """The mode as people and clients know it."""
        return "on" if self.mode == "on-tls" else self.mode

    @property
    def is_on(self) -> bool:
        """Whether clients must log in and need permissions."""
        return self.mode in ("on", "on-tls")

    @property
    def needs_tls(self) -> bool:
        """Whether connections from other machines must use TLS."""
        return self.mode == "on-tls"


NO_SECURITY = Security()


class StoredSecurity(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The same in a snapshot, in a fixed order."""

    mode: Mode
    users: list[tuple[str, User]]
    acls: list[AclEntry]
    tokens: list[tuple[bytes, Token]]


def stored(security: Security) -> StoredSecurity | None:
    """Return the state in a fixed order, for snapshots and digests, or None if there is nothing to store."""
    if security == NO_SECURITY:
        return None
    return StoredSecurity(
        security.mode, sorted(security.users.items()), sorted(security.acls), sorted(security.tokens.items())
    )


def restored(found: StoredSecurity | None) -> Security:
    """Return the state that was stored."""
    if found is None:
        return NO_SECURITY
    return Security(found.mode, dict(found.users), frozenset(found.acls), dict(found.tokens))


# --- redaction of credentials -----------------------------------------------------------------------------------------

HIDDEN = "[hidden]"
_SECRETS = frozenset({"salt", "stored_key", "server_key"})


def without_secrets(value: Any) -> Any:
    """Return a command in JSON's types with ``[hidden]`` for each part of a credential."""
    if isinstance(value, dict):
        return {key: HIDDEN if key in _SECRETS else without_secrets(each) for key, each in value.items()}
    return [without_secrets(each) for each in value] if isinstance(value, list | tuple) else value


def may_have_secrets(data: bytes) -> bool:
    """Return whether bytes that are no command of this release could be one of a later release with credentials."""
    return any(name.encode() in data for name in _SECRETS)


# --- filters ----------------------------------------------------------------------------------------------------------
# Filters for ACL entries, with the meaning of Kafka's AclBindingFilter.


class AclFilter(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Selects entries. None stands for any value.

    With the pattern type ``match``, ``name`` is that of a resource, and the filter selects all entries that apply to
    it. Otherwise, ``name`` is that in the entry.
    """

    resource_type: ResourceType | None = None
    name: Annotated[str, msgspec.Meta(max_length=RESOURCE_MAX)] | None = None
    pattern_type: PatternType | Literal["match"] | None = None
    principal: Annotated[str, msgspec.Meta(max_length=PRINCIPAL_MAX)] | None = None
    host: Annotated[str, msgspec.Meta(max_length=HOST_MAX)] | None = None
    operation: Operation | None = None
    permission: Permission | None = None

    def matches(self, entry: AclEntry) -> bool:
        """Return whether the filter selects this entry."""
        return (
            self.principal in (None, entry.principal)
            and self.resource_type in (None, entry.resource_type)
            and self.operation in (None, entry.operation)
            and self.permission in (None, entry.permission)
            and self.host in (None, entry.host)
            and self._matches_pattern(entry)
        )

    def _matches_pattern(self, entry: AclEntry) -> bool:
        if self.pattern_type != "match":
            return self.pattern_type in (None, entry.pattern_type) and self.name in (None, entry.name)
        return self.name is None or applies_to(entry, self.name)


def applies_to(entry: AclEntry, name: str) -> bool:
    """Return whether the entry's pattern covers the resource with this name."""
    if entry.pattern_type == "prefixed":
        return name.startswith(entry.name)
    return entry.name in (name, "*")


def selected(acls: AbstractSet[AclEntry], wanted: AclFilter) -> list[AclEntry]:
    """Return the entries that a filter selects, in no particular order.

    A filter without None selects one entry at most, so the others are not scanned.
    """
    fields = msgspec.structs.astuple(wanted)
    if None not in fields and wanted.pattern_type != "match":
        exact = AclEntry(*fields)
        return [exact] if exact in acls else []
    return [entry for entry in acls if wanted.matches(entry)]


# --- quotas -----------------------------------------------------------------------------------------------------------
# Quotas: limits for users, clients and IP addresses, with Kafka's names. Each node applies them by itself.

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


def validation_error(change: QuotaChange) -> str | None:
    """Return why a change is refused, or None. The message is part of the replicated state."""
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
