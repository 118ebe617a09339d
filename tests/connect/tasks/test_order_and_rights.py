"""Dead letters and positions in topics of several partitions, and connectors that may not describe configs."""

import asyncio
import time

import pytest

import ottla.client as ottla
from ottla.client import ConfigError, NotAuthorized
from ottla.client.administration.requests import grow_copy
from ottla.client.errors import ErrorCode
from ottla.connect import Bad, Record, Source, dead_letters
from ottla.connect.run import _Run, make_task
from ottla.connect.tasks.dead_letters import OWN_TIME, PREFIX, write_dead_letters
from ottla.connect.tasks.encoding import position_value, unit_key
from ottla.connect.tasks.internal_topics import create_compacted, offsets_owner
from ottla.connect.tasks.source.offset_store import (
    ClusterOffsetStore,
    forget_positions,
    read_positions,
)
from ottla.connect.workers.task_process import TaskFailed, TaskProcess
from ottla.connect.workers.task_program import Failure, TaskSpec
from tests.client.time_limit import limited
from tests.connect.tasks.harness import (  # noqa: F401
    Appending,
    client,
    drain,
    name,
    of,
    servers,
    stored,
    yielding,
)

# ruff: noqa: F811


@pytest.fixture
def denied(client, monkeypatch):
    async def refuse(self, topic):
        raise NotAuthorized(ErrorCode.TOPIC_AUTHORIZATION_FAILED, f"User:u may not describe-configs topic:{topic}")

    monkeypatch.setattr(type(client.admin), "topic_config", refuse)


async def positions(client, name):
    return sorted((await ClusterOffsetStore(client, name, offsets=name).positions()).values())


async def retry(client, name, source=None):
    return await dead_letters.retry(client, name, await dead_letters.waiting_dead_letters(client, name), source)


@pytest.mark.slow
@limited
async def test_the_dead_letters_of_a_source_are_in_one_partition_and_the_newest_is_retried(client, name):
    await client.admin.create_topic(f"dlq.connect-{name}", partitions=8)
    records = [Record(name, f"v{n}", f"k{n}", timestamp_ms=1000 - n) for n in range(6)]
    source = yielding(name, records, lambda record: record if record.value == "end" else 1 / 0)
    await drain(client, source)
    assert {each.record.partition for each in await dead_letters.waiting_dead_letters(client, name)} == {0}
    assert (await retry(client, name, source)).written == 0
    fixed = source._replace(transforms=[lambda record: Record(name, record.value, "same")])
    assert (await retry(client, name, fixed)).written == 1
    assert (await stored(client, name))[-1].value == b"v5"


@limited
@pytest.mark.parametrize(("later_ms", "more", "values"), [(1, (), [b"new"]), (0, (), []), (1, ((OWN_TIME, b"1"),), [])])
async def test_dead_letters_of_earlier_releases_are_ordered_by_time_or_skipped(client, name, later_ms, more, values):
    topic, now_ms = f"dlq.connect-{name}", time.time_ns() // 1_000_000
    await client.admin.create_topic(topic, partitions=2)
    await client.admin.create_topic(name, partitions=1)
    headers = ((PREFIX + "topic", name.encode()), *more)
    async with client.producer() as producer:
        for value, partition, time_ms in ((b"a", 1, now_ms), (b"b", 1, now_ms), (b"new", 0, now_ms + later_ms)):
            await producer.send(topic, value, b"k", headers, partition=partition, timestamp_ms=time_ms)
    _, skipped = await retry(client, name)
    assert [record.value for record in await stored(client, name)] == values
    assert {reason for _, reason in skipped} == {
        dead_letters.NEWER_DEAD_LETTER if values else dead_letters.NO_DEAD_LETTER_ORDER
    }


