"""Timers of single keys, by event time and by the wall clock."""

import random
from collections.abc import Iterator
from typing import Any

import pytest

from ottla.client import ConfigError
from ottla.streams import App, Record, Store
from ottla.streams.testing import BEGAN_MS


def reminders(*, wall: bool = False) -> App:
    """Return an application that reports an order which is not paid within ten seconds."""
    app = App("reminders", idle="1s")
    unpaid = app.store("unpaid", key=str, value=int)

    def handle(record: Record[str, int], unpaid: Store[str, int]) -> Iterator[Any]:
        if record.value:
            unpaid[record.key] = record.value
            yield record.at("10s", wall=wall)
        else:
            del unpaid[record.key]
            yield record.at(None, wall=wall)

    def remind(record: Record[str, int], unpaid: Store[str, int]) -> Iterator[str]:
        yield f"{record.value} of {unpaid[record.key]}"

    app.stream("orders", key=str, value=int).process(handle, unpaid, on_time=remind).to("reminders")
    return app


@pytest.mark.parametrize("wall", [False, True])
def test_a_timer_survives_its_worker_and_can_be_replaced_and_removed(wall: bool) -> None:
    with reminders(wall=wall).test(partitions=2) as world:
        for key, amount in (("ann", 5), ("bob", 7), ("cid", 9), ("bob", 0), ("ann", 6)):
            world.send("orders", amount, key=key)
        assert world.read("reminders") == []
        world.crash()
        world.advance("5s")
        assert world.read("reminders") == []
        world.advance("10s")
        assert sorted(world.read("reminders")) == [("ann", "6 of 6"), ("cid", "9 of 9")]
        world.crash()
        world.advance("1m")
        assert world.read("reminders") == [], "once"


@pytest.mark.parametrize("seed", range(5))
def test_timers_that_set_themselves_again_fire_at_each_time(seed: int) -> None:
    app = App("beats", idle="1s")
    beats = app.store("beats", key=str, value=int)

    def begin(record: Record[str, int], beats: Store[str, int]) -> Iterator[Any]:
        yield record.at("1m")

    def beat(record: Record[str, int], beats: Store[str, int]) -> Iterator[Any]:
        beats[record.key] = beats.get(record.key, 0) + 1
        yield record.timestamp_ms - BEGAN_MS
        if beats[record.key] < record.value:
            yield record.at("1m")

    app.stream("in", key=str, value=int).process(begin, beats, on_time=beat).to("out")
    rng = random.Random(seed)
    with app.test(seed=seed) as world:
        world.send("in", 20, key="a")
        for _ in range(20):
            if rng.random() < 0.3:
                world.crash()
            world.advance("1m")
        world.advance("1m")
        assert world.read("out") == [("a", minute * 60_000) for minute in range(1, 21)]


def test_what_timers_need_is_reported() -> None:
    app = App("wrong")
    with pytest.raises(ConfigError, match="needs a store"):
        app.stream("in", key=str, value=int).process(lambda record: None, on_time=lambda record: None)
    store = app.store("a", key=str, value=int)
    mapped = app.stream("in", key=str, value=int).map(str)
    with pytest.raises(ConfigError, match="a-timers needs the type of the values"):
        mapped.process(lambda record, a: None, store, on_time=lambda record, a: None)
