"""`ottla status` and `ottla node ls`: show the nodes, the quorum, and unhealthy partitions."""

import asyncio
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec

from ottla.broker.diagnosis.balance import REASONS, TURN_ON, describe_pause
from ottla.broker.diagnosis.findings import describe_unexamined
from ottla.broker.diagnosis.membership import replaced_nodes, response_of, spare_voters, voters_of
from ottla.client.cluster.reachability import CODE, REMEDY
from ottla.client.errors import OttlaError
from ottla.common.dead_letters import application_topic
from ottla.common.figures import exact
from ottla.common.messages import counted, show_duration, visible
from ottla.protocol.problems import Diagnosis

from ..output import Output, show_document, show_rows, show_table, size_cell
from ..sdk import describe_cluster, missing_permission, with_client
from .problems import ask_diagnosis, problem_line
from .unreachable import describe_after_fencing, unreachable_nodes

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription, NodeDescription
    from ottla.client.client import Client
    from ottla.protocol.metadata import PartitionMetadata, TopicMetadata

NODE_COLUMNS: tuple[str, ...] = (
    "node",
    "address",
    "kafka",
    "state",
    "quorum",
    "leads",
    "holds",
    "rack",
    "log",
    "free",
    "version",
)
SPARE_COLUMNS = ("version", "holds", "rack", "log", "quorum", "leads", "free")
HIDDEN_TOPICS = "This user may not see all topics, so the counts of topics and partitions are incomplete."
REDRAW_S = 1.0
LATE_RECORDS_S = 3.0
CLEAR = "\x1b[H\x1b[2J"


def updates[T](fetch: Callable[[], T], watch: bool) -> Iterator[T]:
    """Yield the result of ``fetch`` once. With ``watch``, yield a new one every second, after clearing a terminal."""
    while True:
        result = fetch()
        if watch and sys.stdout.isatty():
            sys.stdout.write(CLEAR)
        yield result
        if not watch:
            return
        sys.stdout.flush()
        time.sleep(REDRAW_S)


def show_status(servers: str, output: Output, watch: bool) -> None:
    """Print the state of the cluster once, or with ``watch`` every second until Ctrl-C.

    Without ``watch``, it then raises OttlaError if a running node is unreachable, or the user may not see all topics.
    """
    for document, refusal in updates(lambda: with_client(servers, _fetch_status), watch):
        _show(document, output)
        if refusal is not None and not watch:
            sys.stdout.flush()  # the error follows the status
            raise refusal


def list_nodes(servers: str, output: Output) -> None:
    """Print a row for each node."""
    cluster = with_client(servers, describe_cluster)
    rows = [describe_node(node, cluster) for node in cluster.nodes]
    columns = _node_columns(rows)
    show_rows(_readable(rows) if output is Output.table else rows, columns, output, SPARE_COLUMNS)


def _node_columns(rows: Sequence[Mapping[str, Any]]) -> tuple[str, ...]:
    is_growing = any(row["disk_days_left"] is not None for row in rows)
    return with_machine((*NODE_COLUMNS[:-1], "full_in", NODE_COLUMNS[-1]) if is_growing else NODE_COLUMNS, rows)


def with_machine(columns: Sequence[str], rows: Sequence[Mapping[str, Any]]) -> tuple[str, ...]:
    """Return the columns of a table of nodes, with the column ``machine`` added if some nodes share a machine."""
    machines = [row["machine"] for row in rows if row.get("machine") is not None]
    return (columns[0], "machine", *columns[1:]) if len({*machines}) < len(machines) else tuple(columns)


async def _fetch_status(client: "Client") -> "tuple[dict[str, Any], OttlaError | None]":
    cluster, refusal = await describe_after_fencing(client), await missing_permission(client, "describe", "topic")
    topics, diagnosis = await asyncio.gather(client.admin.list_topics(), ask_diagnosis(client, cluster))
    document = describe_all(cluster, topics, diagnosis, sees_all=refusal is None)
    document["late_records"] = await _late_records(client, topics)
    if unreachable := unreachable_nodes(cluster):
        return document, OttlaError(next(iter(unreachable.values())), code=CODE, hint=REMEDY)
    return document, refusal