@limited
async def test_no_stale_position_wins_in_a_topic_that_has_grown(client, name):
    await create_compacted(client, name, 4, offsets_owner(name))
    async with client.producer() as producer:
        for unit, partitions in (("a", (0, 3)), ("b", (3, 0))):
            for position, partition in enumerate(partitions, 1):  # written by a clock that is ahead
                time_ms = time.time_ns() // 1_000_000 + 60_000 * position
                key, value = unit_key(name, unit), position_value(position)
                await producer.send(name, value, key, partition=partition, timestamp_ms=time_ms)
    assert await positions(client, name) == [2, 2]
    await grow_copy(client.cluster, name, 7)
    offset_store = ClusterOffsetStore(client, name, offsets=name)
    await offset_store.positions()
    async with offset_store.begin() as outputs:
        outputs.store("a", 3)
        await outputs.drain()
    assert await positions(client, name) == [2, 3]
    await forget_positions(client, name, topic=name)
    assert await read_positions(client, name, name) == []


@limited
async def test_a_mirror_leaves_out_the_topics_of_connect_unless_it_renames_them(client, name):
    pytest.importorskip("confluent_kafka")
    from ottla.connect.connectors.kafka import KafkaSource

    source = KafkaSource()
    source.patterns = ["*"]
    make_task(client, of(name, source), ClusterOffsetStore(client, name, "g", "places"))
    names = ["connect-offsets", "connect-configs", "g-status", "places", f"dlq.connect-{name}", "connect-x"]
    assert list(filter(source.matches, names)) == ["connect-x"]
    source.topic = "old.{topic}"
    assert list(filter(source.matches, names)) == names


@limited
async def test_a_mirror_adopts_a_copy_without_describe_configs(client, name, denied):
    pytest.importorskip("confluent_kafka")
    from ottla.connect.connectors.kafka.topics import create_topic

    await client.admin.create_topic(name, partitions=1)
    await create_topic(client, name, 2, {"retention.ms": "1"})
    assert len((await client.admin.describe_topic(name)).partitions) == 2


@pytest.mark.slow
@limited
async def test_a_source_and_a_retry_need_no_describe_configs(client, name, denied):
    await ClusterOffsetStore(client, "other").positions()
    await drain(client, yielding(name, [Record(name, "bad", "k")]))
    await drain(client, of(name, Appending()))
    assert await retry(client, name) == (1, [])


@limited
async def test_a_large_dead_letter_stops_a_sink_that_may_not_raise_the_limit(client, name, denied):
    with pytest.raises(ConfigError, match="too many for"):
        await write_dead_letters(client, name, [Bad(Record(name, b"x" * 2_000_000, offset=0), "refused")])


@limited
async def test_a_sink_that_may_not_write_dead_letters_stops(client, name, monkeypatch):
    async def refuse(*arguments, **more):
        raise NotAuthorized(ErrorCode.TOPIC_AUTHORIZATION_FAILED, "User:u may not write topic:t")

    monkeypatch.setattr(ottla.Producer, "send", refuse)
    with pytest.raises(ConfigError, match="may not write"):
        await write_dead_letters(client, name, [Bad(Record(name, b"x", offset=0), "refused")])


@limited
@pytest.mark.parametrize("kind", [Appending, Source])
async def test_a_connector_waits_while_connections_are_refused(client, name, kind):
    class Refused(kind):
        async def open(self):
            raise ConnectionRefusedError("refused")

    run = _Run(client, of(name, Refused()))
    work = asyncio.create_task(run.run())
    while not run.sample().restarts:
        await asyncio.sleep(0.01)
    sample = run.sample()
    work.cancel()
    await asyncio.gather(work, return_exceptions=True)
    assert (sample.waiting, sample.failure_code) == (True, "")


@limited
async def test_the_task_of_a_worker_waits_after_a_failure_unless_it_is_final():
    process = TaskProcess(TaskSpec("n", 0, {}, "", "g", "o", {}), lambda: None)
    process._running.cancel()
    with pytest.raises(TaskFailed):
        process._fail(Failure("refused", "", is_final=False))
    assert process.waiting == "its next attempt: refused"
    with pytest.raises(ConfigError):
        process._fail(Failure("wrong", "", is_final=True))
    assert process.waiting == ""
