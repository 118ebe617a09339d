"""Readers get only committed records. The tests write transactions into the node's own log, as a coordinator does."""

from collections.abc import Callable, Iterator

import confluent_kafka
import kafka
import pytest

from ottla.client import sync
from ottla.client.errors import ConfigError
from tests.helpers.inside_node import OneNode, one_node

pytestmark = pytest.mark.slow


def make(client: sync.Client, topic: str) -> None:
    """Create a topic, and wait until its leader has opened the log."""
    client.admin.create_topic(topic, partitions=1)
    with client.consumer(topic) as consumer:
        assert consumer.end_offsets() == {0: 0}


@pytest.fixture(scope="module")
def one() -> Iterator[OneNode]:
    with one_node(kafka=True) as node:
        yield node


def test_readers_get_committed_records_only(one: OneNode) -> None:
    with sync.connect(one.servers) as client:
        make(client, "t")
        one.send("t", 1, 0, b"a1", b"a2")
        one.send("t", 2, 0, b"b1")
        one.end("t", 1, commits=False)
        one.send("t", 1, 2, b"a3")
        one.end("t", 2, commits=True)
        one.send("t", 3, 0, b"open")
        with client.consumer("t") as consumer:
            assert consumer.end_offsets() == {0: 4}, "the end is where the oldest open transaction begins"
            assert [record.value for record in consumer.read_to_end()] == [b"b1"]
            assert consumer.metrics().lag == 0
            one.end("t", 1, commits=True)
            one.end("t", 3, commits=False)
            assert next(consumer).value == b"a3"
            assert list(consumer.read_to_end()) == []
            assert consumer.metrics().lag == 0, "a reader moves past aborted records and markers at the end"
        with client.consumer("t", isolation="read_uncommitted") as consumer:
            assert [record.value for record in consumer.read_to_end()] == [b"a1", b"a2", b"b1", b"a3", b"open"]
        with client.consumer("t", group="g") as group:
            assert [next(group).value, next(group).value] == [b"b1", b"a3"]
        with client.consumer("t", group="columns") as group:
            columns = group.columns()
            values = next(columns).values
            while len(values) < 2:
                values += next(columns).values
            assert values == [b"b1", b"a3"]


def test_a_reader_that_begins_within_an_aborted_transaction_skips_the_rest(one: OneNode) -> None:
    with sync.connect(one.servers) as client:
        make(client, "within")
        for sequence in range(4):
            one.send("within", 1, sequence, b"gone")
        one.end("within", 1, commits=False)
        one.send("within", 1, 4, b"kept")
        one.end("within", 1, commits=True)
        with client.consumer("within", start=2) as consumer:
            assert next(consumer).value == b"kept"


def test_an_unknown_isolation_is_refused(one: OneNode) -> None:
    with sync.connect(one.servers) as client, pytest.raises(ConfigError, match="read_committed"):
        client.consumer("t", isolation="serializable")


def read_by_confluent(servers: str, isolation: str, count: int) -> list[bytes]:
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": servers, "group.id": f"c-{isolation}", "isolation.level": isolation}
    )
    consumer.assign([confluent_kafka.TopicPartition("kafka", 0, 0)])
    try:
        return [message.value() for message in consumer.consume(count, 20)]
    finally:
        consumer.close()


def read_by_kafka_python(servers: str, isolation: str, count: int) -> list[bytes]:
    consumer = kafka.KafkaConsumer(bootstrap_servers=servers, isolation_level=isolation, group_id=None)
    consumer.assign([kafka.TopicPartition("kafka", 0)])
    consumer.seek_to_beginning()
    try:
        return [next(consumer).value for _ in range(count)]
    finally:
        consumer.close()


@pytest.mark.parametrize("read", [read_by_confluent, read_by_kafka_python])
def test_kafka_clients_skip_the_same_records(one: OneNode, read: Callable[[str, str, int], list[bytes]]) -> None:
    with sync.connect(one.servers) as client:
        if "kafka" not in {topic.name for topic in client.admin.list_topics()}:
            make(client, "kafka")
            for sequence in range(3):
                one.send("kafka", 1, sequence, b"gone-%d" % sequence)
                one.send("kafka", 2, sequence, b"kept-%d" % sequence)
            one.end("kafka", 1, commits=False)
            one.end("kafka", 2, commits=True)
            one.send("kafka", 1, 3, b"next")
            one.end("kafka", 1, commits=True)
    servers = ",".join(one.servers.kafka_servers)
    assert read(servers, "read_committed", 4) == [b"kept-0", b"kept-1", b"kept-2", b"next"]
    assert read(servers, "read_uncommitted", 7)[:3] == [b"gone-0", b"kept-0", b"gone-1"]
