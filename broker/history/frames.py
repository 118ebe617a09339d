"""The format of history's files: a sequence of frames, each with one step's values or with one event. No I/O.

A frame has a row for each topic or group. A row begins with a hash of the name, which also selects its page, so a query
reads one page of each frame. Only the first frame of a file has all rows; later ones have those that have changed.
"""

import struct
import zlib
from collections.abc import Callable, Iterator, Sequence
from hashlib import blake2b
from typing import NamedTuple

# | crc: u32 | size: u32 | start_s: i64 | covered_s: f32 | members: u16 | pages: u16 | note_size: u32 |
# | for each page: end: u32, crc: u32 | note | pages |
#   The first CRC covers everything between itself and the pages. A page's end counts from the first page.
HEADER = struct.Struct("<IIqfHHI")
PAGE = struct.Struct("<II")
KEY_BYTES = 8
PAGE_ROWS, PAGES_MAX = 256, 256
WINDOW_BYTES = 16 << 10
"""Small frames are read in pieces of this size."""

Read = Callable[[int, int], bytes]
"""Returns the bytes of a file at a position, up to a size."""


class DamagedFrame(Exception):
    """The bytes of a frame are not those that were written."""


def key_of(name: str) -> bytes:
    """Return the key of the row of a topic or group."""
    return blake2b(name.encode(errors="replace"), digest_size=KEY_BYTES).digest()


def encode_frame(start_s: int, covered_s: float, members: int, note: bytes, rows: Sequence[bytes] = ()) -> bytes:
    """Return a frame. Each of ``rows`` begins with its key."""
    count = min(PAGES_MAX, -(-len(rows) // PAGE_ROWS))
    pages: list[list[bytes]] = [[] for _ in range(count)]
    for row in rows:
        pages[row[0] % count].append(row)
    contents, directory, end = [b"".join(page) for page in pages], bytearray(), 0
    for content in contents:
        end += len(content)
        directory += PAGE.pack(end, zlib.crc32(content))
    size = HEADER.size + len(directory) + len(note) + end
    head = HEADER.pack(0, size, start_s, covered_s, min(members, 0xFFFF), count, len(note))[4:] + directory + note
    return b"".join((zlib.crc32(head).to_bytes(4, "little"), head, *contents))


class Frame(NamedTuple):
    """A frame that was read, with the rows that were asked for."""

    start_s: int
    covered_s: float
    members: int
    note: bytes
    rows: bytes


class _Window:
    """Reads a file through a buffer."""

    def __init__(self, read: Read) -> None:
        self._read, self._position, self._data = read, 0, b""

    def get(self, position: int, size: int) -> bytes:
        at = position - self._position
        if at < 0 or at + size > len(self._data):
            self._position, self._data, at = position, self._read(position, max(size, WINDOW_BYTES)), 0
        return self._data[at : at + size]


def read_frames(read: Read, file_size: int, key: bytes | None = None) -> Iterator[Frame]:
    """Yield the frames of a file, with all rows or only the page of ``key``. Raises DamagedFrame.

    An incomplete last frame is no damage: its copy is under way, or a crash has cut it.
    """
    window, position = _Window(read), 0
    while len(header := window.get(position, HEADER.size)) == HEADER.size:
        crc, size, start_s, covered_s, members, pages, note_size = HEADER.unpack(header)
        note_at = HEADER.size + pages * PAGE.size
        if position + note_at + note_size > file_size:
            return
        head = window.get(position, note_at + note_size)
        if zlib.crc32(head[4:]) != crc or size < len(head):
            raise DamagedFrame(f"the frame at byte {position} has a wrong CRC")
        if position + size > file_size:
            return
        rows = b""
        for number in range(pages) if key is None or not pages else (key[0] % pages,):
            begin = PAGE.unpack_from(head, HEADER.size + (number - 1) * PAGE.size)[0] if number else 0
            end, page_crc = PAGE.unpack_from(head, HEADER.size + number * PAGE.size)
            page = window.get(position + len(head) + begin, end - begin)
            if zlib.crc32(page) != page_crc:
                raise DamagedFrame(f"a page of the frame at byte {position} has a wrong CRC")
            rows += page
        yield Frame(start_s, covered_s, members, head[note_at:], rows)
        position += size


def find_row(rows: bytes, key: bytes, row_size: int) -> int | None:
    """Return the position of the row with this key, or None."""
    at = rows.find(key)
    while at > 0 and at % row_size:
        at = rows.find(key, at + 1)
    return None if at < 0 else at
