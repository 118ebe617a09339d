"""A coordinator that has lost its last records, as in an unclean election, keeps its transactional ids usable.

To lose them while the partitions keep theirs, these tests exempt its topic from the syncs, and cut the power.
"""

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import pytest

from ottla.broker.api.transactions import TransactionsApi
from ottla.broker.coordinator.transaction import coordinator
from ottla.broker.coordinator.transaction.markers import MarkerSender
from ottla.broker.replication import log_configs
from ottla.client.client import Client, connect
from ottla.client.errors import CommitUnknown, TransactionAborted
from ottla.log.directory import flusher
from ottla.protocol.transactions import EndTransactionRequest

from .clients import values
from .signals import check
from .world import CLIENT, SimulatedCluster

pytestmark = pytest.mark.slow

TIMEOUT_S = 30
STATE = coordinator.TRANSACTION_TOPIC


async def commit(client: Client, value: bytes) -> None:
    async with client.transaction("id") as transaction:
        await transaction.send("t", value, partition=0)


async def start(cluster: SimulatedCluster) -> None:
    cluster.start_all()
    await cluster.until_ready()


async def sync_all_logs(cluster: SimulatedCluster) -> None:
    await asyncio.sleep(1)
    await cluster.stop("b1")
    await start(cluster)


def lose_unsynced_data(cluster: SimulatedCluster) -> None:
    cluster.kill("b1")
    member = cluster.members["b1"]
    member.storage = member.storage.crash(SimpleNamespace(randbelow=lambda limit: 0))


async def lose_power(cluster: SimulatedCluster, seconds: float) -> None:
    await asyncio.sleep(1)
    lose_unsynced_data(cluster)
    await asyncio.sleep(seconds)
    await start(cluster)


@pytest.fixture(autouse=True)
def rare_syncs(monkeypatch):
    monkeypatch.setattr(flusher, "FLUSH_SECONDS", 10_000.0)
    monkeypatch.setattr(log_configs, "INTERNAL_TOPICS", log_configs.INTERNAL_TOPICS - {STATE})


@pytest.fixture
def warnings(monkeypatch):
    events = []
    monkeypatch.setattr(coordinator, "log", SimpleNamespace(warning=lambda event, **_: events.append(event)))
    return events


def with_one_node(story) -> None:
    async def as_client(cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client:
            await client.admin.alter_broker_config(None, {"log.flush": "os"})
            await client.admin.create_topic("t", 1, config={"flush": "ack"})
            await story(cluster, client)

    async def run(cluster: SimulatedCluster) -> None:
        await start(cluster)
        await cluster.loop.spawn(CLIENT, as_client(cluster))

    check(run, 1, brokers=1)


async def commit_after_the_last_sync(cluster: SimulatedCluster, client: Client) -> None:
    """Commit a transaction that is still open in the synced part of its coordinator's log."""
    async with client.transaction("id", timeout_s=TIMEOUT_S) as transaction:
        await transaction.send("t", b"before", partition=0)
        await sync_all_logs(cluster)
        await asyncio.sleep(10)


@pytest.mark.parametrize("open_in_partition", [False, True])
@pytest.mark.parametrize("open_at_coordinator", [False, True])
def test_a_restarted_producer_commits_again(open_at_coordinator, open_in_partition, warnings):
    async def until_power_loss(cluster: SimulatedCluster, client: Client) -> None:
        async with client.transaction("id", timeout_s=600) as transaction:
            await transaction.send("t", b"before", partition=0)
            if open_at_coordinator:
                await sync_all_logs(cluster)
        if not open_at_coordinator:
            await sync_all_logs(cluster)
        for _ in range(20):
            await commit(client, b"before")
        with suppress(InterruptedError):
            async with client.transaction("id") as transaction:
                if open_in_partition:
                    await transaction.send("t", b"open", partition=0)
                await asyncio.sleep(1)
                lose_unsynced_data(cluster)
                raise InterruptedError

    async def story(cluster: SimulatedCluster, former: Client) -> None:
        await until_power_loss(cluster, former)
        await former.close()
        await start(cluster)
        await asyncio.sleep(10)
        async with connect(cluster.servers) as client:
            # The markers of an abort show that the coordinator is behind. The next attempt meets the eviction.
            for _ in range(0 if open_at_coordinator else 2):
                with pytest.raises(TransactionAborted):
                    await commit(client, b"aborted")
            await commit(client, b"after")
            assert await values(client) == [b"before"] * 21 + [b"after"]

    with_one_node(story)
    assert warnings == ["transaction.coordinator_behind"]


def test_a_repeated_marker_evicts_no_id(warnings, monkeypatch):
    async def write_twice(*arguments, write=MarkerSender._write):
        await write(*arguments)
        return await write(*arguments)

    async def story(cluster: SimulatedCluster, client: Client) -> None:
        await commit(client, b"first")
        await asyncio.sleep(1)
        assert warnings == []
        await commit(client, b"second")
        assert await values(client) == [b"first", b"second"]

    monkeypatch.setattr(MarkerSender, "_write", write_twice)
    with_one_node(story)


def test_the_timeout_of_a_former_transaction_lets_no_part_of_the_next_commit():
    async def continue_after_the_timeout(cluster: SimulatedCluster, client: Client, at_s: float) -> None:
        async with client.transaction("id", timeout_s=TIMEOUT_S) as transaction:
            await transaction.send("t", b"first", partition=0)
            await lose_power(cluster, 0)
            await asyncio.sleep(at_s - cluster.loop.now)
            await transaction.send("t", b"second", partition=0)

    async def story(cluster: SimulatedCluster, client: Client) -> None:
        at_s = cluster.loop.now + TIMEOUT_S + 3
        await commit_after_the_last_sync(cluster, client)
        with pytest.raises(TransactionAborted):
            await continue_after_the_timeout(cluster, client, at_s)
        assert await values(client) == [b"before"]

    with_one_node(story)


def test_a_commit_without_a_response_is_not_reported_as_aborted(monkeypatch):
    async def lose_response(api, request, handle=TransactionsApi.handle):
        response = await handle(api, request)
        if isinstance(request, EndTransactionRequest):
            await asyncio.Event().wait()
        return response

    async def story(cluster: SimulatedCluster, client: Client) -> None:
        await commit_after_the_last_sync(cluster, client)
        for _ in range(3):
            await commit(client, b"before")
        with monkeypatch.context() as patch:
            patch.setattr(TransactionsApi, "handle", lose_response)
            last = asyncio.create_task(commit(client, b"last"))
            await asyncio.sleep(1)
        await lose_power(cluster, TIMEOUT_S - 10)
        with pytest.raises(CommitUnknown, match="has no producer"):
            await last
        assert await values(client) == [b"before"] * 4 + [b"last"]

    with_one_node(story)
