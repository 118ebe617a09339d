"""Recognizes the internal topics of Streams and Connect that have no recorded owner.

Programs up to 0.5.0 record none, and neither can any program before feature level 7. Until its owner claims it, such a
topic is recognized by the settings with which those programs have created it, together with its name. A name alone
never suffices.
"""

from collections.abc import Mapping, Sized
from typing import Protocol

from .connect_topics import OFFSETS_TOPIC, OWN_OFFSETS_PREFIX, TABLES_TOPIC
from .streams_topics import CHANGELOG_SUFFIX, REGISTRY_MESSAGE_BYTES, REGISTRY_SUFFIX, REPARTITION_SUFFIX

_ANY_TIME = dict.fromkeys(("message.timestamp.after.max.ms", "message.timestamp.before.max.ms"), str(2**63 - 1))
_CONNECT_PARTITIONS = {"offsets": 25, "work": 60}
_SUFFIXES = (CHANGELOG_SUFFIX, REPARTITION_SUFFIX, REGISTRY_SUFFIX, "-configs", "-offsets", "-status", "-work")


class Described(Protocol):
    """A topic in the metadata of a node or of a client."""

    @property
    def configs(self) -> Mapping[str, str]: ...

    @property
    def partitions(self) -> Sized: ...


def may_have_owner(name: str) -> bool:
    """Return whether an earlier release gave this name to internal topics."""
    return name.endswith(_SUFFIXES) or name == TABLES_TOPIC or name.startswith(OWN_OFFSETS_PREFIX)


def presumed_owner(name: str, topics: Mapping[str, Described]) -> tuple[str, str, str] | None:
    """Return the kind, name and role of the owner of a topic that has none recorded, or None."""
    if not may_have_owner(name):
        return None
    prefix, _, role = name.rpartition("-")
    if name.endswith((CHANGELOG_SUFFIX, REPARTITION_SUFFIX)) and not name.startswith(OWN_OFFSETS_PREFIX):
        application = _application_of(name, topics)
        return ("streams", application, role) if application else None
    if not is_compacted(topics[name].configs):
        return None
    if name in (OFFSETS_TOPIC, TABLES_TOPIC) or name.startswith(OWN_OFFSETS_PREFIX):
        return "connect", "connect", "tables" if name == TABLES_TOPIC else "offsets"
    if name.endswith(REGISTRY_SUFFIX):
        return ("streams", prefix, "registry") if _is_registry(prefix, topics) else None
    return ("connect", prefix, role) if _is_of_worker_group(prefix, role, topics) else None


def is_compacted(configs: Mapping[str, str]) -> bool:
    """Return whether a topic's own configs turn compaction on."""
    return "compact" in configs.get("cleanup.policy", "")


def has_streams_settings(configs: Mapping[str, str]) -> bool:
    """Return whether a topic has the settings that Streams gives its changelogs and repartition topics."""
    return _ANY_TIME.items() <= configs.items()


def _application_of(name: str, topics: Mapping[str, Described]) -> str:
    """Return the application with the longest name that a changelog or repartition topic may have, or ""."""
    prefix = name.rpartition("-")[0] if has_streams_settings(topics[name].configs) else ""
    while prefix := prefix.rpartition("-")[0]:
        if (registry := topics.get(prefix + REGISTRY_SUFFIX)) is not None and is_compacted(registry.configs):
            break
    return prefix


def _is_registry(application: str, topics: Mapping[str, Described]) -> bool:
    if topics[application + REGISTRY_SUFFIX].configs.get("max.message.bytes") == str(REGISTRY_MESSAGE_BYTES):
        return True
    # Releases before 0.4.0 did not set that limit.
    parts = (each for each in topics if each.endswith((CHANGELOG_SUFFIX, REPARTITION_SUFFIX)))
    return any(_application_of(each, topics) == application for each in parts)


def _is_of_worker_group(group: str, role: str, topics: Mapping[str, Described]) -> bool:
    def exists(role: str) -> bool:
        topic = topics.get(f"{group}-{role}")
        if topic is None or not is_compacted(topic.configs):
            return False
        return len(topic.partitions) == _CONNECT_PARTITIONS.get(role, len(topic.partitions))

    # `ottla connect run` creates only the offsets topic, and Kafka Connect has no work topic.
    is_whole = exists("configs") and (exists("work") or exists("offsets"))
    return bool(group) and (is_whole or (role in _CONNECT_PARTITIONS and exists(role)))
