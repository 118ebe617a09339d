"""The clusters that bench_shapes compares. Each is paused until its turn."""

import argparse
import asyncio
import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from typing import Any

from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType
from confluent_kafka.cimpl import NewTopic

from tests.benchmarks.bench_cluster import remove_topic
from tests.compatibility.oracle import ApacheKafka
from tests.helpers.polling import until
from tests.processes.harness import Cluster, cpu_seconds_of, rss_bytes_of

REPLICAS = 3
PAUSE_MS = 3_600_000
SETTINGS = (
    f"broker.session.timeout.ms={PAUSE_MS}",
    f"replica.lag.time.max.ms={PAUSE_MS}",
    "auto.leader.rebalance.enable=false",
)
"""With these, no leader changes because of a pause, or during a measurement."""
SETTLED_CORES = 0.35
"""A cluster that uses less CPU has opened its logs and caught up."""
TIMEOUT_S = 600
OFFSETS_TOPIC = "__consumer_offsets"
SYNCS_FILE = "syncs"
FLUSH_CONFIGS = {
    "ottla-os": {"flush": "os"},
    "kafka": {"flush.messages": str(2**63 - 1)},  # its default
    "kafka-sync": {"flush.messages": "1"},
}

Sample = dict[str, float]
Samples = dict[str, list[Sample]]
"""The rounds of one case, by the name of the cluster."""


def median_ratio(samples: Samples, other: str, figure: str) -> float:
    return median(ours[figure] / theirs[figure] for ours, theirs in zip(samples["ottla"], samples[other], strict=True))


