"""Messages for the user of a command: counts, sizes and lists in words, and printing them safely."""

import sys
from collections.abc import Iterable, Sequence

NAMES_MAX = 3


def visible(text: str) -> str:
    """Escape the unprintable characters in ``text``, so that a terminal does not interpret them."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else each.encode("unicode_escape").decode() for each in text)


def eprint(line: str) -> None:
    """Print a message for the user to standard error, with control characters escaped."""
    print("\n".join(map(visible, line.split("\n"))), file=sys.stderr, flush=True)


def counted(count: int, noun: str) -> str:
    """Return a count with its noun in singular or plural: ``1 member``, ``1,234 members``."""
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"


def show_bytes(size: float) -> str:
    """Return a number of bytes with a unit: ``1.5 KiB`` for 1536."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size < 1024:
            return f"{size:.0f} {unit}" if unit == "B" else f"{size:.1f} {unit}"
        size /= 1024
    return f"{size:.1f} TiB"


def show_duration(seconds: float, second: str = "s") -> str:
    """Format a duration in one unit, as in ``90 minutes`` or ``3 hours``. ``second`` is the label for seconds."""
    for unit, size in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * size:
            return f"{seconds / size:.0f} {unit}"
    return f"{seconds:.0f} {second}"


def some_of(names: Sequence[str], shown: int = NAMES_MAX) -> str:
    """Return the first names and the number of the others, as in ``a, b, c and 2 more``."""
    more = f" and {len(names) - shown:,} more" if len(names) > shown else ""
    return ", ".join(names[:shown]) + more


def each_of(names: Sequence[str]) -> str:
    """Return ``a`` for one name and ``each of a, b`` for several, so that a singular verb can follow."""
    return some_of(names) if len(names) == 1 else f"each of {some_of(names)}"


def print_warnings(warnings: Iterable[str]) -> None:
    """Print each warning of a change to stderr."""
    for warning in warnings:
        eprint(f"Warning: {warning}")
