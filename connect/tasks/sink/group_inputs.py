"""The records of a sink, read as a member of its consumer group."""

import asyncio
import logging
from bisect import bisect_right
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import accumulate, groupby

from ottla.client import (
    CallbackFailed,
    Client,
    ConfigError,
    GroupConsumer,
    LogTruncated,
    OttlaError,
    TombstonesMissed,
    TopicNotFound,
)
from ottla.client.spi.cluster import (
    check_tombstones,
    finished_offsets,
    hand_records_on,
    has_backlog,
    has_unfinished,
    past_markers,
    stable_offsets,
)
from ottla.client.spi.records import TopicPartitionKey
from ottla.client.spi.schemas import SchemaCache

from ...connector import Sink
from ...errors import CheckpointConflict
from ...model import Bad, Batch, Columns, blaming
from ...typed_sink import decoded
from ..calls import uninterrupted
from ..dead_letters import write_dead_letters
from ..progress import TaskProgress
from ..source.offset_store import OFFSETS
from .assignor import SinkAssignor
from .group_cluster import GroupCluster
from .grown_topics import GrownTopics
from .held_topics import HeldTopics
from .mysql_cascades import MySqlCascades
from .positions import SinkPositions
from .subscription import SinkSubscription
from .task import SinkInputs, TopicsChanged
from .timestamp_merge import TimestampMerge

log = logging.getLogger("ottla.connect")

SESSION_S = 6.0
"""The session timeout: if a sink dies, its partitions are rebalanced after this time."""
CHECK_INTERVAL_S = 1.0
"""The interval at which new topics are looked for, and the positions of an idle sink are committed."""
BLOCKED_S = 5.0
"""A sink reports that it is waiting once an open transaction has blocked its reads for this long."""
VERIFY_S, VERIFY_SHARE = 5.0, 0.02
"""Stored checkpoints are verified every ``batch_s`` plus VERIFY_S, but for at most this share of the time."""
READ_BYTES = 16 << 20
"""The bytes that a sink reads at once, unless its batches are larger."""


class BatchReader:
    """Reads the batches of a sink from a group consumer. With a ``registry``, it converts them to the sink's form."""

    def __init__(self, consumer: GroupConsumer[bytes, bytes], sink: Sink, registry: SchemaCache | None = None) -> None:
        self._consumer = consumer
        self._registry, self._sink = registry, sink
        bytes_max = max(READ_BYTES, sink.batch_bytes)
        self._batches = consumer.column_batches(sink.batch_records, sink.batch_s, max_bytes=bytes_max)
        self._bytes_max = sink.batch_bytes
        self.merge = TimestampMerge(consumer, sink.batch_records, bytes_max, sink.batch_s)
        self.buffered: Sequence[Columns] = ()  # fetched, but not returned yet
        self.is_fetching = False  # while it is set, no batch is being written or committed

    def discard(self, topic_partitions: Collection[TopicPartitionKey]) -> None:
        self.merge.discard(topic_partitions)
        self.buffered = [each for each in self.buffered if (each.topic, each.partition) not in topic_partitions]

    async def read(self) -> Batch:
        """Return the next batch.

        A rebalance can revoke a partition once the next batch is requested. So nothing is prefetched during a write.
        """
        while not (found := self._still_owned(self.buffered)):
            self.buffered, self.is_fetching = (), True
            try:
                fetched = [] if self.merge else await anext(self._batches)
                fetched = await self.merge.read(fetched) if self.merge else fetched
            finally:
                self.is_fetching = False
            self.buffered = await decoded(fetched, self._registry, self._sink) if self._registry else fetched
        some, self.buffered = _cut(found, self._bytes_max)
        return Batch.of(some)

    def _still_owned(self, found: Sequence[Columns]) -> list[Columns]:
        owned = self._consumer.assignment
        return [columns for columns in found if (columns.topic, columns.partition) in owned]


