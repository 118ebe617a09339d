"""The workers of an application's test: a consumer group in one event loop.

Each member has its own engine, reads only its own partitions, and commits its own transactions. As on a cluster, a task
moves in two steps: its old worker revokes it after the open transaction, and its new worker restores its stores from
the changelogs and reads from the committed positions. The seed decides which member gets which task.
"""

import asyncio
import selectors
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AsyncExitStack, contextmanager
from itertools import product
from typing import Any

from ottla.client import OttlaError
from ottla.client.spi.records import TopicPartitionKey

from ..dsl.topology import Resource
from ..queries.in_process import Queries
from ..queries.service import QueryResult, QueryService, StoreQuery
from ..rows import batches_of
from ..runtime.app_definition import AppDefinition
from ..runtime.assignor import TaskKey
from ..runtime.copartitioning import START_RECORDS, CopartitionCheck
from ..runtime.internal_topics import internal_configs
from ..runtime.schedules import Scheduler, run_together
from ..runtime.stateful_task import StatefulTask
from ..runtime.transactional_engine import TransactionalEngine
from ..runtime.watermarks import InputProgress
from ..state.storage import Storages
from ..steps.output_formats import OutputFormats
from ..steps.topic_limits import RecordLimits, TopicLimits
from .memory import MemoryPeriods, MemoryTopics, MemoryTransactionalIO

TICK_S, TURNS = 0.01, 5
"""The virtual time between two checks of busy workers, and the number of loop iterations in which none passes."""
CRASH_STEPS_MAX = 20
"""Most turns of the event loop between a call of ``crash`` and the crash."""


class SimulatedWorker:
    """One worker of a test. ``tasks`` has the keys of its tasks: pairs of subtopology and partition number."""

    def __init__(self, app: AppDefinition, topics: MemoryTopics, storages: Storages, progress: InputProgress) -> None:
        self._app = app
        self._topics = topics
        self._periods = MemoryPeriods(topics.periods)
        self._scheduler = Scheduler(app.schedules, self._periods, topics.now_ms, self._is_chosen)
        self._resources = AsyncExitStack()
        self.tasks: set[TaskKey] = set()
        self.committed_drops: Counter[tuple[str, str]] = Counter()
        self.committed_unmatched: Counter[str] = Counter()
        self.running: asyncio.Task[None] | None = None
        self.inputs = MemoryTransactionalIO(topics, app.graph.topics, self._note_commit)
        partitions = dict.fromkeys(app.graph.topics, topics.partitions)
        copartitioning = CopartitionCheck(app.graph)
        for topic, number in product(copartitioning.topics, range(topics.partitions)):  # as the checks at a start do
            for batch in batches_of(topics.logs[topic, number][-START_RECORDS:]):
                copartitioning.check(batch, partitions)
        self.engine = TransactionalEngine(
            app,
            self.inputs,
            partitions,
            topics.now_ms,
            storages,
            is_test=True,
            progress=progress,
            copartitioning=copartitioning,
        )

    async def start(self) -> None:
        app = self._app
        for resource in app.resources:
            opened = await self._resources.enter_async_context(resource.make())
            resource.opened.append(opened)
            self._resources.callback(_forget, resource, opened)
        self.running = asyncio.create_task(run_together(self.engine.run(), self._scheduler.runs()))

    def _is_chosen(self) -> bool:
        graph = self._app.graph
        return not graph.topics or (graph.subtopology_of(graph.topics[0]), 0) in self.tasks

    async def stop(self) -> None:
        if self.running is not None:
            self.running.cancel()
            await asyncio.wait([self.running])
        await self._resources.aclose()

    async def kill(self) -> None:
        """End the worker as a crash would: its further sends and commits are discarded."""
        self.inputs.is_cut = self._periods.is_cut = True
        self._scheduler.grace_s = 0
        self.engine.lose(list(self.engine.tasks))
        await self.stop()

    def _partitions_of(self, tasks: Iterable[TaskKey]) -> list[TopicPartitionKey]:
        topics = self._app.graph.subtopologies
        return [(topic, number) for subtopology, number in sorted(tasks) for topic in topics[subtopology]]

    def assign(self, tasks: set[TaskKey]) -> None:
        self.tasks |= tasks
        self._scheduler.note_assignment()
        self.inputs.assign(self._partitions_of(tasks))
        self.engine.assign(self._partitions_of(tasks))

    async def revoke(self, tasks: set[TaskKey]) -> None:
        """Commit and end these tasks."""
        topic_partitions = self._partitions_of(tasks)
        await self.engine.revoke(topic_partitions)
        self.inputs.revoke(topic_partitions)
        self.tasks -= tasks

    @property
    def drops(self) -> Counter[tuple[str, str]]:
        """The number of dropped records by step and reason."""
        steps = self.engine.counts.items()
        return Counter({(step, reason): count for step, counts in steps for reason, count in counts.dropped.items()})

    @property
    def unmatched(self) -> Counter[str]:
        """The number of stream records that matched no table row, for each join step."""
        return Counter({step: counts.unmatched for step, counts in self.engine.counts.items() if counts.unmatched})

    def _note_commit(self) -> None:
        self.committed_drops, self.committed_unmatched = self.drops, self.unmatched


