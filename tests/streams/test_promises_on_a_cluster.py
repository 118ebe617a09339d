"""Promises that other stream processors have broken, and that need a real cluster. See ``test_promises``."""

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import ottla.client as ottla
from ottla.client.group_consumer import is_at_end
from ottla.client.testing import LocalCluster, cluster
from ottla.streams import App
from ottla.streams.runtime import worker
from ottla.streams.state.changelog import ClusterChangelogs
from tests.client.time_limit import limited

from .test_workers import stopped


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
    monkeypatch.setattr(worker, "SESSION_S", 1.0)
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
