"""Restores the settings of the cluster and of groups."""

from collections.abc import Collection, Mapping
from typing import TypeVar

from ottla.broker.api.queues.new_queues import TOPIC_NAME_MAX
from ottla.broker.replication.log_configs import topic_settings
from ottla.client.administration.configs import CHANGE_TIMEOUT_S, refusal
from ottla.client.administration.queues import PAUSED
from ottla.client.client import Client
from ottla.log.environment.chance import new_id
from ottla.protocol.admin import AlterConfigsRequest, ConfigOp, ConfigsAltered
from ottla.protocol.group_fields import INTERNAL_TOPICS
from ottla.protocol.records import Request, Response
from ottla.raft.metadata.config_tables import NEWEST_TABLES
from ottla.raft.metadata.config_values import canonical
from ottla.raft.metadata.group_configs import DEAD_LETTERS_PREFIX
from ottla.raft.metadata.image import ALL_BROKERS, MetadataImage, Topic
from ottla.raft.metadata.queue_configs import groups_of

from ..incomplete import check_complete, some_of
from ..output import talk
from .inherited_settings import BY_AGE, BY_SIZE, POLICY
from .nodes import Nodes

DEAD_LETTERS = "errors.deadletterqueue.topic.name"

ResponseT = TypeVar("ResponseT", bound=Response)


async def groups_without_progress(
    client: Client, nodes: Nodes, image: MetadataImage, groups: Collection[str], prefix: str
) -> set[str]:
    """Return those of these groups that get their settings, and name the others: they exist in this cluster."""
    if not groups:
        return set()
    _, present = await nodes.read_metadata()
    listed = await client.admin.list_groups()
    check_complete(listed.unanswered, "groups")
    existing = present.group_configs.keys() | {group.group_id for group in listed.groups}
    differing = (group for group in groups if present.group_configs.get(prefix + group) != image.group_configs[group])
    if kept := sorted(prefix + group for group in differing if prefix + group in existing):
        talk(f"These groups exist already, and keep their settings: {some_of(kept)}.")
    return {group for group in groups if prefix + group not in existing}


async def restore_group_settings(
    client: Client,
    nodes: Nodes,
    image: MetadataImage,
    groups: Collection[str],
    prefix: str,
    topics: Collection[str],
    existing: Collection[str],
) -> None:
    """Give these groups the settings that they had, and name those that change. Raises OttlaError.

    Only the pauses of ``topics``, which were restored, come from the backup. ``existing`` are the cluster's groups
    before the restore.
    """
    if not groups:
        return
    _, present = await nodes.read_metadata()
    for group in sorted(groups):
        configs = dict(image.group_configs.get(group, {}))
        before = present.group_configs.get(prefix + group, {})
        paused = {prefix + name for name in groups_of(configs.pop(PAUSED, "")) if prefix + name in topics}
        paused |= {name for name in groups_of(before.get(PAUSED, "")) if name not in topics}
        if paused:
            configs[PAUSED] = ",".join(sorted(paused))
        if prefix and configs.get(DEAD_LETTERS):  # its name must keep its beginning
            old = configs[DEAD_LETTERS]
            name = old.removeprefix(DEAD_LETTERS_PREFIX)
            configs[DEAD_LETTERS] = (DEAD_LETTERS_PREFIX + prefix + name)[:TOPIC_NAME_MAX]
            where = f"are in {prefix + old}" if prefix + old in topics else f"were in {old}, which was not restored"
            talk(f"New dead letters of {prefix + group} go to {configs[DEAD_LETTERS]}. The old ones {where}.")
        await _configure(client, configs, group=prefix + group)
        changed = [
            f"{name} from {before.get(name, 'the default')} to {configs.get(name, 'the default')}"
            for name in sorted(before.keys() | configs.keys())
            if before.get(name) != configs.get(name)
        ]
        if changed and (before or prefix + group in existing):
            talk(f"Changed settings of the group {prefix + group}: {'; '.join(changed)}.")


async def restore_cluster_settings(
    client: Client, nodes: Nodes, image: MetadataImage, restored: Collection[str]
) -> dict[str, str]:
    """Set what was set for all nodes, unless it would change a topic that is not ``restored``.

    Returns the settings that were applied. Raises OttlaError.
    """
    configs = image.broker_configs.get(ALL_BROKERS)
    if not configs:
        return {}
    _, present = await nodes.read_metadata()
    inherited = {
        name: _inherited_values(present, topic)
        for name, topic in sorted(present.topics.items())
        if name not in restored
    }
    applied = {}
    for name, value in sorted(configs.items()):
        affected = []
        if (config := NEWEST_TABLES.defaults.get(name)) is not None:
            new = {canonical(NEWEST_TABLES.topic[config], value)}
            affected = [topic for topic, values in inherited.items() if values.get(config, new) != new]
        if affected:
            talk(
                f"The cluster setting {name}={value} is not restored, because it would change {some_of(affected)}. "
                "Restored topics that inherited it get it as their own setting."
            )
        else:
            applied[name] = value
    before = present.broker_configs.get(ALL_BROKERS, {})
    if changed := {name: value for name, value in applied.items() if before.get(name) != value}:
        await _configure(client, changed)
        talk(f"Changed cluster settings: {', '.join(f'{name}={value}' for name, value in changed.items())}.")
    return applied


def _inherited_values(image: MetadataImage, topic: Topic) -> dict[str, set[str]]:
    """Return the values that a topic inherits on the nodes of its replicas, by config.

    Internal topics appear in a new cluster, too. For them, only the configs that would delete records count.
    """
    deleting = () if topic.configs.get(POLICY) == "compact" else (POLICY, BY_AGE, BY_SIZE)
    values: dict[str, set[str]] = {}
    for node in {node for partition in topic.partitions for node in partition.replicas}:
        for name, setting in topic_settings(image, topic, node).items():
            if setting.source != "topic" and (topic.name not in INTERNAL_TOPICS or name in deleting):
                values.setdefault(name, set()).add(setting.value)
    return values


async def _configure(client: Client, configs: Mapping[str, str], *, group: str | None = None) -> None:
    """Set configs of the cluster, or all configs of a group."""
    changes = tuple(ConfigOp(key, "set", value) for key, value in sorted(configs.items()))
    change_id = new_id(client.cluster.chance)
    request = AlterConfigsRequest(None, "", changes, replace=group is not None, change_id=change_id, group=group)
    await send_change(client, request, ConfigsAltered)


async def send_change(client: Client, request: Request, answer: type[ResponseT]) -> ResponseT:
    """Send a change of the metadata, and return the response. Raises OttlaError."""
    response, _ = await client.cluster.ask_any(request, attempt_s=CHANGE_TIMEOUT_S)
    if not isinstance(response, answer):
        raise refusal(response)
    return response
