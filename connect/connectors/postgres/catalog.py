"""Reads the definitions of tables and types from PostgreSQL's system catalogs.

One statement reads all tables, so they are consistent. It takes no lock on them, so a migration does not delay it.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

import msgspec
from psycopg import sql

from .connection import SourceConnection
from .row_changes import TEXT, ColumnType

FIRST_USER_OID = 10_000


class Attribute(msgspec.Struct, frozen=True, array_like=True):
    """A column. ``version`` changes with each ALTER of it."""

    number: int
    name: str
    type: int
    modifier: int
    generated: str  # "", s(tored) or v(irtual)
    version: int
    is_readable: bool
    labels: tuple[tuple[int, str], ...]  # of the enums in its type, and the fields of composite types, by OID


class PrimaryKey(msgspec.Struct, frozen=True, array_like=True):
    """A primary key, without its INCLUDE columns."""

    oid: int
    columns: tuple[int, ...]
    is_deferrable: bool
    is_identity: bool  # REPLICA IDENTITY USING INDEX names its index
    operator_schemas: tuple[str, ...]


class PublicationMember(msgspec.Struct, frozen=True, array_like=True):
    """A table's membership in a publication. If ``oid`` changes, the table was removed and added again."""

    oid: int
    columns: tuple[int, ...] | None  # its column list
    has_filter: bool
    is_by_ancestor: bool
    is_listed: bool  # not by its schema, or as one of all tables


class CatalogTable(msgspec.Struct, frozen=True, array_like=True):
    """A row of pg_class, with its columns, key and publication entry."""

    oid: int
    schema: str
    name: str
    quoted: str  # the name for SQL
    kind: str  # relkind
    is_partition: bool
    is_logged: bool
    identity: str  # relreplident
    file: int  # changes with TRUNCATE, VACUUM FULL, and an ALTER that rewrites the rows
    toast: int  # the OID of its TOAST table, or 0. A rewriting ALTER changes it; TRUNCATE and VACUUM FULL do not.
    parents: tuple[tuple[int, int], ...]  # each with the transaction that has attached this table
    began_attached: bool  # created by CREATE TABLE ... PARTITION OF and never unlogged, so the WAL has all its rows
    is_owned: bool
    may_use_schema: bool
    has_row_security: bool  # for this user
    key: PrimaryKey | None
    filled: tuple[str, ...]  # the columns that were added with a default for the rows that were there
    columns: tuple[Attribute, ...]  # empty for partitions that were not requested by name
    member: PublicationMember | None

    def __str__(self) -> str:
        return f"{self.schema}.{self.name}"


class NamePattern(NamedTuple):
    """A pattern for ``schema.table`` or ``schema.table.column``. ``*`` and ``?`` are wildcards unless quoted."""

    parts: tuple[str, ...]  # as regular expressions that Python and PostgreSQL read alike
    text: str
    names: tuple[str, ...] | None  # if it has no wildcard

    @classmethod
    def parse(cls, text: str, count: int = 2) -> "NamePattern":
        """Parse a dotted name of ``count`` parts, such as ``schema.table``. The schema defaults to ``public``."""
        quoted = r'"(?:[^"]|"")+"'
        is_quoted = '"' in text and re.fullmatch(rf'(?:(?:{quoted}|[^".]+)(?:\.(?!$)|$)){{1,{count}}}', text)
        parts = re.findall(rf'{quoted}|[^".]+', text) if is_quoted else text.rsplit(".", count - 1)
        parts = ["public", *parts] if len(parts) < count else [parts[0] or "public", *parts[1:]]
        expressions, names, is_literal = [], [], True
        for part in parts:
            if is_quoted and part.startswith('"'):
                names.append(part[1:-1].replace('""', '"'))
                expressions.append(re.escape(names[-1]))
            else:
                names.append(part)
                expressions.append("".join({"*": ".*", "?": "."}.get(each) or re.escape(each) for each in part))
                is_literal = is_literal and not {"*", "?"} & set(part)
        return cls(tuple(expressions), ".".join(names), tuple(names) if is_literal else None)

    def matches(self, *names: str) -> bool:
        """Whether ``names``, such as a schema and a table, match the leading parts of this pattern."""
        if self.names is not None:
            return self.names[: len(names)] == names
        return all(re.fullmatch(part, name, re.DOTALL) for part, name in zip(self.parts, names, strict=False))

    def matches_in_any_case(self, *names: str) -> bool:
        return all(re.fullmatch(f"(?is){part}", name) for part, name in zip(self.parts, names, strict=False))


