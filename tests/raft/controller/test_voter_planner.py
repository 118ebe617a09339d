"""The next step towards the voters that a cluster should have."""

from typing import Any

import pytest

from ottla.raft.consensus.voter_set import VoterEndpoint
from ottla.raft.controller.voter_planner import (
    LEARNING_S,
    QuorumMember,
    SlowLearners,
    VoterPolicy,
    VoterStep,
)

from .quorum_members import READY, endpoint, members, step, then


def test_one_voter_becomes_three_when_two_others_are_ready() -> None:
    assert then((1,), members(1)) is None
    assert then((1,), members(1, 2)) is None, "of two voters, the loss of either would stop both"
    three = members(1, 2, 3)
    assert then((1,), three) == (1, 2)
    assert then((1, 2), three) == (1, 2, 3)
    assert then((1, 2, 3), three) is None


def test_two_come_together_and_learn_first() -> None:
    fresh = step((1,), members(1, 2, 3, n2={"behind": None}, n3={"behind": None}))
    assert (fresh.voters, set(fresh.learners)) == (None, {2, 3})
    one_lags = step((1,), members(1, 2, 3, n3={"behind": READY + 1}))
    assert (one_lags.voters, set(one_lags.learners)) == (None, {2, 3})


def test_five_members_have_five_voters() -> None:
    five = members(1, 2, 3, 4, 5)
    assert then((1, 2, 3), five) == (1, 2, 3, 4)
    assert then((1, 2, 3, 4), five) == (1, 2, 3, 4, 5)
    assert then((1, 2, 3), members(1, 2, 3, 4)) is None


