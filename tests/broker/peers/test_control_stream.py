"""The controller's end of a broker's control stream. It closes a stream whose broker reads no answers."""

import asyncio

from ottla.broker.network.node_connections import ControlStream
from ottla.broker.peers import controller_channel as control
from ottla.log.model import BrokerEpoch, BrokerId
from ottla.raft.controller.sessions import Heartbeat, HeartbeatResult
from ottla.wire.frames import Opcode
from ottla.wire.stream import WRITE_BUFFER_BYTES, WebSocketStream
from tests.wire.fake_transport import FakeHttp, FakeTransport, give
from tests.wire.reference_frames import encode

ANSWER = HeartbeatResult(active=True, leader_id=BrokerId(1), commit_index=7, fenced=False, draining=False)


class FullTransport(FakeTransport):
    """A transport whose peer reads nothing. Above the limit, a writer is asked to wait."""

    def write(self, data: bytes) -> None:
        super().write(data)
        if len(self.written) > WRITE_BUFFER_BYTES and self.protocol is not None:
            self.protocol.pause_writing()


class FakeController:
    def __init__(self) -> None:
        self.open: list[BrokerEpoch] = []

    def heartbeat(self, beat: Heartbeat) -> HeartbeatResult:
        return ANSWER

    def stream_opened(self, broker: BrokerId, epoch: BrokerEpoch) -> None:
        self.open.append(epoch)

    def stream_closed(self, broker: BrokerId, epoch: BrokerEpoch) -> None:
        self.open.remove(epoch)


async def test_a_broker_that_reads_no_heartbeat_responses_is_disconnected(monkeypatch) -> None:
    monkeypatch.setattr("ottla.broker.network.node_connections.RESPONSE_TIMEOUT_S", 0.001)
    transport, controller = FullTransport(), FakeController()
    stream = WebSocketStream(transport, FakeHttp(), message_bytes_max=1 << 20)  # type: ignore[arg-type]
    transport.protocol = stream
    conversation = ControlStream(stream, controller, BrokerId(2))  # type: ignore[arg-type]
    serving = asyncio.create_task(conversation.run())
    await asyncio.sleep(0)
    beat = control.encode(1, control.BrokerHeartbeatRequest(Heartbeat(BrokerId(2), BrokerEpoch(5), 0)))
    give(stream, encode(Opcode.BINARY, beat, b"\1\2\3\4"))
    assert controller.open == [BrokerEpoch(5)]
    while transport.reading:
        give(stream, encode(Opcode.BINARY, beat, b"\1\2\3\4"))
    assert len(transport.written) < WRITE_BUFFER_BYTES + 1000, "what is not taken does not pile up"
    await asyncio.wait_for(serving, 10)
    assert controller.open == []


async def test_a_request_that_fails_unexpectedly_ends_the_stream() -> None:
    """The broker then asks on another stream at once, instead of waiting for an answer that never comes."""
    transport, controller = FakeTransport(), FakeController()
    stream = WebSocketStream(transport, FakeHttp(), message_bytes_max=1 << 20)  # type: ignore[arg-type]
    transport.protocol = stream
    conversation = ControlStream(stream, controller, BrokerId(2))  # type: ignore[arg-type]
    serving = asyncio.create_task(conversation.run())
    await asyncio.sleep(0)
    give(stream, encode(Opcode.BINARY, control.encode(1, control.BarrierRequest()), b"\1\2\3\4"))  # it has no barrier()
    while not transport.written:
        await asyncio.sleep(0)
    assert transport.written[0] & 0x0F == Opcode.CLOSE
    transport.abort()
    await asyncio.wait_for(serving, 10)
