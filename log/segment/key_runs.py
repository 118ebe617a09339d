"""The files of a key index. Each is an immutable *run*: the sorted entries for one range of a log's offsets.

    file     | block | ... | footer |
    block    | up to BLOCK_ENTRIES entries | crc: u32 |
    entry    | digest of the key: 16 bytes | offset: i64 | flags: u8 |
    footer   | version: u8 | start: i64 | end: i64 | leader epoch: i32 | entries: i64 | log bytes: i64 |
               misplaced: i64 | partitions: i32 | crc: u32 |

Integers are big-endian, so entries sort as bytes. Each CRC also covers the file's name and its own position, so a
block at the wrong place is damage too. The footer is written last, which makes an unfinished file invalid.

The files are derived from the log. A release may change their version, and then builds them again. Decision 39 has the
reasons for a format of our own.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from ..environment.storage import File, Storage
from ..model import Offset
from .key_entries import ENTRY, sorted_entries

SUFFIX = ".keys"
VERSION = 1
BLOCK_ENTRIES = 80
BLOCKS_AT_ONCE = 32
"""The blocks of each run that a merge reads in one step."""

_CRC = struct.Struct(">I")
_FOOTER = struct.Struct(">Bqqiqqqi")
_BLOCK_BYTES = BLOCK_ENTRIES * ENTRY.size + _CRC.size


class DamagedRun(Exception):
    """A key index file is corrupt, incomplete, or of another format version."""


class IndexEntry(NamedTuple):
    """The offset of a record with the searched key, and its flags TOMBSTONE and TRANSACTIONAL."""

    offset: Offset
    flags: int


class RunExtent(NamedTuple):
    """What a run covers: the offsets from ``start`` to before ``end``, whose batches had a size of ``log_bytes``.

    ``leader_epoch`` is that of the last offset. Logs with the same epoch at that offset are equal up to there.
    ``misplaced`` is the last offset whose key hashes to another partition, or -1. ``partitions`` is the count used.
    """

    start: Offset
    end: Offset
    leader_epoch: int
    entries: int
    log_bytes: int
    misplaced: int
    partitions: int


class KeyRun(NamedTuple):
    """One file of a key index, and the range of the log that it covers."""

    path: Path
    extent: RunExtent


def _sealed(path: Path, position: int, data: bytes) -> bytes:
    return data + _CRC.pack(crc32(data, crc32(f"{path.name}@{position}".encode())))


def _checked(path: Path, position: int, sealed: bytes, size: int) -> bytes:
    data = sealed[:size]
    if len(data) != size or _sealed(path, position, data) != sealed:
        raise DamagedRun(f"{path} is damaged at byte {position}")
    return data


# --- writing ----------------------------------------------------------------------------------------------------------


def write_run(storage: Storage, path: Path, pieces: Iterable[bytes], extent: RunExtent) -> Iterator[None]:
    """Write and sync a new file with sorted entries. Blocks, and yields after each piece. Raises OSError."""
    with closing(storage.open(path, create=True)) as file:
        position, pending, block_bytes = 0, b"", BLOCK_ENTRIES * ENTRY.size

        def append(size: int) -> None:
            nonlocal position, pending
            blocks = []
            for first in range(0, size, block_bytes):
                blocks.append(_sealed(path, position, pending[first : first + block_bytes]))
                position += len(blocks[-1])
            file.append(b"".join(blocks))
            pending = pending[size:]

        for piece in pieces:
            pending += piece
            append(len(pending) - len(pending) % block_bytes)
            yield
        append(len(pending))
        file.append(_sealed(path, position, _FOOTER.pack(VERSION, *extent)))
        file.sync()
    storage.sync_directory(path.parent)  # a power cut must not take this file after those that it replaces are deleted


def read_pieces(storage: Storage, run: KeyRun) -> Iterator[bytes]:
    """Yield all entries of a key index file, in sorted pieces. Does blocking I/O. Raises DamagedRun and OSError."""
    for first in range(0, run.extent.entries, BLOCKS_AT_ONCE * BLOCK_ENTRIES):
        start = first // BLOCK_ENTRIES * _BLOCK_BYTES
        data, blocks = storage.read_range(run.path, start, BLOCKS_AT_ONCE * _BLOCK_BYTES), []
        for number, entry in enumerate(islice(range(first, run.extent.entries, BLOCK_ENTRIES), BLOCKS_AT_ONCE)):
            at, size = number * _BLOCK_BYTES, min(BLOCK_ENTRIES, run.extent.entries - entry) * ENTRY.size
            blocks.append(_checked(run.path, start + at, data[at : at + size + _CRC.size], size))
        yield b"".join(blocks)


def merged_pieces(storage: Storage, runs: Sequence[KeyRun]) -> Iterator[bytes]:
    """Merge the entries of several runs, and yield them in sorted pieces. Blocks. Raises DamagedRun and OSError."""
    readers = [read_pieces(storage, run) for run in runs]
    windows = [b""] * len(runs)
    while True:
        windows = [window or next(reader, b"") for window, reader in zip(windows, readers, strict=True)]
        if (last := min((window[-ENTRY.size :] for window in windows if window), default=None)) is None:
            return
        ends = [_count_below(window, last + b"\0") * ENTRY.size for window in windows]  # including ``last``
        yield sorted_entries(b"".join([window[:end] for window, end in zip(windows, ends, strict=True)]))
        windows = [window[end:] for window, end in zip(windows, ends, strict=True)]


def _count_below(entries: bytes, limit: bytes) -> int:
    return bisect_left(range(0, len(entries), ENTRY.size), limit, key=lambda at: entries[at : at + ENTRY.size])


def merged_extent(runs: Sequence[KeyRun]) -> RunExtent:
    """Return the extent of the run that results from merging these consecutive runs."""
    extents = [run.extent for run in runs]
    return extents[-1]._replace(
        start=extents[0].start,
        entries=sum(each.entries for each in extents),
        log_bytes=sum(each.log_bytes for each in extents),
        misplaced=max(each.misplaced for each in extents),
    )


# --- reading ----------------------------------------------------------------------------------------------------------


def read_run(storage: Storage, path: Path) -> KeyRun:
    """Read a key index file's footer. Blocks. Raises DamagedRun, also for another version, and OSError."""
    position = max(0, (storage.file_size(path) or 0) - _FOOTER.size - _CRC.size)
    version, *fields = _FOOTER.unpack(_checked(path, position, storage.read_range(path, position, None), _FOOTER.size))
    if version != VERSION:
        raise DamagedRun(f"{path} has version {version}")
    return KeyRun(path, RunExtent(*fields))