async def _late_records(client: "Client", topics: "Sequence[TopicMetadata]") -> list[dict[str, Any]]:
    """Return a row for each step of a Streams application with late records, as far as they can be read quickly."""
    from ottla.client.late_records import late_records

    prefix, rows = application_topic(""), []
    with suppress(OttlaError, TimeoutError):  # the state of the nodes matters most when partitions are unavailable
        async with asyncio.timeout(LATE_RECORDS_S):
            for name in sorted(topic.name.removeprefix(prefix) for topic in topics if topic.name.startswith(prefix)):
                found = await late_records(client.cluster, name)
                rows += [{"application": name, **each._asdict(), "text": each.describe()} for each in found]
    return rows


def describe_all(
    cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]", diagnosis: Diagnosis, *, sees_all: bool = True
) -> dict[str, Any]:
    """Return the state of the cluster as a document for JSON and YAML."""
    unreachable = (f"{text} For the remedy: ottla doctor" for text in unreachable_nodes(cluster).values())
    return {
        "cluster_id": cluster.cluster_id,
        "name": diagnosis.name,
        "role": cluster.site.role,
        "term": cluster.site.term,
        "role_text": cluster.site.summary if cluster.site.version else None,
        "quorum_leader": cluster.quorum_leader,
        "quorum_term": cluster.quorum_term,
        "voters": sorted(voters_of(cluster)),
        "spare_voters": spare_voters(cluster),
        "metadata_index": cluster.metadata_index,
        "topics": len(topics),
        "partitions": sum(len(topic.partitions) for topic in topics),
        "under_replicated": diagnosis.under_replicated,
        "leaderless": diagnosis.leaderless,
        "balance": _balance(cluster),
        "nodes": [describe_node(node, cluster) for node in cluster.nodes],
        "problems": [*map(problem_line, diagnosis.faults), *unreachable, *(() if sees_all else (HIDDEN_TOPICS,))],
        "diagnosis": msgspec.to_builtins(diagnosis.faults),
        "unexamined": list(diagnosis.unexamined),
    }


def _balance(cluster: "ClusterDescription") -> dict[str, Any] | None:
    if (balance := cluster.balance) is None:
        return None
    pause = describe_pause(balance)
    return {
        "mode": balance.mode,
        "paused": None if pause is None else {"reason": balance.paused, "text": pause[0], "remedy": pause[1]},
        "moving": balance.moving,
        "waiting": balance.waiting,
        "has_more": balance.has_more,
        "obstacles": balance.obstacles,
    }


def _quorum_role(number: int, cluster: "ClusterDescription") -> str | None:
    if number == cluster.quorum_leader:
        return "leader"
    voters = voters_of(cluster)
    return None if not voters else "voter" if number in voters else "observer"


def describe_node(node: "NodeDescription", cluster: "ClusterDescription") -> dict[str, Any]:
    """Return a node as a row: what the cluster has registered, and what the node itself reports if it responds."""
    endpoint, details = node.endpoint, response_of(node)
    forecast = None if details is None else details.disk_forecast
    marks = {
        "fenced": endpoint.fenced,
        "draining": endpoint.draining,
        "drained": endpoint.drained,
        "degraded": endpoint.degraded,
    }
    mark = next((name for name, is_set in marks.items() if is_set), None)
    return {
        "node": endpoint.broker_id,
        "address": f"{endpoint.host}:{endpoint.port}",
        "http_external": None if endpoint.http_external is None else "{}:{}".format(*endpoint.http_external),
        "kafka": None if endpoint.kafka_port is None else f"{endpoint.kafka_host or '*'}:{endpoint.kafka_port}",
        "kafka_external": None if endpoint.kafka_external is None else "{}:{}".format(*endpoint.kafka_external),
        "state": mark or (details.state if details is not None else "unreachable"),
        "settled": node.is_settled,
        "quorum": _quorum_role(endpoint.broker_id, cluster),
        "leads": details.partitions_led if details is not None else None,
        "holds": details.partitions_held if details is not None else None,
        "rack": endpoint.rack,
        "machine": endpoint.machine or None,
        "log_bytes": details.log_bytes if details is not None else None,
        "free_bytes": details.free_bytes if details is not None else None,
        "disk_days_left": None if forecast is None else round(forecast.days_left, 1),
        "version": details.version if details is not None else None,
        "uptime_s": round(details.uptime_s, 3) if details is not None else None,
        "problem": node.problem,
        "replaced_by": replaced_nodes(cluster).get(endpoint.broker_id),
    }


