"""Reports the problems of nodes, their disks and their releases."""

from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING

from ottla.common.compiled import remedy_for
from ottla.common.messages import counted
from ottla.protocol.nodes import DescribeNodeResponse
from ottla.protocol.problems import Severity

from .advice import clock_remedy, clock_text, forecast_remedy, forecast_text, outlier_remedy
from .balance import describe_takeover, held_back_repairs
from .findings import ADVICE, ERROR, WARNING, Finding, few, few_have, of_node
from .membership import automatic_replacement, replaced_nodes, responses_of

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription, NodeDescription

    from .topic_summary import TopicSummary

FREE_BYTES_LOW = 1 << 30
FREE_BYTES_FULL = 1 << 20
"""With less free space than this above its reserve, a node refuses batches of the default maximum size."""
_SPACE_REMEDY = (
    "Add a disk or a node, or move replicas: ottla rebalance. Otherwise shorten retention.ms or retention.bytes, "
    "which deletes the oldest records for good, since a full disk keeps no trash. For a queue, that deletes "
    "unfinished jobs, so run its workers instead; `ottla queue show` says what waits. Delete nothing in log.dirs. "
    "Move *-quarantined directories to another disk: they may have records that exist nowhere else."
)


def without_former_nodes(
    cluster: "ClusterDescription", topics: "TopicSummary"
) -> tuple["ClusterDescription", list[Finding]]:
    """Return the cluster without the stopped nodes that it no longer needs, and advice to remove them."""
    kept, findings = [], []
    for node in cluster.nodes:
        number = node.endpoint.broker_id
        replaced = None if cluster.balance is None else cluster.balance.replacement_of(number)
        if replaced is not None and replaced.is_automatic:
            kept += [node] if replaced.replicas else []  # otherwise the controller is about to remove it
        elif node.details is None and (node.endpoint.drained or replaced) and number not in topics.holders:
            text = f"n{number} is stopped and has no replicas, but still belongs to the cluster."
            remedy = f"To remove it: ottla node decommission {number}"
            findings.append(Finding(ADVICE, "OTTLA-NODE-GONE", of_node(number), text, remedy))
        else:
            kept.append(node)
    return replace(cluster, nodes=tuple(kept)), findings


def node_problems(cluster: "ClusterDescription", topics: "TopicSummary") -> Iterator[Finding]:
    """Report nodes that are down, half-working, replaced, unsettled, short of space, or on another release."""
    replaced = replaced_nodes(cluster)
    yield from _outliers(cluster)
    for node in cluster.nodes:
        if node.other_cluster is not None:
            yield stranger_problem(node, cluster)
        elif new := replaced.get(node.endpoint.broker_id):
            yield _replaced(node.endpoint.broker_id, new, cluster)
        else:
            yield from _absence(node, cluster, topics)
    for number, details in responses_of(cluster):
        yield from _disk(number, details)
        yield from _replicas(number, details)
        yield from _settings(number, details, cluster)
    for number, unsettled in cluster.unsettled.items():
        if cluster.quorum_leader is not None:  # otherwise each node says only that
            text, subject = unsettled.describe(number), of_node(number)
            yield Finding(WARNING, "OTTLA-NOT-SETTLED", subject, text, unsettled.remedy, cause=subject)
    yield from _installations(cluster)
    yield from _releases(cluster)


def _outliers(cluster: "ClusterDescription") -> Iterator[Finding]:
    full = {number for number, details in responses_of(cluster) if _room_bytes(details) < FREE_BYTES_FULL}
    for each in cluster.outliers.values():
        if each.cause != "disk_full" or each.node not in full:  # otherwise _disk reports it
            severity: Severity = WARNING if each.is_degraded else ERROR
            subject, text, facts = of_node(each.node), each.describe(), {"reason": each.cause}
            yield Finding(severity, "OTTLA-NODE-OUTLIER", subject, text, outlier_remedy(each), facts, subject)


def stranger_problem(node: "NodeDescription", cluster: "ClusterDescription") -> Finding:
    """Report a node at whose address another cluster answers."""
    endpoint = node.endpoint
    others = ["{}:{}".format(*each.endpoint.internal_address) for each in cluster.nodes if each.details is not None]
    address = f"{endpoint.host}:{endpoint.port}, the address of n{endpoint.broker_id}"
    remedy = (
        "The node there has lost its disk, and formed a cluster of its own. Stop it, and move its data directory "
        "aside: no other node has what clients wrote there. "
        f"Then start it with the cluster's secret and --join {','.join(others)}"
    )
    text = f"Another cluster answers at {address}: {node.other_cluster}."
    return Finding(ERROR, "OTTLA-OTHER-CLUSTER", of_node(endpoint.broker_id), text, remedy)


