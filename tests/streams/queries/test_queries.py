"""Queries return the stores of a running application, and only committed entries."""

import asyncio
import json
import logging
from collections.abc import AsyncIterator, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
import pytest

import ottla.client as ottla
from ottla.client.testing import LocalCluster, cluster
from ottla.common.system import loopback_id
from ottla.streams import App, Count, Max
from ottla.streams.queries.events import _Reader
from ottla.streams.queries.service import OtherWorkers, QueryService, StoreQuery
from ottla.streams.queries.texts import read_key, spans_between
from ottla.streams.registry import announcer
from ottla.streams.registry.entries import RUNNING, TaskEntry, WorkerEntry
from ottla.streams.registry.reader import WorkerRegistry, read_registry
from ottla.streams.state.store import Store, StoreSpec
from tests.client.time_limit import limited
from tests.helpers.polling import until
from tests.streams.queries.serving import until_registered, working

pytestmark = pytest.mark.slow


def spec_of(key: Any) -> StoreSpec:
    return App("a").store("s", key=key, value=int).spec


@pytest.mark.parametrize(
    ("begin", "end", "found"),
    [
        (None, None, [-9, -5, -1, 0, 3, 8]),
        (b"-5", None, [-5, -1, 0, 3, 8]),
        (None, b"3", [-9, -5, -1, 0]),
        (b"-5", b"-1", [-5]),
        (b"0", b"8", [0, 3]),
        (b"8", b"0", []),
    ],
)
def test_ranges_of_numbers_have_their_order(begin: bytes | None, end: bytes | None, found: list[int]) -> None:
    spec = spec_of(int)
    store: Store[int, int] = Store(spec)
    for number in (8, -1, 3, -9, 0, -5):
        store[number] = 1
    store.commit()
    entries = [entry for span in spans_between(spec, begin, end) for entry in store.committed(*span, 100)]
    assert [spec.codecs[0].decode(key) for key, _ in entries] == found


@pytest.mark.parametrize(
    ("kind", "text", "key"),
    [
        (str, "grün/1".encode(), "grün/1"),
        (bytes, b"\xff", b"\xff"),
        (int, b"-5", -5),
        (float, b"1.5", 1.5),
        (dict, b'{"a": 1}', {"a": 1}),
    ],
)
def test_keys_are_read_from_text(kind: type, text: bytes, key: object) -> None:
    spec = spec_of(kind)
    assert spec.codecs[0].decode(read_key(spec.name, spec.key, text)) == key


# --- over HTTP --------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=3) as running:
        yield running


def words() -> App:
    app = App("words")
    words = app.stream("lines", value=str).flat_map(str.split).key_by(str.lower, key=str, value=str)
    words.count("counts").to("word-counts")
    words.map(len).key_by(lambda length: length, key=int, value=int).agg("lengths", n=Count(), most=Max()).to("lengths")
    return app


@limited
async def test_stores_are_shown_over_http(servers: LocalCluster, tmp_path: Path) -> None:
    app = words()
    async with ottla.connect(servers) as client, client.producer(value=str) as producer:
        await client.admin.create_topic("word-counts")
        await producer.send("lines", "To be or not to be")
        async with working(app, servers, tmp_path) as address, aiohttp.ClientSession(address) as session:

            async def get(path: str) -> tuple[int, Any]:
                async with session.get(path) as response:
                    return response.status, json.loads(await response.read())

            async with client.consumer("word-counts") as consumer:
                for _ in range(6):
                    await anext(consumer)
            # A consumer may see a commit before the worker does.
            everything = [{"key": key, "value": count} for key, count in (("be", 2), ("not", 1), ("or", 1), ("to", 2))]
            await until(lambda: get("/v1/stores/counts"), accept=lambda found: found == (200, everything))
            assert await get("/v1/stores/counts/be") == (200, {"key": "be", "value": 2})
            assert await app.get("counts", "be") == 2
            assert await app.get("counts", "nobody") is None
            assert await get("/v1/stores/counts?from=c&to=to&limit=5") == (200, everything[1:3])
            assert await get("/v1/stores/counts?limit=1") == (200, everything[:1])
            for path, status, output in (
                ("/v1/stores/counts/nobody", 404, "the store counts has no key nobody"),
                ("/v1/stores/count/be", 404, "words has no store count that can be queried"),
                ("/v1/stores/counts?limit=0", 400, "limit is '0', not a number from 1 to 10000"),
                ("/v1/stores/counts?form=a", 400, "there is no parameter 'form' here, only from, to, limit"),
                ("/v1/stores/lengths/two", 400, "'two' is no key of the store lengths"),
                ("/v2", 404, "GET /v2: Not Found"),
            ):
                found = await get(path)
                assert found[0] == found[1]["status"] == status
                assert found[1]["detail"] == f"{output}."


