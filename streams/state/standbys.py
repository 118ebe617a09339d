"""Standby replicas of other workers' stores: to warm up tasks that should move here, and for failover."""

import asyncio
import logging
import os
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Container, Iterable, Mapping, Sequence
from functools import partial
from itertools import count
from pathlib import Path

import aiohttp
from aiohttp import web

from ottla.client import Client, OttlaError
from ottla.client.spi.http import Peer, write_while_read

from ..dsl.topology import Topology
from ..registry.entries import RUNNING, STANDBY, WorkerEntry
from ..registry.reader import WorkerRegistry
from ..runtime.assignor import TaskKey, WorkerSubscription, evened
from .changelog import FEW_RECORDS, ClusterChangelogs, StoreRestorer
from .directory import PART, OpenTaskFile
from .storage import ChangelogBounds, TaskStorage
from .store import CommittedEntries, StoreSpec
from .task_file import TaskFile

log = logging.getLogger("ottla.streams")


# --- one standby task -------------------------------------------------------------------------------------------------

Fetch = Callable[[Path], Awaitable[bool]]
"""Copies the file from the worker that has the task. Returns whether that was possible."""


class StandbyTask:
    """A standby replica of a task's stores, which follows their changelogs.

    ``complete_ms`` is the last wall-clock time at which it was caught up with the changelogs, or None.
    """

    def __init__(self, specs: Collection[StoreSpec], number: int, file: TaskFile) -> None:
        self._specs = specs
        self._number = number
        self._file = file
        self._loadings: list[StoreRestorer] = []
        self._layers: dict[str, CommittedEntries] = {}
        self._is_stopped = self._has_fetched = False
        self.complete_ms: int | None = None

    async def catch_up(
        self,
        changelogs: ClusterChangelogs,
        ends: Mapping[str, Mapping[int, ChangelogBounds]],
        now_ms: int,
        fetch: Fetch,
    ) -> None:
        """Replay the changelogs up to ``ends``, their bounds at ``now_ms``. Raises OttlaError.

        A new standby that is far behind first tries to download the owner's state file with ``fetch``.
        """
        since_ms = self.complete_ms or 0
        if any(ends[it.topic][self._number].lacks_tombstones(it.position or 0, since_ms) for it in self._loadings):
            self._close()  # opening the file again empties such a store
        if not self._loadings:
            self._file.open()
            bounds = {spec.changelog: ends[spec.changelog][self._number] for spec in self._specs}
            missing = sum(each.end - self._file.begin(topic, each) for topic, each in bounds.items())
            if missing > FEW_RECORDS and not self._has_fetched:
                self._has_fetched = True
                if await self._replace(fetch):
                    return  # the file is newer than ``ends``, so the next call continues with it
            if self._is_stopped:
                return
            self._layers = {spec.name: self._file.layer(spec) for spec in self._specs}
            self._loadings = [
                StoreRestorer(spec, self._number, self._file, self._layers[spec.name].load) for spec in self._specs
            ]
        for loading in list(self._loadings):
            bound = ends[loading.topic][self._number]
            if not loading.is_over and loading.position != bound.end:
                await loading.restore(changelogs, bound)
        self._file.write()
        if self._file.failure is not None:
            self._close()  # the next call opens it again
        elif not self._is_stopped:
            self.complete_ms = now_ms

    async def _replace(self, fetch: Fetch) -> bool:
        part = self._file.path.with_suffix(PART)
        is_copied = await fetch(part) and not self._is_stopped
        if is_copied:
            self._file.replace(part)
        part.unlink(missing_ok=True)
        return is_copied

    def read(self, store: str, spans: Sequence[tuple[bytes, bytes | None]], limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to ``limit`` entries of a store from each of the key ranges ``spans``."""
        return [entry for span in spans for entry in self._layers[store].read(*span, limit)]

    def position(self, store: str) -> int:
        """Return the offset up to which the changelog of a store is applied."""
        loadings = zip(self._specs, self._loadings, strict=True)
        return next(loading.position or 0 for spec, loading in loadings if spec.name == store)

    def _close(self) -> None:
        for loading in self._loadings:
            loading.is_over = True
        self._loadings.clear()
        self.complete_ms = None
        self._file.close()

    def stop(self) -> None:
        """Stop the standby. Its file stays."""
        self._is_stopped = True
        self._close()


# --- the standbys of a worker -----------------------------------------------------------------------------------------

NO_GROUP = "OTTLA-GROUP-ID-NOT-FOUND"
POLL_S = 2.0
"""How often the standbys poll their changelogs. The new owner of a task restores the rest."""
POLLS_PER_MEMBER_CHECK = 5
"""The worker fetches the group's members at least once in this many polls."""


class Standbys:
    """Runs this worker's standby replicas, including those that warm up a task before it moves here.

    ``copies`` is the number of standbys of each task. ``own`` returns this worker's active tasks. ``fetch`` downloads a
    task's file from its owner.
    """

    def __init__(
        self,
        client: Client,
        graph: Topology,
        registry: WorkerRegistry,
        worker: str,
        copies: int,
        files: OpenTaskFile,
        own: Callable[[], Container[TaskKey]],
        fetch: Callable[[TaskKey, Path], Awaitable[bool]],
        now_ms: Callable[[], int],
    ) -> None:
        self._client = client
        self._group = graph.app
        self._registry = registry
        self._worker = worker
        self._count = copies
        self._files = files
        self._own = own
        self._fetch = fetch
        self._now_ms = now_ms
        self._changelogs = ClusterChangelogs(client)
        self._specs: defaultdict[str, list[StoreSpec]] = defaultdict(list)  # by subtopology
        for spec in graph.stores.values():
            if (topic := graph.changelogs.get(spec.changelog)) is not None:
                self._specs[graph.subtopology_of(topic)].append(spec)
        self._members: set[str | None] = set()
        self._copies: dict[TaskKey, StandbyTask] = {}
        self._coming: set[TaskKey] = set()
        self._announced: set[TaskKey] = set()

    @property
    def ready(self) -> Collection[TaskKey]:
        """The tasks whose standbys here have caught up, so that this worker could take them over at once."""
        return {task for task, copy in self._copies.items() if copy.complete_ms is not None}

    def wants_rebalance(self) -> bool:
        """Whether the standby of a task that should move here has caught up. Returns True only once for each task."""
        newly_ready = self._coming.intersection(self.ready) - self._announced
        self._announced = self._announced & self._coming | newly_ready
        return bool(newly_ready)

    def read(
        self, subtopology: str, number: int, store: str, spans: Sequence[tuple[bytes, bytes | None]], limit: int
    ) -> tuple[list[tuple[bytes, bytes]], int, int] | None:
        """Return a standby's entries in ``spans``, their staleness in ms and its position. None if none is ready."""
        copy = self._copies.get((subtopology, number))
        if copy is None or copy.complete_ms is None:
            return None
        return copy.read(store, spans, limit), max(1, self._now_ms() - copy.complete_ms), copy.position(store)

    def storage(self, subtopology: str, number: int) -> TaskStorage:
        """Stop the standby of a task that was just assigned to this worker, and return the task's file."""
        self._stop((subtopology, number))
        return self._files(subtopology, number)

    def _stop(self, task: TaskKey) -> None:
        if (copy := self._copies.pop(task, None)) is not None:
            copy.stop()

    async def run(self) -> None:
        """Keep choosing this worker's standbys and updating them from their changelogs, until cancelled."""
        polls = count()
        try:
            while True:
                try:
                    registered = {entry.member for entry in self._registry.entries.values()}
                    if next(polls) % POLLS_PER_MEMBER_CHECK == 0 or not registered <= self._members:
                        group = await self._client.admin.describe_group(self._group)
                        self._members = {member.member_id for member in group.members}
                    self._choose()
                    await self._catch_up()
                except OttlaError as error:  # the next round tries again
                    if error.code != NO_GROUP:  # which is created when the first worker joins
                        log.info("The standby stores are not up to date: %s", error)
                await asyncio.sleep(POLL_S)
        finally:
            for task in list(self._copies):
                self._stop(task)

    def _choose(self) -> None:
        alive = [entry for entry in self._registry.entries.values() if entry.member in self._members]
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

    async def _catch_up(self) -> None:
        subtopologies = {subtopology for subtopology, _ in self._copies}
        topics = [spec.changelog for subtopology in subtopologies for spec in self._specs[subtopology]]
        now_ms = self._now_ms()
        ends = {topic: await self._changelogs.ends(topic) for topic in topics}
        for task, copy in list(self._copies.items()):
            if self._copies.get(task) is copy and all(task[1] in ends[spec.changelog] for spec in self._specs[task[0]]):
                await copy.catch_up(self._changelogs, ends, now_ms, partial(self._fetch, task))


def standbys_of(task: TaskKey, owner: str, workers: Iterable[str], copies: int) -> list[str]:
    """Return the workers that keep standbys of a task. They are chosen round-robin."""
    others = sorted(worker for worker in workers if worker != owner)
    turn = task[1] % max(1, len(others))
    return (others[turn:] + others[:turn])[:copies]


def coming_to(worker: str, alive: Iterable[WorkerEntry]) -> set[TaskKey]:
    """Return the tasks of other workers that a balanced assignment would move to ``worker``."""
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


# --- file transfer ----------------------------------------------------------------------------------------------------
# Copies the file of a task from its owner, which continues to process records.

PATH = "/internal/copies/"
CHUNK = 1 << 20
STALL_S = 15.0
"""A copy ends if nothing comes, or nothing is accepted, for so long."""
LIMITS = aiohttp.ClientTimeout(total=None, connect=5.0, sock_read=STALL_S)


def copy_route(file_of: Callable[[str, int], TaskFile | None]) -> web.RouteDef:
    """Return the HTTP route that serves a task's state file. ``file_of`` finds it by subtopology and task number."""

    async def send(request: web.Request) -> web.StreamResponse:
        subtopology, number = request.match_info["subtopology"], request.match_info["number"]
        file = file_of(subtopology, int(number))
        if file is not None:
            await file.catch_up()
            file = file_of(subtopology, int(number))  # unless the task has ended meanwhile
        if file is None:
            raise OttlaError(f"this worker does not have the stores of {subtopology}-{number}.", code="OTTLA-NOT-FOUND")
        response = web.StreamResponse()
        # Closing another handle of the file ends SQLite's lock on it. No other process uses this worker's directory.
        with file.at_rest() as is_at_rest, file.path.open("rb") as source:
            response.content_length = os.fstat(source.fileno()).st_size
            await response.prepare(request)
            while chunk := await asyncio.to_thread(source.read, CHUNK):
                if not is_at_rest():
                    raise ConnectionError("the task has ended")  # the other side notices that something is missing
                await write_while_read(request, response, chunk, STALL_S)
        return response

    return web.get(PATH + "{subtopology}/{number:[0-9]+}", send)


async def fetch_copy(
    session: aiohttp.ClientSession, peer: Peer, task: tuple[str, int], to: Path, headers: Mapping[str, str]
) -> bool:
    """Download a task's state file from the worker ``peer`` to the path ``to``. Returns whether that succeeded."""
    try:
        async with session.get(
            f"{peer.url}{PATH}{task[0]}/{task[1]}", ssl=peer.tls, headers=headers, timeout=LIMITS, read_bufsize=CHUNK
        ) as response:
            if response.status != 200:
                return False
            to.parent.mkdir(0o700, exist_ok=True)
            to.touch(0o600)
            with to.open("wb") as target:
                async for chunk in response.content.iter_any():
                    await asyncio.to_thread(target.write, chunk)
        return True
    except (aiohttp.ClientError, TimeoutError, OSError) as error:
        log.info(
            "The stores of %s-%d were not copied from %s, but are read from the cluster: %s", *task, peer.url, error
        )
        return False
