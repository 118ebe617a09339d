"""Requests that write to mirrored topics, and the record of where a mirrored or restored topic came from.

A topic is mirrored while its config ``mirror.writer`` is not empty. It then takes records only from requests that name
this writer. The writer is the mirror's name. A process that truncates the topic sets it to NAME/ID, to fence others.
All requests but DescribeOriginsRequest need the permission that backups need.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated

import msgspec

from ottla.log.model import Offset, TopicId

from .ancestry import Ancestry, Descent, Offsets, Timeline, timeline_id
from .committed_offsets import OffsetCommitRequest
from .error_codes import ErrorCode
from .message import FetchOffset, GroupId, Int32, Many, Message, OfTopic
from .sites import EPOCH_STEP, SiteDescribed, SiteRequest

MIRROR_WRITER = "mirror.writer"
STATE_PREFIX = "_mirror."
"""The topic with a mirror's state is named by this prefix and the mirror's name."""
MIRRORED_MS = 86_400_000
"""A mirror repeats the mistakes of its source, so the trash keeps its topics for so long, whatever the settings are."""

Writer = Annotated[str, msgspec.Meta(max_length=255)]
_Id = Annotated[str, msgspec.Meta(max_length=255)]


def mirror_in(configs: Mapping[str, str]) -> str:
    """Return the name of the mirror to which a topic with these configs belongs, or ""."""
    return configs.get(MIRROR_WRITER, "").partition("/")[0]


def is_state_topic(topic: str, configs: Mapping[str, str]) -> bool:
    """Return whether a mirror stores its state in this topic. A user's topic may have the same name prefix."""
    return topic.startswith(STATE_PREFIX) and topic.removeprefix(STATE_PREFIX) == configs.get(MIRROR_WRITER)


def writer_error(topic: str, present: str, writer: str) -> str | None:
    """Return why ``writer`` may not change a topic whose ``mirror.writer`` is ``present``, or None if it may."""
    if not present:
        return f"the topic {topic} is not mirrored"
    return None if present == writer else f"the topic {topic} has the writer {present}, not {writer!a}"


# --- origins ----------------------------------------------------------------------------------------------------------


class TopicOrigin(msgspec.Struct, frozen=True, array_like=True):
    """The origin of a mirrored or restored topic: the topic from which it was copied with equal offsets.

    Below its offset in ``forks``, a partition has the committed records of the origin, and is never truncated by a
    promotion. A partition without an entry has the fork offset 0. While a topic is mirrored, these offsets lag behind
    the mirror's last cut.

    ``ends`` has the copy's end offsets when it was promoted, if any is above its fork offset. From fork to end, the
    copy lacks the transactions open at the cut. ``epochs`` has the origin's leader epochs at these ends.

    ``replaced`` has the offset range that each partition of this topic lost when it last became a copy, as in a
    failback. The topic keeps its id then, and uses these offsets again. Only positions without a path need it.
    """

    cluster_id: _Id
    topic_id: _Id
    forks: Annotated[tuple[FetchOffset, ...], OfTopic] = ()
    ends: Annotated[tuple[FetchOffset, ...], OfTopic] = ()
    generation: Int32 = 1  # that of the origin's own origin plus one, which shows the newer side after a failback
    epochs: Annotated[tuple[int, ...], OfTopic] = ()
    time_ms: int = 0  # of the cut
    is_planned: bool = False  # at its promotion, the origin had no record beyond the fork offsets
    replaced: Annotated[tuple[tuple[FetchOffset, FetchOffset], ...], OfTopic] = ()
    descent: Descent | None = None  # from feature level 7

    @property
    def size(self) -> int:
        """The number of its fork offsets, and of those that it has inherited."""
        return len(self.forks) + (self.descent.ancestry.size if self.descent else 0)

    def fork(self, partition: int) -> int:
        return self.forks[partition] if partition < len(self.forks) else 0

    def end(self, partition: int) -> int:
        """Return the end offset that a partition of the copy had when it was promoted."""
        return self.ends[partition] if partition < len(self.ends) else self.fork(partition)

    def has_epoch(self, partition: int, epoch: int) -> bool:
        """Whether a reader may have this leader epoch from the origin of a promoted topic, in its last term.

        Such a position is valid up to ``end``, whichever epochs the copy has counted meanwhile.
        """
        return partition < len(self.epochs) and epoch // EPOCH_STEP >= self.epochs[partition] // EPOCH_STEP


