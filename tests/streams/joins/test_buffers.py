"""The buffers of a join are in its file, and only a bounded part of them is in memory."""

import gc
import sqlite3
from contextlib import closing
from dataclasses import make_dataclass
from pathlib import Path
from random import Random
from typing import Any

import pytest

from ottla.streams import App, Store
from ottla.streams.joins import streams
from ottla.streams.state import task_file
from ottla.streams.testing import BEGAN_MS, World
from tests.streams.state.stores import opened

FIRST_MS = BEGAN_MS - 86_400_000


def joining(kind: str, within: str, value: Any = str) -> App:
    app = App("paid")
    orders, payments = app.stream("a", key=str, value=value), app.stream("b", key=str, value=str)
    getattr(orders, kind)(payments, lambda one, other: f"{one}+{other}", within=within, grace=0).to("out")
    return app


def send_orders(world: World, numbers: range) -> None:
    for number in numbers:
        world.send("a", f"a{number}", key=str(number), timestamp_ms=FIRST_MS + number)
    world.records("out")


def references(world: World) -> int:
    """Count what the containers of a join, its buffers and its stores refer to."""
    [task] = world._group.tasks.values()
    [join] = [step for step in task.steps._steps if isinstance(step, streams.StreamJoinStep)]
    owners = join, *join._buffers, *task.stores.values(), *task.storage.layers
    return sum(len(gc.get_referents(each)) for owner in owners for each in vars(owner).values())


def test_the_memory_of_a_join_does_not_grow_with_its_records(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(task_file, "PAGE", 20)
    with opened(tmp_path) as storages, World(joining("left_join", "1h"), storages=storages) as world:
        send_orders(world, range(100))
        before = references(world)
        send_orders(world, range(100, 1_000))
        assert references(world) < before + 100
        world.crash()
        world.send("b", "paid", key="7", timestamp_ms=FIRST_MS)
        assert [record.value for record in world.records("out")] == ["a7+paid"]
        assert references(world) < before + 100


@pytest.mark.parametrize("kind", ["join", "outer_join"])
def test_a_file_gives_the_results_of_memory(kind: str, seed: int, tmp_path: Path, monkeypatch) -> None:
    def results(world: World) -> Any:
        rng = Random(seed)
        for number in range(200):
            time_ms = FIRST_MS + number // 50 * 15 + number // 2 - rng.choice((0, 0, 1, 25))
            world.send(rng.choice("ab"), str(number), key=rng.choice(("", "k", "k\0", "kk")), timestamp_ms=time_ms)
            if rng.random() < 0.2:
                world.records("out")
                if rng.random() < 0.2:
                    world.crash()
                    world.advance("1s")  # what a late record finds depends on the first tick
        return [(record.key, record.value, record.timestamp_ms) for record in world.records("out")]

    with World(joining(kind, "20ms")) as world:
        expected = results(world)
    for module, name in ((task_file, "PAGE"), (streams, "EVICTIONS_MAX"), (streams, "ROWS_MAX")):
        monkeypatch.setattr(module, name, 3)
    with opened(tmp_path) as storages, World(joining(kind, "20ms"), storages=storages) as world:
        assert results(world) == expected


def test_a_jump_of_the_watermark_empties_the_file_in_small_commits(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(streams, "EVICTIONS_MAX", 20)
    sizes, changes = [], Store.changes
    with opened(tmp_path) as storages, World(joining("join", "1s"), storages=storages) as world:
        send_orders(world, range(300))
        monkeypatch.setattr(Store, "changes", lambda store: sizes.append(len(store._dirty)) or changes(store))
        for topic, key in (("a", "last"), ("b", "other")):
            world.send(topic, "later", key=key, timestamp_ms=FIRST_MS + 60_000)
        world.send("b", "too late", key="299", timestamp_ms=FIRST_MS)
        world.advance("1m")
        assert world.records("out") == []
    assert max(sizes) < 100
    with closing(sqlite3.connect(next(tmp_path.rglob("*.sqlite")))) as file:
        assert file.execute('SELECT count(*) FROM "of paid-a-b-left-changelog"').fetchall() == [(1,)]


def test_a_buffered_record_has_the_fields_that_its_class_gains() -> None:
    with World(joining("join", "1h", make_dataclass("Order", [("id", int)]))) as world:
        world.send("a", {"id": 1, "discount": 15}, key="k")
        world.records("out")
        world._app = joining("join", "1h", make_dataclass("Order", [("id", int), ("discount", int, 0)]))
        world.crash()
        world.send("b", "paid", key="k")
        assert [record.value for record in world.records("out")] == ["Order(id=1, discount=15)+paid"]
