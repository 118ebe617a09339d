"""A Storage in memory: ``crash()`` discards everything that a power cut may discard (ottla.log.environment.storage).

Every file and directory is a node with two states: ``current``, which a running process sees (the page cache), and
``durable``, which a sync has promised. Between them is the list of changes that are not yet synced:

    storage = CrashingStorage(seed=7)
    log = PartitionLog.open(storage, ...)
    ...
    log = PartitionLog.open(storage.crash(), ...)     # power loss: unsynced changes survive in part
    log = PartitionLog.open(storage.kill(), ...)      # kill -9: the page cache survives, open files do not

Faults: ``storage.fail("write", nth=3, error=errno.ENOSPC)``, ``storage.capacity = 10_000``, and
``storage.cut_power_at(n)``, which raises PowerCut out of the n-th change from now; a loop over n visits every
point at which a program can be interrupted.

``storage.evict()`` empties the page cache. Whoever then waits for the disk, in a read or a sync, calls ``on_wait``.
"""

import contextlib
import copy
import errno
import os
import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from ottla.common.randomness import RandomSource
from ottla.log.environment.page_cache import ATTEMPT
from ottla.log.environment.storage import Buffer, DirectoryLocked, DiskSpace
from ottla.log.environment.system_file import NOWAIT_BYTES_MAX

SECTOR = 512
PAGE = 4096


class PowerCut(BaseException):
    """The power failed inside a storage call.

    This is no Exception, so that no product code catches it and continues.
    """


class SeededRandomSource:
    """A RandomSource whose results depend only on its seed."""

    def __init__(self, seed: int = 0) -> None:
        self._random = random.Random(seed)

    def random(self) -> float:
        return self._random.random()

    def randbelow(self, bound: int) -> int:
        return self._random.randrange(bound)

    def token_bytes(self, size: int) -> bytes:
        return self._random.randbytes(size)


@dataclass(slots=True, eq=False)
class _Write:
    position: int
    data: bytes


@dataclass(slots=True, eq=False)
class _Cut:
    size: int


@dataclass(slots=True, eq=False)
class _FileNode:
    current: bytearray = field(default_factory=bytearray)
    durable: bytes = b""
    pending: list[_Write | _Cut] = field(default_factory=list)
    modified_ms: int | None = None
    cold: set[int] = field(default_factory=set)  # the pages that are not in the page cache

    def apply(self, change: _Write | _Cut) -> None:
        _apply(self.current, change)
        if self.cold and isinstance(change, _Write):
            self.cold.difference_update(_pages(change.position, len(change.data)))
        self.pending.append(change)

    def sync(self) -> None:
        self.durable = bytes(self.current)
        self.pending.clear()

    def drop_cached(self) -> None:
        """Forget the changes whose sync has failed."""
        self.current = bytearray(self.durable)
        for change in self.pending:
            _apply(self.current, change)

    def crash(self, rng: RandomSource, holes: bool) -> None:
        """Keep the durable bytes and a prefix of the unsynced changes, the last of them torn."""
        content = bytearray(self.durable)
        kept = rng.randbelow(len(self.pending) + 1)
        for change in self.pending[:kept]:
            _apply(content, _with_hole(change, content, rng) if holes else change)
        if kept < len(self.pending) and isinstance(torn := self.pending[kept], _Write):
            _apply(content, _Write(torn.position, torn.data[: rng.randbelow(len(torn.data) + 1)]))
        self.durable = bytes(content)
        self.current = content
        self.pending = []


