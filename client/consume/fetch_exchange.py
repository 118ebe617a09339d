"""Sends Fetch requests and applies their responses to the partitions."""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.errors import CorruptBatch
from ottla.log.model import BrokerId, LeaderEpoch, Offset, RemovedTombstones, TopicIdPartition, TopicPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import (
    INITIAL_EPOCH,
    AbortedRange,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchResult,
    next_epoch,
)
from ottla.protocol.frames import split_batches
from ottla.protocol.offsets import EARLIEST

from ..cluster.connection import Connection, ConnectionLost, ReceivedResponse
from ..cluster.leader_requests import ask_leader
from ..cluster.metadata import Cluster
from ..errors import CorruptBatchError, OttlaError, error_for
from .fetch_buffer import FetchBuffer
from .missed_tombstones import tombstones_missed
from .options import PARTITION_BYTES, ConsumerOptions, FetchedBatch, LogTruncated, PartitionState

METADATA_AGE_S = 30.0
BEYOND_END_PAUSE_S = 0.5
DISTANT_PARTITION_BYTES = 4 << 20
OUT_OF_RANGE_HINT = (
    "Seek to another offset, set auto_offset_reset, or move the group's offsets: ottla group seek. "
    "The start reads all records that are left, and the end skips all that are unread."
)


class FetchTarget(NamedTuple):
    """The broker to fetch from.

    ``rack`` is the consumer's rack if a follower may serve the fetch or the leader may name one, otherwise "".
    A consumer with more partitions than fit into a request divides them into shards, each with its own fetch session.
    """

    broker: BrokerId
    rack: str
    shard: int = 0


RequestedPartitions = Sequence[tuple[PartitionState, int]]
"""The partitions of a request, each with its generation at that time. Results for an older generation are ignored."""


Position = tuple[int, Offset | None, LeaderEpoch | None, LeaderEpoch | None]
"""A partition's generation, fetch offset, leader epoch and last fetched epoch."""


class FetchSessionHandler:
    """This consumer's fetch session at one broker (KIP-227), as Kafka's class of the same name.

    It belongs to one connection, and serves one request at a time. ``positions`` has the broker's fetch positions.
    """

    def __init__(self) -> None:
        self.connection: Connection | None = None
        self.id, self.epoch = 0, INITIAL_EPOCH
        self.positions: dict[PartitionState, Position] = {}
        self.is_busy = False

    def advance(self, response: FetchResponse, positions: dict[PartitionState, Position], epoch: int) -> None:
        """Update the session after a response. ``positions`` and ``epoch`` are those of the request."""
        self.id = response.session_id
        if self.id:
            self.epoch, self.positions = next_epoch(epoch), positions


class FetchReply(NamedTuple):
    """A Fetch response. If ``is_incremental``, it has only the partitions with changes."""

    received: ReceivedResponse
    is_incremental: bool


