"""A stream survives a transfer that moves, however slowly, and ends soon after its peer falls silent."""

import asyncio
import math
import socket

import pytest

from ottla.common.system import IS_LINUX, TcpActivity
from ottla.wire import progress
from ottla.wire.frames import Opcode
from ottla.wire.progress import TransferProgress, stall_timeout
from tests.helpers.polling import until

from .fake_transport import give
from .reference_frames import encode
from .server_end import End
from .virtual_time import on_virtual_time


async def carry(one: End, other: End, seconds: int) -> None:
    """Be a link of 10 kB/s in each direction, with an unlimited buffer."""
    for _ in range(10 * seconds):
        await asyncio.sleep(0.1)
        for source, target in ((one, other), (other, one)):
            data, source.transport.written = source.transport.written[:1000], source.transport.written[1000:]
            give(target.stream, bytes(data))


@pytest.mark.parametrize("client", [False, True])
@pytest.mark.parametrize("count", [1, 200])
def test_a_ping_behind_a_slow_transfer_does_not_end_the_stream(client: bool, count: int) -> None:
    async def run() -> None:
        sender, receiver = End(ping_interval_s=2, client=client), End(client=not client)
        receiver.deliver()
        for _ in range(count):
            sender.stream.send(bytes(300_000 // count))
        async with (
            stall_timeout(2, sender.stream.progress.moved_at_s),
            stall_timeout(2, receiver.stream.progress.moved_at_s),
        ):
            await carry(sender, receiver, 31)
        assert len(receiver.messages) == count
        assert not sender.transport.aborted

        sender.stream.send(bytes(300_000))
        await carry(sender, receiver, 5)
        await asyncio.sleep(3.1)
        assert sender.transport.aborted

    on_virtual_time(run())


def test_traffic_that_the_link_does_not_limit_extends_no_timeout() -> None:
    async def receive(end: End) -> None:
        frame = encode(Opcode.BINARY, bytes(100_000), None)
        for _ in range(30):
            give(end.stream, frame[:50_000])
            await asyncio.sleep(0.02)
            give(end.stream, frame[50_000:])
            await asyncio.sleep(0.08)

    async def run() -> None:
        end = End(client=True)
        end.deliver()
        with pytest.raises(TimeoutError):
            async with stall_timeout(2, end.stream.progress.moved_at_s):
                await receive(end)
        assert not end.sent_frames()

    on_virtual_time(run())


@pytest.mark.parametrize(
    ("bytes_per_s", "unsent_bytes", "is_kept"),
    [(1000, 1 << 20, True), (1000, 0, False), (0, 1 << 20, False)],
    ids=["slow link", "frozen peer", "black hole"],
)
def test_the_kernel_shows_progress_if_the_peer_reports_none(monkeypatch, bytes_per_s, unsent_bytes, is_kept) -> None:
    async def run() -> None:
        time = asyncio.get_running_loop().time
        monkeypatch.setattr(
            progress, "tcp_activity", lambda _: TcpActivity(int(time() * bytes_per_s), unsent_bytes, 0, math.inf)
        )
        end = End(ping_interval_s=2)
        end.transport.get_extra_info = {"socket": object()}.get
        await asyncio.sleep(60 if is_kept else 3.1)
        assert end.transport.aborted != is_kept

    on_virtual_time(run())


@pytest.mark.skipif(not IS_LINUX, reason="needs TCP_INFO")
async def test_a_real_socket_shows_progress_only_with_a_backlog() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, *server.getsockname())
        moving = TransferProgress(transport)
        transport.write(b"small")
        assert moving.sent_at_s() == -math.inf
        transport.write(bytes(8 << 20))
        await until(lambda: moving.sent_at_s() > -math.inf)
        transport.abort()
        await asyncio.sleep(0)
