"""Requests that back up and restore a cluster, and that inspect and manage its remote store.

They all need the permission ``cluster-action`` on the cluster.
"""

from typing import Annotated

import msgspec

from ottla.log.model import LeaderEpoch, Offset, ProducerId, TopicId
from ottla.log.remote_note import DeletionNote
from ottla.log.remote_pointer import RemotePointer

from .error_codes import ErrorCode
from .message import FetchOffset, GroupId, Int32, Many, Message

Uncommitted = tuple[ProducerId, Offset, Offset]
"""An open or aborted transaction: its producer, and the offsets at which it begins and ends."""

# --- restoring --------------------------------------------------------------------------------------------------------
# Requests that write the records and queues of a backup into a cluster.

RESTORED_BYTES_MAX = 16 << 20
"""The most data in one RestoreLogRequest or RestoreQueueRequest."""
_Data = Annotated[bytes, msgspec.Meta(max_length=RESTORED_BYTES_MAX)]


class RestoreLogRequest(Message, tag="restore_log"):
    """Append batches, with their offsets and timestamps, to a log that is being restored. Only its leader handles it.

    The log must end at ``offset``; otherwise the error is OFFSET_OUT_OF_RANGE. ``start`` is the log start offset.
    """

    topic_id: TopicId
    partition: Int32
    offset: FetchOffset
    start: FetchOffset
    batches: _Data = b""


class LogRestored(Message, tag="log_restored"):
    """The end of the log after the batches of RestoreLogRequest."""

    log_end: Offset


class RestoreQueueRequest(Message, tag="restore_queue"):
    """Replace the progress of a share group in one partition.

    ``progress`` is the value of a ShareSnapshot record. The group must have some progress in the partition already.
    """

    group_id: GroupId
    topic_id: TopicId
    partition: Int32
    progress: _Data


class QueueRestored(Message, tag="queue_restored"):
    """Response to RestoreQueueRequest."""


# --- backing up -------------------------------------------------------------------------------------------------------


class HoldForBackupRequest(Message, tag="hold_for_backup"):
    """Have the receiving node postpone, for a limited time, the work that would make a backup inconsistent.

    For ``keep_ms`` it begins no compaction, and deletes no stored progress of queues. For ``commits_ms`` it commits no
    transaction. The response comes when the transactions that it has already committed have all their markers, or after
    half of ``commits_ms``. Each ``holder`` has a hold of its own, so that backups can run at the same time.
    """

    keep_ms: Int32
    commits_ms: Int32 = 0
    holder: Annotated[str, msgspec.Meta(max_length=100)] = ""


class HeldForBackup(Message, tag="held_for_backup"):
    """Response to HoldForBackupRequest: whether the hold has lasted without a gap since the holder's last request.

    ``kept`` is true if the hold on compaction has lasted, and ``commits_waited`` if the hold on commits has. ``ending``
    has the producers whose transactions are committed, but still lack a marker in some partition. ``knows_all`` is
    false if the node cannot list these producers, for example because it has just become a transaction coordinator.
    """

    kept: bool
    commits_waited: bool
    knows_all: bool
    ending: tuple[ProducerId, ...] = ()


class BackupMadeRequest(Message, tag="backup_made"):
    """Report a complete backup of the cluster, so that the node has a metric of its age. The response is MadeNoted."""


class MadeNoted(Message, tag="backup_made"):
    """The response to BackupMadeRequest."""


class ReadMetadataRequest(Message, tag="read_metadata"):
    """Request the cluster's whole metadata, including the users' SCRAM credentials."""


class MetadataRead(Message, tag="metadata_read"):
    """The metadata after the change at ``metadata_index``, in the format of a Raft snapshot file."""

    metadata_index: int
    snapshot: bytes


class DescribeLogsRequest(Message, tag="describe_logs"):
    """Request the offset ranges, leader epochs and uncommitted transactions of logs. Only their leaders handle it.

    With ``is_local``, the response does not wait for the remote store, and lacks the transactions that are only there.
    """

    partitions: Annotated[tuple[tuple[TopicId, Int32], ...], Many]
    is_local: bool = False


class DescribedLog(Message):
    """The offset range of one log, with its leader epochs and its uncommitted transactions.

    ``end`` is the high watermark. ``epochs`` has each leader epoch with its first offset. ``uncommitted`` has the
    producers of transactions that were aborted or are still open, each with the offsets between which their records
    are. If compaction may have removed records, ``has_gaps`` is true. Transactions that were aborted below
    ``unlisted_end`` may be missing: see ListAbortedRequest.
    """

    topic_id: TopicId
    partition: int
    error: ErrorCode
    message: str = ""
    start: Offset = Offset(0)
    end: Offset = Offset(0)
    log_end: Offset = Offset(0)
    size_bytes: int = 0
    epochs: tuple[tuple[LeaderEpoch, Offset], ...] = ()
    uncommitted: tuple[Uncommitted, ...] = ()
    has_gaps: bool = False
    unlisted_end: Offset = Offset(0)


class DescribeLogsResponse(Message, tag="describe_logs"):
    """Response to DescribeLogsRequest, in its order."""

    logs: tuple[DescribedLog, ...]


class ReadLogRequest(Message, tag="read_log"):
    """Read whole batches, from the one that contains ``offset`` up to ``end``. Any replica handles it.

    OFFSET_OUT_OF_RANGE means that the log start offset has passed ``offset``.
    """

    topic_id: TopicId
    partition: Int32
    offset: FetchOffset
    end: FetchOffset
    max_bytes: Int32


