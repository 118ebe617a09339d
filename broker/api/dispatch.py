"""Dispatches each typed request to its handler, for both the HTTP and the Kafka listener."""

from collections.abc import Awaitable, Callable
from functools import partial

import structlog

from ottla.broker.errors import ApiError
from ottla.log.model import TopicId
from ottla.protocol.committed_offsets import OffsetCommitRequest, OffsetCommitResponse
from ottla.protocol.fetch import FetchRequest
from ottla.protocol.frames import request_batches
from ottla.protocol.nodes import (
    DescribeNodeResponse,
)
from ottla.protocol.produce import ProduceRequest, ProduceResponse
from ottla.protocol.requests import ErrorResponse, Request, Response

from ..metrics.client_traffic import ClientName
from ..metrics.clients import ConnectedClients
from ..metrics.node_metrics import Metrics
from ..replication.replica_manager import ReplicaManager
from ..resources.memory_budget import MemoryBudget
from ..security.audit import Audited, SecurityLog, acting
from ..security.quota_gates import QuotaGates
from ..security.quotas import QuotaManager
from ..security.trial import TrialSender
from ..settings import Settings
from .backups import BackupApi
from .batch_validator import BatchSource, BatchValidator
from .configs import ConfigsApi
from .feature_levels import FeatureLevelsApi
from .fetch import Authorize, ConsumerReads, FetchOutput, LongPolls, fetch
from .fetch_session import FetchSession
from .groups import DelayedCommit, GroupsApi
from .handlers import ApiResponse, Call, Handlers
from .keys import KeysApi
from .log_directories import LogDirectoriesApi
from .metadata import MetadataApi
from .mirrors import MirrorApi
from .partitions import PartitionsApi
from .produce import DelayedProduce, ProduceContext
from .producer_ids import ProducerIds
from .request_table import REQUESTS
from .saved_offsets import SavedOffsetsApi
from .schema_validator import SchemaValidator
from .security.audit_rules import Finish, commit_rule
from .security.handlers import SecurityApi
from .share import ShareApi
from .topics import TopicsApi
from .transaction_verifier import TransactionVerifier
from .transactions import TransactionsApi
from .trash import TrashApi

log = structlog.get_logger(__name__)


def _audit_and_respond(
    finish: Finish, respond: Callable[[OffsetCommitResponse], None], response: OffsetCommitResponse
) -> None:
    finish(response)
    respond(response)


class Api(Handlers):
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
        producer_ids: ProducerIds,
        groups: GroupsApi,
        transactions: TransactionsApi,
        jobs: ShareApi,
        keys: KeysApi,
        backups: BackupApi,
        mirrors: MirrorApi,
        trash: TrashApi,
        saved_offsets: SavedOffsetsApi,
        security: SecurityApi,
        security_log: SecurityLog,
        describe: Callable[[], Awaitable[DescribeNodeResponse]],
        memory: MemoryBudget,
        metrics: Metrics,
        settings: Settings,
    ) -> None:
        self.manager = manager
        self.metadata = metadata
        self.topics = topics
        self.configs = configs
        self.partitions = partitions
        self.directories = directories
        self.levels = levels
        self.producer_ids = producer_ids
        self.groups = groups
        self.transactions = transactions
        self.jobs = jobs
        self.keys = keys
        self.backups = backups
        self.mirrors = mirrors
        self.trash = trash
        self.saved_offsets = saved_offsets
        self.security = security
        self.meter = QuotaManager()
        self.now_s = manager.clock.monotonic
        self.gates = QuotaGates(self.meter, self.now_s, memory.limit)
        self.clients = ConnectedClients(self.meter, self.now_s)
        self.security_log = security_log
        self.queues = jobs.queues
        self.describe = describe
        self.memory = memory
        self.reads = ConsumerReads(manager, memory, metrics)
        self._metrics = metrics
        self.request_metrics = metrics.by_request
        self.request_metrics.topic_name = self._topic_name
        validator = BatchValidator(
            manager.run_blocking,
            SchemaValidator(lambda request: self.schemas(request), self.now_s),
            manager.clock,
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
        return self._timed(str(name), lambda: self._handle(Call(self, request, acting.get(), batches, packed)))

    def partition_count(self, name: str) -> int:
        topic = self.manager.image.topics.get(name)
        return 0 if topic is None else len(topic.partitions)

    def _topic_name(self, topic_id: TopicId) -> str | None:
        topic = self.manager.image.topic_by_id(topic_id)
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
        client: ClientName | None = None,
    ) -> Awaitable[FetchOutput]:
        """Handle a Fetch request of the SDK. ``sessions`` has the fetch sessions of the client's connection."""
        return fetch(self.reads, request, self.polls, sessions, authorize, admit, client)

    def begin_commit(
        self, request: OffsetCommitRequest, on_response: Callable[[OffsetCommitResponse], None], sender: TrialSender
    ) -> DelayedCommit | None:
        """Start an offset commit on the fast path. If this returns None, the caller must use ``begin``."""
        if not request.member_id and (finish := commit_rule(Call(self, request, sender, []))) is not None:
            on_response = partial(_audit_and_respond, finish, on_response)
            pending = self.groups.begin_commit(request, partial(self._committed, on_response, self.now_s()), sender)
            if pending is not None:
                pending.on_forget = partial(finish, None)
            return pending
        return self.groups.begin_commit(request, partial(self._committed, on_response, self.now_s()), sender)

    def _committed(
        self, on_response: Callable[[OffsetCommitResponse], None], started_s: float, response: OffsetCommitResponse
    ) -> None:
        self._metrics.answered("offset_commit", self.now_s() - started_s)
        on_response(response)

    # --- all requests ------------------------------------------------------------------------------------------------

    async def _handle(self, call: Call) -> ApiResponse:
        """Run a request's handler within its audit rule."""
        row, finish = REQUESTS[type(call.request)], None
        if not isinstance(row.audit, Audited) and not getattr(call.request, "validate_only", False):
            finish = await row.audit(call)
        response: Response | None = None
        try:
            result = await row.handler(call)
            response = result[0] if isinstance(result, tuple) else result
            return result if isinstance(result, tuple) else (result, [])
        except ApiError as refused:
            response = ErrorResponse(refused.error, str(refused), info=refused.info)
            return response, []
        finally:
            if finish is not None:
                finish(response)

    async def _timed(self, api: str, response: Callable[[], Awaitable[ApiResponse]]) -> ApiResponse:
        started_s = self.manager.clock.monotonic()
        try:
            return await response()
        finally:
            self._metrics.answered(api, self.manager.clock.monotonic() - started_s)
