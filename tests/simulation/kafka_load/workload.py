"""Starts and stops the Kafka clients of a run, and checks their results."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from ottla.client.client import connect

from ..workload import VERIFY_S_MAX
from ..world import CLIENT, SimulatedCluster, seeded
from .consumers import Committer, Consumer
from .history import History, Log, require
from .producers import Producer, TransactionalProducer
from .requests import TOPICS, Metadata

SETTINGS = {"offsets_topic_num_partitions": 1, "transaction_state_log_num_partitions": 1}
"""There is one group and one transactional id. Idle partitions would only slow the checks of invariants down."""
FINISH_S_MAX = 30.0


class KafkaWorkload:
    """Call ``start``, cause faults, set ``history.is_healthy`` when the cluster has recovered, and call ``finish``."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.history = history = History()
        self._cluster = cluster
        self._metadata = metadata = Metadata(cluster.kafka_servers)
        rng = partial(seeded, cluster.seed)
        committed = rng("isolation").random() < 0.5
        self._consumers = [
            Consumer("incremental", metadata, history, rng("incremental"), sessions=True, read_committed=committed),
            Consumer("full", metadata, history, rng("full"), sessions=False, read_committed=not committed),
        ]
        self._writers: list[Producer | Committer | TransactionalProducer] = [
            Producer("idempotent", metadata, history, rng("idempotent"), idempotent=True),
            Producer("plain", metadata, history, rng("plain"), idempotent=False),
            Committer(self._consumers[0], metadata, history, rng("commits")),
        ]
        if cluster.seed % 2:
            self._writers.append(TransactionalProducer(metadata, history, rng("transactions")))
        self._tasks: dict[str, asyncio.Task[None]] = {}

    async def start(self) -> None:
        loop = self._cluster.loop
        await loop.spawn(CLIENT, self._create_topics())
        runs = {"metadata": self._metadata.run} | {each.name: each.run for each in (*self._writers, *self._consumers)}
        self._tasks = {name: loop.spawn(CLIENT, self._report_failure(name, run)) for name, run in runs.items()}

    async def _create_topics(self) -> None:
        async with connect(self._cluster.servers) as client:
            for name, partitions in TOPICS.items():
                await client.admin.create_topic(name, partitions=partitions, replication=3)

    async def _report_failure(self, name: str, run: Callable[[], Awaitable[None]]) -> None:
        """Let the next check of the invariants end the run, so that its trace ends near the cause."""
        try:
            await run()
        except* Exception as errors:
            self._cluster.violations.append(f"Kafka client {name}: {errors.exceptions[0]!r}")

    async def finish(self) -> None:
        """Stop the clients when they have finished their work, and check the log. Raises Violation."""
        cluster = self._cluster
        await asyncio.sleep(2)  # so that the longest polls begin and end in a healthy cluster
        for writer in self._writers:
            writer.is_stopping = True
        for writer in self._writers:
            await cluster.until(self._tasks[writer.name].done, f"finished by Kafka client {writer.name}", FINISH_S_MAX)
        log = await self._checked_log()
        for consumer in self._consumers:
            has_all = partial(consumer.has_seen, log)
            await cluster.until(has_all, f"read completely by Kafka client {consumer.name}", FINISH_S_MAX)
        for task in self._tasks.values():
            task.cancel()
        await asyncio.wait(self._tasks.values())
        require(not cluster.violations, "; ".join(cluster.violations))
        log = await self._checked_log()  # an abandoned request may have arrived meanwhile
        for consumer in self._consumers:
            self.history.check_reads(consumer.name, consumer.seen, log, consumer.read_committed)

    async def _checked_log(self) -> Log:
        log = await asyncio.wait_for(self._cluster.loop.spawn(CLIENT, self._read_log()), VERIFY_S_MAX)
        self.history.check_writes(log)
        return log

    async def _read_log(self) -> Log:
        """Read with the SDK, so that Kafka's Fetch is not compared with itself."""
        log: Log = {}
        async with connect(self._cluster.servers) as client:
            for topic in TOPICS:
                async with client.consumer(topic, start="earliest") as consumer:
                    async for record in consumer.read_to_end():
                        log[(topic, record.partition), record.offset] = record.value
        return log