class LogRead(Message, tag="log_read"):
    """Response to ReadLogRequest. The batches follow this message in the same frame.

    No batches mean that the replica does not have them yet if ``high_watermark`` is below the request's ``end``, and
    otherwise that compaction has removed them.
    """

    high_watermark: Offset


class ListAbortedRequest(Message, tag="list_aborted"):
    """List the aborted transactions with records from ``offset`` up to ``end``. Only the leader handles it.

    OFFSET_OUT_OF_RANGE means that the log start offset has passed ``offset``.
    """

    topic_id: TopicId
    partition: Int32
    offset: FetchOffset
    end: FetchOffset


class AbortedListed(Message, tag="aborted_listed"):
    """Response to ListAbortedRequest: one page, for the offsets below ``end``. The next page starts there."""

    aborted: tuple[Uncommitted, ...]
    end: Offset


# --- the remote store -------------------------------------------------------------------------------------------------

_ObjectName = Annotated[str, msgspec.Meta(max_length=1_024)]


class RestorePointersRequest(Message, tag="restore_pointers"):
    """Point the partitions of a topic that is being restored at their records in the remote store.

    Partitions that already have remote parts are skipped. New producer ids will be at least ``next_producer_id``.
    """

    topic_id: TopicId
    pointers: Annotated[tuple[tuple[Int32, RemotePointer], ...], Many]
    next_producer_id: int


class AdvancePointersRequest(RestorePointersRequest, tag="advance_pointers"):
    """Like RestorePointersRequest, but for a repeated restore.

    An existing pointer that ends before the new one is replaced, together with the partition's local log.
    """


class PointersRestored(Message, tag="pointers_restored"):
    """Response to RestorePointersRequest and AdvancePointersRequest."""


class TakeOverRequest(Message, tag="take_over"):
    """Transfer the ownership of a backed-up topic's folders in the remote store to the topic restored from it."""

    topic_id: TopicId


class TakenOver(Message, tag="taken_over"):
    """Response to TakeOverRequest: which topic owns each folder that contains parts of the restored topic.

    Each pair in ``owners`` is ``(folder, the owning topic's own folder)``. The backed-up topic's folder comes first.
    """

    owners: tuple[tuple[str, str], ...]


class ListStoreRequest(Message, tag="list_store"):
    """List up to ``limit`` objects in a folder of the node's remote store, starting after the name ``after``."""

    folder: _ObjectName
    after: _ObjectName
    limit: Annotated[int, msgspec.Meta(ge=1, le=1_000)]


class StoreListed(Message, tag="store_listed"):
    """Response to ListStoreRequest, with the name and the size in bytes of each object."""

    objects: tuple[tuple[str, int], ...]


class ReadStoreRequest(Message, tag="read_store"):
    """Read bytes of a part, an owner file or a deletion note in the receiving node's remote store."""

    name: _ObjectName
    position: FetchOffset
    size: Annotated[int, msgspec.Meta(ge=0, le=4 << 20)]


class StoreRead(Message, tag="store_read"):
    """Response to ReadStoreRequest. The bytes follow the header."""

    is_missing: bool


class ListDeletionsRequest(Message, tag="list_deletions"):
    """List this cluster's deletion notes: the remote objects that wait for the end of their grace period."""


class PendingDeletion(msgspec.Struct, frozen=True):
    """A scheduled deletion in the remote store. ``name`` is the object that contains its deletion note.

    ``parts`` and ``size_bytes`` count the objects that still exist.
    """

    name: str
    note: DeletionNote
    parts: int
    size_bytes: int
    user: str  # a topic of this cluster that uses them
    doubt: str  # another reason why they are not deleted


class DeletionsListed(Message, tag="deletions_listed"):
    """Response to ListDeletionsRequest."""

    deletions: tuple[PendingDeletion, ...]


class PurgeRequest(Message, tag="purge"):
    """Delete the objects of the deletion note ``name`` now, unless a topic of this cluster still uses them.

    With ``is_forced``, they are deleted even if ``PendingDeletion.doubt`` gives a reason to keep them.
    """

    name: _ObjectName
    is_forced: bool


class Purged(Message, tag="purged"):
    """Response to PurgeRequest."""


class ResumeRequest(Message, tag="resume_remote"):
    """Let the partitions of a topic that have diverged from the remote store continue with their local records.

    It applies to the partitions that the receiving node leads.
    """

    topic_id: TopicId


class Resumed(Message, tag="remote_resumed"):
    """Response to ResumeRequest."""


StoreRequest = (
    TakeOverRequest | ListStoreRequest | ReadStoreRequest | ListDeletionsRequest | PurgeRequest | ResumeRequest
)
StoreResponse = TakenOver | StoreListed | StoreRead | DeletionsListed | Purged | Resumed
BackupRequest = (
    HoldForBackupRequest
    | BackupMadeRequest
    | ReadMetadataRequest
    | DescribeLogsRequest
    | ReadLogRequest
    | RestoreLogRequest
    | RestoreQueueRequest
    | ListAbortedRequest
    | RestorePointersRequest
    | AdvancePointersRequest
    | StoreRequest
)
BackupResponse = (
    HeldForBackup
    | MadeNoted
    | MetadataRead
    | DescribeLogsResponse
    | LogRead
    | LogRestored
    | QueueRestored
    | AbortedListed
    | PointersRestored
    | StoreResponse
)
