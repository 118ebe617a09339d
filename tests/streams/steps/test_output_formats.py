"""A step without a codec writes one format to its topic, in all tasks and after restarts."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

import ottla.client as ottla
from ottla.client.testing import LocalCluster, cluster
from ottla.streams import App, StepFailed, Sum, tumbling
from ottla.streams.registry.formats import FormatRecorder
from ottla.streams.runtime.worker import ApplicationWorker
from tests.client.time_limit import limited
from tests.streams.runtime.stopping import stopped


def writing(objects: Any, what: str = "value", name: str = "formats", **options: Any) -> App:
    """Return an application that writes the object whose index it reads."""
    app = App(name, on_error="skip", **options)
    indices = app.stream(f"{name}-in", value=int)
    (indices.map if what == "value" else indices.key_by)(objects.__getitem__).to(f"{name}-out")
    return app


@pytest.mark.parametrize("what", ["key", "value"])
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("objects", "message"),
    [
        ((10, 0.5), r"type float, but .* as int.*\s+.*=float\)"),
        ((0.5, 2**53 + 1), "type int, but .* as float"),
        (("text", 1), "type int, but .* as str"),
        (("text", {}), "type dict, but .* as str"),
        ((1, True), "type bool, but .* as int"),
        ((b"raw", 1), "type int, but .* as bytes"),
        ((b"raw", [], "text"), "type str, but .* as JSON"),
    ],
)
def test_a_second_format_stops_the_worker(objects: Any, message: str, restarts: bool, what: str) -> None:
    with writing(objects, what).test(partitions=3, workers=2) as world:
        for index in range(len(objects) - 1):
            world.send("formats-in", index, partition=index)
            assert len(world.read("formats-out")) == 1
        if restarts:
            world.advance("2s")
            world.crash()
        world.send("formats-in", len(objects) - 1, partition=2)
        with pytest.raises(StepFailed, match=f"to formats-out failed .* this {what} is of {message}"):
            world.read("formats-out")


@pytest.mark.parametrize(
    ("objects", "kind", "expected"),
    [
        ((None, 0.5, 10, 0, 1.5), float, [None, 0.5, 10, 0, 1.5]),
        (({}, [1], True, b"2"), str, ["{}", "[1]", "true", "2"]),
        ((b"a", "b", UUID(int=0)), str, ["a", "b", str(UUID(int=0))]),
        ((object(), 1), int, [1]),
    ],
)
def test_objects_that_fit_the_first_format_are_written_in_it(objects: Any, kind: type, expected: list[Any]) -> None:
    with writing(objects).test() as world:
        for index in range(len(objects)):
            world.send("formats-in", index)
        assert [value for _, value in world.read("formats-out", value=kind)] == expected


def test_the_remedy_gives_all_sums_as_floats() -> None:
    app = App("totals")
    sums = app.stream("in", key=str, value=dict).agg("totals", total=Sum("amount"))
    sums.map(lambda row: row["total"]).to("out", value=float)
    with app.test() as world:
        for amount in (10, 0.5):
            world.send("in", {"amount": amount}, key="ann")
        assert world.read("out") == [("ann", 10), ("ann", 10.5)]


def test_the_dead_letter_of_a_window_names_its_types() -> None:
    app = App("dead", idle="10s", on_error="dead_letter")
    app.stream("in", key=str).window(tumbling("1s", grace=0)).count("n").final().map(lambda count: count // 0)
    with app.test() as world:
        world.send("in", b"", key="a")
        world.advance("1m")
        [headers] = [dict(record.headers) for record in world.records(app.dead_letters)]
    assert (headers["ottla.streams.key.type"], headers["ottla.streams.value.type"]) == (b"str", b"int")


# --- on a cluster ----------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


@pytest.mark.slow
@limited
async def test_a_worker_that_has_stopped_at_a_second_format_stops_again(servers: LocalCluster, tmp_path: Path) -> None:
    app, address = writing((10, 0.5), name="formats"), ",".join(servers)
    async with ottla.connect(servers) as client, client.producer(value=int) as producer:
        await client.admin.create_topic("formats-out")
        await producer.send("formats-in", 0)
        running = asyncio.create_task(app.serve(address, data=str(tmp_path)))
        async with client.consumer("formats-out", value=int) as consumer:
            assert (await anext(consumer)).value == 10
        await stopped(running)
        await producer.send("formats-in", 1)
        for _ in range(2):
            with pytest.raises(StepFailed, match="value=float"):
                await app.serve(address, data=str(tmp_path))


@pytest.mark.slow
@limited
async def test_a_worker_sends_nothing_in_a_format_that_another_has_overtaken(
    servers: LocalCluster, tmp_path: Path
) -> None:
    name = "second"
    worker = ApplicationWorker(writing((10,), name=name), ",".join(servers), None, str(tmp_path))
    async with ottla.connect(servers) as client, client.producer(value=int) as producer:
        for topic in ("in", "out"):
            await client.admin.create_topic(f"{name}-{topic}")
        running = asyncio.create_task(worker.run())
        while worker.engine is None:
            await asyncio.wait([running], timeout=0.01)
        other = FormatRecorder(client, name, {})
        other.formats.fitted(f"to {name}-out", f"{name}-out", "value", 0.5)
        await other.record()
        await producer.send(f"{name}-in", 0)
        async with client.consumer(f"{name}-out", value=float, isolation="read_uncommitted") as consumer:
            assert (await anext(consumer)).value == 10
        await stopped(running)
