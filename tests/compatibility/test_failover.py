"""Each client continues when a leader is killed, loses no acknowledged record, and stores none twice."""

import threading
import time

import pytest

from ottla.broker.kafka.versions import ApiKey
from tests.broker.kafka.kio_bytes import request_class
from tests.broker.kafka.node import Raw
from tests.helpers.polling import wait_until

from .conftest import start
from .records import TRIES, not_offered_is_a_skip
from .target import Target
from .worker import Sent, Worker

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def coordinator_of(group: str, target: Target) -> int:
    """Return the node that coordinates a group, once it is known."""
    find = request_class(ApiKey.FIND_COORDINATOR, 1)(key=group, key_type=0)
    for _ in range(TRIES):
        with Raw(target.servers.split(",")[0]) as connection:
            found = connection.ask(find)
        if not found.error_code:
            return int(found.node_id)
        time.sleep(0.1)
    raise AssertionError(f"{group} has no coordinator")


def topic_led_by(number: int, target: Target) -> str:
    """Create topics until one has this leader. New topics have their leaders in turn, or at random."""
    for _ in range(TRIES):
        topic = target.topic(partitions=1)
        if target.leader(topic) == number:
            return topic
    raise AssertionError(f"{number} leads nothing")


@not_offered_is_a_skip
def test_producing_continues_when_the_leader_dies(
    client: Worker, target: Target, tmp_path_factory: pytest.TempPathFactory
) -> None:
    topic = target.topic(partitions=1)
    client.produce(topic, [Sent(b"first", partition=0)], idempotent=True)
    other = start(client.name, target, tmp_path_factory.mktemp(f"{client.name}-other"))
    leader = target.leader(topic)
    killer = threading.Thread(target=target.kill, args=(leader,))
    acknowledged: list[bytes] = [b"first"]
    # These clients keep one producer. A new one of aiokafka fails if a broker dies while it asks for the versions.
    # One of kafkajs asks for all topics, and fails while any has no leader, such as another case's with one replica.
    options = {"keep": topic} if client.name.startswith(("aiokafka", "kafkajs")) else {}
    size = 1 if client.name == "sarama 1.42.1" else 100  # it reorders the records that it retries, also with Kafka
    try:
        for number in range(12):
            if number == 3:
                killer.start()
            batch = [b"%d-%d" % (number, each) for each in range(size)]
            other.produce(topic, [Sent(value, partition=0) for value in batch], idempotent=True, **options)
            acknowledged += batch
        killer.join()
        wait_until(lambda: target.leader(topic) != leader, interval_s=0.1)  # the kill may follow the last batch
        found = [record.value for record in other.consume(topic, len(acknowledged))]
        assert found == acknowledged
    finally:
        if killer.ident is not None:
            killer.join()
            target.bring_back(leader)
        other.close()


def write(target: Target, topic: str, values: list[bytes]) -> None:
    """Write with another client: kafkajs may hang when it produces after a broker has died, also with Kafka."""
    from confluent_kafka import Producer

    producer = Producer({**target.librdkafka, "log_level": 0})
    for value in values:
        producer.produce(topic, value, partition=0)
    assert producer.flush(60) == 0


@pytest.mark.nightly
@not_offered_is_a_skip
def test_a_group_continues_when_its_coordinator_and_leader_die(client: Worker, target: Target) -> None:
    group = target.name("g")
    leader = coordinator_of(group, target)
    topic = topic_led_by(leader, target)
    client.produce(topic, [Sent(b"%d" % number, partition=0) for number in range(50)])
    client.do("join", member="a", group=group, topics=[topic])
    assert len(client.poll("a", 50)) == 50
    client.do("commit", member="a")
    target.kill(leader)
    try:
        write(target, topic, [b"more %d" % number for number in range(50)])
        found = [record.value for record in client.poll("a", 50, timeout_s=60.0)]
        assert found == [b"more %d" % number for number in range(50)]
        client.do("commit", member="a")
        assert client.do("committed", member="a", topic=topic) == {"0": 100}
    finally:
        try:
            client.do("leave", member="a")  # now: kafkajs hangs if it disconnects while a broker comes back
        finally:
            target.bring_back(leader)
