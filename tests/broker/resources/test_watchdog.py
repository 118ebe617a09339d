"""A watchdog ends an operation that is stuck, and leaves one that makes progress."""

import asyncio

from ottla.broker.resources.idle_timer import PROGRESS_MIN, LazyTimeout


async def test_progress_gives_more_time() -> None:
    expired, looks = asyncio.Event(), 0

    def read_by_now() -> int:
        nonlocal looks
        looks += 1
        return min(looks, 10) * PROGRESS_MIN

    LazyTimeout(0.001, expired.set, read_by_now).guard()
    await asyncio.wait_for(expired.wait(), 30)
    assert looks == 11


async def test_too_little_progress_counts_as_none() -> None:
    expired, looks = asyncio.Event(), 0

    def read_by_now() -> int:
        nonlocal looks
        looks += 1
        return looks * (PROGRESS_MIN - 1)

    LazyTimeout(0.001, expired.set, read_by_now).guard()
    await asyncio.wait_for(expired.wait(), 30)
    assert looks == 2
