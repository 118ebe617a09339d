"""What Kafka's DescribeConfigs shows beyond the SDK's: synonyms (KIP-226), and broker configs that only Kafka has.

The synonyms of a config are all values that could apply, in the order of their precedence.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from ottla.log.model import BrokerId
from ottla.protocol.admin import ConfigEntry
from ottla.raft.metadata.config_rules import LONG_MAX
from ottla.raft.metadata.config_tables import NEWEST_TABLES
from ottla.raft.metadata.group_configs import NEWEST_GROUP_CONFIGS
from ottla.raft.metadata.image import ALL_BROKERS, KAFKA, KAFKA_EXTERNAL, MetadataImage

from ...settings import Settings, setting_name

_BROKER_NAMES = {topic_name: name for name, topic_name in NEWEST_TABLES.defaults.items()}
_NODE_DEFAULTS = {setting_name(field.name): field.default for field in msgspec.structs.fields(Settings)}
_FALLBACKS = {
    "log.flush.interval.ms": ("log.flush.scheduler.interval.ms", str(LONG_MAX)),
    "log.retention.ms": ("log.retention.hours", "168"),
    "log.roll.jitter.ms": ("log.roll.jitter.hours", "0"),
    "log.roll.ms": ("log.roll.hours", "168"),
}
"""In Kafka these configs have no default, and fall back to another one. Unless they are set, they have no synonyms."""
_LISTENER_SETTINGS = {KAFKA: "kafka", KAFKA_EXTERNAL: "kafka.external.listen"}


class Synonym(NamedTuple):
    """A value that could apply, with the name under which it is set. ``source`` is that of ``ConfigEntry``."""

    name: str
    value: str
    source: str


def of_topic(image: MetadataImage, local: BrokerId, config: ConfigEntry) -> list[Synonym]:
    """Return the synonyms of a topic's config on this broker."""
    own = [Synonym(config.name, config.value, "topic")] if config.source == "topic" else []
    if (name := _BROKER_NAMES.get(config.name)) is None:
        return own
    default = config.value if config.source == "default" else NEWEST_TABLES.broker[name].default
    return own + _dynamic(image, str(local), name, default)


def of_broker(image: MetadataImage, broker: str, config: ConfigEntry) -> list[Synonym]:
    """Return the synonyms of a config of one broker, or of all."""
    if config.name in NEWEST_TABLES.broker:
        return _dynamic(image, broker, config.name, NEWEST_TABLES.broker[config.name].default)
    found = [Synonym(config.name, config.value, config.source)]
    if config.source == "node" and (default := _NODE_DEFAULTS.get(config.name)) not in (None, ""):
        found.append(
            Synonym(config.name, str(default).lower() if isinstance(default, bool) else str(default), "default")
        )
    return found


def of_group(node: Mapping[str, ConfigEntry], config: ConfigEntry) -> list[Synonym]:
    """Return the synonyms of a group's config. ``node`` has this broker's configs by name."""
    own = [Synonym(config.name, config.value, "group")] if config.source == "group" else []
    if (for_all := node.get(f"group.{config.name}")) is not None:
        return [*own, Synonym(for_all.name, for_all.value, for_all.source)]
    return [*own, Synonym(config.name, NEWEST_GROUP_CONFIGS[config.name].default, "default")]


def _dynamic(image: MetadataImage, broker: str, name: str, default: str) -> list[Synonym]:
    found = [
        Synonym(name, configs[name], source)
        for key, source in {broker: "broker", ALL_BROKERS: "cluster"}.items()
        if name in (configs := image.broker_configs.get(key, {}))
    ]
    if name in _FALLBACKS:
        return [*found, Synonym(*_FALLBACKS[name], "default")] if found else []
    return [*found, Synonym(name, default, "default")]


def only_in_kafka(broker: str, advertised: Mapping[str, str], configs: Sequence[ConfigEntry]) -> list[ConfigEntry]:
    """Return the read-only configs of a Kafka broker that tools look for, and that no setting of a node stands for.

    ``advertised`` has the broker's addresses by listener. Only a broker's own ``configs`` show where it listens.
    """
    values = {config.name: config.value for config in configs}
    rows = [
        ("advertised.listeners", _listeners(advertised), "node", "list", "the addresses that clients connect to"),
        ("broker.id", broker, "node", "int", "the node's id"),
        ("delete.topic.enable", "true", "default", "boolean", "topics can be deleted"),
        ("log.retention.hours", "168", "default", "int", "how long a record is kept unless log.retention.ms is set"),
        ("log.roll.hours", "168", "default", "int", "the age of a full segment unless log.roll.ms is set"),
        ("log.roll.jitter.hours", "0", "default", "int", "the jitter of that age unless log.roll.jitter.ms is set"),
        ("node.id", broker, "node", "int", "the node's id"),
    ]
    if bound := {name: values[key] for name, key in _LISTENER_SETTINGS.items() if name in advertised and key in values}:
        rows.append(("listeners", _listeners(bound), "node", "list", "the addresses at which the node listens"))
    return [ConfigEntry(*row, read_only=True) for row in rows if row[0] not in values]


def _listeners(addresses: Mapping[str, str]) -> str:
    return ",".join(f"{name}://{address}" for name, address in addresses.items())
