"""A broker's transaction coordinator, for the partitions of `__transaction_state` that the broker leads."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from functools import partial
from typing import Any

import structlog

from ottla.common.clock import Clock
from ottla.common.cluster_clock import expiry_ms, observed_s
from ottla.common.failpoints import failpoint
from ottla.common.scheduling import RunBlocking
from ottla.log.model import Offset, ProducerId, TopicId, TopicPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import (
    AddToTransactionRequest,
    EndTransactionRequest,
    TransactionRequest,
    TransactionResponse,
)
from ottla.raft.metadata.trash_decisions import trash_retention_ms

from ...errors import ApiError
from ...peers.coordinator_messages import (
    FindTransactionsRequest,
    FindTransactionsResponse,
    KnownTransaction,
    OpenInPartition,
)
from ...replication.replica import Replica
from ...replication.replica_manager import ReplicaManager
from ..eviction import EvictionQueue
from ..runtime import RETRY_S, SWEEP_RECORDS, BackupHold, CoordinatorContext, CoordinatorRuntime, read_records
from ..state_machine import EncodedRecord, ResponseHandle
from .markers import CoordinatorBehind
from .records import (
    Kept,
    TransactionMetadata,
    TransactionRecord,
    TransactionState,
    decode_record,
    encode_key,
    encode_value,
)
from .shard import (
    RAISES_EPOCH,
    ProducerIdentity,
    TransactionLimits,
    TransactionResult,
    TransactionShard,
    identity_before,
    identity_of,
)

log = structlog.get_logger(__name__)


# --- coordinator context ----------------------------------------------------------------------------------------------

CompleteTransaction = Callable[[str, TransactionMetadata, int, Callable[[], bool]], Awaitable[bool]]
"""Writes the markers of a decided transaction; see ``MarkerSender.end``."""


class TransactionCoordinatorContext(
    CoordinatorContext[TransactionShard, TransactionRecord, TransactionRequest, TransactionResponse]
):
    """Coordinates one partition of `__transaction_state` in one leader epoch. ``state`` is valid once ``loaded``."""

    what = "the transactional id"

    def __init__(
        self, replica: Replica, state: TransactionShard, clock: Clock, commit_timeout_s: float, end: CompleteTransaction
    ) -> None:
        super().__init__(replica, state, clock, commit_timeout_s)
        self._end_transaction = end
        # The task that writes the markers, by transactional id. Invariant: its PREPARE record is committed. Otherwise
        # the next coordinator could abort a transaction that some partitions have committed.
        self._ending: dict[str, asyncio.Task[None]] = {}
        # Requests that wait for the end of their producer's previous transaction, in the order of their arrival.
        self._held: defaultdict[str, dict[ResponseHandle, TransactionRequest]] = defaultdict(dict)

    @staticmethod
    def encode(record: TransactionRecord) -> EncodedRecord:
        name, transaction = record
        return encode_key(name), None if transaction is None else encode_value(transaction)

    @staticmethod
    def decode(data: bytes) -> tuple[list[tuple[TransactionRecord, int]], Offset]:
        """Decode batches to (record, timestamp) pairs and the next offset. Records of unknown format are skipped."""
        records, end = read_records(data, decode_record, "transactions.bad_record", skips_superseded=True)
        return [(record, time_ms) for record, _, time_ms in records], end

    def refusal(self, request: TransactionRequest, error: ErrorCode, message: str) -> TransactionResponse:
        return TransactionResponse(error, message=message)

    def refusal_of(self, request: TransactionRequest, refused: ApiError) -> TransactionResponse:
        return TransactionResponse(refused.error, message=str(refused), info=refused.info)

    async def load(self, run_blocking: RunBlocking) -> bool:
        """Replay the log, and send the markers of decided transactions again."""
        loaded = await super().load(run_blocking)
        if loaded:
            self._end_decided(list(self.state.decided))
        return loaded

    def _append(self, records: list[TransactionRecord]) -> None:
        super()._append(records)
        self._end_decided([record.transactional_id for record in records])

    def _end_decided(self, names: list[str]) -> None:
        """Send the markers of these transactions, once the decisions are committed."""
        decided = [name for name in names if name in self.state.decided]
        if decided:
            self.when_committed(_Decided(self._begin_ending, decided))

    @failpoint("transaction.decided")
    def _begin_ending(self, names: list[str]) -> None:
        for name in names:
            if self.leads and name in self.state.decided and name not in self._ending:
                self._ending[name] = asyncio.create_task(self._finish_one(name), name=f"end-transaction-{name}")

    async def _finish_one(self, name: str) -> None:
        transaction = self.state.decided[name]
        try:
            while self.leads:
                try:
                    await self._end_and_complete(name, transaction)
                    return
                except ApiError as refused:
                    log.warning("transaction.not_completed", transactional_id=name, problem=str(refused))
                except Exception:  # a bug; readers wait for the end of this transaction, so it is tried again
                    log.exception("transaction.not_ended", transactional_id=name)
                await asyncio.sleep(RETRY_S)
        finally:
            self._ending.pop(name, None)

    async def _end_and_complete(self, name: str, transaction: TransactionMetadata) -> None:
        try:
            if await self._end_transaction(name, transaction, self.epoch, lambda: self.leads):
                self._complete(name)
        except CoordinatorBehind as behind:
            # Those partitions would refuse the next epochs too. After an eviction, an init gets a new producer id.
            self.apply_result(TransactionResult([TransactionRecord(name, None)]))
            partitions = [str(each) for each in behind.partitions[:10]]
            log.warning("transaction.coordinator_behind", transactional_id=name, partitions=partitions)
            for waiter in self._held.pop(name, {}):
                self._respond_concurrent(waiter)

    def _complete(self, name: str) -> None:
        held = self._held.pop(name, {})
        waiting = [(request, waiter) for waiter, request in held.items() if not waiter.done()]
        now_s, now_ms = observed_s(self._clock), self._clock.now_ms()
        try:
            self.apply_result(self.state.completed(name, waiting, now_s, now_ms))
        finally:
            for waiter in held:
                self._respond_concurrent(waiter)

    def decide(self, request: TransactionRequest, until_s: float, waiter: ResponseHandle) -> TransactionResult:
        """Handle a request, or delay it until its transactional id's previous transaction has ended. Raises ApiError.

        If that transaction has not ended at ``until_s``, the response is CONCURRENT_TRANSACTIONS.
        """
        now_s = observed_s(self._clock)
        try:
            return self.state.handle(request, waiter, now_s, self._clock.now_ms())
        except ApiError as declined:
            if declined.error is not ErrorCode.CONCURRENT_TRANSACTIONS or now_s >= until_s:
                raise
        name = request.transactional_id
        self._held[name][waiter] = request
        asyncio.get_running_loop().call_later(until_s - now_s, self._stop_holding, name, waiter)
        return TransactionResult()

    async def until_ended(self, name: str, timeout_s: float) -> None:
        """Wait until the markers that are being written for a transactional id are committed."""
        if (ending := self._ending.get(name)) is not None:
            await asyncio.wait([ending], timeout=timeout_s)

    def _stop_holding(self, name: str, waiter: ResponseHandle) -> None:
        if name in self._held and self._held[name].pop(waiter, None) is not None:
            self._respond_concurrent(waiter)

    def _respond_concurrent(self, waiter: ResponseHandle) -> None:
        """Answer a held request with CONCURRENT_TRANSACTIONS, unless it has been handled meanwhile."""
        if not waiter.done() and waiter not in self._awaiting_commit:
            message = "the transaction before has not ended in all partitions yet"
            waiter.set_result(TransactionResponse(ErrorCode.CONCURRENT_TRANSACTIONS, message=message))

    def sweep_steps(self) -> Iterator[None]:
        """Evict surplus expired transactional ids, yielding after each chunk. Raises ApiError."""
        state, now_ms, queue = self.state, expiry_ms(self._clock), EvictionQueue()
        for count, name in enumerate(list(state.transactions), 1):
            if state.is_expired(name, now_ms):
                queue.add(name, state.transactions[name].updated_ms)
            if not count % SWEEP_RECORDS:
                yield
        for count, name in enumerate(queue.surplus(), 1):
            if state.is_expired(name, now_ms):  # it may have been used meanwhile
                self.apply_result(TransactionResult([TransactionRecord(name, None)]))
            if not count % SWEEP_RECORDS:
                yield

    def close(self) -> None:
        super().close()
        for task in list(self._ending.values()):
            task.cancel()


class _Decided:
    """Calls ``begin`` with the transactional ids ``names`` once their PREPARE records are committed."""

    def __init__(self, begin: Callable[[list[str]], None], names: list[str]) -> None:
        self._begin = begin
        self._names = names

    def committed(self, replica: Replica) -> None:
        self._begin(self._names)

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        pass  # the next coordinator ends them


# --- coordinator ------------------------------------------------------------------------------------------------------

TRANSACTION_TOPIC = "__transaction_state"
TRANSACTION_TOPIC_CONFIGS = {
    "cleanup.policy": "compact",
    "compression.type": "uncompressed",
    "segment.bytes": str(16 << 20),
    "max.message.bytes": str(16 << 20),  # a record has all partitions of its transaction
    "unclean.leader.election.enable": "false",
}
HOLD_S = 0.5
"""How long a request waits for the end of the previous transaction. Kafka's clients retry after fixed pauses."""
MARKERS_WAIT_S = 3.0
"""How long a single node delays the response to a commit for its markers. The SDK gives up an attempt after 5 s."""
_FATAL = frozenset({ErrorCode.INVALID_PRODUCER_ID_MAPPING, ErrorCode.INVALID_TXN_STATE, ErrorCode.PRODUCER_FENCED})
"""Refusals that depend on the shard's state, and that no producer retries."""


