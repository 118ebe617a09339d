"""Answers the requests of backups, and of their restoring."""

import asyncio
from collections.abc import Awaitable, Callable

from ottla.broker.errors import ApiError
from ottla.log.model import Offset, ProducerId
from ottla.protocol.backup.requests import (
    BackupMadeRequest,
    BackupRequest,
    BackupResponse,
    DescribeLogsRequest,
    HeldForBackup,
    HoldForBackupRequest,
    MadeNoted,
    MetadataRead,
    ReadLogRequest,
    ReadMetadataRequest,
)
from ottla.protocol.backup.restoring import LogRestored, QueueRestored, RestoreLogRequest, RestoreQueueRequest
from ottla.protocol.error_codes import ErrorCode

from ...control.queue_messages import SharePartitionKey
from ...coordinator.backup_hold import BackupHold
from ...queue.restoring import restore_progress
from ...queue.states import RemotePersister
from ...replication.replica_manager import ReplicaManager
from ...txn.coordinator import TransactionCoordinator
from ...txn.records import TransactionState
from .reading import describe_logs, read_log

POLL_S = 0.005


class BackupApi:
    """``read_metadata`` returns the newest metadata with its index, as a file of a snapshot. It raises ApiError."""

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

    async def answer(self, request: BackupRequest) -> tuple[BackupResponse, list[bytes]]:
        """Answer a request. Raises ApiError."""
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
                self._hold.made()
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
        """Return the producers of transactions that are committed, but not all partitions know it.

        None: some are not loaded yet, or their commit may still fail.
        """
        found: list[ProducerId] = []
        for shard in self._transactions.shards():
            if not shard.loaded or shard.replica.high_watermark < shard.end:
                return None
            decided = shard.state.decided.values()
            found += [each.producer_id for each in decided if each.state is TransactionState.PREPARE_COMMIT]
        return tuple(found)
