"""The stream of the SDK's requests: order, pipelining, limits, and bytes that are no request."""

import asyncio
import random

import aiohttp
import msgspec
import pytest
from msgspec.structs import replace

from ottla.broker.resources.memory_budget import MemoryBudget
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchRequest, FetchResponse
from ottla.protocol.frames import PREFIX, encode_frame
from ottla.protocol.nodes import DescribeNodeRequest
from ottla.protocol.produce import (
    InitProducerIdRequest,
    ProduceRequest,
    ProduceResponse,
    ProduceResult,
)
from ottla.protocol.requests import ErrorResponse

from ..small_quorum import TOPIC
from .stream_server import SETTINGS, StreamServer, answer, produce


async def ends_with_a_reason(ws) -> str:
    number, message, _ = await answer(ws)
    assert number == 0
    assert isinstance(message, ErrorResponse)
    assert message.error is ErrorCode.INVALID_REQUEST
    message_2 = await asyncio.wait_for(ws.receive(), 10)
    assert message_2.type in (aiohttp.WSMsgType.CLOSE, aiohttp.WSMsgType.CLOSED, aiohttp.WSMsgType.CLOSING)
    assert ws.close_code == aiohttp.WSCloseCode.UNSUPPORTED_DATA
    return message.message


async def test_requests_begin_in_order_and_responses_leave_as_they_complete():
    server = StreamServer()
    async with server.open() as ws:
        for number in (7, 8, 9):
            await ws.send_bytes(encode_frame(number, produce(number), [b"x" * number]))
        assert [(await server.api.next()).partitions[0].size for _ in range(3)] == [7, 8, 9]
        for place in (2, 0, 1):
            server.api.gates[place].set_result((ProduceResponse(()), []))
            assert (await answer(ws))[0] == (7, 8, 9)[place]


async def test_batches_follow_their_response():
    server = StreamServer()
    async with server.open() as ws:
        await ws.send_bytes(encode_frame(1, FetchRequest(0, 0, 100, (FetchPartition(TOPIC, 0, 0),))))
        await server.api.next()
        server.api.gates[0].set_result((FetchResponse(()), [b"ab", b"c"]))
        assert await answer(ws) == (1, FetchResponse(()), b"abc")


async def test_no_response_to_acks_none():
    server = StreamServer()
    async with server.open() as ws:
        await ws.send_bytes(encode_frame(1, produce(acks=0), [b"xyz"]))
        await ws.send_bytes(encode_frame(2, DescribeNodeRequest()))
        await server.api.next()
        await server.api.next()
        server.api.gates[0].set_result((ProduceResponse(()), []))
        assert (await answer(ws))[0] == 2


async def test_a_bug_in_a_handler_fails_the_request_and_the_stream_continues():
    server = StreamServer()
    async with server.open() as ws:
        for number in (1, 2):
            await ws.send_bytes(encode_frame(number, DescribeNodeRequest()))
            await server.api.next()
        server.api.gates[0].set_exception(RuntimeError("oh"))
        number, message, _ = await answer(ws)
        assert (number, message.error) == (1, ErrorCode.UNKNOWN_SERVER_ERROR)
        server.api.gates[1].set_result((ProduceResponse(()), []))
        assert (await answer(ws))[0] == 2


def framed(header: bytes) -> bytes:
    return PREFIX.pack(4 + len(header), len(header)) + header


def bad_frames() -> list[bytes]:
    """Return frames without a readable number, so that no answer could name their request."""
    good = encode_frame(1, produce(), [b"xyz"])
    rng = random.Random(5)
    header = b"\x92\x01" + b"\x91" * 5000  # nested deeper than any message
    return [
        b"",
        b"\0",
        good[:-1],
        good + b"!",
        good[:12],
        PREFIX.pack(4, 2**32 - 1),
        PREFIX.pack(4, 0),
        framed(header),
        framed(msgspec.msgpack.encode(("one", ["describe-node"]))),
        framed(msgspec.msgpack.encode((0, ["no such request"]))),
        framed(msgspec.msgpack.encode((-1, ["no such request"]))),
        framed(msgspec.msgpack.encode((True, ["no such request"]))),
        framed(msgspec.msgpack.encode({"a": 1})),
        framed(b""),
        *(rng.randbytes(rng.randrange(1, 60)) for _ in range(6)),
    ]


