"""Backups in an object store, through a network that loses one request in ten."""

import asyncio
import io
import itertools
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from ottla.backup.object_store import PART_BYTES, StoreAccess, open_store
from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import cluster

pytest.importorskip("obstore", reason="obstore is not installed")

RECORD_BYTES = 900_000
LOGIN = {"AWS_ACCESS_KEY_ID": "x", "AWS_SECRET_ACCESS_KEY": "x"}


class BadNetwork:
    """Passes requests on to a server on this machine. One in ten requests or answers is lost."""

    def __init__(self, target: str) -> None:
        self._target = target
        self._numbers = itertools.count(1)
        self.sizes: list[int] = []  # of the bodies that were sent
        self.lost = 0

    async def pass_on(self, request: web.Request) -> web.StreamResponse:
        body, number = await request.read(), next(self._numbers)
        if number % 20 == 10:
            self.lost += 1
            return web.Response(status=503)
        async with (
            aiohttp.ClientSession(auto_decompress=False) as session,
            session.request(
                request.method,
                self._target + request.raw_path,
                headers=request.headers,
                data=io.BytesIO(body) if body else body,
            ) as response,
        ):
            content = await response.read()
            if number % 20 == 0:
                self.lost += 1
                assert request.transport is not None
                request.transport.abort()
            self.sizes.append(len(body))
            names = ("Transfer-Encoding", "Connection", "Content-Encoding")
            headers = {name: value for name, value in response.headers.items() if name not in names}
            if request.method != "HEAD":
                headers.pop("Content-Length", None)
            return web.Response(status=response.status, headers=headers, body=content)


@contextmanager
def served(handler: Callable[[web.Request], Any]) -> Iterator[str]:
    """Run an HTTP server on loopback until the end of the block. Yields its address."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()

    async def start() -> tuple[web.AppRunner, int]:
        app = web.Application(client_max_size=1 << 30)
        app.router.add_route("*", "/{path:.*}", handler)
        runner = web.AppRunner(app)
        await runner.setup()
        site = web.TCPSite(runner, "127.0.0.1", 0)
        await site.start()
        return runner, runner.addresses[0][1]

    runner, port = asyncio.run_coroutine_threadsafe(start(), loop).result(10)
    try:
        yield f"http://127.0.0.1:{port}"
    finally:
        asyncio.run_coroutine_threadsafe(runner.cleanup(), loop).result(10)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[BadNetwork, str]]:
    """A bucket behind a bad network."""
    moto_server: Any = pytest.importorskip("moto.server", reason="moto is not installed")
    import boto3

    for name, value in LOGIN.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("ottla.backup.object_store.PAUSE_S", 0.01)
    server = moto_server.ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    host, port = server.get_host_and_port()
    boto3.client("s3", endpoint_url=f"http://{host}:{port}", region_name="us-east-1").create_bucket(Bucket="backups")
    bad = BadNetwork(f"http://{host}:{port}")
    try:
        with served(bad.pass_on) as address:
            yield bad, address
    finally:
        server.stop()


@pytest.mark.slow
def test_a_cluster_comes_back_from_an_object_store(
    network: tuple[BadNetwork, str], capsys: pytest.CaptureFixture[str]
) -> None:
    bad, address = network
    place = ["s3://backups/ottla", "--endpoint", address, "--region", "us-east-1"]
    values = [os.urandom(RECORD_BYTES) for _ in range(12)]
    with cluster(1) as old, sync.connect(old) as client:
        client.admin.create_topic("films", partitions=1)
        client.admin.create_topic("orders", partitions=20)
        with client.producer() as producer:
            for number, value in enumerate(values):
                producer.send("films", value)
                producer.send("orders", b"%d" % number, partition=number)
        for _ in range(2):
            assert run(["backup", "create", *place, "--servers", ",".join(old)]) == 0
    assert max(bad.sizes) == PART_BYTES, "a large object is sent in parts"
    assert run(["backup", "verify", *place]) == 0
    capsys.readouterr()
    assert run(["backup", "ls", *place]) == 0
    assert len(capsys.readouterr().out.splitlines()) == 3
    with cluster(1) as new:
        assert run(["backup", "restore", *place, "--servers", ",".join(new)]) == 0
        with sync.connect(new) as client, client.consumer("films", start="earliest") as consumer:
            assert [next(iter(consumer)).value for _ in values] == values
    assert bad.lost > 5


@pytest.mark.parametrize(
    ("environment", "file", "said"),
    [
        ({}, None, "the environment has no AWS_ACCESS_KEY_ID and no AWS_SECRET_ACCESS_KEY"),
        ({"AWS_ACCESS_KEY_ID": "x", "AWS_SECRET_ACCESS_KEY": ""}, None, "has no AWS_SECRET_ACCESS_KEY"),
        (LOGIN, "aws_access_key_id = x\n", "has no AWS_SECRET_ACCESS_KEY"),
        (LOGIN, "secret", "is not a file with lines such as"),
        (LOGIN, "# empty\n", "has no AWS_ACCESS_KEY_ID"),
        (LOGIN, "[other]\naws_access_key_id = x\naws_secret_access_key = x\n", "has no section"),
    ],
)
def test_without_keys_the_library_is_not_called(
    environment: dict[str, str],
    file: str | None,
    said: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """The library would ask the machine's cloud for some."""
    made: list[str] = []
    monkeypatch.setattr("ottla.objects.bucket_store.from_url", lambda url, **_: made.append(url))
    for name in LOGIN:
        monkeypatch.delenv(name, raising=False)
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    words = ["backup", "ls", "s3://backups"]
    if file is not None:
        (tmp_path / "keys").write_text(file)
        words += ["--key-file", str(tmp_path / "keys")]
    assert run(words) == 2
    assert said in capsys.readouterr().err
    assert made == []


@pytest.mark.parametrize(
    "content",
    [
        "aws_access_key_id=a\naws_secret_access_key=b=\n",
        "[default]\nAWS_ACCESS_KEY_ID = a\naws_secret_access_key = b=\n[x]\n",
    ],
)
def test_keys_come_from_a_file(content: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    made: list[dict[str, Any]] = []
    monkeypatch.setattr("ottla.objects.bucket_store.from_url", lambda url, **given: made.append(given))
    (tmp_path / "keys").write_text(content)
    open_store("s3://backups/a", StoreAccess("http://127.0.0.1:1", "here", tmp_path / "keys"))
    (given,) = made
    assert (given["access_key_id"], given["secret_access_key"], given["region"]) == ("a", "b=", "here")


@pytest.mark.parametrize("url", ["gs://backups", "s3:/backups", "s3//backups", "S3://backups"])
@pytest.mark.parametrize("command", ["ls", "verify", "create --servers 127.0.0.1:1"])
def test_other_locations_are_refused(url: str, command: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["backup", *command.split(), url, "--endpoint", "http://127.0.0.1:1"]) == 2
    assert "neither a directory nor s3://" in capsys.readouterr().err
