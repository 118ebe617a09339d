"""Files and directories are durable once the functions that write them have returned."""

import stat

from ottla.client.cluster import login
from ottla.common.durable_files import append_to_file, make_directory, replace_file
from ottla.log.environment.storage import SystemStorage
from tests.helpers.synced_tree import SyncedTree, check_durable


def test_the_checker_sees_content_and_names_without_a_sync(tmp_path):
    (tmp_path / "old").touch()
    (tmp_path / "changed").touch()
    with SyncedTree(tmp_path) as tree:
        (tmp_path / "new").mkdir()
        (tmp_path / "changed").write_text("x")
        (tmp_path / "old").unlink()
        assert tree.unsynced() == ["changed", "new", "old"]


async def test_a_replaced_file_in_new_directories(tmp_path):
    async def work(directory):
        make_directory(inner := directory / "a/b/c", 0o700)
        for content in (b"first", b"second"):
            replace_file(inner / "state", content, 0o600)
        assert [(each.name, each.read_bytes()) for each in inner.iterdir()] == [("state", b"second")]
        assert [stat.S_IMODE(each.stat().st_mode) for each in (inner, inner / "state")] == [0o700, 0o600]

    await check_durable(tmp_path, work)


async def test_an_appended_file(tmp_path):
    async def work(directory):
        assert append_to_file(directory / "lines", b"x\n") == (directory / "lines").stat().st_size

    await check_durable(tmp_path, work)


async def test_the_directories_above_that_of_a_node(tmp_path):
    with SyncedTree(tmp_path) as tree:
        SystemStorage().mkdir(tmp_path / "a/b/data")
        SystemStorage().sync_directory(tmp_path / "a/b")
        assert tree.unsynced() == []


async def test_the_choice_of_a_cluster(tmp_path, monkeypatch):
    async def work(directory):
        monkeypatch.setenv("OTTLA_LOGINS", str(directory / "config/ottla/logins.json"))
        login.choose_cluster("localhost:7080")

    await check_durable(tmp_path, work)
