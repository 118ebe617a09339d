"""Plans the moves by which a cluster repairs and balances itself (pure functions).

Kafka leaves this to an operator or to Cruise Control. Here the controller plans moves (``plan``), starts a few at a
time (``next_moves``) and cancels those that have lost their purpose (``cancellations``); balance_manager.py runs these
steps. A move is an ordinary reassignment with a reason. The plan has the moves of the first reason below that needs
any; the first three reasons are planned together:

    replace       a node with an empty disk runs at the address of an absent one, and takes over its replicas
    repair        a node has been away for ``auto.balance.away.ms``, and others rebuild its replicas
    replication   a partition has fewer than three replicas that nobody chose, although there are three machines
    disk          a node's disks are fuller than ``auto.balance.disk.percent``
    rack          a partition is in fewer racks than it could be
    balance       a node has more replicas than another
    leader        a node is the preferred leader of more partitions than another; only the order of replicas changes

Invariants:

- Only partitions with a leader move, and a replica leaves only when its replacement is in sync. For the last four
  reasons, all replicas must be in sync.
- A repair replaces one replica. A move to two new replicas could neither end nor be cancelled if one were lost.
- A drained node neither gets nor loses a replica. A pinned partition changes only by ``replace``.
- No move puts all replicas of a partition on successors (see ``replace``) whose predecessors could still return: a
  successor's empty directory may be a mount point, and mounting the old disk would hide the new replicas.
- No move but ``replace`` leaves a partition in fewer racks, and none puts two replicas on one machine.
- Balancing terminates: a repair removes a replica of a lost node, a rack move adds a rack, and the last two reasons
  narrow a difference. No move fills a disk up to the limit at which replicas leave it.
- A plan depends on the arguments only, so a new controller resumes where the previous one stopped.
"""

from collections import Counter, deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Literal, NamedTuple, TypeAlias

from ottla.log.model import BrokerId, TopicId, TopicIdPartition, new_tuple
from ottla.protocol.config_tables import AUTO_BALANCE, AWAY_MS, DISK_PERCENT, MOVES_MAX, NEWEST_TABLES

from ..metadata.commands import MAX_PARTITIONS_AT_ONCE, AutomaticMove
from ..metadata.image import (
    ALL_BROKERS,
    DEFAULT_REPLICATION_FACTOR,
    REPAIRS,
    Broker,
    MetadataImage,
    MoveReason,
    Partition,
    Topic,
    ordered_topics,
)
from ..metadata.placement import count_machines, load_of
from ..metadata.reassignment import move_error
from .sessions import DiskUsage

Replicas: TypeAlias = tuple[BrokerId, ...]
Obstacle: TypeAlias = Literal[
    "no_leader", "pinned", "drained", "no_machine", "no_rack", "no_space", "too_large", "disk_full", "directory_full"
]
"""Why a replica cannot leave a lost node. ``too_large`` is instead a partition for whose further replicas there is no
space, ``disk_full`` a full node that no replica can leave, and ``directory_full`` such a log directory, which its
broker reports."""

PLAN_MOVES_MAX = 500
"""The most moves of one plan in a small cluster. The next plan has further ones."""
CANDIDATES = 32
"""The number of replicas that are compared to choose one move."""
TOLERANCE = 0.05
"""Nodes are balanced if they differ by less than this part of the average, or by one."""
DISK_MARGIN, BALANCE_MARGIN = 0.05, 0.10
"""The share of a target's disks that stays free below the limit: after a ``disk`` move, and after a balancing one."""
REPAIR_FREE_SHARE, REPAIR_FREE_BYTES = 0.02, 1 << 30
"""A repair may fill a disk beyond the limit, but leaves this share or these bytes free, whichever is less."""
TARGET_AWAY_S = 60.0
"""A move is cancelled once its target has been away for this long. A restart takes less."""
SMALL_BYTES, SMALL_REPAIRS = 16 << 20, 4
"""For the limit of concurrent moves, SMALL_REPAIRS repairs of partitions below SMALL_BYTES count as one."""


