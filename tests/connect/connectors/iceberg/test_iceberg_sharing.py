"""The Iceberg sink in a lake whose tables others read, tag, alter, roll back, copy and restore."""

import datetime
import json
import re
import shutil
import sqlite3
from contextlib import closing
from decimal import Decimal
from unittest.mock import Mock

import pytest
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import NoSuchTableError
from pyiceberg.table.update import SetSnapshotRefUpdate
from pyiceberg.types import StringType

from ottla.client import ConfigError
from ottla.connect import Batch, DestinationError
from ottla.connect.connectors.iceberg import expiry, locations, sink as sink_module
from ottla.connect.connectors.iceberg.expiry import DAY_S
from tests.connect.lake import captured, lake  # noqa: F401

pytestmark = pytest.mark.slow

# ruff: noqa: F811


async def write_each(lake, sink, numbers, **fields):
    """Commit a row for each number, and return the ids of the snapshots."""
    ids = []
    for number in numbers:
        await sink.write(lake.batch({"id": number, **fields}))
        ids.append(lake.table().current_snapshot().snapshot_id)
    return ids


def snapshot_ids(lake):
    return [each.snapshot_id for each in lake.table().snapshots()]


def as_released(lake):
    """Remove what release 0.3.0 did not store."""
    definition = json.loads(lake.table().properties["ottla.definition"])
    lake.set_properties({"ottla.definition": json.dumps({**definition, "ids": {}})})
    lake.table().transaction().remove_properties("ottla.catalog", "ottla.sequence").commit_transaction()


# --- history ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("properties", "kept"),
    [
        ({}, 2),
        ({"history.expire.min-snapshots-to-keep": "3"}, 3),
        ({"history.expire.max-snapshot-age-ms": str(7 * DAY_S * 1000)}, 4),
        ({"history.expire.max-snapshot-age-ms": "a week"}, 4),
    ],
)
async def test_the_properties_of_a_table_decide_its_history(lake, monkeypatch, properties, kept):
    monkeypatch.setattr(expiry, "SNAPSHOTS_MAX", 2)
    sink = lake.sink()
    ids = await write_each(lake, sink, [0])
    lake.set_properties(properties)
    ids += await write_each(lake, sink, [1, 2, 3])
    assert snapshot_ids(lake) == ids[-kept:]


async def test_branches_and_tags_have_their_own_retention(lake):
    sink = lake.sink()
    ids = await write_each(lake, sink, range(5))
    lake.table().manage_snapshots().create_tag(ids[0], "brief", max_ref_age_ms=1000).commit()
    lake.table().manage_snapshots().create_branch(ids[2], "audit", min_snapshots_to_keep=2).commit()
    main = SetSnapshotRefUpdate(ref_name="main", type="branch", snapshot_id=ids[-1], min_snapshots_to_keep=2)
    lake.table()._do_commit((main,), ())
    lake.ahead_s = 2 * DAY_S
    ids += await write_each(lake, sink, [5])
    assert snapshot_ids(lake) == [ids[1], ids[2], ids[4], ids[5]]
    assert {name: ref.min_snapshots_to_keep for name, ref in lake.table().refs().items()} == {"main": 2, "audit": 2}


@pytest.mark.parametrize("commits_before", [0, 1])
async def test_a_tag_that_is_created_during_a_commit_stays(lake, monkeypatch, commits_before):
    sink, original = lake.sink(), SqlCatalog.commit_table
    oldest, _ = await write_each(lake, sink, [0, 1])
    left = [None] * commits_before

    def commit_table(*arguments):
        if left:
            left.pop()
        else:
            monkeypatch.setattr(SqlCatalog, "commit_table", original)
            lake.table().manage_snapshots().create_tag(oldest, "rescued").commit()
        return original(*arguments)

    monkeypatch.setattr(SqlCatalog, "commit_table", commit_table)
    lake.ahead_s = 2 * DAY_S
    await write_each(lake, sink, [2])
    assert lake.table().refs()["rescued"].snapshot_id == oldest


