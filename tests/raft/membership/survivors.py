"""Describes a node that takes part in a quorum recovery."""

from ottla.raft.membership.unsafe_recovery import (
    Survivor,
)
from ottla.raft.peers.identity import FIRST_GENERATION


def node(
    number: int, *, voters: tuple[int, ...] = (1, 2, 3), leader: int | None = None, votes: bool = True
) -> Survivor:
    return Survivor(
        node_id=number,
        cluster_id="c",
        generation=FIRST_GENERATION,
        is_voter=votes,
        index=10,
        term=2,
        leader_id=leader,
        voters={voter: f"h{voter}:1" for voter in voters},
        members=(),
        challenge="",
    )
