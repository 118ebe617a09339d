"""Errors of the log. ``code`` is the name of Kafka's error code; the message states the cause and the remedy."""

from pathlib import Path

from ottla.common.reasons import ErrorInfo, Reason

from .model import Offset


class LogError(Exception):
    """Base class of the log's errors. ``code`` is the name of a Kafka error code."""

    code: str = "UNKNOWN_SERVER_ERROR"
    info: ErrorInfo | None = None


class RemoteUnavailable(LogError):
    """Records in the remote store cannot be read now. They have not been deleted, so the reader must try again."""

    code = "REPLICA_NOT_AVAILABLE"


class RemotePartLost(RemoteUnavailable):
    """The remote store responds, but an object is missing or damaged. Readers retry, since it may be restored."""


class CorruptBatch(LogError):
    """Bytes that are not a valid record batch: truncated, damaged, or never a batch."""

    code = "CORRUPT_MESSAGE"


class DecompressionLimitExceeded(CorruptBatch):
    """A batch decompresses to more bytes than the caller's limit."""


class InvalidBatch(LogError):
    """A well-formed batch that breaks a rule; ``code`` is the error code of that rule."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


class BatchTooLarge(LogError):
    """A batch larger than the topic's max.message.bytes."""

    code = "MESSAGE_TOO_LARGE"

    def __init__(self, size: int, limit: int) -> None:
        super().__init__(
            f"the batch is {size} bytes and the limit is {limit}; send smaller batches or raise max.message.bytes"
        )
        self.info = ErrorInfo(Reason.TOO_LARGE, {"size": size, "limit": limit})
        self.size = size
        self.limit = limit


class OutOfOrderSequence(LogError):
    """The sequence of an idempotent producer's batch does not follow that of its last batch (KIP-98)."""

    code = "OUT_OF_ORDER_SEQUENCE_NUMBER"


class InvalidProducerEpoch(LogError):
    """The producer id is used by a newer session, so this producer is a zombie."""

    code = "INVALID_PRODUCER_EPOCH"


class InvalidTransactionState(LogError):
    """A batch does not fit the state of its producer's transaction."""

    code = "INVALID_TXN_STATE"


class CoordinatorFenced(LogError):
    """A transaction marker is from a coordinator that another one has replaced."""

    code = "TRANSACTION_COORDINATOR_FENCED"


class UnknownProducerId(LogError):
    """The partition has no state for the producer id, and the batch does not start at sequence 0."""

    code = "UNKNOWN_PRODUCER_ID"


class TooManyProducers(LogError):
    """The partition cannot remember another producer without forgetting one that may still retry a batch.

    Its code is chosen so that every client knows that nothing was stored, and retries with the same epoch and sequence.
    """

    code = "NOT_ENOUGH_REPLICAS"


class OffsetOutOfRange(LogError):
    """An offset below the log start offset or above the log end offset."""

    code = "OFFSET_OUT_OF_RANGE"

    def __init__(self, offset: Offset, log_start_offset: Offset, log_end_offset: Offset) -> None:
        super().__init__(f"offset {offset} is outside of the log, which is [{log_start_offset}, {log_end_offset})")
        self.offset = offset
        self.log_start_offset = log_start_offset
        self.log_end_offset = log_end_offset


class UnexpectedOffset(LogError):
    """A follower got batches whose offset or epoch does not continue its log.

    The follower must find where its log diverges from the leader's, and truncate it there.
    """

    code = "OFFSET_OUT_OF_RANGE"


class StorageFull(LogError):
    """The disk is full or below its reserve of free space, or the process has run out of file descriptors.

    Nothing was written. The log accepts writes again as soon as the shortage ends.
    """

    ADVICE = "free some space"
    """The end of the message if a disk is full."""
    FILES_ADVICE = "Raise the hard limit (ulimit -Hn, or LimitNOFILE of systemd), and restart the node"
    """The end of the message if the cause is the limit of open files."""

    code = "KAFKA_STORAGE_ERROR"
    info = ErrorInfo(Reason.STORAGE_FULL)  # a failed disk has the same code


class StorageFailed(LogError):
    """The disk refused a write or an fsync. Data on it cannot be trusted until the node restarts."""

    code = "KAFKA_STORAGE_ERROR"


class CorruptLog(LogError):
    """Log data on disk that was once valid is damaged. The replica is out of service; nothing was deleted."""

    code = "KAFKA_STORAGE_ERROR"


class DivergentLog(CorruptLog):
    """A log differs from the majority of its replicas although its files are intact. Its disk need not be faulty."""


class FirstSegmentMissing(CorruptLog):
    """The first segment of an open log was deleted. The next start opens the other segments as an incomplete log."""


class CorruptCheckpoint(CorruptLog):
    """A checkpoint or another small state file is damaged."""

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(f"{path}: {reason}; restore the file, or move it aside to let the replica be rebuilt")
        self.path = path
        self.reason = reason


class InconsistentTopicId(LogError):
    """The partition's directory belongs to another topic of the same name."""

    code = "INCONSISTENT_TOPIC_ID"
