"""The client of the share coordinators on all brokers. Operations of one turn of the event loop share a request."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import lru_cache

from ottla.common.tasks import TaskSet
from ottla.log.model import BrokerId, LeaderEpoch, Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.primitives import Malformed
from ottla.raft.metadata.feature_levels import KEY_STATES_LEVEL

from ...errors import ApiError
from ...peers.controller_channel import LinkLost
from ...peers.coordinator_messages import (
    DeleteState,
    InitializeState,
    ReadState,
    ReadStateSummary,
    SharePartitionKey,
    ShareStateRequest,
    ShareStateResponse,
    StateOperation,
    StateResult,
    UnloadPartitionRequest,
    WriteState,
)
from ..runtime import partition_of
from .coordinator import ShareCoordinator
from .interface import ShareStartPosition, ShareSummary, SinceTimestamp
from .shard import ShareSnapshot, StateRecord, decode_record, encode_record

CACHED_KEYS_MAX = 10_000
"""Size of the cache of ``state_partition_of``, which both the sender and the coordinator call for each write."""
OPERATIONS_MAX = 200
"""Operations in one request. The share coordinator decides on them in one step, and writes them in one batch."""
PAUSES_S = (0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0)
"""Pauses between attempts, for example while the first use of a share group creates `__share_group_state`."""
SendStateRequest = Callable[[BrokerId, ShareStateRequest], Awaitable[object]]
"""Sends a request to another broker, or this one. Raises LinkLost."""
UnloadPartition = Callable[[UnloadPartitionRequest], Awaitable[None]]
"""Makes the partition's leader unload a share partition. Raises ApiError."""
FindStart = Callable[[SharePartitionKey, str | SinceTimestamp], Awaitable[Offset]]
"""Returns the current offset of "earliest", "latest" or a time in a partition. Raises ApiError."""


@lru_cache(CACHED_KEYS_MAX)
def state_partition_of(key: SharePartitionKey, partitions: int) -> int:
    """Return the partition of `__share_group_state` that stores the share state, as in Kafka."""
    return partition_of(f"{key.group}:{key.topic_id}:{key.partition}", partitions)


class RemotePersister:
    """The ``Persister`` of the group coordinator. The leaders of share partitions use it too, through ``execute``."""

    def __init__(
        self,
        share_coordinator: ShareCoordinator,
        send_request: SendStateRequest,
        find_start: FindStart,
        forget: UnloadPartition,
    ) -> None:
        self._share_coordinator = share_coordinator
        self._send_request = send_request
        self._find_start = find_start
        self.forget = forget
        self._next: dict[BrokerId, dict[SharePartitionKey, tuple[StateOperation, asyncio.Future[StateResult]]]] = {}
        self._sending = TaskSet()

    async def execute(self, operation: StateOperation) -> StateResult:
        """Send an operation to its share coordinator, and return the result, which may carry an error code.

        Raises ApiError if that coordinator cannot be reached.
        """
        topic = await self._share_coordinator.require_topic()
        leader = topic.partitions[state_partition_of(operation.key, len(topic.partitions))].leader
        if leader is None:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "the partition with the group's progress has no leader")
        result: asyncio.Future[StateResult] = asyncio.get_running_loop().create_future()
        waiting = self._next.get(leader)
        if waiting is None or operation.key in waiting or len(waiting) >= OPERATIONS_MAX:
            waiting = self._next[leader] = {}
            self._sending.begin(self._send(leader, waiting), f"queue-states-{leader}")
        waiting[operation.key] = operation, result
        return await result

    async def _send(
        self, broker: BrokerId, waiting: dict[SharePartitionKey, tuple[StateOperation, "asyncio.Future[StateResult]"]]
    ) -> None:
        if self._next.get(broker) is waiting:
            del self._next[broker]
        futures = [future for _, future in waiting.values()]
        try:
            response = await self._send_request(
                broker, ShareStateRequest(tuple(operation for operation, _ in waiting.values()))
            )
        except LinkLost as lost:
            _fail(futures, ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, str(lost)))
            return
        except asyncio.CancelledError:
            _fail(futures, ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "this node is stopping"))
            raise
        if not isinstance(response, ShareStateResponse) or len(response.results) != len(futures):
            _fail(
                futures,
                ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"the share coordinator responded with {response}"[:300]),
            )
            return
        for future, result in zip(futures, response.results, strict=True):
            if not future.done():
                future.set_result(result)

    async def handle(self, request: ShareStateRequest) -> ShareStateResponse:
        """Handle a request to this broker's share coordinator."""
        topic = self._share_coordinator.topic
        if topic is None:
            missing = StateResult(ErrorCode.COORDINATOR_NOT_AVAILABLE, "this node does not know the topic yet")
            return ShareStateResponse((missing,) * len(request.operations))
        by_partition: dict[int, list[int]] = {}
        for index, operation in enumerate(request.operations):
            by_partition.setdefault(state_partition_of(operation.key, len(topic.partitions)), []).append(index)
        if len(by_partition) == 1:  # fast path, which needs no tasks
            return ShareStateResponse(
                await self._share_coordinator.handle(next(iter(by_partition)), request.operations)
            )
        responses = await asyncio.gather(
            *(
                self._share_coordinator.handle(number, tuple(request.operations[index] for index in indexes))
                for number, indexes in by_partition.items()
            )
        )
        results: dict[int, StateResult] = {}
        for indexes, response in zip(by_partition.values(), responses, strict=True):
            results.update(zip(indexes, response, strict=True))
        return ShareStateResponse(tuple(results[index] for index in range(len(request.operations))))

    # --- for the coordinator of a group ------------------------------------------------------------------------------

    async def initialize(self, key: SharePartitionKey, state_epoch: int, start: ShareStartPosition) -> None:
        if not isinstance(start, int):
            start = await self._find_start(key, start)
        result = _checked(await self.execute_with_retries(InitializeState(key, state_epoch, start)))
        if result.leader_epoch >= 0:
            await self.forget(UnloadPartitionRequest(key, state_epoch, result.leader_epoch))

    async def delete(self, key: SharePartitionKey, state_epoch: int) -> None:
        dropped = _checked(await self.execute_with_retries(DeleteState(key, state_epoch)))
        await self.forget(UnloadPartitionRequest(key, state_epoch + 1, dropped.leader_epoch))

    async def summary(self, key: SharePartitionKey) -> ShareSummary | None:
        result = await self.execute_with_retries(ReadStateSummary(key))
        if result.error is ErrorCode.GROUP_ID_NOT_FOUND:
            return None
        _checked(result)
        return ShareSummary(result.state_epoch, result.start, result.finished, result.made_ms)

    async def execute_with_retries(self, operation: StateOperation) -> StateResult:
        """Execute an operation, with a few retries in case the share coordinator is starting. Raises ApiError."""
        for pause_s in PAUSES_S:
            try:
                result = await self.execute(operation)
                if not result.error.retriable:
                    return result
            except ApiError:
                pass
            await asyncio.sleep(pause_s)
        return await self.execute(operation)

    async def end(self, key: SharePartitionKey) -> Offset:
        return await self._find_start(key, "latest")

    async def stop(self) -> None:
        await self._sending.stop()


