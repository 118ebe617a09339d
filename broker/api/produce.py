"""The request Produce: the leader appends each batch at once, then waits for the requested acknowledgements.

This corresponds to Kafka's ReplicaManager.appendRecords and DelayedProduce, and serves both protocols. There is no
purgatory: a request registers with its replicas, which call ``committed`` or ``lost``, and has one deadline.

Each batch goes through these states:

    deferred   it waits for the BatchValidator's executor, or for the TransactionVerifier; most batches skip this
    appended   it waits for the high watermark (acks=all), or for the leader's flush (acks=1 with flush=ack)
    done       it has a result: its offset, a refusal, a leader change, or the timeout

Otherwise an appended batch is done at once. The response is complete when all batches are done. PendingProduce handles
any request. FastPathProduce handles one batch with acks=all and without a transaction, with the same checks.

Invariants:

* Partitions succeed or fail independently, and the response has one result for each, in the request's order.
* ``on_done`` is called at most once, and never after ``forget``.
* A timeout, a leader change or ``forget`` undoes nothing: an appended batch may still be committed, and a deferred one
  may still be appended. Only an idempotent producer can retry without the risk of duplicates.
* A deferred batch is authorized again just before it is appended.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import partial

from ottla.log.batch.batch_format import TRANSACTIONAL_BIT
from ottla.log.batch.records import RecordBatch
from ottla.log.model import Offset, TopicIdPartition, new_tuple
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import AUDIT_TOPIC, INTERNAL_TOPICS
from ottla.protocol.produce import (
    ACKS_ALL,
    ACKS_LEADER,
    ACKS_NONE,
    ProducePartition,
    ProduceRequest,
    ProduceResponse,
    ProduceResult,
)
from ottla.wire.deadlines import Deadlines

from ..errors import ApiError
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .batch_validator import BatchSource, BatchValidator, TransactionVerifier

# --- base class of both paths -----------------------------------------------------------------------------------------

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
"""Errors that come with the log start offset, as in Kafka. It shows a producer whether retention has deleted its
batches.
"""
_NO_ERROR = ErrorCode.NONE


class DelayedProduce(ABC):
    """A Produce request whose batches have been appended, or wait for validation or transaction verification."""

    has_refused = False  # a partition was refused before its batch reached the validator or a log
    deferred = 0  # batches that wait for validation or transaction verification
    _manager: ReplicaManager
    _request: ProduceRequest

    @abstractmethod
    def when_done(self, on_done: Callable[[ProduceResponse], None], deadlines: Deadlines) -> None:
        """Call ``on_done``, which must not raise, once all results are known or the request has timed out.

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
        future: asyncio.Future[ProduceResponse] = asyncio.get_running_loop().create_future()
        self.when_done(lambda response: None if future.done() else future.set_result(response), deadlines)
        try:
            return await future
        finally:
            self.forget()

    def _leader_changed(self, target: ProducePartition, replica: Replica, error: ErrorCode) -> ProduceResult:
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


# --- general path -----------------------------------------------------------------------------------------------------


