"""The aggregate functions of ``agg`` over the values of a key: counts, sums, extremes and others.

Each takes a field of the values, or a function of a value: ``Sum("amount")``, ``Max(len)``. The default is the value.
As in PostgreSQL, Sum, Mean, Min, Max and Top ignore None, and NaN is larger than every number.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from decimal import Decimal
from itertools import islice
from typing import Any

from ottla.client import ConfigError

from ..awaitables import synchronous
from ..legacy import plain_json
from ..state.codecs import Bounded, ExactCodec
from ..state.steps import Fold
from ..state.tagged import INT_END, Tagged
from ..values import copied, copied_all, is_immutable

NUMBER_BYTES = 32
"""An upper bound for the stored size of a number, or of the framing around an aggregate's state."""
_NUMBERS = int, float

Field = str | Callable[[Any], Any] | None


class Aggregate(ABC):
    """An aggregate function for ``agg``. Its methods change neither states nor values in place."""

    initial: Any = None

    def __init__(self, field: Field = None) -> None:
        if not (field is None or isinstance(field, str) or callable(field)):
            raise ConfigError(f"the field is {field!r:.100}.", hint="Give the name of a field, or a function.")
        self._field = synchronous(field, type(self).__name__) if callable(field) else field

    def of(self, value: Any) -> Any:
        """Extract the input of this aggregate from a record's value, by ``field``. The default is the whole value."""
        field = self._field
        if field is None:
            return value
        if isinstance(field, str):
            return value[field] if isinstance(value, Mapping) else getattr(value, field)
        return field(copied(value))

    @abstractmethod
    def add(self, state: Any, value: Any) -> Any:
        """Return the state with one more value."""

    @abstractmethod
    def merge(self, state: Any, other: Any) -> Any:
        """Combine two states into one. ``other`` covers the later values."""

    def result(self, state: Any) -> Any:
        """Return the aggregate's result for a state."""
        return state

    def packed(self, state: Any) -> Any:
        """Return the form in which a state is stored. By default, that is the state itself."""
        return state

    def unpacked(self, packed: Any) -> Any:
        """Undo ``packed``."""
        return packed

    def bound(self, state: Any) -> int | None:
        """Return an upper bound for the stored size of a state, or None if the store must encode it at once.

        A bound promises that the state is immutable and can be encoded, so the store may wait until the commit.
        """
        return _size(state) if is_immutable(state) and type(self).packed is Aggregate.packed else None


def _size(value: Any) -> int | None:
    """Return an upper bound for the bytes that a value adds to a stored list, or None if it cannot be stored."""
    kind = type(value)
    if kind is float:
        return NUMBER_BYTES
    if kind is int and -INT_END <= value < INT_END:
        return len(str(value)) + 1
    try:
        return len(Tagged().encode(value)) + 1
    except TypeError, ValueError:  # the store raises it, with its name
        return None


def _plus(total: Any, value: Any) -> Any:
    """Add two sums or values. The initial sum is the int 0, which Python cannot add to a timedelta."""
    if type(value) is timedelta and type(total) is int and not total:
        return value
    return total if type(total) is timedelta and type(value) is int and not value else total + value


def _rank(value: Any) -> tuple[int, Any]:
    """Return the sort key of a value. NaN is above all numbers, and inside a tuple or list None is above NaN."""
    if isinstance(value, float):
        return (1, 0) if math.isnan(value) else (0, value)
    if isinstance(value, tuple | list):
        return 0, tuple(map(_rank, value))
    if isinstance(value, Decimal) and value.is_nan():
        return 1, 0
    return (2, 0) if value is None else (0, value)


class Count(Aggregate):
    """The number of values."""

    initial = 0

    def add(self, state: int, value: Any) -> int:
        return state + 1

    def merge(self, state: int, other: int) -> int:
        return state + other

    def bound(self, state: int) -> int:
        return NUMBER_BYTES


class Sum(Aggregate):
    """The sum, or 0 if there are no values."""

    initial = 0

    def add(self, state: Any, value: Any) -> Any:
        term = self.of(value)
        if type(term) is type(state):  # the fast path
            return state + term
        return state if term is None else _plus(state, term)

    def merge(self, state: Any, other: Any) -> Any:
        return _plus(state, other)

    def unpacked(self, packed: Any) -> Any:
        return plain_json.total(packed)


