"""What windows pass on and when: changes, their times, late records, calendars, deadlines and rankings."""

import operator
import random
from datetime import datetime, timedelta
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest

from ottla.client import ConfigError
from ottla.streams import (
    App,
    Collect,
    First,
    Last,
    Record,
    Sum,
    Top,
    calendar,
    hopping,
    session,
    sliding,
    tumbling,
    until,
)
from ottla.streams.testing import BEGAN_MS

from .timed_records import PAST_MS, seen, send


def windows_of(kind, *, disorder=0):
    app = App("test")
    return app, app.stream("in", key=str, value=int, disorder=disorder).window(kind)


def test_records_exactly_one_gap_apart_are_one_session():
    app, windows = windows_of(session(gap="1s", grace=0))
    windows.count("visits").final().to("out")
    with app.test(batch=1) as world:
        send(world, (0, "a", 1), (1_000, "b", 1), (1_000, "a", 1), (2_000, "a", 1), (3_000, "c", 1))
        assert seen(world, "out") == [("b", 1, 1_000, 2_000, 1_999)], "a record of a at 3,000 may still come"
        send(world, (3_001, "a", 1))
        assert seen(world, "out")[1:] == [("a", 3, 0, 3_000, 2_999)]


def test_merged_sessions_are_the_same_after_a_restart():
    app, windows = windows_of(session(gap="1s", grace="1m"))
    windows.agg("visits", first=First(), last=Last(), all=Collect()).changes().to("out")
    with app.test() as world:
        send(world, (2_000, "a", 1), (0, "a", 2))
        world.read("out")
        world.crash()
        send(world, (1_000, "a", 3))
        assert seen(world, "out")[2:] == [
            ("a", None, 2_000, 3_000, 2_000),
            ("a", {"first": 2, "last": 3, "all": [2, 1, 3]}, 0, 3_000, 2_000),
        ]


def test_a_kept_session_does_not_take_a_newer_one_with_it():
    app, windows = windows_of(session(gap="1s", keep="1s", grace=0))
    windows.count("visits").final().to("out")
    with app.test(batch=1) as world:
        send(world, *((time, "a" if time != 1_100 else "b", 1) for time in (0, 1_100, 900, 0, 1_800, 2_700, 9_000)))
        assert ("a", 4, 0, 3_700, 3_699) in seen(world, "out")


def test_each_record_changes_each_of_its_windows_with_the_newest_time():
    app, windows = windows_of(hopping("2s", every="1s", grace="1m"))
    windows.count("counts").changes().to("out")
    with app.test() as world:
        send(world, (1_500, "a", 1), (1_200, "a", 1))
        world.read("out")
        world.crash()
        send(world, (100, "a", 1))
        assert [row[1:] for row in seen(world, "out")] == [
            (1, 0, 2_000, 1_500),
            (1, 1_000, 3_000, 1_500),
            (2, 0, 2_000, 1_500),
            (2, 1_000, 3_000, 1_500),
            (1, -1_000, 1_000, 100),
            (3, 0, 2_000, 1_500),
        ]


@pytest.mark.parametrize(
    "kind", [tumbling("7d", grace=0), session(gap="7d", grace=0), tumbling(records=9)], ids=lambda kind: kind.meaning
)
def test_a_crash_neither_loses_nor_repeats_a_periodic_change(kind):
    app, windows = windows_of(kind)
    windows.count("counts").changes(every="1m").to("out")
    with app.test() as world:
        send(world, (10, "a", 1), (20, "a", 1))
        assert world.read("out") == []
        for _ in range(2):
            world.crash()
            world.advance("5m")
            assert [(row[1], row[4]) for row in seen(world, "out")] == [(2, 20)]


@pytest.mark.parametrize("port", ["final", "changes", "periodic"])
@pytest.mark.parametrize(
    "kind",
    [tumbling("1s", grace="2s"), session(gap="1s", grace="2s"), sliding("1s", grace="2s")],
    ids=lambda kind: kind.meaning,
)
def test_no_result_is_behind_the_watermark_of_its_port(seed, kind, port):
    """A window of one millisecond behind the port would drop such a result."""
    app, windows = windows_of(kind)
    counts = windows.count("counts")
    results = counts.final() if port == "final" else counts.changes(every="3s" if port == "periodic" else 0)
    results.window(tumbling("1ms", grace=0)).count("again").final().to("out")
    rng = random.Random(seed + 1)
    with app.test(batch=1) as world:
        for number in range(60):
            send(world, (number * 500 - rng.choice((0, 0, 500, 2_000)), f"k{rng.randrange(6)}", 1))
            world.advance(0.2)
        assert world.read("out")
        assert not world.dropped


