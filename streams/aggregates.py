"""The figures that ``agg`` can calculate from the values of a key: numbers of them, sums, extremes and others.

Each takes a field of the values, or a function of a value: ``Sum("amount")``, ``Max(len)``. The default is the value.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from ottla.client import Codec, ConfigError
from ottla.client.serializers import FunctionCodec

from .state.folds import Fold

Field = str | Callable[[Any], Any] | None


class Aggregate(ABC):
    """One figure of an ``agg``. States are immutable and can be written as JSON by ``packed``."""

    initial: Any = None

    def __init__(self, field: Field = None) -> None:
        if not (field is None or isinstance(field, str) or callable(field)):
            raise ConfigError(f"the field is {field!r:.100}.", hint="Give the name of a field, or a function.")
        self._field = field

    def of(self, value: Any) -> Any:
        """Return what the figure is calculated from."""
        field = self._field
        if field is None:
            return value
        if isinstance(field, str):
            return value[field] if isinstance(value, Mapping) else getattr(value, field)
        return field(value)

    @abstractmethod
    def add(self, state: Any, value: Any) -> Any:
        """Return the state with one more value."""

    @abstractmethod
    def merge(self, state: Any, other: Any) -> Any:
        """Return the state for the values of both. ``other`` is the later one."""

    def result(self, state: Any) -> Any:
        """Return the figure."""
        return state

    def packed(self, state: Any) -> Any:
        """Return a state as JSON can write it."""
        return state

    def unpacked(self, packed: Any) -> Any:
        """Undo ``packed``."""
        return packed


class Count(Aggregate):
    """The number of values."""

    initial = 0

    def add(self, state: int, value: Any) -> int:
        """See Aggregate.add."""
        return state + 1

    def merge(self, state: int, other: int) -> int:
        """See Aggregate.merge."""
        return state + other


class Sum(Aggregate):
    """The sum, which is 0 without values."""

    initial = 0

    def add(self, state: Any, value: Any) -> Any:
        """See Aggregate.add."""
        return state + self.of(value)

    def merge(self, state: Any, other: Any) -> Any:
        """See Aggregate.merge."""
        return state + other


class Mean(Aggregate):
    """The arithmetic mean."""

    initial = (0, 0)

    def add(self, state: tuple[Any, int], value: Any) -> tuple[Any, int]:
        """See Aggregate.add."""
        return state[0] + self.of(value), state[1] + 1

    def merge(self, state: tuple[Any, int], other: tuple[Any, int]) -> tuple[Any, int]:
        """See Aggregate.merge."""
        return state[0] + other[0], state[1] + other[1]

    def result(self, state: tuple[Any, int]) -> float | None:
        """See Aggregate.result."""
        return state[0] / state[1] if state[1] else None

    def unpacked(self, packed: list[Any]) -> tuple[Any, ...]:
        """See Aggregate.unpacked."""
        return tuple(packed)


class _Chosen(Aggregate):
    """One of the values."""

    def add(self, state: Any, value: Any) -> Any:
        """See Aggregate.add."""
        found = self.of(value)
        return found if state is None else self.choose(state, found)

    def merge(self, state: Any, other: Any) -> Any:
        """See Aggregate.merge."""
        return other if state is None else state if other is None else self.choose(state, other)

    @abstractmethod
    def choose(self, earlier: Any, later: Any) -> Any:
        """Return one of two values."""


class Min(_Chosen):
    """The smallest value."""

    def choose(self, earlier: Any, later: Any) -> Any:
        """See _Chosen.choose."""
        return min(earlier, later)


class Max(_Chosen):
    """The largest value."""

    def choose(self, earlier: Any, later: Any) -> Any:
        """See _Chosen.choose."""
        return max(earlier, later)


class First(_Chosen):
    """The value that came first."""

    def choose(self, earlier: Any, later: Any) -> Any:
        """See _Chosen.choose."""
        return earlier


class Last(_Chosen):
    """The value that came last."""

    def choose(self, earlier: Any, later: Any) -> Any:
        """See _Chosen.choose."""
        return later


class Distinct(Aggregate):
    """The number of different values."""

    initial: frozenset[Any] = frozenset()

    def add(self, state: frozenset[Any], value: Any) -> frozenset[Any]:
        """See Aggregate.add."""
        found = self.of(value)
        return state if found in state else state | {found}

    def merge(self, state: frozenset[Any], other: frozenset[Any]) -> frozenset[Any]:
        """See Aggregate.merge."""
        return state | other

    def result(self, state: frozenset[Any]) -> int:
        """See Aggregate.result."""
        return len(state)

    def packed(self, state: frozenset[Any]) -> list[Any]:
        """See Aggregate.packed."""
        return sorted(state, key=repr)

    def unpacked(self, packed: list[Any]) -> frozenset[Any]:
        """See Aggregate.unpacked."""
        return frozenset(packed)


class Collect(Aggregate):
    """All values, as a list in the order of their arrival."""

    initial = ()

    def add(self, state: tuple[Any, ...], value: Any) -> tuple[Any, ...]:
        """See Aggregate.add."""
        return (*state, self.of(value))

    def merge(self, state: tuple[Any, ...], other: tuple[Any, ...]) -> tuple[Any, ...]:
        """See Aggregate.merge."""
        return state + other

    def result(self, state: tuple[Any, ...]) -> list[Any]:
        """See Aggregate.result."""
        return list(state)

    def unpacked(self, packed: list[Any]) -> tuple[Any, ...]:
        """See Aggregate.unpacked."""
        return tuple(packed)


class Top(Aggregate):
    """The ``n`` largest values as a list, the largest first: ``Top(3, "price")``, or whole values ``by="price"``.

    Of equal ones, that which came first stays first. With ``ties``, all that equal the last one are kept.
    """

    initial = ()

    def __init__(self, n: int, field: Field = None, *, by: Field = None, ties: bool = False) -> None:
        super().__init__(field)
        if type(n) is not int or n < 1:
            raise ConfigError(f"n is {n!r:.100}.", hint="Give a number from 1.")
        self._n = n
        self._by = None if by is None else Last(by)
        self._ties = ties

    def largest(self, ranked: Sequence[tuple[Any, Any]]) -> tuple[tuple[Any, Any], ...]:
        """Return those pairs of rank and value that the figure keeps."""
        found = sorted(ranked, key=lambda pair: pair[0], reverse=True)  # keeps the order of equal ones
        tied = [pair for pair in found[self._n :] if pair[0] == found[self._n - 1][0]] if self._ties else []
        return (*found[: self._n], *tied)

    def add(self, state: tuple[Any, ...], value: Any) -> tuple[Any, ...]:
        """See Aggregate.add."""
        found = self.of(value)
        return self.largest((*state, (found if self._by is None else self._by.of(value), found)))

    def merge(self, state: tuple[Any, ...], other: tuple[Any, ...]) -> tuple[Any, ...]:
        """See Aggregate.merge."""
        return self.largest((*state, *other))

    def result(self, state: tuple[Any, ...]) -> list[Any]:
        """See Aggregate.result."""
        return [value for _, value in state]


def calculating(figures: Mapping[str, Aggregate]) -> Fold:
    """Return the fold whose results are dictionaries with these figures. Raises ConfigError."""
    for name, figure in figures.items():
        if not isinstance(figure, Aggregate):
            raise ConfigError(f"{name} is {figure!r:.100}.", hint=f"Write {name}=Count(), for example.")
    if not figures:
        raise ConfigError("agg needs at least one figure.", hint="Write agg(name, n=Count()).")
    parts = tuple(figures.values())
    start = tuple(part.initial for part in parts)

    def add(state: tuple[Any, ...] | None, value: Any) -> tuple[Any, ...]:
        return tuple([part.add(each, value) for part, each in zip(parts, state or start, strict=True)])

    def merge(state: tuple[Any, ...], other: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple([part.merge(one, two) for part, one, two in zip(parts, state, other, strict=True)])

    def result(state: tuple[Any, ...]) -> dict[str, Any]:
        return {name: part.result(each) for (name, part), each in zip(figures.items(), state, strict=True)}

    names = (f"{name}={type(figure).__name__}" for name, figure in figures.items())
    return Fold(add, merge, _codec(parts), result, name=f"agg {', '.join(names)}")


def _codec(parts: tuple[Aggregate, ...]) -> Codec[tuple[Any, ...]]:
    def encode(state: tuple[Any, ...]) -> bytes:
        return msgspec.json.encode([part.packed(each) for part, each in zip(parts, state, strict=True)])

    def decode(data: bytes) -> tuple[Any, ...]:
        packed = msgspec.json.decode(data)
        return tuple([part.unpacked(each) for part, each in zip(parts, packed, strict=True)])

    return FunctionCodec(encode, decode)
