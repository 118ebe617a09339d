"""Requests for the traffic that a node has served recently: by client of a topic, and by partition."""

from .message import Message, Name


class TopicClientsRequest(Message, tag="topic_clients"):
    """Request the clients that have recently written or read a topic on the receiving node."""

    topics: tuple[Name, ...]


class TopicClientsResponse(Message, tag="topic_clients"):
    """Response to TopicClientsRequest."""


class PartitionTrafficRequest(Message, tag="partition_traffic"):
    """Request the rates of the partitions on the receiving node: those of ``topic``, or the busiest if it is ""."""

    topic: Name = ""


class PartitionTrafficResponse(Message, tag="partition_traffic"):
    """Response to PartitionTrafficRequest."""


TrafficRequest = TopicClientsRequest | PartitionTrafficRequest
TrafficResponse = TopicClientsResponse | PartitionTrafficResponse
