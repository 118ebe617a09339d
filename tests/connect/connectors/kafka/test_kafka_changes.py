"""kafka-source and `ottla connect cutover` when the topics of a real Kafka cluster are not plain, or change."""

import asyncio
import os
import signal
from contextlib import aclosing
from pathlib import Path

import pytest

from ottla.client import ConfigError, OttlaError, connect
from ottla.connect.configuration import read_file
from ottla.connect.model import CaughtUp, Position, Waiting
from ottla.connect.run import make_task
from ottla.connect.settings import configured
from ottla.connect.tasks.source.offset_store import ClusterOffsetStore
from ottla.connect.tasks.source.task import NO_RESPONSE, SourceTask
from ottla.connect.testing import MemoryOffsetStore
from tests.client.time_limit import limited
from tests.compatibility.oracle import ApacheKafka
from tests.connect.connectors.kafka.foreign_cluster import ALONE, confluent
from tests.connect.tasks.background import running as running_task
from tests.helpers.polling import freeze, until
from tests.processes.harness import ottla

pytestmark = pytest.mark.real_system
SOURCE = "ottla.connect.connectors.kafka.source"


class Kafka:
    """A broker with the operations of these tests. Each returns when the broker shows its effect."""

    def __init__(self, cluster):
        from confluent_kafka import admin

        self.types, self.broker, self.servers = admin, cluster.node(1), cluster.kafka_servers
        self.settings = {"bootstrap.servers": self.servers, "log_level": 0}
        self.admin = admin.AdminClient(self.settings)

    def until_partitions(self, topic, count):
        while len(getattr(self.admin.list_topics().topics.get(topic), "partitions", ())) != count:
            pass

    def create(self, topic, partitions=1, config=None):
        self.admin.create_topics([self.types.NewTopic(topic, partitions, 1, config=config or {})])[topic].result()
        self.until_partitions(topic, partitions)

    def grow(self, topic, partitions):
        self.admin.create_partitions([self.types.NewPartitions(topic, partitions)])[topic].result()
        self.until_partitions(topic, partitions)

    def delete(self, topic):
        self.admin.delete_topics([topic])[topic].result()
        self.until_partitions(topic, 0)

    def trim(self, topic, offset, partition=0):
        [done] = self.admin.delete_records([confluent.TopicPartition(topic, partition, offset)]).values()
        done.result()

    def send(self, topic, values, partition=0, *, in_transaction=False):
        more = {"transactional.id": topic} if in_transaction else {"enable.idempotence": True}
        producer = confluent.Producer(self.settings | more | {"message.max.bytes": 10**7})
        if in_transaction:
            producer.init_transactions()
            producer.begin_transaction()
        for value in values:
            producer.produce(topic, value, partition=partition)
        assert producer.flush() == 0
        if in_transaction:
            producer.commit_transaction()
            self.until_stable(topic, partition)

    def until_stable(self, topic, partition):
        def end(isolation):
            asked = {confluent.TopicPartition(topic, partition): self.types.OffsetSpec.latest()}
            [response] = self.admin.list_offsets(asked, isolation_level=isolation).values()
            return response.result().offset

        while end(confluent.IsolationLevel.READ_COMMITTED) != end(confluent.IsolationLevel.READ_UNCOMMITTED):
            pass

    def commit(self, group, *offsets):
        consumer = confluent.Consumer(self.settings | {"group.id": group})
        consumer.commit(offsets=[confluent.TopicPartition(*each) for each in offsets], asynchronous=False)
        consumer.close()

    def source(self, pattern, **more):
        from ottla.connect.connectors.kafka import KafkaSource

        return configured(KafkaSource, {"servers": self.servers, "patterns": [pattern], **more})


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    """A broker whose topics inherit log.retention.ms=-1 and a size of 5 MB."""
    jars = os.environ.get("TESTS_KAFKA_JARS")
    if jars is None:
        pytest.skip("Apache Kafka is not installed")
    more = f"{ALONE}\nmessage.max.bytes=5000000\nauto.create.topics.enable=false"
    cluster = ApacheKafka(tmp_path_factory.mktemp("kafka"), Path(jars), size=1, more=more)
    loop = asyncio.new_event_loop()
    try:
        loop.run_until_complete(cluster.start())
        yield Kafka(cluster)
    finally:
        loop.run_until_complete(cluster.__aexit__())
        loop.close()


async def catch_up(items, position=None):
    """Return the values that a source yields until it has caught up or has ended, and its position then."""
    values = []
    async for item in items:
        if isinstance(item, CaughtUp):
            break
        if isinstance(item, Position):
            position = item.value
        elif isinstance(item, list):
            values, position = values + [record.value for record in item], item[-1].position
    return values, position


