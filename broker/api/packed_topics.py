"""Topics in metadata responses, encoded once for all clients."""

import msgspec

from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import PartitionMetadata, TopicMetadata
from ottla.raft.metadata.image import ANY_REPLICA, Topic

PACKED_BYTES_MAX = 8 << 20
"""Limit of the kept bytes. A partition takes about 20, so they suffice for more than a cluster may have."""


class EncodedTopicCache:
    """The bytes of each topic, made anew only after the topic has changed."""

    def __init__(self) -> None:
        self._kept: dict[str, tuple[Topic, msgspec.Raw]] = {}
        self._bytes = 0

    def pack(self, topic: Topic) -> msgspec.Raw:
        """Return the topic as a client gets it, for a response that is only encoded."""
        known, packed = self._kept.get(topic.name, (None, msgspec.Raw()))
        if known is topic:
            return packed
        self._bytes -= len(memoryview(packed))
        packed = msgspec.Raw(msgspec.msgpack.encode(describe_topic(topic)))
        size = len(memoryview(packed))
        if self._bytes + size > PACKED_BYTES_MAX:
            self._kept.clear()
            self._bytes = 0
        self._kept[topic.name] = topic, packed
        self._bytes += size
        return packed


def describe_topic(topic: Topic) -> TopicMetadata:
    """Return one topic's metadata as clients get it."""
    return TopicMetadata(
        error=ErrorCode.NONE,
        name=topic.name,
        topic_id=topic.topic_id,
        partitions=tuple(
            PartitionMetadata(
                partition=number,
                leader=state.leader,
                leader_epoch=state.leader_epoch,
                partition_epoch=state.partition_epoch,
                replicas=state.replicas,
                isr=state.isr,
                elr=state.elr,
                last_known_leader=None if state.last_known_leader == ANY_REPLICA else state.last_known_leader,
                adding=state.adding,
                removing=state.removing,
            )
            for number, state in enumerate(topic.partitions)
        ),
        configs=dict(topic.configs),
    )