@pytest.mark.parametrize("frame", bad_frames(), ids=range(len(bad_frames())))
async def test_an_invalid_request_is_reported_and_ends_the_stream(frame):
    server = StreamServer()
    async with server.open() as ws:
        await ws.send_bytes(frame)
        await ends_with_a_reason(ws)
        await asyncio.wait_for(server.over.wait(), 10)
        assert server.api.gates == []


def bad_messages() -> list[bytes]:
    """Return frames with the number 7 that contain no request."""
    number = 7
    return [
        encode_frame(number, produce(4), [b"xyz"]),
        encode_frame(number, produce(2), [b"xyz"]),
        encode_frame(number, InitProducerIdRequest(), [b"xyz"]),
        encode_frame(number, ProduceResponse(())),
        framed(msgspec.msgpack.encode((number, ["no such request"]))),
        framed(msgspec.msgpack.encode((number, ["produce", "all", 1000, []]))),
        framed(msgspec.msgpack.encode((number,))),
        framed(msgspec.msgpack.encode((number, ["produce", -1, 1000, [["x", -1, 5]]]))),
    ]


@pytest.mark.parametrize("frame", bad_messages(), ids=range(len(bad_messages())))
async def test_a_message_that_is_no_request_gets_an_error_and_the_stream_continues(frame):
    server = StreamServer()
    async with server.open() as ws:
        for _ in range(10):  # more than may be under way at once
            await ws.send_bytes(frame)
            number, message, _ = await answer(ws)
            assert (number, message.error) == (7, ErrorCode.INVALID_REQUEST)
            assert message.message
        assert server.api.gates == []
        await ws.send_bytes(encode_frame(8, DescribeNodeRequest()))
        await server.api.next()
        server.api.gates[0].set_result((ProduceResponse(()), []))
        assert (await answer(ws))[0] == 8
    await asyncio.wait_for(server.total.idle(), 10)


async def test_a_text_frame_is_reported_and_ends_the_stream():
    server = StreamServer()
    async with server.open() as ws:
        await ws.send_str("hello")
        message = await asyncio.wait_for(ws.receive(), 10)
        assert (message.data, message.extra) == (1003, "a stream carries binary frames only")


async def test_a_frame_over_the_limit_closes_with_the_code_for_it():
    server = StreamServer()
    async with server.open() as ws:
        await ws.send_bytes(b"x" * (SETTINGS.frame_bytes_max + 1))
        await asyncio.wait_for(ws.receive(), 10)
        assert ws.close_code == aiohttp.WSCloseCode.MESSAGE_TOO_BIG
        await asyncio.wait_for(server.over.wait(), 10)


@pytest.mark.parametrize("request_", [encode_frame(1, DescribeNodeRequest()), encode_frame(1, produce(), [b"xyz"])])
async def test_what_was_begun_ends_with_the_stream(request_: bytes):
    server = StreamServer()
    async with server.open() as ws:
        await ws.send_bytes(request_)
        await server.api.next()
        await ws.send_bytes(b"hello")
        await ends_with_a_reason(ws)
        await asyncio.wait_for(server.over.wait(), 10)
        assert server.api.gates[0].cancelled()
        await asyncio.wait_for(server.total.idle(), 10)


async def read_again_once(server: StreamServer, ws, free) -> None:
    """Check that the stream is not read until ``free`` has been called."""
    await ws.send_bytes(encode_frame(99, DescribeNodeRequest()))
    for _ in range(20):
        await asyncio.sleep(0)
    assert server.api.begun.empty(), "a full stream is not read"
    free()
    assert isinstance(await server.api.next(), DescribeNodeRequest)


