"""The lower layer of a store: what is committed, as bytes. The upper layer, ``Store``, has the changes since then."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from typing import Protocol

EntryChange = tuple[bytes | None, bytes | None]
"""A key and its new value, as a record of the changelog. A value of None removes the key."""


class CommittedEntries(Protocol):
    """The committed entries of a store. Keys and values are encoded."""

    entry_bytes: float
    """How much memory a changed value takes until its commit, or 0 if that has no limit."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""

    def prefetch(self, keys: Iterable[bytes]) -> None:
        """Bring the values of these keys into memory, because a program will soon ask for them."""

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over the keys in their order. Other methods may be called meanwhile."""

    def __len__(self) -> int: ...

    def read(self, begin: bytes, end: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first entries from one key up to, but without, another one, in order."""

    def load(self, records: Iterable[EntryChange]) -> None:
        """Apply records of the changelog."""

    def commit(self, records: Sequence[EntryChange]) -> None:
        """Apply the task's own changes, which it is likely to read again."""


class MemoryEntries:
    """The committed entries of a store in memory. See ``CommittedEntries``."""

    entry_bytes = 0.0

    def __init__(self) -> None:
        self._data: dict[bytes, bytes] = {}
        self._order: list[bytes] | None = None  # the sorted keys, until one comes or goes

    def get(self, key: bytes) -> bytes | None:
        """See CommittedEntries.get."""
        return self._data.get(key)

    def prefetch(self, keys: Iterable[bytes]) -> None:
        """See CommittedEntries.prefetch."""

    def _sorted(self) -> list[bytes]:
        if self._order is None:
            self._order = sorted(self._data)
        return self._order

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._sorted())

    def __len__(self) -> int:
        return len(self._data)

    def read(self, begin: bytes, end: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        """See CommittedEntries.read."""
        if end == begin + b"\0":  # a single key
            return [(begin, self._data[begin])] if begin in self._data else []
        keys = self._sorted()
        first = bisect_left(keys, begin)
        return [(key, self._data[key]) for key in keys[first : first + limit] if end is None or key < end]

    def load(self, records: Iterable[EntryChange]) -> None:
        """See CommittedEntries.load."""
        for key, value in records:
            if key is None:
                continue
            if value is None or key not in self._data:
                self._order = None
            if value is None:
                self._data.pop(key, None)
            else:
                self._data[key] = value

    commit = load
