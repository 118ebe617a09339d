"""A group coordinator with real logs, and the fixture that starts it."""

import asyncio
import contextlib

import pytest

from ottla.broker.coordinator.group.coordinator import GroupCoordinator
from ottla.broker.coordinator.group.decision import INTERNAL_TOPIC, GroupLimits, GroupResult
from ottla.broker.errors import ApiError
from ottla.broker.replication.replica_session import ReplicaSession
from ottla.log.model import TopicId
from ottla.protocol.classic_groups import JoinGroupRequest, JoinGroupResponse, JoinProtocol
from ottla.protocol.committed_offsets import (
    CommitPartition,
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetFetchRequest,
    OffsetPartition,
)
from ottla.protocol.fetch import FetchPartition, ReplicaFetchRequest
from tests.broker.small_quorum import A, B, C, OneBroker, SmallQuorum
from tests.simulation.crashing_storage import SeededRandomSource

from .share_world import StoredProgress

GROUPS, TOPIC = TopicId("G" * 21 + "A"), TopicId("T" * 21 + "A")
GROUP = "billing"


async def nothing() -> None:
    pass


class Coordinating:
    """Broker A, which coordinates all groups. B and C follow when the test says so."""

    def __init__(self, quorum: SmallQuorum, broker: OneBroker) -> None:
        self.quorum, self.broker = quorum, broker
        self.coordinator = GroupCoordinator(
            manager=broker.manager,
            rng=SeededRandomSource(1),
            limits=GroupLimits(),
            create_topic=nothing,
            commit_timeout_s=5.0,
            sweep_s=600.0,
            share_states=StoredProgress(),
        )

    async def see(self) -> None:
        await self.broker.see()
        self.coordinator.roles_changed()

    async def loaded(self):
        while True:
            with contextlib.suppress(ApiError):
                return self.coordinator.shard_of(GROUP)
            await asyncio.sleep(0)

    @property
    def replica(self):
        return self.broker.replica(GROUPS)

    def followers_fetch(self) -> None:
        """Let both followers have all records."""
        for follower in (B, C):
            session = ReplicaSession(
                follower, self.quorum.epochs[follower], self.broker.manager.find, self.broker.clock
            )
            end, epoch = self.replica.log.log_end_offset, self.replica.leader_epoch
            session.receive(ReplicaFetchRequest(0, 1, (FetchPartition(GROUPS, 0, end, epoch),)))

    async def commit(self, offset: int) -> asyncio.Task[OffsetCommitResponse]:
        shard = await self.loaded()
        request = OffsetCommitRequest(GROUP, None, "", (CommitPartition("t", 0, offset),))
        clock = self.broker.clock
        decide = lambda waiter: shard.state.commit(request, waiter, clock.monotonic(), clock.now_ms())  # noqa: E731
        task = asyncio.create_task(shard.handle(request, decide))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        return task

    async def join(self, group: str = GROUP) -> asyncio.Task[JoinGroupResponse]:
        """Begin the join of a member that waits for others."""
        shard, clock = await self.loaded(), self.broker.clock
        request = JoinGroupRequest(group, 10_000, 10_000, "", "place-1", "consumer", (JoinProtocol("range", b""),))

        def decide(waiter: object) -> GroupResult:
            return shard.state.handle_classic(request, waiter, "m", clock.monotonic(), clock.now_ms())

        task = asyncio.create_task(shard.handle(request, decide))
        await asyncio.sleep(0)
        assert not task.done()
        return task

    async def fetch(self) -> asyncio.Task:
        shard = await self.loaded()
        request = OffsetFetchRequest(GROUP, (OffsetPartition("t", 0),))
        task = asyncio.create_task(shard.handle(request, lambda waiter: shard.state.fetch(request, waiter)))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        return task


@pytest.fixture
async def here():
    quorum = SmallQuorum(A, B, C)
    quorum.create("t", TOPIC, A, B, C)
    quorum.create(INTERNAL_TOPIC, GROUPS, A, B, C)
    broker = OneBroker(quorum)
    await broker.start()
    coordinating = Coordinating(quorum, broker)
    await coordinating.see()
    coordinating.followers_fetch()
    yield coordinating
    await coordinating.coordinator.stop()
