"""Tools for the tests of one broker's parts: the real metadata state machine, and a clock set by hand.

There are also real logs on crashing disks, and a replica manager whose executor the test may stop.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from ottla.broker.api.fetch import ConsumerReads, LongPolls, fetch as handle_fetch
from ottla.broker.metrics.node_metrics import Metrics
from ottla.broker.replication.replica import Replica
from ottla.broker.replication.replica_manager import ReplicaManager
from ottla.broker.resources.memory_budget import MemoryBudget
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.directory.manager import LogManager
from ottla.log.model import BrokerEpoch, BrokerId, DirectoryId, ProducerEpoch, ProducerId, TopicId, TopicIdPartition
from ottla.protocol.fetch import FetchRequest
from ottla.raft.metadata.commands import (
    AlterConfigs,
    AlterPartition,
    Body,
    Command,
    CreateTopic,
    LongConfigChange,
    OpenLevel,
    RegisterBroker,
    Requester,
    SetLevel,
    UnfenceBroker,
    encode_command,
)
from ottla.raft.metadata.feature_levels import NEWEST
from ottla.raft.metadata.image import MetadataImage, Partition, empty_image
from ottla.raft.metadata.results import CommandResult, Done, Registered, decode_result
from ottla.raft.metadata.state_machine import MetadataStateMachine

from ..simulation.crashing_storage import CrashingStorage, SeededRandomSource

A, B, C = BrokerId(1), BrokerId(2), BrokerId(3)
TOPIC, OTHER = TopicId("T" * 22), TopicId("U" * 22)
T = TypeVar("T")


class HandClock:
    """A clock that the test moves."""

    def __init__(self) -> None:
        self.seconds = 100.0

    def now_ms(self) -> int:
        return int(self.seconds * 1000)

    def monotonic(self) -> float:
        return self.seconds


class SmallQuorum:
    """A quorum that decides at once. ``epochs`` are the brokers' present ones. The trash is off.

    ``flush`` sets ``log.flush``. With "os" an append needs no executor, and a single replica commits it at once.
    """

    def __init__(
        self, *brokers: BrokerId, racks: dict[BrokerId, str] | None = None, level: int = NEWEST, flush: str = ""
    ) -> None:
        self.racks = racks or {}
        self.machine = MetadataStateMachine(empty_image(level=level))
        self.index = 0
        self.epochs: dict[BrokerId, BrokerEpoch] = {}
        for broker in brokers:
            self.register(broker)
            self.decide(UnfenceBroker(broker, self.epochs[broker]))
        self.decide(AlterConfigs(None, "", (LongConfigChange("trash.retention.ms", "set", "0"),), level=level))
        if flush:
            self.decide(AlterConfigs(None, "", (LongConfigChange("log.flush", "set", flush),), level=level))

    @property
    def image(self) -> MetadataImage:
        return self.machine.image

    def finalize(self, level: int) -> None:
        """Raise the cluster to a level, step by step."""
        for step in range(self.image.feature_level + 1, level + 1):
            assert self.decide(SetLevel(step)) == Done()
            assert self.decide(OpenLevel(step)) == Done()

    def decide(self, body: Body, asker: BrokerId | None = None) -> CommandResult:
        self.index += 1
        requester = None if asker is None else Requester(asker, self.epochs[asker], self.index)
        return decode_result(self.machine.apply(self.index, 1, encode_command(Command(0, requester, body))))

    def alter_isr(self, topic_id: TopicId, *members: BrokerId) -> CommandResult:
        """Change the ISR as its leader would request it."""
        state = self.state(topic_id)
        epochs = tuple((member, self.epochs[member]) for member in members)
        assert state.leader is not None
        return self.decide(AlterPartition(topic_id, 0, state.leader_epoch, state.partition_epoch, epochs), state.leader)

    def register(self, broker: BrokerId) -> BrokerEpoch:
        result = self.decide(
            RegisterBroker(
                broker_id=broker,
                incarnation_id=f"{broker}-{self.index}",
                directory_id=DirectoryId("D" * 22),
                host="h",
                port=1,
                rack=self.racks.get(broker),
                unclean=False,
                previous_broker_epoch=self.epochs.get(broker),
            )
        )
        assert isinstance(result, Registered)
        self.epochs[broker] = result.broker_epoch
        return result.broker_epoch

    def create(self, name: str, topic_id: TopicId, *replicas: BrokerId, partitions: int = 1) -> None:
        placed, level = (replicas,) * partitions, self.image.open_level
        self.decide(CreateTopic(name, topic_id, assignments=placed, level=level))

    def state(self, topic_id: TopicId = TOPIC, partition: int = 0) -> Partition:
        state = self.image.partition(topic_id, partition)
        assert state is not None
        return state


class Executor:
    """Runs calls at once, or only when ``free`` is set; then the newest first, as several workers may."""

    def __init__(self) -> None:
        self.free = asyncio.Event()
        self.free.set()
        self._held: list[asyncio.Event] = []

    async def __call__(self, call: Callable[[], T], /) -> T:
        if not self.free.is_set():
            mine = asyncio.Event()
            self._held.append(mine)
            await self.free.wait()
            if self._held[-1] is not mine:
                await mine.wait()
            self._held.remove(mine)
            if self._held:
                self._held[-1].set()
        return call()


class Following:
    """Remembers the partitions that the broker follows."""

    def __init__(self) -> None:
        self.replicas: list[Replica] = []

    def follow(self, replica: Replica) -> None:
        self.replicas.append(replica)

    def unfollow(self, replica: Replica) -> None:
        if replica in self.replicas:
            self.replicas.remove(replica)


class OneBroker:
    """Broker 1 of a small quorum."""

    def __init__(self, quorum: SmallQuorum, storage: CrashingStorage | None = None, *, lag_s: float = 5.0) -> None:
        self.quorum = quorum
        self.storage = storage or CrashingStorage(1)
        self.clock = HandClock()
        self.executor = Executor()
        self.disk = Executor()  # loads into the page cache
        self.fetchers = Following()
        self.logs = LogManager(self.storage, Path("/data/logs"), self.clock, SeededRandomSource(self.storage.restarts))
        self.manager = ReplicaManager(
            local=A,
            logs=self.logs,
            clock=self.clock,
            run_blocking=self.executor,
            lag_s_max=lag_s,
            run_for_reads=self.disk,
        )
        self.manager.fetchers = self.fetchers

    async def start(self) -> None:
        await self.manager.open_all(self.quorum.image)
        self.manager.activate(self.quorum.epochs[A])

    async def see(self) -> None:
        """Apply the newest image, and let logs open."""
        self.manager.apply_image(self.quorum.image)
        await self.manager.wait_until_applied()

    async def release(self) -> None:
        """Let the executor continue, once all calls that have begun wait for it."""
        for _ in range(5):
            await asyncio.sleep(0)
        self.executor.free.set()

    def replica(self, topic_id: TopicId = TOPIC, partition: int = 0) -> Replica:
        return self.manager.replicas[TopicIdPartition(topic_id, partition)]

    def directories(self) -> list[str]:
        return [name for name in self.storage.listdir(Path("/data/logs")) if "-" in name and "checkpoint" not in name]


def a_batch(value: bytes = b"v", count: int = 1, producer: tuple[int, int, int] | None = None) -> bytes:
    """Return a batch. ``producer`` is (id, epoch, first sequence)."""
    builder = BatchBuilder()
    for _ in range(count):
        builder.append(None, value, timestamp_ms=1)
    if producer is None:
        return builder.build()
    return builder.build(ProducerId(producer[0]), ProducerEpoch(producer[1]), producer[2])


def fetch(manager: ReplicaManager, request: FetchRequest, polls: LongPolls | None = None):
    """Handle a consumer's fetch without a session."""
    return handle_fetch(consumer_reads(manager), request, polls or LongPolls())


def consumer_reads(manager: ReplicaManager, memory_bytes: int = 256 << 20) -> ConsumerReads:
    return ConsumerReads(manager, MemoryBudget(memory_bytes), Metrics())
