"""Says which records a change of configs would delete, for the console and the commands.

It is a client of the cluster, but is not in the SDK because it uses the controller's own rule, ``Retention``.
The changes must have been validated.
"""

import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from ottla.client.administration import losses
from ottla.client.administration.losses import DELETE_DELAY, Limits
from ottla.client.administration.requests import on_live_brokers
from ottla.client.client import Client
from ottla.client.errors import NotAuthorized, OttlaError
from ottla.common.messages import counted, some_of
from ottla.log.model import BrokerId, TopicPartitionKey
from ottla.protocol.admin import ConfigEntry
from ottla.protocol.config_tables import NEWEST_TABLES, REMOTE_ENABLE, RETENTION_GROUPS, TRASH_RETENTION
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.metadata import TopicMetadata
from ottla.raft.metadata.retention import Retention

Changes = Mapping[str, str | None]

_STRICTEST = {
    "cleanup.policy": "compact,delete",
    "retention.ms": "0",
    "retention.bytes": "0",
    "min.compaction.lag.ms": "0",
}
RETENTION_CONFIGS = frozenset({*_STRICTEST, RETENTION_GROUPS})
_DEFAULT_DELAY = "log.segment.delete.delay.ms"
_OF_TOPICS = RETENTION_CONFIGS | {DELETE_DELAY, REMOTE_ENABLE}
_OF_BROKERS = {TRASH_RETENTION, *(default for default, name in NEWEST_TABLES.defaults.items() if name in _OF_TOPICS)}


class Loss(NamedTuple):
    """Sentences about a change. It deletes no records if there are no ``warnings``."""

    counts: list[str]  # how many records would go, and who has not read them
    warnings: list[str]  # these also hold after the change


class _Lowered(NamedTuple):
    name: str
    configs: Mapping[str, str]
    before: Retention
    after: Retention

    @property
    def compacts(self) -> bool:
        return self.after.compaction_lag_ms < self.before.compaction_lag_ms

    @property
    def limits(self) -> Limits:
        """What compaction or other awaited groups leave cannot be predicted, so all records count then."""
        if self.compacts or (self.after.groups and self.after.groups != self.before.groups):
            return Limits()
        return Limits(self.after.age_ms, self.after.size_bytes)


def may_delete(changes: Changes) -> bool:
    """Return whether any of these configs decides which records are kept."""
    return not (_OF_TOPICS | _OF_BROKERS).isdisjoint(changes)


async def node_defaults(client: Client, topic: str) -> list[dict[str, str]]:
    """Return the configs of each live node. A team sees only those that its topic inherits, and assumes the worst."""
    try:
        of_nodes = await on_live_brokers(client.cluster, client.admin.broker_config)
    except NotAuthorized:
        return [_inherited(await client.admin.topic_config(topic))]
    every = list(of_nodes.values()) or [await client.admin.broker_config()]
    return [{each.name: each.value for each in entries} for entries in every]


def _inherited(entries: Sequence[ConfigEntry]) -> dict[str, str]:
    values = _STRICTEST | {each.name: each.value for each in entries if each.source != "topic"}
    return {default: values[name] for default, name in NEWEST_TABLES.defaults.items() if name in values}


def _changed(configs: Mapping[str, str], changes: Changes) -> dict[str, str]:
    return {name: value.strip() for name, value in {**configs, **changes}.items() if value is not None}


def _unknown(error: OttlaError) -> Loss:
    return Loss([], [f"This may delete records. How many, and who has not read them, is unknown: {error.args[0]}"])


async def of_topic(client: Client, name: str, changes: Changes, *, with_counts: bool = True, option: str = "") -> Loss:
    """Say what a change of a topic's configs would delete. A value of None unsets a config.

    ``option`` is appended to the commands that undo the change.
    """
    try:
        return await _of_topic(client, name, changes, with_counts, option) if may_delete(changes) else Loss([], [])
    except OttlaError as error:
        return _unknown(error)


async def _of_topic(client: Client, name: str, changes: Changes, with_counts: bool, option: str) -> Loss:
    cluster, loss = client.cluster, Loss([], [])
    entries = await client.admin.topic_config(name)
    before = {each.name: each.value for each in entries if each.source == "topic"}
    after, every = _changed(before, changes), [_inherited(entries)]
    if RETENTION_CONFIGS & (before.keys() - after.keys()):  # the topic's entries do not show these defaults
        with suppress(OttlaError):
            every = await node_defaults(client, name)
    default_ms = 0 if name in INTERNAL_TOPICS else await losses.default_trash_ms(cluster)
    kept_ms = losses.trash_ms(default_ms, after)
    candidates = (_Lowered(name, after, Retention.of(before, each), Retention.of(after, each)) for each in every)
    if lowered := [each for each in candidates if each.after.deletes_more(each.before)][:1]:
        undo = [losses.way_back(kept_ms, name, is_trimmed=True, option=option)]
        loss.warnings.extend(_warnings(lowered, _setting_again(name, before, changes) + option, undo))
        loss.counts.extend(await _counts(client, lowered) if with_counts else ())
    ends_tiering = (changes.get(REMOTE_ENABLE) or "").strip().lower() == "false"
    topic = await cluster.current_topic(name) if ends_tiering else None
    if topic is not None and (uploaded := await losses.uploaded_records(cluster, topic, f" --as {name}-old{option}")):
        loss.warnings.append(f"Records that are only in the remote store leave the topic. {uploaded}")
        if any(len(each.replicas) > 1 for each in topic.partitions):
            loss.warnings.append(
                "A follower's disk may have fewer of the uploaded records than the leader's, or none if it is new. The "
                "others leave the topic too, and are not counted here. To keep all, set only "
                "remote.log.copy.disable=true instead."
            )
        if with_counts:
            loss.counts.extend(await losses.describe_loss(cluster, await losses.only_remote(cluster, topic)))
    loss.warnings.extend(await _of_trash(client, name, losses.trash_ms(default_ms, before), kept_ms))
    return loss


