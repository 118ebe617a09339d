"""The format of the journal's files (journal.py), and their replay into the segments.

A file has the frames of one generation from its start, and then at least a sector of zeros::

    frame  | "J" | generation: u64 | nonce: 8 bytes | size of the entries: u32 | CRC-32C: u32 | entries... | FRAME_END |
    entry  | segment's base offset: i64 | position: u32 | size: u32 | name's size: u8 | name | bytes of the segment |

The name is that of a partition's directory. An entry without bytes is a *cancellation* of the earlier entries of
this name that end at or before its position. The nonce is random, so that no record can pass for a frame.

A frame is written over zeros, and synced before the next one. So a power cut can tear only the last frame, which then
has zeros at one of its ends or in a whole sector, as in etcd's log. Any other bad frame is damaged.

A file without a generation begins with the byte RETIRED, and the rest of it does not count. Zeros in that place would
not show whether the file was retired, or the disk has lost its first sector.
"""

import struct
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from ..batch.checksum import crc32c
from ..environment.storage import Storage
from ..model import Offset
from ..segment.segment_names import LOG_SUFFIX, segment_name

JOURNAL_FILES = ("journal.0", "journal.1")
NONCE_BYTES = 8
SECTOR_BYTES = 512
FRAME = struct.Struct(">17sII")
RETIRED = b"\xb5"  # every bit differs from that of "J"
FRAME_END = b"\x9cEND"
ENTRY = struct.Struct(">qIIB")


def new_tag(generation: int, nonce: bytes) -> bytes:
    """Return what all frames of a generation begin with. Tags sort by generation."""
    return b"J" + generation.to_bytes(8, "big") + nonce


def generation_of(tag: bytes) -> int:
    """Return the number of a tag's generation."""
    return int.from_bytes(tag[1:9], "big")


def encode_frame(tag: bytes, entries: bytes) -> bytes:
    """Return a frame with these entries. The CRC covers them and the tag."""
    return b"".join((FRAME.pack(tag, len(entries), crc32c(entries, crc32c(tag))), entries, FRAME_END))


class StoredFrames(NamedTuple):
    """The valid frames of a file. ``end`` is the position after the last, and only zeros follow ``used_bytes``."""

    tag: bytes
    number: int  # of the file
    bodies: list[memoryview]
    end: int
    used_bytes: int
    is_damaged: bool


def read_frames(storage: Storage, directory: Path) -> list[StoredFrames]:
    """Return the frames of those files of a log directory's journal that exist, the older first. Blocks."""
    paths = [directory / name for name in JOURNAL_FILES]
    return sorted(_frames(n, storage.read_bytes(path)) for n, path in enumerate(paths) if storage.exists(path))


def _frames(number: int, stored: bytes) -> StoredFrames:
    data = stored.rstrip(b"\0")
    if not data.startswith(b"J"):
        is_retired = data.startswith(RETIRED) or (bool(stored) and not data)
        return StoredFrames(b"", number, [], 0, 0 if data == RETIRED else len(data), not is_retired)
    view, tag = memoryview(data), data[: FRAME.size - 8]
    bodies: list[memoryview] = []
    position = end = 0
    is_damaged = len(stored) < len(data) + SECTOR_BYTES  # it was cut short
    while 0 <= position <= len(data) - FRAME.size:
        found, size, crc = FRAME.unpack_from(data, position)
        body = view[position + FRAME.size : position + FRAME.size + size]
        after = position + FRAME.size + size + len(FRAME_END)
        if found == tag and after <= len(data) and crc == crc32c(body, crc32c(tag)):
            bodies.append(body)
            is_damaged |= position != end
            position = end = after
        else:
            is_damaged |= after < len(data) and data.endswith(FRAME_END, 0, after)  # no frame follows a torn one
            position = data.find(tag, position + 1)
    rest = data[end:]
    is_damaged |= rest.endswith(FRAME_END) and rest[0] != 0 and bytes(SECTOR_BYTES) not in rest
    return StoredFrames(tag, number, bodies, end, len(data), is_damaged)


Writes = dict[bytes, list[tuple[Offset, int, memoryview]]]
"""For the name of each log: the base offset of a segment, a position in it, and the bytes there."""


def collect(bodies: Iterable[memoryview], writes: Writes) -> set[bytes]:
    """Apply the entries of these frames to ``writes``, and return their names."""
    names = set()
    for body in bodies:
        at = 0
        while at < len(body):
            base, position, size, name_bytes = ENTRY.unpack_from(body, at)
            start = at + ENTRY.size + name_bytes
            names.add(name := bytes(body[start - name_bytes : start]))
            own, at = writes.setdefault(name, []), start + size
            if size:
                own.append((base, position, body[start:at]))
            else:
                own[:] = [each for each in own if (each[0], each[1] + len(each[2])) > (base, position)]
    return names


def replay(storage: Storage, directory: Path, writes: list[tuple[Offset, int, memoryview]]) -> tuple[set[Path], bool]:
    """Write a log's entries into its segments, without a sync. Returns these files, and whether all entries fitted.

    Bytes that seem to be there are written too, since after a failed sync the page cache has what the disk lacks.
    """
    written, is_whole = set(), True
    for base, position, data in _runs(writes):
        path = directory / segment_name(base, LOG_SUFFIX)
        if not storage.exists(path) or position > (storage.file_size(path) or 0):
            is_whole = False  # the segment was deleted, or is damaged, which its recovery finds out
            continue
        with closing(storage.open(path)) as file:
            file.write(position, data)
        written.add(path)
    return written, is_whole


def stored_writes(storage: Storage, directory: Path) -> Writes:
    """Return what a start would write into the logs of a log directory. Blocks."""
    writes: Writes = {}
    for frames in read_frames(storage, directory):
        collect(frames.bodies, writes)
    return writes


def needs_replay(storage: Storage, directory: Path) -> bool:
    """Return whether the journal has bytes that the segments in this partition's directory lack. Blocks."""
    runs = _runs(stored_writes(storage, directory.parent).get(directory.name.encode(), []))
    paths = ((directory / segment_name(base, LOG_SUFFIX), position, data) for base, position, data in runs)
    return any(storage.exists(path) and storage.read_range(path, at, len(data)) != data for path, at, data in paths)


def _runs(writes: list[tuple[Offset, int, memoryview]]) -> Iterator[tuple[Offset, int, bytes]]:
    """Join the writes that continue each other."""
    runs: list[tuple[Offset, int, list[memoryview]]] = []
    expected = None
    for base, position, data in writes:
        if (base, position) != expected:
            runs.append((base, position, []))
        runs[-1][2].append(data)
        expected = base, position + len(data)
    return ((base, position, b"".join(parts)) for base, position, parts in runs)
