"""The state machine of the transactional ids in one partition of `__transaction_state`. No I/O.

It makes the decisions of Kafka's TransactionCoordinator, which is the coordinator of a two-phase commit. The PREPARE
record is the decision. Once it is committed, coordinator.py has a marker written to each partition of the transaction,
and then writes the COMPLETE record.

| state             | event                                     | next state                         |
|-------------------|-------------------------------------------|------------------------------------|
| none              | init                                      | EMPTY, with a new producer id      |
| EMPTY, COMPLETE_* | init                                      | EMPTY, with the next epoch         |
| EMPTY, COMPLETE_* | add partitions                            | ONGOING                            |
| EMPTY, COMPLETE_* | abort, with version 2                     | PREPARE_ABORT, without partitions  |
| EMPTY, COMPLETE_* | it has expired, and is evicted            | none                               |
| ONGOING           | commit or abort                           | PREPARE_COMMIT or PREPARE_ABORT    |
| ONGOING           | init, or the transaction times out        | PREPARE_ABORT, with the next epoch |
| PREPARE_*         | all markers are committed                 | COMPLETE_COMMIT or COMPLETE_ABORT  |
| PREPARE_*         | likewise, but a partition is ahead        | none                               |

With version 2 (KIP-890), every commit and abort raises the epoch too. When the epochs are used up, the transactional id
gets a new producer id.

A commit of version 2 may *keep* its partitions: they stay in COMPLETE_COMMIT, and their leaders take the next epoch's
records without asking (kept_partitions.py). So that state may hide an open transaction, and a commit, abort or init
treats it as ONGOING. It has no timeout until a leader reports a record.

An id expires after ``transactional.id.expiration.ms`` without use. Unlike in Kafka, that only hides it from listings
and makes it subject to ``eviction``. Until then its producer can continue, and former producers stay fenced.

Invariants:

* A decision is final: a PREPARE state leads only to its COMPLETE state, also after a failover. The producer's next
  transaction cannot end before that, and can begin only in kept partitions.
* Only the current producer id and epoch change a transaction. Older ones are fenced, except that a retry after a lost
  response gets that response again. An init without a producer id and epoch takes the transactional id over.
"""

from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple, NoReturn

from ottla.common.reasons import ErrorInfo, Reason
from ottla.log.model import ProducerId, TopicId, TopicPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import (
    TOPIC_DELETED,
    AddToTransactionRequest,
    EndTransactionRequest,
    InitTransactionsRequest,
    TransactionRequest,
    TransactionResponse,
)

from ...errors import ApiError
from .. import state_machine
from ..state_machine import ResponseHandle, Timers
from .records import EPOCH_MAX, NO_EPOCH, NO_PRODUCER, Kept, TransactionMetadata, TransactionRecord, TransactionState

# --- transitions of one transactional id ------------------------------------------------------------------------------
# ``new_id`` is an unused producer id. The decisions follow Kafka's, except where a comment notes a difference.
# ``ApiError`` has the error for the client:
#
#     INVALID_PRODUCER_ID_MAPPING   the producer id does not belong to the transactional id
#     PRODUCER_FENCED               another producer has taken over the transactional id
#     CONCURRENT_TRANSACTIONS       the previous transaction is decided, but not all partitions have its marker yet
#     INVALID_TXN_STATE             there is no transaction that could end so
#     TRANSACTION_ABORTABLE         the transaction was aborted, or lacks the partition: abort it, then continue

RAISES_EPOCH = 2
"""Version of a transaction whose end raises the producer's epoch (KIP-890)."""


class ProducerIdentity(NamedTuple):
    """A producer id with its epoch."""

    producer_id: ProducerId
    epoch: int


class Transition(NamedTuple):
    """The outcome of a request: the state to write, if any, and the producer id and epoch for the response.

    If ``identity`` is None, the request must be decided again once the transaction has ended.

    Some retries write the unchanged state again: adding partitions that are already in the transaction, and a commit or
    abort that raises no epoch. The write fences a deposed coordinator, which could otherwise confirm a request about
    the current transaction from its outdated state of the previous one.
    """

    transaction: TransactionMetadata | None
    identity: ProducerIdentity | None


