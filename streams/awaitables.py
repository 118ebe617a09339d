"""Detects awaitables among the results of user functions. A lambda may return one without being ``async``."""

import inspect
from collections.abc import Awaitable, Callable, Iterable
from functools import lru_cache
from typing import Any

from ottla.client import ConfigError
from ottla.common.tasks import is_async

from .errors import ProgramError
from .values import IMMUTABLE

NEVER_AWAITABLE = IMMUTABLE | {dict, list, tuple}
"""Common types of results that are not awaitable, so that fast paths can skip ``is_awaitable``."""
REMEDY = "Await it in a map before or after this step."


@lru_cache(1_000)
def _is_awaitable_type(kind: type) -> bool:
    return issubclass(kind, Awaitable)


def is_awaitable(result: object) -> bool:
    """Return whether a result can be awaited."""
    kind: Any = type(result)
    return _is_awaitable_type(kind)


def has_awaitable(results: Iterable[object]) -> bool:
    """Return whether one of the results can be awaited."""
    return any(map(_is_awaitable_type, set(map(type, results))))


def discard(result: object) -> None:
    """Close a coroutine that will not be awaited, so that Python does not warn of it."""
    if inspect.iscoroutine(result):
        result.close()


def refuse_awaitables(*results: object) -> None:
    """Raise ProgramError if one of the results is awaitable."""
    for result in filter(is_awaitable, results):
        name = getattr(result, "__qualname__", type(result).__qualname__)
        for each in results:
            discard(each)
        raise ProgramError(f"a function returned the awaitable {name}, which cannot be awaited here", REMEDY)


def synchronous(function: Callable[..., Any], what: str) -> Callable[..., Any]:
    """Wrap a user function for a step that cannot await, so that returning an awaitable raises ProgramError.

    Raises ConfigError at once for an ``async`` function. ``what`` names the step in that message.
    """
    if is_async(function):
        raise ConfigError(f"{what} needs a plain function.", hint=REMEDY)

    def call(*arguments: Any) -> Any:
        result = function(*arguments)
        if type(result) not in NEVER_AWAITABLE and is_awaitable(result):
            refuse_awaitables(result)
        return result

    return call
