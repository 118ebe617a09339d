"""After kills, a paused second writer and lost responses, a Parquet folder has each offset once."""

import asyncio
import itertools
import multiprocessing
import os
import signal
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from ottla.client.testing import cluster
from ottla.connect import CheckpointConflict, DestinationError
from ottla.connect.configuration import check_connector
from ottla.connect.connectors.parquet.folder import DirectoryFolder
from tests.client.time_limit import limited
from tests.connect.connectors.objects.object_store import endpoint, objects, settings, store  # noqa: F401
from tests.connect.connectors.parquet.archives import in_polars, query, send
from tests.connect.tasks.harness import client, dead, drain, name, running  # noqa: F401

# ruff: noqa: F811
from ottla.connect.connectors.objects.folder import ObjectFolder  # isort: skip

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=2, group_min_session_timeout_ms=100) as started:
        yield started


class Archive:
    """A topic, the settings of its sink, and what the sink must have written."""

    def __init__(self, client, name, given, directory, store):
        self.client, self.name, self.directory, self.store = client, name, directory, store
        self.settings = given | {"topics": [name], "format": "parquet", "every_s": 0.05}
        self.folder = DirectoryFolder if store is None else ObjectFolder
        self.rows, self.bad, self._numbers = [], set(), itertools.count()

    def sink(self, suffix="", **more):
        return check_connector(self.name + suffix, self.settings | more)

    async def produce(self, count):
        """Send records. Some are bad, and new fields keep coming."""
        async with self.client.producer() as producer:
            for n in itertools.islice(self._numbers, count):
                if n % 13 == 5:
                    self.bad.add(value := b"bad %d" % n)
                else:
                    value = b'{"n": %d, "f%d": true}' % (n, n // 50)
                    self.rows.append((n % 2, n // 2, n))
                await producer.send(self.name, value, partition=n % 2)

    async def download(self):
        for key, data in ({} if self.store is None else await objects(self.store)).items():
            (path := self.directory / key).parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data)

    async def check(self):
        await self.download()
        assert query(self.directory, "select _partition, _offset, n from log order by n") == self.rows
        assert in_polars(self.directory).select("_partition", "_offset", "n").sort("n").rows() == self.rows
        assert query(self.directory, "select count(_rest) from log") == [(0,)]
        assert {*await dead(self.client, self.name), *await dead(self.client, f"{self.name}-second")} == self.bad


@pytest.fixture(params=["files-sink", "objects-sink"])
def archive(request, client, name, tmp_path, settings, store):
    if request.param == "files-sink":
        return Archive(client, name, {"use": request.param, "directory": str(tmp_path)}, tmp_path, None)
    return Archive(client, name, {"use": request.param} | settings, tmp_path, store)


async def lose_responses(archive, monkeypatch, count):
    """Let writes fail after they have succeeded, and restart the sink with batches of another size."""
    create, random = archive.folder.create, Random(1)

    async def lose(*arguments):
        is_created = await create(*arguments)
        if next(is_lost):
            raise DestinationError("the response was lost")
        return is_created

    with monkeypatch.context() as patch:
        patch.setattr(archive.folder, "create", lose)
        for number in range(count):
            is_lost = itertools.chain([False] * (number % 3), [True])
            await archive.produce(20)
            with pytest.raises(DestinationError, match="was lost"):
                await drain(archive.client, archive.sink(records=random.randint(2, 7)))


def pause_once(archive, monkeypatch, suffix):
    """Pause the next creation of a file with this suffix. Returns the events of the pause and of its end."""
    create, paused, resume = archive.folder.create, asyncio.Event(), asyncio.Event()

    async def pause(folder, name, data):
        if name.endswith(suffix) and not paused.is_set():
            paused.set()
            await resume.wait()
        return await create(folder, name, data)

    monkeypatch.setattr(archive.folder, "create", pause)
    return paused, resume


@limited
async def test_lost_responses_and_a_paused_writer_repeat_nothing(archive, monkeypatch):
    await lose_responses(archive, monkeypatch, 3)
    await archive.produce(20)
    paused, resume = pause_once(archive, monkeypatch, ".parquet")
    async with running(archive.client, archive.sink()) as (task, until):
        await until(paused.is_set)
        await archive.produce(10)
        try:
            await drain(archive.client, archive.sink("-second", records=17))
            await archive.produce(10)
        finally:
            resume.set()
        with pytest.raises(CheckpointConflict):
            await until(lambda: task.is_idle)
    await drain(archive.client, archive.sink())
    await archive.check()


@limited
async def test_two_tasks_give_a_column_the_same_type(archive, monkeypatch):
    client, name = archive.client, archive.name
    await send(client, name, {"n": "text"}, partition=0)
    paused, resume = pause_once(archive, monkeypatch, ".json")
    async with running(client, archive.sink()) as (task, until):
        await until(paused.is_set)
        try:
            await send(client, name, {"n": 1}, partition=1)
            only_second = [lambda record: record if record.partition == 1 else None]
            await drain(client, archive.sink("-second")._replace(transforms=only_second))
        finally:
            resume.set()
        with suppress(CheckpointConflict):  # if the second sink has taken the slot
            await until(lambda: task.records >= 1)
    await drain(client, archive.sink()._replace(transforms=[lambda it: None if it.partition else it] * 2))
    await archive.download()
    rows = query(archive.directory, "select n, n__string from log order by _partition")
    assert rows == [(None, "text"), (1, None)]


@pytest.mark.nightly
async def test_fifty_kills_a_paused_process_and_lost_responses_repeat_nothing(archive, servers, monkeypatch):
    from tests.connect.parquet_writer import write

    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[4]), prepend=os.pathsep)
    monkeypatch.syspath_prepend(Path(__file__).parents[4])  # for a fork server that another test has started
    context, random, processes = multiprocessing.get_context("forkserver"), Random(7), []
    context.set_forkserver_preload(["tests.connect.parquet_writer"])

    def start(fault, countdown):
        given = archive.settings | {"records": random.randint(3, 15)}
        arguments = archive.name, given, ",".join(servers), fault, countdown, dict(os.environ)
        processes.append(context.Process(target=write, args=arguments))
        processes[-1].start()
        return processes[-1]

    async def produce_until(condition):
        while not condition():
            await archive.produce(2)
            await asyncio.sleep(0.15)

    async def kill(count):
        for _ in range(count):
            await archive.produce(10)
            process = start("kill", random.randint(1, 24))
            await produce_until(lambda process=process: not process.is_alive())
            assert process.exitcode == -signal.SIGKILL

    try:
        async with asyncio.timeout(900):
            await kill(20)
            paused = start("pause", 2)
            await produce_until(lambda: Path(f"/proc/{paused.pid}/stat").read_text().rpartition(") ")[2][0] == "T")
            await kill(10)
            os.kill(paused.pid, signal.SIGCONT)
            await archive.produce(20)
            await drain(archive.client, archive.sink())  # it joins the group together with the resumed process
            paused.kill()
            await lose_responses(archive, monkeypatch, 10)
            await kill(20)
            await drain(archive.client, archive.sink())
    finally:
        for process in processes:
            with suppress(ProcessLookupError):
                process.kill()
            process.join()
    await archive.check()
