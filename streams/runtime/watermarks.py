"""Event time: the watermark of an input partition, which determines when windows close and timers fire.

The counterpart is Flink's bounded-out-of-orderness watermark for each Kafka partition. The watermark of a partition is
the largest event time of its records so far, minus the ``disorder`` that the program allows. A step with several inputs
has the smallest of their watermarks. Between tasks, watermarks travel through the topics: see ``repartition``.

An event cannot happen after its record was written, so a later event time comes from a wrong clock. Such a record is
processed with its event time, but moves the watermark no further than its timestamp and its arrival. Records do not
have their time of arrival. For one from the future, the last time at which its partition was read to the end stands
in. The present time would be too late if the worker lags.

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
from collections.abc import Callable, Collection, Mapping, Sequence
from enum import Enum, auto
from itertools import accumulate, islice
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
    """

    policy: IdlePolicy
    progress: InputProgress
    partners: Mapping[str, Collection[str]]
    warns: Collection[str]
    is_watched: bool
    disorder_ms: int = 0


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
        self._newest_ms = saved.get(self._newest_key, NEVER)
        self.time_ms = max(NEVER, self._newest_ms - disorder_ms)
        self._idle_from_ms = saved.get(self._arrival_key, now_ms) + context.policy.idle_ms
        self._at_end_ms = NEVER  # when the partition was last seen at its end; later records have arrived since
        context.progress.note(topic, self._newest_ms)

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
