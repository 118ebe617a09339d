"""How many records a task handles before others get a turn."""

from collections.abc import Callable

TURN_S = 0.02
"""How long a turn should take. Heartbeats, commits and other tasks wait for its end."""
RECORDS_MAX = 5_000


class BatchSizer:
    """Measures a task, and finds the number of records for its next turn. ``clock`` returns seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.records = 1
        self._clock = clock
        self._began_s = 0.0

    def begin(self) -> None:
        """Begin a turn."""
        self._began_s = self._clock()

    def end(self, records: int) -> None:
        """End a turn in which so many records were handled."""
        seconds = self._clock() - self._began_s
        wanted = RECORDS_MAX if seconds == 0 else int(records * TURN_S / seconds)
        self.records = max(1, min(wanted, 4 * self.records, RECORDS_MAX))
