"""Pieces of files reach a socket completely and in their order, however little room it has."""

import asyncio
import itertools
import os
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest import mock

import pytest

from ottla.broker.tls.contexts import load
from ottla.log.environment.file_region import FileRegion
from ottla.log.environment.page_cache import PageLoader
from ottla.log.environment.storage import SystemStorage
from ottla.log.environment.system_file import SystemFile
from ottla.wire.zero_copy import PROBE_BYTES, MessagePart, PartWriter
from tests.helpers.certificates import node_files
from tests.helpers.eviction import evict

TIME_S = 30
SIZE = 3_000_000


@pytest.fixture
def file(tmp_path: Path) -> SystemFile:
    stored = SystemStorage().open(tmp_path / "records", create=True)
    stored.append(os.urandom(SIZE))
    return stored


def whole(parts: list[MessagePart]) -> bytes:
    return b"".join(part.read() if isinstance(part, FileRegion) else part for part in parts)


class Writing(asyncio.Protocol):
    """Has the writer of a connection, and passes flow control on to it."""

    def connection_made(self, transport) -> None:
        self.has_room = asyncio.Event()
        self.writer = PartWriter(transport, self.has_room.set)
        self.pause_writing, self.resume_writing = self.writer.pause, self.writer.resume


def writer_of(transport: asyncio.Transport) -> PartWriter:
    return transport.get_protocol().writer


