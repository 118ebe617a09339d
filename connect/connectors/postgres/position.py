"""The position of a source: an LSN, and the state of each table at that LSN.

The WAL has no record of what a migration does to existing rows. A column with a default, a new type, an attached
partition or a table that takes another's name would make a copy diverge silently. So the position has a digest of each
definition. ``reconcile`` compares it with the catalog, and decides whether the table gets a new snapshot, and whether
its rows replace all earlier ones as a new generation (see ``table_headers``). A needless snapshot only repeats records.
"""

import base64
import zlib
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from ...model import SplitPosition
from ...tasks.source.resolution import PositionStop
from .messages import as_lsn, position_of
from .selection import Publication, SourceTable

NEW_COPY = (
    "A new snapshot of all tables repeats their rows and skips the unread changes, and sinks then delete the rows "
    "that the tables no longer have."
)

WHOLE = 0
"""In ``TableState.copies``: all rows, as opposed to those of one partition."""
INLINE_MAX, PARTS = 20, 64
"""With more than INLINE_MAX tables, their states are stored in PARTS separate parts."""
DIGEST = 4
UNSENT, EXCLUDED = "....", "----"
"""In ``TableState.columns``, in place of the digest of a type: the column is in no record."""


class RelationStorage(NamedTuple):
    """Catalog values of a table or partition that change when it is rewritten or attached again.

    All fields are 0 for a partition that has appeared in the WAL, but was not read from the catalog yet.
    """

    attachment: int = 0
    file: int = 0
    toast: int = 0


class TableState(msgspec.Struct, frozen=True, omit_defaults=True):
    """The definition, generation and snapshot progress of one table, as a source's position stores them."""

    oid: int = 0  # 0 once it is no longer read
    schema: str = "public"
    generation: int = 0
    truncated: bool = False  # as in TableHeader
    is_copy: bool = False  # likewise. That copy is complete once ``copies`` is empty.
    key: tuple[str, ...] = ()  # in the order of a record's key
    constraint: int = 0  # the OID of the primary key
    member: int = 0  # the OID of its entry in the publication
    columns: str = ""  # for each column number, the digests of its name and of its type
    former: tuple[str, ...] = ()  # digests of the names of columns that are gone; a copy may still have their values
    versions: tuple[int, int] = (0, 0)  # change with each ALTER of a column of the key, and of any column
    labels: tuple[int, int] = (0, 0)  # the highest OID in ``Attribute.labels``, and their digest
    partitions: dict[int, RelationStorage] = {}
    output: int = 0  # the digest of its topic's name and of the format, or 0 if it is unknown
    topic_id: str = ""  # empty until the topic is known to exist
    recopies: int = 0  # as in ``CaptureTopics``, when the generation began
    options: int = 0  # the version of the publication, or 0 if it is unknown
    snapshot: str = ""  # its item of the setting ``snapshots``
    copies: tuple[int, ...] = ()  # what the snapshot has yet to read: WHOLE, or OIDs of partitions
    after: tuple[str, ...] | None = None  # the primary key up to which ``copies[0]`` is read

    def copied_again(self) -> "TableState":
        """Return this state with a snapshot of all rows pending."""
        return replace(self, copies=(WHOLE,), after=None)

    def next_generation(self, now_us: int) -> "TableState":
        """Return this state with a generation that replaces all earlier records."""
        # The time keeps generations rising after a reset of the position, and the increment if the clock goes back.
        generation = max(self.generation + 1, now_us)
        return replace(self, generation=generation, truncated=True, is_copy=False)

    def replaced_by_copy(self, now_us: int) -> "TableState":
        """Return this state with a new generation that begins with a snapshot of all rows."""
        return replace(self.next_generation(now_us).copied_again(), is_copy=True)

    def has_had(self, column: str) -> bool:
        """Whether the table has or had a column of this name."""
        return _digest(column) in (*self.former, *(name for name, _ in _pairs(self.columns)))

    def sends(self, column: str) -> bool:
        """Whether the table's change records include a column of this name."""
        return any(name == _digest(column) and kind not in (UNSENT, EXCLUDED) for name, kind in _pairs(self.columns))

    @property
    def has_exclusions(self) -> bool:
        return any(kind == EXCLUDED for _, kind in _pairs(self.columns))

    def with_former(self, columns: Iterable[str]) -> "TableState":
        return replace(self, former=tuple(sorted({*self.former, *map(_digest, columns)})))


class SlotIdentity(msgspec.Struct, frozen=True, omit_defaults=True):
    """The server, slot and publication that a position belongs to."""

    slot: str
    publication: str
    system: str = ""
    timeline: int = 0
    upgraded: bool = False  # the source began before positions had an origin, and keeps the defaults of that time
    instance: str = ""  # a digest of DATABASE_IDENTITY, by which a drill recognizes the primary's database