@pytest.mark.parametrize("produces", [False, True])
async def test_too_many_requests_stop_the_reading(produces: bool):
    server = StreamServer()
    request, batches = (produce(), [b"xyz"]) if produces else (DescribeNodeRequest(), [])
    async with server.open() as ws:
        for number in range(SETTINGS.stream_requests_max):
            await ws.send_bytes(encode_frame(number, request, batches))
            await server.api.next()
        await read_again_once(server, ws, lambda: server.api.gates[2].set_result((ProduceResponse(()), [])))


async def test_too_many_bytes_of_one_stream_stop_its_reading():
    server = StreamServer(replace(SETTINGS, stream_inflight_bytes_max=100))
    async with server.open() as ws:
        await ws.send_bytes(encode_frame(1, produce(200), [b"x" * 200]))
        await server.api.next()
        await read_again_once(server, ws, lambda: server.api.gates[0].set_result((ProduceResponse(()), [])))


async def test_too_many_bytes_of_all_streams_stop_the_reading():
    server = StreamServer(total=100)
    server.total.take(90)
    async with server.open() as ws:
        await ws.send_bytes(encode_frame(1, produce(200), [b"x" * 200]))
        await server.api.next()
        await read_again_once(server, ws, lambda: server.api.gates[0].set_result((ProduceResponse(()), [])))


async def test_a_full_disk_queue_stops_the_reading():
    server = StreamServer()
    server.disk.room.clear()
    async with server.open() as ws:
        await ws.send_bytes(encode_frame(1, produce(acks=0), [b"xyz"]))
        await server.api.next()
        await read_again_once(server, ws, server.disk.room.set)


async def test_idle_consumers_keep_no_producer_from_being_read():
    server = StreamServer(total=1 << 20)
    async with server.open() as ws:
        poll = FetchRequest(60_000, 1, 1 << 22, (FetchPartition(TOPIC, 0, 0),))
        for number in range(3):
            await ws.send_bytes(encode_frame(number, poll))
            await server.api.next()
        await ws.send_bytes(encode_frame(9, produce(), [b"xyz"]))
        assert isinstance(await server.api.next(), ProduceRequest)


async def test_a_client_that_never_reads_is_dropped_and_its_memory_given_back():
    server = StreamServer(replace(SETTINGS, stream_send_timeout_ms=50))
    async with server.open() as ws:
        for number in range(3):
            await ws.send_bytes(encode_frame(number, FetchRequest(0, 0, 1 << 22, (FetchPartition(TOPIC, 0, 0),))))
            await server.api.next()
        ws._response.connection.transport.pause_reading()
        for gate in server.api.gates:
            gate.set_result((FetchResponse(()), [b"x" * (8 << 20)]))
        await asyncio.wait_for(server.over.wait(), 10)
        await asyncio.wait_for(server.total.idle(), 10)


async def test_a_produce_response_counts_until_the_client_reads_it():
    server = StreamServer(replace(SETTINGS, stream_send_timeout_ms=50))
    long = ProduceResponse((ProduceResult(TOPIC, 0, ErrorCode.NONE, message="x" * (8 << 20)),))
    async with server.open() as ws:
        for number in range(3):
            await ws.send_bytes(encode_frame(number, produce(), [b"xyz"]))
            await server.api.next()
        ws._response.connection.transport.pause_reading()
        for gate in server.api.gates:
            gate.set_result((long, []))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert server.total.used
        await asyncio.wait_for(server.over.wait(), 10)
        await asyncio.wait_for(server.total.idle(), 10)


async def test_budgets():
    budget = MemoryBudget(10)
    budget.take(9)
    await budget.wait()
    budget.take(9)
    waiting = asyncio.ensure_future(budget.wait())
    idle = asyncio.ensure_future(budget.idle())
    budget.give(8)
    await asyncio.sleep(0)
    assert not waiting.done()
    budget.give(1)
    await waiting
    assert not idle.done()
    budget.give(9)
    await idle


async def test_a_stream_that_cannot_be_read_again_ends():
    server = StreamServer()
    server.disk.room.clear()
    server.disk.wait_for_capacity = lambda: 1 / 0
    async with server.open() as ws:
        await ws.send_bytes(encode_frame(1, produce(acks=0), [b"xyz"]))
        await asyncio.wait_for(server.over.wait(), 10)
