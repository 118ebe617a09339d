"""The work of a key index for each record: reading and hashing its key, and sorting the entries.

key_runs.py has the layout of an entry. This module is apart from it because it is compiled.
"""

import struct
from array import array
from hashlib import blake2b

from ottla.common.compiled import IS_COMPILED

from ..batch.batch_format import MAGIC, allow_thread_switch
from ..batch.record_decoder import read_int32
from ..batch.records import RecordBatch
from ..errors import CorruptBatch
from ..model import Offset

DIGEST_BYTES = 16
ENTRY = struct.Struct(f">{DIGEST_BYTES}sqB")
TOMBSTONE, TRANSACTIONAL = 1, 2
RADIX_BYTES = 4
STEP_RECORDS, STEP_KEY_BYTES = 1_000, 64 << 10

_is_compiled = IS_COMPILED  # a C variable in the compiled form
_AFTER_DIGEST = struct.Struct(">qB")
_new_hash = blake2b(digest_size=DIGEST_BYTES).copy  # a third faster than the constructor with its keyword
_update, _digest = blake2b.update, blake2b.digest


def digest_of(key: bytes) -> bytes:
    """Return a key's BLAKE2b digest, which the index stores in its place. Finding a collision takes 2^64 attempts."""
    state = _new_hash()
    _update(state, key)
    return _digest(state)


class BatchKeys:
    """Reads the keys of a batch in steps. It skips values and headers, which would take most of the time.

    ``keys`` and ``offsets`` have the last step's records that have a key, and ``next_offset`` follows that step.
    """

    def __init__(self, batch: RecordBatch) -> None:
        if batch.magic != MAGIC:
            raise CorruptBatch(f"the batch at offset {batch.base_offset} has magic {batch.magic}; only 2 is supported")
        self.keys: list[bytes] = []
        self.offsets: list[int] = []
        self.next_offset = batch.base_offset
        self.is_done = False
        self._flags: list[int] = []
        self._batch = batch
        self._data = bytes(batch.decompressed())
        self._position = 0
        self._left = batch.record_count

    def step(self) -> int:
        """Read the next records, and return their number. Raises CorruptBatch."""
        allow_thread_switch()
        batch, count, key_bytes = self._batch, 0, 0
        flags = TRANSACTIONAL if batch.is_transactional else 0
        self.keys, self.offsets, self._flags = [], [], []
        try:
            while count < self._left and count < STEP_RECORDS and key_bytes < STEP_KEY_BYTES:
                key_bytes += self._read_record(flags)
                count += 1
        except IndexError:
            raise self._bad_record() from None
        self._left -= count
        self.is_done = self._left <= 0
        if self._position != len(self._data) if self.is_done else self.next_offset == batch.next_offset:
            raise self._bad_record()
        if self.is_done:
            self.next_offset = batch.next_offset
        return count

    def _read_record(self, flags: int) -> int:
        """Read one record, and return the size of its key."""
        data = self._data
        length, position = read_int32(data, self._position)
        end, position = position + length, position + 1
        while data[position] >= 0x80 and position < end:  # the timestamp
            position += 1
        delta, position = read_int32(data, position + 1)
        size, start = read_int32(data, position)
        key_end = start if size < 0 else start + size
        value_size, position = read_int32(data, key_end)
        is_in_order = self.next_offset - self._batch.base_offset <= delta <= self._batch.last_offset_delta
        if not is_in_order or not position + max(value_size, 0) < end <= len(data):
            raise self._bad_record()
        offset = self._batch.base_offset + delta
        if size >= 0:
            self.keys.append(data[start:key_end])
            self.offsets.append(offset)
            self._flags.append(flags | TOMBSTONE if value_size < 0 else flags)
        self._position, self.next_offset = end, Offset(offset + 1)
        return key_end - start

    def _bad_record(self) -> CorruptBatch:
        return CorruptBatch(f"the batch at offset {self._batch.base_offset} has a bad record at {self.next_offset}")

    def entries(self, first: int) -> bytes:
        """Return the concatenated index entries of the last step, from the offset ``first`` on."""
        entries = bytearray(len(self.keys) * ENTRY.size)
        end = 0
        for index, offset in enumerate(self.offsets):
            if offset >= first:
                end = _copy(digest_of(self.keys[index]), 0, DIGEST_BYTES, entries, end)
                end = _copy(_AFTER_DIGEST.pack(offset, self._flags[index]), 0, _AFTER_DIGEST.size, entries, end)
        return bytes(entries[:end])


def _copy(source: bytes, start: int, size: int, target: bytearray, at: int) -> int:
    """Copy a few bytes to position ``at`` of ``target``, and return the position after them."""
    if _is_compiled:  # a slice would be an object
        for index in range(size):
            target[at + index] = source[start + index]
    else:
        target[at : at + size] = source[start : start + size]
    return at + size


def split_entries(data: bytes) -> list[bytes]:
    """Split concatenated entries into a list with one item for each."""
    return [data[at : at + ENTRY.size] for at in range(0, len(data), ENTRY.size)]


def sorted_entries(data: bytes) -> bytes:
    """Sort concatenated entries."""
    return _radix_sorted(data) if _is_compiled else _compared(data)


def _compared(data: bytes) -> bytes:
    return b"".join(sorted(split_entries(data)))


def _radix_sorted(data: bytes) -> bytes:
    """Sort by the first RADIX_BYTES without creating objects. Only entries that then are out of order are compared."""
    count = len(data) // ENTRY.size
    order, spare = array("q", bytes(8 * count + 8)), array("q", bytes(8 * count + 8))  # the positions of entries
    for index in range(count):
        order[index] = index * ENTRY.size
    for digit in range(RADIX_BYTES - 1, -1, -1):
        starts = array("q", bytes(8 * 257))
        for index in range(count):
            starts[data[index * ENTRY.size + digit] + 1] += 1
        for byte in range(256):
            starts[byte + 1] += starts[byte]
        for index in range(count):
            byte = data[order[index] + digit]
            spare[starts[byte]] = order[index]
            starts[byte] += 1
        order, spare = spare, order
    result, first, end, is_sorted = bytearray(len(data)), 0, 0, True  # from ``first`` on, those bytes are equal
    for index in range(count):
        at, following, same = order[index], order[index + 1], 0
        end = _copy(data, at, ENTRY.size, result, end)
        while index + 1 < count and same < ENTRY.size - 1 and data[at + same] == data[following + same]:
            same += 1
        if same >= RADIX_BYTES:
            is_sorted = is_sorted and data[at + same] <= data[following + same]
            continue
        if not is_sorted:
            result[first:end] = _compared(bytes(result[first:end]))
        first, is_sorted = end, True
    return bytes(result)
