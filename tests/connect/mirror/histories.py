"""Random table definitions, and what applications, migrations and operators do to them.

A history is a list of steps. Every statement is valid whatever rows there are, so one that fails is the source's fault.
"""

import random
from dataclasses import dataclass, field, replace
from typing import NamedTuple

PRELUDE = """
CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('sad', 'ok', 'very "happy"'); CREATE TYPE pair AS (n int, t text);
CREATE DOMAIN document AS jsonb; CREATE DOMAIN flag AS boolean; CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE DOMAIN code AS varchar(20); CREATE SCHEMA "Shop 2"; CREATE SCHEMA work;
CREATE FUNCTION large(seed int) RETURNS text IMMUTABLE LANGUAGE sql
    AS 'SELECT string_agg(md5((seed + n)::text), '''') FROM generate_series(1, 150) n';
"""
TEXTS = [
    "",
    "plain",
    "Zoë 😀",
    'a "b" \\ c',
    "line\nbreak\r\t",
    "null",
    "NULL",
    "{1,2}",
    '["x"]',
    "100 %s",
    " pad ",
    "\\N",
    "007",
]
DOCUMENTS = ['{"a": [1.10, null]}', "null", '"text"', '"5"', "[]", "12345678901234567890.10", "true", '{"b": "ü\\n"}']
VALUES = {
    "smallint": ["0", "-32768", "7"],
    "int": ["0", "-1", "2147483647", "42"],
    "bigint": ["9007199254740993", "-9223372036854775808", "5"],
    "numeric": ["1.10", "123456789012345678901234567890.123456789", "NaN", "-0.000001", "100"],
    "numeric(12,2)": ["12.50", "-0.01", "9999999999.99"],
    "real": ["0.1", "NaN", "-Infinity", "1e20"],
    "float8": ["0.1", "1e300", "Infinity", "3", "0.30000000000000004"],
    "money": ["12.34", "-1000000.00"],
    "boolean": ["t", "f"],
    "text": TEXTS,
    "varchar(20)": TEXTS,
    "char(6)": ["ab", "abcdef", ""],
    "citext": ["Ann", "BOB"],
    "bytea": ["\\x", "\\x00ff10", "\\x6869"],
    "date": ["2026-12-26", "infinity", "0044-03-15 BC"],
    "time": ["00:00:00", "23:59:59.999999", "24:00:00"],
    "timestamp": ["2026-12-26 01:02:03.5", "-infinity", "0044-03-15 10:00 BC", "1969-12-31 23:59:59.999999"],
    "timestamptz": ["2026-03-29 02:30:00+01", "1900-01-01 00:00:00.000001+05:30", "infinity", "0044-03-15 10:00+00 BC"],
    "interval": ["1 year 2 mons -3 days 04:05:06.7", "0", "-1 day"],
    "uuid": ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "00000000-0000-0000-0000-000000000000"],
    "inet": ["10.0.0.1", "10.0.0.0/8", "::1"],
    "bit(3)": ["101", "000"],
    "json": [*DOCUMENTS, '{ "a":1,  "a":2 }'],
    "jsonb": DOCUMENTS,
    "document": DOCUMENTS,
    "flag": ["t", "f"],
    "positive": ["1", "99"],
    "code": ["A-1", ""],
    "mood": ["sad", "ok"],
    "pair": ['(1,"a b")', "(,)"],
    "int[]": ["{}", "{1,NULL,3}", "{{1,2},{3,4}}"],
    "text[]": ['{"a,b","",NULL,"NULL"}', '{"\\"q\\""}'],
    "int4range": ["[1,5)", "empty", "(,3)"],
    "point": ["(1.5,-2)"],
}
KEYS = {
    "int": "{}",
    "bigint": "9007199254740990 + {}",
    "text": """(ARRAY['', '{{"a": ', '["', 'Zoë ', '0', ' '])[1 + {0} % 6] || {0}""",
    "varchar(20)": "'k.' || {}",
    "char(6)": "{}::text",
    "citext": "(ARRAY['a', 'B', 'c'])[1 + {0} % 3] || {0}",
    "numeric(12,2)": "{} / 4.0",
    "uuid": "md5({}::text)",
    "date": "date '2026-12-01' + {}",
    "timestamptz": "timestamptz '2026-10-25 00:00+02' + {} * interval '30.25 minutes'",
    "bytea": "int4send({})",
    "inet": "inet '10.0.0.0' + {}",
    "jsonb": "jsonb_build_object('n', {})",
    "positive": "{} + 1",
}
"""For each type of keys, an expression that gives a different value for each number."""
NAMES = [
    "name",
    "r",
    "t",
    "doc",
    "growth %",
    "%s",
    'say "hi"',
    "it's",
    "Order",
    "select",
    "größe",
    "a.b",
    "before",
    "k0",
]
NAMES += ["{x}", "total", "op", "back\\slash", "$1", "n"]
TABLES = [("public", "orders"), ("public", "User"), ("Shop 2", "order items"), ("public", "100%"), ("public", "a.b")]
WIDER = {"smallint": "int", "int": "bigint", "varchar(20)": "text", "numeric(12,2)": "numeric", "date": "text"}
KEYS_MAX = 24
REFUSED = {
    "no primary key": "(id int, note text)",
    "DEFERRABLE": "(id int PRIMARY KEY DEFERRABLE, note text)",
    "does not log the primary keys": "(id int PRIMARY KEY, note text); ALTER TABLE odd REPLICA IDENTITY NOTHING",
    "odd_old has no primary key": "(id int PRIMARY KEY, note text); CREATE TABLE odd_old () INHERITS (odd)",
}
"""Tables that are not ordinary, by the cause with which the source must stop."""


