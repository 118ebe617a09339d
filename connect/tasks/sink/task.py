"""The task that runs a sink, like Kafka Connect's ``WorkerSinkTask``.

``run`` opens the sink, joins its consumer group (see ``group_inputs``), and then repeats four steps:

1. Read a batch. Nothing is prefetched, because the next read lets a rebalance revoke the partitions of this batch.
2. Apply the transforms, and call ``Sink.write``. If that fails, bisect the batch (see ``bisect_batch``).
3. Write the dead letters of the bad records.
4. Commit the offsets of the records that are done, which may be only a prefix of the batch.

A ``TypedSink`` names all bad records at once. The task stores their dead letters, then writes the rest in one call.

If a topic is created or deleted, the task joins the group again. If the destination closes the connection, the sink is
reopened before the next write. An error that no record explains ends ``run``, and the supervisor restarts the task. If
the error blames one of several topics, only that topic is held (see ``held_topics``). Between batches, and while it
waits for a batch, the task retries held topics, and lets the sink check its destination.

Whether a record may be written twice depends on the sink's ``Strategy`` (see ``positions``).

Invariants:

* An offset is committed only after each earlier record was written, dropped by a transform, or stored as a dead letter.
* Only one write is in progress. If the task is cancelled, that write is completed, and committed if it succeeds.
* A sink that stores its offsets cannot go back. So before a write moves its offsets past a failed record, that record
  is stored as a dead letter, or recorded as a suspect in the group's commit.
* A dead letter has the record as it was read, or only refers to it if the transforms may mask or drop fields.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, suppress

from ottla.client.capture.table_headers import TRUNCATE, header
from ottla.client.spi.records import TopicPartitionKey
from ottla.common.tasks import cancel_and_wait

from ...connector import Sink
from ...model import Bad, Batch, DestinationError, Origin, Record
from ...typed_sink import BadRecords, TypedSink
from ..calls import call
from ..progress import BaseTask, TaskProgress
from ..sites import SiteChanged
from ..transforms import UNCHANGED, Transform
from .bisect_batch import FailurePolicy, WriteResult, index_of, is_dropped, write_bisecting
from .held_topics import HeldTopics
from .positions import SinkPositions
from .tolerance import Tolerance
from .transformed import SinkTransforms

log = logging.getLogger("ottla.connect")

WriteDeadLetters = Callable[[list[Bad]], Awaitable[None]]

MAINTAIN_S = 1.0
"""How often a task that waits for records looks for due retries and checks."""

NO_TRUNCATE = "the table was truncated, and this sink cannot apply that. Remove the earlier rows from the destination"


class SinkInputs:
    """The base class through which a sink task reads records, commits offsets and pauses (*holds*) failing topics."""

    positions: SinkPositions
    held: HeldTopics

    async def read(self) -> Batch:
        """Return the next records of any partitions. Waits for at least one. May raise TopicsChanged."""
        raise NotImplementedError

    def is_behind(self) -> bool:
        """Whether the topics have records that ``read`` has not returned yet. Also True while that is unknown."""
        raise NotImplementedError

    async def check(self, batch: Batch) -> None:
        """Raise an error that blames a topic if its records cannot be applied correctly."""

    async def commit(self, ends: Mapping[TopicPartitionKey, int]) -> None:
        """Commit the offsets up to which the sink has written."""
        await self.positions.commit(ends)

    def hold(self, error: Exception, unwritten: Mapping[int, int] | None = None, *, is_costly: bool = False) -> bool:
        """Pause the topic that an error blames. Returns False if the task must fail instead."""
        return False

    async def maintain(self, check: Callable[[bool], Awaitable[None]]) -> None:
        """Retry the held topics that are due, and then call ``check``, with True if any of them was resumed."""


class TopicsChanged(Exception):
    """One of the sink's topics was created or deleted, so the task must rejoin its consumer group."""


JoinGroup = Callable[[Sink], AbstractAsyncContextManager[SinkInputs]]


