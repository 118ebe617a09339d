"""Connectors and a mirror, which a supervisor starts again if they cannot reach their cluster."""

import asyncio
import contextlib

import ottla.client as sdk
from ottla.connect.configuration import Configured, check_connector
from ottla.connect.run import run
from ottla.mirror import process
from ottla.mirror.settings import MirrorSettings

from .messages import Order

AGAIN_S = 0.3


async def run_connectors(order: Order) -> None:
    """Raises the ConfigError of the first connector that stops, since no fault may need an operator."""
    async with asyncio.TaskGroup() as group:
        for name, settings in order.connectors.items():
            group.create_task(_run_connector(check_connector(name, settings), ",".join(order.servers)))


async def _run_connector(connector: Configured, servers: str) -> None:
    while True:
        try:
            await run([connector], servers)
        except sdk.ConfigError:
            raise
        except sdk.OttlaError:
            await asyncio.sleep(AGAIN_S)


async def run_mirror(order: Order) -> None:
    assert order.source is not None
    while True:
        with contextlib.suppress(sdk.OttlaError):
            async with sdk.connect(order.servers) as client:
                await process.run(client, MirrorSettings(source=order.source))
        await asyncio.sleep(AGAIN_S)
