"""Keeps a worker's entry in the worker registry up to date."""

import asyncio
import contextlib
import logging
import socket
from collections import Counter
from collections.abc import Callable, Iterable, Mapping

import msgspec

from ottla.client import Client, GroupConsumer, OttlaError, Producer, TopicExists
from ottla.common.owners import STREAMS, Owner
from ottla.common.streams_topics import REGISTRY_MESSAGE_BYTES
from ottla.common.system import loopback_id
from ottla.common.tasks import wait_at_most

from ..dsl.topology import Topology
from ..runtime.transactional_engine import TransactionalEngine
from .entries import (
    FAILURE,
    FORMAT,
    LOADING,
    PROGRAM,
    RUNNING,
    STANDBY,
    STORE,
    SUFFIX,
    TaskEntry,
    WorkerEntry,
    reachable,
)
from .topologies import program_of

log = logging.getLogger("ottla.streams")

LAG_S = 5.0
"""How often an entry is written if only the lag of its tasks changes."""
LOADING_S = 0.2
"""How often the worker checks whether a task has finished restoring."""
LEAVE_S = 2.0
CONFIG = {"cleanup.policy": "compact", "max.message.bytes": REGISTRY_MESSAGE_BYTES}
"""The registry's topic config. An entry lists all its worker's tasks, and 10,000 exceed the default message size."""


async def create_registry(client: Client, topic: str) -> None:
    """Create the topic of a worker registry, unless it exists."""
    owner = Owner(STREAMS, topic.removesuffix(SUFFIX), "registry")
    with contextlib.suppress(TopicExists):
        await client.admin.create_topic(topic, partitions=1, config={**CONFIG, **owner.config})


class Announcer:
    """Writes this worker's entry, as ``describe`` returns it, to the worker registry whenever it changes.

    Set ``changed`` if the tasks may have changed. The topology and the descriptions in ``stores`` are written at
    startup. ``time_updates`` returns the event-time progress of input topics that the other workers need.
    """

    def __init__(
        self,
        client: Client,
        describe: Callable[[], WorkerEntry],
        stores: Mapping[str, str],
        time_updates: Callable[[], Mapping[bytes, object]] = dict,
    ) -> None:
        self._time_updates = time_updates
        self._client = client
        self._stores = stores
        self._describe = describe
        self._written: WorkerEntry | None = None
        self._written_s = 0.0
        self.changed = asyncio.Event()

    async def run(self) -> None:
        """Publish the worker's registry entry until cancelled, then remove it. Errors are only logged."""
        entry = self._describe()
        topic = entry.app + SUFFIX
        try:
            await create_registry(self._client, topic)
            async with self._client.producer(linger_ms=0, on_error="log") as producer:
                for name, meaning in self._stores.items():
                    await producer.send(topic, msgspec.json.encode(meaning), key=STORE + name.encode())
                await producer.send(topic, msgspec.json.encode(entry.program), key=PROGRAM)
                await producer.send(topic, None, key=FAILURE)
                try:
                    await self._write_forever(topic, producer)
                finally:
                    await _remove_entry(producer, topic, entry.worker)
        except OttlaError as error:
            log.warning("This worker stops updating the worker registry %s: %s", topic, error)

    async def _write_forever(self, topic: str, producer: Producer[bytes, bytes]) -> None:
        loop = asyncio.get_running_loop()
        while True:
            entry = self._describe()
            try:
                if self._is_due(entry, loop.time()):
                    await producer.send(topic, msgspec.json.encode(entry), key=entry.worker.encode())
                    self._written, self._written_s = entry, loop.time()
                for key, progress in self._time_updates().items():
                    await producer.send(topic, msgspec.json.encode(progress), key=key)
            except OttlaError as error:
                if not error.retriable:
                    raise
                log.info("The worker registry %s is not up to date: %s", topic, error)
            is_loading = any(task.state == LOADING for task in entry.tasks)
            await wait_at_most(LOADING_S if is_loading else LAG_S, self.changed.wait())
            self.changed.clear()

    def _is_due(self, entry: WorkerEntry, now_s: float) -> bool:
        if self._written is None or _without_lag(entry) != _without_lag(self._written):
            return True
        return entry != self._written and now_s - self._written_s >= LAG_S


async def _remove_entry(producer: Producer[bytes, bytes], topic: str, worker: str) -> None:
    with contextlib.suppress(OttlaError, TimeoutError):
        async with asyncio.timeout(LEAVE_S):
            await producer.send(topic, None, key=worker.encode())
    await producer.close(timeout_s=0)


def _without_lag(entry: WorkerEntry) -> WorkerEntry:
    tasks = tuple(msgspec.structs.replace(task, lag=0) for task in entry.tasks)
    return msgspec.structs.replace(entry, tasks=tasks)


# --- the worker's entry -----------------------------------------------------------------------------------------------


class Description:
    """Builds a worker's entry for the worker registry from its topology, its consumer and its engine."""

    def __init__(
        self, graph: Topology, worker: str, consumer: GroupConsumer[bytes, bytes], address: str | None
    ) -> None:
        self._graph = graph
        self._worker = worker
        self._consumer = consumer
        self._address = None if address is None else reachable(address)
        self._host, self._network = socket.gethostname(), loopback_id()
        self._program = program_of(graph)

    def entry(
        self, engine: TransactionalEngine, standbys: Iterable[tuple[str, int]] = (), *, has_tls: bool = False
    ) -> WorkerEntry:
        """Return this worker's current registry entry. ``standbys`` are the tasks of which it has a standby replica."""
        lags = task_lags(self._graph, self._consumer, engine)
        tasks = [TaskEntry(*task, _state(engine, task), lag) for task, lag in sorted(lags.items())]
        tasks += [TaskEntry(*task, STANDBY, 0) for task in sorted(standbys)]
        return WorkerEntry(
            self._graph.app,
            self._worker,
            self._consumer.member_id,
            self._host,
            self._network,
            self._address,
            tuple(tasks),
            self._program,
            has_tls,
            FORMAT,
        )


def task_lags(
    graph: Topology, consumer: GroupConsumer[bytes, bytes], engine: TransactionalEngine
) -> Counter[tuple[str, int]]:
    """Return the consumer lag of each task, summed over its input partitions.

    A partition's lag counts as 0 up to one round of watermark records, because even an idle worker has that much.
    """
    lags: Counter[tuple[str, int]] = Counter()
    known = consumer.lag()
    for partition in consumer.assignment:
        lag = known.get(partition) or 0
        marks = engine.unread_marks_max(partition.topic)
        lags[graph.subtopology_of(partition.topic), partition.partition] += lag if lag > marks else 0
    return lags


def _state(engine: TransactionalEngine, task_key: tuple[str, int]) -> str:
    task = engine.tasks.get(task_key)
    return RUNNING if task is not None and task.is_current else LOADING
