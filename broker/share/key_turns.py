"""Decides which key of one share partition gets the next delivery. No I/O.

Each key with unfinished jobs has a ``Key``, and all jobs without a key share one. A key is *in line* if its next job
may be delivered now. The next turn goes to the key in line that has the fewest running jobs, and among those to the one
that has waited longest. So keys share the workers evenly, however long their jobs take.

| a key is out of line while                   | and returns when                      | also without a key |
|----------------------------------------------|---------------------------------------|--------------------|
| it has no job that is due                    | a job is scanned, or a delay ends     | yes                |
| its next job is parked and not cached        | a ``ParkedScan`` finds it             | yes                |
| too many of its jobs wait for a retry        | one of those is due                   | yes                |
| its limit of running jobs is reached         | one of them ends                      | no                 |
| in an ordered queue, an earlier job is aside | that job is due, or dead              | no                 |
| it has used its rate, or is postponed        | its time comes                        | no                 |
| it is paused                                 | the configs change                    | no                 |

An ordered queue has the limit of one running job. A later job may be the running one if it was locked when the queue
became ordered, or when an earlier one was revived.

Only postponements are stored. The rest follows from the log and the states of the jobs, so a new leader scans again.

Invariant: each unfinished job that the scan has passed, unless it is in a delay bucket, is either ``running``,
``ready``, ``aside`` or parked in its key, once ``InFlightRecords.count_keys`` has been called.
"""

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Iterable
from heapq import heappop, heappush, nsmallest
from itertools import count
from math import inf

from ottla.log.model import Offset

from ..peers.coordinator_messages import StateBatch, StoredState
from .limits import KeyLimits
from .parked_keys import KeyName, ParkedKeys
from .record_states import OUT_OF_LINE, Key, add_range, take_range

READY_MAX = 10_000
"""With so many ranges of ready jobs in a partition, or jobs aside, a key is parked as soon as it has a second job."""
KEY_READY_MAX = 2_000
"""A key with so many jobs is parked. Without a key, only the gaps count, since adjacent jobs cost no memory."""
ASIDE_MAX, ASIDE_SHARE = 40_000, 8
"""A key may set aside this share of what all keys have left of the maximum, and always one job.

So one failing key stops at 4,444 jobs, and each of 1,000 such keys at 40. The jobs without a key may use all that is
left, which is 20,000 if they are alone.
"""
BURST_MS = 50
"""A key's rate may catch up on so much unused time, because timers and fetches come late."""


