"""Applies all rules to what a node has observed. No I/O."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ottla.protocol.problems import Diagnosis
from ottla.protocol.progress import Progress

from .balance import balance_problems
from .findings import ADVICE, CAUSES, OUTAGES, Finding, May, of_node, ranked_and_folded, shown_to
from .listeners import listener_problems
from .membership import responses_of, spare_voters
from .mirrors import mirror_problems, role_problems
from .nodes import node_problems, without_former_nodes
from .partitions import partition_problems, topic_problems
from .programs import (
    DeadLetters,
    FailedApplication,
    FailingConnector,
    IndexedTopic,
    application_problems,
    captured_table_problems,
    connector_problems,
    dead_letter_problems,
    history_problems,
)
from .queues import QueueGroup, queue_problems
from .quorum import quorum_problems
from .readers import reader_problems
from .remote_store import remote_problems
from .security import Access, access_problems, node_security_problems
from .topic_summary import TopicSummary
from .transactions import Transactions, transaction_problems

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.client.reports.mirrors import MirrorReport


@dataclass(frozen=True, slots=True)
class Observation:
    """The state of a cluster, as one node sees it. ``unexamined`` says why a part, such as "connectors", is missing."""

    cluster: "ClusterDescription"
    topics: TopicSummary
    now_ms: int
    name: str = ""
    has_quorum: bool = True  # whether the metadata of the observing node follows the quorum's leader
    is_mirrored: Callable[[str], bool] = lambda _: False
    group_configs: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    groups: Sequence[Progress] = ()
    queues: Sequence[QueueGroup] = ()
    connectors: Sequence[FailingConnector] = ()
    applications: Sequence[FailedApplication] = ()
    dead_letters: Sequence[DeadLetters] = ()
    mirrors: "Mapping[str, MirrorReport | None]" = field(default_factory=dict)
    transactions: Sequence[Transactions] = ()
    permissions: Sequence[Access] = ()
    histories: Sequence[IndexedTopic] = ()
    tables: Sequence[tuple[str, str, str]] = ()
    unexamined: Mapping[str, str] = field(default_factory=dict)

    @property
    def knows_partitions(self) -> bool:
        """Whether the leaders and ISRs in the metadata are current. Without a quorum, they stay as they were."""
        return self.has_quorum and self.cluster.quorum_leader is not None and spare_voters(self.cluster) >= 0


def diagnose(seen: Observation) -> list[Finding]:
    """Return all that is wrong with a cluster, the most urgent first, with one finding for each cause."""
    cluster, former = without_former_nodes(seen.cluster, seen.topics)
    of_nodes = list(node_problems(cluster, seen.topics))
    faulty = {each.subject for each in of_nodes if each.code in CAUSES and each.severity != ADVICE}
    away = (of_node(node.endpoint.broker_id) for node in cluster.nodes if node.endpoint.fenced)
    return ranked_and_folded(
        (
            *of_nodes,
            *quorum_problems(cluster),
            *(partition_problems(cluster, seen.topics, faulty) if seen.knows_partitions else ()),
            *balance_problems(cluster.balance, lost=next(away, "")),
            *role_problems(cluster.site),
            *node_security_problems(cluster, seen.now_ms),
            *listener_problems(cluster),
            *remote_problems({details.node_id: details.remote for _, details in responses_of(cluster)}),
            *_of_programs(seen),
            *topic_problems(cluster, seen.topics),
            *(finding for each in seen.permissions for finding in access_problems(each)),
            *former,
            *_unexamined(seen.unexamined),
        )
    )


def _of_programs(seen: Observation) -> Iterator[Finding]:
    yield from mirror_problems(seen.mirrors)
    for transactions in seen.transactions:
        yield from transaction_problems(transactions)
    yield from connector_problems(seen.connectors)
    yield from application_problems(seen.applications, seen.now_ms)
    yield from reader_problems(seen.groups, seen.now_ms, seen.is_mirrored, seen.group_configs)
    yield from dead_letter_problems(seen.dead_letters)
    yield from queue_problems(seen.queues)
    yield from history_problems(seen.histories)
    yield from captured_table_problems(seen.tables)


def _unexamined(reasons: Mapping[str, str]) -> Iterator[Finding]:
    for part, reason in reasons.items():
        text = f"Not all {part.replace('_', ' ')} were examined: {reason.rstrip('.')}."
        yield Finding(ADVICE, "OTTLA-NOT-EXAMINED", "cluster", text, "Solve any other problem, and try again.")


def presented(seen: Observation, findings: Sequence[Finding], may: May, *, is_team: bool = False) -> Diagnosis:
    """Return the diagnosis as a user may see it."""
    topics, is_known = seen.topics, seen.knows_partitions
    return Diagnosis(
        name=seen.name,
        problems=shown_to(findings, may, is_team=is_team),
        is_serving=not any(each.code in OUTAGES for each in findings),
        leaderless=sum(each.count for each in topics.leaderless.values()) if is_known else None,
        under_replicated=topics.under_replicated if is_known else None,
        unexamined=tuple(part.replace("_", " ") for part in seen.unexamined),
    )
