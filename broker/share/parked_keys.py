"""The jobs of one share partition that are parked with their keys. No I/O.

A key with a backlog would cost memory for each of its jobs, and a stored range for the finished jobs of other keys
between them. But the log already has the keys. So a *parked key* stores only a range of offsets, a time and a count:
its jobs are the records with that key in that range whose delivery time is ``latest_ms`` or earlier, or which have
none. They count as done in the ranges of finished jobs, which therefore merge. A job leaves when it is acquired, and
``first`` rises in the same write.

For example, the offsets 10 to 14 have the keys A, B, A, A and B, and A is parked from 12 on: (A, 12 to 13, 2 jobs).
When offset 12 is acquired, it becomes an ordinary held job, and the entry is (A, 13 to 13, 1 job).

The offsets of a key's next jobs are *cached*. A ``ParkedScan`` reads the log again when a cache is empty, and on its
way also fills the caches of other keys. The caches are not stored.

Invariants:

* No record that fits this definition was ever delivered, or is in a delay bucket. A job of the key that the scan has
  put elsewhere has a time of at least ``bound_ms``, which is above ``latest_ms``.
* ``cached`` has exactly the key's jobs from ``first`` to ``cached_end``, and ``first <= last``.
* ``size`` is exact, unless records were deleted from the log. It never decides which jobs there are.
"""

from array import array
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush, heapreplace
from itertools import count, repeat

from ottla.log.model import Offset

from ..peers.coordinator_messages import StateBatch, StoredState
from .record_states import add_range, take_range

CACHED_MAX = 200_000
"""The ranges of adjacent offsets that all keys of a partition cache together."""
KEY_CACHED_MIN, KEY_CACHED_MAX = 16, 2_000
SCAN_OFFSETS_MAX = 50_000
"""A scan ends after so many offsets, so that a key whose jobs are far apart holds up no other one."""
NO_BOUND = 2**63 - 1

KeyName = bytes | None
"""The result of ``key_name`` for a record's key, or None for the jobs without a key."""


@dataclass(slots=True, eq=False)
class ParkedKey:
    """``size`` jobs of a key. ``times`` has the delivery times of the cached ones that were not due when read."""

    name: KeyName
    first: int
    last: int
    cached_end: int
    size: int = 0
    latest_ms: int = 0
    bound_ms: int = NO_BOUND
    cached: array[int] = field(default_factory=lambda: array("q"))
    times: dict[int, int] = field(default_factory=dict)

    def stored(self) -> StateBatch:
        return StateBatch(
            Offset(self.first),
            Offset(self.last),
            StoredState.PARKED_KEY,
            0,
            not_before_ms=self.latest_ms,
            key=self.name,
            count=self.size,
            bound_ms=0 if self.bound_ms == NO_BOUND else self.bound_ms,
        )


