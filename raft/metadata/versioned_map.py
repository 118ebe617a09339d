"""An immutable mapping that is cheap to copy with a few changes, and can list the keys in which two versions differ.

A version is a ``base`` dictionary, which many versions share, and a small one with the ``recent`` changes. When the
small one exceeds four times the square root of the map's size, both are merged into a new base. So a change of one
topic among 200,000 copies about a thousand entries on average.

The persistent maps of libraries are ordered by hash, which differs between processes, and cannot compare two versions.
This one iterates in the order of insertion, so a simulated run is repeatable. Any thread may read it.
"""

from collections.abc import Collection, ItemsView, Iterator, KeysView, Mapping, ValuesView
from itertools import compress, filterfalse
from math import isqrt
from operator import is_not
from typing import Any, TypeVar

K = TypeVar("K")
V = TypeVar("V")

VERSIONS_KEPT = 64
"""The number of earlier versions whose changed keys are remembered. Older versions are compared entry by entry."""


class VersionedMap(Mapping[K, V]):
    """One version of an immutable mapping: a shared base plus recent changes. No value is None. See ``updated``."""

    __slots__ = ("_history", "_layers", "_length", "_version")

    def __init__(
        self,
        base: dict[K, V],
        recent: dict[K, V | None],
        length: int,
        history: tuple[tuple[object, Collection[K]], ...],
    ) -> None:
        self._layers = base, recent  # in one attribute, so that other threads see a matching pair; None: removed
        self._length = length
        self._version = object()  # a successor refers to this, and so keeps no old entries alive
        self._history = history  # each predecessor, the newest first, with the keys that were changed in it

    def get(self, key: K, default: Any = None, /) -> Any:
        base, recent = self._layers
        if key in recent:
            value = recent[key]
            return default if value is None else value
        return base.get(key, default)

    def __getitem__(self, key: K) -> V:
        base, recent = self._layers
        if key not in recent:
            return base[key]
        if (value := recent[key]) is None:
            raise KeyError(key)
        return value

    def __contains__(self, key: Any) -> bool:
        base, recent = self._layers
        return recent[key] is not None if key in recent else key in base

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[K]:
        return iter(self._merged())

    def keys(self) -> KeysView[K]:
        return self._merged().keys()

    def values(self) -> ValuesView[V]:
        return self._merged().values()

    def items(self) -> ItemsView[K, V]:
        return self._merged().items()

    def __repr__(self) -> str:
        return repr(self._merged())

    def _merged(self) -> dict[K, V]:
        """Return all entries as one dict. It becomes the new base, since the caller reads all of it anyway."""
        base, recent = self._layers
        if recent:
            merged: dict[K, Any] = base.copy()
            merged.update(recent)
            for key in [key for key, value in recent.items() if value is None]:
                del merged[key]
            self._layers = (base := merged), {}
        return base

    def _next(self, changes: Mapping[K, V | None]) -> "VersionedMap[K, V]":
        base, recent = self._layers
        length = self._length + sum((value is not None) - (key in self) for key, value in changes.items())
        recent = recent.copy()
        # A key that returns must come last, as it would if the layers had been merged after its removal.
        if any(recent.get(key, True) is None for key in changes):
            base, recent = self._merged(), {}
        recent.update(changes)
        history = ((self._version, tuple(changes)), *self._history[: VERSIONS_KEPT - 1])
        version = VersionedMap(base, recent, length, history)
        if len(recent) > 4 * isqrt(length):
            version._merged()
        return version

    def _keys_since(self, before: "VersionedMap[K, V]") -> Collection[K] | None:
        keys: dict[K, None] = {}
        for version, changed in self._history:
            keys.update(dict.fromkeys(changed))
            if version is before._version:
                return keys
        return None


def updated[K, V](mapping: Mapping[K, V], changes: Mapping[K, V | None]) -> Mapping[K, V]:
    """Return a version of ``mapping`` with ``changes`` applied, or itself if there are none. None deletes a key."""
    if not changes:
        return mapping
    if not isinstance(mapping, VersionedMap):
        mapping = VersionedMap(dict(mapping), {}, len(mapping), ())
    return mapping._next(changes)


def changed_keys[K, V](before: Mapping[K, V], now: Mapping[K, V]) -> list[K]:
    """Return the keys that were added or removed, or whose value is another object."""
    if before is now:
        return []
    if isinstance(before, VersionedMap) and isinstance(now, VersionedMap):
        keys = now._keys_since(before)
        if keys is not None:
            return [key for key in keys if before.get(key) is not now.get(key)]
    old, new = (each._merged() if isinstance(each, VersionedMap) else each for each in (before, now))
    return [*compress(new, map(is_not, new.values(), map(old.get, new))), *filterfalse(new.__contains__, old)]
