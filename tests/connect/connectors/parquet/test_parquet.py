"""The Parquet sinks on a cluster. DuckDB, Polars and pyarrow read what they write."""

import asyncio
import io
import json
import shutil
import subprocess
import sys
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import msgspec
import pytest

from ottla.client import ConfigError, OttlaError
from ottla.client.administration.schemas import ask_registry
from ottla.client.capture.table_headers import KEY, TABLE, TRUNCATE, TRUNCATE_KEY, TableHeader
from ottla.client.schemas.codec import SchemaCache
from ottla.connect import DestinationError, Record
from ottla.connect.configuration import check_connector
from ottla.connect.connectors.parquet.folder import ABANDONED_S, DirectoryFolder
from ottla.connect.preview import preview
from ottla.connect.run import _Run
from tests.client.time_limit import limited
from tests.connect.connectors.parquet.archives import (
    NEWEST_ROWS,
    ds,
    fastavro,
    files,
    in_polars,
    in_pyarrow,
    pl,
    pq,
    query,
    send,
)
from tests.connect.tasks.harness import client, dead, drain, name, recreate, running, servers

pytestmark = pytest.mark.slow

__all__ = ["client", "name", "servers"]  # fixtures


def sink(name, directory, /, *transforms, topic=None, **settings):
    given = {"use": "files-sink", "topics": [topic or name], "directory": str(directory), "format": "parquet"}
    return check_connector(name, given | {"every_s": 0.05} | settings)._replace(transforms=list(transforms))


async def avro(client, subject, **fields):
    """Register a record, and return the function that encodes one."""
    schema = {"type": "record", "name": "R", "fields": [{"name": k, "type": v} for k, v in fields.items()]}
    found = await ask_registry(
        client.cluster, "POST", "subjects", subject, "versions", body={"schema": json.dumps(schema)}
    )

    def encode(**row):
        fastavro.schemaless_writer(output := io.BytesIO(), schema, row)
        return b"\0" + found["id"].to_bytes(4) + output.getvalue()

    return encode


MONEY = {"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2}


@limited
async def test_all_readers_get_the_types(client, name, tmp_path):
    encode = await avro(
        client,
        name,
        price=MONEY,
        tags={"type": "map", "values": "long"},
        id="string",
        at="string",
        doc=["long", "string"],
    )
    uuid = UUID(int=2**127 + 5)
    await send(
        client, name, encode(price=Decimal("19.90"), tags={"a": 1}, id=str(uuid), at="2026-01-02T03:04:05Z", doc="x")
    )
    nanos = {"type": "long", "logicalType": "timestamp-nanos"}
    await send(client, name, (await avro(client, f"{name}-2", exact=nanos))(exact=1_000_000_001), key=b"k")
    await drain(client, sink(name, tmp_path, columns={"id": "uuid", "at": "timestamp"}))
    at, pattern = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC), f"{tmp_path}/**/*.parquet"
    assert files(tmp_path) == [tmp_path / name / "0" / f"{0:019}.parquet"]

    assert query(tmp_path, "select price, tags, id, epoch(\"at\"), doc, doc ->> '$' from log limit 1") == [
        (Decimal("19.90"), {"a": 1}, str(uuid), at.timestamp(), '"x"', "x")
    ]
    assert query(tmp_path, "select epoch_ns(max(exact)) from log") == [(1_000_000_001,)]
    table = ds.dataset(tmp_path).to_table()
    assert table.select(["price", "tags", "id", "at", "doc"]).to_pylist()[0] == {
        "price": Decimal("19.90"),
        "tags": [("a", 1)],
        "id": str(uuid),
        "at": at,
        "doc": '"x"',
    }
    assert table["exact"][1].value == 1_000_000_001
    for frame in (pl.read_parquet(pattern), pl.read_parquet(tmp_path / name), in_polars(tmp_path)):
        assert frame.select("price", "id", "at", "doc").row(0) == (Decimal("19.90"), str(uuid), at, '"x"')
        assert frame["tags"].to_list()[0] == {"a": 1}
        assert frame["doc"].str.json_decode(pl.String)[0] == "x"
        assert frame["exact"].cast(pl.Int64)[1] == 1_000_000_001


