"""The floor of HTTP."""

import asyncio
import gc
import socket
from typing import Any

from aiohttp import web
from msgspec.json import decode, encode

from .records import START_MS, orders


def serve_bare(listener: socket.socket) -> None:
    """The floor of HTTP: aiohttp handlers that parse and encode the same JSON, and store nothing."""
    value, readers = encode(orders(1)[0]), set[web.StreamResponse]()

    def row(offset: int) -> dict[str, Any]:
        data = {"key": {"type": "STRING", "data": "u1"}, "value": {"type": "JSON", "data": decode(value)}}
        return {"topic": "t", "partition": 0, "offset": offset, "timestamp": START_MS, **data, "headers": []}

    async def write(request: web.Request) -> web.Response:
        for reader in readers:
            await reader.write(b"id: 0:0\ndata: %b\n\n" % encode(row(0)))
        sizes = map(len, map(encode, decode(await request.read())))
        return web.Response(body=encode([{"topic": "t", "partition": 0, "offset": it, "timestamp": 0} for it in sizes]))

    async def read(request: web.Request) -> web.StreamResponse:
        limit = int(request.query.get("limit", 0))
        if "event" not in request.headers["accept"]:
            return web.Response(body=encode([row(at) for at in range(limit or 1)]))
        await (response := web.StreamResponse()).prepare(request)
        for at in range(0, limit, 200):
            await response.write(b"".join(b"id: 0:%d\ndata: %b\n\n" % (i, encode(row(i))) for i in range(at, at + 200)))
        readers.add(response)
        while not limit and request.transport is not None:
            await asyncio.sleep(0.5)
        readers.remove(response)
        return response

    (app := web.Application()).add_routes([web.get("/{path:.*}", read), web.route("*", "/{path:.*}", write)])
    gc.disable()
    web.run_app(app, sock=listener, print=None, access_log=None)
