"""Upserts by position deletes, and the compaction that keeps them few."""

import random

import polars as pl
import pytest
from pyiceberg.manifest import ManifestContent

from ottla.client import ConfigError
from ottla.connect import Batch
from ottla.connect.connectors.iceberg import data_files, maintenance
from ottla.connect.connectors.iceberg.changes import convert_topic
from ottla.connect.connectors.iceberg.manifests import live_entries
from ottla.connect.connectors.iceberg.position_deletes import PositionDeletes
from ottla.connect.typed_sink import BadRecords
from tests.connect.lake import captured, lake  # noqa: F401

pytestmark = pytest.mark.slow

# ruff: noqa: F811


@pytest.fixture(autouse=True)
def large_files(monkeypatch):
    monkeypatch.setattr(data_files, "REWRITTEN_BYTES", 0)


def files(lake, content=ManifestContent.DATA):
    return {entry.data_file for entry in live_entries(lake.table(), content)}


def delete_files(lake):
    return files(lake, ManifestContent.DELETES)


async def filled(lake, **settings):
    sink = lake.sink(keys=["id"], **settings)
    await sink.write(lake.batch(*({"id": n, "v": 0, "kept": f"k{n}"} for n in range(100))))
    return sink


async def test_an_update_writes_only_its_rows_and_their_positions(lake):
    sink = await filled(lake)
    before = files(lake)
    await sink.write(Batch([lake.record({"id": 7, "v": 1}), lake.record(None, 8), lake.record({"id": 100, "v": 1})]))
    assert before < files(lake)
    assert [each.record_count for each in (*files(lake) - before, *delete_files(lake))] == [2, 2]
    rows = lake.rows("id", "v", "kept")
    assert (len(rows), rows[6:9], rows[-1]) == (100, [(6, 0, "k6"), (7, 1, "k7"), (9, 0, "k9")], (100, 1, None))
    assert lake.table().current_snapshot().summary["total-position-deletes"] == "2"


async def test_a_delete_file_that_another_compaction_has_left_is_removed(lake):
    sink = await filled(lake)
    await sink.write(lake.batch(None, key=8))
    (table := lake.table()).overwrite(table.scan().to_arrow())
    assert delete_files(lake)
    await sink.write(lake.batch({"id": 100}))
    assert (delete_files(lake), len(lake.ids())) == (set(), 100)


async def test_a_table_without_the_property_stays_copy_on_write_and_can_go_back(lake):
    sink = await filled(lake)
    lake.table().transaction().remove_properties("write.merge.mode").commit_transaction()
    await sink.write(lake.batch({"id": 1, "v": 1}))
    assert not delete_files(lake)
    lake.set_properties({"write.merge.mode": "merge-on-read"})
    await sink.write(lake.batch({"id": 2, "v": 2}))
    assert delete_files(lake)
    lake.set_properties({"write.merge.mode": "copy-on-write"})
    await sink.write(lake.batch({"id": 100, "v": 0}))
    assert not delete_files(lake)
    assert lake.rows("id", "v") == [(n, n if n < 3 else 0) for n in range(101)]


async def test_a_file_is_rewritten_once_a_fifth_of_it_is_deleted(lake):
    sink = await filled(lake)
    first = files(lake)
    await sink.write(Batch(lake.record(None, n) for n in range(19)))
    assert files(lake) == first
    await sink.write(lake.batch(None, key=19))
    assert ([each.record_count for each in files(lake)], delete_files(lake)) == ([80], set())
    assert lake.table().current_snapshot().summary.operation.value == "replace"


@pytest.mark.filterwarnings("ignore:Iceberg scan planning")  # Polars advises a plugin
@pytest.mark.parametrize("partition_by", [[], ["region"]])
async def test_random_changes_equal_a_dictionary_and_leave_few_delete_files(lake, monkeypatch, partition_by):
    monkeypatch.setattr(data_files, "UPSERTED_BYTES", 3000)
    monkeypatch.setattr(maintenance, "MERGED_FILES", 4)
    rng, sink = random.Random(1), lake.sink(keys=["id"], partition_by=partition_by)
    model = {n: {"id": n, "region": "eu", "v": 0} for n in range(300)}
    await sink.write(lake.batch(*model.values()))
    for number in range(1, 13):
        records = []
        for key in rng.choices(range(320), k=12):
            change = rng.choice([None, {"v": number}, {"region": rng.choice(["eu", "us"])}, {"region": None, "v": 0}])
            records.append(lake.record(change and {"id": key, **change}, key))
            row = model.pop(key, {"id": key, "region": None, "v": None})
            model |= {key: row | change} if change else {}
        await sink.write(Batch(records))
        table = lake.table()
        deletes = PositionDeletes(table, live_entries(table, ManifestContent.DELETES))
        assert all(len(deletes.files_for(entry)) <= 1 for entry in live_entries(table, ManifestContent.DATA))
        paths = {each.file_path for each in files(lake)}
        assert all(paths.intersection(deletes.targets(each)) for each in delete_files(lake))
    expected = sorted(tuple(row.values()) for row in model.values())
    assert delete_files(lake)
    assert lake.rows("id", "region", "v") == expected
    assert sorted(pl.scan_iceberg(lake.table()).select("id", "region", "v").collect().rows()) == expected


