"""Opens the HTTP port of a worker."""

from contextlib import asynccontextmanager
from typing import Any

from aiohttp import web
from aiohttp.test_utils import TestServer

from ottla.client.cluster.worker_authentication import HttpAuthenticator
from ottla.connect.workers.groups import group_of
from ottla.connect.workers.rest.access import guard
from ottla.connect.workers.rest.problems import problems


@asynccontextmanager
async def worker(authenticator: HttpAuthenticator, secret: str | None) -> Any:
    """Open a worker's port without the worker."""
    site = web.Application(middlewares=[problems, guard(secret, authenticator, group_of())])

    async def handle(request: web.Request) -> web.Response:
        return web.Response()

    site.add_routes([web.get("/connectors", handle), web.put("/connectors", handle), web.get("/health", handle)])
    async with TestServer(site) as server:
        yield str(server.make_url("/connectors"))
