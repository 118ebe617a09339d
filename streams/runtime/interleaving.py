"""Processes interleaved inputs in whole batches, with the results of processing one record at a time.

``InputMerger`` takes a *run* of records from all inputs, in merge order. The task's steps are divided into *segments*.
A segment begins behind a source step or a join of streams, and ends at the next such join. Each segment gets all its
rows of the run at once, after the segments that it depends on. The merge order matters only where segments meet:

* A join of streams holds the rows of both sides, and then processes them by their positions in the run.
* A table that another segment looks up is written first, and its store logs each write with its position. Before each
  lookup, the store is rewound to the position of the row.
* The watermark of a segment is a column with a value for each position. The segment's rows are split only where one of
  its windows, timers or expiries may be due.

If segments meet in any other way, as in ``merge`` or in a shared store of ``process``, the task has no ``Interleaver``.
It is then fed consecutive records of one topic at a time.

Invariants:

* A run is complete before the next one begins, and before a commit. It stays open only during asynchronous calls.
* Neither results nor their order depend on where a run ends.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from graphlib import CycleError, TopologicalSorter
from typing import Any, NamedTuple

from ..joins.steps import ExpiringTableStep, LookupJoinStep, TableStep
from ..joins.streams import StreamJoinStep, StreamSide
from ..rows import MergedRun, MixedBatch, Rows, TimedBatch
from ..state.steps import ExpiryStep, FoldStep
from ..state.store import WRITE_TIMES
from ..steps.calls import CallStep
from ..steps.send import SendStep
from ..steps.source import WRITTEN, SourceStep, next_split_ms
from ..steps.step import Step, TaskContext
from .watermarks import NEVER


class Segment(Step):
    """The first step of a segment. It puts itself between ``head``, a source step or join, and that step's outputs.

    ``timed`` has the segment's steps that follow the watermark.
    """

    def __init__(self, head: Step, context: TaskContext) -> None:
        super().__init__(head.name, context)
        self.name = f"outputs of {head.name}"
        self.head = head
        self.outputs, head.outputs = head.outputs, (self,)
        self.timed: Sequence[Step] = ()
        self.watermarks: Sequence[int] = ()  # at each record of the open run
        self.held: list[Rows] = []  # the rows of a source step in that run
        self._head_ms = NEVER

    def feed(self, rows: Rows) -> None:
        if isinstance(rows.batch, MixedBatch):
            self.forward(rows, rows.batch.watermarks)
        else:
            self.held.append(rows)

    def advance(self, source: Step, time_ms: int) -> None:
        self._head_ms = max(self._head_ms, time_ms)
        if self._context.run is None:
            super().advance(source, self._head_ms)

    def forward(self, rows: Rows, watermarks: Sequence[int]) -> None:
        """Forward rows, each at its watermark."""
        count, begin = len(rows.values), 0
        while begin < count and self._context.failures.stopped is None:
            end = begin + 1 if self.is_serial else count
            if self.timed:
                end = bisect_left(watermarks, next_split_ms(self.timed, watermarks[begin]), begin, end)
                self.advance_to(watermarks[begin])
            self.pass_on(rows if end - begin == count else rows.part(begin, end))
            begin = end

    def advance_to(self, time_ms: int) -> None:
        """Advance the watermark. What is due on the way counts as written with the record that has made it due."""
        run, watermarks = self._context.run, self.watermarks
        while run is not None and self.timed and self.time_ms < time_ms:
            at = bisect_left(watermarks, min(time_ms, next_split_ms(self.timed, self.time_ms)))
            self._context.times[WRITTEN] = run.written[at]
            super().advance(self.head, min(time_ms, watermarks[at]))
        super().advance(self.head, time_ms)


# --- the plan ---------------------------------------------------------------------------------------------------------


class SharedTable(NamedTuple):
    """A store that one segment writes and others look up."""

    store: str
    writer: TableStep | FoldStep
    readers: list[LookupJoinStep]


class Plan(NamedTuple):
    """How a task processes runs. ``head_of`` has for each step the head of its segment."""

    heads: list[Step]  # each after those that it depends on
    head_of: dict[Step, Step]
    tables: list[SharedTable]

    @property
    def positioned(self) -> set[Step]:
        """The steps that process each row at its position in the run."""
        sides: set[Step] = {step for step in self.head_of if isinstance(step, StreamSide)}
        return sides.union(*([table.writer, *table.readers, *_expiries(table.writer)] for table in self.tables))


def plan_runs(entries: Mapping[str, Sequence[SourceStep]], steps: Sequence[Step]) -> Plan | None:
    """Return how to process a task's records in runs, or None if its steps do not allow that, or do not need it."""
    heads: list[Step] = [step for step in steps if isinstance(step, SourceStep | StreamJoinStep)]
    head_of = _divide(heads)
    if len(heads) < 2 or head_of is None or any(len(sources) > 1 for sources in entries.values()):
        return None
    if (tables := _shared_tables(head_of)) is None:
        return None
    before: dict[Step, list[Step]] = {head: [] for head in heads}
    for step, head in head_of.items():
        for join in step.outputs if isinstance(step, StreamSide) else ():
            before[join].append(head)
    if not _has_distinct_positions(before, head_of, tables):
        return None
    for table in tables:
        for reader in table.readers:
            before[head_of[reader]].append(head_of[table.writer])
    try:
        plan = Plan(list(TopologicalSorter(before).static_order()), head_of, tables)
    except CycleError:
        return None
    return plan if _keeps_positions(plan) else None


