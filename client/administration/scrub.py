"""Scrubs a topic: each partition's leader checks and compares its replicas (protocol/scrub.py)."""

import asyncio
from collections import defaultdict
from collections.abc import Callable

from ottla.common.randomness import new_id
from ottla.common.tasks import cancel_and_wait
from ottla.log.model import BrokerId, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import PartitionMetadata
from ottla.protocol.requests import ErrorResponse
from ottla.protocol.scrub import PartitionScrub, ReplicaScrub, ScrubPartitionRequest, ScrubPartitionResponse

from ..cluster.metadata import Cluster
from ..errors import OttlaError, TopicNotFound
from .requests import ask_broker, expected

TIMEOUT_S = 15.0
ATTEMPTS = 5
"""A partition's scrub begins again if its leader changes or does not respond."""
RETRY_S = 1.0


async def scrub_topic(
    cluster: Cluster, name: str, on_partition: Callable[[PartitionScrub], None] | None
) -> tuple[PartitionScrub, ...]:
    """Scrub all partitions, one at a time on each leader. Raises TopicNotFound, RequestFailed, ConnectionLost."""
    topic = await cluster.current_topic(name)
    topic_id = topic.topic_id
    assert topic_id is not None
    turns: defaultdict[BrokerId | None, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def in_turn(state: PartitionMetadata) -> PartitionScrub:
        async with turns[state.leader]:
            result = await _scrub_partition(cluster, name, topic_id, state)
        if on_partition is not None:
            on_partition(result)
        return result

    tasks = [asyncio.create_task(in_turn(state)) for state in topic.partitions]
    try:
        return tuple(await asyncio.gather(*tasks))
    finally:
        await cancel_and_wait(*tasks)


async def _scrub_partition(cluster: Cluster, name: str, topic_id: TopicId, state: PartitionMetadata) -> PartitionScrub:
    # A lost connection does not end the work, so the next attempt at the same leader continues it.
    request = ScrubPartitionRequest(new_id(cluster.rng), topic_id, state.partition)
    problem = ""
    for attempt in range(ATTEMPTS):
        if attempt:
            await asyncio.sleep(RETRY_S)
            topic = await cluster.current_topic(name)
            if topic.topic_id != topic_id:
                raise TopicNotFound(f"{name} was deleted during the scrub.")
            state = topic.partitions[state.partition]
        if state.leader is None:
            return _unchecked(state, "the partition has no leader")
        outcome = await _poll(cluster, state.leader, request)
        if isinstance(outcome, PartitionScrub):
            return outcome
        problem = outcome
    return _unchecked(state, problem)


async def _poll(cluster: Cluster, leader: BrokerId, request: ScrubPartitionRequest) -> PartitionScrub | str:
    """Poll the leader until it has scrubbed the partition. Returns the result, or an error message."""
    while True:
        try:
            response = await ask_broker(cluster, leader, request, TIMEOUT_S)
        except OttlaError as error:
            return f"its leader n{leader} does not respond: {error}"
        if isinstance(response, ErrorResponse) and response.error is not ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            return response.message
        if (result := expected(ScrubPartitionResponse, response).result) is not None:
            return result


def _unchecked(state: PartitionMetadata, problem: str) -> PartitionScrub:
    return PartitionScrub(
        state.partition, tuple(ReplicaScrub(node, "unchecked", 0, problem) for node in state.replicas)
    )