class BalancePolicy(NamedTuple):
    """The cluster's settings for automatic moves."""

    mode: str  # off, repair or balance
    away_s: float
    disk_share: float
    moves_max: int  # at once, for each node that sends or receives

    @classmethod
    def of(cls, image: MetadataImage) -> "BalancePolicy":
        configs = image.broker_configs.get(ALL_BROKERS, {})
        mode, away_ms, percent, moves = (
            configs.get(name, NEWEST_TABLES.broker[name].default)
            for name in (AUTO_BALANCE, AWAY_MS, DISK_PERCENT, MOVES_MAX)
        )
        return cls(mode, int(away_ms) / 1000, int(percent) / 100, int(moves))


class ClusterFacts(NamedTuple):
    """What the controller knows besides the metadata image: brokers' absences, disk usage and partition sizes."""

    away_s: Mapping[BrokerId, float]  # for how long each fenced broker has been away
    is_stable: bool = True  # no broker has come or gone recently
    disks: Mapping[BrokerId, DiskUsage] = {}
    sizes: Mapping[TopicIdPartition, int] = {}  # in bytes; unknown ones count as 0
    grown_topics: Collection[str] = ()  # the internal topics whose number of replicas the operator has not chosen
    may_add_replicas: bool = True


class PlannedMove(NamedTuple):
    """A planned move, and the size of its partition. Moves with a lower ``priority`` number start first."""

    priority: int
    move: AutomaticMove
    size_bytes: int


class BalancePlan(NamedTuple):
    """The next moves in order, and for each reason that prevents moves, how many partitions or nodes it affects."""

    moves: list[PlannedMove]
    obstacles: Counter[Obstacle]


# --- caution ----------------------------------------------------------------------------------------------------------


def successor_of(image: MetadataImage, broker: Broker) -> Broker | None:
    """Return the active broker that has started with an empty disk at a fenced broker's address, or None."""
    if not broker.fenced or broker.broker_id not in image.successors:
        return None
    successor = image.brokers[image.successors[broker.broker_id]]
    return successor if successor.active and (successor.host, successor.port) == (broker.host, broker.port) else None


def unproven_brokers(image: MetadataImage) -> frozenset[BrokerId]:
    """Return the successors: brokers that run at the address of an absent one, which may return and displace them."""
    return frozenset(image.successors.values())


def absent_brokers(image: MetadataImage, replicas: Mapping[BrokerId, int]) -> list[Broker]:
    """Return the fenced brokers that have replicas, except drained ones and those that have a successor."""
    return [
        broker
        for broker in image.brokers.values()
        if broker.fenced and replicas.get(broker.broker_id) and not broker.drained and not successor_of(image, broker)
    ]


def is_network_fault_likely(image: MetadataImage, replicas: Mapping[BrokerId, int]) -> bool:
    """Return whether over a third of the machines, and at least two, are down. ``replicas`` has counts by broker."""
    present = {broker.failure_domain for broker in image.brokers.values() if not broker.fenced}
    by_address = {(broker.host, broker.port): broker for broker in absent_brokers(image, replicas)}
    away = {broker.failure_domain for broker in by_address.values()} - present  # a successor is no further machine
    return len(away) > 1 and 3 * len(away) > len(away) + len(present)


def lost_brokers(image: MetadataImage, facts: ClusterFacts, policy: BalancePolicy) -> frozenset[BrokerId]:
    """Return the brokers whose replicas are rebuilt elsewhere: they have a successor, or have been away too long."""
    return frozenset(
        broker_id
        for broker_id, broker in image.brokers.items()
        if broker.fenced and not broker.drained
        if successor_of(image, broker) or facts.away_s.get(broker_id, 0.0) >= policy.away_s
    )


def full_brokers(facts: ClusterFacts, policy: BalancePolicy) -> frozenset[BrokerId]:
    """Return the brokers whose disks are fuller than ``auto.balance.disk.percent``."""
    return frozenset(
        each for each, disk in facts.disks.items() if disk.kept_bytes > policy.disk_share * disk.total_bytes
    )


