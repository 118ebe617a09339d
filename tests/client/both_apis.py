"""Runs a case that is written for the asyncio SDK through the blocking SDK, too.

A case takes the fixture ``connect``, or is marked ``@both_apis`` if a fixture connects for it. With the blocking API it
gets an ``Awaited`` client: each call goes to the blocking object in another thread, while the test's event loop keeps
serving fake brokers. The asyncio class decides which methods are awaited.

A case is not suitable if it reads private attributes, cancels a call other than ``run``, or relies on the SDK standing
still between two awaits.
"""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from functools import cache, partial
from typing import Any

import pytest

from ottla.client import Client, connect, sync
from ottla.client.blocking.wrapper import BlockingWrapper
from ottla.client.testing import LocalCluster, cluster
from ottla.common.tasks import retrieve_exception

APIS = ("asyncio", "blocking")
Connect = Callable[..., Client]
both_apis = pytest.mark.parametrize("api", APIS)


def connect_with(api: str, *arguments: Any, **options: Any) -> Any:
    if api == "asyncio":
        return connect(*arguments, **options)
    return Awaited(sync.connect(*arguments, **options), _Threads())


def cluster_per_api(**settings: Any) -> Iterator[Callable[[str], LocalCluster]]:
    """For a module's fixture: start a cluster at each API's first use, since both runs of a case use the same names."""
    with ExitStack() as running:
        yield cache(lambda api: running.enter_context(cluster(**settings)))


async def with_cluster(client: Any, work: Callable[[Any], Awaitable[Any]]) -> Any:
    """Call an internal function with the client's ``cluster``, in the event loop that owns it. This is for setup."""
    if not isinstance(client, Awaited):
        return await work(client.cluster)
    return await asyncio.wrap_future(client._blocking._background.begin(partial(work, client._blocking._inner.cluster)))


class _Threads:
    """The threads of one client's callers.

    A call takes the first idle one. So consecutive calls come from one thread, as a program's do, which decides whether
    the SDK counts a record as finished.
    """

    def __init__(self) -> None:
        self._last_calls: dict[ThreadPoolExecutor, Future[Any]] = {}

    def submit(self, call: Callable[[], Any]) -> Future[Any]:
        thread = next((each for each, last in self._last_calls.items() if last.done()), None) or ThreadPoolExecutor(1)
        self._last_calls[thread] = thread.submit(call)
        return self._last_calls[thread]

    def close(self) -> None:
        while self._last_calls:
            self._last_calls.popitem()[0].shutdown(wait=False)


class Awaited:
    """An object or iterator of the blocking SDK, with the interface of its asyncio twin."""

    def __init__(self, blocking: Any, threads: _Threads) -> None:
        self._blocking = blocking
        self._threads = threads

    def __getattr__(self, name: str) -> Any:
        assert not name.startswith("_"), f"{name} is private, so this case cannot run through both APIs"
        if not inspect.isfunction(getattr(type(self._blocking), name, None)):
            return self._call(getattr, self._blocking, name)
        is_awaited = inspect.iscoroutinefunction(getattr(self._blocking._inner, name))
        return partial(self._await if is_awaited else self._call, getattr(self._blocking, name))

    async def run(self, handler: Any, **options: Any) -> None:
        """A thread cannot be cancelled, so a cancellation calls ``stop``."""
        running = asyncio.wrap_future(self._submit(self._blocking.run, handler, **options))
        try:
            await asyncio.shield(running)
        except asyncio.CancelledError:
            self._blocking.stop()
            await running
            raise

    async def __aenter__(self) -> Any:
        return await self._await(self._blocking.__enter__)

    async def __aexit__(self, *failure: Any) -> Any:
        try:
            return await self._await(self._blocking.__exit__, *failure)
        finally:
            if isinstance(self._blocking, sync.Client):
                self._threads.close()

    def __aiter__(self) -> Any:
        return self._call(iter, self._blocking)

    async def __anext__(self) -> Any:
        if (item := await self._await(next, self._blocking, None)) is None:
            raise StopAsyncIteration
        return item

    def _call(self, function: Any, /, *arguments: Any, **options: Any) -> Any:
        return self._for_test(self._submit(function, *arguments, **options).result())

    async def _await(self, function: Any, /, *arguments: Any, **options: Any) -> Any:
        return self._for_test(await asyncio.wrap_future(self._submit(function, *arguments, **options)))

    def _submit(self, function: Any, /, *arguments: Any, **options: Any) -> Future[Any]:
        options = {name: self._for_sdk(value) for name, value in options.items()}
        return self._threads.submit(partial(function, *map(self._for_sdk, arguments), **options))

    def _for_test(self, value: Any) -> Any:
        if isinstance(value, Future):
            future = asyncio.wrap_future(value)
            future.add_done_callback(retrieve_exception)  # the blocking SDK's futures may be ignored
            return future
        return Awaited(value, self._threads) if isinstance(value, BlockingWrapper | sync.Job | Iterator) else value

    def _for_sdk(self, value: Any) -> Any:
        if isinstance(value, Awaited):
            return value._blocking
        if not inspect.iscoroutinefunction(value):
            return value
        loop = asyncio.get_running_loop()
        return lambda *given: asyncio.run_coroutine_threadsafe(value(*map(self._for_test, given)), loop).result()
