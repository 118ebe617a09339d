"""Reads of one partition on its leader. Consumers and followers are subject to the same checks."""

from ottla.log.environment.file_piece import Content
from ottla.log.errors import CorruptLog, LogError
from ottla.log.model import BrokerId, LeaderEpoch, Offset
from ottla.log.partition.partition_log import LogView
from ottla.log.segment.txn_index import AbortedTransaction
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import AbortedRange, DivergingEpoch, FetchPartition, FetchResult
from ottla.raft.metadata.image import MetadataImage

from ..errors import ApiError
from .partition_leader import PartitionLeader
from .replica import Replica

PartitionRead = tuple[FetchResult, Content]

_NO_ERROR = ErrorCode.NONE


def check_epoch(replica: Replica, epoch: LeaderEpoch | None) -> PartitionLeader:
    """Return the leader's state if this broker leads in the reader's leader epoch (KIP-320). Raises ApiError."""
    leader = replica.leader
    if epoch is None or epoch == replica.leader_epoch:
        return leader or replica.require_leader()
    if epoch < replica.leader_epoch:
        raise ApiError(ErrorCode.FENCED_LEADER_EPOCH, f"leader epoch {epoch} is over: it is {replica.leader_epoch} now")
    if leader is None and replica.known_leader is None:
        raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} is not led by this broker")
    raise ApiError(ErrorCode.UNKNOWN_LEADER_EPOCH, f"this broker does not know leader epoch {epoch} yet")


def is_in_newest_epoch(log: LogView, asked: FetchPartition) -> bool:
    """Return whether the reader is in the newest epoch and within this log.

    This is usual, and needs no search in the epochs.
    """
    return (
        asked.last_fetched_epoch == log.latest_epoch
        and log.log_start_offset <= asked.fetch_offset <= log.log_end_offset
    )


def check_position(replica: Replica, asked: FetchPartition) -> DivergingEpoch | None:
    """Return where the reader's log diverges from this one, or None if it does not.

    It diverges if it has records of an epoch that ended earlier here, or never existed here. Raises ApiError if the
    reader's offset is outside of this log.
    """
    log = replica.log
    epoch, offset, end_offset = asked.last_fetched_epoch, asked.fetch_offset, log.log_end_offset
    if epoch is not None and (epoch != log.latest_epoch or offset > end_offset):
        end = log.end_offset_for_epoch(epoch)
        if end is None:
            return DivergingEpoch(epoch, log.log_start_offset)
        if end.leader_epoch < epoch or end.offset < offset:
            return DivergingEpoch(end.leader_epoch, end.offset)
    if not log.log_start_offset <= offset <= end_offset:
        raise ApiError(
            ErrorCode.OFFSET_OUT_OF_RANGE,
            f"{replica.name} has offsets {log.log_start_offset} to {end_offset}, not {offset}",
        )
    return None


def note_damage(replica: Replica, asked: FetchPartition) -> None:
    """Have the log checked if the reader reports that the data it got from there was damaged."""
    if asked.damaged:
        replica.on_suspicion(replica, Offset(asked.fetch_offset))


def read(
    replica: Replica, asked: FetchPartition, max_bytes: int, *, committed: bool = False, skips_empty: bool = False
) -> PartitionRead:
    """Answer a consumer's fetch with at most ``max_bytes`` below the high watermark, or with one larger batch.

    If ``committed`` is true, the records end below the last stable offset. Errors are part of the response; they are
    not raised.
    """
    try:
        leader = check_epoch(replica, asked.current_leader_epoch)
        diverging = check_position(replica, asked)
        note_damage(replica, asked)
    except ApiError as refused:
        return refusal(replica, asked, refused.error, str(refused)), b""
    stable = replica.log.last_stable_offset(leader.high_watermark)
    if diverging is not None:
        result = response_of(replica, asked, leader, 0, diverging)
        result.last_stable_offset = stable
        return result, b""
    limit = stable if committed else leader.high_watermark
    result, data = read_checked(replica, asked, leader, max_bytes, limit, skips_empty)
    if result.error:
        return result, data
    return with_transactions(replica, asked, (result, data), stable, committed=committed)


def with_transactions(
    replica: Replica, asked: FetchPartition, response: PartitionRead, stable: Offset, *, committed: bool
) -> PartitionRead:
    """Add to a successful answer what its reader must know about transactions."""
    result, data = response
    result.last_stable_offset = stable
    if committed:
        try:
            found = replica.log.aborted_in(Offset(asked.fetch_offset), data)
        except (LogError, OSError) as error:
            return failed_read(replica, asked, error), b""
        result.aborted = tuple(map(_range_of, found))
    return response


def _range_of(aborted: AbortedTransaction) -> AbortedRange:
    return AbortedRange(aborted.producer_id, aborted.first_offset, aborted.last_offset)


def read_checked(
    replica: Replica,
    asked: FetchPartition,
    leader: PartitionLeader,
    max_bytes: int,
    limit: Offset,
    skips_empty: bool = False,
) -> PartitionRead:
    """Answer a reader whose epoch and position have been checked, with records below ``limit``."""
    try:
        data = read_data(replica, asked, max_bytes, limit, skips_empty)
    except (LogError, OSError) as error:
        return failed_read(replica, asked, error), b""
    return response_of(replica, asked, leader, len(data), None), data


