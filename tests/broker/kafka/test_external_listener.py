"""A second Kafka port for clients of another network, which get the addresses of the second port of every node."""

import asyncio
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from ottla.broker.config import load_settings
from ottla.broker.kafka.listener import KafkaPortTaken, open_kafka
from ottla.broker.metrics.node_metrics import Metrics
from ottla.broker.node import Node
from ottla.client.testing import cluster
from ottla.raft.metadata.image import KAFKA, KAFKA_EXTERNAL, MetadataImage
from tests.helpers.budgets import budgets
from tests.helpers.polling import until
from tests.helpers.ports import free_ports

pytestmark = pytest.mark.slow

WITHOUT = 3
"""The node that has no external listener."""
PARTITIONS = 3


class Cluster:
    """Three nodes. Their name is ``localhost`` from outside, and 127.0.0.1 from inside."""

    def __init__(self, directory: Path) -> None:
        self.http = sorted(free_ports(3), key=str)
        self.inside, self.outside = free_ports(3), free_ports(2)
        self.nodes = [Node(load_settings(self._flags(number, directory)), version="test") for number in (1, 2, 3)]

    def _flags(self, number: int, directory: Path) -> dict[str, Any]:
        flags = {
            "data": str(directory / f"n{number}"),
            "http": f"127.0.0.1:{self.http[number - 1]}",
            "kafka": f"127.0.0.1:{self.inside[number - 1]}",
            "join": ",".join(f"127.0.0.1:{port}" for port in self.http),
        }
        if number != WITHOUT:
            flags["kafka.external.listen"] = f"127.0.0.1:{self.outside[number - 1]}"
            flags["kafka.external.advertise"] = "localhost"
        return flags

    def images(self) -> list[MetadataImage]:
        """Return the metadata of each node. A Kafka client may ask any of them, and one may learn of a change late."""
        return [node.components.manager.image for node in self.nodes]


@pytest.fixture
async def three(tmp_path: Path) -> AsyncIterator[Cluster]:
    cluster = Cluster(tmp_path)
    try:
        await asyncio.gather(*(node.start() for node in cluster.nodes))
        await until(lambda: sum(not each.fenced for image in cluster.images() for each in image.brokers.values()) == 9)
        yield cluster
    finally:
        await asyncio.gather(*(node.stop(drain=False) for node in cluster.nodes))


def advertised_brokers(address: str) -> dict[int, str]:
    found = AdminClient({"bootstrap.servers": address}).list_topics(timeout=30).brokers
    return {number: f"{broker.host}:{broker.port}" for number, broker in found.items()}


def make_topic(address: str) -> None:
    """Create a topic with one partition on each node."""
    placed = [[number + 1] for number in range(PARTITIONS)]
    admin = AdminClient({"bootstrap.servers": address})  # it must stay referenced until the answer comes
    admin.create_topics([NewTopic("t", PARTITIONS, replica_assignment=placed)])["t"].result(30)


def advertised_leaders(address: str) -> list[int]:
    """Return the leader of each partition, or -1."""
    topic = AdminClient({"bootstrap.servers": address}).list_topics("t", timeout=30).topics["t"]
    return [topic.partitions[number].leader for number in range(PARTITIONS)]


def exchange(address: str, partitions: range) -> set[bytes]:
    """Write a record to each partition, and read all that are there."""
    producer = Producer({"bootstrap.servers": address})
    for number in partitions:
        producer.produce("t", b"%d" % number, partition=number)
    assert producer.flush(30) == 0
    consumer = Consumer({"bootstrap.servers": address, "group.id": "g", "enable.auto.commit": False})
    consumer.assign([TopicPartition("t", number, 0) for number in partitions])
    found: set[bytes] = set()
    while len(found) < len(partitions):
        message = consumer.poll(30)
        assert message is not None
        if message.error() is None:
            found.add(message.value())
    consumer.close()
    return found


async def test_each_client_is_sent_to_the_listener_that_it_came_through(three: Cluster) -> None:
    inside = [f"127.0.0.1:{port}" for port in three.inside]
    outside = [f"localhost:{port}" for port in three.outside]
    assert await asyncio.to_thread(advertised_brokers, inside[0]) == {1: inside[0], 2: inside[1], 3: inside[2]}
    assert [str(node.external_kafka) for node in three.nodes] == [*outside, "None"]
    assert await asyncio.to_thread(advertised_brokers, outside[1]) == {1: outside[0], 2: outside[1]}


async def test_who_comes_from_outside_sees_no_leader_on_a_node_without_that_listener(three: Cluster) -> None:
    inside, outside = f"127.0.0.1:{three.inside[0]}", f"localhost:{three.outside[0]}"
    await asyncio.to_thread(make_topic, inside)
    await until(lambda: all("t" in image.topics for image in three.images()))
    assert await asyncio.to_thread(advertised_leaders, inside) == [1, 2, 3]
    assert await asyncio.to_thread(advertised_leaders, outside) == [1, 2, -1]
    assert await asyncio.to_thread(exchange, outside, range(2)) == {b"0", b"1"}
    assert await asyncio.to_thread(exchange, inside, range(2, 3)) == {b"2"}


def test_a_group_from_outside_finds_its_coordinator() -> None:
    outside = f"localhost:{free_ports(1)[0]}"
    settings = {"kafka_external_listen": outside, "kafka_external_advertise": outside}
    with cluster(kafka=True, **settings):
        producer = Producer({"bootstrap.servers": outside})
        producer.produce("t", b"x")
        assert producer.flush(30) == 0
        consumer = Consumer({"bootstrap.servers": outside, "group.id": "g", "auto.offset.reset": "earliest"})
        consumer.subscribe(["t"])
        message = consumer.poll(30)
        assert message is not None
        assert message.value() == b"x"
        consumer.close()


async def opened(**flags: Any) -> Any:
    settings = load_settings({"kafka": "127.0.0.1:0", **flags})
    return await open_kafka(settings, Metrics(), budgets())


async def test_both_addresses_are_registered() -> None:
    both = await opened(kafka_external_listen="127.0.0.1:0", kafka_external_advertise="outside.example:9999")
    found = [(each.name, each.host, each.port) for each in both.listeners]
    assert found == [(KAFKA, "127.0.0.1", both.port), (KAFKA_EXTERNAL, "outside.example", 9999)]
    await both.server.close()


async def test_a_taken_external_port_is_named_and_the_first_port_is_free_again() -> None:
    [port] = free_ports(1)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(KafkaPortTaken, match=r"--set kafka\.external\.listen=HOST:PORT") as refused:
            await opened(kafka=f"127.0.0.1:{port}", kafka_external_listen=address)
    assert refused.value.setting == "kafka_external_listen"
    alone = await opened(kafka=f"127.0.0.1:{port}")
    await alone.server.close()