class RunSearch:
    """Finds entries in the open file of a run. Methods raise DamagedRun, OSError and ReadPending."""

    def __init__(self, run: KeyRun, file: File) -> None:
        self._path, self._count, self._file = run.path, run.extent.entries, file
        self._number, self._data = -1, b""  # the block that was read last

    def _block(self, number: int) -> bytes:
        if number != self._number:
            position = number * _BLOCK_BYTES
            size = min(BLOCK_ENTRIES, self._count - number * BLOCK_ENTRIES) * ENTRY.size
            self._data = _checked(self._path, position, self._file.read(position, size + _CRC.size), size)
            self._number = number
        return self._data

    def _position(self, digest: bytes, offset: int) -> int:
        """Return the number of entries that sort before (``digest``, ``offset``).

        Digests are evenly distributed, so interpolation finds the block in about three reads. After three reads, every
        other step halves the range, because one key may have most of the entries.
        """
        wanted, value = ENTRY.pack(digest, offset, 0), int.from_bytes(digest[:8])
        low, high, low_value, high_value, reads = 0, (self._count - 1) // BLOCK_ENTRIES, 0, 1 << 64, 0
        while low <= high:
            number = min(high, low + (high - low + 1) * (value - low_value) // (high_value - low_value + 1))
            if (reads := reads + 1) > 3 and not reads % 2:
                number = (low + high) // 2
            block = self._block(number)
            if wanted < block[: ENTRY.size]:
                high, high_value = number - 1, int.from_bytes(block[:8])
            elif wanted > (last := block[-ENTRY.size :]):
                low, low_value = number + 1, int.from_bytes(last[:8])
            else:
                return number * BLOCK_ENTRIES + _count_below(block, wanted)
        return min(low * BLOCK_ENTRIES, self._count)

    def _entry(self, position: int, digest: bytes) -> IndexEntry | None:
        if not 0 <= position < self._count:
            return None
        number, within = divmod(position, BLOCK_ENTRIES)
        found, offset, flags = ENTRY.unpack_from(self._block(number), within * ENTRY.size)
        return IndexEntry(offset, flags) if found == digest else None

    def before(self, digest: bytes, offset: int) -> IndexEntry | None:
        """For the key with this digest, return the last index entry below ``offset``, or None."""
        return self._entry(self._position(digest, offset) - 1, digest)

    def since(self, digest: bytes, offset: int) -> Iterator[IndexEntry]:
        """Yield the index entries of the key with this digest, from ``offset`` on."""
        position = self._position(digest, offset)
        while (entry := self._entry(position, digest)) is not None:
            yield entry
            position += 1
