"""Requests that list, undelete and purge the trash, and those with which a node reads the trash of another."""

from collections.abc import Mapping
from typing import Annotated, Literal, NamedTuple

from ottla.common.figures import Figure, at_least, at_most, exact
from ottla.log.model import BrokerId, TopicId

from .admin import ChangeId
from .message import FetchOffset, Int32, Many, Message, Name

DELETION_DISABLED = "the deletion of topics is disabled"
"""The start of a POLICY_VIOLATION. Only Kafka's clients get its own error code, which released SDKs cannot decode."""
FULL_PERCENT = 90
"""A node evicts its trash from a disk that is fuller."""
_PREFIX = "restoring:de1e7ed-"


class UndeleteMark(NamedTuple):
    """The config ``restore.backup`` of a topic that is being undeleted from the topic ``topic_id``."""

    topic_id: TopicId
    is_trimmed: bool = False
    skips_missing: bool = False
    renames: bool = False  # its replicas take their directories out of the trash, and nothing is copied

    def __str__(self) -> str:
        return (
            f"{_PREFIX}{2 if self.renames else self.is_trimmed:d}{self.skips_missing:d}{self.topic_id.encode().hex()}"
        )

    @classmethod
    def of(cls, configs: Mapping[str, str]) -> "UndeleteMark | None":
        """Return the mark in a topic's configs, or None. A client can set that config, so it grants no permission."""
        text = configs.get("restore.backup", "").partition(_PREFIX)[2]
        try:
            topic_id = TopicId(bytes.fromhex(text[2:]).decode())
        except ValueError:
            return None
        return cls(topic_id, text[0] == "1", text[1] == "1", text[0] == "2") if text[2:] else None


class ListTrashRequest(Message, tag="list_trash"):
    """List the trash, or only what it has of the topics with the name or id ``topic``."""

    topic: Name = ""
    with_full_nodes: bool = False


class TrashItem(Message):
    """A deleted topic, or the records that trims or a lowered retention have removed from a topic.

    ``records`` counts offsets, so it is an upper bound. ``problem`` says what an undelete would lack now.
    The replicas of the ``silent_nodes`` are missing from ``size_bytes``. With ``lacks_records``, only they know the
    offsets of some partitions.
    """

    name: str
    topic_id: TopicId
    reason: Literal["deleted", "trimmed", "retention"]
    time_ms: int
    expires_ms: int
    partitions: int
    records: int
    size_bytes: int  # on the disks of all nodes
    problem: str = ""
    silent_nodes: tuple[BrokerId, ...] = ()
    lacks_records: bool = False

    @property
    def records_figure(self) -> Figure:
        """The number of records, which is a lower bound if it lacks partitions."""
        return at_least(self.records) if self.lacks_records else at_most(self.records)

    @property
    def size_figure(self) -> Figure:
        """The size in bytes, which is a lower bound while a node with replicas is silent."""
        return at_least(self.size_bytes) if self.silent_nodes else exact(self.size_bytes)


class TrashListed(Message, tag="trash_listed"):
    """Response to ListTrashRequest, the newest item first. ``retention_ms`` is 0 if the trash is off."""

    items: tuple[TrashItem, ...]
    retention_ms: int
    full_nodes: tuple[BrokerId, ...] = ()  # whose disks have no room for the trash


class UndeleteRequest(Message, tag="undelete"):
    """Make an item of the trash the new topic ``name``. Repeat it with the same ``change_id`` until it is done."""

    topic_id: TopicId
    is_trimmed: bool
    name: Name
    skips_missing: bool
    change_id: ChangeId
    new_id: Name = ""  # of an earlier response, by which another node recognizes the finished topic


class UndeleteProgress(Message, tag="undelete_progress"):
    """Response to UndeleteRequest. It counts offsets. ``missing`` names the records that the topic lacks."""

    name: str
    topic_id: str = ""
    node: BrokerId | None = None  # which does the work
    copied: int = 0
    total: int = 0
    is_done: bool = False
    groups: int = 0  # whose positions were restored
    missing: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


class PurgeTrashRequest(Message, tag="purge_trash"):
    """Delete what the trash has of a topic, or only the removed records of ``partitions``."""

    name: Name
    topic_id: TopicId
    partitions: Annotated[tuple[Int32, ...], Many] = ()


class TrashPurged(Message, tag="trash_purged"):
    """Response to PurgeTrashRequest."""


# --- between nodes ----------------------------------------------------------------------------------------------------


class DescribeCopiesRequest(Message, tag="describe_copies"):
    """List a node's copies of these topics' partitions, once it has applied ``metadata_index``."""

    topic_ids: Annotated[tuple[TopicId, ...], Many]
    metadata_index: int


class LogCopy(Message):
    """A directory with the offsets from ``first`` to ``end``. log/directory/trash.py explains the other fields."""

    topic_id: TopicId
    partition: int
    directory: str  # "" for the log of a replica
    kind: str
    first: int
    end: int
    log_start: int
    high_watermark: int
    log_end: int
    size_bytes: int = 0
    is_contiguous: bool = False  # no segment between ``first`` and ``end`` is missing or cut short


class CopiesDescribed(Message, tag="copies_described"):
    """Response to DescribeCopiesRequest."""

    copies: tuple[LogCopy, ...]
    room_bytes: int  # how much the node can store before appends need the space of its trash
    is_full: bool = False


class ReadCopyRequest(Message, tag="read_copy"):
    """Read a copy from the batch that contains ``offset``, up to the one that contains ``end - 1``."""

    topic_id: TopicId
    partition: Int32
    directory: Name
    offset: FetchOffset
    end: FetchOffset
    only_markers: bool = False
    position: FetchOffset = 0  # of the previous response, which saves a search


class CopyRead(Message, tag="copy_read"):
    """Response to ReadCopyRequest. With a ``problem``, the copy lacks the offsets up to ``end``."""

    batches: bytes
    end: int
    position: int = 0
    problem: str = ""


TrashRequest = ListTrashRequest | UndeleteRequest | PurgeTrashRequest | DescribeCopiesRequest | ReadCopyRequest
TrashResponse = TrashListed | UndeleteProgress | TrashPurged | CopiesDescribed | CopyRead