def _forget(resource: Resource[Any], opened: object) -> None:
    del resource.opened[next(index for index, each in enumerate(resource.opened) if each is opened)]


class SimulatedGroup:
    """All workers of a test. ``configs`` has settings by topic, and ``queries`` reads the stores."""

    def __init__(
        self, topics: MemoryTopics, size: int, storages: Storages, configs: Mapping[str, Mapping[str, object]]
    ) -> None:
        self._topics = topics
        self._configs = configs
        self._size = size
        self._storages = storages
        self._earlier_drops: Counter[tuple[str, str]] = Counter()  # of workers that have ended
        self._earlier_unmatched: Counter[str] = Counter()  # likewise
        self._app: AppDefinition | None = None
        self._progress = InputProgress()  # as the worker registry has it on a cluster
        self._formats = OutputFormats()  # likewise
        self.members: list[SimulatedWorker] = []
        self.queries = Queries("")

    async def start(self, app: AppDefinition) -> None:
        """Start workers of an application until the group has its configured size, and distribute the tasks evenly."""
        self._create_topics(app)
        self._serve_queries(app)
        while len(self.members) < self._size:
            self.members.append(SimulatedWorker(app, self._topics, self._storages, self._progress))
            await self.members[-1].start()
        tasks = [
            (subtopology, number)
            for subtopology in app.graph.subtopologies
            for number in range(self._topics.partitions)
        ]
        if self._size > 1:
            self._topics.rng.shuffle(tasks)
        shares = [(member, set(tasks[index :: self._size])) for index, member in enumerate(self.members)]
        for member, share in shares:
            if moving := member.tasks - share:
                await member.revoke(moving)
        for member, share in shares:
            member.assign(share - member.tasks)

    def _create_topics(self, app: AppDefinition) -> None:
        """Give the in-memory topics the record limits that follow from their configs."""
        topics, graph = self._topics, app.graph
        own = internal_configs(graph)
        for name in (*own, *self._configs):
            topics.limits[name] = RecordLimits.of({**own.get(name, {}), **self._configs.get(name, {})})
        app.limits = TopicLimits(topics.limits, topics.now_ms, self._formats)

    async def stop(self) -> None:
        if self._app is not None:
            self._app.limits = TopicLimits()
        self._serve_queries(None)
        async with AsyncExitStack() as stopping:
            while self.members:
                stopping.push_async_callback(self.members.pop().stop)

    async def crash(self, app: AppDefinition) -> None:
        """Kill a random worker, and start a worker of ``app`` in its place."""
        rng = self._topics.rng
        for _ in range(rng.randrange(CRASH_STEPS_MAX)):
            await asyncio.sleep(0)
        await self._topics.delay()
        dead = self.members.pop(rng.randrange(self._size) if self._size > 1 else 0)
        await dead.kill()
        self._earlier_drops += dead.committed_drops
        self._earlier_unmatched += dead.committed_unmatched
        await self.start(app)

    async def until_idle(self) -> None:
        """Wait until the workers have handled all input. Raises the error of one that has failed."""
        await self._until_handled()
        for member in self.members:
            member.engine.refresh()
        await self._until_handled()

    async def _until_handled(self) -> None:
        while True:
            for _ in range(TURNS):
                await asyncio.sleep(0)
            for member in self.members:
                assert member.running is not None
                if member.engine.is_ending or member.running.done():
                    await asyncio.wait([member.running])
                    member.running.result()
                    raise OttlaError("the worker has ended.", code="OTTLA-CLOSED")
            if all(member.engine.is_idle and member.inputs.has_read_all for member in self.members):
                return
            await asyncio.sleep(TICK_S)

    @property
    def dropped(self) -> Counter[tuple[str, str]]:
        """The number of dropped records by step and reason."""
        return sum((member.drops for member in self.members), self._earlier_drops.copy())

    @property
    def unmatched(self) -> Counter[str]:
        """The number of stream records that matched no table row, for each join step."""
        return sum((member.unmatched for member in self.members), self._earlier_unmatched.copy())

    # --- queries -----------------------------------------------------------------------------------------------------

    def _serve_queries(self, app: AppDefinition | None) -> None:
        """Register the query service of ``app``, in place of that of the previous application. None registers none."""
        if self._app is not None:
            self._app.query_services.remove(self.queries.query_services.pop())
        self._app = app
        if app is not None:
            partitions = dict.fromkeys(app.graph.topics, self._topics.partitions)
            service = QueryService(app.graph, self, partitions, self, self._topics.now_ms, lambda *_: None)
            self.queries = Queries(app.name)
            self.queries.query_services.append(service)
            app.query_services.append(service)

    async def items(self, store: str) -> list[tuple[Any, Any]]:
        """Return all committed keys and values of a store."""
        [service] = self.queries.query_services
        spec = service.spec_of(store)
        found = await service.entries(spec, [(b"", None)], sys.maxsize)
        return [service.decoded(spec, entry) for entry in found.entries]

    @property
    def tasks(self) -> Mapping[TopicPartitionKey, StatefulTask]:
        return {task_key: task for member in self.members for task_key, task in member.engine.tasks.items()}

    async def query(self, store: str, subtopology: str, query: StoreQuery) -> list[QueryResult]:
        """Stand in for a query of other workers. There are no results, because a simulation's tasks are all local."""
        return []

    def unresponsive(self, subtopology: str, partitions: Iterable[int]) -> None: ...


