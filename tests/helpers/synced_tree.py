"""Finds what a power cut could take from a directory tree, by noting what each sync of this process has covered.

It follows POSIX: the sync of a file covers its content but not its name, and that of a directory only its names.
The syncs that SQLite makes in C are not seen, so its files must be ignored.
"""

import os
from collections.abc import Awaitable, Callable
from fnmatch import fnmatch
from itertools import count
from pathlib import Path
from unittest.mock import patch

from ottla.common import system


class Killed(BaseException):
    """The process was killed just before a sync."""


def _content(path: Path) -> object:
    return {each.name: each.lstat().st_ino for each in path.iterdir()} if path.is_dir() else path.read_bytes()


class SyncedTree:
    """Watches ``root``, whose present content counts as durable. Names that match ``ignored`` need no sync.

    ``renames`` has the name of each file that has replaced another, and what else was not durable at that moment.
    """

    def __init__(self, root: Path, *ignored: str, killed_at: int = 0) -> None:
        self._root, self._ignored, self._killed_at = root, ignored, killed_at
        self._synced = {path.stat().st_ino: _content(path) for path in self._paths()}
        self._syncs = count(1)
        self._patches = [patch.multiple(os, fsync=self._sync, replace=self._replace, link=self._link)]
        self._patches.append(patch.object(system, "_FULL_SYNC", None))  # so that macOS calls fsync too
        self._real_replace, self._real_link = os.replace, os.link
        self.renames: list[tuple[str, list[str]]] = []

    def __enter__(self) -> "SyncedTree":
        for each in self._patches:
            each.start()
        return self

    def __exit__(self, *_: object) -> None:
        for each in self._patches:
            each.stop()

    def _paths(self) -> list[Path]:
        return [self._root, *self._root.rglob("*")]

    def _sync(self, descriptor: int) -> None:
        if next(self._syncs) == self._killed_at:
            raise Killed
        inode = os.fstat(descriptor).st_ino
        if path := next((each for each in self._paths() if each.lstat().st_ino == inode), None):
            self._synced[inode] = _content(path)

    def _check_source(self, source: Path) -> None:
        assert self._synced.get(source.stat().st_ino) == source.read_bytes(), f"{source} gets its name before its sync"

    def _replace(self, source: Path, target: Path) -> None:
        if (source := Path(source)).is_relative_to(self._root):  # Python also renames its compiled modules
            self._check_source(source)
            self.renames.append((Path(target).name, [it for it in self.unsynced() if Path(it).name != source.name]))
        self._real_replace(source, target)

    def _link(self, source: Path, target: Path) -> None:
        self._check_source(Path(source))
        self._real_link(source, target)

    def unsynced(self) -> list[str]:
        """Return the paths that could be missing, different or back again after a power cut."""
        found = set()
        for path in self._paths():
            now, synced = _content(path), self._synced.get(path.stat().st_ino)
            if isinstance(now, dict):
                before = synced if isinstance(synced, dict) else {}
                found |= {path / name for name in now | before if now.get(name) != before.get(name)}
            elif now != (synced or b""):
                found.add(path)
        names = (str(path.relative_to(self._root)) for path in found)
        return sorted(name for name in names if not any(fnmatch(Path(name).name, each) for each in self._ignored))


async def check_durable(root: Path, work: Callable[[Path], Awaitable[object]], *ignored: str) -> SyncedTree:
    """Assert that all that ``work`` leaves in its directory is durable, also if an earlier run was killed at any sync.

    Returns the tree of a run without a kill.
    """
    for killed_at in count(1):
        (directory := root / str(killed_at)).mkdir()
        with SyncedTree(directory, *ignored, killed_at=killed_at) as tree:
            try:
                await work(directory)
            except Killed:
                await work(directory)
                assert tree.unsynced() == [], f"{tree.unsynced()} after a kill before sync {killed_at}"
            else:
                assert tree.unsynced() == [], tree.unsynced()
                assert killed_at > 1
                return tree
    raise AssertionError
