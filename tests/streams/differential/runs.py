"""Runs a program in ways that must not change its results, and compares these with their definition."""

import asyncio
import itertools
import logging
from collections import Counter
from dataclasses import dataclass
from random import Random
from typing import Any

from ottla.client import partition_for_key
from ottla.streams.testing import World

from . import functions
from .operators import Regrouping, Row, Running, by_key
from .programs import START_MS, UNDEFINED, Program, random_program

DAY_MS = 86_400_000


@dataclass
class Way:
    """How the input arrives: "live", as "history" in its order, or as a "backfill" of one partition after another."""

    arrival: str
    batch: int
    workers: int
    pauses: float  # the probability of a pause before a record, and that of a crash
    crashes: float
    seed: int


def ways_of(program: Program, seed: int) -> list[Way]:
    rng = Random(f"ways {seed}")

    def way(arrival: str) -> Way:
        batch, workers = rng.choice((1, 3, 100)), rng.choice((1, 2, 3))
        return Way(arrival, batch, workers, rng.choice((0, 0.1, 0.3)), rng.choice((0, 0.1, 0.3)), seed)

    ways = [Way("history", 1_000, 1, 0, 0, seed), way("history"), way("live")]
    return ways if program.needs_order else [*ways, way("backfill")]


def run(program: Program, way: Way) -> tuple[list[Row], Counter[tuple[str, str]]]:
    """Return the results, and the counts of dropped records."""
    rng, is_live, inputs = Random(way.seed), way.arrival == "live", program.inputs
    if way.arrival == "backfill":
        places = {
            (topic, row.key): (topic, partition_for_key(row.key.encode(), program.partitions)) for topic, row in inputs
        }
        order = {place: rng.random() for place in sorted(set(places.values()))}
        inputs = sorted(inputs, key=lambda each: order[places[each[0], each[1].key]])
    # By default, a partition that is loaded after a long pause would have followed the others.
    app = program.application(wall_clock=False) if way.arrival == "backfill" else program.application()
    start_ms = START_MS if is_live else START_MS + 30 * DAY_MS
    options = {"partitions": program.partitions, "workers": way.workers, "batch": way.batch}
    with app.test(seed=way.seed, start=start_ms, **options) as world:
        for topic, row in inputs:
            if is_live and row.time_ms > world.now_ms:
                _wait_until(world, row.time_ms)
            elif not is_live and rng.random() < way.pauses:
                world.advance(rng.choice((0.01, 0.3, 15, 3_600)))
            _send(world, program, topic, row)
            if rng.random() < way.crashes:
                world.crash()
        if is_live:
            world.advance("9d")
        _end_history(world, program, app.graph.topics)
        records = world.records("out")
        return [Row(record.timestamp_ms, record.key, record.value) for record in records], world.dropped


def _wait_until(world: World, time_ms: int) -> None:
    """``advance`` also waits for the workers, which takes virtual time. So it must end well before the next record."""
    if time_ms - world.now_ms > 10_000:
        world.advance((time_ms - world.now_ms) / 1000 - 3)
    world._loop.run_until_complete(asyncio.sleep((time_ms - world.now_ms) / 1000))


def _send(world: World, program: Program, topic: str, row: Row) -> None:
    world.send(topic, row.value, key=row.key, timestamp_ms=None if program.has_own_times else row.time_ms)


def _end_history(world: World, program: Program, topics: list[str]) -> None:
    time_ms = START_MS + 9 * DAY_MS
    for topic in sorted({"left", "right"}.intersection(topics)):
        for number in range(program.partitions):
            # One key in all partitions would look like mixed partitioners, if an input had no other key yet.
            keys = (f"end {each}" for each in itertools.count())
            key = next(key for key in keys if partition_for_key(key.encode(), program.partitions) == number)
            _send(world, program, topic, Row(time_ms, key, functions.event(functions.END, time_ms)))


def comparable(program: Program, rows: list[Row]) -> Any:
    """Return what must be equal: the rows of each key, in their order if that is defined."""
    last = program.stages[-1]
    if isinstance(last.operator, Regrouping):
        return {key: some[-1].value for key, some in by_key(rows).items() if not some[-1].value.endswith(" None")}
    if isinstance(last.operator, Running) and last.operator.fold.kind == "count" and last.keys:
        # Counts wait for no other partition, so it is open which record gets which number.
        return {
            key: ([row.value for row in some], sorted(row.time_ms for row in some))
            for key, some in by_key(rows).items()
        }
    if getattr(last.operator, "changes", False) and last.operator.fold.kind == "count" and last.keys:
        return sorted((row.key, row.value) for row in rows)
    return dict(by_key(sorted(rows) if program.order == UNDEFINED else rows))


def difference(seed: int) -> str | None:
    """Return how the first wrong run of a program differs from its definition, or None."""
    program = random_program(seed)
    expected = comparable(program, program.results())
    logging.disable(logging.WARNING)
    try:
        for way in ways_of(program, seed):
            rows, dropped = run(program, way)
            found, lost = comparable(program, rows), {each for each in dropped if each[1] != "skipped"}
            if found != expected or lost:
                what = f"{program.partitions} partitions, disorder {program.disorder_ms}, {program.stages}"
                return f"seed {seed}: {way}\n{what}\ndropped {dropped}\n{_first_difference(expected, found)}"
    finally:
        logging.disable(logging.NOTSET)
    return None


def _first_difference(expected: Any, found: Any) -> str:
    if isinstance(expected, dict):
        key = min((key for key in {*expected, *found} if expected.get(key) != found.get(key)), default=None)
        expected, found = expected.get(key, []), found.get(key, [])
    same = next((index for index, both in enumerate(zip(expected, found, strict=False)) if both[0] != both[1]), None)
    at = min(len(expected), len(found)) if same is None else same
    return f"at {at}: expected {expected[at : at + 1]} of {len(expected)}\nfound {found[at : at + 1]} of {len(found)}"
