"""The cluster as a member of a sink's group sees it: the ``SinkCluster`` of a running task."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress

import msgspec

from ottla.client import Client, GroupConsumer, NotAuthorized, OttlaError, TopicNotFound
from ottla.client.spi.cluster import (
    commit_with_metadata,
    fetch_group_commits,
    fetch_topic_commits,
    leader_epoch_before,
    set_commits,
    topic_id_of,
)
from ottla.client.spi.origins import Ancestry, Position, check_is_final, describe_origin, epoch_ends, fetch_ancestry
from ottla.client.spi.records import TopicPartitionKey

from ...checkpoints import Checkpoint
from ...model import Bad, Record
from ..encoding import unit_key
from ..offsets_topic import move_positions, note_move, read_sink_entries
from ..sites import TaskSite
from ..source.offset_store import prepare_offsets
from .decision import Commit, Log
from .legacy import topic_entry
from .positions import InputTopic

log = logging.getLogger("ottla.connect")

PASSED = "the sink could not write it, but wrote later records, and was interrupted before it stored the cause"
SWITCH_S = 70.0
"""A switch ends or is cancelled within this time."""


class GroupCluster:
    """The ``SinkCluster`` of the sink ``name``. ``offsets`` is the offsets topic of its worker group."""

    def __init__(
        self,
        client: Client,
        consumer: GroupConsumer[bytes, bytes],
        name: str,
        offsets: str,
        write_dead_letters: Callable[[list[Bad]], Awaitable[None]],
    ) -> None:
        self._client, self._consumer, self._name, self._offsets = client, consumer, name, offsets
        self._write_dead_letters = write_dead_letters
        self._remembered: list[Checkpoint] | None = None  # read at most once for each assignment
        self._ancestries: dict[str, Ancestry] = {}
        self._uncommitted: dict[TopicPartitionKey, tuple[int, str]] = {}  # the commits that were tried, and not stored
        self.at = TaskSite(client)

    async def topics(self, keys: Collection[TopicPartitionKey]) -> dict[str, InputTopic]:
        """Describe the topics of assigned partitions."""
        consumer, cluster, found, self._remembered = self._consumer, self._client.cluster, {}, None
        self.at.check()  # the new primary has other topic ids
        starts: Mapping[TopicPartitionKey, int] = {**await consumer.beginning_offsets()}  # type: ignore[dict-item]
        ends: Mapping[TopicPartitionKey, int] = {**await consumer.end_offsets()}  # type: ignore[dict-item]
        for topic, last in dict(sorted(keys)).items():
            topic_id = self._topic_id((topic, last))
            described, count = await describe_origin(cluster, topic_id), len((await cluster.topic(topic)).partitions)
            stored = await fetch_topic_commits(consumer, topic, count := max(count, last + 1))
            if (await cluster.current_topic(topic)).topic_id != topic_id:  # its ancestry and commits went with it
                raise _deleted(topic)
            ancestry = self._ancestries[topic] = described.ancestry(topic_id)
            commits, numbers = {n: Commit.of(*each) for n, each in stored.items()}, {n for t, n in keys if t == topic}
            epochs = {n: it.leader_epoch for n, it in commits.items() if n in numbers and _is_in(it, ancestry)}
            epoch_end = await epoch_ends(cluster, topic_id, {n: it for n, it in epochs.items() if it is not None})
            shared = ancestry, described.origins[0], self.at.is_drill
            logs = {n: Log(starts[topic, n], ends[topic, n], *shared, epoch_end=epoch_end.get(n)) for n in numbers}
            found[topic] = InputTopic(topic_id, count, logs, commits, ancestry.growths)
        self.at.check()
        return found

    def _topic_id(self, key: TopicPartitionKey) -> str:
        """Return the topic id of an assigned partition. Raises TopicNotFound if the task began with another one.

        The consumer follows a recreated topic at once, while the task may still write records of the old one.
        """
        topic_id = topic_id_of(self._consumer, *key)
        if key[0] in self._ancestries and self._ancestries[key[0]].current.topic_id != topic_id:
            raise _deleted(key[0])
        return topic_id

    async def has_other_timeline(self, topic: str) -> bool:
        """Whether a mirrored topic was promoted since the assignment, or a promoted one is mirrored again."""
        before = self._ancestries[topic]
        if len(before.timelines) > 1:
            with suppress(OttlaError):  # which the consumer reports, if it lasts
                return (await fetch_ancestry(self._client.cluster, before.current.topic_id)).current != before.current
        return False

    def leader_epoch(self, key: TopicPartitionKey, offset: int) -> int | None:
        return leader_epoch_before(self._consumer, key, offset)

    async def is_replaced(self, key: TopicPartitionKey, position: Position, end: int) -> bool:
        topic, number = key
        async with self._client.consumer(topic, partitions=[number], start=end - 1, isolation="read_uncommitted") as it:
            async for record in it.read_to_end({number: end}):
                later_ms = record.timestamp_ms - (position.timestamp_ms or 0)
                return later_ms != 0 if end == position.offset else later_ms > 0
        if position.leader_epoch is None or not position.is_in(self._ancestries[topic]):
            return False
        ends = await epoch_ends(self._client.cluster, self._topic_id(key), {number: position.leader_epoch})
        return ends.get(number, 0) < end

    async def commit_of(self, name: str, key: TopicPartitionKey) -> Commit:
        found: dict[int, tuple[int, str]] = {}
        with suppress(NotAuthorized):
            found = await fetch_group_commits(self._client.cluster, f"connect-{name}", key[0], [key[1]])
        return Commit.of(*found.get(key[1], (None, "")))

    async def log_end(self, key: TopicPartitionKey) -> int:
        return (await self._client.admin.describe_topic(key[0])).partitions[key[1]].end_offset or 0

    async def commit(self, commits: Mapping[TopicPartitionKey, tuple[int, str]]) -> None:
        self._uncommitted |= commits
        self.at.check()
        assignment = self._consumer.assignment
        owned: dict[TopicPartitionKey, tuple[int, str]] = {key: it for key, it in commits.items() if key in assignment}
        for key in owned:
            self._topic_id(key)
        await commit_with_metadata(self._consumer, owned)
        self.at.check()  # the consumer leaves out the partitions that it loses during a commit
        for key in owned.keys() & self._consumer.assignment:
            self._uncommitted.pop(key, None)

    async def commit_at_new_primary(self) -> None:
        """Store the commits that came too late for a switch or a failover. The task must have left its group.

        A write may take longer than the old primary drains. Without its commit, the next task would repeat it.
        """
        if not self._uncommitted or not (self.at.has_changed or self.at.site.switch):
            return
        try:
            async with asyncio.timeout(SWITCH_S):
                await self.at.until_switched()
                if commits := {key: it for key, it in self._uncommitted.items() if await self._advances(key, *it)}:
                    await set_commits(self._client.cluster, f"connect-{self._name}", commits)
        except (OttlaError, TimeoutError) as error:
            log.warning("%s cannot commit its last batch at the new primary: %r", self._name, error)

    async def _advances(self, key: TopicPartitionKey, offset: int, metadata: str) -> bool:
        """Whether the topic has the records before a commit, and the group is behind it without having been moved."""
        cluster, checkpoint = self._client.cluster, Commit.of(offset, metadata).checkpoint
        stored = await self.commit_of(self._name, key)
        if checkpoint is None or checkpoint.position is None or stored.checkpoint is None or stored.move or stored.stop:
            return False
        ancestry = await fetch_ancestry(cluster, (await cluster.current_topic(key[0])).topic_id or "")
        return (stored.offset or 0) < offset <= (ancestry.valid_until(checkpoint.position.path, key[1]) or 0)

    async def check_is_final(self, topic: str) -> None:
        await check_is_final(self._client.cluster, topic)

    async def remembered(self, topic: str) -> Sequence[Checkpoint]:
        if self._remembered is None:
            found = []
            with self._ignoring_denial(), suppress(TopicNotFound):
                for name, unit, value in await read_sink_entries(self._client, self._name, self._offsets):
                    is_current = "owner" in value
                    found.append(msgspec.convert(value, Checkpoint) if is_current else topic_entry(name, unit, value))
            self._remembered = found
        return [each for each in self._remembered if each.topic == topic]

    async def remember(self, checkpoints: Sequence[Checkpoint]) -> None:
        with self._ignoring_denial():
            topic = await prepare_offsets(self._client, self._name, self._offsets)
            async with self._client.producer() as producer:
                if topic != self._offsets:
                    await move_positions(self._client, self._name, producer)
                    await note_move(self._client, self._name)
                keys = [unit_key(self._name, {"topic": it.topic, "partition": it.partition}) for it in checkpoints]
                await producer.send_columns(topic, [str(each).encode() for each in checkpoints], keys)

    @contextmanager
    def _ignoring_denial(self) -> Iterator[None]:
        try:
            yield
        except OttlaError as error:
            if "AUTHORIZATION" not in error.code:
                raise
            text = "%s may not use its offsets topic, so only its commits say which topics it has written: %s"
            log.warning(text, self._name, error)

    async def dead_letter(self, key: TopicPartitionKey, offsets: range) -> None:
        async with self._client.consumer(key[0], partitions=[key[1]], start=offsets.start) as consumer:
            bad = [
                Bad(Record(it.topic, it.value, it.key, it.headers, it.timestamp_ms, None, key[1], it.offset), PASSED)
                async for it in consumer.read_to_end({key[1]: offsets.stop})
            ]
        await self._write_dead_letters(bad)


def _is_in(commit: Commit, ancestry: Ancestry) -> bool:
    return bool(commit.checkpoint and commit.checkpoint.position and commit.checkpoint.position.is_in(ancestry))


def _deleted(topic: str) -> TopicNotFound:
    return TopicNotFound(f"the topic {topic} was deleted.", code="OTTLA-UNKNOWN-TOPIC-ID")
