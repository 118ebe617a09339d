"""The leader's side of partitions that a coordinator keeps for a producer's next transaction.

Adding a partition costs two round trips between nodes before its first batch can be stored. So a distant producer asks
at a commit to keep the partitions (see shard.py), and the commit markers tell their leaders. Such a leader stores the
next epoch's first batch at once: the coordinator has the partition already, and sends a marker however that epoch ends.

The leader still reports the batch, without waiting, since that starts the transaction's timeout. If the report fails,
the HangingTransactionMonitor asks about the transaction, which has the same effect.
"""

from contextlib import suppress
from typing import NamedTuple
from weakref import WeakKeyDictionary

from ottla.common.tasks import TaskSet
from ottla.log.model import LeaderEpoch, ProducerId, TopicIdPartition
from ottla.log.partition.producer_state import OpenTransaction
from ottla.protocol.transactions import AddToTransactionRequest

from ...errors import ApiError
from ...peers.coordinator_messages import PartitionMarker
from ...replication.replica import Replica
from ...replication.replica_manager import ReplicaManager
from .add_partitions import PRODUCERS_MAX, AddPartitions


class _Grant(NamedTuple):
    """Who may write to a kept partition. It ends with the leader epoch, and with the producer's next marker."""

    transactional_id: str
    producer_epoch: int
    leader_epoch: LeaderEpoch
    markers: int


def _grant(replica: Replica, transactional_id: str, producer: ProducerId, epoch: int) -> _Grant:
    return _Grant(transactional_id, epoch, replica.leader_epoch, replica.log.markers_of(producer))


class KeptPartitions:
    """The kept partitions that this broker leads. ``add`` sends a request to a coordinator."""

    def __init__(self, manager: ReplicaManager, add: AddPartitions) -> None:
        self._manager = manager
        self._add = add
        self._grants: dict[ProducerId, WeakKeyDictionary[Replica, _Grant]] = {}  # the latest producer comes last
        self._unreported: WeakKeyDictionary[Replica, set[tuple[ProducerId, int]]] = WeakKeyDictionary()
        self._reports = TaskSet()

    def note_marker(self, replica: Replica, written: PartitionMarker) -> None:
        """Note a marker that keeps its partition. It must be a new one, since a repeated one may be outdated."""
        producer, epoch = written.marker.producer_id, written.marker.producer_epoch
        grants = self._grants[producer] = self._grants.pop(producer, WeakKeyDictionary())
        grants[replica] = _grant(replica, written.kept_for, producer, epoch)
        if len(self._grants) > PRODUCERS_MAX:
            del self._grants[next(iter(self._grants))]

    def use(self, request: AddToTransactionRequest) -> bool:
        """Return whether all partitions of the request are kept for it. If so, it is sent in the background."""
        if request.verifies or (grants := self._grants.get(request.producer_id)) is None:
            return False
        session, replicas = (request.producer_id, request.producer_epoch), []
        for name, number in request.partitions:
            topic = self._manager.image.topics.get(name)
            replica = None if topic is None else self._manager.find(TopicIdPartition(topic.topic_id, number))
            if replica is None or grants.get(replica) != _grant(replica, request.transactional_id, *session):
                return False
            replicas.append(replica)
        self._reports.begin(self._report(request, replicas), f"report-{request.transactional_id}")
        return True

    async def _report(self, request: AddToTransactionRequest, replicas: list[Replica]) -> None:
        with suppress(ApiError):
            if not (await self._add(request)).error:
                return
        for replica in replicas:
            still_open = {(each.producer_id, each.producer_epoch) for each in replica.log.open_transactions()}
            earlier = self._unreported.get(replica, set()) & still_open
            self._unreported[replica] = earlier | {(request.producer_id, request.producer_epoch)}

    def is_unreported(self, replica: Replica, transaction: OpenTransaction) -> bool:
        """Return whether the coordinator may not know that this transaction has begun."""
        return (transaction.producer_id, transaction.producer_epoch) in self._unreported.get(replica, ())

    async def stop(self) -> None:
        await self._reports.stop()
