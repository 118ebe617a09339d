"""Recognizes copies of a voter's data directory: an old one, or one that runs beside the original. Pure."""

from dataclasses import dataclass
from typing import NamedTuple

TWIN_SILENT_S = 5.0
"""A process counts as ended if it has not connected for so long. One that is refused connects every second."""
RUNS_KEPT = 8


class Acknowledged(NamedTuple):
    """A voter has told its leader in ``term`` that an entry, and all before it, are on its disk."""

    term: int
    entry_index: int
    entry_term: int


@dataclass(slots=True)
class _Run:
    """The handshakes of one process. It was alive at some moment during each of them."""

    first_ended: float
    last_began: float
    last_ended: float
    has_twin: bool = False


class DuplicateNodeDetector:
    """Finds two processes that run as one node. Times are monotonic seconds, given by the caller.

    A process that ends never speaks again. So if one speaks before and after another one, both run.
    """

    def __init__(self) -> None:
        self._runs: dict[int, dict[str, _Run]] = {}  # by node and incarnation; the last one has spoken last

    def has_twin(self, node_id: int, incarnation: str, began: float, ended: float) -> bool:
        """Note a complete handshake. Returns whether another process runs as the same node now."""
        runs = self._runs.setdefault(node_id, {})
        run = runs.pop(incarnation, None) or _Run(ended, began, ended)
        run.last_began, run.last_ended = began, ended
        for other in runs.values():
            if run.first_ended < other.last_began and other.last_ended < began:
                run.has_twin = other.has_twin = True
        both_run = any(other.has_twin and ended - other.last_ended < TWIN_SILENT_S for other in runs.values())
        runs[incarnation] = run
        if len(runs) > RUNS_KEPT:
            del runs[next(iter(runs))]
        return run.has_twin and both_run
