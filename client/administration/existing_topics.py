"""Compares an existing topic with the settings that a call with ``exist_ok`` names."""

import shlex
from collections.abc import Mapping
from contextlib import suppress

from ottla.protocol.metadata import TopicMetadata

from ..cluster.metadata import Cluster
from ..errors import NotAuthorized, TopicExists
from .configs import describe_configs


async def matching_topic(
    cluster: Cluster, name: str, partitions: int | None, replication: int | None, configs: Mapping[str, str]
) -> TopicMetadata:
    """Return the topic if it has these settings, as its own or by default. Raises TopicExists, TopicNotFound."""
    topic = await cluster.current_topic(name)
    present = dict(topic.configs)
    if configs.keys() - present.keys():
        with suppress(NotAuthorized):  # then only the topic's own configs are known to match
            present = {entry.name: entry.value for entry in await describe_configs(cluster, topic=name)} | present
    differences, commands = [], []
    if partitions is not None and partitions != len(topic.partitions):
        differences.append(f"its number of partitions is {len(topic.partitions)}, not {partitions}")
    factors = {len(each.replicas) - len(each.removing) for each in topic.partitions}
    if replication is not None and (others := factors - {replication}):
        differences.append(f"its replication factor is {min(others)}, not {replication}")
    for key, value in configs.items():
        if key not in present or _meaning(present[key]) != _meaning(value):
            differences.append(f"{key} is {present.get(key) or 'not set'}, not {value or 'empty'}")
            commands.append(f"{key}={value or ' '}")
    if not differences:
        return topic
    change = f", or change the topic: {shlex.join(['ottla', 'topic', 'set', name, *commands])}" if commands else "."
    raise TopicExists(f"{name} exists, but {'; '.join(differences)}.", hint=f"Ask for the settings that it has{change}")


def _meaning(value: str) -> object:
    """Return what is equal for all spellings of a value, such as ``0.50`` and ``.5``, or lists in any order."""
    for number in (int, float):
        with suppress(ValueError):
            return number(value)
    parts = {part.strip() for part in value.split(",")}
    return {part.lower() if part.lower() in ("true", "false") else part for part in parts}
