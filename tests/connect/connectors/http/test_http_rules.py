"""The connectors for HTTP follow its rules: redirects, statuses, Retry-After, paging, headers and signatures."""

import asyncio
import gzip
import hmac
import io
import time
import zlib
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import cramjam
import pytest
from aiohttp import ClientSession

from ottla.client import ConfigError
from ottla.connect import Bad, DestinationError, Record, Waiting
from ottla.connect.connectors.http import HttpPollSource, HttpSink, HttpSource
from ottla.connect.connectors.http.session import retry_after_s
from ottla.connect.connectors.search.sink import SearchSink
from ottla.connect.model import Batch
from ottla.connect.settings import configured
from ottla.connect.tasks.pauses import PAUSES
from ottla.connect.tasks.source.task import SourceTask
from ottla.connect.testing import MemoryOffsetStore, check_sink, check_source, read_source
from tests.client.time_limit import limited
from tests.connect.connectors.http.recording_server import Server, server
from tests.helpers.ports import free_ports

__all__ = ["server"]  # fixtures

SECRETS = {"authorization": "Bearer ${env:TOKEN}", "headers": ["X-Api-Key: ${env:TOKEN}"]}
PAGED = {"items": "items", "cursor": "next"}


@asynccontextmanager
async def opened(kind: Any, **settings: Any) -> AsyncIterator[Any]:
    connector = configured(kind, settings)
    await connector.open()
    try:
        yield connector
    finally:
        await connector.close()


def one(key: bytes | None = b"k", value: bytes | None = b"v") -> Batch:
    return Batch([Record("t", value, key, partition=0, offset=0)])


@pytest.mark.parametrize("status", [301, 302, 303, 304, 401, 405, 410, 415])
async def test_a_redirect_or_a_wrong_setting_holds_the_sink(server: Server, status: int) -> None:
    server.responses["/in"] = status, {"Location": "/login"}
    async with opened(HttpSink, url=f"{server.origin}/in") as sink:
        with pytest.raises(DestinationError, match=str(status)):
            await sink.write(one())
    assert server.requests == [("POST", "/in", b"v")]


async def test_a_record_follows_a_redirect_only_with_its_body_and_within_the_origin(server: Server) -> None:
    server.responses["/in"] = 308, {"Location": "/new"}
    async with opened(HttpSink, url=f"{server.origin}/in", **SECRETS) as sink:
        await sink.write(one())
        assert server.requests[-1] == ("POST", "/new", b"v")
        assert server.headers[-1]["X-Api-Key"] == "s3cr3t-t0ken"
        for target in (f"{server.other}/other", "/in"):
            server.responses["/in"] = 307, {"Location": target}
            with pytest.raises(DestinationError, match="is not followed"):
                await sink.write(one())
    assert {path for _, path, _ in server.requests} == {"/in", "/new"}


async def test_a_key_is_one_path_segment(server: Server) -> None:
    async with opened(HttpSink, url=f"{server.origin}/users/{{key}}") as sink:
        for key in (None, b"", b".", b"..", b"../a", b"a/./b", b"a/..", b"//"):
            with pytest.raises(Bad):
                await sink.write(one(key, None))
        for key in (b"..a/b?c#d", b"%2e%2e", b"\xff"):
            await sink.write(one(key, None))
    assert [path for _, path, _ in server.requests] == ["/users/..a%2Fb%3Fc%23d", "/users/%252e%252e", "/users/%FF"]


async def test_retry_after_outlasts_a_restart_which_repeats_nothing(server: Server) -> None:
    server.responses["/b"] = 429, {"Retry-After": "120"}
    batch = Batch([Record("t", b"v", key, partition=0, offset=n) for n, key in enumerate((b"a", b"b"))])
    settings = {"url": f"{server.origin}/{{key}}", "concurrency": 1}
    for _ in range(2):
        async with opened(HttpSink, **settings) as sink:
            with pytest.raises(DestinationError, match="Retry-After"):
                await sink.write(batch)
    server.responses.clear()
    PAUSES["", settings["url"]].until_s -= 120
    async with opened(HttpSink, **settings) as sink:
        await sink.write(batch)
    assert [path for _, path, _ in server.requests] == ["/a", "/b", "/b"]