@limited
async def test_later_files_have_more_and_wider_columns(client, name, tmp_path):
    old = await avro(client, name, n="int", x="float", price=MONEY)
    new = await avro(client, f"{name}-2", n="long", x="double", price=MONEY | {"precision": 14}, city="string")
    large = Decimal("123456789012.50")
    for value in (
        old(n=1, x=0.5, price=Decimal("1.50")),
        new(n=2**40, x=0.1, price=large, city="Oslo"),
        {"n": 3, "a": {"b": 1}},
        {"a": {"c": "d"}},
    ):
        await send(client, name, value)
        await drain(client, sink(name, tmp_path))
    expected = [
        (1, 0.5, Decimal("1.50"), None, None),
        (2**40, 0.1, large, "Oslo", None),
        (3, None, None, None, {"b": 1, "c": None}),
        (None, None, None, None, {"b": None, "c": "d"}),
    ]
    names = ["n", "x", "price", "city", "a"]
    assert query(tmp_path, f"select {', '.join(names)} from log where _rest is null order by _offset") == expected
    assert in_polars(tmp_path).select(names).rows() == expected
    assert [tuple(row.values()) for row in in_pyarrow(tmp_path).select(names).to_pylist()] == expected
    assert len(list(tmp_path.glob(f"_ottla/schemas/{name}/*.json"))) == 4


@limited
async def test_alternating_versions_and_bad_records_end_no_file(client, name, tmp_path):
    old, new = await avro(client, name, n="int"), await avro(client, f"{name}-2", n="long", note="string")
    values = [(old(n=n), new(n=n, note="a"), b"bad", {"n": n, "refuse": True})[n % 4] for n in range(40)]
    await send(client, name, *values)

    def refuse(record):
        if b"refuse" in record.value:
            raise ValueError("refused")
        return record

    await drain(client, sink(name, tmp_path, refuse, records=40, every_s=60))
    assert len(files(tmp_path)) == 1
    assert query(tmp_path, "select n, note from log") == [(n, "a" if n % 4 else None) for n in range(40) if n % 4 < 2]
    assert len(await dead(client, name)) == 20


@limited
async def test_a_reader_tells_unchanged_from_null_and_sees_a_truncate(client, name, tmp_path):
    def headers(generation):
        table = TableHeader("s", "public", "t", generation, columns={"id": "integer", "body": "text", "fee": "money"})
        return (KEY, b'["id"]'), (TABLE, msgspec.json.encode(table))

    await send(client, name, {"id": 9, "body": "truncated", "fee": "$1.50"}, key=b"9", headers=headers(0))
    await send(client, name, None, key=TRUNCATE_KEY, headers=(*headers(1), (TRUNCATE, b"")))
    for key, change in ((1, {"id": 1, "fee": None}), (2, {"id": 2, "body": None, "fee": None}), (3, None)):
        await send(client, name, {"id": key, "body": "long", "fee": None}, change, key=b"%d" % key, headers=headers(1))
    await send(client, name, *({"id": n, "body": None, "fee": None} for n in (4, 5)), headers=headers(1))
    async with running(client, sink(name, tmp_path)) as (task, until):
        await until(lambda: task.is_idle)
    current = query(tmp_path, f"select id, body from ({NEWEST_ROWS}) order by id")
    assert current == [(1, "long"), (2, None), (4, None), (5, None)]
    assert query(tmp_path, "select max(fee), count(*) from log") == [(Decimal("1.50"), 10)]
    assert (task.unfit, task.dead_letters) == (0, 0)


@limited
async def test_a_topic_that_is_created_again_stops_the_sink(client, name, tmp_path):
    await send(client, name, {"n": 0}, {"n": 1})
    await drain(client, sink(name, tmp_path))
    await recreate(client, name, b'{"n": 2}')
    with pytest.raises(ConfigError, match="deleted and created again"):
        await drain(client, sink(name, tmp_path))
    shutil.rmtree(tmp_path / "_ottla/checkpoints")  # the footers still tell
    with pytest.raises(ConfigError, match="deleted and created again"):
        await drain(client, sink(name, tmp_path))
    files(tmp_path)[0].unlink()
    await drain(client, sink(name, tmp_path))
    assert query(tmp_path, "select n, _offset from log") == [(2, 0)]


@limited
async def test_files_that_do_not_belong_to_the_log_stop_the_sink(client, name, tmp_path):
    await send(client, name, {"n": 0})
    await drain(client, sink(name, tmp_path))
    (path,) = files(tmp_path)
    shutil.rmtree(tmp_path / "_ottla/checkpoints")
    table, covered = pq.read_table(path), json.loads(pq.read_metadata(path).metadata[b"ottla.range"])
    await send(client, name, {"n": 1})
    pq.write_table(table.replace_schema_metadata({"ottla.range": json.dumps(covered | {"end": 3})}), path)
    with pytest.raises(ConfigError, match="has since been truncated"):
        await drain(client, sink(name, tmp_path))
    pq.write_table(table.replace_schema_metadata(), path)
    with pytest.raises(DestinationError, match="another program"):
        await drain(client, sink(name, tmp_path))


