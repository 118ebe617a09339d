"""A coordinator's answers to a partition's leader about transactions that are open there."""

from types import SimpleNamespace
from typing import Any

import pytest

from ottla.broker.coordinator.transaction.coordinator import find_transactions
from ottla.broker.coordinator.transaction.records import EPOCH_MAX, TransactionMetadata, TransactionState
from ottla.broker.errors import ApiError
from ottla.broker.peers.coordinator_messages import FindTransactionsRequest, KnownTransaction, OpenInPartition
from ottla.log.model import ProducerEpoch, ProducerId, TopicPartition
from ottla.protocol.error_codes import ErrorCode

P, OTHER = ProducerId(5), ProducerId(6)
HERE, ELSEWHERE = frozenset({TopicPartition("t", 0)}), frozenset({TopicPartition("t", 1)})
OPEN, COMMITTED = KnownTransaction("bill", False), KnownTransaction("bill", True)
DECIDED = KnownTransaction("bill", False, is_decided=True)


def of(state: TransactionState, epoch: int, **fields: Any) -> TransactionMetadata:
    return TransactionMetadata(P, epoch, 60_000, state, version=2)._replace(**fields)


@pytest.mark.parametrize(
    ("transaction", "epoch", "expected"),
    [
        (of(TransactionState.ONGOING, 3, partitions=HERE), 3, OPEN),
        (of(TransactionState.PREPARE_COMMIT, 4, partitions=HERE), 3, DECIDED),
        (of(TransactionState.PREPARE_ABORT, 4, partitions=HERE), 3, DECIDED),
        (of(TransactionState.ONGOING, 3, partitions=ELSEWHERE), 2, None),
        (of(TransactionState.ONGOING, 3, partitions=HERE, producer_id=OTHER), 3, None),
        (of(TransactionState.COMPLETE_COMMIT, 4), 3, COMMITTED),
        (of(TransactionState.COMPLETE_COMMIT, 0, producer_id=OTHER, previous_producer_id=P), EPOCH_MAX, COMMITTED),
        (of(TransactionState.COMPLETE_COMMIT, 5), 3, None),
        (of(TransactionState.COMPLETE_COMMIT, 4, version=0), 3, None),
        (of(TransactionState.COMPLETE_ABORT, 4), 3, None),
        (of(TransactionState.EMPTY, 4), 3, None),
    ],
)
async def test_a_coordinator_knows_open_transactions_and_the_last_commit(
    transaction: TransactionMetadata, epoch: int, expected: KnownTransaction | None
) -> None:
    async def certain(numbers: Any) -> Any:
        return [SimpleNamespace(transactions={"bill": transaction})]

    asked = FindTransactionsRequest((0,), (OpenInPartition("t", 0, P, ProducerEpoch(epoch)),))
    coordinator: Any = SimpleNamespace(certain=certain)
    assert (await find_transactions(coordinator, asked)).transactions == (expected,)


async def test_a_loading_coordinator_cannot_verify() -> None:
    async def certain(numbers: Any) -> Any:
        raise ApiError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, "loading")

    coordinator: Any = SimpleNamespace(certain=certain)
    found = await find_transactions(coordinator, FindTransactionsRequest((0,), ()))
    assert (found.error, found.message) == (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, "loading")
