"""With default settings and ordinary disorder, each record is in the results that DuckDB computes, or is a dead letter.

A dead letter needs a cause, too: an earlier record must really have closed its window, or its row must be missing.
"""

import asyncio
import logging
import zlib
from dataclasses import dataclass
from random import Random

import duckdb
import pytest

from ottla.client import ConfigError, partition_for_key
from ottla.streams import App, Count, Sum, hopping, session, sliding, tumbling
from ottla.streams.joins.steps import LookupJoinStep
from ottla.streams.runtime import watermarks
from ottla.streams.runtime.copartitioning import CopartitionCheck
from ottla.streams.steps import source
from ottla.streams.steps.failures import FailureHandler
from ottla.streams.testing import BEGAN_MS
from ottla.streams.windows.panes import Panes

pytestmark = pytest.mark.slow

WINDOWS = "tumbling", "hopping", "sliding", "session"
JOINS = "table", "inner", "left"
PARTITIONERS = partition_for_key, lambda key, count: zlib.crc32(key) % count
SPAN_MS, DAY_MS = 200_000, 86_400_000


@dataclass
class Case:
    kind: str
    size_ms: int
    every_ms: int
    grace_ms: int
    is_rekeyed: bool
    has_own_times: bool
    partitions: int
    workers: int
    partitioners: dict

    @classmethod
    def drawn(cls, rng, kind):
        size_ms = rng.choice((6_000, 20_000))
        every_ms = size_ms // rng.choice((2, 5)) + rng.choice((0, 0, 500)) if kind == "hopping" else size_ms
        flags = rng.random() < 0.4, rng.random() < 0.5
        topics = ("a", "b") if kind in JOINS else ("a",)
        placed = {topic: int(rng.random() < 0.25) for topic in topics}
        counts = rng.choice((1, 3, 6)), rng.choice((1, 1, 2))
        return cls(kind, size_ms, every_ms, rng.choice((0, 5_000, 60_000)), *flags, *counts, placed)

    def application(self, *, repartitions):
        app, size, grace = App("judged"), self.size_ms / 1000, self.grace_ms / 1000

        def stream(topic, is_rekeyed=False):
            read = app.stream(topic, key=str, value=dict, time=(lambda it: it["time"]) if self.has_own_times else None)
            read = read.filter(lambda it: it["id"] >= 0)
            read = read.key_by(lambda it: it["name"], key=str) if is_rekeyed else read
            return read.repartition() if repartitions else read

        def ids(one, other):
            return {"a": one["id"], "b": other and other["id"]}

        first = stream("a", self.is_rekeyed)
        if self.kind == "table":
            rows = app.stream("b", key=str, value=dict).repartition().table("b") if repartitions else None
            first.join(rows or app.table("b", key=str, value=dict), ids, name="joined").to("out")
        elif self.kind in JOINS:
            join = first.join if self.kind == "inner" else first.left_join
            join(stream("b"), ids, within=size, grace=grace, name="joined").to("out")
        else:
            kind = {
                "tumbling": tumbling(size, grace=grace),
                "hopping": hopping(size, every=self.every_ms / 1000, grace=grace),
                "sliding": sliding(size, grace=grace),
                "session": session(gap=size, grace=grace),
            }[self.kind]
            first.window(kind).agg("sums", n=Count(), ids=Sum("id")).final().to("out")
        return app


def drawn_records(rng, case):
    """Return arrival, topic, key, event time and timestamp of each record, in the order of arrival."""
    records, keys = [], [f"k{number}" for number in range(rng.choice((9, 14)))]
    ahead_ms = rng.choice((0, 180_000, 180_000, 3_000_000, -180_000))
    for topic in case.partitioners:
        backlog_ms = rng.choice((0, 0, 0, SPAN_MS + 100_000))
        for producer in range(3):
            delay_ms, pause_ms = rng.choice((0, 0, 2_000, 20_000)), rng.choice((0, 0, 35_000, 90_000))
            paused_ms, own = rng.randrange(SPAN_MS), keys[producer::3]
            is_table = (topic, case.kind) == ("b", "table")
            for key in own if is_table else rng.choices(own, k=20):
                time_ms = rng.choice((0, 0, rng.randrange(SPAN_MS))) if is_table else rng.randrange(SPAN_MS)
                arrival_ms = paused_ms + pause_ms if 0 <= time_ms - paused_ms < pause_ms else time_ms + delay_ms
                clock_ms = time_ms + ahead_ms * (key == "k0" and not is_table)
                arrival_ms = max(arrival_ms, backlog_ms)
                records.append(
                    (arrival_ms, time_ms, topic, key, clock_ms, arrival_ms if case.has_own_times else clock_ms)
                )
    return [
        (BEGAN_MS + at, topic, key, BEGAN_MS + time, BEGAN_MS + stamp)
        for at, _, topic, key, time, stamp in sorted(records)
    ]


