"""Admits transactional batches once the coordinator has their partition in the transaction (KIP-890).

For each producer and partition, at most one request to the coordinator is in flight. The producer's later batches for
that partition wait behind the batch that is being verified. Batches of other producers do not wait.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from ottla.common.tasks import TaskSet
from ottla.log.batch.records import RecordBatch
from ottla.log.model import ProducerEpoch, ProducerId
from ottla.protocol.committed_offsets import TransactionOf
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.produce import ACKS_ALL, ProduceRequest

from ..coordinator.transaction.add_partitions import AddPartitions, AddPartitionsManager, join_transaction
from ..coordinator.transaction.hanging import awaits_uploaded_outcome
from ..errors import ApiError
from ..replication.replica import Replica

OnVerified = Callable[[ApiError | None], None]


class _PendingVerification(NamedTuple):
    request: ProduceRequest
    epoch: ProducerEpoch
    then: OnVerified


class TransactionVerifier:
    """Verifies the transactional batches for this broker's partitions."""

    def __init__(self, join: AddPartitions) -> None:
        self._join = join
        self._shared = AddPartitionsManager(join)
        self._queues: dict[tuple[Replica, ProducerId], deque[_PendingVerification]] = {}
        self._tasks = TaskSet()

    def admit(self, request: ProduceRequest, replica: Replica, batch: RecordBatch, then: OnVerified) -> None:
        """Verify a transactional batch, then call ``then`` with None or an ApiError, possibly at once."""
        producer, epoch = batch.producer_id, batch.producer_epoch
        if producer is None or epoch is None:
            then(None)  # the log refuses it with a better reason
            return
        if request.acks != ACKS_ALL:
            # Otherwise a commit could include a record that only one replica had.
            then(ApiError(ErrorCode.INVALID_REQUIRED_ACKS, "records of a transaction need acks=all"))
            return
        if replica.log.remote is not None and awaits_uploaded_outcome(replica, producer):
            then(ApiError(ErrorCode.NOT_ENOUGH_REPLICAS, f"{replica.name} first ends an earlier transaction"))
            return
        queue = self._queues.get((replica, producer))
        if queue is None and self._is_joined(request, replica, producer, epoch):
            then(None)
            return
        if queue is None:
            queue = self._queues[replica, producer] = deque()
            self._tasks.begin(self._drain(replica, producer, queue), f"join-{replica.name}")
        queue.append(_PendingVerification(request, epoch, then))

    def _is_joined(self, request: ProduceRequest, replica: Replica, producer: ProducerId, epoch: ProducerEpoch) -> bool:
        if replica.log.is_in_transaction(producer, epoch):
            return True
        return request.begins and self._shared.use(replica, producer, epoch)

    async def _drain(self, replica: Replica, producer: ProducerId, queue: deque[_PendingVerification]) -> None:
        try:
            while queue:
                refused = await self._admit(replica, producer, queue[0])
                queue.popleft().then(refused)
        finally:  # when the node stops too, every waiting producer gets a response
            del self._queues[replica, producer]
            for waiting in queue:
                waiting.then(
                    ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} is no longer served by this broker")
                )

    async def _admit(self, replica: Replica, producer: ProducerId, waiting: _PendingVerification) -> ApiError | None:
        """Wait until the partition is in the transaction. Returns an error, or None if the batch can be stored now."""
        request = waiting.request
        transaction = TransactionOf(request.transactional_id, producer, waiting.epoch, begins=request.begins)
        join = partial(self._shared.join, replica) if request.begins else self._join
        try:
            replica.require_leader()  # first, or an unreachable coordinator would hide the new leader from the client
            await join_transaction(join, replica, transaction, retry=ErrorCode.NOT_ENOUGH_REPLICAS)
        except ApiError as refused:
            return refused
        return None
