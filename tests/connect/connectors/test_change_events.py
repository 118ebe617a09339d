"""The sinks that keep rows by their keys apply Debezium's events. tests/connect/debezium uses the real Debezium."""

from base64 import b64encode
from contextlib import nullcontext, suppress
from dataclasses import replace
from datetime import date, timedelta
from decimal import Decimal
from functools import partial
from unittest.mock import patch

import pytest

from ottla.client import ConfigError
from ottla.client.spi.schemas import as_json
from ottla.client.tables import avro_format, json_schema_format
from ottla.connect import Bad, Batch
from ottla.connect.connectors.search import SearchSink
from ottla.connect.model import DestinationError
from ottla.connect.settings import configured
from ottla.connect.typed_sink import BadRecords
from tests.connect.connectors.tables.copies import copy, lite, pg, record
from tests.connect.connectors.tables.transformed import kafka, write
from tests.connect.lake import EmptyRegistry, captured, lake
from tests.soak.known_faults import expected_failure, known_fault

__all__ = ["copy", "lake", "lite", "pg"]

EVENTS = {"format": "debezium", "create": True, "add_columns": True}
INTEGER, UNKNOWN = {"type": "int32"}, {"type": "int64", "name": "org.example.Fortnights"}
YEAR = {"type": "int32", "name": "io.debezium.time.Year"}
TIME = {"type": "int64", "name": "io.debezium.time.MicroTime"}
TEXT, BOOLEAN = {"type": "string"}, {"type": "boolean"}
DATE = {"type": "int32", "name": "io.debezium.time.Date"}
DATETIME = {"type": "int64", "name": "io.debezium.time.Timestamp"}
GEOMETRY = {"type": "struct", "name": "io.debezium.data.geometry.Geometry"}


