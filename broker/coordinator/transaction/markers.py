"""Transaction markers (Kafka's WriteTxnMarkers): the coordinator's sender, and the writer on a partition's leader.

The markers of a decided transaction are sent again until all its partitions have committed them.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence

import structlog

from ottla.common.backoff import Backoff
from ottla.common.tasks import TaskSet
from ottla.log.batch.markers import Marker
from ottla.log.model import BrokerId, Offset, ProducerEpoch, TopicIdPartition, TopicPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.image import MetadataImage

from ...errors import ApiError
from ...peers.controller_channel import LinkLost
from ...peers.coordinator_messages import MARKERS_MAX, PartitionMarker, WriteMarkersRequest, WriteMarkersResponse
from ...peers.node_streams import CoordinatorClient
from ...replication.replica import Replica
from ...replication.replica_manager import ReplicaManager
from .records import TransactionMetadata, TransactionState
from .shard import RAISES_EPOCH

log = structlog.get_logger(__name__)

PAUSE_FIRST_S, PAUSE_MAX_S = 0.02, 1.0
REPORT_EVERY = 10
"""After so many rounds without success, a warning names the partitions."""

Written = asyncio.Future[ErrorCode]


class CoordinatorBehind(Exception):
    """The transaction has ended, but ``partitions`` have a later epoch of its producer than the coordinator has.

    So the coordinator's log has lost records, in an unclean election or on a disk that was restored from a snapshot.
    """

    def __init__(self, partitions: Iterable[TopicPartition]) -> None:
        self.partitions = sorted(partitions)


class MarkerSender:
    """Sends markers to the leaders of partitions, with one message per broker and turn of the event loop.

    ``count`` asks the quorum for a topic's number of partitions. It returns 0 if the topic was deleted, and None if the
    quorum does not respond.
    """

    def __init__(
        self,
        image: Callable[[], MetadataImage],
        peers: CoordinatorClient,
        count: Callable[[str], Awaitable[int | None]],
    ) -> None:
        self._image = image
        self._peers = peers
        self._count = count
        self._outbox: defaultdict[BrokerId, list[tuple[PartitionMarker, Written]]] = defaultdict(list)
        self._sending = TaskSet()

    async def end(
        self, name: str, transaction: TransactionMetadata, coordinator_epoch: int, leads: Callable[[], bool]
    ) -> bool:
        """Write the markers of one transaction. Returns False if this broker is no longer its coordinator.

        Raises CoordinatorBehind once all other partitions have their markers.
        """
        commits = transaction.state is TransactionState.PREPARE_COMMIT
        marker = Marker(transaction.producer_id, ProducerEpoch(transaction.epoch), commits, coordinator_epoch)
        raises = transaction.version == RAISES_EPOCH
        left, backoff, rounds = set(transaction.partitions), Backoff(PAUSE_FIRST_S, PAUSE_MAX_S), 0
        ahead: set[TopicPartition] = set()
        while left:
            if rounds:
                await asyncio.sleep(backoff.next_s())
            if not leads():
                return False
            errors = await self._write(sorted(left), marker, raises, name if transaction.kept else "")
            # A partition has a marker of a later coordinator, which has loaded this decision and completes it.
            if ErrorCode.TRANSACTION_COORDINATOR_FENCED in errors.values():
                return False
            # A later epoch has begun only after the end of this transaction there, so that needs no marker.
            ahead |= {partition for partition, error in errors.items() if error is ErrorCode.INVALID_PRODUCER_EPOCH}
            left -= ahead | {partition for partition, error in errors.items() if error is ErrorCode.NONE}
            # A deleted partition never confirms, and would block the producer's next transaction forever.
            left -= await self._deleted(left)
            rounds += 1
            if left and rounds % REPORT_EVERY == 0:
                unfinished = {str(partition): errors[partition].name for partition in sorted(left)[:10]}
                log.warning("transaction.unfinished", transactional_id=name, partitions=unfinished)
        if ahead and leads():
            raise CoordinatorBehind(ahead)
        return leads()

    async def _write(
        self, partitions: Iterable[TopicPartition], marker: Marker, raises: bool, kept_for: str
    ) -> dict[TopicPartition, ErrorCode]:
        errors: dict[TopicPartition, ErrorCode] = {}
        written: dict[TopicPartition, Written] = {}
        image = self._image()
        for partition in partitions:
            leader = _leader(image, partition)
            if leader is None:
                errors[partition] = ErrorCode.LEADER_NOT_AVAILABLE
                continue
            written[partition] = self._post(leader, PartitionMarker(*partition, marker, raises, kept_for))
        for partition, result in written.items():
            errors[partition] = await result
        return errors

    def _post(self, leader: BrokerId, marker: PartitionMarker) -> Written:
        loop = asyncio.get_running_loop()
        written: Written = loop.create_future()
        if not self._outbox[leader]:
            loop.call_soon(self._flush, leader)
        self._outbox[leader].append((marker, written))
        return written

    def _flush(self, leader: BrokerId) -> None:
        posted = self._outbox.pop(leader, [])
        for start in range(0, len(posted), MARKERS_MAX):
            self._sending.begin(self._send(leader, posted[start : start + MARKERS_MAX]), "send-markers")

    async def _send(self, leader: BrokerId, posted: list[tuple[PartitionMarker, Written]]) -> None:
        errors: tuple[ErrorCode, ...] = ()
        try:
            response = await self._peers.send(leader, WriteMarkersRequest(tuple(marker for marker, _ in posted)))
            if isinstance(response, WriteMarkersResponse) and len(response.errors) == len(posted):
                errors = response.errors
        except LinkLost as lost:
            log.info("transaction.leader_unreachable", broker=leader, problem=str(lost))
        finally:
            for number, (_, written) in enumerate(posted):
                if not written.done():
                    written.set_result(errors[number] if errors else ErrorCode.BROKER_NOT_AVAILABLE)

    async def _deleted(self, partitions: Iterable[TopicPartition]) -> set[TopicPartition]:
        """Return the partitions that were deleted with their topic, which may exist again with fewer partitions.

        This node's metadata may lag, so the quorum is asked about each topic with a partition that is missing here.
        """
        image = self._image()
        missing = [target for target in partitions if not _exists(image, target)]
        counts = {topic: await self._count(topic) for topic in sorted({target.topic for target in missing})}
        return {
            target for target in missing if (count := counts[target.topic]) is not None and target.partition >= count
        }

    async def stop(self) -> None:
        await self._sending.stop()


def _exists(image: MetadataImage, partition: TopicPartition) -> bool:
    topic = image.topics.get(partition.topic)
    return topic is not None and partition.partition < len(topic.partitions)


def _leader(image: MetadataImage, partition: TopicPartition) -> BrokerId | None:
    return image.topics[partition.topic].partitions[partition.partition].leader if _exists(image, partition) else None


# --- writing markers, on the leader -----------------------------------------------------------------------------------

AppendMarker = Callable[[Replica, PartitionMarker], Offset]
"""Appends a marker and returns the log's end. Raises ApiError."""


