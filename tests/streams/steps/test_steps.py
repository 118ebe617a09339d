"""The operations on records in an application, without a cluster."""

import asyncio
import threading
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from ottla.client import ConfigError, OttlaError
from ottla.streams import App, Record, StepFailed
from ottla.streams.runtime.task import BatchSizer
from ottla.streams.steps import plain


class Order(msgspec.Struct, frozen=True):
    amount: int


def test_each_operation_behaves_as_documented() -> None:
    app = App("all")
    orders = app.stream("orders", key=str, value=Order)
    orders.filter(lambda order: order.amount > 1).map(lambda order: order.amount * 2).to("doubled")
    seen: list[Order] = []
    by_amount = orders.for_each(seen.append).key_by(lambda order: str(order.amount))
    by_amount.to("by-amount")
    orders.flat_map(lambda order: range(order.amount)).merge(orders.map(lambda order: -order.amount)).to("merged")
    with app.test() as world:
        for amount in (1, 2, 3):
            world.send("orders", Order(amount), key="ann")
        assert world.read("doubled") == [("ann", 4), ("ann", 6)]
        assert world.read("by-amount") == [("1", Order(1)), ("2", Order(2)), ("3", Order(3))]
        assert Counter(value for _, value in world.read("merged")) == Counter([0, 0, 1, 0, 1, 2, -1, -2, -3])
        assert seen == [Order(1), Order(2), Order(3)]
        assert world.read("doubled") == [], "only what is new"


def test_process_sees_whole_records_and_may_replace_them() -> None:
    app = App("process")

    def post(record: Record[str, int]) -> Iterator[Any]:
        if record.value:
            yield str(record.value + record.offset)
            yield record._replace(key="other", value=record.headers[0][1])

    app.stream("in", key=str, value=int).process(post).to("out")
    app.stream("in", key=str, value=int).process(lambda record: None).to("nothing")
    with app.test() as world:
        world.send("in", 0, key="a")
        world.send("in", 7, key="a", headers=(("h", b"x"),), timestamp_ms=world.now_ms - 5)
        assert world.read("out") == [("a", "8"), ("other", b"x")]
        assert world.read("nothing") == []


@pytest.mark.parametrize("given", ["text", {"a": 1}, 5])
def test_a_single_result_where_many_are_expected_is_a_mistake(given: object) -> None:
    app = App("mistake")
    app.stream("in").flat_map(lambda _: given).to("out")
    with app.test() as world:
        world.send("in", b"x")
        with pytest.raises(StepFailed, match="must yield or return a list"):
            world.read("out")


def number(text: str) -> int:
    return int(text)


def test_a_record_that_fails_stops_the_worker_and_aborts_its_transaction() -> None:
    app = App("stops")
    called: list[str] = []
    app.stream("in", value=str).for_each(called.append).map(number).to("out")
    with app.test() as world:
        world.send("in", "1")
        world.advance("1s")
        for text in ("2", "x", "4"):
            world.send("in", text)
        with pytest.raises(StepFailed, match="map number failed for the record in-0 at offset 2") as failed:
            world.read("out")
        assert isinstance(failed.value.__cause__, ValueError)
        assert (failed.value.step, failed.value.offset) == ("map number", 2)
        assert world._topics.committed == {("in", 0): 1}
        assert [record.value for record in world._topics.logs["out", 0]] == [b"\0" * 7 + b"\1"]
    assert called == ["1", "2", "x", "4"], "no function is called twice"