def _replaced(old: int, new: int, cluster: "ClusterDescription") -> Finding:
    remedy = f"Move the replicas of n{old} to other nodes, and remove it: ottla node decommission {old}"
    if (automatic := automatic_replacement(cluster, old)) is not None:
        remedy = describe_takeover(automatic)
    text = f"n{old} is gone: n{new} runs at its address, with another data directory."
    return Finding(WARNING, "OTTLA-NODE-GONE", of_node(old), text, remedy, {"successor": new})


def _absence(node: "NodeDescription", cluster: "ClusterDescription", topics: "TopicSummary") -> Iterator[Finding]:
    endpoint, number = node.endpoint, node.endpoint.broker_id
    if _is_explained_by_outlier(node, cluster):
        return
    if node.details is None:
        address = f"{endpoint.host}:{endpoint.port}"
        reason = f": {node.problem.replace(f'{address}: ', '').rstrip('.')}" if node.problem else ""
        text = f"n{number} at {address} does not answer{reason}."
        remedy = f"Start it, or read its log. {_if_it_stays_away(node, cluster, topics)}".strip()
        yield Finding(ERROR, "OTTLA-NODE-SILENT", of_node(number), text, remedy, cause="quorum")
    elif endpoint.fenced:
        remedy = "It leads nothing until its heartbeats reach the controller. Read its log, and check the network."
        text = f"n{number} answers, but is fenced."
        yield Finding(ERROR, "OTTLA-NODE-FENCED", of_node(number), text, remedy, cause="quorum")


def _is_explained_by_outlier(node: "NodeDescription", cluster: "ClusterDescription") -> bool:
    outliers = cluster.outliers
    if (own := outliers.get(node.endpoint.broker_id)) is not None:
        return not (own.is_degraded and node.endpoint.fenced)  # it may have stopped since its demotion
    # The controller still gets its heartbeats, so the fault is that of the node which makes this diagnosis.
    return cluster.answered_by in outliers and cluster.quorum_leader is not None and not node.endpoint.fenced


def _if_it_stays_away(node: "NodeDescription", cluster: "ClusterDescription", topics: "TopicSummary") -> str:
    number = node.endpoint.broker_id
    if node.endpoint.drained:
        return f"If it is not to come back, move its replicas away: ottla node decommission {number}"
    if cluster.balance is None or cluster.balance.mode == "off":
        return ""
    if number not in topics.holders:
        replicas = "It has no replicas"
    elif number in topics.rebuilt:
        replicas = "Others are rebuilding its replicas"
    elif held_back_repairs(cluster.balance):
        return "Automatic repairs are held back."
    else:
        replicas = "After auto.balance.away.ms, others rebuild its replicas"
    return f"{replicas}. If it is gone for good: ottla node decommission {number}"


def _room_bytes(details: DescribeNodeResponse) -> int:
    return details.free_bytes if details.room_bytes is None else details.room_bytes


def _disk(number: int, details: DescribeNodeResponse) -> Iterator[Finding]:
    name, subject, room_bytes = f"n{number}", of_node(number), _room_bytes(details)
    if count := details.failed_directories:
        text = f"{name} has lost {count} of its log directories."
        remedy = 'See "One of several disks has failed" in docs/troubleshooting.md.'
        yield Finding(WARNING, "OTTLA-DISK-FAILED", subject, text, remedy, cause=subject, keeps_remedy=True)
    if room_bytes < FREE_BYTES_FULL:
        text = f"{name} refuses records, because its disk is full up to the reserve."
        yield Finding(ERROR, "OTTLA-DISK-FULL", subject, text, _SPACE_REMEDY)
    elif (forecast := details.disk_forecast) is not None and forecast.is_short:
        text, remedy = forecast_text(forecast, name), forecast_remedy(forecast)
        yield Finding(WARNING, "OTTLA-DISK-FILLING", subject, text, remedy, {"room_bytes": room_bytes})
    elif room_bytes < FREE_BYTES_LOW:
        text = f"{name} has {room_bytes >> 20} MiB of disk left above its reserve."
        yield Finding(WARNING, "OTTLA-DISK-FILLING", subject, text, _SPACE_REMEDY, {"room_bytes": room_bytes})


