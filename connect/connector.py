"""The base classes of connectors. Their typed fields are their settings.

A *unit* is Kafka Connect's source partition, and a *position* is its source offset.
"""

import asyncio
import os
import zlib
from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Literal, cast

from ottla.client import Client, ConfigError
from ottla.client.capture.captured_tables import CapturedTable
from ottla.client.spi.schemas import Form

from .capture.topics import CaptureTopics
from .checkpoints import Checkpoint, Strategy
from .model import Bad, Batch, Items, Record

Recovery = Literal["reread", "snapshot", "none"]
FINGERPRINT_BYTES = 1024


class Connector:
    """The base class of Source and Sink. Subclasses may override ``open`` and ``close`` to manage a connection."""

    connector_name = ""
    """The name that the user has given this connector. It is set before any method is called."""
    errors_tolerance = "all"
    """The setting ``errors.tolerance``. With ``none`` a bad record stops the connector, and is no dead letter.

    ``discard`` is as ``all``, but a source also gives up the content of a bad record that it cannot mask.
    """
    skipped_records = 0
    """The number of records that the connector has skipped by design. It logs the reason. This is a task metric."""
    unfit_records = 0
    """The number of rows that were written with values outside of their columns. This is a task metric."""

    def check_settings(self) -> None:
        """Raise ConfigError if the settings contradict each other. References to secrets may be unresolved."""

    def implementation(self) -> "Connector":
        """Return the instance to run: this one, or one of another class if a setting selects that class."""
        return self

    def attach(self, client: Client) -> None:
        """Receive the client of the Ottla cluster. Few connectors need it, for example to create topics."""

    async def open(self) -> None:
        """Connect to the other system. Called before the first read or write, and at each restart or reconnection."""

    async def close(self) -> None:
        """Disconnect. Called even if ``open`` has failed."""


class Source(Connector):
    """The base class of connectors that read another system. Subclasses implement ``read``, and often ``units``.

    The asynchronous methods may also be plain functions, and ``read`` a plain generator. These run in a thread.
    """

    errors_tolerance = "auto"
    """By default, a bad record is a dead letter unless it is a change of a captured table with a primary key."""
    stored_positions = cast("Sequence[Any]", ())
    """The positions of all units. They are set before ``read``, ``remove`` and ``held_back`` are called."""
    connect_topics = frozenset({"connect-configs", "connect-offsets", "connect-status", "connect-work"})
    """The topics that Connect itself uses. A source that derives names of topics must leave these out."""
    uses_schema = False
    """The setting ``use_schema``. The schema supplies the default of a field that a value lacks."""
    untyped_values_hint = ""
    """The remedy if it sends numbers as text only by default. A numeric field of a schema then stops it."""
    transactional_id = ""
    """The id of the task's transactions, ``GROUP-NAME``. Of all tasks with one id, only the newest can commit."""
    commits_at_once = False
    """Whether a transaction is committed without waiting for more items, because ``read`` waits for ``confirm``."""
    capture_topics = cast("CaptureTopics | None", None)
    """Creates and claims the topics of a source of tables. None without a cluster, as in `ottla connect try`."""
    sample_notes = cast("Sequence[str]", ())
    """Lines that `ottla connect try` shows above the records, such as what ``sample`` has guessed."""

    # What a position belongs to. These decide whether the task resumes, reads again, warns or stops.
    gap_recovery = cast("Recovery | None", None)
    """How records that a topic has lost are written again: ``reread`` from the position None, or ``none`` if the source
    system discards them, which is the default with ``confirm``. ``snapshot`` is for built-in sources with generations.
    """
    origin_settings = cast("Sequence[str] | None", None)
    """The settings that name the source system. By default these are all texts and lists, except ``topic``."""
    compares_first_records = False
    """Whether the task calls ``sample`` at each start, to recognize the source system by its first records."""
    tracks_topic_ids = False
    """Whether positions have the ids of the topics, so that the source itself handles a topic that is replaced."""
    inherited_topic_ids = cast("Collection[str]", ())
    """The ids of topics whose restored or promoted copies have all of the source's records. Set before ``read``."""
    captures_tables = False
    """Whether the source declares tables to ``capture_topics``."""
    has_transforms = False
    """Whether transforms may change its records and their topics. It is set before ``open``."""
    fields_masked_by_transforms = cast("Mapping[str, str]", {})
    """The fields that transforms mask or drop, each with its transform. A source that knows its fields checks them."""

    async def units(self) -> Iterable[Any]:
        """Return the source partitions, such as files or tables, which are read concurrently. Called periodically.

        A unit that is no longer returned is read until ``read`` yields no record. Its position is kept.
        """
        return [""]

    def read(self, unit: Any, position: Any) -> AsyncIterator[Items]:
        """Yield the items of one unit after ``position``, which is the last stored position, or None.

        Called again after it has returned, with the last position that it yielded, which may not be committed yet.
        """
        raise NotImplementedError

    def sample(self, unit: Any) -> AsyncIterator[Items]:
        """Yield the first records of a unit for `ottla connect try`. This must not change the other system."""
        return self.read(unit, None)

    async def locate_bad_record(self, bad: Bad) -> str:
        """Return where a bad record of ``bad.unit`` is, without its content, for the error that stops the source."""
        return str(bad.place)

    async def confirm(self, unit: Any, position: Any) -> None:
        """Called once everything up to a position is committed, so that the other system may discard it."""

    async def origin_fingerprint(self, unit: Any, position: Any) -> str | None:
        """Return a text that identifies what the source system has up to ``position``, such as the id of a database.

        It is stored with the position. If it differs before a later ``read``, the unit is read from its beginning.
        Return "" if the source system lacks the position, and None if that is unknown. The default recognizes a unit
        that is the path of a text file, with a position that is the offset after a line.
        """
        if isinstance(unit, str) and unit and type(position) is int and position > 0:
            return await asyncio.to_thread(_lines_fingerprint, unit, position)
        return None

    async def remove(self) -> bool:
        """Remove what the other system keeps for this source, such as a replication slot.

        Called without ``open``, after the connector was removed from the workers. Return True to have its stored
        positions deleted, too. It is not called for a source that has never stored a position in its worker group.
        """
        return False

    def shares_resources(self, position: Any) -> bool:
        """Whether ``remove`` may harm a source of the same name in another worker group, which is at ``position``."""
        return True

    async def describe_resources(self) -> str | None:
        """Return sentences that name what ``remove`` would drop, and say how to drop it by hand.

        Called without ``open``, instead of ``remove``. Return an empty string if there is nothing, and None if unknown.
        """
        return None

    async def held_back(self) -> int | None:
        """Return the bytes, such as WAL, that the other system keeps for this source, or None. ``open`` has not run."""
        return None


