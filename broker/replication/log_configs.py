"""The effective configs of a topic on this broker, as in Kafka (KIP-226).

The topic's own value comes first, then this broker's, then the cluster's, then the default. Values are normalized
here, because feature levels below 3 stored them as the user typed them.
"""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from msgspec.structs import replace

from ottla.log.config import LogConfig
from ottla.log.model import BrokerId
from ottla.protocol.config_rules import LONG_MAX, canonical, elements
from ottla.protocol.config_tables import (
    FLUSH,
    INTERNAL_SEGMENT_BYTES,
    NEWEST_TABLES,
    REMOTE_ENABLE,
    RETENTION_GROUPS,
    tables_at,
)
from ottla.protocol.keys import is_indexed
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.raft.metadata.feature_levels import level_to_use
from ottla.raft.metadata.image import ALL_BROKERS, MetadataImage, Topic

from .state_topics import early_roll_bytes

_RULES = NEWEST_TABLES.topic  # the defaults of this release apply at every level, so also during a rolling upgrade
_BROKER_NAMES: Mapping[str, str] = {topic_name: name for name, topic_name in NEWEST_TABLES.defaults.items()}
_FIELDS: Mapping[str, str] = {
    name: field for name in _RULES if (field := name.replace(".", "_")) in LogConfig.__struct_fields__
}
RETENTION_MS = "retention.ms"
"""Its default is that of the cluster's feature level, so that replicas and the protection of topics agree on it."""
_BY_AGE_AND_SIZE = {RETENTION_MS: "retention_ms", "retention.bytes": "retention_bytes"}
_NEGATIVE, _LARGEST = range(-LONG_MAX - 1, 0), range(LONG_MAX, LONG_MAX + 1)
_NO_LIMIT = {"retention.ms": _NEGATIVE, "retention.bytes": _NEGATIVE, "flush.messages": _LARGEST, "flush.ms": _LARGEST}
_LOCAL_LIMITS = ("local.retention.ms", "local.retention.bytes")

LOCAL_RETENTION_MS = TIERED_SEGMENT_MS = 24 * 3600 * 1000
TIERED_SEGMENT_BYTES = 128 << 20
"""The size and the age of segments are capped for tiered logs, because only closed segments leave the disk."""


class EffectiveConfig(NamedTuple):
    """An effective config value. ``source`` is where it was set: ``topic``, ``broker``, ``cluster`` or ``default``."""

    value: str
    source: str


def topic_settings(image: MetadataImage, topic: Topic, broker: BrokerId) -> dict[str, EffectiveConfig]:
    """Return a topic's effective configs on ``broker`` by name, without those that need a higher feature level."""
    return {name: _topic_setting(image, topic, broker, name) for name in sorted(tables_at(level_to_use(image)).topic)}


def log_config(image: MetadataImage, topic: Topic, broker: BrokerId) -> LogConfig:
    """Return the effective configs of a topic on ``broker`` as the ``LogConfig`` of its logs."""
    fields: dict[str, Any] = {}
    for name, field in _FIELDS.items():
        value, source = _topic_setting(image, topic, broker, name)
        if source != "default" or name == RETENTION_MS:
            fields[field] = _typed(name, value)
    if INTERNAL_SEGMENT_BYTES in topic.configs:
        fields["segment_bytes"] = int(topic.configs[INTERNAL_SEGMENT_BYTES])
    # Only what these groups have finished is deleted, and of the share state only what is not needed any more.
    if topic.configs.get(RETENTION_GROUPS) or topic.name == "__share_group_state":
        fields |= {field: None for name, field in _BY_AGE_AND_SIZE.items() if name not in topic.configs}
    fields["site_refusal"], fields["confirms_retries"], fields["is_in_drill"] = by_role = role_configs(image, topic)
    fields["site_reason"] = image.site.refusal_info.reason if fields["site_refusal"] else ""
    # A copy's log start offset follows the source's. A deposed primary may have the only copy of its last records.
    if topic.mirror_writer or any(by_role):
        fields |= dict.fromkeys(_BY_AGE_AND_SIZE.values())
    for field in _LOCAL_LIMITS:  # -2 and -1 keep on the disk what the whole retention keeps
        fields[field.replace(".", "_")] = (
            None if (limit := int(_topic_setting(image, topic, broker, field).value)) < 0 else limit
        )
    fields["key_partitions"] = len(topic.partitions) if is_indexed(topic.configs) else 0
    fields["has_segment_ms"] = "segment_ms" in fields
    config = LogConfig(**fields)
    if config.compacts:
        return replace(config, early_roll_bytes=early_roll_bytes(image, topic))
    if _topic_setting(image, topic, broker, REMOTE_ENABLE).value != "true":
        return config
    return replace(
        config,
        is_tiered=True,
        is_copy_disabled=topic.configs.get("remote.log.copy.disable") == "true",
        segment_bytes=min(config.segment_bytes, TIERED_SEGMENT_BYTES),
        segment_ms=min(config.segment_ms, TIERED_SEGMENT_MS),
    )


