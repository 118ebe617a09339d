"""The section ``[topics]`` of a manifest."""

from collections.abc import Mapping
from functools import partial
from typing import NamedTuple

from ottla.broker.http.setting_losses import RETENTION_CONFIGS, node_defaults, of_topic
from ottla.client.administration.configs import alter_configs
from ottla.client.administration.losses import deletion_loss, left_in_trash
from ottla.client.administration.permissions import check_permission
from ottla.client.administration.requests import change
from ottla.client.client import Client
from ottla.client.errors import ConfigError, error_for
from ottla.common.command_errors import SERVERS_OPTION
from ottla.common.messages import eprint, some_of
from ottla.common.owners import DJANGO, recorded_owner
from ottla.protocol.admin import CreatePartitionsRequest, TopicChanged
from ottla.protocol.config_tables import (
    DELETE_ON_DISABLE,
    NEWEST_TABLES,
    PROTECTED,
    REMOTE_ENABLE,
)
from ottla.protocol.group_configs import DEAD_LETTERS_PREFIX
from ottla.protocol.keys import INDEX_RETENTION, KEY_INDEX, is_indexed
from ottla.protocol.message import INT32_MAX, INTERNAL_TOPICS
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.topic_names import topic_name_error
from ottla.raft.metadata.retention import Retention

from ..options import is_terminal
from ..target import name_cluster
from .configs import declarable, flattened, read_configs, written
from .document import Table, Tables
from .owners import ClusterTopics
from .plan import DATA_LOSS, KEY_MOVES, Plan, Risk, difference

RULES = NEWEST_TABLES.topic
COUNTS = ("partitions", "replication")
DEFAULT = "default"
"""The value with which an indexed topic gets the cluster's retention instead of an unlimited one."""


class Topic(NamedTuple):
    """A declared topic. A count of None is the default for a new topic, and leaves an existing one as it is."""

    table: Table
    partitions: int | None
    replication: int | None
    configs: dict[str, str]


def read(table: Table) -> Topic:
    """Read a topic's table."""
    if reason := topic_name_error(table.name):
        table.refuse(reason)
    counts = [table.get(key, int) for key in COUNTS]
    for key, count in zip(COUNTS, counts, strict=True):
        if count is not None and not 0 < count <= INT32_MAX:
            table.refuse("this must be at least 1" if count < 1 else "this is too large", key)
    inherited = [key for key, value in flattened(table.values) if key in INDEX_RETENTION and value == DEFAULT]
    configs = read_configs(table, RULES, (*COUNTS, *inherited), {})
    implied = {key: value for key, value in INDEX_RETENTION.items() if is_indexed(configs) and key not in inherited}
    return Topic(table, counts[0], counts[1], implied | configs)


def export(present: ClusterTopics, prefixes: tuple[str, ...]) -> Tables:
    """Return the tables of the topics that have no other owner."""
    tables: Tables = []
    for name in _unowned(present, [name for name in present.topics if name.startswith(prefixes)], "Not exported"):
        topic = present.topics[name]
        values = written(declarable(topic.configs, RULES), RULES)
        values |= {key: DEFAULT for key in INDEX_RETENTION if is_indexed(topic.configs) and key not in values}
        counts = {"partitions": len(topic.partitions)}
        counts |= {} if _gains_replicas(topic) else {"replication": _replication(topic)}
        tables.append((("topics", name), counts | values))
    return tables


def _unowned(present: ClusterTopics, names: list[str], note: str) -> list[str]:
    owned = [name for name in names if name in present.owners and name not in INTERNAL_TOPICS]
    for owner in sorted({present.owners[name] for name in owned}):
        eprint(f"{note}, as topics of {owner}: {some_of([it for it in owned if present.owners[it] == owner])}.")
    return sorted(name for name in names if name not in present.owners)


def _replication(topic: TopicMetadata) -> int:
    """Return the lowest count after the running moves, so that an interrupted increase is continued."""
    return min(len(each.replicas) - len(each.removing) for each in topic.partitions)


def _gains_replicas(topic: TopicMetadata) -> bool:
    return any(each.gains_replicas for each in topic.partitions)


