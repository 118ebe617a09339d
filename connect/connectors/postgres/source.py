"""The source for PostgreSQL: its settings, and what it checks and sets up on the server before it reads."""

import asyncio
import logging
import re
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, Literal

import psycopg
from msgspec.structs import replace

from ottla.client import Client, ConfigError, NotAuthorized, OttlaError, TopicNotFound
from ottla.client.spi.cluster import check_permission

from ...connector import Source
from ...model import Item, Items, Position, Waiting, up_to
from ...secrets import Secret
from ...tasks.encoding import unit_key
from ...tasks.sites import TaskSite
from ...tasks.source.cluster_topics import ClusterTopics
from ...tasks.source.decision import TopicState
from ...tasks.source.offset_store import OFFSETS, records_in_group
from ...tasks.source.other_groups import ANEW, positions_elsewhere
from ...tasks.source.resolution import PositionStop
from . import publication as server
from .catalog import NamePattern, TypeCache, any_of, read_tables
from .changes import ChangeDecoder, OutputSettings, TableWriter
from .connection import DATABASE_IDENTITY, OPTIONS, Blocked, SourceConnection, connected
from .envelope import Envelope
from .legacy import with_table_states
from .legacy_names import adopt_publication, lacks_names, with_own_publication
from .messages import position_of
from .position import (
    NEW_COPY,
    Checkpoint,
    PositionCodec,
    SlotIdentity,
    SnapshotPolicy,
    checkpoint_of,
    complete_copies,
    joined,
    origin_of,
    state_of,
)
from .replication import Replication
from .retained_wal import RetainedWal, retained_bytes_max
from .row_changes import RowChange
from .selection import SourceTable, TableSelection, check_masks
from .snapshot import read_status
from .stream import REPORT_S, RETRY_S, CatalogSnapshot, ChangeStream, SourceContext, check_exclusions

log = logging.getLogger("ottla.connect")

SAMPLE_ROWS = 100
METADATA_S = 2.0
OWN = "Each source needs its own slot and publication."