@limited
async def test_changes_of_stores_are_events(
    servers: LocalCluster, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    app = App("events")
    app.stream("keys", key=str, value=int).count("seen").to("seen-counts")
    async with ottla.connect(servers) as client, client.producer(key=str, value=int) as producer:
        await client.admin.create_topic("seen-counts")
        await producer.send("keys", 1, key="a")
        async with working(app, servers, tmp_path) as address, aiohttp.ClientSession(address) as session:

            async def events(path: str) -> AsyncIterator[Any]:
                async with session.get(path, headers={"accept": "text/event-stream"}) as response:
                    assert response.headers["X-Accel-Buffering"] == "no", "or nginx holds the events back"
                    async for line in response.content:
                        if line.startswith(b"data: "):
                            yield json.loads(line.removeprefix(b"data: "))

            async with client.consumer("seen-counts") as consumer:
                await anext(consumer)
            await until(lambda: app.get("seen", "a"), "the worker has learnt of its commit")
            of_key = events("/v1/stores/seen/a")
            assert await anext(of_key) == {"key": "a", "value": 1}, "the present value comes first"
            coming = asyncio.ensure_future(anext(events("/v1/stores/seen?from=b")))  # type: ignore[arg-type]
            for key in ("a", "b"):
                await producer.send("keys", 1, key=key)
            assert await anext(of_key) == {"key": "a", "value": 2}
            while not coming.done():  # the stream may have begun after the first change
                await producer.send("keys", 1, key="b")
                await asyncio.wait([coming], timeout=0.1)
            assert coming.result()["key"] == "b"
            await of_key.aclose()  # type: ignore[attr-defined]
            async with client.consumer("seen-counts", key=str, value=int) as consumer:
                await producer.send("keys", 1, key="a")  # the worker notices that the client has left
                while (await anext(consumer))[4:6] != ("a", 3):
                    pass
    assert [record for record in caplog.records if record.levelno >= logging.ERROR] == []


@limited
async def test_a_change_during_the_first_query_is_not_replaced_by_its_result(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def slow_entry(*arguments: Any) -> Any:
        found = await entry(*arguments)
        await producer.send("overtaken-in", 1, key="a")
        [(key, value)] = found.entries
        await until(lambda: dict(taken).get(key, value) != value, "the change has arrived")
        return found

    entry, take, taken = QueryService.entry, _Reader.take, []
    app = App("overtaken")
    app.stream("overtaken-in", key=str, value=int).count("seen")
    async with ottla.connect(servers) as client, client.producer(key=str, value=int) as producer:
        await producer.send("overtaken-in", 1, key="a")
        async with working(app, servers, tmp_path) as address, aiohttp.ClientSession(address) as session:
            await until(lambda: app.get("seen", "a"))
            monkeypatch.setattr(QueryService, "entry", slow_entry)
            monkeypatch.setattr(_Reader, "take", lambda reader, changes: take(reader, changes) or taken.extend(changes))
            async with session.get("/v1/stores/seen/a", headers={"accept": "text/event-stream"}) as response:
                assert await response.content.readline() == b'data: {"key":"a","value":2}\n'


@pytest.mark.parametrize("key", ["changed", "new"])
@limited
async def test_an_event_stream_does_not_begin_with_a_stale_result(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, key: str
) -> None:
    app = App(f"stale-{key}")
    app.table(app.name, key=str, value=int)
    async with ottla.connect(servers) as client, client.producer(key=str, value=int) as producer:
        await producer.send(app.name, 1, key="changed")
        async with working(app, servers, tmp_path) as address, aiohttp.ClientSession(address) as session:
            await until(lambda: app.get(app.name, "changed"))
            stale = await app.query_services[0].entry(app.graph.stores[app.name], key.encode())
            await producer.send(app.name, 2, key=key)
            async with client.consumer(app.graph.stores[app.name].changelog) as consumer:
                while (await anext(consumer)).value != (2).to_bytes(8):
                    pass
            monkeypatch.setattr(QueryService, "entry", lambda *_: asyncio.sleep(0, stale))
            async with session.get(f"/v1/stores/{app.name}/{key}", headers={"accept": "text/event-stream"}) as response:
                assert await response.content.readline() == b'data: {"key":"%s","value":2}\n' % key.encode()


# --- several workers --------------------------------------------------------------------------------------------------


@limited
async def test_any_worker_serves_queries_for_all(
    servers: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(announcer, "LEAVE_S", 60.0)  # so that a stall leaves no entry behind
    app = App("shared")
    app.stream("shared-in", key=str, value=int).count("counts").to("shared-out")
    keys = [f"k{number:02}" for number in range(30)]
    everything = [{"key": key, "value": 1} for key in keys]
    async with ottla.connect(servers) as client, client.producer(key=str, value=int) as producer:
        for key in keys:
            await producer.send("shared-in", 1, key=key)
        ordinary = ottla.partition_for_key(b"elsewhere", 3)
        await producer.send("shared-in", 1, key="elsewhere", partition=(ordinary + 1) % 3)

        async def get(address: str, path: str) -> Any:
            async with aiohttp.request("GET", f"{address}/v1/stores/counts{path}") as response:
                return json.loads(await response.read())

        async with working(app, servers, tmp_path) as second:
            async with working(app, servers, tmp_path) as first:
                entries = await until_registered(client, app, 2, 3)
                assert sorted(len(entry.tasks) for entry in entries) == [1, 2]
                assert {f"http://{entry.address}" for entry in entries} == {first, second}
                group = await client.admin.describe_group(app.name)
                assert {entry.member for entry in entries} == {member.member_id for member in group.members}
                await until(lambda: get(first, "/elsewhere"), accept=lambda found: "value" in found)
                for address in (first, second):
                    while await get(address, "?from=k") != everything:  # the last records may be under way
                        await asyncio.sleep(0.05)
                    assert await get(address, "/k07") == everything[7]
                    assert (await get(address, "/elsewhere"))["value"] == 1, "another partitioner chose the partition"
                    assert await get(address, "?from=k03&limit=2") == everything[3:5]
            assert await get(second, "?from=k") == everything, "the query waits for the partitions of the other worker"
            await until_registered(client, app, 1, 3)
        assert await read_registry(client, app.name) == []


def test_the_newest_entry_of_a_task_counts() -> None:
    """A worker that was killed leaves its entry behind."""
    registry = WorkerRegistry()

    def tell(worker: str, *partitions: int) -> None:
        tasks = tuple(TaskEntry("in", number, RUNNING, 0) for number in partitions)
        entry = WorkerEntry("app", worker, "m", "host", "net", f"{worker}:1", tasks)
        value = msgspec.json.encode(entry)
        registry.take(ottla.ConsumerRecord("app-roster", 0, 0, 0, worker.encode(), value, ()))

    def owners() -> list[str | None]:
        return [entry and entry.worker for entry in map(partial(registry.owner, "in"), range(3))]

    tell("a", 0, 1)
    tell("b", 2)
    assert owners() == ["a", "a", "b"]
    tell("b", 1, 2)
    assert owners() == ["a", "b", "b"]
    tell("a", 0, 1)
    registry.take(ottla.ConsumerRecord("app-roster", 0, 0, 0, b"b", None, ()))
    assert owners() == ["a", "a", None]


def test_a_worker_without_a_port_for_other_machines_is_named() -> None:
    registry = WorkerRegistry()
    tasks = (TaskEntry("in", 0, RUNNING, 0),)
    for address, network in (("127.0.0.1:8088", "another"), (None, loopback_id())):
        entry = WorkerEntry("app", "w", "m", "host-7", network, address, tasks)
        registry.entries[b"w"] = entry
        others = OtherWorkers(registry, None)  # type: ignore[arg-type]
        question = StoreQuery(frozenset({0}), ((b"", None),), 1)
        with pytest.raises(ottla.OttlaError, match="belongs to a worker on host-7, which has no port for other"):
            asyncio.run(others.query("counts", "in", question))
