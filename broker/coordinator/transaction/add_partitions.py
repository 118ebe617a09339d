"""Adds partitions to transactions, in batched requests (Kafka's AddPartitionsToTxnManager).

A partition must be in the transaction before it gets the first batch; otherwise no marker would end the transaction
there. Many producers use the same partitions in every transaction. So a request names all partitions of this broker
that are waiting, and those that the producer has used in both of its last two transactions.
"""

import asyncio
from collections.abc import Awaitable, Callable
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from ottla.log.model import ProducerEpoch, ProducerId
from ottla.protocol.committed_offsets import TransactionOf
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import AddToTransactionRequest, TransactionResponse

from ...errors import ApiError
from ...replication.replica import Replica

# --- one partition ----------------------------------------------------------------------------------------------------

AddPartitions = Callable[[AddToTransactionRequest], Awaitable[TransactionResponse]]
"""Sends a request to the coordinator of a transactional id. Raises ApiError if there is none."""

_FINAL = frozenset(
    {
        ErrorCode.INVALID_PRODUCER_ID_MAPPING,
        ErrorCode.INVALID_REQUEST,
        ErrorCode.INVALID_TXN_STATE,
        ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ErrorCode.TRANSACTION_ABORTABLE,
    }
)
"""Errors of the coordinator that another attempt does not change."""


async def join_transaction(
    join: AddPartitions, replica: Replica, transaction: TransactionOf, *, retry: ErrorCode
) -> None:
    """Have the coordinator add the partition to the transaction, or verify that it was added. Raises ApiError.

    The caller must then append without an await, so that no marker can end the transaction in between. ``retry`` is the
    error code for a temporary failure: clients retry different codes for Produce and for offset commits.
    """
    producer, epoch = transaction.producer_id, ProducerEpoch(transaction.producer_epoch)
    add_request = AddToTransactionRequest(
        transaction.transactional_id,
        producer,
        epoch,
        ((replica.name.topic, replica.name.partition),),
        verifies=not transaction.begins,
        version=2 if transaction.begins else 0,
    )
    while not replica.log.is_in_transaction(producer, epoch):
        ended = replica.log.markers_of(producer)
        try:
            response = await join(add_request)
        except ApiError as refused:
            raise ApiError(_client_error(refused.error, retry), str(refused), info=refused.info) from refused
        if response.error:
            raise ApiError(_client_error(response.error, retry), response.message, info=response.info)
        if response.missing:
            raise ApiError(
                ErrorCode.TRANSACTION_ABORTABLE,
                f"{replica.name} is not in the producer's transaction: abort it, and begin a new one",
            )
        if replica.log.markers_of(producer) == ended:
            return
        # The transaction that the coordinator confirmed may have ended here meanwhile.


def _client_error(error: ErrorCode, retry: ErrorCode) -> ErrorCode:
    if error is ErrorCode.PRODUCER_FENCED:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    return error if error in _FINAL else retry


# --- batching ---------------------------------------------------------------------------------------------------------

PRODUCERS_MAX = 1_000
"""The number of producers that are remembered. Beyond it, the one whose last transaction is oldest is forgotten."""


class _Transaction:
    """Tracks which of this broker's partitions a transaction uses. Each transaction has its own epoch (KIP-890)."""

    __slots__ = ("before", "epoch", "joined", "predicted", "request", "used", "waiting")

    def __init__(self, epoch: ProducerEpoch, last: "_Transaction | None") -> None:
        self.epoch = epoch
        self.used: WeakKeyDictionary[Replica, None] = WeakKeyDictionary()
        self.before = {} if last is None else last.used
        self.predicted = [] if last is None else [each for each in last.used if each in last.before]
        self.joined: WeakKeyDictionary[Replica, int] = WeakKeyDictionary()  # with the markers that were there before
        self.waiting: dict[Replica, None] = {}  # for the next request
        self.request: asyncio.Task[TransactionResponse] | None = None


class AddPartitionsManager:
    """Batches the requests that add this broker's partitions to transactions. The callback ``join`` sends them."""

    def __init__(self, join: AddPartitions) -> None:
        self._join = join
        self._newest: dict[ProducerId, _Transaction] = {}  # the producer that began last comes last

    def use(self, replica: Replica, producer: ProducerId, epoch: ProducerEpoch) -> bool:
        """Record a write to a partition. Returns whether this broker already added the partition to the transaction."""
        known = self._newest.get(producer)
        if known is None or known.epoch < epoch:
            known = self._begin(producer, _Transaction(epoch, known))
        if known.epoch != epoch:
            return False
        known.used[replica] = None
        return known.joined.get(replica) == replica.log.markers_of(producer)

    def _begin(self, producer: ProducerId, transaction: _Transaction) -> _Transaction:
        self._newest.pop(producer, None)
        self._newest[producer] = transaction
        if len(self._newest) > PRODUCERS_MAX:
            del self._newest[next(iter(self._newest))]
        return transaction

    async def join(self, replica: Replica, request: AddToTransactionRequest) -> TransactionResponse:
        """Add a partition to a transaction, batched with the producer's other partitions. Raises ApiError."""
        known = self._newest.get(request.producer_id)
        if known is None or known.epoch != request.producer_epoch:
            return await self._join(request)
        known.waiting[replica] = None
        if known.request is None:  # its task begins after all tasks that wait for their first step now
            known.request = asyncio.create_task(
                self._send_batch(known, request), name=f"join-{request.transactional_id}"
            )
        pending = known.request
        await asyncio.wait([pending])
        return pending.result()

    async def _send_batch(self, known: _Transaction, request: AddToTransactionRequest) -> TransactionResponse:
        wanted = dict.fromkeys([*known.waiting, *(each for each in known.predicted if each.leader is not None)])
        known.waiting, known.predicted, known.request = {}, [], None
        markers = {each: each.log.markers_of(request.producer_id) for each in wanted}
        partitions = tuple((each.name.topic, each.name.partition) for each in wanted)
        response = await self._join(replace(request, partitions=partitions))
        if not response.error:
            known.joined.update(markers)
        return response
