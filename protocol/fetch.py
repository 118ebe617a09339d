"""The fetch requests and responses with which clients and followers read records."""

from typing import Annotated

import msgspec

from ottla.common.reasons import ErrorInfo
from ottla.log.model import NO_TOMBSTONES, BrokerId, LeaderEpoch, Offset, ProducerId, RemovedTombstones, TopicId

from .error_codes import ErrorCode
from .message import FetchOffset, Int32, Many, Message

INITIAL_EPOCH, FINAL_EPOCH = 0, -1
"""The session epochs of a full fetch that opens a fetch session, and of one that opens none (KIP-227)."""


def next_epoch(epoch: int) -> int:
    """Return the session epoch of the next incremental fetch."""
    return 1 if epoch == 2**31 - 1 else epoch + 1


class FetchPartition(Message, gc=False):
    """The position in one partition from which to read.

    The epochs fence a stale leader or a stale reader (KIP-320); None means unknown. With ``last_fetched_epoch`` a
    follower learns that its log diverges (as in KIP-595). ``log_start_offset`` is that of the follower's log.
    ``damaged`` means that the last response for this offset had damaged bytes, so the broker must check its log.
    ``removals`` is the ``count`` of the RemovalNotice that a follower acknowledges.
    """

    topic_id: TopicId
    partition: Int32
    fetch_offset: FetchOffset
    current_leader_epoch: LeaderEpoch | None = None
    last_fetched_epoch: LeaderEpoch | None = None
    max_bytes: Int32 = 1 << 20
    log_start_offset: FetchOffset | None = None
    damaged: bool = False
    removals: int | None = None


class FetchRequest(Message, tag="fetch"):
    """Read whole batches below the high watermark, or below the last stable offset if ``committed`` is true.

    The response comes as soon as there is an error or ``min_bytes`` are available, and otherwise after
    ``max_wait_ms``.

    A full fetch names all its partitions, and ends the session ``session_id`` if there is one. An incremental fetch
    has a positive ``session_epoch``, and names only the partitions that are new or whose position has changed. Older
    nodes ignore the fields of sessions, and open none.
    """

    max_wait_ms: Int32
    min_bytes: Int32
    max_bytes: Int32
    partitions: Annotated[tuple[FetchPartition, ...], Many]
    # the reader's rack; an in-sync follower there may serve the fetch (KIP-392)
    rack: Annotated[str, msgspec.Meta(max_length=255)] = ""
    committed: bool = False  # read no records of open transactions, and name the aborted ones
    skips_empty: bool = False  # leave out batches without records, unless no record follows
    session_id: Int32 = 0
    session_epoch: int = FINAL_EPOCH
    forgotten: Annotated[tuple[tuple[TopicId, int], ...], Many] = ()  # they leave the session


class ReplicaFetchRequest(Message, tag="replica_fetch"):
    """A follower's fetch from its leader. Each connection is one incremental fetch session (KIP-227).

    ``changed`` has only the partitions that are new or whose position has changed, and ``forgotten`` those that leave
    the session. Each ``fetch_offset`` acknowledges all records below it.
    """

    max_wait_ms: Int32
    max_bytes: Int32
    changed: Annotated[tuple[FetchPartition, ...], Many] = ()
    forgotten: Annotated[tuple[tuple[TopicId, int], ...], Many] = ()
    short: bool = False  # the follower also supports the short binary encoding of fetches (frames.py)
    pushes: bool = False  # the follower accepts records that it has not fetched yet


class DivergingEpoch(Message):
    """The leader's largest epoch that is not above the follower's last one, and its end offset (KIP-101)."""

    leader_epoch: LeaderEpoch
    end_offset: Offset


class RemovalNotice(Message):
    """Tells a follower that its leader may have removed tombstones and transaction markers below an offset.

    ``count`` identifies the leader's last removal in this epoch. Below ``clean_below``, the leader's log is compacted.
    """

    below: Offset
    count: int
    clean_below: Offset
    tombstones: RemovedTombstones = NO_TOMBSTONES


class AbortedRange(Message):
    """An aborted transaction: its records are those of the producer in this range of offsets."""

    producer_id: ProducerId
    first_offset: Offset
    last_offset: Offset


class FetchResult(Message, gc=False):
    """The result for one partition; ``size`` bytes of batches follow the header.

    ``aborted`` has the aborted transactions in these batches, by first offset. It is None unless the request is for
    committed records only.

    If ``diverging`` is set, the follower must first truncate its log to the end of the common epoch.
    """

    topic_id: TopicId
    partition: int
    error: ErrorCode
    high_watermark: Offset | None = None
    log_start_offset: Offset | None = None
    size: int = 0
    diverging: DivergingEpoch | None = None
    message: str = ""
    leader: BrokerId | None = None
    leader_epoch: LeaderEpoch | None = None
    # a replica in the reader's rack that is in sync; read from it next (KIP-392)
    preferred_read_replica: BrokerId | None = None
    last_stable_offset: Offset | None = None  # all transactions below it have ended
    aborted: tuple[AbortedRange, ...] | None = None
    removed: RemovalNotice | None = None  # for a follower, with OFFSET_OUT_OF_RANGE
    tombstones: RemovedTombstones | None = None  # for a consumer, if it fetches below them
    info: ErrorInfo | None = None


class FetchResponse(Message, tag="fetch", omit_defaults=True):
    """Response to a fetch, in the request's order. Incremental fetches get only the partitions with changes.

    ``session_id`` is 0 if there is no session, or none any more: then the next fetch must be a full one.
    """

    partitions: tuple[FetchResult, ...]
    session_id: int = 0
