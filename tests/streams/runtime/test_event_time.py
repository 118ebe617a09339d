"""When the watermark moves, in which order records meet, and what is counted as dropped."""

import asyncio
import json
import logging
from collections.abc import Iterator
from typing import Any

import pytest

from ottla.client import ConfigError, TransactionAborted
from ottla.streams import App, Collect, Last, Record, StepFailed, Store, tumbling
from ottla.streams.legacy.idle_watermarks import IDLE
from ottla.streams.rows import InputBatch
from ottla.streams.runtime import input_merge
from ottla.streams.runtime.http_server import StreamsMetrics
from ottla.streams.runtime.repartition import MARK, NONE_PENDING, ORDER, ORDER_TIMES, WatermarkRecord
from ottla.streams.runtime.watermarks import Follows, IdlePolicy, InputProgress, PartitionWatermark, TimeContext
from ottla.streams.simulation.memory import MemoryTransactionalIO
from ottla.streams.state.store import StoreSpec
from ottla.streams.testing import BEGAN_MS, World

MINUTE, DAY = 60_000, 86_400_000
YESTERDAY = BEGAN_MS - DAY


def minutes(*, rekeyed: bool = False, disorder: Any = 0, **options: Any) -> App:
    app = App("minutes", **options)
    stream = app.stream("in", key=str, value=int, disorder=disorder)
    stream = stream.key_by(lambda _: "all", key=str) if rekeyed else stream
    stream.window(tumbling("1m", grace=0)).count("counts").final().to("out")
    return app


def values(world: World, topic: str = "out") -> list[Any]:
    return [value for _, value in world.read(topic)]


# --- idle inputs -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("rekeyed", [False, True])
@pytest.mark.parametrize("began_ms", [YESTERDAY, BEGAN_MS + 30_000])
def test_a_pause_of_the_input_closes_no_window(rekeyed: bool, began_ms: int) -> None:
    with minutes(rekeyed=rekeyed).test(partitions=3) as world:
        world.advance("31s")  # the worker runs before there is any record
        for second in range(30):
            world.send("in", 1, key="a", timestamp_ms=began_ms + second * 1000)
            world.advance("1h" if second % 10 == 0 else "1s")
        assert values(world) == []
        world.send("in", 1, key="a")
        world.advance("2m")
        assert (values(world), world.dropped) == ([30], {})


@pytest.mark.parametrize("workers", [1, 3])
def test_a_partition_that_is_silent_for_a_minute_follows_its_topic(workers: int) -> None:
    with minutes(rekeyed=True).test(partitions=3, workers=workers) as world:
        world.send("in", 1, key="a", timestamp_ms=YESTERDAY, partition=0)
        world.send("in", 1, key="a", partition=1)
        world.advance("50s")
        assert values(world) == []
        world.advance("1h")
        assert values(world) == [1], "no record has closed the second window"


def test_a_left_join_waits_for_its_other_side_and_says_so(caplog: pytest.LogCaptureFixture) -> None:
    def paid(**options: Any) -> list[str]:
        app = App("paid", **options)
        orders, payments = (app.stream(topic, key=str, value=int) for topic in ("orders", "payments"))
        orders.left_join(payments, "{} {}".format, within="1m", grace=0).to("out")
        with app.test() as world:
            for order in (1, 2):
                world.send("orders", order, key=f"k{order}", timestamp_ms=YESTERDAY + order * 10 * MINUTE)
            world.advance("1h")
            world.send("payments", 7, key="k1", timestamp_ms=YESTERDAY + 10 * MINUTE + 1000)
            return values(world)

    assert paid() == ["1 7"]
    assert caplog.text.count('App(wall_clock=False, idle="1m")') == 1
    assert paid(wall_clock=False, idle="1m") == ["1 None"]


