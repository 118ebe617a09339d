"""Messages between coordinators and the leaders of partitions: msgpack of [correlation id, message].

A leader has the transaction coordinator add or verify a partition of a transaction, and queries all coordinators about
a transaction that does not end. The coordinator has the leaders write the markers that end a transaction.

The same stream carries the share coordinator's messages, the probes, the queries for backlogs, readers and the
history, although its route is `/internal/transaction`.
"""

from collections.abc import Iterable
from enum import IntEnum
from typing import Annotated, NamedTuple

import msgspec

from ottla.log.batch.markers import Marker
from ottla.log.model import LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.history import HistoryPeerRequest, HistoryPeerResponse
from ottla.protocol.message import Many
from ottla.protocol.transactions import AddToTransactionRequest, TransactionResponse

# --- share state ------------------------------------------------------------------------------------------------------
# Messages between the leader of a share partition, the share coordinator and the group coordinator.

OPERATIONS_MAX = 10_000


class StoredState(IntEnum):
    """The stored state of a job, with Kafka's numbers. Kafka has none from 64 on, which are entries of other kinds."""

    AVAILABLE = 0
    DONE = 2
    ARCHIVING = 3
    DEAD = 4
    BUCKET = 64
    KEYLESS_BUCKET = 65
    PARKED_KEY = 66
    POSTPONED_KEY = 67


BUCKET_STATES = frozenset({StoredState.BUCKET, StoredState.KEYLESS_BUCKET})
KEY_STATES = frozenset({StoredState.PARKED_KEY, StoredState.POSTPONED_KEY})
"""These exist from KEY_STATES_LEVEL on."""


