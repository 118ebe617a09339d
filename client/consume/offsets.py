"""Offset lookups (ListOffsets) by partition leader, with retries."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, TypeVar

from ottla.common.figures import UNKNOWN, Figure, at_most, exact
from ottla.log.model import BrokerId, LeaderEpoch, TopicId, TopicIdPartition, TopicPartition
from ottla.protocol.message import PIECE, pieces
from ottla.protocol.offsets import (
    AT_TIME,
    EARLIEST,
    LATEST,
    ListOffsetsRequest,
    ListOffsetsResponse,
    OffsetQuery,
    OffsetResult,
)
from ottla.protocol.replicas import EpochEnd, EpochQuery, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse
from ottla.protocol.requests import ErrorResponse

from ..cluster.backoff import backoff_s
from ..cluster.connection import ConnectionLost
from ..cluster.metadata import Cluster
from ..errors import NotAuthorized, OttlaError, error_for, topic_deleted
from .options import PartitionState

REQUEST_TIMEOUT_S = 5.0
MARKER_WAIT_S, MARKER_WAIT_MAX_S = 0.002, 0.1

Result = TypeVar("Result")
OffsetResults = dict[int, OffsetResult | OttlaError]
Results = dict[TopicIdPartition, Result | OttlaError]
Send = Callable[[BrokerId, Sequence[TopicIdPartition]], Awaitable[Results[Result]]]


async def list_offsets(
    cluster: Cluster,
    topic_id: TopicId,
    partitions: Iterable[int],
    position: str,
    *,
    timeout_s: float,
    timestamp_ms: int | None = None,
    committed: bool = False,
    counts_records: bool = False,
) -> OffsetResults:
    """Look up the offset of each partition at ``position``, with retries for ``timeout_s``.

    ``position`` is ``earliest``, ``latest``, ``max_time``, or ``time`` with a ``timestamp_ms``. With ``committed``, the
    log ends at the last stable offset, and the lookup waits until this client's committed transactions are readable. If
    a leader is unreachable or refuses, the error is not raised, but returned as the partition's result.
    """
    targets = (TopicIdPartition(topic_id, number) for number in partitions)
    found = await list_offsets_of(
        cluster,
        targets,
        position,
        timeout_s=timeout_s,
        timestamp_ms=timestamp_ms,
        committed=committed,
        counts_records=counts_records,
    )
    return {target.partition: result for target, result in found.items()}


def records_between(start: OffsetResult | OttlaError | None, end: OffsetResult | OttlaError | None) -> Figure:
    """Return a partition's number of records, from its earliest offset and its latest one with ``counts_records``."""
    if not isinstance(start, OffsetResult) or not isinstance(end, OffsetResult):
        return UNKNOWN
    return at_most(max(0, (end.offset or 0) - (start.offset or 0))) if end.records is None else exact(end.records)


async def partition_offset(
    cluster: Cluster, topic_id: str, partition: int, position: str, *, committed: bool = False
) -> int:
    """Return the ``earliest`` or ``latest`` offset of one partition. Raises OttlaError."""
    results = await list_offsets(cluster, TopicId(topic_id), [partition], position, timeout_s=30.0, committed=committed)
    if isinstance(result := results[partition], OttlaError):
        raise result
    assert result.offset is not None
    return result.offset


async def offset_at_time(cluster: Cluster, topic_id: str, partition: int, timestamp_ms: int) -> int | None:
    """Return the first offset of one partition with this timestamp or a later one, if any. Raises OttlaError."""
    results = await list_offsets(
        cluster, TopicId(topic_id), [partition], "time", timeout_s=30.0, timestamp_ms=timestamp_ms
    )
    if isinstance(result := results[partition], OttlaError):
        raise result
    return result.offset


async def partition_starts(cluster: Cluster, topic_id: str, partitions: Iterable[int]) -> dict[int, OffsetResult]:
    """Return the earliest offset of each partition, with its removed tombstones. Raises OttlaError."""
    starts = {}
    for number, result in (
        await list_offsets(cluster, TopicId(topic_id), partitions, EARLIEST, timeout_s=30.0)
    ).items():
        if isinstance(result, OttlaError):
            raise result
        starts[number] = result
    return starts


async def epoch_ends(cluster: Cluster, topic_id: str, epochs: Mapping[int, int]) -> dict[int, int]:
    """Return where a leader epoch ends in each of these partitions (KIP-320). Raises OttlaError.

    A partition is left out if its leader has not reached that epoch.
    """

    async def send(broker: BrokerId, some: Sequence[TopicIdPartition]) -> Results[EpochEnd]:
        queries = tuple(EpochQuery(*target, LeaderEpoch(epochs[target.partition])) for target in some)
        return await _send(cluster, broker, OffsetForLeaderEpochRequest(queries))

    ends, targets = {}, (TopicIdPartition(TopicId(topic_id), number) for number in epochs)
    for target, result in (await _send_with_retries(cluster, targets, send, 30.0)).items():
        if isinstance(result, OttlaError):
            raise result
        if result.end_offset is not None:
            ends[target.partition] = int(result.end_offset)
    return ends


