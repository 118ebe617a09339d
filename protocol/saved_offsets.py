"""Requests for the offsets that coordinators have saved: before a reset or removal, and of topics in the trash."""

from typing import Annotated

from ottla.log.model import Offset, TopicId

from .committed_offsets import OffsetPartition
from .error_codes import ErrorCode
from .message import FetchOffset, GroupId, Int32, Many, Message, Name, OfTopic


class DescribeUndoRequest(Message, tag="describe_undo"):
    """Describe what an undo of a group's last reset or removal would change."""

    group_id: GroupId


class RestoredOffset(Message):
    """The committed offset of a partition before and after an undo. None means that it has none."""

    topic: str
    partition: int
    before: Offset | None
    after: Offset | None


class OffsetsUndo(Message):
    """The undo of the reset or removal at ``time_ms``. It cannot restore the offsets of ``deleted_topics``.

    ``point`` and ``version`` identify the saved offsets. ``hidden_topics`` counts the topics that it leaves out
    because the user may not see them.
    """

    time_ms: int
    changes: tuple[RestoredOffset, ...]
    deleted_topics: tuple[str, ...]
    point: int
    version: int
    hidden_topics: int = 0


class UndoDescribed(Message, tag="undo_described"):
    """Response to DescribeUndoRequest."""

    error: ErrorCode
    undo: OffsetsUndo | None = None
    message: str = ""


class UndoOffsetsRequest(Message, tag="undo_offsets"):
    """Apply an OffsetsUndo to some of its partitions. It is idempotent, and gets an OffsetCommitResponse."""

    group_id: GroupId
    point: FetchOffset
    version: Int32
    partitions: Annotated[tuple[OffsetPartition, ...], Many]
    validate_only: bool = False


class AdoptPositionsRequest(Message, tag="adopt_positions"):
    """Give a topic that is being undeleted the positions that the groups of one shard had in the deleted one.

    Under another name, that concerns only the groups that ``principal`` may read, if there is one.
    """

    shard: Int32
    topic_id: TopicId
    ends: Annotated[tuple[FetchOffset, ...], OfTopic]
    principal: Name = ""
    host: Name = ""
    roles: Annotated[tuple[Name, ...], Many] = ()


class PositionsAdopted(Message, tag="positions_adopted"):
    """Response to AdoptPositionsRequest. It counts the groups whose positions are exact, and the others."""

    exact: int
    inexact: int
