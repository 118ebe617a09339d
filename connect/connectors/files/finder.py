"""Finds files, and recognizes them after they were renamed, copied, compressed, truncated or replaced.

Each inode is a source partition (*unit*). Its position has digests of the bytes that were read, so reading can resume
in a file with equal content. A *rotation* is a moved or copied log file, such as ``app.log.1``. It lies beside its log,
or in the log's *olddir*, as logrotate calls it: a subdirectory in which the log's former content was found.
"""

import bz2
import fcntl
import gzip
import hashlib
import lzma
import os
import re
import shutil
import tempfile
import threading
import zlib
from collections.abc import Callable, Container, Iterable, Iterator
from compression import zstd
from contextlib import contextmanager, suppress
from functools import cache
from glob import escape, glob, has_magic
from itertools import chain
from pathlib import Path
from stat import S_ISREG
from typing import Any, BinaryIO, NamedTuple

from ottla.common.clock import Clock
from ottla.common.system import IS_LINUX
from ottla.common.text_files import MAGIC_BYTES, binary_format, binary_refusal

from .positions import FilePositions, StoredPosition
from .text import CHUNK_BYTES, Unreadable

HEAD_BYTES, TAIL_BYTES = 256, 4096
VERIFIED_BYTES = 8 << 20
"""Up to this position, the checksum of all bytes is compared after each change. Beyond it, only head and tail are."""
FORMER_MAX = 4
"""When an inode gets new content, this many of its earlier positions are kept, so that rotated copies can resume."""
REWRITTEN_MAX = 16
"""This many earlier files of a name are compared with one that may be in mid-rewrite."""
TIMESTAMP_S = 2.0
"""The coarsest resolution of modification times. For this long after a change, another may leave the time as it is."""
LARGE_DIRECTORY_BYTES = 64 << 10
FS_IOC_GETVERSION = 0x80087601
COMPRESSIONS: dict[str, Callable[[BinaryIO], Any]] = {
    "gzip": gzip.open,
    "bzip2": bz2.open,
    "xz": lzma.open,
    "zstd": zstd.open,
}
COMPRESSED = re.compile(r"\.(?:gz|bz2|xz|zst)$")
NUMBER = r"[._-]\d[\d._T:-]*"
ROTATED = re.compile(rf"(.+?)(?:{NUMBER})?(?:\.old)?(?:{COMPRESSED.pattern})?", re.DOTALL)
NUMBERED = re.compile(rf"(.+?){NUMBER}(\.[A-Za-z]\w*)", re.DOTALL)


Version = tuple[int, int, int]
"""A file's size, and the times of its last modification and change."""


class FileOffset(NamedTuple):
    """An offset in a file, with digests of the bytes before it. Positions of version 0.1 have only ``head``."""

    byte: int
    head: str
    tail: str | None = None
    crc: int | None = None

    @classmethod
    def of(cls, position: StoredPosition) -> "FileOffset":
        return cls(position["byte"], position["head"], position.get("tail"), position.get("crc"))

    @classmethod
    def at(cls, file: BinaryIO, byte: int) -> "FileOffset":
        tail = min(byte, TAIL_BYTES)
        return cls(byte, _digest(file, 0, min(byte, HEAD_BYTES)), _digest(file, byte - tail, tail))

    def moved(self, file: BinaryIO, byte: int) -> "FileOffset":
        """Return the FileOffset at a later byte, with the checksum extended up to there."""
        begin, crc = (0, 0) if self.crc is None else (self.byte, self.crc)
        return FileOffset.at(file, byte)._replace(crc=_checksum(file, begin, byte, crc))

    def fits(self, file: BinaryIO, verified_bytes: int = VERIFIED_BYTES) -> bool:
        """Whether a file matches this offset's digests. The CRC is skipped if the offset exceeds ``verified_bytes``."""
        if size_of(file) < self.byte:
            return False
        now = FileOffset.at(file, self.byte)
        if now.head != self.head or self.tail not in (None, now.tail):
            return False
        return self.crc is None or self.byte > verified_bytes or _checksum(file, 0, self.byte, 0) == self.crc


