"""Recognizes state topics: compacted topics that their owners read from the beginning at each start or failover.

They are compacted early (log/cleaning/state_logs.py). Their names identify them, and not a config. So the rule also
covers the topics of earlier releases, and of programs whose users may not alter configs.
"""

from ottla.common.connect_topics import OFFSETS_TOPIC, OWN_OFFSETS_PREFIX, TABLES_TOPIC
from ottla.common.streams_topics import CHANGELOG_SUFFIX, REGISTRY_MESSAGE_BYTES, REGISTRY_SUFFIX
from ottla.log.config import Urgency
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.raft.metadata.group_configs import DEAD_LETTERS_PREFIX
from ottla.raft.metadata.image import MetadataImage, Topic

COORDINATOR_BYTES = 64 << 10
"""A coordinator replays this much in a small part of the time that a failover takes."""
PROGRAM_BYTES = 1 << 20
"""Programs have many more partitions, and each compaction costs about ten syncs."""


def early_roll_bytes(image: MetadataImage, topic: Topic) -> int | None:
    """Return ``LogConfig.early_roll_bytes`` for a topic, provided that it is compacted."""
    if topic.name in INTERNAL_TOPICS:
        return COORDINATOR_BYTES
    return PROGRAM_BYTES if _is_of_streams(topic) or _is_of_connect(image, topic.name) else None


def urgency_of(image: MetadataImage, topic: Topic) -> Urgency:
    """Return ``LogConfig.urgency``. Workers and sinks cannot pass a record without dead letters and their state."""
    if topic.name in INTERNAL_TOPICS:
        return "internal"
    is_state = "compact" in topic.configs.get("cleanup.policy", "") and _is_of_connect(image, topic.name)
    return "progress" if is_state or topic.name.startswith(DEAD_LETTERS_PREFIX) else "records"


def _is_of_streams(topic: Topic) -> bool:
    if topic.name.endswith(REGISTRY_SUFFIX):  # users' topics may have this suffix too
        return topic.configs.get("max.message.bytes") == str(REGISTRY_MESSAGE_BYTES)
    return topic.name.endswith(CHANGELOG_SUFFIX)


def _is_of_connect(image: MetadataImage, name: str) -> bool:
    if name in (OFFSETS_TOPIC, TABLES_TOPIC, "connect-configs") or name.startswith(OWN_OFFSETS_PREFIX):
        return True
    group, _, kind = name.rpartition("-")
    if kind == "offsets":  # a connector that runs without workers has only this topic
        return True
    return kind in ("configs", "status") and all(f"{group}-{each}" in image.topics for each in ("configs", "offsets"))
