"""A tiered and a local topic of real nodes get the same random history. Three clients must get the same from both.

The history has transactions, timestamps out of order, trims, moves to empty replicas, and killed leaders. Needs java
and a directory of Kafka's jars, named by OTTLA_KAFKA_JARS.
"""

import asyncio
import contextlib
import json
import os
import shutil
import subprocess
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest

from ottla.client.client import Client, connect
from ottla.client.consume.offsets import list_offsets
from ottla.protocol.offsets import AT_TIME, EARLIEST, EARLIEST_LOCAL, LATEST, LATEST_TIERED, MAX_TIME
from tests.processes.harness import Cluster

from .registry import SHORT_LIVED_JAVA
from .target import LONG_SESSION

JARS = os.environ.get("TESTS_KAFKA_JARS", "")  # conftest.py renames OTTLA_KAFKA_JARS

pytestmark = [
    pytest.mark.real_system,
    pytest.mark.skipif(not shutil.which("java"), reason="java is not installed"),
    pytest.mark.skipif(
        not Path(JARS).is_dir() or not JARS, reason="OTTLA_KAFKA_JARS names no directory of Kafka's jars"
    ),
]

TOPICS = TIERED, LOCAL = "tiered", "local"
CONFIG = {"internal.segment.bytes": 6_000, "local.retention.bytes": 0, "retention.ms": -1, "min.insync.replicas": 1}
SETTINGS = ("remote.part.bytes=2500", "log.retention.check.interval.ms=500", "auto.leader.rebalance.enable=false")
ISOLATIONS = COMMITTED, UNCOMMITTED = "read_committed", "read_uncommitted"
READ = "read"
EVENTS = ("trim", "trim", "move", "move", "kill", "open")


class Query(NamedTuple):
    """A read from the offset ``number`` to the end, or an offset query. That returns -1 if it finds nothing."""

    isolation: str
    kind: str
    number: int = 0


Ask = Callable[[str, Query], Awaitable[Any]]


class Abort(Exception):
    pass


# --- clients ----------------------------------------------------------------------------------------------------------


def with_sdk(client: Client) -> Ask:
    async def ask(topic: str, query: Query) -> Any:
        if query.kind == READ:
            async with client.consumer(topic, start=query.number, isolation=query.isolation) as consumer:
                return [[each.offset, each.timestamp_ms, each.value.decode()] async for each in consumer.read_to_end()]
        topic_id = (await client.admin._cluster.current_topic(topic)).topic_id
        options = {"timestamp_ms": query.number or None, "committed": query.isolation == COMMITTED}
        offset = (await list_offsets(client.admin._cluster, topic_id, [0], query.kind, timeout_s=60, **options))[
            0
        ].offset
        return -1 if offset is None else offset

    return ask


def with_librdkafka(servers: str) -> Ask:
    kafka = pytest.importorskip("confluent_kafka", reason="confluent-kafka is not installed")
    from confluent_kafka.admin import AdminClient, OffsetSpec

    settings = {"bootstrap.servers": servers, "log_level": 0}
    specs = {EARLIEST: OffsetSpec.earliest(), LATEST: OffsetSpec.latest(), MAX_TIME: OffsetSpec.max_timestamp()}

    def read(topic: str, query: Query) -> list[Any]:
        options = {"isolation.level": query.isolation, "enable.partition.eof": True, "fetch.wait.max.ms": 20}
        consumer, records = kafka.Consumer({**settings, **options, "group.id": "g", "auto.offset.reset": "error"}), []
        with contextlib.closing(consumer):
            consumer.assign([kafka.TopicPartition(topic, 0, query.number)])
            while not (message := consumer.poll(60)).error():
                records.append([message.offset(), message.timestamp()[1], message.value().decode()])
            assert message.error().code() == kafka.KafkaError._PARTITION_EOF, message.error()
        return records

    def offset(topic: str, query: Query) -> int:
        admin = AdminClient(settings)  # a new one, because it does not retry at a former leader
        spec = {kafka.TopicPartition(topic, 0): specs.get(query.kind) or OffsetSpec.for_timestamp(query.number)}
        isolation = kafka.IsolationLevel[query.isolation.upper()]
        (found,) = admin.list_offsets(spec, isolation_level=isolation, request_timeout=60).values()
        return found.result().offset

    return lambda topic, query: asyncio.to_thread(read if query.kind == READ else offset, topic, query)


@contextlib.asynccontextmanager
async def with_java(servers: str) -> AsyncIterator[Ask]:
    command = [*SHORT_LIVED_JAVA, "-cp", f"{JARS}/*", str(Path(__file__).with_name("KafkaQueries.java")), servers]
    java = await asyncio.create_subprocess_exec(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, limit=1 << 24)

    async def ask(topic: str, query: Query) -> Any:
        java.stdin.write(" ".join([topic, *map(str, query)]).encode() + b"\n")
        return json.loads(await java.stdout.readline())

    try:
        yield ask
    finally:
        with contextlib.suppress(ProcessLookupError):
            java.kill()
        await java.communicate()


# --- the history ------------------------------------------------------------------------------------------------------


