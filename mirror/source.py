"""Reads the topics, offsets, groups and settings of a cluster through Kafka's protocol.

The versions of these requests are those of Apache Kafka 3.1, the first release that fetches by topic id.
"""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Literal, NamedTuple
from uuid import UUID

from ottla.broker.kafka.codec.acls import OPERATIONS, PATTERN_TYPES, PERMISSIONS, RESOURCE_TYPES
from ottla.client.errors import OttlaError
from ottla.common.messages import some_of
from ottla.common.randomness import RandomSource
from ottla.protocol.addresses import Address
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import CLASSIC, PIECE, SHARE, pieces
from ottla.protocol.mirror_state import GroupPosition
from ottla.protocol.primitives import topic_id_of
from ottla.protocol.security.requests import AclEntry
from ottla.protocol.subscriptions import decode_assignment_by_topic

from .kafka_client import BrokerConnections, NotSupported, SourceUnavailable, refusal
from .settings import MirrorSettings

Key = tuple[str, int]
"""A topic's name, and the number of one of its partitions."""
QuotaEntity = tuple[tuple[str, str], ...]

TOPIC, BROKER, GROUP = 2, 4, 32
"""The types of resources that have configs."""
_OWN_CONFIG_SOURCES = (1, 8)  # DYNAMIC_TOPIC_CONFIG and DYNAMIC_GROUP_CONFIG
_WRITE, _DESCRIBE = 1 << 4, 1 << 8
_ANY = 1
_TIMESTAMPS = {"start": -2, "end": -1}
READING_PROTOCOLS = ("", "consumer", "share", "streams")
"""Groups of other protocol types, such as those of Kafka Connect's workers, have no offsets."""
CONFIGS_AT_ONCE, GROUPS_AT_ONCE = 100, 200
_NEEDED_VERSIONS = {
    "fetch": 13,
    "list_offsets": 6,
    "list_groups": 4,
    "find_coordinator": 4,
    "offset_fetch": 8,
    "describe_configs": 4,
    "describe_cluster": 0,
}
_OTHER_WAY = "copy from it with the connector kafka-source, which gives records new offsets."


class SourceTopic(NamedTuple):
    """A topic of the source. A partition without a leader has the leader -1."""

    name: str
    uuid: UUID
    leaders: tuple[int, ...]
    leader_epochs: tuple[int, ...]
    replication_factor: int
    is_internal: bool

    @property
    def topic_id(self) -> str:
        """The id as Kafka's tools show it."""
        return topic_id_of(self.uuid.bytes)


class SourceGroup(NamedTuple):
    """A group of the source. ``group_type`` is classic, consumer, share or streams."""

    group_id: str
    group_type: str
    has_members: bool


class ResourceConfigs(NamedTuple):
    """A resource's effective configs (``values``), and the names of those set on it, not inherited (``own``)."""

    values: dict[str, str]
    own: frozenset[str]
    hidden: frozenset[str] = frozenset()  # those that are listed without a value


