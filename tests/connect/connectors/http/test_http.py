"""HTTP: requests that become records, answers that become records, and records that become requests."""

import asyncio
import io
from collections import defaultdict
from collections.abc import AsyncIterator
from http import HTTPStatus
from typing import Any

import pytest
from aiohttp import ClientSession, web

from ottla.client import ConfigError
from ottla.connect import Record
from ottla.connect.connectors.http import HttpPollSource, HttpSink, HttpSource
from ottla.connect.connectors.http.fields import find
from ottla.connect.model import Batch
from ottla.connect.settings import configured
from ottla.connect.tasks.sink.bisect_batch import write_bisecting
from ottla.connect.tasks.source.task import SourceTask
from ottla.connect.testing import MemoryOffsetStore, check_sink, check_source
from tests.client.time_limit import limited
from tests.helpers.ports import free_ports


class Site:
    """A web server that answers with ``status``, and remembers the requests."""

    def __init__(self) -> None:
        self.requests: list[tuple[str, str, str]] = []
        self.by_identity: dict[str, str] = {}
        self.statuses: defaultdict[str, int] = defaultdict(lambda: 200)

    async def take(self, request: web.Request) -> web.Response:
        body = await request.text()
        self.requests.append((request.method, request.path, body))
        status = self.statuses[body]
        if status == 200:
            self.by_identity[request.headers["Idempotency-Key"]] = body
        return web.Response(status=status, text="no")

    async def orders(self, request: web.Request) -> web.Response:
        after = int(request.query["after"] or 0)
        found = [{"id": number, "n": "é"} for number in range(after + 1, min(after + 3, 6))]
        return web.json_response({"data": {"orders": found}})


@pytest.fixture
async def site() -> AsyncIterator[tuple[str, Site]]:
    made, application = Site(), web.Application()
    application.router.add_get("/orders", made.orders)
    application.router.add_route("*", "/{rest:.*}", made.take)
    runner = web.AppRunner(application)
    await runner.setup()
    port = free_ports(1)[0]
    await web.TCPSite(runner, "127.0.0.1", port).start()
    yield f"http://127.0.0.1:{port}", made
    await runner.cleanup()


@limited
async def test_a_request_gets_its_response_once_its_record_is_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOOK", "t0ken")
    address = f"127.0.0.1:{free_ports(1)[0]}"
    settings = {"topic": "hooks", "listen": address, "path": "/in", "key": "order.id", "token": "${env:HOOK}"}
    offset_store = MemoryOffsetStore()
    source = configured(HttpSource, settings)
    assert isinstance(source, HttpSource)
    reading = SourceTask(source, offset_store, lambda *_: None, quiet_commit_s=0)
    task = asyncio.create_task(reading.run())
    async with ClientSession(headers={"Authorization": "Bearer t0ken", "X-Kind": "a"}) as client:

        async def post(body: str, **more: Any) -> int:
            async with client.post(f"http://{address}/in", data=io.BytesIO(body.encode()), **more) as response:
                return response.status

        while True:
            try:
                status = await post('{"order": {"id": 7}}')
            except OSError:  # it does not listen yet
                await asyncio.sleep(0.01)
            else:
                if status != 503:
                    break
        assert status == 204
        assert offset_store.seen == [("hooks", b"7", b'{"order": {"id": 7}}')]
        assert dict(offset_store.records[0].headers)["x-kind"] == b"a"
        assert await asyncio.gather(*(post(f'{{"order": {{"id": "{n}"}}}}') for n in range(50))) == [204] * 50
        assert sorted(int(key or b"") for _, key, _ in offset_store.seen[1:]) == list(range(50))
        with monkeypatch.context() as full:
            full.setattr("ottla.connect.connectors.http.webhook.BUFFER_BYTES", 1)
            assert await post('{"order": {"id": 8}}') == 204, "stored records take no room"
            full.setattr("ottla.connect.connectors.http.webhook.BUFFER_BYTES", 0)
            assert await post('{"order": {"id": 8}}') == 503
        assert reading.is_idle
        assert await post('{"order": {"id": 8}}', headers={"Authorization": "Bearer no"}) == 401
        assert await post('{"order": {}}') == 400
        assert await post("no json") == 400
        assert await post('{"x":"' + "x" * 1_100_000 + '"}') == 413
        assert len(offset_store.seen) == 52

        class Broken(MemoryOffsetStore):
            def begin(self) -> Any:
                raise ConnectionError("the cluster is away")

        task.cancel()
        await asyncio.wait([task])
        task = asyncio.create_task(SourceTask(source, Broken(), lambda *_: None, quiet_commit_s=0).run())
        while not source._is_reading:
            await asyncio.sleep(0.01)
        assert await post('{"order": {"id": 9}}') == 503, "the client has to send it again"
        with pytest.raises(ConnectionError):
            await task


