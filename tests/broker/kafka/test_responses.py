"""Produce, Fetch and ListOffsets of a real node: acknowledged records, visible records, and waiting requests."""

import struct
from collections.abc import Iterator
from datetime import timedelta
from itertools import count
from typing import Any
from uuid import UUID

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.client.testing import LocalCluster, cluster

from .data_requests import LONG, NOTHING, batch, create, error_of, fetch, found, produce, result_of
from .kio_bytes import frame_of, inner, read_response, request_class, split_header
from .node import Raw

pytestmark = pytest.mark.slow

NAMES = (f"answers-{number}" for number in count())


@pytest.fixture(scope="module")
def three() -> Iterator[LocalCluster]:
    with cluster(nodes=3, kafka=True) as running:
        yield running


@pytest.fixture
def topic(three: LocalCluster) -> str:
    """Create an empty topic of one partition, which node 1 leads and all nodes replicate."""
    name = next(NAMES)
    with Raw(three.kafka_servers[0]) as connection:
        [made] = connection.ask(create(name, places=(1, 2, 3))).topics
        assert made.error_code == 0, made.error_message
        while error_of(connection.ask(fetch(name, wait=NOTHING))):
            pass  # the node will lead it soon
    return name


@pytest.fixture
def raw(three: LocalCluster, topic: str) -> Iterator[Raw]:
    with Raw(three.kafka_servers[0]) as connection:
        yield connection


# --- produce ---------------------------------------------------------------------------------------------------------


def test_acks_0_gets_no_response_and_its_records_are_stored(raw: Raw, topic: str) -> None:
    raw.send(frame_of(produce(topic, batch(), acks=0)))
    assert found(raw.ask(fetch(topic, wait=LONG))) == [0]


@pytest.mark.parametrize("records", [bytes(70), b"", None], ids=["broken", "empty", "none"])
def test_a_failure_with_acks_0_closes_the_connection(raw: Raw, topic: str, records: bytes | None) -> None:
    raw.send(frame_of(produce(topic, records, acks=0)))
    assert raw.receive() is None


def test_what_is_no_topic_or_partition_is_unknown_by_name(raw: Raw, topic: str) -> None:
    assert error_of(raw.ask(produce("none", batch()))) == 3
    assert error_of(raw.ask(produce(topic, batch(), partition=-1))) == 3
    assert error_of(raw.ask(produce(topic, batch(), partition=1))) == 3
    assert error_of(raw.ask(fetch("none"))) == 3
    assert error_of(raw.ask(fetch(UUID(int=7), version=13))) == 100


@pytest.mark.parametrize("transactional_id", ["", "t"])
def test_a_plain_batch_needs_no_transaction(raw: Raw, topic: str, transactional_id: str) -> None:
    assert error_of(raw.ask(produce(topic, batch(), transactional_id=transactional_id))) == 0


def test_a_batch_is_taken_as_it_was_sent_whole_and_alone(raw: Raw, topic: str) -> None:
    one = batch(value=b"value")
    flipped = one[:-3] + bytes([one[-3] ^ 1]) + one[-2:]
    for records, code in ((flipped, 2), (one + one, 87), (one[:-1], 87), (one + b"\0", 87)):
        assert error_of(raw.ask(produce(topic, records))) == code
    assert found(raw.ask(fetch(topic))) == []
    assert result_of(raw.ask(produce(topic, one))).base_offset == 0


def test_an_idempotent_producers_batches_are_there_once_and_in_order(raw: Raw, topic: str) -> None:
    story = [((5, 1, 0), 0, 0), ((5, 1, 1), 0, 1), ((5, 1, 1), 0, 1), ((5, 1, 3), 45, -1), ((5, 0, 2), 47, -1)]
    for producer, code, offset in [*story, ((5, 1, 2), 0, 2), ((5, 2, 1), 45, -1), ((5, 2, 0), 0, 3)]:
        result = result_of(raw.ask(produce(topic, batch(producer=producer))))
        assert (result.error_code, result.base_offset) == (code, offset)


def test_what_the_followers_lack_is_acknowledged_to_nobody_who_wants_them_and_seen_by_nobody(
    three: LocalCluster, raw: Raw, topic: str
) -> None:
    assert result_of(raw.ask(produce(topic, batch(10)))).base_offset == 0
    three.pause(2)
    three.pause(3)
    try:
        assert error_of(raw.ask(produce(topic, batch(20), acks=1))) == 0
        assert error_of(raw.ask(produce(topic, batch(30), timeout=timedelta(milliseconds=1)))) == 7
        behind = result_of(raw.ask(fetch(topic, offset=1)))
        assert (behind.error_code, behind.high_watermark, behind.records or b"") == (0, 1, b"")
        assert [latest(raw, topic, timestamp) for timestamp in (-1, 15, -3)] == [(1, -1), (-1, -1), (-1, -1)]
    finally:
        three.resume(2)
        three.resume(3)
    assert found(raw.ask(fetch(topic, offset=1, wait=LONG)))[:1] == [1]


@pytest.mark.parametrize(("version", "expected"), [(0, 16), (1, 20), (2, 28)])
def test_an_old_produce_request_is_refused_and_the_connection_stays(
    raw: Raw, topic: str, version: int, expected: int
) -> None:
    """The oldest versions are advertised, because librdkafka up to 2.10 does not compress otherwise."""
    name = topic.encode()
    head = struct.pack(">hhih", ApiKey.PRODUCE, version, 5, -1) + struct.pack(">hii", -1, 1000, 1)
    one = batch()
    raw.send(head + struct.pack(">h", len(name)) + name + struct.pack(">iii", 1, 0, len(one)) + one)
    response = raw.receive()
    assert response is not None
    start = 4 + 4 + 2 + len(name) + 4
    assert struct.unpack_from(">ih", response, start) == (0, 35)
    assert len(response) - start == expected - 2
    assert found(raw.ask(fetch(topic))) == []