class Checkpoint(NamedTuple):
    """A source's decoded position. ``changes`` counts the already stored changes of the transaction after ``lsn``."""

    lsn: int
    changes: int
    tables: Mapping[str, TableState]
    has_obsolete: bool = False  # whether sinks may lack rows of the next changes, which must therefore be whole


class PositionCodec:
    """Encodes checkpoints as JSON. Table states seldom change, so their encoding is reused, and not stored again."""

    def __init__(self, origin: SlotIdentity) -> None:
        self._origin = msgspec.to_builtins(origin)
        self._tables: Mapping[str, TableState] | None = None
        self._groups: list[dict[str, TableState]] = []
        self._parts: list[dict[str, Any]] = []

    def encode(self, checkpoint: Checkpoint) -> dict[str, Any]:
        if checkpoint.tables is not self._tables:
            self._tables = checkpoint.tables
            count = 1 if len(self._tables) <= INLINE_MAX else PARTS
            groups: list[dict[str, TableState]] = [{} for _ in range(count)]
            for name, state in self._tables.items():
                # A stable hash keeps a table in its part, so a change of one table rewrites one part.
                groups[zlib.crc32(name.encode()) % count][name] = state
            self._parts = [
                self._parts[number] if len(self._groups) == count and group == self._groups[number] else _encoded(group)
                for number, group in enumerate(groups)
            ]
            self._groups = groups
        counted = {"changes": checkpoint.changes} if checkpoint.changes else {}
        counted |= {"obsolete": True} if checkpoint.has_obsolete else {}
        position = {"lsn": as_lsn(checkpoint.lsn), **counted, **self._origin}
        if len(self._parts) == 1:
            return position | self._parts[0]
        split = SplitPosition(position, parts=len(self._parts))
        split.parts = self._parts
        return split


def _encoded(tables: Mapping[str, TableState]) -> dict[str, Any]:
    """Return the fields ``tables`` and ``copied`` of a stored position, as JSON values.

    ``copied`` has True for each table whose snapshot is complete, or the last key of a snapshot in progress.
    """
    copied = {
        name: state.after or True for name, state in tables.items() if state.oid and (state.after or not state.copies)
    }
    states = {name: replace(state, after=None) for name, state in tables.items()}
    document: dict[str, Any] = msgspec.json.decode(msgspec.json.encode({"copied": copied, "tables": states}))
    return document


def joined(position: Mapping[str, Any], stored: Iterable[Mapping[str, Any]]) -> Mapping[str, Any]:
    """Reassemble a position that was stored in several parts, which are found in ``stored``. Raises ConfigError."""
    if "parts" not in position:
        return position
    parts = [part for part in stored if "lsn" not in part]
    if len(parts) != position["parts"]:
        raise PositionStop("parts of the position are missing.", NEW_COPY)
    return {**position, **{key: dict(ChainMap(*(part[key] for part in parts))) for key in ("copied", "tables")}}


def complete_copies(position: Mapping[str, Any]) -> Iterator[tuple[str, str, int, str]]:
    """Yield ``(schema, table, generation, topic id)`` for each table whose snapshot is complete at ``position``."""
    for part in position.parts if isinstance(position, SplitPosition) else (position,):
        for name, state in part.get("tables", {}).items():
            if state.get("is_copy") and not state.get("copies"):
                schema = state.get("schema", "public")
                yield schema, name[len(schema) + 1 :], state["generation"], state.get("topic_id", "")


def origin_of(position: Mapping[str, Any], slot: str) -> SlotIdentity:
    """Return a position's server, slot and publication. If an old position has no names, ``slot`` stands for both."""
    if "slot" in position:
        return msgspec.convert(position, SlotIdentity)
    return SlotIdentity(slot, slot, upgraded=True)


def checkpoint_of(position: Mapping[str, Any]) -> Checkpoint:
    """Decode a stored position."""
    states = msgspec.convert(position["tables"], dict[str, TableState], str_keys=True)
    copied = position.get("copied", dict.fromkeys(states, True))
    for name, state in states.items():
        if state.oid and copied.get(name) is not True:
            after = tuple(copied[name][: len(state.key)]) if name in copied else None
            states[name] = replace(state, copies=state.copies or (WHOLE,), after=after)
    return Checkpoint(position_of(position["lsn"]), position.get("changes", 0), states, "obsolete" in position)