async def list_offsets_of(
    cluster: Cluster,
    targets: Iterable[TopicIdPartition],
    position: str,
    *,
    timeout_s: float,
    timestamp_ms: int | None = None,
    committed: bool = False,
    counts_records: bool = False,
) -> dict[TopicIdPartition, OffsetResult | OttlaError]:
    """Look up offsets as ``list_offsets`` does, but for partitions of several topics, batched by leader."""
    hidden: Results[OffsetResult] = {}
    if committed and position != EARLIEST and timeout_s and cluster.unstable_commits:
        hidden = await _wait_for_own_commits(cluster, targets := list(targets), timeout_s)
        targets = [target for target in targets if target not in hidden]
    return hidden | await _list_offsets(
        cluster, targets, position, timeout_s, timestamp_ms, committed, counts_records=counts_records
    )


async def _wait_for_own_commits(
    cluster: Cluster, targets: list[TopicIdPartition], timeout_s: float
) -> Results[OffsetResult]:
    """Wait until this client's committed transactions are readable in these partitions.

    Returns an error for each partition whose last stable offset has not passed them within ``timeout_s``.

    A commit is confirmed before its markers are written, and an older open transaction also hides its records.
    """
    ends = {target: cluster.unstable_commits[target] for target in targets if target in cluster.unstable_commits}
    deadline_s, pause_s = cluster.clock.monotonic() + timeout_s, MARKER_WAIT_S
    errors: Results[OffsetResult] = {}
    while ends:
        left_s = max(0.0, deadline_s - cluster.clock.monotonic())
        # The last round reads the high watermark, since an unclean election may have removed the records for good.
        for target, latest in (await _list_offsets(cluster, ends, LATEST, left_s, None, left_s > 0)).items():
            if isinstance(latest, OttlaError):
                errors[target] = latest
            elif left_s and (latest.offset or 0) < ends[target]:
                continue
            elif not left_s and (latest.offset or 0) >= ends[target]:
                errors[target] = _not_stable(cluster, target, timeout_s)
            elif cluster.unstable_commits.get(target) == ends[target]:
                del cluster.unstable_commits[target]
            del ends[target]
        if ends:
            await asyncio.sleep(min(pause_s, left_s))
            pause_s = min(2 * pause_s, MARKER_WAIT_MAX_S)
    return errors


def _not_stable(cluster: Cluster, target: TopicIdPartition, timeout_s: float) -> OttlaError:
    return OttlaError(
        f"{cluster.topic_name(target.topic_id)}-{target.partition}: the records that this client has committed were "
        f"not readable within {timeout_s:g} s.",
        code="OTTLA-REQUEST-TIMED-OUT",
        retriable=True,
        hint="An older transaction is probably still open: ottla txn ls.",
    )


async def _list_offsets(
    cluster: Cluster,
    targets: Iterable[TopicIdPartition],
    position: str,
    timeout_s: float,
    timestamp_ms: int | None,
    committed: bool,
    *,
    counts_records: bool = False,
) -> Results[OffsetResult]:
    async def send(broker: BrokerId, some: Sequence[TopicIdPartition]) -> Results[OffsetResult]:
        epochs = ((target, cluster.leader(*target)) for target in some)
        queries = [
            OffsetQuery(*target, position, None if leader is None else leader.epoch, timestamp_ms, counts_records)
            for target, leader in epochs
        ]
        return await _send(cluster, broker, ListOffsetsRequest(tuple(queries), committed))

    found = await _send_with_retries(cluster, targets, send, timeout_s, follows=True)
    # A node refuses a whole request for one topic that the client may not describe, which must not fail the others.
    refused: dict[TopicId, list[TopicIdPartition]] = {}
    for target, result in found.items():
        if isinstance(result, NotAuthorized):
            refused.setdefault(target.topic_id, []).append(target)
    if len(refused) > 1:
        for of_topic in refused.values():
            found |= await _send_with_retries(cluster, of_topic, send, timeout_s, follows=True)
    return found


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


async def send_to_leaders[Result](
    cluster: Cluster,
    topic_id: TopicId,
    partitions: Iterable[int],
    send: Callable[[BrokerId, list[int]], Awaitable[dict[int, Result | OttlaError]]],
    *,
    timeout_s: float,
) -> dict[int, Result | OttlaError]:
    """Group partitions by leader, call ``send`` for each request-sized group, and return the results by partition.

    Partitions with retriable errors are retried for ``timeout_s``.
    """

    async def send_numbers(broker: BrokerId, some: Sequence[TopicIdPartition]) -> Results[Result]:
        found = await send(broker, [target.partition for target in some])
        return {TopicIdPartition(topic_id, number): result for number, result in found.items()}

    targets = (TopicIdPartition(topic_id, number) for number in partitions)
    responses = await _send_with_retries(cluster, targets, send_numbers, timeout_s)
    return {target.partition: result for target, result in responses.items()}


