"""Translates the offsets of consumer groups from a mirrored Kafka cluster, so that each resumes at its next record.

Offsets differ between the clusters, because logs have gaps. But the records are the same, in the same order. So if N
records lie between a group's committed offset and the position that the copy has reached in Kafka, the group resumes N
records before the end of the copy.

Compaction removes records on each side at different times, so they cannot be counted. For a compacted topic, N is the
difference of the two offsets. The group misses nothing, and may get duplicates.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from contextlib import closing
from typing import Any, NamedTuple

from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient

from ottla.client import Client, ConfigError, ConsumerRecord, OttlaError, TopicNotFound

from ...tasks.offset_store import OFFSETS, read_positions
from .source import COPY_ID, KafkaSource, PartitionPositions, is_recreated
from .topics import RESPONSE_TIMEOUT_S, KafkaPartition, assignments, config_of, copy_id, deferred, described, offsets_of

TRIES = 5
WAIT = "Stop all producers there, and wait until the copy has everything."
CommittedOffsets = dict[tuple[str, int], int]


class _Log(NamedTuple):
    """The offsets of a partition in the Kafka cluster."""

    start: int
    stable: int
    end: int
    is_compacted: bool


async def groups_of(source: KafkaSource) -> list[str]:
    """Return the consumer groups of the Kafka cluster. Raises OttlaError if it does not respond."""
    admin = await source.admin()
    found = await asyncio.to_thread(admin.list_consumer_groups(request_timeout=RESPONSE_TIMEOUT_S).result)
    if found.errors:
        raise OttlaError(f"not all groups of {source.servers} can be listed: {found.errors[0]}")
    return sorted(group.group_id for group in found.valid)


async def translated(
    source: KafkaSource,
    client: Client,
    name: str,
    group: str,
    *,
    notes: list[str] | None = None,
    compares: bool = False,
    offsets_topic: str = OFFSETS,
) -> CommittedOffsets:
    """Return the offsets at which a group of the Kafka cluster resumes in Ottla.

    ``name`` is that of the source's connector.

    ``notes`` gets warnings for the user. With ``compares``, the records must be equal in both clusters. Raises
    ConfigError if the copy has not reached the group's offset, or keeps advancing, and OttlaError.
    """
    admin = await source.admin()  # its futures complete only while the client is referenced
    try:
        futures = admin.list_consumer_group_offsets(
            [ConsumerGroupTopicPartitions(group)], request_timeout=RESPONSE_TIMEOUT_S
        )
        response = await asyncio.wrap_future(next(iter(futures.values())))
        committed = {
            (each.topic, each.partition): each.offset for each in response.topic_partitions if each.offset >= 0
        }
        for _ in range(TRIES):
            translation = _Translation(
                source, client, group, await _copy_positions(client, name, offsets_topic), compares
            )
            try:
                found = await translation.offsets(admin, committed)
            except ConfigError:
                if await _is_still_at(client, name, offsets_topic, translation.copy_positions, committed):
                    raise
            else:
                if await _is_still_at(client, name, offsets_topic, translation.copy_positions, committed):
                    if notes is not None:
                        notes += translation.notes
                    return found
    except KafkaException as error:
        raise OttlaError(f"{source.servers} cannot be read: {error.args[0].str()}") from error
    raise ConfigError(f"{name} copies new records all the time.", hint=WAIT)


async def _copy_positions(client: Client, name: str, offsets_topic: str) -> PartitionPositions:
    try:
        positions = await read_positions(client, name, offsets_topic)
    except TopicNotFound:
        positions = []
    if not positions:
        raise ConfigError(
            f"the source {name} has copied nothing yet.",
            hint="Run it first, or name the group of its workers with --workers.",
        )
    return dict(positions[0][1])


async def _is_still_at(
    client: Client, name: str, offsets_topic: str, copy_positions: PartitionPositions, committed: CommittedOffsets
) -> bool:
    now = await _copy_positions(client, name, offsets_topic)
    return all(now.get(topic) == copy_positions.get(topic) for topic, _ in committed)


class _Translation:
    """Translates the offsets of one group, while the copy is at ``copy_positions``."""

    def __init__(
        self, source: KafkaSource, client: Client, group: str, copy_positions: PartitionPositions, compares: bool
    ) -> None:
        self._source, self._client, self._group, self._compares = source, client, group, compares
        self.copy_positions = copy_positions
        self.notes: list[str] = []

    async def offsets(self, admin: AdminClient, committed: CommittedOffsets) -> CommittedOffsets:
        """Return the offsets in Ottla that correspond to the group's committed offsets in Kafka."""
        names = {topic for topic, _ in committed if topic in self.copy_positions or self._source.matches(topic)}
        topics, compacted = await described(admin, names), set()
        for name, topic in topics.items():
            if is_recreated(self.copy_positions.get(name, {}), topic):
                raise ConfigError(f"{name} was recreated in Kafka, and the copy is of the old one.", hint=WAIT)
            config, here = await config_of(admin, name), self._source.target_topic(name)
            known = self.copy_positions.get(name, {}).get(COPY_ID)
            if known is not None and known != await copy_id(self._client, here):
                message = f"the copy {here} was deleted, or `topic` has changed."
                raise ConfigError(message, hint="Run the source, which copies it again.")
            if "compact" in config.get("cleanup.policy", ""):
                compacted.add(name)
            if later := deferred(config):
                self.notes.append(f"When the source has stopped, run: ottla topic set {here} {assignments(later)}")
        partitions = sorted(each for each in committed if each[0] in topics)
        bounds = [
            await offsets_of(admin, partitions, which, RESPONSE_TIMEOUT_S) for which in ("start", "stable", "end")
        ]
        found = {}
        for partition in partitions:
            name, number = partition
            if not all(partition in each for each in bounds):
                raise OttlaError(f"the leader of {name}-{number} in Kafka does not respond.")
            start, stable, end = (each[partition] for each in bounds)
            log = _Log(start, stable, end, name in compacted)
            found[self._source.target_topic(name), number] = await self._offset(partition, committed[partition], log)
        return found

    async def _offset(self, partition: KafkaPartition, committed: int, log: _Log) -> int:
        (topic, number), group = partition, self._group
        at, copy_offset = f"{topic}-{number}", self.copy_positions.get(topic, {}).get(str(number))
        reached, offset = max(copy_offset or 0, log.start), min(max(committed, log.start), log.end)
        if committed < log.start:
            self.notes.append(f"{group} has not read the offsets {committed} to {log.start - 1} of {at}, now deleted.")
        if copy_offset is not None and copy_offset < log.start:
            self.notes.append(
                f"Kafka has deleted the offsets {copy_offset} to {log.start - 1} of {at} before the copy."
            )
        if offset > log.stable:
            raise ConfigError(f"{group} has read an open transaction of {at}.", hint=WAIT)
        if reached > log.end:
            raise ConfigError(f"{at} ends at offset {log.end} in Kafka, but was copied up to {reached}.")
        _, missing = await asyncio.to_thread(_records_between, self._source, partition, reached, log.stable, 1)
        if missing is not None and missing.offset() < offset:
            raise ConfigError(f"{group} is at offset {committed} of {at}, and the copy at {reached}.", hint=WAIT)
        if missing is not None or log.stable < log.end:
            self.notes.append(f"{at} is copied only up to offset {reached} of {log.end}. Keep the source running.")
        limit = 1 if log.is_compacted else None
        left, first = await asyncio.to_thread(_records_between, self._source, partition, offset, reached, limit)
        left = reached - first.offset() if left and log.is_compacted else left
        found, record = await _before_end(self._client, self._source.target_topic(topic), number, left)
        if not self._compares:
            return found
        if not left:
            is_equal = await self._ends_alike(partition, log.start, reached)
        elif log.is_compacted:
            is_equal = await self._has_all(partition, offset, reached, found)
        else:
            is_equal = record is not None and (record.key, record.value) == (first.key(), first.value())
        if not is_equal:
            raise ConfigError(
                f"the copy of {at} differs from Kafka's records after offset {offset}, where {group} is.",
                hint="It lacks records, or has those of another producer. Choose an offset that skips nothing unread, "
                "and set it with: ottla group seek",
            )
        return found

    async def _ends_alike(self, partition: KafkaPartition, start: int, reached: int) -> bool:
        """Return whether the last record here is the last one that was copied, as far as both still have one."""
        here = self._source.target_topic(partition[0])
        _, record = await _before_end(self._client, here, partition[1], 1)
        if record is None:
            return True
        last: deque[Any] = deque(maxlen=1)
        end, span = reached, 16
        while end > start and not last:  # markers and aborted records have offsets, too
            begin = max(start, end - span)
            await asyncio.to_thread(_records_between, self._source, partition, begin, end, None, last.append)
            end, span = begin, span * 8
        if not last:
            self.notes.append(f"Kafka has no record to compare with {here}-{partition[1]}. {self._group} skips it all.")
            return True
        return (record.key, record.value) == (last[0].key(), last[0].value())

    async def _has_all(self, partition: KafkaPartition, offset: int, reached: int, found: int) -> bool:
        """Return whether a group at ``found`` gets the last record of each key that it has not read in Kafka."""
        unread: dict[int, int] = {}  # hashes, since a partition may be larger than the memory

        def note(message: Any) -> None:
            unread[hash(message.key())] = hash((message.value() is None, message.value()))

        await asyncio.to_thread(_records_between, self._source, partition, offset, reached, None, note)
        here, number = self._source.target_topic(partition[0]), partition[1]
        async with self._client.consumer(here, partitions=[number], start=found) as consumer:
            async for record in consumer.read_to_end():
                if unread.get(hash(record.key)) == hash((record.value is None, record.value)):
                    del unread[hash(record.key)]
        return not unread


