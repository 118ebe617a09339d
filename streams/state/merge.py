"""Merges the inputs of a task in the order of event time, so that history is handled as it would have been live.

An input is a partition of one of the task's topics, or a channel of a repartition topic. The next record is the
earliest among the first ones of all inputs; ties go to tables, and then by the names of topics and channels. The order
within an input always stays. An input without a record here may still have an earlier one, so the others wait for it:

* for a partition, until it is read to its end;
* for a channel, until its watermark has passed them, or a mark says that it has sent the results of all input that was
  written before them, by the wall clock. They still wait for the earlier results of its open windows and timers.

So the order depends only on the records, unless one is written after later ones of other inputs have been handled.

A table topic has no times but its timestamps, which say when its records were written. So it is compared with the time
at which a stream's record was written, and not with its event time. History thus finds a table that was loaded before
it.
"""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate, islice
from typing import NamedTuple

from ..event_time import NEVER, InputProgress, not_ahead
from ..repartition import NONE_PENDING
from ..rows import InputBatch, TimedBatch
from ..task import Task
from .channels import KEY, OFFSET, RANK, WATERMARK, WRITTEN, ChannelRow, Channels, by_key
from .inbox import Inbox, Unread

MergePosition = tuple[int, int, int]
"""A place in the order: a time, the rank of a topic, and that of a channel."""
LAST: MergePosition = 1 << 63, 0, 0


class _Head(NamedTuple):
    """The first record of an input, which had reached the task's topic by ``arrived_ms``."""

    position: MergePosition
    written_ms: int
    topic: str
    arrived_ms: int


class _Turn(NamedTuple):
    """The records to handle next: those of a topic before ``bound`` that were written before ``written_ms``."""

    topic: str
    bound: MergePosition = LAST
    written_ms: int = LAST[0]
    reads: bool = False  # the repartition topic is only divided into its channels


