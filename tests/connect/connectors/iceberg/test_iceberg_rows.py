"""What the Iceberg sink makes of records: appended rows, upserts and migrations."""

import json
import random
from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import UUID

import pyarrow as pa
import pytest

from ottla.client import ConfigError
from ottla.client.capture.captured_tables import CapturedTable
from ottla.client.capture.table_headers import OBSOLETE, TableHeader
from ottla.connect import Batch
from ottla.connect.connectors.iceberg import data_files
from ottla.connect.tasks.transforms import chain
from ottla.connect.typed_sink import BadRecords
from tests.connect.lake import as_bytes, captured, lake  # noqa: F401

pytestmark = pytest.mark.slow

# ruff: noqa: F811
PLAIN = captured({"id": "integer", "v": "text"})
A_UUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"


@pytest.mark.parametrize("keys", [[], ["id"]])
async def test_inferred_types_grow_and_keep_the_earlier_values(lake, keys):
    sink = lake.sink(keys=keys)
    await sink.write(lake.batch({"id": 1, "rain": 2, "tags": [], "at": {"x": 1}, "zip": 7}))
    await sink.write(lake.batch({"id": 2, "rain": 0.5, "tags": [{"a": 1}], "at": {"x": 1.5, "y": "n"}, "zip": "N1"}))
    assert lake.rows("id", "rain", "tags", "at", "zip", "zip__string", "_rest") == [
        (1, 2.0, [], {"x": 1.0, "y": None}, 7, None, None),
        (2, 0.5, [{"a": 1}], {"x": 1.5, "y": "n"}, None, "N1", None),
    ]


async def test_repeated_composite_keys_make_one_snapshot_without_delete_files(lake):
    sink = lake.sink(keys=["a", "b"])
    for round_number in (0, 2):
        rows = [{"a": str(n), "b": "x", "v": round_number + again} for again in (0, 1) for n in range(3000)]
        await sink.write(lake.batch(*rows, {"a": "1:", "b": "2", "v": 3}, {"a": "1", "b": ":2", "v": 3}))
    await sink.write(Batch([lake.record(None, ["5", "x"]), lake.record(None, {"b": "x", "a": "6"})]))
    assert lake.rows("v") == [(3,)] * 3000
    summaries = [snapshot.summary for snapshot in lake.table().snapshots()]
    assert [summary["total-records"] for summary in summaries] == ["3002", "3002", "3000"]
    assert {summary["total-delete-files"] for summary in summaries} == {"0"}


async def test_a_missing_column_keeps_its_value_and_null_clears_it(lake):
    sink, headers = lake.sink(), captured({"id": "integer", "v": "text", "grid": "integer[]"})
    await sink.write(lake.batch(*({"id": n, "v": "large", "grid": "{{1},{2}}"} for n in (1, 2)), headers=headers))
    updates = {"id": 1}, {"id": 2, "v": None, "grid": None}, {"id": 3, "v": "new", "grid": "{1}"}, {"id": 3}
    await sink.write(lake.batch(*updates, headers=headers))
    await sink.write(lake.batch({"id": 4}, headers=(*headers, (OBSOLETE, b""))))
    assert lake.rows("id", "v", "grid", "_rest") == [
        (1, "large", None, '{"grid":"{{1},{2}}"}'),
        (2, None, None, None),
        (3, "new", [1], None),
    ]
    assert (sink.skipped_records, sink.unfit_records) == (1, 2)


@pytest.mark.parametrize("order", [[[0, 1]], [[0], [1]], [[1], [0]]])
async def test_an_update_of_the_key_arrives_in_two_partitions(lake, order):
    sink = lake.sink()
    await sink.write(lake.batch({"id": 1, "v": "a"}, headers=PLAIN))
    records = lake.record(None, 1, PLAIN), lake.record({"id": 2, "v": "a"}, 2, PLAIN, partition=1)
    for indexes in order:
        await sink.write(Batch(records[index] for index in indexes))
    assert lake.rows("id", "v") == [(2, "a")]


