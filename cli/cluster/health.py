"""`ottla health`: checks that every node has caught up, and that all nodes and partitions serve clients."""

import math
import time
from collections.abc import Callable
from typing import Any

from ottla.broker.diagnosis.findings import DIAGNOSIS_LEVEL, describe_unexamined
from ottla.client.cluster.reachability import FENCING_S, REMEDY
from ottla.client.errors import ConnectFailed, NotAuthorized
from ottla.common.messages import counted, eprint
from ottla.common.reasons import Reason

from ..output import Output, show_document, show_table
from ..problems import EXIT_DONE, EXIT_FAILED
from ..sdk import advise
from .http_probe import describe, is_ready, problems_of, why_unsettled

POLL_S = 0.1
REDRAW_S = 1.0
COLUMNS = ("node", "address", "ready", "settled", "state")

ATTEMPTS = 3
_SERVING = ("ready", "isolated")

HostAndPort = tuple[str, int]


def check(servers: str, *, watch: bool, exit_when_healthy: bool, timeout_s: float | None, output: Output) -> int:
    """Print the health of the cluster, and return the exit code: 0 if it is healthy at the end.

    With ``watch`` this repeats until the timeout, or with ``exit_when_healthy`` until the cluster is healthy.
    """
    from ottla.client.cluster.connect_options import parse_servers

    seeds = [(server.host, server.port) for server in parse_servers(servers)]
    deadline_s = None if timeout_s is None else time.monotonic() + timeout_s
    waiting = watch and exit_when_healthy
    tls_deadline_s = (deadline_s or math.inf) if watch else -math.inf
    explain_s = time.monotonic() + FENCING_S
    while True:
        health = _observe_with_hints(servers, seeds, tls_deadline_s)
        done = _is_done(health["healthy"], watch, exit_when_healthy, deadline_s)
        if done or not waiting:
            _show(health, output)
        elif time.monotonic() >= explain_s and (
            message := "\n".join(health["problems"]) or _describe_unreachable(health) or _describe_undiagnosed(health)
        ):
            explain_s = math.inf
            eprint(message)
        if done:
            return EXIT_DONE if health["healthy"] else EXIT_FAILED
        time.sleep(POLL_S if waiting else REDRAW_S)


def _observe_with_hints(servers: str, seeds: list[HostAndPort], tls_deadline_s: float) -> dict[str, Any]:
    """Query the cluster's health. If a node offers no TLS, retry until the deadline: it may still be starting."""
    is_explained = False
    while True:
        try:
            return observe(seeds)
        except NotAuthorized as error:
            error.hint = advise(error, servers) or error.hint
            raise
        except ConnectFailed as error:
            if error.reason is not Reason.TLS_UNAVAILABLE or time.monotonic() >= tls_deadline_s:
                raise
            if not is_explained:
                eprint(f"Waiting, in case the node is starting: {error}")
            is_explained = True
            time.sleep(POLL_S)


def _is_done(healthy: bool, watch: bool, exit_when_healthy: bool, deadline_s: float | None) -> bool:
    if not watch or (exit_when_healthy and healthy):
        return True
    return deadline_s is not None and time.monotonic() >= deadline_s


def observe(
    seeds: list[HostAndPort],
    probe: Callable[[str, int], dict[str, Any] | None] = describe,
    ready: Callable[[str, int], bool] = is_ready,
    unsettled: Callable[[str, int], str | None] = why_unsettled,
    diagnose: Callable[[str, int], dict[str, Any] | None] = problems_of,
) -> dict[str, Any]:
    """Query all nodes that the ``seeds`` know, and return the document that `ottla health` shows.

    If the seeds belong to several clusters, ``healthy`` is false. ``clusters`` groups their addresses by cluster id.
    """
    clusters, account = _ask_seeds(seeds, probe)
    listed = (*account.get("voters", ()), *account.get("members", ()))
    members = {int(number): (str(host), int(port)) for number, host, port in listed}
    nodes: list[tuple[int | None, HostAndPort]] = [*sorted(members.items())] or [(None, seed) for seed in seeds]
    reports = {address: probe(*address) for _, address in nodes}
    rows = [_row(number, at, reports[at], ready, unsettled, account.get("cluster_id")) for number, at in nodes]
    leader = account.get("quorum_leader")
    able = [(row, at) for row, (_, at) in zip(rows, nodes, strict=True) if _makes_diagnosis(reports[at])]
    diagnosis = _ask_diagnosis(able, leader, diagnose)
    # A rollback must be able to wait for its last node, although no node can then make a diagnosis.
    is_serving = not able if diagnosis is None else diagnosis["serving"]
    faults = [] if diagnosis is None else diagnosis["problems"]
    return {
        "healthy": leader is not None and len(clusters) <= 1 and is_serving and all(row["settled"] for row in rows),
        "clusters": clusters,
        "quorum_leader": leader,
        "quorum_term": account.get("quorum_term"),
        "nodes": rows,
        "problems": [f"{each['text']} {each['hint']}" for each in faults],
        "diagnosis": None if diagnosis is None else faults,
        "unexamined": ["partitions", "programs"] if diagnosis is None else diagnosis["unexamined"],
    }


def _ask_seeds(
    seeds: list[HostAndPort], probe: Callable[[str, int], dict[str, Any] | None]
) -> tuple[dict[str, list[str]], dict[str, Any]]:
    """Return the addresses of the seeds by cluster id, and the most up-to-date report of a node."""
    accounts = [(address, account) for address in seeds if (account := probe(*address)) is not None]
    account = _best_account([account for _, account in accounts])
    if account.get("quorum_leader") is None:  # the named nodes may be isolated
        others = [(str(host), int(port)) for _, host, port in account.get("voters", ())]
        account = _best_account([account, *filter(None, (probe(*each) for each in others if each not in seeds))])
    return _by_cluster(accounts), account


