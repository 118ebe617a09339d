"""Runs the worked examples of event time in the reference, with the values that its pages have."""

import pytest

from ottla.streams import App, Collect, hopping, session, sliding, tumbling
from tests.manual.worked_examples import MIDNIGHT_MS, example, table

PAGE, DETAILS = "streams.md", "../internals/event-time.md"
SECOND, MINUTE, HOUR = 1000, 60_000, 3_600_000


def collecting(window, *, disorder=0, rekeyed=False, **options):
    app = App("example", **options)
    stream = app.stream("in", key=str, value=int, disorder=disorder)
    stream = stream.key_by(lambda _: "all", key=str) if rekeyed else stream
    results = stream.window(window).agg("windows", times=Collect())
    results.final().to("final")
    results.changes().to("changes")
    results.late().to("late")
    return app


def send(world, *times, key="a", topic="in", partition=0):
    """Send records whose values are their timestamps. Each is handled before the next one is written."""
    for time in times:
        world.send(topic, time, key=key, timestamp_ms=time, partition=partition)
        world.advance("1ms")


def values(world, topic):
    return [record.value for record in world.records(topic)]


def closed(world):
    """Return the times in each closed window of the key ``a``, by the window's start and end."""
    return {tuple(record.window): record.value["times"] for record in world.records("final") if record.key == "a"}


def lateness(record):
    return int(dict(record.headers)["ottla.streams.late"])


def watermark(world, partition=0):
    """Measure the window's watermark by how far a very late record is behind it."""
    send(world, MIDNIGHT_MS, key="probe", partition=partition)
    return MIDNIGHT_MS + lateness(world.records("late")[-1])


def advance_to(world, time):
    world.advance((time - world.now_ms) / SECOND)


# --- watermarks ------------------------------------------------------------------------------------------------------


def test_the_watermark_is_the_largest_time_minus_the_disorder_and_the_smallest_applies_after_key_by():
    disorder, first, second, of_first, other, of_other, combined = example(
        PAGE,
        '`disorder="{}"`, partition 0 has records of {} and then {}, so its watermark is {}. '
        "Partition 1 has reached {}, so its watermark is {}. A window after `key_by` sees {}.",
    )
    for rekeyed, expected in ((False, [of_first, of_other]), (True, [combined, combined])):
        with collecting(tumbling("1s", grace=0), disorder=disorder, rekeyed=rekeyed).test(partitions=2) as world:
            send(world, first, second)
            send(world, other, partition=1)
            assert [watermark(world, 0), watermark(world, 1)] == expected


def idle_example(**options):
    """Return the application of the section on idle inputs, and the time of its last record."""
    disorder, last = example(PAGE, 'a minute with `grace=0`, `disorder="{}"`, ... last record has the time {}.')
    return collecting(tumbling("1m", grace=0), disorder=disorder, **options), last


def test_by_default_only_a_record_closes_the_window():
    before, start, end = example(PAGE, "Its watermark is {}, so the window from {} to {} is open")
    [closing] = example(PAGE, "| any time | default | only when a record of {} or later")
    app, last = idle_example()
    with app.test(start=last) as world:
        send(world, last)
        world.advance("3m")
        assert watermark(world) == before
        send(world, closing - 1)
        assert closed(world) == {}
        send(world, closing)
        assert closed(world) == {(start, end): [last]}


def test_with_idle_the_clock_closes_the_window():
    arrival, idle, closing = example(PAGE, '| {} | `idle="{}"` | at {}, when the clock minus')
    app, last = idle_example(idle=idle)
    with app.test(start=arrival) as world:
        send(world, last)
        advance_to(world, closing - SECOND)
        assert closed(world) == {}
        advance_to(world, closing + SECOND)
        assert list(closed(world).values()) == [[last]]


def test_with_idle_the_clock_closes_the_window_of_old_records():
    arrival, idle, closing, jump = example(PAGE, '| {} | `idle="{}"` | at {}, when the watermark jumps to {} |')
    app, last = idle_example(idle=idle)
    with app.test(start=arrival) as world:
        send(world, last)
        advance_to(world, closing - SECOND)
        assert closed(world) == {}
        advance_to(world, closing + SECOND)
        assert list(closed(world).values()) == [[last]]
        assert watermark(world) == pytest.approx(jump + SECOND, abs=SECOND / 2)


