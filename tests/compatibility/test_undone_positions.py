"""The resets of confluent-kafka can be undone, and its consumers continue in an undeleted topic."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from uuid import uuid4

import pytest
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from ottla.broker.trash.undelete import Undelete
from ottla.client import sync
from ottla.client.testing import cluster
from tests.helpers.polling import wait_until, while_running

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers():
    with cluster(kafka=True) as running:
        yield running


@pytest.fixture
def admin(servers):
    with sync.connect(servers) as client:
        yield client.admin


@pytest.fixture
def config(servers):
    return {"bootstrap.servers": ",".join(servers.kafka_servers), "topic.metadata.refresh.interval.ms": 200}


@pytest.fixture
def name(admin, config):
    """The name of a group, and of a topic with the values 0 to 9."""
    admin.create_topic(name := uuid4().hex, 2)
    producer = Producer(config)
    for number in range(10):
        producer.produce(name, b"%d" % number, partition=0)
    assert not producer.flush(60)
    return name


def consumer_of(config, name, protocol="classic"):
    own = {"group.id": name, "group.protocol": protocol, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    return closing(Consumer(config | own))


def reset(tool, name, number, offset):
    request = [ConsumerGroupTopicPartitions(name, [TopicPartition(name, number, offset)])]
    wait_until(lambda: not tool.alter_consumer_group_offsets(request)[name].result(60).topic_partitions[0].error)


def test_a_tool_that_skips_records_again_and_again_is_no_consumer(admin, config, name):
    reset(tool := AdminClient(config), name, 0, 1)
    for offset in range(2, 7):
        reset(tool, name, 0, offset)
        assert [(it.before, it.after) for it in admin.undo_offsets(name).changes] == [(offset, 1)]


@pytest.mark.parametrize("has_epochs", [False, True])
@pytest.mark.parametrize("wrong", [0, 5])
def test_a_reset_in_two_requests_outlasts_the_commits_of_assign(admin, config, name, wrong, has_epochs):
    tool = AdminClient(config)
    for number, offset in (0, 3), (0, wrong), (1, 0):
        reset(tool, name, number, offset)
    with consumer_of(config, name) as consumer:
        consumer.assign([TopicPartition(name, 0)])
        for message in consumer.consume(1 if has_epochs else 4, 60):
            what = {"message": message} if has_epochs else {"offsets": [TopicPartition(name, 0, message.offset() + 1)]}
            consumer.commit(**what, asynchronous=False)
    admin.undo_offsets(name)
    assert [(it.partition, it.committed) for it in admin.describe_group(name).partitions] == [(0, 3)]


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_consumer_and_a_producer_wait_for_the_undelete(admin, config, name, protocol, is_running, monkeypatch):
    complete, steps, seen = Undelete._complete, set(), []

    async def held(self, number):
        steps.add("created")
        while "released" not in steps:
            await asyncio.sleep(0.05)
        await complete(self, number)

    def poll():
        seen.extend(int(it.value()) for it in consumer.consume(20, 0.05) if not it.error())
        return seen

    monkeypatch.setattr(Undelete, "_complete", held)
    admin.set_offsets(name, {(name, 0): 7})
    with consumer_of(config, name, protocol) as consumer, ThreadPoolExecutor() as pool:
        if is_running:
            consumer.subscribe([name])
            wait_until(lambda: 9 in poll())
            consumer.commit(asynchronous=False)
        admin.delete_topic(name)
        undelete = pool.submit(admin.undelete_topic, name)
        try:
            wait_until(while_running(undelete, lambda: "created" in steps))
            if not is_running:
                consumer.subscribe([name])
            (producer := Producer(config)).produce(name, b"10", partition=0)
            poll()
            assert producer.list_topics(timeout=60).topics[name].error.code() == KafkaError.LEADER_NOT_AVAILABLE
        finally:
            steps.add("released")
        assert undelete.result().groups == 1
        assert not producer.flush(60)
        wait_until(lambda: 10 in poll())
    assert seen == [7, 8, 9, 10]


@pytest.mark.parametrize("protocol", ["classic", "consumer", "assign"])
def test_a_running_consumer_continues_from_a_later_leader_epoch(servers, admin, config, name, protocol):
    def read_up_to(value):
        (producer := Producer(config)).produce(name, b"%d" % value, partition=0)
        assert not producer.flush(60)
        wait_until(
            lambda: seen.extend(int(it.value()) for it in consumer.consume(20, 0.05) if not it.error()) or value in seen
        )
        consumer.commit(asynchronous=False)

    seen = []
    servers.kill(1)
    servers.start(1)
    with consumer_of(
        {"bootstrap.servers": config["bootstrap.servers"]}, name, protocol.replace("assign", "classic")
    ) as consumer:
        consumer.assign([TopicPartition(name, 0)]) if protocol == "assign" else consumer.subscribe([name])
        read_up_to(10)
        admin.delete_topic(name)
        admin.undelete_topic(name)
        read_up_to(11)
    assert seen == list(range(12))
