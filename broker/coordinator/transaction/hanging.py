"""Finds and aborts hanging transactions: open in a partition that this broker leads, but unknown to all coordinators.

A coordinator adds a partition to a transaction before the partition gets its first record, and forgets the transaction
only after the partition has committed the marker. This broker queries all coordinators. If none knows a transaction
that is open in the partition both before and after the query, that transaction will never end.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import NamedTuple

import structlog

from ottla.common.scheduling import in_turns
from ottla.log.batch.markers import Marker
from ottla.log.errors import LogError, RemotePartLost
from ottla.log.model import BrokerId, LeaderEpoch, Offset, ProducerId, TopicIdPartition
from ottla.log.partition.producer_state import OpenTransaction
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import AbortHangingRequest, HangingTransaction

from ...errors import ApiError
from ...peers.coordinator_messages import (
    FIND_MAX,
    FindTransactionsRequest,
    FindTransactionsResponse,
    KnownTransaction,
    OpenInPartition,
    PartitionMarker,
)
from ...peers.node_streams import SendToBroker, send_or_refuse
from ...replication.replica import Replica
from ...replication.replica_manager import ReplicaManager
from .coordinator import TransactionCoordinator
from .markers import AppendMarker, write_markers

log = structlog.get_logger(__name__)


class OpenPartitionTransaction(NamedTuple):
    """An open transaction of a partition that this broker leads."""

    replica: Replica
    leader_epoch: LeaderEpoch
    transaction: OpenTransaction

    @property
    def is_unchanged(self) -> bool:
        """Return whether the transaction is still open in the same leader epoch, and has got no further records.

        Further records may be of the next transaction, which Kafka clients can begin with the same producer epoch.
        """
        replica = self.replica
        leads = replica.leader is not None and replica.leader_epoch == self.leader_epoch
        return leads and self.transaction in replica.log.open_transactions()

    @property
    def described(self) -> HangingTransaction:
        producer_id, epoch, _, first_offset, _ = self.transaction
        return HangingTransaction(*self.replica.name, producer_id, epoch, first_offset)


def open_in(replica: Replica) -> list[OpenPartitionTransaction]:
    """Return the open transactions of a partition, oldest first."""
    return [OpenPartitionTransaction(replica, replica.leader_epoch, each) for each in replica.log.open_transactions()]


def _is_uploaded(replica: Replica, transaction: OpenTransaction) -> bool:
    remote = replica.log.remote
    return remote is not None and transaction.first_offset < remote.pointer.end_offset


def awaits_uploaded_outcome(replica: Replica, producer_id: ProducerId) -> bool:
    """Return whether the producer's open transaction has uploaded records, so that its marker must have been lost.

    Until the monitor has written that marker again, a batch or marker of the producer's next transaction would give
    these records another outcome on the disks than in the store.
    """
    own = replica.log
    if own.remote is None or own.last_stable_offset(replica.high_watermark) >= own.remote.pointer.end_offset:
        return False
    is_own = (each.producer_id == producer_id and _is_uploaded(replica, each) for each in own.open_transactions())
    return not own.config.mirror_writer and any(is_own)


async def uploaded_outcome(hanging: OpenPartitionTransaction) -> bool | None:
    """Return whether the remote store serves the transaction as committed, or None if it cannot tell. Raises ApiError.

    Records are uploaded only when their transaction has ended, and a part never changes. So its footer still has the
    outcome when an unclean election has lost the marker.
    """
    replica, _, transaction = hanging
    remote = replica.log.remote
    if remote is None or transaction.first_offset >= (end := remote.pointer.end_offset):
        return None
    try:
        aborted = await replica.loader.read(remote.aborted_transactions, Offset(end - 1), end)
    except RemotePartLost:  # the outcome is lost with it
        return None
    except LogError as error:
        raise ApiError(ErrorCode.named(error.code), str(error)) from error
    return not any(each.producer_id == transaction.producer_id and each.last_offset >= end for each in aborted)


class HangingTransactions:
    """Finds and ends hanging transactions in the partitions that this broker leads. ``send`` may raise LinkLost."""

    def __init__(
        self,
        manager: ReplicaManager,
        coordinator: TransactionCoordinator,
        send: SendToBroker,
        append: AppendMarker,
        commit_timeout_s: float,
    ) -> None:
        self._manager = manager
        self._coordinator = coordinator
        self._send = send
        self._append = append
        self._commit_timeout_s = commit_timeout_s

    async def find(self) -> list[HangingTransaction]:
        """Return all hanging transactions. Raises ApiError if not every coordinator responds."""
        found = [each for replica in self._manager.led for each in open_in(replica)]
        known = await self.known(found)
        hanging = [each for each, name in zip(found, known, strict=True) if name is None and each.is_unchanged]
        return [each.described for each in hanging]

    async def abort(self, request: AbortHangingRequest) -> HangingTransaction:
        """Abort one hanging transaction, and return it. Raises ApiError."""
        found = self._require(request)
        [known] = await self.known([found])
        if known is not None:
            raise ApiError(
                ErrorCode.INVALID_TXN_STATE,
                f"the coordinator of the transactional id {known.transactional_id} knows the transaction, and "
                + ("has committed it" if known.is_committed else "will end it"),
            )
        if await uploaded_outcome(found):
            raise ApiError(ErrorCode.INVALID_TXN_STATE, "the remote store has the transaction's records as committed")
        if not request.validate_only:
            await self.end(found, commits=False, coordinator_epoch=request.coordinator_epoch)
        return found.described

    def _require(self, request: AbortHangingRequest) -> OpenPartitionTransaction:
        topic = self._manager.image.topics.get(request.topic)
        if topic is None or request.partition >= len(topic.partitions):
            raise ApiError(
                ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no partition {request.topic}-{request.partition}"
            )
        replica = self._manager.find(TopicIdPartition(topic.topic_id, request.partition))
        if replica is None or replica.leader is None:
            raise ApiError(
                ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{request.topic}-{request.partition} is led by another broker"
            )
        found = next((each for each in open_in(replica) if each.transaction.producer_id == request.producer_id), None)
        if found is None:
            raise ApiError(
                ErrorCode.UNKNOWN_PRODUCER_ID,
                f"producer {request.producer_id} has no open transaction in {replica.name}",
            )
        if request.producer_epoch not in (None, found.transaction.producer_epoch):
            raise ApiError(
                ErrorCode.INVALID_PRODUCER_EPOCH,
                f"the transaction has producer epoch {found.transaction.producer_epoch}, not {request.producer_epoch}",
            )
        return found

    async def is_decided(self, replica: Replica, transaction: OpenTransaction) -> bool:
        """Whether the coordinator has decided the outcome of a transaction that is open here. Raises ApiError."""
        [known] = await self.known([OpenPartitionTransaction(replica, replica.leader_epoch, transaction)])
        return known is not None and (known.is_decided or known.is_committed)

    async def known(self, transactions: Sequence[OpenPartitionTransaction]) -> list[KnownTransaction | None]:
        """Look up each transaction at all coordinators. Its result is None if no coordinator knows it.

        Raises ApiError if not every coordinator responds.
        """
        known: list[KnownTransaction | None] = []
        for start in range(0, len(transactions), FIND_MAX):
            requested = tuple(
                OpenInPartition(*each.replica.name, each.transaction.producer_id, each.transaction.producer_epoch)
                for each in transactions[start : start + FIND_MAX]
            )
            responses = await asyncio.gather(
                *(
                    self._known_at(leader, FindTransactionsRequest(numbers, requested))
                    for leader, numbers in (await self._coordinators()).items()
                )
            )
            known += (
                next((each for each in results if each is not None), None) for results in zip(*responses, strict=True)
            )
        return known

    async def _coordinators(self) -> dict[BrokerId, tuple[int, ...]]:
        """Return the partition numbers of `__transaction_state` by leader. Raises ApiError if one has no leader."""
        topic = await self._coordinator.require_topic()
        led: defaultdict[BrokerId, tuple[int, ...]] = defaultdict(tuple)
        for number, partition in enumerate(topic.partitions):
            if partition.leader is None:
                raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"{topic.name}-{number} has no leader")
            led[partition.leader] += (number,)
        return led

    async def _known_at(
        self, leader: BrokerId, request: FindTransactionsRequest
    ) -> tuple[KnownTransaction | None, ...]:
        response = await send_or_refuse(self._send, leader, request, ErrorCode.COORDINATOR_NOT_AVAILABLE)
        if not isinstance(response, FindTransactionsResponse) or len(response.transactions) != len(
            request.transactions
        ):
            reason = response.message if isinstance(response, FindTransactionsResponse) else str(response)[:300]
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"node {leader} cannot tell its transactions: {reason}")
        return response.transactions

    async def end(
        self, hanging: OpenPartitionTransaction, *, commits: bool, coordinator_epoch: int | None = None
    ) -> None:
        """Write a hanging transaction's commit or abort marker, and wait for its replication. Raises ApiError."""
        replica, _, transaction = hanging
        if replica.log.config.mirror_writer:
            raise ApiError(ErrorCode.POLICY_VIOLATION, f"{replica.name} is mirrored, so it takes no markers")
        if not hanging.is_unchanged:
            raise ApiError(
                ErrorCode.CONCURRENT_TRANSACTIONS,
                f"producer {transaction.producer_id} has just sent to {replica.name}, or ended its transaction there",
            )
        if coordinator_epoch is None:
            coordinator_epoch = max(0, transaction.coordinator_epoch)
        marker = Marker(transaction.producer_id, transaction.producer_epoch, commits, coordinator_epoch)
        marked = PartitionMarker(*replica.name, marker, raises_epoch=False)
        [error] = await write_markers(self._manager, [marked], self._append, self._commit_timeout_s)
        if error:
            raise ApiError(error, f"{replica.name} has not committed the end of the transaction: {error.name}")


