"""Writes topics into Iceberg tables, each record once.

For each topic of a batch, the sink loads the table, leaves out the records before the table's offsets, converts the
others, and commits their rows together with the new offsets. The catalog refuses the commit if the table has changed
since it was loaded. After that, or after a lost response, all steps are repeated. So tasks need no coordinator, and a
task that has lost its partitions can only write what the table still lacks.

Invariants:

* Only the offsets stored in a table say which records it has. The sink keeps none of its content between batches.
* While a new generation is built, "the table" is its branch (see ``copies``).
* If a table's offsets move back, as after a rollback, the task restarts from them before it writes again.
* A topic with bad records is not written until the task has stored their dead letters. The other topics of the batch
  are written at once, and their stored offsets make the repeated ``write`` skip them.
"""

import asyncio
import logging
import random
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from uuid import UUID

import msgspec
import pyarrow as pa
from msgspec.structs import replace
from pyiceberg import exceptions
from pyiceberg.catalog import Catalog
from pyiceberg.schema import Schema
from pyiceberg.table import Table
from pyiceberg.table.refs import MAIN_BRANCH, SnapshotRefType
from pyiceberg.table.snapshots import TOTAL_DATA_FILES, TOTAL_FILE_SIZE

from ottla.client import Client, ConfigError
from ottla.client.capture.captured_tables import CapturedTable
from ottla.client.capture.table_headers import KEY, TABLE, TRUNCATE, header
from ottla.client.spi.records import TopicPartitionKey
from ottla.client.spi.schemas import Form
from ottla.client.spi.tables import given_types

from ... import clock
from ...capture.registry import TableRegistry
from ...checkpoints import LOST, Checkpoint, CheckpointUpdate, Strategy, written_offset
from ...model import Bad, Batch, Columns, DestinationError, Record, blaming
from ...outputs import updates_of
from ...tasks.calls import call
from ...tasks.sink.copy_ends import CopyEnds, awaited_copies
from ...typed_sink import BadRecords, TypedSink
from ..parquet.evolution import warnings_about
from ..rows import is_captured_change
from . import expiry, locations, maintenance
from .catalog import CatalogAccess, CatalogMissing, address_of, destination_errors, open_catalog
from .changes import TopicRows, convert_topic
from .commits import commit, commit_position, publish
from .copies import BRANCH, TableCopy, being_written, published
from .data_files import FILE_PROPERTIES, DataFiles
from .idle_tables import IdleTables
from .migrations import needs_no_records, without_outgoing
from .schemas import (
    SchemaPlan,
    check_microseconds,
    conformed,
    partition_spec,
    plan_schema,
    spark_problems,
    unapplied_terms,
)
from .settings import IcebergSettings, table_identifier
from .state import (
    CATALOG,
    CREATED,
    DEFINITION,
    POSITION,
    RefillError,
    TablePosition,
    as_text,
    name_of,
    stored_columns,
    stored_position,
)
from .time_columns import implied_time_columns
from .upserts import Upsert

log = logging.getLogger("ottla.connect")

ATTEMPTS, PAUSE_S = 10, 0.05
WARN_EVERY_S = 60.0
IDLE_MARGIN_S = 5.0
"""A table is idle if it has had no batch for this much longer than a batch may wait."""
REWRITTEN_BYTES_MAX, REWRITTEN_FILES_MAX = 32 << 20, 32
"""The largest table that is rewritten to give a column a wider type."""
PAUSED = "ottla.paused"
"""While this table property is true, the sink commits nothing to the table, so that other programs can change it."""
_CONFLICTS = (
    exceptions.CommitFailedException,
    exceptions.CommitStateUnknownException,
    exceptions.TableAlreadyExistsError,
)