KINDS = (
    tumbling("1s", grace=0),
    hopping("2s", every="1s", grace=0),
    session(gap="1s", grace=0),
    sliding("1s", grace=0),
    until(lambda end: PAST_MS + end, grace=0),
)


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.meaning)
def test_final_results_are_in_the_order_of_their_ends_and_keys(seed, kind):
    app, windows = windows_of(kind, disorder="1m")
    windows.count("counts").final().to("out")
    rng = random.Random(seed + 2)
    times = [rng.randrange(40) * 250 for _ in range(60)]
    with app.test() as world:
        send(world, *((time, f"k{rng.randrange(9)}", time + 500) for time in times), (900_000, "end", 900_001))
        order = [(end, key) for key, _, _, end, _ in seen(world, "out")]
    assert len(order) > 10
    assert order == sorted(order)


def test_a_record_that_misses_some_of_its_windows_is_counted():
    app, windows = windows_of(hopping("2s", every="1s", grace=0))
    counts = windows.count("counts")
    counts.late().to("late")
    with app.test(batch=1) as world:
        send(world, (2_500, "a", 1), (1_500, "a", 2), (500, "a", 3))
        assert world.dropped == {("counts", "late"): 2}
        assert world.read("late") == [("a", 2), ("a", 3)]


@pytest.mark.parametrize("kind", KINDS[:4], ids=lambda kind: kind.meaning)
def test_a_record_without_a_value_is_counted_but_begins_no_reduce(kind):
    app, windows = windows_of(kind)
    windows.count("counts").changes().to("counts")
    windows.reduce("sums", operator.add, value=int).changes().to("sums")
    with app.test() as world:
        send(world, (0, "a", None), (0, "a", 5))
        assert (world.read("counts")[-1], world.read("sums")[-1]) == (("a", 2), ("a", 5))
        assert world.dropped == {("sums", "no_value"): 1}


