"""Handles the transaction requests of clients and other brokers."""

from collections.abc import Sequence

from msgspec.structs import replace

from ottla.common.cluster_clock import expiry_ms
from ottla.common.scheduling import in_turns, map_in_turns
from ottla.log.model import BrokerId, Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import Coordinator
from ottla.protocol.transactions import (
    AbortHangingResponse,
    AddToTransactionRequest,
    EndTransactionRequest,
    HangingRequest,
    HangingResponse,
    ListedTransaction,
    ListHangingRequest,
    ListHangingResponse,
    ListTransactionsResponse,
    TransactionRequest,
    TransactionResponse,
)

from ..coordinator.group.coordinator import GroupCoordinator
from ..coordinator.group.decision import INTERNAL_TOPIC, leaderless
from ..coordinator.transaction.coordinator import TransactionCoordinator, find_transactions
from ..coordinator.transaction.hanging import HangingTransactions, awaits_uploaded_outcome
from ..coordinator.transaction.kept_partitions import KeptPartitions
from ..coordinator.transaction.markers import write_markers
from ..coordinator.transaction.records import STATE_NAMES, TransactionMetadata, TransactionState
from ..errors import ApiError
from ..peers.coordinator_messages import (
    AddPartitionsRequest,
    AddPartitionsResponse,
    CoordinatorResponse,
    FindTransactionsRequest,
    PartitionMarker,
    TransactionPeerRequest,
    WriteMarkersRequest,
    WriteMarkersResponse,
)
from ..peers.node_streams import SendToBroker, send_or_refuse
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager

DRAIN_GRACE_S = 1.5
"""A draining primary begins transactions for this long, until consumers have noticed and finished their records."""


