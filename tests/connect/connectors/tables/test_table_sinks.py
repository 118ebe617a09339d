"""The sinks for PostgreSQL and SQLite make an exact copy. Most tests run against both."""

import asyncio
import random
import sqlite3
from contextlib import closing

import pytest

from ottla.connect import Record
from ottla.connect.connectors.sqlite import SqliteSource
from ottla.connect.model import Bad, DestinationError
from ottla.connect.settings import configured
from ottla.connect.tasks.calls import call
from ottla.connect.tasks.encoding import encoded
from tests.client.time_limit import limited
from tests.connect.connectors.tables.copies import PEOPLE, copy, lite, person, pg, record, truncate

__all__ = ["copy", "lite", "pg"]  # fixtures


# Keys


@pytest.mark.parametrize("definition", ["person int, team int", "team int, person int"])
@pytest.mark.parametrize("columns", [{"person": "integer", "team": "integer"}, None])
@limited
async def test_a_tombstone_deletes_its_own_row_in_any_order_of_columns(copy, definition, columns):
    await copy.sql(f"CREATE TABLE things ({definition}, PRIMARY KEY (team, person))")
    names = ("person", "team")
    await copy.write(*(record([str(a), str(b)], {"person": a, "team": b}, columns, names) for a, b in ((1, 2), (2, 1))))
    await copy.write(record(["1", "2"], None, columns, names))
    assert await copy.rows("person, team") == [(2, 1)]


@limited
async def test_the_order_of_a_key_without_names_is_not_guessed(copy):
    await copy.sql("CREATE TABLE things (a int, b int, PRIMARY KEY (a, b)); INSERT INTO things VALUES (1, 2), (2, 1)")
    with pytest.raises(DestinationError, match="Set key_columns"):
        await copy.write(record(["1", "2"], None))
    await copy.write(record(["1", "2"], None), key_columns="b, a")
    assert await copy.rows() == [(1, 2)]
    await copy.write(record({"b": 2, "a": 1}, None))
    assert await copy.rows() == []


@pytest.mark.parametrize(
    ("kind", "key", "value"),
    [
        ("text", '{"id": "x"}', '{"id": "x"}'),
        ("text", "[1]", "[1]"),
        ("text", "", ""),
        ("jsonb", '{"id": 1}', {"id": 1}),
        ("jsonb", '"x"', "x"),
        ("bytea", "\\x00ff", "\\x00ff"),
        ("boolean", "t", True),
        ("numeric", "1.5", 1.5),
        ("numeric", "NaN", "NaN"),
        ("double precision", "1e+100", 1e100),
        ("integer[]", "{1,2}", "{1,2}"),
        ("character(3)", "a  ", "a  "),
        ("timestamp with time zone", "2026-01-02 03:04:05+00", "2026-01-02T03:04:05+00:00"),
        ("timestamp without time zone", "0044-03-15 00:00:00 BC", "0044-03-15T00:00:00 BC"),
    ],
)
@limited
async def test_a_key_of_any_type_finds_its_row(copy, kind, key, value):
    columns = {"id": kind, "n": "integer"}
    for number in (1, 2):
        await copy.write(record(key, {"id": value, "n": number}, columns), create=True)
        assert await copy.rows("n") == [(number,)]
    await copy.write(record(key, None, columns))
    assert await copy.rows() == []


@pytest.mark.parametrize(
    ("kind", "key", "value"),
    [
        ("TEXT", "2026-01-02 03:04:05+00", "2026-01-02T03:04:05+00:00"),
        ("INT", "t", True),
        ("", "5", 5),
        ("TEXT", "{a", "{a"),
    ],
)
@limited
async def test_a_key_without_headers_finds_its_row_in_sqlite(lite, kind, key, value):
    await lite.sql(f"CREATE TABLE things (id {kind} PRIMARY KEY); INSERT INTO things VALUES ('other')")
    await lite.write(record(key, {"id": value}))
    await lite.write(record(key, None))
    assert await lite.rows() == [("other",)]