KEY_PARTS = {
    "uuid": (A_UUID, A_UUID),
    "timestamp with time zone": ("2024-01-02T03:04:05.5+00:00", "2024-01-02 03:04:05.5+00"),
    "date": ("2024-01-02", "2024-01-02"),
    "time without time zone": ("03:04:05", "03:04:05"),
    "numeric(5,2)": (1.5, "1.50"),
    "double precision": (1.5, "1.5"),
    "boolean": (True, "t"),
    "bytea": ("\\xff00", "\\xff00"),
    "text": ('{"text": "ü, and longer than the bounds"}',) * 2,
    "smallint": (-3, "-3"),
}


@pytest.mark.parametrize(
    "key", [list(KEY_PARTS), *(pytest.param([kind], marks=pytest.mark.slow) for kind in KEY_PARTS)]
)
async def test_a_tombstone_deletes_a_key_of_any_type(lake, key):
    sink, headers = lake.sink(), captured({kind: kind for kind in KEY_PARTS}, key)
    await sink.write(lake.batch({kind: value for kind, (value, _) in KEY_PARTS.items()}, headers=headers))
    assert lake.rows("bytea") == [(b"\xff\0",)]
    parts = [KEY_PARTS[kind][1] for kind in key]
    await sink.write(lake.batch(None, key=parts if len(key) > 1 else parts[0].encode(), headers=headers))
    assert lake.rows("bytea") == []


@pytest.mark.parametrize("seed", range(2))
async def test_random_changes_equal_a_dictionary(lake, monkeypatch, seed):
    monkeypatch.setattr(data_files, "UPSERTED_BYTES", 500)
    chance, expected = random.Random(seed), {}
    sink = lake.sink(keys=["id"], partition_by=["bucket(2, a)"] * (seed % 2), columns={"a": "int64"})
    for _ in range(6):
        records = []
        for key in (chance.randrange(-20, 20) for _ in range(chance.choice((2, 60)))):
            fields = {"a": chance.randrange(9), "b": [chance.randrange(9)]}
            row = {name: chance.choice((value, value, None)) for name, value in fields.items() if chance.random() < 0.7}
            if chance.random() < 0.25:
                expected.pop(key, None)
                records.append(lake.record(None, key, partition=key % 3))
            else:
                expected[key] = expected.get(key, {}) | row
                records.append(lake.record({"id": key, **row}, key, partition=key % 3))
        await sink.write(Batch(records))
    assert lake.rows("id", "a", "b") == [(key, row.get("a"), row.get("b")) for key, row in sorted(expected.items())]


async def test_a_generation_replaces_all_rows_and_may_have_another_key(lake):
    sink, second = lake.sink(), captured({"id": "uuid", "v": "text"}, ("v", "id"), generation=2)
    await sink.write(lake.batch({"id": 1, "v": "a"}, headers=PLAIN))
    late = lake.batch({"id": 2, "v": "b"}, headers=PLAIN, partition=1)
    await sink.write(Batch([lake.truncate(second)]))
    assert (lake.ids(), lake.types()) == ([], {"id": "string", "v": "string"})
    await lake.sink().write(late)
    await sink.write(lake.batch({"id": A_UUID, "v": "a"}, {"id": A_UUID, "v": "b"}, headers=second))
    assert lake.rows("v", "id") == [("a", A_UUID), ("b", A_UUID)]
    assert lake.table().schema().identifier_field_names() == {"id", "v"}


TYPE_CHANGES = [
    ("numeric(8,2)", 1.25, "numeric(12,4)", 1.2567, "decimal(12, 4)", Decimal("1.2567")),
    ("text", "a", "text[]", "{a}", "list<string>", ["a"]),
    ("integer", 1, "bigint", 2**60, "long", 2**60),
    ("numeric(8,2)", 1.25, "numeric(20,2)", 1.5, "decimal(20, 2)", Decimal("1.5")),
    ("numeric(8,2)", 1.25, "numeric", 1.125, "decimal(20, 12)", Decimal("1.125")),
    ("integer", 1, "numeric(10,2)", 1.5, "decimal(10, 2)", Decimal("1.5")),
    ("integer", 1, "double precision", 1.5, "double", 1.5),
    ("integer", 1, "text", "one", "string", "one"),
    ("integer", 1, "boolean", True, "boolean", True),
    ("bigint", 1, "integer", 2, "int", 2),
    ("real", 1.5, "double precision", 0.1, "double", 0.1),
    ("double precision", 1.5, "numeric(10,2)", 1.5, "decimal(10, 2)", Decimal("1.5")),
    ("date", "2024-01-02", "timestamp without time zone", "2024-01-02T03:00:00", "timestamp", datetime(2024, 1, 2, 3)),
    ("timestamp without time zone", "2024-01-02T03:00:00", "date", "2024-01-02", "date", date(2024, 1, 2)),
    (
        "timestamp without time zone",
        "2024-01-02T00:00:00",
        "timestamp with time zone",
        "2024-01-02T00:00:00+00:00",
        "timestamptz",
        datetime(2024, 1, 2, tzinfo=UTC),
    ),
    ("text", "7", "integer", 7, "int", 7),
    ("text", "{}", "jsonb", {"a": 1}, "string", '{"a":1}'),
    ("jsonb", {"a": 1}, "text", "a", "string", "a"),
    ("text", A_UUID, "uuid", A_UUID, "string", A_UUID),
    ("integer[]", "{1}", "bigint[]", "{2}", "list<long>", [2]),
]


