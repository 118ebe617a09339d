"""The transactional ids of one partition of `__transaction_state` on the broker that leads it."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable

import structlog

from ottla.broker.errors import ApiError
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.environment.clock import Clock
from ottla.log.environment.failpoints import failpoint
from ottla.log.environment.run_blocking import RunBlocking
from ottla.log.model import Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import TransactionRequest, TransactionResponse

from ..coordinator.hosted import RETRY_S, CoordinatorContext
from ..coordinator.outcome import ResponseHandle
from ..coordinator.stored_records import read_records
from ..replication.replica import Replica
from .records import TransactionMetadata, TransactionRecord, decode_record, encode_key, encode_value
from .shard import TransactionResult, TransactionShard

log = structlog.get_logger(__name__)

CompleteTransaction = Callable[[str, TransactionMetadata, int, Callable[[], bool]], Awaitable[bool]]
"""See MarkerSender.end."""


class TransactionCoordinatorContext(
    CoordinatorContext[TransactionShard, TransactionRecord, TransactionRequest, TransactionResponse]
):
    """One shard of transactional ids in one leader epoch. ``state`` is valid only after ``loaded``."""

    what = "the transactional id"

    def __init__(
        self, replica: Replica, state: TransactionShard, clock: Clock, commit_timeout_s: float, end: CompleteTransaction
    ) -> None:
        super().__init__(replica, state, clock, commit_timeout_s)
        self._end_transaction = end
        self._ending: dict[str, asyncio.Task[None]] = {}
        self._held: defaultdict[str, dict[ResponseHandle, TransactionRequest]] = defaultdict(dict)

    @staticmethod
    def encode(records: list[TransactionRecord], now_ms: int) -> bytes:
        """See CoordinatorContext.encode."""
        builder = BatchBuilder()
        for name, transaction in records:
            value = None if transaction is None else encode_value(transaction)
            builder.append(encode_key(name), value, timestamp_ms=now_ms)
        return builder.build()

    @staticmethod
    def decode(data: bytes) -> tuple[list[tuple[TransactionRecord, int]], Offset]:
        """See CoordinatorContext.decode. Records of later releases are passed over."""
        found, end = read_records(data, decode_record, "transactions.bad_record")
        return [(record, time_ms) for record, _, time_ms in found], end

    def refusal(self, request: TransactionRequest, error: ErrorCode, message: str) -> TransactionResponse:
        """See CoordinatorContext.refusal."""
        return TransactionResponse(error, message=message)

    async def load(self, run_blocking: RunBlocking) -> bool:
        """See CoordinatorContext.load. Transactions that were decided are ended again."""
        loaded = await super().load(run_blocking)
        if loaded:
            self._end_decided(list(self.state.decided))
        return loaded

    def _append(self, records: list[TransactionRecord]) -> None:
        super()._append(records)
        self._end_decided([record.transactional_id for record in records])

    def _end_decided(self, names: list[str]) -> None:
        """Tell the partitions how these transactions ended, once the decisions are committed."""
        decided = [name for name in names if name in self.state.decided]
        if decided:
            self.replica.when_committed(self.end, _Decided(self._begin_ending, decided))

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
                    if await self._end_transaction(name, transaction, self.epoch, lambda: self.leads):
                        self._complete(name)
                    return
                except ApiError as refused:
                    log.warning("transaction.not_completed", transactional_id=name, problem=str(refused))
                except Exception:  # a bug; readers wait for the end of this transaction, so it is tried again
                    log.exception("transaction.not_ended", transactional_id=name)
                await asyncio.sleep(RETRY_S)
        finally:
            self._ending.pop(name, None)

    def _complete(self, name: str) -> None:
        held = self._held.pop(name, {})
        waiting = [(request, waiter) for waiter, request in held.items() if not waiter.done()]
        now_s, now_ms = self._clock.monotonic(), self._clock.now_ms()
        try:
            self.carry_out(self.state.completed(name, waiting, now_s, now_ms))
        finally:
            for waiter in held:
                self._ask_again(waiter)

    def decide(self, request: TransactionRequest, until_s: float, waiter: ResponseHandle) -> TransactionResult:
        """Decide on a request. If the transaction before has not ended, this happens when it has. Raises ApiError.

        If it has not ended at ``until_s``, the answer is CONCURRENT_TRANSACTIONS.
        """
        now_s = self._clock.monotonic()
        try:
            return self.state.answer(request, waiter, now_s, self._clock.now_ms())
        except ApiError as declined:
            if declined.error is not ErrorCode.CONCURRENT_TRANSACTIONS or now_s >= until_s:
                raise
        name = request.transactional_id
        self._held[name][waiter] = request
        asyncio.get_running_loop().call_later(until_s - now_s, self._stop_holding, name, waiter)
        return TransactionResult()

    def _stop_holding(self, name: str, waiter: ResponseHandle) -> None:
        if name in self._held and self._held[name].pop(waiter, None) is not None:
            self._ask_again(waiter)

    def _ask_again(self, waiter: ResponseHandle) -> None:
        """Answer CONCURRENT_TRANSACTIONS to a request on which nothing was decided."""
        if not waiter.done() and waiter not in self._promised:
            message = "the transaction before has not ended in all partitions yet"
            waiter.set_result(TransactionResponse(ErrorCode.CONCURRENT_TRANSACTIONS, message=message))

    def sweep(self) -> None:
        """Forget ids that had no transaction for a long time."""
        records = self.state.expired_ids(self._clock.now_ms()) if self.leads and self.loaded else []
        if records:
            try:
                self.carry_out(TransactionResult(records))
            except ApiError as refused:
                log.warning("transactions.not_swept", problem=str(refused))

    def close(self) -> None:
        """See CoordinatorContext.close."""
        super().close()
        for task in list(self._ending.values()):
            task.cancel()


class _Decided:
    """Waits until decisions are committed."""

    def __init__(self, begin: Callable[[list[str]], None], names: list[str]) -> None:
        self._begin = begin
        self._names = names

    def committed(self, replica: Replica) -> None:
        self._begin(self._names)

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        pass  # the next coordinator ends them
