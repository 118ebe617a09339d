"""Dead letters: records that a step could not handle. They can be sent through that step again."""

import asyncio
from collections import defaultdict
from typing import Any, NamedTuple

from ottla.client import Client, ConfigError, ConsumerRecord, OttlaError, TopicNotFound

from ..app import App
from ..client_parts import ProducerOutputs
from ..rows import Batch, Origin, batches_of
from ..steps.counts import Counts
from ..steps.failures import Failures
from ..steps.step import TaskParts
from ..task import Task

PREFIXES = ("__streams.errors.", "ottla.streams.")


class DeadLetter(NamedTuple):
    """A record that a step could not handle. ``record`` is the input record, and ``offset`` that of the letter."""

    partition: int
    offset: int
    step: str
    error: str
    attempts: int
    record: Origin


class Retried(NamedTuple):
    """The result of a retry: the dead letters that were handled now, and those that failed again."""

    handled: int
    failed: int


def group_of(app: App) -> str:
    """Return the group whose offsets say which dead letters were retried."""
    return f"{app.name}-retried"


async def waiting_letters(client: Client, app: App) -> list[DeadLetter]:
    """Return the dead letters that were not retried yet. Raises OttlaError."""
    try:
        group = await client.admin.describe_group(group_of(app))
        done = {(found.topic, found.partition): found.committed or 0 for found in group.partitions}
    except OttlaError as error:
        if error.code != "OTTLA-GROUP-ID-NOT-FOUND":
            raise
        done = {}
    try:
        async with client.consumer(app.dead_letters) as consumer:
            found = [record async for record in consumer.read_to_end()]
    except TopicNotFound:
        return []
    return [_letter(record) for record in found if record.offset >= done.get((record.topic, record.partition), 0)]


def _letter(record: Origin) -> DeadLetter:
    about: dict[str, str] = {}
    for name, content in record.headers:
        for prefix in PREFIXES:
            if name.startswith(prefix):
                about[name.removeprefix(prefix)] = (content or b"").decode("utf-8", "replace")
    headers = tuple(header for header in record.headers if not header[0].startswith(PREFIXES))
    place = about.get("topic", ""), int(about.get("partition", -1)), int(about.get("offset", -1))
    origin: Origin = ConsumerRecord(*place, record.timestamp_ms, record.key, record.value, headers)
    error = f"{about.get('exception', '?')}: {about.get('message', '')}".rstrip(": ")
    return DeadLetter(
        record.partition, record.offset, about.get("step", ""), error, int(about.get("attempts", 1)), origin
    )


async def retry(client: Client, app: App, step: str | None = None) -> Retried:
    """Send the waiting dead letters, or those of one step, through their step again.

    Their results and the note that they were retried are one transaction. Letters that fail again are new dead letters.
    Raises StepFailed, ConfigError if a step uses a store, and other OttlaErrors; nothing has changed then.
    """
    letters = await waiting_letters(client, app)
    chosen = [letter for letter in letters if step in (None, letter.step)]
    if not chosen:
        return Retried(0, 0)
    async with client.transaction(group_of(app)) as transaction:
        outputs = ProducerOutputs(transaction)
        failed = await _Retry(app, outputs).feed(chosen)
        for letter in letters:
            if letter not in chosen:  # the offset below covers it, too
                _send_again(app, outputs, letter)
        await outputs.stored()
        done: defaultdict[tuple[str, int], int] = defaultdict(int)
        for letter in letters:
            place = app.dead_letters, letter.partition
            done[place] = max(done[place], letter.offset + 1)
        await transaction.commit_offsets(done, group_of(app))
    return Retried(len(chosen) - failed, failed)


def _send_again(app: App, outputs: ProducerOutputs, letter: DeadLetter) -> None:
    kind, _, message = letter.error.partition(": ")
    Failures(outputs, app.dead_letters).bury(letter.step, letter.record, kind, message, letter.attempts)


class _StatelessParts(TaskParts):
    """The parts of steps that run outside of the application's workers, and so without its stores."""

    def store(self, spec: Any) -> Any:
        raise ConfigError(
            f"the store {spec.name} belongs to the running workers.",
            hint="Only records of steps without a store before or behind them can be retried. Write the others again.",
        )


class _Retry:
    """Runs single steps for dead letters."""

    def __init__(self, app: App, outputs: ProducerOutputs) -> None:
        self._app = app
        self._outputs = outputs
        self._moved = asyncio.Event()

    async def feed(self, letters: list[DeadLetter]) -> int:
        """Handle the letters, and return how many failed again."""
        app = self._app
        counts: dict[str, Counts] = {}
        by_step: defaultdict[str, list[Origin]] = defaultdict(list)
        for letter in letters:
            by_step[letter.step].append(letter.record)
        for step, records in by_step.items():
            for batch in batches_of(records):
                failures = Failures(self._outputs, app.dead_letters)
                parts = _StatelessParts(self._outputs, failures, app.on_error, self._moved.set, counts)
                await self._handle(Task(app.graph, app.graph.unit_of(batch.topic), parts, step), batch)
        return sum(count.errors for count in counts.values())

    async def _handle(self, task: Task, batch: Batch) -> None:
        task.feed(batch)
        while task.is_busy and task.failures.stopped is None:
            self._moved.clear()
            await self._moved.wait()
        if task.failures.stopped is not None:
            raise task.failures.stopped