class SinkGroupInputs(SinkInputs):
    """The input of a sink task: a group consumer that validates positions, and pauses topics that fail."""

    def __init__(
        self,
        client: Client,
        name: str,
        topics: Sequence[str],
        subscription: SinkSubscription,
        sink: Sink,
        progress: TaskProgress,
        offsets: str,
        transforms: object,
    ) -> None:
        self.consumer = client.consumer(
            list(topics),
            group=f"connect-{name}",
            protocol="classic",  # the session timeout of the consumer protocol is 45 s
            session_timeout_s=SESSION_S,
            assignors=(SinkAssignor(self._claimed),),
            start="earliest",
            auto_commit=False,
            on_assigned=self._assigned,
        )
        hand_records_on(self.consumer)
        self._reader = BatchReader(self.consumer, sink, SchemaCache(client.cluster))
        write_passed = partial(_write_dead_letters, client, sink, progress)
        self._cluster = GroupCluster(client, self.consumer, name, offsets, write_passed)
        self.positions = SinkPositions(sink, self._cluster, transforms, progress.completed_hint)
        self._grown = GrownTopics(name, client, self.consumer, self.positions, self._reader.merge)
        self._verify_every_s = sink.batch_s + VERIFY_S
        self._verify_s = progress.now_s() + self._verify_every_s
        self._subscription, self._sink, self._progress = subscription, sink, progress
        self._begun: set[TopicPartitionKey] = set()
        self._joined_by_s = progress.now_s() + 2 * SESSION_S  # a member without partitions gets no callback
        self._has_new_topic = self._is_reading = False
        # Since when each last stable offset has not moved.
        self._blocked_s: dict[tuple[TopicPartitionKey, int | None], float] = {}
        self.held = HeldTopics(topics, progress)
        self._gated: set[str] = set()  # the topics of which only the partition with a refused record is read
        self._cascades = MySqlCascades(client) if sink.checks_cascades() else None
        self._calling_sink = asyncio.Lock()  # an assignment may come during ``maintain``

    @asynccontextmanager
    async def joined(self) -> AsyncIterator[None]:
        """Be a member of the group."""
        try:
            async with self.consumer:
                yield
        finally:  # the change of the primary also cancels the task
            await uninterrupted(asyncio.create_task(self._cluster.commit_at_new_primary()))

    def _claimed(self) -> set[str]:
        return self._grown.claimed()

    async def _assigned(self, topic_partitions: Collection[TopicPartitionKey]) -> None:
        self._begun.difference_update(topic_partitions)
        async with self._calling_sink:
            await self._begin(topic_partitions)

    async def _begin(self, topic_partitions: Collection[TopicPartitionKey]) -> None:
        """Seek partitions to the sink's resume offsets. Those of a topic that is on hold after an error are paused."""
        self._begun.difference_update(topic_partitions)
        self._reader.discard(topic_partitions)
        self._pause([each for each in topic_partitions if self.held.is_paused(each[0])])
        if not (ready := [each for each in topic_partitions if not self.held.is_paused(each[0])]):
            return
        with self._progress.calling("the positions of the sink"):
            try:
                await check_tombstones(self.consumer, ready)
            except TombstonesMissed as error:
                raise self._without_tombstones(error) from error
            for name, topic in (await self._cluster.topics(ready)).items():
                try:
                    await self._subscription.copy_empty_tables(self._sink, self._progress, name)
                    floors = None if self._sink.only_appends else self._grown.floors
                    offsets = await self.positions.begin(name, topic, floors)
                except Exception as error:
                    if getattr(error, "blamed_topic", "") != name or not self.hold(error):
                        raise
                    continue
                if not self._sink.only_appends:
                    await self._grown.begin(name, topic, offsets)
                for number, offset in offsets.items():
                    await self.consumer.seek(name, number, offset)
                    self._begun.add((name, number))
                if (key := self._refusing_partition(name)) is not None:
                    self._gated.add(name)
                    self._pause([each for each in self._partitions_of(name) if each != key])

    def _refusing_partition(self, topic: str) -> TopicPartitionKey | None:
        """Return the partition whose refused record must be written before any other record of a topic."""
        if topic not in self._progress.refused or self._reader.merge:  # a merge keeps the order itself
            return None
        number, offset = self._progress.refused[topic]
        key = topic, number
        return key if key in self._running() and not self.positions.has_passed(key, offset) else None

    def _without_tombstones(self, error: TombstonesMissed) -> ConfigError:
        """Return an error that is final, since a restart could continue after a newer commit."""
        hint = (
            f"Empty the destination and run ottla group seek connect-{self._progress.name} --to earliest, or continue "
            "without these deletions: --to TOPIC:PARTITION:OFFSET. Then restart the sink."
        )
        return ConfigError(error.args[0], code=error.code, hint=hint)

    def _pause(self, topic_partitions: Collection[TopicPartitionKey]) -> None:
        if topic_partitions:
            self._begun.difference_update(topic_partitions)
            self._reader.discard(topic_partitions)
            self.consumer.pause(*topic_partitions)

    def _partitions_of(self, topic: str) -> list[TopicPartitionKey]:
        return [each for each in self.consumer.assignment if each.topic == topic]

    def hold(self, error: Exception, unwritten: Mapping[int, int] | None = None, *, is_costly: bool = False) -> bool:
        if (record := getattr(error, "blamed_record", None)) is not None:
            self._progress.refused[getattr(error, "blamed_topic", "")] = record
        if topic := self.held.hold(error, unwritten, is_costly=is_costly):
            self._pause(self._partitions_of(topic))
        return bool(topic)

    async def maintain(self, check: Callable[[bool], Awaitable[None]]) -> None:
        async with self._calling_sink:
            # A batch that ``read`` is about to return may have records from before the hold.
            due = self._take_due() if self._reader.is_fetching or not self._is_reading else []
            for topic in due:
                await self._retry(topic)
            await check(any(not self.held.is_paused(topic) for topic in due))
            if self._progress.now_s() >= self._verify_s:
                await self._verify()
            for topic in self.held.retried():
                if not self._has_unwritten(topic):
                    self.held.release(topic)

    def _take_due(self) -> list[str]:
        """Return the topics that begin again: after their backoff, or because their refused record is written."""
        passed = [it for it in self._gated if not self.held.is_paused(it) and self._refusing_partition(it) is None]
        self._gated.difference_update(passed)
        return [*passed, *self.held.take_due()]

    def _running(self) -> set[TopicPartitionKey]:
        return self._begun & self.consumer.assignment

    async def _verify(self) -> None:
        """Notice a destination that was restored or emptied, even while no records arrive."""
        began_s = self._progress.now_s()
        for topic, some in groupby(sorted(self._running()), lambda key: key[0]):
            keys = set(some)
            if await self._cluster.has_other_timeline(topic):
                raise TopicsChanged
            try:
                with self._progress.calling("the checkpoints of the sink"), blaming(topic, CheckpointConflict):
                    await self.positions.verify(keys)
            except Exception as error:
                if keys <= self._running() and not self.hold(error, is_costly=True):  # else another task has them
                    raise
        self._verify_s = began_s + max(self._verify_every_s, (self._progress.now_s() - began_s) / VERIFY_SHARE)

    async def _retry(self, topic: str) -> None:
        topic_partitions = self._partitions_of(topic)
        try:
            await self._begin(topic_partitions)
        except Exception as error:
            if self.consumer.assignment.issuperset(topic_partitions):
                raise
            vars(error)["blamed_topic"] = topic  # a rebalance has taken partitions; retry with those that are left
            if not self.hold(error):
                raise
        if not self.held.is_paused(topic) and (owned := self._running().intersection(topic_partitions)):
            self.consumer.resume(*owned)

    def _has_unwritten(self, topic: str) -> bool:
        """Whether this task must still retry records of ``topic`` that the sink has failed to write."""
        unwritten = self.held.unwritten(topic)
        return any(
            self.positions.first_offset((topic, number)) <= unwritten[number]
            for _, number in self._partitions_of(topic)
            if number in unwritten
        )

    async def read(self) -> Batch:
        self._is_reading = True
        try:
            return await self._read()
        finally:
            self._is_reading = False

    async def _read(self) -> Batch:
        if not self._reader.buffered:
            await self._grown.finish(self._running())
        try:
            batch = await self._reader.read()
        except CallbackFailed as error:
            if isinstance(error.__cause__, Exception):
                raise error.__cause__ from error.__cause__.__cause__
            raise
        except TombstonesMissed as error:
            raise self._without_tombstones(error) from error
        except OttlaError as error:
            if self._has_new_topic:
                raise TopicsChanged from error
            if isinstance(error, TopicNotFound) or error.code in ("OTTLA-OFFSET-OUT-OF-RANGE", LogTruncated.code):
                log.warning("%s checks its positions again: %s", self._progress.name, error.args[0])
                await asyncio.sleep(CHECK_INTERVAL_S)
                raise TopicsChanged from error
            raise
        self._cluster.at.check()  # the new primary's records need its checkpoints
        await self._grown.check(batch.columns)
        return self.held.without_paused(batch)

    async def check(self, batch: Batch) -> None:
        if self._cascades is not None:
            await self._cascades.check(batch)

    async def commit(self, ends: Mapping[TopicPartitionKey, int]) -> None:
        await self.positions.commit(past_markers(self.consumer, ends))
        for topic, _ in ends if self.held else ():
            self.held.release(topic)

    def is_behind(self) -> bool:
        consumer = self.consumer
        if self.held or self._progress.is_waiting("transactions"):
            return True
        if not consumer.assignment:
            return consumer.member_id is None or self._progress.now_s() < self._joined_by_s
        is_holding = has_unfinished(consumer) if self._reader.is_fetching else self._is_reading  # records in flight
        return bool(self._reader.buffered or self._reader.merge.has_records()) or is_holding or has_backlog(consumer)

    def _report_transactions(self) -> None:
        now_s = self._progress.now_s()
        self._blocked_s = {each: self._blocked_s.get(each, now_s) for each in stable_offsets(self.consumer).items()}
        blocked = {
            topic_partition: since_s
            for (topic_partition, _), since_s in self._blocked_s.items()
            if now_s - since_s >= BLOCKED_S
        }
        names = ", ".join(f"{topic}-{partition}" for topic, partition in sorted(blocked))
        self._progress.wait_for("transactions", f"an open transaction in {names} to end" if blocked else "")
        if blocked:
            self._progress.behind_since(min(blocked.values()))

    async def watch(self) -> None:
        """Commit an idle sink's positions periodically. If its topics change, close the consumer between batches."""
        while not (self._has_new_topic and self._reader.is_fetching) and not self.consumer.closed:
            await asyncio.sleep(CHECK_INTERVAL_S / 100 if self._has_new_topic else CHECK_INTERVAL_S)
            self._report_transactions()
            with suppress(OttlaError):  # it is tried again, and the sink's own commits report errors
                # The consumer counts what the merge holds as finished, so no await may follow these conditions.
                if self._reader.is_fetching and not self._reader.merge.has_records():
                    await self.positions.advance(finished_offsets(self.consumer, self._running()))
                if self._reader.is_fetching and not has_unfinished(self.consumer):
                    await self._grown.finish(self._running())
                if not self._has_new_topic:
                    self._has_new_topic = self._grown.has_grown() or await self._subscription.is_outdated()
        await self.consumer.close()


