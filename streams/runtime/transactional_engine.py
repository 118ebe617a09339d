"""The exactly-once engine of a worker. Its counterpart is Kafka Streams' StreamThread with ``exactly_once_v2``.

A task is one subtopology for one partition number. All tasks of a worker share one transaction at a time, which
contains their output records, the changelog records of their stores, their watermark records, and the input offsets.

A task is created when all of its partitions are assigned. It restores its stores from their changelogs, processes
records, and is dropped when a partition is revoked (after the open transaction) or lost (at once). The main loop is:

* **Idle.** Fetched records go into the inboxes of their tasks, and steps that depend on time get a tick.
* **Processing.** The tasks take turns for up to COMMIT_S. If no record is ready, the transaction lingers until it is
  LINGER_S old, unless ``CommitPacer`` lets it commit its results at once. A revocation, or too much uncommitted state,
  ends this phase early. If functions may be slow, the transaction begins only after it, so that it does not time out;
  the outputs are buffered until then. Records that arrive during a linger are processed together at its end.
* **Committing.** The engine awaits the asynchronous calls, writes changelog and watermark records, and commits. Only
  then do the stores apply their changes to their committed entries.
* **Aborted.** After a retriable abort, every task rolls back to the last commit, and the records since then are fetched
  again. A task whose file has failed is restored. Other errors end the worker.
* **Stopping.** No task gets another record. The open transaction commits once its calls have ended.

All prefetched records go into the inboxes before the tasks take turns, so batches grow with the worker's lag. Only the
*pending* tasks get turns, and only those that have had a turn or a tick take part in a commit.

Invariants:

* The committed offsets, changelogs and outputs reflect the same input records, so a crash neither repeats nor loses
  an effect. Offsets of records that are still in an inbox are not committed.
* No record is in an asynchronous step at a commit.
* A transaction is aborted if a task was lost while it may have had uncommitted results, or if the number of partitions
  of an input has changed.
* A task that is not pending can do nothing until its inbox gets a record, or it gets a tick. One whose table catches
  up reads for itself, and so stays pending.
* A task gets no record before its stores are restored and all global tables are loaded.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from math import inf
from typing import Any, Protocol

from ottla.client import OttlaError, TransactionAborted
from ottla.client.spi.records import TopicPartitionKey
from ottla.common.tasks import cancel_and_wait, wait_at_most

from ..joins.global_table import GlobalTable
from ..outputs import Outputs
from ..rows import InputBatch, Rows, concatenated, rows_of
from ..state.changelog import Changelogs
from ..state.storage import Storages, in_memory
from ..state.store import Store
from ..steps.failures import Counts, FailureHandler, log_totals
from ..steps.step import TaskContext
from ..versions.positions import Commit
from ..versions.task_positions import TaskPositions
from .app_definition import AppDefinition
from .commit_pacer import CommitPacer
from .copartitioning import CopartitionCheck
from .input_merge import Inbox, MergeState
from .stateful_task import StatefulTask, TaskInputs
from .watermarks import FOLLOWERS, InputProgress, TimeContext

log = logging.getLogger("ottla.streams")

COMMIT_S = 1.0
"""The commit interval while records are ready."""
IDLE_COMMIT_S = 1.0
"""An idle worker commits positions that have moved without a record at most this often."""
LINGER_S = 0.1
"""The longest time for which a transaction waits for more records."""
LINGER_S_MIN = 0.002
"""The shortest linger, since the merge compares times in milliseconds. If a transaction committed in the millisecond of
its input, another task's earlier watermark record would seem to cover that input, and records could overtake."""
TICK_S = 0.5
"""How often steps that depend on time check whether something is due."""
MARK_MS = 1_000
"""How often idle inputs advance their watermarks, and tasks before an ordered topic write them unrequested."""
LAST_COMMIT_S = 5.0
CALLS_S = 10.0
"""The log names the steps for whose calls a commit has waited this long, and again after each doubling."""
END_POLL_S_MIN, END_POLL_S_MAX = 0.001, 0.05
"""Pauses of a task whose records wait for another partition, between its checks whether that is at its end."""
MANY_MARKS = 10_000
"""Above this many watermark records per round, the log warns. One worker needs about a second for them."""
BACKLOG = 5_000
"""Up to this many records are collected before the tasks take turns. A worker that finds as many is behind."""
RECORD_BYTES = 1_000
"""The assumed memory of a record. For BACKLOG and TRICKLE, a larger one counts as several."""
TRICKLE = 200
"""If fewer records arrive at once in a linger, further ones stay prefetched until its end, and are read together."""
FETCH_S = 0.01
"""A trickle of records is fetched together, this long before the end of the linger."""
INBOX_MAX = 20_000
"""A task with more unhandled records of a partition reads no further ones."""


