"""Tells the leaders of partitions what a coordinator knows of transactions that are open there."""

from collections import defaultdict

from ottla.broker.errors import ApiError
from ottla.log.model import TopicPartition
from ottla.protocol.error_codes import ErrorCode

from ..control.transaction_messages import (
    FindTransactionsRequest,
    FindTransactionsResponse,
    KnownTransaction,
    OpenInPartition,
)
from .coordinator import TransactionCoordinator
from .records import EPOCH_MAX, TransactionMetadata, TransactionState
from .table import RAISES_EPOCH, ProducerIdentity


async def find_transactions(
    coordinator: TransactionCoordinator, asked: FindTransactionsRequest
) -> FindTransactionsResponse:
    """Return which of the transactions have not ended, or were committed as the last ones of their producers."""
    try:
        shards = await coordinator.certain(asked.coordinated)
    except ApiError as declined:
        return FindTransactionsResponse(declined.error, message=str(declined))
    wanted: defaultdict[int, list[int]] = defaultdict(list)
    for number, each in enumerate(asked.transactions):
        wanted[each.producer_id].append(number)
    found: list[KnownTransaction | None] = [None] * len(asked.transactions)
    for shard in shards:
        for name, transaction in shard.transactions.items():
            for producer_id in {transaction.producer_id, transaction.previous_producer_id} & wanted.keys():
                for number in wanted[producer_id]:
                    found[number] = _known(name, transaction, asked.transactions[number]) or found[number]
    return FindTransactionsResponse(ErrorCode.NONE, tuple(found))


def _known(name: str, transaction: TransactionMetadata, asked: OpenInPartition) -> KnownTransaction | None:
    is_open = transaction.state is TransactionState.ONGOING or transaction.state.is_decided
    if is_open and transaction.producer_id == asked.producer_id:
        there = TopicPartition(asked.topic, asked.partition) in transaction.partitions
        return KnownTransaction(name, is_committed=False) if there else None
    # Only if each transaction has an epoch of its own, the last one is certainly the one that is asked about.
    is_committed = transaction.state is TransactionState.COMPLETE_COMMIT and transaction.version == RAISES_EPOCH
    is_last = ProducerIdentity(asked.producer_id, asked.producer_epoch) == _identity_before(transaction)
    return KnownTransaction(name, is_committed=True) if is_committed and is_last else None


def _identity_before(transaction: TransactionMetadata) -> ProducerIdentity:
    """Return the identity that the producer had in the transaction that has just ended."""
    if transaction.epoch:
        return ProducerIdentity(transaction.producer_id, transaction.epoch - 1)
    return ProducerIdentity(transaction.previous_producer_id, EPOCH_MAX)
