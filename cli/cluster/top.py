"""`ottla top`: shows the load of nodes, topics, groups, partitions and clients at regular intervals."""

import asyncio
import contextlib
import json
import re
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Container, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from ottla.broker.diagnosis.findings import describe_unexamined
from ottla.client.errors import OttlaError
from ottla.common.figures import exact, figure_of
from ottla.common.messages import visible
from ottla.common.owners import STREAMS, owner_of
from ottla.protocol.addresses import Address

from ..output import Output, figure_cell, fitting, plain, show_document, show_table, size_cell, time_cell
from ..progress import progress_json
from ..sdk import describe_cluster, missing_permission, require_permission, with_client
from .problems import ask_diagnosis
from .status import cluster_text, describe_all, trouble_text, with_machine
from .traffic import client_cells, missing_nodes, partition_cells, rate_cell, speed_cell, unless_unknown

if TYPE_CHECKING:
    import aiohttp
    from rich.console import RenderableType

    from ottla.client.admin import Admin, ClusterDescription
    from ottla.client.client import Client
    from ottla.protocol.group_admin import ListedGroup
    from ottla.protocol.metadata import TopicMetadata
    from ottla.protocol.progress import Progress


# --- Samples and rates ------------------------------------------------------------------------------------------------
# Computes the rates from two samples of the cluster's counters, without network or clock.

SCRAPED = {
    "process_cpu_seconds_total": "cpu_s",
    "process_resident_memory_bytes": "memory_bytes",
    "ottla_produce_bytes_total": "bytes_in",
    'ottla_fetch_bytes_total{to="consumer"}': "bytes_out",
    'ottla_fetch_bytes_total{to="replica"}': "bytes_to_replicas",
}
REQUESTS = "ottla_request_seconds_count{"
TOPIC_BYTES = re.compile(
    r'^kafka_server_brokertopicmetrics_bytes(in|out)_total{.*topic="([^"]+)".*} (\d+)$', re.MULTILINE
)


class NodeCounters(NamedTuple):
    """The counters of a node since its start, and its memory, as its metrics report them.

    ``user_bytes_in`` and ``user_bytes_out`` leave out internal topics. They are sampled only if a streams application
    has internal topics.
    """

    cpu_s: float | None = None
    memory_bytes: float | None = None
    bytes_in: float | None = None
    bytes_out: float | None = None
    bytes_to_replicas: float | None = None
    requests: float | None = None
    user_bytes_in: float | None = None
    user_bytes_out: float | None = None


class TopicCounters(NamedTuple):
    """One sample of a topic. ``ends`` is the sum of its end offsets, or None if a leader did not respond."""

    partitions: int
    ends: int | None


class GroupCounters(NamedTuple):
    """The metrics of a consumer group. ``lag`` is None if any part of it is unknown."""

    state: str
    members: int
    lag: int | None
    progress: "Progress | None" = None


class TrafficSample(NamedTuple):
    """The rates that the nodes have measured: by topic, of the busiest partitions, and of the active clients.

    None means unknown, and ``unknown`` has the reasons. Without the ``unanswered`` nodes, rates are lower bounds.
    """

    topics: Mapping[str, Mapping[str, Any]] = {}
    partitions: list[dict[str, Any]] | None = None
    clients: list[dict[str, Any]] | None = None
    unanswered: Sequence[int] = ()
    unknown: Sequence[str] = ()


class TopSample(NamedTuple):
    """One sample of all metrics. ``status`` is the document of `ottla status`.

    ``unseen`` is the number of topics and groups that were not sampled, because there are too many. ``is_whole`` means
    that all topics were sampled.
    """

    at_s: float
    status: Mapping[str, Any]
    metrics: Mapping[int, NodeCounters]
    topics: Mapping[str, TopicCounters]
    groups: Mapping[str, GroupCounters]
    unseen: int = 0
    is_whole: bool = True
    traffic: TrafficSample = TrafficSample()
    applications: Mapping[str, str] = {}  # the owner of each internal topic of Streams


