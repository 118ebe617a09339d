"""Requests about this broker's log directories: their logs, and moves of replicas between them (KIP-113)."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

from ottla.broker.errors import ApiError
from ottla.common.scheduling import in_turns
from ottla.log.directory.log_move import check_free_space
from ottla.log.directory.manager import LogManager
from ottla.log.errors import LogError
from ottla.log.model import TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.replicas import (
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    DescribeLogDirsResponse,
    LogDirectory,
    LogOnDisk,
    ReplicaDirectory,
    ReplicaDirectoryResult,
)

from ..disks.directory_moves import DirectoryMoves
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from ..security.audit import Audit


class LogDirectoriesApi:
    """Describes the log directories, and begins and cancels moves."""

    def __init__(self, manager: ReplicaManager, moves: DirectoryMoves, audit: Audit) -> None:
        self._manager = manager
        self._moves = moves
        self._logs = moves.logs
        self._audit = audit

    async def describe(self) -> DescribeLogDirsResponse:
        """Return all log directories with their logs, including the future logs of replicas that are moving in."""
        listed: defaultdict[LogManager | None, list[LogOnDisk]] = defaultdict(list)
        for replica in self._manager.replicas.values():
            log, (topic, partition) = replica.log, replica.name
            on_disk = partial(LogOnDisk, topic, replica.topic_id, partition)
            lag, problem = max(0, replica.high_watermark - log.log_end_offset), self._moves.problems.get(replica, "")
            listed[self._logs.home_of(replica.name)].append(on_disk(log.size_bytes, lag, move_problem=problem))
            if (move := self._moves.pending(replica)) is not None:
                listed[move.target].append(
                    on_disk(move.copied_bytes, move.offset_lag, is_future=True, move_reason=move.reason)
                )
        # The file system reports free space, and that may block.
        return await self._manager.run_blocking(lambda: self._directories(listed))

    def _directories(self, listed: Mapping[LogManager | None, Sequence[LogOnDisk]]) -> DescribeLogDirsResponse:
        directories = []
        for directory in self._logs.managers:
            if directory.failed is not None:
                directories.append(LogDirectory(str(directory.path), ErrorCode.KAFKA_STORAGE_ERROR))
                continue
            try:
                usable = directory.free_bytes()
            except OSError:
                usable = None
            logs = tuple(listed.get(directory, ()))
            directories.append(LogDirectory(str(directory.path), ErrorCode.NONE, logs, usable))
        broken = (LogDirectory(str(path), ErrorCode.KAFKA_STORAGE_ERROR) for path in self._logs.broken)
        return DescribeLogDirsResponse((*directories, *broken))

    async def alter(self, request: AlterReplicaLogDirsRequest) -> AlterReplicaLogDirsResponse:
        """Begin or cancel moves, with one result for each in order."""
        results = []
        async for some in in_turns(request.replicas):
            for requested in some:
                try:
                    results.append(await self._alter(requested, request.validate_only))
                except ApiError as refused:
                    results.append(
                        ReplicaDirectoryResult(requested.topic, requested.partition, refused.error, str(refused))
                    )
        return AlterReplicaLogDirsResponse(tuple(results))

    async def _alter(self, requested: ReplicaDirectory, validate_only: bool) -> ReplicaDirectoryResult:
        target = None if requested.directory is None else self._directory(requested.directory)
        if target is not None:
            await self._check_free_space(self._replica(requested), target)
        replica = self._replica(requested)  # it may have left meanwhile
        home, move = self._logs.home_of(replica.name), self._moves.pending(replica)
        assert home is not None
        if target is None and move is None:
            raise ApiError(
                ErrorCode.NO_REASSIGNMENT_IN_PROGRESS,
                f"node {self._manager.local} is not moving it to another directory; it is in {home.path}",
            )
        target = target or home
        changed = target is not (home if move is None else move.target)
        if not validate_only:
            self._moves.want(replica, target)
            if changed:
                detail = f"partition={requested.partition} node={self._manager.local} directory={target.path}"
                self._audit.changed(
                    "alter",
                    f"topic:{requested.topic}",
                    detail,
                    {"directory": str(home.path)},
                    {"directory": str(target.path)},
                )
        return ReplicaDirectoryResult(*replica.name, ErrorCode.NONE, "", str(home.path), str(target.path), changed)

    def _replica(self, requested: ReplicaDirectory) -> Replica:
        manager, topic = self._manager, self._manager.image.topics.get(requested.topic)
        state = None if topic is None else manager.image.partition(topic.topic_id, requested.partition)
        if topic is None or state is None:
            # Kafka's tool repeats the request after this code, while the broker does not know the partition yet.
            raise ApiError(ErrorCode.REPLICA_NOT_AVAILABLE, f"node {manager.local} knows no such partition")
        key = TopicIdPartition(topic.topic_id, requested.partition)
        if (replica := manager.find(key)) is not None:
            return replica
        if key in manager.offline:
            raise ApiError(ErrorCode.KAFKA_STORAGE_ERROR, f"the replica is offline: {manager.offline[key]}")
        if manager.local in state.replicas:
            raise ApiError(ErrorCode.REPLICA_NOT_AVAILABLE, f"node {manager.local} is opening its log; try again")
        nodes = ",".join(map(str, state.replicas))
        raise ApiError(
            ErrorCode.REPLICA_NOT_AVAILABLE, f"node {manager.local} has no replica of it; these have: {nodes}"
        )

    def _directory(self, text: str) -> LogManager:
        """Return the healthy directory with this path. A relative one must be written as in ``log.dirs``."""
        requested, node = Path(text), self._manager.local
        managers = {manager.path: manager for manager in self._logs.managers}
        paths = [*managers, *self._logs.broken]
        path = next((path for path in paths if requested in (path, path.absolute())), None)
        if path is None:
            what = (
                "is not a log directory" if requested.is_absolute() else "is a relative path, and not a log directory"
            )
            known = ", ".join(map(str, paths))
            raise ApiError(
                ErrorCode.LOG_DIR_NOT_FOUND, f"{text[:300]!r} {what} of node {node}; its log.dirs are {known}"
            )
        problem = self._logs.broken.get(path) or managers[path].failed
        if problem is not None:
            raise ApiError(ErrorCode.KAFKA_STORAGE_ERROR, f"{path} of node {node} is out of service: {problem}")
        return managers[path]

    async def _check_free_space(self, replica: Replica, target: LogManager) -> None:
        move = self._moves.pending(replica)
        if target is self._logs.home_of(replica.name) or (move is not None and move.target is target):
            return
        try:
            await self._manager.run_blocking(partial(check_free_space, target, replica.log.size_bytes))
        except (LogError, OSError) as error:
            raise ApiError(ErrorCode.KAFKA_STORAGE_ERROR, str(error)) from error
