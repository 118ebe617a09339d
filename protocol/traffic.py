"""Requests for the traffic that a node has served recently: by client of a topic, and by partition."""

from typing import Annotated

from .message import Many, Message, Name

RATE_WINDOW_S = 10.0
"""A rate is the average over this time, or over the time since the traffic began if that is shorter."""
BUSIEST_MAX = 100
"""The most partitions that a node reports as its busiest."""


class Rates(Message):
    """What clients write and read per second. Replication is not included."""

    records_in: float = 0.0
    bytes_in: float = 0.0
    bytes_out: float = 0.0


class ClientUsage(Message):
    """What clients have written to a topic, or read from it, on one node. ``records`` is 0 for readers."""

    records: int
    bytes: int
    records_per_s: float
    bytes_per_s: float
    first_ms: int
    last_ms: int


class TopicClient(Message):
    """A producer or reader of a topic. ``port`` is "kafka", "sdk" or "http"."""

    user: str
    client: str
    software: str
    host: str
    port: str
    usage: ClientUsage


class RoleClients(Message):
    """A topic's producers, or its readers.

    ``unlisted`` sums the clients that exceed the node's limits, and ``hidden`` those that the sender may not see.
    """

    listed: tuple[TopicClient, ...] = ()
    unlisted: ClientUsage | None = None
    hidden: ClientUsage | None = None


class TopicClients(Message):
    """The clients of one topic on one node, and the rates of its partitions there together."""

    topic: str
    rates: Rates
    producers: RoleClients
    readers: RoleClients


class TopicClientsRequest(Message, tag="topic_clients"):
    """Request the clients that have recently written or read these topics on the receiving node.

    With ``only_active``, clients without traffic in the last RATE_WINDOW_S are omitted.
    """

    topics: Annotated[tuple[Name, ...], Many]
    only_active: bool = False


class TopicClientsResponse(Message, tag="topic_clients"):
    """Response to TopicClientsRequest, without the topics that had no client.

    The node knows nothing of the time before ``since_ms``.
    """

    topics: tuple[TopicClients, ...]
    since_ms: int


class PartitionRates(Message):
    """The traffic of one partition on one node."""

    topic: str
    partition: int
    rates: Rates


class PartitionTrafficRequest(Message, tag="partition_traffic"):
    """Request the rates of the partitions on the receiving node: those of ``topic``, or the busiest if it is ""."""

    topic: Name = ""


class PartitionTrafficResponse(Message, tag="partition_traffic"):
    """Response to PartitionTrafficRequest, without idle partitions.

    ``total`` and ``active`` cover all partitions with traffic, also those beyond BUSIEST_MAX. ``cpu`` is in cores. It
    is None for a topic, and until the node has measured it.
    """

    partitions: tuple[PartitionRates, ...]
    total: Rates
    active: int
    cpu: float | None = None


def sum_rates(parts: list[Rates]) -> Rates:
    """Return the rates of several partitions or nodes together."""
    return Rates(
        sum(each.records_in for each in parts),
        sum(each.bytes_in for each in parts),
        sum(each.bytes_out for each in parts),
    )


def sum_usage(parts: list[ClientUsage]) -> ClientUsage:
    """Return the usage of several clients, or of one client on several nodes. ``parts`` must not be empty."""
    return ClientUsage(
        sum(each.records for each in parts),
        sum(each.bytes for each in parts),
        sum(each.records_per_s for each in parts),
        sum(each.bytes_per_s for each in parts),
        min(each.first_ms for each in parts),
        max(each.last_ms for each in parts),
    )


TrafficRequest = TopicClientsRequest | PartitionTrafficRequest
TrafficResponse = TopicClientsResponse | PartitionTrafficResponse
