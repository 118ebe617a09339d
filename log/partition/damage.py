"""Distinguishes a torn write at a log's end, which recovery truncates, from corruption, which is marked and kept."""

from collections.abc import Sequence
from pathlib import Path

from ..batch.batch_format import CRC_START, HEADER_SIZE, MAGIC
from ..batch.checksum import crc32c
from ..batch.records import RecordBatch
from ..environment.storage import Storage
from ..errors import CorruptBatch, CorruptLog
from ..model import Offset, TopicId
from ..segment.segment import VERIFY_BYTES, Segment
from ..segment.segment_names import INDEX_SUFFIX, LOG_SUFFIX, TIME_INDEX_SUFFIX
from .checkpoint import METADATA_FILE, write_atomically, write_partition_metadata
from .journal_format import SECTOR_BYTES
from .swap import mark_compacted

MAGIC_POSITION = 16
OFFSETS_AHEAD_MAX = 1 << 31


def corruption_evidence(
    segment: Segment,
    position: int,
    later: Sequence[Segment],
    *,
    clean: bool,
    recovery_point: Offset,
    power_was_lost: bool,
) -> str | None:
    """Return why the end of a log is damaged and not just torn; None if it is a torn tail that may be cut off.

    ``segment`` has no valid batch at ``position``, and the segments ``later`` follow it. A process that dies leaves its
    writes in the page cache, so at most its last write is torn. A power failure may lose any unsynced page and keep
    later ones.
    """
    if clean:
        return "the last run stopped cleanly"
    if segment.next_offset < recovery_point:
        return f"the log was durable up to offset {recovery_point}"
    if power_was_lost:
        return None
    if any(other.size_bytes for other in later):
        return "more segments follow"
    if (found := find_batch(segment, position + 1)) is not None:
        return f"a valid batch follows at byte {found}"
    return None


def find_batch(segment: Segment, position: int) -> int | None:
    """Return the position of the next batch, from ``position`` on, with a valid CRC and a later offset, or None."""
    while position + HEADER_SIZE <= segment.size_bytes:
        window = segment.read_range(position, VERIFY_BYTES)
        if len(window) < HEADER_SIZE:  # the file has been shortened since it was opened
            break
        candidate = window.find(MAGIC, MAGIC_POSITION)
        while candidate >= 0:
            if _is_batch(segment, window, position, candidate - MAGIC_POSITION):
                return position + candidate - MAGIC_POSITION
            candidate = window.find(MAGIC, candidate + 1)
        position += len(window) - HEADER_SIZE + 1
    return None


def _is_batch(segment: Segment, window: bytes, window_start: int, at: int) -> bool:
    if at + HEADER_SIZE > len(window):
        return False
    try:
        header = RecordBatch.parse_header(window, at)
        ahead = header.base_offset - segment.next_offset
        if not 0 <= ahead < OFFSETS_AHEAD_MAX or header.last_offset_delta < 0:
            return False
        if window_start + at + header.size_bytes > segment.size_bytes:
            return False
        RecordBatch.parse(segment.read_range(window_start + at, header.size_bytes)).verify_crc()
    except CorruptBatch:
        return False
    return True


# --- lost tail --------------------------------------------------------------------------------------------------------
# A file in a partition's directory which says that the log is valid, but may lack its last acknowledged records.
#
# It exists until the quorum has been told. The replica then leads only after it has caught up, or by an operator's
# decision.

LOST_TAIL_FILE = "lost-tail"


def note_lost_tail(storage: Storage, directory: Path) -> None:
    """Record durably that a log may lack its last acknowledged records. Blocks. Raises OSError."""
    storage.open(directory / LOST_TAIL_FILE, create=True).close()
    storage.sync_directory(directory)


def was_written_whole(segment: Segment, position: int) -> bool:
    """Return whether the invalid batch at ``position`` was written completely, and has changed since.

    Above the recovery point, nothing else shows that a batch was synced and acknowledged. An unfinished write leaves a
    short file, a sector of zeros, or zeros at the end of the batch. A wrong header counts as unfinished too, because
    some file systems leave the bytes of deleted files there.
    """
    try:
        header = RecordBatch.parse_header(segment.read_range(position, HEADER_SIZE), 0)
    except CorruptBatch:
        return False
    end = position + header.size_bytes
    if header.base_offset != segment.next_offset or end > segment.size_bytes:
        return False
    start = max(0, position - SECTOR_BYTES + 1)  # a sector may have bytes of two batches
    around = segment.read_range(start, min(end + SECTOR_BYTES - 1, segment.size_bytes) - start)
    batch = around[position - start : end - start]
    if bytes(SECTOR_BYTES) in around or batch.endswith(bytes(2)):
        return False
    before_last = crc32c(batch[CRC_START:-1])
    last_bytes = [batch[-1]] if batch[-1] else range(256)  # most batches end with a zero, but it may be unwritten
    return all(crc32c(bytes([last]), before_last) != header.crc for last in last_bytes)


# --- lost topic id ----------------------------------------------------------------------------------------------------


def restore_topic_id(storage: Storage, directory: Path, topic_id: TopicId, *, compacts: bool) -> bool:
    """Rewrite the missing ``partition.metadata`` of a log known to belong to ``topic_id``. Returns whether it did.

    That file is a log's oldest, so a tool that deletes files by age may have deleted others too. Recovery cannot detect
    the loss of a transaction index with its CRC file. So this deletes the offset and time indexes to force a rebuild.
    """
    if not storage.exists(directory) or storage.exists(directory / METADATA_FILE):
        return False
    names = storage.listdir(directory)
    if not any(name.endswith(LOG_SUFFIX) for name in names):
        return False
    for name in names:
        if name.endswith((INDEX_SUFFIX, TIME_INDEX_SUFFIX)):
            storage.remove(directory / name)
    if compacts:
        mark_compacted(storage, directory)
    storage.sync_directory(directory)
    write_partition_metadata(storage, directory, topic_id)
    return True


# --- damage note ------------------------------------------------------------------------------------------------------
# A file in a partition's directory that marks its log as damaged.
#
# Opening a log does not read again what was synced, so a log with bytes that the disk has damaged would open normally.
# With the mark it does not open (CorruptLog): it is quarantined and copied from the leader again.

CORRUPT_MARKER_FILE = "condemned"


def mark_corrupt(storage: Storage, directory: Path, reason: str) -> None:
    """Mark a log as damaged, durably. Blocks. Raises OSError, also if the directory is gone."""
    write_atomically(storage, directory / CORRUPT_MARKER_FILE, f"{reason}\n".encode())


def refuse_if_marked_corrupt(storage: Storage, directory: Path) -> None:
    """Raise CorruptLog if ``mark_corrupt`` has marked this partition directory."""
    if storage.exists(directory / CORRUPT_MARKER_FILE):
        reason = storage.read_bytes(directory / CORRUPT_MARKER_FILE).decode("utf-8", "replace").strip()
        raise CorruptLog(f"{directory}: this log was found damaged in an earlier run: {reason}")
