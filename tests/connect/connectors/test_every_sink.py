"""The same history for each kind of destination, with two processes of ``ottla connect run`` and real servers.

test_services_on_a_cluster.py has it for HTTP and object stores.
"""

import asyncio
import json
import sqlite3
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from typing import NamedTuple
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from ottla.connect import dead_letters
from tests.connect import servers as real
from tests.connect.postgres_server import postgres
from tests.connect.tasks.harness import client, grow, name, recreate, servers  # noqa: F401
from tests.helpers import polling

# ruff: noqa: F811
pytestmark = pytest.mark.nightly


class Destination(NamedTuple):
    """``refuse`` gets whether writes must fail, and ``cause`` is then part of the log."""

    settings: dict
    ids: Callable[[], list[int]]
    refuse: Callable[[bool], object]
    cause: str
    stops_at_new_topic: bool = False


def ids_in(lines):
    return [row["id"] for line in lines if line and (row := json.loads(line))]


@contextmanager
def files(directory, topic):
    file, moved = directory / "out", directory / "moved"

    def refuse(is_on):
        if is_on:
            file.rename(moved)
            file.touch()
        else:
            file.unlink()
            moved.rename(file)

    def ids():
        return ids_in(line for path in file.glob("*.jsonl") for line in path.read_text().splitlines())

    yield Destination({"use": "files-sink", "directory": str(file)}, ids, refuse, "File exists")


@contextmanager
def sqlite(directory, topic):
    with closing(sqlite3.connect(directory / "db", isolation_level=None, timeout=60)) as database:
        database.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v TEXT)")
        yield Destination(
            {"use": "sqlite-sink", "file": str(directory / "db"), "table": "t"},
            lambda: [row[0] for row in database.execute("SELECT id FROM t")],
            lambda is_on: database.execute("ALTER TABLE t RENAME " + ("v TO w" if is_on else "w TO v")),
            "column",
        )


@contextmanager
def postgresql(directory, topic):
    import psycopg

    with postgres() as url, psycopg.connect(url, autocommit=True) as database:
        database.execute("CREATE TABLE t (id int PRIMARY KEY, v text)")
        yield Destination(
            {"use": "postgres-sink", "url": url, "table": "t"},
            lambda: [row[0] for row in database.execute("SELECT id FROM t")],
            lambda is_on: database.execute("ALTER TABLE t RENAME " + ("v TO w" if is_on else "w TO v")),
            "column",
        )


@contextmanager
def redis(directory, topic):
    from redis import Redis

    with real.redis() as url, Redis.from_url(url) as server:
        yield Destination(
            {"use": "redis-sink", "url": url},
            lambda: ids_in(fields.get(b"value") for n in (0, 1) for _, fields in server.xrange(f"{topic}-{n}")),
            lambda is_on: server.config_set("maxmemory", int(is_on)),
            "maxmemory",
            stops_at_new_topic=True,
        )


@contextmanager
def opensearch(directory, topic):
    def call(method, path, body=None):
        request = Request(f"{url}/{topic}/{path}", json.dumps(body).encode() if body else None, method=method)
        request.add_header("Content-Type", "application/json")
        with urlopen(request) as response:
            return json.load(response)

    def ids():
        try:
            call("POST", "_refresh")
            return [hit["_source"]["id"] for hit in call("GET", "_search")["hits"]["hits"]]
        except HTTPError as error:  # the index is not ready yet
            error.close()
            return []

    with real.opensearch() as url:
        yield Destination(
            {"use": "opensearch-sink", "url": url},
            ids,
            lambda is_on: call("PUT", "_settings", {"index.blocks.write": is_on}),
            "cluster_block_exception",
            stops_at_new_topic=True,
        )


@contextmanager
def dlt(directory, topic):
    duckdb = pytest.importorskip("duckdb", reason="duckdb is not installed")
    file = str(directory / "ottla_shop.duckdb")

    def ids():
        with suppress(duckdb.Error), duckdb.connect(file, read_only=True) as database:  # or the sink has its lock
            return [row[0] for row in database.execute(f"SELECT id FROM shop.{topic}").fetchall()]
        return []

    with ExitStack() as lock:

        def refuse(is_on):
            lock.close()
            while is_on:
                with suppress(duckdb.IOException):
                    return lock.enter_context(duckdb.connect(file))
            return None

        settings = {"use": "dlt-sink", "destination": "duckdb", "dataset": "shop", "keys": "id", "every_s": 0.1}
        yield Destination(settings, ids, refuse, "lock")


