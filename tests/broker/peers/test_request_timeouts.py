"""A question to another node ends with its answer, or after a limit of time."""

import asyncio
import math
from types import SimpleNamespace

import pytest

from ottla.broker.peers.controller_channel import LinkLost
from ottla.broker.peers.node_streams import RESPONSE_TIMEOUT_S, RpcChannel
from tests.wire.virtual_time import on_virtual_time


class FakeStream:
    def __init__(self) -> None:
        self.progress = SimpleNamespace(moved_at_s=lambda: -math.inf)

    def deliver(self, on_message, on_end) -> None:
        self.on_message = on_message

    def send(self, message) -> None:
        pass


def test_only_the_request_without_a_response_fails() -> None:
    async def run() -> None:
        stream = FakeStream()
        link = RpcChannel(stream, lambda number, question: b"", lambda frame: (frame[0], "yes"), "the other")
        first = asyncio.create_task(link.call("?"))
        await asyncio.sleep(RESPONSE_TIMEOUT_S / 2)
        second = asyncio.create_task(link.call("?"))
        with pytest.raises(LinkLost, match="the other does not answer"):
            await asyncio.wait_for(first, RESPONSE_TIMEOUT_S)
        stream.on_message(b"\x01")  # too late
        stream.on_message(b"\x02")
        assert await second == "yes"
        assert not len(link._deadlines)

    on_virtual_time(run())


def test_a_request_waits_for_as_long_as_a_transfer_moves() -> None:
    async def run() -> None:
        stream, now_s = FakeStream(), asyncio.get_running_loop().time
        stops_s = now_s() + 3 * RESPONSE_TIMEOUT_S
        stream.progress.moved_at_s = lambda: min(now_s(), stops_s)
        link = RpcChannel(stream, lambda number, question: b"", lambda frame: (frame[0], "yes"), "the other")
        with pytest.raises(LinkLost):
            await link.call("?")
        assert now_s() == pytest.approx(stops_s + RESPONSE_TIMEOUT_S)

    on_virtual_time(run())
