"""Handles Kafka's requests for partition reassignments, leader elections and log directories."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from ottla.log.model import BrokerId
from ottla.protocol.admin import (
    MAX_PARTITION_ENTRIES,
    AlterPartitionReassignmentsRequest,
    ElectLeadersRequest,
    PartitionMove,
    PartitionName,
    PartitionsChangedResponse,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.replicas import (
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    LogDirectory,
    ReplicaDirectory,
)
from ottla.raft.metadata.image import MetadataImage

from ...errors import ApiError
from ..codec.frames import RequestHeader
from ..codec.messages import ResponseFields, field, pieces
from ..request_context import BrokerView, KafkaClient, failed

if TYPE_CHECKING:
    from ..codec import requests, responses

_UNCLEAN = 1
PartitionErrors = dict[tuple[str, int], tuple[ErrorCode, str | None]]


async def alter_partition_reassignments(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.AlterPartitionReassignments
) -> responses.AlterPartitionReassignments:
    """Handle AlterPartitionReassignments (KIP-455, KIP-860)."""
    may_resize = field(request, "allow_replication_factor_change", default=True)
    outcome: PartitionErrors = {}
    moves = []
    for topic in request.topics:
        for requested in topic.partitions:
            if topic.name not in view.image.topics:
                outcome[topic.name, requested.partition_index] = _unknown(topic.name)
                continue
            replicas = None if requested.replicas is None else tuple(map(BrokerId, requested.replicas))
            move = PartitionMove(topic.name, requested.partition_index, replicas)
            if not may_resize and _changes_replication_factor(view.image, move):
                reason = "the request does not allow a change of the replication factor"
                outcome[move.topic, move.partition] = ErrorCode.INVALID_REPLICATION_FACTOR, reason
            else:
                moves.append(move)
    for some in pieces(moves, MAX_PARTITION_ENTRIES):
        wanted = AlterPartitionReassignmentsRequest(some)
        await _execute(view, wanted, [(move.topic, move.partition) for move in some], outcome)
    return {
        "allow_replication_factor_change": may_resize,
        "error_code": ErrorCode.NONE,
        "error_message": None,
        "responses": [
            {
                "name": topic.name,
                "partitions": [
                    _result("partition_index", outcome, topic.name, requested.partition_index)
                    for requested in topic.partitions
                ],
            }
            for topic in request.topics
        ],
    }


def _changes_replication_factor(image: MetadataImage, move: PartitionMove) -> bool:
    partitions = image.topics[move.topic].partitions
    if move.replicas is None or not 0 <= move.partition < len(partitions):
        return False
    return len(move.replicas) != len(partitions[move.partition].target)


async def list_partition_reassignments(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.ListPartitionReassignments
) -> responses.ListPartitionReassignments:
    """Handle ListPartitionReassignments (KIP-455)."""
    image = view.image
    requested: dict[str, set[int]] | None = (
        None if request.topics is None else {topic.name: set(topic.partition_indexes) for topic in request.topics}
    )
    topics = []
    for name, topic in sorted(image.topics.items()):
        if requested is not None and name not in requested:
            continue
        moving = [
            {
                "partition_index": number,
                "replicas": partition.replicas,
                "adding_replicas": partition.adding,
                "removing_replicas": partition.removing,
            }
            for number, partition in enumerate(topic.partitions)
            if partition.reassigning and (requested is None or number in requested[name])
        ]
        if moving:
            topics.append({"name": name, "partitions": moving})
    return {"error_code": ErrorCode.NONE, "error_message": None, "topics": topics}


async def elect_leaders(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.ElectLeaders
) -> responses.ElectLeaders:
    """Handle ElectLeaders (KIP-460).

    If ``topic_partitions`` is null, all partitions are meant, and the response omits those that need no election.
    """
    everything = request.topic_partitions is None
    topic_partitions = (
        list(_every_partition(view.image)) if request.topic_partitions is None else _named(request.topic_partitions)
    )
    known = [(name, number) for name, number in topic_partitions if name in view.image.topics]
    outcome: PartitionErrors = {
        (name, number): _unknown(name) for name, number in topic_partitions if name not in view.image.topics
    }
    for some in pieces(known, MAX_PARTITION_ENTRIES):
        wanted = ElectLeadersRequest(
            tuple(PartitionName(*topic_partition) for topic_partition in some),
            unclean=field(request, "election_type", 0) == _UNCLEAN,
        )
        await _execute(view, wanted, some, outcome)
    topics: dict[str, list[ResponseFields]] = {}
    for name, number in topic_partitions:
        error = outcome.get((name, number), (ErrorCode.NONE, None))[0]
        if not (everything and error is ErrorCode.ELECTION_NOT_NEEDED):
            topics.setdefault(name, []).append(_result("partition_id", outcome, name, number))
    return {
        "error_code": ErrorCode.NONE,
        "replica_election_results": [{"topic": name, "partition_result": results} for name, results in topics.items()],
    }


def _every_partition(image: MetadataImage) -> Iterator[tuple[str, int]]:
    for name, topic in sorted(image.topics.items()):
        yield from ((name, number) for number in range(len(topic.partitions)))


def _named(topics: tuple[requests.ElectLeadersTopic, ...]) -> list[tuple[str, int]]:
    return list(dict.fromkeys((topic.topic, number) for topic in topics for number in topic.partitions))


async def _execute(
    view: BrokerView,
    wanted: AlterPartitionReassignmentsRequest | ElectLeadersRequest,
    topic_partitions: Sequence[tuple[str, int]],
    outcome: PartitionErrors,
) -> None:
    try:
        response = await view.call(wanted, PartitionsChangedResponse)
    except ApiError as refused:
        outcome.update(dict.fromkeys(topic_partitions, failed(refused)))
        return
    outcome.update({(each.topic, each.partition): (each.error, each.message or None) for each in response.failed})


def _unknown(name: str) -> tuple[ErrorCode, str]:
    return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {name}"


def _result(key: str, outcome: PartitionErrors, name: str, number: int) -> ResponseFields:
    error, message = outcome.get((name, number), (ErrorCode.NONE, None))
    return {key: number, "error_code": error, "error_message": message}


async def alter_replica_log_dirs(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.AlterReplicaLogDirs
) -> responses.AlterReplicaLogDirs:
    """Handle AlterReplicaLogDirs for this broker (KIP-113). If a replica is listed twice, the last directory wins."""
    wanted = {
        (topic.name, number): directory.path
        for directory in request.dirs
        for topic in directory.topics
        for number in topic.partitions
    }
    topics: dict[str, list[ResponseFields]] = {}
    for some in pieces(
        [ReplicaDirectory(*topic_partition, path) for topic_partition, path in wanted.items()], MAX_PARTITION_ENTRIES
    ):
        try:
            response = await view.call(AlterReplicaLogDirsRequest(some), AlterReplicaLogDirsResponse)
            errors = [result.error for result in response.replicas]
        except ApiError as refused:
            errors = [refused.error] * len(some)
        for requested, error in zip(some, errors, strict=True):
            topics.setdefault(requested.topic, []).append({"partition_index": requested.partition, "error_code": error})
    return {"results": [{"topic_name": name, "partitions": results} for name, results in topics.items()]}


async def describe_log_dirs(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DescribeLogDirs
) -> responses.DescribeLogDirs:
    """Handle DescribeLogDirs for this broker (KIP-113)."""
    response = await view.call(DescribeLogDirsRequest(), DescribeLogDirsResponse)
    requested: dict[str, set[int]] | None = (
        None if request.topics is None else {topic.topic: set(topic.partitions) for topic in request.topics}
    )
    return {
        "error_code": ErrorCode.NONE,
        "results": [_directory(directory, requested) for directory in response.directories],
    }


def _directory(directory: LogDirectory, requested: dict[str, set[int]] | None) -> ResponseFields:
    topics: dict[str, list[ResponseFields]] = {}
    for log in directory.logs:
        if requested is None or log.partition in requested.get(log.topic, ()):
            topics.setdefault(log.topic, []).append(
                {
                    "partition_index": log.partition,
                    "partition_size": log.size_bytes,
                    "offset_lag": log.offset_lag,
                    "is_future_key": log.is_future,
                }
            )
    return {
        "error_code": directory.error,
        "log_dir": directory.path,
        "topics": [{"name": name, "partitions": logs} for name, logs in sorted(topics.items())],
        "total_bytes": -1,
        "usable_bytes": -1 if directory.usable_bytes is None else directory.usable_bytes,
    }
