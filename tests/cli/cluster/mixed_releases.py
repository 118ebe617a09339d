"""Describes a cluster whose nodes run different releases."""

from typing import Any

from msgspec.structs import replace

from ottla.client.admin import ClusterDescription, NodeDescription
from ottla.protocol.metadata import BrokerEndpoint
from ottla.protocol.nodes import DescribeNodeResponse
from ottla.raft.peers.feature_levels import KNOWN

OLD, NEW = (1, KNOWN.oldest), tuple(KNOWN)
DAY_S = 86_400.0


def cluster(*levels: tuple[int, int] | None, leader: int = 1, **details: Any) -> ClusterDescription:
    """Describe voters 1 to 3, and observers after them, with these releases. A node with None is silent."""
    voters = tuple((number, "h", number) for number in (1, 2, 3))
    nodes, details = [], {"cluster_level": KNOWN.oldest, "open_level": KNOWN.oldest} | details
    for number, known in enumerate(levels, 1):
        reported = DescribeNodeResponse(number, "ready", "1", leader, 7, 1, 1, voters, 0, 0, 0, 1 << 40, DAY_S)  # type: ignore[arg-type]
        response = None if known is None else replace(reported, levels=known, **details)
        endpoint = BrokerEndpoint(number, "h", number)  # type: ignore[arg-type]
        nodes.append(NodeDescription(endpoint, response, "gone" if known is None else None))
    return ClusterDescription("id", 9, 1, leader, 7, tuple(nodes))  # type: ignore[arg-type]
