"""A sink that is behind in a grown topic writes the records of each key in their order."""

import pytest

from ottla.connect import Sink
from ottla.connect.tasks.sink import grown_topics
from tests.client.time_limit import limited

from .harness import client, drain, grow, name, of, running, servers

pytestmark = pytest.mark.slow

__all__ = ["client", "name", "servers"]  # fixtures

KEYS = [b"%d" % number for number in range(400)]


class Versions(Sink):
    batch_records = 700

    def __init__(self):
        self.versions = {key: [] for key in KEYS}

    async def write(self, batch):
        for columns in reversed(batch.columns):
            for key, value in zip(columns.keys, columns.values, strict=True):
                self.versions[key].append(int(value))


@pytest.mark.parametrize("is_new", [False, True])
@limited
async def test_a_backlog_across_two_growths_is_written_in_order(client, name, monkeypatch, is_new):
    monkeypatch.setattr(grown_topics, "QUEUE_BYTES", 10_000)  # so that partitions are paused
    sink = Versions()
    await client.admin.create_topic(name, partitions=2)
    if not is_new:
        await drain(client, of(name, sink))
    for version in range(6):
        if version in (2, 4):
            await grow(client, name, version + 1)
        async with client.transaction(name) as transaction:
            for key in KEYS:
                await transaction.send(name, b"%d" % version, key)
    for _ in range(3):
        async with running(client, of(name, sink)) as (task, until):
            await until(lambda: task.records >= 300 or task.is_idle)
    await drain(client, of(name, sink))
    assert sink.versions == dict.fromkeys(KEYS, [0, 1, 2, 3, 4, 5])  # noqa: RUF024
