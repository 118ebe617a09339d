"""REST handlers for the cluster's state and problems, and for the draining of nodes."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from itertools import islice

import msgspec

from ottla.client.admin import ClusterDescription, NodeDescription
from ottla.common.scheduling import in_turns
from ottla.protocol.balance import REASONS, BalanceDescription
from ottla.protocol.nodes import SECURE_REMEDY, describe_unprotected
from ottla.protocol.remote_storage import remote_problems
from ottla.raft.metadata.image import REPAIRS, MetadataImage, Partition
from ottla.raft.metadata.replica_index import ReplicaIndex

from ...metrics.topic_traffic import is_user_topic
from ..authentication import current_caller
from ..external import external_endpoint, is_external
from .cluster_metrics import SamplePair
from .context import RestContext
from .documents import (
    AutomaticMoves,
    BalanceState,
    ClusterState,
    Done,
    Finding,
    NodeRow,
    PartitionCounts,
    QuorumState,
    Unanswered,
)

PROBLEMS_MAX = 50
AT_ONCE = 2_000
"""Topics in one turn of the event loop."""


class Nothing(msgspec.Struct, forbid_unknown_fields=True):
    """A request without parameters."""


async def show_cluster(context: RestContext, query: Nothing) -> ClusterState:
    """Return the state of the cluster as this node sees it."""
    around = context.around
    described, samples = await (await context.admin()).describe_cluster(), await around.metrics.last_two()
    old, new = await _changed_traffic(samples, around.image())
    (image, index), now = around.indexed_image(), samples.now
    if is_external():
        translated = (replace(node, endpoint=external_endpoint(node.endpoint, image)) for node in described.nodes)
        described = replace(described, nodes=tuple(translated))
    nodes = [_row(described, node, around.voters()) for node in described.nodes]
    of_nodes = [*_node_problems(described), *_balance_problems(described.balance), *_problems(nodes)]
    return ClusterState(
        cluster_id=around.cluster_id,
        version=next((node.version for node in nodes if node.node == described.answered_by), None),
        security=current_caller().mode,
        answered_by=described.answered_by,
        quorum=QuorumState(described.quorum_leader, described.quorum_term),
        nodes=nodes,
        partitions=PartitionCounts(
            total=index.partition_count, leaderless=len(index.leaderless), under_replicated=index.under_replicated
        ),
        bytes_in_per_s=samples.rate(old["bytes_in"], new["bytes_in"]),
        bytes_out_per_s=samples.rate(old["bytes_out"], new["bytes_out"]),
        records_per_s=samples.rate(old["records_in"], new["records_in"]),
        lag=now.lag,
        has_all_lag=now.has_all_groups and not now.unknown_lags,
        problems=[*of_nodes, *_partition_problems(image, index)][:PROBLEMS_MAX],
        problem_count=len(of_nodes) + len(index.leaderless) + len(index.out_of_sync),
        unanswered=[Unanswered(node, problem) for node, problem in now.unanswered.items()],
        balance=None if described.balance is None else _balance(described.balance),
    )


async def _changed_traffic(samples: SamplePair, image: MetadataImage) -> tuple[Counter[str], Counter[str]]:
    """Return the traffic counters in both samples, summed over the user's topics that differ between them."""
    old, new = Counter[str](), Counter[str]()
    if samples.before is None:
        return old, new
    async for names in in_turns(samples.now.changed, AT_ONCE):
        for name in names:
            for totals, topic in ((old, samples.before.topics.get(name)), (new, samples.now.topics.get(name))):
                if topic is not None and (topic.bytes_in or topic.bytes_out) and is_user_topic(name, image.topics):
                    totals["bytes_in"] += topic.bytes_in
                    totals["bytes_out"] += topic.bytes_out
                    totals["records_in"] += topic.records_in
    return old, new


def _partition_problems(image: MetadataImage, index: ReplicaIndex) -> Iterator[Finding]:
    """Yield the problems of some partitions. Those without a leader come first."""
    for keys in (index.leaderless, index.out_of_sync):
        for name, number in sorted((image.topic_names[topic], number) for topic, number in islice(keys, PROBLEMS_MAX)):
            yield _partition_problem(f"{name}-{number}", image.topics[name].partitions[number], image)


def _balance(balance: BalanceDescription) -> BalanceState:
    pause = balance.pause()
    return BalanceState(
        mode=balance.mode,
        paused=None if pause is None else Finding("OTTLA-BALANCE-BLOCKED", pause.text, pause.remedy, pause.name),
        moves=[
            AutomaticMoves(
                reason, REASONS.get(reason, ""), balance.moving.get(reason, 0), balance.waiting.get(reason, 0)
            )
            for reason in balance.moving | balance.waiting
        ],
        obstacles=balance.obstacles,
        has_more=balance.has_more,
    )


