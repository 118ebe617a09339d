"""What a sink has written survives a power cut, before its task records any progress."""

import runpy
from contextlib import closing

import pytest

from ottla.cli.main import run
from ottla.connect import Batch, Record
from ottla.connect.connectors.files import FileSink
from ottla.connect.connectors.files.sink import STATE
from ottla.connect.connectors.parquet.folder import DirectoryFolder
from ottla.connect.connectors.sqlite.database import open_database
from ottla.connect.settings import configured
from ottla.connect.workers.file_stream import FileStreamSink
from tests.connect.driven import Driven
from tests.helpers.synced_tree import SyncedTree, check_durable

EXTRA = 3
"""SQLite's number for the level at which it also syncs the removal of its journal."""


def batch(partitions=1):
    return Batch(Record("t", b"x", partition=partition, offset=0) for partition in range(partitions))


async def test_lines_and_their_names_are_durable_before_the_checkpoint(tmp_path):
    async def work(directory):
        sink = Driven(configured(FileSink, {"directory": str(directory / "a/b/out")}))
        sink.open()
        if not await sink.offsets([("t", 0), ("t", 1)]):
            await sink.write(batch(2))
        assert [path.read_text() for path in directory.rglob("*.jsonl")] == ["x\n"] * 2

    tree = await check_durable(tmp_path, work)
    assert tree.renames == [(STATE, [])] * 2


async def test_the_files_of_a_parquet_folder(tmp_path):
    async def work(directory):
        folder = DirectoryFolder(directory / "a/lake")
        if not await folder.create("t/day/1.parquet", b"rows"):
            await folder.read("t/day/1.parquet")
        data, version = await folder.read_versioned("heads/t/0.json")
        if data is None:
            await folder.replace("heads/t/0.json", b"{}", version)

    await check_durable(tmp_path, work, ".*", "*.lock")


async def test_the_file_sink_of_kafka_connect(tmp_path):
    async def work(directory):
        configured(FileStreamSink, {"file": str(directory / "out.txt")}).write(batch())

    await check_durable(tmp_path, work)


async def test_the_template_of_a_new_sink(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert run(["connect", "new", "mine", "--sink"]) == 0
    kind = runpy.run_path("mine.py")["Mine"]

    async def work(directory):
        await configured(kind, {"file": str(directory / "out.txt")}).write(batch())

    await check_durable(tmp_path, work)


def test_sqlite_syncs_its_commits_completely(tmp_path):
    (file := tmp_path / "a.db").touch()
    with closing(open_database(str(file), writes=True)) as database:
        assert database.execute("PRAGMA synchronous").fetchone() == (EXTRA,)


async def test_the_files_of_iceberg_are_durable_before_each_commit(tmp_path):
    pytest.importorskip("pyiceberg")
    from sqlalchemy import event

    from tests.connect.lake import Lake

    commits = []
    with SyncedTree(tmp_path, "*.db", "*.db-journal") as tree, closing((lake := Lake(tmp_path / "a/lake")).catalog):
        sink = lake.sink()

        def note(connection):
            commits.append((connection.exec_driver_sql("PRAGMA synchronous").scalar(), tuple(tree.unsynced())))

        event.listen(sink._connected().engine, "commit", note)
        for number in range(2):
            await sink.write(lake.batch({"id": number}))
        await sink.close()
        assert lake.ids() == [0, 1]
    assert set(commits) == {(EXTRA, ())}
