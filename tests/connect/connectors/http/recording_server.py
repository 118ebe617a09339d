"""An HTTP server that records the requests of a sink."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import web

from ottla.connect.tasks.pauses import PAUSES
from tests.helpers.ports import free_ports


class Server:
    """Has two origins. ``responses`` has a JSON document, or a status and headers, by path and query."""

    def __init__(self) -> None:
        self.ports = free_ports(2)
        self.origin, self.other = (f"http://127.0.0.1:{port}" for port in self.ports)
        self.responses: dict[str, Any] = {}
        self.requests: list[tuple[str, str, bytes]] = []
        self.headers: list[Any] = []

    async def take(self, request: web.BaseRequest) -> web.Response:
        self.requests.append((request.method, request.raw_path, await request.read()))
        self.headers.append(request.headers)
        found = self.responses.get(request.raw_path, {})
        if isinstance(found, tuple):
            return web.Response(status=found[0], headers=found[1], body=found[2] if found[2:] else b"[1]")
        return web.Response(body=found) if isinstance(found, bytes) else web.json_response(found)


@pytest.fixture
async def server(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Server]:
    monkeypatch.setenv("TOKEN", "s3cr3t-t0ken")
    made = Server()
    runner = web.ServerRunner(web.Server(made.take))
    await runner.setup()
    for port in made.ports:
        await web.TCPSite(runner, "127.0.0.1", port).start()
    yield made
    await runner.cleanup()
    PAUSES.clear()
