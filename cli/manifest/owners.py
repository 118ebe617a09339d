"""Recognizes the topics that nodes, mirrors, Streams and Connect manage, and that a manifest leaves alone."""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from ottla.client.client import Client
from ottla.common.command_errors import check_complete
from ottla.common.connect_topics import OFFSETS_TOPIC, OWN_OFFSETS_PREFIX, TABLES_TOPIC
from ottla.common.streams_topics import (
    CHANGELOG_SUFFIX,
    REGISTRY_MESSAGE_BYTES,
    REGISTRY_SUFFIX,
    REPARTITION_SUFFIX,
    application_of,
)
from ottla.connect.tasks.source.offset_store import OFFSETS_PARTITIONS
from ottla.connect.workers.groups import SLOTS, group_of
from ottla.mirror.removal import is_saved
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.mirrors import mirror_in
from ottla.raft.metadata.config_tables import RESTORE_BACKUP

_OF_STREAMS = (CHANGELOG_SUFFIX, REPARTITION_SUFFIX)


class ClusterTopics(NamedTuple):
    """The topics that the user may see, and the owners of those that have one."""

    topics: dict[str, TopicMetadata]
    owners: dict[str, str]


async def list_topics(client: Client) -> ClusterTopics:
    """Return the current topics. The number of requests does not depend on theirs."""
    topics = {each.name: each for each in await client.admin.list_topics(current=True)}
    groups: list[str] = []
    if any(name.endswith(_OF_STREAMS) and not application_of(name, topics) for name in topics):
        listed = await client.admin.list_groups()  # Kafka Streams has no worker registry, only a group
        check_complete(listed.unanswered, "Streams applications")
        groups = [each.group_id for each in listed.groups]
    owners = {name: owner for name, each in topics.items() if (owner := _owner(each, topics, groups))}
    return ClusterTopics(topics, owners)


def _owner(topic: TopicMetadata, topics: Mapping[str, TopicMetadata], groups: Collection[str]) -> str | None:
    name, configs = topic.name, topic.configs
    if name in INTERNAL_TOPICS:
        return "the nodes"
    if mirror_in(configs) or is_saved(name):
        return "a mirror"
    if configs.get(RESTORE_BACKUP, "").startswith("restoring:"):
        return "a running restore or undelete"
    is_registry = name.endswith(REGISTRY_SUFFIX) and configs.get("max.message.bytes") == str(REGISTRY_MESSAGE_BYTES)
    has_group = name.endswith(_OF_STREAMS) and any(name.rpartition("-")[0].startswith(f"{it}-") for it in groups)
    if is_registry or has_group or application_of(name, topics):
        return "Streams"
    return "Connect" if _is_of_connect(topic, topics) else None


def _is_of_connect(topic: TopicMetadata, topics: Collection[str]) -> bool:
    name = topic.name
    if name in (OFFSETS_TOPIC, TABLES_TOPIC) or name.startswith(OWN_OFFSETS_PREFIX):
        return True
    group = group_of(name.rpartition("-")[0] or name)
    if name not in group[1:] or topic.configs.get("cleanup.policy") != "compact":
        return False
    # `ottla connect run` creates only the offsets topic, and a group may give all but its work topic other names.
    has_shape = (name, len(topic.partitions)) in ((group.offsets, OFFSETS_PARTITIONS), (group.work, SLOTS))
    return has_shape or sum(each in topics for each in group[1:]) >= 3