def ancestry_of(topic_id: str, origin: TopicOrigin | None, growths: Sequence[Offsets] = ()) -> Ancestry:
    """Return the ancestry of a topic, from what the metadata has about it.

    The topic's own timeline is derived from ``origin``, its ancestor. So the command that changes one changes both.
    """
    if origin is None:
        return Ancestry((Timeline(topic_id),), tuple(growths))
    if (descent := origin.descent) is None:  # below feature level 7, only the parent is known
        parent = Ancestry((Timeline(timeline_id(origin.topic_id, origin.generation - 1)),))
        descent = Descent(parent, "copy" if origin.time_ms or origin.epochs or origin.is_planned else "mirror")
    own_id, inherited = timeline_id(topic_id, origin.generation, descent.stamp), descent.ancestry
    own = Timeline(own_id, descent.kind, origin.forks, origin.ends, origin.time_ms, origin.is_planned, descent.term)
    if own.kind == "mirror":  # its offsets still change
        own = Timeline(own_id, own.kind)
    # A mirror repeats each growth of its source, at lower offsets.
    by_count = {len(ends): ends for ends in (*growths, *inherited.growths)}
    return Ancestry((*inherited.timelines, own), tuple(by_count[count] for count in sorted(by_count)))


class OriginChange(Message):
    """Set a topic's mirror writer and origin, if its writer is ``expected_writer``. The writer "" means no mirror."""

    topic_id: TopicId
    expected_writer: Writer
    writer: Writer
    origin: TopicOrigin | None


class AlterOriginsRequest(Message, tag="alter_origins"):
    """Set the mirror writers and origins of topics in one metadata command, which must stay below 1 MiB.

    A change that is in effect already succeeds, so the request can be repeated.
    """

    changes: Annotated[tuple[OriginChange, ...], Many]


class OriginsAltered(Message, tag="origins_altered"):
    """Response to AlterOriginsRequest. ``refused`` has the topics that do not exist, or have another writer."""

    metadata_index: int
    refused: tuple[TopicId, ...] = ()


class DescribeOriginsRequest(Message, tag="describe_origins"):
    """Request the origins of topics from the newest metadata. The caller must be allowed to describe the topics.

    If the cluster checks permissions, a request with an id that the node does not know gets UNKNOWN_TOPIC_ID.
    """

    topic_ids: Annotated[tuple[TopicId, ...], Many]


class OriginsDescribed(Message, tag="origins_described"):
    """The origins in the order of the request. None: the topic has none, or does not exist."""

    origins: tuple[TopicOrigin | None, ...]
    growths: dict[str, tuple[tuple[int, ...], ...]] = msgspec.field(default_factory=dict)  # where there are any

    def ancestry(self, topic_id: str, index: int = 0) -> Ancestry:
        """Return the ancestry of the topic at ``index`` of the request."""
        return ancestry_of(topic_id, self.origins[index], self.growths.get(topic_id, ()))


# --- records ----------------------------------------------------------------------------------------------------------


class MirroredAppend(Message):
    """Append ``size`` bytes of batches without producer ids. ``offset``, if given, is the expected log end offset.

    The batches keep their offsets and timestamps, and have no gaps. A log that ends at 0 begins at the first batch, or
    at ``start`` if none is sent. The log start offset rises to ``start``, but not beyond the committed records.
    """

    topic_id: TopicId
    partition: Int32
    offset: FetchOffset | None
    start: FetchOffset = 0
    size: Int32 = 0


