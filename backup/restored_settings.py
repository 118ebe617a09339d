"""Restores the settings of the cluster and of groups, and the values that topics inherited in the backup."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from ottla.broker.replication.log_configs import default_setting, is_fixed, topic_settings
from ottla.client.administration.configs import CHANGE_TIMEOUT_S, refusal
from ottla.client.administration.queues import PAUSED
from ottla.client.client import Client
from ottla.client.errors import NotAuthorized, OttlaError
from ottla.common.command_errors import check_complete
from ottla.common.dead_letters import TOPIC_CONFIG
from ottla.common.messages import eprint, some_of
from ottla.common.randomness import new_id
from ottla.common.tasks import bounded_gather
from ottla.protocol.admin import AlterConfigsRequest, ConfigOp, ConfigsAltered
from ottla.protocol.config_rules import MIN_INSYNC, canonical, elements
from ottla.protocol.config_tables import (
    CLUSTER_NAME,
    NEWEST_TABLES,
    RESERVED_USERS,
    RETENTION_GROUPS,
    groups_of,
    without_upgrade_exceptions,
)
from ottla.protocol.group_configs import DEAD_LETTERS_PREFIX
from ottla.protocol.jobs import PAUSED_KEYS
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.requests import Request, Response
from ottla.protocol.topic_names import MAX_TOPIC_NAME
from ottla.raft.metadata.feature_levels import NEWEST
from ottla.raft.metadata.image import ALL_BROKERS, MetadataImage, Topic

from .nodes import Nodes
from .restored_topics import CONCURRENCY, RestoreTarget

# --- Inherited settings -----------------------------------------------------------------------------------------------
# The settings that restored topics inherited from their cluster and their nodes.
#
# A topic that would inherit another value in the new cluster gets the old one as its own. Otherwise retention could
# delete records that the old cluster kept.

POLICY, BY_AGE, BY_SIZE = "cleanup.policy", "retention.ms", "retention.bytes"


async def keep_inherited(
    client: Client, image: MetadataImage, topics: Sequence[RestoreTarget], applied: Mapping[str, str] | None
) -> dict[str, dict[str, str]]:
    """Set on each topic the values that it inherited in the backup, where this cluster has other defaults.

    Returns each topic's effective configs. ``applied`` has the cluster settings that a restore of the whole cluster has
    just set, and is None for a partial restore. Raises OttlaError.
    """
    reason = "This cluster has other defaults."
    try:
        defaults = await _defaults(client, applied or {})
    except NotAuthorized:
        defaults = _assumed_defaults()
        reason = "This user may not read the defaults of this cluster."
    own = {topic.name: topic.configs for topic in await client.admin.list_topics(current=True)}
    effective: dict[str, dict[str, str]] = {}
    changes: dict[str, dict[str, str]] = {}
    lacking: set[tuple[str, str]] = set()  # inherited values of configs that this cluster's feature level lacks
    for each in topics:
        configs = own.get(each.name, {})
        old = inherited(replace(image, open_level=NEWEST), each.topic, configs)  # an old default was nobody's choice
        effective[each.name] = {**old, **configs}
        if lost := {name: value for name, value in old.items() if defaults.get(name, {value}) != {value}}:
            changes[each.name] = lost
        lacking.update((name, value) for name, value in old.items() if name not in defaults)
    _warn_of_unsupported(lacking)
    await bounded_gather(CONCURRENCY, (partial(client.admin.alter_topic_config, *change) for change in changes.items()))
    alike: dict[str, list[str]] = defaultdict(list)
    for name, lost in changes.items():
        alike[", ".join(f"{key}={value}" for key, value in sorted(lost.items()))].append(name)
    for settings, names in alike.items():
        eprint(f"Set {settings} for {some_of(names)}, as inherited in the backup. {reason}")
    of_nodes = {name for node, configs in image.broker_configs.items() if node != ALL_BROKERS for name in configs}
    if applied is not None and (dropped := sorted(of_nodes - NEWEST_TABLES.defaults.keys())):
        eprint(f"Settings of single nodes are not restored: {', '.join(dropped)}. See: ottla config set --help")
    return effective


def _assumed_defaults() -> dict[str, set[str]]:
    """Return the built-in defaults, but no value for the configs where a wrong guess would delete records."""
    built_in = {name: {NEWEST_TABLES.topic[name].default} for name in NEWEST_TABLES.defaults.values()}
    return built_in | {name: set() for name in (POLICY, BY_AGE, BY_SIZE)}


def _warn_of_unsupported(configs: Collection[tuple[str, str]]) -> None:
    if lost := sorted(f"{name}={value}" for name, value in configs if value != NEWEST_TABLES.topic[name].default):
        eprint(
            f"Warning: topics inherited {', '.join(lost)} in the backup. This is not restored, because the feature "
            "level of this cluster is too low. Set it after: ottla upgrade finalize"
        )


def inherited(image: MetadataImage, topic: Topic, own: Mapping[str, str]) -> dict[str, str]:
    """Return the defaults that a backed-up topic inherited from its nodes, for the configs missing in ``own``."""
    nodes = list(dict.fromkeys(node for partition in topic.partitions for node in partition.replicas))
    found = {}
    for name in NEWEST_TABLES.defaults.values():
        if name in own or is_fixed(topic.name, name):
            continue
        if name in (BY_AGE, BY_SIZE) and own.get(RETENTION_GROUPS):
            continue  # with these groups, only a topic's own limits apply
        settings = [default_setting(image, node, name) for node in nodes]
        if name != MIN_INSYNC or settings[0].source != "default":  # that default depends on the replication factor
            found[name] = _keeping_most(name, [setting.value for setting in settings])
    return found


def _keeping_most(name: str, values: Sequence[str]) -> str:
    """Merge the nodes' values for a config. Retention configs get the value that keeps the most records."""
    if name == POLICY:
        return ",".join(policy for policy in elements(values[0]) if all(policy in elements(each) for each in values))
    if name in (BY_AGE, BY_SIZE, "delete.retention.ms", "min.compaction.lag.ms"):
        return max(values, key=lambda value: (int(value) < 0, int(value)))
    return values[0]