def _digest(file: BinaryIO, begin: int, count: int) -> str:
    return hashlib.blake2b(os.pread(file.fileno(), count, begin), digest_size=8).hexdigest()


def _checksum(file: BinaryIO, begin: int, end: int, crc: int) -> int:
    for byte in range(begin, end, CHUNK_BYTES):
        crc = zlib.crc32(os.pread(file.fileno(), min(CHUNK_BYTES, end - byte), byte), crc)
    return crc


def size_of(file: BinaryIO) -> int:
    """Return the size of an open file."""
    return os.fstat(file.fileno()).st_size


def identity_of(stat: os.stat_result) -> str:
    """Return a file's source partition (its *unit*): its device and inode, which a rename does not change."""
    return f"{stat.st_dev}-{stat.st_ino}"


def version_of(stat: os.stat_result) -> Version:
    """Return what changes when a file is written or renamed."""
    return stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns


def directory_identity(directory: str) -> str | None:
    """Return a directory's device and inode, which change if its mount is lost. None if it cannot be listed."""
    with suppress(OSError), os.scandir(directory):
        return identity_of(os.stat(directory))
    return None


def _root_of(pattern: str) -> str:
    """Return the directory above a pattern's first wildcard, with a final slash."""
    directory = os.path.dirname(pattern)
    return _root_of(directory) if has_magic(directory) else os.path.join(os.path.abspath(directory), "")


def inode_generation(path: str, unit: str) -> str | None:
    """Return the inode's generation number, which changes when the inode is reused. None if it is unavailable."""
    with suppress(OSError), open(path, "rb", buffering=0) as file:
        if IS_LINUX and identity_of(os.fstat(file.fileno())) == unit:
            return fcntl.ioctl(file, FS_IOC_GETVERSION, bytes(8)).hex()
    return None


@contextmanager
def content_of(file: BinaryIO) -> Iterator[BinaryIO]:
    """Yield ``file``, or a decompressed temporary copy. Raises Unreadable if the content is damaged or binary."""
    name = binary_format(os.pread(file.fileno(), MAGIC_BYTES, 0))
    if name is None:
        yield file
        return
    if name not in COMPRESSIONS:
        raise Unreadable(binary_refusal(name))
    with tempfile.TemporaryFile() as plain:
        try:
            with COMPRESSIONS[name](file) as packed:
                shutil.copyfileobj(packed, plain)
        except (EOFError, zlib.error, lzma.LZMAError, zstd.ZstdError, OSError) as error:
            if getattr(error, "errno", None):  # a fault of the disk, not of the data
                raise
            raise Unreadable(f"its {name} data is incomplete or damaged: {error}") from error
        plain.flush()
        if inner := binary_format(os.pread(plain.fileno(), MAGIC_BYTES, 0)):
            raise Unreadable(binary_refusal(inner))
        yield plain


def unrotated(path: str) -> str:
    """Strip the rotation suffix: ``app.log.1``, ``app.log-20260101`` and ``app.log.2.gz`` become ``app.log``."""
    directory, name = os.path.split(path)
    found = ROTATED.fullmatch(name)
    return os.path.join(directory, found[1]) if found else path


def _origins(path: str) -> set[str]:
    """Return the paths of the logs from which ``path`` may have been rotated, such as ``app.log`` for ``app-1.log``."""
    directory, name = os.path.split(COMPRESSED.sub("", path))
    names = {name, *(name[: each.start()] for each in re.finditer(rf"(?=(?:{NUMBER}|\.old)$)", name))}
    if NUMBERED.fullmatch(name):
        stem, suffix = os.path.splitext(name)
        stems = {stem[: each.start()] for each in re.finditer(rf"(?={NUMBER}$)", stem)}
        names |= {each + suffix for each in stems}
        names |= {each for each in stems if "." in each}  # logrotate's addextension: app.log.1.bak
    return {os.path.join(directory, each) for each in names if each} - {path}


def _has(path: str, file_offset: FileOffset, verified_bytes: int = VERIFIED_BYTES) -> bool:
    """Return whether a file, after decompression, begins with the bytes that ``file_offset`` describes."""
    with suppress(OSError, Unreadable), open(path, "rb", buffering=0) as file, content_of(file) as content:
        return file_offset.fits(content, verified_bytes)
    return False


