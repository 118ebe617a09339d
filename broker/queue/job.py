"""A job, what can happen to it, and what workers get and the keeper stores of it."""

from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from ottla.log.model import Offset

from ..control.queue_messages import StateBatch


class RecordState(Enum):
    """The state of a job that is not finished."""

    AVAILABLE = "available"
    HELD = "held"
    DYING = "dying"


class AcknowledgeType(Enum):
    """A worker's answer about a job that it has taken."""

    ACK = "ack"
    RETRY = "retry"
    REJECT = "reject"
    RENEW = "renew"
    GIVE_BACK = "give_back"


@dataclass(slots=True, eq=False)
class InFlightRecord:
    """A job with a state of its own. One that nobody has taken yet needs no object; see also ``held_runs``.

    ``until_s`` is the end of its lock; None while the answer with the job is on its way. ``expiries`` is the number
    of its locks that have ended unsettled, perhaps because the job killed its worker. It is not stored.
    """

    taking: int = 0
    uncounted: int = 0
    stage: RecordState = RecordState.AVAILABLE
    not_before_ms: int = 0
    until_s: float | None = None
    member: str = ""
    reason: str = ""
    expiries: int = 0

    @property
    def attempts(self) -> int:
        """The number of takings that count."""
        return self.taking - self.uncounted


class AcquiredRange(NamedTuple):
    """Neighbouring jobs that a worker gets, with the same number of takings. ``attempt`` begins at 1.

    ``together`` is the most jobs that the worker should have at once with one of these, or 0 for any number.
    """

    first: Offset
    last: Offset
    taking: int
    attempt: int
    is_last: bool
    together: int = 0

    @property
    def size(self) -> int:
        """The number of jobs."""
        return self.last - self.first + 1

    def between(self, first: Offset, last: Offset) -> "AcquiredRange":
        """Return these of the jobs."""
        return AcquiredRange(first, last, *self[2:])

    def continues(self, before: "AcquiredRange") -> bool:
        """Return whether the jobs follow those of ``before`` and were taken as often."""
        return self.first == before.last + 1 and self[2:] == before[2:]


class StateUpdate(NamedTuple):
    """A write for the keeper. A repeated one has the same number."""

    number: int
    start: Offset
    jobs: tuple[StateBatch, ...]
    finished: int
