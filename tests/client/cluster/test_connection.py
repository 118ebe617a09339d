"""A connection limits its unanswered requests, and sends the waiting ones in their order."""

import asyncio

import pytest

from ottla.client.cluster import connection as module
from ottla.client.cluster.connection import Connection, ConnectionLost
from ottla.protocol.frames import JOINED_BYTES_MAX, decode_request, encode_frame
from ottla.protocol.metadata import MetadataRequest
from ottla.protocol.produce import ProduceRequest, ProduceResponse


class FakeStream:
    writable = True
    closed = False
    close_code = None

    def __init__(self) -> None:
        self.sent = []

    def deliver(self, on_message, on_end) -> None:
        self.on_message, self.on_end = on_message, on_end

    def send(self, *parts) -> None:
        self.sent.append(decode_request(b"".join(parts)))

    def handle(self, index: int) -> None:
        self.on_message(encode_frame(self.sent[index].correlation_id, ProduceResponse(())))

    @property
    def names(self) -> str:
        return "".join(frame.message.topics[0] for frame in self.sent)


async def turns() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


@pytest.fixture
def stream(monkeypatch) -> FakeStream:
    monkeypatch.setattr(module, "IN_FLIGHT_MAX", 2)
    return FakeStream()


def ask(connection: Connection, name: str) -> asyncio.Task:
    return asyncio.create_task(connection.request(MetadataRequest((name,)), timeout_s=60))


async def test_requests_beyond_the_limit_wait_and_keep_their_order(stream):
    connection = Connection(stream, "node")
    tasks = {name: ask(connection, name) for name in "abcde"}
    await turns()
    assert stream.names == "ab"
    stream.handle(0)
    tasks["f"] = ask(connection, "f")  # it begins when there is room, before the waiting ones wake up
    await turns()
    assert stream.names == "abc"
    tasks["d"].cancel()
    tasks["b"].cancel()  # a request that is given up makes room too
    await turns()
    assert stream.names == "abce"
    stream.handle(2)
    await turns()
    assert stream.names == "abcef"
    stream.handle(3)
    stream.handle(4)
    await asyncio.gather(*(tasks[name] for name in "acef"))
    assert connection.idle


async def test_waiting_requests_fail_with_the_connection(stream):
    connection = Connection(stream, "node")
    tasks = [ask(connection, name) for name in "abcde"]
    await turns()
    stream.on_end()
    outcomes = await asyncio.wait_for(asyncio.gather(*tasks, return_exceptions=True), 10)
    assert [type(outcome) for outcome in outcomes] == [ConnectionLost] * 5
    assert stream.names == "ab"


@pytest.mark.parametrize("sizes", [(), (1,), (JOINED_BYTES_MAX,), (JOINED_BYTES_MAX + 1,), (5, 7)])
async def test_batches_of_any_size_follow_their_request(stream, sizes):
    batches = [memoryview(bytes([number + 1]) * size) for number, size in enumerate(sizes)]
    response = await Connection(stream, "node").send(ProduceRequest(-1, 0, ()), batches)
    assert bytes(stream.sent[0].body) == b"".join(batches)
    response.cancel()
