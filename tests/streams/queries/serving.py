"""Runs workers that serve queries."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import ottla.client as ottla
from ottla.client.testing import LocalCluster
from ottla.streams import App
from ottla.streams.registry.entries import RUNNING, WorkerEntry
from ottla.streams.registry.reader import read_registry
from ottla.streams.runtime.worker import ApplicationWorker


@contextlib.asynccontextmanager
async def working(app: App, servers: LocalCluster, data: Path) -> AsyncIterator[str]:
    """Run a worker, and return the address of its port."""
    worker = ApplicationWorker(app, ",".join(servers), "127.0.0.1:0", str(data))
    running = asyncio.create_task(worker.run())
    while worker.address is None:
        await asyncio.sleep(0.01)
    try:
        yield f"http://{worker.address}"
    finally:
        running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await running


async def until_registered(client: ottla.Client, app: App, workers: int, tasks: int) -> list[WorkerEntry]:
    """Return the worker registry, once it has so many workers, which together run so many tasks."""
    while True:
        entries = await read_registry(client, app.name)
        running = [task for entry in entries for task in entry.tasks if task.state == RUNNING]
        if len(entries) == workers and len(running) == tasks and all(entry.tasks for entry in entries):
            return entries
        await asyncio.sleep(0.05)
