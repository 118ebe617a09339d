"""Lets the periodic tasks of a process wake together. For an idle node, waking costs more than the work."""

import asyncio

EARLY_SHARE = 0.1
"""A timer may fire a little early. Within this share of an interval before a tick, that tick counts as past."""


def until_tick_s(now_s: float, interval_s: float) -> float:
    """Return the seconds until the clock shows the next multiple of ``interval_s``."""
    if not interval_s:
        return 0.0
    early_s = interval_s * EARLY_SHARE
    return interval_s - (now_s + early_s) % interval_s + early_s


async def next_tick(interval_s: float) -> None:
    """Sleep until the event loop's clock shows the next multiple of ``interval_s``."""
    await asyncio.sleep(until_tick_s(asyncio.get_running_loop().time(), interval_s))
