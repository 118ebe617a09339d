"""The configs that topics and brokers have at each feature level of the cluster.

The tables of a feature level never change once it is released, because the state machine decides commands by them. A
new config goes into the last tables of this file; docs/internals/contributing.md has the steps.
"""

import re
from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from ottla.common.owners import OWNER, USER, Owner

from .config_rules import (
    BROKER_CONFIGS,
    CLUSTER_ONLY,
    INT_MAX,
    LONG_MAX,
    TOPIC_CONFIGS,
    TOPIC_DEFAULTS,
    ConfigKind,
    ConfigRule,
    one_of,
    parsed_double,
)
from .keys import KEY_INDEX
from .mirrors import MIRROR_WRITER

# --- retention.groups -------------------------------------------------------------------------------------------------
# The topic config that names the share groups which must have acknowledged a record before it is deleted.

RETENTION_GROUPS = "retention.groups"
GROUPS_MAX = 20


class GroupListConfig(ConfigRule):
    """Validates a config that is a comma-separated list of group names."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        names = value.split(",")
        if not value or (len(names) <= GROUPS_MAX and all(name.strip() for name in names)):
            return None
        return f"is a list of up to {GROUPS_MAX} groups, separated by commas"


def groups_of(value: str) -> tuple[str, ...]:
    """Split a config value into its comma-separated group names."""
    return tuple(name.strip() for name in value.split(",") if name.strip())


# --- schema configs ---------------------------------------------------------------------------------------------------
# Topic configs by which a topic refuses records without a schema, with the names and values of Confluent's.

_PACKAGE = "io.confluent.kafka.serializers.subject."
BY_TOPIC = f"{_PACKAGE}TopicNameStrategy"
BY_RECORD = f"{_PACKAGE}RecordNameStrategy"
BY_BOTH = f"{_PACKAGE}TopicRecordNameStrategy"


def _rules(what: str) -> dict[str, ConfigRule]:
    strategies = (BY_TOPIC, BY_RECORD, BY_BOTH)
    return {
        f"confluent.{what}.schema.validation": ConfigRule(
            "boolean",
            "false",
            choices=("true", "false"),
            description=f"refuse records whose {what} has no registered schema",
        ),
        f"confluent.{what}.subject.name.strategy": ConfigRule(
            "string", BY_TOPIC, choices=strategies, description=f"how the subject with the schemas of {what}s is named"
        ),
    }


SCHEMA_CONFIGS: Mapping[str, ConfigRule] = {**_rules("key"), **_rules("value")}


# --- tables by feature level ------------------------------------------------------------------------------------------

_REPLICAS = re.compile(r"\A(\*|[0-9]{1,9}:[0-9]{1,9}( *, *[0-9]{1,9}:[0-9]{1,9})*)?\Z")
_REPLICA = re.compile(r"[0-9]{1,19}:[0-9]{1,19}")

COMPRESSION_TYPE = "compression.type"
INTERNAL_SEGMENT_BYTES = "internal.segment.bytes"
RESTORE_BACKUP = "restore.backup"
OF_OLD_NODES = ("follower.replication.throttled.replicas", "leader.replication.throttled.replicas")
"""Configs that name the replicas of a topic, and so do not apply to its copies."""
NOT_RESTORED = (*OF_OLD_NODES, MIRROR_WRITER)
"""A restored topic is no mirror's, even if its original was."""
_RESTORED = re.compile(r"\A((restoring|restored):[0-9a-f-]{1,100})?\Z")


class ConfigTables(NamedTuple):
    """The rules of all configs of topics and brokers at one feature level."""

    topic: Mapping[str, ConfigRule]
    broker: Mapping[str, ConfigRule]
    defaults: Mapping[str, str]  # for each broker config that is the default of a topic config, the latter's name
    cluster_only: frozenset[str] = CLUSTER_ONLY  # broker configs that cannot be set for a single broker

    def extended(
        self,
        *,
        topic: Mapping[str, ConfigRule],
        broker: Mapping[str, ConfigRule],
        defaults: Mapping[str, str],
        cluster_only: Collection[str],
        removed: Collection[str] = (),
    ) -> "ConfigTables":
        """Return tables with more rules. Each broker config in ``defaults`` gets the rule of its topic config.

        They lack the broker configs in ``removed``.
        """
        topic, defaults = {**self.topic, **topic}, {**self.defaults, **defaults}
        broker = {**self.broker, **broker, **{name: topic[topic_name] for name, topic_name in defaults.items()}}
        broker = {name: rule for name, rule in broker.items() if name not in removed}
        return ConfigTables(topic, broker, defaults, self.cluster_only.union(cluster_only).difference(removed))