def test_retry_after_is_a_number_or_a_date() -> None:
    now = {"Date": "Mon, 05 Jan 2026 10:00:00 GMT"}
    texts = ("7", "Mon, 05 Jan 2026 10:02:00 GMT", "Mon Jan  5 10:00:09 2026", "soon", "-1", "9" * 400)
    assert [retry_after_s(now | {"Retry-After": text}) for text in texts] == [7, 120, 9, 0, 0, 86_400]


@limited
async def test_a_server_that_refuses_for_a_while_gets_everything(server: Server) -> None:
    @asynccontextmanager
    async def fault() -> AsyncIterator[None]:
        server.responses["/in"] = 503, {}
        yield
        server.responses.clear()
        server.requests.clear()

    async def read() -> set[bytes]:
        found, server.requests = {body for _, _, body in server.requests}, []
        return found

    records = [Record("t", b"a"), Record("t", None, b"k"), Record("t"), Record("t", b"b", b"k")]
    settings = {"url": f"{server.origin}/in"}
    found = await check_sink(lambda: configured(HttpSink, settings), records, read, every=30, fault=fault)
    assert found == {b"a", b"", b"b"}


async def poll(url: str, offset_store: MemoryOffsetStore | None = None, **settings: Any) -> list[bytes | None]:
    source = configured(HttpPollSource, {"url": url, "topic": "t", "every_s": 0} | settings)
    return [value for _, _, value in await read_source(source, offset_store)]


@pytest.mark.parametrize("end", [{"next": None}, {"next": ""}, {"next": "c"}, {"next": False}, {"next": "b"}, {}])
@limited
async def test_the_last_page_is_written_once_and_may_grow(server: Server, end: dict[str, Any]) -> None:
    server.responses = {
        "/?at=": {"items": [1, 2], "next": "b"},
        "/?at=b": {"items": [], "next": "c"},
        "/?at=c": {"items": [3]} | end,
        "/?at=d": {"items": [5]},
    }
    url, offset_store = f"{server.origin}/?at={{cursor}}", MemoryOffsetStore()
    assert await poll(url, offset_store, **PAGED) == [b"1", b"2", b"3"]
    server.responses["/?at=c"] = {"items": [3, 3]} | end
    assert await poll(url, offset_store, **PAGED) == [b"1", b"2", b"3", b"3"]
    server.responses["/?at=c"] = {"items": [3, 3, 4], "next": "d"}
    assert await poll(url, offset_store, **PAGED) == [b"1", b"2", b"3", b"3", b"4", b"5"]


@limited
async def test_a_page_that_includes_its_cursor_repeats_no_item(server: Server) -> None:
    a, b, c = ({"id": name, "at": at} for name, at in (("a", 1), ("b", 2), ("c", 2)))
    server.responses = {"/?since=": [a, b], "/?since=2": [b, c]}
    settings = {"url": f"{server.origin}/?since={{cursor}}", "topic": "t", "cursor": "-1.at", "key": "id", "every_s": 0}
    found = await check_source(lambda: configured(HttpPollSource, settings), every=30)
    assert [key for _, key, _ in found] == [b"a", b"b", b"c"]


async def test_a_position_that_is_a_cursor_alone_continues(server: Server) -> None:
    server.responses["/?from=2"] = [{"id": 2}, {"id": 3}]
    server.responses["/?from=3"] = [{"id": 3}]
    settings = {"url": f"{server.origin}/?from={{cursor}}", "topic": "t", "cursor": "-1.id", "key": "id"}
    async with opened(HttpPollSource, **settings) as source:
        assert [record.key async for records in source.read("", "2") for record in records] == ["3"]