class TransactionOutputs(Outputs, Protocol):
    """Outputs of one transaction."""

    async def wait_for_capacity(self) -> None:
        """Wait until the send buffer has capacity."""

    def consumed_up_to(self, positions: Mapping[TopicPartitionKey, int]) -> None:
        """Commit no further than these offsets. Later records were fetched, but belong to a later transaction."""


class TransactionalIO(Protocol):
    """The source of a worker's records, and the target of its transactions."""

    async def read(self) -> Sequence[InputBatch]:
        """Return the next records, with one batch for each partition. Waits for at least one."""

    def is_at_end(self, topic_partition: TopicPartitionKey) -> bool:
        """Whether all records of a partition were read, as far as is known."""

    def uncommitted(self) -> Mapping[TopicPartitionKey, int]:
        """Return the uncommitted positions, which also advance over transaction markers and aborted records."""

    def delay_reads(self, delay_s: float) -> None:
        """Fetch nothing for a while. ``is_at_end`` does not notice the records of that time."""

    def pause(self, topic_partition: TopicPartitionKey) -> None:
        """Return no more records of a partition until ``resume``."""

    def resume(self, topic_partition: TopicPartitionKey) -> None:
        """Undo ``pause``."""

    def begin(self) -> AbstractAsyncContextManager[TransactionOutputs]:
        """Begin a transaction. It also commits the consumer's positions, limited by ``consumed_up_to``.

        Leaving it raises TransactionAborted if it was aborted. Then ``read`` returns the same records again.
        """

    @property
    def changelogs(self) -> Changelogs:
        """The changelogs of the application."""

    async def partitions(self) -> Mapping[str, int]:
        """Return the current number of partitions by topic. Raises ConfigError if the stores no longer fit them."""

    def follow(self, topic: str) -> AsyncIterator[Sequence[InputBatch]]:
        """Yield the existing records of a topic, then one empty result, and then new records for ever."""


class _CurrentOutputs:
    """The outputs of the current transaction. What is sent while none is open belongs to the next one."""

    def __init__(self) -> None:
        self._outputs: TransactionOutputs | None = None
        self.waiting: list[tuple[str, Rows, Rows, int | None]] = []
        self.has_records = False  # whether steps have sent any since the last transaction
        self.is_over = asyncio.Event()
        self.is_over.set()

    def send(self, topic: str, encoded: Rows, rows: Rows, partition: int | None = None) -> None:
        self.has_records = True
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
        self.has_records = False


class _WatermarkOutputs:
    """Collects the watermark records of all tasks, so that each partition gets them in one send."""

    def __init__(self) -> None:
        self._rows: defaultdict[tuple[str, int | None], list[Rows]] = defaultdict(list)

    def send(self, topic: str, encoded: Rows, rows: Rows, partition: int | None = None) -> None:
        self._rows[topic, partition].append(rows)

    def flush(self, outputs: Outputs) -> None:
        for (topic, partition), parts in self._rows.items():
            rows = rows_of(concatenated([part.batch for part in parts]))
            outputs.send(topic, rows, rows, partition)


def _needs_commit(task: StatefulTask) -> bool:
    """Whether a task has something to commit, or needs the abort after which its file is restored."""
    return task.has_changes or task.has_sent or task.steps.is_busy or task.must_start_again