class IcebergWriter(TypedSink):
    """The implementation of IcebergSink: writes each topic into its Iceberg table."""

    checkpoint_strategy = Strategy.STORED_CHECKPOINT
    applies_truncate = previews_each_topic = True

    def __init__(self, settings: IcebergSettings, now_s: Callable[[], float] = clock.now_s) -> None:
        given_types(settings.conversion_options().columns)
        self._settings, self._now_s = settings, now_s
        self.batch_s, self.batch_records = settings.every_s, settings.records
        self.batch_bytes = settings.megabytes * 1_000_000
        self.only_appends, self.decodes_values = settings.mode == "append", settings.values == "fields"
        self._catalog: Catalog | None = None
        self._warn_at_s: dict[tuple[str, str], float] = {}
        self._swept_s: dict[str, float] = {}
        self._batches: Counter[str] = Counter()
        self._committing = asyncio.Lock()
        self._checked: dict[UUID, int] = {}  # the next sequence number of each table that passed ``check_is_newest``
        self._copying: set[str] = set()  # the topics whose tables had a branch with a new generation
        self._client: Client | None = None
        self._captured: CopyEnds | None = None
        self._idle_tables: IdleTables | None = None
        self._watching: asyncio.Task[None] | None = None

    def attach(self, client: Client) -> None:
        super().attach(client)
        self._client = client
        registry = TableRegistry(client, f"{self.connector_name} adds and drops columns only at a table's next record")
        self._captured = CopyEnds(client, self.connector_name)
        self._idle_tables = IdleTables(registry, self.follow_definition)

    async def close(self) -> None:
        watching, self._watching = self._watching, None
        if watching is not None:
            watching.cancel()
            await asyncio.wait([watching])
        self._checked.clear()
        catalog, self._catalog = self._catalog, None
        if catalog is not None:
            await call(catalog.close)

    def _connected(self, *, create: bool = True) -> Catalog:
        """Return the catalog, and open it on first use. With ``create``, a missing catalog is created.

        This is not done in ``open``, because `ottla connect try` calls that and must not create a catalog.
        """
        if self._catalog is None:
            settings = self._settings
            access = CatalogAccess(
                settings.warehouse,
                settings.catalog.reread(),
                settings.credentials.reread(),
                settings.cloud_login,
                settings.endpoint,
                settings.region,
                settings.catalog_credentials.reread(),
                settings.catalog_properties,
            )
            self._catalog = open_catalog(access, create=create)
        return self._catalog

    def existing_catalog(self) -> Catalog:
        return self._connected(create=False)

    def _name(self, topic: str) -> str:
        return ".".join(table_identifier(self._settings.table, topic))

    def _load(self, topic: str) -> Table | None:
        """Load and check a topic's table, or return None. While a new generation is staged, returns its view."""
        with destination_errors(f"the table {self._name(topic)} cannot be loaded"):
            try:
                table = self._connected().load_table(self._name(topic))
            except (exceptions.NoSuchTableError, exceptions.NoSuchNamespaceError, FileNotFoundError) as error:
                if not isinstance(error, FileNotFoundError) and not locations.metadata_named_by(error):
                    return None
                raise DestinationError(self._missing_metadata(topic, error)) from error
        if table.format_version != 2:
            problem = f"the table {name_of(table)} has format version {table.format_version}."
            raise ConfigError(problem, hint="The sink writes version 2. Give it another table.")
        locations.check_catalog(table, self._settings.moved_from)
        uuid, sequence_number = table.metadata.table_uuid, table.metadata.next_sequence_number()
        if uuid not in self._checked or sequence_number < self._checked[uuid]:  # only a restore lowers it
            with destination_errors(f"the table {name_of(table)} cannot be loaded"):
                locations.check_is_newest(table)
        self._checked[uuid] = sequence_number
        table = being_written(table)
        (self._copying.add if isinstance(table, TableCopy) else self._copying.discard)(topic)
        return table

    def _missing_metadata(self, topic: str, error: Exception) -> str:
        name, newest = self._name(topic), locations.newest_metadata(self._connected(), self._name(topic), error)
        remedy = (
            "Restore its files. If they are lost, remove it from the catalog with pyiceberg's drop_table; the sink "
            "then writes only the records that the topic still has."
            if newest is None
            else locations.registration_advice(name, newest)
        )
        return f"the table {name} cannot be loaded, because its metadata was deleted or moved. {remedy} {error!s:.300}"

    async def _current(self, topic: str) -> tuple[Table | None, TablePosition]:
        """Load a topic's table and its stored position. Both run in a thread, since both may read files."""

        def load() -> tuple[Table | None, TablePosition]:
            table = self._load(topic)
            with destination_errors(f"the table {self._name(topic)} cannot be loaded"):
                return table, stored_position(table, topic)

        loaded: tuple[Table | None, TablePosition] = await call(load)
        return loaded

    def record_form(self) -> Form:
        return "shown" if not self.decodes_values else "events" if self._settings.format == "debezium" else "rows"

    def applies_events(self) -> bool:
        return self._settings.format == "debezium" and not self.only_appends

    def checks_cascades(self) -> bool:
        return self.applies_events() and self._settings.mysql_cascades == "refuse"

    def replaces_row(self, record: Record) -> bool:
        has_key = bool(self._settings.keys) or self._settings.format == "debezium" or is_captured_change(record)
        return has_key and not self.only_appends

    def identity_fields(self, record: Record) -> Sequence[str] | None:
        return () if header(record.headers, KEY) else tuple(self._settings.keys)

    def destination_identity(self) -> object:
        return "iceberg"  # a table has the checkpoints of one sink

    async def load_checkpoints(self, partitions: Sequence[TopicPartitionKey]) -> Iterable[Checkpoint]:
        if self._watching is None and self._idle_tables is not None and not self.only_appends:
            self._watching = asyncio.create_task(self._watch(self._idle_tables))
        async with self._committing:
            with blaming(partitions[0][0]):
                return (await self._current(partitions[0][0]))[1].checkpoints().values()

    # --- batches ------------------------------------------------------------------------------------------------------

    async def write(self, batch: Batch) -> Mapping[TopicPartitionKey, int]:
        await self.learn_schemas(batch)
        reasons: dict[tuple[str, int, int], str] = {}
        updates: defaultdict[str, list[CheckpointUpdate]] = defaultdict(list)
        for update in updates_of(batch):
            updates[update.new.topic].append(update)
        self._batches.update(updates.keys())
        records, ends = _by_topic(batch), dict[TopicPartitionKey, int]()
        async with self._committing:
            for topic, some in updates.items():
                with blaming(topic), self._advising_snapshot(records.get(topic, [])):
                    bad = await self._write_topic(records.get(topic, []), some, ends)
                reasons |= {(topic, *coordinates): reason for coordinates, reason in bad.items()}
        if reasons:
            refused = ((record, reasons.get(record.coordinates[:3])) for record in batch)
            raise BadRecords([Bad(record, reason) for record, reason in refused if reason])
        return ends

    @contextmanager
    def _advising_snapshot(self, partitions: Sequence[Columns]) -> Iterator[None]:
        """Replace the hint of a RefillError for events of Debezium itself.

        They have no generations, so a sink that reads their topic again meets the same migration again.
        """
        try:
            yield
        except RefillError as error:
            if self._settings.format != "debezium" or header(partitions[0].headers[-1], TABLE):
                raise
            topic = partitions[0].topic
            hint = (
                f"The table needs a new snapshot. Stop the sink, drop {self._name(topic)} in Iceberg, and run "
                f"`ottla connect resolve {self.connector_name} -t {topic} --to end`. "
                "Then let Debezium take a snapshot of the source's table, and start the sink."
            )
            raise ConfigError(error.args[0], hint=hint) from None

    async def _write_topic(
        self, partitions: list[Columns], updates: Sequence[CheckpointUpdate], ends: dict[TopicPartitionKey, int]
    ) -> dict[tuple[int, int], str]:
        """Commit those records of one topic that its table does not have yet, and put its offsets into ``ends``.

        If any are bad, nothing is committed, and their reasons are returned by (partition, offset).
        """
        topic, conflict = updates[0].new.topic, ""
        if second := next((new for _, new in updates if new.slot), None):
            hint = f"Give each sink its own. If you have renamed this one: ottla connect resolve {second.owner} --adopt"
            raise ConfigError(f"another sink writes the table {self._name(topic)}.", hint=hint)
        for attempt in range(ATTEMPTS):
            table, position = await self._current(topic)
            stored = position.checkpoints()
            done = {each.new.partition: written_offset(each, stored.get(each.new.partition)) for each in updates}
            new = [replace(each, offset=max(each.offset, done[each.partition])) for _, each in updates]
            unwritten, after = list(_after(partitions, done)), position.with_checkpoints(new)
            ends |= {(topic, each.partition): each.offset if unwritten or table else LOST for each in new}
            if after.checkpoints() == stored or not (unwritten or table):
                return {}
            if _is_paused(table):
                raise DestinationError(f"the table {self._name(topic)} is paused by its property {PAUSED}")
            if not unwritten:
                if not (conflict := await call(self._try_commit_position, table, after)):
                    return {}
            elif (converted := await self._convert(table, position, unwritten)).bad:
                return converted.bad
            else:
                converted.position = converted.position.with_checkpoints(new)
                if not (conflict := await call(self._try_commit, table, converted)):
                    if converted.replaces_all or isinstance(table, TableCopy):
                        await self._publish_if_complete(topic)
                    return {}
            await asyncio.sleep(random.uniform(0, PAUSE_S * attempt**2))
        raise DestinationError(f"{ATTEMPTS} commits to the table {self._name(topic)} have failed: {conflict}")

    def _try_commit_position(self, table: Table, position: TablePosition) -> str:
        with destination_errors(f"the table {self._name(position.topic)} cannot be written"):
            try:
                commit_position(table, position)
            except _CONFLICTS as error:
                return f"{type(error).__name__}: {error}"
        return ""

    async def _convert(self, table: Table | None, position: TablePosition, partitions: list[Columns]) -> TopicRows:
        known = None if self._client is None else self._client.cluster.known_topic(position.topic)
        # A topic that a transform has named is unknown, so only its records show that it has several partitions.
        seen = {*position.checkpoints(), *(records.partition for records in partitions)}
        has_partitions = any(seen) or (known is not None and len(known.partitions) > 1)
        begun = partial(TopicRows, position=position, has_partitions=has_partitions)
        converted = begun(stored_columns(table), may_rewrite=_may_rewrite(table))
        await convert_topic(self._settings, self.registry, converted, partitions)
        terms = self._settings.partition_by
        if table is None and (state := await call(implied_time_columns, terms, self.registry, converted, partitions)):
            converted = await convert_topic(self._settings, self.registry, begun(state), partitions)
        if table is not None and CREATED not in table.properties:
            required = {field.name for field in table.schema().fields if field.required}
            for name, stored in converted.state.names.items():
                if stored in required:
                    converted.refuse_nulls(name, f"the required column {stored} gets no value", in_deletions=False)
        return converted

    def waiting_for(self) -> str:
        return awaited_copies([self._name(topic) for topic in sorted(self._copying)])

    async def _publish_if_complete(self, topic: str) -> None:
        """Publish a table's staging branch if it has the whole new generation. The next call retries a conflict."""
        table, position = await self._current(topic)
        if not isinstance(table, TableCopy) or _is_paused(table) or position.topic_id != self.topic_ids.get(topic):
            return
        if position.copy is not None:  # otherwise a TRUNCATE has ended the copy
            assert self._captured is not None
            origin, generation = position.copy[:3], position.copy[3]
            if not await self._captured.is_copy_complete(
                topic, position.topic_id, origin, generation, position.offsets
            ):
                return
        with destination_errors(f"the table {self._name(topic)} cannot be written"), suppress(*_CONFLICTS):
            await call(publish, table, position)
            self._copying.discard(topic)
            log.info("%s publishes the new generation of %s.", self.connector_name, name_of(table))

    # --- tables without new records -----------------------------------------------------------------------------------

    def copies_empty_tables(self) -> bool:
        return self._settings.values == "fields"

    async def copy_empty_table(self, table: CapturedTable) -> None:
        async with self._committing:
            with blaming(table.topic):
                stored = await call(self._load, table.topic)
                if not stored_position(stored, table.topic).offsets:  # their id is checked at the assignment
                    await self._define(stored, table)

    async def follow_definition(self, table: CapturedTable, written_ms: int) -> None:
        """Apply the source table's added and dropped columns to an Iceberg table, without waiting for a record."""
        async with self._committing:
            stored = await call(self._load, table.topic)
            if _is_paused(stored):
                raise DestinationError(f"the table {self._name(table.topic)} is paused by its property {PAUSED}")
            if needs_no_records(stored_columns(stored), table, written_ms):
                await self._define(stored, table)

    async def _define(self, stored: Table | None, table: CapturedTable) -> None:
        """Create or alter the Iceberg table to match a captured table's definition, without changing rows or offsets.

        The definition is converted as a synthetic TRUNCATE record, so that it gives the same columns as real records
        would. Later records override it.
        """
        if table.has_envelope != (self._settings.format == "debezium"):
            return
        before = stored_columns(stored)
        headers = (KEY, msgspec.json.encode(table.key)), (TABLE, msgspec.json.encode(table.header)), (TRUNCATE, b"")
        value = b'{"op":"t"}' if table.has_envelope else b"{}"
        announcement: Columns = Columns(table.topic, 0, [0], [max(before.declared_ms, 0)], [None], [value], [headers])
        # A definition has no generation, so the stored position would skip it as superseded.
        converted = await self._convert(stored, TablePosition(table.topic, table.topic_id), [announcement])
        position = stored_position(stored, table.topic)
        empty = TopicRows(converted.state, position, converted.rows.slice(0, 0))
        if empty.state != before and (conflict := await call(self._try_commit, stored, empty)):
            raise DestinationError(f"the table {self._name(table.topic)} cannot be defined: {conflict}")

    async def _watch(self, idle_tables: IdleTables) -> None:
        while True:
            try:
                await idle_tables.check(self.topic_ids, self._batches)
            except Exception as error:  # it must neither end this task nor hold back records
                log.warning("%s cannot update the columns of an idle table yet: %s", self.connector_name, error)
            for topic in sorted(self._copying):  # a source may report the end of a copy after its last record
                try:
                    async with self._committing:
                        await self._publish_if_complete(topic)
                except Exception as error:
                    self._warn(topic, f"the new generation cannot be published yet: {error}", subject="copy")
            await asyncio.sleep(self.batch_s + IDLE_MARGIN_S)

    # --- commits ------------------------------------------------------------------------------------------------------

    def _try_commit(self, table: Table | None, converted: TopicRows) -> str:
        """Commit rows, and run maintenance. Returns "", or after a commit conflict its message; the caller retries."""
        with destination_errors(f"the table {self._name(converted.position.topic)} cannot be written"):
            try:
                table, plan = self._commit(table, converted)
            except _CONFLICTS as error:
                return f"{type(error).__name__}: {error}"
        self._report(converted, plan)
        for term in unapplied_terms(table, plan.state, self._settings.partition_by):
            text = f"there is no partition field for {term}, because partition_by applies only to new tables."
            self._warn(converted.position.topic, text)
        for problem in spark_problems(table) if self._settings.spark_compatible else ():
            self._warn(converted.position.topic, problem)
        if self._maintains(table):
            self._maintain(table, plan, converted.position)
        pa.default_memory_pool().release_unused()
        return ""

    def _commit(self, table: Table | None, converted: TopicRows) -> tuple[Table, SchemaPlan]:
        topic, for_spark = converted.position.topic, self._settings.spark_compatible
        if self.errors_tolerance != "all":
            check_microseconds(converted.rows)
        plan, upsert = _planned(table, converted, for_spark=for_spark)
        if table is None:
            table = self._create(converted.position, plan)
            columns = pa.schema(map(converted.rows.field, plan.arrow.names))
            plan = plan_schema(table, plan.state, columns, for_spark=for_spark)  # with the catalog's ids
        if CREATED in table.properties and not table.snapshots():
            table = locations.with_own_location(table)
            log.info("%s writes the new table %s in %s.", self.connector_name, name_of(table), table.location())
        if converted.replaces_all:
            table = self._for_new_generation(table, converted.position)
        files, before = DataFiles(table, plan), table.schema()
        if converted.replaces_all:
            files.remove_all()
        if plan.replaced:
            text = "%s rewrites %s, because Iceberg cannot widen the type of %s."
            log.info(text, self.connector_name, name_of(table), ", ".join(plan.replaced))
        if upsert is None:
            files.rewrite(files.stored if plan.replaced else ())
            files.write(conformed(converted.rows, plan.arrow))
        else:
            upsert.apply(files)
            if upsert.incomplete and self.errors_tolerance != "all":
                raise ConfigError(
                    f"{upsert.incomplete} updates in {topic} lack unchanged columns, and the table has no such rows.",
                    hint='Give the source\'s table REPLICA IDENTITY FULL. Then set errors.tolerance = "all", with '
                    "which these columns are null, and let the source copy the table again.",
                )
        table = commit(files, converted.position, merges_manifests=self._maintains(table))
        if changes := _schema_changes(before, plan.schema):
            log.info("%s changes the columns of %s: %s.", self.connector_name, name_of(table), changes)
        if upsert is not None and upsert.incomplete:
            self.unfit_records += upsert.incomplete
            text = "updates lack unchanged columns, and found no row. These are null until the table is copied again."
            self._warn(topic, f"{upsert.incomplete} {text}", subject="incomplete")
        return table, plan

    def _for_new_generation(self, table: Table, position: TablePosition) -> Table:
        """Return the table or branch whose rows a TRUNCATE or a new snapshot of the source replaces.

        A snapshot that replaces existing rows gets a branch, so that readers keep the old rows until it is complete.
        """
        name = name_of(table)
        if position.copy is None or not expiry.summarized(published(table).current_snapshot(), TOTAL_DATA_FILES):
            log.info("%s empties %s, because %s begins a new generation.", self.connector_name, name, position.topic)
            return table
        text = "%s builds a new generation of %s in the branch %s. Readers see the old rows until it is complete."
        log.info(text, self.connector_name, name, BRANCH)
        return TableCopy(published(table))

    def _create(self, position: TablePosition, plan: SchemaPlan) -> Table:
        catalog, identifier = self._connected(), table_identifier(self._settings.table, position.topic)
        spec, unused = partition_spec(plan, self._settings.partition_by)
        for depth in range(1, len(identifier)):
            with suppress(exceptions.ForbiddenError):  # it may exist, and the right to create tables suffices then
                catalog.create_namespace_if_not_exists(identifier[:depth])
        properties = {
            POSITION: as_text(TablePosition(position.topic, position.topic_id)),
            DEFINITION: as_text(plan.state),
        }
        properties |= {CREATED: "true", CATALOG: address_of(catalog), "format-version": "2", **FILE_PROPERTIES}
        properties |= maintenance.TABLE_PROPERTIES if self._settings.maintenance else {}
        table = catalog.create_table(identifier, plan.schema, partition_spec=spec, properties=properties)
        for term in unused:
            self._warn(position.topic, f"there is no column for {term}, so it is not partitioned by that.")
        return table

    def _maintains(self, table: Table) -> bool:
        return self._settings.maintenance and CREATED in table.properties

    def _maintain(self, table: Table, plan: SchemaPlan, position: TablePosition) -> None:
        """Compact data files, expire snapshots and delete unused files. Failures are only logged, so writes go on."""
        now_s = self._now_s()
        try:
            with destination_errors("maintenance has failed, and will be repeated"), suppress(*_CONFLICTS):
                # The catalog may have answered with a later commit of another writer.
                if stored_position(table, position.topic) != position or table.schema() != plan.schema:
                    return
                files = DataFiles(table, plan._replace(sources=plan.state.names, replaced=[]))
                maintenance.compact(files)
                if files.removed:
                    table = commit(files, position, merges_manifests=True, keeps_rows=True)
                table = published(table)
                expiry.expire(table, now_s)
                if expiry.has_many_copies(table):
                    self._warn(position.topic, expiry.SHORT_HISTORY)
                if now_s >= self._swept_s.get(position.topic, 0) + maintenance.sweep_interval_s(table):
                    self._swept_s[position.topic] = now_s
                    if deleted := maintenance.sweep(table, now_s):
                        log.info("%s deletes %d unused files of %s.", self.connector_name, deleted, name_of(table))
        except (DestinationError, ConfigError) as error:
            self._checked.pop(table.metadata.table_uuid, None)  # a sweep may have found newer metadata
            self._warn(position.topic, str(error), subject="maintenance")

    # --- reports ------------------------------------------------------------------------------------------------------

    def _warn(self, topic: str, text: str, subject: str = "") -> None:
        """Log a warning once per topic. Warnings with a ``subject`` may repeat, but only every WARN_EVERY_S."""
        if self._now_s() >= self._warn_at_s.get((topic, subject or text), 0):
            self._warn_at_s[topic, subject or text] = self._now_s() + WARN_EVERY_S if subject else float("inf")
            log.warning("%s: in the table %s, %s", self.connector_name, self._name(topic), text)

    def _report(self, converted: TopicRows, plan: SchemaPlan) -> None:
        topic = converted.position.topic
        for warning in _column_warnings(converted, plan):
            self._warn(topic, warning)
        for reason, count in (+converted.skipped).items():
            self.skipped_records += count
            self._warn(topic, f"{count} {reason} records were skipped.", subject=reason)
        if converted.unfit:
            self.unfit_records += len(converted.unfit)
            fields = Counter(name for names in converted.unfit for name in names).most_common(5)
            counts = ", ".join(f"{name!r:.60} in {count} rows" for name, count in fields)
            self._warn(topic, f"values do not fit their columns ({counts}). _rest has them as JSON.", subject="unfit")

    async def describe(self, batch: Batch) -> Iterable[str]:  # type: ignore[override]
        await self.learn_schemas(batch)
        with suppress(CatalogMissing):
            await call(self.existing_catalog)
        lines: list[str] = []
        for topic, partitions in _by_topic(batch).items():
            table = await call(self._load, topic) if self._catalog else None
            converted = await self._convert(table, stored_position(table, topic), partitions)
            plan = plan_schema(table, converted.state, converted.rows.schema, for_spark=self._settings.spark_compatible)
            _, unused = partition_spec(plan, () if table else self._settings.partition_by)
            how = f"upserted by {', '.join(plan.state.key)}" if plan.state.key else "appended"
            lines.append(f"{self._name(topic)} ({'existing' if table else 'new'} table, {how}) has the columns")
            width = max(len(field.name) for field in plan.schema.fields)
            lines += (f"  {field.name:{width}}  {field.field_type}" for field in plan.schema.fields)
            lines += (f"warning: {warning}" for warning in _column_warnings(converted, plan))
            lines += (f"warning: partition_by has {term}, but there is no such column." for term in unused)
            lines += (f"in _rest: {', '.join(names)}" for names in converted.unfit)
            lines += (f"dead letter: {topic}:{number}:{at} {why}" for (number, at), why in converted.bad.items())
        return lines


