"""Decides which requests and responses are so large that a thread decodes or encodes them."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol, TypeVar

T = TypeVar("T")

LARGE_REQUEST_BYTES = 8 << 10
LARGE_ANSWER_ELEMENTS = 500
"""Larger requests or responses take more than a few milliseconds."""


class RunInExecutor(Protocol):
    """Runs a call in the listener's thread."""

    def __call__(self, call: Callable[[], T], /) -> Awaitable[T]:
        """Return an awaitable for the result of ``call``."""


def is_large(answer: Mapping[str, Any]) -> bool:
    """Return whether the arrays of ``answer`` have many elements in total. This is quick for small responses."""
    found, rest = 0, [answer]
    while rest and found <= LARGE_ANSWER_ELEMENTS:
        for value in rest.pop().values():
            if isinstance(value, Mapping):
                rest.append(value)
            elif isinstance(value, list | tuple):
                found += len(value)
                rest += (each for each in value[:LARGE_ANSWER_ELEMENTS] if isinstance(each, Mapping))
    return found > LARGE_ANSWER_ELEMENTS
