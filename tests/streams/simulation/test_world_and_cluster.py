"""One set of programs runs in ``app.test()`` and on a real cluster, and both must give the same records and errors."""

import asyncio
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import ottla.client as ottla
from ottla.client.testing import LocalCluster, cluster
from ottla.streams import App, tumbling
from ottla.streams.steps.topic_limits import TIMESTAMP
from ottla.streams.tools.dead_letters import retry, waiting_dead_letters
from tests.client.time_limit import limited
from tests.streams.runtime.stopping import stopped

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000
BASE_MS = time.time_ns() // 1_000_000 // HOUR_MS * HOUR_MS - 5 * HOUR_MS
FAR_MS = BASE_MS + 100 * HOUR_MS
NOW = "now"


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


class Case(NamedTuple):
    """A program that reads NAME-in. ``expected`` has key, value, timestamp and header of event time by topic."""

    build: Callable[[App, Any], None]
    inputs: list[tuple[str | None, str, int]]
    expected: dict[str, list[tuple[Any, ...]]]
    topics: dict[str, dict[str, object]] = {}  # noqa: RUF012 - never changed


def stamps(app: App, lines: Any) -> None:
    timed = lines.process(lambda record: [record._replace(timestamp_ms=int(record.value))])
    timed.to("stamps-out")
    timed.to("stamps-recent")


def passage(app: App, lines: Any) -> None:
    timed = app.stream(f"{app.name}-in", key=str, value=str, time=int).key_by(lambda _: "k", key=str)
    seen = app.store("seen", key=str, value=int)
    timed.process(lambda record, _: [f"{record.timestamp_ms} {record.headers}"], seen).to(f"{app.name}-out")


def sizes(app: App, lines: Any) -> None:
    lines.map(lambda line: line * 3).to("sizes-out")


def windows(app: App, lines: Any) -> None:
    lines.key_by(str.lower, key=str).window(tumbling("1h", grace=0)).count("hours").final().map(str).to("windows-out")


def through_passage(name: str, config: dict[str, object]) -> Case:
    return Case(
        passage,
        [("a", str(BASE_MS), BASE_MS), ("a", str(FAR_MS), BASE_MS)],
        {f"{name}-out": [("k", f"{BASE_MS} ()", BASE_MS, None), ("k", f"{FAR_MS} ()", NOW, FAR_MS)]},
        {f"{name}-seen-repartition": config} if config else {},
    )


CASES = {
    "stamps": Case(
        stamps,
        [("a", str(time_ms), BASE_MS) for time_ms in (BASE_MS, FAR_MS, -1, 1_700_000_000)],
        {
            "stamps-out": [("a", str(BASE_MS), BASE_MS, None)]
            + [("a", str(time_ms), NOW, time_ms) for time_ms in (FAR_MS, -1, 1_700_000_000)],
            "stamps-recent": [("a", str(time_ms), NOW, time_ms) for time_ms in (BASE_MS, FAR_MS, -1, 1_700_000_000)],
        },
        {"stamps-recent": {"message.timestamp.before.max.ms": HOUR_MS}},
    ),
    "new": through_passage("new", {}),
    "strict": through_passage("strict", {"message.timestamp.after.max.ms": HOUR_MS}),
    "appended": through_passage("appended", {"message.timestamp.type": "LogAppendTime"}),
    "sizes": Case(
        sizes,
        [("a", "x" * 1000, BASE_MS), ("b", "x" * 5000, BASE_MS), (None, "z", BASE_MS), ("d", "y", BASE_MS)],
        {
            "sizes-out": [("d", "yyy", BASE_MS, None)],
            "dlq.streams-sizes": [
                ("sizes-in:0:0", None, NOW, BASE_MS),
                ("sizes-in:0:1", None, NOW, BASE_MS),
                (None, "zzz", NOW, BASE_MS),
            ],
        },
        {
            "sizes-out": {"max.message.bytes": 2000, "cleanup.policy": "compact"},
            "dlq.streams-sizes": {"max.message.bytes": 2000, "message.timestamp.before.max.ms": HOUR_MS},
        },
    ),
    "windows": Case(
        windows,
        [("a", "Tea", BASE_MS), ("b", "tea", BASE_MS + 5), ("c", "tea", BASE_MS + 2 * HOUR_MS)],
        {"windows-out": [("tea", "2", BASE_MS + HOUR_MS - 1, None)]},
    ),
}


def program(name: str) -> App:
    app = App(name, on_error="dead_letter")
    CASES[name].build(app, app.stream(f"{name}-in", key=str, value=str))
    return app


def shown(record: Any) -> tuple[Any, ...]:
    is_now = BASE_MS + 4 * HOUR_MS < record.timestamp_ms < BASE_MS + 50 * HOUR_MS
    header = dict(record.headers).get(TIMESTAMP)
    return record.key, record.value, NOW if is_now else record.timestamp_ms, header and int(header)


def compared(record: Any) -> tuple[Any, ...]:
    return *shown(record), [header for header in record.headers if not header[0].endswith("stacktrace")]