def _by_topic(batch: Batch) -> dict[str, list[Columns]]:
    """Group a batch by topic. Raises ConfigError if a transform has changed a record's topic, partition or offset.

    A task finds its offsets in the table of the topic that it reads, so records cannot go to another table.
    """
    for record in batch if batch.read is not None else ():
        if (record.topic, record.partition, record.offset) != record.coordinates[:3]:
            problem = f"a transform changes the topic, partition or offset of {record.coordinates}."
            raise ConfigError(problem, hint="Each topic has one table. Name it with the setting table.")
    topics: defaultdict[str, list[Columns]] = defaultdict(list)
    for records in batch.columns:
        topics[records.topic].append(records)
    return topics


def _after(partitions: Sequence[Columns], offsets: Mapping[int, int]) -> Iterator[Columns]:
    for records in partitions:
        begin = bisect_left(records.offsets, offsets[records.partition])
        if begin < len(records.offsets):
            yield records.part(slice(begin, None)) if begin else records


def _is_paused(table: Table | None) -> bool:
    return table is not None and str(table.properties.get(PAUSED, "")).strip().lower() == "true"


def _may_rewrite(table: Table | None) -> bool:
    """Whether the table may be rewritten to widen a column: it is small, and has no branches of other programs.

    The column gets a new field id. Branches are read with the current schema, so they would lose its values.
    """
    if table is None:
        return True
    refs, snapshot = table.metadata.refs, table.current_snapshot()
    if any(
        ref.snapshot_ref_type == SnapshotRefType.BRANCH
        for name, ref in refs.items()
        if name not in (MAIN_BRANCH, BRANCH)
    ):
        return False
    size, files = (expiry.summarized(snapshot, name) for name in (TOTAL_FILE_SIZE, TOTAL_DATA_FILES))
    return size <= REWRITTEN_BYTES_MAX and files <= REWRITTEN_FILES_MAX


