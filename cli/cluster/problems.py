"""Gets the nodes' diagnosis of the cluster, for the commands that present it."""

from typing import TYPE_CHECKING

from msgspec.structs import replace

from ottla.broker.diagnosis.findings import DIAGNOSIS_LEVEL
from ottla.broker.diagnosis.membership import responses_of
from ottla.client.errors import OttlaError
from ottla.common.messages import visible
from ottla.protocol.problems import DiagnoseRequest, Diagnosis, Problem

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.client.client import Client

TIMEOUT_S, THOROUGH_TIMEOUT_S = 15.0, 30.0
ATTEMPTS = 3


async def ask_diagnosis(client: "Client", cluster: "ClusterDescription", *, is_thorough: bool = False) -> Diagnosis:
    """Return the diagnosis of a healthy node, preferably the quorum's leader. If none gives one, that is a problem."""
    from ottla.client.administration.requests import ask_broker, expected
    from ottla.log.model import BrokerId

    responses = responses_of(cluster)
    nodes = [number for number, details in responses if details.levels[1] >= DIAGNOSIS_LEVEL]
    nodes.sort(key=lambda number: (number in cluster.outliers, number != cluster.quorum_leader))
    reason, remedy = "none can be reached", "Check the nodes, and the network from this machine to them."
    if responses and not nodes:
        reason, remedy = "they run an earlier release", "Until the first node is upgraded, use that release's commands."
    request, timeout_s = DiagnoseRequest(is_thorough), THOROUGH_TIMEOUT_S if is_thorough else TIMEOUT_S
    for number in nodes[:ATTEMPTS]:
        try:
            found = expected(Diagnosis, await ask_broker(client.cluster, BrokerId(number), request, timeout_s))
            return _with_strangers(found, cluster)
        except OttlaError as error:
            reason = str(error.args[0]).rstrip(".")
    problem = Problem("warning", "OTTLA-NOT-EXAMINED", "cluster", f"No node has made a diagnosis: {reason}.", remedy)
    return Diagnosis(cluster.cluster_id, (problem,), is_serving=False, leaderless=None, under_replicated=None)


def _with_strangers(diagnosis: Diagnosis, cluster: "ClusterDescription") -> Diagnosis:
    """Name the other clusters that this client has reached. A node cannot, since they do not share its secret."""
    from ottla.broker.diagnosis.nodes import stranger_problem

    strangers = (stranger_problem(node, cluster) for node in cluster.nodes if node.other_cluster is not None)
    found = {
        each.subject: Problem(each.severity, each.code, each.subject, each.text, each.remedy) for each in strangers
    }
    problems = (found.get(it.subject, it) if it.code == "OTTLA-NODE-SILENT" else it for it in diagnosis.problems)
    return replace(diagnosis, problems=tuple(problems))


def problem_line(problem: Problem) -> str:
    """Return a problem and its remedy as one line for a terminal."""
    return visible(f"{problem.text} {problem.remedy}")
