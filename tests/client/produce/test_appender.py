"""Records that join an open batch directly are cheap, and follow the same rules as the first record of a batch."""

import asyncio
import gc
import inspect
import pickle
import weakref
from collections.abc import AsyncIterator
from types import MappingProxyType

import pytest

from ottla.client import Client, OttlaError, connect, murmur2, partition_for_key
from ottla.client.serializers import Unframed
from ottla.client.testing import cluster
from ottla.common.compiled import IS_COMPILED
from tests.client.fake_broker import FakeCluster
from tests.helpers.calls import counted_calls


@pytest.fixture
async def brokers() -> AsyncIterator[FakeCluster]:
    async with FakeCluster() as fake:
        fake.create("t", 3)
        yield fake


@pytest.fixture
async def client(brokers: FakeCluster) -> AsyncIterator[Client]:
    async with connect(brokers.servers) as connected:
        await connected.cluster.topic("t")
        yield connected


@pytest.mark.parametrize("headers", [None, {"h": b"v"}, [("h", b"v")]])
async def test_only_the_first_record_of_a_batch_reaches_the_accumulator(client, headers) -> None:
    pytest.importorskip("opentelemetry.trace")  # as web frameworks do, without configuring it
    keys = [b"%d" % number for number in range(500)]
    async with client.producer() as producer:
        await producer.send("t", b"")
        with counted_calls() as calls:
            futures = [producer.send_nowait("t", key * 3, key, headers) for key in keys]
    assert [future.result().partition for future in futures] == [partition_for_key(key, 3) for key in keys]
    assert calls["Accumulator.append"] == (0 if IS_COMPILED else 3)
    per_record = [name for name, count in calls.items() if count >= len(keys) and "EventLoop" not in name]
    assert len(per_record) <= (1 if IS_COMPILED else 14), per_record


async def test_a_timestamp_in_a_smaller_unit_fails_no_other_record() -> None:
    with cluster() as servers:
        async with connect(servers) as client, client.producer(on_error="log") as producer:
            await client.admin.create_topic("t", partitions=1)
            await producer.send("t", b"")
            times = None, 17 * 10**14, None, 17 * 10**17, None
            futures = [producer.send_nowait("t", b"", timestamp_ms=time_ms) for time_ms in times]
            outcomes = await asyncio.gather(*futures, return_exceptions=True)
    assert [None if isinstance(each, OttlaError) else each.offset for each in outcomes] == [1, None, 2, None, 3]


async def test_records_are_decoded_without_a_call_for_each(client) -> None:
    async with client.producer() as producer:
        for number in range(500):
            producer.send_nowait("t", bytes(number % 150), b"%d" % number, {"h": b"%d" % (number * IS_COMPILED)})
    async with client.consumer("t") as consumer:
        with counted_calls() as calls:
            assert len(await anext(consumer.batches(500, 60))) == 500
    assert max(calls.values()) < 400, calls.most_common(3)


async def test_subclasses_of_bytes_and_str_are_accepted_and_mutable_buffers_are_not(client, brokers) -> None:
    text, data = type("Text", (str,), {}), type("Data", (bytes,), {})
    async with client.producer() as producer:
        for _ in range(2):
            producer.send_nowait(text("t"), data(b"v"), data(b"k"), MappingProxyType({text("é"): data(b"h")}))
        for wrong in (bytearray(b"k"), memoryview(b"k"), "k"):
            for arguments in ((wrong, b"k"), (b"v", wrong), (b"v", b"k", {"h": 7 if wrong == "k" else wrong})):
                with pytest.raises(TypeError, match="not bytes"):
                    producer.send_nowait("t", *arguments)
    stored = brokers.topics["t"].partitions[partition_for_key(b"k", 3)].records()
    assert [record[2:] for record in stored] == [(b"k", b"v", (("é", b"h"),))] * 2


async def test_another_thread_cannot_join_an_open_batch(client) -> None:
    async with client.producer(linger_ms=60_000) as producer:
        producer.send_nowait("t", b"v", b"k")
        with pytest.raises(OttlaError, match="without an event loop"):
            await asyncio.to_thread(producer.send_nowait, "t", b"v", b"k")


async def test_no_record_overtakes_one_that_waits_for_its_schema(client) -> None:
    waiting = Unframed(b"second")
    waiting.framed = lambda: asyncio.sleep(0, b"second")
    async with client.producer() as producer:
        futures = [producer.send_nowait("t", value, b"k") for value in (b"first", waiting, b"third")]
    assert [future.result().offset for future in futures] == [0, 1, 2]


async def test_new_metadata_apply_while_a_batch_is_open(client, brokers) -> None:
    async with client.producer(linger_ms=60_000, partitioner=lambda _, count: count - 1) as producer:
        before = producer.send_nowait("t", b"v", b"k")
        brokers.topics["t"].partitions.append(brokers.create("other").partitions[0])
        await client.cluster.refresh()
        after = producer.send_nowait("t", b"v", b"k")
    assert (before.result().partition, after.result().partition) == (2, 3)


@pytest.mark.parametrize("key", [None, b"k"])
async def test_an_idle_producer_keeps_no_acknowledged_record(client, key) -> None:
    async with client.producer() as producer:
        future = weakref.ref(producer.send_nowait("t", b"v", key))
        await producer.flush()
        await client.cluster.refresh()  # meanwhile the sender's tasks end
        gc.collect()
        assert future() is None


@pytest.mark.parametrize("function", [murmur2, partition_for_key])
def test_public_functions_are_python_functions(function) -> None:
    assert inspect.isfunction(function)
    assert pickle.loads(pickle.dumps(function)) is function
