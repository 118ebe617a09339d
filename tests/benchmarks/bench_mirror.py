"""Measures a mirror with default settings and real processes: ``python -m tests.benchmarks.bench_mirror [PART ...]``.

cpu      The CPU time per record of the copying process plus the destination's node: of the mirror, of `kafka-source`
         and of MirrorMaker 2. Each follows its own topic of one Kafka broker into a node of its own, in turns. Records
         are JSON of 1 KB in lz4 batches. Each first copies one round, and MirrorMaker as many as it needs to be warm.
lag      The greatest age of the last cut while the source gets records that cannot be compressed. A proxy adds the
         round-trip time between the mirror and the source. It does not limit TCP's window, as a real network would.
promote  The time of `ottla mirror promote -y`, including its start. All offsets have changed just before it.
memory   The greatest RSS of the mirror's process, which first copies a backlog in each partition, and then follows.

Each cluster has one node. Except for ``cpu``, the source is Ottla or, with ``--source kafka``, Apache Kafka.
``python -m tests.compatibility`` installs Kafka's jars. Those of MirrorMaker come from:

    mvn -f tests/benchmarks/mirror_maker/pom.xml -DoutputDirectory=DIR

Each figure is printed with its target, and is not asserted.
"""

import argparse
import asyncio
import json
import os
import random
import re
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from ottla.client import Client, TopicNotFound, connect
from ottla.client.reports.mirrors import mirror_names, read_state
from ottla.protocol.mirror_state import Cut
from tests.benchmarks.warm_up import warm_up
from tests.compatibility.install import CACHE
from tests.compatibility.oracle import ApacheKafka
from tests.connect.connectors.kafka.foreign_cluster import ALONE
from tests.helpers.polling import until, wait_until
from tests.helpers.ports import free_ports
from tests.processes.harness import Cluster, cpu_seconds_of, rss_bytes_of

OTTLA = (sys.executable, "-m", "ottla.cli.main")
PARTITIONS = 6
RECORD_BYTES = 1_000
TIMEOUT_S = 600.0
KAFKA_PORTS = """
listeners=PLAINTEXT://127.0.0.1:{plain},FAR://127.0.0.1:{far},CONTROLLER://127.0.0.1:{quorum}
advertised.listeners=PLAINTEXT://127.0.0.1:{plain},FAR://127.0.0.1:{proxy}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,FAR:PLAINTEXT
default.replication.factor=1
"""
KAFKA_SOURCE = """
[copy]
use = "kafka-source"
servers = "{source}"
patterns = ["{topic}"]
"""
# Only what it needs with single nodes, and to keep the name of the topic.
MIRROR_MAKER = """
clusters = a, b
a.bootstrap.servers = {source}
b.bootstrap.servers = {destination}
a->b.enabled = true
a->b.topics = {topic}
replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy
replication.factor = 1
checkpoints.topic.replication.factor = 1
heartbeats.topic.replication.factor = 1
offset-syncs.topic.replication.factor = 1
offset.storage.replication.factor = 1
status.storage.replication.factor = 1
config.storage.replication.factor = 1
"""


# --- The source -------------------------------------------------------------------------------------------------------


class Source:
    """A cluster to copy. The mirror connects to ``far``, and all other clients to ``servers``. Methods block."""

    def __init__(self, servers: str, far: str) -> None:
        self.servers, self.far = servers, far

    def create(self, topics: Sequence[str], partitions: int) -> None:
        admin = AdminClient({"bootstrap.servers": self.servers})
        for topic in topics:
            admin.create_topics([NewTopic(topic, partitions, 1)])[topic].result()

    def producer(self, **settings: object) -> Producer:
        return Producer({"bootstrap.servers": self.servers, "enable.idempotence": True, **settings})

    def fill(self, topics: Sequence[str], partitions: int, count: int, values: Sequence[bytes], **more: object) -> None:
        """Write ``count`` records to each topic, to its partitions in turns."""
        failures: list[object] = []
        reports = {"delivery.report.only.error": True, "on_delivery": lambda error, _: failures.append(error)}
        producer = self.producer(**reports, **more)
        for topic in topics:
            producer.list_topics(topic)  # otherwise it finds a new topic only after a second
            for number in range(count):
                while True:
                    with suppress(BufferError):
                        producer.produce(topic, values[number % len(values)], partition=number % partitions)
                        break
                    producer.poll(0.01)
        assert producer.flush(TIMEOUT_S) == 0
        assert not failures, failures[0]

    def commit(self, groups: Sequence[str], topic: str, partitions: int, offset: int) -> None:
        # Not with AdminClient, whose first commit to a new Kafka cluster can time out.
        offsets = [TopicPartition(topic, number, offset) for number in range(partitions)]
        for group in groups:
            with closing(Consumer({"bootstrap.servers": self.servers, "group.id": group})) as consumer:
                wait_until(partial(commit_error, consumer, offsets), accept=lambda error: error is None, interval_s=1)