@asynccontextmanager
async def connected() -> AsyncIterator[tuple[asyncio.Transport, socket.socket]]:
    """Yield a transport and the peer's socket, from which nothing reads yet."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        transport, _ = await asyncio.get_running_loop().create_connection(Writing, *server.getsockname())
        peer, _ = server.accept()
        with peer:
            yield transport, peer
        transport.abort()


async def received(peer: socket.socket, size: int) -> bytes:
    peer.setblocking(False)
    data = bytearray()
    async with asyncio.timeout(TIME_S):
        while len(data) < size and (more := await asyncio.get_running_loop().sock_recv(peer, 1 << 20)):
            data += more
    return bytes(data)


@pytest.mark.parametrize("waiting", [b"", bytes(12_000_000)], ids=["empty buffer", "full buffer"])
async def test_parts_arrive_in_order(file: SystemFile, waiting: bytes) -> None:
    async with connected() as (transport, peer):
        transport.write(waiting)
        assert bool(transport.get_write_buffer_size()) is bool(waiting)
        parts = [b"head", file.piece(5, 40_000), b"", file.piece(100, SIZE - 100), bytes(12_000_000), file.piece(0, 9)]
        wanted = waiting + whole(parts)
        writer_of(transport).write(parts)
        writer_of(transport).write([b"next"])
        assert await received(peer, len(wanted) + 4) == wanted + b"next"


async def test_an_evicted_piece_is_loaded_before_it_is_sent(file: SystemFile) -> None:
    loader = PageLoader(asyncio.to_thread, itertools.count().__next__)
    async with connected() as (transport, peer), asyncio.timeout(TIME_S):
        writer, parts = writer_of(transport), [b"head", loader.attempt(file.piece, 0, SIZE)]
        wanted = whole(parts) + b"next"
        evict(file)
        writer.write(parts)
        writer.resume()  # of an earlier message
        assert (writer.is_full, loader.loads, len(parts[1])) == (True, 1, SIZE)
        writer.write([b"next"])
        assert await received(peer, len(wanted)) == wanted
        await transport.get_protocol().has_room.wait()


async def test_pieces_for_a_slow_reader_stay_in_their_file(file: SystemFile) -> None:
    async with connected() as (transport, peer), asyncio.timeout(TIME_S):
        limits, writer = transport.get_write_buffer_limits(), writer_of(transport)
        parts = [part for _ in range(5) for part in (b"head", file.piece(0, SIZE))]
        wanted, data = whole(parts), b""
        writer.write(parts)
        assert writer.is_full
        while len(data) < len(wanted):
            assert transport.get_write_buffer_size() <= PROBE_BYTES
            data += await received(peer, 1)
        await transport.get_protocol().has_room.wait()
        assert (data == wanted, writer.is_full, transport.get_write_buffer_limits()) == (True, False, limits)


async def test_the_end_of_a_message_does_not_wait_for_the_next_one(file: SystemFile) -> None:
    async with connected() as (transport, peer):
        parts = [b"head", file.piece(0, 40_000), b"tail", b""]
        wanted = whole(parts)
        PartWriter(transport).write(parts)
        assert peer.recv(len(wanted), socket.MSG_DONTWAIT | socket.MSG_WAITALL) == wanted


async def test_a_file_that_was_closed_and_removed_is_sent(file: SystemFile, tmp_path: Path) -> None:
    async with connected() as (transport, peer):
        piece, wanted, descriptor = file.piece(0, SIZE), file.read(0, SIZE), file.descriptor
        file.close()
        SystemStorage().remove(tmp_path / "records")
        other = SystemStorage().open(tmp_path / "other", create=True)
        assert other.descriptor != descriptor
        writer_of(transport).write([piece])
        assert await received(peer, SIZE) == wanted
        del piece
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(descriptor)
        other.close()


async def test_a_file_that_was_cut_ends_the_connection(file: SystemFile) -> None:
    async with connected() as (transport, peer):
        piece = file.piece(0, SIZE)
        file.truncate(SIZE - 1)
        file.append(b"x")
        PartWriter(transport).write([b"head", piece])
        assert transport.is_closing()
        assert await received(peer, SIZE) == b"head"


async def test_the_remains_of_a_failed_write_can_be_cut_off_meanwhile(file: SystemFile) -> None:
    async with connected() as (transport, peer):
        piece, wanted = file.piece(0, SIZE), file.read(0, SIZE)
        file.append(b"half a batch")
        file.truncate(SIZE)
        writer_of(transport).write([piece])
        assert await received(peer, SIZE) == wanted


async def test_nothing_is_sent_after_the_end(file: SystemFile) -> None:
    async with connected() as (transport, _):
        descriptor = transport.get_extra_info("socket").fileno()
        transport.abort()
        await asyncio.sleep(0)
        with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as other:
            accepted, _ = server.accept()
            with accepted:
                assert descriptor in (server.fileno(), other.fileno(), accepted.fileno())
                PartWriter(transport).write([b"head", file.piece(0, 40_000)])
                other.shutdown(socket.SHUT_WR)
                accepted.shutdown(socket.SHUT_WR)
                assert (accepted.recv(10), other.recv(10)) == (b"", b"")


async def test_over_tls_pieces_are_encrypted(file: SystemFile, tmp_path: Path) -> None:
    loaded = load(node_files(tmp_path))
    accepted: asyncio.Future[asyncio.StreamWriter] = asyncio.get_running_loop().create_future()
    server = await asyncio.start_server(
        lambda _, writer: accepted.set_result(writer), "127.0.0.1", 0, ssl=loaded.server
    )
    async with server, asyncio.timeout(TIME_S):
        context = ssl.create_default_context(cadata=(loaded.ca or b"").decode())
        address = server.sockets[0].getsockname()
        reader, writer = await asyncio.open_connection(*address, ssl=context, server_hostname="127.0.0.1")
        parts = [b"head", file.piece(0, SIZE)]
        wanted = whole(parts)
        PartWriter((await accepted).transport).write(parts)
        assert await reader.readexactly(len(wanted)) == wanted
        writer.close()
        (await accepted).close()


@pytest.mark.parametrize("waiting", [b"", bytes(12_000_000)], ids=["sent", "read"])
async def test_a_file_that_fails_ends_one_connection_and_then_notifies_its_readers(
    file: SystemFile, waiting: bytes
) -> None:
    async with connected() as (transport, peer):
        transport.write(waiting)
        os.ftruncate(file.descriptor, 50_000)  # the disk has lost the rest
        writer_of(transport).write([b"head", file.piece(40_000, 40_000)])
        assert len(await received(peer, len(waiting) + SIZE)) < len(waiting) + 40_000
        assert transport.is_closing()
    with pytest.raises(OSError, match="shorter"):
        file.piece(40_000, 40_000)
    assert file.piece(0, 40_000) == file.read(0, 40_000)


def test_a_transport_gets_no_empty_part() -> None:
    transport = mock.Mock(**{"is_closing.return_value": False})
    PartWriter(transport).write([b"head", b"", b"records", b""])
    transport.writelines.assert_called_once_with([b"head", b"records"])
