"""The internal topic `__consumer_offsets`."""

from ottla.log.model import BrokerId
from ottla.protocol.group_fields import INTERNAL_TOPICS
from ottla.raft.metadata.image import MetadataImage

INTERNAL_TOPIC = "__consumer_offsets"

OFFSETS_TOPIC_CONFIGS = {
    "cleanup.policy": "compact",
    "segment.bytes": str(100 << 20),  # small segments: a failover reads what is not compacted yet
    "max.message.bytes": str(16 << 20),  # a batch has one decision, even for a group of a thousand members
}


def is_internal(topic: str) -> bool:
    """Return whether clients may only read this topic."""
    return topic in INTERNAL_TOPICS


def leaderless(image: MetadataImage, topic: str) -> tuple[tuple[int, BrokerId], ...]:
    """Return the partitions of an internal topic that no coordinator serves, each with its first replica."""
    partitions = image.topics[topic].partitions if topic in image.topics else ()
    return tuple((number, state.replicas[0]) for number, state in enumerate(partitions) if state.leader is None)