def _pages(position: int, size: int) -> range:
    return range(position // PAGE, (position + size - 1) // PAGE + 1) if size > 0 else range(0)


def _apply(content: bytearray, change: _Write | _Cut) -> None:
    if isinstance(change, _Cut):
        del content[change.size :]
        content.extend(bytes(change.size - len(content)))
    else:
        content.extend(bytes(max(0, change.position - len(content))))
        content[change.position : change.position + len(change.data)] = change.data


def _with_hole(change: _Write | _Cut, content: bytearray, rng: RandomSource) -> _Write | _Cut:
    """Return the change without one sector, which keeps its old content, or has zeros if the file has grown."""
    if isinstance(change, _Cut) or not change.data or rng.random() < 0.7:
        return change
    start = rng.randbelow(len(change.data))
    data = bytearray(change.data)
    size, at = len(data[start : start + SECTOR]), change.position + start
    data[start : start + size] = content[at : at + size].ljust(size, b"\0")
    return _Write(change.position, bytes(data))


@dataclass(slots=True, eq=False)
class _DirectoryNode:
    current: "dict[str, _Node]" = field(default_factory=dict)
    durable: "dict[str, _Node]" = field(default_factory=dict)
    pending: "list[dict[str, _Node | None]]" = field(default_factory=list)
    """Each change maps names to nodes, or to None if it removes them. It is applied completely or not at all."""

    def apply(self, change: "dict[str, _Node | None]") -> None:
        _rename(self.current, change)
        self.pending.append(change)

    def sync(self) -> None:
        self.durable = dict(self.current)
        self.pending.clear()

    def crash(self, rng: RandomSource, holes: bool) -> None:
        """Keep a prefix of the unsynced changes, since metadata journals are ordered. Then crash the nodes below."""
        kept = rng.randbelow(len(self.pending) + 1)
        for change in self.pending[:kept]:
            _rename(self.durable, change)
        self.current = dict(self.durable)
        self.pending = []
        for name in sorted(self.durable):
            self.durable[name].crash(rng, holes)


_Node = _FileNode | _DirectoryNode


def _rename(entries: dict[str, _Node], change: dict[str, _Node | None]) -> None:
    for name, node in change.items():
        if node is None:
            entries.pop(name, None)
        else:
            entries[name] = node


class CrashingFile:
    """An open file of a CrashingStorage."""

    def __init__(self, storage: "CrashingStorage", node: _FileNode, path: Path) -> None:
        self._storage = storage
        self._node = node
        self._path = path
        self._open = True

    def append(self, data: Buffer) -> None:
        self.write(len(self._node.current), data)

    def write(self, position: int, data: Buffer) -> None:
        self._check_open()
        wanted, allocated = bytes(data), len(self._node.current) - position
        assert allocated >= 0
        allowed, error = self._storage._admit_write(self._path, len(wanted), allocated)
        self._node.apply(_Write(position, wanted[:allowed]))
        self._node.modified_ms = self._storage.now_ms()
        self._storage._changed()
        if error is not None:
            raise error

    def append_many(self, parts: Sequence[Buffer]) -> None:
        self.append(b"".join(parts))

    def piece(self, position: int, size: int) -> bytes:
        return self.read(position, size)

    def read(self, position: int, size: int) -> bytes:
        self._check_open()
        assert position >= 0
        assert size >= 0
        if self._node.cold:
            self._fault_in(position, min(size, self.size() - position))
        self._storage._fault("read", self._path)
        return bytes(self._node.current[position : position + size])

    def _fault_in(self, position: int, size: int) -> None:
        loader = ATTEMPT.loader
        if not self.is_cached(position, size):
            if loader is not None:
                loader.on_miss(self, position, size)
            self._load(position, size)
        if loader is not None and size >= NOWAIT_BYTES_MAX:
            loader.read_ahead(self, position + size, size)

    def identity(self) -> object:
        return self._node

    def is_cached(self, position: int, size: int) -> bool:
        return self._node.cold.isdisjoint(_pages(position, size))

    def loading(self) -> Callable[[int, int], bool]:
        self._check_open()
        return self._load

    def _load(self, position: int, size: int) -> bool:
        self._storage._check_alive()
        self._storage.on_wait("read", self._path)
        self._storage._fault("load", self._path)
        self._node.cold.difference_update(_pages(position, size))
        return True

    def size(self) -> int:
        return len(self._node.current)

    def truncate(self, size: int) -> None:
        self._check_open()
        self._storage._fault("truncate", self._path)
        self._node.apply(_Cut(size))
        self._storage._changed()

    def sync(self) -> None:
        self._check_open()
        self._storage.on_wait("sync", self._path)
        try:
            self._storage._fault("sync", self._path)
        except OSError:
            # A failed fsync drops the dirty pages' dirtiness: a later sync "succeeds" and makes nothing durable
            # (fsyncgate). The bytes stay readable until the machine stops.
            self._node.pending = []
            raise
        self._storage._changed()
        if self._node.pending:
            self._node.sync()
            if self._storage.is_short_of_memory:
                self._storage._evict(self._node)

    def close(self) -> None:
        self._open = False

    def _check_open(self) -> None:
        if not self._open or self._storage.dead:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF), str(self._path))


