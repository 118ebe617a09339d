"""A worker: it shares slots with the others of its group, and runs the tasks in its slots."""

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Any, NamedTuple

from ottla.client import Client, OttlaError, Producer
from ottla.client.version import VERSION

from ..tasks.supervisor import ConnectorStatus
from .configs import REMOVED, Configs, TargetState, moved
from .groups import ConnectorTaskId, WorkerGroup, create_topics, place
from .overview import connector_records, encoded
from .properties import Properties
from .statuses import TASK, WORKER, Status, Statuses, status_record, topic_record
from .task_process import TaskProcess
from .task_program import TaskSpec
from .topic_reader import TopicReader

log = logging.getLogger("ottla.connect")


# --- removals ---------------------------------------------------------------------------------------------------------
# Lets removed sources take away what other systems keep for them, such as replication slots.

TRIES = 10
"""After so many failures, in about five minutes, the other system counts as gone."""


class SourceRemover:
    """Runs ``Source.remove`` in processes of their own. ``changed`` is called for news."""

    def __init__(self, servers: str, group: WorkerGroup, changed: Callable[[], None]) -> None:
        self._servers = servers
        self._group = group
        self._changed = changed
        self._running: dict[str, TaskProcess] = {}

    async def look(self, removed: Mapping[str, Properties]) -> list[str]:
        """Begin what is missing, end what is not wanted any more, and return the names of those that are done."""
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
"""If a worker dies, others go on with its tasks after this time."""
PAUSE_S = 1.0


class WorkerLocation(NamedTuple):
    """Where a worker works. ``worker_id`` is the name that others see."""

    servers: str
    group: WorkerGroup
    worker_id: str


