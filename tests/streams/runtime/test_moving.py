"""Tasks move to another worker only after a copy of their stores, and queries always get an answer."""

import asyncio
import json
import shutil
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import aiohttp
import pytest

import ottla.client as ottla
from ottla.client.testing import LocalCluster, cluster
from ottla.common.system import loopback_id
from ottla.protocol.subscriptions import MemberSubscription
from ottla.streams import App
from ottla.streams.queries import service as answers_module
from ottla.streams.queries.events import Events
from ottla.streams.queries.routes import store_routes
from ottla.streams.queries.service import OtherWorkers, QueryService, StoreEntry
from ottla.streams.registry.entries import RUNNING, TaskEntry, WorkerEntry
from ottla.streams.registry.reader import WorkerRegistry
from ottla.streams.runtime import stateful_task
from ottla.streams.runtime.assignor import TaskAssignor, WorkerSubscription
from ottla.streams.runtime.http_server import http_port
from ottla.streams.runtime.worker import ApplicationWorker
from ottla.streams.state import standbys
from ottla.streams.state.changelog import ClusterChangelogs
from ottla.streams.state.directory import copies
from ottla.streams.state.storage import ChangelogBounds
from ottla.streams.state.store import EntryChange
from ottla.streams.state.task_file import StoreCache, TaskFile
from tests.client.time_limit import limited
from tests.helpers.polling import until
from tests.streams.queries.serving import until_registered
from tests.streams.state.stores import open_store, spec_of

from .sample_tasks import PARTITIONS, PROGRAM, tasks_of
from .stopping import stopped

COUNT = 500


def test_a_file_is_copied_while_its_worker_writes(tmp_path: Path) -> None:
    spec = spec_of(int)
    file = TaskFile(tmp_path / "s.sqlite", StoreCache(1 << 30), lambda: 0)
    store = open_store(file, spec)

    def change(value: int) -> None:
        for key in range(3_000):
            store[f"k{key}"] = value
        store.commit()
        file.note(spec.changelog, value, None)
        file.write()

    def copied() -> tuple[set[int], int]:
        shutil.copy(file.path, tmp_path / "copy.sqlite")
        copy = TaskFile(tmp_path / "copy.sqlite", StoreCache(1 << 30), lambda: 0)
        store = open_store(copy, spec, 5)
        [[position]] = copy.run("SELECT position FROM changelogs")
        found = set(dict(store.items()).values())
        copy.close()
        return found, position

    change(1)
    with file.at_rest() as is_at_rest:
        change(2)
        with file.at_rest():  # another worker begins a little later
            change(3)
        assert is_at_rest()
        assert copied() == ({1}, 1)
    change(4)
    with file.at_rest() as is_at_rest:
        assert copied() == ({4}, 4)
        file.close()
        assert not is_at_rest()


async def test_a_file_catches_up_while_its_task_works(tmp_path: Path) -> None:
    spec = spec_of(int)
    file = TaskFile(tmp_path / "s.sqlite", StoreCache(1 << 30), lambda: 0)
    store, expected = open_store(file, spec), {f"k{key}": 1 for key in range(1_000)}
    for key in expected:
        store[key] = 1
    store.commit()
    catching_up = asyncio.create_task(file.catch_up())
    await asyncio.sleep(0)  # some are written now
    for key in ("k0", "k999"):
        store[key] = expected[key] = 2
    del store["k1"], expected["k1"]
    store.commit()
    await catching_up
    assert dict(store.items()) == expected
    catching_up = asyncio.create_task(file.catch_up())
    file.close()  # the task moves meanwhile
    await catching_up


