"""A simulated node on which a test deploys releases of the application "shop"."""

import asyncio
import functools
import inspect
from contextlib import asynccontextmanager

import pytest

from ottla.client import OttlaError
from ottla.client.spi.cluster import group_if_any
from ottla.streams.runtime.worker import ApplicationWorker
from ottla.streams.tools.checks import REFUSALS
from ottla.streams.tools.plan import plan
from ottla.streams.tools.rebuild import rebuild
from ottla.streams.tools.reset import reset
from tests.simulation.signals import as_client, check
from tests.streams.runtime.stopping import stopped

HOUR_MS = 3_600_000


class Site:
    def __init__(self, client, servers, data):
        self.client, self.admin, self.servers, self.data = client, client.admin, servers, data
        self.began_ms = (self.now_ms // HOUR_MS - 12) * HOUR_MS
        self._read = {}

    @property
    def now_ms(self):
        return self.client.cluster.time.now_ms()

    async def topics(self, *names, partitions=1, **options):
        for name in names:
            await self.admin.create_topic(name, partitions, **options)

    async def send(self, topic, *records, partition=None):
        """Each record is a key, a value, and its seconds after ``began_ms``, or None for now."""
        for key, value, at_s in records:
            async with self.client.producer(key=str, value=bytes if value is None else type(value)) as producer:
                time_ms = self.now_ms if at_s is None else self.began_ms + round(at_s * 1000)
                await producer.send(topic, value, key, timestamp_ms=time_ms, partition=partition)

    async def records(self, topic, value=int):
        """Return the records that are new since the last call."""
        async with self.client.consumer(topic, key=str, value=value) as consumer:
            found = [it async for it in consumer.read_to_end() if it.offset >= self._read.get(it[:2], 0)]
        self._read |= {record[:2]: record.offset + 1 for record in found}
        return found

    async def values(self, topic, value=int):
        return [record.value for record in await self.records(topic, value)]

    @asynccontextmanager
    async def running(self, app):
        worker = ApplicationWorker(app, self.servers, None, str(self.data))
        task = asyncio.create_task(worker.run())
        try:
            yield worker
        finally:
            await stopped(task)

    async def run(self, app, seconds=6):
        """Run a worker for long enough, in virtual time, to handle all input. Returns its drops by reason."""
        async with self.running(app) as worker:
            await asyncio.sleep(seconds)
        assert not (await group_if_any(self.admin, app.name)).members
        return {reason: count for counts in worker.engine.counts.values() for reason, count in counts.dropped.items()}

    async def plan(self, app):
        return {row.name: row for row in await plan(self.client, app) if row.what in ("store", "topic")}

    async def accept(self, app):
        """Check that a worker refuses an incomplete store, and accept it."""
        with pytest.raises(OttlaError, match=r"is incomplete for this version.*plan FILE --accept"):
            await self.run(app)
        assert "incomplete" not in [row.change for row in await plan(self.client, app, accepts=True)]

    async def refused(self, app):
        """Return the error of a worker's start, which the plan must foresee."""
        first = (await plan(self.client, app))[0]
        assert first.change in REFUSALS, await self.plan(app)
        with pytest.raises(OttlaError) as refusal:
            await self.run(app)
        assert first.advice == str(refusal.value)
        return first.advice

    async def forget_lineage(self, store):
        """Leave the registry without the store's lineage, as 0.4.0 does."""
        async with self.client.consumer("shop-roster") as consumer:
            records = [it async for it in consumer.read_to_end() if it.key != b"lineage " + store.encode()]
        await self.admin.delete_topic("shop-roster")
        await self.admin.create_topic("shop-roster", 1, config={"cleanup.policy": "compact"})
        async with self.client.producer() as producer:
            await producer.send_columns("shop-roster", [it.value for it in records], [it.key for it in records])

    async def rebuild(self, app, *stores):
        return await rebuild(self.client, app, stores, self.data)

    async def reset(self, app, at_s, *inputs):
        to = at_s if isinstance(at_s, str) else f"@-{self.now_ms - self.began_ms - at_s * 1000 + 500}ms"
        return await reset(self.client, app, to, inputs)


def on_a_site(test):
    """Run an asynchronous test, whose first argument is a Site, in the simulator."""

    @functools.wraps(test)
    def run(tmp_path, **arguments):
        async def story(cluster):
            cluster.start_all()
            await cluster.until_ready()
            servers = cluster.members[cluster.hosts[0]].address
            await as_client(cluster, lambda client: test(Site(client, servers, tmp_path), **arguments))

        check(story, brokers=1)

    first, *others = inspect.signature(test).parameters.values()
    run.__signature__ = inspect.Signature([first.replace(name="tmp_path"), *others])
    del run.__wrapped__
    return run