def _checked(result: StateResult) -> StateResult:
    if result.error is not ErrorCode.NONE:
        raise ApiError(result.error, result.message)
    return result


def _fail(futures: "list[asyncio.Future[StateResult]]", error: ApiError) -> None:
    for future in futures:
        if not future.done():
            future.set_exception(error)
            future.exception()  # the waiting operation may have been cancelled


# --- progress from a backup, a mirror or the trash --------------------------------------------------------------------


def snapshot_in(key: SharePartitionKey, progress: bytes, level: int) -> ShareSnapshot:
    """Decode ``progress``, an encoded ShareSnapshot from a backup or a mirror.

    Raises ApiError if it is invalid, or if a cluster at the feature level ``level`` cannot store it.
    """
    try:
        record = decode_record(encode_record(StateRecord(key, None))[0], progress)
    except (Malformed, ValueError) as error:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"the progress of {key.group} cannot be read: {error}") from error
    assert record is not None
    assert isinstance(record.value, ShareSnapshot)
    if level < KEY_STATES_LEVEL and any(each.is_of_keys for each in record.value.jobs):
        problem = f"the progress of {key.group} has parked or postponed keys, which need level {KEY_STATES_LEVEL}"
        raise ApiError(ErrorCode.UNSUPPORTED_VERSION, f"{problem}. In this cluster, type: ottla upgrade finalize")
    return record.value


async def read_progress(states: RemotePersister, key: SharePartitionKey) -> ShareSnapshot | None:
    """Return the state of a share partition that has no leader any more, or None. Raises ApiError."""
    summary = await states.execute_with_retries(ReadStateSummary(key))
    if summary.error is ErrorCode.GROUP_ID_NOT_FOUND:
        return None
    epoch = LeaderEpoch(max(0, _checked(summary).leader_epoch))
    found = _checked(await states.execute_with_retries(ReadState(key, epoch)))
    return ShareSnapshot(0, 0, epoch, found.start, 0, 0, found.jobs, found.finished)


async def write_progress(
    states: RemotePersister,
    key: SharePartitionKey,
    epoch: LeaderEpoch,
    stored: ShareSnapshot,
    state_epoch: int | None = None,
) -> None:
    """Replace a share partition's state by ``stored``, acting as the partition's leader in ``epoch``. Raises ApiError.

    The records of all jobs must have been written in leader epochs up to ``epoch``. If ``state_epoch`` is given and
    differs from the current state epoch, FENCED_STATE_EPOCH is raised.
    """
    present = _checked(await states.execute_with_retries(ReadState(key, epoch)))
    if state_epoch not in (None, present.state_epoch):
        raise ApiError(ErrorCode.FENCED_STATE_EPOCH, f"the progress of {key.group} was reset meanwhile")
    number = max(present.number, stored.number) + 1
    write = WriteState(key, present.state_epoch, epoch, number, stored.start, stored.jobs, stored.finished)
    _checked(await states.execute_with_retries(write))
    await states.forget(UnloadPartitionRequest(key, present.state_epoch + 1, epoch))
