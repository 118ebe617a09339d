"""Promises that other stream processors have broken, and that need a real cluster. See ``test_promises``."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

import ottla.client as ottla
from ottla.client.group_consumer import is_at_end
from ottla.client.testing import LocalCluster, cluster
from ottla.streams import App
from ottla.streams.registry.formats import FormatRecorder
from ottla.streams.runtime import cluster_io, transactional_engine, worker
from ottla.streams.state.changelog import ClusterChangelogs
from tests.client.time_limit import limited

from .runtime.stopping import stopped

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1, group_min_session_timeout_ms=1_000) as running:
        yield running


@limited
async def test_a_changelog_that_is_empty_or_ends_in_a_marker_is_restored_at_once(servers: LocalCluster) -> None:
    """The position decides, and not the last record."""
    async with ottla.connect(servers) as client:
        changelogs = ClusterChangelogs(client)
        async with client.transaction("marker") as transaction:
            await transaction.send("changes", b"1", key=b"a")
        bounds = await changelogs.bounds("changes", 0)
        assert (bounds.start, bounds.end) == (0, 2)
        assert [part async for part in changelogs.read("changes", 0, 0, 2)] == [(2, [(b"a", b"1")])]
        await client.admin.delete_records("changes", {0: 2})
        bounds = await changelogs.bounds("changes", 0)
        assert (bounds.start, bounds.end) == (2, 2)
        assert [part async for part in changelogs.read("changes", 0, 2, 2)] == [(2, [])]


@limited
async def test_a_task_whose_position_has_left_the_log_stops_and_gives_a_remedy(
    servers: LocalCluster, tmp_path: Path
) -> None:
    app = App("behind")
    app.stream("short", key=str, value=int).count("counts").to("short-counts")
    async with ottla.connect(servers) as client, client.producer(key=str, value=int) as producer:
        await client.admin.create_topic("short-counts")
        await producer.send("short", 1, key="a")
        running = asyncio.create_task(app.serve(",".join(servers), data=str(tmp_path)))
        async with client.consumer("short-counts") as consumer:
            await anext(consumer)
        await stopped(running)
        for _ in range(3):
            await producer.send("short", 1, key="a")
        await client.admin.delete_records("short", {0: 3})
        with pytest.raises(ottla.OttlaError) as gone:
            await app.serve(",".join(servers), data=str(tmp_path))
    assert gone.value.code == "OTTLA-OFFSET-OUT-OF-RANGE"
    assert "ottla streams reset" in gone.value.hint


@limited
async def test_a_function_that_blocks_for_longer_than_a_session_costs_no_partition(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker, "SESSION_S", 2.0)
    app = App("blocking")
    handled: list[int] = []

    def block(value: int) -> int:
        if value == 1:
            time.sleep(3)
        handled.append(value)
        return value

    app.stream("blocked", value=int).map(block).to("unblocked")
    async with ottla.connect(servers) as client, client.producer(value=int) as producer:
        await client.admin.create_topic("unblocked")
        await producer.send("blocked", 0)
        running = asyncio.create_task(app.serve(",".join(servers), data=str(tmp_path)))
        async with client.consumer("unblocked", value=int) as consumer:
            await anext(consumer)
            before = (await client.admin.describe_group("blocking")).members
            for value in (1, 2):
                await producer.send("blocked", value)
            for _ in range(2):
                await anext(consumer)
        assert (await client.admin.describe_group("blocking")).members == before
        await stopped(running)
    assert handled == [0, 1, 2], "nothing was handled twice"


@limited
async def test_a_partition_with_an_open_transaction_is_not_at_its_end(servers: LocalCluster) -> None:
    """Otherwise it would be idle, and the records that the transaction hides would come late."""
    async with ottla.connect(servers) as client, client.producer() as producer:
        await producer.send("hidden", b"1")
        async with client.consumer("hidden", group="hidden", start="earliest") as consumer:
            await anext(aiter(consumer))
            assert is_at_end(consumer, "hidden", 0)
            async with client.transaction("hider") as transaction:
                await transaction.send("hidden", b"2")
                while is_at_end(consumer, "hidden", 0):
                    await asyncio.sleep(0.05)
                assert list(consumer.lag().values()) == [0]


async def write_aborted(client: ottla.Client, topic: str, partition: int) -> None:
    with suppress(KeyError):
        async with client.transaction(topic) as transaction:
            await transaction.send(topic, b"0", key=b"a", partition=partition)
            await transaction.flush()
            raise KeyError


async def until_no_lag(client: ottla.Client, group: str, offsets: int, reader: asyncio.Task[None]) -> None:
    """Wait until the group has committed the ends of its partitions, which have at least so many offsets together."""
    while not reader.done():
        with suppress(ottla.OttlaError):  # the group does not exist yet
            found = (await client.admin.describe_group(group)).partitions
            if all(each.committed == each.end for each in found) and sum(each.end or 0 for each in found) >= offsets:
                return
        await asyncio.sleep(0.05)
    pytest.fail(f"the reader has ended: {reader.exception()!r}")


@pytest.mark.parametrize("kind", ["sdk", "stateless", "stateful"])
@limited
async def test_an_idle_reader_commits_past_markers_and_aborted_records(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(transactional_engine, "IDLE_COMMIT_S", 0.05)
    app, topic = App(kind), f"{kind}-in"
    stream = app.stream(topic, key=str, value=str)
    (stream.count("counts") if kind == "stateful" else stream).to(f"{kind}-out")

    async def read() -> None:
        async with client.consumer(topic, group=kind, start="earliest", commit_interval_s=0.05) as consumer:
            async for _ in consumer:
                pass

    async with ottla.connect(servers) as client:
        await client.admin.create_topic(topic, partitions=2)
        await client.admin.create_topic(f"{kind}-out")
        async with client.transaction(topic) as transaction:
            await transaction.send(topic, b"1", key=b"a", partition=0)
        await write_aborted(client, topic, 1)
        running = asyncio.create_task(read() if kind == "sdk" else app.serve(",".join(servers), data=str(tmp_path)))
        try:
            await until_no_lag(client, kind, 4, running)
            await write_aborted(client, topic, 0)
            await until_no_lag(client, kind, 6, running)
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)


@pytest.mark.parametrize("is_aborted", [False, True])
@limited
async def test_a_batch_that_waits_for_its_schemas_is_neither_committed_nor_repeated(
    servers: LocalCluster, monkeypatch: pytest.MonkeyPatch, is_aborted: bool
) -> None:
    name, is_learning, has_learnt = f"held-{is_aborted}", asyncio.Event(), asyncio.Event()

    async def learn(*_: object) -> None:
        is_learning.set()
        await has_learnt.wait()

    monkeypatch.setattr(cluster_io, "learn", learn)
    async with ottla.connect(servers) as client, client.producer() as producer:
        await producer.send(name, b"first")
        async with client.consumer(name, group=name, start="earliest", auto_commit=False) as consumer:
            io = cluster_io.ClusterTransactionalIO(client, consumer, name, dict, FormatRecorder(client, name, {}))
            reading = asyncio.create_task(io.read())
            await is_learning.wait()
            with suppress(ottla.TransactionAborted):
                async with io.begin() as outputs:
                    if is_aborted:
                        raise ottla.TransactionAborted("a task was lost.")
                    outputs.consumed_up_to({})
            assert not (await consumer.committed())[name, 0]
            has_learnt.set()
            assert list((await reading)[0].offsets) == [0]
            await producer.send(name, b"second")
            assert list((await io.read())[0].offsets) == [1]


@limited
async def test_transactions_continue_after_an_abort_that_puts_back_only_markers(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    finish, aborts = transactional_engine.TransactionalEngine._finish, []

    async def finish_or_abort(self, outputs) -> None:
        if aborts and self._transactional_io.uncommitted():
            raise aborts.pop()
        await finish(self, outputs)

    monkeypatch.setattr(transactional_engine.TransactionalEngine, "_finish", finish_or_abort)
    monkeypatch.setattr(transactional_engine, "IDLE_COMMIT_S", 0.05)
    app = App("rewound")
    app.stream("rewound-in", key=str, value=str).count("counts")
    async with ottla.connect(servers) as client, client.producer() as producer:
        await producer.send("rewound-in", b"1", key=b"a")
        running = asyncio.create_task(app.serve(",".join(servers), data=str(tmp_path)))
        try:
            await until_no_lag(client, "rewound", 1, running)
            aborts.append(ottla.TransactionAborted("the coordinator has moved."))
            await write_aborted(client, "rewound-in", 0)
            async with asyncio.timeout(15):
                await until_no_lag(client, "rewound", 3, running)
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
    assert not aborts