def read_data(
    replica: Replica, asked: FetchPartition, max_bytes: int, limit: Offset, skips_empty: bool = False
) -> Content:
    """Return the records below ``limit`` for a checked reader. Raises LogError and OSError.

    ``skips_empty`` is explained at ``LogView.read_without_empty``. The caller counts the bytes if it sends them.
    """
    offset, size = Offset(asked.fetch_offset), asked.max_bytes if asked.max_bytes < max_bytes else max_bytes
    # An offset between high watermark and log end is valid for a consumer, but there is nothing to read yet (KIP-392).
    if offset >= limit or size <= 0:
        data: Content = b""
    elif skips_empty:
        data = replica.log.read_without_empty(offset, size, limit)
    else:
        data = replica.log.pass_on(offset, size, limit)
    replica.traffic.reads += 1
    return data


def failed_read(replica: Replica, asked: FetchPartition, error: LogError | OSError) -> FetchResult:
    """Return the response after an error of the log or its disk. Damage has the log checked."""
    if not isinstance(error, LogError):
        return refusal(replica, asked, ErrorCode.KAFKA_STORAGE_ERROR, f"{replica.name} cannot be read: {error}")
    if isinstance(error, CorruptLog):
        replica.on_suspicion(replica, Offset(asked.fetch_offset))
    return refusal(replica, asked, ErrorCode.named(error.code), str(error))


def response_of(
    replica: Replica, asked: FetchPartition, leader: PartitionLeader, size: int, diverging: DivergingEpoch | None
) -> FetchResult:
    """Return a successful fetch response for one partition, or one with a diverging epoch."""
    return FetchResult(
        topic_id=asked.topic_id,
        partition=asked.partition,
        error=_NO_ERROR,
        high_watermark=leader.high_watermark,
        log_start_offset=replica.log.log_start_offset,
        size=size,
        diverging=diverging,
        leader=leader.local,
        leader_epoch=leader.leader_epoch,
    )


def refusal(replica: Replica, asked: FetchPartition, error: ErrorCode, message: str) -> FetchResult:
    """Count an error, and return the response, with the partition's leader if this broker knows it (KIP-951)."""
    replica.traffic.reads += 1
    replica.traffic.refused_reads += 1
    return FetchResult(
        topic_id=asked.topic_id,
        partition=asked.partition,
        error=error,
        log_start_offset=replica.log.log_start_offset,
        message=message,
        leader=replica.known_leader,
        leader_epoch=replica.leader_epoch if replica.known_leader is not None else None,
    )


# --- follower reads ---------------------------------------------------------------------------------------------------
# Reads from followers (KIP-392): a leader names an in-sync follower in the consumer's rack, which then serves it.


def read_replica(leader: PartitionLeader, image: MetadataImage, offset: Offset, rack: str) -> BrokerId | None:
    """Return the in-sync follower in ``rack`` that a consumer at ``offset`` should read from: the most advanced one.

    Returns None if the leader is in this rack too, or if no live follower there has reached the offset.
    """
    own = image.brokers.get(leader.local)
    if not rack or (own is not None and own.rack == rack):
        return None
    near: list[tuple[Offset, BrokerId]] = []
    for broker_id, follower in leader.followers.items():
        broker = image.brokers.get(broker_id)
        if broker is None or broker.rack != rack or broker.fenced or broker_id not in leader.isr.committed:
            continue
        if follower.live and follower.log_end is not None and follower.log_end >= offset:
            near.append((follower.log_end, broker_id))
    return max(near, key=lambda found: (found[0], -found[1]))[1] if near else None


def read_as_follower(
    replica: Replica, asked: FetchPartition, max_bytes: int, *, committed: bool = False, skips_empty: bool = False
) -> PartitionRead:
    """Read a partition as its follower, up to the high watermark known here.

    If ``committed`` is true, the records end below the last stable offset that follows from it.

    A consumer that names its leader epoch must have the same one. Older clients name none and are served too (KIP-320).
    Every error sends the consumer back to the leader, because only the leader can detect truncations.
    """
    log = replica.log
    stable = log.last_stable_offset(replica.high_watermark)
    limit = stable if committed else replica.high_watermark
    try:
        _check(replica, asked)
        data = read_data(replica, asked, max_bytes, limit, skips_empty)
    except ApiError as refused:
        return refusal(replica, asked, refused.error, str(refused)), b""
    except LogError as error:
        return refusal(replica, asked, ErrorCode.named(error.code), str(error)), b""
    except OSError as error:
        return refusal(replica, asked, ErrorCode.KAFKA_STORAGE_ERROR, f"{replica.name} cannot be read: {error}"), b""
    result = FetchResult(
        topic_id=asked.topic_id,
        partition=asked.partition,
        error=ErrorCode.NONE,
        high_watermark=replica.high_watermark,
        log_start_offset=log.log_start_offset,
        size=len(data),
        leader=replica.known_leader,
        leader_epoch=replica.leader_epoch,
    )
    return with_transactions(replica, asked, (result, data), stable, committed=committed)


def _check(replica: Replica, asked: FetchPartition) -> None:
    epoch = asked.current_leader_epoch
    if replica.known_leader is None:
        raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} is not followed by this broker")
    if epoch is not None and epoch < replica.leader_epoch:
        raise ApiError(ErrorCode.FENCED_LEADER_EPOCH, f"leader epoch {epoch} is over: it is {replica.leader_epoch} now")
    if epoch is not None and epoch > replica.leader_epoch:
        raise ApiError(ErrorCode.UNKNOWN_LEADER_EPOCH, f"this broker does not know leader epoch {epoch} yet")
    if asked.fetch_offset > replica.log.log_end_offset:
        raise ApiError(
            ErrorCode.OFFSET_NOT_AVAILABLE, f"{replica.name} does not reach this offset on this follower yet"
        )
    # Above the high watermark known here, this log may still be truncated, so a difference proves nothing about the
    # consumer.
    if asked.fetch_offset <= replica.high_watermark and check_position(replica, asked) is not None:
        raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} differs on this follower: ask its leader")