class FixedConfig(ConfigRule):
    """A config of Kafka that Ottla accepts only at its default, so that tools may spell the default out."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        return None if value == self.default else f"can only be {self.default}"


class ReplicaList(ConfigRule):
    """Validates a config that lists replicas as PARTITION:BROKER, or is ``*`` for all."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        return None if _REPLICAS.match(value) else "is *, empty, or a list of PARTITION:BROKER with commas"


class RestoredBackup(ConfigRule):
    """The rule for ``restore.backup``, which names the backup that is being restored into a topic, or was restored."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        return None if _RESTORED.match(value) else "is empty, or restoring: or restored: with the name of a backup"


def _fixed(kind: ConfigKind, default: str) -> ConfigRule:
    return FixedConfig(kind, default, description="cannot be changed")


_COMPRESSION = one_of(
    "producer uncompressed gzip snappy lz4 zstd", "how batches are stored; producer: as their producer compressed them"
)

_LEVEL_1 = ConfigTables(TOPIC_CONFIGS, BROKER_CONFIGS, TOPIC_DEFAULTS)
_LEVEL_2 = ConfigTables(
    topic={
        **TOPIC_CONFIGS,
        **SCHEMA_CONFIGS,
        COMPRESSION_TYPE: _COMPRESSION,
        "compression.gzip.level": _fixed("int", "-1"),
        "compression.lz4.level": _fixed("int", "9"),
        "compression.zstd.level": _fixed("int", "3"),
        "follower.replication.throttled.replicas": ReplicaList(
            "list",
            "",
            description="replicas that receive at most follower.replication.throttled.rate while not in sync",
        ),
        "leader.replication.throttled.replicas": ReplicaList(
            "list",
            "",
            description="leaders that send at most leader.replication.throttled.rate to replicas not in sync",
        ),
        "local.retention.bytes": _fixed("long", "-2"),
        "local.retention.ms": _fixed("long", "-2"),
        "preallocate": _fixed("boolean", "false"),
        "remote.log.copy.disable": _fixed("boolean", "false"),
        "remote.log.delete.on.disable": _fixed("boolean", "false"),
        "remote.storage.enable": _fixed("boolean", "false"),
        RESTORE_BACKUP: RestoredBackup(
            "string",
            "",
            description="the backup that is being restored into the topic, which takes no other records",
        ),
        RETENTION_GROUPS: GroupListConfig(
            "list", "", description="share groups; records are deleted when all have finished them, and not by age"
        ),
    },
    broker={
        **BROKER_CONFIGS,
        COMPRESSION_TYPE: _COMPRESSION,
        "telemetry.clients": one_of("off on", "whether nodes ask Kafka clients for their own metrics"),
        "quorum.voters": one_of("auto 1 3 5 7", "how many nodes vote in the metadata quorum"),
        "quorum.replace.ms": ConfigRule(
            "long", "300000", 1000, LONG_MAX, description="how long a voter is silent until another node replaces it"
        ),
    },
    defaults={**TOPIC_DEFAULTS, COMPRESSION_TYPE: COMPRESSION_TYPE},
)


class _Ratio(ConfigRule):
    """Validates a config that is a floating-point number from 0 to 1."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        number = parsed_double(value)
        return None if number is not None and 0 <= number <= 1 else "is a number from 0 to 1"


class _Policies(ConfigRule):
    """Validates a config that is a list of allowed values, and may be empty."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        return super().validation_error(value) if value else None


class _GzipLevel(ConfigRule):
    """Validates a gzip compression level: 1 to 9, or -1 for the default."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        return (
            None if value != "0" and super().validation_error(value) is None else "is a whole number from 1 to 9, or -1"
        )


