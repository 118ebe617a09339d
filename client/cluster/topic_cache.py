"""The topics and partition leaders that a client knows. They never regress, in whatever order responses arrive."""

from collections.abc import Mapping
from typing import NamedTuple, Protocol

from ottla.log.model import BrokerId, LeaderEpoch, TopicId, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import CLUSTER_PARTITIONS_MAX
from ottla.protocol.metadata import TopicMetadata

TOPICS_MAX = 2 * CLUSTER_PARTITIONS_MAX
"""The number of topics whose metadata is cached and refreshed. The least recently requested are dropped first.

A consumer takes a topic that is not cached for a deleted one. So the cache fits all topics of a cluster, and as many
again whose deletion this client has not noticed.
"""
GONE_MAX = 10_000
"""The number of missing and of deleted topics that are remembered."""


class TopicUser(Protocol):
    """A long-lived object that has state for each topic that it has used."""

    def forget_deleted_topics(self) -> None:
        """Drop the state of the topics that the client no longer caches."""


class Leader(NamedTuple):
    """A partition's leader and its leader epoch."""

    broker: BrokerId
    epoch: LeaderEpoch


class TopicCache:
    """A client's cache of topic metadata and partition leaders. An older response never overwrites a newer one."""

    def __init__(self) -> None:
        self._topics: dict[str, TopicMetadata] = {}
        self._names: dict[TopicId, str] = {}
        self._leaders: dict[TopicIdPartition, tuple[Leader | None, LeaderEpoch]] = {}
        # Metadata index of the newest response about each name, missing topics included. Names that were dropped from
        # here count as known at ``_dropped_index``.
        self._indexes: dict[str, int] = {}
        self._dropped_index = 0
        self.deleted: dict[TopicId, str] = {}
        """The names of the latest topics that were deleted while they were cached."""
        self.forgotten = 0
        """The number of topics that have left the cache."""
        self.new_ids = 0
        """The number of topic ids that were learned. It rises when a topic was deleted and created again."""

    @property
    def names(self) -> frozenset[str]:
        return frozenset(self._topics)

    @property
    def by_name(self) -> Mapping[str, TopicMetadata]:
        """The cached topics. This is the same object for the life of the cache."""
        return self._topics

    def find(self, name: str) -> TopicMetadata | None:
        return self._topics.get(name)

    def older_than(self, metadata_index: int) -> frozenset[str]:
        return frozenset(name for name in self._topics if self._indexes.get(name, 0) < metadata_index)

    def name_of(self, topic_id: TopicId) -> str | None:
        return self._names.get(topic_id)

    def use(self, name: str) -> TopicMetadata | None:
        """Return a cached topic, and mark it as recently used. An entry with an error is returned once, and removed."""
        found = self._topics.pop(name, None)
        if found is not None and found.error is ErrorCode.NONE:
            self._topics[name] = found  # at the end: the first is the least recently requested
        return found

    def leader(self, key: TopicIdPartition) -> Leader | None:
        found = self._leaders.get(key)
        return None if found is None else found[0]

    def learn_leader(self, key: TopicIdPartition, leader: Leader | None, epoch: LeaderEpoch) -> bool:
        """Cache a partition's leader, unless a higher leader epoch is known. Returns whether the cache changed."""
        known = self._leaders.get(key)
        if known is not None and (known[1] > epoch or (known[1] == epoch and known[0] == leader)):
            return False
        self._leaders[key] = (leader, epoch)
        return True

    def learn(self, topic: TopicMetadata, metadata_index: int) -> None:
        """Cache a topic from a response at ``metadata_index``, unless a newer response has described it already."""
        name = topic.name
        if metadata_index < self._indexes.get(name, self._dropped_index):
            return
        self._indexes.pop(name, None)
        self._indexes[name] = metadata_index
        if topic.error is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            self._delete(name)
        elif topic.error is not ErrorCode.NONE or topic.topic_id is None:
            if (before := self._topics.get(name)) is not None and before.topic_id is not None:
                self._names.pop(before.topic_id, None)
            self._topics[name] = topic
        else:
            self._know(topic, topic.topic_id)
        while len(self._topics) > TOPICS_MAX:
            self._forget(next(iter(self._topics)))
        while len(self._indexes) > len(self._topics) + min(GONE_MAX, TOPICS_MAX):
            dropped = self._indexes.pop(next(iter(self._indexes)))
            self._dropped_index = max(self._dropped_index, dropped)

    def clear(self) -> None:
        """Treat all topics as deleted, and forget their indexes and epochs, which another cluster does not share."""
        for name in list(self._topics):
            self._delete(name)
        self._leaders.clear()
        self._indexes.clear()
        self._dropped_index = 0

    def _know(self, topic: TopicMetadata, topic_id: TopicId) -> None:
        before = self._topics.get(topic.name)
        if before is not None and before.topic_id != topic_id:
            self._delete(topic.name)
        if before is None or before.topic_id != topic_id:
            self.new_ids += 1
            self.deleted.pop(topic_id, None)  # a restore brings a topic back with its id
        self._topics[topic.name], self._names[topic_id] = topic, topic.name
        for state in topic.partitions:
            leader = None if state.leader is None else Leader(state.leader, state.leader_epoch)
            self.learn_leader(TopicIdPartition(topic_id, state.partition), leader, state.leader_epoch)

    def _delete(self, name: str) -> None:
        topic = self._topics.get(name)
        if topic is not None and topic.topic_id is not None:
            self.deleted[topic.topic_id] = name
            if len(self.deleted) > GONE_MAX:
                del self.deleted[next(iter(self.deleted))]
        self._forget(name)

    def _forget(self, name: str) -> None:
        gone = self._topics.pop(name, None)
        if gone is not None and gone.topic_id is not None:
            self.forgotten += 1
            if self._names.get(gone.topic_id) == name:  # a restore may have given its id to another name
                del self._names[gone.topic_id]
            for state in gone.partitions:
                self._leaders.pop(TopicIdPartition(gone.topic_id, state.partition), None)
