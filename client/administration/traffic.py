"""Asks all nodes for their recent traffic, and combines the responses: by client of a topic, and by partition.

A node knows only what it has served itself. So every result names the nodes whose part is missing.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

import msgspec

from ottla.common.scheduling import in_turns
from ottla.log.model import BrokerId
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.requests import ErrorResponse, Request
from ottla.protocol.traffic import (
    BUSIEST_MAX,
    ClientUsage,
    PartitionTrafficRequest,
    PartitionTrafficResponse,
    Rates,
    RoleClients,
    TopicClients,
    TopicClientsRequest,
    TopicClientsResponse,
    sum_rates,
    sum_usage,
)

from ..cluster.metadata import Cluster
from ..errors import NotAuthorized, OttlaError, error_for

TIMEOUT_S = 2.0
DOWN = "it is down"
TOPICS_AT_ONCE = 20


class ClientTraffic(msgspec.Struct, kw_only=True):
    """What a client has written to a topic, or read from it, between ``first_ms`` and ``last_ms``.

    ``port`` is kafka, sdk or http. ``records`` and ``records_per_s`` are null for readers, which get whole batches.
    ``sum_of`` is null for a single client. A row that sums several has "unlisted" for those beyond the nodes' limits,
    or "hidden" for those that the caller may not see, and its names are empty.
    """

    user: str = ""
    client: str = ""
    software: str = ""
    host: str = ""
    port: str = ""
    records_per_s: float | None
    bytes_per_s: float
    records: int | None
    bytes: int
    first_ms: int
    last_ms: int
    sum_of: str | None = None


class TrafficRates(msgspec.Struct, kw_only=True):
    """What clients write and read per second, without replication. Null means unknown."""

    records_in_per_s: float | None = None
    bytes_in_per_s: float | None = None
    bytes_out_per_s: float | None = None


class PartitionTraffic(TrafficRates, kw_only=True):
    """The rates of a partition. ``node`` is its leader in a topic's list, and the serving node in a list of nodes."""

    topic: str
    partition: int
    node: int | None


class NodeTraffic(TrafficRates, kw_only=True):
    """The rates of a node, its CPU use in percent of a core, and the number of its partitions with traffic."""

    node: int
    cpu_percent: float | None = None
    active_partitions: int | None = None


class TopicTraffic(NamedTuple):
    """A topic's clients, busiest first. Its ``rates`` are unknown if the leader of a partition has not responded."""

    rates: TrafficRates
    producers: list[ClientTraffic]
    readers: list[ClientTraffic]


class ClientsReport(NamedTuple):
    """The clients of topics. Each responding node has run since ``since_ms``, or longer.

    ``unanswered`` has the problem of each node whose clients are missing. The figures are then lower bounds.
    """

    topics: dict[str, TopicTraffic]
    since_ms: int | None
    unanswered: dict[BrokerId, str]


class PartitionsReport(NamedTuple):
    """The rates of partitions, and of the nodes if the report is not about one topic."""

    partitions: list[PartitionTraffic]
    nodes: list[NodeTraffic]
    unanswered: dict[BrokerId, str]


async def topic_clients(
    cluster: Cluster, topics: Sequence[TopicMetadata], *, only_active: bool = False
) -> ClientsReport:
    """Return the recent producers and readers of these topics. Raises NotAuthorized."""
    request = TopicClientsRequest(tuple(topic.name for topic in topics), only_active)
    responses, unanswered = await _ask(cluster, request, TopicClientsResponse, _nodes_of(cluster, topics))
    parts: defaultdict[str, list[TopicClients]] = defaultdict(list)
    for response in responses.values():
        for each in response.topics:
            parts[each.topic].append(each)
    found = {}
    async for some in in_turns(topics, TOPICS_AT_ONCE):
        for topic in some:
            own, is_known = parts[topic.name], all(state.leader in responses for state in topic.partitions)
            found[topic.name] = TopicTraffic(
                TrafficRates(**_rates(sum_rates([each.rates for each in own]) if is_known else None)),
                _merged([each.producers for each in own], has_records=True),
                _merged([each.readers for each in own], has_records=False),
            )
    return ClientsReport(found, max((each.since_ms for each in responses.values()), default=None), unanswered)


async def topic_partitions(cluster: Cluster, topic: TopicMetadata) -> PartitionsReport:
    """Return the rates of a topic's partitions, in their order. Raises NotAuthorized."""
    request = PartitionTrafficRequest(topic.name)
    responses, unanswered = await _ask(cluster, request, PartitionTrafficResponse, _nodes_of(cluster, [topic]))
    parts: defaultdict[int, list[Rates]] = defaultdict(list)
    for response in responses.values():
        for each in response.partitions:
            parts[each.partition].append(each.rates)
    rows = [
        PartitionTraffic(
            topic=topic.name,
            partition=state.partition,
            node=state.leader,
            **_rates(sum_rates(parts[state.partition]) if state.leader in responses else None),
        )
        async for some in in_turns(topic.partitions)
        for state in some
    ]
    return PartitionsReport(rows, [], unanswered)


