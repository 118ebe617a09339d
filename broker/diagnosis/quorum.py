"""Reports a metadata quorum without a leader, or with too few working voters."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from .findings import ADVICE, ERROR, WARNING, Finding, of_node
from .membership import idle_voters, replaced_voters, spare_voters, voters_of

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription

_NO_LEADER = "The metadata quorum has no leader. It is unknown how many partitions are offline."
_START_VOTERS = (
    "Start the voters: a majority must run and reach each other. A node that runs on an empty directory waits for a "
    "quorum, so check that its disk is mounted. Until then no topic can be created or moved. If a majority is lost for "
    "good, a recovery gives up the changes and records that only those nodes have. This shows what is left, and "
    "changes nothing: ottla quorum recover"
)


def quorum_problems(cluster: "ClusterDescription") -> Iterator[Finding]:
    """Report a missing leader, lost voters, and a quorum that tolerates no further failure."""
    voters, idle = voters_of(cluster), idle_voters(cluster)
    if cluster.quorum_leader is None:
        facts = {"voters": tuple(sorted(voters)), "idle": tuple(idle)}
        yield Finding(ERROR, "OTTLA-NO-QUORUM-LEADER", "quorum", _NO_LEADER, _START_VOTERS, facts)
    elif len(voters) > 2 and spare_voters(cluster) <= 0:
        remedy = "Start the inactive voters, or a new node: it replaces a voter that is unreachable for 5 min."
        text = f"None of the quorum's {len(voters)} voters may fail."
        # If the observing node is the faulty one, others only seem idle to it.
        cause = of_node(cluster.answered_by if cluster.answered_by in cluster.outliers else idle[0])
        yield Finding(WARNING, "OTTLA-VOTERS", "quorum", text, remedy, {"idle": tuple(idle)}, cause)
    for voter, number in replaced_voters(cluster).items():
        text = (
            f"n{number} runs at {voters[voter]}, the address of voter n{voter}, but with another data directory. "
            f"The quorum has lost one voter of {len(voters)}, until a node that is ready replaces it."
        )
        remedy = 'See "A disk is lost" in docs/troubleshooting.md.'
        yield Finding(WARNING, "OTTLA-VOTERS", "quorum", text, remedy, cause=of_node(voter))
    if len(voters) > 1 and len(voters) % 2 == 0:
        text = f"The quorum has {len(voters)} voters, which tolerate no more failures than {len(voters) - 1}."
        yield Finding(ADVICE, "OTTLA-VOTERS", "quorum", text, "Start one more node: it becomes a voter automatically.")