TARGET = """
import json, os, sys
if os.path.exists("refuse"):
    sys.exit("the warehouse is paused")
with open("rows", "a") as file:
    file.writelines(json.dumps(each["record"]) + "\\n" for each in map(json.loads, sys.stdin) if "record" in each)
"""


@contextmanager
def singer(directory, topic):
    (directory / "target.py").write_text(TARGET)
    (directory / "rows").touch()
    yield Destination(
        {"use": "singer-target", "command": f"{sys.executable} target.py", "every_s": 0.1},
        lambda: list(set(ids_in((directory / "rows").read_text().splitlines()))),  # a batch may come twice
        lambda is_on: (directory / "refuse").touch() if is_on else (directory / "refuse").unlink(),
        "the warehouse is paused",
    )


@contextmanager
def iceberg(directory, topic):
    from tests.connect.lake import Lake

    lake = Lake(directory)

    def ids():
        return lake.ids(f"default.{topic}") if lake.catalog.table_exists(f"default.{topic}") and has_rows() else []

    def has_rows():
        return "id" in lake.table(f"default.{topic}").schema().column_names

    trigger = "CREATE TRIGGER refuse BEFORE UPDATE ON iceberg_tables BEGIN SELECT RAISE(ABORT, 'it is paused'); END"
    with closing(lake.catalog), closing(sqlite3.connect(directory / "catalog.db", timeout=60)) as database:
        yield Destination(
            {"use": "iceberg-sink", "warehouse": str(directory), "keys": "id", "every_s": 0.1},
            ids,
            lambda is_on: database.execute(trigger if is_on else "DROP TRIGGER refuse"),
            "it is paused",
            stops_at_new_topic=True,
        )


@pytest.fixture(params=[files, iceberg, sqlite, postgresql, redis, opensearch, dlt, singer])
def destination(request, tmp_path, name, monkeypatch):
    monkeypatch.setenv("DLT_DATA_DIR", str(tmp_path / "dlt"))
    with request.param(tmp_path, name) as started:
        yield started


@pytest.fixture
async def log(servers, client, destination, tmp_path, name):
    """Run two processes, and return the file of their log."""
    await client.admin.create_topic(name, partitions=1)
    settings = (f"{key} = {json.dumps(value)}" for key, value in {"topics": [name], **destination.settings}.items())
    (tmp_path / "sink.toml").write_text("\n".join([f"[{name}]", *settings]))
    command = (
        sys.executable,
        "-P",
        "-m",
        "ottla.cli.main",
        "connect",
        "run",
        "sink.toml",
        "--servers",
        ",".join(servers),
    )
    with (tmp_path / "log").open("ab") as file:
        processes = [await asyncio.create_subprocess_exec(*command, stderr=file, cwd=tmp_path) for _ in range(2)]
    yield tmp_path / "log"
    for process in processes:
        with suppress(ProcessLookupError):
            process.terminate()
        await process.wait()


async def test_a_refusal_more_partitions_and_a_new_topic_lose_and_repeat_nothing(client, name, destination, log):
    async def send(number, partition=0):
        async with client.producer() as producer:
            await producer.send(name, b'{"id":%d,"v":"a"}' % number, partition=partition)  # without a key

    until = partial(polling.until, explain=lambda: f"{destination.ids()}\n{log.read_text()[-3000:]}", interval_s=0.5)

    async with client.producer() as producer:
        await producer.send(name, None, b"9")
    await send(1)
    await until(lambda: destination.ids() == [1])

    before = len(log.read_text())
    destination.refuse(True)
    await send(2)
    await until(lambda: destination.cause in log.read_text()[before:])
    destination.refuse(False)
    await until(lambda: sorted(destination.ids()) == [1, 2])

    await grow(client, name, 2)
    await send(3, partition=1)
    await send(4)
    await until(lambda: sorted(destination.ids()) == [1, 2, 3, 4])

    await recreate(client, name, b'{"id":5,"v":"a"}')
    if destination.stops_at_new_topic:
        await until(lambda: "deleted and created again" in log.read_text())
        assert sorted(destination.ids()) == [1, 2, 3, 4]
    else:
        await until(lambda: sorted(destination.ids()) == [1, 2, 3, 4, 5])
    assert await dead_letters.waiting_dead_letters(client, name) == []
