"""Queries of a key's windows and timers."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest

import ottla.client as ottla
from ottla.client.testing import LocalCluster, cluster
from ottla.streams import App, Record, Store, hopping, session, sliding, tumbling
from tests.client.time_limit import limited
from tests.helpers.polling import until

from .serving import until_registered, working

pytestmark = pytest.mark.slow

T = 28_333_333 * 60_000
MINUTE = 60_000


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=2) as running:
        yield running


def views() -> App:
    app = App("views", idle="1h")
    clicks = app.stream("clicks", key=str, value=int)
    clicks.window(tumbling("1m", keep="1h", grace=0)).count("views")
    clicks.window(hopping("2m", every="1m", grace=0)).count("trend")
    clicks.window(session(gap="1m", keep="1h", grace=0)).count("visits")
    clicks.window(sliding("2m", keep="1h", grace=0)).count("last")
    clicks.window(tumbling(records=10)).count("tens")
    baskets = app.store("baskets", key=str, value=int)

    def add(click: Record[str, int], baskets: Store[str, int]) -> Iterator[object]:
        yield click.at("1h", name="remind")
        yield click.at("2h", wall=True)

    clicks.process(add, baskets, on_time=lambda click, baskets: None)
    return app


def spans(found: list[dict[str, Any]]) -> list[tuple[int, int, int]]:
    """Return the begin and end in minutes since T, and the value."""
    return [((one["start_ms"] - T) // MINUTE, (one["end_ms"] - T) // MINUTE, one["value"]) for one in found]


@limited
async def test_windows_and_timers_are_shown_by_any_worker(servers: LocalCluster, tmp_path: Path) -> None:
    app = views()
    async with ottla.connect(servers) as client, client.producer(key=str, value=int) as producer:
        for minute in (0, 0, 1, 5):
            await producer.send("clicks", 1, key="home", timestamp_ms=T + minute * MINUTE)
        await producer.send("clicks", 1, key="home2", timestamp_ms=T)
        async with working(app, servers, tmp_path) as first, working(app, servers, tmp_path) as second:
            await until_registered(client, app, 2, 2)
            for address in (first, second):
                async with aiohttp.ClientSession(address) as session:

                    async def get(path: str) -> Any:
                        async with session.get(f"/v1/{path}") as response:
                            return json.loads(await response.read())

                    while spans(await get("windows/views/home")) != [(0, 1, 2), (1, 2, 1), (5, 6, 1)]:
                        await asyncio.sleep(0.05)  # the last records may be under way
                    assert spans(await get(f"windows/views/home?at={T + MINUTE - 1}")) == [(0, 1, 2)]
                    assert spans(await get(f"windows/views/home?from={T + MINUTE}&to={T + 5 * MINUTE}")) == [(1, 2, 1)]
                    assert await get("windows/views/home?at=-5m") == await get("windows/views/nobody") == []
                    assert spans(await get("windows/trend/home")) == [(4, 6, 1), (5, 7, 1)], "the others are over"
                    assert spans(await get(f"windows/visits/home?at={T}")) == [(0, 2, 3)]
                    assert [one["value"] for one in await get(f"windows/last/home?at={T + MINUTE + 5}")] == [3]
                    assert [one["value"] for one in await get("windows/tens/home")] == [4]
                    remind, other = sorted(await get("timers/baskets/home"), key=lambda timer: str(timer["wall"]))
                    assert remind == {
                        "key": "home",
                        "value": 1,
                        "due_ms": T + 65 * MINUTE,
                        "name": "remind",
                        "wall": False,
                    }
                    assert other["wall"]
                    wrong = await get("windows/views/home?at=noon")
                    assert wrong["status"] == 400
                    assert "'noon' is no time" in wrong["detail"]
                    assert (await get("stores/views/home"))["hint"] == "See /v1/windows/views/KEY."
            [window] = await app.windows("views", "home", at=T)
            assert (window.value, window.start_ms) == (2, T)
            assert len(await app.windows("views", "home", begin=T + MINUTE)) == 2
            assert {timer.name for timer in await app.timers("baskets", "home")} == {"remind", ""}


@limited
async def test_changes_of_windows_are_events(servers: LocalCluster, tmp_path: Path) -> None:
    app = App("followed", idle="1h")
    app.stream("visits", key=str, value=int).window(tumbling("1m", grace=0)).count("minutes").changes().to(
        "minutes-now"
    )
    async with ottla.connect(servers) as client, client.producer(key=str, value=int) as producer:
        await client.admin.create_topic("minutes-now")
        await producer.send("visits", 1, key="home", timestamp_ms=T)
        async with working(app, servers, tmp_path) as address, aiohttp.ClientSession(address) as session:
            async with client.consumer("minutes-now") as consumer:
                await anext(consumer)
            await until(lambda: app.windows("minutes", "home", at=T), "the worker has learnt of its commit")

            async def events() -> AsyncIterator[Any]:
                headers = {"accept": "text/event-stream"}
                async with session.get("/v1/windows/minutes/home", headers=headers) as response:
                    async for line in response.content:
                        if line.startswith(b"data: "):
                            yield json.loads(line.removeprefix(b"data: "))

            coming = events()
            first = {"key": "home", "start_ms": T, "end_ms": T + MINUTE}
            assert await anext(coming) == {**first, "value": 1}
            await producer.send("visits", 1, key="other", timestamp_ms=T)
            await producer.send("visits", 1, key="home", timestamp_ms=T + 1)
            assert await anext(coming) == {**first, "value": 2}
            await producer.send("visits", 1, key="home", timestamp_ms=T + 2 * MINUTE)
            found = [await anext(coming), await anext(coming)]
            assert {"key": "home", "start_ms": T, "value": None} in found, "the window is over"
            await coming.aclose()  # type: ignore[attr-defined]
