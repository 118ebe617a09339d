"""Dispatches each typed request to its handler, for both the HTTP and the Kafka listener."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

import structlog

from ottla.broker.errors import ApiError
from ottla.common.connect_topics import OFFSETS_TOPIC, own_offsets_topic
from ottla.log.environment.file_region import Content
from ottla.log.model import TopicId
from ottla.protocol.admin import (
    AlterConfigsRequest,
    AlterPartitionReassignmentsRequest,
    CreatePartitionsRequest,
    CreateTopicRequest,
    DeleteTopicRequest,
    DescribeConfigsRequest,
    DescribeReplicasRequest,
    DrainBrokerRequest,
    ElectLeadersRequest,
    ListGroupConfigsRequest,
    RetireNodeRequest,
    SaveMetadataRequest,
    SetLevelRequest,
)
from ottla.protocol.backups import BackupRequest
from ottla.protocol.committed_offsets import OffsetCommitRequest, OffsetCommitResponse
from ottla.protocol.connectors import (
    ConnectAccess,
    ConnectAccessRequest,
    ConnectRecordsRequest,
    ConnectResponse,
    ReadPositionsRequest,
    StoredPositions,
)
from ottla.protocol.dry_runs import CheckPermissionRequest, PermissionGranted
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchRequest
from ottla.protocol.frames import request_batches
from ottla.protocol.group_admin import FindCoordinatorRequest, FindCoordinatorResponse
from ottla.protocol.groups import GroupRequest
from ottla.protocol.jobs import JobRequest
from ottla.protocol.keys import AppendIfRequest, ReadKeysRequest
from ottla.protocol.metadata import MetadataRequest
from ottla.protocol.mirrors import MirrorAppendRequest, MirrorRequest
from ottla.protocol.nodes import (
    ClientMetricsRequest,
    ClientMetricsResponse,
    DescribeNodeRequest,
    DescribeNodeResponse,
    HistoryRequest,
    HistoryResponse,
    KafkaMetricsRequest,
    KafkaMetricsResponse,
    ListClientsRequest,
)
from ottla.protocol.offsets import DeleteRecordsRequest, ListOffsetsRequest
from ottla.protocol.produce import InitProducerIdRequest, ProduceRequest, ProduceResponse
from ottla.protocol.replicas import (
    AlterReplicaLogDirsRequest,
    DescribeLogDirsRequest,
    OffsetForLeaderEpochRequest,
    ReplicaRequest,
)
from ottla.protocol.requests import ErrorResponse, Request, Response
from ottla.protocol.schemas import SchemasRequest, SchemasResponse
from ottla.protocol.scrub import ScrubRequest, ScrubResponse
from ottla.protocol.security.requests import SecurityRequest
from ottla.protocol.transactions import HangingRequest, ListTransactionsRequest, TransactionRequest
from ottla.protocol.trash import (
    DescribeCopiesRequest,
    ListTrashRequest,
    PurgeTrashRequest,
    ReadCopyRequest,
    UndeleteRequest,
)

from ..metrics.clients import ConnectedClients
from ..metrics.node_metrics import Metrics
from ..metrics.topic_traffic import STEP_S, MetricsHistory
from ..replication.replica_manager import ReplicaManager
from ..resources.memory_budget import MemoryBudget
from ..security.audit import SecurityLog
from ..security.quota_gates import QuotaGates
from ..security.quotas import QuotaManager
from ..settings import Settings
from .backups import BackupApi
from .batch_validator import BatchSource, BatchValidator
from .configs import ConfigsApi
from .feature_levels import FeatureLevelsApi
from .fetch import Authorize, ConsumerReads, FetchOutput, LongPolls, fetch
from .fetch_session import FetchSession
from .groups import DelayedCommit, GroupsApi
from .keys import KeysApi
from .list_offsets import list_offsets_when_open
from .log_directories import LogDirectoriesApi
from .metadata import MetadataApi
from .mirrors import MirrorApi
from .partitions import PartitionsApi, delete_records, replicas_response
from .produce import DelayedProduce, ProduceContext
from .schema_validator import SchemaValidator
from .security.handlers import SecurityApi
from .share import ShareApi
from .topics import TopicsApi
from .transaction_verifier import TransactionVerifier
from .transactions import ProducerIdManager, TransactionsApi
from .trash import TrashApi

if TYPE_CHECKING:
    from ..metrics.clients import ClientTelemetry

log = structlog.get_logger(__name__)

ApiResponse = tuple[Response, Sequence[Content]]


class Api:
    """The request API that all listeners share: the counterpart of Kafka's KafkaApis."""

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        metadata: MetadataApi,
        topics: TopicsApi,
        configs: ConfigsApi,
        partitions: PartitionsApi,
        directories: LogDirectoriesApi,
        levels: FeatureLevelsApi,
        producer_ids: ProducerIdManager,
        groups: GroupsApi,
        transactions: TransactionsApi,
        jobs: ShareApi,
        keys: KeysApi,
        backups: BackupApi,
        mirrors: MirrorApi,
        trash: TrashApi,
        security: SecurityApi,
        security_log: SecurityLog,
        describe: Callable[[], Awaitable[DescribeNodeResponse]],
        memory: MemoryBudget,
        metrics: Metrics,
        settings: Settings,
    ) -> None:
        self._manager = manager
        self._metadata = metadata
        self.topics = topics
        self._configs = configs
        self._partitions = partitions
        self._directories = directories
        self._levels = levels
        self.producer_ids = producer_ids
        self._groups = groups
        self.transactions = transactions
        self.kafka_metrics: Callable[[bool], Awaitable[KafkaMetricsResponse]]  # set once all components exist
        self.schemas: Callable[[SchemasRequest], Awaitable[SchemasResponse]]  # the same
        self.scrub: Callable[[ScrubRequest], Awaitable[ScrubResponse]]  # the same
        self.connect_records: Callable[[ConnectRecordsRequest], Awaitable[ConnectResponse]]  # the same
        self.history: MetricsHistory  # the same
        self.client_metrics: ClientTelemetry | None = None  # until a client reports its own
        self._jobs = jobs
        self._keys = keys
        self._backups = backups
        self._mirrors = mirrors
        self.trash = trash
        self._security = security
        self.meter = QuotaManager()
        self.now_s = manager.clock.monotonic
        self.gates = QuotaGates(self.meter, self.now_s, memory.limit)
        self.clients = ConnectedClients(self.meter, self.now_s)
        self.security_log = security_log
        self.queues = jobs.queues
        self._describe = describe
        self.memory = memory
        self.reads = ConsumerReads(manager, memory, metrics)
        self._metrics = metrics
        self.request_metrics = metrics.by_request
        self.request_metrics.topic_name = self._topic_name
        validator = BatchValidator(
            manager.run_blocking,
            SchemaValidator(lambda request: self.schemas(request), self.now_s),
            manager.clock,
            validates_all=settings.produce_validation == "all",
            batch_bytes_max=settings.frame_bytes_max,
            memory=memory,
        )
        keys.validator = validator
        metrics.validated_batches = validator.counts
        self.produces = ProduceContext(manager, validator, metrics, TransactionVerifier(transactions.join))
        self.new_partitions = self.reads.new_partitions
        self.polls = LongPolls()  # for listeners without their own LongPolls

    def begin(self, request: Request, body: memoryview, *, packed: bool = False) -> Awaitable[ApiResponse]:
        """Handle any request except Produce. Raises BadFrame if ``body`` lacks the batches that ``request`` declares.

        ``packed`` is for a caller that only encodes the response; see ``MetadataApi.metadata``.
        """
        batches = request_batches(request, body)
        if isinstance(request, FetchRequest):
            return self.fetch(request)  # the listeners time Fetch and Produce
        name = type(request).__struct_config__.tag
        return self._timed(str(name), lambda: self._handle(request, batches, packed))

    def partition_count(self, name: str) -> int:
        topic = self._manager.image.topics.get(name)
        return 0 if topic is None else len(topic.partitions)

    def _topic_name(self, topic_id: TopicId) -> str | None:
        topic = self._manager.image.topic_by_id(topic_id)
        return None if topic is None else topic.name

    # --- Produce and Fetch: the hot paths ----------------------------------------------------------------------------

    def begin_produce(
        self, request: ProduceRequest, batches: list[memoryview], source: BatchSource, *, by_node: bool = False
    ) -> DelayedProduce:
        """Begin a Produce request of the SDK, and return it as pending. ``batches`` has one batch per partition."""
        allow_unknown_producer = False  # a keyword argument would cost a dictionary in each call of the compiled class
        pending = DelayedProduce(self.produces, request, source, allow_unknown_producer, by_node)
        for index, target in enumerate(request.partitions):
            pending.append(target.topic_id, target.partition, batches[index])
        return pending

    def note_unacknowledged(self, source: BatchSource, response: ProduceResponse) -> None:
        """Log the first refused acks=0 batch of a connection, since its producer gets no response."""
        for result in response.partitions:
            if result.error and not source.has_dropped:
                source.has_dropped = True
                log.warning("produce.dropped", host=source.host, client=source.client_id, problem=result.message)

    def fetch(
        self,
        request: FetchRequest,
        sessions: dict[int, FetchSession] | None = None,
        authorize: Authorize | None = None,
        admit: Callable[[int], bool] | None = None,
    ) -> Awaitable[FetchOutput]:
        """Handle a Fetch request of the SDK. ``sessions`` has the fetch sessions of the client's connection."""
        return fetch(self.reads, request, self.polls, sessions, authorize, admit)

    def begin_commit(
        self, request: OffsetCommitRequest, on_response: Callable[[OffsetCommitResponse], None]
    ) -> DelayedCommit | None:
        """Start an offset commit on the fast path. If this returns None, the caller must use ``begin``."""
        return self._groups.begin_commit(request, partial(self._committed, on_response, self.now_s()))

    def _committed(
        self, on_response: Callable[[OffsetCommitResponse], None], started_s: float, response: OffsetCommitResponse
    ) -> None:
        self._metrics.answered("offset_commit", self.now_s() - started_s)
        on_response(response)

    # --- all requests ------------------------------------------------------------------------------------------------

    async def _handle(self, request: Request, batches: list[memoryview], packed: bool) -> ApiResponse:
        if isinstance(request, MetadataRequest):
            return await self._metadata.metadata(request, packed=packed), []
        if isinstance(request, JobRequest):
            return await self._jobs.handle(request, self.memory.response_bytes_max())
        if isinstance(request, ReadKeysRequest):
            return await self._keys.read(request, self.memory.response_bytes_max()), []
        if isinstance(request, AppendIfRequest):
            return await self._keys.append(request, batches), []
        if isinstance(request, BackupRequest):
            return await self._backups.handle(request)
        if isinstance(request, MirrorRequest):
            if isinstance(request, MirrorAppendRequest):
                await self.new_partitions.wait_for_logs(request.partitions)
            return await self._mirrors.handle(request, batches), []
        return await self._plain(request), []

    async def _plain(self, request: Request) -> Response:
        # Complexity: a flat table with one case for each type of request.
        match request:
            case ListOffsetsRequest():
                return await list_offsets_when_open(self._manager, request, self.new_partitions)
            case DeleteRecordsRequest():
                await self.new_partitions.wait_for_logs(request.partitions)
                return await delete_records(
                    self._manager, request, self.trash.note_trims, is_backing_up=self._backups.hold.keeps
                )
            case ListTrashRequest():
                return await self.trash.list_items(request)
            case UndeleteRequest():
                return await self.trash.undelete(request)
            case PurgeTrashRequest():
                return await self.trash.purge(request)
            case DescribeCopiesRequest():
                return await self.trash.describe_copies(request)
            case ReadCopyRequest():
                return await self.trash.keeper.read(request)
            case InitProducerIdRequest():
                return await self.producer_ids.init_producer_id(request)
            case CreateTopicRequest():
                return await self.topics.create(request)
            case DeleteTopicRequest():
                return await self.topics.delete(request)
            case CreatePartitionsRequest():
                return await self.topics.grow(request)
            case AlterPartitionReassignmentsRequest():
                return await self._partitions.reassign(request)
            case ElectLeadersRequest():
                return await self._partitions.elect(request)
            case DrainBrokerRequest():
                return await self._partitions.drain(request)
            case DescribeLogDirsRequest():
                return await self._directories.describe()
            case AlterReplicaLogDirsRequest():
                return await self._directories.alter(request)
            case SaveMetadataRequest():
                return await self._levels.save(request)
            case SetLevelRequest():
                return await self._levels.set_level(request)
            case RetireNodeRequest():
                return await self._levels.retire(request)
            case DescribeReplicasRequest():
                return self._partitions.describe(request)
            case AlterConfigsRequest():
                return await self._configs.alter(request)
            case DescribeConfigsRequest():
                return await self._configs.describe(request)
            case ListGroupConfigsRequest():
                return await self._configs.list_groups(request)
            case CheckPermissionRequest():  # a caller without the permission was refused before
                return PermissionGranted()
            case ConnectAccessRequest():  # the authorizer adds what the caller may do
                own = own_offsets_topic(request.connector)
                return ConnectAccess(bool(request.connector) and await self._metadata.exists_now(own))
            case DescribeNodeRequest():
                return await self._describe()
            case KafkaMetricsRequest():
                return await self.kafka_metrics(request.sums)
            case HistoryRequest():
                return HistoryResponse(STEP_S, self.history.series(request.topic, request.steps))
            case SchemasRequest():
                return await self.schemas(request)
            case ListClientsRequest():
                return await self.clients.handle()
            case ClientMetricsRequest():
                kept = self.client_metrics
                return ClientMetricsResponse(() if kept is None else kept.reports(request.instance))
        if isinstance(request, ConnectRecordsRequest):
            if isinstance(request, ReadPositionsRequest) and not await self._metadata.exists_now(OFFSETS_TOPIC):
                return StoredPositions((), has_more=False)  # by the quorum, since this node may lag
            return await self.connect_records(request)
        if isinstance(request, ListTransactionsRequest):
            return await self.transactions.list()
        if isinstance(request, TransactionRequest):
            return await self.transactions.handle(request)
        if isinstance(request, HangingRequest):
            return await self.transactions.handle_hanging(request)
        if isinstance(request, FindCoordinatorRequest) and request.transactions:
            found = [await self.transactions.find(transactional_id) for transactional_id in request.group_ids]
            return FindCoordinatorResponse(tuple(found))
        if isinstance(request, GroupRequest):
            return await self._groups.handle(request)
        if isinstance(request, SecurityRequest):
            return await self._security.handle(request)
        if isinstance(request, ScrubRequest):
            return await self.scrub(request)
        if isinstance(request, ReplicaRequest):
            if isinstance(request, OffsetForLeaderEpochRequest):
                await self.new_partitions.wait_for_logs(request.partitions)
            return await replicas_response(self._manager, request)
        raise ApiError(ErrorCode.INVALID_REQUEST, f"{type(request).__name__} is not a request for this stream")

    async def _timed(self, api: str, response: Callable[[], Awaitable[ApiResponse]]) -> ApiResponse:
        started_s = self._manager.clock.monotonic()
        try:
            return await response()
        except ApiError as refused:
            return ErrorResponse(refused.error, str(refused)), []
        finally:
            self._metrics.answered(api, self._manager.clock.monotonic() - started_s)
