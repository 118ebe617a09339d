"""Asks nodes in which log directories their replicas are, and which of these move to another one."""

import asyncio
from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple

from ottla.client.administration.permissions import is_unknown_request
from ottla.client.errors import OttlaError
from ottla.log.model import TopicPartitionKey

if TYPE_CHECKING:
    from ottla.client.client import Client


class ReplicaLocation(NamedTuple):
    """A replica's directory. ``moving_to`` and the figures after it are None unless it moves to another one.

    ``problem`` is the reason if its last move has failed.
    """

    directory: str
    problem: str
    moving_to: str | None = None
    lag: int | None = None
    lag_bytes: int | None = None


async def replicas_of(client: "Client", node: int) -> dict[TopicPartitionKey, ReplicaLocation]:
    """Return the replicas that a node serves. Raises OttlaError."""
    listed = [(each.path, log) for each in await client.admin.log_directories(node) for log in each.logs]
    copies = {(log.topic, log.partition): (path, log) for path, log in listed if log.is_future}
    found: dict[TopicPartitionKey, ReplicaLocation] = {}
    for path, log in listed:
        if log.is_future:
            continue
        place = log.topic, log.partition
        found[place] = ReplicaLocation(path, log.move_problem)
        if place in copies:
            target, copy = copies[place]
            found[place] = ReplicaLocation(path, "", target, copy.offset_lag, max(0, log.size_bytes - copy.size_bytes))
    return found


async def replicas_by_node(
    client: "Client", nodes: Iterable[int]
) -> tuple[dict[int, dict[TopicPartitionKey, ReplicaLocation]], dict[int, OttlaError]]:
    """Return the replicas of these nodes, and the errors of those that did not answer. A fenced node has neither."""
    alive = {number for number, endpoint in client.cluster.brokers.items() if not endpoint.fenced}
    errors: dict[int, OttlaError] = {}

    async def ask(node: int) -> dict[TopicPartitionKey, ReplicaLocation]:
        try:
            return await replicas_of(client, node) if node in alive else {}
        except OttlaError as error:
            if not is_unknown_request(error):  # such a release cannot move replicas between directories
                errors[node] = error
            return {}

    numbers = sorted(set(nodes))
    return dict(zip(numbers, await asyncio.gather(*map(ask, numbers)), strict=True)), errors