def _behind(step: Step) -> Iterator[Step]:
    """Yield the steps from the outputs of ``step`` to the end of their segment, except for expiry steps."""
    for output in () if isinstance(step, StreamSide) else step.outputs:
        if not isinstance(output, ExpiryStep):  # it follows all steps that use its store
            yield output
            yield from _behind(output)


def _expiries(step: Step) -> list[Step]:
    return [output for output in step.outputs if isinstance(output, ExpiryStep)]


def _stores(step: Step) -> frozenset[str]:
    """Return the stores of a step, without those for the write times of others."""
    return step.stores - {store + WRITE_TIMES for store in step.stores}


def _divide(heads: Sequence[Step]) -> dict[Step, Step] | None:
    """Return the head of each step's segment, or None if segments share a step or an output topic."""
    found = {(step, head): None for head in heads for step in _behind(head)}
    targets = {(step.topic if isinstance(step, SendStep) else step, head) for step, head in found}
    return None if len(dict(targets)) < len(targets) else dict(found.keys())


def _shared_tables(head_of: Mapping[Step, Step]) -> list[SharedTable] | None:
    """Return the stores that several segments use, or None if one of them cannot be rewound for lookups."""
    users: defaultdict[str, list[Step]] = defaultdict(list)
    for step in head_of:
        for store in sorted(_stores(step)):
            users[store].append(step)
    tables = []
    for store, steps in users.items():
        if len({head_of[step] for step in steps}) == 1:
            continue
        readers = [step for step in steps if isinstance(step, LookupJoinStep)]
        writer, *others = [step for step in steps if step not in readers] or steps
        if not isinstance(writer, TableStep | FoldStep):
            return None
        if _expiries(writer) and (not isinstance(writer, ExpiringTableStep) or len(writer.outputs) > 1):
            return None  # its removals would overtake its other rows
        if any(step.store_access != "change" or head_of[step] is not head_of[writer] for step in others):
            return None
        tables.append(SharedTable(store, writer, readers))
    return tables


def _has_distinct_positions(
    before: Mapping[Step, Sequence[Step]], head_of: Mapping[Step, Step], tables: Sequence[SharedTable]
) -> bool:
    """Return whether positions decide the order wherever segments meet. They do not among the rows of one record."""

    def sources(head: Step) -> set[Step]:
        return set[Step]().union(*map(sources, before[head])) or {head}

    def is_forked_at_source(join: Step) -> bool:  # then the rows of a record reach it in the order of the branches
        left, right = before[join]
        branches = [any(join in step.outputs for step in (each, *_behind(each))) for each in left.outputs]
        return left is right and isinstance(left, SourceStep) and sum(branches) == 2

    joins = [head for head in before if isinstance(head, StreamJoinStep)]
    if any(len(before[join]) != 2 for join in joins):
        return False
    pairs = [before[join] for join in joins if not is_forked_at_source(join)]
    pairs += [(head_of[table.writer], head_of[reader]) for table in tables for reader in table.readers]
    return all(sources(one).isdisjoint(sources(other)) for one, other in pairs)


