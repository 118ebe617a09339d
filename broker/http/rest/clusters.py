"""The state of the cluster: its nodes, its busiest figures, and what is wrong."""

from collections.abc import Iterator

import msgspec

from ottla.client.admin import ClusterDescription, NodeDescription
from ottla.raft.metadata.image import MetadataImage

from ..logins.entrance import current_caller
from .answers import ClusterState, Finding, NodeRow, PartitionCounts, QuorumState, Unanswered
from .door import RestContext

PROBLEMS_MAX = 50


class NoQuery(msgspec.Struct, forbid_unknown_fields=True):
    """A request without parameters."""


async def show_cluster(door: RestContext, query: NoQuery) -> ClusterState:
    """Return the state of the cluster as this node sees it."""
    around = door.around
    described, now = await (await door.admin()).describe_cluster(), await around.figures.now()
    image, rate = around.image(), around.figures.rate
    states = [state for topic in image.topics.values() for state in topic.partitions]
    nodes = [_row(described, node, around.voters()) for node in described.nodes]
    return ClusterState(
        cluster_id=around.cluster_id,
        version=next((node.version for node in nodes if node.node == described.answered_by), None),
        security=current_caller().mode,
        answered_by=described.answered_by,
        quorum=QuorumState(described.quorum_leader, described.quorum_term),
        nodes=nodes,
        partitions=PartitionCounts(
            len(states),
            sum(len(state.isr) < len(state.replicas) for state in states),
            sum(state.leader is None for state in states),
        ),
        bytes_in_per_s=rate(now, lambda look: sum(topic.bytes_in for topic in look.topics.values())),
        bytes_out_per_s=rate(now, lambda look: look.bytes_out),
        records_per_s=rate(now, lambda look: sum(topic.records_in for topic in look.topics.values())),
        lag=sum(lag for topic in now.topics.values() for lag in topic.groups.values()),
        problems=[*_node_problems(described), *_problems(nodes, image)][:PROBLEMS_MAX],
        unanswered=[Unanswered(node, problem) for node, problem in now.unanswered.items()],
    )


def _row(cluster: ClusterDescription, node: NodeDescription, voters: frozenset[int]) -> NodeRow:
    endpoint, details = node.endpoint, node.details
    leader = next((each.details for each in cluster.nodes if each.endpoint.broker_id == cluster.quorum_leader), None)
    lag = None
    if details is not None and leader is not None:
        lag = max(0, leader.commit_index - details.applied_index)
    return NodeRow(
        node=endpoint.broker_id,
        address=f"{endpoint.host}:{endpoint.port}",
        state="silent" if details is None else details.state,
        version=None if details is None else details.version,
        rack=endpoint.rack,
        machine=endpoint.machine or None,
        voter=endpoint.broker_id in voters,
        leads_quorum=endpoint.broker_id == cluster.quorum_leader,
        drained=endpoint.drained,
        leads=None if details is None else details.partitions_led,
        holds=None if details is None else details.partitions_held,
        log_bytes=None if details is None else details.log_bytes,
        free_bytes=None if details is None else details.free_bytes,
        uptime_s=None if details is None else details.uptime_s,
        quorum_lag=lag,
    )


def _node_problems(cluster: ClusterDescription) -> Iterator[Finding]:
    for details in (node.details for node in cluster.nodes if node.details is not None):
        name = f"n{details.node_id}"
        if details.files_problem:
            hint = "Raise its limit of open files, and restart it."
            yield Finding("OTTLA-FILE-LIMIT", f"{name}: {details.files_problem}.", hint, name)
        if details.offline_replicas:
            text = f"{name} has offline replicas ({details.offline_replicas}): {details.offline_reason.rstrip('.')}."
            yield Finding("OTTLA-REPLICAS-OFFLINE", text, "Read its log.", name)


def _problems(nodes: list[NodeRow], image: MetadataImage) -> Iterator[Finding]:
    for node in nodes:
        if node.state == "silent":
            text = f"n{node.node} does not answer at {node.address}."
            yield Finding("OTTLA-NODE-SILENT", text, "Start it, or read its log.", f"n{node.node}")
    if not any(node.leads_quorum for node in nodes):
        hint = "Start voters until a majority runs: ottla quorum ls"
        yield Finding("OTTLA-NO-QUORUM-LEADER", "The metadata quorum has no leader.", hint, "quorum")
    for topic in image.topics.values():
        for number, state in enumerate(topic.partitions):
            place = f"{topic.name}-{number}"
            if state.leader is None:
                hint = f"Start one of its nodes: {', '.join(f'n{replica}' for replica in state.replicas)}"
                yield Finding("OTTLA-NO-LEADER", f"{place} has no leader: nobody can use it.", hint, place)
            elif missing := [replica for replica in state.replicas if replica not in state.isr]:
                behind = ", ".join(f"n{replica}" for replica in missing)
                yield Finding("OTTLA-BEHIND", f"{place}: {behind} is not in sync.", "Wait, or start the node.", place)
