"""The cluster as a member of a sink's group sees it: the ``SinkCluster`` of a running task."""

import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress

import msgspec

from ottla.client import Client, GroupConsumer, NotAuthorized, OttlaError, TopicNotFound
from ottla.client.spi.cluster import commit_with_metadata, fetch_group_commits, fetch_topic_commits, topic_id_of
from ottla.client.spi.origins import TopicOrigin, final_origin, origin_of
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
        self._origins: dict[str, tuple[str, TopicOrigin | None]] = {}
        self.at = TaskSite(client)

    async def topics(self, keys: Collection[TopicPartitionKey]) -> dict[str, InputTopic]:
        """Describe the topics of assigned partitions."""
        consumer, cluster, found, self._remembered = self._consumer, self._client.cluster, {}, None
        self.at.check()  # a successor has other topic ids
        starts: Mapping[TopicPartitionKey, int] = {**await consumer.beginning_offsets()}  # type: ignore[dict-item]
        ends: Mapping[TopicPartitionKey, int] = {**await consumer.end_offsets()}  # type: ignore[dict-item]
        for topic, last in dict(sorted(keys)).items():
            topic_id = self._topic_id((topic, last))
            origin, count = await origin_of(cluster, topic_id), len((await cluster.topic(topic)).partitions)
            commits = await fetch_topic_commits(consumer, topic, count := max(count, last + 1))
            if (await cluster.current_topic(topic)).topic_id != topic_id:  # its origin and commits went with it
                raise _deleted(topic)
            self._origins[topic] = topic_id, origin
            logs = {key[1]: Log(starts[key], ends[key], origin, site=self.at.site) for key in keys if key[0] == topic}
            found[topic] = InputTopic(topic_id, count, logs, {n: Commit.of(*each) for n, each in commits.items()})
        self.at.check()
        return found

    def _topic_id(self, key: TopicPartitionKey) -> str:
        """Return the topic id of an assigned partition. Raises TopicNotFound if the task began with another one.

        The consumer follows a recreated topic at once, while the task may still write records of the old one.
        """
        topic_id = topic_id_of(self._consumer, *key)
        if key[0] in self._origins and self._origins[key[0]][0] != topic_id:
            raise _deleted(key[0])
        return topic_id

    async def is_resynced(self, topic: str) -> bool:
        """Whether a mirror has replaced records since the assignment. Only a failback waits for the sink to stop."""
        topic_id, before = self._origins[topic]
        with suppress(OttlaError):  # which the consumer reports, if it lasts
            now = before and await origin_of(self._client.cluster, topic_id)
            return bool(before and now and now.replaced != before.replaced)
        return False

    async def commit_of(self, name: str, key: TopicPartitionKey) -> Commit:
        found: dict[int, tuple[int, str]] = {}
        with suppress(NotAuthorized):
            found = await fetch_group_commits(self._client.cluster, f"connect-{name}", key[0], [key[1]])
        return Commit.of(*found.get(key[1], (None, "")))

    async def log_end(self, key: TopicPartitionKey) -> int:
        return (await self._client.admin.describe_topic(key[0])).partitions[key[1]].end_offset or 0

    async def commit(self, commits: Mapping[TopicPartitionKey, tuple[int, str]]) -> None:
        self.at.check()
        assignment = self._consumer.assignment
        owned: dict[TopicPartitionKey, tuple[int, str]] = {key: it for key, it in commits.items() if key in assignment}
        for key in owned:
            self._topic_id(key)
        await commit_with_metadata(self._consumer, owned)

    async def check_is_final(self, topic: str, topic_id: str) -> None:
        await final_origin(self._client.cluster, topic, topic_id)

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


def _deleted(topic: str) -> TopicNotFound:
    return TopicNotFound(f"the topic {topic} was deleted.", code="OTTLA-UNKNOWN-TOPIC-ID")
