"""Counts the dead letters that still wait for a retry. The commands, the REST API and the nodes' progress use this.

An exact count has to read the dead letters: queues may share a dead-letter topic, a job may have several dead letters,
and single keys may have been retried. If too many wait for that, their offsets give an upper bound.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import NamedTuple

from ottla.common.dead_letters import queue_retry_group
from ottla.common.figures import UNKNOWN, Figure, at_most, exact
from ottla.log.model import TopicId
from ottla.protocol.jobs import DEAD_LETTER_HEADER
from ottla.protocol.offsets import EARLIEST, LATEST, OffsetResult

from ..administration.queues import key_text
from ..cluster.metadata import Cluster
from ..consume.offsets import list_offsets
from ..dead_letters import RetryMark, StoredDeadLetter, read_from, retry_marks
from ..errors import ConfigError, NotAuthorized, OttlaError, TopicNotFound

EXACT_MAX, EXACT_BYTES_MAX = 10_000, 20 << 20
"""The most offsets, and their estimated size, that are read for an exact count."""
OFFSETS_S, TIMEOUT_S = 2.0, 10.0
KEPT_MAX = 200


class WaitingLetters(NamedTuple):
    """How many dead letters wait. If that is exact, ``keys`` counts them by key, and ``newest_ms`` is the last time."""

    figure: Figure
    keys: Mapping[str, int] | None = None
    newest_ms: int | None = None


NONE_WAIT = WaitingLetters(exact(0), {})


class _Letter(NamedTuple):
    partition: int
    offset: int
    key: bytes | None
    time_ms: int
    failed: tuple[object, ...]  # equal for the dead letters of one job


@dataclass(slots=True)
class _Read:
    """The dead letters of one owner from the offsets ``starts`` on, as they were when the partitions had ``ends``."""

    topic_id: TopicId | None = None
    starts: Mapping[int, int] = field(default_factory=dict)
    ends: Mapping[int, int] = field(default_factory=dict)
    next: dict[int, int] = field(default_factory=dict)  # by partition, the offset after the last record that was read
    letters: list[_Letter] = field(default_factory=list)
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    def move_to(self, topic_id: TopicId, starts: Mapping[int, int], ends: Mapping[int, int]) -> None:
        """Forget what is retried or deleted. Begin again after a reset of the retry group, or a loss of records."""
        has_gone_back = any(starts[n] < self.starts.get(n, 0) or ends[n] < self.next.get(n, 0) for n in starts)
        if topic_id != self.topic_id or has_gone_back:
            self.topic_id, self.ends, self.next, self.letters = topic_id, {}, {}, []
        if starts != self.starts:
            self.letters = [each for each in self.letters if each.offset >= starts.get(each.partition, 0)]
        self.starts = starts
        self.next = {number: max(start, self.next.get(number, 0)) for number, start in starts.items()}


class DeadLetterCounter:
    """Counts dead letters, and reads only the new ones the next time. What cannot be found out is unknown.

    It remembers what it has read, so all calls must be in the name of the same user.
    """

    def __init__(self, kept_max: int = KEPT_MAX) -> None:
        self._kept_max = kept_max
        self._read: OrderedDict[tuple[str, str], _Read] = OrderedDict()

    async def of_queue(self, cluster: Cluster, topic: str, group: str, stored_in: str) -> WaitingLetters:
        """Count the dead jobs of a queue whose dead-letter topic is ``stored_in``, or "" if it has none."""
        if not stored_in:
            return NONE_WAIT
        return await self.count(cluster, stored_in, queue_retry_group(topic, group), (topic.encode(), group.encode()))

    async def count(
        self, cluster: Cluster, stored_in: str, retry_group: str, queue: tuple[bytes, bytes] | None = None
    ) -> WaitingLetters:
        """Count the dead letters of a topic that its retry group has not passed, or only those of one queue."""
        try:
            async with asyncio.timeout(TIMEOUT_S):
                return await self._count(cluster, stored_in, retry_group, queue)
        except TopicNotFound:  # the first dead letter creates it
            return NONE_WAIT
        except OttlaError, TimeoutError:
            return WaitingLetters(UNKNOWN)

    async def _count(
        self, cluster: Cluster, stored_in: str, retry_group: str, queue: tuple[bytes, bytes] | None
    ) -> WaitingLetters:
        topic = await cluster.current_topic(stored_in, timeout_s=0)
        assert topic.topic_id is not None
        read = self._read.setdefault((stored_in, retry_group), _Read())
        self._read.move_to_end((stored_in, retry_group))
        if len(self._read) > self._kept_max:
            self._read.popitem(last=False)
        async with read.lock:
            marks = await _marks(cluster, stored_in, retry_group)
            numbers = [each.partition for each in topic.partitions]
            firsts, lasts = [await _offsets(cluster, topic.topic_id, numbers, it) for it in (EARLIEST, LATEST)]
            ends = {n: lasts[n].offset or 0 for n in numbers}
            retried = {n: mark.offset for n, mark in (marks or {}).items()}
            starts = {n: min(ends[n], max(firsts[n].offset or 0, retried.get(n, 0))) for n in numbers}
            read.move_to(topic.topic_id, starts, ends)
            if not (offsets := sum(ends[n] - starts[n] for n in numbers)):
                return NONE_WAIT
            kept = {n: max(1, ends[n] - (firsts[n].offset or 0)) for n in numbers}
            size = sum(lasts[n].size_bytes * (ends[n] - starts[n]) / kept[n] for n in numbers)
            if (
                offsets > EXACT_MAX
                or size > EXACT_BYTES_MAX
                or not await _read_new(cluster, stored_in, read, ends, queue)
            ):
                return WaitingLetters(at_most(offsets))
            return _summed(read.letters, marks)


async def _marks(cluster: Cluster, topic: str, group: str) -> dict[int, RetryMark] | None:
    """Return how far the dead letters were retried, or None if the user may not know."""
    try:
        return await retry_marks(cluster, topic, group)
    except NotAuthorized, ConfigError:  # the latter if the name of the retry group would be too long
        return None


async def _offsets(cluster: Cluster, topic_id: TopicId, numbers: list[int], position: str) -> dict[int, OffsetResult]:
    found = {}
    for number, result in (await list_offsets(cluster, topic_id, numbers, position, timeout_s=OFFSETS_S)).items():
        if isinstance(result, OttlaError):
            raise result
        found[number] = result
    return found


async def _read_new(
    cluster: Cluster, topic: str, read: _Read, ends: Mapping[int, int], queue: tuple[bytes, bytes] | None
) -> bool:
    """Add the new dead letters to ``read``. Returns False if the user may not read them."""
    if ends != read.ends:
        try:
            async with aclosing(read_from(cluster, topic, dict(read.next))) as records:
                async for record in records:
                    read.next[record.partition] = record.offset + 1
                    if (failed := _failed(record, queue)) is not None:
                        read.letters.append(
                            _Letter(record.partition, record.offset, record.key, record.timestamp_ms, failed)
                        )
        except NotAuthorized:
            return False
        read.ends = ends
    return True


def _failed(record: StoredDeadLetter, queue: tuple[bytes, bytes] | None) -> tuple[object, ...] | None:
    """Identify what has failed, or return None if the dead letter belongs to another queue."""
    if queue is None:
        return record.partition, record.offset
    headers = dict(record.headers)
    job = tuple(headers.get(DEAD_LETTER_HEADER + name) for name in ("topic", "group", "partition", "offset"))
    return job[2:] if job[:2] == queue else None


def _summed(letters: Sequence[_Letter], marks: Mapping[int, RetryMark] | None) -> WaitingLetters:
    waiting = {
        each.failed: each
        for each in letters
        if not (marks and each.partition in marks and marks[each.partition].covers(each.offset, each.key))
    }.values()
    if marks is None and waiting:
        return WaitingLetters(at_most(len(waiting)))
    keys = Counter(key_text(each.key) for each in waiting if each.key is not None)
    return WaitingLetters(exact(len(waiting)), dict(keys), max((each.time_ms for each in waiting), default=None))