class TransactionCoordinator(CoordinatorRuntime[TransactionCoordinatorContext]):
    """Coordinates the transactions of this broker's transactional ids.

    ``end`` writes the markers of a decided transaction. ``new_id`` returns an unused producer id.
    ``confirm`` returns once this node has applied all earlier changes of the metadata, or raises ApiError. Commits
    wait while ``hold`` is active.
    """

    topic_name = TRANSACTION_TOPIC

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        limits: TransactionLimits,
        create_topic: Callable[[], Coroutine[Any, Any, None]],
        end: CompleteTransaction,
        new_id: Callable[[], ProducerId],
        confirm: Callable[[], Awaitable[None]],
        commit_timeout_s: float,
        sweep_s: float,
        hold: BackupHold | None = None,
    ) -> None:
        super().__init__(manager, create_topic, sweep_s)
        self._hold = BackupHold(manager.clock) if hold is None else hold
        self._limits = limits
        self._end = end
        self._new_id = new_id
        self._confirm = confirm
        self._commit_timeout_s = commit_timeout_s
        self._ended: Counter[TransactionState] = Counter()  # transactions that ended here, since this node started

    def _create_context(self, replica: Replica) -> TransactionCoordinatorContext:
        state = TransactionShard(self._limits, self._new_id)
        state.is_deleted = self._is_deleted
        return TransactionCoordinatorContext(replica, state, self.clock, self._commit_timeout_s, self._end_and_count)

    def _is_deleted(self, topic_id: TopicId) -> bool:
        """Return whether a topic is gone. Without a trash that does not matter, as in Kafka."""
        return topic_id not in self._manager.image.topic_names and trash_retention_ms(self._manager.image, {}) > 0

    async def _end_and_count(
        self, name: str, transaction: TransactionMetadata, epoch: int, leads: Callable[[], bool]
    ) -> bool:
        ended = await self._end(name, transaction, epoch, leads)
        self._ended[transaction.state] += ended
        return ended

    async def handle(self, request: TransactionRequest) -> TransactionResponse:
        """Handle a request for a transactional id. Waits briefly if its previous transaction is still completing."""
        name, clock = request.transactional_id, self.clock
        until_s = observed_s(clock) + HOLD_S
        while True:
            try:
                if isinstance(request, AddToTransactionRequest) and request.verifies:
                    await self._confirm()  # the response needs no append, which a deposed coordinator could not commit
                elif isinstance(request, EndTransactionRequest) and any(map(self._is_deleted, request.topic_ids)):
                    await self._confirm()  # the topic may be new instead
                shard = self.context(name)
            except ApiError as refused:
                return TransactionResponse(refused.error, message=str(refused), info=refused.info)
            if isinstance(request, EndTransactionRequest) and request.commits:
                await self._hold.may_commit()  # nothing may come between this and the decision
            is_fenced = shard.state.has_later_epoch(request)  # that also holds at every later coordinator
            response = await shard.handle(request, partial(shard.decide, request, until_s))
            if response.error in _FATAL and not is_fenced:
                return await self._confirmed(shard, response)
            # On a single node the markers cost only one sync, and tests and scripts read with another client at once.
            if (
                isinstance(request, EndTransactionRequest)
                and not response.error
                and len(self._manager.image.brokers) == 1
            ):
                await shard.until_ended(name, MARKERS_WAIT_S)
            if response.error is not ErrorCode.CONCURRENT_TRANSACTIONS or observed_s(clock) >= until_s:
                return response

    async def _confirmed(
        self, shard: TransactionCoordinatorContext, refusal: TransactionResponse
    ) -> TransactionResponse:
        """Return ``refusal`` if the quorum confirms that this broker still leads the shard, or else a retriable error.

        A deposed coordinator may refuse wrongly, since it does not know its successor's transactions and epochs. A
        refusal writes no record, so there is no failed write that would show the coordinator that it is deposed.
        """
        try:
            await self._confirm()
            shard.require_leader()
        except ApiError as refused:
            return TransactionResponse(shard.append_error(refused.error), message=str(refused))
        return refusal

    async def certain(self, numbers: Iterable[int]) -> list[TransactionShard]:
        """Return the shards of these partitions, after confirming leadership with the quorum. Raises ApiError."""
        await self._confirm()
        return [self.context_at(number).state for number in numbers]

    async def note_open(self, name: str, found: OpenInPartition) -> None:
        """Call ``TransactionShard.note_open``, and wait until the id's state is committed. Raises ApiError."""
        shard, request = self.context(name), AddToTransactionRequest(name, found.producer_id, found.producer_epoch, ())
        decide = partial(shard.state.note_open, request, observed_s(self.clock), self.clock.now_ms())
        if (response := await shard.handle(request, decide)).error:
            raise ApiError(response.error, response.message, info=response.info)

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        shards = [shard.state for shard in self._shards.values() if shard.loaded]
        started = [
            transaction.started_ms
            for state in shards
            for transaction in (*state.ongoing.values(), *state.decided.values())
            if transaction.started_ms >= 0
        ]
        oldest_s = (self.clock.now_ms() - min(started)) / 1000 if started else 0.0
        yield "ottla_transactions_open", "Transactions coordinated here that have not ended", len(started)
        yield "ottla_transactions_oldest_seconds", "Age of the oldest open transaction", max(0.0, oldest_s)
        ending = sum(len(state.decided) for state in shards)
        yield "ottla_transactions_ending", "Decided transactions whose markers are being written", ending
        committed, aborted = self._ended[TransactionState.PREPARE_COMMIT], self._ended[TransactionState.PREPARE_ABORT]
        yield "ottla_transactions_committed", "Transactions committed by this node since it started", committed
        yield "ottla_transactions_aborted", "Transactions aborted by this node since it started", aborted