def init(
    current: TransactionMetadata | None,
    requester: ProducerIdentity | None,
    timeout_ms: int,
    new_id: ProducerId,
    now_ms: int,
) -> Transition:
    """Return the transition for InitProducerId: a new producer id or the next epoch. An open transaction is aborted.

    ``requester`` is the producer id and epoch that the producer already had, or None. Raises ApiError.
    """
    if current is None:
        created = TransactionMetadata(new_id, 0, timeout_ms, updated_ms=now_ms)
        return Transition(created, identity_of(created))
    if current.state.is_decided:
        _wait()
    is_current = requester == identity_of(current)
    if requester is not None and not is_current:
        # Kafka compares only the producer id while a transaction is open, and so lets a fenced producer abort it.
        if current.state is not TransactionState.ONGOING and _had(current, requester):
            return Transition(None, identity_of(current))  # it did not get the response
        _fenced(current, requester)
    if _may_be_open(current):
        # If the request is the current producer's, it must be recognised when it is decided again.
        had = current.epoch if is_current else NO_EPOCH
        return Transition(
            aborted(current, new_id, now_ms)._replace(
                last_epoch=had, timeout_ms=timeout_ms if current.kept else current.timeout_ms
            ),
            None,
        )
    raised = _with_next_epoch(current, new_id)._replace(
        timeout_ms=timeout_ms,
        state=TransactionState.EMPTY,
        updated_ms=now_ms,
        started_ms=-1,
        version=0,
        last_epoch=current.epoch if is_current else NO_EPOCH,
    )
    return Transition(raised, identity_of(raised))


def add(
    current: TransactionMetadata | None,
    requester: ProducerIdentity,
    partitions: Collection[TopicPartition],
    version: int,
    now_ms: int,
) -> Transition:
    """Add partitions to the transaction, and begin one if none is open."""
    current = _checked(current, requester)
    if current.state is TransactionState.ONGOING:
        if current.partitions.issuperset(partitions):
            return Transition(current, requester)  # written again, see Transition
        return Transition(
            current._replace(partitions=current.partitions.union(partitions), updated_ms=now_ms), requester
        )
    begun = current._replace(
        state=TransactionState.ONGOING,
        partitions=current.partitions.union(partitions) if current.kept else frozenset(partitions),
        updated_ms=now_ms,
        started_ms=now_ms,
        version=version,
        last_epoch=NO_EPOCH,
    )
    return Transition(begun, requester)


def missing_partitions(
    current: TransactionMetadata | None, requester: ProducerIdentity, partitions: Collection[TopicPartition]
) -> list[TopicPartition]:
    """Return the partitions that are not in the producer's open transaction."""
    current = _checked(current, requester)
    present = current.partitions if current.state is TransactionState.ONGOING else ()
    return [partition for partition in partitions if partition not in present]


def end(
    current: TransactionMetadata | None,
    requester: ProducerIdentity,
    *,
    commits: bool,
    version: int,
    new_id: ProducerId,
    now_ms: int,
    keeps: bool = False,
) -> Transition:
    """Commit or abort the transaction, as its producer requests."""
    if version == RAISES_EPOCH:
        return _end_and_raise(current, requester, commits=commits, new_id=new_id, now_ms=now_ms, keeps=keeps)
    current = _checked(current, requester)
    if current.kept:
        raise ApiError(ErrorCode.INVALID_TXN_STATE, "a transaction with kept partitions must raise the epoch")
    wanted = TransactionState.PREPARE_COMMIT if commits else TransactionState.PREPARE_ABORT
    if current.state is TransactionState.ONGOING:
        return Transition(current._replace(state=wanted, updated_ms=now_ms, version=version), requester)
    # Kafka declines to abort if nothing was begun, which ends librdkafka's producer.
    done = TransactionState.COMPLETE_COMMIT if commits else TransactionState.COMPLETE_ABORT
    if current.state is done or (current.state is TransactionState.EMPTY and not commits):
        return Transition(current, requester)  # written again, see Transition
    _no_transaction(current, commits)


