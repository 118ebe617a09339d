"""A read index covers every earlier commit, needs a majority of its own round, and writes nothing."""

import pytest

from ottla.raft.consensus.codec import ConfirmTerm, TermConfirmed, decode

from ..cluster import Voter, World


def read(voter: Voter) -> list[int | None]:
    """Begin a read. The list gets its result."""
    results: list[int | None] = []
    voter.core.read_index(results.append)
    voter.tick()
    return results


def requests(world: World, link: tuple[int, int]) -> list[ConfirmTerm]:
    return [message for message in map(decode, world.queues[link]) if isinstance(message, ConfirmTerm)]


@pytest.mark.parametrize("size", [1, 3, 5])
def test_a_read_gets_the_commit_index_and_writes_nothing(size: int) -> None:
    world = World(1, size)
    leader = world.run_to_leader()
    leader.propose(b"a")
    world.run(0.3)
    written = [voter.wal.position for voter in world.voters.values()]
    results = read(leader)
    world.run(0.03)
    assert results == [leader.wal.last_index]
    assert [voter.wal.position for voter in world.voters.values()] == written


def test_a_follower_gives_no_index() -> None:
    world = World(1, 3)
    leader = world.run_to_leader()
    assert read(world.voters[leader.id % 3 + 1]) == [None]


def test_a_minority_confirms_nothing_however_often_it_responds() -> None:
    world = World(2, 5)
    leader = world.run_to_leader()
    for other in [node for node in world.ids if node != leader.id][1:]:
        world.isolate(other)
    results = read(leader)
    world.run(0.5)
    assert results == []
    world.run(1.0)
    assert results == [None], "the leader has stepped down"


def test_a_leader_whose_clock_stood_still_gives_no_index_after_its_successor_has_committed() -> None:
    world = World(3, 3)
    old = world.run_to_leader()
    paused_at = world.now
    world.isolate(old.id)
    del world.voters[old.id]
    world.run_to_leader().propose(b"new")
    world.run(0.3)
    assert world.acked == [b"new"]
    world.voters[old.id], world.now = old, paused_at
    world.mesh()
    results = read(old)
    assert old.core.is_active
    for link in sorted(world.up, key=lambda link: link[0] != old.id):
        world.deliver(link)
    old.tick()
    assert results in ([], [None])
    world.run(3.0)
    assert results == [None]


def test_a_voter_in_a_later_term_confirms_nothing() -> None:
    world = World(3, 3)
    leader = world.run_to_leader()
    world.run(0.3)
    follower = world.voters[leader.id % 3 + 1]
    link = (follower.id, leader.id)
    world.queues[link].clear()
    follower.core.receive(leader.id, ConfirmTerm(follower.core.term - 1, 1))
    assert not world.queues[link]


def test_a_read_does_not_use_the_confirmations_of_an_earlier_round() -> None:
    world = World(4, 3)
    leader = world.run_to_leader()
    world.run(0.3)
    other = leader.id % 3 + 1
    first = read(leader)
    (request,) = requests(world, (leader.id, other))
    second = read(leader)
    assert leader.core.has_queued_read
    for _ in range(2):  # the second one is a late copy
        leader.core.receive(other, TermConfirmed(request.term, request.round))
        leader.tick()
    assert (first, second) == ([leader.core.commit_index], [])
    world.run(0.03)
    assert second == first


def test_a_lost_request_is_repeated() -> None:
    world = World(5, 3)
    leader = world.run_to_leader()
    results = read(leader)
    for queue in world.queues.values():
        queue.clear()
    world.run(0.3)
    assert results == [leader.core.commit_index]


def test_a_new_leader_waits_until_it_knows_what_its_predecessor_has_committed() -> None:
    world = World(6, 3)
    old = world.run_to_leader()
    old.propose(b"a")
    while not world.acked:
        world.run(0.01)
    committed = old.core.commit_index
    world.crash(old.id, power=False)
    for voter in world.voters.values():
        voter.core._commit(committed - 1)  # as if the news of the commit was lost
    while (new := world.leader()) is None:
        world.run(0.01)
    assert new.core.commit_index < committed
    results = read(new)
    world.run(0.3)
    assert results == [committed + 1]
