"""A disk that can lose its power: ext4 on a loop device, whose image is in the memory of a room (sandbox.py).

The cut happens below the files, so it needs no knowledge of them. The kernel shuts the file system down without writing
its page cache or its journal, and the next mount finds what a machine would find after its boot. Before that, random
pages of all files are written back, as the kernel may do at any time, so that writes are torn and have holes.
"""

import ctypes
import fcntl
import functools
import os
import shutil
import struct
import subprocess
import tempfile
from pathlib import Path
from random import Random

from ottla.common.system import sync_path

IMAGE_MIB = 2048
"""Only the blocks that were written take memory."""
PAGE = 4096
TORN_PAGES_MAX = 20_000
"""Of a larger file, only the pages at the end are written back."""
EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2
LOOP_MAJOR = 7
WRITE_AND_WAIT = 7
"""The flags of sync_file_range, which writes pages but no metadata."""
BOOT_ID = "/proc/sys/kernel/random/boot_id"


@functools.cache
def why_no_disks() -> str | None:
    """Return the reason why there can be no such disk here, or None if there can."""
    if shutil.which("mkfs.ext4") is None:
        return "mkfs.ext4 is not installed (apt-get install e2fsprogs)"
    with tempfile.TemporaryDirectory() as directory:
        _format(image := Path(directory, "image"))
        command = ["unshare", "--mount", "mount", "-o", "loop", str(image), directory]
        tried = subprocess.run(command, capture_output=True, text=True)
    return f"loop devices are not permitted here: {tried.stderr.strip()}" if tried.returncode else None


def _format(image: Path) -> None:
    options = ["-q", "-b", str(PAGE), "-m", "0", "-J", "size=16", "-E", "lazy_itable_init,lazy_journal_init"]
    subprocess.run(["mkfs.ext4", *options, image, f"{IMAGE_MIB}M"], check=True, stdout=subprocess.DEVNULL)


class Disk:
    """An empty file system at ``path``, which must exist. Its methods raise CalledProcessError."""

    def __init__(self, path: Path) -> None:
        self.path = path
        memory = path.with_name(f"{path.name}-image")
        memory.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", memory], check=True)
        self._image = memory / "image"
        _format(self._image)
        self._mount()

    def _mount(self) -> None:
        # Without noauto_da_alloc, ext4 syncs a file that replaces another, for programs that forget to.
        options = "loop,noinit_itable,noauto_da_alloc"
        subprocess.run(["mount", "-t", "ext4", "-o", options, self._image, self.path], check=True)

    def lose_power(self, rng: Random) -> None:
        """Lose all unsynced data, or a random part of it. No process may have a file open."""
        if share := rng.choice((0, 0, 0.5, 0.9)):
            for file in sorted(self.path.rglob("*")):
                if file.is_file():
                    _write_back(file, rng, share)
            self._commit_metadata()
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            # If the mount were missing, this would shut down the file system of the machine.
            assert self.path.is_mount()
            assert os.major(os.fstat(descriptor).st_dev) == LOOP_MAJOR
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(descriptor)
        subprocess.run(["umount", self.path], check=True)
        self._mount()

    def _commit_metadata(self) -> None:
        """Let ext4 commit its journal, which has the new sizes and names of all files."""
        (trigger := self.path / "commit").touch()
        sync_path(trigger)
        trigger.unlink()


def _write_back(file: Path, rng: Random, share: float) -> None:
    sync_file_range = ctypes.CDLL(None).sync_file_range
    sync_file_range.argtypes = ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint
    with file.open("rb") as opened:
        for position in range(0, file.stat().st_size, PAGE)[-TORN_PAGES_MAX:]:
            if rng.random() < share:
                sync_file_range(opened.fileno(), position, PAGE, WRITE_AND_WAIT)


def new_boot_id(directory: Path) -> None:
    """Let all processes of the room see another boot id. The room has its own /proc."""
    assert os.getpid() == 1, "this is not the first process of a room"
    if not (file := directory / "boot-id").exists():
        file.touch()
        subprocess.run(["mount", "--bind", file, BOOT_ID], check=True)
    file.write_text(os.urandom(16).hex())
