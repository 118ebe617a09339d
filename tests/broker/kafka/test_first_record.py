"""The first records to a new topic, sent before their leader has applied the metadata or opened the log."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace

import pytest

from ottla.broker.api import new_partitions
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.replication.replica_manager import ReplicaManager
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.offsets import OffsetQuery

from ...compatibility.differential.pair import Broker
from ...compatibility.differential.scenarios import offsets_request
from .data_requests import batch, create, error_of, fetch, found, produce, result_of
from .kio_bytes import frame_of, read_response, split_header
from .node import Raw

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def three() -> Iterator[LocalCluster]:
    with cluster(nodes=3, kafka=True) as running:
        yield running


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give the node enough time, however busy the machine is."""
    monkeypatch.setattr(new_partitions, "WAIT_S", 60.0)
    monkeypatch.setattr(new_partitions, "READ_WAIT_S", 60.0)


@pytest.fixture
def waiting(monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    """An event that is set once a ListOffsets request waits for its topic."""
    event, wait = threading.Event(), new_partitions.NewPartitionWaiter.wait_for_metadata

    async def observed(self, partitions):
        event.set()
        await wait(self, partitions)

    monkeypatch.setattr(new_partitions.NewPartitionWaiter, "wait_for_metadata", observed)
    return event


def make(three: LocalCluster, name: str) -> None:
    """Create a topic that node 1 leads, through another node."""
    with Raw(three.kafka_servers[1]) as other:
        [made] = other.ask(create(name, places=(1, 2, 3))).topics
        assert made.error_code == 0, made.error_message


def test_no_first_record_fails(three: LocalCluster) -> None:
    with Raw(three.kafka_servers[0]) as leader:
        for number in range(12):
            make(three, f"fresh-{number}")
            assert error_of(leader.ask(produce(f"fresh-{number}", batch()))) == 0


def test_the_end_of_a_topic_that_is_not_known_yet_is_before_its_first_record(
    three: LocalCluster, waiting: threading.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    produced, wait = threading.Event(), new_partitions.NewPartitionWaiter.wait_for_logs

    async def resumes_after_the_producer(self, partitions):
        if isinstance(partitions, list) and partitions and isinstance(partitions[0], OffsetQuery):
            await asyncio.to_thread(produced.wait, 60)
        return await wait(self, partitions)

    monkeypatch.setattr(new_partitions.NewPartitionWaiter, "wait_for_logs", resumes_after_the_producer)
    with closing(Broker(three.kafka_servers[0])) as consumer:
        consumer.send(ApiKey.LIST_OFFSETS, 1, offsets_request("awaited", -1))
        assert waiting.wait(60)
        make(three, "awaited")
        with Raw(three.kafka_servers[0]) as producer:
            assert error_of(producer.ask(produce("awaited", batch()))) == 0
        produced.set()
        [end] = consumer.receive(ApiKey.LIST_OFFSETS, 1)["topics"][0]["partitions"]
        assert (end["error_code"], end["offset"]) == (0, 0)
        consumer.send(ApiKey.LIST_OFFSETS, 1, offsets_request("awaited", -1))
        assert consumer.receive(ApiKey.LIST_OFFSETS, 1)["topics"][0]["partitions"][0]["offset"] == 1


def test_the_end_of_a_new_partition_is_found_before_the_other_logs_are_open(
    three: LocalCluster, waiting: threading.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    produced, open_log = threading.Event(), ReplicaManager._open_log

    async def second_opens_late(self, key, name, topic):
        if key.partition == 1:
            await asyncio.to_thread(produced.wait, 60)
        await open_log(self, key, name, topic)

    monkeypatch.setattr(ReplicaManager, "_open_log", second_opens_late)
    monkeypatch.setattr(new_partitions, "OPEN_WAIT_S", 60.0)
    asked = offsets_request("pair", -1)
    [first] = asked["topics"][0]["partitions"]
    asked["topics"][0]["partitions"] = [{**first, "partition_index": 1}, first]
    creation = create("pair", places=(1,))
    [topic] = creation.topics
    both = (*topic.assignments, replace(topic.assignments[0], partition_index=1))
    with closing(Broker(three.kafka_servers[0])) as consumer, Raw(three.kafka_servers[0]) as producer:
        consumer.send(ApiKey.LIST_OFFSETS, 1, asked)
        assert waiting.wait(60)
        with Raw(three.kafka_servers[1]) as other:
            assert other.ask(replace(creation, topics=(replace(topic, assignments=both),))).topics[0].error_code == 0
        assert error_of(producer.ask(produce("pair", batch()))) == 0
        produced.set()
        ends = consumer.receive(ApiKey.LIST_OFFSETS, 1)["topics"][0]["partitions"]
    assert [(end["partition_index"], end["error_code"], end["offset"]) for end in ends] == [(1, 0, 0), (0, 0, 0)]


def test_records_for_a_topic_that_is_not_known_yet_are_stored_in_order(three: LocalCluster) -> None:
    with Raw(three.kafka_servers[0]) as leader:
        leader.send(frame_of(produce("early", batch(value=b"1"), acks=0)))
        for value in (b"2", b"3"):
            leader.send(frame_of(produce("early", batch(value=value))))
        make(three, "early")
        for offset in (1, 2):
            response = leader.receive()
            assert response is not None
            result = result_of(read_response(ApiKey.PRODUCE, 8, split_header(ApiKey.PRODUCE, 8, response)[1]))
            assert (result.error_code, result.base_offset) == (0, offset)
        reply = leader.ask(fetch("early"))
        assert found(reply) == [0, 1, 2]


def test_a_partition_that_does_not_come_is_unknown_and_the_others_are_stored(
    three: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    make(three, "one")
    with Raw(three.kafka_servers[0]) as leader:
        assert error_of(leader.ask(produce("one", batch()))) == 0  # from here on, the node leads it
        monkeypatch.setattr(new_partitions, "WAIT_S", 0.01)
        request = produce("one", batch())
        [topic] = request.topic_data
        [partition] = topic.partition_data
        both = type(topic)(name="one", partition_data=(type(partition)(index=7, records=batch()), partition))
        [answered] = leader.ask(
            type(request)(transactional_id=None, acks=-1, timeout=request.timeout, topic_data=(both,))
        ).responses
        assert [(each.index, each.error_code) for each in answered.partition_responses] == [(7, 3), (0, 0)]
        leader.send(frame_of(produce("nowhere", batch(), acks=0)))
        assert leader.receive() is None
