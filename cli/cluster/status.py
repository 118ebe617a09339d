"""`ottla status` and `ottla node ls`: show the nodes, the quorum, and unhealthy partitions."""

import asyncio
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from ottla.client.cluster.reachability import CODE, REMEDY
from ottla.client.errors import OttlaError
from ottla.common.dead_letters import application_topic
from ottla.common.messages import counted, show_duration, visible
from ottla.protocol.balance import REASONS, TURN_ON
from ottla.protocol.health import CANNOT_VOTE
from ottla.protocol.nodes import SECURE_REMEDY, describe_unprotected
from ottla.protocol.remote_storage import remote_problems

from ..output import Output, show_document, show_rows, show_table, size_cell
from ..sdk import describe_cluster, missing_permission, with_client
from .unreachable import describe_after_fencing, unreachable_nodes
from .upgrade import response_of, responses_of

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription, NodeDescription
    from ottla.client.client import Client
    from ottla.protocol.balance import ReplacedNode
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
    topics = await client.admin.list_topics()
    document = describe_all(cluster, topics, sees_all=refusal is None)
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
    cluster: "ClusterDescription", topics: "tuple[TopicMetadata, ...]", *, sees_all: bool = True
) -> dict[str, Any]:
    """Return the state of the cluster as a document for JSON and YAML."""
    summaries = [summarize(topic) for topic in topics]
    return {
        "cluster_id": cluster.cluster_id,
        "role": cluster.site.role,
        "term": cluster.site.term,
        "role_text": cluster.site.summary if cluster.site.version else None,
        "quorum_leader": cluster.quorum_leader,
        "quorum_term": cluster.quorum_term,
        "voters": sorted(voters_of(cluster)),
        "spare_voters": spare_voters(cluster),
        "metadata_index": cluster.metadata_index,
        "topics": len(topics),
        "partitions": sum(row["partitions"] for row in summaries),
        "under_replicated": sum(row["under_replicated"] for row in summaries),
        "leaderless": sum(row["leaderless"] for row in summaries),
        "balance": _balance(cluster),
        "nodes": [describe_node(node, cluster) for node in cluster.nodes],
        "problems": [*_problems(cluster), *(() if sees_all else (HIDDEN_TOPICS,))],
    }


def _balance(cluster: "ClusterDescription") -> dict[str, Any] | None:
    if (balance := cluster.balance) is None:
        return None
    pause = balance.pause()
    return {
        "mode": balance.mode,
        "paused": None if pause is None else {"reason": pause.name, "text": pause.text, "remedy": pause.remedy},
        "moving": balance.moving,
        "waiting": balance.waiting,
        "has_more": balance.has_more,
        "obstacles": balance.obstacles,
    }


def _problems(cluster: "ClusterDescription") -> Iterator[str]:
    if cluster.quorum_leader is None:
        yield "The quorum has no leader, so the partition counts may be out of date. For the remedy: ottla doctor"
    yield from (f"{text} For the remedy: ottla doctor" for text in unreachable_nodes(cluster).values())
    yield from (f"{each.describe()} {each.remedy}" for each in cluster.outliers.values())
    yield from lost_voters(cluster)
    yield from (f"{each.describe(number)} {each.remedy}" for number, each in cluster.unsettled.items())
    for old, new in replaced_nodes(cluster).items():
        if (replaced := automatic_replacement(cluster, old)) is not None:
            if replaced.replicas:
                yield f"n{old} is gone: n{new} runs at its address. {describe_takeover(replaced)}"
        elif old not in voters_of(cluster):
            yield f"n{old} is gone: n{new} runs at its address. To remove it: ottla node decommission {old}"
    if cluster.balance is not None:
        yield from (f"{each.text} {each.remedy}" for each in cluster.balance.problems())
    stores = {node.details.node_id: node.details.remote for node in cluster.nodes if node.details}
    yield from (f"{each.text} {each.remedy}" for each in remote_problems(stores))
    yield from (describe_stranger(node) for node in cluster.nodes if node.other_cluster is not None)
    yield from _reported_problems(cluster)


def _reported_problems(cluster: "ClusterDescription") -> Iterator[str]:
    for number, details in responses_of(cluster):
        if details.clock is not None:
            yield f"{details.clock.describe(f'n{number}')} {details.clock.remedy}"
        if (forecast := details.disk_forecast) is not None and forecast.is_short:
            yield f"{forecast.describe(f'n{number}')} {forecast.remedy}"
    if unprotected := describe_unprotected(node.details for node in cluster.nodes):
        yield f"{unprotected} {SECURE_REMEDY}"


def voters_of(cluster: "ClusterDescription") -> dict[int, str]:
    """Return the addresses of the quorum's voters by node id, as its leader or another node reports them."""
    reported: dict[int | None, tuple[tuple[int, str, int], ...]] = {
        number: each.voters for number, each in responses_of(cluster)
    }
    known = reported.get(cluster.quorum_leader) or next(iter(reported.values()), ())
    return {number: f"{host}:{port}" for number, host, port in known}


