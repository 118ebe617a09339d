"""Writes topics as Parquet files, each record once.

The files of a partition form a chain. Each covers a range of offsets: its name has the start, and its footer has the
end, which is the start of the next file. A task finds the end of the chain by a listing when it is assigned the
partition, and skips the records before it. A file is created only if its name is free. So of two tasks that continue
the chain at the same time, one succeeds, and the other reads the end of that file and continues there.

The group's offsets only say where to read. They are committed after the files, and may be behind them.

A write has three steps: convert all records and report the bad ones, store the layout if it has grown, and create the
files. The task stores the dead letters after the first step, and begins again without their records.
"""

import logging
import time
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence

from msgspec.structs import replace

from ottla.client import Client, ConfigError
from ottla.client.spi.origins import continues, final_origin
from ottla.client.spi.records import TopicPartitionKey
from ottla.client.spi.tables import ConvertedBatch, schema_ids

from ...model import Bad, Batch, Columns
from ...tasks.calls import call
from ...tasks.sink.inherited_positions import files_beyond_fork, refusal
from ...typed_sink import BadRecords, TypedSink
from ..days import TIMES_MS, end_of_day
from .evolution import warnings_about
from .folder import Folder
from .footer import CoveredRange, encode_file, read_range
from .layouts import ConvertedTopic, SchemaObjects, StoredLayout, TopicConverter, misfits
from .options import FileNames, ParquetOptions, names_from_last

log = logging.getLogger("ottla.connect")

WARN_EVERY_S = 60.0
VALUES_HINT = 'If the values of this topic have no fields, set values = "text" or "bytes"'
Reasons = dict[tuple[str, int, int], str]
"""Why records are bad, by their topic, partition and offset."""


