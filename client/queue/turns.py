"""Lets the keys of a worker's prefetched jobs take turns, as the partition's leader does with those that it has.

Otherwise the job of a new key would wait behind everything that the worker has prefetched from another key's backlog.
"""

from collections import deque
from operator import attrgetter
from typing import Any

from .job import Job

KEYS_MAX = 2_000
"""With more keys than this, the earlier half is forgotten."""


class PrefetchTurns:
    """Keeps ``ready`` in the order of the topics' priorities, and then of the jobs' turns."""

    def __init__(self, ready: deque[Job[Any, Any]]) -> None:
        self._ready = ready
        self._last: dict[bytes | None, int] = {}  # the turn of each key's latest job

    def append(self, job: Job[Any, Any], key: bytes | None) -> None:
        """Add a job with this stored key. Its turn follows that of its key's last job, or else is the present one."""
        if not self._ready:
            self._last.clear()
        present = self._ready[0].turn if self._ready else 0
        turn = self._last.get(key, -1) + 1
        job.turn = self._last[key] = turn if turn > present else present
        self._ready.append(job)

    def sort(self) -> None:
        if len(self._last) < 2 or not self._ready:
            return
        jobs = sorted(self._ready, key=attrgetter("rank", "turn"))
        self._ready.clear()
        self._ready.extend(jobs)
        if len(self._last) > KEYS_MAX:
            self._last = {key: self._last[key] for key in list(self._last)[-KEYS_MAX // 2 :]}
