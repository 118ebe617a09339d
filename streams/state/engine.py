"""The engine of workers with state: everything since the last commit is one transaction.

It has the outputs, the changes of all stores, and how far the inputs were read. So a crash repeats and loses nothing.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, Protocol

from ottla.client import OttlaError, TransactionAborted

from ..app import App
from ..joins.everywhere import WholeTable
from ..outputs import Outputs
from ..rows import Batch, Place, Rows
from ..steps.counts import Counts
from ..steps.failures import Failures
from ..steps.step import TaskParts
from .changelog import Changelogs
from .inbox import Inbox
from .storage import Storages, in_memory
from .store import Store
from .task import StateTask

log = logging.getLogger("ottla.streams")

COMMIT_S = 1.0
QUIET_COMMIT_S = 0.1
"""How long a transaction lasts, and how long if there is nothing more to do."""
TICK_S = 0.5
"""How often at most steps that depend on time are asked whether something is due."""
CALLS_S = 10.0
"""A commit waits this long for asynchronous calls."""
END_POLL_S = 0.05
"""How often a task whose records wait for another partition looks whether that is at its end."""
INBOX_MAX = 20_000
"""A task with more unhandled records of a partition reads no further ones."""


class TransactionOutputs(Outputs, Protocol):
    """Outputs of one transaction."""

    async def room(self) -> None:
        """Wait until there is room for more records."""

    def consumed_up_to(self, positions: Mapping[Place, int]) -> None:
        """Say which records were read, but belong to a later transaction: those from these offsets on."""


class Ledger(Protocol):
    """The source of a worker's records, and the target of its transactions."""

    async def read(self) -> Sequence[Batch]:
        """Return the next records, with one batch for each partition. Waits for at least one."""

    def is_at_end(self, place: Place) -> bool:
        """Whether all records of a partition were read, as far as is known."""

    def pause(self, place: Place) -> None:
        """Return no more records of a partition until ``resume``."""

    def resume(self, place: Place) -> None:
        """Undo ``pause``."""

    def begin(self) -> AbstractAsyncContextManager[TransactionOutputs]:
        """Begin a transaction. It also commits how far was read, except for ``consumed_up_to``.

        Leaving it raises TransactionAborted if it was aborted. Then ``read`` returns the same records again.
        """

    @property
    def changelogs(self) -> Changelogs:
        """The changelogs of the application."""

    async def partitions(self) -> Mapping[str, int]:
        """Return the present number of partitions by topic. Raises ConfigError if the stores no longer fit them."""

    def follow(self, topic: str) -> AsyncIterator[Sequence[Batch]]:
        """Yield all records of a topic: first those that are there, then nothing once, then new ones for ever."""


class _Current:
    """The outputs of the present transaction. What is sent while none is open belongs to the next one."""

    def __init__(self) -> None:
        self._outputs: TransactionOutputs | None = None
        self.waiting: list[tuple[str, Rows, Rows, int | None]] = []
        self.is_over = asyncio.Event()
        self.is_over.set()

    def send(self, topic: str, encoded: Rows, rows: Rows, partition: int | None = None) -> None:
        if self._outputs is None:
            self.waiting.append((topic, encoded, rows, partition))
        else:
            self._outputs.send(topic, encoded, rows, partition)

    def open(self, outputs: TransactionOutputs) -> None:
        self._outputs = outputs
        for sent in self.waiting:
            outputs.send(*sent)
        self.waiting.clear()

    def close(self) -> None:
        self._outputs = None


