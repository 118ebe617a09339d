"""Runs Streams applications and the commands of connectors beside a browser."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from ottla.client.testing import LocalCluster
from ottla.streams import App
from tests.connect.workers.beating import ottla


def command(servers: LocalCluster, *arguments: str) -> int:
    """Run a command of `ottla connect` in another thread, since playwright's event loop runs in this one."""
    with ThreadPoolExecutor(1) as threads:
        return threads.submit(ottla, servers, *arguments).result()


@contextmanager
def running(app: App, servers: LocalCluster, directory: Path) -> Iterator[None]:
    """Run a worker of an application in another thread."""
    loop = asyncio.new_event_loop()
    worker = loop.create_task(app.serve(",".join(servers), data=str(directory)))
    with ThreadPoolExecutor(1) as threads:
        end = threads.submit(loop.run_until_complete, asyncio.wait([worker]))
        try:
            yield
        finally:
            loop.call_soon_threadsafe(worker.cancel)
            end.result()
            loop.close()