def commit_error(consumer: Consumer, offsets: list[TopicPartition]) -> object:
    """Commit, and return the error, if any. A new coordinator refuses while it loads."""
    try:
        return next((each.error for each in consumer.commit(offsets=offsets, asynchronous=False) if each.error), None)
    except KafkaException as error:
        return error


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay_s: float) -> None:
    """Pass on the bytes of one direction, each after the delay."""
    waiting: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

    async def receive() -> None:
        with suppress(OSError):
            while data := await reader.read(1 << 20):
                waiting.put_nowait((time.monotonic() + delay_s, data))
        waiting.put_nowait((0.0, b""))

    receiving = asyncio.create_task(receive())
    try:
        with suppress(OSError):
            while (item := await waiting.get())[1]:
                await asyncio.sleep(item[0] - time.monotonic())
                writer.write(item[1])
                await writer.drain()
    finally:
        receiving.cancel()
        writer.close()


async def relay(
    port: int, round_trip_s: float, unused: set[int], reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    unused.discard(port)
    with suppress(asyncio.CancelledError):  # Python 3.11 logs a handler that is cancelled at the end
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        delay_s = round_trip_s / 2
        await asyncio.gather(forward(reader, far_writer, delay_s), forward(far_reader, writer, delay_s))


@asynccontextmanager
async def source_of(kind: str, jars: Path, directory: Path, round_trip_s: float = 0) -> AsyncIterator[Source]:
    """Run a source. With a round-trip time, its second listeners advertise proxies."""
    far, proxy, far_http, proxy_http = free_ports(4)
    async with AsyncExitStack() as stack:
        if kind == "kafka":
            cluster = ApacheKafka(directory / "source", jars, size=1, more=ALONE)
            path = cluster.node(1).directory / "server.properties"
            quorum = path.read_text().partition("CONTROLLER://127.0.0.1:")[2].split()[0]
            ports = KAFKA_PORTS.format(plain=cluster.node(1).port, far=far, proxy=proxy, quorum=quorum)
            path.write_text(path.read_text() + ports)
        else:
            settings = {"kafka.external.listen": far, "kafka.external.advertise": proxy}
            settings |= {"http.external.listen": far_http, "http.external.advertise": proxy_http}
            flags = [f"--set={name}=127.0.0.1:{port}" for name, port in settings.items() if round_trip_s]
            (directory / "source").mkdir()
            cluster = Cluster(directory / "source", 1, *flags, kafka=True)
        stack.push_async_exit(cluster.__aexit__)
        await cluster.start()
        proxies = {proxy: far} if kind == "kafka" else {proxy: far, proxy_http: far_http}
        unused = set(proxies.values()) if round_trip_s else set()
        for listening, port in proxies.items() if round_trip_s else ():
            handler = partial(relay, port, round_trip_s, unused)
            stack.callback((await asyncio.start_server(handler, "127.0.0.1", listening)).close)
        yield Source(cluster.kafka_servers, f"127.0.0.1:{proxy}" if round_trip_s else cluster.kafka_servers)
        assert not unused, "the mirror has bypassed a proxy"


def documents() -> list[bytes]:
    """Return JSON records that lz4 compresses to about half."""
    rng = random.Random(1)
    words = [rng.randbytes(4).hex() for _ in range(300)]
    texts = (" ".join(rng.choices(words, k=120))[: RECORD_BYTES - 28] for _ in range(10_000))
    return [json.dumps({"id": 10**8 + number, "text": text}).encode() for number, text in enumerate(texts)]


# --- The destination --------------------------------------------------------------------------------------------------


class Copy(NamedTuple):
    """A process that copies, and the cluster into which it does."""

    process: asyncio.subprocess.Process
    cluster: Cluster
    client: Client
    log: Path

    def cpu_seconds(self) -> tuple[float, float]:
        return cpu_seconds_of(self.process.pid), self.cluster.node(1).cpu_seconds()

    async def wait(self, condition: Callable[[], object], what: str) -> None:
        def checked() -> object:
            assert self.process.returncode is None, self.log.read_text()[-4000:]
            return condition()

        await until(checked, what, explain=lambda: self.log.read_text()[-4000:], interval_s=0.25, timeout_s=TIMEOUT_S)

    async def cut(self) -> Cut | None:
        """Return the mirror's last cut if it lacks nothing."""
        if not await mirror_names(self.client):
            return None
        state = (await read_state(self.client, "main")).state
        return state.cut if state.cut is not None and state.cut.time_ms == state.whole_ms else None


@asynccontextmanager
async def copying(directory: Path, command: Callable[[Cluster], Sequence[str]]) -> AsyncIterator[Copy]:
    """Run a new destination, and the command that copies into it."""
    directory.mkdir()
    environment = {name: value for name, value in os.environ.items() if not name.startswith("OTTLA_")}
    async with Cluster(directory, 1, kafka=True) as cluster, connect(cluster.servers) as client:
        with (log := directory / "copy.log").open("wb") as file:
            process = await asyncio.create_subprocess_exec(
                *command(cluster), stdout=file, stderr=file, cwd=directory, env=environment, start_new_session=True
            )
        try:
            yield Copy(process, cluster, client, log)
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()


def mirror_of(source: Source) -> Callable[[Cluster], Sequence[str]]:
    return lambda cluster: (*OTTLA, "mirror", "run", "--from", source.far, "--servers", cluster.servers[0])


def verdict(figure: float, target: float, unit: str = "") -> str:
    return f"{figure:,.2f}{unit} (target: at most {target:g}{unit}, {'met' if figure <= target else 'MISSED'})"


# --- cpu --------------------------------------------------------------------------------------------------------------


def copier(name: str, source: Source, options: argparse.Namespace, file: Path, cluster: Cluster) -> Sequence[str]:
    """Write the settings with which a copier follows the topic of its own name, and return its command."""
    servers = ("--servers", cluster.servers[0])
    if name == "mirror":
        file.write_text(f'from = "{source.servers}"\ntopics = ["{name}"]\n')
        return *OTTLA, "mirror", "run", str(file), *servers
    if name == "kafka-source":
        file.write_text(KAFKA_SOURCE.format(source=source.servers, topic=name))
        return *OTTLA, "connect", "run", str(file), *servers
    file.write_text(MIRROR_MAKER.format(source=source.servers, destination=cluster.kafka_servers, topic=name))
    main_class = "org.apache.kafka.connect.mirror.MirrorMaker"
    return "java", "-Xmx1g", "-cp", f"{options.mirror_maker}/*", main_class, str(file)


async def follow(source: Source, copy: Copy, topic: str, count: int, values: Sequence[bytes]) -> tuple[float, float]:
    """Write records, and return the CPU seconds of the process and of the node until they are copied."""
    before = copy.cpu_seconds()
    await asyncio.to_thread(source.fill, [topic], PARTITIONS, count, values, **{"compression.type": "lz4"})
    # Only the mirror keeps offsets, but all keep timestamps. So a later record in each partition shows the end.
    await asyncio.sleep(0.01)
    marks = dict.fromkeys(range(PARTITIONS), int(time.time() * 1000))
    await asyncio.to_thread(source.fill, [topic], PARTITIONS, PARTITIONS, [b"end"])

    async def is_copied() -> bool:
        with suppress(TopicNotFound):
            await copy.client.admin.describe_topic(topic)
            async with copy.client.consumer(topic) as consumer:
                return None not in (await consumer.offsets_for_times(marks)).values()
        return False

    await copy.wait(is_copied, f"{topic} is copied")
    process_s, node_s = copy.cpu_seconds()
    return process_s - before[0], node_s - before[1]


async def cpu(options: argparse.Namespace, directory: Path) -> None:
    names, values = ["mirror", "kafka-source", "MirrorMaker"], documents()
    if not any(options.mirror_maker.glob("connect-mirror-*.jar")):
        print(f"cpu: {names.pop()} is skipped, because {options.mirror_maker} has no connect-mirror")
    async with source_of("kafka", options.jars, directory) as source, AsyncExitStack() as stack:
        await asyncio.to_thread(source.create, names, PARTITIONS)
        copies = {}
        for name in names:
            command = partial(copier, name, source, options, directory / f"{name}.settings")
            copies[name] = await stack.enter_async_context(copying(directory / name, command))
            await follow(source, copies[name], name, options.records, values)

        async def step() -> float:
            process_s, _ = await follow(source, copies["MirrorMaker"], "MirrorMaker", options.records, values)
            return process_s / options.records * 1e6

        if "MirrorMaker" in copies:
            await warm_up("MirrorMaker", [copies["MirrorMaker"].process.pid], step)
        rounds: dict[str, list[tuple[float, float]]] = {name: [] for name in names}
        for _ in range(options.rounds):
            for name, copy in copies.items():
                rounds[name].append(await follow(source, copy, name, options.records, values))
        for name, copy in copies.items():
            partitions = (await copy.client.admin.describe_topic(name)).partitions
            assert sum(each.end_offset for each in partitions) > (1 + options.rounds) * options.records
            process_us, node_us = (median(each) / options.records * 1e6 for each in zip(*rounds[name], strict=True))
            stored = sum(each.size_bytes for each in partitions) / 1e6
            print(f"cpu: {name} {process_us:.2f} us per record, its node {node_us:.2f} us; {stored:,.0f} MB stored")
    for name in names[1:]:
        ratios = [sum(own) / sum(other) for own, other in zip(rounds["mirror"], rounds[name], strict=True)]
        print(f"cpu: mirror / {name}, the median of {options.rounds} rounds: {verdict(median(ratios), 0.25)}")


# --- lag --------------------------------------------------------------------------------------------------------------


def produce_steadily(source: Source, megabytes_per_s: float, seconds: float) -> float:
    """Write at this rate, and commit a group's offsets every second. Returns the rate that was reached."""
    producer, values = source.producer(), [os.urandom(RECORD_BYTES) for _ in range(1_000)]
    producer.list_topics("load")
    began_s, sent, commits = time.monotonic(), 0, 0
    while (passed_s := time.monotonic() - began_s) < seconds:
        with suppress(BufferError):
            while sent < passed_s * megabytes_per_s * 1e6 / RECORD_BYTES:
                producer.produce("load", values[sent % len(values)], partition=sent % PARTITIONS)
                sent += 1
        if passed_s > commits:
            source.commit(["readers"], "load", PARTITIONS, (sent - len(producer)) // (2 * PARTITIONS))
            commits += 1
        producer.poll(0)
        time.sleep(0.01)
    assert producer.flush(TIMEOUT_S) == 0
    return sent * RECORD_BYTES / 1e6 / (time.monotonic() - began_s)


async def lag(options: argparse.Namespace, directory: Path) -> None:
    for round_trip_ms in (0, 50):
        (home := directory / f"{round_trip_ms}ms").mkdir()
        async with source_of(options.source, options.jars, home, round_trip_ms / 1000) as source:
            await asyncio.to_thread(source.create, ["load"], PARTITIONS)
            await asyncio.to_thread(source.commit, ["readers"], "load", PARTITIONS, 0)
            async with copying(home / "copy", mirror_of(source)) as copy:
                await copy.wait(copy.cut, "the first cut")
                load = asyncio.create_task(asyncio.to_thread(produce_steadily, source, options.rate, options.seconds))
                ages_s = []
                while not load.done():
                    whole_ms = (await read_state(copy.client, "main")).state.whole_ms
                    ages_s.append(time.time() - whole_ms / 1000)
                    await asyncio.sleep(0.1)
        setting = f"{load.result():.1f} MB/s, {round_trip_ms} ms round trip"
        print(f"lag: {setting}: the greatest age of the last cut is {verdict(max(ages_s), 10, ' s')}", flush=True)


# --- promote ----------------------------------------------------------------------------------------------------------


async def promote(options: argparse.Namespace, directory: Path) -> None:
    partitions = options.offsets // options.groups
    groups = [f"group-{number}" for number in range(options.groups)]
    async with source_of(options.source, options.jars, directory) as source:
        await asyncio.to_thread(source.create, ["read"], partitions)
        await asyncio.to_thread(source.fill, ["read"], partitions, 2 * partitions, [b"x"])
        await asyncio.to_thread(source.commit, groups, "read", partitions, 1)
        async with copying(directory / "copy", mirror_of(source)) as copy:
            await copy.wait(copy.cut, "the first cut")
            await asyncio.to_thread(source.commit, groups, "read", partitions, 2)
            began_s = time.monotonic()
            command = (*OTTLA, "mirror", "promote", "-y", "--servers", copy.cluster.servers[0])
            running = await asyncio.create_subprocess_exec(*command, stderr=asyncio.subprocess.PIPE)
            _, output = await running.communicate()
            seconds = time.monotonic() - began_s
            assert running.returncode == 0, output.decode()
            for group in groups:
                described = await copy.client.admin.describe_group(group)
                assert [each.committed for each in described.partitions] == [2] * partitions, group
    print(f"promote: {len(groups):,} groups with {partitions:,} offsets each: {verdict(seconds, 10, ' s')}")


# --- memory -----------------------------------------------------------------------------------------------------------

TOPIC_PARTITIONS, BACKLOG, GROUPS = 10, 50, 20


async def memory(options: argparse.Namespace, directory: Path) -> None:
    topics = [f"topic-{number}" for number in range(max(1, options.partitions // TOPIC_PARTITIONS))]
    count, values = len(topics) * TOPIC_PARTITIONS, [os.urandom(RECORD_BYTES) for _ in range(1_000)]
    async with source_of(options.source, options.jars, directory) as source:
        await asyncio.to_thread(source.create, topics, TOPIC_PARTITIONS)
        await asyncio.to_thread(source.fill, topics, TOPIC_PARTITIONS, BACKLOG * TOPIC_PARTITIONS, values)
        for number, topic in enumerate(topics):  # each partition has one group offset
            await asyncio.to_thread(source.commit, [f"group-{number % GROUPS}"], topic, TOPIC_PARTITIONS, 1)
        async with copying(directory / "copy", mirror_of(source)) as copy:
            await copy.wait(copy.cut, "the first cut")
            cut = await copy.cut()
            assert cut is not None
            assert [each.end for name in topics for each in cut.topics[name]] == [BACKLOG] * count
            until_s = time.monotonic() + options.seconds
            while time.monotonic() < until_s:
                await asyncio.to_thread(source.fill, topics, TOPIC_PARTITIONS, TOPIC_PARTITIONS, values)
                await asyncio.sleep(min(10, options.seconds))
            status = Path(f"/proc/{copy.process.pid}/status").read_text()
            peak, last = int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) * 1024, rss_bytes_of(copy.process.pid)
    print(
        f"memory: {count:,} partitions: {last / 1e6:.0f} MB at the end, the peak is {verdict(peak / 1e6, 300, ' MB')}"
    )


PARTS = {"cpu": cpu, "lag": lag, "promote": promote, "memory": memory}


def main() -> None:
    """Print the figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help="default: all")
    parser.add_argument("--source", choices=("ottla", "kafka"), default="ottla")
    parser.add_argument("--jars", type=Path, default=CACHE / "kafka" / "jars")
    parser.add_argument("--mirror-maker", type=Path, default=CACHE / "mirror-maker" / "jars", metavar="DIR")
    parser.add_argument("--records", type=int, default=300_000, help="cpu: in each round")
    parser.add_argument("--rounds", type=int, default=3, help="cpu")
    parser.add_argument("--rate", type=float, default=10, help="lag: MB/s")
    parser.add_argument("--seconds", type=float, default=65, help="lag, memory: settings are followed every 30 s")
    parser.add_argument("--offsets", type=int, default=10_000, help="promote: of all groups together")
    parser.add_argument("--groups", type=int, default=100, help="promote")
    parser.add_argument("--partitions", type=int, default=5_000, help="memory")
    options = parser.parse_args()
    parts = options.parts or list(PARTS)
    if unknown := [name for name in parts if name not in PARTS]:
        parser.error(f"there is no part {unknown[0]}; choose from {', '.join(PARTS)}")
    if ("cpu" in parts or options.source == "kafka") and not any(options.jars.glob("kafka_2*.jar")):
        parser.error(f"{options.jars} has no Kafka broker; name its jars with --jars")
    for name in parts:
        with tempfile.TemporaryDirectory() as directory:
            asyncio.run(PARTS[name](options, Path(directory)))


if __name__ == "__main__":
    main()
