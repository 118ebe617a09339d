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
is. A topic without any record counts as live if it is combined with a live topic. Tasks share this through
``InputProgress``. With an explicit ``idle``, every idle partition follows the wall clock. With ``wall_clock=False``
none does; with both, an idle partition follows the largest event time of the topics that it is combined with.

A topic that is not live, but whose event time keeps pace with the wall clock, is a lagging feed: see ``FeedPace``. Its
empty partitions follow its event time minus MARGIN_MS. A partition with records does not, since its producer may lag
further than the others.

Invariants:

* The watermark of a ``PartitionWatermark`` never decreases. It is NEVER before the first record or idle period.
* On a cluster, the wall clock is the cluster time, and idleness needs the worker's own clock to agree.
* A record more than AHEAD_MS ahead of the wall clock does not advance it.
* The largest event time, the liveness and the last arrival are kept in the task's times, which a stateful task commits
  to a changelog. The next owner of the task derives the watermark from them.
* A restart changes no liveness. Each change is also in the worker registry before its record is committed, for tasks
  without such a changelog. The records that a live partition got while no worker read it count as live.
"""

import logging
import sys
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
SAMPLE_MS = 1_000
"""How often an application without event time checks that a partition is still live."""
STALL_MS = 5_000
"""If a partition was not seen at its end for so long, the worker may have stalled, so idleness is postponed."""
JITTER_MS = 30_000
"""By how much the lag of a feed may change from one period to the next."""
SILENT_MS = 60_000
"""The log names a partition that has been idle for so long, and that a lagging feed has passed by as much."""
PACE_MIN_MS, PACE_MAX_MS = 15_000, 120_000
"""The bounds of a period over which the lag of a topic is measured. Between them it is a quarter of that lag."""


def not_ahead(times: Sequence[int], now_ms: int) -> Sequence[int]:
    """Return the times with NEVER in place of those that are too far ahead of the wall clock."""
    limit_ms = now_ms + AHEAD_MS
    return times if max(times) <= limit_ms else [NEVER if time > limit_ms else time for time in times]


class IdlePolicy(NamedTuple):
    """The options ``idle`` and ``wall_clock`` of ``App``. ``is_explicit`` is True if the program has set ``idle``."""

    idle_ms: int = MARGIN_MS
    is_explicit: bool = False
    wall_clock: bool = True


class MaxEventTime(NamedTuple):
    """The largest event time in a partition or topic, and whether its records arrive in real time."""

    time_ms: int
    is_live: bool


class FeedPace:
    """Distinguishes a feed that runs at a steady delay from a backfill of historical data.

    With a feed, an empty partition may advance to the topic's event time. A backfill may still write old records to it.
    A feed lags steadily behind the wall clock, while a backfill's lag shrinks as records come and grows in pauses. The
    smallest lags of two consecutive periods are compared, so that jitter and uploads in batches do not matter.
    """

    def __init__(self, time_ms: int, now_ms: int) -> None:
        self._newest_ms = time_ms
        self._began_ms = now_ms  # of the current period
        self._lag_ms = now_ms - time_ms  # the smallest in it
        self._last_lag_ms: int | None = None  # that of the period before
        self._is_steady = False

    def keeps_pace(self, time_ms: int, now_ms: int) -> bool:
        """Note a record's event time. Returns whether it is the newest so far, and the topic's lag is steady."""
        if time_ms <= self._newest_ms:
            return False
        self._newest_ms, lag_ms = time_ms, now_ms - time_ms
        period_ms = min(max(lag_ms // 4, PACE_MIN_MS), PACE_MAX_MS)
        if now_ms - self._began_ms >= period_ms:
            self._is_steady = self._last_lag_ms is not None and abs(self._lag_ms - self._last_lag_ms) <= JITTER_MS
            self._began_ms, self._last_lag_ms, self._lag_ms = now_ms, self._lag_ms, lag_ms
        self._lag_ms = min(self._lag_ms, lag_ms)
        return self._is_steady and self._last_lag_ms is not None and abs(lag_ms - self._last_lag_ms) <= JITTER_MS


class InputProgress:
    """The event-time progress of each input topic, shared by all tasks of an application.

    Workers exchange ``newest`` and ``feeds`` through the worker registry. ``listeners`` are called when a task waits
    for watermark records of its upstream tasks. See ``repartition``.
    """

    def __init__(self) -> None:
        self.newest: dict[str, MaxEventTime] = {}  # by input topic; also by partition, as of its change of liveness
        self.live_since: dict[str, int] = {}  # for those of them that are live, the earliest known live event time
        self.unrecorded: set[str] = set()  # those whose liveness has changed since the last commit
        self.feeds: dict[str, int] = {}  # the event times that topics have reached as lagging feeds
        self.paces: dict[str, FeedPace] = {}  # of the records that this worker reads, by topic
        self.reached_ms: Callable[[int], int] = lambda event_ms: sys.maxsize  # see ClusterTime.reached_ms
        self.listeners: list[Callable[[], None]] = []
        self.warned: set[str] = set()  # the topics for which a warning about open windows was logged
        self.warned_of_silence: set[str] = set()  # likewise, about a silent partition of a lagging feed

    def note(self, topic: str, newest: MaxEventTime) -> None:
        self.newest[topic] = max(self.newest.get(topic, newest), newest)
        if not self.newest[topic].is_live:
            self.live_since.pop(topic, None)
        elif newest.is_live:
            self.live_since[topic] = min(self.live_since.get(topic, newest.time_ms), newest.time_ms)

    def note_own(self, name: str, newest: MaxEventTime) -> None:
        """Do the same as ``note`` for a record that this worker has read."""
        was_live = name in self.live_since
        self.note(name, newest)
        if was_live != (name in self.live_since):
            self.unrecorded.add(name)

    def is_live(self, topic: str, partners: Collection[str]) -> bool:
        """Whether a topic's records arrive in real time. For an empty topic, whether those of any partner do."""
        return any(self.newest[name].is_live for name in self._deciding(topic, partners))

    def note_feed(self, topic: str, time_ms: int) -> None:
        """Note the event time that a topic has reached as a feed with a steady delay. See ``FeedPace``."""
        self.feeds[topic] = max(self.feeds.get(topic, NEVER), time_ms)

    def feed_ms(self, topic: str, partners: Collection[str]) -> int:
        """Return the event time that a topic has reached as a feed with a steady delay, or NEVER.

        A topic without records gets the latest such time of its ``partners``, the topics that it is combined with.
        """
        return max((self.feeds.get(name, NEVER) for name in self._deciding(topic, partners)), default=NEVER)

    def _deciding(self, topic: str, partners: Collection[str]) -> Collection[str]:
        return (topic,) if topic in self.newest else self.newest.keys() & partners

    def newest_ms(self, topics: Collection[str]) -> int:
        return max((self.newest[name].time_ms for name in self.newest.keys() & topics), default=NEVER)

    def request_marks(self) -> None:
        """Call the listeners, so that the tasks of this process send watermark records to their repartition topics."""
        for listener in self.listeners:
            listener()


