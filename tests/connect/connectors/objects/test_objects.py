"""The connectors for objects of S3, with a server that speaks its protocol."""

import asyncio
import base64
import gzip
import hmac
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from email.utils import formatdate
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer

from ottla.client import ConfigError
from ottla.connect import Bad, DestinationError, Record
from ottla.connect.checkpoints import LOST
from ottla.connect.model import Batch, Origin
from ottla.connect.settings import configured
from ottla.connect.testing import check_sink
from tests.client.time_limit import limited
from tests.connect.connectors.objects.object_store import LOGIN, endpoint, objects, settings, store
from tests.connect.contract.services import Services
from tests.connect.driven import Driven
from tests.connect.servers import AZURITE_KEY, azurite
from tests.helpers.ports import free_ports

pytest.importorskip("obstore", reason="obstore is not installed")

from ottla.connect.connectors.objects import ObjectSink

pytestmark = pytest.mark.slow

__all__ = ["endpoint", "settings", "store"]  # fixtures

DAY_MS = 86_400_000


# Only the tier limits this test, because a slower machine interrupts the write at more points.
@pytest.mark.nightly
async def test_a_killed_sink_writes_each_record_once(store: Any, settings: dict[str, Any]) -> None:
    async def read() -> dict[str, list[bytes]]:
        lines: dict[str, list[bytes]] = {}
        for name, data in sorted((await objects(store)).items()):
            lines.setdefault(name.rpartition("/")[0], []).extend(data.splitlines())
        return lines

    records = [Record("a/b", {"n": number}, partition=number % 2) for number in range(4)]
    found = await check_sink(lambda: configured(ObjectSink, settings), records, read, every=40)
    assert found == {f"all/a%2Fb/{p}": [b'{"n":%d}' % n for n in range(p, 4, 2)] for p in (0, 1)}


@limited
async def test_an_object_that_exists_is_taken_as_it_is(store: Any, settings: dict[str, Any]) -> None:
    named = settings | {"name": "{date}/{topic}-{partition}-{offset}.jsonl.gz"}
    records = [Record("t", b"%d" % n, timestamp_ms=DAY_MS + n, partition=0, offset=n + 5) for n in range(6)]
    sinks = [await opened(named), await opened(named)]
    assert (sinks[0].batch_records, sinks[0].batch_s, sinks[0].batch_bytes) == (100_000, 60, 64_000_000)
    assert await sinks[0].write(Batch(records[:4])) == {("t", 0): 9}
    assert await sinks[1].write(Batch(records[:2])) == {("t", 0): 9}, "what a crash has left is further"
    assert await sinks[1].write(Batch(records[2:])) == {("t", 0): 11}
    found = {name: gzip.decompress(data) for name, data in (await objects(store)).items()}
    first, second = f"all/1970-01-02/t-0-{5:019}.jsonl.gz", f"all/1970-01-02/t-0-{9:019}.jsonl.gz"
    assert found == {first: b"0\n1\n2\n3\n", second: b"4\n5\n"}


@limited
async def test_a_store_that_limits_the_writes_to_a_name_gets_all_records(store, settings, monkeypatch) -> None:
    """Google Cloud Storage and R2 answer a second write within a second with 429. Here a second is a sleep."""
    recent, sleeps = set[str](), list[float]()

    async def sleep(seconds: float) -> None:
        sleeps.append(seconds)
        recent.clear()

    async def forward(request: web.Request) -> web.Response:
        body = await request.read()
        if request.method == "PUT":
            if request.path in recent:
                return web.Response(status=429, text="<Error><Code>SlowDown</Code></Error>")
            recent.add(request.path)
        url = settings["endpoint"] + request.raw_path
        async with session.request(request.method, url, data=body or None, headers=request.headers) as response:
            return web.Response(status=response.status, body=await response.read(), headers=response.headers)

    monkeypatch.setattr("ottla.connect.connectors.objects.folder.asyncio", SimpleNamespace(sleep=sleep))
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", forward)
    async with ClientSession() as session, TestServer(app) as server:
        sink = await opened(settings | {"endpoint": f"http://127.0.0.1:{server.port}"})
        await sink.write(Batch([Record("t", b"%d" % n, partition=n, offset=0) for n in range(5)]))
    assert sorted((await objects(store)).values()) == [b"%d\n" % n for n in range(5)]
    assert sleeps == [1.0, 1.0], "one for the probe of the permissions, and one for all partitions of the batch"


