"""Functions may change their arguments in place, and a record that fails leaves no change in any store."""

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ottla.streams import (
    App,
    Collect,
    Distinct,
    Last,
    Record,
    StepFailed,
    Store,
    Sum,
    hopping,
    session,
    sliding,
    tumbling,
)
from ottla.streams.state.task_file import StoreCache, TaskFile
from ottla.streams.testing import BEGAN_MS, World

from .accounts import Basket
from .stores import SMALL, open_store, spec_of

BATCHES = pytest.mark.parametrize("batch", [1, 100])


def values(world: World, topic: str = "out") -> list[Any]:
    return [value for _, value in world.read(topic)]


def send(world: World, topic: str, *given: Any, key: str = "a", every_ms: int = 0) -> None:
    for number, value in enumerate(given):
        world.send(topic, value, key=key, timestamp_ms=world.now_ms + number * every_ms)


def extended(items: list[int], more: list[int]) -> list[int]:
    items.extend(more)
    more.clear()
    return items


def emptied(items: Any) -> int:
    size = len(items)
    items.clear()
    return size


# --- changes in place ------------------------------------------------------------------------------------------------


@BATCHES
def test_results_share_nothing_with_each_other_or_with_the_store(batch: int) -> None:
    app = App("results")
    items = app.stream("in", key=str, value=str)
    items.aggregate("baskets", Basket, Basket.add).map(lambda basket: emptied(basket.items)).to("out")
    figures = items.map(lambda item: [item]).agg("lists", all=Collect(), last=Last())
    figures.map(lambda row: emptied(row["last"]) + sum(map(emptied, row["all"]))).to("figures")
    items.map(lambda item: [item]).agg("all", all=Collect()).map(lambda row: sum(map(emptied, row["all"]))).to("all")
    with app.test(batch=batch) as world:
        send(world, "in", *"abcd")
        assert values(world, "all") == [1, 2, 3, 4]
        assert values(world) == [1, 2, 3, 4]
        assert values(world, "figures") == [2, 3, 4, 5]


@pytest.mark.parametrize(
    ("kind", "times_ms", "expected"),
    [
        (hopping("3s", every="1s", grace=0), (0, 1), [[0, 1]] * 3),
        (sliding("10s", grace=0), (0, 1, 2), [[0], [0, 1], [0, 1, 2]]),
        (session(gap="1s", grace="5s"), (0, 2000, 1000), [[0, 1, 2]]),
    ],
)
def test_windows_share_nothing(kind: Any, times_ms: tuple[int, ...], expected: list[Any]) -> None:
    app = App("windows", idle="10s")
    results = app.stream("in", key=str, value=list).window(kind).reduce("lists", extended, value=list)
    results.changes().filter(bool).map(emptied).to("changes")
    results.final().map(emptied).to("sizes")
    results.final().to("out")
    with app.test() as world:
        for number, time_ms in enumerate(times_ms):
            world.send("in", [number], key="a", timestamp_ms=BEGAN_MS + time_ms)
        world.advance("5m")
        assert values(world) == expected


def test_branches_and_the_results_of_one_call_share_nothing() -> None:
    def grow(record: Record[str, list[int]]) -> Iterator[list[int]]:
        for _ in range(2):
            record.value.append(0)
            yield record.value

    app = App("branches")
    lists = app.stream("in", key=str, value=list)
    lists.map(emptied).to("first")
    lists.process(grow).to("grown")
    lists.flat_map(lambda items: [items, items]).map(emptied).to("twice")
    lists.to("out")
    with app.test() as world:
        send(world, "in", [1])
        assert values(world) == [[1]]
        assert values(world, "grown") == [[1, 0], [1, 0, 0]]
        assert values(world, "twice") == [1, 1]


@pytest.mark.parametrize("options", [{}, {"history": "1h"}, {"global_table": True}], ids=str)
def test_a_join_function_changes_no_table(options: dict[str, Any]) -> None:
    app = App("tables")
    table = app.table("table", key=str, value=list, **options)
    app.stream("in", key=str, value=list).join(table, extended).to("out")
    app.table("other", key=str, value=list).join(table, extended).to("joined")
    with app.test() as world:
        send(world, "table", [0])
        world.advance("1s")
        send(world, "other", [3], [4])
        send(world, "in", [1], [2])
        assert values(world) == [[1, 0], [2, 0]]
        assert values(world, "joined") == [[3, 0], [4, 0]]


def test_a_join_function_changes_neither_side_of_two_streams() -> None:
    app = App("streams")
    left, right = (app.stream(topic, key=str, value=list) for topic in ("left", "right"))
    left.join(right, extended, within="1h", grace=0).to("out")
    with app.test() as world:
        for topic, number in (("left", 1), ("left", 2), ("right", 3), ("left", 4)):
            send(world, topic, [number])
            world.advance("1s")
        assert values(world) == [[1, 3], [2, 3], [4, 3]]


