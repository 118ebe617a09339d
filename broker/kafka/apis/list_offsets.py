"""The requests ListOffsets, OffsetForLeaderEpoch and DeleteRecords, which only a partition's leader can handle."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from ottla.log.model import LeaderEpoch
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.offsets import (
    AT_TIME,
    EARLIEST,
    EARLIEST_LOCAL,
    LATEST,
    LATEST_TIERED,
    MAX_TIME,
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsResult,
    ListOffsetsRequest,
    ListOffsetsResponse,
    OffsetQuery,
    OffsetResult,
)
from ottla.protocol.replicas import EpochEnd, EpochQuery, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse

from ..codec.frames import RequestHeader
from ..codec.messages import ResponseFields, field, milliseconds, repeated
from ..request_context import BrokerView, KafkaClient
from .fetch import READ_COMMITTED
from .produce import NO_TOPIC

if TYPE_CHECKING:
    from ..codec import requests, responses

_LATEST, _EARLIEST, _MAX_TIME, _EARLIEST_LOCAL, _LATEST_TIERED = -1, -2, -3, -4, -5
"""Meaning of negative timestamps in ListOffsets (KIP-734, KIP-405, KIP-1005)."""
NOT_AVAILABLE_SINCE = 5
"""First version of ListOffsets whose clients know OFFSET_NOT_AVAILABLE. Older ones would not retry after it."""
_SINCE = {_MAX_TIME: 7, _EARLIEST_LOCAL: 8, _LATEST_TIERED: 9}
"""First version of ListOffsets that has such a timestamp."""
_POSITIONS = {
    _LATEST: LATEST,
    _EARLIEST: EARLIEST,
    _MAX_TIME: MAX_TIME,
    _EARLIEST_LOCAL: EARLIEST_LOCAL,
    _LATEST_TIERED: LATEST_TIERED,
}


async def list_offsets(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.ListOffsets
) -> responses.ListOffsets:
    """Handle ListOffsets."""
    if len(view.image.brokers) > 1:  # the client may know a new partition from another node
        named = [(topic.name, partition.partition_index) for topic in request.topics for partition in topic.partitions]
        await view.api.new_partitions.wait_for_metadata(named)
    queries = tuple(_query(view, topic.name, partition) for topic in request.topics for partition in topic.partitions)
    committed = field(request, "isolation_level", 0) == READ_COMMITTED
    response = await view.call(ListOffsetsRequest(queries, committed), ListOffsetsResponse)
    twice = repeated(
        (topic.name, partition.partition_index) for topic in request.topics for partition in topic.partitions
    )

    def offset(topic: str, partition: requests.ListOffsetsPartition, result: OffsetResult) -> ResponseFields:
        nothing = {"partition_index": result.partition, "timestamp": -1, "offset": -1, "leader_epoch": -1}
        if (topic, partition.partition_index) in twice:
            return {**nothing, "error_code": ErrorCode.INVALID_REQUEST}
        if header.version < _SINCE.get(partition.timestamp, 0) or partition.timestamp < _LATEST_TIERED:
            return {**nothing, "error_code": ErrorCode.UNSUPPORTED_VERSION}
        return _offset(partition, result, header)

    return {"topics": _by_topic(request.topics, response.partitions, offset)}


def _by_topic(topics: Iterable[Any], results: Iterable[Any], convert: Callable[..., ResponseFields]) -> list[Any]:
    """Group flat ``results`` by the request's ``topics``. ``convert(name, partition, result)`` builds each entry."""
    rest = iter(results)
    return [
        {"name": topic.name, "partitions": [convert(topic.name, each, next(rest)) for each in topic.partitions]}
        for topic in topics
    ]


def _query(view: BrokerView, topic: str, partition: requests.ListOffsetsPartition) -> OffsetQuery:
    epoch = field(partition, "current_leader_epoch", -1)
    position = AT_TIME if partition.timestamp >= 0 else _POSITIONS.get(partition.timestamp, "")
    return OffsetQuery(
        topic_id=view.topic_id(topic) or NO_TOPIC,
        partition=partition.partition_index,
        position=position,
        current_leader_epoch=None if epoch < 0 else LeaderEpoch(epoch),
        timestamp_ms=partition.timestamp if partition.timestamp >= 0 else None,
    )