@limited
async def test_pages_of_a_url_are_read_once(site: tuple[str, Site]) -> None:
    url = f"{site[0]}/orders?after={{cursor}}"
    settings = {"url": url, "topic": "t", "items": "data.orders", "cursor": "data.orders.-1.id", "key": "id"}
    found = await check_source(lambda: configured(HttpPollSource, settings | {"every_s": 0}), every=20)
    assert found == [("t", b"%d" % n, f'{{"id":{n},"n":"é"}}'.encode()) for n in range(1, 6)]


@limited
async def test_a_response_without_a_cursor_is_written_when_it_changes(site: tuple[str, Site]) -> None:
    settings = {"url": f"{site[0]}/orders?after=0", "topic": "t", "items": "data.orders", "every_s": 0}
    assert len(await check_source(lambda: configured(HttpPollSource, settings), every=20)) == 2


@limited
async def test_a_killed_sink_sends_everything(site: tuple[str, Site]) -> None:
    url, server = site

    async def read() -> dict[str, str]:
        found, server.by_identity = server.by_identity, {}
        return found

    records = [Record("a/b", f"v{number}", f"k{number % 2}") for number in range(5)]
    found = await check_sink(lambda: configured(HttpSink, {"url": f"{url}/in"}), records, read, every=5)
    assert {key.rpartition("-")[0]: value for key, value in found.items()} == {
        f"a/b-0-{number}": f"v{number}" for number in range(5)
    }


@limited
async def test_statuses_decide_what_becomes_of_a_record(site: tuple[str, Site]) -> None:
    url, server = site
    sink = configured(HttpSink, {"url": f"{url}/{{topic}}/{{key}}", "method": "PUT"})
    assert isinstance(sink, HttpSink)
    await sink.open()
    records = [Record("t", b"v%d" % number, b"k/%d" % number, partition=0, offset=number) for number in range(4)]
    records.append(Record("t", None, b"k/0", partition=0, offset=4))
    try:
        server.statuses["v1"] = 422
        outcome = await write_bisecting(sink.write, Batch(records))  # type: ignore[arg-type]
        assert (outcome.done, outcome.error) == (5, None)
        assert [str(bad) for bad in outcome.bad] == [f"127.0.0.1/t/k/1 returned 422 {HTTPStatus(422).phrase}: no"]
        assert sorted(server.requests) == [
            ("DELETE", "/t/k/0", ""),
            ("PUT", "/t/k/0", "v0"),
            ("PUT", "/t/k/1", "v1"),
            ("PUT", "/t/k/1", "v1"),
            ("PUT", "/t/k/2", "v2"),
            ("PUT", "/t/k/3", "v3"),
        ], "only the bad one was sent again"
        server.statuses = defaultdict(lambda: 503)
        outcome = await write_bisecting(sink.write, Batch(records[:3]))  # type: ignore[arg-type]
        assert (outcome.done, outcome.bad) == (0, [])
    finally:
        await sink.close()


def test_paths_lead_through_lists_and_objects() -> None:
    document = {"a": [{"b": 1}, {"b": [2, 3]}]}
    assert [find(document, path) for path in ("a.0.b", "a.-1.b.1", "a.2", "a.x", "b.c", "a.-3")] == [1, 3, *[None] * 4]
    assert find(document, "") is document


@pytest.mark.parametrize(
    ("kind", "settings", "message"),
    [
        (HttpSource, {"topic": "t", "listen": "0.0.0.0:80"}, "any client that reaches"),
        (HttpSource, {"topic": "t", "listen": "80"}, "listen is '80'"),
        (HttpSource, {"topic": "t", "path": "in"}, "path is 'in'"),
        (HttpSink, {"url": "localhost"}, "url is not the address of a web server"),
        (HttpPollSource, {"topic": "t", "url": "http://127.0.0.1/{cursor}"}, "need each other"),
    ],
)
async def test_wrong_settings_are_named(kind: Any, settings: dict[str, str], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        await configured(kind, settings).open()
