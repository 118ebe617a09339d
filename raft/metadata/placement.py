"""Placement of new replicas: on different machines, and evenly over brokers and racks.

The same seed always gives the same placement.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import chain
from typing import NamedTuple

from ottla.log.model import BrokerId

from .events import Event, PartitionChanged, PartitionsAdded, TopicCreated, TopicDeleted
from .image import Broker, MetadataImage, Partition, Topic

_MASK = 2**64 - 1


class Load(NamedTuple):
    """Number of partitions that each broker leads as first replica, and number of replicas that it has."""

    leaders: Counter[BrokerId]
    replicas: Counter[BrokerId]


def load_of(partitions: Iterable[tuple[BrokerId, ...]]) -> Load:
    """Return the load that these replica lists cause."""
    load = Load(Counter(), Counter())
    for replicas in partitions:
        load.leaders[replicas[0]] += 1
        load.replicas.update(replicas)
    return load


def count_machines(brokers: Mapping[BrokerId, Broker]) -> int:
    """Return on how many machines these brokers are. That is the largest replication factor."""
    return len({broker.failure_domain for broker in brokers.values()})


def colocation_error(replicas: Iterable[BrokerId], brokers: Mapping[BrokerId, Broker]) -> str | None:
    """Return which of these registered brokers are on one machine, or None if there are no such."""
    first: dict[str | BrokerId, BrokerId] = {}
    for replica in replicas:
        other = first.setdefault(brokers[replica].failure_domain, replica)
        if other != replica:
            return f"brokers {other} and {replica} are both on machine {brokers[replica].machine!a}"
    return None


def place(
    brokers: Mapping[BrokerId, Broker],
    partition_count: int,
    replication_factor: int,
    seed: int,
    *,
    topic: Load,
    cluster: Load,
    first_partition: int = 0,
    full: Collection[BrokerId] = (),
) -> list[tuple[BrokerId, ...]]:
    """Return replica lists for ``partition_count`` new partitions.

    They are even within the topic first, then over the cluster; the seed decides the rest. A fenced, draining or
    drained broker is a first replica only if no other broker can be one, and gets replicas only if there are too few
    others. The same holds for one whose disks are ``full``. Requires 1 <= replication_factor <=
    count_machines(brokers).
    """
    assert 1 <= replication_factor <= count_machines(brokers)
    within, overall = _copy(topic), _copy(cluster)
    placed = []
    for partition in range(first_partition, first_partition + partition_count):
        ranks = {broker: _mix(seed, partition, broker) for broker in brokers}
        replicas = _place_one(brokers, replication_factor, ranks, within, overall, full)
        for load in (within, overall):
            load.leaders[replicas[0]] += 1
            load.replicas.update(replicas)
        placed.append(replicas)
    return placed


def _place_one(
    brokers: Mapping[BrokerId, Broker],
    count: int,
    ranks: Mapping[BrokerId, int],
    topic: Load,
    cluster: Load,
    full: Collection[BrokerId],
) -> tuple[BrokerId, ...]:
    def as_leader(broker: BrokerId) -> tuple[int, int, int, int, int, int]:
        return (
            _reluctance(brokers[broker], full),
            topic.leaders[broker],
            topic.replicas[broker],
            cluster.leaders[broker],
            cluster.replicas[broker],
            ranks[broker],
        )

    def as_follower(broker: BrokerId) -> tuple[bool, int, int, int, int]:
        rack = brokers[broker].rack
        return (
            rack is not None and rack in racks,
            _reluctance(brokers[broker], full),
            topic.replicas[broker],
            cluster.replicas[broker],
            ranks[broker],
        )

    chosen = [min(brokers, key=as_leader)]
    racks, machines = {brokers[chosen[0]].rack}, {brokers[chosen[0]].failure_domain}
    while len(chosen) < count:
        follower = min(
            (number for number, broker in brokers.items() if broker.failure_domain not in machines), key=as_follower
        )
        chosen.append(follower)
        racks.add(brokers[follower].rack)
        machines.add(brokers[follower].failure_domain)
    return tuple(chosen)


def _reluctance(broker: Broker, full: Collection[BrokerId]) -> int:
    return int(broker.broker_id in full) if broker.willing else 2 if broker.active else 3


def _copy(load: Load) -> Load:
    return Load(Counter(load.leaders), Counter(load.replicas))


def _mix(seed: int, partition: int, broker: int) -> int:
    """Return splitmix64 of the three numbers. It is part of a command's decision, so it must never change."""
    value = (seed * 0x9E3779B97F4A7C15 + partition * 0xBF58476D1CE4E5B9 + broker * 0x94D049BB133111EB) & _MASK
    value = ((value ^ (value >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    value = ((value ^ (value >> 27)) * 0x94D049BB133111EB) & _MASK
    return value ^ (value >> 31)


# --- replica index ----------------------------------------------------------------------------------------------------
# The replicas of an image by broker, so that no command has to scan every partition of the cluster.
#
# All of this follows from the image's topics. So it is in no snapshot and no digest, and can be recomputed at any time.


class ReplicaIndex:
    """The load of each broker, and the topics of which it has replicas. ``replay`` follows the image."""

    def __init__(self, topics: Mapping[str, Topic]) -> None:
        self.topics = topics  # what is counted here: the topics of one image
        self.load = Load(Counter(), Counter())
        self.partition_count = 0
        self._replicas: dict[BrokerId, dict[str, int]] = {}  # number of replicas by topic name, never 0
        for topic in topics.values():
            self._count(topic.name, topic.partitions, 1)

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
                known = changed.partitions[event.partition]
                replicas = event.state.replicas
                if known.replicas is not replicas and known.replicas != replicas:
                    self._count(changed.name, (known,), -1)
                    self._count(changed.name, (event.state,), 1)
                continue
            match event:
                case TopicCreated(topic=topic):
                    self._count(topic.name, topic.partitions, 1)
                case TopicDeleted(topic_id=topic_id):
                    topic = before.topics[before.topic_names[topic_id]]
                    self._count(topic.name, topic.partitions, -1)
                case PartitionsAdded(topic_id=topic_id, partitions=partitions):
                    self._count(before.topic_names[topic_id], partitions, 1)
        self.topics = after.topics

    def _count(self, name: str, partitions: Sequence[Partition], sign: int) -> None:
        self.partition_count += sign * len(partitions)
        for partition in partitions:
            self.load.leaders[partition.replicas[0]] += sign
        for broker_id, number in Counter(chain.from_iterable(each.replicas for each in partitions)).items():
            self.load.replicas[broker_id] += sign * number
            by_topic = self._replicas.setdefault(broker_id, {})
            by_topic[name] = by_topic.get(name, 0) + sign * number
            if not by_topic[name]:
                del by_topic[name]