@pytest.mark.parametrize(
    ("kind", "old", "new"),
    [
        ("numeric", "1.0", "1.00"),
        ("citext", '"Ann"', '"ann"'),
        ("bpchar", '"a"', '"a "'),
        ("numeric[]", '"{1}"', '"{1.0}"'),
        ("numrange", '"[1,2)"', '"[1.0,2)"'),
        ("nummultirange", '"{[1,2)}"', '"{[1.0,2)}"'),
        ("pair", '"(1,2)"', '"(1.0,2)"'),
    ],
)
@limited
async def test_the_tombstone_of_an_equal_key_leaves_its_successor(pg, kind, old, new):
    await pg.sql("CREATE EXTENSION citext; CREATE TYPE pair AS (a numeric, b int)")
    await pg.sql(f"CREATE TABLE things (id {kind} PRIMARY KEY)")
    columns = {"id": kind.replace("citext", "text").replace("pair", "text")}
    await pg.write(record(old.strip('"'), f'{{"id":{old}}}'.encode(), columns))
    await pg.write(record(new.strip('"'), f'{{"id":{new}}}'.encode(), columns, partition=1))
    await pg.write(record(old.strip('"'), None, columns))
    assert await pg.rows("concat(id)") == [(new.strip('"'),)]
    await pg.write(record(new.strip('"'), None, columns, partition=1))
    assert await pg.rows() == []


@pytest.mark.parametrize(
    ("definition", "new"),
    [
        ("ID text COLLATE NOCASE PRIMARY KEY, v int", "ann"),
        ("id text, v int, PRIMARY KEY (id COLLATE NOCASE)", "ann"),
        ("id text COLLATE 'rtrim', v int", "Ann "),
    ],
)
@limited
async def test_the_tombstone_of_a_key_that_is_equal_by_collation_leaves_its_successor(lite, definition, new):
    await lite.sql(f"CREATE TABLE things ({definition})")
    columns = {"id": "text", "v": "integer"}
    await lite.write(record("Ann", {"id": "Ann", "v": 1}, columns))
    await lite.write(record(new, {"id": new, "v": 2}, columns, partition=1))
    await lite.write(record("Ann", None, columns))
    assert await lite.rows() == [(new, 2)]
    await lite.write(record(new, {"id": new, "v": 3}, columns, partition=1))
    assert await lite.rows() == [(new, 3)]
    await lite.write(record(new, None, columns, partition=1))
    assert await lite.rows() == []


@limited
async def test_rows_are_matched_by_the_key_of_the_record_if_the_copy_has_another(copy):
    await copy.sql("CREATE TABLE things (id int, name text PRIMARY KEY)")
    await copy.write(person(1, "a"), person(2, "b"))
    await copy.write(person(1, "c"), record(2, None, PEOPLE))
    assert await copy.rows() == [(1, "c")]


@limited
async def test_rows_that_share_the_key_of_their_records_are_all_written(copy):
    await copy.sql("CREATE TABLE things (id int PRIMARY KEY, name text)")
    await copy.write(*(record("ann", {"id": number, "name": "ann"}) for number in (1, 2)))
    assert await copy.rows("id") == [(1,), (2,)]


# Columns and values


@limited
async def test_any_name_is_a_name(copy):
    columns = dict.fromkeys(["r", "n", "t", "c0", "growth %", "%s", 'a"b', "a.b", "Upper", "?", "back\\slash"], "text")
    for names in (["r", "growth %"], columns):  # the first ones allow COPY
        table, some = f'O"d.d %s {len(names)}', dict.fromkeys(names, "text")
        for value in ("a", "b"):
            rows = [record(key, dict.fromkeys(some, value) | {"r": key}, some, ["r"], table=table) for key in "xy"]
            await copy.write(*rows, table="{table}", create=True)
        await copy.write(record("x", None, some, ["r"], table=table), table="{table}")
        assert await copy.rows(table=f'"O""d.d %s {len(names)}"') == [("y", *"b" * (len(names) - 1))]


