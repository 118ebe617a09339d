"""Messages between coordinators and the leaders of partitions: msgpack of [number, message].

A leader has the transaction coordinator add or verify a partition of a transaction, and queries all coordinators about
a transaction that does not end. The coordinator has the leaders write the markers that end a transaction.

The same stream carries the share coordinator's messages (share_messages.py), although its route is
`/internal/transaction`.
"""

from typing import Annotated

import msgspec

from ottla.log.batch.markers import Marker
from ottla.log.model import ProducerEpoch, ProducerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import AddToTransactionRequest, TransactionResponse

from .share_messages import SharePeerRequest, SharePeerResponse

MARKERS_MAX = 10_000
FIND_MAX = 10_000


class PartitionMarker(msgspec.Struct, frozen=True, array_like=True):
    """The end of a transaction, for one of its partitions.

    ``raises_epoch`` is explained at ``ProducerStateManager.check_marker``.
    """

    topic: str
    partition: int
    marker: Marker
    raises_epoch: bool


class WriteMarkersRequest(msgspec.Struct, frozen=True, tag="markers"):
    """Makes the leader of these partitions write markers (Kafka's WriteTxnMarkers)."""

    markers: Annotated[tuple[PartitionMarker, ...], msgspec.Meta(max_length=MARKERS_MAX)]


class WriteMarkersResponse(msgspec.Struct, frozen=True, tag="written"):
    """The result for each marker. Those without an error are committed."""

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
    """Looks up open transactions at the leader of these partitions of `__transaction_state`."""

    coordinated: tuple[int, ...]
    transactions: Annotated[tuple[OpenInPartition, ...], msgspec.Meta(max_length=FIND_MAX)]


class KnownTransaction(msgspec.Struct, frozen=True, array_like=True):
    """A transaction that its coordinator knows. It is either still open, or committed."""

    transactional_id: str
    is_committed: bool


class FindTransactionsResponse(msgspec.Struct, frozen=True, tag="found"):
    """The result for each transaction; None if it is unknown. With an error, there are no results."""

    error: ErrorCode
    transactions: tuple[KnownTransaction | None, ...] = ()
    message: str = ""


TransactionPeerRequest = WriteMarkersRequest | AddPartitionsRequest | FindTransactionsRequest
CoordinatorRequest = TransactionPeerRequest | SharePeerRequest
CoordinatorResponse = WriteMarkersResponse | AddPartitionsResponse | FindTransactionsResponse | SharePeerResponse

_encoder = msgspec.msgpack.Encoder()
_requests: msgspec.msgpack.Decoder[tuple[int, CoordinatorRequest]] = msgspec.msgpack.Decoder(
    tuple[int, CoordinatorRequest]
)
_responses: msgspec.msgpack.Decoder[tuple[int, CoordinatorResponse]] = msgspec.msgpack.Decoder(
    tuple[int, CoordinatorResponse]
)


def encode(number: int, message: CoordinatorRequest | CoordinatorResponse) -> bytes:
    """Encode a message with its number as one WebSocket message."""
    return _encoder.encode((number, message))


def decode_request(data: bytes | bytearray) -> tuple[int, CoordinatorRequest]:
    """Decode a request. Raises msgspec.MsgspecError for any other bytes."""
    return _requests.decode(data)


def decode_response(data: bytes | bytearray) -> tuple[int, CoordinatorResponse]:
    """Decode a response. Raises msgspec.MsgspecError for any other bytes."""
    return _responses.decode(data)
