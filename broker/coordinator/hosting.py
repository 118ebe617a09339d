"""Loads and unloads the state of an internal topic's partitions as this broker begins and ceases to lead them."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from typing import Any, Generic, TypeVar

import structlog

from ottla.broker.errors import ApiError
from ottla.log.environment.clock import Clock
from ottla.log.errors import LogError
from ottla.log.model import TopicId, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.image import Partition, Topic

from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .hosted import CoordinatorContext
from .placement import partition_of

log = structlog.get_logger(__name__)

HostedT = TypeVar("HostedT", bound=CoordinatorContext[Any, Any, Any, Any])

LOOK_S = 1.0
"""Interval of the check for partitions whose leadership has changed. Each request checks at once."""


class CoordinatorRuntime(ABC, Generic[HostedT]):
    """The coordinated partitions of one internal topic.

    ``create_topic`` creates the topic unless it exists. It raises replica.Refused if that is impossible now.
    """

    topic_name: str

    def __init__(
        self, manager: ReplicaManager, create_topic: Callable[[], Coroutine[Any, Any, None]], sweep_s: float
    ) -> None:
        self._manager = manager
        self._create_topic = create_topic
        self._sweep_s = sweep_s
        self._shards: dict[int, HostedT] = {}
        self._loading: dict[int, asyncio.Task[None]] = {}
        self._creating: asyncio.Task[None] | None = None
        self._finishing = False
        self._is_needed = asyncio.Event()  # ``run`` waits for it until the internal topic exists

    @abstractmethod
    def _host(self, replica: Replica) -> HostedT:
        """Return the empty state of a partition, to be loaded."""

    @property
    def clock(self) -> Clock:
        """The clock that all states use."""
        return self._manager.clock

    # --- internal topic ----------------------------------------------------------------------------------------------

    @property
    def topic(self) -> Topic | None:
        """The internal topic, or None if it does not exist yet."""
        return self._manager.image.topics.get(self.topic_name)

    async def require_topic(self) -> Topic:
        """Return the internal topic, and create it if needed. Raises replica.Refused."""
        if self.topic is None:
            if self._creating is None or self._creating.done():
                self._creating = asyncio.create_task(self._create_topic(), name=f"create-{self.topic_name}")
            await asyncio.shield(self._creating)
        topic = self.topic
        assert topic is not None, "an admin request is answered when this node shows the change"
        return topic

    def place_of(self, name: str, topic: Topic) -> Partition:
        """Return the partition that stores what has this name, from the newest image."""
        return topic.partitions[partition_of(name, len(topic.partitions))]

    # --- the state of partitions -------------------------------------------------------------------------------------

    def hosted(self, name: str) -> HostedT:
        """Return the state that has this name. See ``hosted_at``."""
        return self.hosted_at(0 if self.topic is None else partition_of(name, len(self.topic.partitions)))

    def hosted_at(self, number: int) -> HostedT:
        """Return the state of a partition, if this broker coordinates it.

        Raises ApiError: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.
        """
        if self._finishing:
            raise ApiError(ErrorCode.NOT_COORDINATOR, "this node is stopping")
        topic = self.topic
        if topic is None:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"{self.topic_name} does not exist yet")
        shard = self._shard(topic.topic_id, number)
        if shard is None:
            raise ApiError(
                ErrorCode.NOT_COORDINATOR,
                f"{self.topic_name}-{number} is led by another broker, which is the coordinator",
            )
        if not shard.loaded:
            raise ApiError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, f"{self.topic_name}-{number} is still being loaded")
        return shard

    def shards(self) -> list[HostedT]:
        """Return the shards of all partitions that this broker leads now, loaded or not."""
        topic = self.topic
        if topic is None:
            return []
        found = (self._shard(topic.topic_id, number) for number in range(len(topic.partitions)))
        return [shard for shard in found if shard is not None]

    def _shard(self, topic_id: TopicId, number: int) -> HostedT | None:
        """Return the shard for the present leader epoch. A new one starts to load, and an outdated one is closed."""
        replica = self._manager.find(TopicIdPartition(topic_id, number))
        shard = self._shards.get(number)
        if shard is not None and (shard.replica is not replica or not shard.leads):
            self._unload(number)
            shard = None
        if shard is None and replica is not None and replica.leader is not None:
            shard = self._load(number, replica)
        return shard

    def _load(self, number: int, replica: Replica) -> HostedT:
        shard = self._shards[number] = self._host(replica)
        before = self._loading.get(number)
        if before is not None:
            before.cancel()
        self._loading[number] = asyncio.create_task(self._read(number, shard), name=f"load-{replica.name}")
        return shard

    async def _read(self, number: int, shard: HostedT) -> None:
        try:
            await shard.load(self._manager.run_blocking)
        except Exception as error:  # of the disk, or caused by a record that this release cannot read
            unknown = None if isinstance(error, LogError | OSError) else error
            log.error("coordinator.not_loaded", partition=str(shard.replica.name), problem=str(error), exc_info=unknown)
            await asyncio.sleep(LOOK_S)
            if self._shards.get(number) is shard:
                self._unload(number)  # the next check tries again

    def _unload(self, number: int) -> None:
        shard = self._shards.pop(number)
        shard.close()
        task = self._loading.pop(number, None)
        if task is not None and task is not asyncio.current_task():
            task.cancel()
        log.info("coordinator.unloaded", partition=str(shard.replica.name), epoch=shard.epoch)

    def roles_changed(self) -> None:
        """Load or unload shards after a newer image was applied."""
        if self.topic is not None or self._shards:
            self._is_needed.set()
            self.look()

    def look(self) -> None:
        """Load and unload shards so that they match the partitions that this broker leads."""
        if self.topic is None:
            for number in list(self._shards):
                self._unload(number)
        self.shards()

    # --- lifecycle ---------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Load, unload and sweep shards until cancelled."""
        sweep_at_s = self.clock.monotonic() + self._sweep_s
        while True:
            if self.topic is None and not self._shards:
                self._is_needed.clear()
                await self._is_needed.wait()
            await asyncio.sleep(LOOK_S)
            self.look()
            if self.clock.monotonic() >= sweep_at_s:
                sweep_at_s = self.clock.monotonic() + self._sweep_s
                for shard in list(self._shards.values()):
                    shard.sweep()
                    await asyncio.sleep(0)

    def finish(self) -> None:
        """Stop to coordinate, because the node stops.

        Waiting members get an error; decisions already written are answered.
        """
        self._finishing = True
        for shard in self._shards.values():
            shard.finish()

    async def stop(self) -> None:
        """Unload all shards."""
        for number in list(self._shards):
            self._unload(number)
        tasks = [*self._loading.values(), *([self._creating] if self._creating is not None else [])]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
