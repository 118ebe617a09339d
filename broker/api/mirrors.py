"""Handles the requests that write mirrored topics or that record where they came from (protocol/mirrors.py)."""

import asyncio
from collections.abc import Iterable

from ottla.common.scheduling import in_turns
from ottla.log.model import LeaderEpoch
from ottla.protocol.backups import QueueRestored
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.groups import GroupResponse
from ottla.protocol.mirrors import (
    AlterOriginsRequest,
    DescribeOriginsRequest,
    MirrorAppendRequest,
    MirroredTruncated,
    MirrorOffsetsRequest,
    MirrorQueueRequest,
    MirrorRequest,
    MirrorResponse,
    OriginsAltered,
    OriginsDescribed,
    QueueProgress,
    QueuesRead,
    ReadQueuesRequest,
    TruncateMirroredRequest,
)
from ottla.protocol.share_groups import AlterShareOffsetsRequest, ShareStart
from ottla.protocol.sites import AlterSiteRequest, DescribeSiteRequest, RaiseEpochsRequest, SiteDescribed, SiteRequest
from ottla.raft.metadata.commands import AlterOrigins, AlterSite, RaiseEpochs, TruncateMirrored
from ottla.raft.metadata.image import Topic
from ottla.raft.metadata.results import OriginsChanged

from ..coordinator.share.coordinator import SNAPSHOTS_AT_ONCE, ShareCoordinator, ShareCoordinatorContext
from ..coordinator.share.persister import OPERATIONS_MAX, RemotePersister, snapshot_in, write_progress
from ..errors import ApiError
from ..peers.coordinator_messages import SharePartitionKey
from ..replication.replica_manager import ReplicaManager
from .controller_client import ControllerClient
from .groups import GroupsApi, require_writer
from .mirror_append import mirror_append
from .switch_expiry import SwitchExpiry


