"""The format of a part: one object with batches of a partition, byte for byte, and a footer. Pure functions.

    | batches | footer: msgpack of Footer | footer's size: u32 | its CRC-32C: u32 | version: u16 = 1 | "OTTLAP" |

The name is ``CLUSTER/TOPIC-ID/PARTITION/NUMBER-EPOCH-SUFFIX``. Parts never overlap and never change. They take the
place of Kafka's remote segments, and their footers that of its remote log metadata topic.

**The index.** A footer lists the earlier parts like the digits of its own number in base 32: up to 31 single parts,
before them up to 31 groups of 32, before those groups of 1,024, and so on. An entry for a group names its last part,
whose footer lists the group in more detail. That part is the last one of its group to expire. So a search reads one
footer for each digit, and there are no other objects. A lost footer's index follows from an earlier footer.
"""

import re
import struct
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from ..batch.checksum import crc32c
from ..batch.records import RecordBatch
from ..errors import CorruptBatch
from ..model import LeaderEpoch, Offset, TopicId
from ..remote_pointer import RemotePart, RemotePointer
from ..segment.txn_index import AbortedTransaction

PART_BYTES = 32 << 20
BLOCK_BYTES = 1 << 20
"""Readers download blocks of whole batches. Only a single batch makes a block or a part larger."""
BASE = 32
VERSION = 1
TRAILER = struct.Struct(">IIH6s")
_MAGIC = b"OTTLAP"
_NAME = re.compile(r"(\d{12})-(\d{10})-([0-9a-f]{16})", re.ASCII)


class DamagedPart(Exception):
    """A part in the remote store is corrupt, or has the format of a later release."""


class Block(NamedTuple):
    """The index entry of consecutive whole batches in a part. Its offsets start at the previous block's end."""

    end_offset: Offset
    position: int
    size_bytes: int
    largest_timestamp_ms: int
    crc: int


class Footer(msgspec.Struct, frozen=True, array_like=True):
    """A part's footer: what is needed to read the part, to find earlier parts, and to continue the log after it."""

    part: RemotePart  # in the object, its ``object_bytes`` are 0
    log_start_offset: Offset  # at the time of the upload
    blocks: tuple[Block, ...]
    aborted: tuple[AbortedTransaction, ...]  # all with records in this part, also if their markers come later
    epochs: bytes  # a leader-epoch-checkpoint, from the log start offset to the part's end
    producers: bytes  # a producer snapshot at the part's end
    index: tuple[RemotePart, ...]  # the earlier parts, oldest first


FooterOf: TypeAlias = Callable[[RemotePart], Footer]
_decoder = msgspec.msgpack.Decoder(Footer)


def encode_footer(footer: Footer) -> bytes:
    """Return the encoded footer with its trailer, as it follows the batches in a part."""
    body = msgspec.msgpack.encode(replace(footer, part=replace(footer.part, object_bytes=0)))
    return body + TRAILER.pack(len(body), crc32c(body), VERSION, _MAGIC)


def footer_size(trailer: bytes) -> int:
    """Return the size of the footer with its trailer, from an object's last bytes. Raises DamagedPart."""
    if len(trailer) < TRAILER.size or not trailer.endswith(_MAGIC):
        raise DamagedPart("it does not end with a footer")
    size, _, version, _ = TRAILER.unpack(trailer[-TRAILER.size :])
    if version != VERSION:
        raise DamagedPart(f"its footer has version {version}, and this release knows {VERSION}")
    return int(size) + TRAILER.size


def decode_footer(data: bytes) -> Footer:
    """Decode a part's footer from the bytes after its batches, trailer included. Raises DamagedPart."""
    body = data[: -TRAILER.size]
    if footer_size(data) != len(data) or crc32c(body) != TRAILER.unpack(data[-TRAILER.size :])[1]:
        raise DamagedPart("the CRC of its footer is wrong")
    try:
        footer = _decoder.decode(body)
    except msgspec.MsgspecError as error:
        raise DamagedPart(f"its footer cannot be decoded: {error}") from error
    return replace(footer, part=replace(footer.part, object_bytes=footer.part.record_bytes + len(data)))


