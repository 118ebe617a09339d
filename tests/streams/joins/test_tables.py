"""Tables that are filtered, mapped and regrouped, and the borders of joins."""

import math
import operator
import random
from collections import defaultdict
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction

import pytest

from ottla.client import ConfigError
from ottla.streams import App, Count, Max, Mean, Sum, hopping, tumbling
from tests.streams.windows.timed_records import seen, send


def pair(first, second):
    return f"{first}-{second}"


def present(changes):
    return {key: value for key, value in dict(changes).items() if value is not None}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_derived_tables_equal_a_computation_over_the_present_values(seed):
    app = App("test")
    numbers = app.table("in", key=str, value=int)
    large = numbers.filter(lambda number: number >= 5, store="large")
    texts = large.map(str, value=str, store="texts")
    groups = numbers.map(lambda number: number or None).group_by(lambda number: number % 4 or None, key=int, value=int)
    counts = groups.count("counts")
    tables = {
        "large": large,
        "texts": texts,
        "counts": counts,
        "sums": groups.reduce("sums", operator.add, operator.sub),
        "squares": groups.aggregate("squares", int, lambda s, n: s + n * n, lambda s, n: s - n * n),
        "figures": groups.agg("figures", n=Count(), total=Sum(), mean=Mean()),
    }
    tables["joined"] = counts.join(tables["sums"], pair).map(str, value=str, store="joined")
    tables["sizes"] = counts.group_by(int, key=int).count("sizes")
    tables["own"] = numbers.join(numbers.map(operator.neg), pair).map(str, value=str, store="own")
    for name, table in tables.items():
        table.to(f"{name}-out")
    rng, now = random.Random(seed), {}
    with app.test(partitions=3, seed=seed, batch=rng.choice((1, 100))) as world:
        for time in range(120):
            key, value = f"k{rng.randrange(9)}", None if rng.random() < 0.3 else rng.randrange(10)
            now[key] = value
            send(world, (time, key, value))
            if rng.random() < 0.03:
                world.crash()
        now, members = present(now), defaultdict(list)
        for number in now.values():
            if number % 4:
                members[number % 4].append(number)
        sizes = [len(some) for some in members.values()]
        expected = {
            "large": {key: number for key, number in now.items() if number >= 5},
            "texts": {key: str(number) for key, number in now.items() if number >= 5},
            "counts": {group: len(some) for group, some in members.items()},
            "sums": {group: sum(some) for group, some in members.items()},
            "squares": {group: sum(n * n for n in some) for group, some in members.items()},
            "figures": {g: {"n": len(s), "total": sum(s), "mean": sum(s) / len(s)} for g, s in members.items()},
            "joined": {group: pair(len(some), sum(some)) for group, some in members.items()},
            "sizes": {size: sizes.count(size) for size in sizes},
            "own": {key: pair(number, -number) for key, number in now.items()},
        }
        world.advance("1m")
        assert {name: present(world.read(f"{name}-out")) for name in tables} == expected
        assert {name: dict(world.items(name)) for name in tables} == expected


def test_a_filter_removes_only_keys_that_its_source_had_and_a_group_changes_in_one_step():
    app = App("test")
    numbers = app.table("in", key=str, value=int)
    numbers.filter(lambda number: number > 5).to("large")
    numbers.group_by(lambda number: number % 2, key=int).reduce("sums", operator.add, operator.sub).to("sums")
    with app.test() as world:
        send(world, *((time, "a", value) for time, value in enumerate((1, 7, 2, None))))
        assert world.read("large") == [("a", 7), ("a", None), ("a", None)]
        assert world.read("sums") == [(1, 1), (1, 7), (1, None), (0, 2), (0, None)]


