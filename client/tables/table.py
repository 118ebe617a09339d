"""A range of a topic as a table.

Opening a table fixes its offsets, and infers its columns from a sample: the first and the last records of each
partition. Every read then fetches the same offsets again, and converts them one chunk at a time, so its memory does not
grow with the topic. A table with ``latest`` instead reads all records when it opens, keeps the newest of each key, and
infers its columns from all of these. That is the default for a captured database table, which the topic's first records
show. Debezium's change events then become the rows that they describe, if their types are known.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Generator, Iterable, Mapping, Sequence
from contextlib import aclosing, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Self

import pyarrow as pa

from ottla.common.reasons import ErrorInfo, Reason
from ottla.protocol.offsets import EARLIEST

from ..administration.connect_topics import connect_access, descriptions_through_node
from ..administration.schemas import SchemaNotFound
from ..capture.captured_tables import TABLES_TOPIC, CapturedTable, current_topic_id, inherited_ids, parse_captured
from ..capture.change_events import unwrap
from ..capture.connect_types import Undetermined
from ..cluster.metadata import Cluster
from ..consume.arguments import check_whole, chosen_partitions
from ..consume.reader import Decoding, OnError
from ..errors import ConfigError, NotAuthorized, OttlaError
from ..records import RecordColumns
from ..schemas.codec import SchemaCache
from ..serializers import UndecodableRecord
from .connect_format import with_tombstones
from .conversion import RowConverter
from .database_format import database_format
from .field_types import NUMBERS_AS_TEXT_WARNING
from .formats import schema_format
from .given_types import given_types
from .json_records import as_json, learn_schemas
from .latest import NewestRecords, are_change_events, is_captured
from .layout import KeyKind, LayoutInference, TableLayout, ValueKind, numbers_as_text
from .scan import TableBound, TableEnds, TopicRanges, find_ranges, parse_bound, read_range, with_late_records

if TYPE_CHECKING:
    import pandas
    import polars

log = logging.getLogger("ottla.client")

SAMPLE = 1000
"""The sample size if ``sample`` is None but the table's range has no values, so that the whole topic is sampled."""
FIRST_RECORDS = 16
"""This many records at each end of a partition show whether a topic has the changes of a database table."""
CHANGES_HINT = "Give latest=False to read the change events themselves."
_NO_ROWS = ErrorInfo(Reason.NO_CURRENT_ROWS)
UNFIT_HINT = (
    "Give the field another type in `schema`, or infer from all records with sample=None. A time without a zone needs "
    "local_timestamp. With keep_unfit=True, such values are null, and the column _rest has them."
)
_VALUES: dict[Any, ValueKind | None] = {None: None, dict: "fields", str: "text", bytes: "bytes"}
_KEYS: dict[Any, KeyKind | None] = {None: None, str: "text", bytes: "bytes", int: "int"}
Chunk = RecordColumns[bytes, bytes]