class PostgresSource(Source):
    """Copies tables into topics: a snapshot of the existing rows, and then each change as it is committed.

    A row is a JSON object, its primary key the record's key, and a deleted row a record without a value. The server
    needs ``wal_level=logical``.
    """

    url: Secret
    """Such as ``postgresql://reader:${urlencode:env:PASSWORD}@db/shop``."""
    tables: list[str]
    """Names or patterns, such as ``orders``, ``shop.orders`` or ``shop.*``. Each table needs a primary key."""
    topic: str = "{schema}.{table}"
    """The topic of each table."""
    share_topics: bool = False
    """Whether it may write to a topic that has another source's table. Rows with equal keys replace each other."""
    slot: str = "ottla"
    """The replication slot. If it is not set and ``ottla`` is taken, a new source has ``ottla_`` and its own name."""
    publication: str = ""
    """The publication. By default it has the slot's name. One that the source has not created is used as it is."""
    exclude_tables: list[str] = []  # noqa: RUF012
    """Names or patterns of tables that are not read."""
    exclude_columns: list[str] = []  # noqa: RUF012
    """Columns that reach no topic, such as ``people.salary``, ``shop.people.salary`` or ``*.*.password``."""
    format: Literal["rows", "debezium"] = "rows"
    """With ``debezium``, records have Debezium's envelope: the operation, the old and the new row, and the position."""
    decimals: Literal["precise", "string", "double"] = "precise"
    """How the envelope has ``numeric`` and ``money``, as with Debezium's ``decimal.handling.mode``."""
    unchanged_columns: Literal["auto", "read", "omit"] = "auto"
    """Whether unchanged TOAST values are read from the table. ``auto`` reads them for ``rows`` and compaction."""
    generated_columns: bool = False
    """Whether records have generated columns. Those in the primary key are always there."""
    column_types: bool = True
    """Whether the header ``ottla.table`` has the types of the columns. Without them, sinks infer types."""
    migrations: Literal["copy", "warn"] = "copy"
    """What happens if a migration changes existing rows: the table is copied again, or there is only a warning."""
    snapshots: dict[str, str] = {}  # noqa: RUF012
    """A label for each table, such as ``{orders = "2026-12-26"}``. A table is copied again when its label changes."""
    snapshots_replace: bool = False
    """Whether such a snapshot begins a generation, so that sinks also delete the rows that the table does not have."""
    failover: bool = False
    """Whether standbys synchronize the slot, so that the source resumes after a failover. It needs PostgreSQL 17."""
    timeout_s: float = 60.0
    """The source connects again if the server is silent for this many seconds."""

    captures_tables = tracks_topic_ids = True
    gap_recovery, origin_settings = "snapshot", ()  # a position names its server and slot

    _client: Client | None = None
    _at: TaskSite | None = None
    _session: SourceConnection | None = None
    _replication: Replication | None = None
    _system = ""  # the system identifier, which a server shares with its standbys
    _resumed: Collection[str] = ()  # the tables of the position at which the source has started

    def attach(self, client: Client) -> None:
        self._client = client

    async def open(self) -> None:
        """Check the settings, and connect. Raises ConfigError."""
        if not re.fullmatch(r"[a-z0-9_]{1,63}", self.slot):
            raise ConfigError(f"slot is {self.slot!r:.100}.", hint="Use lowercase letters, digits and underscores.")
        if len(self.publication.encode()) > 63 or self.timeout_s <= 0:
            raise ConfigError("publication has more than 63 bytes, or timeout_s is not positive.")
        if any("." not in each for each in self.exclude_columns):
            raise ConfigError("an item of exclude_columns has no table.", hint="Write TABLE.COLUMN, or *.*.COLUMN.")
        try:
            self.topic.format(schema="", table="")
        except LookupError, ValueError:
            raise ConfigError(f"topic is {self.topic!r:.100}.", hint="It may have {schema} and {table}.") from None
        self._at = None if self._client is None else await TaskSite.of(self._client)
        session = self._session = await self._connect()
        if (level := await session.value("SHOW wal_level")) != "logical":
            raise ConfigError(
                f"the server has wal_level={level}.", hint="Run: ALTER SYSTEM SET wal_level = logical; then restart it."
            )
        if self.failover and session.version < 170_000:
            raise ConfigError("failover needs PostgreSQL 17.")

    async def close(self) -> None:
        if self._replication is not None:
            await self._replication.close()
        if self._session is not None:
            await self._session.aclose()
        self._replication = self._session = None

    async def confirm(self, unit: Any, position: Any) -> None:
        if self._replication is not None:
            self._replication.confirm(position_of(position["lsn"]))
        await self._report_copies(position)

    async def remove(self) -> bool:
        """Drop the source's slot, and its publication if the source has created it."""
        async with aclosing(await self._connect()) as session:
            origin = await self._known_origin(session)
            if origin is not None:
                await server.drop_slot(session, origin.slot)
                found = await server.read_publication(session, origin.publication, self._comment)
                if found.is_ours or (origin.upgraded and not origin.system):
                    await server.drop_publication(session, origin.publication)
        return True

    def shares_resources(self, position: Any) -> bool:
        own = [origin_of(each, self.slot) for each in self.stored_positions if "lsn" in each]
        return not own or _names_slot(position, own[0].system, own[0].slot)

    async def describe_resources(self) -> str:
        lines = []
        async with aclosing(await self._connect()) as session:
            if (origin := await self._known_origin(session)) is None:
                return ""
            if (slot := await server.read_slot(session, origin.slot)) is not None and slot.is_local:
                lines.append(
                    f"The replication slot {origin.slot} stays, and retains WAL while no source reads it.\n"
                    "If no source needs it any more, drop it, which loses its unread changes: "
                    f"SELECT pg_drop_replication_slot('{origin.slot}')"
                )
            found = await server.read_publication(session, origin.publication, self._comment)
            if found.exists and found.is_ours:
                name = await session.value("SELECT quote_ident(%s)", origin.publication)
                lines.append(f"Its publication stays. If no source needs it any more: DROP PUBLICATION {name}")
        return "\n".join(lines)

    async def held_back(self) -> int | None:
        async with aclosing(await self._connect()) as session:
            origin = await self._known_origin(session)
            namesake = await server.read_publication(session, self._given_slot, self._comment)
            unknown = "" if (namesake.comment or "").startswith(server.COMMENT) else self._given_slot
            slot = await server.read_slot(session, unknown if origin is None else origin.slot)
            return None if slot is None else slot.held_bytes

    async def sample(self, unit: str) -> AsyncIterator[Items]:
        """Yield each table's first rows. This needs no replication slot, and leaves an existing one alone."""
        assert self._session is not None
        context = await self._context(await self._new_origin(self._session))
        catalog_snapshot = await context.read_catalog()
        self._check(context, catalog_snapshot, None)
        for table in catalog_snapshot.tables.values():
            chunk = await context.reader().sample(table, SAMPLE_ROWS)
            yield context.writer(table, state_of(table)).copied(chunk, 0)

    async def read(self, unit: str, position: Any) -> AsyncIterator[Items]:
        """Yield snapshots and changes. Tables, rights, slot and publication are checked before anything is set up."""
        instance, had_position = await self._checked_instance(position), position is not None
        position = await self._usable_position(unit, position)
        origin, stored_publication = await self._configured_origin(position)
        context = await self._context(origin)
        catalog_snapshot = await context.read_catalog()
        start = None if position is None else checkpoint_of(with_table_states(position, catalog_snapshot.tables))
        adopts = lacks_names(position) and origin.publication == stored_publication
        if adopts:
            catalog_snapshot = await with_own_publication(context, catalog_snapshot)
        self._check(context, catalog_snapshot, start)
        replication = await self._replicate()
        identity = await replication.identify()
        if start is None:
            slot = await self._check_new(origin, catalog_snapshot, identity.system)
            if slot is not None and not had_position:
                await self._check_may_recreate(unit, origin.slot)
        else:
            slot = await server.free_slot(context.session, origin.slot)
            await server.check_position(replication, identity, origin, slot, start.lsn)
            start = await self._with_promoted_topics(context, start)
        await self._prepare_topics(context, catalog_snapshot, identity.system, start)
        codec = PositionCodec(replace(origin, system=identity.system, timeline=identity.timeline, instance=instance))
        await self._report_copies({} if start is None else codec.encode(start))
        if start is None:
            is_reset = self._has_run_before(slot, catalog_snapshot)
            await self._note_beginning()
            async for waiting in self._create(context, catalog_snapshot, origin):
                yield waiting
            start, records = await _first_checkpoint(context, origin, is_reset=is_reset)
            yield up_to(records, codec.encode(start))
        elif adopts:
            await adopt_publication(context, catalog_snapshot, origin.publication, self._comment)
        if origin.publication != stored_publication:
            start = start._replace(changes=0)  # another publication sends other changes
        await self._ensure_failover(replication, origin, slot, position)
        await replication.start(origin.slot, origin.publication, start.lsn, await self._retained_wal(origin))
        rows = 0 if position is None else position.get("rows", 0)
        changes = ChangeDecoder(start, context.output, context.selection, context.types.known, rows)
        if adopts and not rows:
            yield Position(codec.encode(start))
        async with aclosing(ChangeStream(context, replication, changes, codec).items()) as items:
            async for item in items:
                yield item

    async def _usable_position(self, unit: str, position: Any) -> Any:
        """Return the whole position, or None after a resolved move to another database. Raises PositionStop.

        Slot names are unique in a server, so the slot in the former database must go. `ottla connect resolve` permits
        that by marking the position as ``abandoned``; a deleted position could not prove whose slot it is.
        """
        if position is None:
            return None
        assert self._session is not None
        origin, is_abandoned = origin_of(position, self.slot), "abandoned" in position
        slot = await server.read_slot(self._session, origin.slot)
        if slot is not None and not slot.is_local and self._given_slot in ("", origin.slot):
            identity = await (await self._replicate()).identify()
            is_own = server.is_left_behind(slot, identity.system, origin, position_of(position["lsn"]))
            cause = f"the slot {origin.slot} of its position is in another database than that of url."
            if is_own and is_abandoned:
                self._check_may_drop(origin.slot)
                await self._session.execute("SELECT pg_drop_replication_slot(%s)", origin.slot)
                log.warning("%s has dropped its slot %s in the former database.", self.connector_name, origin.slot)
            elif is_own:
                raise PositionStop(
                    cause, f"The source drops that slot. {NEW_COPY}", [(unit, {**position, "abandoned": True})]
                )
            elif not self._given_slot and not is_abandoned:
                raise PositionStop(cause, NEW_COPY)
        return None if is_abandoned else joined(position, self.stored_positions)

    async def _configured_origin(self, position: Any) -> tuple[SlotIdentity, str]:
        """Return the slot and publication to use, and the name of the publication that is stored in ``position``.

        The settings ``slot`` and ``publication`` override the stored names. Without a position, new names are chosen.
        """
        assert self._session is not None
        origin = await self._new_origin(self._session) if position is None else origin_of(position, self.slot)
        stored = origin.publication
        origin = replace(origin, slot=self._given_slot or origin.slot, publication=self.publication or stored)
        return origin, stored

    async def _ensure_failover(
        self, replication: Replication, origin: SlotIdentity, slot: server.Slot | None, position: Any
    ) -> None:
        """Enable failover for the slot if the setting asks for it.

        A source without a position has just recreated its slot, which keeps failover if the old ``slot`` had it.
        """
        had_failover = slot is not None and slot.has_failover
        if (self.failover or had_failover) and (position is None or not had_failover):
            await replication.enable_failover(origin.slot)

    # --- standby clusters --------------------------------------------------------------------------------------------

    @property
    def _is_drill(self) -> bool:
        return self._at is not None and self._at.is_drill

    async def _checked_instance(self, position: Any) -> str:
        """Return ``SlotIdentity.instance``. Raises ConfigError if a drill would read the primary's database."""
        assert self._session is not None
        instance: str = await self._session.value(f"SELECT to_hex(hashtext({DATABASE_IDENTITY}))")
        if self._is_drill and position is not None and position.get("instance") == instance:
            raise ConfigError(
                "this cluster is in a drill, and url names the database that the primary reads.",
                hint="Give the source a clone of the database.",
            )
        return "" if self._is_drill else instance

    def _check_may_drop(self, slot: str) -> None:
        if self._is_drill:
            raise ConfigError(
                f"this cluster is in a drill, and the slot {slot} may be the primary's.",
                hint="Give the source a clone of the database, and another slot.",
            )

    async def _retained_wal(self, origin: SlotIdentity) -> RetainedWal:
        assert self._session is not None
        slot, bytes_max = await server.read_slot(self._session, origin.slot), await retained_bytes_max(self._session)
        return RetainedWal(self.connector_name, self._at, 0 if slot is None else slot.confirmed, bytes_max)

    async def _with_promoted_topics(self, context: SourceContext, start: Checkpoint) -> Checkpoint:
        """Update the ids of the topics that were copied together with the position, so that they need no snapshot."""
        if self._client is None or self.capture_topics is None:
            return start
        lookup, offsets_topic = ClusterTopics(self._client), self.capture_topics.offsets()
        offsets = (await lookup.states([offsets_topic])).get(offsets_topic, TopicState())
        if offsets.origin is None:
            return start
        tables, topic_of = dict(start.tables), context.output.topic_of
        topics = {name: topic_of(it.schema, name[len(it.schema) + 1 :]) for name, it in tables.items() if it.topic_id}
        states = await lookup.states(topics.values())
        for name, topic in topics.items():
            state, former_id = states.get(topic, TopicState()), tables[name].topic_id
            later = state.ancestry.after(state.ancestry.last_of(former_id)) or ()
            if 0 != state.ancestry.current.cut_ms == offsets.ancestry.current.cut_ms:
                # The task tracks no empty topic.
                is_whole = all(each.is_lossless or not any(each.ends or each.forks) for each in later)
                if former_id in self.inherited_topic_ids or (later and is_whole):
                    tables[name] = replace(tables[name], topic_id=state.topic_id)
        return start._replace(tables=tables)

    # --- names -------------------------------------------------------------------------------------------------------

    @property
    def _comment(self) -> str:
        return f"{server.COMMENT}{self.connector_name!r}"

    @property
    def _given_slot(self) -> str:
        """The setting ``slot``, or "" if the user has not set it."""
        return str(vars(self).get("slot", ""))

    async def _connect(self) -> SourceConnection:
        return SourceConnection(
            await connected(self.url, f"{OPTIONS} -c statement_timeout={int(self.timeout_s * 1000)}"), self.timeout_s
        )

    async def _known_origin(self, session: SourceConnection) -> SlotIdentity | None:
        """Return this source's slot and publication, or None if nothing proves that it owns any."""
        for position in (each for each in self.stored_positions if "lsn" in each):
            return origin_of(position, self.slot)
        origin = await self._new_origin(session)
        found = await server.read_publication(session, origin.slot, self._comment)
        is_named = bool(self.connector_name) and origin.slot == server.named_slot(self.connector_name)
        return origin if is_named or (found.exists and found.is_ours) else None

    async def _new_origin(self, session: SourceConnection) -> SlotIdentity:
        """Choose the slot and publication for a source without a position. After a reset, its old names are reused."""
        if self._given_slot:
            return SlotIdentity(self.slot, self.publication or self.slot)
        named = server.named_slot(self.connector_name)
        own = await server.own_publication(session, self._comment)
        if self.publication or await server.read_slot(session, named) is not None:
            return SlotIdentity(named, self.publication or own or await self._prepared(session, named))
        if own is not None:
            slot = await server.read_slot(session, own)
            is_usable = re.fullmatch(r"[a-z0-9_]+", own) and (slot is None or slot.is_local)
            return SlotIdentity(own if is_usable else named, own)
        slot = await server.read_slot(session, server.SHARED)
        publications = [await server.read_publication(session, name, "") for name in (server.SHARED, named)]
        if slot is None and not any(each.exists for each in publications):
            return SlotIdentity(server.SHARED, server.SHARED)
        if slot is not None and slot.is_local and slot.process is None and publications[0].comment is None:
            log.warning("%s gets a new slot. The slot ottla keeps the log, and is not read now.", self.connector_name)
        return SlotIdentity(named, await self._prepared(session, named))

    async def _prepared(self, session: SourceConnection, named: str) -> str:
        """Choose a publication name: "ottla" if an administrator has prepared it for these tables, else ``named``."""
        found = await server.read_publication(session, server.SHARED, self._comment)
        slot = await server.read_slot(session, server.SHARED)
        is_taken = (slot is not None and slot.is_local) or (found.comment or "").startswith(server.COMMENT)
        if is_taken or (await server.read_publication(session, named, self._comment)).exists:
            return named
        tables = await read_tables(session, any_of([NamePattern.parse(each) for each in self.tables]), server.SHARED)
        return server.SHARED if any(table.member is not None for table in tables.values()) else named

    async def _context(self, origin: SlotIdentity) -> SourceContext:
        assert self._session is not None
        database = self._session.connection.info.dbname
        envelope = partial(Envelope, source=self.connector_name, database=database, decimals=self.decimals)
        is_rows = self.format == "rows"
        reads = self.unchanged_columns == "read" or (is_rows and self.uses_schema)
        reads |= self.unchanged_columns == "auto" and is_rows and not origin.upgraded
        output = OutputSettings(
            self.connector_name,
            self.topic,
            self.format if is_rows else f"{self.format} {self.decimals}",
            origin.upgraded,
            None if is_rows else envelope,
            self.column_types,
            lambda topic: reads or self._reads_for_compaction(topic),
        )
        selection = TableSelection(self.tables, self.exclude_tables, self.exclude_columns, self.generated_columns)
        labels = {NamePattern.parse(name): label for name, label in self.snapshots.items()}
        return SourceContext(
            self._session,
            TypeCache(self._session),
            selection,
            output,
            origin.publication,
            self._comment,
            SnapshotPolicy(partial(_label, labels), self.snapshots_replace, self.migrations == "copy"),
            partial(_topic_ids, self._client),
            partial(self._declare, database, omits=self.unchanged_columns == "omit" and not reads),
            {} if self.capture_topics is None else self.capture_topics.recopies,
        )

    # --- topics ------------------------------------------------------------------------------------------------------

    async def _prepare_topics(
        self, context: SourceContext, catalog_snapshot: CatalogSnapshot, system: str, start: Checkpoint | None
    ) -> None:
        """Create and claim the tables' topics before the slot is created, so that a refused source retains no WAL."""
        states = {} if start is None else start.tables
        self._system, self._resumed = system, set(states)
        await context.prepare_topics(catalog_snapshot)

    async def _declare(self, database: str, writers: list[TableWriter], *, omits: bool) -> None:
        if self.capture_topics is not None:
            risk = 'updates lack large values with unchanged_columns = "omit"' if omits else ""
            tables = [writer.captured(f"{self._system}/{database}", risk) for writer in writers]
            await self.capture_topics.declare(tables, self._resumed, may_share=self.share_topics)

    def _has_run_before(self, slot: server.Slot | None, catalog_snapshot: CatalogSnapshot) -> bool:
        publication = catalog_snapshot.publication
        if slot is not None or (publication.exists and publication.is_ours):
            return True
        # After a failover or a restore, the database may have neither.
        return self.capture_topics is not None and self.capture_topics.has_copied()

    async def _report_copies(self, position: Mapping[str, Any]) -> None:
        """Tell sinks which table snapshots are complete at a stored position, so that they can publish the rows."""
        if self.capture_topics is not None:
            for copy in complete_copies(position):
                await self.capture_topics.report_copy(*copy)

    def _reads_for_compaction(self, topic: str) -> bool:
        topics = self.capture_topics
        return self.unchanged_columns == "auto" and topics is not None and topics.needs_whole_rows(topic)

    # --- checks ------------------------------------------------------------------------------------------------------

    def _check(self, context: SourceContext, catalog_snapshot: CatalogSnapshot, start: Checkpoint | None) -> None:
        """Raise ConfigError if an exclusion matches nothing, or a table that is new to the source has a problem.

        After the first start, the latter applies only to tables that the settings name without a wildcard. The
        problems of other tables do not stop the source; the stream reports them.
        """
        name, selection = self.connector_name, context.selection
        check_exclusions({} if start is None else start.tables, catalog_snapshot)
        if start is not None or not catalog_snapshot.missing:  # a missing table is the better explanation
            selection.check_matches(catalog_snapshot.entries)
        named = {pattern.text for pattern in selection.patterns} | catalog_snapshot.missing
        for subject, problem in catalog_snapshot.problems.items():
            if start is None or (subject in named and subject not in start.tables):
                raise ConfigError(problem.reason, hint=problem.hint)
        check_masks(
            self.fields_masked_by_transforms, catalog_snapshot.tables.values(), has_envelope=self.format != "rows"
        )
        for pattern in selection.unused_exclusions(catalog_snapshot.tables):
            log.warning("%s: %s in exclude_columns matches no column.", name, pattern.text)
        self._log_omissions(context, catalog_snapshot)

    def _log_omissions(self, context: SourceContext, catalog_snapshot: CatalogSnapshot) -> None:
        """Log what the topics will lack, such as unmatched tables, unpublished operations and generated columns."""
        name, selection = self.connector_name, context.selection
        entries = [table.entry for table in catalog_snapshot.tables.values()]
        wildcards = (pattern for pattern in selection.patterns if pattern.names is None)
        for pattern in (*wildcards, *map(NamePattern.parse, self.snapshots)):
            if not any(pattern.matches(entry.schema, entry.name) for entry in entries):
                log.warning("%s: %s matches no table that the source reads.", name, pattern.text)
        if catalog_snapshot.publication.omitted:
            omitted = ", ".join(catalog_snapshot.publication.omitted)
            log.warning(
                "%s: the publication %s leaves out %s, so sinks miss those changes.", name, context.publication, omitted
            )
        for table in catalog_snapshot.tables.values():
            if table.entry.parents and not table.entry.is_partition:
                log.info("%s: the rows of %s, which inherits from another table, have their own topic.", name, table)
            if generated := [each.name for each in table.entry.columns if each.generated and each not in table.columns]:
                log.info("%s leaves out the generated columns of %s: %s.", name, table, ", ".join(generated))

    async def _check_new(
        self, origin: SlotIdentity, catalog_snapshot: CatalogSnapshot, system: str
    ) -> server.Slot | None:
        """Check that a source without a position may use its slot and publication. Returns the slot if it exists.

        Raises ConfigError, or OttlaError if another source has just taken the default names.
        """
        assert self._session is not None
        session, publication = self._session, catalog_snapshot.publication
        refusal = ConfigError if self._given_slot or self.publication else OttlaError
        slot = await server.read_slot(session, origin.slot)
        if slot is not None and not slot.is_local:
            raise refusal(f"the slot {origin.slot} belongs to another database or program.", hint=OWN)
        if slot is not None:
            self._check_may_drop(origin.slot)
        slot = await server.free_slot(session, origin.slot)
        namesake = await server.read_publication(session, origin.slot, self._comment)
        for candidate in (publication, namesake):
            if (comment := candidate.comment or "").startswith(server.COMMENT) and comment != self._comment:
                other = comment.removeprefix(server.COMMENT)
                raise refusal(f"the slot and the publication {candidate.name} belong to the source {other}.", hint=OWN)
        offsets = OFFSETS if self.capture_topics is None else self.capture_topics.offsets()
        await self._check_other_groups(offsets, system, origin.slot, exists=slot is not None)
        is_own = (namesake.exists and namesake.is_ours) or origin.slot == server.named_slot(self.connector_name)
        if slot is None:
            await server.check_free_slots(session)
        elif not is_own and not (
            self._client and await _had_slot(self._client, offsets, self.connector_name, system, origin.slot)
        ):
            raise refusal(
                f"the slot {origin.slot} exists, and another source or program may need it.",
                hint="Set another slot. If you drop this one instead, its reader loses all unread changes: "
                f"SELECT pg_drop_replication_slot('{origin.slot}')",
            )
        if not publication.exists and not await session.value(
            "SELECT has_database_privilege(current_database(), 'CREATE')"
        ):
            raise ConfigError(
                f"the user of url may not create the publication {publication.name}.",
                hint=f"Let the owner of the tables run: CREATE PUBLICATION {publication.name} FOR TABLE ...",
            )
        return slot

    async def _check_other_groups(self, offsets: str, system: str, slot: str, *, exists: bool = True) -> None:
        """Raise ConfigError if a source of this name in another worker group may need the existing slot."""
        if self._client is None or not exists:
            return
        name = self.connector_name
        async for group, positions in positions_elsewhere(self._client, name, offsets):
            if any(_names_slot(each, system, slot) for each in positions):
                raise ConfigError(
                    f"{name} in the worker group {group} uses the slot {slot}.",
                    hint=f"To continue here, and stop it there: ottla connect offsets {name} --move-from {group}\n"
                    "To run both, set another slot and publication.\n"
                    "To begin anew here, and lose the slot's unread changes, stop it there, delete its positions "
                    f"there, and restart it here: ottla connect offsets {name} --group {group} --reset",
                )
        if await records_in_group(self._client, name, offsets):  # the tombstones of a reset show that it ran here
            return
        try:
            await check_permission(self._client.cluster, "read", "topic")
        except NotAuthorized:
            raise ConfigError(
                f"{name} has no position in this worker group, but the slot {slot} exists. It may be that of a source "
                "in a group whose offsets this user may not read.",
                hint=f"To continue that source here: ottla connect offsets {name} --move-from GROUP\n"
                "To run both, set another slot and publication.\n"
                "If no source needs the slot, drop it, which loses its unread changes: "
                f"SELECT pg_drop_replication_slot('{slot}')",
            ) from None

    async def _replicate(self) -> Replication:
        """Open a new replication connection. Raises ConfigError if the user lacks the REPLICATION attribute."""
        assert self._session is not None
        if self._replication is not None:
            await self._replication.close()
        try:
            self._replication = await Replication.open(self.url, self.timeout_s)
        except psycopg.OperationalError as error:
            user = await self._session.value(
                "SELECT quote_ident(rolname) FROM pg_roles "
                "WHERE rolname = current_user AND NOT rolreplication AND NOT rolsuper"
            )
            if user is None:
                raise
            raise ConfigError(
                f"the user {user} may not replicate.", hint=f"Run: ALTER ROLE {user} REPLICATION"
            ) from error
        return self._replication

    # --- the first start ---------------------------------------------------------------------------------------------

    async def _check_may_recreate(self, unit: str, slot: str) -> None:
        """Raise PositionStop if the position of an existing slot is lost, rather than reset or not yet stored."""
        if self._client is None or self.capture_topics is None:
            return
        name = self.connector_name
        entries = await records_in_group(self._client, name, self.capture_topics.offsets())
        if entries.keys().isdisjoint((unit_key(name, unit), unit_key(name, ANEW))):  # both would be tombstones
            raise PositionStop(
                f"{name} has no position, but its slot {slot} exists, and may have unread changes.",
                f"The source can create the slot again. {NEW_COPY}",
                [(ANEW, None)],
                "If the offsets topic was deleted, undelete or restore it. If the source has its position in another "
                "cluster, run it there, or give this one another slot and publication.",
            )

    async def _note_beginning(self) -> None:
        """Record that the slot is new, in case the task dies before it has stored its first position."""
        if self._client is not None and self.capture_topics is not None:
            async with self._client.producer(linger_ms=0) as producer:
                await producer.send(self.capture_topics.offsets(), None, unit_key(self.connector_name, ANEW))

    async def _create(
        self, context: SourceContext, catalog_snapshot: CatalogSnapshot, origin: SlotIdentity
    ) -> AsyncIterator[Waiting]:
        """Create the publication and then the slot. Yields a ``Waiting`` status while the server delays either step.

        The order matters: a slot cannot decode changes from before its publication existed.
        """
        assert self._replication is not None
        session, name, has_waited = context.session, origin.publication, False
        if not catalog_snapshot.publication.exists:
            async with session.transaction(f"the publication {name}", "READ WRITE"):
                await server.mark_publication(session, name, self._comment, creates=True)
        while catalog_snapshot.publication.is_ours:
            try:
                await server.publish(session, name, catalog_snapshot.usable, ())
                break
            except Blocked as reason:
                has_waited = True
                yield Waiting(str(reason))
                await asyncio.sleep(RETRY_S)
        await server.drop_slot(session, origin.slot)
        creating = asyncio.create_task(self._replication.create_slot(origin.slot))
        try:
            while not (await asyncio.wait([creating], timeout=REPORT_S))[0]:
                oldest, has_waited = (await read_status(session)).snapshot.oldest, True
                yield Waiting(
                    f"the end of the transaction {oldest}, and of all that were open when the slot was created"
                )
        finally:
            creating.cancel()
            await asyncio.wait([creating])
        creating.result()
        if has_waited:
            yield Waiting("")


