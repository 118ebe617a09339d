"""Files in a directory: whole, private, and never mixed up."""

import asyncio
import stat
from pathlib import Path

import pytest

from ottla.backup.contents import BackupDamaged
from ottla.backup.locations import DirectoryLocation
from ottla.client.errors import OttlaError


async def test_equal_files_may_be_written_at_the_same_time(tmp_path: Path) -> None:
    place = DirectoryLocation(tmp_path / "new")
    await asyncio.gather(*(place.write("data/a", [b"x" * 1_000_000, b"y"]) for _ in range(20)))
    await place.sync()
    assert await place.sizes("data/") == {"data/a": 1_000_001}
    assert [path.name for path in (tmp_path / "new" / "data").iterdir()] == ["a"]
    assert stat.S_IMODE((tmp_path / "new" / "data" / "a").stat().st_mode) == 0o600
    assert await place.sizes("nothing/") == {}


async def test_what_is_no_ordinary_file_is_not_read(tmp_path: Path) -> None:
    import os

    place = DirectoryLocation(tmp_path)
    (tmp_path / "data").mkdir()
    os.mkfifo(tmp_path / "data" / "pipe")
    (tmp_path / "data" / "link").symlink_to("/dev/zero")
    (tmp_path / "data" / "folder").mkdir()
    assert set((await place.sizes("data/")).values()) == {None}
    for name in ("pipe", "link", "folder", "missing"):
        with pytest.raises(BackupDamaged):
            await place.read(f"data/{name}")


async def test_a_directory_that_cannot_be_made_is_named(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    place = tmp_path / "file" / "backups"
    with pytest.raises(OttlaError, match=f"the directory {place} cannot be created: Not a directory"):
        await DirectoryLocation(place).write("data/a", [b""])


async def test_a_location_that_cannot_be_written_is_named(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    place = DirectoryLocation(tmp_path / "file")
    for call in (place.write("data/a", [b""]), place.sizes("data/"), place.remove("data/a")):
        with pytest.raises(OttlaError, match="Not a directory"):
            await call
