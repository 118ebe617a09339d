"""Tunes the process's memory management: glibc's allocator, and Python's garbage collector (``GcFreezer``).

A node receives, stores and sends messages of a megabyte, and frees each of them soon. By default, glibc returns such
memory at once, and clearing new pages took a quarter of a leader's CPU time. So freed memory is kept under load.
Afterwards it is returned explicitly, because glibc never returns free memory between allocated blocks by itself.
"""

import asyncio
import gc
from collections.abc import Callable, Mapping
from itertools import count

from ottla.common.scheduling import next_tick
from ottla.common.system import keep_free_memory, memory_trimmer, resident_bytes

from .memory_budget import MemoryBudget

KEPT_BYTES = 32 << 20
"""This much free memory stays in the process. Larger messages are rare."""
GROWTH_BYTES = KEPT_BYTES + (16 << 20)
"""Free memory is returned when the process has grown by this much."""
GARBAGE_BYTES = 48 << 20
"""Garbage is collected when the process is so much larger than expected."""
GARBAGE_SHARE = 0.5
"""A collection of all objects takes time in proportion to them, so a large node needs more garbage to justify one."""
USED_BYTES_MIN = 8 << 20
"""A node counts as idle if its clients use no more of the memory budget than this."""
CHECK_S = 5.0
CHECKS_PER_TRIM = 6
"""A process that is GROWTH_BYTES larger than at its start returns its free memory once in so many checks."""


def keep_freed_memory() -> bool:
    """Make malloc keep up to KEPT_BYTES of freed memory for reuse. Returns False if the C library cannot."""
    return keep_free_memory(KEPT_BYTES)


async def return_freed_memory(budget: MemoryBudget, collect_garbage: Callable[[], None]) -> None:
    """Return free memory to the system when the process has grown, and again when the load has ended.

    Clients leave objects that refer to each other, which a full garbage collection must free. That is worth its pause
    when a load has ended, or when the process is about to exceed its budget.
    """
    if (trim := memory_trimmer()) is None:
        return
    try:
        smallest = resident_bytes()
    except OSError:
        return
    trimmed = at_rest = collected = smallest  # the size after the last trim, before the load, and after a collection
    for check in count():
        await next_tick(CHECK_S)
        trimmed = min(trimmed, now := resident_bytes())
        is_loaded, was_loaded = budget.used > USED_BYTES_MIN, budget.peak > USED_BYTES_MIN
        has_grown = now > (trimmed if check % CHECKS_PER_TRIM else smallest) + GROWTH_BYTES
        if has_grown or (was_loaded and not is_loaded):
            await asyncio.to_thread(trim, 0)
            trimmed = resident_bytes()
        expected = max(collected, at_rest + budget.limit) if is_loaded else at_rest
        if was_loaded and trimmed > expected + max(GARBAGE_BYTES, at_rest * GARBAGE_SHARE):
            collect_garbage()
            await asyncio.to_thread(trim, 0)
            trimmed = collected = resident_bytes()
        if not is_loaded:
            budget.peak, collected = budget.used, 0
            if not was_loaded or trimmed > at_rest + GARBAGE_BYTES:  # it has changed for other reasons
                at_rest = trimmed


# --- Garbage collection -----------------------------------------------------------------------------------------------
# Keeps garbage collections short, however many partitions a node has.
#
# A full collection scans every object, so it would stop a node with 10,000 partitions for a quarter of a second. But
# what has survived one usually lives as long as its partition. So such objects are frozen: later collections skip them.
#
# Frozen objects are still freed when nothing refers to them, except if they refer to each other. All objects are
# therefore scanned again when the number of frozen ones has grown much.

GROWTH_MAX = 1_000_000
"""Number of new frozen objects, besides a doubling, after which all are scanned again. They need about 100 MB."""
FULL = 2
"""The generation of a full collection."""
NEW_OBJECTS = 20_000
"""A full collection follows as soon as so many objects wait for one, and takes some 20 ms.

By default it follows 85,000 allocations, and may take 100 ms if most of these survive. But each one also empties
Python's lists of free objects, which costs throughput. So the default stays while few objects survive.
"""


def _unfrozen_survivors() -> int:
    """Return the number of objects in the oldest generation.

    The list of them includes tuples that other threads are still building, and ``tuple(iterator)`` raises SystemError
    if anything else refers to its result. So the list must be freed before another thread can run. ``map`` creates,
    measures and frees it in one call, whereas ``len(gc.get_objects())`` allows a switch between its two calls.
    """
    return sum(map(len, map(gc.get_objects, [FULL])))


class GcFreezer:
    """Hides the objects that survive a full garbage collection from later ones (``gc.freeze``), from ``start`` on."""

    def __init__(self, growth_max: int = GROWTH_MAX, new_objects: int = NEW_OBJECTS) -> None:
        self._growth_max = growth_max
        self._new_objects = new_objects
        self._uncounted = 0  # objects that may be frozen before all are counted again, which walks through them
        self._alive = 0  # number of objects after the last collection that scanned all of them
        self._thawed = False  # whether the next full collection scans all objects
        self._thresholds = gc.get_threshold()

    def start(self) -> None:
        """Freeze all present objects, mostly loaded modules, and from now on the survivors of each full collection."""
        gc.freeze()
        self._alive = gc.get_freeze_count()
        self._plan(self._alive)
        gc.callbacks.append(self._collected)

    def stop(self) -> None:
        """Let the collector scan all objects again."""
        gc.callbacks.remove(self._collected)
        gc.set_threshold(*self._thresholds)
        gc.unfreeze()

    def collect_all(self) -> None:
        """Run a full garbage collection that also scans the frozen objects."""
        gc.unfreeze()
        self._thawed = True
        gc.collect()

    def _collected(self, phase: str, info: Mapping[str, int]) -> None:
        if phase != "stop" or not info["generation"]:
            return
        if info["generation"] != FULL:
            if self._thawed or _unfrozen_survivors() > self._new_objects:
                gc.set_threshold(self._thresholds[0], self._thresholds[1], 0)
            return
        gc.set_threshold(*self._thresholds)
        if self._thawed:
            gc.freeze()
            self._alive = gc.get_freeze_count()
            self._plan(self._alive)
            return
        self._uncounted -= _unfrozen_survivors()
        gc.freeze()
        if self._uncounted < 0:
            self._plan(gc.get_freeze_count())

    def _plan(self, frozen: int) -> None:
        """Unfreeze all objects if too many are frozen, and set how many more may be frozen before the next count."""
        headroom = 2 * self._alive + self._growth_max - frozen
        self._thawed = headroom < 0
        if self._thawed:
            gc.unfreeze()
        self._uncounted = max(headroom, self._growth_max // 2)  # or a node near the limit would count each time
