"""Windows of all kinds agree with a simple program over the same records."""

import random
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

import pytest

from ottla.client import ConfigError
from ottla.streams import (
    App,
    Collect,
    Count,
    Distinct,
    First,
    Last,
    Max,
    Mean,
    Min,
    Sum,
    hopping,
    session,
    sliding,
    tumbling,
)
from ottla.streams.state.store import ALWAYS
from ottla.streams.testing import BEGAN_MS, World

Found = dict[tuple[str, int, int], Any]
Event = tuple[int, str, int]


def results(world: World, topic: str) -> list[tuple[str, int, int, Any]]:
    """Return the key, start and end (since the world's begin) and value of each result."""
    found = []
    for number in range(world._topics.partitions):
        log = world._topics.logs[topic, number]
        for record in log[world._read.get(f"{topic}-{number}", 0) :]:
            window = dict(record.headers)
            start, end = (int(window[f"ottla.streams.{name}"] or 0) - BEGAN_MS for name in ("start", "end"))
            time = record.timestamp_ms - BEGAN_MS
            assert time == end - 1 if topic == "final" else start <= time < end or record.value is None
            key, value = world._plain(record)
            found.append((key, start, end, value))
    return found


def test_a_minute_is_counted_when_it_is_over() -> None:
    app = App("views", idle="10s")
    clicks = app.stream("clicks", key=str, value=str)
    views = clicks.key_by(lambda page: page, key=str).window(tumbling("1m", grace="10s")).count("views")
    views.final().to("final")
    views.changes().to("now")
    views.late().to("late")
    with app.test(partitions=2) as world:
        for second, page in ((1, "home"), (2, "home"), (59, "news"), (61, "home")):
            world.send("clicks", page, key="ann", timestamp_ms=BEGAN_MS + second * 1000)
        assert ("home", 2) in world.read("now")
        assert world.read("final") == [], "late records may still come"
        world.advance("3m")
        assert sorted(results(world, "final")) == [
            ("home", 0, 60_000, 2),
            ("home", 60_000, 120_000, 1),
            ("news", 0, 60_000, 1),
        ]
        world.send("clicks", "home", key="ann", timestamp_ms=BEGAN_MS)
        assert world.read("late") == [("home", "home")]
        assert len(world.read("final")) == 3, "nothing new"


def random_events(rng: random.Random, count: int) -> list[Event]:
    """Return times in milliseconds, at most two seconds out of order, with keys and values."""
    found, time = [], 0
    for _ in range(count):
        time += rng.choice((0, 10, 400, 900, 8_000 if rng.random() < 0.1 else 100))
        found.append((max(0, time - rng.randrange(2_000)), f"k{rng.randrange(4)}", rng.randrange(10)))
    return found


def fixed_model(events: list[Event], size: int, every: int) -> Found:
    found: defaultdict[tuple[str, int, int], list[int]] = defaultdict(list)
    for time, key, value in events:
        start = (time + BEGAN_MS) // every * every - BEGAN_MS
        while start > time - size:
            found[key, start, start + size].append(value)
            start -= every
    return {window: sorted(values) for window, values in found.items()}


def session_model(events: list[Event], gap: int) -> Found:
    found = {}
    for key in {key for _, key, _ in events}:
        own = sorted((time, value) for time, each, value in events if each == key)
        groups: list[list[tuple[int, int]]] = []
        for event in own:
            if groups and event[0] <= groups[-1][-1][0] + gap:
                groups[-1].append(event)
            else:
                groups.append([event])
        for group in groups:
            found[key, group[0][0], group[-1][0] + gap] = sorted(value for _, value in group)
    return found


def sliding_model(events: list[Event], size: int) -> Found:
    return {
        (key, time + 1 - size, time + 1): sorted(v for t, k, v in events if k == key and time - size < t <= time)
        for time, key, _ in events
    }


