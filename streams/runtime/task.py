"""A task: the steps of one subtopology for one partition number."""

from collections import defaultdict
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from itertools import chain

from ..dsl.topology import Topology
from ..joins.streams import StreamJoinStep, StreamSide
from ..rows import InputBatch, MergedRun, rows_of
from ..steps.calls import CallStep
from ..steps.send import SendStep
from ..steps.source import SourceStep
from ..steps.step import Step, TaskContext
from .interleaving import Interleaver, Segment, plan_runs
from .watermarks import NEVER


class Task:
    """Feeds the records of a subtopology's topics through its own instances of the steps.

    With ``only``, records reach just the step of that name and those after it, for retries of dead letters.

    A step handles a whole batch before the next one gets it. Where two branches of a topic meet again, that would make
    the order depend on the size of the batch, so such a topic is fed one record at a time.

    If ``takes_runs`` is set, the task can process interleaved records of all its topics at once: see ``interleaving``.
    """

    def __init__(self, graph: Topology, subtopology: str, context: TaskContext, only: str | None = None) -> None:
        self.graph = graph
        self._entries, self._steps = graph.steps_for(subtopology, context, only)
        self.failures = context.failures
        self._calls = [step for step in self._steps if isinstance(step, CallStep)]
        self._context = context
        plan = plan_runs(self._entries, self._steps) if only is None else None
        heads = [step for step in self._steps if isinstance(step, StreamJoinStep)] if plan is None else plan.heads
        segments = {head: Segment(head, context) for head in heads}
        self._steps += segments.values()
        self._serial = {topic for topic, sources in self._entries.items() if plan is None and _meet_again(sources, ())}
        self._mark_steps(segments.values(), () if plan is None else plan.positioned)
        self._interleaver = None if plan is None else Interleaver(plan, segments, context)
        self.takes_runs = plan is not None
        if self.takes_runs:
            self._moved, context.moved = context.moved, self._resume
        self._timed = [step for step in self._steps if step.follows_watermark]
        self.has_due_times = any(type(step).due_time_ms is not Step.due_time_ms for step in self._timed)

    def _mark_steps(self, segments: Iterable[Segment], positioned: Container[Step]) -> None:
        """Find the steps that need single rows, and those that need the watermark of each row."""
        for step in self._steps:
            may_split = len(step.outputs) > 1 or isinstance(step, Segment)
            step.is_serial = may_split and _meet_again(step.outputs, positioned)
        heads: list[SourceStep | Segment] = [*chain.from_iterable(self._entries.values()), *segments]
        for head in heads:
            head.timed = list(dict.fromkeys(_timed_steps(head, positioned, is_direct=True)))
            if isinstance(head, SourceStep) and len(head.timed) == 1 and not self.has_calls:
                head.timed[0].takes_batches = head.timed[0].is_direct and head.timed[0].can_take_batches

    def past_only(self, times: Iterable[int]) -> list[int]:
        """Return event times with NEVER in place of those in the future, which must not advance a watermark."""
        now_ms = self._context.now_ms()
        return [time if time <= now_ms else NEVER for time in times]

    def reads(self, topic: str) -> bool:
        return topic in self._entries

    def insert_before(self, name: str, new: Step) -> None:
        new.outputs = tuple(step for step in self._steps if step.name == name)
        for step in self._steps:
            step.outputs = tuple(new if output.name == name else output for output in step.outputs)

    def feed(self, batch: InputBatch) -> None:
        """Handle records of one partition, in order."""
        if not batch.offsets:
            return
        if self.takes_runs and self._context.run is None:
            self.feed_run(MergedRun([batch], [batch.topic] * len(batch.offsets)))
            return
        count = len(batch.offsets)
        for some in (batch.part(at, at + 1) for at in range(count)) if batch.topic in self._serial else (batch,):
            rows = rows_of(some)
            for step in self._entries[batch.topic]:
                step.feed(rows)
            if self.failures.stopped is not None:
                return

    def feed_run(self, run: MergedRun) -> None:
        """Handle interleaved records of several partitions."""
        assert self._interleaver is not None
        assert self._context.run is None
        self._context.run = run
        for batch in run.batches:
            self.feed(batch)
        self._interleaver.process(run)

    def _resume(self) -> None:
        """Continue the open run after an asynchronous call has ended."""
        if self._interleaver is not None and (run := self._context.run) is not None:
            try:
                self._interleaver.resume()
            except Exception as error:  # the event loop would only log it
                self.failures.handle(self._steps[0].name, run.batches[0].record(0), error, "stop")
        self._moved()

    # --- event time --------------------------------------------------------------------------------------------------

    def has_own_times(self, topic: str) -> bool:
        """Return whether a ``time`` function extracts a topic's event times from its values."""
        return any(step.given.time is not None for step in self._entries[topic])

    def trusted_times(self, batch: InputBatch, now_ms: int) -> Sequence[int]:
        """Return the times up to which the next records of a topic may move a watermark, without processing them."""
        sources = self._entries[batch.topic]
        source = next((step for step in sources if step.given.time is not None), sources[0])
        return source.trusted(source.event_times(batch), batch, now_ms)

    def sources_of(self, topic: str) -> Sequence[SourceStep]:
        return self._entries[topic]

    def advance(self, topic: str, time_ms: int) -> None:
        """Advance the source steps of a repartition topic to the watermark ``time_ms``."""
        for step in self._entries[topic]:
            step.advance(step, time_ms)

    def newest_ms(self, topic: str) -> int:
        """Return the largest event time that this instance of the steps has seen in a topic, or NEVER."""
        return max(step.newest_ms for step in self._entries[topic])

    def miss(self, topic: str, time_ms: int, topics: Collection[str] | None) -> None:
        """Report records of ``topic`` that some stores lack. See ``Step.miss``."""
        for step in self._entries[topic]:
            step.miss(time_ms, topics)

    def step(self, name: str) -> Step | None:
        return next((step for step in self._steps if step.name == name), None)

    def advance_before(self, topic: str, next_ms: int, until_ms: int) -> None:
        """Advance a topic's watermark ahead of its next record, which has the time ``next_ms`` and is not fed yet.

        The watermark becomes ``next_ms`` minus the allowed disorder, but at most ``until_ms``.
        """
        # Other source steps might have other times, and a time in the future comes from a wrong clock.
        if len(sources := self._entries[topic]) == 1 and next_ms <= self._context.now_ms():
            sources[0].advance(sources[0], min(until_ms, next_ms - sources[0].given.disorder_ms))

    @property
    def due_time_ms(self) -> int | None:
        """The first watermark at which a step will forward rows, or None."""
        return min((due_ms for step in self._timed if (due_ms := step.due_time_ms) is not None), default=None)

    def pending_ms(self, topic: str) -> int | None:
        """Return the earliest event time of results that windows, timers or expiries still owe ``topic``, or None."""
        times = (step.next_result_ms(output) for step, output in _edges_before(self._steps, topic))
        return min((time_ms for time_ms in times if time_ms is not None), default=None)

    def notice_idle(self, now_ms: int, is_at_end: Callable[[str], bool]) -> None:
        """Move the watermarks of the inputs that are idle."""
        for topic, steps in self._entries.items():
            if is_at_end(topic):
                for step in steps:
                    step.seen_at_end(now_ms)

    def tick(self) -> None:
        """Run the work of each step that is due by wall-clock time."""
        for step in self._steps:
            step.tick()

    @property
    def due_ms(self) -> int | None:
        """The wall-clock time at which ``tick`` next has work if no record arrives, or None."""
        return min((due_ms for step in self._steps if (due_ms := step.due_ms) is not None), default=None)

    @property
    def has_calls(self) -> bool:
        """Whether any step's function is asynchronous or runs in threads."""
        return any(step.waits for step in self._calls)

    @property
    def busy_steps(self) -> list[str]:
        """The names of the steps that wait for calls."""
        return [step.name for step in self._calls if step.oldest is not None]

    @property
    def is_busy(self) -> bool:
        """Whether records are still waiting for asynchronous calls in a step."""
        return any(step.oldest is not None for step in self._calls)

    @property
    def is_full(self) -> bool:
        """Whether the task should get no more records until it has handled some."""
        return self._context.run is not None or any(step.is_full for step in self._calls)

    def save(self) -> None:
        """Let the steps write their state to the stores. Raises StepFailed."""
        for step in self._steps:
            step.save()
        if self.failures.stopped is not None:
            raise self.failures.stopped

    @property
    def room(self) -> int:
        """How many records the task may get at once, so that their calls need not wait to begin."""
        return min((step.room for step in self._calls if step.waits), default=RECORDS_MAX)

    def drop(self) -> None:
        """End the task, and discard the records that it has not finished processing."""
        self._context.run = None
        for step in self._steps:
            step.drop()


