"""What old and unusual clients send to a real node. tests/compatibility/differential has Kafka judge the same."""

import json
import time
import urllib.request
from contextlib import closing

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.client import sync
from ottla.client.testing import cluster
from ottla.log.batch.batch_format import MAX_DECOMPRESSED_BYTES
from tests.helpers.polling import wait_until

from ...compatibility.differential.batches import GZIP, TRANSACTIONAL, ZSTD, Batch, Record, decode
from ...compatibility.differential.odd_batches import old_message
from ...compatibility.differential.pair import CLOSED, Broker, creation, errors_in
from ...compatibility.differential.scenarios import fetch_request, offsets_request, produce_request, produced

FRAME_BYTES_MAX = 200_000
NOW_MS = int(time.time() * 1000)


@pytest.fixture(scope="module")
def node():
    with cluster(kafka=True, frame_bytes_max=FRAME_BYTES_MAX, log_cleaner_backoff_ms=100) as running:
        yield running


@pytest.fixture
def broker(node):
    with closing(Broker(node.kafka_servers[0])) as connection:
        yield connection


@pytest.fixture
def topic(broker):
    def create(partitions=1, **configs):
        name = f"t{time.monotonic_ns()}"
        configs = {key.replace("_", "."): value for key, value in configs.items()}
        [made] = broker.ask(ApiKey.CREATE_TOPICS, 7, creation(name, configs, partitions))["topics"]
        broker.topic_ids[name] = made["topic_id"]
        return name

    return create


def produce(broker, topic, batch, version=9):
    return produced(broker, broker.ask(ApiKey.PRODUCE, version, produce_request(topic, batch.encode())))


def fetch(broker, topic, offset=0, version=13, limit=1 << 20, **fields):
    wanted = {"fetch_offset": offset, "partition_max_bytes": limit}
    response = broker.ask(ApiKey.FETCH, version, fetch_request(topic, wanted, **fields))
    if any(errors_in(response)):
        return max(errors_in(response))
    return [each.base_offset for each in decode(response["responses"][0]["partitions"][0]["records"] or b"")]


def offset_at(broker, topic, timestamp):
    found = broker.ask(ApiKey.LIST_OFFSETS, 1, offsets_request(topic, timestamp))["topics"][0]["partitions"][0]
    return found["error_code"], found["offset"]


@pytest.mark.parametrize("version", [3, 9])
@pytest.mark.parametrize("size", [1, 100_000], ids=["on the loop", "in an executor"])
def test_records_are_found_by_time_whatever_the_header_claims(broker, topic, version, size):
    name = topic()
    for start, claimed in (0, -1), (2000, NOW_MS + 2001):
        records = [Record(NOW_MS + start + ms, value=bytes(size)) for ms in (0, 900, 1)]
        assert not produce(broker, name, Batch(records, GZIP, header={"max_timestamp": claimed}), version)["error_code"]
    assert [offset_at(broker, name, NOW_MS + ms) for ms in (500, 2500)] == [(0, 1), (0, 4)]


@pytest.mark.parametrize("version", [8, 9])
def test_the_response_names_invalid_records(broker, topic, version):
    records = [Record(NOW_MS, key) for key in (b"k", None, b"k", None)]
    result = produce(broker, topic(cleanup_policy="compact"), Batch(records), version)
    assert (result["error_code"], result["record_errors"]) == (87, [{"batch_index": 1}, {"batch_index": 3}])


@pytest.mark.slow
def test_a_batch_that_no_reader_would_decompress_is_refused(broker, topic):
    name = topic()
    assert produce(broker, name, Batch([Record(NOW_MS, value=bytes(MAX_DECOMPRESSED_BYTES))], ZSTD))["error_code"] == 10
    assert offset_at(broker, name, -1) == (0, 0)


def test_a_large_invalid_batch_with_acks_0_closes_the_connection(broker, topic):
    name = topic()
    assert offset_at(broker, name, -1) == (0, 0)
    batch = Batch([Record(NOW_MS, value=bytes(50_000), offset_delta=0)] * 2)
    assert broker.ask(ApiKey.PRODUCE, 9, produce_request(name, batch.encode(), acks=0)) == CLOSED