@limited
async def test_identity_generated_included_and_domain_columns_of_a_partitioned_copy(pg):
    await pg.sql(
        "CREATE DOMAIN document AS jsonb NOT NULL; CREATE TABLE things (id int GENERATED ALWAYS AS IDENTITY, "
        "serial int GENERATED ALWAYS AS IDENTITY, v document, twice int GENERATED ALWAYS AS (id * 2) STORED, "
        "own text DEFAULT 'new', PRIMARY KEY (id) INCLUDE (v)) PARTITION BY RANGE (id); "
        "CREATE TABLE low PARTITION OF things FOR VALUES FROM (0) TO (100)"
    )
    columns = {"id": "integer", "serial": "integer", "v": "jsonb", "twice": "integer"}

    def row(number, serial, value):
        more = [("ottla.nulls", b'["v"]')] * (value is None)
        return record(number, {"id": number, "serial": serial, "v": value, "twice": 0}, columns, more=more)

    await pg.write(row(5, 50, {}), row(6, 60, 1), row(7, 70, 1))
    await pg.sql("UPDATE things SET own = 'mine'")
    await pg.write(row(5, 51, None), row(6, 60, "text"), record(7, None, columns))
    assert await pg.rows("id, serial, v::text, twice, own") == [
        (5, 51, "null", 10, "mine"),
        (6, 60, '"text"', 12, "mine"),
    ]
    with pytest.raises(DestinationError, match="Create a partition"):
        await pg.write(row(100, 1, 1))


@limited
async def test_values_keep_their_digits_and_bytes(copy):
    columns = {"id": "integer", "n": "numeric", "b": "bytea", "j": "json", "k": "jsonb", "l": "jsonb"}
    value = rb'{"id":1,"n":12345678901234567890.10,"b":"\\x00ff","j":{"a":  1.0},"k":null,"l":null}'
    await copy.write(record(1, value, columns, more=[("ottla.nulls", b'["k"]')]), create=True)
    found = await copy.rows("CAST(n AS text), b, CAST(j AS text), CAST(k AS text), l")
    assert found == [("12345678901234567890.10", b"\0\xff", '{"a":  1.0}', "null", None)]


@limited
async def test_a_record_that_lacks_a_column_updates_and_never_inserts(copy):
    await copy.sql("CREATE TABLE things (id int PRIMARY KEY, name text, body text NOT NULL)")
    columns = PEOPLE | {"body": "text"}
    await copy.write(record(1, {"id": 1, "name": "a", "body": "large"}, columns))
    for each, name in ((columns, "b"), (None, "c")):
        await copy.write(record(1, {"id": 1, "name": name}, each))
        assert await copy.rows() == [(1, name, "large")]
    with pytest.raises(Bad, match="it lacks name"):
        await copy.write(record(2, {"id": 2, "body": "x"}, columns))
    obsolete = [record(n, {"id": n, "name": "d"}, columns, more=[("ottla.obsolete", b"")]) for n in (1, 2)]
    assert (await copy.write(*obsolete)).skipped == {"obsolete": 1}
    assert await copy.rows() == [(1, "d", "large")]


@pytest.mark.parametrize(
    ("narrow", "declared", "fits", "value"),
    [
        ("numeric(10,2)", "numeric", 1.25, 1.255),
        ("varchar(2)", "text", "ab", "ab  "),
        ("real", "double precision", 0.1, 0.123456789012),
        ("timestamp(0)", "timestamp without time zone", "2026-01-01T00:00:01", "2026-01-01T00:00:00.5"),
        ("date", "timestamp without time zone", "2026-01-01T00:00:00", "2026-01-01T10:00:00"),
        ("int", "bigint", 1, 2**40),
    ],
)
@limited
async def test_a_narrow_column_holds_the_sink_or_is_widened(pg, narrow, declared, fits, value):
    await pg.sql(f"CREATE TABLE things (id int PRIMARY KEY, v {narrow})")
    columns = {"id": "integer", "v": declared}
    await pg.write(record(1, {"id": 1, "v": fits}, columns))
    with pytest.raises(DestinationError, match="add_columns"):
        await pg.write(record(1, {"id": 1, "v": value}, columns))
    await pg.write(record(1, {"id": 1, "v": value}, columns), add_columns=True)
    assert await pg.rows("to_json(v)") == [(value,)]


