"""Reports partitions without a leader or with missing replicas, and topics with too few replicas."""

from collections.abc import Collection, Iterator, Mapping
from typing import TYPE_CHECKING

from ottla.common.messages import counted
from ottla.protocol.problems import Fact, Severity
from ottla.raft.metadata.image import DEFAULT_REPLICATION_FACTOR

from .balance import held_back_repairs
from .findings import ADVICE, ERROR, WARNING, Finding, few, few_have, named_nodes, of_node
from .membership import automatic_replacement, replaced_nodes, responses_of
from .topic_summary import Nodes, Partitions, TopicSummary

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription

_LOGS_LOST = (
    "If a disk of log.dirs is not mounted or has failed, repair that and restart its node. If a disk was mounted late, "
    "records that were written before are below its mount point: save them first (see 'One of several disks has "
    "failed' in docs/troubleshooting.md). Restart a node that has an offline replica. A log that was renamed to "
    "TOPIC-N.*-quarantined in log.dirs is replaced by an EMPTY one, whose offsets begin at 0: put it back first (see "
    "'A log is damaged' there). If a node has logged directory.journal_damaged or log.tail_lost, only the last seconds "
    "are missing. Then let a replica lead with the records that it has, and lose the rest: ottla partition elect "
    "TOPIC --unclean"
)
_NODES_DOWN = (
    "Start the nodes of the replicas, and check their mounts and their network. If these disks are lost for good, give "
    "up their records: ottla node decommission N, then ottla partition elect TOPIC --unclean. But after a recovery of "
    "the quorum, wait 30 s first: the most complete replicas are elected automatically."
)


def _about(some: Partitions, severity: Severity, code: str, text: str, remedy: str, cause: str = "") -> Finding:
    """Return a finding about partitions. Its subject is the topic of the first."""
    facts: dict[str, Fact] = {"count": some.count, "partitions": tuple(some.names)}
    return Finding(severity, code, f"topic:{some.names[0].rpartition('-')[0]}", text, remedy, facts, cause)


def partition_problems(
    cluster: "ClusterDescription", topics: TopicSummary, faulty: Collection[str]
) -> Iterator[Finding]:
    """Report partitions without a leader, or with replicas that are not in sync. ``faulty`` subjects explain these."""
    yield from _leaderless(cluster, topics.leaderless)
    for cause, (some, _) in _by_cause(topics.starved, faulty).items():
        text = f"{some.have()} fewer in-sync replicas than min.insync.replicas."
        remedy = (
            "All nodes run, so the replicas may be catching up. A node that only half works is named here within 20 s."
        )
        if cause is not None:
            remedy = f"Repair n{cause}, or lower min.insync.replicas."
        yield _about(some, ERROR, "OTTLA-TOO-FEW-IN-SYNC", text, f"Writes with acks=all fail there. {remedy}")
    for cause, (some, missing) in _by_cause(topics.behind, faulty).items():
        text = f"{some.have()} replicas that are not in sync (under-replicated)."
        remedy = _remedy_for_missing(cluster, topics, missing)
        yield _about(some, WARNING, "OTTLA-BEHIND", text, remedy, "" if cause is None else of_node(cause))
    if not topics.behind and not topics.starved:  # leaders cannot move back before their replicas have caught up
        yield from _leader_imbalance(cluster, topics)


def _by_cause(
    partitions: Mapping[Nodes, Partitions], faulty: Collection[str]
) -> dict[int | None, tuple[Partitions, set[int]]]:
    """Group partitions by the first faulty one of their missing nodes and their leader. Adds the missing nodes."""
    found: dict[int | None, tuple[Partitions, set[int]]] = {}
    for nodes, some in partitions.items():
        cause = next((each for each in nodes if of_node(each) in faulty), None)
        together, missing = found.setdefault(cause, (Partitions(), set()))
        together.add(some.count, *some.names)
        missing.update(nodes[:-1])
    return found


