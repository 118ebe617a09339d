"""Topics and consumer groups are copied from a real Kafka cluster."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from ottla.client import OttlaError, connect
from ottla.client.testing import LocalCluster
from ottla.connect.configuration import read_file
from ottla.connect.run import run
from ottla.connect.settings import configured
from tests.client.time_limit import limited
from tests.compatibility.oracle import ApacheKafka
from tests.connect.connectors.kafka.foreign_cluster import ALONE, confluent
from tests.processes.harness import ottla


@pytest.fixture
async def kafka(tmp_path: Path) -> AsyncIterator[str]:
    jars = os.environ.get("TESTS_KAFKA_JARS")
    if jars is None:
        pytest.skip("Apache Kafka is not installed")
    cluster = ApacheKafka(tmp_path / "kafka", Path(jars), size=1, more=ALONE)
    await cluster.start()
    yield cluster.kafka_servers
    await cluster.__aexit__()


def fill(servers: str) -> None:
    """Write records into two partitions, with gaps that aborted and finished transactions leave."""
    from confluent_kafka.admin import AdminClient, NewTopic

    admin = AdminClient({"bootstrap.servers": servers})
    compacted = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "1"}  # not before ``compact`` is called
    configs = {"old.orders": {"retention.ms": "-1"}, "old.state": compacted}
    for made in admin.create_topics([NewTopic(name, 2, 1, config=config) for name, config in configs.items()]).values():
        made.result()
    producer = confluent.Producer({"bootstrap.servers": servers, "transactional.id": "t", "log_level": 0})
    producer.init_transactions()
    for number in range(40):
        producer.begin_transaction()
        for topic in configs:
            about = {"partition": number % 2, "timestamp": 1_000 + number, "headers": [("h", b"x")]}
            key = b"k%d" % number if topic == "old.orders" else b"k"
            producer.produce(topic, b"%d" % number, key, **about)
        if number % 5 == 4:
            producer.flush()  # Kafka refuses an abort that overtakes the transaction's first partition
            producer.abort_transaction()
        else:
            producer.commit_transaction()


def compact(servers: str) -> None:
    """Let Kafka remove all but the last record of each key from a partition of old.state."""
    from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

    settings = {"bootstrap.servers": servers, "log_level": 0}
    admin = AdminClient(settings)  # its answers come only while it lives
    changes = [
        ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
        for name, value in (("segment.ms", "1"), ("min.cleanable.dirty.ratio", "0.001"))
    ]
    topic = ConfigResource(ConfigResource.Type.TOPIC, "old.state", incremental_configs=changes)
    for changed in admin.incremental_alter_configs([topic]).values():
        changed.result()
    producer = confluent.Producer(settings)
    producer.produce("old.state", b"last", b"last", partition=1)  # begins a segment; only earlier ones are compacted
    producer.flush()
    values: list[bytes] = []
    while len(values) != 2:
        values = []
        consumer = confluent.Consumer(settings | {"group.id": "looks", "enable.auto.commit": False})
        consumer.assign([confluent.TopicPartition("old.state", 1, 0)])
        while b"last" not in values:
            values += [message.value() for message in consumer.consume(100, 0.1)]
        consumer.close()


def read_some(servers: str, count: int) -> None:
    """Commit a group's offsets after so many records of partition 1 in both topics."""
    consumer = confluent.Consumer({"bootstrap.servers": servers, "group.id": "billing", "enable.auto.commit": False})
    for topic in ("old.orders", "old.state"):
        consumer.assign([confluent.TopicPartition(topic, 1, 0)])
        for _ in range(count):
            last = None
            while last is None:
                last = consumer.poll(1)
        consumer.commit(message=last, asynchronous=False)
    consumer.close()


@limited
@pytest.mark.real_system
async def test_a_group_continues_with_its_next_record(kafka: str, ottla_cluster: LocalCluster, tmp_path: Path) -> None:
    await asyncio.to_thread(fill, kafka)
    await asyncio.to_thread(read_some, kafka, 5)
    file = tmp_path / "mirror.toml"
    file.write_text(f'[old]\nuse = "kafka-source"\nservers = "{kafka}"\npatterns = ["old.*"]\n')
    expected = [number for number in range(40) if number % 5 != 4]
    async with connect(ottla_cluster) as client:
        for _ in range(2):  # the second run has nothing more to copy
            running = asyncio.create_task(run(read_file(file), next(iter(ottla_cluster))))
            found: dict[str, list[Any]] = {}
            # The last record of each of the four partitions, because compaction may remove the others here.
            while (
                sum(int(r.value) in expected[-2:] for each in found.values() for r in each) < 4 and not running.done()
            ):
                for topic in await client.admin.list_topics(current=True):
                    if topic.name.startswith("old."):
                        async with client.consumer(topic.name) as consumer:
                            found[topic.name] = [record async for record in consumer.read_to_end()]
            running.cancel()
            await asyncio.wait([running])
        assert sorted(
            (int(r.value), r.key, r.partition, r.timestamp_ms, dict(r.headers)) for r in found["old.orders"]
        ) == [(number, b"k%d" % number, number % 2, 1_000 + number, {"h": b"x"}) for number in expected]
        config = {entry.name: entry.value for entry in await client.admin.topic_config("old.orders")}
        assert config["retention.ms"] == "-1"

        await asyncio.to_thread(compact, kafka)
        done = await asyncio.to_thread(
            ottla, "connect", "cutover", str(file), "--yes", "--servers", next(iter(ottla_cluster))
        )
        assert "1 group can resume here" in done.stderr
        rest = [number for number in expected if number % 2][5:]
        for topic, is_exact in (("old.orders", True), ("old.state", False)):
            values: list[int] = []
            async with client.consumer(topic, group="billing") as consumer:
                batches = consumer.batches(100, 1)
                while not values or values[-1] != rest[-1]:
                    records = await anext(batches)
                    values += [int(record.value or b"") for record in records if record.partition == 1]
            once = list(dict.fromkeys(values))  # a member that a busy machine holds up for long reads some again
            # A compacted topic has more records before the group's place, or has lost old ones here by now.
            count = len(rest) if is_exact else min(len(rest), len(once))
            assert (once if is_exact else once[-count:]) == rest[-count:]


@limited
async def test_a_cluster_that_does_not_respond_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the cluster would seem to have no topics and no groups."""
    from ottla.connect.connectors.kafka import KafkaSource
    from ottla.connect.connectors.kafka.cutover import groups_of

    monkeypatch.setattr("ottla.connect.connectors.kafka.source.REACH_S", 0.1)
    source = configured(KafkaSource, {"servers": "127.0.0.1:1", "patterns": "*"})
    assert isinstance(source, KafkaSource)
    for reach in (source.open, lambda: groups_of(source)):
        with pytest.raises(OttlaError, match="no broker of 127"):
            await reach()
    await source.close()
