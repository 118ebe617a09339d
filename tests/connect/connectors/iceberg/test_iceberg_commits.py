"""The Iceberg sink beside other writers and failures, and its maintenance."""

import asyncio
import shutil
from pathlib import Path

import pytest
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import CommitFailedException, CommitStateUnknownException

from ottla.client import ConfigError
from ottla.connect import Batch, DestinationError
from ottla.connect.connectors.iceberg import catalog, expiry, maintenance
from ottla.connect.connectors.iceberg.expiry import DAY_S
from tests.connect.lake import captured, lake  # noqa: F401

pytestmark = pytest.mark.slow

# ruff: noqa: F811


def around_next_commit(monkeypatch, before=lambda: None, error=None):
    original = SqlCatalog.commit_table

    def commit_table(*arguments):
        monkeypatch.setattr(SqlCatalog, "commit_table", original)
        before()
        response = original(*arguments)
        if error:
            raise error
        return response

    monkeypatch.setattr(SqlCatalog, "commit_table", commit_table)


@pytest.mark.parametrize("overlap", [1, 2, 3])
async def test_a_paused_writer_adds_only_what_its_successor_has_not(lake, monkeypatch, overlap):
    await lake.sink().write(lake.batch({"id": 0}))
    batch = lake.batch({"id": 1}, {"id": 2}, {"id": 3})
    around_next_commit(monkeypatch, lambda: asyncio.run(lake.sink().write(batch[:overlap])))
    assert await lake.sink().write(batch[:2]) == {("t", 0): max(overlap, 2) + 1}
    assert lake.ids() == list(range(max(overlap, 2) + 1))


async def test_tasks_with_different_partitions_upsert_one_file(lake, monkeypatch):
    first, second = lake.sink(keys=["id"]), lake.sink(keys=["id"])
    await first.write(lake.batch({"id": 1, "v": 0}, {"id": 2, "v": 0}))
    other = lake.batch({"id": 2, "v": 2}, key=2, partition=1)
    around_next_commit(monkeypatch, lambda: asyncio.run(second.write(other)))
    await first.write(lake.batch({"id": 1, "v": 1}, key=1))
    assert lake.rows("id", "v") == [(1, 1), (2, 2)]
    assert await first.offsets([("t", 0), ("t", 1)]) == {("t", 0): 3, ("t", 1): 1}


@pytest.mark.parametrize("error", [CommitStateUnknownException, CommitFailedException, TimeoutError])
async def test_a_lost_response_neither_doubles_rows_nor_deletes_files(lake, monkeypatch, error):
    sink, batch = lake.sink(), lake.batch({"id": 1})
    around_next_commit(monkeypatch, error=error)
    if error is TimeoutError:
        with pytest.raises(DestinationError):
            await sink.write(batch)
    await sink.write(batch)
    assert lake.ids() == [1]


async def test_offsets_follow_a_rollback_and_survive_a_foreign_rewrite(lake):
    sink, batch = lake.sink(), lake.batch({"id": 0}, {"id": 1}, {"id": 2})
    await sink.write(batch[:1])
    await sink.write(batch[1:2])
    lake.table().manage_snapshots().rollback_to_snapshot(lake.table().snapshots()[0].snapshot_id).commit()
    with pytest.raises(DestinationError, match="rolled back"):
        await sink.write(batch[2:])
    assert await sink.offsets([("t", 0)]) == {("t", 0): 1}
    await sink.write(batch[1:])
    table = lake.table()
    table.overwrite(table.scan().to_arrow())
    table.maintenance.expire_snapshots().by_ids([snapshot.snapshot_id for snapshot in table.snapshots()[:-1]]).commit()
    assert await sink.offsets([("t", 0)]) == {("t", 0): 3}
    assert lake.ids() == [0, 1, 2]


async def test_a_rollback_past_a_replaced_column_stops_the_sink(lake):
    sink = lake.sink()
    for value in (1, 1.5):
        await sink.write(lake.batch({"v": value}))
    lake.table().manage_snapshots().rollback_to_snapshot(lake.table().snapshots()[0].snapshot_id).commit()
    with pytest.raises(ConfigError, match="columns that its schema no longer has"):
        await sink.offsets([("t", 0)])


async def test_a_recreated_topic_stops_the_sink_until_the_table_is_dropped(lake):
    sink = lake.sink()
    await sink.write(lake.batch({"id": 1}))
    sink.topic_ids = {"t": "second"}
    with pytest.raises(ConfigError, match="deleted and created again"):
        await sink.offsets([("t", 0)])
    lake.catalog.drop_table("default.t")
    assert await sink.offsets([("t", 0)]) == {}


async def test_a_bucket_needs_keys_and_always_has_a_region(lake, monkeypatch):
    clients = []
    monkeypatch.setattr("pyarrow.fs.S3FileSystem", lambda **options: clients.append(options))
    monkeypatch.setattr("pyiceberg.io.pyarrow._cached_resolve_s3_region", lambda bucket: "asked")
    monkeypatch.delenv("AWS_REGION", raising=False)
    with pytest.raises(ConfigError, match="credentials need"):
        await lake.sink(warehouse="s3://mocked", catalog=f"sqlite:///{lake.directory}/other.db").offsets([("t", 0)])
    with pytest.raises(ConfigError, match="credentials need"):  # as for a table of a REST catalog
        catalog.WarehouseIO({}).new_input("s3://mocked/file")
    catalog.WarehouseIO({"s3.access-key-id": "a", "s3.secret-access-key": "b"}).new_input("s3://mocked/file")
    catalog._s3_access.cache_clear()
    assert [options["region"] for options in clients] == ["us-east-1"]


