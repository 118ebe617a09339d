"""The figures of grouped tables, from which a value can be subtracted without a trace.

A sum is kept as an exact fraction and rounded only for the result. Next to it are the numbers of values of each kind:
their type, for a Decimal also its exponent, and infinity and NaN, which are not part of the fraction.
"""

import math
from datetime import timedelta
from decimal import MAX_PREC, Context, Decimal
from fractions import Fraction
from numbers import Integral
from typing import Any

from ottla.client import ConfigError

from ..aggregates import Aggregate, Count, Mean, Sum

MAX_DIGITS = 1000
"""The most digits of a Decimal before and after its point. It limits the size of an exact sum."""
_MICROSECOND = timedelta(microseconds=1)
_EXACT = Context(prec=MAX_PREC)
_NOT_FINITE = "inf", "-inf", "nan"

Total = tuple[int | Fraction, dict[str, int]]
"""The sum of the finite values, and the number of values of each kind, such as "int", "float inf" or "Decimal -2"."""


def _term(value: Any) -> tuple[int | Fraction, str]:
    """Return what a value adds to the exact sum, and its kind."""
    if isinstance(value, Integral):
        return int(value), "int"
    if isinstance(value, float):
        return (Fraction(value), "float") if math.isfinite(value) else (0, f"float {float(value)}")
    if isinstance(value, Decimal):
        if not value.is_finite():
            return 0, f"Decimal {'nan' if value.is_nan() else float(value)}"
        exponent = int(value.as_tuple().exponent)
        if exponent < -MAX_DIGITS or value.adjusted() >= MAX_DIGITS:
            raise ValueError(f"{value!r:.100} has more than {MAX_DIGITS} digits before or after its point")
        return Fraction(value), f"Decimal {exponent}"
    if isinstance(value, timedelta):
        return value // _MICROSECOND, "timedelta"
    if isinstance(value, Fraction):
        return value, "Fraction"
    raise TypeError(f"{value!r:.100} is not an int, float, Decimal, Fraction or timedelta")


def _type_of(kinds: dict[str, int]) -> str:
    """Return the type of a sum. Raises TypeError for types that Python does not add."""
    types = {kind.partition(" ")[0] for kind in kinds}
    for widest, others in (("int", ()), ("Fraction", ("int",)), ("float", ("int", "Fraction")), ("Decimal", ("int",))):
        if types <= {widest, *others}:
            return widest
    if types != {"timedelta"}:
        raise TypeError(f"{' and '.join(sorted(types))} cannot be added")
    return "timedelta"


def _quotient(state: Total, divisor: int | None) -> Any:
    """Return a sum, or that divided by a number, in the type of its values."""
    total, kinds = state
    name = _type_of(kinds)
    details = {kind.partition(" ")[2] for kind in kinds} - {""}
    if special := details.intersection(_NOT_FINITE):
        text = special.pop() if len(special) == 1 else "nan"
        return Decimal(text) if name == "Decimal" else float(text)
    if name == "Decimal":
        exponent = min(0, *map(int, details))
        exact = Decimal(round(total * 10**-exponent)).scaleb(exponent, _EXACT)
        return exact if divisor is None else exact / divisor
    quotient = Fraction(total, divisor or 1)
    if name == "timedelta":
        return round(quotient) * _MICROSECOND
    if name == "Fraction":
        return quotient
    if name == "int" and divisor is None:
        return int(total)
    try:
        return float(quotient)
    except OverflowError:
        return math.inf if total > 0 else -math.inf


class ReversibleCount(Count):
    """The number of members of a group."""

    def subtract(self, state: int, value: Any) -> int:
        """Return the state without a value that was added."""
        return state - 1


class ReversibleSum(Aggregate):
    """The exact form of a Sum or Mean."""

    initial: Total = 0, {}

    def __init__(self, figure: Aggregate) -> None:
        super().__init__()
        self._figure = figure

    def add(self, state: Total, value: Any) -> Total:
        """See Aggregate.add."""
        return self._with(state, value, 1)

    def subtract(self, state: Total, value: Any) -> Total:
        """Return the state without a value that was added."""
        return self._with(state, value, -1)

    def _with(self, state: Total, value: Any, sign: int) -> Total:
        found = self._figure.of(value)
        if found is None:
            return state
        term, kind = _term(found)
        return self.merge(state, (sign * term, {kind: sign}))

    def merge(self, state: Total, other: Total) -> Total:
        """See Aggregate.merge."""
        counts = state[1] | {kind: state[1].get(kind, 0) + count for kind, count in other[1].items()}
        total = state[0] + other[0]
        return int(total) if total.denominator == 1 else total, {kind: n for kind, n in counts.items() if n}

    def result(self, state: Total) -> Any:
        """See Aggregate.result."""
        if isinstance(self._figure, Sum):
            return _quotient(state, None)
        count = sum(state[1].values())
        return _quotient(state, count) if count else None

    def packed(self, state: Total) -> list[Any]:
        """See Aggregate.packed."""
        return list(state)

    def unpacked(self, packed: list[Any]) -> Total:
        """See Aggregate.unpacked."""
        return packed[0], packed[1]


def reversible(name: str, figure: Aggregate) -> ReversibleCount | ReversibleSum:
    """Return the form of a figure for a grouped table. Raises ConfigError if it has none."""
    if type(figure) is Count:
        return ReversibleCount()
    if type(figure) in (Sum, Mean):
        return ReversibleSum(figure)
    raise ConfigError(
        f"{name}={type(figure).__name__} cannot take back a value when the table changes.",
        hint="Use Count, Sum or Mean, or aggregate with a function that subtracts.",
    )