def read_metrics(exposition: str) -> NodeCounters:
    """Read the needed counters from a page of Prometheus metrics. Other lines are ignored."""
    found: dict[str, float] = {}
    for line in exposition.splitlines():
        name, _, text = line.rpartition(" ")
        field = "requests" if name.startswith(REQUESTS) else SCRAPED.get(name)
        if field is None:
            continue
        try:
            found[field] = found.get(field, 0.0) + float(text)
        except ValueError:
            continue
    return NodeCounters(**found)


def with_user_bytes(counters: NodeCounters, exposition: str, internal: Container[str]) -> NodeCounters:
    """Return ``counters`` with the bytes in and out of non-internal topics, read from the text of /metrics/kafka."""
    sums = {"in": 0, "out": 0}
    for direction, topic, count in TOPIC_BYTES.findall(exposition):
        if topic not in internal and not topic.startswith("__"):
            sums[direction] += int(count)
    return counters._replace(user_bytes_in=sums["in"], user_bytes_out=sums["out"])


def compare(before: TopSample | None, now: TopSample) -> dict[str, Any]:
    """Build the data that `ottla top` shows from two samples. Without ``before``, the rates in it are None."""
    seconds = None if before is None else max(now.at_s - before.at_s, 1e-6)
    nodes = [_node(row, before, now, seconds) for row in now.status["nodes"]]
    topics = [_topic(name, before, now, seconds) for name in now.topics]
    groups = [_group(name, before, now, seconds) for name in now.groups]
    sums = {
        "records_per_s": [topic["records_per_s"] for topic in topics if not topic["application"]]
        + [None] * (not now.is_whole),
        "in_bytes_per_s": _of_nodes("bytes_in", before, now, seconds),
        "out_bytes_per_s": _of_nodes("bytes_out", before, now, seconds),
    }
    return {
        **{name: now.status[name] for name in ("cluster_id", "name", "quorum_leader", "quorum_term", "problems")},
        **{name: now.status[name] for name in ("unexamined", "partitions", "under_replicated", "leaderless")},
        "seconds": None if seconds is None else round(seconds, 3),
        **{name: None if None in rates else _sum(rates) for name, rates in sums.items()},
        "at_least": {name: _sum(rates) for name, rates in sums.items()},
        "nodes": nodes,
        "topics": sorted(
            topics, key=lambda row: (bool(row["application"]), -(row["records_per_s"] or 0), row["topic"])
        ),
        "groups": sorted(groups, key=lambda row: (-(row["lag"] or 0), row["group"])),
        "unseen": now.unseen,
        "busiest_partitions": now.traffic.partitions,
        "clients": now.traffic.clients,
        "unanswered": list(now.traffic.unanswered),
        "unknown": list(now.traffic.unknown),
    }


def _of_nodes(counter: str, before: TopSample | None, now: TopSample, seconds: float | None) -> list[float | None]:
    """Return a byte counter's rate on each node. Prefers its ``user_`` variant, which omits internal topics."""
    rates = []
    for node in (row["node"] for row in now.status["nodes"]):
        metrics = now.metrics.get(node, NodeCounters())
        earlier = NodeCounters() if before is None else before.metrics.get(node, NodeCounters())
        field = counter if None in (earlier.user_bytes_in, metrics.user_bytes_in) else f"user_{counter}"
        rates.append(_rate(getattr(earlier, field), getattr(metrics, field), seconds))
    return rates