def _makes_diagnosis(account: dict[str, Any] | None) -> bool:
    return account is not None and account.get("levels", (1, 1))[1] >= DIAGNOSIS_LEVEL


def _ask_diagnosis(
    nodes: list[tuple[dict[str, Any], HostAndPort]],
    leader: int | None,
    diagnose: Callable[[str, int], dict[str, Any] | None],
) -> dict[str, Any] | None:
    """Return the diagnosis of a settled node, preferably the quorum's leader, or else of any that serves clients."""
    serving = [(row, address) for row, address in nodes if row["state"] in _SERVING]
    serving.sort(key=lambda each: (not each[0]["settled"], each[0]["node"] != leader))
    return next(filter(None, (diagnose(*address) for _, address in serving[:ATTEMPTS])), None)


def _by_cluster(accounts: list[tuple[HostAndPort, dict[str, Any]]]) -> dict[str, list[str]]:
    clusters: dict[str, list[str]] = {}
    for (host, port), each in accounts:
        if each.get("cluster_id"):
            clusters.setdefault(each["cluster_id"], []).append(f"{host}:{port}")
    return clusters


def _best_account(accounts: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the most up-to-date node report. Only the cluster of the first report that lists voters is considered."""
    informed = [account for account in accounts if account.get("voters")]
    same = [each for each in informed if each.get("cluster_id") == informed[0].get("cluster_id")]
    newest = max(same, key=lambda each: (bool(each.get("quorum_leader")), each.get("applied_index", 0)), default=None)
    return newest or next(iter(accounts), {})


def _row(
    number: int | None,
    address: HostAndPort,
    account: dict[str, Any] | None,
    ready: Callable[[str, int], bool],
    unsettled: Callable[[str, int], str | None],
    cluster_id: str | None,
) -> dict[str, Any]:
    state = "unreachable" if account is None else account.get("state")
    there = None if account is None else account.get("node_id")
    replaced = number is not None and there is not None and there != number
    if replaced:  # the node's data directory was lost or exchanged
        state = f"replaced by n{there}"
    other = None if account is None else account.get("cluster_id")
    if cluster_id and other and other != cluster_id:
        replaced, state = True, "in another cluster"
    serves = account is not None and not replaced and ready(*address)
    problem = unsettled(*address) if serves else None
    return {
        "node": number,
        "address": f"{address[0]}:{address[1]}",
        "ready": serves,
        "settled": serves and problem is None,
        "state": state,
        "problem": problem,
    }


def _describe_unreachable(health: dict[str, Any]) -> str:
    silent = [row["address"] for row in health["nodes"] if row["state"] == "unreachable" and row["node"] is not None]
    if not silent or health["quorum_leader"] is None:
        return ""
    return f"No answer at {', '.join(silent)}. If the node runs, check the network. {REMEDY}"


def _describe_undiagnosed(health: dict[str, Any]) -> str:
    if health["diagnosis"] is not None or not all(row["settled"] for row in health["nodes"]):
        return ""
    if health["healthy"]:
        return "The nodes run an earlier release, which makes no diagnosis. Use that release's `ottla doctor`."
    return "No node has made a diagnosis, so it is unknown whether all partitions serve. For the cause: ottla doctor"


def _show(health: dict[str, Any], output: Output) -> None:
    if output is not Output.table:
        show_document(health, output)
    else:
        _show_table(health)
    if message := _describe_unreachable(health):
        eprint(message)


def _verdict(health: dict[str, Any]) -> str:
    if not health["healthy"]:
        return "Not healthy"
    if health["diagnosis"] is None:
        return "All nodes are settled"
    # A connector that has failed, or was not examined, must not stop a rolling restart. So the exit code stays 0.
    if health["problems"]:
        return f"Serving, with {counted(len(health['problems']), 'problem')}"
    return "Serving, but not fully examined" if health["unexamined"] else "Healthy"


def _show_table(health: dict[str, Any]) -> None:
    show_table(health["nodes"], COLUMNS)
    leader = health["quorum_leader"]
    quorum = "the quorum has no leader" if leader is None else f"quorum leader n{leader}, term {health['quorum_term']}"
    ill = [row["address"] if row["node"] is None else f"n{row['node']}" for row in health["nodes"] if not row["ready"]]
    not_ready = f"; not ready: {', '.join(ill)}" if ill else ""
    eprint(f"{_verdict(health)}: {quorum}{not_ready}.")
    for problem in health["problems"]:
        eprint(problem)
    if health["diagnosis"] is not None and health["unexamined"]:
        eprint(f"Not examined: {describe_unexamined(health['unexamined'])}")
    if message := _describe_undiagnosed(health):
        eprint(message)
    for row in health["nodes"] if health["diagnosis"] is None else ():
        if row["problem"]:
            eprint(f"n{row['node']} is not settled: {row['problem']}")
    empty = [row["address"] for row in health["nodes"] if row["state"] == "forming" and row["node"] is not None]
    if empty:
        eprint(
            f"In no cluster yet: {', '.join(empty)}. Unless these nodes are new, check that their disks are mounted."
        )
    if len(health["clusters"]) > 1:
        members = "; ".join(f"{name} ({', '.join(addresses)})" for name, addresses in health["clusters"].items())
        eprint(f"These addresses belong to {len(health['clusters'])} clusters: {members}.")