def _replicas(number: int, details: DescribeNodeResponse) -> Iterator[Finding]:
    name, subject = f"n{number}", of_node(number)
    for path in details.replaced_directories:
        text = f"{name} found {path} empty in the last day, and copies its replicas there."
        remedy = "Unless that is a new disk, mount the old one and restart the node."
        yield Finding(ADVICE, "OTTLA-DISK-FAILED", subject, text, remedy)
    if details.dropped:
        text = f"{name} has dropped committed records that a new leader lacked: {few(details.dropped)}."
        remedy = (
            "These directories may be the only place that has them. Print their files with ottla log dump -r, write "
            "the records again, and then move the directories out of log.dirs."
        )
        yield Finding(WARNING, "OTTLA-RECORDS-DROPPED", subject, text, remedy)
    if details.quarantined:
        text = f"{name} has quarantined damaged logs: {few(details.quarantined)}."
        remedy = "Check the disk. Keep them unless another replica has their records: an unclean election loses some."
        yield Finding(ADVICE, "OTTLA-LOGS-QUARANTINED", subject, text, remedy)
    if details.files_problem:
        remedy = "Raise its hard limit (ulimit -Hn, or LimitNOFILE of systemd) and restart it, or add nodes."
        yield Finding(ERROR, "OTTLA-FILE-LIMIT", subject, f"{name}: {details.files_problem}.", remedy)
    if details.differing:
        text = f"{name} has other records than another replica of {few(details.differing)}."
        yield Finding(ERROR, "OTTLA-REPLICAS-DIFFER", subject, text, "See how they differ: ottla topic scrub TOPIC")
    if count := details.offline_replicas:
        text = f"{name} has {counted(count, 'offline replica')}: {details.offline_reason.rstrip('.')}."
        remedy = "Its log names each of them with partition.offline."
        yield Finding(ERROR, "OTTLA-REPLICAS-OFFLINE", subject, text, remedy, {"replicas": count}, subject)


def _settings(number: int, details: DescribeNodeResponse, cluster: "ClusterDescription") -> Iterator[Finding]:
    name, subject = f"n{number}", of_node(number)
    if details.clock is not None:
        text, remedy = clock_text(details.clock, name), clock_remedy(details.clock)
        yield Finding(WARNING, "OTTLA-CLOCK", subject, text, remedy, {"reason": details.clock.kind})
    if any(each.endpoint.drained for each in cluster.nodes if each.endpoint.broker_id == number):
        text = f"{name} is drained: it leads no partition that another node can lead."
        yield Finding(ADVICE, "OTTLA-NODE-DRAINED", subject, text, f"To end this: ottla node undrain {number}")
    if details.founds_alone and len({other.endpoint.internal_address[0] for other in cluster.nodes}) > 1:
        text = f"{name} has no other nodes in --join. Without its disk, it could found a second cluster."
        remedy = "Name the other nodes in its setting join, for its next start."
        yield Finding(ADVICE, "OTTLA-CONFIG", subject, text, remedy)


def replaced_installations(cluster: "ClusterDescription") -> Finding | None:
    """Report the running nodes under which Ottla's files were replaced."""
    names = [f"n{number}" for number, response in responses_of(cluster) if response.installation_replaced]
    if not names:
        return None
    text = f"Ottla's files have changed since {', '.join(names)} started, so requests may fail."
    remedy = "Restart one node at a time. Install each release into a directory of its own: see docs/guides/service.md."
    return Finding(ERROR, "OTTLA-INSTALLATION", "cluster", text, remedy)


def _installations(cluster: "ClusterDescription") -> Iterator[Finding]:
    if replaced := replaced_installations(cluster):
        yield replaced
    names: dict[str, list[str]] = {}
    for number, details in responses_of(cluster):
        if details.why_interpreted is not None:
            names.setdefault(details.why_interpreted, []).append(f"n{number}")
    for reason, nodes in names.items():
        text = f"{few_have(nodes)} an interpreted data path: {reason}."
        yield Finding(ADVICE, "OTTLA-INSTALLATION", "cluster", text, remedy_for(reason))


def _releases(cluster: "ClusterDescription") -> Iterator[Finding]:
    responses = responses_of(cluster)
    versions = sorted({details.version for _, details in responses})
    newest = max((details.levels for _, details in responses), default=None)
    remedy = "Update all to the newest one. To see what is missing: ottla upgrade status"
    if len(versions) > 1:
        text = f"Nodes run different releases: {', '.join(versions)}."
        yield Finding(WARNING, "OTTLA-MIXED-RELEASES", "cluster", text, remedy)
    elif older := [f"n{number}" for number, details in responses if details.levels != newest]:
        text = f"{few(older)} {'runs' if len(older) == 1 else 'run'} an older release than the other nodes."
        yield Finding(WARNING, "OTTLA-MIXED-RELEASES", "cluster", text, remedy)