def _keeps_positions(plan: Plan) -> bool:
    """Return whether all rows that reach the positioned steps have a position, and their segment's watermark."""
    positioned, shared = plan.positioned, {table.store for table in plan.tables}
    versioned = {plan.head_of[table.writer] for table in plan.tables if table.writer.follows_watermark}
    for step, head in plan.head_of.items():
        later = positioned.intersection(_behind(step))
        if step.ways > 1 and (later or step in positioned):
            return False
        if step in positioned and not _stores(step) <= shared:
            return False
        # Such a step makes rows without a position, or has its segment advance a table with a horizon between two rows.
        is_timed = step.follows_watermark or type(step).tick is not Step.tick or bool(_expiries(step))
        if is_timed and step not in positioned and (later or head in versioned):
            return False
        # Without runs, the calls for a stream's later records begin while earlier ones still run.
        if isinstance(step, CallStep) and step.waits and any(isinstance(each, LookupJoinStep) for each in later):
            return False
    return True


# --- runs -------------------------------------------------------------------------------------------------------------


class TableReplay:
    """Lets the steps of a shared table see it as it is at each position of a run."""

    def __init__(self, table: SharedTable, context: TaskContext, segment_of: Mapping[Step, Segment]) -> None:
        store = context.stores[table.store]
        self.stores = [store, *([context.stores[store.spec.write_times.name]] if store.spec.ttl_ms else [])]
        self.segment = segment_of[table.writer]
        self._writer = table.writer
        self._expiries = _expiries(table.writer)
        # With a history or a ttl, the watermarks of these steps decide which rows the table keeps.
        steps: list[Step] = [table.writer, *table.readers] if table.writer.follows_watermark else []
        self.clocks = [(step, segment_of[step]) for step in steps]
        self._next = 0  # the first record of the run that the writer's watermark has not reached

    def write_at(self, position: int) -> None:
        """Prepare for a write, after deleting the rows that are due before it."""
        while self.clocks and self._next <= position >> 1:
            has_advanced = self.segment.watermarks[self._next] > self._writer.time_ms
            self._set_clocks(self._next)
            for expiry in self._expiries:
                if (time_ms := min([step.time_ms for step, _ in self.clocks])) > expiry.time_ms:
                    expiry.time_ms, has_advanced = time_ms, True
            if has_advanced:
                self._log_at(2 * self._next)
                self._writer.on_time()
            self._next += 1
        self._log_at(position)

    def end_writes(self, last: int) -> None:
        self.write_at(last)
        self._log_at(None)
        self._next = 0

    def read_at(self, position: int) -> None:
        for store in self.stores:
            store.rewind(position)
        self._set_clocks(position >> 1)

    def end_reads(self, last: int) -> None:
        self.read_at(last)
        for store in self.stores:
            store.end_log()

    def _log_at(self, position: int | None) -> None:
        for store in self.stores:
            store.position = position

    def _set_clocks(self, at: int) -> None:
        for step, segment in self.clocks:
            step.time_ms = segment.watermarks[at]


