"""The ListOffsets and DeleteRecords messages."""

from typing import Annotated

from ottla.log.model import BrokerId, LeaderEpoch, Offset, TopicId

from .error_codes import ErrorCode
from .message import FetchOffset, Int32, Many, Message
from .remote_storage import RemoteExtent

EARLIEST, LATEST = "earliest", "latest"
EARLIEST_LOCAL, LATEST_TIERED = "earliest_local", "latest_tiered"
AT_TIME, MAX_TIME = "time", "max_time"


class OffsetQuery(Message):
    """The offset to look up in one partition.

    ``position`` is ``earliest``, ``latest`` (the high watermark), ``time`` (the first record of ``timestamp_ms`` or
    later) or ``max_time`` (the first record with the largest timestamp: KIP-734). For tiered storage there are
    ``earliest_local``, the first offset on the leader's disk, and ``latest_tiered``, the last one in the store
    (KIP-1005).
    """

    topic_id: TopicId
    partition: Int32
    position: str
    current_leader_epoch: LeaderEpoch | None = None
    timestamp_ms: int | None = None
    counts_records: bool = False  # see ``OffsetResult.records``


class ListOffsetsRequest(Message, tag="list_offsets"):
    """Request offsets by position or time. Only a leader handles it.

    If ``committed`` is true, the log ends at the last stable offset for this request.
    """

    partitions: Annotated[tuple[OffsetQuery, ...], Many]
    committed: bool = False


class OffsetResult(Message):
    """The ListOffsets result of one partition. ``offset`` is None if no record is at or after the requested time.

    ``leader_epoch`` is the epoch in which that offset was or will be written. ``timestamp_ms`` is that of a record
    found by time. ``size_bytes`` is the size of the leader's log on its disk, for display. ``remote`` is set for the
    earliest offset of a tiered partition.
    """

    topic_id: TopicId
    partition: int
    error: ErrorCode
    offset: Offset | None = None
    leader_epoch: LeaderEpoch | None = None
    size_bytes: int = 0
    message: str = ""
    leader: BrokerId | None = None
    timestamp_ms: int | None = None
    remote: RemoteExtent | None = None
    removed_below: int = 0  # compaction may have removed tombstones below this offset
    removed_ms: int = 0  # when it has removed the last of them
    records: int | None = None  # below ``offset``, if the query asks for them and their exact number is known


class ListOffsetsResponse(Message, tag="list_offsets"):
    """Response to ListOffsetsRequest, with the partitions in the request's order."""

    partitions: tuple[OffsetResult, ...]


class DeleteRecordsPartition(Message):
    """Delete the records below ``offset``, or all committed records if it is None."""

    topic_id: TopicId
    partition: Int32
    offset: FetchOffset | None


class DeleteRecordsRequest(Message, tag="delete_records"):
    """Raise the log start offset of partitions. Their leader responds once all live replicas have raised theirs."""

    timeout_ms: Int32
    partitions: Annotated[tuple[DeleteRecordsPartition, ...], Many]


class DeleteRecordsResult(Message):
    """The result for one partition. ``low_watermark`` is the first offset that is still readable."""

    topic_id: TopicId
    partition: int
    error: ErrorCode
    low_watermark: Offset | None = None
    message: str = ""
    leader: BrokerId | None = None


class DeleteRecordsResponse(Message, tag="delete_records"):
    """Response to DeleteRecordsRequest, with the partitions in the request's order."""

    partitions: tuple[DeleteRecordsResult, ...]
