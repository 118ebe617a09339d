"""Observers apply committed commands, from whichever node they get them, and never anything else."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import msgspec
import pytest
from aiohttp import ClientSession
from hypothesis import given, strategies as st
from msgspec.structs import replace

from ottla.common.clock import SystemClock
from ottla.common.randomness import SystemRandomSource
from ottla.raft.consensus.compaction import CompactionSettings
from ottla.raft.consensus.proposals import AppliedIndex
from ottla.raft.consensus.pysyncobj_core import APPLYING_S
from ottla.raft.consensus.snapshot import SnapshotId
from ottla.raft.consensus.snapshot_manager import Captured, StateHooks
from ottla.raft.consensus.voter_set import VoterEndpoint, VoterRecord, VoterSet
from ottla.raft.consensus.wal import EntryId, WriteAheadLog
from ottla.raft.membership.observer import BEHIND_S, FIRST_ENTRY, MetadataObserver, _LagTimer
from ottla.raft.membership.observer_fetch import (
    TAIL_BYTES,
    TAIL_PATH,
    Diverged,
    LeaderAndTerm,
    TailResponse,
    handle_tail,
)
from ottla.raft.membership.quorum import ProposalStatus, QuorumUnavailable
from ottla.raft.peers.handshake import PeerIdentity
from ottla.raft.peers.session import NONCE_HEADER, PROOF_HEADER, prove

from ..cluster import CrashingStorage
from ..consensus.snapshots import propose, snapshot_taken
from .local_quorum import FAST, WAIT_S, Node, active, cluster, endpoints, until

pytestmark = pytest.mark.slow

EAGER = replace(FAST, compaction=CompactionSettings(entries=30, kept=10))
VIEW = LeaderAndTerm(1, 3)


class Watcher:
    """An observer whose state is the list of applied commands."""

    def __init__(self, nodes: list[Node], session: ClientSession, secret: bytes | None = b"s", cluster_id: str = "c"):
        self.applied: list[bytes] = []
        self.index = AppliedIndex()
        self.heard = 0
        self.fatal: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        self.observer = MetadataObserver(
            local=PeerIdentity(node_id=9, cluster_id=cluster_id, directory_id="d9"),
            founders=VoterSet(endpoints(nodes)),
            session=session,
            clock=SystemClock(),
            rng=SystemRandomSource(),
            secret=secret,
            apply=self.apply,
            state=StateHooks(lambda: Captured(1, lambda: b""), self.restore),
            committed=lambda: self.heard,
            run_blocking=self.run_blocking,
            on_fatal=self.fatal.set_result,
            applied=self.index,
        )

    def apply(self, index: int, term: int, command: bytes) -> bytes:
        self.applied.append(command)
        return b""

    def restore(self, data: bytes) -> Callable[[], None]:
        applied = msgspec.msgpack.decode(data, type=list[bytes])
        return lambda: self.applied.__setitem__(slice(None), applied)

    async def run_blocking(self, call: Callable[[], object]) -> object:
        return call()


@contextlib.asynccontextmanager
async def watching(nodes: list[Node], after: EntryId = FIRST_ENTRY, **options: object) -> AsyncIterator[Watcher]:
    async with ClientSession() as session:
        watcher = Watcher(nodes, session, **options)  # type: ignore[arg-type]
        watcher.observer._last = after
        await watcher.observer.start()
        try:
            yield watcher
        finally:
            await watcher.observer.stop()


async def test_an_observer_applies_what_is_committed_and_knows_who_leads(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        await propose(leader, 5)
        async with watching(nodes) as watcher:
            last = await propose(leader, 3)
            await watcher.index.wait(last, WAIT_S)
            assert watcher.applied == leader.applied
            assert watcher.observer.leader_id == leader.id
            assert watcher.observer.term == leader.q.term
            assert watcher.observer.commit_index == last
            assert (await watcher.observer.propose(b"x")).outcome is ProposalStatus.FAILED
            with pytest.raises(QuorumUnavailable):
                await watcher.observer.read_barrier()


async def test_it_finds_the_voters_when_all_that_it_knows_are_gone(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes, ClientSession() as session:
        leader = await until(nodes, lambda: active(nodes))
        watcher = Watcher(nodes, session)
        gone = VoterRecord(1, VoterSet({8: VoterEndpoint("127.0.0.1", 1)}))

        async def find() -> VoterRecord:
            return VoterRecord(2, VoterSet(endpoints(nodes)))

        watcher.observer._contacts, watcher.observer._order, watcher.observer._turn = gone, [8], 0
        watcher.observer._find_voters = find
        await watcher.observer.start()
        await watcher.index.wait(await propose(leader, 3), WAIT_S)
        await watcher.observer.stop()


async def test_slow_commands_leave_turns_to_other_tasks(tmp_path: Path) -> None:
    class Clock(SystemClock):
        def monotonic(self) -> float:
            return 0.3 * APPLYING_S * len(watcher.applied)

    async with ClientSession() as session:
        watcher = Watcher([Node(1, tmp_path, b"s")], session)
        watcher.observer._clock = Clock()
        entries = tuple((b"\0%d" % index, index, 1) for index in range(2, 14))
        taking = asyncio.create_task(watcher.observer._take(TailResponse(13, VIEW, entries, None)))
        seen = []
        while not taking.done():
            await asyncio.sleep(0)
            seen.append(len(watcher.applied))
        assert seen[:3] == [4, 8, 12]
        assert watcher.observer.applied_index == 13


async def test_it_continues_with_another_voter_when_its_own_dies_and_hears_of_the_new_leader(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        async with watching(nodes) as watcher:
            await watcher.index.wait(await propose(leader, 3), WAIT_S)
            reported_by = nodes[watcher.observer._turn]
            await reported_by.stop()
            left = [node for node in nodes if node is not reported_by]
            leader = await until(left, lambda: active(left))
            await watcher.index.wait(await propose(leader, 3), WAIT_S)
            assert watcher.applied == leader.applied
            assert watcher.observer.leader_id == leader.id


async def test_one_that_is_far_behind_takes_a_snapshot_first(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        for node in nodes:
            await node.stop()
            node.settings = EAGER
            await node.start(endpoints(nodes))
        leader = await until(nodes, lambda: active(nodes))
        for _ in range(6):
            await propose(leader, 20, size=100)
        for node in nodes:
            await node.q.wait_applied(leader.q.applied_index, WAIT_S)
            await asyncio.gather(
                snapshot_taken(leader, 20), until(nodes, lambda node=node: node.q._wal.base_index > 20)
            )
        async with watching(nodes) as watcher:
            await watcher.index.wait(await propose(leader, 3), WAIT_S)
            assert watcher.observer.snapshots_installed >= 1
            assert watcher.applied == leader.applied


async def test_a_voter_that_stays_behind_what_it_heard_of_is_left(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        async with watching(nodes) as watcher:
            await watcher.index.wait(await propose(leader, 1), WAIT_S)
            reported_by = watcher.observer._turn
            watcher.heard = leader.q.commit_index + 1000  # nobody has it yet
            left = asyncio.Event()
            watcher.index.add_listener(lambda: watcher.observer._turn != reported_by and left.set())
            async with asyncio.timeout(WAIT_S):
                await left.wait()


@pytest.mark.parametrize("options", [{"secret": b"another"}, {"secret": None}, {"cluster_id": "another"}])
async def test_nothing_is_revealed_without_proof_of_membership(tmp_path: Path, options: dict[str, object]) -> None:
    async with cluster(tmp_path) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        last = await propose(leader, 2)
        async with watching(nodes, **options) as watcher:
            with pytest.raises(TimeoutError):
                await watcher.index.wait(last, 0.3)
            assert watcher.applied == []
            assert not watcher.fatal.done()


async def test_a_voter_that_stood_for_a_term_nobody_heard_of_hides_no_leader(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        async with watching(nodes) as watcher:
            watcher.observer._view = LeaderAndTerm(0, leader.q.term + 1)  # from a candidate that then died
            found = asyncio.Event()
            watcher.index.add_listener(lambda: watcher.observer.leader_id == leader.id and found.set())
            async with asyncio.timeout(WAIT_S):
                await found.wait()
            assert watcher.observer.term == leader.q.term


async def test_no_leader_is_known_if_no_voter_responds(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        async with watching(nodes) as watcher:
            await watcher.index.wait(await propose(leader, 1), WAIT_S)
            assert watcher.observer.leader_id is not None
            gone = asyncio.Event()
            watcher.index.add_listener(lambda: watcher.observer.leader_id is None and gone.set())
            for node in nodes:
                node.q._tail._read_tail = lambda after: None  # it answers without any entries
            async with asyncio.timeout(WAIT_S):
                await gone.wait()


async def test_without_a_secret_another_cluster_is_not_followed_either(tmp_path: Path) -> None:
    async with cluster(tmp_path, 1, secret=None) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        last = await propose(leader, 2)
        async with watching(nodes, secret=None) as watcher:
            await watcher.index.wait(last, WAIT_S)
        async with watching(nodes, secret=None, cluster_id="another") as watcher:
            with pytest.raises(TimeoutError):
                await watcher.index.wait(last, 0.3)
            assert watcher.applied == []
        async with watching(nodes, EntryId(last, 99), secret=None, cluster_id="another") as watcher:
            with pytest.raises(TimeoutError):
                await watcher.index.wait(last + 1, 0.3)
            assert not watcher.fatal.done()


async def test_one_whose_history_is_another_stops(tmp_path: Path) -> None:
    async with cluster(tmp_path) as nodes:
        leader = await until(nodes, lambda: active(nodes))
        last = await propose(leader, 2)
        for node in nodes:
            await node.q.wait_applied(last, WAIT_S)
        async with watching(nodes, EntryId(last, 99)) as watcher:
            async with asyncio.timeout(WAIT_S):
                assert isinstance(await watcher.fatal, Diverged)
            with pytest.raises(TimeoutError):
                await watcher.index.wait(last + 100, WAIT_S)


@pytest.mark.parametrize(
    "query", ["", "after=-1", "after=1&term=1&leader=1&leader_term=1&wait_ms=x", "after=1" + "9" * 40]
)
async def test_a_malformed_request_gets_a_clear_error(tmp_path: Path, query: str) -> None:
    async with (
        cluster(tmp_path, 1) as nodes,
        ClientSession(f"http://127.0.0.1:{nodes[0].port}") as session,
        session.get(f"{TAIL_PATH}?cluster=c&{query}") as response,
    ):
        assert response.status == 400


async def test_an_old_proof_does_not_fit_another_question(tmp_path: Path) -> None:
    async with cluster(tmp_path, 1) as nodes, ClientSession() as session:
        proof = prove(b"s", "tail-request", "c", "nonce", 1, 0, 0, 0, 0)
        headers = {NONCE_HEADER: "nonce", PROOF_HEADER: proof}
        for after, status in ((1, 200), (2, 403)):
            query = f"cluster=c&after={after}&term=0&leader=0&leader_term=0&wait_ms=0"
            async with session.get(f"http://127.0.0.1:{nodes[0].port}{TAIL_PATH}?{query}", headers=headers) as response:
                assert response.status == status


# The answers of a voter


def make_log(terms: list[int], base: EntryId | None = None) -> WriteAheadLog:
    """Return a log whose entry 1 has term 0, followed by one entry for each of these terms."""
    wal = WriteAheadLog.open(Path("/wal"), CrashingStorage(), None)
    wal.add(b"\x01", 1, 0)
    for index, term in enumerate(terms, start=2):
        wal.add(b"\x00%d" % index, index, term)
    if base is not None:
        wal.compact(base.index)
    return wal


@given(
    st.lists(st.integers(1, 4), max_size=12).map(sorted),
    st.integers(0, 12),
    st.integers(0, 12),
    st.integers(1, 14),
)
def test_only_applied_entries_are_served_in_order_without_a_gap(
    terms: list[int], compacted: int, applied: int, after: int
) -> None:
    wal = make_log(terms)
    last = wal.last_index
    applied = min(applied + 1, last)
    base = min(compacted, applied)
    if base:
        wal.compact(base)
    snapshot = SnapshotId(base, wal.term_at(base), 10, 0) if base else None
    place = EntryId(after, wal.term_at(after) if base <= after <= last else 1)
    response = handle_tail(wal, applied, snapshot, VIEW, place)
    reported = [entry[1] for entry in response.entries]
    if after < base:
        assert (reported, response.snapshot) == ([], snapshot)
    else:
        assert response.snapshot is None
        assert reported == list(range(after + 1, applied + 1))
        assert all(entry == wal.entry(entry[1]) for entry in response.entries)


def test_a_response_is_bounded() -> None:
    wal = make_log([])
    for index in range(2, 2000):
        wal.add(bytes(1000), index, 1)
    response = handle_tail(wal, 1999, None, VIEW, EntryId(1, 0))
    assert 0 < sum(len(command) for command, _, _ in response.entries) <= TAIL_BYTES


def test_another_term_at_the_same_index_is_a_divergence() -> None:
    with pytest.raises(Diverged):
        handle_tail(make_log([1, 1, 2]), 4, None, VIEW, EntryId(3, 2))


def test_responses_survive_the_wire() -> None:
    response = TailResponse(7, VIEW, ((b"\x00a", 3, 1),), SnapshotId(2, 1, 5, 6))
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(response), type=TailResponse) == response


# The choice of another voter


def test_timeout_ends_with_a_voter_that_stays_behind_or_knows_no_leader() -> None:
    timeout = _LagTimer()
    assert not timeout.is_over(0.0, 5, 9, led=True)
    assert not timeout.is_over(BEHIND_S, 8, 9, led=True)
    assert timeout.is_over(BEHIND_S + 0.1, 8, 9, led=True)
    timeout = _LagTimer()
    assert not timeout.is_over(0.0, 5, 0, led=False)
    assert not timeout.is_over(0.9, 5, 0, led=True)
    assert not timeout.is_over(1.5, 5, 0, led=False)
    assert timeout.is_over(2.6, 5, 0, led=False)


@given(st.lists(st.floats(0, 0.4), max_size=50))
def test_a_voter_that_keeps_up_is_never_left(pauses: list[float]) -> None:
    timeout, now = _LagTimer(), 0.0
    for index, pause in enumerate(pauses):
        now += pause
        assert not timeout.is_over(now, index, index + 1, led=True), "each aim was reached by the next answer"


async def test_an_observer_that_fails_between_two_voters_ends_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(MetadataObserver, "_note_silence", lambda observer: 1 / 0)
    async with cluster(tmp_path) as nodes:
        await until(nodes, lambda: active(nodes))
        async with watching(nodes) as watcher:
            await nodes[watcher.observer._turn].stop()
            assert isinstance(await asyncio.wait_for(watcher.fatal, WAIT_S), ZeroDivisionError)
