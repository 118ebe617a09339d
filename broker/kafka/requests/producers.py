"""The requests InitProducerId and DescribeProducers."""

from ottla.broker.errors import ApiError
from ottla.log.model import TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.produce import InitProducerIdRequest, InitProducerIdResponse
from ottla.protocol.replicas import DescribeProducersRequest, DescribeProducersResponse, PartitionProducers
from ottla.protocol.transactions import InitTransactionsRequest

from ..caller import KafkaClient
from ..codec.entities import KafkaMessage, ResponseFields, field, milliseconds
from ..codec.header import RequestHeader
from ..produce import NO_TOPIC
from ..versions import ApiKey
from ..view import BrokerView
from .offsets import by_name
from .transactions import ask_coordinator


async def init_producer_id(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: KafkaMessage
) -> ResponseFields:
    """Answer InitProducerId with a new id and epoch 0.

    Producers without transactions raise the epoch of a known id themselves (KIP-360).
    """
    if request.transactional_id is not None:
        return await _take_over(view, header, request)
    try:
        given = await view.ask(InitProducerIdRequest(), InitProducerIdResponse)
    except ApiError as refused:
        return _identity(refused.error, -1, -1)
    return _identity(ErrorCode.NONE, given.producer_id, given.producer_epoch)


async def _take_over(view: BrokerView, header: RequestHeader, request: KafkaMessage) -> ResponseFields:
    """Give a transactional id to this producer."""
    known = (field(request, "producer_id", -1), field(request, "producer_epoch", -1))
    asked = InitTransactionsRequest(
        request.transactional_id,
        max(0, milliseconds(request.transaction_timeout)),
        *(number if number >= 0 else None for number in known),
    )
    given = await ask_coordinator(view, header, asked)
    if given.producer_id is None or given.producer_epoch is None:
        return _identity(given.error, -1, -1)
    return _identity(given.error, given.producer_id, given.producer_epoch)


def _identity(error: ErrorCode, producer_id: int, epoch: int) -> ResponseFields:
    return {"error_code": error, "producer_id": producer_id, "producer_epoch": epoch}


async def describe_producers(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: KafkaMessage
) -> ResponseFields:
    """Answer DescribeProducers (KIP-664)."""
    asked: list[tuple[TopicId, int]] = []
    for topic in request.topics:
        known = view.image.topics.get(topic.name)
        asked += ((NO_TOPIC if known is None else known.topic_id, number) for number in topic.partition_indexes)
    response = await view.ask(DescribeProducersRequest(tuple(asked)), DescribeProducersResponse)
    results = iter(response.partitions)
    return {
        "topics": [
            {"name": topic.name, "partitions": [_producers(next(results)) for _ in topic.partition_indexes]}
            for topic in request.topics
        ]
    }


def _producers(result: PartitionProducers) -> ResponseFields:
    return {
        "partition_index": result.partition,
        "error_code": by_name(result.error),
        "error_message": result.message or None,
        "active_producers": [
            {
                "producer_id": producer.producer_id,
                "producer_epoch": producer.producer_epoch,
                "last_sequence": producer.last_sequence,
                "last_timestamp": producer.last_timestamp_ms,
                "coordinator_epoch": producer.coordinator_epoch,
                "current_txn_start_offset": producer.open_from,
            }
            for producer in result.producers
        ],
    }


PRODUCER_HANDLERS = {ApiKey.INIT_PRODUCER_ID: init_producer_id, ApiKey.DESCRIBE_PRODUCERS: describe_producers}
