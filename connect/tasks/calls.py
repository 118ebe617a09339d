"""Calls a connector's methods: coroutine functions on the event loop, and synchronous ones in a thread."""

import asyncio
import inspect
import threading
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from types import GeneratorType
from typing import Any

from ottla.common.tasks import retrieve_exception

from ..model import CaughtUp, Waiting
from .encoding import size_of

AT_ONCE, BYTES_AT_ONCE = 500, 4 << 20
"""A plain generator runs ahead of the event loop by at most this many items, or bytes."""
HANDOFF_S = 0.1
"""If a plain generator blocks, the event loop takes the items that it has yielded so far after this time."""


def _end_if_cancelled() -> None:
    """Raise CancelledError if the task was cancelled, in case a library has swallowed that error."""
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        raise asyncio.CancelledError


async def uninterrupted(working: "asyncio.Future[Any]") -> Any:
    """Await a result. Cancellation waits too, so that, for example, no connector is closed while its thread runs."""
    try:
        return await asyncio.shield(working)
    except asyncio.CancelledError:
        await asyncio.wait([working])
        retrieve_exception(working)
        raise


async def call(method: Callable[..., Any], *arguments: Any) -> Any:
    """Call a connector's method, in a thread unless it is a coroutine function, and return its result."""
    if inspect.iscoroutinefunction(method):
        result = method(*arguments)
    else:
        result = await uninterrupted(asyncio.ensure_future(asyncio.to_thread(method, *arguments)))
    if inspect.isawaitable(result):  # also from a plain method, such as a decorator's wrapper
        result = await result
        while inspect.iscoroutine(result):
            result = await result
        _end_if_cancelled()
    return result


async def iterate(
    method: Callable[..., Any], threads: ThreadPoolExecutor, *arguments: Any, slots: asyncio.Semaphore | None = None
) -> AsyncGenerator[Any]:
    """Yield the items of ``method(*arguments)``. A plain generator runs in ``threads``, an async one in the loop.

    A call in ``threads`` takes one of ``slots``. Each is polled for items, which thousands of queued ones must not be.
    """
    items = method(*arguments)
    if inspect.iscoroutine(items):
        items = await items
    if inspect.isasyncgen(items):
        try:
            async for item in items:
                _end_if_cancelled()
                yield item
            _end_if_cancelled()
        finally:
            await items.aclose()
        return
    loop = asyncio.get_running_loop()
    plain: Iterator[Any] = iter(items)
    ready: deque[Any] = deque()
    stop = threading.Event()
    has_more, free = True, slots or asyncio.Semaphore()
    try:
        while has_more:
            await free.acquire()
            working = loop.run_in_executor(threads, _advance, plain, ready, stop)
            working.add_done_callback(lambda _: free.release())
            try:
                while ready or not working.done():
                    if not ready:
                        await asyncio.wait([working], timeout=HANDOFF_S)
                    while ready:
                        yield ready.popleft()
            except BaseException:
                stop.set()
                await asyncio.wait([working])  # ``close`` must not run concurrently with the thread
                retrieve_exception(working)
                raise
            has_more = working.result()
    finally:
        # The garbage collector would run its cleanup only after the connector's ``close``, and on the event loop.
        if isinstance(plain, GeneratorType) and plain.gi_suspended:
            with suppress(Exception):  # the reason for the end matters more
                await call(plain.close)


def _advance(items: Iterator[Any], ready: deque[Any], stop: threading.Event) -> bool:
    """Move the generator's next items to ``ready``. This runs in a thread. Returns False once it is exhausted."""
    size = 0
    for count, item in enumerate(items, 1):
        size += size_of(item)
        ready.append(item)
        if count == AT_ONCE or size >= BYTES_AT_ONCE or stop.is_set() or isinstance(item, CaughtUp | Waiting):
            return True
    return False