@pytest.mark.parametrize(
    "change", [*TYPE_CHANGES[:3], *(pytest.param(change, marks=pytest.mark.slow) for change in TYPE_CHANGES[3:])]
)
async def test_a_column_has_values_throughout_a_change_of_its_type(lake, change):
    old_type, old_value, new_type, new_value, iceberg_type, expected = change
    old, new = (captured({"id": "integer", "v": kind}) for kind in (old_type, new_type))
    await lake.sink().write(lake.batch(*({"id": n, "v": old_value} for n in (1, 2, 3)), headers=old))
    before = lake.rows("id", "v")
    late = lake.batch({"id": 2, "v": old_value}, headers=old, partition=1)
    for batch in (lake.batch({"id": 1, "v": new_value}, headers=new), late):
        await lake.sink().write(batch)
        rows = lake.rows("id", "v")
        assert all(value is not None for _, value in rows)
        assert rows[2] == before[2]
    await lake.sink().write(lake.batch({"id": 2, "v": new_value}, {"id": 3, "v": None}, headers=new, partition=1))
    assert lake.types() == {"id": "int", "v": iceberg_type}
    assert lake.rows("id", "v", "_rest") == [(1, expected, None), (2, expected, None), (3, None, None)]


async def test_the_first_batch_may_have_several_migrations(lake):
    history = [("integer", 1), ("text", "a"), ("date", "2024-01-02")]
    records = [lake.record({"id": 1, "v": v}, 1, captured({"id": "integer", "v": kind})) for kind, v in history]
    await lake.sink().write(Batch(records))
    assert (lake.types(), lake.rows("v")) == ({"id": "int", "v": "date"}, [(date(2024, 1, 2),)])


async def test_columns_are_renamed_dropped_and_added_and_a_late_record_does_not_undo_that(lake):
    sink, old = lake.sink(), captured({"name": "text", "id": "integer", "gone": "text"})
    new = captured({"title": "text", "id": "integer", "added": "text"})
    await sink.write(lake.batch(*({"name": "a", "id": n, "gone": "x"} for n in (1, 2, 3)), headers=old))
    late = lake.batch({"name": "a", "id": 2, "gone": "y"}, headers=old, partition=1)
    await sink.write(lake.batch({"title": "b", "id": 1, "added": "z"}, headers=new))
    await sink.write(late)
    assert list(lake.types()) == ["title", "id", "added"]
    rows = lake.rows("id", "title", "added", "_rest")
    assert rows == [(1, "b", "z", None), (2, "a", None, None), (3, "a", None, None)]


async def test_a_transform_that_removes_a_field_from_some_rows_drops_no_column(lake):
    def hide(record):
        if record.value and json.loads(record.value)["id"] == 2:
            record.value = as_bytes({"id": 2})
        return record

    sink, transform = lake.sink(), chain([hide])
    for value, key in (({"id": 1, "v": "a"}, 1), (None, 3), ({"id": 2, "v": "b"}, 2)):
        await sink.write(Batch(transform(lake.record(value, key, PLAIN))))
    assert lake.rows("id", "v") == [(1, "a"), (2, None)]