def _records_between(
    source: KafkaSource,
    partition: KafkaPartition,
    begin: int,
    end: int,
    limit: int | None,
    each: Callable[[Any], None] | None = None,
) -> tuple[int, Any]:
    """Count the records in a part of a partition in Kafka, up to ``limit``. Also returns the first one, or None."""
    count, first = 0, None
    if begin >= end:
        return count, first
    with closing(source.reader()) as consumer:
        consumer.assign([TopicPartition(*partition, begin)])
        deadline_s = time.monotonic() + RESPONSE_TIMEOUT_S
        while time.monotonic() < deadline_s:
            if (message := consumer.poll(0.2)) is None:
                continue
            if (error := message.error()) is not None and error.code() != KafkaError._PARTITION_EOF:
                raise KafkaException(error)
            if error is not None or (message.offset() or 0) >= end:
                return count, first
            count, first = count + 1, message if first is None else first
            if each is not None:
                each(message)
            if count == limit:
                return count, first
            deadline_s = time.monotonic() + RESPONSE_TIMEOUT_S
    raise OttlaError("the leader of {}-{} in Kafka does not respond.".format(*partition))


async def _before_end(
    client: Client, topic: str, partition: int, count: int
) -> tuple[int, ConsumerRecord[bytes, bytes] | None]:
    """Return the ``count``-th last record here with its offset, or the end and None for 0."""
    async with client.consumer(topic, partitions=[partition]) as consumer:
        if count:
            await consumer.seek_to_last(count)
            async for record in consumer.read_to_end():
                return record.offset, record
        return (await consumer.end_offsets())[partition], None