class TransactionsApi:
    """Handles requests to transaction coordinators. ``send`` sends a request to another broker, and raises LinkLost."""

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        coordinator: TransactionCoordinator,
        groups: GroupCoordinator,
        send: SendToBroker,
        commit_timeout_s: float,
    ) -> None:
        self._manager = manager
        self._coordinator = coordinator
        self._groups = groups
        self._send = send
        self._commit_timeout_s = commit_timeout_s
        self._draining = (-1, 0.0)  # the version of the Site, and the time of the first request in it
        self.kept = KeptPartitions(manager, self._add)
        self.hanging = HangingTransactions(manager, coordinator, send, self._append, commit_timeout_s)

    async def handle(self, request: TransactionRequest) -> TransactionResponse:
        """Handle a client's request. Errors are part of the response."""
        is_keeping = isinstance(request, EndTransactionRequest) and request.keeps_partitions
        if is_keeping and not self._manager.image.site.admits_work:
            request = replace(request, keeps_partitions=False)
        return self._refusal_by_role(request) or await self._coordinator.handle(request)

    def _refusal_by_role(self, request: TransactionRequest) -> TransactionResponse | None:
        """Refuse to begin a transaction in a switch, and to commit one that a failover has lost."""
        site = self._manager.image.site
        if site.admits_work:
            return None
        if site.switch == "draining":
            now_s = self._coordinator.clock.monotonic()
            if self._draining[0] != site.version:
                self._draining = site.version, now_s
            if now_s < self._draining[1] + DRAIN_GRACE_S:
                return None
        is_open = self.open_epoch(request.transactional_id) is not None
        begins = isinstance(request, AddToTransactionRequest) and not is_open
        is_lost = site.has_successor and site.failover_term == site.term
        if begins or (is_lost and isinstance(request, EndTransactionRequest) and request.commits):
            return TransactionResponse(
                ErrorCode.COORDINATOR_NOT_AVAILABLE, message=site.refusal, info=site.refusal_info
            )
        return None

    async def list(self) -> ListTransactionsResponse:
        """Return the transactional ids that this broker coordinates, except for expired ones."""
        shards = self._coordinator.shards()
        states = [shard.state for shard in shards if shard.loaded]
        known: dict[str, TransactionMetadata] = {}
        names: Sequence[str] = []
        now_ms = expiry_ms(self._manager.clock)
        async for (state,) in in_turns(states, 1):
            live = [name for name in state.transactions if not state.is_expired(name, now_ms)]
            known.update(state.transactions)
            names = sorted([*names, *live])  # quick for the part that is sorted already
        found = await map_in_turns(lambda name: _listed(name, known[name]), names)
        error = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS if len(states) < len(shards) else ErrorCode.NONE
        return ListTransactionsResponse(error, tuple(found), leaderless(self._manager.image, "__transaction_state"))

    def open_epoch(self, transactional_id: str) -> int | None:
        """Return the producer epoch of this id's open transaction, or None if this broker coordinates none."""
        known = (it.state.transactions.get(transactional_id) for it in self._coordinator.shards() if it.loaded)
        return next((it.epoch for it in known if it and it.state is TransactionState.ONGOING), None)

    async def handle_hanging(self, request: HangingRequest) -> HangingResponse:
        """List or abort hanging transactions. Raises ApiError."""
        if isinstance(request, ListHangingRequest):
            return ListHangingResponse(tuple(await self.hanging.find()))
        return AbortHangingResponse(await self.hanging.abort(request))

    async def handle_broker_request(self, request: TransactionPeerRequest) -> CoordinatorResponse:
        """Handle a request about transactions from another broker, or from this one."""
        if isinstance(request, WriteMarkersRequest):
            errors = await write_markers(self._manager, request.markers, self._append_decided, self._commit_timeout_s)
            return WriteMarkersResponse(tuple(errors))
        if isinstance(request, FindTransactionsRequest):
            return await find_transactions(self._coordinator, request)
        return AddPartitionsResponse(
            self._refusal_by_role(request.request) or await self._coordinator.handle(request.request)
        )

    def _append_decided(self, replica: Replica, requested: PartitionMarker) -> Offset:
        """Append a coordinator's marker. The coordinator repeats it after a refusal."""
        if awaits_uploaded_outcome(replica, requested.marker.producer_id):
            raise ApiError(ErrorCode.CONCURRENT_TRANSACTIONS, f"{replica.name} first ends an earlier transaction")
        return self._append(replica, requested)

    def _append(self, replica: Replica, requested: PartitionMarker) -> Offset:
        """Append a marker, and return the log end offset. For `__consumer_offsets` the group coordinator does it."""
        log = self._groups.context_at(requested.partition) if requested.topic == INTERNAL_TOPIC else replica
        marker = requested.marker
        if not requested.kept_for:
            return log.append_marker(marker, raises_epoch=requested.raises_epoch)
        replica.require_leader()
        if replica.log.is_in_transaction(marker.producer_id, marker.producer_epoch):
            return replica.log.log_end_offset  # a retry: the next transaction has begun behind this marker
        markers = replica.log.markers_of(marker.producer_id)
        end = log.append_marker(marker, raises_epoch=requested.raises_epoch)
        if replica.log.markers_of(marker.producer_id) > markers:
            self.kept.note_marker(replica, requested)
        return end

    async def find(self, transactional_id: str) -> Coordinator:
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
        """Ask the coordinator to add a partition that this broker leads to a transaction. Raises ApiError."""
        if self.kept.use(request):
            return TransactionResponse(ErrorCode.NONE, request.producer_id, request.producer_epoch)
        return await self._add(request)

    async def _add(self, request: AddToTransactionRequest) -> TransactionResponse:
        leader = await self._leader(request.transactional_id)
        response = await send_or_refuse(
            self._send, leader, AddPartitionsRequest(request), ErrorCode.COORDINATOR_NOT_AVAILABLE
        )
        if not isinstance(response, AddPartitionsResponse):
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"the coordinator responded with {response}"[:300])
        return response.response

    async def _leader(self, transactional_id: str) -> BrokerId:
        topic = await self._coordinator.require_topic()
        leader = self._coordinator.partition_for(transactional_id, topic).leader
        if leader is None:
            raise ApiError(
                ErrorCode.COORDINATOR_NOT_AVAILABLE, "the partition that stores this transactional id has no leader"
            )
        return leader


def _listed(name: str, transaction: TransactionMetadata) -> ListedTransaction:
    partitions = () if transaction.state is TransactionState.COMPLETE_COMMIT else sorted(transaction.partitions)
    return ListedTransaction(
        transactional_id=name,
        state=STATE_NAMES[transaction.state],
        producer_id=transaction.producer_id,
        producer_epoch=transaction.epoch,
        timeout_ms=transaction.timeout_ms,
        started_ms=transaction.started_ms if transaction.started_ms >= 0 else None,
        updated_ms=transaction.updated_ms,
        partitions=tuple((each.topic, each.partition) for each in partitions),
    )