def _setting_again(topic: str, before: Mapping[str, str], changes: Changes) -> str:
    """For the command, ``KEY=`` unsets a config, and a space is the empty value."""
    pairs = (f"{key}={before[key] or ' '}" if key in before else f"{key}=" for key in changes)
    return shlex.join(["ottla", "topic", "set", topic, *pairs])


async def of_brokers(
    client: Client, broker: BrokerId | None, changes: Changes, *, with_counts: bool = True, option: str = ""
) -> Loss:
    """Say what a change of a node's configs, or of the cluster's if ``broker`` is None, would delete."""
    try:
        return await _of_brokers(client, broker, changes, with_counts, option) if may_delete(changes) else Loss([], [])
    except OttlaError as error:
        return _unknown(error)


async def _explicit(client: Client, broker: BrokerId | None) -> dict[str, str]:
    return {each.name: each.value for each in await client.admin.broker_config(broker) if each.source != "default"}


async def _of_brokers(
    client: Client, broker: BrokerId | None, changes: Changes, with_counts: bool, option: str
) -> Loss:
    before = await _explicit(client, broker)
    after = ({} if broker is None else await _explicit(client, None)) | _changed(before, changes)
    old_ms = new_ms = await losses.default_trash_ms(client.cluster)
    if broker is None and changes.keys() & {TRASH_RETENTION, _DEFAULT_DELAY} and (old_ms or TRASH_RETENTION in changes):
        new_ms = int(after.get(TRASH_RETENTION, NEWEST_TABLES.broker[TRASH_RETENTION].default))
        new_ms = new_ms and int(after.get(_DEFAULT_DELAY, new_ms))
    loss = Loss([], await _of_trash(client, "", old_ms, new_ms))
    topics = [each for each in await client.admin.list_topics(current=True) if each.name not in INTERNAL_TOPICS]
    candidates = (
        _Lowered(it.name, it.configs, Retention.of(it.configs, before), Retention.of(it.configs, after))
        for it in topics
    )
    if lowered := [each for each in candidates if each.after.deletes_more(each.before)]:
        revert = _reverting(broker, before, changes, option)
        loss.warnings.extend(_warnings(lowered, revert, _ways_back(lowered, new_ms, option)))
        loss.counts.extend(await _counts(client, lowered) if with_counts else ())
    elif Retention.of({}, after).deletes_more(Retention.of({}, before)):
        loss.warnings.append("Topics with these defaults keep fewer records. None that you may see has them now.")
    return loss


def _reverting(broker: BrokerId | None, before: Mapping[str, str], changes: Changes, option: str) -> str:
    node = "" if broker is None else f" --node {broker}"
    words = {
        "set": [f"{key}={before[key]}" for key in changes if key in before],
        "unset": [key for key in changes if key not in before],
    }
    return " && ".join(f"ottla config {verb}{node} {' '.join(some)}{option}" for verb, some in words.items() if some)


def _ways_back(lowered: Sequence[_Lowered], default_ms: int | None, option: str) -> list[str]:
    names: dict[int | None, list[str]] = {}
    for each in lowered:
        names.setdefault(losses.trash_ms(default_ms, each.configs), []).append(each.name)
    return [
        f"{some_of(some)}: {losses.way_back(kept_ms, 'TOPIC' if some[1:] else some[0], is_trimmed=True, option=option)}"
        for kept_ms, some in names.items()
    ]


def _warnings(lowered: Sequence[_Lowered], revert: str, ways_back: list[str]) -> list[str]:
    lines = []
    if any(each.compacts for each in lowered):
        lines.append("Warning: compaction deletes all but the newest record of each key for good, without the trash.")
    if any(each.after.is_below(each.before) for each in lowered):
        lines += ["Warning: the next cleanup deletes the records beyond the new retention.", *ways_back]
    return [*lines, f"To return to the old settings: {revert}"]


async def _counts(client: Client, lowered: Sequence[_Lowered]) -> list[str]:
    visible = {each.name: each for each in await client.admin.list_topics(current=True)}
    if any(each.name not in visible for each in lowered):
        return ["How many records would go, and who has not read them, is unknown: that needs the permission describe."]
    by_limits: dict[Limits, list[TopicMetadata]] = {}
    for each in lowered:
        by_limits.setdefault(each.limits, []).append(visible[each.name])
    ranges: dict[TopicPartitionKey, range | None] = {}
    for limits, topics in by_limits.items():
        ranges.update(await losses.ranges_beyond(client.cluster, topics, limits))
    is_estimate = any(0 < each.size_bytes < float("inf") for each in by_limits)
    return await losses.describe_loss(client.cluster, ranges, "Up to about" if is_estimate else "Up to")


async def _of_trash(client: Client, topic: str, old_ms: int | None, new_ms: int | None) -> list[str]:
    if old_ms is None or new_ms is None or new_ms >= old_ms or not (items := await client.admin.list_trash(topic)):
        return []
    records, names = counted(sum(each.records for each in items), "record"), sorted({each.name for each in items})
    return [f"Warning: up to {records} of {some_of(names)} leave the trash {'sooner' if new_ms else 'now'}, for good."]
