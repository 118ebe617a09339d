"""The configs that groups have at each feature level (KIP-848, KIP-932, KIP-1071), and the values they accept.

The state machine decides commands by these tables, and stores their error messages, so a released one never changes.
"""

from collections.abc import Mapping

from ottla.common.dead_letters import PER_TOPIC_CONFIG

from .config_rules import ConfigRule, one_of, parsed_double
from .config_tables import at_level
from .jobs import PAUSED_KEYS
from .share_groups import START_SHOWN, is_start
from .topic_names import topic_name_error

DEAD_LETTERS_PREFIX = "dlq."
"""How the name of each topic with dead letters begins, as with Kafka's defaults."""
AUTOMATIC = "share.automatic.configs"
"""An internal config, which is not described. A config is removed from its list when a later command changes it."""
_HOUR_MS = 3_600_000
PROTOCOLS = ("consumer", "share", "streams")


class _DeadLetterTopic(ConfigRule):
    """Validates the name of a dead-letter topic. An empty name is valid."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        if not value or (value.startswith(DEAD_LETTERS_PREFIX) and topic_name_error(value) is None):
            return None
        return f"is the name of a topic that begins with {DEAD_LETTERS_PREFIX}, or empty"


class _Start(ConfigRule):
    """A rule for where a share group begins to read a topic."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        return None if is_start(value) else f"is {START_SHOWN}"


class _Topics(ConfigRule):
    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        if not value or all(topic_name_error(name) is None for name in value.split(",")):
            return None
        return "is a list of topics, separated by commas"


class _Keys(ConfigRule):
    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        entries = [entry.partition(":") for entry in value.split(",")] if value else []
        if all(colon and topic_name_error(topic) is None for topic, colon, _ in entries):
            return None
        return "is a list of entries such as jobs:tenant-7, with percent-encoded keys, separated by commas"


class _ConfigNames(ConfigRule):
    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        return None if not value or set(value.split(",")) <= _LEVEL_5.keys() else "is a list of group configs"


class _Rate(ConfigRule):
    """A rule for a number of records per second."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        rate = parsed_double(value)
        return None if rate is not None and (rate == 0 or 1e-5 <= rate <= 1e7) else "is 0, or from 0.00001 to 10000000"


def _times(default: int, low: int, description: str, high: int = _HOUR_MS) -> ConfigRule:
    return ConfigRule("int", str(default), low, high, description=description)


_LEVEL_2: Mapping[str, ConfigRule] = {
    "consumer.heartbeat.interval.ms": _times(1_000, 100, "time between heartbeats with the consumer protocol"),
    "consumer.session.timeout.ms": _times(45_000, 1_000, "the session timeout with the consumer protocol"),
    "errors.deadletterqueue.copy.record.enable": one_of(
        "true false", "whether a dead letter has the record's key and value", "boolean"
    ),
    "errors.deadletterqueue.topic.name": _DeadLetterTopic(
        "string", "", description="where records go that no worker could process; empty: nowhere"
    ),
    "share.auto.offset.reset": _Start("string", "latest", description="where a share group begins to read a topic"),
    "share.delivery.count.limit": ConfigRule(
        "int", "5", 1, 1_000, description="the most delivery attempts for a record"
    ),
    "share.heartbeat.interval.ms": _times(5_000, 100, "time between heartbeats of members of a share group"),
    "share.isolation.level": one_of(
        "read_committed read_uncommitted", "whether records of open and aborted transactions are delivered"
    ),
    "share.partition.max.record.locks": ConfigRule(
        "int", "2000", 1, 10_000, description="records of one partition that the group's workers can have at a time"
    ),
    "share.paused.topics": _Topics("list", "", description="topics of which no records are currently delivered"),
    "share.record.lock.duration.ms": _times(
        30_000, 1_000, "how long an acquired record stays locked for its worker", 12 * _HOUR_MS
    ),
    "share.release.on.disconnect": one_of(
        "false true", "whether a Kafka client's records return to the group when its connection ends", "boolean"
    ),
    "share.renew.acknowledge.enable": one_of("true false", "whether workers may renew their locks", "boolean"),
    "share.retry.delay.max.ms": _times(
        0, 0, "limit of the delay, which doubles with each attempt; below the first one: it stays", 12 * _HOUR_MS
    ),
    "share.retry.delay.ms": _times(0, 0, "how long a record waits before its second attempt", 12 * _HOUR_MS),
    "share.session.timeout.ms": _times(45_000, 1_000, "the session timeout in a share group"),
    "streams.heartbeat.interval.ms": _times(5_000, 100, "time between heartbeats with the streams protocol"),
    "streams.initial.rebalance.delay.ms": _times(3_000, 0, "how long the first member waits for others"),
    "streams.num.standby.replicas": ConfigRule("int", "0", 0, 2, description="standby replicas of each stateful task"),
    "streams.session.timeout.ms": _times(45_000, 1_000, "the session timeout with the streams protocol"),
}

_AT_ONCE = "no effect: the coordinator decides when to compute an assignment"
_LEVEL_3: Mapping[str, ConfigRule] = {
    **_LEVEL_2,
    **{f"{name}.assignment.interval.ms": _times(0, 0, _AT_ONCE) for name in PROTOCOLS},
    **{f"{name}.assignor.offload.enable": one_of("false true", _AT_ONCE, "boolean") for name in PROTOCOLS},
}

_LEVEL_5: Mapping[str, ConfigRule] = {
    **_LEVEL_3,
    PER_TOPIC_CONFIG: one_of(
        "false true", "whether dead records go to dlq.TOPIC, for their own topic; naming a topic unsets it", "boolean"
    ),
    "share.delivery.rate.limit": _Rate("double", "0.0", description="records per second for all workers; 0: no limit"),
    "share.key.ordering.enable": one_of(
        "false true", "whether records with equal keys are delivered one at a time, in order", "boolean"
    ),
}

_LEVEL_6: Mapping[str, ConfigRule] = {
    **_LEVEL_5,
    AUTOMATIC: _ConfigNames("string", "", description="the configs that a node has set, and that end with the group"),
}

# The level that is not released yet: add new configs here.
_LEVEL_7: Mapping[str, ConfigRule] = {
    **_LEVEL_6,
    "share.key.concurrency.limit": ConfigRule(
        "int", "0", 0, 10_000, description="records with one key that all workers can have at a time; 0: no limit"
    ),
    "share.key.rate.limit": _Rate("double", "0.0", description="records per second with one key; 0: no limit"),
    PAUSED_KEYS: _Keys("list", "", description="keys of which no records are currently delivered, each as TOPIC:KEY"),
}

GROUP_TABLES = {1: _LEVEL_2, 3: _LEVEL_3, 5: _LEVEL_5, 6: _LEVEL_6, 7: _LEVEL_7}
"""At level 1 groups are described with these configs, but no command changes them."""


def group_configs_at(level: int) -> Mapping[str, ConfigRule]:
    """Return the rules for group configs that apply in a cluster at this feature level."""
    return at_level(GROUP_TABLES, level)


NEWEST_GROUP_CONFIGS = GROUP_TABLES[max(GROUP_TABLES)]