class SourceCluster:
    """A client of the source over Kafka's protocol. Methods raise OttlaError, retriable for a temporary failure."""

    def __init__(self, settings: MirrorSettings, rng: RandomSource) -> None:
        self.kafka = BrokerConnections(settings, rng)
        self.rack = settings.rack
        self.cluster_id = ""
        self.topics: dict[str, SourceTopic] = {}  # as ``refresh`` found them
        self.share_lags: dict[str, dict[Key, int]] = {}  # as ``progress`` found them; -1: unknown
        self._refreshing = asyncio.Lock()

    def close(self) -> None:
        self.kafka.close()

    async def refresh(self) -> None:
        """Reload the source's metadata: its brokers, and all topics that the user may describe."""
        async with self._refreshing:
            found = await self._metadata(None)
            if self.cluster_id and found.cluster_id != self.cluster_id:
                raise OttlaError(f"another cluster, {found.cluster_id}, responds in place of {self.cluster_id}.")
            self._check_supported(found.topics)
            self.cluster_id = found.cluster_id
            self.kafka.brokers = {each.node_id: Address(each.host, each.port) for each in found.brokers}
            self.topics = {each.name: _topic(each) for each in found.topics if each.partitions}

    def _check_supported(self, topics: Iterable[Any]) -> None:
        """Raise NotSupported for a source that responds like Kafka 3.1, but lacks some of its features."""
        if lacking := [
            f"{api.title().replace('_', '')} {version}"
            for api, version in _NEEDED_VERSIONS.items()
            if not self.kafka.supports(api, version)
        ]:
            problem = (
                f"a mirror needs the requests and topic ids of Kafka 3.1, but the source lacks {some_of(lacking)}."
            )
            raise NotSupported(problem, hint=f"Upgrade it, or {_OTHER_WAY}")
        if names := sorted(each.name for each in topics if each.partitions and each.topic_id is None):
            hint = f"Raise its inter.broker.protocol.version to 3.1 or later, or {_OTHER_WAY}"
            raise NotSupported(f"a mirror needs topic ids, but the source has none for {some_of(names)}.", hint=hint)

    async def _metadata(self, names: Iterable[str] | None, *, with_operations: bool = False) -> Any:
        topics = None if names is None else [{"topic_id": None, "name": name} for name in names]
        try:
            return await self.kafka.ask_any(
                "metadata",
                12,
                topics=topics,
                allow_auto_topic_creation=False,
                include_topic_authorized_operations=with_operations,
            )
        except NotSupported as error:
            hint = "Copy from an older one with the connector kafka-source."
            raise NotSupported("a mirror needs Apache Kafka 3.1 or later, or Ottla.", hint=hint) from error

    async def may_describe_all(self) -> tuple[bool, bool]:
        """Return whether the user may describe (all topics, all groups). If not, listings are silently incomplete."""
        probe = await self._metadata(["topic-that-shows-the-permissions-of-a-mirror"])
        cluster = await self.kafka.ask_any("describe_cluster", 0, include_cluster_authorized_operations=True)
        sees_groups = not cluster.error_code and bool(cluster.cluster_authorized_operations & _DESCRIBE)
        return probe.topics[0].error_code != ErrorCode.TOPIC_AUTHORIZATION_FAILED, sees_groups

    async def hidden_topics(self, acls: Iterable[AclEntry]) -> list[str]:
        """Return the topics and prefixes in these ACLs that the user may not describe."""
        names = sorted({each.name for each in acls if each.resource_type == "topic"} - self.topics.keys() - {"*"})
        found = [each for some in pieces(names, PIECE) for each in (await self._metadata(some)).topics]
        return sorted(each.name for each in found if each.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED)

    async def unwritable(self, names: Iterable[str]) -> list[str]:
        """Return the topics to which the user may not write."""
        found = [
            each for some in pieces(names, PIECE) for each in (await self._metadata(some, with_operations=True)).topics
        ]
        return sorted(each.name for each in found if not each.topic_authorized_operations & _WRITE)

    def leader(self, key: Key) -> int:
        topic = self.topics.get(key[0])
        return topic.leaders[key[1]] if topic is not None and key[1] < len(topic.leaders) else -1

    async def offsets(self, keys: Iterable[Key], which: Literal["start", "end"]) -> dict[Key, int]:
        """Return the log start offsets or the high watermarks. Partitions whose request fails are omitted."""
        by_leader: defaultdict[int, list[Key]] = defaultdict(list)
        for key in keys:
            by_leader[self.leader(key)].append(key)
        found: dict[Key, int] = {}
        topics = self.topics

        async def ask(leader: int) -> None:
            for some in pieces(by_leader[leader], 5 * PIECE):
                wanted = [
                    {"name": name, "partitions": [_offset_query(topics[name], number, which) for number in numbers]}
                    for name, numbers in by_topic(some).items()
                ]
                try:
                    response = await self.kafka.ask(
                        leader, "list_offsets", 6, replica_id=-1, isolation_level=0, topics=wanted
                    )
                except SourceUnavailable:
                    return
                for topic in response.topics:
                    valid = (each for each in topic.partitions if not each.error_code and each.offset >= 0)
                    found.update(((topic.name, each.partition_index), each.offset) for each in valid)

        await asyncio.gather(*(ask(leader) for leader in by_leader if leader >= 0))
        return found

    # --- groups ------------------------------------------------------------------------------------------------------

    async def groups(self) -> list[SourceGroup]:
        """Return the source's consumer, share and streams groups that the user may describe."""

        async def ask(broker: int) -> Any:
            try:
                response = await self.kafka.ask(broker, "list_groups", 5, states_filter=(), types_filter=())
            except NotSupported:
                response = await self.kafka.ask(broker, "list_groups", 4, states_filter=())
            if response.error_code:
                raise refusal(response.error_code, "the list of groups")
            return response.groups

        listed = await asyncio.gather(*map(ask, self.kafka.brokers))
        return [
            SourceGroup(
                each.group_id,
                getattr(each, "group_type", "classic").lower(),
                each.group_state not in ("Empty", "Dead"),
            )
            for groups in listed
            for each in groups
            if each.protocol_type in READING_PROTOCOLS
        ]

    async def coordinators(self, groups: Iterable[str]) -> dict[str, int | OttlaError]:
        """Return the coordinator of each group, or its non-retriable error."""
        found: dict[str, int | OttlaError] = {}
        for some in pieces(groups, PIECE):
            response = await self.kafka.ask_any("find_coordinator", 4, key_type=0, coordinator_keys=some)
            for each in response.coordinators:
                found[each.key] = _lasting(each.error_code, f"the group {each.key}") or each.node_id
        return found

    async def progress(
        self, groups: Iterable[SourceGroup], coordinators: Mapping[str, int | OttlaError]
    ) -> dict[str, list[GroupPosition] | OttlaError]:
        """Return each group's committed offsets (a share group's start offsets), or its non-retriable error."""
        found: dict[str, list[GroupPosition] | OttlaError] = {}
        requests: defaultdict[tuple[int, bool], list[str]] = defaultdict(list)
        for group in groups:
            if isinstance(coordinator := coordinators[group.group_id], OttlaError):
                found[group.group_id] = coordinator
            else:
                requests[coordinator, group.group_type == SHARE].append(group.group_id)

        async def ask(broker: int, is_share: bool) -> None:
            for some in pieces(requests[broker, is_share], GROUPS_AT_ONCE):
                wanted = [{"group_id": group, "topics": None} for group in some]
                asked = self._share_offsets if is_share else partial(self.kafka.ask, api="offset_fetch", version=8)
                for each in (await asked(broker, groups=wanted)).groups:
                    found[each.group_id] = _progress(each, is_share=is_share)

        self.share_lags = {}
        await asyncio.gather(*(ask(*each) for each in requests))
        return found

    async def assigned_topics(self, groups: Iterable[SourceGroup]) -> dict[str, set[str]]:
        """Return the topics that the members of classic and consumer groups read, as far as the source shows them."""
        types = {g.group_id: g.group_type for g in groups if g.has_members and g.group_type in (CLASSIC, "consumer")}
        requests: defaultdict[tuple[int, str], list[str]] = defaultdict(list)
        for group, coordinator in (await self.coordinators(types)).items():
            if not isinstance(coordinator, OttlaError):
                requests[coordinator, types[group]].append(group)
        found: dict[str, set[str]] = {}
        for (broker, group_type), names in requests.items():
            for some in pieces(names, GROUPS_AT_ONCE):
                with suppress(NotSupported):
                    found |= await self._assignments(broker, group_type, some)
        return found

    async def _assignments(self, broker: int, group_type: str, names: Collection[str]) -> dict[str, set[str]]:
        ask = partial(self.kafka.ask, broker, include_authorized_operations=False)
        if group_type == CLASSIC:
            return {
                group.group_id: {topic for each in group.members for topic in _assigned(each.member_assignment)}
                for group in (await ask("describe_groups", 5, groups=names)).groups
            }
        return {
            group.group_id: {topic.topic_name for each in group.members for topic in each.assignment.topic_partitions}
            for group in (await ask("consumer_group_describe", 0, group_ids=names)).groups
        }

    async def _share_offsets(self, broker: int, groups: list[Any]) -> Any:
        try:
            response = await self.kafka.ask(broker, "describe_share_group_offsets", 1, groups=groups)
        except NotSupported:  # before Kafka 4.2
            return await self.kafka.ask(broker, "describe_share_group_offsets", 0, groups=groups)
        for group in response.groups:
            lags = {(t.topic_name, each.partition_index): each.lag for t in group.topics for each in t.partitions}
            self.share_lags[group.group_id] = lags
        return response

    # --- settings ----------------------------------------------------------------------------------------------------

    async def configs(self, kind: int, names: Collection[str]) -> dict[str, ResourceConfigs | OttlaError]:
        """Return the configs of each named resource of Kafka's resource type ``kind``, or that resource's error."""
        found: dict[str, ResourceConfigs | OttlaError] = {}
        for some in pieces(names, CONFIGS_AT_ONCE):
            wanted = [{"resource_type": kind, "resource_name": name, "configuration_keys": None} for name in some]
            if kind == BROKER:  # only the broker itself knows its static configs
                response = await self.kafka.ask(int(some[0]), "describe_configs", 4, resources=wanted)
            else:
                response = await self.kafka.ask_any("describe_configs", 4, resources=wanted)
            for each in response.results:
                name, known = each.resource_name, [config for config in each.configs if config.value is not None]
                own = frozenset(config.name for config in known if config.config_source in _OWN_CONFIG_SOURCES)
                hidden = frozenset(c.name for c in each.configs if c.value is None)
                found[name] = (
                    refusal(each.error_code, f"the configs of {name}")
                    if each.error_code
                    else ResourceConfigs({config.name: config.value for config in known}, own, hidden)
                )
        return found

    async def acls(self) -> set[AclEntry] | None:
        """Return all ACL entries, or None if the cluster has no authorizer."""
        texts = dict.fromkeys(("resource_name_filter", "principal_filter", "host_filter"))
        kinds = dict.fromkeys(("resource_type_filter", "pattern_type_filter", "operation", "permission_type"), _ANY)
        response = await self.kafka.ask_any("describe_acls", 2, **texts, **kinds)
        if response.error_code.name == "security_disabled":
            return None
        if response.error_code:
            raise refusal(response.error_code, "the ACLs")
        try:
            return {_acl(resource, each) for resource in response.resources for each in resource.acls}
        except KeyError as error:
            raise OttlaError(f"an ACL of the source has the unknown type or operation {error}.") from error

    async def quotas(self) -> dict[QuotaEntity, dict[str, float]]:
        """Return the client quotas of all entities. The entity name "" stands for the default entity."""
        response = await self.kafka.ask_any("describe_client_quotas", 1, components=(), strict=False)
        if response.error_code:
            raise refusal(response.error_code, "the quotas")
        return {
            tuple(sorted((part.entity_type, part.entity_name or "") for part in each.entity)): {
                limit.key: limit.value for limit in each.values
            }
            for each in response.entries or ()
        }

    async def user_names(self) -> set[str]:
        """Return the names of the users with SCRAM credentials. Kafka does not reveal the credentials themselves."""
        response = await self.kafka.ask_any("describe_user_scram_credentials", 0, users=None)
        if response.error_code:
            raise refusal(response.error_code, "the users")
        return {each.user for each in response.results if not each.error_code}


