"""Addresses, identities and answers of nodes that form a cluster."""

from ottla.raft.membership.bootstrap_rules import (
    BootstrapResponse,
    LocalState,
)
from ottla.raft.membership.identity import (
    Voter,
    cluster_id_of,
)
from ottla.raft.peers.feature_levels import KNOWN

A, B, C = JOIN = ("a:1", "b:1", "c:1")
VOTERS = (Voter(1, "a", 1, "da"), Voter(2, "b", 1, "db"), Voter(3, "c", 1, "dc"))


def says_formed(name: str, voters: tuple[Voter, ...] = VOTERS, cluster_id: str | None = None) -> BootstrapResponse:
    return BootstrapResponse(
        node_nonce=f"n{name}",
        directory_id=f"d{name}",
        state="formed",
        cluster_id=cluster_id or cluster_id_of(voters),
        voters=voters,
        levels=KNOWN,
    )


def local(name: str, join: tuple[str, ...] = JOIN, directory: str | None = None) -> LocalState:
    return LocalState(f"n{name}", directory or f"d{name}", join)
