"""The order of the records (jobs) with equal keys in one share partition of an ordered queue. No I/O.

Each key has its unfinished jobs in the order of their offsets. The first one may be acquired, and the others are
*blocked*. Nothing of this is stored: it follows from the log and the states of the jobs, so a new leader scans again.

Usually only a key's first job is ever locked. A later one *overtakes* it if it was locked when the queue became
ordered, or when the first was revived from the dead letters. The first job then waits until that lock has ended.
"""

from array import array
from collections import Counter
from collections.abc import Callable
from hashlib import blake2b
from heapq import nlargest

from ottla.log.model import Offset
from ottla.protocol.jobs import KEY_BYTES_SHOWN

_Key = bytes | int
"""A record's key, a bounded form of a long one, or the offset of a job without a key."""


class KeyOrder:
    """Tracks an ordered queue's unfinished jobs by key, so that jobs with equal keys run one at a time.

    A blocked job takes eight bytes of memory.
    """

    def __init__(self) -> None:
        self.blocked = 0
        self._jobs: dict[_Key, array[int]] = {}
        self._first: dict[int, _Key] = {}  # Invariant: it has exactly the first offset of each entry of ``_jobs``.
        self._overtaking: dict[int, _Key] = {}
        self._overtaken: Counter[_Key] = Counter()

    def add(self, offset: Offset, key: bytes | None, *, is_locked: bool) -> bool:
        """Add a job, in offset order. Returns True unless an earlier unfinished job with its key blocks it."""
        name: _Key = offset if key is None else key
        if key is not None and len(key) > KEY_BYTES_SHOWN:
            name = key[:KEY_BYTES_SHOWN] + blake2b(key, digest_size=16).digest()
        jobs = self._jobs.get(name)
        if jobs is None:
            self._jobs[name], self._first[offset] = array("q", (offset,)), name
            return True
        if key is None:  # it has left its delay bucket before the scan reached it
            return True
        jobs.append(offset)
        self.blocked += 1
        if is_locked:
            self._overtaking[offset] = name
            self._overtaken[name] += 1
        return False

    def may_acquire(self, offset: Offset) -> bool:
        """Return whether a job is the oldest unfinished one with its key, and no later job with that key is locked."""
        return offset in self._first and self._first[offset] not in self._overtaken

    def unlock(self, offset: Offset) -> Offset | None:
        """Record that a job's lock has ended. If the job had overtaken its key's first job, return the latter."""
        name = self._overtaking.pop(offset, None)
        if name is None:
            return None
        self._overtaken[name] -= 1
        if not self._overtaken[name]:
            del self._overtaken[name]
        return Offset(self._jobs[name][0]) if name in self._jobs else None

    def finish(self, offset: Offset, is_finished: Callable[[Offset], bool]) -> Offset | None:
        """Record that a job is done or dead. Returns the next job with the same key, if this unblocks one."""
        name = self._first.pop(offset, None)
        if name is None:
            return None
        jobs = self._jobs[name]
        del jobs[0]
        while jobs:
            self.blocked -= 1
            if not is_finished(Offset(jobs[0])):
                self._first[jobs[0]] = name
                return Offset(jobs[0])
            del jobs[0]
        del self._jobs[name]
        return None

    def longest(self, count: int) -> list[tuple[bytes, Offset, int]]:
        """Return the ``count`` keys with the most blocked jobs, as (key prefix, first job's offset, blocked jobs)."""
        keys = nlargest(count, self._jobs.items(), key=lambda item: len(item[1]))
        return [
            (name[:KEY_BYTES_SHOWN], Offset(jobs[0]), len(jobs) - 1)
            for name, jobs in keys
            if isinstance(name, bytes) and len(jobs) > 1
        ]