def _node(row: Mapping[str, Any], before: TopSample | None, now: TopSample, seconds: float | None) -> dict[str, Any]:
    metrics = now.metrics.get(row["node"], NodeCounters())
    earlier = NodeCounters() if before is None else before.metrics.get(row["node"], NodeCounters())
    return {
        "machine": row.get("machine"),
        **{
            name: row[name] for name in ("node", "address", "state", "quorum", "leads", "holds", "log_bytes", "problem")
        },
        "cpu_percent": _rate(earlier.cpu_s, metrics.cpu_s, seconds, 100.0),
        "memory_bytes": None if metrics.memory_bytes is None else int(metrics.memory_bytes),
        "in_bytes_per_s": _rate(earlier.bytes_in, metrics.bytes_in, seconds),
        "out_bytes_per_s": _rate(earlier.bytes_out, metrics.bytes_out, seconds),
        "replica_bytes_per_s": _rate(earlier.bytes_to_replicas, metrics.bytes_to_replicas, seconds),
        "requests_per_s": _rate(earlier.requests, metrics.requests, seconds),
    }


def _topic(name: str, before: TopSample | None, now: TopSample, seconds: float | None) -> dict[str, Any]:
    metrics = now.topics[name]
    earlier = None if before is None or name not in before.topics else before.topics[name].ends
    return {
        "topic": name,
        "partitions": metrics.partitions,
        "records_per_s": _rate(earlier, metrics.ends, seconds),
        "in_bytes_per_s": now.traffic.topics.get(name, {}).get("bytes_in_per_s"),
        "out_bytes_per_s": now.traffic.topics.get(name, {}).get("bytes_out_per_s"),
        "ends": metrics.ends,
        "application": now.applications.get(name),
    }


def _group(name: str, before: TopSample | None, now: TopSample, seconds: float | None) -> dict[str, Any]:
    metrics = now.groups[name]
    earlier = None if before is None or name not in before.groups else before.groups[name].lag
    change, progress = None, metrics.progress
    if progress is not None and progress.read_per_s is not None and progress.written_per_s is not None:
        change = round(progress.written_per_s - progress.read_per_s, 1)  # the lag may be measured less often than this
    elif seconds is not None and earlier is not None and metrics.lag is not None:
        change = round((metrics.lag - earlier) / seconds, 1)
    return {"group": name, **metrics._asdict(), "lag_change_per_s": change, "progress": progress_json(progress)}


def _rate(earlier: float | None, now: float | None, seconds: float | None, scale: float = 1.0) -> float | None:
    """Return a counter's change per second, or None if unknown. A counter that has decreased (a restart) gives 0."""
    if earlier is None or now is None or seconds is None:
        return None
    return round(scale * max(0.0, now - earlier) / seconds, 1)


def _sum(rates: Any) -> float | None:
    known = [rate for rate in rates if rate is not None]
    return round(sum(known), 1) if known else None


# --- Display ----------------------------------------------------------------------------------------------------------
# Shows the updates: fitted to a terminal, or as lines of text.

NODES = ("node", "address", "state", "quorum", "leads", "holds", "cpu", "memory", "log", "in", "out", "requests/s")
SPARE = ("holds", "log", "quorum", "requests/s", "memory", "leads", "state")
TOPICS = ("topic", "partitions", "records/s", "in", "out", "ends")
GROUPS = ("group", "state", "members", "lag", "change/s", "progress")
PARTITIONS = ("partition", "node", "records/s", "in", "out")
CLIENTS = ("client", "role", "topic", "user", "host", "records/s", "bytes/s")
TEXT_COLUMNS = ("address", "machine", "state", "quorum", "topic", "group", "progress", "partition", *CLIENTS[:-2])
LINES_OF_TABLE, LINES_BELOW = 2, 2
"""Lines of the screen that a table's heading needs, and that the last lines need."""


def heading(document: Mapping[str, Any]) -> list[str]:
    """Return the summary lines above the tables: the cluster's state, throughput and problems."""
    leader = document["quorum_leader"]
    quorum = "no quorum leader" if leader is None else f"quorum leader n{leader}, term {document['quorum_term']}"

    def total(name: str, cell: Callable[[float | None, str], str]) -> str:
        return cell(document["at_least"][name], "at least " * (document[name] is None))

    return [
        f"cluster {cluster_text(document)}   {quorum}   partitions {document['partitions']}, {trouble_text(document)}",
        f"in {total('in_bytes_per_s', speed_cell)}, {total('records_per_s', rate_cell)} records/s   "
        f"out {total('out_bytes_per_s', speed_cell)}",
        *(f"problem: {problem}" for problem in document["problems"]),
        *([f"not examined: {describe_unexamined(document['unexamined'])}"] if document["unexamined"] else []),
        *map(visible, document["unknown"]),
    ]


