"""The sinks for databases with unusual tables."""

import pytest

from ottla.connect.model import Bad, DestinationError
from ottla.connect.typed_sink import BadRecords
from tests.client.time_limit import limited
from tests.connect.connectors.tables.copies import copy, lite, person, pg, record  # noqa: F401

# ruff: noqa: F811


def keyless(value):
    found = record("", value)
    found.key = None
    return found


@pytest.mark.real_system
@limited
async def test_a_row_in_a_child_by_inheritance_is_updated(pg):
    await pg.sql(
        "CREATE TABLE things (id int PRIMARY KEY, name text); CREATE TABLE child () INHERITS (things);"
        "CREATE FUNCTION route() RETURNS trigger LANGUAGE plpgsql AS "
        "'BEGIN INSERT INTO child VALUES (new.*); RETURN NULL; END';"
        "CREATE TRIGGER route BEFORE INSERT ON things FOR EACH ROW EXECUTE FUNCTION route()"
    )
    for name in "ab":
        await pg.write(*(person(number, name) for number in range(300)))
    assert await pg.sql("SELECT name, count(*) FROM things GROUP BY name") == [("b", 300)]


@pytest.mark.real_system
@limited
async def test_an_unlogged_table_holds_its_topic(pg):
    await pg.sql("CREATE UNLOGGED TABLE things (id int PRIMARY KEY, name text)")
    with pytest.raises(DestinationError, match="SET LOGGED"):
        await pg.write(person(1, "a"))
    await pg.sql("ALTER TABLE things SET LOGGED")
    await pg.write(person(1, "a"))
    assert await pg.rows() == [(1, "a")]


@limited
async def test_the_first_generated_key_is_one(copy):
    await copy.sql(f"CREATE TABLE things (id {'integer' if copy.is_sqlite else 'serial'} PRIMARY KEY, name text)")
    await copy.write(keyless({"name": "a"}), keyless({"id": 2, "name": "b"}))
    assert await copy.rows() == [(1, "a"), (2, "b")]


@limited
async def test_records_with_a_null_key_stay_apart(copy, caplog):
    await copy.sql(f"CREATE TABLE things (id text {'PRIMARY KEY' if copy.is_sqlite else 'UNIQUE'}, name text)")
    await copy.write(*(keyless({"id": None, "name": name}) for name in "ab"), key_columns="id")
    await copy.write(keyless({"id": None, "name": "c"}), key_columns="id")
    assert await copy.rows("name") == [("a",), ("b",), ("c",)]
    assert "NULL in the key" in caplog.text


@limited
async def test_a_record_with_null_in_a_part_of_its_key_is_refused(copy):
    await copy.sql("CREATE TABLE things (id int, part int, name text, UNIQUE (id, part))")
    with pytest.raises((Bad, BadRecords), match="NULL in the key"):
        await copy.write(*(keyless({"id": 1, "part": None, "name": it}) for it in "ab"), key_columns=["id", "part"])


@pytest.mark.parametrize("clause", ["", "ON CONFLICT REPLACE"])
@limited
async def test_a_trigger_keeps_its_conflict_resolution(lite, clause):
    await lite.sql(
        f"CREATE TABLE things (id integer PRIMARY KEY {clause}, name text); CREATE TABLE seen (name PRIMARY KEY);"
        "CREATE TRIGGER i AFTER INSERT ON things BEGIN INSERT OR IGNORE INTO seen VALUES (new.name); END"
    )
    await lite.write(person(1, "a"), person(2, "a"))
    assert await lite.rows() == [(1, "a"), (2, "a")]


@pytest.mark.parametrize("statement", ["VIEW things AS SELECT 1 AS id", "VIRTUAL TABLE things USING fts5(id, name)"])
@limited
async def test_views_and_virtual_tables_are_not_supported(lite, statement):
    await lite.sql(f"CREATE {statement}")
    with pytest.raises(DestinationError, match="does not support"):
        await lite.write(person(1, "a"))


@limited
async def test_two_source_tables_do_not_get_one_copy_by_their_names(copy):
    settings = {"table": "{table}", "create": True}
    await copy.write(person(1, "Ann", schema="eu"), **settings)
    with pytest.raises(DestinationError, match=r"eu\.things and us\.things would both"):
        await copy.write(person(1, "Bob", schema="us", topic="us"), **settings)
    assert await copy.rows() == [(1, "Ann")]