def test_a_copy_continues_behind_what_the_file_has(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The owner continues while its file is copied, so the file is newer than the known position."""
    monkeypatch.setattr(standbys, "FEW_RECORDS", 5)
    spec, begins, now = spec_of(int), list[int](), 100
    owner = TaskFile(tmp_path / "owner.sqlite", StoreCache(1 << 30), lambda: 0)
    store = open_store(owner, spec, now)

    class Changes:
        async def offset_at(self, topic: str, partition: int, time_ms: int) -> None:
            return None

        async def read(self, topic: str, partition: int, begin: int, end: int) -> AsyncIterator[Any]:
            begins.append(begin)
            yield end, [(b"tail", (1).to_bytes(8, "big"))]

    async def fetch(to: Path) -> bool:
        store["a"] = 1
        store.commit()
        owner.note(spec.changelog, now + 30, None)
        with owner.at_rest():
            shutil.copy(owner.path, to)
        return True

    async def follow() -> None:
        copy = standbys.StandbyTask([spec], 0, TaskFile(tmp_path / "copy.sqlite", StoreCache(1 << 30), lambda: 0))
        for end in (now, now + 50):
            await copy.catch_up(Changes(), {spec.changelog: {0: ChangelogBounds("id", 0, end)}}, end, fetch)  # type: ignore[arg-type]
        assert copy.complete_ms == now + 50
        assert [key for key, _ in copy.read("s", [(b"", None)], 9)] == [b"a", b"tail"]
        copy.stop()

    asyncio.run(follow())
    owner.close()
    assert begins == [now + 30]


def test_a_large_task_stays_until_another_worker_has_copied_it() -> None:
    """The copy also decides if the task's worker dies meanwhile."""
    copied: set[tuple[str, int]] = set()
    members: dict[str, MemberSubscription] = {}
    old = TaskAssignor(
        lambda: WorkerSubscription(PROGRAM, heavy=tuple(tasks_of(members["old"].owned) if "old" in members else ()))
    )
    new = TaskAssignor(lambda: WorkerSubscription(PROGRAM, ready=tuple(copied)))
    topics = tuple(PARTITIONS)
    members["old"] = MemberSubscription(topics)

    def assign() -> dict[str, set[tuple[str, int]]]:
        for name, assignor in (("old", old), ("new", new)):
            if name in members:
                members[name] = replace(members[name], user_data=assignor.user_data())
        given = new.assign(members, PARTITIONS)
        members.update({name: replace(members[name], owned=owned, generation=1) for name, owned in given.items()})
        return {name: tasks_of(owned) for name, owned in given.items()}

    everything = assign()["old"]
    members["new"] = MemberSubscription(topics)
    assert assign() == {"old": everything, "new": set()}
    copied |= {("a", 3), ("c", 1)}
    assign()
    assert assign() == {"old": everything - copied, "new": copied}
    copied |= {("a", 5)}
    members["third"] = MemberSubscription(topics, user_data=old.user_data())
    del members["old"]
    assert ("a", 5) in assign()["new"]


# --- queries ---------------------------------------------------------------------------------------------------------


class Moving:
    """A worker without tasks. It has a copy of a store after a number of questions."""

    def __init__(self, registry: WorkerRegistry, session: aiohttp.ClientSession, ready_after: int) -> None:
        self._asked = 0
        self._ready_after = ready_after
        app = App("moving")
        app.stream("in", key=str, value=int).count("counts")
        others = OtherWorkers(registry, session)
        engine: Any = SimpleNamespace(tasks={})
        self.responses = QueryService(app.graph, engine, {"in": 1}, others, lambda: 0, self._read)
        self.routes = store_routes(self.responses, Events(None))  # type: ignore[arg-type]

    def _read(
        self, unit: str, number: int, store: str, spans: Any, limit: int
    ) -> tuple[list[StoreEntry], int, int] | None:
        self._asked += 1
        return ([(b"a", (7).to_bytes(8, "big"))], 1_500, 0) if self._asked > self._ready_after else None


@limited
async def test_a_query_during_a_move_gets_a_result_or_a_standbys_with_its_age(monkeypatch: pytest.MonkeyPatch) -> None:
    async with aiohttp.ClientSession() as session:
        for ready_after in (0, 3):
            moving = Moving(WorkerRegistry(), session, ready_after)
            async with http_port("127.0.0.1:0", None, moving.routes) as address:  # type: ignore[arg-type]
                for path in ("counts/a", "counts"):
                    async with session.get(f"http://{address}/v1/stores/{path}") as response:
                        assert response.status == 200
                        assert response.headers["ottla-lag-ms"] == "1500"
                        assert b'"value":7' in await response.read()
        monkeypatch.setattr(answers_module, "TIMEOUT_S", 0.0)
        async with http_port("127.0.0.1:0", None) as address:  # type: ignore[arg-type]
            registry = WorkerRegistry()
            tasks = (TaskEntry("in", 0, RUNNING, 0),)
            registry.entries[b"w"] = WorkerEntry("moving", "w", "m", "host-7", loopback_id(), address, tasks)
            moving = Moving(registry, session, 1_000)
            with pytest.raises(ottla.OttlaError, match=r"host-7 .* does not respond") as refused:
                await moving.responses.entry(moving.responses.spec_of("counts"), b"a")
            assert not refused.value.retriable


# --- on a cluster ----------------------------------------------------------------------------------------------------


@pytest.fixture
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=2) as running:
        yield running


