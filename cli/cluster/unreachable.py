"""Distinguishes a running node whose advertised address cannot be reached from a node that is down."""

import asyncio
import logging
from typing import TYPE_CHECKING

from ottla.client.cluster.reachability import FENCING_S, describe_unreachable, log

from ..sdk import describe_cluster

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.client.client import Client

POLL_S = 0.25


def unreachable_nodes(cluster: "ClusterDescription") -> dict[int, str]:
    """Return a message for each node that runs, but cannot be reached at its advertised address.

    A node counts as running if it sent the description ``cluster``, or if it is unfenced and the quorum has a leader.
    """
    return {
        node.endpoint.broker_id: describe_unreachable(node.endpoint, node.problem or "")
        for node in cluster.nodes
        if node.unreachable
        and node.endpoint.broker_id not in cluster.outliers  # the fault is not in the network of this client
        and (
            node.endpoint.broker_id == cluster.answered_by
            or (cluster.quorum_leader is not None and not node.endpoint.fenced)
        )
    }


async def describe_after_fencing(client: "Client") -> "ClusterDescription":
    """Describe the cluster, after waiting up to FENCING_S for the controller to fence unreachable nodes."""
    deadline_s, level = client.cluster.clock.monotonic() + FENCING_S, log.level
    log.setLevel(logging.ERROR)
    try:
        while True:
            is_last = client.cluster.clock.monotonic() >= deadline_s
            cluster = await describe_cluster(client)
            unreachable = unreachable_nodes(cluster)
            if is_last or not unreachable or cluster.answered_by in unreachable:
                return cluster
            await asyncio.sleep(POLL_S)
    finally:
        log.setLevel(level)
