"""Placement of new replicas: on different machines, and evenly over brokers and racks.

The same seed always gives the same placement.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from itertools import chain
from operator import itemgetter
from typing import NamedTuple

from ottla.log.model import BrokerId

from .image import DEFAULT_REPLICATION_FACTOR, Broker

_MASK = 2**64 - 1


class Load(NamedTuple):
    """For each broker, the number of partitions whose preferred leader it is, and its number of replicas."""

    leaders: Counter[BrokerId]
    replicas: Counter[BrokerId]

    def copy(self) -> "Load":
        return Load(self.leaders.copy(), self.replicas.copy())


def load_of(partitions: Iterable[tuple[BrokerId, ...]]) -> Load:
    """Count each broker's preferred leaderships and replicas, given the replica list of each partition."""
    lists = list(partitions)
    return Load(Counter(map(itemgetter(0), lists)), Counter(chain.from_iterable(lists)))


def inherited_factor(factor: int, machines: int, *, gains_replicas: bool = False) -> int | None:
    """Return the replication factor for a topic that is created again, such as by a restore. None is the default.

    A factor that only the size of a small cluster dictates is nobody's choice, so such a topic gains replicas later.
    """
    if gains_replicas or machines < min(factor, DEFAULT_REPLICATION_FACTOR):
        return None
    return min(factor, machines)


def count_machines(brokers: Mapping[BrokerId, Broker]) -> int:
    """Return the number of machines that host these brokers, which is the highest possible replication factor."""
    return len({broker.failure_domain for broker in brokers.values()})


def colocation_error(replicas: Iterable[BrokerId], brokers: Mapping[BrokerId, Broker]) -> str | None:
    """Return a message that names two of these replicas on one machine, or None if all are on different machines."""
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

    Replicas are spread over racks first, then balanced within the topic, then over the cluster; the seed breaks ties. A
    fenced, draining, drained or ``full`` broker is chosen only if no other is left, or as a follower if that adds a
    rack; a degraded one only if no other is left. Requires 1 <= replication_factor <= count_machines(brokers).
    """
    assert 1 <= replication_factor <= count_machines(brokers)
    within, overall = topic.copy(), cluster.copy()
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

    def as_follower(broker: BrokerId) -> tuple[bool, bool, int, int, int, int]:
        rack = brokers[broker].rack
        return (
            brokers[broker].degradation is not None,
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
    return int(broker.broker_id in full) if broker.willing else 1 + broker.reluctance


def _mix(seed: int, partition: int, broker: int) -> int:
    """Hash three numbers with splitmix64. Replay of the Raft log depends on the result, so it must never change."""
    value = (seed * 0x9E3779B97F4A7C15 + partition * 0xBF58476D1CE4E5B9 + broker * 0x94D049BB133111EB) & _MASK
    value = ((value ^ (value >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    value = ((value ^ (value >> 27)) * 0x94D049BB133111EB) & _MASK
    return value ^ (value >> 31)