def _offset(partition: requests.ListOffsetsPartition, result: OffsetResult, header: RequestHeader) -> ResponseFields:
    found = result.offset is not None
    has_timestamp = result.timestamp_ms is not None and (partition.timestamp >= 0 or partition.timestamp == _MAX_TIME)
    return {
        "partition_index": result.partition,
        "error_code": _error(result, header),
        "timestamp": result.timestamp_ms if has_timestamp else -1,
        "offset": result.offset if found else -1,
        "leader_epoch": result.leader_epoch if found and result.leader_epoch is not None else -1,
    }


def _error(result: OffsetResult, header: RequestHeader) -> ErrorCode:
    if result.error is ErrorCode.OFFSET_NOT_AVAILABLE and header.version < NOT_AVAILABLE_SINCE:
        return ErrorCode.LEADER_NOT_AVAILABLE
    return by_name(result.error)


def by_name(error: ErrorCode) -> ErrorCode:
    """Replace UNKNOWN_TOPIC_ID by UNKNOWN_TOPIC_OR_PARTITION, for requests that give topics by name."""
    return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if error is ErrorCode.UNKNOWN_TOPIC_ID else error


async def offset_for_leader_epoch(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.OffsetForLeaderEpoch
) -> responses.OffsetForLeaderEpoch:
    """Handle OffsetForLeaderEpoch (KIP-320): return the end offset of each requested epoch."""
    queries = []
    for topic in request.topics:
        topic_id = view.topic_id(topic.topic) or NO_TOPIC
        for partition in topic.partitions:
            current = field(partition, "current_leader_epoch", -1)
            queries.append(
                EpochQuery(
                    topic_id,
                    partition.partition,
                    LeaderEpoch(partition.leader_epoch),
                    None if current < 0 else LeaderEpoch(current),
                )
            )
    response = await view.call(OffsetForLeaderEpochRequest(tuple(queries)), OffsetForLeaderEpochResponse)
    results = iter(response.partitions)
    return {
        "topics": [
            {
                "topic": topic.topic,
                "partitions": [_epoch_end(partition, next(results)) for partition in topic.partitions],
            }
            for topic in request.topics
        ]
    }


def _epoch_end(partition: requests.OffsetForLeaderPartition, result: EpochEnd) -> ResponseFields:
    known = partition.leader_epoch >= 0
    return {
        "error_code": by_name(result.error),
        "partition": result.partition,
        "leader_epoch": result.leader_epoch if known and result.leader_epoch is not None else -1,
        "end_offset": result.end_offset if known and result.end_offset is not None else -1,
    }


async def delete_records(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DeleteRecords
) -> responses.DeleteRecords:
    """Handle DeleteRecords (KIP-107). Offset -1 means the high watermark."""
    targets: list[DeleteRecordsPartition] = []
    for topic in request.topics:
        topic_id = view.topic_id(topic.name) or NO_TOPIC
        targets += (
            DeleteRecordsPartition(
                topic_id, partition.partition_index, None if partition.offset == -1 else partition.offset
            )
            for partition in topic.partitions
        )
    timeout_ms = max(0, milliseconds(request.timeout))
    response = await view.call(DeleteRecordsRequest(timeout_ms, tuple(targets)), DeleteRecordsResponse)
    return {"topics": _by_topic(request.topics, response.partitions, _deleted)}


def _deleted(topic: str, partition: requests.DeleteRecordsPartition, result: DeleteRecordsResult) -> ResponseFields:
    error = by_name(result.error)
    if error is ErrorCode.NONE and partition.offset < -1:  # nothing was deleted
        error = ErrorCode.OFFSET_OUT_OF_RANGE
    elif topic in INTERNAL_TOPICS and error is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:  # on any broker, as in Kafka
        error = ErrorCode.INVALID_TOPIC_EXCEPTION
    low = result.low_watermark if error is ErrorCode.NONE else None
    return {
        "partition_index": result.partition,
        "low_watermark": -1 if low is None else low,
        "error_code": error,
    }
