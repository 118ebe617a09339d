"""Creates a broker's transaction coordinator and what it needs."""

from collections.abc import Awaitable, Callable

from ottla.broker.errors import ApiError
from ottla.log.model import BrokerId, ProducerId
from ottla.protocol.admin import CreateTopicRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.produce import InitProducerIdRequest
from ottla.raft.metadata.placement import count_machines

from ..api.producer_ids import ProducerIdManager
from ..api.quorum_door import ControllerClient
from ..api.topics import TopicsApi
from ..api.transactions import TransactionsApi
from ..control.transaction_messages import CoordinatorRequest, CoordinatorResponse
from ..coordinator.backup_hold import BackupHold
from ..group.coordinator import GroupCoordinator
from ..replication.replica_manager import ReplicaManager
from ..settings import Settings
from ..txn.coordinator import TRANSACTION_TOPIC, TRANSACTION_TOPIC_CONFIGS, TransactionCoordinator
from ..txn.hanging_watch import HangingTransactionMonitor
from ..txn.marker_sender import MarkerSender
from ..txn.peers import CoordinatorChannel, CoordinatorClient
from ..txn.shard import TransactionLimits
from .group_coordinator import REPLICATION_FACTOR

TRANSACTION_SWEEP_S = 3_600.0


class TransactionComponents:
    """The coordinator, its requests, and the streams on which it asks other brokers. ``dial`` opens one."""

    def __init__(
        self,
        manager: ReplicaManager,
        groups: GroupCoordinator,
        topics: TopicsApi,
        door: ControllerClient,
        producer_ids: ProducerIdManager,
        settings: Settings,
        voters: int,
        dial: Callable[[BrokerId], Awaitable[CoordinatorChannel]],
        hold: BackupHold,
    ) -> None:
        self._manager = manager
        self._topics = topics
        self._door = door
        self._producer_ids = producer_ids
        self._voters = voters
        self._settings = settings
        timeout_s = settings.offsets_commit_timeout_ms / 1000
        self._peers = CoordinatorClient(manager.local, dial, self._answer)
        self._sender = MarkerSender(lambda: manager.image, self._peers, self._count)
        self.coordinator = TransactionCoordinator(
            manager=manager,
            limits=TransactionLimits(settings.transaction_max_timeout_ms, settings.transactional_id_expiration_ms),
            create_topic=self._create_topic,
            end=self._sender.end,
            new_id=self._new_id,
            confirm=self.confirm,
            commit_timeout_s=timeout_s,
            sweep_s=TRANSACTION_SWEEP_S,
            hold=hold,
        )
        self.api = TransactionsApi(
            manager=manager,
            coordinator=self.coordinator,
            groups=groups,
            ask=self._peers.ask,
            commit_timeout_s=timeout_s,
        )
        self.ask = self._peers.ask  # asks another broker, or this one
        self.watch = HangingTransactionMonitor(manager, self.api.hanging, settings.transaction_max_timeout_ms / 1000)

    async def _answer(self, question: CoordinatorRequest) -> CoordinatorResponse:
        return await self.api.answer_broker(question)

    async def _create_topic(self) -> None:
        settings, brokers = self._settings, max(self._voters, count_machines(self._manager.image.brokers))
        factor = settings.transaction_state_log_replication_factor or min(REPLICATION_FACTOR, brokers)
        partitions = settings.transaction_state_log_num_partitions
        await self._topics.create_internal(
            CreateTopicRequest(TRANSACTION_TOPIC, partitions, factor, TRANSACTION_TOPIC_CONFIGS)
        )

    async def _new_id(self) -> ProducerId:
        return (await self._producer_ids.init_producer_id(InitProducerIdRequest())).producer_id

    async def _count(self, topic: str) -> int | None:
        """Return how many partitions a topic has, as the quorum knows; None if it does not answer."""
        try:
            return len((await self._door.topic(topic)).partitions)
        except ApiError as refused:
            return 0 if refused.error is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION else None

    async def confirm(self) -> None:
        """Return once this node has applied all earlier changes of the metadata. Raises ApiError."""
        try:
            await self._door.catch_up()
        except ApiError as refused:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, str(refused)) from refused

    async def stop(self) -> None:
        """End all streams and tasks."""
        await self.coordinator.stop()
        await self._sender.stop()
        await self._peers.close()
