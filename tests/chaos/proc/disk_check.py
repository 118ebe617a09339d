"""Inside a room: a disk keeps what was synced, and loses or tears the rest. Started by test_processes.py."""

import os
import sys
from pathlib import Path
from random import Random

from ottla.common.system import boot_id, sync_path

from .disk import PAGE, Disk, new_boot_id

SIZE = 64 * PAGE
OLD, NEW = b"o" * SIZE, b"n" * SIZE


def write(file: Path, data: bytes, flags: int) -> None:
    """Write page by page, because the page cache may keep a large write as one unit."""
    descriptor = os.open(file, os.O_WRONLY | flags)
    for position in range(0, len(data), PAGE):
        os.write(descriptor, data[position : position + PAGE])
    os.close(descriptor)


def cut_once(disk: Disk, seed: int) -> tuple[bytes, bytes]:
    """Return what is left of an unsynced write in place, and of an unsynced append."""
    overwritten, appended, synced = files = [disk.path / f"{name}-{seed}" for name in "abc"]
    for file in files:
        write(file, OLD, os.O_CREAT)
        sync_path(file)
    sync_path(disk.path)
    write(synced, NEW, os.O_DSYNC)
    write(overwritten, NEW, 0)
    write(appended, NEW, os.O_APPEND)
    disk.lose_power(Random(seed))
    assert synced.read_bytes() == NEW
    assert appended.read_bytes()[:SIZE] == OLD
    return overwritten.read_bytes(), appended.read_bytes()[SIZE:]


def main(directory: Path) -> None:
    (directory / "disk").mkdir()
    disk = Disk(directory / "disk")
    left = [cut_once(disk, seed) for seed in range(8)]
    assert (OLD, b"") in left, "no cut has lost everything"
    assert any(overwritten not in (OLD, NEW) for overwritten, _ in left), "no write in place was torn"
    assert any(appended not in (b"", NEW) for _, appended in left), "no append was torn"
    for _ in range(2):
        before = boot_id()
        new_boot_id(directory)
        assert boot_id() not in (before, None)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
