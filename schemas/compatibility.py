"""Schema compatibility levels: which earlier versions a new schema is compared with, and in which direction."""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from .model import Break, Direction

LEVELS = (
    "NONE",
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
)
DEFAULT = "BACKWARD"


class CompatibilityResult(NamedTuple):
    """The incompatibilities of a new schema with one registered version.

    ``reads_old`` is true if the new schema cannot read that version's records, and false for the reverse.
    """

    version: int
    reads_old: bool
    breaks: list[Break]


def compare[SchemaT](
    level: str,
    new: SchemaT,
    versions: Sequence[tuple[int, SchemaT]],
    breaks: Callable[[SchemaT, SchemaT, Direction], list[Break]],
    lenient: bool = False,
) -> Iterable[CompatibilityResult]:
    """Yield the conflicts of ``new`` with the versions that ``level`` covers. ``versions`` has the newest last.

    ``breaks`` compares a reader's schema with a writer's. For ``lenient``, see model.Direction.
    """
    direction, _, scope = level.partition("_")
    backward, forward = Direction(reads_old=True, lenient=lenient), Direction(reads_old=False, lenient=lenient)
    for number, old in reversed(versions if scope else versions[-1:]):
        if direction in ("BACKWARD", "FULL") and (found := breaks(new, old, backward)):
            yield CompatibilityResult(number, reads_old=True, breaks=found)
        if direction in ("FORWARD", "FULL") and (found := breaks(old, new, forward)):
            yield CompatibilityResult(number, reads_old=False, breaks=found)
