"""Reads and decodes the lines of a text file, and tracks the byte offset at which each line ends."""

import codecs
import os
import re
from collections.abc import Callable, Iterator
from typing import BinaryIO, NamedTuple

from ottla.common.system import is_open_for_writing, path_of

CHUNK_BYTES = 1 << 18
LINE_BYTES_MAX = 64 << 20
HOLE_BYTES_MIN = 4
"""A file begins with a hole if it has this many NULs. Fewer may be part of a character in UTF-16 or UTF-32."""
HEAD_BYTES = 4096
STRAY_ZERO = re.compile(rb"(?<!\0)\0{1,3}(?!\0)")
"""Fewer NULs than a hole has."""
UNICODE = ("utf-8", "utf-32-le", "utf-32-be", "utf-16-le", "utf-16-be")
"""The encodings with a byte-order mark. That of UTF-32 begins with that of UTF-16, so it comes first."""
QUIET_S, GROWING_FACTOR = 5.0, 60
"""The default of ``last_line_s``, and its factor for a file that has grown since it was first read."""
UNDECODED = re.compile("[\ud800-\udfff]")
CARRIAGE_RETURN = re.compile(r"(?<=\r)(?!\n)")


class FileEncoding(NamedTuple):
    """The encoding of a file. ``start`` is the length of its byte-order mark, or 0."""

    name: str
    start: int

    @property
    def newline(self) -> bytes:
        return "\n".encode(self.name)

    @property
    def errors(self) -> str:
        """The error handler that keeps invalid bytes, as surrogates."""
        return "surrogateescape" if len(self.newline) == 1 else "surrogatepass"

    def refusal(self, end: int) -> str:
        """Return the end of an error message about invalid text before the byte ``end``, with the remedy."""
        remedy = 'Save the file as UTF-8, or set its encoding, such as encoding = "windows-1252"'
        return f"is not {self.name} (before byte {end}). {remedy}"

    def decode(self, data: bytes) -> str:
        """Decode bytes. Invalid bytes become lone surrogates, which the pattern UNDECODED finds."""
        return data.decode(self.name, self.errors)

    def encode(self, text: str) -> bytes:
        return text.encode(self.name, self.errors)


class Unreadable(ValueError):
    """A file cannot be read further until it or the settings change."""


class TooLong(Unreadable):
    """A line is longer than LINE_BYTES_MAX."""


def checked_encoding(file: BinaryIO, setting: str) -> FileEncoding:
    """Return the encoding that ``setting`` names, by default UTF-8. Raises Unreadable if the file contradicts it.

    A file is read from stored offsets, so its byte order and the length of its mark cannot be left to the codec.
    """
    name = codecs.lookup(setting or "utf-8").name.removesuffix("-sig")
    head = os.pread(file.fileno(), HEAD_BYTES, 0)
    for marked in UNICODE:
        if head.startswith(mark := "\ufeff".encode(marked)):
            if name not in (marked, family := marked.removesuffix("-le").removesuffix("-be")):
                raise Unreadable(f'byte 0 begins the byte-order mark of {family}. Set encoding = "{family}"')
            return FileEncoding(marked, len(mark))
    if name in ("utf-16", "utf-32"):
        raise Unreadable(f'it has no byte-order mark. Set encoding = "{name}-le" or "{name}-be"')
    if not (setting and name in UNICODE) and (zero := STRAY_ZERO.search(head)) and zero.end() < HEAD_BYTES:
        raise Unreadable(
            f'byte {zero.start()} is zero, as in UTF-16. Set encoding = "utf-16-le" or "utf-16-be", or "utf-8" if the '
            "zero belongs to the text"
        )
    return FileEncoding(name, 0)


def has_writer(file: BinaryIO) -> bool:
    """Return whether a process that this user may inspect has the file open for writing."""
    path = path_of(file.fileno())
    return bool(path) and is_open_for_writing(path)


def chunks(
    file: BinaryIO, encoding: FileEncoding, begin: int, is_complete: Callable[[], bool], read_bytes: int = 0
) -> Iterator[tuple[int, bytes]]:
    """Yield ``(file offset, chunk)`` for chunks of whole lines from ``begin`` on. Raises TooLong.

    A last line without a line end is included only if ``is_complete()`` is true. ``read_bytes`` is the size of the
    first read, for a caller that needs only a few lines.
    """
    newline, width = encoding.newline, len(encoding.newline)
    begin = max(begin, encoding.start)
    if not begin and width == 1:
        begin = _after_hole(file)
    rest = b""
    while True:
        data = os.pread(file.fileno(), read_bytes or CHUNK_BYTES, begin + len(rest))
        read_bytes = min(2 * read_bytes, CHUNK_BYTES)
        if not data:
            break
        rest += data
        end = _last_end(rest, newline, width)
        if end:
            yield begin, rest[:end]
            begin, rest = begin + end, rest[end:]
        elif len(rest) > LINE_BYTES_MAX:
            raise TooLong(f"the line at byte {begin} is longer than {LINE_BYTES_MAX >> 20} MiB")
    if rest and is_complete():
        yield begin, rest


def _after_hole(file: BinaryIO) -> int:
    """Return the position after a file's leading NULs, or 0.

    If a log is truncated while a writer without O_APPEND has it open, the next write leaves such a hole.
    """
    if os.pread(file.fileno(), HOLE_BYTES_MIN, 0) != bytes(HOLE_BYTES_MIN):
        return 0
    end = 0
    while data := os.pread(file.fileno(), CHUNK_BYTES, end):
        if rest := data.lstrip(b"\0"):
            return end + len(data) - len(rest)
        end += len(data)
    return end


def _last_end(data: bytes, newline: bytes, width: int) -> int:
    """Return the offset after the last complete line, or 0. ``width`` is the encoding's code unit size in bytes."""
    end = data.rfind(newline)
    while end >= 0 and end % width:
        end = data.rfind(newline, 0, end + width - 1)
    return end + width if end >= 0 else 0


def lines(chunk: bytes) -> list[bytes]:
    """Split a chunk of UTF-8 bytes into lines, without their line endings."""
    found = chunk.split(b"\n")
    if not found[-1]:
        found.pop()
    return [line.removesuffix(b"\r") for line in found] if b"\r" in chunk else found


def text_lines(text: str) -> list[str]:
    """Split a text into lines, keeping their endings: LF, CRLF or a lone CR."""
    *whole, rest = text.split("\n")
    found = [*(line + "\n" for line in whole), *([rest] if rest else [])]
    if text.count("\r") == text.count("\r\n"):
        return found
    return [piece for line in found for piece in CARRIAGE_RETURN.split(line) if piece]


class TextLines:
    """An iterator over a file's lines as text. ``end`` is the byte offset after the last line that was returned."""

    def __init__(
        self, file: BinaryIO, encoding: FileEncoding, begin: int, is_complete: Callable[[], bool], read_bytes: int = 0
    ) -> None:
        self._lines = self._read(chunks(file, encoding, begin, is_complete, read_bytes), encoding)
        self.end = max(begin, encoding.start)

    def __iter__(self) -> "TextLines":
        return self

    def __next__(self) -> str:
        return next(self._lines)

    def _read(self, pieces: Iterator[tuple[int, bytes]], encoding: FileEncoding) -> Iterator[str]:
        for start, chunk in pieces:
            self.end = start
            for line in text_lines(encoding.decode(chunk)):
                self.end += len(encoding.encode(line))
                yield line