class Step(NamedTuple):
    """``sql``; ``pause`` or ``settle``; ``restart`` or ``crash`` of the server; ``stop`` or ``start`` of a task."""

    kind: str
    text: str = ""


def quoted(name):
    return '"' + name.replace('"', '""') + '"'


def literal(text):
    return "'" + text.replace("'", "''") + "'"


@dataclass(frozen=True)
class Column:
    name: str
    type: str
    rest: str = ""  # of its definition
    is_large: bool = False
    is_computed: bool = False  # a generated or identity column

    def __str__(self):
        return f"{quoted(self.name)} {self.type} {self.rest}"


@dataclass
class Table:
    schema: str
    name: str
    columns: list[Column]
    key: list[str]
    included: list[str]
    is_full: bool
    partitions: dict[int, str] = field(default_factory=dict)  # by the value of the column "part"

    def __str__(self):
        return f"{quoted(self.schema)}.{quoted(self.name)}"

    @property
    def values(self):
        return [each for each in self.columns if each.name not in self.key and not each.is_computed]

    def definition(self, name=None):
        included = f" INCLUDE ({', '.join(map(quoted, self.included))})" if self.included else ""
        key = f"PRIMARY KEY ({', '.join(map(quoted, self.key))}){included}"
        return f"CREATE TABLE {name or self} ({', '.join(map(str, self.columns))}, {key})"


