"""A worker whose cluster does not respond still stops, and says what it has not committed."""

import asyncio
from types import SimpleNamespace

import pytest

from ottla.client import connect
from ottla.client.consume.options import consumer_closed
from ottla.client.testing import cluster
from ottla.streams.registry import announcer
from ottla.streams.registry.entries import WorkerEntry
from ottla.streams.registry.reader import read_registry
from ottla.streams.runtime import internal_topics
from tests.client.time_limit import limited
from tests.helpers.polling import until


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
async def test_trimming_ends_with_the_consumer(monkeypatch: pytest.MonkeyPatch) -> None:
    async def committed() -> None:
        raise consumer_closed()

    monkeypatch.setattr(internal_topics, "TRIM_S", 0)
    await internal_topics.trim_forever(None, SimpleNamespace(app="sales", repartition_topics=["t"]), committed)
