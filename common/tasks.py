"""The ownership of asyncio tasks: keeping them while they run, and ending them."""

import asyncio
from typing import Any


async def cancel_and_wait(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel the tasks in this order, and wait until all have ended. Their results and exceptions are discarded.

    None stands for a task that was not started.
    """
    started = [task for task in tasks if task is not None]
    for task in started:
        task.cancel()
    if started:
        await asyncio.gather(*started, return_exceptions=True)
