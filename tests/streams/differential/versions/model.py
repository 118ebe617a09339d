"""Which input each store reflects through the releases, and which results may and must follow. No code of Ottla.

A history consists of runs, between which no worker lives. After each run, the model gets the group's offsets and the
new records of the outputs. Those of ``consumed`` say which release has read each input record, and so which stores
have got it. A record before the group's offset that a store has not got is *missed* by it.

* A running aggregate has one result for each record that it has got, over exactly these records.
* A lookup has one result for each record, with the table's row of that time, whatever the table has missed.
* A final result of a window or join equals its definition over *all* input, and comes at most once. It must come if
  it begins after the newest record that was missed.

A run is *drained* if the workers had time to finish. Otherwise results may stay owed until a later run.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from . import definitions
from .definitions import NEVER, Input, Results, after_steps, aggregate
from .programs import JOINS, Pipeline, Release

Offsets = dict[tuple[str, int], int]
IDLE_MS = 10_000


class Output(NamedTuple):
    topic: str
    release: int
    key: str
    time_ms: int
    value: Any
    window: tuple[int, ...]
    is_incomplete: bool


@dataclass
class Operator:
    """The state of a pipeline's operator, or of its totals, which then have that operator as their ``upstream``."""

    pipeline: Pipeline  # as it ran last
    upstream: "Operator | None" = None
    rows: dict[int, Input | None] = field(default_factory=dict)  # what it has got, by id; None if filtered
    pending: dict[int, Input] = field(default_factory=dict)  # rows without their running result or lookup, by time
    emitted: set[Any] = field(default_factory=set)  # results that must not come again
    excused: set[Any] = field(default_factory=set)  # results that need not come
    offsets: Offsets = field(default_factory=dict)  # up to which it has certainly run
    bypassed_ms: int = NEVER  # of totals: until then, a release without them may have run the upstream operator
    is_drained: bool = True

    @property
    def delay_ms(self) -> int:
        """The most by which the watermark of the inputs must pass the end of a result."""
        is_behind_join = self.upstream and self.pipeline.kind in JOINS
        return self.pipeline.size_ms + 1 if is_behind_join else self.pipeline.grace_ms

    def results(self, further: list[Input] | tuple[()] = ()) -> Results:
        """Return the final results over its rows, and over those of the ``further`` records that it has not got."""
        if self.upstream:
            return definitions.totals(self.pipeline, self.upstream.results(further))
        rows = {record.id: after_steps(self.pipeline, record) for record in further} | self.rows
        return definitions.final_results(self.pipeline, filter(None, rows.values()))


def operators_of(release: Release) -> dict[str, Pipeline]:
    found = {pipeline.name: pipeline for pipeline in release.pipelines}
    return found | {f"{name}-totals": pipeline for name, pipeline in found.items() if pipeline.has_totals}


def stores_of(name: str, pipeline: Pipeline) -> dict[str, tuple[str, ...]]:
    """Return the inputs of each store of an operator."""
    if pipeline.kind in JOINS and name == pipeline.name:
        return {f"{name}-left": pipeline.inputs[:1], f"{name}-right": pipeline.inputs[1:]}
    return {} if pipeline.kind == "lookup" else {name: pipeline.inputs}