def _timed_steps(step: Step, positioned: Container[Step], *, is_direct: bool) -> Iterator[Step]:
    """Yield the steps that depend on the watermark, from ``step`` to the next segment. Also sets ``Step.is_direct``.

    The ``positioned`` steps get the watermark of each row from their run.
    """
    step.is_direct = is_direct and step.ways == 1
    if is_timed := step.follows_watermark and step not in positioned:
        yield step
    for output in _outputs(step, positioned):
        if not isinstance(output, Segment):
            yield from _timed_steps(output, positioned, is_direct=step.is_direct and not is_timed)


def _outputs(step: Step, positioned: Container[Step]) -> Sequence[Step]:
    """Return the outputs of a step, except for a join that restores the order of its rows."""
    return () if isinstance(step, StreamSide) and step in positioned else step.outputs


def _edges_before(steps: Sequence[Step], topic: str) -> Iterator[tuple[Step, Step]]:
    """Yield the (step, next step) edges on all paths that end in a write to ``topic``."""

    def leads_there(step: Step) -> bool:
        return step.topic == topic if isinstance(step, SendStep) else any(map(leads_there, step.outputs))

    return ((step, output) for step in steps for output in step.outputs if leads_there(output))


def _meet_again(sources: Sequence[Step], positioned: Container[Step]) -> bool:
    """Return whether one record can reach the same step, output topic or written store by two different paths."""
    seen: set[Step | str] = set()
    accesses: defaultdict[str, list[str]] = defaultdict(list)
    waiting: list[Step] = list(sources)
    while waiting:
        step = waiting.pop()
        if (target := step.topic if isinstance(step, SendStep) else step) in seen:
            return True
        seen.add(target)
        waiting += _outputs(step, positioned)
        for store in step.stores if step.store_access != "change" else ():
            accesses[store].append(step.store_access)
    return any(len(kinds) > 1 and "write" in kinds for kinds in accesses.values())


# --- batch sizing -----------------------------------------------------------------------------------------------------

TURN_S = 0.02
"""How long a turn should take. Heartbeats, commits and other tasks wait for its end."""
RECORDS_MAX = 5_000


class BatchSizer:
    """Chooses how many records a task is fed at a time, so that processing them takes about TURN_S seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.records = 1
        self._clock = clock
        self._began_s = 0.0

    def begin(self) -> None:
        self._began_s = self._clock()

    def end(self, records: int) -> None:
        """Finish timing a batch of ``records`` records, and size the next one to take about TURN_S."""
        seconds = self._clock() - self._began_s
        wanted = RECORDS_MAX if seconds == 0 else int(records * TURN_S / seconds)
        self.records = max(1, min(wanted, 4 * self.records, RECORDS_MAX))
