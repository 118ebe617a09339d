"""Keeps the tombstones of a compacted topic until the groups that have committed on it have read them.

Kafka removes a tombstone after ``delete.retention.ms``, so a group that stops for longer keeps deleted keys. Here that
time is only a minimum, unless the topic itself sets it.

Every replica compacts by itself. So before each compaction it asks all group coordinators for their offsets in the
partition, and keeps the tombstones from the lowest one on. If any coordinator cannot answer, it keeps all of them.

A program that draws a new group id at each start leaves groups that never return. Such a *throw-away* group holds
tombstones only until it is dormant. It is recognized by a name that looks generated, or by a family of similar names
(coordinator/eviction.py) whose groups have stopped at many different times. The instances of one application stop
together, and so keep their holds.
"""

import asyncio
from collections.abc import Iterable, Iterator, Sequence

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
from ..eviction import EvictionQueue, looks_generated
from .coordinator import GroupCoordinator
from .decision import INTERNAL_TOPIC
from .group_table import GroupTable
from .records import DORMANT, EXPIRED

TIMEOUT_S = 5.0
STOPS_MAX, STOP_MS = 10, 3_600_000
"""A family consists of throw-away groups if its dormant ones have stopped in more than this many different hours."""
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
        about = name, topic.topic_id, number, bool(topic.mirror_writer)
        requests = {broker: ReadersRequest(tuple(some), *about) for broker, some in led.items()}
        readers: list[CommittedReader] = []
        for found in await asyncio.gather(*(self._ask(*each) for each in requests.items())):
            if found is None:
                return _UNKNOWN
            readers += found
        lowest = await self._manager.run_blocking(lambda: min(lasting(readers), default=None)) if readers else None
        return NO_HOLD if lowest is None else Hold(lowest.offset, f"the group {lowest.group} has not read them")

    async def _ask(self, broker: BrokerId, request: ReadersRequest) -> Sequence[CommittedReader] | None:
        try:
            async with asyncio.timeout(TIMEOUT_S):
                response = await self._send(broker, request)
        except LinkLost, TimeoutError:
            return None
        return response.readers if isinstance(response, ReadersResponse) else None


def lasting(readers: Iterable[CommittedReader]) -> Iterator[CommittedReader]:
    """Yield the readers that are not dormant in a family of throw-away groups."""
    dormant, names = dict[str, CommittedReader](), EvictionQueue()
    for reader in readers:
        if reader.dormant_ms is None:
            yield reader
        else:
            dormant[reader.group] = reader
            names.add(reader.group, reader.dormant_ms)
    for family in names.families():
        if len({time_ms // STOP_MS for time_ms, _ in family}) <= STOPS_MAX:
            yield from (dormant[group] for _, group in family)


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
    lowest = min((each for each in readers if each.dormant_ms is None), default=None)
    return ReadersResponse(tuple(each for each in readers if each.dormant_ms is not None or each is lowest))


def _reader(table: GroupTable, group_id: str, request: ReadersRequest) -> CommittedReader | None:
    value = table.offsets.stored(group_id, (request.topic, request.partition))
    if value is None or value.offset < 0 or value.state == EXPIRED or value.topic_id not in (None, request.topic_id):
        return None
    group = table.groups.get(group_id)
    is_stopped = group is None or not group.members  # a group that is back may not have committed yet
    is_dormant = is_stopped and value.state == DORMANT
    # A mirror keeps committing the source's dormant offsets, so its groups never become dormant.
    if (is_dormant or (is_stopped and request.is_mirrored)) and looks_generated(group_id):
        return None
    return CommittedReader(value.offset, group_id, value.timestamp_ms if is_dormant else None)