# --- virtual time -----------------------------------------------------------------------------------------------------

THREAD_POLL_S = 0.001


class VirtualSelector(selectors.DefaultSelector):
    """A selector that advances virtual time instead of sleeping. It really waits only for calls in threads."""

    def __init__(self) -> None:
        super().__init__()
        self.now_s = 0.0
        self.threads = 0  # calls that run in other threads

    def select(self, timeout: float | None = None) -> Any:
        """Return the ready events. If there are none, advance virtual time by ``timeout`` instead of sleeping."""
        ready = super().select(0)
        while not ready and self.threads and timeout != 0:
            ready = super().select(THREAD_POLL_S)
        if not ready and timeout is None:
            raise RuntimeError("the application waits for something that never comes")
        if not ready:
            self.now_s += timeout or 0.0
        return ready


@contextmanager
def _suspended(outer: asyncio.AbstractEventLoop) -> Iterator[None]:
    """Suspend the running event loop ``outer`` during the block, so that another loop can run in the same thread.

    A second thread would break Ctrl-C, and objects that belong to the caller's thread, such as a sqlite3 connection.
    """
    task = asyncio.current_task(outer)
    if task is not None:
        asyncio._leave_task(outer, task)
    asyncio._set_running_loop(None)
    try:
        yield
    finally:
        asyncio._set_running_loop(outer)
        if task is not None:
            asyncio._enter_task(outer, task)


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop with a simulated clock, which starts at 0 and jumps ahead instead of sleeping."""

    def __init__(self) -> None:
        self.virtual = VirtualSelector()
        super().__init__(self.virtual)

    def time(self) -> float:
        return self.virtual.now_s

    def run_until_complete(self, future: Any) -> Any:
        """Run until the future is done, also inside another loop, such as that of a notebook or of a test."""
        outer: asyncio.AbstractEventLoop | None = asyncio._get_running_loop()
        if outer is None or outer is self:
            return super().run_until_complete(future)
        with _suspended(outer):
            return super().run_until_complete(future)

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> Any:  # type: ignore[override]
        """Call a function in a thread. Time stands still until it returns."""
        self.virtual.threads += 1
        future = super().run_in_executor(executor, func, *args)
        future.add_done_callback(self._returned)
        return future

    def _returned(self, _: object) -> None:
        self.virtual.threads -= 1
