"""Handles the requests that back up and restore a cluster."""

import asyncio
from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from ottla.common.scheduling import in_turns
from ottla.log.errors import LogError, OffsetOutOfRange
from ottla.log.model import Offset, ProducerId, TopicId, TopicIdPartition
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.segment.txn_index import AbortedTransaction
from ottla.protocol.backups import (
    AbortedListed,
    AdvancePointersRequest,
    BackupMadeRequest,
    BackupRequest,
    BackupResponse,
    DescribedLog,
    DescribeLogsRequest,
    DescribeLogsResponse,
    HeldForBackup,
    HoldForBackupRequest,
    ListAbortedRequest,
    ListStoreRequest,
    LogRead,
    LogRestored,
    MadeNoted,
    MetadataRead,
    PointersRestored,
    QueueRestored,
    ReadLogRequest,
    ReadMetadataRequest,
    ReadStoreRequest,
    RestoreLogRequest,
    RestorePointersRequest,
    RestoreQueueRequest,
    StoreRequest,
    StoreResponse,
    Uncommitted,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.commands import RestoreRemotePointers, RestoreRemotePointers2

from ..coordinator.runtime import BackupHold
from ..coordinator.share.persister import RemotePersister, snapshot_in, write_progress
from ..coordinator.transaction.coordinator import TransactionCoordinator
from ..coordinator.transaction.records import TransactionState
from ..errors import ApiError
from ..metrics.client_traffic import acting_client
from ..peers.coordinator_messages import SharePartitionKey
from ..replication.replica_manager import ReplicaManager
from .controller_client import ControllerClient

# --- reading logs from leaders and followers --------------------------------------------------------------------------

READ_BYTES_MAX = 4 << 20
PARTS_LISTED = 16
"""The most remote parts whose footers are read for one ListAbortedRequest."""


async def describe_logs(manager: ReplicaManager, request: DescribeLogsRequest) -> DescribeLogsResponse:
    """Return the offsets, size, leader epochs and uncommitted transactions of each requested log, or its error."""
    found: list[DescribedLog] = []
    async for some in in_turns(request.partitions):
        found += [await manager.loader.read(_described, manager, *topic_partition) for topic_partition in some]
    if not request.is_local:
        found = [await _with_all_aborted(manager, each) if each.unlisted_end else each for each in found]
    return DescribeLogsResponse(tuple(found))


async def _with_all_aborted(manager: ReplicaManager, log: DescribedLog) -> DescribedLog:
    offset, found = log.start, set(log.uncommitted)
    try:
        while offset < log.unlisted_end:
            request = ListAbortedRequest(log.topic_id, log.partition, offset, log.unlisted_end)
            listed = await list_aborted(manager, request)
            found.update(listed.aborted)
            offset = listed.end
    except ApiError as refused:
        return DescribedLog(log.topic_id, log.partition, refused.error, str(refused))
    return replace(log, uncommitted=tuple(sorted(found)), unlisted_end=Offset(0))


def _described(manager: ReplicaManager, topic_id: TopicId, partition: int) -> DescribedLog:
    try:
        replica = manager.require(topic_id, partition)
        leader = replica.require_leader()
        if not leader.latest_is_known:
            raise ApiError(ErrorCode.OFFSET_NOT_AVAILABLE, f"{replica.name} has a new leader, which is not ready yet")
        log, end = replica.log, leader.high_watermark
        local_start = min(log.local_start_offset, end)
        remote_bytes = 0 if log.remote is None else log.remote.pointer.size_bytes
        return DescribedLog(
            topic_id,
            partition,
            ErrorCode.NONE,
            start=min(log.log_start_offset, end),
            end=end,
            log_end=log.log_end_offset,
            size_bytes=max(log.size_bytes, remote_bytes),
            epochs=log.epochs.entries,
            uncommitted=tuple(_uncommitted(log, end)),
            has_gaps=log.config.compacts or log.has_gaps,
            unlisted_end=local_start if log.log_start_offset < local_start else Offset(0),
        )
    except ApiError as refused:
        return DescribedLog(topic_id, partition, refused.error, str(refused))
    except LogError as error:
        return DescribedLog(topic_id, partition, ErrorCode.named(error.code), str(error))


def _uncommitted(log: PartitionLog, end: Offset) -> list[Uncommitted]:
    aborted = log.aborted_transactions(log.local_start_offset, end)
    found = [(each.producer_id, each.first_offset, each.last_offset) for each in aborted]
    still_open = [each for each in log.open_transactions() if each.first_offset < end]
    return found + [(each.producer_id, each.first_offset, end) for each in still_open]


async def list_aborted(manager: ReplicaManager, request: ListAbortedRequest) -> AbortedListed:
    """Return one page of an offset range's aborted transactions, and the offset to continue from. Raises ApiError."""

    def step(offset: Offset) -> tuple[list[AbortedTransaction], Offset]:
        replica = manager.require(request.topic_id, request.partition)
        replica.require_leader()
        log, end = replica.log, Offset(request.end)
        if offset < log.log_start_offset:
            raise OffsetOutOfRange(offset, log.log_start_offset, log.log_end_offset)
        if log.remote is not None and offset < min(log.local_start_offset, log.remote.pointer.end_offset):
            end = min(end, log.remote.part_end(offset))
        return log.aborted_transactions(offset, end), end

    offset, found = Offset(request.offset), set[Uncommitted]()
    try:
        for _ in range(PARTS_LISTED):
            if offset < request.end:
                aborted, offset = await manager.loader.read(step, offset)
                found.update((each.producer_id, each.first_offset, each.last_offset) for each in aborted)
    except LogError as error:
        raise ApiError(ErrorCode.named(error.code), str(error)) from error
    return AbortedListed(tuple(sorted(found)), offset)


async def read_log(manager: ReplicaManager, request: ReadLogRequest) -> tuple[LogRead, list[bytes]]:
    """Return this replica's high watermark, and the requested batches below it. Raises ApiError."""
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
    manager.note_read(replica, acting_client(), len(data))
    return LogRead(end), [data]


# --- request handler --------------------------------------------------------------------------------------------------

POLL_S = 0.005
StoreHandler = Callable[[StoreRequest], Awaitable[tuple[StoreResponse, list[bytes]]]]


class BackupApi:
    """The handler of backup requests.

    ``read_metadata`` returns the newest metadata with its index, in the format of a snapshot file. It raises ApiError.
    ``store_handler`` returns the handler of requests for the remote store, or None if there is no such store.
    """

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        hold: BackupHold,
        on_backup: Callable[[], Awaitable[None]],
        transactions: TransactionCoordinator,
        states: RemotePersister,
        read_metadata: Callable[[], Awaitable[tuple[int, bytes]]],
        controller: ControllerClient,
        store_handler: Callable[[], StoreHandler | None],
    ) -> None:
        self._controller = controller
        self._store_handler = store_handler
        self._manager = manager
        self.hold = hold
        self._on_backup = on_backup
        self._transactions = transactions
        self._states = states
        self._read_metadata = read_metadata

    async def handle(self, request: BackupRequest) -> tuple[BackupResponse, list[bytes]]:
        """Return the response to a backup or restore request, and the raw bytes to send after it. Raises ApiError."""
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
                await self._on_backup()
                return MadeNoted(), []
            case RestoreLogRequest():
                replica = self._manager.require(request.topic_id, request.partition)
                end = replica.restore(Offset(request.offset), Offset(request.start), request.batches)
                if request.batches:
                    records = end - max(request.offset, replica.log.log_start_offset)
                    self._manager.meters.wrote(replica.name, acting_client(), records, len(request.batches))
                return LogRestored(end), []
            case RestoreQueueRequest():
                return await self._restore_queue(request), []
            case ListAbortedRequest():
                return await list_aborted(self._manager, request), []
            case RestorePointersRequest():
                kind = RestoreRemotePointers2 if isinstance(request, AdvancePointersRequest) else RestoreRemotePointers
                now_ms = self._manager.clock.now_ms()
                pointers = tuple((number, pointer.arrived_at(now_ms)) for number, pointer in request.pointers)
                await self._controller.decide(kind(request.topic_id, pointers, request.next_producer_id), "")
                return PointersRestored(), []
            case _:
                if (handler := self._store_handler()) is None:
                    raise ApiError(ErrorCode.POLICY_VIOLATION, "this node has no remote store")
                if not isinstance(request, ListStoreRequest | ReadStoreRequest):
                    await self._controller.catch_up()
                return await handler(request)

    async def _restore_queue(self, request: RestoreQueueRequest) -> QueueRestored:
        _, epoch = self._manager.leader_of(request.topic_id, request.partition)
        if epoch is None:
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_ID, f"this node does not know the topic {request.topic_id}")
        key = SharePartitionKey(request.group_id, request.topic_id, request.partition)
        await write_progress(self._states, key, epoch, snapshot_in(key, request.progress, self._controller.level))
        return QueueRestored()

    async def _begin_hold(self, request: HoldForBackupRequest) -> HeldForBackup:
        kept, commits_waited = self.hold.begin(request.keep_ms / 1000, request.commits_ms / 1000, request.holder)
        until_s = self._manager.clock.monotonic() + request.commits_ms / 2000
        while (ending := self._ending()) != () and self._manager.clock.monotonic() < until_s:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        return HeldForBackup(kept, commits_waited, ending is not None, ending or ())

    def _ending(self) -> tuple[ProducerId, ...] | None:
        """Return the producers of committed transactions whose markers have not reached all partitions.

        Returns None if that is not known yet: a shard is still loading, or has decisions that are not replicated.
        Also if one of them keeps its partitions, since an open transaction there may already be the next one.
        """
        found: list[ProducerId] = []
        for shard in self._transactions.shards():
            if not shard.loaded or shard.replica.high_watermark < shard.end:
                return None
            decided = shard.state.decided.values()
            if any(each.kept for each in decided):
                return None
            found += [each.producer_id for each in decided if each.state is TransactionState.PREPARE_COMMIT]
        return tuple(found)
