"""The worker of an empty partition learns from another one how far a feed that lags has come."""

import asyncio
from pathlib import Path

import pytest

import ottla.client as ottla
from ottla.client.testing import cluster
from ottla.streams import App, tumbling
from ottla.streams.registry import announcer
from ottla.streams.runtime import cluster_io, watermarks
from ottla.streams.runtime.schedules import wall_clock_ms
from ottla.streams.runtime.worker import ApplicationWorker
from tests.client.time_limit import limited

from .stopping import stopped

pytestmark = pytest.mark.slow

LAG_MS = 60_000


def meters() -> App:
    app = App("meters")
    app.idle_policy = watermarks.IdlePolicy(500)
    readings = app.stream("readings", value=int, time=lambda at_ms: at_ms)
    readings.key_by(lambda _: "all", key=str).window(tumbling("1s")).count("counts").final().to("out")
    return app


@pytest.mark.parametrize("has_expired", [False, True])
@limited
async def test_windows_close_although_another_worker_has_the_empty_partition(
    has_expired: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watermarks, "PACE_MAX_MS", 300)
    monkeypatch.setattr(watermarks, "MARGIN_MS", 2_000)
    monkeypatch.setattr(announcer, "LAG_S", 0.2)
    monkeypatch.setattr(cluster_io, "STARTS_S", 0.2)
    with cluster(num_partitions=2) as servers:
        async with ottla.connect(servers) as client, client.producer(value=int) as producer:
            for topic in ("readings", "out"):
                await client.admin.create_topic(topic)
            if has_expired:
                await producer.send("readings", 0, partition=1)
                await client.admin.delete_records("readings", {1: 1})
            workers = [ApplicationWorker(meters(), ",".join(servers), None, str(tmp_path / name)) for name in "ab"]
            running = [asyncio.create_task(worker.run()) for worker in workers]
            while not all(
                each.engine and [topic for topic, _ in each.engine.tasks].count("readings") == 1 for each in workers
            ):
                await asyncio.wait(running, timeout=0.05)
            async with client.consumer("out") as consumer:
                result = asyncio.ensure_future(anext(consumer))
                while not result.done():
                    await producer.send("readings", wall_clock_ms() - LAG_MS, partition=0)
                    await asyncio.wait([result], timeout=0.1)
                result.result()
            assert not any(counts.dropped for each in workers for counts in each.engine.counts.values())
            await stopped(*running)