class _SparseReplicaList(ConfigRule):
    """A ``ReplicaList`` that may have empty elements, as in Kafka."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        parts = [part for part in value.split(",") if part]
        is_legal = parts == ["*"] or all(map(_REPLICA.fullmatch, parts))
        return None if is_legal else "is *, empty, or a list of PARTITION:BROKER with commas"


def _changed(name: str, kind: type[ConfigRule] = ConfigRule, **fields: Any) -> dict[str, ConfigRule]:
    return {name: kind(**(_LEVEL_2.topic[name]._asdict() | fields))}


def _switch(description: str) -> ConfigRule:
    return one_of("false true", description, "boolean")


REMOTE_ENABLE, DELETE_ON_DISABLE = "remote.storage.enable", "remote.log.delete.on.disable"
COPY_RATE = "remote.log.manager.copy.max.bytes.per.second"
FETCH_RATE = "remote.log.manager.fetch.max.bytes.per.second"
_NO_LAG = "no effect: records are uploaded as soon as they fill a part or their segment is closed"
_TOPIC_3: Mapping[str, ConfigRule] = {
    **_changed("cleanup.policy", _Policies, description="delete what is old, compact by key, both, or empty: keep all"),
    **_changed("follower.replication.throttled.replicas", _SparseReplicaList),
    **_changed("leader.replication.throttled.replicas", _SparseReplicaList),
    **_changed("max.message.bytes", low=0),
    **_changed("min.cleanable.dirty.ratio", _Ratio),
    **_changed("retention.bytes", low=-LONG_MAX - 1),
    **_changed("segment.index.bytes", low=4),
    "compression.gzip.level": _GzipLevel("int", "-1", -1, 9, description="level at which brokers compress with gzip"),
    "compression.lz4.level": ConfigRule("int", "9", 1, 17, description="level at which brokers compress with lz4"),
    "compression.zstd.level": ConfigRule(
        "int", "3", -131072, 22, description="level at which brokers compress with zstd"
    ),
    "errors.deadletterqueue.group.enable": _switch("no effect: every topic named dlq.* may take dead letters"),
    INTERNAL_SEGMENT_BYTES: _LEVEL_2.topic["segment.bytes"]._replace(description="replaces segment.bytes; for tests"),
    "local.retention.bytes": ConfigRule(
        "long", "-2", -2, LONG_MAX, description="the bytes of a tiered log that stay on the disk; -2: all"
    ),
    "local.retention.ms": ConfigRule(
        "long", "-2", -2, LONG_MAX, description="how long uploaded records stay on the disk; -2: as long as they exist"
    ),
    "max.decompressed.message.bytes": ConfigRule(
        "int", str(INT_MAX - 8), 1, INT_MAX - 8, description="the largest record in a compressed batch"
    ),
    "preallocate": _switch("no effect: segments grow as they are written"),
    "remote.copy.lag.bytes": ConfigRule("long", "-1", -1, LONG_MAX, description=_NO_LAG),
    "remote.copy.lag.ms": ConfigRule("long", "0", -1, LONG_MAX, description=_NO_LAG),
    "remote.log.copy.disable": _switch("stop uploads; remote records stay readable"),
    DELETE_ON_DISABLE: _switch("delete the remote records when remote.storage.enable becomes false"),
    REMOTE_ENABLE: _switch("keep old records in the remote store; true by default if the cluster has one"),
}
_DEFAULTS_3: Mapping[str, str] = {
    **{f"compression.{codec}.level": f"compression.{codec}.level" for codec in ("gzip", "lz4", "zstd")},
    "log.local.retention.bytes": "local.retention.bytes",
    "log.local.retention.ms": "local.retention.ms",
    "log.preallocate": "preallocate",
    "log.remote.copy.lag.bytes": "remote.copy.lag.bytes",
    "log.remote.copy.lag.ms": "remote.copy.lag.ms",
    "max.decompressed.message.bytes": "max.decompressed.message.bytes",
    "unclean.leader.election.enable": "unclean.leader.election.enable",
}
AUTO_BALANCE, AWAY_MS = "auto.balance", "auto.balance.away.ms"
DISK_PERCENT, MOVES_MAX = "auto.balance.disk.percent", "auto.balance.moves.max"
_BALANCE_CONFIGS: Mapping[str, ConfigRule] = {
    AUTO_BALANCE: ConfigRule(
        "string",
        "balance",
        choices=("off", "repair", "balance"),
        description="repair: the replicas of lost nodes are rebuilt; balance: nodes and disks are evened out, too",
    ),
    AWAY_MS: ConfigRule(
        "long", "1800000", 1000, LONG_MAX, description="how long a node is away until others rebuild its replicas"
    ),
    DISK_PERCENT: ConfigRule("int", "85", 20, 100, description="replicas leave a disk that is fuller than this"),
    MOVES_MAX: ConfigRule("int", "4", 1, 100, description="automatic moves to or from one node at the same time"),
}
_LEVEL_3 = _LEVEL_2.extended(
    topic=_TOPIC_3,
    broker={
        **_BALANCE_CONFIGS,
        COPY_RATE: ConfigRule("long", str(LONG_MAX), 1, LONG_MAX, description="bytes per second that a broker uploads"),
        FETCH_RATE: ConfigRule(
            "long", str(LONG_MAX), 1, LONG_MAX, description="bytes per second that a broker downloads"
        ),
    },
    defaults=_DEFAULTS_3,
    cluster_only=_BALANCE_CONFIGS,
)
"""From here on, rules judge canonical values (config_rules.py). Level 4 has the same tables."""

_WRITER = re.compile(r"([A-Za-z0-9._-]{1,200}(/[A-Za-z0-9_-]{1,40})?)?")


class _MirrorWriter(ConfigRule):
    """Validates a config whose value is a mirror's name. The name must be usable in that of its state topic."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        return None if _WRITER.fullmatch(value) else "is empty, or a mirror's name of letters, digits, '.', '_' and '-'"


