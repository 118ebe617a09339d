"""A lazy future of ``send_nowait`` costs nothing if it is dropped, and is an ordinary asyncio future if it is used."""

import asyncio
import os
import warnings
import weakref
from collections.abc import AsyncIterator

import pytest

from ottla.client import DeliveryFailed, OttlaError, Producer, connect
from ottla.client.produce.waiters import LazyFuture
from ottla.protocol.error_codes import ErrorCode
from tests.client.fake_broker import FakeCluster


@pytest.fixture
async def brokers() -> AsyncIterator[FakeCluster]:
    async with FakeCluster() as fake:
        fake.create("t")
        yield fake


@pytest.fixture
async def producer(brokers: FakeCluster) -> AsyncIterator[Producer]:
    async with connect(brokers.servers) as client, client.producer(on_error="raise") as opened:
        await client.cluster.topic("t")
        yield opened


def send_some(producer: Producer, count: int = 4) -> list[asyncio.Future]:
    futures = [producer.send_nowait("t", b"v", timestamp_ms=10**12 + number) for number in range(count)]
    assert type(futures[-1]) is LazyFuture
    return futures


async def awaited(future):
    return await future


async def through_wait(future):
    (done,), _ = await asyncio.wait([future])
    return done.result()


async def through_callback(future):
    called = asyncio.Queue()
    future.add_done_callback(called.put_nowait)
    return (await called.get()).result()


USES = {
    "await": awaited,
    "wait": through_wait,
    "callback": through_callback,
    "wait_for": lambda future: asyncio.wait_for(future, 120),
    "shield": asyncio.shield,
    "ensure_future": asyncio.ensure_future,
    "as_completed": lambda future: next(iter(asyncio.as_completed([future]))),
}


@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("use", USES)
async def test_it_has_the_result_of_its_own_record(producer, use, is_late) -> None:
    futures = send_some(producer)
    if is_late:
        await producer.flush()
    assert await USES[use](futures[2]) == ("t", 0, 2, 10**12 + 2)
    assert isinstance(futures[3], asyncio.Future)
    assert "finished" in repr(futures[1])
    assert [each.offset for each in await asyncio.gather(*futures)] == [0, 1, 2, 3]


async def test_callbacks_run_in_the_order_of_the_records(producer) -> None:
    futures, called = send_some(producer), []
    for future in reversed(futures):
        future.add_done_callback(called.append)
    await producer.flush()
    assert called == futures


async def test_each_failure_is_counted_and_set_whether_or_not_the_future_was_used(producer, brokers, caplog) -> None:
    brokers.script.append(ErrorCode.POLICY_VIOLATION)
    futures = send_some(producer)
    assert not futures[1].done()
    assert futures[2].cancel()
    with pytest.raises(OttlaError) as raised:
        await producer.send("t", b"in the same batch")
    with pytest.raises(DeliveryFailed, match="4 records failed"):
        await producer.flush()
    assert [futures[number].exception() for number in (0, 1, 3)] == [raised.value] * 3
    assert futures[2].cancelled()
    assert "never retrieved" not in caplog.text


async def test_the_producer_keeps_no_unused_future_and_a_future_keeps_no_other(producer) -> None:
    first, dropped, kept = send_some(producer, 3)
    first, dropped = weakref.ref(first), weakref.ref(dropped)
    assert dropped() is None
    await producer.flush()
    assert (first(), kept.result().offset) == (None, 2)


def test_a_record_cannot_join_the_open_batch_of_a_loop_that_has_stopped_or_forked() -> None:
    def is_refused() -> bool:
        try:
            producer.send_nowait("t", b"v")
        except OttlaError as error:
            return error.code == "OTTLA-OTHER-LOOP"
        return False

    async def send_and_fork() -> int:
        await client.cluster.topic("t")
        send_some(producer)
        with warnings.catch_warnings(action="ignore"):
            child = os.fork()
        if not child:
            os._exit(0 if is_refused() else 1)
        return child

    with asyncio.Runner() as runner:
        brokers = runner.run(FakeCluster().__aenter__())
        brokers.create("t")
        client = connect(brokers.servers)
        producer = client.producer(linger_ms=600_000)
        assert os.waitpid(runner.run(send_and_fork()), 0)[1] == 0
        assert is_refused()
        runner.run(client.close())
        runner.run(brokers.__aexit__())
