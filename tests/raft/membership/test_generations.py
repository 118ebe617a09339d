"""After a recovery of the quorum: nodes of different generations refuse each other, and the older one follows."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ottla.raft.consensus.voter_set import VoterEndpoint, VoterRecord, VoterSet
from ottla.raft.membership.bootstrap_rules import AdoptVoters, BootstrapResponse, Observe, Refuse, decide_bootstrap
from ottla.raft.membership.generations import GenerationWatch, KnownQuorum, RecoveredQuorum, follow
from ottla.raft.membership.identity import LockedDirectory, open_directory, read_known_voters
from ottla.raft.peers.handshake import ClientHandshake, HandshakeRefused, PeerIdentity, ServerHandshake
from ottla.raft.peers.identity import FIRST_GENERATION, Generation, cluster_mismatch
from tests.simulation.crashing_storage import CrashingStorage, PowerCut, SeededRandomSource

from .peers import JOIN, VOTERS, A, B, local, says_formed

ONE, OTHER_ONE, TWO = Generation(1, "aa"), Generation(1, "bb"), Generation(2, "cc")
PATH = Path("/data")
RECORD = VoterRecord(1_000_007, VoterSet({2: VoterEndpoint("b", 1, "db")}))


def formed(name: str, generation: Generation, record: VoterRecord = RECORD) -> BootstrapResponse:
    reported = says_formed(name)
    return replace(
        reported,
        generation=generation,
        newest_index=record.index,
        newest_voters=record.voters.encoded(),
        cluster_id="c",
    )


# --- names -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("one", [FIRST_GENERATION, ONE, OTHER_ONE, TWO])
@pytest.mark.parametrize("other", [FIRST_GENERATION, ONE, OTHER_ONE, TWO])
def test_only_nodes_of_one_generation_accept_each_other(one: Generation, other: Generation) -> None:
    rng = SeededRandomSource()
    here = PeerIdentity(node_id=1, cluster_id=one.name_of("c"), directory_id="d")
    there = PeerIdentity(node_id=2, cluster_id=other.name_of("c"), directory_id="e")
    introduction, acceptance = ClientHandshake(here, "raft", b"s", rng), ServerHandshake(there, b"s", rng)
    if one == other:
        acceptance.proof(introduction.respond(acceptance.hello(introduction.hello())))
        return
    with pytest.raises(HandshakeRefused) as refused:
        acceptance.hello(introduction.hello())
    assert refused.value.code == "OTTLA-OTHER-GENERATION"
    assert ("twice" in refused.value.message) == (one.number == other.number)


def test_two_clusters_are_strangers_for_another_reason() -> None:
    assert cluster_mismatch("c", "d") is None
    assert cluster_mismatch(ONE.name_of("c"), ONE.name_of("d")) is None
    assert cluster_mismatch(ONE.name_of("c"), "d") is None
    assert cluster_mismatch(ONE.name_of("c"), "c") is not None


# --- joining ---------------------------------------------------------------------------------------------------------


def test_an_empty_node_joins_the_newest_generation() -> None:
    old, new = says_formed("a"), replace(says_formed("b"), generation=ONE)
    assert decide_bootstrap(local("c"), {A: old, B: new}) == AdoptVoters(VOTERS, 3, 1, ONE)
    assert decide_bootstrap(local("d", directory="new"), {A: old, B: new}) == Observe(VOTERS, 1, ONE)
    twice = {A: replace(old, generation=OTHER_ONE), B: new}
    refused = decide_bootstrap(local("d", directory="new"), twice)
    assert isinstance(refused, Refuse)
    assert "recovered twice" in refused.message
    assert decide_bootstrap(local("d", JOIN, "new"), {A: old, B: replace(new, generation=TWO)}) == Observe(
        VOTERS, 1, TWO
    )


# --- learning and following ------------------------------------------------------------------------------------------


def opened(storage: CrashingStorage) -> Any:
    return open_directory(PATH, storage, SeededRandomSource(1))


def in_cluster(directory: LockedDirectory, generation: Generation = FIRST_GENERATION) -> LockedDirectory:
    identity = replace(
        directory.identity, state="formed", node_id=1, cluster_id="c", voters=VOTERS, generation=generation
    )
    directory.save(identity)
    return directory


@pytest.mark.parametrize(
    ("mine", "theirs", "follows"),
    [
        (FIRST_GENERATION, ONE, True),
        (ONE, TWO, True),
        (ONE, OTHER_ONE, False),
        (ONE, FIRST_GENERATION, False),
        (TWO, ONE, False),
    ],
)
def test_only_a_higher_generation_is_followed(mine: Generation, theirs: Generation, follows: bool) -> None:
    with opened(CrashingStorage()) as directory:
        known = KnownQuorum(in_cluster(directory, mine), None)
        known.learn([formed("b", theirs)])
        assert known.recovered == (RecoveredQuorum(theirs, RECORD) if follows else None)
        assert known.newest is None, "its voters are none of this node's generation"
        known.learn([replace(formed("b", Generation(7, "dd")), cluster_id="another")])
        assert known.recovered == (RecoveredQuorum(theirs, RECORD) if follows else None)
        known.learn([formed("b", mine)])
        assert known.newest == RECORD


def test_a_directory_follows_wholly_or_not_at_all_wherever_the_power_is_cut() -> None:
    for change in range(1, 100):
        storage = CrashingStorage(change)
        with opened(storage) as directory:
            in_cluster(directory)
        storage.cut_power_at(change)
        try:
            with opened(storage) as directory:
                follow(directory, RecoveredQuorum(ONE, RECORD))
            interrupted = False
        except PowerCut:
            interrupted = True
        storage = storage.crash()
        with opened(storage) as directory:
            generation = directory.identity.generation
            assert generation in (FIRST_GENERATION, ONE)
            known = read_known_voters(PATH, storage, generation)
            assert known == (None if generation == FIRST_GENERATION else RECORD)
        if not interrupted:
            assert generation == ONE
            assert change > 5
            return
    raise AssertionError("the power was always cut")


class Watched:
    """A watch whose answers come from ``others``."""

    def __init__(self, directory: LockedDirectory) -> None:
        self.others: list[BootstrapResponse] = []
        self.reported: list[list[str]] = []
        self.asked = asyncio.Event()
        self.followed: list[Generation] = []
        self.known = KnownQuorum(directory, None)
        self.watch = GenerationWatch(
            directory,
            self.known,
            self.run_blocking,
            query_all=self.ask,
            notify=self.tell,
            silent=lambda: ["c:1"],
            has_leader=lambda: True,
            followed=self.followed.append,
        )

    async def run_blocking(self, call: Callable[[], Any]) -> Any:
        return call()

    async def ask(self) -> None:
        self.asked.set()
        self.known.learn(self.others)

    def tell(self, addresses: list[str]) -> Awaitable[None]:
        self.reported.append(addresses)
        return self.ask()


async def test_a_refused_node_asks_at_once_and_follows() -> None:
    with opened(CrashingStorage()) as directory:
        watched = Watched(in_cluster(directory))
        running = asyncio.create_task(watched.watch.run())
        watched.watch.refused()
        await watched.asked.wait()
        assert not running.done(), "nobody has told it of another generation"
        watched.known.learn([formed("b", ONE)])
        async with asyncio.timeout(120):
            await running
        assert watched.followed == [ONE]
        assert directory.identity.generation == ONE
        assert directory.identity.node_id == 1


async def test_the_leader_of_a_recovered_quorum_notifies_silent_members(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.raft.membership.generations.NOTIFY_S", 0.0)
    with opened(CrashingStorage()) as directory:
        watched = Watched(in_cluster(directory, ONE))
        running = asyncio.create_task(watched.watch.run())
        async with asyncio.timeout(120):
            await watched.asked.wait()
        running.cancel()
        assert watched.reported[0] == ["c:1"]
