"""Plans replica moves that balance replicas and leaders over brokers, and spread replicas over racks. Pure functions.

Two replicas of a partition are never on one machine, even if that machine runs several brokers.

The algorithm is greedy: it moves one replica at a time from a broker with too many to one with too few. A balanced
cluster gives an empty plan, and no move is undone by a later one. Then leaders are balanced by reordering replicas,
which moves no data. This may involve a chain of brokers: one passes the leadership of a partition to a second, which
passes that of another partition to a third.
"""

from collections import Counter, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from ottla.log.model import BrokerId, TopicPartitionKey
from ottla.protocol.metadata import BrokerEndpoint, PartitionMetadata, TopicMetadata

Replicas = tuple[BrokerId, ...]

Racks = Mapping[BrokerId, str | None]
"""The brokers that may have replicas, with their racks."""
Machines = Mapping[BrokerId, str]
"""The machines of those brokers that share one. Other brokers may be missing, or have an empty name."""


class Move(NamedTuple):
    """A planned move: the partition's current and future replicas, the preferred leader first."""

    topic_partition: TopicPartitionKey
    before: Replicas
    after: Replicas

    @property
    def adds(self) -> Replicas:
        """The brokers that have to copy the partition. Empty if only the order changes."""
        return tuple(broker for broker in self.after if broker not in self.before)


class DoesNotFit(ValueError):
    """A partition has more replicas than there are available machines. The message names the partition."""


def plan(
    partitions: Mapping[TopicPartitionKey, Replicas],
    racks: Racks,
    machines: Machines | None = None,
    pinned: Collection[TopicPartitionKey] = (),
) -> list[Move]:
    """Return the moves that balance replicas and leaders, sorted by partition.

    Replicas leave brokers that are not in ``racks``. Replicas are spread over as many racks as possible. The
    ``pinned`` partitions count as load, and stay as they are. Raises DoesNotFit.
    """
    after = _Layout(partitions, racks, machines)
    after.pin(pinned)
    after.vacate()
    after.spread_over_racks()
    after.even_replicas()
    after.balance_leaders()
    return after.moves_from(partitions)


def vacate(
    partitions: Mapping[TopicPartitionKey, Replicas],
    racks: Racks,
    leaving: BrokerId | Collection[BrokerId],
    by: BrokerId | None = None,
    machines: Machines | None = None,
) -> list[Move]:
    """Return the moves that take all replicas off the broker or brokers ``leaving``, without balancing the rest.

    A replica goes to ``by``, if given, unless that broker's machine already has another replica of the partition. Other
    brokers that are not in ``racks`` keep their replicas, but get no new ones. Raises DoesNotFit.
    """
    after = _Layout(partitions, racks, machines, by)
    after.vacate(leaving if isinstance(leaving, Collection) else (leaving,))
    return after.moves_from(partitions)


def extend(
    partitions: Mapping[TopicPartitionKey, Replicas],
    racks: Racks,
    chosen: Iterable[TopicPartitionKey],
    count: int,
    machines: Machines | None = None,
) -> list[Move]:
    """Return the moves that add replicas to the ``chosen`` partitions until each has ``count``. Raises DoesNotFit.

    A new replica prefers an unused rack, then the broker with the fewest chosen partitions, then the fewest replicas.
    """
    after = _Layout(partitions, racks, machines)
    after.extend(sorted(set(chosen)), count)
    return after.moves_from(partitions)


def racks_of(endpoints: Iterable[BrokerEndpoint]) -> Racks:
    """Return the racks of the nodes that can receive replicas: those that run and are neither drained nor degraded."""
    return {
        node.broker_id: node.rack
        for node in endpoints
        if not (node.fenced or node.draining or node.drained or node.degraded)
    }


def machines_of(endpoints: Iterable[BrokerEndpoint]) -> Machines:
    """Return the name of each node's machine, for the nodes that report one."""
    return {node.broker_id: node.machine for node in endpoints if node.machine}


def replicas_of(topics: Iterable[TopicMetadata]) -> dict[TopicPartitionKey, Replicas]:
    """Return the replicas of each partition, as they will be after the moves under way."""
    return {(topic.name, state.partition): target_of(state) for topic in topics for state in topic.partitions}


