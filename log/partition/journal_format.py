"""The format of the journal's files (journal.py), and their replay into the segments.

A file has the frames of one generation from its start, and then whatever earlier generations have left::

    frame  | CRC-32C of the rest: u32 | generation: u64 | nonce: 8 bytes | size of the entries: u32 | entries... |
    entry  | segment's base offset: i64 | position: u32 | size: u32 | name's size: u8 | name | bytes of the segment |

The name is that of a partition's directory. An entry without bytes is a *release*: it cancels the earlier entries of
this name that end at or before its position. The nonce is random, so that a producer cannot write a record whose
remains look like a frame of a later generation. A file that begins with zeros has no frames.

A frame is synced before the next one is written. So a bad frame is torn if it is the last, and damaged otherwise.
"""

import struct
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from ..batch.checksum import crc32c
from ..environment.storage import File, Storage
from ..model import Offset
from ..segment.segment_names import LOG_SUFFIX, segment_name

NONCE_BYTES = 8
FRAME = struct.Struct(">I16sI")
ENTRY = struct.Struct(">qIIB")
NO_FRAME = bytes(FRAME.size)
_CRC_BYTES = 4


def new_tag(generation: int, nonce: bytes) -> bytes:
    """Return what all frames of a generation have after their CRC. Tags sort by generation."""
    return generation.to_bytes(8, "big") + nonce


def generation_of(tag: bytes) -> int:
    """Return the number of a tag's generation."""
    return int.from_bytes(tag[:8], "big")


def encode_frame(tag: bytes, entries: bytes) -> bytes:
    """Return a frame with these entries."""
    rest = tag + len(entries).to_bytes(4, "big")
    return b"".join((crc32c(entries, crc32c(rest)).to_bytes(_CRC_BYTES, "big"), rest, entries))


class StoredFrames(NamedTuple):
    """The valid frames of a file. ``end`` is the position after the last."""

    tag: bytes
    bodies: list[memoryview]
    end: int
    is_damaged: bool


def read_frames(file: File) -> StoredFrames | None:
    """Return a file's frames, or None if it has none. Blocks."""
    if len(head := file.read(0, FRAME.size)) < FRAME.size or head == NO_FRAME:
        return None
    data = file.read(0, file.size())
    view, tag = memoryview(data), FRAME.unpack(head)[1]
    bodies: list[memoryview] = []
    position = end = 0
    is_damaged = False
    while 0 <= position <= len(data) - FRAME.size:
        crc, found, size = FRAME.unpack_from(data, position)
        after = position + FRAME.size + size
        if found == tag and crc == crc32c(view[position + _CRC_BYTES : after]):
            bodies.append(view[position + FRAME.size : after])
            is_damaged |= position != end
            position = end = after
        else:
            position = data.find(tag, position + _CRC_BYTES + 1) - _CRC_BYTES
    return StoredFrames(tag, bodies, end, is_damaged) if bodies else None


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