async def plan(plan: Plan, declared: Mapping[str, Topic], present: ClusterTopics) -> None:
    """Add the changes of topics. An unchanged topic costs no request."""
    if new := declared.keys() - present.topics.keys():
        deleted = {each.name for each in await left_in_trash(plan.client.cluster) if each.reason == "deleted"}
        if names := sorted(new & deleted):
            eprint(
                f"Warning: the trash has records of {some_of(names)}, but this creates empty topics. "
                f"To bring the records back, delete an empty one again, and run: ottla topic undelete {names[0]}"
                f"{SERVERS_OPTION.get()}"
            )
    for name, topic in declared.items():
        with topic.table.checking():
            if name not in present.topics:
                await _plan_creation(plan, name, topic)
                continue
            planned = len(plan.changes)
            await _plan_counts(plan, topic, present.topics[name])  # first, since a key index forbids growth
            await _plan_configs(plan, topic, present.topics[name])
            if len(plan.changes) > planned and name in present.owners:
                raise ConfigError(f"this topic is managed by {present.owners[name]}", hint="Remove it from the file.")
    others = [name for name in present.topics if name.startswith(plan.prefixes) and name not in declared]
    pruned = []
    for name in _unowned(present, others, "Not pruned"):
        # Nodes create dead-letter topics, so the prefix "d" must not select them.
        if name.startswith(DEAD_LETTERS_PREFIX) and not any(
            name.startswith(each) and each.startswith(DEAD_LETTERS_PREFIX) for each in plan.prefixes
        ):
            continue
        if (owner := recorded_owner(present.topics[name].configs)) and owner.kind == DJANGO:
            eprint(f"Not pruned, as a topic of {owner.title}: {name}.")
            continue
        delete = partial(plan.client.admin.delete_topic, name)
        plan.add(plan.root, f"- topic {name}", delete, Risk("deletes its records", DATA_LOSS))
        with plan.root.checking():
            await delete(validate_only=True)
            pruned.append(present.topics[name])
    if is_terminal():
        _show_loss(await deletion_loss(plan.client.cluster, pruned))


def _show_loss(lines: list[str]) -> None:
    if lines:
        name_cluster()
        eprint("\n".join(lines))


async def _plan_creation(plan: Plan, name: str, topic: Topic) -> None:
    admin, configs = plan.client.admin, dict(topic.configs)
    # A topic that is created with its index would get an unlimited retention.
    index = configs.pop(KEY_INDEX) if is_indexed(configs) and INDEX_RETENTION.keys() - configs.keys() else None
    values = {"partitions": topic.partitions, "replication": topic.replication, **written(configs, RULES)}
    create = partial(admin.create_topic, name, topic.partitions, topic.replication, configs)
    plan.add(topic.table, f"+ topic {name}: {difference({}, values)}", create)
    await admin.validate_topic(name, topic.partitions, topic.replication, topic.configs)
    await check_permission(plan.client.cluster, "describe", "topic", name)  # or the next run would not see it
    if index:
        alter = partial(admin.alter_topic_config, name, {KEY_INDEX: index})
        plan.add(topic.table, f"~ topic {name}: {KEY_INDEX}={index}", alter)
        await check_permission(plan.client.cluster, "alter-configs", "topic", name)


async def _plan_counts(plan: Plan, topic: Topic, present: TopicMetadata) -> None:
    name, admin, table = present.name, plan.client.admin, topic.table

    async def add_replicas(count: int, *, validate_only: bool = False) -> None:
        for failure in (await admin.add_replicas(name, count, validate_only=validate_only)).failed:
            raise error_for(failure.error, failure.message)

    if (count := topic.partitions) and count != len(present.partitions):
        text = f"~ topic {name}: partitions {len(present.partitions)} -> {count}"
        risk = Risk("moves keys to other partitions", KEY_MOVES) if count > len(present.partitions) else None
        plan.add(table, text, partial(admin.grow_topic, name, count), risk)
        with table.checking("partitions"):
            await change(plan.client.cluster, CreatePartitionsRequest(name, count, validate_only=True), TopicChanged)
    if (count := topic.replication) and (count != _replication(present) or _gains_replicas(present)):
        before = "default" if count == _replication(present) else _replication(present)
        plan.add(table, f"~ topic {name}: replication {before} -> {count}", partial(add_replicas, count))
        with table.checking("replication"):
            await add_replicas(count, validate_only=True)


async def _plan_configs(plan: Plan, topic: Topic, present: TopicMetadata) -> None:
    name, before, after = present.name, declarable(present.configs, RULES), topic.configs
    if changes := {key: after.get(key) for key in before | after if before.get(key) != after.get(key)}:
        alter = partial(plan.client.admin.alter_topic_config, name, changes)
        text = f"~ topic {name}: {difference(written(before, RULES), written(after, RULES))}"
        loss = await _loss(plan.client, name, before, after)
        plan.add(topic.table, text, alter, Risk(loss, DATA_LOSS) if loss else None)
        await alter_configs(plan.client.cluster, topic=name, broker=None, changes=changes, validate_only=True)
        if loss and is_terminal():
            _show_loss((await of_topic(plan.client, name, changes)).counts)


async def _loss(client: Client, name: str, before: Mapping[str, str], after: Mapping[str, str]) -> str | None:
    if after.get(REMOTE_ENABLE) == "false" != before.get(REMOTE_ENABLE) and after.get(DELETE_ON_DISABLE) == "true":
        return "deletes its remote records"
    if before.get(PROTECTED) == "true" and PROTECTED not in after:
        return f"ends its protection, although the file does not say {PROTECTED} = false"
    if all(before.get(key) == after.get(key) for key in RETENTION_CONFIGS):
        return None
    for defaults in await node_defaults(client, name):
        if Retention.of(after, defaults).deletes_more(Retention.of(before, defaults)):
            return "may delete records"
    return None