@limited
async def test_the_loss_of_leading_zeros_is_logged(pg, caplog):
    await pg.sql("CREATE TABLE things (id int PRIMARY KEY, zip numeric)")
    await pg.write(record(2, {"id": 2, "zip": "0.5"}))
    assert "leading zeros" not in caplog.text
    await pg.write(*(record(n, {"id": n, "zip": "01067"}) for n in range(3, 300)), add_columns=True)
    assert "things.zip is numeric, which drops the leading zeros" in caplog.text


@limited
async def test_a_value_that_its_column_would_round_holds_the_sink(copy):
    await copy.sql("CREATE TABLE things (id int PRIMARY KEY, v numeric(30,2))")
    value = b'{"id":1,"v":0.12345678901234567890123}'
    with pytest.raises(DestinationError, match="rounds or cuts"):
        await copy.write(record(1, value))
    with pytest.raises(DestinationError, match="rounds or cuts"):
        await copy.write(record(1, value, {"id": "integer", "v": "numeric"}))


@limited
async def test_a_table_of_sqlite_is_copied_with_its_blobs_and_generated_columns(copy, tmp_path):
    with closing(sqlite3.connect(tmp_path / "source.db")) as database:
        database.executescript(
            "CREATE TABLE things (id BLOB PRIMARY KEY, r REAL, t TEXT, b BLOB, twice INT AS (length(id) * 2));"
            "INSERT INTO things VALUES (x'00ff', 9e999, 'AP8=', x'01'), (x'', 0.1, '007', NULL)"
        )
    source = configured(SqliteSource, {"file": str(tmp_path / "source.db"), "tables": "things", "append_only": True})
    source.open()
    (records,) = source.read("things", None)
    await copy.write(*(Record("t", encoded(r.value), encoded(r.key), r.headers) for r in records), create=True)
    assert await copy.rows() == [(b"", 0.1, "007", None, 0), (b"\0\xff", float("inf"), "AP8=", b"\1", 4)]


# Constraints between rows


@pytest.mark.parametrize("seed", range(3))
@limited
async def test_unique_values_are_exchanged_across_partitions_and_batches(copy, seed):
    await copy.sql("CREATE TABLE things (id int PRIMARY KEY, name text NOT NULL UNIQUE, own int)")
    rng, names = random.Random(seed), [f"g{n}" for n in range(12)]
    await copy.write(*(person(n, name, partition=n % 3) for n, name in enumerate(names)))
    await copy.sql("UPDATE things SET own = id")
    queues = [[], [], []]
    for _ in range(2):
        rng.shuffle(names)
        for n, name in enumerate(names):
            queues[n % 3].append(person(n, name, partition=n % 3))
    while queues := [queue for queue in queues if queue]:
        queue = rng.choice(queues)
        writer = await copy.write(*(queue.pop(0) for _ in range(min(len(queue), rng.randint(1, 4)))))
        assert len(await copy.rows()) == 12
    assert await copy.rows() == sorted(((n, name, n) for n, name in enumerate(names)), key=repr)
    assert not writer.pending
    assert await copy.rows(table="ottla_connect_pending") == []


@limited
async def test_a_child_waits_for_a_parent_that_another_program_writes(pg, monkeypatch):
    monkeypatch.setattr("ottla.connect.connectors.postgres.sink.RETRY_S", 0.01)
    await pg.sql(
        "CREATE TABLE parents (name text PRIMARY KEY); "
        "CREATE TABLE things (id int PRIMARY KEY, name text REFERENCES parents DEFERRABLE INITIALLY DEFERRED)"
    )
    await pg.write(person(1, "a"), person(2, "b"), person(3, None))
    await pg.write(record(2, None, PEOPLE))
    assert await pg.rows() == [(3, None)]
    await pg.sql("INSERT INTO parents VALUES ('a'), ('b')")
    sink = await pg.open()
    while await pg.rows(table="ottla_connect_pending"):
        await asyncio.sleep(0.01)
    await sink.close()
    assert await pg.rows() == [(1, "a"), (3, None)]