DERIVED = {
    "filter": lambda a, b, whole, f: a.filter(f),
    "map": lambda a, b, whole, f: a.map(f),
    "join": lambda a, b, whole, f: a.join(b, lambda one, _: f(one)),
    "join from the right": lambda a, b, whole, f: b.join(a, lambda _, one: f(one)),
    "left join": lambda a, b, whole, f: a.left_join(b, lambda one, _: f(one)),
    "map, join": lambda a, b, whole, f: a.map(f).join(b, lambda one, _: one),
    "join with a map": lambda a, b, whole, f: a.join(b.map(f), lambda _, other: other),
    "a map joined with it": lambda a, b, whole, f: b.map(f).join(a, lambda other, _: other),
    "foreign key": lambda a, b, whole, f: a.join(whole, lambda one, _: f(one), on=lambda _: "x"),
    "filter, foreign key": lambda a, b, whole, f: a.map(f).join(whole, lambda one, _: one, on=lambda _: "x"),
}


@pytest.mark.parametrize("result", [None, 7])
@pytest.mark.parametrize("kind", DERIVED)
def test_updates_and_deletes_correct_the_results_of_an_earlier_function(kind, result):
    app, results = App("test"), [1]
    sources = [app.table(topic, key=str, value=int, global_table=topic == "whole") for topic in ("in", "b", "whole")]
    table = DERIVED[kind](*sources, lambda _: results[-1])
    table.to("out", value=int)
    table.map(int, value=int, store="stored")
    table.group_by(lambda _: "g", key=str, value=int).count("members")
    with app.test() as world:
        send(world, (0, "x", 1), topic="whole")
        world.advance("2s")
        for topic in ("b", "in"):
            send(world, (1, "updated", 1), (1, "deleted", 1), topic=topic)
        assert present(world.read("out")) == dict(world.items("stored")) == {"updated": 1, "deleted": 1}
        results.append(result)
        world.crash()
        send(world, (2, "updated", 2), (2, "deleted", None))
        out = dict(world.read("out"))
        assert out["deleted"] is None
        if result is None:
            assert out["updated"] is None
        expected = {} if result is None else {"updated": 2 if kind == "filter" else result}
        assert dict(world.items("stored")) == expected
        assert world.get("members", "g") == (len(expected) or None)


@pytest.mark.parametrize(
    ("kept", "passing", "meanwhile"),
    [
        ((12.5, 3.0), (1e18,), 1e18),
        ((0.0, 0.0), (0.1, 0.2), 0.1 + 0.2),
        ((1.0, 2.0), (math.inf,), math.inf),
        ((1.0, 2.0), (math.inf, -math.inf), math.nan),
        ((1.0, 2.0), (math.nan,), math.nan),
        ((1.0, 2.0), (-1e308, -1e308), -math.inf),
        ((1, 2), (0.5, None), 3.5),
        ((Decimal("1.10"), 2), (Decimal("1e30"), Decimal("0.001")), Decimal(f"{10**30 + 3}.101")),
        ((Decimal("1.10"), 2), (Decimal("-Infinity"),), Decimal("-Infinity")),
        ((Decimal("1.10"), 2), (Decimal("NaN"),), Decimal("NaN")),
        ((Fraction(1, 3), 1), (Fraction(1, 3),), Fraction(5, 3)),
        ((timedelta(1), timedelta(2)), (timedelta(4), None), timedelta(7)),
    ],
)
def test_a_value_that_has_left_its_group_leaves_no_trace(kept, passing, meanwhile):
    app, values = App("test"), (*kept, *passing)
    groups = app.table("in", key=str, value=int).group_by(lambda _: "g", key=str)
    groups.agg("figures", total=Sum(values.__getitem__), mean=Mean(values.__getitem__))
    with app.test() as world:
        send(world, *((0, str(place), place) for place in range(len(values))))
        assert repr(world.get("figures", "g")["total"]) == repr(meanwhile)
        world.crash()
        send(world, *((1, str(place), None) for place in range(2, len(values))))
        total = kept[0] + kept[1]
        assert repr(world.get("figures", "g")) == repr({"total": total, "mean": total / 2})