def shown_windows(world: World, name: str, keys: Iterable[str]) -> list[Any]:
    """Return the windows that queries get for these keys."""
    spec, found = world._app.graph.stores[name], list[Any]()
    assert spec.grouped is not None
    key_codec, value_codec = spec.codecs
    for key in sorted(set(keys)):
        span = spec.grouped.span(key.encode(), *ALWAYS)
        for task in world._engine.tasks.values():  # type: ignore[union-attr]
            if name in getattr(task, "stores", ()):
                entries = task.stores[name].committed(*span, 1_000)  # type: ignore[union-attr]
                decoded = [(key_codec.decode(place), value_codec.decode(data)) for place, data in entries]
                found += spec.grouped.shown(decoded, *ALWAYS)
    return found


KINDS = {
    "tumbling": (tumbling("5s", grace="2s"), lambda events: fixed_model(events, 5_000, 5_000)),
    "hopping": (hopping("6s", every="2s", grace="2s"), lambda events: fixed_model(events, 6_000, 2_000)),
    "session": (session(gap="1s", grace="2s"), lambda events: session_model(events, 1_000)),
    "sliding": (sliding("3s", grace="2s"), lambda events: sliding_model(events, 3_000)),
}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("kind", KINDS)
def test_windows_equal_a_simple_model_though_workers_crash(kind: str, seed: int) -> None:
    """Each window has one final result with all its records, behind a topic for new keys, too. No record is late.

    Queries find the same afterwards, if windows are kept. Otherwise nothing is left in the store.
    """
    window, model = KINDS[kind]
    window = window._replace(keep_ms=3_600_000 * (seed % 2))
    app = App("random", idle="1m")
    events = app.stream("events", key=str, value=int, disorder="2s")
    collected = events.key_by(lambda value: value, key=int).key_by(lambda _: "", key=str)  # any other key
    collected.window(tumbling("1h", grace=0)).count("all").final().to("all")
    windows = events.window(window).agg("windows", values=Collect())
    windows.final().to("final")
    windows.changes(every="3s").to("changes")
    windows.late().to("late")
    rng = random.Random(seed)
    given = random_events(rng, 200)
    with app.test(partitions=3, seed=seed) as world:
        for time, key, value in given:
            world.send("events", value, key=key, timestamp_ms=BEGAN_MS + time)
            if rng.random() < 0.04:
                world.crash()
            if rng.random() < 0.04:
                world.advance(rng.random() * 5)
        world.advance("10m")
        assert world.read("late") == []
        final = results(world, "final")
        expected = model(given)
        assert {(key, start, end): sorted(value["values"]) for key, start, end, value in final} == expected
        assert len(final) == len(expected), "each once"
        last = {(key, start): value for key, start, _, value in results(world, "changes")}
        shown = {(key, start): sorted(value["values"]) for (key, start), value in last.items() if value is not None}
        known = {(key, start): values for (key, start, _), values in expected.items()}
        assert {window: known.get(window) for window in shown} == shown
        kept = {
            (key, start - BEGAN_MS, end - BEGAN_MS): sorted(value["values"])
            for key, value, start, end in shown_windows(world, "windows", [key for key, *_ in expected])
        }
        assert kept == (expected if seed % 2 else {})


