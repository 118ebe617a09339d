"""The parts of `ottla topic show` about traffic: producers, readers, groups, the flow and a partition's keys."""

import asyncio
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import msgspec

from ottla.client.cluster.grants import Need
from ottla.client.errors import OttlaError
from ottla.common.command_errors import incomplete
from ottla.common.figures import figure_of
from ottla.common.messages import counted, eprint, visible

from ..cluster.traffic import (
    Row,
    client_cells,
    client_name,
    group_cells,
    missing_nodes,
    partition_cells,
    rate_cell,
    speed_cell,
    unless_unknown,
)
from ..output import Output, show_document, show_table, size_cell, time_cell
from ..progress import progress_json
from ..sdk import with_client

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.protocol.progress import Progress

RATES = ("records_in_per_s", "bytes_in_per_s", "bytes_out_per_s")
FLOW_TIMEOUT_S = 30.0


async def add_traffic(client: "Client", document: dict[str, Any]) -> "list[Progress]":
    """Add the rates, the clients and the groups to a topic's document, and return the groups' progress.

    What is None or may be missing is explained in ``unknown``.
    """
    from ottla.client.administration import traffic
    from ottla.protocol.progress import most_urgent_first

    cluster, unknown = client.cluster, list[str]()
    topic = await cluster.topic(document["name"])
    both = asyncio.gather(traffic.topic_clients(cluster, [topic]), traffic.topic_partitions(cluster, topic))
    report, partitions = await unless_unknown("rates, producers and readers", both, unknown) or (None, None)
    found = None if report is None else report.topics[topic.name]
    rates = {} if partitions is None else {each.partition: each for each in partitions.partitions}
    for row in document["partitions"]:
        row |= {name: getattr(rates.get(row["partition"]), name, None) for name in RATES}
    unanswered = sorted({*report.unanswered, *partitions.unanswered}) if report and partitions else []
    listed = await unless_unknown("groups", client.admin.list_progress(topic.name), unknown)
    groups = [] if listed is None else sorted(listed.progress, key=most_urgent_first)
    if listed is not None and not listed.has_all_groups:
        unknown.append("Groups may be missing, because not all coordinators have reported. See: ottla group ls")
    document |= {
        **{name: None if found is None else getattr(found.rates, name) for name in RATES},
        "producers": None if found is None else msgspec.to_builtins(found.producers),
        "readers": None if found is None else msgspec.to_builtins(found.readers),
        "groups": list(map(progress_json, groups)),
        "unanswered": unanswered,
        "unknown": unknown + missing_nodes(unanswered),
    }
    return groups


def show_traffic(document: Row, groups: "list[Progress]") -> None:
    """Print a table for each of busy partitions, producers, readers and groups that has rows, and what is unknown."""
    busy = [row for row in document["partitions"] if row["bytes_in_per_s"] or row["bytes_out_per_s"]]
    if busy:
        busy += (row for row in document["partitions"] if row["bytes_in_per_s"] is None)
        print()
        show_table([{**row, **partition_cells(row)} for row in busy], ("partition", "records/s", "in", "out"))
    for role, rates in (("producer", ("records/s", "bytes/s")), ("reader", ("bytes/s",))):
        rows = [
            {
                **client_cells(row, is_partial=bool(document["unanswered"])),
                role: client_name(row),
                "last_seen": time_cell(row["last_ms"]),
            }
            for row in document[f"{role}s"] or ()
        ]
        if rows:
            print()
            show_table(rows, (role, "user", "host", "port", *rates, "total", "last_seen"), ("port", "total"))
    if groups:
        print()
        rows = [{**group_cells(each), "group": each.group, "kind": each.kind} for each in groups]
        show_table(rows, ("group", "kind", "lag", "reads/s", "progress"), ("kind", "reads/s"))
    warnings = [f"{row['group']}: {text}" for row in document["groups"] for text in row["warnings"]]
    for line in (*warnings, *document["unknown"]):
        eprint(line)


# --- frequent keys ----------------------------------------------------------------------------------------------------


