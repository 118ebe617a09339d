"""The metadata image: the state on which the cluster agrees, as one immutable value (as Kafka's MetadataImage).

A request uses one image from start to end. ``replay`` creates the next image and does not change this one.
"""

import hashlib
import math
from collections.abc import Iterable, Iterator, Mapping, Set as AbstractSet
from types import MappingProxyType
from typing import Annotated, Any, Literal, NamedTuple

import msgspec

from ottla.log.model import BrokerEpoch, BrokerId, DirectoryId, LeaderEpoch, Offset, PartitionEpoch, TopicId, new_tuple
from ottla.log.remote_pointer import NO_POINTER, RemotePointer
from ottla.protocol.config_tables import CLUSTER_NAME
from ottla.protocol.mirrors import MIRROR_WRITER, TopicOrigin
from ottla.protocol.security.requests import (
    Mechanism as Mechanism,
    Operation as Operation,
    PatternType as PatternType,
    Permission as Permission,
    ResourceType as ResourceType,
    TokenDigest as TokenDigest,
)
from ottla.protocol.sites import NO_SITE, Site
from ottla.protocol.trash import UndeleteMark

from .array_pieces import LongArray, pieces

# --- users, ACLs and tokens -------------------------------------------------------------------------------------------
# Users, ACL entries, tokens and quotas, as every node has them in its metadata image.
#
# No password is stored, nor anything from which one could log in: a credential can only check a password.

NAME_MAX = 255
"""Limit for the characters of a user's name."""
RESOURCE_MAX, PRINCIPAL_MAX, HOST_MAX = 1024, 512, 255
"""Limits for the characters in an ACL entry. Group ids may have 1,024."""
ITERATIONS_MIN, ITERATIONS_MAX = 4_096, 16_384
"""Limits of Kafka for the iterations of a credential."""

Mode = Literal["open", "trial", "on", "on-tls"]
"""``on-tls`` is mode ``on``, with TLS required from other machines. Plain ``on`` remains from releases without TLS."""

UserName = Annotated[str, msgspec.Meta(min_length=1, max_length=NAME_MAX)]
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