def _names_slot(position: Any, system: str, slot: str) -> bool:
    """Whether a position may belong to ``slot`` on the server ``system``. Older releases' positions name neither."""
    if not isinstance(position, dict) or "lsn" not in position:
        return False
    origin = origin_of(position, slot)
    return origin.slot == slot and (not system or origin.system in ("", system))


async def _first_checkpoint(
    context: SourceContext, origin: SlotIdentity, *, is_reset: bool
) -> tuple[Checkpoint, list[Item]]:
    """Return a new slot's first checkpoint, and with ``is_reset`` a truncate record for each empty table."""
    slot = await server.read_slot(context.session, origin.slot)
    if slot is None:
        raise OttlaError(f"the new slot {origin.slot} was dropped.")
    catalog_snapshot, now_us = await context.read_catalog(), (await read_status(context.session)).time_us
    states = {name: verdict.state for name, verdict in context.reconciled(catalog_snapshot, {}, now_us).items()}
    records: list[Item] = []
    for name, table in catalog_snapshot.usable.items() if is_reset else ():
        with suppress(Blocked):
            if (await context.reader().sample(table, 1)).rows.keys:
                continue
        emptied = RowChange("t", None, None, slot.confirmed, None, now_us)
        records += context.writer(table, states[name]).records(emptied)
    return Checkpoint(slot.confirmed, 0, states), records