def show_keys(servers: str, name: str, partition: int, output: Output) -> None:
    """Print the most frequent keys among a partition's newest records."""
    from ottla.client.reports.frequent_keys import frequent_keys

    sample = with_client(
        servers,
        lambda client: frequent_keys(client, name, partition),
        needs=[Need("read", "topic", name)],
    )
    if output is not Output.table:
        show_document(msgspec.to_builtins(sample), output)
        return
    if sample.first_ms is None or sample.last_ms is None:
        eprint(f"{name}-{partition} has no records{' at its newest offsets' if sample.limited_by else ''}.")
        return
    print(
        f"{'The newest' if sample.limited_by else 'All'} {counted(sample.records, 'record')} of {name}-{partition}, "
        f"with {counted(sample.distinct, 'distinct key')}: offsets {sample.first_offset} to {sample.last_offset}, "
        f"from {time_cell(sample.first_ms)} to {time_cell(sample.last_ms)}."
    )
    rows = [
        {
            "key": "(no key)" if each.key is None else each.key + "..." * each.is_cut,
            "format": each.format if each.schema_id is None else f"schema {each.schema_id}",
            "records": each.records,
            "share": f"{100 * each.records / sample.records:.1f} %",
            "size": size_cell(each.bytes),
        }
        for each in sample.keys
    ]
    show_table(rows, ("key", "format", "records", "share", "size"))


# --- the flow ---------------------------------------------------------------------------------------------------------


def show_flow(servers: str, name: str, output: Output) -> None:
    """Print what writes to a topic and what reads it, as the console draws it."""
    flow = with_client(servers, lambda client: _fetch_flow(client, name), needs=[Need("describe", "topic", name)])
    if output is Output.table:
        for line in _flow_lines(flow):
            print(visible(line))
    else:
        show_document(flow, output)
    if unknown := flow["unknown"] + missing_nodes(each["node"] for each in flow["unanswered"]):
        raise incomplete(" ".join(unknown))


async def _fetch_flow(client: "Client", name: str) -> Any:
    """Get the flow from the REST API of a node, which has read the state of applications and connectors."""
    import aiohttp

    from ottla.client.cluster.tls import scheme_of
    from ottla.protocol.addresses import Address

    cluster = client.cluster
    topic = await cluster.current_topic(name)
    problem = "no node is running"
    connector = aiohttp.TCPConnector(ssl=cluster.tls or True)
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(FLOW_TIMEOUT_S), connector=connector) as session:
        for address in [Address(each.host, each.port) for each in cluster.brokers.values() if not each.fenced]:
            url = f"{scheme_of(cluster.tls)}://{address}/v1/topics/{topic.name}/flow"
            try:
                async with session.get(url, headers=await cluster.authorization(address)) as response:
                    if response.status == 200:
                        return await response.json()
                    is_old = response.status == 404
                    problem = "the cluster's release is too old" if is_old else f"{address} responds {response.status}"
            except (aiohttp.ClientError, OttlaError, TimeoutError) as error:
                problem = f"{address}: {str(error) or 'it did not answer in time'}"
    raise incomplete(f"the flow around {name} is unknown: {problem.rstrip('.')}.")


def _flow_lines(flow: Row) -> Iterator[str]:
    least = "at least " * bool(flow["unanswered"])
    for row in flow["producers"]:
        user = "" if row["user"] in ("", "ANONYMOUS") else f"{row['user']} at "
        rates = f"{rate_cell(row['records_per_s'], least)} records/s, {speed_cell(row['bytes_per_s'])}"
        origin = f" ({user}{row['host']})" if row["host"] else ""
        yield f"producer {client_name(row)}{origin}: {rates}"
    for row in flow["sources"]:
        yield f"source connector {row['connector']}: {row['state'].lower()}"
    for row in flow["upstream"]:
        yield f"application {row['application']}: {row['state']}, lag {_lag_text(row)}"
        yield from (f"  <- {_topic_line(each)}" for each in row["topics"])
    yield f"-> {_topic_line(flow)}"
    for row in flow["groups"]:
        yield f"   -> {'queue' if row['kind'] == 'queue' else 'group'} {row['group']}: {_progress(row)}"
    for row in flow["downstream"]:
        yield f"   -> application {row['application']}: {row['state']}, {_progress(row['progress'])}"
        yield from (f"      -> {_topic_line(each)}" for each in row["topics"])
    for row in flow["sinks"]:
        yield f"   -> sink connector {row['connector']}: {row['state'].lower()}, {_progress(row['progress'])}"


def _topic_line(row: Row) -> str:
    cells = partition_cells(row)
    rates = f"in {cells['records/s']} records/s, {cells['in']}, out {cells['out']}"
    return f"topic {row['topic']}: {'rates unknown' if row['bytes_in_per_s'] is None else rates}"


def _lag_text(row: Row) -> str:
    return figure_of(row["lag"], row.get("lag_bound", "at-least" if row.get("unknown") else "exact")).text()


def _progress(progress: Row | None) -> str:
    if progress is None or progress["status"] == "unknown":
        return "lag unknown"
    since = "" if progress["since_ms"] is None else f" since {time_cell(progress['since_ms'])}"
    return f"lag {_lag_text(progress)}, {progress['summary']}{since}"
