"""The settings that restored topics inherited from their cluster and their nodes.

A topic that would inherit another value in the new cluster gets the old one as its own. Otherwise retention could
delete records that the old cluster kept.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import partial

from ottla.broker.replication.log_configs import default_setting
from ottla.client.client import Client
from ottla.client.errors import NotAuthorized, OttlaError
from ottla.raft.metadata.config_rules import MIN_INSYNC
from ottla.raft.metadata.config_tables import NEWEST_TABLES
from ottla.raft.metadata.config_values import canonical, elements
from ottla.raft.metadata.image import ALL_BROKERS, MetadataImage, Topic
from ottla.raft.metadata.queue_configs import RETENTION_GROUPS

from ..incomplete import some_of
from ..output import talk
from .restored_logs import LogRestorer
from .restored_topics import AT_ONCE, RestoreTarget
from .together import together

POLICY, BY_AGE, BY_SIZE = "cleanup.policy", "retention.ms", "retention.bytes"


async def keep_inherited(
    client: Client, image: MetadataImage, topics: Sequence[RestoreTarget], applied: Mapping[str, str] | None
) -> dict[str, dict[str, str]]:
    """Set the values that the topics would otherwise lose, and name them. Returns each topic's effective configs.

    ``applied`` has the cluster settings that a whole restore has just set, and is None for others. Raises OttlaError.
    """
    try:
        defaults = await _defaults(client, applied or {})
    except NotAuthorized:
        talk("Warning: this user may not read the settings of the cluster. They are assumed to have their defaults.")
        defaults = {name: {NEWEST_TABLES.topic[name].default} for name in NEWEST_TABLES.defaults.values()}
    own = {topic.name: topic.configs for topic in await client.admin.list_topics(current=True)}
    effective: dict[str, dict[str, str]] = {}
    changes: dict[str, dict[str, str]] = {}
    for each in topics:
        configs = own.get(each.name, {})
        old = inherited(image, each.topic, configs)
        effective[each.name] = {**old, **configs}
        if lost := {name: value for name, value in old.items() if defaults.get(name, {value}) != {value}}:
            changes[each.name] = lost
    await together(AT_ONCE, (partial(client.admin.alter_topic_config, *change) for change in changes.items()))
    alike: dict[str, list[str]] = defaultdict(list)
    for name, lost in changes.items():
        alike[", ".join(f"{key}={value}" for key, value in sorted(lost.items()))].append(name)
    for settings, names in alike.items():
        talk(f"Set {settings} for {some_of(names)}, as inherited in the backup. This cluster has other defaults.")
    of_nodes = {name for node, configs in image.broker_configs.items() if node != ALL_BROKERS for name in configs}
    if applied is not None and (dropped := sorted(of_nodes - NEWEST_TABLES.defaults.keys())):
        talk(f"Settings of single nodes are not restored: {', '.join(dropped)}. See: ottla config set --help")
    return effective


def inherited(image: MetadataImage, topic: Topic, own: Mapping[str, str]) -> dict[str, str]:
    """Return the values that a topic inherited on the nodes of its replicas, except for the configs in ``own``."""
    nodes = list(dict.fromkeys(node for partition in topic.partitions for node in partition.replicas))
    found = {}
    for name in NEWEST_TABLES.defaults.values():
        if name in own or (name in (BY_AGE, BY_SIZE) and own.get(RETENTION_GROUPS)):
            continue  # with these groups, only a topic's own limits apply
        settings = [default_setting(image, node, name) for node in nodes]
        if name != MIN_INSYNC or settings[0].source != "default":  # that default depends on the replication factor
            found[name] = _keeping_most(name, [setting.value for setting in settings])
    return found


def _keeping_most(name: str, values: Sequence[str]) -> str:
    """Choose among the values of several nodes: the one that deletes least, or else the first."""
    if name == POLICY:
        return ",".join(policy for policy in elements(values[0]) if all(policy in elements(each) for each in values))
    if name in (BY_AGE, BY_SIZE, "delete.retention.ms", "min.compaction.lag.ms"):
        return max(values, key=lambda value: (int(value) < 0, int(value)))
    return values[0]


async def _defaults(client: Client, just_set: Mapping[str, str]) -> dict[str, set[str]]:
    """Return the values that a topic can inherit in this cluster. A node may not have applied ``just_set`` yet."""
    values = {entry.name: [just_set.get(entry.name, entry.value)] for entry in await client.admin.broker_config(None)}
    for node in list(client.cluster.brokers):
        try:
            entries = await client.admin.broker_config(node)
        except OttlaError as error:
            if not error.retriable:
                raise
            talk(f"Warning: n{node} does not answer, so its own settings were not compared with those of the backup.")
            continue
        for entry in entries:
            if entry.source == "broker":
                values.setdefault(entry.name, []).append(entry.value)
    return {
        name: {canonical(NEWEST_TABLES.topic[name], value) for value in values[broker_name]}
        for broker_name, name in NEWEST_TABLES.defaults.items()
        if broker_name in values
    }


async def warn_of_retention(
    restorer: LogRestorer, topics: Collection[RestoreTarget], effective: Mapping[str, Mapping[str, str]], now_ms: int
) -> None:
    """Name the topics with records beyond their limits. Raises BackupDamaged."""
    beyond: dict[str, list[str]] = defaultdict(list)
    for each in topics:
        configs = effective[each.name]
        if "delete" not in elements(configs[POLICY]):
            continue
        age_ms, size = int(configs.get(BY_AGE, -1)), int(configs.get(BY_SIZE, -1))
        if size >= 0 and any(sum(part.size for part in log.parts) > size for log in each.logs):
            beyond[BY_SIZE].append(each.name)
        for log in each.logs if age_ms >= 0 else ():
            if (first_ms := await restorer.first_timestamp(log)) is not None and now_ms - first_ms > age_ms:
                beyond[BY_AGE].append(each.name)
                break
    for limit, names in beyond.items():
        talk(
            f"Warning: records of {some_of(names)} exceed {limit}, so the next retention check may delete them. "
            f"To keep them, restore with -c {limit}=-1, or at once: ottla topic set TOPIC {limit}=-1"
        )
