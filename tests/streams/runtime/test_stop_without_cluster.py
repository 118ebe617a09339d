"""A worker whose cluster does not respond still stops, and says what it has not committed."""

import asyncio
from types import SimpleNamespace

import pytest

from ottla.client import connect
from ottla.client.consume.options import consumer_closed
from ottla.client.testing import cluster
from ottla.streams import App
from ottla.streams.registry import announcer
from ottla.streams.registry.entries import WorkerEntry
from ottla.streams.registry.reader import read_registry
from ottla.streams.runtime import engine, internal_topics
from tests.client.time_limit import limited
from tests.helpers.polling import until
from tests.streams.runtime.stopping import stopped


@limited
async def test_the_roster_does_not_delay_the_stop(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(announcer, "LEAVE_S", 0.01)
    entry = WorkerEntry("sales", "sales-1", "member", "host", "network", None, (), ())
    with cluster() as servers:
        async with connect(servers) as client:
            task = asyncio.create_task(announcer.Announcer(client, lambda: entry, {}).run())
            await until(lambda: read_registry(client, "sales"))
            await asyncio.to_thread(servers.kill, 1)
            task.cancel()
            await asyncio.wait([task])
    assert task.cancelled()
    assert "The worker registry" not in caplog.text


@limited
async def test_the_last_commit_has_a_timeout(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    async def forever() -> None:
        is_waiting.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(engine, "LAST_COMMIT_S", 0.01)
    is_waiting, app = asyncio.Event(), App("copy")
    app.stream("in").to("out")
    worker = engine.Engine(
        app, SimpleNamespace(read=forever, uncommitted=lambda: {("in", 0): 1}), SimpleNamespace(stored=forever)
    )
    worker.tasks["in", 0] = worker._begin(("in", 0))
    task = asyncio.create_task(worker.run())
    await is_waiting.wait()
    await stopped(task)
    assert "not committed, and will be handled again: the cluster did not respond" in caplog.text


@limited
async def test_trimming_ends_with_the_consumer(monkeypatch: pytest.MonkeyPatch) -> None:
    async def committed() -> None:
        raise consumer_closed()

    monkeypatch.setattr(internal_topics, "TRIM_S", 0)
    await internal_topics.trim_forever(None, SimpleNamespace(app="sales", repartition_topics=["t"]), committed)