@asynccontextmanager
async def group_inputs(
    client: Client,
    name: str,
    subscription: SinkSubscription,
    sink: Sink,
    offsets: str = OFFSETS,
    progress: TaskProgress | None = None,
    *,
    transforms: object = None,
) -> AsyncIterator[SinkInputs]:
    """Join the sink's consumer group, and yield its input. First waits until at least one of its topics exists."""
    progress = progress or TaskProgress(name)
    present = await subscription.renew(sink, progress, CHECK_INTERVAL_S / 4)
    inputs = SinkGroupInputs(client, name, present, subscription, sink, progress, offsets, transforms)
    async with _rejoining_after_deletion(client, name, present), inputs.joined():
        watching = asyncio.create_task(inputs.watch())
        try:
            yield inputs
        finally:
            if not inputs.consumer.closed:  # otherwise it is leaving the group
                watching.cancel()
            await asyncio.wait([watching])
            progress.wait_for("transactions", "")
            inputs.held.clear()


@asynccontextmanager
async def _rejoining_after_deletion(client: Client, name: str, topics: Sequence[str]) -> AsyncIterator[None]:
    """Turn TopicNotFound into TopicsChanged if a topic was deleted, so that the sink continues with the others."""
    try:
        yield
    except TopicNotFound as error:
        await client.cluster.refresh(topics)
        if error.code != "OTTLA-UNKNOWN-TOPIC-ID" and all(map(client.cluster.known_topic, topics)):
            raise
        log.warning("%s checks its positions again: %s", name, error.args[0])
        raise TopicsChanged from error


async def _write_dead_letters(client: Client, sink: Sink, progress: TaskProgress, bad: list[Bad]) -> None:
    for each in bad:
        each.identity = sink.identity_fields(each.record)
    await write_dead_letters(client, sink.connector_name, bad)
    for each in bad:
        progress.dead_letter(each)


def _cut(found: Sequence[Columns], bytes_max: int) -> tuple[list[Columns], list[Columns]]:
    """Split records into a prefix whose values fit into ``bytes_max``, with at least one record, and the rest."""
    some: list[Columns] = []
    for index, columns in enumerate(found):
        size = sum(map(len, filter(None, columns.values)))
        if size > bytes_max:
            ends = list(accumulate(len(value or b"") for value in columns.values))
            count = bisect_right(ends, bytes_max) or (0 if some else 1)
            if count:
                some.append(columns.part(slice(count)))
            rest = [columns.part(slice(count, None))] if count < len(ends) else []
            return some, [*rest, *found[index + 1 :]]
        bytes_max -= size
        some.append(columns)
    return some, []
