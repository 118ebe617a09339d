"""Random programs and their inputs.

An operator whose result depends on the order of its records is only chosen where the times alone decide that order.
"""

from copy import deepcopy
from dataclasses import dataclass, field
from random import Random
from typing import Any

from ottla.streams import App, Stream
from ottla.streams.testing import BEGAN_MS

from . import functions
from .functions import END, Event
from .operators import Alarm, Booking, Fold, Regrouping, Row, Running, Stateless, StreamJoin, TableJoin, Window, in_ms

START_MS = BEGAN_MS + 18 * 3_600_000 + 14 * 60_000
"""A minute before midnight in the time zone of the calendar windows."""
SIZES_MS = (2_000, 5_000, 12_000, 30_000)
UNIQUE, TIES_OF_ONE_RECORD, TIES_IN_ONE_TASK, UNDEFINED = range(4)
"""How well the times define the order of a stream. Ties keep their order through one repartition topic."""


@dataclass
class Stage:
    """Steps without state, perhaps new keys, and one operator with state."""

    before: list[Stateless]
    keys: int  # the number of new keys, or 0 to keep them
    operator: Any
    right_keys: int = 0  # the same for the other side of a join


@dataclass
class Program:
    """``inputs`` has the topic and the record, in the order in which they arrive.

    With ``needs_order``, the results depend on the order of records in different partitions.
    """

    partitions: int
    disorder_ms: int
    has_own_times: bool
    inputs: list[tuple[str, Row]]
    stages: list[Stage] = field(default_factory=list)
    order: int = UNIQUE
    needs_order: bool = False

    def application(self, **options: Any) -> App:
        app = App("random", **options)
        stream = self._source(app, "left")
        for number, stage in enumerate(self.stages):
            for step in stage.before:
                stream = step.build(stream)
            stream, name = _with_keys(stream, stage.keys), f"s{number}"
            if isinstance(stage.operator, StreamJoin | TableJoin):
                stream = stage.operator.build(stream, _with_keys(self._source(app, "right"), stage.right_keys), name)
            else:
                stream = stage.operator.build(app, stream, name)
            stream = stream.map(functions.digest)
        stream.map(lambda given: f"{given.number} {given.note}").to("out")
        return app

    def _source(self, app: App, topic: str) -> Stream:
        time = {"time": lambda given: given.at_ms} if self.has_own_times else {}
        stream = app.stream(topic, key=str, value=Event, disorder=in_ms(self.disorder_ms), **time)
        return stream.filter(lambda given: given.number != END)

    def results(self) -> list[Row]:
        """Return what the definitions of the operators make of the input."""
        rows, right = ([row for topic, row in self.inputs if topic == wanted] for wanted in ("left", "right"))
        for stage in self.stages:
            for step in stage.before:
                rows = step.compute(rows)
            rows = _rekeyed(rows, stage.keys)
            if isinstance(stage.operator, StreamJoin | TableJoin):
                rows = stage.operator.compute(rows, _rekeyed(right, stage.right_keys))
            else:
                rows = stage.operator.compute(rows)
            rows = [row._replace(value=functions.digest(deepcopy(row.value))) for row in rows]
        return [row._replace(value=f"{row.value.number} {row.value.note}") for row in rows]


def _with_keys(stream: Stream, count: int) -> Stream:
    return stream.key_by(lambda given: f"k{given.number % count}", key=str, value=Event) if count else stream


def _rekeyed(rows: list[Row], count: int) -> list[Row]:
    return [row._replace(key=f"k{row.value.number % count}") for row in rows] if count else rows


