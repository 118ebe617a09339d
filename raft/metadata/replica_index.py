"""An index of a metadata image's partitions, so that commands and periodic checks need not scan all of them.

The index is derived from the image's topics. So it is in no snapshot or digest, and can be recomputed at any time.
"""

from bisect import bisect_left, insort
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from ottla.log.model import BrokerId, TopicId

from .events import Event, PartitionChanged, PartitionsAdded, TopicCreated, TopicDeleted
from .image import MetadataImage, MoveReason, Partition, Topic
from .placement import Load

_Key = tuple[TopicId, int]


class ReplicaIndex:
    """Each broker's load and partitions, and the partitions in unusual states. ``replay`` keeps it up to date."""

    def __init__(self, topics: Mapping[str, Topic]) -> None:
        self.topics = topics  # what is counted here: the topics of one image
        self.load = Load(Counter(), Counter())
        self.partition_count = self.under_replicated = 0
        self.leaderless: dict[_Key, None] = {}
        self.out_of_sync: dict[_Key, None] = {}  # those with a leader, and with ``Partition.out_of_sync`` replicas
        self.moving: dict[_Key, MoveReason] = {}  # automatic moves
        # for each broker, the partitions that another one leads although it is their preferred replica and in sync
        self.led_by_others: defaultdict[BrokerId, dict[_Key, None]] = defaultdict(dict)
        # for each broker and topic, the numbers of the partitions with a replica there: ascending, and never empty
        self._replicas: defaultdict[BrokerId, dict[str, list[int]]] = defaultdict(dict)
        for topic in topics.values():
            self._add(topic, topic.partitions, 0)

    def partitions_of(self, broker_id: BrokerId) -> Iterator[tuple[Topic, Sequence[int]]]:
        """Yield the topics with replicas on this broker, sorted by name, each with the numbers of those partitions."""
        numbers = self._replicas.get(broker_id, {})
        return ((self.topics[name], numbers[name]) for name in sorted(numbers))

    def replay(self, before: MetadataImage, events: Iterable[Event], after: MetadataImage) -> None:
        """Update this index of the image ``before`` with one command's events, so that it matches ``after``.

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
                    for number, partition in enumerate(topic.partitions):
                        self._unplace(topic.name, number, partition.replicas)
                        self._unlist(topic_id, number, partition)
                case PartitionsAdded(topic_id=topic_id, partitions=partitions):
                    topic = before.topics[before.topic_names[topic_id]]
                    self._add(topic, partitions, len(topic.partitions))
        self.topics = after.topics

    def _add(self, topic: Topic, partitions: Sequence[Partition], first: int) -> None:
        for number, partition in enumerate(partitions, first):
            self._place(topic.name, number, partition.replicas)
            self._list(topic.topic_id, number, partition)

    def _change(self, topic: Topic, number: int, state: Partition) -> None:
        known = topic.partitions[number]
        if known.replicas is not state.replicas and known.replicas != state.replicas:
            self._unplace(topic.name, number, known.replicas)
            self._place(topic.name, number, state.replicas)
        self._unlist(topic.topic_id, number, known)
        self._list(topic.topic_id, number, state)

    def _list(self, topic_id: TopicId, number: int, state: Partition) -> None:
        self.under_replicated += state.under_replicated
        if state.move:
            self.moving[topic_id, number] = state.move
        if state.leader is not None and len(state.isr) < len(state.replicas) and state.out_of_sync:
            self.out_of_sync[topic_id, number] = None
        if state.leader is None:
            self.leaderless[topic_id, number] = None
        elif (first := state.replicas[0]) != state.leader and first in state.isr:
            self.led_by_others[first][topic_id, number] = None

    def _unlist(self, topic_id: TopicId, number: int, state: Partition) -> None:
        self.under_replicated -= state.under_replicated
        if state.move:
            del self.moving[topic_id, number]
        self.out_of_sync.pop((topic_id, number), None)
        if state.leader is None:
            del self.leaderless[topic_id, number]
        elif (first := state.replicas[0]) != state.leader:
            self.led_by_others[first].pop((topic_id, number), None)

    def _place(self, name: str, number: int, replicas: Sequence[BrokerId]) -> None:
        self.partition_count += 1
        self.load.leaders[replicas[0]] += 1
        for broker_id in replicas:
            self.load.replicas[broker_id] += 1
            insort(self._replicas[broker_id].setdefault(name, []), number)

    def _unplace(self, name: str, number: int, replicas: Sequence[BrokerId]) -> None:
        self.partition_count -= 1
        self.load.leaders[replicas[0]] -= 1
        for broker_id in replicas:
            self.load.replicas[broker_id] -= 1
            numbers = self._replicas[broker_id][name]
            del numbers[bisect_left(numbers, number)]
            if not numbers:
                del self._replicas[broker_id][name]