def _lines_fingerprint(path: str, end: int) -> str | None:
    size = min(end, FINGERPRINT_BYTES)
    if not os.path.isfile(path):
        return None
    try:
        with open(path, "rb") as file:
            data = file.read(size) + os.pread(file.fileno(), size, end - size)
    except OSError, OverflowError:
        return None
    return str(zlib.crc32(data)) if len(data) == 2 * size and data.endswith(b"\n") and b"\0" not in data else ""


def recovery_of(source: Source) -> Recovery:
    """Return ``gap_recovery``, or its default for a source that does not declare it."""
    return source.gap_recovery or ("reread" if type(source).confirm is Source.confirm else "none")


def topic_setting(source: Source) -> str:
    """Return the setting ``topic``, or "" if the source has none."""
    return topic if isinstance(topic := getattr(source, "topic", ""), str) else ""


class RelaySource(Source):
    """An internal base class for sources that wait for the outcome of each item, and can retry its records."""

    commits_at_once = True
    worker_group = ("connect", "connect-offsets")
    """The name and the offsets topic of the worker group."""

    def aborted(self, error: Exception) -> None:
        """Called instead of ``confirm`` if the cluster has refused the records of the last item. The task continues."""
        raise NotImplementedError


class TransientSource(Source):
    """An internal base class for sources whose units come and go without limit, and whose ``read`` always returns.

    Such a source keeps the last position that it has yielded for each unit, and decides when that expires. The task
    holds only those of the units that it reads. These methods run in a thread, never at the same time as ``units``.
    """

    def adopt(self, position: Any) -> bool:
        """Take a stored position, after ``open``. Return False to leave it with the task, in ``stored_positions``."""
        raise NotImplementedError

    def positions_of(self, units: Iterable[Any]) -> list[Any]:
        """Return the position of each unit, or None."""
        raise NotImplementedError

    def release(self, unit: Any) -> None:
        """Called when a unit is no longer read, and its position is committed."""

    def changed_positions(self) -> list[tuple[Any, Any]]:
        """Return units that are not being read, each with a position to store, or with None to delete its position."""
        raise NotImplementedError


