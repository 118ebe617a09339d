"""Reads a partition's parts (its uploaded log ranges) from the remote store, and the index in their footers."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from functools import partial
from typing import NamedTuple

from ottla.log.batch.checksum import crc32c
from ottla.log.model import Offset
from ottla.log.remote.part import (
    TRAILER,
    Block,
    DamagedPart,
    Footer,
    PartName,
    decode_footer,
    folder_of,
    footer_size,
)
from ottla.log.remote.reader import list_parts
from ottla.log.remote_pointer import RemotePart, RemotePointer
from ottla.objects.store import ObjectMissing, RemoteStore

READ_BYTES = 4 << 20
READS = 3
"""An object counts as damaged if so many reads in a row return wrong bytes."""


class UnusablePart(Exception):
    """A part in the remote store is damaged or missing. ``is_damaged`` tells which, and the message why."""

    def __init__(self, reason: str, *, is_damaged: bool = True) -> None:
        super().__init__(reason)
        self.is_damaged = is_damaged


class IndexedPart(NamedTuple):
    """A part that ``PartitionParts.walk`` has reached. ``problem`` is set if it is missing or damaged.

    ``hides_earlier`` means that the walk ends here, because the index of the earlier parts is in the unusable footer.
    ``part`` may then be an index entry for several parts, of which the last is the unusable one.
    """

    part: RemotePart
    problem: UnusablePart | None
    hides_earlier: bool


class PartitionParts:
    """Lists, reads and verifies one partition's parts in the remote store. The ``list_*`` methods fill ``sizes``."""

    def __init__(self, store: RemoteStore, folder: str, pointer: RemotePointer) -> None:
        self.folder = folder
        self.pointer = pointer
        self.sizes: dict[PartName, int] = {}
        self._store = store

    def name_of(self, name: PartName) -> str:
        return name.within(folder_of(name.number, self.folder, self.pointer))

    async def list_restored(self) -> None:
        """Add to ``sizes`` the parts that a restored partition still has in the folders of its original topics."""
        first = self.pointer.kept_number
        for origin in self.pointer.origins:
            if first < origin.end_number:
                self.sizes |= await list_parts(self._store, origin.folder, first, origin.end_number)
                first = origin.end_number

    async def list_all(self) -> None:
        """List all retained parts of the partition in the remote store, and add them to ``sizes``."""
        await self.list_restored()
        restored = self.pointer.origins[-1].end_number if self.pointer.origins else 0
        self.sizes |= await list_parts(self._store, self.folder, max(restored, self.pointer.kept_number))

    async def walk(self, newest: RemotePart, start: Offset) -> AsyncGenerator[IndexedPart]:
        """Yield the parts from ``newest`` back to the offset ``start``. The index saves reading most footers."""
        entries = [newest]
        while entries:
            part, problem = entries.pop(), None
            needs_footer = not entries or entries[-1].number != part.number - 1  # it may be a group
            try:
                self._check_listed(part)
                if needs_footer:
                    footer = await self.footer(part)
                    part, entries = footer.part, [each for each in footer.index if each.end_offset > start]
            except UnusablePart as error:
                problem, entries = error, [] if needs_footer else entries
            yield IndexedPart(part, problem, needs_footer and problem is not None)

    def _check_listed(self, part: RemotePart) -> None:
        size = self.sizes.get(PartName.of(part))
        if size is None:
            raise UnusablePart("it does not exist", is_damaged=False)
        if size != part.object_bytes:
            raise UnusablePart(f"it has {size} bytes instead of {part.object_bytes}")

    async def footer(self, part: RemotePart) -> Footer:
        """Return the footer of a part. Raises UnusablePart."""
        return await _reread(lambda: self._footer(PartName.of(part), part.record_bytes, part.object_bytes))

    async def listed_footer(self, name: PartName) -> Footer:
        """Read the footer of a part for which only the object size in ``sizes`` is known. Raises UnusablePart."""
        size = self.sizes[name]

        async def read() -> Footer:
            length = footer_size(await self._read(name, max(0, size - TRAILER.size), size))
            return await self._footer(name, max(0, size - length), size)

        return await _reread(read)

    async def verify(self, part: RemotePart) -> None:
        """Read a whole part, and check its footer and the CRC of each block. Raises UnusablePart."""
        for block in (await self.footer(part)).blocks:
            await _reread(partial(self._check_block, PartName.of(part), block))

    async def _check_block(self, name: PartName, block: Block) -> None:
        if crc32c(await self._read(name, block.position, block.position + block.size_bytes)) != block.crc:
            raise DamagedPart(f"the CRC of its block at byte {block.position} is wrong")

    async def _footer(self, name: PartName, start: int, end: int) -> Footer:
        footer = decode_footer(await self._read(name, start, end))
        if PartName.of(footer.part) != name:
            raise DamagedPart("it has the content of another part")
        return footer

    async def _read(self, name: PartName, start: int, end: int) -> bytes:
        positions = range(start, end, READ_BYTES)
        return b"".join([await self._store.read(self.name_of(name), at, min(READ_BYTES, end - at)) for at in positions])


async def _reread[T](read: Callable[[], Awaitable[T]]) -> T:
    """Return the result of ``read``, which is tried up to READS times if it finds damage. Raises UnusablePart."""
    attempt = 0
    while True:
        attempt += 1
        try:
            return await read()
        except ObjectMissing as error:
            raise UnusablePart("it does not exist", is_damaged=False) from error
        except DamagedPart as error:
            if attempt == READS:
                raise UnusablePart(str(error)) from error
