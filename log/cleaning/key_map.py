"""The offset of each key's newest record, for one pass of compaction (Kafka's SkimpyOffsetMap).

A hash table with open addressing and double hashing. A slot has a key's digest of 16 bytes, and its offset as four
bytes, relative to the first one. Five of six slots may be used, which makes 24 bytes for a key.

Two keys with the same digest would count as one, and the older would be lost. The digest is BLAKE2b with a secret salt,
so nobody can construct a collision, and a random one takes about 2^64 keys (docs/internals/decisions/0006).

The table is an anonymous mapping. Its pages exist only once they are written, it never grows, and it holds no objects.
So neither creating nor freeing it holds the GIL for long.
"""

import mmap
import struct
from hashlib import blake2b
from math import isqrt

from ..model import Offset

DIGEST_BYTES = 16
SALT_BYTES = blake2b.SALT_SIZE
SLOT_BYTES = DIGEST_BYTES + 4
BYTES_PER_KEY = 24
OFFSETS_MAX = 2**32 - 1
"""The most offsets that one pass covers, because a slot stores a relative offset in four bytes."""
FLAGGED_MAX = 2 << 20
"""So many of the first offsets have a byte that says whether their record is replaced."""
_HALVES = struct.Struct("=QQ")


class KeyMap:
    """Maps up to ``keys_max`` keys to their newest offsets, for the records from ``start`` to ``end`` (exclusive).

    ``records_max`` is an upper bound on the number of records, so that a small log needs only a small table.
    """

    def __init__(self, memory_bytes: int, start: Offset, salt: bytes = b"", records_max: int = OFFSETS_MAX) -> None:
        self.keys_max = max(1, min(memory_bytes // BYTES_PER_KEY, records_max))
        self.end = start
        self._count = 0
        self._base = -1  # the offset before the first one that was put; a slot with this offset is empty
        self._newest_from: int = start  # no record from this offset on has been replaced
        self._hash = blake2b(digest_size=DIGEST_BYTES, salt=salt)
        # A prime, so that every step visits all slots. One slot always stays empty, so that every search ends.
        self._slots = slots = _prime_from(self.keys_max * BYTES_PER_KEY // SLOT_BYTES + 1)
        table = memoryview(mmap.mmap(-1, slots * SLOT_BYTES, mmap.MAP_PRIVATE))
        self._firsts, self._seconds = table[: 8 * slots].cast("Q"), table[8 * slots : 16 * slots].cast("Q")
        self._offsets = table[16 * slots :].cast("I")
        self._flagged = min(self.keys_max, FLAGGED_MAX) + 1
        self._is_replaced = mmap.mmap(-1, self._flagged, mmap.MAP_PRIVATE)  # by relative offset

    def __len__(self) -> int:
        return self._count

    @property
    def size_bytes(self) -> int:
        return self._slots * SLOT_BYTES

    def put(self, key: bytes, offset: int) -> bool:
        """Store ``offset`` as the newest of ``key``. Returns False if the map is full. Offsets must ascend."""
        if not self._count:
            self._base = offset - 1
        if offset - self._base > OFFSETS_MAX:
            return False
        slot, first, second = self._find(key)
        if replaced := self._offsets[slot]:
            if replaced < self._flagged:
                self._is_replaced[replaced] = True
            if self._base + replaced >= self._newest_from:
                self._newest_from = self._base + replaced + 1
        elif self._count < self.keys_max:
            self._count += 1
            self._firsts[slot], self._seconds[slot] = first, second
        else:
            return False
        self._offsets[slot] = offset - self._base
        return True

    def is_newest(self, key: bytes, offset: int) -> bool:
        """Return whether the record at ``offset`` is the newest of ``key``, as far as the map knows."""
        if offset >= self._newest_from:
            return True
        newest = self._offsets[self._find(key)[0]]
        return not newest or offset >= self._base + newest

    def are_replaced(self, start: int, end: int) -> bool:
        """Return True only if each offset from ``start`` to ``end`` (exclusive) has a record that is replaced."""
        start, end = start - self._base, end - self._base
        return 0 < start < end <= self._flagged and self._is_replaced.find(b"\0", start, end) < 0

    def _find(self, key: bytes) -> tuple[int, int, int]:
        """Return the slot of a key, or the empty slot where it belongs, and the two halves of the key's digest."""
        digest = self._hash.copy()
        digest.update(key)
        first, second = _HALVES.unpack(digest.digest())
        slots, offsets, firsts = self._slots, self._offsets, self._firsts
        slot = first % slots
        if offsets[slot]:
            step = 1 + second % (slots - 1)
            while offsets[slot] and (firsts[slot] != first or self._seconds[slot] != second):
                slot = (slot + step) % slots
        return slot, first, second


def _prime_from(number: int) -> int:
    while any(not number % divisor for divisor in range(2, isqrt(number) + 1)):
        number += 1
    return number