class OldPassword(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A password that stays valid beside a new one. ``version`` is the user's version from before the rotation."""

    version: int
    credentials: tuple[Credential, ...]  # with the mechanisms, salts and iterations of the new ones


class User(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A user. ``version`` is the Raft index of its last change, so it also rises if the user is created again.

    ``user_id`` distinguishes it from other users that have had its name. Restores and mirrors copy it.
    """

    version: int
    is_super: bool  # may do everything, whatever the ACLs are
    credentials: tuple[Credential, ...]  # at least one, sorted by mechanism, and one of each
    old: OldPassword | None = None  # from feature level 5 on
    user_id: int = 0  # 0 for a founder's admin, and for users from before feature level 7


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
        """The security mode as it is shown to operators and clients: ``on-tls`` appears as ``on``."""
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
    """``Security`` as a snapshot stores it, with sorted lists."""

    mode: Mode
    users: list[tuple[str, User]]
    acls: list[AclEntry]
    tokens: list[tuple[bytes, Token]]


def stored(security: Security) -> StoredSecurity | None:
    """Return ``security`` with sorted lists, for snapshots and digests, or None if there is nothing to store."""
    if security == NO_SECURITY:
        return None
    return StoredSecurity(
        security.mode, sorted(security.users.items()), sorted(security.acls), sorted(security.tokens.items())
    )


def restored(found: StoredSecurity | None) -> Security:
    """Return the ``Security`` of a snapshot; the inverse of ``stored``."""
    if found is None:
        return NO_SECURITY
    return Security(found.mode, dict(found.users), frozenset(found.acls), dict(found.tokens))


# --- redaction of credentials -----------------------------------------------------------------------------------------

HIDDEN = "[hidden]"
_SECRETS = frozenset({"salt", "stored_key", "server_key"})


def without_secrets(value: Any) -> Any:
    """Copy a command, given as dicts and lists, with ``[hidden]`` in place of each credential's salt and keys."""
    if isinstance(value, dict):
        return {key: HIDDEN if key in _SECRETS else without_secrets(each) for key, each in value.items()}
    return [without_secrets(each) for each in value] if isinstance(value, list | tuple) else value


def may_have_secrets(data: bytes) -> bool:
    """Return whether an undecodable command may contain a credential, judging by the field names in its bytes."""
    return any(name.encode() in data for name in _SECRETS)


# --- filters ----------------------------------------------------------------------------------------------------------
# Filters for ACL entries, with the meaning of Kafka's AclBindingFilter.


class AclFilter(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A filter that selects ACL entries. None stands for any value.

    With the pattern type ``match``, ``name`` is that of a resource, and the filter selects all entries that apply to
    it. Otherwise, ``name`` must equal the entry's name.
    """

    resource_type: ResourceType | None = None
    name: Annotated[str, msgspec.Meta(max_length=RESOURCE_MAX)] | None = None
    pattern_type: PatternType | Literal["match"] | None = None
    principal: Annotated[str, msgspec.Meta(max_length=PRINCIPAL_MAX)] | None = None
    host: Annotated[str, msgspec.Meta(max_length=HOST_MAX)] | None = None
    operation: Operation | None = None
    permission: Permission | None = None

    def matches(self, entry: AclEntry) -> bool:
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
    """Return the ACL entries that match a filter, in no particular order. An exact filter needs no scan."""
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
"""To whom a quota applies: a user, a client id, both, or an IP address, as (type, name) pairs sorted by type.

An empty name is the default for all of that type that have no quota of their own.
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
    """Return why a quota change is invalid, or None. The message is replicated state, so it must not be reworded."""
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
    """Return the quotas of a snapshot; the inverse of ``stored_quotas``."""
    return {entity: dict(limits) for entity, limits in found}


# --- image ------------------------------------------------------------------------------------------------------------

RESULT_WINDOW = 256
"""Number of a broker's latest requests whose results are remembered."""

CHANGES_KEPT = 1_000
"""Number of clients' changes whose results are remembered. A retry after that many others counts as a new change."""

MIN_INSYNC_REPLICAS = "min.insync.replicas"
UNCLEAN_RECOVERY = "unclean.recovery"
"""Topic config. ``manual`` prevents that the last known leader becomes leader again by itself."""

ALL_BROKERS = ""
"""Key of the configs that apply to every broker without a value of its own."""


ANY_REPLICA = BrokerId(0)
"""Stands for the last known leader after a recovery of the quorum, which may not know the real one."""

KAFKA = "KAFKA"
"""Name of the listener for Kafka's protocol."""
KAFKA_EXTERNAL = "KAFKA_EXTERNAL"
"""Name of the listener for Kafka clients of another network, beside KAFKA."""
HTTP_EXTERNAL = "HTTP_EXTERNAL"
"""Name of the listener for the SDK and HTTP clients of another network."""


class Listener(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The address of a broker's listener for another protocol than HTTP, such as Kafka's."""

    name: Annotated[str, msgspec.Meta(min_length=1, max_length=32)]  # the protocol, such as KAFKA
    port: Annotated[int, msgspec.Meta(ge=1, le=65535)]
    # "": the host name that the client already uses for the responding broker
    host: Annotated[str, msgspec.Meta(max_length=255)] = ""


class Degradation(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Why the controller has demoted a broker. The first three fields are those of ``protocol.health.Outlier``."""

    cause: Annotated[str, msgspec.Meta(max_length=32)]
    evidence: Annotated[str, msgspec.Meta(max_length=1_000)]
    peer: BrokerId | None = None
    count: Annotated[int, msgspec.Meta(ge=1)] = 1  # its recent demotions, including this one

    @property
    def is_exclusive(self) -> bool:
        """Whether no other machine may be degraded meanwhile. A full disk is a fact, and no result of a comparison."""
        return self.cause not in ("new", "disk_full")


class Broker(msgspec.Struct, frozen=True, omit_defaults=True):
    """One registered broker."""

    broker_id: BrokerId
    broker_epoch: BrokerEpoch  # Raft index of its registration
    incarnation_id: str  # new at each process start; makes registration idempotent
    directory_id: DirectoryId
    host: str
    port: int
    rack: str | None
    fenced: bool  # leads no partition and is in no ISR
    draining: bool  # enters no ISR until it registers again
    fenced_index: int  # Raft index of the command that last fenced it; registration counts too
    drained: bool = False  # by an operator, also after restarts: it follows, and leads only what no other broker can
    listeners: tuple[Listener, ...] = ()
    # epochs that its disk may still have: the last one in which it was unfenced, and later ones
    disk_epochs: tuple[BrokerEpoch, ...] = ()
    machine: str = ""  # the machine that it may share with other brokers; "": it shares none
    eligible: bool = True  # whether it may become a voter of the quorum
    # A 16th field would change the header of its encoding, and so every digest, even if it is omitted.

    @property
    def degradation(self) -> Degradation | None:
        """Why the broker is degraded, or None. It then leads, and is in an ISR, only where it is needed."""
        return None

    @property
    def is_unreached(self) -> bool:
        """Whether the broker is new, and stays fenced because others cannot reach it."""
        return self.degradation is not None and self.degradation.cause == "new"

    def marked(self, mark: Degradation | None) -> "Broker":
        """Return this broker with another ``degradation``."""
        fields: dict[str, Any] = {name: getattr(self, name) for name in Broker.__struct_fields__}
        return Broker(**fields) if mark is None else MarkedBroker(**fields, mark=mark)

    @property
    def failure_domain(self) -> str | BrokerId:
        """The unit over which a partition's replicas are spread: the broker's machine if set, or else its id."""
        return self.machine or self.broker_id

    @property
    def active(self) -> bool:
        """Whether the broker is neither fenced nor draining, so that it may enter an ISR."""
        return not (self.fenced or self.draining)

    @property
    def never_served(self) -> bool:
        """Whether the broker has stayed fenced since it last registered, and so has served no partition."""
        return self.fenced and self.fenced_index == self.broker_epoch

    def listener(self, name: str) -> Listener | None:
        return next((listener for listener in self.listeners if listener.name == name), None)

    @property
    def willing(self) -> bool:
        """Whether the broker is active and neither drained nor degraded, and so is preferred as leader and replica."""
        return not (self.fenced or self.draining or self.drained) and self.degradation is None

    @property
    def reluctance(self) -> int:
        """The broker's rank in elections and placements: 0 if willing, then drained, degraded, and not active."""
        return 3 if not self.active else 2 if self.degradation is not None else int(self.drained)


class MarkedBroker(Broker, frozen=True, omit_defaults=True):
    """A degraded broker, from feature level 6 on. It is a subclass, so that other brokers keep their encoding."""

    mark: Degradation | None = None  # None only while a snapshot is decoded

    @property
    def degradation(self) -> Degradation | None:
        return self.mark


class Rules(NamedTuple):
    """Rules for a partition's ISR and its elections."""

    minimum: int  # smallest ISR with which the high watermark may advance
    goal: int = 0  # the same after the reassignment in progress
    last_known: bool = True  # whether the last known leader may lead again if ISR and ELR are empty


MoveReason = Literal["", "replace", "repair", "replication", "disk", "rack", "balance", "leader"]
"""Why the controller moves a partition by itself; see controller/balance_planner.py."""
REPAIRS = frozenset({"replace", "repair"})
DEFAULT_REPLICATION_FACTOR = 3


class Partition(msgspec.Struct, frozen=True, omit_defaults=True, gc=False, cache_hash=True):
    """The replicas of one partition, and their roles."""

    replicas: tuple[BrokerId, ...]  # the first is the preferred leader; replicas that a reassignment removes are last
    isr: tuple[BrokerId, ...]  # in the order of replicas; every member is unfenced
    elr: tuple[BrokerId, ...]  # eligible although not in sync (KIP-966), in the order of replicas
    last_known_leader: BrokerId | None  # the previous leader, or ANY_REPLICA; None while there is a leader
    leader: BrokerId | None
    leader_epoch: LeaderEpoch  # rises when the leader changes, also to None, and when a replica is removed
    partition_epoch: PartitionEpoch  # rises with every change
    adding: tuple[BrokerId, ...] = ()  # replicas that a reassignment adds (KIP-455)
    removing: tuple[BrokerId, ...] = ()  # replicas that are removed when the reassignment is complete
    offline: tuple[BrokerId, ...] = ()  # replicas that their running broker cannot serve (KIP-112)
    pinned: bool = False  # an operator has chosen the replicas; from level 3, as the next two fields
    move: MoveReason = ""  # of the reassignment in progress; "" if there is none, or if an operator has requested it
    original: tuple[BrokerId, ...] = ()  # the replicas before the reassignment in progress, if it has reordered them
    # Nobody has chosen the number of replicas, and the cluster was too small for the default; from level 7.
    has_default_factor: bool = False
    # Invariants: leader is None or in isr; isr and elr are disjoint and within replicas;
    # elr is empty when isr has min.insync members; adding and removing are disjoint and within replicas;
    # offline replicas are in neither isr nor elr.

    @property
    def target(self) -> tuple[BrokerId, ...]:
        """The replicas that remain after the reassignment in progress, or the current ones if there is none."""
        return tuple(each for each in self.replicas if each not in self.removing) if self.removing else self.replicas

    @property
    def original_replicas(self) -> tuple[BrokerId, ...]:
        """The replicas from before the reassignment in progress, or the current ones if there is none."""
        return self.original or tuple(replica for replica in self.replicas if replica not in self.adding)

    @property
    def under_replicated(self) -> bool:
        """Whether the ISR is smaller than the number of replicas, not counting those that a reassignment adds."""
        return len(self.isr) < len(self.replicas) - len(self.adding)

    @property
    def out_of_sync(self) -> list[BrokerId]:
        """The replicas outside the ISR, except those that a reassignment adds."""
        return [replica for replica in self.replicas if replica not in self.isr and replica not in self.adding]

    @property
    def reassigning(self) -> bool:
        return bool(self.adding or self.removing)

    @property
    def gains_replicas(self) -> bool:
        """Whether the controller adds replicas once there are enough machines, unless the partition is pinned."""
        return self.has_default_factor and len(self.target) < DEFAULT_REPLICATION_FACTOR


class Topic(msgspec.Struct, frozen=True, omit_defaults=True):
    """One topic. All its partitions are created with the same number of replicas."""

    name: str
    topic_id: TopicId
    partitions: tuple[Partition, ...]
    configs: dict[str, str]  # only explicitly set ones; never changed in place
    growths: tuple[tuple[int, ...], ...] = ()  # the end offsets at the last additions of partitions; from level 7

    @property
    def replication_factor(self) -> int:
        return len(self.partitions[0].target)

    @property
    def gains_replicas(self) -> bool:
        return any(partition.gains_replicas for partition in self.partitions)

    @property
    def is_being_undeleted(self) -> bool:
        return UndeleteMark.of(self.configs) is not None

    @property
    def mirror_writer(self) -> str:
        """The id of the mirror writer that alone may append to this topic, or "" if the topic is not mirrored."""
        return self.configs.get(MIRROR_WRITER, "")


class LogTruncation(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A mirror's truncation: the records from ``offset`` on that were written before ``leader_epoch`` are void."""

    leader_epoch: LeaderEpoch
    offset: Offset


StoredTruncations = list[tuple[TopicId, list[tuple[int, tuple[LogTruncation, ...]]]]]


class ResultWindow(msgspec.Struct, frozen=True):
    """Results of one broker epoch's latest requests, so that a retry gets the same result and is not executed again."""

    broker_epoch: BrokerEpoch
    highest: int  # highest sequence executed
    results: Mapping[int, bytes]  # by sequence, each in (highest - RESULT_WINDOW, highest]


DeletedTopic = tuple[Topic, list[tuple[int, RemotePointer]]]
"""A topic at its deletion, with its pointers in the order of their partitions."""


class RemoteStorage(msgspec.Struct, frozen=True):
    """The state of tiered storage. Its mappings are never changed in place.

    Each partition's RemotePointer is here and not in ``Partition``, so that uploads do not bump the partition epoch.
    """

    store_id: str = ""  # "": tiering has not begun
    reports: Mapping[BrokerId, str] = MappingProxyType({})  # until then, the id that each broker has read
    pointers: Mapping[TopicId, Mapping[int, RemotePointer]] = MappingProxyType({})
    deleted_topics: Mapping[TopicId, int] = MappingProxyType({})  # when the store was told of each; 0: not yet
    deleted_details: Mapping[TopicId, DeletedTopic] = MappingProxyType({})  # until then; not part of ``stored``

    def pointer(self, topic_id: TopicId, partition: int) -> RemotePointer:
        """Return a partition's RemotePointer, or the shared object NO_POINTER if it has none."""
        pointers = self.pointers.get(topic_id)
        return NO_POINTER if pointers is None else pointers.get(partition, NO_POINTER)

    def stored(self) -> LongArray | None:
        """Return this state in the layout of StoredRemoteStorage, for snapshots and digests; None if it is empty."""
        if not self.store_id and not self.reports:
            return None
        by_topic = ((topic_id, sorted(self.pointers[topic_id].items())) for topic_id in sorted(self.pointers))
        pointers = LongArray(len(self.pointers), by_topic)
        return LongArray.of(
            (self.store_id, sorted(self.reports.items()), pointers, sorted(self.deleted_topics.items()))
        )

    def stored_details(self) -> list[DeletedTopic]:
        return [each for _, each in sorted(self.deleted_details.items())]

    @classmethod
    def restored(cls, found: "StoredRemoteStorage | None", details: list[DeletedTopic]) -> "RemoteStorage":
        """Return the state that a snapshot has; the inverse of ``stored`` and ``stored_details``."""
        if found is None:
            return NO_REMOTE_STORAGE
        store_id, reports, pointers, deleted_topics = found
        by_topic = {topic_id: dict(each) for topic_id, each in pointers}
        deleted_details = {each[0].topic_id: each for each in details}
        return cls(store_id, dict(reports), by_topic, dict(deleted_topics), deleted_details)


StoredRemoteStorage = tuple[
    str, list[tuple[BrokerId, str]], list[tuple[TopicId, list[tuple[int, RemotePointer]]]], list[tuple[TopicId, int]]
]
NO_REMOTE_STORAGE = RemoteStorage()


class RemovedRange(NamedTuple):
    """The offsets that have left a partition, and the number of the first remote part that may have any of them."""

    start: int
    end: int
    first_part: int


class Removal(msgspec.Struct, frozen=True, array_like=True):
    """Trims, or a lowered retention. The ranges of the latter have no end, and are added by the partitions' leaders."""

    time_ms: int
    is_trim: bool
    ranges: dict[int, RemovedRange]


class TrashEntry(msgspec.Struct, frozen=True, array_like=True):
    """What the trash has of one topic. Its dictionaries are sorted, and are never changed in place."""

    topic: Topic  # as it was at its deletion; until then, only its name and id
    removals: tuple[Removal, ...] = ()
    deleted_ms: int | None = None  # set while it can be undeleted
    purged_ms: int | None = None
    pointers: dict[int, RemotePointer] = {}  # this and the next are those at the deletion
    origin: TopicOrigin | None = None

    @property
    def is_needed(self) -> bool:
        return bool(self.removals) or self.deleted_ms is not None or self.purged_ms is not None

    def removed(self, partition: int) -> RemovedRange | None:
        """Return the range that covers all removals from a partition, or None."""
        if not (ranges := [each.ranges[partition] for each in self.removals if partition in each.ranges]):
            return None
        starts, ends, parts = zip(*ranges, strict=True)
        return RemovedRange(min(starts), max(ends), min(parts))

    def awaits_start(self, partition: int) -> bool:
        """Whether a lowered retention must wait until the partition's leader has stored its log start offset."""
        return any(not each.is_trim and partition not in each.ranges for each in self.removals)


class MetadataImage(msgspec.Struct, frozen=True):
    """All metadata after the command at Raft index ``index``. Its mappings are never changed in place."""

    index: int = 0
    cluster_id: str | None = None
    feature_level: int = 1
    brokers: Mapping[BrokerId, Broker] = MappingProxyType({})
    topics: Mapping[str, Topic] = MappingProxyType({})
    topic_names: Mapping[TopicId, str] = MappingProxyType({})
    next_producer_id: int = 0
    results: Mapping[BrokerId, ResultWindow] = MappingProxyType({})
    node_ids: Mapping[DirectoryId, BrokerId] = MappingProxyType({})  # of observers; never reused
    changes: Mapping[str, bytes] = MappingProxyType({})  # results by the ids of clients' changes, oldest first
    # by broker number or ALL_BROKERS; only explicitly set ones
    broker_configs: Mapping[str, dict[str, str]] = MappingProxyType({})
    retired: frozenset[DirectoryId] = frozenset()  # data directories of decommissioned nodes, from feature level 2 on
    group_configs: Mapping[str, dict[str, str]] = MappingProxyType({})  # by group id; only explicitly set ones
    # the feature level whose commands may be proposed; below feature_level until all members have the downgrade guard
    open_level: int = 1
    security: Security = NO_SECURITY
    quotas: Quotas = NO_QUOTAS
    # for absent brokers, the one that has joined at the same address with an empty disk; from feature level 3 on
    successors: Mapping[BrokerId, BrokerId] = MappingProxyType({})
    remote: RemoteStorage = NO_REMOTE_STORAGE  # from feature level 3 on
    origins: Mapping[TopicId, TopicOrigin] = MappingProxyType({})  # from feature level 5 on, as the next
    # By topic and partition, with rising epochs and offsets. They stay, since a replica may be away for any time.
    truncations: Mapping[TopicId, Mapping[int, tuple[LogTruncation, ...]]] = MappingProxyType({})
    trash: Mapping[TopicId, TrashEntry] = MappingProxyType({})  # from feature level 6 on, as the next
    site: Site = NO_SITE

    def holds_retention(self, topic_id: TopicId, partition: int) -> bool:
        """Whether retention must delete nothing yet; see ``TrashEntry.awaits_start``."""
        return (entry := self.trash.get(topic_id)) is not None and entry.awaits_start(partition)

    def topic_by_id(self, topic_id: TopicId) -> Topic | None:
        name = self.topic_names.get(topic_id)
        return None if name is None else self.topics[name]

    def partition(self, topic_id: TopicId, partition: int) -> Partition | None:
        topic = self.topic_by_id(topic_id)
        if topic is None or not 0 <= partition < len(topic.partitions):
            return None
        return topic.partitions[partition]

    def truncations_of(self, topic_id: TopicId, partition: int) -> tuple[LogTruncation, ...]:
        """Return the truncations that each replica of a partition must have applied, the oldest first."""
        of_topic = self.truncations.get(topic_id)
        return () if of_topic is None else of_topic.get(partition, ())

    @property
    def name(self) -> str:
        """The name that an operator has given the cluster, or else its id."""
        return self.broker_configs.get(ALL_BROKERS, {}).get(CLUSTER_NAME) or self.cluster_id or ""

    def min_insync(self, topic: Topic, partition: Partition | None = None) -> int:
        """Return the effective min.insync.replicas: the smallest ISR with which the high watermark may advance."""
        if partition is not None:
            return self.rules(topic, partition).minimum
        return min_insync(topic.configs, topic.replication_factor, self.broker_configs.get(ALL_BROKERS, {}))

    def rules(self, topic: Topic, partition: Partition) -> Rules:
        return rules_of(partition, topic.configs, self.broker_configs.get(ALL_BROKERS, {}))

    def digest(self) -> bytes:
        """Return a 32-byte hash of the image's content, which does not depend on the order of its mappings."""
        *_, digest = self.digest_steps()
        assert digest is not None
        return digest

    def digest_steps(self) -> Iterator[bytes | None]:
        """Compute the digest in steps of a few milliseconds. The last one yields it, and the others None."""
        hashed = hashlib.blake2b(digest_size=32)
        for piece in pieces(_canonical(self)):
            hashed.update(piece)
            yield None
        yield hashed.digest()


def min_insync(configs: Mapping[str, str], replication_factor: int, defaults: Mapping[str, str]) -> int:
    """Return the effective min.insync.replicas of a topic, at most its replication factor.

    It is the topic's own value, else the cluster's, else 2 with at least three replicas and 1 with fewer.
    """
    configured = configs.get(MIN_INSYNC_REPLICAS, defaults.get(MIN_INSYNC_REPLICAS))
    wanted = int(configured) if configured is not None else (2 if replication_factor >= 3 else 1)
    return min(wanted, replication_factor)


def rules_of(partition: Partition, configs: Mapping[str, str], defaults: Mapping[str, str]) -> Rules:
    """Return a partition's min ISR and election rules, from its topic's configs and the cluster-wide defaults.

    If a reassignment changes the number of replicas, the smaller number counts, so that requesting more replicas never
    stops writes to the current ones.
    """
    goal = min_insync(configs, len(partition.target), defaults)
    factor = min(len(partition.target), len(partition.original_replicas)) if partition.reassigning else 0
    minimum = min_insync(configs, factor, defaults) if factor else goal
    last_known = configs.get(UNCLEAN_RECOVERY, defaults.get(UNCLEAN_RECOVERY)) != "manual"
    return new_tuple(Rules, (minimum, goal, last_known))


def ordered_topics(image: MetadataImage) -> Iterator[Topic]:
    """Yield the topics sorted by name, so that the order does not depend on the image's history."""
    yield from map(image.topics.__getitem__, sorted(image.topics))


def empty_image(cluster_id: str | None = None, level: int = 1, *, is_secured: bool = False) -> MetadataImage:
    """Return the image before a cluster's first command, from the settings that its founding nodes agreed on."""
    security = Security(mode="on-tls") if is_secured else NO_SECURITY
    return MetadataImage(cluster_id=cluster_id, feature_level=level, open_level=level, security=security)


def _canonical(image: MetadataImage) -> LongArray:
    """Return the image's fields in a canonical form for the digest.

    Mappings become sorted lists, because their order differs between a replay of the log and a loaded snapshot.
    """
    topics = (
        (topic.name, topic.topic_id, topic.partitions, sorted(topic.configs.items()), *topic.growths)
        for topic in ordered_topics(image)
    )
    names = ((topic_id, image.topic_names[topic_id]) for topic_id in _sorted_later(image.topic_names))
    results = [
        (broker, window.broker_epoch, window.highest, sorted(window.results.items()))
        for broker, window in sorted(image.results.items())
    ]
    later = [  # fields of later formats are included only if they, or later ones, are not empty
        sorted(image.node_ids.items()),
        list(image.changes.items()),
        sorted((name, sorted(configs.items())) for name, configs in image.broker_configs.items()),
        sorted(image.retired),
        image.open_level if image.open_level > 1 else None,
        sorted((name, sorted(configs.items())) for name, configs in image.group_configs.items()),
        stored(image.security),
        stored_quotas(image.quotas),
        sorted(image.successors.items()),
        image.remote.stored(),
        image.remote.stored_details(),
        *stored_tail(image),
    ]
    while later and not later[-1]:
        later.pop()
    fields = [
        image.index,
        image.cluster_id,
        image.feature_level,
        [broker for _, broker in sorted(image.brokers.items())],
        LongArray(len(image.topics), topics),
        LongArray(len(image.topic_names), names),
        image.next_producer_id,
        results,
        *later,
    ]
    return LongArray.of(fields)


def stored_tail(image: MetadataImage) -> tuple[LongArray | Site, ...]:
    """Return the origins, truncations, trash and site for snapshots and digests, without empty ones at the end."""
    origins, truncations, trash = image.origins, image.truncations, image.trash
    count = 4 if image.site.version else 3 if trash else 2 if origins or truncations else 0
    return (
        LongArray(len(origins), ((each, _stored_ancestor(origins[each])) for each in _sorted_later(origins))),
        LongArray(len(truncations), ((each, sorted(truncations[each].items())) for each in _sorted_later(truncations))),
        LongArray(len(trash), (_stored_entry(trash[each]) for each in _sorted_later(trash))),
        image.site,
    )[:count]


def _stored_ancestor(origin: TopicOrigin | None) -> object:
    """Leave out a missing descent, so that the digest below feature level 7 is that of release 0.5.0."""
    return msgspec.structs.astuple(origin)[:-1] if origin and origin.descent is None else origin


def _stored_entry(entry: TrashEntry) -> tuple[object, ...]:
    return *msgspec.structs.astuple(entry)[:-1], _stored_ancestor(entry.origin)


def _sorted_later(keys: Iterable[TopicId]) -> Iterator[TopicId]:
    """Yield the keys in order, sorting them only when the first one is requested."""
    yield from sorted(keys)
