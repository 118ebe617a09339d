"""The words that users may write for the start and the end of a log, such as "start" and Kafka's "earliest"."""

from .offsets import EARLIEST, LATEST

_ENDS = {"start": EARLIEST, "earliest": EARLIEST, "end": LATEST, "latest": LATEST}


def with_plain_end[T](position: T) -> T | str:
    """Normalize "start" to "earliest" and "end" to "latest", ignoring letter case. Other positions pass through."""
    return _ENDS.get(position.lower(), position) if isinstance(position, str) else position
