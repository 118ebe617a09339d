"""The controller's periodic decisions: preferred leader elections, and more replicas for internal topics. No I/O.

Kafka checks the leader balance every five minutes. Ottla does the same, and also checks every ten seconds while a
broker has come back within the last five minutes. Ten seconds are long enough that a broker which fails again at once
gets no leadership, and short enough that the load is soon even again after a rolling restart.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from itertools import islice

from ottla.log.model import BrokerEpoch, BrokerId

from ..metadata.commands import (
    MAX_PARTITIONS_AT_ONCE,
    AlterPartitionReassignments,
    Election,
    ElectLeaders,
    Reassignment,
)
from ..metadata.image import DEFAULT_REPLICATION_FACTOR, MetadataImage
from ..metadata.placement import count_machines
from ..metadata.replica_index import ReplicaIndex

STABLE_S = 10.0
"""Seconds after its return before a broker gets leaderships back."""
ELECTIONS_AT_ONCE, ROUNDS = 50, 10
"""A round returns 50 leaderships to each broker, or a tenth of those for which it is preferred if that is more. The
next round comes ``ROUND_S`` seconds later."""
ROUND_S = 1.0

_Comers = dict[BrokerId, tuple[BrokerEpoch, float]]


def imbalance(index: ReplicaIndex, candidates: Iterable[BrokerId]) -> list[Election]:
    """Return a limited batch of elections for partitions whose preferred leader is a candidate but does not lead."""
    return [
        Election(*key)
        for broker in candidates
        for key in islice(index.led_by_others[broker], max(ELECTIONS_AT_ONCE, index.load.leaders[broker] // ROUNDS))
    ]


class Balancer:
    """Decides when to elect preferred leaders. Times are monotonic seconds, given by the caller.

    ``interval_s`` is the time between checks while no broker has come or gone.
    """

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._came: _Comers = {}  # broker epochs of the brokers that may lead, and since when
        self._next_s: float | None = None

    def clear(self) -> None:
        """Reset after a change of controller, so that each broker waits STABLE_S again before it gets leaderships."""
        self._came.clear()
        self._next_s = None

    def check_soon(self, now_s: float) -> None:
        """Make the next check due within ROUND_S, because preferred leaders have changed."""
        self._next_s = min(self._next_s or now_s + ROUND_S, now_s + ROUND_S)

    def round(self, image: MetadataImage, index: ReplicaIndex, now_s: float) -> list[ElectLeaders]:
        """Return the preferred leader elections that are due now, as commands to propose one after the other."""
        self._note(image, now_s)
        if self._next_s is None or now_s < self._next_s:
            return []
        stayed = [broker for broker, (_, since_s) in self._came.items() if now_s - since_s >= STABLE_S]
        elections = imbalance(index, stayed)
        self._next_s = now_s + (ROUND_S if elections else self._pause_s(now_s))
        starts = range(0, len(elections), MAX_PARTITIONS_AT_ONCE)
        return [ElectLeaders(tuple(elections[first : first + MAX_PARTITIONS_AT_ONCE])) for first in starts]

    def _note(self, image: MetadataImage, now_s: float) -> None:
        came: _Comers = {}
        for broker in image.brokers.values():
            if broker.willing:
                known = self._came.get(broker.broker_id)
                if known is None or known[0] != broker.broker_epoch:
                    known = (broker.broker_epoch, now_s)
                    self._next_s = min(self._next_s or now_s + STABLE_S, now_s + STABLE_S)
                came[broker.broker_id] = known
        self._came = came

    def _pause_s(self, now_s: float) -> float:
        ages = [now_s - since_s for _, since_s in self._came.values()]
        pauses = [STABLE_S - age for age in ages if age < STABLE_S]
        pauses += [STABLE_S] if any(age < self._interval_s for age in ages) else []
        return min([*pauses, self._interval_s])


# --- internal topics --------------------------------------------------------------------------------------------------
# Gives internal topics more replicas when the cluster has grown (pure functions).
#
# They are created when the first group or transaction needs them. If that happens while there is one node, all groups
# would depend on it forever.

AT_ONCE = 10
"""Partitions that get a replica at the same time."""


def next_replicas(image: MetadataImage, names: Collection[str]) -> AlterPartitionReassignments | None:
    """Return a reassignment that adds replicas to up to AT_ONCE partitions of these topics, or None if none is due.

    Only unpinned partitions with a single replica are extended, so one that an operator reduced to two stays as it is.
    """
    able = {broker_id: broker for broker_id, broker in image.brokers.items() if broker.willing}
    topics = [image.topics[name] for name in sorted(names) if name in image.topics]
    is_adding = any(partition.adding for topic in topics for partition in topic.partitions)
    if count_machines(able) < DEFAULT_REPLICATION_FACTOR or is_adding:
        return None
    load = Counter(replica for topic in topics for partition in topic.partitions for replica in partition.replicas)
    changes: list[Reassignment] = []
    for topic in topics:
        for number, partition in enumerate(topic.partitions):
            is_needed = len(partition.replicas) == 1 and not partition.pinned
            if is_needed and partition.leader is not None and len(changes) < AT_ONCE:
                replicas = _extended(image, partition.replicas, sorted(able, key=lambda b: (load[b], b)))
                load.update(replicas[1:])
                changes.append(Reassignment(topic.topic_id, number, replicas))
    return AlterPartitionReassignments(tuple(changes)) if changes else None


def awaiting_replicas(image: MetadataImage, names: Collection[str]) -> Iterator[tuple[str, BrokerId]]:
    """Yield the name and leader of each single-replica partition of these topics that is due to get more replicas."""
    able = {number: broker for number, broker in image.brokers.items() if broker.willing}
    if count_machines(able) < DEFAULT_REPLICATION_FACTOR:
        return
    for name in sorted(image.topics.keys() & names):
        for number, partition in enumerate(image.topics[name].partitions):
            is_single = len(partition.replicas) - len(partition.adding) == 1
            if is_single and not partition.pinned and partition.leader is not None:
                yield f"{name}-{number}", partition.leader


def _extended(image: MetadataImage, replicas: tuple[BrokerId, ...], able: list[BrokerId]) -> tuple[BrokerId, ...]:
    brokers = image.brokers
    for broker_id in able:
        if len(replicas) < DEFAULT_REPLICATION_FACTOR and all(
            brokers[broker_id].failure_domain != brokers[other].failure_domain for other in replicas
        ):
            replicas = (*replicas, broker_id)
    return replicas