class StateEngine:
    """Runs the tasks of one worker, with exactly one effect of each record.

    ``partitions`` has the number of partitions of each topic that the application reads. ``storages`` returns the place
    for the stores of a task.
    """

    def __init__(
        self,
        app: App,
        ledger: Ledger,
        partitions: Mapping[str, int],
        now_ms: Callable[[], int],
        storages: Storages = in_memory,
        *,
        is_test: bool = False,
    ) -> None:
        self._app = app
        self._graph = app.graph
        self._ledger = ledger
        self._partitions = partitions
        self._now_ms = now_ms
        self._storages = storages
        self._is_test = is_test
        units = self._graph.units
        self._units = units
        self._count_tasks()
        self._current = _Current()
        self._reading: asyncio.Task[Sequence[Batch]] | None = None
        self._news = asyncio.Event()
        self._read: list[Batch] = []  # what was read before ``lose``, and is not in an inbox yet
        self._leaving = 0  # calls of ``give_up`` that wait
        self._is_hurried = False
        self._ticked_s = 0.0
        self._owned: set[Place] = set()
        self._paused: set[Place] = set()
        self._inboxes: dict[Place, Inbox] = {}
        self.tasks: dict[Place, StateTask] = {}  # by unit and partition number
        self.counts: dict[str, Counts] = {}
        self._whole = {topic: WholeTable(spec) for topic, spec in self._graph.whole.items()}
        self._following: list[asyncio.Task[None]] = []
        self.is_ending = False
        self.large: set[Place] = set()  # the tasks with large stores that this worker had at its end

    def _count_tasks(self) -> None:
        before = {topic: self._graph.units_before(topic) for topic in self._graph.passages}
        self._tasks_before = {topic: sum(self._partitions[unit] for unit in names) for topic, names in before.items()}

    async def _follow_partitions(self) -> None:
        """Abort the transaction if an input has grown, so that the steps are made anew and wait for its new tasks."""
        partitions = await self._ledger.partitions()
        if partitions != self._partitions:
            self._partitions = partitions
            self._count_tasks()
            raise TransactionAborted("the number of partitions of an input has changed.")

    # --- the group ---------------------------------------------------------------------------------------------------

    def assign(self, places: Collection[Place]) -> None:
        """Begin the tasks whose partitions all belong to this worker now."""
        self._owned.update((topic, number) for topic, number in places)
        for topic, number in places:
            unit = self._graph.unit_of(topic)
            is_whole = all((other, number) in self._owned for other in self._units[unit])
            if is_whole and (unit, number) not in self.tasks:
                storage = self._storages(unit, number)
                task = self.tasks[unit, number] = StateTask(self._graph, unit, number, self._make_parts, storage)
                task.start(self._ledger.changelogs, self._news.set)

    async def give_up(self, places: Collection[Place]) -> None:
        """End the tasks of these partitions after the open transaction, because other workers get them."""
        self._leaving += 1  # no transaction begins meanwhile
        self._is_hurried = True
        self._news.set()
        try:
            await self._current.is_over.wait()
            self.lose(places)
        finally:
            self._leaving -= 1

    def lose(self, places: Collection[Place]) -> None:
        """Drop the tasks of these partitions, because other workers may already have them."""
        self._drop_read(places)
        for topic, number in places:
            place = self._graph.unit_of(topic), number
            self._owned.discard((topic, number))
            self._paused.discard((topic, number))
            if (inbox := self._inboxes.get(place)) is not None:
                inbox.clear(topic)
            if (task := self.tasks.pop(place, None)) is not None:
                task.drop()

    def _drop_read(self, places: Collection[Place]) -> None:
        """Forget what was just read of these partitions. If they come back, it comes again."""
        reading = self._reading
        if reading is not None and reading.done() and not reading.cancelled() and reading.exception() is None:
            self._read += reading.result()
            self._reading = None
            self._news.set()  # so that the rest is taken
        self._read = [batch for batch in self._read if batch.place not in places]

    def _make_parts(self, stores: dict[str, Store[Any, Any]], times: dict[str, int]) -> TaskParts:
        app = self._app
        return TaskParts(
            self._current,
            Failures(self._current, app.dead_letters, self.counts, app.limits),
            app.on_error,
            self._news.set,
            self.counts,
            stores,
            app.limits,
            self._is_test,
            self._graph.follows_time,
            self._now_ms,
            app.idle_ms,
            times,
            tasks_before=self._tasks_before,
            whole=self._whole,
        )

    # --- the loop ----------------------------------------------------------------------------------------------------

    @property
    def is_idle(self) -> bool:
        """Whether nothing waits to be handled or committed."""
        has_read = bool(self._read) or (self._reading is not None and self._reading.done())
        return self._current.is_over.is_set() and not has_read and not self._has_work()

    async def run(self) -> None:
        """Work until cancelled. Raises StepFailed, and errors of the client. The open transaction is aborted then."""
        try:
            await self._load_whole_tables()
            while True:
                if self._leaving:
                    await asyncio.sleep(0)
                    continue
                self._check_whole_tables()
                self._take()
                self._tick()
                if not self._has_work():
                    await self._wait(END_POLL_S if self._awaits_end() else self._until_due_s())
                    continue
                try:
                    await self._transact()
                except TransactionAborted as aborted:
                    if not aborted.retriable:
                        raise
                    log.warning("A transaction was aborted, so its records are handled again: %s", aborted)
                    self._roll_back()
                except OttlaError as error:
                    if error.code != "OTTLA-READ-AGAIN":
                        raise
                    self._undo()
                    await self._wait(None)  # the records of the aborted transaction come first
                finally:
                    self._current.is_over.set()
        finally:
            self.is_ending = True
            self.large = {place for place, task in self.tasks.items() if task.is_heavy}
            for following in self._following:
                following.cancel()
            if self._reading is not None:
                self._reading.cancel()
                await asyncio.gather(self._reading, return_exceptions=True)
            self.lose(list(self._owned))

    async def _load_whole_tables(self) -> None:
        """Read the tables of which this worker has all partitions, and follow their changes from then on."""
        loaded = {topic: asyncio.Event() for topic in self._whole}
        self._following = [asyncio.create_task(self._follow(topic, event)) for topic, event in loaded.items()]
        for following in self._following:
            following.add_done_callback(lambda _: self._news.set())
        for event, following in zip(loaded.values(), self._following, strict=True):
            waiting = asyncio.create_task(event.wait())
            await asyncio.wait([waiting, following], return_when=asyncio.FIRST_COMPLETED)
            waiting.cancel()
        self._check_whole_tables()

    async def _follow(self, topic: str, is_loaded: asyncio.Event) -> None:
        async for batches in self._ledger.follow(topic):
            self._whole[topic].put(batches)
            self._ticked_s = 0.0  # steps may look for changes at once
            self._news.set()
            if not batches:
                is_loaded.set()  # the first time

    def _check_whole_tables(self) -> None:
        for following in self._following:
            if following.done():
                following.result()

    def _has_work(self) -> bool:
        """Whether a transaction would write something."""
        return bool(self._current.waiting) or self._has_records() or any(task.has_news for task in self._loaded())

    def _has_records(self) -> bool:
        """Whether a task could handle a record now."""
        inboxes = ((place[1], self._inboxes.get(place)) for place, task in self.tasks.items() if task.is_loaded)
        return any(inbox is not None and inbox.has_next(partial(self._may_have_more, at)) for at, inbox in inboxes)

    def _awaits_end(self) -> bool:
        """Whether records may wait for another partition to reach its end, which it can without returning a record."""
        waiting = ((place[1], inbox.counts) for place, inbox in self._inboxes.items() if any(inbox.counts.values()))
        empty = ((topic, number) for number, counts in waiting for topic, count in counts.items() if not count)
        return not all(map(self._ledger.is_at_end, empty))

    async def _wait(self, timeout_s: float | None) -> None:
        """Wait for records, a loaded task, the end of a call, or the timeout."""
        if self._reading is None:
            self._reading = asyncio.create_task(self._ledger.read())
            self._reading.add_done_callback(lambda _: self._news.set())
        try:
            async with asyncio.timeout(timeout_s):
                await self._news.wait()
        except TimeoutError:
            return
        self._news.clear()

    def _take(self) -> None:
        """Put what was read into the inboxes."""
        read, self._read = self._read, []
        if self._reading is not None and self._reading.done():
            done, self._reading = self._reading, None
            read += done.result()
        for batch in read:
            place = self._graph.unit_of(batch.topic), batch.partition
            inbox = self._inboxes.get(place)
            if inbox is None:
                inbox = self._inboxes[place] = Inbox(self._units[place[0]])
            inbox.add(batch)
            if inbox.counts[batch.topic] > INBOX_MAX and batch.place not in self._paused:
                self._paused.add(batch.place)
                self._ledger.pause(batch.place)

    def _may_have_more(self, number: int, topic: str) -> bool:
        is_taken = self._reading is None or not self._reading.done()
        return not is_taken or bool(self._read) or not self._ledger.is_at_end((topic, number))

    def _until_due_s(self) -> float | None:
        """Return how long the engine may wait for records, or None for ever."""
        ready = (task.steps for task in self.tasks.values() if task.loading is not None and task.loading.done())
        due_ms = min((due_ms for steps in ready if (due_ms := steps.due_ms) is not None), default=None)
        if not self._graph.follows_time or due_ms is None:
            return None
        return max(TICK_S, (due_ms - self._now_ms()) / 1000)

    def _has_handled_all(self, inbox: Inbox | None, number: int, topic: str) -> bool:
        return (inbox is None or not inbox.counts[topic]) and not self._may_have_more(number, topic)

    def _tick(self) -> None:
        """Let steps that depend on time notice that time passes."""
        now_s = asyncio.get_running_loop().time()
        if not self._graph.follows_time or now_s - self._ticked_s < TICK_S:
            return
        self._ticked_s = now_s
        for (unit, number), task in self.tasks.items():
            if task.is_loaded:
                inbox = self._inboxes.get((unit, number))
                task.steps.tick(partial(self._has_handled_all, inbox, number))

    # --- transactions ------------------------------------------------------------------------------------------------

    async def _transact(self) -> None:
        self._current.is_over.clear()
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        async with self._ledger.begin() as outputs:
            self._current.open(outputs)
            try:
                while True:
                    await self._handle(outputs, began_s + COMMIT_S)
                    until_s = began_s + (COMMIT_S if self._has_records() else QUIET_COMMIT_S)
                    if self._is_hurried or loop.time() >= until_s:
                        break
                    await self._wait(until_s - loop.time())
                    self._take()
                    self._tick()
                await self._until_calls_end()
                for task in self._loaded():
                    task.write_changes(outputs, self._partitions)
                await outputs.room()
                await self._follow_partitions()
                # Records read since then belong to the next transaction. From here to the commit no other task runs.
                self._take()
                left = [inbox.unhandled(number) for (_, number), inbox in self._inboxes.items()]
                outputs.consumed_up_to({place: offset for some in left for place, offset in some.items()})
            finally:
                self._is_hurried = False
                self._current.close()
        for task in self._loaded():
            task.commit()

    async def _handle(self, outputs: TransactionOutputs, until_s: float) -> None:
        """Let all tasks handle what they can handle now, in turns, until this time of the loop."""
        loop, idle = asyncio.get_running_loop(), 0
        while idle < len(self.tasks) and loop.time() < until_s:
            place = next(iter(self.tasks))
            task = self.tasks[place] = self.tasks.pop(place)  # the others come first next time
            idle += 1
            if self._handle_some(place, task):
                idle = 0
                await outputs.room()
                if sum(each.changed_bytes for each in self.tasks.values()) > self._app.memory_bytes / 4:
                    self._is_hurried = True
                    return
                await asyncio.sleep(0)  # let reading go on

    def _handle_some(self, place: Place, task: StateTask) -> bool:
        """Let a task handle its next records. Returns False if there are none."""
        inbox = self._inboxes.get(place)
        if inbox is None or not task.is_loaded or task.steps.is_full:
            return False
        batch = inbox.next(partial(self._may_have_more, place[1]), task.pace.records)
        if batch is None:
            return False
        task.pace.begin()
        try:
            task.steps.feed(batch)
        except OttlaError:
            if not task.must_start_again:
                raise
        task.pace.end(len(batch.offsets))
        self._check(task)
        if batch.place in self._paused and inbox.counts[batch.topic] < INBOX_MAX // 2:
            self._paused.discard(batch.place)
            self._ledger.resume(batch.place)
        return True

    def _loaded(self) -> list[StateTask]:
        return [task for task in self.tasks.values() if task.is_loaded]

    def _check(self, task: StateTask) -> None:
        if task.must_start_again:
            raise TransactionAborted(f"the file of {task.unit}-{task.number} is damaged, so it is restored.")
        if task.steps.failures.stopped is not None:
            raise task.steps.failures.stopped

    async def _until_calls_end(self) -> None:
        try:
            async with asyncio.timeout(CALLS_S):
                for task in list(self.tasks.values()):
                    while task.steps.is_busy and task.steps.failures.stopped is None:
                        self._news.clear()
                        await self._news.wait()
                    self._check(task)
        except TimeoutError:
            raise TransactionAborted(f"some calls did not end within {CALLS_S:g} s.") from None

    def _roll_back(self) -> None:
        """Return to the state of the last commit. The records that were read since then come again."""
        if self._reading is not None and self._reading.done():
            self._reading = None
        self._read.clear()
        for inbox in self._inboxes.values():
            inbox.clear()
        self._undo()

    def _undo(self) -> None:
        self._current.waiting.clear()
        for task in self.tasks.values():
            if task.must_start_again:
                task.start(self._ledger.changelogs, self._news.set)
            else:
                task.roll_back()
