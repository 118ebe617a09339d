"""Transactional producers of three Kafka clients on real nodes: commit, abort, fencing, and nodes that die."""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import aiokafka
import confluent_kafka
import kafka
import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.broker.transaction_markers import wait_for_markers

pytestmark = pytest.mark.slow

TOPIC = "t"
PARTITIONS = 3


class Confluent:
    """A producer of librdkafka."""

    fenced = confluent_kafka.KafkaException

    def __init__(self, servers: str, transactional_id: str) -> None:
        self._producer = confluent_kafka.Producer(
            {"bootstrap.servers": servers, "transactional.id": transactional_id, "log_level": 0}
        )
        self._producer.init_transactions(30)

    def send(self, values: list[bytes], *, commits: bool) -> None:
        self._producer.begin_transaction()
        for number, value in enumerate(values):
            self._producer.produce(TOPIC, value, partition=number % PARTITIONS)
        self._producer.flush(30)
        if commits:
            self._producer.commit_transaction(30)
        else:
            self._producer.abort_transaction(30)

    def finish(self, *, commits: bool) -> bool:
        """End the transaction as librdkafka's manual says. Returns whether it is committed."""
        while True:
            try:
                if commits:
                    self._producer.commit_transaction(30)
                else:
                    self._producer.abort_transaction(30)
                return commits
            except confluent_kafka.KafkaException as error:
                if error.args[0].txn_requires_abort():
                    commits = False
                elif not error.args[0].retriable():
                    raise

    def close(self) -> None:
        self._producer.flush(0)


class KafkaPython:
    fenced = kafka.errors.KafkaError

    def __init__(self, servers: str, transactional_id: str) -> None:
        self._producer = kafka.KafkaProducer(
            bootstrap_servers=servers.split(","), transactional_id=transactional_id, max_block_ms=30_000
        )
        self._producer.init_transactions()

    def send(self, values: list[bytes], *, commits: bool) -> None:
        self._producer.begin_transaction()
        sent = [self._producer.send(TOPIC, value, partition=n % PARTITIONS) for n, value in enumerate(values)]
        for future in sent:
            future.get(30)
        if commits:
            self._producer.commit_transaction()
        else:
            self._producer.abort_transaction()

    def close(self) -> None:
        self._producer.close(0)


class AioKafka:
    fenced = aiokafka.errors.KafkaError

    def __init__(self, servers: str, transactional_id: str) -> None:
        self._runner = asyncio.Runner()
        self._runner.run(self._start(servers, transactional_id))

    async def _start(self, servers: str, transactional_id: str) -> None:
        self._producer = aiokafka.AIOKafkaProducer(bootstrap_servers=servers, transactional_id=transactional_id)
        await self._producer.start()

    def send(self, values: list[bytes], *, commits: bool) -> None:
        self._runner.run(self._send(values, commits))

    async def _send(self, values: list[bytes], commits: bool) -> None:
        await self._producer.begin_transaction()
        for number, value in enumerate(values):
            await self._producer.send_and_wait(TOPIC, value, partition=number % PARTITIONS)
        if commits:
            await self._producer.commit_transaction()
        else:
            await self._producer.abort_transaction()

    def close(self) -> None:
        self._runner.run(self._producer.stop())
        self._runner.close()


@pytest.fixture
def three() -> Iterator[LocalCluster]:
    with cluster(nodes=3, kafka=True) as running:
        with sync.connect(running) as client:
            client.admin.create_topic(TOPIC, partitions=PARTITIONS)
        yield running


def committed(servers: LocalCluster) -> list[bytes]:
    with sync.connect(servers) as client, client.consumer(TOPIC) as consumer:
        wait_for_markers(client, TOPIC)
        return sorted(record.value for record in consumer.read_to_end())


def values(name: str, count: int = 6) -> list[bytes]:
    return [b"%s-%d" % (name.encode(), number) for number in range(count)]


@pytest.mark.parametrize("make", [Confluent, KafkaPython, AioKafka])
def test_transactions_of_a_kafka_client(three: LocalCluster, make: Callable[[str, str], Any]) -> None:
    servers = ",".join(three.kafka_servers)
    producer = make(servers, "bills")
    for number in range(4):
        producer.send(values(f"a{number}"), commits=number % 2 == 0)
    assert committed(three) == sorted(values("a0") + values("a2"))
    successor = make(servers, "bills")
    with pytest.raises(producer.fenced):
        producer.send(values("zombie"), commits=True)
    with contextlib.suppress(producer.fenced):
        producer.close()
    successor.send(values("b"), commits=True)
    assert committed(three) == sorted(values("a0") + values("a2") + values("b"))
    successor.close()


def test_transactions_stay_whole_while_nodes_die(three: LocalCluster) -> None:
    """Each node in turn dies with an open transaction, and returns: coordinators and leaders change every time."""
    producer = Confluent(",".join(three.kafka_servers), "bills")
    expected: list[bytes] = []
    for number in range(9):
        producer._producer.begin_transaction()
        sent = values(f"r{number}")
        for each, value in enumerate(sent):
            producer._producer.produce(TOPIC, value, partition=each % PARTITIONS)
            if each == 2:
                producer._producer.flush(30)
                three.kill(number % 3 + 1)
        if producer.finish(commits=number % 3 != 1):
            expected += sent
        three.start(number % 3 + 1)
    producer.close()
    assert len(expected) >= 12
    assert committed(three) == sorted(expected)
