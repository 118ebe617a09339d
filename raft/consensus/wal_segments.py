"""The files of the Raft log: the one that is written, and earlier ones that no snapshot has replaced yet.

A file is named by the index of the first entry it may have, but at least by the previous file's number plus one, so
that names rise even after a truncation. A new file is written under a temporary name, and renamed only when all files
before it and its own head are durable. So only the last file with a final name can have a torn tail, and nothing in a
file with a temporary name was ever acknowledged.

The file ``wal.made`` beside the directory shows that there was a log. It has the newest log
file's number and durable size, so that recovery detects a lost or shortened file. ``wal.made`` is written when a log
file gets its final name and when the log is closed. If it is unreadable, it only shows that there was a log.

A position is a byte offset across all files. Position 0 is the start of the oldest file when the log was opened.
"""

import contextlib
import struct
from collections.abc import Callable, Iterator
from pathlib import Path

import structlog

from ottla.log.batch.checksum import crc32c
from ottla.log.directory.manager import release_ballast
from ottla.log.environment.storage import File, Storage
from ottla.log.partition.checkpoint import write_atomically
from ottla.log.partition.data_directory import NO_SPACE

from .wal_format import (
    FILE_HEADER,
    Append,
    FileStart,
    HardState,
    Reset,
    WalDamaged,
    WalRecord,
    decode_file,
    encode_file_header,
    encode_record,
)

log = structlog.get_logger(__name__)

_SUFFIX = ".wal"
_END = struct.Struct(">QQI")  # | number of a file: u64 | its size: u64 | CRC-32C of these 20 bytes, with 0 here |


class WalFull(Exception):
    """The disk is full. Nothing was written, so the caller may try again."""


class _Segment:
    """One file of the log. ``follows`` is the index of the entry before its first one."""

    def __init__(self, number: int, path: Path, file: File, begins: int) -> None:
        self.number = number
        self.path = path
        self.file = file
        self.begins = begins  # position of its first byte in the log
        self.follows = 0
        self.entries = 0
        self.sealed = False  # nothing more is written to it
        self.durable = False  # sealed, and synced afterwards
        self.named = True

    @property
    def end(self) -> int:
        return self.begins + self.file.size()

    def note(self, record: WalRecord) -> None:
        match record:
            case FileStart(index) | Reset(index):
                self.follows = index
            case Append():
                self.entries += 1
            case _:
                pass


