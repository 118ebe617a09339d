"""One port for plain text and TLS serves both, limits waiting clients, and sends the last answers when it stops."""

import asyncio
import hashlib
import itertools
import os
import socket
import ssl
import time
from contextlib import AsyncExitStack, suppress
from itertools import accumulate
from pathlib import Path
from typing import Any, cast

import pytest

from ottla.broker.tls.contexts import LoadedCertificate, load
from ottla.common.system import IS_LINUX
from ottla.log.environment.page_cache import PageLoader
from ottla.log.environment.storage import SystemStorage
from ottla.wire.port import HANDSHAKES_AT_ONCE, UNPROVED_MAX, Port, PortLimits
from ottla.wire.tls import DRAIN_INTERVAL, has_tls, server_certificate
from tests.helpers.calls import counted_calls
from tests.helpers.certificates import node_files
from tests.helpers.eviction import evict
from tests.helpers.polling import until

TIME_S = 30


@pytest.fixture(scope="module")
def loaded(tmp_path_factory: pytest.TempPathFactory) -> LoadedCertificate:
    return load(node_files(tmp_path_factory.mktemp("certificates")))


class Echo(asyncio.Protocol):
    """Answers each message with itself, and remembers the server's view of the connection."""

    def __init__(self, made: list["Echo"]) -> None:
        made.append(self)
        self.losses: list[Exception | None] = []

    def connection_lost(self, error: Exception | None) -> None:
        self.losses.append(error)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.has_tls, self.certificate = has_tls(transport), server_certificate(transport)

    def data_received(self, data: bytes) -> None:
        self.transport.write(data)


class Served(AsyncExitStack):
    """A port that answers with echoes."""

    def __init__(self, loaded: LoadedCertificate, **options: Any) -> None:
        super().__init__()
        self.loaded = loaded
        self.made: list[Echo] = []
        self.failed: list[Exception] = []
        self.port = Port(lambda: Echo(self.made), on_failed=lambda _, error: self.failed.append(error), **options)

    async def __aenter__(self) -> "Served":
        self.number = await self.port.open("127.0.0.1", 0)
        self.callback(self.port.close)
        return self

    def accept_tls(self) -> None:
        self.port.accept_tls(lambda: self.loaded.server)

    async def connect(self, *, tls: bool = False) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        context = ssl.create_default_context(cadata=(self.loaded.ca or b"").decode()) if tls else None
        reader, writer = await asyncio.open_connection("127.0.0.1", self.number, ssl=context)
        self.callback(writer.close)
        return reader, writer


async def echoes(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, output: bytes = b"hello") -> bool:
    writer.write(output)
    async with asyncio.timeout(TIME_S):
        return await reader.readexactly(len(output)) == output


def hello_of_a_client() -> bytes:
    """Return the first message of a TLS handshake."""
    sent, context = ssl.MemoryBIO(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client = context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="localhost")
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    return sent.read()


def connect_with_another_ca(port: int) -> None:
    with socket.create_connection(("127.0.0.1", port)) as connection:
        ssl.create_default_context().wrap_socket(connection, server_hostname="localhost")


async def test_one_port_serves_both_and_connections_from_before_continue(loaded: LoadedCertificate) -> None:
    async with Served(loaded) as served:
        early = await served.connect()
        assert await echoes(*early)
        served.accept_tls()
        served.accept_tls()
        plain = await served.connect()
        assert await echoes(*plain)
        private = await served.connect(tls=True)
        for connection in (early, plain, private):
            assert await echoes(*connection, b"x" * 200_000)
        assert [each.has_tls for each in served.made] == [False, False, True]
        shown = private[1].get_extra_info("ssl_object").getpeercert(binary_form=True)
        assert [each.certificate for each in served.made] == [b"", b"", hashlib.sha256(shown).digest()]
        assert server_certificate(private[1].transport) == served.made[-1].certificate


@pytest.mark.parametrize("passes", range(6))
async def test_a_connection_made_during_the_change_is_served(loaded: LoadedCertificate, passes: int) -> None:
    async with Served(loaded) as served:
        with socket.create_connection(("127.0.0.1", served.number)) as client:
            client.setblocking(False)
            for _ in range(passes):
                await asyncio.sleep(0)
            served.accept_tls()
            reader, writer = await asyncio.open_connection(sock=client.dup())
            served.callback(writer.close)
            assert await echoes(reader, writer)