def by_topic(keys: Iterable[Key]) -> dict[str, list[int]]:
    """Group (topic, partition number) pairs into a list of partition numbers for each topic."""
    found: dict[str, list[int]] = {}
    for name, number in keys:
        found.setdefault(name, []).append(number)
    return found


def _topic(described: Any) -> SourceTopic:
    partitions = sorted(described.partitions, key=lambda each: each.partition_index)
    return SourceTopic(
        described.name,
        described.topic_id,
        tuple(each.leader_id for each in partitions),
        tuple(each.leader_epoch for each in partitions),
        min(len(each.replica_nodes) for each in partitions),  # a partition that moves has more
        described.is_internal,
    )


def _assigned(assignment: bytes) -> list[str]:
    """Return the topics of a classic member's assignment. It has none during a rebalance, or in another format."""
    try:
        return [topic for topic, _ in decode_assignment_by_topic(assignment)]
    except ValueError:
        return []


def _offset_query(topic: SourceTopic, number: int, which: str) -> dict[str, int]:
    epoch = topic.leader_epochs[number]
    return {"partition_index": number, "current_leader_epoch": epoch, "timestamp": _TIMESTAMPS[which]}


def _lasting(error: Any, what: str) -> OttlaError | None:
    """Convert a Kafka error code to an OttlaError, or to None for success. A retriable error is raised instead."""
    if error and error.retriable:
        raise refusal(error, what)
    return refusal(error, what) if error else None


def _progress(group: Any, *, is_share: bool) -> list[GroupPosition] | OttlaError:
    what, found = f"the offsets of the group {group.group_id}", []
    if group.error_code == ErrorCode.GROUP_ID_NOT_FOUND:
        return []
    if error := _lasting(group.error_code, what):
        return error
    for topic in group.topics:
        for each in topic.partitions:
            if each.error_code in (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID):
                continue
            if error := _lasting(each.error_code, what):
                return error
            if is_share:
                found.append(GroupPosition(topic.topic_name, each.partition_index, each.start_offset))
            else:
                found.append(
                    GroupPosition(topic.name, each.partition_index, each.committed_offset, each.metadata or "")
                )
    return [each for each in found if each.offset >= 0]


def _acl(resource: Any, entry: Any) -> AclEntry:
    return AclEntry(
        RESOURCE_TYPES[resource.resource_type],
        resource.resource_name,
        PATTERN_TYPES[resource.pattern_type],
        entry.principal,
        entry.host,
        OPERATIONS[entry.operation],
        PERMISSIONS[entry.permission_type],
    )