def parts(document: Mapping[str, Any]) -> list[tuple[Sequence[str], list[dict[str, Any]]]]:
    """Return columns and rows of the tables: nodes, topics, groups, the busiest partitions, and clients."""
    nodes = [
        {
            **node,
            "cpu": None if node["cpu_percent"] is None else f"{node['cpu_percent']:.1f} %",
            "memory": size_cell(node["memory_bytes"]),
            "log": size_cell(node["log_bytes"]),
            "in": speed_cell(node["in_bytes_per_s"]),
            "out": speed_cell(node["out_bytes_per_s"]),
            "requests/s": rate_cell(node["requests_per_s"]),
        }
        for node in document["nodes"]
    ]
    topics = [
        {
            **topic,
            "topic": topic["topic"] + (" (internal)" if topic["application"] else ""),
            "records/s": rate_cell(topic["records_per_s"]),
            "in": speed_cell(topic["in_bytes_per_s"]),
            "out": speed_cell(topic["out_bytes_per_s"]),
        }
        for topic in document["topics"]
    ]
    groups = [
        {**group, "change/s": group["lag_change_per_s"], **_progress_cells(group)} for group in document["groups"]
    ]
    partitions = [
        {**row, **partition_cells(row), "partition": f"{row['topic']}-{row['partition']}"}
        for row in document["busiest_partitions"] or ()
    ]
    clients = [
        {**row, **client_cells(row, is_partial=bool(document["unanswered"]))} for row in document["clients"] or ()
    ]
    return [
        (with_machine(NODES, nodes), nodes),
        (TOPICS, topics),
        (GROUPS, groups),
        (PARTITIONS, partitions),
        (CLIENTS, clients),
    ]


def _progress_cells(group: Mapping[str, Any]) -> dict[str, Any]:
    lag, progress = group["lag"], group["progress"]
    if progress is None:
        return {"lag": figure_cell(exact(lag))}
    lag = figure_cell(figure_of(progress["lag"], progress["lag_bound"]))
    since = "" if progress["since_ms"] is None else f" since {time_cell(progress['since_ms'])}"
    return {"lag": lag, "progress": " ".join([f"{progress['summary']}{since}.", *progress["warnings"]]).rstrip(".")}


def show_plain(document: Mapping[str, Any]) -> None:
    """Print the whole document as lines, for files and pipes."""
    for line in heading(document):
        print(line)
    for columns, rows in parts(document):
        if rows:
            print()
            show_table(rows, columns)
    if document["unseen"]:
        print(f"\ntopics and groups not shown: {document['unseen']}")
    print("---", flush=True)


def paint(document: Mapping[str, Any], height: int, width: int) -> "RenderableType":
    """Return as much of the document as fits on the screen: all nodes, then the other tables in equal parts."""
    from rich.console import Group
    from rich.text import Text

    lines: list[RenderableType] = [Text(line, no_wrap=True, overflow="ellipsis") for line in heading(document)]
    (node_columns, nodes), *others = parts(document)
    tables = sum(bool(rows) for _, rows in others) + 1
    free_lines = height - len(nodes) - len(lines) - tables * LINES_OF_TABLE - LINES_BELOW
    counts = _shares([len(rows) for _, rows in others], max(2, free_lines))
    hidden = document["unseen"] + len(document["topics"]) + len(document["groups"]) - sum(counts[:2])
    cut = [(columns, rows[:count]) for (columns, rows), count in zip(others, counts, strict=True)]
    for columns, rows in ((fitting(nodes, node_columns, SPARE, width), nodes), *cut):
        if rows:
            lines += [Text(), _table(columns, rows)]
    if hidden:
        lines.append(Text(f"topics and groups not shown: {hidden}", style="dim"))
    return Group(*lines, Text("Ctrl-C ends", style="dim"))