@pytest.mark.parametrize("passes", range(6))
async def test_a_connection_made_during_closing_ends(loaded: LoadedCertificate, passes: int) -> None:
    async with Served(loaded) as served:
        with socket.create_connection(("127.0.0.1", served.number)) as client:
            client.setblocking(False)
            for _ in range(passes):
                await asyncio.sleep(0)
            served.port.close()
            for _ in range(6):
                await asyncio.sleep(0)
            for echo in served.made:
                echo.transport.close()
            with suppress(ConnectionResetError):
                async with asyncio.timeout(TIME_S):
                    assert await asyncio.get_running_loop().sock_recv(client, 1) == b""


async def test_half_a_hello_costs_nothing_and_delays_nobody(loaded: LoadedCertificate) -> None:
    hello = hello_of_a_client()
    async with Served(loaded) as served:
        served.accept_tls()
        halves = [await served.connect() for _ in range(60)]
        for number, (_, writer) in enumerate(halves):
            writer.write(hello[: 1 + number * (len(hello) - 2) // 59])
        assert await echoes(*await served.connect(tls=True))
        assert len(served.made) == 1
        reader, writer = halves[0]
        for byte in hello[1:]:
            writer.write(bytes([byte]))
            await asyncio.sleep(0)
        async with asyncio.timeout(TIME_S):
            assert await reader.readexactly(1) == b"\x16", "the server's hello"


async def test_a_silent_client_is_closed_and_so_is_the_oldest_of_too_many(loaded: LoadedCertificate) -> None:
    async with Served(loaded, first_s=0.05) as served:
        served.accept_tls()
        reader, _ = await served.connect()
        async with asyncio.timeout(TIME_S):
            assert await reader.read() == b""
    async with Served(loaded, waiting_max=2) as served:
        served.accept_tls()
        first, second, third = [await served.connect() for _ in range(3)]
        async with asyncio.timeout(TIME_S):
            assert await first[0].read() == b""
        assert await echoes(*second)
        assert await echoes(*third)


async def test_a_crowd_begins_a_few_handshakes_in_each_pass_of_the_loop(
    loaded: LoadedCertificate, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop, passes, begun, begin = asyncio.get_running_loop(), 0, list[int](), Port._begin

    def count() -> None:
        nonlocal passes
        passes += 1
        loop.call_soon(count)

    def note(port: Port, sock: Any, context: Any) -> None:
        begun.append(passes)
        begin(port, sock, context)

    monkeypatch.setattr(Port, "_begin", note)
    async with Served(loaded) as served:
        served.accept_tls()
        waiting = [await served.connect() for _ in range(30)]
        await until(lambda: len(served.port._silent) == 30)
        for _, writer in waiting:
            writer.write(hello_of_a_client())
        count()
        await until(lambda: len(begun) == 30)
    assert max(map(begun.count, begun)) <= HANDSHAKES_AT_ONCE < 30


class Reads(asyncio.BufferedProtocol):
    """Remembers the size of each delivery."""

    def __init__(self) -> None:
        self.buffer = bytearray(1 << 18)
        self.sizes: list[int] = []

    def get_buffer(self, sizehint: int) -> bytearray:
        return self.buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.sizes.append(nbytes)


async def test_tls_delivers_a_backlog_in_one_call_and_a_small_message_with_one_read(loaded: LoadedCertificate) -> None:
    async with Served(loaded) as served:
        served.accept_tls()
        reader, writer = await served.connect(tls=True)
        assert await echoes(reader, writer)
        transport, reads = served.made[0].transport, Reads()
        transport.set_protocol(reads)

        async def deliver(*sizes: int) -> list[int]:
            transport.pause_reading()
            reads.sizes.clear()
            for size in sizes:
                writer.write(bytes(size))
            sock = transport.get_extra_info("socket")
            await until(lambda: len(peek(sock)) > sum(sizes))
            transport.resume_reading()
            await until(lambda: sum(reads.sizes) == sum(sizes))
            return reads.sizes

        def peek(sock: ssl.SSLSocket) -> bytes:
            with suppress(BlockingIOError):
                return socket.socket.recv(sock, 1 << 20, socket.MSG_PEEK)
            return b""

        assert await deliver(17_000, 17_000, 17_000) == [51_000]
        assert await deliver(10, 17_000) == [17_010]  # a frame's header may be a record of its own
        assert await deliver(10, 10, 10) == [30]
        with counted_calls() as calls:
            for _ in range(DRAIN_INTERVAL):
                assert await deliver(10) == [10]
        assert calls["SSLSocket.read"] == DRAIN_INTERVAL + 1
        assert await deliver(10, 10, 10) == [30]


async def test_tls_sends_parts_and_pieces_in_order_at_the_pace_of_the_reader(
    loaded: LoadedCertificate, tmp_path: Path
) -> None:
    async with Served(loaded) as served, asyncio.timeout(TIME_S):
        served.accept_tls()
        reader, writer = await served.connect(tls=True)
        assert await echoes(reader, writer)
        file, changing = SystemStorage().open(tmp_path / "records", create=True), bytearray(b"before")
        served.callback(file.close)
        file.append(stored := os.urandom(9_000_000))
        parts = [
            b"a",
            b"",
            b"b" * 20_000,
            piece := file.piece(1, 8_999_999),
            changing,
            *[b"cd"] * 20_000,
            file.piece(0, 5),
        ]
        served.made[0].transport.writelines(parts)
        changing[:] = b"after!"
        assert len(piece) > 4_000_000  # most of it has not been read
        wanted = b"a" + b"b" * 20_000 + stored[1:] + b"before" + b"cd" * 20_000 + stored[:5]
        assert await reader.readexactly(len(wanted)) == wanted


async def test_tls_keeps_small_messages_that_the_socket_does_not_accept(loaded: LoadedCertificate) -> None:
    async with Served(loaded) as served:
        served.accept_tls()
        reader, writer = await served.connect(tls=True)
        assert await echoes(reader, writer)
        transport, sent = served.made[0].transport, bytearray()
        while transport.get_write_buffer_size() < 50_000 and len(sent) < 1 << 26:
            transport.write(message := os.urandom(3_000))
            sent += message
        transport.close()
        async with asyncio.timeout(TIME_S):
            assert hashlib.sha256(await reader.read()).digest() == hashlib.sha256(sent).digest()


async def test_tls_delivers_a_record_that_is_larger_than_the_buffer(loaded: LoadedCertificate) -> None:
    async with Served(loaded) as served:
        served.accept_tls()
        reader, writer = await served.connect(tls=True)
        assert await echoes(reader, writer)
        reads = Reads()
        reads.buffer = bytearray(100)
        served.made[0].transport.set_protocol(reads)
        writer.write(bytes(250))
        await until(lambda: sum(reads.sizes) == 250)
        assert reads.sizes == [100, 100, 50]


async def test_tls_loads_an_evicted_piece_before_it_is_sent(loaded: LoadedCertificate, tmp_path: Path) -> None:
    async with Served(loaded) as served, asyncio.timeout(TIME_S):
        served.accept_tls()
        reader, writer = await served.connect(tls=True)
        assert await echoes(reader, writer)
        file = SystemStorage().open(tmp_path / "records", create=True)
        served.callback(file.close)
        file.append(stored := os.urandom(500_000))
        loader = PageLoader(asyncio.to_thread, itertools.count().__next__)
        piece = loader.attempt(file.piece, 0, len(stored))
        evict(file)
        served.made[0].transport.writelines([b"head", piece])
        served.made[0].transport.write(b"next")
        assert (loader.loads, len(piece)) == (1, len(stored))
        assert await reader.readexactly(len(stored) + 8) == b"head" + stored + b"next"


@pytest.mark.parametrize("tls", [False, True])
async def test_each_connection_is_counted_until_its_end(loaded: LoadedCertificate, tls: bool) -> None:
    counts: list[tuple[int, bool]] = []
    limits = PortLimits()
    limits.count = lambda change, *, has_tls: counts.append((change, has_tls))
    async with Served(loaded, limits=limits) as served:
        served.accept_tls()
        reader, writer = await served.connect(tls=tls)
        assert await echoes(reader, writer)
        assert counts == [(1, tls)]
        writer.close()
        await until(lambda: counts == [(1, tls), (-1, tls)])


@pytest.mark.slow
@pytest.mark.parametrize("tls", [False, True])
async def test_without_files_only_a_few_connections_wait_for_their_proof(loaded: LoadedCertificate, tls: bool) -> None:
    counts, nodes, limits = [], [], PortLimits()
    limits.count = lambda change, *, has_tls: counts.append(change)
    limits.is_short_of_files = limits.may_be_of_node = lambda descriptor: True
    limits.is_of_node = lambda transport: transport in nodes
    async with Served(loaded, limits=limits) as served:
        served.accept_tls()
        node = await served.connect(tls=tls)
        assert await echoes(*node)
        nodes.append(served.made[0].transport)
        for _ in range(2 * UNPROVED_MAX):
            assert await echoes(*await served.connect(tls=tls))
        assert await echoes(*node)
        assert max(accumulate(counts)) <= UNPROVED_MAX + 2


@pytest.mark.skipif(not IS_LINUX, reason="only Linux reports the age of a connection")
@pytest.mark.parametrize("is_short", [False, True])
async def test_without_files_a_long_wait_in_the_backlog_ends_a_connection(loaded, monkeypatch, is_short) -> None:
    monkeypatch.setattr("ottla.wire.port.BACKLOG_WAIT_S_MAX", 0)
    limits = PortLimits()
    limits.is_short_of_files = limits.may_be_of_node = lambda descriptor: is_short
    limits.refusal = b"503"
    async with Served(loaded, limits=limits) as served:
        waiting = socket.create_connection(("127.0.0.1", served.number))
        time.sleep(0.02)  # noqa: ASYNC251 - the port's event loop is busy
        reader, writer = await asyncio.open_connection(sock=waiting)
        served.callback(writer.close)
        async with asyncio.timeout(TIME_S):
            assert await reader.read() == b"" if is_short else await echoes(reader, writer)


async def test_a_server_that_closes_sends_everything_first(loaded: LoadedCertificate) -> None:
    async with Served(loaded) as served:
        served.accept_tls()
        reader, writer = await served.connect(tls=True)
        assert await echoes(reader, writer)
        transport = served.made[0].transport
        transport.write(b"x" * 8_000_000)
        transport.close()
        async with asyncio.timeout(TIME_S):
            assert len(await reader.read()) == 8_000_000


@pytest.mark.parametrize(
    "last", [b"", b"\x17\x03\x03\x00\x20" + bytes(8), b"\x17\x03\x03\x00\x20" + bytes(32)], ids=len
)
async def test_a_client_that_breaks_off_its_tls_has_only_disconnected(loaded: LoadedCertificate, last: bytes) -> None:
    """It ends without close_notify: between two records, within one, or after a damaged one."""
    async with Served(loaded) as served:
        served.accept_tls()
        reader, writer = await served.connect(tls=True)
        assert await echoes(reader, writer)
        os.write(writer.get_extra_info("socket").fileno(), last)
        writer.transport.abort()
        await until(lambda: served.made[0].losses)
        assert isinstance(served.made[0].losses[0], ConnectionError | None)


async def test_a_failed_handshake_is_reported(loaded: LoadedCertificate) -> None:
    async with Served(loaded) as served:
        served.accept_tls()
        with pytest.raises(ssl.SSLCertVerificationError):
            await asyncio.to_thread(connect_with_another_ca, served.number)
        await until(lambda: served.failed)
        assert isinstance(served.failed[0], ssl.SSLError)
        assert "UNKNOWN_CA" in str(served.failed[0].reason)


async def test_a_closed_port_refuses_connections(loaded: LoadedCertificate, tmp_path: Path) -> None:
    async with Served(loaded) as served:
        served.accept_tls()
        reader, _ = await served.connect()
        served.port.close()
        async with asyncio.timeout(TIME_S):
            assert await reader.read() == b""
        with pytest.raises(ConnectionRefusedError):
            await served.connect()
