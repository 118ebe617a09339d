"""The transactional ids in one partition of `__transaction_state`: decides on requests and handles timeouts. No I/O."""

from collections.abc import Iterable
from typing import NamedTuple

from ottla.broker.errors import ApiError
from ottla.log.model import ProducerId, TopicPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import (
    EndTransactionRequest,
    InitTransactionsRequest,
    TransactionRequest,
    TransactionResponse,
)

from ..coordinator import outcome
from ..coordinator.outcome import ResponseHandle
from ..coordinator.timers import Timers
from . import table
from .records import TransactionMetadata, TransactionRecord, TransactionState
from .table import ProducerIdentity, Transition

TransactionResult = outcome.CoordinatorResult[TransactionRecord, TransactionResponse]
"""The result of a decision about a transactional id."""


class TransactionLimits(NamedTuple):
    """The longest transaction that a producer may ask for, and how long an id without one is remembered."""

    timeout_max_ms: int = 15 * 60_000
    retention_ms: int = 7 * 24 * 3_600_000


class TransactionShard:
    """Decides on the requests to all transactional ids of one partition.

    ``spare_id`` is a producer id that nobody has. Its owner replaces it after it was used.
    """

    def __init__(self, limits: TransactionLimits) -> None:
        self._limits = limits
        self.transactions: dict[str, TransactionMetadata] = {}
        self.decided: dict[str, TransactionMetadata] = {}  # ended, but not all partitions know it yet
        self.timers: Timers[str] = Timers()  # of open transactions
        self.spare_id: ProducerId | None = None

    def replay(self, record: TransactionRecord, written_ms: int) -> None:
        """Apply a record that is in the log."""
        name, transaction = record
        self.decided.pop(name, None)
        if transaction is None:
            self.transactions.pop(name, None)
        else:
            self.transactions[name] = transaction
            if transaction.state.is_decided:
                self.decided[name] = transaction
            if transaction.producer_id == self.spare_id or transaction.next_producer_id == self.spare_id:
                self.spare_id = None

    def loaded(self, now_s: float, now_ms: int) -> None:
        """Begin the timeouts of all open transactions. They count from the transactions' start."""
        for name, transaction in self.transactions.items():
            if transaction.state is TransactionState.ONGOING:
                self._watch(name, transaction, now_s, now_ms)

    def expire(self, key: str, now_s: float, now_ms: int) -> TransactionResult:
        """Abort a transaction that took too long. Raises ApiError if that is impossible now."""
        transaction = self.transactions.get(key)
        if transaction is None or transaction.state is not TransactionState.ONGOING:
            return TransactionResult()
        return TransactionResult([TransactionRecord(key, table.aborted(transaction, self.spare_id, now_ms))])

    def answer(
        self, request: TransactionRequest, waiter: ResponseHandle, now_s: float, now_ms: int
    ) -> TransactionResult:
        """Decide on a request. Raises ApiError."""
        name = request.transactional_id
        if not name:
            raise ApiError(ErrorCode.INVALID_REQUEST, "the transactional id is empty")
        changed, response = self._decide(self.transactions.get(name), request, now_ms)
        return self._outcome(name, changed, [(waiter, response)], now_s, now_ms)

    def completed(
        self, name: str, waiting: Iterable[tuple[TransactionRequest, ResponseHandle]], now_s: float, now_ms: int
    ) -> TransactionResult:
        """Note that all partitions know how the transaction ended, and decide on the requests that waited for this.

        Only one record is written, which has the state after all of them. If a request ends the next transaction, it
        and those behind it get no answer yet.
        """
        known = table.completed(self.decided[name], now_ms)
        replies: list[tuple[ResponseHandle, TransactionResponse]] = []
        for request, waiter in waiting:
            try:
                changed, response = self._decide(known, request, now_ms)
            except ApiError as declined:
                changed, response = None, TransactionResponse(declined.error, message=str(declined))
            if changed is not None:
                if changed.state.is_decided:
                    break
                known = changed
            replies.append((waiter, response))
        return self._outcome(name, known, replies, now_s, now_ms)

    def expired_ids(self, now_ms: int) -> list[TransactionRecord]:
        """Return the records that remove the ids without a transaction for a long time."""
        return [
            TransactionRecord(name, None)
            for name, transaction in self.transactions.items()
            if transaction.state is not TransactionState.ONGOING
            and not transaction.state.is_decided
            and now_ms - transaction.updated_ms > self._limits.retention_ms
        ]

    def _init(self, known: TransactionMetadata | None, request: InitTransactionsRequest, now_ms: int) -> Transition:
        if not 0 < request.timeout_ms <= self._limits.timeout_max_ms:
            raise ApiError(
                ErrorCode.INVALID_TRANSACTION_TIMEOUT,
                f"the timeout is {request.timeout_ms} ms, not 1 to {self._limits.timeout_max_ms}; the setting is "
                "transaction.max.timeout.ms",
            )
        asker = None
        if request.producer_id is not None and request.producer_epoch is not None:
            asker = ProducerIdentity(request.producer_id, request.producer_epoch)
        return table.init(known, asker, request.timeout_ms, self.spare_id, now_ms)

    def _decide(
        self, known: TransactionMetadata | None, request: TransactionRequest, now_ms: int
    ) -> tuple[TransactionMetadata | None, TransactionResponse]:
        """Return the next state, or None if nothing changes, and the response. Raises ApiError."""
        if isinstance(request, InitTransactionsRequest):
            return _answered(self._init(known, request, now_ms))
        asker = ProducerIdentity(request.producer_id, request.producer_epoch)
        if isinstance(request, EndTransactionRequest):
            commits, version = request.commits, request.version
            return _answered(
                table.end(known, asker, commits=commits, version=version, new_id=self.spare_id, now_ms=now_ms)
            )
        partitions = [TopicPartition(*each) for each in request.partitions]
        if request.verifies:
            missing = tuple((each.topic, each.partition) for each in table.missing_partitions(known, asker, partitions))
            return None, TransactionResponse(ErrorCode.NONE, *asker, missing)
        return _answered(table.add(known, asker, partitions, request.version, now_ms))

    def _outcome(
        self,
        name: str,
        changed: TransactionMetadata | None,
        replies: list[tuple[ResponseHandle, TransactionResponse]],
        now_s: float,
        now_ms: int,
    ) -> TransactionResult:
        def accept() -> list[tuple[ResponseHandle, TransactionResponse]]:
            if changed is not None and changed.state is TransactionState.ONGOING:
                self._watch(name, changed, now_s, now_ms)
            elif changed is not None:
                self.timers.cancel(name)
            return []

        return TransactionResult([] if changed is None else [TransactionRecord(name, changed)], replies, accept)

    def _watch(self, name: str, transaction: TransactionMetadata, now_s: float, now_ms: int) -> None:
        left_ms = min(transaction.timeout_ms, transaction.started_ms + transaction.timeout_ms - now_ms)
        self.timers.set(name, now_s + max(0, left_ms) / 1000)


def _answered(step: Transition) -> tuple[TransactionMetadata | None, TransactionResponse]:
    if step.identity is None:
        message = "the open transaction is being aborted"
        return step.transaction, TransactionResponse(ErrorCode.CONCURRENT_TRANSACTIONS, message=message)
    return step.transaction, TransactionResponse(ErrorCode.NONE, *step.identity)