class Mean(Aggregate):
    """The arithmetic mean, or None if there are no values."""

    initial = (0, 0)

    def add(self, state: tuple[Any, int], value: Any) -> tuple[Any, int]:
        found = self.of(value)
        return state if found is None else (_plus(state[0], found), state[1] + 1)

    def merge(self, state: tuple[Any, int], other: tuple[Any, int]) -> tuple[Any, int]:
        return _plus(state[0], other[0]), state[1] + other[1]

    def result(self, state: tuple[Any, int]) -> float | None:
        return state[0] / state[1] if state[1] else None

    def packed(self, state: tuple[Any, int]) -> list[Any]:
        return list(state)

    def unpacked(self, packed: list[Any]) -> tuple[Any, int]:
        return plain_json.total(packed[0]), packed[1]

    def bound(self, state: tuple[Any, int]) -> int | None:
        return _both(_size(state[0]), NUMBER_BYTES) if is_immutable(state[0]) else None


class _Chosen(Aggregate):
    """An aggregate that selects one of the values."""

    def add(self, state: Any, value: Any) -> Any:
        found = self.of(value)
        chosen = found if state is None else self.choose(state, found)
        return copied(chosen) if chosen is found else chosen

    def merge(self, state: Any, other: Any) -> Any:
        return other if state is None else state if other is None else self.choose(state, other)

    @abstractmethod
    def choose(self, earlier: Any, later: Any) -> Any:
        """Return the value that the aggregate keeps of these two, such as the smaller one for Min."""


class Min(_Chosen):
    """The smallest value."""

    def choose(self, earlier: Any, later: Any) -> Any:
        if type(earlier) in _NUMBERS and type(later) in _NUMBERS:  # the fast path; only NaN differs from itself
            return later if later < earlier or earlier != earlier else earlier
        return earlier if later is None else min(plain_json.comparable(earlier, later), key=_rank)


class Max(_Chosen):
    """The largest value."""

    def choose(self, earlier: Any, later: Any) -> Any:
        if type(earlier) in _NUMBERS and type(later) in _NUMBERS:  # the fast path; only NaN differs from itself
            return later if later > earlier or later != later else earlier
        return earlier if later is None else max(plain_json.comparable(earlier, later), key=_rank)


class First(_Chosen):
    """The first value that is not None."""

    def choose(self, earlier: Any, later: Any) -> Any:
        return earlier


class Last(_Chosen):
    """The last value, in the order of ``Collect``."""

    def choose(self, earlier: Any, later: Any) -> Any:
        return later


class _Prefix:
    """An immutable view of the first ``count`` values of an append-only collection.

    Successive states share ``values``, so adding a value copies nothing. ``values`` is a list, or a dictionary from
    each value to its position. ``size`` bounds the values' stored size, and is None if a value cannot be stored.
    """

    __slots__ = ("count", "size", "values")

    def __init__(self, values: Any, size: int | None) -> None:
        self.values = values
        self.count = len(values)
        self.size = size

    def listed(self) -> list[Any]:
        return list(islice(self.values, self.count))

    @property
    def is_newest(self) -> bool:
        """Whether ``values`` may be appended to in place: this view covers all of it, and it is not empty."""
        return 0 < self.count == len(self.values)


def _both(size: int | None, other: int | None) -> int | None:
    return None if size is None or other is None else size + other


def _positions(values: Iterable[Any]) -> dict[Any, int]:
    return {value: position for position, value in enumerate(dict.fromkeys(values))}


def _distinct(value: Any) -> Any:
    """Normalize a value for use as a dict key: every NaN becomes ``math.nan``, since NaN matches only by identity."""
    return math.nan if type(value) is float and math.isnan(value) else value


class Distinct(Aggregate):
    """The number of different values."""

    initial = _Prefix({}, 0)

    def add(self, state: _Prefix, value: Any) -> _Prefix:
        found = _distinct(self.of(value))
        if state.values.get(found, state.count) < state.count:
            return state
        values = state.values if state.is_newest else _positions(state.listed())
        values[copied(found)] = state.count
        return _Prefix(values, _both(state.size, _size(found)))

    def merge(self, state: _Prefix, other: _Prefix) -> _Prefix:
        return _Prefix(_positions(state.listed() + other.listed()), _both(state.size, other.size))

    def result(self, state: _Prefix) -> int:
        return state.count

    def packed(self, state: _Prefix) -> list[Any]:
        return sorted(state.listed(), key=repr)

    def unpacked(self, packed: list[Any]) -> _Prefix:
        values = _positions(_distinct(plain_json.hashable(each)) for each in packed)
        return _Prefix(values, _size(list(values)))

    def bound(self, state: _Prefix) -> int | None:
        return state.size


