"""Dead letters: records that a step could not handle. They can be sent through that step again, or be dismissed."""

import asyncio
import logging
import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from contextlib import AsyncExitStack, aclosing, suppress
from typing import Any, NamedTuple

from ottla.client import Client, ConfigError, ConsumerRecord, NotAuthorized, TopicNotFound, Transaction
from ottla.client.spi.cluster import Need, require_all
from ottla.client.spi.dead_letters import describe_dead_letter, error_headers, records_at, waiting_records
from ottla.common.dead_letters import STREAMS_HEADERS, STREAMS_MOVER_HEADER, retry_group
from ottla.common.messages import counted

from ..app import App
from ..dsl.topic_codecs import learn, open_codecs
from ..dsl.topology import open_resources
from ..errors import FutureRecord, LateRecord, MissingKey, NoMatch
from ..joins.global_table import GlobalTable
from ..registry.entries import SUFFIX
from ..registry.formats import FormatRecorder
from ..registry.reader import read_snapshot
from ..rows import END, START, InputBatch, InputRecordOrigin, Rows, batches_of, synthetic_rows
from ..runtime.cluster_io import TransactionSender
from ..runtime.repartition import ORDER
from ..runtime.task import Task
from ..steps.failures import Counts, FailureHandler, log_totals
from ..steps.step import Step, TaskContext
from ..steps.topic_limits import TopicLimits, read_limits, with_event_times
from ..versions.lineage import Lineage
from ..windows.step import LATE

log = logging.getLogger("ottla.streams")

LEFT_OUT = {kind.__name__ for kind in (FutureRecord, LateRecord, MissingKey, NoMatch)}
"""The errors of records that a step with a store has left out although no function has failed for them."""


class StepDeadLetter(NamedTuple):
    """An input ``record`` that a step could not handle. ``partition`` and ``offset`` locate the dead letter itself.

    If ``is_whole`` is False, ``record`` has the input record's location and time, but not its content. ``stored`` is
    the dead letter as its topic has it.
    """

    partition: int
    offset: int
    step: str
    error: str
    attempts: int
    record: InputRecordOrigin
    is_whole: bool
    stored: InputRecordOrigin

    @property
    def location(self) -> str:
        """Where the input record is, as TOPIC:PARTITION:OFFSET."""
        return f"{self.record.topic}:{self.record.partition}:{self.record.offset}"

    @property
    def kind(self) -> str:
        """The class of the error."""
        return self.error.partition(":")[0]

    @property
    def not_before(self) -> tuple[str, int, int]:
        """The topic, partition and offset of the input record, or of an earlier one in its original input partition."""
        mover = (dict(self.stored.headers).get(STREAMS_MOVER_HEADER) or b"").decode(errors="replace")
        found = re.fullmatch(r"(.+):([0-9]{1,9}):([0-9]{1,19})", mover)
        is_forwarded = found is not None and found[1] != self.record.topic
        return (found[1], int(found[2]), int(found[3])) if found and is_forwarded else self.record[:3]

    def matches(self, step: str | None, locations: Collection[str]) -> bool:
        """Return whether it is of this step and of one of these records. None and no locations match all."""
        return step in (None, self.step) and (not locations or self.location in locations)


class StepRetryResult(NamedTuple):
    """Counts a retry's dead letters. ``handled`` succeeded; ``failed`` failed again, or their input record is gone."""

    handled: int
    failed: int


async def waiting_dead_letters(client: Client, app: App) -> list[StepDeadLetter]:
    """Return the dead letters that were neither retried nor dismissed. Raises OttlaError."""
    group = retry_group(app.name)
    needs = [Need("read", "topic", app.dead_letters), Need("describe", "group", group)]
    await require_all(client.cluster, f"listing the dead letters of {app.name}", needs)
    return [_dead_letter(each) for each in await waiting_records(client.cluster, app.dead_letters, group)]


def _dead_letter(record: InputRecordOrigin) -> StepDeadLetter:
    about, error = error_headers(record, *STREAMS_HEADERS), describe_dead_letter(record).reason
    own = START, END, LATE  # an input has these if it comes from another application's window
    headers = tuple(
        (name, value) for name, value in record.headers if name in own or not name.startswith(STREAMS_HEADERS)
    )
    location = about.get("topic", ""), int(about.get("partition", -1)), int(about.get("offset", -1))
    time_ms = int(about["timestamp"]) if about.get("timestamp", "").lstrip("-").isdecimal() else record.timestamp_ms
    origin: InputRecordOrigin = ConsumerRecord(*location, time_ms, record.key, record.value, headers)
    step, attempts = about.get("step", ""), int(about.get("attempts", 1))
    return StepDeadLetter(
        record.partition, record.offset, step, error, attempts, origin, "incomplete" not in about, record
    )


