"""The main loop of the PostgreSQL source: it merges changes, snapshot chunks and migrations into one order.

Three things happen at an LSN between two transactions:

* A *chunk* of a table snapshot (a "copy" in positions and log lines) is written once the change stream has passed the
  transaction snapshot that read it (see ``snapshot``).
* The catalog is read every second. The source's own publication is updated at once, since a stale one can make UPDATEs
  fail. A catalog change that affects records (see ``position``) is a *migration*. It is applied once the stream passes
  that read's LSN, so that no change with an old definition follows a new generation or a snapshot.
* The LSN of a keepalive is stored, so that the server can recycle WAL, or shut down.

Invariant: every item has a position, and the replication slot is never confirmed beyond a stored one.
"""

import asyncio
import logging
import time
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from ottla.client import ConfigError
from ottla.common.tasks import cancel_and_wait

from ...model import CaughtUp, Item, Items, Waiting, up_to
from ...tasks.source.resolution import PositionStop
from .catalog import CatalogTable, TypeCache, ancestors_of, any_of, read_tables
from .changes import ChangeDecoder, Incomplete, OutputSettings, TableWriter
from .connection import Blocked, SourceConnection
from .messages import Relation
from .position import (
    NEW_COPY,
    Checkpoint,
    PositionCodec,
    SnapshotPolicy,
    TableDecision,
    TableState,
    TableTopic,
    reconcile,
    renamed_exclusion,
    state_of,
)
from .publication import publish, read_publication
from .replication import Replication
from .selection import Publication, SourceTable, TableProblem, TableSelection, problem_of
from .snapshot import SnapshotReader, TableChanged, TransactionSnapshot, read_status, watermark

log = logging.getLogger("ottla.connect")

RECORDS = 2_000
"""This many messages of the server are decoded at once."""
RESPONSE_S = 5.0
"""The server counts as silent if a check is overdue by this long."""
CHECK_S = 1.0
"""The pause between two readings of the catalog. It is longer if they would take more than 2 % of the time."""
RETRY_S, REPORT_S, VISIBLE_S = 0.05, 1.0, 0.5
"""How often a blocked activity is retried, when it is reported, and how long commits may take to become visible."""
ADVANCE_BYTES, ADVANCE_S = 16 << 20, 10.0
"""If only other tables change, the position advances after this much WAL or time, which bounds the retained WAL."""
PAGE = 8192
FORGOTTEN_MAX = 100
"""The position keeps the generations of this many tables that are no longer read."""


class CatalogSnapshot(NamedTuple):
    """The result of one read of PostgreSQL's catalog: the source's publication and its selected tables."""

    publication: Publication
    tables: dict[str, SourceTable]  # that exist
    problems: dict[str, TableProblem]  # also for names that no table has
    missing: frozenset[str]
    topic_ids: Mapping[str, str]  # empty for a topic that does not exist
    recopies: Mapping[str, int]
    entries: Collection[CatalogTable] = ()  # all that ``tables`` matches, also the excluded ones

    @property
    def usable(self) -> dict[str, SourceTable]:
        return {name: table for name, table in self.tables.items() if name not in self.problems}