@pytest.mark.parametrize("mode", ["auto", "append"])
async def test_an_empty_table_is_created_once(lake, mode):
    header = TableHeader("shop", "public", "t", columns={"id": "integer", "v": "text"})
    sink = lake.sink(mode=mode)
    for _ in range(2):
        await sink.copy_empty_table(CapturedTable("t", "db", header, ("id",), "first"))
    assert (lake.types(), lake.ids(), len(lake.table().snapshots())) == ({"id": "int", "v": "string"}, [], 1)
    await sink.write(lake.batch({"id": 1, "v": "a"}, {"id": 1, "v": "b"}, key=1, headers=PLAIN))
    assert lake.ids() == ([1] if mode == "auto" else [1, 1])


@pytest.mark.parametrize(
    ("columns", "written_ms", "expected"),
    [
        ({"id": "integer", "v": "text", "w": "date"}, 2000, {"id": 1, "v": "a", "w": None}),
        ({"id": "integer"}, 2000, {"id": 1}),
        ({"id": "integer"}, 999, {"id": 1, "v": "a"}),  # the record is newer
        ({"id": "integer", "v": "date"}, 2000, {"id": 1, "v": "a"}),  # a new copy follows
        ({}, 2000, {"id": 1, "v": "a"}),  # the source has transforms
    ],
)
async def test_a_definition_adds_and_drops_columns_without_a_record(lake, columns, written_ms, expected):
    sink, header = lake.sink(), TableHeader("shop", "public", "t", columns=columns)
    await sink.write(lake.batch({"id": 1, "v": "a"}, key=1, headers=PLAIN))
    await sink.follow_definition(CapturedTable("t", "db", header, ("id",), "first"), written_ms)
    assert lake.table().scan().to_arrow().to_pylist() == [expected | {"_rest": None}]
    assert await sink.offsets([("t", 0)]) == {("t", 0): 1}
    await sink.write(lake.batch({"id": 2, "v": "b"}, key=2, headers=PLAIN))  # of a source that is behind
    assert lake.rows("id", "v") == [(1, expected.get("v")), (2, "b")]


async def test_similar_names_merge_neither_columns_nor_tables(lake):
    sink = lake.sink(keys=["k.1"])
    row = {"k.1": 0, "id": 1, "ID": 2, "a.b": 3, "a b": 4, "a_b": 5, "a_x20b": 6, "_rest": 7}
    await sink.write(lake.batch(row))
    await sink.write(lake.batch({"k.1": 0, "a": {"b": 8}}))
    assert list(lake.table().scan().to_arrow().to_pylist()[0].values()) == [*range(8), {"b": 8}, None]
    topics = "s.users", "s.Users", "s.a.b", "s.a_b"
    await sink.write(Batch(lake.record({"k.1": 0, "id": topic}, topic=topic) for topic in topics))
    assert [lake.ids(topic) for topic in topics] == [[topic] for topic in topics]
    with pytest.raises(ConfigError, match="both have the table"):
        await sink.write(lake.batch(row, topic="default.t"))


async def test_all_bad_records_are_named_before_a_commit(lake):
    sink = lake.sink(keys=["id"])
    batch = lake.batch({"id": 1}, b"{", {"v": 1}, {"id": "x"}, None, {"id": 2})
    with pytest.raises(BadRecords) as raised:
        await sink.write(batch)
    assert [bad.record.offset for bad in raised.value.bad] == [1, 2, 3, 4]
    assert not lake.catalog.table_exists("default.t")


async def test_a_table_of_the_user_keeps_its_types_and_is_not_maintained(lake):
    lake.catalog.create_namespace("default")
    columns = [
        ("id", pa.uuid()),
        pa.field("price", pa.decimal128(6, 2), nullable=False),
        ("m", pa.map_(pa.string(), pa.int32())),
    ]
    lake.catalog.create_table("default.t", pa.schema(columns))
    sink, lake.ahead_s = lake.sink(keys=["id"]), 10**7
    for price in (1, 2, "3.5"):
        await sink.write(lake.batch({"id": A_UUID, "price": price, "m": {"a": 1}}))
    assert lake.rows("id", "price", "m") == [(UUID(A_UUID), Decimal("3.5"), [("a", 1)])]
    assert len(lake.table().snapshots()) == 3
    with pytest.raises(BadRecords):
        await sink.write(lake.batch({"id": A_UUID, "price": None}))