# --- names ------------------------------------------------------------------------------------------------------------


class PartName(NamedTuple):
    """The fields in the object name of a part: ``NUMBER-EPOCH-SUFFIX``."""

    number: int
    leader_epoch: LeaderEpoch
    suffix: int

    @classmethod
    def of(cls, part: RemotePart) -> "PartName":
        return cls(part.number, part.leader_epoch, part.suffix)

    @classmethod
    def parse(cls, name: str) -> "PartName | None":
        """Parse the name of an object, with or without its folder. Returns None if it is no part."""
        found = _NAME.fullmatch(name.rpartition("/")[2])
        return None if found is None else cls(int(found[1]), LeaderEpoch(int(found[2])), int(found[3], 16))

    def within(self, folder: str) -> str:
        return f"{folder}{self.number:012d}-{self.leader_epoch:010d}-{self.suffix:016x}"


def topic_folder(cluster_id: str, topic_id: TopicId) -> str:
    """Return the folder with all parts of a topic."""
    return f"{cluster_id}/{topic_id}/"


def partition_folder(cluster_id: str, topic_id: TopicId, partition: int) -> str:
    """Return the folder with the parts of a partition."""
    return f"{topic_folder(cluster_id, topic_id)}{partition}/"


def folder_of(number: int, own: str, pointer: RemotePointer) -> str:
    """Return the folder of part ``number``: ``own``, except that a restored part stays in its original folder."""
    return next((each.folder for each in pointer.origins if number < each.end_number), own)


def before_number(folder: str, number: int) -> str:
    """Return the ``after`` argument with which a listing of ``folder`` begins at the parts with this number."""
    return f"{folder}{number:012d}"


# --- blocks -----------------------------------------------------------------------------------------------------------


def cut_blocks(data: bytes, start_offset: Offset, on_batch: Callable[[RecordBatch], object]) -> list[Block]:
    """Validate the batches in ``data``, and group them into blocks of about BLOCK_BYTES. Raises CorruptBatch.

    An incomplete batch at the end is ignored. ``on_batch`` is called with each complete batch.
    """
    blocks: list[Block] = []
    view = memoryview(data)
    begin = position = 0
    end_offset, largest_ms = start_offset, -1

    def end_block() -> None:
        blocks.append(Block(end_offset, begin, position - begin, largest_ms, crc32c(view[begin:position])))

    while (size := batch_size(view, position)) is not None and position + size <= len(view):
        batch = RecordBatch.parse(view, position)
        batch.verify_crc()
        if batch.next_offset <= end_offset or (position and batch.base_offset < end_offset):
            raise CorruptBatch(f"offset {batch.base_offset} follows, but {end_offset} was expected")
        if position > begin and position + size - begin > BLOCK_BYTES:
            end_block()
            begin, largest_ms = position, -1
        on_batch(batch)
        position, end_offset = position + size, batch.next_offset
        if batch.record_count:
            largest_ms = max(largest_ms, batch.max_timestamp)
    if position > begin:
        end_block()
    return blocks


def batch_size(data: bytes | memoryview, position: int) -> int | None:
    """Return the size of the batch at ``position`` by its length field, or None if that field is cut off."""
    return None if position + 12 > len(data) else 12 + int.from_bytes(data[position + 8 : position + 12], "big")


# --- index ------------------------------------------------------------------------------------------------------------


