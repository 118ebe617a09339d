"""Re-replicates damaged replicas while the node runs.

A damaged replica is offline, and another one leads. This module sets the damaged log aside, and lets the quorum know
that the broker follows again. Then an empty log takes its place, and gets everything from the leader.

| the replica is | next step |
|---|---|
| offline here and in the metadata, and another one leads | set its log aside, and propose ReplicasReturn |
| not offline in the metadata any more | open the empty log, which follows the leader |

A replica whose first segments were missing at the start is *incomplete*. The broker's registration takes it out of ISR
and ELR, and it does not fetch. It keeps its records until a leader responds: they may be the last copy, which an
operator can still elect. If the leader's log starts earlier, the replica then fetches everything again. Its old files
are deleted, not set aside, since segments are usually missing because the disk was full. The files of an offline
replica are deleted too if the scrub has found its first segment missing.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path

import structlog

from ottla.common.scheduling import next_tick
from ottla.log.errors import CorruptLog, DivergentLog, FirstSegmentMissing, LogError
from ottla.log.model import BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicIdPartition, TopicPartition
from ottla.protocol.offsets import EARLIEST, ListOffsetsRequest, ListOffsetsResponse, OffsetQuery
from ottla.protocol.requests import Request, Response
from ottla.raft.controller.log_elections import LogEnd
from ottla.raft.metadata.commands import ReplicasReturn
from ottla.raft.metadata.image import ANY_REPLICA, Partition

from ..peers.controller_channel import ControllerChannel, ControllerUnavailable
from .replica import Replica
from .replica_manager import ReplicaManager

log = structlog.get_logger(__name__)

CHECK_INTERVAL_S = 1.0
SUBMIT_S = 10.0
ASK_S = 2.0
TIMES_MAX = 3
"""How often a day one log may be copied again. A directory with so many damaged logs a day is logged as unreliable."""
DAY_S = 86_400.0

Ask = Callable[[BrokerId, Request, float], Awaitable[Response | None]]


class DamagedReplicas:
    """Replaces this broker's damaged logs, one at a time, with empty ones that replicate from the leader."""

    def __init__(self, manager: ReplicaManager, channel: ControllerChannel, ask: Ask) -> None:
        """``ask(node, request, timeout_s)`` returns the response of another node, or None if there is none in time."""
        self._ask = ask
        self._manager = manager
        self._channel = channel
        self._set_aside: set[TopicIdPartition] = set()
        # by directory: when which logs were set aside
        self._found: defaultdict[Path, list[tuple[float, TopicPartition]]] = defaultdict(list)

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        yield (
            "ottla_log_incomplete",
            "Logs whose first segments were missing at the start",
            len(self._manager.incomplete),
        )

    async def run(self, epoch: BrokerEpoch) -> None:
        """Periodically look for damaged and incomplete replicas and re-replicate them, until cancelled."""
        while True:
            await next_tick(CHECK_INTERVAL_S)
            await self._complete_all()
            offline = self._manager.offline
            self._set_aside &= offline.keys()
            for key, error in list(offline.items()):
                if isinstance(error, CorruptLog):
                    try:
                        await self._bring_back(key, error, epoch)
                    except (ControllerUnavailable, LogError, OSError) as problem:
                        log.warning("replica.not_back", partition=str(key), problem=str(problem))

    async def _complete_all(self) -> None:
        silent: set[BrokerId] = set()
        for replica in list(self._manager.incomplete):
            follower = replica.follower
            if replica.log.missing_from is None or follower is None or follower.leader in silent:
                continue
            query = OffsetQuery(replica.topic_id, replica.partition, EARLIEST, follower.leader_epoch)
            response = await self._ask(follower.leader, ListOffsetsRequest((query,)), ASK_S)
            if not isinstance(response, ListOffsetsResponse):
                silent.add(follower.leader)
            elif (start := response.partitions[0].offset) is not None and replica.follower is follower:
                await self._complete(replica, start)

    async def _complete(self, replica: Replica, leader_start: Offset) -> None:
        follower = replica.follower
        try:
            if leader_start < replica.log.local_start_offset and (write := replica.log.prepare_truncation(None)):
                await self._manager.run_blocking(write)
        except LogError as problem:
            log.warning("replica.not_back", partition=str(replica.name), problem=str(problem))
            return
        if replica.follower is follower and replica.log.missing_from is not None:
            self._manager.complete(replica, leader_start)

    async def _bring_back(self, key: TopicIdPartition, error: LogError, epoch: BrokerEpoch) -> None:
        manager, state = self._manager, self._manager.image.partition(*key)
        topic = manager.image.topic_by_id(key.topic_id)
        if state is None or topic is None:
            return
        if manager.local in state.offline:
            name = TopicPartition(topic.name, key.partition)
            if isinstance(error, FirstSegmentMissing) and not await self._has_leader(key, state):
                return  # its records may be the last ones
            is_exempt = key in self._set_aside or isinstance(error, DivergentLog)  # which says nothing about the disk
            if state.leader is not None and (is_exempt or self._may_set_aside(name)):
                if key not in self._set_aside:
                    await manager.run_blocking(lambda: manager.logs.quarantine_log(name, key.topic_id, error))
                    self._set_aside.add(key)
                    log.warning("partition.quarantined", partition=str(name), problem=str(error))
                await self._channel.submit(ReplicasReturn(manager.local, epoch, (key,)), SUBMIT_S)
        elif key in self._set_aside:
            self._set_aside.discard(key)
            await manager.run_blocking(manager.logs.damage_reported)
            manager.reopen(key)

    async def _has_leader(self, key: TopicIdPartition, state: Partition) -> bool:
        """Return whether another replica leads, and responds."""
        if state.leader is None:
            return False
        request = ListOffsetsRequest((OffsetQuery(*key, EARLIEST, state.leader_epoch),))
        response = await self._ask(state.leader, request, ASK_S)
        return isinstance(response, ListOffsetsResponse) and response.partitions[0].offset is not None

    def _may_set_aside(self, name: TopicPartition) -> bool:
        """Count an attempt to quarantine a damaged log. Returns False after TIMES_MAX attempts in a day.

        The limit is per log and not per directory, because one mistake or failure often damages many logs.
        """
        path, now_s = self._manager.logs.path_of(name), self._manager.clock.monotonic()
        if path is None:
            return False
        found = self._found[path] = [(at_s, each) for at_s, each in self._found[path] if now_s - at_s < DAY_S]
        if sum(each == name for _, each in found) >= TIMES_MAX:
            return False
        found.append((now_s, name))
        if len(found) == TIMES_MAX:
            log.error("disk.unreliable", path=str(path), hint="Replace the disk: several logs on it were damaged.")
        return True


# --- log ends ---------------------------------------------------------------------------------------------------------
# The ends of this node's logs, by which a recovered quorum chooses leaders.


def log_ends(manager: ReplicaManager) -> list[LogEnd]:
    """Return this broker's log ends for the partitions that are still leaderless after an unsafe quorum recovery."""
    ends = []
    for key, replica in manager.replicas.items():
        partition = manager.image.partition(*key)
        if partition is not None and partition.last_known_leader == ANY_REPLICA:
            epoch = replica.log.latest_epoch
            ends.append(LogEnd(*key, LeaderEpoch(-1) if epoch is None else epoch, replica.log.log_end_offset))
    return ends