class MirrorAppendRequest(Message, tag="mirror_append"):
    """Append to mirrored logs that the receiving node leads. The batches follow the header, in the same order.

    The response comes when the ends of all these logs are committed, or after ``timeout_ms``.
    """

    writer: Writer
    timeout_ms: Int32
    partitions: Annotated[tuple[MirroredAppend, ...], Many]


class MirroredLog(Message):
    """The result for one log of a MirrorAppendRequest. Without an error, the whole log is committed.

    POLICY_VIOLATION: the topic has another writer, as far as this node knows. OFFSET_OUT_OF_RANGE: the log does not end
    where the request expects. ``open_from`` is the first offset of a transaction without a marker. A log can have one
    only if producers wrote to it before it was mirrored.
    """

    error: ErrorCode
    message: str = ""
    start: Offset = Offset(0)
    end: Offset = Offset(0)
    open_from: Offset | None = None


class MirrorAppended(Message, tag="mirror_appended"):
    """Response to MirrorAppendRequest, with one result for each partition, in the request's order."""

    logs: tuple[MirroredLog, ...]


class Truncation(Message):
    """Remove the records from ``offset`` on, which is the start of a batch, and not above the high watermark.

    With ``is_reset``, all records are removed and ``offset`` is ignored. The log is then as new, and ends at 0. A
    compacted log needs a reset to remove records below its fork offset or from before it was mirrored, because
    compaction may have dropped the older records of their keys.
    """

    topic_id: TopicId
    partition: Int32
    offset: FetchOffset
    is_reset: bool = False


class TruncateMirroredRequest(Message, tag="truncate_mirrored"):
    """Truncate committed logs of mirrored topics on all their replicas, in a new leader epoch. Any node handles it.

    A later MirrorAppendRequest shows when the leader has truncated. POLICY_VIOLATION: a topic has another writer, or
    has uploaded records that would be removed. Nothing is truncated then. Fork offsets above the new ends are lowered.

    All attempts at one truncation have the same ``change_id``, so that a late one removes no newer records.
    """

    writer: Writer
    truncations: Annotated[tuple[Truncation, ...], Many]
    change_id: Annotated[str, msgspec.Meta(max_length=64)] = ""


class MirroredTruncated(Message, tag="mirrored_truncated"):
    """Response to TruncateMirroredRequest."""

    metadata_index: int


# --- groups -----------------------------------------------------------------------------------------------------------


class MirrorOffsetsRequest(OffsetCommitRequest, tag="mirror_offsets"):
    """An offset commit by a mirror. Fails with POLICY_VIOLATION if a topic's mirror writer is not ``writer``."""

    writer: Writer = ""


class QueueProgress(Message):
    """The progress of a share group in a partition: the value of a ShareSnapshot record, or only its start offset."""

    group_id: GroupId
    topic_id: TopicId
    partition: Int32
    start_offset: FetchOffset
    snapshot: bytes = b""


class ReadQueuesRequest(Message, tag="read_queues"):
    """Request the committed progress in the partitions of ``__share_group_state`` that the receiving node leads."""


class QueuesRead(Message, tag="queues_read"):
    """Response to ReadQueuesRequest. ``shards`` lists the partitions of ``__share_group_state`` that it covers.

    Equal progress is always encoded as equal bytes.
    """

    shards: tuple[int, ...]
    progress: tuple[QueueProgress, ...]


class MirrorQueueRequest(Message, tag="mirror_queue"):
    """Ask a share group's coordinator to replace the group's progress, creating the group if necessary.

    The response is QueueRestored. Fails with NON_EMPTY_GROUP, or POLICY_VIOLATION if a topic has another writer.
    """

    writer: Writer
    group_id: GroupId
    progress: Annotated[tuple[QueueProgress, ...], Many]


MirrorRequest = (
    AlterOriginsRequest
    | DescribeOriginsRequest
    | MirrorAppendRequest
    | TruncateMirroredRequest
    | MirrorOffsetsRequest
    | ReadQueuesRequest
    | MirrorQueueRequest
    | SiteRequest
)
MirrorResponse = OriginsAltered | OriginsDescribed | MirrorAppended | MirroredTruncated | QueuesRead | SiteDescribed