def decimal(scale, precision=None):
    parameters = {"scale": str(scale)} | ({"connect.decimal.precision": str(precision)} if precision else {})
    return {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": parameters}


def struct(**fields):
    return {"type": "struct", "fields": [kind | {"field": name} for name, kind in fields.items()]}


def event(op, number, value=None, kind=INTEGER, table="things", column="v"):
    """Return the key and value of an event from MySQL. Without ``op`` it is a tombstone."""
    after = {"id": number, column: value} if op in ("r", "c", "u") else None
    payload = {"op": op, "after": after, "source": {"connector": "mysql", "db": "shop", "table": table}}
    key = {"schema": struct(id=INTEGER), "payload": {"id": number}}
    return key, op and {"schema": struct(after=struct(id=INTEGER, **{column: kind})), "payload": payload}


def keyed(op, kind=INTEGER, **row):
    """Return an event of a table whose columns are all part of its key."""
    schema, payload = struct(**dict.fromkeys(row, kind)), event(op, 0)[1]["payload"] | {"after": row}
    return {"schema": schema, "payload": row}, {"schema": struct(after=schema), "payload": payload}


def records(*events, **options):
    return [record(key, value, **options) for key, value in events]


def with_column(number, kind, value):
    """Return the insertion of a row into a table that has got the column w."""
    key, created = event("c", number)
    payload = created["payload"] | {"after": {"id": number, "v": number, "w": value}}
    return key, {"schema": struct(after=struct(id=INTEGER, v=INTEGER, w=kind)), "payload": payload}


async def to_lake(lake, *events, headers=(), **settings):
    sink = lake.sink(format="debezium", **settings)
    await sink.write(Batch(lake.record(value, key, headers) for key, value in events))


MIGRATED = [
    ("added w with a default", with_column(2, INTEGER | {"default": 7}, 8)),
    ("added w with a default", with_column(2, INTEGER | {"optional": False}, 8)),
    ("added w with a default", with_column(2, {"type": "array", "items": INTEGER}, None)),
    ("renamed v to w", event("c", 2, 8, column="w")),
]


def at(timestamp_ms, partition, *events):
    return [replace(each, timestamp_ms=timestamp_ms, partition=partition) for each in records(*events)]


@pytest.mark.parametrize(("cause", "migrated"), MIGRATED)
async def test_a_migration_that_fills_existing_rows_waits_until_its_column_is_named(copy, cause, migrated):
    with pytest.raises(DestinationError, match=cause):
        await copy.write(*at(2, 0, migrated), *at(1, 1, event("c", 1, 7)), **EVENTS)
    await copy.write(*records(event("c", 1, 7)), **EVENTS)
    with pytest.raises(DestinationError, match=rf'{cause}.*"t\.w"') as raised:
        await copy.write(*records(migrated), **EVENTS, migrated_columns=["other.w"])
    assert raised.value.blamed_topic == "t"
    await copy.write(*records(migrated), **EVENTS, migrated_columns=["t.w"])
    await copy.write(*records(event("c", 3, 3), migrated), **EVENTS)  # partitions have no common order
    assert await copy.rows("id") == [(1,), (2,), (3,)]


def flattened(event, name="shop.public.things.Value"):
    """Return the key and value that ExtractNewRecordState makes of an event."""
    (schema,), row = event[1]["schema"]["fields"], event[1]["payload"]["after"]
    return row["id"], {"schema": {"type": "struct", "name": name, "fields": schema["fields"]}, "payload": row}


async def to_lite_as_rows(lite, *rows, **settings):
    decoded = as_json(Batch(records(*rows)).columns[0], EmptyRegistry(), "rows")
    await lite.write(*Batch.of([decoded]), create=True, add_columns=True, key_columns=["id"], **settings)


async def to_lake_as_rows(lake, *rows, **settings):
    await lake.sink(**{"keys": ["id"]} | settings).write(Batch(lake.record(value, key) for key, value in rows))


@pytest.fixture(params=["lite", "lake"])
def row_sink(request):
    """Return functions that write records whose values are rows, and read the destination."""
    destination = request.getfixturevalue(request.param)
    if request.param == "lite":
        return partial(to_lite_as_rows, destination), destination.rows

    async def rows(names):
        return destination.rows(*names.split(", "))

    return partial(to_lake_as_rows, destination), rows


@pytest.mark.parametrize(("cause", "migrated"), MIGRATED[::3])
async def test_a_migration_is_noticed_in_flattened_events_with_a_schema(row_sink, cause, migrated):
    (write_rows, rows), old = row_sink, flattened(event("c", 1, 7))
    with pytest.raises((DestinationError, ConfigError), match=cause):
        await write_rows(old, old, flattened(migrated))
    await write_rows(old)
    with pytest.raises((DestinationError, ConfigError), match=cause):
        await write_rows((3, None), flattened(migrated))
    await write_rows(flattened(migrated), migrated_columns=["t.w"])
    assert await rows("id, w") == [(1, None), (2, 8)]


@pytest.mark.parametrize(("name", "kind"), [("shop.public.things.Value", INTEGER), ("Thing", INTEGER | {"default": 7})])
async def test_other_new_fields_of_rows_with_a_schema_are_added(row_sink, name, kind):
    write_rows, rows = row_sink
    await write_rows(flattened(event("c", 1, 7), name))
    await write_rows(flattened(with_column(2, kind, 8), name))
    assert await rows("id, w") == [(1, None), (2, 8)]


async def test_iceberg_decodes_few_rows_to_notice_a_migration(lake):
    rows = [flattened(event("c", number, 7)) for number in range(50)] + [flattened(MIGRATED[-1][1])]
    batch = Batch(lake.record(value, key, (("trace", b"%d" % at),)) for at, (key, value) in enumerate(rows))
    with (
        patch("ottla.connect.connectors.iceberg.changes.as_json", wraps=as_json) as decode,
        pytest.raises(ConfigError, match="renamed v to w"),
    ):
        await lake.sink(keys=["id"]).write(batch)
    assert decode.call_count == 2


async def test_iceberg_refuses_other_keys_for_flattened_events(lake):
    await to_lake_as_rows(lake, flattened(event("c", 1, 7)))
    with pytest.raises(ConfigError, match="has changed from id to v"):
        await to_lake_as_rows(lake, flattened(event("c", 2, 8)), keys=["v"])


@known_fault("flattened events without a schema look like any other records")
async def test_a_rename_is_noticed_in_flattened_events_without_a_schema(lite):
    await to_lite_as_rows(lite, (1, {"id": 1, "v": 7}))
    with suppress(DestinationError), expected_failure("row 1"):
        await to_lite_as_rows(lite, (2, {"id": 2, "w": 8}))
        assert await lite.rows("id, w") == [(1, 7), (2, 8)], "row 1 lacks the renamed column"


@known_fault("Debezium does not send a default that is an expression")
async def test_a_default_that_is_missing_from_the_schema_is_noticed(lite):
    await lite.write(*records(event("c", 1, 7)), **EVENTS)
    with suppress(DestinationError), expected_failure("row 1"):
        await lite.write(*records(with_column(2, INTEGER, 8)), **EVENTS)  # after ADD w integer DEFAULT 4 + 4
        assert await lite.rows("id, w") == [(1, 8), (2, 8)], "row 1 lacks the default"


async def test_a_default_may_be_added_to_the_copy_but_a_rename_there_is_not_enough(copy):
    await copy.write(*records(event("c", 1, 7)), **EVENTS)
    await copy.sql("ALTER TABLE things ADD w integer DEFAULT 7")
    with pytest.raises(DestinationError, match="renamed v to w"):
        await copy.write(*records(MIGRATED[-1][1]), **EVENTS)
    await copy.write(*records(MIGRATED[0][1], event("c", 3, 3)), **EVENTS)
    assert await copy.rows("id, w") == [(1, 7), (2, 8), (3, 7)]


@pytest.mark.parametrize("is_dropped", [True, False])
async def test_timestamps_tell_a_dropped_column_from_an_added_one(copy, is_dropped):
    new, old = (event("c", 1, 1), MIGRATED[1][1])[:: 1 if is_dropped else -1]
    await copy.write(*at(2, 0, new), **EVENTS)
    with nullcontext() if is_dropped else pytest.raises(DestinationError, match="added w"):
        await copy.write(*at(1, 1, old), **EVENTS)
    assert len(await copy.rows()) == 1 + is_dropped


async def test_tables_of_one_name_in_two_schemas_are_not_merged(copy):
    key, value = event("d", 1)
    value["payload"]["source"]["db"] = "other"
    await copy.write(*records(event("c", 1, 1)), **EVENTS, table="{table}")
    with pytest.raises(DestinationError, match=r"other\.things and shop\.things"):
        await copy.write(*records((key, value), topic="u"), **EVENTS, table="{table}")
    assert await copy.rows() == [(1, 1)]


async def test_a_column_without_a_default_is_added_also_after_another_was_dropped(copy):
    await copy.write(*records(with_column(1, INTEGER, 1), event("c", 2, 2)), **EVENTS)
    key, value = with_column(3, INTEGER, 3)
    value["schema"] = struct(after=struct(id=INTEGER, v=INTEGER, x=INTEGER))
    value["payload"]["after"] = {"id": 3, "v": 3, "x": 3}
    await copy.write(*records((key, value)), **EVENTS)
    assert await copy.rows("id, w, x") == [(1, 1, None), (2, None, None), (3, None, 3)]


async def test_iceberg_waits_at_such_a_migration_until_the_column_is_named(lake):
    await to_lake(lake, event("c", 1, 7))
    for cause, migrated in MIGRATED:
        with pytest.raises(ConfigError, match=cause):
            await to_lake(lake, migrated, columns={"w": "int64"})
    await to_lake(lake, MIGRATED[0][1], with_column(1, INTEGER, 7), migrated_columns=[f"{lake.record({}, 1).topic}.w"])
    assert lake.rows("id", "w") == [(1, 7), (2, 8)]


@pytest.mark.parametrize(
    ("kind", "sent", "in_sqlite", "in_postgres"),
    [
        (YEAR, 2006, 2006, 2006),
        (YEAR, 1900, 0, 0),
        (TIME, -1, "-00:00:00.000001", timedelta(microseconds=-1)),
        (TIME, 30 * 3600 * 10**6, "30:00:00", timedelta(hours=30)),
        (decimal(0), "AP//////////", str(2**64 - 1), 2**64 - 1),
        (GEOMETRY, {"wkb": "AQcAAAAAAAAA", "srid": 4326}, *[bytes.fromhex("0107000020e610000000000000")] * 2),
    ],
)
async def test_mysqls_types(copy, kind, sent, in_sqlite, in_postgres):
    await copy.write(*records(event("c", 1, None, kind), event("c", 2, sent, kind)), **EVENTS)
    assert await copy.rows() == [(1, None), (2, in_sqlite if copy.is_sqlite else in_postgres)]


async def test_a_binary_column_keeps_the_srid_of_a_point(lite):
    await lite.sql("CREATE TABLE things (id integer PRIMARY KEY, v blob)")
    point = {"x": 0, "y": 0, "wkb": "AQEAAAAA" + "A" * 20, "srid": 1}
    await lite.write(*records(event("c", 1, point, GEOMETRY | {"name": "io.debezium.data.geometry.Point"})), **EVENTS)
    assert await lite.rows("v") == [(bytes.fromhex("010100002001000000") + bytes(16),)]


async def test_an_existing_time_column_takes_mysqls_times_of_day(pg):
    await pg.sql("CREATE TABLE things (id integer PRIMARY KEY, v time)")
    await pg.write(*records(event("c", 1, 10**6, TIME)), **EVENTS)
    with pytest.raises(Bad, match="interval"):
        await pg.write(*records(event("c", 1, -1, TIME)), **EVENTS)
    assert await pg.rows("v::text") == [("00:00:01",)]


@pytest.mark.parametrize("transforms", [[], kafka("RegexRouter", regex="(.*)", replacement="routed_$1")])
@pytest.mark.parametrize("table", ["things", "{topic}"])
async def test_an_unknown_type_blames_only_its_topic(lite, transforms, table):
    both = *records(event("c", 1, 1)), *records(event("c", 2, 1, UNKNOWN), topic="u")
    with pytest.raises(DestinationError, match="the column v") as raised:
        await write(lite, transforms, *both, format="debezium", table=table)
    assert raised.value.blamed_topic == "u"


async def test_events_name_their_tables(copy):
    settings = EVENTS | {"table": "{schema}_{table}"}
    assert (await copy.write(*records(event(None, 9)), **settings)).sink.skipped_records == 1
    await copy.write(*records(*(event("r", number, table="Aa") for number in (1, 2, 3))), **settings)
    await copy.write(*records(event(None, 3)), **settings)  # compaction has removed its event
    await copy.write(*records(event("c", 1, table="b"), event("d", 1, table="Aa"), event(None, 1)), **settings)
    assert (await copy.rows("id", '"shop_Aa"'), await copy.rows("id", "shop_b")) == ([(2,)], [(1,)])
    with pytest.raises(Bad, match="may belong to"):
        await copy.write(*records(event(None, 1)), **settings)


async def test_iceberg_upserts_the_rows_of_events(lake):
    price = decimal(2, 8)
    await to_lake(lake, event(None, 9), *(event("r", number, "BM4=", price) for number in (1, 2, 3)))
    await to_lake(lake, event("u", 1, None, price), event("d", 2), event(None, 3), event("c", 4, "/w==", price))
    assert lake.types() == {"id": "long", "v": "decimal(8, 2)"}
    assert lake.rows("id", "v") == [(1, None), (4, Decimal("-0.01"))]


@pytest.mark.slow
async def test_iceberg_loses_no_value_without_a_new_snapshot(lake):
    text = {"type": "string"}
    await to_lake(lake, event(None, 9))
    await to_lake(lake, event("c", 1, 5), event("c", 2, "long", text, column="w"), migrated_columns=["t.w"])
    await to_lake(lake, event("u", 2, "__debezium_unavailable_value", text, column="w"))
    assert lake.rows("id", "v", "w") == [(1, 5, None), (2, None, "long")]
    await to_lake(lake, event("c", 3, "five", text))
    assert lake.rows("id", "v")[0] == (1, 5)
    assert "five" in str(lake.table().scan().to_arrow().to_pylist())


@pytest.mark.slow
async def test_iceberg_follows_the_events_of_postgres_source(lake):
    columns = {"id": "text", "day": "date"}

    def created(name):
        return {"id": name}, {"op": "c", "source": {}, "after": {"id": name, "day": 1}}

    await to_lake(lake, created("a"), created("b"), headers=captured(columns))
    await to_lake(lake, ({"id": "a"}, None), headers=captured(columns))
    assert lake.rows("id", "day") == [("b", date(1970, 1, 2))]
    await to_lake(lake, ({}, {"op": "t"}), headers=(*captured(columns, generation=2), ("ottla.truncate", b"")))
    await to_lake(lake, created("c"), headers=captured(columns, generation=2))
    assert lake.ids() == ["c"]


async def test_iceberg_names_only_the_bad_events_and_guesses_no_type(lake):
    with pytest.raises(BadRecords) as raised:
        await to_lake(lake, event("t", 1), event("c", 1, 1), event("c", 2, [1]))
    assert [bad.record.offset for bad in raised.value.bad] == [0, 2]
    with pytest.raises(BadRecords):
        await to_lake(lake, event("t", 1))
    for unreadable in (event("c", 1, 1, UNKNOWN), [part["payload"] for part in event("c", 1, 1)]):
        with pytest.raises(DestinationError, match="the column") as raised:
            await to_lake(lake, unreadable)
        assert raised.value.blamed_topic == "t"


@pytest.mark.parametrize("batches", [[[0], [1], [2]], [[0, 1, 2]]])
@pytest.mark.parametrize(
    ("old", "new", "texts"),
    [
        ((1, INTEGER), ("fQ==", decimal(2, 5)), ["1", "1.25"]),
        ((1, INTEGER), ("007", TEXT), ["1", "007"]),
        ((1, INTEGER), (False, BOOLEAN), ["1", "0"]),
        ((0, DATE), (1000, DATETIME), ["1970-01-01", "1970-01-01 00:00:01"]),
    ],
)
async def test_a_database_follows_a_changed_type(copy, batches, old, new, texts):
    events = keyed("c", id=0), event("c", 1, *old), event("c", 2, *new)
    for batch in batches:
        await copy.write(*records(*(events[number] for number in batch)), **EVENTS)
    rows = await copy.rows("id, CAST(v AS text)")
    assert [text.replace("T", " ").removesuffix(" 00:00:00") for _, text in rows[1:]] == texts


@pytest.mark.real_system
async def test_a_changed_type_holds_a_table_that_may_not_be_altered(pg):
    await pg.sql("CREATE TABLE things (id integer PRIMARY KEY, v smallint)")
    await pg.write(*records(event("c", 1, 1)), **EVENTS)
    changed = event("c", 2, "fQ==", decimal(2, 5))
    with pytest.raises(DestinationError, match=r"things\.v is smallint"):
        await pg.write(*records(changed), format="debezium")
    await pg.sql("ALTER TABLE things ALTER v TYPE numeric(5,2)")
    await pg.write(*records(changed), format="debezium")
    assert await pg.rows() == [(1, 1), (2, Decimal("1.25"))]


@pytest.mark.slow
@pytest.mark.parametrize("op", ["c", "d"])
async def test_iceberg_does_not_mix_the_tables_of_one_topic(lake, op):
    first, second = event("c", 1, 1, table="客户"), event(op, 1, 2, table="订单")
    await to_lake(lake, event(None, 9), first)
    for batch in ([second], [first, second]):
        with pytest.raises(ConfigError, match=r"shop\.客户 and shop\.订单"):
            await to_lake(lake, *batch)
    assert lake.rows("id", "v") == [(1, 1)]
    del second[1]["payload"]["source"]  # as for the shards of one table
    await to_lake(lake, second)
    assert lake.rows("id", "v") == [(1, 2)] * (op == "c")


@pytest.mark.slow
async def test_iceberg_widens_the_numeric_key_of_a_small_table(lake, monkeypatch):
    wide = decimal(0, 20)
    await to_lake(lake, *(keyed("r", id=number) for number in (1, 2, 3)))
    later = keyed("u", wide, id="Ag=="), keyed("d", wide, id="Aw=="), keyed("c", wide, id="AP//////////")
    with monkeypatch.context() as patch:
        patch.setattr("ottla.connect.connectors.iceberg.sink.REWRITTEN_FILES_MAX", 0)
        with pytest.raises(ConfigError, match="needs a new snapshot"):
            await to_lake(lake, *later)
    await to_lake(lake, keyed("c", id=4), *later)
    assert lake.types() == {"id": "decimal(20, 0)"}
    assert sorted(lake.ids()) == [1, 2, 4, 2**64 - 1]


@pytest.mark.slow
async def test_iceberg_asks_for_a_snapshot_after_any_other_migration_of_the_key(lake):
    await to_lake(lake, keyed("r", id=1))
    for changed in (keyed("u", new=1), keyed("d", new=1), keyed("c", id=1, more=2), keyed("u", TEXT, id="1")):
        with pytest.raises(ConfigError, match="the key") as raised:
            await to_lake(lake, changed)
        assert "-t t --to end" in raised.value.hint
        assert "generation" not in str(raised.value)
    assert lake.ids() == [1]


def test_a_search_index_gets_whole_rows():
    sink = configured(SearchSink, {"url": "http://127.0.0.1:1", "format": "debezium"})
    indexed, deleted = sink.describe(Batch(records(event("c", 1, "BM4=", decimal(2)), event("d", 1))))
    assert indexed.endswith(' {"id":1,"v":12.30}')
    assert deleted.startswith(r'{"delete":{"_index":"t","_id":"{\"id\":1}"')
    with pytest.raises(Bad, match="lacks"):
        list(sink.describe(Batch(records(event("u", 1, "__debezium_unavailable_value", {"type": "string"})))))


@known_fault("the search sinks do not check events for migrations")
def test_a_search_index_notices_a_rename():
    sink = configured(SearchSink, {"url": "http://127.0.0.1:1", "format": "debezium"})
    with suppress(DestinationError), expected_failure("old name"):
        before, _ = sink.describe(Batch(records(event("c", 1, 7), event("c", 2, 8, column="w"))))
        assert '"v"' not in before, "the first document keeps the old name"


@pytest.mark.parametrize("op", ["u", "d"])
async def test_a_new_key_column_beside_the_old_one_holds_the_topic(lite, op):
    await lite.write(*records(keyed("c", id=1)), **EVENTS)
    with pytest.raises(DestinationError, match="has changed from id to new"):
        await lite.write(record(keyed(op, new=7)[0], keyed(op, id=1, new=7)[1]), **EVENTS)


def scaled(op, digits, scale):
    value = {"scale": scale, "value": b64encode(digits.to_bytes(2)).decode()}
    return keyed(op, {"type": "struct", "name": "io.debezium.data.VariableScaleDecimal"}, id=value)


@pytest.mark.parametrize("sink", ["pg", "lake"])
async def test_a_deletion_stops_if_an_equal_key_may_be_in_another_partition(sink, pg, lake):
    async def write_to(partition, *events):
        if sink == "pg":
            await pg.write(*records(*events, partition=partition), **EVENTS)
        else:
            batch = Batch(lake.record(value, key, partition=partition) for key, value in events)
            await lake.sink(format="debezium").write(batch)

    await write_to(1, scaled("c", 100, 2), scaled("c", 225, 2))
    await write_to(0, scaled("c", 300, 2), scaled("d", 300, 2), scaled("c", 35, 1), scaled("d", 35, 1))
    with pytest.raises((ConfigError, DestinationError), match="several notations"):
        await write_to(0, scaled("c", 10, 1), scaled("d", 10, 1))
    assert len(await pg.rows() if sink == "pg" else lake.ids()) == 2


@pytest.mark.parametrize("op", ["u", "d"])
@pytest.mark.parametrize("is_empty", [False, True])
async def test_a_key_column_with_a_new_name_holds_the_topic_until_the_copy_has_that_name(copy, op, is_empty):
    await copy.write(*records(keyed("c", id=1), *[keyed("d", id=1)] * is_empty), **EVENTS)
    ends = dict(copy.ends)
    with pytest.raises(DestinationError, match=r"(?s)has changed from id to new.*rename it.*take a snapshot"):
        await copy.write(*records(keyed(op, new=1)), **EVENTS)
    await copy.sql("ALTER TABLE things RENAME COLUMN id TO new")
    copy.ends = dict(ends)
    with pytest.raises((DestinationError, BadRecords)):  # an earlier event, which the sink had not written
        await copy.write(*records(keyed(op, id=1)), **EVENTS)
    copy.ends = ends
    await copy.write(*records(keyed(op, new=1)), **EVENTS)
    assert await copy.rows("new") == [(1,)] * (op == "u")


def of_columns(names, *, has_schema=True):
    """Return the insertion of a row with these columns."""
    key, value = keyed("c", **dict.fromkeys(names.split(), 1))
    key = {"schema": struct(id=INTEGER), "payload": {"id": 1}}
    return (key, value) if has_schema else (key["payload"], value["payload"])


@pytest.mark.parametrize("has_schema", [True, False])
@pytest.mark.parametrize(
    ("layouts", "column"), [(["id v", "v id"], "id"), (["id v w", "id w v"], "v"), (["id v w", "id w", "id w v"], "v")]
)
async def test_a_column_that_may_be_replaced_under_its_name_holds_the_topic(lite, layouts, column, has_schema):
    await lite.sql("CREATE TABLE things (id integer PRIMARY KEY, v integer, w integer)")
    *earlier, last = (of_columns(each, has_schema=has_schema) for each in layouts)
    for each in earlier:
        await lite.write(*records(each), **EVENTS)
    with pytest.raises(DestinationError, match=f"dropped {column} and added it again"):
        await lite.write(*records(last), **EVENTS)
    await lite.write(*records(last), **EVENTS, migrated_columns=[f"t.{column}"])


async def test_a_rename_is_noticed_within_a_batch_of_events_without_a_schema(lite):
    await lite.sql("CREATE TABLE things (id integer PRIMARY KEY, v integer, w integer)")
    events = records(of_columns("id v", has_schema=False), of_columns("id w", has_schema=False))
    with pytest.raises(DestinationError, match="renamed v to w"):
        await lite.write(*events, **EVENTS)


def test_registered_schemas_show_which_columns_a_migration_has_filled():
    avro = [
        {"name": "required", "type": "int"},
        {"name": "defaulted", "type": ["int", "null"], "default": 0},
        {"name": "plain", "type": ["null", "int"], "default": None},
    ]
    number = {"type": "integer", "connect.type": "int32"}
    json = {"required": number, "defaulted": {"oneOf": [{"type": "null"}, number | {"default": 0}]}}
    json["plain"] = {"oneOf": [{"type": "null"}, number]}
    for found in (
        avro_format._connect_schema({"type": "record", "name": "Value", "fields": avro}, {}, ""),
        json_schema_format._connect_schema({"type": "object", "properties": json}),
    ):
        assert [column.field for column in found.fields if column.is_filled] == ["required", "defaulted"]