async def opened(settings: dict[str, Any]) -> Any:
    sink = configured(ObjectSink, settings)
    await sink.open()
    return Driven(sink)


def of_days(*days: int) -> list[Record]:
    return [Record("t", b"%d" % n, timestamp_ms=day * DAY_MS, partition=0, offset=n) for n, day in enumerate(days)]


@limited
async def test_two_processes_cut_objects_at_midnight(store: Any, settings: dict[str, Any]) -> None:
    named = settings | {"name": "{date}/{topic}-{partition}-{offset}"}
    records = of_days(0, 0, 1, 0, 2, 1)
    first, second = await opened(named), await opened(named)
    await first.write(Batch(records[:3]))
    await asyncio.gather(first.write(Batch(records[3:])), second.write(Batch(records)), return_exceptions=True)
    assert await second.write(Batch(records)) == {("t", 0): 6}
    found = {(name[4:14], int(name[-19:])): data for name, data in (await objects(store)).items()}
    assert found == {
        ("1970-01-01", 0): b"0\n1\n",
        ("1970-01-02", 2): b"2\n",
        ("1970-01-01", 3): b"3\n",
        ("1970-01-03", 4): b"4\n",
        ("1970-01-02", 5): b"5\n",
    }
    for record in (Record("t", b"", timestamp_ms=2**62, offset=9), Record("..", b"", offset=9)):
        with pytest.raises(Bad):
            await first.sink.write(Batch([record]))


@pytest.mark.nightly
@limited
async def test_a_store_that_refuses_for_a_while_gets_each_day_once(store: Any, settings: dict[str, Any]) -> None:
    @asynccontextmanager
    async def fault() -> AsyncIterator[None]:
        store.delete_bucket(Bucket="archive")
        yield
        store.create_bucket(Bucket="archive")

    async def read() -> list[tuple[str, bytes]]:
        return sorted((name[12:14], line) for name, data in (await objects(store)).items() for line in data.split())

    named = settings | {"name": "{date}/{topic}-{partition}-{offset}"}
    found = await check_sink(lambda: configured(ObjectSink, named), of_days(0, 1, 1, 2), read, every=40, fault=fault)
    assert found == [("01", b"0"), ("02", b"1"), ("02", b"2"), ("03", b"3")]


async def test_records_without_key_or_value_have_a_line(store: Any, settings: dict[str, Any]) -> None:
    pairs = [(None, None), (b"k", b'{"a":\n19.90}'), (b"\xff", b"a\nb"), (b"", b"\xff")]
    records = [Record("t", value, key, timestamp_ms=7, offset=n) for n, (key, value) in enumerate(pairs)]
    await (await opened(settings)).write(Batch(records[:2]))
    assert list((await objects(store)).values()) == [b'\n{"a":19.90}\n']
    await (await opened(settings | {"format": "records"})).write(Batch(records))
    (data,) = (await objects(store)).values()
    assert data.splitlines() == [
        b'{"offset":0,"timestamp_ms":7,"key":null,"value":null}',
        b'{"offset":1,"timestamp_ms":7,"key":"k","value":{"a":19.90}}',
        b'{"offset":2,"timestamp_ms":7,"key_base64":"/w==","value_text":"a\\nb"}',
        b'{"offset":3,"timestamp_ms":7,"key":"","value_base64":"/w=="}',
    ]


