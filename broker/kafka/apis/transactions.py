"""The requests InitProducerId, AddPartitionsToTxn and EndTxn of transactional producers (KIP-98).

Also those of administrators (KIP-664): DescribeTransactions, ListTransactions, DescribeProducers and WriteTxnMarkers.
offset_commit.py handles the requests for offsets in transactions.
"""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

from ottla.common.scheduling import in_turns, map_in_turns
from ottla.log.model import ProducerId, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.produce import InitProducerIdRequest, InitProducerIdResponse
from ottla.protocol.replicas import (
    ActiveProducer,
    DescribeProducersRequest,
    DescribeProducersResponse,
    PartitionProducers,
)
from ottla.protocol.topic_patterns import BadPattern, check_pattern, matching
from ottla.protocol.transactions import (
    AbortHangingRequest,
    AbortHangingResponse,
    AddToTransactionRequest,
    EndTransactionRequest,
    InitTransactionsRequest,
    ListedTransaction,
    ListTransactionsRequest,
    ListTransactionsResponse,
    TransactionRequest,
    TransactionResponse,
)

from ...coordinator.transaction.records import STATE_NAMES
from ...coordinator.transaction.shard import RAISES_EPOCH
from ...errors import ApiError
from ..codec.frames import RequestHeader
from ..codec.messages import ResponseFields, field, milliseconds
from ..request_context import BrokerView, CloseConnection, KafkaClient, call_checked
from ..versions import ApiKey
from .list_offsets import by_name
from .produce import NO_TOPIC

if TYPE_CHECKING:
    from ..codec import requests, responses

_FENCED_SINCE = {
    ApiKey.INIT_PRODUCER_ID: 4,
    ApiKey.ADD_PARTITIONS_TO_TXN: 2,
    ApiKey.ADD_OFFSETS_TO_TXN: 2,
    ApiKey.END_TXN: 2,
}
"""First version of each request whose clients know PRODUCER_FENCED. Older ones know INVALID_PRODUCER_EPOCH."""
RAISES_EPOCH_SINCE = 5
"""First version of EndTxn that raises the producer's epoch."""


async def call_coordinator(view: BrokerView, header: RequestHeader, request: TransactionRequest) -> TransactionResponse:
    """Send a request to the transaction coordinator. Old clients get PRODUCER_FENCED as INVALID_PRODUCER_EPOCH."""
    response = await call_checked(view, request, TransactionResponse)
    if response.error is ErrorCode.PRODUCER_FENCED and header.version < _FENCED_SINCE[header.key]:
        response.error = ErrorCode.INVALID_PRODUCER_EPOCH
    return response


async def add_partitions_to_txn(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.AddPartitionsToTxn
) -> responses.AddPartitionsToTxn:
    """Handle AddPartitionsToTxn. If one partition does not exist, none is added."""
    topics = request.v3_and_below_topics
    image = view.image
    named = [(topic.name, number) for topic in topics for number in topic.partitions]
    missing = {
        (name, number)
        for name, number in named
        if (known := image.topics.get(name)) is None or not 0 <= number < len(known.partitions)
    }
    error = ErrorCode.OPERATION_NOT_ATTEMPTED
    if not missing:
        internal_request = AddToTransactionRequest(
            request.v3_and_below_transactional_id,
            ProducerId(request.v3_and_below_producer_id),
            request.v3_and_below_producer_epoch,
            tuple(named),
        )
        error = (await call_coordinator(view, header, internal_request)).error
        if not error:
            view.end_txn_fence.added(internal_request.transactional_id, caller)

    def result(name: str, number: int) -> ResponseFields:
        unknown = (name, number) in missing
        code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if unknown else error
        return {"partition_index": number, "partition_error_code": code}

    return {
        "results_by_topic_v3_and_below": [
            {"name": topic.name, "results_by_partition": [result(topic.name, number) for number in topic.partitions]}
            for topic in topics
        ]
    }