async def _defaults(client: Client, just_set: Mapping[str, str]) -> dict[str, set[str]]:
    """Return, for each topic config, the default values that this cluster and its nodes have.

    ``just_set`` has the cluster settings that the restore has just changed, which a node may not report yet.
    """
    values = {entry.name: [just_set.get(entry.name, entry.value)] for entry in await client.admin.broker_config(None)}
    for node in list(client.cluster.brokers):
        try:
            entries = await client.admin.broker_config(node)
        except OttlaError as error:
            if not error.retriable:
                raise
            eprint(f"Warning: n{node} does not answer, so its own settings were not compared with those of the backup.")
            continue
        for entry in entries:
            if entry.source == "broker":
                values.setdefault(entry.name, []).append(entry.value)
    return {
        name: {canonical(NEWEST_TABLES.topic[name], value) for value in values[broker_name]}
        for broker_name, name in NEWEST_TABLES.defaults.items()
        if broker_name in values
    }


def report_sizes(topics: Collection[RestoreTarget], effective: Mapping[str, Mapping[str, str]]) -> None:
    """Name the topics whose restored records already exceed their ``retention.bytes``."""
    beyond = []
    for each in topics:
        configs = effective[each.name]
        size = int(configs.get(BY_SIZE, -1))
        if "delete" in elements(configs[POLICY]) and size >= 0 and any(log.size_bytes > size for log in each.logs):
            beyond.append(each.name)
    if beyond:
        eprint(
            f"The records of {some_of(beyond)} exceed {BY_SIZE}, so retention will delete the oldest. The backup keeps "
            f"them. To lift the limit, restore with -c {BY_SIZE}=-1"
        )


# --- Settings of groups and of the cluster ----------------------------------------------------------------------------