def _readable(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [
        {
            **row,
            "state": _readable_state(row),
            "kafka": ", ".join(filter(None, (row["kafka"], row["kafka_external"]))) or None,
            "log": size_cell(row["log_bytes"]),
            "free": size_cell(row["free_bytes"]),
            "full_in": None if row["disk_days_left"] is None else show_duration(row["disk_days_left"] * 86_400),
        }
        for row in rows
    ]


def _readable_state(row: Mapping[str, Any]) -> str:
    if row["replaced_by"]:
        return f"replaced by n{row['replaced_by']}"
    return "not settled" if row["state"] == "ready" and not row["settled"] else str(row["state"])


def _show(document: dict[str, Any], output: Output) -> None:
    if output is not Output.table:
        show_document(document, output)
        return
    leader = document["quorum_leader"]
    print(f"cluster     {cluster_text(document)}")
    if document["role_text"]:
        print(f"role        {document['role_text']}")
    voters, spare = document["voters"], max(0, document["spare_voters"])
    fail = {0: "none may fail", 1: "one may fail"}.get(spare, f"{spare} may fail")
    named = f"{'no leader' if leader is None else f'leader n{leader}'}, term {document['quorum_term']}"
    tolerance = f"{counted(len(voters), 'voter')}, {fail}" if voters else "voters unknown"
    print(f"quorum      {named}; {tolerance}")
    print(f"topics      {document['topics']}, partitions {document['partitions']}")
    print(f"partitions  {trouble_text(document)}")
    if document["balance"] is not None:
        first, *others = _balance_lines(document["balance"])
        print(f"balance     {first}", *(f"{'':<12}{line}" for line in others), sep="\n")
    for late in document.get("late_records", ()):
        print(f"streams     {visible(late['application'])}: {visible(late['text'])}")
    print()
    show_table(_readable(document["nodes"]), _node_columns(document["nodes"]), SPARE_COLUMNS)
    for problem in document["problems"]:
        print(f"\nproblem     {problem}")
    if document["unexamined"]:
        print(f"\nunexamined  {describe_unexamined(document['unexamined'])}")


def cluster_text(document: Mapping[str, Any]) -> str:
    """Return the cluster's id, after its name if it has one."""
    name, cluster_id = document["name"], document["cluster_id"]
    return str(cluster_id) if name == cluster_id else f"{name} ({cluster_id})"


def trouble_text(document: Mapping[str, Any]) -> str:
    """Return the numbers of unhealthy partitions."""
    behind, offline = exact(document["under_replicated"]), exact(document["leaderless"])
    return f"under-replicated {behind.text()}, leaderless {offline.text()}"


def _balance_lines(balance: Mapping[str, Any]) -> Iterator[str]:
    moving, waiting, pause = balance["moving"], balance["waiting"], balance["paused"]
    if balance["mode"] == "off":
        yield f"off; to turn it on: {TURN_ON}"
    else:
        more = "; more will be planned" if balance["has_more"] else ""
        yield f"mode {balance['mode']}; moving {sum(moving.values())}, waiting {sum(waiting.values())}{more}"
    for reason in moving | waiting:
        counts = f"moving {moving.get(reason, 0)}, waiting {waiting.get(reason, 0)}"
        yield f"{reason}: {counts} ({REASONS.get(reason, reason)})"
    if pause is not None:
        yield f"{pause['text']} {pause['remedy']}"


def is_behind(partition: "PartitionMetadata") -> bool:
    """Return whether a replica is not in sync. Those that a move is adding do not count."""
    return any(replica not in (*partition.isr, *partition.adding) for replica in partition.replicas)


def summarize(topic: "TopicMetadata") -> dict[str, Any]:
    """Return a topic as a row, with the numbers of its unhealthy partitions."""
    return {
        "name": topic.name,
        "topic_id": topic.topic_id,
        "partitions": len(topic.partitions),
        "replication": max((len(state.replicas) - len(state.removing) for state in topic.partitions), default=0),
        "under_replicated": sum(map(is_behind, topic.partitions)),
        "leaderless": sum(state.leader is None for state in topic.partitions),
        "configs": dict(topic.configs),
    }