class Sink(Connector):
    """The base class of connectors that write to another system. Subclasses implement ``write``.

    ``open`` may change the limits of a batch: ``batch_records``, ``batch_bytes``, and ``batch_s`` seconds after its
    first record.
    """

    batch_records = 5_000
    batch_bytes = 4_000_000
    batch_s = 0.2
    check_every_s = 5.0

    topic_ids = cast("Mapping[str, str]", MappingProxyType({}))
    """The id of each topic by its name. It is set before the sink is called for the topic."""

    checkpoint_strategy = cast("Strategy | None", None)
    """How the sink avoids repeated records. Without one, it resumes at the offsets of its group."""
    follows_recreated_topics = False
    """Whether a sink with stored checkpoints adds a recreated topic to its destination. Otherwise it stops."""

    # What records mean to the destination. These decide what ``write`` gets, and how dead letters are retried.
    applies_truncate = False
    """Whether ``write`` understands records with the header ``ottla.truncate``. Otherwise they are dead letters."""
    errors_tolerance = "auto"
    """By default, a bad record is a dead letter unless it ``replaces_row``."""
    only_appends = False
    """Whether no record ever replaces an earlier one in the destination."""

    def record_form(self) -> Form:
        """Return the form of JSON in which transforms and ``write`` get records that have a schema."""
        return "shown"

    def waiting_for(self) -> str:
        """Return why readers do not see the written records yet, or "", for the task's status. It must not block."""
        return ""

    def copies_empty_tables(self) -> bool:
        """Whether the task should call ``copy_empty_table``. For a sink with transforms, it never does."""
        return False

    async def copy_empty_table(self, table: CapturedTable) -> None:
        """Create the destination of a CDC table whose topic is empty. Called at each start and after schema changes."""

    def identity_fields(self, record: Record) -> Sequence[str] | None:
        """Return the fields of the value by which a record replaces earlier ones: () for the key, None if unknown.

        Before a dead letter is retried, they are used to find newer records of the same row. This must not block.
        """
        return ()

    def applies_events(self) -> bool:
        """Whether the sink maintains tables from Debezium's events, for which it needs all of them."""
        return False

    def checks_cascades(self) -> bool:
        """Whether the task must hold Debezium's topic of a MySQL table whose foreign keys cascade."""
        return False

    def replaces_row(self, record: Record) -> bool:
        """Whether a row would stay outdated without this record. Its failure then holds its topic."""
        return False

    async def write(self, batch: Batch) -> Mapping[tuple[str, int], int] | None:
        """Store all records of a batch. After an error they may be retried in parts, to find the bad ones.

        A batch with only ``checkpoints`` and no records must be stored, too.
        If the destination already has later records, this may return the offset after them for each partition.
        """
        raise NotImplementedError

    async def load_checkpoints(self, partitions: Sequence[tuple[str, int]]) -> Iterable[Checkpoint]:
        """Return the stored checkpoints of at least these partitions of one topic, whichever sink has written them.

        Called for ``Strategy.STORED_CHECKPOINT``, at each assignment and then periodically, but never during a write.
        """
        raise NotImplementedError

    def destination_identity(self) -> object:
        """Return the settings that say where records go, as a JSON value. None stands for all that are no secrets.

        A sink with another name, but the same identity and transforms, counts as this one after a renaming.
        """
        return None

    async def check_destination(self, dead: Sequence[Bad] = ()) -> None:
        """Do periodic work between writes, every ``check_every_s``, and raise the errors that ``write`` would raise.

        ``dead`` has the records that an earlier call has refused, and whose dead letters are now stored.
        """

    def describe(self, batch: Batch) -> Iterable[str]:
        """Return what ``write`` would do, in lines for `ottla connect try`."""
        return [f"{each.topic}:{each.partition}:{each.offset} {each.key!r} {each.value!r}" for each in batch]


def strategy_of(sink: Sink) -> Strategy:
    """Return ``checkpoint_strategy``, or its default. Raises ConfigError if that would repeat or lose records."""
    if sink.checkpoint_strategy is not None:
        return Strategy(sink.checkpoint_strategy)
    if callable(getattr(sink, "offsets", None)) or getattr(sink, "identifies_by_offset", False):
        raise ConfigError(
            f"{type(sink).__name__} relies on offsets() or identifies_by_offset, which Connect no longer supports.",
            hint="Declare its checkpoint_strategy. Then pass its last offsets to: ottla connect resolve NAME --to",
        )
    return Strategy.GROUP_OFFSETS