async def busiest_partitions(cluster: Cluster, node: BrokerId | None = None) -> PartitionsReport:
    """Return the rates of one node or of all, and of their BUSIEST_MAX partitions with the most bytes in and out.

    Raises NotAuthorized.
    """
    nodes = sorted(cluster.brokers) if node is None else [node]
    responses, unanswered = await _ask(cluster, PartitionTrafficRequest(), PartitionTrafficResponse, nodes)
    partitions = [
        PartitionTraffic(topic=each.topic, partition=each.partition, node=number, **_rates(each.rates))
        for number, response in responses.items()
        for each in response.partitions
    ]
    partitions.sort(key=lambda row: (-(row.bytes_in_per_s or 0) - (row.bytes_out_per_s or 0), row.topic, row.partition))
    return PartitionsReport(partitions[:BUSIEST_MAX], [_node(each, responses.get(each)) for each in nodes], unanswered)


def _node(node: BrokerId, response: PartitionTrafficResponse | None) -> NodeTraffic:
    if response is None:
        return NodeTraffic(node=node)
    cpu_percent = None if response.cpu is None else round(100 * response.cpu, 1)
    return NodeTraffic(node=node, cpu_percent=cpu_percent, active_partitions=response.active, **_rates(response.total))


def _rates(rates: Rates | None) -> Mapping[str, float]:
    if rates is None:
        return {}
    return {f"{name}_per_s": round(float(getattr(rates, name)), 2) for name in Rates.__struct_fields__}


def _merged(parts: Sequence[RoleClients], *, has_records: bool) -> list[ClientTraffic]:
    """Sum each client's usage on all nodes. The busiest come first, then the most recent, then the sums of others."""

    def row(usages: list[ClientUsage], **names: str) -> ClientTraffic:
        usage = sum_usage(usages)
        return ClientTraffic(
            records_per_s=round(usage.records_per_s, 2) if has_records else None,
            bytes_per_s=round(usage.bytes_per_s, 2),
            records=usage.records if has_records else None,
            bytes=usage.bytes,
            first_ms=usage.first_ms,
            last_ms=usage.last_ms,
            **names,
        )

    fields = ("user", "client", "software", "host", "port")
    by_name: defaultdict[tuple[str, ...], list[ClientUsage]] = defaultdict(list)
    for part in parts:
        for each in part.listed:
            by_name[each.user, each.client, each.software, each.host, each.port].append(each.usage)
    rows = [row(usages, **dict(zip(fields, name, strict=True))) for name, usages in by_name.items()]
    rows.sort(key=lambda each: (-each.bytes_per_s, -each.last_ms))
    for reason in ("hidden", "unlisted"):
        if usages := [usage for part in parts if (usage := getattr(part, reason)) is not None]:
            rows.append(row(usages, sum_of=reason))
    return rows


def _nodes_of(cluster: Cluster, topics: Iterable[TopicMetadata]) -> list[BrokerId]:
    """Return the nodes that may have clients of these topics: any running node serves HTTP for all topics."""
    with_replicas = {node for topic in topics for state in topic.partitions for node in state.replicas}
    return sorted(with_replicas | {node for node, endpoint in cluster.brokers.items() if not endpoint.fenced})


async def _ask[ResponseT](
    cluster: Cluster, request: Request, kind: type[ResponseT], nodes: Sequence[BrokerId]
) -> tuple[dict[BrokerId, ResponseT], dict[BrokerId, str]]:
    """Send a request to these nodes. Returns the responses, and the problem of each other node."""

    async def ask(node: BrokerId) -> object:
        if (endpoint := cluster.brokers.get(node)) is None or endpoint.fenced:
            return DOWN
        try:
            async with asyncio.timeout(TIMEOUT_S):
                connection = await cluster.connection(node, "main")
                return (await connection.request(request, timeout_s=TIMEOUT_S)).message
        except (OttlaError, TimeoutError) as error:
            return str(error) or "it did not answer in time"

    responses, unanswered = {}, {}
    for node, found in zip(nodes, await asyncio.gather(*map(ask, nodes)), strict=True):
        if isinstance(found, kind):
            responses[node] = found
        elif not isinstance(found, ErrorResponse):
            unanswered[node] = found if isinstance(found, str) else "it sent an unexpected response"
        elif isinstance(error := error_for(found.error, found.message, found.info), NotAuthorized):
            raise error
        else:
            unanswered[node] = str(error)
    return responses, unanswered
