"""Decides the configs of mirrored topics and of their groups from those in the source."""

from collections.abc import Mapping
from typing import NamedTuple

from ottla.protocol.config_rules import ConfigRule, canonical
from ottla.protocol.config_tables import (
    NEWEST_TABLES,
    OF_OLD_NODES,
    REMOTE_ENABLE,
    RESTORE_BACKUP,
    RETENTION_GROUPS,
)
from ottla.protocol.mirrors import MIRROR_WRITER

from .source import ResourceConfigs

INHERITED = (
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "message.timestamp.before.max.ms",
    "message.timestamp.after.max.ms",
    "compression.type",
)
"""Configs that decide what a topic accepts and keeps. The source's default is copied if the default here differs."""
_NEVER_COPIED = frozenset({MIRROR_WRITER, RESTORE_BACKUP, *OF_OLD_NODES})
_TIERING = ("remote.", "local.retention.")


class Followed(NamedTuple):
    """A source's configs, split into those to set here and the ``refused`` ones, which are listed as NAME=VALUE."""

    configs: dict[str, str]
    refused: list[str]


def accepted(values: Mapping[str, str], rules: Mapping[str, ConfigRule]) -> Followed:
    """Divide configs into those that the rules accept, with canonical values, and the others."""
    followed = Followed({}, [])
    for name, value in sorted(values.items()):
        if name in rules and rules[name].validation_error(text := canonical(rules[name], value)) is None:
            followed.configs[name] = text
        else:
            followed.refused.append(f"{name}={value}")
    return followed


def topic_configs(
    source: ResourceConfigs, present: Mapping[str, str], defaults: Mapping[str, str], *, has_store: bool
) -> Followed:
    """Return all configs that a mirrored topic should have.

    ``present`` has its current configs, and ``defaults`` this cluster's topic defaults. Tiering configs are copied only
    when the topic is created, and only if this cluster has a remote store (``has_store``).
    """
    values = {name: source.values[name] for name in source.own - _NEVER_COPIED if not name.startswith(_TIERING)}
    for name in INHERITED:
        is_replaced = name.startswith("retention.") and source.values.get(RETENTION_GROUPS)  # inherited limits are off
        if name in source.values and name not in values and not is_replaced:
            rule = NEWEST_TABLES.topic[name]
            if canonical(rule, source.values[name]) != canonical(rule, defaults.get(name, rule.default)):
                values[name] = source.values[name]
    if not present and has_store and source.values.get(REMOTE_ENABLE) == "true":
        values |= {name: source.values[name] for name in (*source.own, REMOTE_ENABLE) if name.startswith(_TIERING)}
    followed = accepted(values, NEWEST_TABLES.topic)
    own = {name: value for name, value in present.items() if name in _NEVER_COPIED or name.startswith(_TIERING)}
    return followed._replace(configs=followed.configs | own)


def changes(present: Mapping[str, str], wanted: Mapping[str, str]) -> dict[str, str | None]:
    """Return the config changes that turn ``present`` into ``wanted``. A value of None deletes that config."""
    return {name: wanted.get(name) for name in sorted({*present, *wanted}) if present.get(name) != wanted.get(name)}