def _leaderless(cluster: "ClusterDescription", partitions: Mapping[Nodes, Partitions]) -> Iterator[Finding]:
    running = {node.endpoint.broker_id for node in cluster.nodes if node.details and not node.endpoint.fenced}
    down, lost, away = Partitions(), Partitions(), set[int]()
    for replicas, some in partitions.items():
        (lost if running.issuperset(replicas) else down).add(some.count, *some.names)
        away |= {*replicas} - running
    if down.count:
        nodes = f"{few(named_nodes(away))} {'is' if len(away) == 1 else 'are'}"
        text = f"{down.have()} no leader. Nobody can read or write there while {nodes} away."
        yield _about(down, ERROR, "OTTLA-NO-LEADER", text, _NODES_DOWN)
    if lost.count:
        text = f"{lost.have()} no leader. The nodes of all replicas run, but their logs are missing or damaged."
        yield _about(lost, ERROR, "OTTLA-NO-LEADER", text, _LOGS_LOST)


def _remedy_for_missing(cluster: "ClusterDescription", topics: TopicSummary, missing: Collection[int]) -> str:
    is_automatic = all(each in topics.rebuilt or automatic_replacement(cluster, each) for each in missing)
    if is_automatic and held_back_repairs(cluster.balance) <= {"no_leader"}:
        return "They are repaired automatically. To watch this: ottla partition ls --reassigning"
    return "Their nodes run, so they catch up unless a disk is full or has failed. See which: ottla partition ls"


def _leader_imbalance(cluster: "ClusterDescription", topics: TopicSummary) -> Iterator[Finding]:
    drained = {node.endpoint.broker_id for node in cluster.nodes if node.endpoint.drained or node.endpoint.degraded}
    moved = sum(count for node, count in topics.displaced.items() if node not in drained)
    if moved * 4 > topics.partitions:
        text = f"The preferred replica does not lead {moved} of {counted(topics.partitions, 'partition')}."
        remedy = "It soon takes over automatically, or at once with: ottla partition elect TOPIC"
        yield Finding(ADVICE, "OTTLA-LEADERS-UNEVEN", "cluster", text, remedy)


def topic_problems(cluster: "ClusterDescription", topics: TopicSummary) -> Iterator[Finding]:
    """Report topics with too few replicas, or with misplaced keys."""
    yield from _few_replicas(cluster, topics)
    if names := sorted({name for _, details in responses_of(cluster) for name in details.misplaced_keys}):
        text = f"{few_have(names)} key.index and keys in the wrong partitions, so lookups are refused."
        remedy = 'Copy the records by key into a new topic: see "An existing topic" in docs/guides/event-sourcing.md'
        yield Finding(ERROR, "OTTLA-KEYS-MISPLACED", f"topic:{names[0]}", text, remedy)
    for is_mirrored, names in topics.alone.items():
        remedy = "To change it: ottla topic set NAME min.insync.replicas=2"
        if is_mirrored:
            remedy = "The mirror copies this setting, so change it in the source, or here after the promotion."
        text = f"{few_have(names)} several replicas, but min.insync.replicas=1."
        remedy = f"An acknowledged record may be on one disk only. {remedy}"
        yield Finding(ADVICE, "OTTLA-FEW-REPLICAS", f"topic:{names[0]}", text, remedy)


def _few_replicas(cluster: "ClusterDescription", topics: TopicSummary) -> Iterator[Finding]:
    """Report the topics with fewer than three replicas, if the cluster has enough machines for more.

    Topics with two replicas are not named if the cluster adds the third by itself.
    """
    replaced = replaced_nodes(cluster)
    nodes = [node.endpoint for node in cluster.nodes if node.endpoint.broker_id not in replaced]
    possible = min(DEFAULT_REPLICATION_FACTOR, len({each.machine or each.broker_id for each in nodes}))
    growing = set() if cluster.balance is None or cluster.balance.mode == "off" else topics.growing
    cases: tuple[tuple[int, Severity, str, str], ...] = (
        (1, WARNING, "one replica", "A lost disk loses their records."),
        (2, ADVICE, "two replicas", "While one node is down, new records have a single replica."),
    )
    for count, severity, amount, risk in cases[: possible - 1]:
        if names := [name for name in topics.few_replicas.get(count, ()) if count == 1 or name not in growing]:
            which = names[0] if len(names) == 1 else "TOPIC"
            remedy = f"To add replicas: ottla partition move {which} --replicas {possible}"
            if possible == DEFAULT_REPLICATION_FACTOR and growing.issuperset(names):
                remedy = f"The cluster adds replicas by itself; see ottla status. {remedy}"
            text = f"{few_have(names)} only {amount} in a cluster of {len(nodes)} nodes."
            yield Finding(severity, "OTTLA-FEW-REPLICAS", f"topic:{names[0]}", text, f"{risk} {remedy}")
