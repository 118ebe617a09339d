"""Positions, seeks, pauses and offset lookups of a consumer without a group."""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterable, Mapping
from typing import Any

from ottla.log.model import LeaderEpoch, Offset, TopicId, TopicPartition
from ottla.protocol.log_ends import with_plain_end
from ottla.protocol.offsets import AT_TIME, EARLIEST, LATEST, OffsetResult

from ..cluster.metadata import Cluster
from ..errors import ConfigError, OttlaError, TopicNotFound
from ..records import ConsumerRecord
from .arguments import check_offset, check_time, check_times, is_whole
from .fetcher import Fetcher
from .offsets import list_offsets, offsets_for_time
from .options import ConsumerOptions, PartitionState


class ConsumerPositions(ABC):
    """The part of ``Consumer`` that handles positions. ``Consumer`` sets the attributes."""

    topic: str
    lent: deque[ConsumerRecord[Any, Any]]
    _cluster: Cluster
    _options: ConsumerOptions
    _fetcher: Fetcher
    _filling: list[ConsumerRecord[Any, Any]]
    _given_back: int

    @abstractmethod
    async def _found(self) -> TopicId:
        """Return the topic's id, looked up if necessary. Raises an error if the consumer is closed."""

    @abstractmethod
    def _check_open(self) -> None:
        """Raise an error if the consumer is closed."""

    @property
    def partitions(self) -> tuple[int, ...]:
        """The numbers of the partitions being read."""
        return tuple(key.partition for key in self._fetcher.partitions)

    def position(self, partition: int) -> int | None:
        """Return the offset of the next record, or None while "earliest" or "latest" is being looked up."""
        first = (record.offset for record in tuple(self.lent) if record.partition == partition)
        return next(first, self._partition(partition).position)

    async def seek(self, topic: str, partition: int, offset: int | str) -> None:
        """Continue at an offset, "earliest" or "latest". This also continues a partition that failed.

        Raises OttlaError if the leader does not answer the offset lookup.
        """
        self._check_open()
        if topic != self.topic:
            raise ConfigError(f"this consumer reads {self.topic}, not {topic}.")
        target = self._partition(partition)
        if isinstance(offset, str):
            offset = (await self._offsets((partition,), offset))[partition]
        check_offset(offset)
        kept = [record for record in self._filling if record.partition != partition]
        self._given_back += len(self._filling) - len(kept)
        self._filling[:] = kept  # a batch that another task is waiting for continues there, too
        self._fetcher.seek(target, Offset(offset))

    def continue_at(self, partition: int, offset: int, leader_epoch: int | None = None, *, waits: bool = False) -> None:
        """Continue where another reader has stopped, whose last record had ``leader_epoch``. Nodes use this.

        Reading raises an error if the log does not have the offset, or has diverged before it. With ``waits``, an
        offset beyond the end is awaited instead.
        """
        check_offset(offset)
        target = self._partition(partition)
        target.trail.begin(Offset(offset), None if leader_epoch is None else LeaderEpoch(leader_epoch))
        self._fetcher.seek(target, Offset(offset))
        target.restart_as(offset if waits else LATEST)  # only EARLIEST skips deleted records without an error

    def leader_epoch(self, partition: int, offset: int) -> int | None:
        """Return the leader epoch of a record that was just read, or None if it is not known. Nodes use this."""
        return self._partition(partition).trail.before(offset + 1)

    def failure(self, partition: int) -> OttlaError | None:
        """Return the error that has stopped a partition, or None. Nodes use this."""
        return self._partition(partition).failure

    def pause(self, *partitions: int) -> None:
        """Return no more records of these partitions until ``resume``. Without arguments it pauses all."""
        self._check_open()
        paused = [self._partition(number) for number in partitions or self.partitions]
        self._fetcher.pause(paused)

    def resume(self, *partitions: int) -> None:
        """Undo ``pause``. Without arguments it resumes all partitions."""
        self._check_open()
        self._fetcher.resume([self._partition(number) for number in partitions or self.partitions])

    async def beginning_offsets(self) -> dict[int, int]:
        """Return the first available offset of each partition. Raises OttlaError."""
        return await self._offsets(self.partitions, EARLIEST)

    async def end_offsets(self) -> dict[int, int]:
        """Return the offset after the last readable record of each partition. Raises OttlaError."""
        return await self._offsets(self.partitions, LATEST)

    async def offsets_for_times(self, timestamps_ms: Mapping[int, int]) -> dict[int, int | None]:
        """Return, by partition, the offset of the first record at or after a timestamp, or None without such a record.

        Timestamps are in milliseconds since 1970. Raises OttlaError.
        """
        check_times(timestamps_ms)
        topic_id = await self._found()
        by_time: dict[int, list[int]] = {}
        for number, timestamp_ms in timestamps_ms.items():
            self._partition(number)
            by_time.setdefault(timestamp_ms, []).append(number)
        offsets: dict[int, int | None] = {}
        for timestamp_ms, numbers in by_time.items():
            responses = await list_offsets(
                self._cluster,
                topic_id,
                numbers,
                AT_TIME,
                timeout_s=self._options.request_timeout_s,
                timestamp_ms=timestamp_ms,
                committed=self._options.committed,
            )
            for number, response in responses.items():
                if isinstance(response, OttlaError):
                    raise response
                offsets[number] = response.offset
        return offsets

    async def seek_to_time(self, timestamp_ms: int) -> None:
        """Continue each partition at its first record at or after a timestamp (milliseconds since 1970), or at its end.

        Raises OttlaError.
        """
        check_time(timestamp_ms)
        topic_id = await self._found()
        offsets = await offsets_for_time(
            self._cluster,
            topic_id,
            self.partitions,
            timestamp_ms,
            timeout_s=self._options.request_timeout_s,
            committed=self._options.committed,
        )
        for number, offset in offsets.items():
            await self.seek(self.topic, number, offset)

    async def _offsets(self, partitions: Iterable[int], position: str) -> dict[int, int]:
        position = with_plain_end(position)
        if position not in (EARLIEST, LATEST):
            raise ConfigError(f"offset is {position!r}.", hint='Give a number, "earliest" or "latest".')
        topic_id = await self._found()
        numbers = tuple(partitions) or self.partitions
        responses = await list_offsets(
            self._cluster,
            topic_id,
            numbers,
            position,
            timeout_s=self._options.request_timeout_s,
            committed=self._options.committed,
        )
        offsets: dict[int, int] = {}
        for number, response in responses.items():
            if isinstance(response, OttlaError):
                raise response
            assert isinstance(response, OffsetResult)
            assert response.offset is not None
            offsets[number] = response.offset
        return offsets

    def _partition(self, number: int) -> PartitionState:
        if not is_whole(number):
            raise ConfigError(f"a partition is {number!r:.100}.", hint="Give a partition number of the one topic.")
        found = self._fetcher.partitions.get(TopicPartition(self.topic, number))
        if found is None:
            raise TopicNotFound(f"partition {number} of {self.topic} is not being read.")
        return found
