"""The sinks for databases behind transforms, and with the records of other programs."""

from random import Random

import pytest

from ottla.connect.model import Bad, DestinationError
from ottla.connect.tasks.transforms import chain
from tests.client.time_limit import limited
from tests.connect.connectors.tables.copies import copy, lite, person, pg, record, truncate  # noqa: F401
from tests.connect.connectors.tables.transformed import FOLLOWS, kafka, write

# ruff: noqa: F811

UUID = "A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11"


def renaming(**names):
    def rename(each):
        each.value = each.json and {names.get(name, name): value for name, value in each.json.items()}
        return each

    return [rename]


@limited
async def test_truncate_follows_its_origin_to_another_topic(copy):
    await copy.write(person(1, "a", topic="old"), **FOLLOWS)
    await copy.write(truncate(1, topic="new"), person(2, "b", topic="new", generation=1), **FOLLOWS)
    assert await copy.rows() == [(2, "b")]
    await copy.write(truncate(2, topic="new"), **FOLLOWS)
    assert await copy.rows() == []


@limited
async def test_a_dropped_copy_is_written_again_behind_a_router(copy):
    router = kafka("RegexRouter", regex="t", replacement="routed")
    await write(copy, router, person(1, "a"))
    await copy.sql("DROP TABLE things")
    assert await copy.offsets(**FOLLOWS) == {("t", 0): 0}
    await write(copy, router, person(2, "b"))
    assert await copy.rows() == [(2, "b")]


@pytest.mark.parametrize(
    "functions", [kafka("ReplaceField$Value", renames="b:data,n:doc"), renaming(b="data", n="doc")]
)
@limited
async def test_unchanged_and_renamed_fields_keep_their_types(copy, functions):
    columns = {"id": "integer", "b": "bytea", "j": "jsonb", "n": "jsonb"}
    row = record(1, {"id": 1, "b": "\\x00ff", "j": "123", "n": None}, columns, more=[("ottla.nulls", b'["n"]')])
    await write(copy, functions + kafka("InsertField$Value", **{"topic.field": "site"}), row, add_columns=False)
    found = await copy.rows("data, CAST(j AS text), CAST(doc AS text), site")
    assert found == [(b"\0\xff", '"123"', "null", "t")]


@limited
async def test_a_blob_follows_a_rename_or_there_is_a_warning(copy, caplog):
    columns, more = {"id": "INTEGER", "b": "BLOB", "v": "TEXT"}, [("ottla.blobs", b'["b"]')]
    rows = [record(1, {"id": 1, "b": "AP8=", "v": v}, columns, more=more, dialect="sqlite") for v in ("x", "AP8=")]
    await write(copy, renaming(b="data", v="w"), *rows)
    assert await copy.rows("data") == [(b"\0\xff",)]
    assert "without its type" not in caplog.text
    chain(renaming(b="data", v="w"))(rows[1])
    assert "renames b in t, so sinks get it without its type" in caplog.text


@limited
async def test_a_tombstone_adds_no_column_that_a_transform_removes(copy):
    columns, functions = {"id": "integer", "v": "text", "secret": "text"}, kafka("ReplaceField$Value", exclude="secret")
    await write(copy, functions, record(1, None, columns))
    await write(copy, functions, *(record(n, {"id": n, "v": "a", "secret": "s"}, columns) for n in (1, 2)))
    await write(copy, functions, record(1, None, columns))
    assert await copy.rows() == [(2, "a")]


@pytest.mark.parametrize("settings", [{}, {"key_columns": ["sid"]}])
@pytest.mark.parametrize("functions", [kafka("ReplaceField$Value", renames="id:sid"), renaming(id="sid")])
@limited
async def test_a_transform_renames_a_key_column(copy, functions, settings):
    await write(copy, functions, person(1, "a"), person(2, "b"), **settings)
    await write(copy, functions, record(1, None, {"id": "integer", "name": "text"}), **settings)
    assert await copy.rows("sid, name") == [(2, "b")]
    await write(copy, functions, truncate(1), person(3, "c", generation=1), **settings)
    assert await copy.rows() == [(3, "c")]


@limited
async def test_the_last_spelling_of_a_key_wins(copy):
    await copy.sql(f"CREATE TABLE things (id {'text COLLATE NOCASE' if copy.is_sqlite else 'uuid'} PRIMARY KEY, v int)")
    await copy.write(*(record(UUID, {"id": key, "v": n}) for n, key in enumerate((UUID, UUID.lower(), UUID))))
    assert await copy.rows("v") == [(2,)]
    await copy.write(record(UUID, {"id": UUID, "v": 3}), record(UUID.lower(), None))
    assert await copy.rows() == []


