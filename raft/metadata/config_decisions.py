"""Decisions about configs of a topic, of one broker, and of all brokers (KIP-226, KIP-339)."""

from collections.abc import Mapping, Sequence

from ottla.common.owners import OWNER, recorded_owner
from ottla.protocol.config_rules import (
    CANONICAL_CONFIGS_LEVEL,
    ConfigRule,
    canonical,
    canonical_configs,
    elements,
    validation_error,
)
from ottla.protocol.config_tables import tables_at
from ottla.protocol.keys import KEY_INDEX, is_indexed
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.mirrors import MIRROR_WRITER

from .commands import AlterConfigs, ConfigChange
from .decision import Decision, DecisionContext, refuse
from .election import next_state
from .events import ConfigsChanged, Event, PartitionChanged
from .image import ALL_BROKERS, MIN_INSYNC_REPLICAS, UNCLEAN_RECOVERY, MetadataImage, Topic, ordered_topics, rules_of
from .legacy import REMOTE_STORAGE_LEVEL
from .remote_decisions import default_policy_error, disabled_pointers, remote_configs_error
from .results import Done

CONFIGS_MAX = 64


class IllegalConfigs(ValueError):
    """These config changes are not allowed. The message has the reason."""


def alter_configs(context: DecisionContext, body: AlterConfigs) -> Decision:
    """Change topic or broker configs atomically. A new min.insync.replicas may also change ELRs (KIP-966)."""
    try:
        if body.topic_id is not None:
            return _alter_topic(context.image, body)
        return _alter_broker(context.image, body)
    except IllegalConfigs as illegal:
        return refuse("INVALID_CONFIG", str(illegal))


def altered(
    present: Mapping[str, str],
    changes: Sequence[ConfigChange],
    rules: Mapping[str, ConfigRule],
    what: str,
    *,
    replace: bool,
    level: int,
) -> dict[str, str]:
    """Return the configs ``present`` after ``changes``, by the rules of feature ``level``. Raises IllegalConfigs."""
    configs = {} if replace else dict(present) if level < CANONICAL_CONFIGS_LEVEL else canonical_configs(present, rules)
    changed = _changed if level < CANONICAL_CONFIGS_LEVEL else _changed_canonically
    for change in changes:
        if change.key not in rules and change.key not in configs:
            reason = validation_error({change.key: ""}, rules, what)
            raise IllegalConfigs(reason)
        value = changed(configs.get(change.key), change, rules[change.key], what)
        configs.pop(change.key, None)
        if value is not None:
            configs[change.key] = value
    if (reason := validation_error(configs, rules, what, level)) is not None:
        raise IllegalConfigs(reason)
    if len(configs) > CONFIGS_MAX:
        raise IllegalConfigs(f"a {what} has at most {CONFIGS_MAX} configs of its own")
    return configs


def _changed(present: str | None, change: ConfigChange, rule: ConfigRule, what: str) -> str | None:
    """Apply one change to a config's ``present`` value. Returns the new value, or None to remove the config."""
    if change.op == "delete":
        return None
    if change.op == "set":
        return change.value
    if rule.kind != "list":
        raise IllegalConfigs(f"{what} config {change.key} is no list: {change.op} does not apply, set does")
    text = rule.default if present is None else present
    parts = text.split(",") if text or rule.default else []  # only some lists may be empty
    for part in change.value.split(","):
        if change.op == "subtract" and part in parts:
            parts.remove(part)
        elif change.op == "append" and part not in parts:
            parts.append(part)
    return ",".join(parts)


def _changed_canonically(present: str | None, change: ConfigChange, rule: ConfigRule, what: str) -> str | None:
    if change.op in ("append", "subtract") and rule.kind == "list":
        parts = elements(rule.default if present is None else present)
        named = dict.fromkeys(elements(change.value) or [""])
        if change.op == "subtract":
            return ",".join(part for part in parts if part not in named)
        known = set(parts)
        return canonical(rule, ",".join([*parts, *(part for part in named if part not in known)]))
    value = _changed(present, change, rule, what)
    return None if value is None else canonical(rule, value)


