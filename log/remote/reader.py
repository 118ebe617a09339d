"""Reads the remote records of one partition, for a PartitionLog whose segments no longer have them.

No method waits: each raises ReadPending while a footer or a block is being downloaded, and RemoteUnavailable if the
store fails, lacks an object or returns other bytes than were written. A failure never makes records count as deleted.

Each part's footer has an index of earlier parts, so a lost footer would hide them. Searches then list the store to find
the nearest intact part before it, and rebuild the index from that part's footer.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import NamedTuple

from msgspec.structs import replace

from ottla.objects.store import RemoteStore, StoredObject, list_all

from ..batch.batch_format import PREFIX_SIZE
from ..batch.checksum import crc32c
from ..environment.page_cache import ReadPending
from ..errors import RemotePartLost, RemoteUnavailable
from ..model import Offset
from ..remote_pointer import RemotePart, RemotePointer
from ..segment.producer_snapshot import encode_snapshot
from ..segment.segment import EXTENT
from ..segment.txn_index import AbortedTransaction
from .block_cache import BlockCache
from .ownership import topic_folder_of
from .part import (
    TRAILER,
    Block,
    DamagedPart,
    Footer,
    PartName,
    before_number,
    decode_footer,
    folder_of,
    footer_size,
    largest_timestamp_from,
    matching_parts,
    may_precede,
    precedes,
    substitute_footer,
)

BLOCKS_AHEAD = 12
"""The blocks that are downloaded ahead of a sequential reader. At 50 ms a request, that allows about 200 MB/s."""
FOOTER_FACTOR = 4
"""The memory of a decoded footer, as a multiple of its stored size."""
LISTED_PARTS = 256
"""The part numbers that one listing must cover. A page has room for them and for the objects of failed uploads."""
UNUSABLE_MAX = 3
"""The search for an intact part ends after so many unusable ones, since the store may be damaging every read."""
_END = attrgetter("end_offset")


class RemoteAccess(NamedTuple):
    """The store access and the caches that all readers of remote records on a node share.

    ``read`` takes an object's name, a position and a size. ``list`` takes a folder and the name after which the listing
    begins. ``leftovers`` is that of deletion_notes.py. All three raise RemoteUnavailable.
    """

    read: Callable[[str, int, int], Awaitable[bytes]]
    footers: BlockCache
    blocks: BlockCache
    on_damage: Callable[[str, str], None]  # gets the object's name and the problem
    list: Callable[[str, str], Awaitable[Sequence[StoredObject]]]
    leftovers: Callable[[str], Awaitable[Collection[str] | None]]


class RemoteLog:
    """Reads a partition's records in the remote store, as of ``pointer``. Requires ``pointer.has_records``.

    With ``is_strict``, a search fails at a lost footer, instead of computing its index from an earlier footer.
    """

    __slots__ = ("_access", "_is_strict", "bridged", "folder", "pointer")

    def __init__(self, access: RemoteAccess, folder: str, pointer: RemotePointer, *, is_strict: bool = False) -> None:
        self._is_strict = is_strict
        self._access = access
        self.folder = folder
        self.pointer = pointer
        self.bridged: set[int] = set()  # lost parts that searches have extended over the lost parts before them

    # --- what a PartitionLog needs -----------------------------------------------------------------------------------

    def read(self, offset: Offset, max_bytes: int, upper_bound: Offset) -> bytes:
        """Return whole batches of one block, as ``PartitionLog.read`` does."""
        blocks = self._blocks_from(offset)
        part, block, before = next(blocks, (None, None, None))
        if part is None or block is None:
            raise RemoteUnavailable(f"offset {offset} is neither in the remote store nor on this node's disk")
        cache, name = self._access.blocks, self._name(part)
        is_sequential = (before is None and part.number > self.pointer.kept_number) or (name, before) in cache
        try:
            data = cache.get((name, block), block.size_bytes, partial(self._download_block, name, block))
        finally:
            self._read_ahead(blocks, BLOCKS_AHEAD if is_sequential else 1)
        return _whole_batches(data, offset, max_bytes, upper_bound, block.end_offset)

    def aborted_transactions(self, start: Offset, end: Offset) -> list[AbortedTransaction]:
        """Return the aborted transactions with remote records in [start, end), from the footers of those parts."""
        found: dict[AbortedTransaction, None] = {}
        for part in self.parts(start):
            found |= {
                each: None
                for each in self.footer(part).aborted
                if start <= each.last_offset and each.first_offset < end
            }
            if part.end_offset >= end:
                break
        return list(found)

    def part_end(self, offset: Offset) -> Offset:
        return next((part.end_offset for part in self.parts(offset)), self.pointer.end_offset)

    def first_block_at_time(self, timestamp_ms: int, offset: Offset) -> Offset | None:
        """Return where to start reading for the first record at or after ``timestamp_ms``, or None if none exists.

        The result is the start of that record's block, but at least ``offset``.
        """
        if timestamp_ms > self.pointer.largest_timestamp_ms:
            return None
        for part in self.parts(offset, lambda each: each.largest_timestamp_ms >= timestamp_ms):
            start = part.start_offset
            for block in self.footer(part).blocks:
                if block.end_offset > offset and block.largest_timestamp_ms >= timestamp_ms:
                    return max(start, offset)
                start = block.end_offset
        return None

    def largest_timestamp_after(self, offset: Offset) -> tuple[int, Offset]:
        """Return the largest timestamp in the blocks after the one with ``offset`` (or -1), and their start offset."""
        assert self.pointer.newest is not None
        _, block, _ = next(self._blocks_from(offset), (None, None, None))
        end = offset if block is None else block.end_offset
        return largest_timestamp_from(self.pointer.newest, self.footer, end), end

    # --- parts and blocks --------------------------------------------------------------------------------------------

    def parts(self, offset: Offset, matches: Callable[[RemotePart], bool] = lambda part: True) -> Iterator[RemotePart]:
        """Yield the matching parts that end above ``offset``; see ``matching_parts``."""
        assert self.pointer.newest is not None
        return matching_parts(self.pointer.newest, self._index_footer, offset, matches)

    def footer(self, part: RemotePart) -> Footer:
        """Return a part's footer. For an index entry that stands for several parts, this is the last part's footer."""
        name, size = self._name(part), part.object_bytes - part.record_bytes
        return self._access.footers.get(name, FOOTER_FACTOR * size, partial(self._download_footer, name, part))

    def newest_footer(self) -> Footer:
        """Return the newest part's footer, without its producer state if the part was restored from another topic."""
        assert self.pointer.newest is not None
        footer = self.footer(self.pointer.newest)
        is_restored = footer.part.end_offset <= self.pointer.restored_end
        return replace(footer, producers=encode_snapshot([])) if is_restored else footer

    def newest_index(self) -> Footer:
        """Return ``newest_footer``, or if that is lost, a substitute that has only the index of earlier parts."""
        assert self.pointer.newest is not None
        try:
            return self.newest_footer()
        except RemotePartLost:
            return self._index_footer(self.pointer.newest)

    def _index_footer(self, part: RemotePart) -> Footer:
        """Return a part's footer, for its index of earlier parts. Unless ``is_strict``, a lost index is rebuilt."""
        try:
            return self.footer(part)
        except RemotePartLost as error:
            if self._is_strict:
                raise
            if (oldest := self.pointer.oldest) is not None and part.number == oldest.number:
                return substitute_footer(oldest, None, self.pointer.start_offset)
            size = FOOTER_FACTOR * (part.object_bytes - part.record_bytes)
            download = partial(self._download_previous, part, str(error))
            cache = self._access.footers
            previous = cache.get((self._name(part), cache.period()), size, download)  # a later one may be copied back
            if previous.part.number < part.number - 1:
                self.bridged.add(part.number)
            return substitute_footer(part, previous, self.pointer.start_offset)

    def _name(self, part: RemotePart) -> str:
        return PartName.of(part).within(folder_of(part.number, self.folder, self.pointer))

    def _blocks_from(self, offset: Offset) -> Iterator[tuple[RemotePart, Block, Block | None]]:
        """Yield (part, block, previous block of the part or None) for each block that ends above ``offset``."""
        for part in self.parts(offset):
            blocks = self.footer(part).blocks
            for number in range(bisect_right(blocks, offset, key=_END), len(blocks)):
                yield part, blocks[number], blocks[number - 1] if number else None

    def _read_ahead(self, blocks: Iterator[tuple[RemotePart, Block, Block | None]], count: int) -> None:
        with suppress(ReadPending, RemoteUnavailable):  # of the next part's footer
            for part, block, _ in islice(blocks, count):
                name = self._name(part)
                download = partial(self._download_block, name, block)
                if not self._access.blocks.read_ahead((name, block), block.size_bytes, download):
                    return

    async def _download_block(self, name: str, block: Block) -> bytes:
        data = await self._access.read(name, block.position, block.size_bytes)
        if len(data) != block.size_bytes or crc32c(data) != block.crc:
            raise self._damaged(name, f"the CRC of its block at byte {block.position} is wrong")
        return data

    async def _download_footer(self, name: str, part: RemotePart) -> Footer:
        try:
            footer = decode_footer(
                await self._access.read(name, part.record_bytes, part.object_bytes - part.record_bytes)
            )
        except DamagedPart as error:
            raise self._damaged(name, str(error)) from error
        if PartName.of(footer.part) != PartName.of(part):
            raise self._damaged(name, "it has the content of another part")
        return footer

    async def _download_previous(self, lost: RemotePart, problem: str) -> Footer:
        """Download the footer of the nearest intact part before ``lost``. Raises RemotePartLost if none is certain."""
        unusable, noted = 0, dict[str, Collection[str] | None]()
        async with aclosing(self._objects_below(lost.number)) as numbers:
            async for folder, objects in numbers:
                if folder not in noted:
                    noted[folder] = await self._access.leftovers(topic_folder_of(folder))
                leftovers = noted[folder]
                footers = [await self._listed_footer(*each) for each in objects if each.name not in (leftovers or ())]
                fitting = [each for each in footers if each is not None and may_precede(each.part, lost)]
                if leftovers is None and not (len(objects) == 1 and fitting and precedes(fitting[0].part, lost)):
                    break  # the object may be of another history
                if len({each.blocks for each in fitting}) == 1:
                    return fitting[-1]
                if (unusable := unusable + 1) == UNUSABLE_MAX:
                    break
        raise RemotePartLost(problem)

    async def _objects_below(self, end: int) -> AsyncGenerator[tuple[str, list[StoredObject]]]:
        """Yield the folder and the objects of each kept part number below ``end`` that has any, the highest first."""
        while end > self.pointer.kept_number:
            folder = folder_of(end - 1, self.folder, self.pointer)
            borders = (each.end_number for each in self.pointer.origins if each.end_number < end)
            first = max(self.pointer.kept_number, end - LISTED_PARTS, *borders)
            found: dict[int, list[StoredObject]] = {}
            for each in await self._access.list(folder, before_number(folder, first)):
                if (name := PartName.parse(each.name)) is not None and name.number < end:
                    found.setdefault(name.number, []).append(each)
            for number in sorted(found, reverse=True):
                yield folder, found[number]
            end = first

    async def _listed_footer(self, name: str, size: int) -> Footer | None:
        try:
            footer = await read_footer(partial(self._access.read, name), size)
        except DamagedPart as error:
            self._access.on_damage(name, str(error))
            return None
        except RemotePartLost:
            return None
        return footer if self._name(footer.part) == name else None

    def _damaged(self, name: str, problem: str) -> RemotePartLost:
        self._access.on_damage(name, problem)
        return RemotePartLost(f"the object {name} in the remote store is damaged: {problem}")


