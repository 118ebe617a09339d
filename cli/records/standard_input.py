"""Reads files and standard input in chunks, without blocking the event loop while a pipe or terminal has no data."""

import asyncio
import codecs
import os
import stat
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Protocol

from ..problems import NotFound

CHUNK_BYTES = 1 << 16
STANDARD_INPUT = 0


class ChunkParser(Protocol):
    """Reads records from chunks of an input."""

    def receive(self, chunk: bytes) -> object:
        """Read a chunk."""
        ...

    def end(self) -> object:
        """Read what is left at the end."""
        ...


async def read_chunks(descriptor: int) -> AsyncIterator[bytes]:
    """Yield chunks until the end of the input. Files are read at once; for a pipe or terminal the loop waits.

    The descriptor stays in blocking mode, because the shell and our own output may share it.
    """
    waits = _can_be_waited_for(descriptor)
    while True:
        if waits:
            await _readable(descriptor)
        else:
            await asyncio.sleep(0)
        chunk = os.read(descriptor, CHUNK_BYTES)
        if not chunk:
            return
        yield chunk


def _can_be_waited_for(descriptor: int) -> bool:
    mode = os.fstat(descriptor).st_mode
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or os.isatty(descriptor)


async def _readable(descriptor: int) -> None:
    loop = asyncio.get_running_loop()
    ready = asyncio.Event()
    loop.add_reader(descriptor, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(descriptor)


@contextmanager
def open_inputs(files: Sequence[str]) -> Iterator[list[int]]:
    """Open files, of which ``-`` is standard input, or only standard input if there are none. Raises NotFound."""
    with ExitStack() as stack:
        descriptors = []
        for path in files or ["-"]:
            if path == "-":
                descriptors.append(STANDARD_INPUT)
                continue
            try:
                descriptors.append(stack.enter_context(open(path, "rb", buffering=0)).fileno())
            except OSError as error:
                raise NotFound(f"{path} cannot be read: {error.strerror}", hint="Name a file.") from error
        yield descriptors


def check_file(descriptor: int, reader: ChunkParser) -> None:
    """Read a file to its end and go back, so that nothing of it is sent if a line is wrong. Raises BadRecord.

    A pipe or terminal can be read only once, and is left alone.
    """
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        return
    begin = os.lseek(descriptor, 0, os.SEEK_CUR)
    try:
        while chunk := os.read(descriptor, CHUNK_BYTES):
            reader.receive(chunk)
        reader.end()
    finally:
        os.lseek(descriptor, begin, os.SEEK_SET)


def is_utf16(descriptor: int) -> bool:
    """Return whether a file begins as UTF-16, which may turn out to be damaged further on."""
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        return False
    return os.pread(descriptor, 2, os.lseek(descriptor, 0, os.SEEK_CUR)) in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)


def name_of(descriptor: int) -> str:
    """Return the name of an input file for error messages, or nothing for a pipe or terminal."""
    try:
        path = os.readlink(f"/proc/self/fd/{descriptor}")
    except OSError:
        return ""
    return f"{os.path.basename(path)}, " if stat.S_ISREG(os.fstat(descriptor).st_mode) else ""
