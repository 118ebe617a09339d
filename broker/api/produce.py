"""The request Produce: the leader appends each batch at once, then waits for the requested acknowledgements."""

from collections.abc import Callable, Sequence
from functools import partial

from ottla.broker.errors import ApiError
from ottla.log.model import Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_fields import AUDIT_TOPIC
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

from ..group.internal_topic import is_internal
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .batch_gate import BatchValidator
from .produce_wait import WAIT_S_MAX as WAIT_S_MAX, DelayedProduce
from .record_sampling import BatchSource
from .transaction_gate import TransactionVerifier


class PendingProduce(DelayedProduce):
    """One Produce request. Its results arrive as the partitions commit its batches.

    A node may write the audit log (``by_node``). ``may_be_forgotten``: the producer cannot start again if the broker no
    longer knows it (decision 18).
    """

    def __init__(
        self,
        manager: ReplicaManager,
        gate: BatchValidator,
        request: ProduceRequest,
        source: BatchSource,
        *,
        transactions: TransactionVerifier | None = None,
        may_be_forgotten: bool = False,
        by_node: bool = False,
    ) -> None:
        self._by_node = by_node
        self._manager = manager
        self._gate = gate
        self._source = source
        self._transactions = transactions
        self._request = request
        self._may_be_forgotten = may_be_forgotten
        self._over = False
        self._has_waited = False  # since the request was authorized
        self._results: list[ProduceResult | None] = [None] * len(request.partitions)
        self._waiting: dict[Replica, int] = {}
        self._waiting_for: dict[Replica, ProduceResult] = {}
        self._tell: Callable[[ProduceResponse], None] | None = None
        self._deadlines: Deadlines | None = None
        self._deadline = 0

    def append(self, batches: Sequence[memoryview], indexes: Sequence[int] | None = None) -> None:
        """Append all batches in the request's order. Only the gate can delay one.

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
            self.deferred += 1
            if (outcome := self._gate.admit(replica, batch, self._source)) is not None:
                self._passed(index, target, replica, outcome)
            else:
                self._gate.defer(replica, batch, self._source, partial(self._passed, index, target, replica))
        self._has_waited = True

    def defer(self, replica: Replica, batch: memoryview) -> None:
        """Append the request's only batch later. The fast path has found that it must wait at the gate."""
        self.deferred += 1
        self._has_waited = True
        self._gate.defer(replica, batch, self._source, partial(self._passed, 0, self._request.partitions[0], replica))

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
        """See DelayedProduce.failed."""
        return any(result is not None and result.error for result in self._results)

    def _replica_for(self, target: ProducePartition, named: set[Replica]) -> Replica:
        if self._request.acks not in (ACKS_NONE, ACKS_LEADER, ACKS_ALL):
            raise ApiError(ErrorCode.INVALID_REQUIRED_ACKS, f"acks is {self._request.acks}; use -1 (all), 0 or 1")
        replica = self._manager.require(target.topic_id, target.partition)
        if is_internal(replica.name.topic) and not (self._by_node and replica.name.topic == AUDIT_TOPIC):
            raise ApiError(
                ErrorCode.INVALID_TOPIC_EXCEPTION,
                f"{replica.name.topic} is an internal topic: only the cluster writes to it",
            )
        if replica in named:
            raise ApiError(ErrorCode.INVALID_REQUEST, f"{replica.name} is in the request twice")
        named.add(replica)
        return replica

    def _passed(self, index: int, target: ProducePartition, replica: Replica, outcome: memoryview | ApiError) -> None:
        """Append a batch that the gate let through, or note why it was refused.

        A batch of a transaction must pass a second gate. This may happen after the request has timed out. The batch is
        stored then too.
        """
        if self._transactions is not None and isinstance(outcome, memoryview) and self._transactions.concerns(outcome):
            then = partial(self._settle, index, target, replica, outcome)
            self._transactions.admit(self._request, replica, outcome, then)
        else:
            batch, refused = (outcome, None) if isinstance(outcome, memoryview) else (memoryview(b""), outcome)
            self._settle(index, target, replica, batch, refused)

    def _settle(
        self, index: int, target: ProducePartition, replica: Replica, batch: memoryview, refused: ApiError | None
    ) -> None:
        self.deferred -= 1
        replica.traffic.batches += 1
        try:
            if refused is not None:
                raise refused
            if self._has_waited:
                self._authorize(replica, batch)
            self._append_one(index, target, batch, replica)
        except ApiError as why:
            replica.traffic.refused_batches += 1
            self._results[index] = self._refused(target, replica, why)
        if not self._waiting and not self.deferred:
            self._finish()

    def _authorize(self, replica: Replica, batch: memoryview) -> None:
        """Raise Refused if the client has lost a permission while its batch waited to be appended."""
        name, may = self._request.transactional_id, self._source.is_permitted
        in_transaction = name and self._transactions is not None and self._transactions.concerns(batch)
        if in_transaction and not may("write", "transactional-id", name):
            error = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
            raise ApiError(error, f"the permission to write with the transactional id {name} was revoked")
        if not may("write", "topic", replica.name.topic):
            error = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            raise ApiError(error, f"the permission to write to {replica.name.topic} was revoked")

    def _append_one(self, index: int, target: ProducePartition, batch: memoryview, replica: Replica) -> None:
        need_all = self._request.acks == ACKS_ALL
        appended = replica.append(
            batch, need_all=need_all, may_be_forgotten=self._may_be_forgotten, in_transaction=True
        )
        result = ProduceResult(
            topic_id=target.topic_id,
            partition=target.partition,
            error=ErrorCode.NONE,
            base_offset=appended.base_offset,
            log_start_offset=appended.log_start_offset,
            log_append_time_ms=appended.log_append_time_ms,
        )
        if self._over or self._request.acks == ACKS_NONE:
            self._results[index] = result
            return
        self._waiting[replica], self._waiting_for[replica] = index, result
        wait = replica.when_committed if need_all else replica.when_durable
        wait(Offset(appended.last_offset + 1), self)

    # --- called by replicas ------------------------------------------------------------------------------------------

    def committed(self, replica: Replica) -> None:
        """Note that the high watermark passed this request's batch, or, with acks=1, that the leader has it."""
        self._resolve(replica, self._waiting_for[replica])

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        """Note that the leader changed before the batch was committed. The batch may survive or not."""
        target = self._request.partitions[self._waiting[replica]]
        self._resolve(replica, self._deposed(target, replica, error))

    def _resolve(self, replica: Replica, result: ProduceResult) -> None:
        self._results[self._waiting.pop(replica)] = result
        if not self._waiting and not self.deferred:
            self._finish()

    # --- response ----------------------------------------------------------------------------------------------------

    def when_done(self, tell: Callable[[ProduceResponse], None], deadlines: Deadlines) -> None:
        """See DelayedProduce.when_done."""
        self._tell = tell
        if not self._waiting and not self.deferred:
            self._finish()
            return
        self._deadlines = deadlines
        self._deadline = deadlines.add(min(self._request.timeout_ms / 1000, WAIT_S_MAX), self._give_up)

    def forget(self) -> None:
        """See DelayedProduce.forget."""
        self._over, self._tell = True, None
        if self._deadlines is not None:
            self._deadlines.discard(self._deadline)
        for replica in self._waiting:
            replica.stop_waiting(self)

    def _finish(self) -> None:
        """Report the results."""
        tell = self._tell
        if tell is not None:
            self.forget()
            tell(ProduceResponse(tuple([result for result in self._results if result is not None])))

    def _give_up(self) -> None:
        """Answer after the timeout. Batches that are not committed yet may still be committed later."""
        for replica, index in self._waiting.items():
            self._results[index] = self._uncommitted(self._request.partitions[index], replica)
        for index, target in enumerate(self._request.partitions):
            if self._results[index] is None:
                waited = f"not checked within {self._request.timeout_ms} ms; it may still be stored"
                self._results[index] = self._refusal(target, ErrorCode.REQUEST_TIMED_OUT, waited)
        self._finish()
