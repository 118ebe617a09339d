"""Adds to a refusal how to get the settings that only a later level of the cluster knows.

The quorum cannot say this: below that level, it answers word for word as the release before.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Literal

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.features import CANONICAL_CONFIGS_LEVEL
from ottla.raft.metadata.config_tables import tables_at
from ottla.raft.metadata.config_values import canonical
from ottla.raft.metadata.group_configs import group_configs_at
from ottla.raft.metadata.levels import NEWEST

from .setting_values import spelled

ConfigResourceType = Literal["topic", "broker", "group"]
_OF_VALUES = (ErrorCode.INVALID_CONFIG, ErrorCode.INVALID_REQUEST)  # the second for a value that is too long


@contextmanager
def hint_at_level(level: int, configs: Mapping[str, str], what: ConfigResourceType) -> Iterator[None]:
    """Complete a refusal of these new values if it is only due to the cluster's level."""
    try:
        yield
    except ApiError as refused:
        if refused.error not in _OF_VALUES or (needed := _level_needed(level, configs, what)) is None:
            raise
        hint = f"{refused}; this change needs a cluster of level {needed}: ottla upgrade finalize"
        raise ApiError(refused.error, hint) from refused


def _level_needed(level: int, configs: Mapping[str, str], what: ConfigResourceType) -> int | None:
    """Return the lowest level that accepts the first value that this level refuses, or None."""
    refused = [(name, value) for name, value in sorted(configs.items()) if not _accepts(level, what, name, value)]
    return next((at for at in range(level, NEWEST + 1) if refused and _accepts(at, what, *refused[0])), None)


def _accepts(level: int, what: ConfigResourceType, name: str, value: str) -> bool:
    tables = tables_at(level)
    rule = {"topic": tables.topic, "broker": tables.broker, "group": group_configs_at(level)}[what].get(name)
    if rule is None:
        return False
    if level >= CANONICAL_CONFIGS_LEVEL:
        value = canonical(rule, value)
    return rule.why_illegal(value if what == "group" else spelled(value, level)) is None