class InputMerger:
    """Feeds a task from its inbox. ``channels`` has the repartition topics among its topics.

    ``may_have_more`` tells whether a topic has records that are not in the inbox. Nothing waits for channels that
    depend on this task's own results.
    """

    def __init__(
        self,
        task: Task,
        number: int,
        inbox: Inbox,
        channels: Mapping[str, Channels],
        may_have_more: Callable[[str], bool],
        progress: InputProgress,
    ) -> None:
        self._task = task
        self._number = number
        self._inbox = inbox
        self._channels = channels
        self._may_have_more = may_have_more
        self._progress = progress
        self._ranks = {topic: rank for rank, topic in enumerate(inbox.queues)}
        self._plain = [topic for topic in inbox.queues if topic not in channels]
        self._is_single = len(self._ranks) == 1 and not self._ranks.keys() & task.graph.ordered
        self._cyclic = task.graph.cyclic.intersection(channels)
        self._tables = {topic for topic in self._plain if topic in task.graph.tables and not task.has_own_times(topic)}
        # Records wait for the open windows of other tasks only among equals. A stream would otherwise wait for a grace.
        only = next(iter(channels.values())) if channels and len(self._ranks) == 1 and not self._is_single else None
        self._sorted = only if only is not None and only.has_one_unit else None
        self._last_topic = ""
        self._complete_ms = NEVER

    # --- for the engine ----------------------------------------------------------------------------------------------

    @property
    def has_next(self) -> bool:
        """Whether ``handle`` would do something."""
        return isinstance(self._next(), _Turn)

    @property
    def waits_for_marks(self) -> bool:
        """Whether records wait for a task before a repartition topic to say how far it has come."""
        return bool(self._channels) and isinstance(self._next(), str) and not self._waits_for_results()

    def _waits_for_results(self) -> bool:
        """Whether the tasks before this one have handled their input, but have earlier results to come."""
        if self._sorted is None or not (heads := self._heads()):
            return False
        arrived_ms = max(head.arrived_ms for head in heads)
        return all(each.chunks or each.complete_ms >= arrived_ms for each in self._sorted.active)

    def progress(self, now_ms: int) -> tuple[int, int]:
        """Return ``complete_ms`` and ``pending_ms`` for the task's marks, as far as they follow from its input."""
        is_held = isinstance(self._next(), str) and self._waits_for_results()
        times, pending = [now_ms], [NONE_PENDING]
        for topic in self._plain:
            times.append(NEVER if self._inbox.queues[topic] or self._may_have_more(topic) else now_ms)
        for topic in self._channels.keys() - self._cyclic:
            for each in self._channels[topic].active:
                times.append((now_ms if is_held else NEVER) if each.chunks else each.complete_ms)
                if self._sorted is not None:
                    pending.append(min(each.head[KEY], each.pending_ms) if each.chunks else each.pending_ms)
        if min(times) != NEVER:
            self._complete_ms = min(times)
        return self._complete_ms, min(pending)

    def handle(self, records_max: int) -> int:
        """Feed the task up to so many records. Returns how many it has read or got."""
        task, count = self._task, 0
        while count < records_max and task.failures.stopped is None and isinstance(turn := self._next(), _Turn):
            if not turn.reads:
                if turn.topic != self._last_topic and task.is_busy:
                    break  # the records would overtake those that are in an asynchronous step
                self._last_topic = turn.topic
                if len(self._ranks) > 1:
                    turn = self._before_due(turn)
            count += self._take_turn(turn, records_max - count)
            if task.is_full:
                break
        if count:
            self._advance_all()
        return count

    def save(self) -> None:
        """Put the records that wait into their stores, before a commit."""
        for channels in self._channels.values():
            channels.save()

    # --- whose turn it is --------------------------------------------------------------------------------------------

    def _next(self) -> _Turn | str | None:
        """Return the next turn, or else the repartition topic whose marks the records here wait for."""
        queues = self._inbox.queues
        if self._is_single:
            return next((_Turn(topic) for topic, queue in queues.items() if queue), None)
        if any(not queues[topic] and self._may_have_more(topic) for topic in self._plain):
            return None
        heads = self._heads()
        limit, awaited = self._limit(heads)
        turn = self._turn_among(heads, limit)
        if turn is not None:
            return turn
        wanted = [awaited] if heads else self._channels
        return next((_Turn(topic, reads=True) for topic in wanted if queues[topic]), awaited if heads else None)

    def _heads(self) -> list[_Head]:
        """Return the first records of all inputs, in order."""
        heads = []
        for topic in self._plain:
            if queue := self._inbox.queues[topic]:
                first = self._with_keys(queue[0])
                position = first.keys[first.at], self._ranks[topic], 0
                heads.append(_Head(position, first.written[first.at], topic, first.read_ms))
        for topic, channels in self._channels.items():
            for channel in channels.all:
                if channel.chunks:
                    row, chunk = channel.head, channel.chunks[0]
                    position = row[KEY], self._ranks[topic], channel.rank
                    heads.append(_Head(position, row[WRITTEN], topic, chunk.sent_ms))
        return sorted(heads)

    def _with_keys(self, unread: Unread) -> Unread:
        if not unread.keys:
            stamps = not_ahead(unread.batch.times, unread.read_ms)
            unread.keys = unread.written = list(accumulate(stamps, max))
            if self._task.has_own_times(unread.batch.topic):
                unread.keys = list(accumulate(not_ahead(self._task.event_times(unread.batch), unread.read_ms), max))
                unread.written = list(map(max, unread.keys, unread.written))
        return unread

    def _limit(self, heads: Sequence[_Head]) -> tuple[MergePosition, str]:
        """Return the first position at which a channel without records may still send one, and its topic."""
        found, arrived_ms = (LAST, ""), max([head.arrived_ms for head in heads], default=NEVER)
        for topic, channels in self._channels.items():
            if topic in self._cyclic:
                if self._inbox.queues[topic] and not any(head.topic == topic for head in heads):
                    return (-LAST[0], 0, 0), topic  # what it has is read first
                continue
            for channel in channels.active:
                if channel.chunks:
                    continue
                if channel.complete_ms < arrived_ms:
                    found = min(found, ((channel.time_ms, self._ranks[topic], channel.rank), topic))
                elif channels is self._sorted:
                    found = min(found, ((max(channel.time_ms, channel.pending_ms), 0, channel.rank), topic))
        return found

    def _turn_among(self, heads: Sequence[_Head], limit: MergePosition) -> _Turn | None:
        tables = [head for head in heads if head.topic in self._tables]
        streams = [head for head in heads if head.topic not in self._tables]
        first = streams[0] if streams and streams[0].position < limit else None
        if tables:
            until_ms = limit[0] if first is None else first.written_ms
            if tables[0].position[0] <= until_ms:
                return _Turn(tables[0].topic, min([(until_ms + 1, -1, 0), *(head.position for head in tables[1:])]))
        if first is None:
            return None
        bound = min([limit, *(head.position for head in streams if head.topic != first.topic)])
        return _Turn(first.topic, bound, tables[0].position[0] if tables else LAST[0])

    # --- a turn ------------------------------------------------------------------------------------------------------

    def _take_turn(self, turn: _Turn, records_max: int) -> int:
        topic, inbox, channels = turn.topic, self._inbox, self._channels.get(turn.topic)
        if channels is None:
            batch = inbox.take(topic, records_max if self._is_single else min(records_max, self._plain_count(turn)))
            self._task.feed(batch)
            return len(batch.offsets)
        if turn.reads:
            read_ms = inbox.queues[topic][0].read_ms
            batch = inbox.take(topic, LAST[0])
            if channels.add(batch, read_ms):
                self._progress.request_marks()  # tasks of other workers may wait for ours
        elif self._is_single:
            batch = inbox.take(topic, records_max)
            self._task.feed(channels.without_marks(batch))
        else:
            batch = self._merged(channels, turn, records_max)
            self._task.feed(batch)
        others = [head.position[0] for head in self._heads() if head.topic != topic] if len(self._ranks) > 1 else []
        self._task.advance(topic, min([channels.watermark_ms, *others]))
        return len(batch.offsets)

    def _before_due(self, turn: _Turn) -> _Turn:
        """Do what the other topics make due before the first record of a turn, and end it before the next such time.

        Their next records tell how far their watermarks will come. So the result of a window finds a table as it was
        at the window's end, even if the record that closes the window is much later.
        """
        task = self._task
        if task.due_time_ms is None:
            return turn
        heads = self._heads()
        time_ms = next(head.position[0] for head in heads if head.topic == turn.topic)
        for head in heads:
            if head.topic != turn.topic and head.topic not in self._channels:
                task.advance_before(head.topic, head.position[0], time_ms)
        for topic, channels in self._channels.items():
            if topic != turn.topic:
                task.advance(topic, min(channels.watermark_ms, time_ms))
        due_ms = task.due_time_ms
        return turn if due_ms is None or due_ms <= time_ms else turn._replace(bound=min(turn.bound, (due_ms, -1, 0)))

    def _advance_all(self) -> None:
        """Pass on the watermarks that have waited for records of other topics."""
        if len(self._ranks) > 1 and self._channels and not self._heads():
            for topic, channels in self._channels.items():
                self._task.advance(topic, channels.watermark_ms)

    def _plain_count(self, turn: _Turn) -> int:
        """Return how many records of a partition's first batch have their turn."""
        first = self._inbox.queues[turn.topic][0]
        search = bisect_right if (self._ranks[turn.topic], 0) < turn.bound[1:] else bisect_left
        end = search(first.keys, turn.bound[0], first.at)
        return bisect_left(first.written, turn.written_ms, first.at, end) - first.at

    def _merged(self, channels: Channels, turn: _Turn, records_max: int) -> InputBatch:
        """Remove and return the records of a repartition topic that have their turn, in order."""
        rank = self._ranks[turn.topic]
        waiting = [channel for channel in channels.all if channel.chunks]
        # The next chunk of a channel is not compared, so no record may pass the end of its first one.
        bound = min([turn.bound, *((each.chunks[0].rows[-1][KEY], rank, each.rank + 1) for each in waiting)])
        if turn.written_ms != LAST[0]:
            records_max = min(records_max, 100)  # a table's turn may come soon
        rows: list[ChannelRow] = []
        for channel in waiting:
            chunk = channel.chunks[0]
            search = bisect_right if (rank, channel.rank) < bound[1:] else bisect_left
            end = search(chunk.rows, bound[0], chunk.at, min(len(chunk.rows), chunk.at + records_max), key=by_key)
            rows += chunk.rows[chunk.at : end]
        rows.sort(key=by_key)  # stable, so ties stay in the order of ranks and offsets
        written = (index for index, row in enumerate(islice(rows, records_max)) if row[WRITTEN] >= turn.written_ms)
        del rows[next(written, records_max) if turn.written_ms != LAST[0] else records_max :]
        columns = list(zip(*rows, strict=True))
        counts = Counter(columns[RANK])
        for channel in waiting:
            if counts[channel.rank]:
                channels.remove(channel, counts[channel.rank])
        # The watermark at a record is the smallest among those of the records from there on, here and in the channels.
        watermarks = list(accumulate(reversed(columns[WATERMARK]), min, initial=channels.watermark_ms))[:0:-1]
        batch = InputBatch._make((turn.topic, self._number, *columns[OFFSET:WATERMARK]))
        return TimedBatch.of(batch, watermarks, *columns[WATERMARK + 1 :])
