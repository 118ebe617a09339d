"""The request Produce: the leader appends each batch at once, then waits for the requested acknowledgements.

This corresponds to Kafka's ReplicaManager.appendRecords and DelayedProduce, and serves both protocols. A request waits
in the ``ProducePurgatory`` of each of its replicas, which call ``committed`` or ``lost``, and has one deadline.

Each batch goes through these states:

    deferred   it waits for the BatchValidator's executor, or for the TransactionVerifier; most batches skip this
    appended   it waits for the high watermark (acks=all), or for the leader's flush (acks=1 with flush=ack)
    done       it has a result: its offset, a refusal, a leader change, or the timeout

With other settings, an appended batch is done at once. The response is complete when all batches are done. No task is
involved: it is sent in the call that receives the last acknowledgement.

Invariants:

* Partitions succeed or fail independently, and the response has one result for each, in the request's order.
* ``on_done`` is called at most once, and never after ``forget``.
* A timeout, a leader change or ``forget`` undoes nothing: an appended batch may still be committed, and a deferred one
  may still be appended. Only an idempotent producer can retry without the risk of duplicates.
* A deferred batch is authorized again just before it is appended.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from ottla.common.cluster_clock import ClusterClock
from ottla.common.reasons import ErrorInfo
from ottla.log.batch.batch_format import TRANSACTIONAL_BIT
from ottla.log.batch.records import RecordBatch
from ottla.log.model import Buffer, Offset, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import AUDIT_TOPIC
from ottla.protocol.produce import (
    ACKS_ALL,
    ACKS_LEADER,
    ACKS_NONE,
    ProduceRequest,
    ProduceResponse,
    ProduceResult,
)
from ottla.wire.deadlines import Deadlines

from ..errors import ApiError
from ..metrics.node_metrics import Metrics
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .batch_validator import BatchSource, BatchValidator
from .transaction_verifier import TransactionVerifier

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
_UNDECIDED = ProduceResult(TopicId(""), -1, ErrorCode.UNKNOWN_SERVER_ERROR)


class ProduceContext:
    """The components that all Produce requests of a node use."""

    def __init__(
        self,
        manager: ReplicaManager,
        validator: BatchValidator,
        metrics: Metrics,
        transactions: TransactionVerifier | None = None,
    ) -> None:
        self.manager = manager
        self.replicas: dict[Any, Replica] = manager.replicas  # a plain tuple is the cheaper key
        self.meters = manager.meters
        self.now_ms = manager.clock.now_ms
        self.validator = validator
        self.metrics = metrics
        self.transactions = transactions
        self.deadlines = Deadlines()


class DelayedProduce:
    """One Produce request. Call ``append`` or ``refuse`` for each of its partitions, and then ``when_done``.

    Only the options of ``request`` are used, not its partitions. ``allow_unknown_producer`` accepts batches of a
    producer whose state the broker has lost (decision 18). The audit topic can be written only with ``by_node``.
    """

    __slots__ = (
        *("_acks", "_by_node", "_deadline", "_has_waited", "_is_over", "_allow_unknown_producer", "_named"),
        *("_now_ms", "_on_done", "_request", "_source", "_waiting", "context", "deferred", "refusals", "results"),
    )

    def __init__(
        self,
        context: ProduceContext,
        request: ProduceRequest,
        source: BatchSource,
        allow_unknown_producer: bool = False,
        by_node: bool = False,
    ) -> None:
        self.context = context
        self._request = request
        self._acks = request.acks
        self._source = source
        self._allow_unknown_producer = allow_unknown_producer
        self._by_node = by_node
        self._now_ms = context.now_ms()
        self.results: list[ProduceResult] = []  # a deferred batch has that of a timeout until it has another one
        self.refusals = 0  # the number of batches that were refused
        self.deferred = 0  # and of those that wait for validation or transaction verification
        # Each replica's index in the request. A partition that is named twice is refused, so ``_waiting`` needs only
        # one entry for a replica.
        self._named: dict[Replica, int] = {}
        # The replicas whose acknowledgement is missing, with their indexes in ``results``. These results already show
        # success, so a leader change or a timeout must replace them.
        self._waiting: dict[Replica, int] = {}
        self._has_waited = False  # since the request was authorized
        self._is_over = False
        # None until ``when_done``, so that a batch which commits at once cannot complete a request whose other
        # partitions are not appended yet.
        self._on_done: Callable[[ProduceResponse], None] | None = None
        self._deadline = 0

    @property
    def topic_ids(self) -> list[TopicId]:
        """The topics, for the log of slow requests."""
        return [result.topic_id for result in self.results]

    # --- appends -----------------------------------------------------------------------------------------------------

    def append(self, topic_id: TopicId, partition: int, data: Buffer, index: int = -1) -> None:
        """Append the batch of the request's next partition, now or after its validation or transaction verification.

        With ``index``, this retries the partition at that index, which was refused because this broker did not lead it.
        """
        context = self.context
        if index < 0:
            index = len(self.results)
            self.results.append(_UNDECIDED)
            context.metrics.bytes_in += len(data)
        else:
            self.refusals -= 1
            self._has_waited = True
        try:
            replica = self._replica_for(topic_id, partition, index)
        except ApiError as refused:
            self.refusals += 1
            self.results[index] = self._error(topic_id, partition, refused.error, str(refused), refused.info)
            return
        outcome = context.validator.admit(replica, data, self._source, self._now_ms)
        if isinstance(outcome, RecordBatch):
            batch = outcome
            if not batch.attributes & TRANSACTIONAL_BIT:
                self._store(index, replica, batch)
                return
        elif outcome is not None:
            self._refuse_batch(index, replica, outcome)
            return
        self._defer(index, replica, data, outcome)

    def refuse(self, topic_id: TopicId, partition: int, error: ErrorCode, message: str) -> None:
        """Add an error result for the request's next partition, which the caller has already rejected."""
        self.refusals += 1
        self.results.append(ProduceResult(topic_id, partition, error, message=message))

    def _replica_for(self, topic_id: TopicId, partition: int, index: int) -> Replica:
        if self._acks not in (ACKS_ALL, ACKS_LEADER, ACKS_NONE):
            raise ApiError(ErrorCode.INVALID_REQUIRED_ACKS, f"acks is {self._acks}; use -1 (all), 0 or 1")
        replica = self.context.replicas.get((topic_id, partition))
        if replica is None:
            replica = self.context.manager.require(topic_id, partition)
        if replica.is_internal and not (self._by_node and replica.name.topic == AUDIT_TOPIC):
            raise ApiError(
                ErrorCode.INVALID_TOPIC_EXCEPTION,
                f"{replica.name.topic} is an internal topic: only the cluster writes to it",
            )
        if self._named.setdefault(replica, index) != index:
            raise ApiError(ErrorCode.INVALID_REQUEST, f"{replica.name} is in the request twice")
        return replica

    def _store(self, index: int, replica: Replica, batch: RecordBatch) -> None:
        """Append a validated batch, and register for a callback once it is acknowledged. Does not block."""
        end_before = replica.log.log_end_offset
        try:
            if self._has_waited:
                self._now_ms = self.context.now_ms()
                self._authorize(replica, batch)
            need_all, in_transaction, by_coordinator = self._acks == ACKS_ALL, True, False
            stored = replica.append(
                batch, need_all, self._allow_unknown_producer, in_transaction, by_coordinator, self._now_ms
            )
        except ApiError as reason:
            self._refuse_batch(index, replica, reason, batch)
            return
        replica.traffic.batches += 1
        if records := replica.log.log_end_offset - end_before:  # a duplicate has none
            self.context.meters.wrote(replica.name, self._source.name, records, batch.size_bytes)
        first, log_start = stored.base_offset, replica.log.log_start_offset
        result = self.results[index] = ProduceResult(replica.topic_id, replica.partition, _NO_ERROR, first, log_start)
        if stored.log_append_time_ms is not None:
            result.log_append_time_ms = stored.log_append_time_ms
        if batch.is_transactional:
            result.leader_epoch = replica.leader_epoch
        if self._is_over or self._acks == ACKS_NONE:
            return
        # Set first, because the replica may call ``committed`` before it returns.
        self._waiting[replica] = index
        if need_all:
            replica.when_committed(Offset(stored.last_offset + 1), self)
        else:
            replica.when_durable(Offset(stored.last_offset + 1), self)

    def _refuse_batch(self, index: int, replica: Replica, refused: ApiError, batch: RecordBatch | None = None) -> None:
        clock = self.context.manager.clock
        is_time_unknown = isinstance(clock, ClusterClock) and (clock.awaits_vote or not clock.is_confirmed)
        if refused.error is ErrorCode.INVALID_TIMESTAMP and is_time_unknown:
            # The producer may be right, as on a laptop that has just woken up.
            refused = ApiError(ErrorCode.NOT_ENOUGH_REPLICAS, f"the nodes do not agree on the time yet, and {refused}")
        if batch is not None and refused.error.retriable:
            replica.log.note_refused(batch)
        replica.traffic.batches += 1
        replica.traffic.refused_batches += 1
        self.context.manager.on_refused(replica.name.topic, refused.error)
        self.refusals += 1
        result = self.results[index] = self._error(
            replica.topic_id, replica.partition, refused.error, str(refused), refused.info
        )
        result.record_errors = tuple(refused.record_errors)
        if refused.error in _WITH_LOG_START:
            result.log_start_offset = replica.log.log_start_offset

    def _error(
        self, topic_id: TopicId, partition: int, error: ErrorCode, message: str, info: ErrorInfo | None = None
    ) -> ProduceResult:
        leader, epoch = self.context.manager.leader_of(topic_id, partition)
        return ProduceResult(topic_id, partition, error, message=message, leader=leader, leader_epoch=epoch, info=info)

    # --- deferred batches --------------------------------------------------------------------------------------------

    def _defer(self, index: int, replica: Replica, data: Buffer, validated: RecordBatch | None) -> None:
        self.deferred += 1
        waited = f"not checked within {self._request.timeout_ms} ms; it may still be stored"
        timeout = ProduceResult(replica.topic_id, replica.partition, ErrorCode.REQUEST_TIMED_OUT, message=waited)
        self.results[index] = timeout
        if validated is None:
            self.context.validator.defer(replica, data, self._source, partial(self._validated, index, replica))
        else:
            self._validated(index, replica, validated)
        if self.results[index] is timeout:
            self._has_waited = True
            self.context.metrics.fallbacks["validation" if validated is None else "transaction"] += 1

    def _validated(self, index: int, replica: Replica, outcome: RecordBatch | ApiError) -> None:
        """Append a batch that has passed validation, or record why it was refused.

        A transactional batch must also pass the TransactionVerifier. The batch is stored even if the request has timed
        out meanwhile.
        """
        transactions = self.context.transactions
        if transactions is not None and isinstance(outcome, RecordBatch) and outcome.is_transactional:
            transactions.admit(self._request, replica, outcome, partial(self._verified, index, replica, outcome))
        else:
            self._verified(index, replica, outcome, None)

    def _verified(
        self, index: int, replica: Replica, outcome: RecordBatch | ApiError, refused: ApiError | None
    ) -> None:
        self.deferred -= 1
        if isinstance(outcome, ApiError):
            self._refuse_batch(index, replica, outcome)
        elif refused is not None:
            self._refuse_batch(index, replica, refused, outcome)
        else:
            self._store(index, replica, outcome)
        if not self._waiting and not self.deferred:
            self._finish()

    def _authorize(self, replica: Replica, batch: RecordBatch) -> None:
        """Raise ApiError if the client has lost a permission while its batch waited to be appended."""
        name, may = self._request.transactional_id, self._source.is_permitted
        in_transaction = name and self.context.transactions is not None and batch.is_transactional
        if in_transaction and not may("write", "transactional-id", name):
            error = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
            raise ApiError(error, f"the permission to write with the transactional id {name} was revoked")
        if not may("write", "topic", replica.name.topic):
            error = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            raise ApiError(error, f"the permission to write to {replica.name.topic} was revoked")

    # --- called by replicas ------------------------------------------------------------------------------------------

    def committed(self, replica: Replica) -> None:
        """Mark this replica's batch as acknowledged, and send the response if no other batch is pending."""
        del self._waiting[replica]
        if not self._waiting and not self.deferred:
            self._finish()

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        """Fail this replica's batch, because the leader changed before the commit. The batch may survive."""
        message = f"{replica.name} has a new leader; the records may be stored or not"
        self.results[self._waiting[replica]] = self._error(replica.topic_id, replica.partition, error, message)
        self.committed(replica)

    # --- response ----------------------------------------------------------------------------------------------------

    def when_done(self, on_done: Callable[[ProduceResponse], None]) -> None:
        """Call ``on_done``, which must not raise, once all results are known or the request has timed out.

        If the results are known already, ``on_done`` is called before this method returns.
        """
        self._on_done = on_done
        self._named.clear()  # while it is still in the processor's cache
        if self._waiting or self.deferred:
            wait_s = self._request.timeout_ms / 1000
            self._deadline = self.context.deadlines.add(wait_s if wait_s < WAIT_S_MAX else WAIT_S_MAX, self._on_timeout)
        else:
            self._finish()

    def forget(self) -> None:
        """Abandon the request, so that ``on_done`` is never called. Appended records remain in the log."""
        self._is_over, self._on_done = True, None
        if self._deadline:
            self.context.deadlines.discard(self._deadline)
        for replica in self._waiting:
            replica.stop_waiting(self)

    def _finish(self) -> None:
        if (on_done := self._on_done) is not None:
            self.forget()
            on_done(ProduceResponse(tuple(self.results)))

    def _on_timeout(self) -> None:
        """Respond after the timeout. Batches that are not committed yet may still be committed later."""
        waited = f"not committed within {self._request.timeout_ms} ms; it may still be committed"
        for replica, index in self._waiting.items():
            too_few = replica.leader is not None and not replica.leader.enough_replicas()
            error = ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND if too_few else ErrorCode.REQUEST_TIMED_OUT
            self.results[index] = self._error(replica.topic_id, replica.partition, error, waited)
        self._finish()
