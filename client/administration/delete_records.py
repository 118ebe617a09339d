"""Sends DeleteRecords requests to the partition leaders, which raise the log start offsets."""

from collections.abc import Mapping

from ottla.log.model import BrokerId, TopicId
from ottla.protocol.dry_runs import ValidateDeleteRecordsRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.offsets import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsResult,
)
from ottla.protocol.requests import ErrorResponse

from ..cluster.connection import ConnectionLost
from ..cluster.metadata import Cluster
from ..consume.offsets import send_to_leaders
from ..errors import OttlaError, error_for
from .requests import ask_broker

RESPONSE_SLACK_S = 5.0
"""How long to wait for the response after the broker's own timeout for its followers."""

DeletionResults = dict[int, DeleteRecordsResult | OttlaError]


async def delete_records(
    cluster: Cluster,
    topic_id: TopicId,
    offsets: Mapping[int, int | None],
    *,
    timeout_s: float,
    validate_only: bool = False,
) -> DeletionResults:
    """Delete the records below these offsets; None means up to the end.

    Returns, by partition, the new log start offset, or an error after which the outcome is unknown. Repeating the call
    is harmless.
    """

    async def send(broker: BrokerId, numbers: list[int]) -> DeletionResults:
        targets = tuple(DeleteRecordsPartition(topic_id, number, offsets[number]) for number in numbers)
        kind = ValidateDeleteRecordsRequest if validate_only else DeleteRecordsRequest
        return await _send(cluster, broker, kind(int(timeout_s * 1000), targets))

    return await send_to_leaders(cluster, topic_id, offsets, send, timeout_s=timeout_s)


async def _send(cluster: Cluster, broker: BrokerId, request: DeleteRecordsRequest) -> DeletionResults:
    try:
        response = await ask_broker(cluster, broker, request, request.timeout_ms / 1000 + RESPONSE_SLACK_S)
    except ConnectionLost as lost:
        return {target.partition: lost for target in request.partitions}
    if isinstance(response, DeleteRecordsResponse):
        return {result.partition: _checked(result) for result in response.partitions}
    assert isinstance(response, ErrorResponse)
    return {
        target.partition: error_for(response.error, response.message, response.info) for target in request.partitions
    }


def _checked(result: DeleteRecordsResult) -> DeleteRecordsResult | OttlaError:
    if not result.error:
        return result
    error = error_for(result.error, result.message)
    # After a timeout the broker has already waited for its followers for the full time, so a retry is pointless.
    error.retriable = result.error.retriable and result.error is not ErrorCode.REQUEST_TIMED_OUT
    return error