@limited
async def test_merged_files_repeat_nothing_and_a_seek_writes_only_missing_ones(client, name, tmp_path, caplog):
    for number in range(3):
        await send(client, name, {"n": number})
        await drain(client, sink(name, tmp_path))
    before = files(tmp_path)
    before[-1].unlink()
    await drain(client, sink(name, tmp_path))
    assert (files(tmp_path), f"resolve {name} --to {name}:0:2" in caplog.text) == (before[:2], True)
    await client.admin.set_offsets(f"connect-{name}", "earliest")
    await drain(client, sink(name, tmp_path))
    assert files(tmp_path) == before


@limited
async def test_dead_letters_are_stored_before_the_file(client, name, tmp_path, monkeypatch):
    await send(client, name, {"n": 0}, b"bad", {"n": 2})
    with pytest.raises(ConfigError, match=r"offset 1 .*errors\.tolerance is none"):
        await drain(client, sink(name, tmp_path, errors_tolerance="none"))
    assert query(tmp_path, "select n from log") == [(0,)]
    create, seen = DirectoryFolder.create, []

    async def look(*arguments):
        seen.append(await dead(client, name))
        return await create(*arguments)

    monkeypatch.setattr(DirectoryFolder, "create", look)
    await drain(client, sink(name, tmp_path))
    assert (seen, query(tmp_path, "select n from log order by n")) == ([[b"bad"]], [(0,), (2,)])


@limited
async def test_a_registry_that_fails_holds_the_sink(client, name, tmp_path, monkeypatch):
    await send(client, name, (await avro(client, name, n="int"))(n=1))

    async def fail(*_):
        raise OttlaError("no response")

    with monkeypatch.context() as patch:
        patch.setattr(SchemaCache, "_learn", fail)
        with pytest.raises(DestinationError, match="cannot be fetched"):
            await drain(client, sink(name, tmp_path))
    await drain(client, sink(name, tmp_path))
    assert (query(tmp_path, "select n from log"), await dead(client, name)) == ([(1,)], [])


@limited
async def test_stray_first_records_decide_nothing(client, name, tmp_path):
    key = await avro(client, f"{name}-key", id="long")
    for value, given in ((b"test", None), (None, None), (None, b"stray"), ({"n": 1}, key(id=7))):
        await send(client, name, value, key=given)
        await drain(client, sink(name, tmp_path))
    assert query(tmp_path, "select n, _key.id, _deleted, _rest ->> '_key' from log order by _offset") == [
        (None, None, True, None),
        (None, None, True, "c3RyYXk="),
        (1, 7, False, None),
    ]
    assert in_polars(tmp_path)["_key"][2] == in_pyarrow(tmp_path)["_key"][2].as_py() == {"id": 7}


@limited
async def test_settings_choose_the_kinds_and_cannot_change_them(client, name, tmp_path):
    await send(client, name, b"a line", key=(7).to_bytes(8), headers=(("h", b"\xff"),))
    kinds = {"values": "text", "keys": "int", "headers": "bytes"}
    await drain(client, sink(name, tmp_path, **kinds))
    assert query(tmp_path, "select value, _key, _headers[1].value from log") == [("a line", 7, b"\xff")]
    await send(client, name, b"another")
    for change in ({"values": "fields"}, {"keys": "text"}, {"headers": "text"}, {"columns": {"value": "int64"}}):
        with pytest.raises(ConfigError, match=f"{next(iter(change))} .*but the files of {name}"):
            await drain(client, sink(name, tmp_path, **kinds | change))


@limited
async def test_what_does_not_fit_is_kept_counted_and_logged(client, name, tmp_path, caplog):
    await send(client, name, {"n": 1}, {"n": "many"})
    run = _Run(client, sink(name, tmp_path, records=1, columns={"n": "int64"}))
    work = asyncio.create_task(run.run())
    while run.sample().records < 2:
        await asyncio.sleep(0.01)
    work.cancel()
    await asyncio.wait([work])
    assert query(tmp_path, "select n, _rest from log order by _offset") == [(1, None), (None, '{"n":"many"}')]
    assert run.sample().unfit_records == 1
    assert "do not fit their columns: 1 ('n' in 1)" in caplog.text


@limited
async def test_a_column_of_floats_continues_after_a_change_to_decimals(client, name, tmp_path):
    await send(client, name, {"price": 0.5})
    await drain(client, sink(name, tmp_path))
    encode = await avro(client, name, price=MONEY)
    await send(client, name, encode(price=Decimal("19.90")))
    await drain(client, sink(name, tmp_path))
    expected = [(0.5, None), (19.9, Decimal("19.90"))]
    assert query(tmp_path, "select price, price__decimal from log order by 1") == expected


