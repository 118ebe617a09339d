"""Finds out from sampled records whether a topic's keys were partitioned by CRC-32, as librdkafka does by default.

Ottla and the Java client use murmur2. If both write a key, its records are in two partitions, and lose their order.
"""

import math
import zlib
from collections.abc import Collection
from typing import NamedTuple

from ..produce.partitioner import crc32_partition, partition_for_key

CHANCE_MAX = 0.01
"""A topic follows CRC-32 if keys in random partitions would fit it as well with at most this probability."""


class KeyPlacement(NamedTuple):
    """What a sample says about a topic of so many ``partitions``.

    ``crc32_keys`` has the CRC-32 of each sampled key that is in its partition by CRC-32, and not in that by murmur2.
    ``is_unreadable`` means that there is no sample, because the user may not read the topic.
    """

    partitions: int = 1
    follows_crc32: bool = False
    crc32_keys: frozenset[int] = frozenset()
    is_unreadable: bool = False

    def other_partition(self, key: bytes | None) -> int | None:
        """Return the partition that the topic's records imply for a key, if murmur2 chooses another one."""
        if not key or not (self.follows_crc32 or (self.crc32_keys and zlib.crc32(key) in self.crc32_keys)):
            return None
        partition = crc32_partition(key, self.partitions)
        return None if partition == partition_for_key(key, self.partitions) else partition

    def partition_of(self, key: bytes, count: int) -> int:
        """A partitioner that uses CRC-32 for the keys that have an ``other_partition``, and murmur2 for the others."""
        return partition_for_key(key, count) if self.other_partition(key) is None else crc32_partition(key, count)


class SampledKey(NamedTuple):
    """A sampled key by its CRC-32, and whether its record is in the partition of each partitioner."""

    crc32: int
    fits_crc32: bool
    fits_murmur2: bool

    @classmethod
    def of(cls, key: bytes, partition: int, count: int) -> "SampledKey":
        return cls(
            zlib.crc32(key), crc32_partition(key, count) == partition, partition_for_key(key, count) == partition
        )


def placement_of(keys: Collection[SampledKey], count: int) -> KeyPlacement:
    """Judge the distinct keys of a sample."""
    total, fitting = len(keys), sum(each.fits_crc32 for each in keys)
    chance = sum(
        math.comb(total, hits) * (1 / count) ** hits * (1 - 1 / count) ** (total - hits)
        for hits in range(fitting, total + 1)
    )
    follows = chance <= CHANCE_MAX and fitting > sum(each.fits_murmur2 for each in keys)
    return KeyPlacement(count, follows, frozenset(it.crc32 for it in keys if it.fits_crc32 and not it.fits_murmur2))
