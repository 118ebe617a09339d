"""Checks the leaders and replicas of partitions, and the settings of topics."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from msgspec import structs

from ottla.client.errors import NotAuthorized, OttlaError
from ottla.common.messages import counted, visible
from ottla.protocol.keys import is_indexed
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.mirrors import mirror_in

from ..status import (
    automatic_replacement,
    is_behind,
    replaced_nodes,
)
from ..upgrade import responses_of
from .findings import ADVICE, ERROR, WARNING, DoctorFinding, few, few_have
from .nodes import is_repair_held_back

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.client.client import Client
    from ottla.protocol.metadata import PartitionMetadata, TopicMetadata


REPLICAS_ADVISED = 3
RETENTION, RETENTION_GROUPS = "retention.ms", "retention.groups"


async def with_cluster_min_insync(client: "Client", topics: "tuple[TopicMetadata, ...]") -> "tuple[TopicMetadata, ...]":
    """Return ``topics`` with the cluster's min.insync.replicas filled in as the default, if it is readable."""
    with suppress(NotAuthorized):
        for entry in await client.admin.broker_config():
            if (entry.name, entry.source) == ("min.insync.replicas", "cluster"):
                return tuple(
                    structs.replace(each, configs={entry.name: entry.value, **each.configs}) for each in topics
                )
    return topics


async def expiring_histories(client: "Client", topics: "tuple[TopicMetadata, ...]") -> list[DoctorFinding]:
    """Report key-indexed topics whose retention deletes records: as a warning if it is inherited, else as advice."""
    from ottla.client.administration.configs import history_loss

    findings, unlimited = [], {RETENTION: "-1", "retention.bytes": "-1", RETENTION_GROUPS: ""}
    # The results of Django's tasks are meant to expire, and their workers set the retention.
    results = {topic.name.removesuffix(".later") for topic in topics if topic.name.endswith("results.later")}
    for topic in (each for each in topics if each.name not in results):
        if not is_indexed(topic.configs) or all(topic.configs.get(name, "") == unlimited[name] for name in unlimited):
            continue
        try:
            values = {entry.name: entry.value for entry in await client.admin.topic_config(topic.name)}
        except OttlaError as error:
            what = f"The retention of {topic.name} was not examined: {visible(str(error.args[0])).rstrip('.')}."
            findings.append(DoctorFinding(ADVICE, what, f"To see it: ottla topic show {topic.name}"))
            continue
        if loss := history_loss(topic.name, values):
            inherited = values | {name: value for name, value in unlimited.items() if name in topic.configs}
            is_chosen = topic.configs.get(RETENTION_GROUPS) or history_loss(topic.name, inherited) is None
            findings.append(DoctorFinding(ADVICE if is_chosen else WARNING, visible(loss[0]), loss[1]))
    return findings


