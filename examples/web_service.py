"""A web service that stores an order and its payment together, or neither."""

import asyncio
import sys
from collections.abc import AsyncIterator

import msgspec
from aiohttp import web

import ottla.client as ottla

CLIENT = web.AppKey("client", ottla.Client)
LOCK = web.AppKey("lock", asyncio.Lock)


class Order(msgspec.Struct):
    """The body of a request."""

    id: str
    cents: int


async def place_order(request: web.Request) -> web.Response:
    """Respond with 201 once both records are committed."""
    try:
        order = msgspec.json.decode(await request.read(), type=Order)
    except msgspec.DecodeError as error:
        return web.json_response({"error": str(error)}, status=400)
    try:
        # A transactional id belongs to one process, and has one transaction at a time.
        async with request.app[LOCK], request.app[CLIENT].transaction("shop-1", key=str, value=dict) as transaction:
            await transaction.send("shop-orders", {"id": order.id}, key=order.id)
            await transaction.send("shop-payments", {"order": order.id, "cents": order.cents}, key=order.id)
    except ottla.OttlaError as error:
        return web.json_response({"error": str(error), "code": error.code}, status=503)
    return web.json_response({"id": order.id}, status=201)


async def connected(app: web.Application) -> AsyncIterator[None]:
    """Keep one client for as long as the service runs."""
    async with ottla.connect() as client:
        app[CLIENT], app[LOCK] = client, asyncio.Lock()
        yield


def make_app() -> web.Application:
    """Create the application."""
    app = web.Application()
    app.cleanup_ctx.append(connected)
    app.router.add_post("/orders", place_order)
    return app


if __name__ == "__main__":
    web.run_app(make_app(), host="127.0.0.1", port=int(sys.argv[1]) if sys.argv[1:] else 8000)
