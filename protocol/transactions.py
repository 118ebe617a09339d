"""Requests and responses for running and listing transactions, and for finding and aborting hanging ones."""

from typing import Annotated

import msgspec

from ottla.common.reasons import ErrorInfo
from ottla.log.model import BrokerId, Offset, ProducerId, TopicId

from .error_codes import ErrorCode
from .message import Int32, Message, Name, OfCluster


class InitTransactionsRequest(Message, tag="init_transactions"):
    """Take over a transactional id. A transaction of its former producer is aborted.

    A producer that already had the id names its producer id and epoch (KIP-360).
    """

    transactional_id: Name
    timeout_ms: Int32
    producer_id: ProducerId | None = None
    producer_epoch: int | None = None


class AddToTransactionRequest(Message, tag="add_to_transaction"):
    """Add partitions to the producer's transaction, and begin one if none is open.

    If ``verifies`` is true, nothing is added: the response lists the partitions that are not in the transaction.
    ``version`` is 2 if the end of the transaction raises the producer's epoch (KIP-890).
    """

    transactional_id: Name
    producer_id: ProducerId
    producer_epoch: int
    partitions: Annotated[tuple[tuple[str, int], ...], OfCluster]
    verifies: bool = False
    version: int = 0


TOPIC_DELETED = "a topic that it has written to was deleted"


class EndTransactionRequest(Message, tag="end_transaction"):
    """Commit or abort the producer's transaction. ``version`` is as in AddToTransactionRequest.

    With ``keeps_partitions``, a commit of version 2 may leave its partitions added for the next transaction.
    ``topic_ids`` are the topics that have its records. If one was deleted, a commit gets TRANSACTION_ABORTABLE.
    """

    transactional_id: Name
    producer_id: ProducerId
    producer_epoch: int
    commits: bool
    version: int = 0
    keeps_partitions: bool = False
    topic_ids: Annotated[tuple[TopicId, ...], OfCluster] = ()


class TransactionResponse(Message, tag="transaction"):
    """Response to InitTransactionsRequest, AddToTransactionRequest and EndTransactionRequest.

    It has the producer id and epoch to use from now on. ``missing`` lists requested partitions outside the transaction.
    """

    error: ErrorCode
    producer_id: ProducerId | None = None
    producer_epoch: int | None = None
    missing: tuple[tuple[str, int], ...] = ()
    message: str = ""
    info: ErrorInfo | None = None


class ListTransactionsRequest(Message, tag="list_transactions"):
    """Request the transactional ids that the receiving broker coordinates."""


OPEN_STATES = ("Ongoing", "PrepareCommit", "PrepareAbort")
"""States of transactions that have not ended in all partitions."""


class ListedTransaction(Message):
    """A transactional id with its present transaction, or the last one.

    ``state`` is Kafka's name of the state. ``partitions`` still lack the transaction's marker. ``started_ms`` and
    ``updated_ms`` are milliseconds since 1970.
    """

    transactional_id: str
    state: str
    producer_id: ProducerId
    producer_epoch: int
    timeout_ms: int
    started_ms: int | None
    updated_ms: int
    partitions: tuple[tuple[str, int], ...]


class ListTransactionsResponse(Message, tag="list_transactions"):
    """Response to ListTransactionsRequest. With COORDINATOR_LOAD_IN_PROGRESS, some ids are missing."""

    error: ErrorCode
    transactions: tuple[ListedTransaction, ...] = ()
    leaderless: tuple[tuple[int, BrokerId], ...] = ()  # partitions of __transaction_state, each with its first replica


TransactionRequest = InitTransactionsRequest | AddToTransactionRequest | EndTransactionRequest


# --- hanging transactions ---------------------------------------------------------------------------------------------
# Requests about hanging transactions (KIP-664), and their responses.
#
# A transaction hangs if it is open in a partition, but no coordinator knows it. It then never ends, and readers of
# committed records stop in front of it. An unclean election can cause this, because it may lose the end of a
# transaction.


class ListHangingRequest(Message, tag="list_hanging"):
    """Request the hanging transactions in the partitions that the receiving broker leads."""


class HangingTransaction(Message):
    """A transaction that is open in a partition, from ``first_offset`` on, but that no coordinator knows."""

    topic: str
    partition: int
    producer_id: ProducerId
    producer_epoch: int
    first_offset: Offset


class ListHangingResponse(Message, tag="list_hanging"):
    """Response to ListHangingRequest."""

    transactions: tuple[HangingTransaction, ...]


class AbortHangingRequest(Message, tag="abort_hanging"):
    """Abort a producer's hanging transaction in one partition. Only the partition's leader does so.

    The request is refused if a given producer or coordinator epoch differs from the partition's. ``validate_only``
    returns the same response without aborting anything.
    """

    topic: Name
    partition: Int32
    producer_id: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
    producer_epoch: int | None = None
    coordinator_epoch: int | None = None
    validate_only: bool = False


class AbortHangingResponse(Message, tag="abort_hanging"):
    """Response to AbortHangingRequest: the transaction that was aborted.

    A failure is an ``ErrorResponse``: UNKNOWN_PRODUCER_ID (no open transaction in the partition), INVALID_TXN_STATE (a
    coordinator still tracks the transaction), COORDINATOR_NOT_AVAILABLE (not all coordinators could be asked),
    INVALID_PRODUCER_EPOCH, TRANSACTION_COORDINATOR_FENCED or NOT_LEADER_OR_FOLLOWER.
    """

    aborted: HangingTransaction


HangingRequest = ListHangingRequest | AbortHangingRequest
HangingResponse = ListHangingResponse | AbortHangingResponse
