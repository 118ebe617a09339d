"""Batches of a backup, as another cluster can store them.

Their producers are unknown there, and another one may get the same number. So the batches lose the numbers of producers
and the bounds of transactions. Where no committed record was, an empty batch keeps the place.
"""

import struct

from ..environment.storage import Buffer
from ..model import LeaderEpoch
from .batch_format import CONTROL_BIT, CRC_START, TRANSACTIONAL_BIT
from .checksum import crc32c
from .rebuilding import rebuilt
from .records import ATTRIBUTES_POSITION, CRC_POSITION, RecordBatch, batches_in

_ATTRIBUTES_FIELD = struct.Struct(">h")
_CRC_FIELD = struct.Struct(">I")
_EPOCH = struct.Struct(">i")
_EPOCH_POSITION = 12
_PRODUCER = struct.Struct(">qhi")
_PRODUCER_POSITION = 43


def restored(batch: RecordBatch, *, is_committed: bool) -> Buffer:
    """Return the batch without its producer, and without its records if their transaction was not committed."""
    data = batch.buffer if is_committed and not batch.is_control else rebuilt(batch, b"", ())
    if batch.producer_id is None and not batch.is_control:
        return data
    plain = bytearray(data)
    _ATTRIBUTES_FIELD.pack_into(
        plain, ATTRIBUTES_POSITION, batch_attributes(plain) & ~(TRANSACTIONAL_BIT | CONTROL_BIT)
    )
    _PRODUCER.pack_into(plain, _PRODUCER_POSITION, -1, -1, -1)
    _CRC_FIELD.pack_into(plain, CRC_POSITION, crc32c(memoryview(plain)[CRC_START:]))
    return plain


def batch_attributes(data: Buffer) -> int:
    """Return the attributes of the batch at the start of ``data``."""
    return int(_ATTRIBUTES_FIELD.unpack_from(data, ATTRIBUTES_POSITION)[0])


def in_epoch(data: Buffer, epoch: LeaderEpoch) -> bytearray:
    """Return batches as a leader stores them in this epoch. The CRC does not cover it. Raises CorruptBatch."""
    stamped, position = bytearray(data), 0
    for batch in batches_in(data):
        _EPOCH.pack_into(stamped, position + _EPOCH_POSITION, epoch)
        position += batch.size_bytes
    return stamped
