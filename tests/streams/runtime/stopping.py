"""Stops a worker."""

import asyncio
import contextlib


async def stopped(*workers: "asyncio.Task[None]") -> None:
    for worker in workers:
        worker.cancel()
    for worker in workers:
        with contextlib.suppress(asyncio.CancelledError):
            await worker