def _alter_topic(image: MetadataImage, body: AlterConfigs) -> Decision:
    assert body.topic_id is not None
    topic = image.topic_by_id(body.topic_id)
    if topic is None:
        return refuse("UNKNOWN_TOPIC_ID", f"there is no topic with id {body.topic_id}")
    level = body.level
    configs = altered(topic.configs, body.changes, tables_at(level).topic, "topic", replace=body.replace, level=level)
    if topic.mirror_writer and all(change.key != MIRROR_WRITER for change in body.changes):
        configs[MIRROR_WRITER] = topic.mirror_writer  # a tool that replaces all configs must not promote the topic
    configs |= _kept_owner(topic, configs, body.changes)
    if is_indexed(configs) and topic.name in INTERNAL_TOPICS:
        raise IllegalConfigs(f"topic config {KEY_INDEX} is not for internal topics")
    defaults = image.broker_configs.get(ALL_BROKERS, {})
    if level >= REMOTE_STORAGE_LEVEL and (reason := remote_configs_error(image, topic, configs)) is not None:
        raise IllegalConfigs(reason)
    events = _reelected(image, topic, configs, defaults) + disabled_pointers(image, topic, configs)
    return Decision([ConfigsChanged(topic.topic_id, "", configs), *events], Done())


def _kept_owner(topic: Topic, configs: Mapping[str, str], changes: Sequence[ConfigChange]) -> dict[str, str]:
    """Return the topic's ``owner`` unless the changes name it. Of two programs that claim a topic, only one wins."""
    if OWNER in topic.configs and all(change.key != OWNER for change in changes):
        return {OWNER: topic.configs[OWNER]}
    old, new = recorded_owner(topic.configs), recorded_owner(configs)
    if old and new and old != new and not topic.mirror_writer:
        raise IllegalConfigs(f"topic {topic.name!a} has the owner {str(old)!a}. Set {OWNER}=user before another one")
    return {}


def _alter_broker(image: MetadataImage, body: AlterConfigs) -> Decision:
    if body.broker != ALL_BROKERS:
        if int(body.broker) not in image.brokers:
            return refuse("BROKER_ID_NOT_REGISTERED", f"broker {body.broker} is not registered")
        _refuse_cluster_only(body.changes, body.level)
    name = str(int(body.broker)) if body.broker else ALL_BROKERS
    present = image.broker_configs.get(name, {})
    level = body.level
    configs = altered(present, body.changes, tables_at(level).broker, "broker", replace=body.replace, level=level)
    if level >= REMOTE_STORAGE_LEVEL and (reason := default_policy_error(image, name, configs)) is not None:
        raise IllegalConfigs(reason)
    events: list[Event] = []
    if not body.broker and any(configs.get(key) != present.get(key) for key in (MIN_INSYNC_REPLICAS, UNCLEAN_RECOVERY)):
        for topic in ordered_topics(image):
            events += _reelected(image, topic, topic.configs, configs)
    return Decision([ConfigsChanged(None, name, configs), *events], Done())


def _refuse_cluster_only(changes: Sequence[ConfigChange], level: int) -> None:
    for change in changes:
        if change.key in tables_at(level).cluster_only:
            raise IllegalConfigs(f"broker config {change.key} is the same for all brokers: set it for the cluster")


def _reelected(
    image: MetadataImage, topic: Topic, configs: Mapping[str, str], defaults: Mapping[str, str]
) -> list[Event]:
    """Return the partition changes that follow from a topic's new configs.

    A lower min.insync.replicas empties the ELR of each partition whose ISR is now large enough. A higher value does not
    add replicas to the ELR that have already left the ISR.
    """
    events: list[Event] = []
    for number, partition in enumerate(topic.partitions):
        rules = rules_of(partition, configs, defaults)
        if rules == image.rules(topic, partition):
            continue
        state, elected_from = next_state(partition, partition.isr, partition.elr, image.brokers, rules)
        if state != partition:
            events.append(PartitionChanged(topic.topic_id, number, state, elected_from))
    return events
