"""The assignors that run on the group coordinator (KIP-848). They are deterministic and do no I/O.

``subscriptions`` has the topics of each member, ``counts`` the partitions of each topic, and ``current`` the current
target assignment.
"""

import heapq
from collections.abc import Callable, Collection, Mapping

from ottla.log.model import TopicId, TopicIdPartition

from .records import AssignedPartitions

Subscriptions = Mapping[str, Collection[TopicId]]
TargetAssignment = dict[str, AssignedPartitions]
ServerAssignor = Callable[[Subscriptions, Mapping[TopicId, int], Mapping[str, AssignedPartitions]], TargetAssignment]


def uniform(
    subscriptions: Subscriptions, counts: Mapping[TopicId, int], current: Mapping[str, AssignedPartitions]
) -> TargetAssignment:
    """Distribute partitions as evenly as the subscriptions allow, with few moves.

    This is KIP-848's default assignor.
    """
    owned: dict[str, set[TopicIdPartition]] = {member: set() for member in subscriptions}
    readers: dict[TopicId, list[str]] = {}
    for member in sorted(subscriptions):
        for topic_id in subscriptions[member]:
            readers.setdefault(topic_id, []).append(member)
    free = dict.fromkeys(all_partitions(readers, counts))
    for member in sorted(subscriptions):
        for partition in sorted(current.get(member, ())):
            if partition in free and partition.topic_id in subscriptions[member]:
                owned[member].add(partition)
                del free[partition]
    loads = _Loads(owned, readers)
    for partition in free:
        loads.give(partition, loads.least(partition.topic_id))
    while _level(loads):
        pass
    return {member: frozenset(partitions) for member, partitions in owned.items()}


class _Loads:
    """The number of partitions of each member, and the member with the fewest among a topic's subscribers.

    Each set of subscribers has a heap. Outdated entries are skipped when they reach the top.
    """

    def __init__(self, owned: dict[str, set[TopicIdPartition]], readers: Mapping[TopicId, list[str]]) -> None:
        self.owned = owned
        self._heaps: dict[tuple[str, ...], list[tuple[int, str]]] = {}
        self._of_topic = {topic_id: tuple(members) for topic_id, members in readers.items()}
        self._of_member: dict[str, list[list[tuple[int, str]]]] = {member: [] for member in owned}
        for members in self._of_topic.values():
            if members not in self._heaps:
                heap = self._heaps[members] = [(len(owned[member]), member) for member in members]
                heapq.heapify(heap)
                for member in members:
                    self._of_member[member].append(heap)

    def least(self, topic_id: TopicId) -> str:
        """Return the subscriber of this topic that has the fewest partitions."""
        heap = self._heaps[self._of_topic[topic_id]]
        while heap[0][0] != len(self.owned[heap[0][1]]):
            heapq.heappop(heap)
        return heap[0][1]

    def give(self, partition: TopicIdPartition, member: str) -> None:
        """Assign a free partition to ``member``."""
        self.owned[member].add(partition)
        self._changed(member)

    def move(self, partition: TopicIdPartition, giver: str, taker: str) -> None:
        """Move a partition from one member to another."""
        self.owned[giver].remove(partition)
        self._changed(giver)
        self.give(partition, taker)

    def _changed(self, member: str) -> None:
        for heap in self._of_member[member]:
            heapq.heappush(heap, (len(self.owned[member]), member))


def _level(loads: _Loads) -> bool:
    """Move single partitions from members with many to members with at least two fewer. Returns whether any was moved.

    Each move reduces the sum of the squares, so this ends. Taking from the member with the most partitions keeps the
    number of moves low: no member gives away a partition that it would get back.
    """
    moved, owned = False, loads.owned
    stacks = {member: _by_topic(partitions) for member, partitions in owned.items()}
    heaviest = [(-len(partitions), member) for member, partitions in owned.items()]
    heapq.heapify(heaviest)
    while heaviest:
        size, giver = heapq.heappop(heaviest)
        topics = [topic_id for topic_id, numbers in stacks[giver].items() if numbers]
        if -size != len(owned[giver]) or not topics:
            continue
        topic_id = min(topics, key=lambda topic_id: (len(owned[loads.least(topic_id)]), topic_id))
        taker = loads.least(topic_id)
        if len(owned[giver]) - len(owned[taker]) < 2:
            continue
        partition = stacks[giver][topic_id].pop()
        loads.move(partition, giver, taker)
        stacks[taker].setdefault(topic_id, []).append(partition)
        for member in (giver, taker):
            heapq.heappush(heaviest, (-len(owned[member]), member))
        moved = True
    return moved


def _by_topic(partitions: Collection[TopicIdPartition]) -> dict[TopicId, list[TopicIdPartition]]:
    found: dict[TopicId, list[TopicIdPartition]] = {}
    for partition in sorted(partitions):
        found.setdefault(partition.topic_id, []).append(partition)
    return found


def range_(
    subscriptions: Subscriptions, counts: Mapping[TopicId, int], current: Mapping[str, AssignedPartitions]
) -> TargetAssignment:
    """Assign adjacent partitions of each topic, ordered by member id, like Kafka's range assignor.

    A member gets the same partition numbers of every topic. So topics that are partitioned alike can be joined.
    """
    owned: dict[str, set[TopicIdPartition]] = {member: set() for member in subscriptions}
    for topic_id, count in counts.items():
        members = sorted(member for member, topics in subscriptions.items() if topic_id in topics)
        for index, member in enumerate(members):
            first, end = index * count // len(members), (index + 1) * count // len(members)
            owned[member].update(TopicIdPartition(topic_id, number) for number in range(first, end))
    return {member: frozenset(partitions) for member, partitions in owned.items()}


def all_partitions(topics: Collection[TopicId], counts: Mapping[TopicId, int]) -> list[TopicIdPartition]:
    """Return all partitions of some topics, sorted."""
    return [TopicIdPartition(topic_id, n) for topic_id in sorted(topics) for n in range(counts.get(topic_id, 0))]


ASSIGNORS: Mapping[str, ServerAssignor] = {"uniform": uniform, "range": range_}
DEFAULT_ASSIGNOR = "uniform"
