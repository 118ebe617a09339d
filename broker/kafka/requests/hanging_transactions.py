"""The request WriteTxnMarkers, with which `kafka-transactions.sh abort` ends a hanging transaction (KIP-664).

Kafka's coordinators also send it. Those of this broker use their own streams.
"""

from typing import Any

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.hanging_transactions import AbortHangingRequest, AbortHangingResponse

from ..caller import KafkaClient
from ..codec.entities import KafkaMessage, ResponseFields
from ..codec.header import RequestHeader
from ..versions import ApiKey
from ..view import BrokerView


async def write_txn_markers(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: KafkaMessage
) -> ResponseFields:
    """Abort hanging transactions. Anything else is refused."""
    markers = []
    for marker in request.markers:
        topics = [
            {
                "name": topic.name,
                "partitions": [await _write(view, marker, topic.name, n) for n in topic.partition_indexes],
            }
            for topic in marker.topics
        ]
        markers.append({"producer_id": marker.producer_id, "topics": topics})
    return {"markers": markers}


async def _write(view: BrokerView, marker: KafkaMessage, topic: str, partition: int) -> dict[str, Any]:
    error = ErrorCode.NONE
    if marker.transaction_result:  # only the coordinator knows whether to commit
        error = ErrorCode.INVALID_REQUEST
    else:
        epochs = marker.producer_epoch, marker.coordinator_epoch
        asked = AbortHangingRequest(topic, partition, marker.producer_id, *epochs)
        try:
            await view.ask(asked, AbortHangingResponse, checked=True)
        except ApiError as refused:
            error = refused.error
    return {"partition_index": partition, "error_code": error}


MARKER_HANDLERS = {ApiKey.WRITE_TXN_MARKERS: write_txn_markers}
