"""Event time: the watermark of an input partition, which determines when windows close and timers fire.

The counterpart is Flink's bounded-out-of-orderness watermark for each Kafka partition. The watermark of a partition is
the largest event time of its records so far, minus the ``disorder`` that the program allows. A step with several inputs
has the smallest of their watermarks. Between tasks, watermarks travel through the topics: see ``repartition``.

A partition is in one of three states:

* **Active:** it has unprocessed records, or had some within the idle timeout. Only its records advance the watermark.
* **Idle and live:** it is processed to its end and silent, and its newest record arrived within the disorder plus
  MARGIN_MS of its event time. The watermark follows the wall clock, minus the disorder and the idle timeout, so the
  clock makes no live record late. Flink would instead exclude an idle partition from the minimum.
* **Idle and not live:** its newest record is historical. The watermark stands still, because a backfill may pause.

A partition whose watermark holds back others, in a join or before a repartition topic, also counts as live if its topic
is. A topic without any record counts as live if one that it is combined with is. ``InputProgress`` shares this between
tasks. With an explicit ``idle``, every idle partition follows the wall clock. With ``wall_clock=False`` none does, and
an explicit ``idle`` lets it follow the largest event time of the topics that it is combined with.

Invariants:

* The watermark of a ``PartitionWatermark`` never decreases. It is NEVER before the first record or idle period.
* A record more than AHEAD_MS ahead of the wall clock does not advance it.
* The largest event time, the liveness and the last arrival are kept in the task's times, which a stateful task commits
  to a changelog. The next owner of the task derives the watermark from them.
"""

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import accumulate, islice
from typing import NamedTuple

log = logging.getLogger("ottla.streams")

NEVER = -1
"""The watermark before the first record."""
AHEAD_MS = 3_600_000
"""Records whose time is further ahead of the wall clock do not move the watermark."""
MARGIN_MS = 10_000
"""The time that a live record may take to arrive, beside the disorder."""
FAILOVER_MS = 60_000
"""A partition stays live if a worker that takes it over finds records that are this much older."""
STALL_MS = 5_000
"""A partition that could not be watched for so long may have records that the worker does not know of yet."""


def not_ahead(times: Sequence[int], now_ms: int) -> Sequence[int]:
    """Return the times with NEVER in place of those that are too far ahead of the wall clock."""
    limit_ms = now_ms + AHEAD_MS
    return times if max(times) <= limit_ms else [NEVER if time > limit_ms else time for time in times]


class IdlePolicy(NamedTuple):
    """What happens to a partition that is silent for ``idle_ms``. ``is_explicit`` is False for the default timeout."""

    idle_ms: int = MARGIN_MS
    is_explicit: bool = False
    wall_clock: bool = True


class MaxEventTime(NamedTuple):
    """The largest event time in a topic, and whether its record was live."""

    time_ms: int
    is_live: bool


class InputProgress:
    """What the tasks of an application know of each other. Workers exchange ``newest`` through the worker registry.

    ``listeners`` are called when a task waits for watermark records of its upstream tasks. See ``repartition``.
    """

    def __init__(self) -> None:
        self.newest: dict[str, MaxEventTime] = {}  # by input topic
        self.listeners: list[Callable[[], None]] = []
        self.warned: set[str] = set()  # the topics for which a warning about open windows was logged

    def note(self, topic: str, newest: MaxEventTime) -> None:
        """Note the newest record of one partition."""
        self.newest[topic] = max(self.newest.get(topic, newest), newest)

    def is_live(self, topic: str, partners: Collection[str]) -> bool:
        """Return whether a topic is live. One without records is if one of its partners is."""
        known = (topic,) if topic in self.newest else self.newest.keys() & partners
        return any(self.newest[name].is_live for name in known)

    def newest_ms(self, topics: Collection[str]) -> int:
        """Return the largest event time in these topics, or NEVER."""
        return max((self.newest[name].time_ms for name in self.newest.keys() & topics), default=NEVER)

    def request_marks(self) -> None:
        """Request watermark records from the tasks of this process."""
        for listener in self.listeners:
            listener()


class TimeContext(NamedTuple):
    """What the watermarks of a task's input partitions depend on.

    ``partners`` has, for each topic whose partitions may hold back others, the input topics that are combined with it.
    ``is_watched`` is set if the engine checks its inputs regularly. ``warns`` has the topics behind which windows or
    timers may wait. ``disorder_ms`` is the largest of all inputs.
    """

    policy: IdlePolicy
    progress: InputProgress
    partners: Mapping[str, Collection[str]]
    warns: Collection[str]
    is_watched: bool
    disorder_ms: int = 0


