"""A broker's transaction coordinator.

It coordinates the transactional ids in those partitions of `__transaction_state` that this broker leads.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from functools import partial
from typing import Any

import structlog

from ottla.broker.errors import ApiError
from ottla.log.model import ProducerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import (
    AddToTransactionRequest,
    EndTransactionRequest,
    TransactionRequest,
    TransactionResponse,
)

from ..coordinator.backup_hold import BackupHold
from ..coordinator.hosting import CoordinatorRuntime
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .hosted import CompleteTransaction, TransactionCoordinatorContext
from .records import TransactionMetadata, TransactionState
from .shard import TransactionLimits, TransactionShard

log = structlog.get_logger(__name__)

TRANSACTION_TOPIC = "__transaction_state"
TRANSACTION_TOPIC_CONFIGS = {
    "cleanup.policy": "compact",
    "compression.type": "uncompressed",
    "segment.bytes": str(100 << 20),
    "unclean.leader.election.enable": "false",
}
HOLD_S = 0.5
"""How long a request waits for the end of the transaction before. Kafka's clients ask again after fixed pauses."""


class TransactionCoordinator(CoordinatorRuntime[TransactionCoordinatorContext]):
    """Coordinates the transactions of this broker's transactional ids.

    ``end`` writes the markers of a decided transaction. ``new_id`` returns a producer id that nobody has, and raises
    Refused. ``confirm`` returns once this node has applied all earlier changes of the metadata, and raises ApiError.
    Commits wait while ``hold`` says so.
    """

    topic_name = TRANSACTION_TOPIC

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        limits: TransactionLimits,
        create_topic: Callable[[], Coroutine[Any, Any, None]],
        end: CompleteTransaction,
        new_id: Callable[[], Awaitable[ProducerId]],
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
        self._refilling: asyncio.Task[None] | None = None
        self._ended: Counter[TransactionState] = Counter()  # transactions that ended here, since this node started

    def _host(self, replica: Replica) -> TransactionCoordinatorContext:
        state = TransactionShard(self._limits)
        return TransactionCoordinatorContext(replica, state, self.clock, self._commit_timeout_s, self._end_and_count)

    async def _end_and_count(
        self, name: str, transaction: TransactionMetadata, epoch: int, leads: Callable[[], bool]
    ) -> bool:
        ended = await self._end(name, transaction, epoch, leads)
        self._ended[transaction.state] += ended
        return ended

    async def answer(self, request: TransactionRequest) -> TransactionResponse:
        """Answer a request. If the transaction before has not ended everywhere yet, this waits a moment for it."""
        name, clock = request.transactional_id, self.clock
        until_s = clock.monotonic() + HOLD_S
        while True:
            try:
                if isinstance(request, AddToTransactionRequest) and request.verifies:
                    await self._confirm()  # the answer needs no append, which a deposed coordinator could not commit
                shard = self.hosted(name)
                await self._give_spare(shard)
            except ApiError as refused:
                return TransactionResponse(refused.error, message=str(refused))
            if isinstance(request, EndTransactionRequest) and request.commits:
                await self._hold.may_commit()  # nothing may come between this and the decision
            response = await shard.answer(request, partial(shard.decide, request, until_s))
            if response.error is not ErrorCode.CONCURRENT_TRANSACTIONS or clock.monotonic() >= until_s:
                return response

    async def certain(self, numbers: Iterable[int]) -> list[TransactionShard]:
        """Return the states of partitions that this broker certainly coordinates at this moment. Raises ApiError."""
        await self._confirm()
        return [self.hosted_at(number).state for number in numbers]

    async def _give_spare(self, shard: TransactionCoordinatorContext) -> None:
        if shard.state.spare_id is None:
            spare = await self._new_id()
            if shard.state.spare_id is None:
                shard.state.spare_id = spare

    def look(self) -> None:
        """See CoordinatorRuntime.look. Each shard gets a spare producer id, because timeouts may need one too."""
        super().look()
        lacking = [shard for shard in self._shards.values() if shard.loaded and shard.state.spare_id is None]
        if lacking and (self._refilling is None or self._refilling.done()):
            self._refilling = asyncio.create_task(self._refill(lacking), name="spare-producer-ids")

    async def _refill(self, shards: list[TransactionCoordinatorContext]) -> None:
        try:
            for shard in shards:
                await self._give_spare(shard)
        except ApiError as refused:
            log.info("transactions.no_producer_ids", problem=str(refused))

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        """Yield the gauges for `/metrics`."""
        shards = [shard.state for shard in self._shards.values() if shard.loaded]
        started = [
            transaction.started_ms
            for state in shards
            for transaction in state.transactions.values()
            if transaction.started_ms >= 0
            and (transaction.state is TransactionState.ONGOING or transaction.state.is_decided)
        ]
        oldest_s = (self.clock.now_ms() - min(started)) / 1000 if started else 0.0
        yield "ottla_transactions_open", "Transactions coordinated here that have not ended", len(started)
        yield "ottla_transactions_oldest_seconds", "Age of the oldest of them", max(0.0, oldest_s)
        ending = sum(len(state.decided) for state in shards)
        yield "ottla_transactions_ending", "Those that are decided, but not all partitions know it yet", ending
        committed, aborted = self._ended[TransactionState.PREPARE_COMMIT], self._ended[TransactionState.PREPARE_ABORT]
        yield "ottla_transactions_committed", "Transactions committed by this node since it started", committed
        yield "ottla_transactions_aborted", "Transactions aborted by this node since it started", aborted

    async def stop(self) -> None:
        """See CoordinatorRuntime.stop."""
        if self._refilling is not None:
            self._refilling.cancel()
        await super().stop()
