"""Over a slow link the SDK moves each byte once, and it leaves a node that answers but has lost its roles."""

import asyncio

import pytest

from ottla.client.client import Client, connect
from ottla.client.cluster.metadata import Cluster
from ottla.common.tasks import cancel_and_wait

from .clients import leader_host, values, with_client
from .world import CLIENT, SimulatedCluster

pytestmark = pytest.mark.slow

VALUE, COUNT = bytes(50_000), 60
SIZE = len(VALUE) * COUNT
BITS_PER_S = 400_000  # the records need a minute


async def fill(client: Client, **options) -> None:
    async with client.producer(on_error="raise", **options) as producer:
        for number in range(COUNT):
            producer.send_nowait("t", VALUE, partition=number % 3)


@pytest.mark.parametrize("acks", ["all", 0])
def test_an_upload_is_sent_once(acks) -> None:
    async def story(cluster: SimulatedCluster, client: Client) -> None:
        cluster.limit_bandwidth(CLIENT, BITS_PER_S, incoming=False)
        async with connect(cluster.servers) as sender:
            await fill(sender, acks=acks, request_timeout_s=5)
        await asyncio.sleep(1)
        assert len(await values(client)) == COUNT
        assert cluster.bytes_carried(CLIENT) < 1.05 * SIZE

    with_client(story)


@pytest.mark.parametrize("rack", ["", "b1"])
def test_a_download_is_received_once(rack: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(cluster: SimulatedCluster, client: Client) -> None:
        await fill(client)
        await asyncio.sleep(1)
        cluster.limit_bandwidth(CLIENT, BITS_PER_S, outgoing=False)
        assert len(await values(client)) == COUNT
        assert SIZE < cluster.bytes_carried(rack or None, CLIENT) <= cluster.bytes_carried(None, CLIENT) < 1.05 * SIZE

    monkeypatch.setenv("OTTLA_CLIENT_RACK", rack)
    with_client(story)


def test_heartbeats_commits_and_lookups_succeed_beside_an_upload() -> None:
    async def story(cluster: SimulatedCluster, client: Client) -> None:
        await client.admin.create_topic("in", partitions=1)
        async with client.producer() as producer:
            await producer.send("in", b"x")
        lost = []
        options = {"protocol": "classic", "session_timeout_s": 10, "on_lost": lost.append}
        async with client.consumer("in", group="g", **options) as consumer, client.queue("in", group="q") as queue:
            assert await consumer.poll(timeout_s=10)
            job = await queue.take()
            cluster.limit_bandwidth(CLIENT, BITS_PER_S, incoming=False)
            upload = asyncio.create_task(fill(client))
            await asyncio.sleep(1)
            lookup = asyncio.create_task(client.get("t", b"none"))
            await asyncio.sleep(35)
            async with asyncio.timeout(5):
                await consumer.commit({("in", 0): 1})
                await job.ack()
                await client.admin.create_topic("other")
            await upload
            assert await lookup is None
        assert not lost

    with_client(story)


def test_large_jobs_are_delivered_once() -> None:
    async def story(cluster: SimulatedCluster, client: Client) -> None:
        await fill(client)
        cluster.limit_bandwidth(CLIENT, BITS_PER_S, outgoing=False)
        attempts = []

        async def handle(job) -> None:
            attempts.append(job.attempt)

        async with client.queue("t", group="q") as queue:
            running = asyncio.create_task(queue.run(handle, concurrency=COUNT))
            await cluster.until(lambda: len(attempts) >= COUNT, "handled", 200)
            await asyncio.sleep(40)
            await cancel_and_wait(running)
        assert attempts == [1] * COUNT

    with_client(story)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_readers_leave_a_node_that_is_cut_off_from_the_others(role: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(cluster: SimulatedCluster, client: Client) -> None:
        await client.admin.create_topic("one", partitions=1, replication=3, config={"key.index": "true"})
        leader = await leader_host(client, "one", 0)
        sick = leader if role == "leader" else next(host for host in cluster.hosts if host != leader)
        address = cluster.members[sick].address
        async with (
            connect(address) as reader,
            connect(address) as worker,
            connect(address) as writer,
            reader.consumer("one", rack="" if role == "leader" else sick) as consumer,
            worker.queue("one", group="q") as queue,
            writer.producer() as producer,
        ):
            reads = asyncio.gather(consumer.poll(timeout_s=99), queue.take(), worker.get("one", b"k", wait_s=99))
            await asyncio.sleep(1)
            cluster.isolate(sick)
            async with asyncio.timeout(20):
                await producer.send("one", b"x", key=b"k")
                assert [each.value for each in await reads] == [b"x"] * 3

    monkeypatch.setattr(Cluster, "_leave_for_any", lambda *_: None)
    with_client(story)