@limited
async def test_a_new_column_for_another_type_is_logged_once(client, name, tmp_path, caplog):
    await send(client, name, {"n": 1}, {"n": "many"}, {"n": "more"})
    await drain(client, sink(name, tmp_path, records=1))
    assert query(tmp_path, "select count(n), count(n__string), count(_rest) from log") == [(1, 2, 0)]
    assert caplog.text.count("'n' has values of another type, which are in the column 'n__string'") == 1


@limited
async def test_transforms_see_json_and_unchanged_values_keep_their_types(client, name, tmp_path, caplog):
    encode = await avro(client, name, n="int", price=MONEY)
    await send(client, name, *(encode(n=n, price=Decimal("1.50")) for n in range(4)))

    def route(record):
        row = record.json
        return [Record("kept", record.value), Record("changed", row | {"more": 1}), Record("..", row), []][row["n"]]

    for connector in (name, f"{name}-again"):
        await drain(client, sink(connector, tmp_path, route, topic=name))
    assert query(tmp_path / "kept", "select price, typeof(n) from log") == [(Decimal("1.50"), "INTEGER")]
    assert query(tmp_path / "changed", "select n, more, _offset from log") == [(1, 1, 1)]
    assert await dead(client, name) == [encode(n=2, price=Decimal("1.50"))]
    assert "Some lose its types" in caplog.text


@limited
async def test_files_end_with_the_day_and_are_found_again(client, name, tmp_path):
    named = {"name": "all/{topic}/date={date}/{partition}-{offset}.parquet", "topic": name}
    for connector, days in ((name, (1, 1, 0)), (f"{name}-again", (2,))):
        for day in days:
            await send(client, name, {"day": day}, timestamp_ms=day * 86_400_000)
        await drain(client, sink(connector, tmp_path, **named))
    assert query(tmp_path, "select _offset, day(date) - 1 from log order by 1") == list(enumerate((1, 1, 0, 2)))
    assert len(files(tmp_path)) == 3


@limited
async def test_try_shows_the_columns_and_writes_nothing(client, servers, name, tmp_path):
    await send(client, name, (await avro(client, name, price=MONEY))(price=Decimal(1)), b"bad", key=b"k")
    lines = await preview(sink(name, tmp_path / "out", lambda record: record), ",".join(servers), 5)
    assert lines[:2] == [f"{name}/0/{0:019}.parquet has the columns", "  price       decimal128(10, 2)"]
    assert lines[-1].startswith(f"dead letter: {name}:0:1 the value makes no row: it is not JSON")
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"format": "values"}, "every_s is a setting for Parquet"),
        ({"suffix": "txt"}, "suffix is a setting for lines"),
        ({"records": 0}, "records is 0"),
        ({"values": "text", "columns": {"a": "date"}}, "only have the column value"),
        ({"columns": {"a": "moeny"}}, "the type of a is 'moeny'"),
        ({"name": "{topic}/{offset}"}, "name needs {partition}"),
        ({"name": "../{topic}/{partition}/{offset}"}, "relative path"),
    ],
)
async def test_wrong_settings_are_named(client, tmp_path, given, message):
    settings = {"use": "files-sink", "topics": "t", "directory": str(tmp_path), "format": "parquet", "every_s": 1}
    with pytest.raises(ConfigError, match=message):
        await drain(client, check_connector("wrong", settings | given))


def test_a_missing_extra_is_named(monkeypatch):
    monkeypatch.setattr("ottla.client.tables.find_spec", lambda _: None)
    with pytest.raises(ConfigError, match="the extra `tables`"):
        sink("a", "out")


def test_pyarrow_is_loaded_only_when_a_parquet_sink_starts():
    program = """
import sys
from ottla.connect.configuration import check_connector
given = {"use": "files-sink", "topics": "t", "directory": "d"}
check_connector("a", given).make()
parquet = check_connector("a", given | {"format": "parquet"})
assert "pyarrow" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


async def test_a_directory_never_replaces_a_file_and_removes_abandoned_ones(tmp_path):
    assert await DirectoryFolder(tmp_path).create("a/b", b"first")
    (left := tmp_path / "_ottla" / "tmp" / ".left").touch()
    assert not await DirectoryFolder(tmp_path).create("a/b", b"second")
    assert ((tmp_path / "a" / "b").read_bytes(), list(left.parent.iterdir())) == (b"first", [left])
    await DirectoryFolder(tmp_path, lambda: left.stat().st_mtime + ABANDONED_S + 1).create("a/c", b"")
    assert not left.exists()
