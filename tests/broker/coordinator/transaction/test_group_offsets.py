"""Requests that commit offsets in a transaction, as the SDK sends them to a node."""

from typing import Any

import pytest

from ottla.client import connect
from ottla.client.testing import cluster
from ottla.protocol.committed_offsets import (
    CommitPartition,
    OffsetCommitRequest,
    OffsetFetchRequest,
    OffsetPartition,
    TransactionOf,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import FindCoordinatorRequest
from ottla.protocol.transactions import EndTransactionRequest, InitTransactionsRequest
from tests.helpers.polling import until

pytestmark = pytest.mark.slow

STARTING = (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.NOT_COORDINATOR)


async def ask(client: Any, request: Any) -> Any:
    """Return the answer of the only node, once its coordinators have loaded."""
    answer = await until(
        lambda: client.cluster.ask_any(request, timeout_s=10),
        accept=lambda answer: answer.response.error not in STARTING,
    )
    return answer.response


async def fetched(client: Any, *, stable: bool = False) -> int | ErrorCode | None:
    asked = OffsetFetchRequest("g", (OffsetPartition("t", 0),), require_stable=stable)
    [found] = (await ask(client, asked)).partitions
    return found.error or found.offset


async def fetched_after_the_marker(client: Any) -> int | ErrorCode | None:
    """The coordinator holds a request for stable offsets only for half a second, and the marker may take longer."""
    return await until(
        lambda: fetched(client, stable=True), accept=lambda found: found is not ErrorCode.UNSTABLE_OFFSET_COMMIT
    )


async def test_a_commit_takes_its_group_into_the_transaction() -> None:
    with cluster() as servers:
        async with connect(servers) as client:
            await client.admin.create_topic("t", partitions=1)
            for find in FindCoordinatorRequest(("g",)), FindCoordinatorRequest(("bill",), transactions=True):
                await client.cluster.ask_any(find, timeout_s=10)  # creates the internal topic
            producer = await ask(client, InitTransactionsRequest("bill", 60_000))

            def commit(offset: int, *, begins: bool) -> OffsetCommitRequest:
                of = TransactionOf("bill", producer.producer_id, producer.producer_epoch, begins=begins)
                return OffsetCommitRequest("g", None, "", (CommitPartition("t", 0, offset),), transaction=of)

            assert (await ask(client, commit(3, begins=False))).error is ErrorCode.TRANSACTION_ABORTABLE
            for offset, commits, expected in ((5, True, 5), (7, False, 5), (9, True, 9)):
                assert (await ask(client, commit(offset, begins=True))).error is ErrorCode.NONE
                assert (await ask(client, commit(offset, begins=False))).error is ErrorCode.NONE, "it is in it now"
                assert await fetched(client, stable=True) is ErrorCode.UNSTABLE_OFFSET_COMMIT
                end = EndTransactionRequest("bill", producer.producer_id, producer.producer_epoch, commits, version=2)
                late, producer = commit(1, begins=True), await ask(client, end)
                assert producer.error is ErrorCode.NONE
                assert await fetched_after_the_marker(client) == expected
                assert (await ask(client, late)).error is ErrorCode.INVALID_PRODUCER_EPOCH
            assert await fetched(client) == 9