# --- lookup of open transactions, for the leaders of partitions -------------------------------------------------------


async def find_transactions(
    coordinator: TransactionCoordinator, request: FindTransactionsRequest
) -> FindTransactionsResponse:
    """Look up transactions that a partition's leader reports as open, so that it can detect hanging ones.

    The result for each is a KnownTransaction if it is also unfinished at this coordinator, or if it is its producer's
    last transaction and was committed. Otherwise the result is None.
    """
    try:
        shards = await coordinator.certain(request.coordinated)
    except ApiError as declined:
        return FindTransactionsResponse(declined.error, message=str(declined))
    wanted: defaultdict[int, list[int]] = defaultdict(list)
    for number, queried in enumerate(request.transactions):
        wanted[queried.producer_id].append(number)
    results: list[KnownTransaction | None] = [None] * len(request.transactions)
    unreported: dict[str, OpenInPartition] = {}
    for shard in shards:
        for name, transaction in shard.transactions.items():
            if transaction.producer_id not in wanted and transaction.previous_producer_id not in wanted:
                continue  # the fast path of nearly all ids, since the result must be that of one moment
            for producer_id in {transaction.producer_id, transaction.previous_producer_id} & wanted.keys():
                for number in wanted[producer_id]:
                    results[number] = _status_of(name, transaction, request.transactions[number]) or results[number]
                    if _is_unreported(transaction, request.transactions[number]):
                        unreported[name] = request.transactions[number]
    try:
        await asyncio.gather(*(coordinator.note_open(*each) for each in unreported.items()))
    except ApiError as declined:
        return FindTransactionsResponse(declined.error, message=str(declined))
    return FindTransactionsResponse(ErrorCode.NONE, tuple(results))