class PartitionWatermark:
    """The watermark of one partition of an input topic. ``saved`` keeps what must survive the worker under ``name``."""

    def __init__(
        self, name: str, topic: str, disorder_ms: int, context: TimeContext, saved: dict[str, int], now_ms: int
    ) -> None:
        self._topic = topic
        self._disorder_ms = disorder_ms
        self._context = context
        self._partners = context.partners.get(topic, ())
        self._saved = saved
        self._keys = f"newest of {name}", f"live of {name}", f"arrival of {name}"
        self._newest = MaxEventTime(saved.get(self._keys[0], NEVER), bool(saved.get(self._keys[1])))
        self._is_topic_live = saved.get(self._keys[1]) == 2
        self._history_ms = NEVER  # when the last record of history came
        self.time_ms = max(NEVER, self._newest.time_ms - disorder_ms)
        self._idle_from_ms = saved.get(self._keys[2], now_ms) + context.policy.idle_ms
        self._is_new = True
        self._at_end_ms = now_ms - FAILOVER_MS  # when the partition was last seen at its end; later records came since
        if self._newest.time_ms != NEVER:
            context.progress.note(topic, MaxEventTime(self._newest.time_ms, self._is_topic_live))

    def seen(self, times: Sequence[int], now_ms: int) -> tuple[list[int], int]:
        """Return the watermark at each of these further records, and how many of them are too far ahead to count."""
        self._saved[self._keys[2]] = now_ms
        self._idle_from_ms = now_ms + self._context.policy.idle_ms
        largest, ahead, disorder_ms = max(times), 0, self._disorder_ms
        if largest > now_ms + AHEAD_MS:
            ahead, times = sum(time > now_ms + AHEAD_MS for time in times), not_ahead(times, now_ms)
            largest = max(times)
        if largest > self._newest.time_ms:
            self._note_newest(times, largest, now_ms)
        running = islice(accumulate(times, max, initial=self.time_ms + disorder_ms), 1, None)
        watermarks = [time - disorder_ms for time in running] if disorder_ms else list(running)
        self.time_ms = watermarks[-1]
        return watermarks, ahead

    def _note_newest(self, times: Sequence[int], time_ms: int, now_ms: int) -> None:
        """Note records of which the newest, at ``time_ms``, is newer than all before.

        A live partition stays live while the worker lags, unless the record cannot have arrived in time. A backfill
        that reaches the present implies nothing about other partitions, so the topic is only live if live records
        continue.
        """
        oldest_live_ms = (self._at_end_ms if self._newest.is_live else now_ms) - self._disorder_ms - MARGIN_MS
        if not self._is_topic_live and any(self._newest.time_ms < time < oldest_live_ms for time in times):
            self._history_ms = now_ms
        self._newest = MaxEventTime(time_ms, time_ms >= oldest_live_ms)
        self._is_topic_live = self._newest.is_live and (self._is_topic_live or now_ms - self._history_ms > MARGIN_MS)
        self._saved.update(zip(self._keys[:2], (time_ms, self._newest.is_live + self._is_topic_live), strict=True))
        self._context.progress.note(self._topic, MaxEventTime(time_ms, self._is_topic_live))

    def seen_at_end(self, now_ms: int) -> None:
        """Note that all records of the partition are handled. The watermark moves on if it is idle."""
        policy = self._context.policy
        if self._context.is_watched and not self._is_new and now_ms - self._at_end_ms > STALL_MS:
            self._idle_from_ms = max(self._idle_from_ms, now_ms + min(policy.idle_ms, MARGIN_MS))
        self._at_end_ms, self._is_new = now_ms, False
        if now_ms >= self._idle_from_ms:
            self.time_ms = max(self.time_ms, self._idle_time_ms(now_ms) - self._disorder_ms)

    def _idle_time_ms(self, now_ms: int) -> int:
        """Return the event time of the idle partition, or NEVER if it has none."""
        policy, progress = self._context.policy, self._context.progress
        if not policy.wall_clock:
            return progress.newest_ms(self._partners) if policy.is_explicit else NEVER
        borrows = bool(self._partners) and progress.is_live(self._topic, self._partners)
        if policy.is_explicit or self._newest.is_live or borrows:
            return now_ms - policy.idle_ms
        has_history = self._newest.time_ms != NEVER or progress.newest_ms(self._partners) != NEVER
        if has_history and self._topic in self._context.warns and self._topic not in progress.warned:
            progress.warned.add(self._topic)
            log.warning(
                "%s is idle, and its newest records are not live, so event time stands still: the last windows stay "
                "open and timers wait. Behind key_by and in a join, an empty partition holds back all of them. They go "
                'on with newer records in each partition. To close them by the wall clock, give App(idle="10s"); '
                "history that comes after such a pause is then late.",
                self._topic,
            )
        return NEVER
