"""Builds sets of voters, and a quorum with learners."""

from ottla.raft.consensus.pysyncobj_core import Applied
from ottla.raft.consensus.voter_set import VoterEndpoint, VoterSet
from tests.raft.cluster import Voter, World


def endpoint(node_id: int) -> VoterEndpoint:
    return VoterEndpoint("h", node_id, f"d{node_id}")


def set_of(*node_ids: int) -> VoterSet:
    return VoterSet({node_id: endpoint(node_id) for node_id in node_ids})


def change(leader: Voter, wanted: VoterSet) -> str | None:
    def done(outcome: Applied) -> None:
        assert outcome.error == 0

    return leader.core.change_voters(wanted, done)


def grown() -> tuple[World, Voter]:
    """Return a world in which node 1 leads alone, and 2 and 3 are learners that have its log."""
    world = World(1, 3, voters=1)
    leader = world.run_to_leader()
    leader.core.set_learners({2: endpoint(2), 3: endpoint(3)})
    world.run(1)
    return world, leader
