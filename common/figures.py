"""A figure that Ottla shows is exact, a bound, or unknown. This module has its type, its wording and its JSON form."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Literal

from .messages import counted

Bound = Literal["exact", "at-least", "at-most", "unknown"]
"""How a figure relates to the true number."""


@dataclass(frozen=True, slots=True)
class Figure:
    """A count, and how it relates to the true number. Use the functions below to make one."""

    value: int | None
    bound: Bound
    # Invariant: ``value`` is None if and only if ``bound`` is "unknown".

    def text(self, noun: str = "") -> str:
        """Return the figure in words: ``at least 1,200``, or with a noun ``an unknown number of records``."""
        if self.value is None:
            return f"an unknown number of {noun}s" if noun else "unknown"
        amount = counted(self.value, noun) if noun else f"{self.value:,}"
        return amount if self.bound == "exact" else f"{self.bound.replace('-', ' ')} {amount}"

    def fields(self, name: str) -> dict[str, Any]:
        """Return the figure's JSON fields: ``name`` is the number or null, and ``name_bound`` its bound."""
        return {name: self.value, f"{name}_bound": self.bound}

    @property
    def exact_value(self) -> int | None:
        """The number if it is exact. A metric or a chart has no sample otherwise."""
        return self.value if self.bound == "exact" else None


UNKNOWN = Figure(None, "unknown")


def exact(value: int | None) -> Figure:
    """Return an exact figure, or UNKNOWN for None."""
    return UNKNOWN if value is None else Figure(value, "exact")


def at_least(value: int) -> Figure:
    """Return a lower bound. "At least 0" says nothing, so it is UNKNOWN."""
    return Figure(value, "at-least") if value else UNKNOWN


def at_most(value: int) -> Figure:
    """Return an upper bound. "At most 0" is exact."""
    return Figure(value, "at-most") if value else exact(0)


def figure_of(value: int | None, bound: Bound) -> Figure:
    """Return the figure that a message or a JSON document has in two fields."""
    if value is None or bound == "unknown":
        return UNKNOWN
    return {"exact": exact, "at-least": at_least, "at-most": at_most}[bound](value)


def sum_of(figures: Iterable[Figure]) -> Figure:
    """Add up figures. If some may be higher and others lower, the sum is at least that of the certain parts."""
    parts = list(figures)
    if any(each.bound in ("at-least", "unknown") for each in parts):
        return at_least(sum(each.value or 0 for each in parts if each.bound != "at-most"))
    total = sum(each.value or 0 for each in parts)
    return at_most(total) if any(each.bound == "at-most" for each in parts) else exact(total)
