"""Requests to the coordinator of a transactional id, and their responses. Named after Kafka's."""

from typing import Annotated

from ottla.log.model import BrokerId, ProducerId

from .error_codes import ErrorCode
from .message import Int32, Many, Message, Name


class InitTransactionsRequest(Message, tag="init_transactions"):
    """Take over a transactional id. A transaction of its former producer is aborted.

    A producer that already had the id names its producer id and epoch (KIP-360).
    """

    transactional_id: Name
    timeout_ms: Int32
    producer_id: ProducerId | None = None
    producer_epoch: int | None = None


class AddToTransactionRequest(Message, tag="add_to_transaction"):
    """Add partitions to the producer's transaction, which this begins if needed.

    If ``verifies`` is true, nothing is added: the response says which partitions are in the transaction. ``version`` is
    2 if the end of the transaction raises the producer's epoch (KIP-890).
    """

    transactional_id: Name
    producer_id: ProducerId
    producer_epoch: int
    partitions: Annotated[tuple[tuple[str, int], ...], Many]
    verifies: bool = False
    version: int = 0


class EndTransactionRequest(Message, tag="end_transaction"):
    """Commit or abort the producer's transaction. ``version`` is as in AddToTransactionRequest."""

    transactional_id: Name
    producer_id: ProducerId
    producer_epoch: int
    commits: bool
    version: int = 0


class TransactionResponse(Message, tag="transaction"):
    """The response to each of these requests.

    It has the producer's identity from now on. ``missing`` are the partitions that are not in the transaction.
    """

    error: ErrorCode
    producer_id: ProducerId | None = None
    producer_epoch: int | None = None
    missing: tuple[tuple[str, int], ...] = ()
    message: str = ""


class ListTransactionsRequest(Message, tag="list_transactions"):
    """Ask for the transactional ids that the answering broker coordinates."""


OPEN_STATES = ("Ongoing", "PrepareCommit", "PrepareAbort")
"""States of transactions that have not ended in all partitions."""


class ListedTransaction(Message):
    """A transactional id with its present transaction, or the last one.

    ``state`` is Kafka's name of the state. ``partitions`` have not learned of the end yet. ``started_ms`` and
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