@pytest.mark.real_system
@limited
async def test_row_security_that_skips_a_delete_holds_the_sink(pg):
    await pg.sql(
        "CREATE TABLE things (id int PRIMARY KEY, name text); ALTER TABLE things ENABLE ROW LEVEL SECURITY;"
        "CREATE POLICY a ON things FOR SELECT USING (true); CREATE POLICY b ON things FOR INSERT WITH CHECK (true)"
    )
    await pg.write(person(1, "a"))
    url = pg.settings["url"]
    url += ("&" if "?" in url else "?") + "options=-crole%3Dlimited_writer"
    await pg.sql("CREATE ROLE limited_writer; GRANT USAGE ON SCHEMA public TO limited_writer")
    await pg.sql("GRANT ALL ON things, ottla_connect_offsets TO limited_writer")
    try:
        for each in (record(1, None), truncate(1)):
            with pytest.raises(DestinationError, match="row-level security lets DELETE skip"):
                await pg.write(each, url=url)
        await pg.sql("CREATE POLICY c ON things FOR DELETE USING (true)")
        await pg.write(record(1, None), url=url)
        assert await pg.rows() == []
    finally:
        await pg.sql("DROP OWNED BY limited_writer; DROP ROLE limited_writer")


@pytest.mark.real_system
@pytest.mark.parametrize(
    ("kind", "exact", "rounded"),
    [("real", 16777216, 16777217), ("timestamp", "2020-01-01T10:00:00+00:00", "2020-01-01T10:00:00+05:00")],
)
@limited
async def test_a_value_of_a_program_is_not_changed(pg, kind, exact, rounded):
    await pg.sql(f"CREATE TABLE things (id int PRIMARY KEY, v {kind})")
    await pg.write(record(1, {"id": 1, "v": exact}))
    with pytest.raises(DestinationError, match="rounds or cuts"):
        await pg.write(record(2, {"id": 2, "v": rounded}))


@pytest.mark.parametrize("value", [{"id": None, "v": 1}, {"v": 1}])
@limited
async def test_sqlite_generates_ids_with_a_warning_if_the_record_has_a_key(lite, value, caplog):
    await lite.sql("CREATE TABLE things (id INTEGER PRIMARY KEY, v)")
    keyless = [record(0, value), record(0, value)]
    keyless[0].key = keyless[1].key = None
    await lite.write(*keyless)
    assert "lack id" not in caplog.text
    await lite.write(record(7, value))
    assert "records with a key lack id, so each is a new row" in caplog.text
    assert await lite.rows() == [(1, 1), (2, 1), (3, 1)]


@limited
async def test_a_key_is_not_rounded(lite):
    with pytest.raises(DestinationError, match="such as 18446744073709551615"):
        await lite.write(record({"id": 2**64 - 1}, {"id": 2**64 - 1}), **FOLLOWS)


@limited
async def test_a_blob_and_its_base64_are_different_keys(lite):
    rows = [
        record("k", {"id": "MQ=="}, {"id": ""}, more=more, dialect="sqlite")
        for more in ([("ottla.blobs", b'["id"]')], [])
    ]
    await lite.write(*rows, **FOLLOWS)
    assert await lite.rows() == [("MQ==",), (b"1",)]


@limited
async def test_a_partial_row_is_not_inserted_behind_a_router(copy):
    router = kafka("RegexRouter", regex="t", replacement="routed")
    await write(copy, router, person(1, "a"))
    with pytest.raises(Bad, match="it lacks name"):
        await write(copy, router, record(2, {"id": 2}, {"id": "integer", "name": "text"}))
    assert await copy.rows() == [(1, "a")]


async def test_rows_with_different_null_fields_keep_the_order_of_each_key(copy, seed):
    random, columns = Random(seed), {"id": "integer", "a": "integer", "b": "text", "secret": "text"}
    await copy.sql("CREATE TABLE things (id integer PRIMARY KEY, a integer, b text, secret text)")
    records, expected = [], {}
    for number in range(150):
        key, a, b = random.randrange(30), random.choice([None, number]), random.choice([None, f"b{number}"])
        expected[key] = None if random.random() < 0.2 else (key, a, b, "")
        records.append(record(key, expected[key] and {"id": key, "a": a, "b": b, "secret": "s"}, columns))
    await write(copy, kafka("MaskField$Value", fields="secret"), *records)
    assert set(await copy.rows()) == set(expected.values()) - {None}


@pytest.mark.real_system
@pytest.mark.parametrize(
    ("types", "keys"),
    [
        ({"id": "bigint"}, [[1], [20]]),
        ({"id": "bigint"}, [[-1], [20]]),
        ({"id": "text"}, [["007"], ["1"]]),
        ({"id": "text"}, [["null"], ['a,"\\\n']]),
        ({"id": "text"}, [['{"id":1}'], ['"a"'], [""]]),
        ({"n": "integer", "id": "text"}, [[1, "2"], [2, "1"]]),
    ],
)
async def test_values_without_their_key_columns_are_written_with_copy(pg, monkeypatch, types, keys):
    monkeypatch.delattr("ottla.connect.connectors.postgres.tables.PostgresTables.write")
    for text in ('inserted "{', "updated\n"):
        rows = [(key, dict(zip(types, key, strict=True)) | {"v": text}) for key in keys]
        records = (record(key if key[1:] else key[0], row, types | {"v": "text"}, [*types]) for key, row in rows)
        await write(pg, kafka("HoistField$Value", field="doc"), *records)
        assert await pg.rows() == sorted(((*key, row) for key, row in rows), key=repr)
