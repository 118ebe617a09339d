"""Event streams report what happens to their log, and no route ignores ``dry_run``."""

import asyncio
import re
from unittest.mock import AsyncMock, Mock

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer, make_mocked_request

from ottla.broker.http.memory import within_budget
from ottla.broker.http.records import RecordHandlers
from ottla.broker.http.route_table import ROUTES
from ottla.client.client import connect
from ottla.common.clock import SystemClock
from ottla.connect.workers.rest.problems import problems
from tests.client.consumers import fill
from tests.client.fake_broker import FakeCluster
from tests.helpers.polling import until

from .event_stream import EVENTS, parsed
from .memory_budget import MB, RECORDS, body_of, exhausted, post, served, waiting

pytestmark = pytest.mark.slow


async def test_a_trim_during_a_stream_gives_a_gap(tmp_path) -> None:
    async with served(tmp_path) as (node, session), connect(f"127.0.0.1:{node.port}") as client:
        await post(session, body_of(10, 10))
        with exhausted(node.budgets.memory, "decompression", MB):
            response = await session.get(f"{RECORDS}?from=2&limit=2", headers=EVENTS)
            await until(lambda: waiting(node.budgets.memory, "decompression"))
            await client.admin.delete_records("t", {0: 6})
        gap, *records = parsed(await response.text())
        assert (gap.name, gap.data) == ("gap", {"partition": 0, "from": 2, "to": 6})
        assert [record.data["offset"] for record in records] == [6, 7]


async def test_a_reconnect_gives_a_gap_for_a_partition_of_which_nothing_was_sent(tmp_path) -> None:
    async with served(tmp_path) as (node, session), connect(f"127.0.0.1:{node.port}") as client:
        await client.admin.create_topic("t", partitions=2)
        async with client.producer() as producer:
            await asyncio.gather(*(producer.send("t", b"x", partition=number % 2) for number in range(6)))
        [first] = parsed(await (await session.get(f"{RECORDS}?limit=1", headers=EVENTS)).text())
        await client.admin.delete_records("t", {0: 2, 1: 2})
        again = await session.get(f"{RECORDS}?limit=2", headers=EVENTS | {"Last-Event-ID": first.identity})
        gaps = [each.data for each in parsed(await again.text()) if each.name == "gap"]
        assert sorted((gap["from"], gap["to"]) for gap in gaps) == [(0, 2), (1, 2)]


async def test_a_new_stream_waits_if_the_budget_is_full(tmp_path) -> None:
    async with served(tmp_path) as (node, session):
        await post(session, body_of(1, 10))
        await (await session.get(RECORDS)).read()  # connects the node's client
        budget = node.budgets.memory
        with budget.reservation("responses") as held:
            held.hold(budget.limit)
            assert budget.full
            response = await session.get(f"{RECORDS}?limit=1&partition=0", headers=EVENTS)
            assert response.status == 200
        assert [record.data["offset"] for record in parsed(await response.text())] == [0]


async def test_an_id_is_stale_although_the_new_log_has_grown_past_it(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("ottla.broker.http.events.current_caller", Mock)
    monkeypatch.setattr("ottla.broker.http.events.follower_admission", Mock())
    async with served(tmp_path) as (node, _), FakeCluster() as cluster:
        topic = cluster.create("t")
        fill(topic, 0, 10)
        handlers = RecordHandlers(lambda: connect(cluster.servers), "c", SystemClock())
        app = web.Application(middlewares=[within_budget(node.budgets.memory, 60)])
        app.router.add_get("/v1/topics/{topic}/records", handlers.consume)
        async with TestServer(app) as server, aiohttp.ClientSession() as session:

            async def read(limit, seen=""):
                url = server.make_url(f"{RECORDS}?limit={limit}")
                async with session.get(url, headers={**EVENTS, "Last-Event-ID": seen}) as response:
                    return parsed(await response.text())

            try:
                *_, last = await read(10)
                del topic.partitions[0].batches[1:]
                cluster.move("t", 0, 1)
                fill(topic, 0, 10)
                (error,) = await read(1, last.identity)
                assert (error.name, error.data.get("code")) == ("error", "OTTLA-LOG-TRUNCATED")
                assert [event.data["offset"] for event in await read(1, error.identity)] == [5]
            finally:
                await handlers.close()


async def test_every_change_supports_dry_run_or_refuses_it(tmp_path) -> None:
    async with served(tmp_path) as (_, session):
        paths = (await (await session.get("/openapi.json")).json())["paths"]
        for method, path in ROUTES:
            parameters = paths.get(path, {}).get(method.lower(), {}).get("parameters", ())
            if method == "GET" or any(each["name"] == "dry_run" for each in parameters):
                continue
            url = re.sub(r"{\w+}", "1", path.replace("{rest}", "/s"))
            async with session.request(method, f"{url}?dry_run=true", json={}) as response:
                assert (path, response.status, "dry_run" in await response.text()) == (path, 400, True)
        async with session.post(f"{RECORDS}?dry_run=false&other=1", json=[{}]) as response:
            assert [record["offset"] for record in await response.json()] == [0]


async def test_a_worker_of_connect_refuses_dry_run() -> None:
    handler = AsyncMock()
    response = await problems(make_mocked_request("DELETE", "/connectors/c?dry_run=true"), handler)
    assert (response.status, handler.called) == (400, False)