@pytest.mark.parametrize("version", [3, 8, 12])
def test_a_request_above_the_frame_limit_loses_only_its_large_batches(broker, topic, version):
    name = topic(3, max_message_bytes=10 * FRAME_BYTES_MAX)
    request = produce_request(name, b"")
    request["topic_data"][0]["partition_data"] = [
        {"index": index, "records": Batch([Record(NOW_MS, value=bytes(size))]).encode()}
        for index, size in enumerate((1000, 5 * FRAME_BYTES_MAX, 1000))
    ]
    assert list(errors_in(broker.ask(ApiKey.PRODUCE, version, request))) == [0, 10, 0]
    assert fetch(broker, name) == [0]


@pytest.mark.parametrize("version", [7, 13])
def test_only_an_incremental_fetch_needs_a_session(broker, topic, version):
    name = topic()
    produce(broker, name, Batch([Record(NOW_MS)]))
    for session, epoch in (0, -1), (-1, -1), (7, 0), (7, -1):
        assert fetch(broker, name, 0, version, session_id=session, session_epoch=epoch) == [0]
    for session in 0, 7:
        assert fetch(broker, name, 0, version, session_id=session, session_epoch=1) == 70


@pytest.mark.parametrize("version", [4, 13])
def test_limits_of_zero_return_the_first_batch(broker, topic, version):
    name = topic()
    for _ in range(2):
        produce(broker, name, Batch([Record(NOW_MS)]))
    assert fetch(broker, name, 0, version, limit=0) == fetch(broker, name, 0, version, max_bytes=0) == [0]


def test_a_fetch_passes_over_segments_that_compaction_has_emptied(node, broker, topic):
    name = topic(segment_bytes=1000, cleanup_policy="compact", min_cleanable_dirty_ratio=0)
    for number, key in enumerate(b"aaaaaaab"):  # a segment for each
        produce(broker, name, Batch([Record(NOW_MS - number, bytes([key]), bytes(900))]))
    with sync.connect(node.servers) as client:

        def first_offset():
            with client.consumer(name) as consumer:  # a seek to an unfinished record would not fetch it again
                consumer.seek(name, 0, 0)
                return next(iter(consumer)).offset

        wait_until(first_offset, accept=lambda offset: offset == 6)
    assert fetch(broker, name, 0, version=4) == fetch(broker, name, 0, version=13) == [6]
    [newest] = broker.ask(ApiKey.LIST_OFFSETS, 7, offsets_request(name, -3))["topics"][0]["partitions"]
    assert (newest["offset"], newest["timestamp"]) == (6, NOW_MS - 6)


def test_min_bytes_counts_what_is_available(broker, topic):
    """A fetch that waited would let the connection time out."""
    name, patient = topic(segment_ms=1000), {"max_wait": 60_000}
    for number in range(8):
        produce(broker, name, Batch([Record(NOW_MS + 5000 * (number >= 2), value=bytes(1000))]))
    assert fetch(broker, name, 0, min_bytes=10**6, **patient) == [0, 1]
    assert fetch(broker, name, 2, limit=2500, min_bytes=2500, **patient) == [2, 3]
    assert fetch(broker, name, 2, max_bytes=2500, min_bytes=10**6, **patient) == [2, 3]


def test_a_fetch_waits_until_min_bytes_are_available(node, broker, topic):
    name, record = topic(), Batch([Record(NOW_MS, value=bytes(1000))])
    produce(broker, name, record)
    with closing(Broker(node.kafka_servers[0])) as waiting:
        waiting.send(ApiKey.FETCH, 12, fetch_request(name, {"fetch_offset": 0}, min_bytes=3000, max_wait=60_000))
        for _ in range(2):
            produce(broker, name, record)
        response = waiting.receive(ApiKey.FETCH, 12)
    assert len(decode(response["responses"][0]["partitions"][0]["records"])) == 3


def test_a_new_partition_can_be_read_at_once(broker, topic):
    for _ in range(5):
        assert offset_at(broker, topic(), -1) == (0, 0)
        assert fetch(broker, topic()) == []