def _shares(wanted: Sequence[int], lines: int) -> list[int]:
    """Divide lines equally among tables. Those that a short table does not need go to the others."""
    shares = [0] * len(wanted)
    for left, at in zip(range(len(wanted), 0, -1), sorted(range(len(wanted)), key=wanted.__getitem__), strict=True):
        shares[at] = min(wanted[at], lines // left)
        lines -= shares[at]
    return shares


def _table(columns: Sequence[str], rows: Sequence[Mapping[str, Any]]) -> "RenderableType":
    from rich.table import Table

    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in columns:
        table.add_column(column.upper(), justify="left" if column in TEXT_COLUMNS else "right", no_wrap=True)
    for row in rows:
        table.add_row(*(plain(row[column]) for column in columns))
    return table


# --- The command ------------------------------------------------------------------------------------------------------

TOPICS_MAX = 200
GROUPS_MAX = 50
"""So many are sampled at each update: the busiest topics, and the groups that need attention most."""
PARTITIONS_MAX, CLIENTS_MAX = 20, 50
"""So many of the busiest are shown."""
AT_ONCE = 8
SCRAPE_TIMEOUT_S = 2.0
OFFSETS_TIMEOUT_S = 2.0


def top(servers: str, interval_s: float, iterations: int | None, output: Output) -> None:
    """Show the load of the cluster every ``interval_s`` seconds, ``iterations`` times or until Ctrl-C.

    A terminal shows only the newest update; files and pipes get all. For JSON and YAML, ``iterations`` defaults to 1.
    """
    if output is not Output.table and iterations is None:
        iterations = 1

    async def work(client: "Client") -> None:
        documents = _documents(client, interval_s, at_once=output is Output.table)
        shown = 0
        async with contextlib.aclosing(documents), _screen(output) as show:
            async for document in documents:
                show(document)
                shown += 1
                if shown == iterations:
                    break
        await require_permission(client, "describe", "topic")

    with_client(servers, work)


@contextlib.asynccontextmanager
async def _screen(output: Output) -> AsyncIterator[Callable[[dict[str, Any]], None]]:
    """Yield the function that shows an update. The terminal's former content returns when the block ends."""
    if output is not Output.table:
        yield lambda document: _show_at_once(document, output)
    elif not sys.stdout.isatty():
        yield show_plain
    else:
        from rich.console import Console
        from rich.live import Live

        console = Console(markup=False, highlight=False, emoji=False)
        with Live(console=console, screen=True, auto_refresh=False) as live:
            yield lambda document: live.update(paint(document, console.height, console.width), refresh=True)


def _show_at_once(document: dict[str, Any], output: Output) -> None:
    show_document(document, output)
    sys.stdout.flush()


async def _documents(client: "Client", interval_s: float, *, at_once: bool) -> AsyncGenerator[dict[str, Any]]:
    """Yield an update for `ottla top` every ``interval_s``. With ``at_once``, first yield one without rates."""
    import aiohttp

    timeout = aiohttp.ClientTimeout(connect=SCRAPE_TIMEOUT_S, sock_read=SCRAPE_TIMEOUT_S)
    connector = aiohttp.TCPConnector(ssl=client.cluster.tls or True)
    async with aiohttp.ClientSession(timeout=timeout, connector=connector) as session:
        before = await _take_sample(client, session)
        if at_once:
            yield compare(None, before)
        while True:
            await asyncio.sleep(interval_s)
            now = await _take_sample(client, session)
            yield compare(before, now)
            before = now


async def _take_sample(client: "Client", session: "aiohttp.ClientSession") -> TopSample:
    """Sample the cluster's metrics, leaving out nodes that do not respond. Raises OttlaError if none does."""
    cluster, topics = await asyncio.gather(describe_cluster(client), client.admin.list_topics())
    named = sorted((topic for topic in topics if not topic.name.startswith("__")), key=lambda topic: topic.name)
    by_name = {topic.name: topic for topic in named}
    internal = {name: it.name for name in by_name if (it := owner_of(name, by_name)) and it.kind == STREAMS}
    get = partial(_get, client, session, cluster)
    sampled = named if len(named) <= TOPICS_MAX else await _busiest(get, named)
    unknown: list[str] = []
    metrics, ends, (groups, unseen), traffic, diagnosis = await asyncio.gather(
        _scrape_all(client, session, cluster, internal),
        _ends(client, sampled),
        _groups(client.admin, get, unknown),
        _traffic(client, sampled),
        ask_diagnosis(client, cluster),
    )
    return TopSample(
        client.cluster.clock.monotonic(),
        describe_all(
            cluster, topics, diagnosis, sees_all=await missing_permission(client, "describe", "topic") is None
        ),
        metrics,
        ends,
        groups,
        unseen + len(named) - len(sampled),
        is_whole=len(named) == len(sampled),
        traffic=traffic._replace(unknown=[*traffic.unknown, *unknown]),
        applications=internal,
    )


async def _traffic(client: "Client", topics: "list[TopicMetadata]") -> TrafficSample:
    """Ask the nodes for the rates and the active clients of these topics, and for the busiest partitions."""
    from ottla.client.administration.traffic import busiest_partitions, topic_clients

    unknown: list[str] = []
    asked = topic_clients(client.cluster, topics, only_active=True)
    if (report := await unless_unknown("rates of clients and partitions", asked, unknown)) is None:
        return TrafficSample(unknown=unknown)
    busiest = await unless_unknown("busiest partitions", busiest_partitions(client.cluster), unknown)
    clients = [
        {"topic": name, "role": role, **msgspec.to_builtins(each)}
        for name, found in report.topics.items()
        for role, rows in (("producer", found.producers), ("reader", found.readers))
        for each in rows
    ]
    return TrafficSample(
        {name: msgspec.to_builtins(found.rates) for name, found in report.topics.items()},
        None if busiest is None else msgspec.to_builtins(busiest.partitions[:PARTITIONS_MAX]),
        sorted(clients, key=lambda row: -row["bytes_per_s"])[:CLIENTS_MAX],
        sorted(report.unanswered),
        unknown + missing_nodes(report.unanswered),
    )


async def _get(client: "Client", session: "aiohttp.ClientSession", cluster: "ClusterDescription", path: str) -> Any:
    """Return the JSON response to a GET of ``path`` from the first responding node, or {} if that fails."""
    urls, headers = await _node_urls(client, cluster)
    page = await _scrape(session, next(iter(urls.values())) + path, headers) if urls else None
    return json.loads(page or "{}")


async def _busiest(get: Callable[[str], Awaitable[Any]], topics: "list[TopicMetadata]") -> "list[TopicMetadata]":
    """Return TOPICS_MAX of the topics, preferring those for which the REST API reports the highest record rates."""
    page = await get(f"/v1/topics?sort=-records_per_s&limit={TOPICS_MAX}")
    busy = {row["topic"] for row in page.get("topics", ()) if row["records_per_s"]}
    return sorted(topics, key=lambda topic: topic.name not in busy)[:TOPICS_MAX]


async def _node_urls(client: "Client", cluster: "ClusterDescription") -> tuple[dict[int, str], dict[str, str]]:
    """Return the URL of each node that responds, and the HTTP headers that authorize a request."""
    from ottla.client.cluster.tls import scheme_of

    scheme = scheme_of(client.cluster.tls)
    endpoints = [node.endpoint for node in cluster.nodes if node.details is not None]
    addresses = {node.broker_id: Address(node.host, node.port) for node in endpoints}
    headers = await client.cluster.authorization(next(iter(addresses.values()))) if addresses else {}
    return {node: f"{scheme}://{address}" for node, address in addresses.items()}, headers


async def _scrape_all(
    client: "Client", session: "aiohttp.ClientSession", cluster: "ClusterDescription", internal: Container[str]
) -> dict[int, NodeCounters]:
    urls, headers = await _node_urls(client, cluster)

    async def sample_node(url: str) -> NodeCounters | None:
        if (page := await _scrape(session, f"{url}/metrics", headers)) is None:
            return None
        by_topic = await _scrape(session, f"{url}/metrics/kafka", headers) if internal else None
        return read_metrics(page) if by_topic is None else with_user_bytes(read_metrics(page), by_topic, internal)

    pages = await _few_at_once(urls.values(), sample_node)
    return {node: metrics for node, metrics in zip(urls, pages, strict=True) if metrics is not None}


async def _scrape(session: "aiohttp.ClientSession", url: str, headers: dict[str, str]) -> str | None:
    import aiohttp

    try:
        async with session.get(url, headers=headers) as response:
            return await response.text() if response.status == 200 else None
    except aiohttp.ClientError, TimeoutError, UnicodeDecodeError:
        return None


async def _ends(client: "Client", topics: "list[TopicMetadata]") -> dict[str, TopicCounters]:
    """Return each topic's partition count and sum of end offsets. The sum is None if a leader does not respond."""
    from ottla.client.consume.offsets import list_offsets
    from ottla.protocol.offsets import LATEST, OffsetResult

    await client.cluster.refresh(topic.name for topic in topics)

    async def sample_topic(topic: "TopicMetadata") -> TopicCounters:
        numbers = [state.partition for state in topic.partitions]
        assert topic.topic_id is not None
        responses = await list_offsets(client.cluster, topic.topic_id, numbers, LATEST, timeout_s=OFFSETS_TIMEOUT_S)
        offsets = [response.offset for response in responses.values() if isinstance(response, OffsetResult)]
        known = [offset for offset in offsets if offset is not None]
        return TopicCounters(len(numbers), sum(known) if len(known) == len(numbers) else None)

    return dict(zip([topic.name for topic in topics], await _few_at_once(topics, sample_topic), strict=True))


async def _groups(
    admin: "Admin", get: Callable[[str], Awaitable[Any]], unknown: list[str]
) -> tuple[dict[str, GroupCounters], int]:
    """Return the progress of up to GROUPS_MAX groups by name, and how many groups were left out."""
    from ottla.protocol.progress import totals_by_group

    both = await unless_unknown("groups", asyncio.gather(admin.list_groups(), admin.list_progress()), unknown)
    if both is None:
        return {}, 0
    listed, reported = both[0].groups, {each.group: each for each in totals_by_group(both[1].progress)}
    if both[0].unanswered:
        unknown.append("Groups may be missing, because not all coordinators have responded.")
    order = list(reported)
    ranks = {name: rank for rank, name in enumerate(order)}

    async def counters(group: "ListedGroup") -> GroupCounters:
        try:
            progress = reported.get(group.group_id) or (await admin.describe_group(group.group_id)).progress
        except OttlaError:
            return GroupCounters(group.state, group.members, None)
        return GroupCounters(group.state, group.members, 0 if progress is None else progress.known_lag, progress)

    sampled = sorted(listed, key=lambda group: ranks.get(group.group_id, len(ranks)))[:GROUPS_MAX]
    found = await _few_at_once(sampled, counters)
    return {group.group_id: each for group, each in zip(sampled, found, strict=True)}, len(listed) - len(sampled)


async def _few_at_once[T, R](of: Iterable[T], ask: "Callable[[T], Awaitable[R]]") -> list[R]:
    turn = asyncio.Semaphore(AT_ONCE)

    async def one(each: T) -> R:
        async with turn:
            return await ask(each)

    return await asyncio.gather(*(one(each) for each in of))
