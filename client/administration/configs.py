"""Reads and changes the dynamic configs of topics, brokers and groups."""

from collections.abc import Mapping, Sequence
from typing import Any

from ottla.common.randomness import new_id
from ottla.log.model import BrokerId
from ottla.protocol.admin import (
    AlterConfigsRequest,
    ConfigEntry,
    ConfigOp,
    ConfigsAltered,
    DescribeConfigsRequest,
    DescribeConfigsResponse,
)
from ottla.protocol.keys import KEY_INDEX

from ..cluster.metadata import Cluster
from ..errors import ConfigError, OttlaError
from .requests import (
    CHANGE_TIMEOUT_S as CHANGE_TIMEOUT_S,
    ask,
    ask_broker,
    change,
    expected,
    refusal as refusal,
    wait_until_applied,
)

DESCRIBE_TIMEOUT_S = 5.0


def text_of(value: object) -> str:
    """Convert a config value to Kafka's text format. Lists become comma-separated."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, Sequence) and not isinstance(value, str):
        return ",".join(map(text_of, value))
    return str(value)


def checked_configs(configs: Any) -> Mapping[str, object]:
    """Return the caller's ``configs`` unchanged. Raises ConfigError if they are not a mapping."""
    if not isinstance(configs, Mapping):
        raise ConfigError(f"the configs are {configs!r:.100}.", hint='Give a mapping, such as {"retention.ms": 1000}.')
    return configs


def _operations(changes: Mapping[str, object]) -> tuple[ConfigOp, ...]:
    return tuple(
        ConfigOp(key, "delete") if value is None else ConfigOp(key, "set", text_of(value))
        for key, value in checked_configs(changes).items()
    )


async def alter_configs(
    cluster: Cluster, *, topic: str | None, broker: BrokerId | None, changes: Mapping[str, object], validate_only: bool
) -> None:
    """Change configs of a topic, of a broker, or of all brokers if both are None. Either all changes apply or none.

    A value of None unsets a config. Raises ConfigError, TopicNotFound, RequestFailed.
    """
    ops = _operations(changes)
    name = "" if broker is None else str(broker)
    change_id = new_id(cluster.rng)
    request = AlterConfigsRequest(topic, name, ops, validate_only=validate_only, change_id=change_id)
    await change(cluster, request, ConfigsAltered)
    if topic is not None:
        await cluster.refresh((topic,))
        known = cluster.known_topic(topic)
        if known is not None and not validate_only:
            # A produce request has no metadata index, so a leader could apply the old config to the next records.
            await wait_until_applied(cluster, {each.leader for each in known.partitions if each.leader is not None})


OTHER_PARTITIONERS = (
    "With a key index, keys must be in the partitions that the SDK and Kafka's Java client choose. Other records are "
    "refused, and so are lookups if the topic has some already. Producers that use librdkafka, such as "
    "confluent-kafka, need partitioner=murmur2_random."
)


def history_loss(topic: str, values: Mapping[str, str]) -> tuple[str, str] | None:
    """Return a problem and its remedy if an indexed topic with these effective configs deletes old records."""
    limits = [name for name in ("retention.ms", "retention.bytes") if not values[name].startswith("-")]
    if not (limits := limits + ["retention.groups"] * bool(values.get("retention.groups"))):
        return None
    if "delete" not in values["cleanup.policy"]:
        return None
    found = " and ".join(f"{name}={values[name]}" for name in limits)
    kept = " ".join(f"{name}={'' if name == 'retention.groups' else -1}" for name in limits)
    return (
        f"{topic} has {KEY_INDEX}, but deletes old records because of {found}. A history can lose its beginning, and "
        "a key without records counts as new.",
        f"To keep them: ottla topic set {topic} {kept}",
    )


async def new_index_warning(cluster: Cluster, topic: str, changes: Mapping[str, object]) -> str | None:
    """If ``changes`` turns the key index on, return any warnings about the topic's retention and partitioners."""
    given = {name: text_of(value).strip() for name, value in changes.items() if value is not None}
    if given.get(KEY_INDEX, "").lower() != "true":
        return None
    try:
        values = {entry.name: entry.value for entry in await describe_configs(cluster, topic=topic, broker=None)}
        partitions = len((await cluster.topic(topic)).partitions)
    except OttlaError as error:  # the change is made, whatever becomes of the warning
        return f"the retention of {topic} may delete the beginning of histories, and was not checked: {error}"
    loss = history_loss(topic, values | given)  # a dry run has not applied them
    return " ".join([*(loss or ()), *[OTHER_PARTITIONERS] * (partitions > 1)]) or None


async def alter_group_configs(
    cluster: Cluster, group: str, changes: Mapping[str, object], *, validate_only: bool = False
) -> None:
    """Change configs of a group, all of them or none. A value of None unsets a config. Raises ConfigError."""
    ops = _operations(changes)
    request = AlterConfigsRequest(
        None, "", ops, validate_only=validate_only, change_id=new_id(cluster.rng), group=group
    )
    await change(cluster, request, ConfigsAltered)


async def alter_group_list(cluster: Cluster, group: str, name: str, element: str, *, is_present: bool) -> None:
    """Add an element to a group's config that is a list, or remove it. Concurrent changes of the list are kept."""
    ops = (ConfigOp(name, "append" if is_present else "subtract", element),)
    await change(
        cluster, AlterConfigsRequest(None, "", ops, change_id=new_id(cluster.rng), group=group), ConfigsAltered
    )


async def describe_configs(
    cluster: Cluster, *, topic: str | None = None, broker: BrokerId | None = None, group: str | None = None
) -> tuple[ConfigEntry, ...]:
    """Return all effective configs of a topic, a broker or a group, or those of the cluster if none is given.

    A broker's configs come from that broker, since only it knows its own settings.
    """
    request = DescribeConfigsRequest(topic, "" if broker is None else str(broker), group, cluster.metadata_index)
    if broker is None:
        return (await ask(cluster, request, DescribeConfigsResponse)).configs
    await cluster.refresh()
    return expected(DescribeConfigsResponse, await ask_broker(cluster, broker, request, DESCRIBE_TIMEOUT_S)).configs
