"""Describes the log directories of a node, and moves its replicas between them."""

import os
from collections.abc import Mapping
from typing import TypeVar

from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.features import DIRECTORY_MOVES_LEVEL
from ottla.protocol.message import MAX_REQUEST_PARTITIONS
from ottla.protocol.nodes import DescribeNodeRequest, DescribeNodeResponse
from ottla.protocol.records import Request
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

from ..cluster.metadata import Cluster, check_topic_name
from ..errors import ConfigError, RequestFailed
from .configs import TIMEOUT_S, refusal

DESCRIBE_TIMEOUT_S = 5.0

Answer = TypeVar("Answer")
TargetDirectories = Mapping[tuple[str, int], str | os.PathLike[str] | None]


async def log_directories(cluster: Cluster, node: BrokerId) -> tuple[LogDirectory, ...]:
    """Return a node's log directories. Raises RequestFailed, ConnectionLost."""
    return (
        await _ask(cluster, node, DescribeLogDirsRequest(), DescribeLogDirsResponse, DESCRIBE_TIMEOUT_S)
    ).directories


async def move_to_directories(
    cluster: Cluster, node: BrokerId, moves: TargetDirectories, *, validate_only: bool
) -> tuple[ReplicaDirectoryResult, ...]:
    """Begin or cancel moves within a node. Raises ConfigError, RequestFailed, ConnectionLost."""
    asked = [_checked(topic, partition, directory) for (topic, partition), directory in moves.items()]
    # A node of the first release would end the connection, because it does not know the request.
    described = await _ask(cluster, node, DescribeNodeRequest(), DescribeNodeResponse, DESCRIBE_TIMEOUT_S)
    if described.cluster_level < DIRECTORY_MOVES_LEVEL:
        raise RequestFailed(
            ErrorCode.UNSUPPORTED_VERSION,
            f"moves between log directories need a cluster of level {DIRECTORY_MOVES_LEVEL}: ottla upgrade finalize",
        )
    results: list[ReplicaDirectoryResult] = []
    for first in range(0, len(asked), MAX_REQUEST_PARTITIONS):
        request = AlterReplicaLogDirsRequest(tuple(asked[first : first + MAX_REQUEST_PARTITIONS]), validate_only)
        results += (await _ask(cluster, node, request, AlterReplicaLogDirsResponse, TIMEOUT_S)).replicas
    return tuple(results)


def _checked(topic: str, partition: int, directory: object) -> ReplicaDirectory:
    check_topic_name(topic)
    if type(partition) is not int or not 0 <= partition < 2**31:
        raise ConfigError(f"the partition is {partition!r:.100}.", hint="Give a number from 0 on.")
    path = os.fspath(directory) if isinstance(directory, os.PathLike) else directory
    if path is None or (isinstance(path, str) and len(path) <= PATH_LENGTH_MAX and path.isprintable()):
        return ReplicaDirectory(topic, partition, path)
    raise ConfigError(f"the directory is {directory!r:.100}.", hint="Give a path of the node's log.dirs, or None.")


async def _ask(cluster: Cluster, node: BrokerId, request: Request, answer: type[Answer], timeout_s: float) -> Answer:
    if node not in cluster.brokers:
        await cluster.refresh()
    if node not in cluster.brokers:
        raise RequestFailed(ErrorCode.BROKER_ID_NOT_REGISTERED, f"there is no node {node}")
    connection = await cluster.connection(node, "main")
    response = (await connection.request(request, timeout_s=timeout_s)).message
    if not isinstance(response, answer):
        raise refusal(response)
    return response