def test_a_stateful_step_merges_its_partitions_by_their_next_records():
    written = example(
        DETAILS, "partition 0 has records of the seconds {}, {} and {}, and partition 1 of {}, {} and {}."
    )
    merged = example(
        DETAILS, "gets {} from partition 1, then {} and {} from partition 0, then {} and {}, and finally {}."
    )
    app = App("example")
    stream = app.stream("in", key=str, value=int).key_by(lambda _: "all", key=str)
    stream.window(tumbling(records=6)).agg("windows", seconds=Collect()).final().to("final")
    with app.test(partitions=2) as world:
        for number, second in enumerate(written):
            world.send("in", second, key="a", timestamp_ms=MIDNIGHT_MS + second * SECOND, partition=number // 3)
        assert values(world, "final") == [{"seconds": merged}]


# --- windows ---------------------------------------------------------------------------------------------------------


def test_a_window_closes_when_the_watermark_reaches_its_end_plus_grace():
    disorder, grace_s, start, end = example(PAGE, '`disorder="{}"` and a `grace` of {} s: ... window from {} to {} |')
    added, is_closed = [], False
    with collecting(tumbling("1m", grace=grace_s), disorder=disorder).test() as world:
        for time, expected, effect in table(PAGE, "| Record | Watermark |"):
            send(world, time)
            added += [time] * (effect == "gets this record")
            is_closed |= effect == "closes"
            assert watermark(world) == expected
            assert closed(world) == ({(start, end): added} if is_closed else {})
            assert (time in values(world, "late")) == effect.endswith("is late")
        [final] = world.records("final")
        [change] = [record for record in world.records("changes") if tuple(record.window) == (start, end)]
        [late] = [record for record in world.records("late") if record.key == "a"]
    timestamps = example(DETAILS, "| `final()` | ... | {} | | `changes()` | ... | {}, ... | `late()` | ... | {} |")
    assert [final.timestamp_ms, change.timestamp_ms, late.timestamp_ms] == timestamps
    assert [lateness(late)] == example(DETAILS, "behind the watermark: {} in the example")


def test_a_record_is_added_to_those_hopping_windows_that_are_open():
    size_s, every_s, reached = example(DETAILS, "of {} s that begin every {} s, with `grace=0`, and the watermark {}:")
    for time, ends, added, counted, passed_on in table(DETAILS, "| Record | Its windows end at |"):
        with collecting(hopping(size_s, every=every_s, grace=0)).test() as world:
            send(world, reached, key="other")
            send(world, time)
            send(world, reached + HOUR, key="other")
            assert [end for _, end in closed(world)] == {"all three": ends, "the last one": ends[-1:], "none": []}[
                added
            ]
            assert world.dropped.total() == {"no": 0, "once": 1}[counted]
            assert values(world, "late") == {"no": [], "yes": [time]}[passed_on]


def test_a_sliding_window_ends_a_millisecond_after_its_record():
    size, time, first, last, outside = example(
        PAGE, '`sliding("{}")`, the window of {} has the records from {} to {}, and so not one of {}.'
    )
    with collecting(sliding(size, grace=0)).test() as world:
        send(world, outside, first, last, last + 1, last + HOUR)
        assert closed(world)[first, time + 1] == [first, last]


def test_a_session_takes_a_record_at_its_end_and_closes_after_that():
    gap_s, first, second, end = example(PAGE, "a gap of {} s, records of {} and {} form one session. It ends at {},")
    with collecting(session(gap=gap_s, grace=0)).test() as world:
        send(world, first, second)
        send(world, end, key="other")
        assert closed(world) == {}
        send(world, end + 1, key="other")
        assert closed(world) == {(first, end): [first, second]}


def test_a_closed_session_is_never_extended():
    gap_s, reached, first, beginning, late = example(
        DETAILS,
        "a gap of {} s, `grace=0` and the watermark {}, a key's session of {} is closed. "
        "Its record of {} begins a new session. If its record of {} came instead, that would be late.",
    )
    for time, expected in ((beginning, ([[first], [beginning]], [])), (late, ([[first]], [late]))):
        with collecting(session(gap=gap_s, grace=0)).test() as world:
            send(world, first)
            send(world, reached, key="other")
            send(world, time)
            send(world, reached + HOUR, key="other")
            assert (list(closed(world).values()), values(world, "late")) == expected


def test_sessions_merge_in_the_order_of_their_starts():
    gap_s, disorder, *records = example(
        DETAILS, 'a gap of {} s and `disorder="{}"`, a key gets `{}` of {}, `{}` of {}, and `{}` of {}, in this order.'
    )
    *collected, removed = example(
        DETAILS, "`Collect` then has `{}`, `{}`, `{}`. ... began at {} gets the result `None`"
    )
    times = dict(zip(records[::2], records[1::2], strict=True))
    with collecting(session(gap=gap_s, grace=0), disorder=disorder).test() as world:
        send(world, *times.values())
        results = {record.window[0]: record.value for record in world.records("changes")}
    assert results == {min(times.values()): {"times": [times[name] for name in collected]}, removed: None}


# --- joins, timers and expiry ----------------------------------------------------------------------------------------


def join_example():
    """Return a left join whose results are the times of the right records, and the time of the left record."""
    within_s, time = example(PAGE, "joined within {} s, with `grace=0`. A left record of {} matches")
    app = App("example")
    left, right = (app.stream(topic, key=str, value=int) for topic in ("in", "right"))
    left.left_join(right, lambda _, match: match, within=within_s, grace=0).to("out")
    return app, time


def advance_both_sides(world, time):
    for topic in ("in", "right"):
        send(world, time, key=f"only {topic}", topic=topic)


def joined(world):
    return [(record.value, record.timestamp_ms) for record in world.records("out") if record.key == "a"]


def test_a_join_includes_both_bounds_and_a_pair_has_the_later_timestamp():
    first, last, match, timestamp = example(
        PAGE, "right records from {} to {}, both included. Its pair with one of {} has the timestamp {}."
    )
    app, left = join_example()
    with app.test() as world:
        send(world, left)
        send(world, first - 1, first, match, last, last + 1, topic="right")
        assert joined(world) == [(first, left), (match, timestamp), (last, last)]


def test_a_left_join_reports_a_missing_match_once_none_can_come():
    last, timestamp = example(PAGE, "a left join reports it once the watermark is past {}, with the timestamp {}.")
    app, left = join_example()
    with app.test() as world:
        send(world, left)
        advance_both_sides(world, last)
        assert joined(world) == []
        advance_both_sides(world, last + 1)
        assert joined(world) == [(None, timestamp)]


def test_a_record_is_late_for_a_join_once_a_match_may_be_forgotten():
    [last] = example(DETAILS, "The left record is late if the watermark is past {} when it comes")
    app, left = join_example()
    with app.test() as world:
        for reached, expected in ((last, []), (last + 1, ["late"])):
            advance_both_sides(world, reached)
            send(world, left)
            assert [reason for _, reason in world.dropped.elements()] == expected


def test_a_table_with_history_keeps_the_version_that_was_valid_at_the_horizon():
    horizon, first, second, finds_second, finds_first, late = example(
        DETAILS,
        "the horizon is {}, and a key has versions of {} and {}. "
        "A record of {} finds the second, one of {} finds the first, and one of {} is late.",
    )
    app = App("example")
    versions = app.table("versions", key=str, value=int, history=(second - horizon) / SECOND)
    app.stream("in", key=str, value=int).left_join(versions, lambda _, version: version).to("out")
    with app.test() as world:
        send(world, first, second, topic="versions")
        send(world, finds_second, finds_first, late)
        assert joined(world) == [(second, finds_second), (first, finds_first)]
        assert [reason for _, reason in world.dropped.elements()] == ["late"]


def test_a_timer_fires_before_a_later_record_of_its_key_although_another_partition_is_slow():
    disorder_s, due, before, after, held = example(
        DETAILS,
        '`disorder="{}s"`, the key `a` has a timer for {}. A record of {} is processed before it fires. '
        "... the time {} is processed after it, even if a slow partition keeps the watermark at {}.",
    )
    setting, slow = due - MINUTE, held + disorder_s * SECOND

    def handle(record, _):
        yield record.at("1m") if record.value == setting else record.value

    app = App("example")
    stream = app.stream("in", key=str, value=int, disorder=disorder_s).key_by(lambda _: "a", key=str)
    store = app.store("timers", key=str, value=int)
    stream.process(handle, store, on_time=lambda record, _: [record.timestamp_ms]).to("out")
    with app.test(partitions=2) as world:
        send(world, setting, slow, partition=1)
        send(world, before, after)
        assert values(world, "out") == [slow, before, due, after]


def test_an_entry_expires_its_ttl_after_the_latest_event_time_that_wrote_it():
    ttl, disorder = example(PAGE, '`count("n", ttl="{}")` and `disorder="{}"`')
    app = App("example")
    app.stream("in", key=str, value=int, disorder=disorder).count("n", ttl=ttl)
    times = []
    for time, count, expiry in table(PAGE, "| Record | Count | The entry expires at |"):
        times.append(time)
        for following, expected in ((expiry - 1, count + 1), (expiry, 1)):
            with app.test() as world:
                send(world, *times)
                assert world.get("n", "a") == count
                send(world, following)
                assert world.get("n", "a") == expected