class Segments:
    """The open files of one log, oldest first. Call ``sync`` from an executor, everything else on the event loop."""

    def __init__(self, directory: Path, storage: Storage) -> None:
        """Create an object without files. Use ``open`` instead."""
        self._directory = directory
        self._storage = storage
        self._segments: list[_Segment] = []
        self._noted_end = 0, 0  # the file's number and durable size that ``wal.made`` had at the start
        self.unneeded = 0  # entries up to this one are not needed on disk, because a durable snapshot has them

    @classmethod
    def open(cls, directory: Path, storage: Storage) -> "Segments":
        """Open the existing files, or create an empty log. Blocks. Raises WalDamaged if files have been lost."""
        segments = cls(directory, storage)
        # the marker says that there was a log, with votes in it (D11)
        known = storage.exists(made_path(directory))
        names = file_numbers(storage, directory, _SUFFIX)
        if known and not names:
            raise WalDamaged(f"{directory / _name(1)} is missing.")
        storage.mkdir(directory)
        try:
            for number in names or [1]:
                segments._add(number, storage.open(directory / _name(number), create=True))
            if known:
                segments._check_end()
            first = segments.current.file
            if not known and first.size() <= FILE_HEADER.size:  # new, or the power failed while it was created
                first.truncate(0)
                first.append(encode_file_header())
        except BaseException:
            segments.close()
            raise
        return segments

    def _check_end(self) -> None:
        try:
            number, size, crc = _END.unpack(self._storage.read_bytes(made_path(self._directory)))
        except struct.error:
            return
        if crc != _crc_of(number, size):
            return
        if (self.current.number, self.current.file.size()) < (number, size):
            raise WalDamaged(f"{self._directory / _name(number)} is missing, or has less than {size} bytes.")
        self._noted_end = number, size

    def note_end(self, synced: int) -> None:
        """Record in ``wal.made`` that the log is durable up to position ``synced``.

        Blocks. Errors are ignored.
        """
        segment = next((each for each in reversed(tuple(self._segments)) if each.named), None)
        if segment is not None:
            end = segment.number, min(max(0, synced - segment.begins), segment.file.size())
            with contextlib.suppress(OSError):
                write_atomically(
                    self._storage, made_path(self._directory), _END.pack(*end, _crc_of(*end)), durable=False
                )

    def renew(self) -> None:
        """Replace the current file by a copy. Blocks.

        After a failed sync, a kernel may keep the bytes in its cache as if they were on disk, and report success for
        every later sync (Rebello et al., "Can Applications Recover from fsync Failures?", 2020). An earlier run may
        have ended with such a failure, so bytes that read as valid may not be durable. Rewriting makes them durable.
        """
        segment, temporary = self.current, _temporary(self.current.path)
        try:
            file = self._storage.open(temporary, create=True)
            with _closing_on_error(file):
                file.append(segment.file.read(0, segment.file.size()))
                file.sync()
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            self._storage.remove(temporary)
            log.warning(f"the disk has no room to rewrite {segment.path}, so the file is used as it is")
            return
        self._storage.replace(temporary, segment.path)
        segment.file.close()
        segment.file = file

    def confirm(self) -> None:
        """Make the recovered files durable, at the end of recovery. Blocks."""
        self.sync()
        directory, storage = self._directory, self._storage
        for named in (directory, directory.parent, directory.parent.parent):  # any of these may be new
            storage.sync_directory(named)
        if not storage.exists(made_path(directory)):
            storage.open(made_path(directory), create=True).close()
            storage.sync_directory(directory.parent)

    def _add(self, number: int, file: File) -> _Segment:
        if self._segments:
            self.current.sealed = True
        begins = self.current.end if self._segments else 0
        self._segments.append(_Segment(number, self._directory / _name(number), file, begins))
        return self.current

    def recover(self, remember: Callable[[WalRecord, int, bool], None]) -> None:
        """Read every record, call ``remember(record, end, first)`` for each, and cut off the last file's torn tail.

        ``first`` is true for records of the oldest file. Other damage raises WalDamaged, as ``remember`` may.
        """
        for segment in self._segments:
            try:
                self._recover_one(segment, remember)
            except WalDamaged as damage:
                raise WalDamaged(f"{damage.problem} File: {segment.path}.") from None

    def _recover_one(self, segment: _Segment, remember: Callable[[WalRecord, int, bool], None]) -> None:
        oldest, last = segment is self._segments[0], segment is self.current
        segment.begins = 0 if oldest else self._segments[self._segments.index(segment) - 1].end
        end, bare = FILE_HEADER.size, segment.number == 1
        for record, end, _ in decode_file(segment.file.read(0, segment.file.size())):
            if not bare and not isinstance(record, FileStart | Reset):
                raise WalDamaged(f"the record at byte {FILE_HEADER.size} does not name the entry before it.")
            bare = True
            segment.note(record)
            remember(record, segment.begins + end, oldest)
        if end == segment.file.size() and bare:
            return
        if not last or not bare:
            raise WalDamaged(f"the record at byte {end} is invalid, but the log continues after it.")
        if (segment.number, end) < self._noted_end:
            raise WalDamaged(f"the record at byte {end} is invalid, but it was durable.")
        segment.file.truncate(end)

    # Writing

    @property
    def current(self) -> _Segment:
        """The newest segment, to which records are appended."""
        return self._segments[-1]

    @property
    def end(self) -> int:
        return self.current.end

    def append(self, record: WalRecord, synced: int) -> int:
        """Write ``record`` and return the position of its end. Raises WalFull and OSError.

        ``synced`` is the position up to which the log is known to be durable.
        """
        segment = self.current
        before = segment.file.size()
        data = encode_record(record, before, max(0, synced - segment.begins))
        try:
            segment.file.append(data)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            segment.file.truncate(before)  # the next record must not follow a partial one
            if release_ballast(self._storage, self._directory.parent.parent):  # the node's data directory
                log.warning(f"the disk is full, so the ballast file was deleted to write {segment.path}")
                return self.append(record, synced)
            raise WalFull(f"the disk has no space for {len(data)} bytes in {segment.path}; free some space") from error
        segment.note(record)
        return segment.end

    def roll(self, head: FileStart | Reset, hard_state: HardState) -> int:
        """Start a new file with the records ``head`` and ``hard_state``, and return the position after them.

        Raises OSError, and WalFull, which means that nothing has changed.
        """
        number = max(head.index + 1, self.current.number + 1)
        path = self._directory / _name(number)
        data = encode_file_header()
        for record in (head, hard_state):
            data += encode_record(record, len(data), 0)
        try:
            file = self._storage.open(_temporary(path), create=True)
            with _closing_on_error(file):
                file.append(data)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            self._storage.remove(_temporary(path))
            raise WalFull(f"the disk has no space for {path}; free some space") from error
        segment = self._add(number, file)
        segment.named = False
        segment.note(head)
        return segment.end

    # Called from an executor

    def sync(self) -> None:
        """Make all writes durable, give new files their final names, and delete unneeded files. Blocks.

        Meanwhile the event loop may write to the last file and add another. The next call syncs that new file.
        """
        for segment in tuple(self._segments):
            if segment.durable:
                continue
            sealed = segment.sealed  # read before the sync, which may not cover bytes written during it
            segment.file.sync()
            if not segment.named:
                self._storage.replace(_temporary(segment.path), segment.path)
                self._storage.sync_directory(self._directory)
                segment.named = True
                self.note_end(0)
            segment.durable = sealed
        self._remove_unneeded()

    def _remove_unneeded(self) -> None:
        keep = self._oldest_needed(tuple(self._segments))
        for segment in tuple(self._segments[:keep]):
            self._storage.remove(segment.path)
            self._storage.sync_directory(self._directory)  # oldest first, so that no gap can remain
            segment.file.close()
        del self._segments[:keep]

    def _oldest_needed(self, segments: tuple[_Segment, ...]) -> int:
        # The files that stay must be complete on their own: the first one needs its final name and a head that names
        # the entry before it. The event loop may have added a file during this sync, which has no final name yet.
        for oldest in range(len(segments) - 1, 0, -1):
            if segments[oldest].named and segments[oldest].follows <= self.unneeded:
                return oldest
        return 0

    def close(self) -> None:
        for segment in self._segments:
            segment.file.close()


@contextlib.contextmanager
def _closing_on_error(file: File) -> Iterator[None]:
    try:
        yield
    except BaseException:
        file.close()
        raise


def made_path(directory: Path) -> Path:
    """Return the path of ``wal.made``, the marker file which records that ``directory`` has held a Raft log."""
    return directory.parent / f"{directory.name}.made"


def _crc_of(number: int, size: int) -> int:
    return crc32c(_END.pack(number, size, 0))


def _name(number: int) -> str:
    return f"{number:020}{_SUFFIX}"


def _temporary(path: Path) -> Path:
    return path.with_name(path.name + ".tmp")


def file_numbers(storage: Storage, directory: Path, suffix: str) -> list[int]:
    """Return the sorted numbers of the files named NUMBER + ``suffix``. Also deletes all ``.tmp`` files."""
    numbers = []
    for name in storage.listdir(directory) if storage.exists(directory) else ():
        if name.endswith(".tmp"):
            storage.remove(directory / name)
        elif name.endswith(suffix) and name.removesuffix(suffix).isdigit():
            numbers.append(int(name.removesuffix(suffix)))
    return sorted(numbers)