class Target:
    """A cluster under test: an Ottla ``Cluster`` or ``ApacheKafka``."""

    def __init__(self, name: str, cluster: Any, directory: Path) -> None:
        """Names with the same first word share a cluster, and differ in the configs of their topics."""
        self.name = name
        self.is_kafka = name.startswith("kafka")
        self.suffix = "".join(name.partition("-")[1:]).replace("-", "_")  # of its topics
        self._flush = FLUSH_CONFIGS.get(name, {})
        self.cluster = cluster
        self.directory = directory
        self.bootstrap: str = cluster.kafka_servers

    @property
    def pids(self) -> list[int]:
        return [node._process.pid for node in self.cluster.nodes if node.running]

    def cpu_seconds(self) -> float:
        return sum(map(cpu_seconds_of, self.pids))

    def rss_bytes(self) -> int:
        return sum(map(rss_bytes_of, self.pids))

    def syncs(self) -> int:
        """Return the number of all nodes' syncs so far, if they are delayed, and otherwise 0."""
        path = self.directory / SYNCS_FILE
        return path.stat().st_size if path.exists() else 0

    def signal(self, number: signal.Signals) -> None:
        for pid in self.pids:
            os.kill(pid, number)

    @contextlib.contextmanager
    def resumed(self) -> Iterator[None]:
        self.signal(signal.SIGCONT)
        yield
        self.signal(signal.SIGSTOP)

    def admin(self) -> AdminClient:
        return AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})

    async def create(self, topics: list[str], partitions: int) -> None:
        admin = self.admin()
        config = {"min.insync.replicas": "2", **self._flush}
        wanted = [NewTopic(topic, partitions, REPLICAS, config=config) for topic in topics]
        for created in admin.create_topics(wanted, request_timeout=TIMEOUT_S).values():
            await asyncio.wrap_future(created)
        await self.settle()

    async def delete(self, topics: list[str]) -> None:
        """Return when the files are gone too."""
        if not self.is_kafka:
            for topic in topics:
                await remove_topic(self.cluster, topic)
            return
        admin = self.admin()
        for deleted in admin.delete_topics(topics, request_timeout=TIMEOUT_S).values():
            await asyncio.wrap_future(deleted)

        def is_deleted() -> bool:
            return not any(path for topic in topics for path in self.directory.glob(f"*/data/{topic}-*"))

        await until(is_deleted, "Kafka has deleted the logs", interval_s=0.1, timeout_s=TIMEOUT_S)

    async def settle(self) -> None:
        """Wait until the nodes are nearly idle, and all replicas are in sync."""
        admin = self.admin()
        async with asyncio.timeout(TIMEOUT_S):
            if self.is_kafka and any(self.directory.glob(f"*/data/{OFFSETS_TOPIC}-0")):
                entries = [
                    ConfigEntry(*each, incremental_operation=AlterConfigOpType.SET) for each in self._flush.items()
                ]
                offsets = ConfigResource(ResourceType.TOPIC, OFFSETS_TOPIC, incremental_configs=entries)
                await asyncio.wrap_future(admin.incremental_alter_configs([offsets])[offsets])
            while True:
                before_s = self.cpu_seconds()
                await asyncio.sleep(0.5)
                if self.cpu_seconds() - before_s < SETTLED_CORES * 0.5:
                    topics = (await asyncio.to_thread(admin.list_topics, timeout=TIMEOUT_S)).topics.values()
                    if all(len(each.isrs) == REPLICAS for topic in topics for each in topic.partitions.values()):
                        return

    def evict(self, topics: list[str]) -> None:
        """Remove the topics' segments from the page cache."""
        paths = [path for topic in topics for path in self.directory.rglob(f"*{topic}-*/*.log")]
        assert paths, f"no segments of {topics} in {self.directory}"
        for path in paths:
            with path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def with_slow_syncs(directory: Path, delay_ms: float) -> tuple[str, ...]:
    """Return the words before a command whose syncs are to be delayed and counted. This needs a C compiler."""
    if not delay_ms:
        return ()
    directory.mkdir(exist_ok=True)
    library = directory / "slow_syncs.so"
    subprocess.run(("cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("slow_syncs.c")), check=True)
    return (
        "env",
        f"LD_PRELOAD={library}",
        f"SYNC_DELAY_US={delay_ms * 1000:.0f}",
        f"SYNC_COUNT={directory / SYNCS_FILE}",
    )


async def start_targets(options: argparse.Namespace, directory: Path, stack: AsyncExitStack) -> list[Target]:
    """Start the clusters one after the other, and pause each."""
    targets = []
    for name in ("ottla", "beside") if options.beside or options.beside_set else ("ottla",):
        (directory / name).mkdir()
        settings = (*SETTINGS, *((options.beside_set,) if options.beside_set and name == "beside" else ()))
        cluster = Cluster(directory / name, 3, *(word for each in settings for word in ("--set", each)), kafka=True)
        is_other = options.beside and name == "beside"
        program = Path(options.beside).absolute() if is_other else Path(sys.executable).with_name("ottla")
        for node in cluster:
            node.command = (*with_slow_syncs(directory / name, options.sync_ms), str(program), "start")
        targets.append(Target(name, await stack.enter_async_context(cluster), directory / name))
        targets[-1].signal(signal.SIGSTOP)
    if options.other_flush:
        targets.append(Target("ottla-os", targets[0].cluster, directory / "ottla"))
    if options.jars:
        settings = (*SETTINGS, "log.segment.delete.delay.ms=500")
        kafka = ApacheKafka(directory / "kafka", Path(options.jars), more="\n".join(settings))
        for broker in kafka.nodes:
            java = "java", "-Xmx1g", "-cp", f"{options.jars}/*"  # all of Java's compilers, as in production
            broker._java = (*with_slow_syncs(directory / "kafka", options.sync_ms), *java)
        stack.push_async_exit(kafka.__aexit__)
        await kafka.start()
        targets.append(Target("kafka", kafka, directory / "kafka"))
        await targets[-1].settle()
        targets[-1].signal(signal.SIGSTOP)
        if options.other_flush:
            targets.append(Target("kafka-sync", kafka, directory / "kafka"))
    return targets
