"""Makes a worker a member of its share group, so that it is listed, and the group cannot be deleted or reset meanwhile.

Jobs do not depend on the membership: a worker fetches from all partitions whatever its assignment, and goes on if the
coordinator is unavailable or the group is full. So the worker keeps no member epoch. Each heartbeat is a join, which
any thread or node can send, and for which the coordinator writes nothing if it already knows the member.
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from math import inf

from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import JOIN_EPOCH, LEAVE_EPOCH
from ottla.protocol.share_groups import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse

from ..cluster.coordinator import GroupCoordinatorClient
from ..cluster.metadata import Cluster
from ..cluster.succession import NOT_PRIMARY
from ..errors import OttlaError

log = logging.getLogger("ottla.client")

CLIENT_ID = "ottla-python"
REQUEST_S = 10.0
RETRY_S = 1.0
LEAVE_S = 1.0
"""How long a worker tries to leave. If that fails, it stays a member until its session expires."""


class ShareMembership:
    """One worker's membership in a share group. If ``host`` is empty, the coordinator uses the sender's address."""

    def __init__(
        self,
        cluster: Cluster,
        group: str,
        topics: Sequence[str],
        member_id: str,
        client_id: str = CLIENT_ID,
        host: str = "",
    ) -> None:
        self.member_id = member_id
        self._clock = cluster.clock
        self._coordinator = GroupCoordinatorClient(cluster, group)
        self._join = ShareGroupHeartbeatRequest(group, member_id, JOIN_EPOCH, None, tuple(topics), client_id, host)
        self._interval_s = RETRY_S
        self._due_s = -inf
        self._refusal = ErrorCode.NONE
        self.not_primary: OttlaError | None = None  # if the last heartbeat was refused for that reason
        self._has_tried = asyncio.Event()
        self._heartbeats: asyncio.Task[None] | None = None

    async def heartbeat(self, cluster: Cluster | None = None) -> None:
        """Send a heartbeat if one is due. A thread with another event loop passes its own ``cluster``."""
        if self._clock.monotonic() < self._due_s:
            return
        self._due_s = self._clock.monotonic() + self._interval_s
        coordinator = self._coordinator if cluster is None else GroupCoordinatorClient(cluster, self._join.group_id)
        try:
            response = await coordinator.ask(self._join, ShareGroupHeartbeatResponse, timeout_s=REQUEST_S)
        except OttlaError as error:  # a lack of permissions also fails the fetches, which report it
            self.not_primary = error if error.code == NOT_PRIMARY else None
            log.debug("A heartbeat for %s has failed: %s", self._join.group_id, error)
            self._due_s = min(self._due_s, self._clock.monotonic() + RETRY_S)
            return
        self.not_primary = None
        if not response.error:
            self._due_s += response.heartbeat_interval_ms / 1000 - self._interval_s
            self._interval_s = response.heartbeat_interval_ms / 1000
        elif response.error is not self._refusal and not response.error.retriable:
            log.warning("This worker gets jobs, but is no member of %s: %s", self._join.group_id, response.message)
        self._refusal = response.error

    async def keep(self) -> None:
        while True:
            await self.heartbeat()
            self._has_tried.set()
            await asyncio.sleep(max(0.0, self._due_s - self._clock.monotonic()))

    async def join(self) -> None:
        """Start sending heartbeats in the background, and wait until the first has succeeded or failed."""
        self._heartbeats = self._heartbeats or asyncio.create_task(self.keep(), name="ottla-queue-heartbeats")
        await self._has_tried.wait()

    async def leave(self) -> None:
        if self._heartbeats is None:
            return
        self._heartbeats.cancel()
        self._due_s = inf
        self._has_tried.set()
        request = ShareGroupHeartbeatRequest(self._join.group_id, self.member_id, LEAVE_EPOCH)
        with suppress(OttlaError, TimeoutError):
            async with asyncio.timeout(LEAVE_S):
                await self._coordinator.retry_forever(request, ShareGroupHeartbeatResponse, timeout_s=REQUEST_S)
