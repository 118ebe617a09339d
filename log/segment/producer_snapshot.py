"""Snapshots of a partition's producers at an offset, in Kafka's ``<offset>.snapshot`` files.

The format is big endian (ProducerSnapshot.json of Kafka's storage module):

    | version: i16 = 1 | crc: u32   CRC-32C of everything after it | count: i32 | entries... |
    entry: | producer id: i64 | epoch: i16 | last sequence: i32 | last offset: i64 | offset delta: i32 |
           | timestamp: i64 | coordinator epoch: i32 (-1: none) | first offset of the open transaction: i64 (-1: none) |

Kafka writes one entry for each producer, with its last batch. Ottla writes one for each remembered batch, oldest first:
Kafka uses a producer's last entry, and Ottla restores all five (docs/internals/decisions/0010-producer-snapshots.md).
"""

import struct
import threading
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from ..batch.checksum import crc32c
from ..environment.storage import Storage
from ..model import Offset
from .segment_names import segment_name

SNAPSHOT_SUFFIX = ".snapshot"
VERSION = 1
HEAD = struct.Struct(">hI")
COUNT = struct.Struct(">i")
ENTRY = struct.Struct(">qhiqiqiq")
NAME_DIGITS = 20
UNWRITTEN_SUFFIX = ".tmp"


class SnapshotEntry(NamedTuple):
    """One batch of a producer, as a producer snapshot file stores it. A field of -1 has no value."""

    producer_id: int
    producer_epoch: int
    last_sequence: int
    last_offset: int
    offset_delta: int
    timestamp: int
    coordinator_epoch: int = -1
    current_txn_first_offset: int = -1


