"""Completes a cleanup although its task is cancelled."""

import asyncio
import logging
from collections.abc import Coroutine
from contextlib import ExitStack, suppress
from typing import Any

log = logging.getLogger("ottla.client")

CLEANUP_S = 10.0
"""How long a cleanup may continue after its caller was cancelled."""


async def despite_cancellation[T](cleanup: Coroutine[Any, Any, T], grace_s: float = CLEANUP_S) -> T:
    """Await a cleanup to its end, however often the caller is cancelled. The cancellation is raised afterwards.

    anyio, and so Starlette, cancels a task again at each ``await``, so the cleanup runs in a task of its own. That task
    is cancelled ``grace_s`` after the first cancellation that arrives here.
    """
    with ExitStack() as unless_started:
        unless_started.callback(cleanup.close)  # the garbage collector may end a block where no loop runs
        task = asyncio.create_task(cleanup, name="ottla-cleanup")
        unless_started.pop_all()
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        timer = task.get_loop().call_later(grace_s, task.cancel)
        while not task.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait([task])
        timer.cancel()
        if not task.cancelled() and (error := task.exception()) is not None:
            log.warning("The cleanup of a cancelled task has failed: %s", error)
        raise
    return task.result()
