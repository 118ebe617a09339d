"""Transaction markers: the control batches with which a partition learns how a transaction ended (KIP-98).

A marker is a batch with one record and without a sequence. The record has Kafka's format, big endian:

    key     | version: i16 = 0 | type: i16   0 abort, 1 commit |
    value   | version: i16 = 0 | coordinator epoch: i32 |
"""

import struct
from typing import NamedTuple

from ..errors import CorruptBatch
from ..model import ProducerEpoch, ProducerId
from .batch_builder import BatchBuilder
from .batch_format import CODEC_MASK, CONTROL_BIT, HEADER_SIZE, MAGIC
from .records import RecordBatch, batches_in

KEY = struct.Struct(">hh")
VALUE = struct.Struct(">hi")
VERSION = 0
ABORT, COMMIT = 0, 1
# A marker's record as it is written: | all before the coordinator epoch | coordinator epoch: i32 | headers: 0 |
_PLAIN = struct.Struct(">12siB")
_COMMITS = {b"\x20\0\0\0\x08" + KEY.pack(VERSION, kind) + b"\x0c\0\0": kind == COMMIT for kind in (ABORT, COMMIT)}


class Marker(NamedTuple):
    """The end of a producer's transaction, as its coordinator decided it."""

    producer_id: ProducerId
    producer_epoch: ProducerEpoch
    commits: bool
    coordinator_epoch: int


def build_marker(marker: Marker, timestamp_ms: int) -> bytes:
    """Return the marker as a record batch."""
    builder = BatchBuilder()
    key = KEY.pack(VERSION, COMMIT if marker.commits else ABORT)
    builder.append(key, VALUE.pack(VERSION, marker.coordinator_epoch), timestamp_ms=timestamp_ms)
    return builder.build(marker.producer_id, marker.producer_epoch, transactional=True, control=True)


def ending_with_marker(empty: bytes) -> bytes:
    """Return batches without records, with a commit marker in place of the last one if that has a single offset.

    librdkafka takes a response with neither a record nor a marker for a record that is too large, and fails after about
    ten of them. A reader at the end of a mirrored log would get one for each marker of the source.
    """
    last = next(reversed(list(batches_in(empty))), None)
    if last is None or last.last_offset_delta or last.leader_epoch is None:
        return empty
    marker = Marker(ProducerId(0), ProducerEpoch(0), commits=True, coordinator_epoch=0)
    stamped = RecordBatch.parse(build_marker(marker, last.max_timestamp)).stamped(last.base_offset, last.leader_epoch)
    return b"".join([empty[: -last.size_bytes], *stamped])


def read_marker(batch: RecordBatch) -> Marker | None:
    """Return the transaction marker in a whole control batch, not just its header. Raises CorruptBatch.

    Returns None if compaction has removed the record, or if it is another type of control record.
    """
    assert batch.attributes & CONTROL_BIT
    if batch.producer_id is None or batch.producer_epoch is None:
        return None
    is_single = batch.record_count == 1 and batch.magic == MAGIC and not batch.attributes & CODEC_MASK
    if is_single and len(batch.buffer) == HEADER_SIZE + _PLAIN.size:  # the fast path for loads and compactions
        head, coordinator_epoch, headers = _PLAIN.unpack_from(batch.buffer, HEADER_SIZE)
        if head in _COMMITS and not headers:
            return Marker(batch.producer_id, batch.producer_epoch, _COMMITS[head], coordinator_epoch)
    for record in batch.records():
        key, value = record.key or b"", record.value or b""
        if len(key) < KEY.size or KEY.unpack_from(key)[1] not in (ABORT, COMMIT):
            return None  # later versions may have longer keys and values
        if len(value) < VALUE.size:
            raise CorruptBatch(f"the transaction marker at offset {record.offset} is cut short")
        commits = KEY.unpack_from(key)[1] == COMMIT
        return Marker(batch.producer_id, batch.producer_epoch, commits, VALUE.unpack_from(value)[1])
    return None