def test_records_with_acks_0_for_a_new_partition_are_stored_though_the_client_closes(node, broker, topic):
    for _ in range(3):
        with closing(Broker(node.kafka_servers[0])) as producer:
            assert producer.ask(ApiKey.METADATA, 1, {"topics": []}) != CLOSED
            request = produce_request(name := topic(), Batch([Record(NOW_MS)]).encode(), acks=0)
            for _ in range(3):
                producer.send(ApiKey.PRODUCE, 9, request)
        assert fetch(broker, name, min_bytes=200, max_wait=60_000) == [0, 1, 2]


def test_the_sdk_loses_no_record_with_acks_0_for_a_new_partition(node, broker):
    with sync.connect(node.servers) as client:
        for number in range(5):
            with client.producer(acks=0) as producer:
                client.admin.create_topic(name := f"unacknowledged-{number}", partitions=1)
                producer.send(name, b"v")
            assert fetch(broker, name, version=12, min_bytes=1, max_wait=60_000) == [0]


def test_http_shows_the_text_null_as_no_tombstone(node, broker, topic):
    produce(broker, name := topic(), Batch([Record(NOW_MS, value=b"null")]))
    with urllib.request.urlopen(f"http://{node.servers[0]}/v1/topics/{name}/records") as response:
        assert json.load(response)[0]["value"] == {"type": "STRING", "data": "null"}


@pytest.mark.parametrize("layout", [(4,), (1, 1, 1, 1), (2, 2)])
@pytest.mark.parametrize("segment_bytes", [100, 10_000])
def test_the_largest_timestamp_is_that_of_the_records_that_are_left(broker, topic, layout, segment_bytes):
    name, times = topic(segment_bytes=segment_bytes), iter((9000, 1000, 3000, 2000))
    for count in layout:
        assert not produce(broker, name, Batch([Record(NOW_MS + next(times), None) for _ in range(count)]))[
            "error_code"
        ]
    for start, expected in (0, 0), (1, 2), (3, 3), (4, -1):
        trim = [{"name": name, "partitions": [{"partition_index": 0, "offset": start}]}]
        assert not any(errors_in(broker.ask(ApiKey.DELETE_RECORDS, 2, {"topics": trim, "timeout": 30_000})))
        [found] = broker.ask(ApiKey.LIST_OFFSETS, 7, offsets_request(name, -3))["topics"][0]["partitions"]
        assert (found["error_code"], found["offset"]) == (0, expected)


def test_negative_offsets_are_read_back_and_count_as_none_elsewhere(node, broker, topic):
    name = topic(2)
    produce(broker, name, Batch([Record(NOW_MS)]))
    broker.ask_when_ready(ApiKey.FIND_COORDINATOR, 2, {"key": name, "key_type": 0})
    partitions = [{"partition_index": n, "committed_offset": n - 2, "committed_metadata": ""} for n in range(2)]
    request = {"group_id": name, "member_id": "", "topics": [{"name": name, "partitions": partitions}]}
    assert not any(errors_in(broker.ask_when_ready(ApiKey.OFFSET_COMMIT, 2, request)))
    [found] = broker.ask(ApiKey.OFFSET_FETCH, 2, {"group_id": name, "topics": None})["topics"]
    assert [each["committed_offset"] for each in found["partitions"]] == [-2, -1]
    with sync.connect(node.servers) as client:
        assert all(each.committed is None for each in client.admin.describe_group(name).partitions)
        with client.consumer(name, group=name, start="earliest") as consumer:
            assert next(iter(consumer)).offset == 0


@pytest.mark.parametrize("attributes", [TRANSACTIONAL, ZSTD])
def test_the_timestamp_of_an_old_message_is_not_read_as_attributes(broker, topic, attributes):
    message = old_message(1, timestamp_ms=attributes << 24)
    assert message[22] == attributes
    response = produced(broker, broker.ask(ApiKey.PRODUCE, 3, produce_request(topic(), message)))
    assert response["error_code"] == 87