def _balance_problems(balance: BalanceDescription | None) -> Iterator[Finding]:
    if balance is None:
        return
    for each in balance.problems():
        yield Finding("OTTLA-BALANCE-BLOCKED", each.text, each.remedy, each.name)
    for old in balance.replaced:
        if old.replicas:
            text = f"n{old.node} is gone: n{old.successor} runs at its address."
            hint = f"To move its replicas and remove it: ottla node decommission {old.node}"
            if old.is_automatic:
                hint = old.takeover()
            yield Finding("OTTLA-NODE-SILENT", text, hint, f"n{old.node}")


def _row(cluster: ClusterDescription, node: NodeDescription, voters: frozenset[int]) -> NodeRow:
    endpoint, details = node.endpoint, node.details
    leader = next((each.details for each in cluster.nodes if each.endpoint.broker_id == cluster.quorum_leader), None)
    replaced = None if cluster.balance is None else cluster.balance.replacement_of(endpoint.broker_id)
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
        replaced_by=None if replaced is None else replaced.successor,
        settled=node.is_settled,
        degraded=endpoint.degraded,
        disk_days_left=None if details is None or details.disk_forecast is None else details.disk_forecast.days_left,
    )


def _node_problems(cluster: ClusterDescription) -> Iterator[Finding]:
    if unprotected := describe_unprotected(node.details for node in cluster.nodes):
        yield Finding("OTTLA-INSECURE", unprotected, SECURE_REMEDY, "cluster")
    for number, outlier in cluster.outliers.items():
        yield Finding("OTTLA-NODE-OUTLIER", outlier.describe(), outlier.remedy, f"n{number}")
    for number, unsettled in cluster.unsettled.items():
        yield Finding("OTTLA-NOT-SETTLED", unsettled.describe(number), unsettled.remedy, f"n{number}")
    for details in (node.details for node in cluster.nodes if node.details is not None):
        name = f"n{details.node_id}"
        if details.clock is not None:
            yield Finding("OTTLA-CLOCK", details.clock.describe(name), details.clock.remedy, name)
        if (forecast := details.disk_forecast) is not None and forecast.is_short:
            yield Finding("OTTLA-DISK-FILLING", forecast.describe(name), forecast.remedy, name)
        if details.files_problem:
            hint = "Raise its limit of open files, and restart it."
            yield Finding("OTTLA-FILE-LIMIT", f"{name}: {details.files_problem}.", hint, name)
        if details.offline_replicas:
            text = f"{name} has offline replicas ({details.offline_replicas}): {details.offline_reason.rstrip('.')}."
            yield Finding("OTTLA-REPLICAS-OFFLINE", text, "Read its log.", name)
    for problem in remote_problems(
        {node.details.node_id: node.details.remote for node in cluster.nodes if node.details}
    ):
        yield Finding("OTTLA-REMOTE-STORE", problem.text, problem.remedy, problem.about)


def _problems(nodes: list[NodeRow]) -> Iterator[Finding]:
    for node in nodes:
        if node.state == "silent" and node.replaced_by is None:
            text = f"n{node.node} does not answer at {node.address}."
            hint = "Check that it runs, and the network." if node.degraded else "Start it, or read its log."
            yield Finding("OTTLA-NODE-SILENT", text, hint, f"n{node.node}")
    if not any(node.leads_quorum for node in nodes):
        hint = "Start voters until a majority runs: ottla quorum ls"
        yield Finding("OTTLA-NO-QUORUM-LEADER", "The metadata quorum has no leader.", hint, "quorum")


def _partition_problem(name: str, state: Partition, image: MetadataImage) -> Finding:
    if state.leader is None:
        hint = f"Start one of its nodes: {', '.join(f'n{replica}' for replica in state.replicas)}"
        return Finding("OTTLA-NO-LEADER", f"{name} has no leader, so it is offline.", hint, name)
    behind = ", ".join(f"n{replica}" for replica in state.out_of_sync)
    hint = "Wait: it is being repaired." if state.move in REPAIRS else "Wait, or start the node."
    if all(image.brokers[each].active and image.brokers[each].degradation for each in state.out_of_sync):
        hint = "That node is degraded. It keeps copying, and joins when it is needed."
    return Finding("OTTLA-BEHIND", f"{name}: {behind} is not in sync.", hint, name)


# --- Draining nodes ---------------------------------------------------------------------------------------------------

NODE_MAX = (1 << 31) - 1


async def drain(context: RestContext, query: Nothing, *, node: str) -> Done:
    """Move all leaderships off a node, for example before it is stopped for long."""
    await (await context.admin()).drain_node(_number(node))
    return Done(done=True)


async def undrain(context: RestContext, query: Nothing, *, node: str) -> Done:
    """Let a drained node lead again."""
    await (await context.admin()).undrain_node(_number(node))
    return Done(done=True)


def _number(text: str) -> int:
    digits = text.removeprefix("n")
    if not digits.isascii() or not digits.isdigit() or len(digits) > 10 or not 1 <= int(digits) <= NODE_MAX:
        raise ValueError(f"{text[:20]!r} is not a node number")
    return int(digits)
