"""Starts and ends a PostgreSQL source, and waits for its records."""

import asyncio
import json
from typing import Any

from ottla.connect import Record
from ottla.connect.settings import configured
from ottla.connect.tasks.source.task import SourceTask
from ottla.connect.testing import MemoryOffsetStore
from tests.helpers import polling


def source(url: str, **settings: Any) -> Any:
    from ottla.connect.connectors.postgres import PostgresSource

    return configured(PostgresSource, {"url": url, "tables": "things", "topic": "{table}", **settings})


async def until(
    offset_store: MemoryOffsetStore, task: "asyncio.Task[None]", count: int
) -> list[tuple[str | None, Any]]:
    """Wait for so many records, and return their keys and values."""
    await polling.until(polling.while_running(task, lambda: len(offset_store.seen) >= count))
    return [(key and key.decode(), value and json.loads(value, parse_float=str)) for _, key, value in offset_store.seen]


async def caught_up(offset_store: MemoryOffsetStore, task: "asyncio.Task[None]") -> None:
    """Wait until a source has stored that it has nothing left to copy."""
    while not any(
        each["copied"] == dict.fromkeys(each["tables"], True) for each in (await offset_store.positions()).values()
    ):
        if task.done():
            task.result()
        await asyncio.sleep(0.01)


def begin(url: str, offset_store: MemoryOffsetStore, **settings: Any) -> "asyncio.Task[None]":
    def write_dead_letters(outputs: Any, bad: Exception) -> None:
        outputs.send(Record("dead", json.dumps(str(bad))))

    task = SourceTask(source(url, **settings), offset_store, write_dead_letters, poll_interval_s=0.01, quiet_commit_s=0)
    return asyncio.create_task(task.run())


async def end(task: "asyncio.Task[None]") -> None:
    task.cancel()
    await asyncio.wait([task])
