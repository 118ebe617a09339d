"""Keeps the memory of large messages in the process during a load, and returns it to the system afterwards.

A node receives, stores and sends messages of a megabyte, and frees each of them soon. By default, glibc returns such
memory at once. Then the system clears new pages for the next message, which took a quarter of a leader's processor
time. On the other hand, glibc never returns free memory that lies between allocated blocks, unless it is asked to.
"""

import asyncio
import ctypes
import mmap
import sys
from collections.abc import Callable
from itertools import count
from pathlib import Path

from ottla.log.environment.ticks import next_tick

from .memory_budget import MemoryBudget

KEPT_BYTES = 32 << 20
"""So much free memory stays in the process. Larger messages are rare."""
GROWTH_BYTES = KEPT_BYTES + (16 << 20)
"""Free memory is returned when the process has grown by so much."""
GARBAGE_BYTES = 48 << 20
"""Garbage is collected when the process is so much larger than expected."""
USED_BYTES_MIN = 8 << 20
"""A node whose clients use less has no load."""
CHECK_S = 5.0
CHECKS_PER_TRIM = 6
"""A process that is larger than at its start returns its free memory at least so often."""
_TRIM_THRESHOLD, _MMAP_THRESHOLD = -1, -3  # of malloc.h


def keep_freed_memory() -> bool:
    """Keep up to KEPT_BYTES of free memory. Returns False if the system's C library has no such setting."""
    if not sys.platform.startswith("linux"):
        return False
    try:
        mallopt = ctypes.CDLL(None).mallopt
    except (OSError, AttributeError):  # musl
        return False
    return bool(mallopt(_MMAP_THRESHOLD, KEPT_BYTES) and mallopt(_TRIM_THRESHOLD, KEPT_BYTES))


async def return_freed_memory(budget: MemoryBudget, collect_garbage: Callable[[], None]) -> None:
    """Return free memory to the system when the process has grown, and again when the load has ended.

    Clients leave objects that refer to each other, which a full garbage collection must free. That is worth its pause
    when a load has ended, or when the process is about to exceed its budget.
    """
    try:
        trim, smallest = ctypes.CDLL(None).malloc_trim, _resident_bytes()
    except (OSError, AttributeError):  # not glibc on Linux
        return
    trimmed = at_rest = collected = smallest  # the size after the last trim, before the load, and after a collection
    for check in count():
        await next_tick(CHECK_S)
        trimmed = min(trimmed, now := _resident_bytes())
        is_loaded, was_loaded = budget.used > USED_BYTES_MIN, budget.peak > USED_BYTES_MIN
        has_grown = now > (trimmed if check % CHECKS_PER_TRIM else smallest) + GROWTH_BYTES
        if has_grown or (was_loaded and not is_loaded):
            await asyncio.to_thread(trim, 0)
            trimmed = _resident_bytes()
        expected = max(collected, at_rest + budget.limit) if is_loaded else at_rest
        if was_loaded and trimmed > expected + GARBAGE_BYTES:
            collect_garbage()
            await asyncio.to_thread(trim, 0)
            trimmed = collected = _resident_bytes()
        if not is_loaded:
            budget.peak, collected = budget.used, 0
            if not was_loaded or trimmed > at_rest + GARBAGE_BYTES:  # it has changed for other reasons
                at_rest = trimmed


def _resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE
