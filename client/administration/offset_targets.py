"""Resolves the targets of an offset reset (earliest, latest, a time or an offset) to offsets in the logs."""

import asyncio
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from typing import NamedTuple

from ottla.log.model import Offset, TopicId, TopicPartitionKey
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.log_ends import with_plain_end
from ottla.protocol.message import pieces
from ottla.protocol.offsets import EARLIEST, LATEST

from ..cluster.limits import OFFSET_MAX
from ..cluster.metadata import Cluster
from ..consume.offsets import list_offsets, offsets_for_time
from ..consume.times import parse_time
from ..errors import ConfigError, OttlaError, RequestFailed
from .group_descriptions import OffsetChange
from .requests import topic_id_with

SetTo = str | datetime | timedelta | Mapping[TopicPartitionKey, int | str]
"""The target of an offset reset: ``earliest``, ``latest``, a time, or a mapping from partitions to targets.

A time is a datetime with a time zone, a timedelta before now, or text such as ``@2026-11-01T00:00Z`` or ``@-1h``. In
the mapping, a target is an offset, ``earliest`` or ``latest``."""

TOPICS_AT_ONCE = 32
TIMEOUT_S = 8.0
ENDS = (EARLIEST, LATEST)


class TargetTimestamp(NamedTuple):
    """A target time in milliseconds since 1970."""

    timestamp_ms: int


OffsetTarget = int | str | TargetTimestamp
"""The target for one partition: an offset, ``earliest``, ``latest``, or the first record at or after a TargetTimestamp.
"""


def check_to(to: object, now_ms: int) -> dict[TopicPartitionKey, OffsetTarget] | OffsetTarget:
    """Parse the ``to`` argument of ``set_offsets`` into one target, or one per partition. Raises ConfigError."""
    if isinstance(to, Mapping):
        return {
            check_topic_partition(topic_partition): _check_offset(topic_partition, offset)
            for topic_partition, offset in to.items()
        }
    if isinstance(to, str):
        end = with_plain_end(to)
        return end if end in ENDS else _parse_timestamp(to, now_ms)
    if isinstance(to, timedelta):
        if to < timedelta(0):
            raise ConfigError(f"to is {to}.", hint="Give a positive duration: timedelta(hours=1) is an hour ago.")
        return TargetTimestamp(max(0, now_ms - int(to / timedelta(milliseconds=1))))
    if isinstance(to, datetime):
        if to.tzinfo is None:
            raise ConfigError(f"to is {to}, which has no time zone.", hint="Add one, as in datetime.now(UTC).")
        return TargetTimestamp(max(0, int(to.timestamp() * 1000)))
    hint = 'Give "earliest", "latest", "@TIME", a datetime, a timedelta, or {(topic, partition): offset}.'
    raise ConfigError(f"to is {to!r:.100}.", hint=hint)


def check_topic_partition(topic_partition: object) -> TopicPartitionKey:
    """Validate and return a (topic, partition) pair. Raises ConfigError."""
    match topic_partition:
        case (str(topic), int(number)) if not isinstance(number, bool) and 0 <= number < 2**31:
            return topic, number
    raise ConfigError(f"{topic_partition!r:.100} is not a partition.", hint='Give (topic, number): ("orders", 3).')


def _check_offset(topic_partition: TopicPartitionKey, offset: object) -> OffsetTarget:
    offset = with_plain_end(offset)
    if isinstance(offset, str) and offset in ENDS:
        return offset
    if type(offset) is not int or not 0 <= offset <= OFFSET_MAX:
        raise ConfigError(
            f"the offset of {topic_partition} is {offset!r:.100}.", hint='Give 0 to 2**63-1, "earliest" or "latest".'
        )
    return offset


def _parse_timestamp(text: str, now_ms: int) -> TargetTimestamp:
    if not text.startswith("@"):
        raise ConfigError(f"to is {text!r:.100}.", hint='Give "earliest", "latest" or "@TIME".')
    try:
        return TargetTimestamp(parse_time(text, now_ms))
    except ValueError as error:
        raise ConfigError(f"to: {error}.") from error


async def partitions_of(cluster: Cluster, topics: Iterable[str]) -> list[TopicPartitionKey]:
    """Return all current partitions of these topics. Raises TopicNotFound."""
    topics = list(topics)
    await cluster.refresh(topics)
    return [
        (topic, number) for topic in topics for number in range(len((await cluster.current_topic(topic)).partitions))
    ]


async def changes(
    cluster: Cluster,
    targets: Mapping[TopicPartitionKey, OffsetTarget],
    committed: Mapping[TopicPartitionKey, Offset | None],
) -> list[tuple[OffsetChange, TopicId]]:
    """Return the old and new committed offset of each partition in ``targets``, sorted, each with its topic's id.

    Raises TopicNotFound, RequestFailed with OFFSET_OUT_OF_RANGE for offsets outside the log, or OttlaError if a leader
    does not respond.
    """
    by_topic: dict[str, dict[int, OffsetTarget]] = {}
    for (topic, number), target in sorted(targets.items()):
        by_topic.setdefault(topic, {})[number] = target
    await cluster.refresh(by_topic)

    async def resolve(topic: str) -> list[tuple[OffsetChange, TopicId]]:
        topic_id = await topic_id_with(cluster, topic, by_topic[topic])
        resolved = await _resolve_offsets(cluster, topic, topic_id, by_topic[topic])
        return [
            (OffsetChange(topic, number, committed.get((topic, number)), after, start, end), topic_id)
            for number, (start, end, after) in resolved.items()
        ]

    found = []
    for topics in pieces(list(by_topic), TOPICS_AT_ONCE):
        for outcome in await asyncio.gather(*map(resolve, topics), return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
            found += outcome
    return found


async def _resolve_offsets(
    cluster: Cluster, topic: str, topic_id: TopicId, wanted: Mapping[int, OffsetTarget]
) -> dict[int, tuple[Offset, Offset, Offset]]:
    """Return the log start, the end and the target offset of each partition."""
    starts, ends = await asyncio.gather(
        _offsets(cluster, topic, topic_id, wanted, EARLIEST), _offsets(cluster, topic, topic_id, wanted, LATEST)
    )
    by_timestamp = await _offsets_for_timestamps(cluster, topic_id, wanted)
    found = {}
    for number, target in wanted.items():
        start, end = starts[number], max(starts[number], ends[number])
        if isinstance(target, int) and not start <= target <= end:
            raise _outside(f"{topic}-{number}", start, end, target)
        after = _offset(target, start, end, by_timestamp.get(number))
        found[number] = start, max(end, after), after
    return found


async def _offsets(
    cluster: Cluster, topic: str, topic_id: TopicId, numbers: Iterable[int], position: str
) -> dict[int, Offset]:
    found = {}
    responses = await list_offsets(cluster, topic_id, numbers, position, timeout_s=TIMEOUT_S)
    for number, response in responses.items():
        if isinstance(response, OttlaError):
            raise response
        assert response.offset is not None, f"{topic}-{number} has a beginning and an end"
        found[number] = response.offset
    return found


async def _offsets_for_timestamps(
    cluster: Cluster, topic_id: TopicId, wanted: Mapping[int, OffsetTarget]
) -> dict[int, int]:
    """For each partition whose target is a time, look up the first offset at or after that time, or else the end."""
    found: dict[int, int] = {}
    for timestamp in {target for target in wanted.values() if isinstance(target, TargetTimestamp)}:
        numbers = [number for number, target in wanted.items() if target == timestamp]
        found |= await offsets_for_time(cluster, topic_id, numbers, timestamp.timestamp_ms, timeout_s=TIMEOUT_S)
    return found


def _offset(target: OffsetTarget, start: Offset, end: Offset, at_timestamp: int | None) -> Offset:
    if at_timestamp is not None:
        return Offset(max(start, at_timestamp))
    if isinstance(target, int):
        return Offset(target)
    return start if target == EARLIEST else end


def _outside(partition: str, start: Offset, end: Offset, offset: int) -> RequestFailed:
    error = RequestFailed(ErrorCode.OFFSET_OUT_OF_RANGE, f"{partition} has offsets {start} to {end}, not {offset}.")
    error.hint = f"Choose an offset from {start} to {end}."
    return error