def idle_voters(cluster: "ClusterDescription") -> list[int]:
    """Return the inactive voters: they do not respond, are fenced or stalled, or another node is at their address."""
    active = {number for number, _ in responses_of(cluster)}
    active -= {int(node.endpoint.broker_id) for node in cluster.nodes if node.endpoint.fenced}
    active -= {number for number, each in cluster.outliers.items() if each.cause in CANNOT_VOTE}
    return sorted(voters_of(cluster).keys() - active)


def spare_voters(cluster: "ClusterDescription") -> int:
    """Return how many more voter failures the quorum tolerates. Negative if it has already lost its majority."""
    voters = len(voters_of(cluster))
    return voters - len(idle_voters(cluster)) - (voters // 2 + 1)


def replaced_voters(cluster: "ClusterDescription") -> dict[int, int]:
    """Map each voter that has lost its data directory to the node that now runs at its address.

    Nodes stay registered after they end, so only a node that responds now counts.
    """
    voter_ids = {address: number for number, address in voters_of(cluster).items()}
    found = {}
    for node in cluster.nodes:
        number, address = int(node.endpoint.broker_id), f"{node.endpoint.host}:{node.endpoint.port}"
        if response_of(node) is not None and number not in voter_ids.values() and address in voter_ids:
            found[voter_ids[address]] = number
    return found


def replaced_nodes(cluster: "ClusterDescription") -> dict[int, int]:
    """Map the id of each replaced node, which is fenced, to the id of the node that now runs at its address."""
    endpoints = [each.endpoint for each in cluster.nodes]
    running = {each.internal_address: each.broker_id for each in endpoints if not each.fenced}
    found = {each.broker_id: running.get(each.internal_address) for each in endpoints if each.fenced}
    return {old: new for old, new in found.items() if new is not None}


def automatic_replacement(cluster: "ClusterDescription", node: int) -> "ReplacedNode | None":
    """Return the state of a node's automatic replacement by a successor, or None if there is none."""
    replaced = None if cluster.balance is None else cluster.balance.replacement_of(node)
    return replaced if replaced is not None and replaced.is_automatic else None


def describe_takeover(replaced: "ReplacedNode") -> str:
    """Return the message that says how the replicas of a replaced node get to its successor."""
    is_moving = replaced.leaderless < replaced.replicas
    return replaced.takeover() + " To watch this: ottla partition ls --reassigning" * is_moving


def lost_voters(cluster: "ClusterDescription") -> list[str]:
    """Return a message for each voter whose address is now used by a node with another data directory."""
    voters = voters_of(cluster)
    return [
        f"n{number} runs at {voters[voter]}, the address of voter n{voter}, but with another data "
        f"directory. The quorum has lost one voter of {len(voters)}, until a node that is ready replaces it."
        for voter, number in replaced_voters(cluster).items()
    ]


def describe_stranger(node: "NodeDescription") -> str:
    """Return the message for a node at whose address another cluster responds."""
    endpoint = node.endpoint
    address = f"{endpoint.host}:{endpoint.port}, the address of n{endpoint.broker_id}"
    return f"Another cluster answers at {address}: {node.other_cluster}."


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
    print(f"cluster     {document['cluster_id']}")
    if document["role_text"]:
        print(f"role        {document['role_text']}")
    voters, spare = document["voters"], max(0, document["spare_voters"])
    fail = {0: "none may fail", 1: "one may fail"}.get(spare, f"{spare} may fail")
    named = f"{'no leader' if leader is None else f'leader n{leader}'}, term {document['quorum_term']}"
    tolerance = f"{counted(len(voters), 'voter')}, {fail}" if voters else "voters unknown"
    print(f"quorum      {named}; {tolerance}")
    print(f"topics      {document['topics']}, partitions {document['partitions']}")
    print(f"partitions  under-replicated {document['under_replicated']}, leaderless {document['leaderless']}")
    if document["balance"] is not None:
        first, *others = _balance_lines(document["balance"], document["problems"])
        print(f"balance     {first}", *(f"{'':<12}{line}" for line in others), sep="\n")
    for late in document.get("late_records", ()):
        print(f"streams     {visible(late['application'])}: {visible(late['text'])}")
    print()
    show_table(_readable(document["nodes"]), _node_columns(document["nodes"]), SPARE_COLUMNS)
    for problem in document["problems"]:
        print(f"\nproblem     {problem}")


def _balance_lines(balance: Mapping[str, Any], problems: Sequence[str]) -> Iterator[str]:
    moving, waiting, pause = balance["moving"], balance["waiting"], balance["paused"]
    if balance["mode"] == "off":
        yield f"off; to turn it on: {TURN_ON}"
    else:
        more = "; more will be planned" if balance["has_more"] else ""
        yield f"mode {balance['mode']}; moving {sum(moving.values())}, waiting {sum(waiting.values())}{more}"
    for reason in moving | waiting:
        counts = f"moving {moving.get(reason, 0)}, waiting {waiting.get(reason, 0)}"
        yield f"{reason}: {counts} ({REASONS.get(reason, reason)})"
    if pause is not None and (line := f"{pause['text']} {pause['remedy']}") not in problems:
        yield line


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
