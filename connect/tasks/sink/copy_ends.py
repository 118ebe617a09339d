"""Tells a sink when it has all records of a new snapshot (a *copy*) of a captured table, and may show it to readers.

A source stores the end offsets of a copy in the table's description, after the copy's last transaction (see
``CaptureTopics.report_copy``). A sink has the copy if it has passed these offsets in all partitions. Its destination
has only the offset after the last written record, which may stay below the end. The gap needs no write if the group's
commit covers it (dead letters, dropped records), or if a read finds nothing (markers, aborted or compacted records).

A table is described before its first record. So if there is a description, a source will report the end, or begin a
later generation, and the sink waits. Without one, it assumes that the copy has ended once the topic stops growing.
"""

import logging
import time
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from ottla.client import Client, OttlaError
from ottla.client.capture.captured_tables import current_topic_id
from ottla.client.spi.cluster import fetch_group_commits
from ottla.client.spi.origins import fetch_ancestry

from ...capture.registry import TableRegistry, partition_ends
from .decision import Commit

log = logging.getLogger("ottla.connect")

QUIET_S, UNKNOWN_MAX_S = 60.0, 3600.0
"""A copy without a description ends when its topic has not grown for QUIET_S, or after UNKNOWN_MAX_S."""


class _AssumedEnd(NamedTuple):
    """A topic's end offsets, assumed to be the end of a table's copy because no source reports one.

    They have not changed since ``since_s``. The sink began to wait for this copy (``generation``) at ``first_s``.
    """

    generation: int
    ends: Sequence[int]
    since_s: float
    first_s: float


class CopyEnds:
    """Decides whether the sink ``name`` has written all records of the table snapshots for which it waits."""

    def __init__(self, client: Client, name: str, now_s: Callable[[], float] | None = None) -> None:
        self._client, self._name, self._now_s = client, name, now_s or time.monotonic
        self._registry = TableRegistry(client, f"{name} cannot know when a new snapshot of a table is complete")
        self._assumed: dict[str, _AssumedEnd] = {}

    async def is_copy_complete(
        self, topic: str, topic_id: str, origin: tuple[str, str, str], generation: int, offsets: Mapping[int, int]
    ) -> bool:
        """Whether a sink that has written up to ``offsets`` has the whole table copy with this ``generation``."""
        try:
            await self._registry.refresh([topic])
            if all(table.origin != origin for table in await self._registry.current_tables(topic, topic_id)):
                return await self._seems_complete(topic, generation, offsets)
            ends = await self._reported_ends(topic, topic_id, origin, generation)
            return ends is not None and await self._has_passed(topic, ends, offsets)
        except OttlaError as error:
            if not error.retriable:
                raise
            log.info("%s cannot tell yet whether the snapshot in %s is complete: %s", self._name, topic, error)
            return False

    async def topic_id(self, topic: str) -> str:
        """Fetch a topic's current id from the cluster, for a topic that only other tasks of the sink read."""
        return await current_topic_id(self._client.cluster, topic)

    async def _reported_ends(
        self, topic: str, topic_id: str, origin: tuple[str, str, str], generation: int
    ) -> Sequence[int] | None:
        """Return the offsets at which a table's copy ends in ``topic``, or None if the source has stored none yet.

        It is also None if a restore or a mirror's promotion lost the copy's last records. The source then copies again.
        """
        described = self._registry.described[origin][topic]
        ends = next((copy.ends for copy in described.copies if copy.generation == generation), None)
        if ends is None or described.topic_id == topic_id:
            return ends
        ancestry = await fetch_ancestry(self._client.cluster, topic_id)
        path = [(ancestry.last_of(described.topic_id), 0)]
        is_whole = all(end <= (ancestry.valid_until(path, number) or 0) for number, end in enumerate(ends))
        return ends if is_whole else None

    async def _seems_complete(self, topic: str, generation: int, offsets: Mapping[int, int]) -> bool:
        now_s, ends, assumed = self._now_s(), await partition_ends(self._client, topic), self._assumed.get(topic)
        if assumed is None or assumed.generation != generation:
            assumed = _AssumedEnd(generation, ends, now_s, now_s)
        elif ends != assumed.ends and now_s - assumed.first_s < UNKNOWN_MAX_S:
            assumed = assumed._replace(ends=ends, since_s=now_s)
        self._assumed[topic] = assumed
        if now_s - assumed.since_s < QUIET_S or not await self._has_passed(topic, assumed.ends, offsets):
            return False
        log.warning(
            "%s assumes that the new snapshot in %s is complete, because connect-tables does not describe its table. "
            "If the source is still copying, readers miss rows until it has finished.",
            *(self._name, topic),
        )
        return True

    async def _has_passed(self, topic: str, ends: Sequence[int], offsets: Mapping[int, int]) -> bool:
        """Whether no record before ``ends`` is left to write, for a destination that is at ``offsets``."""
        behind = [number for number, end in enumerate(ends) if offsets.get(number, 0) < end]
        if not behind:
            return True
        commits = await fetch_group_commits(self._client.cluster, f"connect-{self._name}", topic, behind)
        for number in behind:
            begin = finished_offset(offsets.get(number), Commit.of(*commits.get(number, (None, ""))))
            if begin < ends[number] and await self._may_have_records(topic, number, begin, ends[number]):
                return False
        return True

    async def _may_have_records(self, topic: str, partition: int, begin: int, end: int) -> bool:
        async with self._client.consumer(topic, partitions=[partition], start="latest", max_wait_ms=20) as consumer:
            if (await consumer.end_offsets())[partition] < end:  # an open transaction hides them
                return True
            await consumer.seek(topic, partition, max(begin, (await consumer.beginning_offsets())[partition]))
            async for _ in consumer.read_to_end({partition: end}):
                return True
        return False


def finished_offset(stored: int | None, commit: Commit) -> int:
    """Return the offset up to which a destination is complete, from its ``stored`` offset and the group's commit."""
    is_valid = stored is None if commit.written is None else (stored or 0) >= commit.written
    return max(stored or 0, commit.offset or 0 if is_valid else 0)


def awaited_copies(names: Sequence[str]) -> str:
    """Return the status text of a sink that waits for new snapshots of these tables, or "" if there are none."""
    return (
        f"the rest of the new snapshot of {', '.join(names)}, whose readers see the old rows until then"
        if names
        else ""
    )