class Collect(Aggregate):
    """All values, as a list in the order of arrival. Merged sessions and sliding windows may have another order."""

    initial = _Prefix([], 0)

    def add(self, state: _Prefix, value: Any) -> _Prefix:
        found = copied(self.of(value))
        values = state.values if state.is_newest else state.listed()
        values.append(found)
        return _Prefix(values, _both(state.size, _size(found)))

    def merge(self, state: _Prefix, other: _Prefix) -> _Prefix:
        return _Prefix(state.listed() + other.listed(), _both(state.size, other.size))

    def result(self, state: _Prefix) -> list[Any]:
        return list(copied_all(state.listed()))

    def packed(self, state: _Prefix) -> list[Any]:
        return state.listed()

    def unpacked(self, packed: list[Any]) -> _Prefix:
        return _Prefix(packed, _size(packed))

    def bound(self, state: _Prefix) -> int | None:
        return state.size


class Top(Aggregate):
    """The ``n`` largest values, largest first. ``Top(3, "price")`` lists prices, ``Top(3, by="price")`` whole values.

    Values of equal rank have the order of ``Collect``. With ``ties``, all that tie with the ``n``-th are kept too.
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
        """Return the ``n`` (rank, value) pairs of highest rank, plus ties if wanted. A rank of None is skipped."""
        pairs = [pair for pair in ranked if pair[0] is not None]
        pairs.sort(key=lambda pair: _rank(pair[0]), reverse=True)  # keeps the order of equal ones
        rest = pairs[self._n :] if self._ties else []
        tied = [pair for pair in rest if _rank(pair[0]) == _rank(pairs[self._n - 1][0])]
        return (*pairs[: self._n], *tied)

    def add(self, state: tuple[Any, ...], value: Any) -> tuple[Any, ...]:
        found = self.of(value)
        return self.largest((*state, (found if self._by is None else self._by.of(value), found)))

    def merge(self, state: tuple[Any, ...], other: tuple[Any, ...]) -> tuple[Any, ...]:
        return self.largest((*state, *other))

    def result(self, state: tuple[Any, ...]) -> list[Any]:
        return [copied(value) for _, value in state]


def aggregates_fold(aggregates: Mapping[str, Aggregate]) -> Fold:
    """Combine named aggregates into one Fold, whose result is a dictionary with the same names. Raises ConfigError."""
    for name, aggregate in aggregates.items():
        if not isinstance(aggregate, Aggregate):
            raise ConfigError(f"{name} is {aggregate!r:.100}.", hint=f"Write {name}=Count(), for example.")
    if not aggregates:
        raise ConfigError("agg needs at least one aggregate.", hint="Write agg(name, n=Count()).")
    functions = tuple(aggregates.values())
    start = tuple(function.initial for function in functions)

    def add(state: tuple[Any, ...] | None, value: Any) -> tuple[Any, ...]:
        return tuple([function.add(each, value) for function, each in zip(functions, state or start, strict=True)])

    def merge(state: tuple[Any, ...], other: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple([function.merge(one, two) for function, one, two in zip(functions, state, other, strict=True)])

    def result(state: tuple[Any, ...]) -> dict[str, Any]:
        return {name: function.result(each) for (name, function), each in zip(aggregates.items(), state, strict=True)}

    names = (f"{name}={type(aggregate).__name__}" for name, aggregate in aggregates.items())
    fold = Fold(add, merge, _codec(functions), result, name=f"agg {', '.join(names)}", result_codec=ExactCodec(dict))
    commutes = all(type(function) in (Count, Sum, Mean, Min, Max) for function in functions)
    return fold._replace(arguments=tuple(map(_argument, functions)), commutes=commutes)


def _argument(aggregate: Aggregate) -> str:
    field = getattr(aggregate, "_field", None)  # a subclass may have none
    name = field if isinstance(field, str) else ""
    return f"the top {aggregate._n} {name}".strip() if isinstance(aggregate, Top) else name


def _codec(functions: tuple[Aggregate, ...]) -> Bounded:
    codec = ExactCodec(list)

    def encode(state: tuple[Any, ...]) -> bytes:
        return codec.encode([function.packed(each) for function, each in zip(functions, state, strict=True)])

    def decode(data: bytes) -> tuple[Any, ...]:
        return tuple([function.unpacked(each) for function, each in zip(functions, codec.decode(data), strict=True)])

    def bound(state: tuple[Any, ...]) -> int | None:
        total = 0
        for function, each in zip(functions, state, strict=True):
            if (size := function.bound(each)) is None:
                return None
            total += size + NUMBER_BYTES
        return total

    return Bounded(encode, decode, bound)
