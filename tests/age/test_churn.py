"""After ten times the churn of topics, groups, queues and clients, a node, a client and workers hold no more objects.

All run in this process. A failure names each type and each container that has grown.
"""

import asyncio
import logging
import re
from contextlib import AsyncExitStack, suppress
from fnmatch import translate

import aiohttp
import kafka
import pytest

import ottla.client as ottla
from ottla.broker.server import coordinators
from ottla.client.administration.configs import alter_group_configs
from ottla.client.cluster import metadata, topic_cache
from ottla.client.group.commits import fetch_group_commits
from ottla.client.schemas import topic_formats
from ottla.client.testing import cluster
from ottla.common.tasks import cancel_and_wait
from ottla.connect.configuration import check_connector
from ottla.connect.run import run
from ottla.streams import App
from tests.helpers.polling import until
from tests.helpers.ports import free_ports

from .census import census

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]

ROUNDS = 2
CONFIG = {"key.index": True, "file.delete.delay.ms": 0}
BOUNDED = {
    "a fixed number of samples": "*latencies_s LatencyHistogram.buckets ApiMetrics.pending array",
    "a fixed number of changes": "*changed_names MetadataImage.changes ResultWindow.results",
    "the size of a cache or buffer": "RecentBatches.* EntryFile._unwritten SharePartitionKey URL MultiDict*",
    "the next snapshot of the metadata": "WriteAheadLog.*",
    "the number of partitions": "DirectoryCheckpoints.*",
    "the limit of removed groups that can be undone": "SavedOffset*",
    "the duration of a crash loop": "CrashLoops.* _Restarts",
    "a timer's duration": "Timers.* TimerHandle Context",
    "the eviction of fetch sessions": "FetchSession* SessionPartition *._fetch_sessions",
    "the deletion of directories": "Stray *._strays *._due_s PosixPath",
    "the end of a step of the history": "Combined.*",
    "the history's kinds and tiers": "HistoryStore._by_tier",
    "the refill of an event's token bucket": "Timeline._allowances _Allowance",
    "the functions that coverage has seen": "CodeInfo",
    "the sink's files, which stay": "FileSink.* TopicPartition",
}
"""What may grow in so short a run, by the limit that ends its growth."""
is_bounded = re.compile("|".join(map(translate, " ".join(BOUNDED.values()).split()))).match


class Scene:
    """The long-lived programs. ``admin`` creates and deletes topics, so that ``client`` is not told of it."""

    async def begin(self, stack, directory):
        self.stack, self.directory = stack, directory
        self.nodes = await stack.enter_async_context(cluster(kafka=True, offsets_retention_check_interval_ms=200))
        (self.address,) = self.nodes.servers
        self.client = await stack.enter_async_context(ottla.connect(self.nodes))
        self.admin = (await stack.enter_async_context(ottla.connect(self.nodes))).admin
        self.producer = await stack.enter_async_context(self.client.producer())
        await self.admin.create_topic("lasting", partitions=1)

    def start(self, work):
        task = asyncio.create_task(work)
        self.stack.push_async_callback(cancel_and_wait, task)
        return task


async def sdk(scene):
    async def use(name):
        await scene.producer.send(name, b"x", key=b"k", after=ottla.NEW)
        await scene.producer.send(name, b"x", key=b"k")
        async with ottla.connect(scene.nodes) as brief, brief.producer() as producer:
            await producer.send(name, b"x", key=b"k")
        await scene.client.get(name, b"k")
        async with scene.client.consumer(name, group=name) as consumer:
            await anext(consumer)
            await consumer.commit()
        await scene.admin.set_queue(f"{name}-queue", rate=1000)
        async with scene.client.queue([name, "lasting"], group=f"{name}-queue") as queue:
            await (await queue.take()).ack()
        await scene.admin.delete_group(name)
        await scene.admin.delete_group(f"{name}-queue")
        await alter_group_configs(scene.client.cluster, f"{name}-queue", {"share.delivery.rate.limit": None})
        async with scene.client.transaction("lasting") as transaction:
            await transaction.send(name, b"x")

    return use


async def patterns(scene):
    received = asyncio.Queue()

    async def consume(group):
        async with scene.client.consumer(pattern="brief-.*|lasting", group=group) as consumer:
            async for record in consumer:
                received.put_nowait(record)

    scene.start(consume("lasting"))

    async def use(name):
        await scene.producer.send(name, b"x")
        await received.get()

    return use