class TransactionalEngine:
    """Runs the tasks of one worker, with exactly-once processing.

    ``partitions`` has the number of partitions of each topic that the application reads. ``storages`` returns the
    storage for the stores of a task. ``progress`` has the event times of other workers' inputs, and
    ``copartitioning`` the keys that were checked before the start.

    In a test the engine does not poll the clock, so that virtual time can pass at once: see ``refresh``.
    """

    def __init__(
        self,
        app: AppDefinition,
        transactional_io: TransactionalIO,
        partitions: Mapping[str, int],
        now_ms: Callable[[], int],
        storages: Storages = in_memory,
        *,
        is_test: bool = False,
        progress: InputProgress | None = None,
        copartitioning: CopartitionCheck | None = None,
        positions: Callable[[Sequence[str], int], TaskPositions | None] = lambda topics, number: None,
    ) -> None:
        self._positions = positions
        self._app = app
        self._graph = app.graph
        self._transactional_io = transactional_io
        self._partitions = partitions
        self._now_ms = now_ms
        self._storages = storages
        self._is_test = is_test
        self._subtopologies = self._graph.subtopologies
        # Otherwise tasks merge inputs, and must know at once whether one of them has further records.
        self._reads_alone = not self._graph.ordered and len(self._subtopologies) == len(self._graph.topics)
        self._subtopologies_before = {
            topic: sorted(self._graph.subtopologies_before(topic)) for topic in self._graph.repartition_topics
        }
        self._progress = InputProgress() if progress is None else progress
        warns = set(self._graph.topics) - self._graph.tables if self._graph.follows_time else set[str]()
        delays = self._graph.disorder_ms, self._graph.grace_ms
        time = TimeContext(app.idle_policy, self._progress, self._graph.partners, warns, not is_test, *delays)
        self._time = time if self._graph.has_watermarks else None
        self._are_marks_wanted = False
        self._marked_ms = 0
        self._current = _CurrentOutputs()
        # At most one read is in flight. Once it is done, the consumer's position is past its records, so they must
        # reach an inbox before a commit. Otherwise their offsets would be committed unprocessed.
        self._reading: asyncio.Task[Sequence[InputBatch]] | None = None
        self._wakeup = asyncio.Event()
        self._read: list[InputBatch] = []  # what was read before ``lose``, and is not in an inbox yet
        self._read_s = -inf  # when records last reached an inbox
        self._transacted_s = -inf  # when the last transaction began
        self._swept_s = -inf  # when one last included the tasks whose positions had moved without a record
        self._pacer = CommitPacer(LINGER_S)
        self._revocations = 0  # calls of ``revoke`` that wait; no transaction begins while there are any
        self._must_commit = False
        self._is_behind = False  # whether the last turns have left records that were ready
        self._is_slow = False  # whether the last transaction was aborted, perhaps for taking too long
        self._has_lost = False  # whether results of a task that is gone wait for the commit
        self._ticked_s = -inf
        self._have_timers_waited = False  # whether due timers have waited for input at the last tick of a test
        self._owned: set[TopicPartitionKey] = set()
        self._paused: set[TopicPartitionKey] = set()
        self._inboxes: dict[TopicPartitionKey, Inbox] = {}
        self.tasks: dict[TopicPartitionKey, StatefulTask] = {}  # by subtopology and partition number
        self._pending: dict[TopicPartitionKey, StatefulTask] = {}  # those that may have work, in the order of turns
        self._touched: dict[TopicPartitionKey, StatefulTask] = {}  # the loaded ones that may have something to commit
        self._awaiting_marks: set[TopicPartitionKey] = set()  # those that are not pending, but have waiting records
        self._collected = 0  # how many records have reached the inboxes since the last turns
        self.counts: dict[str, Counts] = {}
        self._copartitioning = copartitioning or CopartitionCheck(self._graph)
        self._global_tables = {topic: GlobalTable(spec) for topic, spec in self._graph.global_tables.items()}
        self._following: list[asyncio.Task[None]] = []
        self.is_stopping: Callable[[], bool] = lambda: False
        self.is_ending = False
        self.large: set[TopicPartitionKey] = set()  # the tasks with large stores that this worker had at its end

    async def _follow_partitions(self) -> None:
        """Raise TransactionAborted if an input has gained partitions.

        The rollback recreates the steps, which then also wait for the watermarks of the new upstream tasks.
        """
        partitions = await self._transactional_io.partitions()
        if partitions != self._partitions:
            self._partitions = partitions
            raise TransactionAborted("the number of partitions of an input has changed.")

    # --- the group ---------------------------------------------------------------------------------------------------

    def assign(self, topic_partitions: Collection[TopicPartitionKey]) -> None:
        """Begin the tasks whose partitions all belong to this worker now."""
        self._owned.update((topic, number) for topic, number in topic_partitions)
        for topic, number in sorted(topic_partitions):
            subtopology = self._graph.subtopology_of(topic)
            is_whole = all((other, number) in self._owned for other in self._subtopologies[subtopology])
            if is_whole and (subtopology, number) not in self.tasks:
                storage = self._storages(subtopology, number)
                may_have_more = partial(self._may_have_more, number)
                inputs = TaskInputs(self._inbox((subtopology, number)), may_have_more, self._senders, self._progress)
                positions = self._positions(self._subtopologies[subtopology], number)
                task = StatefulTask(self._graph, subtopology, number, self._make_context, storage, inputs, positions)
                self.tasks[subtopology, number] = self._pending[subtopology, number] = task
                task.start(self._transactional_io.changelogs, self._wakeup.set)

    def to_commit(self, topic: str, number: int, offset: int, has_moved: bool) -> Commit | None:
        """Return the offset and the store positions that the open transaction commits for a partition, if any."""
        task = self.tasks.get((self._graph.subtopology_of(topic), number))
        return None if task is None else task.to_commit(topic, offset, has_moved)

    async def revoke(self, topic_partitions: Collection[TopicPartitionKey]) -> None:
        """End the tasks of these partitions after the open transaction, because other workers get them."""
        self._revocations += 1  # no transaction begins meanwhile
        self._must_commit = True
        self._wakeup.set()
        try:
            await self._current.is_over.wait()
            self.lose(topic_partitions)
        finally:
            self._revocations -= 1

    def lose(self, topic_partitions: Collection[TopicPartitionKey]) -> None:
        """Drop the tasks of these partitions, because other workers may already have them."""
        self._drop_read(topic_partitions)
        for topic, number in topic_partitions:
            topic_partition = self._graph.subtopology_of(topic), number
            self._owned.discard((topic, number))
            self._paused.discard((topic, number))
            if (inbox := self._inboxes.get(topic_partition)) is not None:
                inbox.clear(topic)
            if (task := self.tasks.pop(topic_partition, None)) is not None:
                # All tasks share the transaction, so this one's results can only be withdrawn by aborting it.
                self._has_lost |= bool(self._current.waiting) or not self._current.is_over.is_set()
                self._pending.pop(topic_partition, None)
                self._touched.pop(topic_partition, None)
                self._awaiting_marks.discard(topic_partition)
                task.drop()
                self._wakeup.set()

    def _drop_read(self, topic_partitions: Collection[TopicPartitionKey]) -> None:
        """Discard the fetched batches of these partitions that are not in an inbox yet.

        They are fetched again if the partitions are assigned again.
        """
        reading = self._reading
        if reading is not None and reading.done() and not reading.cancelled() and reading.exception() is None:
            self._read += reading.result()
            self._reading = None
            self._wakeup.set()  # so that the rest is taken
        self._read = [batch for batch in self._read if batch.topic_partition not in topic_partitions]

    def _make_context(self, stores: dict[str, Store[Any, Any]], times: dict[str, int]) -> TaskContext:
        app = self._app
        return TaskContext(
            self._current,
            FailureHandler(self._current, app.dead_letters, self.counts, app.limits),
            app.on_error,
            self._wakeup.set,
            self.counts,
            stores,
            app.limits,
            self._is_test,
            self._time,
            self._now_ms,
            times,
            ordered=self._graph.ordered,
            global_tables=self._global_tables,
            partitions=self._partitions,
        )

    def _inbox(self, topic_partition: TopicPartitionKey) -> Inbox:
        if topic_partition not in self._inboxes:
            self._inboxes[topic_partition] = Inbox(self._subtopologies[topic_partition[0]])
        return self._inboxes[topic_partition]

    def _senders(self, topic: str) -> dict[str, int]:
        return {subtopology: self._partitions[subtopology] for subtopology in self._subtopologies_before[topic]}

    def unread_marks_max(self, topic: str) -> int:
        """Return the lag that even an idle task may have: a watermark record and a commit marker per upstream task."""
        return 2 * sum(self._senders(topic).values()) if topic in self._subtopologies_before else 0

    def _warn_of_many_marks(self) -> None:
        for topic in self._subtopologies_before if self._time is not None else ():
            if (count := sum(self._senders(topic).values()) * self._partitions[topic]) > MANY_MARKS:
                log.warning(
                    "%s gets %d watermark records each second, one from each task for each partition. This slows the "
                    "workers down. Use inputs with fewer partitions.",
                    *(topic, count),
                )

    # --- the loop ----------------------------------------------------------------------------------------------------

    @property
    def is_idle(self) -> bool:
        """Whether nothing waits to be handled or committed."""
        has_read = bool(self._read) or (self._reading is not None and self._reading.done())
        is_due = self._time is not None and (self._ticked_s == -inf or self._have_timers_waited)
        return self._current.is_over.is_set() and not (
            has_read or is_due or self._has_work() or self._waits_for_marks()
        )

    def refresh(self) -> None:
        """Make the next iteration of the loop tick the steps and check for idle inputs. Tests call this."""
        self._ticked_s = -inf
        self._wakeup.set()

    def _want_marks(self) -> None:
        if not self._are_marks_wanted and any(task.is_loaded and task.feeds_ordered for task in self.tasks.values()):
            self._are_marks_wanted = True
            self._wakeup.set()

    def _waits_for_marks(self) -> bool:
        pending = self._pending.values() if self._graph.ordered else ()
        return bool(self._awaiting_marks) or any(
            task.is_loaded and task.merge.state is MergeState.AWAITS_MARKS for task in pending
        )

    async def run(self) -> None:
        """Run the main loop until cancelled, then abort any open transaction. Raises StepFailed and client errors."""
        self._progress.listeners.append(self._want_marks)
        self._warn_of_many_marks()
        try:
            await self._load_global_tables()
            while True:
                if self.is_stopping():
                    await asyncio.Event().wait()
                if self._revocations:
                    await asyncio.sleep(0)
                    continue
                self._check_global_tables()
                self._fill_inboxes()
                self._tick()
                if self._waits_for_marks():
                    self._progress.request_marks()
                if not self._has_work() and not self._has_skipped():
                    await self._wait(self._end_poll_s() if self._awaits_end() else self._until_due_s())
                    continue
                try:
                    await self._transact()
                except asyncio.CancelledError:
                    log.info("The last transaction was interrupted. What it has not committed will be handled again.")
                    raise
                except TransactionAborted as aborted:
                    if not aborted.retriable:
                        raise
                    log.info("A transaction was aborted, so its records are handled again: %s", aborted)
                    self._is_slow = True
                    self._roll_back()
                except OttlaError as error:
                    if error.code != "OTTLA-READ-AGAIN":
                        raise
                    self._undo()
                    await self._wait(TICK_S)  # the records of the aborted transaction come first, if it had any
                finally:
                    self._current.is_over.set()
        finally:
            self.is_ending = True
            log_totals(self.counts)
            self._progress.listeners.remove(self._want_marks)
            self.large = {topic_partition for topic_partition, task in self.tasks.items() if task.is_heavy}
            for following in self._following:
                following.cancel()
            await cancel_and_wait(self._reading)
            self.lose(list(self._owned))

    async def commit_last(self) -> None:
        """Wait until the open transaction has ended, once ``is_stopping`` is true.

        After its calls, the cluster has LAST_COMMIT_S to respond.
        """
        self._must_commit = True
        self._wakeup.set()
        loop, is_over = asyncio.get_running_loop(), self._current.is_over
        until_s = loop.time() + LAST_COMMIT_S
        while not is_over.is_set() and loop.time() < until_s:
            if any(task.steps.is_busy for task in self._touched.values()):
                until_s = loop.time() + LAST_COMMIT_S
            await wait_at_most(TICK_S, is_over.wait())

    async def _load_global_tables(self) -> None:
        loaded = {topic: asyncio.Event() for topic in self._global_tables}
        self._following = [asyncio.create_task(self._follow(topic, event)) for topic, event in loaded.items()]
        for following in self._following:
            following.add_done_callback(lambda _: self._wakeup.set())
        for event, following in zip(loaded.values(), self._following, strict=True):
            waiting = asyncio.create_task(event.wait())
            await asyncio.wait([waiting, following], return_when=asyncio.FIRST_COMPLETED)
            waiting.cancel()
        self._check_global_tables()

    async def _follow(self, topic: str, is_loaded: asyncio.Event) -> None:
        async for batches in self._transactional_io.follow(topic):
            self._global_tables[topic].put(batches)
            self._ticked_s = -inf  # steps may check for changes at once
            self._wakeup.set()
            if not batches:
                is_loaded.set()  # the first time

    def _check_global_tables(self) -> None:
        for following in self._following:
            if following.done():
                following.result()

    def _has_work(self) -> bool:
        """Whether a transaction would write something."""
        if self._has_records() or self._are_marks_wanted or self._current.waiting:
            return True
        return any(map(_needs_commit, self._touched.values()))

    def _has_skipped(self) -> bool:
        """Whether an idle worker should commit, because its positions have moved past markers or aborted records."""
        return asyncio.get_running_loop().time() - self._transacted_s >= IDLE_COMMIT_S and bool(self._skipped())

    def _skipped(self) -> list[TopicPartitionKey]:
        """Return the tasks with an uncommitted position in a partition of which they have no waiting record."""
        moved = (each for each in self._transactional_io.uncommitted() if each in self._owned)
        tasks = ((topic, (self._graph.subtopology_of(topic), number)) for topic, number in moved)
        return [task_key for topic, task_key in tasks if not self._inbox(task_key).counts[topic]]

    def _has_records(self) -> bool:
        """Whether a task could handle a record now."""
        return any(self._is_ready(task_key, task) for task_key, task in list(self._pending.items()))

    def _is_ready(self, task_key: TopicPartitionKey, task: StatefulTask) -> bool:
        """Return whether a pending task could handle a record. If it needs new input first, it stops being pending."""
        if not task.is_loaded:
            return False
        self._touched[task_key] = task
        state = task.merge.state
        if state is MergeState.AWAITS_MARKS:
            self._awaiting_marks.add(task_key)
        if state in (MergeState.AWAITS_MARKS, MergeState.AWAITS_RECORDS) and not task.is_catching_up:
            del self._pending[task_key]
        return state is MergeState.READY

    def _wake(self, task_key: TopicPartitionKey) -> None:
        """Make a task pending, if this worker has it."""
        if task_key in self.tasks:
            self._pending[task_key] = self.tasks[task_key]
            self._awaiting_marks.discard(task_key)

    def _awaits_end(self) -> bool:
        """Whether buffered records may be waiting for a partition of their task to be read to its end.

        A partition can reach its end without delivering a record that would wake the engine, so the engine must poll.
        """
        inboxes = ((task_key[1], self._inbox(task_key).counts) for task_key in self._pending)
        waiting = ((number, counts) for number, counts in inboxes if any(counts.values()))
        low = ((topic, number) for number, counts in waiting for topic, count in counts.items() if count <= FOLLOWERS)
        return not all(map(self._transactional_io.is_at_end, low))

    def _end_poll_s(self) -> float:
        """Return the pause before ``_awaits_end`` is checked again. It doubles, up to a limit, while no records arrive.

        The first pauses are short, because usually only a transaction marker is missing.
        """
        return min(END_POLL_S_MAX, max(END_POLL_S_MIN, asyncio.get_running_loop().time() - self._read_s))

    def _begin_read(self) -> None:
        if self._reading is None:
            self._reading = asyncio.create_task(self._transactional_io.read())
            self._reading.add_done_callback(lambda _: self._wakeup.set())

    async def _wait(self, timeout_s: float | None) -> None:
        """Wait until records arrive, a task finishes loading, an asynchronous call returns, or the timeout ends."""
        self._begin_read()
        try:
            async with asyncio.timeout(timeout_s):
                await self._wakeup.wait()
        except TimeoutError:
            return
        self._wakeup.clear()

    def _fill_inboxes(self) -> None:
        """Move the fetched batches to the inboxes. A full inbox pauses its partition."""
        read, self._read = self._read, []
        if self._reading is not None and self._reading.done():
            done, self._reading = self._reading, None
            read += done.result()
        for batch in read:
            self._read_s = asyncio.get_running_loop().time()
            task_key = self._graph.subtopology_of(batch.topic), batch.partition
            self._wake(task_key)
            self._collected += len(batch.offsets) + sum(map(len, filter(None, batch.values))) // RECORD_BYTES
            inbox = self._inbox(task_key)
            inbox.add(batch, self._now_ms())
            self._copartitioning.check(batch, self._partitions)
            if inbox.counts[batch.topic] > INBOX_MAX and batch.topic_partition not in self._paused:
                self._paused.add(batch.topic_partition)
                self._transactional_io.pause(batch.topic_partition)

    async def _collect(self) -> None:
        """Move the prefetched records into the inboxes, up to a backlog."""
        self._fill_inboxes()
        while self._collected < BACKLOG and not self._must_commit and await self._has_prefetched():
            self._fill_inboxes()

    async def _linger(self, began_s: float) -> None:
        """Collect records until the linger of a transaction ends, or there is a backlog."""
        loop, is_trickle = asyncio.get_running_loop(), False
        while self._collected < BACKLOG and not self._must_commit:
            if (left_s := began_s + LINGER_S - loop.time()) < 1e-6:
                return
            if is_trickle and self._reads_alone and left_s > FETCH_S:
                self._transactional_io.delay_reads(left_s - FETCH_S)
            await (asyncio.sleep(left_s) if is_trickle else self._wait(left_s))
            before = self._collected
            await self._collect()
            is_trickle = 0 < self._collected - before < TRICKLE and self._pacer.is_useful(self._read_s - began_s)

    def _may_have_more(self, number: int, topic: str) -> bool:
        read, reading = self._read, self._reading
        if reading is not None and reading.done():
            if reading.cancelled() or reading.exception() is not None:
                return True
            read = [*read, *reading.result()]
        is_read = any(batch.topic_partition == (topic, number) for batch in read)
        return is_read or not self._transactional_io.is_at_end((topic, number))

    def _until_due_s(self) -> float | None:
        """Return how many seconds the engine may wait for records, or None if there is no limit."""
        if self._time is None:
            return None if self._is_test else IDLE_COMMIT_S
        if not self._is_test:
            return TICK_S
        ready = (task.steps for task in self.tasks.values() if task.loading is not None and task.loading.done())
        due_ms = min((due_ms for steps in ready if (due_ms := steps.due_ms) is not None), default=None)
        return None if due_ms is None else max(TICK_S, (due_ms - self._now_ms()) / 1000)

    def _has_handled_all(self, topic_partition: TopicPartitionKey, topic: str) -> bool:
        return not self._inbox(topic_partition).counts[topic] and not self._may_have_more(topic_partition[1], topic)

    def _tick(self) -> None:
        """Run the tasks' time-driven steps and check for idle partitions, at most once per TICK_S."""
        now_s, now_ms = asyncio.get_running_loop().time(), self._now_ms()
        if self._time is None or now_s - self._ticked_s < TICK_S:
            return
        # In a test, new watermark records at each tick would keep the workers busy for ever.
        checks_idleness, self._ticked_s = not self._is_test or self._ticked_s == -inf, now_s
        if not self._is_test:
            now_ms -= now_ms % MARK_MS
            if now_ms != self._marked_ms:
                self._marked_ms = now_ms
                self._want_marks()
        self._have_timers_waited = False
        for task in self._loaded():
            self._tick_task(task, now_ms if checks_idleness else None)

    def _tick_task(self, task: StatefulTask, idle_ms: int | None) -> None:
        """``idle_ms`` is the time at which to check for idle partitions, or None."""
        try:
            if idle_ms is not None:
                task.steps.notice_idle(idle_ms, partial(self._has_handled_all, (task.subtopology, task.number)))
            task.note_handled(self._now_ms())
            task.steps.tick()
            if self._is_test and task.is_due(self._now_ms()):  # on a cluster, watermark records come regularly
                self._have_timers_waited = True
                self._progress.request_marks()
        except OttlaError:
            if not task.must_start_again:
                raise
        if task.steps.failures.stopped is not None and not task.must_start_again:
            raise task.steps.failures.stopped
        if _needs_commit(task):
            self._touched[task.subtopology, task.number] = task

    # --- transactions ------------------------------------------------------------------------------------------------

    async def _transact(self) -> None:
        """Handle records for a while, and commit the results.

        If user functions may be slow, the transaction begins only after they have run, so that it does not time out.
        """
        self._current.is_over.clear()
        loop = asyncio.get_running_loop()
        self._transacted_s = loop.time()
        self._pacer.begin(self._transacted_s)
        if self._transacted_s - self._swept_s >= IDLE_COMMIT_S:
            self._swept_s = self._transacted_s
            for task_key in self._skipped():
                self._wake(task_key)
        works_before_begin = self._is_slow or any(task.steps.has_calls for task in self.tasks.values())
        works_before_begin |= any(counts.is_slow for counts in self.counts.values())
        try:
            if works_before_begin:
                await self._work(None)
            async with self._transactional_io.begin() as outputs:
                self._current.open(outputs)
                try:
                    if not works_before_begin:
                        await self._work(outputs)
                    await self._finish(outputs)
                finally:
                    self._current.close()
        finally:
            self._must_commit = False
            self._pacer.end(loop.time())
        # The stores commit only after the cluster has, so that an abort can still roll them back.
        self._is_slow = self._has_lost = False
        for task in self._touched.values():
            task.commit()
        self._touched = {}

    async def _work(self, outputs: TransactionOutputs | None) -> None:
        """Process records until it is time to commit. ``outputs`` is None if the transaction has not begun yet."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        if not self._is_behind:
            await self._collect_first(began_s, may_linger=outputs is not None)
        while True:
            has_backlog, self._collected = self._collected >= BACKLOG, 0
            await self._handle(outputs, began_s + COMMIT_S)
            has_records = self._is_behind = self._has_records()
            if self._must_commit:
                break
            if has_backlog and not has_records and loop.time() < began_s + COMMIT_S:
                await self._collect()
                self._tick()
                continue
            left_s = began_s + (COMMIT_S if has_records else LINGER_S) - loop.time()
            if left_s < 1e-6:  # a shorter timeout ends before the clock moves
                if not has_records and self._has_results():
                    self._pacer.lingered(self._read_s - began_s)
                break
            if has_records:
                await self._wait(left_s)
            elif not self._pacer.may_skip:  # slow functions should begin early, and others get larger batches
                await (self._wait(left_s) if outputs is None else self._linger(began_s))
            elif not self._has_results():
                await self._wait(min(left_s, self._end_poll_s()) if self._awaits_end() else left_s)
            elif (early_s := began_s + LINGER_S_MIN - loop.time()) >= 1e-6:
                await self._wait(early_s)
            elif not await self._has_prefetched():
                self._pacer.skipped()
                break
            await self._collect()
            self._tick()
        await self._until_calls_end()

    async def _collect_first(self, began_s: float, *, may_linger: bool) -> None:
        """Collect the records for the first turns. A linger comes first, since one turn costs a task less than two."""
        await self._collect()
        if may_linger and not self._pacer.may_skip:
            await self._linger(began_s)

    def _has_results(self) -> bool:
        """Whether there are outputs or store changes to commit, and no asynchronous call is running.

        Watermarks alone do not count, or tasks that wait for another worker would commit them in a busy loop.
        """
        tasks = self._touched.values()
        has_changed = self._current.has_records or any(task.has_changed_stores for task in tasks)
        return has_changed and not any(task.steps.is_busy for task in tasks)

    async def _has_prefetched(self) -> bool:
        """Start a read unless one is pending. Returns True if it completes at once, as records were prefetched."""
        self._begin_read()
        await asyncio.sleep(0)
        return self._reading is None or self._reading.done()

    async def _finish(self, outputs: TransactionOutputs) -> None:
        """Add the changes of the stores, the watermark records and the positions to the transaction."""
        if self._has_lost:
            raise TransactionAborted("this worker has lost a task whose results were not committed.")
        if self._waits_for_marks():
            self._progress.request_marks()
        are_wanted = self._are_marks_wanted or any(task.has_sent for task in self._touched.values())
        self._are_marks_wanted, now_ms, marks = False, self._now_ms(), _WatermarkOutputs()
        for task in self._touched.values():
            self._check(task)
            task.write_changes(outputs)
        for task in self._loaded() if are_wanted else self._touched.values():
            task.write_marks(marks, self._partitions, now_ms, are_wanted=are_wanted)
        marks.flush(outputs)
        await outputs.wait_for_capacity()
        await self._follow_partitions()
        await outputs.wait_for_capacity()  # a task that was restored meanwhile may have reported a gap
        # Records read since then belong to the next transaction. From here to the commit no other task runs.
        self._fill_inboxes()
        unhandled = [
            inbox.unhandled(number) for (_, number), inbox in self._inboxes.items() if any(inbox.counts.values())
        ]
        outputs.consumed_up_to(
            {topic_partition: offset for offsets in unhandled for topic_partition, offset in offsets.items()}
        )

    async def _handle(self, outputs: TransactionOutputs | None, until_s: float) -> None:
        """Let the tasks process records in turns, until none is ready, ``until_s`` passes, or a commit is needed."""
        loop, idle = asyncio.get_running_loop(), 0
        changed_bytes = sum(task.changed_bytes for task in self._touched.values())
        while idle < len(self._pending) and loop.time() < until_s:
            if self.is_stopping():
                self._must_commit = True
                return
            topic_partition = next(iter(self._pending))
            task = self._pending[topic_partition] = self._pending.pop(topic_partition)  # the others come first next
            if not self._is_ready(topic_partition, task):
                idle += topic_partition in self._pending
                continue
            idle, bytes_before = idle + 1, task.changed_bytes
            if self._give_turn(topic_partition, task):
                idle, changed_bytes = 0, changed_bytes + task.changed_bytes - bytes_before
                if outputs is not None:
                    await outputs.wait_for_capacity()
                if changed_bytes > self._app.memory_bytes / 4:
                    self._must_commit = True
                    return
                await asyncio.sleep(0)  # let fetching continue

    def _give_turn(self, topic_partition: TopicPartitionKey, task: StatefulTask) -> bool:
        """Let a task process its next records. Returns False if it has none, or is not ready for them."""
        if task.steps.is_full:
            return False
        count = 0
        task.batch_sizer.begin()
        try:
            # The memory of changes is checked only between turns.
            limit = min(task.batch_sizer.records, task.steps.room, self._app.memory_bytes // 4 // RECORD_BYTES)
            count = task.merge.handle(limit)
        except OttlaError:
            if not task.must_start_again:
                raise
        self._check(task)
        if not count:
            return False
        task.batch_sizer.end(count)
        for topic, unread in self._inbox(topic_partition).counts.items():
            # Resume only at half of the limit, since each pause drops the prefetched batches.
            if (topic, task.number) in self._paused and unread < INBOX_MAX // 2:
                self._paused.discard((topic, task.number))
                self._transactional_io.resume((topic, task.number))
        return True

    def _loaded(self) -> list[StatefulTask]:
        return [task for task in self.tasks.values() if task.is_loaded]

    def _check(self, task: StatefulTask) -> None:
        if task.must_start_again:
            raise TransactionAborted(f"the file of {task.subtopology}-{task.number} is damaged, so it is restored.")
        if task.steps.failures.stopped is not None:
            raise task.steps.failures.stopped

    async def _until_calls_end(self) -> None:
        """Wait until no step has an asynchronous call in flight. Only each step's own ``timeout`` limits the wait."""
        loop = asyncio.get_running_loop()
        began_s, limit_s = loop.time(), CALLS_S
        while True:
            for task in self._touched.values():
                self._check(task)
            if not (steps := sorted({name for task in self._touched.values() for name in task.steps.busy_steps})):
                return
            self._wakeup.clear()
            try:
                async with asyncio.timeout_at(began_s + limit_s):
                    await self._wakeup.wait()
            except TimeoutError:
                message = "The commit has waited %g s for a call of %s, and so have all other records of this worker."
                log.warning(f"{message} The step's option timeout limits that.", limit_s, " and ".join(steps))
                limit_s *= 2

    def _roll_back(self) -> None:
        """Return all tasks to the last commit, and empty the inboxes. The records since then are fetched again."""
        if self._reading is not None and self._reading.done():
            self._reading = None
        self._read.clear()
        for inbox in self._inboxes.values():
            inbox.clear()
        self._undo()

    def _undo(self) -> None:
        self._current.waiting.clear()
        self._current.has_records = self._has_lost = False
        self._touched.clear()
        for task_key, task in self.tasks.items():
            self._wake(task_key)
            if task.must_start_again:
                task.start(self._transactional_io.changelogs, self._wakeup.set)
            else:
                task.roll_back()
