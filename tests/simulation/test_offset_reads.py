"""Reading offsets writes nothing to the quorum's log, and never returns offsets that a successor has replaced."""

import asyncio
import itertools
from typing import Any

import aiohttp
import pytest

from ottla.client.cluster.connection import Connection
from ottla.common.randomness import SystemRandomSource
from ottla.protocol.committed_offsets import OffsetFetchRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.consensus.engine import SafeSyncObj

from .group_client import GroupClient
from .groups import SETTINGS, begin, commit_surely, coordinator_of
from .world import CLIENT, SimulatedCluster, simulate

pytestmark = pytest.mark.slow


def quorum_of(cluster: SimulatedCluster, host: str) -> Any:
    return cluster.members[host].node.components.quorum


def quorum_leader(cluster: SimulatedCluster) -> str:
    return next(host for host in cluster.hosts if quorum_of(cluster, host).is_active)


async def group_at(cluster: SimulatedCluster, session: aiohttp.ClientSession, host: str) -> str:
    """Return a group that this host coordinates."""
    first = GroupClient(session, cluster.servers, "first")
    await commit_surely(first, 1)  # this creates the topic of the offsets
    await first.close()
    return next(group for group in map(str, itertools.count()) if coordinator_of(cluster, group) == host)


def test_reading_offsets_adds_no_entry_on_any_coordinator() -> None:
    async def story(cluster: SimulatedCluster) -> list[int]:
        await begin(cluster)

        async def read() -> list[int]:
            added = []
            async with aiohttp.ClientSession() as session:
                for host in cluster.hosts:
                    client = GroupClient(session, cluster.servers, await group_at(cluster, session, host))
                    await commit_surely(client, 7)
                    await cluster.until(cluster.in_sync, "all replicas are in sync")
                    before = quorum_of(cluster, quorum_leader(cluster)).commit_index
                    assert [await client.committed("orders") for _ in range(20)] == [{0: 7}] * 20
                    added.append(quorum_of(cluster, quorum_leader(cluster)).commit_index - before)
                    await client.close()
            return added

        return await cluster.loop.spawn(CLIENT, read())

    outcome = simulate(1, story, settings=SETTINGS)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
    assert outcome.result == [0, 0, 0]


def read_at_a_deposed_leader(seed: int, fault: str) -> Any:
    """Return the response of a coordinator that also led the quorum, after its successor has taken a commit."""

    async def story(cluster: SimulatedCluster) -> object:
        await begin(cluster)

        async def ask() -> object:
            async with aiohttp.ClientSession() as session:
                host = quorum_leader(cluster)
                group = await group_at(cluster, session, host)
                client = GroupClient(session, cluster.servers, group)
                await commit_surely(client, 1)
                address, _, port = cluster.members[host].address.partition(":")
                old = await Connection.open(session, address, int(port), SystemRandomSource())
                (cluster.pause if fault == "pause" else cluster.isolate)(host)
                await cluster.until(lambda: coordinator_of(cluster, group, host) not in (None, host), "a successor")
                rest = GroupClient(session, [m.address for m in cluster.members.values() if m.host != host], group)
                await commit_surely(rest, 2)
                assert quorum_of(cluster, host).is_active, "it has not heard of its successor"
                asked = asyncio.ensure_future(old.request(OffsetFetchRequest(group, None), timeout_s=20))
                await asyncio.sleep(0.01)
                if fault == "pause":
                    cluster.resume(host)
                response = (await asked).message
                for each in (old, client, rest):
                    await each.close()
                return response

        return await cluster.loop.spawn(CLIENT, ask())

    outcome = simulate(seed, story, settings=SETTINGS)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
    return outcome.result


@pytest.fixture
def without_step_down(monkeypatch: pytest.MonkeyPatch) -> None:
    """No leader steps down by a timeout, as if its clock stood still."""
    monkeypatch.setattr(SafeSyncObj, "_check_quorum", lambda core, now: None)


@pytest.mark.usefixtures("without_step_down")
@pytest.mark.parametrize(("seed", "fault"), [(1, "partition"), (2, "pause")])
def test_a_deposed_leader_of_the_quorum_returns_no_old_offsets(seed: int, fault: str) -> None:
    response = read_at_a_deposed_leader(seed, fault)
    assert response.error in (ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.NOT_COORDINATOR), response


@pytest.mark.usefixtures("without_step_down")
def test_a_read_index_without_a_majority_would_return_them(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SafeSyncObj, "read_index", lambda core, done: done(core.commit_index))
    assert read_at_a_deposed_leader(1, "partition").error is ErrorCode.NONE
