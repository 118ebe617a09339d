"""Offset lookups (ListOffsets) by partition leader, with retries."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

from ottla.log.model import BrokerId, TopicId, TopicPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.offsets import AT_TIME, LATEST, ListOffsetsRequest, ListOffsetsResponse, OffsetQuery, OffsetResult
from ottla.protocol.requests import ErrorResponse

from ..cluster.backoff import backoff_s
from ..cluster.connection import ConnectionLost
from ..cluster.metadata import Cluster
from ..errors import OttlaError, TopicNotFound, error_for
from .options import PartitionState

REQUEST_TIMEOUT_S = 5.0

Result = TypeVar("Result")
OffsetResults = dict[int, OffsetResult | OttlaError]


async def list_offsets(
    cluster: Cluster,
    topic_id: TopicId,
    partitions: Iterable[int],
    position: str,
    *,
    timeout_s: float,
    timestamp_ms: int | None = None,
    committed: bool = False,
) -> OffsetResults:
    """Look up the offset of each partition at ``position``, with retries for ``timeout_s``.

    ``position`` is ``earliest``, ``latest``, ``max_time``, or ``time`` with a ``timestamp_ms``. If ``committed`` is
    true, the log ends at the first record of an open transaction. If a leader is unreachable or refuses, the
    partition's result is the error. The function itself raises nothing.
    """

    async def send(broker: BrokerId, numbers: list[int]) -> OffsetResults:
        epochs = ((number, cluster.leader(topic_id, number)) for number in numbers)
        queries = [
            OffsetQuery(topic_id, number, position, None if leader is None else leader.epoch, timestamp_ms)
            for number, leader in epochs
        ]
        return await _send(cluster, broker, queries, committed)

    return await send_to_leaders(cluster, topic_id, partitions, send, timeout_s=timeout_s)


async def offsets_for_time(
    cluster: Cluster,
    topic_id: TopicId,
    partitions: Iterable[int],
    timestamp_ms: int,
    *,
    timeout_s: float,
    committed: bool = False,
) -> dict[int, int]:
    """Return, by partition, the offset of the first record at or after ``timestamp_ms``, or else the end offset.

    The end is looked up first, so that no record that arrives meanwhile is skipped. Raises OttlaError.
    """
    numbers = list(partitions)
    ends = await list_offsets(cluster, topic_id, numbers, LATEST, timeout_s=timeout_s, committed=committed)
    found = await list_offsets(
        cluster,
        topic_id,
        numbers,
        AT_TIME,
        timeout_s=timeout_s,
        timestamp_ms=max(0, timestamp_ms),
        committed=committed,
    )
    return {number: _first_of(found[number], ends[number]) for number in numbers}


def _first_of(*responses: OffsetResult | OttlaError) -> int:
    for response in responses:
        if isinstance(response, OttlaError):
            raise response
        if response.offset is not None:
            return response.offset
    raise AssertionError("a partition has an end")


async def send_to_leaders(
    cluster: Cluster,
    topic_id: TopicId,
    partitions: Iterable[int],
    send: Callable[[BrokerId, list[int]], Awaitable[dict[int, Result | OttlaError]]],
    *,
    timeout_s: float,
) -> dict[int, Result | OttlaError]:
    """Call ``send`` for each leader with its partitions, and return the results by partition.

    Partitions with retriable errors are retried for ``timeout_s``.
    """
    deadline_s = cluster.clock.monotonic() + timeout_s
    responses: dict[int, Result | OttlaError] = {}
    missing = set(partitions)
    attempt = 0
    while missing:
        responses.update(await _send_once(cluster, topic_id, missing, send))
        missing = {number for number in missing if _may_pass(responses[number])}
        pause_s = backoff_s(attempt, cluster.rng)
        if not missing or cluster.clock.monotonic() + pause_s > deadline_s:
            break
        await asyncio.sleep(pause_s)
        attempt += 1
        try:
            await cluster.refresh()
        except OttlaError:
            continue
    return responses


def _may_pass(response: object) -> bool:
    return isinstance(response, OttlaError) and response.retriable


async def _send_once(
    cluster: Cluster,
    topic_id: TopicId,
    partitions: Iterable[int],
    send: Callable[[BrokerId, list[int]], Awaitable[dict[int, Result | OttlaError]]],
) -> dict[int, Result | OttlaError]:
    if (name := cluster.deleted_topic(topic_id)) is not None:
        deleted = TopicNotFound(f"the topic {name} was deleted.", code=ErrorCode.UNKNOWN_TOPIC_ID.stable_code)
        return dict.fromkeys(partitions, deleted)
    responses: dict[int, Result | OttlaError] = {}
    by_leader: dict[BrokerId, list[int]] = {}
    for number in partitions:
        leader = cluster.leader(topic_id, number)
        if leader is None:
            problem = f"partition {number} of {cluster.topic_name(topic_id)} has no leader."
            responses[number] = OttlaError(problem, code="OTTLA-LEADER-NOT-AVAILABLE", retriable=True)
        else:
            by_leader.setdefault(leader.broker, []).append(number)
    for part in await asyncio.gather(*(send(*requested) for requested in by_leader.items())):
        responses.update(part)
    return responses


async def _send(cluster: Cluster, broker: BrokerId, queries: list[OffsetQuery], committed: bool) -> OffsetResults:
    try:
        connection = await cluster.connection(broker, "main")
        request = ListOffsetsRequest(tuple(queries), committed)
        response = (await connection.request(request, timeout_s=REQUEST_TIMEOUT_S)).message
    except ConnectionLost as lost:
        return {query.partition: lost for query in queries}
    if isinstance(response, ListOffsetsResponse):
        return {result.partition: _checked(result) for result in response.partitions}
    assert isinstance(response, ErrorResponse)
    return {query.partition: error_for(response.error, response.message) for query in queries}


def _checked(result: OffsetResult) -> OffsetResult | OttlaError:
    if not result.error:
        return result
    error = error_for(result.error, result.message)
    error.retriable = result.error.retriable
    return error


# --- offset lookups ---------------------------------------------------------------------------------------------------
# Offset lookups (ListOffsets) for partitions that a consumer reads.


async def look_up(
    cluster: Cluster,
    partitions: Iterable[PartitionState],
    position: str,
    *,
    timeout_s: float,
    timestamp_ms: int | None = None,
    committed: bool = False,
) -> dict[TopicPartition, int | None]:
    """Look up an offset of each partition, as ``list_offsets`` does. None means that no record matches.

    Raises the OttlaError of the first partition that failed.
    """
    found: dict[TopicPartition, int | None] = {}
    for topic_id, members in _by_topic(partitions).items():
        numbers = [member.number for member in members]
        responses = await list_offsets(
            cluster, topic_id, numbers, position, timeout_s=timeout_s, timestamp_ms=timestamp_ms, committed=committed
        )
        for member in members:
            response = responses[member.number]
            if isinstance(response, OttlaError):
                raise response
            found[member.key] = response.offset
    return found


async def learn_ends(cluster: Cluster, partitions: Iterable[PartitionState], committed: bool) -> None:
    """Update the high watermark of partitions that are not being fetched. On an error it keeps its old value."""
    idle = [partition for partition in partitions if not partition.fetching and partition.failure is None]
    for topic_id, members in _by_topic(idle).items():
        numbers = [member.number for member in members]
        responses = await list_offsets(cluster, topic_id, numbers, LATEST, timeout_s=0.0, committed=committed)
        for member in members:
            response = responses[member.number]
            if isinstance(response, OffsetResult) and not member.fetching:
                member.high_watermark = response.offset


def _by_topic(partitions: Iterable[PartitionState]) -> dict[TopicId, list[PartitionState]]:
    found: dict[TopicId, list[PartitionState]] = {}
    for partition in partitions:
        found.setdefault(partition.target.topic_id, []).append(partition)
    return found
