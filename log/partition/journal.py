"""A data directory's journal: one write and one sync make the small appends of all its logs durable.

It corresponds to BookKeeper's journal; Kafka has none. An append goes to its segment as always, and its bytes also
become an entry here. The segment is synced seconds later. At a start, the entries are written into their segments
again before any log is opened, so recovery need not know of the journal. journal_format.py has the format.

Two files take turns. Each is overwritten in place by one *generation* of entries, so that its syncs need not store a
new size:

| generation | meaning                    | next state                                            |
|------------|----------------------------|-------------------------------------------------------|
| current    | it gets the new entries    | sealed, when it is old or large                       |
| sealed     | the flusher syncs its logs | retired: its file is overwritten with zeros           |

Invariants:

- Before an entry is added, its segment's name and all earlier bytes of its log are durable or in the journal.
- Before a segment's bytes are truncated or replaced, or its name is used again, its entries are cancelled durably.
- The older generation is retired first, since the newer one may cancel its entries.
- The file USED_FILE shows that both files must exist, so their loss is noticed.
- The journal is never needed for progress. Without room in it, logs are synced in their segments.

``add`` and ``seal`` run on the event loop. The blocking methods run in executors, or before logs are opened.
"""

import errno
import threading
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, closing, suppress
from functools import partial
from pathlib import Path
from typing import Protocol

from ottla.common.randomness import RandomSource

from ..environment.storage import File, Storage
from ..errors import LogError, StorageFailed, StorageFull
from ..model import Offset
from .journal_format import (
    ENTRY,
    FRAME,
    JOURNAL_FILES,
    NONCE_BYTES,
    RETIRED,
    SECTOR_BYTES,
    StoredFrames,
    Writes,
    collect,
    encode_frame,
    generation_of,
    new_tag,
    read_frames,
    replay,
)

USED_FILE = "uses-journal"
SEAL_BYTES, GENERATION_BYTES_MAX = 8 << 20, 16 << 20
"""A generation is sealed at the first size, and accepts nothing beyond the second. That limits the time of a replay."""
FILE_BYTES_MIN, GROWTH_BYTES_MAX = 16 << 10, 1 << 20
"""A file that is too short is doubled, but grows by at most the second size."""
ALL_SEGMENTS = Offset((1 << 63) - 1)


class NoSpaceToReplay(OSError):
    """The disk is too full for the entries of the journal. Nothing is lost, and the replay may be repeated."""


class Disk(Protocol):
    """What the journal needs of a ``DataDirectory``."""

    path: Path
    failed: LogError | None

    def guarded(self, fatal: bool = False) -> AbstractContextManager[None]: ...

    def translate_error(self, error: OSError, *, fatal: bool = False) -> StorageFull | StorageFailed: ...

    def admit_journal(self, size_bytes: int, added_bytes: int) -> None: ...

    def timed_sync(self, sync: Callable[[], None]) -> None: ...


class Generation:
    """The entries of one of the journal's files."""

    def __init__(self, file_number: int, tag: bytes, written_bytes: int = 0) -> None:
        self.file_number = file_number
        self.tag = tag
        self.size_bytes = self.written_bytes = written_bytes  # with and without ``pending``
        self.pending: list[bytes] = []  # the loop appends whole entries, and ``Journal.commit`` removes them
        self.unsynced: dict[bytes, Callable[[], object]] = {}  # for each log, the call that syncs its segments
        # A log has entries here while these differ: ``size_bytes`` after its last entry, and when they were cancelled.
        self.last: dict[bytes, int] = {}
        self.cancelled: dict[bytes, int] = {}