def state_of(table: SourceTable, old: TableState | None = None) -> TableState:
    """Return a state with the current definition of a table, and the generation and snapshot progress of ``old``."""
    old, entry = old or TableState(), table.entry
    # Columns are compared by number, which a rename keeps. The numbers of another table mean nothing.
    before = _pairs(old.columns if old.oid == entry.oid else "")
    pairs = [(UNSENT, UNSENT)] * max((len(before), *(column.number for column in entry.columns)))
    sent = {column.number for column in table.columns}
    for column in entry.columns:
        unsent = EXCLUDED if column.number in table.excluded else UNSENT
        pairs[column.number - 1] = _digest(column.name), _digest(column.type) if column.number in sent else unsent
    highest = max((oid for column in table.columns for oid, _ in column.labels), default=0)
    return replace(
        old,
        oid=entry.oid,
        schema=entry.schema,
        key=table.key_names,
        former=tuple(sorted({*old.former, *(name for name, _ in before)} - {UNSENT, *(name for name, _ in pairs)})),
        constraint=0 if entry.key is None else entry.key.oid,
        member=0 if entry.member is None else entry.member.oid,
        columns="".join(name + kind for name, kind in pairs),
        versions=(_crc([column.version for column in table.key]), _crc([column.version for column in table.columns])),
        labels=(highest, _labels(table, highest)) if highest else (0, 0),
        partitions={
            partition.table.oid: RelationStorage(partition.attachment, partition.table.file, partition.table.toast)
            for partition in table.partitions
        },
    )


class TableDecision(NamedTuple):
    """The next state of a table. ``reason`` says why its topic may no longer match it, or needs a new copy."""

    state: TableState
    reason: str = ""


class SnapshotPolicy(NamedTuple):
    """The settings that decide when a table gets a new snapshot."""

    label_of: Callable[[SourceTable], str]  # its item of ``snapshots``
    snapshots_replace: bool
    follows_migrations: bool


class TableTopic(NamedTuple):
    """Where the records of a table go. ``id`` is empty if there is no such topic, and None if that is unknown."""

    name: str
    format: str
    id: str | None
    recopies: int = 0


def reconcile(
    old: TableState | None,
    table: SourceTable,
    topic: TableTopic,
    publication: Publication,
    policy: SnapshotPolicy,
    now_us: int,
) -> TableDecision:
    """Compare a table's stored state with its current definition, and decide whether it needs a new snapshot.

    If the returned state has a higher generation than ``old``, the caller must write a truncate record.
    """
    snapshot = policy.label_of(table)
    new = replace(state_of(table, old), snapshot=snapshot, options=publication.version, output=_crc(topic[:2]))
    new = replace(new, recopies=topic.recopies)
    if topic.id is not None or (old is not None and old.output != new.output):
        new = replace(new, topic_id=topic.id or "")
    if old is None:
        return TableDecision(replace(new, generation=now_us, is_copy=True).copied_again())
    if reason := _discontinuity_reason(old, new, topic):
        return TableDecision(new.replaced_by_copy(now_us), reason)
    if snapshot and snapshot != old.snapshot:
        if policy.snapshots_replace:
            return TableDecision(new.replaced_by_copy(now_us), "it has a new label in snapshots")
        new = new.copied_again()
    return _after_migrations(old, new, table, publication, policy, now_us)


def _discontinuity_reason(old: TableState, new: TableState, topic: TableTopic) -> str:
    """Return why a new snapshot must replace all rows, even with ``migrations = "warn"``, or "" if it need not."""
    if old.oid != new.oid:
        return "another table has taken its name" if old.oid else "it was not read for a time"
    if old.member != new.member:
        return "the publication has lacked it for a time"
    if old.output not in (0, new.output):
        return "it has another topic or format"
    if old.topic_id not in ("", new.topic_id):
        return f"its topic {topic.name} was deleted"
    if old.recopies < new.recopies:
        return "its topic has lost records, or has more partitions"
    return "it has another primary key" if old.key != new.key else ""


def _after_migrations(
    old: TableState, new: TableState, table: SourceTable, publication: Publication, policy: SnapshotPolicy, now_us: int
) -> TableDecision:
    """Decide which rows need a new snapshot after DDL.

    A new generation is needed only if rows may have vanished, since a plain snapshot overwrites those that changed.
    """
    follows_migrations = policy.follows_migrations
    rewritten = _rewritten(old, new)
    if reason := _row_loss_reason(old, new, table, rewritten, publication):
        return TableDecision(new.replaced_by_copy(now_us) if follows_migrations else new, reason)
    if reason := _value_change_reason(old, new, table, bool(rewritten)):
        return TableDecision(new.copied_again() if follows_migrations else new, reason)
    attached = [
        partition.table
        for partition in table.partitions
        if not partition.began_attached and not any(old.partitions.get(partition.table.oid, ()))
    ]
    if attached:
        more = tuple(partition.oid for partition in attached) if follows_migrations else ()
        return TableDecision(replace(new, copies=new.copies + more), f"{', '.join(map(str, attached))} was attached")
    return TableDecision(new)