class History:
    """Each step changes both topics, and ends when their offsets are equal again."""

    def __init__(self, cluster: Cluster, client: Client, clients: dict[str, Ask], seed: int) -> None:
        self.cluster, self.client, self.clients = cluster, client, clients
        self.random = Random(seed)
        self.times: list[int] = []
        self.remote_reads = 0  # that began below the local start and returned records
        self._first_ms = int(time.time() + 1_800) * 1000  # later than all markers, whose times differ in the topics

    async def offset(self, kind: str, topic: str = TIERED, isolation: str = UNCOMMITTED) -> int:
        return await self.clients["SDK"](topic, Query(isolation, kind))

    async def write(self, writer: Any) -> None:
        random = self.random
        for _ in range(random.randrange(3, 12)):
            sent = []
            for _ in range(random.choice([1, 1, 6])):
                self.times.append(at_ms := self._first_ms + 5 * len(self.times) + random.randrange(-400, 400))
                value = b"%d." % len(self.times) * random.randrange(1, 80)
                sent += [writer.send_nowait(topic, value, timestamp_ms=at_ms) for topic in TOPICS]
            await asyncio.gather(*sent)

    async def transact(self, producer: Any, *, compares: bool) -> None:
        with contextlib.suppress(Abort):
            async with self.client.transaction("writer", timeout_s=300) as transaction:
                for writer in (transaction, producer, transaction):
                    await self.write(writer)
                end = await self.offset(LATEST)
                if compares:
                    await self.compare()
                if self.random.random() < 0.5:
                    raise Abort
        for topic in TOPICS:
            while await self.offset(LATEST, topic, COMMITTED) <= end:
                await asyncio.sleep(0.05)

    async def trim(self) -> None:
        start = await self.offset(EARLIEST)
        start = self.random.randint(start, (start + await self.offset(LATEST)) // 2)
        for topic in TOPICS:
            assert await self.client.admin.delete_records(topic, {0: start}) == {0: start}

    async def move(self) -> None:
        """Replace each leader by the node that has no replica."""
        for topic, state in (await self._states()).items():
            (empty,) = {1, 2, 3} - set(state.replicas)
            await self.client.admin.move_partitions({(topic, 0): [empty, *set(state.replicas) - {state.leader}]})
        await self._until_in_sync()
        await self.client.admin.elect_leaders([(topic, 0) for topic in TOPICS])
        await self._until_in_sync()

    async def kill(self) -> None:
        node = self.cluster.node((await self._states())[TIERED].leader)
        await node.kill()
        await node.start()
        await node.until_ready()
        await self._until_in_sync()

    async def _states(self) -> dict[str, Any]:
        topics = await self.client.admin.list_topics(current=True)
        return {topic.name: topic.partitions[0] for topic in topics if topic.name in TOPICS}

    async def _until_in_sync(self) -> None:
        while not all(len(each.isr) == len(each.replicas) == 2 for each in (await self._states()).values()):
            await asyncio.sleep(0.1)

    async def until_offloaded(self) -> None:
        """Wait until the leader has at most a few segments."""
        while await self.offset(LATEST) - await self.offset(EARLIEST_LOCAL) > 100:
            await asyncio.sleep(0.1)

    async def compare(self) -> None:
        random, first, local = self.random, await self.offset(EARLIEST), await self.offset(EARLIEST_LOCAL)
        starts = (first, random.randint(first, await self.offset(LATEST, isolation=COMMITTED)))
        times = (1, *(random.choice(self.times) + random.randrange(2) for _ in range(3)), max(self.times) + 1)
        queries = [Query(isolation, READ, start) for isolation in ISOLATIONS for start in starts]
        queries += [Query(isolation, kind) for isolation in ISOLATIONS for kind in (LATEST, MAX_TIME)]
        queries += [Query(COMMITTED, EARLIEST), *(Query(random.choice(ISOLATIONS), AT_TIME, each) for each in times)]
        for query in queries:
            expected = await self.clients["SDK"](LOCAL, query)
            for name, ask in random.sample(sorted(self.clients.items()), len(self.clients)):  # the first finds no cache
                assert await ask(TIERED, query) == await ask(LOCAL, query) == expected, (name, query)
            self.remote_reads += query.kind == READ and query.number < local and bool(expected)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [0])
async def test_a_tiered_and_a_local_topic_give_each_client_the_same_results(seed: int, tmp_path: Path) -> None:
    flags = ["--remote", str(tmp_path / "store"), *(f"--set={each}" for each in (*SETTINGS, LONG_SESSION))]
    async with (
        asyncio.timeout(600),
        Cluster(tmp_path, 3, *flags, kafka=True) as cluster,
        connect(cluster.servers) as client,
        client.producer() as producer,
        with_java(cluster.kafka_servers) as java,
    ):
        clients = {"SDK": with_sdk(client), "confluent-kafka": with_librdkafka(cluster.kafka_servers), "Java": java}
        history = History(cluster, client, clients, seed)
        for topic, config in ((TIERED, CONFIG), (LOCAL, CONFIG | {"remote.storage.enable": "false"})):
            await client.admin.create_topic(topic, partitions=1, replication=2, config=config)
        for event in ("none", *history.random.sample(EVENTS, len(EVENTS))):
            await history.write(producer)
            await history.transact(producer, compares=event == "open")
            await history.until_offloaded()
            if event in ("trim", "move", "kill"):
                await getattr(history, event)()
            await history.compare()
        assert history.remote_reads >= len(EVENTS)
        first, local, tiered = [
            await java(TIERED, Query(COMMITTED, k)) for k in (EARLIEST, EARLIEST_LOCAL, LATEST_TIERED)
        ]
        assert first < local <= tiered + 1
        assert await java(LOCAL, Query(COMMITTED, EARLIEST_LOCAL)) == first
        assert await java(LOCAL, Query(COMMITTED, LATEST_TIERED)) == -1