def test_one_process_of_each_machine_votes() -> None:
    alone = members(1, 2, 3, **{f"n{n}": {"machine": "a"} for n in (1, 2, 3)})
    assert then((1,), alone) is None
    six = members(*range(1, 7), **{f"n{n}": {"machine": "abc"[(n - 1) // 2]} for n in range(1, 7)})
    assert then((1,), six) == (1, 3)
    assert then((1, 3), six) == (1, 3, 5)
    assert then((1, 3, 5), six) is None, "three machines are three places, however many nodes they have"
    first_is_lost = {**six, 3: six[3]._replace(silent_s=400.0)}
    assert then((1, 3, 5), first_is_lost) == (1, 5)
    assert then((1, 5), first_is_lost) == (1, 4, 5)


def test_a_node_that_is_not_eligible_gets_no_vote_and_does_not_count() -> None:
    assert then((1,), members(1, 2, 3, n3={"eligible": False})) is None
    assert then((1,), members(1, 2, 3, 4, n3={"eligible": False})) == (1, 2)
    assert then((1, 2), members(1, 2, 3, 4, n3={"eligible": False})) == (1, 2, 4)


def test_an_even_number_from_the_founding_gets_one_more() -> None:
    assert then((1, 2), members(1, 2)) is None
    assert then((1, 2), members(1, 2, 3)) == (1, 2, 3)


def test_a_silent_voter_is_replaced_only_if_another_node_is_ready() -> None:
    silent = {"silent_s": 400.0, "behind": None}
    assert then((1, 2, 3), members(1, 2, 3, n3=silent)) is None
    assert then((1, 2, 3), members(1, 2, 3, 4, n3=silent, n4={"behind": None})) is None
    assert then((1, 2, 3), members(1, 2, 3, 4, n3=silent)) == (1, 2)
    assert then((1, 2), members(1, 2, 3, 4, n3=silent)) == (1, 2, 4)
    assert then((1, 2, 3), members(1, 2, 3, 4, n3=silent | {"silent_s": 200.0})) is None
    assert then((1, 2, 3), members(1, 2, 3, 4, n3=silent | {"silent_s": 200.0}), VoterPolicy(replace_s=100)) == (1, 2)


def test_a_voter_whose_disk_was_replaced_is_replaced_soon() -> None:
    known = members(1, 2, 3, 4, n3={"silent_s": 11.0, "behind": None})
    assert then((1, 2, 3), known) is None
    known[4] = known[4]._replace(endpoint=VoterEndpoint("h", 3, "d4"))
    assert then((1, 2, 3), known) == (1, 2)


def test_of_five_voters_that_die_one_by_one_none_is_removed() -> None:
    dead = {"silent_s": 1e6, "behind": None}
    for silent in ({"n5": dead}, {"n5": dead, "n4": dead}, {"n5": dead, "n4": dead, "n3": dead}):
        assert then((1, 2, 3, 4, 5), members(1, 2, 3, 4, 5, **silent)) is None


def test_a_decommissioned_voter_is_removed_and_the_number_follows() -> None:
    assert then((1, 2, 3), members(1, 2), VoterPolicy(may_shrink=True), gone={3}) == (1, 2)
    assert then((1, 2), members(1, 2), VoterPolicy(may_shrink=True)) == (1,)
    assert then((1, 2, 3, 4, 5), members(1, 2, 3, 4), VoterPolicy(may_shrink=True), gone={5}) == (1, 2, 3, 4)
    assert then((1, 2, 3, 4), members(1, 2, 3, 4), VoterPolicy(may_shrink=True)) == (1, 2, 3)


def test_a_leader_that_is_to_leave_lets_another_one_lead() -> None:
    found = step((3, 1, 2), members(1, 2, 3), gone={3})
    assert (found.transfers_leadership, found.voters) == (True, None)


def test_a_person_chooses_the_number() -> None:
    five = members(1, 2, 3, 4, 5)
    assert then((1, 2, 3, 4, 5), five, VoterPolicy(3)) == (1, 2, 3, 4)
    assert then((1, 2, 3, 4), five, VoterPolicy(3)) == (1, 2, 3)
    assert then((1, 2, 3), five, VoterPolicy(3)) is None
    assert then((1, 2, 3), five, VoterPolicy(1)) == (1, 2)


@pytest.mark.parametrize(
    ("unfit", "chosen"),
    [({"may_vote": False}, 5), ({"silent_s": 5.0}, 5), ({"rack": "a"}, 5), ({"behind": None}, 5), ({}, 4)],
)
def test_the_best_members_are_chosen(unfit: dict[str, Any], chosen: int) -> None:
    in_racks = {"n1": {"rack": "a"}, "n2": {"rack": "b"}, "n4": unfit, "n5": {"rack": "c"}}
    found = step((1, 2), members(1, 2, 4, 5, **in_racks))
    assert chosen in found.learners
    assert found.voters is None or chosen in found.voters


def test_a_voter_with_a_successor_is_replaced_at_once() -> None:
    assert then((1, 2, 3), members(1, 2, 3, 4, n3={"silent_s": 0.5})) is None
    assert then((1, 2, 3), members(1, 2, 3, 4, n3={"silent_s": 0.5, "has_successor": True})) == (1, 2)


@pytest.mark.parametrize("predecessor", [{}, {"silent_s": 0.5}, {"silent_s": 0.5, "has_successor": True}])
def test_a_new_disk_does_not_make_five_machines_of_four(predecessor: dict[str, Any]) -> None:
    known = members(1, 2, 3, 4, 5, n3=predecessor)
    known[5] = known[5]._replace(endpoint=endpoint(3)._replace(directory_id="d5"))
    assert then((1, 2, 3), known) == ((1, 2) if predecessor.get("has_successor") else None)
    assert then((1, 2, 5), known) is None


def test_a_voter_with_another_address_gets_a_new_record() -> None:
    moved = {"is_responsive": False}
    known = members(1, 2, 3, n3=moved)
    known[3] = known[3]._replace(endpoint=VoterEndpoint("elsewhere", 3, "d3"))
    found = step((1, 2, 3), known)
    assert found.voters is not None
    assert found.voters[3].host == "elsewhere"
    known[3] = known[3]._replace(is_responsive=True)
    assert step((1, 2, 3), known).voters is None, "a name and an address may be the same"


def in_racks(racks: str) -> dict[int, QuorumMember]:
    return members(*range(1, len(racks) + 1), **{f"n{n}": {"rack": rack} for n, rack in enumerate(racks, 1)})


@pytest.mark.parametrize(
    ("racks", "steps"),
    [
        ("aabc", [(1, 2, 3, 4), (1, 3, 4)]),
        ("abbc", [(1, 2, 3, 4), (1, 2, 4)]),
        ("aaab", [(1, 2, 3, 4), (1, 2, 4)]),
        ("aabb", []),
        ("abcd", []),
        ("aaaa", []),
    ],
)
def test_a_rack_without_a_voter_gets_one_before_a_crowded_rack_loses_one(racks: str, steps: list[Any]) -> None:
    voters, taken = (1, 2, 3), []
    while (voters := then(voters, in_racks(racks))) is not None and len(taken) < 10:
        taken.append(voters)
    assert taken == steps


def test_five_voters_are_spread_without_becoming_seven() -> None:
    voters, sizes = (1, 2, 3, 4, 5), []
    while (found := then(voters, in_racks("aaaaabcaa"))) is not None and len(sizes) < 10:
        voters = found
        sizes.append(len(voters))
    assert (voters, sizes) == ((1, 2, 3, 6, 7), [6, 5, 6, 5])


def test_no_vote_changes_its_rack_while_a_voter_does_not_respond() -> None:
    known = in_racks("aabc")
    known[3] = known[3]._replace(is_responsive=False)
    assert step((1, 2, 3), known) == VoterStep({})


def test_of_too_many_voters_one_that_does_not_respond_leaves_first() -> None:
    assert then((1, 2, 3), members(1, 2, 3, n2={"is_responsive": False}), VoterPolicy(1)) == (1, 3)


def test_a_learner_that_does_not_become_ready_lets_the_next_one_try() -> None:
    known = members(1, 2, 3, 4, 5, n3={"silent_s": 400.0}, n4={"behind": None}, n5={"behind": None})
    slow, learners, tried = SlowLearners(), (), []
    for second in range(4 * int(LEARNING_S)):
        learners = tuple(step((1, 2, 3), slow.marked(known, learners, READY, second), VoterPolicy(3)).learners)
        tried += [learners] if tried[-1:] != [learners] else []
    assert tried == [(4,), (5,), (4,), (5,)]


def test_a_ready_learner_keeps_its_role_while_it_waits_for_another() -> None:
    known = members(1, 2, 3, 4, n3={"behind": None}, n4={"behind": None})
    slow = SlowLearners()
    slow.marked(known, (2, 3), READY, 0)
    assert set(step((1,), slow.marked(known, (2, 3), READY, LEARNING_S)).learners) == {2, 4}
