"""The requests of transactional producers (KIP-98). FindCoordinator and InitProducerId are beside those of others."""

import time
from datetime import UTC, datetime, timedelta
from typing import Any

from ottla.broker.errors import ApiError
from ottla.log.model import ProducerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.topic_patterns import BadPattern, matching
from ottla.protocol.transactions import (
    AddToTransactionRequest,
    EndTransactionRequest,
    ListedTransaction,
    ListTransactionsRequest,
    ListTransactionsResponse,
    TransactionRequest,
    TransactionResponse,
)

from ...txn.records import STATE_NAMES
from ...txn.table import RAISES_EPOCH
from ..caller import CloseConnection, KafkaClient
from ..codec.entities import KafkaMessage, ResponseFields, field
from ..codec.header import RequestHeader
from ..versions import ApiKey
from ..view import BrokerView

_FENCED_SINCE = {
    ApiKey.INIT_PRODUCER_ID: 4,
    ApiKey.ADD_PARTITIONS_TO_TXN: 2,
    ApiKey.ADD_OFFSETS_TO_TXN: 2,
    ApiKey.END_TXN: 2,
}
"""First version of each request whose clients know PRODUCER_FENCED. Older ones know INVALID_PRODUCER_EPOCH."""
RAISES_EPOCH_SINCE = 5
"""First version of EndTxn that raises the producer's epoch."""


async def ask_coordinator(view: BrokerView, header: RequestHeader, request: TransactionRequest) -> TransactionResponse:
    """Return the coordinator's response, with an error that this version's clients know."""
    try:
        response = await view.ask(request, TransactionResponse, checked=True)
    except ApiError as refused:
        response = TransactionResponse(refused.error, message=str(refused))
    if response.error is ErrorCode.PRODUCER_FENCED and header.version < _FENCED_SINCE[header.key]:
        response.error = ErrorCode.INVALID_PRODUCER_EPOCH
    return response


async def add_partitions_to_txn(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: KafkaMessage
) -> ResponseFields:
    """Answer AddPartitionsToTxn. If one partition does not exist, none is added."""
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
        asked = AddToTransactionRequest(
            request.v3_and_below_transactional_id,
            request.v3_and_below_producer_id,
            request.v3_and_below_producer_epoch,
            tuple(named),
        )
        error = (await ask_coordinator(view, header, asked)).error
        if not error:
            view.late_ends.added(asked.transactional_id, caller)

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
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: KafkaMessage
) -> ResponseFields:
    """Answer EndTxn. Since version 5, it raises the producer's epoch, and the answer has the new one (KIP-890)."""
    raises_epoch = header.version >= RAISES_EPOCH_SINCE
    if not raises_epoch and view.late_ends.is_late(request.transactional_id, caller):
        raise CloseConnection(
            f"an EndTxn of {request.transactional_id!r} came over an older connection than its transaction"
        )
    asked = EndTransactionRequest(
        request.transactional_id,
        request.producer_id,
        request.producer_epoch,
        commits=request.committed,
        version=RAISES_EPOCH if raises_epoch else 0,
    )
    answer = await ask_coordinator(view, header, asked)
    if not raises_epoch or answer.producer_id is None:
        return {"error_code": answer.error}
    return {"error_code": answer.error, "producer_id": answer.producer_id, "producer_epoch": answer.producer_epoch}


async def describe_transactions(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: KafkaMessage
) -> ResponseFields:
    """Answer DescribeTransactions for the ids that this broker coordinates (KIP-664)."""
    listed = await view.ask(ListTransactionsRequest(), ListTransactionsResponse)
    known = {each.transactional_id: each for each in listed.transactions}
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
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: KafkaMessage
) -> ResponseFields:
    """Answer ListTransactions for the ids that this broker coordinates (KIP-664, KIP-994)."""
    listed = await view.ask(ListTransactionsRequest(), ListTransactionsResponse)
    states, producers = set(request.state_filters), set(request.producer_id_filters)
    older_ms = field(request, "duration_filter", -1)
    pattern = field(request, "transactional_id_pattern")
    names = {each.transactional_id for each in listed.transactions}
    try:
        matched = set(matching(pattern, names)) if pattern else names
    except BadPattern as bad:
        raise ApiError(ErrorCode.INVALID_REGULAR_EXPRESSION, str(bad)) from bad
    now_ms = int(time.time() * 1000)
    found = [
        each
        for each in listed.transactions
        if (not states or each.state in states)
        and (not producers or each.producer_id in producers)
        and (older_ms < 0 or (each.started_ms is not None and now_ms - each.started_ms > older_ms))
        and each.transactional_id in matched
    ]
    return {
        "error_code": listed.error,
        "unknown_state_filters": sorted(states.difference(STATE_NAMES.values())),
        "transaction_states": [
            {
                "transactional_id": each.transactional_id,
                "producer_id": each.producer_id,
                "transaction_state": each.state,
            }
            for each in found
        ],
    }


HANDLERS = {
    ApiKey.ADD_PARTITIONS_TO_TXN: add_partitions_to_txn,
    ApiKey.END_TXN: end_txn,
    ApiKey.DESCRIBE_TRANSACTIONS: describe_transactions,
    ApiKey.LIST_TRANSACTIONS: list_transactions,
}
