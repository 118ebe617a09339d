"""Partition reassignment, leader elections, draining of brokers, log directories, and raising the feature level."""

import asyncio
import os
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal

from ottla.common.randomness import new_id
from ottla.log.model import BrokerId, Offset, TopicId
from ottla.protocol.admin import (
    MAX_PARTITION_ENTRIES,
    AlterPartitionReassignmentsRequest,
    ConfigsAltered,
    DescribeReplicasRequest,
    DescribeReplicasResponse,
    DrainBrokerRequest,
    ElectLeadersRequest,
    MetadataSaved,
    PartitionFailure,
    PartitionMove,
    PartitionName,
    PartitionsChangedResponse,
    ReplicasResult,
    SaveMetadataRequest,
    SetLevelRequest,
)
from ottla.protocol.dry_runs import ValidateDrainRequest, ValidateElectionsRequest, ValidateReassignmentsRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import PIECE, pieces
from ottla.protocol.metadata import MetadataResponse, TopicMetadata
from ottla.protocol.replicas import (
    PATH_LENGTH_MAX,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    LogDirectory,
    ReplicaDirectory,
    ReplicaDirectoryResult,
)
from ottla.protocol.requests import Request

from ..cluster.metadata import Cluster, check_topic_name
from ..errors import ConfigError, OttlaError, RequestFailed, TopicNotFound
from .rebalancing import DoesNotFit, Move, extend, machines_of, racks_of, replicas_of
from .requests import TIMEOUT_S, ask_broker, change, expected

DESCRIBE_TIMEOUT_S = 5.0


@dataclass(frozen=True, slots=True)
class Changed:
    """The result of a change to several partitions.

    ``changed`` counts the changed partitions. ``failed`` has the refused ones. The others needed no change.
    """

    changed: int
    failed: tuple[PartitionFailure, ...]


@dataclass(frozen=True, slots=True)
class ReplicasAdded(Changed):
    """The result of ``add_replicas``. ``moves`` lists each partition's old and new replicas, even if it was refused."""

    moves: tuple[Move, ...]


@dataclass(frozen=True, slots=True)
class ReplicaState:
    """The state of one replica, from the partition's leader.

    ``lag`` is the number of records that it lacks, ``lag_bytes`` their approximate size. Both are None if the leader
    has had no fetch from the replica or did not respond.
    """

    broker: BrokerId
    in_sync: bool
    log_end: Offset | None
    lag: int | None
    lag_bytes: int | None


async def move(
    cluster: Cluster,
    moves: Mapping[tuple[str, int], Sequence[int] | None],
    *,
    placement: Literal["pin", "keep", "unpin"] = "pin",
    validate_only: bool = False,
) -> Changed:
    """Start reassignments (a target of None cancels one), or unpin partitions. Raises TopicNotFound, RequestFailed."""
    requested = [
        PartitionMove(topic, partition, None if to is None else tuple(map(BrokerId, to)))
        for (topic, partition), to in moves.items()
    ]
    kind = ValidateReassignmentsRequest if validate_only else AlterPartitionReassignmentsRequest
    parts = [kind(some, new_id(cluster.rng), placement) for some in pieces(requested, MAX_PARTITION_ENTRIES)]
    return await _change(cluster, parts)