def _end_and_raise(
    current: TransactionMetadata | None,
    requester: ProducerIdentity,
    *,
    commits: bool,
    new_id: ProducerId,
    now_ms: int,
    keeps: bool,
) -> Transition:
    if current is not None and _is_retry(current, requester):
        return Transition(None, _identity_after(current, commits))
    current = _checked(current, requester)
    if current.kept is Kept.TIMED_OUT and commits:
        raise ApiError(ErrorCode.TRANSACTION_ABORTABLE, "the transaction has timed out; abort it, then go on")
    if _may_be_open(current) and commits:
        ended = _ending(current, TransactionState.PREPARE_COMMIT, new_id, now_ms)
        if keeps and ended.next_producer_id == NO_PRODUCER:
            ended = ended._replace(kept=Kept.YES)
    elif not commits:  # also without a transaction, because the producer cannot know whether one was begun
        ended = aborted(current, new_id, now_ms)
    else:
        _no_transaction(current, commits)
    return Transition(ended, next_identity(ended))


def _identity_after(current: TransactionMetadata, commits: bool) -> ProducerIdentity:
    """Return the producer's next id and epoch in response to a retried commit or abort.

    Raises ApiError if the producer was fenced, or if the transaction had the opposite outcome.
    """
    if current.state in (TransactionState.EMPTY, TransactionState.ONGOING):
        raise ApiError(ErrorCode.PRODUCER_FENCED, "another producer has taken over this transactional id")
    committed = current.state in (TransactionState.PREPARE_COMMIT, TransactionState.COMPLETE_COMMIT)
    if committed == commits:
        return next_identity(current)
    if commits:  # Kafka responds with INVALID_TXN_STATE, which producers treat as fatal
        raise ApiError(ErrorCode.TRANSACTION_ABORTABLE, "the transaction was aborted; abort it here too, then go on")
    raise ApiError(ErrorCode.INVALID_TXN_STATE, "the transaction is committed")


def aborted(current: TransactionMetadata, new_id: ProducerId, now_ms: int) -> TransactionMetadata:
    """Return the state PREPARE_ABORT with the next epoch, which fences the current producer."""
    return _ending(current, TransactionState.PREPARE_ABORT, new_id, now_ms)


def completed(current: TransactionMetadata, now_ms: int) -> TransactionMetadata:
    """Return the state after all partitions have committed the transaction's marker."""
    done = (
        TransactionState.COMPLETE_COMMIT
        if current.state is TransactionState.PREPARE_COMMIT
        else TransactionState.COMPLETE_ABORT
    )
    ended = current._replace(
        state=done, partitions=current.partitions if current.kept else frozenset(), updated_ms=now_ms
    )
    if current.next_producer_id == NO_PRODUCER:
        return ended
    return ended._replace(
        producer_id=current.next_producer_id,
        epoch=0,
        previous_producer_id=current.producer_id,
        next_producer_id=NO_PRODUCER,
    )


def found_open(current: TransactionMetadata, now_ms: int) -> TransactionMetadata | None:
    """Return the new state, if any, after a leader has found records of the current epoch in a kept partition."""
    if current.state is TransactionState.COMPLETE_COMMIT:
        return add(current, identity_of(current), (), RAISES_EPOCH, now_ms).transaction
    if current.kept is Kept.YES and current.state.is_decided and now_ms - current.updated_ms > current.timeout_ms:
        return current._replace(kept=Kept.TIMED_OUT)
    return None


def _may_be_open(current: TransactionMetadata) -> bool:
    return current.state is TransactionState.ONGOING or (bool(current.kept) and not current.state.is_decided)


def identity_of(current: TransactionMetadata) -> ProducerIdentity:
    """Return the producer id and epoch of the transactional id's current producer."""
    return ProducerIdentity(current.producer_id, current.epoch)


def identity_before(current: TransactionMetadata) -> ProducerIdentity:
    """Return the producer id and epoch that the producer had before the end of its transaction raised the epoch."""
    if current.epoch:
        return ProducerIdentity(current.producer_id, current.epoch - 1)
    return ProducerIdentity(current.previous_producer_id, EPOCH_MAX)


def next_identity(current: TransactionMetadata) -> ProducerIdentity:
    """Return the identity with which the producer continues after this transaction."""
    return (
        identity_of(current)
        if current.next_producer_id == NO_PRODUCER
        else ProducerIdentity(current.next_producer_id, 0)
    )