_TABLES = """
WITH RECURSIVE named AS (
    SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE {condition}
), tree AS (
    SELECT oid FROM named UNION SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = tree.oid
)
SELECT coalesce(json_agg(json_build_array(
    c.oid::int8, n.nspname, c.relname, format('%I.%I', n.nspname, c.relname), c.relkind, c.relispartition,
    c.relpersistence = 'p', c.relreplident, c.relfilenode::int8, c.reltoastrelid::int8,
    ARRAY(SELECT ARRAY[inhparent::int8, xmin::text::int8] FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno),
    -- ATTACH PARTITION updates the rows of the columns, but not those of the system columns.
    (SELECT count(DISTINCT (xmin::text, cmin::text)) = 1 FROM pg_attribute
        WHERE attrelid = c.oid AND attnum IN (-1, 1)) AND c.relfilenode IN (0, c.oid),
    pg_has_role(c.relowner, 'USAGE'), has_schema_privilege(n.oid, 'USAGE') IS NOT FALSE, row_security_active(c.oid),
    (SELECT json_build_array(k.oid::int8, k.conkey, k.condeferrable, i.indisreplident, ARRAY(
            SELECT DISTINCT opcnamespace::regnamespace::text FROM pg_opclass WHERE oid = ANY(i.indclass::oid[])))
        FROM pg_constraint k JOIN pg_index i ON i.indexrelid = k.conindid WHERE k.conrelid = c.oid AND k.contype = 'p'),
    ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND atthasmissing ORDER BY attnum),
    ARRAY(SELECT json_build_array(
            a.attnum, a.attname, a.atttypid::int8, a.atttypmod, a.attgenerated, a.xmin::text::int8,
            has_column_privilege(c.oid, a.attnum, 'SELECT') IS NOT FALSE,
            CASE WHEN a.atttypid < 16384 THEN '[]' ELSE ({labels}) END)
        FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
        AND (NOT c.relispartition OR c.oid IN (SELECT oid FROM named)) ORDER BY a.attnum),
    (WITH RECURSIVE up AS (
            SELECT c.oid UNION SELECT inhparent FROM up JOIN pg_inherits ON inhrelid = up.oid AND c.relispartition)
        SELECT json_build_array(m.oid::int8, m.columns, m.has_filter, m.relation <> c.oid, m.rank = 3)
        FROM pg_publication p, LATERAL (
            SELECT 1 AS rank, p.oid::int8, NULL::int2[] AS columns, false AS has_filter, up.oid AS relation
            FROM up WHERE p.puballtables
            UNION ALL SELECT 3, r.oid::int8, {lists}, up.oid
            FROM up JOIN pg_publication_rel r ON r.prrelid = up.oid AND r.prpubid = p.oid
            {schemas}
        ) m WHERE p.pubname = {publication} ORDER BY m.relation = c.oid, m.rank LIMIT 1)
) ORDER BY c.oid), '[]')::text
FROM tree JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = c.relnamespace
"""
_MATCHED = """
n.nspname ~ {} AND c.relname ~ {} AND c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relpersistence <> 't'
AND n.nspname NOT IN ('pg_catalog', 'information_schema') AND c.relname !~ '^ottla_connect_'
"""
"""Wildcards match neither partitions nor views, nor the tables of sinks."""
_LABELS = """
WITH RECURSIVE parts AS (
    SELECT a.atttypid AS oid UNION SELECT part FROM parts JOIN pg_type t USING (oid), unnest(
        ARRAY[t.typelem, t.typbasetype] || ARRAY(SELECT rngsubtype FROM pg_range WHERE rngtypid = t.oid)
        || ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = t.typrelid AND attnum > 0)) part WHERE part >= 16384
)
SELECT coalesce(json_agg(json_build_array(oid::int8, label) ORDER BY oid), '[]') FROM (
    SELECT e.oid, e.enumlabel::text AS label FROM parts JOIN pg_enum e ON e.enumtypid = parts.oid
    UNION ALL SELECT t.oid, ARRAY(
        SELECT attnum FROM pg_attribute WHERE attrelid = t.typrelid AND attnum > 0 AND NOT attisdropped ORDER BY 1
    )::text FROM parts JOIN pg_type t USING (oid) WHERE t.typtype = 'c') labels
"""
_SCHEMAS = """
UNION ALL SELECT 2, s.oid::int8 + d.xmin::text::int8, NULL, false, up.oid FROM up
JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = up.oid AND d.refclassid = 'pg_namespace'::regclass
JOIN pg_publication_namespace s ON s.pnnspid = d.refobjid AND s.pnpubid = p.oid
"""
"""Finds a table's membership through FOR TABLES IN SCHEMA.

The id includes the xmin of the table's dependency on its schema, so it changes if the table leaves the schema and
returns.
"""
_TYPE = """
SELECT typname, typtype, typbasetype::int8, typtypmod,
    CASE WHEN typoutput = 'array_out'::regproc THEN typelem::int8 END, typdelim, format_type(oid, %s),
    format_type(oid, -1)
FROM pg_type WHERE oid = %s::int8::oid
"""


