"""Selects the tables and columns that the PostgreSQL source captures, and checks that each can be copied exactly."""

import zlib
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from difflib import get_close_matches
from typing import NamedTuple

from ottla.client import ConfigError
from ottla.common.exclusions import exclusion_problem

from .catalog import Attribute, CatalogTable, NamePattern, TypesByOid

ENVELOPE_FIELDS = frozenset(("before", "after", "source", "transaction", "op", "ts_ms", "ts_us", "ts_ns"))
FLOATS, NUMERIC = (700, 701), 1700


class Publication(NamedTuple):
    """A publication. One that does not exist yet is described as the source would create it."""

    name: str
    is_ours: bool  # whether the source may change it
    exists: bool = False
    comment: str | None = None
    is_via_root: bool = False
    has_generated: bool = False  # publish_generated_columns = stored
    omitted: tuple[str, ...] = ()  # operations that it does not publish
    version: int = 0  # changes when its options are set


class TablePartition(NamedTuple):
    """A table that stores rows: a leaf partition of a partitioned table, or an unpartitioned table itself."""

    table: CatalogTable
    attachment: int  # changes if it, or a table between it and the root, is detached and attached again
    began_attached: bool


class SourceTable(NamedTuple):
    """A table that the source is configured to capture, with its partitions and selected columns."""

    entry: CatalogTable
    partitions: tuple[TablePartition, ...]  # a table that is not partitioned is its own
    columns: tuple[Attribute, ...]  # those that records have
    excluded: frozenset[int]  # the numbers of the columns in ``exclude_columns``

    def __str__(self) -> str:
        return str(self.entry)

    @property
    def key(self) -> tuple[Attribute, ...]:
        """The columns of the primary key, in the order in which the constraint lists them."""
        by_number = {column.number: column for column in self.entry.columns}
        return () if self.entry.key is None else tuple(by_number[number] for number in self.entry.key.columns)

    @property
    def key_names(self) -> tuple[str, ...]:
        """The columns of the primary key, in the order of the table. A record's key has this order."""
        return tuple(column.name for column in sorted(self.key, key=lambda column: column.number))


class TableProblem(NamedTuple):
    """Why a table cannot be read, and the remedy."""

    reason: str
    hint: str = ""
    breaks_writes: bool = False  # whether PostgreSQL refuses UPDATE and DELETE while the table is published


class TableSelection:
    """The settings that choose tables and columns."""

    def __init__(
        self, tables: Sequence[str], exclude_tables: Sequence[str], exclude_columns: Sequence[str], generated: bool
    ) -> None:
        self.patterns = [NamePattern.parse(each) for each in tables]
        self.excluded_tables = [NamePattern.parse(each) for each in exclude_tables]
        self.excluded_columns = [NamePattern.parse(each, 3) for each in exclude_columns]
        self.has_generated = generated

    def tables(self, catalog: Mapping[int, CatalogTable]) -> dict[str, SourceTable]:
        """Return the selected tables by name. An inheritance child gets its own entry; a table's partitions do not."""
        children = _children(catalog)
        named: dict[tuple[str, ...], CatalogTable] = {(each.schema, each.name): each for each in catalog.values()}
        chosen: dict[str, SourceTable] = {}
        for pattern in self.patterns:
            if pattern.names is not None:
                left = [named[pattern.names]] if pattern.names in named else []
            else:
                left = [it for it in catalog.values() if not it.is_partition and pattern.matches(it.schema, it.name)]
            while left:
                entry = left.pop(0)
                if any(each.matches(entry.schema, entry.name) for each in self.excluded_tables):
                    continue
                if str(entry) not in chosen:
                    chosen[str(entry)] = self.table(entry, catalog, children)
                left += [child for child in children[entry.oid] if not child.is_partition]
        return chosen

    def table(
        self, entry: CatalogTable, catalog: Mapping[int, CatalogTable], children: Mapping[int, list[CatalogTable]]
    ) -> SourceTable:
        """Return the SourceTable for a catalog entry. Columns that are excluded for a parent table are left out too."""
        key = () if entry.key is None else entry.key.columns
        listed = None if entry.member is None or entry.member.is_by_ancestor else entry.member.columns
        lineage = [entry]
        for ancestor in lineage:
            lineage += [catalog[parent] for parent, _ in ancestor.parents if parent in catalog]
        excluded = frozenset(
            column.number
            for column in entry.columns
            if any(self.excludes(ancestor.schema, ancestor.name, column.name) for ancestor in lineage)
        )
        columns = tuple(
            column
            for column in entry.columns
            if column.number not in excluded
            and (listed is None or column.number in listed)
            and (not column.generated or self.has_generated or column.number in key)
        )
        return SourceTable(entry, tuple(_partitions(entry, children, 0, began_attached=True)), columns, excluded)

    def one(self, catalog: Mapping[int, CatalogTable], oid: int) -> SourceTable | None:
        return self.table(catalog[oid], catalog, _children(catalog)) if oid in catalog else None

    def excludes(self, schema: str, table: str, column: str) -> bool:
        return any(pattern.matches(schema, table, column) for pattern in self.excluded_columns)

    def missing(self, catalog: Mapping[int, CatalogTable]) -> list[NamePattern]:
        """Return the entries of the setting ``tables`` that have no wildcard and name no existing table."""
        named = {(each.schema, each.name) for each in catalog.values()}
        return [each for each in self.patterns if each.names is not None and each.names not in named]

    def check_matches(self, entries: Collection[CatalogTable]) -> None:
        """Raise ConfigError for an exclusion that matches nothing among the catalog's entries for ``tables``."""
        named = {pattern.names for pattern in self.patterns}
        # Excluding a partition has no effect, since its rows are read as those of its root.
        tables = [each for each in entries if not each.is_partition or (each.schema, each.name) in named]
        for pattern in self.excluded_tables:
            _check_match("exclude_tables", pattern, [(each.schema, each.name) for each in tables])
        for pattern in self.excluded_columns:
            _check_match(
                "exclude_columns", pattern, [(it.schema, it.name, each.name) for it in tables for each in it.columns]
            )

    def unused_exclusions(self, tables: Mapping[str, SourceTable]) -> list[NamePattern]:
        """Return the items of ``exclude_columns`` that match no column."""
        names = [(it.entry.schema, it.entry.name, each.name) for it in tables.values() for each in it.entry.columns]
        return [pattern for pattern in self.excluded_columns if not any(pattern.matches(*name) for name in names)]