def test_a_timer_and_a_store_keep_what_they_got() -> None:
    def keep(record: Record[str, list[int]], store: Store[str, list[int]]) -> Iterator[Any]:
        store.setdefault(record.key, []).extend(record.value)
        yield record.at("1m")
        yield record.value
        yield store[record.key]

    app = App("timers", idle="10s")
    store = app.store("lists", key=str, value=list)
    kept = app.stream("in", key=str, value=list).process(keep, store, on_time=lambda record, _: [record.value])
    kept.map(emptied).to("out")
    with app.test() as world:
        send(world, "in", [1], [2, 3])
        world.advance("5m")
        assert values(world) == [1, 1, 2, 3, 2]


# --- records that fail -----------------------------------------------------------------------------------------------


@BATCHES
@pytest.mark.parametrize("on_error", ["skip", "dead_letter", lambda error, record: "skip"])
def test_a_function_that_fails_half_way_leaves_nothing(on_error: Any, batch: int) -> None:
    def book(record: Record[str, int], lists: Store[str, list[int]], numbers: Store[int, int]) -> Iterator[Any]:
        lists.setdefault("all", []).append(record.value)
        numbers.clear()
        numbers[record.value] = len(numbers)
        yield record.at("1m", name=str(record.value))
        yield 10 // record.value

    app = App("bank", idle="10s", on_error=on_error)
    stores = app.store("lists", key=str, value=list), app.store("numbers", key=int, value=int)
    app.stream("in", key=str, value=int).process(book, *stores, on_time=lambda record, *_: [-record.value]).to("out")
    with app.test(batch=batch) as world:
        send(world, "in", 1, 0, 2, 0)
        world.advance("5m")
        assert values(world) == [10, 5, -1, -2]
        assert world.items("lists") == [("all", [1, 2])]
        assert world.items("numbers") == [(2, 0)]


def test_a_timer_that_cannot_be_stored_fails_its_record() -> None:
    def wait(record: Record[str, int], store: Store[str, int]) -> Iterator[Any]:
        store[record.key] = record.value
        yield record._replace(value=record.value or "no int").at("1m")

    app = App("timers", idle="10s", on_error="skip")
    store = app.store("last", key=str, value=int)
    app.stream("in", key=str, value=int).process(wait, store, on_time=lambda record, _: [record.value]).to("out")
    with app.test() as world:
        send(world, "in", 1, 0)
        world.advance("5m")
        assert values(world) == [1]
        assert world.get("last", "a") == 1


def test_a_record_that_one_window_refuses_is_in_none() -> None:
    app = App("hops", idle="10s", on_error="skip")
    windows = app.stream("in", key=str, value=list).window(hopping("2s", every="1s", grace=0))
    windows.reduce("lists", extended, value=list).final().map(len).to("out")
    with app.test(topics={"hops-lists-changelog": {"max.message.bytes": 1000}}) as world:
        world.send("in", ["x" * 600], key="a", timestamp_ms=BEGAN_MS + 1000)
        world.send("in", ["y" * 600], key="a", timestamp_ms=BEGAN_MS + 2000)  # too much for the window that both share
        world.send("in", ["z" * 600], key="b", timestamp_ms=BEGAN_MS + 2000)
        world.send("in", ["z" * 600], key="b", timestamp_ms=BEGAN_MS + 1999)
        world.advance("5m")
        assert sorted(world.read("out")) == [("a", 1), ("a", 1), ("b", 1), ("b", 1)]


