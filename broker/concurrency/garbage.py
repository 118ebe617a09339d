"""Keeps garbage collections short, however many partitions a node has.

A full collection looks at every object, so it would stop a node with 10,000 partitions for a quarter of a second. But
what has survived one usually lives as long as its partition. So such objects are frozen: later collections skip them.

Frozen objects are still freed when nothing refers to them, except if they refer to each other. All objects are
therefore looked at again when the number of frozen ones has grown much.
"""

import gc
from collections.abc import Mapping

GROWTH_MAX = 1_000_000
"""Number of new frozen objects, besides a doubling, after which all are looked at again. They need about 100 MB."""
FULL = 2
"""The generation of a full collection."""
LARGE = 200_000
"""After so many new frozen objects, which 3,000 partitions have, full collections come more often."""
OFTEN = (700, 10, 2)
"""The thresholds for that: a full collection follows about 23,000 new objects, and takes some 20 ms.

By default it follows 85,000 and may take 100 ms. But each one also empties Python's lists of free objects, which costs
throughput. So nodes with few partitions keep the default.
"""
NEW_OBJECTS = 23_000
"""The most objects that a full collection can freeze."""


class GcFreezer:
    """Freezes what survives a full collection, from ``start`` on."""

    def __init__(self, growth_max: int = GROWTH_MAX, new_objects: int = NEW_OBJECTS) -> None:
        self._growth_max = growth_max
        self._new_objects = new_objects
        self._uncounted = 0  # full collections before the frozen objects are counted again, which takes a while
        self._alive = 0  # number of objects after the last collection that looked at all of them
        self._thawed = False  # whether the next full collection looks at all objects
        self._thresholds = gc.get_threshold()
        self._at_first = 0
        self._is_large = False

    def start(self) -> None:
        """Freeze all present objects, which are mostly loaded modules, and from now on the survivors."""
        gc.freeze()
        self._alive = self._at_first = gc.get_freeze_count()  # this takes 10 ms, since it walks through all of them
        self._plan(self._alive)
        gc.callbacks.append(self._collected)

    def stop(self) -> None:
        """Let the collector look at all objects again."""
        gc.callbacks.remove(self._collected)
        gc.set_threshold(*self._thresholds)
        gc.unfreeze()

    def collect_all(self) -> None:
        """Look at all objects now, the frozen ones included."""
        gc.unfreeze()
        self._thawed = True
        gc.collect()

    def _collected(self, phase: str, info: Mapping[str, int]) -> None:
        if phase != "stop" or info["generation"] != FULL:
            return
        gc.freeze()
        if not self._is_large and gc.get_freeze_count() > self._at_first + LARGE:
            self._is_large = True
            gc.set_threshold(*OFTEN)
        self._uncounted -= 1
        if self._thawed:
            self._thawed, self._alive = False, gc.get_freeze_count()
            self._plan(self._alive)
        elif self._uncounted <= 0:
            self._plan(gc.get_freeze_count())

    def _plan(self, frozen: int) -> None:
        """Thaw all objects if too many are frozen. Otherwise, put off the next count until that is possible."""
        room = 2 * self._alive + self._growth_max - frozen
        self._thawed = room < 0
        if self._thawed:
            gc.unfreeze()
        self._uncounted = room // self._new_objects