def check_masks(masked: Mapping[str, str], tables: Collection[SourceTable], *, has_envelope: bool) -> None:
    """Raise ConfigError if no record has a ``masked`` field. Each has the alias of its transform."""
    columns = {column.name for table in tables for column in table.entry.columns}
    for name, transform in masked.items() if tables else ():
        if has_envelope and name not in ENVELOPE_FIELDS:
            problem = f"transforms.{transform} names {name}, but Debezium's format has the columns in before and after."
            raise ConfigError(problem, hint="Use exclude_columns instead.")
        if not has_envelope and name not in columns:
            closest = "".join(f"The closest name is {each}. " for each in get_close_matches(name, columns, 1, 0))
            raise ConfigError(
                f"transforms.{transform} names {name}, but no captured table has that column.",
                hint=f"{closest}For a column that is yet to come, write {name}? instead.",
            )


def _check_match(setting: str, pattern: NamePattern, names: Sequence[tuple[str, ...]]) -> None:
    parts = {".".join(name): name for name in names}

    def matches(name: str, *, ignores_case: bool) -> bool:
        split = parts.get(name) or name.split(".", len(names[0]) - 1)  # it may be a respelled one
        return (pattern.matches_in_any_case if ignores_case else pattern.matches)(*split)

    if problem := exclusion_problem(pattern.text, parts, matches, must_match=pattern.names is not None):
        raise ConfigError(f"{pattern.text} in {setting} {problem[0]}", hint=problem[1])


def _children(catalog: Mapping[int, CatalogTable]) -> Mapping[int, list[CatalogTable]]:
    children = defaultdict(list)
    for entry in catalog.values():
        for parent, _ in entry.parents:
            children[parent].append(entry)
    return children


def _partitions(
    entry: CatalogTable, children: Mapping[int, list[CatalogTable]], attachment: int, began_attached: bool
) -> Iterator[TablePartition]:
    if entry.kind != "p":
        yield TablePartition(entry, attachment, began_attached)
        return
    for child in children[entry.oid]:
        below = zlib.crc32(repr(child.parents).encode(), attachment)
        yield from _partitions(child, children, below, began_attached and child.began_attached)


# --- what keeps a table from being copied ----------------------------------------------------------------------------


def problem_of(table: SourceTable, publication: Publication, types: TypesByOid) -> TableProblem | None:
    """Return why a table cannot be read, or None. A problem that would break the application's writes comes first."""
    problems = [*_of_definition(table, publication), *_of_key_types(table, types)]
    problems += (*_of_rights(table), *_of_publication(table, publication))
    return next((each for each in problems if each.breaks_writes), next(iter(problems), None))


