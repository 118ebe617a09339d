"""Creates a broker's queues and the keeper of their progress, and what these need."""

from collections.abc import Awaitable, Callable

from ottla.broker.errors import ApiError
from ottla.log.environment.chance import RandomSource
from ottla.log.errors import LogError
from ottla.log.model import BrokerId, Offset
from ottla.protocol.admin import CreateTopicRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.placement import count_machines

from ..api.queues.jobs import ShareApi
from ..api.time_lookup import first_at_time
from ..api.topics import TopicsApi
from ..control.controller_channel import LinkLost
from ..control.queue_messages import (
    FindEndRequest,
    FindEndResponse,
    SharePartitionKey,
    ShareRequest,
    ShareResponse,
    ShareStateRequest,
    UnloadPartitionRequest,
    UnloadPartitionResponse,
)
from ..control.transaction_messages import CoordinatorRequest, CoordinatorResponse
from ..coordinator.backup_hold import BackupHold
from ..queue.keeper import SHARE_TOPIC_CONFIGS, STATE_TOPIC, ShareCoordinator
from ..queue.limits import ShareLimits, share_limits
from ..queue.queues import SharePartitionManager
from ..queue.served import SharePartition
from ..queue.share_states import SinceTimestamp
from ..queue.states import RemotePersister
from ..queue.trimming import ConsumedRetention
from ..replication.replica_manager import ReplicaManager
from ..settings import Settings
from .group_coordinator import REPLICATION_FACTOR

PARTITIONS = 6
"""Partitions of `__share_group_state`. Their number can never change, since it decides where a progress is stored."""
SHARE_SWEEP_S = 60.0


class ShareComponents:
    """The queues, the keeper, and the requests of workers.

    ``ask`` asks another broker, and raises LinkLost. ``bury`` writes a dead letter.
    """

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        topics: TopicsApi,
        settings: Settings,
        voters: int,
        chance: RandomSource,
        ask: Callable[[BrokerId, CoordinatorRequest], Awaitable[CoordinatorResponse]],
        bury: Callable[[SharePartition, Offset], Awaitable[None]],
        hold: BackupHold,
    ) -> None:
        self._manager = manager
        self._topics = topics
        self._settings = settings
        self._voters = voters
        self._ask = ask
        self._known: dict[str, tuple[dict[str, str], ShareLimits]] = {}
        self.keeper = ShareCoordinator(
            manager=manager,
            create_topic=self._create_topic,
            commit_timeout_s=settings.offsets_commit_timeout_ms / 1000,
            sweep_s=SHARE_SWEEP_S,
            hold=hold,
        )
        self.states = RemotePersister(self.keeper, ask, self._find_start, self._forget_jobs)
        self.queues = SharePartitionManager(
            manager=manager, carry_out=self.states.carry_out, bury=bury, limits=self.limits, chance=chance
        )
        self.trimming = ConsumedRetention(manager, self.queues)
        self.api = ShareApi(manager, self.queues)

    def limits(self, group: str) -> ShareLimits:
        """Return the limits of a share group, from its present configs."""
        configs = self._manager.image.group_configs.get(group, {})
        known = self._known.get(group)
        if known is None or known[0] is not configs:
            known = self._known[group] = configs, share_limits(configs, self._settings)
        return known[1]

    async def answer_broker(self, asked: ShareRequest) -> ShareResponse:
        """Answer another broker, or this one."""
        if isinstance(asked, ShareStateRequest):
            return await self.states.answer(asked)
        if isinstance(asked, UnloadPartitionRequest):
            try:
                self.queues.forget(asked)
            except ApiError as refused:
                return UnloadPartitionResponse(refused.error, str(refused))
            return UnloadPartitionResponse(ErrorCode.NONE)
        try:
            replica = self._manager.require(asked.topic_id, asked.partition)
            end = replica.require_leader().high_watermark
            found = None
            if asked.since_ms is not None:
                found = await first_at_time(replica, end, asked.since_ms, self._manager.run_blocking)
            return FindEndResponse(ErrorCode.NONE, end if found is None else found.offset)
        except ApiError as refused:
            return FindEndResponse(refused.error, None, str(refused))
        except LogError as error:
            return FindEndResponse(ErrorCode.named(error.code), None, str(error))

    async def _find_start(self, key: SharePartitionKey, start: str | SinceTimestamp) -> Offset:
        if start == "earliest":
            return Offset(0)  # the leader raises it to the start of its log
        leader, _ = self._manager.leader_of(key.topic_id, key.partition)
        if leader is None:
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, f"partition {key.partition} of {key.topic_id} has no leader")
        try:
            since_ms = start.timestamp_ms if isinstance(start, SinceTimestamp) else None
            found = await self._ask(leader, FindEndRequest(key.topic_id, key.partition, since_ms))
        except LinkLost as lost:
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, str(lost)) from lost
        if not isinstance(found, FindEndResponse) or found.end is None:
            message = found.message if isinstance(found, FindEndResponse) else f"the leader answered {found}"[:300]
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, message)
        return found.end

    async def _forget_jobs(self, asked: UnloadPartitionRequest) -> None:
        """Tell the partition's leader. One that is elected later loads the newest progress anyway. Raises ApiError."""
        leader, epoch = self._manager.leader_of(asked.key.topic_id, asked.key.partition)
        if epoch is None or (leader is None and epoch >= asked.leader_epoch):
            return
        if leader is None:
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, "this node does not know the partition's leader yet")
        try:
            answer = await self._ask(leader, asked)
        except LinkLost as lost:
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, str(lost)) from lost
        if not isinstance(answer, UnloadPartitionResponse) or answer.error is not ErrorCode.NONE:
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, f"the partition's leader answered {answer}"[:300])

    async def _create_topic(self) -> None:
        brokers = max(self._voters, count_machines(self._manager.image.brokers))
        factor = min(REPLICATION_FACTOR, brokers)
        await self._topics.create_internal(CreateTopicRequest(STATE_TOPIC, PARTITIONS, factor, SHARE_TOPIC_CONFIGS))

    async def stop(self) -> None:
        """End all tasks."""
        await self.queues.stop()
        await self.states.stop()
        await self.keeper.stop()
