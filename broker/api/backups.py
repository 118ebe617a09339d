"""Handles the requests that back up and restore a cluster."""

import asyncio
from collections.abc import Awaitable, Callable

from ottla.log.environment.scheduling import in_turns
from ottla.log.errors import LogError
from ottla.log.model import Offset, ProducerId, TopicId, TopicIdPartition
from ottla.log.partition.partition_log import PartitionLog
from ottla.protocol.backups import (
    BackupMadeRequest,
    BackupRequest,
    BackupResponse,
    DescribedLog,
    DescribeLogsRequest,
    DescribeLogsResponse,
    HeldForBackup,
    HoldForBackupRequest,
    LogRead,
    LogRestored,
    MadeNoted,
    MetadataRead,
    QueueRestored,
    ReadLogRequest,
    ReadMetadataRequest,
    RestoreLogRequest,
    RestoreQueueRequest,
)
from ottla.protocol.error_codes import ErrorCode

from ..coordinator.runtime import BackupHold
from ..coordinator.share.persister import RemotePersister, restore_progress
from ..coordinator.transaction.coordinator import TransactionCoordinator
from ..coordinator.transaction.records import TransactionState
from ..errors import ApiError
from ..peers.coordinator_messages import SharePartitionKey
from ..replication.replica_manager import ReplicaManager

# --- reading logs from leaders and followers --------------------------------------------------------------------------

READ_BYTES_MAX = 4 << 20
Uncommitted = tuple[ProducerId, Offset, Offset]


async def describe_logs(manager: ReplicaManager, request: DescribeLogsRequest) -> DescribeLogsResponse:
    """Return the extent of each log. Other tasks can run between them."""
    found: list[DescribedLog] = []
    async for some in in_turns(request.partitions):
        found += [await manager.loader.read(_described, manager, *topic_partition) for topic_partition in some]
    return DescribeLogsResponse(tuple(found))


def _described(manager: ReplicaManager, topic_id: TopicId, partition: int) -> DescribedLog:
    try:
        replica = manager.require(topic_id, partition)
        leader = replica.require_leader()
        if not leader.latest_is_known:
            raise ApiError(ErrorCode.OFFSET_NOT_AVAILABLE, f"{replica.name} has a new leader, which is not ready yet")
        log, end = replica.log, leader.high_watermark
        return DescribedLog(
            topic_id,
            partition,
            ErrorCode.NONE,
            start=min(log.log_start_offset, end),
            end=end,
            log_end=log.log_end_offset,
            size_bytes=log.size_bytes,
            epochs=log.epochs.entries,
            uncommitted=tuple(_uncommitted(log, end)),
            has_gaps=log.config.compacts or log.has_gaps,
        )
    except ApiError as refused:
        return DescribedLog(topic_id, partition, refused.error, str(refused))
    except LogError as error:
        return DescribedLog(topic_id, partition, ErrorCode.named(error.code), str(error))


def _uncommitted(log: PartitionLog, end: Offset) -> list[Uncommitted]:
    aborted = log.aborted_transactions(log.log_start_offset, end)
    found = [(each.producer_id, each.first_offset, each.last_offset) for each in aborted]
    still_open = [each for each in log.open_transactions() if each.first_offset < end]
    return found + [(each.producer_id, each.first_offset, end) for each in still_open]


async def read_log(manager: ReplicaManager, request: ReadLogRequest) -> tuple[LogRead, list[bytes]]:
    """Return batches below the high watermark that this broker knows. Raises ApiError."""
    key = TopicIdPartition(request.topic_id, request.partition)
    replica = manager.require(*key)
    if replica.known_leader is None:
        raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} has no leader")
    offset, size = Offset(request.offset), min(request.max_bytes, READ_BYTES_MAX)

    def read() -> tuple[Offset, bytes]:
        if manager.find(key) is not replica:
            raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} has left this broker")
        end = replica.high_watermark
        return end, replica.log.read(offset, size, min(Offset(request.end), end)) if offset < end else b""

    try:
        end, data = await replica.loader.read(read)
    except LogError as error:
        raise ApiError(ErrorCode.named(error.code), str(error)) from error
    except OSError as error:
        raise ApiError(ErrorCode.KAFKA_STORAGE_ERROR, f"{replica.name} cannot be read: {error}") from error
    replica.traffic.bytes_out += len(data)
    return LogRead(end), [data]


# --- request handler --------------------------------------------------------------------------------------------------

POLL_S = 0.005


class BackupApi:
    """The handler of backup requests.

    ``read_metadata`` returns the newest metadata with its index, in the format of a snapshot file. It raises ApiError.
    """

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        hold: BackupHold,
        transactions: TransactionCoordinator,
        states: RemotePersister,
        read_metadata: Callable[[], Awaitable[tuple[int, bytes]]],
    ) -> None:
        self._manager = manager
        self._hold = hold
        self._transactions = transactions
        self._states = states
        self._read_metadata = read_metadata

    async def handle(self, request: BackupRequest) -> tuple[BackupResponse, list[bytes]]:
        """Handle a request. Raises ApiError."""
        match request:
            case ReadLogRequest():
                return await read_log(self._manager, request)
            case DescribeLogsRequest():
                return await describe_logs(self._manager, request), []
            case HoldForBackupRequest():
                return await self._begin_hold(request), []
            case ReadMetadataRequest():
                return MetadataRead(*await self._read_metadata()), []
            case BackupMadeRequest():
                self._hold.backup_completed()
                return MadeNoted(), []
            case RestoreLogRequest():
                replica = self._manager.require(request.topic_id, request.partition)
                end = replica.restore(Offset(request.offset), Offset(request.start), request.batches)
                return LogRestored(end), []
            case RestoreQueueRequest():
                return await self._restore_queue(request), []

    async def _restore_queue(self, request: RestoreQueueRequest) -> QueueRestored:
        _, epoch = self._manager.leader_of(request.topic_id, request.partition)
        if epoch is None:
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_ID, f"this node does not know the topic {request.topic_id}")
        key = SharePartitionKey(request.group_id, request.topic_id, request.partition)
        await restore_progress(self._states, key, epoch, request.progress)
        return QueueRestored()

    async def _begin_hold(self, request: HoldForBackupRequest) -> HeldForBackup:
        hold = self._hold
        kept, commits_waited = hold.keeps, hold.holds_commits
        hold.begin(request.keep_ms / 1000, request.commits_ms / 1000)
        until_s = self._manager.clock.monotonic() + request.commits_ms / 2000
        while (ending := self._ending()) != () and self._manager.clock.monotonic() < until_s:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        return HeldForBackup(kept, commits_waited, ending is not None, ending or ())

    def _ending(self) -> tuple[ProducerId, ...] | None:
        """Return the producers of committed transactions whose markers have not reached all partitions.

        None: some are not loaded yet, or their commit may still fail.
        """
        found: list[ProducerId] = []
        for shard in self._transactions.shards():
            if not shard.loaded or shard.replica.high_watermark < shard.end:
                return None
            decided = shard.state.decided.values()
            found += [each.producer_id for each in decided if each.state is TransactionState.PREPARE_COMMIT]
        return tuple(found)
