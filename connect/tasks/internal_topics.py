"""Creates the compacted topics in which Connect keeps its state, and never takes a topic that has other data."""

import logging
from contextlib import suppress

from ottla.client import Client, ConfigError, NotAuthorized, TopicExists
from ottla.client.spi.owners import claim, foreign_topic
from ottla.common.owners import CONNECT, OWNER, Owner, recorded_owner

log = logging.getLogger("ottla.connect")

_KEYS = {
    "configs": (
        *(b"connector-", b"target-state-", b"slots-", b"removed-", b"restart-"),
        *(b"task-", b"tasks-", b"commit-", b"session-key", b"logger-"),
    ),
    "offsets": (b'["', b'{"schema":'),
    "status": (b"status-", b"worker-"),
    "work": (),
}
"""The beginnings of the keys that Ottla's Connect and Kafka Connect write, by the topic's role."""


def offsets_owner(group_offsets: str) -> Owner:
    """Return the owner of the offsets topics of the worker group whose shared one is ``group_offsets``."""
    return Owner(CONNECT, group_offsets.removesuffix("-offsets") or group_offsets, "offsets")


async def config_if_allowed(client: Client, topic: str, purpose: str) -> dict[str, str | None] | None:
    """Return the settings of a topic. If the user may not describe them, log that and return None."""
    try:
        return {entry.name: entry.value for entry in await client.admin.topic_config(topic)}
    except NotAuthorized as error:
        log.warning("cannot %s of %s: %s", purpose, topic, error)
        return None


async def create_compacted(
    client: Client, topic: str, partitions: int, owner: Owner, *, validate_only: bool = False
) -> None:
    """Create a compacted topic, unless it exists. Raises ConfigError if it has another cleanup policy or other data."""
    # After a failover to a standby cluster that lacks the topic, a producer would create it with the default settings.
    client.cluster.never_created |= {topic}
    try:
        create = client.admin.validate_topic if validate_only else client.admin.create_topic
        await create(topic, partitions=partitions, config={"cleanup.policy": "compact", **owner.config})
        return
    except TopicExists:
        present = await client.cluster.current_topic(topic)
    recorded = recorded_owner(present.configs)
    if OWNER in present.configs:  # worker groups may share a topic, so the names may differ
        is_foreign = recorded is None or recorded._replace(name=owner.name) != owner
    else:
        is_foreign = await _has_other_records(client, topic, owner.role)
    if is_foreign:
        raise foreign_topic(topic, recorded, owner, "Choose another worker group with --group.")
    config = await config_if_allowed(client, topic, "check cleanup.policy")
    if config is not None and (policy := config.get("cleanup.policy")) != "compact":
        raise ConfigError(
            f"{topic} has cleanup.policy={policy}, so its records would be deleted.",
            hint=f"Run: ottla topic set {topic} cleanup.policy=compact",
        )
    if not validate_only:
        await claim(client.cluster, present, owner)


async def _has_other_records(client: Client, topic: str, role: str) -> bool:
    """Return whether a topic begins with a record that is not Connect's. An operator may have created an empty one."""
    with suppress(NotAuthorized):  # then Connect cannot use it either
        async with client.consumer(topic, isolation="read_uncommitted") as consumer:
            async for record in consumer.read_to_end():
                return not (record.key or b"").startswith(_KEYS[role])
    return False