class History:
    """``setup`` runs before the connectors start. ``copies`` creates the tables of the copy, unless the sinks do."""

    def __init__(self, seed):
        rng = self._rng = random.Random(seed)
        self._numbers = iter(range(1, 10_000))
        self.migrates = rng.random() < 0.6
        self.refused = rng.choice(list(REFUSED)) if rng.random() < 0.04 else None
        self.source = {
            "format": rng.choice(["rows", "rows", "debezium"]),
            "unchanged_columns": rng.choice(["auto", "auto", "read", "omit"]),
            "generated_columns": rng.random() < 0.3,
        }
        self.is_via_root = rng.random() < 0.5
        self.has_publication = not self.refused and rng.random() < 0.25  # an administrator's
        self.partitions = rng.choice([1, 3, 3])
        self.setup = [PRELUDE]
        self.tables = [self._table(*name) for name in rng.sample(TABLES, rng.choice([1, 1, 2]))]
        self.copies = [] if self.migrates or rng.random() < 0.3 else [each.definition() for each in self.tables]
        for table in self.tables:
            self.setup += [self._created(table), *(self._insert(table) for _ in range(rng.randrange(5)))]
        self.steps = [step for _ in range(rng.randrange(10, 45)) for step in self._step()]
        if self.refused:
            self.setup.append(f"CREATE TABLE odd {REFUSED[self.refused]}")

    # --- definitions --------------------------------------------------------------------------------------------------

    def _table(self, schema, name):
        rng = self._rng
        names = rng.sample(NAMES, 10)
        key = [Column(names.pop(), rng.choice(["int", *KEYS])) for _ in range(rng.choice([1, 1, 2, 3]))]
        values = [self._column(names.pop()) for _ in range(rng.randrange(5))]
        more = [Column("body", "text", rng.choice(["", "NOT NULL"]), is_large=True)] if rng.random() < 0.5 else []
        if rng.random() < 0.25:
            more += [
                Column("base", "int"),
                Column("twice", "numeric", "GENERATED ALWAYS AS (base * 2.0) STORED", False, True),
            ]
        is_partitioned = rng.random() < 0.35
        if is_partitioned:
            key.append(Column("part", "int"))
        elif rng.random() < 0.25:
            more.append(Column("serial", "bigint", "GENERATED ALWAYS AS IDENTITY", is_computed=True))
        columns = [*key, *values, *more]
        rng.shuffle(columns)
        included = [values[0].name] if values and rng.random() < 0.2 else []
        table = Table(schema, name, columns, [each.name for each in key], included, rng.random() < 0.25)
        if is_partitioned:
            table.partitions = dict.fromkeys(range(2), "")
        return table

    def _column(self, name):
        return Column(name, self._rng.choice(list(VALUES)), self._rng.choice(["", "", "NOT NULL"]))

    def _created(self, table):
        if not table.partitions:
            return table.definition() + self._identity(table, table)
        made = [f"{table.definition()} PARTITION BY LIST (part)"]
        return "; ".join([*made, *(self._partition(table, number) for number in list(table.partitions))])

    def _identity(self, table, name):
        return f"; ALTER TABLE {name} REPLICA IDENTITY FULL" if table.is_full else ""

    def _partition(self, table, number, *, has_rows=False):
        """Create a partition, or attach a table whose columns have another order."""
        name = table.partitions[number] = f"work.part_{next(self._numbers)}"
        if not has_rows and self._rng.random() < 0.6:
            return f"CREATE TABLE {name} PARTITION OF {table} FOR VALUES IN ({number})" + self._identity(table, name)
        shuffled = replace(table, columns=self._rng.sample(table.columns, len(table.columns)))
        filled = [self._insert(table, into=name, part=number)] if has_rows else []
        attached = f"ALTER TABLE {table} ATTACH PARTITION {name} FOR VALUES IN ({number})"
        return "; ".join([shuffled.definition(name) + self._identity(table, name), *filled, attached])

    # --- changes ------------------------------------------------------------------------------------------------------

    def _value(self, column):
        rng = self._rng
        if "NOT NULL" not in column.rest and rng.random() < 0.2:
            return f"NULL::{column.type}"
        if column.is_large:
            return f"large({rng.randrange(99)})" if rng.random() < 0.8 else "'small'"
        return f"{literal(rng.choice(VALUES[column.type]))}::{column.type}"

    def _key(self, table, part=None):
        """Return the values of a random key, by column."""
        types = {each.name: each.type for each in table.columns}
        count = KEYS_MAX if len(table.key) == 1 else 4
        key = {name: f"({KEYS[types[name]].format(self._rng.randrange(count))})::{types[name]}" for name in table.key}
        if table.partitions:
            key["part"] = str(self._rng.choice(list(table.partitions)) if part is None else part)
        return key

    def _insert(self, table, into=None, part=None):
        rows = [
            [*self._key(table, part).values(), *map(self._value, table.values)]
            for _ in range(self._rng.choice([1, 3, 20]))
        ]
        names = ", ".join(map(quoted, [*table.key, *(each.name for each in table.values)]))
        listed = ", ".join(f"({', '.join(row)})" for row in rows)
        return f"INSERT INTO {into or table} ({names}) VALUES {listed} ON CONFLICT DO NOTHING"

    def _some(self, table):
        key = f"ROW({', '.join(map(quoted, table.key))})::text"
        return f"abs(hashtext({key}) % {self._rng.choice([1, 3, 7])}) = 0"

    def _change(self, table):
        rng, kind = self._rng, self._rng.random()
        if kind < 0.35:
            return self._insert(table)
        if kind < 0.5:
            return f"DELETE FROM {table} WHERE {self._some(table)} AND random() < 0.6"
        if kind < 0.75 and table.values:
            columns = rng.sample(table.values, rng.randint(1, min(2, len(table.values))))
            assigned = ", ".join(f"{quoted(each.name)} = {self._value(each)}" for each in columns)
            return f"UPDATE {table} SET {assigned} WHERE {self._some(table)}"
        if kind < 0.9 and (
            loose := [each for each in table.columns if each.name in table.key and each.type == "citext"]
        ):
            name = quoted(loose[0].name)  # an equal key with another text
            return f"UPDATE {table} SET {name} = {rng.choice(['upper', 'lower'])}({name}) WHERE {self._some(table)}"
        names, new = ", ".join(map(quoted, table.key)), ", ".join(self._key(table).values())
        one = f"SELECT {names} FROM {table} ORDER BY random() LIMIT 1"
        is_free = f"NOT EXISTS (SELECT FROM {table} WHERE ({names}) = ({new}))"
        return f"UPDATE {table} SET ({names}) = ROW({new}) WHERE ({names}) IN ({one}) AND {is_free}"

    def _step(self):
        rng, kind, table = self._rng, self._rng.random(), self._rng.choice(self.tables)
        if kind < 0.5:
            parts = [self._change(rng.choice(self.tables)) for _ in range(rng.choice([1, 1, 4]))]
            undone = f"SAVEPOINT s; {self._change(table)}; ROLLBACK TO s"
            return [Step("sql", "; ".join(["BEGIN", *parts, *[undone] * (rng.random() < 0.1), "COMMIT"]))]
        if kind < 0.56:
            emptied = rng.choice([table, *table.partitions.values()])
            return [Step("sql", "; ".join([f"TRUNCATE {emptied}", *[self._insert(table)] * rng.randrange(2)]))]
        if kind < 0.72:
            migration = self._migration(table) if self.migrates else self._maintenance(table)
            more = [self._change(table)] if rng.random() < 0.3 and "VACUUM" not in migration else []
            return [Step("sql", "; ".join([migration, *more]))]
        if kind < 0.84:
            return [Step(rng.choice(["pause", "pause", "settle"]))]
        if kind < 0.985:
            return [Step(rng.choice(["stop", "start", "start"]), rng.choice(["source", "postgres", "sqlite"]))]
        return [Step(rng.choice(["restart", "crash"]))]

    # --- migrations ---------------------------------------------------------------------------------------------------

    def _maintenance(self, table):
        """Return a statement that leaves the columns alone."""
        rng, kind = self._rng, self._rng.random()
        if table.partitions and kind < 0.4:
            return self._partition(table, max(table.partitions) + 1, has_rows=rng.random() < 0.5)
        if len(table.partitions) > 1 and kind < 0.6:
            name = table.partitions.pop(rng.choice(list(table.partitions)))
            return rng.choice([f"DROP TABLE {name}", f"ALTER TABLE {table} DETACH PARTITION {name}"])
        if kind < 0.8 and not table.partitions and not self.has_publication:
            fresh, names = (
                f"work.t_{next(self._numbers)}",
                [each.name for each in table.columns if "STORED" not in each.rest],
            )
            listed = ", ".join(map(quoted, names))
            rows, schema = f"SELECT {listed} FROM {table} WHERE {self._some(table)}", quoted(table.schema)
            return (
                f"{table.definition(fresh)}{self._identity(table, fresh)}; "
                f"INSERT INTO {fresh} ({listed}) OVERRIDING SYSTEM VALUE {rows}; DROP TABLE {table}; "
                f"ALTER TABLE {fresh} SET SCHEMA {schema}; "
                f"ALTER TABLE {schema}.{fresh.removeprefix('work.')} RENAME TO {quoted(table.name)}"
            )
        return f"VACUUM FULL {table}"

    def _migration(self, table):
        rng, kind = self._rng, self._rng.random()
        free = [name for name in NAMES if name not in {each.name for each in table.columns}]
        loose = [each for each in table.values if each.name not in ("base", *table.included)]
        if kind < 0.25:
            column = self._column(rng.choice(free))
            has_default = column.rest or rng.random() < 0.5
            table.columns.append(column)
            default = f"DEFAULT {self._value(replace(column, rest='NOT NULL'))}" if has_default else ""
            return f"ALTER TABLE {table} ADD {column} {default}"
        if kind < 0.35 and loose:
            table.columns.remove(column := rng.choice(loose))
            return f"ALTER TABLE {table} DROP {quoted(column.name)}"
        if kind < 0.5 and (
            named := [*loose, *(each for each in table.columns if each.name in set(table.key) - {"part"})]
        ):
            column, name = rng.choice(named), rng.choice(free)
            self._replace(table, column, name=name)
            table.key = [name if each == column.name else each for each in table.key]
            return f"ALTER TABLE {table} RENAME {quoted(column.name)} TO {quoted(name)}"
        if kind < 0.62 and (narrow := [each for each in loose if each.type in WIDER]):
            column = rng.choice(narrow)
            self._replace(table, column, type=WIDER[column.type])
            return f"ALTER TABLE {table} ALTER {quoted(column.name)} TYPE {WIDER[column.type]}"
        if kind < 0.7 and loose:
            column = rng.choice(loose)
            using = self._value(replace(column, rest="NOT NULL"))
            return f"ALTER TABLE {table} ALTER {quoted(column.name)} TYPE {column.type} USING {using}"
        if kind < 0.78 and len(table.key) < 4:
            column = Column(rng.choice(free), "int", "NOT NULL")
            table.columns.append(column)
            table.key.append(column.name)
            constraint = (
                f"SELECT conname FROM pg_constraint WHERE conrelid = {literal(str(table))}::regclass AND contype = 'p'"
            )
            table.included = []
            dropped = f"{literal(f'ALTER TABLE {table} DROP CONSTRAINT ')} || quote_ident(({constraint}))"
            added = f"ADD {column} DEFAULT 1, ADD PRIMARY KEY ({', '.join(map(quoted, table.key))})"
            return f"DO $do$ BEGIN EXECUTE {dropped}; END $do$; ALTER TABLE {table} {added}"
        if kind < 0.82 and not table.partitions:
            table.is_full = not table.is_full
            return f"ALTER TABLE {table} REPLICA IDENTITY {'FULL' if table.is_full else 'DEFAULT'}"
        return self._maintenance(table)

    def _replace(self, table, column, **changed):
        table.columns[table.columns.index(column)] = replace(column, **changed)