def _rewritten(old: TableState, new: TableState) -> list[tuple[RelationStorage, RelationStorage]]:
    """Return the old and new storage of each table partition that PostgreSQL has rewritten into a new file."""
    kept = [(was, new.partitions[oid]) for oid, was in old.partitions.items() if oid in new.partitions]
    return [(was, now) for was, now in kept if was.file not in (0, now.file)]


def renamed_exclusion(old: TableState, table: SourceTable, *, is_renamed: bool) -> str | None:
    """Return an excluded column that would now be sent because it or its table was renamed, or None."""
    pairs = _pairs(old.columns)
    for column in table.columns:
        name, kind = pairs[column.number - 1] if column.number <= len(pairs) else ("", "")
        if kind == EXCLUDED and (is_renamed or name != _digest(column.name)):
            return column.name
    return None


def _row_loss_reason(
    old: TableState,
    new: TableState,
    table: SourceTable,
    rewritten: list[tuple[RelationStorage, RelationStorage]],
    publication: Publication,
) -> str:
    """Return why rows may have been removed without a record in the WAL, or ""."""
    for oid, was in old.partitions.items():
        if oid not in new.partitions or was.attachment not in (0, new.partitions[oid].attachment):
            return "a partition was detached or dropped"
    if old.options not in (0, new.options):
        return "the publication was altered, and may have left out operations"
    is_partitioned, member = table.entry.kind == "p", table.entry.member
    if rewritten and is_partitioned and publication.is_via_root:
        return "a partition was truncated or rewritten"  # such a publication does not send the TRUNCATE of a partition
    may_be_unlogged = is_partitioned or member is None or member.is_by_ancestor or not member.is_listed
    is_altered = any(not was.toast or was.toast != now.toast for was, now in rewritten)
    if may_be_unlogged and is_altered and old.versions[1] == new.versions[1]:
        return "it was rewritten, and may have been unlogged for a time"
    return _key_change_reason(old, new, table, bool(rewritten))


def _key_change_reason(old: TableState, new: TableState, table: SourceTable, is_rewritten: bool) -> str:
    """Return why a change of primary key values may have left wrong rows downstream, or ""."""
    before, after = _pairs(old.columns), _pairs(new.columns)
    is_retyped = any(before[column.number - 1 : column.number] != [after[column.number - 1]] for column in table.key)
    if is_retyped or (is_rewritten and old.versions[0] != new.versions[0]):
        return "a column of its primary key was altered"
    if any(column.labels for column in table.key) and _has_new_labels(old, table):
        return "an enum or a composite type was altered"
    return ""


def _value_change_reason(old: TableState, new: TableState, table: SourceTable, is_rewritten: bool) -> str:
    """Return why DDL may have changed the values of existing rows without any row change in the WAL, or ""."""
    before, after = _pairs(old.columns), _pairs(new.columns)
    filled = {name for partition in table.partitions for name in partition.table.filled}
    has_lost_one = (UNSENT, UNSENT) in after[len(before) :]  # it was added and dropped, and its name is unknown
    for column in table.columns:
        if column.number <= len(before):
            if before[column.number - 1] != after[column.number - 1]:
                return f"the column {column.name} has a new name or type, or was left out before"
        elif column.name in filled or column.generated or has_lost_one or old.has_had(column.name):
            return f"the column {column.name} was added with values"
    if is_rewritten and old.versions[1] != new.versions[1]:
        return "ALTER TABLE has rewritten its rows"
    if old.constraint != new.constraint:
        return "its primary key was made again"
    return "an enum or a composite type was altered" if _has_new_labels(old, table) else ""


def _has_new_labels(old: TableState, table: SourceTable) -> bool:
    return bool(old.labels[0]) and _labels(table, old.labels[0]) not in (old.labels[1], _crc([]))


def _labels(table: SourceTable, highest: int) -> int:
    # Labels that were added later are left out, since adding one changes no existing row.
    return _crc(sorted({label for column in table.columns for label in column.labels if label[0] <= highest}))


def _pairs(columns: str) -> list[tuple[str, str]]:
    starts = range(0, len(columns), 2 * DIGEST)
    return [(columns[at : at + DIGEST], columns[at + DIGEST : at + 2 * DIGEST]) for at in starts]


def _crc(value: object) -> int:
    return zlib.crc32(msgspec.json.encode(value))


def _digest(value: object) -> str:
    return base64.b64encode(_crc(value).to_bytes(4, "big")[:3]).decode()
