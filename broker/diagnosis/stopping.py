"""Warns against taking a node out of service while others are out of service already."""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from ottla.common.messages import counted

from .membership import idle_voters, response_of, spare_voters, voters_of

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription, NodeDescription
    from ottla.protocol.metadata import TopicMetadata


def second_node_warning(
    name: str, nodes: Collection[int], cluster: ClusterDescription, topics: Sequence[TopicMetadata]
) -> str | None:
    """If other nodes are already out of service, return a warning against stopping ``nodes`` too. Otherwise None.

    ``name`` stands for ``nodes`` in the text. Other nodes are ignored if they have neither replicas nor a vote.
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
        f"{'; '.join(states)}. If {name} stops too, {risk}.\n"
        f"Keep {name} running until the other nodes are back and in sync: ottla status"
    )


def _state(node: NodeDescription, behind: int) -> str | None:
    """Return why a node is not in service, or None. ``behind`` is the number of its replicas outside the ISR."""
    endpoint = node.endpoint
    name = f"n{endpoint.broker_id}"
    if response_of(node) is None or endpoint.fenced or endpoint.draining:
        return f"{name} is down"
    if endpoint.degraded:
        return f"{name} is degraded"
    if behind:
        return f"{name} has {counted(behind, 'replica')} out of sync"
    if node.details is not None and node.details.unsettled is not None:
        return f"{name} is not settled"
    return f"{name} is drained, and may be stopped soon" if endpoint.drained else None