class Table:
    """The committed records of a topic between fixed offsets, as rows. ``Client.table`` creates it.

    Awaiting the table fixes its offsets and columns; otherwise the first read fixes them. Each read returns the rows in
    the order of their partitions and offsets. The methods raise UndecodableRecord as ``on_error`` says, and another
    OttlaError if the topic cannot be read, or if its log no longer has these offsets.
    """

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        *,
        since: TableBound,
        until: TableBound,
        partitions: Iterable[int] | None,
        columns: Iterable[str] | Mapping[str, Any] | None,
        schema: Any,
        latest: bool | str | None,
        key: type | None,
        value: type | None,
        sample: int | None,
        on_error: OnError,
        keep_unfit: bool,
        on_progress: Callable[[int, int], object] | None,
    ) -> None:
        _check(latest, key, value, sample, on_error)
        self.topic = topic
        self._cluster, self._latest, self._sample = cluster, latest, sample
        self._on_progress = on_progress or (lambda done, total: None)
        now_ms = cluster.clock.now_ms()
        self._bounds = parse_bound("since", since, now_ms), parse_bound("until", until, now_ms)
        self._partitions = chosen_partitions(partitions)
        self._selected = _selected(columns)
        self._given = given_types(schema)
        if isinstance(columns, Mapping):
            self._given.fields.update(given_types(columns).fields)
        self._kinds = _VALUES[value], _KEYS[key]
        self._registry = SchemaCache(cluster)
        self._key_schema = partial(self._registry.key_schema, topic)
        self._opening = asyncio.Lock()
        self._opened: tuple[TopicRanges, TableLayout] | None = None
        self._newest: list[Chunk] | None = None
        self._unwraps = False
        self._report = _Report(topic, on_error, keep_unfit=keep_unfit)

    def __await__(self) -> Generator[Any, None, Self]:
        return self._open().__await__()

    async def _open(self) -> Self:
        self._cluster.check_loop()
        async with self._opening:
            if self._opened is None:
                ranges = await find_ranges(self._cluster, self.topic, self._partitions, *self._bounds)
                ranges = await with_late_records(self._cluster, ranges)
                self._opened = ranges, self._checked(await self._infer(ranges))
        return self

    # --- attributes ---------------------------------------------------------------------------------------------------

    def _fixed(self) -> tuple[TopicRanges, TableLayout]:
        if self._opened is None:
            raise ConfigError("the table has no offsets and columns yet.", hint="Write: await client.table(...).")
        return self._opened

    @property
    def schema(self) -> pa.Schema:
        """The Arrow schema."""
        return self.converter().schema

    @property
    def ends(self) -> TableEnds:
        """The end offset of each partition. Pass it as ``since`` of a later table to continue from here.

        Raises ConfigError if records from before ``until`` follow later ones, since no offset then divides them.
        """
        return self._fixed()[0].ends()

    @property
    def skipped_records(self) -> int:
        """The number of records so far that could not be decoded, and were skipped because of ``on_error``."""
        return self._report.skipped

    @property
    def unfit_records(self) -> int:
        """The number of rows read so far that have unknown fields, or values that do not fit their columns."""
        return self._report.unfit

    # --- reading ------------------------------------------------------------------------------------------------------

    async def batches(self) -> AsyncGenerator[pa.RecordBatch]:
        """Iterate over Arrow record batches, each with rows of one partition."""
        async with aclosing(self._batches("extension")) as batches:
            async for batch in batches:
                yield batch

    async def to_arrow(self) -> pa.Table:
        """Return all rows as an Arrow table."""
        return await self._table("extension")

    async def to_polars(self) -> "polars.DataFrame":
        """Return all rows as a data frame of Polars. JSON text and UUIDs are strings."""
        return polars_converter()(await self._table("text"))

    async def to_pandas(self) -> "pandas.DataFrame":
        """Return all rows as a data frame of pandas, with Arrow's dtypes. JSON text and UUIDs are strings."""
        return pandas_converter()(await self._table("text"))

    async def _table(self, form: str) -> pa.Table:
        batches = [batch async for batch in self._batches(form)]
        return pa.Table.from_batches(batches, self.converter(form).schema)

    async def _batches(self, form: str) -> AsyncGenerator[pa.RecordBatch]:
        converter = (await self).converter(form)
        try:
            async with aclosing(self.chunks()) as chunks:
                async for chunk in chunks:
                    if (rows := self.rows_of(chunk, converter)).num_rows:
                        yield rows
        finally:
            self.log_warnings()

    # --- the steps of a read, of which the blocking SDK runs only ``chunks`` in the event loop ------------------------

    def converter(self, form: str = "extension") -> RowConverter:
        return RowConverter(self._fixed()[1], self._registry.schema, self._selected, form)

    async def chunks(self) -> AsyncGenerator[Chunk]:
        """Iterate over all records of the table in chunks. A chunk's schemas are fetched before it is yielded."""
        ranges, layout = self._fixed()
        for chunk in self._newest or ():
            yield chunk
        if self._newest is None:
            async with aclosing(self._scan(ranges)) as chunks:
                async for chunk in chunks:
                    await self._learn(chunk, layout.values, layout.keys)
                    yield chunk

    def rows_of(self, chunk: Chunk, converter: RowConverter) -> pa.RecordBatch:
        """Convert a chunk of records to Arrow rows, handling undecodable records according to ``on_error``."""
        return self._report.rows_of(chunk, converter)

    def log_warnings(self) -> None:
        """Warn about the records that a read has skipped, and about values that did not fit their columns."""
        self._report.log_warnings(has_rest=self._selected is None or "_rest" in self._selected)

    async def _scan(self, ranges: TopicRanges) -> AsyncGenerator[Chunk]:
        done, total = 0, ranges.size
        for partition, offsets in ranges.ranges.items():
            async with aclosing(read_range(self._cluster, ranges, partition, offsets)) as chunks:
                async for chunk in chunks:
                    self._on_progress(done + chunk.offsets[-1] + 1 - offsets.start, total)
                    yield self._with_tombstones(chunk)
            done += len(offsets)
        self._on_progress(total, total)

    def _with_tombstones(self, chunk: Chunk) -> Chunk:
        return with_tombstones(chunk) if self._kinds[0] in (None, "fields") else chunk

    async def _learn(self, chunk: Chunk, values: ValueKind | None, keys: KeyKind | None) -> None:
        """Fetch the registry schemas that a chunk refers to."""
        await learn_schemas(self._registry, chunk, keys=keys in (None, "schema"), values=values in (None, "fields"))

    # --- inference ----------------------------------------------------------------------------------------------------

    async def _infer(self, ranges: TopicRanges) -> TableLayout:
        values, keys = self._kinds
        inference = LayoutInference(
            self._registry.schema,
            self._given.fields,
            is_complete=self._given.is_complete,
            values=values,
            keys=keys,
            key_schema=self._key_schema,
        )
        if not self._latest and self._sample is not None:
            await self._observe(self._sampled_unless_changes(ranges), inference)
        elif self._latest is not False:
            await self._look_for_changes(ranges)
        if has_seen_all := bool(self._latest) or self._sample is None:
            await self._observe(self._all(ranges), inference)
        if not inference.has_values:  # the columns of a quiet hour are those of the topic
            whole = await find_ranges(self._cluster, self.topic, None, None, None)
            if self._latest is not False:
                await self._look_for_changes(whole)
            await self._observe((await self._unwrapped(chunk) async for chunk in self._sampled(whole)), inference)
        if not inference.has_values and values in (None, "fields"):
            await self._declare(ranges, inference)
        for name in inference.unseen_fields():
            text = "%.200r has a given type, but no sampled record of %s has that field. Check its spelling."
            log.warning(text, name, self.topic)
        is_small = all(len(each) <= 2 * (self._sample or 0) for each in ranges.ranges.values())
        return inference.layout(has_seen_all=has_seen_all or is_small)

    async def _look_for_changes(self, ranges: TopicRanges) -> None:
        """Find out whether the topic has the changes of a database table, and whether they are events with types."""
        async with aclosing(self._sampled(ranges, FIRST_RECORDS)) as chunks:
            async for chunk in chunks:
                if await self._note_changes(chunk):
                    return

    async def _note_changes(self, chunk: Chunk) -> bool:
        """Note whether a chunk has the changes of a database table. Returns False if it has no value that shows it."""
        self._latest = self._latest or is_captured(chunk) or None
        if not any(chunk.values):
            return False
        if self._kinds[0] in (None, "fields") and are_change_events(events := await self._events(chunk)):
            self._latest = self._latest or True
            with suppress(Undetermined):
                self._unwraps = bool(unwrap(events, declares_table=True, bad={}).offsets)
        return True

    async def _sampled_unless_changes(self, ranges: TopicRanges) -> AsyncGenerator[Chunk]:
        """Yield the sample, or nothing if its first records are the changes of a table. No record is fetched twice."""
        first: list[Chunk] = []
        async with aclosing(self._sampled(ranges)) as chunks:
            if self._latest is not False:
                async for chunk in chunks:
                    first.append(chunk)
                    if await self._note_changes(chunk):
                        break
            if not self._latest:
                for chunk in first:
                    yield chunk
                async for chunk in chunks:
                    yield chunk

    async def _events(self, chunk: Chunk) -> Chunk:
        await self._learn(chunk, None, None)
        return as_json(chunk, self._registry, "events")

    async def _unwrapped(self, chunk: Chunk) -> Chunk:
        """Convert change events to rows, handling invalid ones according to ``on_error``."""
        if not self._unwraps:
            return chunk
        bad: dict[int, str] = {}
        try:
            rows = unwrap(await self._events(chunk), declares_table=True, bad=bad)
        except Undetermined as cause:
            raise ConfigError(
                f"the rows of {self.topic} cannot be read: {cause}", hint=CHANGES_HINT, info=_NO_ROWS
            ) from None
        for index, reason in bad.items():
            error = UndecodableRecord(self.topic, chunk.partition, chunk.offsets[index], "value", ValueError(reason))
            error.hint, error.info = CHANGES_HINT, _NO_ROWS
            self._report.skip(error)
        return rows

    async def _declare(self, ranges: TopicRanges, inference: LayoutInference) -> None:
        """For a topic with no values to sample, take the columns from its schema, or else a CDC table definition."""
        try:
            inference.declare(schema_format((await self._registry.newest(f"{self.topic}-value"))[1]).declared)
        except SchemaNotFound, NotAuthorized:
            for table in await self._captured(ranges):
                if not table.has_envelope or self._latest is not False:
                    inference.declare(database_format(table.header, (), (), ())[0])

    async def _observe(self, chunks: AsyncGenerator[Chunk], inference: LayoutInference) -> None:
        async with aclosing(chunks):
            async for chunk in chunks:
                await self._learn(chunk, *self._kinds)
                inference.observe(chunk)

    async def _all(self, ranges: TopicRanges) -> AsyncGenerator[Chunk]:
        keys = self._kinds[1]
        schemas = self._key_schema if keys is None else lambda _: None
        newest = NewestRecords(schemas, self._registry.schema, merges=self._latest == "merge") if self._latest else None
        async with aclosing(self._scan(ranges)) as chunks:
            async for chunk in chunks:
                if newest is None:
                    yield chunk
                else:
                    await self._learn(chunk, *self._kinds)
                    newest.add(await self._unwrapped(chunk))
        if newest is not None:
            self._newest = list(newest.chunks())
            await self._warn_of_missing_rows(ranges, newest.origins)
            for chunk in self._newest:
                yield chunk

    async def _warn_of_missing_rows(self, ranges: TopicRanges, origins: list[tuple[str, str, str]]) -> None:
        if len(origins) > 1:
            names = ", ".join(f"{schema}.{table} of {source}" for source, schema, table in origins)
            log.warning("%s has rows of %.500s. Those with equal keys replace each other.", self.topic, names)
        is_trimmed = self._bounds[0] in (None, EARLIEST) and any(offsets.start for offsets in ranges.ranges.values())
        if is_trimmed and (origins or not self._newest or await self._captured(ranges)):
            log.warning(
                "The first records of %s were deleted, so rows that were not written since are missing. If the first "
                "snapshot of a captured table is gone, this shows the remedy: ottla doctor",
                self.topic,
            )

    async def _captured(self, ranges: TopicRanges) -> list[CapturedTable]:
        """Return the database tables that source connectors write to this topic, according to ``connect-tables``."""
        newest: dict[tuple[str, ...], CapturedTable] = {}
        with suppress(NotAuthorized):
            async for values in self._descriptions():
                newest |= {(it.topic_id, *it.origin): it for it in parse_captured(values) if it.topic == ranges.topic}
        ids = await inherited_ids(self._cluster, newest.values(), ranges.topic_id)
        return list({it.origin: it for it in newest.values() if it.topic_id and it.topic_id in ids}.values())

    async def _descriptions(self) -> AsyncGenerator[Sequence[bytes | None]]:
        """Yield pages of the records in ``connect-tables``. A node supplies them if the user may not read the topic."""
        access = await connect_access(self._cluster)
        if not access.reads_tables:
            async for page in descriptions_through_node(self._cluster):
                yield [each.value for each in page.descriptions]
        elif await current_topic_id(self._cluster, TABLES_TOPIC):
            registry = await find_ranges(self._cluster, TABLES_TOPIC, [0], None, None)
            async with aclosing(read_range(self._cluster, registry, 0, registry.ranges[0])) as chunks:
                async for chunk in chunks:
                    yield chunk.values

    async def _sampled(self, ranges: TopicRanges, sample: int = 0) -> AsyncGenerator[Chunk]:
        """Iterate over a sample of each partition: its first records and its last records."""
        sample = sample or self._sample or SAMPLE
        for partition, offsets in ranges.ranges.items():
            async with aclosing(
                read_range(self._cluster, ranges, partition, offsets, sample, is_sample=True)
            ) as chunks:
                async for chunk in chunks:
                    yield self._with_tombstones(chunk)

    def _checked(self, layout: TableLayout) -> TableLayout:
        names = layout.schema().names
        for name in self._selected or ():
            if name not in names:
                raise ConfigError(
                    f"{self.topic} has no column {name}, but {', '.join(names):.1000}.",
                    hint="If the sample has no value of this field, give its type in `schema`, or sample=None.",
                )
        selected = ((column.name, column.type) for column in layout.columns if column.name in (self._selected or names))
        for path in numbers_as_text(selected):
            log.warning("The column %s %s", f"{path!r:.200} of {self.topic}", NUMBERS_AS_TEXT_WARNING)
        return layout