def _is_unreported(transaction: TransactionMetadata, request: OpenInPartition) -> bool:
    """Return whether ``request`` is the transaction after this committed one, and has begun in a kept partition."""
    return (
        bool(transaction.kept)
        and transaction.state is not TransactionState.ONGOING
        and identity_of(transaction) == (request.producer_id, request.producer_epoch)
        and TopicPartition(request.topic, request.partition) in transaction.partitions
    )


def _status_of(name: str, transaction: TransactionMetadata, request: OpenInPartition) -> KnownTransaction | None:
    if _is_unreported(transaction, request):
        # After its timeout the leader aborts it, since the coordinator's markers wait for those of the commit.
        timed_out = transaction.kept is Kept.TIMED_OUT
        return None if timed_out else KnownTransaction(name, is_committed=False, awaits_timeout=True)
    is_open = transaction.state is TransactionState.ONGOING or transaction.state.is_decided
    if is_open and transaction.producer_id == request.producer_id:
        there = TopicPartition(request.topic, request.partition) in transaction.partitions
        if request.producer_epoch > transaction.epoch:  # this coordinator has lost it; see CoordinatorBehind
            # After the leader's abort, a marker of the next epoch would pass as a duplicate. Its producer would then be
            # current again, and commit the rest of its records.
            waits = there and request.producer_epoch == transaction.epoch + 1
            return KnownTransaction(name, is_committed=False, awaits_timeout=True) if waits else None
        return KnownTransaction(name, is_committed=False, is_decided=transaction.state.is_decided) if there else None
    # Only if each transaction has an epoch of its own, the last one is certainly the requested one.
    is_committed = transaction.state is TransactionState.COMPLETE_COMMIT and transaction.version == RAISES_EPOCH
    is_last = ProducerIdentity(request.producer_id, request.producer_epoch) == identity_before(transaction)
    return KnownTransaction(name, is_committed=True) if is_committed and is_last else None
