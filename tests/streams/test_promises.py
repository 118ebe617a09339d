"""Promises that other stream processors have broken. Each test has the name of one."""

import asyncio
import random
import shutil
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ottla.client import ConfigError, partition_for_key
from ottla.streams import App, Record, Store, session, tumbling
from ottla.streams.registry.topologies import program_of
from ottla.streams.runtime import internal_topics
from ottla.streams.runtime.internal_topics import create_internal_topics, trim_forever
from ottla.streams.simulation.memory import MemoryChangelogs, MemoryTransactionalIO
from ottla.streams.state.directory import worker_identity
from ottla.streams.state.storage import ChangelogBounds
from ottla.streams.state.store import EntryChange
from ottla.streams.state.task_file import StoreCache, TaskFile
from ottla.streams.testing import BEGAN_MS, World

from .state.stores import open_store, spec_of

COUNT = 2_000
TEN_YEARS_MS = 10 * 365 * 86_400_000


def counting(name: str = "counting") -> App:
    app = App(name)
    app.stream("in", key=str, value=int).count("counts").to("out")
    return app


def key_in(partition: int, partitions: int = 3) -> str:
    return next(key for key in "abcdefghij" if partition_for_key(key.encode(), partitions) == partition)


# --- restoring -------------------------------------------------------------------------------------------------------


