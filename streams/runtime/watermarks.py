"""Event time: the watermark of an input partition, which determines when windows close and timers fire.

The counterpart is Flink's bounded-out-of-orderness watermark for each Kafka partition. The watermark of a partition is
the largest event time of its records so far, minus the ``disorder`` that the program allows. A step with several inputs
has the smallest of their watermarks. Between tasks, watermarks travel through the topics: see ``repartition``.

An event cannot happen after its record was written, so a later event time comes from a wrong clock. Such a record is
processed with its event time, but moves the watermark no further than its timestamp and its arrival. Records do not
have their time of arrival. For one from the future, the last time at which its partition was read to the end stands
in. The present time would be too late if the worker lags.

In a backlog, a wrong time may be in the past as well. Only the next records can show it. A *jump* is a record that is
more than ``jump_ms`` ahead of all earlier ones. It is an *outlier* if CONTRADICTIONS of the FOLLOWERS records after it
are as far behind it, but not behind the earlier ones. An outlier moves no watermark. Input that is in order has no
outliers, and the rule needs no durable state but the largest event time. ``InputMerger`` lets a jump wait for its
followers.

A partition is *idle* if it is processed to its end, and has had no record for the idle timeout. ``Follows`` says what
its watermark does then. Tasks share the event times of their inputs through ``InputProgress``.

Invariants:

* The watermark of a ``PartitionWatermark`` never decreases. It is NEVER before the first record or idle period.
* The wall clock moves no watermark unless the program has asked for that. On a cluster it is the cluster time, and
  idleness needs the worker's own clock to agree.
* A record more than AHEAD_MS ahead of the wall clock does not advance the watermark at all.
* The largest event time and the last arrival are kept in the task's times, which a stateful task commits to a
  changelog. The next owner of the task derives the watermark from them.
"""

import logging
import sys
from bisect import bisect_left
from collections.abc import Callable, Collection, Mapping, Sequence
from enum import Enum, auto
from itertools import accumulate, islice
from operator import sub
from typing import NamedTuple

log = logging.getLogger("ottla.streams")

NEVER = -1
"""The watermark before the first record."""
AHEAD_MS = 3_600_000
"""Records whose time is further ahead of the wall clock do not move the watermark."""
SKEW_MS = 1_000
"""By how much the clock of a producer may be ahead without counting as wrong."""
IDLE_MS = 60_000
"""The default idle timeout."""
STALL_MS = 5_000
"""If a partition was not seen at its end for so long, the worker may have stalled, so idleness is postponed."""
JUMP_MS = 10_000
"""A record is no jump unless it is further ahead than this, and than the shortest grace period."""
FOLLOWERS, CONTRADICTIONS = 20, 3
FOLLOWERS_MS = 1_000
"""How long a jump at the end of its partition waits for another follower, since a producer may be writing a backlog."""
DOUBT_MS = 60_000
"""How long the other records have to reach an outlier of the last hour. After that, their times are the wrong ones."""
RECENT_MS = 5_000
"""A record that is read within this time of its event is no part of a backlog."""


def not_ahead(times: Sequence[int], now_ms: int) -> Sequence[int]:
    """Return the times with NEVER in place of those that are too far ahead of the wall clock."""
    limit_ms = now_ms + AHEAD_MS
    return times if max(times) <= limit_ms else [NEVER if time > limit_ms else time for time in times]


def plausible(times: Sequence[int], timestamps: Sequence[int], now_ms: int) -> Sequence[int]:
    """Return the event times of records, limited by ``not_ahead`` and by the records' timestamps."""
    times = not_ahead(times, now_ms)
    return times if times is timestamps or max(times) <= min(timestamps) else list(map(min, times, timestamps))


class Follows(Enum):
    """What the watermark of an idle partition follows."""

    NOTHING = auto()
    TOPIC = auto()  # the largest event time in its own topic, if it holds back other partitions
    PARTNERS = auto()  # likewise, but in all topics that it is combined with
    WALL_CLOCK = auto()  # minus the idle timeout


class IdlePolicy(NamedTuple):
    """The options ``idle`` and ``wall_clock`` of ``App``."""

    follows: Follows = Follows.TOPIC
    idle_ms: int = IDLE_MS

    @classmethod
    def of(cls, idle_ms: int | None, wall_clock: bool | None) -> "IdlePolicy":
        """Return the policy for these options, which are None unless the program has given them."""
        if idle_ms is None:
            return cls({None: Follows.TOPIC, False: Follows.NOTHING, True: Follows.WALL_CLOCK}[wall_clock])
        return cls(Follows.PARTNERS if wall_clock is False else Follows.WALL_CLOCK, idle_ms)