# --- fetch -----------------------------------------------------------------------------------------------------------


def test_a_follower_serves_consumers_that_name_no_leader_epoch(three: LocalCluster, raw: Raw, topic: str) -> None:
    """The leader sent them there. aiokafka, kafkajs and librdkafka before 2.1 never name an epoch."""
    assert error_of(raw.ask(produce(topic, batch()))) == 0
    with Raw(three.kafka_servers[1]) as follower:
        assert found(follower.ask(fetch(topic, wait=LONG, rack_id="near"))) == [0]


def test_a_fetch_waits_for_its_bytes_and_no_longer(three: LocalCluster, raw: Raw, topic: str) -> None:
    one = batch(value=b"v" * 100)
    raw.send(frame_of(fetch(topic, wait=LONG, min_bytes=2 * len(one))))
    with Raw(three.kafka_servers[0]) as other:
        for _ in range(2):
            other.ask(produce(topic, one))
    response = raw.receive()
    assert response is not None
    _, body = split_header(ApiKey.FETCH, 12, response)
    assert found(read_response(ApiKey.FETCH, 12, body)) == [0, 1]


def test_a_request_with_another_epoch_gets_an_error(raw: Raw, topic: str) -> None:
    epoch = latest_epoch(raw, topic)
    for asked, code in ((epoch, 0), (epoch + 1, 75)):
        assert error_of(raw.ask(fetch(topic, epoch=asked))) == code
        assert error_of(raw.ask(list_offsets(topic, -1, epoch=asked))) == code
        schema = request_class(ApiKey.OFFSET_FOR_LEADER_EPOCH, 4)
        partition = inner(schema, "topics", "partitions")(partition=0, current_leader_epoch=asked, leader_epoch=epoch)
        wanted = (inner(schema, "topics")(topic=topic, partitions=(partition,)),)
        assert error_of(raw.ask(schema(topics=wanted))) == code


def test_who_believes_in_an_epoch_that_is_over_is_fenced(three: LocalCluster, raw: Raw, topic: str) -> None:
    """Node 1 led the partition, and node 2 leads it now."""
    old = latest_epoch(raw, topic)
    schema = request_class(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0)
    move = inner(schema, "topics", "partitions")(partition_index=0, replicas=(2, 1, 3))
    asked = schema(topics=(inner(schema, "topics")(name=topic, partitions=(move,)),))
    assert error_of(raw.ask(asked)) == 0
    schema = request_class(ApiKey.ELECT_LEADERS, 2)
    wanted = (inner(schema, "topic_partitions")(topic=topic, partitions=(0,)),)
    raw.ask(schema(election_type=0, topic_partitions=wanted))
    with Raw(three.kafka_servers[1]) as connection:
        while error_of(connection.ask(fetch(topic))):
            pass  # it will lead soon
        responses = [connection.ask(fetch(topic, epoch=old)), connection.ask(list_offsets(topic, -1, epoch=old))]
    assert [error_of(response) for response in responses] == [74, 74]


# --- offsets ---------------------------------------------------------------------------------------------------------


def list_offsets(topic: str, timestamp: int, epoch: int = -1, version: int = 7) -> Any:
    schema = request_class(ApiKey.LIST_OFFSETS, version)
    asked = inner(schema, "topics", "partitions")(partition_index=0, current_leader_epoch=epoch, timestamp=timestamp)
    topics = (inner(schema, "topics")(name=topic, partitions=(asked,)),)
    return schema(replica_id=-1, isolation_level=0, topics=topics)


def latest(raw: Raw, topic: str, timestamp: int) -> tuple[int, int]:
    """Return the offset and the timestamp."""
    result = result_of(raw.ask(list_offsets(topic, timestamp)))
    assert result.error_code == 0
    when = result.timestamp
    return int(result.offset), int(when)


def latest_epoch(raw: Raw, topic: str) -> int:
    raw.ask(produce(topic, batch()))
    return int(result_of(raw.ask(list_offsets(topic, -2))).leader_epoch)


def test_offsets_are_found_by_position_and_by_time_to_the_record(raw: Raw, topic: str) -> None:
    raw.ask(produce(topic, batch(10, 20, 30)))
    raw.ask(produce(topic, batch(25)))
    reported = [latest(raw, topic, timestamp) for timestamp in (-2, -1, -3, 0, 11, 20, 30, 31)]
    assert reported == [(0, -1), (4, -1), (2, 30), (0, 10), (1, 20), (1, 20), (2, 30), (-1, -1)]
    assert error_of(raw.ask(list_offsets("none", -1))) == 3


# --- topics ----------------------------------------------------------------------------------------------------------


def test_topics_are_made_once_and_only_where_they_are_meant(raw: Raw) -> None:
    one, two = next(NAMES), next(NAMES)
    reported = [(each.name, each.error_code) for each in raw.ask(create(one, two, one)).topics]
    assert sorted(reported) == sorted([(one, 42), (two, 0)])
    assert [each.error_code for each in raw.ask(create(one, dry=True)).topics] == [0]
    assert [each.error_code for each in raw.ask(create(one)).topics] == [0], "nor did the trial make it"
    assert [each.error_code for each in raw.ask(create(one, dry=True)).topics] == [36]