async def _completed(client: Client, dead_letters: Sequence[StepDeadLetter]) -> list[StepDeadLetter]:
    """Put the input record into each dead letter that lacks it, if its topic still has it. Raises OttlaError."""
    inputs = {}  # by location and time, since a topic may have been created again
    async for stored in records_at(client, (each.record[:3] for each in dead_letters if not each.is_whole)):
        record = with_event_times(batches_of([stored])[0]).record(0)
        inputs[record[:4]] = record._replace(headers=tuple(each for each in record.headers if each[0] != ORDER))
    return [
        each._replace(record=inputs[each.record[:4]], is_whole=True) if each.record[:4] in inputs else each
        for each in dead_letters
    ]


async def retry(client: Client, app: App, step: str | None = None, locations: Collection[str] = ()) -> StepRetryResult:
    """Send the waiting dead letters, or those that match ``step`` and ``locations``, through their step again.

    The results and the retry group's offsets are committed in one transaction. Records that fail again become new dead
    letters. Raises ConfigError if a step uses a store or a global table, or gets several parts of one record, as after
    ``flat_map``. It does so too if a step no longer exists, or its dead letters are results of a window or timer.

    Also raises StepFailed, other OttlaErrors, and the errors of the application's resources, which are open while the
    steps run. After an error, nothing is committed.
    """
    await require_all(client.cluster, f"a retry for {app.name}", _retry_needs(app))
    waiting = await waiting_dead_letters(client, app)
    matching = [each for each in waiting if each.matches(step, locations)]
    for advice in await recoveries(client, app, matching):
        log.warning("%s", advice)
    matching = await _completed(client, [each for each in matching if each.kind not in LEFT_OUT])
    chosen = [dead_letter for dead_letter in matching if dead_letter.is_whole]
    gone = len(matching) - len(chosen)
    if gone:
        log.warning(
            "%d dead letters only refer to records that no topic has any more. They stay until --dismiss.", gone
        )
    if not chosen:
        return StepRetryResult(0, gone)
    recorder = FormatRecorder(client, app.name, (await read_snapshot(client, app.name)).output_formats)
    app.limits = TopicLimits(await read_limits(client, app.written_topics), formats=recorder.formats)
    codecs = await open_codecs(app.graph.codecs, app.graph.outputs, client)
    await learn(codecs, batches_of([dead_letter.record for dead_letter in chosen]))
    async with client.transaction(retry_group(app.name)) as transaction:
        outputs = TransactionSender(transaction, recorder)
        try:
            failed = await _Retry(app, outputs).feed(chosen)
        except ConfigError as refusal:
            refusal.hint = f"{refusal.hint} To give dead letters up, use --dismiss with --step or --record.".lstrip()
            raise
        await _settle(app, transaction, outputs, waiting, chosen)
    return StepRetryResult(len(chosen) - failed, failed + gone)


async def trimmed_inputs(client: Client, lineage: Lineage, inputs: Collection[str]) -> list[str]:
    """Return those of ``inputs`` that feed a store and have lost their first records, as by retention."""
    found = []
    for topic in sorted(it for it in inputs if any(name in lineage.stores for name in lineage.fed[it])):
        with suppress(NotAuthorized, TopicNotFound):  # a reset then fails before it changes anything
            if any(each.start_offset for each in (await client.admin.describe_topic(topic)).partitions):
                found.append(topic)
    return found