class InputProgress:
    """The event-time progress of each input topic, shared by all tasks of an application.

    Workers exchange ``newest`` through the worker registry. ``listeners`` are called when a task waits for watermark
    records of its upstream tasks. See ``repartition``.
    """

    def __init__(self) -> None:
        self.newest: dict[str, int] = {}  # the largest event time by input topic
        self.reached_ms: Callable[[int], int] = lambda event_ms: sys.maxsize  # see ClusterTime.reached_ms
        self.listeners: list[Callable[[], None]] = []
        self.warned: set[str] = set()  # the topics of which the log has said that they hold back others

    def note(self, topic: str, time_ms: int) -> None:
        self.newest[topic] = max(self.newest.get(topic, NEVER), time_ms)

    def newest_ms(self, topics: Collection[str]) -> int:
        return max((self.newest.get(topic, NEVER) for topic in topics), default=NEVER)

    def request_marks(self) -> None:
        """Call the listeners, so that the tasks of this process send watermark records to their repartition topics."""
        for listener in self.listeners:
            listener()


class TimeContext(NamedTuple):
    """What the watermarks of a task's input partitions depend on.

    ``partners`` has, for each topic whose partitions may hold back others, the input topics that are combined with it.
    ``is_watched`` is set if the engine checks its inputs regularly. ``warns`` has the topics for which a warning is
    logged if they hold back the windows or timers of others. ``disorder_ms`` is the largest disorder of all inputs.
    ``grace_ms`` is the shortest grace period, or None if no step has one. Without ``has_outliers``, all jumps count.
    """

    policy: IdlePolicy
    progress: InputProgress
    partners: Mapping[str, Collection[str]]
    warns: Collection[str]
    is_watched: bool
    disorder_ms: int = 0
    grace_ms: int | None = None
    has_outliers: bool = True


