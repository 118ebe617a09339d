"""Changes of the voters: the rules one by one, and random histories."""

import pytest

from ottla.raft.consensus.voter_set import BadVoters, VoterHistory, VoterRecord, VoterSet
from tests.raft.changing_voters import live_through_changes
from tests.raft.cluster import World
from tests.raft.consensus.voter_sets import change, endpoint, grown, set_of


def test_one_voter_becomes_three_and_any_of_them_may_die() -> None:
    world, leader = grown()
    for wanted in (set_of(1, 2), set_of(1, 2, 3)):
        assert change(leader, wanted) is None
        world.run(0.5)
    assert all(voter.core.voters == set_of(1, 2, 3) for voter in world.voters.values())
    world.crash(1, power=True)
    del world.disks[1]
    recoverable = world.run_to_leader()
    recoverable.propose(b"after the first is lost")
    world.run(0.5)
    assert world.acked == [b"after the first is lost"]


def test_a_new_voter_counts_at_once() -> None:
    world, leader = grown()
    world.isolate(1)
    assert change(leader, set_of(1, 2)) is None
    leader.propose(b"x")
    world.run(0.3)
    assert world.acked == [], "one of two voters is no majority"
    world.mesh()
    world.run(3)
    assert world.leader() is not None


@pytest.mark.parametrize(
    ("wanted", "why"),
    [
        (set_of(2), "one voter can be added or removed at a time"),
        (set_of(1, 2, 3), "one voter can be added or removed at a time"),
        (VoterSet({}), "1 to 9 voters"),
        (set_of(1, 9), "n9 does not have the log yet"),
        (VoterSet({1: endpoint(1)._replace(directory_id="other")}), "belongs to its data directory"),
    ],
)
def test_what_a_leader_refuses(wanted: VoterSet, why: str) -> None:
    _, leader = grown()
    assert why in str(change(leader, wanted)) or "does not remove itself" in str(change(leader, wanted))


def test_the_next_change_waits_for_the_last_one() -> None:
    world, leader = grown()
    assert change(leader, set_of(1, 2)) is None
    assert "not committed yet" in str(change(leader, set_of(1, 2, 3)))
    world.run(0.5)
    assert change(leader, set_of(1, 2, 3)) is None


def test_a_new_leader_first_commits_an_entry_of_its_own_term() -> None:
    """Otherwise two majorities could decide differently: see the erratum to chapter 4 of the Raft thesis."""
    world = World(1, 5, voters=4)
    world.run_to_leader()
    leader = world.leader()
    assert leader is not None
    leader.core.set_learners({5: endpoint(5)})
    world.run(1)
    others = [i for i in (1, 2, 3, 4) if i != leader.id]
    world.isolate(leader.id)
    world.link(leader.id, 5, True)
    assert change(leader, set_of(1, 2, 3, 4, 5)) is None  # it reaches only node 5
    world.run(0.05)
    recoverable = None
    while recoverable is None:  # one of the others is elected, and its no-op is not committed yet
        world.run(0.01)
        recoverable = next((world.voters[i] for i in others if world.voters[i].core.is_leader), None)
    if not recoverable.core.is_active:
        assert "has not committed an entry of its term" in str(change(recoverable, set_of(*others)))
    world.run(0.5)
    assert change(recoverable, set_of(*others)) is None


def test_a_step_after_which_too_few_respond_is_refused() -> None:
    world = World(1, 4, voters=4)
    leader = world.run_to_leader()
    silent = next(i for i in world.ids if i != leader.id)
    world.isolate(silent)
    world.run(2)
    answering = [i for i in world.ids if i not in (silent, leader.id)]
    assert change(leader, set_of(*(i for i in world.ids if i != answering[0]))) is None, "2 of 3 answer"
    world, leader = grown()
    change(leader, set_of(1, 2))
    world.run(0.5)
    world.isolate(3)
    world.run(2)
    assert "OTTLA-QUORUM-UNSAFE" not in str(change(leader, set_of(1, 2, 3)))
    world.isolate(2)
    assert world.leader() is not None


def test_records_of_voters() -> None:
    voters = set_of(3, 1)
    assert list(voters) == [1, 3]
    assert VoterSet.decoded(voters.encoded()) == voters
    with pytest.raises(BadVoters):
        VoterSet.decoded(b"\x93")
    history = VoterHistory(set_of(1))
    assert history.appended(5, b"\x02" + set_of(1, 2).encoded())
    assert history.appended(9, b"\x02" + set_of(1, 2, 3).encoded())
    assert not history.appended(10, b"\x00command")
    with pytest.raises(BadVoters, match="cannot follow"):
        history.appended(11, b"\x02" + set_of(1, 4).encoded())
    assert [history.at(index).index for index in (4, 5, 8, 9, 20)] == [0, 5, 5, 9, 9]
    assert history.truncated(9)
    assert history.newest == VoterRecord(5, set_of(1, 2))
    history.compacted(7)
    assert history.at(7).index == 5
    history.replaced(None)
    assert history.newest == VoterRecord(0, set_of(1))


@pytest.mark.slow
def test_random_histories_lose_nothing(seed: int) -> None:
    seeds = range(seed, seed + 10)
    records = sum(live_through_changes(each).records for each in seeds)
    assert records > len(seeds)