def _listed(directory: str, skipped: Container[str] = ()) -> dict[str, os.stat_result]:
    found = {}
    with suppress(OSError), os.scandir(directory) as entries:
        for entry in entries:
            with suppress(OSError):
                if entry.path not in skipped and entry.is_file():
                    found[entry.path] = entry.stat()
    return found


def _is_log(position: StoredPosition) -> bool:
    """Return whether a file seems to be a log: its name ends in .log, or it has grown and is no JSON document."""
    return bool(
        position["path"].endswith(".log") or (position["byte"] > position["size"] and "elements" not in position)
    )


def _is_export(position: StoredPosition) -> bool:
    """Whether the position belongs to a tabular file or JSON document. Those are usually replaced, not rotated."""
    return "columns" in position or "elements" in position


def _is_in_place(position: StoredPosition) -> bool:
    """Return whether a stored position's file still has the same path and content, so has not been rotated."""
    try:
        stat = os.stat(position["path"])
    except OSError:
        return False
    if not position["byte"] or identity_of(stat) != position["file"]:
        return False
    is_unchanged = stat.st_mtime_ns == position["modified"] and COMPRESSED.search(position["path"]) is not None
    return is_unchanged or _has(position["path"], FileOffset.of(position), 0)


def _has_copy_in(directory: str, position: StoredPosition) -> bool:
    """Return whether a directory has a rotation of a position's file that begins with the content that was read."""
    files, log = _listed(directory), _moved(position["path"], directory)
    copies = sorted((name for name in files if log in _origins(name)), key=lambda name: -files[name].st_mtime_ns)
    return any(_has(name, FileOffset.of(position)) for name in copies)


def _moved(path: str, directory: str) -> str:
    return os.path.join(directory, os.path.basename(path))


class PendingFile(Exception):
    """This file is a copy or rotation of one that is still being read, so its position is not known yet."""


class DuplicateFile(Exception):
    """The file's whole content is a prefix of another file, which is read instead."""


class EmptiedDirectories:
    """Remembers which large directories are empty. On ext4, a listing costs as much as when they were fullest."""

    def __init__(self) -> None:
        self._seen: dict[str, tuple[object, float, bool]] = {}  # a version, since when, and whether it was empty

    def is_empty(self, directory: str, now_s: float) -> bool:
        with suppress(OSError):
            if (stat := os.stat(directory)).st_size >= LARGE_DIRECTORY_BYTES:
                version = identity_of(stat), version_of(stat)
                known, since_s, is_empty = self._seen.get(directory, (None, now_s, False))
                if known != version:
                    since_s, is_empty = now_s, False
                elif not is_empty and now_s - since_s > TIMESTAMP_S:
                    with os.scandir(directory) as entries:
                        is_empty = next(entries, None) is None
                self._seen[directory] = version, since_s, is_empty
                return is_empty
        return False


