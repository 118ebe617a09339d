"""Finds files, and recognizes them after they were renamed, copied, compressed, truncated or replaced."""

import bz2
import gzip
import hashlib
import logging
import lzma
import os
import re
import shutil
import tempfile
import threading
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from glob import glob
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

from .text import CHUNK_BYTES, Unreadable

HEAD_BYTES, TAIL_BYTES = 256, 4096
VERIFIED_BYTES = 8 << 20
"""Up to this position, the checksum of all bytes is compared after each change. Beyond it, only head and tail are."""
FORMER_MAX = 4
"""A position keeps this many positions of earlier contents of its inode, from which their copies continue."""
COMPRESSIONS: dict[str, tuple[re.Pattern[bytes], Callable[[BinaryIO], Any]]] = {
    "gzip": (re.compile(rb"\x1f\x8b"), gzip.open),
    "bzip2": (re.compile(rb"BZh[1-9](?:1AY&SY|\x17rE8P\x90)"), bz2.open),
    "xz": (re.compile(rb"\xfd7zXZ\x00"), lzma.open),
}
"""The formats that are decompressed, with their magic numbers."""
COMPRESSED = re.compile(r"\.(?:gz|bz2|xz)$")
OTHER_ARCHIVES = (b"PK\x03\x04", b"\x28\xb5\x2f\xfd", b"\xd0\xcf\x11\xe0")
"""The magic numbers of ZIP and new workbooks, zstd and old workbooks."""
NUMBER = r"[._-]\d[\d._T:-]*"
ROTATED = re.compile(rf"(.+?)(?:{NUMBER})?(?:\.old)?(?:{COMPRESSED.pattern})?", re.DOTALL)
NUMBERED = re.compile(rf"(.+?){NUMBER}(\.[A-Za-z]\w*)", re.DOTALL)

log = logging.getLogger("ottla.connect")

StoredPosition = dict[str, Any]
"""A position: a FileOffset, the inode (``file``), the name before rotation (``path``), and the state of the format."""


class FileOffset(NamedTuple):
    """An offset in a file, with digests of the bytes before it. Positions of version 0.1 have only ``head``."""

    byte: int
    head: str
    tail: str | None = None
    crc: int | None = None

    @classmethod
    def of(cls, position: StoredPosition) -> "FileOffset":
        """Return the file offset in a stored position."""
        return cls(position["byte"], position["head"], position.get("tail"), position.get("crc"))

    @classmethod
    def at(cls, file: BinaryIO, byte: int) -> "FileOffset":
        """Return the FileOffset at a byte, without a checksum."""
        tail = min(byte, TAIL_BYTES)
        return cls(byte, _digest(file, 0, min(byte, HEAD_BYTES)), _digest(file, byte - tail, tail))

    def moved(self, file: BinaryIO, byte: int) -> "FileOffset":
        """Return the FileOffset at a later byte."""
        begin, crc = (0, 0) if self.crc is None else (self.byte, self.crc)
        return FileOffset.at(file, byte)._replace(crc=_checksum(file, begin, byte, crc))

    def fits(self, file: BinaryIO, verified_bytes: int = VERIFIED_BYTES) -> bool:
        """Return whether the file has the same bytes before the offset."""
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
    """Return the unit of a file, which a new name does not change."""
    return f"{stat.st_dev}-{stat.st_ino}"


@contextmanager
def content_of(file: BinaryIO) -> Iterator[BinaryIO]:
    """Yield a file, or a temporary one with its content if it is compressed. Raises Unreadable."""
    magic = os.pread(file.fileno(), 10, 0)
    if magic.startswith(OTHER_ARCHIVES):
        raise Unreadable("it is a workbook, or compressed with another format than gzip, bzip2 or xz. Save it as text")
    name = next((name for name, (start, _) in COMPRESSIONS.items() if start.match(magic)), None)
    if name is None:
        yield file
        return
    with tempfile.TemporaryFile() as plain:
        try:
            with COMPRESSIONS[name][1](file) as packed:
                shutil.copyfileobj(packed, plain)
        except (EOFError, zlib.error, lzma.LZMAError, OSError) as error:
            if getattr(error, "errno", None):  # a fault of the disk, not of the data
                raise
            raise Unreadable(f"its {name} data is incomplete or damaged: {error}") from error
        plain.flush()
        yield plain


def unrotated(path: str) -> str:
    """Return ``app.log`` for ``app.log.1``, ``app.log-20260101`` and ``app.log.2.gz``."""
    directory, name = os.path.split(path)
    found = ROTATED.fullmatch(name)
    return os.path.join(directory, found[1]) if found else path


