"""Derives from the descriptions of the nodes which of them vote, work, and have been replaced."""

from typing import TYPE_CHECKING

from ottla.protocol.health import CANNOT_VOTE

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription, NodeDescription
    from ottla.protocol.balance import ReplacedNode
    from ottla.protocol.nodes import DescribeNodeResponse


def response_of(node: "NodeDescription") -> "DescribeNodeResponse | None":
    """Return what a node reports about itself. None if it does not respond, or another node is at its address."""
    details = node.details
    return details if details is not None and details.node_id == node.endpoint.broker_id else None


def responses_of(cluster: "ClusterDescription") -> "list[tuple[int, DescribeNodeResponse]]":
    """Return (node id, the node's report about itself) for each node that has responded."""
    responses = ((int(node.endpoint.broker_id), response_of(node)) for node in cluster.nodes)
    return [(number, details) for number, details in responses if details is not None]


def voters_of(cluster: "ClusterDescription") -> dict[int, str]:
    """Return the addresses of the quorum's voters by node id, as its leader or another node reports them."""
    reported: dict[int | None, tuple[tuple[int, str, int], ...]] = {
        number: each.voters for number, each in responses_of(cluster)
    }
    known = reported.get(cluster.quorum_leader) or next(iter(reported.values()), ())
    return {number: f"{host}:{port}" for number, host, port in known}


def idle_voters(cluster: "ClusterDescription") -> list[int]:
    """Return the inactive voters: they do not respond, are fenced or stalled, or another node is at their address."""
    active = {number for number, _ in responses_of(cluster)}
    active -= {int(node.endpoint.broker_id) for node in cluster.nodes if node.endpoint.fenced}
    active -= {number for number, each in cluster.outliers.items() if each.cause in CANNOT_VOTE}
    return sorted(voters_of(cluster).keys() - active)


def spare_voters(cluster: "ClusterDescription") -> int:
    """Return how many more voter failures the quorum tolerates. Negative if it has already lost its majority."""
    voters = len(voters_of(cluster))
    return voters - len(idle_voters(cluster)) - (voters // 2 + 1)


def replaced_voters(cluster: "ClusterDescription") -> dict[int, int]:
    """Map each voter that has lost its data directory to the node that now runs at its address.

    Nodes stay registered after they end, so only a node that responds now counts.
    """
    voter_ids = {address: number for number, address in voters_of(cluster).items()}
    found = {}
    for node in cluster.nodes:
        number, address = int(node.endpoint.broker_id), f"{node.endpoint.host}:{node.endpoint.port}"
        if response_of(node) is not None and number not in voter_ids.values() and address in voter_ids:
            found[voter_ids[address]] = number
    return found


def replaced_nodes(cluster: "ClusterDescription") -> dict[int, int]:
    """Map the id of each replaced node, which is fenced, to the id of the node that now runs at its address."""
    endpoints = [each.endpoint for each in cluster.nodes]
    running = {each.internal_address: each.broker_id for each in endpoints if not each.fenced}
    found = {each.broker_id: running.get(each.internal_address) for each in endpoints if each.fenced}
    return {old: new for old, new in found.items() if new is not None}


def automatic_replacement(cluster: "ClusterDescription", node: int) -> "ReplacedNode | None":
    """Return the state of a node's automatic replacement by a successor node, or None if there is none."""
    replaced = None if cluster.balance is None else cluster.balance.replacement_of(node)
    return replaced if replaced is not None and replaced.is_automatic else None