async def read(source, position=None):
    await source.open()
    async with aclosing(source.read("", position)) as items:
        return await catch_up(items, position)


@limited
async def test_a_recreated_topic_is_copied_from_its_start(kafka, caplog):
    kafka.create("again")
    kafka.send("again", [b"a", b"b", b"c"])
    _, position = await read(kafka.source("again"))
    kafka.delete("again")
    kafka.create("again")
    kafka.send("again", [b"1", b"2", b"3", b"4", b"5"])
    assert (await read(kafka.source("again"), position))[0] == [b"1", b"2", b"3", b"4", b"5"]
    assert "again was recreated in Kafka" in caplog.text


@limited
async def test_a_running_source_takes_no_record_of_a_recreated_topic_for_the_old_one(kafka, monkeypatch):
    monkeypatch.setattr(f"{SOURCE}.REFRESH_S", 1000)
    kafka.create("swapped")
    kafka.send("swapped", [b"a"])
    source = kafka.source("swapped")
    await source.open()
    async with aclosing(source.read("", None)) as items:
        _, position = await catch_up(items)
        kafka.delete("swapped")
        kafka.create("swapped")
        kafka.send("swapped", [b"1", b"2", b"3"])
        assert await catch_up(items, position) == ([], position)
    assert (await read(source, position))[0] == [b"1", b"2", b"3"]


@limited
async def test_records_are_not_yielded_if_their_topic_has_another_id_by_then(kafka, monkeypatch):
    """The consumer gets no error if a topic is recreated and refilled between two of its fetches."""
    from ottla.connect.connectors.kafka.topics import described

    async def with_other_ids(admin, names):
        return {name: topic._replace(id="other") for name, topic in (await described(admin, names)).items()}

    monkeypatch.setattr(f"{SOURCE}.REFRESH_S", 1000)
    kafka.create("unnoticed")
    source = kafka.source("unnoticed")
    await source.open()
    async with aclosing(source.read("", None)) as items:
        _, position = await catch_up(items)
        monkeypatch.setattr(f"{SOURCE}.described", with_other_ids)
        kafka.send("unnoticed", [b"1"])
        assert await catch_up(items, position) == ([], position)


@limited
async def test_a_position_of_an_earlier_release_continues(kafka):
    kafka.create("released", 2)
    kafka.send("released", [b"a", b"b"])
    kafka.send("released", [b"gone", b"c"], 1)
    kafka.trim("released", 1, 1)
    values, position = await read(kafka.source("released"), {"released": {"0": 1}})
    assert sorted(values) == [b"b", b"c"]
    assert position["released"].pop("id")
    assert position["released"].pop("last").keys() == {"0", "1"}
    assert position == {"released": {"0": 2, "1": 2}}
    with pytest.raises(ConfigError, match="released-0 ends at offset 2 in Kafka, but was copied up to 7") as stop:
        await read(kafka.source("released"), {"released": {"0": 7}})
    assert sorted((await read(kafka.source("released"), stop.value.changes[0][1]))[0]) == [b"a", b"b", b"c"]


@limited
@pytest.mark.parametrize("partition", [0, 1], ids=["empty", "added"])
async def test_records_that_were_deleted_before_the_copy_stop_the_source(kafka, partition, caplog):
    topic = f"gap{partition}"
    kafka.create(topic)
    _, position = await read(kafka.source(topic))
    kafka.grow(topic, 2)
    kafka.send(topic, [b"gone", b"gone", b"kept"], partition)
    kafka.trim(topic, 2, partition)
    gap = f"deleted the offsets 0 to 1 of {topic}-{partition}"
    with pytest.raises(ConfigError, match=gap) as stop:
        await read(kafka.source(topic), position)
    assert (await read(kafka.source(topic), stop.value.changes[0][1]))[0] == [b"kept"]
    assert (await read(kafka.source(topic, skip_deleted=True), position))[0] == [b"kept"]
    assert gap in caplog.text


@limited
async def test_a_deleted_transaction_marker_is_no_gap(kafka):
    kafka.create("marked")
    kafka.send("marked", [b"a"], in_transaction=True)
    _, position = await read(kafka.source("marked"))
    kafka.trim("marked", 2)
    assert await read(kafka.source("marked"), position) == ([], position)