class MirrorApi:
    """Handles the requests that mirrors send to a broker."""

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        controller: ControllerClient,
        groups: GroupsApi,
        share_coordinator: ShareCoordinator,
        states: RemotePersister,
    ) -> None:
        self._manager = manager
        self._controller = controller
        self._groups = groups
        self._share_coordinator = share_coordinator
        self._states = states
        self.expiry = SwitchExpiry(controller)

    async def handle(
        self, request: MirrorRequest, batches: list[memoryview]
    ) -> MirrorResponse | GroupResponse | QueueRestored:
        if isinstance(request, SiteRequest):
            return await self._of_site(request)
        match request:
            case MirrorAppendRequest():
                return await mirror_append(self._manager, request, batches)
            case AlterOriginsRequest():
                result, index = await self._controller.decide(AlterOrigins(request.changes), "")
                assert isinstance(result, OriginsChanged)
                return OriginsAltered(index, tuple(request.changes[each].topic_id for each in result.refused))
            case TruncateMirroredRequest():
                body = TruncateMirrored(request.writer, request.truncations)
                return MirroredTruncated((await self._controller.decide(body, request.change_id))[1])
            case DescribeOriginsRequest():
                await self._controller.catch_up()
                image = self._manager.image
                grown = (it for it in map(image.topic_by_id, request.topic_ids) if it is not None and it.growths)
                origins = tuple(map(image.origins.get, request.topic_ids))
                return OriginsDescribed(origins, {it.topic_id: it.growths for it in grown})
            case MirrorOffsetsRequest():
                names = {each.topic for each in request.partitions}
                await self._learn_of_writer(map(self._manager.image.topics.get, names), request.writer)
                return await self._groups.handle(request)
            case MirrorQueueRequest():
                return await self._replace_queue(request)
            case ReadQueuesRequest():
                return await self._read_queues()

    async def _of_site(self, request: SiteRequest) -> SiteDescribed:
        match request:
            case AlterSiteRequest():
                await self._controller.decide(AlterSite(request.site), "")
            case RaiseEpochsRequest():
                await self._controller.decide(RaiseEpochs(request.writer, request.topic_ids, request.epoch), "")
            case DescribeSiteRequest():
                await self._controller.catch_up()
        image = self._manager.image
        await self._manager.wait_for_roles()
        return SiteDescribed(image.index, image.site)

    async def _learn_of_writer(self, topics: Iterable[Topic | None], writer: str) -> None:
        """Refresh this broker's metadata if it may be stale: a topic is unknown, or has a different mirror writer."""
        if any(topic is None or topic.mirror_writer != writer for topic in topics):
            await self._controller.catch_up()

    # --- queues ------------------------------------------------------------------------------------------------------

    async def _replace_queue(self, request: MirrorQueueRequest) -> QueueRestored:
        """Overwrite a share group's state with a mirror's: reset the start offsets, then write the jobs' states.

        The reset begins a state epoch, which fences the writes of earlier requests and of the partition's leader.
        """
        progress = {
            SharePartitionKey(request.group_id, each.topic_id, each.partition): each for each in request.progress
        }
        snapshots = {
            key: snapshot_in(key, progress[key].snapshot, self._controller.level)
            async for some in in_turns(progress, SNAPSHOTS_AT_ONCE)
            for key in some
            if progress[key].snapshot
        }
        topic_ids = {key.topic_id for key in progress}
        await self._learn_of_writer(map(self._manager.image.topic_by_id, topic_ids), request.writer)
        starts = tuple(
            ShareStart(
                self._name_of(key), key.partition, snapshots[key].start if key in snapshots else each.start_offset
            )
            for key, each in progress.items()
        )

        def check() -> None:
            topics = list(map(self._manager.image.topic_by_id, topic_ids))
            if None in topics:
                raise ApiError(ErrorCode.UNKNOWN_TOPIC_ID, "a topic has just been deleted")
            require_writer(topics, request.writer)

        async def write(key: SharePartitionKey) -> None:
            state_epoch = epochs[key.topic_id][key.partition]
            await write_progress(self._states, key, self._leader_epoch(key), snapshots[key], state_epoch)

        epochs = await self._groups.share.reset_mirrored(AlterShareOffsetsRequest(request.group_id, starts), check)
        with_jobs = [key for key, snapshot in snapshots.items() if snapshot.jobs or snapshot.finished]
        async for keys in in_turns(with_jobs, OPERATIONS_MAX):
            for failure in filter(None, await asyncio.gather(*map(write, keys), return_exceptions=True)):
                raise failure
        return QueueRestored()

    def _name_of(self, key: SharePartitionKey) -> str:
        self._leader_epoch(key)
        return self._manager.image.topic_names[key.topic_id]

    def _leader_epoch(self, key: SharePartitionKey) -> LeaderEpoch:
        _, epoch = self._manager.leader_of(key.topic_id, key.partition)
        if epoch is None:
            raise ApiError(
                ErrorCode.UNKNOWN_TOPIC_ID, f"no topic with the id {key.topic_id} has partition {key.partition}"
            )
        return epoch

    async def _read_queues(self) -> QueuesRead:
        shards, progress = [], list[QueueProgress]()
        for shard in self._share_coordinator.shards():
            if (found := await _committed_progress(shard)) is not None:
                shards.append(shard.replica.partition)
                progress += found
        return QueuesRead(tuple(shards), tuple(progress))


async def _committed_progress(shard: ShareCoordinatorContext) -> list[QueueProgress] | None:
    """Return the progress of a shard's queues, or None if the shard is loading or its state may be uncommitted."""
    if not shard.loaded:
        return None
    states = shard.state.states
    found = [
        QueueProgress(*key, state.start, state.portable())
        async for some in in_turns(states, SNAPSHOTS_AT_ONCE)
        for key in some
        if (state := states.get(key)) is not None
    ]
    return found if await shard.is_committed() else None
