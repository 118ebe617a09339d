"""The notations of Debezium's numeric keys. 1.0 and 1.00 name one row, but may be in partitions without an order."""

from collections.abc import Iterable
from typing import NamedTuple


class Notation(NamedTuple):
    """How the numbers of a key are written. Keys can be equal only if they have the same ``digits``."""

    digits: str  # for each number, how many digits after the point it needs, or z for zero
    padding: str  # for each number, the characters that do not change its value


def _shortest(number: str) -> str:
    """Return the shortest notation of a number, such as 1.5 for 1.50, and 0 for -0."""
    if "." in number and "e" not in number and "E" not in number:
        number = number.rstrip("0").removesuffix(".")
    return "0" if number == "-0" else number


def notation_of(numbers: Iterable[str]) -> Notation:
    """Return the notation of a key's numbers."""
    digits, padding = [], []
    for number in numbers:
        short = _shortest(number)
        digits.append("z" if short == "0" else str(len(short.partition(".")[2])))
        padding.append(str(len(number) - len(short)))
    return Notation(",".join(digits), ",".join(padding))
