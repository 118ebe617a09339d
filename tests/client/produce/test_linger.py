"""A record that somebody waits for lingers only while its connection is busy, and takes a short path of callbacks."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from ottla.client import Client, connect, sync
from ottla.client.testing import cluster
from ottla.protocol.produce import ProduceRequest
from tests.client.fake_broker import FakeCluster
from tests.helpers.calls import counted_calls
from tests.helpers.polling import until

pytestmark = pytest.mark.slow

FOREVER = {"linger_ms": 600_000, "delivery_timeout_s": 20}


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=1) as running:
        yield running


@pytest.fixture
async def brokers() -> AsyncIterator[FakeCluster]:
    async with FakeCluster(3) as fake:
        fake.create("t", 6)
        yield fake


@pytest.fixture
async def client(brokers: FakeCluster) -> AsyncIterator[Client]:
    async with connect(brokers.servers) as connected:
        yield connected


async def test_an_awaited_send_does_not_linger(servers) -> None:
    async with connect(servers) as client:
        for sender in (client.producer(**FOREVER), client.transaction("awaited", **FOREVER)):
            async with sender:
                for _ in range(2):  # the first record waits for metadata
                    await sender.send("awaited", b"v")
                    await sender.send_columns("awaited-columns", [b"v", b"w"])


def test_a_blocking_send_does_not_linger(servers) -> None:
    with sync.connect(servers) as client:
        for sender in (client.producer(**FOREVER), client.transaction("blocking", **FOREVER)):
            with sender:
                for _ in range(2):
                    sender.send("blocking", b"v")
                    sender.send_columns("blocking-columns", [b"v", b"w"])
                    sender.send_nowait("blocking-future", b"v").result()
                    assert sender.send_columns_nowait("blocking-future", [b"v"]).exception() is None


async def test_records_that_nobody_waits_for_still_linger(client, brokers) -> None:
    async with client.producer(**FOREVER) as producer:
        await producer.send("t", b"v", partition=0)
        for _ in range(3):
            producer.send_nowait("t", b"v", partition=0)
            await client.cluster.refresh()
        assert len(brokers.asked(ProduceRequest)) == 1
    assert len(brokers.asked(ProduceRequest)) == 2


@pytest.mark.parametrize("linger_ms", [1, 600_000])
async def test_behind_a_request_in_flight_an_awaited_record_lingers(client, brokers, linger_ms) -> None:
    producer = client.producer(linger_ms=linger_ms, on_error="log")
    await producer.send("t", b"v", partition=0)
    brokers.script.append("mute")
    sends = [asyncio.create_task(producer.send("t", b"unanswered", partition=0))]
    await until(lambda: len(brokers.asked(ProduceRequest)) == 2)
    sends.append(asyncio.create_task(producer.send("t", b"behind", partition=0)))
    await producer.send("t", b"to an idle broker", partition=1)
    if linger_ms == 1:
        assert (await sends[1]).offset == 2
    else:
        assert len(brokers.topics["t"].partitions[0].records()) == 2
    await producer.close(timeout_s=0)
    await asyncio.gather(*sends, return_exceptions=True)


async def test_many_tasks_share_requests(client, brokers) -> None:
    async with client.producer(**FOREVER) as producer:

        async def send(task: int) -> None:
            for number in range(10):
                await producer.send("t", b"v", b"%d-%d" % (task, number))

        await asyncio.gather(*map(send, range(200)))
    assert len(brokers.asked(ProduceRequest)) <= 3 * 13, "each round of the tasks needs one request for each broker"


async def test_the_work_of_a_send_is_small_and_does_not_grow_with_the_partitions(servers) -> None:
    async with connect(servers) as client, client.producer() as producer:
        await client.admin.create_topic("wide", partitions=30)
        await asyncio.gather(*(producer.send("wide", b"v", partition=number) for number in range(30)))
        with counted_calls() as calls:
            for _ in range(50):
                await producer.send("wide", b"v", b"k")
    assert calls["BaseEventLoop._run_once"] < 50 * 4
    assert calls["BaseEventLoop.create_task"] + calls["BaseEventLoop.call_at"] < 25
    assert calls["Accumulator._next"] < 50 * 5
