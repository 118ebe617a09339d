"""Stores and operations on them, without a cluster: a crash never damages the state."""

import asyncio
import random
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any

import pytest

from ottla.client import ConfigError
from ottla.streams import App, Record, StepFailed, Store
from ottla.streams.runtime.transactional_engine import COMMIT_S

from .accounts import Basket, play_accounts, transactional_io


def test_words_are_counted() -> None:
    app = App("words")
    app.stream("lines", value=str).flat_map(str.split).key_by(str.lower, key=str).count("counts").to("word-counts")
    with app.test(partitions=3) as world:
        world.send("lines", "To be or not to be")
        assert sorted(world.read("word-counts")) == [("be", 1), ("be", 2), ("not", 1), ("or", 1), ("to", 1), ("to", 2)]
        world.crash()
        world.send("lines", "to be")
        assert sorted(world.read("word-counts")) == [("be", 3), ("to", 3)]


def test_values_are_reduced_and_aggregated_where_their_key_is() -> None:
    app = App("folds")
    numbers = app.stream("numbers", key=str, value=int)
    numbers.reduce("highest", max, value=int).to("highest")
    app.stream("items", key=str, value=str).aggregate("baskets", Basket, Basket.add).to("baskets")
    assert not app.graph.repartition_topics, "the keys are those of the topic"
    with app.test(partitions=2) as world:
        for number in (3, 7, 5):
            world.send("numbers", number, key="a")
        for item in ("tea", "milk"):
            world.send("items", item, key="ann")
        assert world.read("highest") == [("a", 3), ("a", 7), ("a", 7)]
        assert [basket.items for _, basket in world.read("baskets")][-1] == ["tea", "milk"]
        world.crash()
        world.send("items", "bread", key="ann")
        assert world.read("baskets") == [("ann", Basket(["tea", "milk", "bread"]))]


def test_a_result_does_not_wait_for_more_records() -> None:
    app = App("soon")
    app.stream("in", key=str, value=int).count("counts").to("out")
    with app.test() as world:
        began_s = world._loop.time()  # which is virtual
        world.send("in", 1, key="a")
        assert world.read("out") == [("a", 1)]
        assert world._loop.time() - began_s < COMMIT_S


@pytest.mark.parametrize("seed", range(5))
def test_crashes_change_neither_state_nor_outputs(seed: int) -> None:
    play_accounts(transactional_io().test(partitions=3, seed=seed), random.Random(seed))


def test_a_failed_step_leaves_nothing_of_its_transaction() -> None:
    app = App("undone")
    app.stream("in", key=str, value=int).count("counts").map(lambda count: 1 // (3 - count)).to("out")
    with app.test() as world:
        for _ in range(3):
            world.send("in", 1, key="a")
        with pytest.raises(StepFailed, match="ZeroDivisionError"):
            world.read("out")
        assert not any(world._topics.logs[topic, 0] for topic in ("out", "undone-counts-changelog"))
        assert world._topics.committed == {}


def test_a_store_is_a_dictionary_that_rolls_back() -> None:
    spec = App("a").store("s", key=str, value=list).spec
    store: Store[str, list[int]] = Store(spec)
    store.load([(b"a", b"[1]"), (b"b", b"[2]"), (b"c", b"[3]"), (b"c", None)])
    assert dict(store.items()) == {"a": [1], "b": [2]}
    store["a"].append(5)
    store["new"] = [9]
    del store["b"]
    assert store.get("b") is None
    assert len(store) == 2
    assert sorted(store.changes()) == [(b"a", b"[1,5]"), (b"b", None), (b"new", b"[9]")]
    store.roll_back()
    assert dict(store.items()) == {"a": [1], "b": [2]}
    assert store.changes() == []
    with pytest.raises(KeyError):
        store["c"]
    with pytest.raises(TypeError, match="a value of None"):
        store["a"] = None  # type: ignore[assignment]


def test_what_a_store_needs_is_reported_where_it_is_missing() -> None:
    app = App("wrong")
    words = app.stream("lines", value=str).flat_map(str.split)
    with pytest.raises(ConfigError, match="needs the type of its keys"):
        words.key_by(str.lower).count("counts")
    with pytest.raises(ConfigError, match="needs the type of the values"):
        words.key_by(str.lower, key=str).reduce("longest", max, value=str)
    words.key_by(str.lower, key=str).count("same")
    with pytest.raises(ConfigError, match="two stores with the name same"):
        words.key_by(str.lower, key=str).count("same")


@pytest.mark.parametrize("seed", range(5))
def test_topics_with_one_store_are_handled_in_the_order_of_time(seed: int) -> None:
    """A price applies to all later orders, even if the topic with the orders is read faster."""
    app = App("shop")
    prices = app.store("prices", key=str, value=int)

    def change(price: Record[str, int], prices: Store[str, int]) -> None:
        prices[price.key] = price.value

    def bill(order: Record[str, int], prices: Store[str, int]) -> Iterator[int]:
        yield order.value * prices.get(order.key, 0)

    app.stream("prices", key=str, value=int).process(change, prices)
    app.stream("orders", key=str, value=int).process(bill, prices).to("bills")
    rng = random.Random(seed)
    current: dict[str, int] = {}
    expected: defaultdict[str, list[int]] = defaultdict(list)
    found: defaultdict[str, list[int]] = defaultdict(list)
    with app.test(partitions=3, seed=seed) as world:
        for time in range(300):
            key, number = f"k{rng.randrange(5)}", rng.randint(1, 9)
            if rng.random() < 0.4:
                world.send("prices", number, key=key, timestamp_ms=world.now_ms + time)
                current[key] = number
            else:
                world.send("orders", number, key=key, timestamp_ms=world.now_ms + time)
                expected[key].append(number * current.get(key, 0))
            if time % 100 == 99:
                world.crash()
        for key, value in world.read("bills"):
            found[key].append(value)
    assert found == expected


async def give_away_and_back(world: Any, rng: random.Random) -> None:
    """Let the group take a partition from the worker, and return it. Its unfinished records come again."""
    for _ in range(rng.randrange(20)):
        await asyncio.sleep(0)
    engine, transactional_io, place = world._engine, world._inputs, ("entries", rng.randrange(3))
    await engine.revoke([place])
    transactional_io._positions[place] = world._topics.committed.get(place, 0)
    engine.assign([place])


@pytest.mark.parametrize("seed", range(10))
def test_records_that_were_read_before_a_partition_was_given_up_are_handled_once(seed: int) -> None:
    rng = random.Random(seed)
    balances: Counter[str] = Counter()
    with transactional_io().test(partitions=3, seed=seed) as world:
        for _ in range(100):
            key = f"k{rng.randrange(8)}"
            world.send("entries", 1, key=key)
            balances[key] += 1
            if rng.random() < 0.2:
                world._loop.run_until_complete(give_away_and_back(world, rng))
        last = dict(world.read("posted"))
    assert last == balances