@pytest.mark.parametrize("options", [{"idle": "1m"}, {"wall_clock": True}], ids=str)
def test_a_program_may_ask_for_the_wall_clock(options: dict[str, Any]) -> None:
    with minutes(disorder="10m", **options).test() as world:
        world.send("in", 1, key="a", timestamp_ms=BEGAN_MS - 5 * MINUTE)
        world.advance("6m")
        assert values(world) == []
        for _ in range(5):  # a restart does not begin the silence anew
            world.crash()
            world.advance("15s")
        assert values(world) == [1]


def test_without_the_wall_clock_a_silent_partition_waits_unless_the_program_gives_idle() -> None:
    for options, expected in (({}, []), ({"idle": "5s"}, [1])):
        with minutes(rekeyed=True, wall_clock=False, **options).test(partitions=2) as world:
            for _ in range(2):
                world.send("in", 1, key="a")
                world.advance("1h")
            assert values(world) == expected
    with pytest.raises(ConfigError, match="wall_clock"):
        App("wrong", wall_clock="no")


def watched(follows: Follows = Follows.TOPIC) -> PartitionWatermark:
    context = TimeContext(IdlePolicy(follows, 10_000), InputProgress(), {}, (), True)
    return PartitionWatermark("s", "in", 0, context, {}, BEGAN_MS)


def test_a_worker_that_was_blocked_does_not_take_its_input_for_idle() -> None:
    time = watched(Follows.WALL_CLOCK)
    time.seen([BEGAN_MS], BEGAN_MS)
    for second in (0, 1, 70, 71, 72):  # what it knows of the end of the partition is 70 s old
        time.seen_at_end(BEGAN_MS + 1000 * second)
    assert time.time_ms == BEGAN_MS


# --- wrong clocks ----------------------------------------------------------------------------------------------------


def test_a_record_from_the_future_does_not_move_the_watermark_past_the_backlog_of_a_worker() -> None:
    time = watched()
    time.seen_at_end(BEGAN_MS)
    times = [BEGAN_MS + 3 * MINUTE, BEGAN_MS + 5, BEGAN_MS + MINUTE + 200]
    assert time.seen(times, BEGAN_MS + MINUTE) == [BEGAN_MS, BEGAN_MS + 5, BEGAN_MS + MINUTE]


@pytest.mark.parametrize("ahead_ms", [3 * MINUTE, 59 * MINUTE])
@pytest.mark.parametrize("wrong", ["value", "timestamp", "value in a backlog"])
def test_a_fast_clock_changes_no_result_of_other_keys(wrong: str, ahead_ms: int) -> None:
    app = App("fleet")
    readings = app.stream("in", key=str, value=int, time=None if wrong == "timestamp" else int)
    readings.window(tumbling("1m", grace="1s")).count("counts").final().to("out")
    readings.left_join(app.stream("other", key=str, value=int, time=int), max, within="1s", grace="1s")
    with app.test() as world:
        for step in range(19):
            now_ms = BEGAN_MS + 10_000 * step - DAY * ("backlog" in wrong)
            stamp_ms = now_ms + ahead_ms * (wrong == "timestamp")
            world.send("in", now_ms + ahead_ms, key="fast", timestamp_ms=stamp_ms)
            for topic in ("in", "other"):
                world.send(topic, now_ms, key="a", timestamp_ms=now_ms)
            if "backlog" not in wrong:
                world.advance((now_ms + 10_000 - world.now_ms) / 1000)
        assert (world.read("out"), world.dropped) == ([("a", 6)] * 2, {})


@pytest.mark.parametrize(("seconds", "expected"), [((5, 10, 15), []), ((190, 195, 200), [1])], ids=["wrong", "gap"])
def test_a_jump_counts_unless_the_next_records_contradict_it(seconds: tuple[int, ...], expected: list[int]) -> None:
    with minutes().test(batch=1) as world:
        for second in (0, 185, *seconds):
            world.send("in", 1, key="a", timestamp_ms=YESTERDAY + 1000 * second)
        assert (values(world), world.dropped) == (expected, {})