def _label(labels: Mapping[NamePattern, str], table: SourceTable) -> str:
    return ",".join(label for name, label in labels.items() if name.matches(table.entry.schema, table.entry.name))


async def _topic_ids(client: Client | None, names: Collection[str]) -> dict[str, str]:
    """Return the ids of topics, with "" for those that do not exist. Topics that cannot be looked up are left out."""
    valid = [name for name in names if re.fullmatch(r"[a-zA-Z0-9._-]{1,249}", name)]
    if client is None or not valid:
        return {}
    try:
        async with asyncio.timeout(METADATA_S):
            await client.cluster.refresh(valid)
    except OttlaError, TimeoutError:  # then writing fails, too, and reports the cause
        return {}
    found = {name: client.cluster.known_topic(name) for name in valid}
    absent = {name: "" for name, it in found.items() if it is None or it.error.name == "UNKNOWN_TOPIC_OR_PARTITION"}
    return absent | {name: it.topic_id for name, it in found.items() if it is not None and it.topic_id}


async def _had_slot(client: Client, offsets: str, connector: str, system: str, slot: str) -> bool:
    """Whether ``connector`` was the last to store a position for this slot, and so owned it before a reset."""
    key, last = unit_key(connector, ""), None
    wanted = b'"slot":"%b"' % slot.encode(), b'"system":"%b"' % system.encode()
    with suppress(TopicNotFound):
        async with client.consumer(offsets) as consumer:
            async for record in consumer.read_to_end():
                if record.value and all(part in record.value for part in wanted):
                    last = max(last or (0, False), (record.timestamp_ms, record.key == key))
    return last is not None and last[1]
