"""Runs a task in the background."""

import asyncio
from contextlib import asynccontextmanager


@asynccontextmanager
async def running(task):
    work = asyncio.create_task(task.run())
    try:
        yield task
    finally:
        work.cancel()
        await asyncio.wait([work])