@BATCHES
def test_a_record_that_fails_in_a_later_step_is_undone(batch: int) -> None:
    def book(record: Record[str, int], balances: Store[str, int]) -> Iterator[Any]:
        balances[record.key] = balances.get(record.key, 0) + record.value
        yield balances[record.key], record.value

    app = App("bank", on_error="dead_letter")
    payments = app.stream("in", key=str, value=int)
    booked = payments.process(book, app.store("balances", key=str, value=int))
    booked.map(lambda pair: pair[0]).to("before")
    booked.key_by(lambda _: "all", key=str).count("booked")
    for name in ("out", "again"):
        booked.map(lambda pair: pair[0] + 0 // (pair[1] - 5)).to(name)
    payments.count("seen")
    with app.test(batch=batch) as world:
        send(world, "in", 10, 5, 1)
        assert values(world) == values(world, "before") == [10, 11]
        assert len(world.read("dlq.streams-bank")) == 1
        assert world.get("booked", "all") == 2
        assert world.get("seen", "a") == 3, "a branch before the store is independent"


@BATCHES
def test_a_window_behind_an_undone_step_does_not_get_its_result(batch: int) -> None:
    app = App("sums", on_error="skip")
    sums = app.stream("in", key=str, value=int).reduce("sums", int.__add__, value=int)
    sums.window(tumbling("1m", grace=0)).agg("minutes", all=Collect()).changes().to("changes")
    sums.map(lambda total: 1 // (total - 15))
    with app.test(batch=batch) as world:
        send(world, "in", 10, 5, 1)
        assert values(world, "changes") == [{"all": [10]}, {"all": [10, 11]}]
        send(world, "in", 4, key="a")
        send(world, "in", 15, key="b")
        world.advance("5m")  # no window of b is open
        assert values(world, "changes") == []


@BATCHES
def test_a_result_that_cannot_be_sent_is_undone(batch: int) -> None:
    app = App("sums", on_error="skip")
    app.stream("in", key=str, value=str).agg("texts", last=Last(), n=Distinct(), size=Sum(len)).to("out")
    with app.test(batch=batch, topics={"out": {"max.message.bytes": 500}}) as world:
        send(world, "in", "a", "x" * 600, "b")
        assert values(world) == [{"last": "a", "n": 1, "size": 1}, {"last": "b", "n": 2, "size": 2}]
        assert world.dropped == {("to out", "skipped"): 1}


# --- large state -----------------------------------------------------------------------------------------------------


@BATCHES
def test_state_beyond_the_limit_fails_its_record_and_other_keys_continue(batch: int) -> None:
    app = App("pages", on_error="dead_letter")
    app.stream("in", key=str, value=str).agg("visited", all=Collect()).map(lambda row: len(row["all"])).to("out")
    with app.test(batch=batch) as world:
        send(world, "in", *["x" * 100_000] * 12, "small", key="robot")
        send(world, "in", "x", key="reader")
        assert world.read("out") == [*(("robot", size) for size in range(1, 12)), ("reader", 1)]
        messages = [
            dict(dead_letter.headers)["__streams.errors.message"] for dead_letter in world.records("dlq.streams-pages")
        ]
    assert len(messages) == 2
    assert b"the key 'robot' in the store visited" in messages[0]
    assert b"ottla topic set pages-visited-changelog max.message.bytes=" in messages[0]


@BATCHES
def test_a_key_beyond_the_limit_fails_only_its_record_in_a_window(batch: int) -> None:
    app = App("keys", idle="10s", on_error="skip")
    app.stream("in", key=str).window(tumbling("1m", grace=0)).count("counts").final().to("out")
    with app.test(batch=batch, topics={"keys-counts-changelog": {"max.message.bytes": 500}}) as world:
        for key in ("a", "a", "x" * 500, "b"):
            send(world, "in", b"", key=key)
        world.advance("5m")
        assert world.read("out") == [("a", 2), ("b", 1)]


def test_the_limit_is_exactly_that_of_the_changelog() -> None:
    app = App("edge")
    app.stream("in", key=str, value=int).map(str).agg("digits", all=Collect()).map(lambda row: len(row["all"])).to(
        "out"
    )
    with app.test(topics={"edge-digits-changelog": {"max.message.bytes": 493 + 4}}) as world:
        send(world, "in", *[1] * 100)  # 403 bytes, a key of 1, and 93 for the batch
        assert values(world)[-1] == 100
        send(world, "in", 1)
        with pytest.raises(StepFailed, match="offset 100: StateTooLarge"):
            world.read("out")


def test_collect_and_distinct_copy_no_state_for_a_value() -> None:
    for figure in (Collect(), Distinct()):
        first = figure.add(figure.initial, 1)
        second, other = figure.add(first, 2), figure.add(first, 3)
        assert second.values is first.values
        assert [figure.packed(state) for state in (figure.initial, first, second, other)] == [[], [1], [1, 2], [1, 3]]
        assert figure.packed(figure.add(first, 2)) == [1, 2]


# --- the mapping -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_file", [False, True])
def test_a_store_is_a_mapping_in_the_order_of_its_keys(tmp_path: Path, has_file: bool) -> None:
    rng, spec = random.Random(1), spec_of(int)
    file = TaskFile(tmp_path / "s.sqlite", StoreCache(SMALL), lambda: 0)
    store = open_store(file, spec) if has_file else Store[str, int](spec)
    model: dict[str, int] = {}
    for number in range(600):
        key = f"k{rng.randrange(30)}"
        match rng.choice(("setdefault", "setdefault", "update", "pop", "popitem", "commit")):
            case "setdefault":
                assert store.setdefault(key, number) == model.setdefault(key, number)
            case "update":
                store.update({key: number}, other=number)
                model.update({key: number}, other=number)
            case "pop":
                assert store.pop(key, None) == model.pop(key, None)
            case "popitem" if model:
                assert store.popitem() == (min(model), model.pop(min(model)))
            case "commit":
                store.commit()
        assert store == model
        assert list(zip(store.keys(), store.values(), strict=True)) == list(store.items()) == sorted(model.items())
        assert len(store.items()) == len(model)
    items = store.items()
    assert [next(items), *items] == sorted(model.items())
    store.clear()
    assert not store
    file.close()