class PendingProduce(DelayedProduce):
    """One Produce request. Its results arrive as the partitions commit its batches.

    A node may write the audit log (``by_node``). ``may_be_forgotten``: the producer cannot start again if the broker no
    longer knows it (decision 18).
    """

    def __init__(
        self,
        manager: ReplicaManager,
        validator: BatchValidator,
        request: ProduceRequest,
        source: BatchSource,
        *,
        transactions: TransactionVerifier | None = None,
        may_be_forgotten: bool = False,
        by_node: bool = False,
    ) -> None:
        self._by_node = by_node
        self._manager = manager
        self._validator = validator
        self._source = source
        self._transactions = transactions
        self._request = request
        self._may_be_forgotten = may_be_forgotten
        self._over = False
        self._has_waited = False  # since the request was authorized
        self._results: list[ProduceResult | None] = [None] * len(request.partitions)
        self._waiting: dict[Replica, int] = {}  # with the index of a result that holds only once it is committed
        self._on_done: Callable[[ProduceResponse], None] | None = None
        self._deadlines: Deadlines | None = None
        self._deadline = 0

    def append(self, batches: Sequence[memoryview], indexes: Sequence[int] | None = None) -> None:
        """Append all batches in the request's order. Only validation or transaction verification can delay one.

        ``indexes`` are those of the batches' partitions, if there is not one batch for each.
        """
        named: set[Replica] = set()
        targets = self._request.partitions
        for index, batch in zip(range(len(targets)) if indexes is None else indexes, batches, strict=True):
            target = targets[index]
            try:
                replica = self._replica_for(target, named)
            except ApiError as refused:
                self.has_refused = True
                self._results[index] = self._refusal(target, refused.error, str(refused))
                continue
            outcome = self._validator.admit(replica, batch, self._source)
            if isinstance(outcome, RecordBatch) and not outcome.attributes & TRANSACTIONAL_BIT:
                self._append_one(index, replica, outcome)
                continue
            self.deferred += 1
            if outcome is not None:
                self._passed(index, replica, outcome)
            else:
                self._validator.defer(replica, batch, self._source, partial(self._passed, index, replica))
        self._has_waited = True

    def defer(self, replica: Replica, batch: memoryview) -> None:
        """Append the request's only batch later. The fast path has found that it must wait for validation."""
        self.deferred += 1
        self._has_waited = True
        self._validator.defer(replica, batch, self._source, partial(self._passed, 0, replica))

    def refused(self) -> list[tuple[int, ProduceResult]]:
        """Return the refusals that are known already, with the partitions' indexes."""
        return [(index, result) for index, result in enumerate(self._results) if result is not None and result.error]

    def append_again(
        self, batches: Sequence[memoryview], indexes: Sequence[int], targets: tuple[ProducePartition, ...]
    ) -> None:
        """Append batches that were refused. ``targets`` are all of the request's partitions, as they are known now."""
        self._request.partitions = targets
        for index in indexes:
            self._results[index] = None
        self.append(batches, indexes)

    @property
    def failed(self) -> bool:
        return any(result is not None and result.error for result in self._results)

    def _replica_for(self, target: ProducePartition, named: set[Replica]) -> Replica:
        if self._request.acks not in (ACKS_NONE, ACKS_LEADER, ACKS_ALL):
            raise ApiError(ErrorCode.INVALID_REQUIRED_ACKS, f"acks is {self._request.acks}; use -1 (all), 0 or 1")
        replica = self._manager.require(target.topic_id, target.partition)
        if replica.name.topic in INTERNAL_TOPICS and not (self._by_node and replica.name.topic == AUDIT_TOPIC):
            raise ApiError(
                ErrorCode.INVALID_TOPIC_EXCEPTION,
                f"{replica.name.topic} is an internal topic: only the cluster writes to it",
            )
        if replica in named:
            raise ApiError(ErrorCode.INVALID_REQUEST, f"{replica.name} is in the request twice")
        named.add(replica)
        return replica

    def _passed(self, index: int, replica: Replica, outcome: RecordBatch | ApiError) -> None:
        """Append a batch that has passed validation, or record why it was refused.

        A transactional batch must also pass the TransactionVerifier. This may happen after the request has timed out.
        The batch is stored then too.
        """
        if self._transactions is not None and isinstance(outcome, RecordBatch) and outcome.is_transactional:
            then = partial(self._settle, index, replica, outcome)
            self._transactions.admit(self._request, replica, memoryview(outcome.buffer), then)
        else:
            self._settle(index, replica, outcome, None)

    def _settle(self, index: int, replica: Replica, outcome: RecordBatch | ApiError, refused: ApiError | None) -> None:
        self.deferred -= 1
        self._append_one(index, replica, refused or outcome)
        if not self._waiting and not self.deferred:
            self._finish()

    def _authorize(self, replica: Replica, batch: RecordBatch) -> None:
        """Raise ApiError if the client has lost a permission while its batch waited to be appended."""
        name, may = self._request.transactional_id, self._source.is_permitted
        in_transaction = name and self._transactions is not None and batch.is_transactional
        if in_transaction and not may("write", "transactional-id", name):
            error = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
            raise ApiError(error, f"the permission to write with the transactional id {name} was revoked")
        if not may("write", "topic", replica.name.topic):
            error = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            raise ApiError(error, f"the permission to write to {replica.name.topic} was revoked")

    def _append_one(self, index: int, replica: Replica, batch: RecordBatch | ApiError) -> None:
        """Append a batch and wait for its acknowledgements, or record why it is refused."""
        acks = self._request.acks
        replica.traffic.batches += 1
        try:
            if isinstance(batch, ApiError):
                raise batch
            if self._has_waited:
                self._authorize(replica, batch)
            first, last, time_ms, log_start, _ = replica.append(
                batch, need_all=acks == ACKS_ALL, may_be_forgotten=self._may_be_forgotten, in_transaction=True
            )
        except ApiError as reason:
            replica.traffic.refused_batches += 1
            self._results[index] = self._refused(self._request.partitions[index], replica, reason)
            return
        result = self._results[index] = ProduceResult(replica.topic_id, replica.partition, _NO_ERROR, first, log_start)
        result.log_append_time_ms = time_ms
        if self._over or acks == ACKS_NONE:
            return
        self._waiting[replica] = index
        if acks == ACKS_ALL:
            replica.when_committed(Offset(last + 1), self)
        else:
            replica.when_durable(Offset(last + 1), self)

    # --- called by replicas ------------------------------------------------------------------------------------------

    def committed(self, replica: Replica) -> None:
        """Note that the high watermark passed this request's batch, or, with acks=1, that the leader has it."""
        del self._waiting[replica]
        if not self._waiting and not self.deferred:
            self._finish()

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        """Note that the leader changed before the batch was committed. The batch may survive or not."""
        index = self._waiting[replica]
        self._results[index] = self._leader_changed(self._request.partitions[index], replica, error)
        self.committed(replica)

    # --- response ----------------------------------------------------------------------------------------------------

    def when_done(self, on_done: Callable[[ProduceResponse], None], deadlines: Deadlines) -> None:
        self._on_done = on_done
        if not self._waiting and not self.deferred:
            self._finish()
            return
        self._deadlines = deadlines
        self._deadline = deadlines.add(min(self._request.timeout_ms / 1000, WAIT_S_MAX), self._on_timeout)

    def forget(self) -> None:
        self._over, self._on_done = True, None
        if self._deadlines is not None:
            self._deadlines.discard(self._deadline)
        for replica in self._waiting:
            replica.stop_waiting(self)

    def _finish(self) -> None:
        """Report the results."""
        on_done = self._on_done
        if on_done is not None:
            self.forget()
            on_done(ProduceResponse(tuple([result for result in self._results if result is not None])))

    def _on_timeout(self) -> None:
        """Respond after the timeout. Batches that are not committed yet may still be committed later."""
        for replica, index in self._waiting.items():
            self._results[index] = self._uncommitted(self._request.partitions[index], replica)
        for index, target in enumerate(self._request.partitions):
            if self._results[index] is None:
                waited = f"not checked within {self._request.timeout_ms} ms; it may still be stored"
                self._results[index] = self._refusal(target, ErrorCode.REQUEST_TIMED_OUT, waited)
        self._finish()