def partition_problems(cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> Iterator[DoctorFinding]:
    """Report partitions without a leader, or with replicas that are not in sync."""
    partitions = [(f"{topic.name}-{p.partition}", topic, p) for topic in topics for p in topic.partitions]
    yield from _leaderless(cluster, {name: p.replicas for name, _, p in partitions if p.leader is None})
    starved = [name for name, topic, p in partitions if p.leader is not None and len(p.isr) < _min_insync(topic, p)]
    if starved:
        then = f"Writes with acks=all fail there. {_remedy_for_starved(cluster)}"
        yield DoctorFinding(ERROR, f"{few_have(starved)} fewer in-sync replicas than min.insync.replicas.", then)
    behind = [name for name, _, p in partitions if p.leader is not None and is_behind(p) and name not in starved]
    if behind:
        then = _remedy_for_missing(cluster, [p for _, _, p in partitions if p.leader is not None])
        yield DoctorFinding(WARNING, f"{few_have(behind)} replicas that are not in sync (under-replicated).", then)
    if not behind and not starved:  # leaders cannot move back before their replicas have caught up
        yield from _leader_imbalance(cluster, topics)


def _remedy_for_starved(cluster: "ClusterDescription") -> str:
    if any(node.details is None and node.endpoint.broker_id not in cluster.outliers for node in cluster.nodes):
        return "Start the nodes that are down, or lower min.insync.replicas."
    if cluster.outliers:
        return f"Repair {few([f'n{number}' for number in cluster.outliers])}: see the finding about it."
    return "All nodes run, so the replicas may be catching up. A node that only half works is named here within 20 s."


def _leaderless(cluster: "ClusterDescription", replicas: Mapping[str, Sequence[int]]) -> Iterator[DoctorFinding]:
    running = {node.endpoint.broker_id for node in cluster.nodes if node.details and not node.endpoint.fenced}
    lost = [name for name, nodes in replicas.items() if running.issuperset(nodes)]
    if lost:
        what = f"{few_have(lost)} no leader. The nodes of all replicas run, but their logs are missing or damaged."
        then = (
            "If a disk of log.dirs is not mounted or has failed, repair that and restart its node. If a disk was "
            "mounted late, records that were written before are below its mount point: save them first (see 'One "
            "of several disks has failed' in docs/troubleshooting.md). "
            "Restart a node that has an offline replica. A log that was "
            "renamed to TOPIC-N.*-quarantined in log.dirs is replaced by an EMPTY one, whose offsets begin at 0: put "
            "it back first (see 'A log is damaged' there). If a node has logged directory.journal_damaged, its logs "
            "lack only their last seconds. Then let a replica lead with the records that it has, and "
            "lose the rest: ottla partition elect TOPIC --unclean"
        )
        yield DoctorFinding(ERROR, what, then)
    leaderless = [name for name, nodes in replicas.items() if not running.issuperset(nodes)]
    if leaderless:
        then = (
            "Start the nodes of the replicas, and check their mounts and their network. If these disks are lost for "
            "good, give up their records: ottla node decommission N, then ottla partition elect TOPIC --unclean. "
            "But after a recovery of the quorum, wait 30 s first: the most complete replicas are elected automatically."
        )
        yield DoctorFinding(ERROR, f"{few_have(leaderless)} no leader.", then)


def _leader_imbalance(cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> Iterator[DoctorFinding]:
    partitions = [partition for topic in topics for partition in topic.partitions]
    drained = {node.endpoint.broker_id for node in cluster.nodes if node.endpoint.drained or node.endpoint.degraded}
    moved = sum(
        p.leader is not None and p.leader != p.replicas[0] and p.replicas[0] not in drained
        for p in partitions
        if p.replicas
    )
    if moved and moved * 4 > len(partitions):
        what = f"The preferred replica does not lead {moved} of {counted(len(partitions), 'partition')}."
        yield DoctorFinding(
            ADVICE, what, "It soon takes over automatically, or at once with: ottla partition elect TOPIC"
        )


def _remedy_for_missing(cluster: "ClusterDescription", partitions: "list[PartitionMetadata]") -> str:
    missing = {replica for p in partitions for replica in p.replicas if replica not in (*p.isr, *p.adding)}
    rebuilt = {replica for p in partitions if p.move == "repair" for replica in p.removing}
    is_automatic = all(replica in rebuilt or automatic_replacement(cluster, replica) for replica in missing)
    if is_automatic and not is_repair_held_back(cluster, ignored=["no_leader"]):
        return "They are repaired automatically. To watch this: ottla partition ls --reassigning"
    if missing <= cluster.outliers.keys():
        return f"They are on {few([f'n{number}' for number in sorted(missing)])}: see the finding about it."
    if missing <= replaced_nodes(cluster).keys():
        return "Their nodes are gone: see the warnings about these. To see which are missing: ottla partition ls"
    if missing <= {node.endpoint.broker_id for node in cluster.nodes if node.details and not node.endpoint.fenced}:
        return "Their nodes run, so they catch up unless a disk is full or has failed. See which: ottla partition ls"
    return "Start their nodes: replicas then catch up automatically. To see which are missing: ottla partition ls"


def _factor(partition: "PartitionMetadata") -> int:
    """Return a partition's replication factor. During a reassignment, that is the smaller of the old and new one."""
    return len(partition.replicas) - max(len(partition.adding), len(partition.removing))


def _min_insync(topic: "TopicMetadata", partition: "PartitionMetadata") -> int:
    factor = _factor(partition)
    configured = topic.configs.get("min.insync.replicas")
    return min(factor, int(configured) if configured is not None else (2 if factor >= 3 else 1))


def topic_problems(cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> Iterator[DoctorFinding]:
    """Report topics with too few copies, or with misplaced keys."""
    yield from _few_copies(cluster, topics)
    if misplaced := sorted({name for _, details in responses_of(cluster) for name in details.misplaced_keys}):
        what = f"{few_have(misplaced)} key.index and keys in the wrong partitions, so lookups are refused."
        then = 'Copy the records by key into a new topic: see "An existing topic" in docs/guides/event-sourcing.md'
        yield DoctorFinding(ERROR, what, then)
    risky = [topic for topic in topics if topic.partitions and _acknowledges_alone(topic)]
    for is_mirrored, remedy in (
        (False, "To change it: ottla topic set NAME min.insync.replicas=2"),
        (True, "The mirror copies this setting, so change it in the source, or here after the promotion."),
    ):
        if names := [topic.name for topic in risky if bool(mirror_in(topic.configs)) == is_mirrored]:
            what = f"{few_have(names)} several replicas, but min.insync.replicas=1."
            yield DoctorFinding(ADVICE, what, f"An acknowledged record may be on one disk only. {remedy}")


def _few_copies(cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> Iterator[DoctorFinding]:
    """Report the topics with fewer than three replicas, if the cluster has enough machines for more.

    Topics with two replicas are not named if the cluster adds the third by itself.
    """
    replaced = replaced_nodes(cluster)
    nodes = [node.endpoint for node in cluster.nodes if node.endpoint.broker_id not in replaced]
    possible = min(REPLICAS_ADVISED, len({each.machine or each.broker_id for each in nodes}))
    copies = {
        topic.name: min(len(each.replicas) - len(each.removing) for each in topic.partitions)
        for topic in topics
        if topic.partitions
    }
    growing = _growing(cluster, topics)
    for count, severity, amount, risk in (
        (1, WARNING, "one replica", "A lost disk loses their records."),
        (2, ADVICE, "two replicas", "While one node is down, new records have a single copy."),
    ):
        names = [name for name in copies if copies[name] == count and (count == 1 or name not in growing)]
        if names and count < possible:
            command = f"ottla partition move {names[0] if len(names) == 1 else 'TOPIC'} --replicas {possible}"
            what = f"{few_have(names)} only {amount} in a cluster of {len(nodes)} nodes."
            remedy = f"To add replicas: {command}"
            if possible == REPLICAS_ADVISED and growing.issuperset(names):
                remedy = f"The cluster adds replicas by itself; see ottla status. {remedy}"
            yield DoctorFinding(severity, what, f"{risk} {remedy}")


def _growing(cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]") -> set[str]:
    """Return the topics to which the cluster adds replicas by itself, once it has three machines."""
    if cluster.balance is None or cluster.balance.mode == "off":
        return set()
    return {*INTERNAL_TOPICS, *(topic.name for topic in topics if _gets_third_replica(topic))}


def _gets_third_replica(topic: "TopicMetadata") -> bool:
    return all(
        len(each.replicas) - len(each.removing) >= REPLICAS_ADVISED or (each.gains_replicas and not each.pinned)
        for each in topic.partitions
    )


def _acknowledges_alone(topic: "TopicMetadata") -> bool:
    partition = topic.partitions[0]
    return _factor(partition) >= 3 and _min_insync(topic, partition) == 1
