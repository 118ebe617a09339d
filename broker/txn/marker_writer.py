"""Writes the markers that end transactions into the partitions that this broker leads."""

import asyncio
from collections.abc import Callable, Sequence

from ottla.broker.errors import ApiError
from ottla.log.model import Offset, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode

from ..control.transaction_messages import PartitionMarker
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager

AppendMarker = Callable[[Replica, PartitionMarker], Offset]
"""Appends a marker and returns the log's end. Raises ApiError or ApiError."""


class _Commit:
    """Waits until a partition has committed a marker."""

    def __init__(self) -> None:
        self.error: asyncio.Future[ErrorCode] = asyncio.get_running_loop().create_future()

    def committed(self, replica: Replica) -> None:
        self._tell(ErrorCode.NONE)

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        self._tell(error)

    def _tell(self, error: ErrorCode) -> None:
        if not self.error.done():
            self.error.set_result(error)


async def write_markers(
    manager: ReplicaManager, markers: Sequence[PartitionMarker], append: AppendMarker, timeout_s: float
) -> list[ErrorCode]:
    """Append all markers, and return the result of each once it is committed, in order."""
    waiting = [_begin(manager, marker, append) for marker in markers]
    pending = [found[2].error for found in waiting if not isinstance(found, ErrorCode)]
    if pending:
        await asyncio.wait(pending, timeout=timeout_s)
    return [found if isinstance(found, ErrorCode) else _result(*found) for found in waiting]


def _begin(
    manager: ReplicaManager, asked: PartitionMarker, append: AppendMarker
) -> ErrorCode | tuple[Replica, Offset, _Commit]:
    topic = manager.image.topics.get(asked.topic)
    if topic is None:
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    replica = manager.find(TopicIdPartition(topic.topic_id, asked.partition))
    if replica is None:
        return ErrorCode.NOT_LEADER_OR_FOLLOWER
    try:
        end = append(replica, asked)
    except ApiError as refused:
        return refused.error
    commit = _Commit()
    replica.when_committed(end, commit)
    return replica, end, commit


def _result(replica: Replica, end: Offset, commit: _Commit) -> ErrorCode:
    if commit.error.done():
        return commit.error.result()
    replica.stop_waiting(commit)
    return ErrorCode.REQUEST_TIMED_OUT
