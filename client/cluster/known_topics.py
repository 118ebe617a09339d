"""The topics and partition leaders that a client knows. They never get older, in whatever order answers come."""

from typing import NamedTuple

from ottla.log.model import BrokerId, LeaderEpoch, TopicId, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import TopicMetadata

TOPICS_MAX = 5_000
"""The number of topics whose metadata is cached and refreshed. The least recently requested are dropped first."""


class Leader(NamedTuple):
    """A partition's leader and its leader epoch."""

    broker: BrokerId
    epoch: LeaderEpoch


class TopicCache:
    """Topics by name, each as of the newest answer that described it."""

    def __init__(self) -> None:
        self._topics: dict[str, TopicMetadata] = {}
        self._leaders: dict[TopicIdPartition, tuple[Leader | None, LeaderEpoch]] = {}
        # Metadata index of the newest answer about each name, missing topics included. Names that were dropped from
        # here count as known at ``_dropped_index``.
        self._indexes: dict[str, int] = {}
        self._dropped_index = 0
        self.new_ids = 0
        """The number of topic ids that were learned. It rises when a topic was deleted and created again."""

    @property
    def names(self) -> frozenset[str]:
        """The names of all cached topics."""
        return frozenset(self._topics)

    def find(self, name: str) -> TopicMetadata | None:
        """Return the topic's cached metadata, or None."""
        return self._topics.get(name)

    def use(self, name: str) -> TopicMetadata | None:
        """Return the topic as ``find`` does, and keep it longer. An error is returned once, and then forgotten."""
        found = self._topics.pop(name, None)
        if found is not None and found.error is ErrorCode.NONE:
            self._topics[name] = found  # at the end: the first is the least recently requested
        return found

    def leader(self, key: TopicIdPartition) -> Leader | None:
        """Return the partition's newest known leader, or None."""
        found = self._leaders.get(key)
        return None if found is None else found[0]

    def learn_leader(self, key: TopicIdPartition, leader: Leader | None, epoch: LeaderEpoch) -> bool:
        """Note a leader. Returns False if that is no news."""
        known = self._leaders.get(key)
        if known is not None and (known[1] > epoch or (known[1] == epoch and known[0] == leader)):
            return False
        self._leaders[key] = (leader, epoch)
        return True

    def learn(self, topic: TopicMetadata, metadata_index: int) -> None:
        """Take a topic from an answer of this metadata index, unless a newer answer has described it already."""
        name = topic.name
        if metadata_index < self._indexes.get(name, self._dropped_index):
            return
        self._indexes.pop(name, None)
        self._indexes[name] = metadata_index
        if topic.error is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            self._forget(name)
        elif topic.error is not ErrorCode.NONE or topic.topic_id is None:
            self._topics[name] = topic
        else:
            self._know(topic, topic.topic_id)
        while len(self._topics) > TOPICS_MAX:
            self._forget(next(iter(self._topics)))
        while len(self._indexes) > 2 * TOPICS_MAX:
            dropped = self._indexes.pop(next(iter(self._indexes)))
            self._dropped_index = max(self._dropped_index, dropped)

    def _know(self, topic: TopicMetadata, topic_id: TopicId) -> None:
        before = self._topics.get(topic.name)
        if before is not None and before.topic_id != topic_id:
            self._forget(topic.name)
        if before is None or before.topic_id != topic_id:
            self.new_ids += 1
        self._topics[topic.name] = topic
        for state in topic.partitions:
            leader = None if state.leader is None else Leader(state.leader, state.leader_epoch)
            self.learn_leader(TopicIdPartition(topic_id, state.partition), leader, state.leader_epoch)

    def _forget(self, name: str) -> None:
        gone = self._topics.pop(name, None)
        if gone is not None and gone.topic_id is not None:
            for state in gone.partitions:
                self._leaders.pop(TopicIdPartition(gone.topic_id, state.partition), None)