async def test_partitions_whose_objects_have_one_name_stop_the_sink(store: Any, settings: dict[str, Any]) -> None:
    sink = await opened(settings | {"name": "{topic}{partition}/{offset}"})
    await sink.write(Batch([Record("t1", b"a", partition=1, offset=0)]))
    with pytest.raises(ConfigError, match="t1-1 and t-11 would both"):
        await sink.write(Batch([Record("t", b"b", partition=11, offset=0)]))


async def create_container(endpoint: str) -> None:
    headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2021-08-06"}
    lines = ["PUT", *[""] * 11, *(f"{name}:{value}" for name, value in headers.items())]
    lines += ["/devstoreaccount1/devstoreaccount1/archive", "restype:container"]
    signature = hmac.digest(base64.b64decode(AZURITE_KEY), "\n".join(lines).encode(), "sha256")
    headers["Authorization"] = f"SharedKey devstoreaccount1:{base64.b64encode(signature).decode()}"
    async with (
        ClientSession(headers=headers, skip_auto_headers=["Content-Type"]) as client,
        client.put(f"{endpoint}/archive?restype=container") as response,
    ):
        assert response.status == 201


@pytest.mark.real_system
async def test_azure_gets_each_record_once(monkeypatch: pytest.MonkeyPatch) -> None:
    import obstore

    monkeypatch.setenv("KEY", AZURITE_KEY)
    records = of_days(0, 0, 0, 0)
    with azurite() as address:
        given = {"url": "az://devstoreaccount1/archive/all", "credentials": "account_key=${env:KEY}"}
        first = await opened(given | {"endpoint": address})
        with pytest.raises(DestinationError):
            await first.write(Batch(records))
        await create_container(address)
        assert await first.write(Batch(records[:3])) == {("t", 0): 3}
        given = {"url": "az://archive/all", "credentials": "account_name=devstoreaccount1 account_key=${env:KEY}"}
        second = await opened(given | {"endpoint": address})
        assert await second.write(Batch(records)) == {("t", 0): 4}
        names = [each["path"] for each in await obstore.list(first._bucket.client(), "t").collect_async()]
        found = [bytes(await (await obstore.get_async(first._bucket.client(), name)).bytes_async()) for name in names]
    assert found == [b"0\n1\n2\n", b"3\n"]


