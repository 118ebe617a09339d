"""The section ``[queues]`` of a manifest: the configs of groups."""

from collections.abc import Mapping
from functools import partial
from typing import Any, NamedTuple

from ottla.client.administration.configs import alter_group_configs
from ottla.client.administration.queues import KEY_CONCURRENCY, KEY_RATE, ORDERED
from ottla.client.administration.requests import ask
from ottla.client.client import Client
from ottla.common.dead_letters import PER_TOPIC, PER_TOPIC_CONFIG, TOPIC_CONFIG, configured_topic
from ottla.protocol.admin import ListGroupConfigsRequest, ListGroupConfigsResponse
from ottla.protocol.group_configs import NEWEST_GROUP_CONFIGS as RULES

from .configs import declarable, read_configs, written
from .document import Table, Tables
from .plan import DATA_LOSS, Plan, Risk, difference, sign

ALIASES = {
    "attempts": "share.delivery.count.limit",
    "lock": "share.record.lock.duration.ms",
    "retry": "share.retry.delay.ms",
    "retry_max": "share.retry.delay.max.ms",
    "dead_letters": TOPIC_CONFIG,
    "start": "share.auto.offset.reset",
    "ordered": ORDERED,
    "rate": "share.delivery.rate.limit",
    "key_concurrency": KEY_CONCURRENCY,
    "key_rate": KEY_RATE,
}
_SHORT = {name: short for short, name in ALIASES.items()}


class Queue(NamedTuple):
    """The declared configs of a group."""

    table: Table
    configs: dict[str, str]


def read(table: Table) -> Queue:
    """Read a queue's table."""
    if table.values.get("dead_letters") == PER_TOPIC:
        return Queue(table, read_configs(table, RULES, ["dead_letters"], ALIASES) | {PER_TOPIC_CONFIG: "true"})
    return Queue(table, read_configs(table, RULES, (), ALIASES))


def _written(configs: Mapping[str, str]) -> dict[str, Any]:
    values = written(configs, RULES)
    if TOPIC_CONFIG not in values and values.pop(PER_TOPIC_CONFIG, False):
        values[TOPIC_CONFIG] = PER_TOPIC
    return {_SHORT.get(name, name): value for name, value in values.items()}


async def _present(client: Client) -> dict[str, dict[str, str]]:
    listed = await ask(client.cluster, ListGroupConfigsRequest(), ListGroupConfigsResponse)
    return {each.group_id: configs for each in listed.groups if (configs := declarable(each.configs, RULES))}


async def export(client: Client, prefixes: tuple[str, ...]) -> Tables:
    """Return the tables of the groups that a user has configured."""
    present = await _present(client)
    return [(("queues", name), _written(configs)) for name, configs in present.items() if name.startswith(prefixes)]


async def plan(plan: Plan, declared: Mapping[str, Queue]) -> None:
    """Add the changes of groups' configs. Pruning resets them, and keeps the group's progress."""
    present = await _present(plan.client)
    pruned = {name: Queue(plan.root, {}) for name in present if name.startswith(plan.prefixes)}
    for name, (table, after) in {**pruned, **declared}.items():
        if (before := present.get(name, {})) == after:
            continue
        changes = {key: after.get(key) for key in before | after if before.get(key) != after.get(key)}
        risk = None
        if changes.keys() & {TOPIC_CONFIG, PER_TOPIC_CONFIG}:  # a change of one alone would affect the other
            changes |= {key: after.get(key) for key in (TOPIC_CONFIG, PER_TOPIC_CONFIG)}
            with table.checking():
                effective = {each.name: each.value for each in await plan.client.admin.group_config(name)}
                if configured_topic(effective, "") and not configured_topic(after, ""):
                    risk = Risk("drops failed jobs instead of writing dead letters", DATA_LOSS)
        alter = partial(alter_group_configs, plan.client.cluster, name, changes)
        text = f"{sign(before, name in declared)} queue {name}: {difference(_written(before), _written(after))}"
        plan.add(table, text, alter, risk)
        with table.checking():
            await alter(validate_only=True)