def cancellations(
    image: MetadataImage, running: Iterable[TopicIdPartition], facts: ClusterFacts, policy: BalancePolicy
) -> list[AutomaticMove]:
    """Return the cancellations for those ``running`` moves that are no longer needed, or cannot complete."""
    found = []
    for key in running:
        partition = image.partition(*key)
        if partition is not None and partition.move and _is_pointless(image, partition, facts, policy):
            cancel = AutomaticMove(*key, partition.replicas, None, partition.move)
            if move_error(image, cancel) is None:
                found.append(cancel)
    return found


def _is_pointless(image: MetadataImage, partition: Partition, facts: ClusterFacts, policy: BalancePolicy) -> bool:
    brokers, is_repair = image.brokers, partition.move in REPAIRS
    for target in (brokers[each] for each in partition.adding):
        disk = facts.disks.get(target.broker_id)
        is_gone = facts.away_s.get(target.broker_id, 0.0) >= min(TARGET_AWAY_S, policy.away_s)
        if is_gone or successor_of(image, target) or target.drained or target.broker_id in partition.offline:
            return True
        if target.degradation is not None and not is_repair:
            return True
        if disk is not None and disk.total_bytes - disk.kept_bytes < _reserve(disk, policy, partition.move) / 2:
            return True
    if any(brokers[each].drained or (is_repair and not brokers[each].fenced) for each in partition.removing):
        return True
    return not is_repair and any(brokers[each].fenced for each in partition.original_replicas)


def next_moves(
    image: MetadataImage, planned: Sequence[PlannedMove], running: Mapping[TopicIdPartition, int], policy: BalancePolicy
) -> tuple[list[PlannedMove], list[PlannedMove]]:
    """Return the planned moves that may start now, and those that wait. Moves that no longer fit the image are dropped.

    ``running`` has the size of each partition that moves. Repairs do not wait for moves of other reasons, and nothing
    waits for a move without a leader, which copies nothing.
    """
    busy: dict[bool, Counter[BrokerId]] = {False: Counter(), True: Counter()}  # by whether they are repairs
    for key, size in running.items():
        if (partition := image.partition(*key)) is not None and partition.move and partition.leader is not None:
            _count_move(busy, partition.move, size, [partition.leader, *partition.adding])
    starting: list[PlannedMove] = []
    waiting: list[PlannedMove] = []
    for number, each in enumerate(planned):
        is_full = len(starting) == MAX_PARTITIONS_AT_ONCE or len(waiting) > 4 * CANDIDATES
        if is_full or (waiting and each.priority > waiting[0].priority):
            return starting, [*waiting, *planned[number:]]
        move = each.move
        if (partition := image.partition(move.topic_id, move.partition)) is None:
            continue
        involved = [partition.leader, *(target for target in move.after or () if target not in move.before)]
        slots = busy[move.reason in REPAIRS]
        limit = SMALL_REPAIRS * policy.moves_max - _weight(move.reason, each.size_bytes)
        if any(broker is not None and slots[broker] > limit for broker in involved):
            waiting.append(each)
        elif move_error(image, move) is None:
            _count_move(busy, move.reason, each.size_bytes, involved)
            starting.append(each)
    return starting, waiting


def _weight(reason: MoveReason, size_bytes: int) -> int:
    return 1 if reason in REPAIRS and size_bytes < SMALL_BYTES else SMALL_REPAIRS


def _count_move(
    busy: Mapping[bool, Counter[BrokerId]], reason: MoveReason, size_bytes: int, brokers: Iterable[BrokerId | None]
) -> None:
    for broker in brokers:
        if broker is not None:
            for counts in busy.values() if reason in REPAIRS else [busy[False]]:
                counts[broker] += _weight(reason, size_bytes)


def _reserve(disk: DiskUsage, policy: BalancePolicy, reason: MoveReason) -> float:
    """Return how many bytes must stay free on the target's disks after a move with this ``reason``."""
    if reason in REPAIRS or reason == "replication":
        return min(REPAIR_FREE_SHARE * disk.total_bytes, REPAIR_FREE_BYTES)
    return (1 - policy.disk_share + (DISK_MARGIN if reason == "disk" else BALANCE_MARGIN)) * disk.total_bytes


# --- plans ------------------------------------------------------------------------------------------------------------