class FileFinder:
    """Lists the files of a source, and tracks the read position of each. Its methods run in several threads."""

    def __init__(self, patterns: Iterable[str], clock: Clock) -> None:
        self._roots = {pattern: _root_of(pattern) for pattern in patterns}
        self._clock = clock
        self._paths: dict[str, str] = {}
        self._units: dict[str, str] = {}  # the inverse of ``_paths``
        self._matched: set[str] = set()
        self._matched_s = dict.fromkeys(self._roots.values(), float("-inf"))  # when a file below each last matched
        self._has_scanned = False
        self._emptied = EmptiedDirectories()
        self.positions = FilePositions(clock)
        self.unnamed: list[StoredPosition] = []  # the positions of version 0.1, which do not name their file
        self._reading: set[str] = set()  # the units whose last position the task may not have yet
        self._compared: dict[str, object] = {}  # unrelated files: their size and time, and what they were compared with
        self._generations: dict[str, str] = {}  # the original names of rotations such as app.1.log
        self._checked: dict[str, object] = {}  # by name, the time of the position that ``lost`` has checked
        self._searched: dict[str, object] = {}  # by name, the state for which ``find_olddir`` has searched
        self._olddirs: dict[str, str] = {}  # by the name of the log
        self._lock = threading.Lock()

    def restore(self, position: StoredPosition) -> None:
        self.positions.restore(position)
        if "olddir" in position:
            self._olddirs[position["path"]] = position["olddir"]

    def note(self, unit: str, position: StoredPosition | None = None, *, is_reading: bool) -> None:
        with self._lock:
            if position is not None:
                self.positions.put(position)
            (self._reading.add if is_reading else self._reading.discard)(unit)

    def scan(self) -> dict[str, Version]:
        """Return the ``identity_of`` each file that matches the patterns, or is a rotation of a file that was read."""
        matched, now_s = {}, self._clock.monotonic()
        roots = {pattern: root for pattern, root in self._roots.items() if not self._emptied.is_empty(root, now_s)}
        for pattern, root in roots.items():
            for name in sorted(glob(pattern, recursive=True)):
                with suppress(OSError):
                    if S_ISREG((stat := os.stat(name)).st_mode):
                        matched[identity_of(stat)] = os.path.abspath(name), version_of(stat)
                        self._matched_s[root] = now_s
        self._matched = {path for path, _ in matched.values()}
        found = {identity_of(stat): (path, version_of(stat)) for path, stat in self._rotations(roots)} | matched
        self._paths = {unit: path for unit, (path, _) in found.items()}
        self._units = {path: unit for unit, path in self._paths.items()}
        self.positions.mark_present(self._paths.keys(), now_s)
        for by_name in (self._checked, self._searched):
            for path in by_name.copy().keys() - self._units.keys():
                del by_name[path]
        self._has_scanned = True
        return {unit: version for unit, (_, version) in found.items()}

    def expire(self) -> list[str]:
        """Delete the positions of files that have been absent for long, unless their mount seems to be lost."""
        identity = cache(directory_identity)

        def may_return(position: StoredPosition, absent_s: float) -> bool:
            path = position["path"]
            root = max(filter(path.startswith, self._matched_s), key=len, default=None)
            if root is None or self._matched_s[root] > absent_s:
                return False
            directory = identity(os.path.dirname(path))
            # A file that exists has returned since the last scan, perhaps with its mount.
            return directory is None or directory != position.get("directory") or os.path.exists(path)

        return self.positions.expire(may_return)

    def _directories(self, patterns: Iterable[str]) -> Iterable[str]:
        """Return the directories in which files were read. After the first scan, vanished ones cost nothing."""
        if not self._has_scanned:
            return self.positions.directories()
        found = set(map(os.path.dirname, self._units.keys() - self._matched))
        for pattern in patterns:
            parent = pattern if os.path.basename(pattern) == "**" else os.path.dirname(pattern)
            found.update(map(os.path.abspath, glob(os.path.join(os.curdir, parent, ""), recursive=True)))
        return filter(self.positions.has_directory, found)

    def _rotations(self, patterns: Iterable[str]) -> Iterator[tuple[str, os.stat_result]]:
        by_name = cache(self.positions.of_path)
        series: dict[str, str] = {}  # by name pattern, such as app.1.log: the log whose content such a file has had
        generations = {}
        unmatched: set[str] = set()
        displaced = cache(lambda name: [position for position in by_name(name) if not _is_in_place(position)])
        for directory in {*self._directories(patterns), *self._olddirs.copy().values()}:
            for path, stat in sorted(_listed(directory, self._matched).items(), key=lambda item: item[1].st_mtime_ns):
                unmatched.add(path)
                form = os.path.join(directory, re.sub(r"\d+", "0", COMPRESSED.sub("", os.path.basename(path))))
                home = self._beside_log(path)
                origins = set(filter(by_name, _origins(home)))
                related = [position for name in origins for position in by_name(name)]
                if self._is_rotation(path, stat, related, list(chain.from_iterable(map(displaced, origins)))):
                    if len(origins) == 1 and unrotated(home) not in origins:
                        series[form] = generations[path] = origins.pop()
                    yield path, stat
                elif series.get(form) in origins:  # a later one, written and rotated while the source was stopped
                    generations[path] = series[form]
                    yield path, stat
        self._generations = generations
        self._compared = {path: version for path, version in self._compared.items() if path in unmatched}

    def _is_rotation(
        self, path: str, stat: os.stat_result, related: list[StoredPosition], displaced: list[StoredPosition]
    ) -> bool:
        """Return whether a file outside the patterns is a rotation of one that was read, and so must be read too.

        Its name alone is no evidence: wget also writes NAME.1. ``related`` are the positions of the files of which it
        may be a rotation. ``displaced`` are those among them whose content is no longer under its original name.
        """
        unit = identity_of(stat)
        own = [last] if (last := self.positions.of_unit(unit)) else []
        if own and self._paths.get(unit) == path:
            return True
        version = stat.st_size, stat.st_mtime_ns, [(position["file"], position["modified"]) for position in displaced]
        if not (own or related) or self._compared.get(path) == version:
            return False
        if any(self._is_later_generation(path, stat, position) for position in displaced):
            return True
        # A log that was copied and truncated may begin with the same lines again, and so seem to be in place.
        originals = own + [position for position in related if position in displaced or _is_log(position)]
        if any(position["byte"] and _has(path, FileOffset.of(position)) for position in originals):
            return True
        self._compared[path] = version
        return False

    def _is_later_generation(self, path: str, stat: os.stat_result, displaced: StoredPosition) -> bool:
        """Whether ``path`` is a later rotation of the log file to which the position ``displaced`` belongs."""
        if displaced["path"] != unrotated(self._beside_log(path)) or displaced["modified"] > stat.st_mtime_ns:
            return False
        if displaced["byte"]:
            return not _is_export(displaced) or self._has_copy(displaced)
        # An empty file does not show a truncation. Its copies are older than the content that it got afterwards.
        current = self.positions.of_unit(displaced["file"]) or displaced
        return not current["byte"] or stat.st_mtime_ns <= current["modified"]

    def path(self, unit: str) -> Path | None:
        """Return the name that a file had at the last ``scan``."""
        path = self._paths.get(unit)
        return None if path is None else Path(path)

    def origin(self, path: str) -> str:
        """Return the name that a file had before its rotation, or its own if it matches the patterns."""
        return path if path in self._matched else self._generations.get(path) or unrotated(self._beside_log(path))

    def has_log(self, path: str) -> bool:
        """Whether a file has the name of a rotation of one that was read."""
        return any(self._named(_origins(self._beside_log(path))))

    def _beside_log(self, path: str) -> str:
        """Return the path that a rotation in an olddir would have without one. Other paths are unchanged."""
        directory = os.path.dirname(path)
        home = _moved(path, os.path.dirname(directory))
        return home if self._olddirs and directory in map(self._olddirs.get, _origins(home)) else path

    def _has_copy(self, position: StoredPosition) -> bool:
        directories = os.path.dirname(position["path"]), self._olddirs.get(position["path"])
        return any(_has_copy_in(directory, position) for directory in directories if directory)

    def find_olddir(self, path: str, *, is_empty: bool) -> None:
        """Search the subdirectories for the former content of a log that was replaced. The next scan reads it there."""
        last = self._last_position(path)
        if last is None or not _is_log(last) or self._searched.get(path) == (last["time"], is_empty):
            return
        self._searched[path] = last["time"], is_empty
        if self._has_copy(last):
            return
        for directory in sorted(map(os.path.dirname, glob(os.path.join(escape(os.path.dirname(path)), "*", "")))):
            # Rotations beside a log of the same name belong to that one.
            if not os.path.exists(_moved(path, directory)) and _has_copy_in(directory, last):
                self._olddirs[path] = directory
                return

    def olddir(self, path: str) -> StoredPosition:
        """Return the field of a position that keeps a log's olddir across restarts, if it has one."""
        return {"olddir": self._olddirs[path]} if path in self._olddirs else {}

    def is_reused_inode(self, path: str, own: StoredPosition, generation: str | None) -> bool:
        """Whether ``path`` is a new file that only reuses the inode of the file whose position is ``own``."""
        generations = {own.get("inode_generation"), generation} - {None}
        return len(generations) > 1 and path in self._matched and path != own["path"]

    def inherited(self, unit: str, path: str, file: BinaryIO, *, is_packed: bool) -> StoredPosition | None:
        """Return the read position of the file that ``file`` replaces or is a copy of, or None if its content is new.

        Raises PendingFile or DuplicateFile if the file must not be read now.
        """
        origins = _origins(self._beside_log(path))
        self._check_duplicate(path, file, origins)
        candidates = self._predecessors(path, origins)  # only now, since the original may just have been truncated
        originals = {other for name in origins if (other := self._units.get(name))}
        others = originals.union(position["file"] for position in candidates) - {unit}
        with self._lock:
            reading = {other: self.positions.of_unit(other) or {} for other in others & self._reading}
        if any(not reading[other].get("byte") for other in originals & reading.keys()):
            raise PendingFile
        for position in candidates:
            if FileOffset.of(position).fits(file, position["byte"]) and not self._is_elsewhere(position, path):
                if reading.get(position["file"]) == position:
                    raise PendingFile
                return position
        return self._unnamed_position(file) if is_packed else None

    def _check_duplicate(self, path: str, file: BinaryIO, origins: set[str]) -> None:
        """Raise DuplicateFile if a log in ``origins``, or its uncompressed rotation, begins with all of ``file``."""
        whole = FileOffset.at(file, size_of(file))
        names = {self._paths.get(position["file"], path) for position in self._named(origins)}
        for other in sorted((origins & self._matched) | (names - {path})):
            if (other in origins or not COMPRESSED.search(other)) and _has(other, whole):
                raise DuplicateFile(other)

    def _predecessors(self, path: str, origins: set[str]) -> list[StoredPosition]:
        """Return the positions in earlier files from which reading ``path`` might resume, highest offset first."""
        positions = [position for position in self._named(origins) if position["byte"]]
        if last := self._last_position(path):
            positions.append(last)
        return sorted(positions, key=lambda position: -position["byte"])

    def _named(self, paths: Iterable[str]) -> Iterator[StoredPosition]:
        return chain.from_iterable(map(self.positions.of_path, paths))

    def _last_position(self, path: str) -> StoredPosition | None:
        return next(iter(self.positions.latest(path, 1)), None)

    def _unnamed_position(self, file: BinaryIO) -> StoredPosition | None:
        """Return the furthest position stored by release 0.1 that matches this file's content, or None."""
        usable = (
            position for position in self.unnamed if "columns" not in position or position["byte"] == size_of(file)
        )
        fitting = (position for position in usable if FileOffset.of(position).fits(file))
        return max(fitting, key=lambda position: position["byte"], default=None)

    def _is_elsewhere(self, position: StoredPosition, path: str) -> bool:
        """Whether the content read up to ``position`` is still in another file, so ``path`` must not resume there."""
        if position["path"] == path:
            return self._has_copy(position)
        return self._paths.get(position["file"]) == position["path"] and _has(position["path"], FileOffset.of(position))

    def lost(self, path: str) -> StoredPosition | None:
        """Detect that the log file formerly at ``path`` vanished without a rotated copy, and return its last position.

        Any lines after that position are lost. Each loss is reported once; otherwise the result is None.
        """
        last = self._last_position(path)
        if last is None or self._checked.get(path) == last["time"]:
            return None
        self._checked[path] = last["time"]
        if not _is_log(last) or self._paths.get(last["file"], path) != path:
            return None
        files = _listed(os.path.dirname(path))
        if any(identity_of(stat) == last["file"] for name, stat in files.items() if name != path):
            return None
        return None if self._has_copy(last) else last

    def is_rewritten(self, path: str, file: BinaryIO) -> bool:
        """Return whether a file seems to be in mid-rewrite: it begins as before, but ends before the read position."""
        size, head = size_of(file), FileOffset.at(file, HEAD_BYTES).head
        return any(each["byte"] > size and each["head"] == head for each in self.positions.latest(path, REWRITTEN_MAX))