def next_index(previous: Footer, log_start_offset: Offset) -> tuple[RemotePart, ...]:
    """Return the index for the part that follows the footer ``previous``, without the entries that have expired."""
    entries = [each for each in (*previous.index, previous.part) if each.end_offset > log_start_offset]
    number, size = previous.part.number + 1, 1
    while number % (size * BASE) == 0:
        size *= BASE
    group = [each for each in entries if each.number >= number - size]
    if len(group) < 2:
        return tuple(entries)
    merged = replace(
        group[-1],
        start_offset=group[0].start_offset,
        largest_timestamp_ms=max(each.largest_timestamp_ms for each in group),
        age_ms=max(each.age_ms for each in group),
    )
    return (*entries[: -len(group)], merged)


def substitute_footer(lost: RemotePart, previous: Footer | None, log_start_offset: Offset) -> Footer:
    """Return a stand-in for the lost footer of a part. It has the part's entry and the index, but no blocks.

    ``lost`` is the index entry that names the part. ``previous`` is the footer of the nearest intact part before it, or
    None if all earlier parts have expired. The stand-in covers the offsets of the parts between, so no read skips them.
    """
    if previous is None:
        return Footer(lost, log_start_offset, (), (), b"", b"", ())
    part = replace(lost, start_offset=previous.part.end_offset)
    return Footer(part, log_start_offset, (), (), b"", b"", next_index(previous, log_start_offset))


def precedes(part: RemotePart, entry: RemotePart) -> bool:
    """Return whether ``part`` directly precedes the part that an index ``entry`` names: for a group, its last part."""
    return (
        (part.number, part.total_bytes) == (entry.number - 1, entry.total_bytes - entry.record_bytes)
        and part.leader_epoch <= entry.leader_epoch
        and entry.start_offset <= part.end_offset < entry.end_offset
    )


def may_precede(part: RemotePart, entry: RemotePart) -> bool:
    """Return whether ``part`` can be an earlier part of the log that has the index ``entry``."""
    if part.number == entry.number - 1:
        return precedes(part, entry)
    return (
        part.total_bytes < entry.total_bytes - entry.record_bytes
        and part.leader_epoch <= entry.leader_epoch
        and part.end_offset < entry.end_offset
    )


def matching_parts(
    newest: RemotePart, footer_of: FooterOf, offset: Offset, matches: Callable[[RemotePart], bool] = lambda part: True
) -> Iterator[RemotePart]:
    """Yield the parts that end above ``offset`` and satisfy ``matches``, oldest first.

    The search skips whole groups of parts without reading their footers. So ``matches`` must accept a group's index
    entry if it accepts any part in that group.
    """
    return _descend(newest, footer_of, offset, matches) if newest.end_offset > offset else iter(())


def _descend(
    last: RemotePart, footer_of: FooterOf, offset: Offset, matches: Callable[[RemotePart], bool]
) -> Iterator[RemotePart]:
    footer = footer_of(last)
    entries: Sequence[RemotePart] = footer.index
    for before, entry in zip((None, *entries), entries, strict=False):
        if entry.end_offset > offset and matches(entry):
            if before is not None and entry.number == before.number + 1:
                yield entry  # a single part
            else:
                yield from _descend(entry, footer_of, max(offset, entry.start_offset), matches)
    if matches(footer.part):
        yield footer.part


def largest_timestamp_from(newest: RemotePart, footer_of: FooterOf, offset: Offset) -> int:
    """Return the largest timestamp in a partition's remote blocks that begin at or after ``offset``; -1 if none do."""
    largest_ms = -1
    last: RemotePart | None = newest if newest.end_offset > offset else None
    while last is not None:
        footer = footer_of(last)
        starts = (footer.part.start_offset, *(block.end_offset for block in footer.blocks))
        whole = [block for start, block in zip(starts, footer.blocks, strict=False) if start >= offset]
        entries = [each for each in footer.index if each.start_offset >= offset]
        times = (*(each.largest_timestamp_ms for each in whole), *(each.largest_timestamp_ms for each in entries))
        largest_ms = max((largest_ms, *times))
        last = next((each for each in footer.index if each.start_offset < offset < each.end_offset), None)
    return largest_ms