async def add_replicas(
    cluster: Cluster,
    metadata: MetadataResponse,
    topic: TopicMetadata,
    numbers: Iterable[int] | None,
    count: int,
    *,
    validate_only: bool,
) -> ReplicasAdded:
    """Add replicas until each partition has ``count``, without pinning it. Raises OttlaError, such as TopicNotFound."""
    name, replicas = topic.name, replicas_of((*metadata.topics, topic))
    keys = [(name, number) for number in (range(len(topic.partitions)) if numbers is None else numbers)]
    for key in keys:
        if key not in replicas:
            raise TopicNotFound(f"{name} has partitions 0 to {len(topic.partitions) - 1}, not {key[1]!r:.100}.")
        if len(replicas[key]) > count:
            raise OttlaError(
                f"{name}-{key[1]} has {len(replicas[key])} replicas, which is more than {count}.",
                code="OTTLA-INVALID-REQUEST",
                hint="To remove replicas, name those that stay: ottla partition move TOPIC -p N --to N,N",
            )
    try:
        moves = extend(replicas, racks_of(metadata.brokers), keys, count, machines_of(metadata.brokers))
    except DoesNotFit as reason:
        raise OttlaError(f"{reason}.", code="OTTLA-DOES-NOT-FIT", hint="Add, start or undrain a node.") from reason
    # Naming the present replicas records that this count was chosen, so that the cluster adds no more by itself.
    targets = {key: replicas[key] for key in keys if topic.partitions[key[1]].gains_replicas}
    targets |= {each.topic_partition: each.after for each in moves}
    changed = await move(cluster, targets, placement="keep", validate_only=validate_only)
    return ReplicasAdded(changed.changed, changed.failed, tuple(moves))


async def elect(
    cluster: Cluster,
    partitions: Iterable[tuple[str, int]],
    *,
    unclean: bool,
    leader: BrokerId | None,
    validate_only: bool = False,
) -> Changed:
    """Elect the preferred leaders. With ``unclean``, a replica that is not in sync may lead if no other can."""
    names = [PartitionName(topic, partition) for topic, partition in partitions]
    kind = ValidateElectionsRequest if validate_only else ElectLeadersRequest
    parts = [kind(some, unclean, leader, new_id(cluster.rng)) for some in pieces(names, MAX_PARTITION_ENTRIES)]
    return await _change(cluster, parts)


async def drain(cluster: Cluster, broker: BrokerId, *, drained: bool, validate_only: bool = False) -> None:
    """Drain a broker, so that it leads only partitions that no other can lead, or undo that. Raises RequestFailed."""
    request = (ValidateDrainRequest if validate_only else DrainBrokerRequest)(broker, drained, new_id(cluster.rng))
    await change(cluster, request, ConfigsAltered)


async def replica_states(
    cluster: Cluster, topics: Iterable[TopicMetadata]
) -> dict[tuple[str, int], list[ReplicaState]]:
    """Return the states of all replicas, by topic and partition, in the order of the metadata."""
    topics = list(topics)
    by_leader: dict[BrokerId, list[tuple[TopicId, int]]] = {}
    for topic in topics:
        for state in topic.partitions:
            if state.leader is not None and topic.topic_id is not None:
                by_leader.setdefault(state.leader, []).append((topic.topic_id, state.partition))
    responses: dict[tuple[TopicId, int], ReplicasResult] = {}
    for part in await asyncio.gather(*(_describe_at_leader(cluster, *requested) for requested in by_leader.items())):
        responses.update({(result.topic_id, result.partition): result for result in part})
    return {
        (topic.name, state.partition): [
            _state(broker, broker in state.isr, responses.get((topic.topic_id, state.partition)))
            for broker in state.replicas
        ]
        for topic in topics
        if topic.topic_id is not None
        for state in topic.partitions
    }


async def _describe_at_leader(
    cluster: Cluster, leader: BrokerId, partitions: list[tuple[TopicId, int]]
) -> tuple[ReplicasResult, ...]:
    found: list[ReplicasResult] = []
    with suppress(OttlaError):
        connection = await cluster.connection(leader, "main")
        for some in pieces(partitions, PIECE):
            response = (await connection.request(DescribeReplicasRequest(some), timeout_s=DESCRIBE_TIMEOUT_S)).message
            found += response.partitions if isinstance(response, DescribeReplicasResponse) else ()
    return tuple(found)


def _state(broker: BrokerId, in_sync: bool, reported: ReplicasResult | None) -> ReplicaState:
    known = None if reported is None else next((r.log_end for r in reported.replicas if r.broker == broker), None)
    if reported is None or known is None or reported.log_end is None:
        return ReplicaState(broker, in_sync, known, None, None)
    lag = max(0, reported.log_end - known)
    held = reported.log_end - (reported.log_start or 0)
    return ReplicaState(broker, in_sync, known, lag, round(reported.size_bytes * lag / held) if held else 0)