def test_a_worker_that_joins_while_another_restores_neither_restarts_that_nor_loses_a_record(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    restoring, ready, moving = (key_in(partition) for partition in range(3))
    read, reads, gate = MemoryChangelogs.read, Counter[int](), asyncio.Event()

    async def slow(
        self: MemoryChangelogs, topic: str, partition: int, begin: int, end: int
    ) -> AsyncIterator[tuple[int, Sequence[EntryChange]]]:
        reads[partition] += 1
        if partition == 0:
            await gate.wait()
        async for part in read(self, topic, partition, begin, end):
            yield part

    async def join_and_leave(world: Any) -> None:
        """Another worker gets a partition, and gives it back."""
        await world._engine.revoke([("in", 2)])
        world._inputs._positions["in", 2] = world._topics.committed["in", 2]
        world._engine.assign([("in", 2)])

    with counting().test(partitions=3) as world:
        for key in (restoring, ready, moving):
            world.send("in", 1, key=key)
        assert len(world.read("out")) == 3
        monkeypatch.setattr(MemoryChangelogs, "read", slow)
        world.crash()
        for key in (restoring, ready, moving):
            world.send("in", 1, key=key)
        world._loop.run_until_complete(join_and_leave(world))
        assert sorted(world.read("out")) == sorted([(ready, 2), (moving, 2)])
        gate.set()
        world.advance("1s")
        assert world.read("out") == [(restoring, 2)]
    assert reads[0] == 1


def test_after_a_restart_a_join_continues_though_one_input_brings_nothing() -> None:
    app = App("bills")
    prices = app.table("prices", key=str, value=int)
    app.stream("orders", key=str, value=int).join(prices, int.__mul__).to("bills")
    with app.test(partitions=2) as world:
        world.send("prices", 3, key="tea")
        world.read("bills")
        world.crash()
        world.send("orders", 2, key="tea")
        assert world.read("bills") == [("tea", 6)]


def test_two_workers_never_share_a_folder(tmp_path: Path) -> None:
    with worker_identity(tmp_path, "app") as first:
        with worker_identity(tmp_path, "app") as second:
            assert first.stores != second.stores
            assert first.name != second.name
        with worker_identity(tmp_path, "app") as third:
            assert third == second, "the next worker gets what is free"


def test_giving_up_many_tasks_writes_only_what_their_files_lack(tmp_path: Path) -> None:
    """So the time does not depend on the size of the stores."""
    spec, memory, written = spec_of(int), StoreCache(1 << 30), list[int]()

    class Noted(TaskFile):
        def run_for_all(self, statement: str, rows: Any) -> None:
            rows = list(rows)
            written.append(len(rows))
            super().run_for_all(statement, rows)

    files = [Noted(tmp_path / f"{number}.sqlite", memory, lambda: 0) for number in range(64)]
    stores = [open_store(file, spec) for file in files]
    for store in stores:
        for key in range(100):
            store[str(key)] = key
        store.commit()
    for file in files:
        file.write()
    written.clear()
    for store in stores:
        store["new"] = 1
        store.commit()
    for file in files:
        file.close()
    assert sum(written) == 64


def test_kill_9_in_a_transaction_leaves_nothing_of_it_in_the_file_which_is_not_wiped(tmp_path: Path) -> None:
    spec = spec_of(int)
    file = TaskFile(tmp_path / "s.sqlite", StoreCache(1 << 30), lambda: 0)
    store = open_store(file, spec)
    store["a"] = 1
    store.commit()
    file.note(spec.changelog, 3, None)
    file.write()
    store["a"], store["b"] = 2, 2  # in the open transaction
    file.write()  # as with little memory
    for path in tmp_path.glob("s.sqlite*"):
        shutil.copy(path, path.with_name(path.name.replace("s.", "killed.", 1)))
    left = TaskFile(tmp_path / "killed.sqlite", StoreCache(1 << 30), lambda: 0)
    left.open()
    assert left.begin(spec.changelog, ChangelogBounds("id", 0, 9)) == 3
    assert dict(Store(spec, left.layer(spec)).items()) == {"a": 1}
    left.close()
    file.close()


# --- time ------------------------------------------------------------------------------------------------------------


def test_a_window_whose_worker_died_closes_on_the_next_one_and_leaves_nothing() -> None:
    app = App("windows", idle="10s")
    app.stream("in", key=str, value=int).window(tumbling("1m", grace=0)).count("counts").final().to("out")
    with app.test() as world:
        world.send("in", 1, key="a")
        assert world.read("out") == []
        world.crash()
        world.advance("2m")
        assert world.read("out") == [("a", 1)]
        [task] = world._engine.tasks.values()  # type: ignore[union-attr]
        assert list(task.stores["counts"]) == []  # type: ignore[union-attr]
        last = {record.key: record.value for record in world._topics.logs["windows-counts-changelog", 0]}
        assert {key for key, value in last.items() if value is not None} == {b"times"}


def test_the_last_window_of_a_quiet_topic_ends_after_its_end_grace_and_idle() -> None:
    app = App("quiet", idle="10s")
    app.stream("in", key=str, value=int).window(tumbling("1m", grace="5s")).count("counts").final().to("out")
    with app.test() as world:
        world.send("in", 1, key="a", timestamp_ms=BEGAN_MS)
        world.advance("74s")
        assert world.read("out") == []
        world.advance("2s")
        assert world.read("out") == [("a", 1)]


def test_a_session_ends_only_after_more_than_its_gap() -> None:
    app = App("sessions", idle="10s")
    app.stream("in", key=str, value=int).window(session(gap="10s", grace=0)).count("visits").final().to("out")
    with app.test() as world:
        for time_ms in (0, 10_001, 20_001):
            world.send("in", 1, key="a", timestamp_ms=BEGAN_MS + time_ms)
        world.advance("2m")
        assert world.read("out") == [("a", 1), ("a", 2)]


@pytest.mark.parametrize("seed", range(5))
def test_a_key_that_is_written_again_as_its_time_to_live_ends_stays(seed: int) -> None:
    """An iteration never returns expired entries either."""
    app = App("cache")
    cache = app.store("cache", key=str, value=int)

    def put(record: Record[str, int], cache: Store[str, int]) -> Iterator[object]:
        cache[record.key] = record.timestamp_ms
        yield record.at("10s")
        yield sorted(cache)

    def expire(record: Record[str, int], cache: Store[str, int]) -> None:
        del cache[record.key]

    app.stream("in", key=str, value=int).process(put, cache, on_time=expire).to("out")
    rng, alive = random.Random(seed), dict[str, int]()
    with app.test(seed=seed) as world:
        for _ in range(60):
            key, time_ms = rng.choice("abc"), world.now_ms
            world.send("in", 1, key=key)
            [(_, found)] = world.read("out")
            alive = {each: since for each, since in alive.items() if since + 10_000 > time_ms}
            alive[key] = time_ms
            assert found == sorted(alive)
            if rng.random() < 0.1:
                world.crash()
            world._loop.run_until_complete(asyncio.sleep(rng.choice((1, 5, 10))))


# --- topics ----------------------------------------------------------------------------------------------------------


class Topics:
    """The part of a client that creates topics."""

    def __init__(self, **partitions: int) -> None:
        self.admin = self
        self.partitions: dict[str, int] = partitions
        self.configs: dict[str, Mapping[str, object]] = {}
        self.trimmed: list[tuple[str, Mapping[int, int]]] = []

    async def list_topics(self, current: bool) -> Any:
        return [SimpleNamespace(name=name, partitions=range(it), configs={}) for name, it in self.partitions.items()]

    async def create_topic(self, topic: str, partitions: int, config: Mapping[str, object]) -> Any:
        self.partitions[topic], self.configs[topic] = partitions, config
        return SimpleNamespace(partitions=range(partitions), configs=config)

    async def delete_records(self, topic: str, offsets: Mapping[int, int]) -> None:
        self.trimmed.append((topic, offsets))


def test_topics_that_cannot_be_joined_by_partition_number_are_refused_or_repartitioned() -> None:
    app, moved = App("refused"), App("moved")
    client: Any = Topics(orders=3, prices=2)
    app.stream("orders", key=str, value=int).join(app.table("prices", key=str, value=int), int.__mul__).to("bills")
    with pytest.raises(ConfigError, match="numbers of partitions differ: prices 2, orders 3"):
        asyncio.run(create_internal_topics(client, app.graph))
    orders = moved.stream("orders", key=str, value=int).key_by(str, key=str)
    orders.join(moved.table("prices", key=str, value=int), int.__mul__, name="priced").to("bills")
    counts = asyncio.run(create_internal_topics(client, moved.graph))
    assert counts["moved-priced-repartition"] == 2


def test_records_of_ten_years_ago_pass_internal_topics_whole_until_they_are_committed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    app = App("old")
    app.stream("in", value=str).key_by(str.lower, key=str).count("counts").to("out")
    client: Any = Topics(**{"in": 2})
    asyncio.run(create_internal_topics(client, app.graph))
    assert client.configs["old-counts-repartition"]["retention.ms"] == -1
    assert client.configs["old-counts-changelog"]["cleanup.policy"] == "compact"
    with app.test() as world:
        world.send("in", "A", timestamp_ms=BEGAN_MS - TEN_YEARS_MS)
        assert world.read("out") == [("a", 1)]

    monkeypatch.setattr(internal_topics, "TRIM_S", 0)
    offsets = iter([{("old-counts-repartition", 0): None, ("in", 0): 9}, {("old-counts-repartition", 0): 5}])

    async def committed() -> Mapping[Any, int | None]:
        return next(offsets)

    with pytest.raises(RuntimeError, match="StopIteration"):
        asyncio.run(trim_forever(client, app.graph, committed))
    assert client.trimmed == [("old-counts-repartition", {0: 5})]


def test_inserting_a_map_or_renaming_a_function_changes_no_topic_store_or_result() -> None:
    def length(text: str) -> int:
        return len(text)

    def size_of(text: str) -> int:
        return len(text)

    def release(function: Any, *more: Any) -> App:
        app = App("same")
        lengths = app.stream("in", key=str, value=str).map(function, name=None)
        for each in more:
            lengths = lengths.map(each)
        lengths.key_by(lambda number: number % 2, key=int, value=int).reduce("sums", int.__add__, value=int).to("out")
        return app

    old, new = release(length), release(size_of, abs)
    assert program_of(old.graph) == program_of(new.graph)
    assert (old.graph.repartition_topics, old.graph.changelogs) == (new.graph.repartition_topics, new.graph.changelogs)
    with old.test() as world:
        world.send("in", "four", key="a")
        assert world.read("out") == [(0, 4)]
        world._app = new
        world.crash()
        world.send("in", "four", key="a")
        assert world.read("out") == [(0, 8)]


# --- progress --------------------------------------------------------------------------------------------------------


def test_records_without_a_result_move_the_commit_on_and_a_crash_in_a_handler_does_not() -> None:
    app = App("moves", on_error="skip")

    def check(value: int | None) -> int:
        if value == 7:
            raise ValueError(value)
        return value or 0

    app.stream("in", value=int).map(check).filter(lambda value: value > 0).to("out")
    with app.test() as world:
        for given in (None, -1, 7, "no number"):  # a tombstone, and filtered, skipped and undecodable ones
            world.send("in", given)
        world.advance("2s")
        assert world._topics.committed == {("in", 0): 4}
        app.on_error = "stop"
        world.crash()
        world.send("in", 7)
        with pytest.raises(Exception, match=r"map .*check failed for the record in-0 at offset 4"):
            world.advance("2s")
        assert world._topics.committed == {("in", 0): 4}


def test_a_slow_output_stops_reading_but_no_restoring(monkeypatch: pytest.MonkeyPatch) -> None:
    room = asyncio.Event()
    monkeypatch.setattr("ottla.streams.runtime.transactional_engine.BACKLOG", COUNT // 10)
    monkeypatch.setattr(MemoryTransactionalIO, "wait_for_capacity", lambda self: room.wait())
    with counting().test(partitions=2) as world:
        place = "in", partition_for_key(b"a", 2)
        for _ in range(COUNT):
            world.send("in", 1, key="a")
        world._loop.run_until_complete(asyncio.sleep(60))
        assert world._inputs is not None
        assert world._inputs._positions[place] < COUNT / 2
        assert all(task.is_loaded for task in world._engine.tasks.values())  # type: ignore[union-attr]
        room.set()
        assert len(world.read("out")) == COUNT


def test_memory_does_not_grow_with_the_records() -> None:
    """After ten thousand records, a worker has as much in memory as after a thousand."""

    def kept(world: World) -> int:
        engine: Any = world._engine
        inboxes = sum(sum(inbox.counts.values()) for inbox in engine._inboxes.values())
        stores = sum(
            len(store._dirty) + len(store._tracked) for task in engine.tasks.values() for store in task.stores.values()
        )
        return inboxes + stores + len(engine._read) + len(engine._current.waiting)

    with counting().test() as world:
        for count in (1_000, 9_000):
            for _ in range(count):
                world.send("in", 1, key="a")
            world.read("out")
            assert kept(world) == 0


def test_a_new_data_directory_is_private(tmp_path) -> None:
    with worker_identity(tmp_path / "data", "app"):
        assert (tmp_path / "data").stat().st_mode & 0o777 == 0o700
