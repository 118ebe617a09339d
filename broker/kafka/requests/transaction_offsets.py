"""The requests with which a producer commits a group's offsets in its transaction (KIP-98, KIP-447)."""

from functools import partial

from ottla.protocol.committed_offsets import OffsetCommitRequest, TransactionOf
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import FindCoordinatorRequest, FindCoordinatorResponse
from ottla.protocol.transactions import AddToTransactionRequest

from ...coordinator.placement import partition_of
from ...group.internal_topic import INTERNAL_TOPIC
from ..caller import KafkaClient
from ..codec.entities import KafkaMessage, ResponseFields, field
from ..codec.header import RequestHeader
from ..versions import JOINS_SINCE, ApiKey
from ..view import BrokerView
from .commits import commit_all
from .transactions import ask_coordinator

LOADING_SINCE = 2
"""First version of TxnOffsetCommit whose clients know COORDINATOR_LOAD_IN_PROGRESS."""
ABORTABLE_SINCE = 4
"""First version of TxnOffsetCommit whose clients know TRANSACTION_ABORTABLE."""


async def add_offsets_to_txn(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: KafkaMessage
) -> ResponseFields:
    """Answer AddOffsetsToTxn: add the partition that stores the group's offsets to the transaction."""
    find = FindCoordinatorRequest((request.group_id,))  # creates the internal topic if needed
    [found] = (await view.ask(find, FindCoordinatorResponse, checked=True)).coordinators
    if found.error is not ErrorCode.NONE:
        return {"error_code": found.error}
    partition = partition_of(request.group_id, len(view.image.topics[INTERNAL_TOPIC].partitions))
    asked = AddToTransactionRequest(
        request.transactional_id, request.producer_id, request.producer_epoch, ((INTERNAL_TOPIC, partition),)
    )
    error = (await ask_coordinator(view, header, asked)).error
    if not error:
        view.late_ends.added(asked.transactional_id, caller)
    return {"error_code": error}


async def txn_offset_commit(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: KafkaMessage
) -> ResponseFields:
    """Answer TxnOffsetCommit. Before version 3, producers do not name their group's member."""
    generation = field(request, "generation_id", -1)
    commit = OffsetCommitRequest(
        group_id=request.group_id,
        generation_id_or_member_epoch=None if generation < 0 else generation,
        member_id=field(request, "member_id", ""),
        partitions=(),
        group_instance_id=field(request, "group_instance_id"),
        transaction=TransactionOf(
            request.transactional_id,
            request.producer_id,
            request.producer_epoch,
            begins=header.version >= JOINS_SINCE[header.key],
        ),
    )
    return await commit_all(view, request.topics, commit, partial(_known, version=header.version))


def _known(error: ErrorCode, version: int) -> ErrorCode:
    """Return an error with which the client does what is right. It does not know those of consumer groups."""
    if error in (ErrorCode.STALE_MEMBER_EPOCH, ErrorCode.GROUP_ID_NOT_FOUND):
        return ErrorCode.ILLEGAL_GENERATION
    if error is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS and version < LOADING_SINCE:
        return ErrorCode.COORDINATOR_NOT_AVAILABLE
    if error is ErrorCode.TRANSACTION_ABORTABLE and version < ABORTABLE_SINCE:
        return ErrorCode.INVALID_TXN_STATE
    return error


TXN_HANDLERS = {ApiKey.ADD_OFFSETS_TO_TXN: add_offsets_to_txn, ApiKey.TXN_OFFSET_COMMIT: txn_offset_commit}
