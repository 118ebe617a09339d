"""Positions, seeks, pauses and offset lookups of a consumer in a group."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping

from ottla.log.model import Offset, TopicPartition
from ottla.protocol.log_ends import with_plain_end
from ottla.protocol.offsets import AT_TIME, EARLIEST, LATEST

from ..cluster.metadata import Cluster
from ..consume.arguments import by_pair, check_offset, check_times, pair
from ..consume.fetcher import Fetcher
from ..consume.offsets import look_up
from ..consume.options import ConsumerOptions, NotAssigned, PartitionState
from ..consume.unfinished_records import UnfinishedRecords
from ..errors import ConfigError
from .commits import OffsetAndMetadata
from .partitions import GroupPartitions


class GroupPositions(ABC):
    """The part of ``GroupConsumer`` that handles positions. ``GroupConsumer`` sets the attributes."""

    _cluster: Cluster
    _options: ConsumerOptions
    _parts: GroupPartitions
    _fetcher: Fetcher
    _hand: UnfinishedRecords

    @abstractmethod
    def _check_open(self) -> None:
        """Raise an error if the consumer is closed."""

    @property
    def assignment(self) -> frozenset[TopicPartition]:
        """The partitions that are assigned to this consumer."""
        return frozenset(self._fetcher.partitions)

    def position(self, topic: str, partition: int) -> int | None:
        """Return the offset of the next record, or None while it is being looked up."""
        return self._position(self._partition(topic, partition))

    def _position(self, partition: PartitionState) -> int | None:
        unseen = self._hand.unseen(partition.key)
        return partition.position if unseen is None else unseen

    def lag(self) -> dict[TopicPartition, int | None]:
        """Return, by partition, the number of records between the position and the last known end of the log.

        The end is None until the first response. For partitions that are not being fetched, because they are paused or
        their buffer is full, it is a few seconds old at most.
        """
        return {key: partition.lag(self._position(partition)) for key, partition in self._fetcher.partitions.items()}

    async def seek(self, topic: str, partition: int, offset: int | str) -> None:
        """Continue at an offset, "earliest" or "latest". This also continues a partition that failed.

        Raises NotAssigned if the partition is not assigned to this consumer.
        """
        target = self._partition(topic, partition)
        if isinstance(offset, str):
            offset = (await self._look_up((target.key,), offset))[target.key]
        check_offset(offset)
        target = self._partition(topic, partition)
        self._parts.take_back([target])
        self._hand.forget((target.key,))
        self._fetcher.seek(target, Offset(offset))
        target.restart_at = Offset(offset)

    def pause(self, *keys: tuple[str, int]) -> None:
        """Return no more records of these partitions until ``resume``. Without arguments it pauses all."""
        partitions = self._named(keys)
        self._parts.take_back(partitions)
        self._fetcher.pause(partitions)

    def resume(self, *keys: tuple[str, int]) -> None:
        """Undo ``pause``. Without arguments it resumes all partitions."""
        self._fetcher.resume(self._named(keys))

    async def beginning_offsets(self) -> dict[TopicPartition, int]:
        """Return the first available offset of each assigned partition. Raises OttlaError."""
        return await self._look_up(self._fetcher.partitions, EARLIEST)

    async def end_offsets(self) -> dict[TopicPartition, int]:
        """Return the offset after the last readable record of each assigned partition. Raises OttlaError."""
        return await self._look_up(self._fetcher.partitions, LATEST)

    async def offsets_for_times(self, timestamps_ms: Mapping[tuple[str, int], int]) -> dict[TopicPartition, int | None]:
        """Return, by partition, the offset of the first record at or after a timestamp, or None without such a record.

        The argument maps (topic, partition) pairs to milliseconds since 1970. Raises OttlaError.
        """
        self._check_open()
        check_times(timestamps_ms)
        found: dict[TopicPartition, int | None] = {}
        for (topic, number), timestamp_ms in by_pair("timestamps_ms", timestamps_ms).items():
            target = self._partition(topic, number)
            found.update(await self._ask((target,), AT_TIME, timestamp_ms))
        return found

    async def _look_up(self, keys: Iterable[TopicPartition], position: str) -> dict[TopicPartition, int]:
        position = with_plain_end(position)
        if position not in (EARLIEST, LATEST):
            raise ConfigError(f"offset is {position!r}.", hint='Give a number, "earliest" or "latest".')
        self._check_open()
        found = await self._ask([self._partition(*key) for key in keys], position, None)
        return {key: offset for key, offset in found.items() if offset is not None}

    async def _ask(
        self, partitions: Iterable[PartitionState], position: str, timestamp_ms: int | None
    ) -> dict[TopicPartition, int | None]:
        options = self._options
        return await look_up(
            self._cluster,
            partitions,
            position,
            timeout_s=options.request_timeout_s,
            timestamp_ms=timestamp_ms,
            committed=options.committed,
        )

    def _named(self, keys: tuple[tuple[str, int], ...]) -> list[PartitionState]:
        self._check_open()
        return [self._partition(*pair(key)) for key in keys or self._fetcher.partitions]

    def _partition(self, topic: str, partition: int) -> PartitionState:
        self._check_open()
        found = self._fetcher.partitions.get(pair((topic, partition)))
        if found is None:
            self._fetcher.check()
            hint = "Use a partition of its assignment."
            raise NotAssigned(f"{topic}-{partition} is not assigned to this consumer.", hint=hint)
        return found


def topic_id_of(consumer: GroupPositions, topic: str, partition: int) -> str:
    """Return the id of the topic from which a group consumer reads an assigned partition. Raises NotAssigned."""
    return consumer._partition(topic, partition).target.topic_id


async def fetch_commits(
    consumer: GroupPositions, keys: Iterable[tuple[str, int]]
) -> dict[tuple[str, int], tuple[int, str]]:
    """Return the committed offset and metadata of assigned partitions, unless they name another topic id."""
    found = await consumer._parts.commits.fetch(map(pair, keys))
    return {
        key: (commit.offset, commit.metadata)
        for key, commit in found.items()
        if commit.offset is not None and commit.topic_id in (None, topic_id_of(consumer, *key))
    }


async def fetch_topic_metadata(consumer: GroupPositions, topic: str, partitions: int) -> list[str]:
    """Return the metadata of the group's commits in a topic, also for the partitions of other members."""
    found = await consumer._parts.commits.fetch(pair((topic, number)) for number in range(partitions))
    return [commit.metadata for commit in found.values() if commit.offset is not None]