def role_configs(image: MetadataImage, topic: Topic) -> tuple[str, bool, bool]:
    """Return the ``site_refusal``, ``confirms_retries`` and ``is_in_drill`` of a topic's logs."""
    site = image.site
    is_fenced = site.is_fenced and topic.name not in INTERNAL_TOPICS
    is_lossless = is_fenced and (bool(site.switch) or site.failover_term < site.term)
    return site.refusal if is_fenced else "", is_lossless, site.role == "drill" and topic.topic_id in image.origins


def is_fixed(topic: str, name: str) -> bool:
    """Return whether a topic has the default of the config ``name``, whatever is set for the topic or the cluster.

    Internal topics are always synced. A coordinator that lost its last records would contradict its own responses and
    the markers that it has written, and the audit log would lack changes that the quorum has kept.
    """
    return name == FLUSH and topic in INTERNAL_TOPICS


def _topic_setting(image: MetadataImage, topic: Topic, broker: BrokerId, name: str) -> EffectiveConfig:
    if is_fixed(topic.name, name):
        return EffectiveConfig(_RULES[name].default, "default")
    if name in topic.configs:
        return EffectiveConfig(canonical(_RULES[name], topic.configs[name]), "topic")
    default = default_setting(image, broker, name)
    if name == "min.insync.replicas" and default.source == "default":
        return EffectiveConfig(str(image.min_insync(topic)), "default")
    if name == REMOTE_ENABLE and image.remote.store_id:
        is_compacted = "compact" in elements(_topic_setting(image, topic, broker, "cleanup.policy").value)
        is_local = is_compacted or is_indexed(topic.configs) or topic.name in INTERNAL_TOPICS
        return EffectiveConfig("false" if is_local else "true", "default")
    if name == "local.retention.ms" and default.source == "default" and image.remote.store_id:
        return EffectiveConfig(str(LOCAL_RETENTION_MS), "default")
    return default


def default_setting(image: MetadataImage, broker: BrokerId, name: str) -> EffectiveConfig:
    """Return the value on ``broker`` of a topic config that the topic does not set."""
    broker_name = _BROKER_NAMES.get(name)
    if broker_name is not None:
        for key, source in ((str(broker), "broker"), (ALL_BROKERS, "cluster")):
            configs = image.broker_configs.get(key)
            if configs is not None and broker_name in configs:
                return EffectiveConfig(canonical(_RULES[name], configs[broker_name]), source)
    rules = tables_at(level_to_use(image)).topic if name == RETENTION_MS else _RULES
    return EffectiveConfig(rules[name].default, "default")


def retention_ms_of(image: MetadataImage, broker: BrokerId) -> Callable[[Topic], int | None]:
    """Return a function for the age at which a topic deletes records, if any. It is far cheaper than ``log_config``."""
    policy, default = (default_setting(image, broker, name).value for name in ("cleanup.policy", "retention.ms"))

    def retention_ms(topic: Topic) -> int | None:
        configs = topic.configs
        limit = int(configs.get("retention.ms", "-1" if configs.get(RETENTION_GROUPS) else default))
        return limit if limit >= 0 and "delete" in configs.get("cleanup.policy", policy) else None

    return retention_ms


def _typed(name: str, text: str) -> object:
    kind = _RULES[name].kind
    if kind in ("int", "long"):
        number = int(text)
        return None if name in _NO_LIMIT and number in _NO_LIMIT[name] else number
    if kind == "boolean":
        return text == "true"
    if kind == "double":
        return float(text)
    return frozenset(elements(text)) if kind == "list" else text