@pytest.mark.parametrize("owner_expires", [False, True])
async def test_after_a_rollback_to_a_foreign_snapshot_the_sink_writes_again_or_stops(lake, owner_expires):
    sink = lake.sink()
    [first] = await write_each(lake, sink, [0])
    (table := lake.table()).overwrite(table.scan().to_arrow())
    tagged = lake.table().current_snapshot().snapshot_id
    lake.table().manage_snapshots().create_tag(tagged, "nightly").commit()
    lake.ahead_s = 2 * DAY_S
    await write_each(lake, sink, [1])
    if owner_expires:
        lake.table().maintenance.expire_snapshots().by_id(first).commit()
    lake.table().manage_snapshots().set_current_snapshot(snapshot_id=tagged).commit()
    with pytest.raises(ConfigError if owner_expires else DestinationError, match="rolled back"):
        await sink.verify()
    if not owner_expires:
        assert await sink.offsets([("t", 0)]) == {("t", 0): 1}


# --- copies of captured tables ----------------------------------------------------------------------------------------


class Source:
    """Stands for the descriptions of captured tables."""

    end = None

    async def is_copy_complete(self, topic, topic_id, origin, generation, offsets):
        return self.end is not None and offsets[0] >= self.end


async def copying(lake):
    sink = lake.sink()
    sink._captured = Source()
    await sink.write(
        lake.batch({"id": 1, "v": 1}, {"id": 2, "v": 2}, headers=captured({"id": "integer", "v": "integer"}))
    )
    headers = captured({"v": "text", "code": "text"}, ("code",), generation=2, is_copy=True)
    await sink.write(Batch([lake.truncate(headers), lake.record({"v": "x", "code": "a"}, headers=headers)]))
    return sink, headers


async def test_readers_keep_the_old_rows_and_columns_until_a_copy_is_complete(lake):
    sink, headers = await copying(lake)
    await sink.write(lake.batch({"v": "y", "code": "b"}, headers=headers))
    assert (lake.rows("id", "v"), lake.types()) == ([(1, 1), (2, 2)], {"id": "int", "v": "int"})
    successor = lake.sink()
    successor._captured = Source()
    successor._captured.end = 6
    assert await successor.offsets([("t", 0)]) == {("t", 0): 5}
    await successor.write(lake.batch({"v": "z", "code": "a"}, headers=headers))
    assert (lake.rows("code", "v"), lake.types()) == ([("a", "z"), ("b", "y")], {"v": "string", "code": "string"})
    assert (list(lake.table().refs()), len(lake.table().history())) == (["main"], 2)
    await successor.write(lake.batch({"v": "w", "code": "c"}, headers=headers))
    assert len(lake.rows("code")) == 3


async def test_a_truncate_ends_a_copy_at_once(lake):
    sink, _ = await copying(lake)
    await sink.write(Batch([lake.truncate(captured({"v": "text", "code": "text"}, ("code",), generation=3))]))
    assert (lake.rows("code"), list(lake.table().refs())) == ([], ["main"])


async def test_a_copy_whose_branch_is_removed_begins_again(lake):
    sink, headers = await copying(lake)
    lake.table().manage_snapshots().remove_branch("ottla_copy").commit()
    with pytest.raises(DestinationError, match="rolled back"):
        await sink.write(lake.batch({"v": "y", "code": "b"}, headers=headers))
    assert await sink.offsets([("t", 0)]) == {("t", 0): 2}


# --- copies and backups of a lake -------------------------------------------------------------------------------------


