"""Recognizes the internal topics of Java's Kafka Streams, which records no owner.

The evidence is weaker than a recorded owner. So no topic is ever deleted because of it, and a name alone is none.
"""

from collections.abc import Iterable, Mapping

from .owners import OWNER, STREAMS, Described, has_role
from .streams_topics import CHANGELOG_SUFFIX, REPARTITION_SUFFIX

_REPARTITION = {"retention.ms": "-1", "segment.bytes": str(50 << 20)}
"""Kafka Streams creates its repartition topics with these settings."""


def _is_repartition_topic(name: str, configs: Mapping[str, str]) -> bool:
    """Return whether a topic has the name and the settings that Kafka Streams gives a repartition topic."""
    return name.endswith(REPARTITION_SUFFIX) and OWNER not in configs and _REPARTITION.items() <= configs.items()


def is_trimmed_by_reader(name: str, topics: Mapping[str, Described]) -> bool:
    """Return whether a topic is a repartition topic of either kind of Streams, which trims what it has handled."""
    if has_role(name, topics, STREAMS, "repartition"):
        return True
    return name in topics and _is_repartition_topic(name, topics[name].configs)


def is_changelog(name: str, configs: Mapping[str, str]) -> bool:
    """Return whether a topic has the name and the settings that Kafka Streams gives a changelog."""
    has_settings = "compact" in configs.get("cleanup.policy", "") and "message.timestamp.type" in configs
    return name.endswith(CHANGELOG_SUFFIX) and OWNER not in configs and has_settings


def may_be_internal(name: str, configs: Mapping[str, str]) -> bool:
    """Return whether a topic looks like a changelog or repartition topic. ``has_application`` decides the rest."""
    return is_changelog(name, configs) or _is_repartition_topic(name, configs)


def has_application(name: str, groups: Iterable[str]) -> bool:
    """Return whether one of these groups can be the application in a topic name such as ``APP-STORE-changelog``."""
    return any(name.rpartition("-")[0].startswith(f"{group}-") for group in groups)
