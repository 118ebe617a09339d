"""Requests about transactions, of clients and of other brokers."""

from collections.abc import Awaitable, Callable

from ottla.broker.errors import ApiError
from ottla.log.model import BrokerId, Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.features import TRANSACTIONS_LEVEL
from ottla.protocol.group_admin import Coordinator
from ottla.protocol.hanging_transactions import (
    AbortHangingResponse,
    HangingRequest,
    HangingResponse,
    ListHangingRequest,
    ListHangingResponse,
)
from ottla.protocol.transactions import (
    AddToTransactionRequest,
    ListedTransaction,
    ListTransactionsResponse,
    TransactionRequest,
    TransactionResponse,
)
from ottla.raft.metadata.levels import level_to_use

from ..control.controller_channel import LinkLost
from ..control.queue_messages import FindEndResponse, ShareRequest, ShareResponse
from ..control.transaction_messages import (
    AddPartitionsRequest,
    AddPartitionsResponse,
    CoordinatorRequest,
    CoordinatorResponse,
    FindTransactionsRequest,
    PartitionMarker,
    WriteMarkersRequest,
    WriteMarkersResponse,
)
from ..group.coordinator import GroupCoordinator
from ..group.internal_topic import INTERNAL_TOPIC, leaderless
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from ..txn.coordinator import TransactionCoordinator
from ..txn.hanging import HangingTransactions
from ..txn.known_transactions import find_transactions
from ..txn.marker_writer import write_markers
from ..txn.records import STATE_NAMES, TransactionMetadata


class TransactionsApi:
    """Answers requests to transaction coordinators. ``ask`` asks another broker, and raises LinkLost."""

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        coordinator: TransactionCoordinator,
        groups: GroupCoordinator,
        ask: Callable[[BrokerId, CoordinatorRequest], Awaitable[CoordinatorResponse]],
        commit_timeout_s: float,
    ) -> None:
        self._manager = manager
        self._coordinator = coordinator
        self._groups = groups
        self._ask = ask
        self._commit_timeout_s = commit_timeout_s
        self.answer_about_queues: Callable[[ShareRequest], Awaitable[ShareResponse]] = _not_yet
        self.hanging = HangingTransactions(manager, coordinator, ask, self._append, commit_timeout_s)

    async def answer(self, request: TransactionRequest) -> TransactionResponse:
        """Answer a client. Errors are part of the response."""
        try:
            self._check_level()
        except ApiError as refused:
            return TransactionResponse(refused.error, message=str(refused))
        return await self._coordinator.answer(request)

    def list(self) -> ListTransactionsResponse:
        """Return the transactional ids that this broker coordinates."""
        shards = self._coordinator.shards()
        loading = any(not shard.loaded for shard in shards)
        found = [
            _listed(name, transaction)
            for shard in shards
            if shard.loaded
            for name, transaction in shard.state.transactions.items()
        ]
        error = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS if loading else ErrorCode.NONE
        return ListTransactionsResponse(
            error,
            tuple(sorted(found, key=lambda listed: listed.transactional_id)),
            leaderless(self._manager.image, "__transaction_state"),
        )

    async def answer_hanging(self, request: HangingRequest) -> HangingResponse:
        """List or abort hanging transactions. Raises ApiError."""
        if isinstance(request, ListHangingRequest):
            return ListHangingResponse(tuple(await self.hanging.find()) if self.are_possible else ())
        self._check_level()
        return AbortHangingResponse(await self.hanging.abort(request))

    async def answer_broker(self, question: CoordinatorRequest) -> CoordinatorResponse:
        """Answer another broker, or this one."""
        if isinstance(question, ShareRequest):
            return await self.answer_about_queues(question)
        if isinstance(question, WriteMarkersRequest):
            errors = await write_markers(self._manager, question.markers, self._append, self._commit_timeout_s)
            return WriteMarkersResponse(tuple(errors))
        if isinstance(question, FindTransactionsRequest):
            return await find_transactions(self._coordinator, question)
        return AddPartitionsResponse(await self._coordinator.answer(question.request))

    def _append(self, replica: Replica, asked: PartitionMarker) -> Offset:
        """Append a marker. The state of groups must follow it in the same step."""
        log = self._groups.hosted_at(asked.partition) if asked.topic == INTERNAL_TOPIC else replica
        return log.append_marker(asked.marker, raises_epoch=asked.raises_epoch)

    async def find(self, transactional_id: str) -> Coordinator:
        """Return the coordinator of a transactional id."""
        if not transactional_id:
            return Coordinator("", ErrorCode.INVALID_REQUEST, message="the transactional id is empty")
        try:
            broker = self._manager.image.brokers.get(await self._leader(transactional_id))
        except ApiError as refused:
            return Coordinator(transactional_id, refused.error, message=str(refused))
        if broker is None:
            return Coordinator(transactional_id, ErrorCode.COORDINATOR_NOT_AVAILABLE, message="the coordinator is gone")
        return Coordinator(transactional_id, ErrorCode.NONE, broker.broker_id, broker.host, broker.port)

    async def join(self, request: AddToTransactionRequest) -> TransactionResponse:
        """Ask the coordinator about a transaction, for a partition that this broker leads. Raises ApiError."""
        leader = await self._leader(request.transactional_id)
        try:
            answer = await self._ask(leader, AddPartitionsRequest(request))
        except LinkLost as lost:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, str(lost)) from lost
        if not isinstance(answer, AddPartitionsResponse):
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"the coordinator answered {answer}"[:300])
        return answer.response

    async def _leader(self, transactional_id: str) -> BrokerId:
        self._check_level()
        topic = await self._coordinator.require_topic()
        leader = self._coordinator.place_of(transactional_id, topic).leader
        if leader is None:
            raise ApiError(
                ErrorCode.COORDINATOR_NOT_AVAILABLE, "the partition that stores this transactional id has no leader"
            )
        return leader

    @property
    def are_possible(self) -> bool:
        """True if all nodes of the cluster are new enough for transactions."""
        return level_to_use(self._manager.image) >= TRANSACTIONS_LEVEL

    def _check_level(self) -> None:
        if not self.are_possible:
            raise ApiError(
                ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
                f"transactions need level {TRANSACTIONS_LEVEL} of the cluster: ottla upgrade finalize",
            )


async def _not_yet(question: ShareRequest) -> ShareResponse:
    """Answer before the node's queues are there."""
    return FindEndResponse(ErrorCode.COORDINATOR_NOT_AVAILABLE, None, "this node is starting")


def _listed(name: str, transaction: TransactionMetadata) -> ListedTransaction:
    return ListedTransaction(
        transactional_id=name,
        state=STATE_NAMES[transaction.state],
        producer_id=transaction.producer_id,
        producer_epoch=transaction.epoch,
        timeout_ms=transaction.timeout_ms,
        started_ms=transaction.started_ms if transaction.started_ms >= 0 else None,
        updated_ms=transaction.updated_ms,
        partitions=tuple((each.topic, each.partition) for each in sorted(transaction.partitions)),
    )