class Journal:
    """The journal of one data directory. Logs are identified by the names of their directories.

    Blocking methods raise StorageFull, after which nothing is lost, and StorageFailed.
    """

    def __init__(self, storage: Storage, disk: Disk) -> None:
        self.is_enabled = False  # an older release would ignore the journal
        self.is_full = False  # the disk has refused a write of the current generation
        self._is_closed = False
        self._storage = storage
        self._disk = disk
        self._rng: RandomSource | None = None
        self._files: dict[int, File] = {}
        self._has_files = False
        self._retire_lock = threading.Lock()
        self._lock = threading.Lock()  # for the files, and for the removal of pending entries
        self._current = Generation(0, b"")
        self._sealed: Generation | None = None

    def recover(self, rng: RandomSource, on_damage: Callable[[], None], check_missing: Callable[[str], None]) -> None:
        """Replay the entries of the last run, and continue after them. Call it first. Blocks. Raises OSError.

        ``on_damage`` is called if entries are lost, while a crash would still leave the evidence. ``check_missing``
        gets each log that has entries but no directory, and may raise before anything has changed.
        """
        self._rng, storage, directory = rng, self._storage, self._disk.path
        stored = self._read()
        generations: list[Generation] = []
        writes: Writes = {}
        for frames in (each for each in stored if each.bodies):
            generations.append(Generation(frames.number, frames.tag, frames.end))
            generations[-1].last = dict.fromkeys(collect(frames.bodies, writes), frames.end)
        for name, own in writes.items():
            if own and not storage.exists(directory / name.decode()):
                check_missing(name.decode())
        self._current = generations[-1] if generations else self._new_generation(0, 1)
        self._sealed = generations[0] if len(generations) > 1 else None
        is_whole = len(stored) == len(JOURNAL_FILES) and not any(frames.is_damaged for frames in stored)
        self._has_files = storage.exists(directory / USED_FILE)
        if not is_whole and (self._has_files or generations):
            on_damage()
            storage.remove(directory / USED_FILE)
            self._has_files = False
        for name, own in writes.items():
            paths, has_fitted = self._replay(name, own)
            is_whole &= has_fitted
            next(each for each in generations if name in each.last).unsynced[name] = partial(self._sync_files, paths)
        try:
            for frames in stored:
                self._erase(frames.number, frames.end, frames.used_bytes)
            if not is_whole:  # recovery may cut such a log below its entries
                self.empty()
        except LogError as error:
            raise OSError(str(error)) from error

    def _read(self) -> list[StoredFrames]:
        for number, name in enumerate(JOURNAL_FILES):
            if self._storage.exists(path := self._disk.path / name):
                self._storage.drop_cached(path)  # new frames must follow what the disk has
                self._files[number] = self._storage.open(path)
                self._files[number].sync()  # a killed process may have left a cancellation or a retirement unsynced
        if self._files:
            self._storage.sync_directory(self._disk.path)
        return read_frames(self._storage, self._disk.path)

    def _replay(self, name: bytes, writes: list[tuple[Offset, int, memoryview]]) -> tuple[set[Path], bool]:
        try:
            return replay(self._storage, self._disk.path / name.decode(), writes)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            megabytes = 1 + (sum(file.size() for file in self._files.values()) >> 20)
            raise NoSpaceToReplay(
                error.errno,
                f"the disk is full, and acknowledged records must first be copied from the journal. Free {megabytes} "
                "MiB without changing this directory",
            ) from error

    def _sync_files(self, paths: Iterable[Path]) -> None:
        for path in paths:
            with self._disk.guarded(), suppress(FileNotFoundError), closing(self._storage.open(path)) as file:
                self._sync(file)

    # --- entries ------------------------------------------------------------------------------------------------------

    def has_room(self) -> bool:
        return self.is_enabled and not self.is_full and self._current.size_bytes < GENERATION_BYTES_MAX

    def add(self, name: bytes, base: Offset, position: int, data: bytes, sync: Callable[[], object]) -> None:
        """Add the bytes at this position of a segment to the next commit. ``sync`` makes them durable there."""
        current = self._current
        entry = ENTRY.pack(base, position, len(data), len(name)) + name + data
        current.size_bytes += len(entry)
        current.last[name], current.unsynced[name] = current.size_bytes, sync
        current.pending.append(entry)

    def commit(self) -> None:
        """Make all entries durable that were added before this call. Blocks."""
        with self._lock:
            self._commit()

    def _commit(self) -> None:
        self._check_disk()
        current, sealed = self._current, self._sealed  # in this order, since ``seal`` may run in between
        if sealed is not None and sealed.pending:
            self._write(sealed)
        if current.pending:
            self._write(current)

    def _write(self, generation: Generation) -> None:
        entries, position = generation.pending[:], generation.written_bytes
        frame = encode_frame(generation.tag, b"".join(entries))
        end = position + len(frame)
        try:
            if not self._has_files:
                self._create_files()
            file = self._files[generation.file_number]
            if end + SECTOR_BYTES > file.size():
                size_bytes = end + SECTOR_BYTES + min(end, GROWTH_BYTES_MAX)
                self._disk.admit_journal(size_bytes, size_bytes - file.size())
                self._grow(file, size_bytes)
            if not position and file.read(0, 1) != RETIRED:  # after a full disk; a torn frame would seem damaged
                file.write(0, RETIRED)
                self._sync(file)
            file.write(position, frame)
        except OSError as error:
            self.is_full = True
            raise self._disk.translate_error(error) from error
        self._disk.timed_sync(partial(self._sync, file))
        generation.written_bytes = end
        del generation.pending[: len(entries)]

    def _sync(self, file: File) -> None:
        try:
            file.sync()
        except OSError as error:  # it is not repeated: the kernel may have dropped the pages
            raise self._disk.translate_error(error, fatal=True) from error

    def _grow(self, file: File, size_bytes: int) -> None:
        """Extend a file with zeros. They are synced first, so that a frame that reaches the end proves damage."""
        file.append(_blank(file.size(), size_bytes))
        self._sync(file)

    def _create_files(self) -> None:
        storage, directory = self._storage, self._disk.path
        for number, name in enumerate(JOURNAL_FILES):
            if number not in self._files:
                self._files[number] = storage.open(directory / name, create=True)
            self._grow(self._files[number], FILE_BYTES_MIN)
        storage.sync_directory(directory)
        storage.open(directory / USED_FILE, create=True).close()
        storage.sync_directory(directory)
        self._has_files = True

    def has_entries(self, name: bytes) -> bool:
        """Return whether a start would write into this log's segments."""
        return any(each.last.get(name) != each.cancelled.get(name) for each in self._generations())

    def _generations(self) -> list[Generation]:
        current, sealed = self._current, self._sealed
        return [current] if sealed is None else [sealed, current]

    def sync_log(self, name: bytes) -> None:
        """Sync the segments in which a log has entries. Blocks."""
        for generation in self._generations():
            if (sync := generation.unsynced.get(name)) is not None:
                sync()

    def cancelling(
        self, name: bytes, sync: Callable[[], object], base: Offset = ALL_SEGMENTS, position: int = 0
    ) -> Callable[[], None]:
        """Return a blocking call that cancels a log's present entries, after ``sync`` has made them needless.

        They must all end at or before this position, so nothing may be added between reading it and this call.
        """
        seen = [
            (each, each.last[name]) for each in self._generations() if each.last.get(name) != each.cancelled.get(name)
        ]
        return partial(self._cancel, name, seen, sync, base, position)

    def _cancel(
        self, name: bytes, seen: list[tuple[Generation, int]], sync: Callable[[], object], base: Offset, position: int
    ) -> None:
        if not seen:
            return
        sync()
        with self._lock:
            # Otherwise the log may have been truncated meanwhile, so that the position covers newer entries.
            if any(each in self._generations() and each.cancelled.get(name, 0) < last for each, last in seen):
                self._current.pending.append(ENTRY.pack(base, position, 0, len(name)) + name)
                self._commit()
                for generation, last in seen:
                    generation.cancelled[name] = max(last, generation.cancelled.get(name, 0))

    # --- generations --------------------------------------------------------------------------------------------------

    @property
    def is_empty(self) -> bool:
        return self._sealed is None and not self._current.size_bytes and not self._current.written_bytes

    def needs_flush(self) -> bool:
        """Return whether the flusher should seal the current generation now, whatever its age."""
        return self.is_full or self._current.size_bytes >= SEAL_BYTES

    def seal(self) -> None:
        """Begin a new generation, unless the last one is not retired yet."""
        if self._sealed is None:
            sealed = self._sealed = self._current
            self._current = self._new_generation(1 - sealed.file_number, generation_of(sealed.tag) + 1)

    def _new_generation(self, file_number: int, generation: int) -> Generation:
        assert self._rng is not None
        return Generation(file_number, new_tag(generation, self._rng.token_bytes(NONCE_BYTES)))

    def sealed_logs(self) -> dict[bytes, Callable[[], object]]:
        """Return the logs that ``retire`` must sync. A sync that begins after this call may remove its log from it."""
        sealed = self._sealed
        return {} if sealed is None else sealed.unsynced

    def retire(self) -> None:
        """Sync the logs of the sealed generation, and free its file. Blocks."""
        with self._retire_lock:
            if (sealed := self._sealed) is None:
                return
            for sync in list(sealed.unsynced.values()):
                sync()
            with self._lock:
                if self._is_closed:  # closed logs have not been synced
                    return
                self._check_disk()
                # The start comes first: without it, no part of the file counts.
                self._erase(sealed.file_number, 0, FRAME.size if sealed.written_bytes or self.is_full else 0)
                sealed.pending.clear()
            self._erase(sealed.file_number, FRAME.size, sealed.written_bytes)
            self._sealed, self.is_full = None, False

    def _erase(self, number: int, start: int, end: int) -> None:
        """Overwrite this part of a file with zeros, durably. On a full disk, shrink the file too."""
        if (file := self._files.get(number)) is None:
            return
        if self.is_full and start:  # a failed write may have left bytes anywhere
            with self._disk.guarded(fatal=True):
                file.truncate(end := min(file.size(), FILE_BYTES_MIN))
        if start >= (end := min(end, file.size())):
            return
        with suppress(StorageFull), self._disk.guarded():
            file.write(start, _blank(start, end))
            self._sync(file)
            return
        with self._disk.guarded(fatal=True):  # some file systems need space even to overwrite
            file.truncate(start)
            file.truncate(start + FILE_BYTES_MIN)
            file.sync()

    def _check_disk(self) -> None:
        if self._disk.failed is not None:
            raise StorageFailed(f"{self._disk.path}: {self._disk.failed}")

    def empty(self) -> None:
        """Retire all entries, while none are being added. Blocks."""
        while not self.is_empty and not self._is_closed:
            self.seal()
            self.retire()

    def close(self) -> None:
        """Close the files. Call this before the logs are closed."""
        self._is_closed = True
        with self._retire_lock, self._lock:
            for file in self._files.values():
                file.close()


def _blank(start: int, end: int) -> bytes:
    """Return these bytes of a file without frames."""
    return (b"" if start else RETIRED).ljust(end - start, b"\0")