class SourceContext(NamedTuple):
    """The connection and the settings of a source."""

    session: SourceConnection
    types: TypeCache
    selection: TableSelection
    output: OutputSettings
    publication: str
    comment: str  # of the source's own publication
    policy: SnapshotPolicy
    topic_ids: Callable[[Collection[str]], Awaitable[Mapping[str, str]]]
    declare: Callable[[list[TableWriter]], Awaitable[None]]
    recopies: Mapping[str, int]  # a live view of ``CaptureTopics.recopies``

    async def prepare_topics(self, catalog_snapshot: CatalogSnapshot) -> None:
        """Create and claim the topics of the usable tables. Raises ConfigError."""
        await self.declare([self.writer(table, state_of(table)) for table in catalog_snapshot.usable.values()])

    async def read_catalog(self, publication: Publication | None = None) -> CatalogSnapshot:
        """Return the selected tables with their problems. The publication is read too, unless it is given."""
        publication = publication or await read_publication(self.session, self.publication, self.comment)
        catalog = await read_tables(self.session, any_of(self.selection.patterns), self.publication)
        tables = self.selection.tables(catalog)
        await self.types.load((column.type, column.modifier) for table in tables.values() for column in table.columns)
        missing = frozenset(pattern.text for pattern in self.selection.missing(catalog))
        problems = {name: TableProblem(f"there is no table {name}.") for name in sorted(missing)}
        topics: dict[str, tuple[str, str]] = {}
        for name, table in sorted(tables.items(), key=lambda item: item[1].entry.oid):
            exact = self.output.topic.format(schema=table.entry.schema, table=table.entry.name)
            other, as_named = topics.setdefault(
                self.output.topic_of(table.entry.schema, table.entry.name), (name, exact)
            )
            if (problem := problem_of(table, publication, self.types.known)) is not None:
                problems[name] = problem
            elif as_named != exact:
                problems[name] = TableProblem(
                    f"{name} would have the topic of {other}.", "Read it with another source."
                )
        return CatalogSnapshot(
            publication,
            tables,
            problems,
            missing,
            await self.topic_ids(topics.keys()),
            dict(self.recopies),
            catalog.values(),
        )

    def reader(self) -> SnapshotReader:
        as_texts = self.output.envelope is not None
        return SnapshotReader(self.session, self.selection, self.types, self.publication, as_texts=as_texts)

    def writer(self, table: SourceTable, state: TableState) -> TableWriter:
        columns = {column.name: self.types.known[column.type, column.modifier] for column in table.columns}
        return TableWriter(self.output, str(table), state, columns, tuple(column.name for column in table.key))

    def _topic(self, table: SourceTable, catalog_snapshot: CatalogSnapshot) -> TableTopic:
        name = self.output.topic_of(table.entry.schema, table.entry.name)
        return TableTopic(
            name, self.output.format, catalog_snapshot.topic_ids.get(name), catalog_snapshot.recopies.get(name, 0)
        )

    def reconciled(
        self, catalog_snapshot: CatalogSnapshot, states: Mapping[str, TableState], now_us: int
    ) -> dict[str, TableDecision]:
        """Return the next state of each table whose definition in the catalog differs from ``states``."""
        decisions = {
            name: reconcile(
                states.get(name),
                table,
                self._topic(table, catalog_snapshot),
                catalog_snapshot.publication,
                self.policy,
                now_us,
            )
            for name, table in catalog_snapshot.usable.items()
        }
        for name, state in states.items():
            if name not in catalog_snapshot.tables and name not in catalog_snapshot.missing:
                decisions[name] = TableDecision(TableState(schema=state.schema, generation=state.generation))
        return {name: verdict for name, verdict in decisions.items() if verdict.state != states.get(name)}


class Migration(NamedTuple):
    """A change of table definitions, which is applied once the change stream has reached the LSN ``until``."""

    catalog_snapshot: CatalogSnapshot
    until: int
    time_us: int