def target_of(state: PartitionMetadata) -> Replicas:
    """Return the replicas that a partition will have after its current move."""
    return tuple(broker for broker in state.replicas if broker not in state.removing)


class _Layout:
    """A working copy of the replica assignment, which the planning steps change in place."""

    def __init__(
        self,
        partitions: Mapping[TopicPartitionKey, Replicas],
        racks: Racks,
        machines: Machines | None = None,
        preferred: BrokerId | None = None,
    ) -> None:
        self.racks = racks
        self._machines = machines or {}
        self._preferred = preferred
        self.replicas = dict(sorted(partitions.items()))
        self.held: Counter[BrokerId] = Counter(dict.fromkeys(racks, 0))
        for replicas in self.replicas.values():
            self.held.update(broker for broker in replicas if broker in racks)
        self._pinned_leads: Counter[BrokerId] = Counter()

    def pin(self, keys: Iterable[TopicPartitionKey]) -> None:
        """Exclude partitions from further moves. Their replicas and leaders still count toward the brokers' load."""
        self._pinned_leads.update(self.replicas.pop(key)[0] for key in keys if key in self.replicas)

    def moves_from(self, before: Mapping[TopicPartitionKey, Replicas]) -> list[Move]:
        return [Move(key, before[key], after) for key, after in self.replicas.items() if after != before[key]]

    def extend(self, keys: Sequence[TopicPartitionKey], count: int) -> None:
        among = Counter(broker for key in keys for broker in self.replicas[key])
        for key in keys:
            while len(replicas := self.replicas[key]) < count:
                machines, racks = {*map(self._machine, replicas)}, {*map(self.racks.get, replicas)} - {None}
                costs = [
                    (rack in racks, among[broker], self.held[broker], broker)
                    for broker, rack in self.racks.items()
                    if self._machine(broker) not in machines
                ]
                if not costs:
                    raise DoesNotFit(f"{key[0]}-{key[1]} needs {count} machines, but can use only {len(machines)}")
                target = min(costs)[-1]
                self.replicas[key] = (*replicas, target)
                among[target] += 1
                self.held[target] += 1

    def vacate(self, leaving: Collection[BrokerId] | None = None) -> None:
        """Move all replicas off ``leaving``, or off all brokers that are not in ``racks`` if it is None."""
        on = len({self._machine(broker) for broker in self.racks})
        machines = "" if on == len(self.racks) else f" on {on} machines" if on > 1 else " on one machine"
        where = f"{len(self.racks)} nodes{machines}"
        for key, replicas in self.replicas.items():
            for broker in replicas:
                if broker not in self.racks if leaving is None else broker in leaving:
                    target = self._least_loaded(key, broker)
                    if target is None:
                        count = "1 replica" if len(replicas) == 1 else f"{len(replicas)} replicas"
                        raise DoesNotFit(f"{key[0]}-{key[1]} has {count}, but only {where} are available")
                    self._replace(key, broker, target)

    def spread_over_racks(self) -> None:
        """Move replicas that share a rack to racks that have no replica of their partition."""
        for key in self.replicas:
            while (step := self._rack_move(key)) is not None:
                self._replace(key, *step)

    def even_replicas(self) -> None:
        """Move replicas to less loaded brokers until the counts differ by at most one, or no move is allowed."""
        while (step := self._balancing_move()) is not None:
            self._replace(*step)

    def balance_leaders(self) -> None:
        """Reorder replicas until the numbers of preferred leaderships are as even as the placement allows."""
        while path := self._path():
            for key, leader in path:
                others = tuple(broker for broker in self.replicas[key] if broker != leader)
                self.replicas[key] = (leader, *others)

    def _least_loaded(self, key: TopicPartitionKey, instead_of: BrokerId) -> BrokerId | None:
        """Choose the broker that replaces ``instead_of`` as a replica of a partition, or None if none is eligible."""
        replicas = self.replicas[key]
        rest = {self.racks.get(broker) for broker in replicas if broker != instead_of}
        free = [b for b in self.racks if b not in replicas and self._may_join(replicas, instead_of, b)]

        def cost(broker: BrokerId) -> tuple[bool, bool, int, int]:
            rack = self.racks[broker]
            return broker != self._preferred, rack is not None and rack in rest, self.held[broker], broker

        return min(free, key=cost, default=None)

    def _rack_move(self, key: TopicPartitionKey) -> tuple[BrokerId, BrokerId] | None:
        replicas = self.replicas[key]
        crowd = Counter(self.racks[broker] for broker in replicas)
        crowded = [broker for broker in replicas if self.racks[broker] is not None and crowd[self.racks[broker]] > 1]
        fresh = [broker for broker in self.racks if self.racks[broker] is not None and not crowd[self.racks[broker]]]
        for source in sorted(crowded, key=lambda broker: (-crowd[self.racks[broker]], -self.held[broker], broker)):
            if able := [broker for broker in fresh if self._may_join(replicas, source, broker)]:
                return source, min(able, key=lambda broker: (self.held[broker], broker))
        return None

    def _balancing_move(self) -> tuple[TopicPartitionKey, BrokerId, BrokerId] | None:
        order = sorted(self.held, key=lambda broker: (self.held[broker], broker))
        for source in reversed(order):
            for target in order:
                if self.held[source] - self.held[target] < 2:
                    break
                for key, replicas in self.replicas.items():
                    if source in replicas and target not in replicas and self._may_replace(replicas, source, target):
                        return key, source, target
        return None

    def _may_replace(self, replicas: Replicas, source: BrokerId, target: BrokerId) -> bool:
        """Whether moving a replica to ``target`` keeps the partition on distinct machines, and on as many racks."""
        if not self._may_join(replicas, source, target):
            return False
        rack = self.racks[target]
        if rack is None or rack == self.racks[source]:
            return True
        rest = [self.racks[broker] for broker in replicas if broker != source]
        return rack not in rest or self.racks[source] in rest

    def _may_join(self, replicas: Replicas, instead_of: BrokerId, broker: BrokerId) -> bool:
        """Return whether ``broker`` can replace ``instead_of`` without sharing a machine with another replica."""
        return all(self._machine(broker) != self._machine(other) for other in replicas if other != instead_of)

    def _machine(self, broker: BrokerId) -> str | BrokerId:
        return self._machines.get(broker) or broker

    def _path(self) -> list[tuple[TopicPartitionKey, BrokerId]]:
        """Return a chain of leader changes that shifts one leadership from a busy broker to a less busy one, or [].

        Each entry is a partition with its new preferred leader. Intermediate brokers gain one leadership and lose one.
        """
        leads: Counter[BrokerId] = Counter(dict.fromkeys(self.racks, 0))
        leads.update(self._pinned_leads)
        by_leader: dict[BrokerId, list[TopicPartitionKey]] = {}
        for key, replicas in self.replicas.items():
            leads[replicas[0]] += 1
            by_leader.setdefault(replicas[0], []).append(key)
        for start in sorted(leads, key=lambda broker: (-leads[broker], broker)):
            found = self._search(start, leads, by_leader)
            if found:
                return found
        return []

    def _search(
        self, start: BrokerId, leads: Counter[BrokerId], by_leader: Mapping[BrokerId, Sequence[TopicPartitionKey]]
    ) -> list[tuple[TopicPartitionKey, BrokerId]]:
        came: dict[BrokerId, tuple[TopicPartitionKey, BrokerId] | None] = {start: None}
        waiting = deque([start])
        while waiting:
            broker = waiting.popleft()
            if leads[start] - leads[broker] >= 2:
                return _walk_back(came, broker)
            for key in by_leader.get(broker, ()):
                for other in self.replicas[key][1:]:
                    if other not in came:
                        came[other] = (key, broker)
                        waiting.append(other)
        return []

    def _replace(self, key: TopicPartitionKey, source: BrokerId, target: BrokerId) -> None:
        self.replicas[key] = tuple(target if broker == source else broker for broker in self.replicas[key])
        if source in self.held:
            self.held[source] -= 1
        self.held[target] += 1


def _walk_back(
    came: Mapping[BrokerId, tuple[TopicPartitionKey, BrokerId] | None], broker: BrokerId
) -> list[tuple[TopicPartitionKey, BrokerId]]:
    path: list[tuple[TopicPartitionKey, BrokerId]] = []
    while (step := came[broker]) is not None:
        path.append((step[0], broker))
        broker = step[1]
    return path
