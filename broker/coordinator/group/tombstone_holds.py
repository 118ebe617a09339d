"""Keeps the tombstones of a compacted topic until the groups that have committed on it have read them.

Kafka removes a tombstone after ``delete.retention.ms``, so a group that stops for longer keeps deleted keys. Here that
time is only a minimum, unless the topic itself sets it.

Every replica compacts by itself. So before each compaction it asks all group coordinators for their offsets in the
partition, and keeps the tombstones from the lowest one on. If any coordinator cannot answer, it keeps all of them.

A group that never returns holds its tombstones until it is removed or evicted. Neither its name nor its age shows that
it will not return, and Kafka's clients cannot notice a tombstone that they have missed.
"""

import asyncio
from collections.abc import Sequence

from ottla.common.scheduling import in_turns
from ottla.log.model import BrokerId, Offset
from ottla.log.partition.partition_log import PartitionLog
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.raft.metadata.feature_levels import TOMBSTONE_HOLDS_LEVEL, level_to_use

from ...cleaning.log_cleaner import NO_HOLD, Hold
from ...errors import ApiError
from ...peers.controller_channel import LinkLost
from ...peers.coordinator_messages import CommittedReader, ReadersRequest, ReadersResponse
from ...peers.node_streams import SendToBroker
from ...replication.replica_manager import ReplicaManager
from .coordinator import GroupCoordinator
from .decision import INTERNAL_TOPIC
from .group_table import GroupTable
from .records import EXPIRED

TIMEOUT_S = 5.0
_UNKNOWN = Hold(Offset(0), "a group coordinator has not answered")


class TombstoneHolds:
    """Asks the coordinators for the holds of this node's logs. ``send`` reaches any broker, including this one."""

    def __init__(self, manager: ReplicaManager, send: SendToBroker) -> None:
        self._manager, self._send = manager, send

    async def hold_of(self, partition_log: PartitionLog) -> Hold:
        image, (name, number) = self._manager.image, partition_log.topic_partition
        if name in INTERNAL_TOPICS or level_to_use(image) < TOMBSTONE_HOLDS_LEVEL:
            return NO_HOLD
        if (topic := image.topic_by_id(partition_log.topic_id)) is None:
            return _UNKNOWN
        if "delete.retention.ms" in topic.configs or (offsets := image.topics.get(INTERNAL_TOPIC)) is None:
            return NO_HOLD
        led: dict[BrokerId, list[int]] = {}
        for index, state in enumerate(offsets.partitions):
            if state.leader is None:
                return _UNKNOWN
            led.setdefault(state.leader, []).append(index)
        requests = {broker: ReadersRequest(tuple(some), name, topic.topic_id, number) for broker, some in led.items()}
        readers: list[CommittedReader] = []
        for found in await asyncio.gather(*(self._ask(*each) for each in requests.items())):
            if found is None:
                return _UNKNOWN
            readers += found
        lowest = min(readers, default=None)
        return NO_HOLD if lowest is None else Hold(lowest.offset, f"the group {lowest.group} has not read them")

    async def _ask(self, broker: BrokerId, request: ReadersRequest) -> Sequence[CommittedReader] | None:
        try:
            async with asyncio.timeout(TIMEOUT_S):
                response = await self._send(broker, request)
        except LinkLost, TimeoutError:
            return None
        return response.readers if isinstance(response, ReadersResponse) else None


async def find_readers(coordinator: GroupCoordinator, request: ReadersRequest) -> ReadersResponse:
    """Answer a replica's request on a group coordinator."""
    try:
        tables = [coordinator.context_at(number).state for number in request.coordinated]
    except ApiError:
        return ReadersResponse(None)
    readers: list[CommittedReader] = []
    for table in tables:
        async for groups in in_turns(table.offsets.readers(request.topic)):
            readers += filter(None, (_reader(table, group, request) for group in groups))
    return ReadersResponse((min(readers),) if readers else ())


def _reader(table: GroupTable, group_id: str, request: ReadersRequest) -> CommittedReader | None:
    value = table.offsets.stored(group_id, (request.topic, request.partition))
    if value is None or value.offset < 0 or value.state == EXPIRED or value.topic_id not in (None, request.topic_id):
        return None
    return CommittedReader(value.offset, group_id)
