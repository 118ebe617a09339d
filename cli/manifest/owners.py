"""Recognizes the topics that nodes, mirrors, Streams and Connect manage, and that a manifest leaves alone."""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from ottla.client.client import Client
from ottla.common import kafka_streams
from ottla.common.command_errors import check_complete
from ottla.common.owners import owner_of
from ottla.mirror.removal import is_saved
from ottla.protocol.config_tables import RESTORE_BACKUP
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.mirrors import mirror_in


class ClusterTopics(NamedTuple):
    """The topics that the user may see, and the owners of those that have one."""

    topics: dict[str, TopicMetadata]
    owners: dict[str, str]


async def list_topics(client: Client) -> ClusterTopics:
    """Return the current topics. The number of requests does not depend on theirs."""
    topics = {each.name: each for each in await client.admin.list_topics(current=True)}
    groups: list[str] = []
    if any(kafka_streams.may_be_internal(name, each.configs) for name, each in topics.items()):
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
    if (owner := owner_of(name, topics)) is not None:
        return owner.title if owner.is_internal else None
    is_of_java = kafka_streams.may_be_internal(name, configs) and kafka_streams.has_application(name, groups)
    return "Kafka Streams" if is_of_java else None