def run(case, records, seed, *, repartitions=False, is_backlog=False):
    """Return the results, the ids of the dead letters, and the records as rows of the table ``input``."""
    rng, rows = Random(seed), []
    options = {"partitions": case.partitions, "workers": case.workers, "batch": rng.choice((3, 100))}
    with case.application(repartitions=repartitions).test(seed=seed, **options) as world:
        for number, (arrival_ms, topic, key, time_ms, stamp_ms) in enumerate(records):
            if arrival_ms > world.now_ms:
                world._loop.run_until_complete(asyncio.sleep((arrival_ms - world.now_ms) / 1000))
            if rng.random() < 0.15 and not is_backlog:
                world.advance(0.001)  # lets the workers notice idle partitions
            if rng.random() < 0.03 and not is_backlog:
                world.crash()
            partition = PARTITIONERS[case.partitioners[topic]](key.encode(), case.partitions)
            value = {"id": number, "name": key, "time": time_ms}
            world.send(topic, value, key=key, timestamp_ms=stamp_ms, partition=partition)
            rows.append((number, topic, key, time_ms, stamp_ms, world.now_ms))
        for _ in range(5 * is_backlog):
            world.crash()
        world.advance("2h")
        for topic in ("a",) if case.kind == "table" else case.partitioners:
            for partition in range(case.partitions):
                world.send(topic, {"id": -1, "time": world.now_ms}, partition=partition)
        dead = [each.value["id"] for each in world.records("dlq.streams-judged", value=dict)]
        return world.records("out"), dead, rows


def database(rows, dead):
    """``reached`` is the latest event time that had really occurred when a record was handled, as records show it."""
    db = duckdb.connect(config={"threads": 1})
    values = ", ".join(str((*row, row[0] in dead)) for row in rows)
    db.execute(f"""
        create table input as with given(id, topic, key, time, stamp, arrival, dead) as (values {values})
        select *, (
            select max(least(o.time, o.stamp, o.arrival + 5000)) from given o where o.arrival <= g.arrival + 5000
        ) as reached from given g
    """)
    return db


def judge_windows(case, db, results):
    size, every, grace = case.size_ms, case.every_ms, case.grace_ms
    members = f"select *, (time // {every} - n) * {every} + {size} as ends from input, range(6) r(n) where ends > time"
    first_end = f"(time - {size}) // {every} * {every} + {every + size}"
    if case.kind == "sliding":
        first_end = "time + 1"
        members = f"""
            select i.*, e.time + 1 as ends from input i, (select distinct key, time from input where not dead) e
            where i.key = e.key and i.time between e.time - {size - 1} and e.time and not i.dead"""
    elif case.kind == "session":
        first_end = f"time + {size}"
        members = f"""select *, max(time) over (partition by key, number) + {size} as ends from (
            select *, sum(begins) over (partition by key order by time) as number from (
                select *, coalesce(time - lag(time) over (partition by key order by time) > {size}, true)::int as begins
                from input where not dead))"""
    assert not db.sql(f"from input where dead and reached < {first_end} + {grace}").fetchall(), "a needless dead letter"
    found = {(each.key, each.window.end_ms): (each.value["n"], each.value["ids"]) for each in results}
    assert len(found) == len(results), "a window has two results"
    if case.kind == "session":  # a closed session is not extended, so a delayed record may begin another one
        [total] = db.sql("select count(*), sum(id) from input where not dead").fetchall()
        assert tuple(map(sum, zip(*found.values(), strict=True))) == total, "sessions lack records"
        delayed = {key for (key,) in db.sql(f"select key from input where reached > time + {grace}").fetchall()}
        members = f"from ({members}) where key not in {('', '', *delayed)}"
        found = {window: result for window, result in found.items() if window[0] not in delayed}
    # A late record is still in those of its hopping windows that were open.
    certain = "not dead" if case.kind == "tumbling" else f"not dead or reached < ends + {grace}"
    query = f"""select key, ends, count(*) filter ({certain}), coalesce(sum(id) filter ({certain}), 0), count(*)
        from ({members}) group by all"""
    for key, end_ms, least, ids, most in db.sql(query).fetchall():
        result = found.pop((key, end_ms), (0, 0))
        is_open = case.kind == "hopping" and least < result[0] <= most
        assert is_open or result == (least, ids), f"the window of {key} that ends at {end_ms} is wrong"
    assert not found, "results of no window"