class ParquetSink(TypedSink):
    """The sink for ``format = "parquet"``. ``open_folder`` takes the connector's name, and returns its folder."""

    identifies_by_offset = only_appends = applies_truncate = True
    merges_partitions = False

    def __init__(self, options: ParquetOptions, open_folder: Callable[[str], Folder]) -> None:
        self._options, self._open_folder = options, open_folder
        self.batch_s, self.batch_records = options.every_s, options.records
        self.batch_bytes = options.megabytes * 1_000_000
        self._ends: dict[TopicPartitionKey, int] = {}  # of the chains, as far as this task knows
        self._warned_s: dict[str, float] = {}
        self._column_warnings: set[tuple[str, str]] = set()  # those that were logged, with their topics

    def attach(self, client: Client) -> None:
        super().attach(client)
        self._client = client

    async def open(self) -> None:
        self._folder = self._open_folder(self.connector_name)
        self._names = FileNames(self._options.name, self._folder.name_bytes_max)
        self._schemas = SchemaObjects(self._folder, self._names)
        self._converter = TopicConverter(self._options, self.registry)
        self.reassigned()

    def reassigned(self) -> None:
        self._ends = {}

    def schema_ids(self, batch: Batch) -> set[int]:
        found: set[int] = set()
        for records in batch.columns:
            found |= schema_ids(records.values if self._options.values == "fields" else ())
            found |= schema_ids(records.keys if self._options.keys in ("auto", "schema") else ())
        return found

    async def write(self, batch: Batch) -> Mapping[TopicPartitionKey, int]:
        topics, reasons = await self._convert(batch)
        if reasons:
            raise BadRecords(_bad(batch, reasons))
        origins = self._origins(batch)
        for partitions, stored, converted in topics:
            topic = partitions[0].topic
            while converted.layout != stored.layout and not await self._schemas.append(topic, stored, converted.layout):
                stored = await self._schemas.newest(topic)
                converted = await self._converter.convert(stored.layout, partitions)
            self._warn_of_columns(topic, converted)
            for records, rows in zip(partitions, converted.partitions, strict=True):
                await self._append(records, rows, origins[records.topic, records.partition])
        # Transforms may spread a partition over several chains, and the end of one implies nothing about the others.
        return {key: self._ends.get(key, 0) for key in origins} if batch.read is None else batch.ends

    # --- conversion ---------------------------------------------------------------------------------------------------

    async def _convert(self, batch: Batch) -> tuple[list[tuple[list[Columns], StoredLayout, ConvertedTopic]], Reasons]:
        """Convert a batch to rows. Returns (records, stored layout, rows) per topic, and why records were rejected."""
        await self.learn_schemas(batch)
        by_topic: defaultdict[str, list[Columns]] = defaultdict(list)
        reasons: Reasons = {}
        for records in batch.columns:
            reasons |= {(records.topic, records.partition, offset): why for offset, why in self._nameless(records)}
            if self._names.is_valid(records.topic, records.partition):
                by_topic[records.topic].append(records)
        topics = []
        for topic, partitions in by_topic.items():
            stored = await self._schemas.newest(topic)
            converted = await self._converter.convert(stored.layout, partitions)
            topics.append((partitions, stored, converted))
            hint = "" if converted.layout.columns else f". {VALUES_HINT}"
            for error in (error for each in converted.partitions for error in each.errors):
                reasons[topic, error.partition, error.offset] = f"the value makes no row: {error.__cause__}{hint}"
        return topics, reasons

    def _nameless(self, records: Columns) -> Iterator[tuple[int, str]]:
        """Yield the offset and the reason for each record whose topic or timestamp gives no valid file name."""
        if not self._names.is_valid(records.topic, records.partition):
            for offset in records.offsets:
                yield offset, f"the topic {records.topic!r:.100} makes no valid name of a file"
        elif self._names.has_date:
            for offset, time_ms in zip(records.offsets, records.timestamps_ms, strict=True):
                if time_ms not in TIMES_MS:
                    yield offset, f"the timestamp {time_ms} has no date"

    # --- the chain of a partition -------------------------------------------------------------------------------------

    def _origins(self, batch: Batch) -> dict[TopicPartitionKey, CoveredRange]:
        """Map each partition of a batch to its source partition before transforms, as a CoveredRange with ``end`` 0."""
        read = {(each.topic, each.partition): (each.topic, each.partition) for each in batch.columns}
        if batch.read is not None:
            read = {(each.topic, each.partition or 0): each.coordinates[:2] for each in batch}
        return {
            key: CoveredRange(topic, self.topic_ids.get(topic, ""), number, 0) for key, (topic, number) in read.items()
        }

    async def _append(self, records: Columns, converted: ConvertedBatch, origin: CoveredRange) -> None:
        """Write a partition's rows to new files, skipping the offsets that existing files already cover."""
        topic, partition, offsets, times_ms, *_ = records
        assert converted.rows.num_rows == len(offsets)
        start = self._ends.pop((topic, partition), None)  # after an error, the folder is listed again
        if start is None:
            start = await self._find_end(records, origin)
        while (begin := bisect_left(offsets, start)) < len(offsets):
            stop = end_of_day(offsets, times_ms, begin) if self._names.has_date else len(offsets)
            name, end = self._names.name(topic, partition, start, times_ms[begin]), offsets[stop - 1] + 1
            data = await call(encode_file, converted.rows.slice(begin, stop - begin), replace(origin, end=end))
            if await self._folder.create(name, data):
                self._report(name, topic, [names for at, names in misfits(converted).items() if start <= at < end])
            elif (end := await self._end_of(name, origin, start)) <= start:
                raise ConfigError(f"{name} ends at offset {end}, before its start.", hint="Restore its original name.")
            start = end
        self._ends[topic, partition] = start

    async def _find_end(self, records: Columns, origin: CoveredRange) -> int:
        """Return the end offset of the partition's last file, or the first offset of ``records`` if it has none."""
        topic, partition, first = records.topic, records.partition, records.offsets[0]
        last = next(iter(await names_from_last(self._options.name, topic, partition, self._folder.names)), None)
        if last is None:
            log.info("%s: %s-%d has no files. They begin at offset %d.", self.connector_name, topic, partition, first)
            return first
        end = await self._end_of(last, origin, first)
        if end > first:
            await self._check_log_end(last, origin, end)
            text = "%s: the files of %s-%d end at offset %d. Earlier records are not written again."
            log.info(text, self.connector_name, topic, partition, end)
        return end

    async def files_from_last(self, topic: str, partition: int) -> AsyncIterator[tuple[str, int]]:
        for name in await names_from_last(self._options.name, topic, partition, self._folder.names):
            yield name, (await read_range(self._folder, name)).end

    async def _check_log_end(self, name: str, origin: CoveredRange, end: int) -> None:
        """Raise ConfigError if a file's end offset is beyond the log's, as it is after an older backup was restored."""
        async with self._client.consumer(origin.topic, partitions=[origin.partition]) as consumer:
            (log_end,) = (await consumer.end_offsets()).values()
        if end > log_end:
            raise ConfigError(
                f"{name} ends at offset {end}, but {origin.topic}-{origin.partition} ends at {log_end}. The topic has "
                "lost records, so new ones would count as written.",
                hint="Move the files with the lost offsets away, or give the sink another folder.",
            )

    async def _end_of(self, name: str, origin: CoveredRange, first: int) -> int:
        """Return the end offset in a file's footer. ``first`` is the first offset that the caller is about to write.

        Raises ConfigError if the file's offsets are those of another partition.
        """
        found = await read_range(self._folder, name)
        if (found.topic, found.partition) != (origin.topic, origin.partition):
            raise ConfigError(
                f"{name} has records of {found.topic}-{found.partition}, not of {origin.topic}-{origin.partition}.",
                hint="Route each topic to a name of its own, and separate the parts of name.",
            )
        if found.topic_id != origin.topic_id:
            await self._check_inherited(name, found, origin.topic_id, first)
        return found.end

    async def _check_inherited(self, name: str, found: CoveredRange, topic_id: str, first: int) -> None:
        """Check a file written under another topic id. Raises ConfigError unless this topic continues its offsets."""
        origin = await final_origin(self._client.cluster, found.topic, topic_id)
        # Files never change, so the last one of an idle partition may have the id of the origin's own origin. It is
        # passed only if none of the records to write would count as written.
        if origin is None or (found.topic_id != origin.topic_id and found.end > first):
            raise ConfigError(
                f"the topic {found.topic} was deleted and created again, or is in another cluster. {name} has offsets "
                "of the old one, so new records would count as written.",
                hint="Move the files of the topic away, or give the sink another folder.",
            )
        if not continues(origin, origin.topic_id, found.partition, found.end):
            raise refusal([files_beyond_fork(found.topic, origin, {found.partition: found.end}, [name])])

    def _warn_of_columns(self, topic: str, converted: ConvertedTopic) -> None:
        for warning in warnings_about(converted.layout.columns):
            if (topic, warning) not in self._column_warnings:
                self._column_warnings.add((topic, warning))
                log.warning("%s: in the files of %s, %s", self.connector_name, topic, warning)

    def _report(self, name: str, topic: str, unfit: Sequence[list[str]]) -> None:
        """Count the rows of a new file whose values did not fit their columns, and warn about them at intervals."""
        self.unfit_records += len(unfit)
        if unfit and time.monotonic() >= self._warned_s.get(topic, -WARN_EVERY_S) + WARN_EVERY_S:
            self._warned_s[topic] = time.monotonic()
            fields = Counter(field for each in unfit for field in each).most_common(5)
            log.warning(
                "%s: rows of %s with values that do not fit their columns: %d (%s). The column _rest has them as JSON.",
                *(self.connector_name, name, len(unfit), ", ".join(f"{field!r:.60} in {n}" for field, n in fields)),
            )

    # --- ottla connect try --------------------------------------------------------------------------------------------

    async def describe(self, batch: Batch) -> Iterable[str]:  # type: ignore[override]
        topics, reasons = await self._convert(batch)
        lines = []
        for partitions, _, converted in topics:
            schema, first = converted.partitions[0].rows.schema, partitions[0]
            time_ms = next((each for each in first.timestamps_ms if each in TIMES_MS), 0)
            lines.append(f"{self._names.name(first.topic, first.partition, first.offsets[0], time_ms)} has the columns")
            width = max(map(len, schema.names))
            lines += (f"  {field.name:{width}}  {field.type}" for field in schema)
            for records, each in zip(partitions, converted.partitions, strict=True):
                for offset, names in misfits(each).items():
                    lines.append(f"in _rest: {records.topic}:{records.partition}:{offset} {', '.join(names)}")
        return [*lines, *(f"dead letter: {topic}:{number}:{at} {why}" for (topic, number, at), why in reasons.items())]


def _bad(batch: Batch, reasons: Reasons) -> list[Bad]:
    found = ((record, reasons.get((record.topic, record.partition or 0, record.offset or 0))) for record in batch)
    return [Bad(record, why) for record, why in found if why is not None]
