"""A member of the classic protocol ignores an assignment that is older than its session."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from ottla.client.cluster.coordinator import GroupCoordinatorClient
from ottla.client.group import classic_membership
from ottla.client.group.classic_membership import ClassicMembership, ClassicSubscription, _Rejoin
from ottla.common.randomness import SystemRandomSource
from ottla.log.model import TopicPartition
from ottla.protocol.classic_groups import HeartbeatResponse, JoinGroupResponse, SyncGroupResponse
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.subscriptions import encode_assignment

MINE = frozenset({TopicPartition("t", 0)})


class HandClock:
    now_s = 0.0

    def monotonic(self) -> float:
        return self.now_s


class Slow(GroupCoordinatorClient):
    """A coordinator whose answer to a sync is read ``late_s`` after the request."""

    def __init__(self, late_s: float, heartbeat: ErrorCode) -> None:
        self.clock = HandClock()
        super().__init__(SimpleNamespace(rng=SystemRandomSource(), clock=self.clock), "g")  # type: ignore[arg-type]
        self.late_s, self.heartbeat = late_s, heartbeat
        self.asked: list[str] = []

    async def ask(self, request: Any, response_type: Any, *, timeout_s: float) -> Any:
        self.asked.append(response_type.__name__)
        if response_type is JoinGroupResponse:
            return SimpleNamespace(
                error=ErrorCode.NONE,
                message="",
                generation_id=1,
                member_id="m",
                leader="other",
                skip_assignment=False,
                protocol_type="consumer",
                protocol_name="range",
            )
        if response_type is SyncGroupResponse:
            self.clock.now_s += self.late_s
            return SimpleNamespace(error=ErrorCode.NONE, message="", assignment=encode_assignment(MINE))
        assert response_type is HeartbeatResponse
        return SimpleNamespace(error=self.heartbeat, message="")


def member_of(coordinator: Slow) -> ClassicMembership:
    subscribed = SimpleNamespace(pattern=None, topics=("t",), note=lambda: None)
    about = ClassicSubscription("g", 10_000, 10_000, ())
    return ClassicMembership(coordinator, about, subscribed, SimpleNamespace())  # type: ignore[arg-type]


async def test_an_assignment_that_comes_at_once_is_taken() -> None:
    coordinator = Slow(0.1, ErrorCode.UNKNOWN_MEMBER_ID)
    assert await asyncio.wait_for(member_of(coordinator)._join_and_sync(), 10) == MINE
    assert "HeartbeatResponse" not in coordinator.asked


async def test_one_that_comes_late_is_taken_only_by_who_is_still_a_member() -> None:
    assert await asyncio.wait_for(member_of(Slow(11.0, ErrorCode.NONE))._join_and_sync(), 10) == MINE
    for error in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION, ErrorCode.REBALANCE_IN_PROGRESS):
        with pytest.raises(_Rejoin):
            await asyncio.wait_for(member_of(Slow(11.0, error))._join_and_sync(), 10)


async def test_who_has_asked_for_a_rebalance_soon_learns_of_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """The others release partitions in the first rebalance. Nobody reads these until it has joined the next one."""
    monkeypatch.setattr(classic_membership, "HEARTBEAT_S_MAX", 1_000.0)
    coordinator = Slow(0.0, ErrorCode.NONE)
    member = member_of(coordinator)
    asks = SimpleNamespace(wants_rebalance=lambda: True)
    member._about = replace(member._about, session_timeout_ms=10**9, assignors=(asks,))  # type: ignore[arg-type]
    member._generation = 1
    beating = asyncio.create_task(member._heartbeats())
    await asyncio.sleep(0)
    member.heartbeat_soon()
    with pytest.raises(_Rejoin):
        await asyncio.wait_for(beating, 10)
    coordinator.heartbeat = ErrorCode.REBALANCE_IN_PROGRESS
    with pytest.raises(_Rejoin):
        await asyncio.wait_for(member._heartbeats(), 10)


class Gone:
    """A reader that begins with the existing topics, and a cluster where one of two topics has been deleted."""

    def __init__(self, clock: HandClock) -> None:
        self.clock, self.pattern, self.topics = clock, None, ("t", "gone")
        self.begun: list[TopicPartition] = []

    async def assign(self, keys: frozenset[TopicPartition]) -> frozenset[TopicPartition]:
        self.clock.now_s += 0.6
        there = frozenset(key for key in keys if key.topic == "t")
        self.begun += there
        return there

    async def refresh_matches(self) -> bool:
        return True

    @staticmethod
    def outlived(keys: frozenset[TopicPartition]) -> frozenset[TopicPartition]:
        return frozenset()

    @staticmethod
    def known_topic(name: str) -> object:
        return SimpleNamespace(topic_id="T") if name == "t" else None


async def test_partitions_of_a_topic_that_was_deleted_meanwhile_are_not_waited_for() -> None:
    coordinator = Slow(0.0, ErrorCode.NONE)
    gone = Gone(coordinator.clock)
    coordinator.cluster.known_topic = gone.known_topic
    about = ClassicSubscription("g", 10_000, 10_000, ())
    member = ClassicMembership(coordinator, about, gone, gone)  # type: ignore[arg-type]
    member._generation = 1
    await asyncio.wait_for(member._take(MINE | {TopicPartition("gone", 0)}), 10)
    assert member.owned == MINE == frozenset(gone.begun)


async def test_who_could_not_begin_asks_whether_it_is_a_member_before_it_tries_again() -> None:
    """The member may have been stopped while it asked for its offsets, and continue after the end of its session."""
    coordinator = Slow(0.0, ErrorCode.UNKNOWN_MEMBER_ID)
    tried: list[frozenset[TopicPartition]] = []

    async def assign(keys: frozenset[TopicPartition]) -> frozenset[TopicPartition]:
        tried.append(keys)
        return frozenset()

    member = member_of(coordinator)
    member._generation = 1
    member._reader = SimpleNamespace(assign=assign, outlived=Gone.outlived)  # type: ignore[assignment]
    with pytest.raises(_Rejoin):
        await asyncio.wait_for(member._take(MINE), 10)
    assert tried == [MINE]