async def test_partitions_and_given_types(lake):
    sink = lake.sink(partition_by=["the region", "day(at)", "hour(_timestamp)"], columns={"at": "timestamp"})
    regions = "../a/b", None, "ü ?#%20"
    await sink.write(lake.batch(*({"id": n, "the region": regions[n], "at": "2024-01-02T03:00:00Z"} for n in range(3))))
    assert lake.rows("id", "the region") == list(enumerate(regions))
    assert len(list(lake.table().scan().plan_files())) == len(lake.table().spec().fields) == 3


@pytest.mark.parametrize(("keys", "problem"), [([], "appended"), (["v"], "key of t has changed")])
async def test_the_key_of_a_filled_table_cannot_be_changed_by_a_setting(lake, keys, problem):
    await lake.sink(keys=keys).write(lake.batch({"id": 1, "v": 1}))
    with pytest.raises(ConfigError, match=problem):
        await lake.sink(keys=["id"]).write(lake.batch({"id": 1, "v": 1}))


async def test_types_that_iceberg_lacks_and_a_growing_scale(lake):
    sink = lake.sink(columns={"at": "timestamp[ns]", "unused": "int64"})
    headers = captured({"id": "smallint", "at": "text", "amount": "numeric"})
    amounts = "1.5", "123456789012.5", "0.33333333333333333333"
    for number, amount in enumerate(amounts):
        row = {"id": number, "at": "2024-01-02T00:00:00.000001000Z", "amount": amount}
        await sink.write(lake.batch(row, headers=headers))
    at = datetime(2024, 1, 2, microsecond=1, tzinfo=UTC)
    assert lake.rows("id", "at", "amount") == [(number, at, Decimal(amount)) for number, amount in enumerate(amounts)]
    assert lake.types() == {"id": "int", "at": "timestamptz", "amount": "decimal(32, 20)"}


@pytest.mark.parametrize("keys", [[], ["id"]])
async def test_nanoseconds_are_cut_only_on_request(lake, keys):
    sink = lake.sink(columns={"at": "timestamp[ns]"}, keys=keys)
    batch = lake.batch({"id": 1, "at": "2024-01-02T00:00:00.000001999Z"})
    with pytest.raises(ConfigError, match="'at' has nanoseconds"):
        await sink.write(batch)
    sink.errors_tolerance = "all"
    await sink.write(batch)
    assert lake.rows("at") == [(datetime(2024, 1, 2, microsecond=1, tzinfo=UTC),)]


@pytest.mark.parametrize("items", [[{"a": 1}, None], [[{"unit-price": 1}], None, []]])
async def test_lists_of_objects_keep_nulls_and_fields_when_written_and_rewritten(lake, items):
    sink = lake.sink(keys=["id"])
    await sink.write(lake.batch({"id": 1, "items": items}, {"id": 2, "items": []}, {"id": 3, "items": None}))
    await sink.write(lake.batch({"id": 2, "v": 1}))
    assert lake.rows("id", "items") == [(1, items), (2, []), (3, None)]


async def test_a_missing_map_of_objects_stays_null(lake):
    lake.catalog.create_namespace("default")
    prices = pa.map_(pa.string(), pa.struct({"a": pa.int64()}))
    lake.catalog.create_table("default.t", pa.schema({"id": pa.int64(), "m": prices}))
    await lake.sink(keys=["id"]).write(lake.batch({"id": 1, "m": {"k": {"a": 1}}}, {"id": 2, "m": {}}, {"id": 3}))
    assert lake.rows("id", "m") == [(1, [("k", {"a": 1})]), (2, []), (3, None)]


async def test_a_partial_update_without_its_row_writes_no_null(lake):
    sink = lake.sink()
    await sink.write(lake.batch({"id": 1, "v": "large"}, key=1, headers=PLAIN))
    moved = lake.batch({"id": 2}, key=2, headers=PLAIN)
    with pytest.raises(ConfigError, match="lack unchanged columns"):
        await sink.write(moved)
    assert lake.rows("id", "v") == [(1, "large")]
    sink.errors_tolerance = "all"
    await sink.write(moved)
    assert lake.rows("id", "v") == [(1, "large"), (2, None)]