def in_a_world(name: str) -> dict[str, list[Any]]:
    case = CASES[name]
    with program(name).test(start=BASE_MS + 5 * HOUR_MS, topics=case.topics) as world:
        for key, value, time_ms in case.inputs:
            world.send(f"{name}-in", value, key, timestamp_ms=time_ms)
        return {topic: world.records(topic, key=str, value=str) for topic in case.expected}


@pytest.mark.parametrize("name", CASES)
@limited
async def test_a_program_writes_the_same_records(name: str, servers: LocalCluster, tmp_path: Path) -> None:
    case, simulated = CASES[name], await asyncio.to_thread(in_a_world, name)
    assert {topic: list(map(shown, records)) for topic, records in simulated.items()} == case.expected
    async with ottla.connect(servers) as client, client.producer(key=str, value=str) as producer:
        for topic in {**case.expected, **case.topics}:
            owner = {"owner": f"streams:{name}:repartition"} if topic.endswith("-repartition") else {}
            await client.admin.create_topic(topic, config=case.topics.get(topic, {}) | owner)
        for key, value, time_ms in case.inputs:
            await producer.send(f"{name}-in", value, key, timestamp_ms=time_ms)

        async def compare() -> None:
            for topic, records in simulated.items():
                async with client.consumer(topic, key=str, value=str) as consumer:
                    assert [compared(await anext(consumer)) for _ in records] == list(map(compared, records))

        worker = asyncio.create_task(program(name).serve(",".join(servers), data=str(tmp_path)))
        comparing = asyncio.create_task(compare())
        await asyncio.wait([worker, comparing], return_when=asyncio.FIRST_COMPLETED)
        await stopped(worker, comparing)
        comparing.result()


@limited
async def test_a_dead_letter_that_only_refers_to_its_record_is_retried_with_it(servers: LocalCluster) -> None:
    broken, mended = App("refers", on_error="dead_letter"), App("refers")
    broken.stream("refers-in", value=str).map(int, name="parse").to("refers-out")
    mended.stream("refers-in", value=str).map(len, name="parse").to("refers-out")
    config = {"max.message.bytes": 2000, "message.timestamp.before.max.ms": HOUR_MS}
    async with ottla.connect(servers) as client, client.producer(value=str) as producer:
        await client.admin.create_topic(broken.dead_letters, config=config)
        for size in (4000, 5000, 1):
            await producer.send("refers-in", "x" * size, timestamp_ms=BASE_MS)
        worker = asyncio.create_task(broken.serve(",".join(servers)))
        async with client.consumer(broken.dead_letters) as consumer:
            for _ in range(3):
                await anext(consumer)
        await stopped(worker)
        await client.admin.delete_records("refers-in", {0: 1})
        assert await retry(client, mended) == (2, 1)
        async with client.consumer("refers-out", value=int) as consumer:
            found = [await anext(consumer) for _ in range(2)]
        assert [(record.value, record.timestamp_ms) for record in found] == [(5000, BASE_MS), (1, BASE_MS)]
        while [
            (dead_letter.record.offset, dead_letter.is_whole)
            for dead_letter in await waiting_dead_letters(client, mended)
        ] != [(0, False)]:
            await asyncio.sleep(0.05)


TOPICS = {"compacted": {"cleanup.policy": "compact"}, "recent": {"message.timestamp.before.max.ms": HOUR_MS}}
REFUSED = [
    ("plain", {"timestamp_ms": FAR_MS}),
    ("plain", {"timestamp_ms": -1}),
    ("plain", {"timestamp_ms": 1_700_000_000}),
    ("plain", {"timestamp_ms": 1.5}),
    ("plain", {"headers": (("name", 7),)}),
    ("plain", {"headers": ((1, b""),)}),
    ("plain", {"key": b"x" * 1_048_500}),
    ("plain", {"partition": 1}),
    ("no name", {}),
    ("compacted", {}),
    ("recent", {"timestamp_ms": BASE_MS}),
]


def errors_in_a_world() -> list[tuple[type, str | None]]:
    found = []
    with App("errors").test(start=BASE_MS + 5 * HOUR_MS, topics=TOPICS) as world:
        for topic, options in REFUSED:
            with pytest.raises((ottla.OttlaError, TypeError)) as refused:
                world.send(topic, b"1", **options)
            found.append((refused.type, getattr(refused.value, "code", None)))
    return found


@limited
async def test_a_world_refuses_the_records_that_a_cluster_refuses(servers: LocalCluster) -> None:
    found = []
    async with ottla.connect(servers) as client:
        for topic in ("plain", *TOPICS):
            await client.admin.create_topic(topic, config=TOPICS.get(topic))
        for topic, options in REFUSED:
            with pytest.raises((ottla.OttlaError, TypeError)) as refused:
                async with client.producer() as producer:
                    await producer.send(topic, b"1", **options)
            found.append((refused.type, getattr(refused.value, "code", None)))
    assert await asyncio.to_thread(errors_in_a_world) == found
