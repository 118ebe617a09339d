"""REST handlers for who writes and reads a topic, and for what makes a node or a partition hot."""

from functools import partial
from typing import Annotated

import msgspec

from ottla.client.administration import traffic
from ottla.client.administration.traffic import NodeTraffic, PartitionTraffic, TrafficRates
from ottla.client.consume.ranges import FETCH_BYTES
from ottla.client.reports.frequent_keys import (
    BYTES_MAX,
    RECORDS_DEFAULT,
    RECORDS_MAX,
    KeySample,
    frequent_keys,
)
from ottla.log.model import BrokerId
from ottla.protocol.traffic import RATE_WINDOW_S

from ..local_logs import local_logs
from ..memory import DecodedBatches, request_memory
from ..read_options import PARTITION_MAX, whole
from .cluster import Nothing
from .context import RestContext, not_found
from .documents import Unanswered
from .flow import TopicFlow, flow_around, unanswered_of

ALL_NODES = "all"


class TopicClientList(TrafficRates, kw_only=True):
    """A topic's rates, and its producers and readers, busiest first. Rates are averages of ``window_s``.

    A node forgets its clients when it stops; all nodes that responded have run since ``since_ms``. If any is
    ``unanswered``, clients may be missing, and their figures are lower bounds. ``now_ms`` is the cluster's time.
    """

    producers: list[traffic.ClientTraffic]
    readers: list[traffic.ClientTraffic]
    window_s: float
    since_ms: int | None
    now_ms: int
    unanswered: list[Unanswered]


class PartitionTrafficList(msgspec.Struct, kw_only=True):
    """The rates of a topic's partitions, as averages of ``window_s``."""

    partitions: list[PartitionTraffic]
    window_s: float
    unanswered: list[Unanswered]


class NodeTrafficList(PartitionTrafficList, kw_only=True):
    """The rates of nodes, and of their busiest partitions."""

    nodes: list[NodeTraffic]


class SampleQuery(msgspec.Struct, forbid_unknown_fields=True):
    """The query for a partition's most frequent keys. ``records`` limits the sample."""

    records: Annotated[int, msgspec.Meta(ge=1, le=RECORDS_MAX)] = RECORDS_DEFAULT


async def list_topic_clients(context: RestContext, query: Nothing, *, topic: str) -> TopicClientList:
    """List a topic's recent producers and readers."""
    cluster = (await context.client()).cluster
    report = await traffic.topic_clients(cluster, [await cluster.current_topic(topic)])
    found = report.topics[topic]
    return TopicClientList(
        **msgspec.structs.asdict(found.rates),
        producers=found.producers,
        readers=found.readers,
        window_s=RATE_WINDOW_S,
        since_ms=report.since_ms,
        now_ms=cluster.clock.now_ms(),
        unanswered=unanswered_of(report.unanswered),
    )


async def show_flow(context: RestContext, query: Nothing, *, topic: str) -> TopicFlow:
    """Return the flow around a topic: its producers, groups, queues, Streams applications and connectors."""
    return await flow_around(context, topic)


async def list_topic_traffic(context: RestContext, query: Nothing, *, topic: str) -> PartitionTrafficList:
    """List the rates of a topic's partitions."""
    cluster = (await context.client()).cluster
    partitions, _, unanswered = await traffic.topic_partitions(cluster, await cluster.current_topic(topic))
    return PartitionTrafficList(partitions=partitions, window_s=RATE_WINDOW_S, unanswered=unanswered_of(unanswered))


async def list_node_traffic(context: RestContext, query: Nothing, *, node: str) -> NodeTrafficList:
    """List the rates, the CPU use and the busiest partitions of a node, or of each if the node is "all"."""
    only = None if node == ALL_NODES else BrokerId(whole(node, "the node", PARTITION_MAX))
    cluster = (await context.client()).cluster
    await cluster.refresh_brokers()
    if only is not None and only not in cluster.brokers:
        raise not_found(f"the cluster has no node {only}", "/v1/cluster")
    partitions, nodes, unanswered = await traffic.busiest_partitions(cluster, only)
    return NodeTrafficList(
        nodes=nodes,
        partitions=partitions,
        window_s=RATE_WINDOW_S,
        unanswered=unanswered_of(unanswered),
    )


async def list_frequent_keys(context: RestContext, query: SampleQuery, *, topic: str, partition: str) -> KeySample:
    """Sample a partition's newest records, and list their most frequent keys."""
    number = whole(partition, "the partition", PARTITION_MAX)
    client = await context.client()
    with DecodedBatches() as batches:  # at worst, all sampled bytes are keys
        sample = partial(frequent_keys, client, topic, number, query.records, batches, local_logs(topic))
        return await request_memory().read(BYTES_MAX + 2 * FETCH_BYTES, sample)