@limited
async def test_rows_that_children_refer_to_are_exchanged_and_truncated(pg):
    await pg.sql(
        "CREATE TABLE things (id int PRIMARY KEY, name text UNIQUE); CREATE TABLE kids (id int REFERENCES things)"
    )
    await pg.write(person(1, "a"), person(2, "b"), person(3, "c"))
    await pg.sql("INSERT INTO kids VALUES (1), (2)")
    await pg.write(person(1, "b"), person(2, "a"))
    await pg.write(truncate(5))
    assert await pg.rows() == [(1, "b"), (2, "a")]
    await pg.sql("DELETE FROM kids WHERE id = 2")
    await pg.write(person(1, "new", generation=5, truncated=True))
    assert await pg.rows() == [(1, "new")]


# Generations


@limited
async def test_a_new_generation_replaces_the_rows_of_all_partitions(copy, caplog):
    await copy.sql("CREATE TABLE things (id int PRIMARY KEY, name text); INSERT INTO things VALUES (9, 'mine')")
    await copy.write(person(1, "old", generation=3))
    assert len(await copy.rows()) == 2, "a first copy deletes nothing"
    await copy.write(person(2, "old", generation=3), person(3, "new", generation=7, truncated=True, partition=1, at=50))
    late = [person(4, "old", generation=3), record(3, None, PEOPLE, generation=3), truncate(7)]
    plain = [record(n, {"id": n, "name": "plain"}, at=at, partition=2) for n, at in ((5, 50), (6, 51))]
    assert (await copy.write(*late, *plain)).skipped == {"superseded": 3}
    assert "skipped 3 superseded records" in caplog.text
    assert await copy.rows() == [(3, "new"), (6, "plain")]
    await copy.write(person(7, "copied again", generation=8))
    assert await copy.rows("id") == [(7,)]


@pytest.mark.parametrize("other", [{"topic": "u", "table": "more"}, {"source": "second"}])
@limited
async def test_a_truncate_never_deletes_the_rows_of_another_origin(copy, other, caplog):
    await copy.write(person(1, "a"), person(2, "b", **other), create=True)
    with pytest.raises(DestinationError, match='truncate = "skip"'):
        await copy.write(truncate(5))
    await copy.write(truncate(5), person(3, "c", partition=1), truncate="skip")
    assert "keeps its rows" in caplog.text
    assert await copy.rows("id") == [(1,), (2,), (3,)]


@limited
async def test_two_processes_agree_about_a_generation(pg):
    await pg.write(person(0, "old"), create=True)
    first, second = await pg.open(), await pg.open()
    for generation in range(1, 15):
        old = pg.batch(*(person(n, "old", generation=generation - 1, partition=1) for n in range(200)))
        await asyncio.gather(second.write(old), first.write(pg.batch(truncate(generation))))
        assert await pg.rows() == []
    await first.close()
    await second.close()


# Definitions


@limited
async def test_what_the_destination_lacks_holds_the_sink(copy):
    with pytest.raises(DestinationError, match=r"there is no table things. Create it, or set create = true"):
        await copy.write(person(1, "a"))
    await copy.sql("CREATE TABLE things (id int PRIMARY KEY)")
    with pytest.raises(DestinationError, match="things has no column name text"):
        await copy.write(person(1, "a"))
    with pytest.raises(DestinationError, match=r"no header ottla\.table"):
        await copy.write(record(1, {"id": 1}), table="{table}")
    with pytest.raises(DestinationError, match="cannot be written to"):
        await copy.write(person(1, "a", table="ottla_connect_offsets"), table="{table}")
    assert await copy.offsets() == {}


