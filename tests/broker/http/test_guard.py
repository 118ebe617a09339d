"""The guard of the port limits silent connections, and their number."""

import asyncio
import contextlib
from typing import Any

import pytest
import uvloop
from aiohttp import web

from ottla.broker.network import http_listener as guard_module
from ottla.broker.network.http_listener import ConnectionLimiter, limiter_middleware
from ottla.raft.peers.session import has_proved
from tests.helpers.polling import until


class Gate:
    """A server behind the guard."""

    def __init__(self, *, connections_max: int = 2, handshake_s: float = 60, **more: Any) -> None:
        self.guard: ConnectionLimiter | None = None
        self.app = web.Application(middlewares=[limiter_middleware(lambda: self.guard, lambda it: it.path == "/waits")])
        self.app.router.add_get("/internal/node", self.be_node)
        self.app.router.add_get("/waits", self.wait)
        self.app.router.add_get("/changes", self.wait)
        self.waiting: asyncio.Queue[asyncio.Task] = asyncio.Queue()
        self.app.router.add_get("/{tail:.*}", self.hello)
        self.limits = {"connections_max": connections_max, "handshake_s": handshake_s, **more}
        self.writers: list[asyncio.StreamWriter] = []

    async def hello(self, request: web.Request) -> web.Response:
        return web.Response(text="hello")

    async def wait(self, request: web.Request) -> web.Response:
        self.waiting.put_nowait(asyncio.current_task())
        return await asyncio.Future()

    async def be_node(self, request: web.Request) -> web.Response:
        has_proved()
        return web.Response(text="welcome")

    async def __aenter__(self) -> "Gate":
        self.runner = web.AppRunner(self.app, access_log=None, shutdown_timeout=0.1)
        await self.runner.setup()
        self.guard = ConnectionLimiter(self.runner.server, **self.limits)
        self.listener = await asyncio.get_running_loop().create_server(self.guard, "127.0.0.1", 0)
        self.port = self.listener.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *_: object) -> None:
        for writer in self.writers:
            writer.close()
        self.listener.close()
        await self.runner.cleanup()

    async def connect(self, host: str = "127.0.0.1") -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port, local_addr=(host, 0))
        self.writers.append(writer)
        return reader, writer

    async def get(self, path: str = "/", host: str = "127.0.0.1") -> tuple[asyncio.StreamReader, bytes]:
        reader, writer = await self.connect(host)
        writer.write(f"GET {path} HTTP/1.1\r\nHost: h\r\n\r\n".encode())
        return reader, await reader.readline()


async def ends(reader: asyncio.StreamReader) -> None:
    with contextlib.suppress(ConnectionError):
        await asyncio.wait_for(reader.read(), 10)


@pytest.mark.parametrize("sent", [b"", b"GET / HTTP/1.1\r\nHost: h\r\n"])
async def test_a_connection_that_never_finishes_a_request_is_closed(sent):
    async with Gate(handshake_s=0.02) as gate:
        reader, writer = await gate.connect()
        writer.write(sent)
        await ends(reader)


async def test_one_that_spoke_is_not(monkeypatch):
    async with Gate(handshake_s=60) as gate:
        _reader, line = await gate.get()
        assert b"200" in line
        assert gate.guard._silent == {}


async def test_a_connection_over_the_limit_gets_an_error_and_node_streams_are_still_accepted():
    async with Gate(connections_max=2) as gate:
        for _ in range(2):
            assert b"200" in (await gate.get())[1]
        reader, line = await gate.get()
        assert b"503" in line
        assert b"OTTLA-TOO-MANY-CONNECTIONS" in await asyncio.wait_for(reader.read(), 10)
        assert b"200" in (await gate.get("/internal/raft"))[1]


async def test_beyond_the_reserve_nobody_comes_in(monkeypatch):
    monkeypatch.setattr(guard_module, "RESERVED_FOR_NODES", 0)
    async with Gate(connections_max=1) as gate:
        assert b"200" in (await gate.get())[1]
        reader, line = await gate.get("/internal/node")
        assert b"503" in line
        await ends(reader)
        assert len(gate.runner.server.connections) == 1


async def test_a_slot_is_free_again_once_a_connection_ends():
    async with Gate(connections_max=1) as gate:
        await gate.get()
        gate.writers[0].close()
        await gate.writers[0].wait_closed()
        while gate.runner.server.connections:
            await asyncio.sleep(0)
        assert b"200" in (await gate.get())[1]


async def test_a_request_ends_with_its_connection_unless_it_must_be_finished(monkeypatch):
    monkeypatch.setattr(guard_module, "ABANDONED_S", 0)
    async with Gate() as gate:
        tasks = []
        for path in ("/changes", "/waits"):
            _, writer = await gate.connect()
            writer.write(f"GET {path} HTTP/1.1\r\nHost: h\r\n\r\n".encode())
            tasks.append(await gate.waiting.get())
            writer.close()
        await asyncio.wait(tasks, timeout=30, return_when=asyncio.FIRST_COMPLETED)
        assert [task.cancelled() for task in tasks] == [False, True]
        assert [b"200" in (await gate.get())[1] for _ in range(3)] == [True, True, False]
        tasks[0].cancel()


@pytest.mark.parametrize("path", ["/internal/raft", "/health/live", ""])
async def test_unauthenticated_clients_cannot_use_up_the_slots_of_nodes(monkeypatch, path):
    """Connections without a proof are closed first, beginning with the address that has the most."""
    monkeypatch.setattr(guard_module, "RESERVED_FOR_NODES", 4)
    async with Gate(connections_max=1) as gate:
        assert b"200" in (await gate.get())[1]
        nodes = [await gate.get("/internal/node") for _ in range(5)]
        other, _ = await gate.get("/internal/raft", "127.0.0.2")  # a node that has not proved the secret yet
        strangers = [await (gate.get(path) if path else gate.connect()) for _ in range(20)]
        assert b"200" in (await gate.get("/internal/node"))[1]
        await ends(strangers[0][0])
        assert not any(reader.at_eof() for reader, _ in [*nodes, (other, b"")])
        assert b"200" in (await gate.get("/health/live"))[1]
        assert b"503" in (await gate.get())[1]


async def test_a_new_client_over_the_quota_of_its_address_learns_when_to_retry():
    async with Gate(over_quota_s=lambda host: 2.5 if host == "127.0.0.2" else 0.0) as gate:
        assert b"200" in (await gate.get())[1]
        reader, line = await gate.get(host="127.0.0.2")
        assert b"429" in line
        assert b"Retry-After: 3" in await asyncio.wait_for(reader.read(), 10)
        assert b"200" in (await gate.get("/internal/raft", "127.0.0.2"))[1]


def test_uvloop_reports_them_too(monkeypatch):
    """Nodes run on uvloop, whose transports are of another class."""
    uvloop.run(test_beyond_the_reserve_nobody_comes_in(monkeypatch))


async def test_a_request_that_arrives_as_its_connection_is_lost_is_dropped_without_an_error():
    async with Gate() as gate:
        await gate.get()
        [handler] = gate.runner.server.connections
        await until(lambda: handler._waiter is not None)
        task, protocol = handler._task_handler, handler.transport.get_protocol()
        handler.data_received(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
        protocol.connection_lost(None)
        await asyncio.wait([task])
        assert task.cancelled()
