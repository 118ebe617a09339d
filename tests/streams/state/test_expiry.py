"""An entry with a ttl is gone for records from its expiry on, and is deleted once the watermark has passed."""

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ottla.client import ConfigError
from ottla.streams import App, Count, Record, Store, Sum
from ottla.streams.testing import BEGAN_MS, World

from .stores import opened

START_MS = BEGAN_MS - 3_600_000


def send(world: World, topic: str, value: Any, second: float, key: str = "a") -> None:
    world.send(topic, value, key=key, timestamp_ms=START_MS + round(second * 1000))


def values(world: World, topic: str = "out") -> list[Any]:
    return [value for _, value in world.read(topic)]


@pytest.mark.parametrize("seed", range(5))
def test_folds_restart_whatever_the_watermark_batches_and_restarts(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    app = App("folds", idle="365d")
    numbers = app.stream("in", key=str, value=int, disorder=rng.choice([0, "10m"]))
    numbers.count("a", ttl="5s").to("a")
    numbers.reduce("b", int.__add__, value=int, ttl="5s").to("b")
    numbers.aggregate("c", int, int.__add__, ttl="5s").to("c")
    numbers.agg("d", n=Sum(), ttl="5s").map(lambda row: row["n"]).to("d")
    model: dict[str, tuple[int, int]] = {}
    expected, second = [], 0
    with opened(tmp_path) as storages, World(app, seed=seed, batch=rng.choice([1, 100]), storages=storages) as world:
        for _ in range(60):
            key, second = rng.choice("xyz"), second + rng.randrange(4)
            count, written = model.get(key, (0, 0))
            model[key] = (count if second < written + 5 else 0) + 1, second
            expected.append((key, model[key][0]))
            send(world, "in", 1, second, key)
            if rng.random() < 0.1:
                world.advance("1s")
                world.crash()
        assert [world.read(topic) for topic in "abcd"] == [expected] * 4


@pytest.mark.parametrize("seed", range(4))
def test_a_count_behind_key_by_and_a_table_expire_in_the_order_of_event_time(seed: int) -> None:
    rng = random.Random(seed)
    app = App("moved")
    moved = app.stream("in", key=str, value=int).key_by(lambda _: "all", key=str)
    moved.count("counts", ttl="3s").to("out")
    moved.table("newest", ttl="3s").to("changes")
    counts, changes, second = [0], [], 0
    with app.test(partitions=3, seed=seed, workers=2, batch=rng.choice([3, 100])) as world:
        for number in range(60):
            pause = rng.randint(1, 3)
            second += pause
            counts.append(1 if pause == 3 else counts[-1] + 1)
            changes += [None, number] if pause == 3 and number else [number]
            world.send("in", number, key="k", timestamp_ms=START_MS + second * 1000, partition=number % 3)
        world.advance("1m")
        assert values(world) == counts[1:]
        assert values(world, "changes")[: len(changes) - 6] == changes[:-6], "the watermark stays before the last ones"


def test_entries_leave_store_and_changelog_once_the_watermark_has_passed() -> None:
    app = App("gone")
    app.stream("in", key=str, value=int).count("counts", ttl="10s")
    with app.test() as world:
        send(world, "in", 1, 0)
        send(world, "in", 1, 9.999, key="b")
        assert world.items("counts") == [("a", 1), ("b", 1)]
        world.crash()
        send(world, "in", 1, 10, key="b")
        assert world.items("counts") == [("b", 2)]
        for name, kept in (("counts", b"b"), ("counts-ttl", b"kb")):
            newest = {record.key: record.value for record in world._topics.logs[f"gone-{name}-changelog", 0]}
            assert {key for key, value in newest.items() if value is not None} - {b"times"} == {kept}


def test_a_quiet_topic_that_follows_the_clock_expires_its_entries() -> None:
    app = App("quiet", idle="10s")
    app.stream("in", key=str, value=int).count("counts", ttl="1m")
    with app.test() as world:
        world.send("in", 1, key="a")
        world.advance("50s")
        assert world.get("counts", "a") == 1
        world.advance("1m")
        assert world.items("counts") == []


def test_only_writes_that_succeed_extend_a_life() -> None:
    def act(record: Record[str, str], store: Store[str, set[int]]) -> Iterator[Any]:
        found = store.get(record.key)
        yield f"{found is not None:d}{record.key in store:d}{len(store)}{len(list(store))}{len(list(store.items()))}"
        if record.value == "write":
            store[record.key] = {8, 0}
        elif record.value != "read":
            found.add(record.timestamp_ms)
            assert record.value == "change"

    app = App("lives", on_error="skip")
    store = app.store("sets", key=str, value=set[int], ttl="10s")
    app.stream("in", key=str, value=str, disorder="10m").process(act, store).to("out")
    with app.test() as world:
        for second, action in ((0, "write"), (9, "read"), (9, "fail"), (10, "read"), (5, "change"), (14, "read")):
            send(world, "in", action, second)
        send(world, "in", "write", 1)  # out of order, so it shortens nothing
        send(world, "in", "read", 14)
        send(world, "in", "read", 15)
        assert values(world) == ["00000", "11111", "00000", "11111", "11111", "11111", "11111", "00000"]


def test_a_timer_sees_the_entries_of_its_time() -> None:
    def keep(record: Record[str, int], store: Store[str, int]) -> Iterator[Any]:
        store[record.key] = record.value
        yield from (record.at(after, name=after) for after in ("9s", "10s"))

    app = App("timers")
    store = app.store("last", key=str, value=int, ttl="10s")
    app.stream("in", key=str, value=int).process(keep, store, on_time=lambda _, store: [store.get("a", 0)]).to("out")
    with app.test() as world:
        send(world, "in", 1, 0)
        send(world, "in", 1, 100, key="b")
        assert values(world) == [1, 0]


def test_a_table_removes_its_keys_for_lookups_changes_and_joins() -> None:
    app = App("tables", idle="10s")
    prices = app.table("prices", key=str, value=int, ttl="10s")
    stock = app.stream("stock", key=str, value=int).table("stocks", ttl="10s")
    app.stream("orders", key=str, value=int).left_join(prices, lambda _, price: price or 0).to("out")
    prices.to("changes")
    prices.join(stock, int.__mul__).to("worth")
    prices.group_by(lambda _: "all", key=str).count("priced")
    with app.test() as world:
        world.send("prices", 3, key="a")
        world.send("stock", 2, key="a")
        for after_ms in (9_999, 10_000):
            world.send("orders", 1, key="a", timestamp_ms=world.now_ms + after_ms)
        world.advance("5m")
        assert values(world) == [3, 0]
        assert values(world, "changes") == [3, None]
        assert values(world, "worth")[0] == 6
        assert world.records("worth")[-1].value is None
        assert world.items("prices") == world.items("stocks") == world.items("priced") == []


def test_a_release_can_add_and_change_a_ttl() -> None:
    def release(ttl: Any) -> App:
        app = App("releases")
        app.stream("in", key=str, value=int).count("counts", ttl=ttl).to("out")
        return app

    with release(None).test() as world:
        for ttl, second, keys in ((None, 0, "a"), ("1h", 100, "ab"), ("1h", 150, "abc"), ("1m", 160, "cd")):
            world._app = release(ttl)
            world.crash()
            send(world, "in", 1, second, key=keys[-1])
            assert [key for key, _ in world.items("counts")] == list(keys)


def test_options() -> None:
    app = App("options")
    app.stream("in", key=str, value=int).agg("figures", ttl=Count()).to("out")
    with app.test() as world:
        world.send("in", 1, key="a")
        assert values(world) == [{"ttl": 1}]
    for options in ({"ttl": "soon"}, {"ttl": 0}, {"ttl": "1d", "history": "1d"}, {"ttl": "1d", "global_table": True}):
        with pytest.raises(ConfigError, match="ttl"):
            App("wrong").table("t", key=str, value=int, **options)
