"""Converts the configs of topics and groups between a manifest's values and the canonical texts that nodes store."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from ottla.client.administration.configs import text_of
from ottla.client.administration.queues import PAUSED
from ottla.common.command_errors import UsageProblem
from ottla.common.owners import OWNER
from ottla.common.units import as_duration, as_size, plain_setting
from ottla.protocol.config_rules import ConfigRule, canonical
from ottla.protocol.config_tables import NOT_RESTORED, RESTORE_BACKUP
from ottla.protocol.group_configs import AUTOMATIC
from ottla.protocol.jobs import PAUSED_KEYS

from .document import Table

OPERATIONAL = frozenset({*NOT_RESTORED, RESTORE_BACKUP, PAUSED, PAUSED_KEYS, AUTOMATIC, OWNER})
"""These are the owner, and the state of a move, a mirror, a restore or a pause. A manifest leaves them alone."""
Rules = Mapping[str, ConfigRule]


def flattened(values: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield values by their dotted names. TOML reads an unquoted ``retention.ms`` as a nested table."""
    for key, value in values.items():
        if isinstance(value, dict) and value:
            yield from flattened(value, f"{prefix}{key}.")
        else:
            yield prefix + key, value


def read_configs(table: Table, rules: Rules, others: Sequence[str], aliases: Mapping[str, str]) -> dict[str, str]:
    """Return a table's configs. The caller reads the keys ``others``."""
    configs: dict[str, str] = {}
    for key, value in flattened(table.values):
        name = aliases.get(key, key)
        if key in others:
            continue
        if name not in rules:
            table.refuse_key(key, [*others, *aliases, *sorted(rules.keys() - OPERATIONAL)])
            continue
        with table.checking(key):
            if name in OPERATIONAL or name in configs:
                raise UsageProblem("it is given twice" if name in configs else "other commands manage this config")
            configs[name] = canonical(rules[name], plain_setting(name, text_of(value)))
            if should := rules[name].validation_error(configs[name]):
                raise UsageProblem(f"it {should}, not {value!r:.100}")
    return configs


def declarable(configs: Mapping[str, str], rules: Rules) -> dict[str, str]:
    """Return the stored configs that a manifest manages. Raises UsageProblem for one of a later release."""
    if unknown := configs.keys() - rules.keys():
        raise UsageProblem(f"this release does not know the config {min(unknown)}", hint="Use the nodes' release.")
    return {name: canonical(rules[name], value) for name, value in configs.items() if name not in OPERATIONAL}


def written(configs: Mapping[str, str], rules: Rules) -> dict[str, Any]:
    """Return configs as a person would write them: sorted, with types and units."""
    return {name: _typed(name, value, rules[name]) for name, value in sorted(configs.items())}


def _typed(name: str, value: str, rule: ConfigRule) -> object:
    if rule.kind not in ("int", "long"):
        return float(value) if rule.kind == "double" else {"true": True, "false": False}.get(value, value)
    if name.endswith(".ms"):
        return as_duration(int(value))
    return as_size(int(value)) if name.endswith(".bytes") else int(value)
