"""Runs all checks, and prints their findings.

``examine`` derives findings from the nodes' descriptions, without I/O. The asynchronous checks query the cluster.
"""

import asyncio
from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from ottla.client.cluster.reachability import REMEDY
from ottla.protocol.mirrors import mirror_in

from ...output import Output, show_document
from ...problems import EXIT_DONE, EXIT_FAILED
from ...sdk import with_client
from ..kafka_probe import is_for_this_network, probe_kafka
from ..status import (
    spare_voters,
)
from ..unreachable import describe_after_fencing, unreachable_nodes
from ..upgrade import responses_of
from .connectors import captured_table_problems, connector_problems
from .findings import ADVICE, ERROR, WARNING, DoctorFinding
from .listeners import external_http_problems, kafka_problems
from .mirrors import examine_mirrors, role_problems
from .nodes import (
    balance_problems,
    clock_problems,
    has_left,
    installation_problems,
    is_removed_soon,
    left_behind,
    node_problems,
    outlier_problems,
    quorum_problems,
    remote_store_problems,
)
from .queues import queue_problems
from .readers import examine_readers
from .security import (
    certificate_problems,
    hidden_resources,
    old_passwords,
    second_secret,
    unmatchable_acls,
    unprotected_nodes,
)
from .topics import expiring_histories, partition_problems, topic_problems, with_cluster_min_insync
from .transactions import hanging_transactions, overdue_transactions

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.client.client import Client
    from ottla.protocol.metadata import TopicMetadata


def show_doctor(servers: str, output: Output, *, strict: bool = False) -> int:
    """Print the findings, the worst first. The exit code is 1 if one is an error, or with ``strict`` a warning."""
    findings = with_client(servers, _collect_findings)
    order = (ERROR, WARNING, ADVICE)
    findings.sort(key=lambda finding: order.index(finding.severity))
    if output is not Output.table:
        show_document([finding._asdict() for finding in findings], output)
    elif not findings:
        print("No problems found.")
    for finding in findings if output is Output.table else ():
        print(f"{finding.severity:<8} {finding.what}\n{'':<8} {finding.then}")
    failing = (ERROR, WARNING) if strict else (ERROR,)
    return EXIT_FAILED if any(finding.severity in failing for finding in findings) else EXIT_DONE


async def _collect_findings(client: "Client") -> list[DoctorFinding]:
    cluster = await describe_after_fencing(client)
    if not (unreachable := unreachable_nodes(cluster)):
        return await _examine_reachable(client, cluster)
    # The other checks would take these nodes for lost, and could advise a recovery of a healthy quorum.
    return [
        *(DoctorFinding(ERROR, text, REMEDY) for text in unreachable.values()),
        *external_http_problems(cluster),
        DoctorFinding(WARNING, "Nothing else was examined.", "Run ottla doctor where it reaches all nodes."),
    ]


async def _examine_reachable(client: "Client", cluster: "ClusterDescription") -> list[DoctorFinding]:
    topics = await with_cluster_min_insync(client, await client.admin.list_topics())
    transactions, hanging = await client.admin.list_transactions(), await client.admin.list_hanging_transactions()
    tried = [node.endpoint for node in cluster.nodes if is_for_this_network(node.endpoint) and node.details is not None]
    # otherwise the mode cannot be determined
    has_quorum = cluster.quorum_leader is not None and spare_voters(cluster) >= 0
    mode = await client.admin.security_mode() if has_quorum else None
    known_id = None if mode in (None, "on") else cluster.cluster_id
    problems = await asyncio.gather(*(probe_kafka(endpoint, known_id, client.cluster.tls) for endpoint in tried))
    advertised = {int(endpoint.broker_id): problem for endpoint, problem in zip(tried, problems, strict=True)}
    now_ms = client.cluster.time.now_ms()
    findings = [
        *examine(cluster, topics, advertised),
        *certificate_problems(cluster, now_ms),
        *overdue_transactions(transactions.transactions, now_ms),
        *hanging_transactions(hanging.transactions),
        *await _applications(client, topics),
        *await examine_readers(client, cluster, topics),
        *role_problems(cluster),
        *await examine_mirrors(client, topics),
    ]
    responding = dict(responses_of(cluster))  # the others have a finding already
    for number, problem in sorted({**hanging.unanswered, **transactions.unanswered}.items()):
        if number in responding:
            findings.append(
                DoctorFinding(WARNING, f"The transactions of n{number} were not examined: {problem}", "Try again.")
            )
    if mode == "open" and await client.admin.list_acls():  # as after a restore
        what = "The cluster is open: it has permissions, but does not check them. Every client may do everything."
        findings.append(DoctorFinding(ADVICE, what, "To check them: ottla secure trial, then ottla secure on"))
    if mode is not None:
        findings += await old_passwords(client)
        findings += unmatchable_acls(await client.admin.list_acls())
    return [*findings, *await hidden_resources(client)]


async def _applications(client: "Client", topics: "tuple[TopicMetadata, ...]") -> list[DoctorFinding]:
    mirrored = {topic.name for topic in topics if mirror_in(topic.configs)}
    own = tuple(topic for topic in topics if topic.name not in mirrored)
    queues = await queue_problems(client, mirrored)
    return [
        *(DoctorFinding(WARNING if soon else ADVICE, what, then) for soon, what, then in queues),
        *await connector_problems(client, own),
        *await captured_table_problems(client, own),
        *await expiring_histories(client, own),
    ]


def examine(
    cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]", kafka: Mapping[int, str | None]
) -> list[DoctorFinding]:
    """Return the findings that need no further request: about nodes, the quorum, partitions and topics.

    ``kafka`` maps the id of each probed node to the problem with its Kafka port, or to None if the port works.
    """
    gone = [node for node in cluster.nodes if has_left(node, cluster, topics)]
    cluster = replace(
        cluster, nodes=tuple(node for node in cluster.nodes if node not in gone and not is_removed_soon(node, cluster))
    )
    return [
        *left_behind(gone),
        *outlier_problems(cluster),
        *node_problems(cluster, topics),
        *external_http_problems(cluster),
        *balance_problems(cluster),
        *remote_store_problems(cluster),
        *quorum_problems(cluster),
        *partition_problems(cluster, topics),
        *topic_problems(cluster, topics),
        *kafka_problems(cluster, kafka),
        *installation_problems(cluster),
        *unprotected_nodes(cluster),
        *clock_problems(cluster),
        *second_secret(cluster),
    ]
