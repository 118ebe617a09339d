"""Makes sure that a partition is in a producer's transaction before it gets records of it.

Without that, nobody would end the transaction in this partition.
"""

from collections.abc import Awaitable, Callable

from ottla.broker.errors import ApiError
from ottla.log.model import ProducerEpoch
from ottla.protocol.committed_offsets import TransactionOf
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import AddToTransactionRequest, TransactionResponse

from ..replication.replica import Replica

AddPartitions = Callable[[AddToTransactionRequest], Awaitable[TransactionResponse]]
"""Asks the coordinator of a transactional id. Raises ApiError if there is none."""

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
    """Return in the step in which a batch of the transaction may be appended. Raises ApiError if it may not be.

    Clients of Produce and of groups retry after different errors, so the caller names the one for ``retry``.
    """
    producer, epoch = transaction.producer_id, ProducerEpoch(transaction.producer_epoch)
    ask = AddToTransactionRequest(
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
            response = await join(ask)
        except ApiError as refused:
            raise ApiError(_told(refused.error, retry), str(refused)) from refused
        if response.error:
            raise ApiError(_told(response.error, retry), response.message)
        if response.missing:
            raise ApiError(
                ErrorCode.TRANSACTION_ABORTABLE,
                f"{replica.name} is not in the producer's transaction: abort it, and begin a new one",
            )
        if replica.log.markers_of(producer) == ended:
            return
        # The transaction about which the coordinator spoke may have ended here meanwhile.


def _told(error: ErrorCode, retry: ErrorCode) -> ErrorCode:
    if error is ErrorCode.PRODUCER_FENCED:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    return error if error in _FINAL else retry