@pytest.mark.parametrize(
    "settings",
    [
        {"table": "../{topic}"},
        {"table": "{name}"},
        {"keys": ["id"], "mode": "append"},
        {"partition_by": ["week(at)"]},
        {"partition_by": ["day(id)"]},
        {"columns": {"id": "number"}},
        {"every_s": 0},
        {"warehouse": "s3:/typo"},
        {"warehouse": "~lake"},
        {"catalog_properties": {"py-io-impl": "other.FileIO"}},
        {"catalog": "nothing://"},
    ],
)
async def test_invalid_settings_are_refused(lake, settings):
    with pytest.raises(ConfigError):
        await lake.sink(**settings).write(lake.batch({"id": 1}))


def data_paths(table):
    return [Path(task.file.file_path.removeprefix("file://")) for task in table.scan().plan_files()]


@pytest.mark.parametrize("is_on", [True, False])
async def test_only_own_files_are_deleted_three_days_after_their_last_use(lake, is_on):
    sink, paths = lake.sink(keys=["id"], maintenance=is_on), []

    async def update(after_days):
        lake.ahead_s += after_days * DAY_S
        await sink.write(lake.batch({"id": 1, "v": len(paths)}))
        paths.extend(data_paths(lake.table()))
        return lake.table().current_snapshot().snapshot_id

    tagged, branched, _, _ = [await update(0) for _ in range(4)]
    lake.table().manage_snapshots().create_tag(tagged, "tag").commit()
    lake.table().manage_snapshots().create_branch(branched, "branch").commit()
    foreign = shutil.copy(paths[0], paths[0].with_name("00000-0-a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11.parquet"))
    await update(10)
    await update(2.5)
    assert all(path.exists() for path in paths)
    await update(0.6)
    assert [path for path in (*paths, foreign) if not path.exists()] == (paths[2:4] if is_on else [])
    assert [lake.table().scan(snapshot_id=kept).to_arrow()["v"][0].as_py() for kept in (tagged, branched)] == [0, 1]
    assert lake.rows("v") == [(6,)]


@pytest.mark.parametrize(
    ("commits", "keys"),
    [(20, []), pytest.param(40, ["id"], marks=pytest.mark.slow), pytest.param(2000, [], marks=pytest.mark.nightly)],
)
async def test_files_and_metadata_stay_bounded(lake, monkeypatch, commits, keys):
    """A commit's time depends on the metadata that it reads and writes, so that stands for it."""
    if commits < 100:
        monkeypatch.setattr(expiry, "SNAPSHOTS_MAX", 4)
    sink, sizes = lake.sink(keys=keys), []
    for number in range(1, commits + 1):
        lake.ahead_s = number * 30  # snapshots have the real time, and none must seem to be a day old
        await sink.write(lake.batch({"id": number}))
        if number in (expiry.SNAPSHOTS_MAX // 2, commits):
            sizes.append(len(lake.table().metadata.model_dump_json(exclude={"metadata_log"})))
    table = lake.table()
    assert lake.ids() == list(range(1, commits + 1))
    assert sizes[1] <= 3 * sizes[0]
    assert len(data_paths(table)) < min(commits / 2, 200)
    assert len(table.current_snapshot().manifests(table.io)) <= 10
    assert len(list(lake.directory.rglob("*.metadata.json"))) <= 51


async def test_a_preview_shows_the_columns_and_creates_nothing(lake):
    sink = lake.sink(warehouse=str(lake.directory / "other"), table="shop.{table}")
    lines = await sink.describe(Batch([lake.record({"id": 1}, 1, captured({"id": "bigint"}))]))
    assert lines == ["shop.t (new table, upserted by id) has the columns", "  id     long", "  _rest  string"]
    assert not (lake.directory / "other").exists()


async def test_a_preview_needs_no_tables_in_the_database_of_the_catalog(lake):
    (database := lake.directory / "empty.db").touch()
    lines = await lake.sink(catalog=f"sqlite:///{database}").describe(lake.batch({"id": 1}))
    assert "(new table, appended)" in lines[0]
    assert not database.read_bytes()


async def test_a_table_that_each_commit_replaces_keeps_few_copies(lake, monkeypatch, caplog):
    monkeypatch.setattr(expiry, "HISTORY_BYTES_MIN", 0)
    sink, paths = lake.sink(keys=["id"]), []
    for value in range(30):
        lake.ahead_s += maintenance.COPIES_SWEEP_EVERY_S
        await sink.write(lake.batch({"id": 1, "v": value}))
        paths += data_paths(lake.table())
        if not value:
            lake.set_properties({"write.merge.mode": "copy-on-write"})
    table = lake.table()
    history = [table.scan(snapshot_id=each.snapshot_id).to_arrow()["v"][0].as_py() for each in table.snapshots()]
    assert history == list(range(18, 30))
    assert [path for path in paths if path.exists()] == paths[14:]  # those of the last hour stay for running queries
    assert caplog.text.count("snapshots expire early") == 1


async def test_deleting_all_rows_expires_no_snapshot(lake, monkeypatch):
    monkeypatch.setattr(expiry, "HISTORY_BYTES_MIN", 0)
    sink = lake.sink(keys=["id"])
    for value in ({"id": 1}, None, None):
        await sink.write(lake.batch(value, key=1))
    assert len(lake.table().snapshots()) == 3