class TimeContext(NamedTuple):
    """What the watermarks of a task's input partitions depend on.

    ``partners`` has, for each topic whose partitions may hold back others, the input topics that are combined with it.
    ``is_watched`` is set if the engine checks its inputs regularly. ``warns`` has the topics for which a warning is
    logged if an idle partition holds back windows or timers. ``disorder_ms`` is the largest disorder of all inputs.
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
        self,
        name: str,
        topic: str,
        disorder_ms: int,
        context: TimeContext,
        saved: dict[str, int],
        now_ms: int,
        partition: int = 0,
    ) -> None:
        self._topic = topic
        self._partition = f"{name} {partition}"  # its name in InputProgress, which no topic can have
        self._disorder_ms = disorder_ms
        self._context = context
        self._partners = context.partners.get(topic, ())
        self._saved = saved
        self._newest_key = f"newest of {name}"
        self._live_key = f"live of {name}"  # its value is 1 if the partition is live, and 2 if the topic is, too
        self._arrival_key = f"arrival of {name}"
        self._newest = MaxEventTime(saved.get(self._newest_key, NEVER), bool(saved.get(self._live_key)))
        # Invariant: it implies ``_newest.is_live``.
        self._is_topic_live = saved.get(self._live_key) == 2
        self._history_ms = NEVER  # when the last record of history came
        self.time_ms = max(NEVER, self._newest.time_ms - disorder_ms)
        self._idle_from_ms = saved.get(self._arrival_key, now_ms) + context.policy.idle_ms
        self._is_new = True
        self._at_end_ms = NEVER  # when the partition was last seen at its end; later records came since
        self._last_arrival_ms = saved.get(self._arrival_key, NEVER)  # before this task began
        if self._newest.time_ms != NEVER:
            context.progress.note(topic, MaxEventTime(self._newest.time_ms, self._is_topic_live))

    def _resume(self, time_ms: int) -> None:
        """Take the liveness from the registry if the task has saved none. ``time_ms`` is of a new record, or NEVER.

        A partition that has been quiet since its topic became live is live too if a record of that time waits in it.
        """
        live_since = self._context.progress.live_since
        is_live = self._newest.time_ms == NEVER and self._partition in live_since
        if (since_ms := live_since.get(self._topic)) is not None and self._is_new:
            is_live |= self._last_arrival_ms < since_ms <= time_ms
        if is_live:
            self._newest, self._is_topic_live = self._newest._replace(is_live=True), since_ms is not None

    def sample(self, time_ms: int, now_ms: int) -> None:
        """Only decide by one record whether the partition is live."""
        if now_ms - self._at_end_ms >= SAMPLE_MS or not self._newest.is_live:
            self.seen((time_ms,), now_ms)
            self._at_end_ms, self._is_new = now_ms, False

    def seen(self, times: Sequence[int], now_ms: int) -> tuple[list[int], int]:
        """Advance the watermark by the event times of new records.

        Returns the watermark at each record, and how many of the times were too far in the future to advance it.
        """
        self._saved[self._arrival_key] = now_ms
        self._idle_from_ms = now_ms + self._context.policy.idle_ms
        largest, ahead, disorder_ms = max(times), 0, self._disorder_ms
        if largest > now_ms + AHEAD_MS:
            ahead, times = sum(time > now_ms + AHEAD_MS for time in times), not_ahead(times, now_ms)
            largest = max(times)
        if largest > self._newest.time_ms:
            self._note_newest(times, largest, now_ms)
        # The maximum starts at the current watermark, which idleness may have moved past all records.
        running = islice(accumulate(times, max, initial=self.time_ms + disorder_ms), 1, None)
        watermarks = [time - disorder_ms for time in running] if disorder_ms else list(running)
        self.time_ms = watermarks[-1]
        return watermarks, ahead

    def _note_newest(self, times: Sequence[int], time_ms: int, now_ms: int) -> None:
        """Set the largest event time, and decide whether partition and topic are live (get records in real time).

        A live partition stays live while the worker lags, unless ``time_ms`` was already too old when the partition was
        last read to its end. A backfill that reaches the present implies nothing about other partitions, so the topic
        becomes live only once this partition has had no historical record for MARGIN_MS.
        """
        if not self._newest.is_live:
            self._resume(time_ms)
        oldest_live_ms = (self._at_end_ms if self._newest.is_live else now_ms) - self._disorder_ms - MARGIN_MS
        if not self._is_topic_live and any(self._newest.time_ms < time < oldest_live_ms for time in times):
            self._history_ms = now_ms
        self._newest = MaxEventTime(time_ms, time_ms >= oldest_live_ms)
        self._is_topic_live = self._newest.is_live and (self._is_topic_live or now_ms - self._history_ms > MARGIN_MS)
        self._saved[self._newest_key] = time_ms
        self._saved[self._live_key] = self._newest.is_live + self._is_topic_live
        progress = self._context.progress
        progress.note_own(self._topic, MaxEventTime(time_ms, self._is_topic_live))
        if self._newest.is_live != (self._partition in progress.live_since):
            progress.note_own(self._partition, self._newest)
        if self._partners and not self._is_topic_live:
            pace = progress.paces.setdefault(self._topic, FeedPace(time_ms, now_ms))
            if pace.keeps_pace(time_ms, now_ms):
                progress.note_feed(self._topic, time_ms)

    def seen_at_end(self, now_ms: int, *, is_empty: bool = False) -> None:
        """Record that the partition is processed to its end. If it has become idle, the watermark may advance."""
        policy = self._context.policy
        if not self._newest.is_live:
            self._resume(NEVER)
        self._idle_from_ms = min(self._idle_from_ms, now_ms + policy.idle_ms)  # the clock may have been set back
        # After a stall of this worker, the silence proves nothing: records may exist that it has not fetched yet.
        if self._context.is_watched and not self._is_new and now_ms - self._at_end_ms > STALL_MS:
            self._idle_from_ms = max(self._idle_from_ms, now_ms + min(policy.idle_ms, MARGIN_MS))
        self._at_end_ms, self._is_new = now_ms, False
        if now_ms >= self._idle_from_ms:
            self.time_ms = max(self.time_ms, self._idle_time_ms(now_ms, is_empty) - self._disorder_ms)

    def _idle_time_ms(self, now_ms: int, is_empty: bool) -> int:
        """Return the time that an idle partition's watermark follows, or NEVER if the watermark must stand still."""
        policy, progress = self._context.policy, self._context.progress
        if not policy.wall_clock:
            return progress.newest_ms(self._partners) if policy.is_explicit else NEVER
        is_topic_live = bool(self._partners) and progress.is_live(self._topic, self._partners)
        if policy.is_explicit or self._newest.is_live or is_topic_live:
            newest_ms = progress.newest_ms((self._topic, *self._partners))
            return min(now_ms, progress.reached_ms(newest_ms)) - policy.idle_ms
        feed_ms = progress.feed_ms(self._topic, self._partners)
        if is_empty and feed_ms != NEVER:
            return feed_ms - MARGIN_MS
        if feed_ms != NEVER and min(now_ms - self._idle_from_ms, feed_ms - self._newest.time_ms) >= SILENT_MS:
            self._warn_of_silence()
        else:
            self._warn_once()
        return NEVER

    def _warn_of_silence(self) -> None:
        warned = self._context.progress.warned_of_silence
        if self._topic in self._context.warns and self._topic not in warned:
            warned.add(self._topic)
            log.warning(
                "%s is a feed that lags, and one of its partitions has fallen silent. Behind key_by and in a join, it "
                "holds back all windows and timers until it gets records again. To continue without it, use "
                'App(wall_clock=False, idle="1m"). Records that it delivers later for closed windows are then late.',
                self._topic,
            )

    def _warn_once(self) -> None:
        progress = self._context.progress
        has_history = self._newest.time_ms != NEVER or progress.newest_ms(self._partners) != NEVER
        if has_history and self._topic in self._context.warns and self._topic not in progress.warned:
            progress.warned.add(self._topic)
            log.warning(
                "%s has no recent records, so its last windows stay open and its timers wait until newer records come. "
                'To continue without them, use App(..., idle="10s"); old records that come afterwards are then late.',
                self._topic,
            )
