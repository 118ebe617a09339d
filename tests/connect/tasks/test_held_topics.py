"""A fault of one table holds only its topic, and a sink checks its destination without new records."""

import pytest
from msgspec.structs import replace

from ottla.client import ConfigError
from ottla.client.spi.cluster import fetch_group_commits
from ottla.connect import Bad, DestinationError, Sink, Strategy
from ottla.connect.model import blaming
from ottla.connect.tasks.sink import held_topics, task as sink_task
from ottla.connect.typed_sink import BadRecords, TypedSink
from tests.connect.tasks.harness import client, dead, name, of, running, send, servers  # noqa: F401

pytestmark = pytest.mark.slow

# ruff: noqa: F811


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(sink_task, "MAINTAIN_S", 0.01)
    for constant in ("PAUSE_MIN_S", "PAUSE_MAX_S", "HELD_PAUSE_MAX_S"):
        monkeypatch.setattr(held_topics, constant, 0.01)


class Tables(Sink):
    """Has a list for each topic, with its checkpoint. ``faults`` has the error of a method for a topic."""

    checkpoint_strategy = Strategy.STORED_CHECKPOINT
    batch_s = check_every_s = 0.01

    def __init__(self, *topics):
        self.rows = {topic: [] for topic in topics}
        self.checkpoints, self.faults, self.failures = {}, {}, 0

    def _use(self, method, topic):
        with blaming(topic):
            if (method, topic) in self.faults:
                self.failures += 1
                raise self.faults[method, topic]

    async def load_checkpoints(self, partitions):
        for topic, _ in partitions:
            self._use("load", topic)
        return list(self.checkpoints.values())

    async def write(self, batch):
        for record in batch:
            self._use("write", record.topic)
        for record in batch:
            self.rows[record.topic].append(record.value)
        self.checkpoints |= {new.topic: new for _, new in batch.checkpoints}


class TypedTables(Tables, TypedSink):
    def schema_ids(self, batch):
        return set()

    async def write(self, batch):
        if bad := [Bad(record, "refused") for record in batch if record.value == b"bad"]:
            raise BadRecords(bad)
        await super().write(batch)


@pytest.fixture
async def topics(client, name):
    for topic in (names := [f"{name}-a", f"{name}-b"]):
        await client.admin.create_topic(topic)
        await send(client, topic, b"1")
    return names


@pytest.mark.parametrize(
    ("kind", "method", "error"),
    [(Tables, "write", DestinationError), (TypedTables, "write", ConfigError), (Tables, "load", ConfigError)],
)
async def test_a_held_topic_loses_nothing_and_the_others_are_written(client, name, topics, kind, method, error):
    (a, b), sink = topics, kind(*topics)
    sink.faults[method, a] = error("the table is paused")
    await send(client, b, b"bad")
    async with running(client, of(name, sink, topics)) as (task, until):
        await until(lambda: sink.failures >= 3)
        for topic in topics:
            await send(client, topic, b"2")
        await until(lambda: b"2" in sink.rows[b])
        assert f"the topic {a} is held: the table is paused" in task.progress.waiting
        assert (task.is_idle, task.progress.held_code) == (False, "")
        assert not (await fetch_group_commits(client.cluster, f"connect-{name}", a, [0])).get(0, (0,))[0]
        sink.faults.clear()
        await until(lambda: task.is_idle)
        assert (sink.rows[a], task.progress.waiting, task.progress.held) == ([b"1", b"2"], "", "")
    assert len(await dead(client, name)) == (kind is TypedTables)


async def test_the_task_fails_if_all_topics_would_be_held(client, name, topics):
    sink = Tables(*topics)
    sink.faults = {("write", topic): DestinationError("the catalog is down") for topic in topics}
    with pytest.raises(DestinationError, match="the catalog is down"):
        async with running(client, of(name, sink, topics)) as (_, until):
            await until(lambda: False)


async def test_an_idle_topic_is_written_again_after_a_rollback(client, name, topics):
    (a, b), sink = topics, Tables(*topics)
    async with running(client, of(name, sink, topics)) as (task, until):
        await until(lambda: task.records == 2)
        sink.rows[a], sink.checkpoints[a] = [], replace(sink.checkpoints[a], offset=0)
        await until(lambda: sink.rows[a] and task.is_idle)
    assert sink.rows == {a: [b"1"], b: [b"1"]}
