"""Reads the changelogs of stores from the cluster, and restores stores from them."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Protocol

from ottla.client import Client
from ottla.client.spi.cluster import offset_at_time, partition_offset, partition_starts
from ottla.client.spi.origins import Ancestry, fetch_ancestry

from ..legacy import idle_watermarks
from .storage import CLOCKS_MS, ChangelogBounds, TaskStorage
from .store import EntryChange, StoreSpec

CHUNK = 2_000
PAUSE_S = 0.05


class Changelogs(Protocol):
    """The changelogs of an application."""

    async def bounds(self, topic: str, partition: int) -> ChangelogBounds:
        """Return a changelog partition's start and end offsets, once no transaction before that end is still open."""

    async def offset_at(self, topic: str, partition: int, time_ms: int) -> int | None:
        """Return the first offset that was written at this time or later, if any."""

    def read(
        self, topic: str, partition: int, begin: int, end: int
    ) -> AsyncIterator[tuple[int, Sequence[EntryChange]]]:
        """Yield the records from ``begin`` to ``end`` as (next offset, chunk). The last pair's offset is ``end``."""


class ClusterChangelogs:
    """Reads changelogs with a client. See ``Changelogs``."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._ancestries: dict[str, Ancestry] = {}
        self._lookup = asyncio.Lock()  # all tasks start at once

    async def _ancestry(self, topic: str) -> Ancestry:
        async with self._lookup:
            if topic not in self._ancestries:
                topic_id = str((await self._client.cluster.current_topic(topic)).topic_id)
                self._ancestries[topic] = await fetch_ancestry(self._client.cluster, topic_id)
        return self._ancestries[topic]

    async def bounds(self, topic: str, partition: int) -> ChangelogBounds:
        # A consumer would fetch the metadata of all partitions, and every task asks for its own.
        ancestry = await self._ancestry(topic)
        cluster = self._client.cluster
        present_id = str((await cluster.topic(topic)).topic_id)
        offset = partial(partition_offset, cluster, present_id, partition)
        start, end = (await partition_starts(cluster, present_id, [partition]))[partition], await offset("latest")
        while await offset("latest", committed=True) < end:  # noqa: ASYNC110 - the cluster tells nobody
            await asyncio.sleep(PAUSE_S)
        return ChangelogBounds(
            ancestry.current.id, start.offset or 0, end, partition, ancestry, start.removed_below, start.removed_ms
        )

    async def offset_at(self, topic: str, partition: int, time_ms: int) -> int | None:
        cluster = self._client.cluster
        return await offset_at_time(cluster, str((await cluster.topic(topic)).topic_id), partition, time_ms)

    async def ends(self, topic: str) -> Mapping[int, ChangelogBounds]:
        """Return each partition's log start offset and last stable offset. Raises OttlaError."""
        ancestry = await self._ancestry(topic)
        async with self._client.consumer(topic, start="latest") as consumer:
            present_id = str((await self._client.cluster.topic(topic)).topic_id)
            starts = await partition_starts(self._client.cluster, present_id, consumer.partitions)
            ends = await consumer.end_offsets()
        return {
            number: ChangelogBounds(
                ancestry.current.id, it.offset or 0, ends[number], number, ancestry, it.removed_below, it.removed_ms
            )
            for number, it in starts.items()
            if number in ends
        }

    async def read(
        self, topic: str, partition: int, begin: int, end: int
    ) -> AsyncIterator[tuple[int, Sequence[EntryChange]]]:
        some: list[EntryChange] = []
        if begin < end:
            async with self._client.consumer(topic, partitions=[partition], start=begin) as consumer:
                async for record in consumer.read_to_end({partition: end}):
                    some.append((record.key, record.value))
                    if len(some) == CHUNK:
                        yield record.offset + 1, some
                        some = []
        yield end, some


# --- restoration ------------------------------------------------------------------------------------------------------

FEW_RECORDS = 10_000
"""Up to this many changelog records are restored directly, without copying a file first."""
TIMES = b"times"
"""The key of the record with a task's event times, in the changelog of a store that depends on them."""
SAVED = "saved at"
"""The key in these times with the wall clock of their commit."""


def merged_times(found: Iterable[Mapping[str, int]]) -> dict[str, int]:
    """Combine a task's times from several changelogs. Those of a store that a version has left out are older."""
    oldest_first = sorted(found, key=lambda some: some.get(SAVED, 0))
    return idle_watermarks.task_times({key: value for some in oldest_first for key, value in some.items()})


class StoreRestorer:
    """Restores one store from one partition of its changelog. ``apply`` applies records to the store."""

    def __init__(
        self, spec: StoreSpec, number: int, storage: TaskStorage, apply: Callable[[Iterable[EntryChange]], None]
    ) -> None:
        self.topic = spec.changelog
        self._spec = spec
        self._number = number
        self._storage = storage
        self._apply = apply
        self.bounds: ChangelogBounds | None = None
        self.position: int | None = None
        self.times: bytes | None = None
        self.is_over = False

    async def restore(self, changelogs: Changelogs, bounds: ChangelogBounds) -> None:
        """Apply the changelog up to ``bounds.end``. Stops early if ``is_over`` is set meanwhile. Raises OttlaError."""
        self.bounds = bounds
        if self.position is None:
            if (noted_ms := self._storage.noted_ms(self.topic, bounds.topic_id)) is not None:
                newer_from = await changelogs.offset_at(self.topic, self._number, noted_ms + CLOCKS_MS)
                bounds = bounds._replace(newer_from=newer_from)
            if self.is_over:
                return
            self.position = self._storage.begin(self.topic, bounds)
            self.times = self._storage.times(self.topic)
        async for position, records in changelogs.read(self.topic, self._number, self.position, bounds.end):
            if self.is_over:
                return
            changes = records
            if self._spec.keeps_times:
                self.times = dict(records).get(TIMES, self.times)
                changes = [record for record in records if record[0] != TIMES]
            self._apply(changes)
            self._storage.note(self.topic, position, self.times)
            self._storage.save()
            self.position = position
