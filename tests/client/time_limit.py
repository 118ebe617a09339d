"""A limit for tests that would otherwise wait for ever if they fail."""

import asyncio
import functools
from collections.abc import Awaitable, Callable

SECONDS_MAX = 120


def limited[**P](test: Callable[P, Awaitable[None]]) -> Callable[P, Awaitable[None]]:
    """Make a test fail after SECONDS_MAX."""

    @functools.wraps(test)
    async def run(*args: P.args, **kwargs: P.kwargs) -> None:
        async with asyncio.timeout(SECONDS_MAX):
            await test(*args, **kwargs)

    return run
