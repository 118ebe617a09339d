"""A node that waits for the quorum at its start says why, once for each reason."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from ottla.broker.server import metadata_catch_up
from ottla.raft.consensus.voter_set import VoterEndpoint


class Channel:
    """Has no controller until ``goes_on`` is set."""

    def __init__(self) -> None:
        self.refusal = ""
        self.goes_on = asyncio.Event()

    async def commit_index(self) -> int:
        await self.goes_on.wait()
        return 7


async def test_the_reason_is_logged_once_and_again_when_it_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metadata_catch_up, "NO_QUORUM_S", 0.001)
    channel, applied, reported = Channel(), list[int](), asyncio.Queue[str]()

    async def wait_applied(index: int) -> None:
        applied.append(index)

    voters = {1: VoterEndpoint("a", 7080), 2: VoterEndpoint("b", 7080)}
    parts = cast(Any, SimpleNamespace(channel=channel, node_id=1, voters=voters, wait_applied=wait_applied))
    async with asyncio.timeout(30):
        waiting = asyncio.create_task(metadata_catch_up.catch_up(parts, reported.put_nowait))
        assert await reported.get() == "OTTLA-NO-QUORUM: waiting for a majority of the voters; the others are b:7080"
        channel.refusal = "OTTLA-WRONG-SECRET: give both the same"
        assert await reported.get() == channel.refusal
        channel.goes_on.set()
        await waiting
    assert (applied, reported.qsize()) == ([7], 0)
