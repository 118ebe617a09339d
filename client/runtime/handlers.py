"""The forms of handlers: checks them, wraps them in their hooks, and provides the threads for plain functions."""

import asyncio
import contextvars
import inspect
import os
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, ExitStack, suppress
from functools import lru_cache
from types import AsyncGeneratorType, GeneratorType
from typing import Any, TypeVar

from ottla.common.tasks import TaskSet, is_async

from ..errors import ConfigError
from .native_threads import SimpleQueue, start_thread

T = TypeVar("T")

TURN_S = 0.005
"""Workers yield to the event loop after this time, so that it can send acknowledgements and notice signals."""

Around = Callable[[T], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]]
"""A hook: it returns the context manager in whose block the handler gets a job or record."""


def check_handler(handler: object) -> None:
    """Raise ConfigError if the handler is not callable, or is a generator function."""
    if not callable(handler):
        raise ConfigError(f"the handler is {handler!r:.100}.", hint="Give a function that takes one job or record.")
    if _is_generator(handler):
        raise ConfigError("the handler is a generator, so a call would do nothing.", hint="Remove its yield.")


def needs_await(result: object) -> bool:
    """Return whether a handler's result is awaitable. Raises TypeError for a generator, which nothing would run."""
    kind: Any = type(result)
    return _is_awaitable_type(kind)


@lru_cache(1_000)
def _is_awaitable_type(kind: type) -> bool:
    if kind in (GeneratorType, AsyncGeneratorType):
        raise TypeError("the handler has returned a generator, whose body has not run")
    return issubclass(kind, Awaitable)


_pid = os.getpid()  # asking the system would be a tenth of a quick job's cost


def _after_fork() -> None:
    global _pid
    _pid = os.getpid()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def end_if_forked(pid: int, error: BaseException | None) -> None:
    """Exit at once if this is a child that a handler forked, and that has returned from the handler.

    ``pid`` is the worker's process id. The child must not go on to settle or take jobs.
    """
    if _pid != pid:
        code = error.code or 0 if isinstance(error, SystemExit) else int(error is not None)
        os._exit(code if isinstance(code, int) else 1)


def describe(error: BaseException, *, named: bool = True) -> str:
    """Return an exception's message, even if its ``__str__`` fails. With ``named``, its type's name comes first."""
    try:
        text = str(error)
    except Exception:
        text = "(its message cannot be shown)"
    return f"{type(error).__name__}: {text}".removesuffix(": ") if named else text


async def completed(result: Any, *, is_awaited: bool = False) -> Any:
    """Await the result of a handler, and any coroutine that it returns because of a forgotten ``await``."""
    if not is_awaited:
        result = await result
    while result is not None and needs_await(result) and inspect.iscoroutine(result):
        result = await result
    return result


def with_hook[T](handler: Callable[[T], object], around: Around[T] | None) -> Callable[[T], object]:
    """Wrap a handler in the context manager ``around(item)``, in the handler's thread or task. Raises ConfigError."""
    check_handler(handler)
    if around is None:
        return handler
    if not callable(around) or is_async(around) or _is_generator(around):
        hint = "Give a function of one argument with the decorator @contextmanager or @asynccontextmanager."
        raise ConfigError(f"around is {around!r:.100}.", hint=hint)
    if is_async(handler):
        return _async_with_hook(handler, around)
    if inspect.isasyncgenfunction(inspect.unwrap(around)):
        raise ConfigError(
            "around is async, but the handler is not.", hint="Write the handler with async def, or use @contextmanager."
        )

    async def finish(block: ExitStack, result: object) -> None:
        with block:
            await completed(result)

    def call(item: T) -> object:
        rest = None
        with ExitStack() as block:
            block.enter_context(around(item))  # type: ignore[arg-type]
            if needs_await(result := handler(item)):  # as from a lambda
                rest = finish(block.pop_all(), result)
        return rest

    return call


def _async_with_hook[T](handler: Callable[[T], object], around: Around[T]) -> Callable[[T], object]:
    async def call(item: T) -> None:
        async with AsyncExitStack() as block:
            if isinstance(hook := around(item), AbstractAsyncContextManager):
                await block.enter_async_context(hook)
            else:
                block.enter_context(hook)
            await completed(handler(item))

    return call


def _is_generator(function: object) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


Outcome = tuple[Any, BaseException | None]
"""What a handler has returned, and what it has raised."""


class HandlerThreads:
    """A thread pool without a size limit: it starts a thread whenever all others are busy.

    They are daemon threads, unlike those of an executor, so a handler that hangs does not keep the process from ending.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._count = self._busy = 0
        self._awaited = TaskSet()  # by the threads

    def call(self, function: Callable[[T], object], item: T) -> "asyncio.Future[Outcome]":
        """Call ``function(item)`` in a thread, and return a future of the pair ``(result, exception)``.

        The caller must await ``result`` if that is awaitable.
        """
        outcome: asyncio.Future[Outcome] = self._loop.create_future()
        context = contextvars.copy_context()

        def call() -> None:
            pid = os.getpid()
            try:
                needs_await(result := context.run(function, item))
                returned: Outcome = result, None
            except BaseException as error:
                returned = None, error
            end_if_forked(pid, returned[1])
            self.soon(lambda: self._returned(outcome, returned))

        if self._busy == self._count:
            start_thread(self._serve, "ottla-job")
            self._count += 1
        self._busy += 1
        self._calls.put(call)
        return outcome

    def soon(self, function: Callable[[], object]) -> None:
        """From any thread, schedule ``function`` in the event loop, unless that is closed."""
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(function)

    def in_loop(self, make: Callable[[], Awaitable[Any]]) -> Any:
        """From one of the threads, await ``make()`` in the event loop. ``close`` cancels that."""
        ended: SimpleQueue[asyncio.Task[Any]] = SimpleQueue()

        async def wait() -> Any:
            return await make()

        self._loop.call_soon_threadsafe(lambda: self._awaited.begin(wait()).add_done_callback(ended.put))
        return ended.get().result()

    def _serve(self) -> None:
        while (call := self._calls.get()) is not None:
            call()
            del call  # it has the record or job

    def _returned(self, outcome: "asyncio.Future[Outcome]", found: Outcome) -> None:
        self._busy -= 1
        outcome.set_result(found)

    def close(self) -> None:
        """Let the threads end once their pending calls are done. This does not wait for them."""
        self._awaited.cancel()
        for _ in range(self._count):
            self._calls.put(None)
