"""A compact index of the jobs in one share partition that were sent with a delay. No I/O.

Tracking each delayed job alone costs an object, and a stored range for the finished jobs between it and the next one.
But the log already has the delivery times. So a *bucket* stores only a range of offsets, a time and a count: its jobs
are the records of that range whose delivery time is ``due_ms`` or later. They count as done in the ranges of finished
jobs, which therefore merge. Due jobs leave their bucket when workers need them, and ``due_ms`` rises in the same write.

For example, the offsets 10 to 13 have the times 9:00, none, 8:00 and 9:30. Their bucket is (10 to 13, 8:00, 3 jobs).
At 8:00, offset 12 becomes an ordinary available job, and the bucket is (10 to 13, 9:00, 2 jobs).

| bucket   | meaning                                                                                     |
|----------|---------------------------------------------------------------------------------------------|
| open     | the newest one, to which the scan adds jobs                                                 |
| loaded   | the offsets, times and keys of its jobs are in memory, in 24 bytes each and once each key   |
| unloaded | it was restored, or is not due soon. A ``BucketScan`` reads its range again when it is due  |

A key that has enough ready jobs, or is paused, leaves its due jobs *parked* in the bucket while ``due_ms`` passes them.
The bucket then stores an earlier time for that key, from which the key's records are its jobs. If offset 12 above is
parked, the bucket is (10 to 13, 9:00, 3 jobs, and for that key 8:00). So a flood of due jobs holds up no other key.

In an ordered queue a delayed job blocks its key, so buckets are *keyless*: they ignore all records with a key. Other
buckets, from before the queue became ordered, are a *barrier* to its scan, and are emptied when it reaches them.

Invariants:

* Buckets do not overlap, and none is empty.
* Each record in a bucket's range that is neither its job nor ignored has no time, or one before ``due_ms`` and before
  the time at which its key is parked there. This does not depend on any clock.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush
from itertools import compress, count, takewhile
from typing import NamedTuple

import msgspec

from ottla.log.model import Offset

from ..peers.coordinator_messages import StateBatch, StoredState

BUCKET_JOBS_MAX = 2_000
BUCKET_OFFSETS_MAX = 50_000
"""Limits how much of the log is read to load a bucket."""
LOADED_MS = 600_000
"""A full bucket stays loaded if its first job is due within this time."""
LOADED_JOBS_MAX = 100_000
"""With more jobs than this in all buckets, no further full bucket stays loaded."""
PARKED_JOBS_MIN = 40
"""A key with fewer jobs in a bucket is not parked there, since reading the bucket again would cost too much."""
OPEN_PARKED_MAX = 4
"""So many keys are parked in the open bucket with any number of jobs, because more may follow."""
PARKED_MAX = 10_000
"""The most pairs of a bucket and a key that is parked in it."""
NEVER = 2**62
"""The ``due_ms`` of a bucket that has only parked jobs. It is above every delivery time."""


class ParkedJobs(NamedTuple):
    """The ``size`` due jobs of one key in a bucket, with the lowest of their times and of their offsets."""

    from_ms: int
    first: int
    size: int


_PARKED = msgspec.msgpack.Decoder(list[tuple[bytes | None, ParkedJobs]])


@dataclass(slots=True, eq=False)
class Bucket:
    """``size`` delayed jobs. If it is loaded, ``times`` has their sorted times, which order the other lists too."""

    first: Offset
    last: Offset
    due_ms: int
    is_keyless: bool
    size: int = 0
    times: "array[int]" = field(default_factory=lambda: array("q"))
    offsets: "array[int]" = field(default_factory=lambda: array("q"))
    keys: list[bytes | None] = field(default_factory=list)
    _names: dict[bytes | None, bytes | None] = field(default_factory=dict)  # so that equal keys are one object
    parked: dict[bytes | None, ParkedJobs] = field(default_factory=dict)  # the jobs with times before ``due_ms``
    is_trimmed: bool = False  # retention has deleted a part of it, so ``size`` is too high until it is loaded

    @property
    def wake_ms(self) -> int:
        return 0 if self.is_trimmed else self.due_ms

    def insert(self, offset: Offset, due_ms: int, key: bytes | None) -> None:
        at = bisect_right(self.times, due_ms)
        self.times.insert(at, due_ms)
        self.offsets.insert(at, offset)
        self.keys.insert(at, self._names.setdefault(key, key))

    def remove(self, begin: int, leaves: list[bool]) -> list[tuple[int, bytes | None]]:
        """Remove the jobs that ``leaves`` selects from the index ``begin`` on. Returns their offsets and keys."""
        part, stays = slice(begin, begin + len(leaves)), [not each for each in leaves]
        removed = list(compress(zip(self.offsets[part], self.keys[part], strict=True), leaves))
        self.times[part] = array("q", compress(self.times[part], stays))
        self.offsets[part] = array("q", compress(self.offsets[part], stays))
        self.keys[part] = compress(self.keys[part], stays)
        return removed

    def unload(self) -> None:
        del self.times[:], self.offsets[:], self.keys[:]
        self._names.clear()

    def stored(self) -> StateBatch:
        state = StoredState.KEYLESS_BUCKET if self.is_keyless else StoredState.BUCKET
        parked = msgspec.msgpack.encode(list(self.parked.items())) if self.parked else None
        return StateBatch(self.first, self.last, state, self.size, not_before_ms=self.due_ms, key=parked)


class BucketScan:
    """Collects the jobs of an unloaded bucket from the log, as the ``ScanTarget`` of a ``ShareLogReader``."""

    has_available = False

    def __init__(self, bucket: Bucket) -> None:
        self.bucket = bucket
        self.found = Bucket(bucket.first, bucket.last, bucket.due_ms, bucket.is_keyless)
        self.next_scan_offset = bucket.first

    @property
    def may_scan_further(self) -> bool:
        return self.next_scan_offset <= self.found.last

    def has_enough(self, wanted: int) -> bool:
        return False

    def add_scanned(
        self,
        end: Offset,
        offsets: Sequence[Offset],
        delayed: dict[Offset, int],
        now_ms: int,
        keys: Sequence[bytes | None] = (),
    ) -> None:
        found = self.found
        for index, offset in enumerate(offsets if delayed else ()):
            key = keys[index] if keys else None
            is_ignored = found.is_keyless and key is not None
            is_new = self.next_scan_offset <= offset <= found.last
            from_ms = found.due_ms if (parked := self.bucket.parked.get(key)) is None else parked.from_ms
            if is_new and not is_ignored and delayed.get(offset, 0) >= from_ms:
                found.insert(offset, delayed[offset], key)
        self.next_scan_offset = end


class DelayBuckets:
    """The buckets of a share partition. ``size`` is the number of their jobs."""

    def __init__(self, *, is_ordered: bool) -> None:
        self.size = 0
        self.all: dict[Bucket, None] = {}  # in the order of their offsets
        self.barriers: dict[Bucket, None] = {}
        self.changed: dict[Offset, Bucket] = {}  # since the last write, by each first offset that they have had
        self.scan: BucketScan | None = None
        self.parked: dict[bytes | None, dict[Bucket, None]] = {}  # the buckets in which each key is parked
        self._parked_pairs = 0
        self._is_ordered = is_ordered
        self._open: Bucket | None = None
        self._passed_ms = 0  # the latest time of a record since the open bucket's beginning that is not its job
        # A heap of all buckets but barriers. An entry is outdated if its bucket is empty, or has another time now.
        self._wakes: list[tuple[int, int, Bucket]] = []
        self._numbers = count()

    def set_ordered(self, *, is_ordered: bool) -> None:
        if is_ordered != self._is_ordered:
            self._is_ordered, self._open = is_ordered, None
            self.barriers = {bucket: None for bucket in self.all if is_ordered and not bucket.is_keyless}
            self._schedule_all()

    def _schedule_all(self) -> None:
        self._wakes = [(each.wake_ms, next(self._numbers), each) for each in self.all if each not in self.barriers]
        heapify(self._wakes)

    def _schedule(self, bucket: Bucket) -> None:
        if len(self._wakes) > 2 * len(self.all) + 100:
            self._schedule_all()
        elif bucket not in self.barriers:
            heappush(self._wakes, (bucket.wake_ms, next(self._numbers), bucket))

    @property
    def earliest(self) -> Bucket | None:
        """The bucket with the lowest ``wake_ms`` that is not a barrier."""
        while self._wakes:
            wake_ms, _, bucket = self._wakes[0]
            if bucket.size and bucket.wake_ms == wake_ms != NEVER:
                return bucket
            heappop(self._wakes)
        return None

    def count_delayed(self, now_ms: int) -> int:
        """Return the number of jobs that are known not to be due."""
        return sum(
            max(0, each.size - sum(jobs.size for jobs in each.parked.values()))
            if each.due_ms > now_ms
            else len(each.times) - bisect_right(each.times, now_ms)
            for each in self.all
        )

    def parked_of(self, key: bytes | None) -> list[ParkedJobs]:
        return [bucket.parked[key] for bucket in self.parked.get(key, ())]

    def count_below(self, end: Offset) -> int:
        """Return the number of jobs that are known to be below ``end``."""
        return sum(each.size if each.last < end else 1 for each in self._beginning_below(end))

    def _beginning_below(self, end: Offset) -> Iterator[Bucket]:
        return takewhile(lambda bucket: bucket.first < end, self.all)

    # --- changes -----------------------------------------------------------------------------------------------------

    def add(self, offset: Offset, due_ms: int, now_ms: int, key: bytes | None) -> bool:
        """Offer a scanned job. Returns False if it stays outside, which only a due job does.

        While there is a bucket, each job with a delivery time must be offered or passed over, unless buckets
        ignore it.
        """
        bucket = self._open
        if bucket is not None and (bucket.size >= BUCKET_JOBS_MAX or offset - bucket.first >= BUCKET_OFFSETS_MAX):
            if bucket.due_ms > now_ms + LOADED_MS or self.size > LOADED_JOBS_MAX:
                bucket.unload()
            bucket = self._open = None
        if due_ms <= now_ms and (bucket is None or due_ms < bucket.due_ms):
            self.pass_over(due_ms, key)
            return False
        if bucket is None or due_ms <= self._passed_ms:  # the latter if the clock was set back
            bucket = self._open = Bucket(offset, offset, due_ms, self._is_ordered)
            self.all[bucket], self._passed_ms = None, 0
        if not bucket.size or due_ms < bucket.due_ms:
            bucket.due_ms = due_ms
            self._schedule(bucket)
        bucket.insert(offset, due_ms, key)
        bucket.last = offset
        bucket.size += 1
        self.size += 1
        self.changed[bucket.first] = bucket
        return True

    def pass_over(self, due_ms: int, key: bytes | None) -> None:
        """Keep a scanned job with this delivery time out of all buckets."""
        if self._open is not None and (due_ms >= self._open.due_ms or key in self._open.parked):
            self._open = None
        self._passed_ms = max(self._passed_ms, due_ms)

    def take(
        self, bucket: Bucket, now_ms: int, is_supplied: Callable[[bytes | None], bool]
    ) -> list[tuple[int, bytes | None]]:
        """Remove the due jobs of a loaded bucket, or all jobs of a barrier. Returns their offsets and keys.

        The due jobs of a key that ``is_supplied`` are parked instead, if that is worthwhile.
        """
        is_barrier, due = bucket in self.barriers, bisect_left(bucket.times, bucket.due_ms)
        end = bucket.size if is_barrier else max(due, bisect_right(bucket.times, now_ms))
        needy = [key for key in bucket.parked if is_barrier or not is_supplied(key)]
        self._unpark(bucket, needy)
        staying = set(bucket.parked)
        if not is_barrier:
            new = (key for key in dict.fromkeys(bucket.keys[due:end]) if key not in staying and is_supplied(key))
            staying.update(self._worth_parking(bucket, list(new)))
        if end > due:
            bucket.due_ms = bucket.times[end - 1] + 1
            if bucket is self._open:
                self._passed_ms = max(self._passed_ms, bucket.times[end - 1])
        if staying:
            self._park(bucket, due, end, staying)
        begin = 0 if needy else due
        taken = bucket.remove(begin, [key not in staying for key in bucket.keys[begin:end]])
        self._update(bucket, has_first=all(offset != bucket.first for offset, _ in taken))
        if bucket is not self._open and bucket.due_ms > now_ms + LOADED_MS and self.size > LOADED_JOBS_MAX:
            bucket.unload()
        return sorted(taken)

    def _worth_parking(self, bucket: Bucket, keys: list[bytes | None]) -> list[bytes | None]:
        if not keys:
            return []
        sizes = Counter(bucket.keys)
        anyway = OPEN_PARKED_MAX - len(bucket.parked) if bucket is self._open else 0
        worthwhile = [key for at, key in enumerate(keys) if at < anyway or sizes[key] >= PARKED_JOBS_MIN]
        return worthwhile[: max(0, PARKED_MAX - self._parked_pairs)]

    def _park(self, bucket: Bucket, begin: int, end: int, only: set[bytes | None] | None = None) -> None:
        """Count the jobs at these indexes as parked, or ``only`` those of some keys."""
        for at in range(begin, end):
            if only is None or bucket.keys[at] in only:
                self._add_parked(bucket, bucket.keys[at], ParkedJobs(bucket.times[at], bucket.offsets[at], 1))

    def _add_parked(self, bucket: Bucket, key: bytes | None, jobs: ParkedJobs) -> None:
        if (before := bucket.parked.get(key)) is None:
            self.parked.setdefault(key, {})[bucket] = None
            self._parked_pairs += 1
        else:
            jobs = ParkedJobs(before.from_ms, min(before.first, jobs.first), before.size + jobs.size)
        bucket.parked[key] = jobs

    def _unpark(self, bucket: Bucket, keys: list[bytes | None]) -> None:
        self._parked_pairs -= len(keys)
        for key in keys:
            del bucket.parked[key], self.parked[key][bucket]
            if not self.parked[key]:
                del self.parked[key]

    def _update(self, bucket: Bucket, *, has_first: bool = False) -> None:
        """Derive a bucket's stored fields from its loaded jobs, and delete it if there are none."""
        self.size += len(bucket.times) - bucket.size
        bucket.size = len(bucket.times)
        self.changed[bucket.first] = bucket
        if bucket.size:
            bucket.first = bucket.first if has_first else Offset(min(bucket.offsets))
            following = bisect_left(bucket.times, bucket.due_ms)
            bucket.due_ms = bucket.times[following] if following < bucket.size else NEVER
            self.changed[bucket.first] = bucket
            self._schedule(bucket)
            return
        del self.all[bucket]
        self.barriers.pop(bucket, None)
        if bucket is self._open:
            self._open = None

    def finish_scan(self) -> int:
        """Load the bucket whose ``scan`` is complete. Returns how many of its jobs retention has deleted."""
        assert self.scan is not None
        bucket, found, self.scan = self.scan.bucket, self.scan.found, None
        deleted = max(0, bucket.size - len(found.times)) if bucket.is_trimmed else 0
        bucket.times, bucket.offsets, bucket.keys, bucket.is_trimmed = found.times, found.offsets, found.keys, False
        self._unpark(bucket, list(bucket.parked))
        self._park(bucket, 0, bisect_left(bucket.times, bucket.due_ms))
        self._update(bucket)
        return deleted

    def trim(self, log_start: Offset) -> int:
        """Drop the jobs below ``log_start``, and return their number. ``finish_scan`` counts partly deleted buckets."""
        before = self.size
        for bucket in list(self._beginning_below(log_start)):
            self.scan = self._open = None
            bucket.unload()
            if bucket.last < log_start:
                self._unpark(bucket, list(bucket.parked))
                self._update(bucket)
            else:
                self.changed[bucket.first] = self.changed[log_start] = bucket
                bucket.first, bucket.is_trimmed = log_start, True
                self._schedule(bucket)
        return before - self.size

    # --- the stored state --------------------------------------------------------------------------------------------

    def write(self) -> list[StateBatch]:
        """Return the changes since the last call. A bucket is stored under its first offset; size 0 deletes it."""
        changed, self.changed = self.changed, {}
        return [
            bucket.stored() if bucket.first == first else StateBatch(first, first, StoredState.BUCKET, 0)
            for first, bucket in changed.items()
        ]

    def restore(self, stored: StateBatch, cut: Offset | None) -> None:
        """Add a stored bucket, in the order of offsets, without its part from ``cut`` on."""
        is_keyless = stored.state is StoredState.KEYLESS_BUCKET
        bucket = Bucket(stored.first, stored.last, stored.not_before_ms, is_keyless)
        if cut is not None and bucket.last >= cut:
            self.changed[bucket.first] = bucket
            if bucket.first >= cut:
                return
            bucket.last = Offset(cut - 1)
        bucket.size = min(stored.taking, bucket.last + 1 - bucket.first)
        self.size += bucket.size
        self.all[bucket] = None
        for key, jobs in () if stored.key is None else _PARKED.decode(stored.key):
            self._add_parked(bucket, key, jobs)
        if self._is_ordered and not is_keyless:
            self.barriers[bucket] = None
        self._schedule(bucket)