async def list_parts(store: RemoteStore, folder: str, first: int, end: int | None = None) -> dict[PartName, int]:
    """List the parts in ``folder`` with ``first <= number < end``, and return the size of each, in order."""
    sizes = {}
    async with aclosing(list_all(store, folder, before_number(folder, first))) as objects:
        async for stored in objects:
            if (name := PartName.parse(stored.name)) is not None:
                if end is not None and name.number >= end:
                    break
                sizes[name] = stored.size_bytes
    return sizes


async def read_footer(read: Callable[[int, int], Awaitable[bytes]], size: int) -> Footer:
    """Return the footer of an object of which only the size is known. Raises DamagedPart.

    ``read`` takes a position and a length.
    """
    length = footer_size(await read(max(0, size - TRAILER.size), TRAILER.size))
    return decode_footer(await read(max(0, size - length), length))


def _whole_batches(data: bytes, offset: Offset, max_bytes: int, upper_bound: Offset, end_offset: Offset) -> bytes:
    """Slice whole batches out of the block ``data``, from ``offset`` on, as ``PartitionLog.read`` would."""
    start = 0
    while (extent := EXTENT.unpack_from(data, start))[0] + extent[2] < offset:
        start += PREFIX_SIZE + extent[1]
    if end_offset <= upper_bound and len(data) - start <= max_bytes:
        return data[start:]
    end = start
    while end < len(data):
        base_offset, length, last_delta = EXTENT.unpack_from(data, end)
        if base_offset + last_delta >= upper_bound or (end > start and end + PREFIX_SIZE + length - start > max_bytes):
            break
        end += PREFIX_SIZE + length
    return data[start:end]