@limited
async def test_a_list_of_records_is_limited_in_bytes(kafka, monkeypatch):
    monkeypatch.setattr(f"{SOURCE}.BUFFER_BYTES", 1 << 20)
    monkeypatch.setattr(f"{SOURCE}.WAIT_S", 0.2)
    kafka.create("wide")
    kafka.send("wide", [b"x" * 500_000] * 24)
    source = kafka.source("wide")
    await source.open()
    counts = [len(item) async for item in source.sample("") if isinstance(item, list)]
    assert sum(counts) == 24
    assert max(counts) <= 12


@limited
async def test_a_silent_cluster_is_noticed(kafka, monkeypatch):
    source = kafka.source("none")
    await source.open()
    monkeypatch.setattr(f"{SOURCE}.REFRESH_S", 0)
    async with aclosing(source.read("", None)) as items:
        assert await anext(items) == Waiting("a topic that matches the patterns")
        monkeypatch.setattr(f"{SOURCE}.RESPONSE_TIMEOUT_S", 0.3)
        freeze(kafka.broker._process.pid)
        try:
            with pytest.raises(OttlaError, match=f"{kafka.servers} cannot be read"):
                await anext(items)
        finally:
            kafka.broker._process.send_signal(signal.SIGCONT)


def mirror_file(kafka, directory, pattern):
    file = directory / "mirror.toml"
    file.write_text(f'[old]\nuse = "kafka-source"\nservers = "{kafka.servers}"\npatterns = ["{pattern}"]\n')
    return file


async def copy(client, file, count, between=None, group="connect"):
    """Run the source until it has copied so many records and is idle. ``between`` is called when it is first idle."""
    task = make_task(client, read_file(file)[0], ClusterOffsetStore(client, "old", group, f"{group}-offsets"))
    running = asyncio.create_task(task.run())
    try:
        while task.records < count or not task.is_idle:
            if between is not None and task.is_idle:
                between = await asyncio.to_thread(between)
            if (await asyncio.wait([running], timeout=0.01))[0]:
                running.result()
    finally:
        running.cancel()
        await asyncio.wait([running])


async def records_of(client, topic):
    async with client.consumer(topic) as consumer:
        return [record async for record in consumer.read_to_end()]


@limited
async def test_inherited_settings_log_append_times_and_added_partitions_are_copied(
    kafka, ottla_cluster, tmp_path, monkeypatch
):
    monkeypatch.setattr(f"{SOURCE}.REFRESH_S", 0.1)
    kafka.create("ledger", config={"message.timestamp.type": "LogAppendTime"})
    kafka.send("ledger", [b"x" * 2_000_000])
    [original] = [item async for item in sampled(kafka.source("ledger"))]

    def grow():
        kafka.grow("ledger", 2)
        kafka.send("ledger", [b"new"], 1)

    async with connect(ottla_cluster) as client:
        await copy(client, mirror_file(kafka, tmp_path, "ledger"), 2, grow)
        large, new = sorted(await records_of(client, "ledger"), key=lambda record: record.partition)
        config = {entry.name: entry.value for entry in await client.admin.topic_config("ledger")}
    assert (len(large.value), large.timestamp_ms) == (2_000_000, original.timestamp_ms)
    assert (new.value, new.partition) == (b"new", 1)
    assert (config["retention.ms"], config["max.message.bytes"]) == ("-1", "5000000")


async def sampled(source):
    await source.open()
    async for item in source.sample(""):
        for record in item if isinstance(item, list) else ():
            yield record


@limited
async def test_the_source_stops_at_a_record_that_it_cannot_copy(kafka, ottla_cluster, tmp_path, caplog):
    from ottla.client import RecordTooLarge

    kafka.create("small")
    kafka.send("small", [b"x" * 2_000_000, b"last"])
    file = mirror_file(kafka, tmp_path, "small")
    async with connect(ottla_cluster) as client:
        await client.admin.create_topic("small", partitions=1)
        offset_store = ClusterOffsetStore(client, "old")
        with pytest.raises(RecordTooLarge):  # which tells the ledger the limit
            await make_task(client, read_file(file)[0], offset_store).run()
        with pytest.raises(OttlaError, match=r"max\.message\.bytes=1048588"):
            await make_task(client, read_file(file)[0], offset_store).run()
        assert await records_of(client, "small") == []
    assert "max.message.bytes=5000000" in caplog.text