async def end_txn(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.EndTxn
) -> responses.EndTxn:
    """Handle EndTxn. Since version 5, it bumps the producer's epoch, and the response has the new one (KIP-890)."""
    raises_epoch = header.version >= RAISES_EPOCH_SINCE
    if not raises_epoch and view.end_txn_fence.is_late(request.transactional_id, caller):
        raise CloseConnection(
            f"an EndTxn of {request.transactional_id!r} came over an older connection than its transaction"
        )
    internal_request = EndTransactionRequest(
        request.transactional_id,
        ProducerId(request.producer_id),
        request.producer_epoch,
        commits=request.committed,
        version=RAISES_EPOCH if raises_epoch else 0,
    )
    response = await call_coordinator(view, header, internal_request)
    if not raises_epoch or response.producer_id is None or response.producer_epoch is None:
        return {"error_code": response.error}
    return {
        "error_code": response.error,
        "producer_id": response.producer_id,
        "producer_epoch": response.producer_epoch,
    }


async def describe_transactions(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DescribeTransactions
) -> responses.DescribeTransactions:
    """Handle DescribeTransactions for the ids that this broker coordinates (KIP-664)."""
    listed = await view.call(ListTransactionsRequest(), ListTransactionsResponse)
    wanted = set(request.transactional_ids)
    known = {each.transactional_id: each for each in listed.transactions if each.transactional_id in wanted}
    described = []
    for name in request.transactional_ids:
        if (found := known.get(name)) is not None:
            described.append(_described(found))
            continue
        coordinator = await view.api.transactions.find(name)
        error = listed.error or coordinator.error
        if not error:
            here = coordinator.node_id == view.local
            error = ErrorCode.TRANSACTIONAL_ID_NOT_FOUND if here else ErrorCode.NOT_COORDINATOR
        nothing = ListedTransaction(name, "", ProducerId(-1), -1, 0, None, -1, ())
        described.append({**_described(nothing), "error_code": error})
    return {"transaction_states": described}


def _described(found: ListedTransaction) -> dict[str, Any]:
    topics: dict[str, list[int]] = {}
    for topic, partition in found.partitions:
        topics.setdefault(topic, []).append(partition)
    started_ms = found.started_ms
    return {
        "error_code": ErrorCode.NONE,
        "transactional_id": found.transactional_id,
        "transaction_state": found.state,
        "transaction_timeout": timedelta(milliseconds=found.timeout_ms),
        "transaction_start_time": None if started_ms is None else datetime.fromtimestamp(started_ms / 1000, UTC),
        "producer_id": found.producer_id,
        "producer_epoch": found.producer_epoch,
        "topics": [{"topic": topic, "partitions": partitions} for topic, partitions in topics.items()],
    }


async def list_transactions(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.ListTransactions
) -> responses.ListTransactions:
    """Handle ListTransactions for the ids that this broker coordinates (KIP-664, KIP-994)."""
    listed = await view.call(ListTransactionsRequest(), ListTransactionsResponse)
    states, producers = set(request.state_filters), set(map(ProducerId, request.producer_id_filters))
    older_ms = field(request, "duration_filter", -1)
    pattern = field(request, "transactional_id_pattern")
    now_ms = int(time.time() * 1000)
    try:
        if pattern:
            check_pattern(pattern)
    except BadPattern as bad:
        raise ApiError(ErrorCode.INVALID_REGULAR_EXPRESSION, str(bad)) from bad
    selected: list[ResponseFields] = []
    async for some in in_turns(listed.transactions):
        names = [each.transactional_id for each in some]
        matched = set(matching(pattern, names) if pattern else names)
        selected += (
            {
                "transactional_id": each.transactional_id,
                "producer_id": each.producer_id,
                "transaction_state": each.state,
            }
            for each in some
            if (not states or each.state in states)
            and (not producers or each.producer_id in producers)
            and (older_ms < 0 or (each.started_ms is not None and now_ms - each.started_ms > older_ms))
            and each.transactional_id in matched
        )
    return {
        "error_code": listed.error,
        "unknown_state_filters": sorted(states.difference(STATE_NAMES.values())),
        "transaction_states": selected,
    }