class FetchExchange:
    """Builds Fetch requests and handles their responses, for one fetcher.

    The callback ``mute`` pauses a partition for the given seconds (None: backoff). ``fail`` stops it with an error.
    """

    def __init__(
        self,
        cluster: Cluster,
        options: ConsumerOptions,
        read_ahead: FetchBuffer,
        *,
        mute: Callable[[PartitionState, float | None], None],
        fail: Callable[[PartitionState, OttlaError], None],
    ) -> None:
        self._cluster = cluster
        self._options = options
        self._read_ahead = read_ahead
        self._mute = mute
        self._fail = fail
        self._sessions: defaultdict[FetchTarget, FetchSessionHandler] = defaultdict(FetchSessionHandler)
        self._fetch_order = 0
        self.last_problem: OttlaError | None = None

    @property
    def partition_bytes(self) -> int:
        """What a partition gets in one round trip at most. Its default grows if the cluster is distant."""
        size = self._options.partition_bytes
        return DISTANT_PARTITION_BYTES if size == PARTITION_BYTES and self._cluster.is_distant else size

    async def send(self, source: FetchTarget, requested: RequestedPartitions, max_bytes: int) -> FetchReply:
        """Send one Fetch request and return the response. Raises ConnectionLost.

        If the broker's fetch session is busy with another request, this one is sent without a session.
        """
        positions = {partition: self._position(partition, generation) for partition, generation in requested}
        connection = await self._cluster.connection(source.broker, "fetch")
        session = self._sessions[source]
        if session.is_busy:
            request = self._request(source, positions, max_bytes)
            return FetchReply(await self._exchange(source, connection, request, positions), is_incremental=False)
        if session.connection is not connection:
            session = self._sessions[source] = FetchSessionHandler()
        known, epoch = session.positions, session.epoch
        request = self._request(
            source, {each: at for each, at in positions.items() if known.get(each) != at}, max_bytes
        )
        request.session_id, request.session_epoch = session.id, epoch
        if gone := [each.target for each in known if each not in positions]:
            named = {each.target for each in positions}  # a partition may have been assigned again
            request.forgotten = tuple(target for target in gone if target not in named)
        # Without a response, the next request is a full one.
        session.connection, session.is_busy, session.positions, session.epoch = connection, True, {}, INITIAL_EPOCH
        try:
            received = await self._exchange(source, connection, request, positions)
        finally:
            session.is_busy = False
        if isinstance(received.message, FetchResponse):
            session.advance(received.message, positions, epoch)
        return FetchReply(received, epoch != INITIAL_EPOCH)

    def _position(self, partition: PartitionState, generation: int) -> Position:
        leader = self._cluster.leader(*partition.target)
        return generation, partition.fetch_offset, None if leader is None else leader.epoch, partition.last_epoch

    def _request(self, source: FetchTarget, positions: dict[PartitionState, Position], max_bytes: int) -> FetchRequest:
        options, size = self._options, self.partition_bytes
        partitions = [
            FetchPartition(*partition.target, offset or 0, leader_epoch, last_epoch, partition.window or size)
            for partition, (_, offset, leader_epoch, last_epoch) in positions.items()
        ]
        return FetchRequest(options.max_wait_ms, 1, max_bytes, tuple(partitions), source.rack, options.committed)

    async def _exchange(
        self, source: FetchTarget, connection: Connection, request: FetchRequest, partitions: Iterable[PartitionState]
    ) -> ReceivedResponse:
        targets = (partition.target for partition in partitions)
        wait_s, timeout_s = self._options.max_wait_ms / 1000, self._options.request_timeout_s
        try:
            received = await ask_leader(
                self._cluster,
                source.broker,
                connection,
                request,
                targets,
                wait_s=wait_s,
                timeout_s=timeout_s,
                accepts_follower=bool(source.rack),
            )
        except ConnectionLost:
            self._cluster.drop(connection)
            raise
        if source.rack or not received.body:
            self._cluster.cross_check()
        return received

    def lost(self, source: FetchTarget, requested: RequestedPartitions) -> None:
        """Handle a request that got no response: fall back to the leader if it went to a follower, or else back off."""
        for partition, generation in requested:
            if partition.generation == generation and not self._gave_up(partition, source.broker):
                self._mute(partition, None)

    def _gave_up(self, partition: PartitionState, broker: BrokerId) -> bool:
        """If the partition is read from the follower ``broker``, fall back to the leader. Returns whether it did."""
        if partition.replica != broker:
            return False
        partition.back_to_leader(self._cluster.clock.monotonic() + METADATA_AGE_S)
        return True

    def accept(self, source: FetchTarget, requested: RequestedPartitions, reply: FetchReply) -> OttlaError | None:
        """Apply a response to its partitions. Returns an error that a metadata refresh may resolve, or None.

        Raises ConnectionLost, BadFrame.
        """
        response, body = reply.received
        if isinstance(response, FetchResponse) and reply.is_incremental:
            by_target = {each[0].target: each for each in requested} if response.partitions else {}
            keys = [TopicIdPartition(result.topic_id, result.partition) for result in response.partitions]
            requested = [by_target[key] for key in keys if key in by_target]
        if not isinstance(response, FetchResponse) or len(response.partitions) != len(requested):
            self._sessions.pop(source, None)
            raise ConnectionLost("the broker's response does not match the request.")
        parts = split_batches(body, [result.size for result in response.partitions])
        problem: OttlaError | None = None
        for (partition, generation), result, part in zip(requested, response.partitions, parts, strict=True):
            if partition.generation == generation:
                problem = self._accept_one(source, partition, result, part) or problem
        self._read_ahead.changed.set()
        return problem

    def _accept_one(
        self, source: FetchTarget, partition: PartitionState, result: FetchResult, part: memoryview
    ) -> OttlaError | None:
        stable = result.last_stable_offset if self._options.committed else None
        if stable is not None or result.high_watermark is not None:
            partition.high_watermark = result.high_watermark if stable is None else stable
            partition.is_unstable = stable is not None and stable < (result.high_watermark or 0)
        missed = None if result.tombstones is None else self._missed(partition, result, result.tombstones)
        has_failed = result.error or result.diverging is not None or missed is not None
        if has_failed and partition.is_suspended:  # the fetch after the pause finds out whether the error still applies
            self._read_ahead.remove((partition,))
            partition.rewind()
        elif has_failed and self._gave_up(partition, source.broker):
            self._cluster.hint(*partition.target, result.leader, result.leader_epoch)
        elif result.preferred_read_replica is not None:
            partition.failures = 0
            until_s = self._cluster.clock.monotonic() + METADATA_AGE_S
            partition.read_from(result.preferred_read_replica, until_s)
        elif result.error:
            return self._refused(partition, result)
        elif result.diverging is not None:
            self._diverged(partition, result.diverging.end_offset)
        elif missed is not None:
            self._fail(partition, missed)
        else:
            self._buffer(partition, part, result.aborted or ())
        return None

    def _missed(self, partition: PartitionState, result: FetchResult, removed: RemovedTombstones) -> OttlaError | None:
        offset = partition.fetch_offset or 0
        if offset <= (result.log_start_offset or 0):
            partition.tombstones.restart(None)
        if not partition.tombstones.has_missed(offset, removed):
            return None
        return tombstones_missed(partition.key, partition.position or 0, removed)

    def _buffer(self, partition: PartitionState, part: memoryview, aborted: Sequence[AbortedRange]) -> None:
        partition.failures, partition.tombstones.unchecked_offset = 0, None
        if partition.tombstones.since_ms is None:
            partition.tombstones.restart(self._cluster.time.now_ms())
        if part:
            self._fetch_order = partition.fetch_order = self._fetch_order + 1
            if partition.window is not None:
                partition.window = 2 * partition.window if 2 * partition.window < self.partition_bytes else None
        where = partition.fetch_offset
        ranges = aborted_ranges(aborted)
        try:
            for batch in batches_in(part):
                assert where is not None
                if batch.next_offset <= where:
                    continue
                if partition.is_fetched:
                    return
                if self._options.check_crc:
                    batch.verify_crc()
                is_hidden, order = is_aborted(batch, ranges), self._read_ahead.next_order()
                self._read_ahead.add(FetchedBatch(partition, partition.generation, batch, where, order, is_hidden))
                if is_hidden or batch.is_control:
                    markers = partition.markers
                    partition.markers = range(markers.start if markers.stop == where else where, batch.next_offset)
                where = batch.next_offset
                partition.fetched(batch)
        except CorruptBatch as error:
            partition.failure = damaged(partition.key, where, error)  # the batches before it are returned first
            self._read_ahead.add_failure(partition)

    def _refused(self, partition: PartitionState, result: FetchResult) -> OttlaError | None:
        error = refusal_of(partition.key, result)
        if result.error is ErrorCode.OFFSET_OUT_OF_RANGE:
            self._out_of_range(partition, result, error)
            return None
        if not result.error.retriable:
            self._fail(partition, error)
            return None
        before = self._cluster.leader(*partition.target)
        self._cluster.hint(*partition.target, result.leader, result.leader_epoch)
        self.last_problem = error
        if self._cluster.leader(*partition.target) != before:
            return None  # fetch from the named leader at once
        self._mute(partition, None)
        return error

    def _out_of_range(self, partition: PartitionState, result: FetchResult, error: OttlaError) -> None:
        offset, log_start, start = partition.fetch_offset, result.log_start_offset, partition.start
        assert offset is not None
        never_read = isinstance(start, int) and offset == start and not partition.has_read
        is_beyond_end = log_start is not None and offset > log_start
        if never_read and is_beyond_end:
            self._mute(partition, BEYOND_END_PAUSE_S)  # start beyond the end: wait until the log reaches it
        elif start == EARLIEST and not partition.has_read and not is_beyond_end:
            partition.jump(None, EARLIEST)  # the log start moved since the lookup
        elif self._options.auto_offset_reset == "error":
            error.hint = OUT_OF_RANGE_HINT
            self._fail(partition, error)
        else:
            self._read_ahead.remove((partition,))
            partition.jump(None, self._options.auto_offset_reset)

    def _diverged(self, partition: PartitionState, end_offset: Offset) -> None:
        position = partition.position
        assert position is not None
        if end_offset >= position:
            is_ahead = partition.fetch_offset != position
            self._read_ahead.remove((partition,))
            partition.jump(position)  # only records read ahead are affected
            if not is_ahead:  # the leader does not know the epoch, perhaps since compaction removed all its records
                partition.forget_epochs()
        elif self._options.auto_offset_reset == "error":
            message = f"{partition.key} was truncated to offset {end_offset}, but this consumer has read to {position}."
            self._fail(partition, LogTruncated(message, end_offset))
        else:
            self._read_ahead.remove((partition,))
            partition.jump(end_offset)