def test_an_error_of_merge_in_a_closing_window_obeys_on_error():
    app, windows = windows_of(sliding("1s", grace=0))
    windows.aggregate("sums", int, operator.add, merge=lambda *_: 1 // 0, on_error="skip").final().to("out")
    with app.test() as world:
        send(world, (0, "a", 1), (1, "a", 2), (5_000, "a", 3))
        assert world.read("out") == [("a", 1)]
        assert world.dropped == {("sums", "skipped"): 1}


def ms(text):
    return round(datetime.fromisoformat(text).timestamp() * 1000)


@pytest.mark.parametrize(
    ("kind", "start", "end"),
    [
        (calendar("day", tz="Europe/Berlin", grace=0), "2025-03-30T00:00+01:00", "2025-03-31T00:00+02:00"),
        (calendar("day", tz="Europe/Berlin", grace=0), "2025-10-26T00:00+02:00", "2025-10-27T00:00+01:00"),
        (
            calendar("day", tz="America/Sao_Paulo", grace=0),
            "2018-11-04T01:00-02:00",
            "2018-11-05T00:00-02:00",
        ),  # no midnight
        (
            calendar("day", tz="America/Havana", grace=0),
            "2025-11-02T00:00-04:00",
            "2025-11-03T00:00-05:00",
        ),  # two midnights
        (calendar("day", tz="America/St_Johns", grace=0), "2006-10-29T00:00-02:30", "2006-10-30T00:00-03:30"),
        (
            calendar("day", tz="Pacific/Apia", grace=0),
            "2011-12-29T00:00-10:00",
            "2011-12-31T00:00+14:00",
        ),  # skips a day
        (calendar("week", tz="Asia/Kolkata", grace=0), "2024-12-30T00:00+05:30", "2025-01-06T00:00+05:30"),
        (calendar("week", week_start="sunday", grace=0), "2024-12-29T00:00Z", "2025-01-05T00:00Z"),
        (calendar("month", tz="America/New_York", grace=0), "2024-02-01T00:00-05:00", "2024-03-01T00:00-05:00"),
        (calendar("quarter", tz="Europe/Berlin", grace=0), "2024-10-01T00:00+02:00", "2025-01-01T00:00+01:00"),
        (calendar("year", tz="Asia/Tokyo", grace=0), "2024-01-01T00:00+09:00", "2025-01-01T00:00+09:00"),
    ],
    ids=lambda given: getattr(given, "meaning", given),
)
def test_calendar_windows_follow_the_clock_of_their_zone(kind, start, end):
    app, windows = windows_of(kind._replace(keep_ms=86_400_000))
    windows.agg("periods", all=Collect()).final().to("out")
    start, end = ms(start), ms(end)
    with app.test() as world:
        for number, time in enumerate((start - 1, start, start + 1_800_000, end - 1, end)):
            world.send("in", number, key="a", timestamp_ms=time)
            if number == 2:
                world.crash()
        before, found = world.records("out")
        assert (before.value, before.window.end_ms) == ({"all": [0]}, start)
        assert (found.value, found.window) == ({"all": [1, 2, 3]}, (start, end))
        assert world.windows("periods", "a", at=end - 1) == [("a", found.value, start, end)]


@pytest.mark.parametrize("zone", ["Australia/Lord_Howe", "America/Santiago", "Africa/Cairo"])
def test_calendar_days_are_the_dates_of_their_zone(zone):
    kind = calendar("day", tz=zone, grace=0)
    for time in range(ms("2024-01-01T00:00Z"), ms("2025-01-01T00:00Z"), 7 * 3_600_000):
        [start] = kind.starts_of(time)
        moments = start - 1, start, time, kind.end_of(start) - 1, kind.end_of(start)
        days = [datetime.fromtimestamp(each // 1000, ZoneInfo(zone)).date() for each in moments]
        assert [day - days[2] for day in days] == [timedelta(each) for each in (-1, 0, 0, 0, 1)]


def test_a_store_knows_its_zone_and_first_day():
    """``plan`` and ``run`` compare these meanings with those of the last release."""
    meanings = set()
    for kind in (
        calendar("week", grace=0),
        calendar("week", tz="Europe/Berlin", grace=0),
        calendar("week", week_start="sunday", grace=0),
    ):
        app, windows = windows_of(kind)
        windows.count("weeks")
        meanings.add(app.graph.stores["weeks"].meaning)
    assert len(meanings) == 3


@pytest.mark.parametrize(
    ("keyed", "value"),
    [
        (lambda stream: stream, 3),
        (lambda stream: stream.key_by(lambda _: "a", key=str, value=int), 3),
        (lambda stream: stream.key_by(lambda _: "a", key=str), 3),
        (lambda stream: stream.map(lambda n: (n, {n})).key_by(lambda _: "a", key=str), (3, {3})),
        (lambda stream: stream.reduce("last", max, value=int).key_by(lambda _: "a", key=str), 3),
        (lambda stream: stream.map(range).key_by(lambda _: "a", key=str), None),
        (lambda stream: stream.map(lambda n: "x" * (n << 19)).key_by(lambda _: "a", key=str), None),
    ],
)
def test_late_records_have_their_values_or_there_is_a_warning(keyed, value, caplog):
    app = App("late")
    late = keyed(app.stream("in", key=str, value=int).map(abs)).window(tumbling("1s", grace=0)).count("counts").late()
    late.map(repr).to("late")
    late.table("last-late", value=int if value == 3 else None)
    with app.test(batch=1, partitions=1) as world:
        world.send("in", 1, key="a", timestamp_ms=PAST_MS + 60_000)
        world.read("late")
        world.send("in", -3, key="a", timestamp_ms=PAST_MS)
        assert world.read("late") == [("a", repr(value))]
        assert [name for name, _ in world.records("late")[0].headers] == ["ottla.streams.late"]
        assert world.get("last-late", "a") == value
    assert ("value=" in caplog.text) == (value is None)
    assert "late() passes it on" in caplog.text


@pytest.mark.parametrize("count", [6, 7])
def test_a_query_returns_more_windows_than_one_read(count, monkeypatch):
    monkeypatch.setattr("ottla.streams.queries.service.ENTRIES_MAX", 3)
    app, windows = windows_of(tumbling("1s", grace="1m"))
    windows.count("counts").final().to("out")
    with app.test(partitions=2) as world:
        send(world, *((1000 * second, key, 1) for second in range(count) for key in "ab"))
        starts = [window.start_ms - PAST_MS for window in world.windows("counts", "a")]
    assert starts == list(range(0, 1000 * count, 1000))


def test_a_window_ends_at_the_deadline_in_its_values():
    app, windows = windows_of(until(lambda end: PAST_MS + end, grace=0))
    counts = windows.count("counts")
    counts.final().to("out")
    counts.late().to("late")
    with app.test() as world:
        send(world, (10, "a", 900), (20, "a", 500), (499, "a", 500), (500, "a", 500))
        assert world.windows("counts", "a", at=PAST_MS + 600) == [("a", 1, PAST_MS + 10, PAST_MS + 900)]
        world.crash()
        send(world, (800, "a", 900), (900, "b", 5_000))
        assert seen(world, "out") == [("a", 2, 20, 500, 499), ("a", 2, 10, 900, 899)]
        assert world.read("late") == [("a", 500)]


def test_the_largest_keys_of_each_window_are_ranked():
    app, windows = windows_of(hopping("2s", every="1s", grace=0))
    sums = windows.agg("sums", total=Sum(Decimal))
    for name, ties in (("two", False), ("tied", True)):
        ranks = sums.top(name, 2, by="total", ties=ties).final()
        ranks.map(lambda pairs: " ".join(f"{key}{value['total'] + 0}" for key, value in pairs)).to(name)
    with app.test(partitions=3) as world:
        for time, key, value in ((0, "d", 2), (1, "c", 5), (2, "b", 2), (3, "a", 1), (1_000, "a", 9)):
            world.send("in", value, key=key, timestamp_ms=BEGAN_MS + time, partition="dcba".index(key) % 3)
        world.crash()
        world.advance("5m")
        for partition in range(3):
            world.send("in", 0, key="end", partition=partition)
        assert world.read("two") == [("all", "c5 b2"), ("all", "a10 c5"), ("all", "a9")]
        assert [value for _, value in world.read("tied")] == ["c5 b2 d2", "a10 c5", "a9"]
        assert [record.window.start_ms - BEGAN_MS for record in world.records("two")] == [-1_000, 0, 1_000]


def test_a_window_over_all_keys_has_the_largest_values():
    app = App("test", idle="10s")
    last_digit = lambda value: value % 10  # noqa: E731
    figures = {"two": Top(2), "digit": Top(1, by=last_digit), "tied": Top(1, by=last_digit, ties=True)}
    app.stream("in", value=int).window_all(tumbling("1m", grace=0)).agg("top", **figures).final().to("out")
    with app.test(partitions=3) as world:
        for number, value in enumerate((7, 30, 17, 22)):
            world.send("in", value, timestamp_ms=BEGAN_MS + number)
        world.crash()
        world.advance("5m")
        for partition in range(3):
            world.send("in", 0, key="end", partition=partition)
        assert world.read("out") == [("all", {"two": [30, 22], "digit": [7], "tied": [7, 17]})]


def test_a_record_that_is_no_result_has_no_window():
    assert Record("a", 1, 0).window is None


def test_mistakes_are_named():
    _, sessions = windows_of(session(gap="1s", grace=0))
    for make, message in (
        (lambda: calendar("day", tz="Europe/Atlantis", grace=0), "no time zone 'Europe/Atlantis'"),
        (lambda: calendar("day", tz="Europe", grace=0), "no time zone"),
        (lambda: calendar("day", tz=None, grace=0), "no time zone"),
        (lambda: calendar("day", tz="localtime", grace=0), "differ between workers"),
        (lambda: calendar("1d", grace=0), "the unit is"),
        (lambda: calendar("week", week_start="mon", grace=0), "week_start is"),
        (lambda: until("1m", grace=0), "until got"),
        (lambda: Top(0), "n is 0"),
        (lambda: sessions.count("a").top("b", 1), "windows that all keys share"),
    ):
        with pytest.raises(ConfigError, match=message):
            make()
