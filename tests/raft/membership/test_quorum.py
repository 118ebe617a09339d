"""Three quorums in one loop, over real sockets on loopback and real files."""

import asyncio
import errno
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from aiohttp import ClientSession, WSMsgType

from ottla.common.randomness import SystemRandomSource
from ottla.raft.consensus.codec import ResponseVote, encode
from ottla.raft.consensus.compaction import CompactionSettings
from ottla.raft.consensus.snapshot_manager import Captured
from ottla.raft.consensus.transport import RaftTransport, VoterEndpoint
from ottla.raft.consensus.wal_format import MAX_COMMAND_BYTES
from ottla.raft.membership.quorum import ProposalStatus, QuorumUnavailable
from ottla.raft.peers.handshake import HandshakeRefused, PeerIdentity, introduce

from ..cluster import CrashingStorage
from .local_quorum import FAST, WAIT_S, Node, active, cluster, endpoints, until

pytestmark = pytest.mark.slow


async def test_commits_survive_the_loss_of_the_leader_and_a_restart_from_the_log(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        outcomes = await asyncio.gather(*(leader.q.propose(b"%d" % i, WAIT_S) for i in range(50)))
        assert [outcome.outcome for outcome in outcomes] == [ProposalStatus.OK] * 50
        assert [outcome.result for outcome in outcomes] == [b"%d:%d" % (outcomes[i].index or 0, i) for i in range(50)]
        for node in nodes:
            await node.q.wait_applied(outcomes[-1].index or 0, WAIT_S)
            assert node.applied == leader.applied
            assert node.q.leader_id == leader.id

        await leader.q._transport.stop()  # it neither sends nor gets anything
        others = [node for node in nodes if node is not leader]
        second = await until(others, lambda: active(others))
        more = await second.q.propose(b"more", WAIT_S)
        assert more.outcome is ProposalStatus.OK
        await until([leader], lambda: not leader.q.is_leader)
        assert (await leader.q.propose(b"lost", WAIT_S)).reason == "NOT_LEADER"

        for node in nodes:
            await node.stop()
        for node in nodes:
            await node.start(endpoints(nodes))
        third = await until(nodes, lambda: active(nodes))
        index = await third.q.read_barrier(WAIT_S)
        for node in nodes:
            await node.q.wait_applied(index, WAIT_S)
            assert node.applied == [b"%d" % i for i in range(50)] + [b"more"]


async def test_a_voter_alone_leads_at_once_and_remembers(tmp_path: Path) -> None:
    async with cluster(tmp_path, size=1, secret=None) as [node]:
        await until([node], lambda: node.q.is_active)
        assert (await node.q.propose(b"a", WAIT_S)).outcome is ProposalStatus.OK
        await node.stop()
        await node.start(endpoints([node]))
        await until([node], lambda: node.q.is_active)
        assert node.applied == [b"a"]
        assert node.q.commit_index == node.q.applied_index == node.q.last_index


async def test_stopping_the_leader_transfers_leadership(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        term = leader.q.term
        await leader.q.propose(b"a", WAIT_S)
        others = [node for node in nodes if node is not leader]
        await leader.stop()
        second = await until(others, lambda: active(others))
        assert second.q.term > term
        assert second.applied == [b"a"]


async def test_concurrent_readers_share_one_entry(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        before = leader.q.last_index
        indexes = await asyncio.gather(*(leader.q.read_barrier(WAIT_S) for _ in range(20)))
        assert set(indexes) == {before + 1}
        first = asyncio.create_task(leader.q.read_barrier(WAIT_S))
        await asyncio.sleep(0)
        async with asyncio.timeout(WAIT_S):
            while leader.q.last_index == before + 1:
                await asyncio.sleep(0)
        second = await leader.q.read_barrier(WAIT_S)  # the first one's entry may be older than this question
        assert (await first, second) == (before + 2, before + 3)
        follower = next(node for node in nodes if node is not leader)
        with pytest.raises(QuorumUnavailable):
            await follower.q.read_barrier(WAIT_S)


async def test_concurrent_readers_share_one_round_and_write_nothing(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        written = (await leader.q.propose(b"a", WAIT_S)).index
        assert set(await asyncio.gather(*(leader.q.read_index(WAIT_S) for _ in range(20)))) == {written}
        assert (leader.q.last_index, leader.q._core._round_number) == (written, 1)
        with pytest.raises(QuorumUnavailable):
            await next(node for node in nodes if node is not leader).q.read_index(WAIT_S)


async def test_a_large_command_travels_and_a_larger_one_fails(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        large = bytes(MAX_COMMAND_BYTES)
        outcomes = await asyncio.gather(*(leader.q.propose(large, WAIT_S) for _ in range(4)))
        assert {outcome.outcome for outcome in outcomes} == {ProposalStatus.OK}
        for node in nodes:
            await node.q.wait_applied(outcomes[-1].index or 0, WAIT_S)
            assert node.applied == [large] * 4
        assert (await leader.q.propose(large + b"x", WAIT_S)).outcome is ProposalStatus.FAILED


async def test_an_outcome_nobody_waits_for_changes_nothing(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        abandoned = asyncio.create_task(leader.q.propose(b"abandoned", WAIT_S))
        await asyncio.sleep(0)
        abandoned.cancel()
        assert (await leader.q.propose(b"late", 0)).outcome is ProposalStatus.UNKNOWN
        assert (await leader.q.propose(b"raise", WAIT_S)).reason.startswith("APPLY_RAISED")
        assert (await leader.q.propose(b"next", WAIT_S)).outcome is ProposalStatus.OK
        assert leader.applied == [b"abandoned", b"late", b"next"]


async def test_a_cut_off_leader_leaves_its_proposal_unknown(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        leader.q._transport.deliver = lambda node, message: False  # type: ignore[method-assign]
        outcome = await leader.q.propose(b"x", 0.05)
        assert outcome.outcome is ProposalStatus.UNKNOWN
        with pytest.raises((TimeoutError, QuorumUnavailable)):
            await leader.q.read_barrier(0.05)
        await until([leader], lambda: not leader.q.is_leader)  # a majority was silent: D12


async def test_a_failed_sync_stops_the_node_and_is_not_tried_again() -> None:
    storage = CrashingStorage()
    node = Node(1, Path("/data"), None, storage)
    await node.listen()
    await node.start(endpoints([node]))
    try:
        await until([node], lambda: node.q.is_active)
        storage.fail("sync", error=errno.EIO)
        outcome = await node.q.propose(b"x", WAIT_S)
        assert outcome.outcome is ProposalStatus.UNKNOWN
        assert isinstance(await node.fatal, OSError)
        assert not node.q.is_leader
        assert (await node.q.propose(b"y", WAIT_S)).outcome is ProposalStatus.FAILED
    finally:
        await node.close()


async def test_a_full_disk_fails_the_proposal_and_nothing_else() -> None:
    storage = CrashingStorage()
    node = Node(1, Path("/data"), None, storage)
    await node.listen()
    await node.start(endpoints([node]))
    try:
        await until([node], lambda: node.q.is_active)
        storage.fail("write", error=errno.ENOSPC)
        assert await node.q.propose(b"x" * 1000, WAIT_S) == (ProposalStatus.FAILED, None, None, "QUEUE_FULL")
        assert (await node.q.propose(b"y", WAIT_S)).outcome is ProposalStatus.OK
        await node.stop()
        await node.start(endpoints([node]))
        await until([node], lambda: node.q.is_active)
        assert node.applied == [b"y"]
    finally:
        await node.close()


class Noticed(dict[int, HandshakeRefused]):
    """A dictionary that reports each addition."""

    def __init__(self, event: asyncio.Event) -> None:
        super().__init__()
        self._event = event

    def __setitem__(self, key: int, value: HandshakeRefused) -> None:
        super().__setitem__(key, value)
        self._event.set()


async def test_nodes_with_different_secrets_do_not_meet(tmp_path: Path) -> None:
    nodes = [Node(1, tmp_path / "1", b"one"), Node(2, tmp_path / "2", b"two")]
    try:
        for node in nodes:
            await node.listen()
        for node in nodes:
            await node.start(endpoints(nodes))
        refused = asyncio.Event()
        nodes[0].q._transport.refusals = Noticed(refused)
        async with asyncio.timeout(WAIT_S):
            await refused.wait()
        assert nodes[0].q._transport.refusals[2].code == "OTTLA-WRONG-SECRET"
        assert nodes[0].q.leader_id is None
    finally:
        for node in nodes:
            await node.close()


@pytest.mark.parametrize("frames", [[b"junk"], [bytes(8)], [bytes(8) + b"\xc1"], [(5).to_bytes(8, "big") + b"x"]])
async def test_junk_from_a_proved_peer_ends_its_connection_and_nothing_else(
    tmp_path: Path, frames: list[bytes]
) -> None:
    async with cluster(tmp_path) as nodes, ClientSession() as session:
        leader = await until(nodes, lambda: active(nodes))
        peer = next(node for node in nodes if node is not leader)
        identity = PeerIdentity(node_id=peer.id, cluster_id="c", directory_id=f"d{peer.id}")
        async with session.ws_connect(f"http://127.0.0.1:{leader.port}/internal/raft") as ws:
            await introduce(ws, identity, "raft", b"s", SystemRandomSource())
            for frame in frames:
                await ws.send_bytes(frame)
            async with asyncio.timeout(WAIT_S):
                assert (await ws.receive()).type in (WSMsgType.CLOSE, WSMsgType.CLOSED)
        outcome = await leader.q.propose(b"x", WAIT_S)
        assert outcome.outcome is ProposalStatus.OK


async def test_a_voter_can_be_stopped_again(tmp_path: Path) -> None:
    """A node that stops while it gives up its role cancels the first stop."""
    async with cluster(tmp_path, size=1) as [node]:
        await node.q.stop()
        await node.q.stop()
        assert not node.q.is_leader


async def test_a_new_connection_of_a_peer_ends_its_old_one(tmp_path: Path) -> None:
    async with cluster(tmp_path, size=1) as [node], ClientSession() as session:
        peers = {2: VoterEndpoint("127.0.0.1", 1, "d2")}
        woken = asyncio.Event()
        transport = RaftTransport(
            PeerIdentity(node_id=1, cluster_id="c", directory_id="d1"), peers, b"s", SystemRandomSource(), woken.set
        )
        transport.start(session)
        node.q._transport.handle = transport.handle  # type: ignore[method-assign]
        identity = PeerIdentity(node_id=2, cluster_id="c", directory_id="d2")
        url = f"http://127.0.0.1:{node.port}/internal/raft"
        async with asyncio.timeout(WAIT_S), session.ws_connect(url) as old, session.ws_connect(url) as new:
            for ws, term in ((old, 1), (new, 2)):
                await introduce(ws, identity, "raft", b"s", SystemRandomSource())
                await ws.send_bytes(bytes(8) + encode(ResponseVote(term)))
                await woken.wait()
                woken.clear()
            assert (await old.receive()).type is WSMsgType.CLOSE
            assert [event.message for event in transport.take_events()] == [ResponseVote(1), ResponseVote(2)]
        await transport.stop()


async def test_a_connected_peer_stays_reachable_when_a_snapshot_has_older_voters(tmp_path: Path) -> None:
    async with cluster(tmp_path, size=1) as [node], ClientSession() as session:
        woken = asyncio.Event()
        local = PeerIdentity(node_id=1, cluster_id="c", directory_id="d1")
        voters = {2: VoterEndpoint("127.0.0.1", 1, "d2"), 3: VoterEndpoint("127.0.0.1", 1, "d3")}
        transport = RaftTransport(local, voters, b"s", SystemRandomSource(), woken.set)
        transport.start(session)
        node.q._transport.handle = transport.handle  # type: ignore[method-assign]
        leader = PeerIdentity(node_id=2, cluster_id="c", directory_id="d2", host="127.0.0.1", port=1)
        async with asyncio.timeout(WAIT_S):
            async with session.ws_connect(f"http://127.0.0.1:{node.port}/internal/raft") as ws:
                await introduce(ws, leader, "raft", b"s", SystemRandomSource())
                await ws.send_bytes(bytes(8) + encode(ResponseVote(1)))
                await woken.wait()
                transport.follow({3: voters[3]})
                assert transport.addresses == voters
            while 2 in transport.addresses:  # until it has left
                await asyncio.sleep(0)
        await transport.stop()


@pytest.mark.parametrize("greeting", [b"", b"junk", bytes(5000)])
async def test_a_stranger_gets_a_refusal(tmp_path: Path, greeting: bytes) -> None:
    async with cluster(tmp_path, size=1) as [node], ClientSession() as session:
        async with session.ws_connect(f"http://127.0.0.1:{node.port}/internal/raft") as ws:
            await ws.send_bytes(greeting)
            async with asyncio.timeout(WAIT_S):
                assert b"OTTLA-BAD-HANDSHAKE" in (await ws.receive()).data
                assert (await ws.receive()).type is WSMsgType.CLOSE
        await until([node], lambda: node.q.is_active)


async def test_a_sync_of_the_log_gets_in_between_the_pieces_of_a_snapshot(tmp_path: Path) -> None:
    async with cluster(tmp_path, size=1, secret=None) as [node]:
        committed_meanwhile = threading.Event()
        begun = asyncio.Event()
        loop = asyncio.get_running_loop()

        def pieces() -> Iterator[bytes]:
            loop.call_soon_threadsafe(begun.set)
            for _ in range(100_000):  # there are so many only if no sync comes in between
                if committed_meanwhile.is_set():
                    break
                yield b""
            yield msgspec.msgpack.encode(tuple(node.applied))

        await node.stop()
        node.settings = msgspec.structs.replace(FAST, compaction=CompactionSettings(entries=5, kept=1))
        node.capture = lambda: Captured(1, pieces)  # type: ignore[method-assign]
        await node.start(endpoints([node]))
        await until([node], lambda: node.q.is_active)
        for number in range(5):
            await node.q.propose(b"%d" % number, WAIT_S)
        await begun.wait()
        proposal = await node.q.propose(b"meanwhile", WAIT_S)
        assert proposal.outcome is ProposalStatus.OK
        assert not list((tmp_path / "1" / "snapshots").glob("*.snapshot"))
        committed_meanwhile.set()
        async with asyncio.timeout(WAIT_S):
            while not list((tmp_path / "1" / "snapshots").glob("*.snapshot")):
                await asyncio.sleep(0.01)


@pytest.mark.parametrize("failure", [OSError("it did not listen yet"), RuntimeError("a bug of ours")])
async def test_a_peer_that_came_while_it_was_dialed_is_not_waited_for(
    failure: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    local = PeerIdentity(node_id=1, cluster_id="c", directory_id="d1")
    transport = RaftTransport(local, {2: VoterEndpoint("b", 2)}, None, SystemRandomSource(), lambda: None)
    pause, dialed, again = RaftTransport._pause, 0, asyncio.Event()

    async def converse(node_id: int, peer: VoterEndpoint, link: Any) -> bool:
        nonlocal dialed
        dialed += 1
        if dialed > 1:
            again.set()
            await asyncio.Event().wait()
        transport._links[2].met.set()
        raise failure

    async def very_long(self: RaftTransport, link: Any, seconds: float) -> None:
        await pause(self, link, 1000.0)

    monkeypatch.setattr(transport, "_converse", converse)
    monkeypatch.setattr(RaftTransport, "_pause", very_long)
    dialing = asyncio.create_task(transport._dial(2, VoterEndpoint("b", 2), transport._links[2]))
    async with asyncio.timeout(WAIT_S):
        await again.wait()
    dialing.cancel()
    await asyncio.gather(dialing, return_exceptions=True)


async def test_a_peer_that_dials_ends_the_pause_before_it_is_dialed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pause = RaftTransport._pause

    async def very_long(self: RaftTransport, link: Any, seconds: float) -> None:
        await pause(self, link, 1000.0)

    async with cluster(tmp_path) as nodes:
        await until(nodes, lambda: active(nodes))
        monkeypatch.setattr(RaftTransport, "_pause", very_long)
        away = nodes[2]
        await away.stop()
        links = [node.q._transport._links[away.id] for node in nodes[:2]]
        async with asyncio.timeout(WAIT_S):
            while any(link.up for link in links):
                await asyncio.sleep(0.01)
        await away.start(endpoints(nodes))
        async with asyncio.timeout(WAIT_S):
            while not all(link.up for link in links):
                await asyncio.sleep(0.01)