async def recoveries(client: Client, app: App, dead_letters: Sequence[StepDeadLetter]) -> list[str]:
    """Say how the records that a retry leaves can still get into the results."""
    kinds, lineage = Counter(each.kind for each in dead_letters), Lineage(app.graph)
    inputs = [topic for topic in app.graph.topics if topic not in app.graph.repartition_topics]
    joins = {each.step for each in dead_letters if each.kind == NoMatch.__name__}
    # Only the streams are read again, so that they find the rows which the tables have by now.
    streams = {topic for topic in inputs if joins & lineage.steps_after([topic])}
    while (
        others := {it for topic in streams for name in lineage.fed[topic] for it in lineage.inputs_of(name)} - streams
    ):
        streams |= others
    command = " ".join(["ottla streams reset FILE", *(f"--input {topic}" for topic in sorted(streams))])
    reset = f"stop the workers, and run: {command}"
    dismissal = "dismiss each with --dismiss --record TOPIC:PARTITION:OFFSET"
    advice = {
        # A row that is still unread would be merged by its timestamp, and so after the records.
        NoMatch.__name__: "To join them, unless the table has a history, first let the workers read the missing rows. "
        f"Then {reset}",
        LateRecord.__name__: "To count them, first raise grace if ottla status suggests it, or let time= correct a "
        f"wrong time. Then {reset}",
        FutureRecord.__name__: f"To count them, first let time= correct their time. Then {reset}",
        MissingKey.__name__: f"Write them again with a key, unless you did so before a reset, and {dismissal}.",
    }
    found = [
        f"A retry leaves {counted(kinds[kind], 'dead letter')} with {kind}. {text}"
        for kind, text in advice.items()
        if kinds[kind]
    ]
    if kinds.keys().isdisjoint(LEFT_OUT - {MissingKey.__name__}):
        return found
    if lost := await trimmed_inputs(client, lineage, streams or inputs):
        found.append(
            f"But these inputs have lost records: {', '.join(lost)}. The reset would remove those from the stores, so "
            "it is refused without --accept-loss. To keep the stores, write the records with NoMatch or FutureRecord "
            f"again instead, with their right time and only once, and {dismissal}."
        )
    return [*found, "The reset repeats all results of the records that the inputs still have."]


async def dismiss(client: Client, app: App, chosen: Sequence[StepDeadLetter]) -> int:
    """Give up those of these dead letters that still wait, and return their number. Raises OttlaError."""
    await require_all(client.cluster, f"dismissing dead letters of {app.name}", settling_needs(app))
    waiting, places = await waiting_dead_letters(client, app), {each[:2] for each in chosen}
    if chosen := [each for each in waiting if each[:2] in places]:
        app.limits = TopicLimits(await read_limits(client, [app.dead_letters]))
        async with client.transaction(retry_group(app.name)) as transaction:
            outputs = TransactionSender(transaction, FormatRecorder(client, app.name, {}))
            await _settle(app, transaction, outputs, waiting, chosen)
    return len(chosen)


async def _settle(
    app: App,
    transaction: Transaction[bytes, bytes],
    outputs: TransactionSender,
    waiting: Sequence[StepDeadLetter],
    chosen: Sequence[StepDeadLetter],
) -> None:
    """Move the retry group past all ``waiting`` dead letters, and append those that are not ``chosen`` again."""
    settled, limits, now_ms = {each[:2] for each in chosen}, app.limits.of(app.dead_letters), app.limits.now_ms()
    for record in (each.stored for each in waiting if each[:2] not in settled):
        time_ms = record.timestamp_ms if limits.accepts_time(record.timestamp_ms, now_ms) else now_ms
        rows = synthetic_rows(record.topic, [record.key], [record.value], [time_ms], [record.headers])
        outputs.send(record.topic, rows, rows, record.partition)
    await outputs.wait_for_capacity()
    ends = {(app.dead_letters, each.partition): each.offset + 1 for each in waiting}  # the last of each counts
    await transaction.commit_offsets(ends, retry_group(app.name))


def settling_needs(app: App) -> Iterator[Need]:
    """Yield the permissions that dismissing dead letters needs."""
    yield from (Need("read", "topic", app.dead_letters), Need("read", "group", retry_group(app.name)))
    yield Need("write", "transactional-id", retry_group(app.name))
    yield Need("write", "topic", app.dead_letters, is_optional=True)


def _retry_needs(app: App) -> Iterator[Need]:
    """Yield the permissions that a retry needs. Which of the optional ones it uses depends on the dead letters."""
    yield from settling_needs(app)
    graph, registry = app.graph, app.name + SUFFIX
    for topic in (*graph.outputs, *graph.repartition_topics, registry):
        yield Need("write", "topic", topic, is_optional=True)
    yield from (Need("read", "topic", topic, is_optional=True) for topic in (*graph.topics, registry))


class _StatelessContext(TaskContext):
    """The context of steps that run outside of the application's workers, and so without its stores."""

    def store(self, spec: Any) -> Any:
        raise ConfigError(
            f"the store {spec.name} belongs to the running workers.",
            hint="Only dead letters of steps without a store before or behind them can be retried: choose these with "
            "--step. The other records have changed no store of their step, so they can be written to the input "
            "again. Other branches, and stores before a key_by, table, window, join or asynchronous step, then get "
            "them twice, and so does a later rebuild. If they need no results of their own, add them with ottla "
            "streams rebuild --store instead.",
        )