async def _change(cluster: Cluster, requests: Sequence[Request]) -> Changed:
    changed = 0
    failed: list[PartitionFailure] = []
    for request in requests:
        response = await change(cluster, request, PartitionsChangedResponse)
        changed += response.changed
        failed += response.failed
    return Changed(changed, tuple(failed))


def failure_of(failure: PartitionFailure) -> RequestFailed:
    """Build the error for a partition whose change was refused."""
    return RequestFailed(failure.error, f"{failure.topic}-{failure.partition}: {failure.message or failure.error.name}")


# --- log directories --------------------------------------------------------------------------------------------------

TargetDirectories = Mapping[tuple[str, int], str | os.PathLike[str] | None]


async def log_directories(cluster: Cluster, node: BrokerId) -> tuple[LogDirectory, ...]:
    """Return a node's log directories. Raises RequestFailed, ConnectionLost."""
    return (
        await _send(cluster, node, DescribeLogDirsRequest(), DescribeLogDirsResponse, DESCRIBE_TIMEOUT_S)
    ).directories


async def move_to_directories(
    cluster: Cluster, node: BrokerId, moves: TargetDirectories, *, validate_only: bool
) -> tuple[ReplicaDirectoryResult, ...]:
    """Begin or cancel moves between a node's log directories. Raises ConfigError, RequestFailed, ConnectionLost."""
    requested = [_checked(topic, partition, directory) for (topic, partition), directory in moves.items()]
    results: list[ReplicaDirectoryResult] = []
    for some in pieces(requested, PIECE):
        request = AlterReplicaLogDirsRequest(some, validate_only)
        results += (await _send(cluster, node, request, AlterReplicaLogDirsResponse, TIMEOUT_S)).replicas
    return tuple(results)


def _checked(topic: str, partition: int, directory: object) -> ReplicaDirectory:
    check_topic_name(topic)
    if type(partition) is not int or not 0 <= partition < 2**31:
        raise ConfigError(f"the partition is {partition!r:.100}.", hint="Give a number from 0 on.")
    path = os.fspath(directory) if isinstance(directory, os.PathLike) else directory
    if path is None or (isinstance(path, str) and len(path) <= PATH_LENGTH_MAX and path.isprintable()):
        return ReplicaDirectory(topic, partition, path)
    raise ConfigError(f"the directory is {directory!r:.100}.", hint="Give a path of the node's log.dirs, or None.")


async def _send[ResponseT](
    cluster: Cluster, node: BrokerId, request: Request, reply: type[ResponseT], timeout_s: float
) -> ResponseT:
    if node not in cluster.brokers:
        await cluster.refresh()
    if node not in cluster.brokers:
        raise RequestFailed(ErrorCode.BROKER_ID_NOT_REGISTERED, f"there is no node {node}")
    return expected(reply, await ask_broker(cluster, node, request, timeout_s))


# --- upgrade ----------------------------------------------------------------------------------------------------------
# Finalizes the upgrade of a cluster, and removes nodes that are permanently gone.


async def set_level(cluster: Cluster, level: int, without: Collection[BrokerId]) -> dict[int, str]:
    """Set the cluster's feature level, and remove the nodes in ``without``.

    Every other node first saves a copy of its metadata. Returns the paths of these copies by node id.
    """
    members = [broker for broker in cluster.brokers if broker not in without]
    copies = await asyncio.gather(*(_save(cluster, broker) for broker in members))
    await change(cluster, SetLevelRequest(level, tuple(without)), ConfigsAltered)
    return dict(zip(map(int, members), copies, strict=True))


async def _save(cluster: Cluster, broker: BrokerId) -> str:
    return expected(MetadataSaved, await ask_broker(cluster, broker, SaveMetadataRequest(), TIMEOUT_S)).path