@pytest.mark.slow
@limited
async def test_a_new_worker_copies_stores_before_it_gets_their_tasks(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other worker continues meanwhile, each query is answered, and all counts are right afterwards."""
    monkeypatch.setattr(standbys, "POLL_S", 0.1)
    for module in (stateful_task, standbys):
        monkeypatch.setattr(module, "FEW_RECORDS", COUNT // 10)
    read, reads = ClusterChangelogs.read, list[int]()

    def noted(
        self: ClusterChangelogs, topic: str, partition: int, begin: int, end: int
    ) -> AsyncIterator[tuple[int, Sequence[EntryChange]]]:
        reads.append(end - begin)
        return read(self, topic, partition, begin, end)

    monkeypatch.setattr(ClusterChangelogs, "read", noted)
    app = App("moved")
    app.stream("moved-in", key=int, value=int).count("counts").to("moved-out")
    async with ottla.connect(servers) as client, client.producer(key=int, value=int) as producer:
        await client.admin.create_topic("moved-out")

        async def count(expected: int) -> None:
            for key in range(COUNT):
                producer.send_nowait("moved-in", 1, key=key)
            found: Counter[int | None] = Counter()
            async with client.consumer("moved-out", key=int, value=int) as consumer:
                async for record in consumer:
                    found[record.key] += record.value == expected
                    if found.total() == COUNT:
                        return

        first, second = (ApplicationWorker(app, ",".join(servers), "127.0.0.1:0", str(tmp_path)) for _ in range(2))
        running = [asyncio.create_task(first.run())]
        await count(1)
        await until(lambda: first.engine.is_idle, "the worker has learnt of its commit")
        reads.clear()
        running.append(asyncio.create_task(second.run()))
        moved = asyncio.create_task(until_registered(client, app, 2, 2))
        async with aiohttp.ClientSession() as session:
            while not moved.done():
                async with session.get(f"http://{first.address}/v1/stores/counts/5") as response:
                    assert json.loads(await response.read()) == {"key": 5, "value": 1}
        assert {len(entry.tasks) for entry in moved.result()} == {1}
        assert sum(reads) < COUNT // 10, "the second worker has read a whole changelog"
        await count(2)
        await stopped(*running)


def partitions(entries: Sequence[WorkerEntry]) -> dict[str, set[int]]:
    return {entry.worker: {task.partition for task in entry.tasks} for entry in entries}


@pytest.mark.slow
@limited
async def test_a_worker_that_starts_again_gets_its_large_tasks_back(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nobody else reads their changelogs meanwhile."""
    monkeypatch.setattr(stateful_task, "FEW_RECORDS", COUNT // 10)
    app = App("back")
    app.stream("back-in", key=int, value=int).count("counts").to("back-out")
    async with ottla.connect(servers) as client, client.producer(key=int, value=int) as producer:
        for topic in ("back-in", "back-out"):
            await client.admin.create_topic(topic)
        workers = [ApplicationWorker(app, ",".join(servers), None, str(tmp_path)) for _ in range(3)]
        running = [asyncio.create_task(worker.run()) for worker in workers[:2]]
        before = await until_registered(client, app, 2, 2)
        async with client.consumer("back-out") as consumer:
            for key in range(COUNT):
                producer.send_nowait("back-in", 1, key=key)
            for _ in range(COUNT):
                await anext(consumer)
        # The stores count as large only once their workers have learnt of the commit.
        await until(lambda: all(worker.engine.is_idle for worker in workers[:2]))
        assert workers[1]._stores is not None
        files = copies(workers[1]._stores).keys()
        await stopped(running[0])
        running[0] = asyncio.create_task(workers[2].run())
        after = await until_registered(client, app, 2, 2)
        assert partitions(after) == partitions(before)
        assert copies(workers[1]._stores).keys() == files
        await stopped(*running)
