"""Takes a group's member through a switch or a failover, with either group protocol.

When the primary begins to drain, the member revokes all its partitions, so that their offsets are committed before the
fence. It joins as a new member once the client has moved, or the switch is cancelled. Its coordinator is pinned to the
cluster in which it has joined, so no heartbeat or commit of the old membership reaches the successor.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import Protocol

from ottla.common.tasks import cancel_and_wait
from ottla.log.model import TopicPartition

from ..cluster.coordinator import GroupCoordinatorClient
from ..cluster.moves import Move
from ..errors import OttlaError
from .commits import MemberIdentity
from .membership import Membership, PartitionNames, RebalanceListener, as_ottla_error

MakeMembership = Callable[[GroupCoordinatorClient, RebalanceListener], Membership]


class MovingPartitions(RebalanceListener, Protocol):
    """The partitions of a consumer that follows its cluster's successor."""

    def moved(self, move: Move) -> None:
        """Return no more records of the present assignment."""

    async def park(self) -> None:
        """Release all partitions when the handler has finished, and remember their positions."""

    def rejoined(self) -> None:
        """Note that the consumer joins its group again."""


class FollowingMembership:
    """A Membership that replaces the one from ``join`` at each switch, and is that one's RebalanceListener."""

    def __init__(self, coordinator: GroupCoordinatorClient, join: MakeMembership, reader: MovingPartitions) -> None:
        self.rejoins = True  # after a move
        self._coordinator = coordinator
        self._succession = coordinator.cluster.succession
        self._join = join
        self._reader = reader
        self._member = join(coordinator, self)
        self._turn = asyncio.Lock()  # the reader takes one call at a time
        self._is_running = self._is_parked = False
        self._following: asyncio.Task[None] | None = None

    @property
    def owned(self) -> Collection[TopicPartition]:
        return () if self._is_parked or self._coordinator.is_stale else self._member.owned

    def identity(self) -> MemberIdentity:
        return MemberIdentity("", None) if self._is_parked or self._coordinator.is_stale else self._member.identity()

    def start(self) -> None:
        self._is_running = True
        self._succession.listen(self)
        self._coordinator.pin()
        if self._succession.is_switching:
            self.site_changed(None)
        else:
            self._member.start()

    def heartbeat_soon(self) -> None:
        self._member.heartbeat_soon()

    async def stop(self) -> None:
        self._is_running = False
        if self._following is not None:
            await cancel_and_wait(self._following)
        await self._member.stop()

    async def leave(self) -> None:
        if not self._coordinator.is_stale:
            await self._member.leave()

    def site_changed(self, move: Move | None) -> None:
        if move is not None:
            self._reader.moved(move)
        if self._is_running and self._following is None and (move is not None or self._succession.is_switching):
            self._following = asyncio.create_task(self._follow(), name="ottla-group-switch")

    async def _follow(self) -> None:
        try:
            async with self._turn:
                try:
                    await self._reader.park()  # heartbeats continue meanwhile
                finally:
                    await self._member.stop()
            self._is_parked = True
            await self._succession.until_switched()
            await self.leave()
        except Exception as error:  # also after a bug the reader must not wait for ever
            self.end(as_ottla_error(error))
        if self._is_running and (self.rejoins or not self._coordinator.is_stale):
            self._member, self._is_parked, self._following = self._join(self._coordinator, self), False, None
            self._reader.rejoined()
            self.start()

    # --- calls of the membership -------------------------------------------------------------------------------------

    async def revoke(self, keys: PartitionNames) -> None:
        async with self._turn:
            await self._reader.revoke(keys)

    async def assign(self, keys: PartitionNames) -> PartitionNames:
        async with self._turn:
            return await self._reader.assign(keys)

    async def lose(self, keys: PartitionNames) -> None:
        async with self._turn:
            await self._reader.lose(keys)

    async def give_up(self) -> None:
        async with self._turn:
            await self._reader.give_up()

    def outlived(self, keys: PartitionNames) -> PartitionNames:
        return self._reader.outlived(keys) if self._following is None else frozenset()

    def end(self, error: OttlaError) -> None:
        self._is_running = False
        self._reader.end(error)