@limited
async def test_the_copy_follows_added_dropped_and_retyped_columns(copy):
    await copy.sql(
        "CREATE TABLE things (id integer PRIMARY KEY, -- a comment, (with a comma\n"
        "gone text CONSTRAINT needed NOT NULL, v int CHECK (id > 0)); CREATE INDEX by_v ON things (v)"
    )
    old, new = {"id": "integer", "gone": "text", "v": "integer"}, {"id": "bigint", "v": "text", "more": "boolean"}
    await copy.write(record(1, {"id": 1, "gone": "kept", "v": 1}, old))
    records = [
        record(2**40, {"id": 2**40, "v": "007", "more": True}, new),
        record(2, {"id": 2, "gone": "late", "v": 2}, old, partition=1),
        record(1, {"id": 1, "v": "one", "more": False}, new),
    ]
    await copy.write(*records, add_columns=True)
    assert await copy.rows() == [(1, "kept", "one", False), (2**40, None, "007", True), (2, "late", "2", None)]
    await copy.sql("DROP INDEX by_v")
    assert await copy.offsets() == {("t", 0): 3, ("t", 1): 1}, "it is still the same table"


@limited
async def test_the_copy_follows_a_new_primary_key_and_a_renamed_one(copy):
    await copy.write(person(1, "a"), create=True)
    rows = [record(name, {"id": 1, "name": name}, PEOPLE, ["name"], generation=2, truncated=True) for name in "bc"]
    with pytest.raises(DestinationError, match="has changed from id to name"):
        await copy.write(*rows)
    await copy.write(*rows, person(5, "late", partition=1), add_columns=True)
    columns = {"id": "integer", "title": "text"}
    renamed = record("b", {"id": None, "title": "b"}, columns, ["title"], generation=2, truncated=True)
    await copy.write(renamed, add_columns=True)
    assert await copy.rows("id, title") == [(1, "c"), (None, "b")]


@limited
async def test_records_from_before_and_after_renaming_the_key_may_alternate(copy):
    await copy.write(person(1, "a"), record(1, None, PEOPLE), create=True)
    columns = {"number": "integer", "name": "text"}
    for n in (2, 4):
        renamed = record(n, {"number": n, "name": "new"}, columns, ["number"], partition=2)
        await copy.write(*[person(3, "old", partition=1)] * (n == 4), renamed, add_columns=True)
    assert await copy.rows("number, name") == [(2, "new"), (3, "old"), (4, "new")]


@limited
async def test_records_without_types_create_columns_that_lose_nothing(copy):
    settings = {"table": "{topic}", "create": True, "add_columns": True}
    with pytest.raises(DestinationError, match="Set key_columns"):
        await copy.write(record(1, {"id": 1}), **settings)
    values = b'{"id":1,"a":null,"b":"007"}', b'{"id":2,"a":0.12345678901234567890123,"b":"x"}', b'{"id":3}'
    await copy.write(*(record(n, value) for n, value in enumerate(values, 1)), key_columns="id", **settings)
    await copy.write(record(3, None), **settings)
    assert await copy.rows("CAST(a AS text), b", "t") == [("0.12345678901234567890123", "x"), (None, "007")]


@pytest.mark.parametrize("kind", ["int); DROP TABLE other; --", "integer DEFAULT 1", "text primary key", "serial"])
@limited
async def test_a_declared_type_is_never_sql(pg, kind):
    with pytest.raises(Bad, match="is no built-in type"):
        await pg.write(record(1, {"id": 1, "v": 1}, {"id": "integer", "v": kind}), create=True)


@limited
async def test_the_envelope_of_debezium_is_read_or_named(copy):
    await copy.sql("CREATE TABLE things (id text PRIMARY KEY, day date)")

    def event(op, name):
        after = None if op == "d" else {"id": name, "day": 1}
        return record({"id": name}, {"before": None, "after": after, "source": {}, "op": op})

    with pytest.raises(DestinationError, match='format = "debezium"'):
        await copy.write(event("c", "a"), add_columns=True)
    await copy.write(event("c", "a"), event("r", "b"), format="debezium")
    await copy.write(event("d", "a"), record({"id": "a"}, None), format="debezium")
    assert await copy.rows("id, CAST(day AS text)") == [("b", "1970-01-02")]


