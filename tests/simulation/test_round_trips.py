"""What a distant cluster costs a client, in round trips of virtual time. All machines are equally far apart."""

import asyncio

import pytest

from ottla.client.client import Client, connect

from . import loop
from .clients import ROUND_TRIP_S, values, with_client
from .world import SimulatedCluster

pytestmark = pytest.mark.slow

PASSWORD = "a password that is long enough"


def round_trips(cluster: SimulatedCluster, since_s: float) -> float:
    return (cluster.loop.now - since_s) / ROUND_TRIP_S


def add_tls_handshakes(cluster: SimulatedCluster) -> None:
    """Give each connection the round trip of TLS 1.3, which the simulator lacks."""
    plain = cluster.loop.network.connect

    async def with_handshake(*arguments):
        await asyncio.sleep(ROUND_TRIP_S)
        return await plain(*arguments)

    cluster.loop.network.connect = with_handshake


def test_a_new_client_sends_and_reads_in_a_group() -> None:
    async def story(cluster: SimulatedCluster, client: Client) -> None:
        await client.admin.add_user("ann", PASSWORD, is_super=True)
        async with client.consumer("t", group="first") as consumer:  # creates the topic of offsets
            await consumer.poll(timeout_s=2)
        add_tls_handshakes(cluster)
        for number in range(3):
            began_s = cluster.loop.now
            async with connect(cluster.servers, user="ann", password=PASSWORD) as new, new.producer() as producer:
                await producer.send("t", b"x", partition=number)
                assert round_trips(cluster, began_s) < 9.5  # 8, and up to one until the followers fetch
            async with connect(cluster.servers, user="ann", password=PASSWORD) as new:
                began_s = cluster.loop.now
                async with new.consumer("t", group=f"g{number}") as consumer:
                    assert await consumer.poll(timeout_s=5)
                    assert round_trips(cluster, began_s) < 6.5

    with_client(story, is_distant=True, secured=True)


def test_a_transaction_over_three_partitions(monkeypatch) -> None:
    monkeypatch.setattr(loop, "EXECUTOR_DELAY_S", (0.000_05, 0.000_1))  # syncs are no round trips

    async def story(cluster: SimulatedCluster, client: Client) -> None:
        counts = []  # the first two create the topic of transactions and the streams between the nodes
        for pause_s in [0] * 8 + [0.02, 0.05, 0.1, 0.3, 1, 70]:
            await asyncio.sleep(pause_s)
            began_s = cluster.loop.now
            async with client.transaction("id") as transaction:
                for number in range(3):
                    transaction.send_nowait("t", b"x", partition=number)
            counts.append(round(round_trips(cluster, began_s), 1))
        assert max(counts[2:]) < 5, counts
        assert max(counts[3:8]) < 4.4, counts
        assert len(await values(client)) == 3 * len(counts)

    with_client(story, is_distant=True)


def test_a_burst_and_its_consumer_move_megabytes_in_each_round_trip() -> None:
    async def story(cluster: SimulatedCluster, client: Client) -> None:
        async with client.producer() as producer:
            await producer.send("t", b"first", partition=0)
            began_s = cluster.loop.now
            for _ in range(1600):
                producer.send_nowait("t", bytes(10_000), partition=0)
        assert round_trips(cluster, began_s) < 24
        began_s = cluster.loop.now
        assert len(await values(client)) == 1601
        assert round_trips(cluster, began_s) < 12

    with_client(story, is_distant=True)