class SinkTask(BaseTask):
    """A task that writes batches to a sink, one at a time.

    ``write_dead_letters`` stores the records that the sink cannot write. If the destination fails, ``run`` raises its
    error, and the unwritten records are redelivered.
    """

    def __init__(
        self,
        sink: Sink,
        join: JoinGroup,
        write_dead_letters: WriteDeadLetters,
        transform: Transform = UNCHANGED,
        progress: TaskProgress | None = None,
    ) -> None:
        super().__init__(sink, progress)
        self._sink = sink
        self._join = join
        self._write_dead_letters = write_dead_letters
        self._transforms = SinkTransforms(sink, transform)
        self._tolerance = Tolerance(sink, self._transforms)
        self.has_begun = False  # whether the sink has opened
        self._is_reading = self._is_stopping = False
        self._is_dropped = self._is_gone = False  # its connection was reset; reconnecting has failed
        # Whether earlier records may be written after later ones. Not if the destination tracks offsets.
        self._replays = True
        self._inputs = SinkInputs()
        self._checked_s = self.progress.now_s()
        # Of the current batch:
        self._ahead: dict[TopicPartitionKey, int] = {}  # the destination's offsets, where they are ahead
        self._suspects: list[Bad] = []  # those that are noted in the group's commit
        self._refused: dict[Origin, Bad] = {}  # those that the sink has named together, and that were left out
        self._dead: set[Origin] = set()  # the stored dead letters, so that repeated attempts write none twice

    @property
    def is_idle(self) -> bool:
        """Whether the task has written everything, and waits for new records."""
        return self._is_reading and not (self._inputs.is_behind() or self._sink.waiting_for())

    def _sample(self) -> bool:
        self.progress.wait_for("sink", self._sink.waiting_for())
        return self.is_idle

    async def run(self) -> None:
        """Write batches until cancelled, or until the sink raises. A write in progress is finished first."""
        self._is_dropped = self._is_gone = False
        try:
            with self._watched(self._sample):
                with self.progress.calling("the sink to open"):
                    await call(self._sink.open)
                self.has_begun = True
                while True:
                    with suppress(TopicsChanged):
                        async with self._join(self._sink) as inputs:
                            await self._consume(inputs)
        finally:
            await call(self._sink.close)

    async def _consume(self, inputs: SinkInputs) -> None:
        self._inputs, self._replays = inputs, not inputs.positions.is_stored
        while True:
            await inputs.maintain(self._check_if_due)
            batch = await self._next_batch(inputs)
            read_s, is_last = self.progress.now_s(), not self._inputs.is_behind()
            # A cancellation between the write and its commit would repeat the batch, so both are shielded.
            writing = asyncio.create_task(self._write(inputs, batch))
            try:
                await asyncio.shield(writing)
            except asyncio.CancelledError:
                self._is_stopping = True
                await asyncio.wait([writing])
                error = None if writing.cancelled() else writing.exception()
                if error is not None and not isinstance(error, SiteChanged):  # then it is committed at the new primary
                    log.warning("The last batch is not committed, and will be delivered again: %s", error)
                raise
            if is_last and not (self.progress.held or self._sink.waiting_for()):
                self.progress.complete(read_s)

    async def _read(self, inputs: SinkInputs) -> Batch:
        self._is_reading = True
        try:
            return await inputs.read()
        finally:
            self._is_reading = False

    async def _next_batch(self, inputs: SinkInputs) -> Batch:
        reading = asyncio.create_task(self._read(inputs))
        try:
            while not (await asyncio.wait([reading], timeout=MAINTAIN_S))[0]:
                await inputs.maintain(self._check_if_due)
            return reading.result()
        finally:
            await cancel_and_wait(reading)

    async def _check_if_due(self, has_resumed: bool) -> None:
        sink, now_s = self._sink, self.progress.now_s
        if not has_resumed and now_s() - self._checked_s < sink.check_every_s:
            return
        blamed: set[str] = set()
        while True:
            try:
                await self._check(sink.check_destination)
                break
            except Exception as error:
                topic = getattr(error, "blamed_topic", "")
                if not self._inputs.hold(error, is_costly=True):
                    raise
                if topic in blamed:
                    break
                blamed.add(topic)
        self._checked_s = now_s()

    async def _check(self, check_destination: Callable[..., object]) -> None:
        dead: list[Bad] = []
        while True:
            try:
                with self.progress.calling("the destination to be checked or updated"):
                    await call(check_destination, *([dead] if dead else ()))
                return
            except BadRecords as error:
                if (first := next(filter(None, map(self._tolerance.error_for, error.bad)), None)) is not None:
                    raise first from error
                await self._store_dead_letters(list(error.bad))
                dead += error.bad

    async def _write_part(self, part: Batch) -> bool:
        """Write a part of a batch, without the records that the sink refuses together and that become dead letters.

        Returns False if none has reached the destination. If it raises Bad, that has the untransformed record.
        """
        while part := self._without_refused(part):
            try:
                return await self._write_untransformed(part)
            except BadRecords as error:
                read = {record.coordinates: record for record in part}
                for bad in error.bad:  # the sink may have rebuilt them, as from change events
                    bad.record = read[bad.record.coordinates]
                if (first := self._tolerance.first_error(error.bad, part)) is not None:
                    raise first[1] from None
                if self._inputs.positions.is_stored:  # the next write moves the position past them
                    await self._write_new_dead_letters(error.bad)
                self._refused |= {bad.record.coordinates: bad for bad in error.bad}
                if error.has_written_others:
                    return len(self._without_refused(part)) > 0
        return False

    def _without_refused(self, part: Batch) -> Batch:
        return Batch(it for it in part if it.coordinates not in self._refused) if self._refused else part

    async def _write_untransformed(self, part: Batch) -> bool:
        if self._is_stopping:  # the rest of a failed batch is redelivered at the next start
            raise ConnectionError("the sink ends")
        transformed = self._transforms.apply(part)
        if not transformed:
            return False
        with _with_origins(transformed):
            if not self._sink.applies_truncate and (truncate := _truncate_in(transformed)) is not None:
                raise Bad(truncate, NO_TRUNCATE)
            await self._write_transformed(transformed)
        return True

    async def _write_transformed(self, transformed: Batch) -> None:
        with self.progress.calling("the destination to acknowledge a write"):
            if self._is_dropped:
                await self._reconnect()
            try:
                self._ahead.update(await self._inputs.positions.write(transformed, transformed.ends))
            except Exception as error:
                self._is_dropped = is_dropped(error)
                raise
        if any(offset > 0 for offset in self._ahead.values()):
            self._replays = False

    async def _reconnect(self) -> None:
        """Reconnect after the destination has closed the connection. Raises ConnectionError if it is unreachable."""
        if self._is_gone:
            raise ConnectionError("the destination is unreachable")
        self._is_gone = True
        try:
            await call(self._sink.close)
            await call(self._sink.open)
        except Exception as error:
            raise ConnectionError(str(error)) from error
        self._is_dropped = self._is_gone = False

    async def _write(self, inputs: SinkInputs, batch: Batch) -> None:
        """Write a batch, skipping paused topics. If an error blames one topic, pause that topic and write the rest."""
        self._dead = set()
        while batch := inputs.held.without_paused(batch):
            done, error = await self._write_prefix(inputs, batch)
            if error is None:
                return
            batch, topic = batch[done:] if done else batch, getattr(error, "blamed_topic", "")
            unwritten = {each.partition: each.offsets[0] for each in batch.columns if each.topic == topic}
            if not unwritten or not inputs.hold(error, unwritten):
                raise error

    async def _write_prefix(self, inputs: SinkInputs, batch: Batch) -> tuple[int, Exception | None]:
        """Write and commit a prefix of the batch. Returns its length, and the error that stopped the rest, if any."""
        self._ahead, self._suspects, self._refused = {}, [], {}
        try:
            await inputs.check(batch)
        except DestinationError as error:
            return 0, error
        if isinstance(self._sink, TypedSink):
            try:
                outcome = await self._write_typed(self._sink, batch)
            except Exception as error:
                return 0, error
        else:
            policy = FailurePolicy(self._tolerance.error_for, self._replays)
            if inputs.positions.is_stored:
                policy = policy._replace(before_write=self._before_write, probe=self._write_transformed)
            outcome = await write_bisecting(self._write_part, batch, policy)
            if self._refused:
                found = self._refused | {bad.record.coordinates: bad for bad in outcome.bad}
                done = (record.coordinates for record in batch[: outcome.done])
                outcome = outcome._replace(bad=[found[origin] for origin in done if origin in found])
        # Dead letters come before the commit: a crash between them repeats a bad record, and does not lose it.
        await self._write_new_dead_letters(outcome.bad)
        self.records += outcome.done - len(outcome.bad)
        if outcome.done:
            ends = (batch if outcome.done == len(batch) else batch[: outcome.done]).ends
            await inputs.commit(
                {
                    topic_partition: max(end, self._ahead.get(topic_partition, 0))
                    for topic_partition, end in ends.items()
                }
            )
        return outcome.done, outcome.error

    async def _write_typed(self, sink: TypedSink, batch: Batch) -> WriteResult:
        """Store the dead letters of a batch's bad records, and then write the remaining records in one call."""
        await self._transforms.prepare(batch)
        rest, bad, error = batch, list[Bad](), None
        while refused := await self._write_or_refuse(rest):
            if (first := self._tolerance.first_error(refused, rest)) is not None:
                rest, error = rest[: first[0]], first[2]
                continue
            reasons = {refusal.record.coordinates: refusal for refusal in refused}
            bad += (reasons[record.coordinates] for record in rest if record.coordinates in reasons)
            await self._write_new_dead_letters(bad)
            rest = Batch(record for record in rest if record.coordinates not in reasons)
        return WriteResult(len(rest) + len(bad), bad, error)

    async def _write_or_refuse(self, part: Batch) -> Sequence[Bad]:
        """Transform and write all records. If some are bad, write none, and return the bad ones untransformed."""
        refused: list[Bad] = []
        transformed = self._transforms.apply(part, refused)
        if refused or not transformed:
            return refused
        try:
            with _with_origins(transformed):
                await self._write_transformed(transformed)
        except BadRecords as error:
            return error.bad
        return ()

    async def _before_write(self, bad: Sequence[Bad], suspects: Sequence[Bad]) -> None:
        """Persist the failed records, confirmed or only suspected, before the destination's offset moves past them."""
        await self._write_new_dead_letters(bad)
        if suspects and suspects != self._suspects:
            await self._inputs.positions.suspect([suspect.record for suspect in suspects])
            self._suspects = list(suspects)

    async def _write_new_dead_letters(self, bad: Sequence[Bad]) -> None:
        if new := [each for each in bad if each.record.coordinates not in self._dead]:
            await self._store_dead_letters(new)
            self._dead.update(each.record.coordinates for each in new)

    async def _store_dead_letters(self, bad: list[Bad]) -> None:
        for letter in bad:
            letter.identity = self._transforms.identity(letter.record)
            letter.withheld = self._transforms.withheld(letter.record)
        await self._write_dead_letters(bad)
        for letter in bad:
            self.progress.dead_letter(letter)


@contextmanager
def _with_origins(transformed: Batch) -> Iterator[None]:
    """Make the refusals of the block name the records as they were before the transforms."""
    try:
        yield
    except (Bad, BadRecords) as error:
        if transformed.origins:
            indexes = {id(record): index for index, record in enumerate(transformed)}
            for bad in [error] if isinstance(error, Bad) else error.bad:
                if (index := indexes.get(id(bad.record))) is None:
                    index = index_of(bad.record, transformed)
                if index is not None:
                    bad.record = transformed.origins[index]
        raise


def _truncate_in(batch: Batch) -> Record | None:
    """Return the batch's first record with the header ``ottla.truncate``, or None."""
    for columns in batch.columns:
        headers = columns.headers
        distinct = headers[:1] if headers.count(headers[0]) == len(headers) else headers
        if any(name == TRUNCATE for record_headers in distinct for name, _ in record_headers):
            return next(record for record in batch if header(record.headers, TRUNCATE) is not None)
    return None
