"""Deletes records that all share groups in their topic's ``retention.groups`` have finished."""

import asyncio

import structlog

from ottla.log.model import Offset
from ottla.protocol.config_tables import RETENTION_GROUPS, groups_of
from ottla.protocol.error_codes import ErrorCode

from ..errors import ApiError
from ..peers.coordinator_messages import SharePartitionKey
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .share_partition_manager import SharePartitionManager

log = structlog.get_logger(__name__)

TRIM_S = 10.0


class ConsumedRetention:
    """Periodically deletes the records that all groups in ``retention.groups`` have finished, on the leader."""

    def __init__(self, manager: ReplicaManager, queues: SharePartitionManager) -> None:
        self._manager = manager
        self._queues = queues

    async def run(self) -> None:
        while True:
            await asyncio.sleep(TRIM_S)
            self.trim()

    def trim(self) -> None:
        """In each partition that this node leads, delete the records that all its retention groups have finished."""
        for topic in self._manager.image.topics.values():
            groups = groups_of(topic.configs.get(RETENTION_GROUPS, ""))
            for number in range(len(topic.partitions)) if groups else ():
                try:
                    replica = self._manager.require(topic.topic_id, number)
                except ApiError:
                    continue
                if replica.leader is not None and not (replica.log.refuses_producers or replica.log.config.is_in_drill):
                    self._trim(replica, groups)

    def _trim(self, replica: Replica, groups: tuple[str, ...]) -> None:
        finished: list[Offset] = []
        for group in groups:
            try:
                share_partition = self._queues.share_partition(
                    SharePartitionKey(group, replica.topic_id, replica.partition)
                )
            except ApiError:  # the group has no share state here yet, or this node has just stopped leading
                return
            if share_partition.committed_start is None:
                return
            finished.append(share_partition.committed_start)
        end = min(*finished, replica.high_watermark)
        if end <= replica.log.log_start_offset or self._manager.image.holds_retention(
            replica.topic_id, replica.partition
        ):
            return
        try:
            replica.delete_below(end)
        except ApiError as refused:
            if refused.error is not ErrorCode.NOT_LEADER_OR_FOLLOWER:
                log.warning("queue.not_trimmed", partition=str(replica.name), problem=str(refused))