class CommitWaiter:
    """A replica's commit callback: ``error`` resolves to NONE on commit, or to an error if the leadership ends."""

    def __init__(self) -> None:
        self.error: asyncio.Future[ErrorCode] = asyncio.get_running_loop().create_future()

    def committed(self, replica: Replica) -> None:
        self._respond(ErrorCode.NONE)

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        self._respond(error)

    def _respond(self, error: ErrorCode) -> None:
        if not self.error.done():
            self.error.set_result(error)


async def write_markers(
    manager: ReplicaManager, markers: Sequence[PartitionMarker], append: AppendMarker, timeout_s: float
) -> list[ErrorCode]:
    """Append all markers, and return the result of each once it is committed, in order."""
    waiting = [_begin(manager, marker, append) for marker in markers]
    pending = [begun[1].error for begun in waiting if not isinstance(begun, ErrorCode)]
    if pending:
        await asyncio.wait(pending, timeout=timeout_s)
    return [begun if isinstance(begun, ErrorCode) else _result(*begun) for begun in waiting]


def _begin(
    manager: ReplicaManager, request: PartitionMarker, append: AppendMarker
) -> ErrorCode | tuple[Replica, CommitWaiter]:
    topic = manager.image.topics.get(request.topic)
    if topic is None:
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    replica = manager.find(TopicIdPartition(topic.topic_id, request.partition))
    if replica is None:
        return ErrorCode.NOT_LEADER_OR_FOLLOWER
    try:
        end = append(replica, request)
    except ApiError as refused:
        return refused.error
    commit = CommitWaiter()
    # The coordinator never repeats a confirmed marker. So it must survive a leader change, or the transaction would
    # stay open in this partition.
    replica.when_committed(end, commit)
    return replica, commit


def _result(replica: Replica, commit: CommitWaiter) -> ErrorCode:
    if commit.error.done():
        return commit.error.result()
    replica.stop_waiting(commit)
    return ErrorCode.REQUEST_TIMED_OUT