class _Report:
    """Counts and reports the records that were skipped or did not fit, each once however often the table is read."""

    def __init__(self, topic: str, on_error: OnError, *, keep_unfit: bool) -> None:
        self._topic, self._on_error, self._keep_unfit = topic, on_error, keep_unfit
        self.skipped = self.unfit = 0
        self._logged = 0, 0
        self._first_error: OttlaError | None = None
        self._names: Counter[str] = Counter()
        self._reported: dict[int, int] = {}  # the last offset of each partition; all reads have the same order

    def rows_of(self, chunk: Chunk, converter: RowConverter) -> pa.RecordBatch:
        rows, errors, unfit = converter.convert(chunk)
        reported = self._reported.get(chunk.partition, -1)
        for error in (each for each in errors if each.offset > reported):
            self.skip(error)
        if not self._keep_unfit:
            self._check_fit(chunk.partition, unfit, converter.field_columns)
        for names in (names for offset, names in unfit.items() if offset > reported):
            self.unfit += 1
            self._names.update(name for name in names if name in self._names or len(self._names) < 100)
        self._reported[chunk.partition] = max(reported, chunk.offsets[-1])
        return rows

    def _check_fit(self, partition: int, unfit: Mapping[int, list[str]], columns: Mapping[str, pa.DataType]) -> None:
        """Raise UndecodableRecord at a value that its column lacks, since sums and filters would miss it."""
        for offset, name in ((offset, name) for offset, names in unfit.items() for name in names if name in columns):
            reason = ValueError(f"its field {name!r:.100} does not fit the column's type, {columns[name]!s:.200}")
            error = UndecodableRecord(self._topic, partition, offset, "value", reason)
            error.hint, error.info = UNFIT_HINT, ErrorInfo(Reason.UNFIT_VALUE)
            raise error

    def skip(self, error: UndecodableRecord) -> None:
        if self._on_error == "raise":
            raise error
        if self._on_error != "skip":
            self._on_error(error)
        self.skipped += 1
        self._first_error = self._first_error or error

    def log_warnings(self, *, has_rest: bool) -> None:
        (skipped, unfit), self._logged = self._logged, (self.skipped, self.unfit)
        if self.skipped > skipped and self._first_error is not None and self._on_error == "skip":
            log.warning(
                "Records of %s that were skipped: %d. The first: %s",
                self._topic,
                self.skipped,
                self._first_error.args[0],
            )
        if self.unfit > unfit:
            log.warning(
                "Rows of %s with values that are not in their columns: %d (%s). %s %s",
                self._topic,
                self.unfit,
                ", ".join(f"{name!r:.60} in {count}" for name, count in self._names.most_common(5)),
                "The column _rest has them as JSON." if has_rest else "Select the column _rest to see them.",
                "Updates have left these columns out; the newest rows of the whole topic have them."
                if self._names.keys() == {"_unchanged"}
                else "To fit them, give types or a larger sample. A time without a zone needs local_timestamp.",
                extra={"reason": None if self._names.keys() == {"_unchanged"} else Reason.UNFIT_VALUE},
            )


