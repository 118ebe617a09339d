"""The short path of the usual Produce request: one batch for one partition, with acks=all, and without a transaction.

The batch gets the same checks as in any request. This path only saves the bookkeeping for several partitions and for
transactions. produce.py handles all other requests.
"""

from collections.abc import Callable

from ottla.broker.errors import ApiError
from ottla.log.model import Offset, TopicIdPartition, new_tuple
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_fields import INTERNAL_TOPICS
from ottla.protocol.produce import ACKS_ALL, ProduceRequest, ProduceResponse, ProduceResult
from ottla.wire.deadlines import Deadlines

from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .batch_gate import BatchValidator
from .produce import PendingProduce
from .produce_wait import WAIT_S_MAX, DelayedProduce
from .record_sampling import BatchSource
from .transaction_gate import TransactionVerifier

_NO_ERROR = ErrorCode.NONE
_WAIT_MS_MAX = WAIT_S_MAX * 1000
_is_transactional = TransactionVerifier.concerns


def begin_usual(
    manager: ReplicaManager,
    gate: BatchValidator,
    request: ProduceRequest,
    batch: memoryview,
    source: BatchSource,
    may_be_forgotten: bool,
) -> DelayedProduce | None:
    """Append the batch of a request with one partition. Returns None if it is not usual; then nothing was written."""
    target = request.partitions[0]
    replica = manager.replicas.get(new_tuple(TopicIdPartition, (target.topic_id, target.partition)))
    if (
        replica is None
        or request.acks != ACKS_ALL
        or request.timeout_ms > _WAIT_MS_MAX
        or replica.name.topic in INTERNAL_TOPICS
        or _is_transactional(batch)
    ):
        return None
    admitted = gate.admit(replica, batch, source)
    if admitted is not None:
        return FastPathProduce(manager, request, replica, admitted, may_be_forgotten)
    pending = PendingProduce(manager, gate, request, source, may_be_forgotten=may_be_forgotten)
    pending.defer(replica, batch)
    return pending


class FastPathProduce(DelayedProduce):
    """A request with one batch, which the constructor appends to ``replica``."""

    def __init__(
        self,
        manager: ReplicaManager,
        request: ProduceRequest,
        replica: Replica,
        batch: memoryview | ApiError,
        may_be_forgotten: bool,
    ) -> None:
        self._manager = manager
        self._request = request
        self._waits_at: Replica | None = replica  # None once the result counts
        self._asked: tuple[Callable[[ProduceResponse], None], Deadlines, int] | None = None  # by ``when_done``
        replica.traffic.batches += 1
        try:
            if isinstance(batch, ApiError):
                raise batch
            first, last, time_ms, log_start, _ = replica.append(batch, need_all=True, may_be_forgotten=may_be_forgotten)
        except ApiError as why:
            replica.traffic.refused_batches += 1
            self._waits_at, self._result = None, self._refused(request.partitions[0], replica, why)
            return
        self._result = ProduceResult(replica.topic_id, replica.partition, _NO_ERROR, first, log_start)
        self._result.log_append_time_ms = time_ms
        replica.when_committed(Offset(last + 1), self)

    @property
    def failed(self) -> bool:
        """See DelayedProduce.failed."""
        return self._result.error is not _NO_ERROR

    def when_done(self, tell: Callable[[ProduceResponse], None], deadlines: Deadlines) -> None:
        """See DelayedProduce.when_done."""
        if self._waits_at is None:
            tell(ProduceResponse((self._result,)))
        else:
            self._asked = tell, deadlines, deadlines.add(self._request.timeout_ms / 1000, self._give_up)

    def forget(self) -> None:
        """See DelayedProduce.forget."""
        if self._asked is not None:
            (_, deadlines, deadline), self._asked = self._asked, None
            deadlines.discard(deadline)
        if self._waits_at is not None:
            self._waits_at.stop_waiting(self)

    def committed(self, replica: Replica) -> None:
        """Report the result. The replica calls this when the high watermark has passed the batch."""
        self._waits_at = None
        if self._asked is not None:
            (tell, deadlines, deadline), self._asked = self._asked, None
            deadlines.discard(deadline)
            tell(ProduceResponse((self._result,)))

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        """Report that the leader changed before the batch was committed. The batch may survive or not."""
        self._result = self._deposed(self._request.partitions[0], replica, error)
        self.committed(replica)

    def _give_up(self) -> None:
        replica = self._waits_at
        assert replica is not None, "a result ends the deadline"
        replica.stop_waiting(self)
        self._result = self._uncommitted(self._request.partitions[0], replica)
        self.committed(replica)
