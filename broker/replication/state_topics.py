"""Recognizes state topics: compacted topics that their owners read from the beginning at each start or failover.

They are compacted early (log/cleaning/state_logs.py).
"""

from ottla.common import kafka_streams
from ottla.common.owners import CONNECT, STREAMS, has_role
from ottla.log.config import Urgency
from ottla.protocol.group_configs import DEAD_LETTERS_PREFIX
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.raft.metadata.image import MetadataImage, Topic

COORDINATOR_BYTES = 64 << 10
"""A coordinator replays this much in a small part of the time that a failover takes."""
PROGRAM_BYTES = 1 << 20
"""Programs have many more partitions, and each compaction costs about ten syncs."""


def early_roll_bytes(image: MetadataImage, topic: Topic) -> int | None:
    """Return ``LogConfig.early_roll_bytes`` for a topic, provided that it is compacted."""
    if topic.name in INTERNAL_TOPICS:
        return COORDINATOR_BYTES
    is_owned = any(has_role(topic.name, image.topics, kind) for kind in (STREAMS, CONNECT))
    return PROGRAM_BYTES if is_owned or kafka_streams.is_changelog(topic.name, topic.configs) else None


def urgency_of(image: MetadataImage, topic: Topic) -> Urgency:
    """Return ``LogConfig.urgency``. Workers and sinks cannot pass a record without dead letters and their state."""
    if topic.name in INTERNAL_TOPICS:
        return "internal"
    is_state = has_role(topic.name, image.topics, CONNECT)
    return "progress" if is_state or topic.name.startswith(DEAD_LETTERS_PREFIX) else "records"
