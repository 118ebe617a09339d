"""A transaction that begins in kept partitions has all guarantees, also if its coordinator has not heard of it."""

import asyncio
import contextlib

import pytest

from ottla.broker.api import transactions
from ottla.broker.api.transactions import TransactionsApi
from ottla.broker.errors import ApiError
from ottla.client.administration.requests import ask_broker
from ottla.client.client import Client, connect
from ottla.client.errors import Fenced, TransactionAborted
from ottla.protocol.backups import HoldForBackupRequest
from ottla.protocol.error_codes import ErrorCode

from .clients import values, with_client
from .world import SimulatedCluster

pytestmark = pytest.mark.slow

TIMEOUT_S = 20


async def commit(client: Client, value: bytes) -> None:
    async with client.transaction("id", timeout_s=TIMEOUT_S) as transaction:
        for number in range(3):
            transaction.send_nowait("t", value, partition=number)


def refuse(*arguments):
    raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "planted")


def refuse_markers_of_partition_2(patch: pytest.MonkeyPatch) -> None:
    append = TransactionsApi._append
    patch.setattr(TransactionsApi, "_append", lambda *them: (refuse if them[2].partition == 2 else append)(*them))


def coordinator_host(cluster: SimulatedCluster) -> str:
    shards = {each.host: each.node.components.transactions.coordinator.shards() for each in cluster.running()}
    return next(host for host, some in shards.items() if any(shard.state.transactions for shard in some))


def test_a_fenced_producer_stores_nothing() -> None:
    async def story(cluster: SimulatedCluster, client: Client) -> None:
        await commit(client, b"first")
        await asyncio.sleep(1)
        [listed] = (await client.admin.list_transactions()).transactions
        assert (listed.state, listed.partitions) == ("CompleteCommit", ())
        async with connect(cluster.servers) as successor, successor.transaction("id"):
            with pytest.raises(Fenced):
                await commit(client, b"zombie")
        assert await values(client, isolation="read_uncommitted") == [b"first"] * 3

    with_client(story, is_distant=True)


@pytest.mark.parametrize("commits", [True, False])
def test_a_new_coordinator_ends_both_transactions(commits: bool) -> None:
    async def story(cluster: SimulatedCluster, client: Client) -> None:
        with pytest.MonkeyPatch.context() as patch, contextlib.suppress(KeyError):
            refuse_markers_of_partition_2(patch)
            await commit(client, b"first")
            async with client.transaction("id", timeout_s=TIMEOUT_S) as transaction:
                for number in (0, 1):
                    await transaction.send("t", b"second", partition=number)
                held = [
                    await ask_broker(client.cluster, n, HoldForBackupRequest(0, 0), 5) for n in client.cluster.brokers
                ]
                assert not any(each.ending for each in held), "a backup would take the open transaction as committed"
                await cluster.stop(coordinator_host(cluster))
                patch.undo()
                await asyncio.sleep(12)  # the leaders look for hanging transactions
                if not commits:
                    raise KeyError
        await commit(client, b"third")
        assert sorted(await values(client)) == [b"first"] * 3 + [b"second"] * 2 * commits + [b"third"] * 3

    with_client(story, is_distant=True)


@pytest.mark.parametrize("obstacle", ["none", "lost report", "incomplete commit"])
def test_the_timeout_releases_readers(obstacle: str) -> None:
    async def abandon(cluster: SimulatedCluster, client: Client, patch: pytest.MonkeyPatch) -> None:
        async with client.transaction("id", timeout_s=TIMEOUT_S) as transaction, connect(cluster.servers) as other:
            await transaction.send("t", b"late", partition=0)
            async with other.producer() as producer:
                await producer.send("t", b"plain", partition=0)
            await asyncio.sleep(TIMEOUT_S + (1 if obstacle == "none" else 12))
            assert await values(other, partitions=[0]) == [b"first", b"plain"]
            patch.undo()

    async def story(cluster: SimulatedCluster, client: Client) -> None:
        with pytest.MonkeyPatch.context() as patch:
            if obstacle == "incomplete commit":
                refuse_markers_of_partition_2(patch)
            await commit(client, b"first")
            if obstacle == "lost report":
                patch.setattr(transactions, "send_or_refuse", refuse)
            with pytest.raises(TransactionAborted):
                await abandon(cluster, client, patch)
        await commit(client, b"next")
        assert sorted(await values(client)) == [b"first"] * 3 + [b"next"] * 3 + [b"plain"]

    with_client(story, is_distant=True)