# --- producers --------------------------------------------------------------------------------------------------------
# The requests InitProducerId and DescribeProducers.


async def init_producer_id(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.InitProducerId
) -> responses.InitProducerId:
    """Handle InitProducerId. A producer without a transactional id always gets a new producer id, with epoch 0.

    Such producers bump their epoch themselves (KIP-360).
    """
    if request.transactional_id is not None:
        return await _init_transactional(view, header, request.transactional_id, request)
    try:
        given = await view.call(InitProducerIdRequest(), InitProducerIdResponse)
    except ApiError as refused:
        return _identity(refused.error, -1, -1)
    return _identity(ErrorCode.NONE, given.producer_id, given.producer_epoch)


async def _init_transactional(
    view: BrokerView, header: RequestHeader, transactional_id: str, request: requests.InitProducerId
) -> responses.InitProducerId:
    known = (field(request, "producer_id", -1), field(request, "producer_epoch", -1))
    internal_request = InitTransactionsRequest(
        transactional_id,
        max(0, milliseconds(request.transaction_timeout)),
        *(number if number >= 0 else None for number in known),
    )
    given = await call_coordinator(view, header, internal_request)
    if given.producer_id is None or given.producer_epoch is None:
        return _identity(given.error, -1, -1)
    return _identity(given.error, given.producer_id, given.producer_epoch)


def _identity(error: ErrorCode, producer_id: int, epoch: int) -> responses.InitProducerId:
    return {"error_code": error, "producer_id": producer_id, "producer_epoch": epoch}


async def describe_producers(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DescribeProducers
) -> responses.DescribeProducers:
    """Handle DescribeProducers (KIP-664)."""
    partitions: list[tuple[TopicId, int]] = []
    for topic in request.topics:
        topic_id = view.topic_id(topic.name) or NO_TOPIC
        partitions += ((topic_id, number) for number in topic.partition_indexes)
    response = await view.call(DescribeProducersRequest(tuple(partitions)), DescribeProducersResponse)
    results = iter(response.partitions)
    return {
        "topics": [
            {"name": topic.name, "partitions": [await _producers(next(results)) for _ in topic.partition_indexes]}
            for topic in request.topics
        ]
    }


async def _producers(result: PartitionProducers) -> ResponseFields:
    return {
        "partition_index": result.partition,
        "error_code": by_name(result.error),
        "error_message": result.message or None,
        "active_producers": await map_in_turns(_active_producer, result.producers),
    }


def _active_producer(producer: ActiveProducer) -> ResponseFields:
    return {
        "producer_id": producer.producer_id,
        "producer_epoch": producer.producer_epoch,
        "last_sequence": producer.last_sequence,
        "last_timestamp": producer.last_timestamp_ms,
        "coordinator_epoch": producer.coordinator_epoch,
        "current_txn_start_offset": producer.open_from,
    }


# --- hanging transactions ---------------------------------------------------------------------------------------------
# The request WriteTxnMarkers, with which `kafka-transactions.sh abort` ends a hanging transaction (KIP-664).
#
# Kafka's coordinators also send it. Those of this broker use their own streams.


async def write_txn_markers(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.WriteTxnMarkers
) -> responses.WriteTxnMarkers:
    """Handle WriteTxnMarkers: abort hanging transactions. A commit marker is refused."""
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


async def _write(view: BrokerView, marker: requests.WritableTxnMarker, topic: str, partition: int) -> dict[str, Any]:
    error = ErrorCode.NONE
    if marker.transaction_result:  # only the coordinator knows whether to commit
        error = ErrorCode.INVALID_REQUEST
    else:
        epochs = marker.producer_epoch, marker.coordinator_epoch
        internal_request = AbortHangingRequest(topic, partition, marker.producer_id, *epochs)
        try:
            await view.call(internal_request, AbortHangingResponse, checked=True)
        except ApiError as refused:
            error = refused.error
    return {"partition_index": partition, "error_code": error}
