"""The default partitioner. It chooses the same partition for a key as the Java client; librdkafka does not."""

import zlib
from collections.abc import Callable, Sequence
from typing import Any

from ottla.protocol.key_hash import key_hash, key_partition, partitions_for_keys as partitions_for_keys


def murmur2(data: bytes) -> int:
    """Return the signed 32-bit murmur2 hash, as Kafka's ``Utils.murmur2`` does."""
    state = key_hash(data)
    return state - (1 << 32) if state >> 31 else state


def partition_for_key(key: bytes, partition_count: int) -> int:
    """Return the partition for records with this key. It changes if the topic's partition count does."""
    return key_partition(key, partition_count)


def crc32_partition(key: bytes, partition_count: int) -> int:
    """Return the partition that librdkafka chooses by default for a key that is not empty."""
    return zlib.crc32(key) % partition_count


Partitioner = Callable[[bytes, int], int]
"""A function that returns the partition, 0 to count-1, for a key and a partition count. It must be pure."""


class StickyChoice:
    """The sticky partitioner for one topic's records without a key (KIP-480).

    All records go to one partition until its batch is full, then to another. Compared with round robin, this makes
    fewer and fuller batches, and over time it is as even.
    """

    __slots__ = ("_randbelow", "partition")

    def __init__(self, randbelow: Callable[[int], int]) -> None:
        self._randbelow = randbelow
        self.partition: int | None = None

    def choose(self, available: Sequence[int], has_capacity: Callable[[int], bool]) -> int:
        """Return the partition for the next record.

        ``available`` has the partitions with a leader, or all if none has one. ``has_capacity`` returns whether the
        record fits into a partition's open batch.
        """
        current = self.partition
        if current is None or not has_capacity(current) or current not in available:
            current = self.partition = self._another(available, current)
        return current

    def _another(self, available: Sequence[int], current: int | None) -> int:
        others = [partition for partition in available if partition != current] or list(available)
        return others[self._randbelow(len(others))]


# --- cache of recent keys ---------------------------------------------------------------------------------------------

ENTRY_BYTES = 100
"""The approximate memory of a remembered key in addition to its bytes."""
MEMORY_BYTES = 8 << 20


class RecentKeys:
    """Caches the partitions of recent keys, because a dictionary lookup is much faster than hashing a key."""

    def __init__(self, partitioner: Partitioner) -> None:
        self._partitioner = partitioner
        self._known: dict[int, dict[bytes | None, int | None]] = {}  # by the number of partitions
        self._size_bytes = 0

    def partitions(self, keys: Sequence[bytes | None], count: int) -> list[int | None]:
        """Return the partition of each key among ``count`` partitions, or None for a record without a key.

        Raises what the partitioner raises.
        """
        known = self._known.get(count)
        if known is None:
            known = self._known[count] = {None: None}
        try:
            return list(map(known.__getitem__, keys))
        except KeyError:
            return self._learn(keys, count)

    def _learn(self, keys: Sequence[bytes | None], count: int) -> list[int | None]:
        new: set[Any] = set(keys).difference(self._known[count])
        self._size_bytes += _size(new)
        if self._size_bytes > MEMORY_BYTES:
            self._known = {count: {None: None}}
            new = set(keys)
            new.discard(None)
            self._size_bytes = _size(new)
        known: dict[Any, int | None] = self._known[count]
        if self._partitioner is partition_for_key:
            known.update(partitions_for_keys(new, count))
        else:
            known.update({key: self._partitioner(key, count) for key in new})
        return list(map(known.__getitem__, keys))


def _size(keys: set[bytes]) -> int:
    return ENTRY_BYTES * len(keys) + sum(map(len, keys))