def judge_join(case, db, results):
    found = [(each.value["a"], each.value["b"]) for each in results]
    assert len(set(found)) == len(found), "a result is repeated"
    near = "true" if case.kind == "table" else f"abs(a.time - b.time) <= {case.size_ms}"
    on = f"a.key = b.key and b.topic = 'b' and {near}"

    def pairs(join, condition):
        query = f"select a.id, b.id from input a {join} where a.topic = 'a' and {condition}"
        return set(db.sql(query).fetchall())

    possible, certain = (
        pairs(f"join input b on {on}", "true"),
        pairs(f"join input b on {on}", "not a.dead and not b.dead"),
    )
    if case.kind == "left":
        possible |= pairs(f"left join input b on {on} and not b.dead", "b.id is null and not a.dead")
        certain |= pairs(f"left join input b on {on}", "b.id is null and not a.dead")
    assert certain <= set(found), "a result is missing"
    assert set(found) <= possible, "a result is wrong"
    if case.kind == "table":
        needless = pairs(f"join input b on {on}", "a.dead and b.arrival < a.arrival - 5000 and b.stamp < a.stamp")
    else:
        needless = db.sql(f"from input where dead and reached <= time + {case.grace_ms}").fetchall()
    assert not needless, "a needless dead letter"


def judge(kind, seed):
    rng = Random(f"{kind} {seed}")
    case = Case.drawn(rng, kind)
    records = drawn_records(rng, case)
    print(case)
    logging.disable(logging.WARNING)
    try:
        results, dead, rows = run(case, records, seed)
    except ConfigError as refusal:
        placed = {case.partitioners["a"] and not case.is_rekeyed, case.partitioners.get("b")}
        if placed != {0, 1} or ".repartition()" not in refusal.hint:
            raise
        results, dead, rows = run(case, records, seed, repartitions=True)
    finally:
        logging.disable(logging.NOTSET)
    assert len(set(dead)) == len(dead), "a dead letter is repeated"
    with database(rows, dead) as db:
        (judge_join if kind in JOINS else judge_windows)(case, db, results)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("kind", [*WINDOWS, *JOINS])
def test_each_record_is_in_the_results_or_is_a_dead_letter(kind, seed):
    judge(kind, seed)


def records_with_a_wrong_time(rng, case, fault):
    """Return a backlog that is in order but for one row, or for one device. Its timestamps say when it was written."""
    keys, records = [f"k{number}" for number in range(5 * case.partitions + 1)], []
    for time_ms in range(-SPAN_MS, 0, 10_000):
        for key in rng.sample(keys, len(keys)):
            for topic in case.partitioners:
                ahead_ms = 180_000 * (fault == "device" and (topic, key) == ("a", "k0"))
                records.append([BEGAN_MS, topic, key, BEGAN_MS + time_ms + ahead_ms, BEGAN_MS])
    if fault == "row":
        for record in records:
            record[3] -= 30 * DAY_MS
        rng.choice(records[: len(records) // 2])[3] += 25 * DAY_MS
    return records


def judge_backlog(kind, fault, seed):
    rng = Random(f"{kind} {fault} {seed}")
    case = Case.drawn(rng, kind)
    case.has_own_times, case.partitions, case.partitioners = (
        True,
        rng.choice((1, 2)),
        dict.fromkeys(case.partitioners, 0),
    )
    case.grace_ms = max(case.grace_ms, 20_000)  # a clock that is wrong by less than 10 s is not noticed
    print(case)
    results, dead, rows = run(case, records_with_a_wrong_time(rng, case, fault), seed, is_backlog=True)
    assert not dead, "a wrong time has made records late"
    with database(rows, dead) as db:
        (judge_join if kind in JOINS else judge_windows)(case, db, results)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("fault", ["row", "device"])
@pytest.mark.parametrize("kind", [*WINDOWS, "inner", "left"])
def test_one_wrong_time_or_clock_in_a_backlog_makes_no_record_late(kind, fault, seed):
    judge_backlog(kind, fault, seed)


@pytest.mark.parametrize("fault", ["row", "device"])
def test_a_planted_bug_in_a_backlog_is_noticed(fault, monkeypatch):
    monkeypatch.setattr(watermarks.PartitionWatermark, "without_outliers", lambda _, times, *more: times)
    with pytest.raises(AssertionError, match="has made records late"):  # noqa: PT012
        for number in range(30):
            judge_backlog("tumbling", fault, number)


BUGS = {
    "the clock closes windows": ("tumbling", watermarks.PartitionWatermark, "_idle_time_ms", lambda _, now_ms: now_ms),
    "the watermark runs ahead": ("tumbling", source, "plausible", lambda times, *_: [min(times) + 60_000] * len(times)),
    "late records are dropped": ("sliding", FailureHandler, "keep", lambda *_: None),
    "misses are dropped": ("table", LookupJoinStep, "_reason_to_keep", lambda *_: None),
    "partitioners are not checked": ("inner", CopartitionCheck, "check", lambda *_: None),
    "windows have only one pane": ("sliding", Panes, "between", lambda self, *_: (1, 0)),
}


@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_noticed(bug, monkeypatch):
    kind, *patch = BUGS[bug]
    monkeypatch.setattr(*patch)
    with pytest.raises(AssertionError):  # noqa: PT012
        for number in range(30):
            judge(kind, number)


def test_a_crash_between_two_inputs_does_not_hide_their_partitioners():
    judge("inner", 695425434)