class PartitionWatermark:
    """The watermark of one input partition. Its durable state is in ``saved``, under keys that end in ``name``."""

    def __init__(
        self, name: str, topic: str, disorder_ms: int, context: TimeContext, saved: dict[str, int], now_ms: int
    ) -> None:
        self._topic = topic
        self._disorder_ms = disorder_ms
        self._context = context
        self._partners = context.partners.get(topic, ())
        self._saved = saved
        self._newest_key = f"newest of {name}"
        self._arrival_key = f"arrival of {name}"
        self._mover_key = f"offset of the newest of {name}"
        self._jump_ms = disorder_ms + max(JUMP_MS, context.grace_ms or 0) if context.has_outliers else sys.maxsize
        self._newest_ms: int = saved.get(self._newest_key, NEVER)
        self._doubted: tuple[int, int] | None = None  # the time of an outlier that is not reached, and when it was read
        self.time_ms = max(NEVER, self._newest_ms - disorder_ms)
        self._idle_from_ms = saved.get(self._arrival_key, now_ms) + context.policy.idle_ms
        self._at_end_ms = NEVER  # when the partition was last seen at its end; later records have arrived since
        context.progress.note(topic, self._newest_ms)

    # --- outliers ----------------------------------------------------------------------------------------------------

    def may_jump(self, now_ms: int) -> bool:
        """Whether a record that has arrived by this time can be a jump."""
        return now_ms - self._newest_ms > self._jump_ms

    def has_jump(self, times: Sequence[int]) -> bool:
        """Whether one of the next records is a jump, given their ``plausible`` times."""
        if max(times) - self._newest_ms <= self._jump_ms:
            return False
        largest_ms: int = max(map(sub, times, accumulate(times, max, initial=self._newest_ms)))
        return largest_ms > self._jump_ms

    def is_live(self, times: Sequence[int], now_ms: int) -> bool:
        """Whether the next records have just happened, and follow a silence instead of other records of a backlog."""
        was_silent = now_ms - self._saved.get(self._arrival_key, NEVER) > FOLLOWERS_MS
        return was_silent and now_ms - RECENT_MS <= min(times) and max(times) <= now_ms + SKEW_MS

    def without_outliers(
        self, times: Sequence[int], claimed: Sequence[int], following: Callable[[], Sequence[int]], now_ms: int
    ) -> Sequence[int]:
        """Return the ``plausible`` times of the next records, with NEVER in place of outliers.

        ``claimed`` has their event times, and ``following`` returns the plausible times of the records after them.
        """
        if not self.has_jump(times):
            return times
        found, newest_ms = [*times, *following()], self._newest_ms
        for index, time_ms in enumerate(times):
            if (behind_ms := time_ms - self._jump_ms) > newest_ms:
                followers = found[index + 1 : index + 1 + FOLLOWERS]
                oldest_ms = max(0, newest_ms - self._jump_ms)  # older records are late in any case
                needed = 1 if claimed[index] > time_ms + SKEW_MS else CONTRADICTIONS  # its clock is known to be wrong
                is_contradicted = sum([oldest_ms <= each < behind_ms for each in followers]) >= needed
                if is_contradicted and not self._has_waited(claimed[index], newest_ms, now_ms):
                    found[index] = NEVER
                    continue
            newest_ms = time_ms if time_ms > newest_ms else newest_ms
        return found[: len(times)]

    def _has_waited(self, time_ms: int, newest_ms: int, now_ms: int) -> bool:
        """Note a contradicted jump, and return whether it counts anyway, because the others do not catch up.

        Otherwise a busy device whose clock is slow, or stands still, would keep all windows open for ever.
        """
        if not now_ms - AHEAD_MS <= time_ms <= now_ms + SKEW_MS:
            return False
        if self._doubted is None or newest_ms >= self._doubted[0] - self._jump_ms:
            self._doubted = time_ms, now_ms
        return now_ms - self._doubted[1] > DOUBT_MS

    # --- records -----------------------------------------------------------------------------------------------------

    def seen_with_movers(
        self, times: Sequence[int], trusted: Sequence[int], offsets: Sequence[int], now_ms: int
    ) -> tuple[list[int], dict[int, int]]:
        """Call ``seen`` with the ``trusted`` times of records whose event times are ``times``.

        Also returns, by the index of each record that may be late because of an earlier one, the offset of that one.
        """
        before_ms, own_ms, mover = self.time_ms, self._newest_ms - self._disorder_ms, self._saved.get(self._mover_key)
        watermarks, movers, grace_ms = self.seen(trusted, now_ms), {}, self._context.grace_ms
        if grace_ms is None:
            return watermarks, {}
        if watermarks[-1] > before_ms:
            self._saved[self._mover_key] = offsets[bisect_left(watermarks, watermarks[-1])]
        if watermarks[-1] - min(times) > grace_ms and max(map(sub, watermarks, times)) > grace_ms:
            for index, (watermark_ms, time_ms) in enumerate(zip(watermarks, times, strict=True)):
                if watermark_ms > before_ms:  # idleness may have moved the watermark further than any record
                    before_ms, own_ms, mover = watermark_ms, watermark_ms, offsets[index]
                elif own_ms - time_ms > grace_ms and mover is not None:
                    movers[index] = mover
        return watermarks, movers

    def seen(self, times: Sequence[int], now_ms: int) -> list[int]:
        """Advance the watermark by the ``plausible`` times of new records. Returns the watermark at each record."""
        self._saved[self._arrival_key] = now_ms
        self._idle_from_ms = now_ms + self._context.policy.idle_ms
        largest, disorder_ms = max(times), self._disorder_ms
        if largest > now_ms:
            times = [min(time, now_ms) if time <= now_ms + SKEW_MS else self._at_end_ms for time in times]
            largest = max(times)
        if largest > self._newest_ms:
            self._newest_ms = self._saved[self._newest_key] = largest
            self._context.progress.note(self._topic, largest)
        # The maximum starts at the current watermark, which idleness may have moved past all records.
        running = islice(accumulate(times, max, initial=self.time_ms + disorder_ms), 1, None)
        watermarks = [time - disorder_ms for time in running] if disorder_ms else list(running)
        self.time_ms = watermarks[-1]
        return watermarks

    def seen_at_end(self, now_ms: int) -> None:
        """Record that the partition is processed to its end. If it has become idle, the watermark may advance."""
        idle_ms = self._context.policy.idle_ms
        self._idle_from_ms = min(self._idle_from_ms, now_ms + idle_ms)  # the clock may have been set back
        # After a stall of this worker, the silence proves nothing: records may exist that it has not fetched yet.
        if self._context.is_watched and self._at_end_ms != NEVER and now_ms - self._at_end_ms > STALL_MS:
            self._idle_from_ms = max(self._idle_from_ms, now_ms + min(idle_ms, 2 * STALL_MS))
        self._at_end_ms = now_ms
        if now_ms >= self._idle_from_ms:
            self.time_ms = max(self.time_ms, self._idle_time_ms(now_ms) - self._disorder_ms)

    def _idle_time_ms(self, now_ms: int) -> int:
        """Return the time that an idle partition's watermark follows, or NEVER if the watermark must stand still."""
        (follows, idle_ms), progress = self._context.policy, self._context.progress
        own_ms, others_ms = progress.newest_ms((self._topic,)), progress.newest_ms(self._partners)
        if follows is Follows.WALL_CLOCK:
            return min(now_ms, progress.reached_ms(max(own_ms, others_ms))) - idle_ms
        if follows is Follows.PARTNERS:
            return others_ms
        if others_ms > own_ms + idle_ms and self._topic in self._context.warns and self._topic not in progress.warned:
            progress.warned.add(self._topic)
            log.warning(
                "%s is behind the topics that it is joined or merged with, so their windows and timers wait for its "
                'records. To continue without it, use App(wall_clock=False, idle="1m"). Old records that it delivers '
                "afterwards are then late.",
                self._topic,
            )
        return own_ms if follows is Follows.TOPIC and self._partners else NEVER
