"""Checks nodes, their disks and releases, and the metadata quorum."""

from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING

from ottla.common.compiled import remedy_for
from ottla.common.messages import counted, visible
from ottla.protocol.remote_storage import remote_problems

from ..status import (
    automatic_replacement,
    describe_stranger,
    describe_takeover,
    idle_voters,
    lost_voters,
    replaced_nodes,
    spare_voters,
    voters_of,
)
from ..upgrade import mixed_for_s, replaced_installations, responses_of
from .findings import ADVICE, ERROR, WARNING, DoctorFinding, few, few_have

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription, NodeDescription
    from ottla.protocol.metadata import TopicMetadata
    from ottla.protocol.nodes import DescribeNodeResponse, DiskForecast


FREE_BYTES_LOW = 1 << 30
FREE_BYTES_FULL = 1 << 20
"""With less free space than this above its reserve, a node refuses batches of the default maximum size."""


def clock_problems(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    """Report nodes whose clocks are not trusted."""
    for number, details in responses_of(cluster):
        if details.clock is not None:
            yield DoctorFinding(WARNING, details.clock.describe(f"n{number}"), details.clock.remedy)


def installation_problems(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    """Report installations that were replaced under their nodes, or are interpreted."""
    if replaced := replaced_installations(cluster):
        yield DoctorFinding(ERROR, *replaced)
    names: dict[str, list[str]] = {}
    for number, details in responses_of(cluster):
        if details.why_interpreted is not None:
            names.setdefault(details.why_interpreted, []).append(f"n{number}")
    for reason, nodes in names.items():
        what = f"{few_have(nodes)} an interpreted data path: {visible(reason)}."
        yield DoctorFinding(ADVICE, what, remedy_for(reason))


def is_removed_soon(node: "NodeDescription", cluster: "ClusterDescription") -> bool:
    """Return whether a node was replaced automatically and has no replicas left, so the controller will remove it."""
    replaced = automatic_replacement(cluster, node.endpoint.broker_id)
    return replaced is not None and not replaced.replicas


def has_left(node: "NodeDescription", cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> bool:
    """Return whether a drained or replaced node is stopped, has no replicas, and needs a command to be removed."""
    number = node.endpoint.broker_id
    is_replaced = cluster.balance is not None and cluster.balance.replacement_of(number) is not None
    if node.details is not None or not (node.endpoint.drained or is_replaced) or automatic_replacement(cluster, number):
        return False
    return not any(number in partition.replicas for topic in topics for partition in topic.partitions)


def left_behind(gone: "list[NodeDescription]") -> Iterator[DoctorFinding]:
    """Advise the removal of the nodes that are ``gone``."""
    for node in gone:
        number = node.endpoint.broker_id
        what = f"n{number} is stopped and has no replicas, but still belongs to the cluster."
        yield DoctorFinding(ADVICE, what, f"To remove it: ottla node decommission {number}")


def outlier_problems(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    """Report half-working nodes."""
    full = {number for number, details in responses_of(cluster) if _room_bytes(details) < FREE_BYTES_FULL}
    for each in cluster.outliers.values():
        if each.cause == "disk_full" and each.node in full:  # see _disk
            continue
        yield DoctorFinding(WARNING if each.is_degraded else ERROR, visible(each.describe()), each.remedy)


def node_problems(cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> Iterator[DoctorFinding]:
    """Report nodes that are down, replaced, unsettled, short of space, or on another release."""
    replaced = replaced_nodes(cluster)
    there = ["{}:{}".format(*each.endpoint.internal_address) for each in cluster.nodes if each.details is not None]
    for node in cluster.nodes:
        if node.other_cluster is not None:
            then = (
                "The node there has lost its disk, and formed a cluster of its own. Stop it, and move its data "
                "directory aside: it has the only copy of what clients wrote there. "
                f"Then start it with the cluster's secret and --join {','.join(there)}"
            )
            yield DoctorFinding(ERROR, describe_stranger(node), then)
        elif new := replaced.get(node.endpoint.broker_id):
            old = node.endpoint.broker_id
            then = f"Move the replicas of n{old} to other nodes, and remove it: ottla node decommission {old}"
            if (automatic := automatic_replacement(cluster, old)) is not None:
                then = describe_takeover(automatic)
            yield DoctorFinding(
                WARNING, f"n{old} is gone: n{new} runs at its address, with another data directory.", then
            )
        else:
            yield from _node(node, cluster, topics)
    for number, unsettled in cluster.unsettled.items():
        yield DoctorFinding(WARNING, unsettled.describe(number), unsettled.remedy)
    yield from _releases(cluster)


def balance_problems(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    """Report what holds automatic moves back."""
    for problem in () if cluster.balance is None else cluster.balance.problems():
        yield DoctorFinding(WARNING, problem.text, problem.remedy)


def remote_store_problems(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    """Report the nodes' problems with the remote store."""
    stores = {node.details.node_id: node.details.remote for node in cluster.nodes if node.details}
    for problem in remote_problems(stores):
        yield DoctorFinding(ERROR if problem.is_urgent else WARNING, problem.text, problem.remedy)


def _releases(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    responses = responses_of(cluster)
    versions = sorted({advertised.version for _, advertised in responses})
    newest = max((advertised.levels for _, advertised in responses), default=None)
    older = [f"n{number}" for number, advertised in responses if advertised.levels != newest]
    if len(versions) > 1:
        yield DoctorFinding(
            WARNING, f"Nodes run different releases: {', '.join(versions)}.", "Update all to the newest one."
        )
    elif mixed_for_s(cluster) is not None:
        what = f"{few(older)} {'runs' if len(older) == 1 else 'run'} an older release than the other nodes."
        yield DoctorFinding(WARNING, what, "Update all to the newest one. To see what is missing: ottla upgrade status")


def is_repair_held_back(cluster: "ClusterDescription", ignored: Collection[str] = ()) -> bool:
    """Return whether a problem that is not ``ignored`` stops automatic repairs."""
    problems = () if cluster.balance is None else cluster.balance.problems()
    return any(each.name not in ("disk_full", "directory_full", *ignored) for each in problems)


def _describe_repair(node: int, cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> str:
    held = [partition for topic in topics for partition in topic.partitions if node in partition.replicas]
    if not held:
        return "It has no replicas"
    if any(each.move == "repair" and node in each.removing for each in held):
        return "Others are rebuilding its replicas"
    if is_repair_held_back(cluster):
        return "Automatic repairs are held back: see the warning below"
    return "After auto.balance.away.ms, others rebuild its replicas"


def _node(
    node: "NodeDescription", cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]"
) -> Iterator[DoctorFinding]:
    name, endpoint, details = f"n{node.endpoint.broker_id}", node.endpoint, node.details
    address = f"{endpoint.host}:{endpoint.port}"
    outlier = cluster.outliers.get(endpoint.broker_id)
    # A node that has stopped since its demotion must be reported as well.
    is_explained = outlier is not None and not (outlier.is_degraded and endpoint.fenced)
    if details is None and not is_explained:
        reason = f": {node.problem.rstrip('.')}" if node.problem else ""
        then = "Start it, or read its log."
        if cluster.quorum_leader is None:
            then += " If it runs on an empty directory, it waits for a quorum: check that its disk is mounted."
        elif endpoint.drained:
            then = f"Start it. If it is not to come back, move its replicas away: ottla node decommission {name[1:]}"
        elif cluster.balance is not None and cluster.balance.mode != "off":
            replicas = _describe_repair(endpoint.broker_id, cluster, topics)
            then += f" {replicas}. If it is gone for good: ottla node decommission {name[1:]}"
        yield DoctorFinding(ERROR, f"{name} at {address} does not answer{reason}.", then)
    elif endpoint.fenced and not is_explained:
        then = "It leads nothing until its heartbeats reach the controller. Read its log, and check the network."
        yield DoctorFinding(ERROR, f"{name} answers, but is fenced.", then)
    if endpoint.drained and details is not None:
        yield DoctorFinding(
            ADVICE,
            f"{name} is drained: it leads no partition that another node can lead.",
            f"To end this: ottla node undrain {name[1:]}",
        )
    if details is not None:
        yield from _disk(name, _room_bytes(details), details.disk_forecast)
        if details.founds_alone and len({other.endpoint.internal_address[0] for other in cluster.nodes}) > 1:
            what = f"{name} has no other nodes in --join. Without its disk, it could found a second cluster."
            yield DoctorFinding(ADVICE, what, "Name the other nodes in its setting join, for its next start.")
        yield from _replica_problems(name, details)


def _replica_problems(name: str, details: "DescribeNodeResponse") -> Iterator[DoctorFinding]:
    for path in details.replaced_directories:
        what = f"{name} found {path} empty in the last day, and copies its replicas there."
        yield DoctorFinding(ADVICE, what, "Unless that is a new disk, mount the old one and restart the node.")
    if details.dropped:
        what = f"{name} has dropped committed records that a new leader lacked: {few(list(details.dropped))}."
        then = (
            "These directories may have the last copy. Print their files with ottla log dump -r, write the "
            "records again, and then move the directories out of log.dirs."
        )
        yield DoctorFinding(WARNING, what, then)
    if details.quarantined:
        what = f"{name} has quarantined damaged logs: {few(list(details.quarantined))}."
        then = "Check the disk. Keep them unless another replica has their records: an unclean election loses some."
        yield DoctorFinding(ADVICE, what, then)
    if details.files_problem:
        then = "Raise its hard limit (ulimit -Hn, or LimitNOFILE of systemd) and restart it, or add nodes."
        yield DoctorFinding(ERROR, f"{name}: {details.files_problem}.", then)
    if details.differing:
        what = f"{name} has other records than another replica of {few(list(details.differing))}."
        yield DoctorFinding(ERROR, what, "See how they differ: ottla topic scrub TOPIC")
    if count := details.offline_replicas:
        what = f"{name} has {counted(count, 'offline replica')}: {details.offline_reason.rstrip('.')}."
        yield DoctorFinding(ERROR, what, "Its log names each of them with partition.offline.")


def _room_bytes(details: "DescribeNodeResponse") -> int:
    return details.free_bytes if details.room_bytes is None else details.room_bytes


def _disk(name: str, free_bytes: int, forecast: "DiskForecast | None") -> Iterator[DoctorFinding]:
    then = (
        "Add a disk or a node, or move replicas: ottla rebalance. Otherwise shorten retention.ms or retention.bytes, "
        "which deletes the oldest records for good, since a full disk keeps no trash. For a queue, that deletes "
        "unfinished jobs, so run its workers instead; `ottla queue show` says what waits. Delete nothing in log.dirs. "
        "Move *-quarantined directories to another disk: they may have the last copy of records."
    )
    if free_bytes < FREE_BYTES_FULL:
        yield DoctorFinding(ERROR, f"{name} refuses records, because its disk is full up to the reserve.", then)
        return
    if free_bytes < FREE_BYTES_LOW:
        yield DoctorFinding(WARNING, f"{name} has {free_bytes >> 20} MiB of disk left above its reserve.", then)
    if forecast is not None and forecast.is_short:
        yield DoctorFinding(WARNING, forecast.describe(name), forecast.remedy)


def quorum_problems(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    """Report a quorum without a leader, or with too few working voters."""
    if cluster.quorum_leader is None:
        then = (
            "Start the voters: a majority must run and reach each other. Until then no topic can be created or moved. "
            "If a majority is lost for good, a recovery gives up the changes and records that only those nodes have. "
            "This shows what is left, and changes nothing: ottla quorum recover"
        )
        yield DoctorFinding(ERROR, "The metadata quorum has no leader.", then)
    for problem in lost_voters(cluster):
        yield DoctorFinding(WARNING, problem, 'See "A disk is lost" in docs/troubleshooting.md.')
    voters = voters_of(cluster)
    if len(voters) > 1 and len(voters) % 2 == 0:
        what = f"The quorum has {len(voters)} voters, which tolerate no more failures than {len(voters) - 1}."
        yield DoctorFinding(ADVICE, what, "Start one more node: it becomes a voter automatically.")
    if len(voters) > 2 and spare_voters(cluster) <= 0:
        then = "Start the inactive voters, or a new node: it replaces a voter that is unreachable for 5 min."
        if cluster.outliers.keys() >= {*idle_voters(cluster)}:
            then = "Stop no other voter until the half-working one is repaired."
        yield DoctorFinding(WARNING, f"None of the quorum's {len(voters)} voters may fail.", then)