# Positions

RELEASED = (
    "CREATE TABLE things (id int PRIMARY KEY, name text); CREATE TABLE ottla_connect_offsets (sink text, topic text, "
    "number int, next bigint NOT NULL, PRIMARY KEY (sink, topic, number)); "
    "INSERT INTO ottla_connect_offsets VALUES ('things', 't', 0, 7)"
)


@limited
async def test_a_position_belongs_to_one_sink_and_table(copy):
    await copy.sql(RELEASED)
    assert await copy.offsets() == {("t", 0): 7}
    copy.ends["t", 0] = 7
    await copy.write(person(1, "a"))
    copy.name = "another"
    assert await copy.offsets() == {}
    copy.name = "copy"
    await copy.sql("VACUUM")
    running = await copy.open()
    try:
        assert await call(running.offsets, [("t", 0)]) == {("t", 0): 8}
        await copy.sql("DROP TABLE things; CREATE TABLE things (id int PRIMARY KEY, name text)")
        with pytest.raises(DestinationError, match="was dropped"):
            await call(running.write, copy.batch(person(2, "b")))
        assert await copy.offsets() == {("t", 0): 0}
        with pytest.raises(DestinationError, match="has changed"):
            await call(running.write, copy.batch(person(2, "b")))
    finally:
        await call(running.close)


@limited
async def test_a_restored_dump_keeps_its_positions(pg):
    await pg.write(person(1, "a"), create=True)
    for table in ("things", "ottla_connect_offsets"):
        await pg.sql(
            f"CREATE TABLE new (LIKE {table} INCLUDING ALL); INSERT INTO new TABLE {table}; DROP TABLE {table}; "
            f"ALTER TABLE new RENAME TO {table}"
        )
    assert await pg.offsets() == {("t", 0): 1}


@limited
async def test_a_user_needs_no_right_but_to_write_rows(pg, url):
    await pg.sql(RELEASED + "; CREATE ROLE copier LOGIN; GRANT USAGE ON SCHEMA public TO copier")
    await pg.sql("GRANT SELECT, INSERT, UPDATE ON ottla_connect_offsets TO copier")
    theirs, pg.ends["t", 0] = url.replace("tester@", "copier@"), 7
    try:
        with pytest.raises(DestinationError, match="permission denied for table things"):
            await pg.write(person(1, "a"), url=theirs)
        await pg.sql("GRANT SELECT, INSERT, UPDATE, DELETE ON things TO copier")
        await pg.write(person(1, "a"), url=theirs)
        await pg.write(truncate(2), person(2, "b", generation=2, truncated=True), url=theirs)
        assert await pg.rows() == [(2, "b")]
        with pytest.raises(DestinationError, match="read-only"):
            await pg.write(
                person(3, "c", generation=2), url=theirs + "?options=-c%20default_transaction_read_only%3Don"
            )
    finally:
        await pg.sql("DROP OWNED BY copier; DROP ROLE copier")


@limited
async def test_a_server_that_does_not_respond_is_noticed(pg, database):
    await pg.write(person(1, "a"), create=True)
    sink = await pg.open()
    sink.timeout_s = 0.1
    async with database.transaction():
        await pg.sql("LOCK TABLE things")
        with pytest.raises(TimeoutError, match="has not completed a transaction"):
            await sink.write(pg.batch(person(2, "b")))
    await sink.close()
    assert await pg.offsets() == {("t", 0): 1}


@limited
async def test_a_locked_file_holds_the_sink(lite, monkeypatch):
    monkeypatch.setattr("ottla.connect.connectors.sqlite.database.WAIT_S", 0.01)
    await lite.write(person(1, "a"), create=True)
    with closing(sqlite3.connect(lite.settings["file"], isolation_level=None)) as other:
        other.execute("BEGIN EXCLUSIVE")
        with pytest.raises(DestinationError, match="holds a lock"):
            await lite.write(person(2, "b"))