@limited
async def test_google_takes_the_json_of_a_service_account(monkeypatch: pytest.MonkeyPatch) -> None:
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.asymmetric import rsa

    requests = []

    async def take(request: web.BaseRequest) -> web.Response:
        if request.method != "PUT" or request.path.endswith(".checkpoint"):
            return web.Response(status=403)
        requests.append((request.headers, await request.read()))
        return web.Response(headers={"ETag": '"1"'})

    port = free_ports(1)[0]
    address = f"http://127.0.0.1:{port}"
    pem = rsa.generate_private_key(65537, 2048).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    account = {"private_key": pem.decode(), "private_key_id": "1", "client_email": "a@example.invalid"}
    monkeypatch.setenv("KEY", json.dumps(account | {"gcs_base_url": address}, indent=2))
    runner = web.ServerRunner(web.Server(take))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    try:
        given = {"url": "gs://archive", "endpoint": address, "credentials": "service_account_key=${env:KEY}"}
        await (await opened(given)).write(Batch(of_days(0)))
    finally:
        await runner.cleanup()
    ((headers, body),) = requests
    assert (headers["x-goog-if-generation-match"], headers["x-goog-meta-ottla-end"], body) == ("0", "1", b"0\n")
    assert headers["Authorization"].startswith("Bearer ey")


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"url": "archive"}, "url begins with nothing"),
        ({"name": "{topic}/{offset}"}, "name needs {partition}"),
        ({"credentials": ""}, "credentials need access_key_id"),
        ({"credentials": "${env:KEY}"}, "credentials are no list of NAME=VALUE"),
        ({"credentials": f"{LOGIN} secret=${{env:KEY}}"}, "the store refuses its settings"),
    ],
)
async def test_wrong_settings_are_named(settings: dict[str, Any], given: dict[str, str], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        await configured(ObjectSink, settings | given).open()


@pytest.mark.parametrize(
    ("url", "credentials"),
    [
        ("s3://archive", ""),
        ("s3://archive", "access_key_id=${env:NONE} secret_access_key=${env:NONE}"),
        ("s3://archive", "skip_signature=false token=${env:KEY}"),
        ("gs://archive", ""),
        ("az://account/archive", "client_secret=${env:KEY}"),
    ],
)
async def test_without_credentials_nobody_asks_the_machines_cloud(
    url: str, credentials: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    made: list[str] = []
    monkeypatch.setattr("ottla.objects.bucket_store.from_url", lambda url, **_: made.append(url))
    monkeypatch.setenv("KEY", "x")
    monkeypatch.setenv("NONE", "")
    with pytest.raises(ConfigError, match="credentials need"):
        await configured(ObjectSink, {"url": url, "credentials": credentials}).open()
    assert made == [], "a store without credentials would ask for some"


@pytest.mark.parametrize("url", ["s3:/archive", "s3:archive", "s3//archive", "s3:///archive"])
async def test_a_mistyped_url_is_refused(settings: dict[str, Any], url: str) -> None:
    with pytest.raises(ConfigError, match=r"two slashes|begins with nothing"):
        await opened(settings | {"url": url})


async def test_the_limit_of_a_name_includes_the_folder(store: Any, settings: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match="1024 bytes"):
        await opened(settings | {"url": f"s3://archive/{'é' * 500}"})
    sink = await opened(settings | {"url": f"s3://archive/{'x' * 900}"})
    with pytest.raises(Bad, match="no valid name"):
        await sink.write(Batch([Record("t" * 200, b"v", partition=0, offset=0)]))


async def test_a_restart_replaces_nothing_in_a_store_that_ignores_conditions(
    store: Any, settings: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    import obstore

    put = obstore.put_async
    monkeypatch.setattr(obstore, "put_async", lambda *args, **given: put(*args, **given | {"mode": "overwrite"}))
    await (await opened(settings)).write(Batch(of_days(0, 0, 0)))
    assert await (await opened(settings)).write(Batch(of_days(0))) == {("t", 0): 3}
    assert list((await objects(store)).values()) == [b"0\n1\n2\n"]


@pytest.mark.parametrize(
    ("head", "put", "message"),
    [(403, 200, ""), (404, 409, "cannot be read"), (403, 412, "cannot be read"), (403, 403, "written")],
)
async def test_a_refusal_is_named_in_one_line(settings: dict[str, Any], head: int, put: int, message: str) -> None:
    async def take(request: web.BaseRequest) -> web.Response:
        await request.read()
        if request.method == "GET" or request.path.endswith(".checkpoint"):
            return web.Response(status=403)
        return web.Response(status=head if request.method == "HEAD" else put, headers={"ETag": '"1"'})

    runner = web.ServerRunner(web.Server(take))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        sink = await opened(settings | {"endpoint": f"http://127.0.0.1:{runner.addresses[0][1]}"})
        if message:
            with pytest.raises(DestinationError, match=rf"\A.*{message}.*\Z"):
                await sink.write(Batch(of_days(0)))
        else:
            assert await sink.write(Batch(of_days(0))) == {("t", 0): LOST}, "a login that may only write"
    finally:
        await runner.cleanup()


async def test_a_deeply_nested_value_is_text_or_a_dead_letter(store: Any, settings: dict[str, Any]) -> None:
    value = "[" * 1_000_000 + "\n" + "]" * 1_000_000  # Python's limit is the size of the stack
    batch = Batch([Record("t", value.encode(), partition=0, offset=0)])
    with pytest.raises(Bad, match="several lines"):
        await (await opened(settings)).write(batch)
    await (await opened(settings | {"format": "records"})).write(batch)
    assert [json.loads(data)["value_text"] for data in (await objects(store)).values()] == [value]


async def test_a_url_with_an_ignored_part_is_refused(settings: dict[str, Any]) -> None:
    for folder in ("a#b", "a?b"):
        with pytest.raises(ConfigError, match="%3F or %23"):
            await opened(settings | {"url": f"s3://archive/{folder}"})
    assert (await opened(settings | {"url": "s3://archive/a%23b"}))._bucket.client().prefix == "a#b"


def routed(begin: int, end: int) -> Batch:
    """Return records of the topic t, of which a transform has routed every second one."""
    made = Batch(Record(("t", "t/x")[n % 2], b"%d" % n, partition=0, offset=n) for n in range(begin, end))
    for record in made:
        record.origin = Origin("t", 0, record.offset)
    made.read = Batch(Record("t", b"", partition=0, offset=n) for n in range(begin, end))
    return made


@pytest.mark.parametrize("name", ["{topic}/{partition}/{offset}.jsonl", "{offset}-{date}-{topic}-{partition}"])
async def test_routed_records_are_written_once_after_two_crashes(
    store: Any, settings: dict[str, Any], name: str
) -> None:
    named = settings | {"name": name}
    first = await opened(named)
    create = first._create
    first._create = lambda records, *rest: create(records, *rest) if records.topic == "t" else 1 / 0
    with pytest.raises(ZeroDivisionError):
        await first.write(routed(0, 10))
    assert await (await opened(named)).write(routed(0, 4)) == {("t", 0): 4}, "one name says nothing of the others"
    await (await opened(named)).write(routed(4, 14))
    assert sorted(int(line) for data in (await objects(store)).values() for line in data.split()) == list(range(14))


@pytest.mark.parametrize("methods", ["PUT", "PUT GET HEAD"])
@pytest.mark.parametrize("earlier", [0, 4])
async def test_a_denial_during_the_start_does_not_end_the_checkpoints(
    settings: dict[str, Any], methods: str, earlier: int, caplog: pytest.LogCaptureFixture
) -> None:
    with Services() as services:
        server = services.web
        settings |= {"endpoint": server.url}
        if earlier:
            await (await opened(settings)).write(routed(0, earlier))
        server.refusing, server.refused_methods = {"archive"}, methods.split()
        sink = await opened(settings)
        is_readable = earlier and methods == "PUT"
        assert await sink.offsets([("t", 0)]) == ({("t", 0): earlier} if is_readable else {})
        assert ("stores no checkpoints" in caplog.text) == (not is_readable)
        batch = routed(earlier if is_readable else 0, 8)
        with pytest.raises(DestinationError):
            await sink.write(batch)
        server.refusing = set()
        await sink.write(batch)
        assert await (await opened(settings)).offsets([("t", 0)]) == {("t", 0): 8}
        bodies = [body for name, (body, _) in server.buckets["archive"].items() if "/_" not in name]
        assert sorted(int(line) for body in bodies for line in body.split()) == list(range(8))


@pytest.mark.parametrize("status", [403, 400])
async def test_a_refused_checkpoint_is_logged_and_a_failed_one_holds_the_sink(
    settings: dict[str, Any], status: int, caplog: pytest.LogCaptureFixture
) -> None:
    async def take(request: web.BaseRequest) -> web.Response:
        await request.read()
        return web.Response(status=200 if request.method == "PUT" else status, headers={"ETag": '"1"'})

    runner = web.ServerRunner(web.Server(take))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        sink = await opened(settings | {"endpoint": f"http://127.0.0.1:{runner.addresses[0][1]}"})
        if status == 403:
            await sink.write(routed(4, 5))
            assert "stores no checkpoints" in caplog.text
        else:
            with pytest.raises(DestinationError, match="cannot be written"):
                await sink.write(routed(4, 5))
    finally:
        await runner.cleanup()