def _ending(
    current: TransactionMetadata, state: TransactionState, new_id: ProducerId, now_ms: int
) -> TransactionMetadata:
    # The markers must have the producer id of the records. So a new id is only reserved here, and ``completed``
    # switches to it.
    next_id = new_id if current.epoch >= EPOCH_MAX else NO_PRODUCER
    partitions = current.partitions if _may_be_open(current) else frozenset()
    return current._replace(
        epoch=current.epoch + 1,
        state=state,
        partitions=partitions,
        updated_ms=now_ms,
        version=RAISES_EPOCH,
        next_producer_id=next_id,
        kept=Kept.NO,
        started_ms=now_ms if current.kept and current.state is not TransactionState.ONGOING else current.started_ms,
        last_epoch=NO_EPOCH,
    )


def _with_next_epoch(current: TransactionMetadata, new_id: ProducerId) -> TransactionMetadata:
    if current.epoch < EPOCH_MAX:
        return current._replace(epoch=current.epoch + 1, previous_producer_id=NO_PRODUCER)
    return current._replace(producer_id=new_id, epoch=0, previous_producer_id=current.producer_id)


def _checked(current: TransactionMetadata | None, requester: ProducerIdentity) -> TransactionMetadata:
    """Return the state if ``requester`` is the current producer and no markers are pending. Raises ApiError."""
    if current is None:
        raise ApiError(ErrorCode.INVALID_PRODUCER_ID_MAPPING, "this transactional id has no producer")
    if current.state.is_decided and requester in (identity_of(current), next_identity(current)):
        _wait()
    if requester != identity_of(current):
        if requester.producer_id != current.producer_id:
            raise ApiError(
                ErrorCode.INVALID_PRODUCER_ID_MAPPING,
                f"producer {requester.producer_id} does not belong to this transactional id",
            )
        _fenced(current, requester)
    return current


def _had(current: TransactionMetadata, requester: ProducerIdentity) -> bool:
    """Return whether an InitProducerId is a retry: ``requester`` is the identity that requested the current epoch."""
    before = current.producer_id if current.previous_producer_id == NO_PRODUCER else current.previous_producer_id
    return current.last_epoch != NO_EPOCH and requester == ProducerIdentity(before, current.last_epoch)


def _is_retry(current: TransactionMetadata, requester: ProducerIdentity) -> bool:
    """Return whether a commit or abort is a retry: ``requester`` is the identity of the transaction that last ended."""
    if current.version != RAISES_EPOCH:
        return False  # the transaction's end has not raised the epoch, so another producer has
    before = identity_before(current)
    return before.producer_id != NO_PRODUCER and requester == before


def _wait() -> NoReturn:
    raise ApiError(ErrorCode.CONCURRENT_TRANSACTIONS, "the transaction before has not ended in all partitions yet")


def _fenced(current: TransactionMetadata, requester: ProducerIdentity) -> NoReturn:
    raise ApiError(
        ErrorCode.PRODUCER_FENCED,
        f"another producer has taken over this transactional id: it has epoch {current.epoch}, not {requester.epoch}",
    )


def _no_transaction(current: TransactionMetadata, commits: bool) -> NoReturn:
    wanted = "commit" if commits else "abort"
    raise ApiError(
        ErrorCode.INVALID_TXN_STATE, f"there is no transaction to {wanted}: the last one is {current.state.name}"
    )


# --- shard ------------------------------------------------------------------------------------------------------------

TransactionResult = state_machine.CoordinatorResult[TransactionRecord, TransactionResponse]
"""The result of a decision about a transactional id."""


class TransactionLimits(NamedTuple):
    """The longest transaction that a producer may request, and how long an idle transactional id is kept."""

    timeout_max_ms: int = 15 * 60_000
    retention_ms: int = 7 * 24 * 3_600_000