def plan(image: MetadataImage, facts: ClusterFacts, policy: BalancePolicy, limit: int = PLAN_MOVES_MAX) -> BalancePlan:
    """Plan at most ``limit`` moves, and at most one per partition, by the rules in the module's docstring."""
    layout = _ClusterLayout(image, facts, policy)
    steps = [layout.repairs]
    if policy.mode == "balance" and facts.is_stable and not layout.is_repairing:
        steps.append(layout.disk_moves)
        if not any(each.broker_id not in layout.lost for each in absent_brokers(image, layout.held)):
            steps += layout.rack_moves, layout.balancing_moves, layout.leader_moves
    for step in steps if policy.mode != "off" else ():
        if moves := list(islice(step(), limit)):
            return BalancePlan(moves, layout.obstacles)
    return BalancePlan([], layout.obstacles)


class _ClusterLayout:
    """Plans moves on a model of the cluster, which already includes the running moves and those planned so far."""

    def __init__(self, image: MetadataImage, facts: ClusterFacts, policy: BalancePolicy) -> None:
        self._image, self._facts, self._policy = image, facts, policy
        self._brokers = image.brokers
        self._willing = sorted(number for number, broker in image.brokers.items() if broker.willing)
        self._unproven = unproven_brokers(image)
        self._internal = {image.topics[name].topic_id for name in facts.grown_topics if name in image.topics}
        self.lost = lost_brokers(image, facts, policy)
        self.obstacles: Counter[Obstacle] = Counter()
        self.held: Counter[BrokerId] = Counter()
        self._leading: Counter[BrokerId] = Counter()
        self._by_topic: dict[TopicId, Counter[BrokerId]] = {}
        self._bytes: Counter[BrokerId] = Counter()
        self._arriving: Counter[BrokerId] = Counter()  # bytes
        self._leaving: Counter[BrokerId] = Counter()
        self._idle: dict[TopicIdPartition, Partition] = {}  # those that do not move
        self.is_repairing = self._is_moving = False
        for topic in ordered_topics(image):
            self._add(topic)

    def _add(self, topic: Topic) -> None:
        targets, sizes = [], self._facts.sizes
        for number, partition in enumerate(topic.partitions):
            key, target = new_tuple(TopicIdPartition, (topic.topic_id, number)), partition.replicas
            size = sizes.get(key, 0)
            if partition.adding or partition.removing:
                target, self._is_moving = partition.target, True
                self.is_repairing |= partition.move in REPAIRS and partition.leader is not None
                self._arriving.update(dict.fromkeys(partition.adding, size))
                self._leaving.update(dict.fromkeys(partition.removing, size))
            else:
                self._idle[key] = partition
            for broker in target if size else ():
                self._bytes[broker] += size
            targets.append(target)
        load = load_of(targets)
        self._leading.update(load.leaders)
        self.held.update(load.replicas)
        self._by_topic[topic.topic_id] = load.replicas

    def _count(self, key: TopicIdPartition, replicas: Replicas, sign: int) -> None:
        size = sign * self._facts.sizes.get(key, 0)
        self._leading[replicas[0]] += sign
        for broker in replicas:
            self.held[broker] += sign
            self._by_topic[key.topic_id][broker] += sign
            self._bytes[broker] += size

    def _move(self, key: TopicIdPartition, after: Replicas, reason: MoveReason, priority: int) -> PlannedMove:
        before, size = self._idle.pop(key).replicas, self._facts.sizes.get(key, 0)
        self._count(key, before, -1)
        self._count(key, after, 1)
        self._arriving.update({broker: size for broker in after if broker not in before})
        self._leaving.update({broker: size for broker in before if broker not in after})
        return PlannedMove(priority, AutomaticMove(*key, before, after, reason), size)

    def _may_move(self, key: TopicIdPartition) -> bool:
        """Return whether a partition is eligible for an optional move: not moving, not pinned, and fully in sync."""
        partition = self._idle.get(key)
        return partition is not None and not partition.pinned and len(partition.isr) == len(partition.replicas)

    def _movable_by_broker(self) -> dict[BrokerId, deque[TopicIdPartition]]:
        """Return the partitions that may move off each broker. Topics alternate, so the first few are a fair sample."""
        found = {broker: deque[TopicIdPartition]() for broker in self._willing}
        for key in sorted(filter(self._may_move, self._idle), key=lambda key: key.partition):
            for broker in self._idle[key].replicas:
                if broker in found:
                    found[broker].append(key)
        return found

    # --- targets -----------------------------------------------------------------------------------------------------

    def _racks(self, replicas: Iterable[BrokerId]) -> int:
        """Return in how many racks these replicas are. Each broker without a rack counts as a rack of its own."""
        return len({self._brokers[broker].rack or broker for broker in replicas})

    def _is_apart(self, replicas: Replicas) -> bool:
        return len({self._brokers[broker].failure_domain for broker in replicas}) == len(replicas)

    def _has_space(self, broker: BrokerId, size: int, reason: MoveReason) -> bool:
        disk = self._facts.disks.get(broker)
        if disk is None:
            return reason in REPAIRS or reason == "replication"
        return disk.free_bytes - self._arriving[broker] - size >= _reserve(disk, self._policy, reason)

    def _can_take(self, broker: BrokerId, key: TopicIdPartition, reason: MoveReason) -> bool:
        size = self._facts.sizes.get(key, 0)
        # A user's topic can be of any size, and replicas that nobody has asked for must not fill a disk.
        is_limited = reason == "replication" and key.topic_id not in self._internal and size >= SMALL_BYTES
        return self._has_space(broker, size, "disk" if is_limited else reason)

    def _share(self, broker: BrokerId) -> float:
        """Return how full a broker's disks will be, as a fraction. Unreported disks count as full."""
        disk = self._facts.disks.get(broker)
        if disk is None:
            return 1.0
        return (disk.kept_bytes + self._arriving[broker] - self._leaving[broker]) / max(1, disk.total_bytes)

    def _target(
        self, key: TopicIdPartition, replicas: Replicas, source: BrokerId | None, reason: MoveReason
    ) -> BrokerId | Obstacle:
        """Return the best broker for a replica, or the Obstacle. ``source`` is its present broker, or None if new."""
        rest = tuple(broker for broker in replicas if broker != source)
        free = [broker for broker in self._willing if broker != source and self._is_apart((*rest, broker))]
        if reason == "disk" and source is not None:  # the brokers of a machine may share its disks
            free = [broker for broker in free if self._is_apart((source, broker))]
        if reason in ("disk", "rack"):  # the other reasons remove no copy
            free = [broker for broker in free if not self._unproven.issuperset((*rest, broker))]
        racks = self._racks(replicas) + (reason == "rack")
        spread = [broker for broker in free if self._racks((*rest, broker)) >= racks]
        roomy = [broker for broker in spread if self._can_take(broker, key, reason)]
        if not roomy:
            return "no_space" if spread else "no_rack" if free else "no_machine"

        def cost(broker: BrokerId) -> tuple[int, float, int, int]:
            share = self._share(broker)
            crowding = share if reason == "disk" else max(share, self._policy.disk_share - BALANCE_MARGIN)
            return -self._racks((*rest, broker)), crowding, self.held[broker], self._bytes[broker]

        return min(roomy, key=cost)

    # --- reasons -----------------------------------------------------------------------------------------------------

    def repairs(self) -> Iterator[PlannedMove]:
        """Yield the moves that replace lost replicas or add replicas."""
        if drained := {
            each for each, broker in self._brokers.items() if broker.drained and successor_of(self._image, broker)
        }:
            self.obstacles.update("drained" for each in self._idle.values() if not drained.isdisjoint(each.replicas))
        for priority, key in sorted(self._needy(), key=lambda each: each[0]):
            partition = self._idle[key]
            if partition.leader is None:
                self.obstacles["no_leader"] += 1
            elif (found := self._repaired(key, partition)) is not None:
                yield self._move(key, *found, priority)

    def _needy(self) -> Iterator[tuple[int, TopicIdPartition]]:
        """Yield the partitions that lack replicas, each after its priority: the size of its ISR.

        Users' topics gain replicas last, since copying them can take hours.
        """
        willing = {number: self._brokers[number] for number in self._willing}
        has_machines = self._facts.may_add_replicas and count_machines(willing) >= DEFAULT_REPLICATION_FACTOR
        wanted = DEFAULT_REPLICATION_FACTOR if has_machines else 0
        for key, partition in self._idle.items():
            is_short = len(partition.replicas) < wanted and not partition.pinned
            if not self.lost.isdisjoint(partition.replicas) or (is_short and key.topic_id in self._internal):
                yield len(partition.isr), key
            elif is_short and partition.has_default_factor and self._may_move(key):
                yield _LATER, key

    def _repaired(self, key: TopicIdPartition, partition: Partition) -> tuple[Replicas, MoveReason] | None:
        replicas = partition.replicas
        if self.lost.isdisjoint(replicas):
            return self._extended(key, replicas) if self._may_move(key) else None
        obstacle: Obstacle | None = None
        for source in (broker for broker in replicas if broker in self.lost):
            if isinstance(successor := self._successor(key, replicas, source), int):
                return _replaced(replicas, source, successor), "replace"
            obstacle = successor or obstacle
            if self._facts.away_s.get(source, 0.0) >= self._policy.away_s:
                target = "pinned" if partition.pinned else self._target(key, replicas, source, "repair")
                if not isinstance(target, str):
                    return _replaced(replicas, source, target), "repair"
                obstacle = successor or target
        if obstacle is not None:
            self.obstacles[obstacle] += 1
        return None

    def _extended(self, key: TopicIdPartition, before: Replicas) -> tuple[Replicas, MoveReason] | None:
        after = before
        while len(after) < DEFAULT_REPLICATION_FACTOR:
            if isinstance(more := self._target(key, after, None, "replication"), str):
                if more == "no_space":
                    self.obstacles["too_large"] += 1
                break
            after = (*after, more)
        return (after, "replication") if after != before else None

    def _successor(self, key: TopicIdPartition, replicas: Replicas, source: BrokerId) -> BrokerId | Obstacle | None:
        """Return the successor that can take over the replica on ``source``, or the Obstacle that prevents this.

        Returns None if ``source`` has no successor, or if the move would put two replicas on one machine.
        """
        if (successor := successor_of(self._image, self._brokers[source])) is None:
            return None
        if successor.drained:
            return "drained"
        number, size = successor.broker_id, self._facts.sizes.get(key, 0)
        if not self._is_apart(_replaced(replicas, source, number)):
            return None  # its machine has a replica, so the partition waits for a repair
        return number if self._has_space(number, size, "replace") else "no_space"

    def disk_moves(self) -> Iterator[PlannedMove]:
        """Yield moves off brokers with full disks, largest replicas first unless a smaller one frees enough."""
        full = [broker for broker in self._willing if broker in full_brokers(self._facts, self._policy)]
        movable, sizes = self._movable_by_broker() if full else {}, self._facts.sizes
        for source in sorted(full, key=self._share, reverse=True):
            by_size = sorted((key for key in movable[source] if sizes.get(key)), key=sizes.__getitem__, reverse=True)
            for number, key in enumerate(by_size):
                excess = (self._share(source) - self._policy.disk_share) * self._facts.disks[source].total_bytes
                if excess <= 0:
                    break
                smaller = (each for each in islice(by_size, number + 1, None) if sizes[each] >= excess)
                for each in [*reversed(list(islice(smaller, CANDIDATES))), key]:
                    replicas = self._idle[each].replicas if each in self._idle else ()
                    if replicas and isinstance(target := self._target(each, replicas, source, "disk"), int):
                        yield self._move(each, _replaced(replicas, source, target), "disk", _LATER)
                        break
            if self._share(source) > self._policy.disk_share:
                self.obstacles["disk_full"] += 1

    def rack_moves(self) -> Iterator[PlannedMove]:
        """Yield moves that spread a partition over more racks, if several of its replicas share one."""
        racks = self._racks(self._willing)
        if not any(self._brokers[broker].rack for broker in self._willing):
            return
        for key in list(filter(self._may_move, self._idle)):
            replicas = self._idle[key].replicas
            if self._racks(replicas) >= min(racks, len(replicas)):
                continue
            for source in sorted(filter(self._willing.__contains__, replicas), key=lambda each: -self.held[each]):
                if isinstance(target := self._target(key, replicas, source, "rack"), int):
                    yield self._move(key, _replaced(replicas, source, target), "rack", _LATER)
                    break

    def balancing_moves(self) -> Iterator[PlannedMove]:
        """Yield moves from the brokers with the most replicas to those with the fewest."""
        if not any(self._uneven_pairs(self.held)):
            return
        movable = self._movable_by_broker()
        hopeless: set[tuple[BrokerId, BrokerId]] = set()
        while (
            pair := next((each for each in self._uneven_pairs(self.held) if each not in hopeless), None)
        ) is not None:
            source, target = pair
            if (key := self._best_for_balance(movable[source], source, target)) is None:
                hopeless.add(pair)
            else:
                yield self._move(key, _replaced(self._idle[key].replicas, source, target), "balance", _LATER)

    def _uneven_pairs(self, counts: Counter[BrokerId]) -> Iterator[tuple[BrokerId, BrokerId]]:
        """Yield each ``(source, target)`` of brokers whose ``counts`` differ enough for a move, the fullest first."""
        order = sorted(self._willing, key=counts.__getitem__)
        least = max(2.0, TOLERANCE * sum(counts[broker] for broker in order) / max(1, len(order)))
        for source in reversed(order):
            for target in order:
                if counts[source] - counts[target] < least:
                    break
                yield source, target

    def _best_for_balance(
        self, movable: deque[TopicIdPartition], source: BrokerId, target: BrokerId
    ) -> TopicIdPartition | None:
        """Choose the partition to move from ``source`` to ``target``, or return None if none can move safely.

        It prefers the move that best evens out the topic's replicas, then the nodes' bytes, then their leaderships.
        """
        sizes, found = self._facts.sizes, list[TopicIdPartition]()
        for _ in range(len(movable) if self._has_space(target, 0, "balance") else 0):
            key = movable[0]
            movable.rotate(-1)
            if (partition := self._idle.get(key)) is None or target in partition.replicas:
                continue
            after = _replaced(partition.replicas, source, target)
            is_spread = self._is_apart(after) and self._racks(after) >= self._racks(partition.replicas)
            is_safe = is_spread and not self._unproven.issuperset(after)
            if is_safe and self._has_space(target, sizes.get(key, 0), "balance"):
                found.append(key)
                if len(found) == CANDIDATES:
                    break
        ideal = (self._bytes[source] - self._bytes[target]) / (self.held[source] - self.held[target])
        leads_more = self._leading[source] > self._leading[target] + 1

        def cost(key: TopicIdPartition) -> tuple[int, int, bool]:
            surplus = self._by_topic[key.topic_id][source] - self._by_topic[key.topic_id][target]
            distance = int(abs(sizes.get(key, 0) - ideal)) // SMALL_BYTES
            return -min(surplus, 2), distance, (self._idle[key].replicas[0] == source) != leads_more

        return min(found, key=cost, default=None)

    def leader_moves(self) -> Iterator[PlannedMove]:
        """Yield moves that only reorder replicas, to even out preferred leaders. Yields none while any move runs."""
        if self._is_moving or not any(self._uneven_pairs(self._leading)):
            return
        by_pair: dict[tuple[BrokerId, BrokerId], list[TopicIdPartition]] = {}
        for key in sorted(filter(self._may_move, self._idle), key=lambda key: key.partition):
            first, *others = self._idle[key].replicas
            for other in others:
                by_pair.setdefault((first, other), []).append(key)
        while (pair := next(filter(by_pair.get, self._uneven_pairs(self._leading)), None)) is not None:
            if (key := by_pair[pair].pop()) in self._idle:
                others = [broker for broker in self._idle[key].replicas if broker != pair[1]]
                yield self._move(key, (pair[1], *others), "leader", _LATER)


_LATER = 100
"""The priority of moves other than repairs. That of a repair is the size of its partition's ISR."""


def _replaced(replicas: Replicas, source: BrokerId, target: BrokerId) -> Replicas:
    return tuple(target if broker == source else broker for broker in replicas)
