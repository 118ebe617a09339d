"""The warning of `ottla node drain` about other nodes that are not back in service yet."""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from ..cluster.status import idle_voters, spare_voters, voters_of
from ..cluster.upgrade import answer_of
from ..output import counted

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription, NodeDescription
    from ottla.protocol.metadata import TopicMetadata


def second_node_warning(
    name: str, nodes: Collection[int], cluster: "ClusterDescription", topics: "Sequence[TopicMetadata]"
) -> str | None:
    """Return why ``nodes``, which are called ``name``, should not be stopped yet. None if all others are in service.

    Other nodes without replicas and without a vote do not count, since nothing depends on them.
    """
    partitions = [partition for topic in topics for partition in topic.partitions]
    voters = voters_of(cluster)
    needed = {*voters, *(replica for each in partitions for replica in each.replicas)} - {*nodes}
    behind = Counter(
        replica for each in partitions for replica in each.replicas if replica not in (*each.isr, *each.adding)
    )
    others = [node for node in cluster.nodes if node.endpoint.broker_id in needed]
    states = [state for node in others if (state := _state(node, behind[node.endpoint.broker_id]))]
    if not states:
        return None
    risk = "partitions may refuse writes or lose their leader"
    if len({*nodes} & voters.keys() - {*idle_voters(cluster)}) > max(0, spare_voters(cluster)):
        risk = f"the quorum loses its majority, and {risk}"
    return (
        f"Warning: {'; '.join(states)}. If {name} stops too, {risk}.\n"
        f"Keep {name} running until the other nodes are back and in sync: ottla status"
    )


def _state(node: "NodeDescription", behind: int) -> str | None:
    """Say why a node is not in service. ``behind`` of its replicas are not in sync."""
    endpoint = node.endpoint
    name = f"n{endpoint.broker_id}"
    if answer_of(node) is None or endpoint.fenced or endpoint.draining:
        return f"{name} is away"
    if behind:
        return f"{name} has {counted(behind, 'replica')} out of sync"
    return f"{name} is drained, and may be stopped soon" if endpoint.drained else None
