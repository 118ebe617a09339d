"""A Connect worker, like Kafka Connect's ``DistributedHerder`` and ``Worker`` in distributed mode.

Workers communicate only through the cluster. Each one replays the config topic, which has the desired state of the
connectors, and the status topic. It starts no task before it has read both to their ends.

Kafka Connect has a rebalance protocol of its own. Here an ordinary consumer group assigns the work, in two steps:

* A *slot* is a partition of an empty topic, which all workers consume. A rebalance assigns the slots to the workers.
* The owner of slot 0 acts as the leader. It assigns each new task to a slot, and stores that in the config topic. It
  also reports the statuses of connectors, and releases the resources of removed sources, such as replication slots.

``_reconcile`` runs after each change. It starts a process for each task that is in one of this worker's slots and
whose target state is STARTED. It stops those that are no longer wanted, have new settings, or were asked to restart.
So on one worker a task is absent, running (``tasks``) or stopping (``_stopping``). ``TaskProcess`` handles failures.

Invariants:

* A worker starts a task again only after its previous process has ended.
* When slots are revoked, their tasks are stopped before the rebalance continues.
* A worker that is frozen or cut off loses its slots after SESSION_S, and may still run their tasks. Then a source is
  fenced by its transactional id, and a sink's commits are refused by its consumer group.
* Starting and stopping tasks never waits for a status to be written: reporting is a separate loop.
* After a switch or failover, all tasks stop, and both topics are replayed again: the successor may lack records.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Any, NamedTuple

from ottla.client import Client, NotAuthorized, OttlaError, Producer
from ottla.client.spi.cluster import Address
from ottla.client.version import VERSION

from .. import clock
from ..tasks.sites import TaskSite, follow_primary
from ..tasks.supervisor import ConnectorStatus
from .configs import REMOVED, Configs, TargetState, moved
from .groups import ConnectorTaskId, WorkerGroup, assign_slots, create_topics
from .overview import connector_records, encoded
from .properties import Properties
from .statuses import TASK, WORKER, Status, Statuses, status_record, topic_record
from .task_process import TaskProcess
from .task_program import TaskSpec
from .topic_reader import TopicReader

log = logging.getLogger("ottla.connect")


# --- removed sources --------------------------------------------------------------------------------------------------

TRIES = 10
"""The cleanup is abandoned after this many failures, which take about five minutes."""


class SourceRemover:
    """Cleans up after deleted sources, with one process for each ``Source.remove``. ``changed`` reports progress."""

    def __init__(self, servers: str, group: WorkerGroup, changed: Callable[[], None]) -> None:
        self._servers = servers
        self._group = group
        self._changed = changed
        self._running: dict[str, TaskProcess] = {}

    async def reconcile(self, removed: Mapping[str, Properties]) -> list[str]:
        """Keep one cleanup process for each connector in ``removed``. Returns the names of those that are done."""
        for name in self._running.keys() - removed.keys():
            await self._running.pop(name).stop()
        for name in removed.keys() - self._running.keys():
            group = self._group
            spec = TaskSpec(name, 0, removed[name], self._servers, group.name, group.offsets, {}, is_removed=True)
            self._running[name] = TaskProcess(spec, self._changed)
        return [name for name, process in self._running.items() if _is_done(process)]


def _is_done(process: TaskProcess) -> bool:
    return process.state in (ConnectorStatus.STOPPED, ConnectorStatus.FAILED) or process.restarts >= TRIES


# --- worker -----------------------------------------------------------------------------------------------------------

SESSION_S = 6.0
"""The session timeout: if a worker dies, its slots are rebalanced after this time."""
PAUSE_S = 1.0


class WorkerLocation(NamedTuple):
    """The cluster and the group of a worker. ``worker_id`` is its name in statuses."""

    servers: str
    group: WorkerGroup
    worker_id: str


class ConnectWorker:
    """A worker that runs connector tasks. ``configs`` has their desired state, ``statuses`` their reported state."""

    def __init__(self, client: Client, location: WorkerLocation) -> None:
        self._client = client
        self.location = location
        client.cluster.never_created |= {*location.group[1:]}  # a successor that lacks one must get it compacted
        self._forget_topics()
        self._slots: set[int] = set()
        self.tasks: dict[ConnectorTaskId, TaskProcess] = {}
        self._stopping: dict[ConnectorTaskId, asyncio.Task[None]] = {}
        self._seen: dict[ConnectorTaskId, int] = {}  # for each task, the config topic's end at the last reconciling
        # topics of running tasks that are in the status topic
        self._reported_topics: set[tuple[ConnectorTaskId, str]] = set()
        self._needs_reconcile, self._needs_report = asyncio.Event(), asyncio.Event()
        self._removals = SourceRemover(location.servers, location.group, self._wake)
        self._producer: Producer[bytes, bytes] | None = None

    def _forget_topics(self) -> None:
        self.configs, self.statuses = Configs(), Statuses()
        self.config_reader = TopicReader(self._client, self.location.group.configs, self.configs.replay, self._wake)
        self._status_reader = TopicReader(self._client, self.location.group.status, self.statuses.replay, self._wake)

    @property
    def is_ready(self) -> bool:
        """Whether the worker has replayed the config topic and the status topic to their ends."""
        return self.config_reader.is_ready and self._status_reader.is_ready

    def _wake(self) -> None:
        self._needs_reconcile.set()
        self._needs_report.set()

    async def run(self) -> None:
        """Work until cancelled, and stop all tasks before returning."""
        first_id, servers = (await TaskSite.of(self._client)).cluster_id, self.location.servers

        async def work() -> None:
            # A task has a new client, which the worker's own addresses may not lead to the successor.
            has_moved = TaskSite(self._client).cluster_id != first_id
            self.location = self.location._replace(servers=_servers_of(self._client) if has_moved else servers)
            self._removals = SourceRemover(self.location.servers, self.location.group, self._wake)
            try:
                await self._work()
            finally:
                self._forget_topics()

        await follow_primary(self._client, "This worker", work)

    async def _work(self) -> None:
        await create_topics(self._client, self.location.group)
        async with self._client.producer(linger_ms=0, on_error="log") as self._producer:
            background = [self.config_reader.run(), self._status_reader.run(), self._manage(), self._report()]
            running = [asyncio.create_task(work) for work in background]
            try:
                await _run_until_first_exit(self._run_membership(), running)
            finally:
                await self._leave(self._producer)
                for task in running:
                    task.cancel()
                await asyncio.wait(running)

    async def cluster_id(self) -> str:
        return (await self._client.admin.describe_cluster()).cluster_id

    def set_level(self, logger: str, level: int) -> None:
        logging.getLogger(logger).setLevel(level)
        for task in self.tasks.values():
            task.set_level(logger, level)

    # --- slots -------------------------------------------------------------------------------------------------------

    async def _run_membership(self) -> None:
        """Stay in the workers' consumer group. The partitions assigned to this worker decide which tasks it runs."""
        while not self.is_ready:  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        while True:
            consumer = self._client.consumer(
                self.location.group.work,
                group=self.location.group.name,
                protocol="classic",  # the session timeout of the consumer protocol is 45 s
                session_timeout_s=SESSION_S,
                auto_commit=False,
                on_assigned=self._on_assigned,
                on_revoked=self._on_revoked,
                on_lost=self._on_revoked,
            )
            try:
                async with consumer:
                    async for _ in consumer:
                        pass
            except NotAuthorized as error:
                log.warning("This worker runs no tasks until it has its permissions again: %s", error)
                self._slots.clear()  # other workers get them
                await self._on_revoked([])
            except OttlaError as error:
                if not error.retriable:
                    raise
                log.warning("The group %s cannot be joined: %s", self.location.group.name, error)
            await asyncio.sleep(PAUSE_S)

    def _on_assigned(self, slots: Iterable[Any]) -> None:
        self._slots |= {slot.partition for slot in slots}
        self._wake()

    async def _on_revoked(self, slots: Iterable[Any]) -> None:
        """Stop the tasks of these slots, before other workers start them."""
        self._slots -= {slot.partition for slot in slots}
        self._reconcile()
        if self._stopping:
            await asyncio.wait(self._stopping.values())
        self._wake()

    # --- tasks -------------------------------------------------------------------------------------------------------

    async def _manage(self) -> None:
        """Reconcile the tasks after each change, also while the cluster is unreachable."""
        while True:
            await self._needs_reconcile.wait()
            self._needs_reconcile.clear()
            if self.is_ready:
                self._reconcile()

    def _owned_tasks(self) -> set[ConnectorTaskId]:
        assignment = self.configs.assignment()
        return {task for task in self.configs.tasks() if assignment.get(task) in self._slots}

    def _reconcile(self) -> None:
        """Start and stop tasks to match the desired state."""
        wanted = {task for task in self._owned_tasks() if self.configs.target(task[0]) is TargetState.STARTED}
        for task, process in list(self.tasks.items()):
            if task not in wanted or self._needs_restart(task, process):
                del self.tasks[task]
                self._stopping[task] = asyncio.create_task(self._stop_task(task, process))
        for task in wanted - self.tasks.keys() - self._stopping.keys():
            name, number = task
            properties, group = self.configs.connectors[name], self.location.group
            spec = TaskSpec(name, number, properties, self.location.servers, group.name, group.offsets, {})
            self.tasks[task] = TaskProcess(spec._replace(group_topics=group[1:]), self._wake)
        self._seen = dict.fromkeys(self.tasks, self.configs.end)

    def _needs_restart(self, task: ConnectorTaskId, process: TaskProcess) -> bool:
        seen, restart = self._seen[task], self.configs.restart(task)
        if restart.offset >= seen and (not restart.only_failed or process.state is not ConnectorStatus.RUNNING):
            return True
        return self.configs.changed[task[0]] >= seen

    async def _stop_task(self, task: ConnectorTaskId, process: TaskProcess) -> None:
        await process.stop()
        self._reported_topics = {each for each in self._reported_topics if each[0] != task}
        del self._stopping[task]
        self._wake()

    # --- status reporting ---------------------------------------------------------------------------------------------

    async def _report(self) -> None:
        while True:
            await self._needs_report.wait()
            self._needs_report.clear()
            if not self.is_ready:
                continue
            try:
                if 0 in self._slots:
                    await self._assign_tasks()
                await self._remove_sources()
                await self._publish_statuses()
            except OttlaError as error:
                log.warning("The state of connectors cannot be written: %s", error)
                await asyncio.sleep(PAUSE_S)
                self._needs_report.set()

    async def _assign_tasks(self) -> None:
        """Give each new task a slot. Only the owner of slot 0 does this."""
        assignment = assign_slots(self.configs.tasks(), self.configs.assignment(), self.statuses.owners)
        records = moved(self.configs, assignment).items()
        await self._write(self.config_reader, self.location.group.configs, records)

    async def _remove_sources(self) -> None:
        """Release the resources of removed sources in other systems. Only the owner of slot 0 does this."""
        done = await self._removals.reconcile(self.configs.removed if 0 in self._slots else {})
        await self._write(self.config_reader, self.location.group.configs, [(REMOVED + name, None) for name in done])

    async def _publish_statuses(self) -> None:
        """Write the statuses that differ from those in the status topic."""
        known, me = self.statuses, self.location.worker_id
        records: list[tuple[str, Any]] = []
        claim, now_ms = known.claims.get(me), clock.now_ms()
        if claim is None or claim.slots != self._slots:
            records.append((WORKER + me, {"time_ms": now_ms, "slots": sorted(self._slots)}))
        for task in self._owned_tasks():
            status = self._status(task)
            if known.tasks.get(task) != status:
                records.append(status_record(f"{TASK}{task[0]}-{task[1]}", status))
            process = self.tasks.get(task)
            topics = {(task, topic) for topic in (process.report.topics if process else ())} - self._reported_topics
            records += [topic_record(task, topic, now_ms) for _, topic in topics]
            self._reported_topics |= topics
        if 0 in self._slots:
            records += connector_records(self.configs, known, me)
        await self.write_statuses(records)

    def _status(self, task: ConnectorTaskId) -> Status:
        process, me = self.tasks.get(task), self.location.worker_id
        if self.configs.target(task[0]) is TargetState.PAUSED:
            return Status(ConnectorStatus.PAUSED, me, VERSION)
        if process is None:
            return Status(ConnectorStatus.UNASSIGNED, me, VERSION)
        failure = process.report.held if process.failure is None else process.failure.message
        return Status(process.state, me, VERSION, process.trace, process.waiting, failure)

    async def write_statuses(self, records: Iterable[tuple[str, Any]]) -> None:
        await self._write(self._status_reader, self.location.group.status, records)

    async def _write(self, reader: TopicReader, topic: str, records: Iterable[tuple[str, Any]]) -> None:
        """Write records, and wait until this worker has replayed them."""
        assert self._producer is not None
        sent = [self._producer.send_nowait(topic, encoded(value), key=key.encode()) for key, value in records]
        for each in sent:
            stored = await each
            await reader.reached(stored.partition, stored.offset or 0)

    async def _leave(self, producer: Producer[bytes, bytes]) -> None:
        """Stop all tasks, and delete the status topic's record of the slots that this worker owns."""
        self._slots.clear()
        await self._on_revoked([])
        await self._removals.reconcile({})
        try:
            async with asyncio.timeout(PAUSE_S):
                await producer.send(self.location.group.status, None, key=(WORKER + self.location.worker_id).encode())
        except (OttlaError, TimeoutError) as error:
            log.debug("The end of this worker cannot be written: %s", error)


def _servers_of(client: Client) -> str:
    return ",".join(str(Address(each.host, each.port)) for each in client.cluster.brokers.values())


async def _run_until_first_exit(work: Coroutine[Any, Any, None], background: list["asyncio.Task[None]"]) -> None:
    """Run ``work`` until it or a background task ends, and raise the error of whichever ended first, if any."""
    main = asyncio.create_task(work)
    try:
        done, _ = await asyncio.wait([main, *background], return_when=asyncio.FIRST_COMPLETED)
        done.pop().result()
    finally:
        main.cancel()
        await asyncio.wait([main])