class KeyTurns:
    """The keys of a share partition, and the line in which they take turns.

    A method that changes a key leaves it to the caller to call ``update``, unless it says otherwise.
    """

    def __init__(self, limits: KeyLimits) -> None:
        self.all: dict[KeyName, Key] = {}
        self.parked = ParkedKeys(lambda name: self.update(self.get(name)))
        self.limits = limits
        self.now_ms = 0
        self.in_line = 0
        self.waiting = 0  # the ready jobs of all keys
        self.ranges = 0  # and their ranges
        self.aside = 0
        self.postponed: dict[KeyName, int] = {}  # until when
        self.changed: dict[KeyName, None] = {}  # the postponements since the last write
        self.timers: list[tuple[float, int, KeyName]] = []  # a heap of the times at which keys may return to the line
        self._timed: dict[KeyName, float] = {}  # the latest entry of each key in it
        self._next_ms: dict[KeyName, float] = {}  # from when the rate allows a key's next job
        self._line: dict[int, OrderedDict[Key, None]] = {}  # by place; none of these is empty
        self._numbers = count()

    def get(self, name: KeyName) -> Key:
        key = self.all.get(name)
        if key is None:
            key = self.all[name] = Key(name)
        return key

    def configure(self, limits: KeyLimits) -> None:
        if limits.rate != self.limits.rate:
            latest_ms = self.now_ms + 1000 / limits.rate if limits.rate else 0
            self._next_ms = {name: min(time_ms, latest_ms) for name, time_ms in self._next_ms.items()}
        self.limits = limits
        for key in list(self.all.values()):
            self.update(key)

    def forget_jobs(self) -> None:
        """Forget all jobs that are not parked, before the log is scanned again."""
        self.all, self._line = {}, {}
        self.in_line = self.waiting = self.ranges = self.aside = 0
        for name in (*self.parked.all, *self.postponed, *self._next_ms):
            self.update(self.get(name))

    # --- the line ----------------------------------------------------------------------------------------------------

    @property
    def least_running(self) -> int:
        """The number of running jobs of the key whose turn it is. 0 if there is none, or for the jobs without a key."""
        if not self._line or (self.in_line == 1 and self.next.name is None):
            return 0
        return min(self._line)

    @property
    def is_quiet(self) -> bool:
        """Whether no key is in line, and every key would get a new job at once."""
        limits = self.limits
        is_limited = limits.running_max or limits.rate or limits.paused or self.postponed or self._next_ms
        return not (self.in_line or self.parked.size or is_limited) and self.aside < ASIDE_MAX // (ASIDE_SHARE + 1)

    @property
    def next(self) -> Key:
        """The key whose turn it is. Only valid if one is in line."""
        return next(iter(self._line[min(self._line)]))

    def update(self, key: Key) -> None:
        """Put a key that has changed into its place in the line, or take it out, or forget it if nothing is left."""
        if key.last:
            self._release_last(key)
        rests = bool(self.postponed or self._next_ms) and self._rests(key.name)
        place = key.running if (key.waiting or self.parked.all) and not rests and self._may_run(key) else OUT_OF_LINE
        if place != key.place:
            if key.place != OUT_OF_LINE:
                keys = self._line[key.place]
                del keys[key]
                self.in_line -= 1
                if not keys:
                    del self._line[key.place]
            if place != OUT_OF_LINE:
                if place not in self._line:
                    self._line[place] = OrderedDict()
                self._line[place][key] = None
                self.in_line += 1
            key.place = place
        if not (key.running or key.waiting or key.aside or rests or key.name in self.parked.all):
            self.all.pop(key.name, None)

    def _may_run(self, key: Key) -> bool:
        if (first := self.next_offset(key)) is None:
            return False
        if key.name is None:
            return len(key.aside) < max(1, ASIDE_MAX - self.aside)
        limits = self.limits
        if limits.running_max and key.running >= limits.running_max:
            return False
        if key.aside and limits.ordered:
            if key.aside[0] < first:
                return False
        elif key.aside and self._has_too_many_aside(key):
            return False
        return key.name not in limits.paused and not (key.running and self.aside >= 1.5 * ASIDE_MAX)

    def _has_too_many_aside(self, key: Key) -> bool:
        return len(key.aside) >= (ASIDE_MAX - self.aside) // ASIDE_SHARE

    def next_offset(self, key: Key) -> int | None:
        """Return the lowest offset of a key's ready and parked jobs. None if there is none, or it is not cached."""
        parked = self.parked.all.get(key.name)
        if key.waiting and (parked is None or key.ready[0] < parked.first):
            return key.ready[0]
        return parked.first if parked is not None and parked.cached else None

    def room(self, key: Key, most: int) -> int:
        """Return how many jobs, up to ``most``, a key that is alone in line may get in one turn."""
        if key.name is not None and self.aside >= 1.5 * ASIDE_MAX:
            return 1
        if key.name is not None and self.limits.running_max:
            most = min(most, self.limits.running_max - key.running)
        if key.name is not None and self.limits.rate:
            most = min(most, 1 + int((self.now_ms - self._rate_ms(key.name)) * self.limits.rate / 1000))
        return max(1, most)  # the clock may have been set back since the key entered the line

    def reason(self, key: Key) -> str:
        """Return why a key gets no jobs although workers may be free, or "" if it does. See ``BlockingKey``."""
        limits, name = self.limits, key.name
        reasons = {
            "paused": name in limits.paused,
            "postponed": name in self.postponed,
            "ordered": name is not None and limits.ordered and (key.running or key.aside),
            "concurrency": name is not None and 0 < limits.running_max <= key.running,
            "rate": self._next_ms.get(name, 0.0) > self.now_ms,
            "retries": key.aside and key.place == OUT_OF_LINE and self.next_offset(key) is not None,
        }
        return next((reason for reason, applies in reasons.items() if applies), "")

    def to_front(self, keys: Iterable[Key]) -> None:
        """Put keys whose turns were undone back at the front of their places, each one before the previous one."""
        for key in keys:
            if key.place != OUT_OF_LINE:
                self._line[key.place].move_to_end(key, last=False)

    def first_in_line(self) -> list[int]:
        """Return the lowest offset that a key in line offers, as a list that is empty if there is none."""
        firsts = (self.next_offset(key) for keys in self._line.values() for key in keys)
        return nsmallest(1, (first for first in firsts if first is not None))

    def upcoming(self, first: int, last: int, total: int) -> list[int]:
        """Return the next jobs of keys from ``first`` to ``last``, as their share of ``total`` jobs for all keys."""
        if len(self.all) > 10 * (last - first):  # the search would cost more than reading these jobs again
            return []
        share, found = max(1, total // max(1, len(self.all))), list[int]()
        for key in self.all.values():
            parked = self.parked.all.get(key.name)
            left = share
            for ranges in (key.ready,) if parked is None else (key.ready, parked.cached):
                for at in range(0, len(ranges), 2):
                    if left <= 0 or ranges[at] > last:
                        break
                    end = min(ranges[at + 1], ranges[at] + left)
                    left -= end - ranges[at]
                    found += range(max(first, ranges[at]), min(last + 1, end))
        return found

    # --- jobs --------------------------------------------------------------------------------------------------------

    def is_crowded(self, key: Key, first: int) -> bool:
        """Return whether a key that is not parked has so many jobs that its new job at ``first`` should be parked."""
        if self.limits.ordered and key.name is not None and key.aside:
            return len(key.aside) + key.waiting >= KEY_READY_MAX or self.aside + self.ranges >= READY_MAX
        if not key.waiting:
            return False
        if (len(key.ready) // 2 if key.name is None else key.waiting) >= KEY_READY_MAX:
            return True
        return self.ranges >= READY_MAX and key.ready[-1] != first

    def is_supplied(self, name: KeyName) -> bool:
        """Return whether a key needs no further ready jobs now, because it has enough or gets no deliveries."""
        if name in self.limits.paused or name in self.postponed:
            return True
        key = self.all.get(name)
        return key is not None and key.waiting >= (1 if self.ranges >= READY_MAX else KEY_READY_MAX)

    def add(self, key: Key, first: int, end: int) -> None:
        """Make the jobs from ``first`` to ``end`` (exclusive) ready, and update the key."""
        self.ranges += add_range(key.ready, first, end)
        key.waiting += end - first
        self.waiting += end - first
        if key.place != key.running:
            self.update(key)

    def take(self, key: Key, most: int) -> tuple[int, int]:
        """Remove up to ``most`` adjacent jobs from the front of ``ready``. Returns their first offset and their end."""
        before = len(key.ready)
        first, end = take_range(key.ready, most)
        self.ranges -= (before - len(key.ready)) >> 1
        key.waiting -= end - first
        self.waiting -= end - first
        return first, end

    def begin(self, key: Key, jobs: int) -> None:
        """Count so many more jobs of a key as running, and against its rate, and update it. Negative undoes that."""
        key.running += jobs
        if self.limits.rate and key.name is not None:
            self._next_ms[key.name] = self._rate_ms(key.name) + jobs * 1000 / self.limits.rate
        self.update(key)

    def set_aside(self, key: Key, offset: int) -> None:
        """Add a delayed or archiving job, and update the key."""
        insort(key.aside, offset)
        self.aside += 1
        self.update(key)

    def add_last(self, key: Key, offset: int, end: int) -> None:
        """Let a job that is aside, and now due, follow the key's other jobs below ``end``.

        This is for a job that has postponed its key. It may be the only one that fails, and if it came first after
        each postponement, the others would never run.
        """
        if not key.last:
            key.last, key.last_behind = [], end
        key.last.append(offset)

    def _release_last(self, key: Key) -> None:
        parked = self.parked.all.get(key.name)
        first = min(key.ready[0] if key.waiting else inf, inf if parked is None else parked.first)
        if first >= key.last_behind or self._has_too_many_aside(key):
            offsets, key.last = key.last or (), None
            for offset in offsets:
                self.end_aside(key, offset)
                self.add(key, offset, offset + 1)

    def end_aside(self, key: Key, offset: int) -> None:
        del key.aside[bisect_left(key.aside, offset)]
        self.aside -= 1

    # --- time --------------------------------------------------------------------------------------------------------

    def _rate_ms(self, name: KeyName) -> float:
        return max(self._next_ms.get(name, 0.0), self.now_ms - BURST_MS)

    def _rests(self, name: KeyName) -> bool:
        """Return whether a key must wait for its rate or its postponement. A timer ends each of these."""
        until_ms = max(self._next_ms.get(name, 0.0), self.postponed.get(name, 0))
        # The time for the rate is kept until it can no longer make a difference.
        wake_ms = until_ms if until_ms > self.now_ms else self.now_ms + BURST_MS
        if until_ms and self._timed.get(name, inf) > wake_ms:
            self._timed[name] = wake_ms
            heappush(self.timers, (wake_ms, next(self._numbers), name))
        return until_ms > self.now_ms

    def postpone(self, key: Key, until_ms: int) -> None:
        """Deliver no job of a key before this time. An earlier postponement is never shortened."""
        if key.name is not None and until_ms > max(self.now_ms, self.postponed.get(key.name, 0)):
            self.postponed[key.name] = until_ms
            self.changed[key.name] = None

    def wake(self, now_ms: int) -> None:
        """Set the time, and return the keys whose time has come to the line."""
        self.now_ms = now_ms
        while self.timers and self.timers[0][0] <= now_ms:
            time_ms, _, name = heappop(self.timers)
            if self._timed.get(name) != time_ms:
                continue
            del self._timed[name]
            if self.postponed.get(name, inf) <= now_ms:
                del self.postponed[name]
                self.changed[name] = None
            if self._next_ms.get(name, inf) <= now_ms - BURST_MS:
                del self._next_ms[name]
            self.update(self.get(name))

    # --- the stored state --------------------------------------------------------------------------------------------

    @property
    def is_changed(self) -> bool:
        return bool(self.changed or self.parked.changed)

    def write(self) -> list[StateBatch]:
        """Return the changes of parked and postponed keys since the last call. A count of 0 deletes an entry."""
        changed, self.changed = self.changed, {}
        postponed = [
            StateBatch(
                Offset(0),
                Offset(0),
                StoredState.POSTPONED_KEY,
                0,
                not_before_ms=self.postponed.get(name, 0),
                key=name,
                count=int(name in self.postponed),
            )
            for name in changed
        ]
        return self.parked.write() + postponed

    def restore(self, stored: StateBatch, cut: Offset | None) -> None:
        """Add a stored entry of a key, without its jobs from ``cut`` on."""
        if stored.state is StoredState.PARKED_KEY:
            self.parked.restore(stored, cut)
        else:
            self.postponed[stored.key] = stored.not_before_ms
        self.update(self.get(stored.key))
