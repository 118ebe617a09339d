"""Workers of an application on a real cluster."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import pytest

import ottla.client as ottla
from ottla.client.cluster.succession import Succession
from ottla.client.testing import LocalCluster, cluster
from ottla.streams import App, StepFailed
from ottla.streams.registry.entries import RUNNING, STANDBY, WorkerEntry
from ottla.streams.registry.reader import read_registry
from ottla.streams.runtime.worker import ApplicationWorker
from ottla.streams.state import standbys
from ottla.streams.state.changelog import ClusterChangelogs
from ottla.streams.state.store import EntryChange
from tests.client.time_limit import limited
from tests.helpers.polling import until
from tests.streams.runtime.stopping import stopped

pytestmark = pytest.mark.slow

COUNT = 2_000


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=3, num_partitions=4, default_replication_factor=3) as running:
        yield running


async def fill(client: ottla.Client, topic: str, count: int = COUNT) -> None:
    async with client.producer(key=str, value=int) as producer:
        for number in range(count):
            producer.send_nowait(topic, number, key=str(number % 50))


async def until_all(client: ottla.Client, topic: str, count: int) -> list[int]:
    """Return the records of a topic, once it has each of the first ``count`` numbers."""
    found: list[int] = []
    async with client.consumer(topic, value=int) as consumer:
        async for record in consumer:
            assert record.value is not None
            found.append(record.value)
            if len(found) >= count and len(set(found)) == count:
                return found
    return found


@limited
async def test_workers_share_the_partitions_and_lose_nothing(servers: LocalCluster) -> None:
    app = App("shared")
    handled: Counter[int] = Counter()

    async def double(value: int) -> int:
        await asyncio.sleep(0.001)
        handled[value] += 1
        return value * 2

    app.stream("numbers", key=str, value=int).map(double).map(lambda value: value // 2).to("copies")
    async with ottla.connect(servers) as client:
        await client.admin.create_topic("copies")
        await fill(client, "numbers")
        address = ",".join(servers)
        first, second = (asyncio.create_task(app.serve(address)) for _ in range(2))
        await until_all(client, "copies", COUNT)
        servers.kill(2)
        await stopped(first)  # commits, so that the other one does not begin again
        await fill(client, "numbers")
        async with client.consumer("copies", value=int) as consumer:
            stored: Counter[int | None] = Counter()
            async for record in consumer:
                stored[record.value] += 1
                if len(stored) == COUNT and min(stored.values()) >= 2:
                    break
        await stopped(second)
        servers.start(2)
    assert set(handled) == set(range(COUNT))


@limited
async def test_a_worker_continues_after_what_was_handled(
    servers: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = App("goes-on")
    seen: list[int] = []
    app.stream("steps", key=str, value=int).for_each(seen.append).to("steps-copied")
    async with ottla.connect(servers) as client:
        await client.admin.create_topic("steps-copied")
        for count in (100, 200):
            await fill(client, "steps", 100)
            worker = asyncio.create_task(app.serve(",".join(servers)))
            async with client.consumer("steps-copied") as consumer:
                async for _ in consumer:
                    if len(seen) == count:
                        break
            await stopped(worker)
    assert Counter(seen) == Counter([*range(100)] * 2), "a clean stop commits everything"


@limited
async def test_a_failed_step_ends_the_worker_with_its_error(servers: LocalCluster) -> None:
    app = App("fails")
    app.stream("bad", value=str).map(int).to("never")
    async with ottla.connect(servers) as client, client.producer() as producer:
        await producer.send("bad", b"12")
        await producer.send("bad", b"no number")
    with pytest.raises(StepFailed, match="map int failed for the record bad-"):
        await app.serve(",".join(servers))


@limited
async def test_a_missing_topic_is_named(servers: LocalCluster) -> None:
    app = App("missing")
    app.stream("is-not-there").to("out")
    with pytest.raises(ottla.TopicNotFound, match="is-not-there"):
        await app.serve(",".join(servers))


@limited
async def test_counts_are_exact_though_nodes_and_workers_die(servers: LocalCluster, tmp_path: Path) -> None:
    app = App("exact")
    numbers = app.stream("counted", key=str, value=int)
    numbers.key_by(lambda number: number % 20, key=int).count("counts").to("counts")
    expected = Counter({(key, count): 1 for key in range(20) for count in range(1, COUNT // 20 + 1)})
    async with ottla.connect(servers) as client:
        await fill(client, "counted")
        await client.admin.create_topic("counts")
        work = partial(app.serve, ",".join(servers), data=str(tmp_path))
        first, second = asyncio.create_task(work()), asyncio.create_task(work())
        found: Counter[tuple[int | None, int | None]] = Counter()
        async with client.consumer("counts", key=int, value=int) as consumer:
            async for record in consumer:
                if not found:
                    servers.kill(2)
                    first.cancel()  # in the middle of a transaction
                found[record.key, record.value] += 1
                if len(found) == len(expected):
                    break
        await stopped(first, second)
        servers.start(2)
        async with client.consumer("counts", key=int, value=int) as consumer:
            stored = Counter([(record.key, record.value) async for record in consumer.read_to_end()])
    assert stored == expected, "each count is there once"


@pytest.mark.smoke
@limited
async def test_a_worker_that_starts_again_has_its_stores(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = App("again")
    app.stream("again-in", key=str, value=int).count("counts").to("again-out")
    read, missing = ClusterChangelogs.read, list[int]()

    async def noted(
        self: ClusterChangelogs, topic: str, partition: int, begin: int, end: int
    ) -> AsyncIterator[tuple[int, Sequence[EntryChange]]]:
        entries = 0  # transaction markers may follow a store's position, but have none
        async for offset, changes in read(self, topic, partition, begin, end):
            entries += len(changes)
            yield offset, changes
        missing.append(entries)

    monkeypatch.setattr(ClusterChangelogs, "read", noted)
    async with ottla.connect(servers) as client:
        await client.admin.create_topic("again-out")
        for round_ in (1, 2, 3):
            await fill(client, "again-in", 100)
            worker = ApplicationWorker(app, ",".join(servers), data=str(tmp_path))
            running = asyncio.create_task(worker.run())
            async with client.consumer("again-out", key=str, value=int) as consumer:
                counts: dict[str | None, int | None] = {}
                async for record in consumer:
                    counts[record.key] = record.value
                    if len(counts) == 50 and set(counts.values()) == {2 * round_}:
                        break
            while worker.engine is None or not worker.engine.is_idle:  # it learns of the commit after the consumer
                await asyncio.sleep(0.01)
            await stopped(running)
    assert missing == [0] * 12, "the files have everything up to the ends of the changelogs"


@limited
async def test_a_standby_continues_without_reading_everything(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(standbys, "POLL_S", 0.1)
    app = App("safe", standbys=1)
    app.stream("safe-in", key=int, value=int).count("counts").to("safe-out")
    read, reads = ClusterChangelogs.read, list[tuple[int, int]]()

    def noted(
        self: ClusterChangelogs, topic: str, partition: int, begin: int, end: int
    ) -> AsyncIterator[tuple[int, Sequence[EntryChange]]]:
        reads.append((begin, end))
        return read(self, topic, partition, begin, end)

    monkeypatch.setattr(ClusterChangelogs, "read", noted)
    async with ottla.connect(servers) as client, client.producer(key=int, value=int) as producer:
        for topic in ("safe-in", "safe-out"):
            await client.admin.create_topic(topic)
        workers = [ApplicationWorker(app, ",".join(servers), None, str(tmp_path)) for _ in range(2)]
        running = [asyncio.create_task(worker.run()) for worker in workers]
        while sorted(map(standby_tasks, await read_registry(client, "safe"))) != [(2, 2), (2, 2)]:
            ended, _ = await asyncio.wait(running, timeout=0.05)
            await asyncio.gather(*ended)  # raises the error of a worker that could not start
        async with client.consumer("safe-out", key=int, value=int) as consumer:
            for key in range(COUNT):
                producer.send_nowait("safe-in", 1, key=key)
            for _ in range(COUNT):
                await anext(consumer)
            while not all(worker.engine is not None and worker.engine.is_idle for worker in workers):
                await asyncio.sleep(0.01)
            ends = await ClusterChangelogs(client).ends("safe-counts-changelog")
            while not {bounds.end for bounds in ends.values()} <= {end for _, end in reads}:  # the copies are behind
                await asyncio.sleep(0.05)
            reads.clear()
            await stopped(running[0])
            for key in range(COUNT):
                producer.send_nowait("safe-in", 1, key=key)
            for _ in range(COUNT):
                assert (await anext(consumer)).value == 2
        assert sum(end - begin for begin, end in reads) < COUNT // 20, "it has read everything again"
        await stopped(running[1])


def standby_tasks(entry: WorkerEntry) -> tuple[int, int]:
    """Return the number of tasks that a worker runs, and of those of which it has a copy."""
    states = Counter(task.state for task in entry.tasks)
    return states[RUNNING], states[STANDBY]


@limited
async def test_the_port_stays_open_while_the_tasks_restart(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def statuses() -> list[int]:
        found = []
        for path in "health/live", "metrics":
            async with session.get(f"http://{address}/{path}") as response:
                found.append(response.status)
        return found

    async def after_move(*arguments: Any) -> None:
        restarts.set()
        await may_start.wait()

    async def until_moved(*arguments: Any) -> None:
        await moved.wait()
        moved.clear()

    app, moved, restarts, may_start = App("moves"), asyncio.Event(), asyncio.Event(), asyncio.Event()
    app.stream("moves-in").to("moves-out")
    monkeypatch.setattr(Succession, "until_moved", until_moved)
    async with ottla.connect(servers) as client, aiohttp.ClientSession() as session:
        for topic in "moves-in", "moves-out":
            await client.admin.create_topic(topic, 1)
        worker = ApplicationWorker(app, ",".join(servers), "127.0.0.1:0", str(tmp_path))
        running = asyncio.create_task(worker.run())
        try:
            address = await until(lambda: worker.address)
            monkeypatch.setattr("ottla.streams.runtime.worker.until_no_moved_stores", after_move)
            moved.set()
            await restarts.wait()
            assert await statuses() == [200, 503]
            worker.address = None
            may_start.set()
            assert await until(lambda: worker.address) == address
            assert await statuses() == [200, 200]
        finally:
            await stopped(running)