class ChangeStream:
    """Reads a started replication slot, and yields its row changes and table snapshots as the source's items."""

    def __init__(
        self, context: SourceContext, replication: Replication, changes: ChangeDecoder, codec: PositionCodec
    ) -> None:
        self._context, self._replication, self._changes, self._codec = context, replication, changes, codec
        self._session, self._name = context.session, context.output.source
        self._reader = context.reader()
        self._catalog_snapshot: CatalogSnapshot | None = None
        self._snapshot: TransactionSnapshot | None = None  # of the last read of the catalog; None forces a new one
        # The last catalog and states that matched. While both stay the same, no table needs to be reconciled.
        self._last_in_sync: tuple[CatalogSnapshot, Mapping[str, TableState]] | None = None
        # Invariant: no new chunk is read while it is set, since the states do not have the new definitions yet.
        self._migration: Migration | None = None
        self._reading: asyncio.Task[None] | None = None
        self._blocked: dict[str, tuple[str, float]] = {}  # for each activity, what it waits for, and since when
        self._reported = ""
        self._end = 0  # of the server's WAL at the last check
        self._check_s = self._copy_s = 0.0  # when these are due
        # The LSN and the time of the last position that was yielded. See ADVANCE_BYTES.
        self._stored = changes.committed, time.monotonic()

    async def items(self) -> AsyncGenerator[Items]:
        changes = self._changes
        watching = asyncio.create_task(self._watch_for_shutdown())
        try:
            await self._check()
            while True:
                due_s = min(self._check_s, self._copy_s) if self._can_copy() else self._check_s
                received = await self._replication.receive(RECORDS, max(0.0, due_s - time.monotonic()))
                messages = deque(received.messages)
                while messages:
                    if (relation := changes.receive(messages, received.starts, self._next_event())) is not None:
                        async for item in self._retry_while_blocked(partial(self._bind, relation)):
                            yield item
                        continue
                    async for item in self._step(has_progress=True):
                        yield item
                if changes.is_between:
                    changes.committed = max(changes.committed, received.reached)
                if time.monotonic() >= self._check_s:
                    await self._check()
                async for item in self._step(has_progress=self._should_advance(received.wants_reply)):
                    yield item
                for item in self._progress(has_backlog=bool(received.messages) and not received.reached):
                    yield item
        finally:
            await cancel_and_wait(watching, self._reading)
            self._replication.abort()

    async def _watch_for_shutdown(self) -> None:
        """Abort the replication connection once the server has closed the source's query connection.

        Otherwise the server's shutdown would wait for this source to confirm all WAL, even while it cannot produce.
        """
        while await self._session.is_alive():  # noqa: ASYNC110 - it takes a query to know
            await asyncio.sleep(2 * CHECK_S)
        self._replication.abort()

    async def _step(self, *, has_progress: bool) -> AsyncIterator[Items]:
        """Yield the produced records, and apply the snapshot chunk or the migration that is due at this LSN."""
        changes = self._changes
        async for item in self._completed():
            yield item
        chunk = changes.chunk
        if changes.is_between and chunk is not None and self._has_reached(chunk.until):
            name, has_progress = str(chunk.table), True
            state = changes.states[name]
            changes.produced += self._context.writer(chunk.table, state).copied(chunk, changes.committed)
            # A chunk without a last key ends the first of the pending copies.
            changes.set_state(name, replace(state, after=chunk.last, copies=state.copies[chunk.last is None :]))
            if not changes.states[name].copies:
                log.info("%s has copied %s.", self._name, name)
        if changes.is_between and self._migration is not None and self._has_reached(self._migration.until):
            self._migrate(self._migration)
            has_progress = True
        produced = self._take(len(changes.produced), changes.checkpoint) if changes.produced or has_progress else None
        if self._can_copy() and time.monotonic() >= self._copy_s:
            query_sent = asyncio.Event()  # the server works on the next rows while these are written
            self._reading = asyncio.create_task(self._read_chunk(query_sent))
            await query_sent.wait()
        if produced is not None and not changes.is_skipping:
            yield produced
        if self._reading is not None:
            await self._reading
            self._reading = None

    def _take(self, count: int, checkpoint: Checkpoint) -> Items:
        """Remove the first ``count`` produced entries, and return them as one item that ends at ``checkpoint``."""
        entries, self._changes.produced = self._changes.produced[:count], self._changes.produced[count:]
        produced: list[Item] = []
        for entry in entries:
            produced += (entry.records or ()) if isinstance(entry, Incomplete) else (entry,)
        self._stored = checkpoint.lsn, time.monotonic()
        return up_to(produced, self._codec.encode(checkpoint))

    def _next_event(self) -> int | None:
        waiting = self._changes.chunk or self._migration
        return None if waiting is None else waiting.until

    def _has_reached(self, lsn: int) -> bool:
        # An LSN at a page boundary may lie within a WAL record, which the stream cannot reach until the rest is
        # flushed. So the start of the last page suffices then.
        return self._changes.committed >= (lsn if lsn % PAGE else lsn - PAGE)

    def _should_advance(self, is_reply_requested: bool) -> bool:
        lsn, stored_s = self._stored
        ahead = self._changes.committed - lsn
        return ahead > 0 and (is_reply_requested or ahead > ADVANCE_BYTES or time.monotonic() - stored_s > ADVANCE_S)

    # --- what the source waits for -----------------------------------------------------------------------------------

    def _block(self, activity: str, reason: Blocked | None) -> None:
        if reason is None:
            self._blocked.pop(activity, None)
        else:
            self._blocked[activity] = str(reason), self._blocked.get(activity, ("", time.monotonic()))[1]

    def _progress(self, *, has_backlog: bool) -> list[Items]:
        """Return the status item to emit, if any: Waiting when the reason to wait changes, or CaughtUp when idle."""
        reasons = [reason for reason, since_s in self._blocked.values() if time.monotonic() - since_s >= REPORT_S]
        problems = {} if self._catalog_snapshot is None else self._catalog_snapshot.problems
        reasons += (
            f"the repair of {name}: {problem.reason} {problem.hint}".rstrip(". ") for name, problem in problems.items()
        )
        reason = next(iter(reasons), "")
        if reason != self._reported:
            self._reported = reason
            return [Waiting(reason)]
        changes = self._changes
        is_busy = has_backlog or reason or self._blocked or self._migration or not changes.is_between
        is_copying = any(state.copies for state in changes.states.values())
        valid_s = max(0.0, self._check_s - time.monotonic()) + RESPONSE_S
        return [] if is_busy or is_copying or not self._has_reached(self._end) else [CaughtUp(valid_s)]

    async def _retry_while_blocked(self, attempt: Callable[[], Awaitable[None]]) -> AsyncIterator[Items]:
        """Call ``attempt`` until it no longer raises Blocked, yielding Waiting meanwhile. Later changes must wait."""
        while True:
            try:
                await attempt()
                self._block("changes", None)
                return
            except Blocked as reason:
                self._block("changes", reason)
            # Nothing is received meanwhile, and the server disconnects a silent client after wal_sender_timeout.
            self._replication.send_status(request_reply=False)
            for item in self._progress(has_backlog=True):
                yield item
            await asyncio.sleep(RETRY_S)

    async def _until_visible(self) -> None:
        """Wait until all transactions received through replication are visible to queries. Raises Blocked."""
        changes, until_s = self._changes, time.monotonic() + VISIBLE_S
        while changes.transactions:
            snapshot = (await read_status(self._session)).snapshot
            changes.transactions = [xid for xid in changes.transactions if not snapshot.sees(xid)]
            if changes.transactions:
                if time.monotonic() > until_s:
                    raise Blocked(f"the commit of the transaction {changes.transactions[0]} on a synchronous standby")
                await asyncio.sleep(RETRY_S / 10)

    # --- the catalog -------------------------------------------------------------------------------------------------

    async def _check(self) -> None:
        """Look for schema migrations in the catalog, if there were commits or topic ids changed. Raises ConfigError."""
        changes, began_s = self._changes, time.monotonic()
        status = await read_status(self._session)
        changes.transactions = [xid for xid in changes.transactions if not status.snapshot.sees(xid)]
        self._end = status.lsn
        changes.expire_obsolete(status.lsn)
        topic_ids = {} if self._catalog_snapshot is None else self._catalog_snapshot.topic_ids
        names = {
            self._context.output.topic_of(table.entry.schema, table.entry.name) for table in changes.tables.values()
        }
        is_new = status.snapshot != self._snapshot or changes.has_diverged
        is_new |= self._catalog_snapshot is not None and self._catalog_snapshot.recopies != self._context.recopies
        if is_new or await self._context.topic_ids(names) != topic_ids:
            self._snapshot, changes.has_diverged = status.snapshot, False
            catalog_snapshot = await self._context.read_catalog()
            took_s = time.monotonic() - began_s
            catalog_snapshot = await self._published(catalog_snapshot)
            has_changed = catalog_snapshot != self._catalog_snapshot
            self._update_definitions(catalog_snapshot)
            if has_changed:
                await self._context.prepare_topics(catalog_snapshot)
            is_in_sync = self._last_in_sync == (catalog_snapshot, changes.states)
            verdicts = {} if is_in_sync else self._context.reconciled(catalog_snapshot, changes.states, status.time_us)
            changes.migrating = {name for name, verdict in verdicts.items() if verdict.state.copies}
            if not verdicts:
                self._last_in_sync = catalog_snapshot, changes.states
                self._migration = None
            elif self._migration is None or self._migration.catalog_snapshot != catalog_snapshot:
                self._migration = Migration(catalog_snapshot, await watermark(self._session), status.time_us)
        else:
            took_s = time.monotonic() - began_s
        self._check_s = time.monotonic() + min(max(CHECK_S, 50 * took_s * min(CHECK_S, 1.0)), 30 * CHECK_S)
        # Without changes, only a keepalive shows that the stream has reached that LSN.
        if not self._has_reached(self._next_event() or self._end):
            self._replication.send_status(request_reply=True)

    async def _published(self, catalog_snapshot: CatalogSnapshot) -> CatalogSnapshot:
        """Add and drop tables in the source's own publication as needed, and return the updated catalog snapshot."""
        if not catalog_snapshot.publication.exists:
            raise PositionStop(f"the publication {catalog_snapshot.publication.name} was dropped.", NEW_COPY)
        if not catalog_snapshot.publication.is_ours:
            return catalog_snapshot
        problems, states = catalog_snapshot.problems, self._changes.states
        kept = [states[name].oid for name, problem in problems.items() if name in states and not problem.breaks_writes]
        try:
            has_changed = await publish(self._session, catalog_snapshot.publication.name, catalog_snapshot.usable, kept)
            self._block("publication", None)
        except Blocked as reason:
            self._block("publication", reason)
            has_changed = True
        if has_changed:
            self._snapshot = None
            catalog_snapshot = await self._context.read_catalog()
        # A table that is not published yet is not copied yet.
        waiting = {name for name, table in catalog_snapshot.usable.items() if table.entry.member is None}
        tables = {name: table for name, table in catalog_snapshot.tables.items() if name not in waiting}
        return catalog_snapshot._replace(tables=tables, missing=catalog_snapshot.missing | waiting)

    def _update_definitions(self, catalog_snapshot: CatalogSnapshot) -> None:
        """Pass new table definitions to the decoder. Raises ConfigError if an excluded column was renamed."""
        changes, before, publication = self._changes, self._catalog_snapshot, catalog_snapshot.publication
        check_exclusions(changes.states, catalog_snapshot)
        if before is not None and publication.omitted != before.publication.omitted:
            omitted = ", ".join(publication.omitted) or "nothing"
            log.warning("%s: the publication %s now leaves out %s.", self._name, publication.name, omitted)
        for name, problem in catalog_snapshot.problems.items():
            if before is None or before.problems.get(name) != problem:
                log.error("%s cannot keep %s up to date: %s %s", self._name, name, problem.reason, problem.hint)
        if catalog_snapshot.tables != changes.tables:
            changes.tables = catalog_snapshot.tables
            changes.unbind()
        self._catalog_snapshot = catalog_snapshot

    def _migrate(self, migration: Migration) -> None:
        changes, self._migration = self._changes, None
        if changes.has_diverged:  # the WAL is ahead of that catalog
            self._check_s = 0.0
            return
        changes.migrating = set()
        for name, (state, reason) in self._context.reconciled(
            migration.catalog_snapshot, changes.states, migration.time_us
        ).items():
            old = changes.states.get(name)
            changes.set_state(name, state)
            if not state.oid:
                log.warning("%s no longer reads %s: it is gone, or the settings do not name it.", self._name, name)
            elif old is not None and state.generation != old.generation:
                log.warning("%s replaces all rows of %s: %s.", self._name, name, reason)
                writer = self._context.writer(migration.catalog_snapshot.tables[name], state)
                changes.announce(writer, changes.committed, None, migration.time_us)
            elif reason and self._context.policy.follows_migrations:
                log.warning("%s copies rows of %s again: %s.", self._name, name, reason)
            elif reason:
                log.warning("%s does not copy %s again, so its topic may differ: %s.", self._name, name, reason)
        forgotten = sorted((state.generation, name) for name, state in changes.states.items() if not state.oid)
        if oldest := {name for _, name in forgotten[:-FORGOTTEN_MAX]}:
            changes.states = {name: state for name, state in changes.states.items() if name not in oldest}

    async def _bind(self, relation: Relation) -> None:
        """Load a relation's column types, and record its definition for decoding its changes. Raises Blocked.

        An unknown relation may be a new partition, so its ancestors are looked up. A new column makes the source check
        the catalog again.
        """
        changes, ancestors = self._changes, []
        names, sent = changes.names_of(relation.number), {column.name for column in relation.columns}
        if not names and any(table.entry.kind == "p" for table in changes.tables.values()):
            await self._until_visible()
            ancestors = await ancestors_of(self._session, relation.number)
            names = [name for name, state in changes.states.items() if state.oid in ancestors]
        await self._context.types.load((column.kind, column.modifier) for column in relation.columns)
        tables = [changes.tables[name] for name in names if name in changes.tables]
        if any(sent - {column.name for column in table.entry.columns} for table in tables):
            await self._until_visible()
            await self._check()
        changes.bind(relation, ancestors)

    # --- rows --------------------------------------------------------------------------------------------------------

    def _to_copy(self) -> Iterator[SourceTable]:
        catalog_snapshot = self._catalog_snapshot
        for name, state in self._changes.states.items():
            if (
                state.copies
                and catalog_snapshot is not None
                and name in catalog_snapshot.tables
                and name not in catalog_snapshot.problems
            ):
                yield catalog_snapshot.tables[name]

    def _can_copy(self) -> bool:
        changes = self._changes
        if changes.chunk is not None or self._migration is not None or changes.has_diverged:
            return False
        return next(self._to_copy(), None) is not None

    async def _read_chunk(self, query_sent: asyncio.Event) -> None:
        """Read the next snapshot chunk, from the first table that needs one and can be read now."""
        began_s, first = time.monotonic(), None
        try:
            await self._until_visible()
            for table in self._to_copy():
                try:
                    self._changes.chunk = await self._reader.read_chunk(
                        table, self._changes.states[str(table)], query_sent.set
                    )
                    self._block("copy", None)
                    self._replication.send_status(request_reply=True)
                    return
                except Blocked as reason:
                    first = first or reason
                    if isinstance(reason, TableChanged):
                        self._check_s, self._snapshot = 0.0, None
        except Blocked as reason:
            first = reason
        finally:
            query_sent.set()
        self._block("copy", first)
        self._copy_s = time.monotonic() + max(RETRY_S, 2 * (time.monotonic() - began_s))

    async def _completed(self) -> AsyncIterator[Items]:
        """Fill in the missing columns of incomplete changes. Yields the records before them, and progress meanwhile."""
        changes = self._changes
        while waiting := [
            entry for entry in changes.produced if isinstance(entry, Incomplete) and entry.records is None
        ]:
            count = next(index for index, entry in enumerate(changes.produced) if entry is waiting[0])
            if count and waiting[0].before is not None:
                yield self._take(count, waiting[0].before)
            async for item in self._retry_while_blocked(partial(self._complete, waiting)):
                yield item

    async def _complete(self, waiting: list[Incomplete]) -> None:
        """Query the first waiting change's missing columns, also for others that lack the same ones. Raises Blocked."""
        changes, writer, missing = self._changes, waiting[0].writer, waiting[0].missing
        alike = [entry for entry in waiting if entry.writer is writer and entry.missing == missing]
        table = changes.tables.get(writer.name)
        await self._until_visible()
        try:
            if table is None or table.entry.oid != writer.state.oid:
                raise TableChanged
            rows = await self._reader.columns(
                table, writer.state.key, [entry.change.new or {} for entry in alike], missing
            )
        except TableChanged:
            rows = [None] * len(alike)
            self._copy_again(writer.name, waiting)
        for entry, row in zip(alike, rows, strict=False):
            changes.complete(entry, row)

    def _copy_again(self, name: str, waiting: list[Incomplete]) -> None:
        """Schedule a new snapshot of a table, also in the checkpoints of ``waiting``, so that a restart keeps it."""
        self._changes.copy_again(name, "a migration has come between a change and the reading of its large values")
        for entry in waiting:
            if entry.before is not None and (state := entry.before.tables.get(name)) is not None and state.oid:
                entry.before = entry.before._replace(tables={**entry.before.tables, name: state.copied_again()})


def check_exclusions(states: Mapping[str, TableState], catalog_snapshot: CatalogSnapshot) -> None:
    """Raise ConfigError if an excluded column would be sent under a new name."""
    by_oid = {table.entry.oid: table for table in catalog_snapshot.tables.values()}
    for name, state in states.items():
        table = by_oid.get(state.oid)
        if table is not None and (column := renamed_exclusion(state, table, is_renamed=str(table) != name)):
            reason = f"a column of {name} in exclude_columns was renamed to {table}.{column}."
            raise ConfigError(reason, hint="Exclude the new name.")
