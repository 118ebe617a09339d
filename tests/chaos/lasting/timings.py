"""The durations of a probe's operations, in real or virtual time."""

import statistics
from collections.abc import Callable


class Timings:
    """An operation lasts from its first attempt to its success. One that is under way counts until now."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._ended: list[tuple[float, float]] = []
        self._began_s: float | None = now_s()

    def begin(self) -> None:
        if self._began_s is None:
            self._began_s = self._now_s()

    def succeed(self) -> None:
        assert self._began_s is not None
        self._ended.append((self._began_s, self._now_s()))
        self._began_s = None

    def has_succeeded(self, since_s: float) -> bool:
        """Return whether an operation has both begun and succeeded since then."""
        return bool(self._ended) and self._ended[-1][0] >= since_s

    def waiting_s(self) -> float:
        began_s = self._began_s
        return 0.0 if began_s is None else self._now_s() - began_s

    def longest_s(self, since_s: float) -> float:
        return max(self._durations_s(since_s))

    def median_s(self, since_s: float) -> float:
        return statistics.median(self._durations_s(since_s))

    def _durations_s(self, since_s: float) -> list[float]:
        if self._began_s is None:  # a probe without work, such as a consumer without records, keeps its last duration
            since_s = min(since_s, self._ended[-1][1])
        ended = [ended_s - began_s for began_s, ended_s in self._ended if ended_s >= since_s]
        return ended if self._began_s is None else [*ended, self.waiting_s()]