class StateBatch(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """A range of a share partition's records (jobs) with the same state, from ``first`` through ``last``.

    ``taking`` is the number of times that they were acquired, of which ``uncounted`` do not count as attempts. The
    stored state AVAILABLE includes jobs that are ``held`` by a worker, and jobs that are delayed until
    ``not_before_ms`` (ms since 1970). Jobs in the state ARCHIVING have the ``reason`` for their dead letters.
    ``failures`` counts the attempts that are known to have ended without an expired lock.

    A bucket overlaps the other ranges. It has ``taking`` jobs, the first of which is due at ``not_before_ms``, apart
    from those of the keys that are parked in it, which its field ``key`` encodes; see ``share.delay_buckets``. A parked
    ``key`` with ``count`` jobs overlaps them too; see ``share.parked_keys``. A postponed ``key`` has no offsets, and
    gets no deliveries until ``not_before_ms``.
    """

    first: Offset
    last: Offset
    state: StoredState
    taking: int
    held: bool = False
    not_before_ms: int = 0
    uncounted: int = 0
    reason: str = ""
    failures: int = 0
    key: bytes | None = None
    count: int = 0
    bound_ms: int = 0

    @property
    def is_of_keys(self) -> bool:
        """Whether this entry needs KEY_STATES_LEVEL."""
        return self.state in KEY_STATES or self.key is not None

    def between(self, first: Offset, last: Offset) -> "StateBatch":
        """Return the part of the range within these offsets."""
        return msgspec.structs.replace(self, first=max(first, self.first), last=min(last, self.last))

    def continues(self, before: "StateBatch") -> bool:
        return (
            self.first == before.last + 1
            and self.state is before.state
            and self.taking == before.taking
            and self.held == before.held
            and self.not_before_ms == before.not_before_ms
            and self.uncounted == before.uncounted
            and self.reason == before.reason
            and self.failures == before.failures
        )


def merged(ranges: Iterable[StateBatch]) -> list[StateBatch]:
    """Return the state batches, which must be sorted, with adjacent ones of the same state joined."""
    joined: list[StateBatch] = []
    for each in ranges:
        if joined and each.continues(joined[-1]):
            joined[-1] = msgspec.structs.replace(each, first=joined[-1].first)
        else:
            joined.append(each)
    return joined


class SharePartitionKey(NamedTuple):
    """A partition as one share group reads it."""

    group: str
    topic_id: TopicId
    partition: int


class InitializeState(msgspec.Struct, frozen=True, tag="make"):
    """Initializes a share partition's state with the start offset ``start``. Replaces one of a lower state epoch."""

    key: SharePartitionKey
    state_epoch: int
    start: Offset


class ReadState(msgspec.Struct, frozen=True, tag="load"):
    """Reads a share partition's state, and fences the writes of leaders with any other epoch."""

    key: SharePartitionKey
    leader_epoch: LeaderEpoch


class WriteState(msgspec.Struct, frozen=True, tag="write"):
    """Stores changes of a share partition's state. ``number`` rises with each write, and stays the same in a retry."""

    key: SharePartitionKey
    state_epoch: int
    leader_epoch: LeaderEpoch
    number: int
    start: Offset
    jobs: tuple[StateBatch, ...]
    finished: int


class DeleteState(msgspec.Struct, frozen=True, tag="drop"):
    """Deletes a share partition's state, unless it has a higher state epoch because it was reset meanwhile."""

    key: SharePartitionKey
    state_epoch: int


class ReadStateSummary(msgspec.Struct, frozen=True, tag="summarize"):
    """Reads a share partition's state without its state batches."""

    key: SharePartitionKey


StateOperation = InitializeState | ReadState | WriteState | DeleteState | ReadStateSummary


class StateResult(msgspec.Struct, frozen=True, array_like=True):
    """The response to one operation, sent once it is committed. Only ReadState gets ``jobs``.

    ``written_epoch`` is the epoch of the leader whose log the jobs describe. ``number`` is the sequence number of the
    last write. ``leader_epoch`` is the epoch of the last leader that has loaded this state or one that it has replaced,
    or -1 if no leader has.

    Errors: GROUP_ID_NOT_FOUND (there is no state), FENCED_LEADER_EPOCH, FENCED_STATE_EPOCH, NOT_COORDINATOR,
    COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.
    """

    error: ErrorCode
    message: str = ""
    state_epoch: int = 0
    written_epoch: LeaderEpoch = LeaderEpoch(-1)
    start: Offset = Offset(0)
    made_ms: int = 0
    number: int = 0
    finished: int = 0
    jobs: tuple[StateBatch, ...] = ()
    leader_epoch: LeaderEpoch = LeaderEpoch(-1)


class ShareStateRequest(msgspec.Struct, frozen=True, tag="keep"):
    """Operations for the share coordinator of one broker."""

    operations: Annotated[tuple[StateOperation, ...], msgspec.Meta(max_length=OPERATIONS_MAX)]


class ShareStateResponse(msgspec.Struct, frozen=True, tag="kept"):
    """The result of each operation of a ``ShareStateRequest``."""

    results: tuple[StateResult, ...]


class FindEndRequest(msgspec.Struct, frozen=True, tag="find_end"):
    """Asks a partition's leader for its high watermark or, with ``since_ms``, the offset at that time."""

    topic_id: TopicId
    partition: int
    since_ms: int | None = None


class FindEndResponse(msgspec.Struct, frozen=True, tag="end_found"):
    """The response to a ``FindEndRequest``: the offset. ``end`` is None if there is an error."""

    error: ErrorCode
    end: Offset | None
    message: str = ""


class UnloadPartitionRequest(msgspec.Struct, frozen=True, tag="forget_jobs"):
    """Makes a partition's leader unload a share group's state if its state epoch is below ``state_epoch``.

    That state was deleted or reset. A leader whose epoch is below ``leader_epoch`` refuses, because it was replaced.
    """

    key: SharePartitionKey
    state_epoch: int
    leader_epoch: LeaderEpoch


class UnloadPartitionResponse(msgspec.Struct, frozen=True, tag="jobs_forgotten"):
    """The response to an ``UnloadPartitionRequest``."""

    error: ErrorCode
    message: str = ""


class ReserveSlotRequest(msgspec.Struct, frozen=True, tag="reserve_slot"):
    """Asks when more jobs may be delivered to a share group that is limited to ``rate`` jobs per second."""

    group: str
    rate: Annotated[float, msgspec.Meta(gt=0)]


class ReserveSlotResponse(msgspec.Struct, frozen=True, tag="slot_reserved"):
    """A grant under a share group's rate limit: after ``wait_s``, the leader may deliver up to ``jobs`` jobs."""

    jobs: int
    wait_s: float


SharePeerRequest = ShareStateRequest | FindEndRequest | UnloadPartitionRequest | ReserveSlotRequest
SharePeerResponse = ShareStateResponse | FindEndResponse | UnloadPartitionResponse | ReserveSlotResponse


# --- transactions, and the encoding of all messages -------------------------------------------------------------------

MARKERS_MAX = 10_000
FIND_MAX = 10_000


class PartitionMarker(msgspec.Struct, frozen=True, array_like=True):
    """A commit or abort marker for one partition. For ``raises_epoch``, see ``ProducerStateManager.check_marker``.

    ``kept_for`` is the transactional id, if the partition stays added for its next transaction.
    """

    topic: str
    partition: int
    marker: Marker
    raises_epoch: bool
    kept_for: str = ""


class WriteMarkersRequest(msgspec.Struct, frozen=True, tag="markers"):
    """Makes the leader of these partitions write markers (Kafka's WriteTxnMarkers)."""

    markers: Annotated[tuple[PartitionMarker, ...], msgspec.Meta(max_length=MARKERS_MAX)]


class WriteMarkersResponse(msgspec.Struct, frozen=True, tag="written"):
    """An error code for each transaction marker. NONE means that the marker is written and replicated."""

    errors: tuple[ErrorCode, ...]


class AddPartitionsRequest(msgspec.Struct, frozen=True, tag="join"):
    """Adds partitions to a transaction, or verifies that they are in it (Kafka's AddPartitionsToTxn)."""

    request: AddToTransactionRequest


class AddPartitionsResponse(msgspec.Struct, frozen=True, tag="joined"):
    """The response to an ``AddPartitionsRequest``."""

    response: TransactionResponse


class OpenInPartition(msgspec.Struct, frozen=True, array_like=True):
    """A producer's open transaction, as a leader sees it."""

    topic: str
    partition: int
    producer_id: ProducerId
    producer_epoch: ProducerEpoch


class FindTransactionsRequest(msgspec.Struct, frozen=True, tag="find"):
    """Asks a coordinator whether it knows these open transactions.

    ``coordinated`` lists the partitions of `__transaction_state` that the sender expects it to lead.
    """

    coordinated: tuple[int, ...]
    transactions: Annotated[tuple[OpenInPartition, ...], msgspec.Meta(max_length=FIND_MAX)]


class KnownTransaction(msgspec.Struct, frozen=True, array_like=True):
    """A transaction that its coordinator knows. It is either still open, or committed.

    ``is_decided`` is true for an open transaction whose commit or abort is decided, so that only markers are missing.
    """

    transactional_id: str
    is_committed: bool
    is_decided: bool = False
    awaits_timeout: bool = False  # the coordinator has no timer for it yet, so the leader must ask again


class FindTransactionsResponse(msgspec.Struct, frozen=True, tag="found"):
    """The result for each transaction; None if it is unknown. With an error, there are no results."""

    error: ErrorCode
    transactions: tuple[KnownTransaction | None, ...] = ()
    message: str = ""


# --- probes -----------------------------------------------------------------------------------------------------------
# See broker/health.

LEADERSHIPS_MAX = 500


class ProbeRequest(msgspec.Struct, frozen=True, tag="probe"):
    """Measures a round trip, or asks whether these leader epochs of the sender's partitions have ended."""

    padding: bytes = b""
    leaderships: Annotated[tuple[tuple[TopicId, int, LeaderEpoch], ...], msgspec.Meta(max_length=LEADERSHIPS_MAX)] = ()


class ProbeResponse(msgspec.Struct, frozen=True, tag="probed"):
    """The index of the responder's metadata, and the positions of the ``leaderships`` that have ended in it."""

    metadata_index: int
    ended: tuple[int, ...] = ()


# --- backlogs ---------------------------------------------------------------------------------------------------------
# See broker/progress.


class BacklogQuery(NamedTuple):
    """Asks about a reader's records from ``offset`` on. ``oldest_ms`` is that record's timestamp, if it is known.

    ``queue`` is the group if it is a queue, which has ``finished`` jobs above the offset.
    """

    topic_id: TopicId
    partition: int
    offset: Offset
    oldest_ms: int | None = None
    queue: str = ""
    finished: int = 0


class JobCounts(NamedTuple):
    """A queue's jobs in a partition. ``trimmed`` and ``dead`` count since the leader has loaded its state."""

    unfinished: int
    expired: int  # deleted, and the start offset is still below them
    trimmed: int  # deleted, and passed
    held: int
    dead: int


class Backlog(NamedTuple):
    """A reader's unread records: from ``first`` to ``end``, the high watermark. ``start`` is the log start offset.

    The first record has the timestamp ``oldest_ms``, and ``is_blocked`` if it is behind an open transaction.
    ``retention_ms`` counts for it from ``aged_from_ms``. ``is_large`` means that ``retention.bytes`` is near. ``jobs``
    is set if the leader has the state of this queue. ``first`` is then the first job that is due.
    """

    start: Offset
    end: Offset
    first: Offset
    oldest_ms: int | None = None
    is_blocked: bool = False
    aged_from_ms: int | None = None
    retention_ms: int | None = None
    is_large: bool = False
    jobs: JobCounts | None = None


class BacklogsRequest(msgspec.Struct, frozen=True, tag="find_backlogs"):
    """Asks a leader for the backlogs of a coordinator's groups."""

    queries: Annotated[tuple[BacklogQuery, ...], Many]


class BacklogsResponse(msgspec.Struct, frozen=True, tag="backlogs_found"):
    """The backlog for each query, or None if this broker cannot tell.

    ``skipped`` has how many offsets of each backlog are no records, or None if that is unknown. A queue's backlog
    begins at the offset of its query. Nodes of 0.5.0 send none.
    """

    backlogs: tuple[Backlog | None, ...]
    skipped: tuple[int | None, ...] = ()


# --- readers of compacted topics --------------------------------------------------------------------------------------
# See broker/coordinator/group/tombstone_holds.py.


class ReadersRequest(msgspec.Struct, frozen=True, tag="find_readers"):
    """Asks for the groups in these partitions of `__consumer_offsets` that need the tombstones of a partition."""

    coordinated: tuple[int, ...]
    topic: str
    topic_id: TopicId
    partition: int


class CommittedReader(NamedTuple):
    """A group's committed offset."""

    offset: Offset
    group: str


class ReadersResponse(msgspec.Struct, frozen=True, tag="readers_found"):
    """The group with the lowest offset, if there is one. None if this broker cannot tell."""

    readers: tuple[CommittedReader, ...] | None


TransactionPeerRequest = WriteMarkersRequest | AddPartitionsRequest | FindTransactionsRequest
CoordinatorRequest = (
    TransactionPeerRequest | SharePeerRequest | ProbeRequest | BacklogsRequest | ReadersRequest | HistoryPeerRequest
)
CoordinatorResponse = (
    WriteMarkersResponse
    | AddPartitionsResponse
    | FindTransactionsResponse
    | SharePeerResponse
    | ProbeResponse
    | BacklogsResponse
    | ReadersResponse
    | HistoryPeerResponse
)

_encoder = msgspec.msgpack.Encoder()
# The decoders return a message with its number, and raise msgspec.MsgspecError for any other bytes.
decode_request = msgspec.msgpack.Decoder(tuple[int, CoordinatorRequest]).decode
decode_response = msgspec.msgpack.Decoder(tuple[int, CoordinatorResponse]).decode


def encode(number: int, message: CoordinatorRequest | CoordinatorResponse) -> bytes:
    """Encode a message with its correlation id, ``number``, as one WebSocket message."""
    return _encoder.encode((number, message))