@pytest.mark.parametrize("wrong", ["1", 0.5, timedelta(1), Decimal("1e999999")])
def test_a_group_refuses_what_it_cannot_add(wrong):
    app, values = App("test", on_error="skip"), (Decimal(1), wrong, 2)
    app.table("in", key=str, value=int).group_by(lambda _: "g", key=str).agg("sums", total=Sum(values.__getitem__))
    with app.test() as world:
        send(world, (0, "a", 0), (1, "b", 1), (2, "c", 2))
        assert world.get("sums", "g") == {"total": 3}
        assert world.dropped == {("store sums", "skipped"): 1}


@pytest.mark.parametrize("of_table", [False, True])
@pytest.mark.parametrize(("key", "wrong"), [("7", 7), (7, "7"), (b"7", "7"), (7.0, "7")])
def test_a_key_of_the_wrong_type_for_a_whole_table_is_an_error(key, wrong, of_table):
    app, keys = App("test", on_error="skip"), (key, wrong, None)
    names = app.table("names", key=type(key), value=str, global_table=True)
    first = (app.table if of_table else app.stream)("in", key=str, value=int)
    first.left_join(names, pair, on=keys.__getitem__).to("out")
    with app.test() as world:
        send(world, (0, key, "tea"), topic="names")
        world.advance("2s")
        send(world, (1, "a", 0), (1, "b", 1), (1, "c", 2))
        assert world.read("out") == [("a", "0-tea"), ("c", "2-None")]
        assert list(world.dropped.values()) == [1]


def test_a_skipped_value_is_never_subtracted():
    app = App("test", on_error="skip")
    groups = app.table("in", key=str, value=int).group_by(lambda _: "g", key=str)
    groups.aggregate(
        "sums", int, lambda total, number: total + 60 // number, lambda total, number: total - 60 // number
    )
    with app.test() as world:
        send(world, (0, "a", 1), (1, "b", 0), (2, "b", 2), (3, "a", 0), (4, "a", 3))
        assert world.get("sums", "g") == 30 + 20


def test_a_running_aggregate_is_a_table():
    app = App("test")
    events = app.stream("in", key=str, value=int)
    totals = events.agg("totals", total=Sum()).table("totals-now")
    both = events.count("counts").table("counts-now").join(totals, lambda count, figures: figures["total"] / count)
    app.stream("ask", key=str, value=int).join(both, pair).to("out")
    with app.test() as world:
        send(world, (0, "a", 1), (1, "a", 4), (3, "a", 9))
        send(world, (2, "a", 0), topic="ask")
        assert world.read("out") == [("a", "0-2.5")]


@pytest.mark.parametrize("batch", [1, 100])
def test_a_stream_that_is_joined_with_its_own_aggregate_sees_no_later_record(batch):
    app = App("test")
    events = app.stream("in", key=str, value=int)
    events.join(events.count("counts").table("counts-now"), pair).to("out")
    with app.test(batch=batch) as world:
        send(world, (0, "a", 7), (0, "a", 8), (0, "a", 9))
        assert world.read("out") == [("a", "7-1"), ("a", "8-2"), ("a", "9-3")]


