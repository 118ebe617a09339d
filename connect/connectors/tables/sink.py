"""The base class of the sinks for PostgreSQL and SQLite. They write through a ``DatabaseWriter``."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Literal, NamedTuple, Protocol, cast

from ottla.client import Client
from ottla.client.capture.table_headers import KEY
from ottla.client.spi.schemas import Form

from ...checkpoints import Strategy
from ...connector import Sink
from ...model import Bad, Batch, Record, blaming
from ...tasks.calls import call
from ...tasks.sink.copy_ends import CopyEnds, awaited_copies
from ..rows import described
from .destination import TableError, TableName
from .staging import AwaitedCopy

PLACEHOLDER = re.compile(r"\{(topic|schema|table)\}")


class StagedCopy(NamedTuple):
    """A source table's snapshot that is staged but not yet published, with each topic's id and stored offsets."""

    name: TableName
    awaited: AwaitedCopy
    positions: Mapping[str, tuple[str, Mapping[int, int]]]


class _StagingWriter(Protocol):
    staged: dict[TableName, tuple[str, ...]]


class TableSink(Sink):
    """The base of the PostgreSQL and SQLite sinks: their shared settings, and the publishing of staged snapshots."""

    table: str
    create: bool = False
    """Whether a missing table is created."""
    add_columns: bool = False
    """Whether the table follows the source: columns are added, types widened, and NOT NULL is dropped if it blocks."""
    key_columns: list[str] = []  # noqa: RUF012
    """The columns that identify a row, in the order of the record's key. By default the records name them."""
    truncate: Literal["apply", "skip"] = "apply"
    """Whether a TRUNCATE of the source deletes the table's rows."""
    format: Literal["rows", "debezium"] = "rows"
    """Whether values are rows, or change events in Debezium's envelope."""
    decimals: Literal["auto", "precise", "string", "double"] = "auto"
    """Debezium's ``decimal.handling.mode``, for change events that have neither a schema nor Ottla's headers."""
    same_types: bool = False
    """For such events: whether the columns have exactly the source's types, and so give units and scales."""
    mysql_cascades: Literal["refuse", "ignore"] = "refuse"
    """With ``debezium``: whether a MySQL table is held if its foreign keys cascade, or if that is unknown."""
    migrated_columns: list[str] = []  # noqa: RUF012
    """With ``debezium``: columns, as ``TOPIC.COLUMN``, at whose rename or default the topic is no longer held."""

    checkpoint_strategy = Strategy.STORED_CHECKPOINT
    applies_truncate = True
    known_keys = cast("Mapping[str, tuple[str, ...]]", {})
    """The columns by which the rows of each topic were last identified."""
    check_every_s = 0.5
    copy_ends = cast("CopyEnds | None", None)
    """None without a cluster. Copies are then written directly."""
    _writer: _StagingWriter

    def attach(self, client: Client) -> None:
        self.copy_ends = CopyEnds(client, self.connector_name)

    def destination_identity(self) -> object:
        return self.table

    def record_form(self) -> Form:
        return "events" if self.format == "debezium" else "rows"

    def waiting_for(self) -> str:
        return awaited_copies(sorted(map(str, list(self._writer.staged)))) if hasattr(self, "_writer") else ""

    async def check_destination(self, dead: Sequence[Bad] = ()) -> None:
        """Publish each staged snapshot that has arrived completely."""
        for name, topics in list(self._writer.staged.items()):
            assert self.copy_ends is not None
            try:
                with blaming(topics[0], TableError):
                    ids = {topic: self.topic_ids.get(topic) or await self.copy_ends.topic_id(topic) for topic in topics}
                    copy = await call(self.staged_copy, name, ids)
                    if copy is not None and await self._is_complete(self.copy_ends, copy):
                        await call(self.publish, copy, dead)
            except TableError:
                self._writer.staged.pop(name, None)
                raise

    @staticmethod
    async def _is_complete(ends: CopyEnds, copy: StagedCopy) -> bool:
        origin, generation, is_copy, topics = copy.awaited
        for topic in topics if is_copy else ():
            topic_id, offsets = copy.positions.get(topic, ("", None))
            if offsets is None:  # another task has just added the topic
                return False
            if topic_id and not await ends.is_copy_complete(topic, topic_id, origin, generation, offsets):
                return False
        return True

    async def staged_copy(self, name: TableName, ids: Mapping[str, str]) -> StagedCopy | None:
        """Return the snapshot that is staged for a table, or None. See ``DatabaseWriter.staged_copy``."""
        raise NotImplementedError

    async def publish(self, copy: StagedCopy, dead: Sequence[Bad]) -> None:
        """Apply a table's staged batches in one transaction. See ``DatabaseWriter.publish``."""
        raise NotImplementedError

    def copies_empty_tables(self) -> bool:
        return self.create

    def describe(self, batch: Batch) -> Iterable[str]:
        return described(batch, self.table)

    def applies_events(self) -> bool:
        return self.format == "debezium"

    def checks_cascades(self) -> bool:
        return self.applies_events() and self.mysql_cascades == "refuse"

    def replaces_row(self, record: Record) -> bool:
        return True

    def identity_fields(self, record: Record) -> Sequence[str] | None:
        if self.key_columns:
            return self.key_columns
        if record.key is not None and any(name == KEY for name, _ in record.headers):
            return ()
        return self.known_keys.get(record.topic, None if record.key is None else ())
