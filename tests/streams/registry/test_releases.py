"""Two programs with one name: releases of one application work together, and other programs are refused."""

import asyncio
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

import ottla.client as ottla
from ottla.client.testing import LocalCluster, cluster
from ottla.streams import App
from ottla.streams.registry import announcer, topologies
from ottla.streams.runtime.worker import ApplicationWorker
from ottla.streams.tools.checks import CHANGED
from ottla.streams.tools.plan import NEW, STAYS, UNUSED, plan
from tests.client.time_limit import limited
from tests.streams.queries.serving import until_registered
from tests.streams.runtime.stopping import stopped

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=2) as running:
        yield running


@limited
async def test_two_releases_share_the_work(
    servers: LocalCluster, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    old, new = App("shop"), App("shop")
    for app in (old, new):
        app.stream("orders", key=str, value=int).count("ordered").to("order-counts")
    new.stream("returns", key=str, value=int).count("returned").to("return-counts")
    async with ottla.connect(servers) as client, client.producer(key=str, value=int) as producer:
        await client.admin.create_topic("return-counts")
        for topic in ("orders", "returns"):
            await producer.send(topic, 1, key="a")
        first = asyncio.create_task(ApplicationWorker(old, ",".join(servers), None, str(tmp_path)).run())
        await until_registered(client, old, 1, 2)
        with caplog.at_level(logging.INFO, "ottla.streams"):
            second = asyncio.create_task(ApplicationWorker(new, ",".join(servers), None, str(tmp_path)).run())
            entries = await until_registered(client, old, 2, 4)
        for entry in entries:
            known = {unit.topics[0] for unit in entry.program}
            assert {task.topic for task in entry.tasks} <= known, "a worker has a task that it does not know"
        [reported] = [record.getMessage() for record in caplog.records if "another version" in record.getMessage()]
        assert reported.endswith(
            "Only this version has the store returned (count), reads returns and writes return-counts."
        )
        async with client.consumer("return-counts", value=int) as consumer:
            assert (await anext(consumer)).value == 1
        changes = {(change.what, change.name): change.change for change in await plan(client, old)}
        assert changes[("input", "returns")] == changes[("output", "return-counts")] == UNUSED
        assert changes[("input", "orders")] == STAYS
        config = {entry.name: entry.value for entry in await client.admin.topic_config("shop-roster")}
        assert config["max.message.bytes"] == str(16 << 20), "the entry of a worker with many tasks must fit"
        await stopped(first, second)


@limited
async def test_another_application_of_the_same_name_is_refused(servers: LocalCluster, tmp_path: Path) -> None:
    one, other = App("same"), App("same")
    one.stream("letters").to("copies")
    other.stream("parcels").to("weights")
    async with ottla.connect(servers) as client, client.producer() as producer:
        for topic in ("letters", "parcels"):
            await producer.send(topic, b"1")
        worker = asyncio.create_task(one.serve(",".join(servers), data=str(tmp_path)))
        await until_registered(client, one, 1, 2)
        output = "It reads letters and writes copies; this one reads parcels and writes weights."
        with pytest.raises(ottla.OttlaError, match=output) as refused:
            await other.serve(",".join(servers), data=str(tmp_path))
        assert refused.value.code == "OTTLA-NAME-IN-USE"
        assert "another name" in refused.value.hint
        assert (await plan(client, other))[0].change == CHANGED
        await stopped(worker)
        assert {change.change for change in await plan(client, other)} == {NEW, UNUSED}, "nobody is in its way now"


@limited
async def test_a_worker_with_repartition_topics_waits_for_those_of_an_older_format(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    app = App("mixed")
    app.stream("words", value=str).key_by(str, key=str).count("counts").to("word-counts")
    async with ottla.connect(servers) as client, client.producer(value=str) as producer:
        await client.admin.create_topic("word-counts")
        await producer.send("words", "tea")
        with monkeypatch.context() as older:
            older.setattr(announcer, "FORMAT", 2)
            older.setattr(topologies, "FORMAT", 2)
            first = asyncio.create_task(ApplicationWorker(app, ",".join(servers), None, str(tmp_path)).run())
            await until_registered(client, app, 1, 4)
            older.setattr(topologies, "FORMAT", 3)
            second = asyncio.create_task(ApplicationWorker(app, ",".join(servers), None, str(tmp_path)).run())
            while "this worker waits" not in caplog.text:
                await asyncio.sleep(0.05)
            assert len((await client.admin.describe_group("mixed")).members) == 1
            await stopped(first)
        await producer.send("words", "tea")
        async with client.consumer("word-counts", value=int) as consumer:
            assert [(await anext(consumer)).value for _ in range(2)] == [1, 2]
        await stopped(second)
