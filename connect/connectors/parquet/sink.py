"""Writes topics as Parquet files, each record once. ``chains`` keeps the checkpoints.

A write has three steps: convert all records and report the bad ones, store the layout if it has grown, and create the
files. The task stores the dead letters after the first step, and begins again without their records.
"""

import logging
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial

from ottla.client.spi.records import TopicPartitionKey
from ottla.client.spi.schemas import Form
from ottla.client.spi.tables import ConvertedBatch

from ...checkpoints import Checkpoint, Strategy
from ...model import Bad, Batch, Columns
from ...tasks.calls import call
from ...typed_sink import BadRecords, TypedSink
from ..days import TIMES_MS
from .chains import CoveredRange, FileChains, Output
from .evolution import warnings_about
from .folder import Folder
from .footer import encode_file, read_range
from .layouts import ConvertedTopic, SchemaObjects, StoredLayout, TopicConverter, misfits
from .options import FileNames, ParquetOptions

log = logging.getLogger("ottla.connect")

WARN_EVERY_S = 60.0
VALUES_HINT = 'If the values of this topic have no fields, set values = "text" or "bytes"'
Reasons = dict[tuple[str, int, int], str]
"""Why records are bad, by their topic, partition and offset."""


class ParquetSink(TypedSink):
    """The sink for ``format = "parquet"``. ``open_folder`` takes the connector's name, and returns its folder."""

    checkpoint_strategy = Strategy.STORED_CHECKPOINT
    only_appends = applies_truncate = True

    def __init__(self, options: ParquetOptions, open_folder: Callable[[str], Folder]) -> None:
        self._options, self._open_folder = options, open_folder
        self.batch_s, self.batch_records = options.every_s, options.records
        self.batch_bytes = options.megabytes * 1_000_000
        self.decodes_keys, self.decodes_values = options.keys in ("auto", "schema"), options.values == "fields"
        self._warned_s: dict[str, float] = {}
        self._column_warnings: set[tuple[str, str]] = set()  # those that were logged, with their topics

    async def open(self) -> None:
        self._folder = self._open_folder(self.connector_name)
        self._names = FileNames(self._options.name, self._folder.name_bytes_max)
        self._schemas = SchemaObjects(self._folder, self._names)
        self._converter = TopicConverter(self._options, self.registry)
        read = partial(read_range, self._folder)
        self._chains = FileChains(self._folder, self._options.name, read, is_contiguous=True)

    def destination_identity(self) -> object:
        return self._options.name

    async def load_checkpoints(self, partitions: Sequence[TopicPartitionKey]) -> Iterable[Checkpoint]:
        return await self._chains.load(partitions, self.connector_name)

    def record_form(self) -> Form:
        return "rows" if self.decodes_values else "shown"

    async def write(self, batch: Batch) -> Mapping[TopicPartitionKey, int]:
        topics, reasons = await self._convert(batch)
        if reasons:
            raise BadRecords(_bad(batch, reasons))
        outputs = []
        for partitions, stored, converted in topics:
            topic = partitions[0].topic
            while converted.layout != stored.layout and not await self._schemas.append(topic, stored, converted.layout):
                stored = await self._schemas.newest(topic)
                converted = await self._converter.convert(stored.layout, partitions)
            self._warn_of_columns(topic, converted)
            for records, rows in zip(partitions, converted.partitions, strict=True):
                outputs.append(Output(records, partial(self._create, records, rows)))
        return await self._chains.write(batch, outputs)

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

    # --- files --------------------------------------------------------------------------------------------------------

    async def _create(
        self, records: Columns, converted: ConvertedBatch, name: str, part: slice, covered: CoveredRange
    ) -> bool:
        assert converted.rows.num_rows == len(records.offsets)
        if is_new := await self._folder.create(name, await call(encode_file, converted.rows[part], covered)):
            offsets = range(records.offsets[part.start], covered.end)
            self._report(name, records.topic, [names for at, names in misfits(converted).items() if at in offsets])
        return is_new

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