async def kafka_clients(scene):
    def produce_and_consume(name):
        options = {"bootstrap_servers": scene.nodes.kafka_servers, "client_id": name}
        producer = kafka.KafkaProducer(**options)
        producer.send(name, b"x").get()
        producer.close()
        consumer = kafka.KafkaConsumer(name, group_id=name, auto_offset_reset="earliest", **options)
        next(consumer)
        consumer.close()

    async def use(name):
        await asyncio.to_thread(produce_and_consume, name)
        await scene.admin.delete_group(name)

    return use


async def http(scene):
    brief = {"share.session.timeout.ms": 1000, "share.heartbeat.interval.ms": 500}
    await alter_group_configs(scene.client.cluster, "lasting", brief)
    new = {"If-None-Match": "*"}

    async def use(name):
        async with aiohttp.ClientSession(f"http://{scene.address}", raise_for_status=True) as session:
            for method, path, body in (
                ("PUT", f"/v1/topics/{name}/keys/k", {"value": {"data": 1}}),
                ("GET", f"/v1/topics/{name}/keys/k", None),
                ("POST", f"/v1/topics/{name}/records", {"key": {"data": 1}, "value": {"data": 1}}),
                ("GET", f"/v1/topics/{name}/records?limit=1", None),
                ("POST", f"/v1/queues/{name}/groups/lasting/leases", {"limit": 1, "wait_s": 20}),
                ("GET", "/metrics", None),
            ):
                async with session.request(method, path, json=body, headers=new if method == "PUT" else {}) as response:
                    await response.read()

    return use


async def connect(scene):
    settings = {"use": "files-sink", "topics.regex": "brief-.*", "directory": str(scene.directory)}
    scene.start(run([check_connector("copy", settings)], scene.address))

    async def use(name):
        await scene.producer.send(name, b"x")
        await until(lambda: has_committed(name))

    async def has_committed(name):
        with suppress(ottla.RequestFailed):  # the coordinator is still starting
            commits = await fetch_group_commits(scene.client.cluster, "connect-copy", name, range(2))
            return any(offset for offset, _ in commits.values())

    return use


async def streams(scene):
    app, (port,) = App("counting"), free_ports(1)
    await scene.admin.create_topic("counted", partitions=1)
    app.stream("lasting", key=str, value=str).count("counts").map(str).to("counted")
    scene.start(app.serve(scene.address, http=f"127.0.0.1:{port}", data=str(scene.directory)))
    counted = await scene.stack.enter_async_context(scene.client.consumer("counted"))

    async def use(name):
        await scene.producer.send("lasting", name.encode(), key=b"k")
        await anext(counted)
        async with aiohttp.request("GET", f"http://127.0.0.1:{port}/v1/stores/counts/{name}") as response:
            await response.read()

    return use


@pytest.fixture(autouse=True)
def short_limits(monkeypatch):
    monkeypatch.setattr(coordinators, "SHARE_SWEEP_S", 0.5)
    monkeypatch.setattr(topic_cache, "GONE_MAX", 2)
    monkeypatch.setattr(topic_formats, "CACHED_MAX", 2)
    monkeypatch.setattr(metadata, "UNCHECKED_MIN", 1)
    logging.disable()  # pytest keeps the records, with their arguments
    yield
    logging.disable(logging.NOTSET)


NIGHTLY = [pytest.param(each, marks=pytest.mark.nightly) for each in (http, patterns, kafka_clients, connect, streams)]


@pytest.mark.parametrize("programs", [sdk, *NIGHTLY])
async def test_live_objects_are_level_after_ten_times_the_churn(programs, tmp_path):
    async with AsyncExitStack() as stack:
        await (scene := Scene()).begin(stack, tmp_path)
        use = await programs(scene)
        for number in range(11 * ROUNDS):
            if number == ROUNDS:
                before = census()
            await scene.admin.create_topic(name := f"brief-{number:03}", partitions=2, config=CONFIG)
            await use(name)
            await scene.admin.delete_topic(name)

        def grown():
            """Return what has gained nearly one object in each round, or more."""
            return {
                name: count
                for name, count in sorted((census() - before).items())
                if count >= 8 * ROUNDS and not is_bounded(name)
            }

        await until(lambda: not grown(), "the counts to level off", explain=grown, interval_s=4)