def _origins(path: str) -> set[str]:
    """Return the names of which this one may be a rotation. They include ``app.log`` for ``app-1.log``."""
    directory, name = os.path.split(COMPRESSED.sub("", path))
    names = {name, *(name[: each.start()] for each in re.finditer(rf"(?=(?:{NUMBER}|\.old)$)", name))}
    if NUMBERED.fullmatch(name):
        stem, suffix = os.path.splitext(name)
        stems = {stem[: each.start()] for each in re.finditer(rf"(?={NUMBER}$)", stem)}
        names |= {each + suffix for each in stems}
        names |= {each for each in stems if "." in each}  # logrotate's addextension: app.log.1.bak
    return {os.path.join(directory, each) for each in names if each} - {path}


def _has(path: str, file_offset: FileOffset) -> bool:
    with suppress(OSError, Unreadable), open(path, "rb", buffering=0) as file, content_of(file) as content:
        return file_offset.fits(content)
    return False


def _listed(directory: str) -> dict[str, os.stat_result]:
    found = {}
    with suppress(OSError), os.scandir(directory) as entries:
        for entry in entries:
            with suppress(OSError):
                if entry.is_file():
                    found[entry.path] = entry.stat()
    return found


class PendingFile(Exception):
    """Another unit is still reading the content of this file."""


class DuplicateFile(Exception):
    """The file is a copy of the beginning of another one, which is read instead."""