class TransactionShard:
    """Decides on the requests to all transactional ids of one partition.

    ``spare_id`` is an unused producer id. Once a record uses it, it is replaced with one from ``new_id``.
    """

    def __init__(self, limits: TransactionLimits, new_id: Callable[[], ProducerId]) -> None:
        self._limits = limits
        self._new_id = new_id
        self.transactions: dict[str, TransactionMetadata] = {}
        self.decided: dict[str, TransactionMetadata] = {}  # decided, but not all markers are committed yet
        self.ongoing: dict[str, TransactionMetadata] = {}  # open, and not decided yet
        self.timers: Timers[str] = Timers()  # of open transactions
        self.spare_id = new_id()
        self.is_deleted: Callable[[TopicId], bool] = lambda topic_id: False

    def replay(self, record: TransactionRecord, written_ms: int) -> None:
        name, transaction = record
        self.decided.pop(name, None)
        self.ongoing.pop(name, None)
        if transaction is None:
            self.transactions.pop(name, None)
        else:
            self.transactions[name] = transaction
            if transaction.state.is_decided:
                self.decided[name] = transaction
            elif transaction.state is TransactionState.ONGOING:
                self.ongoing[name] = transaction
            if transaction.producer_id == self.spare_id or transaction.next_producer_id == self.spare_id:
                self.spare_id = self._new_id()

    def loaded(self, now_s: float, now_ms: int) -> None:
        """Begin the timeouts of all open transactions. They count from the transactions' start."""
        for name, transaction in self.ongoing.items():
            self._watch(name, transaction, now_s, now_ms)

    def expire(self, key: str, now_s: float, now_ms: int) -> TransactionResult:
        """Abort a transaction that has timed out."""
        transaction = self.transactions.get(key)
        if transaction is None or transaction.state is not TransactionState.ONGOING:
            return TransactionResult()
        return TransactionResult([TransactionRecord(key, aborted(transaction, self.spare_id, now_ms))])

    def handle(
        self, request: TransactionRequest, waiter: ResponseHandle, now_s: float, now_ms: int
    ) -> TransactionResult:
        """Handle a request to init, add partitions, commit or abort. Returns the record to write, and the response.

        Raises ApiError if the request is refused.
        """
        name = request.transactional_id
        if not name:
            raise ApiError(ErrorCode.INVALID_REQUEST, "the transactional id is empty")
        changed, response = self._decide(self.transactions.get(name), request, now_ms)
        return self._outcome(name, changed, [(waiter, response)], now_s, now_ms)

    def completed(
        self, name: str, waiting: Iterable[tuple[TransactionRequest, ResponseHandle]], now_s: float, now_ms: int
    ) -> TransactionResult:
        """Complete a transaction whose markers are committed, and decide on the requests that waited for this.

        One record is written, with the state after all these requests. A request that would commit or abort the next
        transaction gets no response yet, nor do the requests after it.
        """
        current = completed(self.decided[name], now_ms)
        replies: list[tuple[ResponseHandle, TransactionResponse]] = []
        for request, waiter in waiting:
            try:
                changed, response = self._decide(current, request, now_ms)
            except ApiError as declined:
                changed, response = None, TransactionResponse(declined.error, message=str(declined), info=declined.info)
            if changed is not None:
                if changed.state.is_decided:
                    break
                current = changed
            replies.append((waiter, response))
        return self._outcome(name, current, replies, now_s, now_ms)

    def note_open(
        self, request: AddToTransactionRequest, now_s: float, now_ms: int, waiter: ResponseHandle
    ) -> TransactionResult:
        """Handle records in a kept partition that their leader could not report, so that their timeout applies."""
        name, changed = request.transactional_id, None
        current = self.transactions.get(name)
        if current and current.kept and identity_of(current) == (request.producer_id, request.producer_epoch):
            changed = found_open(current, now_ms)
        return self._outcome(name, changed, [(waiter, TransactionResponse(ErrorCode.NONE))], now_s, now_ms)

    def has_later_epoch(self, request: TransactionRequest) -> bool:
        """Return whether the request's producer epoch is older than the stored epoch of the same producer id."""
        current = self.transactions.get(request.transactional_id)
        if current is None or request.producer_epoch is None:
            return False
        return current.producer_id == request.producer_id and current.epoch > request.producer_epoch

    def is_expired(self, name: str, now_ms: int) -> bool:
        """Return whether a transactional id has been idle for longer than ``transactional.id.expiration.ms``."""
        transaction = self.transactions.get(name)
        if transaction is None or name in self.ongoing or name in self.decided:
            return False
        return now_ms - transaction.updated_ms > self._limits.retention_ms

    def _init(self, current: TransactionMetadata | None, request: InitTransactionsRequest, now_ms: int) -> Transition:
        if not 0 < request.timeout_ms <= self._limits.timeout_max_ms:
            raise ApiError(
                ErrorCode.INVALID_TRANSACTION_TIMEOUT,
                f"the timeout is {request.timeout_ms} ms, not 1 to {self._limits.timeout_max_ms}; the setting is "
                "transaction.max.timeout.ms",
                info=ErrorInfo(Reason.TIMEOUT_TOO_LONG, {"limit_ms": self._limits.timeout_max_ms}),
            )
        requester = None
        if request.producer_id is not None and request.producer_epoch is not None:
            requester = ProducerIdentity(request.producer_id, request.producer_epoch)
        return init(current, requester, request.timeout_ms, self.spare_id, now_ms)

    def _decide(
        self, current: TransactionMetadata | None, request: TransactionRequest, now_ms: int
    ) -> tuple[TransactionMetadata | None, TransactionResponse]:
        """Return the state to write (None if nothing must be written), and the response. Raises ApiError."""
        if isinstance(request, InitTransactionsRequest):
            return _with_response(self._init(current, request, now_ms))
        requester = ProducerIdentity(request.producer_id, request.producer_epoch)
        if isinstance(request, EndTransactionRequest):
            commits, version, keeps = request.commits, request.version, request.keeps_partitions
            # A log in the trash gets no marker, so an undelete would lack records of a committed transaction.
            if (
                commits
                and current
                and requester == identity_of(current)
                and any(map(self.is_deleted, request.topic_ids))
            ):
                raise ApiError(ErrorCode.TRANSACTION_ABORTABLE, TOPIC_DELETED, info=ErrorInfo(Reason.TOPIC_DELETED))
            return _with_response(
                end(
                    current,
                    requester,
                    commits=commits,
                    version=version,
                    new_id=self.spare_id,
                    now_ms=now_ms,
                    keeps=keeps,
                )
            )
        partitions = [TopicPartition(*named) for named in request.partitions]
        if request.verifies:
            missing = tuple(
                (named.topic, named.partition) for named in missing_partitions(current, requester, partitions)
            )
            return None, TransactionResponse(ErrorCode.NONE, *requester, missing)
        return _with_response(add(current, requester, partitions, request.version, now_ms))

    def _outcome(
        self,
        name: str,
        changed: TransactionMetadata | None,
        replies: list[tuple[ResponseHandle, TransactionResponse]],
        now_s: float,
        now_ms: int,
    ) -> TransactionResult:
        before = self.ongoing.get(name) if name in self.timers else None

        # Timers change only after the record is accepted: if the log refuses an end, the timeout must still abort.
        def accept() -> list[tuple[ResponseHandle, TransactionResponse]]:
            if changed is not None and changed.state is TransactionState.ONGOING:
                # A running timer stays, because the wall clock also counts this node's stalls and its own jumps.
                if before is None or (before.started_ms, before.timeout_ms) != (changed.started_ms, changed.timeout_ms):
                    self._watch(name, changed, now_s, now_ms)
            elif changed is not None:
                self.timers.cancel(name)
            return []

        return TransactionResult([] if changed is None else [TransactionRecord(name, changed)], replies, accept)

    def _watch(self, name: str, transaction: TransactionMetadata, now_s: float, now_ms: int) -> None:
        # The start may come from another coordinator's clock. If that was ahead, the wait is still at most one timeout.
        left_ms = min(transaction.timeout_ms, transaction.started_ms + transaction.timeout_ms - now_ms)
        self.timers.set(name, now_s + max(0, left_ms) / 1000)


def _with_response(step: Transition) -> tuple[TransactionMetadata | None, TransactionResponse]:
    if step.identity is None:
        message = "the open transaction is being aborted"
        return step.transaction, TransactionResponse(ErrorCode.CONCURRENT_TRANSACTIONS, message=message)
    return step.transaction, TransactionResponse(ErrorCode.NONE, *step.identity)