def indexed_name(remote: RemoteLog, number: int) -> PartName | None:
    """Return the name of the log's part with this number, or None if the log has no such part. Raises ReadPending."""
    pointer = remote.pointer
    parts = remote.parts(pointer.start_offset, lambda part: part.number >= number)
    part = next(parts, None) if pointer.has_records else None
    return PartName.of(part) if part is not None and part.number == number else None


def first_readable_number(remote: RemoteLog) -> int:
    """Return the number of the first part that ends above the log start offset. Raises ReadPending.

    After a trim, this is above ``kept_number`` until the next retention check.
    """
    pointer = remote.pointer
    if pointer.oldest is None or pointer.oldest.end_offset > pointer.start_offset:
        return pointer.kept_number
    return next((part.number for part in remote.parts(pointer.start_offset)), pointer.next_number)


def unindexed_parts(names: Collection[PartName], remote: RemoteLog) -> list[PartName]:
    """Return the objects among ``names`` that are neither in the log nor awaiting deletion, such as failed uploads."""
    pointer, objects = remote.pointer, Counter(name.number for name in names)

    def is_unindexed(name: PartName) -> bool:
        if not pointer.deleted_number <= name.number < pointer.next_number:
            return True
        if folder_of(name.number, remote.folder, pointer) != remote.folder:  # a repeated restore has replaced it
            return True
        is_ambiguous = name.number >= pointer.kept_number and objects[name.number] > 1
        return is_ambiguous and indexed_name(remote, name.number) not in (name, None)

    return list(filter(is_unindexed, names))