def random_program(seed: int) -> Program:
    rng = Random(f"program {seed}")
    disorder_ms = rng.choice((0, 0, 0, 8_000))
    program = Program(rng.choice((1, 2, 3, 4)), disorder_ms, rng.random() < 0.4, _inputs(rng, disorder_ms))
    program.order = UNDEFINED if disorder_ms else UNIQUE
    count = rng.choice((1, 1, 2, 2, 3))
    join_at = rng.randrange(count) if rng.random() < 0.35 else None
    for number in range(count):
        program.stages.append(_stage(rng, program, is_join=number == join_at, is_last=number == count - 1))
    if join_at is None:
        program.inputs = [each for each in program.inputs if each[0] == "left"]
    return program


def _inputs(rng: Random, disorder_ms: int) -> list[tuple[str, Row]]:
    """Times are whole seconds, so they often meet borders exactly."""
    found, time_ms, keys = [], START_MS, rng.choice((1, 2, 5))
    for _ in range(rng.randint(10, 45)):
        time_ms += 1_000 * rng.choice((1, 1, 1, 1, 2, 2, 3, 5, 12, 40))
        row = Row(time_ms, f"k{rng.randrange(keys)}", functions.event(rng.randrange(1_000), time_ms))
        found.append((time_ms + rng.randint(0, disorder_ms), rng.choice(("left", "left", "right")), row))
    return [each[1:] for each in sorted(found, key=lambda each: each[0])]


def _stage(rng: Random, program: Program, *, is_join: bool, is_last: bool) -> Stage:
    is_first = not program.stages
    kinds = [kind for kind in Stateless.KINDS if is_first or kind != "failing"]
    before = [Stateless(rng.choice(kinds)) for _ in range(rng.choice((0, 0, 1, 2)))]
    keys = rng.choice((1, 2, 3, 5)) if before or not is_first or rng.random() < 0.5 else 0
    if program.order == UNIQUE and any(step.kind == "flat_map" for step in before):
        program.order = TIES_OF_ONE_RECORD
    is_ordered = program.order <= TIES_OF_ONE_RECORD
    stage = Stage(before, keys, None, rng.choice((0, 2, 3)))
    if is_join:
        with_table = program.order == UNIQUE and rng.random() < 0.5
        stage.operator = StreamJoin(rng.choice(StreamJoin.KINDS), rng.choice(SIZES_MS))
        if with_table:
            stage.operator = TableJoin(rng.choice(TableJoin.KINDS), rng.random() < 0.4)
        program.needs_order |= with_table
        program.order = UNIQUE if with_table else UNDEFINED
        return stage
    stage.operator = operator = _ordered(rng, is_last) if is_ordered else _unordered(rng)
    if is_ordered and not _is_commutative(operator):
        program.needs_order |= bool(keys)
    is_running = isinstance(operator, Running | Booking) or (
        isinstance(operator, Window) and operator.kind == "counted"
    )
    if not is_running:
        program.order = UNDEFINED
    elif program.order != UNIQUE:
        program.order = TIES_IN_ONE_TASK
    return stage


def _ordered(rng: Random, is_last: bool) -> Any:
    fold, size_ms, kind = Fold(rng.choice(Fold.KINDS)), rng.choice(SIZES_MS), rng.choice(Window.KINDS)
    changes = kind in ("tumbling", "hopping", "calendar") and rng.random() < 0.4
    choices = [
        *[Running(fold, rng.choice((0, 0, size_ms)))] * 3,
        *[Window(kind, size_ms, rng.choice((0, 3_000)), fold, changes)] * 4,
        *[Alarm(size_ms, rng.choice((1, 3)))] * 2,
        Booking(),
        *([Regrouping()] if is_last else []),
    ]
    return rng.choice(choices)


def _unordered(rng: Random) -> Window:
    kind, fold = rng.choice(Window.KINDS[:-1]), Fold(rng.choice(Fold.COMMUTATIVE))
    return Window(kind, rng.choice(SIZES_MS), rng.choice((0, 3_000)), fold)


def _is_commutative(operator: Any) -> bool:
    is_final = isinstance(operator, Window) and operator.kind != "counted" and not operator.changes
    return is_final and operator.fold.kind in Fold.COMMUTATIVE