@pytest.mark.parametrize("seed", range(2))
def test_history_behind_other_keys_is_not_late(seed: int) -> None:
    """Two months are read at once, one partition long before another. This makes no record late."""
    app = App("history", idle="1h")
    values = app.stream("events", key=str, value=int).key_by(lambda value: value % 2, key=int)
    days = values.window(tumbling("1d", grace=0)).count("days")
    days.final().to("final")
    days.late().to("late")
    with app.test(partitions=3, seed=seed) as world:
        for number in range(60 * 3):
            time = BEGAN_MS - (60 - number // 3) * 86_400_000
            world.send("events", number, key=f"k{number % 3}", timestamp_ms=time)
        world.advance("3h")
        assert world.read("late") == []
        assert sum(value for _, value in world.read("final")) == 60 * 3


def test_a_window_may_end_after_some_records() -> None:
    app = App("counted")
    threes = (
        app.stream("numbers", key=str, value=int).window(tumbling(records=3)).reduce("sums", int.__add__, value=int)
    )
    threes.final().to("sums")
    threes.changes().to("changes")
    with app.test() as world:
        for number in range(1, 8):
            world.send("numbers", number, key="a")
            if number == 2:
                world.crash()
        assert world.read("sums") == [("a", 6), ("a", 15)]
        assert world.read("changes")[-1] == ("a", 7)


def test_all_aggregates_are_calculated() -> None:
    app = App("figures")
    figures = {
        "n": Count(),
        "total": Sum("x"),
        "mean": Mean("x"),
        "least": Min("x"),
        "most": Max(lambda value: value["x"] * 2),
        "first": First("x"),
        "last": Last("x"),
        "different": Distinct("x"),
        "all": Collect("x"),
    }
    app.stream("in", key=str, value=dict).agg("figures", **figures).to("out")
    with app.test() as world:
        for x in (5, 1, 5, 3):
            world.send("in", {"x": x}, key="a")
        world.read("out")
        world.crash()
        world.send("in", {"x": 2}, key="a")
        assert world.read("out") == [
            (
                "a",
                {
                    "n": 5,
                    "total": 16,
                    "mean": 3.2,
                    "least": 1,
                    "most": 10,
                    "first": 5,
                    "last": 2,
                    "different": 4,
                    "all": [5, 1, 5, 3, 2],
                },
            )
        ]


def test_a_record_from_the_future_ends_no_window_and_makes_nobody_late() -> None:
    app = App("future", idle="10s")
    windows = app.stream("in", key=str, value=int).window(tumbling("1m", grace=0)).count("counts")
    windows.final().to("out")
    windows.late().to("late")
    with app.test() as world:
        world.send("in", 1, key="a")
        world.send("in", 1, key="a", timestamp_ms=4_102_444_800_000)  # 2100
        world.send("in", 1, key="a")
        assert world.read("out") == []
        world.advance("2m")
        assert world.read("out") == [("a", 2)]
        assert world.read("late") == []


def test_a_restart_leaves_late_records_late() -> None:
    app = App("late")
    windows = app.stream("in", key=str, value=int).window(tumbling("10s", grace=0)).count("counts")
    windows.final().to("out")
    windows.late().to("late")
    with app.test(start=BEGAN_MS + 30_000) as world:
        world.send("in", 1, key="a", timestamp_ms=BEGAN_MS + 5_000)
        world.send("in", 2, key="a", timestamp_ms=BEGAN_MS + 25_000)
        assert world.read("out") == [("a", 1)]
        world.crash()
        world.send("in", 3, key="a", timestamp_ms=BEGAN_MS + 6_000)
        assert world.read("late") == [("a", 3)]
        assert world.read("out") == []


def test_a_change_of_two_sessions_into_one_takes_the_second_back() -> None:
    app = App("sessions")
    visits = app.stream("in", key=str, value=int).window(session(gap="10s", grace="1m")).count("visits")
    visits.changes().to("changes")
    with app.test() as world:
        for second in (0, 15, 8):
            world.send("in", 1, key="a", timestamp_ms=BEGAN_MS + second * 1000)
            world.read("nothing")
        found = results(world, "changes")
        assert found == [
            ("a", 0, 10_000, 1),
            ("a", 15_000, 25_000, 1),
            ("a", 15_000, 25_000, None),
            ("a", 0, 25_000, 3),
        ]


def test_mistakes_in_windows_are_named() -> None:
    app = App("wrong")
    stream = app.stream("in", key=str, value=int)
    for make, message in (
        (lambda: tumbling(), "either a size or records"),
        (lambda: tumbling("1m", records=3), "either a size or records"),
        (lambda: tumbling(records=0), "records is 0"),
        (lambda: hopping("1m", every="2m", grace=0), "every is larger"),
        (lambda: stream.window("1m"), "no kind of window"),  # type: ignore[arg-type]
        (lambda: stream.window(session(gap="1m", grace=0)).aggregate("a", list, list.__add__), "need merge"),
        (lambda: stream.window(tumbling("1m", grace=0)).agg("b"), "at least one aggregate"),
        (lambda: stream.window(tumbling("1m", grace=0)).agg("c", n=len), "n is"),  # type: ignore[arg-type]
        (lambda: app.stream("in").window(tumbling("soon", grace=0)), "soon"),
    ):
        with pytest.raises(ConfigError, match=message):
            make()
