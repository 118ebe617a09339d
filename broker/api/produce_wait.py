"""The base class of Produce requests that wait for their responses, on the short and on the general path."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.produce import ProducePartition, ProduceRequest, ProduceResponse, ProduceResult
from ottla.wire.deadlines import Deadlines

from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager

WAIT_S_MAX = 300.0
"""Limit of the time that a request can wait for its commit."""
_WITH_LOG_START = frozenset(
    {
        ErrorCode.INVALID_PRODUCER_EPOCH,
        ErrorCode.INVALID_RECORD,
        ErrorCode.INVALID_TIMESTAMP,
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
        ErrorCode.UNKNOWN_PRODUCER_ID,
    }
)
"""Errors that come with the log start offset, as in Kafka. It tells a producer if retention has deleted its batches."""


class DelayedProduce(ABC):
    """A Produce request whose batches have been appended, or wait at a gate."""

    has_refused = False  # a partition was refused before its batch reached a gate or a log
    deferred = 0  # batches that wait at a gate
    _manager: ReplicaManager
    _request: ProduceRequest

    @abstractmethod
    def when_done(self, tell: Callable[[ProduceResponse], None], deadlines: Deadlines) -> None:
        """Call ``tell``, which must not raise, once all results are known or the request has timed out.

        If they are known already, this call does it. No task is involved: the response is sent in the same call that
        receives the last acknowledgement.
        """

    @abstractmethod
    def forget(self) -> None:
        """Do not report the response any more. The appended records remain."""

    @property
    @abstractmethod
    def failed(self) -> bool:
        """Whether a batch has been refused already."""

    async def response(self, deadlines: Deadlines | None = None) -> ProduceResponse:
        """Wait for the response and return it."""
        deadlines = Deadlines() if deadlines is None else deadlines
        answered: asyncio.Future[ProduceResponse] = asyncio.get_running_loop().create_future()
        self.when_done(lambda response: None if answered.done() else answered.set_result(response), deadlines)
        try:
            return await answered
        finally:
            self.forget()

    def _deposed(self, target: ProducePartition, replica: Replica, error: ErrorCode) -> ProduceResult:
        """Return the result of a batch whose leader changed before the commit."""
        return self._refusal(target, error, f"{replica.name} has a new leader; the records may be stored or not")

    def _uncommitted(self, target: ProducePartition, replica: Replica) -> ProduceResult:
        """Return the result of a batch that was not committed in time."""
        too_few = replica.leader is not None and not replica.leader.enough_replicas
        error = ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND if too_few else ErrorCode.REQUEST_TIMED_OUT
        waited = f"not committed within {self._request.timeout_ms} ms; it may still be committed"
        return self._refusal(target, error, waited)

    def _refused(self, target: ProducePartition, replica: Replica, refused: ApiError) -> ProduceResult:
        """Return the result of a batch that was not appended."""
        result = self._refusal(target, refused.error, str(refused))
        result.record_errors = tuple(refused.record_errors)
        if refused.error in _WITH_LOG_START:
            result.log_start_offset = replica.log.log_start_offset
        return result

    def _refusal(self, target: ProducePartition, error: ErrorCode, message: str) -> ProduceResult:
        leader, epoch = self._manager.leader_of(target.topic_id, target.partition)
        return ProduceResult(
            topic_id=target.topic_id,
            partition=target.partition,
            error=error,
            message=message,
            leader=leader,
            leader_epoch=epoch,
        )