@pytest.mark.parametrize("rekeyed", [False, True])
def test_a_backlog_is_no_silence_for_timers_of_the_wall_clock(rekeyed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    app = App("silence")
    seen = app.store("seen", key=str, value=int)
    readings = app.stream("in", key=str, value=str)
    readings = readings.key_by(str, key=str) if rekeyed else readings
    readings.process(lambda it, _: [it.at("1m", wall=True)], seen, on_time=lambda *_: ["silent"]).to("out")
    with app.test(partitions=2) as world:
        world.send("in", "a", key="a")
        world.advance("30s")
        with monkeypatch.context() as outage:
            outage.setattr(MemoryTransactionalIO, "_ready", lambda _: [])
            world.send("in", "a", key="a")
            world._loop.run_until_complete(asyncio.sleep(40))
        world._topics.wake()
        assert values(world) == []
        world.advance("1m")
        assert values(world) == ["silent"]


# --- order -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("rekeyed", [False, True])
def test_timers_fire_between_the_records_of_a_replay_though_other_partitions_are_empty(rekeyed: bool) -> None:
    app = App("baskets")
    baskets = app.store("baskets", key=str, value=int)

    def add(item: Record[str, int], baskets: Store[str, int]) -> Iterator[object]:
        baskets[item.key] = baskets.get(item.key, 0) + 1
        yield item.at("30m")

    items = app.stream("in", key=str, value=int)
    items = items.key_by(lambda _: "all", key=str) if rekeyed else items
    items.process(add, baskets, on_time=lambda item, baskets: [baskets[item.key]]).to("out")
    with app.test(partitions=3) as world:
        for number in range(12):
            world.send("in", number, key="ann", timestamp_ms=YESTERDAY + number * 120 * MINUTE)
        assert values(world) == list(range(1, 12))


def collecting() -> App:
    app = App("ordered")
    numbers = app.stream("in", key=str, value=str).key_by(lambda _: "all", key=str)
    numbers.window(tumbling(records=100)).agg("all", numbers=Collect(lambda text: int(text.strip()))).final().to("out")
    return app


@pytest.mark.parametrize("seed", range(1, 4))
def test_records_that_wait_for_a_slow_partition_survive_crashes_in_their_store(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(input_merge, "PART_BYTES", 500)
    read = MemoryTransactionalIO.read

    async def read_slowly(inputs: MemoryTransactionalIO) -> Any:
        await asyncio.sleep(0.01)
        return await read(inputs)

    monkeypatch.setattr(MemoryTransactionalIO, "read", read_slowly)
    with collecting().test(partitions=3, workers=2, batch=7, seed=seed) as world:
        for partition in (2, 0, 1):
            for number in range(partition, 300, 3):
                world.send("in", f"{number:100}", key="a", timestamp_ms=YESTERDAY + number, partition=partition)
        for _ in range(30):
            world._loop.run_until_complete(asyncio.sleep(0.15))
            world.crash()
        assert [number for value in values(world) for number in value["numbers"]] == list(range(300))
        stored = {record.key: record.value for record in world.records("ordered-all-pending-changelog")}
        assert len(stored) > 1
        assert [key for key, value in stored.items() if value is not None] == [b"times"]


def test_a_chunk_that_is_partly_handled_continues_at_its_next_record() -> None:
    store = Store[bytes, bytes](StoreSpec("pending", "pending-changelog", None, None))

    def opened() -> tuple[input_merge.Channels, input_merge.Channel]:
        store.commit()
        found = input_merge.Channels("keys", {"in": 1}, {}, store, BEGAN_MS)
        return found, found.all[0]

    waiting, channel = opened()
    for begin in (0, 3):
        offsets, header = range(begin, begin + 3), ((ORDER, ORDER_TIMES.pack(0, 0, 0) + b"in 0"),)
        waiting.add(InputBatch("keys", 0, offsets, offsets, [b"k"] * 3, [b"v"] * 3, [header] * 3), BEGAN_MS)
    for offset in range(6):
        waiting.save()
        waiting, channel = opened()
        assert channel.head.offset == offset
        waiting.remove(channel, 1)
    assert list(store) == []


def test_records_and_watermarks_of_an_older_release_are_handled_and_move_no_clock() -> None:
    app = App("old")
    stream = app.stream("in", key=str, value=int).key_by(lambda _: "all", key=str)
    stream.window(tumbling("1m", grace=0)).reduce("sums", int.__add__, value=int).final().to("out")
    with app.test() as world:
        world.send("old-sums-repartition", 1, key="all", timestamp_ms=YESTERDAY)
        world.send("old-sums-repartition", None, headers=((MARK, b"in 0 %d" % IDLE),))
        world.advance("1h")
        world.send("in", 2, key="a", timestamp_ms=YESTERDAY + 1)
        world.send("in", 4, key="a", timestamp_ms=YESTERDAY + MINUTE)
        assert values(world) == [3]


def test_an_idle_watermark_that_an_older_release_has_saved_closes_no_window() -> None:
    with minutes(rekeyed=True).test() as world:
        world.send("in", 1, key="a", timestamp_ms=YESTERDAY)
        assert values(world) == []
        changelog = "minutes-counts-changelog"
        times = json.loads({it.key: it.value for it in world._topics.logs[changelog, 0]}[b"times"])
        times["minutes-counts-repartition in 0"] = IDLE
        world._topics.append(changelog, b"times", json.dumps(times).encode(), (), None, 0)
        world.crash()
        world.send("in", 1, key="a", timestamp_ms=YESTERDAY + 1)
        assert values(world) == []
        world.send("in", 1, key="a", timestamp_ms=YESTERDAY + MINUTE)
        assert values(world) == [2]


@pytest.mark.parametrize("rekeyed", [False, True])
def test_history_with_its_own_times_finds_a_table_as_it_was_when_the_record_was_written(rekeyed: bool) -> None:
    app = App("names")
    visits = app.stream("in", key=str, value=int, time=lambda at_ms: at_ms)
    visits = visits.key_by(lambda _: "ann", key=str) if rekeyed else visits
    visits.join(app.table("names", key=str, value=str), lambda _, name: name, name="named").to("out")
    with app.test(partitions=2) as world:
        for number, name in enumerate(("Ann", "Anna", "Anne")):
            world.send("names", name, key="ann", timestamp_ms=BEGAN_MS - 100 + 10 * number)
            world.send("in", YESTERDAY + number, key="ann", timestamp_ms=BEGAN_MS - 95 + 10 * number)
        assert values(world) == ["Ann", "Anna", "Anne"]


@pytest.mark.parametrize("rekeyed", [False, True])
def test_the_result_of_a_window_finds_a_table_as_it_was_at_the_end_of_the_window(rekeyed: bool) -> None:
    app = App("replay")
    stream = app.stream("in", key=str, value=int)
    counts = (
        (stream.key_by(lambda _: "a", key=str) if rekeyed else stream)
        .window(tumbling("1m", grace=0))
        .count("n")
        .final()
    )
    counts.join(app.table("minutes", key=str, value=float), lambda _, minute: minute).to("out")
    with app.test() as world:
        for minute in (0.0, 0.5, 30.0, 60.0):
            world.send("minutes", minute, key="a", timestamp_ms=YESTERDAY + int(minute * MINUTE))
        for minute in (0, 61):
            world.send("in", 1, key="a", timestamp_ms=YESTERDAY + minute * MINUTE)
        assert values(world) == [0.5]


@pytest.mark.parametrize("rekeyed", [False, True])
def test_a_time_far_ahead_does_not_reorder_the_records_behind_it(rekeyed: bool) -> None:
    app = App("ahead")
    stream = app.stream("in", key=str, value=int, time=lambda at_ms: at_ms)
    stream = stream.key_by(lambda _: "a", key=str) if rekeyed else stream
    stream.join(app.table("numbers", key=str, value=int), lambda _, number: number, name="found").to("out")
    with app.test() as world:
        for number in range(5):
            at_ms = YESTERDAY + number * MINUTE
            world.send("numbers", number, key="a", timestamp_ms=at_ms)
            world.send("in", BEGAN_MS + 999 * DAY if number == 1 else at_ms, key="a", timestamp_ms=at_ms)
        assert values(world) == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("workers", [1, 2])
def test_results_wait_for_the_earlier_windows_of_other_partitions(workers: int) -> None:
    app = App("windows")
    firsts = (
        app.stream("in", key=str, value=int).window(tumbling("1m", grace=0)).reduce("firsts", min, value=int).final()
    )
    collected = firsts.key_by(lambda _: "a", key=str).agg("all", minutes=Collect())
    collected.key_by(lambda _: "b", key=str).agg("last", row=Last()).to("out")
    with app.test(partitions=2, workers=workers) as world:
        for partition, minute in ((1, 1), (0, 2), (0, 3), (1, 3)):
            world.send("in", minute, key=f"k{partition}", timestamp_ms=YESTERDAY + minute * MINUTE, partition=partition)
            world.advance("1s")
        assert values(world)[-1] == {"row": {"minutes": [1, 2]}}


def test_a_table_does_not_overtake_records_that_are_in_an_asynchronous_step() -> None:
    async def slowly(value: int) -> int:
        await asyncio.sleep(1)
        return value

    app = App("slow")
    prices = app.table("prices", key=str, value=int)
    app.stream("in", key=str, value=int).map(slowly).join(prices, lambda _, price: price).to("out")
    with app.test() as world:
        for number in range(4):
            world.send("prices", number, key="tea", timestamp_ms=YESTERDAY + 2 * number)
            world.send("in", 1, key="tea", timestamp_ms=YESTERDAY + 2 * number + 1)
        assert values(world) == [0, 1, 2, 3]


def test_branches_that_meet_again_keep_the_order_of_their_input() -> None:
    app = App("branches")
    numbers = app.stream("in", key=str, value=int)
    odd, even = numbers.filter(lambda number: number % 2), numbers.filter(lambda number: not number % 2)
    odd.merge(even).to("merged")
    odd.to("out")
    even.to("out")
    with app.test() as world:
        for number in range(50):
            world.send("in", number, key="a")
        assert values(world, "merged") == values(world) == list(range(50))


def test_a_stream_may_join_a_table_that_is_made_of_itself_under_other_keys() -> None:
    app = App("cycle")
    people = app.stream("in", key=str, value=str)
    people.left_join(people.key_by(str, key=str).table("named"), lambda name, found: f"{name} {found}").to("out")
    with app.test(partitions=2) as world:
        world.send("in", "bob", key="ann")
        assert values(world) == ["bob None"]
        world.send("in", "cid", key="bob")
        assert values(world) == ["cid bob"]


# --- slow calls ------------------------------------------------------------------------------------------------------


def test_a_slow_call_is_made_once_outside_of_a_transaction_and_named(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls, begin, finish, began_s = [], MemoryTransactionalIO.begin, MemoryTransactionalIO.consumed_up_to, [0.0]

    def timed(self):
        began_s[0] = asyncio.get_running_loop().time()
        return begin(self)

    def limited(self, positions):
        if asyncio.get_running_loop().time() - began_s[0] > 15:
            raise TransactionAborted("it has timed out.")
        finish(self, positions)

    async def classify(seconds: int) -> int:
        calls.append(seconds)
        assert len(calls) < 5
        await asyncio.sleep(seconds)
        return seconds

    monkeypatch.setattr(MemoryTransactionalIO, "begin", timed)
    monkeypatch.setattr(MemoryTransactionalIO, "consumed_up_to", limited)
    app = App("labels")
    app.stream("in", key=str, value=int).map(classify).count("counts").to("out")
    with app.test() as world:
        for seconds in (0, 100):
            world.send("in", seconds, key="a")
        assert (values(world), calls) == ([1, 2], [0, 100])
    assert "for a call of map classify" in caplog.text


def test_a_call_that_awaits_a_cancelled_task_fails_like_any_other() -> None:
    async def wait(number: int) -> int:
        task = asyncio.create_task(asyncio.sleep(1, number))
        if number == 1:
            task.cancel()
        return await task

    app = App("cancelled", on_error="skip")
    app.stream("in", key=str, value=int).map(wait, name="wait").to("out")
    with app.test() as world:
        for number in range(3):
            world.send("in", number, key="a")
        assert (values(world), world.dropped) == ([0, 2], {("wait", "skipped"): 1})


def test_an_unreadable_store_behind_a_call_stops_the_worker() -> None:
    async def same(number: int) -> int:
        return number

    app = App("unreadable")
    app.stream("in", key=str, value=int).map(same).count("counts").to("out")
    with app.test() as world:
        world.send("unreadable-counts-changelog", b"no number", key="a")
        world.crash()
        world.send("in", 1, key="a")
        with pytest.raises(StepFailed, match="StoreUnreadable"):
            world.read("out")


# --- dropped records -------------------------------------------------------------------------------------------------


def test_dropped_records_are_counted_by_step_and_reason_and_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    app = App("drops")
    numbers = app.stream("in", key=str, value=int).map(lambda number: 1 // number, name="invert", on_error="skip")
    numbers.window(tumbling("1m", grace=0)).count("counts")
    with app.test() as world, caplog.at_level(logging.WARNING):
        world.send("in", 1, key="a")
        world.advance("1s")
        for _ in range(3):
            world.send("in", 0, key="a")
            world.send("in", 1)
            world.send("in", 1, key="a", timestamp_ms=YESTERDAY)
        assert world.dropped == {("invert", "skipped"): 3, ("counts", "no_key"): 3, ("counts", "late"): 3}
        page = StreamsMetrics("drops", world._engine, lambda: 0).page().decode()
    assert 'ottla_streams_dropped_total{app="drops",reason="late",step="counts"} 3.0' in page
    assert sorted(message.partition(":")[0] for message in caplog.messages if "dropped the" in message) == [
        "counts dropped the record in-0 at offset 2",
        "counts dropped the record in-0 at offset 3",
        "invert dropped the record in-0 at offset 1",
    ]


def test_the_log_gets_the_true_total_after_the_interval_and_at_the_end(caplog: pytest.LogCaptureFixture) -> None:
    def totals() -> list[str]:
        return [message.rpartition(" ")[2] for message in caplog.messages if "reason=skipped" in message]

    app = App("numbers", on_error="skip")
    app.stream("in", value=str).map(int).to("out")
    with app.test() as world:
        for _ in range(5):
            world.send("in", "x")
        world.advance("2m")
        assert totals() == ["1.", "5."]
        world.advance("2m")
        for _ in range(3):
            world.send("in", "x")
        assert world.dropped.total() == 8
    assert totals()[-1] == "8."
    assert len(set(totals())) == len(totals())


def test_a_running_release_with_other_joins_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    def read(sender: str, sent_ms: int) -> int:
        mark = WatermarkRecord(f"{sender} 0", YESTERDAY, sent_ms, NONE_PENDING, sent_ms, has_sent=False)
        channels.without_marks(InputBatch("keys", 0, [0], [sent_ms], [None], [None], [mark.headers]))
        return len(caplog.records)

    channels = input_merge.Channels("keys", {"in": 1}, {}, None, BEGAN_MS)
    assert read("in", BEGAN_MS + 1) == 0
    assert read("other", BEGAN_MS - 1) == 0, "that release may have stopped before this one began"
    assert (read("other", BEGAN_MS + 1), read("other", BEGAN_MS + 2)) == (1, 1)
    assert "until all workers run the same version" in caplog.text