def _of_definition(table: SourceTable, publication: Publication) -> Iterator[TableProblem]:
    entry = table.entry
    if entry.kind not in ("r", "p"):
        yield TableProblem(f"{table} is no table, so the server does not log its changes.")
        return
    if entry.key is None:
        hint = "Add one, or name the table in exclude_tables."
        yield TableProblem(
            f"the table {table} has no primary key, so its changes have no record key.", hint, breaks_writes=True
        )
        return
    if entry.key.is_deferrable:
        reason = f"the primary key of {table} is DEFERRABLE, so it cannot identify the row of a change."
        yield TableProblem(reason, "Make it NOT DEFERRABLE.", breaks_writes=True)
    for column in table.key:
        if column.number in table.excluded:
            yield TableProblem(f"exclude_columns has {column.name}, which is in the primary key of {table}.")
        if column.generated and not publication.has_generated:
            reason = f"the primary key of {table} has the generated column {column.name}, which is not published."
            yield TableProblem(
                reason, "This needs PostgreSQL 18, and publish_generated_columns = stored.", breaks_writes=True
            )
    yield from _of_partitions(table, publication)


def _of_key_types(table: SourceTable, types: TypesByOid) -> Iterator[TableProblem]:
    """Refuse numbers with several notations, which give one row several record keys in unordered partitions."""
    for column in table.key:
        if column not in table.columns:  # which is a problem of its own
            continue
        kind = types[column.type, column.modifier].type
        if kind.oid in FLOATS or (kind.oid == NUMERIC and kind.modifier < 0):
            what, example = (
                ("a float", "0 and -0") if kind.oid in FLOATS else ("numeric without a scale", "1.0 and 1.00")
            )
            name = column.name.replace('"', '""')
            yield TableProblem(
                f"the key column {column.name} of {table} is {what}, so one row may have two keys, such as {example}.",
                f'Give it a scale that holds all its values: ALTER TABLE {table.entry.quoted} ALTER "{name}" TYPE '
                "numeric(PRECISION, SCALE)",
            )


def _of_partitions(table: SourceTable, publication: Publication) -> Iterator[TableProblem]:
    """Yield problems with the logging or replica identity of each leaf partition, or of an unpartitioned table."""
    entry = table.entry
    for relation in (partition.table for partition in table.partitions):
        default = f"Run: ALTER TABLE {relation.quoted} REPLICA IDENTITY DEFAULT"
        if relation.kind != "r" or not relation.is_logged:
            yield TableProblem(f"{relation} is unlogged or foreign, so the server does not log its changes.")
        elif relation.identity == "n" or (relation.identity == "i" and not (relation.key and relation.key.is_identity)):
            yield TableProblem(
                f"the server does not log the primary keys of the rows that {relation} loses.",
                default,
                breaks_writes=True,
            )
        elif relation.identity == "f" and publication.has_generated:
            for name in (column.name for column in entry.columns if column.generated == "v"):
                reason = (
                    f"{relation} has REPLICA IDENTITY FULL and the virtual column {name}, which cannot be published."
                )
                yield TableProblem(reason, default, breaks_writes=True)


def _of_rights(table: SourceTable) -> Iterator[TableProblem]:
    entry = table.entry
    if not entry.may_use_schema or not all(column.is_readable for column in table.columns):
        yield TableProblem(
            f"the user of url may not read {table}.", f"GRANT SELECT ON {entry.quoted}, and USAGE on its schema."
        )
    if entry.has_row_security:
        yield TableProblem(
            f"row-level security may hide rows of {table} from the user of url.", "Give the user BYPASSRLS."
        )


def _of_publication(table: SourceTable, publication: Publication) -> Iterator[TableProblem]:
    entry, member, name = table.entry, table.entry.member, publication.name
    if publication.is_ours:
        if member is None and not entry.is_owned:
            yield TableProblem(
                f"the user of url does not own {table}, so it cannot publish it.",
                f"Let the owner run CREATE PUBLICATION NAME FOR TABLE {entry.quoted}, and set publication = NAME.",
            )
    elif member is None:
        hint = f'Let its owner run: ALTER PUBLICATION "{name}" ADD TABLE {entry.quoted}'
        yield TableProblem(f"the publication {name} does not have {table}.", hint)
    elif member.is_by_ancestor and publication.is_via_root:
        yield TableProblem(
            f"the publication {name} sends the changes of {table} as those of its root.", "Name the root."
        )
    elif not set(table.key) <= set(table.columns):
        yield TableProblem(f"the column list of {table} in the publication {name} lacks a column of the primary key.")
    elif entry.kind == "p" and not publication.is_via_root:
        for relation in (partition.table for partition in table.partitions):
            if relation.member is not None and (relation.member.columns or relation.member.has_filter):
                reason = (
                    f"the publication {name} has a column list or row filter for {relation}, a partition of {table}."
                )
                yield TableProblem(reason, f"Give it for {table}, with publish_via_partition_root.")