class Model:
    def __init__(self, partitions: int, disorder_ms: int) -> None:
        self._partitions = partitions
        self._disorder_ms = disorder_ms
        self.inputs: dict[int, Input] = {}
        self.releases: list[Release] = []
        self.offsets: Offsets = {}
        self.operators: dict[str, Operator] = {}
        self.rolled_ms: dict[int, int] = {}  # by release: the time of the input when a rolling deploy had replaced it
        self._writers: dict[str, Operator] = {}  # the last one of each output
        self._table_offsets: Counter[tuple[str, int]] = Counter()  # as far as any table may have been read
        self._clock_watermark_ms = NEVER  # as far as the clock may have advanced any watermark

    # --- the input of a store ----------------------------------------------------------------------------------------

    def records(self, topics: tuple[str, ...] | list[str]) -> list[Input]:
        return [record for record in self.inputs.values() if record.topic in topics]

    def consumed(self, topics: tuple[str, ...] | list[str]) -> list[Input]:
        return [record for record in self.records(topics) if _is_before(record, self.offsets)]

    def missed(self, name: str, topics: tuple[str, ...]) -> list[Input]:
        return self._missed(self.operators[name], topics) if name in self.operators else self.consumed(topics)

    def _missed(self, operator: Operator, topics: tuple[str, ...]) -> list[Input]:
        chain = [operator, *filter(None, [operator.upstream])]
        return [record for record in self.consumed(topics) if any(record.id not in each.rows for each in chain)]

    def _missed_ms(self, operator: Operator) -> int:
        """Return the newest event time up to the end of the last gap in any partition."""
        topics = operator.pipeline.inputs
        ends = {(record.topic, record.partition): record.offset + 1 for record in self._missed(operator, topics)}
        return max([operator.bypassed_ms, *(each.time_ms for each in self.records(topics) if _is_before(each, ends))])

    def _keeps_in_flight(self, old: Operator, new: Operator) -> bool:
        """Whether records in flight get results after a rebuild: no gap follows them, and a topic takes them."""
        has_gap = any(not _is_before(each, old.offsets) for each in self._missed(old, old.pipeline.inputs))
        return not has_gap and new.pipeline.has_repartition_topic

    def is_ahead(self, name: str, topics: tuple[str, ...]) -> bool:
        rows = self.operators[name].rows if name in self.operators else ()
        return any(record.id in rows and not _is_before(record, self.offsets) for record in self.records(topics))

    def is_changed(self, name: str, pipeline: Pipeline) -> bool:
        return name in self.operators and self.operators[name].pipeline.meaning != pipeline.meaning

    def needs_rebuild(self, name: str, pipeline: Pipeline) -> bool:
        is_misplaced = bool(self.missed(name, pipeline.inputs)) or self.is_ahead(name, pipeline.inputs)
        return self.is_changed(name, pipeline) or is_misplaced

    def has_other_steps(self, name: str, pipeline: Pipeline) -> bool:
        """Whether other functions or inputs have filled a store. Only the developer knows that."""
        rows = self.operators[name].rows if name in self.operators else {}
        present = {record.id: after_steps(pipeline, record) for record in self.records(pipeline.inputs)}
        return not rows.items() <= present.items()

    def _watermarks(self, operator: Operator) -> list[int]:
        """Return the watermark of each input partition, as the records that an operator has got define it."""
        newest = {(topic, number): NEVER for topic in operator.pipeline.inputs for number in range(self._partitions)}
        for record in self.records(operator.pipeline.inputs):
            if record.id in operator.rows:
                place = record.topic, record.partition
                newest[place] = max(newest[place], record.time_ms - self._disorder_ms)
        return list(newest.values())

    def _owed(self, operator: Operator) -> Results:
        missed_ms, done = self._missed_ms(operator), operator.emitted | operator.excused
        return {key: each for key, each in operator.results().items() if each.begin_ms > missed_ms and key not in done}

    # --- commands ----------------------------------------------------------------------------------------------------

    def offsets_at(self, time_ms: int, topics: set[str]) -> Offsets:
        """Return the group's offsets, with these topics at their first records from a time on."""
        records = self.records(list(topics))
        ends = {(each.topic, each.partition): each.offset + 1 for each in records}
        firsts = {(each.topic, each.partition): each.offset for each in reversed(records) if each.time_ms >= time_ms}
        return self.offsets | ends | firsts

    def delete(self, name: str) -> None:
        self.operators.pop(name, None)

    def rebuild(self, name: str, pipeline: Pipeline) -> None:
        """Fill a store from all consumed input. It takes over the results that its predecessor has not emitted."""
        new = Operator(pipeline, None if name == pipeline.name else self.operators[pipeline.name])
        new.rows = {record.id: after_steps(pipeline, record) for record in self.consumed(pipeline.inputs)}
        output = pipeline.output + name.removeprefix(pipeline.name)
        old = self._writers.get(output)
        is_replacing = any(old is each for each in self.operators.values())
        if pipeline.size_ms:
            self._take_over_results(new, old, is_replacing=is_replacing)
        elif is_replacing and self._keeps_in_flight(old, new):
            new.pending = {row.time_ms: row for row in new.rows.values() if row in old.pending.values()}
        self.operators[name] = self._writers[output] = new

    def _take_over_results(self, new: Operator, old: Operator | None, *, is_replacing: bool) -> None:
        pipeline, results, watermarks = new.pipeline, new.results(), self._watermarks(new)
        if old is None:
            new.emitted = _ending_until(results, max(NEVER, min(watermarks) - new.delay_ms))
            new.excused = _ending_until(results, max(NEVER, max(watermarks) - pipeline.grace_ms))
            return
        reached_ms = max(*watermarks, *self._watermarks(old), self._clock_watermark_ms)
        if any(not _is_before(self.inputs[each], self.offsets) for each in old.rows):
            # After a seek backwards, it is open whether the results since then come again.
            new.excused = _ending_until(new.results(self.records(pipeline.inputs)), reached_ms)
            return
        new.excused = _ending_until(results, reached_ms)
        if is_replacing:
            if old.pipeline.is_rekeyed == pipeline.is_rekeyed:  # no window ends before one that its key has emitted
                ends = {window[0]: window[2] for window in sorted(_windows(old.emitted), key=lambda each: each[2])}
                new.emitted = {window for window in _windows(results) if window[2] <= ends.get(window[0], NEVER)}
            if (old.pipeline.size_ms, old.pipeline.is_rekeyed) == (pipeline.size_ms, pipeline.is_rekeyed):
                new.emitted |= old.emitted
                keeps_pairs = self._keeps_in_flight(old, new)
                owed = {key for key, each in self._owed(old).items() if each.end_ms > NEVER or keeps_pairs}
                new.excused -= owed

    # --- runs --------------------------------------------------------------------------------------------------------

    def check_run(self, numbers: list[int], offsets: Offsets, outputs: list[Output], clock_ms: int | None) -> None:
        """Check the outputs of a run of these releases. With live input, ``clock_ms`` is the time of its end."""
        earlier_offsets, self.offsets = self.offsets, offsets
        # In a rolling deploy, the old release may read a table's topic further than the stream that the new one joins.
        self._table_offsets |= Counter(offsets if len(numbers) > 1 else earlier_offsets)
        if clock_ms is not None:
            self._clock_watermark_ms = clock_ms - IDLE_MS - self._disorder_ms
        for number in numbers:
            self._start(self.releases[number], offsets if number == numbers[-1] else earlier_offsets)
        for number in numbers[:-1]:
            self._bypass_totals(number)
        self._consume(numbers, earlier_offsets, [output for output in outputs if output.topic == "consumed"])
        for output in outputs:
            if output.topic != "consumed":
                self._check_output(output, earlier_offsets)
        self._table_offsets |= Counter(offsets)

    def _start(self, release: Release, offsets: Offsets) -> None:
        for name, pipeline in operators_of(release).items():
            operator = self.operators.setdefault(name, Operator(pipeline))
            operator.pipeline, operator.offsets, operator.is_drained = pipeline, offsets, False
            operator.upstream = None if name == pipeline.name else self.operators[pipeline.name]
            self._writers[pipeline.output + name.removeprefix(pipeline.name)] = operator

    def _bypass_totals(self, number: int) -> None:
        """Behind a repartition topic, an old worker may handle records that a new one has consumed."""
        for pipeline in self.releases[number].pipelines:
            totals = self.operators.get(f"{pipeline.name}-totals")
            if totals and pipeline.has_repartition_topic and not pipeline.has_totals:
                totals.bypassed_ms = self.rolled_ms[number]

    def _consume(self, numbers: list[int], earlier_offsets: Offsets, copies: list[Output]) -> None:
        def passed(topics: set[str]) -> Counter[int]:
            return Counter(each.id for each in self.consumed(list(topics)) if not _is_before(each, earlier_offsets))

        streams, found = [set(self.releases[each].streams) for each in numbers], Counter(each.value for each in copies)
        lost, repeated = passed(set.intersection(*streams)) - found, found - passed(set.union(*streams))
        assert not lost, f"a step without state has lost the records {sorted(lost)}"
        assert not repeated, f"a step without state has repeated the records {sorted(repeated)}"
        for copy in copies:
            record = self.inputs[copy.value]
            for name, pipeline in operators_of(self.releases[copy.release]).items():
                if record.topic in pipeline.inputs:
                    row = self.operators[name].rows[record.id] = after_steps(pipeline, record)
                    if row and not pipeline.size_ms:
                        self.operators[name].pending[row.time_ms] = row

    def _check_output(self, output: Output, earlier_offsets: Offsets) -> None:
        topic = output.topic.removesuffix("-totals").removesuffix("-changes")
        pipeline = next(each for each in self.releases[output.release].pipelines if each.output == topic)
        operator = self.operators[pipeline.name + ("-totals" if output.topic.endswith("-totals") else "")]
        if output.topic.endswith("-changes"):
            self._check_change(operator, output, earlier_offsets)
        elif pipeline.size_ms:
            self._check_final(operator, output)
        else:
            row = operator.pending.pop(output.time_ms, None)
            assert row, f"repeated result: {output}"
            if pipeline.kind == "lookup":
                expected = self._table_rows(pipeline.table, row, self.releases[output.release])
            else:
                rows = [each for each in operator.rows.values() if each and each.time_ms not in operator.pending]
                expected = [aggregate(pipeline, [each for each in rows if each.key == row.key])]
            assert output.key == row.key, f"wrong key: {output} for {row}"
            assert output.value in expected, f"wrong {pipeline.kind} result: {output} for {row}, expected {expected}"

    def _table_rows(self, table: str, row: Input, release: Release) -> list[Any]:
        """Return the row of a record's time, and later ones if the table may have been read that far already."""
        found = [None]
        for version in definitions.versions(table, row.key, self.inputs.values()):
            if version.written_ms < row.time_ms:
                found = [version.value]
            elif version.time_ms <= row.written_ms or _is_before(version, self._table_offsets):
                found.append(version.value)
        return [value and list(value.values())[: None if release.has_discount else -1] for value in found]

    def _check_final(self, operator: Operator, output: Output) -> None:
        key = tuple(output.value) if isinstance(output.value, list) else (output.key, *output.window)
        expected = operator.results(self.records(operator.pipeline.inputs)).get(key)
        found = output.value, output.time_ms
        assert found == (expected and expected[:2]), f"wrong final result: {output}, expected {expected}"
        assert key not in operator.emitted, f"repeated final result: {output}"
        operator.emitted.add(key)

    def _check_change(self, operator: Operator, output: Output, earlier_offsets: Offsets) -> None:
        def is_member(row: Input | None) -> bool:
            return bool(row) and row.key == output.key and output.window[0] <= row.time_ms < output.window[1]

        pipeline, members = operator.pipeline, list(filter(is_member, operator.rows.values()))
        some = (
            [row for row in members if row.id in output.value["ids"]]
            if pipeline.aggregates
            else members[: output.value]
        )
        assert output.value == aggregate(pipeline, some), f"wrong change: {output}, of {members}"
        if output.is_incomplete:
            assert output.window[0] <= self._missed_ms(operator), f"a complete window is marked: {output}"
            return
        # A result that may have been computed before the gap need not be marked.
        newest = next(row for row in members if row.time_ms == output.time_ms)
        missed = [each for each in self._missed(operator, pipeline.inputs) if _is_before(each, earlier_offsets)]
        lacks = [each.id for each in missed if is_member(after_steps(pipeline, each))]
        assert not lacks or _is_before(newest, earlier_offsets), f"unmarked change: {output} lacks {lacks}"

    def check_drained(self, release: Release, clock_watermark_ms: int = NEVER) -> None:
        """Check that no result is owed after a drained run."""
        for name, pipeline in operators_of(release).items():
            operator = self.operators[name]
            operator.is_drained = True
            owed = {time_ms: row for time_ms, row in operator.pending.items() if time_ms not in operator.excused}
            if pipeline.size_ms:
                watermark_ms = max(min(self._watermarks(operator)), clock_watermark_ms)
                closed_ms = max(NEVER, watermark_ms - operator.delay_ms)
                owed = {key: each for key, each in self._owed(operator).items() if each.end_ms <= closed_ms}
            assert not owed, f"lost results of {name}, which has missed until {self._missed_ms(operator)}: {owed}"


def _is_before(record: Input, offsets: Offsets) -> bool:
    return record.offset < offsets.get((record.topic, record.partition), 0)


def _windows(keys: Iterable[Any]) -> list[tuple[str, int, int]]:
    return [key for key in keys if isinstance(key[0], str)]


def _ending_until(results: Results, time_ms: int) -> set[Any]:
    return {key for key, result in results.items() if result.end_ms <= time_ms}
