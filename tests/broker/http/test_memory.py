"""Requests get the same results while they wait for memory, or a retriable error, and leave nothing counted."""

import asyncio
import contextlib
import gzip
import json
import zlib

import pytest

from ottla.broker.http import memory
from ottla.client.client import connect
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.compression import Compression
from tests.broker.http.memory_budget import MB, RECORDS, body_of, exhausted, post, served, waiting
from tests.helpers.polling import until
from tests.processes.crowd import batch_of, kafka_produce, read_kafka

pytestmark = pytest.mark.slow


async def values(session, query: str = "limit=10000&type=STRING") -> list[str]:
    async with session.get(f"{RECORDS}?{query}") as response:
        return [record["value"]["data"] for record in await response.json()]


async def test_bodies_in_every_encoding_give_the_same_records(tmp_path) -> None:
    body = body_of(50, 30_000)

    async def chunked():
        for start in range(0, len(body), 7_001):
            yield body[start : start + 7_001]

    forms = [
        (body, "identity"),
        (chunked(), "identity"),
        (gzip.compress(body), "GZIP"),
        (gzip.compress(body[:999]) + gzip.compress(body[999:]), "gzip"),
        (zlib.compress(body), "deflate"),
        (zlib.compress(body, wbits=-15), "deflate"),
    ]
    async with served(tmp_path) as (_, session):
        for number, (data, encoding) in enumerate(forms):
            assert (await post(session, data, **{"Content-Encoding": encoding}))[0] == 200
            assert await values(session, f"from={50 * number}&type=STRING") == [f"{n:030000}" for n in range(50)]
        for data, encoding, status, text in (
            (gzip.compress(bytes(40 * MB)), "gzip", 413, "frame.bytes.max"),
            (gzip.compress(body)[:-20], "gzip", 400, "ends early"),
            (gzip.compress(body) + b"more", "gzip", 400, "cannot be decompressed"),
            (body, "compress", 415, "not gzip or deflate"),
        ):
            answered, problem = await post(session, data, **{"Content-Encoding": encoding})
            assert (answered, text in problem["detail"]) == (status, True)
        assert await values(session, "from=300") == []


@pytest.mark.parametrize(("purpose", "size"), [("incomplete_requests", MB), ("handlers", 5 * MB)])
async def test_a_write_waits_for_memory_or_is_refused_without_a_trace(tmp_path, monkeypatch, purpose, size) -> None:
    async with served(tmp_path) as (node, session):
        budget, body = node.budgets.memory, body_of(100, 10_000)
        with exhausted(budget, purpose, size):
            assert (await post(session, body_of(1, 10)))[0] == 200  # a small one does not wait
            with monkeypatch.context() as patch:
                patch.setattr(memory, "WAIT_S", 0.01)
                status, problem = await post(session, body + b" " * 50_000)
            assert (status, problem["code"], problem["retriable"], budget.refusals) == (
                503,
                "OTTLA-MEMORY-LIMIT",
                True,
                1,
            )
            writing = asyncio.create_task(post(session, body + b" " * 50_000))
            await until(lambda: waiting(budget, purpose))
        assert (await writing)[0] == 200
        assert len(await values(session)) == 101


@pytest.mark.parametrize(("purpose", "size"), [("handlers", 2 * MB), ("handlers", 13 * MB), ("decompression", 0)])
async def test_a_read_that_waits_for_memory_returns_all_its_records(tmp_path, purpose, size) -> None:
    async with served(tmp_path) as (node, session):
        await post(session, body_of(300, 10_000))
        budget = node.budgets.memory
        with exhausted(budget, purpose, size or MB // 4), exhausted(budget, purpose, size or MB // 64):
            reading = asyncio.create_task(values(session))
            await until(lambda: waiting(budget, purpose))
        assert await reading == [f"{n:010000}" for n in range(300)]


async def test_a_large_value_waits_for_memory_of_its_size(tmp_path) -> None:
    async with served(tmp_path) as (node, session), connect(f"127.0.0.1:{node.port}") as client:
        await client.admin.create_topic("t", config={"max.message.bytes": 9 * MB})
        await post(session, body_of(1, 5 * MB))
        with exhausted(node.budgets.memory, "handlers", 5 * MB):
            reading = asyncio.ensure_future(session.get(f"{RECORDS}/0/0/value"))
            await until(lambda: waiting(node.budgets.memory, "handlers"))
        assert await (await reading).read() == b"0" * (5 * MB)


async def test_event_streams_that_take_turns_get_every_record_once(tmp_path) -> None:
    async with served(tmp_path, inflight_bytes_max=8 * MB) as (node, session):
        await post(session, body_of(300, 20_000))

        async def offsets() -> list[int]:
            async with session.get(f"{RECORDS}?limit=300", headers={"Accept": "text/event-stream"}) as response:
                lines = (await response.read()).splitlines()
            return [json.loads(line[6:])["offset"] for line in lines if line.startswith(b"data: ")]

        with exhausted(node.budgets.memory, "decompression", MB):
            streams = asyncio.gather(*(offsets() for _ in range(4)))
            await until(lambda: waiting(node.budgets.memory, "decompression") == 4)
        assert await streams == [list(range(300))] * 4


async def test_a_budget_smaller_than_a_request_still_serves_every_protocol(tmp_path) -> None:
    async with served(tmp_path, inflight_bytes_max=100_000) as (node, session):
        results = await asyncio.gather(*(post(session, body_of(100, 10_000)) for _ in range(3)))
        assert [status for status, _ in results] == [200] * 3
        async with connect(f"127.0.0.1:{node.port}") as client, client.producer() as producer:
            await asyncio.gather(*(producer.send("t", b"s" * 200_000) for _ in range(10)))
            reader, writer = await asyncio.open_connection("127.0.0.1", node.kafka_port)
            with contextlib.closing(writer):
                writer.write(kafka_produce("t", batch_of(505_000)) * 2)
                assert [(await read_kafka(reader))[-22:-20] for _ in range(2)] == [bytes(2)] * 2
            async with client.consumer("t", start="earliest") as consumer:
                assert len([record async for record in consumer.read_to_end()]) == 410
        assert len(await values(session)) == 410


async def test_an_sdk_request_waits_for_memory_while_small_ones_pass(tmp_path) -> None:
    async with served(tmp_path) as (node, _), contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(connect(f"127.0.0.1:{node.port}")) for _ in range(2)]
        large, small = [await stack.enter_async_context(client.producer()) for client in clients]
        with exhausted(node.budgets.memory, "incomplete_requests", MB // 2):
            sending = asyncio.create_task(large.send("t", bytes(900_000)))
            await until(lambda: waiting(node.budgets.memory, "incomplete_requests"))
            assert (await small.send("t", b"small")).offset == 0
        assert (await sending).offset == 1


async def test_a_batch_that_decompresses_to_megabytes_is_validated_under_a_reservation(tmp_path) -> None:
    async with served(tmp_path) as (node, _), connect(f"127.0.0.1:{node.port}") as client:
        await client.admin.create_topic("t")
        builder = BatchBuilder(compression=Compression.ZSTD)
        builder.append(None, bytes(20 * MB), timestamp_ms=client.cluster.clock.now_ms())
        reader, writer = await asyncio.open_connection("127.0.0.1", node.kafka_port)
        with contextlib.closing(writer):
            with exhausted(node.budgets.memory, "decompression", 20 * MB):
                writer.write(kafka_produce("t", builder.build(), version=7))
                await until(lambda: waiting(node.budgets.memory, "decompression"))
            assert (await read_kafka(reader))[-30:-28] == bytes(2)
