"""Bounds the number of expired groups or transactional ids that a shard remembers. No I/O.

Age alone would evict a monthly job before last week's throw-away names. But those are generated, and so resemble each
other: a *family* is the names that differ only in words with digits, such as ``test-17`` and ``test-9f3c``. The largest
family loses its oldest name first. A random suffix may have no digit, so the names that are alone in their family form
families by their first word and their length.
"""

import re
from collections.abc import Iterator
from heapq import heapify, heappop, heappush

REMEMBERED_MAX = 1_000
_WORD = re.compile(r"[^\W_]+")
_HEXADECIMAL = re.compile(r"[a-fA-F]{4,}")  # a part of a UUID may have no digit


def _family_of(name: str) -> tuple[str, ...]:
    return tuple(word if word.isalpha() and not _HEXADECIMAL.fullmatch(word) else "" for word in _WORD.findall(name))


class EvictionQueue:
    """Collects names with the time of their last use, and selects those to evict."""

    def __init__(self) -> None:
        self._families: dict[tuple[str, ...], list[tuple[int, str]]] = {}  # each is a heap

    def add(self, name: str, used_ms: int) -> None:
        heappush(self._families.setdefault(_family_of(name), []), (used_ms, name))

    def _all_families(self) -> list[list[tuple[int, str]]]:
        """Return the times and names of each family, as a heap."""
        alone: dict[tuple[tuple[str, ...], int], list[tuple[int, str]]] = {}
        for words, names in self._families.items():
            if len(names) == 1:
                heappush(alone.setdefault((words[:-1][:1], len(names[0][1])), []), names[0])
        return [*alone.values(), *(names for names in self._families.values() if len(names) > 1)]

    def surplus(self) -> Iterator[str]:
        """Yield names until REMEMBERED_MAX are left. Call it once."""
        surplus = sum(map(len, self._families.values())) - REMEMBERED_MAX
        families = [(-len(names), names) for names in self._all_families()]
        heapify(families)
        for _ in range(surplus):
            _, names = heappop(families)
            yield heappop(names)[1]
            heappush(families, (-len(names), names))
