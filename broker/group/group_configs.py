"""Configs of single groups: their effect, and their description. No I/O."""

from collections.abc import Mapping

from msgspec.structs import replace

from ottla.protocol.admin import ConfigEntry
from ottla.raft.metadata.config_values import canonical
from ottla.raft.metadata.group_configs import GROUP_CONFIGS, group_configs_at

from ..queue.limits import value_for_all_groups
from ..settings import Settings
from .outcome import GroupLimits

_LIMITS = {
    "consumer.heartbeat.interval.ms": "consumer_heartbeat_s",
    "consumer.session.timeout.ms": "consumer_session_s",
    "share.auto.offset.reset": "share_start",
    "share.heartbeat.interval.ms": "share_heartbeat_s",
    "share.session.timeout.ms": "share_session_s",
    "streams.heartbeat.interval.ms": "streams_heartbeat_s",
    "streams.initial.rebalance.delay.ms": "streams_initial_delay_s",
    "streams.num.standby.replicas": "streams_standbys",
    "streams.session.timeout.ms": "streams_session_s",
}
"""The configs that concern members. ``queue.limits`` has those of the records that a share group's workers have."""


def limits_with(limits: GroupLimits, configs: Mapping[str, str]) -> GroupLimits:
    """Return the limits of a group that has these configs of its own."""
    if not configs:
        return limits
    return replace(
        limits, **{_LIMITS[name]: _parsed(name, value) for name, value in configs.items() if name in _LIMITS}
    )


def _parsed(name: str, value: str) -> int | float | str:
    if GROUP_CONFIGS[name].kind != "int":
        return value
    return int(value) / 1000 if name.endswith(".ms") else int(value)


def describe_configs(own: Mapping[str, str], settings: Settings, level: int) -> tuple[ConfigEntry, ...]:
    """Return all configs of a group.

    One that is not set has the value of the node's setting for all groups, or the default if there is no such setting.
    """
    return tuple(
        ConfigEntry(name, canonical(rule, own[name]), "group", rule.kind, rule.says)
        if name in own
        else ConfigEntry(name, value_for_all_groups(settings, name), "default", rule.kind, rule.says)
        for name, rule in sorted(group_configs_at(level).items())
    )
