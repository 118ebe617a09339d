"""Reads earlier records of an application's topics, independently of its consumer group."""

import json
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing

from ottla.client import Client
from ottla.client.spi.cluster import partition_offset

from ..dsl.topic_codecs import TopicCodec, learn
from ..rows import InputBatch, InputRecordOrigin
from ..runtime.repartition import MARK
from ..runtime.watermarks import NEVER, not_ahead
from ..state.changelog import TIMES, ClusterChangelogs, merged_times

BATCH_RECORDS = 2_000
PREFETCH_BYTES = 2 << 20
"""The buffer of one partition. Many are read at once."""


class TopicReader:
    """Reads ranges of partitions, and fetches the schemas that ``codecs`` need for them. Methods raise OttlaError."""

    def __init__(self, client: Client, codecs: Sequence[TopicCodec] = ()) -> None:
        self._client = client
        self._codecs = codecs
        self._changelogs = ClusterChangelogs(client)

    async def offset(self, topic: str, number: int, position: str) -> int:
        """Return a partition's log start offset for "earliest", and its last stable offset for "latest"."""
        cluster = self._client.cluster
        topic_id = str((await cluster.topic(topic)).topic_id)
        return await partition_offset(cluster, topic_id, number, position, committed=True)

    async def read(self, topic: str, number: int, begin: int, end: int) -> AsyncGenerator[InputBatch]:
        """Yield the records from ``begin`` up to, but not including, ``end``. No batch is empty."""
        if begin >= end:
            return
        records: list[InputRecordOrigin] = []
        consumer = self._client.consumer(
            topic, partitions=[number], start=begin, prefetch_bytes=PREFETCH_BYTES, fetch_bytes=PREFETCH_BYTES // 2
        )
        size = 0
        async with consumer, aclosing(consumer.stretches_to_end({number: end})) as stretches:
            async for stretch in stretches:
                before = len(records)
                records += stretch
                size += sum([len(record.value or b"") for record in records[before:]])
                if len(records) >= BATCH_RECORDS or size >= PREFETCH_BYTES:
                    yield await self._batch(records)
                    records, size = [], 0
        if records:
            yield await self._batch(records)

    async def _batch(self, records: Sequence[InputRecordOrigin]) -> InputBatch:
        batch = InputBatch(*records[0][:2], *list(zip(*records, strict=True))[2:])
        await learn(self._codecs, (batch,))
        return batch

    async def newest_before(
        self,
        topic: str,
        number: int,
        offset: int,
        event_times: Callable[[InputBatch], Sequence[int]],
        disorder_ms: int,
        known_ms: int = NEVER,
    ) -> int:
        """Return an upper bound for the event times before ``offset``. ``known_ms`` is one, for deleted records.

        No record is more than ``disorder_ms`` ahead of a later one, so the records near the offset suffice.
        """
        now_ms = self._client.cluster.time.now_ms()

        async def times(begin: int, end: int) -> list[int]:
            return [
                time_ms
                async for batch in self.read(topic, number, begin, end)
                for time_ms, headers in zip(not_ahead(event_times(batch), now_ms), batch.headers, strict=True)
                if time_ms != NEVER and not (headers and headers[0][0] == MARK)
            ]

        start = await self.offset(topic, number, "earliest")
        begin = max(start, offset - BATCH_RECORDS)
        if before := await times(begin, offset):
            return max(*before, min(before) + disorder_ms if begin else NEVER)
        if not begin:
            return known_ms
        after = await times(max(start, offset), max(start, offset) + BATCH_RECORDS)
        return min([now_ms if known_ms == NEVER else known_ms, *(time_ms + disorder_ms for time_ms in after[:1])])

    async def has_holes(self, topic: str, number: int, log: range) -> bool:
        """Whether some offsets of a partition have no record, as after compaction."""
        return sum([len(batch.offsets) async for batch in self.read(topic, number, log.start, log.stop)]) < log.stop

    async def task_times(self, changelogs: Iterable[str], number: int) -> dict[str, int]:
        """Return the event times that a task has committed to these changelogs."""
        return merged_times([await self._times(topic, number) for topic in changelogs])

    async def _times(self, changelog: str, number: int) -> Mapping[str, int]:
        _, start, end, *_ = await self._changelogs.bounds(changelog, number)
        size = 16
        while end > start:  # backwards, since they are usually in the last record
            begin, found = max(start, end - size), None
            async for _, records in self._changelogs.read(changelog, number, begin, end):
                found = dict(records).get(TIMES, found)
            if found is not None:
                return dict(json.loads(found))
            end, size = begin, size * 8
        return {}