def stable_offsets(consumer: GroupPositions) -> dict[tuple[str, int], int | None]:
    """Return the last stable offsets of the partitions in which an open transaction hides records."""
    return {key: found.high_watermark for key, found in consumer._fetcher.partitions.items() if found.is_unstable}


async def commit_with_metadata(consumer: GroupPositions, commits: Mapping[tuple[str, int], tuple[int, str]]) -> None:
    """Commit an offset and its metadata for assigned partitions. Raises what ``GroupConsumer.commit`` raises."""
    places = {}
    for key, (offset, metadata) in commits.items():
        found = consumer._partition(*key)
        places[found.key] = OffsetAndMetadata(offset, found.trail.before(offset), found.target.topic_id, metadata)
    await consumer._parts.commits.commit(places, timeout_s=consumer._options.request_timeout_s)


def finished_offsets(consumer: GroupPositions, keys: Iterable[tuple[str, int]]) -> dict[tuple[str, int], int]:
    """Return the offsets that an automatic commit would store for these partitions."""
    return {key: place.offset for key, place in consumer._parts.finished(map(pair, keys)).items()}


def has_backlog(consumer: GroupPositions) -> bool:
    """Return whether the partitions of a group consumer have records that it has not returned, or that is unknown."""
    return any(
        found.failures or found.lag(consumer._position(found)) != 0 for found in consumer._fetcher.partitions.values()
    )


def has_unfinished(consumer: GroupPositions) -> bool:
    """Return whether a group consumer has returned records that are not finished, or collects some for a batch."""
    return any(consumer._hand.first_of(key) is not None for key in consumer._fetcher.partitions)


def is_at_end(consumer: GroupPositions, topic: str, partition: int) -> bool:
    """Return whether a group consumer has handed out all records of a partition.

    That is not so if its last fetch has failed, or an open transaction hides records.
    """
    found = consumer._fetcher.partitions.get(TopicPartition(topic, partition))
    if found is None or found.failures or found.is_unstable:
        return False
    return found.lag(consumer._position(found)) == 0
