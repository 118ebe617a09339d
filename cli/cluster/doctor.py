"""`ottla doctor`: presents a thorough diagnosis by the nodes, and probes their addresses from this machine."""

import asyncio
from typing import TYPE_CHECKING, get_args

from ottla.broker.diagnosis.listeners import kafka_addresses
from ottla.client.cluster.reachability import CODE, REMEDY
from ottla.client.errors import OttlaError
from ottla.common.messages import visible
from ottla.protocol.problems import Problem, Severity

from ..output import Output, show_document
from ..problems import EXIT_DONE, EXIT_FAILED
from ..sdk import with_client
from .kafka_probe import is_for_this_network, probe_kafka
from .problems import ask_diagnosis
from .unreachable import describe_after_fencing, unreachable_nodes

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.client.client import Client

_KAFKA_REMEDY = "Set advertise or kafka.advertise to an address that clients can reach, or open that port to them."


def show_doctor(servers: str, output: Output, *, strict: bool = False) -> int:
    """Print the problems, the worst first. The exit code is 1 if one is an error, or with ``strict`` a warning."""
    problems = with_client(servers, examine)
    rows = [
        {"severity": each.severity, "what": visible(each.text), "then": visible(each.remedy)}
        | {"code": each.code, "subject": each.subject, "facts": each.facts}
        for each in problems
    ]
    if output is not Output.table:
        show_document(rows, output)
    elif not rows:
        print("No problems found.")
    for row in rows if output is Output.table else ():
        print(f"{row['severity']:<8} {row['what']}\n{'':<8} {row['then']}")
    failing = ("error", "warning") if strict else ("error",)
    return EXIT_FAILED if any(each.severity in failing for each in problems) else EXIT_DONE


async def examine(client: "Client") -> list[Problem]:
    """Return the nodes' diagnosis, and the problems that only a client on this machine can find."""
    cluster = await describe_after_fencing(client)
    diagnosis = await ask_diagnosis(client, cluster, is_thorough=True)
    known = {each.subject for each in diagnosis.faults if each.code == "OTTLA-NODE-SILENT"}
    probed = [
        Problem("error", CODE, subject, text, REMEDY)
        for number, text in unreachable_nodes(cluster).items()
        if (subject := f"node:{number}") not in known
    ]
    probed += await _probe_kafka_ports(client, cluster, has_quorum=diagnosis.leaderless is not None)
    return sorted([*diagnosis.problems, *probed], key=lambda each: get_args(Severity).index(each.severity))


async def _probe_kafka_ports(client: "Client", cluster: "ClusterDescription", *, has_quorum: bool) -> list[Problem]:
    try:
        tells_id = has_quorum and await client.admin.security_mode() != "on"
    except OttlaError:
        tells_id = False
    tried = [node.endpoint for node in cluster.nodes if is_for_this_network(node.endpoint) and node.details is not None]
    known_id = cluster.cluster_id if tells_id else None
    failures = await asyncio.gather(*(probe_kafka(endpoint, known_id, client.cluster.tls) for endpoint in tried))
    problems = []
    for endpoint, failure in zip(tried, failures, strict=True):
        if failure is not None:
            addresses = " or ".join(map(str, kafka_addresses(endpoint)))
            text = f"n{endpoint.broker_id} sends Kafka clients to {addresses}: {failure}."
            problems.append(Problem("error", CODE, f"node:{endpoint.broker_id}", text, _KAFKA_REMEDY))
    return problems
