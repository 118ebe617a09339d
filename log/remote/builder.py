"""Builds the next part of a log, an object for the remote store (part.py), from the log's local segments.

``next_source`` chooses the range on the event loop. ``build_part`` then reads it in a thread, through files of its own.
The log may change meanwhile, so the caller must check afterwards that it was not truncated.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from ..batch.batch_format import HEADER_SIZE
from ..batch.records import RecordBatch
from ..environment.storage import Storage
from ..errors import CorruptBatch
from ..model import LeaderEpoch, Offset, ProducerId
from ..partition.leader_epochs import EpochStart, LeaderEpochCache, encode_epochs
from ..partition.partition_log import PartitionLog
from ..partition.producer_state import ProducerStateManager
from ..remote_pointer import RemotePart
from ..segment.producer_snapshot import SnapshotEntry, encode_snapshot, snapshot_entries
from ..segment.txn_index import AbortedTransaction
from .part import Block, Footer, PartName, batch_size, cut_blocks, encode_footer, next_index

REPLAY_BYTES = 4 << 20


class DamagedSource(CorruptBatch):
    """The local log is damaged, so no part can be built. A read at ``offset`` reaches the damage."""

    def __init__(self, offset: Offset, problem: object) -> None:
        super().__init__(str(problem))
        self.offset = offset


class FileRange(NamedTuple):
    """A byte range of a segment's file that begins and ends at batch boundaries."""

    path: Path
    offset: Offset  # of the first one
    start: int
    end: int


class PartSource(NamedTuple):
    """The input for building one part: the batches that may go into it, and the log's state for its footer."""

    batches: FileRange
    start_offset: Offset
    log_start_offset: Offset
    aborted: Sequence[AbortedTransaction]
    epochs: Sequence[EpochStart]
    has_gaps: bool
    known_producers: frozenset[ProducerId]  # that the log has not forgotten
    producers: Iterable[SnapshotEntry]  # before the batches in ``replayed``; to be read once
    replayed: Sequence[FileRange]  # they end where the part begins
    arrived_ms: int = 0  # of the last batch in the segment; 0: unknown


class BuiltPart(NamedTuple):
    """A tiered part that is ready for upload. ``pieces`` is its content: the batches, then the encoded ``footer``."""

    footer: Footer
    pieces: tuple[memoryview, bytes]


def has_source(log: PartitionLog, offset: Offset, part_bytes: int) -> bool:
    """Return whether there may be enough data from ``offset`` on to upload a part. Does not read the disk."""
    active = log.active_segment
    return offset < active.base_offset or (active.size_bytes >= part_bytes and offset < log.log_end_offset)


def next_source(
    log: PartitionLog, offset: Offset, stable: Offset, part_bytes: int, previous: Footer | None
) -> PartSource | None:
    """Return the input for building the next tiered part, from ``offset`` on, or None if there is too little data.

    The batches below ``stable`` must fill a part or end a closed segment. ``previous`` is the footer of the part that
    ends at ``offset``, if any. For a lost part it is a placeholder without producer state. Raises CorruptLog and
    ReadPending.
    """
    segment = next(
        (each for each in log.segments if each.position_of(max(offset, each.base_offset)) < each.size_bytes), None
    )
    if segment is None or offset >= stable:
        return None
    start = segment.position_of(max(offset, segment.base_offset))
    end = segment.position_of(max(stable, segment.base_offset))
    if end - start < part_bytes and (segment is log.active_segment or end < segment.size_bytes):
        return None
    replayed: list[FileRange] = []
    if previous is not None and previous.blocks:
        producers: Iterable[SnapshotEntry] = snapshot_entries(previous.producers)
    else:
        since, producers = log.producer_snapshot(offset)
        for each in log.segments[: log.segments.index(segment) + 1]:
            first, last = max(since, each.base_offset), start if each is segment else each.size_bytes
            replayed.append(FileRange(each.path, first, each.position_of(first), last))
    return PartSource(
        FileRange(segment.path, offset, start, end),
        offset,
        log.log_start_offset,
        log.aborted_transactions(offset, min(stable, segment.next_offset)),
        log.epochs.entries,
        log.has_gaps,
        log.producer_ids(),
        producers,
        replayed,
        segment.arrived_ms,
    )