@pytest.mark.parametrize("keys", [(None, None), ("event 1", "event 2"), (1, {"id": 1})])
async def test_records_for_one_row_in_two_partitions_are_refused(lake, keys):
    sink = lake.sink(keys=["id"])
    with pytest.raises(ConfigError, match="not partitioned by id"):
        await sink.write(Batch(lake.record({"id": 1}, key, partition=number) for number, key in enumerate(keys)))


@pytest.mark.parametrize("key", [None, "event 1", 2])
async def test_an_older_record_of_another_partition_brings_no_deleted_row_back(lake, key):
    older = lake.record({"id": 1}, key)
    await lake.sink(keys=["id"]).write(lake.batch({"id": 1}, None, key=1, partition=1))
    with pytest.raises(ConfigError, match="not partitioned by id") as raised:
        await lake.sink(keys=["id"]).write(Batch([older]))
    assert (raised.value.blamed_topic, lake.ids()) == ("t", [])


@pytest.mark.parametrize(("names", "key"), [(["id"], 1), (["id"], {"id": 1}), (["v"], b"a"), (["id", "v"], [1, "a"])])
async def test_records_with_the_keys_of_their_rows_may_be_in_any_partition(lake, names, key):
    await lake.sink(keys=names).write(lake.batch({"id": 1, "v": "a"}, key=key, partition=1))
    assert lake.rows("id", "v") == [(1, "a")]


@pytest.mark.parametrize("mode", ["merge-on-read", "copy-on-write"])
async def test_a_table_with_the_column_of_an_earlier_release_is_still_written(lake, monkeypatch, mode):
    async def with_column(*arguments):
        result = await convert_topic(*arguments)
        result.rows = result.rows.append_column("_ottla_record", [["0:1"] * len(result.rows)])
        return result

    with monkeypatch.context() as patched:
        patched.setattr("ottla.connect.connectors.iceberg.sink.convert_topic", with_column)
        await lake.sink(keys=["id"]).write(lake.batch(*({"id": n, "v": 0} for n in range(100))))
    lake.set_properties({"write.merge.mode": mode})
    changes = [({"id": 1, "v": 1}, 1), (None, 2), ({"id": 3}, 3)]
    await lake.sink(keys=["id"]).write(Batch(lake.record(*each, partition=1) for each in changes))
    assert lake.rows("id", "v", "_ottla_record")[:4] == [(0, 0, "0:1"), (1, 1, None), (3, 0, None), (4, 0, "0:1")]


async def test_a_key_may_come_as_the_text_of_its_number(lake):
    sink = await filled(lake)
    await sink.write(lake.batch({"id": "7", "v": 1}, {"id": "400", "v": 2}))
    assert [row for row in lake.rows("id", "v") if row[1]] == [(7, 1), (400, 2)]
    assert list(lake.types()) == ["id", "v", "kept"]
    with pytest.raises(BadRecords) as raised:
        await sink.write(lake.batch({"id": "007"}, {"id": "8"}, {"id": "A-1"}))
    assert ['columns = {id = "string"}' in str(bad) for bad in raised.value.bad] == [True, True]


@pytest.mark.parametrize("is_row_first", [False, True])
async def test_a_key_that_changes_only_its_scale_keeps_its_row(lake, is_row_first):
    sink, headers = lake.sink(), captured({"id": "numeric", "v": "text"})
    await sink.write(lake.batch(b'{"id": 2.50, "v": "old"}', key=b"2.50", headers=headers))
    change = [(None, b"2.50", headers, 0), (b'{"id": 2.5, "v": "new"}', b"2.5", headers, 1)]
    await sink.write(Batch(lake.record(*each) for each in (change[::-1] if is_row_first else change)))
    assert lake.rows("v") == [("new",)]
    await sink.write(lake.batch(None, key=b"2.5", headers=headers, partition=1))
    assert lake.rows("v") == []
