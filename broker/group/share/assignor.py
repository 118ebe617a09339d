"""The assignor of share groups. It is deterministic and does no I/O."""

import heapq
from collections import Counter
from collections.abc import Mapping

from ottla.log.model import TopicId, TopicIdPartition

from ..assignors import Subscriptions, TargetAssignment, all_partitions, uniform
from ..records import AssignedPartitions

NAME = "simple"
"""The name that Kafka's tools show."""
ALL_MAX = 2_000
"""Up to this sum of all members' partitions, each member gets all partitions of its topics."""


def assign(
    subscriptions: Subscriptions, counts: Mapping[TopicId, int], current: Mapping[str, AssignedPartitions]
) -> TargetAssignment:
    """Return the partitions of each member.

    In a small group all members work on all partitions, so that nobody's long job holds others up. In a large one, each
    partition has at least one member and each member at least one partition, and they are spread evenly.
    """
    sizes = (sum(counts.get(topic_id, 0) for topic_id in topics) for topics in subscriptions.values())
    if sum(sizes) <= ALL_MAX:
        return {member: frozenset(all_partitions(topics, counts)) for member, topics in subscriptions.items()}
    target = uniform(subscriptions, counts, current)
    _share(target, subscriptions, counts, current)
    return target


def _share(
    target: TargetAssignment,
    subscriptions: Subscriptions,
    counts: Mapping[TopicId, int],
    current: Mapping[str, AssignedPartitions],
) -> None:
    """Give each member without a partition the one of its topics that has the fewest members.

    It keeps its present one if that has not more members than others.
    """
    members = Counter(partition for owned in target.values() for partition in owned)
    limit = -(-len(target) // max(1, len(members)))
    idle = sorted(member for member, owned in target.items() if not owned)
    for member in idle:
        kept = min((each for each in current.get(member, ()) if 0 < members[each] < limit), default=None)
        if kept is not None and kept.topic_id in subscriptions[member]:
            target[member] = frozenset({kept})
            members[kept] += 1
    heaps: dict[frozenset[TopicId], list[tuple[int, TopicIdPartition]]] = {}
    for member in idle:
        topics = frozenset(subscriptions[member])
        if topics not in heaps:
            heaps[topics] = [(members[each], each) for each in all_partitions(topics, counts)]
            heapq.heapify(heaps[topics])
        heap = heaps[topics]
        if target[member] or not heap:
            continue
        while heap[0][0] != members[heap[0][1]]:  # another set of topics has it too
            heapq.heapreplace(heap, (members[heap[0][1]], heap[0][1]))
        least = heap[0][1]
        target[member] = frozenset({least})
        members[least] += 1
