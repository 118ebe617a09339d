"""Handles the requests for a node's recent traffic."""

from ottla.protocol.requests import Response
from ottla.protocol.traffic import PartitionTrafficResponse, TopicClientsResponse

from .handlers import Call


async def topic_clients(call: Call) -> Response:
    return TopicClientsResponse()


async def partition_traffic(call: Call) -> Response:
    return PartitionTrafficResponse()