async def read_tables(
    session: SourceConnection, condition: sql.Composable, publication: str
) -> dict[int, CatalogTable]:
    """Return the tables that meet a condition, with their partitions and children, by OID."""
    is_15 = session.version >= 150_000
    statement = sql.SQL(_TABLES).format(
        condition=condition,
        publication=publication,
        labels=sql.SQL(_LABELS),
        lists=sql.SQL("r.prattrs::int2[], r.prqual IS NOT NULL" if is_15 else "NULL, false"),
        schemas=sql.SQL(_SCHEMAS if is_15 else ""),
    )
    found = msgspec.json.decode(await session.value(statement), type=list[CatalogTable])
    return {table.oid: table for table in found}


def any_of(patterns: Sequence[NamePattern]) -> sql.Composable:
    """Return the SQL condition with which ``read_tables`` selects the tables that match any of these patterns."""
    names = [each.names for each in patterns if each.names is not None]
    listed = "c.oid IN (SELECT c.oid FROM ROWS FROM (unnest({}::name[]), unnest({}::name[])) given(schema, name) "
    listed += "JOIN pg_namespace n ON nspname = schema JOIN pg_class c ON relnamespace = n.oid AND relname = name)"
    found = [sql.SQL(listed).format([name[0] for name in names], [name[1] for name in names])] if names else []
    wildcards = (each.parts for each in patterns if each.names is None)
    found += (sql.SQL(_MATCHED).format(f"^{schema}$", f"^{table}$") for schema, table in wildcards)
    return sql.SQL(" OR ").join(found)


def with_oid(oid: int) -> sql.Composable:
    """Return the SQL condition with which ``read_tables`` selects one table."""
    return sql.SQL("c.oid = {}::int8::oid").format(oid)


async def ancestors_of(session: SourceConnection, oid: int) -> list[int]:
    """Return the OIDs of the partitioned tables above a partition, at all levels."""
    statement = (
        "WITH RECURSIVE up AS (SELECT oid FROM pg_class WHERE oid = %s::int8::oid AND relispartition UNION "
        "SELECT inhparent FROM up JOIN pg_inherits ON inhrelid = up.oid) SELECT oid::int8 FROM up"
    )
    return [each for (each,) in await session.rows(statement, oid) if each != oid]


class TypeInfo(NamedTuple):
    """A PostgreSQL column type. A domain is resolved to its base type."""

    type: ColumnType
    portable: str  # a built-in type that can have its values, for the header ``ottla.table``
    cast: str  # its name in this database, without a length


TypesByOid = Mapping[tuple[int, int], TypeInfo]
"""Types by OID and modifier."""


class TypeCache:
    """A cache of the server's types. ``known`` has those that were loaded, by OID and modifier."""

    def __init__(self, session: SourceConnection) -> None:
        self._session = session
        self.known: dict[tuple[int, int], TypeInfo] = {}

    async def load(self, wanted: Iterable[tuple[int, int]]) -> None:
        """Add these types to ``known``. One that has been dropped counts as text."""
        for oid, modifier in wanted:
            await self._type(oid, modifier)

    async def _type(self, oid: int, modifier: int) -> TypeInfo:
        if (oid, modifier) not in self.known:
            self.known[oid, modifier] = await self._read(oid, modifier)
        return self.known[oid, modifier]

    async def _read(self, oid: int, modifier: int) -> TypeInfo:
        found = await self._session.row(_TYPE, modifier, oid)
        if found is None:
            return TypeInfo(ColumnType(TEXT, -1, "text", "b"), "text", "text")
        name, kind, base, base_modifier, element, delimiter, formatted, cast = found
        if kind == "d":
            info = await self._type(base, base_modifier)
            return info._replace(type=info.type._replace(is_domain=True))
        inner = None if element is None else await self._type(element, modifier)
        if oid >= FIRST_USER_OID:
            formatted = "text" if inner is None or inner.type.element else f"{inner.portable}[]"
        return TypeInfo(ColumnType(oid, modifier, name, kind, inner and inner.type, delimiter), formatted, cast)