class _NoGlobalTables(dict[str, GlobalTable]):
    """Stands in for the global tables during a retry, which loads none: each lookup raises ConfigError."""

    def __missing__(self, topic: str) -> GlobalTable:
        raise ConfigError(
            f"the global table {topic} belongs to the running workers.",
            hint="Only dead letters of steps without a join with a global table before or behind them can be retried: "
            "choose these with --step. Write the other records to the input again. Other branches then get them twice.",
        )


class _OncePerDeadLetter(Step):
    """A guard before the retried step, which refuses an input record that was split into several, as by ``flat_map``.

    A dead letter stores only the input record, so a retry would also repeat the pieces that had succeeded.
    """

    def __init__(self, step: str, context: TaskContext, batch: InputBatch) -> None:
        super().__init__(f"letters for {step}", context)
        self._step = step
        self._dead_letters = Counter(batch.offsets)
        self.refusal: ConfigError | None = None

    def feed(self, rows: Rows) -> None:
        for record in map(rows.origin, range(len(rows.values))):
            self._dead_letters[record.offset] -= 1
            if self._dead_letters[record.offset] < 0 and self.refusal is None:
                self.refusal = ConfigError(
                    f"the record {record.topic}-{record.partition} at offset {record.offset} reaches the step "
                    f"{self._step} in several parts, so a retry would repeat those that have succeeded.",
                    hint="A flat_map, process or merge before the step is the cause. Choose dead letters of other "
                    "steps with --step, and write a record with only the failed part to the input.",
                )
        if self.refusal is None:
            self.pass_on(rows)


class _Retry:
    """Feeds the records of dead letters to the topology again, but only along the paths through the failed step."""

    def __init__(self, app: App, outputs: TransactionSender) -> None:
        self._app = app
        self._outputs = outputs
        self._moved = asyncio.Event()

    async def feed(self, dead_letters: list[StepDeadLetter]) -> int:
        """Process the dead letters, and return how many failed again."""
        app = self._app
        counts: dict[str, Counts] = {}
        by_step: defaultdict[str, list[InputRecordOrigin]] = defaultdict(list)
        for dead_letter in dead_letters:
            by_step[dead_letter.step].append(dead_letter.record)
        tasks = [  # all before the first is fed, since a refusal cannot undo the side effects of other steps
            (batch, *self._task_for(step, batch, counts))
            for step, records in by_step.items()
            for batch in batches_of(records)
        ]
        # The resources do not get the error: if one suppressed it, unhandled dead letters would be committed.
        async with aclosing(AsyncExitStack()) as opened:
            await open_resources(app.resources, opened)
            for batch, task, guard in tasks:
                opened.callback(task.drop)  # after an error, its other calls must not go on with closed resources
                await self._handle(task, batch)
                if guard.refusal is not None:
                    raise guard.refusal
        log_totals(counts)
        return sum(count.errors for count in counts.values())

    def _task_for(self, step: str, batch: InputBatch, counts: dict[str, Counts]) -> tuple[Task, _OncePerDeadLetter]:
        """Return a task that runs ``batch`` through ``step``, and its guard against duplicates. Raises ConfigError."""
        app = self._app
        if batch.topic not in app.graph.topics:
            raise ConfigError(
                f"dead letters of the step {step} come from {batch.topic}, which is no topic that the application "
                "reads.",
                hint="Results of windows, timers and joins cannot be retried, nor can records of a former input. "
                "Choose dead letters of other steps with --step.",
            )
        failures = FailureHandler(self._outputs, app.dead_letters, counts, app.limits)
        context = _StatelessContext(self._outputs, failures, app.on_error, self._moved.set, counts, limits=app.limits)
        context.global_tables = _NoGlobalTables()
        task = Task(app.graph, app.graph.subtopology_of(batch.topic), context, step)
        if not task.reads(batch.topic):
            raise ConfigError(
                f"the application has no step {step} that gets the records of {batch.topic}.",
                hint="If the step was renamed, give it its old name with name=. Otherwise choose dead letters of other "
                "steps with --step.",
            )
        task.insert_before(step, guard := _OncePerDeadLetter(step, context, batch))
        return task, guard

    async def _handle(self, task: Task, batch: InputBatch) -> None:
        task.feed(batch)
        while task.is_busy and task.failures.stopped is None:
            self._moved.clear()
            await self._moved.wait()
        if task.failures.stopped is not None:
            raise task.failures.stopped