def encode_snapshot(entries: Iterable[SnapshotEntry]) -> bytes:
    """Encode producer states as the content of a producer snapshot file."""
    packed = bytearray()
    for entry in entries:
        packed += ENTRY.pack(*entry)
    body = COUNT.pack(len(packed) // ENTRY.size) + packed
    return HEAD.pack(VERSION, crc32c(body)) + body


def decode_snapshot(data: bytes) -> list[SnapshotEntry]:
    """Return the entries of a snapshot file. Raises ValueError with the reason if it is invalid."""
    return list(snapshot_entries(data))


def snapshot_entries(data: bytes) -> Iterator[SnapshotEntry]:
    """Check a snapshot file at once, and return an iterator that decodes its entries. Raises ValueError."""
    if len(data) < HEAD.size + COUNT.size:
        raise ValueError("the file is cut short")
    version, crc = HEAD.unpack_from(data)
    if version != VERSION:
        raise ValueError(f"version {version} is not known")
    body = memoryview(data)[HEAD.size :]
    if crc32c(body) != crc:
        raise ValueError("its CRC is wrong")
    (count,) = COUNT.unpack_from(body)
    if count < 0 or len(body) != COUNT.size + count * ENTRY.size:
        raise ValueError(f"{count} entries do not make {len(body)} bytes")
    return map(SnapshotEntry._make, ENTRY.iter_unpack(data[HEAD.size + COUNT.size :]))


class ProducerSnapshots:
    """The snapshots in a partition's directory. The event loop takes them, and the next sync writes them.

    A snapshot at or below the recovery point is valid: it is written before the recovery point rises, and truncation
    deletes invalid ones before the recovery point rises again.
    """

    def __init__(self, storage: Storage, directory: Path) -> None:
        self._storage = storage
        self._directory = directory
        self._lock = threading.Lock()  # held only for a rename
        self._unwritten: dict[Offset, Iterable[SnapshotEntry]] = {}
        self._on_disk = {
            Offset(int(name[:NAME_DIGITS])) for name in storage.listdir(directory) if is_snapshot_name(name)
        }

    def __contains__(self, offset: Offset) -> bool:
        return offset in self._on_disk or offset in self._unwritten

    def newest(self, at_most: Offset) -> tuple[Offset, Iterator[SnapshotEntry]] | None:
        """Return the newest valid snapshot not above ``at_most``, with its offset; None if there is none."""
        for offset in sorted({*self._on_disk, *self._unwritten}, reverse=True):
            if offset > at_most:
                continue
            entries = self._unwritten.get(offset)
            if entries is None:
                entries = self._read(offset)
            if entries is not None:
                return offset, iter(entries)
        return None

    @property
    def first_unwritten(self) -> Offset | None:
        return min(list(self._unwritten), default=None)

    def take(self, offset: Offset, entries: Iterable[SnapshotEntry]) -> None:
        """Store the producers' state at ``offset``. It stays in memory until ``write``."""
        self._unwritten[offset] = entries

    def write(self) -> bool:
        """Write and sync the snapshots taken so far.

        Returns whether there were any; the caller then syncs the directory. Call it from an executor; truncation may
        run at the same time. Raises OSError.
        """
        taken = list(self._unwritten.items())
        for offset, entries in taken:
            temporary = self._path(offset).with_suffix(SNAPSHOT_SUFFIX + UNWRITTEN_SUFFIX)
            self._storage.remove(temporary)
            with closing(self._storage.open(temporary, create=True)) as file:
                file.append(encode_snapshot(entries))
                file.sync()
            with self._lock:
                if self._unwritten.get(offset) is entries:
                    self._storage.replace(temporary, self._path(offset))
                    self._on_disk.add(offset)
                    del self._unwritten[offset]
                else:
                    self._storage.remove(temporary)
        return bool(taken)

    def write_now(self, offset: Offset, entries: list[SnapshotEntry]) -> None:
        """Write and sync the snapshot of an offset at which no segment begins yet. Raises OSError."""
        self._storage.remove(self._path(offset))
        with closing(self._storage.open(self._path(offset), create=True)) as file:
            with self._lock:
                self._on_disk.add(offset)
            file.append(encode_snapshot(entries))
            file.sync()

    def continue_in(self, directory: Path) -> None:
        """Use the copies of the snapshots in ``directory`` from now on. ``write`` must not be running."""
        self._directory = directory

    def drop_above(self, offset: Offset) -> bool:
        """Delete snapshots above ``offset``, where the log was cut.

        Returns whether files were deleted; the caller then syncs the directory.
        """
        with self._lock:
            for taken in [taken for taken in self._unwritten if taken > offset]:
                del self._unwritten[taken]
            gone = [found for found in self._on_disk if found > offset]
            self._remove(gone)
        return bool(gone)

    def drop_below(self, offset: Offset) -> None:
        """Delete the snapshots below ``offset``, the base offset of the log's first segment. Errors are ignored."""
        self.keep_only({found for found in self._on_disk if found >= offset})

    def drop_unwritten(self, offsets: Iterable[Offset]) -> None:
        """Forget those of these snapshots that are only in memory."""
        with self._lock:
            for offset in offsets:
                self._unwritten.pop(offset, None)

    def drop_all(self) -> None:
        with self._lock:
            self._unwritten.clear()
            self._remove(list(self._on_disk))

    def keep_only(self, offsets: set[Offset]) -> None:
        """Delete all snapshots except those at ``offsets``. Errors are ignored, because a leftover does no harm."""
        with self._lock, suppress(OSError):
            self._remove([found for found in self._on_disk if found not in offsets])

    def _remove(self, offsets: list[Offset]) -> None:
        for offset in offsets:
            self._storage.remove(self._path(offset))
            self._on_disk.discard(offset)

    def _read(self, offset: Offset) -> Iterator[SnapshotEntry] | None:
        try:
            return snapshot_entries(self._storage.read_bytes(self._path(offset)))
        except OSError, ValueError:
            return None

    def _path(self, offset: Offset) -> Path:
        return self._directory / segment_name(offset, SNAPSHOT_SUFFIX)


def is_snapshot_name(name: str) -> bool:
    """Return whether this is the file name of a producer snapshot."""
    return name.endswith(SNAPSHOT_SUFFIX) and name[: -len(SNAPSHOT_SUFFIX)].isdecimal() and name.isascii()