def contents(directory):
    return {path: path.stat().st_mtime_ns for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize("is_released", [False, True])
async def test_a_sink_on_a_copy_of_the_lake_touches_nothing_of_the_original(lake, is_released):
    await write_each(lake, lake.sink(), [0])
    if is_released:
        as_released(lake)
    copy, before = shutil.copytree(lake.directory, lake.directory.with_name("test")), contents(lake.directory)
    with pytest.raises(ConfigError, match="seems to be a clone"):
        await lake.sink(warehouse=str(copy)).write(lake.batch({"id": 1}))
    assert contents(lake.directory) == before


async def test_a_catalog_that_has_moved_needs_the_setting_once(lake):
    await write_each(lake, lake.sink(), [0])
    moved, batch = (
        f"sqlite:///{shutil.copy(lake.directory / 'catalog.db', lake.directory / 'b.db')}",
        lake.batch({"id": 1}),
    )
    with pytest.raises(ConfigError, match="seems to be a clone") as raised:
        await lake.sink(catalog=moved).write(batch)
    await lake.sink(catalog=moved, moved_from=json.loads(raised.value.hint.rpartition(" = ")[2][:-1])).write(batch)
    assert await lake.sink(catalog=moved).write(lake.batch({"id": 2})) == {("t", 0): 3}


async def test_a_listing_that_fails_is_not_taken_for_an_empty_one(lake, monkeypatch):
    await write_each(lake, lake.sink(), [0])
    monkeypatch.setattr(locations, "listed", Mock(side_effect=OSError("AWS Error SLOW_DOWN during ListObjectsV2")))
    with pytest.raises(DestinationError, match="SLOW_DOWN"):
        await lake.sink().offsets([("t", 0)])
    monkeypatch.setattr(locations, "listed", Mock(side_effect=OSError("AWS Error ACCESS_DENIED during ListObjectsV2")))
    assert await lake.sink().offsets([("t", 0)]) == {("t", 0): 1}


def back_up(source, target):
    with closing(sqlite3.connect(source)) as one, closing(sqlite3.connect(target)) as other:
        one.backup(other)


@pytest.mark.parametrize("versions_kept", ["1", "50"])
async def test_the_advice_for_a_restored_catalog_loses_nothing(lake, versions_kept):
    sink = lake.sink()
    await write_each(lake, sink, [0])
    lake.set_properties({"write.metadata.previous-versions-max": versions_kept})
    back_up(lake.directory / "catalog.db", lake.directory / "backup.db")
    await write_each(lake, sink, [1, 2, 3])
    back_up(lake.directory / "backup.db", lake.directory / "catalog.db")
    for running in (sink, lake.sink()):
        with pytest.raises((ConfigError, DestinationError), match="register_table") as raised:
            await running.offsets([("t", 0)])
    exec(re.search(r"catalog\.drop_table.*?json'\)", str(raised.value))[0], {"catalog": lake.catalog})
    await write_each(lake, lake.sink(), [4])
    assert lake.ids() == [0, 1, 2, 3, 4]


async def test_a_table_whose_metadata_a_rest_catalog_cannot_find_is_not_taken_for_dropped(lake):
    await write_each(lake, lake.sink(), [0])
    older = lake.table().metadata_location
    await write_each(lake, lake.sink(), [1])
    answer = NoSuchTableError(f"NotFoundException: Failed to open input stream for file: {older}")
    sink = lake.sink()
    sink._catalog = Mock(load_table=Mock(side_effect=answer), _load_file_io=lake.catalog._load_file_io)
    with pytest.raises(DestinationError, match=f"register_table.*{re.escape(lake.table().metadata_location)}"):
        await sink.offsets([("t", 0)])


async def test_old_metadata_that_the_catalog_has_deleted_itself_causes_no_warning(lake, caplog):
    sink = lake.sink()
    await write_each(lake, sink, [0])
    lake.set_properties({"write.metadata.previous-versions-max": "1"})
    (table := lake.table()).io.delete(table.metadata.metadata_log[0].metadata_file)
    await write_each(lake, sink, [1])
    assert not caplog.text


async def test_a_new_table_does_not_share_the_directory_of_a_renamed_one(lake):
    await lake.sink().write(batch := lake.batch({"id": 0}))
    lake.catalog.rename_table("default.t", "default.old")
    await lake.sink().write(batch)
    old, new = lake.table("default.old").location(), lake.table()
    assert not any(path.startswith(f"{old}/") for path in (new.metadata_location, new.current_snapshot().manifest_list))
    assert lake.ids() == lake.ids("default.old") == [0]


# --- columns ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("cause", ["branch", "size"])
@pytest.mark.parametrize("keys", [[], ["id"]])
async def test_an_odd_value_gets_a_further_column_where_a_rewrite_would_harm(lake, monkeypatch, caplog, cause, keys):
    sink = lake.sink(keys=keys)
    [first] = await write_each(lake, sink, [0], delay=5, nested={"n": 1})
    if cause == "branch":
        lake.table().manage_snapshots().create_branch(first, "audit").commit()
    else:
        monkeypatch.setattr(sink_module, "REWRITTEN_BYTES_MAX", 0)
    ids = lake.table().schema().field_ids
    await write_each(lake, sink, [1], delay=1.5, nested={"n": 0.5, "more": 1})
    await write_each(lake, sink, [2], delay=7)
    assert lake.table().schema().field_ids > ids
    assert lake.rows("id", "delay", "delay__float64") == [(0, 5, None), (1, None, 1.5), (2, 7, 7.0)]
    assert lake.rows("id", "nested")[1][1] == {"n": None, "n__float64": 0.5, "more": 1}
    assert "query both" in caplog.text


async def test_a_new_table_has_no_reserved_name_and_no_time(lake):
    sink = lake.sink(columns={"at": "time"}, partition_by=["_partition"])
    await write_each(lake, sink, [0, 1], at="12:30:00", _file="x", _is_deleted="mine")
    assert lake.rows("id", "at", "_file_", "_is_deleted", "_is_deleted_", "_topic_partition")[1:] == [
        (1, "12:30:00.000000", "x", "mine", False, 0)
    ]
    assert [field.name for field in lake.table().spec().fields] == ["_topic_partition"]


async def test_an_existing_table_keeps_its_columns_until_its_owner_renames_them(lake, caplog):
    await write_each(lake, lake.sink(columns={"at": "time"}, spark_compatible=False), [0], at="12:30:00")
    assert not caplog.text
    as_released(lake)
    names, sink = lake.table().schema().column_names, lake.sink(columns={"at": "time"})
    await write_each(lake, sink, [1], at="12:31:00")
    assert lake.table().schema().column_names == names
    assert "at has the type time" in caplog.text
    with lake.table().update_schema() as change:
        for old, new in re.findall(r"ALTER TABLE `default`.`t` RENAME COLUMN (\w+) TO (\w+)", caplog.text):
            change.rename_column(old, new)
    await write_each(lake, sink, [2], at="12:32:00")
    assert lake.rows("id", "at", "_topic_partition", "_is_deleted")[2] == (2, datetime.time(12, 32), 0, False)


@pytest.mark.parametrize("is_released", [False, True])
async def test_the_sink_follows_renamed_columns(lake, is_released):
    sink = lake.sink(keys=["id"])
    await write_each(lake, sink, [0], a="a0", b="b0", amt=1)
    if is_released:
        as_released(lake)
    for old, new in (("a", "x"), ("b", "a"), ("x", "b"), ("amt", "amount"), ("id", "key")):
        lake.table().update_schema().rename_column(old, new).commit()
    lake.table().update_schema().add_column("amt", StringType()).commit()
    for _ in range(2):
        await write_each(lake, sink, [0, 1], a="a1", amt=2, amount="new field")
    assert lake.rows("key", "b", "a", "amount", "amt", "amount_") == [
        (0, "a1", "b0", 2, None, "new field"),
        (1, "a1", None, 2, None, "new field"),
    ]


@pytest.mark.parametrize(("path", "shown"), [("who", "who"), ("lines.element", "lines")])
async def test_a_renamed_field_of_a_struct_stops_the_sink_until_it_has_its_name_again(lake, path, shown):
    sink, fields = lake.sink(), {"who": {"name": "a"}, "lines": [{"name": "b"}]}
    batch = lake.batch({"id": 0, **fields}, {"id": 1, **fields})
    await sink.write(batch[:1])
    lake.table().update_schema().rename_column(f"{path}.name", "title").commit()
    with pytest.raises(ConfigError, match=f"renamed or dropped the field {shown}.name"):
        await sink.write(batch[1:])
    lake.table().update_schema().rename_column(f"{path}.title", "name").commit()
    await sink.write(batch[1:])
    assert lake.rows("id", "who", "lines") == [(number, *fields.values()) for number in (0, 1)]


async def test_a_paused_table_gets_no_commit(lake):
    sink, batch = lake.sink(), lake.batch({"id": 0}, {"id": 1})
    await sink.write(batch[:1])
    lake.set_properties({"ottla.paused": "true"})
    with pytest.raises(DestinationError, match="paused"):
        await sink.write(batch[1:])
    lake.set_properties({"ottla.paused": "false"})
    await sink.write(batch[1:])
    assert lake.ids() == [0, 1]


async def test_a_decimal_with_a_higher_scale_is_rounded_and_also_kept_exactly(lake, monkeypatch, caplog):
    monkeypatch.setattr(sink_module, "REWRITTEN_BYTES_MAX", 0)
    sink, headers = lake.sink(), captured({"id": "integer", "v": "numeric"})
    values = ["1.5", "0.3333333333333333", "0.66666666666666666667", "123456789012345.5"]
    for number, value in enumerate(values):
        await sink.write(lake.batch(b'{"id": %d, "v": %s}' % (number, value.encode()), headers=headers))
    rounded = ["1.5", "0.333333333333", "0.666666666667", values[3]]
    assert [value for _, value in lake.rows("id", "v")] == list(map(Decimal, rounded))
    rows = lake.table().scan().to_arrow().sort_by("id").to_pylist()
    assert all(Decimal(value) in row.values() for value, row in zip(values, rows, strict=True))
    assert "rounded to its scale" in caplog.text
