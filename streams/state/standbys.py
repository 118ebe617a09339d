"""Keeps copies of other workers' stores: of tasks that should move here, and of those whose worker may die."""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Container, Iterable, Sequence
from functools import partial
from itertools import count
from pathlib import Path

from ottla.client import Client, OttlaError
from ottla.streams.assignor import TaskKey

from ..assignor import WorkerSubscription, evened
from ..graph import Graph
from ..roster.entries import RUNNING, STANDBY, WorkerEntry
from ..roster.reading import WorkerRegistry
from .changelog import ClusterChangelogs
from .directory import OpenTaskFile
from .storage import TaskStorage
from .store import StoreSpec
from .task_copy import StandbyTask

log = logging.getLogger("ottla.streams")

NO_GROUP = "OTTLA-GROUP-ID-NOT-FOUND"
LOOK_S = 2.0
"""How often the copies get new changes. The new worker of a task reads the rest."""
LOOKS_FOR_MEMBERS = 5
"""The worker asks at least every so many times which others are alive."""


class Standbys:
    """Copies the tasks of other workers, so that each has so many ``copies``, and those that this worker should get.

    ``own`` returns the tasks of this worker. ``fetch`` copies the file of a task from its worker, if possible.
    """

    def __init__(
        self,
        client: Client,
        graph: Graph,
        roster: WorkerRegistry,
        worker: str,
        copies: int,
        files: OpenTaskFile,
        own: Callable[[], Container[TaskKey]],
        fetch: Callable[[TaskKey, Path], Awaitable[bool]],
        now_ms: Callable[[], int],
    ) -> None:
        self._client = client
        self._group = graph.app
        self._roster = roster
        self._worker = worker
        self._count = copies
        self._files = files
        self._own = own
        self._fetch = fetch
        self._now_ms = now_ms
        self._changelogs = ClusterChangelogs(client)
        self._specs: defaultdict[str, list[StoreSpec]] = defaultdict(list)  # by unit
        for spec in graph.stores.values():
            if (topic := graph.changelogs.get(spec.changelog)) is not None:
                self._specs[graph.unit_of(topic)].append(spec)
        self._members: set[str | None] = set()
        self._copies: dict[TaskKey, StandbyTask] = {}
        self._coming: set[TaskKey] = set()
        self._asked: set[TaskKey] = set()

    @property
    def ready(self) -> Collection[TaskKey]:
        """The tasks that could begin here at once."""
        return {task for task, copy in self._copies.items() if copy.complete_ms is not None}

    def wants_rebalance(self) -> bool:
        """Whether a task that should come to this worker is ready now. Returns True once for each."""
        news = self._coming.intersection(self.ready) - self._asked
        self._asked = self._asked & self._coming | news
        return bool(news)

    def read(
        self, unit: str, number: int, store: str, spans: Sequence[tuple[bytes, bytes | None]], limit: int
    ) -> tuple[list[tuple[bytes, bytes]], int] | None:
        """Return the first entries in the copy of a store, and how old it is at most, or None without a copy."""
        copy = self._copies.get((unit, number))
        if copy is None or copy.complete_ms is None:
            return None
        return copy.read(store, spans, limit), max(1, self._now_ms() - copy.complete_ms)

    def storage(self, unit: str, number: int) -> TaskStorage:
        """Return the place for the stores of a task that this worker gets now. See ``Storages``."""
        self._stop((unit, number))
        return self._files(unit, number)

    def _stop(self, task: TaskKey) -> None:
        if (copy := self._copies.pop(task, None)) is not None:
            copy.stop()

    async def run(self) -> None:
        """Work until cancelled."""
        looks = count()
        try:
            while True:
                try:
                    told = {entry.member for entry in self._roster.entries.values()}
                    if next(looks) % LOOKS_FOR_MEMBERS == 0 or not told <= self._members:
                        group = await self._client.admin.describe_group(self._group)
                        self._members = {member.member_id for member in group.members}
                    self._choose()
                    await self._go_on()
                except OttlaError as error:  # the next round tries again
                    if error.code != NO_GROUP:  # which is made when the first worker joins
                        log.info("The copies of other workers' stores are not up to date: %s", error)
                await asyncio.sleep(LOOK_S)
        finally:
            for task in list(self._copies):
                self._stop(task)

    def _choose(self) -> None:
        alive = [entry for entry in self._roster.entries.values() if entry.member in self._members]
        owners = {
            (task.topic, task.partition): (entry.worker, task.state)
            for entry in alive
            for task in entry.tasks
            if task.state != STANDBY and task.topic in self._specs
        }
        others = {task: worker for task, (worker, _) in owners.items() if task not in self._own()}
        running = {task for task, (_, state) in owners.items() if state == RUNNING}
        self._coming = coming_to(self._worker, alive) & others.keys() & running
        wanted = self._coming | {
            task
            for task, owner in others.items()
            if self._worker in standbys_of(task, owner, (entry.worker for entry in alive), self._count)
        }
        for task in list(self._copies):
            if task in others and task not in wanted:
                self._stop(task)
        for task in wanted - self._copies.keys():
            self._copies[task] = StandbyTask(self._specs[task[0]], task[1], self._files(*task))

    async def _go_on(self) -> None:
        units = {unit for unit, _ in self._copies}
        topics = [spec.changelog for unit in units for spec in self._specs[unit]]
        now_ms = self._now_ms()
        ends = {topic: await self._changelogs.ends(topic) for topic in topics}
        for task, copy in list(self._copies.items()):
            if self._copies.get(task) is copy and all(task[1] in ends[spec.changelog] for spec in self._specs[task[0]]):
                await copy.go_on(self._changelogs, ends, now_ms, partial(self._fetch, task))


def standbys_of(task: TaskKey, owner: str, workers: Iterable[str], copies: int) -> list[str]:
    """Return the workers that copy a task. They take turns, so that all get some."""
    others = sorted(worker for worker in workers if worker != owner)
    turn = task[1] % max(1, len(others))
    return (others[turn:] + others[:turn])[:copies]


def coming_to(worker: str, alive: Iterable[WorkerEntry]) -> set[TaskKey]:
    """Return the tasks of others that a worker should get, so that all have as many."""
    entries = {entry.worker: entry for entry in alive}
    if worker not in entries:
        return set()
    holders = {
        (task.topic, task.partition): name
        for name, entry in entries.items()
        for task in entry.tasks
        if task.state != STANDBY
    }
    target = evened({name: WorkerSubscription(entry.program) for name, entry in sorted(entries.items())}, holders)
    return {task for task, name in target.items() if name == worker and holders[task] != worker}
