"""Makes the topics into which a backup is restored, and finds out how far an earlier attempt came.

Until everything is restored, the topics have the config ``restore.backup=restoring:NAME`` and take no other records.
Then it becomes ``restored:NAME`` in all of them, before it is removed. So if one topic has that, all records are there.
"""

from collections.abc import Iterable, Mapping
from functools import partial
from typing import NamedTuple

from ottla.client.client import Client
from ottla.client.errors import OttlaError, TopicExists
from ottla.log.model import TopicId
from ottla.protocol.group_fields import SCHEMA_TOPIC
from ottla.raft.metadata.config_tables import RESTORE_BACKUP
from ottla.raft.metadata.image import Topic
from ottla.raft.metadata.queue_configs import RETENTION_GROUPS, groups_of

from .contents import LogManifest
from .together import together

RESTORING, RESTORED = "restoring:", "restored:"
OF_OLD_NODES = ("follower.replication.throttled.replicas", "leader.replication.throttled.replicas")
"""Configs that name nodes of the cluster that was backed up."""
AT_ONCE = 8


class RestoreTarget(NamedTuple):
    """A topic of a backup, and the name that it gets."""

    topic: Topic
    name: str
    logs: tuple[LogManifest, ...]


async def begin_topics(
    client: Client, backup: str, topics: Iterable[RestoreTarget], configs: Mapping[str, str], prefix: str = ""
) -> dict[str, TopicId] | None:
    """Make all topics, and return their new ids by name. None: an earlier attempt has restored all records.

    All but the registry get ``configs``, also those of an earlier attempt. Groups in their configs get ``prefix``.

    Raises TopicExists if another topic has one of the names. Nothing is changed then.
    """
    topics = list(topics)
    marks = await _marks(client)
    found = {each.name: marks[each.name] for each in topics if each.name in marks}

    async def configure_found() -> None:
        if configs:
            names = (name for name in found if name != SCHEMA_TOPIC)
            await together(AT_ONCE, (partial(client.admin.alter_topic_config, name, dict(configs)) for name in names))

    if RESTORED + backup in found.values():
        await configure_found()
        return None
    if taken := sorted(name for name, mark in found.items() if mark != RESTORING + backup):
        _, is_unfinished, other = marks[taken[0]].partition(":")
        half = f" The backup {other} was not restored completely." if is_unfinished else ""
        hint = "Restore beside it with --as PREFIX. Or remove it first: ottla topic rm " + taken[0]
        if taken[0] == SCHEMA_TOPIC and is_unfinished:  # it can be neither renamed nor removed
            hint = f"Finish that restore first, with --backup {other}"
        raise TopicExists(f"there is a topic {taken[0]} already, so nothing was restored.{half}", hint=hint)
    await configure_found()
    machines = count_machines(client)

    async def make(each: RestoreTarget) -> None:
        kept = {name: value for name, value in each.topic.configs.items() if name not in OF_OLD_NODES}
        if prefix and RETENTION_GROUPS in kept:
            kept[RETENTION_GROUPS] = ",".join(prefix + group for group in groups_of(kept[RETENTION_GROUPS]))
        await client.admin.create_topic(
            each.name,
            partitions=len(each.topic.partitions),
            replication=min(each.topic.replication_factor, machines),
            config={**kept, **({} if each.name == SCHEMA_TOPIC else configs), RESTORE_BACKUP: RESTORING + backup},
        )

    await together(AT_ONCE, (partial(make, each) for each in topics if each.name not in found))
    present = {topic.name: topic.topic_id for topic in await client.admin.list_topics(current=True)}
    ids: dict[str, TopicId] = {}
    for each in topics:
        topic_id = present.get(each.name)
        if topic_id is None:
            raise OttlaError(f"{each.name} was deleted while it was restored.")
        ids[each.name] = topic_id
    return ids


def count_machines(client: Client) -> int:
    """Return how many replicas a new partition can have: one on each machine."""
    return len({node.machine or node.broker_id for node in client.cluster.brokers.values()})


async def finish_topics(client: Client, backup: str, names: Iterable[str]) -> None:
    """Let the topics take other records. All of theirs must have been restored."""
    marks = await _marks(client)
    ours = [name for name in names if marks.get(name, "").endswith(f":{backup}")]

    async def mark(name: str, value: str | None) -> None:
        await client.admin.alter_topic_config(name, {RESTORE_BACKUP: value})

    for value in (RESTORED + backup, None):
        await together(AT_ONCE, (partial(mark, name, value) for name in ours))


async def unfinished_topics(client: Client, backup: str) -> list[str]:
    """Return the topics into which this backup is being restored."""
    return sorted(name for name, mark in (await _marks(client)).items() if mark == RESTORING + backup)


async def _marks(client: Client) -> dict[str, str]:
    """Return the config ``restore.backup`` of all topics, by name."""
    return {topic.name: topic.configs.get(RESTORE_BACKUP, "") for topic in await client.admin.list_topics(current=True)}
