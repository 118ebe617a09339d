"""Descriptions of nodes, topics and clusters, as the commands receive them."""

from typing import Any

from ottla.client.admin import ClusterDescription, NodeDescription
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import BrokerEndpoint, PartitionMetadata, TopicMetadata
from ottla.protocol.nodes import DescribeNodeResponse

VOTERS = ((1, "a", 1), (2, "b", 1), (3, "c", 1))


def node(
    number: int, *, runs: bool = True, free: int = 1 << 40, voters: Any = VOTERS, **endpoint: Any
) -> NodeDescription:
    reported = DescribeNodeResponse(number, "ready", "1", 1, 7, 1, 1, voters, 0, 0, 0, free, 1.0)  # type: ignore[arg-type]
    known = {"host": "abc"[number - 1], "port": 1, "kafka_port": 9092, "kafka_host": f"k{number}"} | endpoint
    return NodeDescription(BrokerEndpoint(number, **known), reported if runs else None, None if runs else "gone")  # type: ignore[arg-type]


def three(*nodes: NodeDescription, leader: int | None = 1) -> ClusterDescription:
    others = {each.endpoint.broker_id: each for each in nodes}
    return ClusterDescription("id", 9, 1, leader, 7, tuple(others.get(n, node(n)) for n in (1, 2, 3)))  # type: ignore[arg-type]


def topic(
    *isrs: tuple[int, ...], replicas: tuple[int, ...] = (1, 2, 3), leader: int | None = 1, **configs: str
) -> TopicMetadata:
    partitions = tuple(
        PartitionMetadata(number, leader, 4, 5, replicas, isr)  # type: ignore[arg-type]
        for number, isr in enumerate(isrs)
    )
    named = {name.replace("_", "."): value for name, value in configs.items()}
    return TopicMetadata(ErrorCode.NONE, "t", "tid", partitions, named)  # type: ignore[arg-type]
