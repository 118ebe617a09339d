"""Which changes of configs delete records. The trash and the protection of topics both depend on that."""

from collections.abc import Mapping
from math import inf
from typing import NamedTuple

from ottla.protocol.config_rules import elements
from ottla.protocol.config_tables import NEWEST_TABLES, RETENTION_GROUPS, groups_of, tables_at

from .feature_levels import NEWEST

_DEFAULT_NAMES = {topic_name: name for name, topic_name in NEWEST_TABLES.defaults.items()}


class Retention(NamedTuple):
    """What a topic keeps. A limit that does not apply is infinite."""

    age_ms: float
    size_bytes: float
    compaction_lag_ms: float
    groups: frozenset[str]

    @classmethod
    def of(cls, configs: Mapping[str, str], defaults: Mapping[str, str], level: int = NEWEST) -> "Retention":
        """Return the retention of a topic with its own ``configs``. ``defaults`` has the configs of brokers.

        What neither sets has the default of the feature ``level``.
        """
        rules = tables_at(level).topic

        def value(name: str) -> str:
            return configs.get(name, defaults.get(_DEFAULT_NAMES[name], rules[name].default))

        def limit(name: str) -> float:
            applies = "delete" in policy and (name in configs or not groups)
            return int(value(name)) if applies and int(value(name)) >= 0 else inf

        policy, groups = elements(value("cleanup.policy")), frozenset(groups_of(configs.get(RETENTION_GROUPS, "")))
        lag_ms = int(value("min.compaction.lag.ms")) if "compact" in policy else inf
        return cls(limit("retention.ms"), limit("retention.bytes"), lag_ms, groups)

    def is_below(self, before: "Retention") -> bool:
        """Whether the log start offset may rise beyond what ``before`` allows."""
        awaits_fewer = bool(self.groups) and not (before.groups and before.groups <= self.groups)
        return self.age_ms < before.age_ms or self.size_bytes < before.size_bytes or awaits_fewer

    def deletes_more(self, before: "Retention") -> bool:
        """Whether retention or compaction may delete records that ``before`` keeps."""
        return self.is_below(before) or self.compaction_lag_ms < before.compaction_lag_ms
