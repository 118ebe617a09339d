"""`ottla streams ls` and `top` show the tasks of each worker."""

import asyncio
import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

import ottla.client as ottla
from ottla.cli.main import run
from ottla.client.testing import LocalCluster, cluster
from ottla.streams import App
from ottla.streams.registry.reader import application
from ottla.streams.runtime.worker import ApplicationWorker
from tests.client.time_limit import limited

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=2) as running:
        yield running


@limited
async def test_applications_are_listed_with_their_workers(
    servers: LocalCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    app = App("totals")
    app.stream("sales", key=str, value=int).count("sold").to("totals-out")
    where = ["--servers", ",".join(servers)]

    async def shown(*command: str, code: int = 0) -> str:
        assert await asyncio.to_thread(run, ["streams", *command, *where]) == code
        out, err = capsys.readouterr()
        return err if code else out

    async with ottla.connect(servers) as client, client.producer(key=str, value=int) as producer:
        await producer.send("sales", 1, key="a")
        worker = ApplicationWorker(app, ",".join(servers), "127.0.0.1:0", str(tmp_path))
        running = asyncio.create_task(worker.run())
        while True:
            await asyncio.sleep(0.05)
            with contextlib.suppress(ottla.OttlaError):  # as long as it has not begun
                found = await application(client, "totals")
                if found.lag.value == 0 and [len(each.tasks) for each in found.workers] == [2]:
                    break
        assert (await shown("ls")).split()[5:9] == ["totals", "1", "2", "0"]
        head, _, *rows = (await shown("top", "totals")).splitlines()
        assert head == "totals  lag 0  1 worker"
        assert [row.split()[:1] + row.split()[2:4] for row in rows] == [
            [worker.address, "sales", "0"],
            [worker.address, "sales", "1"],
        ]
        document = json.loads(await shown("top", "totals", "-o", "json"))
        assert document["workers"][0]["address"] == worker.address
        assert "no application sums has run here" in await shown("top", "sums", code=3)
        running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await running
        assert (await shown("ls")).split()[5:] == ["totals", "0", "0", "0", "stopped"]