def _planned(table: Table | None, converted: TopicRows, *, for_spark: bool) -> tuple[SchemaPlan, Upsert | None]:
    """Return the table's schema after a batch, and the batch's Upsert, which is None if the table has no key.

    A column with an old type (see ``migrations``) is dropped if this batch finishes filling its replacement.
    """
    state, columns = converted.state, converted.rows.schema
    plan = plan_schema(table, state, columns, for_spark=for_spark)
    if not state.key_columns:
        return plan, None
    upsert = Upsert(converted, plan)
    files = None if table is None or converted.replaces_all else DataFiles(table, plan)
    if filled := {new: old.name for new, old in state.outgoing.items() if upsert.has_filled(new, old.name, files)}:
        columns = pa.schema(column for column in columns if column.name not in filled.values())
        plan = plan_schema(table, without_outgoing(state, filled), columns, for_spark=for_spark)
    return plan, upsert


def _schema_changes(before: Schema, after: Schema) -> str:
    old, new = ({field.name: field.field_type for field in schema.fields} for schema in (before, after))
    changed = (f"{name} is {kind!s:.100}" for name, kind in new.items() if old.get(name) != kind)
    return ", ".join([*changed, *(f"{name} is gone" for name in old if name not in new)])


def _column_warnings(converted: TopicRows, plan: SchemaPlan) -> Iterator[str]:
    yield from warnings_about(plan.state.layout.columns)
    for name, variant in converted.rounded.items():
        yield f"{name!r:.200} has values that are rounded to its scale. {variant!r:.200} has the exact ones."
    for name in plan.state.outgoing:
        successor = plan.state.names[name]
        yield f"{name!r} keeps its type until the source has copied all rows again. {successor!r} has the new values."
