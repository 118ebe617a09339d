"""Reads from followers (KIP-392): a leader names an in-sync follower in the consumer's rack, which then serves it."""

from ottla.broker.errors import ApiError
from ottla.log.errors import LogError
from ottla.log.model import BrokerId, Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchResult
from ottla.raft.metadata.image import MetadataImage

from .partition_leader import PartitionLeader
from .partition_reads import PartitionRead, check_position, read_data, refusal, with_transactions
from .replica import Replica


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