# --- fast path --------------------------------------------------------------------------------------------------------
# One batch for one partition, with acks=all, and without a transaction.
#
# The batch gets the same checks as in any request. This path only saves the bookkeeping for several partitions and for
# transactions.

_WAIT_MS_MAX = WAIT_S_MAX * 1000
_is_transactional = TransactionVerifier.concerns


def begin_fast(
    manager: ReplicaManager,
    validator: BatchValidator,
    request: ProduceRequest,
    batch: memoryview,
    source: BatchSource,
    may_be_forgotten: bool,
) -> DelayedProduce | None:
    """Append the batch of a request with one partition. Returns None, and writes nothing, if it does not qualify."""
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
    admitted = validator.admit(replica, batch, source)
    if admitted is not None:
        return FastPathProduce(manager, request, replica, admitted, may_be_forgotten)
    pending = PendingProduce(manager, validator, request, source, may_be_forgotten=may_be_forgotten)
    pending.defer(replica, batch)
    return pending


class FastPathProduce(DelayedProduce):
    """A request with one batch, which the constructor appends to ``replica``."""

    def __init__(
        self,
        manager: ReplicaManager,
        request: ProduceRequest,
        replica: Replica,
        batch: RecordBatch | ApiError,
        may_be_forgotten: bool,
    ) -> None:
        self._manager = manager
        self._request = request
        self._waits_at: Replica | None = replica  # None once the result is final
        self._listener: tuple[Callable[[ProduceResponse], None], Deadlines, int] | None = None  # set by ``when_done``
        replica.traffic.batches += 1
        try:
            if isinstance(batch, ApiError):
                raise batch
            first, last, time_ms, log_start, _ = replica.append(batch, need_all=True, may_be_forgotten=may_be_forgotten)
        except ApiError as reason:
            replica.traffic.refused_batches += 1
            self._waits_at, self._result = None, self._refused(request.partitions[0], replica, reason)
            return
        self._result = ProduceResult(replica.topic_id, replica.partition, _NO_ERROR, first, log_start)
        self._result.log_append_time_ms = time_ms
        replica.when_committed(Offset(last + 1), self)

    @property
    def failed(self) -> bool:
        return self._result.error is not _NO_ERROR

    def when_done(self, on_done: Callable[[ProduceResponse], None], deadlines: Deadlines) -> None:
        if self._waits_at is None:
            on_done(ProduceResponse((self._result,)))
        else:
            self._listener = on_done, deadlines, deadlines.add(self._request.timeout_ms / 1000, self._on_timeout)

    def forget(self) -> None:
        if self._listener is not None:
            (_, deadlines, deadline), self._listener = self._listener, None
            deadlines.discard(deadline)
        if self._waits_at is not None:
            self._waits_at.stop_waiting(self)

    def committed(self, replica: Replica) -> None:
        """Report the result. The replica calls this when the high watermark has passed the batch."""
        self._waits_at = None
        if self._listener is not None:
            (on_done, deadlines, deadline), self._listener = self._listener, None
            deadlines.discard(deadline)
            on_done(ProduceResponse((self._result,)))

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        """Report that the leader changed before the batch was committed. The batch may survive or not."""
        self._result = self._leader_changed(self._request.partitions[0], replica, error)
        self.committed(replica)

    def _on_timeout(self) -> None:
        replica = self._waits_at
        assert replica is not None, "a result ends the deadline"
        replica.stop_waiting(self)
        self._result = self._uncommitted(self._request.partitions[0], replica)
        self.committed(replica)
