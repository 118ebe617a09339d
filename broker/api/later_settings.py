"""Adds to a refusal how to get the settings that only a later level of the cluster knows.

The quorum cannot say this: below that level, it answers word for word as the release before.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.config_rules import Rule
from ottla.raft.metadata.config_tables import tables_at
from ottla.raft.metadata.levels import NEWEST

from ..replication.replica import Refused

_OF_VALUES = (ErrorCode.INVALID_CONFIG, ErrorCode.INVALID_REQUEST)  # the second for a value that is too long


@contextmanager
def hint_at_level(level: int, configs: Mapping[str, str], *, of_topic: bool) -> Iterator[None]:
    """Complete a refusal of these new values if it is only due to the cluster's level."""
    try:
        yield
    except Refused as refused:
        if refused.error not in _OF_VALUES or (needed := _level_needed(level, configs, of_topic=of_topic)) is None:
            raise
        hint = f"{refused}; this change needs a cluster of level {needed}: ottla upgrade finalize"
        raise Refused(refused.error, hint) from refused


def _level_needed(level: int, configs: Mapping[str, str], *, of_topic: bool) -> int | None:
    """Return the lowest level that accepts the first value that this level refuses, or None."""
    rules = {at: tables_at(at).topic if of_topic else tables_at(at).broker for at in range(level, NEWEST + 1)}
    refused = [(name, value) for name, value in sorted(configs.items()) if not _accepts(rules[level], name, value)]
    return next((at for at in rules if refused and _accepts(rules[at], *refused[0])), None)


def _accepts(rules: Mapping[str, Rule], name: str, value: str) -> bool:
    rule = rules.get(name)
    return rule is not None and rule.why_illegal(value) is None
