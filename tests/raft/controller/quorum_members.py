"""Builds the members of a quorum, and applies the voter planner's steps."""

from typing import Any

from ottla.raft.consensus.voter_set import VoterEndpoint, VoterSet
from ottla.raft.controller.voter_planner import (
    QuorumMember,
    VoterPolicy,
    VoterStep,
    next_step,
)

READY = 100


def endpoint(node_id: int) -> VoterEndpoint:
    return VoterEndpoint("h", node_id, f"d{node_id}")


def members(*node_ids: int, **known: dict[str, Any]) -> dict[int, QuorumMember]:
    """Return members that can vote, unless ``known`` (``n4={"rack": "a"}``) says otherwise."""
    return {n: QuorumMember(n, endpoint(n), **{"behind": 0, **known.get(f"n{n}", {})}) for n in node_ids}


def step(
    voters: tuple[int, ...], known: dict[int, QuorumMember], policy: VoterPolicy | None = None, *, gone: Any = ()
) -> VoterStep:
    return next_step(VoterSet({n: endpoint(n) for n in voters}), voters[0], known, gone, policy or VoterPolicy(), READY)


def then(
    voters: tuple[int, ...], known: dict[int, QuorumMember], policy: VoterPolicy | None = None, *, gone: Any = ()
) -> Any:
    found = step(voters, known, policy, gone=gone).voters
    return None if found is None else tuple(found)
