"""REST handlers for the cluster's state and problems, and for the draining of nodes."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace

import msgspec

from ottla.client.admin import ClusterDescription, NodeDescription
from ottla.common.scheduling import in_turns
from ottla.log.model import BrokerId
from ottla.protocol.balance import REASONS, BalanceDescription
from ottla.protocol.nodes import SECURE_REMEDY, describe_unprotected
from ottla.protocol.remote_storage import remote_problems
from ottla.raft.metadata.image import REPAIRS, MetadataImage, Partition

from ...metrics.topic_traffic import is_user_topic
from ..authentication import current_caller
from ..external import external_endpoint, is_external
from .cluster_metrics import ClusterSample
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
"""Topics or partitions in one turn of the event loop."""


class Nothing(msgspec.Struct, forbid_unknown_fields=True):
    """A request without parameters."""


async def show_cluster(context: RestContext, query: Nothing) -> ClusterState:
    """Return the state of the cluster as this node sees it."""
    around = context.around
    described, samples = await (await context.admin()).describe_cluster(), await around.metrics.last_two()
    image, now = around.image(), samples.now
    old, new = await _totals(samples.before, image), await _totals(now, image)
    counts, behind, of_partitions = await _examine_partitions(image)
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
        partitions=counts,
        bytes_in_per_s=samples.rate(old["bytes_in"], new["bytes_in"]),
        bytes_out_per_s=samples.rate(old["bytes_out"], new["bytes_out"]),
        records_per_s=samples.rate(old["records_in"], new["records_in"]),
        lag=new["lag"],
        has_all_lag=now.has_all_groups and not new["unknown"],
        problems=[*of_nodes, *of_partitions][:PROBLEMS_MAX],
        problem_count=len(of_nodes) + counts.leaderless + behind,
        unanswered=[Unanswered(node, problem) for node, problem in now.unanswered.items()],
        balance=None if described.balance is None else _balance(described.balance),
    )


async def _totals(sample: ClusterSample | None, image: MetadataImage) -> Counter[str]:
    """Return the total traffic of user topics, and the total consumer lag of all topics."""
    totals: Counter[str] = Counter()
    topics = {} if sample is None else sample.topics
    async for names in in_turns(topics, AT_ONCE):
        for name in names:
            topic = topics[name]
            for progress in topic.groups.values():
                totals["lag"] += progress.lag
                totals["unknown"] += progress.unknown
            if (topic.bytes_in or topic.bytes_out) and is_user_topic(name, image.topics):
                totals["bytes_in"] += topic.bytes_in
                totals["bytes_out"] += topic.bytes_out
                totals["records_in"] += topic.records_in
    return totals


async def _examine_partitions(image: MetadataImage) -> tuple[PartitionCounts, int, list[Finding]]:
    """Return the partition counts, the number of online partitions with a lagging replica, and the problems found."""
    counts, behind = PartitionCounts(0, 0, 0), 0
    findings: list[Finding] = []
    turns = 0
    for topic in image.topics.values():
        for number, state in enumerate(topic.partitions):
            counts.total += 1
            counts.under_replicated += state.under_replicated
            if state.leader is None or _behind(state):
                counts.leaderless += state.leader is None
                behind += state.leader is not None
                if len(findings) < PROBLEMS_MAX:
                    findings.append(_partition_problem(f"{topic.name}-{number}", state, image))
        if counts.total // AT_ONCE > turns:
            turns = counts.total // AT_ONCE
            await asyncio.sleep(0)
    return counts, behind, findings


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


def _behind(state: Partition) -> list[BrokerId]:
    """Return the out-of-sync replicas, except those that a reassignment is adding."""
    return [replica for replica in state.replicas if replica not in state.isr and replica not in state.adding]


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
    behind = ", ".join(f"n{replica}" for replica in _behind(state))
    hint = "Wait: it is being repaired." if state.move in REPAIRS else "Wait, or start the node."
    if all(image.brokers[each].active and image.brokers[each].degradation for each in _behind(state)):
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