@dataclass(slots=True)
class _Fault:
    operation: str
    remaining: int
    error: int
    name_contains: str
    keep: int | None


class CrashingStorage:
    """A tree of files in memory. Public attributes a test may read or set:

    ``capacity``: bytes all files together may hold, None for no limit (ENOSPC beyond, with a partial write);
    ``inodes``: files and directories that it reports room for, None for no limit;
    ``changes``: how many changes (writes, cuts, syncs, names) have been made: the clock of ``cut_power_at``;
    ``restarts``: how often it was killed or crashed before;
    ``holes``: whether a crash may also leave zero-filled sectors inside unsynced writes;
    ``on_power_cut``: called as the power goes, before PowerCut is raised;
    ``on_wait``: called with operation and path when the caller has to wait for the disk;
    ``is_short_of_memory``: whether a file leaves the page cache when it is synced;
    ``now_ms``: the wall clock for the times of files, which are unknown without one;
    ``dead``: True once killed or crashed: every later call through this object fails.
    """

    def __init__(self, seed: int = 0, capacity: int | None = None, holes: bool = False) -> None:
        self.capacity = capacity
        self.inodes: int | None = None
        self.changes = self.restarts = 0
        self.holes = holes
        self.on_power_cut: Callable[[], None] = lambda: None
        self.on_wait: Callable[[str, Path], None] = lambda operation, path: None
        self.is_short_of_memory = False
        self.dead = False
        self.now_ms: Callable[[], int | None] = lambda: None
        self._seed = seed
        self._root = _DirectoryNode()
        self._boot = 0
        self._faults: list[_Fault] = []
        self._broken: set[Path] = set()
        self._locks: set[Path] = set()
        self._cut_at: int | None = None

    # The test's side

    def crash(self, rng: RandomSource | int | None = None) -> "CrashingStorage":
        """Cut the power, and return the storage that the next boot finds.

        ``rng`` (or a seed) decides what survived.
        """
        self.dead = True
        self._boot += 1
        if rng is None:
            rng = SeededRandomSource(hash((self._seed, self._boot)))
        elif isinstance(rng, int):
            rng = SeededRandomSource(rng)
        self._root.crash(rng, self.holes)
        return self._reborn()

    def kill(self) -> "CrashingStorage":
        """End the process as kill -9 does. The page cache and the boot id remain, open files and locks do not."""
        self.dead = True
        return self._reborn()

    def copy(self) -> "CrashingStorage":
        """Return another disk with all that this one has now, as a snapshot of a virtual machine makes it."""
        twin = self._reborn()
        twin._root = copy.deepcopy(self._root)
        return twin

    def fail(
        self,
        operation: str,
        nth: int = 1,
        error: int = errno.EIO,
        *,
        name_contains: str = "",
        keep: int | None = None,
    ) -> None:
        """Let the ``nth`` next ``operation`` on a path containing ``name_contains`` raise OSError(error).

        ``operation``: write, read, load (a read of the disk), sync, truncate, create, replace, remove, mkdir or
        sync_directory.
        ``keep``: how many bytes of a failed write reach the file (default: half of them).
        """
        self._faults.append(_Fault(operation, nth, error, name_contains, keep))

    @property
    def has_faults(self) -> bool:
        """Return whether an arranged failure has not come yet."""
        return bool(self._faults)

    def break_below(self, path: Path) -> None:
        """Let everything in this directory raise EIO from now on, also after a restart, like a dead disk."""
        self._broken.add(path)

    def replace_disk(self, path: Path) -> None:
        """Replace a dead disk by a new and empty one."""
        self._broken.discard(path)
        parent = self._directory(path.parent)
        parent.apply({path.name: None})
        parent.sync()

    def repair(self, path: Path) -> None:
        """Let the disk work again, with its old data."""
        self._broken.discard(path)

    def forgive(self) -> None:
        """Cancel all arranged failures."""
        self._faults.clear()

    def cut_power_at(self, change: int | None) -> None:
        """Raise PowerCut out of the ``change``-th change from now (1 is the next). None cancels this."""
        self._cut_at = None if change is None else self.changes + change

    def evict(self) -> None:
        """Remove all files from the page cache, as if they had been written back. Nothing becomes durable."""
        self._evict(self._root)

    def _evict(self, node: _Node) -> None:
        if isinstance(node, _FileNode):
            node.cold = set(_pages(0, len(node.current)))
        else:
            for child in node.current.values():
                self._evict(child)

    def rot(self, path: Path, position: int, bits: int) -> None:
        """Flip these bits of a byte, in the page cache and on the disk, as if by decay."""
        node = self._file_at(path)
        node.current[position] ^= bits
        node.sync()

    def tear(self, path: Path, size: int) -> None:
        """Remove the file's end, from ``size`` on."""
        node = self._file_at(path)
        del node.current[size:]
        node.sync()

    def _file_at(self, path: Path) -> _FileNode:
        node = self._find(path)
        assert isinstance(node, _FileNode)
        return node

    def used_bytes(self) -> int:
        """Return the size of all files together."""
        return self._used(self._root)

    def used_inodes(self, node: _Node | None = None) -> int:
        """Return the number of all files and directories."""
        node = node or self._root
        return 1 if isinstance(node, _FileNode) else 1 + sum(map(self.used_inodes, node.current.values()))

    # The Storage protocol

    def open(self, path: Path, *, create: bool = False) -> CrashingFile:
        self._check_alive()
        if self._broken:
            self._fault("open", path)
        parent = self._directory(path.parent)
        node = parent.current.get(path.name)
        if node is None:
            if not create:
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
            self._fault("create", path)
            node = _FileNode()
            parent.apply({path.name: node})
            self._changed()
        if not isinstance(node, _FileNode):
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), str(path))
        return CrashingFile(self, node, path)

    def read_bytes(self, path: Path) -> bytes:
        file = self.open(path)
        return file.read(0, file.size())

    def read_range(self, path: Path, position: int, size: int | None) -> bytes:
        file = self.open(path)
        return file.read(position, file.size() if size is None else size)

    def file_size(self, path: Path) -> int | None:
        self._check_alive()
        if (node := self._find(path)) is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
        return len(node.current) if isinstance(node, _FileNode) else None

    def exists(self, path: Path) -> bool:
        self._check_alive()
        return self._find(path) is not None

    def listdir(self, path: Path) -> list[str]:
        self._check_alive()
        if self._broken:
            self._fault("listdir", path)
        return sorted(self._directory(path).current)

    def mkdir(self, path: Path, *, private: bool = False) -> None:
        self._check_alive()
        parent = self._root
        for part in _parts(path):
            node = parent.current.get(part)
            if node is None:
                self._fault("mkdir", path)
                node = _DirectoryNode()
                parent.apply({part: node})
                self._changed()
            if not isinstance(node, _DirectoryNode):
                raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), str(path))
            parent = node

    def replace(self, source: Path, target: Path) -> None:
        self._check_alive()
        self._fault("replace", target)
        node = self._find(source)
        if node is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(source))
        there = self._find(target)
        if isinstance(there, _DirectoryNode) and (there.current or not isinstance(node, _DirectoryNode)):
            raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY), str(target))
        if source.parent == target.parent:
            self._directory(target.parent).apply({source.name: None, target.name: node})
        else:
            self._directory(target.parent).apply({target.name: node})
            self._directory(source.parent).apply({source.name: None})
        self._changed()

    def link(self, source: Path, target: Path) -> None:
        self._check_alive()
        self._fault("create", target)
        node, parent = self._find(source), self._directory(target.parent)
        if node is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(source))
        if target.name in parent.current:
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(target))
        parent.apply({target.name: node})
        self._changed()

    def remove_if_empty(self, path: Path) -> bool:
        if self.exists(path) and self._directory(path).current:
            return False
        self.remove(path)
        return True

    def remove(self, path: Path) -> None:
        self._check_alive()
        if self._find(path) is None:
            return
        self._fault("remove", path)
        self._directory(path.parent).apply({path.name: None})
        self._changed()

    def remove_tree(self, path: Path) -> None:
        self.remove(path)

    def sync_directory(self, path: Path) -> None:
        self._check_alive()
        self.on_wait("sync", path)
        self._fault("sync_directory", path)
        directory = self._directory(path)
        self._changed()
        directory.sync()

    def drop_cached(self, path: Path) -> None:
        self._check_alive()
        self._file_at(path).drop_cached()

    def free_bytes(self, path: Path) -> int:
        self._check_alive()
        return self._space().free_bytes if self.inodes else self._unused_bytes()

    def disk_space(self, path: Path) -> DiskSpace:
        return self._space()._replace(free_bytes=self.free_bytes(path))

    def _unused_bytes(self) -> int:
        return 1 << 50 if self.capacity is None else max(0, self.capacity - self._used(self._root))

    def _space(self) -> DiskSpace:
        space = DiskSpace(0, 1 << 50 if self.capacity is None else self.capacity, self._unused_bytes())
        return space.with_inodes(self.inodes, max(0, self.inodes - self.used_inodes())) if self.inodes else space

    def modified_ms(self, path: Path) -> int | None:
        self._check_alive()
        node = self._find(path)
        return node.modified_ms if isinstance(node, _FileNode) else None

    def set_modified_ms(self, path: Path, time_ms: int) -> None:
        self._check_alive()
        if not isinstance(node := self._find(path), _FileNode):
            raise FileNotFoundError(errno.ENOENT, "no such file", str(path))
        node.modified_ms = time_ms

    def admit_segments(self, directory: Path, count: int, *, is_new_log: bool = False) -> None:
        pass

    def location_of(self, directory: Path) -> str:
        return str(directory)  # a copy of this storage is a snapshot of the whole disk

    def boot_id(self) -> str | None:
        return f"boot-{self._boot}"

    @contextlib.contextmanager
    def lock(self, path: Path) -> Iterator[None]:
        self._check_alive()
        if path in self._locks:
            raise DirectoryLocked(errno.EAGAIN, "locked by another process", str(path))
        self._locks.add(path)
        try:
            yield
        finally:
            self._locks.discard(path)

    # Inside

    def _reborn(self) -> "CrashingStorage":
        successor = CrashingStorage(self._seed, self.capacity, self.holes)
        successor._root, successor.inodes = self._root, self.inodes
        successor._boot, successor.restarts = self._boot, self.restarts + 1
        successor.now_ms = self.now_ms
        successor.on_wait = self.on_wait
        successor.is_short_of_memory = self.is_short_of_memory
        successor._broken = self._broken
        return successor

    def _check_alive(self) -> None:
        if self.dead:
            raise OSError(errno.EBADF, "this storage was killed or crashed")

    def _changed(self) -> None:
        self.changes += 1
        if self._cut_at is not None and self.changes >= self._cut_at:
            self.dead = True
            self.on_power_cut()
            raise PowerCut(f"at change {self.changes}")

    def _fault(self, operation: str, path: Path) -> None:
        fault = self._due(operation, path)
        if fault is not None:
            raise OSError(fault.error, os.strerror(fault.error), str(path))

    def _due(self, operation: str, path: Path) -> _Fault | None:
        if any(path.is_relative_to(broken) for broken in self._broken):
            return _Fault(operation, 1, errno.EIO, "", 0)
        for fault in self._faults:
            if fault.operation == operation and fault.name_contains in str(path):
                fault.remaining -= 1
                if fault.remaining == 0:
                    self._faults.remove(fault)
                    return fault
        return None

    def _admit_write(self, path: Path, size: int, allocated: int) -> tuple[int, OSError | None]:
        """Return how many bytes of a write succeed, and the error that follows if not all of them do."""
        fault = self._due("write", path)
        if fault is not None:
            keep = size // 2 if fault.keep is None else min(fault.keep, size)
            return keep, OSError(fault.error, os.strerror(fault.error), str(path))
        free = (self._unused_bytes() if self.inodes else self.free_bytes(path)) + allocated
        if size > free:
            return free, OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(path))
        return size, None

    def _used(self, node: _Node) -> int:
        if isinstance(node, _FileNode):
            return len(node.current)
        return sum(self._used(child) for child in node.current.values())

    def _find(self, path: Path) -> _Node | None:
        node: _Node | None = self._root
        for part in _parts(path):
            if not isinstance(node, _DirectoryNode):
                return None
            node = node.current.get(part)
        return node

    def _directory(self, path: Path) -> _DirectoryNode:
        node = self._find(path)
        if node is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
        if not isinstance(node, _DirectoryNode):
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), str(path))
        return node


def count_syncs(storage: CrashingStorage) -> list[str]:
    """Return a list that gets the name of each file or directory that is synced from now on."""
    synced: list[str] = []
    storage.on_wait = lambda operation, path: synced.append(path.name) if operation == "sync" else None
    return synced


def _parts(path: Path) -> tuple[str, ...]:
    return tuple(part for part in path.parts if part != path.anchor)