class FileFinder:
    """Lists the files of a source, and knows the positions of all of them. Its methods run in several threads."""

    def __init__(self, patterns: Iterable[str]) -> None:
        self._patterns = list(patterns)
        self._paths: dict[str, str] = {}
        self._matched: set[str] = set()
        self._positions: dict[str, StoredPosition] = {}
        self._old: list[StoredPosition] = []  # those of version 0.1, which do not name their file
        self._reading: set[str] = set()  # the units whose last position the task may not have yet
        self._compared: dict[str, tuple[int, int]] = {}  # unrelated files, with their size and time
        self._generations: dict[str, str] = {}  # the original names of rotations such as app.1.log
        self._checked: dict[str, int] = {}  # by name, the time of the position that ``lost`` has checked
        self._lock = threading.Lock()

    def restore(self, positions: Iterable[Any]) -> None:
        """Load the stored positions."""
        for position in positions:
            if isinstance(position, dict) and "file" in position:
                self._positions[position["file"]] = position
            elif isinstance(position, dict) and "head" in position:
                self._old.append(position)

    def note(self, unit: str, position: StoredPosition | None, *, is_reading: bool) -> None:
        """Record how far a unit was read."""
        with self._lock:
            if position is not None and "file" in position:
                self._positions[unit] = position
            (self._reading.add if is_reading else self._reading.discard)(unit)

    def _known(self) -> list[StoredPosition]:
        with self._lock:
            return [each for last in self._positions.values() for each in (last, *last.get("former", ()))]

    def scan(self) -> list[str]:
        """Return the units: the files that match the patterns, and the rotations of files that were read."""
        matched = {}
        for pattern in self._patterns:
            for name in sorted(glob(pattern, recursive=True)):
                with suppress(OSError):
                    if os.path.isfile(name):
                        matched[identity_of(os.stat(name))] = os.path.abspath(name)
        self._matched = set(matched.values())
        self._paths = {**dict(self._rotations()), **matched}
        return list(self._paths)

    def _rotations(self) -> Iterator[tuple[str, str]]:
        by_name: dict[str, list[StoredPosition]] = {}
        for position in self._known():
            by_name.setdefault(position["path"], []).append(position)
        series: dict[str, str] = {}  # by name pattern, such as app.1.log: the log whose content such a file has had
        generations = {}
        for directory in {os.path.dirname(name) for name in by_name}:
            for path, stat in sorted(_listed(directory).items(), key=lambda item: item[1].st_mtime_ns):
                if path in self._matched:
                    continue
                form = os.path.join(directory, re.sub(r"\d+", "0", COMPRESSED.sub("", os.path.basename(path))))
                origins = _origins(path) & by_name.keys()
                if self._is_rotation(path, stat, by_name):
                    if len(origins) == 1 and unrotated(path) not in origins:
                        series[form] = generations[path] = origins.pop()
                    yield identity_of(stat), path
                elif series.get(form) in origins:  # a later one, written and rotated while the source was stopped
                    generations[path] = series[form]
                    yield identity_of(stat), path
        self._generations = generations

    def _is_rotation(self, path: str, stat: os.stat_result, by_name: dict[str, list[StoredPosition]]) -> bool:
        unit, version = identity_of(stat), (stat.st_size, stat.st_mtime_ns)
        related = [each for name in _origins(path) for each in by_name.get(name, ())]
        if any(each["path"] == unrotated(path) and each["modified"] <= stat.st_mtime_ns for each in related):
            return True  # also a generation that was written and rotated while the source was stopped
        if unit in self._positions:
            if self._paths.get(unit) == path:
                return True
            related.append(self._positions[unit])
        if not related or self._compared.get(path) == version:
            return False
        if any(each["byte"] and _has(path, FileOffset.of(each)) for each in related):
            return True
        self._compared[path] = version
        return False

    def path(self, unit: str) -> Path | None:
        """Return the name that a file had at the last ``scan``."""
        path = self._paths.get(unit)
        return None if path is None else Path(path)

    def origin(self, path: str) -> str:
        """Return the name under which a new file was written."""
        return path if path in self._matched else self._generations.get(path) or unrotated(path)

    def inherited(self, unit: str, path: str, file: BinaryIO, *, is_packed: bool) -> StoredPosition | None:
        """Return the position of the file that this one replaces or copies. Raises PendingFile and DuplicateFile."""
        origins, known = _origins(path), self._known()
        whole = FileOffset.at(file, size_of(file))
        others = {self._paths.get(each["file"]) for each in known if each["path"] in origins} if origins else set()
        if origins:
            for other in sorted((origins & self._matched) | {each for each in others if each and each != path}):
                if (other in origins or not COMPRESSED.search(other)) and _has(other, whole):
                    raise DuplicateFile(other)
        known = self._known()  # the original may have been truncated meanwhile
        candidates = [each for each in known if each["path"] in origins]
        if same := [each for each in known if each["path"] == path and each["byte"]]:
            candidates.append(max(same, key=lambda each: each["time"]))
        with self._lock:
            reading, positions = self._reading - {unit}, dict(self._positions)
        if any(self._paths.get(other) in origins and not positions.get(other, {}).get("byte") for other in reading):
            raise PendingFile
        for each in sorted(candidates, key=lambda each: -each["byte"]):
            file_offset = FileOffset.of(each)
            if file_offset.byte and file_offset.fits(file, file_offset.byte) and not self._is_elsewhere(each, path):
                if each["file"] in reading and positions[each["file"]] is each:
                    raise PendingFile
                return each
        if is_packed:  # version 0.1 has read the file before it was compressed
            old = [each for each in self._old if "columns" not in each or each["byte"] == whole.byte]
            return max(
                (each for each in old if FileOffset.of(each).fits(file)), key=lambda each: each["byte"], default=None
            )
        return None

    def _is_elsewhere(self, position: StoredPosition, path: str) -> bool:
        """Return whether another file continues a position, so that this one only begins with the same bytes."""
        if position["path"] == path:
            others = [name for name in _listed(os.path.dirname(path)) if path in _origins(name)]
        else:
            others = [position["path"]] if self._paths.get(position["file"]) == position["path"] else []
        return any(_has(other, FileOffset.of(position)) for other in others)

    def lost(self, path: str) -> StoredPosition | None:
        """Return the last position of a log that had this name, if no file continues it. Each is checked once."""
        same = [each for each in self._known() if each["path"] == path and each["byte"]]
        last = max(same, key=lambda each: each["time"], default=None)
        if last is None or self._checked.get(path) == last["time"]:
            return None
        self._checked[path] = last["time"]
        is_log = path.endswith(".log") or (last["byte"] > last["size"] and "elements" not in last)
        if not is_log or self._paths.get(last["file"], path) != path:
            return None
        files = _listed(os.path.dirname(path))
        if any(identity_of(stat) == last["file"] for name, stat in files.items() if name != path):
            return None
        copies = sorted((name for name in files if path in _origins(name)), key=lambda name: -files[name].st_mtime_ns)
        return None if any(_has(name, FileOffset.of(last)) for name in copies) else last

    def is_rewritten(self, path: str, file: BinaryIO) -> bool:
        """Return whether a file may become a longer copy of the one that had its name."""
        size, head = size_of(file), FileOffset.at(file, HEAD_BYTES).head
        return any(each["path"] == path and each["byte"] > size and each["head"] == head for each in self._known())