def _check(latest: Any, key: Any, value: Any, sample: Any, on_error: OnError) -> None:
    Decoding(on_error=on_error).check()
    if sample is not None:
        check_whole("sample", sample)
    if not isinstance(latest, bool | None) and latest != "merge":
        raise ConfigError(f"latest is {latest!r:.100}.", hint='Give True, False, "merge" or None.')
    if key not in tuple(_KEYS):
        raise ConfigError(f"key is {key!r:.100}.", hint="Give str, bytes or int. Keys with a schema need nothing.")
    if value not in tuple(_VALUES):
        raise ConfigError(
            f"value is {value!r:.100}.", hint="Give dict, str or bytes. A class of records is a `schema`."
        )


def _selected(columns: Any) -> list[str] | None:
    if columns is None:
        return None
    names = [columns] if isinstance(columns, str) else list(columns) if isinstance(columns, Iterable) else []
    if not names or not all(isinstance(name, str) for name in names) or len(set(names)) < len(names):
        raise ConfigError(
            f"columns is {columns!r:.100}.", hint="Give different names, or a mapping from names to types."
        )
    return names


@contextmanager
def _advising(package: str) -> Generator[None]:
    try:
        yield
    except ModuleNotFoundError as error:
        if error.name != package:
            raise
        advice = f"to_{package}() needs {package}, which the extra `tables` does not include: pip install {package}"
        raise ModuleNotFoundError(advice, name=package) from None


def polars_converter() -> "Callable[[pa.Table], polars.DataFrame]":
    """Return the function that converts an Arrow table to a Polars frame. Raises ImportError without Polars."""
    with _advising("polars"):
        import polars

    return polars.DataFrame


def pandas_converter() -> "Callable[[pa.Table], pandas.DataFrame]":
    """Return the function that converts an Arrow table to a pandas frame.

    The frame has Arrow dtypes, because NumPy's would round the large integers of a column with nulls.
    """
    with _advising("pandas"):
        import pandas

    return lambda table: table.to_pandas(types_mapper=pandas.ArrowDtype)