@limited
async def test_next_urls_are_followed_and_other_origins_get_no_secrets(server: Server) -> None:
    server.responses = {
        "/a?key=s3cr3t-t0ken": {"items": [1], "next": "b?key=s3cr3t-t0ken"},
        "/b?key=s3cr3t-t0ken": (302, {"Location": f"{server.other}/c"}),
        "/c": {"items": [2], "next": "/d?at=%2F"},
        "/d?at=%2F": {"items": [3], "next": f"{server.origin}/e?key=s3cr3t-t0ken"},
        "/e?key=s3cr3t-t0ken": {"items": [4], "next": None},
    }
    offset_store = MemoryOffsetStore()
    found = await poll(f"{server.origin}/a?key=${{env:TOKEN}}", offset_store, items="items", next_url="next", **SECRETS)
    assert found == [b"1", b"2", b"3", b"4"]
    assert b"s3cr3t" not in b"".join(offset_store.stored.values())
    for headers in server.headers:
        is_own = server.origin.endswith(headers["Host"])
        assert ("Authorization" in headers, "X-Api-Key" in headers) == (is_own, is_own)


@limited
async def test_the_link_header_names_the_next_page(server: Server) -> None:
    server.responses = {"/a": (200, {"Link": '</z>; rel="prev", </b?x=1,2>; rel="next last"'}), "/b?x=1,2": [2]}
    assert await poll(f"{server.origin}/a", link_header=True) == [b"1", b"2"]


@limited
async def test_items_keep_their_digits_and_null_is_a_dead_letter(server: Server) -> None:
    item = b'{"a":1234567890123456.78,"b":19.90,"c":123456789012345678901234567890,"d":0.5}'
    server.responses["/"] = b"[%s,null]" % item
    assert await poll(f"{server.origin}/") == [item, b"the item is null, and would be a tombstone"]


@limited
async def test_wrong_items_are_named(server: Server) -> None:
    server.responses["/"] = {"data": {"orders": [1]}}
    with pytest.raises(RuntimeError, match=r"has a list at 'data\.orders'"):
        await poll(f"{server.origin}/", items="orders")


async def test_the_source_waits_for_retry_after(server: Server) -> None:
    server.responses["/"] = 429, {"Retry-After": "120"}
    async with opened(HttpPollSource, url=f"{server.origin}/", topic="t") as source:
        with pytest.raises(ConnectionError):
            await anext(source.read("", None))
    async with opened(HttpPollSource, url=f"{server.origin}/", topic="t") as source:
        items = source.read("", None)
        assert isinstance(await anext(items), Waiting)
        await items.aclose()


@asynccontextmanager
async def webhook(**settings: Any) -> AsyncIterator[tuple[Any, MemoryOffsetStore]]:
    address, offset_store = f"127.0.0.1:{free_ports(1)[0]}", MemoryOffsetStore()
    source: Any = configured(HttpSource, {"topic": "t", "listen": address} | settings)
    task = asyncio.create_task(SourceTask(source, offset_store, lambda *_: None, quiet_commit_s=0).run())

    async def post(body: bytes, header: bytes = b"X-A: b", path: bytes = b"/") -> int:
        if len(body) > 10_000:
            async with ClientSession() as client, client.post(f"http://{address}/", data=io.BytesIO(body)) as response:
                return response.status
        reader, writer = await asyncio.open_connection(*address.split(":"))
        writer.write(b"POST %s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n" % (path, len(body)))
        writer.write(b"%s\r\n\r\n%s" % (header, body))
        status = int((await reader.readline()).split()[1])
        writer.close()
        await writer.wait_closed()
        return status

    try:
        while not getattr(source, "_is_reading", False):
            await asyncio.sleep(0.001)
        yield post, offset_store
    finally:
        task.cancel()
        await asyncio.wait([task])


@limited
async def test_a_webhook_is_stored_whole_and_without_credentials() -> None:
    async with webhook(headers=["Webhook-Id"]) as (post, offset_store):
        assert await post(b"x" * 1_048_570) == 413
        headers = b"X-Author: Jos\xe9\r\nX-Api-Key: a\r\nX-Gitlab-Token: a\r\nX-Event-Key: b\r\nWebhook-Id: c"
        assert await post(b"a", headers) == 204
    assert [record.headers for record in offset_store.records] == [
        (("x-author", b"Jos\xe9"), ("x-event-key", b"b"), ("webhook-id", b"c"))
    ]


