"""Requests of Kafka clients about partitions reach the broker with the right meaning."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from ottla.broker.kafka.apis.produce import KafkaProduce, encode_produce
from ottla.broker.kafka.codec.errors import node_endpoints
from ottla.broker.kafka.codec.frames import RequestHeader, read_header
from ottla.broker.kafka.listener import open_kafka
from ottla.broker.kafka.request_context import AdvertisedAddress, BrokerView, KafkaClient
from ottla.broker.kafka.versions import ApiKey
from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.offsets import DeleteRecordsResponse, DeleteRecordsResult, ListOffsetsResponse, OffsetResult
from ottla.protocol.replicas import EpochEnd, OffsetForLeaderEpochResponse
from ottla.raft.metadata.image import KAFKA

from .fake_view import TOPIC_ID, FakeView, code_of, handled, milliseconds
from .kio_bytes import frame_of, inner, read_response, request_class, split_header

# --- partitions -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("timestamp", "position", "timestamp_ms", "result", "expected"),
    [
        (-1, "latest", None, (9, None), (9, -1)),
        (-2, "earliest", None, (0, None), (0, -1)),
        (-3, "max_time", None, (4, 77), (4, 77)),
        (-4, "earliest_local", None, (0, None), (0, -1)),
        (-5, "latest_tiered", None, (7, None), (7, -1)),
        (-5, "latest_tiered", None, (None, None), (-1, -1)),
        (50, "time", 50, (4, 51), (4, 51)),
        (50, "time", 50, (None, None), (-1, -1)),
    ],
)
async def test_offsets_are_asked_for_by_position_or_time(
    timestamp: int, position: str, timestamp_ms: int | None, result: Any, expected: tuple[int, int]
) -> None:
    offset, time_ms = result
    view = FakeView(
        ListOffsetsResponse((OffsetResult(TOPIC_ID, 0, ErrorCode.NONE, offset=offset, timestamp_ms=time_ms),))
    )
    schema = request_class(ApiKey.LIST_OFFSETS, 9)
    asked = inner(schema, "topics", "partitions")(partition_index=0, current_leader_epoch=6, timestamp=timestamp)
    topics = (inner(schema, "topics")(name="t", partitions=(asked,)),)
    [topic] = (await handled(view, schema(replica_id=-1, isolation_level=0, topics=topics)))["topics"]
    [query] = view.asked[0].partitions
    assert (query.position, query.timestamp_ms, query.current_leader_epoch) == (position, timestamp_ms, 6)
    assert (topic["partitions"][0]["offset"], topic["partitions"][0]["timestamp"]) == expected


@pytest.mark.parametrize(("current", "meant"), [(-1, None), (0, 0), (6, 6)])
async def test_a_request_for_an_epochs_end_includes_the_current_epoch(current: int, meant: int | None) -> None:
    schema = request_class(ApiKey.OFFSET_FOR_LEADER_EPOCH, 4)
    partition = inner(schema, "topics", "partitions")(partition=0, current_leader_epoch=current, leader_epoch=3)
    view = FakeView(OffsetForLeaderEpochResponse((EpochEnd(TOPIC_ID, 0, ErrorCode.UNKNOWN_TOPIC_ID),)))
    response = await handled(view, schema(topics=(inner(schema, "topics")(topic="t", partitions=(partition,)),)))
    assert code_of(response) == 3
    [query] = view.asked[0].partitions
    assert (query.leader_epoch, query.current_leader_epoch) == (3, meant)


@pytest.mark.parametrize(("offset", "meant"), [(-1, None), (0, 0), (5, 5)])
async def test_records_are_deleted_to_an_offset_or_to_the_high_watermark(offset: int, meant: int | None) -> None:
    schema = request_class(ApiKey.DELETE_RECORDS, 2)
    partition = inner(schema, "topics", "partitions")(partition_index=0, offset=offset)
    view = FakeView(DeleteRecordsResponse((DeleteRecordsResult(TOPIC_ID, 0, ErrorCode.UNKNOWN_TOPIC_ID),)))
    topics = (inner(schema, "topics")(name="t", partitions=(partition,)),)
    assert code_of(await handled(view, schema(topics=topics, timeout=milliseconds(9)))) == 3
    assert view.asked[0].partitions[0].offset == meant


# --- produce ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("acks", "timeout_ms", "meant_ms"), [(-1, 500, 500), (1, 0, 0), (1, -5, 0)])
@pytest.mark.interpreted
async def test_a_produce_honours_acks_and_timeout(
    acks: int, timeout_ms: int, meant_ms: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin = Mock(return_value=Mock(refusals=0))
    monkeypatch.setattr("ottla.broker.kafka.apis.produce.DelayedProduce", begin)
    schema = request_class(ApiKey.PRODUCE, 9)
    partition = inner(schema, "topic_data", "partition_data")(index=-1, records=b"batch")
    topics = (inner(schema, "topic_data")(name="t", partition_data=(partition,)),)
    frame = memoryview(
        frame_of(schema(transactional_id=None, acks=acks, timeout=milliseconds(timeout_ms), topic_data=topics))
    )
    view: Any = FakeView()
    view.api.produces, begin.return_value.context.manager.image = None, view.image
    KafkaProduce(view, KafkaClient("", ""), read_header(frame), frame, Mock())
    _, request, _, allow_unknown_producer = begin.call_args.args
    assert (request.acks, request.timeout_ms, allow_unknown_producer) == (acks, meant_ms, True)
    begin.return_value.append.assert_called_once_with(TOPIC_ID, -1, b"batch")


@pytest.mark.parametrize(("name", "version", "is_allowed"), [("t", 12, False), ("t", 11, True), (None, 12, True)])
@pytest.mark.interpreted
async def test_only_a_transaction_with_its_own_epoch_must_begin_at_sequence_0(
    name: str | None, version: int, is_allowed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin = Mock(return_value=Mock(refusals=0))
    monkeypatch.setattr("ottla.broker.kafka.apis.produce.DelayedProduce", begin)
    schema = request_class(ApiKey.PRODUCE, version)
    frame = memoryview(frame_of(schema(transactional_id=name, acks=-1, timeout=milliseconds(1), topic_data=())))
    view: Any = FakeView()
    view.api.produces = None
    KafkaProduce(view, KafkaClient("", ""), read_header(frame), frame, Mock())
    assert begin.call_args.args[3] is is_allowed


# --- where clients are sent -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("fenced", "host", "expected"),
    [(False, "named", ("named", 9)), (False, "", ("10.0.0.1", 9)), (True, "named", None)],
)
def test_a_broker_has_its_advertised_address_or_the_one_the_client_used(
    fenced: bool, host: str, expected: tuple[str, int] | None
) -> None:
    listener = SimpleNamespace(host=host, port=9)
    broker = SimpleNamespace(host="127.0.0.1", fenced=fenced, listener=lambda kind: listener if kind == KAFKA else None)
    image: Any = SimpleNamespace(brokers={BrokerId(2): broker})
    nothing: Any = None
    view = BrokerView(nothing, BrokerId(1), lambda: image, lambda: 1)
    assert view.address(KafkaClient("", "10.0.0.1"), BrokerId(2)) == expected
    assert view.addresses(KafkaClient("", "10.0.0.1")) == ({} if expected is None else {2: expected})


def test_the_new_leader_is_named_with_its_address_where_the_client_can_reach_it() -> None:
    view: Any = FakeView(addresses={1: AdvertisedAddress("one", 1), 2: AdvertisedAddress("two", 2)})
    for leaders, reported in (([1], []), ([2, 1, 2, 3], [(2, "two", 2)]), ([3], [])):
        tags = node_endpoints(view, KafkaClient("", ""), map(BrokerId, leaders))
        encoded = encode_produce(RequestHeader(ApiKey.PRODUCE, 10, 1, "", 0), [], (), tags, 0)
        found = read_response(ApiKey.PRODUCE, 10, split_header(ApiKey.PRODUCE, 10, encoded)[1]).node_endpoints
        assert [(node.node_id, node.host, node.port) for node in found] == reported


async def test_the_port_that_is_advertised_is_the_one_that_is_registered() -> None:
    from ottla.broker.config import load_settings
    from ottla.broker.metrics.node_metrics import Metrics
    from tests.helpers.budgets import budgets

    settings = load_settings({"insecure": True, "kafka": "127.0.0.1:0", "kafka_advertise": "outside:9999"})
    opened = await open_kafka(settings, Metrics(), budgets())
    assert opened is not None
    assert (opened.listener.host, opened.listener.port) == ("outside", 9999)
    await opened.server.close()
