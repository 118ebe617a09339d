"""Messages between the coordinator of a transaction and the leaders of its partitions: msgpack of [number, message].

A leader asks the coordinator whether a partition is in a producer's transaction, and all coordinators whether they know
a transaction that does not end. The coordinator has the leaders write the markers that end a transaction. The same
stream carries the messages of share_messages.py.
"""

from typing import Annotated

import msgspec

from ottla.log.batch.markers import Marker
from ottla.log.model import ProducerEpoch, ProducerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import AddToTransactionRequest, TransactionResponse

from .share_messages import ShareRequest, ShareResponse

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
    """Asks the leader of these partitions to write markers."""

    markers: Annotated[tuple[PartitionMarker, ...], msgspec.Meta(max_length=MARKERS_MAX)]


class WriteMarkersResponse(msgspec.Struct, frozen=True, tag="written"):
    """The result for each marker. Those without an error are committed."""

    errors: tuple[ErrorCode, ...]


class AddPartitionsRequest(msgspec.Struct, frozen=True, tag="join"):
    """Asks the coordinator to add partitions to a transaction, or whether they are in it."""

    request: AddToTransactionRequest


class AddPartitionsResponse(msgspec.Struct, frozen=True, tag="joined"):
    """The answer to a ``AddPartitionsRequest``."""

    response: TransactionResponse


class OpenInPartition(msgspec.Struct, frozen=True, array_like=True):
    """A producer's open transaction, as a leader sees it."""

    topic: str
    partition: int
    producer_id: ProducerId
    producer_epoch: ProducerEpoch


class FindTransactionsRequest(msgspec.Struct, frozen=True, tag="find"):
    """Asks the leader of these partitions of `__transaction_state` which transactions it knows there."""

    coordinated: tuple[int, ...]
    transactions: Annotated[tuple[OpenInPartition, ...], msgspec.Meta(max_length=FIND_MAX)]


class KnownTransaction(msgspec.Struct, frozen=True, array_like=True):
    """A transaction that its coordinator knows. It is either still open, or committed."""

    transactional_id: str
    is_committed: bool


class FindTransactionsResponse(msgspec.Struct, frozen=True, tag="found"):
    """The answer for each transaction; None if it is unknown. With an error, the broker cannot tell."""

    error: ErrorCode
    transactions: tuple[KnownTransaction | None, ...] = ()
    message: str = ""


CoordinatorRequest = WriteMarkersRequest | AddPartitionsRequest | FindTransactionsRequest | ShareRequest
CoordinatorResponse = WriteMarkersResponse | AddPartitionsResponse | FindTransactionsResponse | ShareResponse

_encoder = msgspec.msgpack.Encoder()
_asks: msgspec.msgpack.Decoder[tuple[int, CoordinatorRequest]] = msgspec.msgpack.Decoder(tuple[int, CoordinatorRequest])
_responses: msgspec.msgpack.Decoder[tuple[int, CoordinatorResponse]] = msgspec.msgpack.Decoder(
    tuple[int, CoordinatorResponse]
)


def encode(number: int, message: CoordinatorRequest | CoordinatorResponse) -> bytes:
    """Encode a message with its number as one WebSocket message."""
    return _encoder.encode((number, message))


def decode_request(data: bytes | bytearray) -> tuple[int, CoordinatorRequest]:
    """Decode a question. Raises msgspec.MsgspecError for any other bytes."""
    return _asks.decode(data)


def decode_response(data: bytes | bytearray) -> tuple[int, CoordinatorResponse]:
    """Decode an answer. Raises msgspec.MsgspecError for any other bytes."""
    return _responses.decode(data)