class ConnectWorker:
    """Runs tasks until it is cancelled. What should run is in ``configs``, and what does is in ``statuses``."""

    def __init__(self, client: Client, place: WorkerLocation) -> None:
        self._client = client
        self.place = place
        self.configs, self.statuses = Configs(), Statuses()
        self.follows_configs = TopicReader(client, place.group.configs, self.configs.replay, self._wake)
        self._follows_statuses = TopicReader(client, place.group.status, self.statuses.replay, self._wake)
        self._slots: set[int] = set()
        self.tasks: dict[ConnectorTaskId, TaskProcess] = {}
        self._ending: dict[ConnectorTaskId, asyncio.Task[None]] = {}
        self._seen: dict[ConnectorTaskId, int] = {}  # up to which offset the configs were considered for each task
        self._told: set[tuple[ConnectorTaskId, str]] = set()  # topics of running tasks that were written
        self._news, self._to_tell = asyncio.Event(), asyncio.Event()
        self._removals = SourceRemover(place.servers, place.group, self._wake)
        self._producer: Producer[bytes, bytes] | None = None

    @property
    def is_ready(self) -> bool:
        """Whether it knows all connectors."""
        return self.follows_configs.is_ready and self._follows_statuses.is_ready

    def _wake(self) -> None:
        self._news.set()
        self._to_tell.set()

    async def run(self) -> None:
        """Work until cancelled. All tasks have ended then."""
        await create_topics(self._client, self.place.group)
        async with self._client.producer(linger_ms=0) as self._producer:
            beside = [self.follows_configs.run(), self._follows_statuses.run(), self._manage(), self._report()]
            running = [asyncio.create_task(work) for work in beside]
            try:
                await _first_end(self._share_slots(), running)
            finally:
                await self._leave(self._producer)
                for task in running:
                    task.cancel()
                await asyncio.wait(running)

    async def cluster_id(self) -> str:
        """Return the id of the cluster."""
        return (await self._client.admin.describe_cluster()).cluster_id

    def set_level(self, logger: str, level: int) -> None:
        """Set the level of a logger here and in all tasks."""
        logging.getLogger(None if logger == "root" else logger).setLevel(level)
        for task in self.tasks.values():
            task.set_level(logger, level)

    # --- slots -------------------------------------------------------------------------------------------------------

    async def _share_slots(self) -> None:
        """Be a member of the group."""
        while not self.is_ready:  # noqa: ASYNC110 - twice at most
            await asyncio.sleep(0.02)
        while True:
            consumer = self._client.consumer(
                self.place.group.work,
                group=self.place.group.name,
                protocol="classic",  # sessions of the other one last 45 s
                session_timeout_s=SESSION_S,
                auto_commit=False,
                on_assigned=self._take,
                on_revoked=self._give_up,
                on_lost=self._give_up,
            )
            try:
                async with consumer:
                    async for _ in consumer:
                        pass
            except OttlaError as error:
                if not error.retriable:
                    raise
                log.warning("The group %s cannot be joined: %s", self.place.group.name, error)
            await asyncio.sleep(PAUSE_S)

    def _take(self, slots: Iterable[Any]) -> None:
        self._slots |= {slot.partition for slot in slots}
        self._wake()

    async def _give_up(self, slots: Iterable[Any]) -> None:
        """End the tasks of these slots, before others begin them."""
        self._slots -= {slot.partition for slot in slots}
        self._look()
        if self._ending:
            await asyncio.wait(self._ending.values())
        self._wake()

    # --- tasks -------------------------------------------------------------------------------------------------------

    async def _manage(self) -> None:
        """Run what should run, also while the cluster does not answer."""
        while True:
            await self._news.wait()
            self._news.clear()
            if self.is_ready:
                self._look()

    def _mine(self) -> set[ConnectorTaskId]:
        """Return the tasks in the slots of this worker."""
        placed = self.configs.placed()
        return {task for task in self.configs.tasks() if placed.get(task) in self._slots}

    def _look(self) -> None:
        """Begin and end tasks, so that those run that should."""
        wanted = {task for task in self._mine() if self.configs.target(task[0]) is TargetState.STARTED}
        for task, process in list(self.tasks.items()):
            if task not in wanted or self._needs_restart(task, process):
                del self.tasks[task]
                self._ending[task] = asyncio.create_task(self._end(task, process))
        for task in wanted - self.tasks.keys() - self._ending.keys():
            name, number = task
            properties, group = self.configs.connectors[name], self.place.group
            spec = TaskSpec(name, number, properties, self.place.servers, group.name, group.offsets, {})
            self.tasks[task] = TaskProcess(spec._replace(group_topics=group[1:]), self._wake)
        self._seen = dict.fromkeys(self.tasks, self.configs.end)

    def _needs_restart(self, task: ConnectorTaskId, process: TaskProcess) -> bool:
        seen, restart = self._seen[task], self.configs.restart(task)
        if restart.offset >= seen and (not restart.only_failed or process.state is not ConnectorStatus.RUNNING):
            return True
        return self.configs.changed[task[0]] >= seen

    async def _end(self, task: ConnectorTaskId, process: TaskProcess) -> None:
        await process.stop()
        self._told = {each for each in self._told if each[0] != task}
        del self._ending[task]
        self._wake()

    # --- what others see ---------------------------------------------------------------------------------------------

    async def _report(self) -> None:
        while True:
            await self._to_tell.wait()
            self._to_tell.clear()
            if not self.is_ready:
                continue
            try:
                if 0 in self._slots:
                    await self._place_tasks()
                await self._clean_up()
                await self._tell()
            except OttlaError as error:
                log.warning("The state of connectors cannot be written: %s", error)
                await asyncio.sleep(PAUSE_S)
                self._to_tell.set()

    async def _place_tasks(self) -> None:
        """Give each new task a slot. Only the owner of slot 0 does this."""
        placed = place(self.configs.tasks(), self.configs.placed(), self.statuses.owners)
        records = moved(self.configs, placed).items()
        await self._write(self.follows_configs, self.place.group.configs, records)

    async def _clean_up(self) -> None:
        """Let removed sources take away what they have left elsewhere. Only the owner of slot 0 does this."""
        done = await self._removals.look(self.configs.removed if 0 in self._slots else {})
        await self._write(self.follows_configs, self.place.group.configs, [(REMOVED + name, None) for name in done])

    async def _tell(self) -> None:
        """Write what differs from the topic of statuses."""
        known, me = self.statuses, self.place.worker_id
        records: list[tuple[str, Any]] = []
        claim, now_ms = known.claims.get(me), time.time_ns() // 1_000_000
        if claim is None or claim.slots != self._slots:
            records.append((WORKER + me, {"time_ms": now_ms, "slots": sorted(self._slots)}))
        for task in self._mine():
            status = self._status(task)
            if known.tasks.get(task) != status:
                records.append(status_record(f"{TASK}{task[0]}-{task[1]}", status))
            process = self.tasks.get(task)
            topics = {(task, topic) for topic in (process.report.topics if process else ())} - self._told
            records += [topic_record(task, topic, now_ms) for _, topic in topics]
            self._told |= topics
        if 0 in self._slots:
            records += connector_records(self.configs, known, me)
        await self.write_statuses(records)

    def _status(self, task: ConnectorTaskId) -> Status:
        process, me = self.tasks.get(task), self.place.worker_id
        if self.configs.target(task[0]) is TargetState.PAUSED:
            return Status(ConnectorStatus.PAUSED, me, VERSION)
        if process is None:
            return Status(ConnectorStatus.UNASSIGNED, me, VERSION)
        return Status(process.state, me, VERSION, process.trace, process.waiting)

    async def write_statuses(self, records: Iterable[tuple[str, Any]]) -> None:
        """Write into the topic of statuses."""
        await self._write(self._follows_statuses, self.place.group.status, records)

    async def _write(self, follower: TopicReader, topic: str, records: Iterable[tuple[str, Any]]) -> None:
        """Write records, and wait until this worker has replayed them."""
        assert self._producer is not None
        sent = [self._producer.send_nowait(topic, encoded(value), key=key.encode()) for key, value in records]
        for each in sent:
            stored = await each
            await follower.reached(stored.partition, stored.offset or 0)

    async def _leave(self, producer: Producer[bytes, bytes]) -> None:
        """End all tasks, and say that this worker has ended."""
        self._slots.clear()
        await self._give_up([])
        await self._removals.look({})
        try:
            async with asyncio.timeout(PAUSE_S):
                await producer.send(self.place.group.status, None, key=(WORKER + self.place.worker_id).encode())
        except (OttlaError, TimeoutError) as error:
            log.debug("The end of this worker cannot be written: %s", error)


async def _first_end(work: Coroutine[Any, Any, None], beside: list["asyncio.Task[None]"]) -> None:
    """Await work, or the error of a task beside it."""
    main = asyncio.create_task(work)
    try:
        done, _ = await asyncio.wait([main, *beside], return_when=asyncio.FIRST_COMPLETED)
        done.pop().result()
    finally:
        main.cancel()
        await asyncio.wait([main])
