"""`ottla streams dead` and `reset` on a real cluster."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

import ottla.client as ottla
from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from ottla.streams import App
from ottla.streams.runtime.worker import ApplicationWorker
from tests.client.time_limit import limited

pytestmark = pytest.mark.slow

PROGRAM = """
from pathlib import Path
from ottla.streams import App

def parse(text):
    if text == "twelve":
        return {twelve}
    return int(text)

app = App("parser", on_error="dead_letter")
texts = app.stream("texts", value=str)
texts.to("copies")
numbers = texts.map(parse)
numbers.map(str, name="text").to("numbers")
numbers.key_by(lambda number: number % 2, key=int).count("parities").map(str).to("parities")
"""


@pytest.fixture
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=2) as running:
        with sync.connect(running.servers) as client:
            for topic in ("numbers", "parities", "copies", "dlq.streams-parser"):
                client.admin.create_topic(topic)
        yield running


@pytest.fixture
def program(tmp_path: Path) -> Path:
    path = tmp_path / "parser.py"
    path.write_text(PROGRAM.format(twelve="int(text)"))
    return path


def app_of(program: Path) -> App:
    names: dict[str, object] = {}
    exec(program.read_text(), names)
    assert isinstance(names["app"], App)
    return names["app"]


async def read(client: ottla.Client, topic: str, count: int) -> list[str]:
    """Return the first ``count`` values, and all others that are there by then."""
    async with client.consumer(topic, value=str) as consumer:
        found = [str((await anext(consumer)).value) for _ in range(count)]
        return sorted(found + [str(record.value) async for record in consumer.read_to_end()])


@limited
async def test_dead_letters_go_through_the_corrected_step_again(
    servers: LocalCluster, program: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    address = ["--servers", ",".join(servers)]
    async with ottla.connect(servers) as client:
        async with client.producer(value=str) as producer:
            for text in ("1", "twelve", "3", "none"):
                await producer.send("texts", text)
        worker = asyncio.create_task(ApplicationWorker(app_of(program), ",".join(servers), None, str(tmp_path)).run())
        assert await read(client, "dlq.streams-parser", 2) == ["none", "twelve"]
        assert await read(client, "numbers", 2) == ["1", "3"]

        def dead(*options: str) -> tuple[int, str]:
            capsys.readouterr()
            code = run(["streams", "dead", str(program), *address, *options])
            return code, capsys.readouterr().out

        code, shown = await asyncio.to_thread(dead, "-o", "json")
        dead_letters = json.loads(shown)
        assert code == 0
        assert {dead_letter["step"] for dead_letter in dead_letters} == {"map parse"}
        assert {dead_letter["attempts"] for dead_letter in dead_letters} == {1}
        assert await asyncio.to_thread(dead, "--step", "nope", "--retry") == (3, "")
        program.write_text(PROGRAM.format(twelve="12"))
        assert (await asyncio.to_thread(dead, "--retry", "--step", "map parse"))[0] == 1, "one failed again"
        assert await read(client, "numbers", 3) == ["1", "12", "3"]
        assert await read(client, "parities", 3) == ["1", "1", "2"], "also behind the store"
        assert len(await read(client, "copies", 4)) == 4, "other branches got nothing again"
        code, shown = await asyncio.to_thread(dead, "-o", "json")
        assert [dead_letter["error"][:10] for dead_letter in json.loads(shown)] == ["ValueError"]
        worker.cancel()
        await asyncio.wait([worker])


@limited
async def test_a_reset_application_starts_from_scratch(servers: LocalCluster, program: Path, tmp_path: Path) -> None:
    address = ["--servers", ",".join(servers)]

    def reset(*options: str) -> int:
        return run(["streams", "reset", str(program), *address, *options])

    async with ottla.connect(servers) as client:
        async with client.producer(value=str) as producer:
            for number in range(4):
                await producer.send("texts", str(number))
        for done in (4, 8):
            worker = asyncio.create_task(
                ApplicationWorker(app_of(program), ",".join(servers), None, str(tmp_path)).run()
            )
            counts = await read(client, "parities", done)
            assert counts == sorted(["1", "2"] * (done // 2)), "the second time as the first"
            assert await asyncio.to_thread(reset, "-y") == 1, "a worker runs"
            worker.cancel()
            await asyncio.wait([worker])
            assert await asyncio.to_thread(reset, "--dry-run") == 0
            assert await asyncio.to_thread(reset, "-y") == 0
            assert await asyncio.to_thread(reset, "--to", "7", "-y") == 2
        names = {topic.name for topic in await client.admin.list_topics()}
    assert "parser-parities-changelog" not in names
    assert "parities" in names


@limited
async def test_a_release_is_planned_and_a_changed_store_refused(
    servers: LocalCluster, program: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def plan() -> tuple[int, dict[str, str]]:
        capsys.readouterr()
        code = run(["streams", "plan", str(program), "--servers", ",".join(servers), "-o", "json"])
        return code, {f"{row['what']} {row['name']}": row["change"] for row in json.loads(capsys.readouterr().out)}

    outputs = ("output copies", "output numbers", "output parities")
    new, stay = dict.fromkeys(outputs, "new"), dict.fromkeys(outputs, "stays")
    assert await asyncio.to_thread(plan) == (1, {"input texts": "missing", **new, "store parities": "new"})
    async with ottla.connect(servers) as client:
        async with client.producer(value=str) as producer:
            await producer.send("texts", "1")
        worker = asyncio.create_task(ApplicationWorker(app_of(program), ",".join(servers), None, str(tmp_path)).run())
        await read(client, "parities", 1)
        worker.cancel()  # the cluster still knows the meaning of the store
        await asyncio.wait([worker])
        assert await asyncio.to_thread(plan) == (0, {"input texts": "stays", **stay, "store parities": "stays"})
        text = program.read_text()
        program.write_text(
            text.replace("count(", "window(tumbling('1m', grace=0)).count(").replace("map(str).to", "final().to")
        )
        program.write_text("from ottla.streams import tumbling\n" + program.read_text())
        assert await asyncio.to_thread(plan) == (1, {"input texts": "stays", **stay, "store parities": "changed"})
        with pytest.raises(ottla.ConfigError, match="has count, but this version needs count in windows of 60000 ms"):
            await ApplicationWorker(app_of(program), ",".join(servers), None, str(tmp_path)).run()
        program.write_text(text.replace('"parities"', '"new"'))
        assert await asyncio.to_thread(plan) == (
            0,
            {"input texts": "stays", **stay, "output new": "new", "output parities": "unused"}
            | {"store new": "new", "store parities": "unused", "topic parser-parities-repartition": "unused"},
        )
