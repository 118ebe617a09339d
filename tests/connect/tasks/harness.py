"""A cluster, small connectors, and functions that run them as tasks and read the results."""

import asyncio
import itertools
import json
from contextlib import asynccontextmanager
from typing import Any

import pytest

import ottla.client as ottla
from ottla.client.administration.requests import grow_copy
from ottla.client.administration.schemas import ask_registry
from ottla.client.testing import cluster
from ottla.connect import Bad, Record, Sink, Source, Strategy, dead_letters
from ottla.connect.configuration import Configured
from ottla.connect.run import make_task
from ottla.connect.tasks.dead_letters import write_dead_letters
from ottla.connect.tasks.sink import group_inputs
from ottla.connect.tasks.source.offset_store import ClusterOffsetStore
from tests.helpers import polling

NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=1) as running:
        yield running


@pytest.fixture
async def client(servers, monkeypatch):
    monkeypatch.setattr(group_inputs, "CHECK_INTERVAL_S", 0.05)
    async with ottla.connect(servers) as connected:
        yield connected


@pytest.fixture
def name():
    """The name of a connector, and of its topic."""
    return f"n{next(NUMBERS)}"


class Appending(Sink):
    """Appends values to a list, and fails at b"poison"."""

    def __init__(self):
        self.values = []

    async def write(self, batch):
        if any(record.value == b"poison" for record in batch):
            raise ValueError("poison")
        for record in batch:
            if record.value.startswith(b"bad"):
                raise Bad(record, "refused")
        self.values += [record.value for record in batch]


class StoringCheckpoints(Sink):
    """Makes the sink that follows it among the base classes store checkpoints with its records."""

    checkpoint_strategy = Strategy.STORED_CHECKPOINT

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.checkpoints = {}

    async def load_checkpoints(self, partitions):
        return list(self.checkpoints.values())

    async def write(self, batch):
        for update in batch.checkpoints:
            update.check(self.checkpoints.get(update.new.key))
        await super().write(batch)
        self.checkpoints |= {new.key: new for _, new in batch.checkpoints}


class Exact(StoringCheckpoints, Appending):
    pass


def of(name, connector, topics=None):
    topics = topics or ([name] if isinstance(connector, Sink) else [])
    return Configured(name, type(connector), lambda: connector, topics, [])


@asynccontextmanager
async def running(client, configured):
    """Run a task. The block gets it, and a function that waits for a condition or raises the task's error."""
    task = make_task(client, configured, ClusterOffsetStore(client, configured.name))
    work = asyncio.create_task(task.run())

    async def until(condition):
        await polling.until(polling.while_running(work, condition))

    try:
        yield task, until
    finally:
        work.cancel()
        await asyncio.gather(work, return_exceptions=True)


async def drain(client, configured):
    async with running(client, configured) as (task, until):
        await until(lambda: task.is_idle)


async def send(client, topic, *values, key=None, headers=()):
    async with client.producer() as producer:
        for value in values:
            await producer.send(topic, value, key, headers)


async def recreate(client, topic, *values):
    await client.admin.delete_topic(topic)
    await client.admin.create_topic(topic, partitions=1)
    await client.cluster.refresh([topic])
    await send(client, topic, *values)


async def stored(client, topic):
    async with client.consumer(topic) as consumer:
        return [record async for record in consumer.read_to_end()]


async def dead(client, name):
    return [each.record.value for each in await dead_letters.waiting_dead_letters(client, name)]


async def refuse(client, name, *values):
    """Make dead letters, as a sink does, of the records with these values."""
    found = [
        Record(each.topic, each.value, each.key, each.headers, each.timestamp_ms, None, each.partition, each.offset)
        for each in await stored(client, name)
        if each.value in values
    ]
    await write_dead_letters(client, name, [Bad(each, "refused") for each in found])


async def retried(client, name):
    written, skipped = await dead_letters.retry(client, name, await dead_letters.waiting_dead_letters(client, name))
    assert await dead(client, name) == []
    return written, {dead_letter.record.value: reason for dead_letter, reason in skipped}


def yielding(name, records, *transforms):
    class Fixed(Source):
        async def read(self, unit, position):
            if position is None:
                yield [*records, Record(name, "end", position=1)]

    return Configured(name, Fixed, Fixed, [], list(transforms))


async def register(client: ottla.Client, topic: str, *fields: Any) -> None:
    schema = json.dumps({"type": "record", "name": "Order", "fields": fields})
    await ask_registry(client.cluster, "POST", "subjects", f"{topic}-value", "versions", body={"schema": schema})


async def grow(client, topic, count):
    await grow_copy(client.cluster, topic, count)  # which a compacted topic may, too
    while len((await client.cluster.topic(topic)).partitions) < count:
        await client.cluster.refresh([topic])