class Interleaver:
    """Processes the runs of one task. ``segments`` has the segment behind each head of the plan."""

    def __init__(self, plan: Plan, segments: Mapping[Step, Segment], context: TaskContext) -> None:
        self._context = context
        self._segments = [segments[head] for head in plan.heads]
        segment_of = {step: segments[head] for step, head in plan.head_of.items()}
        self._sides: defaultdict[Step, list[Segment]] = defaultdict(list)  # by join
        self._calls: list[CallStep] = []  # whose results a run needs
        for step, segment in segment_of.items():
            for join in step.outputs if isinstance(step, StreamSide) else ():
                self._sides[join].append(segment)
            if isinstance(step, CallStep) and plan.positioned.intersection(_behind(step)):
                self._calls.append(step)
        self._replays = [TableReplay(table, context, segment_of) for table in plan.tables]
        read: defaultdict[LookupJoinStep, list[TableReplay]] = defaultdict(list)
        for table, replay in zip(plan.tables, self._replays, strict=True):
            table.writer.at_positions = partial(self._writing, replay)
            for reader in table.readers:
                read[reader].append(replay)
                reader.at_positions = partial(self._reading, read[reader])
        self._follow_time = {segment for segment in self._segments if segment.timed}.union(
            *self._sides.values(), (segment for replay in self._replays for _, segment in replay.clocks)
        )
        self._rest: Iterator[None] = iter(())

    def _writing(self, replay: TableReplay, arguments: Iterable[Any], rows: Rows, begin: int) -> Iterator[Any]:
        if self._context.run is None:
            yield from arguments
            return
        for argument, position in zip(arguments, self._context.run.positions_of(rows, begin), strict=True):
            replay.write_at(position)
            yield argument

    def _reading(self, replays: list[TableReplay], arguments: Iterable[Any], rows: Rows, begin: int) -> Iterator[Any]:
        changing = [replay for replay in replays if replay.clocks or replay.stores[0].has_log]
        if self._context.run is None or not changing:
            yield from arguments
            return
        for argument, position in zip(arguments, self._context.run.positions_of(rows, begin), strict=True):
            for replay in changing:
                replay.read_at(position)
            yield argument

    def process(self, run: MergedRun) -> None:
        """Process the open run, whose batches the source steps have decoded."""
        self._rest = self._phases(run)
        self.resume()

    def resume(self) -> None:
        """Continue the open run, as far as asynchronous calls allow."""
        while self._context.run is not None and self._context.failures.stopped is None:
            if any(call.oldest is not None for call in self._calls):
                return
            next(self._rest, None)

    def _phases(self, run: MergedRun) -> Iterator[None]:
        self._set_watermarks(run)
        last = 2 * len(run.topics) - 1
        for segment in self._segments:
            if isinstance(segment.head, StreamJoinStep):
                segment.head.join_run()
            held, segment.held = segment.held, []
            for rows in held:
                positions = run.positions_of(rows) if segment.timed else ()
                segment.forward(rows, [segment.watermarks[position >> 1] for position in positions])
            if segment.timed:
                segment.advance_to(segment.watermarks[-1])
            yield
            for replay in self._replays:
                if replay.segment is segment:
                    replay.end_writes(last)
        for replay in self._replays:
            replay.end_reads(last)
        self._end(run)

    def _end(self, run: MergedRun) -> None:
        self._context.run = None
        if self._follow_time:
            self._context.times[WRITTEN] = run.written[-1]
        for segment in self._segments:
            segment.advance(segment.head, segment.watermarks[-1] if segment.watermarks else NEVER)
            segment.watermarks = ()

    def _set_watermarks(self, run: MergedRun) -> None:
        """Compute, for each record of the run, the watermarks of the segments that need them, and ``run.written``."""
        written = [NEVER] * len(run.topics)
        for segment in self._segments:
            head = segment.head
            if isinstance(head, StreamJoinStep):
                left, right = self._sides[head]
                segment.watermarks = head.begin_run(list(map(min, left.watermarks, right.watermarks)))
            elif isinstance(head, SourceStep) and segment in self._follow_time:
                watermarks = run.announced(head.given.topic, head.given.disorder_ms)
                for rows in segment.held:
                    if isinstance(batch := rows.batch, TimedBatch):
                        for position, index in zip(run.positions_of(rows), rows.indices, strict=True):
                            watermarks[position >> 1] = batch.watermarks[index]
                            written[position >> 1] = batch.written[index]
                segment.watermarks = _running_max(watermarks, segment.time_ms)
        if self._follow_time:
            run.written = _running_max(written, self._context.times.get(WRITTEN, NEVER))


def _running_max(times: Iterable[int], largest: int) -> list[int]:
    return [largest := time if time > largest else largest for time in times]