async def _send_with_retries[Result](
    cluster: Cluster,
    targets: Iterable[TopicIdPartition],
    send: Send[Result],
    timeout_s: float,
    *,
    follows: bool = False,
) -> Results[Result]:
    """With ``follows``, partitions of the cluster that the client has left stand for those of its successor."""
    deadline_s = cluster.clock.monotonic() + timeout_s
    responses: Results[Result] = {}
    missing = list(dict.fromkeys(targets))
    attempt = 0
    while missing:
        move = cluster.succession.last_move if follows else None
        present = {target: target if move is None else move.target(target) for target in missing}
        found = await _send_once(cluster, dict.fromkeys(present.values()), send)
        responses.update({target: found[now] for target, now in present.items()})
        missing = [target for target in missing if _may_pass(responses[target])]
        pause_s = backoff_s(attempt, cluster.rng)
        if not missing or cluster.clock.monotonic() + pause_s > deadline_s:
            break
        await asyncio.sleep(pause_s)
        attempt += 1
        with suppress(OttlaError):
            await cluster.refresh()
    return responses


def _may_pass(response: object) -> bool:
    return isinstance(response, OttlaError) and response.retriable


async def _send_once[Result](
    cluster: Cluster, targets: Iterable[TopicIdPartition], send: Send[Result]
) -> Results[Result]:
    responses: Results[Result] = {}
    by_leader: dict[BrokerId, list[TopicIdPartition]] = {}
    for target in targets:
        if (name := cluster.deleted_topic(target.topic_id)) is not None:
            responses[target] = topic_deleted(name)
        elif (leader := cluster.leader(*target)) is None:
            problem = f"partition {target.partition} of {cluster.topic_name(target.topic_id)} has no leader."
            responses[target] = OttlaError(problem, code="OTTLA-LEADER-NOT-AVAILABLE", retriable=True)
        else:
            by_leader.setdefault(leader.broker, []).append(target)

    async def send_all(broker: BrokerId, led: list[TopicIdPartition]) -> None:
        lost: ConnectionLost | None = None
        for some in pieces(led, PIECE):  # after a lost request, each further one would wait as long
            responses.update(await send(broker, some) if lost is None else dict.fromkeys(some, lost))
            first = responses[some[0]]
            lost = first if isinstance(first, ConnectionLost) else None

    await asyncio.gather(*(send_all(*requested) for requested in by_leader.items()))
    return responses


async def _send(
    cluster: Cluster, broker: BrokerId, request: ListOffsetsRequest | OffsetForLeaderEpochRequest
) -> Results[Any]:
    targets = (TopicIdPartition(query.topic_id, query.partition) for query in request.partitions)
    try:
        connection = await cluster.connection(broker, "control")
        response = (await connection.request(request, timeout_s=REQUEST_TIMEOUT_S)).message
    except ConnectionLost as lost:
        cluster.suspect(broker)
        return dict.fromkeys(targets, lost)
    if isinstance(response, ListOffsetsResponse | OffsetForLeaderEpochResponse):
        return {TopicIdPartition(each.topic_id, each.partition): _checked(each) for each in response.partitions}
    assert isinstance(response, ErrorResponse)
    return {target: error_for(response.error, response.message, response.info) for target in targets}


def _checked(result: OffsetResult | EpochEnd) -> OffsetResult | EpochEnd | OttlaError:
    if not result.error:
        return result
    error = error_for(result.error, result.message)
    error.retriable = result.error.retriable
    return error


# --- offset lookups ---------------------------------------------------------------------------------------------------


async def look_up(
    cluster: Cluster,
    partitions: Iterable[PartitionState],
    position: str,
    *,
    timeout_s: float,
    timestamp_ms: int | None = None,
    committed: bool = False,
    counts_records: bool = False,
) -> dict[TopicPartition, int | None]:
    """Look up an offset of each partition, as ``list_offsets`` does. None means that no record matches.

    Raises the OttlaError of the first partition that failed.
    """
    by_target = {partition.target: partition.key for partition in partitions}
    responses = await list_offsets_of(
        cluster, by_target, position, timeout_s=timeout_s, timestamp_ms=timestamp_ms, committed=committed
    )
    found: dict[TopicPartition, int | None] = {}
    for target, key in by_target.items():
        response = responses[target]
        if isinstance(response, OttlaError):
            raise response
        found[key] = response.offset
    return found


async def learn_ends(cluster: Cluster, partitions: Iterable[PartitionState], committed: bool) -> None:
    """Refresh the end offsets of healthy partitions that are not being fetched. A failed lookup changes nothing."""
    idle = [partition for partition in partitions if not partition.fetching and partition.failure is None]
    targets = (partition.target for partition in idle)
    responses = await list_offsets_of(cluster, targets, LATEST, timeout_s=0.0, committed=committed)
    for partition in idle:
        response = responses.get(partition.target)  # it has another one after a move to a successor
        if isinstance(response, OffsetResult) and not partition.fetching:
            partition.high_watermark = response.offset