def refusal_of(key: TopicPartition, result: FetchResult) -> OttlaError:
    """Build the error for a partition whose fetch was refused."""
    message = result.message or result.error.name
    return error_for(result.error, message if message.startswith(f"{key} ") else f"{key}: {message}", result.info)


def damaged(key: TopicPartition, offset: int | None, error: CorruptBatch) -> CorruptBatchError:
    """Build the error for a fetched batch whose framing or CRC is wrong."""
    message = f"{key}: the batch at offset {offset} is damaged: {error}."
    return CorruptBatchError(message, hint="Seek past it to continue.")


def aborted_ranges(aborted: Sequence[AbortedRange]) -> list[tuple[int, int, int]]:
    """Return the sorted producer ids, first offsets and last offsets. The ranges of one producer do not overlap."""
    return sorted([(each.producer_id, each.first_offset, each.last_offset) for each in aborted])


def is_aborted(batch: RecordBatch, ranges: Sequence[tuple[int, int, int]]) -> bool:
    """Return whether a batch is in one of the ``aborted_ranges``."""
    if not ranges or not batch.is_transactional:
        return False
    after = bisect_right(ranges, (batch.producer_id, batch.base_offset + 1))
    producer_id, _, last_offset = ranges[after - 1]
    return after > 0 and producer_id == batch.producer_id and batch.base_offset <= last_offset