@pytest.mark.parametrize("foreign", [False, True])
def test_an_error_in_a_join_of_tables_costs_only_its_own_change(foreign):
    app = App("test")
    divisors = app.table("divisors", key=str, value=int, global_table=foreign)
    on = {"on": lambda number: "a" if number else 1 // 0} if foreign else {}
    app.table("in", key=str, value=int).join(divisors, operator.floordiv, on_error="skip", **on).to("out")
    with app.test() as world:
        send(world, (0, "a", 12), (0, "b", 0))
        for time, divisor in enumerate((2, 0, 3), 1):
            send(world, (time, "a", divisor), topic="divisors")
            world.advance("2s")
        assert world.read("out") == [("a", 6), ("a", 4)]
        assert world.dropped == {("join in-divisors", "skipped"): 1 + foreign}


def test_a_whole_table_can_be_mapped():
    app = App("test")
    names = app.table("names", key=int, value=str, global_table=True).map(str.upper, value=str)
    app.table("in", key=str, value=int).join(names, pair, on=int).to("out")
    with app.test() as world:
        send(world, (0, "a", 1))
        send(world, (0, 1, "one"), topic="names")
        world.advance("2s")
        assert world.read("out") == [("a", "1-ONE")]


def test_an_older_version_changes_no_join_and_no_group():
    app = App("test")
    prices = app.table("in", key=str, value=int, history="1h")
    prices.join(app.table("stock", key=str, value=int), pair).to("out")
    prices.group_by(lambda _: "g", key=str).agg("all", total=Sum())
    with app.test() as world:
        send(world, (20, "a", 2), (10, "a", 1))
        world.read("out")
        send(world, (15, "a", 7), topic="stock")
        send(world, (12, "a", 3))
        assert world.read("out") == [("a", "2-7")]
        assert world.get("all", "g") == {"total": 2}


def test_a_table_keeps_the_versions_that_a_stream_behind_a_window_needs():
    app = App("test")
    prices = app.table("prices", key=str, value=int, history="1s")
    counts = app.stream("in", key=str, value=int).window(tumbling("1s", grace="1m")).count("counts")
    counts.final().join(prices, pair).to("out")
    with app.test(batch=1) as world:
        for second in range(0, 100, 5):
            send(world, (second * 1000, "a", second), topic="prices")
            send(world, (second * 1000, "a", 1))
        assert world.read("out") == [("a", f"1-{second}") for second in range(0, 35, 5)]
        assert not world.dropped


def test_an_empty_partition_that_follows_the_clock_keeps_no_old_versions():
    app = App("test", idle="10s")
    prices = app.table("prices", key=str, value=int, history="1s")
    app.stream("in", key=str, value=int).join(prices, pair).to("out")
    with app.test(partitions=2) as world:
        began_ms = world.now_ms
        world.send("in", 1, key="b", partition=1)
        for price in range(5):
            world.send("prices", price, key="a", partition=0)
            world.advance("1m")
        world.send("in", 1, key="a", partition=0, timestamp_ms=began_ms)
        assert world.dropped == {("join prices", "late"): 1}


def test_a_lookup_that_is_older_than_the_history_is_counted():
    app = App("test")
    prices = app.table("prices", key=str, value=int, history="1s")
    app.stream("in", key=str, value=int).left_join(prices, pair).to("out")
    with app.test(batch=1) as world:
        for second in (0, 10, 20, 30):
            send(world, (second * 1000, "a", second), topic="prices")
            send(world, (second * 1000, "a", 1))
        assert len(world.read("out")) == 4
        send(world, (5_000, "a", 2), (29_500, "a", 3))
        assert world.read("out") == [("a", "3-20")]
        assert world.dropped == {("join prices", "late"): 1}


def two_streams(kind, **options):
    app = App("test")
    left, right = (app.stream(topic, key=str, value=str) for topic in ("left", "right"))
    joined = getattr(left, kind)(right, pair, name="j", **options)
    joined.to("out")
    return app, joined


@pytest.mark.parametrize("kind", ["join", "left_join", "outer_join"])
def test_records_without_a_value_take_no_part_in_a_join_of_streams(kind):
    app, _ = two_streams(kind, within="1s", grace=0)
    with app.test() as world:
        send(world, (0, "k", None), (2, "k", "A"), (9_000, "x", "end"), topic="left")
        send(world, (1, "k", None), (3, "k", "a"), (9_000, "x", "end"), topic="right")
        assert world.read("out") == [("k", "A-a"), ("x", "end-end")]
        assert world.dropped == {("join j", "no_value"): 2}


@pytest.mark.parametrize(("kind", "keyless"), [("join", []), ("left_join", [(None, "5-None")])])
def test_records_without_a_value_take_no_part_in_a_join_with_a_table(kind, keyless):
    app = App("test")
    getattr(app.stream("in", key=str, value=int), kind)(app.table("t", key=str, value=int), pair).to("out")
    with app.test() as world:
        send(world, (0, "a", 1), topic="t")
        send(world, (1, "a", None), (2, "a", 4), (3, None, 5))
        assert world.read("out") == [("a", "4-1"), *keyless]
        assert world.dropped == {("join t", "no_value"): 1} | ({} if keyless else {("join t", "no_key"): 1})


def test_records_without_a_partner_come_in_the_order_of_their_times_and_keys():
    app, _ = two_streams("outer_join", within="1ms", grace="1m")
    with app.test() as world:
        send(world, (30, "b", "4"), (30, "a", "3"), (10, "c", "1"), (900_000, "x", "end"), topic="left")
        send(world, (20, "d", "2"), (40, "d", "5"), (900_000, "x", "end"), topic="right")
        found = [value for key, value in world.read("out") if key != "x"]
        assert found == ["1-None", "None-2", "3-None", "4-None", "None-5"]


def test_a_join_counts_a_late_record_and_makes_none_late_that_is_within_its_grace():
    app, joined = two_streams("join", within="1s", grace="5s")
    joined.key_by(len, key=int).window(tumbling("1ms", grace=0)).count("again")
    with app.test(batch=1) as world:
        for topic in ("left", "right"):
            send(world, (5_000, "k", "old"), (10_000, "x", "new"), topic=topic)
        world.read("out")
        send(world, (5_000, "k", "in time"), (2_000, "k", "late"), topic="left")
        assert world.read("out") == [("k", "in time-old")]
        assert world.dropped == {("join j", "late"): 1}


def test_partners_may_have_to_share_a_window():
    app, _ = two_streams("left_join", window=tumbling("10s", grace=0))
    with app.test() as world:
        send(world, (0, "a", "A"), (9_999, "b", "B"), (30_000, "x", "X"), topic="left")
        world.crash()
        send(world, (9_999, "a", "a"), (10_000, "b", "b"), (30_000, "y", "y"), topic="right")
        assert seen(world, "out") == [("a", "A-a", 0, 10_000, 9_999), ("b", "B-None", 0, 10_000, 9_999)]
        send(world, (1, "a", "late"), topic="left")
        assert len(seen(world, "out")) == 2
        assert world.dropped == {("join j", "late"): 1}


def test_a_join_may_keep_its_records_forever():
    app, _ = two_streams("join", within="forever")
    with app.test() as world:
        send(world, (0, "a", "A"), topic="left")
        world.advance("1h")
        world.crash()
        world.send("right", "a", key="a")
        send(world, (1, "a", "B"), topic="left")
        assert sorted(world.read("out")) == [("a", "A-a"), ("a", "B-a")]
        assert not world.dropped


def test_mistakes_are_named():
    table = App("test").table("in", key=str, value=int)
    for make, message in (
        (lambda: two_streams("left_join", within="forever"), "stay unmatched"),
        (lambda: two_streams("join", within="1s", window=tumbling("1s", grace=0)), "both within and window"),
        (lambda: two_streams("join", window=hopping("2s", every="1s", grace=0)), "tumbling or calendar"),
        (lambda: two_streams("join", within="1s", grace=0, on_error="ignore"), "on_error is"),
        (lambda: table.map(str, store="texts"), "needs the type of the values"),
        (lambda: table.map(str).group_by(len, key=int).agg("a", n=Count()), "needs the type of the values"),
        (lambda: table.group_by(str, key=str).agg("b", most=Max()), "cannot retract"),
        (lambda: table.filter(5), "not a function"),
    ):
        with pytest.raises(ConfigError, match=message):
            make()