# --- monitor ----------------------------------------------------------------------------------------------------------
# Ends hanging transactions automatically, so that read_committed consumers do not wait for ever.

CHECK_INTERVAL_S = 5.0
GRACE_S = 300.0
"""A transaction is suspicious if it is still open this long after the longest timeout."""

_Key = tuple[Replica, LeaderEpoch, ProducerId, Offset]


class HangingTransactionMonitor:
    """Detects hanging transactions in the partitions that this broker leads, by asking coordinators about old ones.

    A new leader at once checks the transactions that began under an earlier leader, because an unclean election may
    have lost their markers. ``timeout_max_s`` is the longest timeout that a producer may request. Transactions for
    which ``is_unreported`` is true are checked each time; see kept_partitions.py.
    """

    def __init__(
        self,
        manager: ReplicaManager,
        hanging: HangingTransactions,
        timeout_max_s: float,
        is_unreported: Callable[[Replica, OpenTransaction], bool] = lambda replica, transaction: False,
    ) -> None:
        self._manager = manager
        self._hanging = hanging
        self._is_unreported = is_unreported
        self._timeout_s = timeout_max_s + GRACE_S
        self._check_at_s: dict[_Key, float] = {}

    async def run(self) -> None:
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            try:
                await self.check()
            except ApiError as refused:  # the next check retries
                log.info("transactions.not_compared", problem=str(refused))
            except Exception:  # a bug; the node can do without this
                log.exception("transactions.not_compared")

    async def check(self) -> None:
        """Look up the transactions that are due for a check, and abort those that no coordinator knows.

        If the remote store or a coordinator has one as committed, only its commit marker was lost, and is written
        again. The store comes first, since a coordinator may already know the producer's next transaction. Raises
        ApiError if a coordinator is unavailable.
        """
        due = await self._due()
        found = list(zip(due, await self._hanging.known(due), strict=True))
        recheck_at_s = self._manager.clock.monotonic() + self._timeout_s
        for each, known in found:
            if known is not None and not known.is_committed and not known.awaits_timeout:
                self._check_at_s[_key(each)] = recheck_at_s
        await asyncio.gather(
            *(
                self._end(each, is_committed=known is not None and known.is_committed)
                for each, known in found
                if known is None or known.is_committed or _is_uploaded(each.replica, each.transaction)
            )
        )

    async def _due(self) -> list[OpenPartitionTransaction]:
        before, self._check_at_s = self._check_at_s, {}
        now_s = self._manager.clock.monotonic()
        due = []
        async for some in in_turns(self._manager.led):
            for each in (each for replica in some if not replica.log.config.mirror_writer for each in open_in(replica)):
                key = _key(each)
                at_s = self._check_at_s[key] = before.get(
                    key, now_s if _is_inherited(each) else now_s + self._timeout_s
                )
                is_due = at_s <= now_s or _is_uploaded(each.replica, each.transaction)
                if is_due or self._is_unreported(each.replica, each.transaction):
                    due.append(each)
        return due

    async def _end(self, hanging: OpenPartitionTransaction, *, is_committed: bool) -> None:
        described = hanging.described
        fields = {"partition": str(hanging.replica.name), "producer": described.producer_id}
        try:
            uploaded = await uploaded_outcome(hanging)
            commits = is_committed if uploaded is None else uploaded
            await self._hanging.end(hanging, commits=commits)
        except ApiError as refused:
            log.warning("transaction.hanging", **fields, problem=str(refused))
        else:
            log.warning("transaction.hanging.ended", **fields, commits=commits, first_offset=described.first_offset)


def _key(each: OpenPartitionTransaction) -> _Key:
    return each.replica, each.leader_epoch, each.transaction.producer_id, each.transaction.first_offset


def _is_inherited(each: OpenPartitionTransaction) -> bool:
    return each.replica.log.epoch_of(each.transaction.first_offset) != each.leader_epoch