_LEVEL_5 = _LEVEL_3.extended(
    topic={
        KEY_INDEX: _switch("index the records by key, for lookups and conditional appends"),
        MIRROR_WRITER: _MirrorWriter(
            "string", "", description="the mirror that writes the topic, which takes no other records"
        ),
    },
    broker={},
    defaults={},
    cluster_only=(),
)

# --- level 6 ----------------------------------------------------------------------------------------------------------

AUTO_DEMOTE = "auto.demote"
PROTECTED, DELETE_TOPIC_ENABLE, TRASH_RETENTION = "protected", "delete.topic.enable", "trash.retention.ms"
TLS_CLIENT_AUTH_HTTP = "tls.client.auth.http"
_LEVEL_6 = _LEVEL_5.extended(
    topic={
        PROTECTED: _switch("refuse deletion, trims, and settings that would delete records"),
    },
    broker={
        AUTO_DEMOTE: ConfigRule(
            "string",
            "on",
            choices=("on", "report"),
            description="on: a half-working node is demoted; report: it is only named",
        ),
        DELETE_TOPIC_ENABLE: one_of("true false", "whether topics can be deleted", "boolean"),
        TLS_CLIENT_AUTH_HTTP: one_of("true false", "whether tls.client.auth=required applies to HTTP too", "boolean"),
        TRASH_RETENTION: ConfigRule(
            "long", "86400000", 0, LONG_MAX, description="how long deleted topics and records can be undeleted; 0: not"
        ),
    },
    defaults={},
    cluster_only=(AUTO_DEMOTE, DELETE_TOPIC_ENABLE, TLS_CLIENT_AUTH_HTTP, TRASH_RETENTION),
)

# --- the level that is not released yet: add new configs here ---------------------------------------------------------


class _TopicOwner(ConfigRule):
    """Validates the config that names a topic's owner."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        is_valid = value == USER or Owner.parse(value) is not None
        return None if is_valid else f"is {USER}, or a program's KIND:NAME:ROLE such as streams:shop:changelog"


class _ClusterName(ConfigRule):
    """Validates the name of a cluster."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        return None if len(value) <= 64 and value.isprintable() else "is a line of up to 64 characters"


class _UserNames(ConfigRule):
    """A list of the names of users, which are percent-encoded because they may have commas."""

    __slots__ = ()

    def validation_error(self, value: str) -> str | None:
        return None


FLUSH, CLUSTER_NAME, RESERVED_USERS = "flush", "cluster.name", "users.reserved.names"
_LEVEL_7 = _LEVEL_6.extended(
    topic={
        # No decision reads this default, so a node applies it at every level.
        FLUSH: one_of("ack os", "ack: a record is acknowledged once it is on disk; os: once it is in the page cache"),
        **_changed("retention.ms", default="-1"),
        OWNER: _TopicOwner("string", USER, description="the program that has created the topic for its own use"),
        # name: rule
    },
    broker={
        CLUSTER_NAME: _ClusterName("string", "", description="the name that the console and the alerts show"),
        RESERVED_USERS: _UserNames("list", "", description="names that no new user gets while they have permissions"),
    },
    defaults={
        # name of the default for all topics: name of the topic config
    },
    cluster_only=(CLUSTER_NAME, RESERVED_USERS),
    removed=(TLS_CLIENT_AUTH_HTTP,),
)

TABLES = {1: _LEVEL_1, 2: _LEVEL_2, 3: _LEVEL_3, 5: _LEVEL_5, 6: _LEVEL_6, 7: _LEVEL_7}


def without_upgrade_exceptions(configs: Mapping[str, str]) -> dict[str, str]:
    """Return a cluster's configs without those with which an upgrade to level 6 kept the older, unsafe behaviour.

    That upgrade set both configs. So in a cluster without the first one, it was an operator who turned the trash off.
    """
    is_exception = TLS_CLIENT_AUTH_HTTP in configs and configs.get(TRASH_RETENTION) == "0"
    removed = {TLS_CLIENT_AUTH_HTTP, TRASH_RETENTION} if is_exception else {TLS_CLIENT_AUTH_HTTP}
    return {name: value for name, value in configs.items() if name not in removed}


def at_level[T](by_first_level: Mapping[int, T], level: int) -> T:
    """Return the entry that applies at a feature level: the one with the highest key that is not above it."""
    return by_first_level[max(first for first in by_first_level if first <= level)]


def tables_at(level: int) -> ConfigTables:
    """Return the config rules that apply in a cluster at this feature level."""
    return at_level(TABLES, level)


NEWEST_TABLES = TABLES[max(TABLES)]
"""The tables of the newest feature level that this release knows."""