class ParkedKeys:
    """The parked keys of a share partition. ``size`` is the number of their jobs.

    ``on_change`` is called with a key whose empty cache got a job, or which a scan found to have no more jobs.
    """

    def __init__(self, on_change: Callable[[KeyName], None]) -> None:
        self.size = 0
        self.all: dict[KeyName, ParkedKey] = {}
        self.changed: dict[KeyName, None] = {}  # since the last write
        self.empty: OrderedDict[ParkedKey, None] = OrderedDict()  # those without a cached job, in the order of need
        self._scan: ParkedScan | None = None
        self._on_change = on_change
        # A heap with a lower bound of each key's ``first``. An entry is outdated if its key is no longer parked.
        self._firsts: list[tuple[int, int, ParkedKey]] = []
        self._numbers = count()

    @property
    def first(self) -> Offset:
        """The lowest offset at which a job may be parked. Only valid if there is a parked key."""
        while True:
            first, number, parked = self._firsts[0]
            if not parked.size:
                heappop(self._firsts)
            elif first < parked.first:
                heapreplace(self._firsts, (parked.first, number, parked))
            else:
                return Offset(first)

    @property
    def end(self) -> Offset:
        """The offset after the last parked job, or 0."""
        return Offset(max((each.last + 1 for each in self.all.values()), default=0))

    def count_below(self, end: Offset) -> int:
        """Return the most jobs that may be below ``end``."""
        return sum(min(each.size, end - each.first) for each in self.all.values() if each.first < end)

    def _begin(self, parked: ParkedKey) -> None:
        if len(self._firsts) > 2 * len(self.all) + 100:
            self._firsts = [entry for entry in self._firsts if entry[2].size]
            heapify(self._firsts)
        self.all[parked.name] = parked
        heappush(self._firsts, (parked.first, next(self._numbers), parked))

    def add(self, name: KeyName, first: int, end: int, due_ms: int, now_ms: int) -> None:
        """Park the jobs from ``first`` to ``end`` (exclusive), which are scanned for the first time.

        While a key is parked, each of its jobs must be passed either to this method or to ``pass_over``.
        """
        parked = self.all.get(name)
        if parked is None:
            self._begin(parked := ParkedKey(name, first, first - 1, first))
        assert due_ms < parked.bound_ms
        if parked.cached_end > parked.last:
            self.cache(parked, first, end, due_ms, now_ms)
        parked.last, parked.latest_ms = end - 1, max(parked.latest_ms, due_ms)
        parked.size += end - first
        self.size += end - first
        self.changed[name] = None

    def pass_over(self, parked: ParkedKey, due_ms: int) -> None:
        """Record that a newly scanned job of a parked key is kept elsewhere."""
        assert due_ms > parked.latest_ms
        if due_ms < parked.bound_ms:
            parked.bound_ms = due_ms
            self.changed[parked.name] = None

    def cache(self, parked: ParkedKey, first: int, end: int, due_ms: int, now_ms: int) -> bool:
        """Cache the jobs that follow the key's cached ones. Returns False if there is no room for them."""
        room = max(KEY_CACHED_MIN, min(KEY_CACHED_MAX, CACHED_MAX // len(self.all)))
        if len(parked.cached) // 2 + len(parked.times) >= room:
            parked.cached_end = first
            return False
        if due_ms > now_ms:
            parked.times[first] = due_ms
        add_range(parked.cached, first, end)
        parked.cached_end = end
        if parked in self.empty:
            del self.empty[parked]
            parked.first = first
            self.changed[parked.name] = None
            self._on_change(parked.name)
        return True

    def take(self, parked: ParkedKey, most: int) -> tuple[int, int]:
        """Remove up to ``most`` adjacent jobs from the front of a cache. Returns their first offset and their end."""
        first, end = take_range(parked.cached, 1 if parked.times else most)
        parked.times.pop(first, None)
        self._shrink(parked, end - first)
        return first, end

    def _shrink(self, parked: ParkedKey, jobs: int) -> None:
        """Derive a key's stored fields from its cache, and delete it if it can have no more jobs."""
        parked.first = parked.cached[0] if parked.cached else parked.cached_end
        size = max(1, parked.size - jobs) if parked.first <= parked.last else 0
        self.size += size - parked.size
        parked.size = size
        self.changed[parked.name] = None
        if not size:
            del self.all[parked.name]
            self.empty.pop(parked, None)
        elif not parked.cached:
            self.empty[parked] = None

    def trim(self, log_start: Offset) -> int:
        """Drop the jobs below ``log_start``, and return their number, or an upper bound if they were not cached."""
        dropped = 0
        for parked in [each for each in self.all.values() if each.first < log_start]:
            self._scan, jobs = None, 0
            while parked.cached and parked.cached[0] < log_start:
                first, end = take_range(parked.cached, log_start - parked.cached[0])
                jobs += end - first
            parked.times = {offset: due_ms for offset, due_ms in parked.times.items() if offset >= log_start}
            unknown = max(0, min(parked.size - jobs, min(log_start, parked.last + 1) - parked.cached_end))
            dropped += jobs + unknown
            if unknown:  # the remaining jobs are estimated as evenly spread
                jobs += (parked.size - jobs) * (log_start - parked.cached_end) // (parked.last + 1 - parked.cached_end)
            parked.cached_end = max(parked.cached_end, log_start)
            self._shrink(parked, jobs)
        return dropped

    # --- filling the caches ------------------------------------------------------------------------------------------

    def scan(self) -> ParkedScan | None:
        """Return the scan that the caller should continue, or None if every key has a cached job."""
        if self._scan is None or not self._scan.may_scan_further:
            self._scan = None
            if self.empty:
                self.empty.move_to_end(parked := next(iter(self.empty)))
                self._scan = ParkedScan(self, parked)
        return self._scan

    def passed(self, parked: ParkedKey, end: int) -> None:
        """Record that a key has no further job below ``end`` than those in its cache."""
        if parked.size and end > parked.cached_end:
            parked.cached_end = end
            if not parked.cached:
                self._shrink(parked, 0)
                self._on_change(parked.name)

    # --- the stored state --------------------------------------------------------------------------------------------

    def write(self) -> list[StateBatch]:
        """Return the changes since the last call. An entry is stored under its key; a count of 0 deletes it."""
        changed, self.changed = self.changed, {}
        return [(self.all.get(name) or ParkedKey(name, 0, 0, 0)).stored() for name in changed]

    def restore(self, stored: StateBatch, cut: Offset | None) -> None:
        """Add a stored entry, without its part from ``cut`` on."""
        last = stored.last
        if cut is not None and last >= cut:
            self.changed[stored.key], last = None, Offset(cut - 1)
        if (size := min(stored.count, last + 1 - stored.first)) > 0:
            bound_ms = stored.bound_ms or NO_BOUND
            parked = ParkedKey(stored.key, stored.first, last, stored.first, size, stored.not_before_ms, bound_ms)
            self._begin(parked)
            self.size += size
            self.empty[parked] = None


class ParkedScan:
    """Reads the next jobs of the key ``needy`` from the log, as the ``ScanTarget`` of a ``ShareLogReader``.

    It also serves each other key whose cache ends within the part that it has read, until that cache is full. It never
    passes the offsets that were parked when it began, so it has seen every job that such a key has there.
    """

    has_available = False

    def __init__(self, keys: ParkedKeys, needy: ParkedKey) -> None:
        self.next_scan_offset = self._begin = Offset(needy.cached_end)
        self._end = min(needy.last + 1, self._begin + SCAN_OFFSETS_MAX)
        self._keys = keys
        self._needy = needy
        self._full: set[ParkedKey] = set()

    @property
    def may_scan_further(self) -> bool:
        return self.next_scan_offset < self._end and self._needy not in self._full

    def has_enough(self, wanted: int) -> bool:
        return False

    def add_scanned(
        self,
        end: Offset,
        offsets: Sequence[Offset],
        delayed: dict[Offset, int],
        now_ms: int,
        keys: Sequence[KeyName] = (),
    ) -> None:
        find, end = self._keys.all.get, Offset(min(end, self._end))
        for offset, name in zip(offsets, keys or repeat(None), strict=False):
            parked = find(name)
            if parked is None or not self._begin <= parked.cached_end <= offset <= parked.last or offset >= end:
                continue
            due_ms = delayed.get(offset, 0)
            if due_ms > parked.latest_ms or parked in self._full:
                continue
            if not self._keys.cache(parked, offset, offset + 1, due_ms, now_ms):
                self._full.add(parked)
        self.next_scan_offset = end
        if self._needy not in self._full:
            self._keys.passed(self._needy, end)
