"""Computes stores from the retained input, in one process and without writing anything to the cluster.

A replay runs the ordinary tasks of a topology that has only the steps which the stores depend on. Stores upstream are
computed again too, so that each record meets them as they were at its time. Repartition topics are local queues.

The wall clock stands still, and no partition becomes idle. So only records move the watermarks, until ``finish`` takes
the steps to where the workers are: see ``handover``. A queue is read only up to the first record that may be in flight,
since that is known only once all records upstream are processed.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator, Callable, Collection, Iterator, Mapping
from contextlib import AsyncExitStack, aclosing
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Any

from ottla.client import ConfigError, partition_for_key
from ottla.client.spi.records import TopicPartitionKey

from ..dsl.topology import Topology
from ..errors import OnError
from ..joins.global_table import GlobalTable
from ..joins.steps import TableChange
from ..outputs import NoOutputs
from ..rows import Headers, InputBatch, InputRecordOrigin, Rows, synthetic_rows
from ..runtime.app_definition import AppDefinition
from ..runtime.input_merge import Inbox
from ..runtime.repartition import NONE_PENDING, WatermarkRecord, channel_of
from ..runtime.stateful_task import StatefulTask, TaskInputs
from ..runtime.watermarks import FOLLOWERS, NEVER, Follows, IdlePolicy, InputProgress, TimeContext
from ..state.changelog import ClusterChangelogs
from ..state.store import Store
from ..state.task_file import TaskFile
from ..state.timers import TimedProcess
from ..steps.failures import Counts, FailureHandler, Row, log_totals
from ..steps.step import TaskContext
from ..steps.topic_limits import TopicLimits
from .deployment import Deployment
from .handover import Handover, InFlight, identified
from .replay_file import Checkpoint, CopiedChangelogs, LocalPartition, SharedStorage, note_checkpoint
from .topic_reader import TopicReader

COMMIT_S = 2.0
"""How often the replay commits its stores, and reports its progress."""
WRITE_S = 20.0
"""How often it writes them to its file, which is the work that a kill repeats. Short-lived entries never get there."""
TURN_RECORDS = 5_000
FAILURES_MIN = 10
"""If a step fails for this many records and succeeds for none, the cause is hardly in the records."""
SKIP_FAILED = "No store was replaced. Remove the cause and repeat the command, or add --skip-failed to apply on_error."
HELD = " in flight"
"""The name suffix of the queue with the records that a repartition topic leaves to the workers."""


class _Queues:
    """The outputs of a replay: it keeps the records of repartition topics, and discards all others."""

    def __init__(self, file: TaskFile, counts: Mapping[str, int]) -> None:
        names = {topic + suffix: count for topic, count in counts.items() for suffix in ("", HELD)}
        self.of = {name: [LocalPartition(file, name, n) for n in range(count)] for name, count in names.items()}
        self._marks: dict[tuple[str, bytes], Headers] = {}  # the last watermark record of each channel
        self.has_new_marks = False

    def send(self, topic: str, encoded: Rows, rows: Rows, partition: int | None = None) -> None:
        if (partitions := self.of.get(topic)) is None:
            return
        keys, values, times, headers = encoded[:4]
        if partition is not None:
            self.send_mark(topic, headers[0])
            return
        count = len(partitions)
        add = {key: partitions[0 if key is None else partition_for_key(key, count)].records.append for key in set(keys)}
        for record in zip(times, keys, values, headers, strict=True):
            add[record[1]](record)

    def send_mark(self, topic: str, headers: Headers) -> None:
        """Send a watermark record to all partitions, unless it says nothing new."""
        channel = topic, (headers[0][1] or b"").rpartition(b" ")[0]
        if self._marks.get(channel) != headers:
            self._marks[channel], self.has_new_marks = headers, True
            for partition in self.of[topic]:
                partition.records.append((0, None, None, headers))


class _Counts(Counts):
    """Does not report withheld results, since a replay emits none."""

    def drop(self, step: str, reason: str, count: int, record: InputRecordOrigin | None, detail: str = "") -> None:
        if reason != "incomplete":
            super().drop(step, reason, count, record, detail)


class _Failures(FailureHandler):
    """Stops a replay at a failure that may be due to another system, since the workers may not have had it.

    ``calling`` names the steps that call other systems. If it is None, ``on_error`` applies to all failures.
    """

    calling: Collection[str] | None = None

    def handle(
        self,
        step: str,
        record: InputRecordOrigin,
        error: Exception,
        on_error: OnError,
        attempts: int = 1,
        row: Row = (),
    ) -> None:
        stops = self.calling is not None and on_error != "stop" and (step in self.calling or isinstance(error, OSError))
        try:
            super().handle(step, record, error, "stop" if stops else on_error, attempts, row)
        finally:
            if stops and self.stopped is not None:
                self.stopped.hint = SKIP_FAILED


class Replay:
    """Runs ``graph`` from ``checkpoint`` on. ``partitions`` has the partition count of each topic.

    Methods raise StepFailed and other OttlaErrors.
    """

    def __init__(
        self,
        app: AppDefinition,
        deployment: Deployment,
        graph: Topology,
        partitions: Mapping[str, int],
        file: TaskFile,
        checkpoint: Checkpoint,
    ) -> None:
        self._app, self._deployment, self._graph = app, deployment, graph
        self._partitions = partitions
        self._file = file
        self.checkpoint = checkpoint
        self._now_ms = deployment.client.cluster.time.now_ms()
        self._queues = _Queues(file, {topic: partitions[topic] for topic in graph.repartition_topics})
        self._broadcast = dict.fromkeys(graph.repartition_topics, 1)  # ``send_mark`` writes to all partitions
        self._global_tables = {topic: GlobalTable(spec) for topic, spec in graph.global_tables.items()}
        self._counts: dict[str, Counts] = {it.name: _Counts() for it in deployment.lineage.nodes}
        self._failed_before = checkpoint.failed
        self._moved = asyncio.Event()
        self._inboxes: dict[StatefulTask, Inbox] = {}
        self._readers: dict[TopicPartitionKey, AsyncGenerator[InputBatch]] = {}  # those that have more
        self._read: dict[TopicPartitionKey, int] = {}  # the offset after what is in the inbox
        self._ends: Mapping[TopicPartitionKey, int] = {}
        self._lagging: set[TopicPartitionKey] = set()  # running workers will move their ends
        self._awaited: dict[str, set[tuple[bytes | None, int]]] = {}  # keys and times of the records in flight
        self._blocked: set[TopicPartitionKey] = set()  # queues whose next batch has one of them
        self._complete: set[str] = set()  # repartition topics that get no more records
        self._committed_s = self._written_s = asyncio.get_running_loop().time()
        self.skips_failed = False
        self.on_progress: Callable[[int, int], None] = lambda done, total: None  # gets numbers of offsets

    @property
    def tasks(self) -> list[StatefulTask]:
        return list(self._inboxes)

    def held(self, topic: str, number: int) -> Iterator[InputBatch]:
        """Yield the records that a complete replay leaves in a partition of a repartition topic."""
        yield from self._queues.of[topic][number]
        yield from self._queues.of[topic + HELD][number]

    # --- the start ---------------------------------------------------------------------------------------------------

    async def open(self, limits: TopicLimits, copied: Collection[str], opened: AsyncExitStack) -> None:
        """Create the tasks with the stores of the file, and the entries of the changelogs ``copied``."""
        changelogs = CopiedChangelogs(ClusterChangelogs(self._deployment.client), copied, self._file)
        graph, progress = self._graph, InputProgress()
        time = TimeContext(IdlePolicy(Follows.NOTHING), progress, {}, (), is_watched=False)
        time = time._replace(disorder_ms=graph.disorder_ms, grace_ms=graph.grace_ms)

        def make_context(stores: dict[str, Store[Any, Any]], times: dict[str, int]) -> TaskContext:
            failures = _Failures(NoOutputs(), self._app.dead_letters, self._counts, limits)
            failures.calling = None if self.skips_failed else self._deployment.lineage.calling_steps
            context = TaskContext(self._queues, failures, self._app.on_error, self._moved.set, self._counts, stores)
            context.limits, context.now_ms, context.times = limits, lambda: self._now_ms, times
            context.time = time if self._app.graph.has_watermarks else None
            context.ordered, context.global_tables = graph.ordered, self._global_tables
            context.partitions = self._broadcast
            return context

        opened.callback(log_totals, self._counts)
        for subtopology, topics in graph.subtopologies.items():
            for number in range(self._partitions[subtopology]):
                inputs = TaskInputs(Inbox(topics), partial(self._may_have_more, number), self._senders, progress)
                task = StatefulTask(graph, subtopology, number, make_context, SharedStorage(self._file, number), inputs)
                opened.callback(task.drop)
                task.start(changelogs, self._moved.set)
                assert task.loading is not None
                await task.loading
                self._inboxes[task] = inputs.inbox

    async def forward_rows(self, table: str) -> None:
        """Give the stores that are derived from a copied table all its rows."""
        lineage = self._deployment.lineage
        for task in self.tasks:
            if (step := task.steps.step(lineage.writer_of(table))) is None:
                continue
            entries = iter(task.stores[table].items())
            while some := list(islice(entries, TURN_RECORDS)):
                changes = [TableChange(None, value) for _, value in some]
                step.pass_on(
                    synthetic_rows(table, [key for key, _ in some], changes, [0] * len(some), [()] * len(some))
                )
                await self._until_calls_end(task)
                self.commit(is_durable=False)

    def _senders(self, topic: str) -> dict[str, int]:
        return {name: self._partitions[name] for name in sorted(self._graph.subtopologies_before(topic))}

    def _may_have_more(self, number: int, topic: str) -> bool:
        return (topic, number) in self._readers or (topic, number) in self._lagging

    async def read_up_to(
        self, handover: Handover, topic_reader: TopicReader, opened: AsyncExitStack, *, is_final: bool
    ) -> None:
        """Process the inputs up to the handover. Unless ``is_final``, another replay will continue from there."""
        for partition, log in (await self._deployment.log_offsets(self._global_tables)).items():
            async for batch in topic_reader.read(*partition, log.start, log.stop):
                self._global_tables[partition[0]].put([batch])
        self._ends = handover.ends
        self._lagging = {it for it, end in handover.ends.items() if not is_final and end < handover.logs[it].stop}
        for topic in handover.in_flight.keys() - self.checkpoint.released:
            self._awaited[topic] = {record[:2] for record in handover.in_flight[topic]}
        tasks = {(task.subtopology, task.number): task for task in self.tasks}
        for (name, number), time_ms in handover.watermarks.items():
            for subtopology in self._graph.subtopologies:
                if (task := tasks.get((subtopology, number))) is not None and (step := task.steps.step(name)):
                    step.time_ms_max = time_ms
        for (topic, number), end in handover.ends.items():
            name, steps = f"{topic} {number}", tasks[self._graph.subtopology_of(topic), number].steps
            if name not in self.checkpoint.starts:
                self.checkpoint.starts[name] = min(end, handover.logs[topic, number].start)
                if (topic, number) in handover.deleted_ms:
                    steps.miss(topic, handover.deleted_ms[topic, number], None)
            self._read[topic, number] = begin = self.checkpoint.offsets.get(name, self.checkpoint.starts[name])
            reader = aclosing(topic_reader.read(topic, number, begin, end))
            self._readers[topic, number] = await opened.enter_async_context(reader)
        await self._run()
        self.commit()

    # --- processing --------------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        """Give the tasks turns until none can process a record."""
        has_worked, loop = True, asyncio.get_running_loop()
        while has_worked:
            has_worked = self._queues.has_new_marks = False
            for task in self.tasks:
                has_worked |= await self._give_turn(task)
            has_worked |= self._queues.has_new_marks
            is_full = sum(task.changed_bytes for task in self.tasks) > self._app.memory_bytes / 4
            if is_full or loop.time() - self._committed_s > COMMIT_S:
                self.commit(is_durable=loop.time() - self._written_s > WRITE_S)

    async def _give_turn(self, task: StatefulTask) -> bool:
        count = 0
        await self._until_calls_end(task)
        while count < TURN_RECORDS:
            await self._fill_inbox(task)
            handled = task.merge.handle(TURN_RECORDS)
            await self._until_calls_end(task)
            if not handled:
                break
            count += handled
        # Inputs that are processed to their ends are complete as of any record's arrival.
        counts = {topic: int(topic not in self._complete) for topic in self._broadcast}
        task.write_marks(self._queues, counts, self._now_ms + 2, are_wanted=True)
        return bool(count)

    async def _until_calls_end(self, task: StatefulTask) -> None:
        await asyncio.sleep(0)  # let fetching continue
        while task.steps.is_busy and task.steps.failures.stopped is None:
            self._moved.clear()
            await self._moved.wait()
        if task.steps.failures.stopped is not None:
            raise task.steps.failures.stopped

    async def _fill_inbox(self, task: StatefulTask) -> None:
        inbox = self._inboxes[task]
        for topic in inbox.counts:
            partition = topic, task.number
            if topic not in self._broadcast:
                while inbox.counts[topic] <= FOLLOWERS and (batch := await self._fetch(partition)) is not None:
                    inbox.add(batch, self._now_ms)
            elif not inbox.counts[topic] and (batch := self._dequeue(partition)) is not None:
                inbox.add(batch, self._now_ms)

    async def _fetch(self, partition: TopicPartitionKey) -> InputBatch | None:
        if partition not in self._readers:
            return None
        batch = await anext(self._readers[partition], None)
        self._read[partition] = self._ends[partition] if batch is None else batch.offsets[-1] + 1
        if batch is None:
            del self._readers[partition]
        return batch

    def _dequeue(self, partition: TopicPartitionKey) -> InputBatch | None:
        queue, awaited = self._queues.of[partition[0]][partition[1]], self._awaited.get(partition[0])
        if partition in self._blocked or (batch := next(iter(queue), None)) is None:
            return None
        if awaited and not awaited.isdisjoint(zip(batch.keys, batch.times, strict=True)):
            self._blocked.add(partition)
            return None
        queue.take(batch)
        return batch

    def commit(self, *, is_durable: bool = True) -> None:
        """Commit the stores, the queues and the checkpoint. Unless ``is_durable``, they may stay in memory."""
        self._refuse_wall_timers()
        for step, counts in () if self.skips_failed or self._failed_before else self._counts.items():
            if counts.errors >= counts.records >= FAILURES_MIN:
                raise ConfigError(f"the step {step} has failed for all {counts.records} records.", hint=SKIP_FAILED)
        unhandled: dict[TopicPartitionKey, int] = {}
        for task, inbox in self._inboxes.items():
            task.write_changes(NoOutputs())
            unhandled |= inbox.unhandled(task.number)
        for task in self.tasks:
            task.commit()
        for topic, partitions in self._queues.of.items():
            for number, partition in enumerate(partitions):
                partition.commit(unhandled.get((topic, number)))
        checkpoint = self.checkpoint
        checkpoint.offsets |= {f"{it[0]} {it[1]}": unhandled.get(it, offset) for it, offset in self._read.items()}
        checkpoint.failed = self._failed_before + sum(counts.errors for counts in self._counts.values())
        note_checkpoint(self._file, checkpoint)
        self._file.save()
        if is_durable:
            self._file.write()
            self._written_s = asyncio.get_running_loop().time()
        if self._file.failure is not None:
            raise self._file.failure
        self._committed_s, first = asyncio.get_running_loop().time(), sum(checkpoint.starts.values())
        if self._ends:
            self.on_progress(sum(checkpoint.offsets.values()) - first, sum(self._ends.values()) - first)

    def _refuse_wall_timers(self) -> None:
        lineage = self._deployment.lineage
        for name in (node.name for node in lineage.nodes if isinstance(lineage.step(node), TimedProcess)):
            if any((step := task.steps.step(name)) and step.due_ms is not None for task in self.tasks):
                raise ConfigError(
                    f"the step {name} sets timers by the wall clock, and a replay cannot tell which have fired.",
                    hint="Choose other stores with --store, and let this one begin empty.",
                )

    # --- the handover ------------------------------------------------------------------------------------------------

    async def finish(self, handover: Handover) -> None:
        """Take each step to the workers' watermark, and each queue to their records in flight, from the inputs on."""
        for node in self._deployment.lineage.nodes:
            if node.target in handover.in_flight:
                self._release(node.target, handover.in_flight[node.target])
                await self._run()
            for task in self.tasks:
                if (node.name, task.number) in handover.watermarks and (step := task.steps.step(node.name)):
                    step.reach(step.time_ms_max)
            if self._deployment.lineage.step(node).time_key:
                await self._run()
        assert not self._readers
        assert not any(any(inbox.counts.values()) for inbox in self._inboxes.values())

    def _release(self, topic: str, in_flight: list[InFlight]) -> None:
        """Remove the records in flight from a queue, and let its tasks process all others."""
        queues = self._queues.of[topic]
        if awaited := self._awaited.pop(topic, None):
            found = ((n, *each) for n, queue in enumerate(queues) for batch in queue for each in identified(batch))
            for number, offsets in _last_matches([it for it in found if it[2][:2] in awaited], in_flight).items():
                self._queues.of[topic + HELD][number].records += queues[number].remove(offsets)
        self.checkpoint.released.append(topic)
        self._blocked -= {(topic, number) for number in range(len(queues))}
        self._complete.add(topic)
        for subtopology, count in self._senders(topic).items():
            for number in range(count):
                now_ms = self._now_ms + 2
                mark = WatermarkRecord(
                    channel_of(subtopology, number), NEVER, now_ms, NONE_PENDING, now_ms, has_sent=False
                )
                self._queues.send_mark(topic, mark.headers)


def _last_matches(records: list[tuple[int, int, InFlight]], in_flight: list[InFlight]) -> dict[int, set[int]]:
    """Choose a record for each one in flight. ``records`` has partitions and offsets, and so has the result.

    Several may have one key and time, and a version may have changed their values. Each sender's last are in flight.
    """
    chosen: defaultdict[int, set[int]] = defaultdict(set)
    for fields in (("value", "sender"), ("value",), ("sender",), ()):
        identity = attrgetter("key", "time_ms", *fields)
        wanted, found = Counter(map(identity, in_flight)), Counter[object]()
        for number, offset, record in reversed(records):
            if offset not in chosen[number] and found[key := identity(record)] < wanted[key]:
                found[key] += 1
                chosen[number].add(offset)
        unmatched = []
        for record in in_flight:
            found[key := identity(record)] -= 1
            if found[key] < 0:
                unmatched.append(record)
        in_flight = unmatched
    return chosen