@limited
async def test_webhooks_need_their_signature(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KEY", "k3y-k3y")

    def signed(data: bytes) -> bytes:
        return hmac.new(b"k3y-k3y", data, "sha256").hexdigest().encode()

    def stripe(age_s: int) -> bytes:
        sent = int(time.time()) - age_s
        return b"Stripe-Signature: t=%d,v1=00,v1=%s" % (sent, signed(b"%d.a" % sent))

    async with webhook(signature="github", signing_secret="${env:KEY}") as (post, offset_store):
        good = b"X-Hub-Signature-256: sha256=" + signed(b"a")
        statuses = [await post(b"a", good), await post(b"b", good), await post(b"a"), await post(b"a", good + b"\xe9")]
        assert (statuses, len(offset_store.records)) == ([204, 401, 401, 401], 1)
    async with webhook(signature="stripe", signing_secret="${env:KEY}") as (post, offset_store):
        statuses = [await post(b"a", stripe(0)), await post(b"b", stripe(0)), await post(b"a", stripe(1000))]
        assert (statuses, await post(b"a"), len(offset_store.records)) == ([204, 401, 401], 401, 1)


@pytest.mark.parametrize(
    ("kind", "settings", "message"),
    [
        (HttpSource, {"topic": "t", "signature": "github"}, "need each other"),
        (HttpSink, {"url": "http://{key}/"}, "choose the server"),
        (HttpSink, {"url": "http://127.0.0.1/", "headers": ["A: b\r\nC: d"]}, "not one line"),
        (HttpPollSource, {"topic": "t", "url": "http://127.0.0.1/", "next_url": "a", "link_header": True}, "exclude"),
    ],
)
async def test_wrong_settings_are_named(kind: Any, settings: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        await configured(kind, settings).open()


async def test_urls_keep_their_encoding(server: Server) -> None:
    async with opened(HttpSink, url=f"{server.origin}/x/../é/{{key}}?k={{key}}&sig=%2F%3A&p=5%") as sink:
        await sink.write(one(b"a;b/c"))
    assert server.requests[0][1] == "/%C3%A9/a%3Bb%2Fc?k=a%3Bb%2Fc&sig=%2F%3A&p=5%25"
    server.responses = {"/": {"items": [1], "next": "a;b"}, "/a%3Bb": {"items": [2]}}
    assert await poll(f"{server.origin}/{{cursor}}", **PAGED) == [b"1", b"2"]


async def test_a_link_keeps_its_encoding_beside_a_secret(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TOKEN", "s3cr3t+t0/ken")
    server.responses = {
        "/a?key=s3cr3t+t0/ken": (200, {"Link": "</b?key=s3cr3t%2Bt0%2Fken&t=%2F%3A%20>; rel=next"}),
        "/b?t=%2F%3A%20&key=s3cr3t+t0/ken": [2],
    }
    offset_store = MemoryOffsetStore()
    assert await poll(f"{server.origin}/a?key=${{env:TOKEN}}", offset_store, link_header=True) == [b"1", b"2"]
    assert b"s3cr3t" not in b"".join(offset_store.stored.values())


@pytest.mark.parametrize(
    "link",
    [
        "</b>; REL=NEXT",
        '</z>; rel=next; anchor="/other", </z>; rel=next; anchor="#part", </b>; anchor="/a"; rel=next',
        '</z>; title="a\\", </z>; rel=next"; rel=prev; rel=next, </b>; crossorigin; rel = "next"',
        f"</b>; title={'x' * 9000}; rel=next",
    ],
    ids=["case", "anchor", "quotes", "long"],
)
async def test_links_are_parsed_by_their_grammar(server: Server, link: str) -> None:
    server.responses = {"/a": (200, {"Link": link}), "/b": [2]}
    assert await poll(f"{server.origin}/a", link_header=True) == [b"1", b"2"]


@pytest.mark.parametrize(("first", "second"), [("/a", None), ("/b", "/b#top"), ("/b", "/a")])
async def test_a_link_to_a_page_that_was_read_repeats_nothing(server: Server, first: str, second: str | None) -> None:
    server.responses = {"/a": {"v": [1], "@odata.nextLink": first}, "/b": {"v": [2], "@odata.nextLink": second}}
    offset_store = MemoryOffsetStore()
    for _ in range(2):
        found = await poll(f"{server.origin}/a", offset_store, items="v", next_url="@odata.nextLink")
        assert found == ([b"1", b"2"] if second else [b"1"])


@pytest.mark.parametrize(
    ("response", "settings", "message"),
    [
        ((200, {"Link": '/b; rel="next"'}), {"link_header": True}, "not of the form"),
        ({"next": {"href": "/b"}}, {"next_url": "next"}, "has no text"),
        ((206, {}), {}, "206"),
    ],
)
async def test_an_unusable_page_is_not_the_last_one(server: Server, response: Any, settings: Any, message: str) -> None:
    server.responses["/a"] = response
    with pytest.raises(RuntimeError, match=message):
        await poll(f"{server.origin}/a", **settings)


@pytest.mark.parametrize("encoding", ["latin-1", "utf-8"])
async def test_a_declared_charset_counts_after_utf8(server: Server, encoding: str) -> None:
    server.responses["/"] = 200, {"Content-Type": "application/json; charset=iso-8859-1"}, '["é"]'.encode(encoding)
    assert await poll(f"{server.origin}/") == ["é".encode()]


async def test_a_redirect_waits_for_retry_after(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    pauses = []

    async def sleep(seconds: float) -> None:
        pauses.append((seconds, len(server.requests)))

    monkeypatch.setattr("ottla.connect.connectors.http.session.asyncio", SimpleNamespace(sleep=sleep))
    server.responses["/in"] = 307, {"Location": "/new", "Retry-After": "120"}
    async with opened(HttpSink, url=f"{server.origin}/in") as sink:
        await sink.write(one())
    assert (pauses, len(server.requests)) == ([(120, 1)], 2)


@pytest.mark.parametrize(
    ("response", "error"),
    [((409, {"Retry-After": "120"}), DestinationError), ((409, {}), Bad), ((423, {}), RuntimeError)],
)
async def test_a_temporary_conflict_makes_no_dead_letter(server: Server, response: Any, error: Any) -> None:
    server.responses["/in"] = response
    async with opened(HttpSink, url=f"{server.origin}/in") as sink:
        with pytest.raises(error):
            await sink.write(one())


@pytest.mark.parametrize(
    ("coding", "compress"),
    [
        (b"gzip", gzip.compress),
        (b"X-Gzip", lambda data: gzip.compress(data[:9]) + gzip.compress(data[9:])),
        (b"deflate", zlib.compress),
        (b"deflate", lambda data: zlib.compress(data, wbits=-15)),
        (b"br", lambda data: bytes(cramjam.brotli.compress(data, level=1))),
        (b"zstd", lambda data: bytes(cramjam.zstd.compress(data))),
    ],
)
@limited
async def test_a_compressed_webhook_is_stored_whole_or_refused(coding: bytes, compress: Any) -> None:
    content = bytes(range(256))
    bodies = compress(content)[:-12], b"junk", compress(bytes(2 << 20)), compress(content)
    async with webhook() as (post, offset_store):
        assert [await post(body, b"Content-Encoding: " + coding) for body in bodies] == [400, 400, 413, 204]
    assert [(record.value, record.headers) for record in offset_store.records] == [(content, ())]


@limited
async def test_a_webhook_keeps_an_unknown_coding_and_the_named_parameters(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KEY", "k3y-k3y")
    async with webhook(query=["event"], token="${env:KEY}") as (post, offset_store):
        headers = b"Content-Encoding: snappy\r\nAuthorization: bearer k3y-k3y"
        assert await post(b"a", headers, b"/?event=a+%E9&code=1") == 204
    assert offset_store.records[0].headers == (("query.event", b"a \xe9"), ("content-encoding", b"snappy"))


@limited
async def test_a_query_that_is_not_stored_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    async with webhook() as (post, _):
        assert [await post(b"a", path=b"/?event=paid") for _ in range(2)] == [204, 204]
    assert caplog.text.count("query of a request is not stored") == 1


async def test_an_item_with_a_lone_surrogate_or_nan_is_a_dead_letter(server: Server) -> None:
    invalid = [rb'{"id":"\ud83d","\udc00":[19.90,"a\\"]}', b'{"id":2,"n":NaN}', b'{"id":3,"n":-Infinity}']
    server.responses["/?p="] = b'{"items":[%b,{"id":4,"n":1.10}]}' % b",".join(invalid)
    async with opened(HttpPollSource, url=f"{server.origin}/?p={{cursor}}", topic="t", key="id", **PAGED) as source:
        ((*dead_letters, record),) = [item async for item in source._pages(None)]
        assert [dead_letter.record.value for dead_letter in dead_letters] == invalid
        assert (dead_letters[0].record.key, record.key, str(record.value["n"])) == (rb"\ud83d", "4", "1.10")
        assert [item async for item in source._pages(record.position)] == []
        server.responses["/?p="] = rb'{"items":[],"next":"\ud83d"}'
        with pytest.raises(RuntimeError, match="lone surrogate"):
            await anext(source._pages(None))


@limited
async def test_a_webhook_may_have_a_lone_surrogate_outside_its_key() -> None:
    bodies = rb'{"id":1,"text":"\ud83d"}', rb'{"id":"\ud83d"}', b'{"id":1,"n":NaN}'
    async with webhook(key="id") as (post, offset_store):
        assert [await post(body) for body in bodies] == [204, 400, 400]
    assert [record.value for record in offset_store.records] == [bodies[0]]


async def test_a_placeholder_without_effect_is_refused(server: Server) -> None:
    with pytest.raises(ConfigError, match="after #"):
        await configured(HttpSink, {"url": f"{server.origin}/users#{{key}}"}).open()
    with pytest.raises(ConfigError, match=r"unknown placeholder \{Key\}"):
        await configured(HttpSink, {"url": f"{server.origin}/{{topic}}/{{Key}}/{{key}}"}).open()


@pytest.mark.parametrize(
    ("title", "kind"),
    [
        ("The plain HTTP request was sent to HTTPS port", DestinationError),
        ("Request Header Or Cookie Too Large", DestinationError),
        ("Bad Request", Bad),
    ],
)
async def test_a_400_of_nginx_for_a_setting_holds_the_sink(server: Server, title: str, kind: type[Exception]) -> None:
    server.responses["/in"] = 400, {}, f"<html>\r\n<head><title>400 {title}</title></head>\r\n<body>".encode()
    async with opened(HttpSink, url=f"{server.origin}/in") as sink:
        with pytest.raises(kind, match=rf"\A.*{title}.*\Z"):
            await sink.write(one())


@limited
async def test_paging_without_items_logs_that_a_page_is_one_record(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    server.responses = {"/a": {"data": {"orders": [1, 2]}, "next": None}}
    assert len(await poll(f"{server.origin}/a", MemoryOffsetStore(), next_url="next")) == 1
    assert "set items = 'data.orders'" in caplog.text


@pytest.mark.parametrize(
    ("login", "sent"),
    [("u:Sx9%C3%A9", "u:Sx9é".encode()), ("é:%E2%82%AC%2F%25", "é:€/%".encode()), ("u:%E9", b"u:\xe9"), (":p", b":p")],
)
@limited
async def test_the_login_of_a_url_is_sent_as_the_bytes_that_it_encodes(server: Server, login: str, sent: bytes) -> None:
    url, batch = server.origin.replace("//", f"//{login}@"), Batch([Record("t", value=b"{}", partition=0, offset=0)])
    server.responses = {
        "/a": (307, {"Location": f"{server.origin}/b"}),
        "/away": (302, {"Location": f"{server.other}/b"}),
        "/_bulk": {"items": [{"index": {"status": 201}}]},
    }
    async with opened(HttpSink, url=f"{url}/a") as sink:
        await sink.write(batch)
    async with opened(SearchSink, url=url) as sink:
        await sink.write(batch)
    async with opened(HttpPollSource, url=f"{url}/away", topic="t") as source:
        await source._fetch(source._url_of(""))
    expected = f"Basic {b64encode(sent).decode()}"
    assert [headers.get("Authorization") for headers in server.headers] == [*[expected] * 4, None]
