"""How the values of a key become one result."""

import operator
from collections.abc import Callable, Sequence
from functools import reduce
from typing import Any, NamedTuple

from ottla.client import Codec
from ottla.client.serializers import codec_for

from ..values import copied
from .codecs import store_codec


class Fold(NamedTuple):
    """A way to combine values. ``add`` gets the state so far, or None, and the next value.

    ``add`` and ``merge`` may change states in place. The value stays as it is, since several windows may get it.

    ``merge`` combines two states, which sessions and sliding windows need. ``codec`` stores states. ``counts`` is set
    if the state is the number of values. ``name`` says what the fold does.
    """

    add: Callable[[Any, Any], Any]
    merge: Callable[[Any, Any], Any] | None
    codec: Codec[Any] | None
    result: Callable[[Any], Any] = lambda state: state
    counts: bool = False
    name: str = ""
    result_codec: Codec[Any] | None = None  # if results are not states


def counting() -> Fold:
    """Count the values."""
    return Fold(lambda count, _: (count or 0) + 1, operator.add, codec_for(int), counts=True, name="count")


def reducing(function: Callable[[Any, Any], Any], value: Any) -> Fold:
    """Combine values with a function of two of them. ``value`` is the type or codec of the results."""

    def add(state: Any, given: Any) -> Any:
        return copied(given) if state is None else function(state, copied(given))

    return Fold(add, function, store_codec(value), name="reduce")


def aggregating(
    initial: Callable[[], Any], function: Callable[[Any, Any], Any], merge: Callable[[Any, Any], Any] | None, value: Any
) -> Fold:
    """Combine values with a function of the result so far, which begins as ``initial()``, and the next value."""
    return Fold(
        lambda state, given: function(copied(initial()) if state is None else state, copied(given)),
        merge,
        store_codec(initial if value is None else value),
        name="aggregate",
    )


def merged(fold: Fold, states: Sequence[Any]) -> Any:
    """Combine several states."""
    assert fold.merge is not None
    return reduce(fold.merge, states)