def build_part(
    storage: Storage,
    source: PartSource,
    name: PartName,
    previous: Footer | None,
    *,
    bytes_before: int,
    part_bytes: int,
    now_ms: int,
) -> BuiltPart:
    """Read and check the batches of a part, and add the footer. Blocks. Raises DamagedSource and OSError."""
    producers = ProducerStateManager()
    producers.restore(source.producers, now_ms)
    for each in source.replayed:
        _replay(storage, each, producers, now_ms)
    epochs = LeaderEpochCache(source.epochs)

    def on_batch(batch: RecordBatch, expected: Offset) -> None:  # the CRC covers neither offset nor epoch
        if batch.base_offset > expected and not source.has_gaps:
            raise CorruptBatch(f"offset {batch.base_offset} follows, but {expected} was expected")
        if epochs.epoch_of(batch.last_offset) != batch.leader_epoch:
            raise CorruptBatch(f"the batch at offset {batch.base_offset} has the wrong epoch {batch.leader_epoch}")
        producers.update(batch, now_ms)

    data, blocks = _read_blocks(storage, source.batches, part_bytes, on_batch)
    end_offset, size = blocks[-1].end_offset, blocks[-1].position + blocks[-1].size_bytes
    largest_ms = max(block.largest_timestamp_ms for block in blocks)
    age_ms = max(largest_ms, min(source.arrived_ms or now_ms, now_ms))
    epochs.truncate_from_end(end_offset)
    kept = source.known_producers | producers.transactions.open.keys()
    footer = Footer(
        RemotePart(*name, size, 0, source.start_offset, end_offset, largest_ms, age_ms, bytes_before + size),
        source.log_start_offset,
        tuple(blocks),
        tuple(each for each in source.aborted if each.first_offset < end_offset),
        encode_epochs(epochs.entries),
        encode_snapshot(each for each in producers.capture_lazily() if each.producer_id in kept),
        () if previous is None else next_index(previous, source.log_start_offset),
    )
    encoded = encode_footer(footer)
    footer = replace(footer, part=replace(footer.part, object_bytes=size + len(encoded)))
    return BuiltPart(footer, (memoryview(data)[:size], encoded))


def end_epoch(epochs: Sequence[EpochStart]) -> LeaderEpoch | None:
    """Return the epoch of a part's last record, from the epochs in its footer."""
    return epochs[-1][0] if epochs else None


def _read_blocks(
    storage: Storage, batches: FileRange, size: int, on_batch: Callable[[RecordBatch, Offset], object]
) -> tuple[bytes, list[Block]]:
    """Read about ``size`` bytes of ``batches``, but at least one batch. Returns the bytes and their block index."""
    with closing(storage.open(batches.path)) as file:
        data = file.read(batches.start, min(batches.end - batches.start, max(size, HEADER_SIZE)))
        if len(data) < (first := batch_size(data, 0) or 0) <= batches.end - batches.start:
            data = file.read(batches.start, first)
    expected = batches.offset

    def checked(batch: RecordBatch) -> None:
        nonlocal expected
        on_batch(batch, expected)
        expected = batch.next_offset

    try:
        blocks = cut_blocks(data, batches.offset, checked)
    except CorruptBatch as error:
        raise DamagedSource(expected, error) from error
    if not blocks:
        raise DamagedSource(expected, f"{batches.path}: no whole batch begins at byte {batches.start}")
    return data, blocks


def _replay(storage: Storage, batches: FileRange, producers: ProducerStateManager, now_ms: int) -> None:
    while batches.start < batches.end:
        *_, last = _read_blocks(storage, batches, REPLAY_BYTES, lambda batch, _: producers.update(batch, now_ms))[1]
        batches = batches._replace(offset=last.end_offset, start=batches.start + last.position + last.size_bytes)
