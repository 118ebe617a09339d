"""An index of an image's partitions, so that no command and no periodic check has to scan all of the cluster.

All of it follows from the image's topics. So it is in no snapshot and no digest, and can be recomputed at any time.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence

from ottla.log.model import BrokerId, TopicId

from .events import Event, PartitionChanged, PartitionsAdded, TopicCreated, TopicDeleted
from .image import MetadataImage, MoveReason, Partition, Topic
from .placement import Load, load_of

_Key = tuple[TopicId, int]


class ReplicaIndex:
    """The load and the topics of each broker, and the partitions in unusual states. ``replay`` follows the image."""

    def __init__(self, topics: Mapping[str, Topic]) -> None:
        self.topics = topics  # what is counted here: the topics of one image
        self.load = Load(Counter(), Counter())
        self.partition_count = self.under_replicated = 0
        self.leaderless: dict[_Key, None] = {}
        self.moving: dict[_Key, MoveReason] = {}  # automatic moves
        # for each broker, the partitions that another one leads although it is their preferred replica and in sync
        self.led_by_others: defaultdict[BrokerId, dict[_Key, None]] = defaultdict(dict)
        self._replicas: defaultdict[BrokerId, dict[str, int]] = defaultdict(dict)  # their number by topic, never 0
        for topic in topics.values():
            self._add(topic, topic.partitions, 0)

    def topics_of(self, broker_id: BrokerId) -> list[Topic]:
        """Return the topics with a replica on this broker, sorted by name."""
        return [self.topics[name] for name in sorted(self._replicas.get(broker_id, ()))]

    def replay(self, before: MetadataImage, events: Iterable[Event], after: MetadataImage) -> None:
        """Follow one command's events from the image ``before``, which is counted here, to the image ``after``.

        A command changes each partition at most once.
        """
        assert self.topics is before.topics
        changed: Topic | None = None  # the topic of the last change, as one command may change all its partitions
        for event in events:
            if isinstance(event, PartitionChanged):
                if changed is None or changed.topic_id != event.topic_id:
                    changed = before.topics[before.topic_names[event.topic_id]]
                self._change(changed, event.partition, event.state)
                continue
            match event:
                case TopicCreated(topic=topic):
                    self._add(topic, topic.partitions, 0)
                case TopicDeleted(topic_id=topic_id):
                    topic = before.topics[before.topic_names[topic_id]]
                    self._count(topic.name, topic.partitions, -1)
                    for number, partition in enumerate(topic.partitions):
                        self._unlist(topic_id, number, partition)
                case PartitionsAdded(topic_id=topic_id, partitions=partitions):
                    topic = before.topics[before.topic_names[topic_id]]
                    self._add(topic, partitions, len(topic.partitions))
        self.topics = after.topics

    def _add(self, topic: Topic, partitions: Sequence[Partition], first: int) -> None:
        self._count(topic.name, partitions, 1)
        for number, partition in enumerate(partitions, first):
            self._list(topic.topic_id, number, partition)

    def _change(self, topic: Topic, number: int, state: Partition) -> None:
        known = topic.partitions[number]
        if known.replicas is not state.replicas and known.replicas != state.replicas:
            self._count(topic.name, (known,), -1)
            self._count(topic.name, (state,), 1)
        self._unlist(topic.topic_id, number, known)
        self._list(topic.topic_id, number, state)

    def _list(self, topic_id: TopicId, number: int, state: Partition) -> None:
        self.under_replicated += state.under_replicated
        if state.move:
            self.moving[topic_id, number] = state.move
        if state.leader is None:
            self.leaderless[topic_id, number] = None
        elif (first := state.replicas[0]) != state.leader and first in state.isr:
            self.led_by_others[first][topic_id, number] = None

    def _unlist(self, topic_id: TopicId, number: int, state: Partition) -> None:
        self.under_replicated -= state.under_replicated
        if state.move:
            del self.moving[topic_id, number]
        if state.leader is None:
            del self.leaderless[topic_id, number]
        elif (first := state.replicas[0]) != state.leader:
            self.led_by_others[first].pop((topic_id, number), None)

    def _count(self, name: str, partitions: Sequence[Partition], sign: int) -> None:
        self.partition_count += sign * len(partitions)
        load = load_of([partition.replicas for partition in partitions])
        for broker_id, number in load.leaders.items():
            self.load.leaders[broker_id] += sign * number
        for broker_id, number in load.replicas.items():
            self.load.replicas[broker_id] += sign * number
            by_topic = self._replicas[broker_id]
            by_topic[name] = by_topic.get(name, 0) + sign * number
            if not by_topic[name]:
                del by_topic[name]
