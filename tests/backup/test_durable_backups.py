"""After a power cut, each backup in a directory has all its files."""

from pathlib import Path

import pytest

import ottla.client as ottla
from ottla.backup.contents import DATA, SUFFIX
from ottla.backup.create import BackupSelection, make_backup
from ottla.backup.locations import DirectoryLocation, names_of
from ottla.cli.backup.show import remove
from ottla.client.testing import cluster
from tests.helpers.synced_tree import SyncedTree, check_durable


async def test_a_sync_covers_the_files_that_an_interrupted_run_has_left(tmp_path: Path) -> None:
    async def work(directory: Path) -> None:
        location = DirectoryLocation(directory / "a/b/copies")
        if not await location.sizes(DATA):
            await location.write(f"{DATA}part", [b"records"])
        await location.sync()

    await check_durable(tmp_path, work)


@pytest.mark.slow
async def test_a_manifest_is_written_after_its_files_and_removed_before_them(tmp_path: Path, monkeypatch) -> None:
    location, removals = DirectoryLocation(tmp_path / "copies"), []

    async def noting(name: str) -> None:
        removals.append((name, [each for each in tree.unsynced() if each.endswith(SUFFIX)]))
        await DirectoryLocation.remove(location, name)

    async with cluster() as servers, ottla.connect(servers) as client:
        async with client.producer() as producer:
            await producer.send("orders", b"1")
        with SyncedTree(tmp_path) as tree:
            await make_backup(client, location, BackupSelection())
            assert tree.unsynced() == []
            assert [unsynced for name, unsynced in tree.renames if name.endswith(SUFFIX)] == [[]]
            monkeypatch.setattr(location, "remove", noting)
            await remove(location, await names_of(location))
    assert {tuple(manifests) for name, manifests in removals if name.startswith(DATA)} == {()}