async def groups_without_progress(
    client: Client, nodes: Nodes, image: MetadataImage, groups: Collection[str], prefix: str
) -> set[str]:
    """Return those of a backup's ``groups`` whose names, with ``prefix``, are not yet used in this cluster.

    Existing groups keep their settings. A notice lists those whose settings differ from the backup's ``image``.
    """
    if not groups:
        return set()
    _, present = await nodes.read_metadata()
    listed = await client.admin.list_groups()
    check_complete(listed.unanswered, "groups")
    existing = present.group_configs.keys() | {group.group_id for group in listed.groups}
    differing = (group for group in groups if present.group_configs.get(prefix + group) != image.group_configs[group])
    if kept := sorted(prefix + group for group in differing if prefix + group in existing):
        eprint(f"These groups exist already, and keep their settings: {some_of(kept)}.")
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
    """Restore the settings of these groups, and print the changes to those in ``existing``. Raises OttlaError.

    A queue on one of the restored ``topics`` is paused if it was in the backup. Other queues stay as they are.
    """
    if not groups:
        return
    _, present = await nodes.read_metadata()
    for group in sorted(groups):
        configs = dict(image.group_configs.get(group, {}))
        before = present.group_configs.get(prefix + group, {})
        for pauses in (PAUSED, PAUSED_KEYS):  # each element of both lists begins with its topic
            restored = (prefix + each for each in groups_of(configs.pop(pauses, "")))
            paused = {each for each in restored if each.partition(":")[0] in topics}
            paused |= {each for each in groups_of(before.get(pauses, "")) if each.partition(":")[0] not in topics}
            if paused:
                configs[pauses] = ",".join(sorted(paused))
        if prefix and configs.get(TOPIC_CONFIG):  # its name must keep its beginning
            old = configs[TOPIC_CONFIG]
            name = old.removeprefix(DEAD_LETTERS_PREFIX)
            configs[TOPIC_CONFIG] = (DEAD_LETTERS_PREFIX + prefix + name)[:MAX_TOPIC_NAME]
            where = f"are in {prefix + old}" if prefix + old in topics else f"were in {old}, which was not restored"
            eprint(f"New dead letters of {prefix + group} go to {configs[TOPIC_CONFIG]}. The old ones {where}.")
        await configure(client, configs, group=prefix + group)
        changed = [
            f"{name} from {before.get(name, 'the default')} to {configs.get(name, 'the default')}"
            for name in sorted(before.keys() | configs.keys())
            if before.get(name) != configs.get(name)
        ]
        if changed and (before or prefix + group in existing):
            eprint(f"Changed settings of the group {prefix + group}: {'; '.join(changed)}.")


async def restore_cluster_settings(
    client: Client, nodes: Nodes, image: MetadataImage, restored: Collection[str]
) -> dict[str, str]:
    """Restore each cluster-wide setting, unless it would change a topic that is not in ``restored``.

    Returns the settings that were applied. Raises OttlaError.
    """
    configs = without_upgrade_exceptions(image.broker_configs.get(ALL_BROKERS, {}))
    configs.pop(CLUSTER_NAME, None)  # otherwise a restore into staging would look like production
    configs.pop(RESERVED_USERS, None)  # its names are added with their ACLs, and those of this cluster must stay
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
            eprint(
                f"The cluster setting {name}={value} is not restored, because it would change {some_of(affected)}. "
                "Restored topics that inherited it get it as their own setting."
            )
        else:
            applied[name] = value
    before = present.broker_configs.get(ALL_BROKERS, {})
    if changed := {name: value for name, value in applied.items() if before.get(name) != value}:
        await configure(client, changed)
        eprint(f"Changed cluster settings: {', '.join(f'{name}={value}' for name, value in changed.items())}.")
    return applied


def _inherited_values(image: MetadataImage, topic: Topic) -> dict[str, set[str]]:
    """Return the values that a topic inherits on the nodes of its replicas, by config.

    For internal topics, which exist even in a new cluster, only the configs that could delete records are returned.
    """
    deleting = () if topic.configs.get(POLICY) == "compact" else (POLICY, BY_AGE, BY_SIZE)
    values: dict[str, set[str]] = {}
    for node in {node for partition in topic.partitions for node in partition.replicas}:
        for name, setting in topic_settings(image, topic, node).items():
            if setting.source != "topic" and (topic.name not in INTERNAL_TOPICS or name in deleting):
                values.setdefault(name, set()).add(setting.value)
    return values


async def configure(client: Client, configs: Mapping[str, str], *, group: str | None = None) -> None:
    """Set cluster-wide configs or, if ``group`` is given, replace all configs of that group."""
    changes = tuple(ConfigOp(key, "set", value) for key, value in sorted(configs.items()))
    change_id = new_id(client.cluster.rng)
    request = AlterConfigsRequest(None, "", changes, replace=group is not None, change_id=change_id, group=group)
    await send_change(client, request, ConfigsAltered)


async def send_change[ResponseT: Response](client: Client, request: Request, reply: type[ResponseT]) -> ResponseT:
    """Send a change of the metadata, and return the response. Raises OttlaError."""
    response, _ = await client.cluster.ask_any(request, attempt_s=CHANGE_TIMEOUT_S)
    if not isinstance(response, reply):
        raise refusal(response)
    return response
