"""The names of the two ends of a log, as users write them. Kafka's users expect other names than Ottla's commands."""

from typing import TypeVar

from .offsets import EARLIEST, LATEST

T = TypeVar("T")

_ENDS = {"start": EARLIEST, "earliest": EARLIEST, "end": LATEST, "latest": LATEST}


def with_plain_end(position: T) -> T | str:
    """Return "earliest" for "start" and "earliest", "latest" for "end" and "latest", and any other position unchanged.

    The letter case does not matter.
    """
    return _ENDS.get(position.lower(), position) if isinstance(position, str) else position
