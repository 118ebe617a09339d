"""Decisions about the configs of groups, from feature level 2 on. protocol/group_configs.py has their rules.

Error messages are stored in the results of commands, so they are part of the replicated state.
"""

from collections.abc import Mapping, Sequence

from ottla.common.dead_letters import PER_TOPIC_CONFIG, TOPIC_CONFIG
from ottla.protocol.group_configs import AUTOMATIC, PROTOCOLS, group_configs_at

from .commands import AlterGroupConfigs, ConfigChange
from .config_decisions import IllegalConfigs, altered
from .decision import Decision, DecisionContext, refuse
from .events import GroupConfigsChanged
from .results import Done

GROUPS_MAX = 10_000
"""Limit of the groups with configs of their own. They are in every node's image, also after the group is gone."""


def alter_group_configs(context: DecisionContext, body: AlterGroupConfigs) -> Decision:
    """Change a group's configs atomically. The group need not exist."""
    present = context.image.group_configs
    if body.group_id not in present and len(present) >= GROUPS_MAX:
        return refuse("POLICY_VIOLATION", f"{GROUPS_MAX} groups already have configs of their own")
    try:
        configs = altered_group(present.get(body.group_id, {}), body.changes, replace=body.replace, level=body.level)
    except IllegalConfigs as illegal:
        return refuse("INVALID_CONFIG", str(illegal))
    return Decision([GroupConfigsChanged(body.group_id, configs)], Done())


def altered_group(
    present: Mapping[str, str], changes: Sequence[ConfigChange], *, replace: bool, level: int
) -> dict[str, str]:
    """Return a group's configs after these changes. Raises IllegalConfigs."""
    rules = group_configs_at(level)
    configs = altered(present, changes, rules, "group", replace=replace, level=level)
    changed = {change.key for change in changes}
    if TOPIC_CONFIG in changed & {*present, *configs} and PER_TOPIC_CONFIG not in changed:
        configs.pop(PER_TOPIC_CONFIG, None)  # or the name that Kafka's tools and older SDKs set would have no effect
    # A node gives a new group a default name without checking permissions. Only a name in the request is authorized.
    before, after = present.get(PER_TOPIC_CONFIG), configs.get(PER_TOPIC_CONFIG)
    uses_old_name = before == "true" and after != "true" and TOPIC_CONFIG in configs.keys() - changed
    if uses_old_name or (after == "false" and TOPIC_CONFIG not in configs):
        raise IllegalConfigs(f"to turn {PER_TOPIC_CONFIG} off, name the dead-letter topic in {TOPIC_CONFIG}")
    for protocol in PROTOCOLS:
        beat, session = f"{protocol}.heartbeat.interval.ms", f"{protocol}.session.timeout.ms"
        values = [int(configs.get(key, rules[key].default)) for key in (beat, session)]
        if values[0] >= values[1]:
            raise IllegalConfigs(
                f"group config {beat} must be below {session}, but they are {values[0]} and {values[1]}"
            )
    return configs if AUTOMATIC in changed else _no_longer_automatic(configs, changed)


def _no_longer_automatic(configs: dict[str, str], changed: set[str]) -> dict[str, str]:
    names = [name for name in configs.pop(AUTOMATIC, "").split(",") if name in configs and name not in changed]
    return {**configs, AUTOMATIC: ",".join(names)} if names else configs
