"""A node's role in the quorum, in cases that the quorum's simulation seldom reaches."""

import asyncio
from typing import Any

from ottla.common.clock import SystemClock
from ottla.raft.consensus.voter_set import VoterEndpoint, VoterRecord, VoterSet
from ottla.raft.consensus.wal import EntryId
from ottla.raft.membership.log_position import LogPosition
from ottla.raft.membership.quorum_role import QuorumRole

VOTERS = VoterSet({1: VoterEndpoint("h", 1)})


class Observer:
    position = LogPosition(EntryId(1, 0), VoterRecord(0, VOTERS))
    is_leader = False

    async def start(self) -> None:
        pass

    async def stop(self) -> None:
        pass


def role_of(errors: list[BaseException]) -> QuorumRole:
    def make_voter(applied: object) -> Any:
        raise RuntimeError("a bug")

    def make_observer(*_: object) -> Any:
        return Observer()

    return QuorumRole(
        2,
        SystemClock(),
        votes=False,
        make_voter=make_voter,
        make_observer=make_observer,
        catch_up=asyncio.Event().wait,
        on_fatal=errors.append,
    )


async def test_an_exchange_that_fails_stops_the_node() -> None:
    errors: list[BaseException] = []
    quorum_role = role_of(errors)
    quorum_role.wanted(takes_part=True)
    async with asyncio.timeout(120):
        while not errors:
            await asyncio.sleep(0)
    assert str(errors[0]) == "a bug"


async def test_a_stopping_node_changes_its_role_no_more() -> None:
    errors: list[BaseException] = []
    quorum_role = role_of(errors)
    await quorum_role.stop()
    quorum_role.wanted(takes_part=True)
    for _ in range(5):
        await asyncio.sleep(0)
    assert errors == []
