"""REST handlers for the cluster's state and problems, and for the draining of nodes."""

import asyncio
from collections import Counter
from dataclasses import replace

import msgspec
from msgspec.structs import asdict

from ottla.client.admin import ClusterDescription, NodeDescription
from ottla.common.scheduling import in_turns
from ottla.protocol.balance import BalanceDescription
from ottla.protocol.problems import Diagnosis, Problem
from ottla.raft.metadata.image import MetadataImage

from ...diagnosis.balance import REASONS, describe_pause
from ...diagnosis.rules import presented
from ...diagnosis.stopping import second_node_warning
from ...metrics.topic_traffic import is_user_topic
from ..authentication import current_caller
from ..external import external_endpoint, is_external
from ..own_metrics import sees_all_metrics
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
    ProblemList,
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
    observer = await around.observer()
    (seen, diagnosis), samples = await asyncio.gather(
        observer.diagnosis(current_caller().may), around.metrics.last_two()
    )
    described = seen.cluster
    old, new = await _changed_traffic(samples, around.image())
    image, now = around.image(), samples.now
    if is_external():
        translated = (replace(node, endpoint=external_endpoint(node.endpoint, image)) for node in described.nodes)
        described = replace(described, nodes=tuple(translated))
    nodes = [_row(described, node, around.voters()) for node in described.nodes]
    return ClusterState(
        **asdict(_listed(diagnosis)),
        cluster_id=around.cluster_id,
        name=diagnosis.name,
        version=next((node.version for node in nodes if node.node == described.answered_by), None),
        security=current_caller().mode,
        answered_by=described.answered_by,
        quorum=QuorumState(described.quorum_leader, described.quorum_term),
        nodes=nodes,
        partitions=PartitionCounts(
            total=seen.topics.partitions, leaderless=diagnosis.leaderless, under_replicated=diagnosis.under_replicated
        ),
        bytes_in_per_s=samples.rate(old["bytes_in"], new["bytes_in"]),
        bytes_out_per_s=samples.rate(old["bytes_out"], new["bytes_out"]),
        records_per_s=samples.rate(old["records_in"], new["records_in"]),
        lag=now.lag,
        lag_bound=now.lag_bound,
        has_all_lag=now.has_all_groups and not now.unknown_lags,
        unanswered=[Unanswered(node, problem) for node, problem in now.unanswered.items()],
        balance=None if described.balance is None else _balance(described.balance),
    )


async def list_problems(context: RestContext, query: Nothing) -> ProblemList:
    """Return the problems of the cluster, the most urgent first. A team gets only those of its own programs."""
    caller = current_caller()
    is_team = not sees_all_metrics(caller)
    seen, findings = await (await context.around.observer()).findings()
    return _listed(presented(seen, findings, caller.may, is_team=is_team))


def _listed(diagnosis: Diagnosis) -> ProblemList:
    return ProblemList(
        problems=[_finding(each) for each in diagnosis.faults[:PROBLEMS_MAX]],
        problem_count=len(diagnosis.faults),
        advice=[_finding(each) for each in diagnosis.problems if each.severity == "advice"][:PROBLEMS_MAX],
        unexamined=diagnosis.unexamined,
        serving=diagnosis.is_serving,
    )


def _finding(problem: Problem) -> Finding:
    kind, _, name = problem.subject.partition(":")
    about = f"n{name}" if kind == "node" else name or kind
    if isinstance(partitions := problem.facts.get("partitions"), tuple):
        about = str(partitions[0])
    return Finding(problem.code, problem.text, problem.remedy, about, problem.severity, problem.subject, problem.facts)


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


def _balance(balance: BalanceDescription) -> BalanceState:
    pause = describe_pause(balance)
    return BalanceState(
        mode=balance.mode,
        paused=None if pause is None else Finding("OTTLA-BALANCE-BLOCKED", *pause, balance.paused),
        moves=[
            AutomaticMoves(
                reason, REASONS.get(reason, ""), balance.moving.get(reason, 0), balance.waiting.get(reason, 0)
            )
            for reason in balance.moving | balance.waiting
        ],
        obstacles=balance.obstacles,
        has_more=balance.has_more,
    )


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


# --- Draining nodes ---------------------------------------------------------------------------------------------------

NODE_MAX = (1 << 31) - 1


async def drain(context: RestContext, query: Nothing, *, node: str) -> Done:
    """Move all leaderships off a node, for example before it is stopped for long."""
    admin, number = await context.admin(), _number(node)
    warning = second_node_warning(f"n{number}", [number], await admin.describe_cluster(), await admin.list_topics())
    await admin.drain_node(number)
    return Done(done=True, warnings=[warning] if warning else [])


async def undrain(context: RestContext, query: Nothing, *, node: str) -> Done:
    """Let a drained node lead again."""
    await (await context.admin()).undrain_node(_number(node))
    return Done(done=True)


def _number(text: str) -> int:
    digits = text.removeprefix("n")
    if not digits.isascii() or not digits.isdigit() or len(digits) > 10 or not 1 <= int(digits) <= NODE_MAX:
        raise ValueError(f"{text[:20]!r} is not a node number")
    return int(digits)
