"""A transactional id stays usable if a power loss has left its coordinator behind its partitions."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import pytest

from ottla.broker.coordinator.transaction import coordinator
from ottla.client.client import Client, connect
from ottla.client.errors import TransactionAborted
from ottla.log.directory import manager

from .clients import values
from .signals import check
from .world import CLIENT, SimulatedCluster

pytestmark = pytest.mark.slow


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


@pytest.mark.parametrize("open_in_partition", [False, True])
@pytest.mark.parametrize("open_at_coordinator", [False, True])
def test_a_restarted_producer_commits_again(open_at_coordinator, open_in_partition, monkeypatch):
    warnings = []
    monkeypatch.setattr(manager, "FLUSH_SECONDS", 10_000.0)
    monkeypatch.setattr(coordinator, "log", SimpleNamespace(warning=lambda event, **_: warnings.append(event)))

    async def until_power_loss(cluster: SimulatedCluster, client: Client) -> None:
        await client.admin.create_topic("t", 1, config={"flush": "ack"})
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

    async def story(cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client:
            await until_power_loss(cluster, client)
        await start(cluster)
        await asyncio.sleep(10)
        async with connect(cluster.servers) as client:
            # The markers of an abort show that the coordinator is behind. The next attempt meets the eviction.
            for _ in range(0 if open_at_coordinator else 2):
                with pytest.raises(TransactionAborted):
                    await commit(client, b"aborted")
            await commit(client, b"after")
            assert await values(client) == [b"before"] * 21 + [b"after"]

    async def as_client(cluster: SimulatedCluster) -> None:
        await start(cluster)
        await cluster.loop.spawn(CLIENT, story(cluster))

    check(as_client, 1, brokers=1)
    assert warnings == ["transaction.coordinator_behind"]