def test_failed_records_are_skipped_or_dead_lettered() -> None:
    app = App("errors", on_error="dead_letter")

    def choose(error: Exception, record: Any) -> str:
        return "skip" if record.value == b"y" else "dead_letter"

    numbers = app.stream("in", value=str).map(number, on_error=choose)
    numbers.map(lambda value: 10 // value, name="divide").to("out")
    with app.test() as world:
        for text in ("1", "x", "y", "0", "5"):
            world.send("in", text, key=b"k", headers=(("own", b"1"),))
        assert world.read("out") == [(b"k", 10), (b"k", 2)]
        assert world.read(app.dead_letters) == [(b"k", b"x"), (b"k", bytes(8))]
        headers = [dict(record.headers) for record in world._topics.logs[app.dead_letters, 0]]
        assert [each["ottla.streams.step"] for each in headers] == [b"map number", b"divide"]
        assert [each["__streams.errors.exception"] for each in headers] == [b"ValueError", b"ZeroDivisionError"]
        assert [each["__streams.errors.offset"] for each in headers] == [b"1", b"3"]
        assert {each["own"] for each in headers} == {b"1"}


def test_a_function_that_ends_the_iteration_by_mistake_loses_no_record() -> None:
    app = App("stop-iteration", on_error="skip")
    app.stream("in", value=int).map(lambda value: next(iter(())) if value == 1 else value).to("out")
    with app.test() as world:
        for value in range(4):
            world.send("in", value)
        assert world.read("out") == [(None, 0), (None, 2), (None, 3)]


def test_bytes_that_are_not_of_the_type_are_errors_of_their_record() -> None:
    app = App("undecodable", on_error="dead_letter")
    app.stream("in", key=str, value=Order).to("out")
    with app.test() as world:
        world.send("in", b'{"amount": 1}', key=b"a")
        world.send("in", b'{"amount": "one"}', key=b"a")
        world.send("in", b'{"amount": 3}', key=b"\xff")
        world.send("in", None, key=b"a")
        assert world.read("out") == [("a", Order(1)), ("a", None)], "a tombstone passes"
        assert [value for _, value in world.read(app.dead_letters)] == [b'{"amount": 3}', b'{"amount": "one"}']


# --- functions that wait ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kinds", [[1], [[1], {"a": 1}], ["text", None, b"x"], [b"x", None]], ids=str)
def test_each_record_keeps_its_key_if_others_cannot_be_written(kinds: list[Any]) -> None:
    """The types of keys and values choose their codecs, and there is none for an object."""
    app = App("kinds", on_error="skip")

    def of_some_kind(record: Record[Any, int]) -> list[Record[Any, Any]]:
        given = kinds[record.value % len(kinds)]
        key = object() if record.value % 7 == 3 else record.value
        return [record._replace(key=key, value=object() if record.value % 5 == 4 else given)]

    app.stream("in", value=int).process(of_some_kind).to("out")
    with app.test() as world:
        for number in range(40):
            world.send("in", number)
        written = [number for number in range(40) if number % 7 != 3 and number % 5 != 4]
        assert world.read("out") == [(number, kinds[number % len(kinds)]) for number in written]


@pytest.mark.slow
def test_asynchronous_calls_run_at_once_and_keep_the_order() -> None:
    app = App("order")
    running = most = 0

    async def wait(value: int) -> int:
        nonlocal running, most
        running += 1
        most = max(most, running)
        await asyncio.sleep(60 - value)
        running -= 1
        return value

    app.stream("in", value=int).map(wait, concurrency=10).to("out")
    with app.test() as world:
        for value in range(50):
            world.send("in", value)
        assert world.read("out") == [(None, value) for value in range(50)]
    assert most == 10


def test_a_call_is_repeated_and_limited_in_time() -> None:
    app = App("retry", on_error="dead_letter")
    attempts: Counter[int] = Counter()

    async def ask(value: int) -> int:
        attempts[value] += 1
        if value == 1 and attempts[value] < 3:
            raise ConnectionError
        if value == 2:
            await asyncio.sleep(3600)
        return value

    app.stream("in", value=int).map(ask, timeout="2s", attempts=3).to("out")
    with app.test() as world:
        for value in range(4):
            world.send("in", value)
        assert world.read("out") == [(None, 0), (None, 1), (None, 3)]
        assert attempts == {0: 1, 1: 3, 2: 3, 3: 1}
        [record] = world._topics.logs[app.dead_letters, 0]
        assert dict(record.headers)["ottla.streams.attempts"] == b"3"


def test_a_commit_never_passes_a_call_that_hangs() -> None:
    app = App("hangs")
    hanging = True

    async def call(value: int) -> int:
        if value == 3 and hanging:
            await asyncio.sleep(10**6)
        return value

    app.stream("in", value=int).map(call, concurrency=200).to("out")
    with app.test() as world:
        for value in range(200):
            world.send("in", value)
        world._loop.run_until_complete(asyncio.sleep(30))
        assert world._topics.committed == {}
        hanging = False
        world.crash()
        assert [value for _, value in world.read("out")] == list(range(200))


def test_blocking_functions_run_in_threads() -> None:
    app = App("threads")
    threads: set[str] = set()

    def block(value: int) -> int:
        threads.add(threading.current_thread().name)
        return value + 1

    app.stream("in", value=int).map(block, threads=2).to("out")
    with app.test() as world:
        for value in range(20):
            world.send("in", value)
        assert world.read("out") == [(None, value + 1) for value in range(20)]
    assert threads
    assert threading.main_thread().name not in threads


@pytest.mark.parametrize("seed", range(5))
def test_after_any_crash_every_record_is_handled_and_in_order(seed: int) -> None:
    app = App("crashes")

    async def pause(value: int) -> int:
        await asyncio.sleep(value % 7 / 10)
        return value

    app.stream("in", key=int, value=int).map(pause, concurrency=4).to("out")
    with app.test(partitions=3, seed=seed) as world:
        for value in range(60):
            world.send("in", value, key=value % 5)
            if value % 20 == 10:
                world.crash()
                world.advance("1.5s")
        found = world.read("out")
    for key in range(5):
        values = [value for each, value in found if each == key]
        assert sorted(set(values)) == list(range(key, 60, 5))
        firsts = list(dict.fromkeys(values))
        assert firsts == sorted(firsts), "a record overtook another one"


# --- around ----------------------------------------------------------------------------------------------------------


def test_a_resource_is_open_while_a_worker_runs() -> None:
    app, story = App("resource"), []

    @app.resource
    async def numbers() -> AsyncIterator[dict[int, int]]:
        story.append("opened")
        yield {1: 100}
        story.append("closed")

    app.stream("in", value=int).map(lambda value: numbers()[value]).to("out")
    with pytest.raises(OttlaError, match="numbers is not open"):
        numbers()
    with app.test() as world:
        world.send("in", 1)
        assert world.read("out") == [(None, 100)]
        world.crash()
    assert story == ["opened", "closed"] * 2


def test_an_application_prints_its_steps() -> None:
    app = App("words")
    app.stream("lines", value=str).flat_map(str.split).key_by(str.lower).to("words")
    assert str(app).splitlines() == [
        "words",
        "stream lines",
        "  flat_map str.split",
        "    key_by str.lower",
        "      to words",
    ]


async def later(value: Any) -> Any:
    return value


@pytest.mark.parametrize(
    ("function", "options", "message"),
    [
        (len, {"concurrency": 5}, "concurrency is for functions that wait"),
        (len, {"attempts": 3}, "attempts is for functions that wait"),
        (later, {"threads": 5}, "threads is for plain functions"),
        (later, {"concurrency": 0}, "concurrency is 0"),
        (later, {"timeout": "soon"}, "timeout is 'soon'"),
        (later, {"attempts": 0}, "attempts is 0"),
        (len, {"on_error": "ignore"}, "on_error is 'ignore'"),
        (len, {"onerror": "skip"}, "map has no option onerror"),
        ("len", {}, "which is not a function"),
    ],
)
def test_wrong_options_are_refused_where_they_are_written(function: Any, options: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        App("wrong").stream("in").map(function, **options)


def test_a_branch_that_changes_what_cannot_be_copied_fails_the_test() -> None:
    app = App("shared")
    lists = app.stream("in", value=list).map(lambda items: SimpleNamespace(items=items, lock=threading.Lock()))
    lists.map(lambda held: held.items.sort(), name="sort").to("sorted")
    lists.map(lambda held: len(held.items)).to("lengths")
    with app.test() as world:
        world.send("in", [1, 2])
        world.read("lengths")  # nothing has changed
        world.send("in", [2, 1])
        with pytest.raises(OttlaError, match="sort, or a step behind it, changes a value in place"):
            world.read("lengths")


def test_slow_functions_leave_turns_to_others() -> None:
    """A turn takes about 20 ms, however many records were read at once."""
    now_s = 0.0
    batch_sizer = BatchSizer(lambda: now_s)
    for seconds, expected in ((0.0, 5_000), (0.001, 20), (0.1, 1), (0.00001, 2_000)):
        for _ in range(20):
            batch_sizer.begin()
            now_s += seconds * batch_sizer.records
            batch_sizer.end(batch_sizer.records)
        assert batch_sizer.records == pytest.approx(expected, rel=0.01)


def test_a_very_slow_function_is_named(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plain, "SLOW_S", 0.0)
    app = App("slow")
    app.stream("in", value=str).map(str.upper).to("out")
    with app.test() as world:
        world.send("in", "a")
        world.send("in", "b")
        assert world.read("out") == [(None, "A"), (None, "B")]
    assert len([record for record in caplog.records if "map str.upper took" in record.getMessage()]) == 1