@limited
async def test_cutover_moves_each_group_that_it_can(kafka, ottla_cluster, tmp_path):
    for topic in ("c.paid", "c.emptied", "c.trimmed", "c.late", "c.mixed"):
        kafka.create(topic, config={"message.timestamp.type": "LogAppendTime"} if topic == "c.paid" else None)
        kafka.send(topic, [b"a", b"b", b"c"], in_transaction=topic == "c.paid")
    kafka.trim("c.emptied", 3)
    file, servers = mirror_file(kafka, tmp_path, "c.*"), next(iter(ottla_cluster))
    async with connect(ottla_cluster) as client:
        await copy(client, file, 12)
        kafka.trim("c.trimmed", 2)
        kafka.send("c.late", [b"d"])
        async with client.producer() as producer:
            await producer.send("c.mixed", b"another producer's")
        kafka.commit("ahead", ("c.late", 0, 4))
        kafka.commit("below", ("c.trimmed", 0, 0), ("c.late", 0, 2))
        kafka.commit("done", ("c.paid", 0, 4), ("c.emptied", 0, 3))
        kafka.commit("mixed", ("c.mixed", 0, 1))
        done = await asyncio.to_thread(ottla, "connect", "cutover", str(file), "--yes", "--servers", servers)
        assert done.returncode != 0
        for line in (
            "ahead was not moved: ahead is at offset 4 of c.late-0, and the target topic at 3",
            "mixed was not moved: the target partition c.mixed-0 differs",
            "below has not read the offsets 0 to 1 of c.trimmed-0",
            "c.late-0 is copied only up to offset 3 of 4",
            "ottla topic set c.paid message.timestamp.type=LogAppendTime",
            "2 groups can resume here",
            "--group ahead --group mixed",
        ):
            assert line in done.stderr
        async with client.producer() as producer:
            for topic in ("c.paid", "c.emptied"):
                await producer.send(topic, b"next")
        wanted = {"c.trimmed": "below", "c.late": "below", "c.paid": "done", "c.emptied": "done"}
        for topic, group in wanted.items():
            async with client.consumer(topic, group=group) as consumer:
                assert (await anext(aiter(consumer))).value == (b"c" if group == "below" else b"next")


@limited
async def test_a_deleted_copy_is_copied_again_with_a_record_that_has_no_timestamp(kafka, ottla_cluster, tmp_path):
    kafka.create("lost")
    producer = confluent.Producer(kafka.settings)
    producer.produce("lost", b"a", timestamp=-1)
    assert producer.flush() == 0
    file = mirror_file(kafka, tmp_path, "lost")
    async with connect(ottla_cluster) as client:
        await copy(client, file, 1)
        await client.admin.delete_topic("lost")
    kafka.send("lost", [b"b"])
    async with connect(ottla_cluster) as client:
        await copy(client, file, 1)
        assert [record.value for record in await records_of(client, "lost")] == [b"a", b"b"]
        await client.admin.delete_topic("lost")
    async with connect(ottla_cluster) as client:
        async with client.producer() as other:
            await other.send("lost", b"c")
        with pytest.raises(ConfigError, match="lost was deleted and created again"):
            await copy(client, file, 1)


@limited
async def test_cutover_of_other_workers_skips_no_record_for_those_of_another_producer(kafka, ottla_cluster, tmp_path):
    producer = confluent.Producer(kafka.settings)
    for topic in ("f.compact", "f.end", "f.clean"):
        kafka.create(topic, config=None if topic == "f.end" else {"cleanup.policy": "compact"})
        for value in (b"a", b"b", b"c"):
            producer.produce(topic, value, value)
        assert producer.flush() == 0
        kafka.commit(topic, (topic, 0, 3 if topic == "f.end" else 1))
    file, servers = mirror_file(kafka, tmp_path, "f.*"), next(iter(ottla_cluster))
    async with connect(ottla_cluster) as client:
        await copy(client, file, 9, group="blue")
        async with client.producer() as other:
            for topic in ("f.compact", "f.end"):
                await other.send(topic, b"new", b"new")
    arguments = "connect", "cutover", str(file), "--yes", "--workers", "blue", "--servers", servers
    done = await asyncio.to_thread(ottla, *arguments)
    for line in (
        "the target partition f.compact-0 differs",
        "the target partition f.end-0 differs",
        "f.clean-0 resumes at 1",
    ):
        assert line in done.stderr


@limited
async def test_an_idle_source_waits_while_the_cluster_is_silent(kafka, monkeypatch):
    monkeypatch.setattr(f"{SOURCE}.PING_S", 0.1)
    monkeypatch.setattr(f"{SOURCE}.RESPONSE_S", 0.5)
    kafka.create("idle")
    task = SourceTask(kafka.source("idle"), MemoryOffsetStore(), None)
    async with running_task(task):
        await until(lambda: task.is_idle)
        freeze(kafka.broker._process.pid)
        try:
            await until(lambda: task.progress.waiting == NO_RESPONSE and not task.is_idle)
        finally:
            kafka.broker._process.send_signal(signal.SIGCONT)
        await until(lambda: task.is_idle and not task.progress.waiting)
